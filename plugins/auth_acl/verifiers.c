/* verifiers.c -- what is stored of a password, and the entries of users.
 *
 * A verifier has the salt, the iterations, StoredKey and ServerKey of one SCRAM mechanism (RFC 5802
 * section 3, RFC 7677; without SASLprep, as in Kafka). README.md has both forms of an entry.
 */
#include <stdlib.h>

#include <nettle/base16.h>
#include <nettle/memops.h>
#include <nettle/pbkdf2.h>

#include "auth_acl.h"

static const struct acl_mechanism sha256 = {STI_SCRAM_SHA_256, SHA256_DIGEST_SIZE};
static const struct acl_mechanism sha512 = {STI_SCRAM_SHA_512, SHA512_DIGEST_SIZE};

const struct acl_mechanism *acl_mechanism(const char *name)
{
    if (strcmp(name, sha256.name) == 0) {
        return &sha256;
    }
    if (strcmp(name, sha512.name) == 0) {
        return &sha512;
    }
    return NULL;
}

/* ---- keys ---------------------------------------------------------------------------------- */

void acl_hmac(const struct acl_mechanism *mechanism, const uint8_t *key, const void *data,
              size_t len, uint8_t *out)
{
    if (mechanism == &sha256) {
        struct hmac_sha256_ctx ctx;
        hmac_sha256_set_key(&ctx, mechanism->len, key);
        hmac_sha256_update(&ctx, len, data);
        hmac_sha256_digest(&ctx, mechanism->len, out);
    } else {
        struct hmac_sha512_ctx ctx;
        hmac_sha512_set_key(&ctx, mechanism->len, key);
        hmac_sha512_update(&ctx, len, data);
        hmac_sha512_digest(&ctx, mechanism->len, out);
    }
}

void acl_hash(const struct acl_mechanism *mechanism, uint8_t *key)
{
    if (mechanism == &sha256) {
        struct sha256_ctx ctx;
        sha256_init(&ctx);
        sha256_update(&ctx, mechanism->len, key);
        sha256_digest(&ctx, mechanism->len, key);
    } else {
        struct sha512_ctx ctx;
        sha512_init(&ctx);
        sha512_update(&ctx, mechanism->len, key);
        sha512_digest(&ctx, mechanism->len, key);
    }
}

void acl_verifier_derive(struct acl_verifier *verifier, const uint8_t *salted_password)
{
    acl_hmac(verifier->mechanism, salted_password, "Server Key", 10, verifier->server_key);
    acl_hmac(verifier->mechanism, salted_password, "Client Key", 10, verifier->stored_key);
    acl_hash(verifier->mechanism, verifier->stored_key);
}

void acl_verifier_compute(struct acl_verifier *verifier, const void *password, size_t len)
{
    uint8_t salted[ACL_DIGEST_MAX];

    (verifier->mechanism == &sha256 ? pbkdf2_hmac_sha256 : pbkdf2_hmac_sha512)(
        len, password, verifier->iterations, verifier->salt_len, verifier->salt,
        verifier->mechanism->len, salted);
    acl_verifier_derive(verifier, salted);
    explicit_bzero(salted, sizeof salted);
}

const struct acl_verifier *acl_verifier_find(const struct acl_user *user,
                                             const struct acl_mechanism *mechanism)
{
    for (size_t i = 0; user != NULL && i < ACL_MECHANISMS; i++) {
        if (user->verifiers[i].mechanism == mechanism) {
            return &user->verifiers[i];
        }
    }
    return NULL;
}

/* ---- writing entries ----------------------------------------------------------------------- */

/* Append a separator and hex digits. @return the new end of the text */
static char *hex_put(char *at, char separator, const uint8_t *bytes, size_t len)
{
    *at++ = separator;
    base16_encode_update(at, len, bytes);
    at[2 * len] = '\0';
    return at + 2 * len;
}

/* Append a tab and a key. @param hex  the key; NULL: a random one */
static char *key_put(struct acl *acl, char *at, const char *hex)
{
    uint8_t key[ACL_KEY_LEN];
    if (hex != NULL) {
        return stpcpy(stpcpy(at, "\t"), hex);
    }

    acl->host->random(acl->host->ctx, key, sizeof key);
    return hex_put(at, '\t', key, sizeof key);
}

static char *verifier_put(char *at, char separator, const struct acl_verifier *verifier)
{
    at += snprintf(at, sizeof "4294967295", "%u", verifier->iterations);
    at = hex_put(at, separator, verifier->salt, verifier->salt_len);
    at = hex_put(at, separator, verifier->stored_key, verifier->mechanism->len);
    return hex_put(at, separator, verifier->server_key, verifier->mechanism->len);
}

void acl_salt_store(const struct acl_job *job)
{
    char entry[ACL_ENTRY_SIZE];

    (void)key_put(job->acl, stpcpy(entry, "salt"), NULL);
    job->change->add(job->change, entry);
}

/* @param token_key  in hex; NULL: a new one */
static void store(const struct acl_job *job, const char *name, const char *token_key,
                  const struct acl_verifier *newest, const struct acl_verifier *other)
{
    const struct acl_verifier *verifiers[] = {newest, other, NULL};
    char entry[ACL_USER_ENTRY_SIZE];
    char *at = stpcpy(stpcpy(entry, "user\t"), name);

    if (acl_user_find(job->state, name) != NULL) {
        memcpy(at, "\t", 2);
        job->change->remove(job->change, entry);
    }

    at = key_put(job->acl, at, token_key);
    for (size_t i = 0; verifiers[i] != NULL; i++) {
        *at++ = '\t';
        at = stpcpy(at, verifiers[i]->mechanism->name);
        *at++ = ':';
        at = verifier_put(at, ':', verifiers[i]);
    }

    job->change->add(job->change, entry);
    if (!job->state->has_salt_key) {
        acl_salt_store(job);
    }
}

void acl_user_store(const struct acl_job *job, const char *name, const struct acl_verifier *newest,
                    const struct acl_verifier *other)
{
    store(job, name, NULL, newest, other);
}

/* Compute a verifier. @param salt  out: its new salt */
static struct acl_verifier verifier_new(const struct acl_job *job,
                                        const struct acl_mechanism *mechanism, const char *password,
                                        uint8_t salt[ACL_KEY_LEN])
{
    struct acl_verifier verifier = {.mechanism = mechanism,
                                    .iterations = (uint32_t)job->conf->password_iterations,
                                    .salt = salt,
                                    .salt_len = ACL_KEY_LEN};

    job->acl->host->random(job->acl->host->ctx, salt, ACL_KEY_LEN);
    acl_verifier_compute(&verifier, password, strlen(password));
    return verifier;
}

/* Store a user with `first` and with a new verifier of the same password for
 * the other mechanism. */
static void store_completed(const struct acl_job *job, const char *name, const char *token_key,
                            const struct acl_verifier *first, const char *password)
{
    uint8_t salt[ACL_KEY_LEN];
    const struct acl_verifier second =
        verifier_new(job, first->mechanism == &sha256 ? &sha512 : &sha256, password, salt);
    store(job, name, token_key, first, &second);
}

void acl_password_store(const struct acl_job *job, const char *name, const char *password)
{
    uint8_t salt[ACL_KEY_LEN];
    const struct acl_verifier first = verifier_new(job, &sha256, password, salt);
    store_completed(job, name, NULL, &first, password);
}

static bool has_verifier(const struct acl_user *user, const struct acl_verifier *given)
{
    const struct acl_verifier *stored = acl_verifier_find(user, given->mechanism);
    if (stored == NULL || stored->iterations != given->iterations) {
        return false;
    }

    bool same_salt = stored->salt_len == given->salt_len &&
                     memcmp(stored->salt, given->salt, given->salt_len) == 0;
    return same_salt && memeql_sec(stored->stored_key, given->stored_key, given->mechanism->len);
}

static void store_again(const struct acl_job *job, const struct acl_user *user)
{
    store(job, user->name, user->token_key, &user->verifiers[0],
          user->verifiers[1].mechanism == NULL ? NULL : &user->verifiers[1]);
}

bool acl_verifier_keep(const struct acl_job *job, const struct acl_user *user,
                       const struct acl_verifier *verifier)
{
    bool is_same = has_verifier(user, verifier);
    if (is_same) {
        store_again(job, user);
    }
    return is_same;
}

bool acl_password_keep(const struct acl_job *job, const struct acl_user *user, const char *password)
{
    if (user == NULL) {
        return false;
    }

    size_t count = user->verifiers[1].mechanism == NULL ? 1 : 2;
    for (size_t i = 0; i < count; i++) {
        struct acl_verifier given = user->verifiers[i];
        acl_verifier_compute(&given, password, strlen(password));
        if (!has_verifier(user, &given)) {
            return false;
        }
    }

    if (user->has_old_form || count == 1) {
        store_completed(job, user->name, user->token_key, &user->verifiers[0], password);
    } else {
        store_again(job, user);
    }

    return true;
}

/* ---- reading entries ----------------------------------------------------------------------- */

/* Decode exactly `len` bytes. `out` may be the memory of `hex`. */
static bool hex_parse(const char *hex, uint8_t *out, size_t len)
{
    struct base16_decode_ctx ctx;
    size_t done = 0;
    base16_decode_init(&ctx);
    return strlen(hex) == 2 * len && base16_decode_update(&ctx, &done, out, 2 * len, hex) &&
           done == len;
}

bool acl_key_parse(const char *hex, struct hmac_sha256_ctx *out)
{
    uint8_t key[ACL_KEY_LEN];
    if (!hex_parse(hex, key, sizeof key)) {
        return false;
    }

    hmac_sha256_set_key(out, sizeof key, key);
    return true;
}

/* Parse iterations, salt, StoredKey and ServerKey. The salt is decoded in place. */
static bool verifier_parse(const struct acl_mechanism *mechanism, char *const *fields,
                           struct acl_verifier *out)
{
    unsigned long iterations = strtoul(fields[0], NULL, 10);
    size_t salt_len = strlen(fields[1]) / 2;

    *out = (struct acl_verifier){.mechanism = mechanism,
                                 .iterations = (uint32_t)iterations,
                                 .salt = (const uint8_t *)fields[1],
                                 .salt_len = (uint32_t)salt_len};

    bool valid_iterations = iterations > 0 && iterations <= ACL_ITERATIONS_MAX;
    bool valid_salt = salt_len > 0 && salt_len <= STI_SALT_MAX;
    if (mechanism == NULL || !valid_iterations || !valid_salt) {
        return false;
    }

    if (!hex_parse(fields[1], (uint8_t *)fields[1], salt_len)) {
        return false;
    }
    if (!hex_parse(fields[2], out->stored_key, mechanism->len)) {
        return false;
    }
    return hex_parse(fields[3], out->server_key, mechanism->len);
}

bool acl_user_parse(char *const *fields, int count, struct acl_user *out)
{
    enum { OLD_FIELDS = 6, PARTS = 5 };
    out->name = fields[0];
    if (acl_user_check(out->name, NULL) != STI_OK) {
        return false;
    }

    if (count == OLD_FIELDS) {
        out->has_old_form = true;
        out->token_key = fields[5];
        if (!verifier_parse(&sha256, fields + 1, &out->verifiers[0])) {
            return false;
        }
        return acl_key_parse(fields[5], &out->signer);
    }

    /* The name and the key for tokens are followed by one field for each verifier. */
    out->token_key = NULL;
    if (count <= 2 || count > 2 + ACL_MECHANISMS) {
        return false;
    }
    if (!acl_key_parse(fields[1], &out->signer)) {
        return false;
    }
    out->token_key = fields[1];

    for (int i = 2; i < count; i++) {
        char *parts[PARTS];
        char *rest = fields[i];
        for (int part = 0; part < PARTS; part++) {
            parts[part] = strsep(&rest, ":");
        }

        if (parts[PARTS - 1] == NULL || rest != NULL) {
            return false;
        }
        if (!verifier_parse(acl_mechanism(parts[0]), parts + 1, &out->verifiers[i - 2])) {
            return false;
        }
    }

    return true;
}
