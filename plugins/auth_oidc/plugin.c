/* plugin.c -- auth_oidc: the lifecycle, the options and the descriptor. */
#include <stdlib.h>

#include "auth_oidc.h"
#include "lib/base/xalloc.h"
#include "streamit/option_row.h"

/* ---- lifecycle ------------------------------------------------------------------------------ */

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    const struct oidc *oidc = STI_CONTAINER_OF(collector, struct oidc, collector);
    (void)visitor;
    (void)arg;
    sti_metric_set(oidc->key_age, oidc_keys_age_s(oidc));
}

static void metrics_create(struct oidc *oidc)
{
    const struct sti_host *host = oidc->host;

    oidc->collector.collect = collect;
    oidc->key_count = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_oidc_keys", NULL,
                                   "Usable signing keys of the OIDC issuer.");
    oidc->key_age =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_oidc_keys_age_seconds", NULL,
                     "Time since the keys of the OIDC issuer were fetched; 0 without keys.");
    oidc->fetch_failures =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_oidc_fetch_failures_total", NULL,
                     "Failed attempts to fetch the keys of the OIDC issuer.");
    oidc->verifications =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_oidc_verifications_total", NULL,
                     "Signature checks of JWTs that were not in the cache.");
}

static int create(const struct sti_host *host, const void *given, void **self, struct sti_err *err)
{
    const struct oidc_conf *conf = given;

    *self = NULL;
    int rc = oidc_source_check(conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct oidc *oidc = xcalloc(1, sizeof *oidc);
    oidc->host = host;
    oidc->conf = conf;

    for (size_t i = 0; i < OIDC_SHARDS; i++) {
        pthread_mutex_init(&oidc->shards[i].mu, NULL);
    }

    metrics_create(oidc);
    *self = oidc;
    return STI_OK;
}

/* The start does not wait for the issuer, so a node starts while that is down. */
static int start(void *self, struct sti_err *err)
{
    struct oidc *oidc = self;
    const struct sti_host *host = oidc->host;

    oidc_refresh_begin(oidc);
    int rc = https_worker_start(&oidc->worker, oidc_refresh_run, oidc, err);
    if (rc == STI_OK) {
        host->collector_add(host->ctx, &oidc->collector);
    }
    return rc;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct oidc *oidc = self;
    int rc = oidc_source_check(conf, err);
    if (rc == STI_OK) {
        oidc->conf = conf;
        oidc->reloaded = true;
        https_worker_wake(&oidc->worker);
    }
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct oidc *oidc = self;
    (void)deadline_ms;
    (void)err;

    oidc->host->collector_remove(oidc->host->ctx, &oidc->collector);
    https_worker_stop(&oidc->worker);
    return STI_OK;
}

static void destroy(void *self)
{
    struct oidc *oidc = self;

    https_worker_fini(&oidc->worker);
    oidc_keys_install(oidc, NULL);

    for (size_t i = 0; i < OIDC_SHARDS; i++) {
        pthread_mutex_destroy(&oidc->shards[i].mu);
    }
    free(oidc);
}

/* ---- descriptor ----------------------------------------------------------------------------- */

/* Grants outlive a reload, so the options that decide about a grant need a restart. */
#define CONF struct oidc_conf
static const struct sti_option *const options[] = {
    STI_OPTION_STRING(CONF, "issuer", issuer, NULL, 1, OIDC_URL_MAX,
                      "URL of the identity provider, exactly as in the claim `iss` of its tokens.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(
        CONF, "audience", audience, NULL, 1, OIDC_URL_MAX,
        "Name of this cluster at the provider. The audience_claim of a token must contain it.",
        .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(CONF, "audience_claim", audience_claim, "aud", 1, 255,
                      "Claim that must contain the audience: a string or an array. In `scope` and "
                      "`scp`, spaces separate the words of a string."),
    STI_OPTION_STRING(
        CONF, "principal_claim", principal_claim, "sub", 1, 255,
        "Claim with the NAME of the principal Oidc:NAME. Use one that users cannot choose."),
    STI_OPTION_STRING(
        CONF, "jwks_url", jwks_url, NULL, 1, OIDC_URL_MAX,
        "URL of the provider's key set (default: from the discovery document of the issuer).",
        .flags = STI_OPT_RELOADABLE),
    STI_OPTION_STRING(CONF, "jwks_file", jwks_file, NULL, 1, 4095,
                      "File with the key set, which is then read instead of fetched.",
                      .flags = STI_OPT_RELOADABLE | STI_OPT_FILE),
    STI_OPTION_STRING(CONF, "ca_file", ca_file, NULL, 1, 4095,
                      "PEM file with the CA certificates that the provider is verified against "
                      "(default: those of the system).",
                      .flags = STI_OPT_RELOADABLE | STI_OPT_FILE),
    STI_OPTION_INT(CONF, "clock_skew_ms", clock_skew_ms, "30000", 0, 3600000, "ms",
                   "A token is accepted this long before its `nbf`. For this long after its `exp`, "
                   "a Kafka client is disconnected instead of refused, so that it retries.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "refresh_ms", refresh_ms, "3600000", 100, 604800000, "ms",
                   "Interval at which the keys are fetched. A key that the provider has removed is "
                   "accepted until the next fetch.",
                   .flags = STI_OPT_RELOADABLE),
    NULL};

static const struct sti_identity identity = {.iface = {.struct_size = sizeof identity,
                                                       .major = STI_IDENTITY_MAJOR,
                                                       .minor = STI_IDENTITY_MINOR,
                                                       .id = STI_IDENTITY_ID,
                                                       .caps = STI_IDENTITY_TOKENS},
                                             .type = "Oidc",
                                             .verify_token = oidc_verify_token,
                                             .still_valid = oidc_still_valid};
static const struct sti_iface *const provides[] = {&identity.iface, NULL};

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
    .abi_minor = 3,
    .flags = STI_PLUGIN_RESIDENT,
    .name = "auth_oidc",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Logins with the JWTs of an OAuth or OpenID Connect provider",
    .options = options,
    .conf_size = sizeof(struct oidc_conf),
    .provides = provides,
    .life = &life};
