/* gateway_fixture.h -- a client of the gateway on a virtual host, which notes its callbacks. */
#ifndef STREAMIT_BROKER_TESTS_GATEWAY_FIXTURE_H
#define STREAMIT_BROKER_TESTS_GATEWAY_FIXTURE_H

#include <stdio.h>

#include "broker/gateway/gateway.h"
#include "fixture.h"
#include "virtual_host.h"

static const struct sti_gateway *const gateway = &broker_gateway_vtable;

struct device {
    const struct sti_host *host;
    struct sti_gateway_client *client; /* NULL after the close */
    struct sti_task task;
    bool is_woken;
    unsigned wakes, stored, records;
    void (*then)(struct device *device); /* runs at the end of each callback; may be NULL */
    char events[400];                    /* those that fit, each with a blank after it */
    struct sti_err err;                  /* of the last `published`, `synced` or `ensured` */
    char last[100];                      /* the key, value and first header of the last record */
};

static inline STI_PRINTF(2, 3) void device_note(struct device *device, const char *format, ...)
{
    size_t len = strlen(device->events);
    va_list args;

    assert_non_null(device->client);
    va_start(args, format);
    (void)vsnprintf(device->events + len, sizeof device->events - len, format, args);
    va_end(args);
    if (device->then != NULL) {
        device->then(device);
    }
}

static inline void device_poll(struct sti_task *task)
{
    struct device *device = STI_CONTAINER_OF(task, struct device, task);

    device->is_woken = false;
    if (device->client != NULL) {
        gateway->poll(device->client);
    }
}

static inline void device_wake(void *user)
{
    struct device *device = user;

    assert_true(device->client != NULL && !device->is_woken);
    device->is_woken = true;
    device->wakes++;
    device->host->post(device->host->ctx, &device->task);
}

static inline void device_opened(void *user, const char *principal)
{
    device_note(user, "%s ", principal);
}

static inline void device_ended(void *user, int status, const struct sti_err *err)
{
    assert_true(err->code == status && err->msg[0] != '\0');
    device_note(user, "ended:%s ", sti_status_name(status));
}

static inline void device_published(void *user, uint64_t tag, int status, int32_t partition,
                                    int64_t offset, const struct sti_err *err)
{
    ((struct device *)user)->err = *err;
    if (status == STI_OK) {
        ((struct device *)user)->stored++;
        device_note(user, "%d=%d@%d ", (int)tag, partition, (int)offset);
    } else {
        assert_true(offset == -1 && err->code == status);
        device_note(user, "%d=%s ", (int)tag, sti_status_name(status));
    }
}

static inline void device_writable(void *user)
{
    ((struct device *)user)->events[0] = '\0'; /* many results may precede it */
    device_note(user, "writable ");
}

static inline void device_subscribed(void *user, uint64_t tag)
{
    device_note(user, "+%d ", (int)tag);
}

static inline void device_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                                 const struct sti_record *record)
{
    struct device *device = user;
    const uint8_t *at = record->headers, *value = (const uint8_t *)"";
    const char *name = "";
    uint32_t name_len = 0;
    int64_t value_len = 0;
    (void)tag;

    if (record->header_count > 0) {
        (void)sti_record_header_next(&at, at + record->headers_len, &name, &name_len, &value,
                                     &value_len);
        (void)snprintf(device->last, sizeof device->last, "%.*s %.*s %.*s=%.*s",
                       (int)record->key_len, record->key, (int)record->value_len, record->value,
                       (int)name_len, name, (int)value_len, value);
    }
    device->records++;
    device_note(device, "%s%d@%d ", topic, partition, (int)record->offset);
}

static inline void device_unsubscribed(void *user, uint64_t tag, int status,
                                       const struct sti_err *err)
{
    assert_int_equal(err->code, status);
    device_note(user, "-%d:%s ", (int)tag, sti_status_name(status));
}

/* This notes the position in partition 0 as well. */
static inline void device_synced(void *user, uint64_t tag, uint64_t sync_tag, int status,
                                 const struct sti_err *err)
{
    struct device *device = user;

    assert_int_equal(err->code, status);
    device->err = *err;
    if (status == STI_OK) {
        device_note(device, "sync%d@%d ", (int)sync_tag,
                    (int)gateway->position(device->client, tag, 0));
    } else {
        device_note(device, "sync%d:%s ", (int)sync_tag, sti_status_name(status));
    }
}

static inline void device_ensured(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    assert_int_equal(err->code, status);
    ((struct device *)user)->err = *err;
    device_note(user, "topic%d:%s ", (int)tag, sti_status_name(status));
}

/* Let time pass on the test's host `vh`, and compare the callbacks since the last comparison. */
#define assert_events(device, ms, text)                                                            \
    do {                                                                                           \
        virtual_host_run(vh, UINT64_C(1000) * (ms));                                               \
        assert_string_equal((device)->events, text);                                               \
        (device)->events[0] = '\0';                                                                \
    } while (0)

static const struct sti_gateway_callbacks device_callbacks = {.struct_size =
                                                                  sizeof device_callbacks,
                                                              .wake = device_wake,
                                                              .opened = device_opened,
                                                              .ended = device_ended,
                                                              .published = device_published,
                                                              .writable = device_writable,
                                                              .subscribed = device_subscribed,
                                                              .record = device_record,
                                                              .unsubscribed = device_unsubscribed,
                                                              .synced = device_synced,
                                                              .ensured = device_ensured};

static inline void device_login(struct fixture *fix, struct device *device,
                                struct sti_gateway_login login)
{
    login.struct_size = sizeof login;
    login.listener = "devices";
    login.peer = "127.0.0.1:1";
    login.secret_len = login.secret == NULL ? 0 : (uint32_t)strlen(login.secret);
    *device = (struct device){.host = &fix->host, .task.run = device_poll};
    assert_int_equal(
        gateway->open(fix->self, &login, &device_callbacks, device, &device->client, NULL), STI_OK);
}

static inline void device_close(struct device *device)
{
    gateway->close(device->client);
    device->client = NULL;
}

static inline int device_subscribe(struct device *device, uint64_t tag, const char *topic,
                                   int32_t partition, int64_t from, uint64_t flags)
{
    const struct sti_gateway_subscription subscription = {sizeof subscription, partition, topic,
                                                          from, flags};
    return gateway->subscribe(device->client, &subscription, tag, NULL);
}

#endif /* STREAMIT_BROKER_TESTS_GATEWAY_FIXTURE_H */
