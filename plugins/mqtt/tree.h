/* tree.h -- the filters of all subscribers of a node, with a branch for each level.
 *
 * Finding the filters of a name takes time for its levels and its matches, not for the others.
 */
#ifndef STREAMIT_MQTT_TREE_H
#define STREAMIT_MQTT_TREE_H

#include <sys/queue.h>

#include "index.h"

/* The options of a filter (section 3.8.3.1). Version 3.1.1 has only the QoS. */
enum filter_options {
    OPTION_QOS = 0x03, /* the granted one: 0 or 1 */
    NO_LOCAL = 0x04,
    RETAIN_AS_PUBLISHED = 0x08,
    RETAINED_IF_NEW = 0x10,
    RETAINED_NEVER = 0x20,
    OPTIONS_RESERVED = 0xc0,
    OWES_RETAINED = 0x40 /* only in a stored session */
};

struct filter {
    struct bytes text;
    struct subscriber *subscriber;
    struct branch *branch; /* NULL: it is not in the tree yet */
    LIST_ENTRY(filter) in_branch;
    struct filter *next_match; /* while one record is being matched */
    uint32_t serial;           /* of its SUBSCRIBE; see struct start */
    uint32_t subscription_id;  /* 0: none */
    uint8_t options;
    bool wants_retained; /* they are not sent yet */
    bool owes_retained;  /* it has QoS 1, and some of them may have no PUBACK yet */
    uint8_t data[];
};

/* The root is all zero at first. */
struct branch {
    struct bytes level;
    struct branch *parent;
    struct index children;
    LIST_HEAD(, filter) filters; /* that end here */
};

void mqtt_tree_add(struct branch *root, struct filter *filter);
/* Remove a filter, if it is in the tree. */
void mqtt_tree_remove(struct filter *filter);
/* Visit each filter that matches a name, once. `visit` must not change the tree. */
void mqtt_tree_match(const struct branch *root, struct bytes name,
                     void (*visit)(void *arg, struct filter *filter), void *arg);
/* The memory of a filter with this text, if it shares no branch. */
size_t mqtt_tree_cost(struct bytes text);

#endif /* STREAMIT_MQTT_TREE_H */
