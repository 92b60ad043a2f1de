/* test_voter_model.c -- explores every sequence of failures, elections and moves of votes.
 *
 * voters.c is the real code. This file replaces the functions that it calls, so that a change of
 * the configuration takes effect at once. The invariants:
 *   - No change takes the quorum away.
 *   - No change gives one of three racks the majority. Only a second failure in the middle of a
 *     replacement, or a removal, can leave all voters in two racks, where that is no loss.
 *   - The votes come to rest, whichever failures last.
 *   - A voter that is down does not keep three voters from becoming five, which survive a second
 *     failure.
 *   - Once all nodes work, the number of voters is odd, and no rack has the majority.
 */
#include <limits.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "../internal.h"
#include "explore.h"

enum { NODES_MAX = 6, NO_ROLE = 3, STEPS_MAX = 30, QUICK_DEPTH = 5 };
enum { TIMEOUT_MS = 500, NOW_US = 1000000000 };

/* The exploration uses the values up to DEAD. */
enum health { READY, LAGGING, FAILING, DEAD, SLOW, STUCK };

static const struct {
    const char *text;
    uint64_t unready_us;
} healths[] = {[READY] = {"has caught up", 0},
               [LAGGING] = {"is a moment behind", NOW_US},
               [FAILING] = {"is down", NOW_US - 2000000},
               [DEAD] = {"is down for a minute", NOW_US - 60000000},
               [SLOW] = {"responds, but is seconds behind", NOW_US - 2000000},
               [STUCK] = {"responds, but is a minute behind", NOW_US - 60000000}};

/* The Raft id of a node is its index plus 1. */
struct world {
    uint8_t roles[NODES_MAX], health[NODES_MAX];
    uint8_t leader;
    uint8_t leaving; /* the Raft id of the node that the operator removes, or 0 */
};

/* One letter for the rack of each node. A capital letter marks a dedicated controller. */
static const char *layout;
static unsigned node_count;
static struct quorum_conf conf = {.election_timeout_ms = TIMEOUT_MS};
static struct world *current;

static char rack_of(unsigned node)
{
    return (char)(layout[node] | 0x20);
}

/* ---- what voters.c calls --------------------------------------------------------------------- */

static struct quorum_link links[NODES_MAX];

struct quorum_link *quorum_link_of(struct quorum *quorum, uint64_t raft_id)
{
    (void)quorum;
    uint8_t health = current->health[raft_id - 1];
    return health == FAILING || health == DEAD ? NULL : &links[raft_id - 1];
}

void quorum_publish(struct quorum *quorum)
{
    (void)quorum;
}

void quorum_propose_internal(struct quorum *quorum, enum quorum_item_kind kind, const void *data,
                             size_t len)
{
    (void)quorum, (void)kind, (void)data, (void)len;
    fail_msg("a node without a role is no member in this model");
}

raft_index raft_commit_index(const struct raft *r)
{
    (void)r;
    return 1;
}

int raft_match_index(const struct raft *r, raft_id id, raft_index *index)
{
    (void)r;
    *index = current->health[id - 1] == READY;
    return 0;
}

int raft_assign(struct raft *r, struct raft_change *req, raft_id id, int role, raft_change_cb cb)
{
    (void)r, (void)req, (void)cb;
    current->roles[id - 1] = (uint8_t)role;
    return 0;
}

int raft_remove(struct raft *r, struct raft_change *req, raft_id id, raft_change_cb cb)
{
    current->health[id - 1] = READY; /* it does not matter any more */
    return raft_assign(r, req, id, NO_ROLE, cb);
}

static uint64_t host_clock(void *ctx, int clock_id)
{
    (void)ctx, (void)clock_id;
    return NOW_US;
}

static void host_log(void *ctx, int level, const char *event, const char *msg,
                     const struct sti_field *const *fields)
{
    (void)ctx, (void)level, (void)event, (void)msg, (void)fields;
}

static bool describe_node(void *ctx, int32_t node_id, struct sti_metadata_node *out)
{
    (void)ctx;
    out->rack[0] = rack_of((unsigned)node_id);
    out->controller_only = out->rack[0] != layout[node_id];
    return true;
}

/* ---- the model ------------------------------------------------------------------------------- */

/* Count the voters that are at least as healthy as `worst`, in one rack or, with 0, in all. */
static unsigned count_votes(const struct world *w, enum health worst, char rack)
{
    unsigned count = 0;
    for (unsigned i = 0; i < node_count; i++) {
        count +=
            w->roles[i] == RAFT_VOTER && w->health[i] <= worst && (rack == 0 || rack == rack_of(i));
    }
    return count;
}

static bool has_quorum(const struct world *w)
{
    return 2 * count_votes(w, LAGGING, 0) > count_votes(w, DEAD, 0);
}

static bool one_of_three_racks_has_majority(const struct world *w)
{
    unsigned racks = 0;
    bool found = false;
    for (unsigned i = 0; i < node_count; i++) {
        racks |= w->leaving == i + 1 ? 0 : 1u << (rack_of(i) - 'a');
        found = found || 2 * count_votes(w, DEAD, rack_of(i)) > count_votes(w, DEAD, 0);
    }
    return found && __builtin_popcount(racks) >= 3;
}

/* True if the voters that stay are in three racks or more, and none has the majority. */
static bool is_spread(const struct world *w)
{
    unsigned racks = 0;
    for (unsigned i = 0; i < node_count; i++) {
        racks |= w->roles[i] == RAFT_VOTER && w->leaving != i + 1 ? 1u << (rack_of(i) - 'a') : 0;
    }
    return __builtin_popcount(racks) >= 3 && !one_of_three_racks_has_majority(w);
}

/* Let the leader take one step. @return true if it has changed something */
static bool leader_acts(struct world *w)
{
    static struct sti_strand urgent;
    static const struct sti_host host = {
        .clock_us = host_clock, .log = host_log, .urgent = &urgent};
    static const struct sti_metadata_fsm fsm = {.struct_size = sizeof fsm,
                                                .describe_node = describe_node};
    static struct quorum_member members[NODES_MAX];
    static struct raft_server servers[NODES_MAX];
    static struct quorum quorum = {.host = &host,
                                   .conf = &conf,
                                   .fsm = &fsm,
                                   .running = true,
                                   .reported_term = 1,
                                   .links = links,
                                   .members.items = members,
                                   .raft.configuration.servers = servers};

    unsigned count = 0;
    for (unsigned i = 0; i < node_count; i++) {
        if (w->roles[i] == NO_ROLE) {
            continue;
        }
        servers[count] = (struct raft_server){.id = i + 1, .role = w->roles[i]};
        members[count++] =
            (struct quorum_member){.identity = {.raft_id = i + 1, .node_id = (int32_t)i},
                                   .leaving = w->leaving == i + 1,
                                   .heard_us = NOW_US,
                                   .unready_us = healths[w->health[i]].unready_us};
    }
    quorum.members.count = quorum.raft.configuration.n = count;
    quorum.self.raft_id = w->leader + 1u;
    quorum.changing = false;

    current = w;
    strand_set_current(&urgent, true);
    if (has_quorum(w)) {
        quorum_voters_step(&quorum);
    }
    current = NULL;
    return quorum.changing;
}

/* The first events of a node are the values of enum health. */
enum { ELECTED = DEAD + 1, REMOVED, ACTS, EVENT_KINDS };

static const char *step(void *state, unsigned event)
{
    struct world *w = state;
    const struct world before = *w;
    uint8_t node = (uint8_t)(event / EVENT_KINDS);
    uint8_t kind = (uint8_t)(event % EVENT_KINDS);

    /* A leader fails or is removed in two steps: another node is elected first. */
    if (node != w->leader && w->roles[node] != NO_ROLE) {
        bool can_lead =
            w->roles[node] == RAFT_VOTER && w->health[node] == READY && w->leaving != node + 1;
        if (kind <= DEAD) {
            w->health[node] = kind;
        } else if (kind == ELECTED && can_lead) {
            w->leader = node;
        } else if (kind == REMOVED && w->leaving == 0) {
            w->leaving = (uint8_t)(node + 1);
        }
        return NULL;
    }

    if (kind != ACTS || node != w->leader || !leader_acts(w)) {
        return NULL;
    }
    if (!has_quorum(w)) {
        return "a change has taken the quorum away";
    }

    if (is_spread(&before) && one_of_three_racks_has_majority(w)) {
        return "a change has given one rack the majority";
    }
    return NULL;
}

static bool comes_to_rest(struct world *w)
{
    for (int i = 0; i < STEPS_MAX; i++) {
        if (!leader_acts(w)) {
            return true;
        }
    }
    return false;
}

/* True if three voters should be five, and two standbys are ready in racks with room for them. */
static bool can_grow(const struct world *w)
{
    bool is_removing = w->leaving != 0 && w->roles[w->leaving - 1] != NO_ROLE;
    if (conf.voters_max < 5 || count_votes(w, DEAD, 0) != 3 || !has_quorum(w) || is_removing) {
        return false;
    }

    struct world grown = *w;
    for (unsigned i = 0; i < node_count; i++) {
        bool has_room = count_votes(&grown, DEAD, rack_of(i)) < 2;
        if (w->roles[i] == RAFT_STANDBY && w->health[i] == READY && has_room) {
            grown.roles[i] = RAFT_VOTER;
        }
    }
    return count_votes(&grown, DEAD, 0) >= 5;
}

static const char *check(const void *state)
{
    struct world w = *(const struct world *)state;

    if (!comes_to_rest(&w)) {
        return "the votes do not come to rest";
    }
    if (is_spread(state) && one_of_three_racks_has_majority(&w)) {
        return "the leader goes on to give one rack the majority";
    }
    if (can_grow(&w)) {
        return "three voters remain, although two more are ready";
    }

    memset(w.health, READY, sizeof w.health);
    if (!comes_to_rest(&w) || count_votes(&w, DEAD, 0) % 2 == 0 ||
        one_of_three_racks_has_majority(&w)) {
        return "the votes are not spread once all nodes work";
    }
    return NULL;
}

static void print(const void *state, unsigned event)
{
    static const char *const texts[] = {
        [ELECTED] = "is elected", [REMOVED] = "is removed", [ACTS] = "changes a role"};
    const struct world *w = state;
    unsigned kind = event % EVENT_KINDS;

    printf("  node %u %-22s voters ", event / EVENT_KINDS,
           kind <= DEAD ? healths[kind].text : texts[kind]);
    for (unsigned i = 0; i < node_count; i++) {
        putchar(w->roles[i] == RAFT_VOTER ? layout[i] : '.');
    }
    putchar('\n');
}

/* The first `voters` nodes vote at the start. */
static struct world set_layout(const char *racks, unsigned voters, unsigned voters_max)
{
    struct world initial = {0};

    layout = racks;
    node_count = (unsigned)strlen(racks);
    conf.voters_max = voters_max;
    for (unsigned i = 0; i < node_count; i++) {
        initial.roles[i] = i < voters ? RAFT_VOTER : RAFT_STANDBY;
        links[i] = (struct quorum_link){.next = i + 1 < node_count ? &links[i + 1] : NULL,
                                        .configured = true,
                                        .identity.raft_id = i + 1};
    }
    return initial;
}

static void check_layout(const char *racks, unsigned voters, unsigned voters_max)
{
    const struct world initial = set_layout(racks, voters, voters_max);
    const struct explore_model model = {.name = racks,
                                        .state_size = sizeof initial,
                                        .event_count = node_count * EVENT_KINDS,
                                        .step = step,
                                        .check = check,
                                        .print = print};
    unsigned depth = getenv("STREAMIT_TEST_FULL") != NULL ? UINT_MAX : QUICK_DEPTH;
    assert_true(explore(&model, &initial, depth) > 100);
}

static void test_three_voters(void **state)
{
    (void)state;
    check_layout("abcab", 3, 3);
    check_layout("aabbcc", 3, 3);
    check_layout("abcda", 3, 3);
    check_layout("aabb", 3, 3);
}

static void test_dedicated_controllers(void **state)
{
    (void)state;
    check_layout("abcAB", 3, 3);
    check_layout("AAAbc", 3, 3);
}

static void test_five_voters(void **state)
{
    (void)state;
    check_layout("abcabc", 5, 5);
    check_layout("abcaba", 5, 5);
    check_layout("aaabc", 3, 5);
    check_layout("aaabbc", 3, 5);
}

static void test_growth_with_a_voter_down(void **state)
{
    (void)state;
    struct world w = set_layout("aaabc", 3, 5);

    w.health[2] = FAILING;
    assert_true(comes_to_rest(&w));
    assert_int_equal(count_votes(&w, READY, 0), 4);

    /* The rack loses its majority even if that voter never returns. */
    w.health[2] = DEAD;
    assert_true(comes_to_rest(&w));
    assert_true(is_spread(&w));
    assert_int_equal(count_votes(&w, READY, 0), 3);
}

static void test_five_voters_stay_unless_three_are_safer(void **state)
{
    (void)state;

    /* The third rack is down. */
    struct world w = set_layout("aaabbc", 5, 5);
    w.health[5] = DEAD;
    assert_false(leader_acts(&w));

    /* One of the three would be down. */
    w = set_layout("aaabc", 5, 5);
    w.health[4] = DEAD;
    assert_false(leader_acts(&w));
    w.health[2] = DEAD;
    assert_false(leader_acts(&w));

    /* A standby can take the vote in a moment. */
    w = set_layout("aaabcb", 5, 5);
    w.health[5] = LAGGING;
    assert_false(leader_acts(&w));
}

static void test_third_vote_waits_for_a_slow_standby(void **state)
{
    (void)state;
    struct world w = set_layout("abbc", 2, 3);

    w.health[3] = SLOW;
    assert_false(leader_acts(&w));

    w.health[3] = STUCK;
    assert_true(leader_acts(&w));
    assert_int_equal(w.roles[2], RAFT_VOTER);

    /* The wait is short if the standby is down. */
    w = set_layout("abbc", 2, 3);
    w.health[3] = FAILING;
    assert_true(leader_acts(&w));
}

static void test_stuck_standby_does_not_keep_a_majority(void **state)
{
    (void)state;
    struct world w = set_layout("aaabcb", 5, 5);

    w.health[5] = STUCK;
    assert_true(comes_to_rest(&w));
    assert_true(is_spread(&w));
    assert_int_equal(count_votes(&w, READY, 0), 3);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_three_voters),
        cmocka_unit_test(test_dedicated_controllers),
        cmocka_unit_test(test_five_voters),
        cmocka_unit_test(test_growth_with_a_voter_down),
        cmocka_unit_test(test_five_voters_stay_unless_three_are_safer),
        cmocka_unit_test(test_third_vote_waits_for_a_slow_standby),
        cmocka_unit_test(test_stuck_standby_does_not_keep_a_majority),
    };
    return cmocka_run_group_tests_name("metadata_raft_voter_model", tests, NULL, NULL);
}
