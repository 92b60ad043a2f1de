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

enum objects_op { OBJECTS_PUT, OBJECTS_GET, OBJECTS_LIST, OBJECTS_REMOVE, OBJECTS_OPS };
enum { OBJECTS_SLICES = 5 };

/* A node's view of the case's folder. */
struct objects_store {
    struct conform *conform;
    const struct sti_objects *api;
    void *self;
    char folder[32]; /* with its slash */
};

struct objects_call {
    struct sti_objects_call call; /* first */
    const struct objects_store *store;
    enum objects_op op;
    char key[STI_OBJECTS_KEY_MAX + 64];
    struct sti_slice slices[OBJECTS_SLICES];
    uint8_t *bytes; /* the content or the buffer; freed by objects_free */
    struct objects_entry {
        char *key;
        uint64_t len;
    } * entries;
    size_t entry_count;
    void (*then)(struct objects_call *call); /* optional; runs inside `done` */
    void *arg;
    _Atomic bool is_done, is_visiting;
    sem_t ended;
    int status;
    struct sti_err err;
};

/* Start the node, and choose the folder unless `store` has one. */
void objects_start(struct objects_store *store, struct conform *conform);
/* The same folder through another node. */
struct objects_store objects_through(const struct objects_store *store,
                                     const struct conform_node *node);
/* Remove all objects of the folder, and stop the node. */
void objects_end(struct objects_store *store);

/* Prepare a call. The content of an object follows from its name.
 * @param len  put: the size of the object; get: the size of the buffer */
struct objects_call *objects_new(const struct objects_store *store, enum objects_op op,
                                 const char *name, uint64_t pos, uint64_t len);
/* @return what the slot returned */
int objects_try(struct objects_call *call);
/* Like objects_try, but an error fails the case. @return `call` */
struct objects_call *objects_begin(struct objects_call *call);
/* Cancel a call, which may have ended. */
void objects_cancel(const struct objects_call *call);
/* Wait for `done`. @return its status */
int objects_wait(struct objects_call *call);
void objects_free(struct objects_call *call);
/* Check the result of a successful get of an object that has `object_len` bytes. */
void objects_check_bytes(const struct objects_call *call, uint64_t object_len);
/* How often a list visited `name`. Fails the case if the object's length was not `len`. */
size_t objects_visits(const struct objects_call *list, const char *name, uint64_t len);

/* Whole calls. objects_get checks the bytes if it succeeds. @return the status */
int objects_put(const struct objects_store *store, const char *name, uint64_t len);
int objects_get(const struct objects_store *store, const char *name, uint64_t pos, uint64_t len,
                uint64_t object_len);
int objects_remove(const struct objects_store *store, const char *name);
/* A list that must succeed. The caller frees it. */
struct objects_call *objects_list(const struct objects_store *store, const char *folder);

#endif /* STREAMIT_CONFORM_OBJECTS_SUITE_H */
