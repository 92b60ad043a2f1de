/* message.c -- encodes and decodes Raft messages, and corrects those that trigger bugs of C-Raft.
 *
 * A message has one byte for its type, one for the library's version, and then its fields. Integers
 * are big-endian.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "io.h"

static struct raft *raft_of(const struct quorum_io *io)
{
    return io->base.data;
}

/* ---- encoding -------------------------------------------------------------------------------- */

static void put_entries(const struct raft_append_entries *a, struct buffer *out)
{
    buffer_put32(out, a->n_entries);
    for (unsigned i = 0; i < a->n_entries; i++) {
        const struct raft_entry *entry = &a->entries[i];
        buffer_put64(out, entry->term);
        buffer_put8(out, (uint8_t)entry->type);
        buffer_put32(out, (uint32_t)entry->buf.len);
        buffer_put(out, entry->buf.base, entry->buf.len);
    }
}

static void put_snapshot(struct quorum_io *io, const struct raft_install_snapshot *s,
                         struct buffer *out)
{
    struct raft_buffer conf;
    if (raft_configuration_encode(&s->conf, &conf) != 0) {
        xalloc_fail();
    }

    buffer_put64(out, s->last_index);

    /* Guard: the snapshot that was read may be newer than the one that the library requested. The
     * library corrects the index but not the term, and the follower would write out of bounds. */
    buffer_put64(out, s->last_index == io->read_index ? io->read_term : s->last_term);
    buffer_put64(out, s->conf_index);
    buffer_put32(out, (uint32_t)conf.len);
    buffer_put(out, conf.base, conf.len);
    buffer_put(out, s->data.base, s->data.len);
    raft_free(conf.base);
}

void quorum_message_put(struct quorum_io *io, const struct raft_message *m, struct buffer *out)
{
    buffer_put8(out, (uint8_t)m->type);
    switch (m->type) {
    case RAFT_REQUEST_VOTE:
        buffer_put8(out, m->request_vote.version);
        buffer_put64(out, m->request_vote.term);
        buffer_put64(out, m->request_vote.candidate_id);
        buffer_put64(out, m->request_vote.last_log_index);
        buffer_put64(out, m->request_vote.last_log_term);
        buffer_put8(out, m->request_vote.disrupt_leader);
        buffer_put8(out, m->request_vote.pre_vote);
        break;

    case RAFT_REQUEST_VOTE_RESULT: {
        const struct raft_request_vote_result *v = &m->request_vote_result;

        /* Guard: a refused pre-vote carries the candidate's own term. If the only eligible node has
         * an old term, it would never learn the current one, and no leader would be elected. */
        bool hidden = v->pre_vote && !v->vote_granted && v->term < io->term;

        buffer_put8(out, v->version);
        buffer_put64(out, hidden ? io->term : v->term);
        buffer_put8(out, v->vote_granted);
        buffer_put8(out, v->pre_vote);
        buffer_put32(out, v->features);
        buffer_put32(out, v->capacity);
        break;
    }

    case RAFT_APPEND_ENTRIES:
        buffer_put8(out, m->append_entries.version);
        buffer_put64(out, m->append_entries.term);
        buffer_put64(out, m->append_entries.prev_log_index);
        buffer_put64(out, m->append_entries.prev_log_term);
        buffer_put64(out, m->append_entries.leader_commit);
        put_entries(&m->append_entries, out);
        break;

    case RAFT_APPEND_ENTRIES_RESULT:
        buffer_put8(out, m->append_entries_result.version);
        buffer_put64(out, m->append_entries_result.term);
        buffer_put64(out, m->append_entries_result.rejected);
        /* The library leaves this field uninitialized in a response to a stale leader. */
        buffer_put64(out, io->stale ? 0 : m->append_entries_result.last_log_index);
        buffer_put32(out, m->append_entries_result.features);
        buffer_put32(out, m->append_entries_result.capacity);
        break;

    case RAFT_INSTALL_SNAPSHOT:
        buffer_put8(out, m->install_snapshot.version);
        buffer_put64(out, m->install_snapshot.term);
        put_snapshot(io, &m->install_snapshot, out);
        break;

    case RAFT_TIMEOUT_NOW:
        buffer_put8(out, m->timeout_now.version);
        buffer_put64(out, m->timeout_now.term);
        buffer_put64(out, m->timeout_now.last_log_index);
        buffer_put64(out, m->timeout_now.last_log_term);
        break;
    }
}

/* ---- decoding -------------------------------------------------------------------------------- */

static void deliver(struct quorum_io *io, struct raft_message *message, raft_term term)
{
    if ((message->type == RAFT_APPEND_ENTRIES || message->type == RAFT_INSTALL_SNAPSHOT) &&
        term >= raft_current_term(raft_of(io))) {
        io->leader_ms = io->base.time(&io->base);
        io->late_votes = 0;
    }

    io->stale = term < raft_current_term(raft_of(io));
    io->receive(&io->base, message);
    io->stale = false;
}

/* True if a leader that has an entry at this position lacks one that this node has committed. */
static bool contradicts(const struct quorum_io *io, raft_index index, raft_term term)
{
    raft_index commit = raft_commit_index(raft_of(io));
    raft_term commit_term = quorum_raft_term_of(raft_of(io), commit),
              own = quorum_raft_term_of(raft_of(io), index);

    if (index > commit) {
        return term < commit_term;
    }
    return own != 0 ? term != own : commit_term != 0 && term > commit_term;
}

/* Guard: the library aborts if a leader contradicts a committed entry, or if two nodes lead in one
 * term. That happens only after a member has forgotten entries without noticing it, and this node
 * may then have their only copy. It keeps its log, and restored.c raises an alarm.
 * @return false if the message that names this entry must be dropped */
static bool check_leader(struct quorum_io *io, raft_term leader_term, raft_index index,
                         raft_term term)
{
    struct raft *raft = raft_of(io);

    /* A deposed leader does no harm: the library refuses its message. */
    bool is_deposed = leader_term < raft_current_term(raft);
    bool is_second_leader =
        leader_term == raft_current_term(raft) && raft_state(raft) == RAFT_LEADER;
    if (!is_deposed && (contradicts(io, index, term) || is_second_leader)) {
        io->contradicted = true;
    }
    return !io->contradicted;
}

/* An entry whose payload still lies in the received message. */
struct parsed_entry {
    uint64_t term;
    const uint8_t *data;
    size_t len;
    int type;
};

static void guard_append(const struct quorum_io *io, struct raft_append_entries *a)
{
    struct quorum_position snapshot = quorum_raft_snapshot(raft_of(io));
    raft_index compacted = quorum_raft_last_compacted(raft_of(io));

    /* Guard: the library rejects entries that this node has compacted, or treats the first as new.
     * They are committed, so the correct response is that the log is complete up to the
     * snapshot. */
    if (a->prev_log_index <= compacted && a->prev_log_index < snapshot.index) {
        a->prev_log_index = snapshot.index;
        a->prev_log_term = snapshot.term;
        a->n_entries = 0;
    }

    /* Guard: the library sets the commit index to the smaller of leader_commit and the last entry
     * of the message, even if that lowers it. The next snapshot would then be newer than its index,
     * and a restart would apply commands twice. */
    if (a->leader_commit > a->prev_log_index + a->n_entries) {
        a->leader_commit = a->prev_log_index + a->n_entries;
    }
}

/* Copy entries for the library, which takes ownership of the array and of one payload block. */
static void copy_entries(struct raft_append_entries *a, const struct parsed_entry *parsed)
{
    size_t size = 0;
    for (unsigned i = 0; i < a->n_entries; i++) {
        size += parsed[i].len;
    }

    uint8_t *batch = quorum_alloc(size), *at = batch;
    a->entries = quorum_alloc(a->n_entries * sizeof *a->entries);

    for (unsigned i = 0; i < a->n_entries; i++) {
        a->entries[i] = (struct raft_entry){.term = parsed[i].term,
                                            .type = (enum raft_entry_type)parsed[i].type,
                                            .buf = {.base = at, .len = parsed[i].len},
                                            .batch = batch};
        memcpy(at, parsed[i].data, parsed[i].len);
        at += parsed[i].len;
    }
}

/* Guard: the library records a configuration change under the index of the first entry of its
 * message. If the change comes later, the follower never marks it as committed, and writes the old
 * configuration into its snapshots, which can lead to two majorities. So a message is delivered in
 * parts, and each change starts a part. */
static void receive_append(struct quorum_io *io, struct raft_message *m, struct cursor *in)
{
    struct raft_append_entries all = {.version = cursor_get8(in)};

    all.term = cursor_get64(in);
    all.prev_log_index = cursor_get64(in);
    all.prev_log_term = cursor_get64(in);
    all.leader_commit = cursor_get64(in);

    /* The peer chooses the count, so bound it by the size of the message before allocating. */
    enum { ENTRY_BYTES_MIN = 8 + 1 + 4 }; /* term, type, length */
    unsigned count = cursor_get32(in);
    if (in->failed || count > in->left / ENTRY_BYTES_MIN) {
        return;
    }

    struct parsed_entry *parsed = quorum_alloc(count * sizeof *parsed);
    for (unsigned i = 0; i < count; i++) {
        parsed[i].term = cursor_get64(in);
        parsed[i].type = cursor_get8(in);
        parsed[i].len = cursor_get32(in);
        parsed[i].data = cursor_get_bytes(in, parsed[i].len);
    }

    bool valid = !in->failed && check_leader(io, all.term, all.prev_log_index, all.prev_log_term);
    for (unsigned i = 0; valid && i < count; i++) {
        valid = check_leader(io, all.term, all.prev_log_index + 1 + i, parsed[i].term);
    }

    /* A heartbeat has no entries, and is delivered as one empty part. */
    unsigned first = 0;
    while (valid) {
        struct raft_append_entries *a = &m->append_entries;
        unsigned end = first < count ? first + 1 : count;
        while (end < count && parsed[end].type != RAFT_CHANGE) {
            end++;
        }

        *a = all;
        a->n_entries = end - first;
        a->prev_log_index += first;
        a->prev_log_term = first == 0 ? all.prev_log_term : parsed[first - 1].term;
        guard_append(io, a);

        if (a->n_entries > 0) {
            copy_entries(a, parsed + first);
        }

        deliver(io, m, a->term);
        first = end;
        if (first == count) {
            break;
        }
    }

    raft_free(parsed);
}

static void receive_snapshot(struct quorum_io *io, struct raft_message *m, struct cursor *in)
{
    struct raft_install_snapshot *s = &m->install_snapshot;

    *s = (struct raft_install_snapshot){.version = cursor_get8(in)};
    s->term = cursor_get64(in);
    s->last_index = cursor_get64(in);
    s->last_term = cursor_get64(in);
    s->conf_index = cursor_get64(in);

    size_t len = cursor_get32(in);
    const uint8_t *bytes = cursor_get_bytes(in, len);

    /* Guard: the library dereferences NULL if a snapshot arrives while it writes another one. Drop
     * the message; the leader sends it again. */
    if (in->failed || io->writing_snapshot ||
        !check_leader(io, s->term, s->last_index, s->last_term)) {
        return;
    }

    struct raft_buffer conf = {.base = (void *)(uintptr_t)bytes, .len = len};
    if (raft_configuration_decode(&conf, &s->conf) == 0) {
        s->data.len = in->left;
        s->data.base = quorum_alloc(in->left);
        memcpy(s->data.base, in->at, in->left);
        deliver(io, m, s->term);
    }
}

/* Guard: in the library, a node votes only if its own configuration makes it a voter, and a standby
 * never suspects its leader. If the leader dies before a new voter learns of its promotion, too few
 * voters remain. The candidate's configuration makes this node a voter, so act as one. A restored
 * member does not suspect its leader either. */
static void receive_vote_request(struct quorum_io *io, struct raft_message *m)
{
    struct raft *raft = raft_of(io);
    struct raft_server *self = quorum_raft_server(raft, io->id);

    struct quorum_position end = {m->request_vote.last_log_term, m->request_vote.last_log_index};
    if (io->trust == QUORUM_BEHIND && quorum_is_before(end, io->goal)) {
        return;
    }

    /* The more recent log has precedence, and then the lower id: see disk_allowance_ms. */
    struct quorum_position own = {io->last_term, io->next - 1};
    if (quorum_is_before(own, end) || (!quorum_is_before(end, own) && m->server_id < io->id)) {
        io->has_better_rival = true;
    }

    if (self == NULL || (self->role == RAFT_VOTER && io->trust == QUORUM_TRUSTED)) {
        deliver(io, m, m->request_vote.term);
        return;
    }

    int role = self->role;
    if (io->base.time(&io->base) - io->leader_ms >= quorum_raft_election_timeout_ms(raft)) {
        m->request_vote.disrupt_leader = true;
    }

    self->role = RAFT_VOTER;
    deliver(io, m, m->request_vote.term);
    self->role = role;
}

/* Guard: a leader never resends entries that a follower has acknowledged, and aborts if it is asked
 * to. A follower that was restored from a copy needs them, so forget its acknowledgements. */
static void guard_rejection(struct quorum_io *io, raft_id from,
                            const struct raft_append_entries_result *result)
{
    struct raft *raft = raft_of(io);
    raft_index match;

    if (result->rejected == 0 || result->term != raft_current_term(raft)) {
        return;
    }
    if (raft_match_index(raft, from, &match) != 0) {
        return;
    }

    bool has_acknowledged_entries = result->rejected > match && result->last_log_index >= match;
    if (!has_acknowledged_entries) {
        quorum_raft_forget_match(raft, from, match);
    }
}

bool quorum_message_is_heartbeat(struct cursor in)
{
    uint8_t type = cursor_get8(&in);
    if (type != RAFT_APPEND_ENTRIES) {
        return type == RAFT_APPEND_ENTRIES_RESULT;
    }

    /* The version, the term and three positions in the log precede the number of entries. */
    (void)cursor_get_bytes(&in, 1 + 4 * sizeof(uint64_t));
    return cursor_get32(&in) == 0;
}

void quorum_io_receive(struct quorum_io *io, raft_id from, const uint8_t *data, size_t len)
{
    STI_ASSERT_ON_STRAND(io->host->urgent);
    struct cursor in = cursor_of_bytes(data, len);
    char address[24]; /* the library copies it */

    (void)snprintf(address, sizeof address, "%llu", from);
    struct raft_message m = {.type = (enum raft_message_type)cursor_get8(&in),
                             .server_id = from,
                             .server_address = address};
    raft_term term;

    /* See restored.c and check_leader for why such a node takes no part in Raft. */
    if (io->trust == QUORUM_ASKING || io->contradicted) {
        return;
    }

    /* This message starts an election, and a node that has forgotten entries must not win one. */
    if (io->trust == QUORUM_BEHIND && m.type == RAFT_TIMEOUT_NOW) {
        return;
    }

    switch (m.type) {
    case RAFT_REQUEST_VOTE:
        m.request_vote.version = cursor_get8(&in);
        m.request_vote.term = cursor_get64(&in);
        m.request_vote.candidate_id = cursor_get64(&in);
        m.request_vote.last_log_index = cursor_get64(&in);
        m.request_vote.last_log_term = cursor_get64(&in);
        m.request_vote.disrupt_leader = cursor_get8(&in) != 0;
        m.request_vote.pre_vote = cursor_get8(&in) != 0;
        if (!in.failed) {
            receive_vote_request(io, &m);
        }
        return;

    case RAFT_REQUEST_VOTE_RESULT:
        /* Guard: the library reads a candidate's flag from a union in any state. On a follower that
         * byte is part of a pointer. If it is 0, the node adopts the future term of a late
         * pre-vote, and deposes a healthy leader. Only a candidate needs the message. */
        if (raft_state(raft_of(io)) != RAFT_CANDIDATE) {
            return;
        }

        m.request_vote_result.version = cursor_get8(&in);
        m.request_vote_result.term = term = cursor_get64(&in);
        m.request_vote_result.vote_granted = cursor_get8(&in) != 0;
        m.request_vote_result.pre_vote = cursor_get8(&in) != 0;
        m.request_vote_result.features = (unsigned short)cursor_get32(&in);
        m.request_vote_result.capacity = (unsigned short)cursor_get32(&in);
        if (!in.failed && !m.request_vote_result.pre_vote && term < io->term) {
            io->late_votes++;
        }
        break;

    case RAFT_APPEND_ENTRIES:
        receive_append(io, &m, &in);
        return;

    case RAFT_APPEND_ENTRIES_RESULT:
        m.append_entries_result.version = cursor_get8(&in);
        m.append_entries_result.term = term = cursor_get64(&in);
        m.append_entries_result.rejected = cursor_get64(&in);
        m.append_entries_result.last_log_index = cursor_get64(&in);
        m.append_entries_result.features = (unsigned short)cursor_get32(&in);
        m.append_entries_result.capacity = (unsigned short)cursor_get32(&in);
        guard_rejection(io, from, &m.append_entries_result);
        break;

    case RAFT_INSTALL_SNAPSHOT:
        receive_snapshot(io, &m, &in);
        return;

    case RAFT_TIMEOUT_NOW:
        m.timeout_now.version = cursor_get8(&in);
        m.timeout_now.term = term = cursor_get64(&in);
        m.timeout_now.last_log_index = cursor_get64(&in);
        m.timeout_now.last_log_term = cursor_get64(&in);
        break;

    default:
        return;
    }

    if (!in.failed) {
        deliver(io, &m, term);
    }
}
