/* access_call.c -- runs the broker's `access` call, and collects the entries that it visits. */
#include "access_call.h"

#include <string.h>

void *kafka_access_new(struct kafka_request *request, size_t size, uint64_t entry_count,
                       void (*handler)(struct kafka_request *request))
{
    if (!kafka_reserve_or_retry(request, size + entry_count * KAFKA_ACCESS_ENTRY_BYTES, handler)) {
        return NULL;
    }

    struct kafka_access *access = kafka_alloc(request, 1, size);
    if (access == NULL) {
        kafka_disconnect(request, "out of memory");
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
    struct kafka_access *access = call->user;
    access->done(access->request);
}

static void submit(struct kafka_request *request)
{
    struct kafka_access *access = request->state;
    struct sti_err err = {0};

    request->retry_after_ms = 0;
    access->call = (struct sti_access){.struct_size = sizeof access->call,
                                       .request = &request->context,
                                       .command = &access->command,
                                       .done = on_done,
                                       .user = access};

    int rc = kafka_broker(request)->access(kafka_broker_self(request), &access->call, &err);
    if (rc == STI_E_THROTTLED && request->retry_after_ms > 0) { /* by a quota */
        kafka_retry_after(request, request->retry_after_ms, submit);
    } else if (rc != STI_OK) {
        access->call.status = rc;
        access->call.err = err;
        access->done(request);
    }
}

void kafka_access_run(struct kafka_access *access, int operation,
                      void (*done)(struct kafka_request *request))
{
    access->done = done;
    access->command.operation = operation;
    submit(access->request);
}

void *kafka_access_alloc(struct kafka_access *access, size_t count, size_t size)
{
    void *memory = kafka_alloc(access->request, count + (count == 0), size);
    access->no_memory |= memory == NULL;
    return memory;
}

void *kafka_access_entry(struct kafka_access *access, size_t size)
{
    if (access->count == access->capacity) {
        uint32_t capacity = access->capacity * 2 + 16;
        void *entries = kafka_access_alloc(access, capacity, size);
        if (entries == NULL) {
            return NULL;
        }

        access->entries =
            access->count == 0 ? entries : memcpy(entries, access->entries, access->count * size);
        access->capacity = capacity;
    }
    return (char *)access->entries + size * access->count++;
}

const char *kafka_access_text(struct kafka_access *access, const char *prefix, const char *text,
                              const char *suffix)
{
    char *copy = kafka_access_alloc(access, strlen(prefix) + strlen(text) + strlen(suffix) + 1, 1);
    if (copy != NULL) {
        (void)stpcpy(stpcpy(stpcpy(copy, prefix), text), suffix);
    }
    return copy;
}

int16_t kafka_access_error(struct kafka_access *access, const char **message)
{
    int status = access->call.status;
    bool disabled = status == STI_E_UNSUPPORTED && !access->request->listener->auth &&
                    access->command.operation != STI_ACCESS_SET_QUOTA;

    *message = status == STI_OK ? NULL : kafka_access_text(access, "", access->call.err.msg, "");
    if (disabled) {
        return KAFKA_SECURITY_DISABLED;
    }
    return kafka_error(status, KAFKA_IN_CLUSTER);
}

void kafka_access_respond(struct kafka_request *request)
{
    const struct kafka_access *access = request->state;
    if (access->no_memory) {
        kafka_disconnect(request, "out of memory");
    } else {
        kafka_respond(request);
    }
}
