/* A test loads this library into a server. As long as the file named by QUORATE_TEST_CLOCK exists, the clock is ahead by the
 * number of seconds in this file, or by an hour if it is empty. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = (int)syscall(SYS_clock_gettime, clock, now);
    const char *name = clock == CLOCK_REALTIME ? getenv("QUORATE_TEST_CLOCK") : NULL;
    int file = name ? open(name, O_RDONLY) : -1;
    if (file < 0) return result;
    char text[32] = "";
    double seconds = read(file, text, sizeof text - 1) > 0 ? atof(text) : 3600;
    close(file);
    long long nanoseconds = now->tv_sec * 1000000000LL + now->tv_nsec + (long long)(seconds * 1e9);
    now->tv_sec = nanoseconds / 1000000000LL;
    now->tv_nsec = nanoseconds % 1000000000LL;
    return result;
}
