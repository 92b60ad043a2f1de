/* index.h -- a sorted array of items, for all that the plugin finds by a key.
 *
 * The first member of an item is its key, a struct bytes. Keys are compared as by memcmp, so those
 * with a common prefix are neighbors. A search takes logarithmic time. A change moves the later
 * pointers, which takes microseconds for as many items as the limits allow.
 */
#ifndef STREAMIT_MQTT_INDEX_H
#define STREAMIT_MQTT_INDEX_H

#include <stdlib.h>

#include "packet.h"
#include "streamit/alloc.h"

/* All zero when it is empty. It does not own its items. */
struct index {
    struct bytes **items;
    size_t count, capacity;
};

/* The position of the first item whose key is not less than `key`. */
size_t mqtt_index_lower_bound(const struct index *index, struct bytes key);
/* The position of the first item whose key is greater than `key`. */
size_t mqtt_index_upper_bound(const struct index *index, struct bytes key);
/* The item at a position if there is one and it has this key, or else NULL. */
void *mqtt_index_get(const struct index *index, size_t at, struct bytes key);
/* The position must keep the order. */
void mqtt_index_insert(struct index *index, size_t at, struct bytes *item);
void mqtt_index_remove(struct index *index, size_t at);

/* These are for an index whose keys differ. */

static inline void *mqtt_index_at(const struct index *index, size_t at)
{
    return index->items[at];
}

/* @return NULL if no item has this key */
static inline void *mqtt_index_find(const struct index *index, struct bytes key)
{
    return index->count > 0 ? mqtt_index_get(index, mqtt_index_lower_bound(index, key), key) : NULL;
}

static inline void mqtt_index_add(struct index *index, struct bytes *item)
{
    mqtt_index_insert(index, mqtt_index_lower_bound(index, *item), item);
}

/* The key must be in the index. */
static inline void mqtt_index_drop(struct index *index, struct bytes key)
{
    mqtt_index_remove(index, mqtt_index_lower_bound(index, key));
}

#endif /* STREAMIT_MQTT_INDEX_H */
