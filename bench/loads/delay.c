/* delay.c -- a TCP proxy that delays both directions, like a network between two machines.
 *
 *     raw_delay IPV4_ADDRESS PORT TARGET_PORT MICROSECONDS
 *
 * It runs until it is killed. Data that is sent later does not wait for earlier data, so the delay
 * does not limit the rate. Unlike netem, it needs neither root nor a module of the kernel.
 *
 * @thread each direction of each connection has a thread, which owns its `struct way`
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <sys/prctl.h>
#include <sys/socket.h>

#include "../raw.h"

enum { PIECE_BYTES = 1 << 16, PIECES = 64 };

static const char usage[] = "raw_delay IPV4_ADDRESS PORT TARGET_PORT MICROSECONDS";
static double delay_s;

struct piece {
    double due_s;
    ssize_t len; /* 0 or less: the end of the connection */
    char data[PIECE_BYTES];
};

/* One direction of a connection, with a ring of the pieces that are on their way. */
struct way {
    int from, to;
    size_t first, count;
    struct piece pieces[PIECES];
};

/* Wait until the first piece is due, or until another one arrives. */
static void receive(struct way *way)
{
    double left_s = way->count == 0 ? 0 : way->pieces[way->first].due_s - raw_now_s();
    struct timespec timeout = {.tv_nsec = left_s > 0 ? (long)(left_s * 1e9) : 0};
    struct pollfd input = {.fd = way->count < PIECES ? way->from : -1, .events = POLLIN};

    if (way->count == 0 || ppoll(&input, 1, &timeout, NULL) > 0) {
        struct piece *piece = &way->pieces[(way->first + way->count++) % PIECES];
        piece->len = recv(way->from, piece->data, PIECE_BYTES, 0);
        piece->due_s = raw_now_s() + delay_s;
    }
}

/* Send the pieces that are due. @return false at the end of the connection */
static bool deliver(struct way *way)
{
    while (way->count > 0 && way->pieces[way->first].due_s <= raw_now_s()) {
        const struct piece *piece = &way->pieces[way->first];
        if (piece->len <= 0 ||
            send(way->to, piece->data, (size_t)piece->len, MSG_NOSIGNAL) != piece->len) {
            return false;
        }

        way->first = (way->first + 1) % PIECES;
        way->count--;
    }
    return true;
}

static void *carry(void *arg)
{
    struct way *way = arg;
    do {
        receive(way);
    } while (deliver(way));

    /* This also ends the other direction, which has its own descriptors of the two sockets. */
    (void)shutdown(way->to, SHUT_RDWR);
    (void)close(way->from);
    (void)close(way->to);
    free(way);
    return NULL;
}

static void start_way(int from, int to)
{
    pthread_t thread;
    struct way *way = calloc(1, sizeof *way);
    if (way == NULL) {
        raw_die("memory");
    }

    (void)setsockopt(to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    way->from = dup(from);
    way->to = dup(to);

    errno = pthread_create(&thread, NULL, carry, way);
    if (errno != 0) {
        raw_die("thread");
    }
    (void)pthread_detach(thread);
}

int main(int argc, char **argv)
{
    struct sockaddr_in own = {.sin_family = AF_INET};
    if (argc != 5 || inet_pton(AF_INET, argv[1], &own.sin_addr) != 1) {
        raw_usage(usage);
    }

    struct sockaddr_in target = own;
    own.sin_port = htons((uint16_t)raw_number(argv[2], UINT16_MAX, usage));
    target.sin_port = htons((uint16_t)raw_number(argv[3], UINT16_MAX, usage));
    delay_s = (double)raw_number(argv[4], 999999, usage) / 1e6;
    (void)prctl(PR_SET_TIMERSLACK, 1UL); /* by default, each delay would be 50 us longer */

    int listener = socket(AF_INET, SOCK_STREAM, 0);
    (void)setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (struct sockaddr *)&own, sizeof own) != 0 || listen(listener, 64) != 0) {
        raw_die("listen");
    }

    for (;;) {
        int client = accept(listener, NULL, NULL), server = socket(AF_INET, SOCK_STREAM, 0);
        if (client < 0 || server < 0) {
            raw_die("accept");
        }

        if (connect(server, (struct sockaddr *)&target, sizeof target) == 0) {
            start_way(client, server);
            start_way(server, client);
        }
        (void)close(client);
        (void)close(server);
    }
}
