/* restored.c -- keeps a member that was restored from a copy from harming the others.
 *
 * Such a member has forgotten votes and entries. With a node that was down, it could form a
 * majority that lacks committed entries. So it regains its rights in steps (decisions/metadata.md#restored-voters):
 *
 *   MRA_ASKING   It ignores all Raft messages, and collects the term and the end of the log of
 *                other voters from their hellos. It needs enough that every majority of the past
 *                includes one of them: both others of three, three others of five.
 *   MRA_BEHIND   It has adopted the highest of these terms, without a free vote. It follows a
 *                leader, does not stand for election, and votes only for a log that is at least as
 *                recent as the best of these logs.
 *   MRA_TRUSTED  Its own log is that recent.
 *
 * If all folders were moved, the node with the best log is trusted at once, and is elected.
 *
 * The host reports most copies. For the others, each member numbers its starts, and remembers the
 * last start of every other member. A member is a copy if it hears of a start that it has
 * forgotten. The note "starts" holds these numbers, and survives a restart before MRA_TRUSTED:
 *
 *   Raft id (8)  number of the last start (8)  1 if restored (1)
 *   for each other member: Raft id (8)  number of its last start (8)  incarnation (8)
 */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "internal.h"

enum { WARN_INTERVAL_US = 10000000, WRITE_RETRY_US = 1000000 };

static const char note_name[] = "starts";

/* ---- the note -------------------------------------------------------------------------------- */

/* Return the last known start of another member. Its number is 0 if none is known. */
static struct mra_start *start_of(struct mra_starts *starts, uint64_t raft_id)
{
    for (size_t i = 0; i < starts->count; i++) {
        if (starts->others[i].raft_id == raft_id) {
            return &starts->others[i];
        }
    }
    starts->others = mra_realloc(starts->others, (starts->count + 1) * sizeof *starts->others);
    starts->others[starts->count] = (struct mra_start){.raft_id = raft_id};
    return &starts->others[starts->count++];
}

static void note_put(const struct mra *mra, struct buffer *out)
{
    const struct mra_starts *starts = &mra->starts;
    buffer_put64(out, mra->self.raft_id);
    buffer_put64(out, starts->previous + 1);
    buffer_put8(out, mra->io.trust != MRA_TRUSTED);
    for (size_t i = 0; i < starts->count; i++) {
        const struct mra_start *start = &starts->others[i];
        if (start->number != 0 && !mra_was_removed(&mra->members, start->raft_id)) {
            buffer_put64(out, start->raft_id);
            buffer_put64(out, start->number);
            buffer_put64(out, start->incarnation);
        }
    }
}

/* Read the note, unless it belongs to an earlier membership.
 * @return true if the member was restored, or if the note cannot tell */
static bool note_read(struct mra *mra)
{
    void *data;
    size_t len;
    struct sti_err err;
    int rc = mdc_note_read(mra->journal.dir_fd, mra->journal.path, note_name, &data, &len, &err);
    if (rc != STI_OK) {
        return rc != STI_E_NOT_FOUND;
    }
    struct cursor in = cursor_of_bytes(data, len);
    bool restored = false;
    if (cursor_get64(&in) == mra->self.raft_id) {
        mra->starts.previous = cursor_get64(&in);
        restored = cursor_get8(&in) != 0;
        while (in.left >= 3 * sizeof(uint64_t)) {
            struct mra_start *start = start_of(&mra->starts, cursor_get64(&in));
            start->number = cursor_get64(&in);
            start->incarnation = cursor_get64(&in);
        }
    }
    free(data);
    return restored;
}

struct note_write {
    struct sti_task task; /* runs on the executor, so that the log does not wait for it */
    struct mra_event event;
    struct buffer bytes;
    uint64_t number;
    int status;
};

static int note_write(const struct mra *mra, struct buffer *bytes)
{
    struct sti_err err;
    int rc = mdc_note_write(mra->journal.dir_fd, mra->journal.path, note_name, bytes->data,
                            bytes->len, &err);
    mra_buffer_fini(bytes);
    return rc;
}

static void on_note_written(struct mra *mra, struct mra_event *event)
{
    struct note_write *job = STI_CONTAINER_OF(event, struct note_write, event);
    struct mra_starts *starts = &mra->starts;
    starts->writing = false;
    if (job->status != STI_OK) {
        starts->saved = false;
        starts->write_us = sti_now_us(mra->host) + WRITE_RETRY_US;
    } else if (starts->durable != job->number) {
        starts->durable = job->number;
        mra_links_announce(mra);
    }
    raft_free(job);
}

static void note_write_run(struct sti_task *task)
{
    struct note_write *job = (struct note_write *)(void *)task;
    struct mra *mra = job->event.mra;
    job->status = note_write(mra, &job->bytes);
    mra_post(mra, &job->event, on_note_written);
    mra_work_end(mra);
}

static void schedule_note_write(struct mra *mra)
{
    struct note_write *job = mra_alloc(sizeof *job);
    *job = (struct note_write){.task = {.run = note_write_run},
                               .event = {.mra = mra},
                               .bytes = MRA_BUFFER,
                               .number = mra->starts.previous + 1};
    note_put(mra, &job->bytes);
    mra->starts.saved = mra->starts.writing = true;
    mra_work_begin(mra);
    mra->host->post(mra->host->ctx, &job->task);
}

/* ---- noticing -------------------------------------------------------------------------------- */

static void distrust(struct mra *mra, const char *cause)
{
    mra->io.trust = MRA_ASKING;
    mra->starts.saved = false;
    mra->starts.warn_us = sti_now_us(mra->host) + WARN_INTERVAL_US;
    sti_log(mra->host, STI_LOG_WARN, "metadata_restored",
            "the cluster's metadata on this node may be old: the node compares it with that of "
            "the other voters before it votes",
            STI_F_STR("cause", cause));
}

void mra_restored_open(struct mra *mra)
{
    bool copied = mra->host->node->last_end == STI_END_COPIED;
    if (note_read(mra) || copied) {
        distrust(mra, copied ? "the data folder is a copy" : "an earlier start did not catch up");
    }
    if (copied) { /* the host reports it only once; after an error, the periodic work retries */
        struct buffer bytes = MRA_BUFFER;
        note_put(mra, &bytes);
        (void)note_write(mra, &bytes);
    }
}

void mra_start_put(const struct mra *mra, struct buffer *out)
{
    buffer_put64(out, mra->starts.durable);
    buffer_put64(out, mra->host->node->incarnation);
}

/* Describe the log of this node. */
static struct mra_report own_report(const struct mra *mra)
{
    const struct raft_configuration *conf = &mra->raft.configuration;
    struct mra_report report = {.raft_id = mra->self.raft_id,
                                .term = raft_current_term(&mra->raft),
                                .end = {.term = mra->io.last_term, .index = mra->io.next - 1}};
    for (unsigned i = 0; i < conf->n && report.voter_count < MRA_VOTERS_MAX; i++) {
        if (conf->servers[i].role == RAFT_VOTER) {
            report.voters[report.voter_count++] = conf->servers[i].id;
        }
    }
    return report;
}

void mra_report_put(struct mra *mra, uint64_t raft_id, struct cursor *in, struct buffer *out)
{
    struct mra_start *known = start_of(&mra->starts, raft_id);
    struct mra_report report = own_report(mra);
    uint64_t number = cursor_get64(in), incarnation = cursor_get64(in);
    if (!in->failed && number > known->number && raft_id != mra->self.raft_id) {
        known->number = number;
        known->incarnation = incarnation;
        mra->starts.saved = false;
    }
    buffer_put64(out, known->number);
    buffer_put64(out, known->incarnation);
    buffer_put64(out, report.term);
    buffer_put64(out, report.end.term);
    buffer_put64(out, report.end.index);
    buffer_put8(out, report.voter_count);
    for (unsigned i = 0; i < report.voter_count; i++) {
        buffer_put64(out, report.voters[i]);
    }
}

/* A node of an older version sends no report, and counts as one with an empty log. Otherwise a node
 * that is moved and upgraded at once would wait for the upgrade of all others. */
void mra_report_get(struct mra *mra, struct mra_link *link, struct cursor *in)
{
    struct mra_report *report = &link->report;
    uint64_t number = cursor_get64(in), incarnation = cursor_get64(in);
    *report = (struct mra_report){.raft_id = link->identity.raft_id, .term = cursor_get64(in)};
    report->end.term = cursor_get64(in);
    report->end.index = cursor_get64(in);
    uint8_t count = cursor_get8(in);
    while (report->voter_count < MIN(count, MRA_VOTERS_MAX)) {
        report->voters[report->voter_count++] = cursor_get64(in);
    }
    if (number > mra->starts.previous && incarnation != mra->host->node->incarnation) {
        mra->starts.previous = number;
        distrust(mra, "another node knows a later start of this node");
    }
}

/* ---- regaining trust ------------------------------------------------------------------------- */

static bool has_reported(const struct mra *mra, uint64_t raft_id)
{
    const struct mra_link *link = mra->links;
    while (link != NULL && link->report.raft_id != raft_id) {
        link = link->next;
    }
    return link != NULL;
}

/* Leave MRA_ASKING if enough voters have reported. The best log names the voters, because the list
 * of this node may be old. @return the number of reports that are still needed */
static unsigned evaluate_reports(struct mra *mra)
{
    struct mra_report best = own_report(mra);
    raft_term term = best.term;
    for (const struct mra_link *link = mra->links; link != NULL; link = link->next) {
        term = MAX(term, link->report.term);
        if (mra_is_before(best.end, link->report.end)) {
            best = link->report;
        }
    }
    unsigned others = 0, reported = 0;
    for (unsigned i = 0; i < best.voter_count; i++) {
        if (best.voters[i] != mra->self.raft_id) {
            others++;
            reported += has_reported(mra, best.voters[i]);
        }
    }
    unsigned needed = best.voter_count == 0 ? 1 : MIN((best.voter_count + 1u) / 2u, others);
    if (reported < needed) {
        return needed - reported;
    }
    if (others == 0) {
        mra->io.trust = MRA_TRUSTED; /* the only voter has nobody to ask */
        mra->starts.saved = false;
    } else {
        mra_io_rejoin(&mra->io, term, best.end);
    }
    return 0;
}

static void report_contradiction(struct mra *mra)
{
    const char *reason =
        "the leader of the cluster's metadata lacks changes that this node has committed, "
        "probably because a node was restored from a snapshot; do not restart this node before "
        "you have read \"The metadata has diverged\" in docs/guides/cluster.md";
    mra->starts.alarmed = true;
    mra->host->health(mra->host->ctx, "membership", STI_HEALTH_NOT_READY, reason);
    sti_log(mra->host, STI_LOG_ERROR, "metadata_diverged", reason);
}

void mra_restored_step(struct mra *mra, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    struct mra_starts *starts = &mra->starts;
    unsigned missing = mra->io.trust == MRA_ASKING ? evaluate_reports(mra) : 0;
    if (missing > 0 && now_us >= starts->warn_us) {
        starts->warn_us = now_us + WARN_INTERVAL_US;
        sti_log(mra->host, STI_LOG_WARN, "metadata_restored_waits",
                "this node was restored from a copy, and waits for more voters; start them",
                STI_F_UINT("missing", missing));
    }
    if (mra->io.trust == MRA_BEHIND && mra_io_has_caught_up(&mra->io)) {
        mra->io.trust = MRA_TRUSTED;
        starts->saved = false;
        sti_log(mra->host, STI_LOG_INFO, "metadata_caught_up",
                "this node has all metadata that it may have forgotten");
    }
    if (mra->io.contradicted && !starts->alarmed) {
        report_contradiction(mra);
    }
    if (!starts->saved && !starts->writing && now_us >= starts->write_us) {
        schedule_note_write(mra);
    }
}
