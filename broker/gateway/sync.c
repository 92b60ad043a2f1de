/* sync.c -- tells a client when a subscription has delivered all that was committed before a call.
 *
 * The syncs of a subscription have numbers that count up. While one waits, each position asks its
 * leader for the end, and notes the highest number at the time of the question. When the position
 * reaches that end, it has served all syncs up to that number. So an answer never counts for a sync
 * that is newer than its question, and syncs that wait together share one. A new leader gives no
 * end until it knows the high watermark of the old one (list_offsets.c).
 */
#include "broker/cluster/cluster.h"
#include "broker/gateway/internal.h"
#include "lib/base/xalloc.h"

enum { SYNCS_MAX = 4096 }; /* of one subscription */

struct sync {
    struct list_node node;
    uint64_t number, tag, deadline_us;
};

int gateway_sync(struct sti_gateway_client *client, uint64_t tag, uint64_t sync_tag,
                 struct sti_err *err)
{
    struct gateway_subscription *subscription = gateway_subscription_find(client, tag);

    int rc = gateway_check_alive(client, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (subscription == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no subscription has this tag");
    }
    if (subscription->member != NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "the subscription of a group has no sync");
    }

    struct gateway_syncs *syncs = &subscription->syncs;
    if (syncs->count == SYNCS_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "at most %d syncs of a subscription may wait", SYNCS_MAX);
    }

    struct sync *sync = xmalloc(sizeof *sync);
    *sync = (struct sync){.number = ++syncs->newest,
                          .tag = sync_tag,
                          .deadline_us = sti_now_us(client->broker->host) + client->timeout_us};
    list_push_back(&syncs->waiting, &sync->node);
    syncs->count++;
    if (subscription->pattern != NULL) {
        subscription->pattern->check_us = 0; /* look for new partitions now */
    }
    gateway_wake(client);
    return STI_OK;
}

/* NULL if the subscription has a pattern, or no such partition. */
static const struct gateway_position *position_find(struct sti_gateway_client *client, uint64_t tag,
                                                    int32_t partition)
{
    const struct gateway_subscription *subscription = gateway_subscription_find(client, tag);
    if (subscription == NULL || subscription->pattern != NULL) {
        return NULL;
    }

    LIST_FOR_EACH (position, &client->positions, struct gateway_position, node) {
        if (position->subscription == subscription && position->partition == partition) {
            return position;
        }
    }
    return NULL;
}

int64_t gateway_position(struct sti_gateway_client *client, uint64_t tag, int32_t partition)
{
    const struct gateway_position *position = position_find(client, tag, partition);
    return position == NULL || gateway_is_searching(position) ? -1 : MAX(position->offset, -1);
}

/* True if the catalog remembers a deleted topic of this name that a plugin had claimed. */
static bool has_lost_predecessor(struct broker *broker, const char *name)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    bool found = false;

    for (uint32_t i = 0; !found && image->deleted != NULL && i < image->deleted->count; i++) {
        const struct catalog_topic *old = image->deleted->slots[i].topic;
        found = strcmp(old->name, name) == 0 && catalog_setting(old, CATALOG_CLAIM, NULL) != NULL;
    }
    catalog_unref(image);
    return found;
}

int64_t gateway_skipped_to(struct sti_gateway_client *client, uint64_t tag, int32_t partition)
{
    const struct gateway_position *position = position_find(client, tag, partition);
    if (position == NULL) {
        return 0;
    }

    /* State that was deleted with its topic has no offset in this one, but 0 would deny the loss. */
    return MAX(position->skipped_to, has_lost_predecessor(client->broker, position->topic) ? 1 : 0);
}

/* ---- positions ------------------------------------------------------------------------------ */

/* The number of the newest sync that a position has served. */
static uint64_t served_by(struct gateway_position *position)
{
    struct gateway_sync_target *target = &position->target;

    if (target->number > target->served && position->offset >= target->end && !target->is_ahead &&
        !gateway_is_searching(position)) {
        target->served = target->number;
    }
    return target->served;
}

bool gateway_sync_needs_end(struct gateway_position *position)
{
    const struct gateway_syncs *syncs = &position->subscription->syncs;
    if (syncs->count == 0) {
        return false;
    }

    /* A target is reached before the next one is set, or a busy partition would serve no sync. */
    uint64_t served = served_by(position);
    return served < syncs->newest && position->target.number <= served;
}

void gateway_sync_note_result(struct gateway_position *position, const struct forward *forward,
                              int status)
{
    struct gateway_sync_target *target = &position->target;
    int64_t end = forward->result.end;

    target->status = status;
    if (status != STI_OK || end < 0) {
        return;
    }

    if (forward_finds(forward)) {
        target->number = target->asked;
        target->end = end;
        target->is_ahead = position->offset > end;
        return;
    }

    /* After an unclean election, the log may never reach the target. So ask again. */
    target->is_ahead = false;
    if (end < target->end) {
        target->number = target->served;
    }
}

/* ---- results -------------------------------------------------------------------------------- */

/* True if the last search of a pattern has begun before a change of the cluster state. */
static bool may_lack_topics(struct broker *broker, const struct gateway_pattern *pattern)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    bool is_old = pattern->known_index != image->index;

    catalog_unref(image);
    return is_old;
}

void gateway_syncs_note_refresh(struct sti_gateway_client *client,
                                struct gateway_subscription *subscription)
{
    struct gateway_syncs *syncs = &subscription->syncs;
    if (!gateway_syncs_need_refresh(subscription) ||
        (subscription->pattern != NULL && may_lack_topics(client->broker, subscription->pattern))) {
        return;
    }

    /* The creation of a topic or partition is answered when all nodes know it, except those that
     * are cut off or stalled (cluster/barrier.c). */
    bool may_lack_partitions =
        subscription->partition == STI_PARTITION_ALL || subscription->position_count == 0;
    if (!may_lack_partitions || broker_check_metadata_current(client->broker, NULL) == STI_OK) {
        syncs->refreshed = syncs->newest;
    }
}

static struct sync *oldest_of(const struct gateway_syncs *syncs)
{
    return LIST_OBJECT(list_first(&syncs->waiting), struct sync, node);
}

/* Remove the oldest sync, and report it unless `err` is NULL. */
static void oldest_end(struct sti_gateway_client *client, struct gateway_subscription *subscription,
                       const struct sti_err *err)
{
    struct sync *sync = oldest_of(&subscription->syncs);
    uint64_t tag = sync->tag;

    list_remove(&sync->node);
    subscription->syncs.count--;
    free(sync);
    if (err != NULL && client->callbacks.synced != NULL) {
        client->callbacks.synced(client->user, subscription->tag, tag, err->code, err);
    }
}

void gateway_syncs_end(struct sti_gateway_client *client, struct gateway_subscription *subscription,
                       const struct sti_err *err)
{
    while (subscription->syncs.count > 0) {
        oldest_end(client, subscription, err);
    }
}

static void note_if_slower(struct gateway_position *position, uint64_t *served,
                           const struct gateway_position **slowest)
{
    if (served_by(position) < *served) {
        *served = served_by(position);
        *slowest = position;
    }
}

/* The number of the newest sync that the whole subscription has served.
 * @param slowest  out: the position that holds back the next one, or NULL */
static uint64_t served_by_all(struct sti_gateway_client *client,
                              const struct gateway_subscription *subscription,
                              const struct gateway_position **slowest)
{
    uint64_t served = subscription->syncs.refreshed;

    *slowest = NULL;
    if (subscription->only != NULL) { /* its client may have thousands of others */
        note_if_slower(subscription->only, &served, slowest);
    } else {
        LIST_FOR_EACH (position, &client->positions, struct gateway_position, node) {
            if (position->subscription == subscription) {
                note_if_slower(position, &served, slowest);
            }
        }
    }
    return subscription->is_confirmed ? served : 0;
}

static void timeout_describe(const struct gateway_subscription *subscription,
                             const struct gateway_position *slowest, struct sti_err *err)
{
    if (slowest == NULL) {
        (void)sti_err_set(err, STI_E_TIMED_OUT,
                          "topic %.120s was not read in time: this node is not serving, or has no "
                          "contact to the cluster",
                          subscription->topic);
        return;
    }

    int status = slowest->target.status;
    (void)sti_err_set(err, STI_E_TIMED_OUT, "%.120s-%d was not read to its end in time%s%s",
                      slowest->topic, slowest->partition, status == STI_OK ? "" : ": ",
                      status == STI_OK ? "" : sti_status_text(status));
}

void gateway_syncs_poll(struct sti_gateway_client *client,
                        struct gateway_subscription *subscription)
{
    struct gateway_syncs *syncs = &subscription->syncs;
    const struct gateway_position *slowest;

    if (syncs->count == 0) {
        return;
    }

    /* A callback may add syncs, which have higher numbers, and may remove the subscription. */
    uint64_t served = served_by_all(client, subscription, &slowest);
    while (syncs->count > 0 && !subscription->is_removed) {
        const struct sync *sync = oldest_of(syncs);
        struct sti_err err = {0};

        if (sync->number > served) {
            if (!gateway_is_due(client, sync->deadline_us)) {
                break;
            }
            timeout_describe(subscription, slowest, &err);
        }
        oldest_end(client, subscription, &err);
    }

    if (gateway_syncs_need_refresh(subscription)) {
        (void)gateway_is_due(client, client->now_us + GATEWAY_RETRY_MAX_US);
    }
}
