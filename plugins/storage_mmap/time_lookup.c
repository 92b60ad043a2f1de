/* time_lookup.c -- finds the first offset at or after a timestamp. */
#include <inttypes.h>

#include "view.h"

/* True if a time entry matches the batch that it points to. *pos is that batch's position. */
static bool time_entry_is_valid(struct sti_storage_partition *part, struct seglog_view *view,
                                const struct sti_time_entry *entry, uint32_t *pos,
                                struct sti_batch_header *header)
{
    int64_t offset = view->base_offset + entry->rel_offset;
    if (entry->timestamp < 0 || offset >= view->end_offset) {
        return false;
    }

    if (seglog_view_locate(part, view, offset, pos, header, NULL) != STI_OK) {
        return false;
    }
    return sti_batch_last_offset(header) == offset && header->max_timestamp == entry->timestamp;
}

/* The position at which to start the search for `timestamp`: that of the last older time entry.
 * Many batches can lie between two time entries if their timestamps do not increase. The search
 * then starts at the last offset index entry before the next time entry. That index entry was
 * written without a time entry, so all batches up to it are older too. That holds only if this
 * process wrote both indexes: they are never synced, so a power failure can leave two versions that
 * do not belong together. */
static uint32_t time_start(struct sti_storage_partition *part, struct seglog_view *view,
                           int64_t timestamp)
{
    struct seglog_time_range range;
    struct sti_batch_header header = {0};
    struct seglog_walk walk;
    uint32_t pos = 0;
    uint32_t at = 0;

    seglog_time_find(part, view->base_offset, view->serial, timestamp, &range);
    if (!time_entry_is_valid(part, view, &range.older, &pos, &header)) {
        return 0;
    }

    if (view->unscanned || !time_entry_is_valid(part, view, &range.reached, &at, &header)) {
        return pos;
    }
    if (header.base_offset <= view->base_offset) {
        return pos;
    }

    seglog_walk_init(&walk, view->file->log_fd, view->size, SEGLOG_MAY_WAIT);
    struct seglog_time_range again;
    int rc = seglog_view_index_start(part, view, &walk, header.base_offset - 1, &at);

    /* The lookup may have rebuilt both indexes, with different entries. */
    seglog_time_find(part, view->base_offset, view->serial, timestamp, &again);

    bool unchanged = again.older.rel_offset == range.older.rel_offset &&
                     again.reached.rel_offset == range.reached.rel_offset;
    if (rc != STI_OK || !unchanged) {
        return pos;
    }
    return MAX(at, pos);
}

/* Find the first batch of the view's segment with a timestamp at or after `timestamp`. */
static int scan_time(struct sti_storage_partition *part, struct seglog_view *view,
                     int64_t timestamp, int64_t log_start, struct sti_batch_header *header,
                     struct sti_err *err)
{
    struct seglog_iter s;

    seglog_iter_init(&s, view, time_start(part, view, timestamp), view->size);
    for (;;) {
        int rc = seglog_iter_next(part, view, &s, INT64_MAX, header, err);
        if (rc != STI_OK) {
            /* STI_E_DATA_LOSS means that the rest of the segment is corrupted. */
            return rc == STI_E_END || rc == STI_E_DATA_LOSS ? STI_E_NOT_FOUND : rc;
        }
        if (header->max_timestamp >= timestamp && sti_batch_last_offset(header) >= log_start) {
            return STI_OK;
        }
        seglog_iter_advance(&s, header);
    }
}

struct candidate {
    int64_t base_offset, log_start, newest;
};

/* Find the first segment whose base offset is above `after`. A subscript would not survive a
 * concurrent trim.
 * @return false if there is none */
static bool next_segment(struct sti_storage_partition *part, int64_t after, struct candidate *out)
{
    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, after);
    if (part->segs[i]->base_offset <= after) {
        i++;
    }

    bool found = i < part->seg_count && part->written_end > part->log_start;
    if (found) {
        const struct seglog_segment *seg = part->segs[i];
        bool active = i + 1 == part->seg_count;
        *out =
            (struct candidate){.base_offset = seg->base_offset,
                               .log_start = part->log_start,
                               .newest = active ? part->index.max_timestamp : seg->max_timestamp};
    }
    pthread_mutex_unlock(&part->mu);
    return found;
}

int seglog_offset_for_time(struct sti_storage_partition *part, int64_t timestamp_ms,
                           int64_t *offset, int64_t *found_ms, struct sti_err *err)
{
    struct candidate seg;

    /* Timestamps need not increase along the log, so the segments cannot be bisected. */
    *offset = *found_ms = -1;
    for (int64_t after = -1; next_segment(part, after, &seg); after = seg.base_offset) {
        if (seg.newest < timestamp_ms) {
            continue;
        }

        struct seglog_view view;
        struct sti_batch_header header;
        int64_t at = MAX(seg.base_offset, seg.log_start);

        int rc = seglog_view_open(part, at, SEGLOG_MAY_WAIT, &view, err);
        if (rc == STI_OK && view.size > 0) {
            rc = scan_time(part, &view, timestamp_ms, seg.log_start, &header, err);
        } else if (rc == STI_OK) {
            rc = STI_E_NOT_FOUND;
        }

        seglog_file_unref(view.file);
        if (rc == STI_OK) {
            *offset = MAX(header.base_offset, seg.log_start);
            *found_ms = header.max_timestamp;
            return STI_OK;
        }

        /* After a concurrent trim, the search goes on in the next segment. */
        if (rc != STI_E_NOT_FOUND && rc != STI_E_OFFSET_OUT_OF_RANGE) {
            return rc;
        }
    }

    return sti_err_set(err, STI_E_NOT_FOUND, "%s: all batches are older than %" PRId64, part->name,
                       timestamp_ms);
}
