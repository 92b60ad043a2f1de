/* field_path.c -- see field_path.h. */
#include "field_path.h"

#include <stdlib.h>

#include "lib/serde/number.h"
#include "streamit/minmax.h"

enum { KEY_EXPONENT_MAX = 400 }; /* beyond any double */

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

const struct jnode *field_path_find(const struct jnode *json, const char *path, bool *lacks_index)
{
    while (json != NULL) {
        if (lacks_index != NULL) {
            *lacks_index = json->kind == JNODE_ARRAY && strspn(path, "0123456789") == 0;
        }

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

/* Write a number without an exponent, and without needless zeros. */
static void number_put(struct buffer *out, const struct number *number)
{
    if (number->count == 0) {
        buffer_put8(out, '0');
        return;
    }

    int64_t count = (int64_t)number->count, point = count + number->exponent;
    buffer_put(out, "-", number->is_negative);
    for (int64_t i = MIN(point - 1, 0); i < MAX(point, count); i++) {
        unsigned digit = i >= 0 && i < count ? number_digit(number, (size_t)i) : 0;
        buffer_put(out, ".", i == point);
        buffer_put8(out, (uint8_t)('0' + digit));
    }
}

void field_key_put(struct buffer *out, const struct jnode *field)
{
    struct number number;

    if (field->kind == JNODE_STRING) {
        buffer_put(out, field->text, field->len);
    } else if (field->kind == JNODE_NUMBER && number_parse(field->text, field->len, &number) &&
               llabs(number.exponent) <= KEY_EXPONENT_MAX) {
        number_put(out, &number);
    } else {
        jnode_put(out, field);
    }
}
