/* epoch_bump.c -- raises leader epochs where records may have been lost.
 *
 * The offsets of lost records are given to new ones. From an offset alone, a consumer that had read
 * further cannot see that; the leader epochs tell it where the logs part (epochs.c, fetch.c). So
 * the epochs are raised before anything is appended:
 *
 *   - of all partitions, after the node has ended without an orderly stop;
 *   - of partitions on storage that is not durable, at every start: their logs are empty again;
 *   - of one topic, when the log of a partition that is opened again while the node runs (reopen.c)
 *     ends below what could be read before, or when a log is newer than the metadata (open.c).
 *
 * Each is one command of the metadata log. A start does not wait for it: the node is ready, and the
 * partitions are opened once the command is committed.
 *
 * Where several nodes keep the metadata, a start raises nothing: the registration of the node does.
 *
 * Failure. Without the command nothing may be appended; reading goes on. The timer of reopen.c
 * tries again. The command is small, and may use what metadata keeps in reserve for a full disk.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

enum { IDS_MAX = 10000 /* of one command; for more topics all are raised */ };

/* Does the topic lie on an instance that is there and not durable? */
static bool is_volatile(struct broker *broker, const struct cat_topic *topic)
{
    const struct sti_host *host = broker->host;
    struct topic_config values;
    struct sti_binding binding;
    topic_config_of(broker->defaults, topic, &values);
    return host->bind(host->ctx, STI_STORAGE_ID, values.storage, STI_STORAGE_MAJOR,
                      BRK_STORAGE_MINOR_MIN, &binding, NULL) == STI_OK &&
           (binding.vtable->caps & STI_STORAGE_DURABLE) == 0;
}

const uint8_t **brk_volatile_topics(struct broker *broker, const struct cat_image *image,
                                    uint32_t *count)
{
    const uint8_t **ids = calloc(image->topic_count + 1u, sizeof *ids);
    struct cat_cursor at = {0};
    const struct cat_topic *topic;
    *count = 0;
    while (ids != NULL && (topic = cat_next(image, &at)) != NULL) {
        if (is_volatile(broker, topic)) {
            ids[(*count)++] = topic->id;
        }
    }
    return ids;
}

static void start_done(struct brk_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker *broker = proposal->broker;
    struct brk_epoch_bump *bump = &broker->partitions->epoch_bump;
    pthread_mutex_lock(&bump->mu);
    bool first = !bump->tried;
    uint32_t topics = bump->topics;
    bool logged = strcmp(bump->err.msg, err->msg) == 0; /* by the last try */
    bump->tried = true;
    bump->running = false;
    bump->err = *err;
    pthread_mutex_unlock(&bump->mu);
    if (status == STI_OK) {
        sti_log(
            broker->host, STI_LOG_INFO, "epochs_raised",
            bump->all
                ? "the node was killed, the machine restarted or the data folder copied: leader "
                  "epochs were raised, so that consumers notice if records were lost"
                : "topics on storage that is not durable are empty: their leader epochs were "
                  "raised",
            STI_F_UINT("topics", topics));
    } else if (!logged) {
        sti_log(broker->host, STI_LOG_ERROR, "epochs_not_raised", err->msg,
                STI_F_UINT("topics", topics), STI_F_STR("code", sti_status_name(status)));
    }
    if (first) {
        brk_open_queue_resume(broker);
    }
    if (status != STI_OK) {
        brk_reopen_schedule(broker);
    }
}

/* The command for the topics that there are now. @return NULL with *topics 0: there are none */
static uint8_t *start_command(struct broker *broker, uint32_t *topics, size_t *len)
{
    uint32_t count = 0;
    uint8_t *command = NULL;
    const struct cat_image *image = cat_get(broker->catalog);
    const uint8_t **ids =
        broker->partitions->epoch_bump.all ? NULL : brk_volatile_topics(broker, image, &count);
    /* Without memory for a list, or with one that is too long for a command, all are raised. */
    bool all = ids == NULL || count > IDS_MAX;
    *topics = all ? image->topic_count : count;
    if (*topics > 0) {
        command = cat_encode_epoch_bump(ids, all ? 0 : count, broker->host->node->node_id, len);
    }
    cat_unref(image);
    free(ids);
    return command;
}

/* @return false: there is nothing to raise */
static bool start_propose(struct broker *broker)
{
    uint32_t topics;
    size_t len = 0;
    uint8_t *command = start_command(broker, &topics, &len);
    struct brk_epoch_bump *bump = &broker->partitions->epoch_bump;
    pthread_mutex_lock(&bump->mu);
    bump->topics = topics;
    bump->running = topics > 0;
    if (topics == 0) {
        sti_err_clear(&bump->err);
    }
    pthread_mutex_unlock(&bump->mu);
    if (topics > 0) {
        bump->proposal.done = start_done;
        brk_propose(broker, &bump->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
    }
    return topics > 0;
}

void brk_epoch_bump_start(struct broker *broker)
{
    broker->partitions->epoch_bump.all = broker->host->node->last_end != STI_END_ORDERLY;
    brk_open_queue_pause(broker);
    if (!start_propose(broker)) {
        brk_open_queue_resume(broker);
    }
}

bool brk_epoch_bump_retry(struct broker *broker)
{
    struct brk_epoch_bump *bump = &broker->partitions->epoch_bump;
    pthread_mutex_lock(&bump->mu);
    bool failed = bump->err.code != STI_OK, running = bump->running;
    pthread_mutex_unlock(&bump->mu);
    if (failed && !running) {
        (void)start_propose(broker);
    }
    return failed;
}

int brk_epoch_bump_check(struct broker *broker, bool durable, struct sti_err *err)
{
    struct brk_epoch_bump *bump = &broker->partitions->epoch_bump;
    pthread_mutex_lock(&bump->mu);
    int rc = bump->all || !durable ? bump->err.code : STI_OK;
    if (rc != STI_OK) {
        sti_err_set(err, rc, "the leader epochs could not be raised: %.180s", bump->err.msg);
    }
    pthread_mutex_unlock(&bump->mu);
    return rc;
}
