/* links.c -- connects to the other nodes, and implements the peer service "raft".
 *
 *   hello    exchanges the identities of both nodes. The request also has the sender's start
 *            (16), and a byte that is 1 if it has no leader. The response has addresses and a
 *            report (restored.c). An empty node may refuse another one (bootstrap.c)
 *   message  a message of C-Raft: from (8), to (8), flags (1: first part, 2: last part, 4: the
 *            response may be a message too), bytes. A heartbeat has flag 4, so that it and its
 *            result need only one call. A node that does not know the flag ignores it
 *   join     asks to make the sender a member; carries its identity
 *   propose  an entry to append, after a byte that is 1 if its commands free space
 *
 * A link belongs to an address, and the hello shows which member is there. So a node is found again
 * after its address, disk or Raft id has changed.
 *
 * A node calls only on links that it has dialed. A new or restarted node may not know the members
 * yet, so it also dials the sender of a hello, and the addresses in a response. It repeats its
 * hellos until it reaches the leader.
 *
 * After a restart, entries are applied only when there is a leader, and its election may need the
 * members that they add. So the addresses in those entries are dialed too (`quorum->logged`).
 *
 * The peer plugin reports the sender of a call, and can authenticate it with TLS. A call that
 * carries the identity or Raft id of another node is refused.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"
#include "streamit/minmax.h"

enum {
    PART_FIRST = 1,
    PART_LAST = 2,
    PART_WHOLE = PART_FIRST | PART_LAST,
    ACCEPTS_RESULT = 4,
    PART_BYTES = 120 * 1024, /* replication accepts a message_bytes_max of 128 KiB */
    PARTS_MAX = 1 << 30,
    NAMED_US = 10000000,
    MESSAGE_TIMEOUT_FACTOR = 10 /* a part of a snapshot may take long */
};

static void receive_result(const struct quorum_call *call);

static const struct sti_peer *peer_of(const struct quorum *quorum)
{
    return sti_peer_of(&quorum->peer);
}

/* ---- calls ----------------------------------------------------------------------------------- */

struct quorum_call *quorum_call_of(struct quorum_event *event)
{
    return STI_CONTAINER_OF(event, struct quorum_call, event);
}

void quorum_call_free(struct quorum_call *call)
{
    free(call->response);
    raft_free(call);
}

/* Reconnect after a call has timed out. The remote end may have vanished without closing the
 * connection, as after a power failure, and the socket would take long to notice. */
static void on_call_timeout(struct quorum *quorum, struct quorum_event *event)
{
    struct quorum_call *call = quorum_call_of(event);
    if (!quorum->closing && call->link->state == STI_PEER_UP) {
        peer_of(quorum)->sever(call->link->connection);
    }
    quorum_call_free(call);
}

/* Copy the response, and post the event of the call. @thread any */
static void call_done(struct sti_peer_call *peer_call, int status, const struct sti_err *err)
{
    struct quorum_call *call = (struct quorum_call *)(void *)peer_call;
    struct quorum *quorum = call->event.quorum;
    (void)err;

    if (call->event.run == NULL && status == STI_E_TIMED_OUT) {
        call->event.run = on_call_timeout;
    }

    if (call->event.run == NULL) {
        if (status == STI_OK &&
            sti_slices_len(peer_call->response, peer_call->response_count) > 0) {
            receive_result(call);
        }
        quorum_call_free(call);
        quorum_work_end(quorum);
        return;
    }

    call->status = status;
    if (peer_call->response_count > 0) {
        call->response =
            slices_join(peer_call->response, peer_call->response_count, &call->response_len);
    }

    if (call->response == NULL && call->response_len > 0) {
        call->status = STI_E_NO_MEMORY;
        call->response_len = 0;
    }

    quorum_post(quorum, &call->event, call->event.run);
    quorum_work_end(quorum);
}

static bool call_slices(struct quorum *quorum, struct quorum_link *link, const char *method,
                        const struct sti_slice *slices, uint32_t count, struct quorum_call *call,
                        void (*run)(struct quorum *quorum, struct quorum_event *event))
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);

    call->event = (struct quorum_event){.quorum = quorum, .run = run};
    call->link = link;
    call->node_id = link->node_id;
    call->call = (struct sti_peer_call){.struct_size = sizeof call->call,
                                        .timeout_ms = (uint32_t)quorum->conf->election_timeout_ms *
                                                      (run == NULL ? MESSAGE_TIMEOUT_FACTOR : 1u),
                                        .service = QUORUM_SERVICE,
                                        .method = method,
                                        .request = slices,
                                        .request_count = count,
                                        .done = call_done};
    quorum_work_begin(quorum);

    if (peer_of(quorum)->call(link->connection, &call->call, NULL) == STI_OK) {
        return true;
    }

    quorum_call_free(call);
    quorum_work_end(quorum);
    return false;
}

bool quorum_call(struct quorum *quorum, struct quorum_link *link, const char *method,
                 struct buffer *out, struct quorum_call *call,
                 void (*run)(struct quorum *quorum, struct quorum_event *event))
{
    struct sti_slice slice = sti_slice_borrow(out->data, out->len);
    bool sent = call_slices(quorum, link, method, &slice, 1, call, run);
    quorum_buffer_fini(out);
    return sent;
}

struct quorum_link *quorum_link_of(struct quorum *quorum, uint64_t raft_id)
{
    for (struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        if (link->state == STI_PEER_UP && link->identified && link->identity.raft_id == raft_id) {
            return link;
        }
    }
    return NULL;
}

static void put_head(const struct quorum *quorum, raft_id to, unsigned flags, struct buffer *out)
{
    buffer_put64(out, quorum->self.raft_id);
    buffer_put64(out, to);
    buffer_put8(out, (uint8_t)flags);
}

/* C-Raft retransmits lost messages. */
void quorum_send(void *ctx, raft_id to, const struct buffer *message)
{
    struct quorum *quorum = ctx;

    /* A late response of a spare can make C-Raft send it entries: see `demote` in voters.c. */
    if (quorum_leads(quorum) && quorum_role_of(quorum, to) == RAFT_SPARE) {
        return;
    }

    struct quorum_link *link = quorum_link_of(quorum, to);
    if (link == NULL) {
        return;
    }

    /* The result of a heartbeat that is being handled goes into the response to its call. */
    bool is_heartbeat = quorum_message_is_heartbeat(cursor_of_bytes(message->data, message->len));
    struct quorum_result *result = quorum->result;
    if (is_heartbeat && result != NULL && result->to == to && result->message.len == 0) {
        put_head(quorum, to, PART_WHOLE, &result->message);
        buffer_put(&result->message, message->data, message->len);
        return;
    }

    for (size_t at = 0, end = 0; end < message->len; at = end) {
        struct buffer head = QUORUM_BUFFER;
        end = message->len - at > PART_BYTES ? at + PART_BYTES : message->len;

        unsigned flags = is_heartbeat && quorum_leads(quorum) ? ACCEPTS_RESULT : 0;
        flags |= at == 0 ? PART_FIRST : 0;
        flags |= end == message->len ? PART_LAST : 0;
        put_head(quorum, to, flags, &head);

        struct sti_slice slices[] = {sti_slice_borrow(head.data, head.len),
                                     sti_slice_borrow(message->data + at, end - at)};
        bool sent = call_slices(quorum, link, "message", slices, 2,
                                quorum_alloc(sizeof(struct quorum_call)), NULL);
        quorum_buffer_fini(&head);

        if (!sent) {
            return;
        }
    }
}

/* ---- incoming calls -------------------------------------------------------------------------- */

struct incoming {
    struct quorum_event event;
    struct sti_peer_incoming *call; /* NULL: a Raft message, which is acknowledged already */
    int32_t from_node;
    size_t len;
    uint8_t bytes[] __attribute__((counted_by(len)));
};

/* True if `sender` may use this node id and Raft id; a refusal is audited. An unknown Raft id is
 * accepted, because this node may not have applied the entry that adds the member. */
static bool is_sender(struct quorum *quorum, int32_t sender, int32_t node_id, uint64_t raft_id)
{
    const struct sti_host *host = quorum->host;
    const struct quorum_member *member = quorum_member_of(&quorum->members, raft_id);
    int32_t claimed = node_id == sender && member != NULL ? member->identity.node_id : node_id;
    if (claimed != sender) {
        char reason[80];
        (void)snprintf(reason, sizeof reason, "node %d sent a Raft message as node %d", (int)sender,
                       (int)claimed);
        const struct sti_audit event = {.struct_size = sizeof event,
                                        .listener = quorum->peer.name,
                                        .action = "raft",
                                        .resource = "cluster",
                                        .reason = reason};
        (void)host->audit(host->ctx, &event);
    }

    return claimed == sender;
}

/* Read an identity. The cursor fails unless it is the sender's own. */
static void read_sender_identity(struct quorum *quorum, int32_t sender, struct cursor *in,
                                 struct quorum_identity *identity)
{
    quorum_identity_get(in, identity);
    in->failed = in->failed || !is_sender(quorum, sender, identity->node_id, identity->raft_id);
}

static void on_message(struct quorum *quorum, int32_t sender, struct cursor *in)
{
    uint64_t from = cursor_get64(in), to = cursor_get64(in);
    uint8_t parts = cursor_get8(in);
    if (in->failed || !quorum->running || to != quorum->self.raft_id) {
        return; /* `to` may be this node's Raft id from before a disk replacement */
    }
    if (!is_sender(quorum, sender, sender, from)) {
        return;
    }

    struct quorum_member *member = quorum_member_of(&quorum->members, from);
    quorum->heard_us = sti_now_us(quorum->host);
    if (member != NULL) {
        member->heard_us = quorum->heard_us;
    }

    if ((parts & PART_WHOLE) == PART_WHOLE) {
        quorum_io_receive(&quorum->io, from, in->at, in->left);
        return;
    }
    if ((parts & PART_FIRST) != 0) {
        quorum->parts.len = 0;
        quorum->parts_from = from;
    }
    if (from != quorum->parts_from || quorum->parts.len + in->left > PARTS_MAX) {
        return;
    }
    buffer_put(&quorum->parts, in->at, in->left);
    if ((parts & PART_LAST) != 0) {
        quorum_io_receive(&quorum->io, from, quorum->parts.data, quorum->parts.len);
        quorum_buffer_fini(&quorum->parts);
        quorum->parts_from = 0;
    }
}

bool quorum_is_same_cluster(const struct quorum *quorum, const struct quorum_identity *other)
{
    return quorum->running && !quorum->closing && other->raft_id != 0 &&
           strcmp(other->cluster_id, quorum->self.cluster_id) == 0;
}

/* Connect for a while to an address that another node has named. */
static void connect_named(struct quorum *quorum, const char *address)
{
    if (strcmp(address, quorum->self.address) != 0) {
        struct quorum_link *link = quorum_link_connect(quorum, address, false);
        if (link != NULL) {
            link->named_until_us = sti_now_us(quorum->host) + NAMED_US;
        }
    }
}

/* Write the addresses of the members, and of connected nodes whose entry is not applied yet. An
 * empty address ends the list. */
static void put_addresses(const struct quorum *quorum, struct buffer *out)
{
    for (size_t i = 0; i < quorum->members.count; i++) {
        if (quorum->members.items[i].identity.address[0] != '\0') {
            quorum_text_put(out, quorum->members.items[i].identity.address);
        }
    }

    for (const struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        const struct quorum_identity *other = &link->identity;
        if (!link->identified || other->address[0] == '\0' ||
            !quorum_is_same_cluster(quorum, other)) {
            continue;
        }

        bool is_joining = quorum_member_of(&quorum->members, other->raft_id) == NULL &&
                          !quorum_was_removed(&quorum->members, other->raft_id);
        if (is_joining) {
            quorum_text_put(out, other->address);
        }
    }

    quorum_text_put(out, "");
}

/* Connect to each address of such a list. */
static void connect_addresses(struct quorum *quorum, struct cursor *in)
{
    while (in->left > 0) {
        char address[QUORUM_ADDRESS_MAX + 1] = "";
        quorum_text_get(in, address, sizeof address);
        if (in->failed || address[0] == '\0') {
            return;
        }
        connect_named(quorum, address);
    }
}

/* A member has called this empty node. A link to it lets bootstrap.c join its cluster. */
static void on_call_of_member(struct quorum *quorum, const struct quorum_identity *caller,
                              struct cursor *in)
{
    quorum_bootstrap_called(quorum, caller);

    (void)cursor_get_bytes(in, 2 * sizeof(uint64_t));
    bool is_leaderless = cursor_get8(in) == 1;
    if (!is_leaderless) {
        connect_named(quorum, caller->address);
    }
}

/* Update the sender's identity on its links. The sender is reachable, so a link to it that waits
 * for its next attempt reconnects now. That happens once per outage, because it also ends an
 * attempt in progress, and a handshake can take longer than the interval between two hellos.
 * @return STI_OK, STI_E_UNAVAILABLE (the sender must not take this node for an empty one) */
static int on_hello(struct quorum *quorum, int32_t sender, struct cursor *in, struct buffer *out)
{
    struct quorum_identity identity;

    read_sender_identity(quorum, sender, in, &identity);
    for (struct quorum_link *link = quorum->links; !in->failed && link != NULL; link = link->next) {
        if (link->identified && link->node_id == sender &&
            strcmp(link->identity.disk_id, identity.disk_id) == 0) {
            link->identity = identity;
            quorum->step_us = 0; /* run the periodic work now: the sender may have a cluster */
            continue;
        }

        bool can_hurry = link->state != STI_PEER_UP && !link->hurried;
        if (can_hurry && (strcmp(link->address, identity.address) == 0 ||
                          link->identity.node_id == identity.node_id)) {
            link->hurried = true;
            peer_of(quorum)->sever(link->connection);
        }
    }

    if (!quorum->running && identity.raft_id == 0 && !quorum_knows_no_cluster(quorum)) {
        return STI_E_UNAVAILABLE;
    }
    if (!quorum->running && identity.raft_id != 0 && !in->failed) {
        on_call_of_member(quorum, &identity, in);
    }

    quorum_identity_put(out, &quorum->self);
    if (!in->failed && quorum_is_same_cluster(quorum, &identity)) {
        if (quorum_link_of(quorum, identity.raft_id) == NULL &&
            !quorum_was_removed(&quorum->members, identity.raft_id)) {
            connect_named(quorum, identity.address);
        }
        put_addresses(quorum, out);
        quorum_report_put(quorum, identity.raft_id, in, out);
    }
    return STI_OK;
}

/* Propose to add the sender as a member. Any member can do this. */
static int on_join(struct quorum *quorum, int32_t sender, struct cursor *in)
{
    struct quorum_identity identity;

    read_sender_identity(quorum, sender, in, &identity);
    if (in->failed || identity.raft_id == 0) {
        return STI_E_INVALID_ARGUMENT;
    }
    if (!quorum->running || quorum_member_of(&quorum->members, quorum->self.raft_id) == NULL) {
        return STI_E_UNAVAILABLE;
    }

    /* The peer plugin accepts any cluster while a node is empty, and keeps those connections. */
    if (!quorum_is_same_cluster(quorum, &identity)) {
        return STI_E_PERMISSION_DENIED;
    }
    if (quorum_was_removed(&quorum->members, identity.raft_id)) {
        return STI_E_PRECONDITION;
    }

    if (quorum_member_of(&quorum->members, identity.raft_id) == NULL) {
        struct buffer out = QUORUM_BUFFER;
        quorum_identity_put(&out, &identity);
        quorum_propose_internal(quorum, QUORUM_JOIN, out.data, out.len);
        quorum_buffer_fini(&out);
    }

    return STI_OK;
}

static void incoming_run(struct quorum *quorum, struct quorum_event *event)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    struct incoming *incoming = (struct incoming *)(void *)event;
    struct cursor in = cursor_of_bytes(incoming->bytes, incoming->len);
    struct buffer out = QUORUM_BUFFER;
    int status = STI_OK;

    if (quorum->closing) {
        status = STI_E_UNAVAILABLE;
    } else if (incoming->call == NULL) {
        on_message(quorum, incoming->from_node, &in);
    } else if (strcmp(incoming->call->method, "hello") == 0) {
        status = on_hello(quorum, incoming->from_node, &in, &out);
    } else if (strcmp(incoming->call->method, "join") == 0) {
        status = on_join(quorum, incoming->from_node, &in);
    } else if (strcmp(incoming->call->method, "propose") == 0) {
        status = quorum->running ? quorum_proposals_accept(quorum, &in) : STI_E_NOT_CONTROLLER;
    } else {
        status = STI_E_UNSUPPORTED;
    }

    if (incoming->call != NULL) {
        struct sti_slice slice = sti_slice_borrow(out.data, out.len);
        peer_of(quorum)->respond(incoming->call, status, NULL, &slice, out.len > 0 ? 1 : 0);
    }

    quorum_buffer_fini(&out);
    free(incoming);
}

/* Copy a request or a response. @return NULL if memory has run out */
static struct incoming *incoming_new(int32_t from_node, const struct sti_slice *slices,
                                     uint32_t count)
{
    struct cursor in = cursor_of_slices(slices, count);
    size_t len = (size_t)in.left;

    struct incoming *incoming = malloc(sizeof *incoming + len);
    if (incoming != NULL) {
        *incoming = (struct incoming){.from_node = from_node, .len = len};
        (void)cursor_copy(&in, incoming->bytes, len);
    }
    return incoming;
}

/* A heartbeat or a result that is handled on the thread that has received it. */
struct inline_message {
    struct sti_task task;
    struct quorum *quorum;
    struct incoming *incoming; /* NULL once it has been handled */
    struct quorum_result *result;
};

/* The receiving thread also answers the controller's pings, so it must not apply commands, which can
 * take long. It leaves a message alone unless the whole log has been applied. */
static void inline_message_run(struct sti_task *task)
{
    struct inline_message *message = STI_CONTAINER_OF(task, struct inline_message, task);
    struct quorum *quorum = message->quorum;

    if (!quorum->running || raft_last_applied(&quorum->raft) != raft_last_index(&quorum->raft)) {
        return;
    }

    quorum->is_inline = true;
    quorum->result = message->result;
    incoming_run(quorum, &message->incoming->event);
    message->incoming = NULL;
    quorum->result = NULL;

    quorum_run_due_work(quorum);
    quorum->is_inline = false;
}

/* Pass a Raft message to the urgent strand. An idle cluster exchanges only heartbeats and their
 * results, and waking another thread would cost more than they do. So they are handled at once, if
 * the strand is idle.
 * @param result  out: gets the result of a heartbeat whose sender accepts that; may be NULL
 * @thread any */
static void receive_message(struct quorum *quorum, struct incoming *incoming,
                            struct quorum_result *result)
{
    const struct sti_host *host = quorum->host;
    struct inline_message message = {
        .task.run = inline_message_run, .quorum = quorum, .incoming = incoming};

    struct cursor in = cursor_of_bytes(incoming->bytes, incoming->len);
    uint64_t from = cursor_get64(&in);
    (void)cursor_get64(&in); /* on_message checks the receiver */
    uint8_t flags = cursor_get8(&in);

    if (result != NULL && (flags & ACCEPTS_RESULT) != 0) {
        result->to = from;
        message.result = result;
    }

    quorum_work_begin(quorum);
    if ((flags & PART_WHOLE) == PART_WHOLE && quorum_message_is_heartbeat(in)) {
        (void)host->strand_try_run(host->ctx, host->urgent, &message.task);
    }
    if (message.incoming != NULL) {
        quorum_post(quorum, &incoming->event, incoming_run);
    }
    quorum_work_end(quorum);
}

/* Handle the result of a heartbeat, which has arrived as the response to its call. */
static void receive_result(const struct quorum_call *call)
{
    struct incoming *incoming =
        incoming_new(call->node_id, call->call.response, call->call.response_count);

    if (incoming != NULL) { /* C-Raft tolerates lost messages */
        receive_message(call->event.quorum, incoming, NULL);
    }
}

/* Copy an incoming call, and pass it to the urgent strand. @thread any */
static void handle(void *ctx, struct sti_peer_incoming *call)
{
    struct quorum *quorum = ctx;

    struct incoming *incoming = incoming_new(call->from_node, call->request, call->request_count);
    if (incoming == NULL) {
        peer_of(quorum)->respond(call, STI_E_NO_MEMORY, NULL, NULL, 0);
        return;
    }

    if (strcmp(call->method, "message") != 0) {
        incoming->call = call;
        quorum_post(quorum, &incoming->event, incoming_run);
        return;
    }

    /* A result that is not ready now follows as a message of its own, so the call need not wait. */
    struct quorum_result result = {.message = QUORUM_BUFFER};
    receive_message(quorum, incoming, &result);

    struct sti_slice slice = sti_slice_borrow(result.message.data, result.message.len);
    peer_of(quorum)->respond(call, STI_OK, NULL, &slice, slice.len > 0 ? 1 : 0);
    quorum_buffer_fini(&result.message);
}

int quorum_serve(struct quorum *quorum, struct sti_err *err)
{
    const struct sti_peer_service service = {
        .struct_size = sizeof service, .name = QUORUM_SERVICE, .handle = handle, .ctx = quorum};
    return peer_of(quorum)->serve(quorum->peer.self, &service, err);
}

/* ---- connections ----------------------------------------------------------------------------- */

static void on_hello_response(struct quorum *quorum, struct quorum_event *event)
{
    struct quorum_call *call = quorum_call_of(event);
    struct quorum_link *link = call->link;
    struct cursor in = cursor_of_bytes(call->response, call->response_len);
    struct quorum_identity identity;
    uint64_t now_us = sti_now_us(quorum->host);
    bool greeted = link->greeted; /* false if the hello was outdated while it was in flight */

    link->hello_pending = link->greeted = false;
    link->hello_us = now_us + QUORUM_STEP_US;

    if (call->status == STI_E_TIMED_OUT && !quorum->closing) {
        on_call_timeout(quorum, event);
        return;
    }

    /* The other node may have been called since it reported that it is empty. */
    if (call->status != STI_OK && link->identity.raft_id == 0) {
        link->identified = false;
    }

    if (call->status == STI_OK && link->state == STI_PEER_UP) {
        read_sender_identity(quorum, link->node_id, &in, &identity);
        if (!in.failed) {
            link->identity = identity;
            link->identified = true;
            link->greeted = greeted && identity.raft_id != 0;

            if (quorum_is_same_cluster(quorum, &identity)) {
                connect_addresses(quorum, &in);
                quorum_report_get(quorum, link, &in);
            }

            if (link->configured && strcmp(identity.disk_id, quorum->self.disk_id) == 0) {
                quorum->listed = true;
            }
            quorum->step_us = now_us; /* bootstrap may have waited for this node */
        }
    }

    quorum_call_free(call);
}

static void send_hello(struct quorum *quorum, struct quorum_link *link)
{
    struct buffer out = QUORUM_BUFFER;

    quorum_identity_put(&out, &quorum->self);
    quorum_start_put(quorum, &out);
    buffer_put8(&out, !quorum_has_leader(quorum));
    link->hello_pending = quorum_call(quorum, link, "hello", &out,
                                      quorum_alloc(sizeof(struct quorum_call)), on_hello_response);
    link->greeted = link->hello_pending && quorum->self.raft_id != 0;
}

void quorum_links_announce(struct quorum *quorum)
{
    for (struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        link->greeted = false;
        link->hello_us = 0;
    }
    quorum->step_us = 0;
}

struct state_change {
    struct quorum_event event;
    struct quorum_link *link;
    int state;
    int32_t node_id;
    uint64_t incarnation;
};

/* Schedule an election if the process that has ended at `link` was the leader. The voters start at
 * intervals of 50 ms, so that their votes do not split. The voter after the leader is first, so the
 * role does not return to a node that keeps failing while others have not had it. */
static void schedule_election(struct quorum *quorum, const struct quorum_link *link)
{
    raft_id leader = 0;
    const char *address;
    unsigned rank = 0;

    if (!quorum->running || quorum->election_us != 0) {
        return;
    }

    raft_leader(&quorum->raft, &leader, &address);
    if (leader == 0 || leader != link->identity.raft_id || leader == quorum->self.raft_id) {
        return;
    }

    const struct raft_configuration *conf = quorum_raft_configuration(&quorum->raft);
    unsigned at = 0;
    while (at < conf->n && conf->servers[at].id != leader) {
        at++;
    }

    for (unsigned i = 1; i <= conf->n; i++) {
        const struct raft_server *server = &conf->servers[(at + i) % conf->n];
        if (server->id == quorum->self.raft_id) {
            break;
        }
        rank += server->role == RAFT_VOTER && server->id != leader;
    }

    quorum->lost_leader = leader;
    quorum->election_us = sti_now_us(quorum->host) + 10000u + 50000u * rank;
}

static void state_change_run(struct quorum *quorum, struct quorum_event *event)
{
    struct state_change *state_change = (struct state_change *)(void *)event;
    struct quorum_link *link = state_change->link;
    bool restarted =
        state_change->state == STI_PEER_UP && state_change->incarnation != link->incarnation;

    if (!quorum->closing && (state_change->state == STI_PEER_GONE || restarted)) {
        schedule_election(quorum, link);
    }

    link->state = state_change->state;
    link->hurried = link->hurried && link->state == STI_PEER_DOWN;
    link->identified = link->greeted = false;
    link->hello_us = 0;

    if (state_change->state == STI_PEER_UP) {
        link->node_id = state_change->node_id;
        link->incarnation = state_change->incarnation;
        quorum->step_us = 0; /* run the periodic work now, to send hello */
    }

    free(state_change);
}

/* Post a change of the connection's state to the urgent strand. @thread any */
static void on_state(void *ctx, struct sti_peer_connection *connection,
                     const struct sti_peer_event *event)
{
    struct quorum_link *link = ctx;
    struct state_change *state_change = xmalloc(sizeof *state_change);
    (void)connection;

    state_change->link = link;
    state_change->state = event->state;
    state_change->node_id = event->node_id;
    state_change->incarnation = event->incarnation;
    quorum_post(link->quorum, &state_change->event, state_change_run);
}

struct quorum_link *quorum_link_connect(struct quorum *quorum, const char *address, bool configured)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    struct sti_err err;
    struct quorum_link *link = quorum->links;
    while (link != NULL && strcmp(link->address, address) != 0) {
        link = link->next;
    }

    if (link != NULL || address[0] == '\0') {
        return link;
    }

    link = quorum_alloc(sizeof *link);
    link->quorum = quorum;
    link->configured = configured;
    link->identity.node_id = -1;
    (void)snprintf(link->address, sizeof link->address, "%s", address);

    const struct sti_peer_dial dial = {.struct_size = sizeof dial,
                                       .node_id = -1,
                                       .address = link->address,
                                       .state = on_state,
                                       .ctx = link,
                                       .flags = STI_PEER_DIAL_URGENT};
    if (peer_of(quorum)->dial(quorum->peer.self, &dial, &link->connection, &err) != STI_OK) {
        sti_log(quorum->host, STI_LOG_WARN, "metadata_not_dialed",
                "cannot connect to another node of the cluster", STI_F_STR("address", address),
                STI_F_STR("cause", err.msg));
        raft_free(link); /* the address of a member is dialed again in the next step */
        return NULL;
    }

    link->next = quorum->links;
    quorum->links = link;
    return link;
}

/* Free a link. This is its last event, because hang_up has waited for all its callbacks. */
static void dropped(struct quorum *quorum, struct quorum_event *event)
{
    (void)quorum;
    raft_free(STI_CONTAINER_OF(event, struct quorum_link, dropped));
}

/* Hang up a link that is no longer needed. @thread executor, because hang_up waits */
static void drop_run(struct sti_task *task)
{
    struct quorum_link *link = STI_CONTAINER_OF(task, struct quorum_link, drop);
    struct quorum *quorum = link->quorum;
    peer_of(quorum)->hang_up(link->connection);
    quorum_post(quorum, &link->dropped, dropped);
    quorum_work_end(quorum);
}

/* True if this node leads, or has a link to the leader. */
static bool reaches_leader(struct quorum *quorum)
{
    return quorum->leader_id != 0 && (quorum->leader_id == quorum->self.raft_id ||
                                      quorum_link_of(quorum, quorum->leader_id) != NULL);
}

static bool has_address(const struct quorum_members *members, const char *address)
{
    for (size_t i = 0; i < members->count; i++) {
        if (strcmp(members->items[i].identity.address, address) == 0) {
            return true;
        }
    }
    return false;
}

static bool is_needed(struct quorum *quorum, const struct quorum_link *link, uint64_t now_us)
{
    if (link->configured || now_us < link->named_until_us) {
        return true;
    }

    /* A node that is behind may not have the leader's address among its members yet. */
    if (quorum->leader_id != 0 && link == quorum_link_of(quorum, quorum->leader_id)) {
        return true;
    }

    return has_address(&quorum->members, link->address) ||
           has_address(&quorum->logged, link->address);
}

static void connect_members(struct quorum *quorum, const struct quorum_members *members)
{
    for (size_t i = 0; i < members->count; i++) {
        if (members->items[i].identity.raft_id != quorum->self.raft_id) {
            (void)quorum_link_connect(quorum, members->items[i].identity.address, false);
        }
    }
}

void quorum_links_step(struct quorum *quorum, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);

    /* A leader may have replaced those entries by fewer ones. */
    if (quorum->running &&
        raft_last_applied(&quorum->raft) >= MIN(quorum->logged_index, quorum->io.next - 1)) {
        quorum_members_fini(&quorum->logged);
    }

    connect_members(quorum, &quorum->members);
    connect_members(quorum, &quorum->logged);

    /* Hellos return the addresses of other members, and the reports that a restored member needs.
     * So they are repeated while either is missing. */
    bool searching =
        !quorum->removed && (!reaches_leader(quorum) || quorum->io.trust == QUORUM_ASKING);

    for (struct quorum_link **at = &quorum->links; *at != NULL;) {
        struct quorum_link *link = *at;
        if (!is_needed(quorum, link, now_us)) {
            *at = link->next;
            link->drop.run = drop_run;
            quorum_work_begin(quorum);
            quorum->host->post(quorum->host->ctx, &link->drop);
            continue;
        }

        bool may_greet =
            link->state == STI_PEER_UP && !link->hello_pending && link->hello_us <= now_us;
        if (may_greet && (!link->greeted || searching)) {
            send_hello(quorum, link);
        }
        at = &link->next;
    }
}
