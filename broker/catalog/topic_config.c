/* topic_config.c -- checks, resolves and describes topic settings. */
#include "broker/catalog/topic_config.h"

#include <stdcountof.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "lib/base/suggest.h"
#include "streamit/minmax.h"

enum {
    SEGMENT_MS_MIN = 1000, /* the lowest segment.ms that retention or compaction can force */
    RATIO_ONE = 1000000,
    RATIO_TEXT_MAX = 32 /* the metadata stores a ratio as the client wrote it */
};

const struct topic_setting *topic_setting_find(const char *key)
{
    for (int i = 0; i < topic_setting_count; i++) {
        if (strcmp(topic_settings[i].key, key) == 0) {
            return &topic_settings[i];
        }
    }
    return NULL;
}

int topic_config_check_key(const char *key, struct sti_err *err)
{
    struct suggestion near = {.word = key};
    if (topic_setting_find(key) != NULL) {
        return STI_OK;
    }

    /* The search for a similar key serves only the message. */
    for (int i = 0; err != NULL && i < topic_setting_count; i++) {
        suggestion_try(&near, topic_settings[i].key);
    }

    if (near.nearest == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "unknown topic setting \"%.80s\"", key);
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "unknown topic setting \"%.80s\"; did you mean \"%s\"?", key, near.nearest);
}

static int word_index(const char *const *words, const char *value)
{
    for (int i = 0; words[i] != NULL; i++) {
        if (strcmp(words[i], value) == 0) {
            return i;
        }
    }
    return -1;
}

static void words_list(const char *const *words, char *out, size_t max)
{
    out[0] = '\0';
    for (int i = 0; words[i] != NULL; i++) {
        size_t len = strlen(out);
        snprintf(out + len, max - len, "%s%s", i == 0 ? "" : ", ", words[i]);
    }
}

/* Parse a number from 0 to 1 into millionths. Only digits and one point are accepted, although
 * strtod also accepts signs, blanks and exponents. */
static bool parse_ratio(const char *value, int64_t *out)
{
    double ratio = strtod(value, NULL);
    bool starts_well = value[0] == '0' || value[0] == '1';
    bool is_decimal =
        value[strspn(value, "0123456789.")] == '\0' && strchr(value, '.') == strrchr(value, '.');
    bool valid = starts_well && is_decimal && ratio <= 1;

    *out = valid ? (int64_t)(ratio * RATIO_ONE + 0.5) : 0;
    return valid;
}

/* True for a short text of printable ASCII. Other bytes could make a description undecodable. */
static bool is_text(const char *value, int64_t len_max)
{
    size_t len = 0;
    while (value[len] >= ' ' && value[len] <= '~') {
        len++;
    }
    return value[len] == '\0' && (int64_t)len <= len_max;
}

static int check_word(const struct topic_setting *setting, const char *value, struct sti_err *err)
{
    char list[160];

    if (word_index(setting->words, value) < 0) {
        words_list(setting->words, list, sizeof list);
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: expected one of %s, found \"%.40s\"",
                           setting->key, list, value);
    }
    return STI_OK;
}

/* True for "*", and for a list of PARTITION:NODE, which may be empty. */
static bool is_replica_list(const char *value)
{
    static const char digits[] = "0123456789";
    if (strcmp(value, "*") == 0) {
        return true;
    }

    const char *at = value;
    while (*at != '\0') {
        size_t partition = strspn(at, digits);
        if (partition == 0 || at[partition] != ':') {
            return false;
        }
        at += partition + 1;

        size_t node = strspn(at, digits);
        if (node == 0) {
            return false;
        }
        at += node;

        if (*at == ',') {
            at++;
        }
    }

    return strlen(value) <= TOPIC_CONFIG_VALUE_MAX;
}

void topic_config_respell(const char *key, char *value)
{
    const struct topic_setting *setting = topic_setting_find(key);
    int64_t number;

    if (strcmp(key, "retention.bytes") == 0 && units_parse(NULL, value, &number) && number < 0) {
        units_text(NULL, -1, value); /* in Kafka, every negative size means no limit */
    } else if (setting != NULL && setting->type == SETTING_RATIO) {
        /* Kafka accepts forms such as 1.0E-4, which parse_ratio does not. */
        char *end;
        double ratio = strtod(value, &end);
        bool is_number = end != value && *end == '\0';
        if (is_number && ratio >= 0 && ratio <= 1) {
            snprintf(value, RATIO_TEXT_MAX, "%.6f", ratio);
        }
    } else if (setting != NULL && setting->words == topic_config_bools) {
        /* Kafka ignores the case of true and false. */
        for (const char *const *word = topic_config_bools; *word != NULL; word++) {
            if (strcasecmp(value, *word) == 0) {
                memcpy(value, *word, strlen(*word));
            }
        }
    }
}

int topic_config_check(const char *key, const char *value, struct sti_err *err)
{
    int64_t number;
    int rc = topic_config_check_key(key, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct topic_setting *setting = topic_setting_find(key);
    switch (setting->type) {
    case SETTING_INT:
        if (!units_parse(setting->unit, value, &number) || number < setting->min ||
            number > setting->max) {
            char expected[UNITS_EXPECTED_MAX];
            units_expected(setting->unit, setting->min, setting->max, expected);
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: expected %s, found \"%.40s\"", key,
                               expected, value);
        }
        return STI_OK;

    case SETTING_RATIO:
        if (strlen(value) <= RATIO_TEXT_MAX && parse_ratio(value, &number)) {
            return STI_OK;
        }
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s: expected a number from 0 to 1, found \"%.40s\"", key, value);

    case SETTING_NAME:
        if (value[0] == '\0' || !is_text(value, TOPIC_CONFIG_STORAGE_MAX)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s: expected the name of an instance, found \"%.80s\"", key, value);
        }
        return STI_OK;

    case SETTING_TEXT:
        if (is_text(value, setting->max)) {
            return STI_OK;
        }
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s: expected at most %lld printable ASCII characters", key,
                           (long long)setting->max);

    case SETTING_REPLICAS:
        if (is_replica_list(value)) {
            return STI_OK;
        }
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s: expected * or a short list of PARTITION:NODE, found \"%.40s\"", key,
                           value);

    default:
        return check_word(setting, value, err);
    }
}

/* Returns the value that a request sets, or NULL. */
static const char *given_value(const struct catalog_setting *given, uint32_t count, const char *key)
{
    for (uint32_t i = 0; i < count; i++) {
        if (strcmp(given[i].key, key) == 0) {
            return given[i].value;
        }
    }
    return NULL;
}

int topic_config_check_combination(const struct catalog_setting *given, uint32_t count,
                                   int32_t replication, bool is_lenient,
                                   const struct topic_config *values, struct sti_err *err)
{
    /* These two conflicts count only if the request sets a value that is involved. Otherwise a
     * default could block unrelated changes. */
    const char *min_insync = given_value(given, count, "min.insync.replicas");
    bool may_exceed = is_lenient && replication == 1;
    if (min_insync != NULL && strtoll(min_insync, NULL, 10) > replication && !may_exceed) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "min.insync.replicas=%s exceeds the replication of the topic, %d",
                           min_insync, replication);
    }

    bool sets_lag = given_value(given, count, "min.compaction.lag.ms") != NULL ||
                    given_value(given, count, "max.compaction.lag.ms") != NULL;
    if (sets_lag && values->min_compaction_lag_ms > values->max_compaction_lag_ms) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "min.compaction.lag.ms=%lld exceeds max.compaction.lag.ms=%lld",
                           (long long)values->min_compaction_lag_ms,
                           (long long)values->max_compaction_lag_ms);
    }

    if (values->tiered != 0 && topic_config_compacts(values)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, CATALOG_TIERED_COMPACTED);
    }
    return STI_OK;
}

const char *topic_config_stored(const char *key, const char *value, char number[UNITS_TEXT_MAX])
{
    const struct topic_setting *setting = topic_setting_find(key);
    int64_t parsed;

    if (value == NULL || setting->type != SETTING_INT ||
        !units_parse(setting->unit, value, &parsed)) {
        return value;
    }

    if (setting->min < 0 && units_is_unlimited(value)) {
        parsed = -1;
    }

    /* Numbers are stored without a unit, because the state machine reads them with strtoll. */
    units_text(NULL, parsed, number);
    return number;
}

/* The table's default of an integer setting; "auto" yields 0. */
static int64_t default_number(const struct topic_setting *setting)
{
    int64_t value;
    (void)units_parse(setting->unit, setting->def, &value);
    return value;
}

/* Set one value of `out` to the node's option, or to the table's default if there is no option. */
static void copy_node_default(const struct topic_setting *setting,
                              const struct topic_config_defaults *d, struct topic_config *out)
{
    const void *from = (const char *)d + setting->node_offset;
    void *to = (char *)out + setting->offset;

    if (setting->type == SETTING_RATIO) {
        (void)parse_ratio(setting->def, to);
    } else if (setting->option == NULL && setting->words == NULL) {
        *(int64_t *)to = default_number(setting);
    } else if (setting->option == NULL) {
        *(int64_t *)to = word_index(setting->words, setting->def);
    } else if (setting->type == SETTING_INT) {
        memcpy(to, from, sizeof(int64_t));
    } else if (setting->type == SETTING_WORD) {
        /* The node's option has 32 bits, and the topic's field 64. */
        int32_t word;
        memcpy(&word, from, sizeof word);
        *(int64_t *)to = word;
    } else if (setting->type == SETTING_NAME) {
        snprintf(out->storage, sizeof out->storage, "%s", d->storage);
    }
}

/* Make the flush policy at least as strict as Kafka's flush.messages and flush.ms require. */
static void apply_flush_limits(const struct catalog_topic *topic, struct topic_config *values)
{
    const char *text = catalog_setting(topic, "flush.ms", NULL);
    int64_t ms = text == NULL ? INT64_MAX : strtoll(text, NULL, 10);
    bool is_stored = catalog_setting(topic, "flush.policy", NULL) != NULL;

    values->commit_is_stored = catalog_syncs_commits(topic);
    values->must_sync = values->commit_is_stored || ms < INT64_MAX ||
                        (is_stored && values->flush_policy != STI_FLUSH_ONROLL);

    if (values->commit_is_stored) {
        values->flush_policy = STI_FLUSH_COMMIT;
    } else if (ms < INT64_MAX && values->flush_policy != STI_FLUSH_COMMIT) {
        /* flush.interval.ms counts only if the policy already uses it. */
        int64_t longest = values->flush_interval_ms;
        if (values->flush_policy != STI_FLUSH_INTERVAL) {
            longest = topic_setting_find("flush.interval.ms")->max;
        }

        values->flush_policy = STI_FLUSH_INTERVAL;
        values->flush_interval_ms = MIN(ms, longest);
    }
}

/* Read the values as they were set, before one setting limits another. */
static void values_as_set(const struct topic_config_defaults *d, const struct catalog_topic *topic,
                          struct topic_config *out)
{
    memset(out, 0, sizeof *out);
    for (int i = 0; i < topic_setting_count; i++) {
        if (!topic_settings[i].has_field) {
            continue;
        }

        const char *value = catalog_setting(topic, topic_settings[i].key, NULL);
        void *at = (char *)out + topic_settings[i].offset;

        /* Stored values were checked when they were set, so parsing them cannot fail. */
        if (value == NULL) {
            copy_node_default(&topic_settings[i], d, out);
        } else if (topic_settings[i].type == SETTING_INT) {
            (void)units_parse(topic_settings[i].unit, value, at);
        } else if (topic_settings[i].type == SETTING_RATIO) {
            (void)parse_ratio(value, at);
        } else if (topic_settings[i].type == SETTING_WORD) {
            *(int64_t *)at = word_index(topic_settings[i].words, value);
        } else if (topic_settings[i].type == SETTING_NAME) {
            snprintf(out->storage, sizeof out->storage, "%s", value);
        }
    }
}

void topic_config_of(const struct topic_config_defaults *d, const struct catalog_topic *topic,
                     struct topic_config *out)
{
    const char *validator = catalog_setting(topic, TOPIC_CONFIG_VALIDATOR, NULL);

    values_as_set(d, topic, out);
    out->validated = validator != NULL && validator[0] != '\0';

    /* Show the value that the leader of a partition applies. */
    uint32_t replicas = (uint32_t)topic->replication;
    const struct catalog_partition partition = {.replica_count = replicas,
                                                .min_insync = catalog_min_insync(topic, replicas)};
    out->min_insync_replicas = catalog_needed_in_sync(&partition);

    apply_flush_limits(topic, out);

    if (topic->remotes != NULL && out->tiered != 0) { /* a default may have changed since */
        out->cleanup_policy = TOPIC_DELETE;
    }
}

void topic_config_for_storage(const struct topic_config *values, struct sti_storage_settings *out)
{
    /* Retention and compaction work on closed segments only, so a segment must close within their
     * time limits. */
    int64_t closed_ms = INT64_MAX;

    if (topic_config_deletes(values) && values->retention_ms >= 0) {
        closed_ms = values->retention_ms;
    }
    if (topic_config_compacts(values) && values->max_compaction_lag_ms < closed_ms) {
        closed_ms = values->max_compaction_lag_ms;
    }
    if (values->tiered != 0 && topic_config_local_ms(values) >= 0) {
        closed_ms = MIN(closed_ms, topic_config_local_ms(values));
    }

    closed_ms = MAX(closed_ms, SEGMENT_MS_MIN);

    /* An interval of 0 indexes every batch, as 1 does. But for a storage, 0 means its default. */
    int64_t index_interval_bytes = MAX(values->index_interval_bytes, 1);
    *out = (struct sti_storage_settings){.struct_size = sizeof *out,
                                         .flush_policy = (int32_t)values->flush_policy,
                                         .segment_bytes = values->segment_bytes,
                                         .segment_ms = MIN(closed_ms, values->segment_ms),
                                         .flush_interval_ms = values->flush_interval_ms,
                                         .index_interval_bytes = index_interval_bytes};
}

/* Write the effective value of a setting as text. */
static void value_text(const struct topic_setting *setting,
                       const struct topic_config_defaults *defaults,
                       const struct catalog_topic *topic, char *text, size_t max)
{
    struct topic_config values;

    if (!setting->has_field) {
        const char *stored = catalog_setting(topic, setting->key, NULL);
        snprintf(text, max, "%s", stored != NULL ? stored : setting->def);
        return;
    }

    topic_config_of(defaults, topic, &values);
    const void *at = (const char *)&values + setting->offset;

    if (setting->type == SETTING_INT) {
        snprintf(text, max, "%lld", (long long)*(const int64_t *)at);
    } else if (setting->type == SETTING_RATIO) {
        snprintf(text, max, "%.7g", (double)*(const int64_t *)at / RATIO_ONE);
    } else if (setting->type == SETTING_WORD) {
        snprintf(text, max, "%s", setting->words[*(const int64_t *)at]);
    } else {
        snprintf(text, max, "%s", values.storage);
    }
}

void topic_config_text(const char *key, const struct topic_config_defaults *defaults,
                       const struct catalog_topic *topic, char *text, size_t max)
{
    value_text(topic_setting_find(key), defaults, topic, text, max);
}

void topic_config_fallbacks(int i, const struct topic_config_defaults *defaults,
                            const struct catalog_topic *topic, char *of_table, char *of_node,
                            size_t max)
{
    const struct topic_setting *setting = &topic_settings[i];
    const struct catalog_topic plain = {.replication = topic->replication};
    char number[UNITS_TEXT_MAX];

    /* A topic without settings and cluster defaults shows the values of the node. */
    value_text(setting, defaults, &plain, of_node, max);

    const char *text = of_node;
    bool yields = defaults->flush_yields && strcmp(setting->key, "flush.policy") == 0;
    if (setting->option != NULL && !yields) {
        text = topic_config_stored(setting->key, setting->def, number);
    }
    snprintf(of_table, max, "%s", text);
}

/* True if the node's option differs from the table's default. */
static bool node_differs(const struct topic_setting *setting,
                         const struct topic_config_defaults *defaults)
{
    struct topic_config values;
    if (setting->option == NULL) {
        return false;
    }

    memset(&values, 0, sizeof values);
    copy_node_default(setting, defaults, &values);
    const int64_t *number = (const void *)((const char *)&values + setting->offset);

    switch (setting->type) {
    case SETTING_INT:
        return *number != default_number(setting);
    case SETTING_WORD:
        return strcmp(setting->words[*number], setting->def) != 0;
    case SETTING_NAME:
        return strcmp(values.storage, setting->def) != 0;
    default:
        return false;
    }
}

/* The help for a setting that has been set. It says so if the value has no effect on this topic. */
static const char *help_as_set(const struct topic_setting *setting,
                               const struct topic_config_defaults *defaults,
                               const struct catalog_topic *topic)
{
    struct topic_config set, now;

    values_as_set(defaults, topic, &set);
    topic_config_of(defaults, topic, &now);
    const char *codec = catalog_setting(topic, "compression.type", NULL);

    /* A default is meant for the topics that can use it, so some reasons need an own value. */
    bool own = false;
    (void)catalog_setting(topic, setting->key, &own);

    static const char needs_compact[] = "No effect. It needs cleanup.policy=compact.";
    static const char needs_delete[] = "No effect. It needs cleanup.policy=compact,delete.";
    static const char needs_tiering[] = "No effect. It needs remote.storage.enable=true.";
    bool never_compacts = own && now.cleanup_policy == TOPIC_DELETE;
    bool never_deletes = own && now.cleanup_policy == TOPIC_COMPACT;
    bool is_local = own && now.tiered == 0;

    const struct {
        const char *key;
        bool overridden;
        const char *help;
    } reasons[] = {
        {"cleanup.policy", set.cleanup_policy != now.cleanup_policy,
         "No effect. A tiered topic is never compacted."},
        {"compression.type", codec != NULL && strcmp(codec, "producer") != 0,
         "No effect. Record batches are stored as the producer compressed them."},
        {"flush.interval.ms", set.flush_interval_ms != now.flush_interval_ms,
         "No effect. flush.ms decides the interval."},
        {"flush.interval.ms", own && now.flush_policy != STI_FLUSH_INTERVAL,
         "No effect. It needs flush.policy=interval."},
        {"remote.upload.ms", is_local, needs_tiering},
        {"local.retention.bytes", is_local && set.local_retention_bytes >= 0, needs_tiering},
        {"local.retention.ms", is_local && set.local_retention_ms >= 0, needs_tiering},
        {"retention.bytes", never_deletes && now.retention_bytes >= 0, needs_delete},
        {"retention.ms", never_deletes && now.retention_ms >= 0, needs_delete},
        {"delete.retention.ms", never_compacts, needs_compact},
        {"max.compaction.lag.ms", never_compacts, needs_compact},
        {"min.cleanable.dirty.ratio", never_compacts, needs_compact},
        {"min.compaction.lag.ms", never_compacts, needs_compact},
        {"flush.policy", set.flush_policy != now.flush_policy,
         "No effect. flush.messages or flush.ms needs a stricter policy."},
        {"max.compaction.lag.ms", now.min_compaction_lag_ms > now.max_compaction_lag_ms,
         "No effect. min.compaction.lag.ms is longer."},
        {"min.insync.replicas", set.min_insync_replicas > now.min_insync_replicas,
         "No effect. It exceeds the number of replicas, which applies instead."}};
    for (size_t i = 0; i < countof(reasons); i++) {
        if (reasons[i].overridden && strcmp(reasons[i].key, setting->key) == 0) {
            return reasons[i].help;
        }
    }

    return setting->help;
}

void topic_config_describe(int i, const struct topic_config_defaults *defaults,
                           const struct catalog_topic *topic, char *value, size_t value_max,
                           struct sti_topic_config *out)
{
    bool own = false;
    bool of_cluster = catalog_setting(topic, topic_settings[i].key, &own) != NULL && !own;

    value_text(&topic_settings[i], defaults, topic, value, value_max);
    *out = (struct sti_topic_config){.struct_size = sizeof *out,
                                     .source = STI_CONFIG_DEFAULT,
                                     .key = topic_settings[i].key,
                                     .value = value,
                                     .help = topic_settings[i].help};

    bool yields = defaults->flush_yields && strcmp(out->key, "flush.policy") == 0;
    if (own) {
        out->source = STI_CONFIG_TOPIC;
    } else if (of_cluster) {
        out->source = STI_CONFIG_CLUSTER;
    } else if (yields) {
        out->help = "Not synced. The storage of this topic cannot sync, so the default is onroll.";
    } else if (node_differs(&topic_settings[i], defaults)) {
        out->source = STI_CONFIG_NODE;
    }

    if (out->source != STI_CONFIG_DEFAULT) {
        out->help = help_as_set(&topic_settings[i], defaults, topic);
    }

    if (!topic_settings[i].has_field && (own || of_cluster)) { /* it may be longer than `value` */
        out->value = catalog_setting(topic, topic_settings[i].key, NULL);
    }
}
