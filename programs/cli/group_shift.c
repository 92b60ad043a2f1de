/* group_shift.c -- moves a group by a number of offsets, or past its next record.
 *
 * The servers know only resets to a position. So the command makes a plan with the new offset of
 * each partition, and then resets the partitions one by one. Two dry runs of a reset, to the
 * beginning and to the end, give the range of each log. They also fail as the reset would, for
 * example if the group has members, before anything is changed.
 *
 * Unlike other resets, this one has a different effect when it is repeated. So a plan has an id,
 * which is a checksum of its offsets. A dry run prints it, and --expect refuses any other plan.
 */
#include "group_shift.h"

#include <stdlib.h>
#include <string.h>

#include "decoder.h"
#include "lib/base/escape.h"
#include "lib/base/xalloc.h"
#include "preview.h"
#include "streamit/minmax.h"
#include "streamit/queues.h"

enum { POLL_MS = 50, EXCERPT_SIZE = 400 };

struct move {
    const char *topic; /* borrowed from the group's description, or from the options */
    int32_t partition;
    int64_t start, end; /* of the log */
    int64_t old;        /* -1: nothing is committed, and the partition stays as it is */
    int64_t offset;
    const char *limit; /* "beginning" or "end" if that has shortened the move; or NULL */
};

struct plan {
    struct cli *cli;
    const struct cli_shift *shift;
    struct sti_admin_group_description *group;
    struct move *moves;
    size_t count;
    char id[9];

    /* With --skip. The record is borrowed from the consumer. */
    struct sti_consumer *consumer;
    const struct sti_record *record;
    struct cli_decoder decoder;
};

/* ---- making the plan ---- */

/* @return the partition's `committed`, or -1 */
static int64_t offset_in(const struct sti_admin_group_description *group, const char *topic,
                         int32_t partition)
{
    for (size_t i = 0; i < group->offset_count; i++) {
        const struct sti_admin_group_offset *row = &group->offsets[i];
        if (row->partition == partition && strcmp(row->topic, topic) == 0) {
            return row->committed;
        }
    }
    return -1;
}

/* Add the selected partitions of a topic, each with its range and its old offset. */
static int topic_add(struct plan *plan, const char *topic, struct sti_err *err)
{
    struct sti_client *client = plan->cli->client;
    struct sti_admin_group_description *starts = NULL, *ends = NULL;
    struct sti_assigned to = {.topic = topic,
                              .partition = plan->shift->partition,
                              .offset = STI_START_BEGINNING,
                              .timestamp_ms = -1};

    int rc = sti_admin_reset_offsets(client, plan->shift->group, &to, true, &starts, err);
    if (rc == STI_OK) {
        to.offset = STI_START_END;
        rc = sti_admin_reset_offsets(client, plan->shift->group, &to, true, &ends, err);
    }

    if (rc == STI_OK) {
        size_t room = plan->count + starts->offset_count + 1;
        plan->moves = xrealloc(plan->moves, room * sizeof *plan->moves);
    }
    for (size_t i = 0; rc == STI_OK && i < starts->offset_count; i++) {
        int32_t partition = starts->offsets[i].partition;
        plan->moves[plan->count++] = (struct move){.topic = topic,
                                                   .partition = partition,
                                                   .start = starts->offsets[i].committed,
                                                   .end = offset_in(ends, topic, partition),
                                                   .old = offset_in(plan->group, topic, partition),
                                                   .offset = -1};
    }

    sti_admin_group_description_free(starts);
    sti_admin_group_description_free(ends);
    return rc;
}

static int moves_find(struct plan *plan, struct sti_err *err)
{
    if (plan->shift->topic != NULL) {
        return topic_add(plan, plan->shift->topic, err);
    }

    const char *last_topic = ""; /* the offsets are sorted by topic */
    int rc = STI_OK;
    for (size_t i = 0; rc == STI_OK && i < plan->group->offset_count; i++) {
        const struct sti_admin_group_offset *row = &plan->group->offsets[i];
        if (row->committed >= 0 && strcmp(row->topic, last_topic) != 0) {
            last_topic = row->topic;
            rc = topic_add(plan, row->topic, err);
        }
    }
    return rc;
}

/* The comparisons use differences, because the sum could overflow. */
static void move_by(struct move *move, int64_t by)
{
    if (by < move->start - move->old) {
        move->offset = move->start;
        move->limit = "beginning";
    } else if (by > move->end - move->old) {
        move->offset = move->end;
        move->limit = "end";
    } else {
        move->offset = move->old + by;
    }
}

/* Read the first committed record from `from` on. Compaction leaves gaps, and transactions leave
 * markers and aborted records, so it may have a later offset. */
static int record_read(struct plan *plan, const struct sti_assigned *from, struct sti_err *err)
{
    struct sti_client *client = plan->cli->client;
    struct sti_consumer_config config;
    int64_t position = from->offset, end;

    sti_consumer_config_init(&config);
    config.timeout_ms = plan->cli->timeout_ms;
    config.prefetch_bytes = config.fetch_bytes;

    int rc = sti_admin_list_stable_offset(client, from->topic, from->partition, STI_START_END, &end,
                                          err);
    if (rc == STI_OK && position < end) {
        rc = sti_consumer_new(&plan->consumer, client, &config, from, 1, err);
    }

    /* The position moves past markers without a result of the poll. */
    while (rc == STI_OK && position < end) {
        struct sti_records records;
        rc = sti_consumer_poll(plan->consumer, POLL_MS, &records, err);
        if (rc == STI_OK) {
            plan->record = records.records;
            return STI_OK;
        }
        if (rc == STI_E_WOULD_BLOCK) {
            rc =
                sti_consumer_position(plan->consumer, from->topic, from->partition, &position, err);
        }
    }

    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "cannot read the record to skip");
    }
    return sti_err_set(err, STI_E_NOT_FOUND,
                       "%.100s-%d has no committed record from offset %lld on: nothing to skip",
                       from->topic, from->partition, (long long)from->offset);
}

static int move_past_record(struct plan *plan, struct move *move, struct sti_err *err)
{
    /* The next records of the other partitions are probably good ones. */
    if (plan->count > 1) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "--skip skips one record, but %zu partitions are selected: name the "
                           "one with --topic and --partition",
                           plan->count);
    }

    const struct sti_assigned from = {.topic = move->topic,
                                      .partition = move->partition,
                                      .offset = MAX(move->old, move->start),
                                      .timestamp_ms = -1};
    int rc = record_read(plan, &from, err);
    if (rc == STI_OK) {
        move->offset = plan->record->offset + 1;
    }
    return rc;
}

static void id_compute(struct plan *plan)
{
    struct buffer text = {0};

    cli_buffer_add(&text, plan->shift->group, strlen(plan->shift->group) + 1);
    for (const struct move *move = plan->moves; move < plan->moves + plan->count; move++) {
        const int64_t numbers[] = {move->partition, move->old, move->offset};
        cli_buffer_add(&text, move->topic, strlen(move->topic) + 1);
        cli_buffer_add(&text, numbers, sizeof numbers);
    }

    (void)snprintf(plan->id, sizeof plan->id, "%08x", sti_murmur2(text.data, text.len));
    free(text.data);
}

static int plan_make(struct plan *plan, struct sti_err *err)
{
    const struct cli_shift *shift = plan->shift;
    size_t committed = 0;

    int rc = sti_admin_describe_group(plan->cli->client, shift->group, &plan->group, err);
    if (rc == STI_OK) {
        rc = moves_find(plan, err);
    }

    for (size_t i = 0; rc == STI_OK && i < plan->count; i++) {
        if (plan->moves[i].old < 0) {
            continue;
        }

        committed++;
        if (shift->skips) {
            rc = move_past_record(plan, &plan->moves[i], err);
        } else {
            move_by(&plan->moves[i], shift->by);
        }
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* Without a commit, only the consumers' own configuration says where they begin. */
    if (committed == 0) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "group %.60s has no committed offset in %.80s%s; set one with --to",
                           shift->group, shift->topic != NULL ? shift->topic : "any topic",
                           shift->partition >= 0 ? " for this partition" : "");
    }

    id_compute(plan);
    if (shift->expect != NULL && strcmp(shift->expect, plan->id) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "the offsets are not those of the dry run that printed --expect %.20s; "
                           "nothing was changed. Repeat the dry run",
                           shift->expect);
    }
    return STI_OK;
}

/* ---- printing ---- */

/* The offsets from here to the new one are skipped. Those before the log's start are gone. */
static int64_t skipped_from(const struct move *move)
{
    return MAX(move->old, move->start);
}

/* The offsets from the new one to here are read again. */
static int64_t repeated_end(const struct move *move)
{
    return MIN(move->old, move->end);
}

static void part_print(struct serde_reader *reader, enum expression_subject which)
{
    const struct serde_part *part = serde_reader_part(reader, which);
    char text[EXCERPT_SIZE] = "null";
    size_t shown = 0;

    if (part->data != NULL) {
        shown = escape_text(text, sizeof text, part->data, part->len);
    }
    printf("  %s %s%s\n", which == SUBJECT_KEY ? "key:  " : "value:", text,
           shown < part->len ? " ..." : "");
}

static void move_print(struct plan *plan, const struct move *move)
{
    if (move->old < 0) {
        cli_line(stdout, "%s-%d: unchanged, because it has no committed offset", move->topic,
                 move->partition);
        return;
    }

    bool is_forward = move->offset > move->old;
    long long first = is_forward ? skipped_from(move) : move->offset;
    long long last = (is_forward ? move->offset : repeated_end(move)) - 1;
    const char *verb = is_forward ? "skipping" : "repeating";

    char effect[96] = "", limit[48] = "";
    if (plan->record != NULL) {
        (void)snprintf(effect, sizeof effect, ", skipping the record at offset %lld", last);
    } else if (first == last) {
        (void)snprintf(effect, sizeof effect, ", %s offset %lld", verb, first);
    } else if (first < last) {
        (void)snprintf(effect, sizeof effect, ", %s offsets %lld to %lld", verb, first, last);
    }
    if (move->limit != NULL) {
        (void)snprintf(limit, sizeof limit, "; limited to the %s of the log", move->limit);
    }

    cli_line(stdout, "%s-%d: %s at offset %lld (old offset %lld)%s%s", move->topic, move->partition,
             plan->shift->dry_run ? "would continue" : "continues", (long long)move->offset,
             (long long)move->old, effect, limit);
    if (plan->record != NULL) {
        struct serde_reader reader = cli_decoder_reader(&plan->decoder);
        serde_reader_set_topic(&reader, move->topic);
        serde_reader_start(&reader, plan->record);
        part_print(&reader, SUBJECT_KEY);
        part_print(&reader, SUBJECT_VALUE);
        serde_reader_fini(&reader);
    }
}

static json_t *move_json(const struct plan *plan, const struct move *move)
{
    if (move->old < 0) {
        return json_pack("{s:s,s:i,s:n,s:n}", "topic", move->topic, "partition", move->partition,
                         "offset", "old_offset");
    }

    json_t *record = NULL;
    if (plan->record != NULL) {
        record = json_pack("{s:I}", "offset", (json_int_t)plan->record->offset);
        cli_json_record(record, plan->record);
    }

    json_int_t skipped = MAX(0, move->offset - skipped_from(move));
    json_int_t repeated = MAX(0, repeated_end(move) - move->offset);
    return json_pack("{s:s,s:i,s:I,s:I,s:I,s:I,s:s*,s:o*}", "topic", move->topic, "partition",
                     move->partition, "offset", (json_int_t)move->offset, "old_offset",
                     (json_int_t)move->old, "skipped", skipped, "repeated", repeated, "limited_to",
                     move->limit, "record", record);
}

/* Print the first `count` moves. */
static void plan_print(struct plan *plan, size_t count)
{
    const struct cli_shift *shift = plan->shift;

    if (plan->cli->json) {
        json_t *rows = json_array();
        for (size_t i = 0; i < count; i++) {
            json_array_append_new(rows, move_json(plan, &plan->moves[i]));
        }
        cli_print_json(json_pack("{s:o,s:b,s:s,s:o}", "group", cli_json_name(shift->group),
                                 "dry_run", (int)shift->dry_run, "expect", plan->id, "partitions",
                                 rows));
    } else {
        for (size_t i = 0; i < count; i++) {
            move_print(plan, &plan->moves[i]);
        }
        if (shift->dry_run) {
            printf("to apply exactly this, replace --dry-run by --expect %s\n", plan->id);
        }
    }

    if (sti_admin_group_queue(plan->group) != NULL) {
        cli_line(stderr, "warning: a queue group delivers all records from the new offset on, also "
                         "those that it has finished");
    }
}

/* ---- applying the plan ---- */

/* Reading the record may have taken long, and the members of a plugin's group keep committing. */
static int plan_check(const struct plan *plan, struct sti_err *err)
{
    struct sti_admin_group_description *now = NULL;

    int rc = sti_admin_describe_group(plan->cli->client, plan->shift->group, &now, err);
    for (size_t i = 0; rc == STI_OK && i < plan->count; i++) {
        const struct move *move = &plan->moves[i];
        if (offset_in(now, move->topic, move->partition) != move->old) {
            rc = sti_err_set(err, STI_E_PRECONDITION,
                             "%.100s-%d: the group has moved in the meantime; nothing was changed",
                             move->topic, move->partition);
        }
    }

    sti_admin_group_description_free(now);
    return rc;
}

static int move_apply(const struct plan *plan, struct move *move, struct sti_err *err)
{
    struct sti_admin_group_description *after = NULL;
    const struct sti_assigned to = {.topic = move->topic,
                                    .partition = move->partition,
                                    .offset = move->offset,
                                    .timestamp_ms = -1};

    /* A reset would drop the metadata of the commit, and the finished records of a queue group. */
    if (move->offset == move->old) {
        return STI_OK;
    }

    int rc =
        sti_admin_reset_offsets(plan->cli->client, plan->shift->group, &to, false, &after, err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%.80s-%d, to offset %lld", move->topic, move->partition,
                            (long long)move->offset);
    }

    /* Retention may just have deleted that offset. The output has the one that was stored. */
    move->offset = offset_in(after, move->topic, move->partition);
    if (move->offset > to.offset) {
        move->start = move->offset;
        move->limit = "beginning";
    }

    sti_admin_group_description_free(after);
    return STI_OK;
}

/* @param done  out: the number of moves that were made, also after an error */
static int plan_apply(struct plan *plan, size_t *done, struct sti_err *err)
{
    int rc = plan_check(plan, err);

    /* Half a shift cannot be completed by repeating it, so the first interrupt lets it finish. */
    cli_enable_graceful_stop();
    for (*done = 0; rc == STI_OK && *done < plan->count;) {
        rc = move_apply(plan, &plan->moves[*done], err);
        *done += rc == STI_OK;
    }
    return rc;
}

/* Show, or ask about, the failed jobs that a queue group forgets. The moves show all else. */
static int plan_preview(const struct plan *plan, struct sti_err *err)
{
    const struct cli_shift *shift = plan->shift;
    if (sti_admin_group_queue(plan->group) == NULL || (shift->yes && !shift->dry_run)) {
        return STI_OK;
    }

    json_t *losses = shift->dry_run ? json_array() : NULL;
    int rc = STI_OK;
    for (size_t i = 0; rc == STI_OK && i < plan->count; i++) {
        const struct move *move = &plan->moves[i];
        const struct sti_assigned to = {.topic = move->topic,
                                        .partition = move->partition,
                                        .offset = move->offset,
                                        .timestamp_ms = -1};
        if (move->offset != move->old) {
            rc = cli_preview_reset(plan->cli, shift->group, &to, losses, err);
        }
    }

    json_decref(losses);
    return rc;
}

int cli_group_shift(struct cli *cli, const struct cli_shift *shift)
{
    struct plan plan = {.cli = cli, .shift = shift};
    struct sti_err err;

    int status = shift->skips && !cli->json ? cli_decoder_open(cli, &plan.decoder) : CLI_OK;
    if (status == CLI_OK) {
        int rc = plan_make(&plan, &err);
        if (rc == STI_OK) {
            rc = plan_preview(&plan, &err);
        }

        size_t done = rc == STI_OK ? plan.count : 0;
        if (rc == STI_OK && !shift->dry_run) {
            rc = plan_apply(&plan, &done, &err);
        }

        if (done > 0) {
            plan_print(&plan, done);
        }
        status = rc == STI_OK ? CLI_OK : cli_error(rc, &err);
    }

    cli_decoder_close(&plan.decoder);
    sti_consumer_close(plan.consumer);
    sti_admin_group_description_free(plan.group);
    free(plan.moves);
    return status;
}
