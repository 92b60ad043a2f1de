/* assignment.c -- merges a coordinator's response into the sorted assignment of a member. */
#include "assignment.h"

#include <stdlib.h>
#include <string.h>

static int compare(const void *a, const void *b)
{
    const struct client_assignment_entry *x = a, *y = b;
    int order = x->topic == y->topic ? 0 : strcmp(x->topic, y->topic);
    if (order == 0) {
        order = (x->partition > y->partition) - (x->partition < y->partition);
    }
    return order != 0 ? order : memcmp(x->topic_id, y->topic_id, sizeof x->topic_id);
}

bool client_assignment_update(struct client_assignment *assignment,
                              struct client_assignment_entry *response, size_t count)
{
    struct client_assignment_entry *entries =
        malloc((assignment->count + count + 1) * sizeof *entries);
    if (entries == NULL) {
        return false;
    }
    if (count > 0) {
        qsort(response, count, sizeof *response, compare);
    }

    /* Merge the two sorted lists. `order` is negative for a partition that only the old list has,
     * positive for one that only the response has, and 0 if both have it. */
    size_t old = 0;
    size_t fresh = 0;
    size_t out = 0;
    while (old < assignment->count || fresh < count) {
        int order;
        if (old == assignment->count) {
            order = 1;
        } else if (fresh == count) {
            order = -1;
        } else {
            order = compare(&assignment->entries[old], &response[fresh]);
        }

        /* A partition that the application has not begun to read needs no revocation. */
        bool begun = order <= 0 && assignment->entries[old].state != ENTRY_ASSIGNED;
        if (begun) {
            entries[out] = assignment->entries[old];
            entries[out++].state = order == 0 ? ENTRY_READING : ENTRY_REVOKED;
        } else if (order >= 0) {
            entries[out] = response[fresh];
            entries[out].reader = NULL;
            entries[out++].state = ENTRY_ASSIGNED;
        }

        if (order <= 0) {
            old++;
        }
        if (order >= 0) {
            fresh++;
        }
    }

    free(assignment->entries);
    assignment->entries = entries;
    assignment->count = out;
    return true;
}

size_t client_assignment_count(const struct client_assignment *assignment,
                               enum client_entry_state state)
{
    size_t count = 0;
    for (size_t i = 0; i < assignment->count; i++) {
        count += assignment->entries[i].state == state;
    }
    return count;
}

void client_assignment_remove(struct client_assignment *assignment, enum client_entry_state state)
{
    size_t kept = 0;
    for (size_t i = 0; i < assignment->count; i++) {
        if (assignment->entries[i].state != state) {
            assignment->entries[kept++] = assignment->entries[i];
        }
    }
    assignment->count = kept;
}

void client_assignment_free(struct client_assignment *assignment)
{
    free(assignment->entries);
    *assignment = (struct client_assignment){.count = 0};
}
