/* publisher.c -- stores the records that the requests of one session have for one topic.
 *
 * They share a client of the gateway, and so its batches. A client reports results in order, so each
 * topic has its own: a topic without a leader must not delay the others. Records that the gateway
 * cannot take yet wait here as copies, which are charged to their client.
 *
 *     entries:  sent, sent, failed, sent, [unsent ->] copy, failed, copy
 */
#include <sys/param.h>

#include "lib/base/message_copy.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "listener.h"

enum { IDLE_PUBLISHERS_MAX = 16 }; /* a session with more closes each one that has no records */

/* A record without a result. */
struct entry {
    struct list_node node;
    struct http_request *request;
    uint64_t tag, accepted_us;
    uint64_t cost;                      /* in the pool */
    int failure;                        /* why the gateway will never get it, or STI_OK */
    struct sti_gateway_message message; /* a copy, unless it was sent at once */
    struct sti_record_header headers[];
};

struct publisher {
    struct hash_node node;
    struct list_node in_session;
    struct http_job job;
    struct http_session *session;
    struct sti_gateway_client *client; /* NULL after `end` */
    struct sti_err end;                /* why it takes no more records; else its code is STI_OK */
    struct sti_err refusal;            /* the message for entries that have failed */
    struct list entries;
    struct entry *unsent; /* the first one that the gateway has not seen, or NULL */
    uint64_t stored_us;   /* when a record last succeeded */
    char topic[];
};

static struct entry *entry_of(struct list_node *node)
{
    return LIST_OBJECT(node, struct entry, node);
}

/* ---- results --------------------------------------------------------------------------------- */

/* Report the first entry. The handler may add entries meanwhile. */
static void report(struct publisher *publisher, int32_t partition, int64_t offset,
                   const struct sti_err *err)
{
    struct entry *entry = entry_of(list_first(&publisher->entries));
    struct http_request *request = entry->request;
    uint64_t tag = entry->tag;

    if (publisher->unsent == entry) {
        publisher->unsent = entry_of(list_next(&publisher->entries, &entry->node));
    }
    list_remove(&entry->node);
    pool_give(publisher->session->account, entry->cost);
    free(entry);

    if (list_is_empty(&publisher->entries)) {
        http_session_unref(publisher->session);
    }
    http_request_published(request, tag, partition, offset, err);
}

/* Report the failed entries at the front. Those that the handler adds meanwhile get another turn. */
static void failures_report(struct publisher *publisher)
{
    const struct entry *last = entry_of(list_last(&publisher->entries));

    for (bool is_last = last == NULL; !is_last;) {
        const struct entry *entry = entry_of(list_first(&publisher->entries));
        if (entry->failure == STI_OK) {
            return;
        }

        struct sti_err err = publisher->refusal;
        if (err.code != entry->failure) {
            (void)sti_err_set(&err, entry->failure, "%s", sti_status_text(entry->failure));
        }
        err.traits &= ~STI_TRAIT_INDEFINITE;
        is_last = entry == last;
        report(publisher, STI_PARTITION_ANY, -1, &err);
    }
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct publisher *publisher = STI_CONTAINER_OF(user, struct publisher, job);
    const struct http_listener *listener = publisher->job.listener;
    (void)tag;

    failures_report(publisher);
    struct entry *entry = entry_of(list_first(&publisher->entries));
    if (status == STI_E_THROTTLED) {
        uint32_t wait_ms = listener->gateway->retry_after_ms(publisher->client);
        entry->request->retry_after_ms = MAX(entry->request->retry_after_ms, wait_ms);
    } else if (status == STI_OK && publisher->unsent != NULL) {
        publisher->stored_us = sti_now_us(listener->host);
    }
    report(publisher, partition, offset, err);
}

/* Close the client, and fail all entries. Those that the gateway has got may still be stored. */
static void publisher_abort(struct publisher *publisher, const struct sti_err *why)
{
    struct sti_err unknown = *why;

    publisher->end = *why;
    publisher->job.listener->gateway->close(publisher->client);
    publisher->client = NULL;

    for (struct entry *entry = publisher->unsent; entry != NULL;
         entry = entry_of(list_next(&publisher->entries, &entry->node))) {
        entry->failure = entry->failure != STI_OK ? entry->failure : why->code;
    }
    publisher->unsent = NULL;
    publisher->refusal = *why;

    unknown.traits |= STI_TRAIT_INDEFINITE;
    for (;;) {
        failures_report(publisher);
        const struct entry *entry = entry_of(list_first(&publisher->entries));
        if (entry == NULL || entry->failure != STI_OK) {
            return;
        }
        report(publisher, STI_PARTITION_ANY, -1, &unknown);
    }
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    struct sti_err why;

    (void)sti_err_set(&why, status, "%s", err->msg);
    publisher_abort(STI_CONTAINER_OF(user, struct publisher, job), &why);
}

void http_publishers_abort(struct http_listener *listener, const struct sti_err *why)
{
    /* A callback may add a publisher, which moves the others. That one has ended from the start. */
    for (bool found = true; found;) {
        found = false;
        HASH_FOR_EACH (publisher, &listener->publishers, struct publisher, node) {
            uint32_t count = listener->publishers.count;
            if (publisher->client != NULL) {
                found = true;
                publisher_abort(publisher, why);
            }
            if (listener->publishers.count != count) {
                break;
            }
        }
    }
}

/* ---- sending --------------------------------------------------------------------------------- */

/* Pass copies to the gateway while it has room. */
static void unsent_send(struct publisher *publisher)
{
    const struct http_listener *listener = publisher->job.listener;
    uint64_t now_us = publisher->unsent == NULL ? 0 : sti_now_us(listener->host);
    struct entry *entry;

    while ((entry = publisher->unsent) != NULL) {
        /* Without a leader, each window of a long queue would wait for a timeout of its own. */
        uint64_t since_us = MAX(entry->accepted_us, publisher->stored_us);
        if (entry->failure == STI_OK && now_us - since_us >= HTTP_TIMEOUT_MS * UINT64_C(1000)) {
            entry->failure = sti_err_set(&publisher->refusal, STI_E_UNAVAILABLE,
                                         "earlier records for this topic were not stored in time");
        }

        if (entry->failure == STI_OK) {
            struct sti_err err;
            int rc = listener->gateway->publish(publisher->client, &entry->message, 0, &err);
            if (rc == STI_E_WOULD_BLOCK) {
                return;
            }
            if (rc != STI_OK) {
                publisher->refusal = err;
            }
            entry->failure = rc;
        }
        publisher->unsent = entry_of(list_next(&publisher->entries, &entry->node));
    }
}

static void publisher_free(struct publisher *publisher)
{
    struct http_listener *listener = publisher->job.listener;

    STI_ASSERT(list_is_empty(&publisher->entries));
    listener->gateway->close(publisher->client);
    http_job_cancel(&publisher->job);
    hash_table_remove(&listener->publishers, &publisher->node);
    list_remove(&publisher->in_session);
    publisher->session->publisher_count--;
    free(publisher);
}

void http_publishers_free(struct http_session *session)
{
    LIST_FOR_EACH_SAFE (publisher, &session->publishers, struct publisher, in_session) {
        publisher_free(publisher);
    }
}

static void run(struct http_job *job)
{
    struct publisher *publisher = STI_CONTAINER_OF(job, struct publisher, job);

    if (publisher->client != NULL) {
        job->listener->gateway->poll(publisher->client);
    }
    unsent_send(publisher);
    failures_report(publisher);

    bool is_spare =
        publisher->client == NULL || publisher->session->publisher_count > IDLE_PUBLISHERS_MAX;
    if (is_spare && list_is_empty(&publisher->entries)) {
        publisher_free(publisher);
    }
}

static struct publisher *publisher_of(struct http_session *session, const char *topic)
{
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = http_job_post,
                                                           .ended = on_ended,
                                                           .published = on_published};
    struct http_listener *listener = session->job.listener;
    size_t size = strlen(topic) + 1;

    uint64_t hash = siphash_slot(session->digest[0], topic, size);
    HASH_FOR_BUCKET (known, &listener->publishers, hash, struct publisher, node) {
        if (known->session == session && strcmp(known->topic, topic) == 0) {
            return known;
        }
    }

    struct publisher *publisher = xmalloc(sizeof *publisher + size);
    *publisher = (struct publisher){.job = {.listener = listener, .run = run}, .session = session};
    memcpy(publisher->topic, topic, size);
    if (!hash_table_add(&listener->publishers, &publisher->node, hash)) {
        xalloc_fail();
    }
    list_push_back(&session->publishers, &publisher->in_session);
    session->publisher_count++;

    publisher->end.code = http_session_open(session, &callbacks, &publisher->job,
                                            &publisher->client, &publisher->end);
    return publisher;
}

/* Create the entry of a record that must wait. @return NULL if it is refused */
static struct entry *entry_copy(struct publisher *publisher, const struct http_request *request,
                                const struct sti_gateway_message *message)
{
    struct pool_account *account = publisher->session->account;
    size_t size = sizeof(struct entry) + message_copy_size(message);

    enum pool_verdict verdict = pool_check(account, size, request->body.len);
    if (verdict != POOL_OK) {
        (void)pool_refusal(account, verdict, STI_E_THROTTLED, &publisher->refusal);
        return NULL;
    }

    struct entry *entry = malloc(size);
    if (entry == NULL) {
        (void)sti_err_set(&publisher->refusal, STI_E_NO_MEMORY, "out of memory for a record");
        return NULL;
    }

    *entry = (struct entry){.accepted_us = sti_now_us(publisher->job.listener->host), .cost = size};
    entry->message = message_copy(entry->headers, message);
    return entry;
}

void http_publish(struct http_request *request, const struct sti_gateway_message *message,
                  uint64_t tag)
{
    struct http_session *session = request->session;
    struct publisher *publisher = publisher_of(session, message->topic);
    struct entry *entry = NULL;
    struct sti_err err = publisher->end;
    int rc = err.code;

    if (rc == STI_OK && publisher->unsent != NULL) {
        rc = STI_E_WOULD_BLOCK;
    } else if (rc == STI_OK) {
        rc = session->job.listener->gateway->publish(publisher->client, message, 0, &err);
    }

    if (rc == STI_E_WOULD_BLOCK) {
        entry = entry_copy(publisher, request, message);
        rc = entry == NULL ? publisher->refusal.code : STI_OK;
    } else if (rc != STI_OK) {
        publisher->refusal = err;
    }

    if (entry == NULL) {
        entry = xmalloc(sizeof *entry);
        *entry = (struct entry){.cost = sizeof *entry, .failure = rc};
    } else if (publisher->unsent == NULL) {
        publisher->unsent = entry;
    }
    entry->request = request;
    entry->tag = tag;
    pool_force(session->account, entry->cost);

    if (list_is_empty(&publisher->entries)) {
        session->refs++;
    }
    list_push_back(&publisher->entries, &entry->node);
    if (rc != STI_OK) {
        http_job_post(&publisher->job);
    }
}
