/* forwarder.h -- the state of a forwarder, and what the files of this plugin share.
 *
 *     gateway --offered--> source --flight--> producer --librdkafka--> centre
 *             <--commit---        <--------------- acknowledgement ---
 *
 * A *source* is an assigned partition of the site, and a *flight* is one of its records that the
 * centre has not acknowledged. A *link* has one producer at a time.
 *
 * streamit/sink.h has the group, the steps and most reports. Only producer.c and properties.c speak
 * Kafka. The other files reach the centre through them, and get its errors as a struct fwd_refusal.
 *
 * Only the sink's strand uses these structs, unless a comment names another thread.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_FORWARDER_H
#define STREAMIT_FORWARDER_KAFKA_FORWARDER_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "origins.h"
#include "schemas.h"
#include "streamit/alloc.h"
#include "streamit/minmax.h"
#include "streamit/sink.h"
#include "window.h"

#define FWD_NEVER UINT64_MAX

enum {
    FWD_LINKS = 3,
    FWD_BATCH_BYTES = 1000000 /* below the default limit of Kafka and of StreamIt */
};

struct fwd_conf {
    const char *to, *site, *topics, *target, *properties;
    struct fwd_registry_conf registry;
    int32_t compression;
    bool forwards_copies;
    int64_t bytes_per_s;
};

extern const char *const fwd_compressions[];

/* Why the centre has not stored a record. */
struct fwd_refusal {
    enum fwd_cause {
        FWD_CAUSE_NONE,
        FWD_CAUSE_PRODUCER, /* it says nothing about the record: the producer has failed */
        FWD_CAUSE_RECORD,   /* it is a record of the batch */
        FWD_CAUSE_PARTITION,
        FWD_CAUSE_TOPIC /* it is missing or forbidden */
    } cause;
    bool is_about_time, is_own_cluster;
    char reason[88];
};

struct fwd_flight {
    TAILQ_ENTRY(fwd_flight) in_source, in_producer;
    struct fwd_source *source; /* NULL after a revocation */
    struct fwd_route *route;
    int64_t offset;
    struct fwd_mark previous; /* the record of its source before it */
    int64_t timestamp;
    uint64_t sent_us;
    uint64_t overtaken_us;       /* 0, or when a later one was first acknowledged before it */
    uint64_t acknowledged_bytes; /* of its producer, at that time */
    uint32_t bytes;
    int32_t slot;  /* its partition at the centre; -1: a question. librdkafka's threads read it */
    bool is_probe; /* nothing follows it to its partition until it is acknowledged */
};
TAILQ_HEAD(fwd_flights, fwd_flight);

/* What keeps a source from being forwarded. */
enum fwd_trouble {
    FWD_FINE,
    FWD_SEARCHING, /* the centre has refused a batch, and halving finds the record at fault */
    FWD_SKIPPING,  /* an operator has skipped a refused record, and gives up the rest of its run */
    FWD_SUSPECT,   /* the next record got no response in time */
    FWD_REFUSED,   /* the centre refuses the next record */
    FWD_BLOCKED    /* it refuses the topic or the partition, or does not acknowledge */
};

struct fwd_source {
    struct sti_sink_partition part;
    char *target;    /* its topic at the centre */
    uint32_t spread; /* chooses the partition of records without a key */
    struct fwd_origin *origin;
    struct fwd_schema_use schemas;
    int64_t first_commit; /* what the group had at the assignment, until the first record; or 0 */
    bool owes_commit;     /* of `taken` */
    int64_t first_end;    /* of the log, when that was first known; -1 until then */
    bool has_looped;      /* it has left out a record of this site */

    struct fwd_flights flights; /* in the order of the log, all in one producer */
    uint32_t flight_count;
    struct fwd_mark taken;   /* the last record that it has taken since the rewind */
    struct fwd_link *link;   /* of its flights */
    struct fwd_route *route; /* in that link's producer; NULL: not looked up yet */
    bool is_held;         /* the record that it has not taken waits for its origin or its schema */
    int32_t awaited_slot; /* that record's partition at the centre; -1: not known */

    enum fwd_trouble trouble;
    struct fwd_refusal refusal;
    int64_t refused_offset, refused_timestamp;
    int64_t skipped_first, skipped_count; /* of the current run */
    uint32_t suspect_count;               /* the next records, of which the centre may refuse one */
    uint32_t flights_max;                 /* while there are such records */
    uint64_t trouble_us, retry_us;
    bool is_judged; /* the producer that has its flights has refused one */
};

/* A topic of the centre, in one producer. */
struct fwd_route {
    SLIST_ENTRY(fwd_route) node;
    struct rd_kafka_topic_s *topic;
    _Atomic int32_t partition_count; /* 0: not known. librdkafka's threads set it */
    bool is_probing;                 /* a question for that number is in flight */
    int32_t slot_count;
    struct fwd_slot {
        uint64_t acknowledged_us; /* 0: never */
        uint32_t flight_count;
    } * slots; /* one for each partition */
};

struct fwd_producer {
    SLIST_ENTRY(fwd_producer) node; /* in forwarder->retired */
    struct rd_kafka_s *client;
    struct rd_kafka_queue_s *events;
    bool is_identified, is_own_cluster; /* see fwd_producer_check */
    bool is_watched;                    /* an event wakes the forwarder */
    SLIST_HEAD(, fwd_route) routes;
    uint32_t route_count;

    struct fwd_flights flights; /* including those that have failed */
    uint32_t flight_count;      /* this and the next two count only those without a result */
    uint64_t flight_bytes, probe_bytes;
    uint64_t acknowledged_bytes;
    uint64_t progress_us; /* the last acknowledgement, or the first flight after a quiet time */
    uint64_t failed_us;   /* 0, or since when it takes no records and waits to be replaced */

    pthread_t destroyer;
    _Atomic bool is_released; /* by the destroyer or the forwarder; the second one frees it */
};

struct fwd_link {
    struct fwd_producer *producer; /* or NULL */
    bool is_single; /* one record of a source is in flight, so the producer is not idempotent */
    struct window window;
    uint64_t restart_us; /* the earliest time for the next producer */
    uint64_t restart_pause_us;
};

struct forwarder {
    struct sti_sink sink;
    const struct fwd_conf *conf;
    struct fwd_site site;
    struct fwd_origins origins;
    struct fwd_schemas schemas;
    struct fwd_trials trials;

    /* sources.c */
    uint32_t source_count;
    uint64_t rate_remainder; /* what `send_us` lacks, in units of 1 / bytes_per_s microseconds */
    uint64_t send_us;        /* by the limit on the rate, the earliest time for the next record */

    /* Sources in trouble use other links, so that their failures do not disturb the rest: `trial`
     * for a search, and otherwise `single`, whose producer reports each error and survives it. */
    union {
        struct {
            struct fwd_link main, trial, single;
        };
        struct fwd_link links[FWD_LINKS];
    };
    uint32_t batch_bytes;               /* of the next producer */
    SLIST_HEAD(, fwd_producer) retired; /* those whose destroyers may still run */
    uint64_t check_us; /* the earliest time to check a centre while nothing waits */
    uint64_t close_us; /* before this time, only a long idle time closes the main producer */

    /* report.c */
    bool is_reported_unstored;
    struct sti_metric *skipped;
};

static inline struct forwarder *fwd_of(struct sti_sink *sink)
{
    return (struct forwarder *)sink;
}

static inline struct fwd_source *fwd_source_of(struct sti_sink_partition *part)
{
    return (struct fwd_source *)part;
}

#define FWD_SOURCES_FOREACH(source, fwd)                                                           \
    for ((source) = fwd_source_of((fwd)->sink.partitions); (source) != NULL;                       \
         (source) = fwd_source_of((source)->part.next))

/* True if the centre refuses the next record of a source, or its topic. */
static inline bool fwd_source_is_stopped(const struct fwd_source *source)
{
    return source->trouble == FWD_REFUSED || source->trouble == FWD_BLOCKED;
}

/* ---- forwarder.c ---------------------------------------------------------------------------- */

extern const struct sti_sink_callbacks fwd_callbacks;

/* Let a producer take no more records. It is replaced, and its sources are read again. */
void fwd_fail(struct forwarder *fwd, struct fwd_producer *producer);
/* Note that a producer can reach no broker of the centre, or cannot go on with it. */
void fwd_lose_contact(struct forwarder *fwd, struct fwd_producer *producer);

/* ---- sources.c ------------------------------------------------------------------------------ */

/* These implement callbacks of the sink. */
void fwd_source_assigned(struct sti_sink_partition *part);
void fwd_source_revoked(struct sti_sink_partition *part);
bool fwd_source_offered(struct sti_sink_partition *part, const struct sti_record *record,
                        int32_t leader_epoch);
void fwd_source_deleted(struct sti_sink_partition *part);

/* Take the acknowledgement of a flight, before its producer frees it. */
void fwd_source_acknowledged(struct forwarder *fwd, struct fwd_flight *flight);
/* Give up a refused flight if its source is skipping. @return true if its producer may free it */
bool fwd_source_skips(struct forwarder *fwd, struct fwd_flight *flight, struct fwd_refusal refusal);
/* Take the refusal of a flight, which may be a question.
 * @param batch_count  the records that have failed with it */
void fwd_sources_refused(struct forwarder *fwd, const struct fwd_flight *flight,
                         struct fwd_refusal refusal, size_t batch_count);
/* Note that a link's oldest flight, and all that were sent until `sent_us`, get no response. */
void fwd_sources_stalled(struct forwarder *fwd, const struct fwd_link *link, uint64_t sent_us);
/* Close the spans of all sources, when the client is paused for good. */
void fwd_sources_close(struct forwarder *fwd);
/* Offer the records again that have waited for their origins or schemas. */
void fwd_sources_release(struct forwarder *fwd);
/* Drop the flights of a link whose producer is about to be retired, and read them again. */
void fwd_sources_rewind(struct forwarder *fwd, const struct fwd_link *link);
/* True if a source of the link waits for nothing but a producer. */
bool fwd_sources_need(struct forwarder *fwd, const struct fwd_link *link);
/* Resume the sources that can send again, and pause or resume the whole client. */
void fwd_sources_resume(struct forwarder *fwd);

/* ---- producer.c ----------------------------------------------------------------------------- */

/* Give a link a producer. It begins to connect, and never waits for that.
 * @return STI_OK; STI_E_CONFIG, for example if a certificate cannot be read */
[[nodiscard]] int fwd_producer_open(struct forwarder *fwd, struct fwd_link *link,
                                    struct sti_err *err);
/* Take the producer from a link, and destroy it on another thread. No source may have its flights. */
void fwd_producer_retire(struct forwarder *fwd, struct fwd_link *link);
/* Free the retired producers that are destroyed. @return the number of the others */
uint32_t fwd_producers_collect(struct forwarder *fwd);
/* Wait a moment for those others, and leave them to their threads. After the last step. */
void fwd_producers_abandon(struct forwarder *fwd, uint32_t deadline_ms);

/* @return a refusal if a producer is known to have reached the site's own cluster; or no cause */
struct fwd_refusal fwd_producer_check(const struct forwarder *fwd, struct fwd_producer *producer);

/* Find or add the route to a topic. @return NULL if librdkafka refuses its name */
struct fwd_route *fwd_route_get(struct fwd_producer *producer, const char *topic);
/* Choose the partition for the records without a key of one partition of a site. */
uint32_t fwd_spread_of(const char *site, const char *topic, int32_t index);
/* The partition of a record at the centre, among the first `count`. */
int32_t fwd_route_slot(struct fwd_route *route, const struct sti_record *record, uint32_t spread,
                       int32_t count);
/* True if a record can go to that partition without a risk to the order. */
bool fwd_route_is_open(const struct fwd_route *route, int32_t slot, uint64_t now_us);
/* True if a link with a producer has room for another record. */
bool fwd_link_has_room(const struct fwd_link *link);
/* Send a record, with one more header. The caller has set `route` and `slot` of the flight.
 * With the slot -1 it is a *question*: nothing is stored, but the route learns its partitions.
 * @return no cause, and the producer owns the flight; or why the record was not taken */
struct fwd_refusal fwd_producer_send(struct forwarder *fwd, struct fwd_producer *producer,
                                     struct fwd_flight *flight, const struct sti_record *record,
                                     const char *origin);
/* Take the acknowledgements, refusals and errors of a link's producer. From the first call on, they
 * wake the forwarder. */
void fwd_producer_poll(struct forwarder *fwd, struct fwd_link *link);
/* True if the centre has ever responded to this producer. */
bool fwd_producer_had_contact(struct fwd_producer *producer);

/* ---- properties.c --------------------------------------------------------------------------- */

struct rd_kafka_conf_s;

/* Build librdkafka's configuration. The caller destroys it. Any thread.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int fwd_properties_build(const struct fwd_conf *conf, uint32_t batch_bytes,
                                       bool is_single, struct rd_kafka_conf_s **out,
                                       struct sti_err *err);

/* ---- report.c ------------------------------------------------------------------------------- */

/* Find the metric of records that are left out. */
void fwd_report_init(struct forwarder *fwd);
/* Report the sources that wait for schemas, and origins that are not stored. */
void fwd_report(struct sti_sink *sink);
/* Count a record that is left out because it has been at this site before. */
void fwd_report_loop(struct forwarder *fwd, struct fwd_source *source, int64_t offset);
/* Log the run of refused records that a source has skipped, if there is one. */
void fwd_report_skipped(struct forwarder *fwd, struct fwd_source *source);
/* Tell the sink what stops a source, if anything does. */
void fwd_report_trouble(struct fwd_source *source);

#endif /* STREAMIT_FORWARDER_KAFKA_FORWARDER_H */
