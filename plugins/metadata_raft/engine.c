/* engine.c -- opens and closes an instance, runs its events and its timer, and tracks
 * leadership. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "internal.h"
#include "lib/base/period.h"
#include "lib/metadata_log/file.h"
#include "streamit/minmax.h"

enum { CLOSE_MS = 10000, INFLIGHT_MAX = 1024 };

/* ---- events ---------------------------------------------------------------------------------- */

void quorum_work_begin(struct quorum *quorum)
{
    pthread_mutex_lock(&quorum->mu);
    quorum->in_flight++;
    pthread_mutex_unlock(&quorum->mu);
}

void quorum_work_end(struct quorum *quorum)
{
    pthread_mutex_lock(&quorum->mu);
    STI_ASSERT(quorum->in_flight > 0);
    quorum->in_flight--;

    if (quorum->phase == QUORUM_CLOSING) {
        pthread_cond_broadcast(&quorum->changed);
    }
    pthread_mutex_unlock(&quorum->mu);
}

static void event_run(struct sti_task *task)
{
    struct quorum_event *event = (struct quorum_event *)(void *)task;
    struct quorum *quorum = event->quorum;
    event->run(quorum, event);
    quorum_run_due_work(quorum);
    quorum_work_end(quorum);
}

void quorum_post(struct quorum *quorum, struct quorum_event *event,
                 void (*run)(struct quorum *quorum, struct quorum_event *event))
{
    *event = (struct quorum_event){.task = {.run = event_run}, .quorum = quorum, .run = run};
    quorum_work_begin(quorum);
    quorum->host->strand_post(quorum->host->ctx, quorum->host->urgent, &event->task);
}

/* ---- leadership ------------------------------------------------------------------------------ */

bool quorum_leads(struct quorum *quorum)
{
    return quorum->running && raft_state(&quorum->raft) == RAFT_LEADER;
}

struct append_request {
    struct raft_apply req;
    struct quorum *quorum;
    uint64_t start_us;
};

/* Record the commit latency. The proposals complete when fsm.c applies them. */
static void on_committed(struct raft_apply *req, int status, void *result)
{
    struct append_request *append_request = (struct append_request *)(void *)req;
    (void)result;

    if (status == 0) {
        sti_histogram_record(append_request->quorum->metrics.commit_us,
                             sti_now_us(append_request->quorum->host) - append_request->start_us);
    }
    raft_free(append_request);
}

int quorum_append(struct quorum *quorum, struct buffer *entry)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    struct append_request *append_request = quorum_alloc(sizeof *append_request);
    struct raft_buffer buf = {.base = entry->data, .len = entry->len};

    append_request->quorum = quorum;
    append_request->start_us = sti_now_us(quorum->host);
    *entry = QUORUM_BUFFER;

    int rv = raft_apply(&quorum->raft, &append_request->req, &buf, 1, on_committed);
    if (rv != 0) {
        raft_free(buf.base);
        raft_free(append_request);
        return rv == RAFT_NOTLEADER ? STI_E_NOT_CONTROLLER : STI_E_UNAVAILABLE;
    }
    return STI_OK;
}

/* Append the first entry of a term. When it is applied, the leader has applied all earlier entries,
 * and every node can resend the proposals that the previous leader did not commit. */
static void propose_lead(struct quorum *quorum, uint64_t term)
{
    struct buffer entry = QUORUM_BUFFER, id = QUORUM_BUFFER;

    buffer_put64(&id, quorum->self.raft_id);
    quorum_entry_put(&entry, term, 0, 1);
    quorum_item_put(&entry, QUORUM_LEAD, 0, id.data, id.len);
    quorum_buffer_fini(&id);

    if (quorum_append(quorum, &entry) == STI_OK) {
        quorum->lead_term = term;
    }
}

/* True if a role differs from the published one. C-Raft has no callback for the changes of the
 * configuration that a follower receives. */
static bool roles_changed(const struct quorum *quorum)
{
    for (size_t i = 0; i < quorum->members.count; i++) {
        const struct quorum_member *member = &quorum->members.items[i];
        if (member->role != quorum_reported_role_of(quorum, member->identity.raft_id)) {
            return true;
        }
    }
    return false;
}

static void check_leadership(struct quorum *quorum)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    const struct sti_metadata_fsm *fsm = quorum->fsm;
    uint64_t term = raft_current_term(&quorum->raft), reported = quorum->reported_term;
    bool leads = quorum_leads(quorum);
    raft_id leader;
    const char *address;

    if (reported != 0 && (!leads || reported != term)) {
        quorum->reported_term = 0;
        quorum->changing = false; /* C-Raft has abandoned the change */
        quorum_publish(quorum);
        sti_log(quorum->host, STI_LOG_INFO, "metadata_leader_lost",
                "this node is no longer the leader of the cluster's metadata",
                STI_F_UINT("term", reported));

        if (fsm->leadership != NULL) {
            fsm->leadership(quorum->fsm_ctx, false, reported);
        }
    }

    if (leads && quorum->lead_term != term) {
        propose_lead(quorum, term);
    }

    if (leads && quorum->reported_term == 0 && quorum->ready_term == term) {
        quorum->reported_term = term;
        quorum_publish(quorum);
        sti_metric_add(quorum->metrics.elections, 1);
        sti_log(quorum->host, STI_LOG_INFO, "metadata_leader",
                "this node is now the leader of the cluster's metadata", STI_F_UINT("term", term));

        if (fsm->leadership != NULL) {
            fsm->leadership(quorum->fsm_ctx, true, term);
        }
    }

    raft_leader(&quorum->raft, &leader, &address);
    if (leader != quorum->leader_id || roles_changed(quorum)) {
        quorum->leader_id = leader;
        quorum_publish(quorum);
    }
}

/* Send a heartbeat to each member that has stored a newly committed entry. C-Raft would tell it
 * only with the next regular one, and the client of a change waits until all nodes have applied
 * it. */
static void announce_commit(struct quorum *quorum)
{
    if (!quorum_leads(quorum)) {
        return;
    }

    raft_term term = raft_current_term(&quorum->raft);
    for (size_t i = 0; i < quorum->members.count; i++) {
        raft_id id = quorum->members.items[i].identity.raft_id;
        struct quorum_link *link = id == quorum->self.raft_id ? NULL : quorum_link_of(quorum, id);
        raft_index match;
        if (link == NULL || raft_match_index(&quorum->raft, id, &match) != 0) {
            continue;
        }

        /* Behind an entry of this term, the member has no entries of another leader. */
        raft_index commit = MIN(match, raft_commit_index(&quorum->raft));
        if (commit <= link->announced_commit || quorum_raft_term_of(&quorum->raft, match) != term) {
            continue;
        }

        const struct raft_message heartbeat = {.type = RAFT_APPEND_ENTRIES,
                                               .append_entries = {.term = term,
                                                                  .prev_log_index = match,
                                                                  .prev_log_term = term,
                                                                  .leader_commit = commit}};
        struct buffer out = QUORUM_BUFFER;
        link->announced_commit = commit;
        quorum_message_put(&quorum->io, &heartbeat, &out);
        quorum_send(quorum, id, &out);
        quorum_buffer_fini(&out);
    }
}

/* ---- time ------------------------------------------------------------------------------------ */

static void step(struct quorum *quorum, uint64_t now_us)
{
    quorum->step_us = period_next_us(now_us, QUORUM_STEP_US);
    quorum_links_step(quorum, now_us);
    quorum_bootstrap_step(quorum, now_us);
    quorum_proposals_step(quorum, now_us);

    if (quorum->running) {
        quorum_restored_step(quorum, now_us);
        quorum_voters_step(quorum);
        sti_metric_set(quorum->metrics.term, raft_current_term(&quorum->raft));
        sti_metric_set(quorum->metrics.log_bytes, quorum->io.log_bytes);
    }
}

static void arm_timer(struct quorum *quorum)
{
    const struct sti_host *host = quorum->host;
    uint64_t due_us = quorum->step_us;

    if (quorum->running) {
        uint64_t raft_us = quorum_io_due_ms(&quorum->io) * 1000u;
        due_us = MIN(due_us, raft_us);
    }

    if (quorum->election_us != 0 && quorum->election_us < due_us) {
        due_us = quorum->election_us;
    }
    if (quorum->armed &&
        (quorum->timer.due_us <= due_us || !host->timer_cancel(host->ctx, &quorum->timer))) {
        return;
    }

    if (!quorum->armed) {
        quorum->armed = true;
        quorum_work_begin(quorum);
    }
    host->timer_arm(host->ctx, &quorum->timer, due_us);
}

static void on_timer(struct sti_task *task)
{
    struct quorum *quorum = STI_CONTAINER_OF(task, struct quorum, timer.task);
    uint64_t now_us = sti_now_us(quorum->host);

    quorum->armed = false;
    if (!quorum->closing) {
        if (quorum->election_us != 0 && quorum->election_us <= now_us) {
            quorum->election_us = 0;
            quorum_io_leader_gone(&quorum->io, quorum->lost_leader);
        }

        if (quorum->running && now_us / 1000u >= quorum_io_due_ms(&quorum->io)) {
            quorum_io_tick(&quorum->io);
        }
        if (now_us >= quorum->step_us) {
            step(quorum, now_us);
        }
    }

    quorum_run_due_work(quorum);
    quorum_work_end(quorum);
}

void quorum_run_due_work(struct quorum *quorum)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    if (quorum->running) {
        quorum_raft_run_callbacks(&quorum->raft);
    }

    if (quorum->running && !quorum->closing) {
        check_leadership(quorum);
        announce_commit(quorum);
        quorum_proposals_flush(quorum, sti_now_us(quorum->host));
    }

    if (quorum->running) {
        quorum_io_start(&quorum->io);
    }
    if (!quorum->closing) {
        arm_timer(quorum);
    }
}

/* ---- opening --------------------------------------------------------------------------------- */

static void io_event_run(struct quorum *quorum, struct quorum_event *event)
{
    (void)event;
    quorum_io_done(&quorum->io);
}

/* @thread disk strand */
static void io_done(void *ctx)
{
    struct quorum *quorum = ctx;
    quorum_post(quorum, &quorum->io_event, io_event_run);
}

int quorum_start_raft(struct quorum *quorum, struct sti_err *err)
{
    STI_ASSERT(!quorum->running);
    const struct quorum_conf *conf = quorum->conf;
    char address[24];

    quorum->self.raft_id = quorum->stored.raft_id;
    memcpy(quorum->self.cluster_id, quorum->stored.cluster_id, sizeof quorum->self.cluster_id);
    quorum_io_init(&quorum->io, quorum->host, &quorum->raft_log, &quorum->disk, &quorum->stored);
    quorum->io.send = quorum_send;
    quorum->io.done = io_done;
    quorum->io.ctx = quorum;
    quorum_fsm_init(quorum);
    quorum_read_logged_members(quorum);
    (void)snprintf(address, sizeof address, "%" PRIu64, quorum->self.raft_id);

    int rv = raft_init(&quorum->raft, &quorum->io.base, &quorum->raft_fsm, quorum->self.raft_id,
                       address);
    if (rv == 0) {
        raft_set_election_timeout(&quorum->raft, (unsigned)conf->election_timeout_ms);
        raft_set_heartbeat_timeout(&quorum->raft, (unsigned)conf->heartbeat_ms);
        raft_set_install_snapshot_timeout(&quorum->raft, 10u * (unsigned)conf->election_timeout_ms);
        raft_set_pre_vote(&quorum->raft, true);
        raft_set_capacity_threshold(&quorum->raft, 0);
        raft_set_max_inflight_entries(&quorum->raft, INFLIGHT_MAX);
        raft_set_snapshot_threshold(&quorum->raft, (unsigned)conf->snapshot_log_entries);
        raft_set_snapshot_trailing(&quorum->raft, INFLIGHT_MAX);
        rv = raft_start(&quorum->raft);
    }

    quorum_stored_fini(&quorum->stored);
    quorum->io.stored = NULL;

    if (rv == 0) {
        quorum->running = true;
        quorum->heard_us = sti_now_us(quorum->host);
        quorum_publish(quorum);
        return STI_OK;
    }

    if (quorum->failure.code != STI_OK) {
        *err = quorum->failure;
        return quorum->failure.code;
    }

    return sti_err_set(err, rv == RAFT_NOMEM ? STI_E_NO_MEMORY : STI_E_DATA_LOSS,
                       "%s: cannot start C-Raft: %s", quorum->host->instance,
                       raft_errmsg(&quorum->raft));
}

static void on_opened(struct quorum *quorum, struct quorum_event *event)
{
    const struct sti_node *node = quorum->host->node;
    (void)event;

    for (uint32_t i = 0; i < node->cluster_count; i++) {
        (void)quorum_link_connect(quorum, node->cluster[i], true);
    }
    quorum->step_us = sti_now_us(quorum->host);
}

/* Start C-Raft if the folder belongs to a member. With an empty folder, create a cluster now if
 * node.cluster is empty; otherwise bootstrap.c finds one later. */
static int start_member(struct quorum *quorum, struct sti_err *err)
{
    const struct sti_host *host = quorum->host;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];

    if (quorum->stored.raft_id == 0) {
        host->cluster_id(host->ctx, cluster_id);
        if (host->node->cluster_count > 0) {
            return STI_OK; /* bootstrap.c joins or creates a cluster when the others respond */
        }

        int rc = quorum_bootstrap_single(quorum, cluster_id, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    int rc = host->cluster_join(host->ctx, quorum->stored.cluster_id, err);
    if (rc != STI_OK) {
        return rc;
    }

    uint64_t entries = quorum->stored.count;
    rc = quorum_start_raft(quorum, err);
    if (rc == STI_OK) {
        sti_log(host, STI_LOG_INFO, "metadata_open", "read the cluster's metadata",
                STI_F_STR("cluster_id", quorum->self.cluster_id),
                STI_F_UINT("raft_id", quorum->self.raft_id),
                STI_F_UINT("snapshot_index", quorum->index), STI_F_UINT("entries", entries));
        quorum_restored_open(quorum);
    }

    return rc;
}

/* Rename a corrupted folder, if other nodes have the metadata. The node then joins with a new Raft
 * id, as after a disk replacement, because it has lost its votes. It keeps its cluster id, so it
 * never creates another cluster.
 * @param err  in: describes the corruption */
static int quarantine_folder(const struct quorum *quorum, struct sti_err *err)
{
    const struct sti_host *host = quorum->host;
    char cluster_id[STI_CLUSTER_ID_LEN + 1], *to = NULL;

    host->cluster_id(host->ctx, cluster_id);
    if (host->node->cluster_count < 2 || cluster_id[0] == '\0') {
        return STI_E_DATA_LOSS;
    }

    char *from = metalog_path_join(host->node->data_dir, host->instance);
    if (asprintf(&to, "%s.damaged-%" PRId64, from, (int64_t)sti_now_ms(host)) < 0) {
        xalloc_fail();
    }

    int rc = rename(from, to) == 0 ? STI_OK : STI_E_DATA_LOSS;
    if (rc == STI_OK) {
        sti_log(host, STI_LOG_ERROR, "metadata_set_aside",
                "the cluster's metadata on this node is corrupted: the node gets it from other "
                "nodes and keeps its partitions; the corrupt folder can be removed",
                STI_F_STR("cause", err->msg), STI_F_STR("folder", to));
    }

    free(from);
    free(to);
    return rc;
}

int quorum_open_raft_log(struct quorum *quorum, struct sti_err *err)
{
    const struct sti_host *host = quorum->host;
    return quorum_log_open(&quorum->raft_log, host->node->data_dir, host->instance,
                           (uint64_t)quorum->conf->log_reserve_bytes, &quorum->stored, err);
}

static int open_folder(struct quorum *quorum, struct sti_err *err)
{
    const struct sti_host *host = quorum->host;
    struct sti_peer_info info = {.struct_size = sizeof info};

    int rc = sti_peer_of(&quorum->peer)->info(quorum->peer.self, &info, err);
    if (rc != STI_OK) {
        return rc;
    }

    quorum->self.node_id = host->node->node_id;
    quorum->listed = host->node->cluster_count == 0;
    (void)snprintf(quorum->self.disk_id, sizeof quorum->self.disk_id, "%s", host->node->disk_id);
    (void)snprintf(quorum->self.address, sizeof quorum->self.address, "%s", info.address);

    rc = quorum_open_raft_log(quorum, err);
    if (rc == STI_E_DATA_LOSS) {
        /* Start again with an empty folder, which the other nodes will fill. */
        rc = quarantine_folder(quorum, err);
        if (rc == STI_OK) {
            rc = quorum_open_raft_log(quorum, err);
        }
    }

    if (rc == STI_OK) {
        rc = quorum_recover(quorum, err);
    }
    if (rc == STI_E_DATA_LOSS) {
        sti_log(host, STI_LOG_ERROR, "metadata_damaged",
                "the cluster's metadata on this node is corrupted, and node.cluster lists no other "
                "node that has it: restore it from a backup",
                STI_F_STR("cause", err->msg));
    }

    return rc;
}

int quorum_open(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx, struct sti_err *err)
{
    struct quorum *quorum = self;
    const struct sti_host *host = quorum->host;
    struct sti_err local;

    sti_err_clear(&local);

    pthread_mutex_lock(&quorum->mu);
    bool was_opened = quorum->phase != QUORUM_NEW;
    pthread_mutex_unlock(&quorum->mu);

    if (was_opened) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s: it is open already", host->instance);
    }

    quorum->fsm = fsm;
    quorum->fsm_ctx = fsm_ctx;

    int rc = open_folder(quorum, &local);
    if (rc == STI_OK) {
        host->strand_init(host->ctx, &quorum->disk);
        quorum->timer.strand = host->urgent;
        rc = start_member(quorum, &local);
    }

    if (rc == STI_OK) {
        quorum_bootstrap_listen(quorum);
        rc = quorum_serve(quorum, &local);
    }

    if (rc != STI_OK) {
        quorum_stored_fini(&quorum->stored);
        quorum_log_close(&quorum->raft_log);
        if (err != NULL) {
            *err = local;
        }
        return rc;
    }

    pthread_mutex_lock(&quorum->mu);
    quorum->phase = QUORUM_OPEN;
    pthread_mutex_unlock(&quorum->mu);

    quorum_post(quorum, &quorum->opened_event, on_opened);
    return STI_OK;
}

/* ---- requests of the broker ------------------------------------------------------------------ */

struct request {
    struct quorum_event event;
    uint64_t raft_id;
};

static void resign_run(struct quorum *quorum, struct quorum_event *event)
{
    if (!quorum->closing && quorum_leads(quorum)) {
        quorum_transfer(quorum);
    }
    free(event);
}

void quorum_resign(void *self)
{
    struct quorum *quorum = self;

    pthread_mutex_lock(&quorum->mu);
    bool leads = quorum->phase == QUORUM_OPEN && quorum->leads;
    if (leads) {
        quorum->in_flight++; /* close must wait until the event is posted */
    }
    pthread_mutex_unlock(&quorum->mu);

    if (leads) {
        struct request *request = xmalloc(sizeof *request);
        quorum_post(quorum, &request->event, resign_run);
        quorum_work_end(quorum);
    }
}

static void remove_run(struct quorum *quorum, struct quorum_event *event)
{
    struct request *request = (struct request *)(void *)event;
    struct buffer out = QUORUM_BUFFER;

    buffer_put64(&out, request->raft_id);
    if (!quorum->closing) {
        quorum_propose_internal(quorum, QUORUM_LEAVE, out.data, out.len);
    }

    quorum_buffer_fini(&out);
    free(request);
}

int quorum_remove(void *self, int32_t node_id, struct sti_err *err)
{
    struct quorum *quorum = self;
    struct request *request = xmalloc(sizeof *request);
    unsigned other_voters = 0;
    const struct quorum_member *target = NULL;
    int rc = STI_OK;

    pthread_mutex_lock(&quorum->mu);
    for (size_t i = 0; i < quorum->view.count; i++) {
        const struct quorum_member *member = &quorum->view.items[i];
        if (member->identity.node_id == node_id) {
            target = member;
        } else if (member->role == RAFT_VOTER) {
            other_voters++;
        }
    }

    if (quorum->phase != QUORUM_OPEN || !quorum->leads) {
        rc = sti_err_set(err, STI_E_NOT_CONTROLLER, "this node does not lead the metadata");
    } else if (target == NULL) {
        rc = sti_err_set(err, STI_E_NOT_FOUND, "node %d is not a member of the cluster",
                         (int)node_id);
    } else if (target->identity.raft_id == quorum->self.raft_id) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "node %d leads the metadata; transfer the leadership first", (int)node_id);
    } else if (target->role == RAFT_VOTER && other_voters < 2) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "without node %d, fewer than two nodes would vote on metadata",
                         (int)node_id);
    } else {
        request->raft_id = target->identity.raft_id;
        quorum->in_flight++; /* close must wait until the event is posted */
    }
    pthread_mutex_unlock(&quorum->mu);

    if (rc == STI_OK) {
        quorum_post(quorum, &request->event, remove_run);
        quorum_work_end(quorum);
    } else {
        free(request);
    }

    return rc;
}

/* ---- closing --------------------------------------------------------------------------------- */

static void on_raft_closed(struct raft *raft)
{
    struct quorum *quorum = STI_CONTAINER_OF(raft, struct quorum, raft);

    quorum->running = false;

    pthread_mutex_lock(&quorum->mu);
    quorum->ended = true;
    pthread_cond_broadcast(&quorum->changed);
    pthread_mutex_unlock(&quorum->mu);
}

static void close_run(struct quorum *quorum, struct quorum_event *event)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    const struct sti_host *host = quorum->host;
    (void)event;

    quorum->closing = true;
    if (quorum->armed && host->timer_cancel(host->ctx, &quorum->timer)) {
        quorum->armed = false;
        quorum_work_end(quorum);
    }

    quorum_proposals_fail_all(quorum);
    if (quorum->running) {
        raft_close(&quorum->raft, on_raft_closed);
    } else {
        on_raft_closed(&quorum->raft);
    }
}

static void strand_end_run(struct sti_task *task)
{
    struct quorum *quorum = STI_CONTAINER_OF(task, struct quorum, strand_end_task);
    quorum->host->strand_fini(quorum->host->ctx, &quorum->disk);
    quorum_work_end(quorum);
}

static bool has_ended(const struct quorum *quorum)
{
    STI_ASSERT_LOCKED(&quorum->mu);
    return quorum->ended;
}

static bool is_idle(const struct quorum *quorum)
{
    STI_ASSERT_LOCKED(&quorum->mu);
    return quorum->in_flight == 0;
}

/* Wait until `reached` is true. End the process after CLOSE_MS. */
static void wait_for(struct quorum *quorum, bool (*reached)(const struct quorum *quorum))
{
    struct timespec until;
    int rc = 0;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += CLOSE_MS / 1000;

    pthread_mutex_lock(&quorum->mu);
    while (!reached(quorum) && rc == 0) {
        rc = pthread_cond_clockwait(&quorum->changed, &quorum->mu, CLOCK_MONOTONIC, &until);
    }

    bool ok = reached(quorum);
    pthread_mutex_unlock(&quorum->mu);

    if (!ok) {
        sti_log(quorum->host, STI_LOG_ERROR, "metadata_not_closed",
                "the disk does not respond; the process ends without waiting for it");
        _exit(EXIT_FAILURE);
    }
}

void quorum_close(void *self)
{
    struct quorum *quorum = self;
    const struct sti_host *host = quorum->host;
    const struct sti_peer *peer = sti_peer_of(&quorum->peer);
    struct quorum_event event;

    pthread_mutex_lock(&quorum->mu);
    bool was_open = quorum->phase == QUORUM_OPEN;
    if (was_open) {
        quorum->phase = QUORUM_CLOSING;
    }
    pthread_mutex_unlock(&quorum->mu);

    if (!was_open) {
        return;
    }

    (void)peer->withdraw(quorum->peer.self, QUORUM_SERVICE, NULL);
    quorum_post(quorum, &event, close_run);
    wait_for(quorum, has_ended);

    for (struct quorum_link *link = quorum->links; link != NULL; link = link->next) {
        peer->hang_up(link->connection);
    }

    quorum_work_begin(quorum);
    host->strand_post(host->ctx, &quorum->disk, &quorum->strand_end_task);
    wait_for(quorum, is_idle);

    pthread_mutex_lock(&quorum->mu);
    STI_ASSERT(quorum->pending == 0 && list_is_empty(&quorum->inbox));
    quorum->phase = QUORUM_CLOSED;
    pthread_mutex_unlock(&quorum->mu);

    while (quorum->links != NULL) {
        struct quorum_link *next = quorum->links->next;
        raft_free(quorum->links);
        quorum->links = next;
    }

    quorum_log_close(&quorum->raft_log);
}

/* ---- memory ---------------------------------------------------------------------------------- */

static void metrics_init(struct quorum *quorum)
{
    const struct sti_host *host = quorum->host;
    struct quorum_metrics *f = &quorum->metrics;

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

struct quorum *quorum_new(const struct sti_host *host, const struct quorum_conf *conf)
{
    struct quorum *quorum = xcalloc(1, sizeof *quorum);
    quorum->host = host;
    quorum->conf = conf;
    quorum->leader = -1;
    quorum->parts = QUORUM_BUFFER;
    quorum->raft_log = (struct quorum_log){.dir_fd = -1, .log = {.fd = -1}};
    quorum->timer.task.run = on_timer;
    quorum->strand_end_task.run = strand_end_run;
    (void)pthread_mutex_init(&quorum->mu, NULL);
    (void)pthread_cond_init(&quorum->changed, NULL);
    host->random(host->ctx, &quorum->proposals.session, sizeof quorum->proposals.session);
    metrics_init(quorum);
    return quorum;
}

void quorum_free(void *self)
{
    struct quorum *quorum = self;

    quorum_members_fini(&quorum->members);
    quorum_members_fini(&quorum->logged);
    quorum_members_fini(&quorum->view);
    quorum_buffer_fini(&quorum->parts);
    raft_free(quorum->starts.others);
    (void)pthread_cond_destroy(&quorum->changed);
    (void)pthread_mutex_destroy(&quorum->mu);
    free(quorum);
}
