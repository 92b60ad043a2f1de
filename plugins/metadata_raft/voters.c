/* voters.c -- on the leader, adjusts C-Raft's configuration to the members, and chooses voters.
 *
 * Each step makes one change, based only on the current state, so that a new leader can continue.
 *
 *   - A new member first receives the log as a standby.
 *   - Standbys that have caught up are promoted until there are `voters_max` voters. The second
 *     voter is promoted only when a third is ready, because with two, one failure stops the
 *     cluster. The second voter must be in node.cluster; later, listed nodes are preferred.
 *   - A member leaves when it was removed, or when it is unreachable and a newer member with the
 *     same node id is reachable.
 *   - A leaving voter that is unreachable is removed before any standby is promoted. Otherwise the
 *     failure of the new voter would leave two of four voters, which are no majority.
 *   - A leaving voter that is reachable is removed after its replacement is promoted, and when all
 *     other voters have every committed entry. So the cluster tolerates a failure at each step.
 *   - At least two voters remain.
 */
#include <inttypes.h>
#include <stdio.h>

#include "internal.h"

int mra_role_of(const struct mra *mra, uint64_t raft_id)
{
    const struct raft_configuration *conf = &mra->raft.configuration;
    for (unsigned i = 0; mra->running && i < conf->n; i++) {
        if (conf->servers[i].id == raft_id) {
            return conf->servers[i].role;
        }
    }
    return -1;
}

static bool is_reachable(struct mra *mra, uint64_t raft_id)
{
    return raft_id == mra->self.raft_id || mra_link_of(mra, raft_id) != NULL;
}

/* True if the member was removed, or its node has rejoined with another disk. In the second case
 * the member stays while it is reachable, because two machines then use the same node id. It also
 * stays while the later member is unreachable: a join can commit long after its sender has died. */
static bool is_leaving(struct mra *mra, const struct mra_member *member)
{
    if (member->leaving) {
        return true;
    }
    for (size_t i = (size_t)(member - mra->members.items) + 1; i < mra->members.count; i++) {
        const struct mra_identity *later = &mra->members.items[i].identity;
        if (later->node_id == member->identity.node_id && is_reachable(mra, later->raft_id)) {
            return !is_reachable(mra, member->identity.raft_id);
        }
    }
    return false;
}

static bool has_caught_up(struct mra *mra, uint64_t raft_id)
{
    raft_index match;
    return raft_match_index(&mra->raft, raft_id, &match) == 0 &&
           match >= raft_commit_index(&mra->raft);
}

static bool can_remove_voter(struct mra *mra, uint64_t raft_id)
{
    const struct raft_configuration *conf = &mra->raft.configuration;
    unsigned rest = 0, ready = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        uint64_t id = conf->servers[i].id;
        if (conf->servers[i].role == RAFT_VOTER && id != raft_id) {
            ready += is_reachable(mra, id) && has_caught_up(mra, id);
            rest++;
        }
    }
    unsigned needed = is_reachable(mra, raft_id) ? rest : rest / 2 + 1;
    return rest >= 2 && ready >= needed && raft_id != mra->self.raft_id;
}

/* True if a leaving member has a vote, but cannot use it. */
static bool has_dead_voter(struct mra *mra)
{
    for (size_t i = 0; i < mra->members.count; i++) {
        const struct mra_member *member = &mra->members.items[i];
        uint64_t id = member->identity.raft_id;
        if (mra_role_of(mra, id) == RAFT_VOTER && is_leaving(mra, member) &&
            !is_reachable(mra, id)) {
            return true;
        }
    }
    return false;
}

/* ---- changes --------------------------------------------------------------------------------- */

static void on_change_done(struct raft_change *req, int status)
{
    struct mra *mra = STI_CONTAINER_OF(req, struct mra, change);
    (void)status; /* the next step checks the configuration */
    mra->changing = false;
    mra->step_us = 0;
    mra_publish(mra);
}

static bool assign_role(struct mra *mra, uint64_t raft_id, int role)
{
    STI_ASSERT(!mra->changing);
    mra->changing = raft_assign(&mra->raft, &mra->change, raft_id, role, on_change_done) == 0;
    return true;
}

/* Start to add a new member to C-Raft, or to make it a standby. @return false if there is none */
static bool add_standby(struct mra *mra)
{
    for (size_t i = 0; i < mra->members.count; i++) {
        const struct mra_member *member = &mra->members.items[i];
        int role = mra_role_of(mra, member->identity.raft_id);
        char address[24]; /* C-Raft only needs a unique address; links.c has the real one */
        if ((role != -1 && role != RAFT_SPARE) || is_leaving(mra, member)) {
            continue;
        }
        if (role == -1) {
            (void)snprintf(address, sizeof address, "%" PRIu64, member->identity.raft_id);
            mra->changing = raft_add(&mra->raft, &mra->change, member->identity.raft_id, address,
                                     on_change_done) == 0;
            return true;
        }
        return assign_role(mra, member->identity.raft_id, RAFT_STANDBY);
    }
    return false;
}

/* True if the member has an address of node.cluster. */
static bool is_listed(const struct mra *mra, uint64_t raft_id)
{
    const struct mra_link *link = mra->links;
    while (link != NULL && !(link->configured && link->identity.raft_id == raft_id)) {
        link = link->next;
    }
    return link != NULL;
}

/* Count the standbys that can be promoted. @param next  out: the one to promote first */
static unsigned count_candidates(struct mra *mra, bool listed_only, uint64_t *next)
{
    unsigned count = 0;
    bool next_listed = false;
    for (size_t i = 0; i < mra->members.count; i++) {
        const struct mra_member *member = &mra->members.items[i];
        uint64_t id = member->identity.raft_id;
        bool listed = is_listed(mra, id);
        if (mra_role_of(mra, id) != RAFT_STANDBY || (listed_only && !listed) ||
            is_leaving(mra, member) || mra_link_of(mra, id) == NULL) {
            continue;
        }
        if (!has_caught_up(mra, id)) {
            mra->step_us = sti_now_us(mra->host) + MRA_FAST_STEP_US; /* check again soon */
            continue;
        }
        if (count == 0 || (listed && !next_listed)) {
            *next = id;
            next_listed = listed;
        }
        count++;
    }
    return count;
}

static bool promote_standby(struct mra *mra)
{
    unsigned voters = 0;
    uint64_t next = 0;
    for (size_t i = 0; i < mra->members.count; i++) {
        const struct mra_member *member = &mra->members.items[i];
        voters +=
            mra_role_of(mra, member->identity.raft_id) == RAFT_VOTER && !is_leaving(mra, member);
    }
    if (voters >= (unsigned)mra->conf->voters_max || has_dead_voter(mra)) {
        return false;
    }
    unsigned count = count_candidates(mra, voters == 1, &next);
    /* An even number of voters tolerates no more failures than one voter fewer. */
    return count > 0 && (voters % 2 == 0 || count > 1) && assign_role(mra, next, RAFT_VOTER);
}

/* Take the next step in the removal of a leaving member. @return false if none is possible */
static bool remove_leaving(struct mra *mra)
{
    for (size_t i = 0; i < mra->members.count; i++) {
        const struct mra_member *member = &mra->members.items[i];
        uint64_t id = member->identity.raft_id;
        int role = mra_role_of(mra, id);
        if (!is_leaving(mra, member)) {
            continue;
        }
        if (role == -1) {
            struct buffer out = MRA_BUFFER;
            buffer_put64(&out, id);
            mra_propose_internal(mra, MRA_REMOVE, out.data, out.len);
            mra_buffer_fini(&out);
            return true;
        }
        if (role != RAFT_VOTER || can_remove_voter(mra, id)) {
            mra->changing = raft_remove(&mra->raft, &mra->change, id, on_change_done) == 0;
            return true;
        }
    }
    return false;
}

void mra_voters_step(struct mra *mra)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    if (mra->reported_term == 0 || mra->changing || mra->transferring) {
        return;
    }
    (void)(add_standby(mra) || promote_standby(mra) || remove_leaving(mra));
}

/* ---- leadership transfer --------------------------------------------------------------------- */

static void on_transfer_done(struct raft_transfer *req)
{
    struct mra *mra = STI_CONTAINER_OF(req, struct mra, transfer);
    mra->transferring = false;
}

void mra_transfer(struct mra *mra)
{
    STI_ASSERT_ON_STRAND(mra->host->urgent);
    const struct raft_configuration *conf = &mra->raft.configuration;
    raft_id best = 0;
    raft_index best_match = 0, match;
    for (unsigned i = 0; i < conf->n; i++) {
        raft_id id = conf->servers[i].id;
        if (conf->servers[i].role == RAFT_VOTER && id != mra->self.raft_id &&
            mra_link_of(mra, id) != NULL && raft_match_index(&mra->raft, id, &match) == 0 &&
            match >= best_match) {
            best = id;
            best_match = match;
        }
    }
    if (best != 0 && !mra->transferring) {
        mra->transferring = raft_transfer(&mra->raft, &mra->transfer, best, on_transfer_done) == 0;
    }
}
