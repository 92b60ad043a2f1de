/* replay.c -- a new coordinator replays its partition of an internal topic before it serves.
 *
 * The replay starts when the high watermark has reached the end that the log had at the first
 * attempt. From then on, none of the records that earlier coordinators have written can be lost.
 * Only markers are appended meanwhile. Any client can keep sending those, so the replay does not
 * wait for them.
 *
 * One run of the cleaner removes the old records of a key, and a later run removes its tombstone. A
 * replay across both would restore the key, so no run begins during a replay.
 */
#include "broker/compaction/compaction.h"
#include "broker/coordinator/state_topic.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum { READ_BYTES = 1 << 20 };

struct broker_partition *state_topic_led(const struct state_topic *state_topic, int32_t index,
                                         int32_t *epoch)
{
    struct broker_partition *part = NULL;
    struct sti_err err;

    *epoch = -1;
    if (broker_lookup(state_topic->broker, state_topic->name, broker_any_topic_id, index, &part,
                      &err) != STI_OK) {
        return NULL;
    }

    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    *epoch = snapshot.leader_epoch;

    if (snapshot.leads && snapshot.state == BROKER_PART_ONLINE) {
        return part;
    }

    broker_partition_unref(part);
    return NULL;
}

static void replay_end(struct broker_job *job)
{
    struct coordinator_replay *replay = STI_CONTAINER_OF(job, struct coordinator_replay, job);
    if (!replay->active) {
        job->status = STI_E_CANCELLED;
    } else if (job->status == STI_E_CANCELLED) {
        job->status = sti_err_set(&job->err, STI_E_UNAVAILABLE, "%s-%d is not open",
                                  job->part->topic, job->part->index);
    }

    broker_compaction_on_replay(replay->part, false);
    broker_job_finish(job, NULL);
    replay->part = NULL;
    replay->active = false;
    replay->done(replay, job->status, &job->err);
}

/* Apply the records of one batch. Unknown and malformed records are logged and skipped. */
static int replay_batch(struct coordinator_replay *replay, const uint8_t *data, size_t len,
                        struct sti_err *err)
{
    const struct broker_partition *part = replay->part;
    struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_batch_header header;
    struct sti_record record;

    int rc = sti_batch_check(&slice, 1, STI_CHECK_CRC, len, &header, err);
    if (rc == STI_OK) {
        rc = sti_batch_iter_init(&iter, data, len, STI_BATCH_INFLATED_MAX, err);
    }

    while (rc == STI_OK) {
        rc = sti_batch_iter_next(&iter, &record, err);
        if (rc != STI_OK) {
            break;
        }

        replay->records++;
        rc = replay->apply(replay, &header, &record, err);
        if (rc == STI_E_UNSUPPORTED || rc == STI_E_CORRUPT_BATCH) {
            replay->skipped++;
            sti_log(part->broker->host, STI_LOG_WARN, "internal_record_skipped", err->msg,
                    STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                    STI_F_INT("offset", record.offset));
            rc = STI_OK;
        }
    }

    sti_batch_iter_fini(&iter);
    return rc == STI_E_END ? STI_OK : rc;
}

/* Apply the batches of the last read, if any. Then read on, or end at the end of the log. */
static void replay_step(struct broker_job *job)
{
    struct coordinator_replay *replay = STI_CONTAINER_OF(job, struct coordinator_replay, job);
    struct sti_err *err = &job->err;
    const uint8_t *data = job->slice.data;
    size_t len = job->read.slice_count > 0 ? (size_t)job->slice.len : 0, at = 0;
    int rc = replay->active ? STI_OK : STI_E_CANCELLED;

    while (rc == STI_OK && at < len) {
        struct sti_batch_header header;
        rc = sti_batch_header_decode(data + at, len - at, &header, err);
        if (rc == STI_OK && header.total_len > len - at) {
            rc = sti_err_set(err, STI_E_DATA_LOSS, "a batch ends early");
        }

        if (rc == STI_OK) {
            rc = replay_batch(replay, data + at, (size_t)header.total_len, err);
            at += (size_t)header.total_len;
            replay->offset = sti_batch_last_offset(&header) + 1;
        }
    }

    int64_t start = broker_local_start(job->part);
    replay->offset = MAX(replay->offset, start);
    if (broker_job_ok(job, rc, err) && replay->offset < replay->end) {
        broker_job_read(job, replay->offset, replay->end, READ_BYTES, replay_step);
    } else {
        replay_end(job);
    }
}

bool coordinator_replay_start(struct coordinator_replay *replay, struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(replay->strand);
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);

    replay->awaited =
        replay->waits ? MIN(replay->awaited, snapshot.written_end) : snapshot.written_end;
    replay->waits =
        !snapshot.high_known || snapshot.high_watermark < replay->awaited || replay->part != NULL;

    struct broker_log *log = replay->waits ? NULL : broker_log_get(part);
    if (log == NULL) {
        return false;
    }

    replay->job = (struct broker_job){.end = replay_end, .timer.strand = replay->strand};
    broker_job_init(&replay->job, log);
    broker_compaction_on_replay(part, true);
    replay->part = part;
    replay->active = true;
    replay->started_us = sti_now_us(part->broker->host);
    replay->records = replay->skipped = 0;
    replay->offset = 0;
    replay->end = snapshot.high_watermark;
    replay_step(&replay->job);
    return true;
}

void coordinator_replay_cancel(struct coordinator_replay *replay)
{
    replay->active = replay->waits = false;
}
