/* cleaner_checkpoint.c -- stores how far the log of this replica has been compacted.
 *
 * The checkpoint is the blob `compaction-point` (FORMAT.md). It is written after the log has
 * changed, so a crash only causes a part of the log to be compacted again.
 *
 * Other replicas rely on its field `end`: they remove tombstones below that offset. Code that
 * truncates the log below `end`, or restores older records there, must lower `end` first.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "broker/partition/internal.h"

enum { TEXT_MAX = 128, LINES_MIN = 4, LINES_MAX = 7 };

static const char file[] = BROKER_BLOB_COMPACTED;

/* Parse the checkpoint. The lines after the fourth are optional. Returns false if it is invalid. */
static bool parse(const char *text, struct broker_compacted *out)
{
    int64_t numbers[LINES_MAX] = {-1};
    for (int i = 0; i < LINES_MIN || (i < LINES_MAX && *text != '\0'); i++) {
        char *end;
        numbers[i] = strtoll(text, &end, 10);
        if (end == text || *end != '\n' || numbers[i] < 0) {
            return false;
        }
        text = end + 1;
    }

    *out = (struct broker_compacted){.end = numbers[1],
                                     .changed_end = numbers[2],
                                     .horizon_ms = numbers[3],
                                     .purged_end = numbers[4],
                                     .tombstone_end = numbers[5],
                                     .tombstone_ms = numbers[6],
                                     .known = true};
    return numbers[0] == 0; /* the version of the format */
}

void broker_compacted_load(struct broker_log *log)
{
    struct broker_partition *part = log->part;
    struct broker_compacted found;
    void *data = NULL;
    size_t len = 0;
    char text[TEXT_MAX] = "";
    const struct sti_storage *vt = log->vt;

    if (broker_partition_snapshot(part).compacted.known ||
        (vt->iface.caps & STI_STORAGE_BLOBS) == 0) {
        return;
    }

    int rc = vt->blob_get(log->store, file, &data, &len, NULL);
    if (rc == STI_OK && len < sizeof text) {
        memcpy(text, data, len);
    }

    free(data);
    if (rc != STI_OK && rc != STI_E_NOT_FOUND) {
        return; /* the next call tries again */
    }

    /* Without a valid checkpoint, the log is compacted again from its start. */
    if (!parse(text, &found)) {
        found = (struct broker_compacted){.known = true};
    }

    /* Another thread may have loaded and advanced the checkpoint meanwhile. */
    pthread_mutex_lock(&part->mu);
    if (!part->compaction.progress.known) {
        found.truncations = part->compaction.progress.truncations;
        part->compaction.progress = found;
    }
    pthread_mutex_unlock(&part->mu);
}

int64_t broker_compacted_empty_end(const struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker_compacted *progress = &part->compaction.progress;

    if (!progress->known && broker_has_blobs(part)) {
        return -1;
    }
    return MAX(progress->changed_end, part->compaction.copied_end);
}

int broker_compacted_save(struct broker_partition *part, const struct broker_compacted *progress,
                          struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    char text[TEXT_MAX];
    int len =
        snprintf(text, sizeof text, "0\n%" PRId64 "\n%" PRId64 "\n%" PRId64 "\n%" PRId64 "\n",
                 progress->end, progress->changed_end, progress->horizon_ms, progress->purged_end);
    if (progress->tombstone_end > 0) {
        len += snprintf(text + len, sizeof text - (size_t)len, "%" PRId64 "\n%" PRId64 "\n",
                        progress->tombstone_end, progress->tombstone_ms);
    }

    if (broker_has_blobs(part)) {
        int rc = part->log->vt->blob_put(part->log->store, file, text, (size_t)len, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* Other replicas rely on the checkpoint, so it is shown only after it is stored. */
    pthread_mutex_lock(&part->mu);
    part->compaction.progress = *progress;
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

int broker_compacted_truncate(struct broker_partition *part, int64_t offset, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);

    broker_compacted_load(part->log);

    pthread_mutex_lock(&part->mu);
    part->compaction.progress.truncations++; /* this cancels a running compaction */
    struct broker_compacted progress = part->compaction.progress;
    pthread_mutex_unlock(&part->mu);

    /* The stored checkpoint may lie above `offset`, and would stay there. */
    if (!progress.known && broker_has_blobs(part)) {
        return sti_err_set(err, STI_E_IO, "%.80s-%d: cannot read the checkpoint %s", part->topic,
                           part->index, file);
    }
    if (progress.end <= offset) {
        return STI_OK;
    }

    progress.end = offset;
    progress.tombstone_end = MIN(progress.tombstone_end, offset);
    return broker_compacted_save(part, &progress, err);
}

void broker_compacted_note_copies(struct broker_partition *part, const struct broker_batch *batches)
{
    int64_t end = 0;
    for (const struct broker_batch *batch = batches; batch != NULL; batch = batch->next) {
        if (batch->header.record_count == 0) {
            end = batch->entry.last_offset + 1;
        }
    }

    if (end == 0) {
        return;
    }

    broker_compacted_load(part->log);
    struct broker_compacted progress = broker_partition_snapshot(part).compacted;
    if (progress.known && progress.changed_end < end) {
        progress.changed_end = end;
        (void)broker_compacted_save(part, &progress, NULL); /* replication must go on without it */
    }
}

void broker_compacted_on_open(struct broker_partition *part, const struct sti_storage_state *state,
                              bool compacted)
{
    bool empty = state->written_end == state->log_start;

    /* While this follower was away, the leader may have removed tombstones that it has not seen. */
    part->compaction.unchecked = compacted && !part->leads && !(empty && part->electable);
    part->compaction.copied_end = compacted ? state->written_end : 0;
    part->compaction.opened_end = empty ? 0 : state->written_end;
}
