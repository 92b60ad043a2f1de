/* no_netlink.c -- for LD_PRELOAD: a sandbox that has no netlink sockets. */
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

/* It has another name in C, because the header declares other names for the parameters. */
__attribute__((visibility("default"))) int open_socket(int family, int type,
                                                       int protocol) __asm__("socket");

int open_socket(int family, int type, int protocol)
{
    if (family == AF_NETLINK) {
        errno = EAFNOSUPPORT;
        return -1;
    }
    return (int)syscall(SYS_socket, family, type, protocol);
}
