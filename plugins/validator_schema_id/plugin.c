/* plugin.c -- validator_schema_id: the check of a batch, the requests to the registry, the
 * lifecycle.
 *
 * `check` only reads the cache and adds to its queue. The worker thread empties that queue.
 */
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include "downloads.h"
#include "lib/base/xalloc.h"
#include "lib/https/https.h"
#include "schema_id.h"
#include "streamit/option_row.h"

enum {
    URL_MAX = 1024,
    SUBJECT_SIZE = 256, /* a topic name has at most 249 characters */
    WAIT_MS = 1,        /* the broker makes the pauses of a request longer each time */
    PROBE_MS = 1000
};

struct validator {
    const struct sti_host *host;
    const struct schema_conf *conf;
    struct sti_metric *requests, *failures;
    struct https_worker worker;
    bool failing;       /* the last request has failed. @thread worker */
    uint64_t probe_us;  /* the earliest time to test the registry then. @thread worker */
    uint64_t loaded_us; /* loading_ms after the last failed request. @thread worker */
    struct schema_cache cache;
    struct schema_downloads downloads;
};

/* ---- batches -------------------------------------------------------------------------------- */

/* The keys or the values of one batch. */
struct field {
    const char *name;
    bool is_key;
    struct sti_schema_id last_id; /* of the previous record, or the number UINT32_MAX */
    bool waits;                   /* for the lookup of some id */
};

/* An id that waits is STI_OK, so that the lookups of a batch are queued together. */
static int id_check(struct validator *v, struct sti_validation *batch, struct field *field,
                    struct sti_schema_id id, struct sti_err *err)
{
    char subject[SUBJECT_SIZE], name[STI_GUID_TEXT_SIZE];
    bool queued = false;

    (void)snprintf(subject, sizeof subject, "%s-%s", batch->topic, field->name);
    enum schema_result result =
        schema_cache_check(&v->cache, batch, subject, id, sti_now_us(v->host), &queued);

    if (queued) {
        https_worker_wake(&v->worker);
    }

    field->last_id = id;
    field->waits |= result == SCHEMA_WAITS;

    switch (result) {
    case SCHEMA_UNKNOWN:
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "schema id %s is not registered under the subject %s",
                           sti_schema_id_format(&id, name), subject);
    case SCHEMA_UNSURE:
        return sti_err_set(
            err, STI_E_UNAVAILABLE,
            "the registry does not list schema id %s, but may still be starting (loading_ms)",
            sti_schema_id_format(&id, name));
    case SCHEMA_FAILED:
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the lookup of schema id %s in the registry has failed",
                           sti_schema_id_format(&id, name));
    case SCHEMA_LIMITED:
        sti_limit_reached(v->host, "unknown_ids_per_s", batch->client);
        batch->retry_after_ms = WAIT_MS;
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "too many lookups of this client in the schema registry have failed or "
                           "found nothing (unknown_ids_per_s)");
    default:
        return STI_OK;
    }
}

static inline int field_check(struct validator *v, struct sti_validation *batch,
                              struct field *field, const struct sti_record *record,
                              struct sti_err *err)
{
    struct sti_schema_id id;

    if ((field->is_key ? record->key : record->value) == NULL) {
        return STI_OK;
    }
    if (sti_schema_id_read(record, field->is_key, &id, err) != STI_OK) {
        return STI_E_INVALID_ARGUMENT;
    }
    return sti_schema_id_equal(&id, &field->last_id) ? STI_OK : id_check(v, batch, field, id, err);
}

static int check(void *self, struct sti_validation *batch, struct sti_err *err)
{
    struct field key = {.name = "key", .is_key = true, .last_id.number = UINT32_MAX};
    struct field value = {.name = "value", .last_id.number = UINT32_MAX};
    struct schema_rules rules;
    struct sti_record record;

    int rc = schema_rules_parse(batch->config, &rules, err) == STI_OK ? STI_OK : STI_E_UNAVAILABLE;
    while (rc == STI_OK && sti_validation_next(batch, &record)) {
        if (rules.key) {
            rc = field_check(self, batch, &key, &record, err);
        }
        if (rc == STI_OK && rules.value) {
            rc = field_check(self, batch, &value, &record, err);
        }
    }

    if (rc == STI_OK && (key.waits || value.waits)) {
        batch->retry_after_ms = WAIT_MS;
        return sti_err_set(err, STI_E_UNAVAILABLE, "the schema registry has not answered yet");
    }
    return rc;
}

static int configure(void *self, const char *config, struct sti_err *err)
{
    struct schema_rules rules;
    (void)self;
    return schema_rules_parse(config, &rules, err);
}

static int schema_get(void *self, const struct sti_schema_query *query, struct sti_err *err)
{
    return schema_downloads_get(&((struct validator *)self)->downloads, query, err);
}

/* ---- the worker ----------------------------------------------------------------------------- */

/* Report the result of a request. @param err  NULL after a success */
static void report(struct validator *v, struct sti_err *err)
{
    const struct sti_host *host = v->host;

    sti_metric_add(v->requests, 1);
    if (err != NULL) {
        (void)sti_err_wrap(err, err->code, "a request to the schema registry has failed");
        sti_metric_add(v->failures, 1);
        sti_log(host, STI_LOG_WARN, "schema_registry_failed", err->msg);
        host->health(host->ctx, "schema_registry", STI_HEALTH_DEGRADED, err->msg);
    } else if (v->failing) {
        host->health(host->ctx, "schema_registry", STI_HEALTH_OK, "");
    }

    v->failing = err != NULL;
    v->probe_us = sti_now_us(host) + PROBE_MS * UINT64_C(1000);
}

static int versions_get(struct validator *v, uint32_t id, const char *subject,
                        enum schema_result *result, struct sti_err *err)
{
    char path[64];
    struct buffer body;
    (void)snprintf(path, sizeof path, "schemas/ids/%u/versions", id);

    int rc = schema_registry_get(&v->worker, v->conf, path, &body, err);
    *result = schema_response_parse(body.data, body.len, subject);
    free(body.data);

    if (rc == STI_OK && *result == SCHEMA_FAILED) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE,
                         "the response has another format: check the option url");
    }
    return rc;
}

static enum schema_result lookup(struct validator *v, struct sti_schema_id id, const char *subject)
{
    const struct schema_conf *conf = v->conf;
    struct schema_ids ids;
    struct sti_err err;

    bool may_be_loading = sti_now_us(v->host) < v->loaded_us;
    int rc = schema_ids_get(&v->worker, conf, &id, &ids, &err);
    enum schema_result result = rc == STI_OK ? SCHEMA_UNKNOWN : SCHEMA_FAILED;
    for (size_t i = 0; i < ids.count && result == SCHEMA_UNKNOWN; i++) {
        rc = versions_get(v, ids.numbers[i], subject, &result, &err);
    }

    if (rc != STI_E_CANCELLED) {
        report(v, rc == STI_OK ? NULL : &err);
    }

    /* A failure may be a restart, after which the registry lists only a part of its schemas. */
    if (result == SCHEMA_FAILED) {
        v->loaded_us = sti_now_us(v->host) + (uint64_t)conf->limits.loading_ms * 1000u;
    }
    return result == SCHEMA_UNKNOWN && may_be_loading ? SCHEMA_UNSURE : result;
}

static uint32_t work(void *self)
{
    struct validator *v = self;
    struct schema_entry *entry = schema_lookup_begin(&v->cache);
    uint64_t now = sti_now_us(v->host);

    if (entry != NULL) {
        schema_lookup_end(&v->cache, entry, now, lookup(v, entry->id, entry->subject));
        return 0;
    }

    if (v->failing &&
        now >= v->probe_us) { /* the health condition must end without a producer too */
        (void)lookup(v, (struct sti_schema_id){.number = 1}, "");
    }
    return v->failing ? PROBE_MS : UINT32_MAX;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

static int create(const struct sti_host *host, const void *options, void **self,
                  struct sti_err *err)
{
    const struct schema_conf *conf = options;
    if ((strncmp(conf->url, "http://", 7) != 0 && strncmp(conf->url, "https://", 8) != 0) ||
        strpbrk(conf->url, "@?# ") != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "url must begin with https:// or http://, and have no user or query");
    }
    if (conf->credentials != NULL &&
        (strchr(conf->credentials, ':') == NULL || !https_url_is_secure(conf->url))) {
        return sti_err_set(err, STI_E_CONFIG,
                           "credentials must be USER:PASSWORD, and need a url with https://");
    }

    if (conf->ca_file != NULL && access(conf->ca_file, R_OK) != 0) {
        return sti_err_set(err, STI_E_CONFIG, "ca_file: %s: %s", conf->ca_file, strerror(errno));
    }

    struct validator *v = *self = xcalloc(1, sizeof *v);
    v->host = host;
    v->conf = conf;
    schema_cache_init(&v->cache, conf->limits);
    schema_downloads_init(&v->downloads, host, conf);
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct validator *v = self;
    const struct sti_host *host = v->host;

    v->requests =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_schema_registry_requests_total", NULL,
                     "Requests to the schema registry");
    v->failures =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_schema_registry_failures_total", NULL,
                     "Requests to the schema registry that got no valid response");

    int rc = https_worker_start(&v->worker, work, v, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = https_worker_start(&v->downloads.worker, schema_downloads_run, &v->downloads, err);
    if (rc != STI_OK) {
        https_worker_stop(&v->worker);
    }
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct validator *v = self;
    (void)deadline_ms;
    (void)err;

    https_worker_stop(&v->downloads.worker);
    https_worker_stop(&v->worker);
    return STI_OK;
}

static void destroy(void *self)
{
    struct validator *v = self;
    schema_downloads_fini(&v->downloads);
    https_worker_fini(&v->worker);
    schema_cache_fini(&v->cache);
    free(v);
}

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct schema_conf, "url", url, NULL, 1, URL_MAX,
                      "URL of a schema registry with Confluent's API.", .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(struct schema_conf, "ca_file", ca_file, NULL, 1, 4095,
                      "PEM file with the CA certificates that the registry is verified against "
                      "(default: those of the system)."),
    STI_OPTION_STRING(
        struct schema_conf, "credentials", credentials, NULL, 1, 4095,
        "USER:PASSWORD for HTTP basic authentication. Write `file:PATH` to read them from a file.",
        .flags = STI_OPT_SECRET),
    STI_OPTION_INT(struct schema_conf, "timeout_ms", timeout_ms, "5000", 1, 600000, "ms",
                   "Timeout of a request to the registry."),
    STI_OPTION_INT(
        struct schema_conf, "loading_ms", limits.loading_ms, "30000", 0, 86400000, "ms",
        "Time that a starting registry may need to load its schemas. After an empty response or a "
        "failed request, an unknown id gets a retriable error for this long."),
    STI_OPTION_INT(struct schema_conf, "cache_entries_max", limits.entries_max, "10000", 100,
                   10000000, NULL,
                   "Limit on the accepted pairs of a subject and a schema id that are cached."),
    STI_OPTION_INT(
        struct schema_conf, "refresh_ms", limits.refresh_ms, "300000", 1, 86400000, "ms",
        "An accepted id that is used after this time is looked up again, in the background."),
    STI_OPTION_INT(struct schema_conf, "unknown_ids_per_s", limits.unknown_per_s, "10", 1, 1000000,
                   NULL,
                   "Limit on the lookups per second of one client that fail or find nothing. "
                   "Further lookups wait."),
    NULL};

static const struct sti_validator vtable = {.iface = {.struct_size = sizeof vtable,
                                                      .major = STI_VALIDATOR_MAJOR,
                                                      .minor = STI_VALIDATOR_MINOR,
                                                      .id = STI_VALIDATOR_ID},
                                            .configure = configure,
                                            .check = check};
static const struct sti_schemas schemas = {.iface = {.struct_size = sizeof schemas,
                                                     .major = STI_SCHEMAS_MAJOR,
                                                     .minor = STI_SCHEMAS_MINOR,
                                                     .id = STI_SCHEMAS_ID},
                                           .get = schema_get};
static const struct sti_iface *const provides[] = {&vtable.iface, &schemas.iface, NULL};
static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .flags = STI_PLUGIN_LIVE | STI_PLUGIN_RESIDENT,
    .name = "validator_schema_id",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Accepts records whose schema id a registry lists for their topic.",
    .options = options,
    .conf_size = sizeof(struct schema_conf),
    .provides = provides,
    .life = &life,
};
