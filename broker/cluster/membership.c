/* membership.c -- registers this node with the cluster, and hands over its work when it stops.
 *
 *     all listeners are open -> record the incarnation -> propose the registration until it is
 *     applied -> the image names this process -> joined: topics are opened, requests are served
 *
 * The incarnation is recorded in a note, which the metadata plugin stores on this node only. The
 * note is on disk before the registration is proposed, and keeps earlier incarnations until the
 * registration is applied. If the cluster knows none of them, the data folder is new or a restored
 * copy, and its replicas count as lost (catalog/nodes.c).
 *
 * A registration is refused as outdated if the previous process has got a new partition meanwhile,
 * unless that process is fenced. A controller does not detect its own restart. So after
 * repeated refusals, the node proposes to fence its previous process.
 *
 * If all nodes were restored from copies, the leader epochs since the backup must not be used again
 * (partition/lifecycle/epoch_bump.c). A restored controller raises them before it registers, and the
 * other restored nodes register after it. So the restore of one node usually raises none.
 *
 * Between its registration and its join, the node proposes the commands that levels.c asks for.
 *
 * To stop cleanly, the node proposes to be fenced, so that other nodes lead its partitions. It then
 * resigns as metadata leader, if it is one. The transports serve until then.
 *
 * Failures are retried, and /ready reports the reason under "cluster". A node ID that another node
 * uses is refused until that node is fenced.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "broker/cluster/cluster.h"
#include "broker/common/note.h"
#include "lib/base/address.h"
#include "lib/base/period.h"
#include "lib/base/xalloc.h"
#include "streamit/gateway.h"
#include "streamit/internal/control.pb-c.h"
#include "streamit/minmax.h"
#include "streamit/transport.h"

enum {
    CHECK_US = 100000, /* the interval between checks of contact and registration */
    FAST_CHECK_US = 5000,
    RETRY_US = 250000,
    PUBLISH_US = 2000000, /* how long a reload waits for the registration of its listeners */
    RESIGN_US = 500000,   /* the time allowed for one attempt to resign as metadata leader */
    OUTDATED_MAX = 2,     /* one outdated registration is normal while the metadata catches up */
    KNOWN_MAX = 1000,     /* the most incarnations in the note */
    IDS_MAX = 50000       /* the most topic IDs that fit into a command */
};

static const char note_name[] = "registration";

/* ---- the note ------------------------------------------------------------------------------- */

static int note_write(struct broker *broker, const uint64_t *incarnations, uint32_t count,
                      bool power_lost, struct sti_err *err)
{
    Streamit__Internal__Registration note = STREAMIT__INTERNAL__REGISTRATION__INIT;

    note.n_incarnations = count;
    note.incarnations = (uint64_t *)(uintptr_t)incarnations;
    note.power_lost = power_lost;
    size_t len;
    uint8_t *data = catalog_pack(&note.base, &len);
    return broker_note_save_and_free(broker, note_name, data, len, err);
}

/* Add this process's incarnation to the note. */
static int note_add(struct broker *broker, struct sti_err *err)
{
    struct broker_membership *m = &broker->cluster->membership;
    int rc;

    Streamit__Internal__Registration *old = broker_note_load(
        broker, note_name, &streamit__internal__registration__descriptor, &rc, err);
    if (old == NULL) {
        return rc;
    }

    /* The oldest incarnation was registered, so it is always kept. The newer ones may have been. */
    size_t count = old->n_incarnations;
    size_t keep = MIN(count, KNOWN_MAX - 1);
    free(m->known);

    m->known = xcalloc(keep + 1, sizeof *m->known);
    m->known[0] = broker->host->node->incarnation;
    for (size_t i = 0; i < keep; i++) {
        m->known[i + 1] = old->incarnations[i + 1 == keep ? count - 1 : i];
    }
    m->known_count = (uint32_t)keep + 1;
    m->power_lost = old->power_lost || broker->host->node->last_end == STI_END_POWER_LOST;
    rc = note_write(broker, m->known, m->known_count, m->power_lost, err);

    m->note_written = rc == STI_OK;
    streamit__internal__registration__free_unpacked(old, NULL);
    return rc;
}

/* ---- the registration ----------------------------------------------------------------------- */

/* Record the result of a command. A failure is logged unless it repeats the previous one. */
static void command_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_membership *m = STI_CONTAINER_OF(proposal, struct broker_membership, proposal);
    struct broker *broker = proposal->broker;
    uint64_t now = sti_now_us(broker->host);

    pthread_mutex_lock(&m->mu);
    bool stale = status == STI_E_STALE_EPOCH; /* retry with the next image */
    bool quiet = status == STI_OK || stale || strcmp(m->last_error.msg, err->msg) == 0 ||
                 broker_is_leaving(broker); /* broker_cluster_leave logs the outcome */
    STI_ASSERT(m->proposing);
    m->proposing = false;
    m->outdated = stale ? m->outdated + 1 : 0;
    m->retry_us = status == STI_OK || stale ? now : now + RETRY_US;

    if (status == STI_OK) {
        m->registered_version = m->proposed_version;
        sti_err_clear(&m->last_error);
    } else {
        m->last_error = *err;
    }
    pthread_mutex_unlock(&m->mu);

    if (!quiet) {
        sti_log(broker->host, status == STI_E_IN_USE ? STI_LOG_ERROR : STI_LOG_WARN,
                status == STI_E_IN_USE ? "node_id_in_use" : "registration_failed", err->msg,
                STI_F_INT("node_id", broker->host->node->node_id),
                STI_F_STR("code", sti_status_name(status)));
    }

    broker_periodic_task_schedule(&m->periodic_task, stale ? now + FAST_CHECK_US : now);
}

/* Reserve m->proposal. Returns false if a command is in flight, or if the retry time has not
 * come. */
static bool command_begin(struct broker_membership *m, uint64_t now)
{
    pthread_mutex_lock(&m->mu);
    bool begin = !m->proposing && now >= m->retry_us;
    m->proposing = m->proposing || begin;
    pthread_mutex_unlock(&m->mu);
    return begin;
}

/* True if this node syncs the records of a topic without settings before it acknowledges them. */
static bool syncs_by_default(const struct broker *broker)
{
    const struct topic_config_defaults *defaults = broker->defaults;
    return defaults->flush_policy == STI_FLUSH_COMMIT &&
           !broker_storage_is_volatile(broker, defaults->storage);
}

/* Encode the registration of this process. Returns NULL if out of memory. */
static uint8_t *registration_encode(struct broker *broker, const struct catalog_image *image,
                                    size_t *len)
{
    const struct sti_node *node = broker->host->node;
    const struct broker_cluster *cluster = broker->cluster;
    struct broker_membership *m = &broker->cluster->membership;
    struct sti_peer_info info = {.struct_size = sizeof info, .address = ""};
    uint32_t empty_count = 0;

    const uint8_t **empty = broker_volatile_topics(broker, image, &empty_count);

    (void)sti_peer_of(&cluster->peer)->info(cluster->peer.self, &info, NULL);
    struct catalog_node self = {.id = node->node_id,
                                .controller_only = cluster->conf->controller_only,
                                .secured = broker_is_secured(broker),
                                .refuses = broker_check_auth_plugin(broker, NULL) != STI_OK,
                                .syncs = syncs_by_default(broker),
                                .incarnation = node->incarnation,
                                .level = catalog_level(),
                                .address = info.address,
                                .rack = cluster->conf->rack,
                                .version = node->version};
    broker_disk_id(broker, self.disk_id);

    /* If the list is too long, report a power failure instead. That also tells that these replicas
     * may lack records, because they never sync. If a cluster default has given one
     * flush.policy=commit, its storage refuses to open it, and it is reported as unwritable. */
    bool listed = empty_count <= IDS_MAX;
    struct catalog_register reg = {.node = &self,
                                   .known = m->known,
                                   .known_count = m->known_count,
                                   .seen = image->index,
                                   .empty = empty,
                                   .empty_count = listed ? empty_count : 0,
                                   .empty_unlisted = !listed,
                                   .end = CATALOG_END_KILLED};
    if (m->power_lost || !listed) {
        reg.end = CATALOG_END_POWER_LOST;
    } else if (node->last_end == STI_END_ORDERLY) {
        reg.end = CATALOG_END_STOPPED;
    }

    /* A reload may replace the listeners, so they are encoded under the lock. */
    pthread_mutex_lock(&m->mu);
    self.listeners = m->listeners.entries;
    self.listener_count = m->listeners.count;
    m->proposed_version = m->listeners_version;

    uint8_t *command = catalog_encode_register(&reg, len);
    pthread_mutex_unlock(&m->mu);

    free((void *)empty);
    return command;
}

/* Propose to fence the process that is registered as `node`. m->proposal must be reserved. */
static void propose_fence(struct broker *broker, const struct catalog_node *node)
{
    struct broker_membership *m = &broker->cluster->membership;
    size_t len = 0;

    m->proposal.broker = broker;
    m->proposal.done = command_done;
    uint8_t *command = catalog_encode_node(node->id, node->incarnation, CATALOG_FENCE, 0, &len);
    broker_propose(broker, &m->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

/* True if `node` is an unfenced earlier process on this data folder, and registrations keep being
 * refused as outdated. */
static bool blocks_registration(struct broker *broker, const struct catalog_node *node)
{
    struct broker_membership *m = &broker->cluster->membership;
    uint8_t disk_id[16];

    broker_disk_id(broker, disk_id);

    pthread_mutex_lock(&m->mu);
    bool refused = m->outdated >= OUTDATED_MAX;
    pthread_mutex_unlock(&m->mu);

    if (!refused || node == NULL || node->fenced) {
        return false;
    }
    return node->incarnation != broker->host->node->incarnation &&
           memcmp(node->disk_id, disk_id, sizeof disk_id) == 0;
}

static void jump_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_membership *m = STI_CONTAINER_OF(proposal, struct broker_membership, proposal);

    if (status == STI_OK) {
        pthread_mutex_lock(&m->mu);
        uint32_t topics = m->jumping;
        m->jumped += topics;
        pthread_mutex_unlock(&m->mu);

        sti_log(proposal->broker->host, STI_LOG_INFO, "epochs_raised",
                "the data folder is a copy: leader epochs were raised, so that consumers notice if "
                "records were lost",
                STI_F_UINT("topics", topics));
    }
    command_done(proposal, status, err);
}

/* Raise the leader epochs of the next topics. Returns false if none is left. */
static bool propose_jump(struct broker *broker, const struct catalog_image *image, uint64_t now)
{
    struct broker_membership *m = &broker->cluster->membership;
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    uint32_t count = 0;
    size_t len = 0;

    if (!command_begin(m, now)) {
        return true;
    }

    const uint8_t **ids = xcalloc(image->topic_count, sizeof *ids);
    while ((topic = catalog_next(image, &at)) != NULL) {
        ids[count++] = topic->id;
    }

    pthread_mutex_lock(&m->mu);
    uint32_t first = MIN(m->jumped, count);
    count = m->jumping = MIN(count - first, IDS_MAX);
    m->proposing = count > 0;
    pthread_mutex_unlock(&m->mu);

    if (count > 0) {
        int32_t by = broker_restore_jump(broker, image);
        uint8_t *command = catalog_encode_recovery_bump(ids + first, count, by, &len);
        m->proposal.broker = broker;
        m->proposal.done = jump_done;
        broker_propose(broker, &m->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
    }

    free((void *)ids);
    return count > 0;
}

/* Take the next step of a restored node before its registration. Returns false if none is left. */
static bool restore_step(struct broker *broker, const struct catalog_image *image, uint64_t now)
{
    struct broker_membership *m = &broker->cluster->membership;
    uint64_t term;
    int32_t leader = -1;

    /* A controller has applied all commands, so its image has every topic. */
    if (sti_metadata_of(&broker->metadata)->is_leader(broker->metadata.self, &term, &leader)) {
        return propose_jump(broker, image, now);
    }
    if (leader < 0) {
        m->jump_us = 0;
        return true;
    }

    const struct catalog_node *controller = catalog_node(image, leader);
    if (controller != NULL && broker_reaches_registered(broker, controller)) {
        return false;
    }

    /* A controller that cannot register must not keep this node out. */
    if (m->jump_us == 0) {
        m->jump_us = now + broker_session_us(broker);
    }
    return now < m->jump_us || propose_jump(broker, image, now);
}

static void node_register(struct broker *broker, const struct catalog_image *image, uint64_t now)
{
    struct broker_membership *m = &broker->cluster->membership;
    const struct catalog_node *node = catalog_node(image, broker->host->node->node_id);
    struct sti_err err;
    size_t len = 0;

    if (broker_restore_is_pending(broker) && restore_step(broker, image, now)) {
        return;
    }

    broker_restore_end(broker);
    if (!command_begin(m, now)) {
        return;
    }

    if (blocks_registration(broker, node)) {
        propose_fence(broker, node);
        return;
    }

    m->proposal.broker = broker;
    m->proposal.done = command_done;

    if (!m->note_written && note_add(broker, &err) != STI_OK) {
        command_done(&m->proposal, err.code, &err);
        return;
    }

    uint8_t *command = registration_encode(broker, image, &len);
    broker_propose(broker, &m->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

/* Start serving, now that the image contains the registration of this process. */
static void join(struct broker *broker)
{
    struct broker_membership *m = &broker->cluster->membership;
    struct sti_err err;

    m->joined = true;
    sti_log(broker->host, STI_LOG_INFO, "node_registered", "registered this node with the cluster",
            STI_F_INT("node_id", broker->host->node->node_id));
    if (note_write(broker, &broker->host->node->incarnation, 1, false, &err) != STI_OK) {
        sti_log(broker->host, STI_LOG_WARN, "registration_note_failed", err.msg);
    }

    broker_restore_save(broker);
    broker_record_contact(broker, sti_now_us(broker->host));
    broker_producer_ids_reserve(broker);
    broker->cluster->callbacks->joined(broker);

    /* Whoever waits for this line must not be refused because the node is starting. */
    sti_log(broker->host, STI_LOG_INFO, "node_joined", "this node has joined the cluster",
            STI_F_INT("node_id", broker->host->node->node_id));
}

/* ---- listeners ------------------------------------------------------------------------------ */

static void listeners_clear(struct broker_listeners *list)
{
    for (uint32_t i = 0; i < list->count; i++) {
        free((void *)(uintptr_t)list->entries[i].name);
        free((void *)(uintptr_t)list->entries[i].host);
    }
    free(list->entries);
}

static void listeners_add(struct broker_listeners *list, const char *instance, const char *host,
                          int32_t port)
{
    list->entries = xrealloc(list->entries, (list->count + 1u) * sizeof *list->entries);
    list->entries[list->count++] =
        (struct catalog_listener){.name = xstrdup(instance), .host = xstrdup(host), .port = port};
}

struct endpoints {
    struct broker_listeners list;
    const struct catalog_node *known;
    bool differs;
};

static void endpoint_add(void *arg, const struct sti_binding *binding)
{
    struct endpoints *found = arg;
    const struct sti_transport *transport = (const void *)binding->vtable;
    const struct catalog_listener *known = catalog_node_listener(found->known, binding->name);
    struct sti_endpoint at = {.struct_size = sizeof at};

    bool redirects = (transport->iface.caps & STI_TRANSPORT_GATEWAY_ONLY) == 0;
    if (redirects && transport->endpoint(binding->self, &at, NULL) == STI_OK) {
        char host[256] = "";
        (void)address_advertised_host(host, sizeof host, at.host, "");
        listeners_add(&found->list, binding->name, host, at.port);
        found->differs |= known == NULL || known->port != at.port || strcmp(known->host, host) != 0;
    }
}

static bool listeners_are_registered(struct broker_membership *m)
{
    pthread_mutex_lock(&m->mu);
    bool registered = m->registered_version == m->listeners_version;
    pthread_mutex_unlock(&m->mu);
    return registered;
}

void broker_listeners_publish(struct broker *broker)
{
    struct broker_membership *m = &broker->cluster->membership;

    /* Only this thread changes the list. */
    const struct catalog_node known = {.listeners = m->listeners.entries,
                                       .listener_count = m->listeners.count};
    struct endpoints found = {.known = &known};

    broker->host->each(broker->host->ctx, STI_TRANSPORT_ID, endpoint_add, &found);
    bool changes = found.differs || found.list.count != known.listener_count;
    struct broker_listeners unused = changes ? m->listeners : found.list;

    if (changes) {
        pthread_mutex_lock(&m->mu);
        m->listeners = found.list;
        m->listeners_version++;
        pthread_mutex_unlock(&m->mu);
    }

    listeners_clear(&unused);
    if (changes && broker->clustered && broker_is_reloading(broker)) {
        uint64_t now = sti_now_us(broker->host);
        broker_periodic_task_schedule(&m->periodic_task, now);
        while (!listeners_are_registered(m) && sti_now_us(broker->host) < now + PUBLISH_US) {
            (void)usleep(FAST_CHECK_US);
        }
    }
}

/* ---- the feature level ---------------------------------------------------------------------- */

/* Every node proposes these commands. If that of another one came first, the next image decides. */
static void level_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    command_done(proposal, status == STI_E_PRECONDITION ? STI_E_STALE_EPOCH : status, err);
}

/* Propose the next step towards `level`. m->proposal must be reserved. */
static void propose_level(struct broker *broker, const struct catalog_image *image, uint32_t level)
{
    struct broker_membership *m = &broker->cluster->membership;
    size_t len = 0;

    m->proposal.done = level_done;
    uint8_t *command = broker_level_step(broker, image, level, &len);
    broker_propose(broker, &m->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

/* ---- leaving -------------------------------------------------------------------------------- */

/* End the handover, which wakes broker_cluster_leave. @thread periodic task */
static void leave_end(struct broker_membership *m)
{
    if (!m->handed_over) {
        m->handed_over = true;
        sti_work_end(m->handover);
    }
}

/* Take the next step of the handover: get this node fenced, then resign as metadata leader.
 * @thread periodic task */
static void leave_run(struct broker *broker, const struct catalog_image *image, uint64_t now)
{
    const struct sti_metadata *metadata = sti_metadata_of(&broker->metadata);
    const struct sti_node *self = broker->host->node;
    const struct catalog_node *node = catalog_node(image, self->node_id);
    struct broker_membership *m = &broker->cluster->membership;
    uint32_t others = 0;
    uint64_t term;
    int32_t leader;

    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *other = image->nodes->nodes[i];
        if (other->id != self->node_id && !other->fenced) {
            others++;
        }
    }

    bool registered = node != NULL && node->incarnation == self->incarnation;
    if (!registered || others == 0 || !broker_any_peer_connected(broker) ||
        broker_is_cut_off(broker, now)) {
        leave_end(m); /* no other node can take over */
    } else if (!node->fenced) {
        /* The fence moves this node's partitions to other leaders. */
        if (command_begin(m, now)) {
            propose_fence(broker, node);
        }
    } else if (metadata->is_leader(broker->metadata.self, &term, &leader) &&
               STI_IFACE_HAS(metadata, resign)) {
        if (now >= m->resign_us) {
            metadata->resign(broker->metadata.self);
            m->resign_us = now + RESIGN_US;
        }
    } else {
        leave_end(m);
    }
}

/* Log why the handover is incomplete. It needs the controller and a majority of the voters. */
static void log_incomplete_handover(struct broker *broker)
{
    char awaited[64] = "most voters, to elect a controller";
    uint64_t term;
    int32_t leader;

    if (sti_metadata_of(&broker->metadata)->is_leader(broker->metadata.self, &term, &leader)) {
        (void)snprintf(awaited, sizeof awaited, "the other voters; this node is the controller");
    } else if (leader >= 0) {
        (void)snprintf(awaited, sizeof awaited, "the controller, node %d", leader);
    }

    sti_log(broker->host, STI_LOG_WARN, "handover_incomplete",
            "this node stops before other nodes lead its partitions: they take over after it has "
            "ended",
            STI_F_STR("waited_for", awaited));
}

void broker_cluster_leave(struct broker *broker, uint32_t deadline_ms)
{
    struct broker_membership *m = &broker->cluster->membership;
    if (broker->clustered && !m->handover_awaited) {
        m->handover_awaited = true;
        atomic_store(&m->leaving, true);
        broker_periodic_task_schedule(&m->periodic_task, sti_now_us(broker->host));
        broker_periodic_task_schedule(&broker->cluster->controller.connections,
                                      sti_now_us(broker->host));

        if (sti_work_wait(m->handover, deadline_ms, NULL) != STI_OK) {
            log_incomplete_handover(broker);
        }
    }
}

/* ---- the periodic task ---------------------------------------------------------------------- */

/* Wake all waiting fetches. After a loss of contact, their records may go to another leader.
 * @param abandons_acks  also fail the batches that wait in partitions which this node does not
 *                       serve. A node that stops always does, since its transports wait for every
 *                       response.
 * @return true if a follower on this node has served a consumer in the last seconds */
static bool wake_requests(struct broker *broker, bool abandons_acks)
{
    uint64_t now = sti_now_us(broker->host);
    bool has_consumers = false;
    struct broker_topic **topics = NULL;

    int64_t count = broker_table_all(broker, &topics);
    for (int64_t i = 0; i < count; i++) {
        struct broker_partition *part;
        int32_t at = 0;
        while ((part = broker_partition_next(topics[i], &at)) != NULL) {
            has_consumers |= broker_follower_has_consumers(part, now);

            broker_wake_fetches(part, BROKER_WAKE_ALL);
            if (abandons_acks || broker_is_leaving(broker)) {
                broker_partition_abandon_acks(part);
            }
            broker_partition_unref(part);
        }
        broker_topic_unref(topics[i]);
    }

    free(topics);
    return has_consumers;
}

void broker_cluster_hand_over(void *self, uint32_t deadline_ms)
{
    struct broker *broker = self;
    if (!broker->clustered) {
        return;
    }

    uint64_t due_us = sti_now_us(broker->host) + (uint64_t)deadline_ms * 1000u;
    broker_cluster_leave(broker, deadline_ms);

    /* librdkafka waits minutes for a follower that has gone without naming the leader. So stay
     * until the consumers that are between two fetches have had time for the next one. */
    while (wake_requests(broker, /* abandons_acks */ false) &&
           sti_now_us(broker->host) + CHECK_US < due_us) {
        (void)usleep(CHECK_US);
    }
}

/* Log changes of the contact with the controller, and report the membership to /ready.
 * @param old_node  the node whose feature level keeps this one from joining, or -1 */
static void contact_check(struct broker *broker, bool registered, int32_t old_node)
{
    const struct sti_host *host = broker->host;
    struct broker_membership *m = &broker->cluster->membership;
    char detail[320] = "";
    uint64_t term;
    int32_t leader = -1;

    (void)sti_metadata_of(&broker->metadata)->is_leader(broker->metadata.self, &term, &leader);
    if (leader < 0) {
        snprintf(detail, sizeof detail,
                 "no contact to a majority of the nodes that keep the metadata");
    } else if (old_node >= 0) {
        snprintf(detail, sizeof detail,
                 "node %d is too old for a rolling upgrade to this version: stop it and upgrade it "
                 "too, or first upgrade all nodes to 0.7.0",
                 old_node);
    } else if (!registered) {
        pthread_mutex_lock(&m->mu);
        snprintf(detail, sizeof detail, "%s%s%s",
                 m->joined ? "this node was removed from the cluster, or another uses its node_id"
                           : "this node is not registered with the cluster yet",
                 m->last_error.code == STI_OK ? "" : ": ", m->last_error.msg);
        pthread_mutex_unlock(&m->mu);
    }

    uint64_t now = sti_now_us(host);
    if (m->joined) {
        broker_probe_peers_if_no_controller(broker, now);
    }

    bool cut_off = m->joined && broker_is_cut_off(broker, now);
    if (cut_off && detail[0] == '\0') {
        snprintf(detail, sizeof detail, "no contact from the controller");
    }
    if (cut_off != m->cut_off) {
        m->cut_off_us = now;
        sti_log(
            host, cut_off ? STI_LOG_WARN : STI_LOG_INFO, cut_off ? "contact_lost" : "contact_found",
            cut_off
                ? "no contact from the controller within the session timeout: this node serves "
                  "only partitions that no other node can lead, and refers clients to other nodes"
                : "this node is part of the cluster again");
    }

    /* A Kafka producer looks for a new leader only after a response. But the outcome of an
     * abandoned batch is unknown, so a short loss of contact must not cause that. */
    bool stays_cut_off = cut_off && now - m->cut_off_us >= broker_session_us(broker);
    if (cut_off || atomic_load(&broker->stalled)) {
        (void)wake_requests(broker, stays_cut_off); /* another node may lead by now */
    }

    m->cut_off = cut_off;
    host->health(host->ctx, "cluster", detail[0] == '\0' ? STI_HEALTH_OK : STI_HEALTH_NOT_READY,
                 detail);
}

static bool serves_anonymous(const struct catalog_node *node)
{
    return !node->secured && !node->refuses;
}

/* Returns the ID of a secured node because of which this node must refuse clients, or -1. Nodes
 * that are down count too; otherwise stopping a secured node would expose the cluster.
 *
 * A minority of secured nodes does not stop an open cluster. But only a node that has served
 * anonymous clients before may go on, so that new nodes cannot outvote a secured cluster. */
static int32_t secured_node(struct broker_membership *m, const struct catalog_image *image,
                            const struct sti_node *self)
{
    const struct catalog_node *own = catalog_node(image, self->node_id);
    uint32_t count = image->nodes == NULL ? 0 : image->nodes->count;
    uint32_t open = 0;
    int32_t secured = -1;
    for (uint32_t i = 0; i < count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        open += serves_anonymous(node);
        secured = secured < 0 && node->secured && node != own ? node->id : secured;
    }

    bool majority = open * 2 > count;
    if (own == NULL || own->incarnation != self->incarnation) {
        m->was_open = own != NULL && serves_anonymous(own); /* as the previous process */
    } else {
        m->was_open = secured < 0 || (m->was_open && majority);
    }

    return m->was_open && majority ? -1 : secured;
}

/* Report a working broker that lacks a listener of this node. Clients of that listener are not told
 * its address. */
static void listeners_compare(struct broker *broker, const struct catalog_image *image,
                              const struct catalog_node *own)
{
    struct broker_membership *m = &broker->cluster->membership;
    char detail[192] = "";
    for (uint32_t i = 0; i < image->nodes->count; i++) {
        const struct catalog_node *other = image->nodes->nodes[i];
        for (uint32_t k = 0; !other->fenced && !other->controller_only && k < own->listener_count;
             k++) {
            const char *name = own->listeners[k].name;
            if (detail[0] == '\0' && catalog_node_listener(other, name) == NULL) {
                (void)snprintf(detail, sizeof detail, "node %d has no listener named %s", other->id,
                               name);
            }
        }
    }

    if (detail[0] != '\0' || m->listeners_differ) {
        m->listeners_differ = detail[0] != '\0';
        broker->host->health(broker->host->ctx, "listeners_differ",
                             m->listeners_differ ? STI_HEALTH_ADVICE : STI_HEALTH_OK, detail);
    }
}

static uint64_t membership_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_membership *m = &broker->cluster->membership;
    const struct sti_host *host = broker->host;
    uint64_t now = sti_now_us(host);

    int state = host->node_state(host->ctx);
    if (state == STI_NODE_STARTING) {
        return now + FAST_CHECK_US; /* not all listeners are open */
    }

    /* Start the handover early, while the transports are still finishing their requests. */
    if (state >= STI_NODE_DRAINING) {
        atomic_store(&m->leaving, true);
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *node = catalog_node(image, host->node->node_id);
    bool registered = node != NULL && node->incarnation == host->node->incarnation;
    bool listeners_current = listeners_are_registered(m);

    /* This must be known before the node serves clients. */
    broker_set_secured_node(broker, secured_node(m, image, host->node));
    bool current = registered && listeners_current && node->secured == broker_is_secured(broker) &&
                   node->refuses == (broker_check_auth_plugin(broker, NULL) != STI_OK) &&
                   node->syncs == syncs_by_default(broker);
    bool leaving = atomic_load(&m->leaving);
    uint32_t level = broker_level_due(image, host->node);
    bool finalize = !catalog_level_finalized(image, level);
    const struct catalog_node *awaited = finalize ? broker_level_awaited(image, level) : NULL;
    int32_t old_node = registered && awaited != NULL ? awaited->id : -1;

    /* A process that has joined and then lost its registration was removed, and stays out. */
    bool must_register = registered ? !current : !m->joined;

    if (leaving) {
        if (!m->handed_over) {
            leave_run(broker, image, now);
        }
    } else if (must_register) {
        node_register(broker, image, now);
    } else if (current && finalize && old_node < 0 && command_begin(m, now)) {
        propose_level(broker, image, level);
    }

    if (current) {
        listeners_compare(broker, image, node);
    }

    catalog_unref(image);

    /* A node joins only after the level that is due is finalized. */
    registered = registered && (m->joined || !finalize);
    contact_check(broker, registered, old_node);

    if (registered && !m->joined && !atomic_load(&m->leaving)) {
        join(broker);
    }

    bool hands_over = atomic_load(&m->leaving) && !m->handed_over;
    return hands_over ? now + FAST_CHECK_US : period_next_us(now, CHECK_US);
}

/* A power failure is recorded before the node is ready. If the process were killed later, the next
 * start would otherwise see only the kill. A failed write is retried before the registration. */
void broker_membership_start(struct broker *broker)
{
    struct sti_err err;
    if (broker->host->node->last_end == STI_END_POWER_LOST) {
        (void)note_add(broker, &err);
    }

    broker_periodic_task_schedule(&broker->cluster->membership.periodic_task,
                                  sti_now_us(broker->host));
}

void broker_membership_init(struct broker *broker)
{
    struct broker_membership *m = &broker->cluster->membership;

    pthread_mutex_init(&m->mu, NULL);
    broker_periodic_task_init(&m->periodic_task, broker->host, membership_run, broker);

    m->handover = xcheck(sti_work_new());
    sti_work_begin(m->handover);
}

void broker_membership_fini(struct broker *broker)
{
    struct broker_membership *m = &broker->cluster->membership;

    listeners_clear(&m->listeners);
    free(m->known);
    broker_periodic_task_fini(&m->periodic_task);
    sti_work_free(m->handover);
    pthread_mutex_destroy(&m->mu);
}
