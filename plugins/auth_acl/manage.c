/* manage.c -- turns a command on users or rules into the entries to add and to remove. */
#include "auth_acl.h"

/* A command that is being checked. */
struct job {
    struct acl *acl;
    const struct acl_conf *conf;
    const struct acl_state *state;
    const struct sti_access_command *command;
    struct sti_auth_change *change;
};

static int check_entry_limit(const struct job *job, uint32_t more, struct sti_err *err)
{
    return more == 0 ||
                   job->state->user_count + job->state->rule_count + more <= job->conf->entries_max
               ? STI_OK
               : sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                             "too many users and rules (entries_max = %lld in auth_acl)",
                             (long long)job->conf->entries_max);
}

/* Remove the entries that begin with `head` and the name of the user. */
static void remove_of_user(const struct job *job, const char *head)
{
    char prefix[ACL_ENTRY_SIZE];
    (void)snprintf(prefix, sizeof prefix, "%s%s\t", head, job->command->user);
    job->change->remove(job->change, prefix);
}

static int user_create(const struct job *job, struct sti_err *err)
{
    const struct sti_access_command *command = job->command;
    char entry[ACL_ENTRY_SIZE];
    bool exists = acl_user_find(job->state, command->user) != NULL;
    if (exists && command->operation == STI_ACCESS_CREATE_USER) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS, "user %s already exists", command->user);
    }
    int rc = acl_user_check(command->user, err);
    if (rc == STI_OK) {
        rc = acl_password_check(command->password, err);
    }
    if (rc == STI_OK) {
        rc = check_entry_limit(job, !exists, err);
    }
    if (rc != STI_OK) {
        return rc;
    }
    if (exists) {
        remove_of_user(job, "user\t");
    }
    acl_user_entry(job->acl, command->user, command->password, entry);
    job->change->add(job->change, entry);
    return STI_OK;
}

static int user_delete(const struct job *job, struct sti_err *err)
{
    const char *name = job->command->user;
    int rc = acl_user_check(name, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (acl_user_find(job->state, name) == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "user %s does not exist", name);
    }
    if (acl_is_superuser(job->conf, name)) {
        return sti_err_set(
            err, STI_E_PRECONDITION,
            "%s is a superuser: first remove it from superusers in the configuration of all nodes",
            name);
    }
    remove_of_user(job, "user\t");
    remove_of_user(job, "rule\t" ACL_USER);
    return STI_OK;
}

static int rules_change(const struct job *job, bool add, struct sti_err *err)
{
    uint32_t more = 0;
    for (uint32_t i = 0; i < job->command->acl_count; i++) {
        const struct sti_acl *rule = job->command->acls[i];
        char entry[ACL_ENTRY_SIZE];
        int rc = acl_rule_check(rule, err);
        if (rc != STI_OK) {
            return rc;
        }
        const char *user = rule->principal + ACL_KIND_LEN;
        bool exists = acl_rule_exists(job->state, rule);
        if (!add && !exists) {
            return sti_err_set(err, STI_E_NOT_FOUND, "no rule %s %.60s to %s %s %.100s",
                               rule->deny ? "forbids" : "allows", rule->principal,
                               rule->operation == STI_OP_ALL ? "do all with"
                                                             : sti_operation_name(rule->operation),
                               sti_resource_name(rule->resource), rule->name);
        }
        if (add && acl_is(rule->principal, ACL_USER) && acl_user_check(user, NULL) == STI_OK &&
            acl_user_find(job->state, user) == NULL) {
            return sti_err_set(err, STI_E_NOT_FOUND,
                               "user %s does not exist: create it first, or write Cert:NAME for a "
                               "client certificate",
                               user);
        }
        more += !exists;
        acl_rule_entry(rule, entry);
        (add ? job->change->add : job->change->remove)(job->change, entry);
    }
    return check_entry_limit(job, more, err);
}

static int run(const struct job *job, struct sti_err *err)
{
    const struct sti_access_command *command = job->command;
    const struct acl_state *state = job->state;
    switch (command->operation) {
    case STI_ACCESS_BOOTSTRAP:
        return acl_bootstrap(job->acl, state, job->change, err);
    case STI_ACCESS_CREATE_USER:
    case STI_ACCESS_REPLACE_USER:
        return user_create(job, err);
    case STI_ACCESS_DELETE_USER:
        return user_delete(job, err);
    case STI_ACCESS_ADD_ACLS:
    case STI_ACCESS_REMOVE_ACLS:
        return rules_change(job, command->operation == STI_ACCESS_ADD_ACLS, err);
    case STI_ACCESS_LIST_USERS:
        for (uint32_t i = 0; i < state->user_count; i++) {
            const char *name = state->users[i].name;
            command->visit_user(command->arg, name, acl_is_superuser(job->conf, name));
        }
        return STI_OK;
    case STI_ACCESS_LIST_ACLS:
        for (uint32_t i = 0; i < state->rule_count; i++) {
            command->visit_acl(command->arg, &state->rules[i].acl);
        }
        return STI_OK;
    default:
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "unknown operation %d", command->operation);
    }
}

int acl_manage(void *self, const struct sti_access_command *command, struct sti_auth_change *change,
               struct sti_err *err)
{
    struct acl *acl = self;
    struct acl_state *state = acl_get(acl);
    change->version = state->version;
    int rc = run(&(struct job){acl, atomic_load(&acl->conf), state, command, change}, err);
    sti_shared_unref(&state->shared);
    return rc;
}
