// Preloaded into isxctl. Before its FAULT_AT-th step it runs the shell line FAULT. A step sends a datagram, or renames or deletes a file.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <sys/socket.h>

static void step(void) {
    static _Atomic int steps;
    if (++steps == atoi(getenv("FAULT_AT")) && system("unset LD_PRELOAD; touch struck; eval \"$FAULT\"") != 0) abort();
}

#define NEXT(name) (step(), (__typeof__(&name))dlsym(RTLD_NEXT, #name))

ssize_t sendmsg(int socket, const struct msghdr *message, int flags) { return NEXT(sendmsg)(socket, message, flags); }
int rename(const char *from, const char *to) { return NEXT(rename)(from, to); }
int unlink(const char *path) { return NEXT(unlink)(path); }
