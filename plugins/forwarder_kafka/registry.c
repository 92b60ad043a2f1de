/* registry.c -- see registry.h. */
#include "registry.h"

#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { FIRST_LOOKUP = 1, REGISTRATION = 2, RESPONSE_BYTES_MAX = 16 << 20, SILENCE_S = 30 };
enum { SCHEMA_NOT_FOUND = 40403 };

#define SET(option, value) (curl_easy_setopt(registry->curl, CURLOPT_##option, value) == CURLE_OK)

int fwd_registry_check_url(const char *url, struct sti_err *err)
{
    CURLU *parsed = curl_url();
    bool is_valid = (strncmp(url, "https://", 8) == 0 || strncmp(url, "http://", 7) == 0) &&
                    strpbrk(url, "@?#,") == NULL && parsed != NULL &&
                    curl_url_set(parsed, CURLUPART_URL, url, 0) == CURLUE_OK;

    curl_url_cleanup(parsed);
    return is_valid ? STI_OK
                    : sti_err_set(err, STI_E_CONFIG,
                                  "registry: expected one URL such as https://centre:8081, or "
                                  "\"same\". A user and password belong in registry_credentials");
}

static size_t response_put(char *data, size_t one, size_t len, void *arg)
{
    struct fwd_registry *registry = arg;
    size_t total = registry->response_len + one * len;

    char *grown = total > RESPONSE_BYTES_MAX ? NULL : realloc(registry->response, total + 1);
    if (grown == NULL) {
        return 0;
    }

    memcpy(grown + registry->response_len, data, one * len);
    registry->response = grown;
    registry->response_len = total;
    return len;
}

/* libcurl follows no redirect by default. The empty proxy overrides that of the environment, and
 * QUICK_EXIT lets a call end without waiting for a name server. */
static bool options_set(struct fwd_registry *registry, const char *body)
{
    const struct fwd_registry_conf *conf = registry->conf;

    if (conf->ca_file != NULL && !(SET(CAINFO, conf->ca_file) && SET(CAPATH, NULL))) {
        return false;
    }
    return SET(PROXY, "") && SET(NOSIGNAL, 1L) && SET(QUICK_EXIT, 1L) && SET(PATH_AS_IS, 1L) &&
           SET(SSLVERSION, (long)CURL_SSLVERSION_TLSv1_2) && SET(USERPWD, conf->credentials) &&
           SET(CONNECTTIMEOUT, (long)SILENCE_S) && SET(LOW_SPEED_LIMIT, 1L) &&
           SET(LOW_SPEED_TIME, (long)SILENCE_S) && SET(HTTPHEADER, registry->headers) &&
           (body == NULL || SET(COPYPOSTFIELDS, body)) && SET(WRITEFUNCTION, response_put) &&
           SET(WRITEDATA, registry) && SET(ERRORBUFFER, registry->reason);
}

static bool request_begin(struct fwd_registry *registry)
{
    const char *base = registry->conf->url;
    int base_len = (int)strlen(base) - (base[strlen(base) - 1] == '/');
    char *url;

    registry->response_len = 0;
    const char *tail = ++registry->request_count == REGISTRATION ? "/versions" : "";
    if (asprintf(&url, "%.*s/%s/%s%s", base_len, base,
                 registry->asks_subjects ? "schemas/ids" : "subjects", registry->subject,
                 registry->asks_subjects ? "/subjects?deleted=true" : tail) < 0) {
        return false;
    }

    bool has_url = SET(URL, url);
    free(url);
    return has_url && curl_multi_add_handle(registry->multi, registry->curl) == CURLM_OK;
}

int fwd_registry_begin(struct fwd_registry *registry, const char *subject, const json_t *schema,
                       struct sti_err *err)
{
    char *body = json_dumps(schema, JSON_COMPACT);

    registry->asks_subjects = schema == NULL;
    registry->curl = curl_easy_init();
    registry->multi = curl_multi_init();
    registry->subject = curl_easy_escape(registry->curl, subject, 0);
    registry->headers =
        curl_slist_append(NULL, "Content-Type: application/vnd.schemaregistry.v1+json");

    bool has_begun = (body != NULL || schema == NULL) && registry->curl != NULL &&
                     registry->multi != NULL && registry->subject != NULL &&
                     registry->headers != NULL && options_set(registry, body) &&
                     request_begin(registry);
    free(body);
    if (!has_begun) {
        fwd_registry_cancel(registry);
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot prepare a request");
    }
    return STI_OK;
}

/* Take a response. @return as fwd_registry_poll; STI_E_WOULD_BLOCK: another request must follow */
static int response_take(struct fwd_registry *registry, json_t **answer, struct sti_err *err)
{
    long status = 0;

    (void)curl_easy_getinfo(registry->curl, CURLINFO_RESPONSE_CODE, &status);
    if ((status == 404 && !registry->asks_subjects && registry->request_count == FIRST_LOOKUP) ||
        (status == 200 && registry->request_count == REGISTRATION)) {
        return STI_E_WOULD_BLOCK;
    }

    json_t *json = json_loadb(registry->response, registry->response_len, 0, NULL);
    const char *message = json_string_value(json_object_get(json, "message"));
    json_int_t its_id = json_integer_value(json_object_get(json, "id"));
    json_int_t its_version = json_integer_value(json_object_get(json, "version"));
    int rc = STI_OK;

    if (registry->asks_subjects && status == 200 && json_is_array(json)) {
        *answer = json_incref(json);
    } else if (registry->asks_subjects &&
               json_integer_value(json_object_get(json, "error_code")) == SCHEMA_NOT_FOUND) {
        *answer = json_array();
    } else if (!registry->asks_subjects && status == 200 && its_id > 0 && its_id <= INT32_MAX &&
               its_version > 0 && its_version <= INT32_MAX) {
        *answer = json_pack("{s:I,s:I,s:O*}", "id", its_id, "version", its_version, "guid",
                            json_object_get(json, "guid"));
    } else {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "HTTP %ld: %.235s", status,
                         message != NULL ? message : "this is not the response of a registry");
    }
    json_decref(json);
    return rc;
}

int fwd_registry_poll(struct fwd_registry *registry, json_t **answer, struct sti_err *err)
{
    int count, rc;

    CURLMcode failure = curl_multi_perform(registry->multi, &count);
    const CURLMsg *message = curl_multi_info_read(registry->multi, &count);
    if (failure != CURLM_OK) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "%s", curl_multi_strerror(failure));
    } else if (message == NULL) {
        return STI_E_WOULD_BLOCK;
    } else if (message->data.result != CURLE_OK) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "%.200s",
                         registry->reason[0] != '\0' ? registry->reason
                                                     : curl_easy_strerror(message->data.result));
    } else {
        rc = response_take(registry, answer, err);
    }

    (void)curl_multi_remove_handle(registry->multi, registry->curl);
    if (rc == STI_E_WOULD_BLOCK && !request_begin(registry)) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "cannot prepare a request");
    }
    if (rc != STI_E_WOULD_BLOCK) {
        fwd_registry_cancel(registry);
    }
    return rc;
}

void fwd_registry_cancel(struct fwd_registry *registry)
{
    curl_easy_cleanup(registry->curl); /* it leaves its multi handle */
    (void)curl_multi_cleanup(registry->multi);
    curl_slist_free_all(registry->headers);
    curl_free(registry->subject);
    free(registry->response);
    *registry = (struct fwd_registry){.conf = registry->conf};
}
