/* tree.c -- the tree of filters. tree.h has the contract. */
#include "tree.h"

#include "names.h"

enum { ALLOCATION_BYTES = 32 }; /* of the allocator, and in an index */

void mqtt_tree_add(struct branch *root, struct filter *filter)
{
    struct branch *branch = root;

    for (struct bytes rest = filter->text; rest.data != NULL;) {
        const struct bytes level = mqtt_take_level(&rest);
        struct branch *child = mqtt_index_find(&branch->children, level);

        if (child == NULL) {
            child = sti_xcalloc(1, sizeof *child + level.len);
            child->level = (struct bytes){memcpy(child + 1, level.data, level.len), level.len};
            child->parent = branch;
            mqtt_index_add(&branch->children, &child->level);
        }
        branch = child;
    }

    filter->branch = branch;
    LIST_INSERT_HEAD(&branch->filters, filter, in_branch);
}

void mqtt_tree_remove(struct filter *filter)
{
    struct branch *branch = filter->branch;
    if (branch == NULL) {
        return;
    }

    LIST_REMOVE(filter, in_branch);
    filter->branch = NULL;
    while (branch->parent != NULL && branch->children.count == 0 && LIST_EMPTY(&branch->filters)) {
        struct branch *parent = branch->parent;

        mqtt_index_drop(&parent->children, branch->level);
        free(branch);
        branch = parent;
    }
}

struct search {
    void (*visit)(void *arg, struct filter *filter);
    void *arg;
};

static void visit_filters(const struct search *search, const struct branch *branch)
{
    struct filter *filter;

    if (branch != NULL) {
        LIST_FOREACH(filter, &branch->filters, in_branch)
        {
            search->visit(search->arg, filter);
        }
    }
}

/* The depth is that of a filter, which has at most FILTER_LEN_MAX levels. */
static void match(const struct search *search, const struct branch *branch, struct bytes rest,
                  bool has_wildcards)
{
    if (branch == NULL) {
        return;
    }

    /* "a/#" matches "a" too. */
    if (has_wildcards) {
        visit_filters(search, mqtt_index_find(&branch->children, bytes_of("#")));
    }
    if (rest.data == NULL) {
        visit_filters(search, branch);
        return;
    }

    const struct bytes level = mqtt_take_level(&rest);
    if (has_wildcards) {
        match(search, mqtt_index_find(&branch->children, bytes_of("+")), rest, true);
    }
    match(search, mqtt_index_find(&branch->children, level), rest, true);
}

void mqtt_tree_match(const struct branch *root, struct bytes name,
                     void (*visit)(void *arg, struct filter *filter), void *arg)
{
    /* Names that begin with '$' must be asked for by name. */
    match(&(struct search){visit, arg}, root, name, name.data[0] != '$');
}

size_t mqtt_tree_cost(struct bytes text)
{
    size_t cost = sizeof(struct filter) + ALLOCATION_BYTES + 2 * text.len;

    while (text.data != NULL) {
        (void)mqtt_take_level(&text);
        cost += sizeof(struct branch) + ALLOCATION_BYTES;
    }
    return cost;
}
