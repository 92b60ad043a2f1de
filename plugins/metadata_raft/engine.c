/* engine.c -- opens and closes an instance, runs its events and its timer, and tracks
 * leadership. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>
#include <unistd.h>

#include "internal.h"
#include "lib/metadata_log/file.h"

enum { CLOSE_MS = 10000, INFLIGHT_MAX = 1024 };

/* ---- events ---------------------------------------------------------------------------------- */

void mra_work_begin(struct mra *mra)
{
    pthread_mutex_lock(&mra->mu);
    mra->in_flight++;
    pthread_mutex_unlock(&mra->mu);
}

void mra_work_end(struct mra *mra)
{
    pthread_mutex_lock(&mra->mu);
    STI_ASSERT(mra->in_flight > 0);
    mra->in_flight--;
    if (mra->phase == MRA_CLOSING) {
        pthread_cond_broadcast(&mra->changed);
    }
    pthread_mutex_unlock(&mra->mu);
}

static void event_run(struct sti_task *task)
{
    struct mra_event *event = (struct mra_event *)(void *)task;
    struct mra *mra = event->mra;
    event->run(mra, event);
    mra_run_due_work(mra);
    mra_work_end(mra);
}

void mra_post(struct mra *mra, struct mra_event *event,
              void (*run)(struct mra *mra, struct mra_event *event))
{
    *event = (struct mra_event){.task = {.run = event_run}, .mra = mra, .run = run};
    mra_work_begin(mra);
    mra->host->strand_post(mra->host->ctx, mra->host->urgent, &event->task);
}

/* ---- leadership ------------------------------------------------------------------------------ */

bool mra_leads(struct mra *mra)
{
    return mra->running && raft_state(&mra->raft) == RAFT_LEADER;
}

struct append_request {
    struct raft_apply req;
    struct mra *mra;
    uint64_t start_us;
};

/* Record the commit latency. The proposals complete when fsm.c applies them. */
static void on_committed(struct raft_apply *req, int status, void *result)
{
    struct append_request *append_request = (struct append_request *)(void *)req;
    (void)result;
    if (status == 0) {
        sti_histogram_record(append_request->mra->metrics.commit_us,
                             sti_now_us(append_request->mra->host) - append_request->start_us);
    }
    raft_free(append_request);
}

int mra_append(struct mra *mra, struct buffer *entry)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    struct append_request *append_request = mra_alloc(sizeof *append_request);
    struct raft_buffer buf = {.base = entry->data, .len = entry->len};
    append_request->mra = mra;
    append_request->start_us = sti_now_us(mra->host);
    *entry = MRA_BUFFER;
    int rv = raft_apply(&mra->raft, &append_request->req, &buf, 1, on_committed);
    if (rv != 0) {
        raft_free(buf.base);
        raft_free(append_request);
        return rv == RAFT_NOTLEADER ? STI_E_NOT_CONTROLLER : STI_E_UNAVAILABLE;
    }
    return STI_OK;
}

/* Append the first entry of a term. When it is applied, the leader has applied all earlier entries,
 * and every node can resend the proposals that the previous leader did not commit. */
static void propose_lead(struct mra *mra, uint64_t term)
{
    struct buffer entry = MRA_BUFFER, id = MRA_BUFFER;
    buffer_put64(&id, mra->self.raft_id);
    mra_entry_put(&entry, term, 0, 1);
    mra_item_put(&entry, MRA_LEAD, 0, id.data, id.len);
    mra_buffer_fini(&id);
    if (mra_append(mra, &entry) == STI_OK) {
        mra->lead_term = term;
    }
}

/* True if a role differs from the published one. C-Raft has no callback for the changes of the
 * configuration that a follower receives. */
static bool roles_changed(const struct mra *mra)
{
    for (size_t i = 0; i < mra->members.count; i++) {
        const struct mra_member *member = &mra->members.items[i];
        if (member->role != mra_role_of(mra, member->identity.raft_id)) {
            return true;
        }
    }
    return false;
}

static void check_leadership(struct mra *mra)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    const struct sti_metadata_fsm *fsm = mra->fsm;
    uint64_t term = raft_current_term(&mra->raft), reported = mra->reported_term;
    bool leads = mra_leads(mra);
    raft_id leader;
    const char *address;
    if (reported != 0 && (!leads || reported != term)) {
        mra->reported_term = 0;
        mra->changing = false; /* C-Raft has abandoned the change */
        mra_publish(mra);
        sti_log(mra->host, STI_LOG_INFO, "metadata_leader_lost",
                "this node is no longer the leader of the cluster's metadata",
                STI_F_UINT("term", reported));
        if (fsm->leadership != NULL) {
            fsm->leadership(mra->fsm_ctx, false, reported);
        }
    }
    if (leads && mra->lead_term != term) {
        propose_lead(mra, term);
    }
    if (leads && mra->reported_term == 0 && mra->ready_term == term) {
        mra->reported_term = term;
        mra_publish(mra);
        sti_metric_add(mra->metrics.elections, 1);
        sti_log(mra->host, STI_LOG_INFO, "metadata_leader",
                "this node is now the leader of the cluster's metadata", STI_F_UINT("term", term));
        if (fsm->leadership != NULL) {
            fsm->leadership(mra->fsm_ctx, true, term);
        }
    }
    raft_leader(&mra->raft, &leader, &address);
    if (leader != mra->leader_id || roles_changed(mra)) {
        mra->leader_id = leader;
        mra_publish(mra);
    }
}

/* Send a heartbeat to each member that has stored a newly committed entry. C-Raft would tell it only
 * with the next regular one, and the client of a change waits until all nodes have applied it. */
static void announce_commit(struct mra *mra)
{
    if (!mra_leads(mra)) {
        return;
    }

    raft_term term = raft_current_term(&mra->raft);
    for (size_t i = 0; i < mra->members.count; i++) {
        raft_id id = mra->members.items[i].identity.raft_id;
        struct mra_link *link = id == mra->self.raft_id ? NULL : mra_link_of(mra, id);
        raft_index match;
        if (link == NULL || raft_match_index(&mra->raft, id, &match) != 0) {
            continue;
        }

        /* Behind an entry of this term, the member has no entries of another leader. */
        raft_index commit = MIN(match, raft_commit_index(&mra->raft));
        if (commit <= link->announced_commit || mra_io_term_of(&mra->io, match) != term) {
            continue;
        }

        const struct raft_message heartbeat = {.type = RAFT_APPEND_ENTRIES,
                                               .append_entries = {.term = term,
                                                                  .prev_log_index = match,
                                                                  .prev_log_term = term,
                                                                  .leader_commit = commit}};
        struct buffer out = MRA_BUFFER;
        link->announced_commit = commit;
        mra_message_put(&mra->io, &heartbeat, &out);
        mra_send(mra, id, &out);
        mra_buffer_fini(&out);
    }
}

/* ---- time ------------------------------------------------------------------------------------ */

static void step(struct mra *mra, uint64_t now_us)
{
    mra->step_us = now_us + MRA_STEP_US;
    mra_links_step(mra, now_us);
    mra_bootstrap_step(mra, now_us);
    mra_proposals_step(mra, now_us);
    if (mra->running) {
        mra_restored_step(mra, now_us);
        mra_voters_step(mra);
        sti_metric_set(mra->metrics.term, raft_current_term(&mra->raft));
        sti_metric_set(mra->metrics.log_bytes, mra->io.log_bytes);
    }
}

static void arm_timer(struct mra *mra)
{
    const struct sti_host *host = mra->host;
    uint64_t due_us = mra->step_us;
    if (mra->running) {
        uint64_t raft_us = mra_io_due_ms(&mra->io) * 1000u;
        due_us = MIN(due_us, raft_us);
    }
    if (mra->election_us != 0 && mra->election_us < due_us) {
        due_us = mra->election_us;
    }
    if (mra->armed &&
        (mra->timer.due_us <= due_us || !host->timer_cancel(host->ctx, &mra->timer))) {
        return;
    }
    if (!mra->armed) {
        mra->armed = true;
        mra_work_begin(mra);
    }
    host->timer_arm(host->ctx, &mra->timer, due_us);
}

static void on_timer(struct sti_task *task)
{
    struct mra *mra = STI_CONTAINER_OF(task, struct mra, timer.task);
    uint64_t now_us = sti_now_us(mra->host);
    mra->armed = false;
    if (!mra->closing) {
        if (mra->election_us != 0 && mra->election_us <= now_us) {
            mra->election_us = 0;
            mra_io_leader_gone(&mra->io, mra->lost_leader);
        }
        if (mra->running && now_us / 1000u >= mra_io_due_ms(&mra->io)) {
            mra_io_tick(&mra->io);
        }
        if (now_us >= mra->step_us) {
            step(mra, now_us);
        }
    }
    mra_run_due_work(mra);
    mra_work_end(mra);
}

void mra_run_due_work(struct mra *mra)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    if (mra->running) {
        mra_io_run_callbacks(&mra->raft);
    }
    if (mra->running && !mra->closing) {
        check_leadership(mra);
        announce_commit(mra);
        mra_proposals_flush(mra, sti_now_us(mra->host));
    }
    if (mra->running) {
        mra_io_start(&mra->io);
    }
    if (!mra->closing) {
        arm_timer(mra);
    }
}

/* ---- opening --------------------------------------------------------------------------------- */

static void io_event_run(struct mra *mra, struct mra_event *event)
{
    (void)event;
    mra_io_done(&mra->io);
}

/* @thread disk strand */
static void io_done(void *ctx)
{
    struct mra *mra = ctx;
    mra_post(mra, &mra->io_event, io_event_run);
}

int mra_start_raft(struct mra *mra, struct sti_err *err)
{
    STI_ASSERT(!mra->running);
    const struct mra_conf *conf = mra->conf;
    char address[24];
    mra->self.raft_id = mra->stored.raft_id;
    memcpy(mra->self.cluster_id, mra->stored.cluster_id, sizeof mra->self.cluster_id);
    mra_io_init(&mra->io, mra->host, &mra->journal, &mra->disk, &mra->stored);
    mra->io.send = mra_send;
    mra->io.done = io_done;
    mra->io.ctx = mra;
    mra_fsm_init(mra);
    (void)snprintf(address, sizeof address, "%" PRIu64, mra->self.raft_id);
    int rv = raft_init(&mra->raft, &mra->io.base, &mra->raft_fsm, mra->self.raft_id, address);
    if (rv == 0) {
        raft_set_election_timeout(&mra->raft, (unsigned)conf->election_timeout_ms);
        raft_set_heartbeat_timeout(&mra->raft, (unsigned)conf->heartbeat_ms);
        raft_set_install_snapshot_timeout(&mra->raft, 10u * (unsigned)conf->election_timeout_ms);
        raft_set_pre_vote(&mra->raft, true);
        raft_set_capacity_threshold(&mra->raft, 0);
        raft_set_max_inflight_entries(&mra->raft, INFLIGHT_MAX);
        raft_set_snapshot_threshold(&mra->raft, (unsigned)conf->snapshot_log_entries);
        raft_set_snapshot_trailing(&mra->raft, INFLIGHT_MAX);
        rv = raft_start(&mra->raft);
    }
    mra_stored_fini(&mra->stored);
    mra->io.stored = NULL;
    if (rv == 0) {
        mra->running = true;
        mra->heard_us = sti_now_us(mra->host);
        mra_publish(mra);
        return STI_OK;
    }
    if (mra->failure.code != STI_OK) {
        *err = mra->failure;
        return mra->failure.code;
    }
    return sti_err_set(err, rv == RAFT_NOMEM ? STI_E_NO_MEMORY : STI_E_DATA_LOSS,
                       "%s: cannot start C-Raft: %s", mra->host->instance, raft_errmsg(&mra->raft));
}

static void on_opened(struct mra *mra, struct mra_event *event)
{
    const struct sti_node *node = mra->host->node;
    (void)event;
    for (uint32_t i = 0; i < node->cluster_count; i++) {
        (void)mra_link_connect(mra, node->cluster[i], true);
    }
    mra->step_us = sti_now_us(mra->host);
}

/* Start C-Raft if the folder belongs to a member. With an empty folder, create a cluster now if
 * node.cluster is empty; otherwise bootstrap.c finds one later. */
static int start_member(struct mra *mra, struct sti_err *err)
{
    const struct sti_host *host = mra->host;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    if (mra->stored.raft_id == 0) {
        host->cluster_id(host->ctx, cluster_id);
        int rc =
            host->node->cluster_count > 0 ? STI_OK : mra_bootstrap_single(mra, cluster_id, err);
        if (rc != STI_OK || host->node->cluster_count > 0) {
            return rc;
        }
    }
    int rc = host->cluster_join(host->ctx, mra->stored.cluster_id, err);
    if (rc != STI_OK) {
        return rc;
    }
    uint64_t entries = mra->stored.count;
    rc = mra_start_raft(mra, err);
    if (rc == STI_OK) {
        sti_log(host, STI_LOG_INFO, "metadata_open", "read the cluster's metadata",
                STI_F_STR("cluster_id", mra->self.cluster_id),
                STI_F_UINT("raft_id", mra->self.raft_id), STI_F_UINT("snapshot_index", mra->index),
                STI_F_UINT("entries", entries));
        mra_restored_open(mra);
    }
    return rc;
}

/* Rename a corrupted folder, if other nodes have the metadata. The node then joins with a new Raft
 * id, as after a disk replacement, because it has lost its votes. It keeps its cluster id, so it
 * never creates another cluster.
 * @param err  in: describes the corruption */
static int quarantine_folder(const struct mra *mra, struct sti_err *err)
{
    const struct sti_host *host = mra->host;
    char cluster_id[STI_CLUSTER_ID_LEN + 1], *to = NULL;
    host->cluster_id(host->ctx, cluster_id);
    if (host->node->cluster_count < 2 || cluster_id[0] == '\0') {
        return STI_E_DATA_LOSS;
    }
    char *from = mdc_path_join(host->node->data_dir, host->instance);
    if (from == NULL || asprintf(&to, "%s.damaged-%" PRId64, from, (int64_t)sti_now_ms(host)) < 0) {
        free(from);
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to open %s", host->instance);
    }
    int rc = rename(from, to) == 0 ? STI_OK : STI_E_DATA_LOSS;
    if (rc == STI_OK) {
        sti_log(host, STI_LOG_ERROR, "metadata_set_aside",
                "the cluster's metadata on this node is corrupted: the node gets it from other "
                "nodes and keeps its partitions; the damaged folder can be removed",
                STI_F_STR("cause", err->msg), STI_F_STR("folder", to));
    }
    free(from);
    free(to);
    return rc;
}

int mra_open_journal(struct mra *mra, struct sti_err *err)
{
    const struct sti_host *host = mra->host;
    return mra_journal_open(&mra->journal, host->node->data_dir, host->instance,
                            (uint64_t)mra->conf->log_reserve_bytes, &mra->stored, err);
}

static int open_folder(struct mra *mra, struct sti_err *err)
{
    const struct sti_host *host = mra->host;
    struct sti_peer_info info = {.struct_size = sizeof info};
    int rc = sti_peer_of(&mra->peer)->info(mra->peer.self, &info, err);
    if (rc != STI_OK) {
        return rc;
    }
    mra->self.node_id = host->node->node_id;
    mra->listed = host->node->cluster_count == 0;
    (void)snprintf(mra->self.disk_id, sizeof mra->self.disk_id, "%s", host->node->disk_id);
    (void)snprintf(mra->self.address, sizeof mra->self.address, "%s", info.address);
    rc = mra_open_journal(mra, err);
    if (rc == STI_E_DATA_LOSS && (rc = quarantine_folder(mra, err)) == STI_OK) {
        rc = mra_open_journal(mra, err);
    }
    if (rc == STI_OK) {
        rc = mra_recover(mra, err);
    }
    if (rc == STI_E_DATA_LOSS) {
        sti_log(host, STI_LOG_ERROR, "metadata_damaged",
                "the cluster's metadata on this node is corrupted, and node.cluster lists no other "
                "node that has it: restore it from a backup",
                STI_F_STR("cause", err->msg));
    }
    return rc;
}

int mra_open(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx, struct sti_err *err)
{
    struct mra *mra = self;
    const struct sti_host *host = mra->host;
    struct sti_err local;
    sti_err_clear(&local);
    pthread_mutex_lock(&mra->mu);
    bool was_opened = mra->phase != MRA_NEW;
    pthread_mutex_unlock(&mra->mu);
    if (was_opened) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s: it is open already", host->instance);
    }
    mra->fsm = fsm;
    mra->fsm_ctx = fsm_ctx;
    int rc = open_folder(mra, &local);
    if (rc == STI_OK) {
        host->strand_init(host->ctx, &mra->disk);
        mra->timer.strand = host->urgent;
        rc = start_member(mra, &local);
    }
    if (rc == STI_OK) {
        rc = mra_serve(mra, &local);
    }
    if (rc != STI_OK) {
        mra_stored_fini(&mra->stored);
        mra_journal_close(&mra->journal);
        if (err != NULL) {
            *err = local;
        }
        return rc;
    }
    pthread_mutex_lock(&mra->mu);
    mra->phase = MRA_OPEN;
    pthread_mutex_unlock(&mra->mu);
    mra_post(mra, &mra->opened_event, on_opened);
    return STI_OK;
}

/* ---- requests of the broker ------------------------------------------------------------------ */

struct request {
    struct mra_event event;
    uint64_t raft_id;
};

static void resign_run(struct mra *mra, struct mra_event *event)
{
    if (!mra->closing && mra_leads(mra)) {
        mra_transfer(mra);
    }
    free(event);
}

void mra_resign(void *self)
{
    struct mra *mra = self;
    struct request *request = malloc(sizeof *request);
    pthread_mutex_lock(&mra->mu);
    bool leads = mra->phase == MRA_OPEN && mra->leads;
    mra->in_flight += leads;
    pthread_mutex_unlock(&mra->mu);
    if (leads && request != NULL) {
        mra_post(mra, &request->event, resign_run);
        request = NULL;
    }
    if (leads) {
        mra_work_end(mra);
    }
    free(request);
}

static void remove_run(struct mra *mra, struct mra_event *event)
{
    struct request *request = (struct request *)(void *)event;
    struct buffer out = MRA_BUFFER;
    buffer_put64(&out, request->raft_id);
    if (!mra->closing) {
        mra_propose_internal(mra, MRA_LEAVE, out.data, out.len);
    }
    mra_buffer_fini(&out);
    free(request);
}

int mra_remove(void *self, int32_t node_id, struct sti_err *err)
{
    struct mra *mra = self;
    struct request *request = malloc(sizeof *request);
    unsigned voters = 0;
    const struct mra_member *target = NULL;
    int rc = STI_OK;
    if (request == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to remove node %d", (int)node_id);
    }
    pthread_mutex_lock(&mra->mu);
    for (size_t i = 0; i < mra->view.count; i++) {
        const struct mra_member *member = &mra->view.items[i];
        voters += member->role == RAFT_VOTER && member->identity.node_id != node_id;
        if (member->identity.node_id == node_id) {
            target = member;
        }
    }
    if (mra->phase != MRA_OPEN || !mra->leads) {
        rc = sti_err_set(err, STI_E_NOT_CONTROLLER, "this node does not lead the metadata");
    } else if (target == NULL) {
        rc = sti_err_set(err, STI_E_NOT_FOUND, "node %d is not a member of the cluster",
                         (int)node_id);
    } else if (target->identity.raft_id == mra->self.raft_id) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "node %d leads the metadata; transfer the leadership first", (int)node_id);
    } else if (target->role == RAFT_VOTER && voters < 2) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "without node %d, fewer than two nodes would vote on metadata",
                         (int)node_id);
    } else {
        request->raft_id = target->identity.raft_id;
        mra->in_flight++;
    }
    pthread_mutex_unlock(&mra->mu);
    if (rc == STI_OK) {
        mra_post(mra, &request->event, remove_run);
        mra_work_end(mra);
    } else {
        free(request);
    }
    return rc;
}

/* ---- closing --------------------------------------------------------------------------------- */

static void on_raft_closed(struct raft *raft)
{
    struct mra *mra = STI_CONTAINER_OF(raft, struct mra, raft);
    mra->running = false;
    pthread_mutex_lock(&mra->mu);
    mra->ended = true;
    pthread_cond_broadcast(&mra->changed);
    pthread_mutex_unlock(&mra->mu);
}

static void close_run(struct mra *mra, struct mra_event *event)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    const struct sti_host *host = mra->host;
    (void)event;
    mra->closing = true;
    if (mra->armed && host->timer_cancel(host->ctx, &mra->timer)) {
        mra->armed = false;
        mra_work_end(mra);
    }
    mra_proposals_fail_all(mra);
    if (mra->running) {
        raft_close(&mra->raft, on_raft_closed);
    } else {
        on_raft_closed(&mra->raft);
    }
}

static void strand_end_run(struct sti_task *task)
{
    struct mra *mra = STI_CONTAINER_OF(task, struct mra, strand_end_task);
    mra->host->strand_fini(mra->host->ctx, &mra->disk);
    mra_work_end(mra);
}

static bool has_ended(const struct mra *mra)
{
    STI_ASSERT_LOCKED(&mra->mu);
    return mra->ended;
}

static bool is_idle(const struct mra *mra)
{
    STI_ASSERT_LOCKED(&mra->mu);
    return mra->in_flight == 0;
}

/* Wait until `reached` is true. End the process after CLOSE_MS. */
static void wait_for(struct mra *mra, bool (*reached)(const struct mra *mra))
{
    struct timespec until;
    int rc = 0;
    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += CLOSE_MS / 1000;
    pthread_mutex_lock(&mra->mu);
    while (!reached(mra) && rc == 0) {
        rc = pthread_cond_clockwait(&mra->changed, &mra->mu, CLOCK_MONOTONIC, &until);
    }
    bool ok = reached(mra);
    pthread_mutex_unlock(&mra->mu);
    if (!ok) {
        sti_log(mra->host, STI_LOG_ERROR, "metadata_not_closed",
                "the disk does not respond; the process ends without waiting for it");
        _exit(EXIT_FAILURE);
    }
}

void mra_close(void *self)
{
    struct mra *mra = self;
    const struct sti_host *host = mra->host;
    const struct sti_peer *peer = sti_peer_of(&mra->peer);
    struct mra_event event;
    pthread_mutex_lock(&mra->mu);
    bool was_open = mra->phase == MRA_OPEN;
    if (was_open) {
        mra->phase = MRA_CLOSING;
    }
    pthread_mutex_unlock(&mra->mu);
    if (!was_open) {
        return;
    }
    (void)peer->withdraw(mra->peer.self, MRA_SERVICE, NULL);
    mra_post(mra, &event, close_run);
    wait_for(mra, has_ended);
    for (struct mra_link *link = mra->links; link != NULL; link = link->next) {
        peer->hang_up(link->connection);
    }
    mra_work_begin(mra);
    host->strand_post(host->ctx, &mra->disk, &mra->strand_end_task);
    wait_for(mra, is_idle);
    pthread_mutex_lock(&mra->mu);
    STI_ASSERT(mra->pending == 0 && list_is_empty(&mra->inbox));
    mra->phase = MRA_CLOSED;
    pthread_mutex_unlock(&mra->mu);
    while (mra->links != NULL) {
        struct mra_link *next = mra->links->next;
        raft_free(mra->links);
        mra->links = next;
    }
    mra_journal_close(&mra->journal);
}

/* ---- memory ---------------------------------------------------------------------------------- */

static void metrics_init(struct mra *mra)
{
    const struct sti_host *host = mra->host;
    struct mra_metrics *f = &mra->metrics;
    f->commands = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_commands_total",
                               NULL, "Cluster commands committed.");
    f->refused = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_refused_total",
                              NULL, "Cluster commands refused or failed.");
    f->snapshots = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_snapshots_total",
                                NULL, "Snapshots of the cluster state.");
    f->log_bytes = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_metadata_log_bytes", NULL,
                                "Bytes of the current command log.");
    f->index = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_metadata_index", NULL,
                            "Index of the last cluster command.");
    f->term = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_metadata_term", NULL,
                           "Raft term; it increases with each election.");
    f->elections =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_elections_total", NULL,
                     "Times that this node became the leader of the cluster's metadata.");
    f->commit_us = host->histogram(host->ctx, "streamit_metadata_commit_seconds", NULL,
                                   "Time to write and sync one group of cluster commands.");
}

int mra_new(struct mra **out, const struct sti_host *host, const struct mra_conf *conf,
            struct sti_err *err)
{
    struct mra *mra = calloc(1, sizeof *mra);
    *out = mra;
    if (mra == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: no memory to create it", host->instance);
    }
    mra->host = host;
    mra->conf = conf;
    mra->leader = -1;
    mra->parts = MRA_BUFFER;
    mra->journal = (struct mra_journal){.dir_fd = -1, .log = {.fd = -1}};
    mra->timer.task.run = on_timer;
    mra->strand_end_task.run = strand_end_run;
    (void)pthread_mutex_init(&mra->mu, NULL);
    (void)pthread_cond_init(&mra->changed, NULL);
    host->random(host->ctx, &mra->proposals.session, sizeof mra->proposals.session);
    metrics_init(mra);
    return STI_OK;
}

void mra_free(void *self)
{
    struct mra *mra = self;
    mra_members_fini(&mra->members);
    mra_members_fini(&mra->view);
    mra_buffer_fini(&mra->parts);
    raft_free(mra->starts.others);
    (void)pthread_cond_destroy(&mra->changed);
    (void)pthread_mutex_destroy(&mra->mu);
    free(mra);
}
