/* fields.h -- writes and reads the fields that all records of the offsets topic have in common. */
#ifndef STREAMIT_BROKER_GROUPS_FIELDS_H
#define STREAMIT_BROKER_GROUPS_FIELDS_H

#include "broker/groups/group.h"

static inline void get_name(struct cursor *in, char name[GRP_NAME_MAX + 1])
{
    get_text(in, (int16_t)cursor_get16(in), name, GRP_NAME_MAX + 1);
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
