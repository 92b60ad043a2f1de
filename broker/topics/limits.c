/* limits.c -- keeps one client from using up what all topics share.
 *
 * A client that may alter the cluster is not limited here, and its owner is "". On a node without
 * authentication that is every client. Any other client has
 *   - a share of the topics and of the partitions. A topic counts for its creator, which the
 *     cluster state stores. Added partitions count too;
 *   - a smaller range for the settings that cost files, memory or time.
 *
 * The quota controller_mutation_rate applies to every client that has it.
 *
 * The pools count the applied topics, for the metrics and for a check before a proposal. The
 * check that decides is made when the command is applied (catalog/topic_limits.c).
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"
#include "lib/base/principal.h"
#include "streamit/minmax.h"

enum { PARTITIONS_PER_CHANGE = 10 }; /* this many partitions cost as much as one change */

/* ---- capacity ------------------------------------------------------------------------------- */

enum {
    PARTITION_BYTES = 8 << 10, /* an idle replica takes about 5 KiB */
    TOPIC_BYTES = 16 << 10,
    ASSUMED_MEMORY_BYTES = 160000 << 10, /* if the host does not state it, as in a simulation */
    TOTAL_MAX = 10000000                 /* the highest value of the options */
};

static uint32_t total_of(const struct sti_host *host, int64_t configured, uint64_t bytes_each)
{
    if (configured != 0) {
        return (uint32_t)configured;
    }

    bool known = host->node != NULL && host->node->memory_bytes_max != 0;
    uint64_t memory = known ? host->node->memory_bytes_max : ASSUMED_MEMORY_BYTES;
    return (uint32_t)MIN(memory / bytes_each, TOTAL_MAX);
}

static uint32_t share_of(const struct sti_host *host, int64_t configured, uint32_t total)
{
    return configured >= 0 ? (uint32_t)configured : (uint32_t)pool_client_limit(host, total);
}

/* The number of nodes does not count, because a client can put all its replicas on one of them. */
struct catalog_limits broker_topics_capacity(const struct sti_host *host,
                                             const struct broker_topics_conf *conf)
{
    uint32_t topics = total_of(host, conf->topics_max, TOPIC_BYTES);
    uint32_t partitions = total_of(host, conf->partitions_max, PARTITION_BYTES);

    return (struct catalog_limits){
        .topics = topics,
        .partitions = partitions,
        .topics_per_client = share_of(host, conf->topics_per_client_max, topics),
        .partitions_per_client = share_of(host, conf->partitions_per_client_max, partitions)};
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

void broker_owners_init(struct broker *broker)
{
    const struct catalog_limits limits = broker_topics_capacity(broker->host, broker->topics->conf);
    struct broker_owners *owners = &broker->topics->owners;

    pool_init(&owners->topics,
              &(struct pool_limits){.resource = "topics",
                                    .what = "topics",
                                    .total_option = "broker.topics_max",
                                    .per_client_option = "broker.topics_per_client_max",
                                    .total = limits.topics,
                                    .per_client = limits.topics_per_client});
    pool_init(&owners->partitions,
              &(struct pool_limits){.resource = "partitions",
                                    .what = "partitions",
                                    .total_option = "broker.partitions_max",
                                    .per_client_option = "broker.partitions_per_client_max",
                                    .total = limits.partitions,
                                    .per_client = limits.partitions_per_client});
    pool_publish(&owners->topics, broker->host);
    pool_publish(&owners->partitions, broker->host);
}

void broker_owners_fini(struct broker *broker)
{
    struct broker_owners *owners = &broker->topics->owners;
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    pthread_mutex_lock(&broker->admin_mu);
    while ((topic = catalog_next(broker->catalog->image, &at)) != NULL) {
        broker_owner_recount(broker, topic, NULL);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    pool_fini(&owners->partitions);
    pool_fini(&owners->topics);
}

void broker_owner_of(struct broker *broker, const struct sti_request *request,
                     char owner[CLIENT_NAME_SIZE])
{
    bool unlimited = broker_is_authorized(broker, request, STI_OP_ALTER, STI_RESOURCE_CLUSTER, "");

    client_name_of(unlimited ? NULL : request, owner);
    const char *subject = principal_subject(owner);
    if (subject != NULL) { /* a new rule for the subject must not give the client a second share */
        owner[subject - owner - 1] = '\0';
    }
}

/* ---- shares --------------------------------------------------------------------------------- */

/* Change what an owner holds. An account keeps one reference while it holds anything. */
static void pool_adjust(const struct broker *broker, struct resource_pool *pool, const char *owner,
                        int32_t by)
{
    if (by == 0) {
        return;
    }

    struct pool_account *account = pool_open(pool, owner);
    if (account == NULL) {
        broker_fatal(broker, "out of memory while counting topics");
    }
    if (pool_held(account) == 0) {
        (void)pool_ref(account);
    }

    if (by > 0) {
        pool_force(account, (uint64_t)by);
    } else {
        pool_give(account, (uint64_t)llabs(by));
    }

    unsigned refs = pool_held(account) == 0 ? 2 : 1;
    while (refs-- > 0) {
        pool_close(account);
    }
}

static void owner_charge(struct broker *broker, const char *owner, int32_t topics,
                         int32_t partitions)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    pool_adjust(broker, &broker->topics->owners.topics, owner, topics);
    pool_adjust(broker, &broker->topics->owners.partitions, owner, partitions);
}

void broker_owner_recount(void *ctx, const struct catalog_topic *before,
                          const struct catalog_topic *after)
{
    if (after != NULL) {
        owner_charge(ctx, after->owner, 1, after->partition_count);
    }
    if (before != NULL) {
        owner_charge(ctx, before->owner, -1, -before->partition_count);
    }
}

static int room_check(struct resource_pool *pool, const char *owner, int32_t amount,
                      struct sti_err *err)
{
    struct pool_account *account = pool_open(pool, owner);
    if (account == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    int rc = STI_OK;
    enum pool_verdict verdict = pool_take(account, (uint64_t)amount);
    if (verdict == POOL_OK) {
        pool_give(account, (uint64_t)amount);
    } else {
        rc = pool_refusal(account, verdict, STI_E_RESOURCE_EXHAUSTED, err);
    }

    pool_close(account);
    return rc;
}

int broker_owner_limits_check(struct broker *broker, const char *owner, int32_t topics,
                              int32_t partitions, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct broker_owners *owners = &broker->topics->owners;

    if (owner[0] == '\0') {
        return STI_OK;
    }

    int rc = room_check(&owners->topics, owner, topics, err);
    if (rc != STI_OK) {
        return rc;
    }
    return room_check(&owners->partitions, owner, partitions, err);
}

/* ---- the rate of changes -------------------------------------------------------------------- */

uint64_t broker_quota_charge_cost(struct broker_quota_charge quota_charge)
{
    return quota_charge.caller[0] == '\0'
               ? 0
               : PARTITIONS_PER_CHANGE + (uint64_t)quota_charge.partitions;
}

int broker_mutations_take(struct broker *broker, struct sti_topic_change *call, int32_t partitions,
                          struct sti_err *err)
{
    const struct sti_request *request = call->request;
    if (request == NULL || request == &broker_internal_request) {
        return STI_OK;
    }

    /* Not a copy of the struct, whose `cancelled` another thread may set. */
    const struct sti_request undelayed = {.struct_size = sizeof undelayed,
                                          .principal = request->principal,
                                          .client_id = request->client_id,
                                          .peer = request->peer,
                                          .listener = request->listener,
                                          .trace_id = request->trace_id};
    bool is_strict = (call->flags & STI_TOPIC_STRICT_QUOTA) != 0;
    struct quota_refusal refusal;
    if (quota_take(&broker->limits->quota, is_strict ? &undelayed : request, QUOTA_MUTATIONS,
                   partitions > 0 ? (uint64_t)partitions : 1, sti_now_us(broker->host), &refusal)) {
        return STI_OK;
    }

    call->retry_after_ms = refusal.retry_after_ms;
    call->refused = STI_TOPIC_PART_PARTITIONS;
    return broker_quota_refused(call->request, &refusal, err);
}

/* ---- settings ------------------------------------------------------------------------------- */

/* The first seven settings decide how often a segment or object is started, and how long it stays.
 * Each segment costs files, syncs and memory, however small it is, and no quota counts those. Each
 * read can walk over the headers of one index interval, and each new producer can evict or search
 * as many as a partition remembers. Both may happen on a network thread. */
static const struct {
    const char *key;
    int64_t min, max;
    const char *range;
} ranges[] = {{"segment.bytes", 1 << 20, INT64_MAX, "at least 1M"},
              {"segment.ms", 600000, INT64_MAX, "at least 10m"},
              {"max.compaction.lag.ms", 600000, INT64_MAX, "at least 10m"},
              {"retention.ms", 60000, INT64_MAX, "at least 1m"},
              {"local.retention.ms", 60000, INT64_MAX, "at least 1m"},
              {"remote.upload.ms", 60000, INT64_MAX, "at least 1m"},
              {"message.timestamp.after.max.ms", 0, 86400000, "at most 1d"},
              {"index.interval.bytes", 1024, 32768, "between 1k and 32k"},
              {"producers.per.partition.max", 1, 10000, "at most 10000"}};

/* Returns what the value of a setting must be, or NULL if it is allowed. */
static const char *setting_refusal(const struct broker *broker,
                                   const struct catalog_setting *setting)
{
    if (setting->value == NULL) {
        return NULL;
    }

    if (strcmp(setting->key, "storage") == 0) { /* another one may be small, like storage_memory */
        bool is_default = strcmp(setting->value, broker->defaults->storage) == 0;
        return is_default ? NULL : broker->defaults->storage;
    }

    for (size_t i = 0; i < countof(ranges); i++) {
        if (strcmp(setting->key, ranges[i].key) == 0) {
            int64_t value = strtoll(setting->value, NULL, 10);
            bool allowed = value < 0 || (value >= ranges[i].min && value <= ranges[i].max);
            return allowed ? NULL : ranges[i].range;
        }
    }

    return NULL;
}

int broker_owner_settings_check(const struct broker *broker, const char *owner,
                                const struct catalog_setting *settings, uint32_t count,
                                struct sti_err *err)
{
    bool limited = owner[0] != '\0' && broker->topics->conf->limit_topic_settings;
    for (uint32_t i = 0; limited && i < count; i++) {
        const char *range = setting_refusal(broker, &settings[i]);
        if (range != NULL) {
            return sti_err_set(err, STI_E_PERMISSION_DENIED,
                               "%s must be %s, because %.60s may not alter the cluster "
                               "(broker.limit_topic_settings = true)",
                               settings[i].key, range, owner);
        }
    }
    return STI_OK;
}
