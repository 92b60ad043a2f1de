/* link.c -- implements a link as one bidirectional gRPC stream on its own connection.
 *
 * The core calls this file from any thread, and lib/http2 from the connection's event loop; on_sent
 * may also run inside `flush`. Only one message is sent at a time; frames that are queued meanwhile
 * share the next one. Slices are passed on by reference in both directions, without a copy.
 *
 * Only one message is read at a time. When peerconn_link_can_read is false, flow control therefore
 * stops the sender.
 */
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "peer_grpc.h"

enum { GREETING_MAX = 4096, SLICES_MAX = STI_PEER_SLICE_MAX + 1 /* slices in one frame */ };

#define METHOD "/streamit.internal.Peer/Connect"

struct link {
    struct peerconn_link base; /* must be first */
    struct grpcpeer_node *node;
    const char *address; /* the address to dial; valid until open_link returns */
    /* base.mu guards the rest. */
    struct h2_call *call; /* holds a reference; NULL: not dialed yet */
    bool ended;           /* this node has closed the link */
    struct peerconn_message *queue, **queue_end;
    uint64_t sending_bytes; /* bytes of frames in the message that is being sent; 0: none */
};

static struct link *link_of(struct peerconn_link *base)
{
    return (struct link *)(void *)base;
}

static void abort_call(struct h2_call *call, int code, const char *reason)
{
    h2_call_abort(call, &(struct h2_status){.code = code, .message = reason});
}

/* ---- operations for the core ----------------------------------------------------------------- */

static struct link *link_new(struct grpcpeer_node *node, const char *address, struct h2_call *call)
{
    struct link *link = xcalloc(1, sizeof *link);
    link->node = node;
    link->address = address;
    link->call = call;
    link->queue_end = &link->queue;
    peerconn_link_init(&link->base, &node->core, address == NULL);
    return link;
}

static struct peerconn_link *new_link(void *engine, const char *address)
{
    struct link *link = link_new(engine, address, NULL);
    return &link->base;
}

static void open_link(struct peerconn_link *base)
{
    struct link *link = link_of(base);
    struct grpcpeer_node *node = link->node;
    struct sti_err err;
    const struct h2_dial dial = {.address = link->address,
                                 .path = METHOD,
                                 .connect_timeout_ms =
                                     (uint32_t)node->conf->peer.connect_timeout_ms,
                                 .urgent = base->urgent,
                                 .user = link};

    pthread_mutex_lock(&base->mu); /* orders the dial against close_link */
    int rc = h2_call_dial(node->h2, &dial, &link->call, &err);
    if (rc == STI_OK) {
        h2_call_read(link->call);
        if (link->ended) {
            abort_call(link->call, H2_GRPC_CANCELLED, "it was closed");
        }
    }
    pthread_mutex_unlock(&base->mu);

    if (rc != STI_OK) {
        peerconn_link_closed(base, &err);
    }
}

static void queue(struct peerconn_link *base, struct peerconn_message *message)
{
    STI_ASSERT_LOCKED(&base->mu);
    struct link *link = link_of(base);
    message->next = NULL;
    *link->queue_end = message;
    link->queue_end = &message->next;
}

/* Send one message with as many queued frames as fit.
 * @return false if the queue is empty, or memory has run out
 * @locks base.mu held */
static bool send_message(struct link *link)
{
    STI_ASSERT_LOCKED(&link->base.mu);
    struct sti_slice slices[SLICES_MAX];
    struct peerconn_message *message = link->queue;
    uint64_t len = 0;
    size_t count = 0;

    for (; message != NULL; message = message->next) {
        /* The first frame may exceed the limit on bytes, or it would never be sent. */
        bool bytes_fit = count == 0 || len + message->len <= GRPCPEER_GATHERED_BYTES;
        if (count + message->slice_count > SLICES_MAX || !bytes_fit) {
            break;
        }

        memcpy(&slices[count], message->slices, message->slice_count * sizeof *slices);
        count += message->slice_count;
        len += message->len;
    }

    if (count == 0) {
        return false;
    }

    if (h2_call_send(link->call, slices, count) != STI_OK) {
        abort_call(link->call, H2_GRPC_RESOURCE_EXHAUSTED, "out of memory");
        return false;
    }

    while (link->queue != message) {
        struct peerconn_message *next = link->queue->next;
        link->queue->slice_count = 0; /* h2_call_send has taken the references */
        peerconn_message_free(link->queue);
        link->queue = next;
    }

    if (message == NULL) {
        link->queue_end = &link->queue;
    }

    link->sending_bytes += len;
    return true;
}

static void flush(struct peerconn_link *base)
{
    struct link *link = link_of(base);
    struct h2_call *entered = NULL;

    pthread_mutex_lock(&base->mu);
    if (link->queue != NULL && link->sending_bytes == 0 && !link->ended) {
        /* A heartbeat or a few records leave on this thread, instead of waking the loop. */
        if (base->unsent <= NET_GUEST_BYTES_MAX && h2_call_try_enter(link->call)) {
            entered = link->call;
        }
        (void)send_message(link);
    }
    pthread_mutex_unlock(&base->mu);

    if (entered != NULL) {
        h2_call_leave(entered); /* on_sent takes the lock */
    }
}

static void close_link(struct peerconn_link *base)
{
    struct link *link = link_of(base);

    pthread_mutex_lock(&base->mu);
    link->ended = true;

    if (link->call != NULL) {
        abort_call(link->call, H2_GRPC_CANCELLED, "it was closed");
    }
    pthread_mutex_unlock(&base->mu);
}

static void finish(struct peerconn_link *base)
{
    static const struct h2_status status = {.code = H2_GRPC_UNAVAILABLE,
                                            .message = "the node is stopping"};
    struct link *link = link_of(base);

    if (!base->incoming) {
        close_link(base);
        return;
    }

    pthread_mutex_lock(&base->mu);
    while (!link->ended && send_message(link)) {
    }

    link->ended = true;
    (void)h2_call_finish(link->call, NULL, 0, &status);
    pthread_mutex_unlock(&base->mu);
}

static void resume(struct peerconn_link *base)
{
    h2_call_read(link_of(base)->call);
}

static void free_link(struct peerconn_link *base)
{
    struct link *link = link_of(base);
    while (link->queue != NULL) {
        struct peerconn_message *message = link->queue;
        link->queue = message->next;
        peerconn_message_free(message);
    }

    if (link->call != NULL) {
        h2_call_unref(link->call);
    }
    free(link);
}

static uint32_t random_of(void *engine)
{
    const struct sti_host *host = ((struct grpcpeer_node *)engine)->core.host;
    uint32_t number;
    host->random(host->ctx, &number, sizeof number);
    return number;
}

const struct peerconn_ops grpcpeer_ops = {.new_link = new_link,
                                          .open = open_link,
                                          .queue = queue,
                                          .flush = flush,
                                          .close = close_link,
                                          .finish = finish,
                                          .resume = resume,
                                          .free = free_link,
                                          .random = random_of};

/* ---- events of lib/http2 --------------------------------------------------------------------- */

static void on_begin(void *ctx, struct h2_call *call, const struct h2_request *request)
{
    if (strcmp(request->path, METHOD) != 0) {
        abort_call(call, H2_GRPC_UNIMPLEMENTED, "this port is for the nodes of the cluster only");
        return;
    }

    struct link *link = link_new(ctx, NULL, call);
    (void)snprintf(link->base.from, sizeof link->base.from, "%s", request->peer);
    h2_call_ref(call);

    if (!peerconn_link_accept(&link->base)) {
        abort_call(call, H2_GRPC_RESOURCE_EXHAUSTED, "the node accepts no connections now");
        peerconn_link_unref(&link->base);
        return;
    }

    h2_call_set_user(call, link);
    h2_call_set_message_max(call, GREETING_MAX);
    h2_call_read(call);
}

static void on_received(struct h2_call *call, struct sti_slice *message)
{
    struct link *link = h2_call_user(call);

    if (message == NULL) { /* the other side has ended its half of the stream */
        abort_call(call, H2_GRPC_CANCELLED, "the other side closed it");
        return;
    }

    link->base.certified_id = h2_call_node(call);
    bool ok = peerconn_link_received(&link->base, message, 1);
    sti_slice_release(message);

    if (!ok) {
        abort_call(call, H2_GRPC_INTERNAL, "a message could not be read");
        return;
    }

    if (link->base.handshake_done) {
        h2_call_set_message_max(call, link->node->h2_conf.message_bytes_max);
    }
    if (peerconn_link_can_read(&link->base)) {
        h2_call_read(call);
    }
}

static void on_arriving(struct h2_call *call)
{
    struct link *link = h2_call_user(call);
    if (link != NULL) { /* NULL: on_begin has refused the call */
        peerconn_link_arriving(&link->base);
    }
}

static void on_sent(struct h2_call *call)
{
    struct link *link = h2_call_user(call);

    pthread_mutex_lock(&link->base.mu);
    uint64_t len = link->sending_bytes;
    link->sending_bytes = 0;
    pthread_mutex_unlock(&link->base.mu);

    flush(&link->base);
    peerconn_link_sent(&link->base, len);
}

static void on_closed(struct h2_call *call, const struct h2_status *status)
{
    struct link *link = h2_call_user(call);
    struct sti_err err;

    if (link != NULL) { /* NULL: on_begin has refused the call */
        (void)sti_err_set(&err, status->refused ? STI_E_NOT_FOUND : STI_E_CONNECTION_LOST, "%.200s",
                          status->message[0] == '\0' ? "the other side closed it"
                                                     : status->message);
        peerconn_link_closed(&link->base, &err);
    }
}

const struct h2_events grpcpeer_events = {.begin = on_begin,
                                          .received = on_received,
                                          .sent = on_sent,
                                          .closed = on_closed,
                                          .arriving = on_arriving};
