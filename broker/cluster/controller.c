/* controller.c -- the controller: the node that leads the metadata monitors all other nodes.
 *
 * Every node keeps a connection to each registered node, so that a new controller knows at once
 * which processes have ended. The controller pings each node, and proposes one of two commands:
 *
 *     fence     The node's process seems to have ended: its address refuses connections, or
 *               another process responds there. Or the node has been silent for a session timeout.
 *               Or its disk hangs: it says so, or it has stopped applying commands. Such a node
 *               is not fenced if no healthier node can take over (impairment.c).
 *     unfence   A fenced node responds again, and has applied the command that fenced it.
 *
 * The effect on partitions is computed when the command is applied (catalog/nodes.c). The command
 * names the controller's term and the node's incarnation, so an outdated command changes nothing.
 *
 * All sessions restart when the controller changes. They also restart when the controller's timer
 * is late, because its process was paused and responses may be waiting. Safety depends on none of
 * this.
 *
 * A node without contact to a controller pings the other nodes itself. It keeps serving the
 * partitions that none of them can lead: see broker_confirm_leadership.
 *
 * Threads. `monitor` runs as an urgent task and never blocks. Callbacks of the peer plugin record
 * their results and schedule it. `connections` runs on the executor, because hanging up waits for
 * callbacks.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/cluster/repair.h"
#include "lib/base/xalloc.h"
#include "streamit/internal/control.pb-c.h"
#include "streamit/minmax.h"

enum {
    PINGS_PER_SESSION = 8,
    APPLY_SESSIONS = 2,  /* session timeouts in which a node must apply a waiting command */
    STALE_SESSIONS = 14, /* session timeouts for which a cut-off minority sends clients away */
    RETRY_US = 20000     /* the delay after a failed command */
};

static void monitor_schedule(struct broker *broker, uint64_t due_us)
{
    broker_periodic_task_schedule(&broker->cluster->controller.monitor, due_us);
}

static void member_unref(struct broker_member *member)
{
    if (atomic_fetch_sub_explicit(&member->refs, 1, memory_order_acq_rel) == 1) {
        free(member);
    }
}

/* ---- pings and connection events ------------------------------------------------------------ */

/* Returns the incarnation under which a node is registered, or 0 if it is not registered. */
static uint64_t registered_incarnation(struct broker *broker, int32_t id)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *node = catalog_node(image, id);
    uint64_t incarnation = node == NULL ? 0 : node->incarnation;
    catalog_unref(image);
    return incarnation;
}

/* Record a change of the connection to a member. @thread the peer plugin's */
static void on_connection_state(void *ctx, struct sti_peer_connection *connection,
                                const struct sti_peer_event *event)
{
    struct broker_member *member = ctx;
    struct broker *broker = member->broker;
    struct broker_controller *c = &broker->cluster->controller;
    uint64_t known = registered_incarnation(broker, member->id);
    uint64_t now = sti_now_us(broker->host);
    bool up = event->state == STI_PEER_UP;
    (void)connection;

    pthread_mutex_lock(&c->mu);
    if (event->state == STI_PEER_GONE || (up && event->incarnation != known)) {
        member->dead = known;
    } else if (up && member->dead == event->incarnation) {
        member->dead = 0; /* the process is alive, so a firewall must have refused the connection */
    }

    member->up_us = up ? now : 0;
    member->connected = event->incarnation;
    member->refused = event->state == STI_PEER_GONE;

    if (up) { /* ping at once */
        member->pinged_us = 0;
    }
    pthread_mutex_unlock(&c->mu);

    if (event->state != STI_PEER_DOWN) {
        monitor_schedule(broker, now);
    }
}

/* Record the response to a ping. @thread the peer plugin's */
static void ping_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct broker_member *member = STI_CONTAINER_OF(call, struct broker_member, ping);
    struct broker *broker = member->broker;
    struct broker_controller *c = &broker->cluster->controller;
    Streamit__Internal__PingResponse *response =
        status != STI_OK ? NULL
                         : broker_peer_unpack(&streamit__internal__ping_response__descriptor,
                                              call->response, call->response_count);
    uint64_t now = sti_now_us(broker->host);
    (void)err;

    pthread_mutex_lock(&c->mu);
    member->pinging = false;

    if (response != NULL) {
        member->heard_us = now;
        member->responded_us = member->sent_us; /* not `now`: this process may have been paused */
        member->deposed = response->deposed;
        member->remote_now_us = response->now_us;
        member->incarnation = response->incarnation;
        member->applying_us = response->applied > member->applied ? now : member->applying_us;
        member->applied = response->applied;
        member->stalled = response->stalled;
        member->silent_disks = response->silent_disks;
        member->followers_lost = response->followers_lost;
        member->clock_ms = response->clock_ms - sti_now_ms(broker->host);
        member->stopping = response->stopping;

        /* A new term resets `applied`, which must not make the node late for barriers again. */
        if (member->applied >= member->missed_index) {
            member->missed_index = 0;
        }
    }
    pthread_mutex_unlock(&c->mu);

    if (response != NULL) {
        streamit__internal__ping_response__free_unpacked(response, NULL);
    }
    monitor_schedule(broker, now);
}

/* Compute the median wall clock of the nodes that have responded, relative to the local clock.
 * @return false if fewer than three nodes have responded
 * @locks c->mu held */
static bool clock_median(const struct broker_controller *c, int64_t *median_ms)
{
    STI_ASSERT_LOCKED(&c->mu);
    uint32_t count = 0;
    for (const struct broker_member *m = c->members; m != NULL; m = m->next) {
        count += m->applied > 0;
    }

    for (const struct broker_member *m = c->members; m != NULL; m = m->next) {
        uint32_t below = 0;
        uint32_t same = 0;
        for (const struct broker_member *other = c->members; other != NULL; other = other->next) {
            below += other->applied > 0 && other->clock_ms < m->clock_ms;
            same += other->applied > 0 && other->clock_ms == m->clock_ms;
        }

        if (m->applied > 0 && below <= count / 2 && below + same > count / 2) {
            *median_ms = m->clock_ms;
        }
    }

    return count >= 3;
}

/* Send a ping. Only the controller's pings extend a session; others just query the node.
 * @locks c->mu held */
static void ping(struct broker_controller *c, struct broker_member *member, uint64_t now)
{
    STI_ASSERT_LOCKED(&c->mu);
    struct broker *broker = member->broker;
    Streamit__Internal__Ping m = STREAMIT__INTERNAL__PING__INIT;
    struct broker_impaired_nodes impaired;
    uint8_t data[96 + BROKER_IMPAIRED_MAX * 24]; /* a node takes at most 22 bytes */
    int64_t median_ms = 0;

    m.term = c->leads ? c->term : 0;
    m.controller = c->leads ? broker->host->node->node_id : -1;
    m.heard = c->leads ? member->incarnation : 0;
    m.heard_us = member->remote_now_us;
    m.clock_ms = clock_median(c, &median_ms) ? sti_now_ms(broker->host) + median_ms : 0;

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *node = catalog_node(image, member->id);
    m.changed = node == NULL ? 0 : node->changed;
    catalog_unref(image);

    if (c->leads) {
        broker_impairments_put(c, &impaired, &m);
    }

    struct sti_slice request = sti_slice_borrow(data, streamit__internal__ping__pack(&m, data));
    member->ping =
        (struct sti_peer_call){.struct_size = sizeof member->ping,
                               .timeout_ms = (uint32_t)broker->cluster->conf->session_timeout_ms,
                               .service = BROKER_CLUSTER_SERVICE,
                               .method = "ping",
                               .request = &request,
                               .request_count = 1,
                               .done = ping_done};
    member->pinged_us = member->sent_us = now;
    member->pinging =
        sti_peer_of(&broker->cluster->peer)->call(member->connection, &member->ping, NULL) ==
        STI_OK;
}

static bool is_ping_due(const struct broker_member *member, uint64_t now, uint64_t interval)
{
    return member->connection != NULL && !member->pinging &&
           (member->pinged_us == 0 || now >= member->pinged_us + interval);
}

/* ---- fencing and unfencing ------------------------------------------------------------------ */

/* Log that a node was fenced, and what became of the partitions that it led. */
static void fence_log(struct broker *broker, int32_t node_id, const struct catalog_image *before,
                      const char *reason)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *old;
    struct catalog_cursor at = {0};
    char leaders[512] = "";
    size_t len = 0;
    int32_t moved = 0;
    int32_t leaderless = 0;

    while ((old = catalog_next(before, &at)) != NULL) {
        const struct catalog_topic *topic = catalog_find_id(image, old->id);
        for (int32_t i = 0; topic != NULL && i < old->partition_count; i++) {
            int32_t leader = topic->partitions[i].leader;
            if (old->partitions[i].leader != node_id || leader == node_id) {
                continue;
            }

            leaderless += leader < 0;
            moved += leader >= 0;

            /* The list is short, so it leaves out the many partitions of internal topics. */
            if (!sti_topic_is_internal(topic->name) &&
                len + strlen(topic->name) + 32 < sizeof leaders) {
                len += (size_t)snprintf(leaders + len, sizeof leaders - len, "%s%s-%d:%d",
                                        len > 0 ? " " : "", topic->name, i, leader);
            }
        }
    }

    catalog_unref(image);
    sti_log(broker->host, STI_LOG_WARN, "node_fenced", reason, STI_F_INT("node_id", node_id),
            STI_F_INT("moved", moved), STI_F_INT("leaderless", leaderless),
            STI_F_STR("leaders", leaders));
}

/* Why a node is fenced, for the log. @locks c->mu held */
static const char *fence_reason(const struct broker_member *member)
{
    if (member->timed_out) {
        return "a node does not respond: other nodes take over its partitions";
    }
    if (member->hangs) {
        return "a node cannot write to its disk, or gets no metadata: other nodes take "
               "over its partitions";
    }
    return "the process of a node has ended: other nodes take over its partitions";
}

static void decision_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_member *member = STI_CONTAINER_OF(proposal, struct broker_member, decision);
    struct broker *broker = proposal->broker;
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    bool fence = member->action == CATALOG_FENCE;
    const struct catalog_image *before = member->before;
    const char *reason = fence_reason(member);
    STI_ASSERT(member->deciding);
    member->deciding = false;

    if (!fence) { /* a slow command is not the fault of the node */
        member->applying_us = sti_now_us(broker->host);
    }
    pthread_mutex_unlock(&c->mu);

    if (status != STI_OK) {
        sti_log(broker->host, STI_LOG_DEBUG, "node_change_failed", err->msg,
                STI_F_INT("node_id", member->id));
        monitor_schedule(broker, sti_now_us(broker->host) + RETRY_US);
    } else if (fence) {
        fence_log(broker, member->id, before, reason);
    } else {
        sti_log(broker->host, STI_LOG_INFO, "node_unfenced", "a node is part of the cluster again",
                STI_F_INT("node_id", member->id));
    }

    catalog_unref(before);
    member_unref(member);
}

/* Set `hangs`, `ended` and `timed_out` of a member.
 * @param index  the index of this node's cluster state
 * @locks c->mu held */
static void member_assess(struct broker_member *member, const struct catalog_node *node,
                          uint64_t index, uint64_t now)
{
    STI_ASSERT_LOCKED(&member->broker->cluster->controller.mu);

    if (member->registered != node->incarnation) { /* a new process starts a new session */
        member->registered = node->incarnation;
        member->heard_us = member->registered_us = member->applying_us = now;
        member->stalled = member->followers_lost = false;
        member->hung_until_us = 0;
    }

    if (member->applied >= index || member->ended || member->timed_out) {
        member->applying_us = now;
    }

    member->hangs = member->stalled ||
                    now - member->applying_us > APPLY_SESSIONS * broker_session_us(member->broker);

    /* Another process responds at the node's address. Only pings that were sent after the
     * registration was seen prove that. */
    bool replaced = member->responded_us >= member->registered_us &&
                    member->incarnation != node->incarnation &&
                    strcmp(member->address, node->address) == 0;
    member->ended = member->dead == node->incarnation || replaced;
    member->timed_out = now - member->heard_us > broker_session_us(member->broker);
}

/* True if the node must be fenced or unfenced; member->action says which. @locks c->mu held */
static bool needs_command(struct broker_member *member, const struct catalog_node *node)
{
    STI_ASSERT_LOCKED(&member->broker->cluster->controller.mu);
    bool gone = member->ended || member->timed_out;

    if (!node->fenced) {
        member->action = CATALOG_FENCE;
        return gone || (member->hangs && !member->not_fenced);
    }

    /* The node must have applied its own fence, so that it has given up its former roles. */
    bool healthy = !gone && !member->hangs && !member->stopping;
    bool knows_fence = member->incarnation == node->incarnation && member->applied >= node->changed;
    member->action = CATALOG_UNFENCE;
    return healthy && knows_fence;
}

/* Update the member for this node, which always counts as responding. If this node's ID is
 * registered with another disk at the same address, that process has ended. It must be fenced
 * before this node can register.
 * @locks c->mu held */
static void update_self(struct broker_member *member, const struct catalog_image *image,
                        uint64_t now)
{
    STI_ASSERT_LOCKED(&member->broker->cluster->controller.mu);
    struct broker *broker = member->broker;
    const struct catalog_node *node = catalog_node(image, member->id);
    struct sti_peer_info info = {.struct_size = sizeof info, .address = ""};
    uint8_t disk_id[16];

    broker_disk_id(broker, disk_id);
    if (node != NULL && memcmp(node->disk_id, disk_id, sizeof disk_id) != 0) {
        (void)sti_peer_of(&broker->cluster->peer)->info(broker->cluster->peer.self, &info, NULL);
        member->dead = strcmp(node->address, info.address) == 0 ? node->incarnation : 0;
    }

    member->heard_us = now;
    member->incarnation = broker->host->node->incarnation;
    member->applied = image->index;
    member->stopping = broker_is_leaving(broker);
    member->stalled = atomic_load(&broker->cluster->watchdog.stalled);
    member->silent_disks = atomic_load(&broker->cluster->watchdog.silent_disks);
    member->followers_lost = atomic_load(&broker->cluster->watchdog.followers_lost);
}

/* Start a new session for every member. @locks c->mu held */
static void sessions_restart(struct broker_controller *c, uint64_t now)
{
    STI_ASSERT_LOCKED(&c->mu);
    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        member->heard_us = member->applying_us = member->unfenced_us = now;
        member->pinged_us = 0;
    }
}

/* True if a connection has been up for a session timeout, but the node does not respond. The
 * network may have dropped it without TCP noticing.
 * @locks c->mu held */
static bool is_stuck(const struct broker_member *member, uint64_t now)
{
    STI_ASSERT_LOCKED(&member->broker->cluster->controller.mu);
    return member->timed_out && member->up_us != 0 &&
           now - member->up_us > broker_session_us(member->broker);
}

/* Ping a node if that is due, and assess it. @locks c->mu held */
static void member_check(struct broker_controller *c, struct broker_member *member,
                         const struct catalog_image *image, uint64_t now, uint64_t *next_us)
{
    STI_ASSERT_LOCKED(&c->mu);
    struct broker *broker = member->broker;
    const struct catalog_node *node = catalog_node(image, member->id);
    uint64_t session = broker_session_us(broker);
    uint64_t interval = session / PINGS_PER_SESSION;

    if (node != NULL && !node->fenced) {
        member->unfenced_us = now;
    }

    if (member->id == broker->host->node->node_id) {
        update_self(member, image, now);
    } else if (is_ping_due(member, now, interval)) {
        ping(c, member, now);
    }

    uint64_t due = member->pinging ? member->heard_us + session + 1 : member->pinged_us + interval;
    if (due > now && due < *next_us) {
        *next_us = due;
    }
    if (node != NULL && !member->deciding) {
        member_assess(member, node, image->index, now);
    }
}

/* Check all members.
 * @param next_us  in and out: the time of the next check
 * @return the members that need a command, linked by `decided`, each with a reference
 * @locks c->mu held */
static struct broker_member *members_check(struct broker *broker, const struct catalog_image *image,
                                           uint64_t now, uint64_t *next_us)
{
    STI_ASSERT_LOCKED(&broker->cluster->controller.mu);
    struct broker_controller *c = &broker->cluster->controller;
    struct broker_member *decided = NULL;
    uint64_t responded = 0; /* send time of the latest ping that got a response */
    bool stuck = false;
    bool alone = true;

    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        member_check(c, member, image, now, next_us);
    }

    broker_impairments_judge(c, image, now);
    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        const struct catalog_node *node = catalog_node(image, member->id);
        if (node != NULL && !member->deciding && needs_command(member, node)) {
            member->deciding = true;
            atomic_fetch_add_explicit(&member->refs, 1, memory_order_relaxed);
            member->decided = decided;
            decided = member;
        }

        stuck = stuck || is_stuck(member, now);
        if (!member->deposed) { /* a deposed controller may have missed its own fencing */
            responded = MAX(responded, member->responded_us);
        }

        alone = alone && (member->id == broker->host->node->node_id ||
                          !catalog_node_is_up(image, member->id));
    }

    broker_record_contact(broker, alone ? now : responded);
    if (stuck) {
        broker_periodic_task_schedule(&c->connections, now);
    }
    return decided;
}

/* True if the controller has not been in contact with this node for half a session timeout. */
static bool controller_is_silent(const struct broker *broker, uint64_t now)
{
    return now + broker_session_us(broker) / 2 > atomic_load(&broker->contact_until_us);
}

/* Without a controller, ping every member. Otherwise ping those that have lost their followers,
 * so that they notice when the link works again. @locks c->mu held */
static void members_probe(struct broker_controller *c, bool all, uint64_t now, uint64_t interval)
{
    STI_ASSERT_LOCKED(&c->mu);

    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        if ((all || member->impairment == STREAMIT__INTERNAL__IMPAIRMENT__FOLLOWERS_LOST) &&
            is_ping_due(member, now, interval)) {
            ping(c, member, now);
        }
    }
}

/* Ping the nodes that barriers wait for. @return the time of the next ping  @locks c->mu held */
static uint64_t members_ping_for_barriers(struct broker_controller *c,
                                          const struct catalog_image *image, uint64_t now)
{
    STI_ASSERT_LOCKED(&c->mu);
    uint64_t next = BROKER_NEVER;

    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        uint64_t interval = broker_barriers_ping_interval(member, image, now);
        if (interval == 0) {
            continue;
        }

        if (is_ping_due(member, now, interval)) {
            ping(c, member, now);

            /* This ping must not let the node serve beyond its session: see confirmed_us. */
            if (!c->leads && !controller_is_silent(member->broker, now)) {
                member->sent_us = member->responded_us;
            }
        }
        next = MIN(next, now + interval);
    }
    return next;
}

/* The function of the periodic task `monitor`. @thread urgent */
static uint64_t monitor_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_controller *c = &broker->cluster->controller;
    uint64_t interval = broker_session_us(broker) / PINGS_PER_SESSION;
    struct broker_member *decided = NULL;
    int64_t median_ms = 0;
    const struct catalog_image *image = catalog_get(broker->catalog);

    /* The clock is read under the lock. Otherwise a response could be newer than `now`, and its
     * unsigned age would exceed any timeout. */
    pthread_mutex_lock(&c->mu);
    uint64_t now = sti_now_us(broker->host);
    uint64_t next = now + interval;

    if (c->leads && c->due_us != 0 && now > c->due_us + interval) {
        sessions_restart(c, now); /* this process was paused */
    }
    if (c->leads) {
        decided = members_check(broker, image, now, &next);
    } else {
        members_probe(c, controller_is_silent(broker, now), now, interval);
    }
    bool compare = c->leads && clock_median(c, &median_ms);
    if (!c->leads) {
        next = BROKER_NEVER;
    }
    c->due_us = c->leads ? next : 0;
    uint64_t term = c->term;

    struct list ended = {0};
    uint64_t timeout_us = broker_barriers_check(broker, image, now, &ended);
    uint64_t ping_us = members_ping_for_barriers(c, image, now);
    next = MIN(next, MIN(timeout_us, ping_us));
    pthread_mutex_unlock(&c->mu);

    broker_barriers_complete(&ended);
    if (compare) {
        broker_clock_compare(broker, -median_ms);
    }
    while (decided != NULL) {
        struct broker_member *member = decided;
        size_t len = 0;
        decided = member->decided;
        member->decision.done = decision_done;
        member->before = catalog_get(broker->catalog);

        uint8_t *command = catalog_encode_node(
            member->id, catalog_node(image, member->id)->incarnation, member->action, term, &len);
        broker_propose(broker, &member->decision, STI_PROPOSAL_FREES_SPACE, command, len);
    }
    catalog_unref(image);
    return next;
}

void broker_cluster_on_leadership(struct broker *broker, bool leads, uint64_t term)
{
    struct broker_controller *c = &broker->cluster->controller;
    uint64_t now = sti_now_us(broker->host);

    if (!broker->clustered) {
        return;
    }

    pthread_mutex_lock(&c->mu);
    c->leads = leads;
    c->term = term;
    c->due_us = 0;
    sessions_restart(c, now);

    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        member->applied = 0;
        member->stalled = false;
    }
    pthread_mutex_unlock(&c->mu);

    monitor_schedule(broker, now);
    broker_periodic_task_schedule(&broker->cluster->recovery.periodic_task, now);
    broker_periodic_task_schedule(&broker->cluster->maintenance.periodic_task, now);
    broker_repair_on_leadership(broker);
}

/* ---- connections ---------------------------------------------------------------------------- */

static void member_add(struct broker *broker, const struct catalog_node *node)
{
    struct broker_controller *c = &broker->cluster->controller;
    const struct sti_binding *peer = &broker->cluster->peer;
    struct sti_peer_connection *connection = NULL;
    struct sti_err err;
    size_t len = strlen(node->address) + 1;

    struct broker_member *member = xcalloc(1, sizeof *member + len);

    atomic_init(&member->refs, 1);
    member->broker = broker;
    member->id = node->id;
    member->dialed_incarnation = node->incarnation;
    member->heard_us = member->unfenced_us = sti_now_us(broker->host);
    memcpy(member->address, node->address, len);

    const struct sti_peer_dial dial = {.struct_size = sizeof dial,
                                       .node_id = node->id,
                                       .address = member->address,
                                       .state = on_connection_state,
                                       .ctx = member,
                                       .flags = STI_PEER_DIAL_URGENT};

    /* This node is a member too, but needs no connection to itself. */
    if (node->id != broker->host->node->node_id &&
        sti_peer_of(peer)->dial(peer->self, &dial, &connection, &err) != STI_OK) {
        sti_log(broker->host, STI_LOG_WARN, "node_not_dialed", err.msg,
                STI_F_INT("node_id", node->id), STI_F_STR("address", node->address));
    }

    pthread_mutex_lock(&c->mu);
    member->connection = connection;
    member->next = c->members;
    c->members = member;
    pthread_mutex_unlock(&c->mu);
}

/* Unlink the member at `at`, hang up its connection, and release it. */
static void member_remove(struct broker *broker, struct broker_member **at)
{
    struct broker_controller *c = &broker->cluster->controller;
    struct broker_member *member = *at;

    pthread_mutex_lock(&c->mu);
    *at = member->next;
    pthread_mutex_unlock(&c->mu);

    if (member->connection != NULL) {
        sti_peer_of(&broker->cluster->peer)->hang_up(member->connection);
    }
    for (int lane = 0; lane < BROKER_LANES; lane++) {
        if (member->lanes[lane] != NULL) {
            sti_peer_of(&broker->cluster->peer)->hang_up(member->lanes[lane]);
        }
    }
    member_unref(member);
}

/* Cancel the gateway's long polls at a node, for which the drain of the peer plugin would wait. */
static void member_cancel_waits(struct broker *broker, struct broker_member *member)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    struct sti_peer_connection *waits = member->lanes[BROKER_LANE_WAITS];
    member->lanes[BROKER_LANE_WAITS] = NULL;
    pthread_mutex_unlock(&c->mu);

    if (waits != NULL) {
        sti_peer_of(&broker->cluster->peer)->hang_up(waits);
    }
}

/* Make the list of members match the registered nodes, and reset stuck connections.
 * @thread executor */
static uint64_t connections_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_controller *c = &broker->cluster->controller;
    const struct catalog_image *image = catalog_get(broker->catalog);

    for (struct broker_member **at = &c->members; *at != NULL;) {
        struct broker_member *member = *at;
        const struct catalog_node *node = catalog_node(image, member->id);
        if (node == NULL || strcmp(node->address, member->address) != 0) {
            member_remove(broker, at);
            continue;
        }

        if (broker_is_leaving(broker)) {
            member_cancel_waits(broker, member);
        }

        /* A new process has one session timeout to respond. An attempt to connect that began
         * before it ran can hang for longer, and the healthy node would be fenced. */
        bool restarted = member->dialed_incarnation != node->incarnation;
        member->dialed_incarnation = node->incarnation;

        pthread_mutex_lock(&c->mu);
        bool connecting = member->connection != NULL && member->up_us == 0;
        bool stuck = is_stuck(member, sti_now_us(broker->host)) || (restarted && connecting);
        struct sti_peer_connection *lanes[BROKER_LANES];
        memcpy((void *)lanes, (const void *)member->lanes, sizeof lanes);
        pthread_mutex_unlock(&c->mu);
        if (stuck) {
            sti_peer_of(&broker->cluster->peer)->sever(member->connection);
        }
        for (int lane = 0; stuck && lane < BROKER_LANES; lane++) {
            if (lanes[lane] != NULL) {
                sti_peer_of(&broker->cluster->peer)->sever(lanes[lane]);
            }
        }
        at = &member->next;
    }

    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        if (broker_member_find(c, image->nodes->nodes[i]->id) == NULL) {
            member_add(broker, image->nodes->nodes[i]);
        }
    }

    catalog_unref(image);
    monitor_schedule(broker, sti_now_us(broker->host));
    return BROKER_NEVER;
}

bool broker_is_connected(struct broker *broker, int32_t node_id)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, node_id);
    bool connected = member != NULL && member->up_us != 0;
    pthread_mutex_unlock(&c->mu);
    return connected;
}

int broker_controller_call(struct broker *broker, int32_t node_id, struct sti_peer_call *call)
{
    struct broker_controller *c = &broker->cluster->controller;
    int rc = STI_E_UNAVAILABLE;

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, node_id);
    if (member != NULL && member->connection != NULL) {
        rc = sti_peer_of(&broker->cluster->peer)->call(member->connection, call, NULL);
    }
    pthread_mutex_unlock(&c->mu);
    return rc;
}

int broker_lane_call(struct broker *broker, int32_t node_id, enum broker_lane lane,
                     struct sti_peer_call *call)
{
    struct broker_controller *c = &broker->cluster->controller;
    const struct sti_binding *peer = &broker->cluster->peer;

    pthread_mutex_lock(&c->mu);
    struct broker_member *member = broker_member_find(c, node_id);
    int rc = member != NULL && member->connection != NULL ? STI_OK : STI_E_UNAVAILABLE;
    if (lane == BROKER_LANE_WAITS && broker_is_leaving(broker)) {
        rc = STI_E_UNAVAILABLE; /* see member_cancel_waits */
    }
    if (rc == STI_OK && member->lanes[lane] == NULL) {
        const struct sti_peer_dial dial = {
            .struct_size = sizeof dial, .node_id = node_id, .address = member->address};
        rc = sti_peer_of(peer)->dial(peer->self, &dial, &member->lanes[lane], NULL);
    }

    if (rc == STI_OK) {
        rc = sti_peer_of(peer)->call(member->lanes[lane], call, NULL);
    }
    pthread_mutex_unlock(&c->mu);
    return rc;
}

int broker_query_call(struct broker *broker, int32_t node_id, struct sti_peer_call *call)
{
    return broker_lane_call(broker, node_id, BROKER_LANE_QUERIES, call);
}

int broker_query_send(struct broker *broker, int32_t node_id, struct sti_peer_call *call,
                      const struct ProtobufCMessage *message)
{
    size_t len = 0;
    uint8_t *data = catalog_pack(message, &len);
    struct sti_slice slice = sti_slice_borrow(data, len); /* copied by the call */

    call->struct_size = sizeof *call;
    call->service = BROKER_CLUSTER_SERVICE;
    call->request = &slice;
    call->request_count = 1;

    int rc = data == NULL ? STI_E_NO_MEMORY : broker_query_call(broker, node_id, call);
    free(data);
    return rc;
}

void broker_probe_peers_if_no_controller(struct broker *broker, uint64_t now_us)
{
    if (controller_is_silent(broker, now_us)) {
        monitor_schedule(broker, now_us);
    }
}

/* Returns the last time at which `node` certainly led none of this node's partitions, or 0. That is
 * so if its cluster state was not newer than this node's. A refused connection proves nothing,
 * because a firewall refuses connections to a node that runs.
 * @locks c->mu held */
static uint64_t confirmed_us(const struct broker_controller *c, const struct catalog_image *image,
                             const struct catalog_node *node)
{
    STI_ASSERT_LOCKED(&c->mu);
    const struct broker_member *member = broker_member_find(c, node->id);
    if (member == NULL) {
        return 0;
    }

    bool not_ahead = member->incarnation == node->incarnation && member->applied > 0 &&
                     member->applied <= image->index;
    return not_ahead ? member->responded_us : 0;
}

bool broker_confirm_leadership(struct broker *broker, const int32_t *nodes, uint32_t count)
{
    struct broker_controller *c = &broker->cluster->controller;
    uint64_t now = sti_now_us(broker->host);
    const struct catalog_image *image = catalog_get(broker->catalog);
    bool confirmed = true;

    pthread_mutex_lock(&c->mu);
    for (uint32_t i = 0; i < count; i++) {
        const struct catalog_node *node = catalog_node(image, nodes[i]);
        if (node == NULL) {
            confirmed = false;
            continue;
        }

        uint64_t when_us = confirmed_us(c, image, node);
        bool recent = when_us != 0 && when_us + broker_session_us(broker) > now;
        if (node->id != broker->host->node->node_id && !recent) {
            confirmed = false;
        }
    }
    pthread_mutex_unlock(&c->mu);

    catalog_unref(image);
    return confirmed;
}

static bool refuses_connections(struct broker *broker, int32_t id)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, id);
    bool refused = member != NULL && member->refused;
    pthread_mutex_unlock(&c->mu);
    return refused;
}

/* @param last_known  do not wait for confirmation from nodes that refuse connections */
static int check_current(struct broker *broker, bool last_known, struct sti_err *err)
{
    if (atomic_load(&broker->stalled)) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the disk of this node does not respond: connect to another node");
    }

    if (!broker->clustered || !broker_is_cut_off(broker, sti_now_us(broker->host))) {
        return STI_OK;
    }

    /* Without a controller, the image is still good if every node that could lead confirms it. */
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *self = catalog_node(image, broker->host->node->node_id);
    bool current = self != NULL && self->incarnation == broker->host->node->incarnation;
    for (uint32_t i = 0; current && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (node->fenced || node->controller_only) {
            continue;
        }
        current = broker_confirm_leadership(broker, &node->id, 1) ||
                  (last_known && refuses_connections(broker, node->id));
    }
    catalog_unref(image);

    if (current) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "this node has no contact to the cluster, or was removed from "
                       "it: connect to another node");
}

/* True if the controller may take this node out of the metadata quorum at any moment. Its cluster
 * state then stops changing, although it has contact for another session timeout. */
static bool is_ready_for_removal(struct broker *broker)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *self = catalog_node(image, broker->host->node->node_id);
    bool is_ready = self != NULL && self->leaving && catalog_replicas_on(image, self->id) == 0;

    catalog_unref(image);
    return is_ready;
}

int broker_check_metadata_current(struct broker *broker, struct sti_err *err)
{
    if (broker->clustered && is_ready_for_removal(broker)) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "this node is being removed from the cluster: connect to another node");
    }
    return check_current(broker, false, err);
}

int broker_check_last_known(struct broker *broker, struct sti_err *err)
{
    return check_current(broker, true, err);
}

/* True if other nodes probably have a controller, although this node has none. Nothing proves the
 * opposite, because nodes behind a broken network look like nodes that are down. */
static bool expects_quorum_elsewhere(struct broker *broker, const struct catalog_image *image)
{
    struct broker_controller *c = &broker->cluster->controller;
    uint64_t session = broker_session_us(broker);
    uint64_t now = sti_now_us(broker->host);
    uint32_t brokers = 0;
    uint32_t silent = 0;
    bool is_behind_others = false;

    pthread_mutex_lock(&c->mu);
    for (uint32_t i = 0; i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (node->fenced || node->controller_only) {
            continue;
        }

        brokers++;
        const struct broker_member *member = broker_member_find(c, node->id);
        if (member != NULL && node->id != broker->host->node->node_id) {
            bool responds = member->responded_us != 0 && member->responded_us + session > now;
            silent += !responds && !member->refused;
            is_behind_others |= responds && member->applied > image->index;
        }
    }
    pthread_mutex_unlock(&c->mu);

    /* A minority is more often cut off than the only survivor. If that lasts, its clients have
     * moved, and those that still come may have no other node. The limit also holds for a node
     * that is behind, because it cannot catch up without a quorum. */
    bool is_minority = 2 * silent >= brokers;
    bool is_recent = now < atomic_load(&broker->contact_until_us) + STALE_SESSIONS * session;
    return is_recent && (is_behind_others || is_minority);
}

enum sti_freshness broker_metadata_freshness(struct broker *broker, struct sti_err *err)
{
    if (broker_check_metadata_current(broker, err) == STI_OK) {
        return STI_METADATA_CURRENT;
    }
    if (atomic_load(&broker->stalled) || is_ready_for_removal(broker)) {
        return STI_METADATA_STALE;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *self = catalog_node(image, broker->host->node->node_id);
    bool registered = self != NULL && self->incarnation == broker->host->node->incarnation;
    bool is_stale = !registered || expects_quorum_elsewhere(broker, image);

    catalog_unref(image);
    return is_stale ? STI_METADATA_STALE : STI_METADATA_LAST_KNOWN;
}

/* For how long a guess stays the same. No usual retry interval of a client is a multiple of it. */
enum { GUESS_TURN_MS = 1300 };

struct voters {
    int32_t ids[CATALOG_REPLICATION_MAX];
    uint32_t count;
};

static void collect_voter(void *arg, const struct sti_metadata_member *member)
{
    struct voters *voters = arg;
    if (member->voter && voters->count < CATALOG_REPLICATION_MAX) {
        voters->ids[voters->count++] = member->node_id;
    }
}

/* True if most voters respond, and have no newer cluster state. No leader has changed then: the
 * election of a controller is only slow. */
static bool most_voters_confirm(struct broker *broker)
{
    const struct sti_metadata *metadata = sti_metadata_of(&broker->metadata);
    struct voters voters = {.count = 0};
    if (STI_IFACE_HAS(metadata, members)) {
        (void)metadata->members(broker->metadata.self, collect_voter, &voters);
    }

    uint32_t confirming = 0;
    for (uint32_t i = 0; i < voters.count; i++) {
        confirming += broker_confirm_leadership(broker, &voters.ids[i], 1);
    }
    return 2 * confirming > voters.count;
}

int32_t broker_guess_leader(struct broker *broker, const struct catalog_partition *partition,
                            bool may_read)
{
    bool is_cut_off = broker->clustered && broker_is_cut_off(broker, sti_now_us(broker->host));
    if (!is_cut_off || partition->leader < 0) {
        return partition->leader;
    }

    /* A node that refuses connections is a candidate, because it may run behind a firewall. */
    const struct catalog_image *image = catalog_get(broker->catalog);
    int32_t candidates[CATALOG_REPLICATION_MAX];
    uint32_t count = 0;
    for (uint32_t set = partition->isr | partition->eligible; set != 0; set &= set - 1) {
        int32_t id = partition->replicas[__builtin_ctz(set)];
        if (catalog_node_is_up(image, id) && !broker_confirm_leadership(broker, &id, 1)) {
            candidates[count++] = id;
        }
    }
    catalog_unref(image);

    if (count == 0 || most_voters_confirm(broker)) {
        return partition->leader;
    }

    /* librdkafka stays at the wrong node if a leader changes and changes back within milliseconds.
     * So the clock chooses, and responses of the same moment agree, also those of other nodes. */
    uint64_t turn = (uint64_t)sti_now_ms(broker->host) / GUESS_TURN_MS;
    if (!may_read && partition->leader == broker->host->node->node_id) {
        return candidates[turn % count];
    }
    return turn % 2 == 0 ? partition->leader : candidates[turn / 2 % count];
}

bool broker_reaches_registered(struct broker *broker, const struct catalog_node *node)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, node->id);
    bool reaches = member != NULL && member->up_us != 0 && member->connected == node->incarnation;
    pthread_mutex_unlock(&c->mu);
    return reaches;
}

uint64_t broker_registered_for_us(struct broker *broker, const struct catalog_node *node)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, node->id);
    bool seen = member != NULL && member->registered == node->incarnation;
    uint64_t passed_us = seen ? sti_now_us(broker->host) - member->registered_us : 0;
    pthread_mutex_unlock(&c->mu);
    return passed_us;
}

bool broker_is_newly_down(struct broker *broker, int32_t id)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, id);

    /* If the monitor is overdue, this process was paused, and that time does not count. */
    uint64_t watched_us = MIN(sti_now_us(broker->host), c->due_us);
    bool newly = member != NULL && watched_us < member->unfenced_us + broker_session_us(broker);
    pthread_mutex_unlock(&c->mu);
    return newly;
}

bool broker_any_peer_connected(struct broker *broker)
{
    struct broker_controller *c = &broker->cluster->controller;
    bool any = false;

    pthread_mutex_lock(&c->mu);
    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        any = any || member->up_us != 0;
    }
    pthread_mutex_unlock(&c->mu);
    return any;
}

bool broker_is_controller(struct broker *broker, uint64_t *term)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    bool leads = c->leads;
    *term = c->term;
    pthread_mutex_unlock(&c->mu);
    return leads;
}

void broker_controller_init(struct broker *broker)
{
    struct broker_controller *c = &broker->cluster->controller;
    pthread_mutex_init(&c->mu, NULL);
    c->barrier_timeout_us = BROKER_BARRIER_TIMEOUT_US;
    broker_periodic_task_init(&c->monitor, broker->host, monitor_run, broker);
    broker_periodic_task_init(&c->connections, broker->host, connections_run, broker);
}

void broker_controller_stop(struct broker *broker)
{
    struct broker_controller *c = &broker->cluster->controller;

    broker_periodic_task_stop(&c->connections);
    broker_periodic_task_stop(&c->monitor);
    broker_barriers_stop(broker);

    while (c->members != NULL) {
        member_remove(broker, &c->members);
    }
}

void broker_controller_fini(struct broker *broker)
{
    struct broker_controller *c = &broker->cluster->controller;
    broker_periodic_task_fini(&c->monitor);
    broker_periodic_task_fini(&c->connections);
    pthread_mutex_destroy(&c->mu);
}
