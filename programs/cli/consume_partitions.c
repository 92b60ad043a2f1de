/* consume_partitions.c -- the partitions that a reader of `consume` has outside a group.
 *
 * --until-end gets the end offsets once, before reading. A partition is finished when it reaches
 * its end offset. Without it, the readers also take the partitions that are added later: they share
 * those of a named topic, and the first reader lists the topics for new matches of the patterns.
 * A match that is deleted is dropped with a warning. selection.h says what is read at the start.
 *
 * A partition that is offline at the start does not delay the others. Its reader checks it every
 * second, and looks up its start and end when it has a leader.
 */
#include <string.h>

#include "consume.h"
#include "streamit/minmax.h"

enum {
    PARTITION_KEY_SIZE = 272, /* TOPIC/PARTITION */
    OFFLINE_CHECK_US = 1000000
};

static void assignment_finish(struct reader *r, struct assignment *assignment)
{
    r->offline_count -= assignment->state == ASSIGNMENT_OFFLINE;
    r->left -= assignment->state != ASSIGNMENT_FINISHED;
    assignment->state = ASSIGNMENT_FINISHED;
}

static bool assignment_is(const struct assignment *assignment, const char *topic, int32_t partition)
{
    const struct selected_partition *p = assignment->partition;
    return p->index == partition && strcmp(p->source->topic, topic) == 0;
}

/* Finish an assignment if its position has moved to its end offset. */
static void check_end(struct reader *r, struct assignment *assignment)
{
    const struct selected_partition *p = assignment->partition;
    if (assignment->state != ASSIGNMENT_READING) {
        return;
    }

    int64_t next;
    if (sti_consumer_position(r->consumer, p->source->topic, p->index, &next, NULL) != STI_OK) {
        return;
    }

    if (next != p->start && next >= p->source->ends[p->index]) {
        assignment_finish(r, assignment);
        (void)sti_consumer_pause(r->consumer, p->source->topic, p->index, NULL);
    }
}

bool reader_has_reached_end(struct reader *r, const struct sti_records *records)
{
    const struct cli_source *common = &r->all->selection.common;
    bool ends = common->until_end && common->group == NULL;

    for (size_t i = 0; ends && i < r->assignment_count; i++) {
        if (records == NULL ||
            assignment_is(&r->assignments[i], records->topic, records->partition)) {
            check_end(r, &r->assignments[i]);
        }
    }
    return ends && r->left == 0;
}

/* ---- partitions that come and go ------------------------------------------------------------ */

bool consume_follows(const struct consume *c)
{
    return c->selection.common.group == NULL && !c->selection.common.until_end;
}

static int assign(struct reader *r, const char *topic, int32_t partition, int64_t offset,
                  struct sti_err *err)
{
    struct sti_assigned assigned = {
        .topic = topic, .partition = partition, .offset = offset, .timestamp_ms = -1};

    reader_output(r); /* the assignment can wait for a leader */
    return sti_consumer_assign(r->consumer, &assigned, 1, err);
}

/* Start to read this reader's part of the partitions that were added to named topics. */
static void assign_added(struct reader *r)
{
    struct sti_err err;

    for (struct assignment *assignment = r->assignments;
         assignment < r->assignments + r->assignment_count; assignment++) {
        const char *topic = assignment->partition->source->topic;
        int32_t count =
            assignment->step > 0 ? sti_consumer_topic_partitions(r->consumer, topic) : 0;

        for (; assignment->next_added < count && !consume_is_stopping(r->all);
             assignment->next_added += assignment->step) {
            if (assign(r, topic, assignment->next_added, STI_START_BEGINNING, &err) != STI_OK) {
                reader_warn_or_fail(r, topic, assignment->next_added, &err);
                break;
            }
        }
    }
    r->added_checked_us = cli_now_us();
}

/* Note whether a partition of a match is being read. Returns true if that is a change. */
static bool match_set(struct consume *c, const char *topic, int32_t partition, bool is_read)
{
    char key[PARTITION_KEY_SIZE];
    snprintf(key, sizeof key, "%s/%d", topic, partition);

    pthread_mutex_lock(&c->mu);
    bool was_read = json_object_get(c->matches, key) != NULL;
    if (is_read) {
        json_object_set_new(c->matches, key, json_true());
    } else {
        json_object_del(c->matches, key);
    }
    pthread_mutex_unlock(&c->mu);
    return was_read != is_read;
}

/* Start to read the partitions of a match that no reader has, from their beginning. */
static void assign_match(struct reader *r, const struct sti_admin_topic *topic)
{
    struct consume *c = r->all;
    struct sti_err err;

    for (int32_t p = 0; p < topic->partitions && !consume_is_stopping(c); p++) {
        if (!selection_has_partition(&c->selection, p) || !match_set(c, topic->name, p, true)) {
            continue;
        }

        /* After an error, the next listing tries again. */
        int rc = assign(r, topic->name, p, STI_START_BEGINNING, &err);
        if (rc != STI_OK) {
            (void)match_set(c, topic->name, p, false);
            if (rc != STI_E_UNKNOWN_TOPIC && rc != STI_E_UNKNOWN_PARTITION) {
                reader_warn_or_fail(r, topic->name, p, &err);
            }
            return;
        }
    }
}

/* List the topics, and read what is new among the matches of the patterns. */
static void assign_matches(struct reader *r)
{
    struct consume *c = r->all;
    struct sti_admin_topics *list = NULL;
    struct sti_err err;

    reader_output(r); /* the listing can wait */
    if (sti_admin_list_topics(c->cli->client, &list, &err) != STI_OK) {
        reader_warn_or_fail(r, NULL, -1, &err);
    }

    for (size_t i = 0; list != NULL && i < list->count; i++) {
        if (selection_is_match(&c->selection, list->topics[i].name)) {
            assign_match(r, &list->topics[i]);
        }
    }

    sti_admin_topics_free(list);
    r->listed_us = cli_now_us();
}

bool reader_drop_if_deleted(struct reader *r, int rc, const char *topic, int32_t partition)
{
    struct consume *c = r->all;

    bool is_deleted = rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_UNKNOWN_PARTITION;
    if (!is_deleted || topic == NULL || c->selection.common.group != NULL ||
        !selection_is_match(&c->selection, topic)) {
        return false;
    }

    cli_line(stderr, "warning: %s-%d: the topic was deleted", topic, partition);
    for (size_t i = 0; i < r->assignment_count; i++) {
        if (assignment_is(&r->assignments[i], topic, partition)) {
            assignment_finish(r, &r->assignments[i]);
        }
    }

    (void)match_set(c, topic, partition, false);
    (void)sti_consumer_unassign(r->consumer, topic, partition, NULL);
    return true;
}

/* False if --until-end leaves nothing to read. An offset past the end is passed on, so that the
 * server reports the error. */
static bool has_records(const struct selected_partition *p)
{
    return !p->source->until_end || p->start != p->source->ends[p->index];
}

/* Start to read a partition that was offline. */
static int assign_returned(struct reader *r, struct assignment *assignment, struct sti_err *err)
{
    struct consume *c = r->all;
    struct selected_partition *p = assignment->partition;

    /* Producers may have found the new leader first, and their records are new too. */
    struct sti_assigned from = c->selection.from;
    if (from.offset == STI_START_END) {
        from.timestamp_ms = c->began_ms;
    }

    int rc = selection_locate(&c->selection, &from, p, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (!has_records(p)) {
        assignment_finish(r, assignment);
        return STI_OK;
    }

    rc = assign(r, p->source->topic, p->index, p->start, err);
    if (rc == STI_OK) {
        assignment->state = ASSIGNMENT_READING;
        r->offline_count--;
    }
    return rc;
}

/* Name a partition that is still offline: at once, and again after each timeout. */
static void report_offline(struct reader *r)
{
    struct consume *c = r->all;
    uint64_t now = cli_now_us();

    const struct assignment *first = r->assignments;
    while (first->state != ASSIGNMENT_OFFLINE) {
        first++;
    }

    char more[48] = "";
    if (r->offline_count > 1) {
        snprintf(more, sizeof more, " (and %zu more)", r->offline_count - 1);
    }

    struct sti_err err;
    (void)sti_err_set(&err, STI_E_UNAVAILABLE,
                      "%.120s-%d%s has no leader that responds; see `streamit doctor`",
                      first->partition->source->topic, first->partition->index, more);

    if (r->offline_warned_us == 0) {
        cli_line(stderr, "warning: %s. Reading the other partitions meanwhile", err.msg);
        r->offline_warned_us = now;
    } else if (now - r->offline_warned_us >= c->cli->timeout_ms * UINT64_C(1000)) {
        reader_warn_or_fail(r, NULL, -1, &err);
        r->offline_warned_us = now;
    }
}

/* Assign the offline partitions that have a leader now. */
static void check_offline(struct reader *r)
{
    struct sti_admin_description *d = NULL;
    struct sti_err err;
    int rc = STI_OK;

    reader_output(r); /* the lookups can wait */
    for (size_t i = 0; rc == STI_OK && i < r->assignment_count; i++) {
        const struct selected_partition *p = r->assignments[i].partition;
        if (r->assignments[i].state != ASSIGNMENT_OFFLINE) {
            continue;
        }

        /* The assignments of a topic follow each other, so one description serves them all. */
        if (d == NULL || strcmp(d->name, p->source->topic) != 0) {
            sti_admin_description_free(d);
            d = NULL;
            rc = sti_admin_describe_topic(r->all->cli->client, p->source->topic, &d, &err);
        }

        if (rc == STI_OK && ((size_t)p->index >= d->partition_count ||
                             !cli_partition_is_offline(&d->partitions[p->index]))) {
            rc = assign_returned(r, &r->assignments[i], &err);
        }
        if (reader_drop_if_deleted(r, rc, p->source->topic, p->index)) {
            rc = STI_OK;
        }
    }
    sti_admin_description_free(d);

    if (rc != STI_OK) {
        reader_warn_or_fail(r, NULL, -1, &err);
    } else if (r->offline_count > 0) {
        report_offline(r);
    }
    r->offline_checked_us = cli_now_us();
}

void reader_check_partitions(struct reader *r)
{
    uint64_t now = cli_now_us();
    bool lists = r->is_first && r->all->selection.pattern_count > 0;

    if (consume_follows(r->all) && now - r->added_checked_us > POLL_MS * UINT64_C(1000)) {
        assign_added(r);
    }
    if (consume_follows(r->all) && lists && now - r->listed_us > REFRESH_MS * UINT64_C(1000)) {
        assign_matches(r);
    }
    if (r->offline_count > 0 && now - r->offline_checked_us > OFFLINE_CHECK_US) {
        check_offline(r);
    }
}

void reader_take_partitions(struct reader *r, int32_t index, int32_t readers)
{
    struct consume *c = r->all;
    const struct selection *s = &c->selection;

    for (size_t i = (size_t)index; i < s->partition_count; i += (size_t)readers) {
        struct selected_partition *p = &s->partitions[i];
        struct assignment *assignment = &r->assignments[r->assignment_count++];

        assignment->partition = p;
        if (p->is_offline) {
            assignment->state = ASSIGNMENT_OFFLINE;
        } else {
            assignment->state = has_records(p) ? ASSIGNMENT_READING : ASSIGNMENT_FINISHED;
        }
        r->offline_count += assignment->state == ASSIGNMENT_OFFLINE;
        r->left += assignment->state != ASSIGNMENT_FINISHED;

        if (selection_is_match(s, p->source->topic)) {
            (void)match_set(c, p->source->topic, p->index, true);
        } else if (s->range_count == 0 && p->index < readers) {
            /* The first partitions of a topic have different readers, which take turns. */
            int32_t count = p->source->partition_count;
            assignment->step = MIN(readers, count);
            assignment->next_added = count + p->index;
        }
    }
}
