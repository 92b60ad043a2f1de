/* write_quota.c -- counts the records that a coordinator writes for a client as produced bytes. */
#include "broker/limits/limits.h"

static bool has_quota(const struct broker *broker, const struct sti_request *request)
{
    return request != &broker_internal_request &&
           quota_active(&broker->limits->quota, QUOTA_PRODUCE_BYTES);
}

int broker_write_quota_check(struct broker *broker, const struct sti_request *request,
                             uint32_t *retry_after_ms, struct sti_err *err)
{
    struct quota_refusal refusal;
    if (!has_quota(broker, request) ||
        quota_take(&broker->limits->quota, request, QUOTA_PRODUCE_BYTES, 0,
                   sti_now_us(broker->host), &refusal)) {
        return broker_reserve_check(broker, request, retry_after_ms, err);
    }

    *retry_after_ms = refusal.retry_after_ms;
    return broker_quota_refused(request, &refusal, err);
}

void broker_write_quota_charge(struct broker *broker, const struct sti_request *request,
                               size_t bytes)
{
    broker_reserve_charge(broker, request, bytes);
    if (has_quota(broker, request)) {
        quota_charge(&broker->limits->quota, request, QUOTA_PRODUCE_BYTES, bytes,
                     sti_now_us(broker->host));
    }
}

bool broker_is_overdrawn(struct broker *broker, const struct sti_request *request,
                         struct quota_refusal *refusal)
{
    return has_quota(broker, request) &&
           quota_is_overdrawn(&broker->limits->quota, request, QUOTA_PRODUCE_BYTES,
                              sti_now_us(broker->host), refusal);
}

int broker_overdraft_check(struct broker *broker, const struct sti_request *request,
                           uint32_t *retry_after_ms, struct sti_err *err)
{
    struct quota_refusal refusal;
    if (!broker_is_overdrawn(broker, request, &refusal)) {
        return broker_reserve_check(broker, request, retry_after_ms, err);
    }

    *retry_after_ms = refusal.retry_after_ms - QUOTA_GRACE_MS;
    return broker_quota_refused(request, &refusal, err);
}
