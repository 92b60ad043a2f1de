/* logout.c -- the command that revokes a token. limits/revoked.h has the format of its entry.
 *
 * A logout needs no right, so the entries of each principal are limited. An entry is needed until
 * its token expires, and later logouts remove it. They do so only when there are many, because a
 * node whose clock is ahead would make revoked tokens valid again.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/limits/identities.h"
#include "broker/users/users.h"

enum {
    KEPT = 1000,              /* entries that stay even after their tokens have expired */
    REMOVED_MAX = 1000,       /* by one command */
    PER_PRINCIPAL_MAX = 1000, /* this and the next count the entries that are still needed */
    TOTAL_MAX = 50000,
    CLOCK_SKEW_MS = 600000, /* other nodes may accept a token for this much longer */
    ENTRY_SIZE = REVOKED_KEY_LEN + STI_PRINCIPAL_MAX + 32
};

struct broker_entry_range broker_revoked_range(const struct catalog_entries *access)
{
    struct broker_entry_range range = {0};
    while (access != NULL && range.end < access->count && access->entries[range.end][0] == '\1') {
        range.end++;
    }

    range.first = range.end;
    while (range.first > 0 &&
           strncmp(access->entries[range.first - 1], REVOKED_PREFIX, strlen(REVOKED_PREFIX)) == 0) {
        range.first--;
    }
    return range;
}

/* Identify a valid bearer token. @return the time at which it expires; 0: never, or unknown */
static int64_t token_find(const struct broker *broker, const struct sti_credentials *from,
                          struct broker_token_id *id)
{
    const struct sti_auth *auth = broker_managed_auth(broker);

    int64_t expires_ms = 0;
    if (STI_IFACE_HAS(auth, token_expiry)) {
        expires_ms = auth->token_expiry(broker->limits->auth.self, from);
    }
    if (expires_ms == 0) {
        return broker_identity_token_find(broker, from, id);
    }

    *id = broker_token_id_of(from->secret, from->secret_len);
    return expires_ms;
}

/* Remove entries that are no longer needed, and check that one more of `principal` fits.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
static int room_make(const struct catalog_entries *access, const char *principal, int64_t now_ms,
                     struct sti_auth_change *change, struct sti_err *err)
{
    struct broker_entry_range range = broker_revoked_range(access);
    uint32_t count = range.end - range.first, removed = 0, needed = 0, own = 0;

    for (uint32_t i = range.first; i < range.end; i++) {
        /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): the range of NULL is empty */
        const char *entry = access->entries[i];
        char *rest;
        int64_t expires_ms = strtoll(entry + strnlen(entry, REVOKED_KEY_LEN), &rest, 10);

        if (expires_ms > now_ms - CLOCK_SKEW_MS) {
            needed++;
            own += rest[0] == '\t' && strcmp(rest + 1, principal) == 0;
        } else if (count >= KEPT && removed < REMOVED_MAX) {
            change->remove(change, entry);
            removed++;
        }
    }

    if (own >= PER_PRINCIPAL_MAX || needed >= TOTAL_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "too many revoked tokens have not expired yet (at most %d of one user, "
                           "and %d in all): change the password to revoke all tokens of a user",
                           PER_PRINCIPAL_MAX, TOTAL_MAX);
    }
    return STI_OK;
}

int broker_logout_run(struct broker *broker, const struct catalog_image *image,
                      const struct sti_access_command *command, struct sti_auth_change *change,
                      struct sti_err *err)
{
    const struct sti_credentials *from = command->credentials;
    if (from == NULL || strcmp(from->mechanism, "bearer") != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a logout needs the token to revoke");
    }

    char principal[STI_PRINCIPAL_MAX + 1];
    int rc = broker_authenticate(broker, from, principal, sizeof principal, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct broker_token_id id;
    int64_t expires_ms = token_find(broker, from, &id);
    if (expires_ms == 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "this token has no known expiry, so only its issuer can revoke it");
    }

    change->version = image->access == NULL ? 0 : image->access->version;
    rc = room_make(image->access, principal, sti_now_ms(broker->host), change, err);
    if (rc != STI_OK) {
        return rc;
    }

    char entry[ENTRY_SIZE];
    broker_revoked_key(&id, entry);
    (void)snprintf(entry + REVOKED_KEY_LEN, sizeof entry - REVOKED_KEY_LEN, "\t%" PRId64 "\t%s",
                   expires_ms, principal);
    change->add(change, entry);
    return STI_OK;
}
