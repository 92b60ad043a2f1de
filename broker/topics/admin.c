/* admin.c -- creating, altering and deleting topics.
 *
 *     check -> propose -> committed and applied -> partitions open (or close) -> noted -> answer
 *
 * Checks here give early, well-worded refusals; those that matter for the state are made again when
 * the command is applied. An answer means that this node serves the change.
 *
 * If a partition of a new topic cannot be opened, the topic is deleted again before its creator is
 * answered, so that a refused creation leaves nothing behind. What cannot be taken back (partitions
 * that were added; a topic that somebody has written to meanwhile; a deletion that fails) is
 * answered with the trait INDEFINITE. A topic that the configuration declares stays: its partitions
 * are opened again when that is possible (partition/reopen.c).
 */
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"
#include "streamit/fault.h"

/* A change under way: a caller's, or with call NULL the deletion that takes a creation back. */
struct brk_change {
    struct sti_proposal proposal;
    struct brk_change *next; /* in topic->waiting */
    struct broker *broker;
    struct sti_topic_change *call;
    struct brk_change *waiting; /* of the broker's own: who is answered after it */
    struct sti_err failure;
    struct sti_err cause; /* why a creation is taken back */
    uint8_t *command;
    uint8_t id[16];
    bool creation, deletion;
    struct brk_change *reserved_next; /* in broker->topics->reserved: @locks admin_mu */
    int32_t reserved_topics, reserved_partitions,
        reserved_until;     /* reserved_until: partitions of the topic then */
    bool committed, purged; /* of a deletion: answered when both. @locks admin_mu */
};

/* ---- answering ----------------------------------------------------------------------------- */

/* What a change was granted is no longer reserved for it. @locks admin_mu held */
static void reserved_release(struct broker *broker, struct brk_change *change)
{
    for (struct brk_change **at = &broker->topics->reserved; *at != NULL;
         at = &(*at)->reserved_next) {
        if (*at == change) {
            *at = change->reserved_next;
            broker->topics->reserved_topics -= change->reserved_topics;
            broker->topics->reserved_partitions -= change->reserved_partitions;
            break;
        }
    }
}

void brk_change_applied(struct broker *broker, const struct cat_topic *topic)
{
    struct brk_change *next;
    for (struct brk_change *change = broker->topics->reserved; change != NULL; change = next) {
        next = change->reserved_next;
        if (memcmp(change->id, topic->id, sizeof change->id) == 0 &&
            topic->partition_count >= change->reserved_until) {
            reserved_release(broker, change);
        }
    }
}

static void change_free(struct brk_change *change)
{
    free(change->command);
    free(change);
}

/* state[0]: the broker, state[1]: the operation */
static void call_answer(struct sti_topic_change *call, int status, const struct sti_err *err)
{
    call->status = status;
    if (status != STI_OK && err != NULL) {
        call->err = *err;
    }
    if (status == STI_E_UNAVAILABLE) {
        call->retry_after_ms = BRK_RETRY_AFTER_MS;
    }
    brk_log_change(call->state[0], call, (int)(intptr_t)call->state[1], status, err);
    call->done(call);
}

static void waiting_answer(struct brk_change *waiting, const struct sti_err *failure)
{
    while (waiting != NULL) {
        struct brk_change *next = waiting->next;
        call_answer(waiting->call, failure->code, failure);
        change_free(waiting);
        waiting = next;
    }
}

void brk_changes_take(struct brk_topic *topic, struct brk_change **list)
{
    struct brk_change **end = &topic->waiting;
    while (*end != NULL) {
        end = &(*end)->next;
    }
    *end = *list;
    *list = topic->waiting;
    topic->waiting = NULL;
}

void brk_changes_answer(struct brk_change *list)
{
    struct sti_err none;
    sti_err_clear(&none);
    waiting_answer(list, &none);
}

/* A deletion has ended: answer who asked for it, or whose creation it has taken back. */
static void deletion_answer(struct brk_change *change, int status, const struct sti_err *err)
{
    if (change->call != NULL) {
        call_answer(change->call, status, err);
    } else {
        change->cause.traits |= status == STI_OK ? 0 : STI_TRAIT_INDEFINITE;
        waiting_answer(change->waiting, &change->cause);
    }
    change_free(change);
}

/* Files and name of a deleted topic are gone, or could not be: answer the calls that deleted it. */
static void deletions_answer(struct broker *broker, const uint8_t id[16],
                             const struct sti_err *failure)
{
    struct brk_change *ready = NULL;
    pthread_mutex_lock(&broker->admin_mu);
    for (struct brk_change **at = &broker->topics->deletions; *at != NULL;) {
        struct brk_change *change = *at;
        if (memcmp(change->id, id, sizeof change->id) != 0) {
            at = &change->next;
            continue;
        }
        change->purged = true;
        change->failure = *failure;
        if (change->committed) {
            *at = change->next;
            change->next = ready;
            ready = change;
        } else {
            at = &change->next;
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);
    while (ready != NULL) {
        struct brk_change *next = ready->next;
        deletion_answer(ready, ready->failure.code, &ready->failure);
        ready = next;
    }
}

void brk_deletion_purged(struct broker *broker, const uint8_t id[16])
{
    for (struct brk_change *change = broker->topics->deletions; change != NULL;
         change = change->next) {
        change->purged = change->purged || memcmp(change->id, id, sizeof change->id) == 0;
    }
}

/* @locks admin_mu held */
static void deletion_unlink(struct broker *broker, struct brk_change *change)
{
    for (struct brk_change **at = &broker->topics->deletions; *at != NULL; at = &(*at)->next) {
        if (*at == change) {
            *at = change->next;
            break;
        }
    }
}

/* The deletion was committed (or not); its answer waits for the purge. @thread metadata's */
static void deletion_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct brk_change *change = STI_CONTAINER_OF(proposal, struct brk_change, proposal);
    struct broker *broker = change->broker;
    pthread_mutex_lock(&broker->admin_mu);
    change->committed = true;
    bool answer = status != STI_OK || change->purged;
    if (answer) {
        deletion_unlink(broker, change);
    }
    pthread_mutex_unlock(&broker->admin_mu);
    if (status != STI_OK) {
        deletion_answer(change, status, err);
    } else if (answer) {
        deletion_answer(change, change->failure.code, &change->failure);
    }
}

static bool take_back(struct brk_topic *topic, struct brk_change *waiting,
                      const struct sti_err *failure);

/* What these calls asked for is committed, and not all of its partitions could be opened. */
static void changes_fail(struct brk_topic *topic, struct brk_change *waiting,
                         const struct sti_err *failure)
{
    if (waiting != NULL && !take_back(topic, waiting, failure)) {
        struct sti_err told = *failure;
        told.traits |= STI_TRAIT_INDEFINITE;
        waiting_answer(waiting, &told);
    }
}

void brk_change_settled(struct brk_topic *topic, struct brk_change *waiting, bool gone,
                        const struct sti_err *failure)
{
    if (!gone && failure->code != STI_OK) {
        changes_fail(topic, waiting, failure);
        return;
    }
    waiting_answer(waiting, failure); /* from here on somebody may delete the topic */
    if (gone) {
        deletions_answer(topic->broker, topic->id, failure);
    }
}

/* The command was applied (or not). @thread metadata's */
static void change_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct brk_change *change = STI_CONTAINER_OF(proposal, struct brk_change, proposal);
    struct broker *broker = change->broker;
    struct sti_topic_change *call = change->call;
    struct sti_err failure;
    sti_err_clear(&failure);
    pthread_mutex_lock(&broker->admin_mu);
    reserved_release(broker, change); /* of one that was not applied */
    if (status != STI_OK) {
        pthread_mutex_unlock(&broker->admin_mu);
        call_answer(call, status, err);
        change_free(change);
        return;
    }
    struct brk_topic *topic = NULL;
    bool waits = false;
    const struct cat_topic *cat = cat_find_id(broker->catalog->image, change->id);
    if (cat != NULL) {
        call->partition_count = cat->partition_count;
        call->replication_factor = cat->replication;
        memcpy(call->topic_id, cat->id, sizeof call->topic_id);
        topic = brk_topic_get(broker, cat->name);
        /* Its partitions may have been opened already, and not noted yet. */
        bool unnoted = topic != NULL && topic->undone && topic->first_failure.code == STI_OK;
        if (unnoted && topic->pending == 0) {
            brk_applied_index_note(broker);
        }
        if (topic != NULL && (topic->pending > 0 || unnoted)) {
            change->next = topic->waiting;
            topic->waiting = change;
            waits = true;
            for (int32_t i = 0; i < topic->partition_count; i++) {
                if (topic->partitions[i] != NULL) {
                    brk_open_queue_prioritize(
                        topic->partitions[i]); /* those that a start has left */
                }
            }
        } else if (topic != NULL) {
            failure = topic->first_failure;
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);
    if (!waits && failure.code != STI_OK) {
        changes_fail(topic, change, &failure);
    } else if (!waits) {
        waiting_answer(change, &failure);
    }
    brk_topic_unref(topic);
}

/* ---- checks -------------------------------------------------------------------------------- */

/* Kafka's internal topics, which a node makes by itself if at all. */
static const char *const reserved_names[] = {"__consumer_offsets", "__transaction_state",
                                             "__cluster_metadata", NULL};

int brk_topic_name_check(const char *name, struct sti_err *err)
{
    size_t len = strlen(name);
    if (len == 0 || len > STI_TOPIC_NAME_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a topic name must have 1 to %u characters, this one has %zu",
                           STI_TOPIC_NAME_MAX, len);
    }
    if (strcmp(name, ".") == 0 || strcmp(name, "..") == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a topic cannot be named \"%s\"", name);
    }
    size_t good = strspn(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-");
    if (good != len) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "topic name \"%.100s\": character %zu is not allowed: use letters, "
                           "digits, dot, underscore and hyphen",
                           name, good + 1);
    }
    return STI_OK;
}

struct find_storage {
    const char *name;
    const struct sti_storage *vt;
    char known[160];
};

static void find_storage_visit(void *arg, const struct sti_binding *binding)
{
    struct find_storage *find = arg;
    size_t len = strlen(find->known);
    if (strcmp(binding->name, find->name) == 0) {
        find->vt = sti_storage_of(binding);
    }
    snprintf(find->known + len, sizeof find->known - len, "%s%s", len == 0 ? "" : ", ",
             binding->name);
}

int brk_topic_storage_check(const struct sti_host *host, const struct topic_config *values,
                            struct sti_err *err)
{
    struct find_storage find = {.name = values->storage};
    host->each(host->ctx, STI_STORAGE_ID, find_storage_visit, &find);
    if (find.vt == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no storage instance \"%s\"; this node has %s",
                           values->storage, find.known[0] == '\0' ? "none" : find.known);
    }
    if (values->flush_policy != STI_FLUSH_ONROLL &&
        (find.vt->iface.caps & STI_STORAGE_DURABLE) == 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "flush.policy=%s: storage %s is not durable and never syncs; use onroll",
                           topic_config_flush_policies[values->flush_policy], values->storage);
    }
    return STI_OK;
}

int brk_topic_check_not_reserved(const char *name, struct sti_err *err)
{
    for (size_t i = 0; name[0] == '_' && reserved_names[i] != NULL; i++) {
        if (strcmp(name, reserved_names[i]) == 0) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "topic name \"%s\" is reserved for the node itself", name);
        }
    }
    return STI_OK;
}

int brk_topic_settings_check(const struct sti_topic_change *call, bool alter, struct sti_err *err)
{
    for (uint32_t i = 0; i < call->config_count; i++) {
        const struct sti_config_entry *entry = call->config[i];
        int rc = entry->value == NULL ? topic_config_check_key(entry->key, err)
                                      : topic_config_check(entry->key, entry->value, err);
        if (rc != STI_OK) {
            return rc;
        }
        if (entry->value == NULL && !alter) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%.80s: a value is missing",
                               entry->key);
        }
        if ((call->flags & STI_TOPIC_DEFAULTS) == 0 &&
            strcmp(entry->key, TOPIC_CONFIG_FOLLOWER_RATE) == 0) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s cannot be set for a single topic: set it for the whole cluster, "
                               "as a default of all topics",
                               entry->key);
        }
        if (alter && strcmp(entry->key, "storage") == 0) {
            return sti_err_set(err, STI_E_UNSUPPORTED,
                               "storage cannot be changed after a topic was created");
        }
        for (uint32_t j = 0; j < i; j++) {
            if (strcmp(call->config[j]->key, entry->key) == 0) {
                return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%.80s is given twice", entry->key);
            }
        }
    }
    return STI_OK;
}

/* Overrides as rows; *out is malloc'ed, its other strings are borrowed from the call. */
static int settings_rows(const struct sti_topic_change *call, struct cat_setting **out,
                         struct sti_err *err)
{
    size_t rows = call->config_count + 2u; /* and those of settings_pin */
    *out = calloc(1, rows * sizeof **out + call->config_count * (size_t)UNITS_TEXT_MAX);
    if (*out == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    char *number = (char *)(*out + rows);
    for (uint32_t i = 0; i < call->config_count; i++, number += UNITS_TEXT_MAX) {
        const struct sti_config_entry *entry = call->config[i];
        (*out)[i].key = entry->key;
        (*out)[i].value = topic_config_stored(entry->key, entry->value, number);
    }
    return STI_OK;
}

/* Does this number of new partitions fit, with what others were granted that is not applied yet?
 * @locks admin_mu held */
static int limits_check(struct broker *broker, const char *name, int32_t partitions, int32_t more,
                        bool new_topic, struct sti_err *err)
{
    const struct brk_topics_conf *conf = broker->topics->conf;
    int64_t there =
        (int64_t)broker->catalog->image->partition_count + broker->topics->reserved_partitions;
    int64_t topics = (int64_t)broker->catalog->image->topic_count + broker->topics->reserved_topics;
    if (partitions > conf->partitions_per_topic_max) {
        sti_metric_add(broker->metrics.refused_topic_partitions, 1);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s: %d partitions exceed broker.partitions_per_topic_max = %lld",
                           name, partitions, (long long)conf->partitions_per_topic_max);
    }
    if (more > conf->partitions_max - there) {
        sti_metric_add(broker->metrics.refused_partitions, 1);
        return sti_err_set(
            err, STI_E_RESOURCE_EXHAUSTED,
            "topic %s: %d more partitions would exceed broker.partitions_max = %lld (%lld exist)",
            name, more, (long long)conf->partitions_max, (long long)there);
    }
    if (new_topic && topics >= conf->topics_max) {
        sti_metric_add(broker->metrics.refused_topics, 1);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s would exceed broker.topics_max = %lld", name,
                           (long long)conf->topics_max);
    }
    return STI_OK;
}

static int counts_check(struct broker *broker, const struct cat_image *image,
                        struct sti_topic_change *call, struct sti_err *err)
{
    if (call->partitions == -1) {
        call->partitions = (int32_t)broker->topics->conf->default_partitions;
    }
    if (call->replication == -1) {
        call->replication = (int32_t)broker->topics->conf->default_replication;
    }
    if (call->partitions < 1 || call->replication < 1) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "topic %s: %s must be at least 1, found %d",
                           call->name, call->partitions < 1 ? "partitions" : "replication",
                           call->partitions < 1 ? call->partitions : call->replication);
    }
    if (call->replication > 1 &&
        (broker->partitions->replication.vtable->caps & STI_REPLICATION_MANY) == 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "topic %s: replication %d needs a cluster; this node uses %s, which "
                           "keeps 1 replica",
                           call->name, call->replication, broker->partitions->replication.name);
    }
    return cat_check_replication(image, broker->host->node->cluster_count, call->replication, err);
}

/* ---- the calls ----------------------------------------------------------------------------- */

static void call_clear(struct broker *broker, struct sti_topic_change *call, int operation)
{
    call->flags &= call->request == NULL ? UINT32_MAX : ~BRK_TOPIC_INTERNAL;
    call->state[0] = broker;
    call->state[1] = (void *)(intptr_t)operation;
    call->status = STI_OK;
    call->partition_count = 0;
    call->replication_factor = 0;
    call->retry_after_ms = 0;
    if (operation != STI_OP_CREATE || call->request == NULL) { /* else it may be the caller's */
        memset(call->topic_id, 0, sizeof call->topic_id);
    }
    sti_err_clear(&call->err);
}

/* What a change does to the disk: one that adds nothing may use what is kept for a full one. */
enum change_kind { CHANGE_CREATES, CHANGE_ADDS, CHANGE_SETTINGS, CHANGE_DELETES };

/* Look at the limits once more, and keep what the change takes until it is applied: of many that
 * come at once no one passes a limit.
 * @param more  partitions that it adds */
static int change_keep(struct broker *broker, struct brk_change *change, enum change_kind kind,
                       int32_t more, struct sti_err *err)
{
    struct sti_topic_change *call = change->call;
    pthread_mutex_lock(&broker->admin_mu);
    int rc = limits_check(broker, call->name, call->partitions, more, kind == CHANGE_CREATES, err);
    if (rc == STI_OK) {
        change->reserved_topics = kind == CHANGE_CREATES ? 1 : 0;
        change->reserved_partitions = more;
        change->reserved_until = call->partitions;
        change->reserved_next = broker->topics->reserved;
        broker->topics->reserved = change;
        broker->topics->reserved_topics += change->reserved_topics;
        broker->topics->reserved_partitions += more;
    }
    pthread_mutex_unlock(&broker->admin_mu);
    return rc;
}

/* @param command  encoded, or NULL without memory; given. @return NULL without memory */
static struct brk_change *change_new(struct broker *broker, const uint8_t id[16], uint8_t *command,
                                     size_t len, enum change_kind kind)
{
    struct brk_change *change = command == NULL ? NULL : calloc(1, sizeof *change);
    if (change == NULL) {
        free(command);
        return NULL;
    }
    change->broker = broker;
    change->command = command;
    change->creation = kind == CHANGE_CREATES;
    change->deletion = kind == CHANGE_DELETES;
    memcpy(change->id, id, sizeof change->id);
    bool adds = kind == CHANGE_CREATES || kind == CHANGE_ADDS;
    change->proposal =
        (struct sti_proposal){.struct_size = sizeof change->proposal,
                              .flags = adds ? 0 : STI_PROPOSAL_FREES_SPACE,
                              .command = command,
                              .len = len,
                              .done = change->deletion ? deletion_done : change_done};
    return change;
}

/* Propose a change. It is freed here on failure, else when it is answered. */
static int change_send(struct brk_change *change, enum change_kind kind, int32_t more,
                       struct sti_err *err)
{
    struct broker *broker = change->broker;
    if (change->deletion) {
        pthread_mutex_lock(&broker->admin_mu);
        change->next = broker->topics->deletions;
        broker->topics->deletions = change;
        pthread_mutex_unlock(&broker->admin_mu);
    }
    int rc = more > 0 ? change_keep(broker, change, kind, more, err) : STI_OK;
    if (rc == STI_OK) {
        rc = sti_metadata_of(&broker->metadata)
                 ->propose(broker->metadata.self, &change->proposal, err);
    }
    if (rc != STI_OK) {
        pthread_mutex_lock(&broker->admin_mu);
        reserved_release(broker, change);
        deletion_unlink(broker, change);
        pthread_mutex_unlock(&broker->admin_mu);
        change_free(change);
    }
    return rc;
}

/* Propose what a call asks for, as an encoded command, which is given. */
static int change_propose(struct broker *broker, struct sti_topic_change *call,
                          const uint8_t id[16], uint8_t *command, size_t len, enum change_kind kind,
                          int32_t more, struct sti_err *err)
{
    struct brk_change *change = change_new(broker, id, command, len, kind);
    if (change == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "topic %s: out of memory", call->name);
    }
    change->call = call;
    return change_send(change, kind, more, err);
}

/* If the topic was created just now: delete it again, and answer its creator then. Nobody was told
 * that it is there, but somebody may have tried: then it stays.
 * @return false: it was not created, or stays; the caller answers `waiting` */
static bool take_back(struct brk_topic *topic, struct brk_change *waiting,
                      const struct sti_err *failure)
{
    struct broker *broker = topic->broker;
    struct brk_partition *part;
    bool created = false, unused = atomic_load(&broker->state) == BRK_SERVING;
    for (const struct brk_change *change = waiting; change != NULL; change = change->next) {
        created = created || change->creation;
    }
    for (int32_t at = 0; created && unused && (part = brk_partition_next(topic, &at)) != NULL;) {
        unused = brk_partition_suspend_if_empty(part, failure);
        brk_partition_unref(part);
    }
    if (!created || !unused) {
        return false;
    }
    size_t len = 0;
    uint8_t *command = cat_encode_delete(topic->id, &len);
    struct brk_change *change = change_new(broker, topic->id, command, len, CHANGE_DELETES);
    if (change == NULL) {
        return false;
    }
    change->waiting = waiting;
    change->cause = *failure;
    return change_send(change, CHANGE_DELETES, 0, NULL) == STI_OK;
}

/* What all three calls begin with. @return STI_OK: go on */
static int call_begin(struct broker *broker, struct sti_topic_change *call, int operation,
                      struct sti_err *err)
{
    call_clear(broker, call, operation);
    int rc = brk_request_enter(broker, call->request, sti_now_us(broker->host),
                               &call->retry_after_ms, err);
    if (rc == STI_OK && (call->flags & STI_TOPIC_DEFAULTS) == 0) {
        rc = brk_topic_name_check(call->name, err);
    } else if (rc == STI_OK && (operation != STI_OP_ALTER || call->name[0] != '\0')) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                         "to change the defaults of all topics, leave out the topic name");
    }
    return rc != STI_OK ? rc : brk_authorize(broker, call->request, operation, call->name, err);
}

/* Refusals of a call are its own status, not the function's. */
static int call_end(struct sti_topic_change *call, int rc, const struct sti_err *err)
{
    if (rc != STI_OK) {
        call_answer(call, rc, err);
    }
    return STI_OK;
}

/* A default of this node becomes a setting of the topic, unless that has its own. The rows have
 * room for it. @return their number */
static uint32_t setting_pin(struct cat_setting *settings, uint32_t count, const char *key,
                            const char *value)
{
    for (uint32_t i = 0; i < count; i++) {
        if (strcmp(settings[i].key, key) == 0) {
            return count;
        }
    }
    settings[count] = (struct cat_setting){.key = key, .value = value};
    return count + 1;
}

/* A topic stays where it was made, also when the node's default moves on. In a cluster the same
 * goes for the flush policy, if it is not that of the table: elections depend on it. */
static uint32_t settings_pin(const struct broker *broker, const struct cat_topic *defaults,
                             struct cat_setting *settings, uint32_t count)
{
    int32_t policy = broker->defaults->flush_policy;
    bool shared = defaults != NULL && cat_setting(defaults, "flush.policy", NULL) != NULL;
    if (broker->clustered && policy != STI_FLUSH_ONROLL && !shared) {
        count = setting_pin(settings, count, "flush.policy", topic_config_flush_policies[policy]);
    }
    return setting_pin(settings, count, "storage", broker->defaults->storage);
}

/* @param more  out: partitions that are new; none if this call was made before */
static int create_check(struct broker *broker, struct sti_topic_change *call, int32_t *more,
                        const struct cat_topic *defaults, const struct cat_setting *settings,
                        struct sti_err *err)
{
    const struct cat_topic draft = {.replication = call->replication,
                                    .setting_count = call->config_count,
                                    .settings = settings,
                                    .defaults = defaults};
    struct topic_config values;
    topic_config_of(broker->defaults, &draft, &values);
    int rc = topic_config_check_combination(settings, call->config_count, call->replication,
                                            &values, err);
    if (rc == STI_OK) {
        rc = brk_topic_storage_check(broker->host, &values, err);
    }
    if (rc == STI_OK) {
        rc = brk_disk_check_create(broker, values.storage, call->name, err);
    }
    if (rc == STI_OK) {
        pthread_mutex_lock(&broker->admin_mu);
        const struct cat_topic *cat = cat_find(broker->catalog->image, call->name);
        bool again = cat != NULL && memcmp(cat->id, call->topic_id, sizeof cat->id) == 0;
        *more = again ? 0 : call->partitions;
        if (again) {
            rc = STI_OK;
        } else if (cat != NULL) {
            rc = sti_err_set(err, STI_E_ALREADY_EXISTS, "topic %s already exists", call->name);
        } else if (brk_is_being_deleted(broker, call->name)) {
            rc = sti_err_set(
                err, STI_E_UNAVAILABLE,
                "topic %s: the deleted topic of this name is still being removed; try again",
                call->name);
        } else {
            rc = limits_check(broker, call->name, call->partitions, call->partitions, true, err);
        }
        pthread_mutex_unlock(&broker->admin_mu);
    }
    return rc;
}

/* Nodes for new partitions, malloc'ed. @return NULL, with the reason */
static int32_t *place(struct broker *broker, int32_t partitions, int32_t replication,
                      struct sti_err *err)
{
    int32_t *replicas = calloc((size_t)partitions * (size_t)replication + 1u, sizeof *replicas);
    const struct cat_image *image = cat_get(broker->catalog);
    int rc = replicas == NULL ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
                              : cat_place(image, broker->host->node->node_id, partitions,
                                          replication, replicas, err);
    cat_unref(image);
    if (rc != STI_OK) {
        free(replicas);
        replicas = NULL;
    }
    return replicas;
}

static int create_propose(struct broker *broker, struct sti_topic_change *call,
                          const struct cat_setting *settings, uint32_t count, int32_t more,
                          struct sti_err *err)
{
    uint8_t id[16];
    size_t len = 0;
    int32_t *replicas = place(broker, call->partitions, call->replication, err);
    if (replicas == NULL) {
        return err->code;
    }
    memcpy(id, call->topic_id, sizeof id);
    if (brk_id_is_zero(id)) {
        broker->host->random(broker->host->ctx, id, sizeof id);
        id[6] = (uint8_t)((id[6] & 0x0f) | 0x40); /* RFC 4122 version 4 */
        id[8] = (uint8_t)((id[8] & 0x3f) | 0x80);
    }
    struct cat_create create = {.name = call->name,
                                .id = id,
                                .partitions = call->partitions,
                                .replication = call->replication,
                                .replicas = replicas,
                                .settings = settings,
                                .setting_count = count};
    uint8_t *command = cat_encode_create(&create, &len);
    free(replicas);
    return change_propose(broker, call, id, command, len, CHANGE_CREATES, more, err);
}

/* Everything of a creation but whether the caller may. */
static int create_run(struct broker *broker, struct sti_topic_change *call, struct sti_err *err)
{
    struct cat_setting *settings = NULL;
    int32_t more = 0;
    bool internal = (call->flags & BRK_TOPIC_INTERNAL) != 0;
    const struct cat_image *image = cat_get(broker->catalog);
    int rc = internal ? STI_OK : brk_topic_check_not_reserved(call->name, err);
    if (rc == STI_OK) {
        rc = counts_check(broker, image, call, err);
    }
    if (rc == STI_OK) {
        rc = brk_topic_settings_check(call, false, err);
    }
    if (rc == STI_OK) {
        rc = settings_rows(call, &settings, err);
    }
    if (rc == STI_OK) {
        rc = create_check(broker, call, &more, image->defaults, settings, err);
    }
    if (rc == STI_OK && (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0) {
        call_answer(call, STI_OK, NULL);
    } else if (rc == STI_OK) {
        uint32_t count = settings_pin(broker, image->defaults, settings, call->config_count);
        rc = create_propose(broker, call, settings, count, more, err);
    }
    cat_unref(image);
    free(settings);
    return rc;
}

int brk_create_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct sti_err why;
    int rc = brk_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }
    sti_err_clear(&why);
    rc = call_begin(broker, call, STI_OP_CREATE, &why);
    if (rc == STI_OK) {
        rc = create_run(broker, call, &why);
    }
    return call_end(call, rc, &why);
}

void brk_topic_create(struct broker *broker, struct sti_topic_change *call)
{
    struct sti_err why;
    sti_err_clear(&why);
    call_clear(broker, call, STI_OP_CREATE);
    int rc = brk_topic_name_check(call->name, &why);
    if (rc == STI_OK) {
        rc = create_run(broker, call, &why);
    }
    (void)call_end(call, rc, &why);
}

/* The settings of a topic as they would be, malloc'ed. @return NULL: no memory */
static struct cat_setting *settings_merge(const struct cat_topic *topic,
                                          const struct cat_setting *changes, uint32_t change_count,
                                          uint32_t *count)
{
    uint32_t had = topic == NULL ? 0 : topic->setting_count;
    struct cat_setting *merged = calloc(had + change_count + 1u, sizeof *merged);
    *count = 0;
    for (uint32_t i = 0; merged != NULL && i < change_count; i++) {
        if (changes[i].value != NULL) {
            merged[(*count)++] = changes[i];
        }
    }
    for (uint32_t i = 0; merged != NULL && i < had; i++) {
        bool changed = false;
        for (uint32_t j = 0; j < change_count; j++) {
            changed = changed || strcmp(changes[j].key, topic->settings[i].key) == 0;
        }
        if (!changed) {
            merged[(*count)++] = topic->settings[i];
        }
    }
    return merged;
}

/* The flush policy, as it would be, must fit the topic's storage, and new partitions its disk.
 * @locks admin_mu held */
static int alter_fits(struct broker *broker, const struct sti_topic_change *call,
                      const struct cat_setting *settings, const struct cat_topic *cat,
                      struct sti_err *err)
{
    struct cat_topic draft = *cat;
    struct topic_config values;
    struct cat_setting *merged =
        settings_merge(cat, settings, call->config_count, &draft.setting_count);
    if (merged == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    draft.settings = merged;
    topic_config_of(broker->defaults, &draft, &values);
    int rc = topic_config_check_combination(settings, call->config_count, cat->replication, &values,
                                            err);
    if (rc == STI_OK) {
        rc = brk_topic_storage_check(broker->host, &values, err);
    }
    if (rc == STI_OK && call->partitions > cat->partition_count) {
        rc = brk_disk_check_create(broker, values.storage, call->name, err);
    }
    free(merged);
    return rc;
}

/* The defaults as they would be must fit the storage of every topic. @locks admin_mu held */
static int defaults_fit(struct broker *broker, const struct sti_topic_change *call,
                        const struct cat_setting *settings, struct sti_err *err)
{
    const struct cat_image *image = broker->catalog->image;
    struct cat_topic defaults = {.name = ""};
    struct cat_cursor at = {0};
    const struct cat_topic *topic;
    struct sti_err why;
    struct cat_setting *merged =
        settings_merge(image->defaults, settings, call->config_count, &defaults.setting_count);
    int rc = merged == NULL ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
             : call->partitions != -1
                 ? sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "the number of partitions cannot be set as a default of all topics")
                 : STI_OK;
    defaults.settings = merged;
    while (rc == STI_OK && (topic = cat_next(image, &at)) != NULL) {
        struct cat_topic draft = *topic;
        struct topic_config values;
        draft.defaults = &defaults;
        topic_config_of(broker->defaults, &draft, &values);
        /* The instance may be one that only other nodes have. */
        if (brk_topic_storage_check(broker->host, &values, &why) == STI_E_UNSUPPORTED) {
            rc = sti_err_set(err, STI_E_UNSUPPORTED, "topic %s: %.180s", topic->name, why.msg);
        }
    }
    free(merged);
    return rc;
}

/* Check an alteration against the topic as it is. */
static int alter_check(struct broker *broker, struct sti_topic_change *call,
                       const struct cat_setting *settings, uint8_t id[16], int32_t *more,
                       int32_t *replication, struct sti_err *err)
{
    int rc = STI_OK;
    pthread_mutex_lock(&broker->admin_mu);
    const struct cat_topic *cat = cat_find(broker->catalog->image, call->name);
    if ((call->flags & STI_TOPIC_DEFAULTS) != 0) {
        rc = defaults_fit(broker, call, settings, err);
    } else if (cat == NULL) {
        rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
    } else if (call->partitions != -1 && call->partitions < cat->partition_count) {
        rc = sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "topic %s has %d partitions, which cannot become %d: partitions can only be added",
            call->name, cat->partition_count, call->partitions);
    } else {
        *more = call->partitions == -1 ? 0 : call->partitions - cat->partition_count;
        *replication = cat->replication;
        memcpy(id, cat->id, 16);
        /* A limit that was lowered since does not bar other changes. */
        rc = *more == 0 ? STI_OK
                        : limits_check(broker, call->name, call->partitions, *more, false, err);
        if (rc == STI_OK) {
            rc = alter_fits(broker, call, settings, cat, err);
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);
    return rc;
}

static int alter_propose(struct broker *broker, struct sti_topic_change *call, const uint8_t id[16],
                         const struct cat_setting *settings, int32_t more, int32_t replication,
                         struct sti_err *err)
{
    size_t len = 0;
    int32_t *replicas = place(broker, more, replication, err);
    if (replicas == NULL) {
        return err->code;
    }
    struct cat_alter alter = {.id = (call->flags & STI_TOPIC_DEFAULTS) != 0 ? NULL : id,
                              .partitions = call->partitions == -1 ? 0 : call->partitions,
                              .replicas = replicas,
                              .replica_count = (uint32_t)(more * replication),
                              .settings = settings,
                              .setting_count = call->config_count};
    uint8_t *command = cat_encode_alter(&alter, &len);
    free(replicas);
    return change_propose(broker, call, id, command, len, more > 0 ? CHANGE_ADDS : CHANGE_SETTINGS,
                          more, err);
}

int brk_alter_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct cat_setting *settings = NULL;
    struct sti_err why;
    uint8_t id[16] = {0};
    int32_t more = 0, replication = 1;
    int rc = brk_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }
    sti_err_clear(&why);
    rc = call_begin(broker, call, STI_OP_ALTER, &why);
    if (rc == STI_OK) {
        rc = brk_topic_check_not_reserved(call->name, &why);
    }
    if (rc == STI_OK) {
        rc = brk_topic_settings_check(call, true, &why);
    }
    if (rc == STI_OK) {
        rc = settings_rows(call, &settings, &why);
    }
    if (rc == STI_OK) {
        rc = alter_check(broker, call, settings, id, &more, &replication, &why);
    }
    if (rc == STI_OK && (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0) {
        call_answer(call, STI_OK, NULL);
    } else if (rc == STI_OK) {
        rc = alter_propose(broker, call, id, settings, more, replication, &why);
    }
    free(settings);
    return call_end(call, rc, &why);
}

int brk_delete_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct sti_err why;
    uint8_t id[16];
    int rc = brk_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }
    sti_err_clear(&why);
    rc = call_begin(broker, call, STI_OP_DELETE, &why);
    if (rc == STI_OK) {
        rc = brk_topic_check_not_reserved(call->name, &why);
    }
    if (rc == STI_OK) {
        pthread_mutex_lock(&broker->admin_mu);
        const struct cat_topic *cat = cat_find(broker->catalog->image, call->name);
        if (cat == NULL) {
            rc = sti_err_set(&why, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
        } else {
            memcpy(id, cat->id, sizeof id);
        }
        pthread_mutex_unlock(&broker->admin_mu);
    }
    if (rc == STI_OK && (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0) {
        call_answer(call, STI_OK, NULL);
    } else if (rc == STI_OK) {
        size_t len = 0;
        uint8_t *command = cat_encode_delete(id, &len);
        rc = change_propose(broker, call, id, command, len, CHANGE_DELETES, 0, &why);
    }
    return call_end(call, rc, &why);
}
