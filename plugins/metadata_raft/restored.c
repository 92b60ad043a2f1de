/* restored.c -- keeps a member that was restored from a copy from harming the others.
 *
 * Such a member has forgotten votes and entries. With a node that was down, it could form a
 * majority that lacks committed entries. So it regains its rights in steps
 * (decisions/metadata.md#restored-voters):
 *
 *   QUORUM_ASKING   It ignores all Raft messages, and collects the term and the end of the log of
 *                   other voters from their hellos. It needs enough that every majority of the past
 *                   includes one of them: both others of three, three others of five.
 *   QUORUM_BEHIND   It has adopted the highest of these terms, without a free vote. It follows a
 *                   leader, does not stand for election, and votes only for a log that is at least
 *                   as recent as the best of these logs.
 *   QUORUM_TRUSTED  Its own log is that recent.
 *
 * If all folders were moved, the node with the best log is trusted at once, and is elected.
 *
 * The host reports most copies. For the others, each member numbers its starts, and remembers the
 * last start of every other member. A member is a copy if it hears of a start that it has
 * forgotten. The note "starts" holds these numbers, and survives a restart before QUORUM_TRUSTED:
 *
 *   Raft id (8)  number of the last start (8)  1 if restored (1)
 *   for each other member: Raft id (8)  number of its last start (8)  incarnation (8)
 */
#include <stdlib.h>
#include <string.h>

#include "internal.h"
#include "streamit/minmax.h"

enum { WARN_INTERVAL_US = 10000000, WRITE_RETRY_US = 1000000 };

static const char note_name[] = "starts";

/* ---- the note -------------------------------------------------------------------------------- */

/* Return the last known start of another member. Its number is 0 if none is known. */
static struct quorum_start *start_of(struct quorum_starts *starts, uint64_t raft_id)
{
    for (size_t i = 0; i < starts->count; i++) {
        if (starts->others[i].raft_id == raft_id) {
            return &starts->others[i];
        }
    }

    starts->others = quorum_realloc(starts->others, (starts->count + 1) * sizeof *starts->others);
    starts->others[starts->count] = (struct quorum_start){.raft_id = raft_id};
    return &starts->others[starts->count++];
}

static void note_put(const struct quorum *quorum, struct buffer *out)
{
    const struct quorum_starts *starts = &quorum->starts;

    buffer_put64(out, quorum->self.raft_id);
    buffer_put64(out, starts->previous + 1);
    buffer_put8(out, quorum->io.trust != QUORUM_TRUSTED);

    for (size_t i = 0; i < starts->count; i++) {
        const struct quorum_start *start = &starts->others[i];
        if (start->number != 0 && !quorum_was_removed(&quorum->members, start->raft_id)) {
            buffer_put64(out, start->raft_id);
            buffer_put64(out, start->number);
            buffer_put64(out, start->incarnation);
        }
    }
}

/* Read the note, unless it belongs to an earlier membership.
 * @return true if the member was restored, or if the note cannot tell */
static bool note_read(struct quorum *quorum)
{
    void *data;
    size_t len;
    struct sti_err err;

    int rc = metalog_note_read(quorum->raft_log.dir_fd, quorum->raft_log.path, note_name, &data,
                               &len, &err);
    if (rc != STI_OK) {
        return rc != STI_E_NOT_FOUND;
    }

    struct cursor in = cursor_of_bytes(data, len);
    bool restored = false;

    if (cursor_get64(&in) == quorum->self.raft_id) {
        quorum->starts.previous = cursor_get64(&in);
        restored = cursor_get8(&in) != 0;
        while (in.left >= 3 * sizeof(uint64_t)) {
            struct quorum_start *start = start_of(&quorum->starts, cursor_get64(&in));
            start->number = cursor_get64(&in);
            start->incarnation = cursor_get64(&in);
        }
    }

    free(data);
    return restored;
}

struct note_write {
    struct sti_task task; /* runs on the executor, so that the log does not wait for it */
    struct quorum_event event;
    struct buffer bytes;
    uint64_t number;
    int status;
};

static int note_write(const struct quorum *quorum, struct buffer *bytes)
{
    struct sti_err err;
    int rc = metalog_note_write(quorum->raft_log.dir_fd, quorum->raft_log.path, note_name,
                                bytes->data, bytes->len, &err);
    quorum_buffer_fini(bytes);
    return rc;
}

static void on_note_written(struct quorum *quorum, struct quorum_event *event)
{
    struct note_write *job = STI_CONTAINER_OF(event, struct note_write, event);
    struct quorum_starts *starts = &quorum->starts;

    starts->writing = false;
    if (job->status != STI_OK) {
        starts->saved = false;
        starts->write_us = sti_now_us(quorum->host) + WRITE_RETRY_US;
    } else if (starts->durable != job->number) {
        starts->durable = job->number;
        quorum_links_announce(quorum);
    }
    raft_free(job);
}

static void note_write_run(struct sti_task *task)
{
    struct note_write *job = (struct note_write *)(void *)task;
    struct quorum *quorum = job->event.quorum;
    job->status = note_write(quorum, &job->bytes);
    quorum_post(quorum, &job->event, on_note_written);
    quorum_work_end(quorum);
}

static void schedule_note_write(struct quorum *quorum)
{
    struct note_write *job = quorum_alloc(sizeof *job);

    *job = (struct note_write){.task = {.run = note_write_run},
                               .event = {.quorum = quorum},
                               .bytes = QUORUM_BUFFER,
                               .number = quorum->starts.previous + 1};
    note_put(quorum, &job->bytes);
    quorum->starts.saved = quorum->starts.writing = true;
    quorum_work_begin(quorum);
    quorum->host->post(quorum->host->ctx, &job->task);
}

/* ---- noticing -------------------------------------------------------------------------------- */

static void distrust(struct quorum *quorum, const char *cause)
{
    quorum->io.trust = QUORUM_ASKING;
    quorum->starts.saved = false;
    quorum->starts.warn_us = sti_now_us(quorum->host) + WARN_INTERVAL_US;
    sti_log(quorum->host, STI_LOG_WARN, "metadata_restored",
            "the cluster's metadata on this node may be old: the node compares it with that of "
            "the other voters before it votes",
            STI_F_STR("cause", cause));
}

void quorum_restored_open(struct quorum *quorum)
{
    bool copied = quorum->host->node->last_end == STI_END_COPIED;
    if (note_read(quorum) || copied) {
        distrust(quorum,
                 copied ? "the data folder is a copy" : "an earlier start did not catch up");
    }

    if (copied) { /* the host reports it only once; after an error, the periodic work retries */
        struct buffer bytes = QUORUM_BUFFER;
        note_put(quorum, &bytes);
        (void)note_write(quorum, &bytes);
    }
}

void quorum_start_put(const struct quorum *quorum, struct buffer *out)
{
    buffer_put64(out, quorum->starts.durable);
    buffer_put64(out, quorum->host->node->incarnation);
}

/* Describe the log of this node. */
static struct quorum_report own_report(const struct quorum *quorum)
{
    const struct raft_configuration *conf = quorum_raft_configuration(&quorum->raft);
    struct quorum_report report = {
        .raft_id = quorum->self.raft_id,
        .term = raft_current_term(&quorum->raft),
        .end = {.term = quorum->io.last_term, .index = quorum->io.next - 1}};
    for (unsigned i = 0; i < conf->n && report.voter_count < QUORUM_VOTERS_MAX; i++) {
        if (conf->servers[i].role == RAFT_VOTER) {
            report.voters[report.voter_count++] = conf->servers[i].id;
        }
    }
    return report;
}

void quorum_report_put(struct quorum *quorum, uint64_t raft_id, struct cursor *in,
                       struct buffer *out)
{
    struct quorum_start *known = start_of(&quorum->starts, raft_id);
    struct quorum_report report = own_report(quorum);

    uint64_t number = cursor_get64(in), incarnation = cursor_get64(in);
    if (!in->failed && number > known->number && raft_id != quorum->self.raft_id) {
        known->number = number;
        known->incarnation = incarnation;
        quorum->starts.saved = false;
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

void quorum_report_get(struct quorum *quorum, struct quorum_link *link, struct cursor *in)
{
    struct quorum_report *report = &link->report;
    uint64_t number = cursor_get64(in), incarnation = cursor_get64(in);

    *report = (struct quorum_report){.raft_id = link->identity.raft_id, .term = cursor_get64(in)};
    report->end.term = cursor_get64(in);
    report->end.index = cursor_get64(in);

    uint8_t count = cursor_get8(in);
    while (report->voter_count < MIN(count, QUORUM_VOTERS_MAX)) {
        report->voters[report->voter_count++] = cursor_get64(in);
    }

    if (number > quorum->starts.previous && incarnation != quorum->host->node->incarnation) {
        quorum->starts.previous = number;
        distrust(quorum, "another node knows a later start of this node");
    }
}

/* ---- regaining trust ------------------------------------------------------------------------- */

static bool has_reported(const struct quorum *quorum, uint64_t raft_id)
{
    const struct quorum_link *link = quorum->links;
    while (link != NULL && link->report.raft_id != raft_id) {
        link = link->next;
    }
    return link != NULL;
}

/* Leave QUORUM_ASKING if enough voters have reported. The best log names the voters, because the
 * list of this node may be old.
 * @return the number of reports that are still needed */
static unsigned evaluate_reports(struct quorum *quorum)
{
    struct quorum_report best = own_report(quorum);
    raft_term term = best.term;
    for (const struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        term = MAX(term, link->report.term);
        if (quorum_is_before(best.end, link->report.end)) {
            best = link->report;
        }
    }

    unsigned others = 0, reported = 0;
    for (unsigned i = 0; i < best.voter_count; i++) {
        if (best.voters[i] != quorum->self.raft_id) {
            others++;
            reported += has_reported(quorum, best.voters[i]);
        }
    }

    unsigned needed = best.voter_count == 0 ? 1 : MIN((best.voter_count + 1u) / 2u, others);
    if (reported < needed) {
        return needed - reported;
    }

    if (others == 0) {
        quorum->io.trust = QUORUM_TRUSTED; /* the only voter has nobody to ask */
        quorum->starts.saved = false;
    } else {
        quorum_io_rejoin(&quorum->io, term, best.end);
    }

    return 0;
}

static void report_contradiction(struct quorum *quorum)
{
    const char *reason =
        "the leader of the cluster's metadata lacks changes that this node has committed, "
        "probably because a node was restored from a snapshot; do not restart this node before "
        "you have read \"The metadata has diverged\" in docs/reference/OPERATIONS.md";

    quorum->starts.alarmed = true;
    quorum->host->health(quorum->host->ctx, "membership", STI_HEALTH_NOT_READY, reason);
    sti_log(quorum->host, STI_LOG_ERROR, "metadata_diverged", reason);
}

void quorum_restored_step(struct quorum *quorum, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    struct quorum_starts *starts = &quorum->starts;

    unsigned missing = quorum->io.trust == QUORUM_ASKING ? evaluate_reports(quorum) : 0;
    if (missing > 0 && now_us >= starts->warn_us) {
        starts->warn_us = now_us + WARN_INTERVAL_US;
        sti_log(quorum->host, STI_LOG_WARN, "metadata_restored_waits",
                "this node was restored from a copy, and waits for more voters; start them",
                STI_F_UINT("missing", missing));
    }

    if (quorum->io.trust == QUORUM_BEHIND && quorum_io_has_caught_up(&quorum->io)) {
        quorum->io.trust = QUORUM_TRUSTED;
        starts->saved = false;
        sti_log(quorum->host, STI_LOG_INFO, "metadata_caught_up",
                "this node has all metadata that it may have forgotten");
    }

    if (quorum->io.contradicted && !starts->alarmed) {
        report_contradiction(quorum);
    }
    if (!starts->saved && !starts->writing && now_us >= starts->write_us) {
        schedule_note_write(quorum);
    }
}
