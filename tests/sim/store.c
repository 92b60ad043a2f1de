/* store.c -- the object store that all machines share.
 *
 * A request travels to the store, takes effect there, and its response travels back. The first two
 * steps run outside the machines, so a request survives the process that has sent it.
 *
 * While there are faults, requests are slow, fail, or meet an outage. A put or remove that has
 * failed may take effect much later. A get may return a flipped bit, but only once for each object,
 * so a correct broker never reports corruption.
 */
#include <stdlib.h>
#include <string.h>

#include "lib/base/list.h"
#include "sim.h"
#include "streamit/engine.h"
#include "streamit/objects.h"

enum {
    OBJECTS_MAX = 1 << 14,
    WAY_US_MAX = 20000,
    SLOW_US_MAX = 3000000,
    OUTAGE_US_MAX = 5000000,
    LATE_US_MAX = 8000000,
    OUTAGE_ODDS = 8, /* of the requests that fail */
    FLIP_ODDS = 20
};

enum operation { PUT, GET, LIST, REMOVE };

struct sim_store {
    struct sim *sim;
    struct sim_object *objects[OBJECTS_MAX]; /* every key that was ever put */
    size_t count;
    struct list requests;
    uint64_t way_us, fault_odds, outage_until_us;
    bool disturbed;
};

/* The plugin instance of one process. */
struct instance {
    struct sim_store *store;
    const struct sti_host *host;
};

struct request {
    struct sti_timer arrival;  /* runs on sim->outside */
    struct sti_timer response; /* runs in the process */
    struct list_node node;
    const struct instance *instance;
    struct sti_objects_call *call; /* NULL after its response */
    enum operation operation;
    int status;
    bool arrived, answering;
    struct sim_object *object; /* of the key; may be NULL */
    char key[STI_OBJECTS_KEY_MAX + 2];
    struct sim_object **listed; /* the result of a list, which ends with NULL */
};

struct sim_object *sim_store_find(const struct sim *sim, const char *key)
{
    const struct sim_store *store = sim->store;
    for (size_t i = store->count; i-- > 0;) {
        if (strcmp(store->objects[i]->key, key) == 0) {
            return store->objects[i];
        }
    }
    return NULL;
}

struct sim_object **sim_store_list(const struct sim *sim, const char *folder)
{
    const struct sim_store *store = sim->store;
    struct sim_object **all = sim_alloc((store->count + 1) * sizeof(void *));

    size_t count = 0, len = strlen(folder);
    for (size_t i = 0; i < store->count; i++) {
        if (store->objects[i]->exists && strncmp(store->objects[i]->key, folder, len) == 0) {
            size_t other = (size_t)(store->objects[i]->put_us % ++count); /* in any order */
            all[count - 1] = all[other];
            all[other] = store->objects[i];
        }
    }
    return all;
}

/* ---- the way of a request -------------------------------------------------------------------- */

static void arm(const struct sti_host *host, struct sti_timer *timer, uint64_t us)
{
    host->timer_arm(host->ctx, timer, sti_now_us(host) + us);
}

static bool has_fault(const struct sim_store *store)
{
    return store->disturbed && sim_chance(store->sim, store->fault_odds);
}

static uint64_t way_us(const struct sim_store *store)
{
    return sim_random(store->sim, has_fault(store) ? SLOW_US_MAX : store->way_us);
}

static void response_send(struct request *request, int status, uint64_t us)
{
    if (!request->answering) {
        request->answering = true;
        request->status = status;
        arm(request->instance->host, &request->response, us);
    }
}

static void request_free_if_done(struct request *request)
{
    if (request->arrived && request->call == NULL) {
        list_remove(&request->node);
        free((void *)request->listed);
        free(request);
    }
}

static void on_arrival(struct sti_task *task)
{
    struct request *request = STI_CONTAINER_OF(task, struct request, arrival.task);
    const struct sim_store *store = request->instance->store;
    struct sim_object *object = request->object = sim_store_find(store->sim, request->key);
    bool exists = object != NULL && object->exists;

    if (request->operation == LIST) {
        request->listed = sim_store_list(store->sim, request->key);
    } else if (request->operation == PUT && object != NULL) {
        sim_note(store->sim, "the store has %s", request->key);
        object->exists = true;
    } else if (request->operation == REMOVE && exists) {
        sim_note(store->sim, "the store removes %s", request->key);
        sim_tiers_removed(store->sim, object);
        object->exists = false;
    }

    request->arrived = true;
    response_send(request, request->operation == GET && !exists ? STI_E_NOT_FOUND : STI_OK,
                  way_us(store));
    request_free_if_done(request);
}

static int bytes_get(const struct sim_store *store, struct sim_object *object,
                     struct sti_objects_call *call)
{
    if (call->pos >= object->len) {
        return STI_E_OFFSET_OUT_OF_RANGE;
    }

    size_t len = object->len - call->pos < call->len ? object->len - call->pos : call->len;
    memcpy(call->buffer, object->data + call->pos, len);
    call->object_len = object->len;
    store->sim->reached[SIM_REMOTE_READS] += strstr(object->key, ".log") != NULL;

    if (store->disturbed && !object->flipped && sim_chance(store->sim, FLIP_ODDS)) {
        object->flipped = true;
        ((uint8_t *)call->buffer)[sim_random(store->sim, len)] ^= 1;
    }
    return STI_OK;
}

static void on_response(struct sti_task *task)
{
    struct request *request = STI_CONTAINER_OF(task, struct request, response.task);
    struct sti_objects_call *call = request->call;
    int status = request->status;
    struct sti_err err;

    if (status == STI_OK && request->operation == GET) {
        status = bytes_get(request->instance->store, request->object, call);
    }

    for (size_t i = 0; status == STI_OK && request->listed != NULL && request->listed[i] != NULL;
         i++) {
        call->visit(call, request->listed[i]->key, request->listed[i]->len);
    }

    sti_err_set(&err, status, "the simulated store: %s", sti_status_text(status));
    request->call = NULL;
    request_free_if_done(request);
    call->done(call, status, status == STI_OK ? NULL : &err);
}

static int request_start(const struct instance *instance, enum operation operation,
                         struct sti_objects_call *call)
{
    struct sim_store *store = instance->store;
    const struct sim *sim = store->sim;
    uint64_t now_us = virtual_host_now_us(sim->vh);

    if (!sti_objects_key_ok(call->key, operation == LIST) || call->timeout_ms == 0) {
        sim_fail(sim, "the store gets an invalid call for \"%s\"", call->key);
    }

    struct request *request = sim_alloc(sizeof *request);
    *request = (struct request){.arrival.task.run = on_arrival,
                                .response.task.run = on_response,
                                .instance = instance,
                                .call = call,
                                .operation = operation};
    memcpy(request->key, call->key, strlen(call->key));
    list_push_back(&store->requests, &request->node);

    bool fails = has_fault(store);
    if (fails && now_us >= store->outage_until_us && sim_chance(sim, OUTAGE_ODDS)) {
        store->outage_until_us = now_us + sim_random(sim, OUTAGE_US_MAX);
        sim_note(sim, "the store is down until %.6f", (double)store->outage_until_us / 1e6);
    }

    if (!fails && now_us >= store->outage_until_us) {
        arm(sim->host, &request->arrival, way_us(store));
        return STI_OK;
    }

    response_send(request, sim_chance(sim, 2) ? STI_E_UNAVAILABLE : STI_E_TIMED_OUT, way_us(store));
    request->arrived = operation == GET || operation == LIST || sim_chance(sim, 3);
    if (!request->arrived) {
        arm(sim->host, &request->arrival,
            sim_random(sim, sim_chance(sim, 2) ? LATE_US_MAX : store->way_us));
    }

    return STI_OK;
}

/* ---- the vtable ------------------------------------------------------------------------------ */

static int on_put(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    struct sim_store *store = ((struct instance *)self)->store;
    (void)err;

    if (sim_store_find(store->sim, call->key) != NULL || store->count == OBJECTS_MAX) {
        sim_fail(store->sim, "%s is written twice, or the store is full", call->key);
    }

    struct sim_object *object = store->objects[store->count++] = sim_alloc(sizeof *object);
    object->key = strdup(call->key);
    object->put_us = virtual_host_now_us(store->sim->vh);
    object->data = sim_alloc((size_t)sti_slices_len(call->slices, call->slice_count));

    for (uint32_t i = 0; i < call->slice_count; i++) {
        memcpy(object->data + object->len, call->slices[i].data, (size_t)call->slices[i].len);
        object->len += (size_t)call->slices[i].len;
    }
    return request_start(self, PUT, call);
}

static int on_get(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    (void)err;
    return request_start(self, GET, call);
}

static int on_list(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    (void)err;
    return request_start(self, LIST, call);
}

static int on_remove(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    (void)err;
    return request_start(self, REMOVE, call);
}

/* The request itself goes on. */
static void on_cancel(void *self, const struct sti_objects_call *call)
{
    const struct instance *instance = self;
    LIST_FOR_EACH (request, &instance->store->requests, struct request, node) {
        if (request->instance == instance && request->call == call) {
            if (instance->host->timer_cancel(instance->host->ctx, &request->response)) {
                request->answering = false;
            }
            response_send(request, STI_E_CANCELLED, 0);
        }
    }
}

static const char *on_location(void *self)
{
    (void)self;
    return "the simulated store";
}

static const struct sti_objects vtable = {.iface = {.struct_size = sizeof vtable,
                                                    .major = STI_OBJECTS_MAJOR,
                                                    .minor = STI_OBJECTS_MINOR,
                                                    .id = STI_OBJECTS_ID},
                                          .put = on_put,
                                          .get = on_get,
                                          .list = on_list,
                                          .remove = on_remove,
                                          .cancel = on_cancel,
                                          .location = on_location};

/* ---- entry points ---------------------------------------------------------------------------- */

void sim_store_init(struct sim *sim)
{
    struct sim_store *store = sim->store = sim_alloc(sizeof *store);
    store->sim = sim;
    store->way_us = 1 + sim_random(sim, WAY_US_MAX);
    store->fault_odds = UINT64_C(16) << sim_random(sim, 5);
}

void sim_store_attach(struct sim *sim, struct virtual_node *process)
{
    struct instance *instance = sim_alloc(sizeof *instance);
    *instance = (struct instance){sim->store, virtual_node_host(process, "objects")};
    virtual_node_provide(process, "objects", &vtable.iface, instance);
}

void sim_store_disturb(struct sim *sim, bool disturbed)
{
    struct sim_store *store = sim->store;
    if (store == NULL) {
        return;
    }

    store->disturbed = disturbed;
    store->outage_until_us = 0;

    LIST_FOR_EACH (request, &store->requests, struct request, node) {
        if (!disturbed && sim->host->timer_cancel(sim->host->ctx, &request->arrival)) {
            arm(sim->host, &request->arrival, way_us(store));
        }
    }
}
