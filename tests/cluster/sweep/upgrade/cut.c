// Preloaded into the programs of any release. While the file $CUT exists, datagrams to the ports that it lists are lost.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>

static int is_cut(int port) {
    FILE *file = fopen(getenv("CUT"), "r");
    if (!file) return 0;
    int listed, found = 0;
    while (fscanf(file, "%d", &listed) == 1) found |= listed == port;
    fclose(file);
    return found;
}

ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
    // IPv4 and IPv6 addresses have the port at the same offset.
    const struct sockaddr_in *to = message->msg_name;
    if (to && is_cut(ntohs(to->sin_port))) return message->msg_iov[0].iov_len;
    return ((__typeof__(&sendmsg))dlsym(RTLD_NEXT, "sendmsg"))(socket, message, flags);
}
