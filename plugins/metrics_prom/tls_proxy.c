/* tls_proxy.c -- the thread that accepts connections, and decrypts those that use TLS.
 *
 * A step of a handshake can take a millisecond. So each pass runs only one, and addresses take turns.
 * Addresses from which a user has authenticated get every second step.
 *
 * A client can split a request into thousands of padded records. So a read is immediate only if
 * something was sent to the client since the previous one. The pacer limits the rate of responses.
 * Further reads wait in the same queue as handshakes.
 */
#include "tls_proxy.h"

#include <errno.h>
#include <microhttpd.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/param.h>
#include <unistd.h>

#include "lib/base/address.h"
#include "lib/base/siphash.h"

enum {
    ACCEPTS = 8,   /* connections accepted in one pass */
    PAUSE_MS = 50, /* pause of the listener when descriptors run out */
    PIECE = 16 << 10,
    /* Pieces sent to a client at a known address in one pass. With only one, a flood of slow
     * handshakes could make a large page time out. */
    KNOWN_PIECES = 16,
    OWN_FDS = 2 /* `stop` and the listener */
};

struct client {
    int outer, inner; /* to the client; to the server, -1 during the handshake */
    struct tls_session *session;
    struct mpr_connection *limited; /* `outer`, while the limits apply to it */
    bool blocked;                   /* a write to `outer` would block */
    bool unanswered;                /* nothing was sent to the client since the last read */
    bool known;                     /* its address was known when it was accepted */
    bool client_ended, server_ended;
    union {
        struct sockaddr any;
        struct sockaddr_in6 in6;
    } from;
    socklen_t from_len;
    char peer[80];
    uint64_t address; /* a hash of the IP address */
    uint64_t round;   /* in which it has its next turn; 0 if it waits for its socket */
    size_t request_pos, request_len; /* decrypted bytes that the server has not read yet */
    uint8_t request[PIECE];
};

struct mpr_proxy {
    int listener, stop;
    atomic_bool handing_over; /* it accepts no more connections */
    struct tls *tls;
    struct MHD_Daemon *daemon;
    struct mpr_connections *all;
    pthread_t thread;
    size_t count, count_max;
    uint64_t round;   /* of the last turn */
    bool known_first; /* in the next turn */
    struct client **clients;
    struct pollfd *fds; /* OWN_FDS, then `outer` and `inner` of each client */
};

/* ---- a client. Functions return false when it is to be freed --------------------------------- */

static void client_free(struct mpr_proxy *proxy, struct client *client)
{
    mpr_connection_close(proxy->all, client->limited);
    tls_session_free(client->session);
    if (client->outer >= 0) {
        (void)close(client->outer);
    }
    if (client->inner >= 0) {
        (void)close(client->inner);
    }
    free(client);
}

/* Pass a socket to the HTTP server, which owns `fd` afterwards, even after a failure. */
static bool hand_over(struct mpr_proxy *proxy, struct client *client, int fd)
{
    mpr_connection_close(proxy->all, client->limited);
    client->limited = NULL;
    return MHD_add_connection(proxy->daemon, fd, &client->from.any, client->from_len) == MHD_YES;
}

static bool pair_open(struct mpr_proxy *proxy, struct client *client)
{
    struct tls_names names = {0};
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) != 0) {
        return false;
    }
    client->inner = pair[0];
    if (tls_name(client->session) != NULL) {
        (void)snprintf(names.name, sizeof names.name, "%s", tls_name(client->session));
        (void)snprintf(names.subject, sizeof names.subject, "%s", tls_subject(client->session));
    }
    if (send(pair[0], &names, sizeof names, MSG_NOSIGNAL) != (ssize_t)sizeof names) {
        (void)close(pair[1]);
        return false;
    }
    return hand_over(proxy, client, pair[1]);
}

bool mpr_proxy_identify(int fd, struct tls_names *names)
{
    int domain = AF_UNSPEC;
    socklen_t len = sizeof domain;
    bool relayed = getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &len) == 0 && domain == AF_UNIX &&
                   recv(fd, names, sizeof *names, 0) == (ssize_t)sizeof *names;
    names->name[relayed ? TLS_NAME_MAX : 0] = '\0';
    names->subject[relayed ? TLS_NAME_MAX : 0] = '\0';
    return relayed;
}

static bool handshake(struct mpr_proxy *proxy, struct client *client)
{
    static const char refusal[] = "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n"
                                  "Content-Type: text/plain\r\nContent-Length: 37\r\n\r\n"
                                  "this port requires TLS: use https://\n";
    enum tls_step step = tls_handshake(client->session);
    client->blocked = step == TLS_WANTS_WRITE;
    if (step == TLS_PLAIN && tls_required(proxy->tls)) {
        /* Closing with unread bytes would reset the connection. */
        (void)recv(client->outer, client->request, sizeof client->request, 0);
        (void)send(client->outer, refusal, sizeof refusal - 1, MSG_NOSIGNAL);
    } else if (step == TLS_PLAIN) {
        (void)hand_over(proxy, client, client->outer);
        client->outer = -1;
    }
    return step == TLS_DONE ? pair_open(proxy, client)
                            : step == TLS_WANTS_READ || step == TLS_WANTS_WRITE;
}

/* Give the client the first round in which its address has no turn yet. Do nothing if the client
 * is already queued. */
static void turn_queue(struct mpr_proxy *proxy, struct client *client)
{
    uint64_t last = proxy->round;
    if (client->round != 0) {
        return;
    }
    for (size_t i = 0; i < proxy->count; i++) {
        if (proxy->clients[i]->address == client->address) {
            last = MAX(last, proxy->clients[i]->round);
        }
    }
    client->round = last + 1;
}

static void copy_request(struct client *client)
{
    client->round = 0;
    client->unanswered = true;
    do {
        if (client->request_len == 0) {
            ssize_t got = tls_read(client->session, &(struct iovec){client->request, PIECE}, 1);
            if (got == 0 || (got < 0 && errno != EAGAIN)) {
                client->client_ended = true;
                (void)shutdown(client->inner, SHUT_WR);
            }
            if (got <= 0) {
                return;
            }
            client->request_pos = 0;
            client->request_len = (size_t)got;
        }
        ssize_t sent = send(client->inner, client->request + client->request_pos,
                            client->request_len, MSG_NOSIGNAL);
        if (sent < 0 && errno == EAGAIN) {
            return;
        }
        /* The server may have stopped reading and still be sending its response, so only drop the
         * bytes. */
        size_t done = sent < 0 ? client->request_len : (size_t)sent;
        client->request_pos += done;
        client->request_len -= done;
    } while (client->request_len == 0 && tls_pending(client->session));
}

static bool copy_answer(struct client *client)
{
    uint8_t piece[PIECE];
    ssize_t sent = tls_flush(client->session);
    ssize_t got = PIECE;
    client->blocked = false;
    for (int i = 0; i < (client->known ? KNOWN_PIECES : 1) && sent >= 0 && got == PIECE; i++) {
        got = recv(client->inner, piece, sizeof piece, 0);
        if (got <= 0) {
            return got < 0 && errno == EAGAIN;
        }
        client->unanswered = false;
        sent = tls_write(client->session, piece, (size_t)got);
    }
    client->blocked = sent < 0;
    return sent >= 0 || errno == EAGAIN;
}

static bool client_run(struct mpr_proxy *proxy, struct client *client, const struct pollfd fds[2])
{
    if (fds[0].revents == 0 && fds[1].revents == 0) {
        return true;
    }
    if (client->inner < 0) {
        /* connections.c has shut it down */
        bool cut = (fds[0].revents & (POLLHUP | POLLERR)) == POLLHUP;
        turn_queue(proxy, client);
        return !cut;
    }
    if ((fds[0].revents & (POLLHUP | POLLERR)) != 0) {
        return false;
    }
    bool readable = (fds[0].revents & POLLIN) != 0;
    if (client->request_len > 0 || (readable && !client->unanswered)) {
        copy_request(client);
    } else if (readable) {
        turn_queue(proxy, client);
    }
    if ((fds[1].revents != 0 || (fds[0].revents & POLLOUT) != 0) && !copy_answer(client)) {
        return false;
    }
    if ((fds[1].revents & (POLLHUP | POLLERR)) != 0 && client->blocked && !client->server_ended) {
        client->server_ended = true;
        client->limited = mpr_connection_open(proxy->all, client->outer, &client->from.any);
    }
    return true;
}

static void client_watch(const struct client *client, struct pollfd fds[2])
{
    bool reads =
        client->inner < 0 ? !client->blocked : client->request_len == 0 && !client->client_ended;
    fds[0] =
        (struct pollfd){.fd = client->outer,
                        .events = (short)((reads ? POLLIN : 0) | (client->blocked ? POLLOUT : 0))};
    fds[1] = (struct pollfd){.fd = client->server_ended && client->blocked ? -1 : client->inner,
                             .events = (short)((client->blocked ? 0 : POLLIN) |
                                               (client->request_len > 0 ? POLLOUT : 0))};
}

/* ---- the thread ------------------------------------------------------------------------------ */

/* Accept one connection. @return 0, or an errno value */
static int accept_one(struct mpr_proxy *proxy)
{
    const int on = 1;
    char host[64] = "?";
    struct client *client = calloc(1, sizeof *client);
    if (client == NULL) {
        return ENOMEM;
    }
    client->inner = -1;
    client->from_len = sizeof client->from;
    client->outer = accept4(proxy->listener, &client->from.any, &client->from_len,
                            SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (client->outer >= 0) {
        client->session = tls_session_new(proxy->tls, client->outer, client->peer, false);
    }
    if (client->session == NULL) {
        int why = errno;
        client_free(proxy, client);
        return why;
    }
    (void)setsockopt(client->outer, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    (void)getnameinfo(&client->from.any, client->from_len, host, sizeof host, NULL, 0,
                      NI_NUMERICHOST);
    /* The port has the same offset in an IPv4 address. */
    address_format(client->peer, sizeof client->peer, host, ntohs(client->from.in6.sin6_port));
    client->address = siphash_slot(0, host, strlen(host));
    client->limited = mpr_connection_open(proxy->all, client->outer, &client->from.any);
    client->known = mpr_connection_is_known(client->limited);
    proxy->clients[proxy->count++] = client;
    return 0;
}

static void drop(struct mpr_proxy *proxy, size_t index)
{
    client_free(proxy, proxy->clients[index]);
    proxy->clients[index] = proxy->clients[--proxy->count];
}

/* The client with the earliest round, or proxy->count if none waits for a turn. */
static size_t turn_find(const struct mpr_proxy *proxy, bool known_only)
{
    size_t found = proxy->count;
    for (size_t i = 0; i < proxy->count; i++) {
        const struct client *client = proxy->clients[i];
        if (client->round != 0 && (!known_only || client->known) &&
            (found == proxy->count || client->round < proxy->clients[found]->round)) {
            found = i;
        }
    }
    return found;
}

/* Run one step of a handshake, or one read. The other sockets stay ready, so poll does not wait. */
static void turn_next(struct mpr_proxy *proxy)
{
    size_t index = proxy->known_first ? turn_find(proxy, true) : proxy->count;
    proxy->known_first = index == proxy->count;
    if (index == proxy->count) {
        index = turn_find(proxy, false);
        if (index == proxy->count) {
            return;
        }
        proxy->round = proxy->clients[index]->round;
    }
    struct client *client = proxy->clients[index];
    client->round = 0;
    if (client->inner >= 0) {
        copy_request(client);
    } else if (!handshake(proxy, client)) {
        drop(proxy, index);
    }
}

static void *run(void *arg)
{
    struct mpr_proxy *proxy = arg;
    struct pollfd *fds = proxy->fds;
    int why = 0;
    do {
        bool paused =
            (why != 0 && why != EAGAIN && why != ECONNABORTED) || proxy->count == proxy->count_max;
        fds[0] = (struct pollfd){.fd = proxy->stop, .events = POLLIN};
        fds[1] = (struct pollfd){.fd = paused || proxy->handing_over ? -1 : proxy->listener,
                                 .events = POLLIN};
        for (size_t i = 0; i < proxy->count; i++) {
            client_watch(proxy->clients[i], &fds[OWN_FDS + 2 * i]);
        }
        (void)poll(fds, OWN_FDS + 2 * proxy->count, paused ? PAUSE_MS : -1);
        for (size_t i = proxy->count; i-- > 0;) {
            if (!client_run(proxy, proxy->clients[i], &fds[OWN_FDS + 2 * i])) {
                drop(proxy, i);
            }
        }
        turn_next(proxy);
        why = fds[1].revents != 0 && !proxy->handing_over ? 0 : EAGAIN;
        for (int i = 0; i < ACCEPTS && why == 0 && proxy->count < proxy->count_max; i++) {
            why = accept_one(proxy);
        }
    } while (fds[0].revents == 0);
    return NULL;
}

static void relay_free(struct mpr_proxy *proxy)
{
    if (proxy->stop >= 0) {
        (void)close(proxy->stop);
    }
    free(proxy->clients);
    free(proxy->fds);
    free(proxy);
}

struct mpr_proxy *mpr_proxy_start(int listener, struct tls *tls, struct MHD_Daemon *daemon,
                                  struct mpr_connections *all)
{
    /* Leave space for new connections, which will displace others. poll() accepts no more entries
     * than the process may have open files. */
    size_t most = (size_t)all->conf->connections_max + ACCEPTS;
    size_t allowed = ((size_t)sysconf(_SC_OPEN_MAX) - OWN_FDS) / 2;
    struct mpr_proxy *proxy = malloc(sizeof *proxy);
    if (proxy == NULL) {
        return NULL;
    }
    *proxy = (struct mpr_proxy){.listener = listener,
                                .stop = eventfd(0, EFD_CLOEXEC),
                                .tls = tls,
                                .daemon = daemon,
                                .all = all,
                                .count_max = most < allowed ? most : allowed,
                                .clients = calloc(most, sizeof(struct client *)),
                                .fds = calloc(OWN_FDS + 2 * most, sizeof(struct pollfd))};
    if (proxy->stop < 0 || proxy->clients == NULL || proxy->fds == NULL ||
        pthread_create(&proxy->thread, NULL, run, proxy) != 0) {
        relay_free(proxy);
        return NULL;
    }
    (void)pthread_setname_np(proxy->thread, "http-tls");
    return proxy;
}

void mpr_proxy_hand_over(struct mpr_proxy *proxy)
{
    proxy->handing_over = true;
}

void mpr_proxy_stop(struct mpr_proxy *proxy)
{
    if (proxy == NULL) {
        return;
    }
    (void)eventfd_write(proxy->stop, 1);
    (void)pthread_join(proxy->thread, NULL);
    (void)close(proxy->listener);
    for (size_t i = 0; i < proxy->count; i++) {
        client_free(proxy, proxy->clients[i]);
    }
    relay_free(proxy);
}
