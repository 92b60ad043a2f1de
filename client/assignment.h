/* assignment.h -- tracks the partitions of a group member between the coordinator's assignment and
 * what the application reads. The code uses no I/O, threads or clocks.
 *
 *     ASSIGNED --the application starts--> READING --revoked--> REVOKED --released--> removed
 *
 * Each response of the coordinator is the complete assignment. A partition that it omits is removed
 * at once if it is still ASSIGNED. A REVOKED partition that it lists again is READING again.
 */
#ifndef STREAMIT_CLIENT_ASSIGNMENT_H
#define STREAMIT_CLIENT_ASSIGNMENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum client_entry_state { ENTRY_ASSIGNED, ENTRY_READING, ENTRY_REVOKED };

struct reader;

struct client_assignment_entry {
    const char *topic; /* lives as long as the client */
    int32_t partition;
    int32_t epoch;        /* epoch of the record before `offset`; -1: not known */
    uint8_t topic_id[16]; /* changes when the topic is deleted and created again */
    int64_t offset;       /* the first offset to read */
    enum client_entry_state state;
    struct reader *reader; /* NULL while the state is ENTRY_ASSIGNED */
};

/* Entries sorted by topic, partition and topic id. All zero is an empty assignment. */
struct client_assignment {
    struct client_assignment_entry *entries;
    size_t count;
};

/* Apply a response of the coordinator. `response` is borrowed, and sorted in place.
 * @return false if memory runs out; nothing has changed then */
bool client_assignment_update(struct client_assignment *assignment,
                              struct client_assignment_entry *response, size_t count);
/* Return the number of entries in a state. */
size_t client_assignment_count(const struct client_assignment *assignment,
                               enum client_entry_state state);
/* Remove the entries in a state. */
void client_assignment_remove(struct client_assignment *assignment, enum client_entry_state state);
/* Free the entries, and leave the assignment empty. */
void client_assignment_free(struct client_assignment *assignment);

#endif /* STREAMIT_CLIENT_ASSIGNMENT_H */
