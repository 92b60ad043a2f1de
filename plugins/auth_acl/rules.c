/* rules.c -- validates and indexes ACL rules, and authorizes requests.
 *
 * The rules are hashed by principal and name. A decision looks up the name, and those of its
 * prefixes whose length occurs in a rule. So it takes the same time with 10 rules as with
 * 10,000. It reads a name only as far as the longest rule, because a listing checks all names.
 * Only the questions about some topic walk over the rules of a client: IDEMPOTENT_WRITE, which a
 * producer needs once, and a dry run for the name "".
 *
 * A rule from Kafka's API has a mark in its entry if it would otherwise allow more than in Kafka.
 * Another mark makes a rule for the cluster full (STI_ACL_FULL). So an entry never changes its
 * meaning.
 */
#include <stdlib.h>

#include "auth_acl.h"
#include "lib/base/hash.h"
#include "lib/base/principal.h"
#include "streamit/gateway.h"

#define BIT(operation) (1u << STI_OP_##operation)
#define CONFIGS        (BIT(DESCRIBE_CONFIGS) | BIT(ALTER_CONFIGS))

enum { RULE_FIELDS = 5 }; /* after "rule", without a host and a mark */

static const char *const marks[] = {
    [ACL_MARK_NONE] = "", [ACL_MARK_KAFKA] = "kafka", [ACL_MARK_FULL] = STI_ACL_FULL};

/* The operations that the matching rules allow and deny, one bit for each. */
struct verdict {
    uint32_t allowed, denied;
    uint32_t denied_by_marked; /* the part of `denied` that comes from rules with the mark */
    uint32_t allowed_by_full;  /* the part of `allowed` that comes from full rules */
    uint32_t allowed_by_name;  /* the part of `allowed` that comes from rules without a * */

    /* For a dry run: an operation, and a rule that allows it and one that denies it, or NULL. */
    uint32_t explained;
    const struct acl_rule *allowed_by, *denied_by;
};

static bool is_internal(int resource, const char *name)
{
    return resource == STI_RESOURCE_TOPIC && sti_topic_is_internal(name);
}

/* True for the group of a plugin, or for a rule's prefix that covers only such groups. */
static bool is_of_plugin(int resource, const char *name)
{
    return resource == STI_RESOURCE_GROUP &&
           strncmp(name, STI_PLUGIN_GROUP_PREFIX, strlen(STI_PLUGIN_GROUP_PREFIX)) == 0;
}

/* ---- what a rule means --------------------------------------------------------------------- */

/* The operations that a rule without the mark allows or denies. */
static uint32_t own_operations(const struct sti_acl *rule)
{
    bool cluster = rule->resource == STI_RESOURCE_CLUSTER;
    uint32_t bits = 1u << rule->operation;
    if (bits == BIT(ALL)) { /* only a rule that says so lets a client create every topic */
        return cluster && !rule->deny ? ~BIT(CREATE) : ~0u;
    }

    if (!rule->deny) {
        /* DESCRIBE of the cluster shows rules and metrics, which a producer should not see. */
        bits |= !cluster || bits == BIT(ALTER) ? BIT(DESCRIBE) : 0;
        bits |= (bits & BIT(ALTER_CONFIGS)) != 0 ? BIT(DESCRIBE_CONFIGS) : 0;
    }

    bits |= (bits & BIT(DESCRIBE)) != 0 ? BIT(DESCRIBE_CONFIGS) : 0;
    return bits | ((bits & BIT(ALTER)) != 0 ? BIT(ALTER_CONFIGS) : 0);
}

/* The operations that an allow rule gives in Kafka. */
static uint32_t kafka_operations(const struct sti_acl *rule)
{
    uint32_t bits = 1u << rule->operation;
    if (bits == BIT(ALL)) {
        return ~0u;
    }

    bits |= (bits & (BIT(READ) | BIT(WRITE) | BIT(DELETE) | BIT(ALTER))) != 0 ? BIT(DESCRIBE) : 0;
    bits |= (bits & BIT(ALTER_CONFIGS)) != 0 ? BIT(DESCRIBE_CONFIGS) : 0;

    /* Here DELETE aborts the transaction of an id. Kafka has no request that needs it. */
    return rule->resource == STI_RESOURCE_TRANSACTIONAL_ID ? bits & ~BIT(DELETE) : bits;
}

bool acl_rule_needs_mark(const struct sti_acl *rule)
{
    if (rule->deny) { /* in Kafka these two also name clients that have no password */
        return principal_equals(rule->principal, ACL_USER "*") ||
               principal_equals(rule->principal, PRINCIPAL_KAFKA_ANONYMOUS);
    }

    bool has_settings = rule->resource != STI_RESOURCE_TRANSACTIONAL_ID;
    return (own_operations(rule) & ~kafka_operations(rule) & (has_settings ? ~0u : ~CONFIGS)) != 0;
}

bool acl_rule_can_be_full(const struct sti_acl *rule)
{
    return rule->resource == STI_RESOURCE_CLUSTER && !rule->deny &&
           (1u << rule->operation & (BIT(ALTER) | BIT(DESCRIBE) | BIT(ALL))) != 0;
}

/* ---- checks and entries -------------------------------------------------------------------- */

/* True if a principal has a type and a valid length, and its name is printable without a *. */
static bool is_printable(const char *principal)
{
    size_t len = principal_prefix_len(principal);
    return len > 0 && principal_name_is_valid(principal + len, STI_PRINCIPAL_MAX - len);
}

bool acl_is_subject(const char *principal)
{
    return acl_is(principal, ACL_USER) && strchr(principal, '=') != NULL;
}

int acl_principal_check(const char *principal, struct sti_err *err)
{
    if (acl_is(principal, ACL_USER)) {
        return acl_user_check(principal + ACL_KIND_LEN, err);
    }

    return is_printable(principal)
               ? STI_OK
               : sti_err_set(
                     err, STI_E_INVALID_ARGUMENT,
                     "a principal must be User:NAME, Cert:NAME, or TYPE:NAME of an identity "
                     "provider such as Oidc, with at "
                     "most %u printable characters",
                     STI_PRINCIPAL_MAX);
}

static int name_check(const struct sti_acl *rule, struct sti_err *err)
{
    const char *name = rule->name;
    size_t len = 0;

    if (rule->resource == STI_RESOURCE_CLUSTER) {
        if (name[0] == '\0' || (strcmp(name, STI_ACL_FULL) == 0 && acl_rule_can_be_full(rule))) {
            return STI_OK;
        }
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a rule for the cluster has no name; only one that allows alter, "
                           "describe or all can be \"" STI_ACL_FULL "\"");
    }

    /* A subject of the schema registry has the rules of a topic, and may be a path or a URI. */
    if (rule->resource == STI_RESOURCE_TOPIC && strpbrk(name, "/:") == NULL) {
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

/* The operations of each resource, besides those that all have. */
static const uint32_t resource_operations[] = {
    [STI_RESOURCE_CLUSTER] = BIT(ALTER) | BIT(CREATE) | BIT(CLUSTER_ACTION) | BIT(IDEMPOTENT_WRITE),
    [STI_RESOURCE_TOPIC] = BIT(READ) | BIT(WRITE) | BIT(CREATE) | BIT(DELETE) | BIT(ALTER),
    [STI_RESOURCE_GROUP] = BIT(READ) | BIT(DELETE),
    [STI_RESOURCE_TRANSACTIONAL_ID] = BIT(WRITE) | BIT(DELETE)};

bool acl_rule_fits_resource(const struct sti_acl *rule)
{
    uint32_t valid = resource_operations[rule->resource] | BIT(DESCRIBE) | CONFIGS | BIT(ALL);
    return (valid >> rule->operation & 1u) != 0;
}

/* Validate the principal of a rule, without its host. */
static int rule_principal_check(const struct sti_acl *rule, struct sti_err *err)
{
    char principal[STI_PRINCIPAL_MAX + 2]; /* one that is cut is still too long */
    (void)snprintf(principal, sizeof principal, "%.*s", (int)principal_len(rule->principal),
                   rule->principal);

    if (acl_is_subject(principal)) {
        if (is_printable(principal)) {
            return STI_OK;
        }
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the subject of a certificate must have at most %u printable "
                           "ASCII characters, and no *: use Cert:NAME instead",
                           STI_PRINCIPAL_MAX - ACL_KIND_LEN);
    }

    size_t prefix_len = principal_prefix_len(principal);
    bool wildcard = (prefix_len > 0 && strcmp(principal + prefix_len, "*") == 0) ||
                    strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0;
    return wildcard ? STI_OK : acl_principal_check(principal, err);
}

int acl_rule_check(const struct sti_acl *rule, struct sti_err *err)
{
    if ((uint32_t)rule->resource > STI_RESOURCE_TRANSACTIONAL_ID ||
        resource_operations[rule->resource] == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a rule needs a resource: topic, group, transactional id or cluster");
    }
    if (rule->operation < STI_OP_READ || rule->operation > STI_OP_IDEMPOTENT_WRITE) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a %s has no operation %d",
                           sti_resource_name(rule->resource), rule->operation);
    }

    const char *host = principal_qualifier(rule->principal, NULL);
    int rc = rule_principal_check(rule, err);
    if (rc == STI_OK && host != NULL) {
        rc = acl_host_parse(host, &(struct acl_address){0}, err);
    }

    return rc == STI_OK ? name_check(rule, err) : rc;
}

void acl_rule_entry(const struct sti_acl *rule, enum acl_mark mark, char entry[ACL_ENTRY_SIZE])
{
    (void)snprintf(entry, ACL_ENTRY_SIZE, "rule\t%s\t%s\t%s\t%s\t%s%s%s", rule->principal,
                   sti_resource_name(rule->resource), rule->name,
                   sti_operation_word(rule->operation), rule->deny ? "deny" : "allow",
                   mark == ACL_MARK_NONE ? "" : "\t", marks[mark]);
}

/* ---- the table ----------------------------------------------------------------------------- */

static const struct acl_rule **bucket_of(const struct acl_state *state, const struct sti_acl *rule)
{
    uint32_t hash = hash32_bytes(HASH32_INIT, rule->principal, principal_len(rule->principal));
    hash = hash32_bytes(hash, rule->name, strcspn(rule->name, "*"));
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

/* Add a rule that is not in the table yet. */
static void rule_append(struct acl_state *state, const struct sti_acl *acl)
{
    struct acl_rule *rule = &state->rules[state->rule_count++];
    const struct acl_rule **bucket = bucket_of(state, acl);

    rule->acl = *acl;
    rule->len = (uint32_t)strcspn(rule->acl.name, "*");
    rule->prefix = rule->acl.name[rule->len] == '*';
    rule->next = *bucket;
    *bucket = rule;
    state->prefix_lens[rule->len] |= rule->prefix;
    state->rule_len_max = rule->len > state->rule_len_max ? rule->len : state->rule_len_max;

    const char *host = principal_qualifier(acl->principal, NULL);
    if (host != NULL) {
        (void)acl_host_parse(host, &rule->host, NULL); /* the rule is valid */
        rule->has_host = state->has_hosts = true;
    }

    if (rule->acl.deny) {
        rule->next_deny = state->denies;
        state->denies = rule;
    }
}

static bool is_same_rule(const struct sti_acl *a, const struct sti_acl *b)
{
    return a->resource == b->resource && a->operation == b->operation && a->deny == b->deny &&
           strcmp(a->principal, b->principal) == 0 && strcmp(a->name, b->name) == 0;
}

static const char *mark_word(int mark)
{
    return marks[mark];
}

bool acl_rule_parse(char *const *fields, int count, struct acl_state *state)
{
    const char *principal = fields[0];
    int mark = number_of(mark_word, ACL_MARK_FULL, fields[count - 1]);

    count -= mark != ACL_MARK_NONE;
    if (count == RULE_FIELDS + 1) {
        fields[0][strlen(principal)] = '\t'; /* the host is the qualifier of the principal */
        fields++;
    } else if (count != RULE_FIELDS) {
        return false;
    }

    const struct sti_acl acl = {
        .struct_size = sizeof acl,
        .principal = principal,
        .resource = number_of(sti_resource_name, STI_RESOURCE_TRANSACTIONAL_ID, fields[1]),
        .name = fields[2],
        .operation = number_of(sti_operation_word, STI_OP_IDEMPOTENT_WRITE, fields[3]),
        .deny = strcmp(fields[4], "allow") != 0};
    if (acl_rule_check(&acl, NULL) != STI_OK ||
        (mark == ACL_MARK_FULL && !acl_rule_can_be_full(&acl))) {
        return false;
    }

    /* The entries are sorted, so those of one rule follow each other. */
    if (state->rule_count == 0 || !is_same_rule(&state->rules[state->rule_count - 1].acl, &acl)) {
        rule_append(state, &acl);
    }

    struct acl_rule *rule = &state->rules[state->rule_count - 1];
    rule->own |= mark == ACL_MARK_NONE;
    rule->kafka |= mark == ACL_MARK_KAFKA;
    rule->full |= mark == ACL_MARK_FULL;
    return true;
}

const struct acl_rule *acl_rule_find(const struct acl_state *state, const struct sti_acl *rule)
{
    for (const struct acl_rule *at = *bucket_of(state, rule); at != NULL; at = at->next) {
        if (is_same_rule(&at->acl, rule)) {
            return at;
        }
    }
    return NULL;
}

uint32_t acl_host_rule_count(const struct acl_state *state, const struct sti_acl *rule)
{
    size_t len = principal_len(rule->principal) + 1;
    uint32_t count = 0;

    for (const struct acl_rule *at = *bucket_of(state, rule); at != NULL; at = at->next) {
        count += at->has_host && strncmp(at->acl.principal, rule->principal, len) == 0 &&
                 strcmp(at->acl.name, rule->name) == 0;
    }
    return count;
}

static int by_principal(const void *principal, const void *rule)
{
    const char *named = ((const struct acl_rule *)rule)->acl.principal;
    return principal_equals(named, principal) ? 0 : strcmp(principal, named);
}

bool acl_has_rules(const struct acl_state *state, const char *principal)
{
    return bsearch(principal, state->rules, state->rule_count, sizeof *state->rules,
                   by_principal) != NULL;
}

/* ---- decisions ----------------------------------------------------------------------------- */

static bool rule_matches(const struct acl_rule *rule, const char *principal,
                         const struct acl_address *address, int resource, const char *name,
                         size_t len)
{
    if (rule->acl.resource != resource || rule->len < len ||
        memcmp(rule->acl.name, name, len) != 0) {
        return false;
    }

    if (rule->has_host) {
        return acl_host_applies(rule, address) && principal_equals(rule->acl.principal, principal);
    }
    return strcmp(rule->acl.principal, principal) == 0;
}

/* @param allowable  the operations that the rule can allow here */
static void apply_rule(const struct acl_rule *rule, uint32_t allowable, struct verdict *verdict)
{
    uint32_t bits = own_operations(&rule->acl), allowed_before = verdict->allowed;

    if (rule->acl.deny) {
        verdict->denied |= bits;
        verdict->denied_by_marked |= rule->kafka ? bits : 0;
    } else {
        uint32_t allowed = allowable & (rule->own ? bits : bits & kafka_operations(&rule->acl));
        verdict->allowed |= allowed;
        verdict->allowed_by_name |= rule->prefix ? 0 : allowed;
    }

    if (rule->full) {
        verdict->allowed_by_full |= kafka_operations(&rule->acl);
        verdict->allowed |= verdict->allowed_by_full;
    }

    if ((verdict->allowed & ~allowed_before & verdict->explained) != 0) {
        verdict->allowed_by = rule;
    }

    /* A marked rule comes first, because only that one reaches clients without a password. */
    if (rule->acl.deny && (bits & verdict->explained) != 0 &&
        (verdict->denied_by == NULL || rule->kafka)) {
        verdict->denied_by = rule;
    }
}

/* Add the rules of one principal to the verdict. For a topic prefix, an allow rule must cover all
 * topics with that prefix, while a deny rule needs to cover only one. */
static void collect(const struct acl_state *state, const char *principal,
                    const struct acl_address *address, int resource, const char *name,
                    struct verdict *verdict)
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
            if (covers && rule->len == len &&
                rule_matches(rule, principal, address, resource, name, len)) {
                /* A reset makes a plugin skip or repeat records, so a rule for * only shows it. */
                bool only_shows =
                    is_of_plugin(resource, name) && !is_of_plugin(resource, rule->acl.name);
                apply_rule(rule, only_shows ? BIT(DESCRIBE) | BIT(DESCRIBE_CONFIGS) : ~0u, verdict);
            }
        }
        hash = hash32_bytes(hash, name + len, 1);
    }

    for (const struct acl_rule *rule = state->denies; wildcard && rule != NULL;
         rule = rule->next_deny) {
        if (rule_matches(rule, principal, address, resource, name, name_len) &&
            !is_internal(resource, rule->acl.name)) {
            apply_rule(rule, ~0u, verdict);
        }
    }
}

/* The principals under which rules can name one client. */
struct client {
    const char *principal;
    const char *all;     /* its wildcard, or NULL */
    const char *subject; /* of its certificate, or NULL */
    bool anonymous, has_password;
    bool is_open;               /* anonymous = "allow": it needs no rule that allows */
    struct acl_address address; /* set only if a rule has a host */
    uint32_t explained;         /* as in struct verdict; 0 unless it is a dry run */
};

static struct verdict verdict_of(const struct acl_state *state, const struct client *client,
                                 int resource, const char *name)
{
    struct verdict verdict = {.explained = client->explained}, as_in_kafka = verdict;

    collect(state, client->principal, &client->address, resource, name, &verdict);
    if (client->all != NULL) {
        collect(state, client->all, &client->address, resource, name, &verdict);
    }
    if (client->subject != NULL) {
        collect(state, client->subject, &client->address, resource, name, &verdict);
    }

    /* In Kafka every client is a user, so a deny rule from there must also reach the others. */
    if (!client->has_password && state->denies != NULL) {
        collect(state, ACL_USER "*", &client->address, resource, name, &as_in_kafka);
        if (client->anonymous) {
            collect(state, PRINCIPAL_KAFKA_ANONYMOUS, &client->address, resource, name,
                    &as_in_kafka);
        }
    }

    verdict.denied |= as_in_kafka.denied_by_marked;
    if (verdict.denied_by == NULL && (as_in_kafka.denied_by_marked & client->explained) != 0) {
        verdict.denied_by = as_in_kafka.denied_by;
    }

    /* The right to create topics comes from the cluster, so that a deny rule there takes it. */
    if (client->is_open) {
        bool is_topic = resource == STI_RESOURCE_TOPIC && !is_internal(resource, name);
        verdict.allowed |= is_topic ? ~BIT(CREATE) : ~0u;
    }

    /* The broker limits a plugin to what it has declared, so only deny rules matter. */
    if (principal_is_plugin(client->principal)) {
        verdict.allowed = ~0u;
    }
    return verdict;
}

/* The topic _schemas has the schemas of all topics, and the registry shows one only to a client that
 * may describe its topic. So the others need a rule that names _schemas. */
static bool reveals_schemas(const struct acl_state *state, const struct client *client,
                            const char *topic, const struct verdict *verdict)
{
    if (strcmp(topic, "_schemas") != 0 || (verdict->allowed_by_name & BIT(READ)) != 0 ||
        principal_is_plugin(client->principal)) {
        return false;
    }

    struct verdict all = verdict_of(state, client, STI_RESOURCE_TOPIC_PREFIX, "");
    return (all.allowed & ~all.denied & BIT(DESCRIBE)) == 0;
}

/* True if a rule of `principal`, which may be NULL, allows an operation on some topic. */
static bool allows_somewhere(const struct acl_state *state, const struct client *client,
                             const char *principal, uint32_t bit)
{
    const struct acl_rule *first = state->rules, *end = first + state->rule_count;
    const struct acl_rule *rule = principal == NULL ? NULL
                                                    : bsearch(principal, first, state->rule_count,
                                                              sizeof *first, by_principal);
    if (rule == NULL) {
        return false;
    }

    while (rule > first && by_principal(principal, rule - 1) == 0) {
        rule--;
    }

    for (; rule < end && by_principal(principal, rule) == 0; rule++) {
        const struct sti_acl *acl = &rule->acl;
        if (acl->resource != STI_RESOURCE_TOPIC || acl->deny || (own_operations(acl) & bit) == 0) {
            continue;
        }

        /* As a name, "orders.*" is denied only by a rule that covers the whole prefix. */
        struct verdict verdict = verdict_of(state, client, STI_RESOURCE_TOPIC, acl->name);
        if ((verdict.allowed & ~verdict.denied & bit) != 0) {
            return true;
        }
    }
    return false;
}

static bool may_somewhere(const struct acl_state *state, const struct client *client, uint32_t bit)
{
    struct verdict all = verdict_of(state, client, STI_RESOURCE_TOPIC, "*");
    if ((all.allowed & ~all.denied & bit) != 0) {
        return true; /* an open client needs no rule */
    }

    return allows_somewhere(state, client, client->principal, bit) ||
           allows_somewhere(state, client, client->all, bit) ||
           allows_somewhere(state, client, client->subject, bit);
}

/* The bit of an operation. 0: no rule can allow it. */
static uint32_t bit_of(int operation)
{
    bool is_known = operation >= STI_OP_READ && operation <= STI_OP_IDEMPOTENT_WRITE;
    return is_known && operation != STI_OP_ALL ? 1u << operation : 0;
}

/* @return STI_OK, STI_E_PERMISSION_DENIED */
static int verdict_status(const struct verdict *verdict, uint32_t bit, bool needs_full,
                          struct sti_err *err)
{
    if ((verdict->denied & bit) != 0) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "a rule denies it");
    }
    if ((verdict->allowed & bit) == 0) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "no rule allows it");
    }
    if (needs_full && (verdict->allowed_by_full & bit) == 0) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "the rule for the cluster is not full");
    }
    return STI_OK;
}

/* Name the rule that has led to `status`, in the words of the audit log. */
static void verdict_explain(const struct verdict *verdict, int status, struct sti_err *err)
{
    const struct acl_rule *rule = status == STI_OK ? verdict->allowed_by : verdict->denied_by;
    if (rule == NULL) {
        if (status == STI_OK) {
            (void)sti_err_set(err, status, "it needs no rule");
        }
        return;
    }

    const struct sti_acl *acl = &rule->acl;
    const char *host = principal_qualifier(acl->principal, "");
    (void)sti_err_set(err, status, "rule: %s %.*s%s%s %s %s%s%s", acl->deny ? "deny" : "allow",
                      (int)principal_len(acl->principal), acl->principal,
                      host[0] == '\0' ? "" : " from ", host, sti_operation_word(acl->operation),
                      sti_resource_name(acl->resource), acl->name[0] == '\0' ? "" : " ", acl->name);
}

int acl_authorize(void *self, const struct sti_request *request, int operation, int resource,
                  const char *name, struct sti_err *err)
{
    struct acl *acl = self;
    const struct acl_conf *conf = atomic_load(&acl->conf);

    char buffer[STI_PRINCIPAL_MAX + 1];
    const char *principal = principal_without_subject(request->principal, buffer);
    const char *subject = principal_subject(request->principal);
    bool anonymous = strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0;
    bool is_user = acl_is(principal, ACL_USER);
    bool is_cert = acl_is(principal, ACL_CERT);
    bool is_provided = acl_is_provided(principal);
    bool is_dry_run = (request->flags & STI_REQUEST_DRY_RUN) != 0;

    /* Superusers come before the rules, so no deny rule can lock them out. */
    if ((is_user || is_cert || is_provided) && acl_is_superuser(conf, principal)) {
        return is_dry_run ? sti_err_set(err, STI_OK, "it is a superuser") : STI_OK;
    }

    /* No rule allows changing a user, because a superuser's password could then be replaced. */
    bool needs_full = resource == STI_RESOURCE_ACL ||
                      (resource == STI_RESOURCE_USER && operation == STI_OP_DESCRIBE);
    if (needs_full) {
        operation = operation == STI_OP_DESCRIBE ? STI_OP_DESCRIBE : STI_OP_ALTER;
        resource = STI_RESOURCE_CLUSTER;
        name = "";
    }

    /* No call needs this one. Tools ask for it to show that a client may do everything. */
    needs_full |= operation == STI_OP_CLUSTER_ACTION;

    bool has_rules =
        resource >= STI_RESOURCE_CLUSTER &&
        (resource <= STI_RESOURCE_TOPIC_PREFIX || resource == STI_RESOURCE_TRANSACTIONAL_ID);
    if (!has_rules || bit_of(operation) == 0) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "only superusers may do this");
    }

    bool is_open = anonymous && conf->anonymous == ACL_ANONYMOUS_ALLOW && !needs_full;
    struct client client = {.principal = principal,
                            .anonymous = anonymous,
                            .has_password = is_user && !anonymous,
                            .is_open = is_open,
                            .explained = is_dry_run ? bit_of(operation) : 0};

    /* Kafka's rules name a certificate as "User:" with its subject. */
    char named[ACL_KIND_LEN + STI_PRINCIPAL_MAX + 1];
    if (subject != NULL) {
        (void)snprintf(named, sizeof named, ACL_USER "%.255s", subject);
        if (acl_is_subject(named)) {
            client.subject = named;
        }
    }

    char all[PRINCIPAL_PREFIX_SIZE + 1];
    if (is_cert) {
        client.all = ACL_CERT "*";
    } else if (is_provided) {
        memcpy(mempcpy(all, principal, principal_prefix_len(principal)), "*", sizeof "*");
        client.all = all;
    } else if (!anonymous) {
        client.all = ACL_USER "*";
    }

    /* A deleted user loses its permissions at once, even if its connection is still open. */
    bool needs_no_user =
        is_cert || is_provided || is_open || (anonymous && conf->anonymous == ACL_ANONYMOUS_RULES);
    struct verdict verdict = {0};
    struct acl_shard *shard = acl_lock(acl);
    if (shard->state->has_hosts) {
        client.address = acl_peer_address(request->peer);
    }

    bool has_access =
        needs_no_user || (is_user && acl_user_find(shard->state, principal + ACL_KIND_LEN) != NULL);
    if (has_access) {
        verdict = verdict_of(shard->state, &client, resource, name);

        /* As in Kafka, CREATE on the cluster also allows a client to create topics. */
        if (operation == STI_OP_CREATE && resource == STI_RESOURCE_TOPIC &&
            !is_internal(resource, name)) {
            struct verdict cluster = verdict_of(shard->state, &client, STI_RESOURCE_CLUSTER, "");
            if ((cluster.allowed & ~cluster.denied & ~verdict.allowed & BIT(CREATE)) != 0) {
                verdict.allowed |= BIT(CREATE);
                verdict.allowed_by = cluster.allowed_by;
            }
        }

        if (operation == STI_OP_READ && resource == STI_RESOURCE_TOPIC &&
            reveals_schemas(shard->state, &client, name, &verdict)) {
            verdict.allowed &= ~BIT(READ);
        }

        bool is_any_name = is_dry_run && name[0] == '\0' && resource == STI_RESOURCE_TOPIC;
        if (is_any_name && may_somewhere(shard->state, &client, bit_of(operation))) {
            verdict = (struct verdict){.allowed = bit_of(operation)};
        }

        /* As in Kafka, a writer gets a producer id whatever the rules for the cluster say. */
        if (operation == STI_OP_IDEMPOTENT_WRITE &&
            may_somewhere(shard->state, &client, BIT(WRITE))) {
            verdict = (struct verdict){.allowed = BIT(IDEMPOTENT_WRITE)};
        }
    }

    int rc = verdict_status(&verdict, bit_of(operation), needs_full, err);
    if (is_dry_run && has_access) {
        verdict_explain(&verdict, rc, err); /* the lock keeps its rules valid */
    } else if (is_dry_run) {
        (void)sti_err_set(err, rc,
                          anonymous ? "anonymous clients are refused" : "no such user exists");
    }
    pthread_mutex_unlock(&shard->mu);
    return rc;
}
