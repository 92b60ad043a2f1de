/* filters.c -- finds and removes the ACL rules that filters select.
 *
 * The auth plugin needs no code for this. The broker lists the rules, copies those that match, and
 * asks the plugin to remove these. Both steps must see the same version of the entries.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/users/users.h"
#include "lib/base/principal.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

static bool name_matches(const struct sti_acl_filter *filter, const struct sti_acl *acl)
{
    size_t len = strlen(acl->name);
    bool prefix = len > 1 && acl->name[len - 1] == '*';
    if (filter->match == STI_MATCH_LITERAL && prefix) {
        return false;
    }
    if (filter->match == STI_MATCH_PREFIX && !prefix) {
        return false;
    }
    if (filter->name == NULL || acl->resource == STI_RESOURCE_CLUSTER) {
        return true;
    }

    /* Compare without the star. A single star is a literal name, as in Kafka, but covers all. */
    bool covering = filter->match == STI_MATCH_COVERING;
    if (prefix || (covering && strcmp(acl->name, "*") == 0)) {
        len--;
    }
    if (strncmp(filter->name, acl->name, len) != 0) {
        return false;
    }

    return filter->name[len] == '\0' || (covering && acl->name[len] == '*');
}

static bool matches(const struct sti_acl_filter *filter, const struct sti_acl *acl)
{
    bool wants_resource =
        (uint32_t)acl->resource < 32 && (filter->resources >> acl->resource & 1u) != 0;
    bool wants_effect = acl->deny ? filter->deny : filter->allow;
    if (!wants_resource || !wants_effect) {
        return false;
    }

    /* A field that is not set matches everything. */
    if (filter->operation != 0 && filter->operation != acl->operation) {
        return false;
    }
    if (filter->principal != NULL && !principal_equals(acl->principal, filter->principal)) {
        return false;
    }
    if (filter->host != NULL &&
        strcmp(filter->host, principal_qualifier(acl->principal, "*")) != 0) {
        return false;
    }
    return name_matches(filter, acl);
}

/* Keep a copy of a rule, in one block with its strings. */
static void found_add(struct broker_found *found, const struct sti_acl *acl)
{
    if (found->count == found->capacity) {
        found->capacity = found->capacity * 2 + 16;
        found->acls =
            (struct sti_acl **)xrealloc((void *)found->acls, found->capacity * sizeof(void *));
    }

    struct sti_acl *copy = xmalloc(sizeof *copy + strlen(acl->principal) + strlen(acl->name) + 2);
    char *principal = (char *)(copy + 1);
    char *name = stpcpy(principal, acl->principal) + 1;
    memcpy(name, acl->name, strlen(acl->name) + 1);
    *copy =
        (struct sti_acl){sizeof *copy, acl->resource, principal, name, acl->operation, acl->deny};
    found->acls[found->count++] = copy;
}

static void on_acl(void *arg, const struct sti_acl *acl)
{
    struct broker_users *users = arg;
    for (uint32_t i = 0; i < users->command.filter_count; i++) {
        if (matches(users->command.filters[i], acl)) {
            found_add(&users->found, acl);
            return;
        }
    }
}

int broker_filters_run(struct broker *broker, struct sti_auth_change *change, struct sti_err *err)
{
    struct broker_users *users = broker->users;
    const struct sti_auth *auth = broker_managed_auth(broker);
    const struct broker_found *found = &users->found;
    struct sti_access_command step = {.struct_size = sizeof step,
                                      .operation = STI_ACCESS_LIST_ACLS,
                                      .user = "",
                                      .password = "",
                                      .visit_acl = on_acl,
                                      .arg = users};

    int rc = auth->manage(broker->limits->auth.self, &step, change, err);
    uint64_t version = change->version;
    uint32_t count = users->command.operation == STI_ACCESS_FIND_ACLS ? 0 : found->count;
    step.operation = STI_ACCESS_REMOVE_ACLS;

    for (uint32_t at = 0; rc == STI_OK && at < count; at += STI_ACLS_MAX) {
        step.acls = (const struct sti_acl *const *)found->acls + at;
        step.acl_count = MIN(count - at, STI_ACLS_MAX);
        rc = auth->manage(broker->limits->auth.self, &step, change, err);
    }

    change->version = version; /* if the entries have changed since the list, the commit fails */
    return rc;
}

void broker_filters_end(struct broker_users *users, bool visit)
{
    const struct sti_access_command *command = &users->command;
    struct broker_found *found = &users->found;
    for (uint32_t f = 0; visit && found->count > 0 && f < command->filter_count; f++) {
        for (uint32_t i = 0; i < found->count; i++) {
            if (matches(command->filters[f], found->acls[i])) {
                command->visit_found(command->arg, f, found->acls[i]);
            }
        }
    }

    while (found->count > 0) {
        free(found->acls[--found->count]);
    }

    free((void *)found->acls);
    *found = (struct broker_found){0};
}
