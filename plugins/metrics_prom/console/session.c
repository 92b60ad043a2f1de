/* session.c -- the query that tells the page who its user is, and what that user may do.
 *
 * The result only hides buttons. The broker checks each call again, so these checks are dry runs:
 * otherwise the audit log would have a refusal for every button that a page does not show.
 */
#include "internal.h"

#include "lib/base/principal.h"

#define OP(name) (1u << STI_OP_##name)
#define SETTINGS (OP(DESCRIBE_CONFIGS) | OP(ALTER_CONFIGS))

/* The operations that have a meaning for each kind of resource. */
static const uint32_t operations[] = {
    [STI_RESOURCE_CLUSTER] = OP(DESCRIBE) | OP(ALTER) | SETTINGS | OP(IDEMPOTENT_WRITE),
    [STI_RESOURCE_TOPIC] =
        OP(READ) | OP(WRITE) | OP(CREATE) | OP(DELETE) | OP(ALTER) | OP(DESCRIBE) | SETTINGS,
    [STI_RESOURCE_GROUP] = OP(READ) | OP(DELETE) | OP(DESCRIBE) | SETTINGS,
    [STI_RESOURCE_USER] = OP(CREATE) | OP(DELETE) | OP(ALTER) | OP(DESCRIBE),
    [STI_RESOURCE_ACL] = OP(CREATE) | OP(DELETE) | OP(DESCRIBE)};

bool console_may(const struct console_query *q, int operation, int resource, const char *name)
{
    return console_broker(q)->authorize(q->console->broker.self, &q->request,
                                        operation | STI_AUTHORIZE_DRY_RUN, resource, name,
                                        &(struct sti_err){0}) == STI_OK;
}

/* Append a text such as "delete topic" for each operation that the caller may do. */
static void rights_add(const struct console_query *q, int resource, const char *name,
                       json_t *rights)
{
    for (int operation = STI_OP_READ; operation <= STI_OP_IDEMPOTENT_WRITE; operation++) {
        if ((operations[resource] >> operation & 1u) != 0 &&
            console_may(q, operation, resource, name)) {
            (void)json_array_append_new(rights, json_sprintf("%s %s", sti_operation_word(operation),
                                                             sti_resource_name(resource)));
        }
    }
}

void console_session(struct console_query *q)
{
    const char *topic = console_arg(q, "topic"), *group = console_arg(q, "group");
    json_t *rights = json_array();

    rights_add(q, STI_RESOURCE_CLUSTER, "", rights);
    rights_add(q, STI_RESOURCE_USER, "", rights);
    rights_add(q, STI_RESOURCE_ACL, "", rights);
    if (group != NULL) {
        rights_add(q, STI_RESOURCE_GROUP, group, rights);
    }

    /* A new topic has no name yet. In a dry run, "" stands for some name. */
    if (topic != NULL) {
        rights_add(q, STI_RESOURCE_TOPIC, topic, rights);
    } else if (console_may(q, STI_OP_CREATE, STI_RESOURCE_TOPIC, "")) {
        (void)json_array_append_new(rights, json_string("create topic"));
    }

    char buffer[STI_PRINCIPAL_MAX + 1];
    json_t *user = console_is_anonymous(q)
                       ? json_null()
                       : console_text(principal_without_subject(q->principal, buffer));
    console_finish(q, json_pack("{s:o,s:b,s:o}", "user", user, "auth", (int)q->console->auth,
                                "rights", rights));
}
