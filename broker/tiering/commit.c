/* commit.c -- commits the changes of all partitions with one command, at most once a second.
 *
 * The response to a proposal decides nothing: a command that has timed out may still be applied. A
 * commit is proposed again until the cluster state has it, or can no longer accept it.
 */
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "lib/base/xalloc.h"

enum { COMMITS_MAX = 4096 /* of one command: about half of STI_METADATA_COMMAND_MAX */ };

/* @return STI_OK, STI_E_STALE_EPOCH, or STI_E_WOULD_BLOCK if it is not decided */
static int verdict_of(const struct catalog_image *image, const struct catalog_commit *commit)
{
    const struct catalog_topic *topic = catalog_find_id(image, commit->id);
    if (topic == NULL || topic->remotes == NULL || topic->remote_generation != commit->generation) {
        return STI_E_STALE_EPOCH;
    }

    const struct catalog_remote *committed = &topic->remotes[commit->partition];
    if (committed->version == commit->remote.version && committed->nonce == commit->remote.nonce) {
        return STI_OK;
    }

    /* The commit may still be applied while its predecessor and its leader are current. */
    bool follows = committed->version == commit->replaces &&
                   committed->start <= commit->remote.start && committed->end <= commit->remote.end;
    bool same_leader = topic->partitions[commit->partition].leader_epoch == commit->remote.epoch;
    return follows && same_leader ? STI_E_WOULD_BLOCK : STI_E_STALE_EPOCH;
}

static void commit_end(struct tier_commit *commit, int status)
{
    sti_err_set(&commit->io->err, status, "the upload was not committed: %s",
                sti_status_text(status));
    tier_continue(commit->io, status, commit->next);
}

static void commits_done(struct broker *broker, struct list *commits, int status,
                         const struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    (void)status;
    (void)err;

    LIST_FOR_EACH_SAFE (commit, commits, struct tier_commit, node) {
        int verdict = verdict_of(image, &commit->value);
        list_remove(&commit->node);
        if (verdict == STI_E_WOULD_BLOCK) {
            tier_commit(commit->io, commit, commit->next);
        } else {
            commit_end(commit, verdict);
        }
    }
    catalog_unref(image);
}

static uint8_t *commits_encode(struct list *commits, uint32_t count, size_t *len)
{
    const struct catalog_commit **values = xcalloc(count, sizeof(void *));
    size_t used = 0;
    LIST_FOR_EACH (commit, commits, struct tier_commit, node) {
        values[used++] = &commit->value;
    }

    uint8_t *command = catalog_encode_commit(values, count, len);
    free((void *)values);
    return command;
}

const struct broker_proposal_kind tier_commit_proposals = {.entries_max = COMMITS_MAX,
                                                           .in_flight_max = 1,
                                                           .interval_us = TIER_SECOND_US,
                                                           .flags = STI_PROPOSAL_FREES_SPACE,
                                                           .encode = commits_encode,
                                                           .done = commits_done};

void tier_commit(struct tier_io *io, struct tier_commit *commit, tier_step *next)
{
    commit->io = io;
    commit->next = next;
    if (!broker_proposals_add(&io->tiering->commits, &commit->node, false)) {
        commit_end(commit, STI_E_CANCELLED);
    }
}

void tier_commits_stop(struct broker_tiering *tiering)
{
    struct list unsent = {0};

    broker_proposals_stop(&tiering->commits, &unsent);
    while (!list_is_empty(&unsent)) {
        commit_end(STI_CONTAINER_OF(list_pop_front(&unsent), struct tier_commit, node),
                   STI_E_CANCELLED);
    }
}
