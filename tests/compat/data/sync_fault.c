/* Preloaded into isxd. Kills it at sync number KILL_AT_SYNC, or reports a full disk from sync number FULL_AT_SYNC on. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

static int has_reached(int count, const char *variable) {
    const char *limit = getenv(variable);
    return limit && count >= atoi(limit);
}

/* The kernel keeps the writes of a killed process, so no real sync is needed. */
int fsync(int file) {
    static _Atomic int syncs;
    int count = ++syncs;
    if (has_reached(count, "KILL_AT_SYNC"))
        raise(SIGKILL);
    if (!has_reached(count, "FULL_AT_SYNC"))
        return 0;
    errno = ENOSPC;
    return -1;
}

int fdatasync(int file) { return fsync(file); }

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    ssize_t (*next)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    if ((fcntl(file, F_GETFL) & O_DSYNC) && fsync(file))
        return -1;
    return next(file, bytes, length, offset);
}
