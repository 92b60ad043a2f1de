/* consume_group.c -- a reader of `consume` as a member of a group.
 *
 * It commits every second, when a partition is revoked, and at the end, always after writing the
 * records. If they go into a pipe, it first waits until they are read. --until-end ends when the
 * group has committed the end offsets.
 *
 * With --exec, nothing is written before a commit is due or the batch is full. The reader then runs
 * the command, and commits if that succeeds. Otherwise the consumer's positions are ahead of what
 * was taken, so the reader never commits again.
 */
#include <stdlib.h>
#include <string.h>

#include "consume.h"
#include "exec.h"
#include "lib/base/xalloc.h"

enum { PIPE_WAIT_MS = 2000 }; /* between two polls, and after an interrupt */

void reader_put_back(struct reader *r, const struct sti_records *records, size_t first, bool again)
{
    struct sti_err err;

    int rc = cli_rewind(r->consumer, records, first, &err);
    if (rc == STI_OK && again) {
        rc = sti_consumer_resume(r->consumer, records->topic, records->partition, &err);
    }

    if (rc != STI_OK) {
        r->is_ahead = true;
        consume_fail(r->all, rc, &err);
    }
}

/* Empty the batch. Unless the command has taken them, its records do not count. */
static void batch_clear(struct reader *r, bool is_taken)
{
    struct consume *c = r->all;

    pthread_mutex_lock(&c->mu);
    if (is_taken) {
        c->last_us = cli_now_us();
    } else {
        c->taken -= r->batch.records;
        c->records -= r->batch.records;
        c->bytes -= r->batch.bytes;
    }
    pthread_mutex_unlock(&c->mu);

    r->batch = (struct batch){.ends = r->batch.ends};
    r->out.len = 0;
}

/* Give the batch to the command. None starts after an interrupt, or after another one has failed. */
static void batch_run(struct reader *r)
{
    struct consume *c = r->all;
    const struct batch *batch = &r->batch;
    struct sti_err cause, err;

    pthread_mutex_lock(&c->mu);
    bool starts = !c->exec_failed && !cli_interrupted;
    pthread_mutex_unlock(&c->mu);

    int rc = STI_E_CANCELLED;
    if (starts) {
        rc = cli_exec_run(c->exec.command, r->out.data, r->out.len, (uint32_t)c->exec.timeout_ms,
                          &cause);
    }

    if (starts && rc != STI_OK) {
        (void)sti_err_set(
            &err, rc, "%s. Its batch is not committed: %llu record%s, from offset %lld of %s-%d",
            cause.msg, (unsigned long long)batch->records, batch->records == 1 ? "" : "s",
            (long long)batch->first.offset, batch->first.topic, batch->first.partition);
        consume_fail(c, rc, &err);

        pthread_mutex_lock(&c->mu);
        c->exec_failed = true;
        pthread_mutex_unlock(&c->mu);
    }

    r->is_ahead = r->is_ahead || rc != STI_OK;
    batch_clear(r, rc == STI_OK);
}

/* Wait until the pipe's reader has taken this member's records. If it does not, the member never
 * commits again.
 * @param may_poll  false within a poll, and while its records are in use */
static void pipe_drain(struct reader *r, bool may_poll)
{
    struct consume *c = r->all;
    enum pipe_state state = PIPE_UNREAD;
    uint64_t warn_at_us = cli_now_us() + c->cli->timeout_ms * UINT64_C(1000);

    while (!r->is_ahead) {
        state = pipe_await(&c->pipe, r->written_end, PIPE_WAIT_MS);
        if (state != PIPE_UNREAD || cli_interrupted) {
            break;
        }

        if (cli_now_us() >= warn_at_us) {
            cli_line(stderr, "warning: still waiting: the group commits records when they are read "
                             "from standard output");
            warn_at_us = UINT64_MAX;
        }

        /* The group would remove a member that does not poll, and a slow reader would then get the
         * same records for ever. An error of the poll comes again. */
        struct sti_records records;
        if (may_poll && sti_consumer_poll(r->consumer, 0, &records, NULL) == STI_OK) {
            if (records.lost_from >= 0) {
                cli_warn_lost(&records);
            }
            reader_put_back(r, &records, 0, true);
        }
    }

    if (state == PIPE_TAKEN || r->is_ahead) {
        return;
    }

    r->is_ahead = true;
    pthread_mutex_lock(&c->mu);
    c->pipe_closed = true;
    pthread_mutex_unlock(&c->mu);
}

void reader_commit_at(struct reader *r, const struct sti_assigned *offsets, size_t count)
{
    struct sti_err err;

    reader_output(r);
    pipe_drain(r, false);
    if (r->batch.records > 0) {
        batch_run(r);
    }

    pthread_mutex_lock(&r->all->mu);
    bool written = !r->all->pipe_closed && !r->is_ahead;
    pthread_mutex_unlock(&r->all->mu);

    /* After a commit of records that were never written, the group would skip them. */
    if (written) {
        int rc = sti_consumer_commit(r->consumer, offsets, count, &err);
        bool reassigned = rc == STI_E_FENCED || rc == STI_E_UNKNOWN_MEMBER;
        bool deleted = rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_UNKNOWN_PARTITION;
        if (rc != STI_OK && !reassigned && !deleted) {
            reader_warn_or_fail(r, NULL, -1, &err);
        }
    }

    r->committed_us = cli_now_us();
}

void reader_commit(struct reader *r)
{
    reader_output(r);
    pipe_drain(r, true);
    reader_commit_at(r, NULL, 0);
}

static void on_rebalance(void *arg, enum sti_rebalance what, const struct sti_assigned *partitions,
                         size_t count)
{
    struct reader *r = arg;

    r->connected = true;
    if (what == STI_REBALANCE_REVOKED) {
        reader_commit_at(r, NULL, 0);
    }
    if (what == STI_REBALANCE_LOST && r->batch.records > 0) {
        batch_clear(r, false); /* the next owner of the partitions reads these records */
    }

    for (size_t i = 0; what == STI_REBALANCE_LOST && i < count; i++) {
        fprintf(stderr, "warning: %s-%d: removed from the group; records may be read twice\n",
                partitions[i].topic, partitions[i].partition);
    }
}

int reader_subscribe(struct reader *r, struct sti_err *err)
{
    const struct selection *s = &r->all->selection;

    /* A read that has an end takes no topic that is created later, so it gives only names. */
    bool has_words = selection_is_left_to_group(s);
    size_t count = has_words ? s->word_count : s->source_count;
    const char **topics = xcalloc(count, sizeof *topics);
    for (size_t i = 0; i < count; i++) {
        topics[i] = has_words ? s->words[i] : s->sources[i].topic;
    }

    struct sti_subscription subscription;
    sti_subscription_init(&subscription);
    subscription.group = s->common.group;
    subscription.topics = topics;
    subscription.topic_count = (uint32_t)count;
    subscription.start_offset = s->from.offset;
    subscription.start_timestamp_ms = s->from.timestamp_ms;
    subscription.commit_interval_ms = 0;
    subscription.on_rebalance = on_rebalance;
    subscription.arg = r;

    /* A member does not poll while its command runs. It must keep its partitions meanwhile, or
     * another one would run the same batch. */
    if (r->all->exec.command != NULL) {
        uint32_t exec_ms = (uint32_t)r->all->exec.timeout_ms + CLI_EXEC_GRACE_MS;
        subscription.max_poll_interval_ms += exec_ms;
        subscription.rebalance_timeout_ms += exec_ms;
        r->committed_us = cli_now_us(); /* the first batch gets time to fill too */
    }

    int rc = sti_consumer_subscribe(r->consumer, &subscription, err);
    free(topics);
    return rc;
}

void reader_idle(struct reader *r)
{
    struct consume *c = r->all;
    const struct selection *s = &c->selection;
    struct sti_err err;
    bool caught_up = false;

    reader_commit(r);
    if (s->common.until_end &&
        cli_source_caught_up(c->cli, s->sources, s->source_count, &caught_up, &err) != STI_OK) {
        consume_fail(c, err.code, &err);
    }

    if (caught_up) {
        pthread_mutex_lock(&c->mu);
        c->caught_up = true;
        pthread_mutex_unlock(&c->mu);
    }
}

/* ---- records that a filter has passed over --------------------------------------------------- */

void consume_note_start(struct consume *c, const struct sti_records *records)
{
    char place[320];

    (void)snprintf(place, sizeof place, "%s --partition %d", records->topic, records->partition);
    pthread_mutex_lock(&c->mu);
    c->starts = c->starts != NULL ? c->starts : xcheck(json_object());
    if (json_object_get(c->starts, place) == NULL &&
        json_object_set_new(c->starts, place, json_integer(records->records[0].offset)) != 0) {
        xalloc_fail();
    }
    pthread_mutex_unlock(&c->mu);
}

void consume_warn_of_commits(const struct consume *c)
{
    const char *group = c->selection.common.group, *place;
    json_t *offset;

    if (c->starts == NULL) {
        return;
    }

    cli_line(stderr,
             "warning: group %s has also committed the records that did not match. To read all "
             "records of this run again, use:",
             group);
    json_object_foreach(c->starts, place, offset)
    {
        cli_line(stderr, "  `streamit group reset %s --topic %s --to %lld`", group, place,
                 (long long)json_integer_value(offset));
    }
}

/* ---- topics that are new to the group -------------------------------------------------------- */

/* @param group  NULL: it does not exist */
static bool has_offsets(const struct sti_admin_group_description *group, const char *topic)
{
    for (size_t i = 0; group != NULL && i < group->offset_count; i++) {
        if (group->offsets[i].committed >= 0 && strcmp(group->offsets[i].topic, topic) == 0) {
            return true;
        }
    }
    return false;
}

void consume_note_new_topics(struct consume *c)
{
    const struct selection *s = &c->selection;
    const char *name = s->common.group;
    if (name == NULL || !s->common.until_end || s->common.until != NULL || c->has_from) {
        return;
    }

    struct sti_admin_group_description *group = NULL;
    int rc = sti_admin_describe_group(c->cli->client, name, &group, &(struct sti_err){0});
    c->seems_new = xcalloc(s->source_count + 1, sizeof *c->seems_new);
    for (size_t i = 0; (rc == STI_OK || rc == STI_E_NOT_FOUND) && i < s->source_count; i++) {
        c->seems_new[i] = !has_offsets(group, s->sources[i].topic);
    }
    sti_admin_group_description_free(group);
}

void consume_warn_of_new_topics(const struct consume *c)
{
    const struct selection *s = &c->selection;

    for (size_t i = 0; c->seems_new != NULL && c->caught_up && i < s->source_count; i++) {
        if (c->seems_new[i]) {
            cli_line(
                stderr,
                "warning: group %s had no offsets in %s, so it has started at the end. To read the "
                "existing records, use another group with --from beginning, or `streamit "
                "group reset`",
                s->common.group, s->sources[i].topic);
        }
    }
}
