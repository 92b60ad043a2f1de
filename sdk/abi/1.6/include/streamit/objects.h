/* streamit/objects.h -- interface "streamit.objects": an object store, such as an S3 bucket.
 *
 * The broker keeps the old records of tiered topics in an object store. The plugin stores bytes
 * under keys, and knows nothing of topics or offsets. All nodes of a cluster must reach the same
 * store.
 *
 * Keys. A key has 1 to STI_OBJECTS_KEY_MAX characters of [A-Za-z0-9._/-]. A slash separates its
 * parts; no part is empty, "." or "..", or longer than STI_OBJECTS_PART_MAX. No key is the folder
 * of another key: "a" and "a/b" are never both used.
 *
 * Consistency. An object is there whole or not at all. When a put has succeeded, the object
 * survives a power failure, and every later get and list on any node finds it. When a remove has
 * succeeded, no later get or list finds it. A put or remove that failed may still take effect
 * later.
 *
 * The caller never puts a key twice. So a store needs no conditional write, no rename and no
 * multipart upload.
 *
 * Errors. STI_E_NOT_FOUND means that the store works and has no such key. It is never the result of
 * a missing bucket or folder, a refused login or an outage. Those are STI_E_UNAVAILABLE, and the
 * message names the store and the cause. The caller decides when to repeat a call.
 *
 * Threads. Any thread may start or cancel a call between start and stop, and none of the functions
 * blocks. If a function returns STI_OK, `done` runs exactly once, and otherwise never. `done` and
 * `visit` run on any thread without a lock of the plugin, but never inside a function of the
 * vtable. They must not block, and may start and cancel calls. `stop` cancels the calls in progress
 * and waits for their `done`.
 *
 * A slow store must not delay the node: the plugin never waits for the store on an executor thread.
 * It limits how many calls it runs at once, and queues the others. Gets must not wait until all
 * earlier puts have ended.
 *
 * Tests. `streamit-conform FILE.so` tests these rules. objects_folder and objects_s3 pass.
 */
#ifndef STREAMIT_OBJECTS_H
#define STREAMIT_OBJECTS_H

#include "streamit/plugin.h"
#include "streamit/slice.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_OBJECTS_ID    "streamit.objects"
#define STI_OBJECTS_MAJOR 1
#define STI_OBJECTS_MINOR 0

#define STI_OBJECTS_KEY_MAX  512u /* characters of a key */
#define STI_OBJECTS_PART_MAX 255u /* characters between two slashes */

/* One call. The caller keeps it, and everything that it points to, valid until `done`. */
struct sti_objects_call {
    uint32_t struct_size;
    /* The call fails with STI_E_TIMED_OUT after this time, which includes its wait in a queue. It
     * is above 0. */
    uint32_t timeout_ms;
    const char *key; /* for list: a folder, which is a key and a slash; or "" for the whole store */

    const struct sti_slice *slices; /* put: the content, in memory; at least one byte in all */
    uint32_t slice_count;
    uint32_t reserved;

    void *buffer;        /* get: receives the bytes; its content is undefined after an error */
    uint64_t pos;        /* get: the position of the first byte in the object */
    uint64_t len;        /* get: the size of `buffer`, above 0 */
    uint64_t object_len; /* get, result: the size of the whole object */

    /* list: receives each object, in any order and one at a time. `key` is the whole key, and is
     * valid during the visit. */
    void (*visit)(struct sti_objects_call *call, const char *key, uint64_t len);

    /* status: STI_OK; STI_E_NOT_FOUND, STI_E_OFFSET_OUT_OF_RANGE (both for get only);
     * STI_E_UNAVAILABLE; STI_E_TIMED_OUT; STI_E_CANCELLED; STI_E_NO_MEMORY.
     * `err` is valid during the call, and is NULL with STI_OK. */
    void (*done)(struct sti_objects_call *call, int status, const struct sti_err *err);
};

/* The vtable. All slots are required. The first four start a call.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (a bad key, or no bytes), STI_E_NO_MEMORY,
 * STI_E_UNAVAILABLE (the plugin is stopping) */
struct sti_objects {
    struct sti_iface iface; /* id STI_OBJECTS_ID */

    /* Store a new object. */
    int (*put)(void *self, struct sti_objects_call *call, struct sti_err *err);
    /* Read `len` bytes from `pos` on, or up to the end of the object if that comes first. It never
     * reads less. A `pos` at or behind the end gives STI_E_OFFSET_OUT_OF_RANGE. */
    int (*get)(void *self, struct sti_objects_call *call, struct sti_err *err);
    /* Visit all objects in a folder and its subfolders. A folder without objects is no error. With
     * STI_OK, every object that existed during the whole call was visited exactly once. Objects of
     * other programs, whose names are not valid keys, are left out. */
    int (*list)(void *self, struct sti_objects_call *call, struct sti_err *err);
    /* Delete an object. It is no error if there is none. */
    int (*remove)(void *self, struct sti_objects_call *call, struct sti_err *err);
    /* End a call soon: `done` then runs with STI_E_CANCELLED, or with its result. The call may have
     * ended already, so the plugin must find the address among its calls before it reads from
     * it. */
    void (*cancel)(void *self, const struct sti_objects_call *call);
    /* The address of the store for messages, such as "https://host/bucket/prefix". It holds no
     * secret, and is valid until destroy. */
    const char *(*location)(void *self);
};

/* True if `key` is a valid key; with `is_folder`, if it is a valid folder for `list`. */
static inline bool sti_objects_key_ok(const char *key, bool is_folder)
{
    const char *part = key;
    while (!is_folder || *part != '\0') {
        size_t len = strspn(part, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
                                  "0123456789._-");
        if (len > STI_OBJECTS_PART_MAX || (size_t)(part - key) + len > STI_OBJECTS_KEY_MAX ||
            (len <= 2 && strspn(part, ".") == len)) { /* "", "." or ".." */
            return false;
        }
        if (part[len] != '/') {
            return !is_folder && part[len] == '\0';
        }
        part += len + 1;
    }

    return true;
}

/* The vtable behind a binding. */
static inline const struct sti_objects *sti_objects_of(const struct sti_binding *binding)
{
    return (const struct sti_objects *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_OBJECTS_H */
