/* address.c -- checks the options that name the store. */
#include "address.h"

#include <arpa/inet.h>
#include <curl/curl.h>
#include <errno.h>
#include <openssl/err.h>
#include <openssl/x509.h>

#include "lib/base/xalloc.h"
#include "streamit/objects.h"

/* True if the text can stand in a URL and in a signature without escapes. */
static bool is_name(const char *text)
{
    return sti_objects_key_ok(text, false) && strchr(text, '/') == NULL;
}

/* Check the endpoint. @param host  its host; the caller frees it with curl_free */
static int parse_endpoint(const char *endpoint, char **host, struct sti_err *err)
{
    if (strchr(endpoint, '@') != NULL) { /* do not print a password */
        return sti_err_set(err, STI_E_CONFIG,
                           "endpoint: it must not contain a user; use credentials_file");
    }

    size_t scheme_len = 0;
    if (strncmp(endpoint, "https://", 8) == 0) {
        scheme_len = 8;
    } else if (strncmp(endpoint, "http://", 7) == 0) {
        scheme_len = 7;
    }

    const char *rest = endpoint + scheme_len + strcspn(endpoint + scheme_len, "/?#");
    bool is_origin = scheme_len > 0 && (*rest == '\0' || strcmp(rest, "/") == 0);

    CURLU *url = xcheck(curl_url());
    bool is_valid = false;
    if (is_origin && curl_url_set(url, CURLUPART_URL, endpoint, 0) == CURLUE_OK) {
        is_valid = curl_url_get(url, CURLUPART_HOST, host, 0) == CURLUE_OK;
    }
    curl_url_cleanup(url);

    /* The message leaves out a query, which may contain a secret. */
    if (!is_valid) {
        return sti_err_set(err, STI_E_CONFIG,
                           "endpoint: expected https://HOST[:PORT] or http://HOST[:PORT], "
                           "without the bucket, found \"%.*s\"",
                           (int)strcspn(endpoint, "?"), endpoint);
    }
    return STI_OK;
}

static int set_bucket_url(struct s3_address *address, const struct s3_conf *conf,
                          struct sti_err *err)
{
    struct in_addr ip;
    char *host = NULL;
    int rc = parse_endpoint(conf->endpoint, &host, err);

    if (host == NULL) {
        return rc;
    }

    bool is_ip = host[0] == '[' || inet_pton(AF_INET, host, &ip) == 1;
    curl_free(host);
    const char *authority = strchr(conf->endpoint, '/') + 2;
    int scheme_len = (int)(authority - conf->endpoint), len = (int)strcspn(authority, "/");

    if (conf->path_style) {
        (void)snprintf(address->bucket_url, sizeof address->bucket_url, "%.*s/%s", scheme_len + len,
                       conf->endpoint, conf->bucket);
    } else if (is_ip) {
        return sti_err_set(err, STI_E_CONFIG,
                           "path_style: it must be true if the endpoint is an IP address");
    } else {
        (void)snprintf(address->bucket_url, sizeof address->bucket_url, "%.*s%s.%.*s", scheme_len,
                       conf->endpoint, conf->bucket, len, authority);
    }

    return STI_OK;
}

static int check_ca(const struct s3_conf *conf, struct sti_err *err)
{
    if (strncmp(conf->endpoint, "https:", 6) != 0) {
        return sti_err_set(err, STI_E_CONFIG, "tls_ca: it needs an endpoint with https://");
    }

    X509_STORE *store = X509_STORE_new();
    errno = 0;
    bool is_loaded = store != NULL && X509_STORE_load_file(store, conf->tls_ca) == 1;
    int error = errno;
    X509_STORE_free(store);
    ERR_clear_error();

    if (!is_loaded) {
        return sti_err_set(err, STI_E_CONFIG, "tls_ca: %s: %s", conf->tls_ca,
                           error != 0 ? strerror(error) : "it has no certificate in PEM");
    }
    return STI_OK;
}

int s3_address_init(struct s3_address *address, const struct s3_conf *conf, struct sti_err *err)
{
    const char *prefix = conf->prefix == NULL ? "" : conf->prefix;
    bool is_folder = sti_objects_key_ok(prefix, true);

    if (!is_name(conf->bucket) || !is_name(conf->region)) {
        bool is_region = is_name(conf->bucket);
        return sti_err_set(
            err, STI_E_CONFIG, "%s: expected letters, digits, \".\", \"_\" and \"-\", found \"%s\"",
            is_region ? "region" : "bucket", is_region ? conf->region : conf->bucket);
    }

    if (!is_folder && !sti_objects_key_ok(prefix, false)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "prefix: expected names of letters, digits, \".\", \"_\" and \"-\" with "
                           "\"/\" between them, found \"%s\"",
                           prefix);
    }

    int rc = set_bucket_url(address, conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    (void)snprintf(address->prefix, sizeof address->prefix, "%s%s", prefix, is_folder ? "" : "/");
    int len = snprintf(address->location, sizeof address->location, "%s/%s", address->bucket_url,
                       address->prefix);
    address->location[len - 1] = '\0'; /* the slash */
    (void)snprintf(address->signing, sizeof address->signing, "aws:amz:%s:s3", conf->region);
    return conf->tls_ca == NULL ? STI_OK : check_ca(conf, err);
}
