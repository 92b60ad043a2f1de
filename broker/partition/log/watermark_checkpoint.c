/* watermark_checkpoint.c -- stores the high watermark and the epochs of each replica in a cluster.
 *
 * A follower learns the high watermark from its leader. If it is elected right after a restart, it
 * would have no watermark without this checkpoint. The stored partition epoch protects the files of
 * a replica: a cluster state that is older, for example from a backup, does not delete them
 * (topics/orphans.c).
 *
 * A watermark from before an accepted data loss is invalid afterwards. load_offsets in open.c
 * detects this by the stored epoch of the last batch.
 *
 * The checkpoint is one note of the metadata plugin. It is written a few seconds after a change,
 * and at shutdown. So a stored watermark is only a lower bound.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/common/note.h"
#include "broker/partition/internal.h"
#include "lib/base/buffer.h"
#include "streamit/internal/cluster.pb-c.h"

static const char note_name[] = "watermarks";

static bool is_valid(const Streamit__Internal__Marks *marks)
{
    if (marks == NULL) {
        return false;
    }

    for (size_t i = 0; i < marks->n_rows; i++) {
        if (marks->rows[i]->topic_id.len != 16) {
            return false;
        }
    }
    return true;
}

void broker_watermarks_load(struct broker *broker)
{
    struct broker_watermarks *all = &broker->partitions->checkpoint;
    struct sti_err err;

    if (!broker->clustered) {
        return; /* `scheduled` stays true, so no write is ever scheduled */
    }

    all->enabled = true;
    atomic_store(&all->scheduled, false);

    /* A stored watermark is only a lower bound, so the node can start without the note. */
    int rc;
    Streamit__Internal__Marks *marks =
        broker_note_load(broker, note_name, &streamit__internal__marks__descriptor, &rc, &err);
    if (!is_valid(marks)) {
        sti_log(broker->host, STI_LOG_WARN, "watermarks_lost",
                "the stored high watermarks cannot be read: replicas start without them",
                STI_F_STR("code", sti_status_name(rc == STI_OK ? STI_E_DATA_LOSS : rc)));
        streamit__internal__marks__free_unpacked(marks, NULL);
        return;
    }

    broker_note_sort(marks->rows, marks->n_rows);
    all->loaded = marks;
}

bool broker_watermarks_find(const struct broker *broker, const uint8_t id[16], int32_t partition,
                            struct broker_watermarks_entry *out)
{
    const Streamit__Internal__Marks *marks = broker->partitions->checkpoint.loaded;
    if (marks == NULL) {
        return false;
    }

    const Streamit__Internal__Mark *found =
        broker_note_find(marks->rows, marks->n_rows, id, partition);
    if (found == NULL) {
        return false;
    }

    *out = (struct broker_watermarks_entry){.high_watermark = found->high_watermark,
                                            .partition_epoch = found->partition_epoch,
                                            .last_epoch = found->last_epoch};
    return true;
}

void broker_watermarks_unload(struct broker *broker)
{
    streamit__internal__marks__free_unpacked(broker->partitions->checkpoint.loaded, NULL);
    broker->partitions->checkpoint.loaded = NULL;
}

struct mark {
    Streamit__Internal__Mark message;
    uint8_t id[16];
};

/* Append the struct mark of a partition to a buffer. */
static void mark_add(struct broker_partition *part, void *marks)
{
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    struct mark mark = {.message = STREAMIT__INTERNAL__MARK__INIT};

    memcpy(mark.id, part->topic_id, sizeof mark.id);
    mark.message.partition = part->index;
    mark.message.high_watermark = snapshot.high_watermark;
    mark.message.partition_epoch = snapshot.partition_epoch;
    mark.message.last_epoch = snapshot.last_epoch;
    buffer_put(marks, &mark, sizeof mark);
}

static int checkpoint_write(struct broker *broker, struct sti_err *err)
{
    Streamit__Internal__Marks note = STREAMIT__INTERNAL__MARKS__INIT;
    struct buffer marks = {0};
    size_t len = 0;

    broker_table_visit(broker, mark_add, &marks);
    if (marks.failed) {
        free(marks.data);
        return broker_note_save_and_free(broker, note_name, NULL, 0,
                                         err); /* reports the lack of memory */
    }

    /* The buffer moves while it grows, so the pointers into it are set only now. */
    size_t count = marks.len / sizeof(struct mark);
    note.rows = xcalloc(count, sizeof(void *));
    for (; note.n_rows < count; note.n_rows++) {
        struct mark *mark = (struct mark *)(void *)marks.data + note.n_rows;
        mark->message.topic_id = (ProtobufCBinaryData){.len = sizeof mark->id, .data = mark->id};
        note.rows[note.n_rows] = &mark->message;
    }

    uint8_t *data = catalog_pack(&note.base, &len);
    free(note.rows);
    free(marks.data);
    return broker_note_save_and_free(broker, note_name, data, len, err);
}

uint64_t broker_watermarks_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_watermarks *all = &broker->partitions->checkpoint;
    struct sti_err err;

    atomic_store(&all->scheduled, false); /* a change from now on schedules another write */
    int rc = checkpoint_write(broker, &err);
    if (rc != STI_OK && !all->failed) { /* log once; the next change retries */
        sti_log(broker->host, STI_LOG_WARN, "watermarks_not_noted", err.msg,
                STI_F_STR("code", sti_status_name(rc)));
    }

    all->failed = rc != STI_OK;
    return BROKER_NEVER;
}

void broker_watermarks_stop(struct broker *broker)
{
    struct broker_watermarks *all = &broker->partitions->checkpoint;

    broker_periodic_task_stop(&all->periodic_task);
    if (all->enabled && atomic_load(&all->scheduled)) {
        (void)broker_watermarks_run(broker);
    }
    broker_watermarks_unload(broker);
}
