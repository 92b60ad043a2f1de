/* epoch_bump.c -- raises leader epochs at startup if records may have been lost.
 *
 * New records reuse the offsets of lost ones. A consumer that had read the lost records can detect
 * this only by the leader epoch (epochs.c). So the epochs are raised before the first append:
 *
 *   - for all partitions, after an unclean shutdown;
 *   - for partitions on storage that is not durable, at every start, because their logs are empty.
 *
 * One command of the metadata log does this. The node becomes ready without waiting for it, and
 * partitions are opened when the command has ended. In a cluster the registration of the node
 * raises the epochs instead. open.c raises the epochs of single topics.
 *
 * If the command fails, the partitions serve reads but no appends, and recovery/ retries it. The
 * command may use the space that the metadata log reserves for a full disk.
 *
 * A restored copy does not know which epochs the node has used since the backup, nor those of an
 * earlier restore. So its epochs jump by a large random amount. The host reports a copy only once,
 * and the note "restored" is not empty until the jump is done. cluster/membership.c decides about
 * the jump of a cluster.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

/* Topics in one command; with more, all epochs are raised. */
enum { IDS_MAX = 10000 };

enum {
    /* Several jumps stay below CATALOG_RECOVERED_EPOCHS, so that an older backup of the metadata
     * still fits the logs. */
    JUMP_SPREAD = 10000,
    JUMPING_EPOCH_MAX = 1 << 29 /* half of what tiering can store */
};

static const char note_name[] = "restored";

/* ---- restores -------------------------------------------------------------------------------- */

static void note_write(struct broker *broker, const char *text)
{
    struct sti_err err;

    int rc = sti_metadata_of(&broker->metadata)
                 ->note_put(broker->metadata.self, note_name, text, strlen(text), &err);
    if (rc != STI_OK) {
        sti_log(broker->host, STI_LOG_WARN, "restore_not_noted", err.msg,
                STI_F_STR("code", sti_status_name(rc)));
    }
}

void broker_restore_load(struct broker *broker)
{
    struct broker_epoch_bump *bump = &broker->partitions->epoch_bump;
    bool restored = broker->host->node->last_end == STI_END_COPIED;

    if (restored) {
        note_write(broker, "1");
    } else {
        struct sti_err err;
        void *data = NULL;
        size_t len = 0;

        /* A jump that was not needed does no harm. */
        int rc = sti_metadata_of(&broker->metadata)
                     ->note_get(broker->metadata.self, note_name, &data, &len, &err);
        restored = rc == STI_OK ? len > 0 : rc != STI_E_NOT_FOUND;
        free(data);
    }

    atomic_store(&bump->restored, restored);
    atomic_store(&bump->noted, restored);
}

bool broker_restore_is_pending(const struct broker *broker)
{
    return atomic_load(&broker->partitions->epoch_bump.restored);
}

int32_t broker_restore_jump(const struct broker *broker, const struct catalog_image *image)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    uint32_t random;

    /* On a file system without lasting inode numbers, every start looks like a restore. */
    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            if (topic->partitions[i].leader_epoch > JUMPING_EPOCH_MAX) {
                return 1;
            }
        }
    }

    broker->host->random(broker->host->ctx, &random, sizeof random);
    return BROKER_RESTORE_JUMP_MIN + (int32_t)(random % JUMP_SPREAD);
}

void broker_restore_end(struct broker *broker)
{
    atomic_store(&broker->partitions->epoch_bump.restored, false);
}

void broker_restore_save(struct broker *broker)
{
    struct broker_epoch_bump *bump = &broker->partitions->epoch_bump;

    if (!atomic_load(&bump->restored) && atomic_exchange(&bump->noted, false)) {
        note_write(broker, "");
    }
}

/* ---- the start of a standalone node ---------------------------------------------------------- */

/* True if the storage instance exists and is not durable. */
static bool instance_is_volatile(const struct broker *broker, const char *name)
{
    struct sti_binding binding;
    return broker_storage_bind(broker, name, &binding, NULL) == STI_OK &&
           !broker_is_durable(&binding);
}

/* True if the topic names such an instance, or a replica has not yet moved out of one. */
static bool is_volatile(struct broker *broker, const struct catalog_topic *topic)
{
    struct topic_config values;
    struct broker_location location;

    topic_config_of(broker->defaults, topic, &values);
    if (instance_is_volatile(broker, values.storage)) {
        return true;
    }

    for (int32_t i = 0; i < topic->partition_count; i++) {
        bool has_location = broker_location_get(broker, topic->id, i, &location);
        if (has_location && instance_is_volatile(broker, location.storage)) {
            return true;
        }
    }
    return false;
}

const uint8_t **broker_volatile_topics(struct broker *broker, const struct catalog_image *image,
                                       uint32_t *count)
{
    const uint8_t **ids = xcalloc(image->topic_count, sizeof *ids);
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    *count = 0;
    while ((topic = catalog_next(image, &at)) != NULL) {
        if (is_volatile(broker, topic)) {
            ids[(*count)++] = topic->id;
        }
    }
    return ids;
}

static void start_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker *broker = proposal->broker;
    struct broker_epoch_bump *bump = &broker->partitions->epoch_bump;

    pthread_mutex_lock(&bump->mu);
    bool first = !bump->tried;
    uint32_t topics = bump->topics;
    bool logged = strcmp(bump->err.msg, err->msg) == 0; /* the last attempt failed the same way */
    bump->tried = true;
    bump->running = false;
    bump->err = *err;
    pthread_mutex_unlock(&bump->mu);

    if (status == STI_OK && bump->all) {
        sti_log(broker->host, STI_LOG_INFO, "epochs_raised",
                "the node was killed, the machine restarted or the data folder copied: leader "
                "epochs were raised, so that consumers notice if records were lost",
                STI_F_UINT("topics", topics));
    } else if (status == STI_OK) {
        sti_log(broker->host, STI_LOG_INFO, "epochs_raised",
                "topics on storage that is not durable are empty: their leader epochs were "
                "raised",
                STI_F_UINT("topics", topics));
    } else if (!logged) {
        sti_log(broker->host, STI_LOG_ERROR, "epochs_not_raised", err->msg,
                STI_F_UINT("topics", topics), STI_F_STR("code", sti_status_name(status)));
    }

    /* This thread must not write the note, so recovery/ does. */
    bool ends_restore = status == STI_OK && broker_restore_is_pending(broker);
    if (ends_restore) {
        broker_restore_end(broker);
    }

    /* Partitions are opened even after a failure, because they can still serve reads. */
    if (first) {
        broker_open_queue_resume(broker);
    }
    if (status != STI_OK || ends_restore) {
        broker->partitions->callbacks->schedule_recovery(broker);
    }
}

/* Encode the command for the current topics.
 * @return NULL if *topics is 0, or if memory has run out */
static uint8_t *start_command(struct broker *broker, uint32_t *topics, size_t *len)
{
    uint32_t count = 0;
    uint8_t *command = NULL;
    const struct catalog_image *image = catalog_get(broker->catalog);

    const uint8_t **ids = NULL;
    if (!broker->partitions->epoch_bump.all) {
        ids = broker_volatile_topics(broker, image, &count);
    }

    /* Raise all epochs after an unclean shutdown, or if the list is too long for a command. */
    bool all = ids == NULL || count > IDS_MAX;
    *topics = all ? image->topic_count : count;
    if (*topics > 0 && broker_restore_is_pending(broker)) {
        command = catalog_encode_recovery_bump(NULL, 0, broker_restore_jump(broker, image), len);
    } else if (*topics > 0) {
        command = catalog_encode_epoch_bump(ids, all ? 0 : count, broker->host->node->node_id, len);
    }

    catalog_unref(image);
    free(ids);
    return command;
}

/* Propose the command. Returns false if no topic needs it. */
static bool start_propose(struct broker *broker)
{
    uint32_t topics;
    size_t len = 0;
    uint8_t *command = start_command(broker, &topics, &len);
    struct broker_epoch_bump *bump = &broker->partitions->epoch_bump;

    pthread_mutex_lock(&bump->mu);
    bump->topics = topics;
    bump->running = topics > 0;

    if (topics == 0) {
        sti_err_clear(&bump->err);
    }
    pthread_mutex_unlock(&bump->mu);

    if (topics > 0) {
        bump->proposal.done = start_done;
        broker_propose(broker, &bump->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
    }
    return topics > 0;
}

void broker_epoch_bump_start(struct broker *broker)
{
    broker->partitions->epoch_bump.all =
        broker->host->node->last_end != STI_END_ORDERLY || broker_restore_is_pending(broker);

    /* Pause first: start_done resumes the queue, and may run before start_propose returns. */
    broker_open_queue_pause(broker);
    if (!start_propose(broker)) {
        broker_restore_end(broker);
        broker_restore_save(broker);
        broker_open_queue_resume(broker);
    }
}

bool broker_epoch_bump_retry(struct broker *broker)
{
    struct broker_epoch_bump *bump = &broker->partitions->epoch_bump;

    pthread_mutex_lock(&bump->mu);
    bool failed = bump->err.code != STI_OK;
    bool running = bump->running;
    pthread_mutex_unlock(&bump->mu);

    if (failed && !running) {
        (void)start_propose(broker);
    }
    return failed;
}

int broker_epoch_bump_check(struct broker *broker, bool durable, struct sti_err *err)
{
    struct broker_epoch_bump *bump = &broker->partitions->epoch_bump;

    pthread_mutex_lock(&bump->mu);
    int rc = bump->all || !durable ? bump->err.code : STI_OK;
    if (rc != STI_OK) {
        sti_err_set(err, rc, "the leader epochs could not be raised: %.180s", bump->err.msg);
    }
    pthread_mutex_unlock(&bump->mu);
    return rc;
}
