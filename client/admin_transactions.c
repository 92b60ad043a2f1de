/* admin_transactions.c -- administrative calls for transactions. A call about one id goes to its
 * coordinator; the list is collected from all nodes.
 */
#include "internal.h"
#include "streamit/transactions.h"

#include <stdlib.h>
#include <string.h>

/* ---- list, describe, abort ------------------------------------------------------------------- */

/* The result, and the messages that its strings point into. The partitions follow `entries`. */
struct transactions_block {
    struct sti_admin_transactions result;
    struct client_response *responses;
    struct sti_admin_transaction entries[];
};

/* Return the transactions of a response to ListTransactions or DescribeTransaction. */
static Streamit__V1__TransactionDescription *const *
described(const struct client_response *response, size_t *count)
{
    const Streamit__V1__ListTransactionsResponse *list = (const void *)response->message;
    const Streamit__V1__DescribeTransactionResponse *one = (const void *)response->message;

    if (response->message->descriptor == &streamit__v1__list_transactions_response__descriptor) {
        *count = list->n_transactions;
        return list->transactions;
    }

    *count = one->transaction != NULL;
    return &one->transaction;
}

static struct sti_admin_transaction
transaction_of(const Streamit__V1__TransactionDescription *from,
               struct sti_admin_transaction_partition *partitions)
{
    static const char *const states[] = {"idle", "open", "committing", "aborting"};

    for (size_t i = 0; i < from->n_partitions; i++) {
        partitions[i].topic = from->partitions[i]->topic;
        partitions[i].partition = from->partitions[i]->partition;
    }

    return (struct sti_admin_transaction){.id = from->transaction->id,
                                          .state = (unsigned)from->state > 3 ? "unknown"
                                                                             : states[from->state],
                                          .producer_id = from->transaction->producer_id,
                                          .epoch = from->transaction->epoch,
                                          .timeout_ms = from->timeout_ms,
                                          .age_ms = from->age_ms,
                                          .partition_count = from->n_partitions,
                                          .partitions = partitions};
}

static int by_id(const void *a, const void *b)
{
    return strcmp(((const struct sti_admin_transaction *)a)->id,
                  ((const struct sti_admin_transaction *)b)->id);
}

/* Merge responses into one sorted list, which takes them over. Each id appears once. */
static int transactions_gather(struct client_response *responses,
                               struct sti_admin_transactions **out, struct sti_err *err)
{
    size_t total = 0, partitions = 0, count, kept = 0;
    for (const struct client_response *response = responses; response != NULL;
         response = response->next) {
        Streamit__V1__TransactionDescription *const *from = described(response, &count);
        for (size_t i = 0; i < count; i++, total++) {
            partitions += from[i]->n_partitions;
        }
    }

    struct sti_admin_transaction_partition *next;
    struct transactions_block *block =
        calloc(1, sizeof *block + total * sizeof *block->entries + partitions * sizeof *next);
    if (block == NULL) {
        client_responses_free(responses);
        return client_no_memory(err);
    }

    next = (void *)(block->entries + total);
    total = 0;

    for (const struct client_response *response = responses; response != NULL;
         response = response->next) {
        Streamit__V1__TransactionDescription *const *from = described(response, &count);
        for (size_t i = 0; i < count; i++) {
            if (from[i]->transaction != NULL) {
                block->entries[total++] = transaction_of(from[i], next);
                next += from[i]->n_partitions;
            }
        }
    }

    /* Two nodes can report the same transaction while its coordinator moves. */
    qsort(block->entries, total, sizeof *block->entries, by_id);
    for (size_t i = 0; i < total; i++) {
        if (kept == 0 || by_id(&block->entries[kept - 1], &block->entries[i]) != 0) {
            block->entries[kept++] = block->entries[i];
        }
    }

    block->responses = responses;
    block->result = (struct sti_admin_transactions){.count = kept, .transactions = block->entries};
    *out = &block->result;
    return STI_OK;
}

int sti_admin_list_transactions(struct sti_client *client, const char *topic,
                                uint64_t older_than_ms, bool all,
                                struct sti_admin_transactions **out, struct sti_err *err)
{
    Streamit__V1__ListTransactionsRequest request = STREAMIT__V1__LIST_TRANSACTIONS_REQUEST__INIT;
    struct client_response *responses;

    *out = NULL;
    if (topic != NULL) {
        request.topic = (char *)(uintptr_t)topic;
    }

    request.older_than_ms = older_than_ms;
    request.all = all;
    request.allow_partial = true;
    int rc =
        client_request_all_nodes(client, CLIENT_LIST_TRANSACTIONS, &request.base, &responses, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = transactions_gather(responses, out, err);
    if (rc == STI_OK) {
        (*out)->incomplete = client_responses_incomplete(responses);
    }
    return rc;
}

int sti_admin_describe_transaction(struct sti_client *client, const char *id,
                                   struct sti_admin_transactions **out, struct sti_err *err)
{
    Streamit__V1__DescribeTransactionRequest request =
        STREAMIT__V1__DESCRIBE_TRANSACTION_REQUEST__INIT;
    struct client_coordinator coordinator = {.conn = NULL};
    struct client_request req = {.method = CLIENT_DESCRIBE_TRANSACTION,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .coordinator = &coordinator,
                                 .parse = client_parse_response};

    *out = NULL;
    request.id = (char *)(uintptr_t)id;

    int rc = client_request_run(client, &req, err);
    if (rc == STI_OK) {
        rc = transactions_gather(req.result, out, err);
    }

    if (*out != NULL && (*out)->count != 1) {
        sti_admin_transactions_free(*out);
        *out = NULL;
        rc = sti_err_set(err, STI_E_INTERNAL, "DescribeTransaction: malformed response");
    }

    return rc;
}

void sti_admin_transactions_free(struct sti_admin_transactions *transactions)
{
    if (transactions != NULL) {
        struct transactions_block *block =
            STI_CONTAINER_OF(transactions, struct transactions_block, result);
        client_responses_free(block->responses);
        free(block);
    }
}

int sti_admin_abort_transaction(struct sti_client *client, const char *id, struct sti_err *err)
{
    Streamit__V1__AbortTransactionRequest request = STREAMIT__V1__ABORT_TRANSACTION_REQUEST__INIT;
    struct client_coordinator coordinator = {.conn = NULL};
    struct client_request req = {
        .method = CLIENT_ABORT_TRANSACTION, .message = &request.base, .coordinator = &coordinator};

    request.id = (char *)(uintptr_t)id;
    return client_request_run(client, &req, err);
}

/* ---- producers ------------------------------------------------------------------------------- */

struct producers_block {
    struct sti_admin_producers result; /* first */
    struct sti_admin_producer entries[];
};

static int producers_parse(struct client_request *req)
{
    const Streamit__V1__DescribeProducersResponse *m = req->response;
    struct producers_block *block =
        client_result_new(req, sizeof *block + m->n_producers * sizeof *block->entries);
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (size_t i = 0; i < m->n_producers; i++) {
        const Streamit__V1__ProducerDescription *from = m->producers[i];
        block->entries[i] = (struct sti_admin_producer){.producer_id = from->producer_id,
                                                        .epoch = from->epoch,
                                                        .last_sequence = from->last_sequence,
                                                        .first_offset = from->first_offset};
    }

    block->result = (struct sti_admin_producers){m->n_producers, block->entries};
    return STI_OK;
}

int sti_admin_describe_producers(struct sti_client *client, const char *topic, int32_t partition,
                                 struct sti_admin_producers **out, struct sti_err *err)
{
    Streamit__V1__DescribeProducersRequest request = STREAMIT__V1__DESCRIBE_PRODUCERS_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_DESCRIBE_PRODUCERS,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .topic = client_topic_get(client, topic),
                                 .partition = partition,
                                 .parse = producers_parse};

    request.topic = (char *)(uintptr_t)topic;
    request.partition = partition;
    int rc = client_request_run(client, &req, err);
    *out = req.result;
    return rc;
}

void sti_admin_producers_free(struct sti_admin_producers *producers)
{
    client_result_free(producers);
}
