/* effect.c -- finds the valid rules that have no effect.
 *
 * One function gives the reason, for a new rule and for `streamit doctor`. A mistake is refused.
 * Kafka's API stores it with a warning instead, because Kafka stores it too and also ignores it.
 * A rule that only waits for a user, a provider or an option is stored with a warning.
 */
#include <stdcountof.h>

#include "auth_acl.h"
#include "lib/base/no_effect.h"
#include "lib/base/principal.h"
#include "streamit/minmax.h"

static struct no_effect mistake(const char *reason)
{
    return (struct no_effect){reason, true};
}

static struct no_effect warning(const char *reason)
{
    return (struct no_effect){reason, false};
}

/* True if an attribute begins as lib/tls/subject.c writes it: with a keyword or an OID. */
static bool has_known_type(const char *attribute)
{
    static const char *const keywords[] = {
        "CN=", "C=", "L=", "ST=", "STREET=", "O=", "OU=", "UID=", "DC="};

    for (size_t i = 0; i < countof(keywords); i++) {
        if (strncmp(attribute, keywords[i], strlen(keywords[i])) == 0) {
            return true;
        }
    }

    size_t len = strspn(attribute, "0123456789.");
    return len > 0 && attribute[len] == '=';
}

static bool is_written_as_rfc_2253(const char *subject)
{
    const char *at = subject;

    do {
        if (!has_known_type(at)) {
            return false;
        }

        for (; *at != '\0' && *at != ',' && *at != '+'; at++) {
            at += at[0] == '\\' && at[1] != '\0';
        }
    } while (*at++ != '\0');
    return true;
}

static struct no_effect host_effect(const char *host)
{
    static const uint8_t unspecified[16];
    struct acl_address address;

    (void)acl_host_parse(host, &address, NULL); /* the rule is valid */
    if (address.len == 0) {
        return mistake("its host is not an IP address; host names are not resolved");
    }
    if (address.bits == address.len * 8 && memcmp(address.bytes, unspecified, address.len) == 0) {
        return mistake("no client has this address; leave the host out to name all");
    }
    return (struct no_effect){0};
}

static struct no_effect anonymous_effect(const struct acl_conf *conf, const struct acl_rule *rule)
{
    if (!rule->acl.deny && conf->anonymous == ACL_ANONYMOUS_REFUSE) {
        return warning("auth_acl has anonymous = \"refuse\"");
    }
    if (rule->full && conf->anonymous == ACL_ANONYMOUS_ALLOW) {
        return warning("a full rule needs anonymous = \"rules\" in auth_acl");
    }
    return (struct no_effect){0};
}

static struct no_effect principal_effect(const struct acl_job *job, const struct acl_rule *rule)
{
    char principal[STI_PRINCIPAL_MAX + 1];
    (void)snprintf(principal, sizeof principal, "%.*s", (int)principal_len(rule->acl.principal),
                   rule->acl.principal);
    const char *name = principal + principal_prefix_len(principal);

    if (strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0) {
        return anonymous_effect(job->conf, rule);
    }
    if (acl_is_subject(principal) && !is_written_as_rfc_2253(name)) {
        return mistake("write a subject in the form of RFC 2253, as in User:CN=app,O=Shop");
    }
    if (acl_is(principal, ACL_CERT) && strncmp(name, "CN=", strlen("CN=")) == 0) {
        return mistake("write Cert:app for a common name, or User:CN=app for a subject");
    }
    if (principal_is_plugin(principal)) {
        return rule->acl.deny ? (struct no_effect){0}
                              : warning("a plugin has the rights that it declares, and no others");
    }
    if (acl_is_provided(principal) && !acl_has_provider(job->acl, principal)) {
        return warning("no identity provider of this node has such users");
    }
    if (rule->acl.deny && acl_is_superuser(job->conf, principal)) {
        return warning("no rule applies to a superuser");
    }

    /* A wildcard or a subject is no valid user name, and needs no user. */
    bool names_user = acl_is(principal, ACL_USER) && acl_user_check(name, NULL) == STI_OK;
    if (!names_user || acl_user_find(job->state, name) != NULL) {
        return (struct no_effect){0};
    }
    if (strcmp(principal, PRINCIPAL_KAFKA_ANONYMOUS) != 0) {
        return warning("the user does not exist");
    }
    if (rule->acl.deny && rule->kafka) {
        return (struct no_effect){0};
    }
    return mistake("write User:anonymous, in lower case, for clients without credentials");
}

static struct no_effect operation_effect(const struct sti_acl *rule)
{
    if (!acl_rule_fits_resource(rule)) {
        return mistake("the resource has no such operation");
    }

    bool of_settings =
        rule->operation == STI_OP_DESCRIBE_CONFIGS || rule->operation == STI_OP_ALTER_CONFIGS;
    if (rule->operation == STI_OP_CLUSTER_ACTION ||
        (of_settings && rule->resource == STI_RESOURCE_TRANSACTIONAL_ID)) {
        return warning("no request needs this operation");
    }
    return (struct no_effect){0};
}

/* @param rule  only `acl` and the marks are read */
static struct no_effect effect_of(const struct acl_job *job, const struct acl_rule *rule)
{
    const char *host = principal_qualifier(rule->acl.principal, NULL);
    const struct no_effect parts[] = {principal_effect(job, rule), operation_effect(&rule->acl),
                                      host != NULL ? host_effect(host) : (struct no_effect){0}};
    struct no_effect worst = {0};

    for (size_t i = 0; i < countof(parts); i++) {
        if (worst.reason == NULL || (parts[i].is_mistake && !worst.is_mistake)) {
            worst = parts[i];
        }
    }
    return worst;
}

/* Write the reason into `err`. @return `code` */
static int describe(const struct sti_acl *rule, const char *others, const char *reason, int code,
                    struct sti_err *err)
{
    const char *host = principal_qualifier(rule->principal, "");

    return sti_err_set(err, code, "the rule \"%s %.*s%s%.40s %s %s%s%.40s\"%s no effect: %s",
                       rule->deny ? "deny" : "allow", (int)MIN(principal_len(rule->principal), 60u),
                       rule->principal, host[0] == '\0' ? "" : " from ", host,
                       sti_operation_word(rule->operation), sti_resource_name(rule->resource),
                       rule->name[0] == '\0' ? "" : " ", rule->name, others, reason);
}

int acl_effect_check(const struct acl_job *job, const struct sti_acl *rule, enum acl_mark mark,
                     struct sti_err *err)
{
    const struct acl_rule added = {
        .acl = *rule, .kafka = mark == ACL_MARK_KAFKA, .full = mark == ACL_MARK_FULL};
    struct no_effect effect = effect_of(job, &added);
    bool is_from_kafka = (job->command->flags & STI_ACCESS_FROM_KAFKA) != 0;

    /* This rule has an effect, but on fewer clients than in Kafka. */
    if (effect.reason == NULL && is_from_kafka && !rule->deny &&
        principal_equals(rule->principal, ACL_USER "*")) {
        return sti_err_set(
            err, STI_OK,
            "a rule that allows something to User:* has no effect on clients without "
            "a password: add rules for Cert:*, Oidc:* or User:anonymous");
    }
    if (effect.reason == NULL) {
        return STI_OK;
    }

    /* Kafka applies a rule for its own name of anonymous clients. Here that would make the stored
     * ones allow more, so it is refused through Kafka's API too. */
    bool is_refused = effect.is_mistake;
    if (is_from_kafka) {
        is_refused = principal_equals(rule->principal, PRINCIPAL_KAFKA_ANONYMOUS) &&
                     principal_effect(job, &added).is_mistake;
    }

    return describe(rule, is_refused ? " would have" : " has", effect.reason,
                    is_refused ? STI_E_INVALID_ARGUMENT : STI_OK, err);
}

/* Name a rule, and count the `others` of its principal that have the same reason. */
static void finding_add(struct no_effect_list *list, const struct acl_rule *rule,
                        const char *reason, uint32_t others)
{
    char verb[32] = " has";
    struct sti_err text;

    if (others > 0) {
        (void)snprintf(verb, sizeof verb, " and %u more have", others);
    }
    (void)describe(&rule->acl, verb, reason, STI_OK, &text);
    no_effect_add(list, text.msg);
}

static bool have_same_principal(const struct acl_rule *a, const struct acl_rule *b)
{
    size_t len = principal_len(a->acl.principal);
    return len == principal_len(b->acl.principal) &&
           memcmp(a->acl.principal, b->acl.principal, len) == 0;
}

void acl_effects_advise(struct acl *acl)
{
    struct acl_state *state = acl_get(acl);
    const struct acl_job job = {.acl = acl, .conf = atomic_load(&acl->conf), .state = state};
    struct no_effect_list list = {.host = acl->host, .kind = "rule_without_effect"};
    const struct acl_rule *end = state->rules + state->rule_count;

    /* The rules are sorted by principal. So the many rules of a missing user are one finding. */
    for (const struct acl_rule *rule = state->rules, *next; rule < end; rule = next) {
        const char *reason = effect_of(&job, rule).reason;

        next = rule + 1;
        if (reason == NULL) {
            continue;
        }

        while (next < end && have_same_principal(rule, next) &&
               effect_of(&job, next).reason == reason) {
            next++;
        }
        finding_add(&list, rule, reason, (uint32_t)(next - rule) - 1);
    }

    no_effect_end(&list);
    sti_shared_unref(&state->shared);
}
