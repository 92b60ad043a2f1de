/* conditions.c -- the refusals and conflicts that take effect after the check for duplicates.
 *
 * The retry of a stored batch must get its first result. By then the log end has moved, and the
 * rules of the topic may have changed. So a request only notes its condition or refusal in the
 * batch, and the strand applies it when it has found that the batch is new.
 *
 * A conflict is reported when the log before it is acknowledged. Until then a failover can remove
 * the winner's records, and a delayed attempt of the loser could still be stored.
 */
#include "broker/partition/internal.h"

void broker_batch_refuse(struct broker_batch *batch, int32_t record, const char *reason, ...)
{
    /* The request keeps the reason until the batch has its result. */
    struct sti_err *err = &batch->data->err;
    va_list args;

    sti_err_clear(err);
    va_start(args, reason);
    (void)vsnprintf(err->msg, sizeof err->msg, reason, args);
    va_end(args);

    if (record >= 0) {
        (void)sti_err_wrap(err, STI_E_INVALID_ARGUMENT, "record %d", record);
    }

    (void)sti_err_wrap(err, STI_E_INVALID_ARGUMENT, "%.80s-%d", batch->part->topic,
                       batch->part->index);
    batch->refused = true;
    batch->refused_record = record;
}

/* A transaction whose batches were refused still ends with a marker. That must not take an offset
 * which a mirror or a conditional writer needs. */
static bool is_needless_marker(struct broker_partition *part, const struct broker_batch *batch)
{
    bool is_new_marker = (batch->header.attributes & STI_BATCH_CONTROL) != 0 && !batch->replicated;

    return is_new_marker && atomic_load(&part->live.append_mode) != TOPIC_APPEND_ANY &&
           txnindex_open(broker_transaction_index(&part->transactions),
                         batch->header.producer_id) == NULL;
}

/* Count and log the refusal of a new batch. */
__attribute__((noinline)) static int
refusal_error(struct broker_partition *part, const struct broker_batch *batch, struct sti_err *err)
{
    char client[CLIENT_NAME_SIZE];
    batch->data->refused_record = batch->refused_record;

    *err = batch->data->err;
    client_name_of(batch->request, client);
    (void)__atomic_fetch_add(&part->counts.refused, 1, __ATOMIC_RELAXED);
    sti_log(part->broker->host, STI_LOG_WARN, "record_refused",
            "a batch breaks a rule of its topic", STI_F_STR("topic", part->topic),
            STI_F_STR("client", client),
            STI_F_STR("client_id", batch->request != NULL ? batch->request->client_id : ""),
            STI_F_STR("reason", err->msg));
    return STI_E_INVALID_ARGUMENT;
}

int broker_conditions_check(struct broker_partition *part, struct broker_batch *batch,
                            struct sti_err *err)
{
    if (batch->refused) {
        return refusal_error(part, batch, err);
    }

    batch->conflicts = batch->conditional && batch->expected_offset != batch->entry.base_offset;
    if (!batch->conflicts && !is_needless_marker(part, batch)) {
        return STI_OK;
    }

    /* acks.c waits for last_offset, which now names the last record before this batch. */
    batch->entry.last_offset = batch->entry.base_offset - 1;
    batch->entry.base_offset = -1;
    return BROKER_UNWRITTEN;
}

int broker_conflict_error(const struct broker_batch *batch, struct sti_err *err)
{
    struct sti_produce_row *data = batch->data;
    bool by_header = (data->flags & STI_PRODUCE_CONDITIONAL) == 0;
    int64_t end = batch->entry.last_offset + 1;

    data->append_time_ms = -1;
    data->replicas = 0;
    data->replicas_synced = 0;
    data->log_end = end;
    data->refused_record = by_header ? 0 : -1;

    return sti_err_set(err, by_header ? STI_E_INVALID_ARGUMENT : STI_E_PRECONDITION,
                       "%.80s-%d: expected offset %lld" BROKER_CONFLICT_TEXT "%lld",
                       batch->part->topic, batch->part->index, (long long)batch->expected_offset,
                       (long long)end);
}
