/* options.h -- the configuration of the broker: one struct for each folder. */
#ifndef STREAMIT_BROKER_OPTIONS_H
#define STREAMIT_BROKER_OPTIONS_H

#include "broker/cluster/cluster.h"
#include "broker/compaction/compaction.h"
#include "broker/groups/groups.h"
#include "broker/tiering/tiering.h"
#include "broker/transactions/transactions.h"
#include "streamit/assignment.h"

struct broker_conf {
    struct topic_config_defaults defaults;
    const char *metadata, *replication; /* names of instances; NULL: the only one */
    struct broker_limits_conf limits;
    struct broker_partitions_conf partitions;
    struct broker_cluster_conf cluster;
    struct broker_compaction_conf compaction;
    struct broker_topics_conf topics;
    struct broker_tiering_conf tiering;
    struct broker_requests_conf requests;
    struct broker_groups_conf groups;
    struct broker_transactions_conf transactions;
};

/* All options, terminated by NULL. They do not change once main has begun. */
extern const struct sti_option *broker_options[];

/* Log option_ignored for each option that is set, but cannot apply on this node. Such a value is
 * not refused, because the files of earlier releases must still start a node.
 * @thread main, after the broker has bound its plugins */
void broker_options_warn(struct broker *broker, const struct broker_conf *conf);

/* The function of struct sti_broker, which documents it. */
[[nodiscard]] int broker_describe_options(void *self, const struct sti_request *request,
                                          void (*visit)(void *arg,
                                                        const struct sti_topic_config *option),
                                          void *arg, struct sti_err *err);

#endif /* STREAMIT_BROKER_OPTIONS_H */
