/* ledger.h -- the stored sessions: a compacted topic, and a copy of it in the memory of each node.
 *
 * The topic is "__plugin.INSTANCE.sessions". A key is the user, a zero byte, the client ID, and a
 * generation of 32 hexadecimal digits. saved.h has the value. Each connection writes under a new
 * generation, the highest one counts, and the others get tombstones. So compaction cannot keep the
 * late write of a former owner in the place of the session.
 *
 * A write changes memory at once, and is repeated until the topic has it. Its *ticket* tells when.
 * All functions need the lock of the hub, except those of the lifecycle.
 */
#ifndef STREAMIT_MQTT_LEDGER_H
#define STREAMIT_MQTT_LEDGER_H

#include <sys/queue.h>

#include "budget.h"
#include "names.h"
#include "saved.h"

struct hub;

struct generation {
    uint64_t count;  /* above the end of the topic when it began; 0: none */
    uint64_t writer; /* a random number of the plugin's instance, which decides a tie */
};

static inline bool generation_equals(struct generation a, struct generation b)
{
    return a.count == b.count && a.writer == b.writer;
}

/* A session, or the checkpoint of a writer. The user of a checkpoint is empty. */
struct stored {
    struct bytes key; /* without the generation */
    struct generation generation;
    struct generation logged; /* the highest that was read from the topic; or zero */
    struct saved_head head;
    struct bytes value;
    uint64_t expires_us;
    bool is_offline;          /* as far as this node knows */
    struct subscriber *owner; /* on this node; or NULL */
    uint64_t ticket;          /* of its last write here */
    uint64_t filter_ticket;   /* of the last one that has changed its filters */
    TAILQ_ENTRY(stored) in_unsent;
    bool is_unsent;
};

struct ledger {
    char topic[TOPIC_SIZE];
    struct sti_gateway_reservation *reservation;
    struct sti_work *unwritten; /* counts 1 while a write waits */
    struct budget budget;
    uint64_t writer;
    struct index sessions; /* of struct stored */
    struct index garbage;  /* keys that need a tombstone */

    /* Reading. */
    bool is_wanted, is_subscribed, is_loaded, is_stale;
    int64_t end; /* the offset after the last record that was read */
    uint64_t sync_wanted, sync_asked, sync_done;
    uint64_t sync_since_us; /* since when a sync is wanted; 0: none is */
    uint64_t sync_retry_us;
    struct sti_err read_failure;

    /* Writing. One round is in flight. */
    TAILQ_HEAD(, stored) unsent;
    uint64_t last_count; /* of this writer's generations */
    uint64_t last_ticket, round_ticket, written_ticket;
    uint64_t write_since_us, write_retry_us;
    size_t awaited; /* callbacks */
    bool is_created, checks_only, is_sending, is_blocked, has_due_garbage;
    struct sti_err round_failure, write_failure;
};

extern const struct sti_gateway_callbacks mqtt_ledger_callbacks;

void mqtt_ledger_init(struct hub *hub, uint64_t bytes_max);
/* Have the topic claimed if it exists. */
[[nodiscard]] int mqtt_ledger_reserve(struct hub *hub, struct sti_err *err);
/* Wait for the writes, but at most this long. */
void mqtt_ledger_drain(struct hub *hub, uint32_t deadline_ms);
void mqtt_ledger_fini(struct hub *hub);

/* @return NULL if there is none, or it has expired */
struct stored *mqtt_ledger_find(struct hub *hub, struct bytes key);
/* Begin a new generation of a session, and replace its owner. A put must follow. */
struct stored *mqtt_ledger_claim(struct hub *hub, struct bytes key);
/* Replace the value. This completes saved->head, which must have its flags and expiry.
 * @return the ticket */
uint64_t mqtt_ledger_put(struct hub *hub, struct stored *stored, struct saved *saved);
/* The memory that a session counts as. */
size_t mqtt_ledger_cost(size_t key_len, size_t value_len);

/* Ask for all that any node has written so far. @return a number that sync_done reaches then */
uint64_t mqtt_ledger_sync(struct hub *hub);
/* True while the topic fails, or takes so long that nobody should wait for it. */
bool mqtt_ledger_cannot_read(const struct hub *hub);
bool mqtt_ledger_cannot_write(const struct hub *hub);

/* @thread the strand */
void mqtt_ledger_step(struct hub *hub);
/* Remove the sessions that have expired. @thread the strand */
void mqtt_ledger_tick(struct hub *hub);

/* ---- between ledger.c, which has the memory, and ledger_topic.c */

enum { GENERATION_DIGITS = 32 };

struct garbage {
    struct bytes key; /* of a record */
    uint64_t due_us;
};

/* The key of a record. The caller frees its data. */
struct bytes mqtt_ledger_record_key(struct bytes key, struct generation generation);
/* Take a record of the topic. */
void mqtt_ledger_apply(struct hub *hub, const struct sti_record *record);
/* Queue a write of the present value. */
void mqtt_ledger_write(struct hub *hub, struct stored *stored);
/* Forget what was read, and queue a write of the sessions that this node serves. */
void mqtt_ledger_reset(struct hub *hub);
void mqtt_ledger_clear(struct hub *hub);

#endif /* STREAMIT_MQTT_LEDGER_H */
