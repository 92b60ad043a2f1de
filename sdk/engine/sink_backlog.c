/* sink_backlog.c -- reports the records that a sink loses when their topic is deleted.
 *
 * A deletion is an ordinary revocation, and the end of the log is unknown by then. So the backlog of
 * each partition is noted with each report. The coordinator can learn of the deletion before this
 * node does, so a revoked partition with a backlog is watched for a few seconds.
 */
#include "sink_private.h"
#include "streamit/alloc.h"
#include "streamit/minmax.h"

enum { WATCHED_S = 3 };

struct sink_backlog {
    struct sink_backlog *next;
    uint64_t until_us;
    int64_t first, end;
    int32_t index;
    uint8_t topic_id[16];
    char topic[];
};

void sti_sink_backlog_revoke(struct sink_entry *entry)
{
    const struct sti_sink_partition *part = &entry->part;
    struct sti_sink_private *own = part->sink->private_part;

    int64_t first = MAX(entry->backlog_first, part->deleted_end);
    if (first >= entry->backlog_end) {
        return;
    }

    size_t size = strlen(part->topic) + 1;
    struct sink_backlog *backlog = sti_xmalloc(sizeof *backlog + size);
    *backlog = (struct sink_backlog){.next = own->revoked,
                                     .until_us = part->sink->now_us + WATCHED_S * SINK_SECOND_US,
                                     .first = first,
                                     .end = entry->backlog_end,
                                     .index = part->index};
    memcpy(backlog->topic_id, part->topic_id, sizeof backlog->topic_id);
    memcpy(backlog->topic, part->topic, size);
    own->revoked = backlog;
}

static bool is_deleted(const struct sti_sink *sink, const struct sink_backlog *backlog)
{
    struct sti_gateway_topic_info info = {.struct_size = sizeof info};

    int rc = sink->gateway->find_topic(sink->gateway_self, backlog->topic, &info);
    return rc == STI_E_UNKNOWN_TOPIC ||
           (rc == STI_OK && memcmp(info.id, backlog->topic_id, sizeof info.id) != 0);
}

static void revoked_check(struct sti_sink *sink)
{
    for (struct sink_backlog **link = &sink->private_part->revoked; *link != NULL;) {
        struct sink_backlog *backlog = *link;
        bool is_lost = is_deleted(sink, backlog);

        if (is_lost) {
            struct sti_sink_partition part = {
                .sink = sink, .topic = backlog->topic, .index = backlog->index};
            sti_sink_report_lost(&part, backlog->first, (uint64_t)(backlog->end - backlog->first));
        }

        if (is_lost || sink->now_us >= backlog->until_us) {
            *link = backlog->next;
            free(backlog);
        } else {
            link = &backlog->next;
        }
    }
}

void sti_sink_backlogs_update(struct sti_sink *sink)
{
    for (struct sti_sink_partition *part = sink->partitions; part != NULL; part = part->next) {
        struct sink_entry *entry = SINK_OWNER(sink_entry, part, part);
        struct sti_gateway_assignment assignment = {.struct_size = sizeof assignment};

        sink->gateway->describe_partition(part->handle, &assignment);
        entry->backlog_first = MAX(assignment.committed, part->deleted_end);

        /* A lag of 0 can also mean that the end is unknown. */
        int64_t lag = sink->gateway->lag(part->handle);
        if (lag > 0) {
            entry->backlog_end = entry->backlog_first + lag;
        }
    }

    revoked_check(sink);
}

void sti_sink_backlogs_free(struct sti_sink *sink)
{
    for (struct sink_backlog *backlog = sink->private_part->revoked, *next; backlog != NULL;
         backlog = next) {
        next = backlog->next;
        free(backlog);
    }
}
