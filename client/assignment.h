/* assignment.h -- the partitions of a member of a consumer group, between what the group's owner
 * says and what the application reads. Without I/O, threads and clocks.
 *
 *     GIVEN --the application begins--> READ --the owner wants it back--> TAKEN --given up--> gone
 *
 * An answer of the owner is the whole truth. What it does not name and was never begun is gone at
 * once; what it names again is kept.
 */
#ifndef STREAMIT_CLIENT_ASSIGNMENT_H
#define STREAMIT_CLIENT_ASSIGNMENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum cl_entry_state { ENTRY_ASSIGNED, ENTRY_READING, ENTRY_REVOKED };

struct reader;

struct cl_assignment_entry {
    const char *topic; /* lives as long as the client */
    int32_t partition;
    int32_t epoch;        /* of the record before `offset`, -1: not known */
    uint8_t topic_id[16]; /* another one: the topic was deleted and created again */
    int64_t offset;       /* to begin at */
    enum cl_entry_state state;
    struct reader *reader; /* the consumer's, unless GIVEN */
};

/* By topic, partition and id. All zero: none. */
struct cl_assignment {
    struct cl_assignment_entry *rows;
    size_t count;
};

/* Take over an answer. `answer` is sorted, and free again afterwards.
 * @return false: no memory, nothing has changed */
bool cl_assignment_update(struct cl_assignment *assignment, struct cl_assignment_entry *answer,
                          size_t count);
/* How many are in that state? */
size_t cl_assignment_count(const struct cl_assignment *assignment, enum cl_entry_state state);
/* Remove those in that state. */
void cl_assignment_remove(struct cl_assignment *assignment, enum cl_entry_state state);
void cl_assignment_free(struct cl_assignment *assignment);

#endif /* STREAMIT_CLIENT_ASSIGNMENT_H */
