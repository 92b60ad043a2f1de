/* topic_config.c -- see topic_config.h. */
#include "broker/catalog/topic_config.h"

#include <stddef.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/suggest.h"

const char *const set_cleanup_policies[] = {"delete", "compact", "compact,delete", "delete,compact",
                                            NULL};
const char *const set_flush_policies[] = {"onroll", "interval", "commit", NULL};
const char *const set_timestamp_types[] = {"CreateTime", "LogAppendTime", NULL};
const char *const set_bools[] = {"false", "true", NULL};

enum {
    SEGMENT_MS_LEAST = 1000, /* of segments that are closed early, for retention or compaction */
    RATIO_ONE = 1000000
};

enum set_type { SET_INT, SET_WORD, SET_NAME, SET_FIXED, SET_RATIO };

struct set_row {
    const char *key;
    enum set_type type;
    size_t offset;            /* in struct set_values                                      */
    size_t node_offset;       /* in struct set_defaults; NO_OPTION: it is not there        */
    const char *def;          /* of the table; SET_FIXED: the only word that is honoured   */
    int64_t min, max;         /* SET_INT                                                   */
    const char *unit;         /* SET_INT: of lib/base/units.h                                */
    const char *const *words; /* SET_WORD: its values; SET_FIXED: the words that Kafka has */
    const char *help;
};

static const char *const compression_words[] = {"producer", "uncompressed", "gzip", "snappy",
                                                "lz4",      "zstd",         NULL};

#define NO_OPTION      SIZE_MAX
#define AT(field)      offsetof(struct set_values, field)
#define NODE_AT(field) offsetof(struct set_defaults, field)
#define ROW_INT(key, field, def, min, max, unit, help)                                             \
    {key, SET_INT, AT(field), NODE_AT(field), def, min, max, unit, NULL, help},
#define ROW_WORD(key, field, def, words, help)                                                     \
    {key, SET_WORD, AT(field), NODE_AT(field), def, 0, 0, NULL, words, help},
#define ROW_NAME(key, field, def, help)                                                            \
    {key, SET_NAME, AT(field), NODE_AT(field), def, 0, 0, NULL, NULL, help},
#define ROW_FIXED(key, words, word, help) {key, SET_FIXED, 0, 0, word, 0, 0, NULL, words, help},

#define ROW_RATIO(key, field, def, help)                                                           \
    {key, SET_RATIO, AT(field), NO_OPTION, def, 0, 0, NULL, NULL, help},
#define ROW_TOPIC(key, field, def, min, max, words, unit, help)                                    \
    {key, (words) == NULL ? SET_INT : SET_WORD, AT(field), NO_OPTION, def, min, max, unit, words,  \
     help},

static const struct set_row rows[SET_COUNT] = {
    SET_ROWS(ROW_INT, ROW_WORD, ROW_NAME, ROW_FIXED, ROW_TOPIC, ROW_RATIO)};

static const struct set_row *row_find(const char *key)
{
    for (int i = 0; i < SET_COUNT; i++) {
        if (strcmp(rows[i].key, key) == 0) {
            return &rows[i];
        }
    }
    return NULL;
}

int set_known(const char *key, struct sti_err *err)
{
    struct krn_words near = {.word = key};
    if (row_find(key) != NULL) {
        return STI_OK;
    }
    for (int i = 0; i < SET_COUNT; i++) {
        krn_words_try(&near, rows[i].key);
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       near.nearest == NULL
                           ? "unknown topic setting \"%.80s\""
                           : "unknown topic setting \"%.80s\"; did you mean \"%s\"?",
                       key, near.nearest);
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

/* A number from 0 to 1, in millionths: digits and a point, without the signs, blanks and exponents
 * that strtod would take. */
static bool parse_ratio(const char *value, int64_t *out)
{
    double ratio = strtod(value, NULL);
    *out = (int64_t)(ratio * RATIO_ONE + 0.5);
    return value[0] >= '0' && value[0] <= '1' && value[strspn(value, "0123456789.")] == '\0' &&
           strchr(value, '.') == strrchr(value, '.') && ratio <= 1;
}

static int check_word(const struct set_row *row, const char *value, struct sti_err *err)
{
    char list[160];
    if (word_index(row->words, value) < 0) {
        words_list(row->words, list, sizeof list);
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: expected one of %s, found \"%.40s\"",
                           row->key, list, value);
    }
    if (row->type == SET_FIXED && strcmp(value, row->def) != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "%s=%.40s is not supported by this version; use %s=%s", row->key, value,
                           row->key, row->def);
    }
    return STI_OK;
}

int set_check(const char *key, const char *value, struct sti_err *err)
{
    int64_t number;
    int rc = set_known(key, err);
    if (rc != STI_OK) {
        return rc;
    }
    const struct set_row *row = row_find(key);
    switch (row->type) {
    case SET_INT:
        if (!krn_units_parse(row->unit, value, &number) || number < row->min || number > row->max) {
            char expected[KRN_UNITS_EXPECTED_MAX];
            krn_units_expected(row->unit, row->min, row->max, expected);
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: expected %s, found \"%.40s\"", key,
                               expected, value);
        }
        return STI_OK;
    case SET_RATIO:
        return parse_ratio(value, &number)
                   ? STI_OK
                   : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                                 "%s: expected a number from 0 to 1, found \"%.40s\"", key, value);
    case SET_NAME:
        if (value[0] == '\0' || strlen(value) > SET_STORAGE_MAX) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s: expected the name of an instance, found \"%.80s\"", key, value);
        }
        return STI_OK;
    default:
        return check_word(row, value, err);
    }
}

static bool is_given(const struct cat_setting *given, uint32_t count, const char *key)
{
    for (uint32_t i = 0; i < count; i++) {
        if (strcmp(given[i].key, key) == 0 && given[i].value != NULL) {
            return true;
        }
    }
    return false;
}

int set_agree(const struct cat_setting *given, uint32_t count, int32_t replication,
              const struct set_values *values, struct sti_err *err)
{
    if (is_given(given, count, "min.insync.replicas") &&
        values->min_insync_replicas > replication) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "min.insync.replicas=%lld exceeds the replication of the topic, %d",
                           (long long)values->min_insync_replicas, replication);
    }
    if ((is_given(given, count, "min.compaction.lag.ms") ||
         is_given(given, count, "max.compaction.lag.ms")) &&
        values->min_compaction_lag_ms > values->max_compaction_lag_ms) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "min.compaction.lag.ms=%lld exceeds max.compaction.lag.ms=%lld",
                           (long long)values->min_compaction_lag_ms,
                           (long long)values->max_compaction_lag_ms);
    }
    return STI_OK;
}

const char *set_stored(const char *key, const char *value, char number[KRN_UNITS_TEXT_MAX])
{
    const struct set_row *row = row_find(key);
    int64_t parsed;
    if (value == NULL || row->type != SET_INT || !krn_units_parse(row->unit, value, &parsed)) {
        return value;
    }
    krn_units_text(NULL, parsed, number);
    return number;
}

/* The table's default of a number; "auto" is 0. */
static int64_t default_number(const struct set_row *row)
{
    int64_t value;
    (void)krn_units_parse(row->unit, row->def, &value);
    return value;
}

/* The node's value of a row, in the values. */
static void take_node(const struct set_row *row, const struct set_defaults *d,
                      struct set_values *out)
{
    const void *from = (const char *)d + row->node_offset;
    void *to = (char *)out + row->offset;
    if (row->type == SET_RATIO) {
        (void)parse_ratio(row->def, to);
    } else if (row->node_offset == NO_OPTION) {
        *(int64_t *)to =
            row->words == NULL ? default_number(row) : word_index(row->words, row->def);
    } else if (row->type == SET_INT) {
        memcpy(to, from, sizeof(int64_t));
    } else if (row->type == SET_WORD) {
        int32_t word;
        memcpy(&word, from, sizeof word);
        *(int64_t *)to = word;
    } else if (row->type == SET_NAME) {
        snprintf(out->storage, sizeof out->storage, "%s", d->storage);
    }
}

void set_of_topic(const struct set_defaults *d, const struct cat_topic *topic,
                  struct set_values *out)
{
    memset(out, 0, sizeof *out);
    for (int i = 0; i < SET_COUNT; i++) {
        const char *value = cat_setting(topic, rows[i].key, NULL);
        void *at = (char *)out + rows[i].offset;
        if (value == NULL) {
            take_node(&rows[i], d, out);
        } else if (rows[i].type == SET_INT) {
            (void)krn_units_parse(rows[i].unit, value, at);
        } else if (rows[i].type == SET_RATIO) {
            (void)parse_ratio(value, at);
        } else if (rows[i].type == SET_WORD) {
            *(int64_t *)at = word_index(rows[i].words, value);
        } else if (rows[i].type == SET_NAME) {
            snprintf(out->storage, sizeof out->storage, "%s", value);
        }
    }
    out->min_insync_replicas = cat_min_insync(topic, (uint32_t)topic->replication);
}

void set_for_storage(const struct set_values *values, struct sti_storage_settings *out)
{
    /* Only closed segments are dropped or compacted: one that took records for longer would hold
     * its first ones back. */
    int64_t closed_ms = INT64_MAX;
    if (set_deletes(values) && values->retention_ms >= 0) {
        closed_ms = values->retention_ms;
    }
    if (set_compacts(values) && values->max_compaction_lag_ms < closed_ms) {
        closed_ms = values->max_compaction_lag_ms;
    }
    closed_ms = closed_ms < SEGMENT_MS_LEAST ? SEGMENT_MS_LEAST : closed_ms;
    *out = (struct sti_storage_settings){
        .struct_size = sizeof *out,
        .flush_policy = (int32_t)values->flush_policy,
        .segment_bytes = values->segment_bytes,
        .segment_ms = closed_ms < values->segment_ms ? closed_ms : values->segment_ms,
        .flush_interval_ms = values->flush_interval_ms,
        .index_interval_bytes = values->index_interval_bytes};
}

/* Text of the value at a row's place. */
static void value_text(const struct set_row *row, const struct set_values *values, char *text,
                       size_t max)
{
    const void *at = (const char *)values + row->offset;
    if (row->type == SET_INT) {
        snprintf(text, max, "%lld", (long long)*(const int64_t *)at);
    } else if (row->type == SET_RATIO) {
        snprintf(text, max, "%.7g", (double)*(const int64_t *)at / RATIO_ONE);
    } else if (row->type == SET_WORD) {
        snprintf(text, max, "%s", row->words[*(const int64_t *)at]);
    } else {
        snprintf(text, max, "%s", row->type == SET_NAME ? values->storage : row->def);
    }
}

void set_text(const char *key, const struct set_values *values, char *text, size_t max)
{
    value_text(row_find(key), values, text, max);
}

/* Has the node another default than the table? */
static bool node_differs(const struct set_row *row, const struct set_defaults *defaults)
{
    struct set_values values;
    if (row->node_offset == NO_OPTION) {
        return false;
    }
    memset(&values, 0, sizeof values);
    take_node(row, defaults, &values);
    const int64_t *number = (const void *)((const char *)&values + row->offset);
    switch (row->type) {
    case SET_INT:
        return *number != default_number(row);
    case SET_WORD:
        return strcmp(row->words[*number], row->def) != 0;
    case SET_NAME:
        return strcmp(values.storage, row->def) != 0;
    default:
        return false;
    }
}

void set_describe(int i, const struct set_defaults *defaults, const struct cat_topic *topic,
                  char *value, size_t value_max, struct sti_topic_config *out)
{
    struct set_values values;
    bool own = false, shared = cat_setting(topic, rows[i].key, &own) != NULL && !own;
    set_of_topic(defaults, topic, &values);
    value_text(&rows[i], &values, value, value_max);
    *out =
        (struct sti_topic_config){.struct_size = sizeof *out,
                                  .source = own                                ? STI_CONFIG_TOPIC
                                            : shared                           ? STI_CONFIG_CLUSTER
                                            : node_differs(&rows[i], defaults) ? STI_CONFIG_NODE
                                                                               : STI_CONFIG_DEFAULT,
                                  .key = rows[i].key,
                                  .value = value,
                                  .help = rows[i].help};
}
