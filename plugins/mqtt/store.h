/* store.h -- the retained messages: a compacted topic, and a copy of it in the memory of each node.
 *
 * The topic is "__plugin.INSTANCE.retained", which the broker keeps from clients. The plugin writes
 * it in its own name, but only messages that their own topics have accepted from the client. The
 * key of a record is the name of the message, and a null value clears it. Its first header,
 * mqtt-topic, names the topic whose rules apply to readers. The second is in stamp.h, and the others
 * are those of the message. A message ends with its topic.
 *
 * Connections submit requests, and are woken when these are done. Any thread may call the functions
 * for requests and mqtt_store_visit.
 */
#ifndef STREAMIT_MQTT_STORE_H
#define STREAMIT_MQTT_STORE_H

#include <stdatomic.h>

#include "stamp.h"

#define RETAINED_LIMIT_OPTION "plugins.mqtt.retained_bytes_max"

enum { RETAINED_NAME_MAX = 1024 };

struct store;

/* A write of one message, or a sync: that is done when this node has all messages which any node
 * had acknowledged before it, and all that were submitted here before it. */
struct store_request {
    /* For the connection. */
    struct store_request *next_of_connection;
    uint64_t tag;
    size_t size; /* of this allocation */
    bool is_submitted;
    atomic_bool is_done;
    struct sti_err result; /* once it is done. RESOURCE_EXHAUSTED: the store is full */

    /* For the store. */
    struct store_request *next;
    const struct sti_connection *conn; /* to wake; or NULL */
    bool is_released;
    bool is_own;     /* the store has made it */
    bool has_place;  /* in the queue: mqtt_store_check has passed it */
    bool is_skipped; /* it is refused, and has no older message to clear */
    struct stamp stamp;
    uint8_t stamp_header[STAMP_HEADER_BYTES];
    struct sti_gateway_message message; /* a sync has no key */
    struct sti_record_header headers[];
};

/* The lifecycle, on the main thread.
 * @param gateway  borrowed; NULL: each request fails */
struct store *mqtt_store_new(const struct sti_host *host, const struct sti_binding *gateway,
                             uint64_t bytes_max);
/* Have the topic claimed and read if it exists, without a request. The store must have a gateway. */
[[nodiscard]] int mqtt_store_reserve(struct store *store, struct sti_err *err);
/* Wait for the submitted requests, but at most this long. */
void mqtt_store_drain(struct store *store, uint32_t deadline_ms);
/* Stop and free the store. All requests must have been released.
 * @return STI_OK; STI_E_TIMED_OUT: call again */
[[nodiscard]] int mqtt_store_free(struct store *store, uint32_t deadline_ms, struct sti_err *err);

/* Make a request. A write copies a message as it goes to its own topic.
 * @param conn  NULL: nobody is woken. The request must be released all the same
 * @return a write is NULL without memory */
struct store_request *mqtt_store_write_new(struct store *store, const struct sti_connection *conn,
                                           struct bytes name,
                                           const struct sti_gateway_message *message);
struct store_request *mqtt_store_sync_new(const struct sti_connection *conn);
/* Apply the limits to a write before its message is stored anywhere. Writes that are on their way
 * can still take its room.
 * @param needs_room  also check the memory for retained messages
 * @return STI_OK; STI_E_THROTTLED (too many wait), STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int mqtt_store_check(struct store *store, struct store_request *write,
                                   bool needs_room);
/* Queue a request. Writes take effect in this order. If too many wait, one that was not checked is
 * done at once. */
void mqtt_store_submit(struct store *store, struct store_request *request);
/* Give up a request at any time, at the latest in `closed`. A submitted write still takes effect. */
void mqtt_store_release(struct store *store, struct store_request *request);

/* A retained message. record.key is its name. */
struct retained {
    struct bytes name;
    const char *topic;
    struct sti_record record;
    struct stamp stamp; /* under the store's lock */
    int64_t expires_ms; /* as in struct marks */
    size_t size;        /* what it counts against the limit */
    uint8_t data[];
};

/* Visit the messages whose names begin with `prefix`, in the order of their names. They may have
 * expired. `visit` runs under the store's lock, and returns false to stop.
 * @param from  the name at which to begin; no bytes: at the first one
 * @return true if all were visited */
bool mqtt_store_visit(struct store *store, struct bytes prefix, struct bytes from,
                      bool (*visit)(void *arg, const struct retained *message), void *arg);

#endif /* STREAMIT_MQTT_STORE_H */
