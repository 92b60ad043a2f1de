/* fsm.c -- applies entries to the broker's state machine and the members, and takes snapshots.
 *
 * The index that the broker sees counts only its own commands. The state in a snapshot is:
 *
 *   version (1)  index (8)  term of the last entry (8)  members  the broker's snapshot
 */
#include <inttypes.h>
#include <stdlib.h>
#include <unistd.h>

#include "internal.h"
#include "streamit/minmax.h"

enum {
    SNAPSHOT_VERSION = 1,
    SNAPSHOT_PAUSE_US = 1000000,
    TRAILING_MIN = 16,
    TRAILING_MAX = 4096,
    TRAILING_BYTES = 4 * 1024 * 1024 /* log kept after a snapshot, for followers that lag */
};

static struct quorum *quorum_of(const struct raft_fsm *raft_fsm)
{
    return raft_fsm->data;
}

/* Log the error and end the process, because the state would differ from the log. */
static _Noreturn void die(struct quorum *quorum, const char *what, const struct sti_err *err)
{
    sti_log(quorum->host, STI_LOG_ERROR, "metadata_not_applied", what,
            STI_F_UINT("index", quorum->index), STI_F_STR("cause", err->msg));
    _exit(EXIT_FAILURE);
}

void quorum_publish(struct quorum *quorum)
{
    raft_id leader = 0;
    const char *address;

    if (quorum->running) {
        raft_leader(&quorum->raft, &leader, &address);
    }

    for (size_t i = 0; i < quorum->members.count; i++) {
        struct quorum_member *member = &quorum->members.items[i];
        member->role = quorum_reported_role_of(quorum, member->identity.raft_id);
    }

    const struct quorum_member *leader_member = quorum_member_of(&quorum->members, leader);

    pthread_mutex_lock(&quorum->mu);
    quorum->leads = quorum->reported_term != 0;
    quorum->term = quorum->running ? raft_current_term(&quorum->raft) : 0;

    if (leader != 0 && leader == quorum->self.raft_id) {
        /* This node can lead before it has applied the entry that lists it as a member. */
        quorum->leader = quorum->self.node_id;
    } else if (leader_member != NULL) {
        quorum->leader = leader_member->identity.node_id;
    } else {
        quorum->leader = -1;
    }

    quorum_members_copy(&quorum->view, &quorum->members);
    pthread_mutex_unlock(&quorum->mu);
}

/* ---- entries --------------------------------------------------------------------------------- */

struct entry_header {
    uint8_t version;
    uint64_t term, session;
    uint32_t count; /* of the items that follow */
};

struct item {
    enum quorum_item_kind kind;
    uint64_t number;
    const uint8_t *data; /* borrowed from the entry; NULL if that is too short */
    size_t len;
};

static struct entry_header entry_header_get(struct cursor *in)
{
    struct entry_header header;

    header.version = cursor_get8(in);
    header.term = cursor_get64(in);
    header.session = cursor_get64(in);
    header.count = cursor_get32(in);
    return header;
}

static struct item item_get(struct cursor *in)
{
    struct item item;

    item.kind = (enum quorum_item_kind)cursor_get8(in);
    item.number = cursor_get64(in);
    item.len = cursor_get32(in);
    item.data = cursor_get_bytes(in, item.len);
    return item;
}

static void notify_recovered(struct quorum *quorum)
{
    struct sti_err err;

    quorum->index++;
    if (STI_HAS(quorum->fsm, recovered) &&
        quorum->fsm->recovered(quorum->fsm_ctx, quorum->index, &err) != STI_OK) {
        die(quorum, "the recovery of the cluster could not be stored", &err);
    }
}

/* Apply an item to a list of members. @return false if its kind does not concern them */
static bool change_members(struct quorum_members *members, const struct item *item)
{
    struct cursor in = cursor_of_bytes(item->data, item->len);
    struct quorum_identity identity;
    struct quorum_member *member;

    switch (item->kind) {
    case QUORUM_JOIN:
        quorum_identity_get(&in, &identity);
        if (!in.failed) {
            quorum_members_join(members, &identity);
        }
        return true;

    case QUORUM_LEAVE:
        member = quorum_member_of(members, cursor_get64(&in));
        if (member != NULL) {
            member->leaving = true;
        }
        return true;

    case QUORUM_REMOVE:
        quorum_members_remove(members, cursor_get64(&in));
        return true;

    case QUORUM_SOLE_MEMBER:
        quorum_identity_get(&in, &identity);
        members->count = 0;
        quorum_members_join(members, &identity);
        return true;

    default:
        return false;
    }
}

void quorum_read_logged_members(struct quorum *quorum)
{
    const struct quorum_stored *stored = &quorum->stored;

    for (size_t i = 0; i < stored->count; i++) {
        const struct quorum_stored_entry *entry = &stored->entries[i];
        if (entry->type != RAFT_COMMAND || stored->first + i <= stored->snapshot_index) {
            continue;
        }

        /* A malformed entry is reported when it is applied. */
        struct cursor in = cursor_of_bytes(stored->bytes.data + entry->at, entry->len);
        struct entry_header header = entry_header_get(&in);
        for (uint32_t n = 0; n < header.count && !in.failed; n++) {
            struct item item = item_get(&in);
            if (item.data != NULL && change_members(&quorum->logged, &item)) {
                quorum->logged_index = stored->first + i;
            }
        }
    }
}

static void apply_internal(struct quorum *quorum, const struct item *item, uint64_t term)
{
    if (item->kind == QUORUM_LEAD) {
        struct cursor in = cursor_of_bytes(item->data, item->len);
        if (cursor_get64(&in) == quorum->self.raft_id) {
            quorum->ready_term = term;
        }
        return;
    }

    if (!change_members(&quorum->members, item)) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_UNSUPPORTED, "an entry of kind %d", (int)item->kind);
        die(quorum, "an entry of a newer version; upgrade this node", &err);
    }
    if (item->kind == QUORUM_SOLE_MEMBER) {
        notify_recovered(quorum);
    }

    quorum->step_us = 0; /* run the periodic work now: the members have changed */
    quorum_publish(quorum);
}

static void apply_item(struct quorum *quorum, struct cursor *in, uint64_t term, uint64_t session)
{
    struct item item = item_get(in);
    struct sti_err err;
    int verdict = STI_OK;

    if (item.data == NULL) {
        return;
    }

    sti_err_clear(&err);
    if (item.kind != QUORUM_COMMAND) {
        apply_internal(quorum, &item, term);
    } else if (quorum->fsm->apply(quorum->fsm_ctx, ++quorum->index, item.data, item.len, &verdict,
                                  &err) != STI_OK) {
        die(quorum, "the broker could not apply a command of the cluster", &err);
    }

    if (session == quorum->proposals.session) {
        quorum_proposals_applied(quorum, item.number, quorum->index, verdict, &err);
    }
}

static int fsm_apply(struct raft_fsm *raft_fsm, const struct raft_buffer *buf, void **result)
{
    struct quorum *quorum = quorum_of(raft_fsm);
    struct cursor in = cursor_of_bytes(buf->base, buf->len);
    struct entry_header header = entry_header_get(&in);

    STI_DEBUG_ASSERT(!quorum->is_inline); /* see inline_message_run */

    *result = NULL;
    if (header.term > quorum->applied_term) {
        quorum->applied_term = header.term;
        quorum_proposals_term(quorum, header.term);
    }

    for (uint32_t i = 0; i < header.count && !in.failed; i++) {
        apply_item(quorum, &in, header.term, header.session);
    }

    if (in.failed || header.version != 1) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_DATA_LOSS, "an entry of version %u is malformed",
                          header.version);
        die(quorum, "an entry of the cluster's log cannot be read", &err);
    }

    sti_metric_add(quorum->metrics.commands, header.count);
    sti_metric_set(quorum->metrics.index, quorum->index);
    quorum->applied_bytes += buf->len;
    quorum->applied_commands += header.count;

    /* The time of a replay depends on the commands, and one entry can have many. */
    if (quorum->applied_bytes > (uint64_t)quorum->conf->snapshot_log_bytes ||
        quorum->applied_commands >
            (uint64_t)MAX(quorum->conf->snapshot_log_entries, QUORUM_GROUP_COUNT)) {
        raft_set_snapshot_threshold(&quorum->raft, 1); /* take a snapshot now */
    }

    return 0;
}

/* ---- snapshots ------------------------------------------------------------------------------- */

static int sink_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    (void)err;
    buffer_put(ctx, data, len);
    return STI_OK;
}

void quorum_state_put(struct buffer *out, uint64_t index, uint64_t term,
                      const struct quorum_members *members)
{
    buffer_put8(out, SNAPSHOT_VERSION);
    buffer_put64(out, index);
    buffer_put64(out, term);
    quorum_members_put(members, out);
}

/* Return the number of entries to keep after a snapshot: fewer if they are large. */
static unsigned trailing_count(struct quorum *quorum)
{
    struct raft *raft = &quorum->raft;
    uint64_t count = raft_last_applied(raft) - quorum_raft_snapshot(raft).index + 1;
    uint64_t fit = TRAILING_BYTES / (quorum->applied_bytes / count + 1);
    return (unsigned)MIN(MAX(fit, TRAILING_MIN), TRAILING_MAX);
}

static int fsm_snapshot(struct raft_fsm *raft_fsm, struct raft_buffer **bufs, unsigned *count)
{
    struct quorum *quorum = quorum_of(raft_fsm);
    const struct sti_host *host = quorum->host;
    struct buffer out = QUORUM_BUFFER;
    const struct sti_metadata_sink sink = {.write = sink_write, .ctx = &out};
    struct sti_err err;
    uint64_t now_us = sti_now_us(host);

    /* Guard: the library may request a snapshot after it has applied a configuration change, but
     * before it marks it as committed. The old configuration in it could lead to two majorities. */
    raft_index pending = quorum_raft_pending_change(&quorum->raft);
    bool changes = pending != 0 && pending <= raft_last_applied(&quorum->raft);

    if (changes || now_us < quorum->snapshot_us) {
        return RAFT_BUSY; /* the library retries */
    }

    quorum->snapshot_us = now_us + SNAPSHOT_PAUSE_US;
    quorum_state_put(&out, quorum->index, quorum->applied_term, &quorum->members);

    int rc = quorum->fsm->snapshot(quorum->fsm_ctx, &sink, &err);
    if (rc != STI_OK) {
        sti_log(host, STI_LOG_WARN, "metadata_snapshot_failed",
                "no snapshot of the cluster could be stored; the log keeps growing",
                STI_F_STR("cause", err.msg));
        quorum_buffer_fini(&out);
        return RAFT_INVALID;
    }

    raft_set_snapshot_trailing(&quorum->raft, trailing_count(quorum));
    raft_set_snapshot_threshold(&quorum->raft, (unsigned)quorum->conf->snapshot_log_entries);
    quorum->applied_bytes = quorum->applied_commands = 0;
    sti_metric_add(quorum->metrics.snapshots, 1);
    *count = 1;
    *bufs = quorum_alloc(sizeof **bufs);
    **bufs = (struct raft_buffer){.base = out.data, .len = out.len};
    return 0;
}

static int fsm_restore(struct raft_fsm *raft_fsm, struct raft_buffer *buf)
{
    struct quorum *quorum = quorum_of(raft_fsm);
    struct cursor in = cursor_of_bytes(buf->base, buf->len);
    struct sti_err err;

    sti_err_clear(&err);
    uint8_t version = cursor_get8(&in);
    quorum->index = cursor_get64(&in);
    quorum->applied_term = cursor_get64(&in);
    quorum_members_get(&quorum->members, &in);

    int rc;
    if (in.failed || version != SNAPSHOT_VERSION) {
        rc = sti_err_set(&err, STI_E_UNSUPPORTED, "a snapshot of version %u", version);
    } else {
        rc = quorum->fsm->restore(quorum->fsm_ctx, quorum->index, in.at, in.left, &err);
    }
    if (rc != STI_OK && !quorum->running) {
        quorum->failure = err; /* open returns this error */
        return RAFT_INVALID;
    }

    if (rc != STI_OK) {
        die(quorum, "a snapshot of the cluster could not be restored", &err);
    }

    raft_free(buf->base);
    quorum->applied_bytes = quorum->applied_commands = 0;
    quorum_proposals_restored(quorum, quorum->applied_term);
    quorum_publish(quorum);
    return 0;
}

void quorum_fsm_init(struct quorum *quorum)
{
    quorum->raft_fsm = (struct raft_fsm){.version = 1,
                                         .data = quorum,
                                         .apply = fsm_apply,
                                         .snapshot = fsm_snapshot,
                                         .restore = fsm_restore};
}
