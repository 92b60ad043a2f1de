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
STI_CLIENT_API int sti_admin_alter_group(struct sti_client *client, const char *group,
                                         const struct sti_admin_setting *settings, size_t count,
                                         struct sti_err *err);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_QUEUES_H */
