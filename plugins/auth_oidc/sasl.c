/* sasl.c -- parses the client's message of SASL OAUTHBEARER (RFC 7628). ^A is the byte 1:
 *
 *     n,[a=AUTHORIZATION_ID],^Aauth=Bearer TOKEN^A[KEY=VALUE^A]...^A
 *
 * The pairs may have any order. All but `auth` are ignored, because nobody has signed them.
 */
#include <strings.h>

#include "auth_oidc.h"

/* Skip `prefix` if the text begins with it, in upper or lower case. */
static bool skip(struct oidc_text *text, const char *prefix)
{
    size_t len = strlen(prefix);
    if (text->len < len || strncasecmp(text->data, prefix, len) != 0) {
        return false;
    }

    *text = (struct oidc_text){text->data + len, text->len - len};
    return true;
}

/* Take the text before `separator`, and skip both. @return false if there is no separator */
static bool take(struct oidc_text *text, char separator, struct oidc_text *out)
{
    const char *end = memchr(text->data, separator, text->len);
    if (end == NULL) {
        return false;
    }

    *out = (struct oidc_text){text->data, (size_t)(end - text->data)};
    *text = (struct oidc_text){end + 1, text->len - out->len - 1};
    return true;
}

/* Decode the escapes of RFC 5801 into `name`, which is all zero. */
static bool name_decode(struct oidc_text text, char name[OIDC_NAME_MAX + 1])
{
    for (size_t len = 0; text.len > 0 && len < OIDC_NAME_MAX; len++) {
        if (skip(&text, "=2C")) {
            name[len] = ',';
        } else if (skip(&text, "=3D")) {
            name[len] = '=';
        } else {
            name[len] = *text.data++;
            text.len--;
        }
    }
    return text.len == 0;
}

bool oidc_sasl_parse(struct oidc_text message, struct oidc_sasl *out)
{
    struct oidc_text field;

    *out = (struct oidc_sasl){0};

    /* The header (RFC 7628): a flag for no channel binding, and an optional authorization id. */
    if (!skip(&message, "n,") && !skip(&message, "y,")) {
        return false;
    }
    if (!take(&message, ',', &field)) {
        return false;
    }
    if (!skip(&message, "\1")) {
        return false;
    }

    /* The id becomes a C string, which a zero byte would cut short. */
    if (memchr(field.data, '\0', field.len) != NULL) {
        return false;
    }
    if (field.len > 0) {
        if (!skip(&field, "a=")) {
            return false;
        }
        if (!name_decode(field, out->authorization_id)) {
            return false;
        }
    }

    /* An empty field ends the message. Other keys than auth are ignored. */
    while (take(&message, '\1', &field)) {
        if (field.len == 0) {
            return message.len == 0 && out->token.len > 0;
        }

        if (skip(&field, "auth=")) {
            if (out->token.data != NULL || !skip(&field, "Bearer ")) {
                return false;
            }
            out->token = field;
        }
    }

    return false;
}
