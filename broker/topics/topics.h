/* topics.h -- changes of topics, and the effects of committed changes on this node. */
#ifndef STREAMIT_BROKER_TOPICS_TOPICS_H
#define STREAMIT_BROKER_TOPICS_TOPICS_H

#include "broker/catalog/catalog.h"
#include "broker/common/propose.h"
#include "broker/limits/quota.h"
#include "broker/partition/partition.h"
#include "lib/limits/resource_pool.h"

/* A topic that the configuration declares. */
struct broker_declared {
    const char *where; /* the location, such as "node.cfg:12: topics[0]" */
    const char *name;
    int64_t partitions, replication;  /* 0: the node's default */
    struct sti_option_strings config; /* settings, each as "KEY=VALUE" */
};

/* A flag of struct sti_topic_change: the node creates one of its internal topics. */
#define BROKER_TOPIC_INTERNAL 0x80000000u

struct broker_topics_conf {
    struct sti_option_rows declared; /* of struct broker_declared */
    bool auto_create_topics, auto_create_kafka_only;
    bool delete_topics;
    int64_t auto_create_parallel;
    int64_t default_partitions;
    int64_t default_replication; /* 0: broker_topic_default_replication */
    int64_t partitions_per_topic_max;
    /* Read these four through broker_topics_capacity, which derives their defaults. */
    int64_t partitions_max, topics_max, partitions_per_client_max, topics_per_client_max;
    bool limit_topic_settings;
    int64_t metrics_topics_max;
};

/* What each client has created (limits.c). */
struct broker_owners {
    struct resource_pool topics, partitions; /* charged under admin_mu */
};

/* A topic with its own series of metrics. */
struct broker_own_series {
    struct broker_topic *topic;
    struct pool_account *account; /* of its creator */
};

/* The state of the per-topic metrics (metrics.c). */
struct broker_topic_series {
    struct broker *broker;
    struct sti_collector collector;
    pthread_mutex_t mu;
    struct broker_counts gone;     /* counters of deleted topics that had no series. @locks mu */
    struct resource_pool owners;   /* counts the series of each creator */
    struct broker_own_series *own; /* the oldest first. @locks mu */
    size_t own_count;
};

enum { BROKER_MISSING_SLOTS = 1024, BROKER_WANTED_MAX = 64 };

/* A series of requests for a topic that does not exist (autocreate.c). */
struct broker_wanted_topic {
    uint64_t first_us, last_us;
    uint64_t requests; /* 0: the slot is free */
    char name[STI_TOPIC_NAME_MAX + 1];
};

/* The result of broker_missing_topics_list. */
struct broker_missing_topics {
    const char *names[BROKER_WANTED_MAX + 1]; /* NULL-terminated; they point into `copy` */
    struct broker_wanted_topic copy[BROKER_WANTED_MAX];
};

/* The state of claims.c. */
struct broker_claims {
    pthread_mutex_t mu;       /* a leaf */
    struct list reservations; /* @locks mu */
    struct broker_periodic_task task;
    struct broker_proposal proposal; /* in use while `proposing` is set */
    _Atomic bool proposing;
};

struct broker_topics {
    _Atomic uint64_t progress_us; /* when the last open or close of a partition ended */
    const struct broker_topics_conf *conf;
    /* Callback: image->removals has changed. It runs without a lock, and must not block. */
    void (*removals_changed)(struct broker *broker);
    /* Callback: start to create an internal topic. False if the node does not create this one. */
    bool (*create_internal)(struct broker *broker, const char *name);
    /* Hashes of the names that were logged as missing (autocreate.c); 0: free. */
    _Atomic uint64_t missing[BROKER_MISSING_SLOTS];
    pthread_mutex_t wanted_mu;                            /* a leaf */
    struct broker_wanted_topic wanted[BROKER_WANTED_MAX]; /* @locks wanted_mu */
    _Atomic uint64_t joined_us;                           /* when this process joined its cluster */
    /* The fields from here to auto_count are protected by admin_mu. */
    bool booted; /* commands take effect: from broker_topics_open_all to broker_topics_close_all */
    uint64_t index; /* the last command that has taken effect */
    /* Deletions that wait for their commit or for the removal of files. */
    struct list deletions;
    struct list flying, queued; /* changes of limited clients: proposed, and not proposed yet */
    struct list postponed;      /* topics whose new partitions wait for removals (apply.c) */
    struct list reserved;       /* changes that add partitions, and are not applied yet */
    int64_t reserved_topics, reserved_partitions; /* the sums over `reserved` */
    struct list auto_creations;                   /* topics that are being created on first use */
    int64_t auto_count;                           /* the length of that list */
    struct broker_topic_series series;
    struct broker_owners owners;
    struct broker_claims claims;
    /* The next three fields belong to applied_index.c. @locks admin_mu */
    void *stored_note; /* the Done message from before the start; NULL once booted */
    /* Topics with file changes that are pending or not recorded; referenced. */
    struct broker_topic *undone;
    bool note_needed;
    struct broker_periodic_task note_task;
    struct broker_periodic_task validators_task; /* reports missing validators: validators.c */
    struct broker_periodic_task recheck;         /* see broker_recheck_run */
    uint32_t disks_down;                         /* separate disks, at its last run */
    struct broker_periodic_task declared_task;   /* applies the declarations: declared.c */
    struct broker_declarations *declarations;    /* see declarations.h */
    atomic_bool declared_busy;                   /* a call of that task is in flight */
    struct {
        struct broker_periodic_task periodic_task;
        bool reported; /* orphans were logged; only the periodic task writes this, under admin_mu */
        bool missed_deletions; /* more than the metadata lists; constant once `booted` */
        uint64_t delay_ms;     /* before the last retry, or 0; only the periodic task uses this */
        void *left;            /* a tree of the logs whose removal has failed. @locks admin_mu */
        bool left_changed;     /* since the last search began. @locks admin_mu */
    } orphans;
};

extern const struct sti_metadata_fsm broker_fsm;

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_topics_init(struct broker *broker, const void *conf);
void broker_topics_fini(struct broker *broker);
/* Callback of struct broker_partitions_callbacks: a partition has finished opening or closing. */
void broker_topic_settled(struct broker_topic *topic, struct broker_partition *part, bool closed,
                          int status, const struct sti_err *err);
/* Schedule a search for replicas that must be copied again, and for disks that went down. */
void broker_topics_schedule_recheck(struct broker *broker);
/* Read the note that says which commands this node has carried out on its files.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_IO, STI_E_NO_MEMORY */
[[nodiscard]] int broker_applied_index_load(struct broker *broker, struct sti_err *err);
/* Start opening the local partitions of all topics, and finish interrupted deletions. From now on,
 * committed commands take effect at once. */
void broker_topics_open_all(struct broker *broker);
/* Start the search for files that belong to no replica of this node (orphans.c). Any thread. */
void broker_orphans_start(struct broker *broker);
/* Stop the periodic tasks of this folder, and complete the requests that wait for a partition to
 * open. */
void broker_topics_drain(struct broker *broker);
/* Register and unregister the collector of the per-topic metrics (metrics.c). */
void broker_topic_metrics_start(struct broker *broker);
void broker_topic_metrics_stop(struct broker *broker);
/* Close all partitions, and wait for them. Returns false if none closes for `deadline_ms`. */
bool broker_topics_close_all(struct broker *broker, uint32_t deadline_ms);

/* True if a topic has append.mode=mirror. It may be NULL. */
bool broker_topic_is_copy(const struct catalog_topic *topic);

/* The limits on topics and partitions: the options, or what fits into node.memory_bytes_max. */
struct catalog_limits broker_topics_capacity(const struct sti_host *host,
                                             const struct broker_topics_conf *conf);
/* Check the length and the characters of a topic name. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_topic_name_check(const char *name, struct sti_err *err);
/* The replicas of a topic if neither the client nor broker.default_replication gives a number. */
int32_t broker_topic_default_replication(const struct broker *broker,
                                         const struct catalog_image *image);
/* The replicas of a topic if the client gives no number. */
int32_t broker_topic_replication(const struct broker *broker, const struct catalog_image *image);
/* Fail if the name belongs to an internal topic, which clients may not change.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_topic_check_not_reserved(const char *name, struct sti_err *err);

/* Write the owner of a request, or "" if its client may alter the cluster. */
void broker_owner_of(struct broker *broker, const struct sti_request *request,
                     char owner[CLIENT_NAME_SIZE]);
/* Write a new random topic ID. */
void broker_topic_id_new(const struct broker *broker, uint8_t id[16]);

/* Visit each topic that a checked alteration applies to, with its values before and after it. */
void broker_alter_visit(const struct broker *broker, const struct catalog_image *image,
                        const struct sti_topic_change *call,
                        void (*visit)(void *arg, const struct catalog_topic *topic,
                                      const struct topic_config *before,
                                      const struct topic_config *after),
                        void *arg);

/* The creation of a topic from remote logs. */
struct broker_restoration {
    struct sti_topic_change call; /* name, counts, settings, STI_TOPIC_VALIDATE_ONLY and `done` */
    uint8_t id[16];               /* from broker_topic_id_new */
    const struct catalog_remote *remotes;
    const char *adopted_folders, *sources;
};
/* Create such a topic. The caller has authorized it. The result arrives through call.done. */
void broker_topic_restore(struct broker *broker, struct broker_restoration *restoration);

/* Check the topics that the configuration declares, without the metadata (declared.c).
 * @return STI_OK, STI_E_CONFIG (the message begins with the location) */
[[nodiscard]] int broker_declared_check(const struct sti_host *host,
                                        const struct topic_config_defaults *defaults,
                                        const struct broker_topics_conf *conf, struct sti_err *err);
/* Create the missing declared topics on a standalone node, and wait for them.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int broker_declared_start(struct broker *broker, struct sti_err *err);
/* Apply the declarations in the background, once the node serves. Temporary failures are retried,
 * and others are logged. */
void broker_declared_start_background(struct broker *broker);
/* Take the declarations of a reload. `rows` is borrowed until the broker ends. */
void broker_declared_reload(struct broker *broker, struct sti_option_rows rows);
/* Give all local replicas their values again (apply.c). */
void broker_topics_reconfigure(struct broker *broker);
/* Periodic task function: handle the next declaration. Its completion schedules the next run. */
uint64_t broker_declared_run(void *ctx);

/* Start creating an unknown topic in the background, if broker.auto_create_topics is set and
 * broker.auto_create_kafka_only is not. Concurrent requests share one creation.
 * @param err  in: the error for the unknown topic; it may be replaced
 * @return STI_E_UNAVAILABLE (the topic is being created; retry), STI_E_UNKNOWN_TOPIC (it will not
 * be created), STI_E_PERMISSION_DENIED, or another error that has made the creation fail */
[[nodiscard]] int broker_auto_create(struct broker *broker, const struct sti_request *request,
                                     const char *name, struct sti_err *err);
/* The same for a client that asks for the creation, as Kafka's Metadata request does. This ignores
 * broker.auto_create_kafka_only, and also creates internal topics. */
[[nodiscard]] int broker_auto_create_asked(struct broker *broker, const struct sti_request *request,
                                           const char *name, struct sti_err *err);
/* Count a request for a missing topic with a valid name. Any thread. */
void broker_missing_topics_note(struct broker *broker, const char *name, uint64_t now_us);
/* List the topics that clients wait for, that `image` lacks, and that the caller may describe.
 * Any thread, without locks. */
void broker_missing_topics_list(struct broker *broker, const struct sti_request *request,
                                const struct catalog_image *image, uint64_t now_us,
                                struct broker_missing_topics *out);
/* Log that broker.auto_create_topics would have created a topic, unless that was logged before. */
void broker_topic_log_missing(struct broker *broker, const struct sti_request *request,
                              const char *name);

/* ---- functions of struct sti_broker, which documents them ----------------------------------- */

/* These three return STI_OK, after which the result arrives through call->done, or
 * STI_E_UNAVAILABLE if the node is not serving. */
[[nodiscard]] int broker_create_topic(void *self, struct sti_topic_change *call,
                                      struct sti_err *err);
[[nodiscard]] int broker_alter_topic(void *self, struct sti_topic_change *call,
                                     struct sti_err *err);
[[nodiscard]] int broker_delete_topic(void *self, struct sti_topic_change *call,
                                      struct sti_err *err);
/* These four return STI_OK, an error of broker_request_enter, or one of STI_E_PERMISSION_DENIED,
 * STI_E_UNKNOWN_TOPIC and STI_E_UNKNOWN_PARTITION. broker_find_leader may also
 * return an error of broker_auto_create. */
[[nodiscard]] int broker_list_topics(void *self, const struct sti_request *request,
                                     void (*visit)(void *arg, const struct sti_topic_info *topic),
                                     void *arg, struct sti_err *err);
[[nodiscard]] int
broker_describe_topic(void *self, const struct sti_request *request, const char *name,
                      void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                      struct sti_err *err);
[[nodiscard]] int
broker_describe_settings(void *self, const struct sti_request *request, const char *name,
                         void (*visit)(void *arg, const struct sti_topic_config *config), void *arg,
                         struct sti_err *err);
[[nodiscard]] int broker_find_leader(void *self, const struct sti_request *request,
                                     const char *name, int32_t partition, struct sti_node_info *out,
                                     struct sti_err *err);

#endif /* STREAMIT_BROKER_TOPICS_TOPICS_H */
