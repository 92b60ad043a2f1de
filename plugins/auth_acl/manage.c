/* manage.c -- turns a command on users or rules into the entries to add and to remove. */
#include "auth_acl.h"
#include "lib/base/principal.h"
#include "streamit/minmax.h"

/* The iterations that Kafka accepts in a verifier. They also bound the cost of a login. */
enum { ITERATIONS_MIN = 4096, ITERATIONS_MAX = 16384 };

static bool has_flag(const struct acl_job *job, uint32_t flag)
{
    return (job->command->flags & flag) != 0;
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
        rc = acl_password_check(job->conf, command->password, err);
    }
    if (rc == STI_OK) {
        rc = check_entry_limit(job, user == NULL, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (acl_password_keep(job, user, command->password)) {
        return sti_err_set(err, STI_OK,
                           "nothing has changed: user %s already has this password, and its "
                           "logins go on",
                           command->user);
    }
    acl_password_store(job, command->user, command->password);
    return STI_OK;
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

/* Choose the meaning with which a valid rule is added. @param stored  the same rule, or NULL */
static enum acl_mark mark_of(const struct acl_job *job, const struct sti_acl *rule,
                             const struct acl_rule *stored)
{
    if (!has_flag(job, STI_ACCESS_FROM_KAFKA)) {
        return ACL_MARK_NONE;
    }

    /* Tools create all their rules again at each run. That must not make a stored rule full. */
    if (stored == NULL && acl_rule_can_be_full(rule)) {
        return ACL_MARK_FULL;
    }
    if (stored != NULL && stored->full) {
        return ACL_MARK_FULL;
    }

    /* An allow rule that is stored without a mark already allows all that it would with one. */
    bool is_covered = !rule->deny && stored != NULL && stored->own;
    return acl_rule_needs_mark(rule) && !is_covered ? ACL_MARK_KAFKA : ACL_MARK_NONE;
}

static int entry_add(const struct acl_job *job, const struct sti_acl *rule, enum acl_mark mark,
                     struct sti_err *err)
{
    int rc = acl_type_check(job->acl, rule->principal, err);
    if (rc == STI_OK) {
        char entry[ACL_ENTRY_SIZE];
        acl_rule_entry(rule, mark, entry);
        job->change->add(job->change, entry);
    }
    return rc;
}

static int check_user_exists(const struct acl_job *job, const char *principal, struct sti_err *err)
{
    if (!acl_is(principal, ACL_USER)) {
        return STI_OK;
    }

    char user[STI_PRINCIPAL_MAX + 1];
    (void)snprintf(user, sizeof user, "%.*s", (int)principal_len(principal) - ACL_KIND_LEN,
                   principal + ACL_KIND_LEN);

    /* A wildcard or a subject is no valid user name, and needs no user. */
    bool names_user = acl_user_check(user, NULL) == STI_OK;
    if (names_user && acl_user_find(job->state, user) == NULL) {
        return sti_err_set(
            err, STI_E_NOT_FOUND,
            "user %.90s does not exist: create it first, or write Cert:NAME for a "
            "client certificate, or the type of its identity provider, as in Oidc:NAME",
            user);
    }
    return STI_OK;
}

static int rule_add(const struct acl_job *job, const struct sti_acl *rule,
                    const struct acl_rule *stored, bool full, struct sti_err *err)
{
    if (stored == NULL && acl_host_rule_count(job->state, rule) >= ACL_HOST_RULES_MAX) {
        return sti_err_set(
            err, STI_E_RESOURCE_EXHAUSTED,
            "the principal already has %d rules for hosts on this resource: use subnets",
            ACL_HOST_RULES_MAX);
    }

    enum acl_mark mark = mark_of(job, rule, stored);
    int rc = acl_effect_check(job, rule, full ? ACL_MARK_FULL : mark, err);
    if (rc == STI_OK) {
        rc = entry_add(job, rule, mark, err);
    }
    if (rc == STI_OK && full) {
        rc = entry_add(job, rule, ACL_MARK_FULL, err);
    }
    if (rc == STI_OK && !has_flag(job, STI_ACCESS_ANY_USER)) {
        rc = check_user_exists(job, rule->principal, err);
    }

    return rc;
}

/* True if `rule`, which has no host, is stored with one. */
static bool has_rule_for_a_host(const struct acl_state *state, const struct sti_acl *rule)
{
    for (size_t i = 0; i < state->rule_count; i++) {
        const struct sti_acl *other = &state->rules[i].acl;
        if (state->rules[i].has_host && other->deny == rule->deny &&
            other->operation == rule->operation && other->resource == rule->resource &&
            strcmp(other->name, rule->name) == 0 &&
            principal_equals(other->principal, rule->principal)) {
            return true;
        }
    }
    return false;
}

static int rule_remove(const struct acl_job *job, const struct sti_acl *rule,
                       const struct acl_rule *stored, struct sti_err *err)
{
    if (stored == NULL) {
        const char *host = principal_qualifier(rule->principal, "");

        /* Otherwise the message would suggest that the principal does not have the right. */
        if (host[0] == '\0' && has_rule_for_a_host(job->state, rule)) {
            return sti_err_set(err, STI_E_NOT_FOUND,
                               "the rule to %s %s %.100s has a host: name the host to remove it",
                               sti_operation_name(rule->operation),
                               sti_resource_name(rule->resource), rule->name);
        }

        return sti_err_set(
            err, STI_E_NOT_FOUND, "no rule %s %.*s%s%.45s to %s %s %.100s",
            rule->deny ? "forbids" : "allows", (int)MIN(principal_len(rule->principal), 60u),
            rule->principal, host[0] == '\0' ? "" : " from ", host,
            sti_operation_name(rule->operation), sti_resource_name(rule->resource), rule->name);
    }

    char entry[ACL_ENTRY_SIZE];
    acl_rule_entry(rule, ACL_MARK_NONE, entry);
    job->change->remove(job->change, entry);
    return STI_OK;
}

static int rules_change(const struct acl_job *job, bool add, struct sti_err *err)
{
    uint32_t more = 0;
    for (uint32_t i = 0; i < job->command->acl_count; i++) {
        struct sti_acl rule = *job->command->acls[i];
        int rc = acl_rule_check(&rule, err);
        if (rc != STI_OK) {
            return rc;
        }

        /* STI_ACL_FULL is stored as a mark, so a removal without it also ends the right. */
        bool full = rule.resource == STI_RESOURCE_CLUSTER && rule.name[0] != '\0';
        if (full) {
            rule.name = "";
        }

        const struct acl_rule *stored = acl_rule_find(job->state, &rule);
        rc = add ? rule_add(job, &rule, stored, full, err) : rule_remove(job, &rule, stored, err);
        if (rc != STI_OK) {
            return rc;
        }
        more += stored == NULL;
    }

    return check_entry_limit(job, more, err);
}

static void rules_list(const struct acl_job *job)
{
    for (uint32_t i = 0; i < job->state->rule_count; i++) {
        struct sti_acl listed = job->state->rules[i].acl;
        if (job->state->rules[i].full) {
            listed.name = STI_ACL_FULL;
        }
        job->command->visit_acl(job->command->arg, &listed);
    }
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
        rules_list(job);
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

    change->version = state->version;
    int rc = run(&(struct acl_job){acl, atomic_load(&acl->conf), state, command, change}, err);
    sti_shared_unref(&state->shared);
    return rc;
}
