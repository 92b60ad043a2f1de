/* topic_config.h -- the settings of a topic: the columns of their table, and their values.
 *
 * The names are Kafka's where Kafka has the setting. A value comes from the first of these that has
 * one: the topic, the cluster's defaults, the node's option (the same name with underscores, in the
 * section `broker`), the table. A value that this release does not support is refused, not ignored.
 * The exception are settings that tune Kafka's implementation, and values that another setting
 * overrides. Their help begins with "No effect", which `topic describe` and `doctor` report.
 */
#ifndef STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H
#define STREAMIT_BROKER_CATALOG_TOPIC_CONFIG_H

#include "broker/catalog/catalog.h"
#include "lib/base/units.h"
#include "streamit/broker.h"
#include "streamit/storage.h"

enum {
    TOPIC_CONFIG_STORAGE_MAX = 64,
    TOPIC_CONFIG_VALUE_MAX = 1024,
    TOPIC_SETTINGS_MAX = 64 /* the size of an array with an entry for each setting */
};

#define TOPIC_CONFIG_APPEND_MODE "append.mode"

#define TOPIC_CONFIG_DEAD_LETTERS     "errors.deadletterqueue.group.enable"
#define TOPIC_CONFIG_VALIDATOR        "validator"
#define TOPIC_CONFIG_VALIDATOR_CONFIG "validator.config"

/* These settings exist only among the cluster's defaults; a topic cannot have them. */
#define TOPIC_CONFIG_FOLLOWER_RATE "follower.replication.throttled.rate"
#define TOPIC_CONFIG_LOG_DIR_RATE  "replica.alter.log.dirs.io.max.bytes.per.second"

#define TOPIC_CONFIG_UNLIMITED "9223372036854775807"

enum topic_setting_type {
    SETTING_INT,     /* from `min` to `max` */
    SETTING_WORD,    /* one of `words`; its field holds the index */
    SETTING_RATIO,   /* 0 to 1; its field holds millionths */
    SETTING_NAME,    /* a short name; only `storage` has a field */
    SETTING_TEXT,    /* up to `max` printable ASCII characters; no field */
    SETTING_REPLICAS /* throttled replicas: a list of PARTITION:NODE, or "*"; no field */
};

enum topic_setting_scope {
    SCOPE_ANY,
    SCOPE_TOPIC_ONLY,  /* among the cluster's defaults, it can only have the value `def` */
    SCOPE_CLUSTER_ONLY /* only the cluster's defaults can have it */
};

/* `topic describe` always shows the first group, and other settings only if they are set. */
enum topic_setting_group {
    SETTINGS_COMMON,
    SETTINGS_KAFKA,    /* they exist only because Kafka has them */
    SETTINGS_VALIDATOR /* the topic's validator must check a change */
};

/* A row of the table. Only `key`, `type`, `def` and `help` are always needed. */
struct topic_setting {
    const char *key;
    const char *def; /* the default, as a user would write it */
    const char *help;
    enum topic_setting_type type;
    enum topic_setting_scope scope;
    enum topic_setting_group group;
    bool is_list; /* a client may append and subtract items, which are separated by commas */

    /* Kafka's tools send back all that they have read. Ignore their `def` while the setting is not
     * set, so that they work before the cluster has the level of `needs`. */
    bool skips_default;

    bool has_field;     /* without one, read the text with catalog_setting */
    size_t offset;      /* of the field in struct topic_config */
    const char *option; /* the node's option for the default; NULL: all nodes must agree */
    size_t node_offset; /* of that option in struct topic_config_defaults */

    int64_t min, max;
    const char *unit;         /* see lib/base/units.h */
    const char *const *words; /* terminated by NULL */
};

/* The table, in topic_settings.c. */
extern const struct topic_setting topic_settings[];
extern const int topic_setting_count;

/* Describe row number `i` to a tool that builds a form from it. Any thread. */
struct sti_topic_setting topic_setting_form(int i);

/* Returns the setting with this key, or NULL. */
const struct topic_setting *topic_setting_find(const char *key);

/* The effective values of a topic's settings. Integers, words and ratios must be int64_t. */
struct topic_config {
    int64_t append_mode;
    int64_t cleanup_policy;
    int64_t delete_retention_ms;
    int64_t flush_interval_ms;
    int64_t flush_policy;
    int64_t follower_rate;
    int64_t index_interval_bytes;
    int64_t local_retention_bytes;
    int64_t local_retention_ms;
    int64_t max_compaction_lag_ms;
    int64_t max_decompressed_bytes;
    int64_t max_message_bytes;
    int64_t message_timestamp_after_max_ms;
    int64_t message_timestamp_before_max_ms;
    int64_t message_timestamp_type;
    int64_t min_cleanable_dirty_ratio;
    int64_t min_compaction_lag_ms;
    int64_t min_insync_replicas;
    int64_t producer_id_expiration_ms;
    int64_t producers_per_partition_max;
    int64_t delete_on_disable;
    int64_t tiered;
    int64_t remote_upload_ms;
    int64_t retention_basis;
    int64_t retention_bytes;
    int64_t retention_ms;
    int64_t segment_bytes;
    int64_t segment_ms;
    char storage[TOPIC_CONFIG_STORAGE_MAX + 1];
    int64_t unclean_leader_election;
    bool validated; /* the topic names a validator */
    bool must_sync; /* a stored setting needs storage that can sync; a node's default yields */
    bool commit_is_stored; /* see catalog_syncs_commits */
};

/* The node's defaults, which are options in the section `broker`. Words must be int32_t. */
struct topic_config_defaults {
    int32_t cleanup_policy;
    int64_t delete_retention_ms;
    int64_t flush_interval_ms;
    int32_t flush_policy;
    bool flush_yields; /* not an option: see broker_topic_defaults */
    int64_t index_interval_bytes;
    int64_t local_retention_bytes;
    int64_t local_retention_ms;
    int64_t max_compaction_lag_ms;
    int64_t max_message_bytes;
    int64_t message_timestamp_after_max_ms;
    int64_t message_timestamp_before_max_ms;
    int32_t message_timestamp_type;
    int64_t min_compaction_lag_ms;
    int64_t producer_id_expiration_ms;
    int64_t producers_per_partition_max;
    int64_t remote_upload_ms;
    int32_t retention_basis;
    int64_t retention_bytes;
    int64_t retention_ms;
    int64_t segment_bytes;
    int64_t segment_ms;
    const char *storage;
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
enum topic_retention_basis { TOPIC_AGE_FROM_ARRIVAL, TOPIC_AGE_FROM_TIMESTAMP };
enum topic_timestamp_type { TOPIC_CREATE_TIME = 0, TOPIC_LOG_APPEND_TIME = 1 };

/* Describe setting number `i` of a topic: its key, help, effective value and source. The source is
 * the node only if the node's option differs from the table's default. `out` points into
 * `value` and `topic`. Its `values` are left empty. */
void topic_config_describe(int i, const struct topic_config_defaults *defaults,
                           const struct catalog_topic *topic, char *value, size_t value_max,
                           struct sti_topic_config *out);
/* Write the value of setting number `i` that the table, and that the node would give a topic. */
void topic_config_fallbacks(int i, const struct topic_config_defaults *defaults,
                            const struct catalog_topic *topic, char *of_table, char *of_node,
                            size_t max);
/* Rewrite Kafka's spellings of a ratio, a boolean or no limit in place. Other values stay.
 * @param value  has room for TOPIC_CONFIG_VALUE_MAX characters */
void topic_config_respell(const char *key, char *value);
/* Check the key and the value of one setting.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (key, type, range or word), STI_E_UNSUPPORTED */
[[nodiscard]] int topic_config_check(const char *key, const char *value, struct sti_err *err);
/* Returns a checked value in its stored form. An integer is written to `number` without a unit; any
 * other value is returned unchanged. */
const char *topic_config_stored(const char *key, const char *value, char number[UNITS_TEXT_MAX]);
/* Check that the effective values of a topic are consistent with each other. Only conflicts that
 * involve a setting in `given` count, so that a topic with an older conflict can be altered.
 * @param is_lenient  min.insync.replicas may exceed a replication of 1
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int topic_config_check_combination(const struct catalog_setting *given,
                                                 uint32_t count, int32_t replication,
                                                 bool is_lenient, const struct topic_config *values,
                                                 struct sti_err *err);
/* Check that a key exists. The error suggests a similar key.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int topic_config_check_key(const char *key, struct sti_err *err);
/* Write the effective value of a setting of a topic or draft as text. `key` must exist. */
void topic_config_text(const char *key, const struct topic_config_defaults *defaults,
                       const struct catalog_topic *topic, char *text, size_t max);
/* Compute the effective values of a topic or draft, whose settings must have been checked. Only its
 * replication, settings and defaults are read. */
void topic_config_of(const struct topic_config_defaults *defaults,
                     const struct catalog_topic *topic, struct topic_config *out);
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
