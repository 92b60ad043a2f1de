/* refresh.c -- fetches the keys in the background, and stores them for the next start.
 *
 * A fetch runs at the start, every refresh_ms, after a reload, and when no key verifies a token.
 * With jwks_file, it reads that file. After a failure the node keeps its keys, however old they
 * are, and tries again after a pause.
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include "auth_oidc.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

#define STORED_FILE    "keys.json"
#define DISCOVERY_PATH "/.well-known/openid-configuration"

enum { DOCUMENT_BYTES_MAX = 1 << 20, TIMEOUT_MS = 10000 };

void oidc_keys_install(struct oidc *oidc, struct oidc_keys *keys)
{
    for (size_t i = 0; i < OIDC_SHARDS; i++) {
        struct oidc_shard *shard = &oidc->shards[i];
        if (keys != NULL) {
            sti_shared_ref(&keys->shared);
        }

        pthread_mutex_lock(&shard->mu);
        struct oidc_keys *old = shard->keys;
        shard->keys = keys;
        pthread_mutex_unlock(&shard->mu);
        oidc_keys_unref(old);
    }
}

uint64_t oidc_keys_age_s(const struct oidc *oidc)
{
    int64_t fetched_ms = oidc->fetched_ms, now_ms = sti_now_ms(oidc->host);
    return fetched_ms == 0 || fetched_ms > now_ms ? 0 : (uint64_t)(now_ms - fetched_ms) / 1000;
}

/* Make a key set the current one. A set without a usable key is an error, but it still removes the
 * old keys: the issuer may have withdrawn a stolen one. @return as oidc_keys_parse */
static int use_key_set(struct oidc *oidc, const json_t *set, int64_t fetched_ms,
                       struct sti_err *err)
{
    struct oidc_keys *keys;
    int rc = oidc_keys_parse(set, &keys, err);
    if (rc == STI_OK) {
        keys->fetch = oidc->fetches;
        oidc_keys_install(oidc, keys);
        oidc->fetched_ms = MAX(fetched_ms, 1);
        sti_metric_set(oidc->key_count, keys->count);
        oidc_keys_unref(keys);
    } else if (rc == STI_E_NOT_FOUND) {
        oidc_keys_install(oidc, NULL);
        oidc->fetched_ms = 0;
        sti_metric_set(oidc->key_count, 0);
    }

    return rc;
}

/* ---- sources. Each gives a new JSON value, or NULL if the document is not JSON -------------- */

/* This follows symbolic links, because Kubernetes mounts files through them. */
static int read_json(const char *path, json_t **out, struct sti_err *err)
{
    char real[PATH_MAX], *text = NULL;
    size_t len = 0;
    int error = realpath(path, real) == NULL
                    ? errno
                    : sti_file_read(AT_FDCWD, real, DOCUMENT_BYTES_MAX, &text, &len);

    const char *start = text;
    const char *refusal = error == 0 ? sti_text_start(&start, &len) : strerror(error);

    *out = refusal == NULL ? json_loadb(start, len, 0, NULL) : NULL;
    free(text);
    return refusal == NULL ? STI_OK
                           : sti_err_set(err, STI_E_IO, "cannot read %.150s: %s", path, refusal);
}

static int get_json(struct oidc *oidc, const char *url, json_t **out, struct sti_err *err)
{
    const struct https_request request = {.url = url,
                                          .ca_file = atomic_load(&oidc->conf)->ca_file,
                                          .bytes_max = DOCUMENT_BYTES_MAX,
                                          .timeout_ms = TIMEOUT_MS};
    struct buffer body;
    int rc = https_get(&oidc->worker, &request, &body, err);

    *out = body.len > 0 ? json_loadb((const char *)body.data, body.len, 0, NULL) : NULL;
    free(body.data);

    if (rc != STI_OK) {
        /* A user's password and a key in the query must stay out of the log. */
        const char *at = strrchr(url, '@'), *shown = at == NULL ? url : at + 1;
        return sti_err_wrap(err, rc, "%.*s", (int)MIN(strcspn(shown, "?"), 120), shown);
    }
    return STI_OK;
}

static bool is_https(const char *url)
{
    return strncasecmp(url, "https:", sizeof "https:" - 1) == 0;
}

/* Get the key set that the issuer's discovery document names. An issuer behind a proxy may name its
 * own http://localhost, where any user of this machine could serve keys. */
static int discover(struct oidc *oidc, const char *issuer, json_t **out, struct sti_err *err)
{
    char url[OIDC_URL_MAX + sizeof DISCOVERY_PATH];
    json_t *document;
    int len = (int)strlen(issuer);

    (void)snprintf(url, sizeof url, "%.*s" DISCOVERY_PATH, len - (issuer[len - 1] == '/'), issuer);
    int rc = get_json(oidc, url, &document, err);
    if (rc != STI_OK) {
        return rc;
    }

    const char *named = json_string_value(json_object_get(document, "issuer"));
    const char *keys_url = json_string_value(json_object_get(document, "jwks_uri"));
    if (named == NULL || keys_url == NULL) {
        rc = sti_err_set(err, STI_E_CONFIG, "%.150s is not a discovery document", url);
    } else if (strcmp(named, issuer) != 0) {
        rc = sti_err_set(err, STI_E_CONFIG, "the discovery document names another issuer: %.150s",
                         named);
    } else if (!https_url_is_secure(keys_url) || (is_https(issuer) && !is_https(keys_url))) {
        rc = sti_err_set(err, STI_E_CONFIG,
                         "jwks_uri of the discovery document must be an https:// URL: %.120s",
                         keys_url);
    } else {
        rc = get_json(oidc, keys_url, out, err);
    }

    json_decref(document);
    return rc;
}

int oidc_source_check(const struct oidc_conf *conf, struct sti_err *err)
{
    bool has_url = conf->jwks_url != NULL;
    if (conf->ca_file != NULL && access(conf->ca_file, R_OK) != 0) {
        return sti_err_set(err, STI_E_CONFIG, "ca_file: cannot read %.150s: %s", conf->ca_file,
                           strerror(errno));
    }

    /* Whoever can replace the keys on their way can forge any token. */
    if (conf->jwks_file == NULL) {
        if (https_url_is_secure(has_url ? conf->jwks_url : conf->issuer)) {
            return STI_OK;
        }
        return sti_err_set(err, STI_E_CONFIG,
                           "%s must be an https:// URL, or http:// with localhost",
                           has_url ? "jwks_url" : "issuer");
    }

    if (has_url) {
        return sti_err_set(err, STI_E_CONFIG, "set either jwks_url or jwks_file");
    }

    struct oidc_keys *keys = NULL;
    json_t *set;
    int rc = read_json(conf->jwks_file, &set, err);
    if (rc == STI_OK) {
        rc = oidc_keys_parse(set, &keys, err);
    }

    oidc_keys_unref(keys);
    json_decref(set);

    if (rc != STI_OK) {
        return sti_err_wrap(err, STI_E_CONFIG, "jwks_file");
    }
    return STI_OK;
}

/* ---- stored keys ---------------------------------------------------------------------------- */

static void store(const struct oidc *oidc, const char *issuer, const json_t *set)
{
    char folder[PATH_MAX];
    json_t *stored = json_pack("{ss sI sO}", "issuer", issuer, "fetched_ms",
                               (json_int_t)oidc->fetched_ms, "keys", json_object_get(set, "keys"));
    char *text = stored == NULL ? NULL : json_dumps(stored, JSON_COMPACT);

    (void)snprintf(folder, sizeof folder, "%s/%s", oidc->host->node->data_dir,
                   oidc->host->instance);
    (void)mkdir(folder, 0750);

    int fd = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC), error = errno;
    if (fd >= 0) {
        error = text == NULL ? ENOMEM : sti_file_replace(fd, STORED_FILE, text, strlen(text), true);
        (void)close(fd);
    }

    if (error != 0) {
        sti_log(
            oidc->host, STI_LOG_WARN, "oidc_keys_not_stored",
            "cannot store the keys of the issuer; the next start begins with older keys, or none",
            STI_F_STR("folder", folder), STI_F_STR("error", strerror(error)));
    }

    free(text);
    json_decref(stored);
}

/* Errors are ignored here, because the first fetch follows at once and reports its own. */
void oidc_refresh_begin(struct oidc *oidc)
{
    const struct oidc_conf *conf = oidc->conf;
    char path[PATH_MAX];
    json_t *set;

    (void)snprintf(path, sizeof path, "%s/%s/" STORED_FILE, oidc->host->node->data_dir,
                   oidc->host->instance);
    (void)read_json(conf->jwks_file != NULL ? conf->jwks_file : path, &set, NULL);

    if (conf->jwks_file != NULL) {
        (void)use_key_set(oidc, set, sti_now_ms(oidc->host), NULL);
    } else if (oidc_json_is(json_object_get(set, "issuer"), conf->issuer)) {
        (void)use_key_set(oidc, set, json_integer_value(json_object_get(set, "fetched_ms")), NULL);
    }
    json_decref(set);
}

/* ---- the worker ----------------------------------------------------------------------------- */

static int fetch(struct oidc *oidc, const struct oidc_conf *conf, struct sti_err *err)
{
    json_t *set = NULL;

    oidc->fetches++;

    int rc;
    if (conf->jwks_file != NULL) {
        rc = read_json(conf->jwks_file, &set, err);
    } else if (conf->jwks_url != NULL) {
        rc = get_json(oidc, conf->jwks_url, &set, err);
    } else {
        rc = discover(oidc, conf->issuer, &set, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* A set without a usable key is stored too, or a restart would bring withdrawn keys back. */
    rc = use_key_set(oidc, set, sti_now_ms(oidc->host), err);
    if ((rc == STI_OK || rc == STI_E_NOT_FOUND) && conf->jwks_file == NULL) {
        store(oidc, conf->issuer, set);
    }

    json_decref(set);
    return rc;
}

static void report_failure(const struct oidc *oidc, const struct sti_err *err)
{
    const struct sti_host *host = oidc->host;
    char detail[sizeof err->msg + 100];
    bool has_keys = oidc->fetched_ms != 0;
    if (has_keys) {
        (void)snprintf(detail, sizeof detail, "the keys of the issuer are %" PRIu64 " s old: %s",
                       oidc_keys_age_s(oidc), err->msg);
    } else {
        (void)snprintf(detail, sizeof detail, "this node has no keys of the issuer: %s", err->msg);
    }

    sti_metric_add(oidc->fetch_failures, 1);
    host->health(host->ctx, "oidc_keys", has_keys ? STI_HEALTH_ADVICE : STI_HEALTH_DEGRADED,
                 detail);
    sti_log(host, STI_LOG_WARN, "oidc_fetch_failed", detail);
}

uint32_t oidc_refresh_run(void *self)
{
    struct oidc *oidc = self;
    const struct sti_host *host = oidc->host;
    uint64_t now_us = sti_now_us(host);

    uint64_t due_us = oidc->key_missing ? MIN(oidc->due_us, oidc->missing_due_us) : oidc->due_us;
    if (!atomic_exchange(&oidc->reloaded, false) && now_us < due_us) {
        return (uint32_t)((due_us - now_us + 999) / 1000);
    }
    if (atomic_exchange(&oidc->key_missing, false)) {
        oidc->missing_due_us = now_us + OIDC_FETCH_PAUSE_US;
    }

    const struct oidc_conf *conf = oidc->conf;
    uint64_t pause_us = (uint64_t)conf->refresh_ms * 1000;
    struct sti_err err = {0};

    int rc = fetch(oidc, conf, &err);
    if (rc == STI_OK) {
        host->health(host->ctx, "oidc_keys", STI_HEALTH_OK, "");
        sti_log(host, STI_LOG_INFO, "oidc_keys_fetched", "fetched the keys of the issuer");
    } else if (rc != STI_E_CANCELLED) {
        report_failure(oidc, &err);
        pause_us = MIN(pause_us, OIDC_FETCH_PAUSE_US);
    }

    oidc->due_us = sti_now_us(host) + pause_us;
    return 0;
}
