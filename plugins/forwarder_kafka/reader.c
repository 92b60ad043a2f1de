/* reader.c -- follows a topic of state. See reader.h. */
#include "reader.h"

enum { TAG = 1, RETRY_S = 2 };

static void on_wake(void *user)
{
    const struct fwd_reader *reader = user;
    reader->site->wake(reader->site->user);
}

static void on_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct fwd_reader *reader = user;
    (void)tag, (void)topic, (void)partition;

    reader->apply(reader, record);
}

static void on_synced(void *user, uint64_t tag, uint64_t ticket, int status,
                      const struct sti_err *err)
{
    struct fwd_reader *reader = user;
    (void)tag;

    reader->is_syncing = false;
    reader->has_news = true;
    reader->error = *err;
    if (status == STI_OK) {
        reader->synced = ticket;
    }
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct fwd_reader *reader = user;
    (void)tag, (void)status;

    reader->is_subscribed = false;
    reader->wanted = reader->asked + 1; /* so that it subscribes again */
    reader->error = *err;
}

static void on_ensured(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct fwd_reader *reader = user;
    (void)status;

    reader->has_news = true;
    reader->written(reader, tag, err);
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    (void)partition, (void)offset;
    on_ensured(user, tag, status, err);
}

static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                       .wake = on_wake,
                                                       .published = on_published,
                                                       .record = on_record,
                                                       .unsubscribed = on_unsubscribed,
                                                       .synced = on_synced,
                                                       .ensured = on_ensured};

static int subscribe(struct fwd_reader *reader)
{
    const struct fwd_site *site = reader->site;
    const char *const topics[] = {reader->topic, NULL};
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = reader->rights,
                                              .instance = site->host->instance,
                                              .topics = topics};
    const struct sti_gateway_subscription all = {.struct_size = sizeof all,
                                                 .topic = reader->topic,
                                                 .from = STI_FROM_START,
                                                 .flags = STI_SUBSCRIBE_AWAIT_TOPIC};

    if (reader->client == NULL) {
        int rc = site->gateway->open_plugin(site->gateway_self, &plugin, &callbacks, reader,
                                            &reader->client, &reader->error);
        if (rc != STI_OK) {
            return rc;
        }
    }
    return site->gateway->subscribe(reader->client, &all, TAG, &reader->error);
}

uint64_t fwd_reader_ticket(struct fwd_reader *reader)
{
    reader->wanted = reader->asked + 1;
    on_wake(reader);
    return reader->wanted;
}

bool fwd_reader_poll(struct fwd_reader *reader, uint64_t now_us)
{
    const struct sti_gateway *gateway = reader->site->gateway;

    if (reader->client != NULL) {
        gateway->poll(reader->client);
    }

    bool must_sync = reader->synced < reader->wanted && !reader->is_syncing;
    if (must_sync && !reader->is_subscribed && now_us >= reader->retry_us) {
        reader->retry_us = now_us + RETRY_S * FWD_SECOND_US;
        reader->is_subscribed = subscribe(reader) == STI_OK;
    }
    if (must_sync && reader->is_subscribed) {
        reader->asked = reader->wanted;
        reader->is_syncing =
            gateway->sync(reader->client, TAG, reader->asked, &reader->error) == STI_OK;
    }

    bool has_news = reader->has_news;
    reader->has_news = false;
    return has_news;
}

void fwd_reader_close(struct fwd_reader *reader)
{
    reader->site->gateway->close(reader->client);
    reader->client = NULL;
}
