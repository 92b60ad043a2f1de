/* links.c -- connects to the other nodes, and implements the peer service "raft".
 *
 *   hello    exchanges the identities of both nodes. The request also has the sender's start,
 *            and the response has addresses and a report (restored.c)
 *   message  a message of C-Raft: from (8), to (8), flags (1: first part, 2: last part), bytes
 *   join     asks to make the sender a member; carries its identity
 *   propose  an entry to append, after a byte that is 1 if its commands free space
 *
 * A link belongs to an address, and the hello shows which member is there. So a node is found again
 * after its address, disk or Raft id has changed.
 *
 * A node sends only on links that it has dialed. A new or restarted node may not know the members
 * yet, so it also dials the sender of a hello, and the addresses in a response. It repeats its
 * hellos until it reaches the leader.
 *
 * The peer plugin reports the sender of a call, and can authenticate it with TLS. A call that
 * carries the identity or Raft id of another node is refused.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"

enum {
    PART_FIRST = 1,
    PART_LAST = 2,
    PART_BYTES = 120 * 1024, /* replication accepts a message_bytes_max of 128 KiB */
    PARTS_MAX = 1 << 30,
    NAMED_US = 10000000,
    MESSAGE_TIMEOUT_FACTOR = 10 /* a part of a snapshot may take long */
};

static const struct sti_peer *peer_of(const struct mra *mra)
{
    return sti_peer_of(&mra->peer);
}

/* ---- calls ----------------------------------------------------------------------------------- */

struct mra_call *mra_call_of(struct mra_event *event)
{
    return STI_CONTAINER_OF(event, struct mra_call, event);
}

void mra_call_free(struct mra_call *call)
{
    free(call->response);
    raft_free(call);
}

/* Reconnect after a call has timed out. The remote end may have vanished without closing the
 * connection, as after a power failure, and the socket would take long to notice. */
static void on_call_timeout(struct mra *mra, struct mra_event *event)
{
    struct mra_call *call = mra_call_of(event);
    if (!mra->closing && call->link->state == STI_PEER_UP) {
        peer_of(mra)->sever(call->link->connection);
    }
    mra_call_free(call);
}

/* Copy the response, and post the event of the call. @thread any */
static void call_done(struct sti_peer_call *peer_call, int status, const struct sti_err *err)
{
    struct mra_call *call = (struct mra_call *)(void *)peer_call;
    struct mra *mra = call->event.mra;
    (void)err;
    if (call->event.run == NULL && status == STI_E_TIMED_OUT) {
        call->event.run = on_call_timeout;
    }
    if (call->event.run == NULL) {
        mra_call_free(call);
        mra_work_end(mra);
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
    mra_post(mra, &call->event, call->event.run);
    mra_work_end(mra);
}

static bool call_slices(struct mra *mra, struct mra_link *link, const char *method,
                        const struct sti_slice *slices, uint32_t count, struct mra_call *call,
                        void (*run)(struct mra *mra, struct mra_event *event))
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    call->event = (struct mra_event){.mra = mra, .run = run};
    call->link = link;
    call->call = (struct sti_peer_call){.struct_size = sizeof call->call,
                                        .timeout_ms = (uint32_t)mra->conf->election_timeout_ms *
                                                      (run == NULL ? MESSAGE_TIMEOUT_FACTOR : 1u),
                                        .service = MRA_SERVICE,
                                        .method = method,
                                        .request = slices,
                                        .request_count = count,
                                        .done = call_done};
    mra_work_begin(mra);
    if (peer_of(mra)->call(link->connection, &call->call, NULL) == STI_OK) {
        return true;
    }
    mra_call_free(call);
    mra_work_end(mra);
    return false;
}

bool mra_call(struct mra *mra, struct mra_link *link, const char *method, struct buffer *out,
              struct mra_call *call, void (*run)(struct mra *mra, struct mra_event *event))
{
    struct sti_slice slice = sti_slice_borrow(out->data, out->len);
    bool sent = call_slices(mra, link, method, &slice, 1, call, run);
    mra_buffer_fini(out);
    return sent;
}

struct mra_link *mra_link_of(struct mra *mra, uint64_t raft_id)
{
    struct mra_link *link = mra->links;
    while (link != NULL &&
           !(link->state == STI_PEER_UP && link->identified && link->identity.raft_id == raft_id)) {
        link = link->next;
    }
    return link;
}

/* C-Raft retransmits lost messages. */
void mra_send(void *ctx, raft_id to, const struct buffer *message)
{
    struct mra *mra = ctx;

    /* A late response of a spare can make C-Raft send it entries: see `demote` in voters.c. */
    if (mra_leads(mra) && mra_role_of(mra, to) == RAFT_SPARE) {
        return;
    }

    struct mra_link *link = mra_link_of(mra, to);
    for (size_t at = 0, end = 0; link != NULL && end < message->len; at = end) {
        struct buffer head = MRA_BUFFER;
        end = message->len - at > PART_BYTES ? at + PART_BYTES : message->len;
        buffer_put64(&head, mra->self.raft_id);
        buffer_put64(&head, to);
        buffer_put8(&head,
                    (uint8_t)((at == 0 ? PART_FIRST : 0) | (end == message->len ? PART_LAST : 0)));
        struct sti_slice slices[] = {sti_slice_borrow(head.data, head.len),
                                     sti_slice_borrow(message->data + at, end - at)};
        bool sent =
            call_slices(mra, link, "message", slices, 2, mra_alloc(sizeof(struct mra_call)), NULL);
        mra_buffer_fini(&head);
        if (!sent) {
            return;
        }
    }
}

/* ---- incoming calls -------------------------------------------------------------------------- */

struct incoming {
    struct mra_event event;
    struct sti_peer_incoming *call; /* NULL: a Raft message, which is acknowledged already */
    int32_t from_node;
    size_t len;
    uint8_t bytes[];
};

/* True if `sender` may use this node id and Raft id; a refusal is audited. An unknown Raft id is
 * accepted, because this node may not have applied the entry that adds the member. */
static bool is_sender(struct mra *mra, int32_t sender, int32_t node_id, uint64_t raft_id)
{
    const struct sti_host *host = mra->host;
    const struct mra_member *member = mra_member_of(&mra->members, raft_id);
    int32_t claimed = node_id == sender && member != NULL ? member->identity.node_id : node_id;
    if (claimed != sender) {
        char reason[80];
        (void)snprintf(reason, sizeof reason, "node %d sent a Raft message as node %d", (int)sender,
                       (int)claimed);
        const struct sti_audit event = {.struct_size = sizeof event,
                                        .listener = mra->peer.name,
                                        .action = "raft",
                                        .resource = "cluster",
                                        .reason = reason};
        (void)host->audit(host->ctx, &event);
    }
    return claimed == sender;
}

/* Read an identity. The cursor fails unless it is the sender's own. */
static void read_sender_identity(struct mra *mra, int32_t sender, struct cursor *in,
                                 struct mra_identity *identity)
{
    mra_identity_get(in, identity);
    in->failed = in->failed || !is_sender(mra, sender, identity->node_id, identity->raft_id);
}

static void on_message(struct mra *mra, int32_t sender, struct cursor *in)
{
    uint64_t from = cursor_get64(in), to = cursor_get64(in);
    uint8_t parts = cursor_get8(in);
    if (in->failed || !mra->running || to != mra->self.raft_id) {
        return; /* `to` may be this node's Raft id from before a disk replacement */
    }
    if (!is_sender(mra, sender, sender, from)) {
        return;
    }

    struct mra_member *member = mra_member_of(&mra->members, from);
    mra->heard_us = sti_now_us(mra->host);
    if (member != NULL) {
        member->heard_us = mra->heard_us;
    }

    if (parts == (PART_FIRST | PART_LAST)) {
        mra_io_receive(&mra->io, from, in->at, in->left);
        return;
    }
    if ((parts & PART_FIRST) != 0) {
        mra->parts.len = 0;
        mra->parts_from = from;
    }
    if (from != mra->parts_from || mra->parts.len + in->left > PARTS_MAX) {
        return;
    }
    buffer_put(&mra->parts, in->at, in->left);
    if ((parts & PART_LAST) != 0) {
        mra_io_receive(&mra->io, from, mra->parts.data, mra->parts.len);
        mra_buffer_fini(&mra->parts);
        mra->parts_from = 0;
    }
}

/* True if this node and the other one have joined the same cluster. */
static bool is_same_cluster(const struct mra *mra, const struct mra_identity *other)
{
    return mra->running && !mra->closing && other->raft_id != 0 &&
           strcmp(other->cluster_id, mra->self.cluster_id) == 0;
}

/* Connect for a while to an address that another node has named. */
static void connect_named(struct mra *mra, const char *address)
{
    if (strcmp(address, mra->self.address) != 0) {
        struct mra_link *link = mra_link_connect(mra, address, false);
        if (link != NULL) {
            link->named_until_us = sti_now_us(mra->host) + NAMED_US;
        }
    }
}

/* Write the addresses of the members, and of connected nodes whose entry is not applied yet. An
 * empty address ends the list. */
static void put_addresses(const struct mra *mra, struct buffer *out)
{
    for (size_t i = 0; i < mra->members.count; i++) {
        if (mra->members.items[i].identity.address[0] != '\0') {
            mra_text_put(out, mra->members.items[i].identity.address);
        }
    }
    for (const struct mra_link *link = mra->links; link != NULL; link = link->next) {
        const struct mra_identity *other = &link->identity;
        if (link->identified && other->address[0] != '\0' && is_same_cluster(mra, other) &&
            mra_member_of(&mra->members, other->raft_id) == NULL &&
            !mra_was_removed(&mra->members, other->raft_id)) {
            mra_text_put(out, other->address);
        }
    }
    mra_text_put(out, "");
}

/* Connect to each address of such a list. The response of an older version has none. */
static void connect_addresses(struct mra *mra, struct cursor *in)
{
    while (in->left > 0) {
        char address[MRA_ADDRESS_MAX + 1] = "";
        mra_text_get(in, address, sizeof address);
        if (in->failed || address[0] == '\0') {
            return;
        }
        connect_named(mra, address);
    }
}

/* Update the sender's identity on its links. The sender is reachable, so a link to it that waits
 * for its next attempt reconnects now. That happens once per outage, because it also ends an
 * attempt in progress, and a handshake can take longer than the interval between two hellos. */
static void on_hello(struct mra *mra, int32_t sender, struct cursor *in, struct buffer *out)
{
    struct mra_identity identity;
    read_sender_identity(mra, sender, in, &identity);
    for (struct mra_link *link = mra->links; !in->failed && link != NULL; link = link->next) {
        if (link->identified && link->node_id == sender &&
            strcmp(link->identity.disk_id, identity.disk_id) == 0) {
            link->identity = identity;
            mra->step_us = 0; /* run the periodic work now: the sender may have a cluster */
        } else if (link->state != STI_PEER_UP && !link->hurried &&
                   (strcmp(link->address, identity.address) == 0 ||
                    link->identity.node_id == identity.node_id)) {
            link->hurried = true;
            peer_of(mra)->sever(link->connection);
        }
    }
    mra_identity_put(out, &mra->self);
    if (!in->failed && is_same_cluster(mra, &identity)) {
        if (mra_link_of(mra, identity.raft_id) == NULL &&
            !mra_was_removed(&mra->members, identity.raft_id)) {
            connect_named(mra, identity.address);
        }
        put_addresses(mra, out);
        mra_report_put(mra, identity.raft_id, in, out);
    }
}

/* Propose to add the sender as a member. Any member can do this. */
static int on_join(struct mra *mra, int32_t sender, struct cursor *in)
{
    struct mra_identity identity;
    read_sender_identity(mra, sender, in, &identity);
    if (in->failed || identity.raft_id == 0) {
        return STI_E_INVALID_ARGUMENT;
    }
    if (!mra->running || mra_member_of(&mra->members, mra->self.raft_id) == NULL) {
        return STI_E_UNAVAILABLE;
    }
    if (mra_was_removed(&mra->members, identity.raft_id)) {
        return STI_E_PRECONDITION;
    }
    if (mra_member_of(&mra->members, identity.raft_id) == NULL) {
        struct buffer out = MRA_BUFFER;
        mra_identity_put(&out, &identity);
        mra_propose_internal(mra, MRA_JOIN, out.data, out.len);
        mra_buffer_fini(&out);
    }
    return STI_OK;
}

static void incoming_run(struct mra *mra, struct mra_event *event)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    struct incoming *incoming = (struct incoming *)(void *)event;
    struct cursor in = cursor_of_bytes(incoming->bytes, incoming->len);
    struct buffer out = MRA_BUFFER;
    int status = STI_OK;
    if (mra->closing) {
        status = STI_E_UNAVAILABLE;
    } else if (incoming->call == NULL) {
        on_message(mra, incoming->from_node, &in);
    } else if (strcmp(incoming->call->method, "hello") == 0) {
        on_hello(mra, incoming->from_node, &in, &out);
    } else if (strcmp(incoming->call->method, "join") == 0) {
        status = on_join(mra, incoming->from_node, &in);
    } else if (strcmp(incoming->call->method, "propose") == 0) {
        status = mra->running ? mra_proposals_accept(mra, &in) : STI_E_NOT_CONTROLLER;
    } else {
        status = STI_E_UNSUPPORTED;
    }
    if (incoming->call != NULL) {
        struct sti_slice slice = sti_slice_borrow(out.data, out.len);
        peer_of(mra)->respond(incoming->call, status, NULL, &slice, out.len > 0 ? 1 : 0);
    }
    mra_buffer_fini(&out);
    free(incoming);
}

/* Copy an incoming call, and post it to the urgent strand. @thread any */
static void handle(void *ctx, struct sti_peer_incoming *call)
{
    struct mra *mra = ctx;
    struct cursor request = cursor_of_slices(call->request, call->request_count);
    size_t len = (size_t)request.left;
    struct incoming *incoming = malloc(sizeof *incoming + len);
    if (incoming == NULL) {
        peer_of(mra)->respond(call, STI_E_NO_MEMORY, NULL, NULL, 0);
        return;
    }
    incoming->call = call;
    incoming->from_node = call->from_node;
    incoming->len = len;
    (void)cursor_copy(&request, incoming->bytes, len);
    if (strcmp(call->method, "message") == 0) {
        incoming->call = NULL;
        peer_of(mra)->respond(call, STI_OK, NULL, NULL, 0);
    }
    mra_post(mra, &incoming->event, incoming_run);
}

int mra_serve(struct mra *mra, struct sti_err *err)
{
    const struct sti_peer_service service = {
        .struct_size = sizeof service, .name = MRA_SERVICE, .handle = handle, .ctx = mra};
    return peer_of(mra)->serve(mra->peer.self, &service, err);
}

/* ---- connections ----------------------------------------------------------------------------- */

static void on_hello_response(struct mra *mra, struct mra_event *event)
{
    struct mra_call *call = mra_call_of(event);
    struct mra_link *link = call->link;
    struct cursor in = cursor_of_bytes(call->response, call->response_len);
    struct mra_identity identity;
    uint64_t now_us = sti_now_us(mra->host);
    bool greeted = link->greeted; /* false if the hello was outdated while it was in flight */
    link->hello_pending = link->greeted = false;
    link->hello_us = now_us + MRA_STEP_US;
    if (call->status == STI_E_TIMED_OUT && !mra->closing) {
        on_call_timeout(mra, event);
        return;
    }
    if (call->status == STI_OK && link->state == STI_PEER_UP) {
        read_sender_identity(mra, link->node_id, &in, &identity);
        if (!in.failed) {
            link->identity = identity;
            link->identified = true;
            link->greeted = greeted && identity.raft_id != 0;
            if (is_same_cluster(mra, &identity)) {
                connect_addresses(mra, &in);
                mra_report_get(mra, link, &in);
            }
            if (link->configured && strcmp(identity.disk_id, mra->self.disk_id) == 0) {
                mra->listed = true;
            }
            mra->step_us = now_us; /* bootstrap may have waited for this node */
        }
    }
    mra_call_free(call);
}

static void send_hello(struct mra *mra, struct mra_link *link)
{
    struct buffer out = MRA_BUFFER;
    mra_identity_put(&out, &mra->self);
    mra_start_put(mra, &out);
    link->hello_pending =
        mra_call(mra, link, "hello", &out, mra_alloc(sizeof(struct mra_call)), on_hello_response);
    link->greeted = link->hello_pending && mra->self.raft_id != 0;
}

void mra_links_announce(struct mra *mra)
{
    for (struct mra_link *link = mra->links; link != NULL; link = link->next) {
        link->greeted = false;
        link->hello_us = 0;
    }
    mra->step_us = 0;
}

struct state_change {
    struct mra_event event;
    struct mra_link *link;
    int state;
    int32_t node_id;
    uint64_t incarnation;
};

/* Schedule an election if the process that has ended at `link` was the leader. The voters start at
 * intervals of 50 ms, so that their votes do not split. The voter after the leader is first, so the
 * role does not return to a node that keeps failing while others have not had it. */
static void schedule_election(struct mra *mra, const struct mra_link *link)
{
    raft_id leader = 0;
    const char *address;
    unsigned rank = 0;
    if (!mra->running || mra->election_us != 0) {
        return;
    }
    raft_leader(&mra->raft, &leader, &address);
    if (leader == 0 || leader != link->identity.raft_id || leader == mra->self.raft_id) {
        return;
    }
    const struct raft_configuration *conf = &mra->raft.configuration;
    unsigned at = 0;
    while (at < conf->n && conf->servers[at].id != leader) {
        at++;
    }
    for (unsigned i = 1; i <= conf->n; i++) {
        const struct raft_server *server = &conf->servers[(at + i) % conf->n];
        if (server->id == mra->self.raft_id) {
            break;
        }
        rank += server->role == RAFT_VOTER && server->id != leader;
    }
    mra->lost_leader = leader;
    mra->election_us = sti_now_us(mra->host) + 10000u + 50000u * rank;
}

static void state_change_run(struct mra *mra, struct mra_event *event)
{
    struct state_change *state_change = (struct state_change *)(void *)event;
    struct mra_link *link = state_change->link;
    bool restarted =
        state_change->state == STI_PEER_UP && state_change->incarnation != link->incarnation;
    if (!mra->closing && (state_change->state == STI_PEER_GONE || restarted)) {
        schedule_election(mra, link);
    }
    link->state = state_change->state;
    link->hurried = link->hurried && link->state == STI_PEER_DOWN;
    link->identified = link->greeted = false;
    link->hello_us = 0;
    if (state_change->state == STI_PEER_UP) {
        link->node_id = state_change->node_id;
        link->incarnation = state_change->incarnation;
        mra->step_us = 0; /* run the periodic work now, to send hello */
    }
    free(state_change);
}

/* Post a change of the connection's state to the urgent strand. @thread any */
static void on_state(void *ctx, struct sti_peer_connection *connection,
                     const struct sti_peer_event *event)
{
    struct mra_link *link = ctx;
    struct state_change *state_change = malloc(sizeof *state_change);
    (void)connection;
    if (state_change == NULL) {
        abort();
    }
    state_change->link = link;
    state_change->state = event->state;
    state_change->node_id = event->node_id;
    state_change->incarnation = event->incarnation;
    mra_post(link->mra, &state_change->event, state_change_run);
}

struct mra_link *mra_link_connect(struct mra *mra, const char *address, bool configured)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    struct sti_err err;
    struct mra_link *link = mra->links;
    while (link != NULL && strcmp(link->address, address) != 0) {
        link = link->next;
    }
    if (link != NULL || address[0] == '\0') {
        return link;
    }
    link = mra_alloc(sizeof *link);
    link->mra = mra;
    link->configured = configured;
    link->identity.node_id = -1;
    (void)snprintf(link->address, sizeof link->address, "%s", address);
    const struct sti_peer_dial dial = {.struct_size = sizeof dial,
                                       .node_id = -1,
                                       .address = link->address,
                                       .state = on_state,
                                       .ctx = link,
                                       .flags = STI_PEER_DIAL_URGENT};
    if (peer_of(mra)->dial(mra->peer.self, &dial, &link->connection, &err) != STI_OK) {
        sti_log(mra->host, STI_LOG_WARN, "metadata_not_dialed",
                "cannot connect to another node of the cluster", STI_F_STR("address", address),
                STI_F_STR("cause", err.msg));
        raft_free(link); /* the address of a member is dialed again in the next step */
        return NULL;
    }
    link->next = mra->links;
    mra->links = link;
    return link;
}

/* Free a link. This is its last event, because hang_up has waited for all its callbacks. */
static void dropped(struct mra *mra, struct mra_event *event)
{
    (void)mra;
    raft_free(STI_CONTAINER_OF(event, struct mra_link, dropped));
}

/* Hang up a link that is no longer needed. @thread executor, because hang_up waits */
static void drop_run(struct sti_task *task)
{
    struct mra_link *link = STI_CONTAINER_OF(task, struct mra_link, drop);
    struct mra *mra = link->mra;
    peer_of(mra)->hang_up(link->connection);
    mra_post(mra, &link->dropped, dropped);
    mra_work_end(mra);
}

/* True if this node leads, or has a link to the leader. */
static bool reaches_leader(struct mra *mra)
{
    return mra->leader_id != 0 &&
           (mra->leader_id == mra->self.raft_id || mra_link_of(mra, mra->leader_id) != NULL);
}

static bool is_needed(struct mra *mra, const struct mra_link *link, uint64_t now_us)
{
    bool needed = link->configured || now_us < link->named_until_us ||
                  (mra->leader_id != 0 && link == mra_link_of(mra, mra->leader_id));
    for (size_t i = 0; i < mra->members.count && !needed; i++) {
        needed = strcmp(mra->members.items[i].identity.address, link->address) == 0;
    }
    return needed;
}

void mra_links_step(struct mra *mra, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    for (size_t i = 0; i < mra->members.count; i++) {
        if (mra->members.items[i].identity.raft_id != mra->self.raft_id) {
            (void)mra_link_connect(mra, mra->members.items[i].identity.address, false);
        }
    }
    bool searching = !mra->removed && (!reaches_leader(mra) || mra->io.trust == MRA_ASKING);
    for (struct mra_link **at = &mra->links; *at != NULL;) {
        struct mra_link *link = *at;
        if (!is_needed(mra, link, now_us)) {
            *at = link->next;
            link->drop.run = drop_run;
            mra_work_begin(mra);
            mra->host->post(mra->host->ctx, &link->drop);
            continue;
        }
        if (link->state == STI_PEER_UP && !link->hello_pending && link->hello_us <= now_us &&
            (!link->greeted || searching)) {
            send_hello(mra, link);
        }
        at = &link->next;
    }
}
