/* streamit/gateway.h -- interface "streamit.gateway": publish and subscribe on any node. The broker
 * provides it. Since ABI 1.3; what is marked "Since 1.1" needs ABI 1.4, and "Since 1.2" ABI 1.5.
 *
 * A transport opens one client for each connection. The gateway logs it in, builds batches, takes
 * them to their leaders, and retries through failovers. Rules, quotas, validators and memory limits
 * apply as for any other client.
 *
 * Threads. Calls for one client must not overlap; any thread may make them. None waits for a disk
 * or the network. When a client has work, the gateway calls `wake`, and the transport then calls
 * `poll`. All other callbacks run only inside `poll`, so they need no lock. They may make any call
 * except `poll`.
 *
 *     open, publish, subscribe ---> wake ---> poll ---> opened, published, record, ...
 *
 * Guarantees. A record that `published` reports with STI_OK is on every in-sync replica. The
 * records of one client reach a partition in the order of `publish`. A subscription delivers the
 * committed records of each partition in order, and once.
 *
 * Caveats. A retry can store records twice. A record that fails does not stop later ones. A
 * subscription skips records that are deleted before it reads them. Nothing about a client is
 * stored: to continue later, subscribe from an offset.
 *
 * State in a topic. A plugin keeps state in the cluster as a compacted topic, which each node reads:
 *
 *     open_plugin -> ensure_topic -> subscribe from the start -> sync -> synced: memory is current
 *
 * To change it without a race, give the topic append.mode=conditional, and publish a record whose
 * STI_GATEWAY_OFFSET_HEADER is the `position` at which the change was checked.
 *
 * Claims. Since 1.2, `ensure_topic` claims the topic for a plugin with STI_RIGHT_CREATE. The cluster
 * stores that until an operator runs `streamit topic release`, also if the plugin is removed. Until
 * then nobody can delete the topic or its records, add partitions, move it to storage that is not
 * durable, or change a setting away from its described value, except to append.mode=mirror. Other
 * changes need the right to alter the cluster. The topic gets up to three replicas as nodes join.
 */
#ifndef STREAMIT_GATEWAY_H
#define STREAMIT_GATEWAY_H

#include "streamit/plugin.h"
#include "streamit/record_batch.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_GATEWAY_ID    "streamit.gateway"
#define STI_GATEWAY_MAJOR 1
#define STI_GATEWAY_MINOR 3

/* A capability of "streamit.transport": its clients use only the gateway, so they never need the
 * address of another node. The listener is not registered, and other nodes need not have it. */
#define STI_TRANSPORT_GATEWAY_ONLY 0x1u

struct sti_gateway_client;
/* Since 1.1. A partition that a consumer group has assigned to a client. It is valid from `assigned`
 * until `revoked`, or until its subscription or its client ends. Calls with it are calls for its
 * client. */
struct sti_gateway_partition;
/* Since 1.2. See `reserve_topic`. */
struct sti_gateway_reservation;

/* Who a client is. `open` copies everything. A secret takes precedence over a certificate, and a
 * client with neither is anonymous. Texts other than `listener` may be NULL. In `client_id` and
 * `software`, each byte that is not printable ASCII becomes '?'. */
struct sti_gateway_login {
    uint32_t struct_size;
    uint32_t flags;          /* STI_GATEWAY_ENCRYPTED and the flags below it */
    const char *listener;    /* the transport's host->instance */
    const char *peer;        /* the client's address: "127.0.0.1:60838", "[::1]:60838" */
    const char *client_id;   /* the name that it gives itself, for quotas; cut at 255 bytes */
    const char *software;    /* for the list of clients: "MQTT 3.1.1" */
    const char *certificate; /* the name in a certificate that the transport has verified */
    const char *subject;     /* of that certificate: "CN=app,O=Shop" */
    const char *user;
    const void *secret;  /* the password of `user`; without a user, a token. NULL: none */
    uint32_t secret_len; /* at most 65,535 */
    uint32_t timeout_ms; /* how long the login and each record are tried; 0: 30,000 */
};

#define STI_GATEWAY_ENCRYPTED 0x1u /* the connection uses TLS */
/* Since 1.1. A quota does not slow this client. It fails its records and ends its subscriptions with
 * STI_E_THROTTLED instead, and `retry_after_ms` says for how long. This suits HTTP's status 429. */
#define STI_GATEWAY_QUOTA_FAILS 0x2u
/* Since 1.1. `published` reports each result as soon as it is known, so a partition that is stuck
 * delays no other. Records still reach a partition in their order. This suits a client that carries
 * the records of many requests. */
#define STI_GATEWAY_UNORDERED 0x4u

/* Since 1.1. What a plugin does in its own name. `open_plugin` copies everything. Take it from
 * constants and options, never from what a client has sent.
 *
 * The principal is "Plugin:" and the instance name. No client can log in with that type. It may do
 * what is declared here and nothing else, and needs no rule for that. A deny rule stops it
 * ("Plugin:mqtt", "Plugin:*"), and it appears in the audit log. Default quotas do not apply to it,
 * because it works for all clients; a quota that names it does. A leader that runs StreamIt 0.5
 * treats it as any other principal: if that node has an auth plugin, it needs a rule that allows. */
struct sti_gateway_plugin {
    uint32_t struct_size;
    uint32_t rights;           /* STI_RIGHT_*, for all of its topics */
    const char *instance;      /* the plugin's host->instance */
    const char *const *topics; /* names, ending with NULL; or NULL */
    /* Further topics: an expression in RE2's syntax that matches the whole name; or NULL. Internal
     * topics such as __consumer_offsets are never included. */
    const char *pattern;
    const char *group;   /* the consumer group that it may be a member of; or NULL */
    uint32_t timeout_ms; /* as in struct sti_gateway_login */
    uint32_t reserved;   /* 0 */
    uint64_t flags;      /* since 1.3: STI_GATEWAY_SKIPS_COPIES */
};

/* `join_group` leaves out each topic while it has append.mode=mirror. The mirror can then store the
 * offsets that the group has in the other cluster, and the group continues there later. */
#define STI_GATEWAY_SKIPS_COPIES 0x1u

/* Since 1.1. A topic "__plugin.INSTANCE.ANYTHING" belongs to the plugin with that instance name.
 * Nobody else may write its records, whatever the rules say. On a node with an auth plugin, only
 * superusers may read them too. No client creates it by first use. Use it for copies of data that
 * other rules protect. */
#define STI_PLUGIN_TOPIC_PREFIX "__plugin."

/* Since 1.1. The beginning of the name of a plugin's group: see `join_group`. */
#define STI_PLUGIN_GROUP_PREFIX "streamit."

#define STI_RIGHT_READ   0x1u
#define STI_RIGHT_WRITE  0x2u
#define STI_RIGHT_CREATE 0x4u /* with `ensure_topic`; a plugin's `publish` never creates a topic */

/* Since 1.1. The operations of ACL rules that a plugin can ask about. Before it sends records
 * from its own memory, it calls `charge_read` too. */
enum sti_gateway_operation {
    STI_GATEWAY_READ = 1, /* since 1.2 */
    STI_GATEWAY_WRITE = 2,
    STI_GATEWAY_DELETE = 4,
    STI_GATEWAY_ALTER = 5,
    STI_GATEWAY_DESCRIBE = 6,
    STI_GATEWAY_ALTER_CONFIGS = 10
};

/* Since 1.1. Something that a client wants to do, or has done. Texts are borrowed for the call. */
struct sti_gateway_access {
    uint32_t struct_size;
    int32_t operation;     /* enum sti_gateway_operation */
    const char *principal; /* exactly as `opened` or the listener has reported it */
    const char *peer;      /* the client's address, which rules can name; or NULL */
    const char *listener;  /* or NULL */
    const char *topic;     /* it need not exist, or be a valid name; NULL: the cluster */
    /* For the audit log, one of a few fixed texts: "register schema". NULL: the operation. */
    const char *action;
    uint64_t flags; /* STI_GATEWAY_QUIET */
};

/* The answer only filters a list, so it is not audited, and a refusal is not counted. */
#define STI_GATEWAY_QUIET 0x1u

/* Since 1.1. A topic that must exist. `ensure_topic` copies everything. */
struct sti_gateway_topic {
    uint32_t struct_size;
    int32_t partitions; /* 0: the node's default, and an existing topic may have any number */
    const char *name;
    const char *const *settings; /* such as "cleanup.policy=compact", ending with NULL; or NULL */
};

/* In a message: the hash of the key chooses the partition, as in Kafka's Java client. A client's
 * records without a key go to one partition, until the topic gets more partitions. */
#define STI_PARTITION_ANY (-1)
/* Since 1.1. The same, but records without a key go to the partitions in turn, and have no order. */
#define STI_PARTITION_SPREAD (-2)
/* In a subscription: all partitions. Those that are added later are read from their start. */
#define STI_PARTITION_ALL (-1)

/* A record header with an offset in decimal digits. A topic with append.mode=conditional stores the
 * record only at this offset. Since 1.1, such a record is alone in its batch, and a conflict gives
 * STI_E_PRECONDITION. */
#define STI_GATEWAY_OFFSET_HEADER "streamit-expected-offset"

/* A record to publish. `publish` copies everything. */
struct sti_gateway_message {
    uint32_t struct_size;
    int32_t partition; /* or STI_PARTITION_ANY, STI_PARTITION_SPREAD */
    const char *topic; /* a missing one is created if broker.auto_create_topics is set */
    const void *key;   /* NULL: a null key */
    const void *value; /* NULL: a null value */
    size_t key_len, value_len;
    const struct sti_record_header *headers;
    size_t header_count;
    int64_t timestamp_ms; /* since 1970; 0: now */
};

#define STI_FROM_END   (-1) /* the records that are committed from now on */
#define STI_FROM_START (-2) /* all records */

/* What to read. `subscribe` copies everything. */
struct sti_gateway_subscription {
    uint32_t struct_size;
    int32_t partition; /* or STI_PARTITION_ALL */
    const char *topic;
    int64_t from;   /* an offset, or STI_FROM_* */
    uint64_t flags; /* STI_SUBSCRIBE_* */
};

/* A missing or deleted topic is no error. When it is created, it is read from its start. */
#define STI_SUBSCRIBE_AWAIT_TOPIC 0x1u
/* Since 1.1. `topic` is an expression in RE2's syntax, of at most 4,096 bytes, that must match a
 * topic's whole name: "sales|sensors\\..*". It needs STI_PARTITION_ALL, and STI_FROM_START or
 * STI_FROM_END. Topics that are created later are found within a second, and read from their start.
 * Internal topics such as __consumer_offsets never match, nor do _schemas and the topics with
 * STI_PLUGIN_TOPIC_PREFIX. A topic that the client may not read is left out, without an error and
 * without an entry in the audit log. If a later rule allows it, it is read from `from`. */
#define STI_SUBSCRIBE_PATTERN 0x2u

/* Since 1.2. A topic, as this node knows it. */
struct sti_gateway_topic_info {
    uint32_t struct_size;
    int32_t partitions;
    const char *name; /* borrowed */
    uint8_t id[16];   /* a topic that is created again has another one */
    /* The index of the cluster state that has it first; see `list_topics`. */
    uint64_t created_index;
};

/* Since 1.2. Where a partition continues. Frozen. */
struct sti_gateway_place {
    int64_t offset;
    int32_t leader_epoch; /* that `followed` or `advanced` has given for it, or -1 */
    uint32_t reserved;    /* 0 */
};

/* Since 1.2. Where `follow` begins. It copies everything. */
struct sti_gateway_start {
    uint32_t struct_size;
    int32_t partition; /* or STI_PARTITION_ALL */
    const char *topic;
    uint8_t topic_id[16];
    int64_t offset;       /* or STI_FROM_* */
    int32_t leader_epoch; /* as in struct sti_gateway_place */
    uint32_t flags;       /* STI_FOLLOW_* */

    /* With STI_FROM_END, these move the start of each partition back, but not before its oldest
     * record. `advanced` reports it before `subscribed`. */
    int64_t last; /* the distance in offsets, or in records with STI_FOLLOW_COUNT_RECORDS */
    /* Or to the first record at or after a time, which is written as for `streamit consume --from`:
     * "2026-12-18T10:00:00Z", "-15m". NULL: none */
    const char *since;

    /* With STI_PARTITION_ALL: NULL, or the places of the first partitions, which replace `offset`.
     * The other partitions begin at offset 0. */
    const struct sti_gateway_place *places;
    int32_t place_count;
    int32_t first_partition; /* of these, the one that is read first */
};

/* An offset after the end of the log fails with OFFSET_OUT_OF_RANGE, and does not go back. */
#define STI_FOLLOW_EXACT 0x1u
/* Reads are delivered in the order in which they began, so a near leader cannot overtake a far one.
 * This suits a client that takes a few records, and then continues with another `first_partition`. */
#define STI_FOLLOW_IN_TURN 0x2u
/* At the end of a log, this node reads new records once for all subscriptions with this flag. It
 * checks each client's right and quota as `charge_read` does. */
#define STI_FOLLOW_SHARED 0x4u
/* A quota slows this subscription, also if its client has STI_GATEWAY_QUOTA_FAILS. */
#define STI_FOLLOW_QUOTA_SLOWS 0x8u
/* Since 1.3. `last` counts only the records that are delivered: no markers, aborted records or gaps.
 * To count them, the gateway reads them once more, which also uses the client's quota. */
#define STI_FOLLOW_COUNT_RECORDS 0x10u

/* Since 1.2. What `describe_partition` returns. The caller sets `struct_size`. */
struct sti_gateway_assignment {
    uint32_t struct_size;
    uint32_t reserved;
    int64_t committed;    /* the offset after the last commit, or where the group begins */
    uint8_t topic_id[16]; /* a topic that is created again has another one */
};

/* What happens to a client. `user` is the argument of `open`, and a `tag` is that of `publish` or
 * `subscribe`. Pointers are borrowed for the call, and are never NULL. No callback may block. All
 * except `wake` are optional. */
struct sti_gateway_callbacks {
    uint32_t struct_size;
    uint32_t reserved; /* 0 */

    /* Arrange a call of `poll`, and do nothing else. This runs at most once between the beginnings
     * of two polls. It runs on any thread, also inside a call of the gateway for any client,
     * including `open`. So never call the gateway while holding a lock that `wake` takes. */
    void (*wake)(void *user);

    /* The client has logged in, for example as "User:alice". */
    void (*opened)(void *user, const char *principal);
    /* The login has failed or was revoked, which is checked each second. No callback follows, and
     * records without a result may or may not be stored. The transport must still call `close`.
     * Statuses: UNAUTHENTICATED, UNSUPPORTED (this kind of credentials); with any other, such as
     * UNAVAILABLE, THROTTLED or TIMED_OUT, the client may try again later. */
    void (*ended)(void *user, int status, const struct sti_err *err);

    /* The result of a record, in the order of `publish` over all topics. After an error, `offset`
     * is -1. Statuses: STI_OK, UNKNOWN_TOPIC, UNKNOWN_PARTITION, PERMISSION_DENIED,
     * INVALID_ARGUMENT (for example from a validator), MESSAGE_TOO_LARGE, DISK_FULL, TIMED_OUT, and
     * other errors of an append. After TIMED_OUT or UNAVAILABLE, the record may be stored.
     *
     * Since 1.1, err->traits decides that, whatever the status is. With STI_TRAIT_INDEFINITE, some
     * attempt had an unknown outcome, so the record may be stored, now or later. Without it, the
     * record is not stored and never will be. */
    void (*published)(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                      const struct sti_err *err);
    /* `publish` has returned STI_E_WOULD_BLOCK, and should be tried again now. */
    void (*writable)(void *user);

    /* The subscription has its start offsets, so it will deliver whatever is published from now on.
     * This precedes its first record. It waits while a partition has no leader. */
    void (*subscribed)(void *user, uint64_t tag);
    /* One record of a subscription. */
    void (*record)(void *user, uint64_t tag, const char *topic, int32_t partition,
                   const struct sti_record *record);
    /* A subscription has failed, before or after `subscribed`, and is removed. Statuses:
     * PERMISSION_DENIED (also if the right is revoked), UNKNOWN_TOPIC (also if it is deleted),
     * UNKNOWN_PARTITION, OFFSET_OUT_OF_RANGE (`from` is after the end), RESOURCE_EXHAUSTED,
     * DATA_LOSS, and other errors of a read. */
    void (*unsubscribed)(void *user, uint64_t tag, int status, const struct sti_err *err);

    /* Since 1.1. */

    /* The result of `sync`, in the order of the calls for one subscription. Statuses: STI_OK;
     * TIMED_OUT (no leader, or too much to deliver within the client's timeout; the subscription
     * goes on); or that of `unsubscribed`, which then follows. */
    void (*synced)(void *user, uint64_t tag, uint64_t sync_tag, int status,
                   const struct sti_err *err);
    /* The result of `ensure_topic`. Statuses: STI_OK (it exists as described, and this node knows
     * it); PRECONDITION (it exists but differs, the message says how, and it was not changed);
     * TIMED_OUT (for example while too few nodes are up; call again); PERMISSION_DENIED,
     * INVALID_ARGUMENT, UNSUPPORTED, RESOURCE_EXHAUSTED, DISK_FULL, and other errors of a creation. */
    void (*ensured)(void *user, uint64_t tag, int status, const struct sti_err *err);

    /* The group has assigned a partition, which is read from its committed offset. `topic` is valid
     * as long as `partition`. @return the `state` of the next three callbacks */
    void *(*assigned)(void *user, struct sti_gateway_partition *partition, const char *topic,
                      int32_t index);
    /* The partition is gone. If it moves to another member, the client has had up to 3 s without new
     * records, to commit those that it has taken. The others are delivered again. */
    void (*revoked)(void *user, void *state);
    /* The next record of the partition. Its offset and `leader_epoch` identify it in its partition;
     * the offset alone is used again after a power cut. The callback must not call `rewind`.
     * @return true to take it; false to pause this partition until `resume_partition` */
    bool (*offered)(void *user, void *state, const struct sti_record *record, int32_t leader_epoch);
    /* The offsets from `first` to before `end` were deleted, for example by retention, before they
     * were taken. This is noticed within seconds, also while the partition or the client is paused.
     * Records before `first` that are not committed are gone too: `rewind` continues at `end`. */
    void (*skipped)(void *user, void *state, int64_t first, int64_t end);

    /* Since 1.2. */

    /* The next record of `follow`. */
    void (*followed)(void *user, uint64_t tag, int32_t partition, const struct sti_record *record,
                     int32_t leader_epoch);
    /* A read of `follow` has ended, with or without records, and the next one begins at `offset`.
     * That passes transaction markers and gaps, and goes back where the log has lost records. No
     * record before it has an epoch above `leader_epoch`, unless that is -1.
     * @param is_skipped  the offsets since the last callback were deleted before they were read */
    void (*advanced)(void *user, uint64_t tag, int32_t partition, int64_t offset,
                     int32_t leader_epoch, bool is_skipped);
};

/* No slot is NULL. */
struct sti_gateway {
    struct sti_iface iface; /* id STI_GATEWAY_ID */

    /* Create a client, and begin its login; `opened` or `ended` follows. Until then, a client with
     * a secret cannot publish, and its subscriptions wait. It may be called from the transport's
     * `start` on.
     * @param callbacks  borrowed until `close`
     * @param out        set before the first `wake`; NULL after an error
     * @return STI_OK; STI_E_INVALID_ARGUMENT, STI_E_UNAVAILABLE (the node is stopping),
     * STI_E_NO_MEMORY */
    int (*open)(void *self, const struct sti_gateway_login *login,
                const struct sti_gateway_callbacks *callbacks, void *user,
                struct sti_gateway_client **out, struct sti_err *err);
    /* Release a client. This is allowed at any time, and required before the transport's `stop`
     * returns. Afterwards `wake` is not running, and no callback will begin. The gateway still tries
     * to store the records that it has accepted, unless the node stops or the login is revoked. NULL
     * is ignored. */
    void (*close)(struct sti_gateway_client *client);
    /* Do a limited amount of the client's work, and run its callbacks. Records that were published
     * since the last poll share batches. A call without a `wake` is harmless. */
    void (*poll)(struct sti_gateway_client *client);

    /* Accept a record; `published` follows, also for one that is not valid.
     * @return STI_OK; STI_E_WOULD_BLOCK: too many records wait, for example because of a quota, or
     * the secret is being checked; `writable` follows. STI_E_INVALID_ARGUMENT (no struct_size or
     * topic), STI_E_NO_MEMORY, or the status of `ended` */
    int (*publish)(struct sti_gateway_client *client, const struct sti_gateway_message *message,
                   uint64_t tag, struct sti_err *err);

    /* Add a subscription; `subscribed` or `unsubscribed` follows.
     * @return STI_OK; STI_E_ALREADY_EXISTS (the tag), STI_E_INVALID_ARGUMENT,
     * STI_E_RESOURCE_EXHAUSTED (it has too many), STI_E_NO_MEMORY, or the status of `ended` */
    int (*subscribe)(struct sti_gateway_client *client,
                     const struct sti_gateway_subscription *subscription, uint64_t tag,
                     struct sti_err *err);
    /* Remove a subscription at once, without a callback. An unknown tag is ignored. */
    void (*unsubscribe)(struct sti_gateway_client *client, uint64_t tag);
    /* `pause` stops the callback `record` at once, and `resume` lets it continue. The calls do not
     * nest. Pause a client that does not read: its records then wait in the log. */
    void (*pause)(struct sti_gateway_client *client);
    void (*resume)(struct sti_gateway_client *client);

    /* Since 1.1. */

    /* As `open`, but the client is the plugin itself. It can be used at once. Any plugin that needs
     * this interface may call it, from its `start` on, and closes it before its `stop` returns.
     * @return as `open`; STI_E_INVALID_ARGUMENT also for a name or pattern that is not valid */
    int (*open_plugin)(void *self, const struct sti_gateway_plugin *plugin,
                       const struct sti_gateway_callbacks *callbacks, void *user,
                       struct sti_gateway_client **out, struct sti_err *err);

    /* Create a topic unless it exists, and compare it with the description; `ensured` follows.
     * Several nodes may do that at once. A new topic gets as many replicas, and the same storage, as
     * the node's internal topics, so it waits for a cluster that is still forming. The client needs
     * CREATE to create the topic, and DESCRIBE_CONFIGS, which a plugin has for all of its topics.
     * A topic that matches is claimed before `ensured`, also after a release, unless another plugin
     * has claimed it.
     * @return STI_OK; STI_E_INVALID_ARGUMENT, STI_E_RESOURCE_EXHAUSTED (16 calls have no result
     * yet), or the status of `ended` */
    int (*ensure_topic)(struct sti_gateway_client *client, const struct sti_gateway_topic *topic,
                        uint64_t tag, struct sti_err *err);

    /* Ask for `synced` when the subscription `tag` has delivered all that was committed before this
     * call, through any node. It may be called at once after `subscribe`. An open transaction holds
     * back the records after its first one, and the sync does not wait for it. A topic that is
     * awaited and does not exist counts as empty. `unsubscribe` drops the syncs without a callback.
     *
     * Calls that wait together share one small request to the leader of each partition. A
     * leader that is cut off can give an old answer for some seconds, until it is replaced.
     * @return STI_OK; STI_E_NOT_FOUND (the tag), STI_E_RESOURCE_EXHAUSTED (4,096 syncs of the
     * subscription wait), or the status of `ended` */
    int (*sync)(struct sti_gateway_client *client, uint64_t tag, uint64_t sync_tag,
                struct sti_err *err);
    /* The offset from which a subscription continues in a partition: all before it is delivered,
     * including the record of a running `record`. It passes transaction markers, aborted records
     * and gaps, so in `synced` it is the end of the log at the call of `sync`, or a later one.
     * @return -1 if the subscription has a pattern, has no such partition, or has no offset there yet */
    int64_t (*position)(struct sti_gateway_client *client, uint64_t tag, int32_t partition);

    /* The milliseconds until the quota that has last refused this client has room again; 0 if no
     * quota holds it back. So after STI_E_WOULD_BLOCK, 0 means that the client or node is full. */
    uint32_t (*retry_after_ms)(struct sti_gateway_client *client);

    /* Check a right by this node's rules, and audit the decision. Without an auth plugin, all is
     * allowed. It needs no client, does no I/O, and suits every request. Any thread.
     * @return STI_OK; STI_E_PERMISSION_DENIED, STI_E_UNAVAILABLE (the node is not serving),
     * STI_E_THROTTLED (the audit log is full; refuse the request), STI_E_INVALID_ARGUMENT */
    int (*authorize)(void *self, const struct sti_gateway_access *access, struct sti_err *err);
    /* Write to the audit log that a change was made, if the node has an auth plugin. Any thread. */
    void (*audit_change)(void *self, const struct sti_gateway_access *access);

    /* As `open`, but with the login of `other`, whose password is not checked again. The two clients
     * are independent, so the records or the pause of one do not delay the other. This counts as a
     * call for `other`.
     * @return as `open`; STI_E_PRECONDITION (`other` has not logged in, or is a plugin), or the
     * status with which `other` has ended */
    int (*open_sibling)(struct sti_gateway_client *other,
                        const struct sti_gateway_callbacks *callbacks, void *user,
                        struct sti_gateway_client **out, struct sti_err *err);

    /* For a transport that serves records of a topic from its own memory: check the client's right
     * to read, without an audit event, and charge `bytes` to its quota of fetched bytes.
     * @param wait_ms  after STI_E_THROTTLED: when to try again; at most a second
     * @return STI_OK; STI_E_THROTTLED (nothing was charged); STI_E_PERMISSION_DENIED, also before
     * `opened` and after `ended` */
    int (*charge_read)(struct sti_gateway_client *client, const char *topic, uint64_t bytes,
                       uint32_t *wait_ms);
    /* True if this node knows the topic, or is not serving and cannot tell. No right is checked. It
     * does no I/O. Any thread. */
    bool (*has_topic)(void *self, const char *topic);

    /* Add a subscription as a member of the consumer group that the plugin has declared. It is an
     * ordinary group: its members share the partitions of the topics that match `pattern` (see
     * STI_SUBSCRIBE_PATTERN), and a partition without a commit is read from its start. A node has one
     * member in a group, so a second subscription waits until the first has left.
     *
     *     join_group -> subscribed -> assigned -> offered, commit, offered, ... -> revoked
     *
     * A member that loses its partitions joins again by itself. `unsubscribed` reports a permanent
     * error, such as PERMISSION_DENIED, or UNSUPPORTED without a plugin that assigns partitions.
     * A partition that cannot be read is retried, and the group's description shows why.
     *
     * If the group's name begins with STI_PLUGIN_GROUP_PREFIX, its offsets never expire, and an
     * operator can reset them while it has members. All partitions are then revoked and assigned.
     * @return as `subscribe` */
    int (*join_group)(struct sti_gateway_client *client, const char *pattern, uint64_t tag,
                      struct sti_err *err);
    /* Revoke all partitions, store the last commits, and leave the group. `unsubscribed` follows
     * with STI_OK, also if the coordinator does not respond for some seconds. `unsubscribe` and
     * `close` do the same without callbacks, but a node that stops does not wait for them. */
    void (*leave_group)(struct sti_gateway_client *client, uint64_t tag);
    /* Commit a record that the client has taken, and all before it. The commit is stored within
     * about a second. While all taken records are committed, the offset also moves over transaction
     * markers and aborted records, and back to the end of a log that has lost records. */
    void (*commit)(struct sti_gateway_partition *partition, int64_t offset, int32_t leader_epoch);
    /* Offer the records after the last commit again. It does not end a pause. */
    void (*rewind)(struct sti_gateway_partition *partition);
    /* Continue with the record that `offered` has not taken. */
    void (*resume_partition)(struct sti_gateway_partition *partition);
    /* The offsets between the last commit and the readable end of the log; 0 if that is unknown. */
    int64_t (*lag)(const struct sti_gateway_partition *partition);

    /* Since 1.2. */

    /* For a plugin that calls `ensure_topic` only when it is first used: call this in `start`. It
     * creates nothing. No client of this node creates the topic by first use, and a topic that has
     * this name and number of partitions is claimed, unless it was released. A setting with another
     * value is guarded once it has the described one. These settings also replace those of
     * `ensure_topic` in its claim. Any thread.
     * @param instance  the plugin's host->instance
     * @param out       returned; NULL after an error
     * @return STI_OK; STI_E_INVALID_ARGUMENT */
    int (*reserve_topic)(void *self, const char *instance, const struct sti_gateway_topic *topic,
                         struct sti_gateway_reservation **out, struct sti_err *err);
    /* End a reservation before the plugin's `stop` returns. A claim stays. NULL is ignored. */
    void (*unreserve_topic)(struct sti_gateway_reservation *reservation);
    /* The offset after the last record that was deleted, by retention or on request, before a
     * subscription could read it; 0 if there is none. Compaction does not count. So after a sync
     * of a subscription from the start, 0 means that the plugin has seen its whole state. */
    int64_t (*skipped_to)(struct sti_gateway_client *client, uint64_t tag, int32_t partition);

    /* Describe a topic; the caller sets out->struct_size. No right is checked. It does no I/O. Any
     * thread. @return STI_OK; STI_E_UNKNOWN_TOPIC, STI_E_UNAVAILABLE (the node is not serving) */
    int (*find_topic)(void *self, const char *topic, struct sti_gateway_topic_info *out);
    /* Visit the topics that a pattern can match (see STI_SUBSCRIBE_PATTERN), unless the cluster
     * state still has the index `known_index`. The index counts the changes of that state, and means
     * the same on all nodes. No right is checked. It does no I/O. Any thread.
     * @return the index; `known_index` while the node is not serving */
    uint64_t (*list_topics)(void *self, uint64_t known_index,
                            void (*visit)(void *arg, const struct sti_gateway_topic_info *topic),
                            void *arg);
    /* Add a subscription for a client that stores its own position. It calls `followed` and
     * `advanced` in the place of `record`. An offset after the end of the log goes back. It fails
     * with UNKNOWN_TOPIC if the name belongs to another ID. A plugin may have as many of these as its
     * memory allows. @return as `subscribe` */
    int (*follow)(struct sti_gateway_client *client, const struct sti_gateway_start *start,
                  uint64_t tag, struct sti_err *err);

    /* Describe a partition that a group has assigned. It may be called from `assigned` on. */
    void (*describe_partition)(const struct sti_gateway_partition *partition,
                               struct sti_gateway_assignment *out);
    /* True if this node knows the topic, and it has append.mode=mirror. Otherwise as `has_topic`. */
    bool (*is_mirrored)(void *self, const char *topic);
};

/* The vtable of a binding of this interface. */
static inline const struct sti_gateway *sti_gateway_of(const struct sti_binding *binding)
{
    return (const struct sti_gateway *)(const void *)binding->vtable;
}

/* The descriptor behind STI_PROTOCOL_PLUGIN and STI_HTTP_PLUGIN. Use those. */
#define STI_PLUGIN_OF_OPTIONS_(its_name, its_version, its_license, its_summary, its_vtable,        \
                               its_options, its_conf_size, its_abi_minor)                          \
    static int sti_create_(const struct sti_host *host, const void *conf, void **self,             \
                           struct sti_err *err)                                                    \
    {                                                                                              \
        (void)host, (void)err;                                                                     \
        *self = (void *)(uintptr_t)conf;                                                           \
        return STI_OK;                                                                             \
    }                                                                                              \
    static int sti_start_(void *self, struct sti_err *err)                                         \
    {                                                                                              \
        (void)self, (void)err;                                                                     \
        return STI_OK;                                                                             \
    }                                                                                              \
    static int sti_stop_(void *self, uint32_t deadline_ms, struct sti_err *err)                    \
    {                                                                                              \
        (void)self, (void)deadline_ms, (void)err;                                                  \
        return STI_OK;                                                                             \
    }                                                                                              \
    static void sti_destroy_(void *self)                                                           \
    {                                                                                              \
        (void)self;                                                                                \
    }                                                                                              \
    static const struct sti_lifecycle sti_life_ = {.struct_size = sizeof(struct sti_lifecycle),    \
                                                   .create = sti_create_,                          \
                                                   .start = sti_start_,                            \
                                                   .stop = sti_stop_,                              \
                                                   .destroy = sti_destroy_};                       \
    static const struct sti_iface *const sti_provides_[] = {&(its_vtable).iface, NULL};            \
    STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,             \
                                                            .struct_size =                         \
                                                                sizeof(struct sti_plugin),         \
                                                            .abi_major = STI_ABI_MAJOR,            \
                                                            .abi_minor = (its_abi_minor),          \
                                                            .flags = STI_PLUGIN_LIVE,              \
                                                            .name = (its_name),                    \
                                                            .version = (its_version),              \
                                                            .license = (its_license),              \
                                                            .summary = (its_summary),              \
                                                            .options = (its_options),              \
                                                            .conf_size = (its_conf_size),          \
                                                            .provides = sti_provides_,             \
                                                            .life = &sti_life_}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_GATEWAY_H */
