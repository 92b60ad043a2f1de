/* fan_out.c -- the least that a server of event streams does, for loads/streams.c.
 *
 * A GET becomes a stream. A POST is answered, and then sent to each stream with one system call.
 * Nothing is parsed or stored, and a request must arrive in one piece.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>

#include "../raw.h"

enum { STREAMS_MAX = 10000 };

static const char usage[] = "raw_fan_out PORT";

static int streams[STREAMS_MAX];
static size_t stream_count;

static void text_send(int fd, const char *text)
{
    (void)send(fd, text, strlen(text), MSG_NOSIGNAL);
}

static void serve(int epoll_fd, int fd)
{
    char request[1024] = "";

    if (recv(fd, request, sizeof request - 1, 0) <= 0) {
        (void)close(fd);
    } else if (request[0] == 'G' && stream_count < STREAMS_MAX) {
        (void)epoll_ctl(epoll_fd, EPOLL_CTL_DEL, fd, NULL);
        streams[stream_count++] = fd;
        text_send(fd, "HTTP/1.1 200 OK\r\n\r\nid: 0\n\n");
    } else {
        text_send(fd, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}");
        for (size_t i = 0; i < stream_count; i++) {
            text_send(streams[i], request);
        }
    }
}

int main(int argc, char **argv)
{
    if (argc != 2) {
        raw_usage(usage);
    }

    const struct sockaddr_in address = {.sin_family = AF_INET,
                                        .sin_port =
                                            htons((uint16_t)raw_number(argv[1], UINT16_MAX, usage)),
                                        .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), epoll_fd = epoll_create1(0);
    struct epoll_event event = {.events = EPOLLIN, .data.fd = listener};

    if (listener < 0 || bind(listener, (const struct sockaddr *)&address, sizeof address) != 0 ||
        listen(listener, SOMAXCONN) != 0 ||
        epoll_ctl(epoll_fd, EPOLL_CTL_ADD, listener, &event) != 0) {
        raw_die("listen");
    }
    (void)setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));

    while (epoll_wait(epoll_fd, &event, 1, -1) == 1) {
        if (event.data.fd == listener) {
            event.data.fd = accept(listener, NULL, NULL);
            (void)epoll_ctl(epoll_fd, EPOLL_CTL_ADD, event.data.fd, &event);
        } else {
            serve(epoll_fd, event.data.fd);
        }
    }
    raw_die("epoll_wait");
}
