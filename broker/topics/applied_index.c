/* applied_index.c -- records which committed commands this node has carried out on its files.
 *
 * If the files of a partition are missing after a start, there are two cases. Either the node
 * crashed before it created them, and creates them now; or they are lost, and must not be replaced
 * by an empty log. A deleted topic may also have files left. To tell these cases apart, the node
 * keeps a note in the metadata plugin's local storage. The note says that all commands up to an
 * index are carried out, except for the partitions and topics that it lists. Each partition records
 * the command that added it, and each deleted topic the command that deleted it.
 *
 * One write of the note covers all waiting changes. A creation completes only after that write;
 * from then on, a missing partition counts as lost. A deletion does not wait for the note, because
 * deleting files twice is harmless.
 *
 * If the note cannot be written, the calls still complete, and the write is retried. Until it
 * succeeds, a restart would recreate a lost partition as an empty one.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/common/note.h"
#include "broker/topics/admin.h"
#include "streamit/fault.h"
#include "streamit/internal/cluster.pb-c.h"

enum { RETRY_MS = 10000 /* the delay after a failed write of the note */ };

static const char note_name[] = "done";

/* ---- after a start -------------------------------------------------------------------------- */

int broker_applied_index_load(struct broker *broker, struct sti_err *err)
{
    int rc;
    Streamit__Internal__Done *done =
        broker_note_load(broker, note_name, &streamit__internal__done__descriptor, &rc, err);
    if (done != NULL) {
        broker_note_sort(done->undone, done->n_undone);
    }

    broker->topics->stored_note = done;
    return rc;
}

void broker_applied_index_unload(struct broker *broker)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    Streamit__Internal__Done *done = broker->topics->stored_note;

    /* If the metadata has lost its newest commands, their indexes will be used again. */
    if (done->index > broker->catalog->image->index) {
        broker_applied_index_schedule(broker);
    }

    streamit__internal__done__free_unpacked(done, NULL);
    broker->topics->stored_note = NULL;
}

bool broker_was_noted(const struct broker *broker, uint64_t index)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const Streamit__Internal__Done *done = broker->topics->stored_note;
    return done != NULL && index <= done->index;
}

bool broker_was_applied(const struct broker *broker, uint64_t index, const uint8_t id[16],
                        int32_t partition)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const Streamit__Internal__Done *done = broker->topics->stored_note;
    return broker_was_noted(broker, index) &&
           broker_note_find(done->undone, done->n_undone, id, partition) == NULL;
}

/* ---- pending changes of files --------------------------------------------------------------- */

void broker_applied_index_track(struct broker_topic *topic)
{
    STI_ASSERT_LOCKED(&topic->broker->admin_mu);
    struct broker_topics *topics = topic->broker->topics;

    topic->noted = false;
    if (!topic->undone) {
        atomic_fetch_add_explicit(&topic->refs, 1, memory_order_relaxed);
        topic->undone = true;
        topic->undone_next = topics->undone;
        topics->undone = topic;
    }
}

/* True if a partition's files have yet to be created. With `partition` -1: true if the files of a
 * deleted topic are being removed. What a failure leaves is found by orphans.c. */
static bool is_unfinished(const struct broker_topic *topic, int32_t partition)
{
    if (partition < 0) {
        return topic->deleted && topic->pending > 0;
    }
    if (partition >= topic->partition_count) {
        return true; /* it is postponed */
    }

    return topic->partitions[partition] != NULL &&
           broker_partition_is_new(topic->partitions[partition]);
}

/* The number of partitions for which the note may need an entry. */
static int32_t committed_count(struct broker_topic *topic)
{
    return topic->deleted ? 0 : topic->partition_count + broker_local_of(topic)->postponed;
}

/* Encode the current note. The caller frees it. Returns NULL if out of memory.
 * @locks admin_mu held */
static uint8_t *note_make(struct broker *broker, size_t *len)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    Streamit__Internal__Done done = STREAMIT__INTERNAL__DONE__INIT;
    size_t most = 0;
    for (struct broker_topic *t = broker->topics->undone; t != NULL; t = t->undone_next) {
        t->noted = t->pending == 0;
        most += (size_t)committed_count(t) + 1;
    }

    done.index = broker->topics->index;
    done.undone = catalog_alloc_repeated(most, sizeof **done.undone);
    for (struct broker_topic *t = broker->topics->undone; done.undone != NULL && t != NULL;
         t = t->undone_next) {
        for (int32_t i = -1; i < committed_count(t); i++) {
            if (is_unfinished(t, i)) {
                Streamit__Internal__Undone *entry = done.undone[done.n_undone++];
                streamit__internal__undone__init(entry);
                entry->topic_id = (ProtobufCBinaryData){.len = sizeof t->id, .data = t->id};
                entry->partition = i;
            }
        }
    }

    uint8_t *data = done.undone == NULL ? NULL : catalog_pack(&done.base, len);
    free(done.undone);
    return data;
}

/* ---- the note ------------------------------------------------------------------------------- */

/* Respond to the calls that waited for the note, and release the topics that have nothing
 * pending. */
static void note_ended(struct broker *broker)
{
    struct broker_change *waiting = NULL;

    pthread_mutex_lock(&broker->admin_mu);
    for (struct broker_topic **at = &broker->topics->undone; *at != NULL;) {
        struct broker_topic *topic = *at;
        bool left = !topic->noted;
        for (int32_t i = -1; !left && i < committed_count(topic); i++) {
            left = is_unfinished(topic, i);
        }

        if (topic->noted) {
            broker_changes_take(topic, &waiting);
        }

        if (left) {
            at = &topic->undone_next;
        } else {
            *at = topic->undone_next;
            topic->undone = false;
            broker_topic_unref(topic);
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);
    broker_changes_respond(waiting);
}

/* Write the note if it is needed. Returns false if the write failed. */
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
    int rc = broker_note_save_and_free(broker, note_name, data, len, &err);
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

uint64_t broker_applied_index_run(void *ctx)
{
    struct broker *broker = ctx;
    return note_write(broker) ? BROKER_NEVER : sti_now_us(broker->host) + RETRY_MS * UINT64_C(1000);
}

void broker_applied_index_stop(struct broker *broker)
{
    pthread_mutex_lock(&broker->admin_mu);
    broker->topics->note_needed |= broker->topics->undone != NULL;
    pthread_mutex_unlock(&broker->admin_mu);

    (void)note_write(broker);
    streamit__internal__done__free_unpacked(broker->topics->stored_note,
                                            NULL); /* if never booted */
    broker->topics->stored_note = NULL;

    while (broker->topics->undone != NULL) {
        struct broker_topic *topic = broker->topics->undone;
        broker->topics->undone = topic->undone_next;
        broker_topic_unref(topic);
    }
}
