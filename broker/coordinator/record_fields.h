/* record_fields.h -- writes, reads and checks the strings in the records of coordinators. */
#ifndef STREAMIT_BROKER_COORDINATOR_RECORD_FIELDS_H
#define STREAMIT_BROKER_COORDINATOR_RECORD_FIELDS_H

#include <string.h>

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "streamit/broker.h"

enum { BROKER_GROUP_NAME_MAX = 255 /* bytes */ };

/* Write a string with a 16-bit length. NULL becomes a null string. */
static inline void put_text(struct buffer *out, const char *text)
{
    size_t len = text == NULL ? 0 : strlen(text);
    buffer_put16(out, text == NULL ? UINT16_MAX : (uint16_t)len);
    buffer_put(out, text, len);
}

/* Copy a string of `len` bytes. A negative length marks a null string, which reads as "". */
static inline void get_text(struct cursor *in, int64_t len, char *text, size_t room)
{
    const uint8_t *at = len <= 0 ? NULL : cursor_get_bytes(in, (size_t)len);

    text[0] = '\0';
    if (at != NULL && ((size_t)len >= room || memchr(at, 0, (size_t)len) != NULL)) {
        in->failed = true;
    } else if (at != NULL) {
        memcpy(text, at, (size_t)len);
        text[len] = '\0';
    }
}

/* Read a 32-bit length, and return a cursor over that many bytes. */
static inline struct cursor get_block(struct cursor *in)
{
    int32_t len = (int32_t)cursor_get32(in);
    return cursor_split(in, len < 0 ? 0 : (uint64_t)len);
}

/* True if the text has at most `max` bytes, and no control characters. */
static inline bool broker_is_text(const char *text, size_t max)
{
    size_t len = strlen(text);
    for (size_t i = 0; i < len; i++) {
        if ((uint8_t)text[i] < ' ' || text[i] == 127) {
            return false;
        }
    }
    return len <= max;
}

/* Check the name of a group. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] static inline int broker_group_name_check(const char *group, struct sti_err *err)
{
    return group != NULL && group[0] != '\0' && broker_is_text(group, BROKER_GROUP_NAME_MAX)
               ? STI_OK
               : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                             "a group name must have 1 to %d bytes and no control characters",
                             BROKER_GROUP_NAME_MAX);
}

/* Check a transactional id. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] static inline int broker_transactional_id_check(const char *id, struct sti_err *err)
{
    return id != NULL && id[0] != '\0' && broker_is_text(id, STI_TRANSACTIONAL_ID_MAX)
               ? STI_OK
               : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                             "a transactional id has 1 to %u bytes, and no control characters",
                             STI_TRANSACTIONAL_ID_MAX);
}

#endif /* STREAMIT_BROKER_COORDINATOR_RECORD_FIELDS_H */
