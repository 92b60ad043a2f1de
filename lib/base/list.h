/* list.h -- an intrusive doubly linked list, on the rings of APR.
 *
 * An object joins a list through a struct list_node member; STI_CONTAINER_OF leads from the node
 * back to the object. Nothing here allocates or locks, and every operation takes constant time.
 *
 * A list that is all zero is empty, and a node that is all zero is in no list, so neither needs
 * initialization. After its first use a list points to itself: do not copy it or move its memory.
 */
#ifndef STREAMIT_LIB_BASE_LIST_H
#define STREAMIT_LIB_BASE_LIST_H

#include <apr_ring.h>
#include <stdbool.h>
#include <stddef.h>

#include "lib/base/assert.h"
#include "streamit/engine.h"

struct list_node {
    APR_RING_ENTRY(list_node) ring;
};

struct list {
    struct list_node sentinel;
};

/* The object that contains `node` as its `member`, or NULL if `node` is NULL. */
#define LIST_OBJECT(node, type, member) ((type *)list_object((node), offsetof(type, member)))

/* Visit the objects of a list in order, as `type *var`. The body must not change the list. */
#define LIST_FOR_EACH(var, list, type, member)                                                     \
    for (type *var = LIST_OBJECT(list_first(list), type, member); var != NULL;                     \
         var = LIST_OBJECT(list_next(list, &var->member), type, member))

/* The same, but the body may remove or free the object that it visits, and no other. */
#define LIST_FOR_EACH_SAFE(var, list, type, member)                                                \
    for (type *var = LIST_OBJECT(list_first(list), type, member), *var##_next;                     \
         var != NULL &&                                                                            \
         (var##_next = LIST_OBJECT(list_next(list, &var->member), type, member), true);            \
         var = var##_next)

static inline void *list_object(struct list_node *node, size_t offset)
{
    return node == NULL ? NULL : (char *)node - offset;
}

/* True if the node is in a list. */
static inline bool list_is_linked(const struct list_node *node)
{
    return APR_RING_NEXT(node, ring) != NULL;
}

/* The node after `node`, or NULL if it is the last one. */
static inline struct list_node *list_next(const struct list *list, const struct list_node *node)
{
    struct list_node *next = APR_RING_NEXT(node, ring);
    return next == &list->sentinel ? NULL : next;
}

/* The node before `node`, or NULL if it is the first one. */
static inline struct list_node *list_prev(const struct list *list, const struct list_node *node)
{
    struct list_node *prev = APR_RING_PREV(node, ring);
    return prev == &list->sentinel ? NULL : prev;
}

/* The first node, or NULL if the list is empty. */
static inline struct list_node *list_first(const struct list *list)
{
    return list_next(list, &list->sentinel);
}

/* The last node, or NULL if the list is empty. */
static inline struct list_node *list_last(const struct list *list)
{
    return list_prev(list, &list->sentinel);
}

static inline bool list_is_empty(const struct list *list)
{
    return list_first(list) == NULL;
}

/* The sentinel of a list. A list that is still all zero becomes a ring here. */
static inline struct list_node *list_sentinel(struct list *list)
{
    if (!list_is_linked(&list->sentinel)) {
        APR_RING_ELEM_INIT(&list->sentinel, ring);
    }
    return &list->sentinel;
}

/* Insert `node`, which must be in no list, after `position`, which must be in one. */
static inline void list_insert_after(struct list_node *position, struct list_node *node)
{
    STI_ASSERT(list_is_linked(position) && !list_is_linked(node));
    /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): a ring has no NULL links */
    APR_RING_INSERT_AFTER(position, node, ring);
}

/* Insert `node`, which must be in no list, at the front. */
static inline void list_push_front(struct list *list, struct list_node *node)
{
    list_insert_after(list_sentinel(list), node);
}

/* Insert `node`, which must be in no list, at the end. */
static inline void list_push_back(struct list *list, struct list_node *node)
{
    list_insert_after(APR_RING_PREV(list_sentinel(list), ring), node);
}

/* Remove a node from its list. Has no effect if it is in none. */
static inline void list_remove(struct list_node *node)
{
    if (list_is_linked(node)) {
        APR_RING_REMOVE(node, ring);
        APR_RING_NEXT(node, ring) = NULL;
        APR_RING_PREV(node, ring) = NULL;
    }
}

/* Remove and return the first node. Returns NULL if the list is empty. */
static inline struct list_node *list_pop_front(struct list *list)
{
    struct list_node *node = list_first(list);
    if (node != NULL) {
        list_remove(node);
    }
    return node;
}

/* Move all nodes of `from` to the end of `to`, in their order. */
static inline void list_move_all(struct list *to, struct list *from)
{
    struct list_node *first = list_first(from), *last = list_last(from);
    if (first != NULL) {
        struct list_node *end = list_sentinel(to);
        APR_RING_UNSPLICE(first, last, ring); /* NOLINT(clang-analyzer-core.NullDereference) */
        APR_RING_SPLICE_BEFORE(end, first, last, ring);
    }
}

#endif /* STREAMIT_LIB_BASE_LIST_H */
