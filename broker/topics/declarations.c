/* declarations.c -- see declarations.h. */
#include "broker/topics/declarations.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* The settings that decide what a topic keeps. In those before POLICY, a larger number keeps more,
 * and -1 most. LAG_MAX only follows LAG_MIN, which must not exceed it. */
enum key { AGE, SIZE, TOMBSTONES, LAG_MIN, POLICY, BASIS, LAG_MAX, KEYS };

static_assert((int)KEYS == (int)DECLARED_RAISES_MAX);

static const char *const keys[KEYS] = {
    "retention.ms",   "retention.bytes", "delete.retention.ms",  "min.compaction.lag.ms",
    "cleanup.policy", "retention.basis", "max.compaction.lag.ms"};

struct entry {
    const struct broker_declared *declaration;
    bool is_given[KEYS];
    int64_t values[KEYS];
    bool waits[DECLARED_WORKS];
};

struct broker_declarations {
    pthread_mutex_t mu;    /* protects all fields */
    struct entry *entries; /* sorted by name */
    size_t count;
    size_t next[DECLARED_WORKS]; /* no entry before this one waits */
};

static int64_t *field_of(struct topic_config *values, enum key key)
{
    return (void *)((char *)values + topic_setting_find(keys[key])->offset);
}

/* ---- the table ------------------------------------------------------------------------------ */

/* A setting that is not valid is skipped: broker_declared_check reports it. */
static struct entry entry_of(const struct broker_declared *declaration)
{
    struct entry entry = {.declaration = declaration, .waits = {true, true}};

    for (size_t i = 0; i < declaration->config.count; i++) {
        const char *text = declaration->config.items[i];

        for (enum key key = 0; key < LAG_MAX; key++) {
            size_t len = strlen(keys[key]);
            if (strncmp(text, keys[key], len) != 0 || text[len] != '=' ||
                topic_config_check(keys[key], text + len + 1, NULL) != STI_OK) {
                continue;
            }

            char number[UNITS_TEXT_MAX];
            const struct catalog_setting setting = {
                keys[key], topic_config_stored(keys[key], text + len + 1, number)};
            const struct catalog_topic draft = {
                .replication = 1, .setting_count = 1, .settings = &setting};
            struct topic_config values;

            topic_config_of(&(struct topic_config_defaults){.storage = ""}, &draft, &values);
            entry.is_given[key] = true;
            entry.values[key] = *field_of(&values, key);
        }
    }
    return entry;
}

static int by_name(const void *name, const void *entry)
{
    return strcmp(name, ((const struct entry *)entry)->declaration->name);
}

static int entries_compare(const void *a, const void *b)
{
    return by_name(((const struct entry *)a)->declaration->name, b);
}

/* @locks mu held */
static struct entry *entry_find(const struct broker_declarations *all, const char *name)
{
    return all->count == 0 ? NULL
                           : bsearch(name, all->entries, all->count, sizeof *all->entries, by_name);
}

/* Return a copy of an entry. Without a declaration, it gives no setting. */
static struct entry entry_get(struct broker *broker, const char *name)
{
    struct broker_declarations *all = broker->topics->declarations;

    pthread_mutex_lock(&all->mu);
    const struct entry *found = entry_find(all, name);
    struct entry entry = found != NULL ? *found : (struct entry){0};
    pthread_mutex_unlock(&all->mu);
    return entry;
}

static bool is_same(const struct broker_declared *a, const struct broker_declared *b)
{
    bool same = a->partitions == b->partitions && a->replication == b->replication &&
                a->config.count == b->config.count;

    for (size_t i = 0; same && i < a->config.count; i++) {
        same = strcmp(a->config.items[i], b->config.items[i]) == 0;
    }
    return same;
}

bool broker_declarations_set(struct broker *broker, struct sti_option_rows rows)
{
    struct broker_declarations *all = broker->topics->declarations;
    struct entry *entries = xcalloc(rows.count + 1, sizeof *entries);

    for (size_t i = 0; i < rows.count; i++) {
        entries[i] = entry_of(rows.rows[i]);
    }
    qsort(entries, rows.count, sizeof *entries, entries_compare);

    pthread_mutex_lock(&all->mu);
    bool differs = rows.count != all->count;
    for (struct entry *entry = entries; entry < entries + rows.count; entry++) {
        const struct entry *old = entry_find(all, entry->declaration->name);
        if (old != NULL && is_same(old->declaration, entry->declaration)) {
            memcpy(entry->waits, old->waits, sizeof entry->waits);
        } else {
            differs = true;
        }
    }

    free(all->entries);
    all->entries = entries;
    all->count = rows.count;
    memset(all->next, 0, sizeof all->next);
    pthread_mutex_unlock(&all->mu);
    return differs;
}

void broker_declarations_init(struct broker *broker)
{
    broker->topics->declarations = xcalloc(1, sizeof *broker->topics->declarations);
    pthread_mutex_init(&broker->topics->declarations->mu, NULL);
    (void)broker_declarations_set(broker, broker->topics->conf->declared);
}

void broker_declarations_fini(struct broker *broker)
{
    struct broker_declarations *all = broker->topics->declarations;

    pthread_mutex_destroy(&all->mu);
    free(all->entries);
    free(all);
}

const struct broker_declared *broker_declarations_take(struct broker *broker,
                                                       enum declared_work work)
{
    struct broker_declarations *all = broker->topics->declarations;
    const struct broker_declared *found = NULL;

    pthread_mutex_lock(&all->mu);
    while (found == NULL && all->next[work] < all->count) {
        struct entry *entry = &all->entries[all->next[work]++];
        found = entry->waits[work] ? entry->declaration : NULL;
        entry->waits[work] = false;
    }
    pthread_mutex_unlock(&all->mu);
    return found;
}

void broker_declarations_put(struct broker *broker, const char *name, enum declared_work work)
{
    struct broker_declarations *all = broker->topics->declarations;

    pthread_mutex_lock(&all->mu);
    struct entry *entry = entry_find(all, name);
    if (entry != NULL) {
        entry->waits[work] = true;
        all->next[work] = MIN(all->next[work], (size_t)(entry - all->entries));
    }
    pthread_mutex_unlock(&all->mu);
}

/* ---- what a topic keeps --------------------------------------------------------------------- */

/* Compaction and deletion each remove records that the other keeps. So where the topic has only one
 * of them and its declaration only the other, it keeps everything. */
static void policy_raise(int64_t policy, struct topic_config *values)
{
    const struct topic_config declared = {.cleanup_policy = policy};
    bool compacts = topic_config_compacts(values) && topic_config_compacts(&declared);
    bool deletes = topic_config_deletes(values) && topic_config_deletes(&declared);

    if (!compacts) {
        values->cleanup_policy = TOPIC_DELETE;
    } else if (!deletes) {
        values->cleanup_policy = TOPIC_COMPACT;
    }

    if (!compacts && !deletes) {
        values->retention_ms = values->retention_bytes = -1;
    }
}

/* @return the first key that has changed, or KEYS */
static enum key values_raise(const struct entry *entry, struct topic_config *values)
{
    struct topic_config before = *values;

    for (enum key key = 0; key < POLICY; key++) {
        int64_t *field = field_of(values, key);
        if (entry->is_given[key] && (uint64_t)entry->values[key] > (uint64_t)*field) {
            *field = entry->values[key];
        }
    }

    if (values->min_compaction_lag_ms != before.min_compaction_lag_ms) {
        values->max_compaction_lag_ms =
            MAX(values->max_compaction_lag_ms, values->min_compaction_lag_ms);
    }
    if (entry->is_given[POLICY]) {
        policy_raise(entry->values[POLICY], values);
    }
    if (entry->is_given[BASIS] && entry->values[BASIS] == TOPIC_AGE_FROM_ARRIVAL) {
        values->retention_basis = TOPIC_AGE_FROM_ARRIVAL;
    }

    enum key key = 0;
    while (key < KEYS && *field_of(values, key) == *field_of(&before, key)) {
        key++;
    }
    return key;
}

const struct broker_declared *broker_declarations_protect(struct broker *broker, const char *name,
                                                          struct topic_config *values)
{
    const struct entry entry = entry_get(broker, name);
    return entry.declaration != NULL && values_raise(&entry, values) != KEYS ? entry.declaration
                                                                             : NULL;
}

void broker_declarations_raises(struct broker *broker, const struct catalog_topic *topic,
                                struct declared_raises *out)
{
    const struct entry entry = entry_get(broker, topic->name);
    struct topic_config now, raised;

    topic_config_of(broker->defaults, topic, &now);
    raised = now;
    (void)values_raise(&entry, &raised);

    out->count = 0;
    for (enum key key = 0; key < KEYS; key++) {
        const struct topic_setting *setting = topic_setting_find(keys[key]);
        int64_t value = *field_of(&raised, key);
        bool is_own = false;
        (void)catalog_setting(topic, keys[key], &is_own);

        bool is_inherited = entry.is_given[key] && !is_own;
        if (value == *field_of(&now, key) && !is_inherited) {
            continue;
        }

        char *text = out->settings[out->count].value;
        out->settings[out->count++].key = keys[key];
        if (setting->words != NULL) {
            (void)snprintf(text, UNITS_TEXT_MAX, "%s", setting->words[value]);
        } else {
            units_text(NULL, value, text);
        }
    }
}

/* True if a change takes records within a declared retention.ms by a cause that the declaration does
 * not name: compaction, or a size. A cause that a topic has already stays, because a start that
 * lifted a limit on its size could fill the disk. */
static bool adds_a_cause(const struct entry *entry, const struct topic_config *before,
                         const struct topic_config *after)
{
    bool compacts = topic_config_compacts(after) && !topic_config_compacts(before);
    bool shrinks = topic_config_deletes(after) &&
                   (uint64_t)after->retention_bytes < (uint64_t)before->retention_bytes;

    return entry->is_given[AGE] &&
           ((compacts && !entry->is_given[POLICY]) || (shrinks && !entry->is_given[SIZE]));
}

int broker_declarations_check_change(struct broker *broker, const char *name,
                                     struct topic_config before, struct topic_config after,
                                     struct sti_err *err)
{
    /* A topic that keeps too little already is about to be raised, and may change meanwhile. */
    if (broker_declarations_protect(broker, name, &before) != NULL) {
        return STI_OK;
    }

    const struct entry entry = entry_get(broker, name);
    if (!adds_a_cause(&entry, &before, &after) && values_raise(&entry, &after) == KEYS) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "this would delete records that the topic's declaration keeps: first change "
                       "that on all nodes, and run `streamit reload` (%.110s)",
                       entry.declaration->where);
}
