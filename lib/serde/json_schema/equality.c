/* equality.c -- finds equal values, for `enum`, `const` and `uniqueItems`.
 *
 * Only values with the same hash are compared. Each comparison is charged, so values that were made
 * to collide use up the steps of their run.
 */
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "rules.h"

enum { SORT_STEPS = 16 }; /* for each item */

static uint64_t mix(uint64_t hash, uint64_t word)
{
    hash = (hash ^ word) * UINT64_C(0x9e3779b97f4a7c15);
    return hash ^ hash >> 32;
}

/* It is the same for 1 and 1.0, and for members in any order. */
static uint64_t hash_of(const struct jnode *value)
{
    uint64_t hash = (uint64_t)value->kind + 1;
    struct number number;

    if (value->kind == JNODE_STRING) {
        for (size_t i = 0; i < value->len; i++) {
            hash = mix(hash, (uint8_t)value->text[i]);
        }
    } else if (value->kind == JNODE_NUMBER && number_parse(value->text, value->len, &number)) {
        hash = mix(hash, (uint64_t)number.exponent * 2 + (number.is_negative && number.count > 0));
        for (size_t i = 0; i < number.count; i++) {
            hash = mix(hash, number_digit(&number, i));
        }
    } else if (value->kind == JNODE_ARRAY) {
        JNODE_EACH_ITEM (item, value) {
            hash = mix(hash * 3, hash_of(item));
        }
    } else if (value->kind == JNODE_OBJECT) {
        JNODE_EACH_NAME (name, value) {
            hash += mix(hash_of(name) * 3, hash_of(name + 1));
        }
    }
    return hash;
}

/* The steps for reading a value once. */
static size_t pass_steps(const struct jnode *value)
{
    return value->span + value->len / 4;
}

static bool is_equal(struct jsv_run *run, const struct jnode *a, const struct jnode *b)
{
    size_t steps = pass_steps(a) + pass_steps(b);

    /* Each member is looked up in both objects. */
    for (const struct jnode *node = a; node < jnode_next(a); node++) {
        steps += node->kind == JNODE_OBJECT ? (size_t)node->count * node->count : 0;
    }
    return jsv_spend(run, steps) && jnode_equal(a, b);
}

static int hash_order(const void *left, const void *right)
{
    const struct jsv_hashed *a = left, *b = right;
    return (a->hash > b->hash) - (a->hash < b->hash);
}

void jsv_values_fill(struct jsv_values *out, const struct jnode *array)
{
    JNODE_EACH_ITEM (item, array) {
        out->list[out->count++] = (struct jsv_hashed){hash_of(item), item};
    }
    qsort(out->list, out->count, sizeof *out->list, hash_order);
}

/* Search the values from `first` on, as long as they have the hash. */
static bool run_has(struct jsv_run *run, const struct jsv_values *values, size_t first,
                    struct jsv_hashed wanted)
{
    for (size_t i = first; i < values->count && values->list[i].hash == wanted.hash; i++) {
        if (run->steps < 0 || is_equal(run, wanted.value, values->list[i].value)) {
            return true;
        }
    }
    return false;
}

bool jsv_values_have(struct jsv_run *run, const struct jsv_values *values,
                     const struct jnode *value)
{
    if (!jsv_spend(run, pass_steps(value))) {
        return false;
    }

    const struct jsv_hashed wanted = {hash_of(value), value};
    size_t low = 0;
    for (size_t high = values->count; low < high;) {
        size_t middle = low + (high - low) / 2;
        if (values->list[middle].hash < wanted.hash) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return run_has(run, values, low, wanted);
}

bool jsv_is_unique(struct jsv_run *run, const struct jnode *array)
{
    if (array->count < 2) {
        return true;
    }
    if (!jsv_spend(run, pass_steps(array) + (size_t)SORT_STEPS * array->count)) {
        return false;
    }

    struct jsv_values items = {xmalloc(array->count * sizeof *items.list), 0};
    size_t next = 1;

    jsv_values_fill(&items, array);
    while (next < items.count && !run_has(run, &items, next, items.list[next - 1])) {
        next++;
    }
    free(items.list);
    return next == items.count;
}
