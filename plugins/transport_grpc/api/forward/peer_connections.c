/* peer_connections.c -- carries subcalls between the listeners of the same name, over
 * "streamit.peer".
 *
 * proto/streamit/peer/forward.proto has the format. The sending node has authenticated the client,
 * and the serving node trusts its principal.
 *
 * A *link* is one connection to a node. It is filled only to half of the peer plugin's limits, so
 * that the other node never stops reading, and a cancellation always has room. Then another link is
 * opened, until it is idle. Two pools limit the calls and the bytes of all links, in total and per
 * client. A call has no timeout in the peer plugin, because it fills its link until the other node
 * has responded. That node gets the deadline.
 *
 * A node that hangs keeps its connections. So the links to a fenced node are closed, which fails
 * their calls.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "codec/status_map.h"
#include "internal_call.h"
#include "lib/base/peer_claim.h"
#include "lib/base/xalloc.h"
#include "streamit/peer/forward.pb-c.h"

enum {
    WATCH_US = 250000,
    HEALTH_US = 1000000,
    SERVED_BUCKETS = 256,
    QUICK_FIELDS_MAX = 16,
    CALLS = 0,
    BYTES = 1
};
_Static_assert(RPC_MESSAGE_SLICES_MAX < STI_PEER_SLICE_MAX, "a header and a message must fit");

struct rpc_link {
    struct list_node node;
    struct sti_peer_connection *connection;
    int32_t node_id;
    uint32_t calls;
    uint64_t bytes;
    bool closing;
    char address[];
};

struct rpc_links {
    struct rpc_api *api;
    struct sti_binding peer;
    struct sti_peer_info info;
    char service[STI_PEER_NAME_MAX + 1];
    struct peer_claim claim;
    struct resource_pool pools[2]; /* CALLS and BYTES */
    struct sti_work *watching;     /* counts the timer */
    pthread_mutex_t mu; /* for the next fields and the links; held while a call is sent */
    struct list all;
    struct sti_timer watch;
    bool armed, serving;
    uint64_t next_id;
    atomic_bool asked;                  /* a call has read `unready` since the last watch */
    atomic_bool unready;                /* see health_check */
    uint64_t health_due_us;             /* only the watch uses it */
    pthread_mutex_t served_mu;          /* a leaf */
    struct list served[SERVED_BUCKETS]; /* the nested calls of other nodes, by id */
};

static const struct sti_peer *peer_of(const struct rpc_links *links)
{
    return sti_peer_of(&links->peer);
}

/* ---- the format ---- */

/* Put the encoded header before the slices of `body`, which may be NULL.
 * @return the slices, in `arena` and borrowed; NULL if memory has run out */
static struct sti_slice *frame(struct net_arena *arena, const ProtobufCMessage *header,
                               const struct rpc_message *body, uint32_t *count)
{
    size_t len = protobuf_c_message_get_packed_size(header);

    *count = 1 + (uint32_t)(body == NULL ? 0 : body->count);
    uint8_t *bytes = net_arena_alloc_raw(arena, uvarint_len(len) + len);
    struct sti_slice *slices = net_arena_alloc(arena, *count, sizeof *slices);
    if (bytes == NULL || slices == NULL) {
        return NULL;
    }

    size_t pos = store_uvarint(bytes, len);
    slices[0] = sti_slice_borrow(bytes, pos + protobuf_c_message_pack(header, bytes + pos));

    for (uint32_t i = 1; body != NULL && i < *count; i++) {
        slices[i] = body->slices[i - 1];
    }
    return slices;
}

/* Decode the header, and leave the cursor at the body. @return NULL if it is malformed */
static void *unframe(struct net_arena *arena, const ProtobufCMessageDescriptor *type,
                     struct cursor *cur)
{
    struct cursor header;
    if (!rpc_read_nested(cur, &header)) {
        return NULL;
    }
    return rpc_cursor_unpack(arena, type, header);
}

/* ---- links ---- */

/* @return false if the node is fenced or unknown */
static bool locate(const struct rpc_api *api, int32_t node_id, struct sti_location *out)
{
    *out = (struct sti_location){.kind = STI_LOCATE_NODE, .index = node_id};
    return rpc_locate(api, out) == STI_OK && out->node_id == node_id;
}

/* True for an idle link that is not the first one to its node. @locks links->mu held */
static bool is_surplus(const struct rpc_links *links, const struct rpc_link *link)
{
    LIST_FOR_EACH (other, &links->all, struct rpc_link, node) {
        if (other->node_id == link->node_id) {
            return other != link && link->calls == 0;
        }
    }
    return false;
}

/* True if the node of a link is down, or has another address now. */
static bool is_stale(const struct rpc_links *links, const struct rpc_link *link)
{
    struct sti_location at;
    return !locate(links->api, link->node_id, &at) || strcmp(at.peer, link->address) != 0;
}

/* Close the surplus and the stale links, or all links. @locks none */
static void links_close(struct rpc_links *links, bool all)
{
    struct list closing = {0};

    pthread_mutex_lock(&links->mu);
    LIST_FOR_EACH_SAFE (link, &links->all, struct rpc_link, node) {
        if (all || is_surplus(links, link) || is_stale(links, link)) {
            link->closing = true;
            list_remove(&link->node);
            list_push_back(&closing, &link->node);
        }
    }
    pthread_mutex_unlock(&links->mu);

    /* Hanging up fails the calls of a link, and on_result takes the lock. */
    LIST_FOR_EACH_SAFE (link, &closing, struct rpc_link, node) {
        peer_of(links)->hang_up(link->connection);
        free(link);
    }
}

/* @locks links->mu held */
static void watch_arm(struct rpc_links *links)
{
    const struct sti_host *host = links->api->host;

    /* A node that forwards nothing runs no timer. */
    bool needed =
        !list_is_empty(&links->all) || atomic_load(&links->asked) || atomic_load(&links->unready);
    if (!links->armed && links->serving && needed) {
        links->armed = true;
        sti_work_begin(links->watching);
        host->timer_arm(host->ctx, &links->watch, sti_now_us(host) + WATCH_US);
    }
}

static void on_condition(void *unready, const char *instance, const char *condition, int level,
                         const char *detail)
{
    (void)instance;
    (void)condition;
    (void)detail;

    if (level == STI_HEALTH_NOT_READY) {
        *(bool *)unready = true;
    }
}

/* Find out whether /ready would fail. This reads files, so a network thread must not do it. */
static void health_check(struct rpc_links *links)
{
    const struct sti_host *host = links->api->host;
    bool unready = false;

    atomic_store(&links->asked, false);
    if (sti_now_us(host) >= links->health_due_us) {
        links->health_due_us = sti_now_us(host) + HEALTH_US;
        host->health_visit(host->ctx, on_condition, &unready);
        atomic_store(&links->unready, unready);
    }
}

/* A node that is cut off from the others still responds to pings, so a client that does not route
 * would stay with it. A new connection lets a load balancer choose a node that is ready. */
void rpc_links_dismiss_if_unready(struct rpc_call *rpc)
{
    struct rpc_links *links = rpc->api->links;

    /* Only the first call after each watch takes the lock. The others do not even write. */
    if (!atomic_load(&links->asked) && !atomic_exchange(&links->asked, true)) {
        pthread_mutex_lock(&links->mu);
        watch_arm(links);
        pthread_mutex_unlock(&links->mu);
    }

    if (atomic_load(&links->unready) && rpc->wire->dismiss != NULL) {
        rpc->wire->dismiss(rpc, UINT64_C(2) * HEALTH_US);
    }
}

static void on_watch(struct sti_task *task)
{
    struct rpc_links *links = STI_CONTAINER_OF(task, struct rpc_links, watch.task);

    links_close(links, /*all=*/false);
    health_check(links);

    pthread_mutex_lock(&links->mu);
    links->armed = false;
    watch_arm(links);
    pthread_mutex_unlock(&links->mu);
    sti_work_end(links->watching);
}

/* Find a link with room for a request, or open one.
 * @return NULL on failure
 * @locks links->mu held */
static struct rpc_link *link_get(struct rpc_links *links, const struct sti_location *at,
                                 uint64_t bytes)
{
    LIST_FOR_EACH (link, &links->all, struct rpc_link, node) {
        bool fits = link->calls < links->info.calls_max / 2 &&
                    link->bytes + bytes <= links->info.bytes_max / 2;
        bool has_room = fits || link->calls == 0; /* or a large request would never find one */
        if (link->node_id == at->node_id && has_room && strcmp(link->address, at->peer) == 0) {
            return link;
        }
    }

    if (!links->serving) {
        return NULL;
    }

    size_t size = strlen(at->peer) + 1;
    struct rpc_link *link = xcalloc(1, sizeof *link + size);
    const struct sti_peer_dial dial = {
        .struct_size = sizeof dial, .node_id = at->node_id, .address = at->peer};
    if (peer_of(links)->dial(links->peer.self, &dial, &link->connection, NULL) != STI_OK) {
        free(link);
        return NULL;
    }

    link->node_id = at->node_id;
    memcpy(link->address, at->peer, size);
    list_push_back(&links->all, &link->node);
    watch_arm(links);
    return link;
}

/* ---- sending ---- */

static uint64_t charge_of(const struct rpc_subcall *sub, int kind)
{
    return kind == CALLS ? 1 : sub->bytes;
}

/* Charge a subcall to both pools. `complete` gives back what was taken, also after a failure. */
static int charge(struct rpc_links *links, struct rpc_subcall *sub)
{
    for (int kind = CALLS; kind <= BYTES; kind++) {
        struct pool_account *account =
            pool_open(&links->pools[kind], sub->job->rpc->arena.account->owner);
        if (account == NULL) {
            return sti_err_set(&sub->outcome.err, STI_E_NO_MEMORY, "no memory for a call");
        }

        enum pool_verdict verdict = pool_take(account, charge_of(sub, kind));
        if (verdict != POOL_OK) {
            (void)pool_refusal(account, verdict, STI_E_THROTTLED, &sub->outcome.err);
            pool_close(account);
            return STI_E_THROTTLED;
        }
        sub->accounts[kind] = account;
    }

    return STI_OK;
}

static void complete(struct rpc_subcall *sub)
{
    for (int kind = CALLS; kind <= BYTES && sub->accounts[kind] != NULL; kind++) {
        pool_give(sub->accounts[kind], charge_of(sub, kind));
        pool_close(sub->accounts[kind]);
    }
    rpc_subcall_complete(sub);
}

/* Describe a failure of the peer plugin. Its own text would show the addresses of the nodes. */
static void fail(struct rpc_subcall *sub, int status, bool sent)
{
    struct sti_err *err = &sub->outcome.err;
    int node_id = (int)sub->node_id;
    bool refused = status == STI_E_UNAVAILABLE || status == STI_E_PERMISSION_DENIED ||
                   status == STI_E_PRECONDITION || status == STI_E_UNSUPPORTED;

    if (status == STI_E_MESSAGE_TOO_LARGE) {
        /* If the request was sent, the response may be what is too large, after the change. */
        (void)sti_err_set(err, sent && sub->method->changes ? STI_E_INTERNAL : status,
                          "the message exceeds message_bytes_max of the peer plugin: call node %d "
                          "itself",
                          node_id);
    } else if (sent && !refused) {
        /* The node may have served the call, so its outcome is unknown. */
        (void)sti_err_set(err, STI_E_CONNECTION_LOST, "the connection to node %d was lost",
                          node_id);
    } else {
        (void)sti_err_set(err, STI_E_UNAVAILABLE,
                          "node %d cannot be reached, or has no listener named %.60s", node_id,
                          sub->job->rpc->request.listener);
    }
}

static void on_result(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct rpc_subcall *sub = call->user;
    struct rpc_call *rpc = sub->job->rpc;
    struct rpc_outcome *outcome = &sub->outcome;
    struct net_arena arena = {.blocks = NULL};
    (void)err;

    pthread_mutex_lock(&rpc->api->links->mu);
    sub->link->calls--;
    sub->link->bytes -= sub->bytes;
    sub->link = NULL;
    pthread_mutex_unlock(&rpc->api->links->mu);

    /* A failed call is read as an empty response, which has no header. */
    struct cursor body =
        cursor_of_slices(call->response, status == STI_OK ? call->response_count : 0);
    const Streamit__Peer__ForwardedResult *result =
        unframe(&arena, &streamit__peer__forwarded_result__descriptor, &body);
    if (result == NULL) {
        fail(sub, status == STI_OK ? STI_E_INTERNAL : status, /*sent=*/true);
    } else if (result->error.len > 0) {
        rpc_error_read(cursor_of_bytes(result->error.data, result->error.len), &outcome->err,
                       &outcome->retry_after_ms);
    } else {
        rpc_outcome_adopt(outcome, rpc->arena.account, sub->method, body);
    }

    net_arena_fini(&arena);
    complete(sub);
}

/* @return STI_OK, or why nothing was sent @locks links->mu held */
static int send_call(struct rpc_links *links, struct rpc_subcall *sub,
                     const struct rpc_message *request, struct net_arena *arena)
{
    const struct rpc_call *rpc = sub->job->rpc;

    /* The nodes have no common clock, so the deadline travels as a timeout. It is at least 1,
     * because 0 means none. */
    uint64_t now_us = sti_now_us(links->api->host);
    uint64_t left_ms = 1;
    if (sub->deadline_us > now_us) {
        left_ms += (sub->deadline_us - now_us) / 1000;
    }

    struct sti_location at;
    struct rpc_link *link = NULL;
    if (locate(links->api, sub->node_id, &at)) {
        link = link_get(links, &at, sub->bytes);
    }

    Streamit__Peer__ForwardedCall header = STREAMIT__PEER__FORWARDED_CALL__INIT;
    header.id = sub->id = links->next_id++;
    header.principal = (char *)rpc->request.principal;
    header.client_id = (char *)rpc->request.client_id;
    header.peer = (char *)rpc->request.peer;
    header.trace_id = (char *)rpc->request.trace_id;
    header.traced = rpc->traced;
    header.connection = rpc->request.connection;
    header.address = rpc->client_key;
    header.timeout_ms = left_ms > INT32_MAX ? 0 : (uint32_t)left_ms;

    sub->call = (struct sti_peer_call){.struct_size = sizeof sub->call,
                                       .service = links->service,
                                       .method = sub->method->label,
                                       .done = on_result,
                                       .user = sub};
    sub->call.request = frame(arena, &header.base, request, &sub->call.request_count);
    if (link == NULL || sub->call.request == NULL) {
        return STI_E_UNAVAILABLE;
    }

    int rc = peer_of(links)->call(link->connection, &sub->call, NULL);
    if (rc != STI_OK) {
        return rc;
    }

    /* This is not too late: on_result waits for links->mu. */
    sub->link = link;
    link->calls++;
    link->bytes += sub->bytes;
    return STI_OK;
}

void rpc_links_call(struct rpc_subcall *sub, struct rpc_message *request)
{
    struct rpc_links *links = sub->job->rpc->api->links;
    struct net_arena arena = {.blocks = NULL};

    sub->bytes = request->len;
    if (charge(links, sub) != STI_OK) {
        complete(sub);
        return;
    }

    pthread_mutex_lock(&links->mu);
    int rc = send_call(links, sub, request, &arena);
    pthread_mutex_unlock(&links->mu);

    net_arena_fini(&arena);
    if (rc != STI_OK) {
        fail(sub, rc, /*sent=*/false);
        complete(sub);
    }
}

static void on_cancelled(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    (void)status;
    (void)err;
    free(call);
}

/* The peer plugin's own `cancel` does not reach the other node, which would keep the call. If this
 * message is lost, the call ends after its wait. */
void rpc_links_cancel(struct rpc_subcall *sub)
{
    struct rpc_links *links = sub->job->rpc->api->links;
    Streamit__Peer__ForwardedCall header = STREAMIT__PEER__FORWARDED_CALL__INIT;
    struct net_arena arena = {.blocks = NULL};

    header.id = sub->id;

    struct sti_peer_call *call = xmalloc(sizeof *call);
    *call = (struct sti_peer_call){.struct_size = sizeof *call,
                                   .service = links->service,
                                   .method = "cancel",
                                   .done = on_cancelled};
    call->request = frame(&arena, &header.base, NULL, &call->request_count);

    /* A subcall without a link has its result, and one on a closing link is about to fail. */
    pthread_mutex_lock(&links->mu);
    bool can_send = call->request != NULL && sub->link != NULL && !sub->link->closing;
    if (!can_send || peer_of(links)->call(sub->link->connection, call, NULL) != STI_OK) {
        free(call);
    }
    pthread_mutex_unlock(&links->mu);
    net_arena_fini(&arena);
}

/* ---- serving ---- */

/* Make a number of another node, such as the id of a call, differ from those of other nodes. */
static uint64_t of_node(const struct sti_peer_incoming *incoming, uint64_t number)
{
    return number ^ ((uint64_t)incoming->from_node + 1) * UINT64_C(0x9e3779b97f4a7c15);
}

/* Encode the response or the error of a served call. @return as `frame` */
static struct sti_slice *frame_outcome(struct net_arena *arena, const struct rpc_outcome *outcome,
                                       uint32_t *count)
{
    Streamit__Peer__ForwardedResult header = STREAMIT__PEER__FORWARDED_RESULT__INIT;

    if (outcome->response == NULL) {
        Streamit__V1__Error *error = rpc_error_new(arena, outcome->err.code, &outcome->err);
        if (error == NULL) {
            return NULL;
        }
        rpc_error_retry(error, outcome->retry_after_ms);

        struct sti_slice packed;
        if (!rpc_pack(arena, &error->base, &packed)) {
            return NULL;
        }
        header.error = (ProtobufCBinaryData){(size_t)packed.len, (uint8_t *)(uintptr_t)packed.data};
    }

    return frame(arena, &header.base, outcome->response, count);
}

static void on_served(struct rpc_nested *nested)
{
    const struct sti_peer *peer = peer_of(nested->links);
    struct net_arena arena = {.blocks = NULL};
    uint32_t count = 0;

    /* The error of a call travels in the header. The status only says if there is a header. */
    struct sti_slice *slices = frame_outcome(&arena, &nested->outcome, &count);
    if (slices != NULL) {
        peer->respond(nested->user, STI_OK, NULL, slices, count);
    } else {
        peer->respond(nested->user, STI_E_INTERNAL, NULL, NULL, 0);
    }

    net_arena_fini(&arena);
}

static void on_served_closed(struct rpc_nested *nested)
{
    struct rpc_links *links = nested->links;
    pthread_mutex_lock(&links->served_mu);
    list_remove(&nested->node);
    pthread_mutex_unlock(&links->served_mu);
}

static void serve_cancel(struct rpc_links *links, uint64_t id)
{
    struct rpc_nested *found = NULL;

    pthread_mutex_lock(&links->served_mu);
    LIST_FOR_EACH (nested, &links->served[id % SERVED_BUCKETS], struct rpc_nested, node) {
        if (nested->id == id) {
            found = nested;
        }
    }
    if (found != NULL) {
        rpc_ref(&found->rpc);
    }
    pthread_mutex_unlock(&links->served_mu);

    /* Cancelling takes the lock of the call, and no lock may be taken under served_mu. */
    if (found != NULL) {
        rpc_nested_cancel(found);
        rpc_unref(&found->rpc);
    }
}

/* True for a short produce request with few partitions. */
static bool is_quick(const struct rpc_method *method, struct cursor body)
{
    if (method->handle != rpc_produce_handle || body.left > RPC_PUBLIC_BYTES_MAX) {
        return false;
    }

    for (uint32_t fields = 0; fields <= QUICK_FIELDS_MAX; fields++) {
        uint32_t number;
        uint32_t type;
        if (!rpc_read_key(&body, &number, &type) || !rpc_skip_field(&body, type)) {
            return true;
        }
    }
    return false;
}

/* Begin a nested call. A refusal responds at once, so `body` must not borrow from `incoming`. */
static void serve_call(struct rpc_links *links, struct rpc_nested *nested,
                       const struct rpc_method *method, const Streamit__Peer__ForwardedCall *header,
                       struct cursor body)
{
    const struct sti_peer_incoming *incoming = nested->user;
    struct rpc_api *api = links->api;
    uint64_t began_us = sti_now_us(api->host);
    const struct sti_request client = {
        .principal = header->principal,
        .client_id = header->client_id,
        .peer = header->peer,
        .trace_id = header->trace_id,
        .connection = of_node(incoming, header->connection),
        .deadline_us =
            header->timeout_ms == 0 ? UINT64_MAX : began_us + header->timeout_ms * UINT64_C(1000)};

    nested->id = of_node(incoming, header->id);
    nested->links = links;
    nested->ended = on_served;
    nested->closed = on_served_closed;

    /* List the call before it begins, because a refusal closes it, which removes it. */
    pthread_mutex_lock(&links->served_mu);
    list_push_back(&links->served[nested->id % SERVED_BUCKETS], &nested->node);
    pthread_mutex_unlock(&links->served_mu);

    rpc_nested_begin(api, nested, method, &client, header->address, /*own=*/false);
    nested->rpc.traced = header->traced != 0;
    struct pool_account *account = nested->rpc.arena.account;

    /* This thread also replicates, so it runs only what is quick and needs a short latency. */
    bool here = is_quick(method, body);

    /* A refused call may have no account. It still needs its delivery, to be freed. */
    struct rpc_message *request = NULL;
    if (account != NULL) {
        request = rpc_message_adopt(account, body);
    }
    rpc_nested_deliver(nested, request, here);
}

static const struct rpc_method *forwarded_method(const char *label)
{
    for (const struct rpc_method *method = rpc_methods; method->path != NULL; method++) {
        if (method->request != NULL && strcmp(method->label, label) == 0) {
            return method;
        }
    }
    return NULL;
}

/* @thread of the peer plugin */
static void on_incoming(void *ctx, struct sti_peer_incoming *incoming)
{
    struct rpc_links *links = ctx;
    struct net_arena arena = {.blocks = NULL};
    struct rpc_builder held = {.slices = NULL};
    struct cursor body = cursor_of_slices(incoming->request, incoming->request_count);
    const Streamit__Peer__ForwardedCall *header =
        unframe(&arena, &streamit__peer__forwarded_call__descriptor, &body);
    const struct rpc_method *method = forwarded_method(incoming->method);

    /* Take references to the body, because `incoming` is valid only until the response. */
    rpc_put_raw(&held, body);

    if (header != NULL && strcmp(incoming->method, "cancel") == 0) {
        serve_cancel(links, of_node(incoming, header->id));
        peer_of(links)->respond(incoming, STI_OK, NULL, NULL, 0);
    } else if (header == NULL || method == NULL || held.failed) {
        peer_of(links)->respond(incoming, STI_E_UNAVAILABLE, NULL, NULL, 0);
    } else {
        struct rpc_nested *nested = xcalloc(1, sizeof *nested);
        nested->user = incoming;
        serve_call(links, nested, method, header, cursor_of_slices(held.slices, held.count));
    }

    rpc_builder_clear(&held);
    net_arena_fini(&arena);
}

/* ---- the life of the links ---- */

uint64_t rpc_links_message_max(const struct rpc_api *api)
{
    return api->links == NULL ? UINT64_MAX : api->links->info.message_bytes_max;
}

static void resource_pools_init(struct rpc_links *links)
{
    const struct rpc_conf *conf = links->api->conf;
    uint64_t calls = (uint64_t)conf->forwarded_calls_max;
    const struct sti_host *host = links->api->host;
    uint64_t bytes = pool_total(host, POOL_FORWARDED, conf->forwarded_bytes_max);

    /* Also a node with little memory must be able to forward the largest requests. But a default
     * that grows with the memory does not override a size that the operator has set. */
    uint64_t largest = conf->forwarded_bytes_max >= 0 ? rpc_message_bytes_base(conf)
                                                      : rpc_message_bytes_max(host, conf);
    bytes = MAX(bytes, 4 * largest);

    pool_init_shared(&links->pools[CALLS], host,
                     &(struct pool_limits){.resource = "forwarded_calls",
                                           .what = "forwarded calls",
                                           .total_option = "forwarded_calls_max",
                                           .total = calls});
    pool_init_shared(
        &links->pools[BYTES], host,
        &(struct pool_limits){.resource = "forwarded_bytes",
                              .what = "bytes of forwarded requests",
                              .total_option = "forwarded_bytes_max",
                              .total = bytes,
                              .per_client = MAX(pool_client_limit(host, bytes), 2 * largest)});
}

static int links_open(struct rpc_links *links, struct sti_err *err)
{
    const struct sti_host *host = links->api->host;
    const struct sti_peer_service service = {
        .struct_size = sizeof service, .name = links->service, .handle = on_incoming, .ctx = links};

    (void)snprintf(links->service, sizeof links->service, "grpc:%.58s", host->instance);

    int rc = host->bind(host->ctx, STI_PEER_ID, NULL, STI_PEER_MAJOR, 0, &links->peer, err);
    if (rc != STI_OK) {
        return rc;
    }

    links->info.struct_size = sizeof links->info;
    rc = peer_of(links)->info(links->peer.self, &links->info, err);
    if (rc != STI_OK) {
        return rc;
    }

    return peer_claim_start(&links->claim, host, &links->peer, &service, err);
}

static void links_free(struct rpc_links *links)
{
    pool_fini(&links->pools[CALLS]);
    pool_fini(&links->pools[BYTES]);
    pthread_mutex_destroy(&links->served_mu);
    pthread_mutex_destroy(&links->mu);
    sti_work_free(links->watching);
    free(links);
}

int rpc_links_start(struct rpc_api *api, struct sti_err *err)
{
    const struct sti_host *host = api->host;

    struct rpc_links *links = xcalloc(1, sizeof *links);
    links->watching = xcheck(sti_work_new());
    links->api = api;
    links->watch.task.run = on_watch;
    links->serving = true;

    /* Other nodes may still serve calls of an earlier instance, whose ids must not be used
     * again. */
    host->random(host->ctx, &links->next_id, sizeof links->next_id);

    pthread_mutex_init(&links->mu, NULL);
    pthread_mutex_init(&links->served_mu, NULL);
    resource_pools_init(links);

    int rc = links_open(links, err);
    if (rc != STI_OK) {
        links_free(links);
        return rc;
    }

    api->links = links;
    pool_publish(&links->pools[CALLS], host);
    pool_publish(&links->pools[BYTES], host);
    return STI_OK;
}

void rpc_links_stop(struct rpc_api *api)
{
    struct rpc_links *links = api->links;
    if (links == NULL) {
        return;
    }

    pthread_mutex_lock(&links->mu);
    bool was_serving = links->serving;
    links->serving = false;
    if (links->armed && api->host->timer_cancel(api->host->ctx, &links->watch)) {
        sti_work_end(links->watching);
    }
    pthread_mutex_unlock(&links->mu);

    if (!was_serving) {
        return;
    }

    peer_claim_end(&links->claim);
    links_close(links, /*all=*/true);

    /* A watch that has already fired may still be closing links. */
    (void)sti_work_wait(links->watching, UINT32_MAX, NULL);

    pool_unpublish(&links->pools[CALLS]);
    pool_unpublish(&links->pools[BYTES]);
}

void rpc_links_free(struct rpc_api *api)
{
    if (api->links != NULL) {
        links_free(api->links);
    }
}
