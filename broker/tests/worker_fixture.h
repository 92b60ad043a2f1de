/* worker_fixture.h -- the workers of the queue group "g", which reads the topic "t". */
#ifndef STREAMIT_BROKER_TESTS_WORKER_FIXTURE_H
#define STREAMIT_BROKER_TESTS_WORKER_FIXTURE_H

#include "fixture.h"
#include "streamit/broker_queues.h"

enum { WORKER_WAIT_MS = 200 };

struct worker {
    struct fixture *fix;
    struct sti_queue_call call; /* its inputs stay from call to call */
    struct sti_queue_row row, *rows[1];
    struct sti_queue_ack ack;
    struct flag done;
    unsigned calls;
    /* The last response. "0-2 5x2 1:7" has offsets 0 to 2, the second delivery of offset 5, and
     * offset 7 of partition 1. An error is the name of its status. */
    char got[400];
    uint32_t records, batches;
};

/* Change a setting of the group. */
void queue_set(struct fixture *fix, const char *key, const char *value);
/* Join and leave the group, so that each partition has a state. The group has no backoff. */
void queue_create(struct fixture *fix);
/* Return streamit_queue_NAME of a group, or -1 if there is no such series. */
int64_t queue_metric(struct fixture *fix, const char *group, const char *name);

/* Open a session for all partitions, with STI_QUEUE_RECORD_LIMIT. `request` may be NULL. */
void worker_open(struct fixture *fix, struct worker *w, const struct sti_request *request);
void worker_close(struct worker *w);
/* Give the next call an acknowledgement for w->row.partition. */
void worker_prepare(struct worker *w, int type, int64_t first, int64_t last);
/* Begin a call. @return as queue_call */
int worker_send(struct worker *w, uint32_t max_records, uint32_t wait_ms);
bool worker_is_done(struct worker *w);
/* Wait for the response. @return w->got */
const char *worker_wait(struct worker *w);
/* Whole calls. @return w->got; the status of the row */
const char *worker_take(struct worker *w, uint32_t max_records);
int worker_ack(struct worker *w, int type, int64_t first, int64_t last);

#define TAKE(w, max_records, expected) assert_string_equal(worker_take(w, max_records), expected)
#define ACK(w, type, first, last)                                                                  \
    assert_int_equal(worker_ack(w, STI_QUEUE_##type, first, last), STI_OK)

#endif /* STREAMIT_BROKER_TESTS_WORKER_FIXTURE_H */
