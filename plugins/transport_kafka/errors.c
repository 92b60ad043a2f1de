/* errors.c -- the one table that translates statuses into Kafka error codes.
 *
 * A client retries only for the codes that it expects in that response, and gives up for all
 * others. So every transient status must become a code that is retriable in its context.
 */
#include "errors.h"

#include <stddef.h>

#include "streamit/status.h"

enum {
    PRODUCE = 1 << KFK_IN_PRODUCE,
    FETCH = 1 << KFK_IN_FETCH,
    LIST_OFFSETS = 1 << KFK_IN_LIST_OFFSETS,
    METADATA = 1 << KFK_IN_METADATA,
    TOPIC = 1 << KFK_IN_TOPIC,
    CLUSTER = 1 << KFK_IN_CLUSTER,
    GROUP = 1 << KFK_IN_GROUP,
    GROUP_ROW = 1 << KFK_IN_GROUP_ROW,
    PRODUCER_ID = 1 << KFK_IN_PRODUCER_ID,
    PARTITION = PRODUCE | FETCH | LIST_OFFSETS,
    COORDINATOR = GROUP | GROUP_ROW | PRODUCER_ID,
    ANY = (1 << KFK_CONTEXTS) - 1
};

/* The first row that matches applies. A status without one is transient. */
static const struct {
    int status;
    unsigned contexts;
    int16_t code;
} rows[] = {{STI_OK, ANY, KFK_NONE},
            {STI_E_IDEMPOTENT_REPLAY, ANY, KFK_NONE},
            {STI_E_UNKNOWN_TOPIC, ANY, KFK_UNKNOWN_TOPIC_OR_PARTITION},
            {STI_E_UNKNOWN_PARTITION, ANY, KFK_UNKNOWN_TOPIC_OR_PARTITION},
            {STI_E_NOT_LEADER, PARTITION, KFK_NOT_LEADER_OR_FOLLOWER},
            {STI_E_NOT_LEADER, GROUP | GROUP_ROW, KFK_NOT_COORDINATOR},
            {STI_E_OFFSET_OUT_OF_RANGE, ANY, KFK_OFFSET_OUT_OF_RANGE},
            {STI_E_CORRUPT_BATCH, ANY, KFK_CORRUPT_MESSAGE},
            {STI_E_MESSAGE_TOO_LARGE, GROUP | GROUP_ROW, KFK_INVALID_COMMIT_OFFSET_SIZE},
            {STI_E_MESSAGE_TOO_LARGE, ANY, KFK_MESSAGE_TOO_LARGE},
            {STI_E_NOT_ENOUGH_REPLICAS, PRODUCE, KFK_NOT_ENOUGH_REPLICAS},
            {STI_E_NOT_ENOUGH_REPLICAS, FETCH, KFK_REQUEST_TIMED_OUT},
            {STI_E_REPLICAS_LOST, PRODUCE, KFK_NOT_ENOUGH_REPLICAS_AFTER_APPEND},
            {STI_E_TIMED_OUT, PARTITION, KFK_REQUEST_TIMED_OUT},
            {STI_E_THROTTLED, TOPIC, KFK_THROTTLING_QUOTA_EXCEEDED},
            {STI_E_DISK_FULL, ANY & ~COORDINATOR, KFK_KAFKA_STORAGE_ERROR},
            {STI_E_IO, ANY & ~COORDINATOR, KFK_KAFKA_STORAGE_ERROR},
            {STI_E_POISONED, ANY & ~COORDINATOR, KFK_KAFKA_STORAGE_ERROR},
            {STI_E_DATA_LOSS, FETCH, KFK_CORRUPT_MESSAGE},
            {STI_E_DATA_LOSS, ANY & ~COORDINATOR, KFK_KAFKA_STORAGE_ERROR},
            {STI_E_OUT_OF_ORDER_SEQUENCE, ANY, KFK_OUT_OF_ORDER_SEQUENCE_NUMBER},
            {STI_E_FENCED, GROUP | GROUP_ROW, KFK_FENCED_INSTANCE_ID},
            {STI_E_FENCED, ANY, KFK_INVALID_PRODUCER_EPOCH},
            {STI_E_UNKNOWN_PRODUCER, ANY, KFK_UNKNOWN_PRODUCER_ID},
            {STI_E_COORDINATOR_MOVED, ANY, KFK_NOT_COORDINATOR},
            {STI_E_UNKNOWN_MEMBER, ANY, KFK_UNKNOWN_MEMBER_ID},
            {STI_E_REBALANCE_IN_PROGRESS, ANY, KFK_REBALANCE_IN_PROGRESS},
            {STI_E_STALE_EPOCH, GROUP | GROUP_ROW, KFK_ILLEGAL_GENERATION},
            {STI_E_STALE_EPOCH, PARTITION, KFK_FENCED_LEADER_EPOCH},
            {STI_E_UNKNOWN_EPOCH, PARTITION, KFK_UNKNOWN_LEADER_EPOCH},
            {STI_E_INVALID_ARGUMENT, PRODUCE, KFK_INVALID_RECORD},
            {STI_E_INVALID_ARGUMENT, METADATA, KFK_INVALID_TOPIC_EXCEPTION},
            {STI_E_INVALID_ARGUMENT, ANY, KFK_INVALID_REQUEST},
            {STI_E_ALREADY_EXISTS, TOPIC, KFK_TOPIC_ALREADY_EXISTS},
            {STI_E_ALREADY_EXISTS, CLUSTER, KFK_DUPLICATE_RESOURCE},
            {STI_E_NOT_FOUND, GROUP | GROUP_ROW, KFK_GROUP_ID_NOT_FOUND},
            {STI_E_NOT_FOUND, TOPIC, KFK_INVALID_CONFIG},
            {STI_E_NOT_FOUND, CLUSTER, KFK_RESOURCE_NOT_FOUND},
            {STI_E_RESOURCE_EXHAUSTED, PARTITION, KFK_KAFKA_STORAGE_ERROR},
            {STI_E_RESOURCE_EXHAUSTED, GROUP, KFK_GROUP_MAX_SIZE_REACHED},
            {STI_E_RESOURCE_EXHAUSTED, GROUP_ROW, KFK_INVALID_COMMIT_OFFSET_SIZE},
            {STI_E_RESOURCE_EXHAUSTED, METADATA | TOPIC | CLUSTER, KFK_POLICY_VIOLATION},
            {STI_E_UNSUPPORTED, PRODUCE, KFK_UNSUPPORTED_FOR_MESSAGE_FORMAT},
            {STI_E_UNSUPPORTED, TOPIC, KFK_INVALID_CONFIG},
            {STI_E_UNSUPPORTED, ANY, KFK_UNSUPPORTED_VERSION},
            {STI_E_UNAUTHENTICATED, ANY, KFK_SASL_AUTHENTICATION_FAILED},
            {STI_E_PERMISSION_DENIED, GROUP, KFK_GROUP_AUTHORIZATION_FAILED},
            {STI_E_PERMISSION_DENIED, CLUSTER | PRODUCER_ID, KFK_CLUSTER_AUTHORIZATION_FAILED},
            {STI_E_PERMISSION_DENIED, ANY, KFK_TOPIC_AUTHORIZATION_FAILED},
            {STI_E_NOT_CONTROLLER, TOPIC | CLUSTER, KFK_NOT_CONTROLLER},
            {STI_E_INVALID_TIMESTAMP, ANY, KFK_INVALID_TIMESTAMP},
            {STI_E_CONFIG, ANY, KFK_INVALID_CONFIG},
            {STI_E_PRECONDITION, GROUP | GROUP_ROW, KFK_NON_EMPTY_GROUP},
            {STI_E_PRECONDITION, FETCH, KFK_POLICY_VIOLATION},
            {STI_E_PRECONDITION, TOPIC | CLUSTER, KFK_INVALID_REQUEST},
            {STI_E_INTERNAL, ANY, KFK_UNKNOWN_SERVER_ERROR}};

static const int16_t transient[KFK_CONTEXTS] = {[KFK_IN_PRODUCE] = KFK_NOT_LEADER_OR_FOLLOWER,
                                                [KFK_IN_FETCH] = KFK_NOT_LEADER_OR_FOLLOWER,
                                                [KFK_IN_LIST_OFFSETS] = KFK_OFFSET_NOT_AVAILABLE,
                                                [KFK_IN_METADATA] = KFK_LEADER_NOT_AVAILABLE,
                                                [KFK_IN_TOPIC] = KFK_REQUEST_TIMED_OUT,
                                                [KFK_IN_CLUSTER] = KFK_REQUEST_TIMED_OUT,
                                                [KFK_IN_GROUP] = KFK_COORDINATOR_NOT_AVAILABLE,
                                                [KFK_IN_GROUP_ROW] = KFK_COORDINATOR_NOT_AVAILABLE,
                                                [KFK_IN_PRODUCER_ID] =
                                                    KFK_COORDINATOR_LOAD_IN_PROGRESS};

int16_t kfk_error(int status, enum kfk_context context)
{
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        if (rows[i].status == status && (rows[i].contexts & 1u << context) != 0) {
            return rows[i].code;
        }
    }
    return transient[context];
}
