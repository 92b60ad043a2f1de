/* scram.c -- the server's side of SCRAM (RFC 5802), without channel binding.
 *
 *     client  n,,n=USER,r=NONCE
 *     server  r=NONCE+SERVER_NONCE,s=SALT,i=ITERATIONS
 *     client  c=BASE64(n,,),r=NONCE+SERVER_NONCE,p=PROOF
 *     server  v=SIGNATURE
 *
 * Anybody can send these messages, so nothing in them is trusted. An unknown user gets a false salt
 * that never changes, and fails at the proof like a wrong password. No step runs the slow hash.
 */
#include <nettle/base16.h>
#include <nettle/memops.h>

#include "auth_acl.h"
#include "streamit/base64.h"

enum {
    FIRST_MAX = 700, /* bytes of the client's first message */
    FINAL_MAX = 2048,
    NONCE_BYTES = 16,
    SERVER_FIRST_MAX = FIRST_MAX + 2 * NONCE_BYTES + STI_BASE64_LEN(STI_SALT_MAX) + 20
};

enum step { STEP_FIRST, STEP_FINAL, STEP_ENDED };

/* What is kept in the `state` of an exchange. */
struct scram {
    const struct acl_mechanism *mechanism;
    enum step step;
    size_t header_len;                           /* of "n,," at the start of `text` */
    size_t nonce_at, nonce_len;                  /* both nonces, in `text` */
    char text[FIRST_MAX + SERVER_FIRST_MAX + 3]; /* both first messages, each with a comma added */
};

static struct scram *scram_of(struct sti_exchange *exchange)
{
    _Static_assert(sizeof(struct scram) <= sizeof exchange->state, "the state fits");
    _Static_assert(SERVER_FIRST_MAX < sizeof exchange->reply, "each reply fits");
    return (struct scram *)(void *)exchange->state;
}

static int malformed(struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAUTHENTICATED, "the SCRAM message is not valid");
}

/* Copy the client's message as a string. @return false if it is empty, too long or has a zero */
static bool message_copy(const struct sti_credentials *from, char *out, size_t len_max)
{
    if (from->secret_len == 0 || from->secret_len > len_max) {
        return false;
    }
    *(char *)mempcpy(out, from->secret, from->secret_len) = '\0';
    return strlen(out) == from->secret_len;
}

/* Take the next attribute. @return its value; NULL if it is missing, empty or has another name */
static char *attribute(char **rest, char name)
{
    char *field = strsep(rest, ",");
    if (field == NULL || field[0] != name || field[1] != '=') {
        return NULL;
    }
    return field[2] != '\0' ? field + 2 : NULL;
}

/* Write bytes as a string in base64. @return its end */
static char *base64_put(char *out, const void *bytes, size_t len)
{
    out += sti_base64_encode(out, bytes, len, true);
    *out = '\0';
    return out;
}

/* Decode a string in base64 that has exactly `len` bytes. */
static bool base64_take(const char *text, uint8_t out[ACL_DIGEST_MAX + 4], size_t len)
{
    size_t done = 0;

    /* The decoder does not know the size of `out`, so the length is checked first. */
    return strlen(text) == STI_BASE64_LEN(len) &&
           sti_base64_decode(out, &done, text, strlen(text)) && done == len;
}

/* Write the server's first message. */
static void challenge(struct acl *acl, const struct acl_state *state, const char *nonce,
                      struct sti_exchange *exchange)
{
    const struct acl_mechanism *mechanism = scram_of(exchange)->mechanism;
    uint8_t random[NONCE_BYTES], salt[ACL_KEY_LEN];
    struct hmac_sha256_ctx key = state->salt_key;

    hmac_sha256_update(&key, strlen(mechanism->name), (const uint8_t *)mechanism->name);
    acl_sign(&key, exchange->identity, strlen(exchange->identity), salt);
    const struct acl_verifier unknown = {.iterations =
                                             (uint32_t)atomic_load(&acl->conf)->password_iterations,
                                         .salt = salt,
                                         .salt_len = sizeof salt};

    const struct acl_verifier *verifier =
        acl_verifier_find(acl_user_find(state, exchange->identity), mechanism);
    if (verifier == NULL) {
        verifier = &unknown;
    }

    acl->host->random(acl->host->ctx, random, sizeof random);
    char *reply = (char *)exchange->reply, *at = stpcpy(stpcpy(reply, "r="), nonce);
    base16_encode_update(at, sizeof random, random);
    at = base64_put(stpcpy(at + 2 * sizeof random, ",s="), verifier->salt, verifier->salt_len);
    at += snprintf(at, sizeof ",i=4294967295", ",i=%u", verifier->iterations);
    exchange->reply_len = (uint32_t)(at - reply);
}

static int step_first(struct acl *acl, const struct acl_state *state,
                      const struct sti_credentials *from, struct sti_exchange *exchange,
                      struct sti_err *err)
{
    struct scram *scram = scram_of(exchange);
    char message[FIRST_MAX + 1];

    if (!message_copy(from, message, FIRST_MAX)) {
        return malformed(err);
    }

    /* The proof signs this message too, so keep it before the parser cuts it up. */
    char *at = stpcpy(stpcpy(scram->text, message), ",");

    char *rest = message;
    const char *binding = strsep(&rest, ",");
    const char *acting_as = strsep(&rest, ",");
    const char *name = attribute(&rest, 'n');
    const char *nonce = attribute(&rest, 'r');
    if (name == NULL || nonce == NULL) {
        return malformed(err);
    }

    /* Both flags mean that the exchange has no channel binding (RFC 5802). */
    if (strcmp(binding, "n") != 0 && strcmp(binding, "y") != 0) {
        return malformed(err);
    }

    /* No user name is this long or has "," or "=", so it is neither unescaped nor checked. */
    (void)snprintf(exchange->identity, sizeof exchange->identity, "%.*s", (int)STI_PRINCIPAL_MAX,
                   name);

    if (acting_as[0] != '\0' &&
        (strncmp(acting_as, "a=", 2) != 0 || strcmp(acting_as + 2, name) != 0)) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "a user cannot act as another user");
    }

    challenge(acl, state, nonce, exchange);
    scram->header_len = (size_t)(name - 2 - message);
    scram->nonce_at = (size_t)(at + 2 - scram->text);
    scram->nonce_len = strlen(nonce) + (size_t)2 * NONCE_BYTES;
    memcpy(mempcpy(at, exchange->reply, exchange->reply_len), ",", 2);
    scram->step = STEP_FINAL;
    return STI_OK;
}

/* Check that the final message belongs to this exchange. The nonce only has to end with that of
 * the server's message, because librdkafka 2.0.2 repeats its own part in front. */
static bool continues(const struct scram *scram, char *message)
{
    char header[STI_BASE64_LEN(FIRST_MAX) + 1];
    const char *binding = attribute(&message, 'c');
    const char *nonce = attribute(&message, 'r');

    (void)base64_put(header, scram->text, scram->header_len);
    if (binding == NULL || nonce == NULL || strcmp(binding, header) != 0) {
        return false;
    }

    size_t len = strlen(nonce);
    if (len < scram->nonce_len) {
        return false;
    }
    return memcmp(nonce + len - scram->nonce_len, scram->text + scram->nonce_at,
                  scram->nonce_len) == 0;
}

static int step_final(struct acl *acl, const struct acl_state *state,
                      const struct sti_credentials *from, struct sti_exchange *exchange,
                      struct sti_token *out, struct sti_err *err)
{
    static const struct acl_verifier unknown;
    const struct scram *scram = scram_of(exchange);
    const struct acl_mechanism *mechanism = scram->mechanism;
    char message[FINAL_MAX + 1], signed_text[sizeof scram->text + FINAL_MAX];
    uint8_t key[ACL_DIGEST_MAX + 4], signature[ACL_DIGEST_MAX];

    if (!message_copy(from, message, FINAL_MAX)) {
        return malformed(err);
    }

    char *proof = strrchr(message, ',');
    if (proof == NULL || strncmp(proof, ",p=", 3) != 0 ||
        !base64_take(proof + 3, key, mechanism->len)) {
        return malformed(err);
    }

    /* The client has signed all three messages, without the header and the proof (RFC 5802). */
    *proof = '\0';
    size_t len = (size_t)(stpcpy(stpcpy(signed_text, scram->text + scram->header_len), message) -
                          signed_text);

    if (!continues(scram, message)) {
        return malformed(err);
    }

    /* An unknown user costs the same work, so that the time does not reveal which users exist. */
    const struct acl_user *user = acl_user_find(state, exchange->identity);
    const struct acl_verifier *verifier = acl_verifier_find(user, mechanism);
    const uint8_t *stored_key = (verifier == NULL ? &unknown : verifier)->stored_key;
    acl_hmac(mechanism, stored_key, signed_text, len, signature);

    /* The proof is ClientKey XOR the signature, and StoredKey is the hash of ClientKey. */
    for (size_t i = 0; i < mechanism->len; i++) {
        key[i] ^= signature[i];
    }

    acl_hash(mechanism, key);
    if (!memeql_sec(key, stored_key, mechanism->len) || verifier == NULL) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, ACL_WRONG_PASSWORD);
    }

    /* This signature proves to the client that the node has its verifier. */
    acl_hmac(mechanism, verifier->server_key, signed_text, len, signature);
    char *reply = (char *)exchange->reply;
    exchange->reply_len =
        (uint32_t)(base64_put(stpcpy(reply, "v="), signature, mechanism->len) - reply);
    acl_token_issue(acl, user, out);
    exchange->complete = true;
    return STI_OK;
}

int acl_exchange(void *self, const struct sti_credentials *from, struct sti_exchange *exchange,
                 struct sti_token *out, struct sti_err *err)
{
    struct acl *acl = self;
    struct scram *scram = scram_of(exchange);
    enum step step = scram->step;

    scram->step = STEP_ENDED; /* unless the first step succeeds */
    exchange->complete = false;
    exchange->reply_len = 0;
    *out = (struct sti_token){0};

    if (step == STEP_FIRST) {
        scram->mechanism = acl_mechanism(from->mechanism);
    }
    if (step == STEP_ENDED || scram->mechanism == NULL) {
        return malformed(err);
    }

    int rc = acl_plaintext_check(acl, from, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct acl_state *state = acl_get(acl);
    rc = step == STEP_FIRST ? step_first(acl, state, from, exchange, err)
                            : step_final(acl, state, from, exchange, out, err);
    sti_shared_unref(&state->shared);
    return rc;
}
