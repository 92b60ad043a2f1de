/* group.c -- a subscription as a member of a consumer group.
 *
 * pattern.c finds the topics, the member (lib/base/member.h) subscribes to their names, and each
 * assigned partition gets a position, which read.c moves. The confirmed offset is the client's last
 * commit. While the client has committed all that it has taken, it follows the position instead, over
 * markers, aborted records and gaps.
 *
 * A member that loses its partitions ends, and a new one takes its place. Members are static, with
 * the node as their instance, so a node that was killed gets its partitions back without waiting for
 * the old session. Two such members would replace each other, so one waits until the other has left.
 */
#include "broker/gateway/group_call.h"
#include "broker/gateway/internal.h"
#include "broker/groups/groups.h"
#include "lib/base/xalloc.h"

enum {
    COMMIT_PAUSE_MS = 1000, /* each commit can be a sync of a small disk */
    REVOKE_US = 3000000,    /* the client's time to finish the records of a revoked partition */
    JOIN_PAUSE_US = 200000  /* between two attempts to join */
};

struct gateway_member {
    struct member member;
    struct sti_gateway_client *client;
    struct gateway_subscription *subscription;
    struct list_node node; /* in gateway->members. @locks tails_mu */
    bool has_place;        /* it is in that list */
    bool is_active;        /* `member` is in use */
    bool is_leaving;       /* no new member follows */
    uint64_t join_us;      /* the earliest time for the next member */
    uint64_t change_count; /* of the pattern, in the last poll */
    struct group_call *calls[MEMBER_CALLS];
    char group[];
};

struct sti_gateway_partition {
    struct member_partition in_group;
    struct gateway_member *owner;
    struct gateway_position *position; /* NULL while it is not read */
    void *state;                       /* the client's */
    bool is_held;                      /* it is assigned, but may be of a copy */
    bool is_announced;                 /* between `assigned` and `revoked` */
    bool has_uncommitted;              /* the client has not committed `taken` */
    struct member_mark taken;          /* after the last record that the client has taken */
    int64_t skipped_end;               /* of the last call of `skipped` */
    uint64_t revoked_us;
    char topic[];
};

static struct gateway_member *owner_of(struct member *member)
{
    return STI_CONTAINER_OF(member, struct gateway_member, member);
}

static struct sti_gateway_partition *handle_of(struct member_partition *partition)
{
    return STI_CONTAINER_OF(partition, struct sti_gateway_partition, in_group);
}

static bool has_topics(const struct gateway_pattern *pattern)
{
    return pattern->by_id.count > pattern->waiting_count;
}

/* The callbacks of the client, or none after `unsubscribe`. */
static const struct sti_gateway_callbacks *callbacks_of(const struct gateway_member *owner)
{
    static const struct sti_gateway_callbacks none;
    return owner->subscription->is_removed ? &none : &owner->client->callbacks;
}

/* ---- partitions ----------------------------------------------------------------------------- */

static size_t partition_size(const char *topic)
{
    return sizeof(struct sti_gateway_partition) + strlen(topic) + 1;
}

static struct member_partition *partition_new(struct member *member, const char *topic)
{
    struct gateway_member *owner = owner_of(member);
    size_t size = partition_size(topic);
    struct sti_err err;

    if (gateway_charge(owner->client, size, &err) != STI_OK) {
        member_end(member, &err);
        return NULL;
    }

    struct sti_gateway_partition *partition = xcalloc(1, size);
    partition->owner = owner;
    partition->in_group.topic = memcpy(partition->topic, topic, size - sizeof *partition);
    return &partition->in_group;
}

static void report_revoked(struct sti_gateway_partition *partition)
{
    const struct gateway_member *owner = partition->owner;
    bool reports = partition->is_announced && callbacks_of(owner)->revoked != NULL;

    partition->is_announced = false;
    partition->has_uncommitted = false;
    if (reports) {
        callbacks_of(owner)->revoked(owner->client->user, partition->state);
    }
}

static void read_start(struct member *member, struct member_partition *in_group)
{
    struct gateway_member *owner = owner_of(member);
    struct sti_gateway_partition *partition = handle_of(in_group);
    struct sti_err err;

    /* The group knows topics by name. So it can assign a copy that has just replaced a topic, before
     * the pattern has seen that. */
    const struct gateway_match *match =
        gateway_pattern_find(owner->subscription->pattern, in_group->topic_id);
    partition->is_held = owner->client->scope->skips_copies && (match == NULL || match->waits);
    if (partition->is_held) {
        return;
    }

    struct gateway_position *position = gateway_position_new(
        owner->client, owner->subscription, partition->topic, in_group->topic_id,
        in_group->partition, MAX(in_group->confirmed.offset, 0), &err);
    if (position == NULL) {
        member_end(member, &err);
        return;
    }

    /* A commit beyond the end of the log is no error: the position moves back. */
    position->is_chosen = false;
    position->last_epoch = in_group->confirmed.epoch;
    position->assignment = partition;
    partition->position = position;

    partition->is_announced = true;
    if (callbacks_of(owner)->assigned != NULL) {
        partition->state = callbacks_of(owner)->assigned(owner->client->user, partition,
                                                         partition->topic, in_group->partition);
    }
}

static void read_stop(struct member *member, struct member_partition *in_group)
{
    struct sti_gateway_partition *partition = handle_of(in_group);

    partition->is_held = false;
    if (partition->position != NULL) {
        gateway_position_free(partition->position);
        partition->position = NULL;
        partition->revoked_us = owner_of(member)->client->now_us;
    }
}

static bool is_in_use(struct member *member, struct member_partition *in_group)
{
    struct sti_gateway_partition *partition = handle_of(in_group);

    if (partition->has_uncommitted &&
        !gateway_is_due(owner_of(member)->client, partition->revoked_us + REVOKE_US)) {
        return true;
    }

    report_revoked(partition);
    return false;
}

static void partition_free(struct member *member, struct member_partition *in_group)
{
    struct sti_gateway_partition *partition = handle_of(in_group);

    STI_ASSERT(partition->position == NULL && !partition->is_announced);
    pool_give(owner_of(member)->client->account, partition_size(partition->topic));
    free(partition);
}

/* ---- records -------------------------------------------------------------------------------- */

void gateway_group_offer(struct gateway_position *position, const struct sti_record *record,
                         int32_t leader_epoch)
{
    struct sti_gateway_partition *partition = position->assignment;
    struct sti_gateway_client *client = position->client;
    const struct member_mark before = {position->offset, position->last_epoch};
    const struct member_mark taken_before = partition->taken;
    bool had_uncommitted = partition->has_uncommitted;

    /* The callback may commit this record, so it counts as taken from now on. */
    partition->taken = (struct member_mark){record->offset + 1, leader_epoch};
    partition->has_uncommitted = true;
    position->offset = partition->taken.offset;
    position->last_epoch = leader_epoch;

    if (client->callbacks.offered != NULL &&
        client->callbacks.offered(client->user, partition->state, record, leader_epoch)) {
        return;
    }

    partition->taken = taken_before;
    partition->has_uncommitted = had_uncommitted;
    position->offset = before.offset;
    position->last_epoch = before.epoch;
    position->is_paused = true;
    gateway_read_abandon(position);
}

void gateway_group_skip(struct gateway_position *position, int64_t log_start)
{
    struct sti_gateway_partition *partition = position->assignment;
    const struct gateway_member *owner = partition->owner;
    int64_t first = position->offset;

    position->offset = partition->skipped_end = log_start;
    position->last_epoch = -1;
    if (callbacks_of(owner)->skipped != NULL) {
        callbacks_of(owner)->skipped(owner->client->user, partition->state, first, log_start);
    }
    gateway_wake(owner->client);
}

/* Look for deleted records also in a paused partition, and let the commit follow. */
static void partition_follow(struct sti_gateway_partition *partition, bool checks)
{
    if (partition->is_held) {
        read_start(&partition->owner->member, &partition->in_group);
    }

    struct gateway_position *position = partition->position;
    if (position == NULL) {
        return;
    }

    if (checks && position->offset < gateway_tail_start(position->tail)) {
        position->may_be_deleted = true;
    }

    /* A log that has lost all records starts again below that. */
    partition->skipped_end = MIN(partition->skipped_end, position->offset);

    if (!partition->has_uncommitted) {
        member_confirm(&partition->owner->member, &partition->in_group,
                       (struct member_mark){position->offset, position->last_epoch});
    }
}

void gateway_commit(struct sti_gateway_partition *partition, int64_t offset, int32_t leader_epoch)
{
    const struct member_mark mark = {offset + 1, leader_epoch};

    if (mark.offset == partition->taken.offset && mark.epoch == partition->taken.epoch) {
        partition->has_uncommitted = false;
    }
    member_confirm(&partition->owner->member, &partition->in_group, mark);
    gateway_wake(partition->owner->client);
}

void gateway_rewind(struct sti_gateway_partition *partition)
{
    struct gateway_position *position = partition->position;
    struct member_mark mark = partition->in_group.confirmed;

    if (mark.offset < partition->skipped_end) {
        mark = (struct member_mark){partition->skipped_end, -1};
    }

    if (position != NULL && partition->has_uncommitted) {
        gateway_read_abandon(position);
        position->offset = mark.offset;
        position->last_epoch = mark.epoch;
        position->must_read = true;
    }
    partition->has_uncommitted = false;
    gateway_wake(partition->owner->client);
}

void gateway_resume_partition(struct sti_gateway_partition *partition)
{
    if (partition->position != NULL && partition->position->is_paused) {
        partition->position->is_paused = false;
        gateway_wake(partition->owner->client);
    }
}

int64_t gateway_lag(const struct sti_gateway_partition *partition)
{
    if (partition->position == NULL) {
        return 0;
    }

    int64_t first = MAX(partition->in_group.confirmed.offset, partition->skipped_end);
    return MAX(gateway_tail_end(partition->position->tail) - first, 0);
}

void gateway_describe_partition(const struct sti_gateway_partition *partition,
                                struct sti_gateway_assignment *out)
{
    out->committed = partition->in_group.confirmed.offset;
    memcpy(out->topic_id, partition->in_group.topic_id, sizeof out->topic_id);
}

/* ---- calls ---------------------------------------------------------------------------------- */

static uint64_t now_us(struct member *member)
{
    return owner_of(member)->client->now_us;
}

static void wake_at(struct member *member, uint64_t due_us)
{
    struct sti_gateway_client *client = owner_of(member)->client;

    if (gateway_is_due(client, due_us)) {
        gateway_wake(client);
    }
}

/* Describe the partitions of a poll or a commit. @return their number */
static uint32_t rows_fill(struct member *member, enum member_call call, struct sti_group_row *rows,
                          struct sti_group_row **pointers)
{
    uint32_t count = 0;

    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        const struct gateway_position *position = handle_of(partition)->position;
        if (call == MEMBER_LEAVE || (call == MEMBER_COMMIT && !partition->is_committing)) {
            continue;
        }

        struct sti_group_row *row = pointers[count] = &rows[count];
        row->topic = partition->topic;
        memcpy(row->topic_id, partition->topic_id, sizeof row->topic_id);
        row->partition = partition->partition;
        row->offset = partition->committing.offset;
        row->last_epoch = partition->committing.epoch;
        row->status = call == MEMBER_POLL && position != NULL ? position->failure : STI_OK;
        count++;
    }
    return count;
}

static bool call_begin(struct member *member, enum member_call call)
{
    struct gateway_member *owner = owner_of(member);
    struct sti_gateway_client *client = owner->client;
    const struct gateway_pattern *pattern = owner->subscription->pattern;
    struct sti_group_row *rows = xcalloc(member->partition_count, sizeof *rows);
    struct sti_group_row **pointers =
        (struct sti_group_row **)xcalloc(member->partition_count, sizeof(void *));
    const char **topics = (const char **)xcalloc(pattern->by_id.count, sizeof(void *));
    char instance_id[sizeof "node-2147483647 "];

    (void)snprintf(instance_id, sizeof instance_id, "node-%d", client->broker->host->node->node_id);
    struct group_message request = {.code = (int32_t)call,
                                    .member_epoch = member->epoch,
                                    .group = owner->group,
                                    .member_id = member->id,
                                    .instance_id = instance_id,
                                    .request = client->request,
                                    .topics = topics,
                                    .rows = pointers,
                                    .row_count = rows_fill(member, call, rows, pointers)};
    if (call == MEMBER_POLL) {
        owner->change_count = pattern->change_count;
        LIST_FOR_EACH (match, &pattern->matches, struct gateway_match, node) {
            if (!match->waits) {
                topics[request.topic_count++] = match->name;
            }
        }
    }

    owner->calls[call] = group_call_send(client, &request);
    free((void *)topics);
    free((void *)pointers);
    free(rows);
    return true;
}

static void poll_take(struct member *member, const struct group_message *from,
                      const struct sti_err *err)
{
    if (err->code != STI_OK) {
        member_poll_ended(member, NULL, err);
        return;
    }

    struct member_assignment *assigned = xcalloc(from->row_count, sizeof *assigned);
    for (uint32_t i = 0; i < from->row_count; i++) {
        const struct sti_group_row *row = from->rows[i];
        assigned[i] = (struct member_assignment){.topic = row->topic,
                                                 .partition = MAX(row->partition, 0),
                                                 .start = {row->offset, row->last_epoch}};
        memcpy(assigned[i].topic_id, row->topic_id, sizeof row->topic_id);
    }

    const struct member_response response = {.id = from->member_id,
                                             .epoch = from->member_epoch,
                                             .is_unchanged = from->is_unchanged,
                                             .assigned = assigned,
                                             .assigned_count = from->row_count};
    member_poll_ended(member, &response, err);
    free(assigned);
}

static void commit_take(struct member *member, const struct group_message *from,
                        struct sti_err *err)
{
    uint32_t count = err->code == STI_OK ? from->row_count : 0;
    uint32_t index = 0;

    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        if (!partition->is_committing || index == count) {
            continue;
        }

        int status = from->rows[index++]->status;
        if (!member_commit_took(partition, status)) {
            (void)sti_err_set(err, status, "cannot commit an offset of %.120s-%d: %s",
                              partition->topic, partition->partition, sti_status_text(status));
        }
    }
    member_commit_ended(member, err);
}

static bool call_step(struct member *member, enum member_call call)
{
    struct gateway_member *owner = owner_of(member);
    struct sti_err err = {0};

    if (owner->calls[call] == NULL) {
        (void)sti_err_set(&err, STI_E_CANCELLED, "the poll was cancelled");
        member_poll_ended(member, NULL, &err);
        return true;
    }

    const struct group_message *response = group_call_response(owner->calls[call]);
    if (response == NULL) {
        return false;
    }

    if (response->code != STI_OK) {
        (void)sti_err_set(&err, response->code, "%s", response->error);
    }
    if (call == MEMBER_POLL) {
        poll_take(member, response, &err);
    } else if (call == MEMBER_COMMIT) {
        commit_take(member, response, &err);
    }

    group_call_release(owner->calls[call]);
    owner->calls[call] = NULL;
    return true;
}

/* The coordinator ends a waiting poll at the member's next one, or when the member leaves. */
static void poll_cancel(struct member *member)
{
    struct group_call **call = &owner_of(member)->calls[MEMBER_POLL];

    if (*call != NULL && group_call_response(*call) == NULL) {
        group_call_release(*call);
        *call = NULL;
    }
}

static const struct member_ops member_ops = {.now_us = now_us,
                                             .wake_at = wake_at,
                                             .call_begin = call_begin,
                                             .call_step = call_step,
                                             .poll_cancel = poll_cancel,
                                             .partition_new = partition_new,
                                             .partition_free = partition_free,
                                             .read_start = read_start,
                                             .read_stop = read_stop,
                                             .is_in_use = is_in_use};

/* ---- joining and leaving -------------------------------------------------------------------- */

/* Become this node's member of the group. @return false while another subscription is that */
static bool place_take(struct gateway_member *owner)
{
    struct broker_gateway *gateway = owner->client->broker->gateway;
    if (owner->has_place) {
        return true;
    }

    pthread_mutex_lock(&gateway->tails_mu);
    bool is_free = true;
    LIST_FOR_EACH (other, &gateway->members, struct gateway_member, node) {
        is_free = is_free && strcmp(other->group, owner->group) != 0;
    }
    if (is_free) {
        list_push_back(&gateway->members, &owner->node);
    }
    pthread_mutex_unlock(&gateway->tails_mu);

    owner->has_place = is_free;
    return is_free;
}

static void join(struct gateway_member *owner)
{
    struct sti_gateway_client *client = owner->client;

    if (!gateway_is_due(client, owner->join_us)) {
        return;
    }

    owner->join_us = client->now_us + JOIN_PAUSE_US;
    owner->is_active = place_take(owner);
    if (owner->is_active) {
        owner->member = (struct member){.ops = &member_ops, .commit_pause_ms = COMMIT_PAUSE_MS};
    } else {
        wake_at(&owner->member, owner->join_us);
    }
}

/* Let an ending member give up its partitions, commit, and leave. @return true when that is over */
static bool leave(struct gateway_member *owner)
{
    struct member *member = &owner->member;

    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        read_stop(member, partition);
        report_revoked(handle_of(partition));
    }

    /* A node that stops has no coordinator to wait for. */
    if (atomic_load(&owner->client->broker->state) > BROKER_SERVING) {
        member->leave_by_us = 0;
    }
    if (!member_leave(member)) {
        return false;
    }

    member_fini(member);
    owner->is_active = false;
    return true;
}

/* Give the member of a subscription its step. @return STI_OK, or why no new member can follow */
static int member_run(struct gateway_member *owner, bool checks)
{
    struct member *member = &owner->member;
    const struct gateway_pattern *pattern = owner->subscription->pattern;

    if (!member->is_ending) {
        LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
            partition_follow(handle_of(partition), checks);
        }
    }

    /* The coordinator has no members without topics. */
    if (owner->is_leaving || !has_topics(pattern)) {
        member_end(member, NULL);
    }
    if (!member->is_ending && owner->change_count != pattern->change_count) {
        member_poll_now(member);
    }
    if (!member->is_ending) {
        member_step(member);
    }
    if (!member->is_ending || !leave(owner)) {
        return STI_OK;
    }

    int rc = member->end.code;
    bool has_lost_partitions = rc == STI_E_UNAVAILABLE || rc == STI_E_FENCED;
    wake_at(member, 0);
    return has_lost_partitions || owner->is_leaving ? STI_OK : rc;
}

void gateway_group_poll(struct sti_gateway_client *client,
                        struct gateway_subscription *subscription, bool checks)
{
    struct gateway_member *owner = subscription->member;
    bool may_join = subscription->is_confirmed && has_topics(subscription->pattern);

    if (subscription->is_removed || client->is_closed || client->end.code != STI_OK) {
        owner->is_leaving = true;
    }
    if (!owner->is_active && !owner->is_leaving && may_join) {
        join(owner);
    }

    int rc = owner->is_active ? member_run(owner, checks) : STI_OK;
    if (owner->is_active || subscription->is_removed) {
        return;
    }

    if (rc != STI_OK) {
        gateway_subscription_fail(client, subscription, &owner->member.end);
    } else if (owner->is_leaving) {
        const struct sti_gateway_callbacks *callbacks = callbacks_of(owner);

        subscription->is_removed = true;
        gateway_wake(client);
        if (callbacks->unsubscribed != NULL) {
            callbacks->unsubscribed(client->user, subscription->tag, STI_OK, &(struct sti_err){0});
        }
    }
}

bool gateway_group_is_busy(const struct gateway_member *owner)
{
    return owner != NULL && owner->is_active;
}

void gateway_group_free(struct gateway_member *owner)
{
    if (owner == NULL) {
        return;
    }

    struct broker_gateway *gateway = owner->client->broker->gateway;
    STI_ASSERT(!owner->is_active);
    pthread_mutex_lock(&gateway->tails_mu);
    list_remove(&owner->node);
    pthread_mutex_unlock(&gateway->tails_mu);
    free(owner);
}

int gateway_join_group(struct sti_gateway_client *client, const char *pattern, uint64_t tag,
                       struct sti_err *err)
{
    const char *group = client->scope == NULL ? NULL : client->scope->group;
    if (group == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "only a plugin that has declared a group can join one");
    }

    const struct sti_gateway_subscription topics = {.struct_size = sizeof topics,
                                                    .partition = STI_PARTITION_ALL,
                                                    .topic = pattern,
                                                    .from = STI_FROM_START,
                                                    .flags = STI_SUBSCRIBE_PATTERN};
    int rc = broker_group_name_check(group, err);
    if (rc == STI_OK) {
        rc = gateway_subscribe(client, &topics, tag, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    struct gateway_member *owner = xcalloc(1, sizeof *owner + strlen(group) + 1);
    owner->client = client;
    owner->subscription = gateway_subscription_find(client, tag);
    owner->subscription->member = owner;
    memcpy(owner->group, group, strlen(group) + 1);
    return STI_OK;
}

void gateway_leave_group(struct sti_gateway_client *client, uint64_t tag)
{
    const struct gateway_subscription *subscription = gateway_subscription_find(client, tag);

    if (subscription != NULL && subscription->member != NULL) {
        subscription->member->is_leaving = true;
        gateway_wake(client);
    }
}
