/* producer_failover.c -- see producer_failover.h. */
#include "producer_failover.h"

#include <string.h>

#include "lib/base/hash.h"

enum {
    GAPS_EXPECTED = 4,      /* an idempotent producer has at most five requests in flight */
    RETRY_MAX_US = 5000000, /* a later refusal is no retry; the default pause is at most 1 s */
    MIGRATION_US = 1000000  /* a client that knows the leader has moved there by then */
};

void kafka_failover_identify(struct kafka_session *session)
{
    struct kafka_failover *failover = &session->failover;

    /* Some bindings give names of their own. */
    failover->is_librdkafka = strstr(session->software, "rdkafka") != NULL ||
                              strstr(session->software, "confluent-kafka") != NULL;

    /* librdkafka stops waiting for a batch that the former leader has refused, before it queues the
     * batch again. In between, its thread for the new leader can send the next one. */
    if (failover->is_librdkafka) {
        atomic_store(&failover->gaps_expected, GAPS_EXPECTED);
    }
}

/* A node can become the leader between two batches that are in flight. It refuses the first, and
 * then finds a gap before the second. For librdkafka, that error is fatal or starts a new epoch. So
 * the batches behind a refusal are refused in the same way, and the client repeats them in order. A
 * real gap is reported after a few retries. */
static int16_t hide_expected_gap(struct kafka_failover *failover, int16_t code)
{
    if (code == KAFKA_NOT_LEADER_OR_FOLLOWER) {
        atomic_store(&failover->gaps_expected, GAPS_EXPECTED);
    }
    if (code != KAFKA_OUT_OF_ORDER_SEQUENCE_NUMBER || atomic_load(&failover->gaps_expected) <= 0) {
        return code;
    }

    (void)atomic_fetch_sub(&failover->gaps_expected, 1);
    return KAFKA_NOT_LEADER_OR_FOLLOWER;
}

/* Follow the first partition that the client sends to the wrong node, until its retries end.
 * Concurrent requests can at worst make this start again. */
static void watch_retries(struct kafka_request *request, const struct sti_produce_row *row)
{
    struct kafka_failover *failover = &request->session->failover;
    uint64_t now_us = sti_now_us(request->listener->host);

    /* A request has either the name or the ID of the topic. */
    uint64_t partition = hash64_text(HASH64_INIT, row->topic != NULL ? row->topic : "");
    partition = hash64_bytes(partition, row->topic_id, sizeof row->topic_id);
    partition = hash64_step(partition, (uint32_t)row->partition);

    if (now_us > atomic_load(&failover->refused_us) + RETRY_MAX_US) {
        atomic_store(&failover->partition, partition);
        atomic_store(&failover->informed_us, 0);
    }
    if (atomic_load(&failover->partition) == partition) {
        atomic_store(&failover->refused_us, now_us);
    }
}

int16_t kafka_failover_refused(struct kafka_request *request, const struct sti_produce_row *row,
                               int16_t code)
{
    struct kafka_failover *failover = &request->session->failover;

    if (failover->is_librdkafka && row->status == STI_E_NOT_LEADER && row->leader_hint >= 0) {
        watch_retries(request, row);
    }
    return hide_expected_gap(failover, code);
}

/* When a leader changes and at once changes back, librdkafka can end up at a follower, and stays
 * there as long as the metadata names the same leader (librdkafka#3399). Such a client still sends
 * batches here after this node has told it the leader. One response without leaders makes it forget
 * its routes, and the next one sends all its partitions to the right nodes. */
bool kafka_failover_hides_leaders(struct kafka_request *request)
{
    struct kafka_failover *failover = &request->session->failover;
    uint64_t now_us = sti_now_us(request->listener->host);
    uint64_t refused_us = atomic_load(&failover->refused_us);
    uint64_t informed_us = atomic_load(&failover->informed_us);

    if (refused_us == 0 || now_us > refused_us + RETRY_MAX_US) {
        return false;
    }
    if (informed_us == 0) {
        atomic_store(&failover->informed_us, now_us);
        return false;
    }
    if (refused_us < informed_us + MIGRATION_US) {
        return false;
    }

    atomic_store(&failover->refused_us, 0);
    kafka_warn(request, "producer_at_follower",
               "a producer keeps sending to this follower although it knows the leader: it gets "
               "one response without leaders, so that it starts again");
    return true;
}
