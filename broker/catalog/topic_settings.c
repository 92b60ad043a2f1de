/* topic_settings.c -- the table of topic settings. topic_config.h explains its columns.
 *
 * Checks, descriptions, the node's options and the reference all come from this table. Settings are
 * shown in its order: by group, then by key. Positions are not stored.
 */
#include <stdcountof.h>
#include <stddef.h>
#include <string.h>

#include "broker/catalog/topic_config.h"
#include "streamit/validator.h"

const char *const topic_config_append_modes[] = {"any", "conditional", "mirror", NULL};
const char *const topic_config_cleanup_policies[] = {"delete", "compact", "compact,delete",
                                                     "delete,compact", NULL};
const char *const topic_config_flush_policies[] = {"onroll", "interval", "commit", NULL};
const char *const topic_config_timestamp_types[] = {"CreateTime", "LogAppendTime", NULL};
static const char *const retention_bases[] = {"arrival", "timestamp", NULL};
const char *const topic_config_bools[] = {"false", "true", NULL};
const char *const topic_config_codecs[] = {"producer", "uncompressed", "gzip", "snappy",
                                           "lz4",      "zstd",         NULL};

#define NO_EFFECT "No effect. It is stored for Kafka's tools."

#define FIELD(name) .has_field = true, .offset = offsetof(struct topic_config, name)
#define FIELD_AND_OPTION(name)                                                                     \
    FIELD(name), .option = #name, .node_offset = offsetof(struct topic_config_defaults, name)

const struct topic_setting topic_settings[] = {
    {.key = TOPIC_CONFIG_APPEND_MODE,
     .type = SETTING_WORD,
     FIELD(append_mode),
     .def = "any",
     .words = topic_config_append_modes,
     .scope = SCOPE_TOPIC_ONLY,
     .skips_default = true,
     .help = "Which appends are accepted. conditional: only records that name the offset which "
             "they must get. mirror: only the copies of streamit-mirror. Only for a single topic."},

    {.key = "cleanup.policy",
     .type = SETTING_WORD,
     FIELD_AND_OPTION(cleanup_policy),
     .def = "delete",
     .words = topic_config_cleanup_policies,
     .is_list = true,
     .help = "What happens to old records. delete: segments are deleted by retention.ms and "
             "retention.bytes. compact: the last record of each key is kept, and records without a "
             "key are refused."},

    {.key = "compression.type",
     .type = SETTING_WORD,
     .def = "producer",
     .words = topic_config_codecs,
     .help = "Record batches are stored as the producer compressed them. Other values than "
             "producer have no effect."},

    {.key = "delete.retention.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(delete_retention_ms),
     .def = "1d",
     .min = 0,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "With cleanup.policy=compact: how long a tombstone (a record without a value, which "
             "deletes its key) is kept after it was first compacted."},

    {.key = "flush.interval.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(flush_interval_ms),
     .def = "1s",
     .min = 1,
     .max = 86400000,
     .unit = "ms",
     .help = "With flush.policy=interval: longest time until appended records are synced to disk."},

    {.key = "flush.policy",
     .type = SETTING_WORD,
     FIELD_AND_OPTION(flush_policy),
     .def = "commit",
     .words = topic_config_flush_policies,
     .help = "When data is synced to disk: commit (before the acknowledgement), interval (every "
             "flush.interval.ms), or onroll (when a segment is closed). On storage that cannot "
             "sync, the default is onroll."},

    {.key = TOPIC_CONFIG_FOLLOWER_RATE,
     .type = SETTING_INT,
     FIELD(follower_rate),
     .def = "0",
     .min = 0,
     .max = INT64_MAX,
     .unit = "bytes",
     .scope = SCOPE_CLUSTER_ONLY,
     .help = "Bytes per second that a node fetches from each other node for replicas that are not "
             "in sync, while replicas move to it or it fills a new data folder. Only for the "
             "whole cluster, not for a single topic. 0: the plugin's option catch_up_bytes_per_s."},

    {.key = "index.interval.bytes",
     .type = SETTING_INT,
     FIELD_AND_OPTION(index_interval_bytes),
     .def = "4k",
     .min = 0,
     .max = INT32_MAX,
     .unit = "bytes",
     .help = "Bytes of log between two entries of the offset index."},

    {.key = "local.retention.bytes",
     .type = SETTING_INT,
     FIELD_AND_OPTION(local_retention_bytes),
     .def = "-2",
     .min = -2,
     .max = INT64_MAX,
     .unit = "bytes",
     .help = "With remote.storage.enable: beyond this size, a replica deletes its oldest segments "
             "that are uploaded. -1: no limit. -2: the same as retention.bytes."},

    {.key = "local.retention.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(local_retention_ms),
     .def = "1d",
     .min = -2,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "With remote.storage.enable: how long a replica keeps records that are uploaded. On a "
             "low disk they are deleted earlier. -1: no limit. -2: the same as retention.ms."},

    {.key = "max.compaction.lag.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(max_compaction_lag_ms),
     .def = "9223372036854775807",
     .min = 1,
     .max = INT64_MAX,
     .unit = "ms",
     .help =
         "With cleanup.policy=compact: a partition is compacted when its oldest record that was "
         "not compacted yet is older than this, even if min.cleanable.dirty.ratio is not reached."},

    {.key = "max.message.bytes",
     .type = SETTING_INT,
     FIELD_AND_OPTION(max_message_bytes),
     .def = "2M",
     .min = 64,
     .max = INT32_MAX,
     .unit = "bytes",
     .help = "Limit on the size of a record batch, as the producer compressed it."},

    {.key = "message.timestamp.after.max.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(message_timestamp_after_max_ms),
     .def = "1h",
     .min = 0,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "With CreateTime: a batch is refused if its newest timestamp is further ahead of the "
             "node's clock than this."},

    {.key = "message.timestamp.before.max.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(message_timestamp_before_max_ms),
     .def = "9223372036854775807",
     .min = 0,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "With CreateTime: a batch is refused if a timestamp in it is further behind the "
             "node's clock than this."},

    {.key = "message.timestamp.type",
     .type = SETTING_WORD,
     FIELD_AND_OPTION(message_timestamp_type),
     .def = "CreateTime",
     .words = topic_config_timestamp_types,
     .help = "Source of timestamps: CreateTime (the producer's clock) or LogAppendTime (the node's "
             "clock at the append)."},

    {.key = "min.cleanable.dirty.ratio",
     .type = SETTING_RATIO,
     FIELD(min_cleanable_dirty_ratio),
     .def = "0.5",
     .help = "With cleanup.policy=compact: a partition is compacted when this share of its bytes "
             "is new since the last compaction."},

    {.key = "min.compaction.lag.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(min_compaction_lag_ms),
     .def = "0",
     .min = 0,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "With cleanup.policy=compact: records younger than this are not compacted."},

    {.key = "min.insync.replicas",
     .type = SETTING_INT,
     FIELD(min_insync_replicas),
     .def = "auto",
     .min = 1,
     .max = 1000,
     .help = "With acks=quorum: appends fail while fewer replicas than this are in sync. At most "
             "the replication of the topic. Default: 1 with one or two replicas, otherwise 2."},

    {.key = "producer.id.expiration.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(producer_id_expiration_ms),
     .def = "1d",
     .min = 1000,
     .max = INT64_C(31536000000),
     .unit = "ms",
     .help = "An idempotent producer is forgotten in a partition to which it has written nothing "
             "for this long. Must be longer than the delivery timeout of every client."},

    {.key = "producers.per.partition.max",
     .type = SETTING_INT,
     FIELD_AND_OPTION(producers_per_partition_max),
     .def = "5000",
     .min = 1,
     .max = 10000000,
     .help = "Limit on the idempotent producers that each partition remembers for each principal. "
             "Beyond it, the one that has not written for the longest time is forgotten."},

    {.key = CATALOG_DELETE_ON_DISABLE,
     .type = SETTING_WORD,
     FIELD(delete_on_disable),
     .def = "false",
     .words = topic_config_bools,
     .scope = SCOPE_TOPIC_ONLY,
     .help = "Must be true to turn off remote.storage.enable, which deletes the records in the "
             "object store."},

    {.key = CATALOG_TIERED,
     .type = SETTING_WORD,
     FIELD(tiered),
     .def = "false",
     .words = topic_config_bools,
     .scope = SCOPE_TOPIC_ONLY,
     .help = "Whether records are uploaded to the object store, and read from there when the "
             "replicas have deleted them. Only for a single topic, not for the whole cluster."},

    {.key = "remote.upload.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(remote_upload_ms),
     .def = "1h",
     .min = 0,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "With remote.storage.enable: records are uploaded when their segment is closed, or "
             "after this time, or after a shorter local.retention.ms or retention.ms."},

    {.key = "retention.basis",
     .type = SETTING_WORD,
     FIELD_AND_OPTION(retention_basis),
     .def = "arrival",
     .words = retention_bases,
     .skips_default = true,
     .help = "From when the age of a record counts. arrival: from its timestamp or its arrival, "
             "whichever is later. timestamp: from its timestamp alone, as in Kafka."},

    {.key = "retention.bytes",
     .type = SETTING_INT,
     FIELD_AND_OPTION(retention_bytes),
     .def = "-1",
     .min = -1,
     .max = INT64_MAX,
     .unit = "bytes",
     .help = "Limit on the size of a partition. Beyond it the oldest segments are deleted. -1: no "
             "limit."},

    {.key = "retention.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(retention_ms),
     .def = "7d",
     .min = -1,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "How long records are kept. A segment is deleted when its newest record is older than "
             "this. -1: no limit."},

    {.key = "segment.bytes",
     .type = SETTING_INT,
     FIELD_AND_OPTION(segment_bytes),
     .def = "128M",
     .min = 1 << 14,
     .max = INT32_MAX,
     .unit = "bytes",
     .help =
         "Limit on the size of a segment. A new one is started before an append would exceed "
         "it. The default is below Kafka's 1G, because the last segment is read after a crash."},

    {.key = "segment.ms",
     .type = SETTING_INT,
     FIELD_AND_OPTION(segment_ms),
     .def = "7d",
     .min = 1,
     .max = INT64_MAX,
     .unit = "ms",
     .help = "A segment older than this, or than retention.ms, is closed at the next append."},

    {.key = "storage",
     .type = SETTING_NAME,
     FIELD_AND_OPTION(storage),
     .def = "storage_mmap",
     .help = "Storage instance that stores the topic. If it is altered for a topic, each node "
             "moves its replicas."},

    {.key = "unclean.leader.election.enable",
     .type = SETTING_WORD,
     FIELD(unclean_leader_election),
     .def = "false",
     .words = topic_config_bools,
     .help = "Whether a replica that may lack acknowledged records becomes leader when no in-sync "
             "replica is available. The one with the newest records is elected."},

    {.key = "compression.gzip.level",
     .type = SETTING_INT,
     .def = "-1",
     .min = -1,
     .max = 9,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "compression.lz4.level",
     .type = SETTING_INT,
     .def = "9",
     .min = 1,
     .max = 17,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "compression.zstd.level",
     .type = SETTING_INT,
     .def = "3",
     .min = -131072,
     .max = 22,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = TOPIC_CONFIG_DEAD_LETTERS,
     .type = SETTING_WORD,
     .def = "false",
     .words = topic_config_bools,
     .group = SETTINGS_KAFKA,
     .skips_default = true,
     .help = NO_EFFECT},

    {.key = "file.delete.delay.ms",
     .type = SETTING_INT,
     .def = "60000",
     .min = 0,
     .max = INT64_MAX,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "flush.messages",
     .type = SETTING_INT,
     .def = TOPIC_CONFIG_UNLIMITED,
     .min = 1,
     .max = INT64_MAX,
     .group = SETTINGS_KAFKA,
     .help = "Any value but the default has the effect of flush.policy=commit."},

    {.key = "flush.ms",
     .type = SETTING_INT,
     .def = TOPIC_CONFIG_UNLIMITED,
     .min = 0,
     .max = INT64_MAX,
     .group = SETTINGS_KAFKA,
     .help = "Records are synced to disk within this time, or sooner if flush.policy requires it. "
             "0 has the effect of flush.policy=commit."},

    {.key = "follower.replication.throttled.replicas",
     .type = SETTING_REPLICAS,
     .def = "",
     .is_list = true,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "leader.replication.throttled.rate",
     .type = SETTING_INT,
     .def = TOPIC_CONFIG_UNLIMITED,
     .min = 0,
     .max = INT64_MAX,
     .scope = SCOPE_CLUSTER_ONLY,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "leader.replication.throttled.replicas",
     .type = SETTING_REPLICAS,
     .def = "",
     .is_list = true,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "max.decompressed.message.bytes",
     .type = SETTING_INT,
     FIELD(max_decompressed_bytes),
     .def = "2147483639",
     .min = 1,
     .max = 2147483639,
     .unit = "bytes",
     .group = SETTINGS_KAFKA,
     .help = "Limit on the key, value and headers of each new record in a compressed batch."},

    {.key = "message.downconversion.enable",
     .type = SETTING_WORD,
     .def = "true",
     .words = topic_config_bools,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "message.format.version",
     .type = SETTING_NAME,
     .def = "3.0-IV1",
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "preallocate",
     .type = SETTING_WORD,
     .def = "false",
     .words = topic_config_bools,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "remote.copy.lag.bytes",
     .type = SETTING_INT,
     .def = "-1",
     .min = -1,
     .max = INT64_MAX,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "remote.copy.lag.ms",
     .type = SETTING_INT,
     .def = "0",
     .min = -1,
     .max = INT64_MAX,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = CATALOG_COPY_DISABLE,
     .type = SETTING_WORD,
     .def = "false",
     .words = topic_config_bools,
     .scope = SCOPE_TOPIC_ONLY,
     .group = SETTINGS_KAFKA,
     .help = "With remote.storage.enable: stops the uploads. Uploaded records stay readable, and "
             "newer ones stay on the disks until retention deletes them."},

    {.key = TOPIC_CONFIG_LOG_DIR_RATE,
     .type = SETTING_INT,
     .def = TOPIC_CONFIG_UNLIMITED,
     .min = 0,
     .max = INT64_MAX,
     .scope = SCOPE_CLUSTER_ONLY,
     .group = SETTINGS_KAFKA,
     .help = "If it is set, it replaces broker.move_bytes_per_s on all nodes. 0 pauses the moves."},

    {.key = "segment.index.bytes",
     .type = SETTING_INT,
     .def = "10485760",
     .min = 4,
     .max = INT32_MAX,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = "segment.jitter.ms",
     .type = SETTING_INT,
     .def = "0",
     .min = 0,
     .max = INT64_MAX,
     .group = SETTINGS_KAFKA,
     .help = NO_EFFECT},

    {.key = TOPIC_CONFIG_VALIDATOR,
     .type = SETTING_TEXT,
     .def = "",
     .max = TOPIC_CONFIG_STORAGE_MAX,
     .scope = SCOPE_TOPIC_ONLY,
     .group = SETTINGS_VALIDATOR,
     .skips_default = true,
     .help = "Validator instance that accepts or refuses each produced record. Empty: none. Only "
             "for a single topic."},

    {.key = TOPIC_CONFIG_VALIDATOR_CONFIG,
     .type = SETTING_TEXT,
     .def = "",
     .max = TOPIC_CONFIG_VALUE_MAX,
     .scope = SCOPE_TOPIC_ONLY,
     .group = SETTINGS_VALIDATOR,
     .skips_default = true,
     .help = "Text with the rules for this topic, which its validator defines. Only for a single "
             "topic."},
};

const int topic_setting_count = countof(topic_settings);

_Static_assert(countof(topic_settings) <= TOPIC_SETTINGS_MAX, "raise TOPIC_SETTINGS_MAX");

/* The settings that most users need. A form shows them first, in this order. */
static const char *const usual_keys[] = {"retention.ms", "retention.bytes", "cleanup.policy",
                                         "min.insync.replicas", "max.message.bytes"};

struct sti_topic_setting topic_setting_form(int i)
{
    const struct topic_setting *row = &topic_settings[i];
    struct sti_topic_setting form = {.struct_size = sizeof form,
                                     .meaning = row->help,
                                     .builtin = row->def,
                                     .unit = row->unit,
                                     .choices = row->words,
                                     .is_cluster_only = row->scope == SCOPE_CLUSTER_ONLY};

    if (row->type == SETTING_INT) {
        form.min = row->min;
        form.max = row->max;
    }

    if (strcmp(row->key, "storage") == 0) {
        form.interface = STI_STORAGE_ID;
    } else if (strcmp(row->key, TOPIC_CONFIG_VALIDATOR) == 0) {
        form.interface = STI_VALIDATOR_ID;
    }

    for (uint32_t k = 0; k < countof(usual_keys); k++) {
        if (strcmp(row->key, usual_keys[k]) == 0) {
            form.rank = k + 1;
        }
    }
    return form;
}
