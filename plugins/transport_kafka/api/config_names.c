/* config_names.c -- the table of the settings that Kafka also has. Their values and rules are the
 * broker's. */
#include "config_names.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

const struct kafka_config_name kafka_config_names[] = {
    {"cleanup.policy", "log.cleanup.policy", KAFKA_CONFIG_LIST, 0},
    {"compression.gzip.level", "compression.gzip.level", KAFKA_CONFIG_INT, 0},
    {"compression.lz4.level", "compression.lz4.level", KAFKA_CONFIG_INT, 0},
    {"compression.type", "compression.type", KAFKA_CONFIG_STRING, 0},
    {"compression.zstd.level", "compression.zstd.level", KAFKA_CONFIG_INT, 0},
    {"delete.retention.ms", "log.cleaner.delete.retention.ms", KAFKA_CONFIG_LONG, 0},
    {"errors.deadletterqueue.group.enable", NULL, KAFKA_CONFIG_BOOLEAN, 0},
    {"file.delete.delay.ms", "log.segment.delete.delay.ms", KAFKA_CONFIG_LONG, 0},
    {"flush.messages", "log.flush.interval.messages", KAFKA_CONFIG_LONG, 0},
    {"flush.ms", "log.flush.interval.ms", KAFKA_CONFIG_LONG, 0},
    {"follower.replication.throttled.rate", "follower.replication.throttled.rate",
     KAFKA_CONFIG_LONG, KAFKA_CONFIG_RATE | KAFKA_CONFIG_IF_SET},
    {"follower.replication.throttled.replicas", NULL, KAFKA_CONFIG_LIST, 0},
    {"index.interval.bytes", "log.index.interval.bytes", KAFKA_CONFIG_INT, 0},
    {"leader.replication.throttled.rate", "leader.replication.throttled.rate", KAFKA_CONFIG_LONG,
     KAFKA_CONFIG_RATE | KAFKA_CONFIG_IF_SET},
    {"leader.replication.throttled.replicas", NULL, KAFKA_CONFIG_LIST, 0},
    {"local.retention.bytes", "log.local.retention.bytes", KAFKA_CONFIG_LONG, 0},
    {"local.retention.ms", "log.local.retention.ms", KAFKA_CONFIG_LONG, 0},
    {"max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms", KAFKA_CONFIG_LONG, 0},
    {"max.decompressed.message.bytes", "max.decompressed.message.bytes", KAFKA_CONFIG_INT, 0},
    {"max.message.bytes", "message.max.bytes", KAFKA_CONFIG_INT, 0},
    {"message.downconversion.enable", NULL, KAFKA_CONFIG_BOOLEAN, KAFKA_CONFIG_IF_SET},
    {"message.format.version", NULL, KAFKA_CONFIG_STRING, KAFKA_CONFIG_IF_SET},
    {"message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms", KAFKA_CONFIG_LONG, 0},
    {"message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms", KAFKA_CONFIG_LONG,
     0},
    {"message.timestamp.type", "log.message.timestamp.type", KAFKA_CONFIG_STRING, 0},
    {"min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio", KAFKA_CONFIG_DOUBLE, 0},
    {"min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", KAFKA_CONFIG_LONG, 0},
    {"min.insync.replicas", "min.insync.replicas", KAFKA_CONFIG_INT, 0},
    {"preallocate", "log.preallocate", KAFKA_CONFIG_BOOLEAN, 0},
    {"remote.copy.lag.bytes", "log.remote.copy.lag.bytes", KAFKA_CONFIG_LONG, 0},
    {"remote.copy.lag.ms", "log.remote.copy.lag.ms", KAFKA_CONFIG_LONG, 0},
    {"remote.log.copy.disable", NULL, KAFKA_CONFIG_BOOLEAN, 0},
    {"remote.log.delete.on.disable", NULL, KAFKA_CONFIG_BOOLEAN, 0},
    {"remote.storage.enable", NULL, KAFKA_CONFIG_BOOLEAN, 0},
    {"replica.alter.log.dirs.io.max.bytes.per.second",
     "replica.alter.log.dirs.io.max.bytes.per.second", KAFKA_CONFIG_LONG,
     KAFKA_CONFIG_RATE | KAFKA_CONFIG_IF_SET},
    {"retention.bytes", "log.retention.bytes", KAFKA_CONFIG_LONG, 0},
    {"retention.ms", "log.retention.ms", KAFKA_CONFIG_LONG, 0},
    {"segment.bytes", "log.segment.bytes", KAFKA_CONFIG_INT, 0},
    {"segment.index.bytes", "log.index.size.max.bytes", KAFKA_CONFIG_INT, 0},
    {"segment.jitter.ms", "log.roll.jitter.ms", KAFKA_CONFIG_LONG, 0},
    {"segment.ms", "log.roll.ms", KAFKA_CONFIG_LONG, 0},
    {"unclean.leader.election.enable", "unclean.leader.election.enable", KAFKA_CONFIG_BOOLEAN, 0},
    {NULL, NULL, 0, 0}};

const struct kafka_config_name kafka_group_config_names[] = {
    {"consumer.heartbeat.interval.ms", "group.consumer.heartbeat.interval.ms", KAFKA_CONFIG_INT, 0},
    {"consumer.session.timeout.ms", "group.consumer.session.timeout.ms", KAFKA_CONFIG_INT, 0},
    {"errors.deadletterqueue.copy.record.enable", NULL, KAFKA_CONFIG_BOOLEAN, 0},
    {"errors.deadletterqueue.topic.name", NULL, KAFKA_CONFIG_STRING, 0},
    {"share.auto.offset.reset", NULL, KAFKA_CONFIG_STRING, 0},
    {"share.delivery.count.limit", NULL, KAFKA_CONFIG_INT, 0},
    {"share.heartbeat.interval.ms", NULL, KAFKA_CONFIG_INT, 0},
    {"share.isolation.level", NULL, KAFKA_CONFIG_STRING, 0},
    {"share.partition.max.record.locks", NULL, KAFKA_CONFIG_INT, 0},
    {"share.record.lock.duration.ms", NULL, KAFKA_CONFIG_INT, 0},
    {"share.renew.acknowledge.enable", NULL, KAFKA_CONFIG_BOOLEAN, 0},
    {"share.session.timeout.ms", NULL, KAFKA_CONFIG_INT, 0},
    {NULL, NULL, 0, 0}};

_Static_assert(countof(kafka_config_names) <= KAFKA_CONFIGS_MAX,
               "AlterConfigs adds an entry for each setting");

static const struct kafka_config_name *find(const struct kafka_config_name *names, const char *key)
{
    for (const struct kafka_config_name *setting = names; setting->key != NULL; setting++) {
        if (strcmp(setting->key, key) == 0) {
            return setting;
        }
    }
    return NULL;
}

const struct kafka_config_name *kafka_config_by_key(const char *key)
{
    return find(kafka_config_names, key);
}

const struct kafka_config_name *kafka_group_config_by_key(const char *key)
{
    return find(kafka_group_config_names, key);
}

const struct kafka_config_name *kafka_config_by_broker_name(const char *name)
{
    for (const struct kafka_config_name *setting = kafka_config_names; setting->key != NULL;
         setting++) {
        if (setting->broker != NULL && strcmp(setting->broker, name) == 0) {
            return setting;
        }
    }
    return NULL;
}

int8_t kafka_config_source(int source)
{
    static const int8_t numbers[] = {[STI_CONFIG_TOPIC] = 1,
                                     [STI_CONFIG_CLUSTER] = 3,
                                     [STI_CONFIG_NODE] = 4,
                                     [STI_CONFIG_DEFAULT] = 5};
    return numbers[source];
}

int kafka_config_shown_source(const struct sti_topic_config *config,
                              const struct kafka_config_name *name)
{
    if (name != NULL) {
        bool hidden =
            (name->flags & KAFKA_CONFIG_IF_SET) != 0 && config->source == STI_CONFIG_DEFAULT;
        return hidden ? -1 : config->source;
    }

    /* Every topic stores its storage. Tools would list that as an override, and try to remove
     * it. */
    int inherited = STI_CONFIG_DEFAULT;
    if (config->values[STI_CONFIG_CLUSTER] != NULL) {
        inherited = STI_CONFIG_CLUSTER;
    } else if (config->values[STI_CONFIG_NODE] != NULL) {
        inherited = STI_CONFIG_NODE;
    }
    return strcmp(config->value, config->values[inherited]) == 0 ? inherited : config->source;
}

int32_t kafka_config_node_id(const char *name)
{
    size_t digits = strspn(name, "0123456789");
    long long id = digits > 0 && name[digits] == '\0' ? strtoll(name, NULL, 10) : -1;
    return id <= INT32_MAX ? (int32_t)id : -1;
}
