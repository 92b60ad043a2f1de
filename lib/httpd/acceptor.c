/* acceptor.c -- accepts the connections of the second socket. */
#include "acceptor.h"

#include <errno.h>
#include <microhttpd.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "lib/base/listen.h"
#include "lib/base/xalloc.h"

enum { PAUSE_US = 50000 };

struct httpd_acceptor {
    struct MHD_Daemon *daemon;
    int listener;
    int stop_fd; /* an eventfd */
    pthread_t thread;
};

static void accept_one(const struct httpd_acceptor *acceptor)
{
    union listen_address from;
    socklen_t len = sizeof from;

    int fd = accept4(acceptor->listener, &from.any, &len, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd >= 0) {
        (void)MHD_add_connection(acceptor->daemon, fd, &from.any,
                                 len); /* it closes a refused one */
    } else if (errno != EAGAIN && errno != ECONNABORTED) {
        (void)usleep(PAUSE_US); /* without a free descriptor, the socket stays readable */
    }
}

static void *acceptor_main(void *arg)
{
    const struct httpd_acceptor *acceptor = arg;
    struct pollfd stop_and_listener[] = {{.fd = acceptor->stop_fd, .events = POLLIN},
                                         {.fd = acceptor->listener, .events = POLLIN}};

    while (stop_and_listener[0].revents == 0) {
        if (poll(stop_and_listener, 2, -1) > 0 && stop_and_listener[1].revents != 0) {
            accept_one(acceptor);
        }
    }
    return NULL;
}

static void acceptor_free(struct httpd_acceptor *acceptor)
{
    if (acceptor->stop_fd >= 0) {
        (void)close(acceptor->stop_fd);
    }
    (void)close(acceptor->listener);
    free(acceptor);
}

struct httpd_acceptor *httpd_acceptor_start(struct MHD_Daemon *daemon, int fd)
{
    struct httpd_acceptor *acceptor = xmalloc(sizeof *acceptor);
    *acceptor = (struct httpd_acceptor){
        .daemon = daemon, .listener = fd, .stop_fd = eventfd(0, EFD_CLOEXEC)};

    if (acceptor->stop_fd < 0 ||
        pthread_create(&acceptor->thread, NULL, acceptor_main, acceptor) != 0) {
        acceptor_free(acceptor);
        return NULL;
    }

    (void)pthread_setname_np(acceptor->thread, "http-accept");
    return acceptor;
}

void httpd_acceptor_stop(struct httpd_acceptor *acceptor)
{
    if (acceptor != NULL) {
        (void)eventfd_write(acceptor->stop_fd, 1);
        (void)pthread_join(acceptor->thread, NULL);
        acceptor_free(acceptor);
    }
}
