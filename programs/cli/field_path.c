/* field_path.c -- see field_path.h. */
#include "field_path.h"

#include <stdlib.h>

/* Get a member, or the item whose index is written in these bytes. */
static const struct jnode *child_find(const struct jnode *json, const char *name, size_t len)
{
    if (!jnode_is(json, JNODE_ARRAY)) {
        return jnode_getn(json, name, len);
    }
    if (len == 0 || strspn(name, "0123456789") != len) {
        return NULL;
    }

    unsigned long index = strtoul(name, NULL, 10);
    JNODE_EACH_ITEM (item, json) {
        if (index-- == 0) {
            return item;
        }
    }
    return NULL;
}

const struct jnode *field_path_find(const struct jnode *json, const char *path)
{
    while (json != NULL) {
        const struct jnode *whole = child_find(json, path, strlen(path));
        const char *dot = strchr(path, '.');
        if (whole != NULL || dot == NULL) {
            return whole;
        }

        json = child_find(json, path, (size_t)(dot - path));
        path = dot + 1;
    }
    return NULL;
}
