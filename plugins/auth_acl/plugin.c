/* plugin.c -- auth_acl: descriptor, options, lifecycle. */
#include <stdlib.h>

#include "auth_acl.h"
#include "lib/base/xalloc.h"
#include "streamit/metrics.h"
#include "streamit/option_row.h"

struct search {
    const char *name;
    bool found;
};

static void on_listener(void *arg, const struct sti_binding *binding)
{
    struct search *search = arg;
    search->found |= strcmp(binding->name, search->name) == 0;
}

/* Only `create` sees the listeners that a reload adds. The daemon runs it to check each reload. */
static int listeners_check(const struct sti_host *host, const struct acl_conf *conf,
                           struct sti_err *err)
{
    for (size_t i = 0; i < conf->anonymous_listeners.count; i++) {
        struct search search = {.name = conf->anonymous_listeners.items[i]};
        host->each(host->ctx, STI_TRANSPORT_ID, on_listener, &search);
        host->each(host->ctx, STI_METRICS_ID, on_listener, &search);

        if (!search.found) {
            return sti_err_set(err, STI_E_CONFIG,
                               "anonymous_listeners: \"%.60s\" is not a listener of this node: use "
                               "its name in `plugins`, such as \"transport_kafka\"",
                               search.name);
        }
    }
    return STI_OK;
}

/* The broker refuses a provider whose type is not valid. */
static void on_provider(void *arg, const struct sti_binding *binding)
{
    struct acl *acl = arg;

    acl->providers = xrealloc(acl->providers, (acl->provider_count + 1) * sizeof *acl->providers);
    if (principal_prefix_of(binding, acl->providers[acl->provider_count])) {
        acl->provider_count++;
        acl->provider_caps |= binding->vtable->caps;
    }
}

static void destroy(void *self)
{
    struct acl *acl = self;

    acl_verified_free(acl);
    if (acl->shards[0].state != NULL) {
        sti_shared_unref(&acl->shards[0].state->shared);
    }

    for (size_t i = 0; i < STI_METRIC_SHARDS; i++) {
        pthread_mutex_destroy(&acl->shards[i].mu);
    }
    free(acl->providers);
    free(acl);
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    uint8_t key[ACL_KEY_LEN];
    struct acl *acl = xcalloc(1, sizeof *acl);

    *self = NULL;
    acl->host = host;
    acl->conf = conf;
    acl->offers = STI_OFFERS_TLS | STI_OFFERS_CERTIFICATES; /* assumed until `reachable` runs */
    acl->users = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_auth_users", NULL,
                              "Users with a password.");
    acl->rules =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_auth_rules", NULL, "ACL rules.");
    host->random(host->ctx, key, sizeof key);
    hmac_sha256_set_key(&acl->verified_key, sizeof key, key);

    for (size_t i = 0; i < STI_METRIC_SHARDS; i++) {
        pthread_mutex_init(&acl->shards[i].mu, NULL);
    }

    host->each(host->ctx, STI_IDENTITY_ID, on_provider, acl);
    int rc = acl_load(acl, 0, NULL, 0, err);
    if (rc == STI_OK) {
        rc = listeners_check(host, conf, err);
    }
    if (rc == STI_OK) {
        rc = acl_superuser_check(acl, conf, err);
    }

    if (rc != STI_OK) {
        destroy(acl);
        return rc;
    }

    *self = acl;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    static const char open[] = "clients without credentials may read, write and delete everything: "
                               "set anonymous = \"refuse\" when all clients log in";
    struct acl *acl = self;
    const struct sti_host *host = acl->host;
    bool is_open = atomic_load(&acl->conf)->anonymous == ACL_ANONYMOUS_ALLOW;
    (void)err;

    host->health(host->ctx, "anonymous_allowed", is_open ? STI_HEALTH_ADVICE : STI_HEALTH_OK, open);
    if (is_open) {
        sti_log(host, STI_LOG_WARN, "anonymous_allowed", open);
    }

    acl_effects_advise(acl);
    return STI_OK;
}

static int load(void *self, uint64_t version, const char *const *entries, uint32_t count,
                struct sti_err *err)
{
    int rc = acl_load(self, version, entries, count, err);
    if (rc == STI_OK) {
        acl_effects_advise(self);
    }
    return rc;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct acl *acl = self;
    int rc = acl_superuser_check(acl, conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    acl->conf = conf;
    return start(acl, err);
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

static int reachable(void *self, uint32_t offers, struct sti_err *err)
{
    struct acl *acl = self;

    acl->offers = offers;
    if (atomic_load(&acl->conf)->allow_plaintext) {
        sti_log(acl->host, STI_LOG_WARN, "plaintext_allowed",
                "passwords and tokens are accepted without TLS, so the network can read them: use "
                "allow_plaintext only behind a proxy that adds TLS");
    }
    return acl_superuser_check(acl, acl->conf, err);
}

static const char *const anonymous_words[] = {"refuse", "rules", "allow", NULL};

#define CONF struct acl_conf
static const struct sti_option *const options[] = {
    STI_OPTION_ROW(
        CONF, "superusers", superusers, STRINGS,
        "Who may do everything, and change users: names of users, \"Cert:NAME\" for client "
        "certificates, or users of identity providers, such as \"Oidc:NAME\". Use the same list on "
        "all nodes.",
        .flags = STI_OPT_RELOADABLE),
    STI_OPTION_STRING(CONF, "superuser_password_file", superuser_password_file, NULL, 1, 4000,
                      "Path of a file with the password of the first user in superusers, which is "
                      "created at a start if it does not exist. After the first start of a node "
                      "with this plugin, the file can be deleted.",
                      .flags = STI_OPT_RELOADABLE),
    STI_OPTION_ENUM(
        CONF, "anonymous", anonymous, "refuse", anonymous_words,
        "Clients without credentials: refuse them; apply the rules for User:anonymous; or allow "
        "them everything that no rule denies, except managing users and rules, while you introduce "
        "authentication.",
        .flags = STI_OPT_RELOADABLE),
    STI_OPTION_ROW(CONF, "anonymous_listeners", anonymous_listeners, STRINGS,
                   "Instance names of the listeners to which `anonymous` applies. The others "
                   "refuse clients without credentials. If the list is empty, it applies to all.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_BOOL(CONF, "allow_plaintext", allow_plaintext, "false",
                    "Accept passwords and tokens on connections without TLS, for example behind a "
                    "proxy that adds TLS.",
                    .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "token_lifetime_ms", token_lifetime_ms, "3600000", 500,
                   INT64_C(31536000000), "ms",
                   "How long a token is valid. It must be longer than the difference between the "
                   "clocks of the nodes.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "password_iterations", password_iterations, "16384", 4096,
                   ACL_ITERATIONS_MAX, NULL,
                   "Iterations of SCRAM-SHA-256 for new passwords. More iterations make guessing "
                   "and logins slower.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(
        CONF, "password_length_min", password_length_min, "8", 1, ACL_PASSWORD_MAX, NULL,
        "Fewest bytes of a new password. Kafka's tools send only a hash, which is not checked.",
        .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "entries_max", entries_max, "200000", 1, 200000, NULL,
                   "Limit on the number of users and rules together. Each change rebuilds the "
                   "table of all of them.",
                   .flags = STI_OPT_RELOADABLE),
    NULL};

static const struct sti_auth auth = {.iface = {.struct_size = sizeof auth,
                                               .major = STI_AUTH_MAJOR,
                                               .minor = STI_AUTH_MINOR,
                                               .id = STI_AUTH_ID,
                                               .caps = STI_AUTH_MANAGED | STI_AUTH_SCRAM |
                                                       STI_AUTH_CONFIGS | STI_AUTH_PRODUCER_IDS |
                                                       STI_AUTH_IDENTITIES | STI_AUTH_PLUGINS},
                                     .authenticate = acl_authenticate,
                                     .authorize = acl_authorize,
                                     .load = load,
                                     .manage = acl_manage,
                                     .login = acl_login,
                                     .reachable = reachable,
                                     .exchange = acl_exchange,
                                     .login_policy = acl_login_policy,
                                     .has_user = acl_has_user,
                                     .token_expiry = acl_token_expiry};
static const struct sti_iface *const provides[] = {&auth.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .reload = reload,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .name = "auth_acl",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Users, tokens and ACL rules, stored in the cluster metadata",
    .options = options,
    .conf_size = sizeof(struct acl_conf),
    .provides = provides,
    .life = &life};
