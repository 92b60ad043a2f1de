/* target.c -- see target.h. No message here quotes an option, because most of them are secret. */
#include "target.h"

#include <inttypes.h>
#include <openssl/core_names.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <stdcountof.h>
#include <strings.h>

#include "streamit/alloc.h"
#include "streamit/base64.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

#define KEY_PREFIX "whsec_"
#define SPACES     " \t\r\n"
#define NAME_CHARACTERS                                                                            \
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789!#$%&'*+-.^_`|~"

enum { KEY_BYTES_MIN = 24, KEY_BYTES_MAX = 64, DIGEST_LEN = 32, SHORT_RUN = 5, LONG_RUN = 12 };

static void list_add(struct curl_slist **list, const char *text, size_t len)
{
    char *copy = sti_xcheck(strndup(text, len));
    *list = sti_xcheck(curl_slist_append(*list, copy));
    free(copy);
}

/* Hide a text, and each piece between `separators`. Of NAME=VALUE, only the value is a piece. */
static void secret_add(struct hook_target *target, const char *text, size_t len,
                       const char *separators)
{
    list_add(&target->secrets, text, len);
    for (size_t pos = 0, end; pos < len; pos = end + 1) {
        end = MIN(pos + strcspn(text + pos, separators), len);
        const char *equals = memchr(text + pos, '=', end - pos);
        pos = equals != NULL ? (size_t)(equals - text) + 1 : pos;
        if (end - pos >= SHORT_RUN && end - pos < len) {
            list_add(&target->secrets, text + pos, end - pos);
        }
    }
}

/* ---- the URL -------------------------------------------------------------------------------- */

static bool has_part(CURLU *url, CURLUPart part)
{
    char *text = NULL;
    bool is_there = curl_url_get(url, part, &text, 0) == CURLUE_OK;
    curl_free(text);
    return is_there;
}

static void part_hide(struct hook_target *target, CURLU *url, CURLUPart part, unsigned flags)
{
    char *text = NULL;
    if (curl_url_get(url, part, &text, flags) == CURLUE_OK && strcmp(text, "/") != 0) {
        secret_add(target, text, strlen(text), "/&;");
    }
    curl_free(text);
}

static int url_take(struct hook_target *target, const char *text, CURLU *url, struct sti_err *err)
{
    size_t scheme_len = strncmp(text, "https://", 8) == 0 ? 8 : 7;
    size_t host_len = strcspn(text + strnlen(text, scheme_len), "/?");
    if ((scheme_len == 7 && strncmp(text, "http://", 7) != 0) || host_len == 0) {
        return sti_err_set(err, STI_E_CONFIG, "url: expected http:// or https://, and a host");
    }

    if (memchr(text + scheme_len, '@', host_len) != NULL || strchr(text, '#') != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "url: a user and password belong in the option credentials, and a # "
                           "must be written as %%23");
    }

    CURLUcode code = curl_url_set(url, CURLUPART_URL, text, 0);
    if (code != CURLUE_OK || !has_part(url, CURLUPART_HOST)) {
        return sti_err_set(err, STI_E_CONFIG, "url: %s. Write a space as %%20",
                           curl_url_strerror(code));
    }

    (void)snprintf(target->address, sizeof target->address, "%.*s", (int)(scheme_len + host_len),
                   text);
    part_hide(target, url, CURLUPART_PATH, 0);
    part_hide(target, url, CURLUPART_PATH, CURLU_URLDECODE);
    part_hide(target, url, CURLUPART_QUERY, 0);
    part_hide(target, url, CURLUPART_QUERY, CURLU_URLDECODE);
    return STI_OK;
}

static int ca_file_check(const struct hook_conf *conf, struct sti_err *err)
{
    if (strncmp(conf->url, "https://", 8) != 0) {
        return sti_err_set(err, STI_E_CONFIG, "ca_file: it needs https:// in the option url");
    }

    BIO *file = BIO_new_file(conf->ca_file, "r");
    X509 *certificate = file == NULL ? NULL : PEM_read_bio_X509_AUX(file, NULL, NULL, (char[]){""});
    bool is_valid = certificate != NULL;
    X509_free(certificate);
    BIO_free(file);
    ERR_clear_error();

    return is_valid ? STI_OK
                    : sti_err_set(err, STI_E_CONFIG,
                                  "ca_file: %.150s is not a readable file with PEM certificates",
                                  conf->ca_file);
}

/* ---- headers -------------------------------------------------------------------------------- */

bool hook_is_header_value(const void *text, size_t len)
{
    const uint8_t *bytes = text;

    for (size_t i = 0; i < len; i++) {
        if (bytes[i] < ' ' || bytes[i] > '~') {
            return false;
        }
    }
    return len > 0 && bytes[0] != ' ';
}

bool hook_target_has_header(const struct hook_target *target, const char *name, size_t len)
{
    for (const struct curl_slist *line = target->headers; line != NULL; line = line->next) {
        if (strncasecmp(line->data, name, len) == 0 && line->data[len] == ':') {
            return true;
        }
    }
    return false;
}

bool hook_is_named(const char *name, size_t len, const char *wanted)
{
    return len == strlen(wanted) && strncasecmp(name, wanted, len) == 0;
}

/* True if only the forwarder sets a header. */
static bool is_reserved(const char *name, size_t len)
{
    static const char *const names[] = {"content-length", "transfer-encoding", "content-encoding",
                                        "content-type",   "connection",        "upgrade",
                                        "expect"};

    for (size_t i = 0; i < countof(names); i++) {
        if (hook_is_named(name, len, names[i])) {
            return true;
        }
    }
    return strncasecmp(name, "webhook-", strlen("webhook-")) == 0 ||
           strncasecmp(name, "streamit-", strlen("streamit-")) == 0;
}

/* @return why a line of the option `headers` is refused, or NULL */
static const char *header_take(struct hook_target *target, const char *line, size_t len)
{
    size_t name_len = strspn(line, NAME_CHARACTERS);
    if (name_len == 0 || line[name_len] != ':') {
        return "is not NAME: VALUE";
    }

    size_t value_pos = MIN(name_len + 1 + strspn(line + name_len + 1, " \t"), len);
    if (!hook_is_header_value(line + value_pos, len - value_pos)) {
        return "needs a value of printable ASCII characters";
    }

    if (hook_is_named(line, name_len, "content-type")) {
        return "belongs in the option content_type";
    }
    if (is_reserved(line, name_len)) {
        return "has a header that only the forwarder sets";
    }

    list_add(&target->headers, line, len);
    secret_add(target, line + value_pos, len - value_pos, " ,;");
    return NULL;
}

static int headers_take(struct hook_target *target, const char *text, struct sti_err *err)
{
    for (unsigned number = 1; *text != '\0'; number++) {
        const char *line = text + strspn(text, " \t");
        size_t len = strcspn(line, "\n");
        text = line + len + (line[len] == '\n');

        const char *mistake = sti_text_trim(&line, &len);
        if (mistake == NULL && len > 0) {
            mistake = header_take(target, line, len);
        }
        if (mistake != NULL) {
            return sti_err_set(err, STI_E_CONFIG, "headers: line %u %s", number, mistake);
        }
    }
    return STI_OK;
}

static int credentials_take(struct hook_target *target, const char *text, struct sti_err *err)
{
    static const char prefix[] = "Authorization: Basic ";
    const char *colon = strchr(text, ':');

    if (colon == NULL || strpbrk(text, "\r\n") != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "credentials: expected USER:PASSWORD. A token belongs in the option "
                           "headers, as \"Authorization: Bearer TOKEN\"");
    }
    if (hook_target_has_header(target, prefix, strlen("Authorization"))) {
        return sti_err_set(err, STI_E_CONFIG,
                           "credentials: the option headers has an Authorization too; remove one");
    }

    char *line = sti_xmalloc(sizeof prefix + STI_BASE64_LEN(strlen(text)));
    char *encoded = stpcpy(line, prefix);
    size_t len = sti_base64_encode(encoded, text, strlen(text), true);
    list_add(&target->headers, line, strlen(prefix) + len);
    list_add(&target->secrets, encoded, len);
    list_add(&target->secrets, text, strlen(text));
    list_add(&target->secrets, colon + 1, strlen(colon + 1));
    free(line);
    return STI_OK;
}

/* @return why a producer may not set a header, or NULL */
static const char *record_header_check(const struct hook_target *target, const char *name)
{
    size_t len = strlen(name);

    if (len == 0 || strspn(name, NAME_CHARACTERS) != len) {
        return "is not the name of an HTTP header";
    }
    if (is_reserved(name, len) || hook_is_named(name, len, "host")) {
        return "is a header that only the forwarder sets";
    }
    if (hook_target_has_header(target, name, len)) {
        return "is set by the option headers or credentials too; remove one";
    }
    return NULL;
}

/* ---- signatures ----------------------------------------------------------------------------- */

static int key_take(struct hook_target *target, const char *text, size_t len, struct sti_err *err)
{
    const size_t prefix_len = strlen(KEY_PREFIX);
    uint8_t key[STI_BASE64_LEN(KEY_BYTES_MAX)];
    size_t key_len = 0;

    bool has_form = strncmp(text, KEY_PREFIX, prefix_len) == 0 && len - prefix_len <= sizeof key;
    if (!has_form || !sti_base64_decode(key, &key_len, text + prefix_len, len - prefix_len) ||
        key_len < KEY_BYTES_MIN || key_len > KEY_BYTES_MAX) {
        return sti_err_set(err, STI_E_CONFIG,
                           "secret: expected " KEY_PREFIX " and 24 to 64 bytes in Base64. To make "
                           "one, run: echo " KEY_PREFIX "$(openssl rand -base64 32)");
    }
    if (target->key_count == HOOK_KEYS_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "secret: it has more than %d keys", HOOK_KEYS_MAX);
    }

    char digest[] = "SHA256";
    const OSSL_PARAM params[] = {OSSL_PARAM_construct_utf8_string(OSSL_MAC_PARAM_DIGEST, digest, 0),
                                 OSSL_PARAM_construct_end()};
    EVP_MAC *hmac = EVP_MAC_fetch(NULL, "HMAC", NULL);
    EVP_MAC_CTX *ctx = target->keys[target->key_count++] =
        hmac == NULL ? NULL : EVP_MAC_CTX_new(hmac);
    EVP_MAC_free(hmac);

    list_add(&target->secrets, text + prefix_len, len - prefix_len);
    if (ctx == NULL || EVP_MAC_init(ctx, key, key_len, params) != 1) {
        return sti_err_set(err, STI_E_CONFIG, "secret: OpenSSL does not provide HMAC-SHA256");
    }
    return STI_OK;
}

static int keys_take(struct hook_target *target, const char *text, struct sti_err *err)
{
    int rc;

    text += strspn(text, SPACES);
    do {
        size_t len = strcspn(text, SPACES);
        rc = key_take(target, text, len, err);
        text += len + strspn(text + len, SPACES);
    } while (rc == STI_OK && *text != '\0');
    return rc;
}

bool hook_target_sign(const struct hook_target *target, const char *id, int64_t timestamp_s,
                      const void *body, size_t len, char out[HOOK_SIGNATURE_SIZE])
{
    char middle[24];
    int middle_len = snprintf(middle, sizeof middle, ".%" PRId64 ".", timestamp_s);
    char *at = stpcpy(out, "webhook-signature:");

    for (size_t i = 0; i < target->key_count; i++) {
        EVP_MAC_CTX *ctx = EVP_MAC_CTX_dup(target->keys[i]);
        uint8_t digest[DIGEST_LEN];
        size_t digest_len;

        bool is_signed = ctx != NULL && EVP_MAC_update(ctx, (const uint8_t *)id, strlen(id)) == 1 &&
                         EVP_MAC_update(ctx, (const uint8_t *)middle, (size_t)middle_len) == 1 &&
                         EVP_MAC_update(ctx, body, len) == 1 &&
                         EVP_MAC_final(ctx, digest, &digest_len, sizeof digest) == 1;
        EVP_MAC_CTX_free(ctx);
        if (!is_signed) {
            return false;
        }

        at = stpcpy(at, " v1,");
        at += sti_base64_encode(at, digest, sizeof digest, true);
    }
    *at = '\0';
    return true;
}

/* ---- the whole target ----------------------------------------------------------------------- */

int hook_target_init(struct hook_target *target, const struct hook_conf *conf, struct sti_err *err)
{
    /* Otherwise libcurl waits for "100 Continue" before a large body. */
    list_add(&target->headers, "Expect:", strlen("Expect:"));

    CURLU *url = sti_xcheck(curl_url());
    int rc = url_take(target, conf->url, url, err);
    curl_url_cleanup(url);

    if (rc == STI_OK && conf->ca_file != NULL) {
        rc = ca_file_check(conf, err);
    }
    if (rc == STI_OK && conf->headers != NULL) {
        rc = headers_take(target, conf->headers, err);
    }
    if (rc == STI_OK && conf->credentials != NULL) {
        rc = credentials_take(target, conf->credentials, err);
    }
    if (rc == STI_OK && conf->secret != NULL) {
        rc = keys_take(target, conf->secret, err);
    }

    for (size_t i = 0; rc == STI_OK && i < conf->record_headers.count; i++) {
        const char *mistake = record_header_check(target, conf->record_headers.items[i]);
        if (mistake != NULL) {
            rc = sti_err_set(err, STI_E_CONFIG, "record_headers: item %zu %s", i + 1, mistake);
        }
    }
    return rc;
}

void hook_target_fini(struct hook_target *target)
{
    for (size_t i = 0; i < target->key_count; i++) {
        EVP_MAC_CTX_free(target->keys[i]);
    }
    curl_slist_free_all(target->headers);
    curl_slist_free_all(target->secrets);
}

/* The length of the longest start of `text` that occurs in `secret`, if it gives that away; or 0. */
static size_t hidden_len_of(const char *secret, const char *text, size_t len)
{
    size_t secret_len = strlen(secret), run = 0, space_count = 0;
    bool has_digit = false;

    while (run < len && memmem(secret, secret_len, text, run + 1) != NULL) {
        space_count += text[run] == ' ';
        has_digit |= text[run] >= '0' && text[run] <= '9';
        run++;
    }

    bool is_cut_off = run == len && memcmp(secret, text, run) == 0;
    bool is_telling =
        run - space_count >= LONG_RUN || (run >= SHORT_RUN && (has_digit || is_cut_off));
    return is_telling || run == secret_len ? run : 0;
}

void hook_target_quote(const struct hook_target *target, const char *text, size_t len, char *out)
{
    for (size_t i = 0; i < len; i++) {
        out[i] = (char)(text[i] >= ' ' && text[i] <= '~' ? text[i] : ' ');
    }

    for (const struct curl_slist *secret = target->secrets; secret != NULL; secret = secret->next) {
        for (size_t i = 0; i < len; i++) {
            memset(out + i, '*', hidden_len_of(secret->data, text + i, len - i));
        }
    }

    while (len > 0 && out[len - 1] == ' ') {
        len--;
    }
    out[len] = '\0';
}
