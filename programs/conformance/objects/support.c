/* support.c -- the calls of the objects suite. See objects_suite.h. */
#include <errno.h>
#include <inttypes.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "lib/base/hash.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "objects_suite.h"

enum { GUARD_BYTES = 64, GUARD = 0xa5 }; /* behind the buffer of a get */

static const char *const op_names[OBJECTS_OPS] = {"put", "get", "list", "remove"};
static _Thread_local bool is_in_slot;

static uint8_t byte_at(uint64_t seed, uint64_t pos)
{
    return (uint8_t)((seed + pos) * UINT64_C(0x9e3779b97f4a7c15) >> 56);
}

/* ---- one call ------------------------------------------------------------------------------- */

static void on_visit(struct sti_objects_call *given, const char *key, uint64_t len)
{
    struct objects_call *call = (struct objects_call *)given;

    CONFORM_EXPECT(!is_in_slot, "`visit` ran inside a function of the vtable");
    CONFORM_EXPECT(!call->is_done, "`visit` ran after `done`");
    CONFORM_EXPECT(!atomic_exchange(&call->is_visiting, true), "two visits ran at once");
    CONFORM_EXPECT(sti_objects_key_ok(key, false) &&
                       strncmp(key, call->key, strlen(call->key)) == 0,
                   "the list of \"%s\" visited \"%s\"", call->key, key);

    call->entries = xrealloc(call->entries, (call->entry_count + 1) * sizeof *call->entries);
    call->entries[call->entry_count++] = (struct objects_entry){xstrdup(key), len};
    objects_cancel(&(struct objects_call){.store = call->store}); /* this hangs if a lock is held */
    call->is_visiting = false;
}

static void on_done(struct sti_objects_call *given, int status, const struct sti_err *err)
{
    struct objects_call *call = (struct objects_call *)given;
    const char *name = op_names[call->op];

    CONFORM_EXPECT(!is_in_slot, "`done` of %s ran inside a function of the vtable", name);
    CONFORM_EXPECT(!atomic_exchange(&call->is_done, true), "`done` of %s was called twice", name);
    CONFORM_EXPECT(!call->is_visiting, "`done` ran during a visit");

    bool is_of_get = status == STI_E_NOT_FOUND || status == STI_E_OFFSET_OUT_OF_RANGE;
    CONFORM_EXPECT(status == STI_OK || status == STI_E_UNAVAILABLE || status == STI_E_TIMED_OUT ||
                       status == STI_E_CANCELLED || status == STI_E_NO_MEMORY ||
                       (is_of_get && call->op == OBJECTS_GET),
                   "%s ended with %s, which objects.h does not name", name,
                   sti_status_name(status));
    CONFORM_EXPECT(status == STI_OK ? err == NULL : err != NULL && err->msg[0] != '\0',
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

struct objects_call *objects_new(const struct objects_store *store, enum objects_op op,
                                 const char *name, uint64_t pos, uint64_t len)
{
    struct objects_call *call = xcalloc(1, sizeof *call);

    call->store = store;
    call->op = op;
    call->bytes = memset(xmalloc(len + GUARD_BYTES), GUARD, len + GUARD_BYTES);
    sem_init(&call->ended, 0, 0);
    (void)snprintf(call->key, sizeof call->key, "%s%s", store->folder, name);
    call->call = (struct sti_objects_call){.struct_size = sizeof call->call,
                                           .timeout_ms = store->conform->response_s * 2000,
                                           .key = call->key,
                                           .done = on_done};

    if (op == OBJECTS_GET) {
        call->call.buffer = call->bytes;
        call->call.pos = pos;
        call->call.len = len;
    } else if (op == OBJECTS_LIST) {
        call->call.visit = on_visit;
    } else if (op == OBJECTS_PUT) {
        /* The slices have different sizes, and one is empty. */
        const uint64_t cuts[OBJECTS_SLICES + 1] = {0,       len / 7,         len / 7,
                                                   len / 2, len - len / 100, len};
        uint64_t seed = hash64_text(HASH64_INIT, call->key);

        for (uint64_t i = 0; i < len; i++) {
            call->bytes[i] = byte_at(seed, i);
        }

        for (int i = 0; i < OBJECTS_SLICES; i++) {
            call->slices[i] = sti_slice_borrow(call->bytes + cuts[i], cuts[i + 1] - cuts[i]);
        }

        call->call.slices = call->slices;
        call->call.slice_count = OBJECTS_SLICES;
    }

    return call;
}

int objects_try(struct objects_call *call)
{
    const struct sti_objects *api = call->store->api;
    int (*const slots[OBJECTS_OPS])(void *, struct sti_objects_call *, struct sti_err *) = {
        api->put, api->get, api->list, api->remove};
    const char *name = op_names[call->op];
    struct sti_err err = {0};

    is_in_slot = true;
    int rc = slots[call->op](call->store->self, &call->call, &err);
    is_in_slot = false;
    return conform_responded(name, rc, &err);
}

struct objects_call *objects_begin(struct objects_call *call)
{
    CONFORM_STATUS(objects_try(call), STI_OK);
    return call;
}

void objects_cancel(const struct objects_call *call)
{
    is_in_slot = true;
    call->store->api->cancel(call->store->self, &call->call);
    is_in_slot = false;
}

int objects_wait(struct objects_call *call)
{
    uint32_t response_s = call->store->conform->response_s;
    struct timespec due = timespec_in_ms(CLOCK_REALTIME, response_s * UINT64_C(1000));
    while (sem_timedwait(&call->ended, &due) != 0) {
        CONFORM_EXPECT(errno == EINTR, "%s: `done` was not called within %u s", op_names[call->op],
                       response_s);
    }
    return conform_responded(op_names[call->op], call->status, &call->err);
}

void objects_free(struct objects_call *call)
{
    for (size_t i = 0; i < call->entry_count; i++) {
        free(call->entries[i].key);
    }

    sem_destroy(&call->ended);
    free(call->entries);
    free(call->bytes);
    free(call);
}

void objects_check_bytes(const struct objects_call *call, uint64_t object_len)
{
    const struct sti_objects_call *get = &call->call;
    uint64_t seed = hash64_text(HASH64_INIT, call->key);

    CONFORM_EXPECT(get->object_len == object_len,
                   "the object has %" PRIu64 " bytes, expected %" PRIu64, get->object_len,
                   object_len);

    for (uint64_t i = 0; i < get->len && get->pos + i < object_len; i++) {
        CONFORM_EXPECT(call->bytes[i] == byte_at(seed, get->pos + i),
                       "byte %" PRIu64 " of a get of %" PRIu64 " bytes at %" PRIu64 " is wrong", i,
                       get->len, get->pos);
    }

    for (uint64_t i = 0; i < GUARD_BYTES; i++) {
        CONFORM_EXPECT(call->bytes[get->len + i] == GUARD, "a get wrote behind its buffer");
    }
}

size_t objects_visits(const struct objects_call *list, const char *name, uint64_t len)
{
    size_t count = 0, skip = strlen(list->store->folder);

    for (size_t i = 0; i < list->entry_count; i++) {
        const struct objects_entry *entry = &list->entries[i];
        if (strncmp(entry->key, list->store->folder, skip) == 0 &&
            strcmp(entry->key + skip, name) == 0) {
            CONFORM_EXPECT(entry->len == len,
                           "%s is listed with %" PRIu64 " bytes, expected %" PRIu64, name,
                           entry->len, len);
            count++;
        }
    }
    return count;
}

/* ---- whole calls ---------------------------------------------------------------------------- */

static int run(struct objects_call *call, uint64_t object_len)
{
    int rc = objects_wait(objects_begin(call));
    if (rc == STI_OK && call->op == OBJECTS_GET) {
        objects_check_bytes(call, object_len);
    }

    objects_free(call);
    return rc;
}

int objects_put(const struct objects_store *store, const char *name, uint64_t len)
{
    return run(objects_new(store, OBJECTS_PUT, name, 0, len), 0);
}

int objects_get(const struct objects_store *store, const char *name, uint64_t pos, uint64_t len,
                uint64_t object_len)
{
    return run(objects_new(store, OBJECTS_GET, name, pos, len), object_len);
}

int objects_remove(const struct objects_store *store, const char *name)
{
    return run(objects_new(store, OBJECTS_REMOVE, name, 0, 0), 0);
}

struct objects_call *objects_list(const struct objects_store *store, const char *folder)
{
    struct objects_call *call = objects_begin(objects_new(store, OBJECTS_LIST, folder, 0, 0));
    CONFORM_STATUS(objects_wait(call), STI_OK);
    return call;
}

/* ---- the node ------------------------------------------------------------------------------- */

void objects_start(struct objects_store *store, struct conform *conform)
{
    conform_start(conform);
    store->conform = conform;
    store->api = sti_objects_of(&conform->subject);
    store->self = conform->subject.self;

    if (store->folder[0] == '\0') {
        uint64_t id; /* not from the seed: a failed run leaves its objects */
        conform->host->random(conform->host->ctx, &id, sizeof id);
        (void)snprintf(store->folder, sizeof store->folder, "conform-%016" PRIx64 "/", id);
    }
}

struct objects_store objects_through(const struct objects_store *store,
                                     const struct conform_node *node)
{
    struct objects_store other = *store;
    other.api = sti_objects_of(&node->subject);
    other.self = node->subject.self;
    return other;
}

void objects_end(struct objects_store *store)
{
    conform_step("removing the objects of the case");
    struct objects_call *list = objects_list(store, "");
    for (size_t i = 0; i < list->entry_count; i++) {
        CONFORM_STATUS(objects_remove(store, list->entries[i].key + strlen(store->folder)), STI_OK);
    }

    objects_free(list);
    conform_stop(store->conform);
}
