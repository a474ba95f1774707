// For `scripts/instructions`: a preloaded library that stops the monotonic clocks at SIGUSR2. A server then has no
// ticks, so the number of its instructions does not depend on how long it runs.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/epoll.h>
#include <time.h>

// The clock is a day ahead. Otherwise the deadlines that a server computes from the stopped clock would be in
// the kernel's past, and each wait would become a busy loop.
enum { AHEAD_S = 24 * 60 * 60 };

static int (*real_clock)(clockid_t, struct timespec *);
static int (*real_wait)(int, struct epoll_event *, int, int);
static struct timespec stopped_at;
static atomic_bool is_stopped;

static void stop(int signal) {
    (void)signal;
    clock_gettime(CLOCK_MONOTONIC, &stopped_at);
    is_stopped = 1;
}

__attribute__((constructor)) static void begin(void) {
    signal(SIGUSR2, stop);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    // By the coarse clock, jemalloc empties its caches and returns pages, the more often the slower the machine is.
    if ((clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE) && is_stopped) {
        *now = stopped_at;
        return 0;
    }
    if (!real_clock) real_clock = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int result = real_clock(clock, now);
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE) now->tv_sec += AHEAD_S;
    return result;
}

// No timeout ends while the clock is stopped. The kernel would still end each wait by its own clock, and a server
// would then wait again, the more often the slower the machine is.
int epoll_wait(int poll, struct epoll_event *events, int events_max, int timeout_ms) {
    if (!real_wait) real_wait = (int (*)(int, struct epoll_event *, int, int))dlsym(RTLD_NEXT, "epoll_wait");
    return real_wait(poll, events, events_max, is_stopped && timeout_ms > 0 ? -1 : timeout_ms);
}
