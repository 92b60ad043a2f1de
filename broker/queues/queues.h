/* queues.h -- the delivery of records to queue groups: node-wide state, lifecycle and entry
 * points. */
#ifndef STREAMIT_BROKER_QUEUES_QUEUES_H
#define STREAMIT_BROKER_QUEUES_QUEUES_H

#include "broker/partition/readers.h"
#include "lib/base/hash_table.h"
#include "streamit/broker_queues.h"

struct broker_queues {
    struct broker *broker;
    struct sti_work *work; /* counts the groups */
    struct sti_collector collector;
    pthread_mutex_t calls_mu; /* for `state` of each struct sti_queue_call */

    pthread_mutex_t mu;        /* protects the fields below */
    struct list groups;        /* of struct queue_group */
    struct hash_table by_name; /* the same groups */
    struct list series;        /* of struct queue_series; the first is group="*" */
    uint32_t series_count;     /* without that one */
    uint32_t failing;          /* partitions whose dead letters cannot be written */
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_queues_init(struct broker *broker, const void *options);
void broker_queues_start(struct broker *broker);
void broker_queues_drain(struct broker *broker);
void broker_queues_stop(struct broker *broker);
bool broker_queues_stopped(struct broker *broker, uint32_t deadline_ms);
void broker_queues_fini(struct broker *broker);
/* Implements `drop_queue` of struct broker_groups. */
void broker_queues_drop(struct broker *broker, const char *name);
/* Implements `resume_queue` of struct broker_groups. */
void broker_queues_resume(struct broker *broker, const char *name, const uint8_t topic_id[16],
                          int32_t partition, const char *payer);
/* Implements `report_queue_deleted` of struct broker_groups. */
void broker_queues_report_deleted(struct broker *broker, const char *name, const char *topic,
                                  int64_t records);
/* Implements `reader_changed` of struct broker_partitions_callbacks, for a reader without a fetch
 * result. */
void broker_queues_on_change(struct broker_reader *reader);

/* ---- struct sti_broker documents these calls and their errors -------------------------------- */

[[nodiscard]] int broker_queue_open(void *self, const struct sti_request *request, const char *name,
                                    struct sti_queue_session **out, struct sti_err *err);
[[nodiscard]] int broker_queue_call(void *self, struct sti_queue_call *call, struct sti_err *err);
void broker_queue_cancel(void *self, struct sti_queue_call *call);
void broker_queue_return(void *self, struct sti_queue_session *session, uint32_t index);
void broker_queue_close(void *self, struct sti_queue_session *session);

#endif /* STREAMIT_BROKER_QUEUES_QUEUES_H */
