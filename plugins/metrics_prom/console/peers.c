/* peers.c -- forwards queries to the consoles of other nodes.
 *
 * Only one node has its own metrics, the groups that it coordinates and the records that it leads.
 * A query for them goes to that node as JSON over "streamit.peer", and the result is passed on
 * unchanged. So one console shows the whole cluster, even on a node without partitions.
 *
 *     method   the name of the query
 *     request  {"args": {...}, "principal": "User:anonymous", "peer": "[::1]:4", "local": true,
 *               "may_act": false}
 *
 * The connection to a node is opened on first use. The first node authenticates the client. The
 * second node trusts that principal and checks its permissions.
 */
#include "internal.h"
#include "lib/base/cursor.h"
#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

#define SERVICE "console"

struct console_peer {
    struct console_peer *next;
    struct sti_peer_connection *connection;
    int32_t node_id;
    char address[];
};

static const struct sti_peer *peer_of(const struct console *console)
{
    return sti_peer_of(&console->peer);
}

/* ---- asking -------------------------------------------------------------------------------- */

static void hang_up(struct console *console, struct console_peer **at)
{
    struct console_peer *peer = *at;
    *at = peer->next;
    peer_of(console)->hang_up(peer->connection);
    free(peer);
}

/* Get the connection to a node, and dial it if there is none.
 * @return NULL with `err` filled
 * @thread strand */
static struct console_peer *connect_to(struct console *console, int32_t node_id,
                                       const char *address, struct sti_err *err)
{
    struct console_peer **at = &console->peers;
    while (*at != NULL && (*at)->node_id != node_id) {
        at = &(*at)->next;
    }

    if (*at != NULL && strcmp((*at)->address, address) == 0) {
        return *at;
    }
    if (*at != NULL) { /* the node's address has changed */
        hang_up(console, at);
    }

    size_t len = strlen(address) + 1;
    struct console_peer *peer = xmalloc(sizeof *peer + len);
    *peer = (struct console_peer){.next = console->peers, .node_id = node_id};
    memcpy(peer->address, address, len);

    const struct sti_peer_dial dial = {
        .struct_size = sizeof dial, .node_id = node_id, .address = peer->address};
    if (peer_of(console)->dial(console->peer.self, &dial, &peer->connection, err) != STI_OK) {
        free(peer);
        return NULL;
    }

    console->peers = peer;
    return peer;
}

/* End a forwarded action, and say what its error means for the user. */
static void action_fail(struct console_query *q, int status, const struct sti_err *err)
{
    if (status == STI_E_TIMED_OUT || status == STI_E_CONNECTION_LOST) {
        (void)sti_err_set(&q->err, status, "%.200s; the change may still take effect", err->msg);
    } else {
        q->err = *err;
    }
    console_fail(q, status, &q->err);
}

static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct console_query *q = call->user;
    size_t len = 0;
    char *body =
        status == STI_OK ? (char *)slices_join(call->response, call->response_count, &len) : NULL;

    free(call);
    if (status == STI_OK) {
        console_finish_text(q, body, len);
    } else if (q->may_act && err != NULL) {
        action_fail(q, status, err);
    } else {
        console_fail(q, status, err);
    }
}

static int ask(struct console_query *q, struct console_peer *peer, struct sti_err *err)
{
    json_t *request =
        json_pack("{s:O,s:s,s:s,s:b,s:b}", "args", q->args, "principal", q->principal, "peer",
                  q->request.peer, "local", (int)q->local, "may_act", (int)q->may_act);
    char *text = request == NULL ? NULL : json_dumps(request, JSON_COMPACT);

    json_decref(request);
    if (text == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to ask node %d", peer->node_id);
    }

    const struct sti_slice slice = sti_slice_borrow(text, strlen(text));
    struct sti_peer_call *call = xmalloc(sizeof *call);
    *call =
        (struct sti_peer_call){.struct_size = sizeof *call,
                               .timeout_ms = q->may_act ? CONSOLE_ACTION_MS : CONSOLE_TIMEOUT_MS,
                               .service = SERVICE,
                               .method = q->what,
                               .request = &slice,
                               .request_count = 1,
                               .done = on_response,
                               .user = q};

    int rc = peer_of(q->console)->call(peer->connection, call, err);
    free(text);

    if (rc != STI_OK) {
        free(call);
    }
    return rc;
}

void console_forward(struct console_query *q)
{
    struct console *console = q->console;
    struct sti_location node = {
        .struct_size = sizeof node, .kind = STI_LOCATE_NODE, .index = q->node_id};
    struct sti_err err = {0};

    /* This needs no permission, so the rights on a topic or group suffice on every node. */
    int rc = console_broker(q)->locate(console->broker.self, &node);
    if (rc == STI_OK && node.node_id == q->node_id && console->peer.vtable != NULL) {
        struct console_peer *peer = connect_to(console, q->node_id, node.peer, &err);
        rc = peer != NULL ? ask(q, peer, &err) : err.code;
    } else {
        rc =
            sti_err_set(&err, STI_E_NOT_FOUND, "the cluster has no node %d that is up", q->node_id);
    }

    if (rc != STI_OK) {
        console_fail(q, rc, &err);
    }
}

/* ---- responding ---------------------------------------------------------------------------- */

struct served {
    struct console_query query; /* first */
    struct sti_peer_incoming *incoming;
    char peer[64]; /* of the client, for rules and the audit log */
};

/* The node that asks stops waiting at about the deadline of the request. */
static bool is_late(const struct console_query *q)
{
    return sti_now_us(q->console->host) >= q->request.deadline_us;
}

static void on_served(struct console_query *q)
{
    struct served *served = (struct served *)(void *)q;
    const struct sti_slice slice = sti_slice_borrow(q->body, q->len);
    peer_of(q->console)->respond(served->incoming, q->status, &q->err, &slice, q->status == STI_OK);
    free(q->body);
    free(served);
}

/* @thread of the peer plugin */
static void on_incoming(void *ctx, struct sti_peer_incoming *incoming)
{
    struct console *console = ctx;
    size_t len;
    char *text = (char *)slices_join(incoming->request, incoming->request_count, &len);
    json_t *request = text == NULL ? NULL : json_loadb(text, len, 0, NULL);

    free(text);
    json_t *args = json_object_get(request, "args");
    const char *principal = json_string_value(json_object_get(request, "principal"));
    if (!json_is_object(args) || principal == NULL) {
        json_decref(request);
        peer_of(console)->respond(incoming, STI_E_INVALID_ARGUMENT, NULL, NULL, 0);
        return;
    }

    struct served *served = xcalloc(1, sizeof *served);
    served->incoming = incoming;
    struct console_query *q = &served->query;
    *q = (struct console_query){.what = incoming->method,
                                .args = json_incref(args),
                                .local = json_is_true(json_object_get(request, "local")),
                                .may_act = json_is_true(json_object_get(request, "may_act")),
                                .is_gone = is_late,
                                .done = on_served};
    (void)snprintf(q->principal, sizeof q->principal, "%s", principal);

    const char *peer = json_string_value(json_object_get(request, "peer"));
    (void)snprintf(served->peer, sizeof served->peer, "%s", peer == NULL ? "" : peer);
    q->from.peer = served->peer;
    json_decref(request);
    console_query_start(console, q);
}

int console_peers_serve(struct console *console, struct sti_err *err)
{
    const struct sti_host *host = console->host;
    const struct sti_peer_service service = {
        .struct_size = sizeof service, .name = SERVICE, .handle = on_incoming, .ctx = console};

    if (host->node->cluster_count == 0) {
        return STI_OK;
    }

    int rc = host->bind(host->ctx, STI_PEER_ID, NULL, STI_PEER_MAJOR, 0, &console->peer, err);
    if (rc != STI_OK) {
        return rc;
    }

    return peer_claim_start(&console->claim, host, &console->peer, &service, err);
}

void console_peers_withdraw(struct console *console)
{
    peer_claim_end(&console->claim);
}

void console_peers_hang_up(struct console *console)
{
    while (console->peers != NULL) {
        hang_up(console, &console->peers);
    }
}
