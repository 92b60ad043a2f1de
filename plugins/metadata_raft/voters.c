/* voters.c -- on the leader, adjusts C-Raft's configuration to the members, and chooses voters.
 *
 * Each step makes one change, based only on the current state, so that a new leader can continue.
 *
 *   - A new member first receives the log as a standby.
 *   - Standbys that have caught up are promoted until there are `voters_max` voters. The second
 *     voter is promoted only when a third is ready, because with two, one failure stops the
 *     cluster. The second voter must be in node.cluster.
 *   - A vote moves if a standby is a better place for it (cost_of), above all in a rack with fewer
 *     voters. The standby is promoted, and then the worst voter is demoted. That is never the
 *     leader: a crowded rack has another voter.
 *   - A voter that has been silent or behind for long is demoted if a standby can replace it.
 *   - With three racks or more, no such change gives one rack the majority of the votes. A rack that
 *     is down keeps its vote, so that its return can make up for the loss of another one.
 *   - A rack that has the majority already does not delay promotions. If no standby can take its
 *     votes afterwards, it loses them without replacement (is_surplus).
 *   - A member leaves when it was removed, or when it is unreachable and a newer member with the
 *     same node id is reachable.
 *   - A leaving voter that is unreachable is removed before any standby is promoted. Otherwise the
 *     failure of the new voter would leave two of four voters, which are no majority.
 *   - A leaving voter that is reachable is removed after its replacement is promoted, and when all
 *     other voters have every committed entry. So the cluster tolerates a failure at each step.
 *     It does not wait for a voter that is failing: its own rack may have two votes meanwhile.
 *   - At least two voters remain.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "internal.h"

/* For how many election timeouts a voter must be silent or behind. */
enum {
    FAILING_TIMEOUTS = 2, /* it is the first to go if there is a voter too many */
    DEAD_TIMEOUTS = 60    /* it is replaced; a restart usually takes less */
};

/* A voter or standby that is not leaving, as the leader sees it in one step. */
struct seat {
    const struct quorum_member *member;
    struct sti_metadata_node node;
    bool registered; /* `node` is valid */
    bool votes, listed;
    bool responds; /* it was heard within an election timeout */
    bool ready;    /* it responds, and has every committed entry */
    bool failing, dead;
};

struct survey {
    struct seat *seats, *end;
    unsigned voters, ready_voters, failing_voters;
    unsigned racks;          /* of voters and standbys, whether they are up or not */
    unsigned leaving_voters; /* they are not among `voters` */
    bool standby_lags;       /* a reachable standby is neither ready nor dead */
};

static int role_in(const struct raft_configuration *conf, uint64_t raft_id)
{
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == raft_id) {
            return conf->servers[i].role;
        }
    }
    return -1;
}

int quorum_role_of(const struct quorum *quorum, uint64_t raft_id)
{
    return quorum->running ? role_in(quorum_raft_configuration(&quorum->raft), raft_id) : -1;
}

int quorum_reported_role_of(const struct quorum *quorum, uint64_t raft_id)
{
    const struct raft *raft = &quorum->raft;
    int role = quorum_role_of(quorum, raft_id);

    bool is_being_promoted =
        role == RAFT_VOTER && quorum_raft_pending_change(raft) != 0 &&
        role_in(quorum_raft_committed_configuration(raft), raft_id) == RAFT_STANDBY;
    return is_being_promoted ? RAFT_STANDBY : role;
}

static bool is_reachable(struct quorum *quorum, uint64_t raft_id)
{
    return raft_id == quorum->self.raft_id || quorum_link_of(quorum, raft_id) != NULL;
}

/* True if the member was removed, or its node has rejoined with another disk. In the second case
 * the member stays while it is reachable, because two machines then use the same node id. It also
 * stays while the later member is unreachable: a join can commit long after its sender has died. */
static bool is_leaving(struct quorum *quorum, const struct quorum_member *member)
{
    if (member->leaving) {
        return true;
    }

    for (size_t i = (size_t)(member - quorum->members.items) + 1; i < quorum->members.count; i++) {
        const struct quorum_identity *later = &quorum->members.items[i].identity;
        if (later->node_id == member->identity.node_id && is_reachable(quorum, later->raft_id)) {
            return !is_reachable(quorum, member->identity.raft_id);
        }
    }
    return false;
}

static bool has_caught_up(struct quorum *quorum, uint64_t raft_id)
{
    raft_index match;
    return raft_match_index(&quorum->raft, raft_id, &match) == 0 &&
           match >= raft_commit_index(&quorum->raft);
}

static bool can_remove_voter(struct quorum *quorum, const struct survey *survey, uint64_t raft_id)
{
    const struct raft_configuration *conf = quorum_raft_configuration(&quorum->raft);
    unsigned rest = 0, ready = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        uint64_t id = conf->servers[i].id;
        if (conf->servers[i].role == RAFT_VOTER && id != raft_id) {
            ready += is_reachable(quorum, id) && has_caught_up(quorum, id);
            rest++;
        }
    }

    unsigned needed = is_reachable(quorum, raft_id) ? rest - survey->failing_voters : 0;
    return rest >= 2 && 2 * ready > rest && ready >= needed && raft_id != quorum->self.raft_id;
}

/* True if a leaving member has a vote, but cannot use it. */
static bool has_dead_voter(struct quorum *quorum)
{
    for (size_t i = 0; i < quorum->members.count; i++) {
        const struct quorum_member *member = &quorum->members.items[i];
        uint64_t id = member->identity.raft_id;
        if (quorum_role_of(quorum, id) == RAFT_VOTER && is_leaving(quorum, member) &&
            !is_reachable(quorum, id)) {
            return true;
        }
    }
    return false;
}

/* ---- choosing -------------------------------------------------------------------------------- */

/* True if the member has an address of node.cluster. */
static bool is_listed(const struct quorum *quorum, uint64_t raft_id)
{
    const struct quorum_link *link = quorum->links;
    while (link != NULL && !(link->configured && link->identity.raft_id == raft_id)) {
        link = link->next;
    }
    return link != NULL;
}

/* Describe a member, and note since when it is not ready. */
static struct seat observe(struct quorum *quorum, struct quorum_member *member)
{
    uint64_t id = member->identity.raft_id;
    uint64_t now_us = sti_now_us(quorum->host);
    uint64_t timeout_us = (uint64_t)quorum->conf->election_timeout_ms * 1000u;
    struct seat seat = {.member = member,
                        .node.struct_size = sizeof seat.node,
                        .votes = quorum_role_of(quorum, id) == RAFT_VOTER,
                        .listed = is_listed(quorum, id)};

    if (STI_HAS(quorum->fsm, describe_node)) {
        seat.registered =
            quorum->fsm->describe_node(quorum->fsm_ctx, member->identity.node_id, &seat.node);
    }

    /* A connection stays up for some seconds after its machine has lost power. */
    seat.responds = is_reachable(quorum, id) && now_us < member->heard_us + timeout_us;
    seat.ready = (seat.responds || id == quorum->self.raft_id) && has_caught_up(quorum, id);

    if (seat.ready || id == quorum->self.raft_id) {
        member->unready_us = 0;
    } else if (member->unready_us == 0) {
        member->unready_us = now_us;
    } else {
        seat.failing = now_us - member->unready_us >= FAILING_TIMEOUTS * timeout_us;
        seat.dead = now_us - member->unready_us >= DEAD_TIMEOUTS * timeout_us;
    }
    return seat;
}

/* A node without a rack shares it with no other node. */
static bool same_rack(const struct seat *a, const struct seat *b)
{
    return a->node.rack[0] != '\0' && strcmp(a->node.rack, b->node.rack) == 0;
}

static bool is_in_new_rack(const struct survey *survey, const struct seat *seat)
{
    for (const struct seat *other = survey->seats; other < survey->end; other++) {
        if (same_rack(seat, other)) {
            return false;
        }
    }
    return seat->node.rack[0] != '\0';
}

/* The caller frees `seats` with raft_free. */
static struct survey survey_members(struct quorum *quorum)
{
    struct seat *seats = quorum_alloc(quorum->members.count * sizeof *seats);
    struct survey survey = {.seats = seats, .end = seats};

    for (size_t i = 0; i < quorum->members.count; i++) {
        struct quorum_member *member = &quorum->members.items[i];
        uint64_t id = member->identity.raft_id;
        int role = quorum_role_of(quorum, id);

        if (is_leaving(quorum, member)) {
            survey.leaving_voters += role == RAFT_VOTER;
        } else if (role == RAFT_VOTER || role == RAFT_STANDBY) {
            struct seat seat = observe(quorum, member);
            survey.voters += seat.votes;
            survey.ready_voters += seat.votes && seat.ready;
            survey.failing_voters += seat.votes && seat.failing;
            survey.racks += is_in_new_rack(&survey, &seat);
            survey.standby_lags |=
                !seat.votes && !seat.ready && !seat.dead && is_reachable(quorum, id);
            *survey.end++ = seat;
        }
    }
    return survey;
}

/* Count the other voters in the rack of `seat`.
 * @param added  a standby that counts as a voter, or NULL */
static unsigned count_neighbors(const struct survey *survey, const struct seat *seat,
                                const struct seat *added)
{
    unsigned neighbors = 0;
    for (const struct seat *other = survey->seats; other < survey->end; other++) {
        bool votes = other->votes || other == added;
        neighbors += votes && other != seat && same_rack(seat, other);
    }
    return neighbors;
}

/* True if the rack of `seat`, with that vote, has the majority of `total` votes. That cannot be
 * avoided with fewer than three racks, so the result is then false.
 * @param added  as for count_neighbors */
static bool gives_rack_majority(const struct survey *survey, const struct seat *seat,
                                const struct seat *added, unsigned total)
{
    if (survey->racks < 3) {
        return false;
    }

    /* Before a standby has registered, it may be in any rack. */
    if (!seat->votes && !seat->registered) {
        return true;
    }
    return 2 * (count_neighbors(survey, seat, added) + 1) > total;
}

/* How bad a place for a vote this is. In order of weight: its rack has other voters; it is not a
 * dedicated controller of node.cluster; it has no rack, and so could be in any. Each move lowers
 * the cost of the voters as a whole, so the votes come to rest.
 * @param added  as for count_neighbors */
static unsigned cost_of(const struct survey *survey, const struct seat *seat,
                        const struct seat *added)
{
    bool has_rack = seat->node.rack[0] != '\0';
    bool dedicated = seat->node.controller_only && seat->listed;
    return 4 * count_neighbors(survey, seat, added) + (dedicated ? 0 : 2) + (has_rack ? 0 : 1);
}

/* Among brokers, node.cluster only breaks ties: it is not worth a move. */
static bool is_better(const struct survey *survey, const struct seat *a, const struct seat *b,
                      const struct seat *added)
{
    if (a->failing != b->failing) {
        return b->failing;
    }

    unsigned cost_a = cost_of(survey, a, added), cost_b = cost_of(survey, b, added);
    return cost_a != cost_b ? cost_a < cost_b : a->listed && !b->listed;
}

static bool is_candidate(const struct survey *survey, const struct seat *seat)
{
    if (seat->votes || !seat->ready) {
        return false;
    }

    /* The second voter must be in node.cluster. */
    return seat->listed || survey->voters != 1;
}

enum { ANY_RACK = 0 };

/* Return the standby to promote next, or NULL.
 * @param added  as for count_neighbors
 * @param total  its rack must not get the majority of this many votes; or ANY_RACK */
static const struct seat *best_candidate(const struct survey *survey, const struct seat *added,
                                         unsigned total)
{
    const struct seat *best = NULL;

    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        if (seat == added || !is_candidate(survey, seat)) {
            continue;
        }
        if (total != ANY_RACK && gives_rack_majority(survey, seat, added, total)) {
            continue;
        }
        if (best == NULL || is_better(survey, seat, best, added)) {
            best = seat;
        }
    }
    return best;
}

/* Return the standby that joins two voters, or NULL. Two voters survive no failure at all, so any
 * rack is better than none. But a standby in a third rack is worth the wait if it is only behind:
 * one sync of a slow disk can take several election timeouts. */
static const struct seat *third_voter(const struct survey *survey)
{
    const struct seat *best = best_candidate(survey, NULL, 3);
    if (best != NULL) {
        return best;
    }

    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        bool may_catch_up = seat->responds ? !seat->dead : !seat->failing;
        if (!seat->votes && may_catch_up && !gives_rack_majority(survey, seat, NULL, 3)) {
            return NULL;
        }
    }
    return best_candidate(survey, NULL, ANY_RACK);
}

/* True if a standby can take the vote of `voter` without giving another rack the majority. */
static bool has_replacement(const struct survey *survey, const struct seat *voter)
{
    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        if (!is_candidate(survey, seat)) {
            continue;
        }
        if (same_rack(seat, voter) || !gives_rack_majority(survey, seat, NULL, survey->voters)) {
            return true;
        }
    }
    return false;
}

/* True if the rack of `voter` has the majority, and would lose it by giving up votes. That needs
 * voters in two other racks, so at least three voters remain. */
static bool is_surplus(const struct survey *survey, const struct seat *voter)
{
    if (!gives_rack_majority(survey, voter, NULL, survey->voters)) {
        return false;
    }

    const struct seat *outside = NULL;
    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        if (!seat->votes || same_rack(seat, voter)) {
            continue;
        }
        if (outside != NULL && !same_rack(seat, outside)) {
            return true;
        }
        outside = seat;
    }
    return false;
}

/* Return the voter to demote first. There must be one besides the leader. A rack that would be left
 * with the majority gives up a vote, even if a voter in another rack is failing.
 * @param added  as for count_neighbors */
static const struct seat *worst_voter(const struct quorum *quorum, const struct survey *survey,
                                      const struct seat *added)
{
    unsigned rest = added != NULL ? survey->voters : survey->voters - 1;
    const struct seat *worst = NULL;
    bool worst_crowds = false;

    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        if (!seat->votes || seat->member->identity.raft_id == quorum->self.raft_id) {
            continue;
        }

        bool crowds = gives_rack_majority(survey, seat, added, rest);
        bool is_worse = worst == NULL || !is_better(survey, seat, worst, added);
        if (crowds == worst_crowds ? is_worse : crowds) {
            worst = seat;
            worst_crowds = crowds;
        }
    }

    STI_ASSERT(worst != NULL);
    return worst;
}

/* ---- changes --------------------------------------------------------------------------------- */

static void on_change_done(struct raft_change *req, int status)
{
    struct quorum *quorum = STI_CONTAINER_OF(req, struct quorum, change);
    (void)status; /* the next step checks the configuration */
    quorum->changing = false;
    quorum->step_us = 0;
    quorum_publish(quorum);
}

static void assign_role(struct quorum *quorum, uint64_t raft_id, int role)
{
    STI_ASSERT(!quorum->changing);
    quorum->changing =
        raft_assign(&quorum->raft, &quorum->change, raft_id, role, on_change_done) == 0;
}

/* Start to add a new member to C-Raft, or to make it a standby. @return false if there is none */
static bool add_standby(struct quorum *quorum)
{
    for (size_t i = 0; i < quorum->members.count; i++) {
        const struct quorum_member *member = &quorum->members.items[i];
        int role = quorum_role_of(quorum, member->identity.raft_id);
        char address[24]; /* C-Raft only needs a unique address; links.c has the real one */

        if ((role != -1 && role != RAFT_SPARE) || is_leaving(quorum, member)) {
            continue;
        }

        if (role == -1) {
            (void)snprintf(address, sizeof address, "%" PRIu64, member->identity.raft_id);
            quorum->changing = raft_add(&quorum->raft, &quorum->change, member->identity.raft_id,
                                        address, on_change_done) == 0;
            return true;
        }

        assign_role(quorum, member->identity.raft_id, RAFT_STANDBY);
        return true;
    }

    return false;
}

static void log_change(struct quorum *quorum, const char *event, const char *reason,
                       const struct seat *seat)
{
    if (quorum->changing) {
        sti_log(quorum->host, STI_LOG_INFO, event, reason,
                STI_F_INT("node_id", seat->member->identity.node_id),
                STI_F_STR("rack", seat->node.rack));
    }
}

static void promote(struct quorum *quorum, const struct seat *seat, const char *reason)
{
    STI_ASSERT(seat->ready && !seat->votes);
    assign_role(quorum, seat->member->identity.raft_id, RAFT_VOTER);
    log_change(quorum, "voter_promoted", reason, seat);
}

/* The voter becomes a spare, which gets no entries, and a standby only after that is committed.
 * Otherwise it could be the only one with this change when the leader dies. It would then neither
 * stand for election, nor give the others the vote that they still need. */
static void demote(struct quorum *quorum, const struct seat *seat, const char *reason)
{
    STI_ASSERT(seat->votes && seat->member->identity.raft_id != quorum->self.raft_id);
    assign_role(quorum, seat->member->identity.raft_id, RAFT_SPARE);
    log_change(quorum, "voter_demoted", reason, seat);
}

static bool lacks_voters(const struct quorum *quorum, const struct survey *survey)
{
    return survey->voters < (unsigned)quorum->conf->voters_max || survey->voters == 2;
}

/* Promote a standby if there are too few voters. @return false if none is promoted */
static bool add_voter(struct quorum *quorum, const struct survey *survey)
{
    if (!lacks_voters(quorum, survey) || has_dead_voter(quorum)) {
        return false;
    }
    if (survey->leaving_voters > 0 && survey->voters >= 3 && survey->voters % 2 == 1) {
        return false; /* its rack still has that vote, so it goes before two more are added */
    }
    if (survey->standby_lags) {
        quorum->step_us = sti_now_us(quorum->host) + QUORUM_FAST_STEP_US; /* check again soon */
    }

    /* The aim is the next odd number. A single voter has the majority in its rack anyway. */
    unsigned total = survey->voters == 1 ? ANY_RACK : (survey->voters + 1) | 1u;
    const struct seat *best =
        survey->voters == 2 ? third_voter(survey) : best_candidate(survey, NULL, total);
    if (best == NULL) {
        return false;
    }

    /* An even number of voters tolerates no more failures than one voter fewer. */
    if (survey->voters % 2 == 1 && best_candidate(survey, best, total) == NULL) {
        return false;
    }

    promote(quorum, best, "a node gets a vote, because the cluster has too few voters");
    return true;
}

/* Demote a dead voter if add_voter can replace it or it is surplus.
 * @return false if none is demoted */
static bool demote_dead_voter(struct quorum *quorum, const struct survey *survey)
{
    bool majority_ready = survey->ready_voters >= 2 && 2 * survey->ready_voters > survey->voters;
    if (!majority_ready) {
        return false;
    }

    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        if (!seat->votes || !seat->dead) {
            continue;
        }

        /* With a second voter down, three voters might survive no further failure. */
        bool fails_alone = survey->failing_voters == 1;
        if (has_replacement(survey, seat) || (fails_alone && is_surplus(survey, seat))) {
            demote(quorum, seat,
                   "a node loses its vote, because it has been down or behind for long");
            return true;
        }
    }
    return false;
}

/* Demote the worst voter if it is surplus. @return false if it is not */
static bool demote_surplus_voter(struct quorum *quorum, const struct survey *survey)
{
    const struct seat *worst = worst_voter(quorum, survey, NULL);
    if (!is_surplus(survey, worst)) {
        return false;
    }

    demote(quorum, worst, "a node loses its vote, because its rack has too many voters");
    return true;
}

/* With an odd number of voters: promote a standby that is a better place than a voter. If there is
 * none, demote a surplus voter. */
static void begin_move(struct quorum *quorum, const struct survey *survey)
{
    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        if (seat->votes && !(seat->ready && seat->registered)) {
            return;
        }
    }

    const struct seat *best = NULL;
    for (const struct seat *seat = survey->seats; seat < survey->end; seat++) {
        if (!is_candidate(survey, seat) || !seat->registered) {
            continue;
        }

        const struct seat *replaced = worst_voter(quorum, survey, seat);
        bool improves = cost_of(survey, seat, seat) < cost_of(survey, replaced, seat);
        if (improves && (best == NULL || is_better(survey, seat, best, NULL))) {
            best = seat;
        }
    }

    if (best != NULL) {
        promote(quorum, best,
                "a node gets a vote, because of its rack or as a dedicated controller");
        return;
    }

    /* A standby that catches up may still take the vote, which keeps the number of voters. */
    if (!survey->standby_lags) {
        (void)demote_surplus_voter(quorum, survey);
    }
}

/* With an even number of voters: demote the worst, unless another voter is about to be added. */
static void finish_move(struct quorum *quorum, const struct survey *survey)
{
    if (lacks_voters(quorum, survey) && survey->standby_lags) {
        return;
    }

    const struct seat *worst = worst_voter(quorum, survey, NULL);
    unsigned rest = survey->voters - 1;
    unsigned needed = survey->failing_voters > 0 ? rest / 2 + 1 : rest;
    if (survey->ready_voters - worst->ready < needed) {
        quorum->step_us = sti_now_us(quorum->host) + QUORUM_FAST_STEP_US;
        return;
    }

    demote(quorum, worst, "a node loses its vote, because the cluster has a voter too many");
}

/* Take the next step in the removal of a leaving member. @return false if none is possible */
static bool remove_leaving(struct quorum *quorum, const struct survey *survey)
{
    for (size_t i = 0; i < quorum->members.count; i++) {
        const struct quorum_member *member = &quorum->members.items[i];
        uint64_t id = member->identity.raft_id;
        int role = quorum_role_of(quorum, id);

        if (!is_leaving(quorum, member)) {
            continue;
        }

        if (role == -1) {
            struct buffer out = QUORUM_BUFFER;
            buffer_put64(&out, id);
            quorum_propose_internal(quorum, QUORUM_REMOVE, out.data, out.len);
            quorum_buffer_fini(&out);
            return true;
        }

        if (role == RAFT_VOTER && !can_remove_voter(quorum, survey, id)) {
            continue;
        }

        /* A rack that would be left with three of five votes gives one up first. That is safe,
         * because a quorum of six voters is still a quorum without any one of them. */
        bool is_sixth = role == RAFT_VOTER && survey->voters == 5 && survey->leaving_voters == 1;
        if (is_sixth && demote_surplus_voter(quorum, survey)) {
            return true;
        }

        quorum->changing = raft_remove(&quorum->raft, &quorum->change, id, on_change_done) == 0;
        return true;
    }

    return false;
}

/* Start the most urgent change, if any is due. */
static void start_change(struct quorum *quorum, const struct survey *survey)
{
    if (add_standby(quorum)) {
        return;
    }
    if (add_voter(quorum, survey)) {
        return;
    }
    if (remove_leaving(quorum, survey)) {
        return;
    }

    if (survey->leaving_voters > 0 || survey->voters < 3) {
        return;
    }
    if (survey->voters % 2 == 0) {
        finish_move(quorum, survey);
    } else if (!demote_dead_voter(quorum, survey)) {
        begin_move(quorum, survey);
    }
}

void quorum_voters_step(struct quorum *quorum)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);

    if (quorum->reported_term == 0) { /* only a leader can tell who is ready */
        for (size_t i = 0; i < quorum->members.count; i++) {
            quorum->members.items[i].unready_us = 0;
        }
        return;
    }
    if (quorum->changing || quorum->transferring) {
        return;
    }

    struct survey survey = survey_members(quorum);
    start_change(quorum, &survey);
    raft_free(survey.seats);
}

/* ---- leadership transfer --------------------------------------------------------------------- */

static void on_transfer_done(struct raft_transfer *req)
{
    struct quorum *quorum = STI_CONTAINER_OF(req, struct quorum, transfer);
    quorum->transferring = false;
}

void quorum_transfer(struct quorum *quorum)
{
    STI_ASSERT_ON_STRAND(quorum->host->urgent);
    const struct raft_configuration *conf = quorum_raft_configuration(&quorum->raft);
    raft_id best = 0;
    raft_index best_match = 0;

    /* The successor must catch up before it takes over, so choose the one with the longest log. */
    for (unsigned i = 0; i < conf->n; i++) {
        raft_id id = conf->servers[i].id;
        bool is_other_voter = conf->servers[i].role == RAFT_VOTER && id != quorum->self.raft_id;
        if (!is_other_voter || quorum_link_of(quorum, id) == NULL) {
            continue;
        }

        raft_index match;
        if (raft_match_index(&quorum->raft, id, &match) == 0 && match >= best_match) {
            best = id;
            best_match = match;
        }
    }

    if (best != 0 && !quorum->transferring) {
        quorum->transferring =
            raft_transfer(&quorum->raft, &quorum->transfer, best, on_transfer_done) == 0;
    }
}
