/* bootstrap.c -- makes a node a member, by creating a cluster or joining one.
 *
 * A node with an empty folder asks every address of node.cluster. If any node has a cluster, it
 * joins that cluster with a new Raft id and without a vote. If all nodes are empty, the one with
 * the smallest node id creates a cluster alone, and the others then join it. Thus three first
 * starts create one cluster, and two replaced disks never create a second one. A node that is not
 * listed never creates a cluster.
 *
 * A cluster can outlive all listed nodes, because its votes move. Its members keep calling their
 * addresses. So a node reports that it is empty only after it has listened for such a call. Once it
 * is called, it does not report that until it is restarted: a caller that falls silent may only be
 * down. It joins the caller if no listed node has a cluster, and the caller has a leader. Without a
 * leader it could not be admitted, and its folder would be tied to a cluster that may be abandoned.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"
#include "lib/base/localhost.h"
#include "streamit/minmax.h"

enum {
    JOIN_RETRY_US = 500000,
    WARN_INTERVAL_US = 10000000,
    FAST_JOIN_US = 1000000,
    LEADER_LOST_US = 3000000,

    /* How long an empty node listens. By default, a member dials again after at most 0.5 s. If the
     * machine was silent, TCP adds up to 2 s, which cannot happen on a loopback address. */
    LISTEN_US = 3000000,
    LISTEN_LOOPBACK_US = 1000000,
    CALL_WARN_US = 2000000 /* a node that can join its caller has done so by then */
};

struct creation {
    struct sti_task task; /* runs on the disk strand */
    struct quorum_event event;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    bool new_cluster;
    int status;
    struct sti_err err;
};

uint64_t quorum_new_raft_id(const struct sti_host *host)
{
    uint64_t id = 0;
    while (id == 0) {
        host->random(host->ctx, &id, sizeof id);
        id >>= 1; /* some tools handle only signed numbers */
    }
    return id;
}

/* Write the first records of a member.
 * @param uncertain  out: as quorum_log_write
 * @thread the disk strand, or the caller of open */
static int create_raft_log(struct quorum *quorum, const char *cluster_id, bool new_cluster,
                           bool *uncertain, struct sti_err *err)
{
    const struct sti_host *host = quorum->host;
    struct quorum_records records = {.bytes = QUORUM_BUFFER};
    uint64_t raft_id = quorum_new_raft_id(host);

    if (new_cluster) {
        quorum_record_vote(&records, 1, 0);
        quorum_record_only_voter(&records, 1, 1, raft_id);
    }

    int rc = quorum_log_begin(&quorum->raft_log, cluster_id, raft_id, false, &records,
                              &quorum->stored, uncertain, err);
    if (rc == STI_OK) {
        rc = host->cluster_join(host->ctx, cluster_id, err);
    }

    quorum_buffer_fini(&records.bytes);
    return rc;
}

int quorum_bootstrap_single(struct quorum *quorum, const char *cluster_id, struct sti_err *err)
{
    bool uncertain; /* any error fails the start */
    return create_raft_log(quorum, cluster_id, true, &uncertain, err);
}

static void on_raft_log_created(struct quorum *quorum, struct quorum_event *event)
{
    struct creation *creation = STI_CONTAINER_OF(event, struct creation, event);
    const struct sti_host *host = quorum->host;

    if (quorum->closing) {
        quorum_stored_fini(&quorum->stored); /* C-Raft will not start, and so not load it */
    } else if (creation->status == STI_OK) {
        creation->status = quorum_start_raft(quorum, &creation->err);
    }

    quorum->creating = false;
    if (creation->status != STI_OK) {
        sti_log(host, STI_LOG_ERROR, "metadata_not_begun",
                "the node could not join the cluster; it tries again",
                STI_F_STR("cause", creation->err.msg));
    } else {
        sti_log(host, STI_LOG_INFO, creation->new_cluster ? "cluster_founded" : "cluster_joined",
                creation->new_cluster ? "this node created a new cluster"
                                      : "this node is now a member of the cluster",
                STI_F_STR("cluster_id", creation->cluster_id),
                STI_F_UINT("raft_id", quorum->self.raft_id));
        host->health(host->ctx, "membership", STI_HEALTH_OK, "");
        quorum_links_announce(quorum);
        quorum->fast_join_us = sti_now_us(host) + FAST_JOIN_US;
    }

    free(creation);
}

static void create_raft_log_run(struct sti_task *task)
{
    struct creation *creation = (struct creation *)(void *)task;
    struct quorum *quorum = creation->event.quorum;
    bool uncertain;
    STI_ASSERT_ON_STRAND(&quorum->disk);

    sti_err_clear(&creation->err);
    creation->status = create_raft_log(quorum, creation->cluster_id, creation->new_cluster,
                                       &uncertain, &creation->err);

    if (uncertain) {
        quorum_io_die(quorum->host, &creation->err); /* a retry would append to an unknown tail */
    }

    quorum_post(quorum, &creation->event, on_raft_log_created);
    quorum_work_end(quorum);
}

static void schedule_creation(struct quorum *quorum, const char *cluster_id, bool new_cluster)
{
    struct creation *creation = xcalloc(1, sizeof *creation);
    creation->task.run = create_raft_log_run;
    creation->event.quorum = quorum;
    creation->new_cluster = new_cluster;
    (void)snprintf(creation->cluster_id, sizeof creation->cluster_id, "%s", cluster_id);
    quorum->creating = true;
    quorum_work_begin(quorum);
    quorum->host->strand_post(quorum->host->ctx, &quorum->disk, &creation->task);
}

/* True if this node is listed, and all listed nodes have responded and have no smaller node id.
 * @param missing  out: the address of a node that has not responded, or NULL */
static bool can_create_cluster(const struct quorum *quorum, const char **missing)
{
    bool allowed = quorum->listed;

    *missing = NULL;
    for (const struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        if (link->configured && (link->state != STI_PEER_UP || !link->identified)) {
            *missing = link->address;
        }
        if (link->configured && link->identity.node_id < quorum->self.node_id) {
            allowed = false;
        }
    }
    return allowed && *missing == NULL;
}

void quorum_bootstrap_listen(struct quorum *quorum)
{
    bool is_loopback = localhost_is_address(quorum->self.address);
    quorum->listen_until_us =
        sti_now_us(quorum->host) + (is_loopback ? LISTEN_LOOPBACK_US : LISTEN_US);
    quorum->warn_us = sti_now_us(quorum->host) + WARN_INTERVAL_US;
}

void quorum_bootstrap_called(struct quorum *quorum, const struct quorum_identity *caller)
{
    STI_ASSERT(!quorum->running && caller->raft_id != 0);

    /* The listed nodes get time to respond, because the caller may belong to an older cluster. */
    if (quorum->caller.raft_id == 0) {
        quorum_bootstrap_listen(quorum);
        quorum->warn_us = quorum->listen_until_us + CALL_WARN_US;
    }
    quorum->caller = *caller;
}

static bool has_listened(const struct quorum *quorum)
{
    return sti_now_us(quorum->host) >= quorum->listen_until_us;
}

bool quorum_knows_no_cluster(const struct quorum *quorum)
{
    char cluster_id[STI_CLUSTER_ID_LEN + 1];

    /* A node that has lost only its metadata still has its cluster id. */
    quorum->host->cluster_id(quorum->host->ctx, cluster_id);
    return has_listened(quorum) && quorum->caller.raft_id == 0 && cluster_id[0] == '\0';
}

/* Say why this node is not a member yet. @param missing  as for can_create_cluster */
static void log_wait(struct quorum *quorum, const char *missing)
{
    const struct sti_host *host = quorum->host;
    const struct quorum_identity *caller = &quorum->caller;

    if (caller->raft_id != 0) {
        const char *reason =
            "an existing cluster has called this node, but has no controller or cannot be reached: "
            "start its voters; for a new cluster, stop all nodes of the old one, and restart this "
            "node";
        host->health(host->ctx, "membership", STI_HEALTH_NOT_READY, reason);
        sti_log(host, STI_LOG_WARN, "cluster_exists", reason,
                STI_F_STR("cluster_id", caller->cluster_id), STI_F_INT("caller", caller->node_id),
                STI_F_STR("address", caller->address));
    } else if (!quorum_knows_no_cluster(quorum)) {
        sti_log(host, STI_LOG_WARN, "cluster_not_formed",
                "the data folder belongs to a cluster, but has no metadata: start another node of "
                "that cluster; for a new cluster, use an empty folder");
    } else if (missing != NULL) {
        sti_log(host, STI_LOG_WARN, "cluster_not_formed",
                "waiting for all nodes of node.cluster, because one of them may belong to a "
                "cluster already; start the others, or correct the list; if they run, see their "
                "logs",
                STI_F_STR("no_answer_from", missing));
    }
}

/* Return a link to a member of a cluster, or NULL.
 * @param configured  true: a node of node.cluster; false: one that has called this node */
static const struct quorum_link *find_member(const struct quorum *quorum, bool configured)
{
    for (const struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        if (link->configured == configured && link->identified && link->identity.raft_id != 0) {
            return link;
        }
    }
    return NULL;
}

static void create_cluster(struct quorum *quorum)
{
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    uint8_t bytes[STI_CLUSTER_ID_LEN / 2];

    quorum->host->random(quorum->host->ctx, bytes, sizeof bytes);
    for (size_t i = 0; i < sizeof bytes; i++) {
        (void)snprintf(cluster_id + 2 * i, 3, "%02x", bytes[i]);
    }
    schedule_creation(quorum, cluster_id, true);
}

static void discover_cluster(struct quorum *quorum, uint64_t now_us)
{
    const struct quorum_link *link = find_member(quorum, true);
    if (link != NULL) {
        schedule_creation(quorum, link->identity.cluster_id, false);
        return;
    }

    link = has_listened(quorum) ? find_member(quorum, false) : NULL;
    if (link != NULL) {
        sti_log(quorum->host, STI_LOG_WARN, "cluster_called",
                "this node joins the cluster that has called it, because it has found none in "
                "node.cluster; for a new cluster, stop all nodes of the old one, and start again "
                "with empty data folders",
                STI_F_STR("cluster_id", link->identity.cluster_id),
                STI_F_INT("caller", link->identity.node_id), STI_F_STR("address", link->address));
        schedule_creation(quorum, link->identity.cluster_id, false);
        return;
    }

    const char *missing;
    if (can_create_cluster(quorum, &missing) && quorum_knows_no_cluster(quorum)) {
        create_cluster(quorum);
    } else if (now_us >= quorum->warn_us) {
        quorum->warn_us = now_us + WARN_INTERVAL_US;
        log_wait(quorum, missing);
    }
}

static void on_join_response(struct quorum *quorum, struct quorum_event *event)
{
    struct quorum_call *call = quorum_call_of(event);
    if (call->status == STI_E_PRECONDITION && !quorum->closing && !quorum->removed) {
        quorum->removed = true;
        const char *reason =
            "this node was removed from the cluster; to add it again, stop it, remove "
            "its data folder and start it";
        quorum->host->health(quorum->host->ctx, "membership", STI_HEALTH_NOT_READY, reason);
        sti_log(quorum->host, STI_LOG_ERROR, "metadata_removed", reason);
    }
    quorum_call_free(call);
}

/* True if no leader has been heard for a while. A removed node notices its removal only this way.
 * C-Raft's election timer cannot tell, because it restarts by itself on a node without a vote. */
static bool has_lost_leader(struct quorum *quorum, uint64_t now_us)
{
    int state = (int)raft_state(&quorum->raft);
    if (state == RAFT_CANDIDATE) {
        return true;
    }

    /* A restored member does not stand for election, so it never becomes a candidate. */
    if (quorum->io.trust != QUORUM_TRUSTED && quorum->leader_id == 0) {
        return true;
    }
    return state == RAFT_FOLLOWER && now_us >= quorum->heard_us + LEADER_LOST_US;
}

bool quorum_has_leader(struct quorum *quorum)
{
    return quorum->running && quorum->leader_id != 0 &&
           !has_lost_leader(quorum, sti_now_us(quorum->host));
}

/* Ask to join, unless the cluster has this node as a member with its current address. */
static void ensure_membership(struct quorum *quorum, uint64_t now_us)
{
    const struct quorum_member *member = quorum_member_of(&quorum->members, quorum->self.raft_id);
    bool leaderless = has_lost_leader(quorum, now_us);

    /* Without a leader, our own list of members may be stale, and proves nothing. */
    bool is_member = !leaderless && member != NULL;
    bool is_current = is_member && member->identity.node_id == quorum->self.node_id &&
                      strcmp(member->identity.address, quorum->self.address) == 0;
    if (is_current || now_us < quorum->join_us || quorum->removed) {
        return;
    }

    quorum->join_us = now_us + JOIN_RETRY_US;
    struct buffer out = QUORUM_BUFFER;
    quorum_identity_put(&out, &quorum->self);

    /* A member proposes the change itself. Any other node must ask the members to do it. */
    if (is_member || quorum_leads(quorum)) {
        quorum_propose_internal(quorum, QUORUM_JOIN, out.data, out.len);
        quorum_buffer_fini(&out);
        return;
    }

    for (struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        bool is_usable = link->state == STI_PEER_UP && link->identified;
        if (is_usable && quorum_is_same_cluster(quorum, &link->identity) &&
            link->identity.raft_id != quorum->self.raft_id) {
            struct buffer copy = QUORUM_BUFFER;
            buffer_put(&copy, out.data, out.len);
            (void)quorum_call(quorum, link, "join", &copy, quorum_alloc(sizeof(struct quorum_call)),
                              on_join_response);
        }
    }

    quorum_buffer_fini(&out);

    /* Retry soon at first: the other nodes may not be members yet either. */
    quorum->join_us =
        now_us + (now_us < quorum->fast_join_us ? QUORUM_FAST_STEP_US : JOIN_RETRY_US);
    quorum->step_us = MIN(quorum->step_us, quorum->join_us);
}

void quorum_bootstrap_step(struct quorum *quorum, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);

    if (quorum->running) {
        ensure_membership(quorum, now_us);
    } else if (!quorum->creating) {
        discover_cluster(quorum, now_us);
    }
}
