/* validator.c -- the option --validator: SIM_TOPIC has a validator that delays and refuses batches.
 *
 * Some records need a schema id, which is a hash of their value. Each process looks these ids up
 * with the cache of validator_schema_id. Half of them are registered only after their first
 * refusal. A process may lack the validator for its first seconds.
 *
 * This file checks every produce call on its way to the broker and back. Some calls get a *twin*:
 * the same batch, right behind it on its connection. The validator refuses a twin at once, as after
 * a change of its rules. If the first call stores the batch, the twin must still count as a
 * duplicate.
 */
#include <stdlib.h>

#include "lib/base/hash.h"
#include "schema_id.h"
#include "sim.h"

/* A twin is recognized by the address of its principal. With another name or peer it would belong
 * to another client, and the broker keeps only the batches of one client in order. */
static const char twin_principal[] = "User:anonymous";

enum {
    IDS = 1 << 20,
    SCHEMA_ODDS = 16,
    TWIN_ODDS = 4,
    LOOKUP_US_MAX = 30000,
    MISSING_US_MAX = 6000000
};

struct validator {
    struct virtual_node *process;
    const struct sti_host *host;
    struct sti_timer added, responded;
    struct schema_entry *entry; /* of the lookup in flight, or NULL */
    enum schema_result result;
    uint64_t began_us;
    struct schema_cache cache;
};

/* A call of a client, and its twin. */
struct watched {
    struct sti_produce *call, first, twin;
    int pending, status;
    uint32_t unregistered; /* when the call arrived; a bit for each record */
    struct sti_produce_row row, *rows[1];
    struct sti_request request;
    struct sti_transaction transaction;
    struct sti_slice slice;
    uint8_t bytes[];
};

static struct sim *sim;
static const struct sti_broker *broker;
static bool registered_later[IDS];

/* Returns 0 if the record needs no schema. */
static uint32_t id_of(const struct sti_record *record)
{
    uint64_t hash = hash64_bytes(HASH64_INIT, record->value, sizeof(uint64_t)) >> 16;
    return hash % SCHEMA_ODDS == 0 ? (uint32_t)(hash / SCHEMA_ODDS % IDS) : 0;
}

static bool is_registered(uint32_t id)
{
    return id % 2 == 0 || registered_later[id];
}

/* ---- the validator -------------------------------------------------------------------------- */

static void lookup_next(struct validator *v)
{
    if (v->entry == NULL && (v->entry = schema_lookup_begin(&v->cache)) != NULL) {
        v->began_us = sti_now_us(v->host);
        v->result = sim_chance(sim, 10)                  ? SCHEMA_FAILED
                    : is_registered(v->entry->id.number) ? SCHEMA_ACCEPTED
                                                         : SCHEMA_UNKNOWN;
        uint64_t us = sim_random(sim, sim_chance(sim, 100) ? 50 * LOOKUP_US_MAX : LOOKUP_US_MAX);
        v->host->timer_arm(v->host->ctx, &v->responded, v->began_us + us);
    }
}

static void on_answered(struct sti_task *task)
{
    struct validator *v = STI_CONTAINER_OF(task, struct validator, responded.task);
    schema_lookup_end(&v->cache, v->entry, v->began_us, v->result);
    v->entry = NULL;
    lookup_next(v);
}

static int check(void *self, struct sti_validation *batch, struct sti_err *err)
{
    struct validator *v = self;
    struct sti_record record;
    enum schema_result result =
        batch->principal == twin_principal ? SCHEMA_UNKNOWN : SCHEMA_ACCEPTED;
    bool queued = false;

    while (result == SCHEMA_ACCEPTED && sti_validation_next(batch, &record)) {
        if (id_of(&record) != 0) {
            result = schema_cache_check(&v->cache, batch, batch->topic,
                                        (struct sti_schema_id){.number = id_of(&record)},
                                        sti_now_us(v->host), &queued);
        }
    }

    lookup_next(v);
    if (result == SCHEMA_WAITS || result == SCHEMA_LIMITED) {
        batch->retry_after_ms = 5;
        sim->reached[SIM_VALIDATOR_WAITS]++;
    }

    return result == SCHEMA_ACCEPTED
               ? STI_OK
               : sti_err_set(err,
                             result == SCHEMA_UNKNOWN ? STI_E_INVALID_ARGUMENT : STI_E_UNAVAILABLE,
                             "no schema");
}

static void on_added(struct sti_task *task)
{
    static const struct sti_validator vtable = {.iface = {.struct_size = sizeof vtable,
                                                          .major = STI_VALIDATOR_MAJOR,
                                                          .id = STI_VALIDATOR_ID},
                                                .check = check};
    struct validator *v = STI_CONTAINER_OF(task, struct validator, added.task);
    virtual_node_provide(v->process, sim_validator_setting.value, &vtable.iface, v);
}

/* ---- the calls ------------------------------------------------------------------------------ */

/* Register the id of one record (-1: none). @return a bit for each record that is not registered */
static uint32_t register_record(const struct watched *w, int32_t index)
{
    struct sti_batch_iter iter = {0};
    struct sti_record record;
    uint32_t unregistered = 0;

    (void)sti_batch_iter_init(&iter, w->bytes, w->slice.len, w->slice.len, NULL);
    while (sti_batch_iter_next(&iter, &record, NULL) == STI_OK) {
        registered_later[id_of(&record)] |= record.offset == index;
        unregistered |= is_registered(id_of(&record)) ? 0 : 1u << record.offset;
    }

    sti_batch_iter_fini(&iter);
    return unregistered;
}

static void watched_end(struct watched *w)
{
    if (--w->pending > 0) {
        return;
    }
    if (w->status == STI_OK && w->row.status == STI_E_INVALID_ARGUMENT) {
        sim_fail(sim, "a batch is stored, but its retry on the same connection is refused");
    }

    sim->reached[SIM_VALIDATOR_RETRIES] += w->row.status == STI_E_IDEMPOTENT_REPLAY;
    free(w);
}

static void twin_done(struct sti_produce *twin)
{
    if (twin->rows[0]->status == STI_OK) {
        sim_fail(sim, "a batch is stored that the validator refuses");
    }
    watched_end(STI_CONTAINER_OF(twin, struct watched, twin));
}

static void first_done(struct sti_produce *first)
{
    struct watched *w = STI_CONTAINER_OF(first, struct watched, first);
    const struct sti_produce_row *row = first->rows[0];
    w->status = row->status;
    if ((row->status == STI_OK || row->status == STI_E_IDEMPOTENT_REPLAY) &&
        register_record(w, -1) != 0) {
        sim_fail(sim, "a record is stored whose schema is not registered");
    }

    if (row->status == STI_E_INVALID_ARGUMENT) {
        if (row->refused_record < 0 || (w->unregistered >> row->refused_record & 1) == 0) {
            sim_fail(sim, "a record is refused whose schema was registered before: %s",
                     row->err.msg);
        }
        (void)register_record(w, row->refused_record);
        sim->reached[SIM_VALIDATOR_REFUSALS]++;
    }

    w->call->done(w->call);
    watched_end(w);
}

static struct watched *watched_new(struct sti_produce *call)
{
    const struct sti_slice *slice = call->rows[0]->slices;
    struct watched *w = sim_alloc(sizeof *w + slice->len);

    *w = (struct watched){.call = call,
                          .first = *call,
                          .twin = *call,
                          .pending = 2,
                          .row = *call->rows[0],
                          .rows = {&w->row},
                          .request = *call->request};
    w->slice = sti_slice_borrow(memcpy(w->bytes, slice->data, slice->len), slice->len);
    w->unregistered = register_record(w, -1);
    w->first.done = first_done;
    w->row.slices = &w->slice;
    w->request.principal = twin_principal;
    w->twin.request = &w->request;
    w->twin.rows = w->rows;
    w->twin.done = twin_done;

    if (call->transaction != NULL) {
        w->transaction = *call->transaction;
        w->twin.transaction = &w->transaction;
    }
    return w;
}

static int produce(void *self, struct sti_produce *call, struct sti_err *err)
{
    if (strcmp(call->rows[0]->topic, SIM_TOPIC) != 0) {
        return broker->produce(self, call, err);
    }

    struct watched *w = watched_new(call);
    int rc = broker->produce(self, &w->first, err);
    if (rc != STI_OK) {
        free(w);
        return rc;
    }

    /* With tight limits, the partition may forget the producer between the two. */
    if (sim->tight || !sim_chance(sim, TWIN_ODDS) ||
        broker->produce(self, &w->twin, NULL) != STI_OK) {
        watched_end(w);
    }

    return STI_OK;
}

const struct sti_config_entry sim_validator_setting = {.key = "validator", .value = "schemas"};

void sim_validator_attach(struct sim_node *node)
{
    static struct sti_broker watching;
    struct validator *v = sim_alloc(sizeof *v);

    sim = node->sim;
    broker = sim_broker;
    watching = *broker;
    watching.produce = produce;
    sim_broker = &watching;
    v->process = node->process;
    v->host = virtual_node_host(node->process, "main");
    v->added.task.run = on_added;
    v->responded.task.run = on_answered;
    schema_cache_init(&v->cache, (struct schema_limits){
                                     .entries_max = 16, .refresh_ms = 100, .unknown_per_s = 100});
    uint64_t missing_us = sim_chance(sim, 3) ? sim_random(sim, MISSING_US_MAX) : 0;
    v->host->timer_arm(v->host->ctx, &v->added, sti_now_us(v->host) + missing_us);
}
