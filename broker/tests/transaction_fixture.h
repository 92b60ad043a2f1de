/* transaction_fixture.h -- transactional producers and a reader of committed records, for the topic
 * "t". */
#ifndef STREAMIT_BROKER_TESTS_TRANSACTION_FIXTURE_H
#define STREAMIT_BROKER_TESTS_TRANSACTION_FIXTURE_H

#include "group_fixture.h"

enum { MOMENT_US = 50000, TIMEOUT_MS = 10000, TEXT_MAX = 200 };

struct producer {
    struct sti_transaction t;
    struct sti_request request;
    const char *key;     /* of the next records, or NULL */
    uint32_t timeout_ms; /* of its next INIT; 0: TIMEOUT_MS */
    int32_t sequences[2];
    int32_t state, leader_hint;
    unsigned visits, rows;
    struct sti_err err; /* of the last call */
    struct flag done;
};

/* Make a call once. @param value  the partition, or for END whether to commit */
int call_once(struct fixture *fix, struct producer *p, int operation, int32_t value);
int call(struct fixture *fix, struct producer *p, int operation, int32_t value);
int end(struct fixture *fix, struct producer *p, bool commit);
struct producer start(struct fixture *fix, const char *id, uint32_t flags);
void send_begin(struct fixture *fix, struct producer *p, int32_t partition, struct produce_call *c);
int send_one(struct fixture *fix, struct producer *p, int32_t partition);
/* Return the offsets that a reader of committed records gets, and the LSO. It reads batch by
 * batch. */
const char *visible(struct fixture *fix, int32_t partition);
struct broker_partition *partition_of(struct fixture *fix, int32_t partition);

#define SEND(p, partition) assert_int_equal(send_one(fix, p, partition), STI_OK)

#endif /* STREAMIT_BROKER_TESTS_TRANSACTION_FIXTURE_H */
