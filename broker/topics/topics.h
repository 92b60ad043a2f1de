/* topics.h -- changes of topics, and what a committed change does on this node. */
#ifndef STREAMIT_BROKER_TOPICS_TOPICS_H
#define STREAMIT_BROKER_TOPICS_TOPICS_H

#include "broker/catalog/catalog.h"
#include "broker/partition/partition.h"

/* A topic that the configuration declares. */
struct brk_declared {
    const char *where; /* "node.cfg:12: topics[0]" */
    const char *name;
    int64_t partitions, replication;  /* 0: the node's default */
    struct sti_option_strings config; /* "segment.bytes=..." */
};

/* A flag of struct sti_topic_change: the node makes one of its own topics. */
#define BRK_TOPIC_INTERNAL 0x80000000u

struct brk_topics_conf {
    struct sti_option_rows declared; /* struct brk_declared */
    bool auto_create_topics;
    int64_t auto_create_parallel;
    int64_t default_partitions, default_replication;
    int64_t partitions_per_topic_max, partitions_max, topics_max;
    int64_t metrics_topics_max;
};

/* metrics.c: which topics have series of their own. */
struct brk_topic_series {
    struct broker *broker;
    struct sti_collector collector;
    pthread_mutex_t mu;
    struct brk_counts gone; /* of deleted topics without: @locks mu */
    int64_t own;            /* topics with series: @locks mu */
};

struct brk_topics {
    const struct brk_topics_conf *conf;
    bool booted;                  /* @locks admin_mu: commands are acted on at once */
    uint64_t index;               /* @locks admin_mu: of the last one that was */
    struct brk_change *deletions; /* @locks admin_mu: calls that wait for a purge */
    struct brk_change *reserved;  /* @locks admin_mu: granted by the limits, not applied yet */
    int64_t reserved_topics, reserved_partitions; /* @locks admin_mu: of those */
    struct brk_auto_creation
        *auto_creations; /* @locks admin_mu: topics that are being made on demand */
    int64_t auto_count;  /* @locks admin_mu */
    struct brk_topic_series series;
    /* Which changes this node has carried out: applied_index.c. @locks admin_mu */
    void *done;               /* a Done message: as noted before the start; NULL after it */
    struct brk_topic *undone; /* whose files are not as agreed, or not noted yet; references */
    bool note_needed;
    struct brk_ticker note_ticker;
    struct brk_ticker recheck;         /* tries again to remove the files of deleted topics */
    struct brk_ticker declared_ticker; /* creates declared topics in a cluster: declared.c */
    size_t declared;                   /* number of rows that are finished */
    struct {
        struct brk_ticker ticker;
        bool
            reported; /* some were found since the start: @locks admin_mu, for all but the ticker */
    } orphans;
};

extern const struct sti_metadata_fsm brk_fsm;

void brk_topics_init(struct broker *broker, const struct brk_topics_conf *conf);
void brk_topics_fini(struct broker *broker);
/* A partition has finished opening or closing: struct brk_partitions_callbacks. */
void brk_topic_settled(struct brk_partition *part, bool closed, int status,
                       const struct sti_err *err);
/* Look soon for replicas that have to be copied again, and for files that could not be removed. */
void brk_topics_schedule_recheck(struct broker *broker);
/* Read what this node has done before. @return STI_OK, STI_E_DATA_LOSS, STI_E_IO, STI_E_NO_MEMORY
 */
int brk_applied_index_load(struct broker *broker, struct sti_err *err);
/* Act on the cluster state. Partitions are opened from then on. */
void brk_topics_open_all(struct broker *broker);
/* Look for topics that the metadata has lost: orphans.c */
void brk_orphans_start(struct broker *broker);
/* The work that repeats ends, and what waits for partitions to be opened is answered. */
void brk_topics_drain(struct broker *broker);
/* Take part in visits of the metrics from the start on, until the stop: metrics.c */
void brk_topic_metrics_start(struct broker *broker);
void brk_topic_metrics_stop(struct broker *broker);
/* Close everything, and wait until the deadline. @return false: something still runs */
bool brk_topics_close_all(struct broker *broker, uint32_t deadline_ms);

/* Is the name free for topics of clients? Those of the node itself are changed by nobody else.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
int brk_topic_check_not_reserved(const char *name, struct sti_err *err);

/* declared.c: the topics that the configuration declares. Checked by themselves (create), then made
 * where they are missing (start). @return STI_OK, STI_E_CONFIG: the message begins with the place
 */
int brk_declared_check(const struct sti_host *host, const struct topic_config_defaults *defaults,
                       const struct brk_topics_conf *conf, struct sti_err *err);
int brk_declared_start(struct broker *broker, struct sti_err *err);
/* The same in a cluster, in the background: whichever node is first creates a topic. Failures are
 * logged, and tried again where that can help. */
void brk_declared_start_background(struct broker *broker);
uint64_t brk_declared_run(void *ctx);

/* autocreate.c: a topic is not there. With broker.auto_create_topics it is made in the background,
 * once for all who ask.
 * @param err  says that the topic is unknown, and is replaced
 * @return STI_E_UNAVAILABLE: it is being made, ask again; STI_E_UNKNOWN_TOPIC: it will not be;
 * STI_E_PERMISSION_DENIED; or why it cannot be */
int brk_auto_create(struct broker *broker, const struct sti_request *request, const char *name,
                    struct sti_err *err);

/* ---- calls of the broker interface: see struct sti_broker ---- */

int brk_create_topic(void *self, struct sti_topic_change *call, struct sti_err *err);
int brk_alter_topic(void *self, struct sti_topic_change *call, struct sti_err *err);
int brk_delete_topic(void *self, struct sti_topic_change *call, struct sti_err *err);
int brk_list_topics(void *self, const struct sti_request *request,
                    void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                    struct sti_err *err);
int brk_describe_topic(void *self, const struct sti_request *request, const char *name,
                       void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                       struct sti_err *err);
int brk_find_leader(void *self, const struct sti_request *request, const char *name,
                    int32_t partition, struct sti_node_info *out, struct sti_err *err);

#endif /* STREAMIT_BROKER_TOPICS_TOPICS_H */
