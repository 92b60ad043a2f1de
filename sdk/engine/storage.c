/* storage.c -- blocking forms of append, read and sync, and the slot `headers` built on `read`. */
#include "streamit/storage.h"
#include "streamit/engine.h"

static int copy_error(int status, const struct sti_err *from, struct sti_err *err)
{
    if (status != STI_OK && err != NULL) {
        *err = *from;
        if (err->code == STI_OK) {
            (void)sti_err_set(err, status, "%s", sti_status_text(status));
        }
    }
    return status;
}

/* Defines sti_storage_NAME_wait, which makes a call and waits for its `done`. */
#define WAIT(name)                                                                                 \
    struct name##_waiting {                                                                        \
        struct sti_storage_##name op; /* first */                                                  \
        struct sti_work *pending;                                                                  \
        int status;                                                                                \
        struct sti_err err;                                                                        \
    };                                                                                             \
    static void name##_done(struct sti_storage_##name *op, int status, const struct sti_err *err)  \
    {                                                                                              \
        struct name##_waiting *waiting = STI_CONTAINER_OF(op, struct name##_waiting, op);          \
        waiting->status = status;                                                                  \
        if (err != NULL) {                                                                         \
            waiting->err = *err;                                                                   \
        }                                                                                          \
        sti_work_end(waiting->pending);                                                            \
    }                                                                                              \
    int sti_storage_##name##_wait(                                                                 \
        int (*call)(struct sti_storage_partition * part, struct sti_storage_##name * op),          \
        struct sti_storage_partition *part, struct sti_storage_##name *op, struct sti_err *err)    \
    {                                                                                              \
        struct name##_waiting waiting = {.op = *op, .pending = sti_work_new()};                    \
        if (waiting.pending == NULL) {                                                             \
            return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");                             \
        }                                                                                          \
        waiting.op.done = name##_done;                                                             \
        sti_work_begin(waiting.pending);                                                           \
        int rc = call(part, &waiting.op);                                                          \
        while (rc == STI_OK && sti_work_wait(waiting.pending, UINT32_MAX, NULL) != STI_OK) {       \
        }                                                                                          \
        sti_work_free(waiting.pending);                                                            \
        waiting.op.done = op->done;                                                                \
        *op = waiting.op;                                                                          \
        return copy_error(rc == STI_OK ? waiting.status : rc, &waiting.err, err);                  \
    }

WAIT(append)
WAIT(read)
WAIT(sync)

int sti_storage_headers(int (*read)(struct sti_storage_partition *part,
                                    struct sti_storage_read *op),
                        struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                        int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                        struct sti_err *err)
{
    struct sti_slice slice;
    struct sti_storage_read op = {.struct_size = sizeof op,
                                  .flags = STI_READ_MEMORY,
                                  .offset = offset,
                                  .end_offset = end_offset,
                                  .max_bytes = 1 << 20,
                                  .slices = &slice,
                                  .slice_max = 1};
    int rc = sti_storage_read_wait(read, part, &op, err);
    while (rc == STI_OK && op.slice_count > 0) {
        struct sti_batch_header header;
        for (uint64_t pos = 0; pos < slice.len && rc == STI_OK; pos += header.total_len) {
            rc = sti_batch_header_decode(slice.data + pos, (size_t)(slice.len - pos), &header, err);
            if (rc == STI_OK) {
                rc = visit(arg, &header);
            }
        }
        sti_slice_release(&slice);
        op.offset = op.next_offset;
        if (rc == STI_OK) {
            rc = sti_storage_read_wait(read, part, &op, err);
        }
    }
    return rc;
}
