/* subscribe.c -- gives each subscription a position in each of its partitions.
 *
 * Once a second, a subscription is compared with the rules and the cluster state. That finds a
 * revoked right, new partitions, and a topic that was deleted or created. read.c moves the positions.
 */
#include "broker/clients/clients.h"
#include "broker/gateway/internal.h"
#include "broker/topics/topics.h"
#include "lib/base/units.h"
#include "lib/base/xalloc.h"

enum {
    SUBSCRIPTIONS_MAX = 256, /* of one client */
    FOLLOW_FLAGS = STI_FOLLOW_EXACT | STI_FOLLOW_IN_TURN | STI_FOLLOW_SHARED |
                   STI_FOLLOW_QUOTA_SLOWS | STI_FOLLOW_COUNT_RECORDS
};

static uint64_t subscription_cost(const struct gateway_subscription *subscription)
{
    size_t pattern_size = subscription->pattern != NULL ? sizeof *subscription->pattern : 0;
    return sizeof *subscription + pattern_size +
           (size_t)subscription->place_count * sizeof *subscription->places +
           MAX(strlen(subscription->topic), STI_TOPIC_NAME_MAX);
}

int gateway_charge(struct sti_gateway_client *client, uint64_t bytes, struct sti_err *err)
{
    enum pool_verdict verdict = pool_take(client->account, bytes);
    return verdict == POOL_OK
               ? STI_OK
               : pool_refusal(client->account, verdict, STI_E_RESOURCE_EXHAUSTED, err);
}

struct gateway_position *gateway_position_new(struct sti_gateway_client *client,
                                              struct gateway_subscription *subscription,
                                              const char *topic, const uint8_t topic_id[16],
                                              int32_t partition, int64_t from, struct sti_err *err)
{
    if (gateway_charge(client, sizeof(struct gateway_position), err) != STI_OK) {
        return NULL;
    }

    /* If the log starts later than 0, the first read reports where. */
    struct gateway_position *position = xmalloc(sizeof *position);
    *position = (struct gateway_position){.client = client,
                                          .subscription = subscription,
                                          .topic = topic,
                                          .topic_id = topic_id,
                                          .partition = partition,
                                          .last_epoch = -1,
                                          .offset = from == STI_FROM_START ? 0 : from,
                                          .is_chosen = from > 0,
                                          .must_read = true};
    list_push_back(&client->positions, &position->node);
    gateway_tail_join(position);
    subscription->position_count++;
    subscription->unknown_count += from == STI_FROM_END;
    return position;
}

void gateway_position_found(struct gateway_position *position)
{
    if (--position->subscription->unknown_count == 0) {
        gateway_wake(position->client); /* for `subscribed` */
    }
}

void gateway_position_free(struct gateway_position *position)
{
    position->subscription->only = NULL;
    position->subscription->position_count--;
    position->subscription->unknown_count -=
        position->offset == STI_FROM_END || gateway_is_searching(position);

    gateway_read_abandon(position);
    gateway_tail_leave(position);
    list_remove(&position->node);
    pool_give(position->client->account, sizeof *position);
    free(position);
}

static void positions_free(struct sti_gateway_client *client,
                           struct gateway_subscription *subscription)
{
    LIST_FOR_EACH_SAFE (position, &client->positions, struct gateway_position, node) {
        if (position->subscription == subscription) {
            gateway_position_free(position);
        }
    }
}

struct gateway_subscription *gateway_subscription_find(struct sti_gateway_client *client,
                                                       uint64_t tag)
{
    LIST_FOR_EACH (subscription, &client->subscriptions, struct gateway_subscription, node) {
        if (subscription->tag == tag && !subscription->is_removed) {
            return subscription;
        }
    }
    return NULL;
}

/* Free the removed subscriptions, or all if the client has gone. No callback may be running. */
static void subscriptions_sweep(struct sti_gateway_client *client)
{
    LIST_FOR_EACH_SAFE (subscription, &client->subscriptions, struct gateway_subscription, node) {
        if (!subscription->is_removed && !client->is_closed && client->end.code == STI_OK) {
            continue;
        }

        if (gateway_group_is_busy(subscription->member)) {
            continue;
        }

        gateway_group_free(subscription->member);
        gateway_syncs_end(client, subscription, NULL);
        positions_free(client, subscription);
        if (subscription->is_admitted) {
            pool_give(client->account, subscription_cost(subscription));
        }
        gateway_pattern_free(client, subscription->pattern);
        list_remove(&subscription->node);
        free(subscription->places);
        free(subscription);
    }
}

static int subscription_check(const struct sti_gateway_client *client,
                              const struct sti_gateway_subscription *from, uint64_t tag,
                              struct sti_err *err)
{
    if (from->struct_size < sizeof *from || from->topic == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a subscription needs struct_size and a topic");
    }
    if (from->partition < STI_PARTITION_ALL || from->from < STI_FROM_START ||
        from->flags > (STI_SUBSCRIBE_AWAIT_TOPIC | STI_SUBSCRIBE_PATTERN)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a subscription has a negative partition or offset, or an unknown flag");
    }

    uint32_t count = 0;
    LIST_FOR_EACH (other, &client->subscriptions, struct gateway_subscription, node) {
        if (!other->is_removed && other->tag == tag) {
            return sti_err_set(err, STI_E_ALREADY_EXISTS, "another subscription has this tag");
        }
        count += !other->is_removed && (!other->is_followed || client->scope == NULL);
    }
    if (count >= SUBSCRIPTIONS_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "a client may have at most %d subscriptions", SUBSCRIPTIONS_MAX);
    }

    if ((from->flags & STI_SUBSCRIBE_PATTERN) == 0) {
        return broker_topic_name_check(from->topic, err);
    }
    if (from->partition != STI_PARTITION_ALL || from->from >= 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a subscription by pattern cannot name a partition or an offset");
    }
    return STI_OK;
}

int gateway_subscribe(struct sti_gateway_client *client,
                      const struct sti_gateway_subscription *from, uint64_t tag,
                      struct sti_err *err)
{
    int rc = gateway_check_alive(client, err);
    if (rc == STI_OK) {
        rc = subscription_check(client, from, tag, err);
    }

    struct gateway_pattern *pattern = NULL;
    if (rc == STI_OK && (from->flags & STI_SUBSCRIBE_PATTERN) != 0) {
        rc = gateway_pattern_new(from->topic, &pattern, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    size_t topic_size = strlen(from->topic) + 1;
    struct gateway_subscription *subscription = xmalloc(sizeof *subscription + topic_size);
    *subscription = (struct gateway_subscription){
        .tag = tag,
        .created_us = sti_now_us(client->broker->host),
        .from = from->from,
        .since_ms = -1,
        .partition = from->partition,
        .pattern = pattern,
        .awaits_topic = (from->flags & STI_SUBSCRIBE_AWAIT_TOPIC) != 0};
    memcpy(subscription->topic, from->topic, topic_size);

    list_push_back(&client->subscriptions, &subscription->node);
    sti_usage_add(client->usage, STI_USAGE_REQUESTS, 1);
    gateway_wake(client);
    return STI_OK;
}

static bool places_are_valid(const struct sti_gateway_start *start)
{
    if (start->places == NULL) {
        return start->place_count == 0;
    }

    for (int32_t i = 0; i < start->place_count; i++) {
        if (start->places[i].offset < 0 || start->places[i].leader_epoch < -1) {
            return false;
        }
    }
    return start->partition == STI_PARTITION_ALL && start->first_partition >= 0 &&
           start->first_partition < start->place_count;
}

/* @param since_ms  out: its time, or -1 */
static int start_check(const struct sti_gateway_client *client,
                       const struct sti_gateway_start *start, int64_t *since_ms,
                       struct sti_err *err)
{
    *since_ms = -1;
    if (start->struct_size < sizeof *start || start->leader_epoch < -1 ||
        (start->flags & ~(uint32_t)FOLLOW_FLAGS) != 0 || !places_are_valid(start)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "a start needs struct_size, an epoch or -1, known flags, and valid places");
    }

    int way_count = (start->last != 0) + (start->since != NULL);
    bool is_from_end = start->offset == STI_FROM_END && start->places == NULL;
    if (start->last < 0 || way_count > (is_from_end ? 1 : 0)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "only a start from the end can go back, by `last` or by `since`");
    }

    int64_t now_ms = sti_now_ms(client->broker->host);
    if (start->since != NULL && !units_time(start->since, now_ms, since_ms)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "\"%.60s\" is not a time such as 2026-12-18T10:00:00Z, @1797588000000 or -15m",
            start->since);
    }
    return STI_OK;
}

int gateway_follow(struct sti_gateway_client *client, const struct sti_gateway_start *start,
                   uint64_t tag, struct sti_err *err)
{
    int64_t since_ms;
    int rc = start_check(client, start, &since_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    int64_t offset = start->places != NULL ? 0 : start->offset;
    const struct sti_gateway_subscription from = {.struct_size = sizeof from,
                                                  .partition = start->partition,
                                                  .topic = start->topic,
                                                  .from = offset};
    rc = gateway_subscribe(client, &from, tag, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct gateway_subscription *subscription =
        LIST_OBJECT(list_last(&client->subscriptions), struct gateway_subscription, node);
    subscription->is_followed = true;
    subscription->flags = start->flags;
    subscription->from_epoch = offset >= 0 && start->partition >= 0 ? start->leader_epoch : -1;
    subscription->last = since_ms >= 0 ? INT64_MAX : start->last;
    subscription->since_ms = since_ms;
    memcpy(subscription->topic_id, start->topic_id, sizeof subscription->topic_id);

    if (start->places != NULL) {
        size_t size = (size_t)start->place_count * sizeof *start->places;
        subscription->places = memcpy(xmalloc(size), start->places, size);
        subscription->place_count = start->place_count;
        subscription->first_partition = start->first_partition;
    }
    return STI_OK;
}

void gateway_unsubscribe(struct sti_gateway_client *client, uint64_t tag)
{
    LIST_FOR_EACH (subscription, &client->subscriptions, struct gateway_subscription, node) {
        subscription->is_removed = subscription->is_removed || subscription->tag == tag;
    }

    if (!client->is_polling) {
        subscriptions_sweep(client);
    }
    gateway_wake(client);
}

void gateway_subscription_fail(struct sti_gateway_client *client,
                               struct gateway_subscription *subscription, const struct sti_err *err)
{
    subscription->is_removed = true;
    broker_client_usage_refused(client->broker, client->usage, "Subscribe",
                                sti_status_name(err->code));
    gateway_syncs_end(client, subscription, err);
    if (client->callbacks.unsubscribed != NULL) {
        client->callbacks.unsubscribed(client->user, subscription->tag, err->code, err);
    }
}

/* Add a position for each partition that the subscription lacks. */
static int positions_add(struct sti_gateway_client *client,
                         struct gateway_subscription *subscription,
                         const struct catalog_topic *topic, struct sti_err *err)
{
    bool wants_all = subscription->partition == STI_PARTITION_ALL;

    int32_t highest = MAX(subscription->partition, subscription->place_count - 1);
    if (highest >= topic->partition_count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %.200s has no partition %d",
                           topic->name, highest);
    }

    memcpy(subscription->topic_id, topic->id, sizeof topic->id);
    while (subscription->position_count < (wants_all ? topic->partition_count : 1)) {
        int32_t partition = wants_all ? subscription->position_count : subscription->partition;
        struct sti_gateway_place place = {subscription->from, subscription->from_epoch, 0};
        if (partition < subscription->place_count) {
            partition = (subscription->first_partition + partition) % subscription->place_count;
            place = subscription->places[partition];
        }

        struct gateway_position *position =
            gateway_position_new(client, subscription, subscription->topic, subscription->topic_id,
                                 partition, place.offset, err);
        if (position == NULL) {
            return err->code;
        }

        if (subscription->is_followed) {
            subscription->only = wants_all ? NULL : position;
            position->last_epoch = place.leader_epoch;
            position->is_chosen =
                position->is_chosen && (subscription->flags & STI_FOLLOW_EXACT) != 0;
        }
    }
    return STI_OK;
}

static int subscription_authorize(struct sti_gateway_client *client,
                                  struct gateway_subscription *subscription, struct sti_err *err)
{
    bool has_name = subscription->pattern == NULL; /* pattern.c checks the rights of the others */
    if (subscription->is_admitted) {
        return has_name ? gateway_authorize(client, STI_OP_READ, subscription->topic, err) : STI_OK;
    }

    int rc = has_name ? gateway_scope_check(client, STI_OP_READ, subscription->topic, err) : STI_OK;
    if (rc == STI_OK && has_name) {
        rc = broker_authorize(client->broker, &client->request, STI_OP_READ, subscription->topic,
                              err);
    }
    if (rc == STI_OK) {
        rc = gateway_charge(client, subscription_cost(subscription), err);
    }
    subscription->is_admitted = rc == STI_OK;
    return rc;
}

/* Make a subscription match the rules and the cluster state. */
static int subscription_refresh(struct sti_gateway_client *client,
                                struct gateway_subscription *subscription, struct sti_err *err)
{
    int rc = broker_node_check_serving(client->broker, err);
    if (rc == STI_OK) {
        rc = subscription_authorize(client, subscription, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (subscription->pattern != NULL) {
        return gateway_pattern_refresh(client, subscription, err);
    }

    const struct catalog_image *image = catalog_get(client->broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, subscription->topic);
    bool was_deleted =
        (subscription->position_count > 0 || subscription->is_followed) &&
        (topic == NULL || memcmp(topic->id, subscription->topic_id, sizeof topic->id) != 0);
    if (was_deleted) {
        positions_free(client, subscription);
    }

    if ((was_deleted || topic == NULL) && !subscription->awaits_topic) {
        rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.200s %s", subscription->topic,
                         was_deleted ? "was deleted" : "does not exist");
    } else if (topic != NULL) {
        rc = positions_add(client, subscription, topic, err);
    }
    catalog_unref(image);

    /* Whatever appears later has only new records. */
    if (rc == STI_OK) {
        subscription->from = STI_FROM_START;
    }
    return rc;
}

static void subscription_poll(struct sti_gateway_client *client,
                              struct gateway_subscription *subscription)
{
    struct sti_err err;

    int rc = subscription_refresh(client, subscription, &err);
    if (rc == STI_OK) {
        gateway_syncs_note_refresh(client, subscription);

        bool confirms = !subscription->is_confirmed && subscription->unknown_count == 0;
        subscription->is_confirmed = subscription->is_confirmed || confirms;
        if (confirms && client->callbacks.subscribed != NULL) {
            client->callbacks.subscribed(client->user, subscription->tag);
        }
        return;
    }

    bool retries = forward_may_retry(rc);
    if (rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_UNKNOWN_PARTITION) {
        retries = client->broker->clustered && broker_id_is_zero(subscription->topic_id) &&
                  !gateway_is_due(client, subscription->created_us + GATEWAY_METADATA_LAG_US);
    }
    if (!retries) {
        gateway_subscription_fail(client, subscription, &err);
    }
}

void gateway_subscriptions_poll(struct sti_gateway_client *client, bool checks)
{
    subscriptions_sweep(client);
    if (client->account == NULL) {
        return;
    }

    /* A callback may append subscriptions. They wait for the next poll, so that this one ends. */
    const struct list_node *last = list_last(&client->subscriptions);
    LIST_FOR_EACH (subscription, &client->subscriptions, struct gateway_subscription, node) {
        bool is_searching = subscription->pattern != NULL && subscription->pattern->is_searching;
        bool is_due = checks || is_searching || !subscription->is_confirmed ||
                      gateway_syncs_need_refresh(subscription);
        if (!subscription->is_removed && is_due) {
            subscription_poll(client, subscription);
        }
        if (subscription->member != NULL) {
            gateway_group_poll(client, subscription, checks);
        }
        if (&subscription->node == last) {
            break;
        }
    }

    /* The tail may have failed, or the log may have become shorter. */
    if (checks) {
        LIST_FOR_EACH (position, &client->positions, struct gateway_position, node) {
            position->must_read =
                position->must_read ||
                !gateway_tail_is_at(position->tail, position->offset, client->now_us);
        }
    }
    gateway_reads_poll(client);

    LIST_FOR_EACH (subscription, &client->subscriptions, struct gateway_subscription, node) {
        gateway_syncs_poll(client, subscription);
    }
}
