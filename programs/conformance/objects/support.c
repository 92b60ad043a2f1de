/* support.c -- the calls of the objects suite. See objects_suite.h. */
#include <errno.h>
#include <inttypes.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "lib/base/hash.h"
#include "lib/base/timespec.h"
#include "objects_suite.h"

enum { GUARD_BYTES = 64, GUARD = 0xa5 }; /* behind the buffer of a get */

static const char *const op_names[CO_OPS] = {"put", "get", "list", "remove"};
static _Thread_local bool is_in_slot;

static void *need(void *memory)
{
    CFM_EXPECT(memory != NULL, "out of memory");
    return memory;
}

static uint8_t byte_at(uint64_t seed, uint64_t pos)
{
    return (uint8_t)((seed + pos) * UINT64_C(0x9e3779b97f4a7c15) >> 56);
}

/* ---- one call ------------------------------------------------------------------------------- */

static void on_visit(struct sti_objects_call *given, const char *key, uint64_t len)
{
    struct co_call *call = (struct co_call *)given;
    CFM_EXPECT(!is_in_slot, "`visit` ran inside a function of the vtable");
    CFM_EXPECT(!call->is_done, "`visit` ran after `done`");
    CFM_EXPECT(!atomic_exchange(&call->is_visiting, true), "two visits ran at once");
    CFM_EXPECT(sti_objects_key_ok(key, false) && strncmp(key, call->key, strlen(call->key)) == 0,
               "the list of \"%s\" visited \"%s\"", call->key, key);
    call->entries = need(realloc(call->entries, (call->entry_count + 1) * sizeof *call->entries));
    call->entries[call->entry_count++] = (struct co_entry){need(strdup(key)), len};
    co_cancel(&(struct co_call){.store = call->store}); /* this hangs if a lock is held */
    call->is_visiting = false;
}

static void on_done(struct sti_objects_call *given, int status, const struct sti_err *err)
{
    struct co_call *call = (struct co_call *)given;
    const char *name = op_names[call->op];
    CFM_EXPECT(!is_in_slot, "`done` of %s ran inside a function of the vtable", name);
    CFM_EXPECT(!atomic_exchange(&call->is_done, true), "`done` of %s was called twice", name);
    CFM_EXPECT(!call->is_visiting, "`done` ran during a visit");
    bool is_of_get = status == STI_E_NOT_FOUND || status == STI_E_OFFSET_OUT_OF_RANGE;
    CFM_EXPECT(status == STI_OK || status == STI_E_UNAVAILABLE || status == STI_E_TIMED_OUT ||
                   status == STI_E_CANCELLED || status == STI_E_NO_MEMORY ||
                   (is_of_get && call->op == CO_GET),
               "%s ended with %s, which objects.h does not name", name, sti_status_name(status));
    CFM_EXPECT(status == STI_OK ? err == NULL : err != NULL && err->msg[0] != '\0',
               "%s: `err` must be NULL with STI_OK, and have a message otherwise", name);
    call->status = status;
    if (err != NULL) {
        call->err = *err;
    }
    if (call->then != NULL) {
        call->then(call);
    }
    sem_post(&call->ended);
}

struct co_call *co_new(const struct co_store *store, enum co_op op, const char *name, uint64_t pos,
                       uint64_t len)
{
    struct co_call *call = need(calloc(1, sizeof *call));
    call->store = store;
    call->op = op;
    call->bytes = memset(need(malloc(len + GUARD_BYTES)), GUARD, len + GUARD_BYTES);
    sem_init(&call->ended, 0, 0);
    (void)snprintf(call->key, sizeof call->key, "%s%s", store->folder, name);
    call->call = (struct sti_objects_call){.struct_size = sizeof call->call,
                                           .timeout_ms = store->cfm->answer_s * 2000,
                                           .key = call->key,
                                           .done = on_done};
    if (op == CO_GET) {
        call->call.buffer = call->bytes;
        call->call.pos = pos;
        call->call.len = len;
    } else if (op == CO_LIST) {
        call->call.visit = on_visit;
    } else if (op == CO_PUT) {
        /* The slices have different sizes, and one is empty. */
        const uint64_t cuts[CO_SLICES + 1] = {0, len / 7, len / 7, len / 2, len - len / 100, len};
        uint64_t seed = hash64_text(HASH64_INIT, call->key);
        for (uint64_t i = 0; i < len; i++) {
            call->bytes[i] = byte_at(seed, i);
        }
        for (int i = 0; i < CO_SLICES; i++) {
            call->slices[i] = sti_slice_borrow(call->bytes + cuts[i], cuts[i + 1] - cuts[i]);
        }
        call->call.slices = call->slices;
        call->call.slice_count = CO_SLICES;
    }
    return call;
}

int co_try(struct co_call *call)
{
    const struct sti_objects *api = call->store->api;
    int (*const slots[CO_OPS])(void *, struct sti_objects_call *,
                               struct sti_err *) = {api->put, api->get, api->list, api->remove};
    const char *name = op_names[call->op];
    struct sti_err err = {0};
    is_in_slot = true;
    int rc = slots[call->op](call->store->self, &call->call, &err);
    is_in_slot = false;
    return cfm_answered(name, rc, &err);
}

struct co_call *co_begin(struct co_call *call)
{
    CFM_STATUS(co_try(call), STI_OK);
    return call;
}

void co_cancel(const struct co_call *call)
{
    is_in_slot = true;
    call->store->api->cancel(call->store->self, &call->call);
    is_in_slot = false;
}

int co_wait(struct co_call *call)
{
    uint32_t answer_s = call->store->cfm->answer_s;
    struct timespec due = timespec_in_ms(CLOCK_REALTIME, answer_s * UINT64_C(1000));
    while (sem_timedwait(&call->ended, &due) != 0) {
        CFM_EXPECT(errno == EINTR, "%s: `done` was not called within %u s", op_names[call->op],
                   answer_s);
    }
    return cfm_answered(op_names[call->op], call->status, &call->err);
}

void co_free(struct co_call *call)
{
    for (size_t i = 0; i < call->entry_count; i++) {
        free(call->entries[i].key);
    }
    sem_destroy(&call->ended);
    free(call->entries);
    free(call->bytes);
    free(call);
}

void co_check_bytes(const struct co_call *call, uint64_t object_len)
{
    const struct sti_objects_call *get = &call->call;
    uint64_t seed = hash64_text(HASH64_INIT, call->key);
    CFM_EXPECT(get->object_len == object_len, "the object has %" PRIu64 " bytes, expected %" PRIu64,
               get->object_len, object_len);
    for (uint64_t i = 0; i < get->len && get->pos + i < object_len; i++) {
        CFM_EXPECT(call->bytes[i] == byte_at(seed, get->pos + i),
                   "byte %" PRIu64 " of a get of %" PRIu64 " bytes at %" PRIu64 " is wrong", i,
                   get->len, get->pos);
    }
    for (uint64_t i = 0; i < GUARD_BYTES; i++) {
        CFM_EXPECT(call->bytes[get->len + i] == GUARD, "a get wrote behind its buffer");
    }
}

size_t co_visits(const struct co_call *list, const char *name, uint64_t len)
{
    size_t count = 0, skip = strlen(list->store->folder);
    for (size_t i = 0; i < list->entry_count; i++) {
        const struct co_entry *entry = &list->entries[i];
        if (strncmp(entry->key, list->store->folder, skip) == 0 &&
            strcmp(entry->key + skip, name) == 0) {
            CFM_EXPECT(entry->len == len, "%s is listed with %" PRIu64 " bytes, expected %" PRIu64,
                       name, entry->len, len);
            count++;
        }
    }
    return count;
}

/* ---- whole calls ---------------------------------------------------------------------------- */

static int run(struct co_call *call, uint64_t object_len)
{
    int rc = co_wait(co_begin(call));
    if (rc == STI_OK && call->op == CO_GET) {
        co_check_bytes(call, object_len);
    }
    co_free(call);
    return rc;
}

int co_put(const struct co_store *store, const char *name, uint64_t len)
{
    return run(co_new(store, CO_PUT, name, 0, len), 0);
}

int co_get(const struct co_store *store, const char *name, uint64_t pos, uint64_t len,
           uint64_t object_len)
{
    return run(co_new(store, CO_GET, name, pos, len), object_len);
}

int co_remove(const struct co_store *store, const char *name)
{
    return run(co_new(store, CO_REMOVE, name, 0, 0), 0);
}

struct co_call *co_list(const struct co_store *store, const char *folder)
{
    struct co_call *call = co_begin(co_new(store, CO_LIST, folder, 0, 0));
    CFM_STATUS(co_wait(call), STI_OK);
    return call;
}

/* ---- the node ------------------------------------------------------------------------------- */

void co_start(struct co_store *store, struct cfm *cfm)
{
    cfm_start(cfm);
    store->cfm = cfm;
    store->api = sti_objects_of(&cfm->subject);
    store->self = cfm->subject.self;
    if (store->folder[0] == '\0') {
        uint64_t id; /* not from the seed: a failed run leaves its objects */
        cfm->host->random(cfm->host->ctx, &id, sizeof id);
        (void)snprintf(store->folder, sizeof store->folder, "conform-%016" PRIx64 "/", id);
    }
}

struct co_store co_through(const struct co_store *store, const struct cfm_node *node)
{
    struct co_store other = *store;
    other.api = sti_objects_of(&node->subject);
    other.self = node->subject.self;
    return other;
}

void co_end(struct co_store *store)
{
    cfm_step("removing the objects of the case");
    struct co_call *list = co_list(store, "");
    for (size_t i = 0; i < list->entry_count; i++) {
        CFM_STATUS(co_remove(store, list->entries[i].key + strlen(store->folder)), STI_OK);
    }
    co_free(list);
    cfm_stop(store->cfm);
}
