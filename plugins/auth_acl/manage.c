/* manage.c -- turns a command on users or rules into the entries to add and to remove. */
#include <sys/param.h>

#include "auth_acl.h"

/* The iterations that Kafka accepts in a verifier. They also bound the cost of a login. */
enum { ITERATIONS_MIN = 4096, ITERATIONS_MAX = 16384 };

/* @param flag  STI_ACCESS_NEW_ENTRIES or STI_ACCESS_KAFKA_RULES */
static int check_level(const struct acl_job *job, uint32_t flag, struct sti_err *err)
{
    return (job->command->flags & flag) != 0
               ? STI_OK
               : sti_err_set(err, STI_E_UNSUPPORTED,
                             "older versions cannot read this: upgrade all nodes, then run "
                             "`streamit cluster finalize-upgrade`");
}

static int check_entry_limit(const struct acl_job *job, uint32_t more, struct sti_err *err)
{
    return more == 0 ||
                   job->state->user_count + job->state->rule_count + more <= job->conf->entries_max
               ? STI_OK
               : sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                             "too many users and rules (entries_max = %lld in auth_acl)",
                             (long long)job->conf->entries_max);
}

/* Remove the entries that begin with `head` and the name of the user. */
static void remove_of_user(const struct acl_job *job, const char *head)
{
    char prefix[ACL_ENTRY_SIZE];
    (void)snprintf(prefix, sizeof prefix, "%s%s\t", head, job->command->user);
    job->change->remove(job->change, prefix);
}

static int user_create(const struct acl_job *job, struct sti_err *err)
{
    const struct sti_access_command *command = job->command;
    const struct acl_user *user = acl_user_find(job->state, command->user);
    if (user != NULL && command->operation == STI_ACCESS_CREATE_USER) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS, "user %s already exists", command->user);
    }

    int rc = acl_user_check(command->user, err);
    if (rc == STI_OK) {
        rc = acl_password_check(command->password, err);
    }
    if (rc == STI_OK) {
        rc = check_entry_limit(job, user == NULL, err);
    }
    if (rc == STI_OK && !acl_password_keep(job, user, command->password)) {
        acl_password_store(job, command->user, command->password);
    }

    return rc;
}

static int user_delete(const struct acl_job *job, bool with_rules, struct sti_err *err)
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
    if (with_rules) {
        remove_of_user(job, "rule\t" ACL_USER);
    }
    return STI_OK;
}

/* Return the verifier of a user that is not for this mechanism, or NULL. */
static const struct acl_verifier *other_verifier(const struct acl_user *user,
                                                 const struct acl_mechanism *mechanism)
{
    const struct acl_verifier *other =
        user == NULL ? NULL : &user->verifiers[user->verifiers[0].mechanism == mechanism];
    return other == NULL || other->mechanism == NULL ? NULL : other;
}

static int verifier_set(const struct acl_job *job, const struct acl_mechanism *mechanism,
                        struct sti_err *err)
{
    const struct sti_verifier *given = job->command->verifier;
    const struct acl_user *user = acl_user_find(job->state, job->command->user);

    if (given->iterations < ITERATIONS_MIN || given->iterations > ITERATIONS_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a verifier must have %d to %d iterations",
                           ITERATIONS_MIN, ITERATIONS_MAX);
    }
    if (given->salt_len == 0 || given->salt_len > STI_SALT_MAX ||
        given->salted_password_len != mechanism->len) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s needs a salt of 1 to %u bytes, and a salted password of %zu bytes",
                           mechanism->name, STI_SALT_MAX, mechanism->len);
    }

    struct acl_verifier verifier = {.mechanism = mechanism,
                                    .salt = given->salt,
                                    .salt_len = given->salt_len,
                                    .iterations = (uint32_t)given->iterations};
    acl_verifier_derive(&verifier, given->salted_password);

    if (!acl_verifier_keep(job, user, &verifier)) {
        acl_user_store(job, job->command->user, &verifier, other_verifier(user, mechanism));
    }
    return check_entry_limit(job, user == NULL, err);
}

static int verifier_delete(const struct acl_job *job, const struct acl_mechanism *mechanism,
                           struct sti_err *err)
{
    const char *name = job->command->user;
    const struct acl_user *user = acl_user_find(job->state, name);
    const struct acl_verifier *other = other_verifier(user, mechanism);

    if (acl_verifier_find(user, mechanism) == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "user %s has no verifier for %s", name,
                           mechanism->name);
    }
    if (other == NULL) {
        return user_delete(job, false, err);
    }

    acl_user_store(job, name, other, NULL);
    return STI_OK;
}

static int verifier_change(const struct acl_job *job, bool set, struct sti_err *err)
{
    const struct acl_mechanism *mechanism = acl_mechanism(job->command->verifier->mechanism);
    if (mechanism == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the mechanism must be " STI_SCRAM_SHA_256 " or " STI_SCRAM_SHA_512);
    }

    int rc = acl_user_check(job->command->user, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = check_level(job, STI_ACCESS_NEW_ENTRIES, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (set) {
        return verifier_set(job, mechanism, err);
    }
    return verifier_delete(job, mechanism, err);
}

static void verifiers_list(const struct acl_job *job)
{
    for (uint32_t i = 0; i < job->state->user_count; i++) {
        const struct acl_user *user = &job->state->users[i];
        for (size_t v = 0; v < ACL_MECHANISMS && user->verifiers[v].mechanism != NULL; v++) {
            const struct sti_verifier listed = {.struct_size = sizeof listed,
                                                .iterations =
                                                    (int32_t)user->verifiers[v].iterations,
                                                .mechanism = user->verifiers[v].mechanism->name};
            job->command->visit_verifier(job->command->arg, user->name, &listed);
        }
    }
}

/* True if a valid rule is added with the mark of Kafka's meaning. An allow rule that is stored
 * without the mark already allows all that it would with it. */
static bool gets_mark(const struct acl_job *job, const struct sti_acl *rule)
{
    const struct acl_rule *stored = acl_rule_find(job->state, rule);

    if ((job->command->flags & STI_ACCESS_FROM_KAFKA) == 0 || !acl_rule_needs_mark(rule)) {
        return false;
    }
    return rule->deny || stored == NULL || !stored->own;
}

static int rules_change(const struct acl_job *job, bool add, struct sti_err *err)
{
    bool needs_user = add && (job->command->flags & STI_ACCESS_ANY_USER) == 0;
    uint32_t more = 0;
    for (uint32_t i = 0; i < job->command->acl_count; i++) {
        const struct sti_acl *rule = job->command->acls[i];
        char entry[ACL_ENTRY_SIZE];

        int rc = acl_rule_check(rule, err);
        if (rc != STI_OK) {
            return rc;
        }

        /* Every node loads the entries, and fails on one that it cannot read. So a newer kind of
         * rule needs its feature level. */
        if (add && acl_rule_is_new(rule)) {
            rc = check_level(job, STI_ACCESS_NEW_ENTRIES, err);
            if (rc != STI_OK) {
                return rc;
            }
        }

        bool marked = add && gets_mark(job, rule);
        if (add &&
            (marked || acl_is_subject(rule->principal) || acl_is(rule->principal, ACL_OIDC))) {
            rc = check_level(job, STI_ACCESS_KAFKA_RULES, err);
            if (rc != STI_OK) {
                return rc;
            }
        }

        bool exists = acl_rule_find(job->state, rule) != NULL;
        if (!add && !exists) {
            return sti_err_set(err, STI_E_NOT_FOUND, "no rule %s %.60s to %s %s %.100s",
                               rule->deny ? "forbids" : "allows", rule->principal,
                               sti_operation_name(rule->operation),
                               sti_resource_name(rule->resource), rule->name);
        }

        /* A wildcard or a subject is no valid user name, and needs no user. */
        const char *user = rule->principal + ACL_KIND_LEN;
        bool must_exist =
            needs_user && acl_is(rule->principal, ACL_USER) && acl_user_check(user, NULL) == STI_OK;
        if (must_exist && acl_user_find(job->state, user) == NULL) {
            return sti_err_set(err, STI_E_NOT_FOUND,
                               "user %s does not exist: create it first, or write Cert:NAME for a "
                               "client certificate or Oidc:NAME for a JWT",
                               user);
        }

        if (!exists) {
            more++;
        }

        acl_rule_entry(rule, marked, entry);
        if (add) {
            job->change->add(job->change, entry);
        } else {
            job->change->remove(job->change, entry);
        }
    }

    return check_entry_limit(job, more, err);
}

static int run(const struct acl_job *job, struct sti_err *err)
{
    const struct sti_access_command *command = job->command;
    const struct acl_state *state = job->state;
    switch (command->operation) {
    case STI_ACCESS_BOOTSTRAP:
        return acl_bootstrap(job, err);
    case STI_ACCESS_CREATE_USER:
    case STI_ACCESS_REPLACE_USER:
        return user_create(job, err);
    case STI_ACCESS_DELETE_USER:
        return user_delete(job, true, err);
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
    case STI_ACCESS_SET_VERIFIER:
    case STI_ACCESS_DELETE_VERIFIER:
        return verifier_change(job, command->operation == STI_ACCESS_SET_VERIFIER, err);
    case STI_ACCESS_LIST_VERIFIERS:
        verifiers_list(job);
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
    struct sti_access_command whole = {0}; /* an older broker passes a shorter struct */

    memcpy(&whole, command, MIN(command->struct_size, sizeof whole));
    change->version = state->version;
    int rc = run(&(struct acl_job){acl, atomic_load(&acl->conf), state, &whole, change}, err);
    sti_shared_unref(&state->shared);
    return rc;
}
