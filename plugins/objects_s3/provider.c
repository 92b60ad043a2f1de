/* provider.c -- the addresses, requests and responses of the endpoints for temporary credentials.
 *
 *     web_identity  POST /  AssumeRoleWithWebIdentity, not signed      XML
 *     container     GET  the URL, with the token as Authorization      JSON
 *     instance      PUT  /latest/api/token                             a token for the next two
 *                   GET  ROLES_PATH                                    the name of the role
 *                   GET  ROLES_PATH and that name                      JSON
 *
 * A response is not trusted, and any part of it can be a secret. So no message contains its text.
 */
#include "provider.h"

#include <arpa/inet.h>
#include <jansson.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <strings.h>
#include <time.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

#define ROLES_PATH "/latest/meta-data/iam/security-credentials/"
#define ROLE_CHARS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+=,.@_-"

enum { REQUEST_MS_MAX = 10000, ROLE_LEN_MAX = 128 };

/* ---- the address ---------------------------------------------------------------------------- */

/* True for loopback, and for the ranges of AWS's endpoints, which no router forwards. */
static bool is_local(const char *host)
{
    uint8_t ip[4];
    if (inet_pton(AF_INET, host, ip) == 1) {
        return ip[0] == 127 || (ip[0] == 169 && ip[1] == 254);
    }

    return strcmp(host, "localhost") == 0 || strcmp(host, "[::1]") == 0 ||
           strncmp(host, "[fd00:ec2::", 11) == 0;
}

/* Set the URL: `credentials_endpoint`, else the variable, else `fallback`; then `path`.
 * @param variable  may be NULL */
static int set_url(struct s3_provider *provider, const char *variable, const char *fallback,
                   const char *path, struct sti_err *err)
{
    const char *base = provider->conf->credentials_endpoint, *setting = "credentials_endpoint";
    if (base == NULL && variable != NULL) {
        base = s3_variable(variable, NULL);
        setting = variable;
    }

    if (base == NULL) {
        base = fallback;
    }

    /* Avoid a double slash. For an instance, each request appends a path of its own. */
    int len = (int)strlen(base);
    bool slash_follows = path[0] == '/' || provider->conf->credentials == S3_INSTANCE;
    if (base[len - 1] == '/' && slash_follows) {
        len--;
    }

    CURLU *url = xcheck(curl_url());
    char *host = NULL;
    char *port = NULL;
    bool is_valid = false;

    bool is_tls = strncmp(base, "https://", 8) == 0;
    if (!is_tls && strncmp(base, "http://", 7) != 0) {
        goto done;
    }
    if (snprintf(provider->url, sizeof provider->url, "%.*s%s", len, base, path) >= S3_URL_BYTES) {
        goto done;
    }

    if (curl_url_set(url, CURLUPART_URL, provider->url, 0) != CURLUE_OK) {
        goto done;
    }
    if (curl_url_get(url, CURLUPART_HOST, &host, 0) != CURLUE_OK ||
        curl_url_get(url, CURLUPART_PORT, &port, CURLU_DEFAULT_PORT) != CURLUE_OK) {
        goto done;
    }

    /* Credentials must not cross a network in plain text. */
    is_valid = is_tls || is_local(host);
    if (is_valid) {
        (void)snprintf(provider->name, sizeof provider->name, "%.90s:%s", host, port);
    }

done:
    curl_free(host);
    curl_free(port);
    curl_url_cleanup(url);

    if (!is_valid) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: expected a URL with https://, or with http:// and a "
                           "loopback or link-local address",
                           setting);
    }
    return STI_OK;
}

static int init_web_identity(struct s3_provider *provider, struct sti_err *err)
{
    const char *region = provider->conf->region;
    char sts[S3_NAME_MAX + 40];

    provider->role_arn = s3_variable("AWS_ROLE_ARN", NULL);
    provider->session_name = s3_variable("AWS_ROLE_SESSION_NAME", "streamit");

    if (provider->role_arn == NULL || s3_variable("AWS_WEB_IDENTITY_TOKEN_FILE", NULL) == NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "credentials: \"web_identity\" needs the variables AWS_ROLE_ARN and "
                           "AWS_WEB_IDENTITY_TOKEN_FILE");
    }

    (void)snprintf(sts, sizeof sts, "https://sts.%s.amazonaws.com%s", region,
                   strncmp(region, "cn-", 3) == 0 ? ".cn" : "");
    return set_url(provider, "AWS_ENDPOINT_URL_STS", sts, "", err);
}

static int init_container(struct s3_provider *provider, struct sti_err *err)
{
    static const char relative[] = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
                      full[] = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    const char *path = s3_variable(relative, "");
    bool is_relative = path[0] != '\0';

    if (is_relative && path[0] != '/') { /* it could change the host */
        return sti_err_set(err, STI_E_CONFIG, "%s: it must begin with /", relative);
    }
    if (!is_relative && s3_variable(full, provider->conf->credentials_endpoint) == NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "credentials: \"container\" needs the variable %s or %s", relative,
                           full);
    }
    return set_url(provider, is_relative ? NULL : full, "http://169.254.170.2", path, err);
}

static int init_instance(struct s3_provider *provider, struct sti_err *err)
{
    if (strcasecmp(s3_variable("AWS_EC2_METADATA_DISABLED", ""), "true") == 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "credentials: AWS_EC2_METADATA_DISABLED forbids \"instance\"");
    }

    return set_url(provider, "AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://169.254.169.254", "",
                   err);
}

/* ---- the token ------------------------------------------------------------------------------ */

/* Copy a token without the newline at its end. @return false if it cannot stand in a header */
static bool set_token(struct s3_fetch *fetch, const char *text, size_t len)
{
    while (len > 0 && (text[len - 1] == '\n' || text[len - 1] == '\r')) {
        len--;
    }

    bool is_valid = len > 0 && len < sizeof fetch->token;
    for (size_t i = 0; is_valid && i < len; i++) {
        is_valid = text[i] >= ' ' && text[i] <= '~';
    }

    if (is_valid) {
        *(char *)mempcpy(fetch->token, text, len) = '\0';
    }
    return is_valid;
}

/* Kubernetes replaces the file regularly, so each fetch reads it. */
static int read_token(struct s3_provider *provider, struct sti_err *err)
{
    if (provider->conf->credentials == S3_INSTANCE) {
        return STI_OK;
    }

    const char *variable = provider->conf->credentials == S3_WEB_IDENTITY
                               ? "AWS_WEB_IDENTITY_TOKEN_FILE"
                               : "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
    const char *path = s3_variable(variable, NULL);
    bool is_valid;

    if (path != NULL) {
        size_t len;
        char *text = s3_secret_read(path, &len, err);
        if (text == NULL) { /* without the path, which may be the token itself by mistake */
            return sti_err_wrap(err, STI_E_CONFIG, "%s", variable);
        }
        is_valid = set_token(&provider->fetch, text, len);
        s3_secret_free(text, len);
    } else {
        variable = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
        const char *text = s3_variable(variable, NULL);
        is_valid = text == NULL || set_token(&provider->fetch, text, strlen(text));
    }

    if (!is_valid) {
        return sti_err_set(err, STI_E_CONFIG, "%s: expected one line of 1 to %zu ASCII characters",
                           variable, sizeof provider->fetch.token - 1);
    }
    return STI_OK;
}

int s3_provider_init(struct s3_provider *provider, const struct s3_conf *conf, struct sti_err *err)
{
    provider->conf = conf;

    int rc;
    if (conf->credentials == S3_WEB_IDENTITY) {
        rc = init_web_identity(provider, err);
    } else if (conf->credentials == S3_CONTAINER) {
        rc = init_container(provider, err);
    } else {
        rc = init_instance(provider, err);
    }

    /* Only to report a bad token file at the start: each fetch reads it again. */
    if (rc == STI_OK) {
        rc = read_token(provider, err);
    }

    explicit_bzero(provider->fetch.token, sizeof provider->fetch.token);
    return rc;
}

/* ---- requests ------------------------------------------------------------------------------- */

#define SET(option, value) (curl_easy_setopt(fetch->curl, CURLOPT_##option, value) == CURLE_OK)

static size_t on_write(char *data, size_t size, size_t count, void *arg)
{
    struct s3_fetch *fetch = arg;
    size_t len = size * count;
    if (len > S3_RESPONSE_BYTES_MAX - fetch->body_len) {
        return 0;
    }

    memcpy(fetch->body + fetch->body_len, data, len);
    fetch->body_len += len;
    return len;
}

static bool set_header(struct s3_fetch *fetch, const char *name, const char *value)
{
    char header[sizeof fetch->token + 64];
    (void)snprintf(header, sizeof header, "%s: %s", name, value);
    fetch->headers = curl_slist_append(NULL, header);
    return fetch->headers != NULL && SET(HTTPHEADER, fetch->headers);
}

static bool set_sts_form(struct s3_provider *provider)
{
    struct s3_fetch *fetch = &provider->fetch;
    char *role = xcheck(curl_easy_escape(fetch->curl, provider->role_arn, 0));
    char *session = xcheck(curl_easy_escape(fetch->curl, provider->session_name, 0));
    char *token = xcheck(curl_easy_escape(fetch->curl, fetch->token, 0));

    char *form;
    if (asprintf(&form,
                 "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=%s"
                 "&RoleSessionName=%s&WebIdentityToken=%s",
                 role, session, token) < 0) {
        xalloc_fail();
    }
    bool is_set = SET(COPYPOSTFIELDS, form);

    s3_secret_free(form, strlen(form));
    curl_free(role);
    curl_free(session);
    curl_free(token);
    return is_set;
}

static bool set_method(struct s3_provider *provider)
{
    struct s3_fetch *fetch = &provider->fetch;
    if (provider->conf->credentials == S3_WEB_IDENTITY) {
        return set_sts_form(provider);
    }
    if (provider->conf->credentials == S3_CONTAINER) {
        return fetch->token[0] == '\0' || set_header(fetch, "Authorization", fetch->token);
    }
    if (fetch->step == S3_ASK_SESSION) {
        return SET(CUSTOMREQUEST, "PUT") && SET(POSTFIELDS, "") &&
               set_header(fetch, "X-aws-ec2-metadata-token-ttl-seconds", "60");
    }
    return set_header(fetch, "X-aws-ec2-metadata-token", fetch->token);
}

static void close_request(struct s3_fetch *fetch, CURLM *multi)
{
    if (fetch->curl != NULL) {
        (void)curl_multi_remove_handle(multi, fetch->curl);
    }

    curl_easy_cleanup(fetch->curl);
    curl_slist_free_all(fetch->headers);
    fetch->headers = NULL;
    fetch->body_len = 0;
}

/* Replace the request by that of the current step. `path` and `role` are appended to the URL. */
static int send_request(struct s3_provider *provider, CURLM *multi, const char *path,
                        const char *role, struct sti_err *err)
{
    struct s3_fetch *fetch = &provider->fetch;
    char url[sizeof provider->url + sizeof ROLES_PATH + ROLE_LEN_MAX];

    (void)snprintf(url, sizeof url, "%s%s%.*s", provider->url, path, ROLE_LEN_MAX, role);
    close_request(fetch, multi);

    fetch->curl = curl_easy_init();
    if (fetch->curl == NULL) {
        goto failed;
    }

    const struct s3_conf *conf = provider->conf;
    if (!https_connection_set(fetch->curl, conf->tls_ca, conf->stall_timeout_ms)) {
        goto failed;
    }

    bool has_options = SET(TIMEOUT_MS, (long)MIN(conf->stall_timeout_ms, REQUEST_MS_MAX)) &&
                       SET(URL, url) && SET(FORBID_REUSE, 1L) && SET(WRITEFUNCTION, on_write) &&
                       SET(WRITEDATA, fetch);
    if (!has_options || !set_method(provider)) {
        goto failed;
    }

    if (curl_multi_add_handle(multi, fetch->curl) != CURLM_OK) {
        goto failed;
    }
    return STI_OK;

failed:
    return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
}

int s3_provider_begin(struct s3_provider *provider, CURLM *multi, struct sti_err *err)
{
    bool is_instance = provider->conf->credentials == S3_INSTANCE;

    provider->fetch.step = is_instance ? S3_ASK_SESSION : S3_ASK_CREDENTIALS;
    int rc = read_token(provider, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The metadata service of an instance (IMDSv2) wants a session token first. */
    return send_request(provider, multi, is_instance ? "/latest/api/token" : "", "", err);
}

void s3_provider_end(struct s3_provider *provider, CURLM *multi)
{
    close_request(&provider->fetch, multi);
    explicit_bzero(&provider->fetch, sizeof provider->fetch);
}

/* ---- responses ------------------------------------------------------------------------------ */

/* Parse a time of RFC 3339. @return what is wrong with it, or NULL */
static const char *parse_expiration(const char *text, int64_t *out_ms)
{
    struct tm parts = {0};
    const char *at = strptime(text, "%Y-%m-%dT%H:%M:%S", &parts);

    at = at == NULL ? NULL : strptime(at + strspn(at, ".0123456789"), "%z", &parts);
    if (at == NULL || *at != '\0') {
        return "Expiration is not a time";
    }

    long zone_s = parts.tm_gmtoff; /* timegm clears it */
    *out_ms = ((int64_t)timegm(&parts) - zone_s) * 1000;
    return NULL;
}

static const char *take_field(void *arg, const char *name, const char *text)
{
    struct s3_fetch *fetch = arg;
    struct s3_credentials *out = &fetch->credentials;

    if (strcmp(name, "AccessKeyId") == 0) {
        return s3_value_copy(out->key, sizeof out->key, text);
    }
    if (strcmp(name, "SecretAccessKey") == 0) {
        return s3_value_copy(out->secret, sizeof out->secret, text);
    }
    if (strcmp(name, "Token") == 0 || strcmp(name, "SessionToken") == 0) {
        return s3_value_copy(out->token, sizeof out->token, text);
    }
    return strcmp(name, "Expiration") == 0 ? parse_expiration(text, &fetch->expires_ms) : NULL;
}

static const char *parse_json(struct s3_fetch *fetch)
{
    json_t *root = json_loadb(fetch->body, fetch->body_len, 0, NULL);
    const char *flaw = json_is_object(root) ? NULL : "it is not a JSON object";
    for (void *at = json_object_iter(root); flaw == NULL && at != NULL;
         at = json_object_iter_next(root, at)) {
        const json_t *value = json_object_iter_value(at);
        if (!json_is_null(value)) {
            flaw = take_field(fetch, json_object_iter_key(at),
                              json_is_string(value) ? json_string_value(value) : "");
        }
    }

    json_decref(root);
    return flaw;
}

/* Check the body of the current step, and keep its values. @return what is wrong, or NULL */
static const char *parse_response(struct s3_provider *provider)
{
    struct s3_fetch *fetch = &provider->fetch;
    if (fetch->step == S3_ASK_SESSION) {
        return set_token(fetch, fetch->body, fetch->body_len) ? NULL : "it is not a token";
    }

    if (fetch->step == S3_ASK_ROLE) {
        fetch->body[fetch->body_len] = '\0';
        size_t len = strcspn(fetch->body, "\r\n");
        fetch->body[len] = '\0';
        bool is_name = len <= ROLE_LEN_MAX && strspn(fetch->body, ROLE_CHARS) == len &&
                       strspn(fetch->body, ".") < len;
        return is_name ? NULL : "it is not the name of a role";
    }

    fetch->expires_ms = INT64_MAX;
    const char *flaw;
    if (provider->conf->credentials == S3_WEB_IDENTITY) {
        flaw = s3_xml_fields(fetch->body, fetch->body_len, "AssumeRoleWithWebIdentityResponse",
                             take_field, fetch);
    } else {
        flaw = parse_json(fetch);
    }
    bool has_key = fetch->credentials.key[0] != '\0' && fetch->credentials.secret[0] != '\0';
    return flaw != NULL || has_key ? flaw : "AccessKeyId or SecretAccessKey is missing";
}

static const char *take_sts_error(void *advice, const char *name, const char *text)
{
    static const char *const advice_by_code[][2] = {
        {"AccessDenied", "access denied; check AWS_ROLE_ARN and the trust policy of the role"},
        {"ExpiredToken", "the web identity token has expired"},
        {"InvalidIdentityToken", "the token is not valid; check the OIDC provider in IAM"},
        {"IDP", "the identity provider is down, or has rejected the token"},
        {"ValidationError", "AWS_ROLE_ARN or AWS_ROLE_SESSION_NAME is not valid"}};

    for (size_t i = 0; i < countof(advice_by_code); i++) {
        if (strcmp(name, "Code") == 0 &&
            strncmp(text, advice_by_code[i][0], strlen(advice_by_code[i][0])) == 0) {
            *(const char **)advice = advice_by_code[i][1];
        }
    }
    return NULL;
}

static int check_transfer(const struct s3_fetch *fetch, CURLcode code, struct sti_err *err)
{
    long status = 0;

    (void)curl_easy_getinfo(fetch->curl, CURLINFO_RESPONSE_CODE, &status);
    if (code == CURLE_WRITE_ERROR) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the response is larger than %d bytes",
                           S3_RESPONSE_BYTES_MAX);
    }

    if (code != CURLE_OK) {
        bool is_lost = code == CURLE_OPERATION_TIMEDOUT && fetch->step == S3_ASK_SESSION;
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s%s", curl_easy_strerror(code),
                           is_lost ? "; a container needs a metadata hop limit of 2" : "");
    }

    if (status == 200) {
        return STI_OK;
    }

    const char *advice = status == 404 && fetch->step == S3_ASK_ROLE
                             ? "the instance has no IAM role"
                             : "the endpoint refused the request";
    (void)s3_xml_fields(fetch->body, fetch->body_len, "ErrorResponse", take_sts_error,
                        (void *)&advice);
    return sti_err_set(err, STI_E_UNAVAILABLE, "%s (HTTP %ld)", advice, status);
}

int s3_provider_next(struct s3_provider *provider, CURLM *multi, CURLcode code, struct sti_err *err)
{
    struct s3_fetch *fetch = &provider->fetch;
    int rc = check_transfer(fetch, code, err);
    if (rc != STI_OK) {
        return rc;
    }

    const char *flaw = parse_response(provider);
    if (flaw != NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the response is not valid: %s", flaw);
    }

    if (fetch->step == S3_ASK_CREDENTIALS) {
        fetch->is_complete = true;
        return STI_OK;
    }

    const char *role = fetch->step == S3_ASK_ROLE ? fetch->body : "";
    fetch->step++;
    return send_request(provider, multi, ROLES_PATH, role, err);
}
