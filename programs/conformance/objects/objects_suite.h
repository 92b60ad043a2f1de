/* objects_suite.h -- blocking calls of streamit.objects, which check the rules common to all calls.
 *
 * Each case works in a folder of the store that has a random name, and empties it if it passes.
 * The names that these functions take are relative to that folder.
 */
#ifndef STREAMIT_CONFORM_OBJECTS_SUITE_H
#define STREAMIT_CONFORM_OBJECTS_SUITE_H

#include <semaphore.h>

#include "../conform.h"
#include "streamit/objects.h"

enum co_op { CO_PUT, CO_GET, CO_LIST, CO_REMOVE, CO_OPS };
enum { CO_SLICES = 5 };

/* A node's view of the case's folder. */
struct co_store {
    struct cfm *cfm;
    const struct sti_objects *api;
    void *self;
    char folder[32]; /* with its slash */
};

struct co_call {
    struct sti_objects_call call; /* first */
    const struct co_store *store;
    enum co_op op;
    char key[STI_OBJECTS_KEY_MAX + 64];
    struct sti_slice slices[CO_SLICES];
    uint8_t *bytes; /* the content or the buffer; freed by co_free */
    struct co_entry {
        char *key;
        uint64_t len;
    } * entries;
    size_t entry_count;
    void (*then)(struct co_call *call); /* optional; runs inside `done` */
    void *arg;
    _Atomic bool is_done, is_visiting;
    sem_t ended;
    int status;
    struct sti_err err;
};

/* Start the node, and choose the folder unless `store` has one. */
void co_start(struct co_store *store, struct cfm *cfm);
/* The same folder through another node. */
struct co_store co_through(const struct co_store *store, const struct cfm_node *node);
/* Remove all objects of the folder, and stop the node. */
void co_end(struct co_store *store);

/* Prepare a call. The content of an object follows from its name.
 * @param len  put: the size of the object; get: the size of the buffer */
struct co_call *co_new(const struct co_store *store, enum co_op op, const char *name, uint64_t pos,
                       uint64_t len);
/* @return what the slot returned */
int co_try(struct co_call *call);
/* Like co_try, but an error fails the case. @return `call` */
struct co_call *co_begin(struct co_call *call);
/* Cancel a call, which may have ended. */
void co_cancel(const struct co_call *call);
/* Wait for `done`. @return its status */
int co_wait(struct co_call *call);
void co_free(struct co_call *call);
/* Check the result of a successful get of an object that has `object_len` bytes. */
void co_check_bytes(const struct co_call *call, uint64_t object_len);
/* How often a list visited `name`. Fails the case if the object's length was not `len`. */
size_t co_visits(const struct co_call *list, const char *name, uint64_t len);

/* Whole calls. co_get checks the bytes if it succeeds. @return the status */
int co_put(const struct co_store *store, const char *name, uint64_t len);
int co_get(const struct co_store *store, const char *name, uint64_t pos, uint64_t len,
           uint64_t object_len);
int co_remove(const struct co_store *store, const char *name);
/* A list that must succeed. The caller frees it. */
struct co_call *co_list(const struct co_store *store, const char *folder);

#endif /* STREAMIT_CONFORM_OBJECTS_SUITE_H */
