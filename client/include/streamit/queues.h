/* streamit/queues.h -- the administration of queue groups. client.h has the rules for all
 * functions.
 *
 * A queue group hands single records to workers, which use Kafka's protocol for share groups. The
 * functions of client.h list, describe, reset and delete it. In its description, `committed` is the
 * first unfinished record, and `lag` counts the unfinished and the undelivered records. Workers
 * share partitions, so `member_id` is "".
 *
 * Caveats. Workers are not stored. So a new coordinator refuses resets and deletions with
 * STI_E_UNAVAILABLE for one session timeout (45 s), which is longer than the default timeout_ms.
 */
#ifndef STREAMIT_QUEUES_H
#define STREAMIT_QUEUES_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Numbers of records in one partition, as last stored. A delivery alone stores nothing. */
struct sti_admin_queue_partition {
    int64_t unfinished;   /* delivered, and not finished */
    int64_t dead_waiting; /* unfinished, because their dead letters are not written yet */
    int64_t dead;         /* ended as dead letters, or dropped for lack of a dead-letter topic */
};

struct sti_admin_queue {
    const struct sti_admin_queue_partition *partitions; /* one for each row of `offsets` */
    size_t config_count;                   /* 0: the client lacks DESCRIBE_CONFIGS of the group */
    const struct sti_admin_config *config; /* each `source` is "default" or "group" */
    bool settings_only;                    /* the group does not exist, but has settings */
    const int64_t *failed; /* for each row of `offsets`: see sti_admin_failed_records */
};

/* Return what a result of sti_admin_describe_group says about a queue group, or NULL for a consumer
 * group. It is valid until that result is freed. */
STI_CLIENT_API const struct sti_admin_queue *
sti_admin_group_queue(const struct sti_admin_group_description *description);

/* Return the `count` settings in such a result: all of a queue group, or those that are set for a
 * consumer group. There are none without DESCRIBE_CONFIGS. They are freed with the result. */
STI_CLIENT_API const struct sti_admin_config *
sti_admin_group_config(const struct sti_admin_group_description *description, size_t *count);

/* Change `count` settings of a group, which need not exist yet. All apply, or none.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (name or setting); STI_E_RESOURCE_EXHAUSTED (the client
 * has settings for too many groups); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_alter_group(struct sti_client *client, const char *group,
                                                       const struct sti_admin_setting *settings,
                                                       size_t count, struct sti_err *err);

enum sti_admin_failed_action {
    STI_FAILED_LIST = 0,
    STI_FAILED_RETRY = 1,  /* deliver them again, with a new count of deliveries */
    STI_FAILED_DISCARD = 2 /* finish them; they stay in the topic */
};

/* The offsets from `first` to `last`, inclusive. */
struct sti_admin_run {
    int64_t first, last;
};

struct sti_admin_failed {
    int64_t count; /* before the action */
    size_t run_count;
    const struct sti_admin_run *runs; /* the first of these records, in at most 1,024 runs */
};

/* Apply an action to the failed records among some offsets of a partition. These have used up their
 * deliveries in a group without a dead-letter topic. Workers may be running. If the request had to
 * be repeated, `count` may lack the records of the first attempt.
 * @param out  returned; free it with sti_admin_failed_free
 * @return STI_OK; STI_E_PRECONDITION (the group has never read the partition); a request error */
STI_NODISCARD STI_CLIENT_API int
sti_admin_failed_records(struct sti_client *client, const char *group, const char *topic,
                         int32_t partition, struct sti_admin_run offsets,
                         enum sti_admin_failed_action action, struct sti_admin_failed **out,
                         struct sti_err *err);
/* Free that result. `failed` may be NULL. */
STI_CLIENT_API void sti_admin_failed_free(struct sti_admin_failed *failed);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_QUEUES_H */
