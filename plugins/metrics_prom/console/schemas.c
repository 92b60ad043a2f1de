/* schemas.c -- the queries for a schema, with which the browser decodes and encodes the records of
 * a topic, and for the subjects of the node's own registry.
 *
 * For a schema, the caller chooses only a topic and a number. An instance of streamit.schemas has the registry's
 * address and credentials. The query never waits for it, and has one of these results:
 *
 *     {"type": ..., "schemas": [...]}                        see streamit/schemas.h
 *     {"reason": TEXT, "retry": BOOL, "configured": BOOL}    no schema
 *
 * With `retry`, the page asks again soon. Without `configured`, the node has no registry.
 * The query `subjects` does not wait either. While the registry catches up with its topic, the
 * result is {"retry": true, "since": TIME}, and the page repeats the query with that time.
 */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "streamit/schemas.h"

struct lookup {
    struct sti_schema_query query;
    struct sti_subject_query subjects; /* in place of `query`, if it has a size */
    char *validator;                   /* the setting of the topic, or NULL */
    const char *instance;              /* that has the topic's registry, or NULL */
    int rank;                          /* of that instance */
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

/* For a topic, choose its validator. Otherwise prefer an outside registry: the node's own may be
 * there only by default. Without a topic, only the node's own counts. */
static void instance_choose(void *arg, const struct sti_binding *binding)
{
    struct lookup *lookup = arg;
    bool is_compatible =
        binding->vtable->major == STI_SCHEMAS_MAJOR && binding->vtable->minor == STI_SCHEMAS_MINOR;
    if (!is_compatible) {
        return;
    }

    bool is_own = sti_schemas_of(binding)->browse != NULL;
    bool is_validator = lookup->validator != NULL && strcmp(binding->name, lookup->validator) == 0;
    int rank = is_own ? 1 : 2;
    if (lookup->query.topic == NULL) {
        rank = is_own;
    } else if (is_validator) {
        rank = 3;
    }

    if (rank > lookup->rank) {
        lookup->instance = binding->name;
        lookup->rank = rank;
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
    const struct sti_schemas *schemas = sti_schemas_of(binding);
    if (lookup->status == STI_OK || strcmp(binding->name, lookup->instance) != 0) {
        return;
    }

    if (lookup->subjects.struct_size == 0) {
        lookup->status = schemas->get(binding->self, &lookup->query, &lookup->err);
    } else if (schemas->browse != NULL) {
        lookup->status = schemas->browse(binding->self, &lookup->subjects, &lookup->err);
    } else {
        lookup->status =
            sti_err_set(&lookup->err, STI_E_UNSUPPORTED, "this topic uses an outside registry");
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
        lookup->status = sti_err_set(
            &lookup->err, STI_E_UNSUPPORTED, "this node has no schema registry%s",
            lookup->query.topic == NULL
                ? " of its own: add the plugin schema_registry"
                : ": add the plugin schema_registry, or set plugins.validator_schema_id.url");
        return;
    }

    lookup->status = sti_err_set(&lookup->err, STI_E_THROTTLED, "the node reloads its plugins");
    host->each(host->ctx, STI_SCHEMAS_ID, instance_call, lookup);
}

static struct sti_schema_caller caller_of(const struct console_query *q)
{
    return (struct sti_schema_caller){q->principal, q->request.peer, q->request.listener};
}

void console_schema(struct console_query *q)
{
    char client[CLIENT_NAME_SIZE];
    client_name_of(&q->request, client);
    struct lookup lookup = {.query = {.struct_size = sizeof lookup.query,
                                      .client = client,
                                      .visit = on_schema,
                                      .arg = &lookup,
                                      .caller = caller_of(q)}};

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

/* With `topic`, it fails unless the records of that topic are decoded by the node's own registry. */
void console_subjects(struct console_query *q)
{
    int64_t now_us = (int64_t)sti_now_us(q->console->host);
    int64_t since_us = MAX(0, MIN(console_number(q, "since", now_us), now_us));
    int64_t version = console_number(q, "version", console_arg(q, "version") == NULL ? 0 : -1);
    struct lookup lookup = {.query.topic = console_arg(q, "topic"),
                            .subjects = {.struct_size = sizeof lookup.subjects,
                                         .version = (int32_t)version,
                                         .subject = console_arg(q, "subject"),
                                         .find = console_arg(q, "find"),
                                         .rows_max = CONSOLE_ROWS_MAX,
                                         .since_us = (uint64_t)since_us,
                                         .caller = caller_of(q),
                                         .visit = on_schema,
                                         .arg = &lookup}};

    if (version < 0 || version > INT32_MAX) {
        lookup.status =
            sti_err_set(&lookup.err, STI_E_INVALID_ARGUMENT, "version: expected a number from 1");
    } else if (lookup.query.topic != NULL) {
        lookup.status =
            console_broker(q)->describe_topic(q->console->broker.self, &q->request,
                                              lookup.query.topic, on_topic, &lookup, &lookup.err);
    }
    if (lookup.status == STI_OK) {
        lookup_run(q->console->host, &lookup);
    }
    free(lookup.validator);

    /* A browser logs each failed request, and the form for a record asks for every topic. */
    bool is_missing = lookup.status == STI_E_NOT_FOUND || lookup.status == STI_E_UNSUPPORTED;
    if (lookup.status == STI_OK) {
        console_finish_text(q, lookup.json, lookup.json == NULL ? 0 : strlen(lookup.json));
    } else if (lookup.status == STI_E_THROTTLED) {
        console_finish(q, json_pack("{s:b,s:I}", "retry", true, "since", (json_int_t)since_us));
    } else if (is_missing) {
        console_finish(q, json_pack("{s:o,s:b}", "reason", console_text(lookup.err.msg),
                                    "configured", lookup.status == STI_E_NOT_FOUND));
    } else {
        console_fail(q, lookup.status, &lookup.err);
    }
}
