/* rest.c -- sends requests to a schema registry, and finds that of the cluster.
 *
 * Behind a port mapping, the port that a node names may belong to another program, or to another
 * cluster. So each candidate first gets a request without a password, and is used only if its
 * response has the id of the cluster. That prevents mistakes; only TLS prevents attacks.
 *
 * A node that is cut off from its cluster still accepts requests, and holds them. So while there is
 * another node to ask, a read waits only for ATTEMPT_MS.
 */
#include "rest.h"

#include <stdio.h>
#include <time.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { ATTEMPT_MS = 2000, PROBE_MS = 5000, PROBE_BYTES_MAX = 65536, SEARCH_AGAIN_MS = 10000 };

int64_t rest_now_ms(void)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

bool rest_may_log_in(const struct registry_config *config, const char *url)
{
    bool has_secret = config->credentials != NULL || config->token != NULL;
    return !has_secret || config->allow_plaintext || https_url_is_secure(url);
}

/* ---- finding the cluster's own registry ----------------------------------------------------- */

static int candidate_check(struct rest *rest, const char *url, const char *cluster_id,
                           struct sti_err *err)
{
    const struct registry_config *config = rest->config;
    struct https_reply reply;
    struct buffer body;
    struct sti_err why;
    char root[512];

    (void)snprintf(root, sizeof root, "%s/", url);
    const struct https_request request = {.url = root,
                                          .ca_file = config->ca_file,
                                          .certificate = config->certificate,
                                          .key = config->key,
                                          .bytes_max = PROBE_BYTES_MAX,
                                          .timeout_ms = MIN(config->timeout_ms, PROBE_MS),
                                          .method = "OPTIONS", /* it waits for no leader */
                                          .reply = &reply};
    int rc = https_get(&rest->https, &request, &body, &why);
    free(body.data);

    if (rc != STI_OK || cluster_id[0] == '\0' || strcmp(reply.cluster_id, cluster_id) != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the cluster's schema registry is not at %.60s (%.70s): if its port is "
                           "mapped, set advertised_port or use --schema-registry",
                           url, rc != STI_OK ? why.msg : "another server responds");
    }
    if (!rest_may_log_in(config, url)) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED,
                           "the schema registry at %.80s has no TLS: a login needs that, or "
                           "--allow-plaintext",
                           url);
    }
    return STI_OK;
}

/* Return the URLs in the order in which they are tried. */
static json_t *candidates_order(const struct rest *rest, const json_t *urls)
{
    json_t *first = json_array(), *last = json_array();

    for (size_t i = 0; i < json_array_size(urls); i++) {
        json_t *url = json_array_get(urls, i);
        bool has_failed = json_object_get(rest->failed, json_string_value(url)) != NULL;
        (void)json_array_append(has_failed ? last : first, url);
    }

    (void)json_array_extend(first, last);
    json_decref(last);
    return first;
}

/* Set found_url. The error is that of the right candidate, or else of the most likely one. */
static int own_search(struct rest *rest, struct sti_err *err)
{
    json_t *places;
    int rc = rest->config->locate(rest->config->arg, json_object_size(rest->failed), &places, err);
    if (rc != STI_OK) {
        return rc;
    }

    json_t *urls = candidates_order(rest, json_object_get(places, "urls"));
    const char *cluster_id = json_string_value(json_object_get(places, "cluster_id"));
    bool has_more = json_is_true(json_object_get(places, "has_more"));
    for (size_t i = 0; i < json_array_size(urls) && rest->found_url == NULL; i++) {
        const char *url = json_string_value(json_array_get(urls, i));
        struct sti_err why;

        rc = candidate_check(rest, url, cluster_id, &why);
        if (rc == STI_OK) {
            rest->found_url = xstrdup(url);
            rest->has_others = has_more && json_object_get(rest->failed, url) == NULL;
        } else if (i == 0 || rc == STI_E_UNAUTHENTICATED) {
            *err = why;
        }
    }

    json_decref(urls);
    json_decref(places);
    return rest->found_url != NULL ? STI_OK : err->code;
}

static int own_find(struct rest *rest, struct sti_err *err)
{
    if (rest->found_url == NULL && rest_now_ms() >= rest->search_at_ms &&
        own_search(rest, &rest->search_failure) != STI_OK) {
        rest->search_at_ms = rest_now_ms() + SEARCH_AGAIN_MS;
    }

    const struct sti_err *failure = &rest->search_failure;
    return rest->found_url != NULL ? STI_OK : sti_err_set(err, failure->code, "%s", failure->msg);
}

/* ---- one request ---------------------------------------------------------------------------- */

static bool only_reads(const struct registry_call *call)
{
    return call->method == NULL && call->body == NULL;
}

/* The caller frees the result. */
static char *url_make(const struct rest *rest, const struct registry_call *call)
{
    bool is_own = rest->config->url == NULL;
    const char *base = is_own ? rest->found_url : rest->config->url;
    const char *slash = base[strlen(base) - 1] == '/' ? "" : "/";

    /* With `peek`, the cluster's registry does not create its topic only to report that it is
     * empty. That topic would be in the way of a registry that the user starts later. */
    const char *peek = "";
    if (is_own && only_reads(call)) {
        peek = strchr(call->path, '?') == NULL ? "?peek=true" : "&peek=true";
    }

    size_t before = call->subject == NULL ? strlen(call->path) : strcspn(call->path, "*");
    const char *after = call->path + before + (call->path[before] == '*');
    char *subject = xcheck(curl_easy_escape(NULL, call->subject == NULL ? "" : call->subject, 0));
    char *url;
    if (asprintf(&url, "%s%s%.*s%s%s%s", base, slash, (int)before, call->path, subject, after,
                 peek) < 0) {
        xalloc_fail();
    }

    curl_free(subject);
    return url;
}

static int code_of(long status)
{
    switch (status) {
    case 401:
        return STI_E_UNAUTHENTICATED;
    case 403:
        return STI_E_PERMISSION_DENIED;
    case 404:
        return STI_E_NOT_FOUND;
    case 409:
        return STI_E_PRECONDITION;
    case 400:
    case 413:
    case 422:
        return STI_E_INVALID_ARGUMENT;
    default:
        return STI_E_UNAVAILABLE;
    }
}

/* @param status  out: of HTTP; 0 without a response */
static int attempt(struct rest *rest, struct rest_request *request, int64_t limit_ms, json_t **out,
                   long *status, struct sti_err *err)
{
    const struct registry_config *config = rest->config;
    const struct registry_call *call = &request->call;
    int64_t left_ms = MIN(request->deadline_ms - rest_now_ms(), limit_ms);

    *status = 0;
    if (left_ms <= 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the schema registry timed out");
    }

    char *url = url_make(rest, call);
    char *json = call->body == NULL ? NULL : xcheck(json_dumps(call->body, JSON_COMPACT));
    struct https_reply reply = {0};
    const struct https_request https = {.url = url,
                                        .ca_file = config->ca_file,
                                        .credentials = config->credentials,
                                        .token = config->token,
                                        .certificate = config->certificate,
                                        .key = config->key,
                                        .bytes_max = request->bytes_max,
                                        .timeout_ms = (uint32_t)left_ms,
                                        .method = call->method,
                                        .json = json,
                                        .reply = &reply};
    struct buffer body;
    struct sti_err why;
    int rc = https_get(&rest->https, &https, &body, &why);
    free(json);
    free(url);
    if (rc != STI_OK) {
        return sti_err_set(err, rc, "the request to the schema registry failed: %.180s", why.msg);
    }

    *status = reply.status;
    request->received = body.len;
    *out = json_loadb((const char *)body.data, body.len, JSON_DECODE_ANY, NULL);
    free(body.data);
    if (reply.status == 200) {
        return STI_OK;
    }

    const char *message = json_string_value(json_object_get(*out, "message"));
    const char *redirect = reply.status / 100 == 3 ? "redirects are not followed" : "no reason";
    return sti_err_set(err, code_of(reply.status), "the schema registry answered HTTP %ld: %.200s",
                       reply.status, message != NULL ? message : redirect);
}

int rest_send(struct rest *rest, struct rest_request *request, json_t **out, struct sti_err *err)
{
    long status;

    *out = NULL;
    if (rest->config->url != NULL) {
        return attempt(rest, request, INT64_MAX, out, &status, err);
    }

    /* If the node has gone, another one takes its place. Only a read is repeated: after each short
     * attempt, and once after a full one. */
    bool is_read = only_reads(&request->call);
    for (int full_attempts = is_read ? 2 : 1;;) {
        int rc = own_find(rest, err);
        if (rc != STI_OK) {
            return rc;
        }

        bool is_short = is_read && rest->has_others;
        rc = attempt(rest, request, is_short ? ATTEMPT_MS : INT64_MAX, out, &status, err);
        if (status != 0 && status != 503) {
            return rc;
        }

        (void)json_object_set_new_nocheck(rest->failed, rest->found_url, json_true());
        free(rest->found_url);
        rest->found_url = NULL;
        full_attempts -= !is_short;
        if (full_attempts == 0 || rest_now_ms() >= request->deadline_ms) {
            return rc;
        }
        json_decref(*out);
        *out = NULL;
    }
}

int rest_init(struct rest *rest, const struct registry_config *config, struct sti_err *err)
{
    *rest = (struct rest){.config = config};

    int rc = https_worker_init(&rest->https, err);
    if (rc == STI_OK) {
        rest->failed = xcheck(json_object());
    }
    return rc;
}

void rest_fini(struct rest *rest)
{
    https_worker_fini(&rest->https);
    json_decref(rest->failed);
    free(rest->found_url);
}
