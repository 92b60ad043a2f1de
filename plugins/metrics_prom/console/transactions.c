/* transactions.c -- the query that lists the transactions that have not ended. */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"

enum { PARTITIONS_SHOWN = 5 };

struct listing {
    struct sti_transaction_call call;
    json_int_t found;
    json_t *rows; /* [age_ms, id, state, producer id, timeout_ms, partitions, the first of them] */
};

/* Keep the oldest transactions, in the order of their age. */
static void on_transaction(struct sti_transaction_call *call,
                           const struct sti_transaction_info *info)
{
    struct listing *listing = STI_CONTAINER_OF(call, struct listing, call);
    size_t at = json_array_size(listing->rows);
    while (at > 0 && json_integer_value(json_array_get(json_array_get(listing->rows, at - 1), 0)) <
                         info->age_ms) {
        at--;
    }

    listing->found++;
    if (at == CONSOLE_ROWS_MAX) {
        return;
    }

    json_t *partitions = json_array();
    for (uint32_t i = 0; i < info->row_count && i < PARTITIONS_SHOWN; i++) {
        (void)json_array_append_new(
            partitions,
            json_pack("[o,i]", console_text(info->rows[i]->topic), info->rows[i]->partition));
    }

    const char *state = "aborting";
    if (info->state == STI_TRANSACTION_OPEN) {
        state = "open";
    } else if (info->state == STI_TRANSACTION_COMMITTING) {
        state = "committing";
    }

    /* In a full list, this pushes out the youngest transaction. */
    (void)json_array_insert_new(
        listing->rows, at,
        json_pack("[I,o,s,o,I,i,o]", (json_int_t)info->age_ms, console_text(info->id), state,
                  console_producer_id(info->producer_id), (json_int_t)info->timeout_ms,
                  (int)info->row_count, partitions));
    (void)json_array_remove(listing->rows, CONSOLE_ROWS_MAX);
}

static void respond(struct console_query *q)
{
    struct listing *listing = q->work;
    if (listing->call.status == STI_OK) {
        const char *incomplete = listing->call.err.msg[0] != '\0' ? listing->call.err.msg : NULL;
        console_finish(q, json_pack("{s:I,s:O,s:s*,s:i}", "found", listing->found, "rows",
                                    listing->rows, "incomplete", incomplete, "next_node",
                                    listing->call.leader_hint));
    } else {
        console_fail(q, listing->call.status, &listing->call.err);
    }

    json_decref(listing->rows);
    free(listing);
}

static void on_listed(struct sti_transaction_call *call)
{
    console_continue(call->user, respond);
}

void console_transactions(struct console_query *q)
{
    struct listing *listing = xmalloc(sizeof *listing);
    struct sti_err err = {0};

    *listing = (struct listing){.call = {.struct_size = sizeof listing->call,
                                         .operation = STI_TRANSACTION_LIST,
                                         .request = &q->request,
                                         .transaction.flags = STI_TRANSACTION_ALLOW_PARTIAL,
                                         .visit = on_transaction,
                                         .done = on_listed,
                                         .user = q},
                                .rows = json_array()};
    q->work = listing;

    int rc = console_broker(q)->transaction(q->console->broker.self, &listing->call, &err);
    if (rc != STI_OK) {
        listing->call.status = rc;
        listing->call.err = err;
        respond(q);
    }
}
