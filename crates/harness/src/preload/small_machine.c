/* A test loads this library into a server. The server then reads the file named by QUORATE_TEST_MEMINFO instead of /proc/meminfo. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    const char *imitation = getenv("QUORATE_TEST_MEMINFO");
    if (imitation && strcmp(path, "/proc/meminfo") == 0) path = imitation;
    return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
