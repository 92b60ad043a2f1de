/* quota_effect.c -- finds the quotas that limit no client.
 *
 * One function gives the reason, for a new quota and for `streamit doctor`. A name that no client
 * can have is refused. A quota that only waits for a user or a plugin is stored with a warning. A
 * row of broker.quotas only gets a warning, so that an upgraded node still starts.
 */
#include <string.h>

#include "broker/limits/identities.h"
#include "broker/users/users.h"
#include "lib/base/no_effect.h"
#include "lib/base/principal.h"
#include "streamit/minmax.h"

enum { TYPE_LEN = sizeof "User:" - 1 }; /* also of "Cert:" and "Oidc:" */

static bool has_type(const char *principal, const char *type)
{
    return strncmp(principal, type, strlen(type)) == 0;
}

static bool is_ascii(const char *text)
{
    while (*text != '\0' && (uint8_t)*text < 127) {
        text++;
    }
    return *text == '\0';
}

static bool has_provider(const struct broker *broker, const char *principal)
{
    const struct broker_identities *identities = broker->limits->identities;

    for (uint32_t i = 0; identities != NULL && i < identities->count; i++) {
        if (has_type(principal, identities->providers[i].prefix)) {
            return true;
        }
    }
    return false;
}

/* The reason why a principal has a form that auth_acl gives to no client, or NULL. */
static const char *form_mistake(const char *principal)
{
    const char *name = strchr(principal, ':') + 1;

    if (strchr(name, '*') != NULL) {
        return "it matches nobody, because * is a wildcard only as the whole principal";
    }
    if ((has_type(principal, "User:") && strchr(name, '=') != NULL) ||
        has_type(principal, "Cert:CN=")) {
        return "quotas name a certificate by its common name: write Cert:app for CN=app";
    }
    if (has_type(principal, "User:") && strchr(name, ':') != NULL) {
        return "a user name has no colon: in Kafka's tools, write it without User:";
    }
    return NULL;
}

static struct no_effect principal_effect(struct broker *broker, const char *principal)
{
    if (strcmp(principal, "*") == 0 || strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0 ||
        strcmp(principal, PRINCIPAL_KAFKA_ANONYMOUS) == 0) {
        return (struct no_effect){0};
    }

    const char *colon = strchr(principal, ':');
    if (colon == NULL || colon[1] == '\0' || strcmp(colon, ":*") == 0 || !is_ascii(principal)) {
        return (struct no_effect){"it matches nobody: write User:NAME, Cert:NAME or *, in ASCII",
                                  true};
    }

    if (principal_is_plugin(principal)) {
        return (struct no_effect){0};
    }

    /* Only a plugin with STI_AUTH_IDENTITIES tells which principals exist. */
    const struct sti_auth *auth = broker_managed_auth(broker);
    bool knows_users = auth != NULL && (auth->iface.caps & STI_AUTH_IDENTITIES) != 0;
    if (broker->limits->has_auth && !knows_users) {
        return (struct no_effect){0};
    }

    const char *mistake = form_mistake(principal);
    if (mistake != NULL) {
        return (struct no_effect){mistake, true};
    }
    if (!knows_users) {
        return (struct no_effect){"without an auth plugin, every client is User:anonymous", false};
    }

    if (has_type(principal, "User:")) {
        bool exists = auth->has_user(broker->limits->auth.self, principal + TYPE_LEN);
        return (struct no_effect){exists ? NULL : "the user does not exist", false};
    }
    if (has_type(principal, "Cert:") || has_provider(broker, principal)) {
        return (struct no_effect){0};
    }

    /* As in rules, an unknown type is probably a typing error. */
    return (struct no_effect){"no identity provider of this node has such users",
                              !has_type(principal, "Oidc:")};
}

static struct no_effect effect_of(struct broker *broker, const struct quota_stored *rule)
{
    /* Whatever is stored can be removed. */
    bool has_rate = false;
    for (int k = 0; k < QUOTA_KINDS; k++) {
        has_rate |= rule->rate[k] > 0;
    }
    if (!has_rate) {
        return (struct no_effect){0};
    }

    bool is_pair = principal_qualifier(rule->name, NULL) != NULL;
    if (rule->by == QUOTA_CLIENT_ID && !is_ascii(principal_qualifier(rule->name, rule->name))) {
        return (struct no_effect){"each byte of a client ID that is not ASCII arrives as ?", true};
    }
    if (rule->by == QUOTA_CLIENT_ID && !is_pair) {
        return (struct no_effect){0};
    }

    char principal[STI_PRINCIPAL_MAX + 1];
    (void)snprintf(principal, sizeof principal, "%.*s", (int)principal_len(rule->name), rule->name);

    bool limits_every_request = rule->rate[QUOTA_TIME] > 0 || rule->rate[QUOTA_REQUESTS] > 0;
    if (limits_every_request && broker_is_superuser(broker->limits, principal)) {
        return (struct no_effect){"request_percentage and requests_per_s do not limit a superuser",
                                  true};
    }
    return principal_effect(broker, principal);
}

/* Write the reason into `err`. @return `code` */
static int describe(const struct quota_stored *rule, const char *reason, int code,
                    struct sti_err *err)
{
    const char *paired = principal_qualifier(rule->name, "");
    bool of_client_id = rule->by == QUOTA_CLIENT_ID && paired[0] == '\0';

    return sti_err_set(err, code, "the quota of %s%.*s%s%.40s %s no effect: %s",
                       of_client_id ? "client ID " : "", (int)MIN(principal_len(rule->name), 70u),
                       rule->name, paired[0] == '\0' ? "" : " with client ID ", paired,
                       code == STI_OK ? "has" : "would have", reason);
}

int broker_quota_effect_check(struct broker *broker, const struct quota_stored *rule,
                              struct sti_err *err)
{
    struct no_effect effect = effect_of(broker, rule);
    if (effect.reason == NULL) {
        return STI_OK;
    }
    return describe(rule, effect.reason, effect.is_mistake ? STI_E_INVALID_ARGUMENT : STI_OK, err);
}

struct advice {
    struct broker *broker;
    struct no_effect_list list;
    bool has_new_conf;
};

static void on_rule(void *arg, const struct quota_stored *rule, bool is_configured)
{
    struct advice *advice = arg;
    struct sti_err text;

    const char *reason = effect_of(advice->broker, rule).reason;
    if (reason == NULL) {
        return;
    }

    (void)describe(rule, reason, STI_OK, &text);
    if (is_configured) {
        (void)sti_err_wrap(&text, STI_OK, "broker.quotas");
    }

    no_effect_add(&advice->list, text.msg);
    if (is_configured && advice->has_new_conf) {
        sti_log(advice->broker->host, STI_LOG_WARN, "no_effect", text.msg);
    }
}

void broker_quotas_advise(struct broker *broker, bool has_new_conf)
{
    struct advice advice = {.broker = broker,
                            .list = {.host = broker->host, .kind = "quota_without_effect"},
                            .has_new_conf = has_new_conf};

    quota_each(&broker->limits->quota, on_rule, &advice);
    no_effect_end(&advice.list);

    uint32_t active = 0;
    for (int k = 0; k < QUOTA_KINDS; k++) {
        active |= atomic_load(&broker->limits->quota.active[k]);
    }

    if (broker->limits->has_auth) {
        broker->host->health(broker->host->ctx, "no_quotas",
                             (active & 1u << QUOTA_PRINCIPAL) == 0 ? STI_HEALTH_ADVICE
                                                                   : STI_HEALTH_OK,
                             "there are users, but none of them has a quota");
    }
}
