/* streamit/gateway.h -- interface "streamit.gateway": publish and subscribe on any node. The broker
 * provides it. Since ABI 1.3.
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
 * stored: to continue later, subscribe from an offset. Until the upgrade of a cluster from 0.4 is
 * finalized, partitions that other nodes lead give STI_E_UNSUPPORTED.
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
#define STI_GATEWAY_MINOR 0

/* A capability of "streamit.transport": its clients use only the gateway, so they never need the
 * address of another node. The listener is not registered, and other nodes need not have it. */
#define STI_TRANSPORT_GATEWAY_ONLY 0x1u

struct sti_gateway_client;

/* Who a client is. `open` copies everything. A secret takes precedence over a certificate, and a
 * client with neither is anonymous. Texts other than `listener` may be NULL. In `client_id` and
 * `software`, each byte that is not printable ASCII becomes '?'. */
struct sti_gateway_login {
    uint32_t struct_size;
    uint32_t flags;          /* STI_GATEWAY_ENCRYPTED */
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

/* In a message: the hash of the key chooses the partition, as in Kafka's Java client. A client's
 * records without a key go to one partition, until the topic gets more partitions. */
#define STI_PARTITION_ANY (-1)
/* In a subscription: all partitions. Those that are added later are read from their start. */
#define STI_PARTITION_ALL (-1)

/* A record to publish. `publish` copies everything. */
struct sti_gateway_message {
    uint32_t struct_size;
    int32_t partition; /* or STI_PARTITION_ANY */
    const char *topic; /* a missing one is created if the node creates topics automatically */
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
     * other errors of an append. After TIMED_OUT or UNAVAILABLE, the record may be stored. */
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
};

/* The vtable of a binding of this interface. */
static inline const struct sti_gateway *sti_gateway_of(const struct sti_binding *binding)
{
    return (const struct sti_gateway *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_GATEWAY_H */
