/* options.h -- the configuration of the broker: one struct for each folder. */
#ifndef STREAMIT_BROKER_OPTIONS_H
#define STREAMIT_BROKER_OPTIONS_H

#include "broker/cluster/cluster.h"
#include "broker/compaction/compaction.h"
#include "broker/groups/groups.h"
#include "broker/tiering/tiering.h"
#include "broker/transactions/transactions.h"
#include "streamit/assignment.h"

struct brk_conf {
    struct topic_config_defaults defaults;
    const char *metadata, *replication; /* names of instances; NULL: the only one */
    struct brk_limits_conf limits;
    struct brk_partitions_conf partitions;
    struct brk_cluster_conf cluster;
    struct brk_compaction_conf compaction;
    struct brk_topics_conf topics;
    struct brk_tiering_conf tiering;
    struct brk_requests_conf requests;
    struct brk_groups_conf groups;
    struct brk_transactions_conf transactions;
};

/* All options, terminated by NULL. They do not change once main has begun. */
extern const struct sti_option *brk_options[];

/* The function of struct sti_broker, which documents it. */
int brk_describe_options(void *self, const struct sti_request *request,
                         void (*visit)(void *arg, const struct sti_topic_config *option), void *arg,
                         struct sti_err *err);

#endif /* STREAMIT_BROKER_OPTIONS_H */
