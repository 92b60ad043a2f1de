/* fsm.c -- applies entries to the broker's state machine and the members, and takes snapshots.
 *
 * The index that the broker sees counts only its own commands. The state in a snapshot is:
 *
 *   version (1)  index (8)  term of the last entry (8)  members  the broker's snapshot
 */
#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

#include "internal.h"

enum {
    SNAPSHOT_VERSION = 1,
    SNAPSHOT_PAUSE_US = 1000000,
    TRAILING_MIN = 16,
    TRAILING_MAX = 4096,
    TRAILING_BYTES = 4 * 1024 * 1024 /* log kept after a snapshot, for followers that lag */
};

static struct mra *mra_of(const struct raft_fsm *raft_fsm)
{
    return raft_fsm->data;
}

/* Log the error and end the process, because the state would differ from the log. */
static _Noreturn void die(struct mra *mra, const char *what, const struct sti_err *err)
{
    sti_log(mra->host, STI_LOG_ERROR, "metadata_not_applied", what, STI_F_UINT("index", mra->index),
            STI_F_STR("cause", err->msg));
    _exit(EXIT_FAILURE);
}

void mra_publish(struct mra *mra)
{
    raft_id leader = 0;
    const char *address;
    if (mra->running) {
        raft_leader(&mra->raft, &leader, &address);
    }
    for (size_t i = 0; i < mra->members.count; i++) {
        struct mra_member *member = &mra->members.items[i];
        member->role = mra_role_of(mra, member->identity.raft_id);
    }
    const struct mra_member *leads = mra_member_of(&mra->members, leader);
    pthread_mutex_lock(&mra->mu);
    mra->leads = mra->reported_term != 0;
    mra->term = mra->running ? raft_current_term(&mra->raft) : 0;
    mra->leader = leader != 0 && leader == mra->self.raft_id ? mra->self.node_id
                  : leads == NULL                            ? -1
                                                             : leads->identity.node_id;
    mra_members_copy(&mra->view, &mra->members);
    pthread_mutex_unlock(&mra->mu);
}

/* ---- entries --------------------------------------------------------------------------------- */

static void notify_recovered(struct mra *mra)
{
    struct sti_err err;
    mra->index++;
    if (STI_HAS(mra->fsm, recovered) &&
        mra->fsm->recovered(mra->fsm_ctx, mra->index, &err) != STI_OK) {
        die(mra, "the recovery of the cluster could not be stored", &err);
    }
}

static void apply_internal(struct mra *mra, enum mra_item_kind kind, struct cursor *in,
                           uint64_t term)
{
    struct mra_identity identity;
    struct mra_member *member;
    switch (kind) {
    case MRA_LEAD:
        if (cursor_get64(in) == mra->self.raft_id) {
            mra->ready_term = term;
        }
        return;
    case MRA_JOIN:
        mra_identity_get(in, &identity);
        if (!in->failed) {
            mra_members_join(&mra->members, &identity);
        }
        break;
    case MRA_LEAVE:
        member = mra_member_of(&mra->members, cursor_get64(in));
        if (member != NULL) {
            member->leaving = true;
        }
        break;
    case MRA_REMOVE:
        mra_members_remove(&mra->members, cursor_get64(in));
        break;
    case MRA_SOLE_MEMBER:
        mra_identity_get(in, &identity);
        mra->members.count = 0;
        mra_members_join(&mra->members, &identity);
        notify_recovered(mra);
        break;
    default: {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_UNSUPPORTED, "an entry of kind %d", (int)kind);
        die(mra, "an entry of a newer version; upgrade this node", &err);
    }
    }
    mra->step_us = 0; /* run the periodic work now: the members have changed */
    mra_publish(mra);
}

static void apply_item(struct mra *mra, struct cursor *in, uint64_t term, uint64_t session)
{
    enum mra_item_kind kind = (enum mra_item_kind)cursor_get8(in);
    uint64_t number = cursor_get64(in);
    size_t len = cursor_get32(in);
    const uint8_t *data = cursor_get_bytes(in, len);
    struct sti_err err;
    int verdict = STI_OK;
    if (data == NULL) {
        return;
    }
    sti_err_clear(&err);
    if (kind != MRA_COMMAND) {
        struct cursor own = cursor_of_bytes(data, len);
        apply_internal(mra, kind, &own, term);
    } else if (mra->fsm->apply(mra->fsm_ctx, ++mra->index, data, len, &verdict, &err) != STI_OK) {
        die(mra, "the broker could not apply a command of the cluster", &err);
    }
    if (session == mra->proposals.session) {
        mra_proposals_applied(mra, number, mra->index, verdict, &err);
    }
}

static int fsm_apply(struct raft_fsm *raft_fsm, const struct raft_buffer *buf, void **result)
{
    struct mra *mra = mra_of(raft_fsm);
    struct cursor in = cursor_of_bytes(buf->base, buf->len);
    uint8_t version = cursor_get8(&in);
    uint64_t term = cursor_get64(&in), session = cursor_get64(&in);
    uint32_t count = cursor_get32(&in);
    *result = NULL;
    if (term > mra->applied_term) {
        mra->applied_term = term;
        mra_proposals_term(mra, term);
    }
    for (uint32_t i = 0; i < count && !in.failed; i++) {
        apply_item(mra, &in, term, session);
    }
    if (in.failed || version != 1) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_DATA_LOSS, "an entry of version %u is malformed", version);
        die(mra, "an entry of the cluster's log cannot be read", &err);
    }
    sti_metric_add(mra->metrics.commands, count);
    sti_metric_set(mra->metrics.index, mra->index);
    mra->applied_bytes += buf->len;
    mra->applied_commands += count;
    /* The time of a replay depends on the commands, and one entry can have many. */
    if (mra->applied_bytes > (uint64_t)mra->conf->snapshot_log_bytes ||
        mra->applied_commands > (uint64_t)MAX(mra->conf->snapshot_log_entries, MRA_GROUP_COUNT)) {
        raft_set_snapshot_threshold(&mra->raft, 1); /* take a snapshot now */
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

void mra_state_put(struct buffer *out, uint64_t index, uint64_t term,
                   const struct mra_members *members)
{
    buffer_put8(out, SNAPSHOT_VERSION);
    buffer_put64(out, index);
    buffer_put64(out, term);
    mra_members_put(members, out);
}

/* Return the number of entries to keep after a snapshot: fewer if they are large. */
static unsigned trailing_count(const struct mra *mra)
{
    const struct raft *raft = &mra->raft;
    uint64_t count = raft->last_applied - raft->trail.snapshot.index + 1;
    uint64_t fit = TRAILING_BYTES / (mra->applied_bytes / count + 1);
    return (unsigned)MIN(MAX(fit, TRAILING_MIN), TRAILING_MAX);
}

static int fsm_snapshot(struct raft_fsm *raft_fsm, struct raft_buffer **bufs, unsigned *count)
{
    struct mra *mra = mra_of(raft_fsm);
    const struct sti_host *host = mra->host;
    struct buffer out = MRA_BUFFER;
    const struct sti_metadata_sink sink = {.write = sink_write, .ctx = &out};
    struct sti_err err;
    uint64_t now_us = sti_now_us(host);
    /* Guard: the library may request a snapshot after it has applied a configuration change, but
     * before it marks it as committed. The old configuration in it could lead to two majorities. */
    const struct raft *raft = &mra->raft;
    bool changes = raft->configuration_uncommitted_index != 0 &&
                   raft->configuration_uncommitted_index <= raft->last_applied;
    if (changes || now_us < mra->snapshot_us) {
        return RAFT_BUSY; /* the library retries */
    }
    mra->snapshot_us = now_us + SNAPSHOT_PAUSE_US;
    mra_state_put(&out, mra->index, mra->applied_term, &mra->members);
    int rc = mra->fsm->snapshot(mra->fsm_ctx, &sink, &err);
    if (rc != STI_OK) {
        sti_log(host, STI_LOG_WARN, "metadata_snapshot_failed",
                "no snapshot of the cluster could be stored; the log keeps growing",
                STI_F_STR("cause", err.msg));
        mra_buffer_fini(&out);
        return RAFT_INVALID;
    }
    raft_set_snapshot_trailing(&mra->raft, trailing_count(mra));
    raft_set_snapshot_threshold(&mra->raft, (unsigned)mra->conf->snapshot_log_entries);
    mra->applied_bytes = mra->applied_commands = 0;
    sti_metric_add(mra->metrics.snapshots, 1);
    *count = 1;
    *bufs = mra_alloc(sizeof **bufs);
    **bufs = (struct raft_buffer){.base = out.data, .len = out.len};
    return 0;
}

static int fsm_restore(struct raft_fsm *raft_fsm, struct raft_buffer *buf)
{
    struct mra *mra = mra_of(raft_fsm);
    struct cursor in = cursor_of_bytes(buf->base, buf->len);
    struct sti_err err;
    sti_err_clear(&err);
    uint8_t version = cursor_get8(&in);
    mra->index = cursor_get64(&in);
    mra->applied_term = cursor_get64(&in);
    mra_members_get(&mra->members, &in);
    int rc = in.failed || version != SNAPSHOT_VERSION
                 ? sti_err_set(&err, STI_E_UNSUPPORTED, "a snapshot of version %u", version)
                 : mra->fsm->restore(mra->fsm_ctx, mra->index, in.at, in.left, &err);
    if (rc != STI_OK && !mra->running) {
        mra->failure = err; /* open returns this error */
        return RAFT_INVALID;
    }
    if (rc != STI_OK) {
        die(mra, "a snapshot of the cluster could not be restored", &err);
    }
    raft_free(buf->base);
    mra->applied_bytes = mra->applied_commands = 0;
    mra_proposals_restored(mra, mra->applied_term);
    mra_publish(mra);
    return 0;
}

void mra_fsm_init(struct mra *mra)
{
    mra->raft_fsm = (struct raft_fsm){.version = 1,
                                      .data = mra,
                                      .apply = fsm_apply,
                                      .snapshot = fsm_snapshot,
                                      .restore = fsm_restore};
}
