/* schemas.c -- the query for a schema, with which the browser decodes the records of a topic.
 *
 * The caller chooses only a topic and a number. An instance of streamit.schemas has the registry's
 * address and credentials. The query never waits for it, and has one of these results:
 *
 *     {"type": ..., "schemas": [...]}                        see streamit/schemas.h
 *     {"reason": TEXT, "retry": BOOL, "configured": BOOL}    no schema
 *
 * With `retry`, the page asks again soon. Without `configured`, the node has no registry.
 */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "streamit/schemas.h"

struct lookup {
    struct sti_schema_query query;
    char *validator;      /* the setting of the topic, or NULL */
    const char *instance; /* that has the topic's registry, or NULL */
    int status;
    struct sti_err err;
    char *json;
};

static void on_topic(void *arg, const struct sti_topic_info *topic)
{
    struct lookup *lookup = arg;

    for (uint32_t i = 0; i < topic->config_count; i++) {
        const struct sti_topic_config *config = topic->config[i];
        if (strcmp(config->key, "validator") == 0 && config->value != NULL) {
            lookup->validator = xstrdup(config->value);
            return;
        }
    }
}

/* Choose the topic's validator if it has a registry, and otherwise the first instance. */
static void instance_choose(void *arg, const struct sti_binding *binding)
{
    struct lookup *lookup = arg;
    bool is_compatible =
        binding->vtable->major == STI_SCHEMAS_MAJOR && binding->vtable->minor == STI_SCHEMAS_MINOR;
    bool is_validator = lookup->validator != NULL && strcmp(binding->name, lookup->validator) == 0;

    if (is_compatible && (lookup->instance == NULL || is_validator)) {
        lookup->instance = binding->name;
    }
}

static void on_schema(void *arg, const char *json)
{
    ((struct lookup *)arg)->json = strdup(json);
}

/* A binding would keep a reload from replacing the instance, so it is called during its visit. */
static void instance_call(void *arg, const struct sti_binding *binding)
{
    struct lookup *lookup = arg;

    if (lookup->status != STI_OK && strcmp(binding->name, lookup->instance) == 0) {
        lookup->status = sti_schemas_of(binding)->get(binding->self, &lookup->query, &lookup->err);
    }
}

/* Check the arguments and the caller's permissions, and fill in the lookup. */
static int lookup_prepare(struct console_query *q, struct lookup *lookup)
{
    const struct sti_broker *broker = console_broker(q);
    void *self = q->console->broker.self;
    const char *topic = console_arg(q, "topic");
    int64_t id = console_number(q, "id", -1);

    int rc = console_records_check(q, &q->err);
    if (rc != STI_OK) {
        return rc;
    }
    if (id < 0 || id > INT32_MAX) {
        return sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "id: expected a number from 0 to %d",
                           INT32_MAX);
    }

    rc = broker->describe_topic(self, &q->request, topic, on_topic, lookup, &q->err);
    if (rc == STI_OK) {
        rc = broker->authorize(self, &q->request, STI_OP_READ, STI_RESOURCE_TOPIC, topic, &q->err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* Ids are easy to guess, so the reader of one topic must not get the schemas of all others. */
    bool is_operator = broker->authorize(self, &q->request, STI_OP_DESCRIBE, STI_RESOURCE_CLUSTER,
                                         "", &lookup->err) == STI_OK;
    lookup->query.topic = is_operator ? "" : topic;
    lookup->query.id = (uint32_t)id;
    return STI_OK;
}

static void lookup_run(const struct sti_host *host, struct lookup *lookup)
{
    host->each(host->ctx, STI_SCHEMAS_ID, instance_choose, lookup);
    if (lookup->instance == NULL) {
        lookup->status =
            sti_err_set(&lookup->err, STI_E_UNSUPPORTED,
                        "this node has no schema registry: set plugins.validator_schema_id.url");
        return;
    }

    lookup->status = sti_err_set(&lookup->err, STI_E_THROTTLED, "the node reloads its plugins");
    host->each(host->ctx, STI_SCHEMAS_ID, instance_call, lookup);
}

void console_schema(struct console_query *q)
{
    char client[CLIENT_NAME_SIZE];
    client_name_of(&q->request, client);
    struct lookup lookup = {.query = {.struct_size = sizeof lookup.query,
                                      .client = client,
                                      .visit = on_schema,
                                      .arg = &lookup}};

    int rc = lookup_prepare(q, &lookup);
    if (rc == STI_OK) {
        lookup_run(q->console->host, &lookup);
    }
    free(lookup.validator);

    if (rc != STI_OK) {
        console_fail(q, rc, &q->err);
    } else if (lookup.status == STI_OK) {
        console_finish_text(q, lookup.json, lookup.json == NULL ? 0 : strlen(lookup.json));
    } else {
        console_finish(q, json_pack("{s:o,s:b,s:b}", "reason", console_text(lookup.err.msg),
                                    "retry", lookup.status == STI_E_THROTTLED, "configured",
                                    lookup.instance != NULL));
    }
}
