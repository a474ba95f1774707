/* A test loads this library into the processes of a machine. The files of group 1 have the faults that are words in the file
 * named by QUORATE_TEST_DISK:
 *
 *   syncs-hang       a sync returns only when the word is gone
 *   snapshots-hang   the same for the syncs of snapshots only
 *   snapshots-break  the sync of a snapshot fails
 *   deletions-hang   the deletion of a file of the log returns only when the word is gone
 *   deletions-break  the deletion of a file of the log fails
 *   reads-are-slow   the log is read at 500 kB a second
 *   reads-are-wrong  a read of the log returns wrong bytes
 *   snapshots-fail   there is no space for a snapshot
 *
 * The reads of the thread that loads the data directory always work. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static int has_fault(const char *word) {
    const char *name = getenv("QUORATE_TEST_DISK");
    int file = name ? (int)syscall(SYS_openat, AT_FDCWD, name, O_RDONLY) : -1;
    if (file < 0) return 0;
    char text[128] = "";
    int has = read(file, text, sizeof text - 1) > 0 && strstr(text, word);
    close(file);
    return has;
}

static int path_contains(int file, const char *part) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part);
}

static int fail(int error) {
    errno = error;
    return -1;
}

int fdatasync(int file) {
    while (has_fault("syncs-hang") && path_contains(file, "/group-1/")) usleep(50 * 1000);
    while (has_fault("snapshots-hang") && path_contains(file, "/group-1/snapshot-")) usleep(50 * 1000);
    if (has_fault("snapshots-break") && path_contains(file, "/group-1/snapshot-")) return fail(EIO);
    return (int)syscall(SYS_fdatasync, file);
}

int unlink(const char *path) {
    while (strstr(path, "/group-1/log-") && has_fault("deletions-hang")) usleep(50 * 1000);
    if (strstr(path, "/group-1/log-") && has_fault("deletions-break")) return fail(EIO);
    return (int)syscall(SYS_unlinkat, AT_FDCWD, path, 0);
}

ssize_t pread64(int file, void *buffer, size_t count, off64_t offset) {
    ssize_t got = syscall(SYS_pread64, file, buffer, count, offset);
    char thread[16] = "";
    if (got <= 0 || prctl(PR_GET_NAME, thread) != 0 || strcmp(thread, "loading") == 0) return got;
    if (!path_contains(file, "/group-1/log-")) return got;
    if (has_fault("reads-are-slow")) usleep(2 * got);
    if (has_fault("reads-are-wrong")) memset(buffer, 0xff, got);
    return got;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    if (flags & O_CREAT && strstr(path, "/group-1/snapshot-") && has_fault("snapshots-fail")) return fail(ENOSPC);
    return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
