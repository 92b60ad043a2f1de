/* bootstrap.c -- makes a node a member, by creating a cluster or joining one.
 *
 * A node with an empty folder asks every address of node.cluster. If any node has a cluster, it
 * joins that cluster with a new Raft id and without a vote. If all nodes are empty, the one with
 * the smallest node id creates a cluster alone, and the others then join it. Thus three first
 * starts create one cluster, and two replaced disks never create a second one. A node that is not
 * listed never creates a cluster.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "internal.h"

enum {
    JOIN_RETRY_US = 500000,
    WARN_INTERVAL_US = 10000000,
    FAST_JOIN_US = 1000000,
    LEADER_LOST_US = 3000000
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

    if (creation->status == STI_OK && !quorum->closing) {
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

static void log_missing_node(struct quorum *quorum, const char *missing)
{
    uint64_t now_us = sti_now_us(quorum->host);
    if (missing != NULL && now_us >= quorum->warn_us) {
        if (quorum->warn_us != 0) {
            sti_log(quorum->host, STI_LOG_WARN, "cluster_not_formed",
                    "waiting for all nodes of node.cluster, because one of them may belong to a "
                    "cluster already; start the others, or correct the list",
                    STI_F_STR("no_answer_from", missing));
        }
        quorum->warn_us = now_us + WARN_INTERVAL_US;
    }
}

static void discover_cluster(struct quorum *quorum)
{
    const char *missing;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];

    for (const struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        if (link->identified && link->identity.raft_id != 0) {
            schedule_creation(quorum, link->identity.cluster_id, false);
            return;
        }
    }

    quorum->host->cluster_id(quorum->host->ctx, cluster_id);

    /* A node that has a cluster id but has lost its metadata waits until it finds that cluster. */
    bool allowed = can_create_cluster(quorum, &missing);
    log_missing_node(quorum, missing);

    if (cluster_id[0] == '\0' && allowed) {
        uint8_t bytes[STI_CLUSTER_ID_LEN / 2];
        quorum->host->random(quorum->host->ctx, bytes, sizeof bytes);
        for (size_t i = 0; i < sizeof bytes; i++) {
            (void)snprintf(cluster_id + 2 * i, 3, "%02x", bytes[i]);
        }
        schedule_creation(quorum, cluster_id, true);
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
        if (is_usable && link->identity.raft_id != 0 &&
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
        discover_cluster(quorum);
    }
}
