/* schema_lookup.c -- see schema_lookup.h. A binding would keep a reload from replacing an instance,
 * so each one is called during its visit. */
#include "schema_lookup.h"

#include <stdio.h>

#include "streamit/broker.h"

/* ---- choosing ------------------------------------------------------------------------------- */

enum rank { RANK_NONE, RANK_OWN, RANK_OUTSIDE, RANK_VALIDATOR };

struct choice {
    struct schema_lookup *lookup;
    char validator[128]; /* the setting of the topic */
    enum rank rank;
    unsigned count; /* of instances */
    int status;
    struct sti_err *err;
};

static void on_topic(void *arg, const struct sti_topic_info *topic)
{
    struct choice *choice = arg;

    for (uint32_t i = 0; i < topic->config_count; i++) {
        const struct sti_topic_config *config = topic->config[i];
        if (strcmp(config->key, "validator") == 0 && config->value != NULL) {
            (void)snprintf(choice->validator, sizeof choice->validator, "%s", config->value);
        }
    }
}

static void validator_find(void *arg, const struct sti_binding *broker)
{
    struct choice *choice = arg;
    choice->status =
        sti_broker_of(broker)->describe_topic(broker->self, choice->lookup->request,
                                              choice->lookup->topic, on_topic, choice, choice->err);
}

static void instance_choose(void *arg, const struct sti_binding *binding)
{
    struct choice *choice = arg;
    if (binding->vtable->major != STI_SCHEMAS_MAJOR) {
        return;
    }

    bool is_own = sti_schemas_of(binding)->browse != NULL;
    enum rank rank = is_own ? RANK_OWN : RANK_OUTSIDE;
    if (choice->lookup->topic == NULL) {
        rank = is_own ? RANK_OWN : RANK_NONE;
    } else if (strcmp(binding->name, choice->validator) == 0) {
        rank = RANK_VALIDATOR;
    }

    choice->count++;
    if (rank > choice->rank) {
        choice->lookup->instance = binding->name;
        choice->rank = rank;
        choice->lookup->is_own = is_own;
    }
}

/* Ids are easy to guess, so the reader of one topic must not get the schemas of all others. */
static void operator_check(void *arg, const struct sti_binding *broker)
{
    struct choice *choice = arg;
    int rc =
        sti_broker_of(broker)->authorize(broker->self, choice->lookup->request, STI_OP_DESCRIBE,
                                         STI_RESOURCE_CLUSTER, "", choice->err);

    choice->lookup->is_operator = rc == STI_OK;
    choice->status = rc == STI_E_PERMISSION_DENIED ? STI_OK : rc;
}

int schema_lookup_init(struct schema_lookup *lookup, const struct sti_host *host,
                       const struct sti_request *request, const char *topic, struct sti_err *err)
{
    struct choice choice = {.lookup = lookup, .err = err};
    *lookup = (struct schema_lookup){.host = host, .request = request, .topic = topic};

    /* While the node starts or stops, a registry that is configured may not be running. */
    if (host->node_state(host->ctx) != STI_NODE_READY) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is starting or stopping");
    }

    /* Describing the topic counts as a request, so it is done only if there is a choice. */
    host->each(host->ctx, STI_SCHEMAS_ID, instance_choose, &choice);
    if (topic != NULL && choice.count > 1) {
        host->each(host->ctx, STI_BROKER_ID, validator_find, &choice);
        host->each(host->ctx, STI_SCHEMAS_ID, instance_choose, &choice);
    }
    if (choice.status == STI_OK && lookup->instance != NULL && !lookup->is_own) {
        host->each(host->ctx, STI_BROKER_ID, operator_check, &choice);
    }
    return choice.status;
}

/* ---- asking --------------------------------------------------------------------------------- */

struct question {
    const char *instance;
    const struct sti_schema_query *schema; /* one of these two is NULL */
    const struct sti_subject_query *subjects;
    int status;
    struct sti_err *err;
};

static void instance_ask(void *arg, const struct sti_binding *binding)
{
    struct question *question = arg;
    const struct sti_schemas *schemas = sti_schemas_of(binding);
    if (question->status == STI_OK || strcmp(binding->name, question->instance) != 0) {
        return;
    }

    if (question->schema != NULL) {
        question->status = schemas->get(binding->self, question->schema, question->err);
    } else if (schemas->browse != NULL) {
        question->status = schemas->browse(binding->self, question->subjects, question->err);
    } else {
        question->status =
            sti_err_set(question->err, STI_E_UNSUPPORTED, "this topic uses an outside registry");
    }
}

static int ask(const struct schema_lookup *lookup, struct question question)
{
    if (lookup->instance == NULL) {
        return sti_err_set(
            question.err, STI_E_UNSUPPORTED, "this node has no schema registry%s",
            lookup->topic == NULL
                ? " of its own: add the plugin schema_registry"
                : ": add the plugin schema_registry, or set plugins.validator_schema_id.url");
    }

    question.instance = lookup->instance;
    question.status = sti_err_set(question.err, STI_E_THROTTLED, "the node reloads its plugins");
    lookup->host->each(lookup->host->ctx, STI_SCHEMAS_ID, instance_ask, &question);
    return question.status;
}

static struct sti_schema_caller caller_of(const struct sti_request *request)
{
    return (struct sti_schema_caller){request->principal, request->peer, request->listener};
}

int schema_lookup_get(const struct schema_lookup *lookup, struct sti_schema_query *query,
                      struct sti_err *err)
{
    query->topic = lookup->is_operator ? "" : lookup->topic;
    query->caller = caller_of(lookup->request);
    return ask(lookup, (struct question){.schema = query, .err = err});
}

int schema_lookup_browse(const struct schema_lookup *lookup, struct sti_subject_query *query,
                         struct sti_err *err)
{
    query->caller = caller_of(lookup->request);
    return ask(lookup, (struct question){.subjects = query, .err = err});
}
