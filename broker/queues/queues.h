/* queues.h -- the delivery of records to queue groups: node-wide state, lifecycle and entry points. */
#ifndef STREAMIT_BROKER_QUEUES_QUEUES_H
#define STREAMIT_BROKER_QUEUES_QUEUES_H

#include "broker/partition/readers.h"
#include "lib/base/hash_table.h"
#include "streamit/broker_queues.h"

struct brk_queues {
    struct broker *broker;
    struct sti_work *work; /* counts the groups */
    struct sti_collector collector;
    pthread_mutex_t calls_mu; /* for `state` of each struct sti_queue_call */

    pthread_mutex_t mu;        /* protects the fields below */
    struct list groups;        /* of struct que_group */
    struct hash_table by_name; /* the same groups */
    struct list series;        /* of struct que_series; the first is group="*" */
    uint32_t series_count;     /* without that one */
    uint32_t failing;          /* partitions whose dead letters cannot be written */
};

/* The lifecycle of this folder: see struct brk_module in plugin.c. */
bool brk_queues_init(struct broker *broker, const void *options);
void brk_queues_start(struct broker *broker);
void brk_queues_drain(struct broker *broker);
void brk_queues_stop(struct broker *broker);
bool brk_queues_stopped(struct broker *broker, uint32_t deadline_ms);
void brk_queues_fini(struct broker *broker);
/* Implements `drop_queue` of struct brk_groups. */
void brk_queues_drop(struct broker *broker, const char *name);
/* Implements `resume_queue` of struct brk_groups. */
void brk_queues_resume(struct broker *broker, const char *name, const uint8_t topic_id[16],
                       int32_t partition, const char *payer);
/* Implements `news` of struct brk_partitions_callbacks, for a reader without a row. */
void brk_queues_on_news(struct brk_reader *reader);

/* ---- struct sti_broker documents these calls and their errors -------------------------------- */

int brk_queue_open(void *self, const struct sti_request *request, const char *name,
                   struct sti_queue_session **out, struct sti_err *err);
int brk_queue_call(void *self, struct sti_queue_call *call, struct sti_err *err);
void brk_queue_cancel(void *self, struct sti_queue_call *call);
void brk_queue_return(void *self, struct sti_queue_session *session, uint32_t index);
void brk_queue_close(void *self, struct sti_queue_session *session);

#endif /* STREAMIT_BROKER_QUEUES_QUEUES_H */
