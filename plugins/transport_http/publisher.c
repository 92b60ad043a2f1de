/* publisher.c -- stores the records that the requests of one session have for one topic.
 *
 * They share a client of the gateway, and so its batches and its window. Each topic has its own, so
 * that a topic without a leader cannot fill the window of the others. Records that the gateway cannot
 * take yet wait here as copies, which are charged to their client.
 *
 * The gateway reports each result when it has it, so a stuck partition delays only the requests that
 * write to it. A handler gets the results of one request in order: a result waits for earlier ones.
 */
#include "lib/base/message_copy.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "listener.h"
#include "streamit/minmax.h"

enum { IDLE_PUBLISHERS_MAX = 16 }; /* a session with more closes each one that has no records */

/* A record whose result the handler has not got. */
struct entry {
    struct list_node node; /* in a list of its publisher, until it has a result */
    struct publisher *publisher;
    struct http_request *request;
    struct entry *earlier, *later; /* of the same request */
    uint64_t tag, accepted_us;
    uint64_t cost; /* in the pool */

    /* Its result, after an error either in `err` or in `failure`. */
    int32_t partition;
    int64_t offset;
    struct sti_err *err; /* the gateway's */
    int failure;         /* the listener's, or STI_OK */
    bool was_sent;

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
    struct list unsent, sent; /* entries that wait for room in the gateway, and for its result */
    struct list failed;       /* those that it will never get; the next `run` reports them */
    bool is_blocked;          /* the gateway has no room, and will call `writable` */
    uint64_t entry_count;
    uint64_t stored_us; /* when a record last succeeded */
    char topic[];
};

static struct entry *entry_of(struct list_node *node)
{
    return LIST_OBJECT(node, struct entry, node);
}

/* ---- results --------------------------------------------------------------------------------- */

/* Report and free the oldest entry of a request. The handler may add entries meanwhile. */
static void report(struct entry *entry)
{
    struct publisher *publisher = entry->publisher;
    struct http_request *request = entry->request;

    struct sti_err err = {0};
    if (entry->err != NULL) {
        err = *entry->err;
    } else if (entry->failure != STI_OK) {
        err = publisher->refusal;
        if (err.code != entry->failure) {
            (void)sti_err_set(&err, entry->failure, "%s", sti_status_text(entry->failure));
        }
        err.traits &= ~STI_TRAIT_INDEFINITE;
        err.traits |= entry->was_sent ? STI_TRAIT_INDEFINITE : 0;
    }

    if (entry->later != NULL) {
        entry->later->earlier = NULL;
    } else {
        request->last_entry = NULL;
    }

    pool_give(publisher->session->account, entry->cost);
    if (--publisher->entry_count == 0) {
        http_session_unref(publisher->session);
    }

    http_request_published(request, entry->tag, entry->partition, entry->offset, &err);
    free(entry->err);
    free(entry);
}

/* An entry has its result. Unless it must wait, report it and those that have waited for it. */
static void finish(struct entry *entry)
{
    const struct publisher *own = entry->publisher;

    list_remove(&entry->node);
    if (entry->earlier != NULL) {
        return;
    }

    while (entry != NULL && !list_is_linked(&entry->node)) {
        struct entry *later = entry->later;
        if (entry->publisher != own) {
            http_job_post(&entry->publisher->job); /* it may be spare now */
        }
        report(entry);
        entry = later;
    }
}

/* Report the failed entries. Those that the handler adds meanwhile get another turn. */
static void failures_report(struct publisher *publisher)
{
    const struct entry *last = entry_of(list_last(&publisher->failed));

    for (bool is_last = last == NULL; !is_last;) {
        struct entry *entry = entry_of(list_first(&publisher->failed));
        is_last = entry == last;
        finish(entry);
    }
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct publisher *publisher = STI_CONTAINER_OF(user, struct publisher, job);
    const struct http_listener *listener = publisher->job.listener;
    struct entry *entry = (struct entry *)(uintptr_t)tag;

    if (status == STI_E_THROTTLED) {
        uint32_t wait_ms = listener->gateway->retry_after_ms(publisher->client);
        entry->request->retry_after_ms = MAX(entry->request->retry_after_ms, wait_ms);
    } else if (status == STI_OK && !list_is_empty(&publisher->unsent)) {
        publisher->stored_us = sti_now_us(listener->host);
    }

    entry->partition = partition;
    entry->offset = offset;
    if (status != STI_OK) {
        entry->err = xmalloc(sizeof *err);
        *entry->err = *err;
        entry->cost += sizeof *err;
        pool_force(publisher->session->account, sizeof *err);
    }
    finish(entry);
}

static void fail_all(struct publisher *publisher, struct list *entries, int status)
{
    LIST_FOR_EACH_SAFE (entry, entries, struct entry, node) {
        entry->failure = status;
        list_remove(&entry->node);
        list_push_back(&publisher->failed, &entry->node);
    }
}

/* Close the client, and fail all entries. Those that the gateway has got may still be stored. */
static void publisher_abort(struct publisher *publisher, const struct sti_err *why)
{
    publisher->end = publisher->refusal = *why;
    publisher->job.listener->gateway->close(publisher->client);
    publisher->client = NULL;

    fail_all(publisher, &publisher->sent, why->code);
    fail_all(publisher, &publisher->unsent, why->code);
    failures_report(publisher);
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

/* Pass the record of an entry to the gateway. @return as sti_gateway.publish */
static int entry_send(struct publisher *publisher, struct entry *entry,
                      const struct sti_gateway_message *message)
{
    const struct sti_gateway *gateway = publisher->job.listener->gateway;
    struct sti_err err;

    /* A refusal can wake the client, so trying again at each poll would never sleep. */
    if (publisher->is_blocked) {
        return STI_E_WOULD_BLOCK;
    }

    int rc = gateway->publish(publisher->client, message, (uintptr_t)entry, &err);
    publisher->is_blocked = rc == STI_E_WOULD_BLOCK;
    if (rc != STI_OK && rc != STI_E_WOULD_BLOCK) {
        publisher->refusal = err;
    }
    return rc;
}

/* `run` sends the waiting records after the poll. */
static void on_writable(void *user)
{
    STI_CONTAINER_OF(user, struct publisher, job)->is_blocked = false;
}

/* Put an entry into the list that follows from the status of entry_send. */
static void entry_enlist(struct publisher *publisher, struct entry *entry, int status)
{
    if (status == STI_OK) {
        entry->was_sent = true;
        list_push_back(&publisher->sent, &entry->node);
    } else if (status == STI_E_WOULD_BLOCK) {
        list_push_back(&publisher->unsent, &entry->node);
    } else {
        entry->failure = status;
        list_push_back(&publisher->failed, &entry->node);
    }
}

/* Pass copies to the gateway while it has room. */
static void unsent_send(struct publisher *publisher)
{
    const struct http_listener *listener = publisher->job.listener;
    uint64_t now_us = list_is_empty(&publisher->unsent) ? 0 : sti_now_us(listener->host);

    LIST_FOR_EACH_SAFE (entry, &publisher->unsent, struct entry, node) {
        /* Without a leader, each window of a long queue would wait for a timeout of its own. */
        uint64_t since_us = MAX(entry->accepted_us, publisher->stored_us);
        int rc;
        if (now_us - since_us >= HTTP_TIMEOUT_MS * UINT64_C(1000)) {
            rc = sti_err_set(&publisher->refusal, STI_E_UNAVAILABLE,
                             "earlier records for this topic were not stored in time");
        } else {
            rc = entry_send(publisher, entry, &entry->message);
        }

        if (rc == STI_E_WOULD_BLOCK) {
            return;
        }
        list_remove(&entry->node);
        entry_enlist(publisher, entry, rc);
    }
}

static void publisher_free(struct publisher *publisher)
{
    struct http_listener *listener = publisher->job.listener;

    STI_ASSERT(publisher->entry_count == 0);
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
    if (is_spare && publisher->entry_count == 0) {
        publisher_free(publisher);
    }
}

static struct publisher *publisher_of(struct http_session *session, const char *topic)
{
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = http_job_post,
                                                           .ended = on_ended,
                                                           .published = on_published,
                                                           .writable = on_writable};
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
    struct entry *entry = xmalloc(sizeof *entry);
    *entry = (struct entry){.cost = sizeof *entry};

    int rc = publisher->end.code;
    if (rc != STI_OK) {
        publisher->refusal = publisher->end;
    } else if (list_is_empty(&publisher->unsent)) {
        rc = entry_send(publisher, entry, message);
    } else {
        rc = STI_E_WOULD_BLOCK;
    }

    if (rc == STI_E_WOULD_BLOCK) {
        struct entry *copy = entry_copy(publisher, request, message);
        if (copy != NULL) {
            free(entry);
            entry = copy;
        } else {
            rc = publisher->refusal.code;
        }
    }

    entry->publisher = publisher;
    entry->request = request;
    entry->tag = tag;
    entry->partition = STI_PARTITION_ANY;
    entry->offset = -1;
    pool_force(session->account, entry->cost);

    entry->earlier = request->last_entry;
    if (entry->earlier != NULL) {
        entry->earlier->later = entry;
    }
    request->last_entry = entry;

    if (publisher->entry_count++ == 0) {
        session->refs++;
    }
    entry_enlist(publisher, entry, rc);
    if (rc != STI_OK) {
        http_job_post(&publisher->job);
    }
}
