/* access_call.c -- runs the broker's `access` call, and collects the rows that it visits. */
#include "access_call.h"

#include <string.h>

void *kfk_access_new(struct kfk_request *request, size_t size, uint64_t rows,
                     void (*handler)(struct kfk_request *request))
{
    if (!kfk_reserve(request, size + rows * KFK_ACCESS_ROW_BYTES, handler)) {
        return NULL;
    }
    struct kfk_access *access = kfk_alloc(request, 1, size);
    if (access == NULL) {
        kfk_disconnect(request, "out of memory");
        return NULL;
    }
    access->request = request;
    access->command = (struct sti_access_command){
        .struct_size = sizeof access->command, .user = "", .password = "", .arg = access};
    request->state = access;
    return access;
}

static void on_done(struct sti_access *call)
{
    struct kfk_access *access = call->user;
    access->done(access->request);
}

static void submit(struct kfk_request *request)
{
    struct kfk_access *access = request->state;
    struct sti_err err = {0};
    request->retry_after_ms = 0;
    access->call = (struct sti_access){.struct_size = sizeof access->call,
                                       .request = &request->context,
                                       .command = &access->command,
                                       .done = on_done,
                                       .user = access};
    int rc = kfk_broker(request)->access(kfk_broker_self(request), &access->call, &err);
    if (rc == STI_E_THROTTLED && request->retry_after_ms > 0) { /* by a quota */
        kfk_retry_after(request, request->retry_after_ms, submit);
    } else if (rc != STI_OK) {
        access->call.status = rc;
        access->call.err = err;
        access->done(request);
    }
}

void kfk_access_run(struct kfk_access *access, int operation,
                    void (*done)(struct kfk_request *request))
{
    access->done = done;
    access->command.operation = operation;
    submit(access->request);
}

void *kfk_access_alloc(struct kfk_access *access, size_t count, size_t size)
{
    void *memory = kfk_alloc(access->request, count + (count == 0), size);
    access->no_memory |= memory == NULL;
    return memory;
}

void *kfk_access_row(struct kfk_access *access, size_t size)
{
    if (access->count == access->capacity) {
        uint32_t capacity = access->capacity * 2 + 16;
        void *rows = kfk_access_alloc(access, capacity, size);
        if (rows == NULL) {
            return NULL;
        }
        access->rows = access->count == 0 ? rows : memcpy(rows, access->rows, access->count * size);
        access->capacity = capacity;
    }
    return (char *)access->rows + size * access->count++;
}

const char *kfk_access_text(struct kfk_access *access, const char *prefix, const char *text,
                            const char *suffix)
{
    char *copy = kfk_access_alloc(access, strlen(prefix) + strlen(text) + strlen(suffix) + 1, 1);
    if (copy != NULL) {
        (void)stpcpy(stpcpy(stpcpy(copy, prefix), text), suffix);
    }
    return copy;
}

int16_t kfk_access_error(struct kfk_access *access, const char **message)
{
    int status = access->call.status;
    bool disabled = status == STI_E_UNSUPPORTED && !access->request->listener->auth &&
                    access->command.operation != STI_ACCESS_SET_QUOTA;
    *message = status == STI_OK ? NULL : kfk_access_text(access, "", access->call.err.msg, "");
    if (disabled) {
        return KFK_SECURITY_DISABLED;
    }
    return kfk_error(status, KFK_IN_CLUSTER);
}

void kfk_access_respond(struct kfk_request *request)
{
    const struct kfk_access *access = request->state;
    if (access->no_memory) {
        kfk_disconnect(request, "out of memory");
    } else {
        kfk_respond(request);
    }
}
