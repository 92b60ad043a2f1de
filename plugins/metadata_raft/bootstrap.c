/* bootstrap.c -- how a node becomes a member: it founds a cluster, or joins one.
 *
 * A node with an empty folder asks every address of node.cluster. If anybody has a cluster, it
 * joins that one, with a new Raft id and no vote. Only if all of them answer that they are empty
 * does the one with the smallest node id found a cluster, alone; the others then find it. So three
 * first starts make one cluster, and two replaced disks do not make a second one. A node that is
 * not listed never founds one.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "internal.h"

enum { JOIN_AGAIN_US = 500000, WAITS_US = 10000000, SOON_FOR_US = 1000000, ALONE_MS = 3000 };

struct beginning {
    struct sti_task task; /* on the disk strand */
    struct mra_event event;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    bool founds;
    int status;
    struct sti_err err;
};

uint64_t mra_new_raft_id(const struct sti_host *host)
{
    uint64_t id = 0;
    while (id == 0) {
        host->random(host->ctx, &id, sizeof id);
        id >>= 1; /* for tools that know signed numbers only */
    }
    return id;
}

/* Make the folder of a member. @thread one that may wait for the disk */
static int begin(struct mra *mra, const char *cluster_id, bool founds, struct sti_err *err)
{
    const struct sti_host *host = mra->host;
    struct mra_records records = {.bytes = MRA_BUFFER};
    uint64_t raft_id = mra_new_raft_id(host);
    bool uncertain;
    if (founds) {
        mra_record_vote(&records, 1, 0);
        mra_record_only_voter(&records, 1, 1, raft_id);
    }
    int rc = mra_journal_begin(&mra->journal, cluster_id, raft_id, false, &records, &mra->found,
                               &uncertain, err);
    if (rc == STI_OK) {
        rc = host->cluster_join(host->ctx, cluster_id, err);
    }
    mra_buffer_fini(&records.bytes);
    return rc;
}

int mra_form_alone(struct mra *mra, const char *cluster_id, struct sti_err *err)
{
    return begin(mra, cluster_id, true, err);
}

static void begun(struct mra *mra, struct mra_event *event)
{
    struct beginning *beginning = STI_CONTAINER_OF(event, struct beginning, event);
    const struct sti_host *host = mra->host;
    if (beginning->status == STI_OK && !mra->closing) {
        beginning->status = mra_run(mra, &beginning->err);
    }
    mra->beginning = false;
    if (beginning->status != STI_OK) {
        sti_log(host, STI_LOG_ERROR, "metadata_not_begun",
                "the node could not join the cluster; it tries again",
                STI_F_STR("cause", beginning->err.msg));
    } else {
        sti_log(host, STI_LOG_INFO, beginning->founds ? "cluster_founded" : "cluster_joined",
                beginning->founds ? "this node created a new cluster"
                                  : "this node is now a member of the cluster",
                STI_F_STR("cluster_id", beginning->cluster_id),
                STI_F_UINT("raft_id", mra->self.raft_id));
        mra_links_greet(mra);
        mra->soon_us = sti_now_us(host) + SOON_FOR_US;
    }
    free(beginning);
}

static void begin_run(struct sti_task *task)
{
    struct beginning *beginning = (struct beginning *)(void *)task;
    struct mra *mra = beginning->event.mra;
    sti_err_clear(&beginning->err);
    beginning->status = begin(mra, beginning->cluster_id, beginning->founds, &beginning->err);
    mra_post(mra, &beginning->event, begun);
    mra_leave(mra);
}

static void begin_later(struct mra *mra, const char *cluster_id, bool founds)
{
    struct beginning *beginning = calloc(1, sizeof *beginning);
    if (beginning == NULL) {
        return;
    }
    beginning->task.run = begin_run;
    beginning->event.mra = mra;
    beginning->founds = founds;
    (void)snprintf(beginning->cluster_id, sizeof beginning->cluster_id, "%s", cluster_id);
    mra->beginning = true;
    mra_enter(mra);
    mra->host->strand_post(mra->host->ctx, &mra->disk, &beginning->task);
}

/* Have all listed nodes said that they are empty, and is this the smallest of them?
 * @param silent  out: the address of one that has not answered, or NULL */
static bool may_found(const struct mra *mra, const char **silent)
{
    bool may = mra->listed;
    *silent = NULL;
    for (const struct mra_link *link = mra->links; link != NULL; link = link->next) {
        if (link->configured && (link->state != STI_PEER_UP || !link->greeted)) {
            *silent = link->address;
        }
        may = may && (!link->configured || link->card.node_id >= mra->self.node_id);
    }
    return may && *silent == NULL;
}

static void tell_who_is_missing(struct mra *mra, const char *silent)
{
    uint64_t now_us = sti_now_us(mra->host);
    if (silent != NULL && now_us >= mra->waits_us) {
        if (mra->waits_us != 0) {
            sti_log(mra->host, STI_LOG_WARN, "cluster_not_formed",
                    "waiting for all nodes of node.cluster, because one of them may belong to a "
                    "cluster already; start the others, or correct the list",
                    STI_F_STR("no_answer_from", silent));
        }
        mra->waits_us = now_us + WAITS_US;
    }
}

static void look_for_cluster(struct mra *mra)
{
    const char *silent;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    for (const struct mra_link *link = mra->links; link != NULL; link = link->next) {
        if (link->greeted && link->card.raft_id != 0) {
            begin_later(mra, link->card.cluster_id, false);
            return;
        }
    }
    mra->host->cluster_id(mra->host->ctx, cluster_id);
    /* A node that had a cluster, and has lost the metadata, finds it again or waits. */
    bool may = may_found(mra, &silent);
    tell_who_is_missing(mra, silent);
    if (cluster_id[0] == '\0' && may) {
        uint8_t bytes[STI_CLUSTER_ID_LEN / 2];
        mra->host->random(mra->host->ctx, bytes, sizeof bytes);
        for (size_t i = 0; i < sizeof bytes; i++) {
            (void)snprintf(cluster_id + 2 * i, 3, "%02x", bytes[i]);
        }
        begin_later(mra, cluster_id, true);
    }
}

static void asked_to_join(struct mra *mra, struct mra_event *event)
{
    struct mra_call *call = mra_call_of(event);
    if (call->status == STI_E_PRECONDITION && !mra->closing && !mra->removed) {
        mra->removed = true;
        const char *why =
            "this node was removed from the cluster; to add it again, stop it, remove "
            "its data folder and start it";
        mra->host->health(mra->host->ctx, "membership", STI_HEALTH_NOT_READY, why);
        sti_log(mra->host, STI_LOG_ERROR, "metadata_removed", why);
    }
    mra_call_free(call);
}

/* Has no leader spoken for long? A node that was removed is told nothing, not even that it was. */
static bool is_left_alone(struct mra *mra, uint64_t now_us)
{
    int state = (int)raft_state(&mra->raft);
    return state == RAFT_CANDIDATE ||
           (state == RAFT_FOLLOWER && now_us / 1000u >= mra->raft.election_timer_start + ALONE_MS);
}

/* See that the cluster knows this node, and under its present address. */
static void keep_member(struct mra *mra, uint64_t now_us)
{
    const struct mra_member *member = mra_member_of(&mra->members, mra->self.raft_id);
    bool alone = is_left_alone(mra, now_us);
    if ((!alone && member != NULL && member->card.node_id == mra->self.node_id &&
         strcmp(member->card.address, mra->self.address) == 0) ||
        now_us < mra->join_us || mra->removed) {
        return;
    }
    mra->join_us = now_us + JOIN_AGAIN_US;
    struct buffer out = MRA_BUFFER;
    mra_card_put(&out, &mra->self);
    if ((member != NULL && !alone) || mra_leads(mra)) {
        mra_propose_own(mra, MRA_JOIN, out.data, out.len);
        mra_buffer_fini(&out);
        return;
    }
    for (struct mra_link *link = mra->links; link != NULL; link = link->next) {
        if (link->state == STI_PEER_UP && link->greeted && link->card.raft_id != 0 &&
            link->card.raft_id != mra->self.raft_id) {
            struct buffer copy = MRA_BUFFER;
            buffer_put(&copy, out.data, out.len);
            (void)mra_call(mra, link, "join", &copy, mra_alloc(sizeof(struct mra_call)),
                           asked_to_join);
        }
    }
    mra_buffer_fini(&out);
    /* Whoever was asked may be no member itself yet. */
    mra->join_us = now_us + (now_us < mra->soon_us ? MRA_SOON_US : JOIN_AGAIN_US);
    mra->step_us = MIN(mra->step_us, mra->join_us);
}

void mra_form_step(struct mra *mra, uint64_t now_us)
{
    if (mra->running) {
        keep_member(mra, now_us);
    } else if (!mra->beginning) {
        look_for_cluster(mra);
    }
}
