/* acls.c -- CreateAcls, DescribeAcls and DeleteAcls.
 *
 * Kafka's literal name x is the rule's name x, its prefixed name x is "x*", and the literal "*" is
 * "*". The cluster is called "kafka-cluster". A host other than "*" follows the principal.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "access_call.h"
#include "lib/base/principal.h"
#include "streamit/minmax.h"

#define CLUSTER_NAME "kafka-cluster"

/* Kafka's numbers. In a filter, 1 stands for any value. */
enum { ANY = 1 };
enum { TOPIC = 2, GROUP = 3, CLUSTER = 4, TRANSACTIONAL_ID = 5, RESOURCE_LAST = 7 };
enum { MATCH = 2, LITERAL = 3, PREFIXED = 4 };
enum { DENY = 2, ALLOW = 3 };
enum { OPERATION_LAST = 15 };

/* Each filter of DeleteAcls lists all rules that it selects. Rules beyond this are left out. */
enum { FOUND_MAX = 250000 };

/* Indexed by Kafka's numbers; 0: StreamIt has none. */
static const int32_t resources[RESOURCE_LAST + 1] = {[TOPIC] = STI_RESOURCE_TOPIC,
                                                     [GROUP] = STI_RESOURCE_GROUP,
                                                     [CLUSTER] = STI_RESOURCE_CLUSTER,
                                                     [TRANSACTIONAL_ID] =
                                                         STI_RESOURCE_TRANSACTIONAL_ID};
static const int32_t operations[OPERATION_LAST + 1] = {[2] = STI_OP_ALL,
                                                       [3] = STI_OP_READ,
                                                       [4] = STI_OP_WRITE,
                                                       [5] = STI_OP_CREATE,
                                                       [6] = STI_OP_DELETE,
                                                       [7] = STI_OP_ALTER,
                                                       [8] = STI_OP_DESCRIBE,
                                                       [9] = STI_OP_CLUSTER_ACTION,
                                                       [10] = STI_OP_DESCRIBE_CONFIGS,
                                                       [11] = STI_OP_ALTER_CONFIGS,
                                                       [12] = STI_OP_IDEMPOTENT_WRITE};

static bool is_between(int value, int first, int last)
{
    return value >= first && value <= last;
}

static int8_t number_of(const int32_t *table, int count, int32_t value)
{
    while (--count > 0 && table[count] != value) {
    }
    return (int8_t)count;
}

/* ---- CreateAcls ------------------------------------------------------------------------------ */

/* Rules are added in batches. The broker refuses a whole batch for one rule that is invalid or
 * needs a higher feature level; then its rules are added one by one, so that each gets its own
 * result. */
struct creation {
    struct kafka_access access;
    struct sti_acl *rules;        /* one for each entry of the request */
    const struct sti_acl **valid; /* those that could be translated */
    uint32_t valid_count, next, single_end;
};

/* @return NULL, or why the rule cannot be translated */
static const char *rule_read(struct kafka_access *access,
                             const struct kafka_create_acls_request_creations *from,
                             struct sti_acl *out)
{
    bool prefixed = from->resource_pattern_type == PREFIXED;
    const char *name = from->resource_name;

    if (!is_between(from->resource_type, TOPIC, TRANSACTIONAL_ID)) {
        return "the resource must be a topic, a group, a transactional id or the cluster";
    }

    bool known_operation =
        is_between(from->operation, 0, OPERATION_LAST) && operations[from->operation] != 0;
    if (!is_between(from->resource_pattern_type, LITERAL, PREFIXED) ||
        !is_between(from->permission_type, DENY, ALLOW) || !known_operation) {
        return "the pattern type, the operation or the permission type is not supported";
    }
    if (principal_qualifier(from->principal, NULL) != NULL) {
        return "a principal must not have control characters";
    }

    if (from->resource_type == CLUSTER && (prefixed || strcmp(name, CLUSTER_NAME) != 0)) {
        return "the cluster has the literal name " CLUSTER_NAME;
    }

    /* The broker writes a prefix as "NAME*", so it cannot store a * that is part of a name. */
    bool has_stray_star = strchr(name, '*') != NULL && (prefixed || name[1] != '\0');
    if (name[0] == '\0' || has_stray_star) {
        return "a name must not be empty, and may have a * only as the literal name *";
    }

    if (from->resource_type == CLUSTER) {
        name = "";
    } else if (prefixed) {
        name = kafka_access_text(access, "", name, "*");
    }

    const char *principal = from->principal;
    if (strcmp(from->host, "*") != 0) {
        principal = kafka_access_text(access, principal, "\t", from->host);
    }

    *out = (struct sti_acl){.struct_size = sizeof *out,
                            .resource = resources[from->resource_type],
                            .principal = principal,
                            .name = name,
                            .operation = operations[from->operation],
                            .deny = from->permission_type == DENY};
    return NULL;
}

static void create_next(struct kafka_request *request);

static void on_created(struct kafka_request *request)
{
    struct creation *state = request->state;
    struct kafka_create_acls_response *response = request->response;
    uint32_t end = state->next + state->access.command.acl_count;
    int status = state->access.call.status;

    bool is_about_a_rule = status == STI_E_INVALID_ARGUMENT || status == STI_E_UNSUPPORTED;
    if (end - state->next > 1 && is_about_a_rule) {
        state->single_end = end;
    } else {
        struct kafka_create_acls_response_results result;
        result.error_code = kafka_access_error(&state->access, &result.error_message);
        for (; state->next < end; state->next++) {
            response->results[state->valid[state->next] - state->rules] = result;
        }
    }

    kafka_continue(request, 0, create_next);
}

static void create_next(struct kafka_request *request)
{
    struct creation *state = request->state;
    struct sti_access_command *command = &state->access.command;

    if (state->next == state->valid_count || state->access.no_memory) {
        kafka_access_respond(request);
        return;
    }

    command->flags = STI_ACCESS_ANY_USER | STI_ACCESS_FROM_KAFKA;
    command->acls = state->valid + state->next;
    command->acl_count =
        state->next < state->single_end ? 1 : MIN(state->valid_count - state->next, STI_ACLS_MAX);
    kafka_access_run(&state->access, STI_ACCESS_ADD_ACLS, on_created);
}

void kafka_handle_create_acls(struct kafka_request *request)
{
    const struct kafka_create_acls_request *body = request->body;
    struct kafka_create_acls_response *response = request->response;
    uint32_t count = body->creations_count;

    struct creation *state =
        kafka_access_new(request, sizeof *state, count, kafka_handle_create_acls);
    if (state == NULL) {
        return;
    }

    struct kafka_access *access = &state->access;
    state->rules = kafka_access_alloc(access, count, sizeof *state->rules);
    state->valid = (const struct sti_acl **)kafka_access_alloc(access, count, sizeof(void *));
    response->results = kafka_access_alloc(access, count, sizeof *response->results);
    response->results_count = count;

    for (uint32_t i = 0; !access->no_memory && i < count; i++) {
        const char *problem = rule_read(access, &body->creations[i], &state->rules[i]);
        response->results[i].error_code = KAFKA_INVALID_REQUEST;
        response->results[i].error_message = problem;
        if (problem == NULL) {
            state->valid[state->valid_count++] = &state->rules[i];
        }
    }

    create_next(request);
}

/* ---- filters --------------------------------------------------------------------------------- */

static const char invalid_filter[] = "the filter has an unknown value";

/* A rule that a filter has selected. */
struct found {
    uint32_t filter;
    struct kafka_delete_acls_response_matching_acls acl;
};

/* @return false if the filter is not valid; `out` then selects nothing */
static bool filter_read(const struct kafka_delete_acls_request_filters *from,
                        struct sti_acl_filter *out)
{
    static const int32_t matches[] = {[ANY] = STI_MATCH_ANY,
                                      [MATCH] = STI_MATCH_COVERING,
                                      [LITERAL] = STI_MATCH_LITERAL,
                                      [PREFIXED] = STI_MATCH_PREFIX};

    *out = (struct sti_acl_filter){.struct_size = sizeof *out};
    if (!is_between(from->resource_type_filter, ANY, RESOURCE_LAST) ||
        !is_between(from->pattern_type_filter, ANY, PREFIXED) ||
        !is_between(from->operation, ANY, OPERATION_LAST) ||
        !is_between(from->permission_type, ANY, ALLOW)) {
        return false;
    }

    if (from->operation != ANY && operations[from->operation] == 0) {
        return true; /* no rule has such an operation */
    }

    out->resources =
        from->resource_type_filter == ANY ? ~0u : 1u << resources[from->resource_type_filter];
    out->principal = from->principal_filter;
    out->host = from->host_filter;
    out->name = from->resource_name_filter;
    out->match = matches[from->pattern_type_filter];
    out->operation = operations[from->operation];
    out->allow = from->permission_type != DENY;
    out->deny = from->permission_type != ALLOW;

    if (out->name != NULL && strcmp(out->name, CLUSTER_NAME) != 0) {
        out->resources &= ~(1u << STI_RESOURCE_CLUSTER);
    }
    return true;
}

static void on_found(void *arg, uint32_t filter, const struct sti_acl *acl)
{
    struct kafka_access *access = arg;
    struct found *found =
        access->count < FOUND_MAX ? kafka_access_entry(access, sizeof *found) : NULL;
    if (found == NULL) {
        return;
    }

    size_t len = strlen(acl->name);
    bool prefixed = len > 1 && acl->name[len - 1] == '*';
    const char *name = acl->resource == STI_RESOURCE_CLUSTER
                           ? CLUSTER_NAME
                           : net_arena_strndup(&access->request->arena, acl->name, len - prefixed);
    const char *principal =
        net_arena_strndup(&access->request->arena, acl->principal, principal_len(acl->principal));
    const char *host = principal_qualifier(acl->principal, NULL);

    access->no_memory |= name == NULL || principal == NULL;
    found->filter = filter;
    found->acl = (struct kafka_delete_acls_response_matching_acls){
        .resource_type = number_of(resources, (int)countof(resources), acl->resource),
        .resource_name = name,
        .pattern_type = prefixed ? PREFIXED : LITERAL,
        .principal = principal,
        .host = host == NULL ? "*" : kafka_access_text(access, "", host, ""),
        .operation = number_of(operations, (int)countof(operations), acl->operation),
        .permission_type = acl->deny ? DENY : ALLOW};
}

/* ---- DescribeAcls ---------------------------------------------------------------------------- */

struct search {
    struct kafka_access access;
    struct sti_acl_filter filter;
    const struct sti_acl_filter *filters[1];
};

static int by_resource(const void *first, const void *second)
{
    const struct kafka_delete_acls_response_matching_acls *a = &((const struct found *)first)->acl;
    const struct kafka_delete_acls_response_matching_acls *b = &((const struct found *)second)->acl;

    if (a->resource_type != b->resource_type) {
        return a->resource_type - b->resource_type;
    }
    if (a->pattern_type != b->pattern_type) {
        return a->pattern_type - b->pattern_type;
    }
    return strcmp(a->resource_name, b->resource_name);
}

static void on_described(struct kafka_request *request)
{
    struct kafka_access *access = request->state;
    struct kafka_describe_acls_response *response = request->response;
    struct kafka_describe_acls_response_acls *acls =
        kafka_access_alloc(access, access->count, sizeof *acls);
    struct found *found = access->entries;

    response->resources = kafka_access_alloc(access, access->count, sizeof *response->resources);
    response->error_code = kafka_access_error(access, &response->error_message);

    uint32_t count = access->no_memory ? 0 : access->count;
    if (count > 0) {
        qsort(found, count, sizeof *found, by_resource);
    }

    for (uint32_t i = 0; i < count; i++) {
        const struct kafka_delete_acls_response_matching_acls *acl = &found[i].acl;
        if (i == 0 || by_resource(&found[i - 1], &found[i]) != 0) {
            response->resources[response->resources_count++] =
                (struct kafka_describe_acls_response_resources){.resource_type = acl->resource_type,
                                                                .resource_name = acl->resource_name,
                                                                .pattern_type = acl->pattern_type,
                                                                .acls = &acls[i]};
        }

        response->resources[response->resources_count - 1].acls_count++;
        acls[i] =
            (struct kafka_describe_acls_response_acls){.principal = acl->principal,
                                                       .host = acl->host,
                                                       .operation = acl->operation,
                                                       .permission_type = acl->permission_type};
    }

    kafka_access_respond(request);
}

void kafka_handle_describe_acls(struct kafka_request *request)
{
    const struct kafka_describe_acls_request *body = request->body;
    struct kafka_describe_acls_response *response = request->response;
    const struct kafka_delete_acls_request_filters filter = {
        .resource_type_filter = body->resource_type_filter,
        .resource_name_filter = body->resource_name_filter,
        .pattern_type_filter = body->pattern_type_filter,
        .principal_filter = body->principal_filter,
        .host_filter = body->host_filter,
        .operation = body->operation,
        .permission_type = body->permission_type};

    struct search *state = kafka_access_new(request, sizeof *state, 1, kafka_handle_describe_acls);
    if (state == NULL) {
        return;
    }

    if (!filter_read(&filter, &state->filter)) {
        response->error_code = KAFKA_INVALID_REQUEST;
        response->error_message = invalid_filter;
        kafka_respond(request);
        return;
    }

    state->filters[0] = &state->filter;
    state->access.command.filters = state->filters;
    state->access.command.filter_count = 1;
    state->access.command.visit_found = on_found;
    kafka_access_run(&state->access, STI_ACCESS_FIND_ACLS, on_described);
}

/* ---- DeleteAcls ------------------------------------------------------------------------------ */

static void on_deleted(struct kafka_request *request)
{
    struct kafka_access *access = request->state;
    struct kafka_delete_acls_response *response = request->response;
    struct kafka_delete_acls_response_matching_acls *acls =
        kafka_access_alloc(access, access->count, sizeof *acls);
    const struct found *found = access->entries;
    const char *message;

    int16_t code = kafka_access_error(access, &message);
    for (uint32_t i = 0; code != KAFKA_NONE && i < response->filter_results_count; i++) {
        response->filter_results[i].error_code = code;
        response->filter_results[i].error_message = message;
    }

    for (uint32_t i = 0; !access->no_memory && i < access->count; i++) {
        struct kafka_delete_acls_response_filter_results *result =
            &response->filter_results[found[i].filter];
        acls[i] = found[i].acl;
        if (result->matching_acls_count++ == 0) {
            result->matching_acls = &acls[i];
        }
    }

    kafka_access_respond(request);
}

void kafka_handle_delete_acls(struct kafka_request *request)
{
    const struct kafka_delete_acls_request *body = request->body;
    struct kafka_delete_acls_response *response = request->response;
    uint32_t count = body->filters_count;

    struct kafka_access *access =
        kafka_access_new(request, sizeof *access, count, kafka_handle_delete_acls);
    if (access == NULL) {
        return;
    }

    struct sti_acl_filter *filters = kafka_access_alloc(access, count, sizeof *filters);
    const struct sti_acl_filter **list =
        (const struct sti_acl_filter **)kafka_access_alloc(access, count, sizeof(void *));
    response->filter_results = kafka_access_alloc(access, count, sizeof *response->filter_results);
    response->filter_results_count = count;

    if (access->no_memory || count == 0) {
        kafka_access_respond(request);
        return;
    }

    for (uint32_t i = 0; i < count; i++) {
        list[i] = &filters[i];
        if (!filter_read(&body->filters[i], &filters[i])) {
            response->filter_results[i].error_code = KAFKA_INVALID_REQUEST;
            response->filter_results[i].error_message = invalid_filter;
        }
    }

    access->command.filters = list;
    access->command.filter_count = count;
    access->command.visit_found = on_found;
    kafka_access_run(access, STI_ACCESS_REMOVE_FOUND_ACLS, on_deleted);
}
