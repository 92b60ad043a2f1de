/* target.h -- the receiver as the options describe it: its URL, headers and secrets. */
#ifndef STREAMIT_FORWARDER_HTTP_TARGET_H
#define STREAMIT_FORWARDER_HTTP_TARGET_H

#include <curl/curl.h>
#include <openssl/evp.h>

#include "streamit/plugin.h"

enum hook_batch { HOOK_BATCH_NONE, HOOK_BATCH_LINES, HOOK_BATCH_ARRAY };

struct hook_conf {
    const char *url, *topics, *filter, *content_type, *dead_letter_topic, *failure_text;
    const char *secret, *credentials, *headers, *ca_file;
    struct sti_option_strings record_headers, success_statuses;
    int32_t batch; /* enum hook_batch */
    bool decodes, forwards_copies;
    int64_t batch_bytes_max, batch_wait_ms, dead_letters_max, timeout_ms, requests_max;
};

enum {
    HOOK_ADDRESS_SIZE = 160,
    HOOK_KEYS_MAX = 4,
    HOOK_SIGNATURE_SIZE = 32 + 48 * HOOK_KEYS_MAX /* of the whole header */
};

struct hook_target {
    char address[HOOK_ADDRESS_SIZE]; /* scheme, host and port: the only part that is ever printed */
    struct curl_slist *headers;      /* that each request has */
    struct curl_slist *secrets;      /* the texts that hook_target_quote hides */
    EVP_MAC_CTX *keys[HOOK_KEYS_MAX];
    size_t key_count;
};

/* Check the options, and fill a zeroed target. Call hook_target_fini also after an error.
 * @return STI_OK; STI_E_CONFIG, with a message that has no secret */
[[nodiscard]] int hook_target_init(struct hook_target *target, const struct hook_conf *conf,
                                   struct sti_err *err);
void hook_target_fini(struct hook_target *target);

/* True if the name of a header is `wanted`, in any case. */
bool hook_is_named(const char *name, size_t len, const char *wanted);
/* True if the options set the header with this name. */
bool hook_target_has_header(const struct hook_target *target, const char *name, size_t len);
/* True if a text can be the value of a header as it is. */
bool hook_is_header_value(const void *text, size_t len);

/* Write the header webhook-signature of Standard Webhooks. Several threads may do so at once.
 * @return false if OpenSSL fails */
bool hook_target_sign(const struct hook_target *target, const char *id, int64_t timestamp_s,
                      const void *body, size_t len, char out[HOOK_SIGNATURE_SIZE]);

/* Copy a text of the receiver for the log, as printable ASCII. Servers repeat the path or a header
 * in their errors, so a secret becomes asterisks. So does a part of one that is unlike an ordinary
 * word: twelve characters, five with a digit, or its first five at the end of the text.
 * @param out  has room for `len` + 1 bytes */
void hook_target_quote(const struct hook_target *target, const char *text, size_t len, char *out);

#endif /* STREAMIT_FORWARDER_HTTP_TARGET_H */
