/* revoked.h -- the tokens that a logout has revoked.
 *
 * Each one is an entry beside the users and rules in the cluster metadata, so it holds on all nodes
 * and after restarts. broker/users/logout.c writes the entries. Fields are separated by tabs:
 *
 *     \1revoked  ID  EXPIRES_MS  PRINCIPAL
 *
 * ID has 32 hex digits. The token cannot be rebuilt from it. @thread any
 */
#ifndef STREAMIT_BROKER_LIMITS_REVOKED_H
#define STREAMIT_BROKER_LIMITS_REVOKED_H

#include "broker/limits/limits.h"

#define REVOKED_PREFIX "\1revoked\t"

enum { REVOKED_ID_DIGITS = 32, REVOKED_KEY_LEN = sizeof REVOKED_PREFIX - 1 + REVOKED_ID_DIGITS };

/* The same for all spellings of one token, on every node. */
struct broker_token_id {
    uint8_t bytes[REVOKED_ID_DIGITS / 2];
};

/* The ID of a token, from the bytes that all its spellings share. */
struct broker_token_id broker_token_id_of(const void *bytes, size_t len);
/* Write the beginning of the entry of a token, up to the end of ID. */
void broker_revoked_key(const struct broker_token_id *id, char key[REVOKED_KEY_LEN + 1]);
/* @return STI_OK; STI_E_UNAUTHENTICATED if the token is revoked */
[[nodiscard]] int broker_revoked_check(const struct broker *broker,
                                       const struct broker_token_id *id, struct sti_err *err);
/* The same for credentials that the auth plugin has accepted. */
[[nodiscard]] int broker_revoked_check_local(const struct broker *broker,
                                             const struct sti_credentials *from,
                                             struct sti_err *err);

#endif /* STREAMIT_BROKER_LIMITS_REVOKED_H */
