/* fetch_checks.c -- the checks of a fetch request as a whole, before any partition is read. */
#include <stdlib.h>

#include "broker/requests/fetch.h"

enum { FEW_SLOTS = 32 /* the check of a small request does not allocate */ };

int broker_fetch_check_unique(const struct broker_fetch *f, struct sti_err *err)
{
    const struct broker_partition *few[FEW_SLOTS] = {NULL}, **seen = few;
    size_t size = FEW_SLOTS;
    int rc = STI_OK;

    while (size < 2 * (size_t)f->partition_count) {
        size *= 2;
    }

    if (size > FEW_SLOTS) {
        seen = (const struct broker_partition **)calloc(size, sizeof(*seen));
    }
    if (seen == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "fetch: out of memory");
    }

    for (uint32_t i = 0; i < f->partition_count && rc == STI_OK; i++) {
        const struct broker_partition *part = f->partitions[i]->part;
        size_t at = (size_t)(((uint64_t)(uintptr_t)part * UINT64_C(0x9e3779b97f4a7c15)) >> 32);
        while (seen[at & (size - 1)] != NULL && seen[at & (size - 1)] != part) {
            at++;
        }

        if (part != NULL && seen[at & (size - 1)] == part) {
            rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "fetch: %s-%d is listed twice",
                             part->topic, part->index);
        }
        seen[at & (size - 1)] = part; /* a failed partition stores NULL in a free slot */
    }

    if (seen != few) {
        free((void *)seen);
    }
    return rc;
}

void broker_fetch_throttle(struct broker *broker, struct sti_fetch *call,
                           const struct sti_err *reason, uint32_t retry_after_ms)
{
    if (call->watch != NULL) {
        broker_watch_list_all(call->watch, call);
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_fetch_row *row = call->rows[i];
        fetch_result_clear(row);
        row->status = sti_err_set(&row->err, STI_E_THROTTLED, "%.80s-%d: %s", row->topic,
                                  row->partition, reason->msg);
        row->err.traits |= reason->traits & STI_TRAIT_OVER_QUOTA;
        row->retry_after_ms = retry_after_ms;
        broker_metrics_failed(broker, BROKER_CALL_FETCH, row->status);
    }
    call->done(call);
}

int broker_fetch_enter(struct broker *broker, const struct sti_fetch *call, uint64_t now_us,
                       struct broker_reservation *reservation, uint32_t *retry_after_ms,
                       struct sti_err *err)
{
    struct quota_refusal refusal;
    uint32_t count = call->watch != NULL ? broker_watch_count(call->watch) : call->row_count;
    if (count == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "fetch: no partitions");
    }

    bool nested = (call->flags & BROKER_FETCH_NESTED) != 0;
    int rc = nested ? broker_node_check_serving(broker, err)
                    : broker_request_enter(broker, call->request, now_us, retry_after_ms, err);
    if (rc == STI_OK && !nested && quota_active(&broker->limits->quota, QUOTA_FETCH_BYTES) &&
        !quota_take(&broker->limits->quota, call->request, QUOTA_FETCH_BYTES, 0, now_us,
                    &refusal)) {
        *retry_after_ms = refusal.retry_after_ms;
        rc = broker_quota_refused(call->request, &refusal, err);
    }

    if (rc == STI_OK) {
        *retry_after_ms = BROKER_RETRY_AFTER_MS;
        rc = broker_budget_enter(&broker->limits->fetch_budget, call->request, count, reservation,
                                 err);
    }

    return rc;
}
