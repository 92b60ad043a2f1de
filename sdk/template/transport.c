/* myplugin: a minimal transport that receives records as UDP datagrams, on any node of a cluster.
 *
 * A datagram holds a topic name, a space, and the value of a record for partition 0. The response
 * is "offset N" or "error CODE: message". To try it in bash:
 *
 *     exec 3<>/dev/udp/127.0.0.1/7000; echo -n 'orders hello' >&3; head -n 1 <&3
 *
 * One thread reads the socket and makes all calls of the gateway, so the callbacks run on it too.
 * Only on_wake runs on other threads. For a protocol on TCP, streamit/protocol.h needs less code.
 *
 * streamit/transport.h and streamit/gateway.h have the contracts.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include "streamit/engine.h"
#include "streamit/gateway.h"
#include "streamit/transport.h"

#define HOST "127.0.0.1" /* accept only clients on this machine */

enum { DATAGRAM_MAX = 65536, SENDERS_MAX = 256 };

struct conf {
    int64_t port;
};

/* UDP has no connections. So a sender is a client of the gateway while it waits for responses. */
struct sender {
    struct listener *listener;
    struct sti_gateway_client *client; /* NULL: the slot is free */
    struct sockaddr_in address;
    uint32_t waiting; /* records without a response */
    bool is_woken;    /* atomic */
};

struct listener {
    const struct sti_host *host;
    const struct conf *conf;
    struct sti_binding binding;
    const struct sti_gateway *gateway;
    struct sti_work *work; /* counts the senders */
    int fd, wake_fd;
    int32_t port;
    pthread_t thread;
    pthread_mutex_t mu; /* for the two flags; `thread` holds it while it takes a datagram */
    bool is_draining, is_stopping;
    struct sender senders[SENDERS_MAX];
    char datagram[DATAGRAM_MAX];
};

/* ---- responses */

static void respond(const struct listener *listener, const struct sockaddr_in *to, int status,
                    const struct sti_err *err, int64_t offset)
{
    char text[400];
    int len;
    if (status == STI_OK) {
        len = snprintf(text, sizeof text, "offset %" PRId64 "\n", offset);
    } else {
        len = snprintf(text, sizeof text, "error %s: %s\n", sti_status_name(status), err->msg);
    }

    (void)sendto(listener->fd, text, (size_t)len, 0, (const struct sockaddr *)to, sizeof *to);
}

static void sender_close(struct sender *sender)
{
    if (sender->client != NULL) {
        sender->listener->gateway->close(sender->client);
        sender->client = NULL;
        sti_work_end(sender->listener->work);
    }
}

static void on_wake(void *user)
{
    struct sender *sender = (struct sender *)user;
    __atomic_store_n(&sender->is_woken, true, __ATOMIC_SEQ_CST);
    (void)eventfd_write(sender->listener->wake_fd, 1);
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    struct sender *sender = (struct sender *)user;
    for (; sender->waiting > 0; sender->waiting--) {
        respond(sender->listener, &sender->address, status, err, -1);
    }
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct sender *sender = (struct sender *)user;
    (void)tag;
    (void)partition;

    respond(sender->listener, &sender->address, status, err, offset);
    sender->waiting--;
}

static const struct sti_gateway_callbacks callbacks = {.struct_size =
                                                           sizeof(struct sti_gateway_callbacks),
                                                       .wake = on_wake,
                                                       .ended = on_ended,
                                                       .published = on_published};

/* ---- requests */

/* Find the slot of an address, or else a free one. @return NULL if all are in use */
static struct sender *sender_find(struct listener *listener, const struct sockaddr_in *address)
{
    struct sender *unused = NULL;

    for (struct sender *at = listener->senders; at < listener->senders + SENDERS_MAX; at++) {
        if (at->client == NULL) {
            unused = at;
        } else if (at->address.sin_addr.s_addr == address->sin_addr.s_addr &&
                   at->address.sin_port == address->sin_port) {
            return at;
        }
    }
    return unused;
}

/* Open an anonymous client. Its address counts for rules, limits and the audit log. */
static int sender_open(struct listener *listener, struct sender *sender,
                       const struct sockaddr_in *address, struct sti_err *err)
{
    char peer[32];
    (void)snprintf(peer, sizeof peer, "%s:%u", inet_ntoa(address->sin_addr),
                   ntohs(address->sin_port));
    const struct sti_gateway_login login = {
        .struct_size = sizeof login, .listener = listener->host->instance, .peer = peer};

    sender->listener = listener;
    sender->address = *address;
    int rc = listener->gateway->open(listener->binding.self, &login, &callbacks, sender,
                                     &sender->client, err);
    if (rc == STI_OK) {
        sti_work_begin(listener->work);
    }
    return rc;
}

static int publish(struct listener *listener, const struct sockaddr_in *from, size_t len,
                   struct sti_err *err)
{
    char *topic = listener->datagram;
    char *blank = (char *)memchr(topic, ' ', len);
    if (blank == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected: TOPIC VALUE");
    }
    *blank = '\0';

    struct sender *sender = sender_find(listener, from);
    if (sender == NULL) {
        return sti_err_set(err, STI_E_THROTTLED, "too many senders are waiting; try again");
    }

    int rc = sender->client != NULL ? STI_OK : sender_open(listener, sender, from, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* After STI_E_WOULD_BLOCK, a protocol with connections would stop reading until `writable`. */
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .partition = 0,
                                                .topic = topic,
                                                .value = blank + 1,
                                                .value_len = len - (size_t)(blank + 1 - topic)};
    rc = listener->gateway->publish(sender->client, &message, 0, err);
    if (rc == STI_OK) {
        sender->waiting++;
    }
    return rc;
}

static void receive(struct listener *listener)
{
    struct sockaddr_in from = {.sin_family = AF_INET};
    socklen_t from_len = sizeof from;
    struct sti_err err;

    ssize_t len = recvfrom(listener->fd, listener->datagram, DATAGRAM_MAX, 0,
                           (struct sockaddr *)&from, &from_len);
    if (len < 0) {
        return;
    }

    int rc = publish(listener, &from, (size_t)len, &err);
    if (rc != STI_OK) {
        respond(listener, &from, rc, &err, -1);
    }
}

static void senders_poll(struct listener *listener, bool is_stopping)
{
    for (struct sender *at = listener->senders; at < listener->senders + SENDERS_MAX; at++) {
        if (at->client != NULL && __atomic_exchange_n(&at->is_woken, false, __ATOMIC_SEQ_CST)) {
            listener->gateway->poll(at->client);
        }
        if (at->waiting == 0 || is_stopping) {
            sender_close(at);
        }
    }
}

static void *serve(void *arg)
{
    struct listener *listener = (struct listener *)arg;
    struct pollfd fds[] = {{listener->wake_fd, POLLIN, 0}, {listener->fd, POLLIN, 0}};

    for (bool is_stopping = false; !is_stopping;) {
        eventfd_t wakes;
        (void)poll(fds, 2, -1);
        (void)eventfd_read(listener->wake_fd, &wakes);

        pthread_mutex_lock(&listener->mu);
        is_stopping = listener->is_stopping;
        if (listener->is_draining) {
            fds[1].fd = -1; /* a successor may be reading the same socket */
        } else {
            receive(listener);
        }
        pthread_mutex_unlock(&listener->mu);

        senders_poll(listener, is_stopping);
    }
    return NULL;
}

/* ---- lifecycle */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct listener *listener = (struct listener *)calloc(1, sizeof(struct listener));

    *self = listener;
    if (listener == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    listener->work = sti_work_new();
    if (listener->work == NULL) {
        free(listener);
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    pthread_mutex_init(&listener->mu, NULL);
    listener->host = host;
    listener->conf = (const struct conf *)conf;
    return STI_OK;
}

/* The ways in which clients can authenticate (STI_OFFERS_*): this protocol has none. */
static uint32_t offers(void *self)
{
    (void)self;
    return 0;
}

/* @return 0 or an errno value */
static int thread_start(struct listener *listener)
{
    listener->wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (listener->wake_fd < 0) {
        return errno;
    }

    int error = pthread_create(&listener->thread, NULL, serve, listener);
    if (error != 0) {
        (void)close(listener->wake_fd);
    }
    return error;
}

static int start(void *self, struct sti_err *err)
{
    struct listener *listener = (struct listener *)self;
    const struct sti_host *host = listener->host;

    int rc =
        host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 0, &listener->binding, err);
    if (rc != STI_OK) {
        return rc;
    }
    listener->gateway = sti_gateway_of(&listener->binding);

    /* After a reload, this is the socket of the predecessor, so no datagram is lost. */
    rc = host->listen(host->ctx, "udp:" HOST, (uint16_t)listener->conf->port, &listener->fd, err);
    if (rc != STI_OK) {
        return rc;
    }

    int error = thread_start(listener);
    if (error != 0) {
        (void)close(listener->fd); /* the kernel does not call `stop` after a failed start */
        return sti_err_set(err, sti_errno_status(error), "cannot start a thread: %s",
                           strerror(error));
    }

    /* For port 0, the system has chosen one. */
    struct sockaddr_in at = {.sin_family = AF_INET};
    socklen_t len = sizeof at;
    (void)getsockname(listener->fd, (struct sockaddr *)&at, &len);
    listener->port = ntohs(at.sin_port);

    char address[32];
    (void)snprintf(address, sizeof address, HOST ":%" PRId32, listener->port);
    host->announce(host->ctx, address);
    return STI_OK;
}

static void thread_tell(struct listener *listener, bool *flag)
{
    pthread_mutex_lock(&listener->mu);
    *flag = true;
    pthread_mutex_unlock(&listener->mu);
    (void)eventfd_write(listener->wake_fd, 1);
}

/* Read no more requests. The socket stays open for the responses. */
static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct listener *listener = (struct listener *)self;
    (void)deadline_ms;
    (void)err;

    thread_tell(listener, &listener->is_draining);
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct listener *listener = (struct listener *)self;

    /* Senders that still wait after half of the time get no response. */
    (void)drain(self, deadline_ms, err);
    (void)sti_work_wait(listener->work, deadline_ms / 2, NULL);

    thread_tell(listener, &listener->is_stopping);
    (void)pthread_join(listener->thread, NULL);
    (void)close(listener->wake_fd);
    (void)close(listener->fd);
    return STI_OK;
}

static void destroy(void *self)
{
    struct listener *listener = (struct listener *)self;
    pthread_mutex_destroy(&listener->mu);
    sti_work_free(listener->work);
    free(listener);
}

static int endpoint(void *self, struct sti_endpoint *out, struct sti_err *err)
{
    const struct listener *listener = (const struct listener *)self;
    if (listener->port == 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s has not started", listener->host->instance);
    }

    out->port = listener->port;
    out->host = HOST;
    return STI_OK;
}

static const struct sti_option opt_port = {.struct_size = sizeof(struct sti_option),
                                           .type = STI_OPT_INT,
                                           .key = "port",
                                           .offset = offsetof(struct conf, port),
                                           .flags = 0,
                                           .reserved = 0,
                                           .def = "7000",
                                           .min = 0,
                                           .max = 65535,
                                           .unit = NULL,
                                           .help = "UDP port; 0 picks a free one."};
static const struct sti_option *const options[] = {&opt_port, NULL};

static const struct sti_transport transport = {
    .iface = {.struct_size = sizeof(struct sti_transport),
              .major = STI_TRANSPORT_MAJOR,
              .minor = STI_TRANSPORT_MINOR,
              .id = STI_TRANSPORT_ID,
              .caps = STI_TRANSPORT_GATEWAY_ONLY},
    .endpoint = endpoint,
    .offers = offers,
};
static const struct sti_iface *const provides[] = {&transport.iface, NULL};

/* This requirement makes the plugin start after the broker and stop before it. */
static const struct sti_requirement need_gateway = {.struct_size = sizeof(struct sti_requirement),
                                                    .major = STI_GATEWAY_MAJOR,
                                                    .minor = 0,
                                                    .iface = STI_GATEWAY_ID};
static const struct sti_requirement *const needs[] = {&need_gateway, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .drain = drain,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 3,           /* the oldest ABI version that the plugin needs */
    .flags = STI_PLUGIN_LIVE, /* a reload may replace it */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Takes records as UDP datagrams.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .needs = needs,
    .life = &life,
};
