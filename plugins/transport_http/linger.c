/* linger.c -- lets a client read a refusal although it is still sending its body.
 *
 * Closing a socket that has unread input resets the connection. Many clients send their whole body
 * before they read, and would report "broken pipe" instead of 401 or 413. So the socket stays open
 * for a short time, and its input is discarded (RFC 9112, section 9.6).
 */
#include <errno.h>
#include <fcntl.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "listener.h"

enum { LINGER_MS = 10000, LINGERING_MAX = 32, DISCARD_BYTES = 64 << 10 };

struct lingering {
    struct list_node node;
    struct http_listener *listener;
    struct http_watch watch;
    struct http_alarm alarm;
    int fd;
};

static void linger_end(struct lingering *linger)
{
    http_watch_end(linger->listener, linger->fd);
    (void)close(linger->fd);
    list_remove(&linger->node);
    list_remove(&linger->alarm.node);
    linger->listener->lingering_count--;
    free(linger);
}

static struct lingering *oldest(const struct http_listener *listener)
{
    return LIST_OBJECT(list_first(&listener->lingering), struct lingering, node);
}

static void on_readable(struct http_watch *watch)
{
    struct lingering *linger = STI_CONTAINER_OF(watch, struct lingering, watch);
    char discarded[DISCARD_BYTES];

    ssize_t len = recv(linger->fd, discarded, sizeof discarded, MSG_DONTWAIT);
    if (len == 0 || (len < 0 && errno != EAGAIN && errno != EINTR)) {
        linger_end(linger);
    }
}

static void on_alarm(struct http_alarm *alarm)
{
    linger_end(STI_CONTAINER_OF(alarm, struct lingering, alarm));
}

void http_linger(struct http_listener *listener, int fd)
{
    if (listener->lingering_count == LINGERING_MAX) {
        linger_end(oldest(listener));
    }

    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy < 0) {
        return;
    }

    struct lingering *linger = xmalloc(sizeof *linger);
    *linger = (struct lingering){
        .listener = listener, .watch.ready = on_readable, .alarm.ring = on_alarm, .fd = copy};
    list_push_back(&listener->lingering, &linger->node);
    listener->lingering_count++;

    (void)http_watch_begin(listener, &linger->watch, copy, EPOLLIN);
    http_alarm_set(listener, HTTP_ALARM_LINGER, &linger->alarm, LINGER_MS);
}

void http_linger_end_all(struct http_listener *listener)
{
    while (oldest(listener) != NULL) {
        linger_end(oldest(listener));
    }
}
