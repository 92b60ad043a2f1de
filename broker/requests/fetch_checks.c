/* fetch_checks.c -- the checks of a fetch request as a whole, before any partition is read. */
#include <stdlib.h>

#include "broker/requests/fetch.h"

enum { FEW_SLOTS = 32 /* the check of a small request does not allocate */ };

int broker_fetch_check_unique(const struct broker_fetch *f, struct sti_err *err)
{
    const struct broker_partition *few[FEW_SLOTS] = {NULL};
    const struct broker_partition **seen = few;
    size_t size = FEW_SLOTS;
    int rc = STI_OK;

    /* `seen` is a hash set with linear probing. It stays half empty, so every search ends. */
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

        /* Addresses are compared, because one entry may have the name and another the topic ID. */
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
        struct sti_fetch_row *out = call->rows[i];
        fetch_result_clear(out);
        out->status = sti_err_set(&out->err, STI_E_THROTTLED, "%s", reason->msg);
        if (out->topic != NULL && out->topic[0] != '\0') { /* the gateway passes only the id */
            (void)sti_err_wrap(&out->err, out->status, "%.80s-%d", out->topic, out->partition);
        }
        out->err.traits |= reason->traits & STI_TRAIT_OVER_QUOTA;
        out->retry_after_ms = retry_after_ms;
        broker_metrics_failed(broker, BROKER_CALL_FETCH, out->status);
    }
    call->done(call);
}

/* Run the checks of every request, and that of the fetch quota. */
static int check_quotas(struct broker *broker, const struct sti_request *request, uint64_t now_us,
                        uint32_t *retry_after_ms, struct sti_err *err)
{
    int rc = broker_request_enter(broker, request, now_us, retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The size is not known yet, so nothing is taken here. The response is charged. */
    struct quota *quota = &broker->limits->quota;
    struct quota_refusal refusal;
    if (quota_active(quota, QUOTA_FETCH_BYTES) &&
        !quota_take(quota, request, QUOTA_FETCH_BYTES, 0, now_us, &refusal)) {
        *retry_after_ms = refusal.retry_after_ms;
        return broker_quota_refused(request, &refusal, err);
    }
    return STI_OK;
}

int broker_fetch_enter(struct broker *broker, const struct sti_fetch *call, uint64_t now_us,
                       struct broker_reservation *reservation, uint32_t *retry_after_ms,
                       struct sti_err *err)
{
    uint32_t count = call->watch != NULL ? broker_watch_count(call->watch) : call->row_count;
    if (count == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "fetch: no partitions");
    }

    /* The request around a nested fetch has passed the quotas already. */
    int rc;
    if ((call->flags & BROKER_FETCH_NESTED) != 0) {
        rc = broker_node_check_serving(broker, err);
    } else {
        rc = check_quotas(broker, call->request, now_us, retry_after_ms, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    *retry_after_ms = BROKER_RETRY_AFTER_MS;
    return broker_budget_enter(&broker->limits->fetch_budget, call->request, count, reservation,
                               err);
}
