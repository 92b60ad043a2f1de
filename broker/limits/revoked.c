/* revoked.c -- looks a token up among those that a logout has revoked. */
#include "broker/limits/revoked.h"

#include <endian.h>
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "lib/base/siphash.h"

struct broker_token_id broker_token_id_of(const void *bytes, size_t len)
{
    /* The key need not be secret: to aim at the ID of another token, one must have that token. */
    static const uint64_t key[2] = {0};
    uint64_t hash[2];

    siphash128(key, bytes, len, hash);
    hash[0] = htole64(hash[0]);
    hash[1] = htole64(hash[1]);

    struct broker_token_id id;
    memcpy(id.bytes, hash, sizeof id.bytes);
    return id;
}

void broker_revoked_key(const struct broker_token_id *id, char key[REVOKED_KEY_LEN + 1])
{
    static const char digits[] = "0123456789abcdef";
    char *at = stpcpy(key, REVOKED_PREFIX);

    for (size_t i = 0; i < sizeof id->bytes; i++) {
        *at++ = digits[id->bytes[i] >> 4];
        *at++ = digits[id->bytes[i] & 0xf];
    }
    *at = '\0';
}

static int by_key(const void *key, const void *entry)
{
    return strncmp(key, *(const char *const *)entry, REVOKED_KEY_LEN);
}

int broker_revoked_check(const struct broker *broker, const struct broker_token_id *id,
                         struct sti_err *err)
{
    if (!atomic_load(&broker->limits->has_revoked)) {
        return STI_OK;
    }

    char key[REVOKED_KEY_LEN + 1];
    broker_revoked_key(id, key);

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_entries *access = image->access;
    bool is_revoked = access != NULL && bsearch(key, (const void *)access->entries, access->count,
                                                sizeof *access->entries, by_key) != NULL;
    catalog_unref(image);

    if (is_revoked) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED,
                           "the token was revoked by a logout: log in again");
    }
    return STI_OK;
}

int broker_revoked_check_local(const struct broker *broker, const struct sti_credentials *from,
                               struct sti_err *err)
{
    /* The token of a "session" never leaves the node, so no client can log out with it. */
    if (!atomic_load(&broker->limits->has_revoked) || strcmp(from->mechanism, "bearer") != 0) {
        return STI_OK;
    }

    struct broker_token_id id = broker_token_id_of(from->secret, from->secret_len);
    return broker_revoked_check(broker, &id, err);
}
