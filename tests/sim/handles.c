/* handles.c -- finds calls for a log that is closed, or through the vtable of another instance.
 *
 * The logs of a simulated disk stay in memory after a close, and both disks run the same code. So
 * neither mistake would crash, as it does with real storage plugins.
 */
#include "disk.h"

typedef int (*visitor)(void *arg, const struct sti_batch_header *header);

/* X(result, name, arguments, parameters after the handle) for each call that takes a handle. */
#define CALLS(X)                                                                                   \
    X(int, configure, (part, settings, err), const struct sti_storage_settings *settings,          \
      struct sti_err *err)                                                                         \
    X(int, close, (part, err), struct sti_err *err)                                                \
    X(int, discard, (part, err), struct sti_err *err)                                              \
    X(int, segment, (part, offset, end, bytes, ms), int64_t offset, int64_t *end, uint64_t *bytes, \
      int64_t *ms)                                                                                 \
    X(int, append, (part, op), struct sti_storage_append *op)                                      \
    X(int, read, (part, op), struct sti_storage_read *op)                                          \
    X(int, sync, (part, op), struct sti_storage_sync *op)                                          \
    X(int, headers, (part, from, to, visit, arg, err), int64_t from, int64_t to, visitor visit,    \
      void *arg, struct sti_err *err)                                                              \
    X(int, offset_for_time, (part, ms, offset, found_ms, err), int64_t ms, int64_t *offset,        \
      int64_t *found_ms, struct sti_err *err)                                                      \
    X(int, roll, (part, err), struct sti_err *err)                                                 \
    X(int, trim, (part, offset, err), int64_t offset, struct sti_err *err)                         \
    X(int, truncate, (part, offset, err), int64_t offset, struct sti_err *err)                     \
    X(int, reset, (part, offset, err), int64_t offset, struct sti_err *err)                        \
    X(int, stage, (part, from, to, staged, err), int64_t *from, int64_t *to,                       \
      struct sti_storage_partition **staged, struct sti_err *err)                                  \
    X(int, replace, (part, staged, err), struct sti_storage_partition *staged,                     \
      struct sti_err *err)                                                                         \
    X(int, damage, (part, from, to), int64_t *from, int64_t *to)                                   \
    X(int, blob_put, (part, name, data, len, err), const char *name, const void *data, size_t len, \
      struct sti_err *err)                                                                         \
    X(int, blob_get, (part, name, data, len, err), const char *name, void **data, size_t *len,     \
      struct sti_err *err)                                                                         \
    X(void, state, (part, out), struct sti_storage_state *out)                                     \
    X(void, usage, (part, out), struct sti_storage_usage *out)

static struct sti_storage inner;

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are types and lists */
#define RETURN_int return
#define RETURN_void
#define CHECKED(instance, result, name, arguments, ...)                                            \
    static result name##_##instance(struct sti_storage_partition *part, __VA_ARGS__)               \
    {                                                                                              \
        disk_check_handle(part, instance, #name);                                                  \
        RETURN_##result inner.name arguments;                                                      \
    }
#define DEFINE(...) CHECKED(DISK_FIRST, __VA_ARGS__) CHECKED(DISK_SECOND, __VA_ARGS__)
#define ASSIGN(result, name, ...)                                                                  \
    vtables[DISK_FIRST].name = name##_DISK_FIRST;                                                  \
    vtables[DISK_SECOND].name = name##_DISK_SECOND;
/* NOLINTEND(bugprone-macro-parentheses) */

CALLS(DEFINE)

const struct sti_storage *disk_checked_vtable(const struct sti_storage *storage,
                                              enum disk_instance instance)
{
    static struct sti_storage vtables[DISK_INSTANCES];
    inner = vtables[DISK_FIRST] = vtables[DISK_SECOND] = *storage;
    CALLS(ASSIGN)
    return &vtables[instance];
}
