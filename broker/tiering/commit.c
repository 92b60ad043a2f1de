/* commit.c -- commits the changes of all partitions with one command, at most once a second.
 *
 * The answer to a proposal decides nothing: a command that has timed out may still be applied. A row
 * is proposed again until the cluster state has it, or can no longer accept it.
 */
#include <stdlib.h>

#include "broker/tiering/internal.h"

enum { ROWS_MAX = 4096 /* of one command: about half of STI_METADATA_COMMAND_MAX */ };

/* @return STI_OK, STI_E_STALE_EPOCH, or STI_E_WOULD_BLOCK if it is not decided */
static int verdict_of(const struct cat_image *image, const struct cat_commit *commit)
{
    const struct cat_topic *topic = cat_find_id(image, commit->id);
    if (topic == NULL || topic->remotes == NULL || topic->remote_generation != commit->generation) {
        return STI_E_STALE_EPOCH;
    }
    const struct cat_remote *row = &topic->remotes[commit->partition];
    if (row->version == commit->row.version && row->nonce == commit->row.nonce) {
        return STI_OK;
    }
    return row->version == commit->replaces && row->start <= commit->row.start &&
                   row->end <= commit->row.end &&
                   topic->partitions[commit->partition].leader_epoch == commit->row.epoch
               ? STI_E_WOULD_BLOCK
               : STI_E_STALE_EPOCH;
}

static void commit_end(struct tier_commit *commit, int status)
{
    list_remove(&commit->node);
    sti_err_set(&commit->io->err, status, "the upload was not committed: %s",
                sti_status_text(status));
    tier_continue(commit->io, status, commit->next);
}

/* End the waiting rows if the node stops, and otherwise plan the next command. @locks mu held */
static void commits_plan(struct tier_commits *commits)
{
    STI_ASSERT_LOCKED(&commits->mu);
    while (commits->stopping && !list_is_empty(&commits->waiting)) {
        commit_end(STI_CONTAINER_OF(list_first(&commits->waiting), struct tier_commit, node),
                   STI_E_CANCELLED);
    }
    if (!commits->busy && !list_is_empty(&commits->waiting)) {
        brk_ticker_schedule(&commits->ticker, commits->next_us);
    }
}

static void proposal_done(struct brk_proposal *proposal, int status, const struct sti_err *err)
{
    struct brk_tiering *tiering = proposal->broker->tiering;
    struct tier_commits *commits = &tiering->commits;
    const struct cat_image *image = cat_get(proposal->broker->catalog);
    (void)status;
    (void)err;
    pthread_mutex_lock(&commits->mu);
    LIST_FOR_EACH_SAFE (commit, &commits->sent, struct tier_commit, node) {
        int verdict = verdict_of(image, &commit->value);
        if (verdict != STI_E_WOULD_BLOCK) {
            commit_end(commit, verdict);
        }
    }
    list_move_all(&commits->waiting, &commits->sent);
    commits->busy = false;
    commits_plan(commits);
    pthread_mutex_unlock(&commits->mu);
    cat_unref(image);
    sti_work_end(tiering->work);
}

uint64_t tier_commits_tick(void *ctx)
{
    struct brk_tiering *tiering = ctx;
    struct tier_commits *commits = &tiering->commits;
    struct buffer rows = {0};
    uint64_t now_us = sti_now_us(tiering->broker->host);
    uint32_t count = 0;
    size_t len = 0;
    pthread_mutex_lock(&commits->mu);
    bool due = !commits->busy && now_us >= commits->next_us;
    for (; due && count < ROWS_MAX && !list_is_empty(&commits->waiting); count++) {
        struct list_node *node = list_pop_front(&commits->waiting);
        const struct cat_commit *value = &STI_CONTAINER_OF(node, struct tier_commit, node)->value;
        list_push_back(&commits->sent, node);
        buffer_put(&rows, (const void *)&value, sizeof(void *));
    }
    if (count > 0) {
        commits->busy = true;
        commits->next_us = now_us + TIER_SECOND_US;
    }
    commits_plan(commits);
    pthread_mutex_unlock(&commits->mu);
    if (count > 0) {
        uint8_t *command =
            rows.failed ? NULL
                        : cat_encode_commit((const struct cat_commit *const *)(void *)rows.data,
                                            count, &len);
        sti_work_begin(tiering->work);
        commits->proposal.done = proposal_done;
        brk_propose(tiering->broker, &commits->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
    }
    free(rows.data);
    return BRK_NEVER;
}

void tier_commit(struct tier_io *io, struct tier_commit *commit, tier_step *next)
{
    struct tier_commits *commits = &io->tiering->commits;
    commit->io = io;
    commit->next = next;
    pthread_mutex_lock(&commits->mu);
    list_push_back(&commits->waiting, &commit->node);
    commits_plan(commits);
    pthread_mutex_unlock(&commits->mu);
}

void tier_commits_stop(struct brk_tiering *tiering)
{
    struct tier_commits *commits = &tiering->commits;
    brk_ticker_stop(&commits->ticker);
    pthread_mutex_lock(&commits->mu);
    commits->stopping = true;
    commits_plan(commits);
    pthread_mutex_unlock(&commits->mu);
}
