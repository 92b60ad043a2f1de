/* rules.c -- validates and indexes ACL rules, and authorizes requests.
 *
 * The rules are hashed by principal and name. A decision looks up the name, and those of its
 * prefixes whose length occurs in a rule. So it takes the same time with 10 rules as with
 * 10,000. It reads a name only as far as the longest rule, because a listing checks all names.
 */
#include "auth_acl.h"
#include "lib/base/hash.h"

#define BIT(operation) (1u << STI_OP_##operation)
#define CONFIGS        (BIT(DESCRIBE_CONFIGS) | BIT(ALTER_CONFIGS))

/* The operations that the matching rules allow and deny, one bit for each. */
struct verdict {
    uint32_t allowed, denied;
};

static bool is_internal(int resource, const char *name)
{
    return resource == STI_RESOURCE_TOPIC && sti_topic_is_internal(name);
}

/* ---- checks and entries -------------------------------------------------------------------- */

int acl_principal_check(const char *principal, struct sti_err *err)
{
    size_t len = 0;
    if (acl_is(principal, ACL_USER)) {
        return acl_user_check(principal + ACL_KIND_LEN, err);
    }
    while (principal[len] >= ' ' && principal[len] <= '~' && principal[len] != '*') {
        len++;
    }
    return acl_is(principal, ACL_CERT) && principal[len] == '\0' && len > ACL_KIND_LEN &&
                   len <= STI_PRINCIPAL_MAX
               ? STI_OK
               : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                             "a principal must be User:NAME or Cert:NAME, with at most %u "
                             "printable characters",
                             STI_PRINCIPAL_MAX);
}

static int name_check(const struct sti_acl *rule, struct sti_err *err)
{
    const char *name = rule->name;
    size_t len = 0;
    if (rule->resource == STI_RESOURCE_CLUSTER) {
        return name[0] == '\0'
                   ? STI_OK
                   : sti_err_set(err, STI_E_INVALID_ARGUMENT, "a rule for the cluster has no name");
    }
    if (rule->resource == STI_RESOURCE_TOPIC) {
        len = strspn(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-");
    } else {
        while ((uint8_t)name[len] >= ' ' && name[len] != 127 && name[len] != '*') {
            len++;
        }
    }
    bool prefix = name[len] == '*';
    if (name[0] == '\0' || len > ACL_NAME_MAX || name[len + prefix] != '\0') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a rule needs the name of a %s, a prefix that ends with *, or * alone",
                           sti_resource_name(rule->resource));
    }
    return STI_OK;
}

int acl_rule_check(const struct sti_acl *rule, struct sti_err *err)
{
    static const uint32_t operations[] = {
        [STI_RESOURCE_CLUSTER] =
            BIT(ALTER) | BIT(CREATE) | BIT(CLUSTER_ACTION) | BIT(IDEMPOTENT_WRITE),
        [STI_RESOURCE_TOPIC] = BIT(READ) | BIT(WRITE) | BIT(CREATE) | BIT(DELETE) | BIT(ALTER),
        [STI_RESOURCE_GROUP] = BIT(READ) | BIT(DELETE),
        [STI_RESOURCE_TRANSACTIONAL_ID] = BIT(WRITE) | BIT(DELETE)};
    if ((uint32_t)rule->resource > STI_RESOURCE_TRANSACTIONAL_ID ||
        operations[rule->resource] == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a rule needs a resource: topic, group, transactional id or cluster");
    }
    if ((uint32_t)rule->operation > STI_OP_IDEMPOTENT_WRITE ||
        ((operations[rule->resource] | BIT(DESCRIBE) | CONFIGS | BIT(ALL)) >> rule->operation &
         1u) == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a %s has no operation \"%s\"",
                           sti_resource_name(rule->resource), sti_operation_word(rule->operation));
    }
    bool wildcard = strcmp(rule->principal, ACL_USER "*") == 0 ||
                    strcmp(rule->principal, ACL_CERT "*") == 0 ||
                    strcmp(rule->principal, STI_PRINCIPAL_ANONYMOUS) == 0;
    int rc = wildcard ? STI_OK : acl_principal_check(rule->principal, err);
    return rc == STI_OK ? name_check(rule, err) : rc;
}

bool acl_rule_is_new(const struct sti_acl *rule)
{
    /* Older versions take every topic that begins with "__" for internal, and refuse such a prefix. */
    bool reserved_prefix = rule->resource == STI_RESOURCE_TOPIC && !rule->deny &&
                           strncmp(rule->name, "__", 2) == 0 && strchr(rule->name, '*') != NULL;
    return reserved_prefix || rule->resource == STI_RESOURCE_TRANSACTIONAL_ID ||
           rule->operation > STI_OP_ALL || rule->operation == STI_OP_CLUSTER_ACTION ||
           (rule->operation == STI_OP_CREATE && rule->resource == STI_RESOURCE_CLUSTER);
}

void acl_rule_entry(const struct sti_acl *rule, char entry[ACL_ENTRY_SIZE])
{
    (void)snprintf(entry, ACL_ENTRY_SIZE, "rule\t%s\t%s\t%s\t%s\t%s", rule->principal,
                   sti_resource_name(rule->resource), rule->name,
                   sti_operation_word(rule->operation), rule->deny ? "deny" : "allow");
}

/* ---- the table ----------------------------------------------------------------------------- */

static const struct acl_rule **bucket_of(const struct acl_state *state, const struct sti_acl *rule)
{
    uint32_t hash = hash32_bytes(hash32_text(HASH32_INIT, rule->principal), rule->name,
                                 strcspn(rule->name, "*"));
    return &state->buckets[hash & state->bucket_mask];
}

/* Return the number from 1 to `last` whose name is `word`, or 0 if there is none. */
static int32_t number_of(const char *(*word_of)(int number), int32_t last, const char *word)
{
    while (last > 0 && strcmp(word_of(last), word) != 0) {
        last--;
    }
    return last;
}

bool acl_rule_parse(char *const *fields, struct acl_state *state)
{
    struct acl_rule *rule = &state->rules[state->rule_count++];
    rule->acl = (struct sti_acl){
        .struct_size = sizeof rule->acl,
        .principal = fields[0],
        .resource = number_of(sti_resource_name, STI_RESOURCE_TRANSACTIONAL_ID, fields[1]),
        .name = fields[2],
        .operation = number_of(sti_operation_word, STI_OP_IDEMPOTENT_WRITE, fields[3]),
        .deny = strcmp(fields[4], "allow") != 0};
    if (acl_rule_check(&rule->acl, NULL) != STI_OK) {
        return false;
    }
    const struct acl_rule **bucket = bucket_of(state, &rule->acl);
    rule->len = (uint32_t)strcspn(rule->acl.name, "*");
    rule->prefix = rule->acl.name[rule->len] == '*';
    rule->next = *bucket;
    *bucket = rule;
    state->prefix_lens[rule->len] |= rule->prefix;
    state->rule_len_max = rule->len > state->rule_len_max ? rule->len : state->rule_len_max;
    if (rule->acl.deny) {
        rule->next_deny = state->denies;
        state->denies = rule;
    }
    return true;
}

bool acl_rule_exists(const struct acl_state *state, const struct sti_acl *rule)
{
    for (const struct acl_rule *at = *bucket_of(state, rule); at != NULL; at = at->next) {
        if (at->acl.resource == rule->resource && at->acl.operation == rule->operation &&
            at->acl.deny == rule->deny && strcmp(at->acl.principal, rule->principal) == 0 &&
            strcmp(at->acl.name, rule->name) == 0) {
            return true;
        }
    }
    return false;
}

/* ---- decisions ----------------------------------------------------------------------------- */

static bool rule_matches(const struct acl_rule *rule, const char *principal, int resource,
                         const char *name, size_t len)
{
    return rule->acl.resource == resource && rule->len >= len &&
           memcmp(rule->acl.name, name, len) == 0 && strcmp(rule->acl.principal, principal) == 0;
}

static void apply_rule(const struct acl_rule *rule, struct verdict *verdict)
{
    bool cluster = rule->acl.resource == STI_RESOURCE_CLUSTER;
    uint32_t bits = 1u << rule->acl.operation;
    if (bits == BIT(ALL)) { /* only a rule that says so lets a client create every topic */
        bits = cluster && !rule->acl.deny ? ~BIT(CREATE) : ~0u;
    }
    /* DESCRIBE of the cluster shows rules and metrics, which a producer should not see. */
    bool describes = !cluster || (bits & BIT(ALTER)) != 0;
    if (rule->acl.deny) {
        verdict->denied |= bits;
    } else {
        bits |= bits == BIT(ALTER_CONFIGS) ? BIT(DESCRIBE_CONFIGS) : 0;
        verdict->allowed |= bits | (describes ? BIT(DESCRIBE) : 0);
    }
}

/* Add the rules of one principal to the verdict. For a topic prefix, an allow rule must cover all
 * topics with that prefix, while a deny rule needs to cover only one. */
static void collect(const struct acl_state *state, const char *principal, int resource,
                    const char *name, struct verdict *verdict)
{
    bool wildcard = resource == STI_RESOURCE_TOPIC_PREFIX, internal = is_internal(resource, name);
    size_t name_len = strnlen(name, state->rule_len_max + 1);
    uint32_t hash = hash32_text(HASH32_INIT, principal);
    if (wildcard) {
        resource = STI_RESOURCE_TOPIC;
    }
    for (size_t len = 0; len <= name_len && len <= state->rule_len_max; len++) {
        bool whole = len == name_len && !wildcard;
        const struct acl_rule *rule =
            whole || state->prefix_lens[len] ? state->buckets[hash & state->bucket_mask] : NULL;
        for (; rule != NULL; rule = rule->next) {
            bool covers = rule->prefix ? rule->acl.deny || !internal : whole;
            if (covers && rule->len == len && rule_matches(rule, principal, resource, name, len)) {
                apply_rule(rule, verdict);
            }
        }
        hash = hash32_bytes(hash, name + len, 1);
    }
    for (const struct acl_rule *rule = state->denies; wildcard && rule != NULL;
         rule = rule->next_deny) {
        if (rule_matches(rule, principal, resource, name, name_len) &&
            !is_internal(resource, rule->acl.name)) {
            apply_rule(rule, verdict);
        }
    }
}

/* Apply the rules of a principal and, unless it is NULL, those of the wildcard `all`. */
static struct verdict verdict_of(const struct acl_state *state, const char *principal,
                                 const char *all, int resource, const char *name)
{
    struct verdict verdict = {0};
    collect(state, principal, resource, name, &verdict);
    if (all != NULL) {
        collect(state, all, resource, name, &verdict);
    }
    return verdict;
}

/* The operations whose rules decide a request. 0: no rule can allow it. */
static uint32_t deciding(int operation)
{
    return operation == STI_OP_DESCRIBE_CONFIGS ? BIT(DESCRIBE_CONFIGS) | BIT(DESCRIBE)
           : operation == STI_OP_ALTER_CONFIGS  ? BIT(ALTER_CONFIGS) | BIT(ALTER)
           : operation >= STI_OP_READ && operation <= STI_OP_DESCRIBE ? 1u << operation
                                                                      : 0;
}

int acl_authorize(void *self, const struct sti_request *request, int operation, int resource,
                  const char *name, struct sti_err *err)
{
    struct acl *acl = self;
    const struct acl_conf *conf = atomic_load(&acl->conf);
    const char *principal = request->principal;
    bool anonymous = strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0;
    bool is_user = acl_is(principal, ACL_USER), is_cert = acl_is(principal, ACL_CERT);
    struct verdict verdict = {0};
    if ((is_user || is_cert) && acl_is_superuser(conf, principal)) {
        return STI_OK;
    }
    if (resource < STI_RESOURCE_CLUSTER ||
        (resource > STI_RESOURCE_TOPIC_PREFIX && resource != STI_RESOURCE_TRANSACTIONAL_ID) ||
        deciding(operation) == 0) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "only superusers may do this");
    }
    if (anonymous && conf->anonymous == ACL_ANONYMOUS_ALLOW) {
        return STI_OK;
    }
    struct acl_shard *shard = acl_lock(acl);
    if (is_cert || (anonymous && conf->anonymous == ACL_ANONYMOUS_RULES) ||
        (is_user && acl_user_find(shard->state, principal + ACL_KIND_LEN) != NULL)) {
        const char *all = anonymous ? NULL : is_cert ? ACL_CERT "*" : ACL_USER "*";
        verdict = verdict_of(shard->state, principal, all, resource, name);
        if (operation == STI_OP_CREATE && resource == STI_RESOURCE_TOPIC &&
            !is_internal(resource, name)) {
            struct verdict cluster =
                verdict_of(shard->state, principal, all, STI_RESOURCE_CLUSTER, "");
            verdict.allowed |= cluster.allowed & ~cluster.denied & BIT(CREATE);
        }
    }
    pthread_mutex_unlock(&shard->mu);
    if ((verdict.denied & deciding(operation)) != 0) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "a rule denies it");
    }
    return (verdict.allowed & deciding(operation)) != 0
               ? STI_OK
               : sti_err_set(err, STI_E_PERMISSION_DENIED, "no rule allows it");
}
