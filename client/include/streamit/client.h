/* streamit/client.h -- the manual of libstreamit, the C client library of StreamIt.
 *
 * A program opens one `sti_client` for a cluster, and uses it for any number of producers,
 * consumers and administrative calls. The client has one thread, the *poll thread*, which does all
 * network work. Producers and consumers start no threads. This function sends one record:
 *
 *     static int send_hello(void (*on_delivery)(void *, const struct sti_delivery *),
 *                           struct sti_err *err)
 *     {
 *         struct sti_client_config config;
 *         struct sti_producer_config options;
 *         struct sti_client *client = NULL;
 *         struct sti_producer *producer = NULL;
 *         struct sti_producer_topic *topic = NULL;
 *         struct sti_producer_record record = {.partition = STI_PARTITION_ANY, .value = "hello",
 *                                              .value_len = 5, .timestamp_ms = STI_TIMESTAMP_NOW};
 *         sti_client_config_init(&config);
 *         config.servers = "localhost:8080";
 *         sti_producer_config_init(&options);
 *         options.on_delivery = on_delivery; // reports whether the record was stored
 *         int rc;
 *         if ((rc = sti_client_new(&client, &config, err)) == STI_OK &&
 *             (rc = sti_producer_new(&producer, client, &options, err)) == STI_OK &&
 *             (rc = sti_producer_topic_open(&topic, producer, "orders", err)) == STI_OK &&
 *             (rc = sti_producer_send(topic, &record, err)) == STI_OK) {
 *             rc = sti_producer_flush(producer, 30000, err);
 *         }
 *         sti_producer_close(producer, 0);
 *         sti_client_free(client);
 *         return rc;
 *     }
 *
 * Errors. A function that can fail returns STI_OK or a negative STI_E_* code of streamit/status.h.
 * It fills `err`, which may be NULL, with a message. `err->traits` says whether a retry may
 * succeed, and whether the outcome is unknown (STI_TRAIT_INDEFINITE).
 *
 * Request errors. Every function that sends a request to a server can fail with these codes. The
 * comments below call them "a request error", and list all other codes:
 *   STI_E_UNAVAILABLE        no server was reached, or none could serve the request
 *   STI_E_TIMED_OUT, STI_E_CONNECTION_LOST    no response arrived; the outcome is unknown
 *   STI_E_THROTTLED, STI_E_NOT_LEADER, STI_E_NOT_CONTROLLER, STI_E_COORDINATOR_MOVED,
 *   STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH, STI_E_NOT_ENOUGH_REPLICAS, STI_E_REPLICAS_LOST
 *                            a temporary condition that the client's retries did not overcome
 *   STI_E_UNAUTHENTICATED, STI_E_PERMISSION_DENIED    the client or the operation was refused
 *   STI_E_INVALID_ARGUMENT   the server rejects an argument, such as a malformed name
 *   STI_E_UNSUPPORTED        the server is too old, or lacks a plugin or a feature level
 *   STI_E_MESSAGE_TOO_LARGE  the request or the response exceeds a size limit
 *   STI_E_IO, STI_E_DISK_FULL, STI_E_POISONED, STI_E_DATA_LOSS    the server's storage has failed
 *   STI_E_CANCELLED          sti_client_cancel was called
 *   STI_E_WOULD_BLOCK        the function was called on the poll thread, and would have to wait
 *   STI_E_NO_MEMORY, STI_E_INTERNAL    in the client or the server; also a malformed response
 * The client passes a server's code on unchanged, so a newer server or a plugin may add codes.
 *
 * Quotas. A client over a quota is slowed, and gets no error: throttle time does not count against
 * timeout_ms and delivery_timeout_ms of a configuration. It does count against the time that is
 * passed to a poll, flush or close, and against the timeouts of sessions and transactions, which
 * the server measures. See on_throttled. STI_E_THROTTLED comes from the other limits of a server.
 *
 * Threads. Any thread may call any function, also concurrently, unless its comment says otherwise.
 * Do not use an object after calling its free or close function. Callbacks run on the poll thread,
 * unless their comment says otherwise. They stall the whole client, so they must not block.
 *
 * Memory. Arguments are borrowed until the function returns, unless its comment says otherwise. A
 * record is copied once, into its batch.
 *
 * Configuration. Fill a struct with its init function, then change the fields that you need.
 * `struct_size` lets a program that was built with an older header run with a newer library.
 *
 * Caveats. gRPC does not survive fork(): a child must exec before it uses a client.
 */
#ifndef STREAMIT_CLIENT_H
#define STREAMIT_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/nodiscard.h"
#include "streamit/record_batch.h"
#include "streamit/status.h"

#ifdef __cplusplus
extern "C" {
#endif

#if defined(__GNUC__)
#define STI_CLIENT_API __attribute__((visibility("default")))
#else
#define STI_CLIENT_API
#endif

struct sti_client;
struct sti_producer;
struct sti_producer_topic;
struct sti_consumer;

/* ---- the client ------------------------------------------------------------------------------ */

#define STI_CLIENT_TLS             0x1u /* use TLS; each of the tls_ files implies this flag */
#define STI_CLIENT_ALLOW_PLAINTEXT 0x2u /* send passwords and tokens also without TLS */
/* Close a connection that makes no progress after 3 minutes instead of 20 s. Behind a proxy with
 * small buffers, Linux takes the whole transfer of a large request for such a time. */
#define STI_CLIENT_NARROW_LINK 0x4u

struct sti_client_config {
    uint32_t struct_size;
    uint32_t timeout_ms; /* of an administrative call, retries included (default: 30000) */
    /* Any servers of the cluster, as "host:port,[::1]:8080"; a missing port is 8080. The client
     * discovers the other servers, and uses them when these fail (default: "localhost:8080"). */
    const char *servers;
    const char *client_id;      /* name in the servers' logs and quotas (default: "libstreamit") */
    const char *trace_id;       /* sent with every call as x-trace-id (default: NULL, none) */
    uint64_t receive_bytes_max; /* a larger response is an error (default: 256 MiB) */
    uint32_t backoff_min_ms;    /* delay before the first retry (default: 20) */
    /* The delay doubles with each retry, up to this limit (default: 1000). Up to half of it is
     * subtracted at random. A server can request more, except for fetches and heartbeats. */
    uint32_t backoff_max_ms;
    uint32_t metadata_refresh_ms; /* interval of topic lookups; 0: never (default: 300000) */
    /* Bytes that a server may send ahead on each call (default: 4 MiB). A distant server needs rate
     * x round trip time. 0: gRPC chooses the size, which may grow to 100 MiB. */
    uint32_t receive_window_bytes;
    /* Called once if calls have waited for a second and no server was ever reached. `why` has the
     * failure of each server. It may also run on a thread that makes a call (default: NULL).
     * A reset or deletion of a group that has been refused for a second also causes this call. */
    void (*on_waiting)(void *arg, const char *why);
    void *arg;      /* passed to the callbacks of this struct */
    uint32_t flags; /* STI_CLIENT_* (default: 0) */
    /* Paths of PEM files. They are read again every second, for new connections. */
    const char *tls_ca; /* the CAs of the servers' certificates (default: NULL, the system's) */
    const char *tls_certificate; /* client certificate, then intermediate CAs (default: NULL) */
    const char *tls_key;         /* the private key of tls_certificate, not encrypted */
    const char *user, *password; /* either these or a token (default: NULL, no authentication) */
    const char *token;           /* from sti_admin_login; it is not renewed */
    void (*on_forwarding)(void *arg, const char *why); /* called once; see docs/guides/client.md */
    /* Called whenever a quota delays a request. `why` names the quota. The next attempt follows
     * after about `wait_ms`, which is at most 5000 (default: NULL). */
    void (*on_throttled)(void *arg, const char *why, uint32_t wait_ms);
};

/* Fill a client configuration with the defaults. */
STI_CLIENT_API void sti_client_config_init(struct sti_client_config *config);

/* Create a client and start its poll thread. Nothing is sent before the first call.
 *
 * Unreachable servers. Until the client has reached a server, a call fails within a second if all
 * `servers` refuse the connection or do not exist. The error is STI_E_UNAVAILABLE, with the reason
 * for each server. Otherwise the call is retried until its timeout. After the first lookup of a
 * topic, a server of another cluster counts as unreachable.
 *
 * TLS. A server's certificate must name the host that the client connects to. A failed handshake
 * counts as a refused connection. gRPC starts one thread that watches the files. Unless
 * $GRPC_VERBOSITY is set, a client with TLS switches gRPC's own log off for the whole process.
 *
 * Authentication. With a password the client logs in before its first call, and again when its
 * token expires; producers and consumers continue without an error. STI_E_UNAUTHENTICATED (the
 * password or `token` was refused) and STI_E_PERMISSION_DENIED are reported at once. The library
 * overwrites its copies of passwords and tokens when it frees them; gRPC's buffers are not covered.
 *
 * @return STI_OK; STI_E_INVALID_ARGUMENT (struct_size, servers, the backoffs, an unusable TLS file,
 * malformed credentials, a password or token without TLS); STI_E_NO_MEMORY; STI_E_INTERNAL (the
 * thread or the TLS credentials cannot be created) */
STI_NODISCARD STI_CLIENT_API int sti_client_new(struct sti_client **out,
                                                const struct sti_client_config *config,
                                                struct sti_err *err);

/* Cancel the requests in progress: administrative calls, commits, and lookups of topics and
 * offsets. They soon fail with STI_E_CANCELLED. Later calls are not affected. A callback may call
 * this function. For records, see sti_producer_purge and sti_consumer_wakeup. */
STI_CLIENT_API void sti_client_cancel(struct sti_client *client);

/* Stop the poll thread and free the client. Close all producers and consumers first; no call may be
 * in progress. A callback must not call this function. NULL is allowed. */
STI_CLIENT_API void sti_client_free(struct sti_client *client);

/* ---- producing ------------------------------------------------------------------------------- */

/* The producer's `partition` callback chooses, if there is one. Otherwise a record with a key goes
 * to sti_partition_of_key. Records without a key fill a batch for one partition, then move to the
 * least loaded of the next partitions that have a leader. */
#define STI_PARTITION_ANY (-1)
#define STI_TIMESTAMP_NOW (-1) /* the time of the call */

/* When the server acknowledges a record. */
enum sti_producer_acks {
    STI_PRODUCER_ACKS_QUORUM = 0, /* when it is in the log of every in-sync replica */
    STI_PRODUCER_ACKS_LEADER = 1, /* when it is in the leader's log */
    STI_PRODUCER_ACKS_NONE = 2    /* when the leader has accepted it; it may still be lost */
};

/* The delivery report for the records of one batch. It is borrowed until the callback returns. */
struct sti_delivery {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    /* STI_OK: the records are stored as `acks` requires. Otherwise a request error, or:
     * STI_E_UNKNOWN_TOPIC (deleted; later records go to a new topic with its name, if any);
     * STI_E_UNKNOWN_PARTITION; STI_E_MESSAGE_TOO_LARGE (max.message.bytes);
     * STI_E_INVALID_TIMESTAMP; STI_E_CORRUPT_BATCH; STI_E_RESOURCE_EXHAUSTED; STI_E_PRECONDITION
     * (an earlier batch failed); STI_E_CANCELLED (purge, close or stop); with idempotence
     * STI_E_FENCED, STI_E_OUT_OF_ORDER_SEQUENCE and STI_E_UNKNOWN_PRODUCER. */
    int status;
    uint32_t count;            /* number of records */
    void *const *opaques;      /* the `opaque` of each record, in the order of the sends */
    int64_t base_offset;       /* record i has offset base_offset + i; -1: no offsets */
    const struct sti_err *err; /* NULL with STI_OK; see "Unknown outcomes" at sti_producer_send */
    int32_t leader_epoch;
    int32_t replicas;        /* replicas that had the batch at the time of the response */
    int32_t replicas_synced; /* replicas that had synced it to disk */
    /* Normally -1. Otherwise the server has lost records of this partition, all below this offset,
     * that it had acknowledged to this producer. The next stored batch reports this once. */
    int64_t lost_end;
    /* Normally -1. With STI_E_INVALID_ARGUMENT or STI_E_INVALID_TIMESTAMP: the index of the first
     * record that a rule of the topic has refused. The others are not stored either, and may be
     * sent again. */
    int32_t refused_record;
};

struct sti_producer_record;

/* Stop the producer at its first failure. It then sends and retries nothing in any partition, so no
 * record is stored after a failed record of its partition. Unsent records are reported with
 * STI_E_CANCELLED, and sti_producer_send returns the first failure from then on. */
#define STI_PRODUCER_STOP_AT_FAILURE 0x1u

/* An idempotent producer also retries records whose outcome is unknown; none is stored twice. */
enum sti_producer_idempotence {
    STI_IDEMPOTENCE_AUTO = 0, /* on with STI_PRODUCER_ACKS_QUORUM, otherwise off */
    STI_IDEMPOTENCE_ON = 1,   /* requires STI_PRODUCER_ACKS_QUORUM */
    STI_IDEMPOTENCE_OFF = 2
};

struct sti_producer_config {
    uint32_t struct_size;
    int acks;        /* enum sti_producer_acks (default: quorum) */
    int codec;       /* enum sti_codec (default: none) */
    int codec_level; /* compression level (default: 0, the codec's own default) */
    /* How long a batch waits for more records; it also fills while its partition has a request in
     * flight. With 0 (default), a lone record leaves at once, and a steady stream every 0.5 ms. */
    uint32_t linger_ms;
    /* Size limit of a batch; the topic's max.message.bytes applies if it is lower. A larger record
     * gets a batch of its own (default: 1 MiB). */
    uint32_t batch_bytes;
    uint64_t window_bytes; /* a send waits at this many unacknowledged bytes (default: 32 MiB) */
    /* A record fails after this time, retries included (default: 30000). The time restarts whenever
     * its server stores another batch of this producer, so that a slow upload can finish. */
    uint32_t delivery_timeout_ms;
    uint32_t flags; /* STI_PRODUCER_* (default: 0) */
    void (*on_delivery)(void *arg, const struct sti_delivery *delivery); /* may be NULL */
    void *arg;
    uint32_t max_in_flight;  /* batches per partition; at most 5 with idempotence (default: 5) */
    uint32_t window_records; /* like window_bytes, in records (default: 1000000) */
    int32_t replicas_min;    /* refuse a batch if fewer replicas can store it (default: 0, off) */
    int32_t replicas_synced_min; /* likewise for replicas that sync it (default: 0, off) */
    /* A partitioner for records with STI_PARTITION_ANY (default: NULL). It returns a partition in
     * [0, count), or STI_PARTITION_ANY for the built-in choice, and receives the field `arg`. It
     * runs within sti_producer_send, possibly on several threads at the same time. */
    int32_t (*partition)(void *arg, const char *topic, const struct sti_producer_record *record,
                         int32_t count);
    int idempotence; /* enum sti_producer_idempotence (default: auto) */
    /* A name that stays the same when the application restarts. With it, the producer sends only
     * within transactions: see streamit/transactions.h (default: NULL, no transactions). */
    const char *transactional_id;
    uint32_t transaction_timeout_ms; /* the servers abort a longer one (default: 0, for 60 s) */
};

struct sti_producer_record {
    int32_t partition; /* a partition, or STI_PARTITION_ANY */
    uint32_t flags;    /* STI_SEND_*                                                   */
    const void *key;   /* NULL: no key */
    const void *value; /* NULL: a null value */
    size_t key_len, value_len;
    int64_t timestamp_ms; /* since the Unix epoch, or STI_TIMESTAMP_NOW */
    const struct sti_record_header *headers;
    size_t header_count;
    void *opaque; /* returned in the delivery report */
};

#define STI_SEND_NO_WAIT 0x1u /* return STI_E_WOULD_BLOCK if the window is full; do not wait */

/* Fill a producer configuration with the defaults. */
STI_CLIENT_API void sti_producer_config_init(struct sti_producer_config *config);

/* Create a producer. Nothing is sent yet.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (struct_size; unknown acks, idempotence or flags;
 * max_in_flight, window_records or delivery_timeout_ms is 0; idempotence without acks quorum or
 * with max_in_flight above 5; a transactional_id without idempotence, or not of 1 to 255 bytes);
 * STI_E_UNSUPPORTED (unknown codec); STI_E_NO_MEMORY */
STI_NODISCARD STI_CLIENT_API int sti_producer_new(struct sti_producer **out,
                                                  struct sti_client *client,
                                                  const struct sti_producer_config *config,
                                                  struct sti_err *err);

/* Look a topic up and return a handle for sending to it. Waits at most delivery_timeout_ms. A
 * server that creates topics on demand creates a missing one. The handle is valid until the
 * producer is closed; a second call with the same name returns the same handle.
 * @return STI_OK; STI_E_UNKNOWN_TOPIC; a request error */
STI_NODISCARD STI_CLIENT_API int sti_producer_topic_open(struct sti_producer_topic **out,
                                                         struct sti_producer *producer,
                                                         const char *name, struct sti_err *err);

/* Return the number of partitions of the topic, as of the latest lookup. */
STI_CLIENT_API int32_t sti_producer_topic_partitions(struct sti_producer_topic *topic);

/* Return the topic's max.message.bytes, the largest batch that it accepts, as last known. */
STI_CLIENT_API uint64_t sti_producer_topic_message_bytes_max(struct sti_producer_topic *topic);

/* Copy one record into the open batch of its partition. Waits while the window is full, and for
 * up to 50 ms if the partition has a backlog of full batches (docs/guides/client.md, Sending).
 * After STI_OK the record gets exactly one delivery report.
 *
 * Order. Records that one thread sends to one partition are stored in the order of the calls, if
 * they are stored. Up to max_in_flight batches of a partition are in flight. If the server refuses
 * one, it also refuses the later ones, and the producer resends all of them in order.
 *
 * Retries. Temporary failures are retried until delivery_timeout_ms has passed. An idempotent
 * producer (the default with acks quorum) also retries records whose outcome is unknown, for
 * example after STI_E_CONNECTION_LOST; the server stores them once. Without idempotence such a
 * failure is reported at once.
 *
 * Unknown outcomes. If a report has STI_TRAIT_INDEFINITE, the records may be stored, now or soon.
 * Sending them again risks duplicates. An idempotent producer reports this at the delivery timeout,
 * and when the server has dropped the producer's state while a response was missing.
 *
 * @return STI_OK; STI_E_WOULD_BLOCK (the window is full, with STI_SEND_NO_WAIT or in a callback);
 * STI_E_UNKNOWN_PARTITION; STI_E_MESSAGE_TOO_LARGE (more than 2^31 bytes); STI_E_NO_MEMORY;
 * STI_E_CANCELLED (the producer is closing); the failure that stopped the producer: STI_E_FENCED
 * (another producer uses its id), or with STI_PRODUCER_STOP_AT_FAILURE any status of a report;
 * with a transactional_id: STI_E_NO_TRANSACTION, or an error of sti_producer_commit */
STI_NODISCARD STI_CLIENT_API int sti_producer_send(struct sti_producer_topic *topic,
                                                   const struct sti_producer_record *record,
                                                   struct sti_err *err);

/* Send all queued records, and wait until every record has its delivery report.
 * @return STI_OK (the reports may contain failures); STI_E_TIMED_OUT; STI_E_WOULD_BLOCK (in a
 * callback) */
STI_NODISCARD STI_CLIENT_API int sti_producer_flush(struct sti_producer *producer,
                                                    uint32_t timeout_ms, struct sti_err *err);

#define STI_PURGE_QUEUED    0x1u /* records that wait to be sent or retried */
#define STI_PURGE_IN_FLIGHT 0x2u /* records in flight; their outcome is unknown */

/* Cancel the records that `what` (STI_PURGE_*) selects. Each is soon reported with STI_E_CANCELLED;
 * records in flight also have STI_TRAIT_INDEFINITE. Records that are sent during the purge may or
 * may not be purged. The function does not wait, and a callback may call it. */
STI_CLIENT_API void sti_producer_purge(struct sti_producer *producer, uint32_t what);

/* Flush for at most `timeout_ms`, fail the remaining records with STI_E_CANCELLED, and free the
 * producer and its topic handles. All reports are made before it returns. Sends and flushes that
 * wait on other threads return first; start no new ones. An open transaction is not flushed but
 * aborted, or else left to its timeout. A callback must not call this function. NULL is allowed. */
STI_CLIENT_API void sti_producer_close(struct sti_producer *producer, uint32_t timeout_ms);

/* Return the murmur2 hash of a key (seed 0x9747b28c), as Kafka's Java client computes it. */
STI_CLIENT_API uint32_t sti_murmur2(const void *data, size_t len);

/* Return the partition of a key, as Kafka's Java client chooses it: (murmur2 & 0x7fffffff) % count.
 * `count` must be positive. */
STI_CLIENT_API int32_t sti_partition_of_key(const void *key, size_t len, int32_t count);

/* ---- consuming ------------------------------------------------------------------------------- */

#define STI_START_END       (-1) /* the end of what can be read at the time of the call */
#define STI_START_BEGINNING (-2) /* the first offset that is still in the log */

/* A partition and a position in it. */
struct sti_assigned {
    const char *topic;
    int32_t partition;
    /* sti_records.epoch of the record before `offset`; 0: unknown. It lets the server detect that
     * it has lost that record. */
    uint32_t epoch;
    int64_t offset; /* first offset to read, or STI_START_*; ignored with a timestamp */
    /* If >= 0, start at the first record with this or a later timestamp, or at the end if there is
     * none. -1: start at `offset`. */
    int64_t timestamp_ms;
};

struct sti_consumer_config {
    uint32_t struct_size;
    uint32_t fetch_bytes; /* limit of a response; a larger batch comes whole (default: 1 MiB) */
    /* Fetching pauses while this many bytes wait for a poll (default: 16 MiB). Each server can add
     * one response and the client's receive_window_bytes. */
    uint64_t prefetch_bytes;
    /* Limit of a decompressed batch (default: STI_BATCH_INFLATED_MAX, 128 MiB, as on nodes). */
    uint64_t batch_bytes_max;
    /* Longest time that a fetch waits for records (default: 2000). If the server is silent for
     * another second, the consumer checks whether the leader has changed. */
    uint32_t max_wait_ms;
    uint32_t timeout_ms; /* of a commit or lookup; see also sti_consumer_poll (default: 30000) */
    /* Also return the records of open and aborted transactions (default: false). */
    bool read_uncommitted;
};

/* Up to 1024 records of one batch, in the order of their offsets. Keys and values are not copied:
 * everything is borrowed until the next call of sti_consumer_poll or sti_consumer_close. */
struct sti_records {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    const struct sti_record *records;
    size_t count;
    int64_t high_watermark; /* of the partition, when these records were fetched */
    uint32_t epoch;         /* save it with an offset; see sti_assigned.epoch */
    uint32_t flags;         /* STI_RECORDS_* */
    /* Normally -1. Otherwise the server has lost the offsets [lost_from, lost_end), which an
     * earlier poll returned. These records and the following ones reuse the offsets. */
    int64_t lost_from, lost_end;
};

/* Only in a group: the offsets [lost_from, lost_end) were deleted by retention or DeleteRecords
 * before the group had read them. */
#define STI_RECORDS_SKIPPED 0x1u
#define STI_RECORDS_IN_LINE 0x2u /* with STI_E_THROTTLED: the wait is shorter than timeout_ms */

/* Fill a consumer configuration with the defaults. */
STI_CLIENT_API void sti_consumer_config_init(struct sti_consumer_config *config);

/* Create a consumer, and assign partitions as sti_consumer_assign does; `count` may be 0. Only one
 * thread at a time may use a consumer, except for sti_consumer_wakeup.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (struct_size; max_wait_ms or timeout_ms is 0; a partition
 * is listed twice); STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a request error */
STI_NODISCARD STI_CLIENT_API int sti_consumer_new(struct sti_consumer **out,
                                                  struct sti_client *client,
                                                  const struct sti_consumer_config *config,
                                                  const struct sti_assigned *assignments,
                                                  size_t count, struct sti_err *err);

/* Add partitions to the consumer. A partition that is already assigned restarts at the new
 * position. Waits for the lookups of topics (the consumer's timeout_ms) and of offsets (the
 * client's timeout_ms for each). After an error nothing is assigned, except that STI_E_NO_MEMORY
 * can leave a part assigned.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (a partition is listed twice); STI_E_PRECONDITION (the
 * consumer has subscribed); STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a request error */
STI_NODISCARD STI_CLIENT_API int sti_consumer_assign(struct sti_consumer *consumer,
                                                     const struct sti_assigned *assignments,
                                                     size_t count, struct sti_err *err);

/* Stop reading a partition, and drop its prefetched records.
 * @return STI_OK; STI_E_NOT_FOUND (not assigned); STI_E_PRECONDITION (in a group) */
STI_NODISCARD STI_CLIENT_API int sti_consumer_unassign(struct sti_consumer *consumer,
                                                       const char *topic, int32_t partition,
                                                       struct sti_err *err);

/* Move to another position in an assigned partition, and drop its prefetched records. A partition
 * that an error has stopped is read again. Waits like sti_consumer_assign.
 * @return STI_OK; STI_E_NOT_FOUND (not assigned); STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a
 * request error */
STI_NODISCARD STI_CLIENT_API int sti_consumer_seek(struct sti_consumer *consumer,
                                                   const struct sti_assigned *to,
                                                   struct sti_err *err);

/* Return no records of a partition until it is resumed. Its prefetched records are dropped, and
 * fetched again later. A second pause has no effect.
 * @return STI_OK; STI_E_NOT_FOUND (not assigned) */
STI_NODISCARD STI_CLIENT_API int sti_consumer_pause(struct sti_consumer *consumer,
                                                    const char *topic, int32_t partition,
                                                    struct sti_err *err);
/* Resume a partition. Has no effect if it is not paused.
 * @return STI_OK; STI_E_NOT_FOUND (not assigned) */
STI_NODISCARD STI_CLIENT_API int sti_consumer_resume(struct sti_consumer *consumer,
                                                     const char *topic, int32_t partition,
                                                     struct sti_err *err);

/* Get the offset of the next record that a poll will return for a partition.
 * @return STI_OK; STI_E_NOT_FOUND (not assigned; *offset is -1) */
STI_NODISCARD STI_CLIENT_API int sti_consumer_position(struct sti_consumer *consumer,
                                                       const char *topic, int32_t partition,
                                                       int64_t *offset, struct sti_err *err);

/* Return the number of partitions of a topic as of the latest lookup, or 0; see
 * metadata_refresh_ms. Outside a group, the application must assign new partitions. */
STI_CLIENT_API int32_t sti_consumer_topic_partitions(struct sti_consumer *c, const char *topic);

/* Get the next records of any partition. Waits at most `timeout_ms`, and not at all on the poll
 * thread. Partitions take turns. A batch's checksum is verified before its records are returned.
 *
 * An error of a partition comes after the records before it; `out->topic` and `out->partition` name
 * the partition. The consumer keeps trying, and repeats the error every timeout_ms until the cause
 * is gone. A temporary error is first returned after timeout_ms, or at once if the server asks for
 * a longer wait. Outside a group, these errors are returned once, and stop the partition until a
 * seek: STI_E_DATA_LOSS, STI_E_OFFSET_OUT_OF_RANGE, STI_E_MESSAGE_TOO_LARGE,
 * STI_E_INVALID_ARGUMENT, STI_E_UNKNOWN_PARTITION and STI_E_UNKNOWN_TOPIC. A deleted topic is
 * unknown even if a new topic has its name: assign the new topic to read it.
 *
 * A server that loses power may lose records that it had not synced. A consumer that had read them
 * continues at the first lost offset: see `lost_from`.
 *
 * @return STI_OK with out->count >= 1; STI_E_WOULD_BLOCK (no records in time; `err` is not filled);
 * STI_E_CANCELLED (sti_consumer_wakeup); STI_E_NO_MEMORY
 * - for a partition: STI_E_DATA_LOSS (corrupt or missing data); STI_E_OFFSET_OUT_OF_RANGE;
 *   STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; STI_E_RESOURCE_EXHAUSTED; a request error
 * - for a group, where out->partition can be -1: STI_E_FENCED (another member uses the instance
 *   id); STI_E_UNKNOWN_MEMBER; STI_E_RESOURCE_EXHAUSTED (a limit on groups or members); a request
 *   error of the membership or of an automatic commit */
STI_NODISCARD STI_CLIENT_API int sti_consumer_poll(struct sti_consumer *consumer,
                                                   uint32_t timeout_ms, struct sti_records *out,
                                                   struct sti_err *err);

/* Make the current or the next sti_consumer_poll return STI_E_CANCELLED. Any thread may call this
 * function, also in a callback. */
STI_CLIENT_API void sti_consumer_wakeup(struct sti_consumer *consumer);

/* ---- consumer groups ----------------------------------------------------------------------------
 *
 * Consumers with the same group name share the partitions of their topics, and the servers store
 * the group's offsets. Members may join and leave at any time. docs/guides/applications.md has a
 * whole program. A member makes these calls:
 *
 *     sti_consumer_new, without partitions -> sti_consumer_subscribe -> sti_consumer_poll ...
 *                                          -> sti_consumer_commit -> sti_consumer_close
 *
 * Every record is processed at least once: after a crash, the group continues at its last commit.
 * For exactly once, see streamit/transactions.h.
 */

enum sti_rebalance {
    STI_REBALANCE_ASSIGNED = 1, /* the consumer now reads these partitions, from `offset` */
    /* The consumer stops reading these partitions, and may still commit them. `offset` follows the
     * last record that a poll returned. */
    STI_REBALANCE_REVOKED = 2,
    /* The consumer was removed from the group, for example because it did not poll in time. It
     * cannot commit, and other members may already read these partitions. It rejoins by itself. */
    STI_REBALANCE_LOST = 3
};

struct sti_subscription {
    uint32_t struct_size;
    uint32_t topic_count;
    const char *group;
    /* Names, or patterns with * and ?. A topic that is created later is read from its beginning. */
    const char *const *topics;
    /* A name that is unique in the group (default: NULL). With it, a member keeps its partitions if
     * it is closed and restarted within session_timeout_ms. */
    const char *instance_id;
    /* Where the group starts in a topic that it has not read before: STI_START_END,
     * STI_START_BEGINNING or an offset (default: STI_START_END). */
    int64_t start_offset;
    int64_t start_timestamp_ms;    /* if >= 0, start at this time instead (default: -1) */
    uint32_t session_timeout_ms;   /* remove a member without heartbeats (default: 10000) */
    uint32_t rebalance_timeout_ms; /* remove one that keeps a revoked partition (default: 60000) */
    uint32_t max_poll_interval_ms; /* remove one that does not poll (default: 300000) */
    uint32_t commit_interval_ms;   /* of automatic commits; 0: none (default: 5000) */
    /* Called when partitions are assigned, revoked or lost (default: NULL). It runs within
     * sti_consumer_poll or sti_consumer_close, and may call all other functions of the consumer. */
    void (*on_rebalance)(void *arg, enum sti_rebalance what, const struct sti_assigned *partitions,
                         size_t count);
    void *arg;
};

/* Fill a subscription with the defaults. */
STI_CLIENT_API void sti_subscription_init(struct sti_subscription *subscription);

/* Join a group in the background; sti_consumer_poll then returns the records. The consumer must
 * have no assigned partitions. Afterwards sti_consumer_assign and sti_consumer_unassign fail, while
 * seek, pause, resume and position work for the partitions that the group assigns.
 *
 * A second call with the same group replaces only the list of topics. Partitions of topics that
 * remain in the list do not move.
 *
 * Automatic commits happen every commit_interval_ms, and before a partition is revoked. They never
 * move an offset back. Records count as processed when the next poll begins. So commit the records
 * of the last poll yourself, before sti_consumer_close.
 *
 * If the coordinator fails, the consumer finds the new one and keeps its partitions. If no server
 * can be reached for the consumer's timeout_ms, sti_consumer_poll returns an error and the consumer
 * keeps trying. A refusal, such as STI_E_PERMISSION_DENIED, is returned at once and retried too,
 * but the partitions are lost. Only STI_E_FENCED ends the member: every poll then returns it.
 *
 * @return STI_OK; STI_E_INVALID_ARGUMENT (struct_size; no group or no topics; session_timeout_ms or
 * max_poll_interval_ms is 0); STI_E_PRECONDITION (partitions are assigned, or the consumer is in
 * another group); STI_E_NO_MEMORY */
STI_NODISCARD STI_CLIENT_API int sti_consumer_subscribe(struct sti_consumer *consumer,
                                                        const struct sti_subscription *subscription,
                                                        struct sti_err *err);

/* Commit offsets of the group, and wait until they are replicated. If the server refuses one
 * partition, it may still have stored the others.
 * @param offsets  for each partition, the offset of the next record to read and the epoch of the
 * record before it (0: unknown). NULL: the current positions of all partitions
 * @return STI_OK; STI_E_PRECONDITION (no subscription); STI_E_INVALID_ARGUMENT (a negative offset);
 * STI_E_FENCED (the member does not own a partition); STI_E_UNKNOWN_MEMBER (the consumer has not
 * joined yet, or was removed); STI_E_WOULD_BLOCK (1000 commits are queued); STI_E_UNKNOWN_TOPIC;
 * STI_E_UNKNOWN_PARTITION; STI_E_RESOURCE_EXHAUSTED; a request error */
STI_NODISCARD STI_CLIENT_API int sti_consumer_commit(struct sti_consumer *consumer,
                                                     const struct sti_assigned *offsets,
                                                     size_t count, struct sti_err *err);

/* Start a commit like sti_consumer_commit, without waiting. Commits are stored in the order of the
 * calls.
 * @param done  may be NULL. It is called once after STI_OK, with NULL or an error of
 * sti_consumer_commit. It runs on the poll thread, or within this call if no request is sent
 * @return STI_OK; STI_E_PRECONDITION, STI_E_INVALID_ARGUMENT, STI_E_FENCED, STI_E_UNKNOWN_MEMBER
 * and STI_E_WOULD_BLOCK as for sti_consumer_commit; STI_E_NO_MEMORY */
STI_NODISCARD STI_CLIENT_API int
sti_consumer_commit_start(struct sti_consumer *consumer, const struct sti_assigned *offsets,
                          size_t count, void (*done)(void *arg, const struct sti_err *err),
                          void *arg, struct sti_err *err);

/* Fetch the offset that the group has committed for a partition; *offset is -1 if there is none.
 * @return STI_OK; STI_E_PRECONDITION (no subscription); STI_E_UNKNOWN_TOPIC;
 *         STI_E_UNKNOWN_PARTITION;
 * STI_E_UNSTABLE_OFFSET (a transaction with an offset stays open); a request error */
STI_NODISCARD STI_CLIENT_API int sti_consumer_committed(struct sti_consumer *consumer,
                                                        const char *topic, int32_t partition,
                                                        int64_t *offset, struct sti_err *err);

/* Skip a record that cannot be processed: send it to the dead letter topic `topic`, wait until all
 * in-sync replicas have it, and commit the offset after it.
 *
 * The copy has the record's key, value and headers, the time of this call, and these text headers:
 *
 *     __streamit.errors.topic, .partition, .offset, .timestamp    the original record
 *     __streamit.errors.group                                     the consumer's group
 *     __streamit.errors.message                                   `message`
 *
 * The commit also covers all earlier records of the partition. After an error you may call again;
 * the copy may then be stored twice.
 *
 * @param records  the result of the latest sti_consumer_poll
 * @param index    of the record in records->records
 * @return STI_OK; STI_E_PRECONDITION (no subscription); STI_E_INVALID_ARGUMENT (index); an error of
 * sti_producer_topic_open, sti_producer_send, sti_delivery.status or sti_consumer_commit */
STI_NODISCARD STI_CLIENT_API int sti_consumer_dead_letter(struct sti_consumer *consumer,
                                                          const char *topic,
                                                          const struct sti_records *records,
                                                          size_t index, const char *message,
                                                          struct sti_err *err);

/* Stop reading and free the consumer. A group member revokes its partitions, makes its automatic
 * commit and leaves the group. That may take timeout_ms if the servers do not respond. A callback
 * must not call this function. NULL is allowed. */
STI_CLIENT_API void sti_consumer_close(struct sti_consumer *consumer);

/* ---- administration -------------------------------------------------------------------------- */

/* These functions wait for the response, and retry temporary failures on all servers until the
 * client's timeout_ms has passed. After an error there is no result to free. */

/* A setting of a topic. In sti_admin_alter_topic, the value NULL restores the default. */
struct sti_admin_setting {
    const char *key;
    const char *value;
};

struct sti_admin_created {
    uint8_t topic_id[16];
    int32_t partitions;
    int32_t replication;
};

/* Create a topic with `count` settings. `out` may be NULL.
 * @param partitions, replication  0: the server's default
 * @return STI_OK; STI_E_ALREADY_EXISTS; STI_E_INVALID_ARGUMENT (name, number or setting);
 * STI_E_RESOURCE_EXHAUSTED (too many topics or partitions); STI_E_PRECONDITION (a concurrent
 * change; try again); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_create_topic(struct sti_client *client, const char *name,
                                                        int32_t partitions, int32_t replication,
                                                        const struct sti_admin_setting *settings,
                                                        size_t count, struct sti_admin_created *out,
                                                        struct sti_err *err);

/* Add partitions to a topic, or change its settings.
 * @param name        NULL: change the defaults of all topics that have no value of their own
 * @param partitions  the new total, which cannot decrease; 0: unchanged
 * @return STI_OK; STI_E_UNKNOWN_TOPIC; STI_E_INVALID_ARGUMENT (number or setting);
 * STI_E_RESOURCE_EXHAUSTED (too many partitions); STI_E_PRECONDITION (a concurrent change; try
 * again); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_alter_topic(struct sti_client *client, const char *name,
                                                       int32_t partitions,
                                                       const struct sti_admin_setting *settings,
                                                       size_t count, struct sti_err *err);

/* Delete a topic and its records. An unknown outcome is not retried.
 * @return STI_OK; STI_E_UNKNOWN_TOPIC; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_delete_topic(struct sti_client *client, const char *name,
                                                        struct sti_err *err);

struct sti_admin_topic {
    const char *name;
    uint8_t topic_id[16];
    int32_t partitions;
    int32_t replication;
};

struct sti_admin_topics {
    size_t count;
    const struct sti_admin_topic *topics; /* sorted by name */
};

/* List all topics. Free *out with sti_admin_topics_free.
 * @return STI_OK; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_list_topics(struct sti_client *client,
                                                       struct sti_admin_topics **out,
                                                       struct sti_err *err);
/* Free the result of sti_admin_list_topics. NULL is allowed. */
STI_CLIENT_API void sti_admin_topics_free(struct sti_admin_topics *topics);

struct sti_admin_partition {
    int32_t partition;
    int32_t leader; /* node id; -1: none */
    int32_t leader_epoch;
    uint32_t replica_count, isr_count;
    const int32_t *replicas;
    const int32_t *isr;
    int64_t log_start, high_watermark, log_end; /* -1: the leader did not respond */
    uint64_t bytes;
    int status; /* STI_OK, or the reason why the partition accepts no appends */
    uint32_t target_count;
    const char *status_message; /* NULL: none */
    const int32_t *target;      /* the replicas after the current move; target_count 0: no move */
    int64_t last_stable; /* the oldest open transaction, else high_watermark; -1: not known */
};

struct sti_admin_config {
    const char *key;
    const char *value;
    const char *source; /* "default", "node", "topic", or "cluster": a default of all topics */
    const char *help;
};

struct sti_admin_description {
    const char *name;
    uint8_t topic_id[16];
    int32_t replication;
    uint32_t reserved;
    size_t partition_count, config_count;
    const struct sti_admin_partition *partitions;
    const struct sti_admin_config *config;
};

/* Describe a topic. Free *out with sti_admin_description_free.
 * @param name  NULL: describe only the default settings of topics
 * @return STI_OK; STI_E_UNKNOWN_TOPIC; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_describe_topic(struct sti_client *client,
                                                          const char *name,
                                                          struct sti_admin_description **out,
                                                          struct sti_err *err);
/* Free the result of sti_admin_describe_topic. NULL is allowed. */
STI_CLIENT_API void sti_admin_description_free(struct sti_admin_description *description);

/* Wait until a topic exists, and each of its partitions has a leader and accepts appends. Use this
 * after creating a topic in a cluster, or after starting a node.
 * @return STI_OK; STI_E_TIMED_OUT (the message says what is missing); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_await_topic(struct sti_client *client, const char *name,
                                                       uint32_t timeout_ms, struct sti_err *err);

struct sti_admin_leader {
    int32_t node_id;
    int32_t port;
    int32_t leader_epoch;
    char host[256];
};

/* Find the leader of a partition. A server that creates topics on demand creates a missing one.
 * @return STI_OK; STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; STI_E_RESOURCE_EXHAUSTED (the topic
 * cannot be created); a request error (STI_E_UNAVAILABLE also if the partition has no leader) */
STI_NODISCARD STI_CLIENT_API int sti_admin_find_leader(struct sti_client *client, const char *topic,
                                                       int32_t partition,
                                                       struct sti_admin_leader *out,
                                                       struct sti_err *err);

/* Find an offset of a partition.
 * @param timestamp_ms  STI_START_END (the high watermark), STI_START_BEGINNING, or a time: the
 * first record at or after that time. *offset is -1 if there is no such record
 * @return STI_OK; STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_list_offset(struct sti_client *client, const char *topic,
                                                       int32_t partition, int64_t timestamp_ms,
                                                       int64_t *offset, struct sti_err *err);

/* Delete the records of a partition before a position.
 * @param before  the first record to keep. STI_START_END, or a time after the last record, deletes
 * all records that consumers can read now
 * @param start   out: the new first offset of the log
 * @return STI_OK; STI_E_OFFSET_OUT_OF_RANGE (past the end; nothing was deleted); STI_E_PRECONDITION
 * (the topic is compacted); STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_delete_records(struct sti_client *client,
                                                          const struct sti_assigned *before,
                                                          int64_t *start, struct sti_err *err);

struct sti_admin_node {
    int32_t node_id;
    int32_t port;      /* 0: the node has no listener of the kind that this client uses */
    const char *host;  /* the address for clients */
    const char *state; /* "up", "fenced" (it does not respond), "draining" */
    const char *rack, *version;
    int32_t leaders, replicas; /* partitions that it leads, and that it stores */
    bool voter;                /* it votes in the metadata quorum */
    int32_t feature_level;     /* the highest level that its version supports */
};

/* A health condition that a node reports. */
struct sti_admin_condition {
    const char *name;   /* "disk_low:storage_mmap" */
    const char *detail; /* one sentence */
    int32_t level;      /* -1: a limit or a setting is a risk; 1: something fails; 2: not ready */
    uint32_t reserved;
};

struct sti_admin_cluster {
    const char *cluster_id;
    size_t node_count;
    const struct sti_admin_node *nodes; /* sorted by id */
    int32_t controller;                 /* node id; -1: none is known */
    int32_t partitions;
    int32_t offline;          /* partitions without a leader */
    int32_t under_replicated; /* partitions with a replica that is not in sync */
    int32_t below_min_insync; /* partitions with fewer in-sync replicas than min.insync.replicas */
    int32_t moving;           /* partitions whose replicas are being moved */
    int32_t feature_level;    /* later features are off; see STI_ADMIN_FINALIZE */
    /* The next four fields describe the node that responded. */
    int32_t node_id;
    int64_t time_us; /* its system clock, since the Unix epoch; 0: its version is too old */
    size_t condition_count;
    const struct sti_admin_condition *conditions;
    const char *const *impairments; /* for each of `nodes`: "", or a cause such as "disk_hangs" */
};

/* Describe the cluster. Free *out with sti_admin_cluster_free.
 * @return STI_OK; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_describe_cluster(struct sti_client *client,
                                                            struct sti_admin_cluster **out,
                                                            struct sti_err *err);
/* Free the result of sti_admin_describe_cluster. NULL is allowed. */
STI_CLIENT_API void sti_admin_cluster_free(struct sti_admin_cluster *cluster);

enum sti_admin_operation {
    STI_ADMIN_DRAIN = 1,   /* move all leaderships away from `node`, and give it no new ones */
    STI_ADMIN_UNDRAIN = 2, /* let `node` lead again */
    STI_ADMIN_REMOVE = 3,  /* remove `node` permanently; its replicas move to other nodes */
    STI_ADMIN_ELECT = 4,   /* restore preferred leaders, and elect missing ones */
    STI_ADMIN_MOVE = 5,    /* reassign replicas */
    STI_ADMIN_CANCEL = 6,  /* undo the moves in progress */
    /* Raise the feature level after all nodes were upgraded. The old version then cannot start. */
    STI_ADMIN_FINALIZE = 7
};

#define STI_ADMIN_ACCEPT_LOSS 0x1u /* ELECT: allow a replica that lacks acknowledged records */
#define STI_ADMIN_DRY_RUN     0x2u /* only count the changes */

struct sti_admin_change {
    uint32_t struct_size; /* set it to the size of this struct */
    int operation;        /* enum sti_admin_operation */
    int32_t node;
    int32_t partition;       /* MOVE with `replicas`: the partition to move; -1: all */
    const char *topic;       /* ELECT, MOVE, CANCEL; NULL: all topics */
    const int32_t *replicas; /* MOVE: node ids, the preferred leader first; NULL: the cluster
                                chooses                                                     */
    uint32_t replica_count;
    int32_t replication; /* MOVE without `replicas`: the new replica count; 0: unchanged */
    uint32_t flags;      /* STI_ADMIN_ACCEPT_LOSS, STI_ADMIN_DRY_RUN */
};

/* Perform a maintenance operation. Returns when the change is committed; replicas then move in the
 * background, see sti_admin_cluster.moving.
 * @param changed  out: the number of partitions that change; with FINALIZE the feature level
 * @return STI_OK; STI_E_INVALID_ARGUMENT (struct_size, operation or replicas); STI_E_NOT_FOUND
 * (node); STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; STI_E_PRECONDITION (the state of the
 * cluster does not allow it, for example too few nodes would remain); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_change_cluster(struct sti_client *client,
                                                          const struct sti_admin_change *change,
                                                          int32_t *changed, struct sti_err *err);

struct sti_admin_group {
    const char *name;
    const char *state; /* "empty" (it has no members), "stable", "rebalancing", "stalled" */
    int32_t members;
    bool is_queue; /* a queue group: see queues.h */
};

struct sti_admin_groups {
    size_t count;
    const struct sti_admin_group *groups; /* sorted by name */
    const char *incomplete; /* why groups may be missing; NULL if the list is complete */
};

/* List the groups of all nodes. If some coordinators are unavailable, this returns the groups of
 * the others, and sets `incomplete`. Free *out with sti_admin_groups_free.
 * @return STI_OK; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_list_groups(struct sti_client *client,
                                                       struct sti_admin_groups **out,
                                                       struct sti_err *err);
/* Free the result of sti_admin_list_groups. NULL is allowed. */
STI_CLIENT_API void sti_admin_groups_free(struct sti_admin_groups *groups);

struct sti_admin_member {
    const char *id;
    const char *instance_id; /* "": it is not a static member */
    const char *client_id;
    const char *host;
};

struct sti_admin_group_offset {
    const char *topic;
    const char *member_id; /* the member that reads the partition; "": none */
    int32_t partition;
    int read_status;   /* STI_OK, or why the member cannot read it; the group is then "stalled" */
    int64_t committed; /* offset of the record to read next; -1: none */
    int64_t end;       /* the high watermark; -1: not known */
    int64_t lag;       /* existing records after the committed offset; -1: not known */
    int64_t lag_ms;    /* age of the first such record; 0: there is none; -1: not known */
};

struct sti_admin_group_description {
    const char *name;
    const char *state;
    int32_t epoch; /* grows with each change of the group */
    size_t member_count, offset_count;
    const struct sti_admin_member *members;
    const struct sti_admin_group_offset *offsets; /* sorted by topic and partition */
};

/* Describe a group; see also queues.h. Free *out with sti_admin_group_description_free.
 * @return STI_OK; STI_E_NOT_FOUND; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_describe_group(struct sti_client *client,
                                                          const char *group,
                                                          struct sti_admin_group_description **out,
                                                          struct sti_err *err);
/* Free the result of sti_admin_describe_group or sti_admin_reset_offsets. NULL is allowed. */
STI_CLIENT_API void
sti_admin_group_description_free(struct sti_admin_group_description *description);

/* Set the offsets of a group that has no members. A missing group is created.
 * @param to       the topic, the partition (-1: all) and the new position
 * @param dry_run  only compute the offsets
 * @param out      may be NULL; the new offsets, in `committed`. Free it with
 * sti_admin_group_description_free
 * @return STI_OK; STI_E_PRECONDITION (the group has members); STI_E_UNKNOWN_TOPIC;
 * STI_E_UNKNOWN_PARTITION; STI_E_RESOURCE_EXHAUSTED (too many groups); a request error */
STI_NODISCARD STI_CLIENT_API int
sti_admin_reset_offsets(struct sti_client *client, const char *group, const struct sti_assigned *to,
                        bool dry_run, struct sti_admin_group_description **out,
                        struct sti_err *err);

/* Delete a group that has no members, with its offsets. An unknown outcome is not retried.
 * @return STI_OK; STI_E_NOT_FOUND; STI_E_PRECONDITION (the group has members); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_delete_group(struct sti_client *client,
                                                        const char *group, struct sti_err *err);
/* Delete the offsets of a group in one topic. The group may have members that read other topics.
 * @return STI_OK; STI_E_NOT_FOUND; STI_E_PRECONDITION (a member reads the topic); a request
 *         error */
STI_NODISCARD STI_CLIENT_API int sti_admin_delete_offsets(struct sti_client *client,
                                                          const char *group, const char *topic,
                                                          struct sti_err *err);

#ifdef __cplusplus
}
#endif

#include "streamit/access.h" /* users, rules and quotas */

#endif /* STREAMIT_CLIENT_H */
