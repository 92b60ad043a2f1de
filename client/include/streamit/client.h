/* streamit/client.h -- libstreamit, the C client library of StreamIt: the manual.
 *
 * A program opens one `sti_client` for a cluster, and through it any number of producers, consumers
 * and administrative calls. The client owns one thread (the *poll thread*), which does all network
 * work and runs all callbacks; no other thread is started for producers or consumers.
 *
 *     struct sti_client_config config;
 *     struct sti_producer_config options;
 *     sti_client_config_init(&config);
 *     config.servers = "localhost:8080";
 *     if (sti_client_new(&client, &config, &err) != STI_OK) ...
 *     sti_producer_config_init(&options);
 *     options.on_delivery = delivered;
 *     sti_producer_new(&producer, client, &options, &err);
 *     sti_producer_topic_open(&topic, producer, "orders", &err);
 *     sti_producer_send(topic, &(struct sti_producer_record){.partition = STI_PARTITION_ANY,
 *                       .value = "hello", .value_len = 5, .timestamp_ms = STI_TIMESTAMP_NOW},
 * &err); sti_producer_flush(producer, 30000, &err); sti_producer_close(producer, 0);
 *     sti_client_free(client);
 *
 * Errors. Every function that can fail returns STI_OK or a negative STI_E_* of streamit/status.h,
 * and fills `err` (which may be NULL) with one sentence that names the thing. `err->traits` says
 * whether the same call may succeed later and whether its outcome is known.
 *
 * Threads. All functions may be called from any thread, also at the same time, except where a
 * function says otherwise; an object must not be used once its free or close function has been
 * called. Callbacks run on the poll thread: while one runs, nothing else of this client moves, so
 * it must be short and must not block. A function that would wait returns STI_E_WOULD_BLOCK when
 * it is called from a callback.
 *
 * Memory. What a caller passes is borrowed until the function returns, unless said otherwise;
 * records are copied once, into the batch that travels.
 *
 * Configuration structs. Fill one with its init function, then change what matters. `struct_size`
 * lets a program that was built with an older header run with a newer library.
 *
 * Caveats. gRPC does not survive fork(): a child must exec before it uses a client.
 */
#ifndef STREAMIT_CLIENT_H
#define STREAMIT_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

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

/* ---- the client: connections and what is known of the cluster ----------------------------------
 */

#define STI_CLIENT_TLS             0x1u /* connect with TLS; each of the tls_ files implies it */
#define STI_CLIENT_ALLOW_PLAINTEXT 0x2u /* send passwords and tokens also without TLS */

struct sti_client_config {
    uint32_t struct_size;
    uint32_t timeout_ms;        /* of an administrative call, with its retries; 30000           */
    const char *servers;        /* "host:port,[::1]:8080"; "localhost:8080". Any servers of the
                                   cluster: the client finds the others, and goes on with them
                                   when these are gone. A missing port is 8080                   */
    const char *client_id;      /* names this program in the servers' logs; "libstreamit"       */
    const char *trace_id;       /* travels with every call as x-trace-id; NULL: none            */
    uint64_t receive_bytes_max; /* a larger answer is refused; 256 MiB                           */
    uint32_t backoff_min_ms; /* pause after a first failure that may be tried again; it doubles  */
    uint32_t backoff_max_ms; /* with each further one up to this; 20 and 1000. A random half is
                                taken off, and never less than a server asks for              */
    uint32_t metadata_refresh_ms;  /* how often what is known of topics is looked up again without
                                      cause; 300000. 0: never                                     */
    uint32_t receive_window_bytes; /* a server sends so far ahead of what is read, on each call;
                                      4 MiB. A long line needs its rate x round trip. 0: gRPC
                                      looks for one that fits, which may grow to 100 MiB         */
    /* The client has tried for a second and reached no server yet; calls are still waiting. `why`
     * has the reason of each server. Runs once, may be NULL */
    void (*on_waiting)(void *arg, const char *why);
    void *arg;      /* of on_waiting */
    uint32_t flags; /* STI_CLIENT_*; 0 */
    /* Paths of PEM files. They are read again every second, for new connections. */
    const char *tls_ca; /* the CAs that sign the servers' certificates; NULL: those of the system */
    const char *tls_certificate; /* of this client, followed by intermediate CAs; NULL: none */
    const char *tls_key;         /* the private key of tls_certificate, not encrypted */
    /* Either a user and its password, or a token; all NULL: neither. */
    const char *user, *password;
    const char *token; /* from sti_admin_login; it is not renewed */
};

STI_CLIENT_API void sti_client_config_init(struct sti_client_config *config);

/* Make a client and start its poll thread. Nothing is sent before the first call.
 *
 * Servers that cannot be reached. As long as the client has never reached one, a call fails within
 * a second if all `servers` refuse the connection or do not exist: STI_E_UNAVAILABLE, with the
 * reason of each. Otherwise it is tried again until its timeout, since a server may be restarting.
 *
 * TLS. A server's certificate must name the host that the client connects to. A handshake that
 * fails counts as a refused connection. gRPC starts one thread that watches the files. Unless
 * $GRPC_VERBOSITY is set, a client with TLS switches gRPC's own log off for the whole process.
 *
 * Authentication. With a password the client logs in before its first call, and again when its
 * token expires; producers and consumers continue without an error. STI_E_UNAUTHENTICATED (the
 * password or `token` was refused) and STI_E_PERMISSION_DENIED are reported at once. The library
 * overwrites its copies of passwords and tokens when it frees them; gRPC's buffers are not covered.
 *
 * @return STI_OK; STI_E_INVALID_ARGUMENT (servers, a TLS file that cannot be used, a password or
 * token without TLS); STI_E_NO_MEMORY; STI_E_INTERNAL (no thread) */
STI_CLIENT_API int sti_client_new(struct sti_client **out, const struct sti_client_config *config,
                                  struct sti_err *err);

/* Have every call that waits end soon with STI_E_CANCELLED: administrative calls, lookups of topics
 * and of starting points. Later calls are not touched. For producers and consumers see
 * sti_producer_purge and sti_consumer_wakeup. Any thread, also from a callback. */
STI_CLIENT_API void sti_client_cancel(struct sti_client *client);

/* Stop the poll thread and free everything. Producers and consumers must have been closed, no call
 * may be under way. Not from a callback. NULL is allowed. */
STI_CLIENT_API void sti_client_free(struct sti_client *client);

/* ---- producing --------------------------------------------------------------------------------
 */

#define STI_PARTITION_ANY                                                                          \
    (-1) /* as the producer's `partition` says; else by murmur2 of the key, and                    \
            without key to a partition that changes with the batches, among                        \
            the next ones to that with the least under way */
#define STI_TIMESTAMP_NOW (-1) /* the time of the call                                 */

/* How far a record must be safe before it is acknowledged. */
enum sti_producer_acks {
    STI_PRODUCER_ACKS_QUORUM = 0, /* in the log of every in-sync replica                 */
    STI_PRODUCER_ACKS_LEADER = 1, /* in the leader's log                                 */
    STI_PRODUCER_ACKS_NONE = 2    /* accepted by the leader; nothing is promised         */
};

/* What became of the records of one batch. Everything is borrowed for the callback. */
struct sti_delivery {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    int status;                /* STI_OK: stored as far as `acks` asks; else why not         */
    uint32_t count;            /* records                                                    */
    void *const *opaques;      /* their `opaque`, in the order of their send calls           */
    int64_t base_offset;       /* offset of the first, the i-th has base_offset + i; -1: none */
    const struct sti_err *err; /* with a status: the sentence and traits. INDEFINITE in the
                                  traits: the records may or may not be stored                */
    int32_t leader_epoch;
    int32_t replicas;        /* that hold the batch at the time of the answer              */
    int32_t replicas_synced; /* that have synced it to disk                                */
    int64_t lost_end;        /* -1, or the server has lost records of this partition that it had
                                acknowledged to this producer, all at offsets below this. It is said
                                once, in the report of the first batch that is stored afterwards   */
};

struct sti_producer_record;

/* The first report of a failure ends the producer: nothing is sent any more, in no partition, not
 * even what a server had refused meanwhile because of that failure. So of what was sent to a
 * partition nothing is stored behind a record that is not. What had not been sent is reported with
 * STI_E_CANCELLED, and sti_producer_send returns that first failure from then on. */
#define STI_PRODUCER_STOP_AT_FAILURE 0x1u

/* An idempotent producer sends records again whose outcome is unknown, and none is stored twice. */
enum sti_producer_idempotence {
    STI_IDEMPOTENCE_AUTO = 0, /* on with STI_PRODUCER_ACKS_QUORUM, else off  */
    STI_IDEMPOTENCE_ON = 1,   /* refused with other acks                     */
    STI_IDEMPOTENCE_OFF = 2
};

struct sti_producer_config {
    uint32_t struct_size;
    int acks;              /* enum sti_producer_acks; quorum                               */
    int codec;             /* enum sti_codec; none                                         */
    int codec_level;       /* 0: the codec's default                                       */
    uint32_t linger_ms;    /* how long a batch may wait for more records when nothing is in
                              flight for its partition; 0. While a request is in flight the
                              next batch fills in any case                                 */
    uint32_t batch_bytes;  /* a batch is closed before it passes this, or the topic's
                              max.message.bytes if that is less; 1 MiB. A larger record
                              travels alone                                                */
    uint64_t window_bytes; /* records not yet acknowledged, over all partitions: a send that
                              would pass it waits; 32 MiB                                  */
    /* A record is reported as failed when it has waited so long, with all retries, and its server
     * has stored no other record of this producer either: a slow upload can finish. 30000 */
    uint32_t delivery_timeout_ms;
    uint32_t flags; /* STI_PRODUCER_*; 0                                            */
    void (*on_delivery)(void *arg, const struct sti_delivery *delivery); /* may be NULL      */
    void *arg;
    uint32_t max_in_flight;      /* batches of a partition under way at a time; 5, which is also
                                    the maximum with idempotence                                */
    uint32_t window_records;     /* as window_bytes, in records; 1000000                        */
    int32_t replicas_min;        /* a batch that fewer replicas could hold is refused; 0: none  */
    int32_t replicas_synced_min; /* the same for replicas that have synced it; 0: none      */
    /* Chooses for records with STI_PARTITION_ANY, if not NULL: a partition in [0, count), or
     * STI_PARTITION_ANY for the usual way. Runs within sti_producer_send, on its thread, and may
     * run on several at a time; `arg` is that above. */
    int32_t (*partition)(void *arg, const char *topic, const struct sti_producer_record *record,
                         int32_t count);
    int idempotence; /* enum sti_producer_idempotence; auto                                */
};

struct sti_producer_record {
    int32_t partition; /* or STI_PARTITION_ANY                                         */
    uint32_t flags;    /* STI_SEND_*                                                   */
    const void *key;   /* NULL: no key                                                 */
    const void *value; /* NULL: a null value                                           */
    size_t key_len, value_len;
    int64_t timestamp_ms; /* since the Unix epoch, or STI_TIMESTAMP_NOW                   */
    const struct sti_record_header *headers;
    size_t header_count;
    void *opaque; /* comes back in the delivery report                            */
};

#define STI_SEND_NO_WAIT 0x1u /* STI_E_WOULD_BLOCK rather than a wait for room in the window */

STI_CLIENT_API void sti_producer_config_init(struct sti_producer_config *config);

/* Nothing is sent. @return STI_OK, STI_E_INVALID_ARGUMENT (acks, a limit of 0, idempotence without
 * acks quorum or with max_in_flight above 5), STI_E_UNSUPPORTED (codec), STI_E_NO_MEMORY */
STI_CLIENT_API int sti_producer_new(struct sti_producer **out, struct sti_client *client,
                                    const struct sti_producer_config *config, struct sti_err *err);

/* Look a topic up, and keep a handle for sending to it. Waits for the answer, at most the
 * producer's timeout. The handle lives until the producer is closed; a second call with the same
 * name returns the same handle.
 * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNAVAILABLE (no server reached), STI_E_TIMED_OUT ...
 */
STI_CLIENT_API int sti_producer_topic_open(struct sti_producer_topic **out,
                                           struct sti_producer *producer, const char *name,
                                           struct sti_err *err);

/* Partitions as last heard; grows when the topic does. */
STI_CLIENT_API int32_t sti_producer_topic_partitions(struct sti_producer_topic *topic);

/* The topic's max.message.bytes as last heard: the largest batch it takes. */
STI_CLIENT_API uint64_t sti_producer_topic_message_bytes_max(struct sti_producer_topic *topic);

/* Put one record into the open batch of its partition. The bytes are copied. Waits while the window
 * is full. STI_OK means that a delivery report will follow, exactly one for each record.
 *
 * Order: records that one thread sends to one partition are stored in the order of the calls, as
 * far as they are stored. Up to max_in_flight batches of a partition travel at a time; when one is
 * refused, the server refuses those behind it as well, and all go again in their order.
 *
 * Retries: failures that may pass are tried again until delivery_timeout_ms is over. An idempotent
 * producer (the default with acks quorum) also sends records again of which it does not know
 * whether they were stored, for example after CONNECTION_LOST; the server stores them once. Without
 * idempotence such a failure is reported at once and never retried.
 *
 * Unknown outcomes: a report whose traits have STI_TRAIT_INDEFINITE means that the records may or
 * may not be stored, or may still be stored soon. A program that sends them again risks duplicates.
 * An idempotent producer reports this when delivery_timeout_ms is over, and when the server forgot
 * the producer while an answer was missing.
 *
 * STI_E_FENCED ends the producer: another one uses its producer id.
 *
 * @return STI_OK; STI_E_WOULD_BLOCK; STI_E_UNKNOWN_PARTITION; STI_E_MESSAGE_TOO_LARGE
 * (more than 2^31 bytes); STI_E_NO_MEMORY; STI_E_CANCELLED (the producer is closing); what ended
 * the producer: STI_E_FENCED, or with STI_PRODUCER_STOP_AT_FAILURE its first failure */
STI_CLIENT_API int sti_producer_send(struct sti_producer_topic *topic,
                                     const struct sti_producer_record *record, struct sti_err *err);

/* Send what waits, and wait until no record is without its report.
 * @return STI_OK (look at the reports for failures), STI_E_TIMED_OUT, STI_E_WOULD_BLOCK */
STI_CLIENT_API int sti_producer_flush(struct sti_producer *producer, uint32_t timeout_ms,
                                      struct sti_err *err);

#define STI_PURGE_QUEUED    0x1u /* records that have not been sent, or are to be sent again */
#define STI_PURGE_IN_FLIGHT 0x2u /* records under way: whether they are stored is unknown     */

/* Give records up: each gets its report with STI_E_CANCELLED soon; those that were under way with
 * STI_TRAIT_INDEFINITE. Does not wait. Records that are sent meanwhile are not touched for sure.
 * Any thread, also from a callback. */
STI_CLIENT_API void sti_producer_purge(struct sti_producer *producer, uint32_t what);

/* Flush for at most `timeout_ms`, fail what is left with STI_E_CANCELLED, and free the producer
 * with its topic handles. All reports have been made when it returns. Sends and flushes that wait
 * on other threads return first; none may begin any more. Not from a callback. NULL is allowed. */
STI_CLIENT_API void sti_producer_close(struct sti_producer *producer, uint32_t timeout_ms);

/* Kafka's murmur2 of a key (seed 0x9747b28c), as its Java client computes it. */
STI_CLIENT_API uint32_t sti_murmur2(const void *data, size_t len);

/* The partition of a key, as Kafka's Java client chooses it: (murmur2 & 0x7fffffff) % count. */
STI_CLIENT_API int32_t sti_partition_of_key(const void *key, size_t len, int32_t count);

/* ---- consuming --------------------------------------------------------------------------------
 */

#define STI_START_END       (-1) /* the high watermark at the time of the call */
#define STI_START_BEGINNING (-2) /* the first offset that the log still holds  */

/* A partition to read, and from where. */
struct sti_assigned {
    const char *topic;
    int32_t partition;
    uint32_t epoch;       /* that came with the record before `offset` (sti_records); 0: not known.
                             With it a server finds out whether it has lost that record            */
    int64_t offset;       /* first wanted, or STI_START_*; ignored with a timestamp               */
    int64_t timestamp_ms; /* >= 0: from the first record with this timestamp or a later one;
                             the end if there is none. -1: by `offset`                            */
};

struct sti_consumer_config {
    uint32_t struct_size;
    uint32_t fetch_bytes;     /* of one message from a server; 1 MiB. A larger batch comes whole */
    uint64_t prefetch_bytes;  /* held ready for poll: beyond it nothing is taken from the network.
                                 At most one message of each server comes on top, and what it
                                 sent ahead, receive_window_bytes of the client; 16 MiB       */
    uint64_t batch_bytes_max; /* a batch that decompresses to more is an error. The default,
                                 STI_BATCH_INFLATED_MAX, is what nodes accept: 128 MiB        */
    uint32_t max_wait_ms;     /* a server without news says so after this; 2000. Without a word a
                                 second later, the consumer looks for another leader          */
    uint32_t timeout_ms;      /* a partition that cannot be read for so long is an error; and how
                                 long a start from no offset may take to find; 30000          */
};

/* Some records of one partition, in the order of their offsets: of one batch, at most 1024 at a
 * time. Keys and values lie where they were received or decompressed; everything is borrowed until
 * the next call of sti_consumer_poll or sti_consumer_close. */
struct sti_records {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    const struct sti_record *records;
    size_t count;
    int64_t high_watermark;      /* of the partition, when these records were read */
    uint32_t epoch;              /* keep it with an offset to go on at later: see sti_assigned */
    uint32_t flags;              /* STI_RECORDS_* */
    int64_t lost_from, lost_end; /* -1, or the server has lost the records from lost_from to before
                                    lost_end, which were handed out earlier. These records and the
                                    next ones take their offsets                                 */
};

/* In a group: lost_from to lost_end were deleted (retention.ms, retention.bytes, DeleteRecords)
 * before this group had read them. */
#define STI_RECORDS_SKIPPED 0x1u

STI_CLIENT_API void sti_consumer_config_init(struct sti_consumer_config *config);

/* Make a consumer, and assign partitions to it as sti_consumer_assign does; `count` may be 0. Its
 * functions may be called by one thread at a time, sti_consumer_wakeup by any.
 * @return as sti_consumer_assign; STI_E_INVALID_ARGUMENT also for a limit of 0 */
STI_CLIENT_API int sti_consumer_new(struct sti_consumer **out, struct sti_client *client,
                                    const struct sti_consumer_config *config,
                                    const struct sti_assigned *assignments, size_t count,
                                    struct sti_err *err);

/* Read these partitions as well; one that is assigned already restarts where this says. Waits
 * until starting points that are no offsets are known, at most timeout_ms. With an error nothing is
 * assigned, except that memory may run out half-way.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (a partition twice), STI_E_UNKNOWN_TOPIC,
 * STI_E_UNKNOWN_PARTITION, STI_E_UNAVAILABLE, STI_E_TIMED_OUT, STI_E_CANCELLED, STI_E_NO_MEMORY */
STI_CLIENT_API int sti_consumer_assign(struct sti_consumer *consumer,
                                       const struct sti_assigned *assignments, size_t count,
                                       struct sti_err *err);

/* Read a partition no further, and forget it with what is ready of it. All functions that name a
 * partition return STI_E_NOT_FOUND for one that is not assigned. */
STI_CLIENT_API int sti_consumer_unassign(struct sti_consumer *consumer, const char *topic,
                                         int32_t partition, struct sti_err *err);

/* Go on elsewhere in a partition that is assigned: what is ready of it is dropped, and one that had
 * ended with an error is read again.
 * @return as sti_consumer_assign; STI_E_NOT_FOUND */
STI_CLIENT_API int sti_consumer_seek(struct sti_consumer *consumer, const struct sti_assigned *to,
                                     struct sti_err *err);

/* Hand nothing out of a partition until it is resumed. What was ready of it is dropped, and read
 * again then. Pausing twice is pausing once. */
STI_CLIENT_API int sti_consumer_pause(struct sti_consumer *consumer, const char *topic,
                                      int32_t partition, struct sti_err *err);
STI_CLIENT_API int sti_consumer_resume(struct sti_consumer *consumer, const char *topic,
                                       int32_t partition, struct sti_err *err);

/* The offset behind the last record that poll handed out: where a later consumer goes on. */
STI_CLIENT_API int sti_consumer_position(struct sti_consumer *consumer, const char *topic,
                                         int32_t partition, int64_t *offset, struct sti_err *err);

/* Get the next records of any partition; waits for them for at most `timeout_ms`. Partitions with
 * records ready take turns.
 *
 * The checksum of every batch is checked before the first of its records is handed out. An error of
 * one partition is returned once, after the records before it; that partition is then read no
 * further until a seek, the others are. `out->topic` and `out->partition` say which one; the
 * message names topic, partition and offset.
 *
 * A server may lose records that were not synced yet, when its machine loses power. A consumer that
 * had read further goes on where the loss begins: see `lost_from`. A topic that was deleted is the
 * error STI_E_UNKNOWN_TOPIC, also if another one has been created under its name: to read that one,
 * assign it.
 *
 * @return STI_OK with out->count >= 1; STI_E_WOULD_BLOCK (nothing within timeout_ms);
 * STI_E_CANCELLED (sti_consumer_wakeup); STI_E_DATA_LOSS (damaged or lost data);
 * STI_E_OFFSET_OUT_OF_RANGE; STI_E_UNKNOWN_TOPIC; the last error of a partition that could not be
 * read for timeout_ms of the configuration */
STI_CLIENT_API int sti_consumer_poll(struct sti_consumer *consumer, uint32_t timeout_ms,
                                     struct sti_records *out, struct sti_err *err);

/* Have the sti_consumer_poll that waits, or else the next one, return STI_E_CANCELLED. Any thread,
 * also from a callback. */
STI_CLIENT_API void sti_consumer_wakeup(struct sti_consumer *consumer);

/* ---- consuming as a member of a group ---------------------------------------------------------
 *
 * Consumers with the same group name share the partitions of their topics, and the servers keep how
 * far the group has read. Members may come and go at any time:
 *
 *     struct sti_subscription subscription;
 *     const char *topics[] = {"orders"};
 *     sti_subscription_init(&subscription);
 *     subscription.group = "billing";
 *     subscription.topics = topics;
 *     subscription.topic_count = 1;
 *     sti_consumer_new(&consumer, client, &config, NULL, 0, &err);
 *     sti_consumer_subscribe(consumer, &subscription, &err);
 *     while (running) {
 *         if (sti_consumer_poll(consumer, 1000, &records, &err) == STI_OK) {
 *             process(&records);
 *         }
 *     }
 *     sti_consumer_commit(consumer, NULL, 0, &err);
 *     sti_consumer_close(consumer);
 *
 * Every record is processed at least once. After a crash the group goes on behind the last commit,
 * so records after that are handed out again. */

enum sti_rebalance {
    STI_REBALANCE_ASSIGNED = 1, /* the consumer reads these partitions from now on, at `offset` */
    STI_REBALANCE_REVOKED = 2,  /* it reads them no more, and may still commit them; `offset` is
                                   behind the last record that poll handed out */
    STI_REBALANCE_LOST = 3      /* it was removed from the group, for example because it did not
                                   poll in time: others may read them already, and nothing can be
                                   committed. The consumer joins the group again by itself */
};

struct sti_subscription {
    uint32_t struct_size;
    uint32_t topic_count;
    const char *group;
    const char *const *topics;  /* names, or patterns with * and ?; a topic that is created later is
                                   read from its beginning as soon as it is there                */
    const char *instance_id;    /* a name that is unique in the group, or NULL. With it the member
                                   keeps its partitions when it is closed and started again within
                                   session_timeout_ms                                            */
    int64_t start_offset;       /* where the group begins with a topic that it has not read before:
                                   STI_START_END (default), STI_START_BEGINNING or an offset     */
    int64_t start_timestamp_ms; /* >= 0: at the first record of that time or later; -1           */
    uint32_t session_timeout_ms;   /* a member that is not heard of for so long is removed; 10000 */
    uint32_t rebalance_timeout_ms; /* and one that does not give up a partition in time; 60000    */
    uint32_t max_poll_interval_ms; /* and one that does not call sti_consumer_poll; 300000        */
    uint32_t commit_interval_ms;   /* of automatic commits; 5000. 0: commit by yourself           */
    /* Partitions come or go; may be NULL. Runs within sti_consumer_poll and sti_consumer_close, on
     * their thread, and may call the functions of the consumer but these two. */
    void (*on_rebalance)(void *arg, enum sti_rebalance what, const struct sti_assigned *partitions,
                         size_t count);
    void *arg;
};

STI_CLIENT_API void sti_subscription_init(struct sti_subscription *subscription);

/* Join a group, in the background: sti_consumer_poll hands out the records. No partition may be
 * assigned to the consumer. sti_consumer_assign and sti_consumer_unassign are refused from then on;
 * seek, pause, resume and position work for the partitions that it reads.
 *
 * Called again with the same group, it replaces the topics, and only them. Partitions of topics
 * that are still in the list stay where they are.
 *
 * Automatic commits are made every commit_interval_ms, and before a partition is given up. They
 * cover what an earlier sti_consumer_poll has returned: calling it again means that those records
 * are processed. They never move an offset back. The records of the last poll before
 * sti_consumer_close are therefore not covered: call sti_consumer_commit when they are processed.
 *
 * When a server dies, the group continues on another one. The consumer follows it by itself, and
 * keeps its partitions. sti_consumer_poll returns an error if no server can be reached for
 * timeout_ms of the consumer's configuration, and goes on trying. It returns what the servers
 * refuse permanently (STI_E_PERMISSION_DENIED, STI_E_UNSUPPORTED ...; STI_E_FENCED: another member
 * uses the instance id) each time.
 *
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_PRECONDITION, STI_E_NO_MEMORY */
STI_CLIENT_API int sti_consumer_subscribe(struct sti_consumer *consumer,
                                          const struct sti_subscription *subscription,
                                          struct sti_err *err);

/* Store how far the group has read, and wait until that is replicated.
 * @param offsets  topic, partition, offset of the next record to read, and the epoch that came with
 * the one before it (0: not known). NULL: behind what poll has returned, for all partitions
 * @return STI_OK; STI_E_FENCED, STI_E_UNKNOWN_MEMBER (the partition is not this member's any more;
 * other partitions may have been stored); STI_E_TIMED_OUT (not within timeout_ms);
 * STI_E_WOULD_BLOCK (from a callback of the client); STI_E_PRECONDITION (no subscription) */
STI_CLIENT_API int sti_consumer_commit(struct sti_consumer *consumer,
                                       const struct sti_assigned *offsets, size_t count,
                                       struct sti_err *err);

/* The same without waiting. Commits are stored in the order of the calls.
 * @param done  runs once on the poll thread, unless NULL; err NULL: stored
 * @return STI_OK: done will run; STI_E_WOULD_BLOCK (1000 commits wait); as above */
STI_CLIENT_API int sti_consumer_commit_start(struct sti_consumer *consumer,
                                             const struct sti_assigned *offsets, size_t count,
                                             void (*done)(void *arg, const struct sti_err *err),
                                             void *arg, struct sti_err *err);

/* The offset that the group has committed. @param offset  -1: none */
STI_CLIENT_API int sti_consumer_committed(struct sti_consumer *consumer, const char *topic,
                                          int32_t partition, int64_t *offset, struct sti_err *err);

/* Put a record aside that cannot be processed, so that the group can go on: send it to another
 * topic, wait until all in-sync replicas have it, and commit the offset behind it.
 *
 * The copy has the key, the value and the headers of the record, the time of this call, and these
 * headers, whose values are text:
 *
 *     __streamit.errors.topic, .partition, .offset, .timestamp    where the record was
 *     __streamit.errors.group                                     who could not process it
 *     __streamit.errors.message                                   why
 *
 * The commit says that all records before this one are processed. After an error the offset is not
 * committed; call again, and the copy may be stored twice.
 *
 * @param records  as sti_consumer_poll returned them
 * @param index    of the record in records->records
 * @param message  why it cannot be processed
 * @return STI_OK; as sti_producer_topic_open, a delivery report and sti_consumer_commit */
STI_CLIENT_API int sti_consumer_dead_letter(struct sti_consumer *consumer, const char *topic,
                                            const struct sti_records *records, size_t index,
                                            const char *message, struct sti_err *err);

/* Stop reading and free the consumer. A member of a group gives up its partitions, commits as
 * described above, and leaves the group, which may take up to timeout_ms if the servers do not
 * answer. Not from a callback. NULL is allowed. */
STI_CLIENT_API void sti_consumer_close(struct sti_consumer *consumer);

/* ---- administration ---------------------------------------------------------------------------
 */

/* All of these wait for the answer, at most the client's timeout_ms. A server that cannot be
 * reached is tried again, as are the other ones, until then. Whatever the servers refuse is
 * returned with their code and sentence. None may be called from a callback (STI_E_WOULD_BLOCK). */

/* A setting of a topic; value NULL in an alteration: back to the default. */
struct sti_admin_setting {
    const char *key;
    const char *value;
};

struct sti_admin_created {
    uint8_t topic_id[16];
    int32_t partitions;
    int32_t replication;
};

/* @param partitions, replication  0: the server's default
 * @return STI_OK, STI_E_ALREADY_EXISTS, STI_E_INVALID_ARGUMENT, STI_E_UNSUPPORTED ... */
STI_CLIENT_API int sti_admin_create_topic(struct sti_client *client, const char *name,
                                          int32_t partitions, int32_t replication,
                                          const struct sti_admin_setting *settings, size_t count,
                                          struct sti_admin_created *out, struct sti_err *err);

/* @param name  NULL: the settings become the defaults of all topics that have no value of their own
 * @param partitions  the new total, never less than before; 0: unchanged */
STI_CLIENT_API int sti_admin_alter_topic(struct sti_client *client, const char *name,
                                         int32_t partitions,
                                         const struct sti_admin_setting *settings, size_t count,
                                         struct sti_err *err);

STI_CLIENT_API int sti_admin_delete_topic(struct sti_client *client, const char *name,
                                          struct sti_err *err);

struct sti_admin_topic {
    const char *name;
    uint8_t topic_id[16];
    int32_t partitions;
    int32_t replication;
};

struct sti_admin_topics {
    size_t count;
    const struct sti_admin_topic *topics; /* in the order of their names */
};

/* List all topics. *out is returned: free it with sti_admin_topics_free. */
STI_CLIENT_API int sti_admin_list_topics(struct sti_client *client, struct sti_admin_topics **out,
                                         struct sti_err *err);
STI_CLIENT_API void sti_admin_topics_free(struct sti_admin_topics *topics);

struct sti_admin_partition {
    int32_t partition;
    int32_t leader; /* node id; -1: none */
    int32_t leader_epoch;
    uint32_t replica_count, isr_count;
    const int32_t *replicas;
    const int32_t *isr;
    int64_t log_start, high_watermark, log_end; /* -1: the leader did not answer */
    uint64_t bytes;
    int status; /* STI_OK, or why it takes no appends */
    uint32_t target_count;
    const char *status_message; /* NULL: none */
    const int32_t *target; /* the replicas that it will have when a move has ended; target_count
                              0: nothing moves */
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

/* Describe a topic. *out is returned: free it with sti_admin_description_free.
 * @param name  NULL: the settings of topics that set nothing, and no partitions */
STI_CLIENT_API int sti_admin_describe_topic(struct sti_client *client, const char *name,
                                            struct sti_admin_description **out,
                                            struct sti_err *err);
STI_CLIENT_API void sti_admin_description_free(struct sti_admin_description *description);

/* Wait until every partition of a topic has a leader and takes appends, for example after it was
 * created in a cluster, or after a node's start; a topic that is not there is waited for.
 * @return STI_OK; STI_E_TIMED_OUT (the message says what is missing); STI_E_CANCELLED; what the
 * servers refuse permanently */
STI_CLIENT_API int sti_admin_await_topic(struct sti_client *client, const char *name,
                                         uint32_t timeout_ms, struct sti_err *err);

struct sti_admin_leader {
    int32_t node_id;
    int32_t port;
    int32_t leader_epoch;
    char host[256];
};

STI_CLIENT_API int sti_admin_find_leader(struct sti_client *client, const char *topic,
                                         int32_t partition, struct sti_admin_leader *out,
                                         struct sti_err *err);

/* Find an offset of a partition.
 * @param timestamp_ms  STI_START_END, STI_START_BEGINNING, or a time: the first record at or after
 * it
 * @param offset  -1 when there is none at or after the time */
STI_CLIENT_API int sti_admin_list_offset(struct sti_client *client, const char *topic,
                                         int32_t partition, int64_t timestamp_ms, int64_t *offset,
                                         struct sti_err *err);

/* Delete the records of a partition before a point.
 * @param before  topic, partition, and the first record that stays, as in struct sti_assigned;
 * STI_START_END, or a time after which there is none: all that consumers can read now are deleted
 * @param start   the first offset of the log afterwards
 * @return STI_OK, STI_E_OFFSET_OUT_OF_RANGE (past the end; nothing was deleted),
 * STI_E_PRECONDITION (the topic is compacted) ... */
STI_CLIENT_API int sti_admin_delete_records(struct sti_client *client,
                                            const struct sti_assigned *before, int64_t *start,
                                            struct sti_err *err);

struct sti_admin_node {
    int32_t node_id;
    int32_t port;      /* 0: it has no listener like the one that was asked */
    const char *host;  /* where clients reach it */
    const char *state; /* "up", "fenced" (it does not answer), "draining" */
    const char *rack, *version;
    int32_t leaders, replicas; /* partitions that it leads, and holds */
    bool voter;                /* it has a vote in the quorum of the metadata */
    int32_t feature_level;     /* the highest that its version supports */
};

/* What a node reports of itself. */
struct sti_admin_condition {
    const char *name;   /* "disk_low:storage_mmap" */
    const char *detail; /* one sentence */
    int32_t level;      /* -1: a limit or a setting is a risk; 1: something fails; 2: not ready */
    uint32_t reserved;
};

struct sti_admin_cluster {
    const char *cluster_id;
    size_t node_count;
    const struct sti_admin_node *nodes; /* in the order of their ids */
    int32_t controller;                 /* node id; -1: none is known */
    int32_t partitions;
    int32_t offline;          /* of them without a leader */
    int32_t under_replicated; /* with fewer in-sync replicas than replicas */
    int32_t below_min_insync; /* with fewer than min.insync.replicas */
    int32_t moving;           /* whose replicas are being moved */
    int32_t feature_level;    /* features of later levels are not used, see STI_ADMIN_FINALIZE */
    /* Of the node that answered. */
    int32_t node_id;
    int64_t time_us; /* its system clock, since 1970 UTC; 0: it is too old to say this */
    size_t condition_count;
    const struct sti_admin_condition *conditions;
};

/* Describe the cluster. *out is returned: free it with sti_admin_cluster_free. */
STI_CLIENT_API int sti_admin_describe_cluster(struct sti_client *client,
                                              struct sti_admin_cluster **out, struct sti_err *err);
STI_CLIENT_API void sti_admin_cluster_free(struct sti_admin_cluster *cluster);

enum sti_admin_operation {
    STI_ADMIN_DRAIN = 1,   /* `node` gives its leaderships to others, and gets none  */
    STI_ADMIN_UNDRAIN = 2, /* `node` may lead again                                  */
    STI_ADMIN_REMOVE = 3,  /* `node` leaves permanently: its replicas move to others    */
    STI_ADMIN_ELECT = 4,   /* preferred replicas lead again, and partitions without a
                              leader get one                                         */
    STI_ADMIN_MOVE = 5,    /* replicas are placed again                              */
    STI_ADMIN_CANCEL = 6,  /* moves under way are undone                             */
    STI_ADMIN_FINALIZE = 7 /* after an upgrade of all nodes: raise the feature level.
                              The old version cannot be started again                */
};

#define STI_ADMIN_ACCEPT_LOSS 0x1u /* ELECT: also a replica that lacks acknowledged records */
#define STI_ADMIN_DRY_RUN     0x2u /* change nothing, only count                            */

struct sti_admin_change {
    uint32_t struct_size; /* sizeof; what is left out is 0                                  */
    int operation;        /* enum sti_admin_operation                                       */
    int32_t node;
    int32_t partition;       /* MOVE with `replicas`: the one that they are for; -1: all    */
    const char *topic;       /* ELECT, MOVE, CANCEL; NULL: all topics                       */
    const int32_t *replicas; /* MOVE: node ids, the preferred leader first; NULL: the cluster
                                chooses                                                     */
    uint32_t replica_count;
    int32_t replication; /* MOVE without `replicas`: the new number; 0: unchanged           */
    uint32_t flags;      /* STI_ADMIN_ACCEPT_LOSS, STI_ADMIN_DRY_RUN                        */
};

/* Maintain the cluster. Returns when the change is committed; replicas then move in the background,
 * see sti_admin_cluster.moving.
 * @param changed  how many partitions change; with FINALIZE the feature level of the cluster
 * @return STI_OK; STI_E_NOT_FOUND (node); STI_E_PRECONDITION (too few nodes would be left) ... */
STI_CLIENT_API int sti_admin_change_cluster(struct sti_client *client,
                                            const struct sti_admin_change *change, int32_t *changed,
                                            struct sti_err *err);

struct sti_admin_group {
    const char *name;
    const char *state; /* "empty" (it has no members), "stable", "rebalancing" */
    int32_t members;
};

struct sti_admin_groups {
    size_t count;
    const struct sti_admin_group *groups; /* in the order of their names */
};

/* List the consumer groups of all nodes. *out is returned: free it with sti_admin_groups_free. */
STI_CLIENT_API int sti_admin_list_groups(struct sti_client *client, struct sti_admin_groups **out,
                                         struct sti_err *err);
STI_CLIENT_API void sti_admin_groups_free(struct sti_admin_groups *groups);

struct sti_admin_member {
    const char *id;
    const char *instance_id; /* "": it is not a static member */
    const char *client_id;
    const char *host;
};

struct sti_admin_group_offset {
    const char *topic;
    const char *member_id; /* who reads the partition; "": nobody */
    int32_t partition;
    int64_t committed; /* offset of the record to read next; -1: none                 */
    int64_t end;       /* the high watermark; -1: not known                           */
    int64_t lag;       /* records that are not committed; -1: not known               */
    int64_t lag_ms;    /* age of the first of them; 0: there is none; -1: not known   */
};

struct sti_admin_group_description {
    const char *name;
    const char *state;
    int32_t epoch; /* grows with each change of the group */
    size_t member_count, offset_count;
    const struct sti_admin_member *members;
    const struct sti_admin_group_offset *offsets; /* by topic and partition */
};

/* Describe a group. *out is returned: free it with sti_admin_group_description_free.
 * @return STI_OK, STI_E_NOT_FOUND ... */
STI_CLIENT_API int sti_admin_describe_group(struct sti_client *client, const char *group,
                                            struct sti_admin_group_description **out,
                                            struct sti_err *err);
STI_CLIENT_API void
sti_admin_group_description_free(struct sti_admin_group_description *description);

/* Set the offsets of a group that has no members.
 * @param to   topic, partition (-1: all), and where it shall go on, as in sti_assigned
 * @param dry_run  change nothing
 * @param out  the new offsets as `committed`, without members; returned, or NULL: not wanted
 * @return STI_OK, STI_E_PRECONDITION (it has members), STI_E_UNKNOWN_TOPIC ... */
STI_CLIENT_API int sti_admin_reset_offsets(struct sti_client *client, const char *group,
                                           const struct sti_assigned *to, bool dry_run,
                                           struct sti_admin_group_description **out,
                                           struct sti_err *err);

/* Delete a group that has no members, with its offsets.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_PRECONDITION (it has members) ... */
STI_CLIENT_API int sti_admin_delete_group(struct sti_client *client, const char *group,
                                          struct sti_err *err);

/* ---- users and their rights -------------------------------------------------------------------
 *
 * Except for sti_admin_login, only superusers may call these; others get STI_E_PERMISSION_DENIED.
 * STI_E_UNSUPPORTED: the node has no auth plugin that manages users.
 */

#define STI_TOKEN_SIZE 512 /* of the longest token, with its terminating zero */

struct sti_admin_token {
    uint64_t expires_in_ms;
    char principal[256]; /* "User:alice" */
    char token[STI_TOKEN_SIZE];
};

/* Get a token for another program, with the client's user and password. Every node accepts it.
 * @return STI_OK, STI_E_UNAUTHENTICATED, STI_E_INVALID_ARGUMENT (the client has no user) ... */
STI_CLIENT_API int sti_admin_login(struct sti_client *client, struct sti_admin_token *out,
                                   struct sti_err *err);

/* Create a user.
 * @param name      1 to 128 letters, digits and . _ - @
 * @param password  8 to 1,024 bytes
 * @param replace   if the user exists, change its password; its tokens become invalid
 * @return STI_OK, STI_E_ALREADY_EXISTS, STI_E_INVALID_ARGUMENT (also: neither TLS nor
 * STI_CLIENT_ALLOW_PLAINTEXT) ... */
STI_CLIENT_API int sti_admin_create_user(struct sti_client *client, const char *name,
                                         const char *password, bool replace, struct sti_err *err);

/* Delete a user and its rules. Its tokens become invalid. @return STI_OK, STI_E_NOT_FOUND ... */
STI_CLIENT_API int sti_admin_delete_user(struct sti_client *client, const char *name,
                                         struct sti_err *err);

enum sti_admin_acl_resource {
    STI_ADMIN_ACL_CLUSTER = 1, /* has ALTER and DESCRIBE */
    STI_ADMIN_ACL_TOPIC = 2,   /* has all operations */
    STI_ADMIN_ACL_GROUP = 3    /* has READ, DELETE and DESCRIBE */
};

enum sti_admin_acl_operation {
    STI_ADMIN_ACL_READ = 1,
    STI_ADMIN_ACL_WRITE = 2,
    STI_ADMIN_ACL_CREATE = 3,
    STI_ADMIN_ACL_DELETE = 4,
    STI_ADMIN_ACL_ALTER = 5,
    STI_ADMIN_ACL_DESCRIBE = 6, /* a rule that allows any operation also allows this one */
    STI_ADMIN_ACL_ALL = 8
};

/* A rule. An operation is allowed if a rule allows it and no rule denies it. */
struct sti_admin_acl {
    const char *principal; /* "User:NAME", "Cert:NAME", "User:*" or "Cert:*" */
    const char *name;      /* of the topic or group, "PREFIX*" or "*"; "" for the cluster */
    int resource;          /* enum sti_admin_acl_resource */
    int operation;         /* enum sti_admin_acl_operation */
    bool deny;
};

/* Add 1 to 1,000 rules, all or none. A rule that exists already is no error.
 * @return STI_OK, STI_E_INVALID_ARGUMENT ... */
STI_CLIENT_API int sti_admin_add_acls(struct sti_client *client, const struct sti_admin_acl *acls,
                                      size_t count, struct sti_err *err);

/* Remove exactly these rules, all or none. @return STI_OK, STI_E_NOT_FOUND (one of them) ... */
STI_CLIENT_API int sti_admin_remove_acls(struct sti_client *client,
                                         const struct sti_admin_acl *acls, size_t count,
                                         struct sti_err *err);

struct sti_admin_user {
    const char *name;
    bool superuser; /* in the configuration of the node that answered */
};

struct sti_admin_access {
    size_t user_count, acl_count;
    const struct sti_admin_user *users; /* of sti_admin_list_users, by name */
    const struct sti_admin_acl *acls;   /* of sti_admin_list_acls, by principal */
};

/* List the users, or the rules. *out is returned: free it with sti_admin_access_free. */
STI_CLIENT_API int sti_admin_list_users(struct sti_client *client, struct sti_admin_access **out,
                                        struct sti_err *err);
STI_CLIENT_API int sti_admin_list_acls(struct sti_client *client, struct sti_admin_access **out,
                                       struct sti_err *err);
STI_CLIENT_API void sti_admin_access_free(struct sti_admin_access *access);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_CLIENT_H */
