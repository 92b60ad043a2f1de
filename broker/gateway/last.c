/* last.c -- finds where the last N records of a partition begin, for STI_FOLLOW_COUNT_RECORDS.
 *
 * Markers, aborted records and compaction leave offsets without a record, so only reading can tell.
 * The position reads as usual, but read.c counts the records in place of delivering them.
 *
 *     ... |      third      | second | first | end of the log
 *
 * The first window has N offsets. While records are missing, the window before it is counted, which is
 * twice as wide. If that has too many, it is read again until the surplus is passed.
 */
#include "broker/gateway/internal.h"

static void position_jump(struct gateway_position *position, int64_t offset)
{
    position->offset = offset;
    position->last_epoch = -1;
    position->skipped_to = 0;
    position->must_read = true;
    position->was_at_end = false;
    position->search.count = 0;
}

static void search_end(struct gateway_position *position, int64_t offset)
{
    position_jump(position, offset);
    position->search = (struct gateway_search){0};
    gateway_position_found(position);
}

bool gateway_last_begin(struct gateway_position *position, int64_t log_start, int64_t end)
{
    if ((position->subscription->flags & STI_FOLLOW_COUNT_RECORDS) == 0 ||
        position->offset <= log_start || position->offset == end) {
        return false;
    }

    position->search = (struct gateway_search){.log_start = log_start,
                                               .from = position->offset,
                                               .to = end,
                                               .wanted = end - position->offset};
    return true;
}

bool gateway_last_has_counted(const struct gateway_position *position)
{
    const struct gateway_search *search = &position->search;

    return gateway_is_searching(position) &&
           (position->offset >= search->to ||
            (search->surplus > 0 && search->count == search->surplus));
}

bool gateway_last_count_batch(struct gateway_position *position,
                              const struct sti_batch_header *header)
{
    struct gateway_search *search = &position->search;

    if (header->base_offset < position->offset || sti_batch_last_offset(header) >= search->to ||
        (search->surplus > 0 && search->count + header->record_count > search->surplus)) {
        return false;
    }
    search->count += header->record_count;
    return true;
}

void gateway_last_count_record(struct gateway_position *position, int64_t offset)
{
    position->search.count += offset < position->search.to;
    position->offset = offset + 1;
}

bool gateway_last_continue(struct gateway_position *position, const struct forward_result *result)
{
    struct gateway_search *search = &position->search;

    /* If records of the window are deleted meanwhile, its count is wrong. */
    search->log_start = MAX(search->log_start, result->start);
    if (search->from < search->log_start) {
        search->from = search->log_start;
        search->surplus = 0;
        position_jump(position, search->from);
        return true;
    }

    /* After an unclean election, the log may end before the window does. */
    if (!gateway_last_has_counted(position) &&
        (result->end < 0 || position->offset < result->end)) {
        return false;
    }

    if (search->surplus > 0) {
        search_end(position, MIN(position->offset, search->to));
    } else if (search->count > search->wanted) {
        search->surplus = search->count - search->wanted;
        position_jump(position, search->from);
    } else if (search->count == search->wanted || search->from == search->log_start) {
        search_end(position, search->from);
    } else {
        int64_t width = search->to - search->from, left = search->from - search->log_start;
        search->wanted -= search->count;
        search->to = search->from;
        search->from -= width > left / 2 ? left : 2 * width;
        position_jump(position, search->from);
    }
    return true;
}
