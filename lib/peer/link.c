/* link.c -- the life of a link, its handshake, and incoming calls with their responses. */
#include <stdlib.h>
#include <string.h>

#include "core.h"
#include "streamit/minmax.h"

/* An incoming call, from its arrival until its response. */
struct incoming {
    struct sti_peer_incoming pub; /* must be first */
    struct peerconn_link *link;
    uint64_t id, bytes;
    char service[STI_PEER_NAME_MAX + 1], method[STI_PEER_NAME_MAX + 1];
    struct sti_slice slices[];
};

/* ---- the link ------------------------------------------------------------------------------- */

static void register_link(struct peerconn_link *link)
{
    STI_ASSERT_LOCKED(&link->core->mu);
    struct peerconn *core = link->core;
    list_push_front(&core->links, &link->node);
    link->listed = true;
    core->link_count++;
}

void peerconn_link_init(struct peerconn_link *link, struct peerconn *core, bool incoming)
{
    link->core = core;
    link->incoming = incoming;
    link->node_id = link->certified_id = -1;
    atomic_init(&link->refs, 1);
    pthread_mutex_init(&link->mu, NULL);

    if (!incoming) {
        pthread_mutex_lock(&core->mu);
        register_link(link);
        pthread_mutex_unlock(&core->mu);
    }
}

void peerconn_link_ref(struct peerconn_link *link)
{
    (void)atomic_fetch_add_explicit(&link->refs, 1, memory_order_relaxed);
}

bool peerconn_link_try_ref(struct peerconn_link *link)
{
    STI_ASSERT_LOCKED(&link->core->mu);
    unsigned refs = atomic_load(&link->refs);
    while (refs > 0 && !atomic_compare_exchange_weak(&link->refs, &refs, refs + 1)) {
    }
    return refs > 0;
}

void peerconn_link_unref(struct peerconn_link *link)
{
    STI_ASSERT(atomic_load(&link->refs) > 0);
    if (atomic_fetch_sub_explicit(&link->refs, 1, memory_order_acq_rel) != 1) {
        return;
    }

    struct peerconn *core = link->core;
    pthread_mutex_destroy(&link->mu);

    if (!link->listed) { /* peerconn_link_accept has not accepted it */
        core->ops->free(link);
        return;
    }

    pthread_mutex_lock(&core->mu);
    list_remove(&link->node);
    core->incoming_count -= link->incoming ? 1 : 0;
    pthread_mutex_unlock(&core->mu);

    core->ops->free(link);

    /* Decrement last, because the thread that waits in stop may then free the core. */
    pthread_mutex_lock(&core->mu);
    core->link_count--;
    pthread_cond_broadcast(&core->changed);
    pthread_mutex_unlock(&core->mu);
}

/* Return the oldest incoming link without a handshake, with a reference; or NULL.
 * @locks core->mu held */
static struct peerconn_link *find_evictable(struct peerconn *core)
{
    STI_ASSERT_LOCKED(&core->mu);
    struct peerconn_link *found = NULL;
    LIST_FOR_EACH (link, &core->links, struct peerconn_link, node) {
        if (link->incoming && !link->evicted && !atomic_load(&link->handshake_done)) {
            found = link;
        }
    }

    if (found == NULL || !peerconn_link_try_ref(found)) {
        return NULL;
    }

    found->evicted = true;
    return found;
}

bool peerconn_link_accept(struct peerconn_link *link)
{
    struct peerconn *core = link->core;
    struct peerconn_link *victim = NULL;

    if (!atomic_load(&core->started)) {
        return false;
    }

    pthread_mutex_lock(&core->mu);
    bool accepted = !atomic_load(&core->stopping);
    if (accepted && core->incoming_count >= core->incoming_max) {
        victim = find_evictable(core);
        accepted = victim != NULL;
    }

    if (accepted) {
        register_link(link);
        core->incoming_count++;
    }
    pthread_mutex_unlock(&core->mu);

    sti_metric_add(accepted ? core->metrics[PEERCONN_IN].links : core->refused, 1);
    if (victim != NULL) {
        sti_metric_add(core->refused, 1);
        core->ops->close(victim);
        peerconn_link_unref(victim);
    }

    return accepted;
}

bool peerconn_link_send(struct peerconn_link *link, struct peerconn_message *message)
{
    struct peerconn *core = link->core;
    uint64_t payload_len = message->payload_len, copied = message->copied;

    pthread_mutex_lock(&link->mu);
    bool closed = link->closed;
    if (!closed) {
        link->unsent += message->len;
        core->ops->queue(link, message);
    }
    pthread_mutex_unlock(&link->mu);

    if (closed) {
        peerconn_message_free(message);
        return false;
    }

    sti_metric_add(core->metrics[link->incoming ? PEERCONN_IN : PEERCONN_OUT].bytes, payload_len);
    sti_metric_add(core->copied_bytes, copied);
    return true;
}

/* True if the link may receive another call. @locks link->mu held */
static bool is_below_limits(const struct peerconn_link *link)
{
    STI_ASSERT_LOCKED(&link->mu);
    const struct peerconn_conf *conf = link->core->conf;
    return link->open_calls < (uint64_t)conf->calls_in_flight_max &&
           link->open_bytes < (uint64_t)conf->bytes_in_flight_max &&
           link->unsent < (uint64_t)conf->bytes_in_flight_max;
}

bool peerconn_link_can_read(struct peerconn_link *link)
{
    if (!link->incoming) {
        return true; /* responses are bounded by this node's own calls */
    }

    pthread_mutex_lock(&link->mu);
    bool can_read = is_below_limits(link);
    link->paused = !can_read;
    pthread_mutex_unlock(&link->mu);
    return can_read;
}

/* Resume reading if it was paused and the link is below its limits again. */
static void maybe_resume(struct peerconn_link *link)
{
    pthread_mutex_lock(&link->mu);
    bool resumes = link->paused && !link->closed && is_below_limits(link);
    link->paused = link->paused && !resumes;
    pthread_mutex_unlock(&link->mu);

    if (resumes) {
        link->core->ops->resume(link);
    }
}

void peerconn_link_sent(struct peerconn_link *link, uint64_t len)
{
    pthread_mutex_lock(&link->mu);
    STI_ASSERT(link->unsent >= len);
    link->unsent -= len;
    pthread_mutex_unlock(&link->mu);

    if (link->incoming) {
        maybe_resume(link);
    }
}

void peerconn_link_closed(struct peerconn_link *link, const struct sti_err *reason)
{
    struct peerconn *core = link->core;

    pthread_mutex_lock(&link->mu);
    STI_ASSERT(!link->closed);
    link->closed = true;
    pthread_mutex_unlock(&link->mu);

    if (link->incoming) {
        sti_metric_sub(core->metrics[PEERCONN_IN].links, 1);
        sti_log(core->host, STI_LOG_DEBUG, "peer_left", "a connection from another node ended",
                STI_F_INT("node_id", link->node_id), STI_F_STR("reason", reason->msg));
    } else {
        peerconn_connection_on_closed(link, reason);
    }
    peerconn_link_unref(link);
}

/* ---- the handshake --------------------------------------------------------------------------- */

bool peerconn_link_hello(struct peerconn_link *link, int32_t expected_id, int status,
                         const char *text)
{
    const struct sti_node *node = link->core->host->node;
    struct peerconn_frame frame = {.kind = PEERCONN_HELLO,
                                   .status = status,
                                   .id = (uint64_t)link->core->conf->message_bytes_max,
                                   .hello = {.major = PEERCONN_MAJOR,
                                             .minor = PEERCONN_MINOR,
                                             .node_id = node->node_id,
                                             .expected_id = expected_id,
                                             .incarnation = node->incarnation}};

    link->core->host->cluster_id(link->core->host->ctx, frame.hello.cluster_id);
    (void)snprintf(frame.text, sizeof frame.text, "%s", text);

    struct peerconn_message *message = peerconn_message_new(&frame, NULL, 0);
    if (message == NULL || !peerconn_link_send(link, message)) {
        return false;
    }

    link->core->ops->flush(link);
    return true;
}

int peerconn_cluster_check(const struct sti_host *host, const char *other, struct sti_err *err)
{
    char own[STI_CLUSTER_ID_LEN + 1];

    host->cluster_id(host->ctx, own);
    return own[0] == '\0' || other[0] == '\0' || strcmp(own, other) == 0
               ? STI_OK
               : sti_err_set(err, STI_E_PERMISSION_DENIED,
                             "belongs to cluster %s, but node %d to %s", other,
                             (int)host->node->node_id, own);
}

int peerconn_certificate_check(const struct peerconn_link *link, struct sti_err *err)
{
    return link->certified_id < 0 || link->certified_id == link->node_id
               ? STI_OK
               : sti_err_set(err, STI_E_PERMISSION_DENIED,
                             "the certificate of node %d cannot be used as node %d",
                             (int)link->certified_id, (int)link->node_id);
}

void peerconn_report_refusal(struct peerconn *core, const char *address,
                             const struct sti_err *reason)
{
    const struct sti_host *host = core->host;

    sti_metric_add(core->refused, 1);
    sti_log(host, STI_LOG_WARN, "peer_refused", "refused a connection with another node",
            STI_F_STR("peer", address), STI_F_STR("reason", reason->msg),
            STI_F_STR("code", sti_status_name(reason->code)));

    const struct sti_audit event = {.struct_size = sizeof event,
                                    .peer = address,
                                    .listener = host->instance,
                                    .action = "connect",
                                    .resource = "cluster",
                                    .reason = reason->msg};
    (void)host->audit(host->ctx, &event);
}

/* Check the version, the cluster and the expected node id in the hello of an incoming link. */
static int check_hello(const struct sti_host *host, const struct peerconn_hello *hello,
                       struct sti_err *err)
{
    const struct sti_node *node = host->node;
    if (hello->major != PEERCONN_MAJOR) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "node %d uses the peer protocol %u.%u, but node %d uses %d.%d",
                           (int)hello->node_id, hello->major, hello->minor, (int)node->node_id,
                           PEERCONN_MAJOR, PEERCONN_MINOR);
    }
    if (peerconn_cluster_check(host, hello->cluster_id, err) != STI_OK) {
        return sti_err_wrap(err, STI_E_PERMISSION_DENIED, "node %d", (int)hello->node_id);
    }

    if (hello->expected_id != -1 && hello->expected_id != node->node_id) {
        return sti_err_set(err, STI_E_PRECONDITION, "this is node %d, not node %d",
                           (int)node->node_id, (int)hello->expected_id);
    }
    return STI_OK;
}

static bool on_hello(struct peerconn_link *link, const struct peerconn_frame *frame)
{
    struct sti_err err;
    struct peerconn *core = link->core;
    uint64_t own_max = (uint64_t)core->conf->message_bytes_max;

    link->node_id = frame->hello.node_id;
    link->payload_max = MIN(frame->id, own_max);

    if (!link->incoming) {
        link->handshake_done = true;
        peerconn_connection_on_hello(link, frame);
        return true;
    }

    sti_err_clear(&err);
    int rc = peerconn_certificate_check(link, &err);
    if (rc == STI_OK) {
        rc = check_hello(core->host, &frame->hello, &err);
    }
    if (rc == STI_OK && frame->status != STI_OK) {
        return false; /* protocol error: only the dialed side may refuse */
    }

    link->handshake_done = rc == STI_OK;
    link->refused = rc != STI_OK;

    if (rc != STI_OK) {
        peerconn_report_refusal(core, link->from, &err);
    }
    return peerconn_link_hello(link, frame->hello.node_id, rc, err.msg);
}

/* ---- incoming calls -------------------------------------------------------------------------- */

static void release_slices(struct sti_slice *slices, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        sti_slice_release(&slices[i]);
    }
}

static bool on_call(struct peerconn_link *link, const struct peerconn_frame *frame,
                    struct cursor *cursor)
{
    struct peerconn *core = link->core;
    struct sti_err err;
    uint32_t pieces = (uint32_t)cursor_count_slices(cursor, frame->payload_len);

    struct incoming *call = malloc(sizeof *call + pieces * sizeof(struct sti_slice));
    if (call == NULL) {
        return false; /* closing the link fails the call */
    }

    *call = (struct incoming){.pub = {.struct_size = sizeof call->pub,
                                      .from_node = link->node_id,
                                      .request_count = pieces,
                                      .timeout_ms = frame->timeout_ms,
                                      .response_bytes_max = link->payload_max},
                              .link = link,
                              .id = frame->id,
                              .bytes = frame->payload_len};
    memcpy(call->service, frame->service, sizeof call->service);
    memcpy(call->method, frame->method, sizeof call->method);
    call->pub.service = call->service;
    call->pub.method = call->method;
    call->pub.request = call->slices;
    (void)cursor_get_slices(cursor, frame->payload_len, true, call->slices, pieces);
    peerconn_link_ref(link);

    pthread_mutex_lock(&link->mu);
    link->open_calls++;
    link->open_bytes += call->bytes;
    pthread_mutex_unlock(&link->mu);

    peerconn_call_started(core, PEERCONN_IN);
    if (atomic_load(&core->draining)) {
        (void)sti_err_set(&err, STI_E_UNAVAILABLE, "node %d is stopping",
                          (int)core->host->node->node_id);
        peerconn_respond(&call->pub, STI_E_UNAVAILABLE, &err, NULL, 0);
    } else if (!peerconn_handle(link, &call->pub)) {
        (void)sti_err_set(&err, STI_E_UNAVAILABLE, "node %d has no service %s",
                          (int)core->host->node->node_id, frame->service);
        peerconn_respond(&call->pub, STI_E_UNAVAILABLE, &err, NULL, 0);
    }

    return true;
}

void peerconn_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                      const struct sti_slice *response, uint32_t response_count)
{
    struct incoming *call = (struct incoming *)(void *)incoming;
    struct peerconn_link *link = call->link;
    struct peerconn *core = link->core;
    struct peerconn_frame frame = {
        .kind = PEERCONN_RESPONSE, .id = call->id, .status = status < 0 ? status : STI_OK};

    if (status < 0) {
        (void)snprintf(frame.text, sizeof frame.text, "%s", err == NULL ? "" : err->msg);
        response_count = 0;
    } else if (response_count > STI_PEER_SLICE_MAX ||
               sti_slices_len(response, response_count) > link->payload_max) {
        frame.status = STI_E_MESSAGE_TOO_LARGE;
        (void)snprintf(frame.text, sizeof frame.text,
                       "the response to %s has %llu bytes in %u slices; the limit is %llu in %u",
                       call->method, (unsigned long long)sti_slices_len(response, response_count),
                       response_count, (unsigned long long)link->payload_max, STI_PEER_SLICE_MAX);
        response_count = 0;
    }

    struct peerconn_message *message = peerconn_message_new(&frame, response, response_count);
    if (message == NULL) {
        core->ops->close(link); /* closing the link fails the call */
    } else if (peerconn_link_send(link, message)) {
        core->ops->flush(link);
    }

    release_slices(call->slices, call->pub.request_count);

    pthread_mutex_lock(&link->mu);
    STI_ASSERT(link->open_calls > 0 && link->open_bytes >= call->bytes);
    link->open_calls--;
    link->open_bytes -= call->bytes;
    pthread_mutex_unlock(&link->mu);

    maybe_resume(link);
    free(call);
    peerconn_call_ended(core, PEERCONN_IN, frame.status);
    peerconn_link_unref(link);
}

/* ---- received messages ----------------------------------------------------------------------- */

void peerconn_link_arriving(struct peerconn_link *link)
{
    atomic_store(&link->arriving_us, sti_now_us(link->core->host));
}

/* @return false if the link must close */
static bool on_frame(struct peerconn_link *link, const struct peerconn_frame *frame,
                     struct cursor *cursor)
{
    /* Each side sends exactly one hello, before any other frame. */
    if (frame->kind == PEERCONN_HELLO) {
        if (link->handshake_done || link->refused) {
            return false;
        }
        return on_hello(link, frame);
    }
    if (!link->handshake_done) {
        return false;
    }

    /* Only the side that has dialed sends calls, and only the other side responds. */
    bool is_call = frame->kind == PEERCONN_CALL;
    if (is_call != link->incoming) {
        return false;
    }

    if (is_call) {
        return on_call(link, frame, cursor);
    }
    peerconn_connection_on_response(link, frame, cursor);
    return true;
}

bool peerconn_link_received(struct peerconn_link *link, const struct sti_slice *slices,
                            uint32_t count)
{
    struct cursor cursor = cursor_of_slices(slices, count);

    while (cursor.left > 0) {
        struct peerconn_frame frame;
        struct sti_err err;
        uint64_t payload_max = (uint64_t)link->core->conf->message_bytes_max;
        if (peerconn_frame_read(&cursor, payload_max, &frame, &err) != STI_OK) {
            sti_log(link->core->host, STI_LOG_WARN, "peer_malformed",
                    "another node sent a malformed message; closed the connection",
                    STI_F_INT("node_id", link->node_id), STI_F_STR("reason", err.msg));
            return false;
        }

        if (!on_frame(link, &frame, &cursor)) {
            return false;
        }
    }

    return true;
}
