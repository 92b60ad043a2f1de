/* forwarder.h -- the state of forwarder_http, and what its files share.
 *
 * A *source* is an assigned partition. To send, it gets one of `requests_max` *slots* for a turn:
 *
 *     FREE -> GATHERING -> [DECODING <-> DECODED] -> SENDING -> SENT -> FREE
 *                 '-> STORING (a dead letter) -> FREE
 *
 * Only slots hold records, so memory depends neither on the backlog nor on the number of partitions.
 * What a turn has not delivered is dropped, and read from the log again.
 *
 * The sink's strand owns everything, except that a slot belongs to streamit.serde while it is
 * DECODING, and to its sender's thread while it is SENDING. A store to `stage` passes it on.
 */
#ifndef STREAMIT_FORWARDER_HTTP_FORWARDER_H
#define STREAMIT_FORWARDER_HTTP_FORWARDER_H

#include <pthread.h>
#include <stdatomic.h>
#include <sys/queue.h>

#include "parcel.h"
#include "streamit/minmax.h"
#include "streamit/serde.h"
#include "streamit/sink.h"

#define HOOK_GROUP_PREFIX STI_PLUGIN_GROUP_PREFIX "forwarder."
#define HOOK_SECOND_US    UINT64_C(1000000)

/* libcurl needs about twice the CPU time for a request that a fast receiver needs. */
enum { HOOK_SENDERS_MAX = 2 };

enum hook_stage {
    HOOK_FREE,
    HOOK_GATHERING,
    HOOK_DECODING,
    HOOK_DECODED,
    HOOK_SENDING,
    HOOK_SENT,
    HOOK_STORING
};

/* The target with one content of its secret files. Only the strand changes `refs`. */
struct hook_secrets {
    struct hook_target target;
    char *headers, *credentials, *secret; /* NULL: the option is not set */
    uint32_t refs;
};

struct hook_source {
    struct sti_sink_partition part;
    struct hook_slot *slot; /* or NULL */
    TAILQ_ENTRY(hook_source) in_queue;
    bool is_queued;

    /* After a failure, these limits make the next batch the same one, or a half of it. */
    int64_t last_max;     /* an offset; -1: none */
    uint32_t records_max; /* 0: none */

    uint64_t trouble_us; /* 0, or since when its next record is not delivered */
    uint64_t retry_us;
    bool suspects_receiver; /* as far as is known, its trouble is that of all partitions */
    uint32_t doublings;     /* of its timeout */

    uint32_t dead_letter_count; /* since the last delivery */
    struct hook_refusal {
        int64_t offset; /* -1: none */
        int32_t leader_epoch;
        char reason[HOOK_REASON_SIZE], excerpt[HOOK_EXCERPT_LEN + 1];
    } refusal; /* of the record that becomes a dead letter when it is read again */
};

struct hook_slot {
    struct hook_forwarder *fwd;
    _Atomic enum hook_stage stage;
    struct hook_source *source;   /* NULL after a revocation. Only the strand uses it */
    struct hook_secrets *secrets; /* of this turn */

    /* The records that were taken, which have one epoch. Those before `next` are in the parcel, or
     * do not match the filter. */
    int64_t first, last, next; /* -1 before the first one */
    int32_t leader_epoch;
    bool is_full;
    uint64_t due_us; /* the end of GATHERING */
    struct hook_parcel parcel;
    uint32_t committed_count; /* of its requests. Only the strand uses it */

    /* decode.c */
    struct sti_batch_builder *encoded; /* the records from the first that needs decoding; or NULL */
    struct sti_serde_decode call;
    struct sti_request request;
    bool is_cut;                    /* the parcel takes no more of them */
    struct sti_err decode_err;      /* why the record at `next` must wait */
    char warning[HOOK_REASON_SIZE]; /* about a condition of the filter; or "" */
    uint64_t warning_bit;

    /* sender.c. The strand may use the atomic members at any time. */
    _Atomic uint32_t delivered_count;
    _Atomic bool is_halted, is_aborted; /* end after the current request; or at once */
    uint32_t doublings;                 /* that of the source */
    struct hook_response response;      /* to the last request */
    struct hook_transfer *transfer;
    struct hook_sender *sender; /* always the same one */
};

/* A thread, with the connections of its slots. */
struct hook_sender {
    struct hook_forwarder *fwd;
    CURLM *multi;
    pthread_t thread;
};

struct hook_forwarder {
    struct sti_sink sink;
    const struct hook_conf *conf;
    char address[HOOK_ADDRESS_SIZE];
    struct hook_slot *slots;
    size_t slot_count;

    /* secrets.c */
    struct hook_secrets *secrets; /* for the next turn */
    uint64_t renewed_us;          /* when their files were read */
    bool has_stale_secrets;       /* a file was invalid then */

    /* sources.c */
    TAILQ_HEAD(, hook_source) queue; /* those that wait for a slot, or for their retry */
    uint64_t delivered_us;           /* the time of the last delivery */
    uint64_t failing_us;             /* 0, or since when no request has succeeded */
    uint64_t probe_us;               /* meanwhile, the earliest time for a retry of any source */
    bool has_met_tombstone;          /* in a batch */

    /* decode.c */
    struct sti_binding serde; /* its vtable is NULL if the node has none */
    char principal[HOOK_TOPIC_SIZE];
    pthread_mutex_t mu;
    pthread_cond_t call_ended;
    uint32_t call_count;             /* @locks mu */
    _Atomic uint64_t met_conditions; /* a bit for each one that some record could meet */
    char warning[HOOK_REASON_SIZE];
    uint64_t warning_bit;
    size_t encoded_bytes_max; /* 0, or half of the last batch that was too large for the decoder */

    /* sender.c */
    struct hook_sender senders[HOOK_SENDERS_MAX];
    size_t sender_count;
    _Atomic bool is_stopping;
    _Atomic uint64_t quiet_us;  /* a Retry-After forbids all requests until then */
    _Atomic uint64_t failed_us; /* 0, or when the receiver has last failed */
};

static inline struct hook_forwarder *hook_of(const struct hook_source *source)
{
    return (struct hook_forwarder *)source->part.sink;
}

/* ---- sources.c ------------------------------------------------------------------------------ */

extern const struct sti_sink_callbacks hook_callbacks;

/* Free what a slot holds for its turn. */
void hook_slot_clear(struct hook_slot *slot);

/* ---- trouble.c: decides how a source goes on after a turn ------------------------------------ */

void hook_source_delivered(struct hook_source *source);
/* The receiver has not accepted a request. */
void hook_source_failed(struct hook_source *source, const struct hook_request *request,
                        const struct hook_response *response, int32_t leader_epoch);
/* A record cannot be delivered. Make it a dead letter, or stop at it. */
void hook_source_refuse(struct hook_source *source, const struct hook_refusal *refusal);
/* The dead letter of `source->refusal` is not stored. */
void hook_source_stop(struct hook_source *source, const char *why);
/* The next record waits for the decoder, or for memory. */
void hook_source_postpone(struct hook_source *source, const char *why);
/* Forget the trouble of a source, whose record is gone. */
void hook_source_clear(struct hook_source *source);
/* Take the receiver for present if no source retries any more. No response could end the alarm. */
void hook_trouble_review(struct hook_forwarder *fwd);
/* True if a source may have a turn. Otherwise there is a step when it may. */
bool hook_source_is_due(struct hook_source *source);
/* Note that it has got one. */
void hook_source_begins(struct hook_source *source);

/* ---- secrets.c ------------------------------------------------------------------------------ */

/* Make fwd->secrets match the options and their files. An error leaves it as it is.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int hook_secrets_read(struct hook_forwarder *fwd, struct sti_err *err);
/* The same for a running forwarder, which logs an error. */
void hook_secrets_renew(struct hook_forwarder *fwd);
struct hook_secrets *hook_secrets_ref(struct hook_secrets *secrets);
/* NULL is allowed. */
void hook_secrets_unref(struct hook_secrets *secrets);

/* ---- dead_letter.c -------------------------------------------------------------------------- */

/* Publish the record that `source->refusal` names.
 * @return STI_OK: `published` follows with `tag`; STI_E_WOULD_BLOCK; or why it is not stored */
[[nodiscard]] int hook_dead_letter_publish(const struct hook_source *source,
                                           const struct sti_record *record, uint64_t tag,
                                           struct sti_err *err);

/* ---- decode.c ------------------------------------------------------------------------------- */

/* Bind streamit.serde, and let it check the filter. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int hook_decode_start(struct hook_forwarder *fwd, struct sti_err *err);
/* Cancel the calls, and wait for them. After the last step. */
void hook_decode_stop(struct hook_forwarder *fwd);
/* True if a record must pass through streamit.serde. */
bool hook_decode_is_needed(const struct hook_slot *slot, const struct sti_record *record);
/* Keep such a record in `encoded`. @return false if there is no room for it */
bool hook_decode_keep(struct hook_slot *slot, const struct sti_record *record);
/* Move the kept records into the parcel. Call it after GATHERING, and in the stage DECODED.
 * @return true if the slot is DECODING now; false if there is no more to do */
bool hook_decode_continue(struct hook_slot *slot);
/* Update the health condition about the filter. */
void hook_decode_report(struct hook_forwarder *fwd);

/* ---- sender.c ------------------------------------------------------------------------------- */

/* Start the threads, which send the requests of each slot that is SENDING, one after the other. */
[[nodiscard]] int hook_sender_start(struct hook_forwarder *fwd, struct sti_err *err);
/* End the threads and their connections. After the last step. */
void hook_sender_stop(struct hook_forwarder *fwd);
/* Let one look at its slots again. */
void hook_sender_wake(struct hook_sender *sender);

#endif /* STREAMIT_FORWARDER_HTTP_FORWARDER_H */
