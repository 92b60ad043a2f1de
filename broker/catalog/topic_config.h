/* topic_config.h -- the settings of a topic: one table for names, types, ranges, defaults and help.
 *
 * Names are Kafka's where Kafka has them. A value comes from the topic, else from the cluster's
 * defaults for all topics, else from the node (the option of the same name with underscores in the
 * section `broker`), else from the table. A setting whose value this version cannot honour is
 * refused by name, never taken and ignored.
 */
#ifndef STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H
#define STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H

#include "broker/catalog/catalog.h"
#include "lib/base/units.h"
#include "streamit/broker.h"
#include "streamit/storage.h"

enum { TOPIC_CONFIG_STORAGE_MAX = 64 };

/* The one setting that is not a topic's: it is found among the cluster's defaults only. */
#define TOPIC_CONFIG_FOLLOWER_RATE "follower.replication.throttled.rate"

/* The one table, sorted by key. From it come the checks and the defaults of a topic
 * (topic_config.c), the node's options of the same names (plugin.c) and their documentation.
 *     INT(key, field, default, min, max, unit, help)    a whole number
 *     WORD(key, field, default, words, help)            one of a few words
 *     NAME(key, field, default, help)                   an instance
 *     FIXED(key, words, word, help)                     Kafka's words, of which this version
 * honours one; the node has no option for it
 *     RATIO(key, field, default, help)                  0 to 1, kept in millionths; the node has no
 * option for it
 *     TOPIC(key, field, default, min, max, words, unit, help)
 *                                                   elections depend on it, which are the same on
 * all nodes: the node has no option for it. With words NULL it is a whole number
 */
#define TOPIC_CONFIG_ROWS(INT, WORD, NAME, FIXED, TOPIC, RATIO)                                    \
    WORD("cleanup.policy", cleanup_policy, "delete", topic_config_cleanup_policies,                \
         "What happens to old records. delete: segments are deleted by retention.ms and "          \
         "retention.bytes. compact: the last record of each key is kept, and records without a "   \
         "key are refused.")                                                                       \
    FIXED("compression.type", compression_words, "producer",                                       \
          "Record batches are stored as the producer compressed them.")                            \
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
          "in sync. Only for the whole cluster, not for a single topic. 0: the plugin's option "   \
          "catch_up_bytes_per_second.")                                                            \
    INT("index.interval.bytes", index_interval_bytes, "4k", 64, 1 << 30, "bytes",                  \
        "Bytes of log between two entries of the offset index.")                                   \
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
        "With CreateTime: a batch is refused if its first timestamp is further behind the node's " \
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
        "Limit on the idempotent producers that each partition remembers. Beyond it, the one "     \
        "that has not written for the longest time is forgotten.")                                 \
    INT("retention.bytes", retention_bytes, "-1", -1, INT64_MAX, "bytes",                          \
        "Limit on the size of a partition. Beyond it the oldest segments are deleted. -1: no "     \
        "limit.")                                                                                  \
    INT("retention.ms", retention_ms, "7d", -1, INT64_MAX, "ms",                                   \
        "How long records are kept. A segment is deleted when its newest record is older than "    \
        "this. -1: no limit.")                                                                     \
    INT("segment.bytes", segment_bytes, "128M", 1 << 14, 1 << 30, "bytes",                         \
        "Limit on the size of a segment. A new one is started before an append would exceed it.")  \
    INT("segment.ms", segment_ms, "7d", 1, INT64_MAX, "ms",                                        \
        "A segment older than this, or than retention.ms, is closed at the next append.")          \
    NAME("storage", storage, "storage_mmap",                                                       \
         "Storage instance that stores the topic. It cannot be changed after the topic was "       \
         "created.")                                                                               \
    TOPIC("unclean.leader.election.enable", unclean_leader_election, "false", 0, 0,                \
          topic_config_bools, NULL,                                                                \
          "Whether a replica that may lack acknowledged records becomes leader when no in-sync "   \
          "replica is available. The one with the newest records is elected.")

#define TOPIC_CONFIG_ROW_ONE(...) +1
#define TOPIC_CONFIG_ROW_NONE(...)
enum {
    TOPIC_CONFIG_COUNT =
        0 TOPIC_CONFIG_ROWS(TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE,
                            TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE, TOPIC_CONFIG_ROW_ONE)
};

/* Values in effect. */
struct topic_config {
#define TOPIC_CONFIG_INT(key, field, ...)  int64_t field;
#define TOPIC_CONFIG_NAME(key, field, ...) char field[TOPIC_CONFIG_STORAGE_MAX + 1];
    TOPIC_CONFIG_ROWS(TOPIC_CONFIG_INT, TOPIC_CONFIG_INT, TOPIC_CONFIG_NAME, TOPIC_CONFIG_ROW_NONE,
                      TOPIC_CONFIG_INT, TOPIC_CONFIG_INT)
#undef TOPIC_CONFIG_INT
#undef TOPIC_CONFIG_NAME
};

/* The node's defaults, in the broker's conf struct: the options of the section `broker`. */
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

/* The first three words of cleanup.policy; the fourth is the third in another order. */
enum topic_cleanup_policy { TOPIC_DELETE = 0, TOPIC_COMPACT = 1, TOPIC_COMPACT_DELETE = 2 };
static inline bool topic_config_compacts(const struct topic_config *values)
{
    return values->cleanup_policy != TOPIC_DELETE;
}
static inline bool topic_config_deletes(const struct topic_config *values)
{
    return values->cleanup_policy != TOPIC_COMPACT;
}

enum topic_timestamp_type { TOPIC_CREATE_TIME = 0, TOPIC_LOG_APPEND_TIME = 1 };

/* The i-th setting for describe: key, help, the value in effect as text, and where it comes from:
 * the topic, the cluster, the node if its option is not the table's default, else the table. */
void topic_config_describe(int i, const struct topic_config_defaults *defaults,
                           const struct cat_topic *topic, char *value, size_t value_max,
                           struct sti_topic_config *out);
/* Check one override. @return STI_OK, STI_E_INVALID_ARGUMENT (key, type, range, word),
 * STI_E_UNSUPPORTED */
int topic_config_check(const char *key, const char *value, struct sti_err *err);
/* A checked value as it is stored: numbers without a unit, in `number`; others as they are. */
const char *topic_config_stored(const char *key, const char *value, char number[UNITS_TEXT_MAX]);
/* Can these values of a topic work together? Only what `given` sets, of checked rows, is judged, so
 * that a topic which has other values already can be altered.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
int topic_config_check_combination(const struct cat_setting *given, uint32_t count,
                                   int32_t replication, const struct topic_config *values,
                                   struct sti_err *err);
/* Is there such a key? Otherwise err says so, and which one was perhaps meant. */
int topic_config_check_key(const char *key, struct sti_err *err);
/* The value in effect of the setting `key`, which is known, as text. */
void topic_config_text(const char *key, const struct topic_config *values, char *text, size_t max);
/* Values in effect of a topic, or of a draft: its replication, settings and defaults count. They
 * have been checked. */
void topic_config_of(const struct topic_config_defaults *defaults, const struct cat_topic *topic,
                     struct topic_config *out);
/* What storage acts on. */
void topic_config_for_storage(const struct topic_config *values, struct sti_storage_settings *out);

/* The words of settings whose number is a subscript; NULL-terminated. */
extern const char *const topic_config_cleanup_policies[];
extern const char *const topic_config_flush_policies[];
extern const char *const topic_config_timestamp_types[];
extern const char *const topic_config_bools[];

#endif /* STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H */
