/* topic_config.h -- the settings of a topic: one table of names, types, ranges, defaults and help.
 *
 * The names are Kafka's where Kafka has the setting. A value comes from the first of these that has
 * one: the topic, the cluster's defaults, the node's option (the same name with underscores, in the
 * section `broker`), the table. A value that this release does not support is refused, not ignored.
 * The exception are settings that tune Kafka's implementation, and values that another setting
 * overrides. Their help begins with "No effect", which `describe-topic` and `doctor` report.
 */
#ifndef STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H
#define STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H

#include "broker/catalog/catalog.h"
#include "lib/base/units.h"
#include "streamit/broker.h"
#include "streamit/storage.h"

enum { TOPIC_CONFIG_STORAGE_MAX = 64, TOPIC_CONFIG_VALUE_MAX = 1024 };

#define TOPIC_CONFIG_APPEND_MODE      "append.mode"
#define TOPIC_CONFIG_DEAD_LETTERS     "errors.deadletterqueue.group.enable" /* CAT_LEVEL_QUEUES */
#define TOPIC_CONFIG_VALIDATOR        "validator"
#define TOPIC_CONFIG_VALIDATOR_CONFIG "validator.config"

/* These settings exist only among the cluster's defaults; a topic cannot have them. */
#define TOPIC_CONFIG_FOLLOWER_RATE "follower.replication.throttled.rate"
#define TOPIC_CONFIG_LEADER_RATE   "leader.replication.throttled.rate"
#define TOPIC_CONFIG_LOG_DIR_RATE  "replica.alter.log.dirs.io.max.bytes.per.second"

/* The table, sorted by key. The checks and defaults (topic_config.c), the node's options
 * (options.c) and their documentation are generated from it. The kinds of row are:
 *     INT(key, field, default, min, max, unit, help)   an integer
 *     WORD(key, field, default, words, help)           one of a list of words
 *     NAME(key, field, default, help)                  the name of a plugin instance
 *     UNUSED(key, words, default, help)                one of a list of words, without effect
 *     RATIO(key, field, default, help)                 0 to 1, stored in millionths
 *     TOPIC(key, field, default, min, max, words, unit, help)
 *         a setting that must be the same on all nodes; an integer if `words` is NULL
 * Only INT, WORD and NAME rows have a node option. */
#define TOPIC_CONFIG_ROWS(INT, WORD, NAME, UNUSED, TOPIC, RATIO)                                   \
    TOPIC(TOPIC_CONFIG_APPEND_MODE, append_mode, "any", 0, 0, topic_config_append_modes, NULL,     \
          "Which appends are accepted. conditional: only records that name the offset which they " \
          "must get. mirror: only the copies of streamit-mirror. Only for a single topic.")        \
    WORD("cleanup.policy", cleanup_policy, "delete", topic_config_cleanup_policies,                \
         "What happens to old records. delete: segments are deleted by retention.ms and "          \
         "retention.bytes. compact: the last record of each key is kept, and records without a "   \
         "key are refused.")                                                                       \
    UNUSED("compression.type", topic_config_codecs, "producer",                                    \
           "Record batches are stored as the producer compressed them. Other values than "         \
           "producer have no effect.")                                                             \
    INT("delete.retention.ms", delete_retention_ms, "1d", 0, INT64_MAX, "ms",                      \
        "With cleanup.policy=compact: how long a tombstone (a record without a value, which "      \
        "deletes its key) is kept after it was first compacted.")                                  \
    INT("flush.interval.ms", flush_interval_ms, "1s", 1, 86400000, "ms",                           \
        "With flush.policy=interval: longest time until appended records are synced to disk.")     \
    WORD("flush.policy", flush_policy, "onroll", topic_config_flush_policies,                      \
         "When data is synced to disk: onroll (when a segment is closed), interval (every "        \
         "flush.interval.ms), or commit (before the acknowledgement).")                            \
    TOPIC(TOPIC_CONFIG_FOLLOWER_RATE, follower_rate, "0", 0, INT64_MAX, NULL, "bytes",             \
          "Bytes per second that a node fetches from each other node for replicas that are not "   \
          "in sync, while replicas move to it. Only for the whole cluster, not for a single "      \
          "topic. 0: the plugin's option catch_up_bytes_per_s.")                                   \
    INT("index.interval.bytes", index_interval_bytes, "4k", 64, 1 << 30, "bytes",                  \
        "Bytes of log between two entries of the offset index.")                                   \
    INT("local.retention.bytes", local_retention_bytes, "-2", -2, INT64_MAX, "bytes",              \
        "With remote.storage.enable: beyond this size, a replica deletes its oldest segments "     \
        "that are uploaded. -1: no limit. -2: the same as retention.bytes.")                       \
    INT("local.retention.ms", local_retention_ms, "1d", -2, INT64_MAX, "ms",                       \
        "With remote.storage.enable: how long a replica keeps records that are uploaded. On a "    \
        "low disk they are deleted earlier. -1: no limit. -2: the same as retention.ms.")          \
    INT("max.compaction.lag.ms", max_compaction_lag_ms, "9223372036854775807", 1, INT64_MAX, "ms", \
        "With cleanup.policy=compact: a partition is compacted when its oldest record that was "   \
        "not compacted yet is older than this, even if min.cleanable.dirty.ratio is not reached.") \
    INT("max.message.bytes", max_message_bytes, "2M", 1024, 1 << 30, "bytes",                      \
        "Limit on the size of a record batch, as the producer compressed it.")                     \
    INT("message.timestamp.after.max.ms", message_timestamp_after_max_ms, "1h", 0, INT64_MAX,      \
        "ms",                                                                                      \
        "With CreateTime: a batch is refused if its newest timestamp is further ahead of the "     \
        "node's clock than this.")                                                                 \
    INT("message.timestamp.before.max.ms", message_timestamp_before_max_ms, "9223372036854775807", \
        0, INT64_MAX, "ms",                                                                        \
        "With CreateTime: a batch is refused if a timestamp in it is further behind the node's "   \
        "clock than this.")                                                                        \
    WORD("message.timestamp.type", message_timestamp_type, "CreateTime",                           \
         topic_config_timestamp_types,                                                             \
         "Source of timestamps: CreateTime (the producer's clock) or LogAppendTime (the node's "   \
         "clock at the append).")                                                                  \
    RATIO("min.cleanable.dirty.ratio", min_cleanable_dirty_ratio, "0.5",                           \
          "With cleanup.policy=compact: a partition is compacted when this share of its bytes is " \
          "new since the last compaction.")                                                        \
    INT("min.compaction.lag.ms", min_compaction_lag_ms, "0", 0, INT64_MAX, "ms",                   \
        "With cleanup.policy=compact: records younger than this are not compacted.")               \
    TOPIC("min.insync.replicas", min_insync_replicas, "auto", 1, 1000, NULL, NULL,                 \
          "With acks=quorum: appends fail while fewer replicas than this are in sync. At most "    \
          "the replication of the topic. Default: 1 with one or two replicas, otherwise 2.")       \
    INT("producer.id.expiration.ms", producer_id_expiration_ms, "1d", 1000, INT64_C(31536000000),  \
        "ms",                                                                                      \
        "An idempotent producer is forgotten in a partition to which it has written nothing for "  \
        "this long. Must be longer than the delivery timeout of every client.")                    \
    INT("producers.per.partition.max", producers_per_partition_max, "5000", 1, 10000000, NULL,     \
        "Limit on the idempotent producers that each partition remembers for each principal. "     \
        "Beyond it, the one that has not written for the longest time is forgotten.")              \
    TOPIC(CAT_DELETE_ON_DISABLE, delete_on_disable, "false", 0, 0, topic_config_bools, NULL,       \
          "Must be true to turn off remote.storage.enable, which deletes the records in the "      \
          "object store.")                                                                         \
    TOPIC(CAT_TIERED, tiered, "false", 0, 0, topic_config_bools, NULL,                             \
          "Whether records are uploaded to the object store, and read from there when the "        \
          "replicas have deleted them. Only for a single topic, not for the whole cluster.")       \
    INT("remote.upload.ms", remote_upload_ms, "1h", 0, INT64_MAX, "ms",                            \
        "With remote.storage.enable: records are uploaded when their segment is closed, or "       \
        "after this time, or after a shorter local.retention.ms or retention.ms.")                 \
    INT("retention.bytes", retention_bytes, "-1", -1, INT64_MAX, "bytes",                          \
        "Limit on the size of a partition. Beyond it the oldest segments are deleted. -1: no "     \
        "limit.")                                                                                  \
    INT("retention.ms", retention_ms, "7d", -1, INT64_MAX, "ms",                                   \
        "How long records are kept. A segment is deleted when its newest record is older than "    \
        "this. -1: no limit.")                                                                     \
    INT("segment.bytes", segment_bytes, "128M", 1 << 14, 1 << 30, "bytes",                         \
        "Limit on the size of a segment. A new one is started before an append "                   \
        "would exceed it. It is below Kafka's 1G, because the last segment is read "               \
        "after a crash.")                                                                          \
    INT("segment.ms", segment_ms, "7d", 1, INT64_MAX, "ms",                                        \
        "A segment older than this, or than retention.ms, is closed at the next append.")          \
    NAME("storage", storage, "storage_mmap",                                                       \
         "Storage instance that stores the topic. If it is altered for a topic, each node moves "  \
         "its replicas.")                                                                          \
    TOPIC("unclean.leader.election.enable", unclean_leader_election, "false", 0, 0,                \
          topic_config_bools, NULL,                                                                \
          "Whether a replica that may lack acknowledged records becomes leader when no in-sync "   \
          "replica is available. The one with the newest records is elected.")

#define TOPIC_CONFIG_NO_EFFECT "No effect. It is stored for Kafka's tools."
#define TOPIC_CONFIG_UNLIMITED "9223372036854775807"

/* The settings that exist only because Kafka has them. They have no field and no node option, and
 * need CAT_LEVEL_KAFKA_SETTINGS. A row is ROW(key, kind, default, min, max, help). The kinds are
 * INT, BOOL, NAME, REPLICAS (a list of PARTITION:NODE, or *), and FIXED (only the default). */
#define TOPIC_CONFIG_KAFKA_ROWS(ROW)                                                               \
    ROW("compression.gzip.level", INT, "-1", -1, 9, TOPIC_CONFIG_NO_EFFECT)                        \
    ROW("compression.lz4.level", INT, "9", 1, 17, TOPIC_CONFIG_NO_EFFECT)                          \
    ROW("compression.zstd.level", INT, "3", -131072, 22, TOPIC_CONFIG_NO_EFFECT)                   \
    ROW(TOPIC_CONFIG_DEAD_LETTERS, BOOL, "false", 0, 0, TOPIC_CONFIG_NO_EFFECT)                    \
    ROW("file.delete.delay.ms", INT, "60000", 0, INT64_MAX, TOPIC_CONFIG_NO_EFFECT)                \
    ROW("flush.messages", INT, TOPIC_CONFIG_UNLIMITED, 1, INT64_MAX,                               \
        "Any value but the default has the effect of flush.policy=commit.")                        \
    ROW("flush.ms", INT, TOPIC_CONFIG_UNLIMITED, 0, INT64_MAX,                                     \
        "Records are synced to disk within this time, as with flush.policy=interval. 0 has the "   \
        "effect of flush.policy=commit.")                                                          \
    ROW("follower.replication.throttled.replicas", REPLICAS, "", 0, 0, TOPIC_CONFIG_NO_EFFECT)     \
    ROW(TOPIC_CONFIG_LEADER_RATE, INT, TOPIC_CONFIG_UNLIMITED, 0, INT64_MAX,                       \
        TOPIC_CONFIG_NO_EFFECT)                                                                    \
    ROW("leader.replication.throttled.replicas", REPLICAS, "", 0, 0, TOPIC_CONFIG_NO_EFFECT)       \
    ROW("max.decompressed.message.bytes", FIXED, "2147483639", 0, 0,                               \
        "Only the default is supported.")                                                          \
    ROW("message.downconversion.enable", BOOL, "true", 0, 0, TOPIC_CONFIG_NO_EFFECT)               \
    ROW("message.format.version", NAME, "3.0-IV1", 0, 0, TOPIC_CONFIG_NO_EFFECT)                   \
    ROW("preallocate", BOOL, "false", 0, 0, TOPIC_CONFIG_NO_EFFECT)                                \
    ROW("remote.copy.lag.bytes", INT, "-1", -1, INT64_MAX, TOPIC_CONFIG_NO_EFFECT)                 \
    ROW("remote.copy.lag.ms", INT, "0", -1, INT64_MAX, TOPIC_CONFIG_NO_EFFECT)                     \
    ROW(CAT_COPY_DISABLE, BOOL, "false", 0, 0,                                                     \
        "With remote.storage.enable: stops the uploads. Uploaded records stay readable, and "      \
        "newer ones stay on the disks until retention deletes them.")                              \
    ROW(TOPIC_CONFIG_LOG_DIR_RATE, INT, TOPIC_CONFIG_UNLIMITED, 0, INT64_MAX,                      \
        "If it is set, it replaces broker.move_bytes_per_s on all nodes. 0 pauses the moves.")     \
    ROW("segment.index.bytes", INT, "10485760", 4, INT32_MAX, TOPIC_CONFIG_NO_EFFECT)              \
    ROW("segment.jitter.ms", INT, "0", 0, INT64_MAX, TOPIC_CONFIG_NO_EFFECT)

/* These rows have the same form, and need CAT_LEVEL_VALIDATORS. TEXT is printable ASCII of up to
 * `max` characters. */
#define TOPIC_CONFIG_VALIDATOR_ROWS(ROW)                                                           \
    ROW(TOPIC_CONFIG_VALIDATOR, TEXT, "", 0, TOPIC_CONFIG_STORAGE_MAX,                             \
        "Validator instance that accepts or refuses each produced record. Empty: none. Only for "  \
        "a single topic.")                                                                         \
    ROW(TOPIC_CONFIG_VALIDATOR_CONFIG, TEXT, "", 0, TOPIC_CONFIG_VALUE_MAX,                        \
        "Text with the rules for this topic, which its validator defines. Only for a single "      \
        "topic.")

#define TOPIC_CONFIG_ROW_ONE(...) +1
#define TOPIC_CONFIG_ROW_NONE(...)
enum {
    TOPIC_CONFIG_COUNT =
        0 TOPIC_CONFIG_ROWS(TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE,
                            TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE),
    /* The settings from TOPIC_CONFIG_COUNT on are shown only if they are set. */
    TOPIC_CONFIG_TOTAL = TOPIC_CONFIG_COUNT TOPIC_CONFIG_KAFKA_ROWS(TOPIC_CONFIG_ROW_ONE)
        TOPIC_CONFIG_VALIDATOR_ROWS(TOPIC_CONFIG_ROW_ONE)
};

/* The effective values of a topic's settings. */
struct topic_config {
#define TOPIC_CONFIG_INT(key, field, ...)  int64_t field;
#define TOPIC_CONFIG_NAME(key, field, ...) char field[TOPIC_CONFIG_STORAGE_MAX + 1];
    TOPIC_CONFIG_ROWS(TOPIC_CONFIG_INT, TOPIC_CONFIG_INT, TOPIC_CONFIG_NAME, TOPIC_CONFIG_ROW_NONE,
                      TOPIC_CONFIG_INT, TOPIC_CONFIG_INT)
#undef TOPIC_CONFIG_INT
#undef TOPIC_CONFIG_NAME
    bool validated; /* the topic names a validator */
};

/* The node's defaults, which are options in the section `broker`. */
struct topic_config_defaults {
#define TOPIC_CONFIG_INT(key, field, ...)  int64_t field;
#define TOPIC_CONFIG_WORD(key, field, ...) int32_t field;
#define TOPIC_CONFIG_NAME(key, field, ...) const char *field;
    TOPIC_CONFIG_ROWS(TOPIC_CONFIG_INT, TOPIC_CONFIG_WORD, TOPIC_CONFIG_NAME, TOPIC_CONFIG_ROW_NONE,
                      TOPIC_CONFIG_ROW_NONE, TOPIC_CONFIG_ROW_NONE)
#undef TOPIC_CONFIG_INT
#undef TOPIC_CONFIG_WORD
#undef TOPIC_CONFIG_NAME
};

/* The first three words of cleanup.policy. The fourth word means the same as the third. */
enum topic_cleanup_policy { TOPIC_DELETE = 0, TOPIC_COMPACT = 1, TOPIC_COMPACT_DELETE = 2 };
static inline bool topic_config_compacts(const struct topic_config *values)
{
    return values->cleanup_policy != TOPIC_DELETE;
}
static inline bool topic_config_deletes(const struct topic_config *values)
{
    return values->cleanup_policy != TOPIC_COMPACT;
}

/* How long the replicas of a tiered topic keep their records; -1: no limit. */
static inline int64_t topic_config_local_ms(const struct topic_config *values)
{
    return values->local_retention_ms == -2 ? values->retention_ms : values->local_retention_ms;
}

enum topic_append_mode { TOPIC_APPEND_ANY, TOPIC_APPEND_CONDITIONAL, TOPIC_APPEND_MIRROR };
enum topic_timestamp_type { TOPIC_CREATE_TIME = 0, TOPIC_LOG_APPEND_TIME = 1 };

/* Describe setting number `i` of a topic: its key, help, effective value and source. The source is
 * the node only if the node's option differs from the table's default. `out` points into
 * `value` and `topic`. Its `values` are left empty. */
void topic_config_describe(int i, const struct topic_config_defaults *defaults,
                           const struct cat_topic *topic, char *value, size_t value_max,
                           struct sti_topic_config *out);
/* Write the value of setting number `i` that the table, and that the node would give a topic. */
void topic_config_fallbacks(int i, const struct topic_config_defaults *defaults,
                            const struct cat_topic *topic, char *of_table, char *of_node,
                            size_t max);
/* True if only the cluster's defaults can have this key. */
bool topic_config_is_cluster_wide(const char *key);
/* True if the values of this key are lists, separated by commas. */
bool topic_config_is_list(const char *key);
/* True for the keys of TOPIC_CONFIG_VALIDATOR_ROWS. */
bool topic_config_is_of_validator(const char *key);
/* True for the lists of throttled replicas, which have no effect. */
bool topic_config_is_throttle_list(const char *key);
/* True if this checked setting needs CAT_LEVEL_TIERING. */
bool topic_config_is_tiering(const char *key, const char *value);
/* True if this checked setting needs CAT_LEVEL_KAFKA_SETTINGS. */
bool topic_config_is_kafka_only(const char *key, const char *value);
/* Rewrite Kafka's spellings of a ratio, a boolean or no limit in place. Other values stay.
 * @param value  has room for TOPIC_CONFIG_VALUE_MAX characters */
void topic_config_respell(const char *key, char *value);
/* Check the key and the value of one setting.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (key, type, range or word), STI_E_UNSUPPORTED */
int topic_config_check(const char *key, const char *value, struct sti_err *err);
/* Returns a checked value in its stored form. An integer is written to `number` without a unit; any
 * other value is returned unchanged. */
const char *topic_config_stored(const char *key, const char *value, char number[UNITS_TEXT_MAX]);
/* Check that the effective values of a topic are consistent with each other. Only conflicts that
 * involve a setting in `given` count, so that a topic with an older conflict can be altered.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
int topic_config_check_combination(const struct cat_setting *given, uint32_t count,
                                   int32_t replication, const struct topic_config *values,
                                   struct sti_err *err);
/* Check that a key exists. The error suggests a similar key.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
int topic_config_check_key(const char *key, struct sti_err *err);
/* Write the effective value of a setting of a topic or draft as text. `key` must exist. */
void topic_config_text(const char *key, const struct topic_config_defaults *defaults,
                       const struct cat_topic *topic, char *text, size_t max);
/* Compute the effective values of a topic or draft, whose settings must have been checked. Only its
 * replication, settings and defaults are read. */
void topic_config_of(const struct topic_config_defaults *defaults, const struct cat_topic *topic,
                     struct topic_config *out);
/* Derive the settings for the storage plugin from the effective values. */
void topic_config_for_storage(const struct topic_config *values, struct sti_storage_settings *out);

/* The words of enumerated settings, terminated by NULL. A setting's value is an index into them. */
extern const char *const topic_config_append_modes[];
extern const char *const topic_config_cleanup_policies[];
extern const char *const topic_config_flush_policies[];
extern const char *const topic_config_timestamp_types[];
extern const char *const topic_config_bools[];
extern const char *const topic_config_codecs[];

#endif /* STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H */
