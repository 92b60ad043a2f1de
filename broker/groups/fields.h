/* fields.h -- writes and reads the fields that all records of the offsets topic have in common. */
#ifndef STREAMIT_BROKER_GROUPS_FIELDS_H
#define STREAMIT_BROKER_GROUPS_FIELDS_H

#include <string.h>

#include "broker/groups/group.h"
#include "lib/base/buffer.h"
#include "lib/base/cursor.h"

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

static inline void get_name(struct cursor *in, char name[GRP_NAME_MAX + 1])
{
    get_text(in, (int16_t)cursor_get16(in), name, GRP_NAME_MAX + 1);
}

/* Read a 32-bit length, and return a cursor over that many bytes. */
static inline struct cursor get_block(struct cursor *in)
{
    int32_t len = (int32_t)cursor_get32(in);
    return cursor_split(in, len < 0 ? 0 : (uint64_t)len);
}

static inline int malformed(struct sti_err *err, const char *what)
{
    return sti_err_set(err, STI_E_CORRUPT_BATCH, "a record of a consumer group is malformed: %s",
                       what);
}

/* Open the account of an owner that a record names. The caller closes it. */
static inline struct pool_account *account_of(const struct grp_table *table, const char *owner)
{
    return table->pool == NULL ? NULL : pool_open(table->pool, owner);
}

/* Read an owner, which older records lack, and open its account. */
static inline struct pool_account *get_owner(const struct grp_table *table, struct cursor *in)
{
    char owner[GRP_NAME_MAX + 1] = "";
    if (in->left > 0) {
        get_name(in, owner);
    }
    return account_of(table, owner);
}

#endif /* STREAMIT_BROKER_GROUPS_FIELDS_H */
