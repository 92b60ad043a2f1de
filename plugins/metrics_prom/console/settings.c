/* settings.c -- the query `settings`: all that the page needs for a form of topic settings.
 *
 * The page has no list of settings. Their order, choices, units and defaults come from the broker's
 * table, so a new setting needs no change here.
 */
#include "internal.h"

#include <inttypes.h>

/* The broker begins the help of a setting that does nothing with these words. */
#define NO_EFFECT "No effect"

struct form {
    const struct sti_host *host;
    bool is_new;       /* the topic does not exist yet */
    bool is_permitted; /* the caller may see how the cluster is configured */
    json_t *rows;
};

static void on_instance(void *choices, const struct sti_binding *binding)
{
    (void)json_array_append_new(choices, console_text(binding->name));
}

/* @return the valid values, or NULL if they are not a list */
static json_t *choices_of(const struct form *form, const struct sti_topic_setting *setting)
{
    json_t *choices = NULL;

    if (setting->choices != NULL) {
        choices = json_array();
        for (const char *const *word = setting->choices; *word != NULL; word++) {
            (void)json_array_append_new(choices, json_string(*word));
        }
    } else if (setting->interface != NULL && form->is_permitted) {
        choices = json_array();
        form->host->each(form->host->ctx, setting->interface, on_instance, choices);
    }
    return choices;
}

/* @return the value that applies if the topic has none of its own, or NULL if it is not known */
static json_t *default_of(const struct form *form, const struct sti_topic_config *config)
{
    const char *const *values = config->values;

    if (!form->is_permitted) {
        return NULL;
    }
    if (values[STI_CONFIG_CLUSTER] != NULL) {
        return console_text(values[STI_CONFIG_CLUSTER]);
    }
    if (values[STI_CONFIG_NODE] != NULL) {
        return console_text(values[STI_CONFIG_NODE]);
    }

    /* A default may depend on the replication, which a new topic does not have yet. */
    return console_text(form->is_new ? config->setting->builtin : values[STI_CONFIG_DEFAULT]);
}

static bool has_no_effect(const char *help)
{
    return strncmp(help, NO_EFFECT, strlen(NO_EFFECT)) == 0;
}

static void on_setting(void *arg, const struct sti_topic_config *config)
{
    const struct form *form = arg;
    const struct sti_topic_setting *setting = config->setting;

    if (setting == NULL || setting->is_cluster_only) {
        return;
    }

    /* One that is only stored for Kafka's tools is shown so that it can be removed. */
    if (has_no_effect(setting->meaning) && config->source != STI_CONFIG_TOPIC) {
        return;
    }

    bool is_overridden = has_no_effect(config->help) && !has_no_effect(setting->meaning);
    json_t *row =
        json_pack("{s:s,s:o,s:s,s:o*,s:s,s:s*,s:s*,s:o*,s:i}", "key", config->key, "value",
                  console_text(config->value), "source", console_config_source(config), "fallback",
                  default_of(form, config), "help", setting->meaning, "warning",
                  is_overridden ? config->help : NULL, "unit", setting->unit, "choices",
                  choices_of(form, setting), "rank", (int)setting->rank);

    /* These are strings, because a number of JavaScript has only 53 bits. */
    if (setting->min < setting->max) {
        (void)json_object_set_new(row, "min", json_sprintf("%" PRId64, setting->min));
        (void)json_object_set_new(row, "max", json_sprintf("%" PRId64, setting->max));
    }
    (void)json_array_append_new(form->rows, row);
}

const char *console_config_source(const struct sti_topic_config *config)
{
    switch (config->source) {
    case STI_CONFIG_NODE:
        return "node";
    case STI_CONFIG_TOPIC:
        return "topic";
    case STI_CONFIG_CLUSTER:
        return "cluster";
    default:
        return "default";
    }
}

void console_settings(struct console_query *q)
{
    const struct sti_broker *broker = console_broker(q);
    const char *name = console_arg(q, "name");
    struct form form = {.host = q->console->host,
                        .is_new = name == NULL || name[0] == '\0',
                        .is_permitted = true,
                        .rows = json_array()};
    struct sti_err err = {0};

    /* A user may be allowed to create topics, but not to see the defaults of the cluster. */
    if (form.is_new) {
        form.is_permitted = console_may(q, STI_OP_DESCRIBE_CONFIGS, STI_RESOURCE_CLUSTER, "");
        name = form.is_permitted ? "" : NULL;
    }

    int rc = broker->describe_settings(q->console->broker.self, &q->request, name, on_setting,
                                       &form, &err);
    if (rc == STI_OK) {
        console_finish(q, json_pack("{s:o}", "settings", form.rows));
    } else {
        json_decref(form.rows);
        console_fail(q, rc, &err);
    }
}
