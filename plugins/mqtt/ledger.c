/* ledger.c -- the stored sessions in memory: which generation counts, and when a session expires.
 *
 * A clock can be wrong by years, so expiry counts on the monotonic clock, from the moment at which
 * this node has read the session. Only the first reading of the topic uses the dates in it, and even
 * then a long session keeps some hours, in which its device can return.
 */
#include <inttypes.h>

#include "hub.h"
#include "streamit/minmax.h"

enum {
    OVERHEAD_BYTES = 48,       /* of a session, in the allocator and the index */
    TRUSTED_EXPIRY_S = 3600,   /* the dates can end a session of this length at once */
    GRACE_S = 6 * 3600,        /* a longer one has this much left after the first reading */
    SILENT_NODE_S = 7 * 86400, /* then the sessions of another node count as offline */
    GARBAGE_DELAY_S = 60       /* for the nodes that have written neither generation */
};

size_t mqtt_ledger_cost(size_t key_len, size_t value_len)
{
    return sizeof(struct stored) + OVERHEAD_BYTES + key_len + value_len;
}

static bool is_newer(struct generation a, struct generation b)
{
    return a.count != b.count ? a.count > b.count : a.writer > b.writer;
}

/* ---- keys ------------------------------------------------------------------------------------ */

struct bytes mqtt_ledger_record_key(struct bytes key, struct generation generation)
{
    char *data = sti_xmalloc(key.len + GENERATION_DIGITS + 1);

    memcpy(data, key.data, key.len);
    (void)snprintf(data + key.len, GENERATION_DIGITS + 1, "%016" PRIx64 "%016" PRIx64,
                   generation.count, generation.writer);
    return (struct bytes){(const uint8_t *)data, key.len + GENERATION_DIGITS};
}

/* Split the generation from the key of a record. @return false if it is not such a key */
static bool key_parse(struct bytes *key, struct generation *out)
{
    static const char digits[] = "0123456789abcdef";

    *out = (struct generation){0};
    if (key->len <= GENERATION_DIGITS) {
        return false;
    }

    key->len -= GENERATION_DIGITS;
    for (size_t i = 0; i < GENERATION_DIGITS; i++) {
        const char *digit = memchr(digits, key->data[key->len + i], sizeof digits - 1);
        uint64_t *number = i < GENERATION_DIGITS / 2 ? &out->count : &out->writer;
        if (digit == NULL) {
            return false;
        }
        *number = *number << 4 | (uint64_t)(digit - digits);
    }
    return out->count > 0 && out->count < INT64_MAX && memchr(key->data, 0, key->len) != NULL;
}

/* ---- garbage --------------------------------------------------------------------------------- */

/* Note that a generation needs a tombstone. Its writer or the next one may have gone, so each node
 * does that, and most of them wait. */
static void garbage_add(struct hub *hub, struct bytes key, struct generation generation,
                        bool is_ours)
{
    const struct bytes record_key = mqtt_ledger_record_key(key, generation);

    if (generation.count == 0 || mqtt_index_find(&hub->ledger.garbage, record_key) != NULL) {
        free((void *)(uintptr_t)record_key.data);
        return;
    }

    struct garbage *garbage = sti_xmalloc(sizeof *garbage);
    garbage->key = record_key;
    garbage->due_us = sti_now_us(hub->host) + (is_ours ? 0 : GARBAGE_DELAY_S * SECOND_US);
    mqtt_index_add(&hub->ledger.garbage, &garbage->key);
}

static void garbage_free(struct ledger *ledger, struct garbage *garbage)
{
    mqtt_index_drop(&ledger->garbage, garbage->key);
    free((void *)(uintptr_t)garbage->key.data);
    free(garbage);
}

/* ---- sessions -------------------------------------------------------------------------------- */

static struct stored *stored_new(struct ledger *ledger, struct bytes key)
{
    struct stored *stored = sti_xcalloc(1, sizeof *stored + key.len);

    stored->key = (struct bytes){memcpy(stored + 1, key.data, key.len), key.len};
    mqtt_index_add(&ledger->sessions, &stored->key);
    return stored;
}

/* Replace the value with a copy, or with nothing. */
static void value_set(struct ledger *ledger, struct stored *stored, struct bytes value)
{
    size_t before =
        stored->value.len > 0 ? mqtt_ledger_cost(stored->key.len, stored->value.len) : 0;
    size_t after = value.len > 0 ? mqtt_ledger_cost(stored->key.len, value.len) : 0;
    void *data = (void *)(uintptr_t)stored->value.data;

    if (after != before) {
        mqtt_budget_add(&ledger->budget, (const char *)stored->key.data,
                        (int64_t)after - (int64_t)before);
        free(data);
        data = value.len > 0 ? sti_xmalloc(value.len) : NULL;
    }
    if (value.len > 0) {
        memcpy(data, value.data, value.len);
    }
    stored->value = (struct bytes){data, value.len};
}

static void unsent_remove(struct ledger *ledger, struct stored *stored)
{
    if (stored->is_unsent) {
        TAILQ_REMOVE(&ledger->unsent, stored, in_unsent);
        stored->is_unsent = false;
    }
}

static void stored_free(struct ledger *ledger, struct stored *stored)
{
    if (stored->owner != NULL) {
        stored->owner->stored = NULL;
    }

    unsent_remove(ledger, stored);
    value_set(ledger, stored, (struct bytes){0});
    mqtt_index_drop(&ledger->sessions, stored->key);
    free(stored);
}

/* A newer connection has the session, so the older one ends without its will. */
static void owner_replace(struct stored *stored)
{
    struct subscriber *owner = stored->owner;

    if (owner != NULL) {
        owner->stored = NULL;
        atomic_store(&owner->is_replaced, true);
        owner->conn->wake(owner->conn);
    }
    stored->owner = NULL;
}

/* Take a head, and begin to count the time that it gives. */
static void head_set(struct hub *hub, struct stored *stored, struct saved_head head, bool is_old)
{
    int32_t node_id = hub->host->node != NULL ? hub->host->node->node_id : 0;
    bool is_connected = (head.flags & SAVED_CONNECTED) != 0;
    int64_t left_s = head.expiry_s;

    /* A connection of this node that is not in this instance has ended without a write. */
    stored->head = head;
    stored->is_offline = !is_connected || (head.node_id == node_id &&
                                           stored->generation.writer != hub->ledger.writer);

    if (!stored->is_offline) {
        left_s += SILENT_NODE_S;
    } else if (is_old && !is_connected) {
        int64_t least_s = left_s > TRUSTED_EXPIRY_S ? MIN(left_s, GRACE_S) : 0;
        int64_t passed_s = MAX(sti_now_ms(hub->host) - head.written_ms, 0) / 1000;
        left_s = MAX(left_s - passed_s, least_s);
    }

    bool is_served = is_connected && stored->owner != NULL;
    stored->expires_us = is_served || head.expiry_s == EXPIRY_NEVER
                             ? NEVER_US
                             : sti_now_us(hub->host) + (uint64_t)left_s * SECOND_US;
}

static bool is_unwritten(const struct ledger *ledger, const struct stored *stored)
{
    return stored->ticket > ledger->written_ticket;
}

struct stored *mqtt_ledger_find(struct hub *hub, struct bytes key)
{
    struct stored *stored = mqtt_index_find(&hub->ledger.sessions, key);
    return stored != NULL && stored->expires_us > sti_now_us(hub->host) ? stored : NULL;
}

struct stored *mqtt_ledger_claim(struct hub *hub, struct bytes key)
{
    struct ledger *ledger = &hub->ledger;
    struct stored *stored = mqtt_index_find(&ledger->sessions, key);

    if (stored == NULL) {
        stored = stored_new(ledger, key);
    }
    owner_replace(stored);

    ledger->last_count =
        MAX(MAX(ledger->last_count, stored->generation.count), (uint64_t)ledger->end);
    stored->generation = (struct generation){++ledger->last_count, ledger->writer};
    return stored;
}

void mqtt_ledger_write(struct hub *hub, struct stored *stored)
{
    struct ledger *ledger = &hub->ledger;

    if (ledger->last_ticket == ledger->written_ticket) {
        sti_work_begin(ledger->unwritten);
        ledger->write_since_us = sti_now_us(hub->host);
    }
    stored->ticket = ++ledger->last_ticket;

    if (!stored->is_unsent) {
        TAILQ_INSERT_TAIL(&ledger->unsent, stored, in_unsent);
        stored->is_unsent = true;
    }
    ledger->is_wanted = true;
    mqtt_hub_post(hub);
}

uint64_t mqtt_ledger_put(struct hub *hub, struct stored *stored, struct saved *saved)
{
    saved->head.node_id = hub->host->node != NULL ? hub->host->node->node_id : 0;
    saved->head.sequence = stored->head.sequence + 1;
    saved->head.written_ms = MAX(sti_now_ms(hub->host), 0);

    const struct sti_string value = mqtt_saved_encode(saved);
    value_set(&hub->ledger, stored, (struct bytes){(const uint8_t *)value.data, value.len});
    free(value.data);

    head_set(hub, stored, saved->head, false);
    mqtt_ledger_write(hub, stored);
    return stored->ticket;
}

/* ---- records --------------------------------------------------------------------------------- */

/* The topic no longer has a session. One that is in use, or has a newer value, is written again. */
static void stored_lose(struct hub *hub, struct stored *stored)
{
    bool is_served = stored->owner != NULL && !(stored->head.flags & SAVED_ENDED);

    stored->logged = (struct generation){0};
    if (is_served || is_unwritten(&hub->ledger, stored)) {
        mqtt_ledger_write(hub, stored);
    } else {
        stored_free(&hub->ledger, stored);
    }
}

static void apply_value(struct hub *hub, struct bytes key, struct generation generation,
                        struct bytes value, struct saved_head head)
{
    struct ledger *ledger = &hub->ledger;
    struct stored *stored = mqtt_index_find(&ledger->sessions, key);
    bool is_ours = generation.writer == ledger->writer;

    if (stored == NULL) {
        stored = stored_new(ledger, key);
    }
    if (is_newer(stored->logged, generation)) {
        garbage_add(hub, key, generation, is_ours || stored->logged.writer == ledger->writer);
        return;
    }

    /* A tombstone must not precede its successor, so it follows only from here. */
    bool is_first = is_newer(generation, stored->logged);
    if (is_first) {
        garbage_add(hub, key, stored->logged, is_ours || stored->logged.writer == ledger->writer);
        stored->logged = generation;
    }

    /* A claim of this node that the topic lacks yields to any that the topic has got first. */
    if (generation_equals(generation, stored->generation)) {
        if (head.sequence <= stored->head.sequence) {
            return;
        }
    } else if (is_first && (!is_ours || is_newer(generation, stored->generation))) {
        owner_replace(stored);
        mqtt_will_cancel(hub, key);
        unsent_remove(ledger, stored);
        stored->generation = generation;
        stored->ticket = stored->filter_ticket = 0;
    } else {
        return;
    }

    value_set(ledger, stored, value);
    head_set(hub, stored, head, !ledger->is_loaded);
}

void mqtt_ledger_apply(struct hub *hub, const struct sti_record *record)
{
    struct ledger *ledger = &hub->ledger;
    const struct bytes value = {record->value, record->value_len};
    struct bytes key = {record->key, record->key_len};
    struct generation generation;
    struct saved saved;

    struct garbage *garbage = mqtt_index_find(&ledger->garbage, key);
    if (!key_parse(&key, &generation)) {
        return;
    }

    /* A value after an expiry revives its session. If it is outdated, it is garbage again. */
    if (garbage != NULL) {
        garbage_free(ledger, garbage);
    }
    if (value.data != NULL) {
        if (mqtt_saved_decode(value, &saved)) {
            apply_value(hub, key, generation, value, saved.head);
        }
        mqtt_saved_fini(&saved);
        return;
    }

    struct stored *stored = mqtt_index_find(&ledger->sessions, key);
    if (stored != NULL && generation_equals(generation, stored->generation)) {
        stored_lose(hub, stored);
    } else if (stored != NULL && generation_equals(generation, stored->logged)) {
        stored->logged = (struct generation){0};
    }
}

void mqtt_ledger_tick(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;

    /* A node that cannot read the topic does not know which devices have returned. */
    if (!ledger->is_loaded || mqtt_ledger_cannot_read(hub)) {
        return;
    }

    for (size_t i = ledger->sessions.count; i > 0; i--) {
        struct stored *stored = mqtt_index_at(&ledger->sessions, i - 1);

        if (stored->expires_us <= hub->now_us && !is_unwritten(ledger, stored) &&
            generation_equals(stored->generation, stored->logged)) {
            bool is_ours =
                hub->host->node == NULL || stored->head.node_id == hub->host->node->node_id;
            garbage_add(hub, stored->key, stored->logged, is_ours);
            stored_free(ledger, stored);
        }
    }

    for (size_t i = 0; i < ledger->garbage.count && !ledger->has_due_garbage; i++) {
        const struct garbage *garbage = mqtt_index_at(&ledger->garbage, i);
        ledger->has_due_garbage = garbage->due_us <= hub->now_us;
    }
}

static void garbage_clear(struct ledger *ledger)
{
    while (ledger->garbage.count > 0) {
        garbage_free(ledger, mqtt_index_at(&ledger->garbage, ledger->garbage.count - 1));
    }
}

void mqtt_ledger_reset(struct hub *hub)
{
    garbage_clear(&hub->ledger);
    for (size_t i = hub->ledger.sessions.count; i > 0; i--) {
        stored_lose(hub, mqtt_index_at(&hub->ledger.sessions, i - 1));
    }
}

void mqtt_ledger_clear(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;

    garbage_clear(ledger);
    while (ledger->sessions.count > 0) {
        stored_free(ledger, mqtt_index_at(&ledger->sessions, ledger->sessions.count - 1));
    }
}
