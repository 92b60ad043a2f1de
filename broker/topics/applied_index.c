/* applied_index.c -- which of the committed changes this node has carried out on its own files.
 *
 * When the files of a partition are missing after a start, either the node had died before it
 * created them, and creates them now, or they are lost, and nothing may be created in their place.
 * When a topic was deleted, some of its files may be left. Only this node can know, so it keeps a
 * note: all commands up to an index are carried out, but for a few partitions and topics that it
 * names. Every partition knows the command that added it, and every deleted topic the one that
 * deleted it.
 *
 * The note is written by one task for all changes that wait for it. Whoever has created a topic is
 * answered after that: from then on a missing partition is a loss. A deletion waits for no note,
 * since deleting files twice does no harm.
 *
 * Failure. If the note cannot be written, callers are answered all the same, and it is tried again.
 * Until then the next start would create a partition that has been lost meanwhile.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/topics/admin.h"
#include "streamit/fault.h"
#include "streamit/internal/cluster.pb-c.h"

enum { RETRY_MS = 10000 /* after a note that could not be written */ };

static const char note_name[] = "done";

/* ---- after a start ------------------------------------------------------------------------- */

int brk_applied_index_load(struct broker *broker, struct sti_err *err)
{
    void *data = NULL;
    size_t len = 0;
    int rc = sti_metadata_of(&broker->metadata)
                 ->note_get(broker->metadata.self, note_name, &data, &len, err);
    if (rc != STI_OK && rc != STI_E_NOT_FOUND) {
        return rc;
    }
    broker->topics->done = streamit__internal__done__unpack(NULL, len, data);
    free(data);
    return broker->topics->done != NULL
               ? STI_OK
               : sti_err_set(err, STI_E_DATA_LOSS, "the stored metadata \"%s\" is corrupted",
                             note_name);
}

void brk_applied_index_unload(struct broker *broker)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    Streamit__Internal__Done *done = broker->topics->done;
    if (done->index > broker->catalog->image->index) {
        brk_applied_index_schedule(
            broker); /* the metadata has lost its end, and gives its indexes again */
    }
    streamit__internal__done__free_unpacked(done, NULL);
    broker->topics->done = NULL;
}

bool brk_was_applied(const struct broker *broker, uint64_t index, const uint8_t id[16],
                     int32_t partition)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const Streamit__Internal__Done *done = broker->topics->done;
    bool current = done != NULL && index <= done->index;
    for (size_t i = 0; current && i < done->n_undone; i++) {
        const Streamit__Internal__Undone *row = done->undone[i];
        current = row->partition != partition || row->topic_id.len != 16 ||
                  memcmp(row->topic_id.data, id, 16) != 0;
    }
    return current;
}

/* ---- what is left to do -------------------------------------------------------------------- */

void brk_applied_index_track(struct brk_topic *topic)
{
    STI_ASSERT_LOCKED(&topic->broker->admin_mu);
    struct brk_topics *topics = topic->broker->topics;
    topic->noted = false;
    if (!topic->undone) {
        atomic_fetch_add_explicit(&topic->refs, 1, memory_order_relaxed);
        topic->undone = true;
        topic->undone_next = topics->undone;
        topics->undone = topic;
    }
}

/* @param partition  -1: the deletion of the topic */
static bool is_unfinished(const struct brk_topic *topic, int32_t partition)
{
    const struct brk_partition *part = partition < 0 ? NULL : topic->partitions[partition];
    return topic->deleted ? partition < 0 && topic->removal != BRK_REMOVED
                          : part != NULL && atomic_load(&part->create);
}

bool brk_is_being_deleted(const struct broker *broker, const char *name)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const struct brk_topic *topic = broker->topics->undone;
    while (topic != NULL && (!is_unfinished(topic, -1) || strcmp(topic->name, name) != 0)) {
        topic = topic->undone_next;
    }
    return topic != NULL;
}

/* The note as of now, malloc'ed. @return NULL: out of memory @locks admin_mu held */
static uint8_t *note_make(struct broker *broker, size_t *len)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    Streamit__Internal__Done done = STREAMIT__INTERNAL__DONE__INIT;
    size_t most = 0;
    for (struct brk_topic *t = broker->topics->undone; t != NULL; t = t->undone_next) {
        t->noted = t->pending == 0;
        most += (size_t)t->partition_count + 1;
    }
    done.index = broker->topics->index;
    done.undone = cat_alloc_rows(most, sizeof **done.undone);
    for (struct brk_topic *t = broker->topics->undone; done.undone != NULL && t != NULL;
         t = t->undone_next) {
        for (int32_t i = -1; i < t->partition_count; i++) {
            if (is_unfinished(t, i)) {
                Streamit__Internal__Undone *row = done.undone[done.n_undone++];
                streamit__internal__undone__init(row);
                row->topic_id = (ProtobufCBinaryData){.len = sizeof t->id, .data = t->id};
                row->partition = i;
            }
        }
    }
    uint8_t *data = done.undone == NULL ? NULL : cat_pack(&done.base, len);
    free(done.undone);
    return data;
}

/* ---- the note ------------------------------------------------------------------------------ */

void brk_applied_index_schedule(struct broker *broker)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    broker->topics->note_needed = true;
    brk_ticker_schedule(&broker->topics->note_ticker, sti_now_us(broker->host));
}

/* Answer who has waited for the note, and let go of topics of which nothing is left to do. */
static void note_ended(struct broker *broker)
{
    struct brk_change *waiting = NULL;
    pthread_mutex_lock(&broker->admin_mu);
    for (struct brk_topic **at = &broker->topics->undone; *at != NULL;) {
        struct brk_topic *topic = *at;
        bool left = !topic->noted;
        for (int32_t i = -1; !left && i < topic->partition_count; i++) {
            left = is_unfinished(topic, i);
        }
        if (topic->noted) {
            brk_changes_take(topic, &waiting);
        }
        if (left) {
            at = &topic->undone_next;
        } else {
            *at = topic->undone_next;
            topic->undone = false;
            brk_topic_unref(topic);
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);
    brk_changes_answer(waiting);
}

/* Write the note if one is wanted. @return false: that has failed */
static bool note_write(struct broker *broker)
{
    struct sti_err err;
    size_t len = 0;
    pthread_mutex_lock(&broker->admin_mu);
    bool wanted = broker->topics->note_needed;
    broker->topics->note_needed = false;
    uint8_t *data = wanted ? note_make(broker, &len) : NULL;
    pthread_mutex_unlock(&broker->admin_mu);
    if (!wanted) {
        return true;
    }
    STI_CRASH_POINT("topics.before_note");
    int rc = data == NULL ? sti_err_set(&err, STI_E_NO_MEMORY, "out of memory")
                          : sti_metadata_of(&broker->metadata)
                                ->note_put(broker->metadata.self, note_name, data, len, &err);
    free(data);
    STI_CRASH_POINT("topics.after_note");
    if (rc != STI_OK) {
        sti_log(broker->host, STI_LOG_WARN, "topic_note_failed", err.msg,
                STI_F_STR("code", sti_status_name(rc)));
        pthread_mutex_lock(&broker->admin_mu);
        broker->topics->note_needed = true;
        pthread_mutex_unlock(&broker->admin_mu);
    }
    note_ended(broker);
    return rc == STI_OK;
}

uint64_t brk_applied_index_run(void *ctx)
{
    struct broker *broker = ctx;
    return note_write(broker) ? BRK_NEVER : sti_now_us(broker->host) + RETRY_MS * UINT64_C(1000);
}

void brk_applied_index_stop(struct broker *broker)
{
    pthread_mutex_lock(&broker->admin_mu);
    broker->topics->note_needed |= broker->topics->undone != NULL;
    pthread_mutex_unlock(&broker->admin_mu);
    (void)note_write(broker);
    streamit__internal__done__free_unpacked(broker->topics->done, NULL); /* never booted */
    broker->topics->done = NULL;
    while (broker->topics->undone != NULL) {
        struct brk_topic *topic = broker->topics->undone;
        broker->topics->undone = topic->undone_next;
        brk_topic_unref(topic);
    }
}
