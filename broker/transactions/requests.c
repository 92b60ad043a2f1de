/* requests.c -- validates, authorizes and routes the calls of clients, on their threads.
 *
 * An *inquiry* is a listing or a description. A small one can visit thousands of ids, partitions or
 * producers. So a client runs one at a time, on the executor.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/common/regex.h"
#include "broker/coordinator/record_fields.h"
#include "broker/transactions/shard.h"
#include "lib/base/xalloc.h"

enum { TIMEOUT_DEFAULT_MS = 60000, STARTED = 1 /* the call completes later */ };

static bool is_inquiry(const struct sti_transaction_call *call)
{
    return call->operation == STI_TRANSACTION_LIST || call->operation == STI_TRANSACTION_DESCRIBE ||
           call->operation == STI_TRANSACTION_PRODUCERS;
}

/* Complete a call whose error, if any, is in call->err. */
static void respond(struct sti_transaction_call *call)
{
    call->status = call->err.code;
    if (call->status != STI_OK) {
        call->producer_id = call->epoch = -1;
    }
    if (call->status == STI_E_UNAVAILABLE || call->status == STI_E_CONCURRENT_TRANSACTIONS) {
        call->retry_after_ms = BROKER_RETRY_AFTER_MS;
    }
    call->done(call);
}

/* Respond to a call that call_run has begun. An inquiry leaves its turn. */
static void call_end(struct broker *broker, struct sti_transaction_call *call)
{
    struct broker_transactions *all = broker->transactions;

    if (!is_inquiry(call)) {
        respond(call);
        return;
    }

    fair_queue_leave(&all->inquiring, client_key_of(call->request));
    respond(call);
    sti_work_end(all->coordinator.pending);
}

static void request_end(struct txn_request *request)
{
    struct sti_transaction_call *call = request->call;
    struct broker *broker = request->broker;

    call->err = request->err;
    call->leader_hint = request->leader;
    broker_regex_free(request->listing.regex);
    free(request->listing.plan);
    free(request);
    call_end(broker, call);
}

/* Return NULL if memory has run out. */
static struct txn_request *request_new(struct broker *broker, struct sti_transaction_call *call,
                                       uint32_t entries)
{
    struct txn_request *request =
        calloc(1, sizeof *request + entries * sizeof *request->partitions);
    if (request != NULL) {
        *request = (struct txn_request){.broker = broker, .call = call, .done = request_end};
    }
    return request;
}

/* ---- calls without an id --------------------------------------------------------------------- */

/* Continue a listing with the next slice, or the next shard that this node leads. */
static void listing_next(struct sti_task *task)
{
    struct txn_request *request = STI_CONTAINER_OF(task, struct txn_request, listing.next);
    struct broker *broker = request->broker;

    const struct coordinator_listing *plan = request->listing.plan;

    if (plan->skips_unavailable && request->err.code == STI_E_UNAVAILABLE) {
        sti_err_clear(&request->err);
        request->listing.bucket = 0;
    }

    int rc = broker_request_check_alive(broker, request->call->request);
    if (rc != STI_OK && request->err.code == STI_OK) {
        (void)sti_err_set(&request->err, rc, "the call ended before the listing was complete");
    }
    if (request->err.code != STI_OK) {
        request_end(request);
        return;
    }

    /* A shard is finished when its next bucket is the first one again. */
    int32_t index = coordinator_listing_next(plan, request->index + (request->listing.bucket == 0));
    if (index >= 0) {
        txn_submit(request, index);
        return;
    }

    request->leader = plan->next_node;
    request->err = plan->omission;
    request_end(request);
}

static void listing_post(struct txn_request *request)
{
    const struct sti_host *host = request->broker->host;
    request->listing.next.run = listing_next;
    host->post(host->ctx, &request->listing.next);
}

static int list(struct broker *broker, struct sti_transaction_call *call)
{
    const char *pattern = call->transaction.id;
    int rc = broker_audit_unrestricted(broker, call->request, "list transactions",
                                       STI_RESOURCE_TRANSACTIONAL_ID, &call->err);
    if (rc != STI_OK) {
        return rc;
    }

    struct txn_request *request = xcheck(request_new(broker, call, 0));
    request->listing.plan = xmalloc(sizeof *request->listing.plan);

    bool allow_partial = (call->transaction.flags & STI_TRANSACTION_ALLOW_PARTIAL) != 0;
    rc = coordinator_listing_begin(&broker->transactions->coordinator, allow_partial,
                                   request->listing.plan, &request->err);
    if (rc == STI_OK && pattern != NULL && pattern[0] != '\0') {
        (void)broker_regex_new(pattern, &request->listing.regex, &request->err);
    }

    request->index = request->leader = -1;
    request->done = listing_post;
    listing_post(request);
    return STARTED;
}

/* A call that runs as a verification, or as a task of a partition. */
struct detached_call {
    struct broker_verification verification;
    struct broker *broker;
    struct sti_transaction_call *call;
};

static void detached_end(struct broker_verification *verification)
{
    struct detached_call *detached =
        STI_CONTAINER_OF(verification, struct detached_call, verification);
    struct sti_transaction_call *call = detached->call;
    struct broker *broker = detached->broker;

    call->err = verification->err;
    free(detached);
    call_end(broker, call);
}

static int abort_producer(struct broker *broker, struct sti_transaction_call *call)
{
    int rc = broker_authorize_action(broker, call->request, STI_OP_ALTER, STI_RESOURCE_CLUSTER, "",
                                     "abort transaction", &call->err);
    if (rc != STI_OK) {
        return rc;
    }
    if (!broker_has_transactions(broker) ||
        !producer_id_is_transactional(call->transaction.producer_id)) {
        return sti_err_set(&call->err, STI_E_NO_TRANSACTION, "no such transaction is open");
    }

    struct detached_call *detached = xmalloc(sizeof *detached);
    *detached =
        (struct detached_call){.verification = {.kind = BROKER_ASK_ABORT,
                                                .producer_id = call->transaction.producer_id,
                                                .epoch = call->transaction.epoch,
                                                .done = detached_end},
                               .broker = broker,
                               .call = call};
    broker_transactions_ask(broker, &detached->verification);
    return STARTED;
}

static void producers_run(struct sti_task *task)
{
    struct detached_call *detached =
        STI_CONTAINER_OF(task, struct detached_call, verification.task);
    struct broker_partition *part = detached->verification.part;

    (void)broker_producers_describe(part, detached->call, &detached->verification.err);
    broker_log_resume_appends(part, BROKER_PAUSE_DESCRIBE);
    broker_partition_unref(part);
    detached_end(&detached->verification);
}

static int producers(struct broker *broker, struct sti_transaction_call *call)
{
    struct broker_partition *part = NULL;
    int32_t epoch;

    if (call->row_count != 1 || call->rows[0]->topic[0] == '\0') {
        return sti_err_set(&call->err, STI_E_INVALID_ARGUMENT, "name exactly one partition");
    }

    const struct sti_transaction_row *entry = call->rows[0];
    int rc = broker_authorize(broker, call->request, STI_OP_READ, entry->topic, &call->err);
    if (rc == STI_OK) {
        rc = broker_lookup(broker, entry->topic, broker_any_topic_id, entry->partition, &part,
                           &call->err);
    }
    if (rc == STI_OK) {
        struct broker_partition_snapshot now;
        rc = broker_partition_check_serving(part, -1, &now, &call->err);
        /* Kafka's find-hanging asks a node about all its replicas, and ends at any error. */
        if (rc == STI_E_NOT_LEADER && now.state == BROKER_PART_ONLINE) {
            rc = STI_OK; /* detached_end replaces the error */
        }
    }

    if (rc == STI_E_NOT_LEADER) {
        (void)broker_not_leader_error(broker, entry->topic, entry->partition, &call->leader_hint,
                                      &epoch, &call->err);
    }

    if (rc == STI_OK) {
        struct detached_call *detached = xmalloc(sizeof *detached);
        *detached =
            (struct detached_call){.verification = {.part = part, .task.run = producers_run},
                                   .broker = broker,
                                   .call = call};
        rc = broker_producers_pause_appends(part, &detached->verification.task, &call->err);
        if (rc == STI_OK) {
            return STARTED;
        }
        call->retry_after_ms = BROKER_RETRY_AFTER_MS;
        free(detached);
    }

    if (part != NULL) {
        broker_partition_unref(part);
    }
    return rc;
}

/* ---- calls about an id ----------------------------------------------------------------------- */

/* Resolve the entries of an ADD. @return false if one is refused; all then have their statuses */
static bool resolve_partitions(struct broker *broker, const struct catalog_image *image,
                               struct txn_request *request)
{
    struct sti_transaction_call *call = request->call;
    uint32_t count = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_transaction_row *entry = call->rows[i];
        const struct catalog_topic *topic = catalog_find(image, entry->topic);
        int rc = broker_authorize_action(broker, call->request, STI_OP_WRITE, STI_RESOURCE_TOPIC,
                                         entry->topic, NULL, NULL);

        if (rc != STI_OK) {
            /* This comes first, so that the error does not reveal whether the topic exists. */
            entry->status = rc;
        } else if (sti_topic_is_internal(entry->topic)) {
            entry->status = STI_E_INVALID_ARGUMENT;
        } else if (topic == NULL) {
            entry->status = STI_E_UNKNOWN_TOPIC;
        } else if (entry->partition < 0 || entry->partition >= topic->partition_count) {
            entry->status = STI_E_UNKNOWN_PARTITION;
        } else {
            entry->status = STI_OK;
            request->partitions[count++] = txn_partition_of(topic, entry->partition);
        }
    }

    /* As in Kafka, all partitions are added or none. */
    for (uint32_t i = 0; count < call->row_count && i < call->row_count; i++) {
        if (call->rows[i]->status == STI_OK) {
            call->rows[i]->status = STI_E_CANCELLED;
        }
    }

    /* The shard merges them into its own list, and needs them sorted and distinct. */
    qsort(request->partitions, count, sizeof *request->partitions, txn_partition_compare);
    for (uint32_t i = 0; i < count; i++) {
        if (i == 0 || txn_partition_compare(&request->partitions[request->partition_count - 1],
                                            &request->partitions[i]) != 0) {
            request->partitions[request->partition_count++] = request->partitions[i];
        }
    }

    return count == call->row_count;
}

/* Resolve the group of an ADD_GROUP to its partition of the offsets topic. */
static int resolve_group(struct broker *broker, const struct catalog_image *image,
                         struct txn_request *request)
{
    struct sti_transaction_call *call = request->call;
    const struct catalog_topic *topic = catalog_find(image, CATALOG_OFFSETS_TOPIC);
    int32_t index, leader;

    int rc = broker_group_name_check(call->group, &call->err);
    if (rc == STI_OK) {
        rc = broker_authorize_action(broker, call->request, STI_OP_READ, STI_RESOURCE_GROUP,
                                     call->group, NULL, &call->err);
    }

    if (rc != STI_OK) {
        call->refused = STI_TRANSACTION_PART_GROUP;
        return rc;
    }

    (void)state_topic_find(broker->transactions->offsets_topic, call->group, &index, &leader, NULL);
    if (topic == NULL) {
        call->leader_hint = broker->host->node->node_id;
        return sti_err_set(&call->err, STI_E_UNAVAILABLE,
                           "the topic " CATALOG_OFFSETS_TOPIC " is being created; try again");
    }

    request->partitions[request->partition_count++] = txn_partition_of(topic, index);
    return STI_OK;
}

static int check_call(struct broker *broker, struct sti_transaction_call *call)
{
    const char *id = call->transaction.id;
    int operation = call->operation;
    int64_t max_ms = broker->transactions->conf->timeout_max_ms;

    if (broker_transactional_id_check(id, &call->err) != STI_OK) {
        return call->err.code;
    }

    int permission = STI_OP_WRITE;
    if (operation == STI_TRANSACTION_FIND || operation == STI_TRANSACTION_DESCRIBE) {
        permission = STI_OP_DESCRIBE;
    } else if (operation == STI_TRANSACTION_ABORT) {
        permission = STI_OP_DELETE;
    }
    int rc = broker_authorize_action(broker, call->request, permission,
                                     STI_RESOURCE_TRANSACTIONAL_ID, id, NULL, &call->err);
    if (rc != STI_OK) {
        return rc;
    }

    if (!broker_has_transactions(broker) &&
        (operation == STI_TRANSACTION_DESCRIBE || operation == STI_TRANSACTION_ABORT)) {
        return sti_err_set(&call->err, STI_E_NOT_FOUND, "transactional id %.120s does not exist",
                           id);
    }

    if (operation == STI_TRANSACTION_INIT && call->timeout_ms == 0) {
        call->timeout_ms = (uint32_t)MIN(TIMEOUT_DEFAULT_MS, max_ms);
    }

    if (operation == STI_TRANSACTION_INIT && call->timeout_ms > max_ms) {
        call->refused = STI_TRANSACTION_PART_TIMEOUT;
        return sti_err_set(&call->err, STI_E_INVALID_ARGUMENT,
                           "a timeout of %u ms exceeds broker.transaction_timeout_max_ms = %lld",
                           call->timeout_ms, (long long)max_ms);
    }

    if (operation == STI_TRANSACTION_ADD && call->row_count > STI_TRANSACTION_PARTITIONS_MAX) {
        return sti_err_set(&call->err, STI_E_RESOURCE_EXHAUSTED,
                           "a transaction has at most %u partitions",
                           STI_TRANSACTION_PARTITIONS_MAX);
    }

    return STI_OK;
}

static int route(struct broker *broker, const struct catalog_image *image,
                 struct sti_transaction_call *call)
{
    struct coordinator *coordinator = &broker->transactions->coordinator;
    const char *id = call->transaction.id;
    bool adds = call->operation == STI_TRANSACTION_ADD;
    int32_t index = 0;

    int rc = check_call(broker, call);
    if (rc != STI_OK) {
        return rc;
    }
    if (call->operation == STI_TRANSACTION_FIND) {
        return state_topic_find_for_client(&coordinator->topic, id, &call->leader_hint, &call->err);
    }

    struct txn_request *request = request_new(broker, call, adds ? call->row_count : 1);
    if (request == NULL) {
        return sti_err_set(&call->err, STI_E_NO_MEMORY, "out of memory");
    }

    if (adds && !resolve_partitions(broker, image, request)) {
        /* The call itself succeeds: the errors are in its partitions. */
        free(request);
        return STI_OK;
    }

    rc = coordinator_route(coordinator, id, &index, &call->leader_hint, &call->err);
    if (rc == STI_OK && call->operation == STI_TRANSACTION_ADD_GROUP) {
        rc = resolve_group(broker, image, request);
    }
    if (rc != STI_OK) {
        free(request);
        return rc;
    }

    txn_submit(request, index);
    return STARTED;
}

/* ---- all calls ------------------------------------------------------------------------------- */

static void call_run(struct broker *broker, struct sti_transaction_call *call)
{
    int operation = call->operation;
    const struct catalog_image *image = catalog_get(broker->catalog);

    int rc;
    if (operation == STI_TRANSACTION_LIST) {
        rc = list(broker, call);
    } else if (operation == STI_TRANSACTION_ABORT_PRODUCER) {
        rc = abort_producer(broker, call);
    } else if (operation == STI_TRANSACTION_PRODUCERS) {
        rc = producers(broker, call);
    } else if (operation >= STI_TRANSACTION_FIND && operation <= STI_TRANSACTION_ABORT) {
        rc = route(broker, image, call);
    } else {
        rc = sti_err_set(&call->err, STI_E_UNSUPPORTED, "unknown operation %d", operation);
    }

    catalog_unref(image);
    if (rc != STARTED) {
        call_end(broker, call);
    }
}

struct inquiry {
    struct fair_task fair_task;
    struct broker *broker;
    struct sti_transaction_call *call;
};

static void inquiry_run(struct sti_task *task)
{
    struct inquiry *inquiry = STI_CONTAINER_OF(task, struct inquiry, fair_task.task);
    struct sti_transaction_call *call = inquiry->call;
    struct broker *broker = inquiry->broker;

    free(inquiry);
    int rc = broker_request_check_alive(broker, call->request);
    if (rc == STI_OK) {
        call_run(broker, call);
    } else {
        (void)sti_err_set(&call->err, rc, "the call waited too long for its turn");
        call_end(broker, call);
    }
}

static void inquiry_enter(struct broker *broker, struct sti_transaction_call *call)
{
    struct inquiry *inquiry = xmalloc(sizeof *inquiry);
    *inquiry = (struct inquiry){
        .fair_task = {.task.run = inquiry_run, .client_key = client_key_of(call->request)},
        .broker = broker,
        .call = call};
    sti_work_begin(broker->transactions->coordinator.pending);
    fair_queue_enter(&broker->transactions->inquiring, &inquiry->fair_task);
}

int broker_transaction(void *self, struct sti_transaction_call *call, struct sti_err *err)
{
    struct broker *broker = self;

    call->refused = STI_TRANSACTION_PART_ID;
    call->producer_id = call->epoch = call->leader_hint = -1;
    sti_err_clear(&call->err);

    int rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                                  &call->retry_after_ms, &call->err);
    if (rc == STI_E_UNAVAILABLE) {
        return sti_err_set(err, rc, "%s", call->err.msg);
    }

    if (rc != STI_OK) {
        respond(call);
    } else if (is_inquiry(call)) {
        inquiry_enter(broker, call);
    } else {
        call_run(broker, call);
    }

    return STI_OK;
}
