/* topic_admin.h -- runs the items of a request that changes topics or settings.
 *
 * Items run in batches, so that their changes share commits and syncs. Each item of a batch is
 * prepared in a step of its own. Then all go to the broker together. When the last one is done,
 * their results are added to the response in the order of the request.
 *
 *     begin -> kafka_change_submit -> begin of the next item ... -> the broker -> end of each item
 *           -> kafka_change_refuse ---^
 *
 * A change that the broker throttles is submitted again after the delay, unless the client
 * expects THROTTLING_QUOTA_EXCEEDED.
 */
#ifndef STREAMIT_KAFKA_TOPIC_ADMIN_H
#define STREAMIT_KAFKA_TOPIC_ADMIN_H

#include "../request.h"
#include "config_names.h"

/* What an item is about: a name, or an id if `name` is NULL. */
struct kafka_change_key {
    const char *name;
    const uint8_t *id;
    int8_t type;
};

/* Whether other items of the request have the same key. */
enum kafka_change_repeat { KAFKA_CHANGE_UNIQUE, KAFKA_CHANGE_FIRST, KAFKA_CHANGE_LATER };

struct kafka_change;

struct kafka_change_kind {
    size_t size;              /* of the handler's struct, which begins with struct kafka_change */
    size_t item_bytes;        /* the memory for the response to one item, apart from its message */
    bool responds_to_repeats; /* false: a repeated key gets only one entry */
    struct kafka_change_key (*key)(const struct kafka_request *request, uint32_t i);
    /* Allocate the entries of the response. @return false if out of memory */
    bool (*allocate)(struct kafka_request *request, uint32_t count);
    /* Fill in `call` for item `at`, and submit or refuse it. @thread loop */
    void (*begin)(struct kafka_change *change);
    /* Append the entry for item `at` to the response. @thread loop */
    void (*end)(struct kafka_change *change, int16_t error_code, const char *message);
};

/* One item. It is zeroed before `begin`, with the rest of the handler's struct. */
struct kafka_change {
    struct kafka_request *request;
    uint32_t at;        /* its index in the request */
    bool out_of_memory; /* set by the handler: the connection closes after this batch */
    struct sti_topic_change call;
    int (*submit)(void *self, struct sti_topic_change *call, struct sti_err *err);
    bool finished; /* it has its result: error_code, and the message in call.err */
    int16_t error_code;
    struct sti_config_entry entries[2 * KAFKA_CONFIGS_MAX];
    const struct sti_config_entry *config[2 * KAFKA_CONFIGS_MAX];
    uint8_t operations[2 * KAFKA_CONFIGS_MAX];
};

/* The whole handler of such a request. It may run again, after a wait for memory. */
void kafka_change_start(struct kafka_request *request, const struct kafka_change_kind *kind,
                        uint32_t count);
/* Add a setting to the call. A request may give KAFKA_CONFIGS_MAX, and a handler add as many. */
void kafka_change_add(struct kafka_change *change, const char *key, const char *value,
                      enum sti_config_operation operation);

/* Each of these ends the step of an item. Any thread. */

/* Give `call` to a function of the broker, when the batch is complete. */
void kafka_change_submit(struct kafka_change *change,
                         int (*submit)(void *self, struct sti_topic_change *call,
                                       struct sti_err *err));
/* Respond to the item with an error. `message` is copied. */
void kafka_change_refuse(struct kafka_change *change, int16_t error_code, const char *message);
/* Run `begin` again, after the broker has throttled another call of the item. */
void kafka_change_retry(struct kafka_change *change);

#endif /* STREAMIT_KAFKA_TOPIC_ADMIN_H */
