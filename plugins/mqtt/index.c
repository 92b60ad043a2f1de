/* index.c -- a sorted array of items. index.h has the contract. */
#include "index.h"

static int compare(struct bytes a, struct bytes b)
{
    size_t common = a.len < b.len ? a.len : b.len;
    int order = common > 0 ? memcmp(a.data, b.data, common) : 0;

    return order != 0 ? order : (a.len > b.len) - (a.len < b.len);
}

static size_t search(const struct index *index, struct bytes key, bool skips_equal)
{
    size_t low = 0, high = index->count;

    while (low < high) {
        size_t middle = low + (high - low) / 2;
        int order = compare(*index->items[middle], key);
        if (order < 0 || (order == 0 && skips_equal)) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

size_t mqtt_index_lower_bound(const struct index *index, struct bytes key)
{
    return search(index, key, false);
}

size_t mqtt_index_upper_bound(const struct index *index, struct bytes key)
{
    return search(index, key, true);
}

void *mqtt_index_get(const struct index *index, size_t at, struct bytes key)
{
    return at < index->count && bytes_equal(*index->items[at], key) ? index->items[at] : NULL;
}

void mqtt_index_insert(struct index *index, size_t at, struct bytes *item)
{
    if (index->count == index->capacity) {
        index->capacity = index->capacity * 2 + 2;
        index->items = sti_xcheck(realloc(index->items, index->capacity * sizeof item));
    }

    memmove(index->items + at + 1, index->items + at, (index->count - at) * sizeof item);
    index->items[at] = item;
    index->count++;
}

void mqtt_index_remove(struct index *index, size_t at)
{
    index->count--;
    memmove(index->items + at, index->items + at + 1, (index->count - at) * sizeof *index->items);

    if (index->count == 0) {
        free(index->items);
        *index = (struct index){0};
    }
}
