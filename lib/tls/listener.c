/* listener.c -- reloads the certificate files of a listener, and reports their state.
 *
 * The files are read once a second and compared by content, which also works for renames, symbolic
 * links and network file systems. A change is applied when two checks have seen the same content,
 * because the certificate and the key are rarely replaced in one step. Rejected files are retried
 * at each check, since a certificate may become valid, but each error is logged only once.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "lib/base/assert.h"
#include "lib/base/xalloc.h"
#include "options.h"
#include "streamit/engine.h"
#include "tls_internal.h"

enum { CHECK_US = 1000000, DAY_S = 86400, EXPIRY_WARNING_DAYS = 14 };

/* TLS 1.3, and TLS 1.2 with the ciphers that HTTP/2 allows. The fastest one comes first.
 * Finite-field groups are left out: a client could choose one that is slow to compute with. */
static const char priority[] =
    "SECURE128:-VERS-ALL:+VERS-TLS1.3:+VERS-TLS1.2:"
    "-CIPHER-ALL:+AES-128-GCM:+AES-256-GCM:+CHACHA20-POLY1305:"
    "-KX-ALL:+ECDHE-ECDSA:+ECDHE-RSA:"
    "-GROUP-ALL:+GROUP-X25519:+GROUP-SECP256R1:+GROUP-SECP384R1:+GROUP-SECP521R1:"
    "%SERVER_PRECEDENCE";

const char *const tls_modes[] = {"off", "accept", "require", NULL};

/* ---- the files in use ------------------------------------------------------------------------ */

struct tls_files *tls_files_ref(struct tls *tls)
{
    pthread_mutex_lock(&tls->mu);
    struct tls_files *files = tls->files;
    (void)atomic_fetch_add(&files->refs, 1);
    pthread_mutex_unlock(&tls->mu);
    return files;
}

void tls_texts(struct tls *tls, uint64_t *version,
               void (*take)(void *arg, char *const texts[TLS_FILES]), void *arg)
{
    struct tls_files *files = tls_files_ref(tls);

    pthread_mutex_lock(&tls->mu);
    bool newer = files->version > *version;
    if (newer) {
        *version = files->version;
    }
    pthread_mutex_unlock(&tls->mu);

    if (newer) {
        take(arg, files->texts);
    }
    tls_files_unref(files);
}

/* Set or clear a health condition. Its text names the listener. */
static void set_health(const struct sti_host *host, const char *name, int level, const char *what)
{
    char detail[400];
    (void)snprintf(detail, sizeof detail, "%.64s: %s", host->instance, what);
    host->health(host->ctx, name, level, detail);
}

/* Warn of a certificate that expires soon, and of a key that all users can read.
 * @locks watch_mu held */
static void report_risks(const struct tls *tls)
{
    struct stat st;
    STI_ASSERT_LOCKED(&tls->watch_mu);
    int64_t left_s = tls->files->expires_s[TLS_CERTIFICATE] - sti_now_ms(tls->host) / 1000;
    bool soon = left_s >= 0 && left_s / DAY_S < EXPIRY_WARNING_DAYS;
    bool readable = stat(tls->files->conf->paths[TLS_KEY], &st) == 0 && (st.st_mode & S_IROTH) != 0;

    set_health(tls->host, "tls_expires", soon ? STI_HEALTH_ADVICE : STI_HEALTH_OK,
               "the certificate expires within 14 days");
    set_health(tls->host, "tls_key_readable", readable ? STI_HEALTH_ADVICE : STI_HEALTH_OK,
               "the mode of the file tls_key lets all users read it");
}

/* Report a problem of the revocation list, and log it once. @locks watch_mu held */
static void report_crl(struct tls *tls)
{
    struct sti_err problem;

    tls_crl_problem(tls, &problem);
    bool any = problem.code != STI_OK;
    if (any && strcmp(problem.msg, tls->crl_reported.msg) != 0) {
        sti_log(tls->host, STI_LOG_ERROR, "tls_crl_problem", problem.msg,
                STI_F_STR("file", tls->files->conf->crl));
    }

    tls->crl_reported = problem;
    sti_metric_set(tls->crl_problem, any);
    set_health(tls->host, "tls_crl", any ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, problem.msg);
}

/* Warn if this listener accepts certificates without a revocation list, although another has one.
 * @locks watch_mu held */
static void report_missing_crl(struct tls *tls)
{
    bool has_crl = tls_has_crl(tls->files->conf);
    uint64_t listeners = 0;

    sti_metric_add(tls->crl_listeners, (uint64_t)has_crl - tls->crl_counted);
    tls->crl_counted = has_crl;

    for (unsigned i = 0; tls->crl_listeners != NULL && i < STI_METRIC_SHARDS; i++) {
        listeners += __atomic_load_n(&tls->crl_listeners->cells[i].value, __ATOMIC_RELAXED);
    }

    bool missing = !has_crl && listeners > 0 && tls->client_certificate != TLS_OFF;
    set_health(tls->host, "tls_crl_missing", missing ? STI_HEALTH_ADVICE : STI_HEALTH_OK,
               "it accepts certificates and has no tls_crl, although another listener has one");
}

/* Update the metrics and health conditions. @locks watch_mu held */
static void report(struct tls *tls)
{
    const struct sti_host *host = tls->host;
    STI_ASSERT_LOCKED(&tls->watch_mu);
    bool failed = tls->failure.code != STI_OK;
    bool expired = sti_now_ms(host) / 1000 > tls->files->expires_s[TLS_CERTIFICATE];

    for (int i = 0; i < TLS_FILES; i++) {
        sti_metric_set(tls->expiry[i], (uint64_t)tls->files->expires_s[i]);
    }

    sti_metric_set(tls->reload_failed, failed);
    if (expired && !tls->expired) {
        sti_log(host, STI_LOG_ERROR, "tls_expired",
                "the certificate has expired, so new TLS connections fail: replace it",
                STI_F_STR("file", tls->files->conf->paths[TLS_CERTIFICATE]));
    }

    tls->expired = expired;
    set_health(host, "tls", failed || expired ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
               expired ? "the certificate has expired" : tls->failure.msg);
    report_risks(tls);
    report_crl(tls);
    report_missing_crl(tls);
}

/* Put newly read files into use if they are valid. Takes over their reference.
 * @param err  in: the result of reading them; out: the result of the reload
 * @locks watch_mu held */
static void replace(struct tls *tls, struct tls_files *files, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&tls->watch_mu);

    if (err->code == STI_OK && tls_files_parse(tls, files, err) == STI_OK) {
        struct tls_files *old = tls->files;
        files->version = old->version + 1;

        pthread_mutex_lock(&tls->mu);
        tls->files = files;
        pthread_mutex_unlock(&tls->mu);

        sti_log(tls->host, STI_LOG_INFO, "tls_reloaded",
                "reloaded the certificates for new connections",
                STI_F_STR("file", files->conf->paths[TLS_CERTIFICATE]));
        files = old;
    } else if (strcmp(err->msg, tls->failure.msg) != 0) {
        sti_log(tls->host, STI_LOG_ERROR, "tls_reload_failed",
                "cannot reload the certificates; the old ones stay in use",
                STI_F_STR("error", err->msg));
    }

    tls->failure = *err;
    tls_files_unref(files);
}

/* Read the files, and reload them if they have changed. @locks watch_mu held */
static void check(struct tls *tls)
{
    struct tls_files *files;
    struct sti_err err = {0};
    STI_ASSERT_LOCKED(&tls->watch_mu);

    (void)tls_files_read(tls->files->conf, &files, &err);
    bool stable = memcmp(files->digest, tls->seen, TLS_DIGEST) == 0;
    memcpy(tls->seen, files->digest, TLS_DIGEST);

    if (memcmp(files->digest, tls->files->digest, TLS_DIGEST) == 0) {
        tls->failure = err;
    } else if (stable) {
        replace(tls, files, &err);
        return;
    }

    tls_files_unref(files);
}

/* All listeners check at whole seconds, so an idle node wakes up once for them. The time is rounded,
 * so that a late check is not followed by another one at once. */
static void timer_arm(struct tls *tls)
{
    uint64_t due_us = (sti_now_us(tls->host) + CHECK_US + CHECK_US / 2) / CHECK_US * CHECK_US;
    tls->host->timer_arm(tls->host->ctx, &tls->timer, due_us);
}

static void on_timer(struct sti_task *task)
{
    struct tls *tls = STI_CONTAINER_OF(task, struct tls, timer.task);

    pthread_mutex_lock(&tls->watch_mu);
    tls->armed = !tls->stopping;
    if (tls->armed) {
        check(tls);
        tls_crl_check(tls, false);
        report(tls);
        timer_arm(tls);
    }

    pthread_cond_signal(&tls->idle);
    pthread_mutex_unlock(&tls->watch_mu);
}

int tls_reload(struct tls *tls, const struct tls_conf *conf, struct sti_err *err)
{
    struct tls_files *files;
    struct sti_err reason = {0};

    if (tls == NULL) {
        return STI_OK;
    }

    pthread_mutex_lock(&tls->watch_mu);
    const struct tls_conf *old = tls->files->conf;
    int rc = tls_files_read(conf, &files, &reason);

    bool has_new_crl = tls_has_crl(conf) && (!tls_has_crl(old) || strcmp(old->crl, conf->crl) != 0);
    if (rc == STI_OK && has_new_crl) {
        struct tls_crl *crl; /* another file is accepted only if it works */
        (void)tls_crl_read(files, &crl, &reason);
        tls_crl_free(crl);
    }

    replace(tls, files, &reason);
    tls_crl_check(tls, true);
    report(tls);
    pthread_mutex_unlock(&tls->watch_mu);
    return reason.code == STI_OK ? STI_OK : sti_err_set(err, reason.code, "%s", reason.msg);
}

/* ---- refusals -------------------------------------------------------------------------------- */

bool tls_required(const struct tls *tls)
{
    return tls != NULL && tls->mode == TLS_REQUIRE;
}

void tls_refused(struct tls *tls, const char *peer, const char *name, const char *reason)
{
    const struct sti_host *host = tls->host;

    sti_metric_add(tls->refused, 1);
    sti_log(host, STI_LOG_WARN, "tls_refused", "a TLS handshake failed", STI_F_STR("peer", peer),
            STI_F_STR("certificate", name), STI_F_STR("reason", reason));
    const struct sti_audit event = {.struct_size = sizeof event,
                                    .peer = peer,
                                    .listener = host->instance,
                                    .action = "connect",
                                    .resource = name != NULL ? "certificate" : NULL,
                                    .name = name,
                                    .reason = reason};
    (void)host->audit(host->ctx, &event);
}

/* ---- create and stop ------------------------------------------------------------------------- */

static void metrics_init(struct tls *tls)
{
    const struct sti_host *host = tls->host;
    char labels[128];

    (void)snprintf(labels, sizeof labels, "listener=\"%.64s\"", host->instance);
    tls->handshakes = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_tls_handshakes_total",
                                   labels, "TLS handshakes that succeeded.");
    tls->refused = host->metric(
        host->ctx, STI_METRIC_COUNTER, "streamit_tls_refused_total", labels,
        "TLS handshakes that failed, and plain connections refused because TLS is required.");
    tls->reload_failed =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_tls_reload_failed", labels,
                     "1 while the certificate files cannot be loaded and older ones are in use.");
    tls->crl_problem = host->metric(
        host->ctx, STI_METRIC_GAUGE, "streamit_tls_crl_problem", labels,
        "1 while the revocation list cannot be loaded, has expired, or revokes this node.");
    tls->crl_listeners = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_tls_crl_listeners",
                                      NULL, "Listeners that have a revocation list (tls_crl).");

    for (int i = 0; i < TLS_FILES; i++) {
        if (i == TLS_CERTIFICATE || (i == TLS_CA && tls->client_certificate != TLS_OFF)) {
            (void)snprintf(labels, sizeof labels, "listener=\"%.64s\",file=\"%s\"", host->instance,
                           i == TLS_CA ? "tls_ca" : "tls_certificate");
            tls->expiry[i] = host->metric(
                host->ctx, STI_METRIC_GAUGE, "streamit_tls_expiry_timestamp_seconds", labels,
                "Earliest expiry of the certificates loaded from a file, in seconds since 1970.");
        }
    }
}

/* Someone who names a certificate may think that the port is encrypted. It is not an error,
 * because a rolling change begins or ends in this state. */
static void warn_of_unused_options(const struct sti_host *host, const struct tls_conf *conf)
{
    const char *certificate = conf->paths[TLS_CERTIFICATE];
    const char *ca = conf->paths[TLS_CA];
    const struct {
        const char *key;
        bool is_set;
    } options[] = {{"tls_certificate", certificate != NULL && certificate[0] != '\0'},
                   {"tls_ca", ca != NULL && ca[0] != '\0'},
                   {"tls_crl", tls_has_crl(conf)},
                   {"tls_client_certificate", conf->client_certificate != TLS_OFF},
                   {"tls_node_names", conf->node_names.count > 0}};

    for (size_t i = 0; i < countof(options); i++) {
        if (options[i].is_set) {
            char name[128];
            (void)snprintf(name, sizeof name, "plugins.%s.%s", host->instance, options[i].key);
            sti_log(host, STI_LOG_WARN | STI_LOG_EVERY, "option_ignored",
                    "the value of an option has no effect", STI_F_STR("option", name),
                    STI_F_STR("reason", "tls is off, so the port is not encrypted"));
        }
    }
}

int tls_new(const struct sti_host *host, const struct tls_conf *conf, enum tls_port port,
            struct tls **out, struct sti_err *err)
{
    *out = NULL;
    if (conf->mode == TLS_OFF) {
        if (conf->client_certificate == TLS_REQUIRE) {
            return sti_err_set(err, STI_E_CONFIG,
                               "tls_client_certificate is \"require\", but tls is \"off\"");
        }

        warn_of_unused_options(host, conf);
        return STI_OK;
    }

    struct tls *tls = xcalloc(1, sizeof *tls);
    if (gnutls_priority_init(&tls->priority, priority, NULL) < 0) {
        free(tls);
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot set up the TLS ciphers");
    }

    tls->timer.task.run = on_timer;
    tls->host = host;
    tls->port = port;
    tls->mode = conf->mode;
    tls->client_certificate = port == TLS_PORT_PEER ? TLS_REQUIRE : conf->client_certificate;
    pthread_mutex_init(&tls->mu, NULL);
    pthread_mutex_init(&tls->watch_mu, NULL);
    pthread_cond_init(&tls->idle, NULL);

    int rc = tls_files_read(conf, &tls->files, err);
    if (rc != STI_OK) {
        goto fail;
    }

    rc = tls_files_parse(tls, tls->files, err);
    if (rc != STI_OK) {
        goto fail;
    }

    /* The revocation list comes last, because it is verified with the CA. */
    rc = tls_crl_read(tls->files, &tls->crl, err);
    if (rc != STI_OK) {
        goto fail;
    }

    tls->files->version = 1;
    metrics_init(tls);

    pthread_mutex_lock(&tls->watch_mu);
    report_crl(tls); /* so that --check shows an expired list */
    pthread_mutex_unlock(&tls->watch_mu);

    *out = tls;
    return STI_OK;

fail:
    tls_free(tls);
    return rc;
}

void tls_start(struct tls *tls)
{
    if (tls != NULL) {
        for (int i = 0; i < TLS_FILES; i++) { /* not earlier: a running instance may share them */
            sti_metric_set(tls->expiry[i], (uint64_t)tls->files->expires_s[i]);
        }
        tls->armed = true;
        timer_arm(tls);
    }
}

void tls_stop(struct tls *tls)
{
    if (tls == NULL) {
        return;
    }

    pthread_mutex_lock(&tls->watch_mu);
    tls->stopping = true;

    if (tls->armed && tls->host->timer_cancel(tls->host->ctx, &tls->timer)) {
        tls->armed = false;
    }

    while (tls->armed) {
        pthread_cond_wait(&tls->idle, &tls->watch_mu);
    }

    sti_metric_sub(tls->crl_listeners, tls->crl_counted); /* the other listeners may go on */
    tls->crl_counted = false;
    pthread_mutex_unlock(&tls->watch_mu);
}

void tls_free(struct tls *tls)
{
    if (tls != NULL) {
        tls_files_unref(tls->files);
        tls_crl_free(tls->crl);
        gnutls_priority_deinit(tls->priority);
        pthread_cond_destroy(&tls->idle);
        pthread_mutex_destroy(&tls->watch_mu);
        pthread_mutex_destroy(&tls->mu);
        free(tls);
    }
}
