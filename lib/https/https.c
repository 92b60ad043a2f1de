/* https.c -- the worker thread and its GET. Both wait in curl_multi_poll. */
#include "lib/https/https.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum { CA_CACHE_S = 60, POLL_MS_MAX = 60000 };

#define SET(option, value) (curl_easy_setopt(curl, CURLOPT_##option, value) == CURLE_OK)

bool https_connection_set(CURL *curl, const char *ca_file, int64_t stall_timeout_ms)
{
    /* libcurl follows no redirect by default. The empty proxy overrides that of the environment.
     * QUICK_EXIT lets an aborted request end without waiting for the DNS lookup. */
    if (!SET(PROXY, "") || !SET(NOSIGNAL, 1L) || !SET(QUICK_EXIT, 1L)) {
        return false;
    }
    if (!SET(HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1) || !SET(USERAGENT, "StreamIt")) {
        return false;
    }
    if (!SET(SSLVERSION, (long)CURL_SSLVERSION_TLSv1_2) ||
        !SET(CA_CACHE_TIMEOUT, (long)CA_CACHE_S)) {
        return false;
    }

    /* Unless CAPATH is cleared, the CAs of the system are trusted too. */
    if (ca_file != NULL && (!SET(CAINFO, ca_file) || !SET(CAPATH, NULL))) {
        return false;
    }

    /* A transfer has stalled if it moves less than one byte per second. */
    long stall_s = (long)(stall_timeout_ms + 999) / 1000;
    return SET(CONNECTTIMEOUT, stall_s) && SET(LOW_SPEED_LIMIT, 1L) && SET(LOW_SPEED_TIME, stall_s);
}

static bool part_is(CURLU *url, CURLUPart part, const char *expected)
{
    char *text = NULL;
    bool is_equal = curl_url_get(url, part, &text, 0) == CURLUE_OK && strcmp(text, expected) == 0;
    curl_free(text);
    return is_equal;
}

bool https_url_is_secure(const char *url)
{
    CURLU *parsed = curl_url();
    bool is_secure = false;

    if (parsed != NULL && curl_url_set(parsed, CURLUPART_URL, url, 0) == CURLUE_OK) {
        bool is_local = part_is(parsed, CURLUPART_HOST, "localhost") ||
                        part_is(parsed, CURLUPART_HOST, "127.0.0.1") ||
                        part_is(parsed, CURLUPART_HOST, "[::1]");
        is_secure = part_is(parsed, CURLUPART_SCHEME, "https") ||
                    (is_local && part_is(parsed, CURLUPART_SCHEME, "http"));
    }

    curl_url_cleanup(parsed);
    return is_secure;
}

/* ---- one request ---------------------------------------------------------------------------- */

struct response {
    struct buffer body;
    size_t bytes_max;
    long status;
    struct curl_slist *headers; /* of the request */
    char error[CURL_ERROR_SIZE];
};

static size_t on_write(char *data, size_t size, size_t count, void *arg)
{
    struct response *response = arg;
    size_t len = size * count;
    if (len > response->bytes_max - response->body.len) {
        return 0;
    }

    buffer_put(&response->body, data, len);
    return response->body.failed ? 0 : len;
}

static CURLcode transfer(struct https_worker *worker, CURL *curl)
{
    int running = 1, queued;
    CURLMcode code = curl_multi_add_handle(worker->multi, curl);
    while (code == CURLM_OK && running > 0 && !worker->stopping) {
        code = curl_multi_perform(worker->multi, &running);
        if (code == CURLM_OK && running > 0) {
            code = curl_multi_poll(worker->multi, NULL, 0, POLL_MS_MAX, NULL);
        }
    }

    const CURLMsg *done = curl_multi_info_read(worker->multi, &queued);
    CURLcode result = CURLE_OUT_OF_MEMORY;
    if (done != NULL) {
        result = done->data.result;
    } else if (code == CURLM_OK) {
        result = CURLE_ABORTED_BY_CALLBACK; /* the worker is stopping */
    }

    (void)curl_multi_remove_handle(worker->multi, curl);
    return result;
}

static int explain(const struct response *response, CURLcode code, struct sti_err *err)
{
    if (code == CURLE_OUT_OF_MEMORY || response->body.failed) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    if (code == CURLE_ABORTED_BY_CALLBACK) {
        return sti_err_set(err, STI_E_CANCELLED, "the plugin is stopping");
    }
    if (code == CURLE_WRITE_ERROR) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the response is larger than %zu bytes",
                           response->bytes_max);
    }

    if (code != CURLE_OK) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%.200s",
                           response->error[0] != '\0' ? response->error : curl_easy_strerror(code));
    }

    if (response->status != 200) {
        return sti_err_set(err, response->status == 404 ? STI_E_NOT_FOUND : STI_E_UNAVAILABLE,
                           "the server answered HTTP %ld%s", response->status,
                           response->status / 100 == 3 ? "; redirects are not followed" : "");
    }

    return STI_OK;
}

static bool login_set(CURL *curl, const struct https_request *request)
{
    if (request->credentials != NULL && !SET(USERPWD, request->credentials)) {
        return false;
    }
    if (request->token != NULL &&
        (!SET(HTTPAUTH, (long)CURLAUTH_BEARER) || !SET(XOAUTH2_BEARER, request->token))) {
        return false;
    }
    return request->certificate == NULL ||
           (SET(SSLCERT, request->certificate) && SET(SSLKEY, request->key));
}

static bool body_set(CURL *curl, const char *json, struct response *response)
{
    response->headers = curl_slist_append(NULL, "Content-Type: application/json");
    return response->headers != NULL && SET(HTTPHEADER, response->headers) && SET(POSTFIELDS, json);
}

static void reply_fill(CURL *curl, struct https_reply *reply)
{
    struct curl_header *header;
    bool is_named =
        curl_easy_header(curl, "StreamIt-Cluster", 0, CURLH_HEADER, -1, &header) == CURLHE_OK;

    (void)curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &reply->status);
    (void)snprintf(reply->cluster_id, sizeof reply->cluster_id, "%s",
                   is_named ? header->value : "");
}

/* @return false if libcurl refuses an option */
static bool request_set(CURL *curl, const struct https_request *request, struct response *response)
{
    if (!https_connection_set(curl, request->ca_file, request->timeout_ms)) {
        return false;
    }

    /* libcurl would also open file: and many other kinds of URL. */
    if (!SET(URL, request->url) || !SET(PROTOCOLS_STR, "http,https")) {
        return false;
    }
    if (!SET(TIMEOUT_MS, (long)request->timeout_ms) || !SET(ERRORBUFFER, response->error)) {
        return false;
    }
    if (!login_set(curl, request) || !SET(CUSTOMREQUEST, request->method)) {
        return false;
    }
    if (request->json != NULL && !body_set(curl, request->json, response)) {
        return false;
    }

    return SET(WRITEFUNCTION, on_write) && SET(WRITEDATA, response);
}

int https_get(struct https_worker *worker, const struct https_request *request, struct buffer *body,
              struct sti_err *err)
{
    struct response response = {.bytes_max = request->bytes_max};
    CURLcode code = CURLE_OUT_OF_MEMORY;

    CURL *curl = curl_easy_init();
    if (curl != NULL && request_set(curl, request, &response)) {
        code = transfer(worker, curl);
        (void)curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &response.status);
    }
    if (code == CURLE_OK && request->reply != NULL) {
        reply_fill(curl, request->reply);
        response.status = 200;
    }

    curl_easy_cleanup(curl);
    curl_slist_free_all(response.headers);
    if (response.status == 404 && request->accepts_404) {
        response.status = 200;
    }

    int rc = explain(&response, code, err);
    if (rc != STI_OK) {
        *body = (struct buffer){0};
        free(response.body.data);
        return rc;
    }

    *body = response.body;
    return STI_OK;
}

/* ---- the thread ----------------------------------------------------------------------------- */

static void *worker_main(void *arg)
{
    struct https_worker *worker = arg;

    (void)pthread_setname_np(pthread_self(), "https");
    while (!worker->stopping) {
        worker->woken = false;
        uint32_t wait_ms = worker->run(worker->arg);
        if (!worker->woken && !worker->stopping) { /* a transfer may have consumed the wakeup */
            (void)curl_multi_poll(worker->multi, NULL, 0, (int)MIN(wait_ms, POLL_MS_MAX), NULL);
        }
    }
    return NULL;
}

int https_worker_init(struct https_worker *worker, struct sti_err *err)
{
    if (curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK) {
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot initialize libcurl");
    }

    worker->multi = curl_multi_init();
    if (worker->multi == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot initialize libcurl");
    }
    return STI_OK;
}

int https_worker_start(struct https_worker *worker, uint32_t (*run)(void *arg), void *arg,
                       struct sti_err *err)
{
    int rc = https_worker_init(worker, err);
    if (rc != STI_OK) {
        return rc;
    }

    worker->run = run;
    worker->arg = arg;

    int error = pthread_create(&worker->thread, NULL, worker_main, worker);
    if (error != 0) {
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot start a thread: %s", strerror(error));
    }
    return STI_OK;
}

void https_worker_wake(struct https_worker *worker)
{
    worker->woken = true;
    if (worker->multi != NULL) {
        (void)curl_multi_wakeup(worker->multi);
    }
}

void https_worker_stop(struct https_worker *worker)
{
    worker->stopping = true;
    https_worker_wake(worker);
    (void)pthread_join(worker->thread, NULL);
}

void https_worker_fini(struct https_worker *worker)
{
    if (worker->multi != NULL) {
        (void)curl_multi_cleanup(worker->multi);
    }
}
