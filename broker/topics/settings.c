/* settings.c -- turns the settings of a call into the entries that are stored.
 *
 *     rewrite (only with STI_TOPIC_LENIENT) -> check -> remove units -> check against the cluster
 *
 * Rewriting only changes texts, so the same checks hold for every client. A list is extended or
 * reduced from the image of the proposing node. The command names the old list; if another change
 * has replaced it meanwhile, the command is rejected and the call runs again (admin.c).
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"
#include "broker/topics/validators.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { TEXT_SIZE = TOPIC_CONFIG_VALUE_MAX + 1 };

static const char blanks[] = " \t\r\n";

static int given_twice(const char *key, struct sti_err *err)
{
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%.80s is given twice", key);
}

int broker_topic_settings_check(const struct sti_topic_change *call, bool alter,
                                struct sti_err *err)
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

        const struct topic_setting *setting = topic_setting_find(entry->key);
        bool for_all_topics = (call->flags & STI_TOPIC_DEFAULTS) != 0;
        bool is_default = entry->value == NULL || strcmp(entry->value, setting->def) == 0;
        if (!for_all_topics && setting->scope == SCOPE_CLUSTER_ONLY) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s cannot be set for a single topic: set it for the whole cluster, "
                               "as a default of all topics",
                               entry->key);
        }
        if (for_all_topics && setting->scope == SCOPE_TOPIC_ONLY && !is_default) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s cannot be a default of all topics: set it for a single topic",
                               entry->key);
        }
        if (strcmp(entry->key, "storage") == 0 && (for_all_topics || entry->value == NULL)) {
            return sti_err_set(err, STI_E_UNSUPPORTED,
                               "storage cannot be reset, or set for all topics: name an instance "
                               "for one topic");
        }
        for (uint32_t j = 0; j < i; j++) {
            if (strcmp(call->config[j]->key, entry->key) == 0) {
                return given_twice(entry->key, err);
            }
        }
    }

    return STI_OK;
}

/* ---- rewriting ------------------------------------------------------------------------------ */

/* The length of the first `len` characters of a text without the blanks at their end. */
static size_t trimmed_len(const char *text, size_t len)
{
    while (len > 0 && strchr(blanks, text[len - 1]) != NULL) {
        len--;
    }
    return len;
}

/* Returns the next item of a list and its length, and advances `list`. NULL after the last. */
static const char *item_next(const char **list, size_t *len)
{
    const char *item = *list + strspn(*list, ", \t\r\n");
    *list = item + strcspn(item, ",");
    *len = trimmed_len(item, (size_t)(*list - item));
    return *len > 0 ? item : NULL;
}

/* @param list  has no blanks around its items, and no empty ones */
static bool items_contain(const char *list, const char *item, size_t len)
{
    for (const char *at = list, *comma; *at != '\0'; at = comma + (*comma == ',')) {
        comma = strchrnul(at, ',');
        if ((size_t)(comma - at) == len && at[0] == item[0] && memcmp(at, item, len) == 0) {
            return true;
        }
    }
    return false;
}

/* Append the items of `list` that are neither in `out` nor in `except`. These two must be empty, or
 * results of this function. `out` must have room for `list`. */
static void items_append(char *out, const char *list, const char *except)
{
    size_t len, used = strlen(out);

    for (const char *item; (item = item_next(&list, &len)) != NULL;) {
        if (!items_contain(out, item, len) && !items_contain(except, item, len)) {
            used += (size_t)snprintf(out + used, TEXT_SIZE - used, "%s%.*s", used > 0 ? "," : "",
                                     (int)len, item);
        }
    }
}

/* Write the list that results from an operation. Only a list of throttled replicas, which has no
 * effect, can be valid and too long. It becomes "*". */
static void list_rewrite(const struct broker *broker, const struct catalog_topic *topic,
                         const struct sti_config_entry *entry, int operation, char *out)
{
    char current[TEXT_SIZE] = "";
    bool subtracts = operation == STI_CONFIG_SUBTRACT;

    if (operation != STI_CONFIG_SET) {
        topic_config_text(entry->key, broker->defaults, topic, current, sizeof current);
    }

    bool fits = strlen(current) + 1 + strlen(entry->value) < TEXT_SIZE;
    if (!fits || (operation == STI_CONFIG_APPEND && strcmp(current, "*") == 0)) {
        snprintf(out, TEXT_SIZE, "*");
        return;
    }

    char removed[TEXT_SIZE] = "";
    items_append(removed, subtracts ? entry->value : "", "");
    items_append(out, current, removed);
    items_append(out, subtracts ? "" : entry->value, "");
}

/* Write the value of an entry as StreamIt spells it. `out` is empty. */
static int value_rewrite(const struct broker *broker, const struct catalog_topic *topic,
                         const struct sti_config_entry *entry, int operation, char *out,
                         struct sti_err *err)
{
    const struct topic_setting *setting = topic_setting_find(entry->key); /* not checked yet */
    if (setting != NULL && setting->is_list) {
        list_rewrite(broker, topic, entry, operation, out);
        return STI_OK;
    }
    const char *value = entry->value + strspn(entry->value, blanks);
    size_t len = trimmed_len(value, strlen(value));
    if (operation != STI_CONFIG_SET || len >= TEXT_SIZE) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%.80s: %s", entry->key,
                           len >= TEXT_SIZE
                               ? "the value is too long"
                               : "cannot append or subtract, because it is not a list");
    }

    bool is_text = setting != NULL && setting->type == SETTING_TEXT;
    size_t sign = value[0] == '+' && !is_text;
    memcpy(out, value + sign, len - sign);
    topic_config_respell(entry->key, out);
    return STI_OK;
}

/* True if an entry of an alteration could be refused, although it changes nothing. Tools send back
 * all settings that they have read. */
static bool changes_nothing(const struct broker *broker, const struct catalog_topic *topic,
                            const struct sti_config_entry *entry)
{
    const struct topic_setting *setting = topic_setting_find(entry->key);
    if (entry->value == NULL) {
        return setting == NULL;
    }

    if (setting != NULL && setting->skips_default) {
        return strcmp(entry->value, setting->def) == 0 &&
               catalog_setting(topic, entry->key, NULL) == NULL;
    }

    const char *storage = catalog_setting(topic, "storage", NULL);
    return strcmp(entry->key, "storage") == 0 &&
           strcmp(entry->value, storage != NULL ? storage : broker->defaults->storage) == 0;
}

static int too_many(struct sti_err *err)
{
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "more settings are given than a topic has");
}

/* Fill `out` with the rewritten settings of a call, and check them. */
static int settings_rewrite(const struct broker *broker, const struct catalog_image *image,
                            const struct sti_topic_change *call, bool alter,
                            struct broker_settings *out, struct sti_err *err)
{
    struct sti_config_entry entries[TOPIC_SETTINGS_MAX];
    const struct sti_config_entry *config[TOPIC_SETTINGS_MAX];
    const struct catalog_topic draft = {.replication =
                                            alter ? CATALOG_REPLICATION_MAX : call->replication,
                                        .defaults = image->defaults};
    const struct catalog_topic *found = alter ? catalog_find(image, call->name) : NULL;
    const struct catalog_topic *topic = found != NULL ? found : &draft;
    const uint8_t *operations = alter ? call->operations : NULL;

    if (call->config_count > 2 * (uint32_t)topic_setting_count) {
        return too_many(err);
    }

    for (uint32_t i = 0; i < call->config_count; i++) {
        struct sti_config_entry entry = *call->config[i];
        if (alter && changes_nothing(broker, topic, &entry)) {
            continue;
        }
        if (out->count == (uint32_t)topic_setting_count) {
            return too_many(err);
        }

        /* Check this first, because a list takes long to rewrite. */
        for (uint32_t j = 0; j < out->count; j++) {
            if (strcmp(entries[j].key, entry.key) == 0) {
                return given_twice(entry.key, err);
            }
        }

        if (entry.value != NULL) {
            int operation = operations != NULL ? operations[i] : STI_CONFIG_SET;
            int rc = value_rewrite(broker, topic, &entry, operation, out->texts[out->count], err);
            if (rc != STI_OK) {
                return rc;
            }

            entry.value = out->texts[out->count];
            if (operation != STI_CONFIG_SET) {
                out->bases[out->base_count++] = (struct catalog_setting){
                    .key = entry.key, .value = catalog_setting(topic, entry.key, NULL)};
            }
        }

        entries[out->count] = entry;
        config[out->count] = &entries[out->count];
        out->entries[out->count++] =
            (struct catalog_setting){.key = entry.key, .value = entry.value};
    }

    const struct sti_topic_change rewritten = {
        .flags = call->flags, .config = config, .config_count = out->count};
    return broker_topic_settings_check(&rewritten, alter, err);
}

/* ---- the entries ---------------------------------------------------------------------------- */

/* Check a valid setting against what the cluster supports. */
static int cluster_check(const struct broker *broker, const struct catalog_setting *entry,
                         const char *given, bool is_kafka_on_one_node, struct sti_err *err)
{
    if (entry->value == NULL) {
        return STI_OK;
    }

    uint64_t limit = broker_replicable_bytes_max(broker);
    bool is_too_large =
        strcmp(entry->key, "max.message.bytes") == 0 && strtoull(entry->value, NULL, 10) > limit;
    if (is_too_large && !is_kafka_on_one_node) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "max.message.bytes = %.40s: only batches of up to %llu bytes can be "
                           "replicated; first raise message_bytes_max of the peer plugin on "
                           "all nodes",
                           given, (unsigned long long)limit);
    }

    return STI_OK;
}

static bool is_mirror(const char *mode)
{
    return mode != NULL && strcmp(mode, topic_config_append_modes[TOPIC_APPEND_MIRROR]) == 0;
}

bool broker_topic_is_copy(const struct catalog_topic *topic)
{
    return topic != NULL && is_mirror(catalog_setting(topic, TOPIC_CONFIG_APPEND_MODE, NULL));
}

/* A mirrored topic is exempt from the rules for records, and one foreign record ends its copy. So
 * only a client that may alter the cluster can begin or end that mode. */
static int mode_authorize(struct broker *broker, const struct catalog_topic *topic,
                          const struct sti_request *request, const struct catalog_setting *entry,
                          struct sti_err *err)
{
    if (strcmp(entry->key, TOPIC_CONFIG_APPEND_MODE) != 0) {
        return STI_OK;
    }

    if (is_mirror(entry->value) == broker_topic_is_copy(topic)) {
        return STI_OK;
    }

    int rc = broker_authorize(broker, request, STI_OP_ALTER, "", err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "a change to or from append.mode=mirror");
    }
    return STI_OK;
}

/* Nodes that are down count, and so do those of node.cluster that have not registered yet. */
static bool is_only_node(const struct broker *broker, const struct catalog_image *image)
{
    uint32_t registered = image->nodes == NULL ? 0 : image->nodes->count;
    return registered <= 1 && broker->host->node->cluster_count <= 1;
}

int broker_topic_settings_prepare(struct broker *broker, const struct catalog_image *image,
                                  struct sti_topic_change *call, bool alter, const char *caller,
                                  struct broker_settings **out, struct sti_err *err)
{
    size_t texts = MIN(call->config_count, (size_t)topic_setting_count);
    struct broker_settings *settings = xcalloc(1, sizeof *settings + texts * TEXT_SIZE);
    *out = settings;

    bool lenient = (call->flags & STI_TOPIC_LENIENT) != 0;
    settings->is_kafka_on_one_node = lenient && is_only_node(broker, image);

    int rc;
    if (lenient) {
        rc = settings_rewrite(broker, image, call, alter, settings, err);
    } else {
        rc = broker_topic_settings_check(call, alter, err);
    }

    /* Checked keys are known and differ, so they fit. */
    for (uint32_t i = 0; rc == STI_OK && !lenient && i < call->config_count; i++) {
        settings->entries[settings->count++] =
            (struct catalog_setting){.key = call->config[i]->key, .value = call->config[i]->value};
    }

    for (uint32_t i = 0; rc == STI_OK && i < settings->count; i++) {
        struct catalog_setting *entry = &settings->entries[i];
        const char *given = entry->value;
        entry->value = topic_config_stored(entry->key, given, settings->texts[i]);

        rc = cluster_check(broker, entry, given, settings->is_kafka_on_one_node, err);
        if (rc == STI_OK && caller[0] != '\0') {
            rc = mode_authorize(broker, alter ? catalog_find(image, call->name) : NULL,
                                call->request, entry, err);
        }
    }

    if (rc == STI_OK) {
        rc = broker_owner_settings_check(broker, caller, settings->entries, settings->count, err);
    }
    if (rc == STI_OK) {
        rc = broker_validator_check_settings(broker, alter ? catalog_find(image, call->name) : NULL,
                                             settings->entries, settings->count, err);
    }

    return broker_topic_set_error_part(call, STI_TOPIC_PART_CONFIG, rc);
}

struct topic_config_defaults broker_topic_defaults(const struct broker *broker,
                                                   const struct catalog_topic *topic)
{
    struct topic_config_defaults defaults = *broker->defaults;
    const char *stored = catalog_setting(topic, "storage", NULL);

    if (defaults.flush_policy != STI_FLUSH_ONROLL &&
        broker_storage_is_volatile(broker, stored != NULL ? stored : defaults.storage)) {
        defaults.flush_policy = STI_FLUSH_ONROLL;
        defaults.flush_yields = true;
    }
    return defaults;
}

void broker_topic_settings_visit(const struct broker *broker, const struct catalog_topic *topic,
                                 void (*visit)(void *arg, const struct sti_topic_config *config),
                                 void *arg)
{
    const struct catalog_topic shared = {.replication = topic->replication,
                                         .defaults = topic->defaults};
    const struct topic_config_defaults defaults = broker_topic_defaults(broker, topic);

    for (int i = 0; i < topic_setting_count; i++) {
        char value[BROKER_VALUE_SIZE], of_table[BROKER_VALUE_SIZE], of_node[BROKER_VALUE_SIZE];
        struct sti_topic_config config;
        topic_config_describe(i, &defaults, topic, value, BROKER_VALUE_SIZE, &config);
        topic_config_fallbacks(i, &defaults, topic, of_table, of_node, BROKER_VALUE_SIZE);

        /* Kafka's tools compare this value with the one that they have set. */
        if (config.source == STI_CONFIG_TOPIC && strcmp(config.key, "min.insync.replicas") == 0) {
            config.value = catalog_setting(topic, config.key, NULL);
        }

        config.values[STI_CONFIG_DEFAULT] = of_table;
        config.values[STI_CONFIG_NODE] = strcmp(of_node, of_table) != 0 ? of_node : NULL;
        config.values[STI_CONFIG_CLUSTER] = catalog_setting(&shared, config.key, NULL);
        config.values[STI_CONFIG_TOPIC] = config.source == STI_CONFIG_TOPIC ? config.value : NULL;

        /* A default of min.insync.replicas is shown as it was set, not capped by the replicas. */
        if (topic->name[0] == '\0' && config.source == STI_CONFIG_CLUSTER) {
            config.value = config.values[STI_CONFIG_CLUSTER];
        }
        if (topic->name[0] == '\0' || topic_settings[i].scope != SCOPE_CLUSTER_ONLY) {
            const struct sti_topic_setting form = topic_setting_form(i);
            config.setting = &form;
            visit(arg, &config);
        }
    }
}
