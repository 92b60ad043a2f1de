/* streamit/engine.h -- helpers for plugins that hold memory or files, or work in the background.
 *
 *     struct sti_shared      keeps memory or a file alive while a slice of it is held
 *     struct sti_work        counts the work that `stop` must wait for
 *     sti_file_replace       replaces a small file atomically; sti_file_read reads one
 *     sti_errno_status       maps an errno value to a status
 *     sti_storage_headers    implements the slot `headers` of a storage engine
 *     sti_storage_*_wait     make blocking calls of a storage engine
 *     STI_CONTAINER_OF       leads from a task or timer to the struct that contains it
 *
 * The functions are in the static library libstreamit-engine.a, which `pkg-config --libs
 * streamit-sdk` links into the plugin. None of them crosses the ABI, so a plugin need not use them.
 */
#ifndef STREAMIT_ENGINE_H
#define STREAMIT_ENGINE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/nodiscard.h"
#include "streamit/slice.h"
#include "streamit/status.h"

#ifdef __cplusplus
extern "C" {
#endif

/* The structure that has `pointer` as its `member`. */
#define STI_CONTAINER_OF(pointer, type, member)                                                    \
    ((type *)(void *)((char *)(pointer)-offsetof(type, member)))

/* ---- the owner of slices */

/* A slice owner that counts references. Make it the first member of the object that owns the bytes,
 * and create slices with sti_shared_slice. Any thread may take and drop references. Frozen. */
struct sti_shared {
    struct sti_slice_owner owner; /* first */
    /* The last reference was dropped: free the memory. Runs on the thread that dropped it, possibly
     * a transport's, so it takes no lock and does no I/O: closing a file is posted to the executor.
     */
    void (*last)(struct sti_shared *shared);
    uint32_t refs;
    uint32_t reserved;
};

/* Take a reference. */
static inline void sti_shared_ref(struct sti_shared *shared)
{
    (void)__atomic_fetch_add(&shared->refs, 1u, __ATOMIC_RELAXED);
}

/* Drop a reference. Dropping the last one calls `last`. */
static inline void sti_shared_unref(struct sti_shared *shared)
{
    if (__atomic_fetch_sub(&shared->refs, 1u, __ATOMIC_ACQ_REL) == 1u) {
        shared->last(shared);
    }
}

/* The current number of references. */
static inline uint32_t sti_shared_refs(const struct sti_shared *shared)
{
    return __atomic_load_n(&shared->refs, __ATOMIC_SEQ_CST);
}

/* The `ref` of the slice owner. */
static inline void sti_shared_owner_ref(struct sti_slice_owner *owner)
{
    sti_shared_ref((struct sti_shared *)(void *)owner);
}

/* The `unref` of the slice owner. */
static inline void sti_shared_owner_unref(struct sti_slice_owner *owner)
{
    sti_shared_unref((struct sti_shared *)(void *)owner);
}

/* Initialize an owner with one reference, which the caller holds. */
static inline void sti_shared_init(struct sti_shared *shared,
                                   void (*last)(struct sti_shared *shared))
{
    shared->owner.ref = sti_shared_owner_ref;
    shared->owner.unref = sti_shared_owner_unref;
    shared->last = last;
    shared->refs = 1;
    shared->reserved = 0;
}

/* A slice of memory that holds a reference of its own. */
static inline struct sti_slice sti_shared_slice(struct sti_shared *shared, const void *data,
                                                size_t len)
{
    struct sti_slice slice = sti_slice_borrow(data, len);
    sti_shared_ref(shared);
    slice.owner = &shared->owner;
    return slice;
}

/* ---- work under way */

/* Counts the outstanding work of an instance: posted tasks, armed timers, and files or memory that
 * others still hold. `stop` must not return before all of it has ended. Any thread. */
struct sti_work;

/* Create a counter, usually in `create`. @return NULL if memory has run out */
struct sti_work *sti_work_new(void);
/* Free a counter that no thread uses any more. NULL is ignored. */
void sti_work_free(struct sti_work *work);
/* Count the start of one piece of work. */
void sti_work_begin(struct sti_work *work);
/* Count the end of one piece of work. Call it last: the instance may be gone when it returns. */
void sti_work_end(struct sti_work *work);
/* For `stop`: wait until all work has ended.
 * @return STI_OK, or STI_E_TIMED_OUT after deadline_ms. `stop` passes that error on, and the kernel
 * then keeps the plugin in memory. */
STI_NODISCARD int sti_work_wait(struct sti_work *work, uint32_t deadline_ms, struct sti_err *err);

/* ---- small files */

/* Replace the file `name` in the folder `dir_fd`. The new bytes are written to `name`.tmp, synced,
 * and renamed. After a crash or a power failure, the file is therefore complete, either old or new.
 * Make one call at a time for each name.
 * @param durable  true: the new file survives a power failure once this returns; false: the old
 * file may come back
 * @return 0, or an errno value. After an error the old file remains, unless only the sync of the
 * folder failed. */
int sti_file_replace(int dir_fd, const char *name, const void *data, size_t len, bool durable);
/* Read a whole file. A null character follows the data, which *len does not count.
 * @param data  allocated with malloc; the caller frees it. NULL with an error
 * @return 0 or an errno value; EFBIG: it has more than `max` bytes */
int sti_file_read(int dir_fd, const char *name, size_t max, char **data, size_t *len);

/* The status for an errno value: STI_E_DISK_FULL (no space, quota, file size limit),
 * STI_E_RESOURCE_EXHAUSTED (no descriptors), STI_E_NO_MEMORY, otherwise STI_E_IO. A missing file is
 * STI_E_IO, too: the caller knows whether it may be missing. */
int sti_errno_status(int error);

/* ---- storage engines */

struct sti_storage_partition;
struct sti_storage_append;
struct sti_storage_read;
struct sti_storage_sync;
struct sti_batch_header;

/* Call a storage engine and wait for the result. The calling thread must be allowed to block.
 * @param call  the engine's append, read or sync
 * @param op  as for that function, but `done` is not called; the results are in `op` on return
 * @return the status that `call` returned, or that it passed to `done` */
STI_NODISCARD int sti_storage_append_wait(int (*call)(struct sti_storage_partition *part,
                                                      struct sti_storage_append *op),
                                          struct sti_storage_partition *part,
                                          struct sti_storage_append *op, struct sti_err *err);
/* Like sti_storage_append_wait, for a read. */
STI_NODISCARD int sti_storage_read_wait(int (*call)(struct sti_storage_partition *part,
                                                    struct sti_storage_read *op),
                                        struct sti_storage_partition *part,
                                        struct sti_storage_read *op, struct sti_err *err);
/* Like sti_storage_append_wait, for a sync. */
STI_NODISCARD int sti_storage_sync_wait(int (*call)(struct sti_storage_partition *part,
                                                    struct sti_storage_sync *op),
                                        struct sti_storage_partition *part,
                                        struct sti_storage_sync *op, struct sti_err *err);
/* Implement the slot `headers` with the slot `read`, for an engine that cannot read headers without
 * records. The plugin must link libstreamit-batch.
 * @return as `headers` in storage.h */
STI_NODISCARD int
sti_storage_headers(int (*read)(struct sti_storage_partition *part, struct sti_storage_read *op),
                    struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                    int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                    struct sti_err *err);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_ENGINE_H */
