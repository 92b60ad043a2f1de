/* assignment_suite.c -- the suite of streamit.assignment, which checks assignments of random
 * groups.
 *
 * Members join and leave; an absent member has no subscriptions. Plain loops check the rules on
 * each result. There is no second assignment algorithm to compare with.
 */
#include "streamit/assignment.h"

#include <pthread.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "../conform.h"

#define NOBODY STI_ASSIGNMENT_NOBODY

enum { ROUNDS = 300, CHANGES = 8, THREADS = 4, ID_LEN = 24 };

struct group {
    struct sti_assignment_input input;
    struct sti_assignment_member *members;
    const struct sti_assignment_member **member_list;
    struct sti_assignment_topic *topics;
    const struct sti_assignment_topic **topic_list;
    char (*ids)[ID_LEN];  /* member IDs, then topic names */
    uint32_t *subscribed; /* the topics of each member, topic_count entries each */
    uint32_t *topic_of;   /* the topic of each partition */
    uint32_t *current, *owners;
    uint32_t *load; /* partitions of each member; set by measure() */
};

/* ---- random groups --------------------------------------------------------------------------- */

static void *take(size_t count, size_t size)
{
    void *memory = calloc(count + 1, size);
    CONFORM_CHECK(memory != NULL);
    return memory;
}

/* Subscribe a member to random topics. Each topic is chosen with a probability of `percent`. */
static void subscribe(struct conform *conform, struct group *g, uint32_t member, uint32_t percent)
{
    uint32_t *topics = g->subscribed + (size_t)member * g->input.topic_count, count = 0;

    for (uint32_t t = 0; t < g->input.topic_count; t++) {
        if (conform_below(conform, 100) < percent) {
            topics[count++] = t;
        }
    }

    g->members[member].topics = topics;
    g->members[member].topic_count = count;
}

static void fill_topics(struct conform *conform, struct group *g, uint32_t partitions_max,
                        bool same)
{
    uint32_t first = 0;
    for (uint32_t t = 0; t < g->input.topic_count; t++) {
        char *name = g->ids[g->input.member_count + t];
        (void)snprintf(name, ID_LEN, "topic-%05u", (unsigned)t);
        uint32_t count = same ? partitions_max : 1 + conform_below(conform, partitions_max);
        g->topics[t] = (struct sti_assignment_topic){.struct_size = sizeof g->topics[t],
                                                     .first = first,
                                                     .partition_count = count,
                                                     .name = name};
        g->topic_list[t] = &g->topics[t];
        first += count;
    }
    g->input.partition_count = first;
}

/* Make a group. With `same`, every topic has exactly `partitions_max` partitions. */
static struct group *make(struct conform *conform, uint32_t members, uint32_t topics,
                          uint32_t partitions_max, bool same, uint32_t percent)
{
    struct group *g = take(1, sizeof *g);

    g->input = (struct sti_assignment_input){
        .struct_size = sizeof g->input, .member_count = members, .topic_count = topics};
    g->members = take(members, sizeof *g->members);
    g->member_list = take(members, sizeof *g->member_list);
    g->topics = take(topics, sizeof *g->topics);
    g->topic_list = take(topics, sizeof *g->topic_list);
    g->ids = take((size_t)members + topics, sizeof *g->ids);
    g->subscribed = take((size_t)members * topics, sizeof *g->subscribed);
    fill_topics(conform, g, partitions_max, same);

    for (uint32_t m = 0; m < members; m++) {
        (void)snprintf(g->ids[m], ID_LEN, "%08x-%u", (unsigned)conform_below(conform, UINT32_MAX),
                       (unsigned)m);
        g->members[m] = (struct sti_assignment_member){
            .struct_size = sizeof g->members[m],
            .member_id = g->ids[m],
            .instance_id = conform_one_in(conform, 4) ? g->ids[m] : ""};
        g->member_list[m] = &g->members[m];
        subscribe(conform, g, m, percent);
    }

    uint32_t partitions = g->input.partition_count;
    g->topic_of = take(partitions, sizeof *g->topic_of);
    g->current = take(partitions, sizeof *g->current);
    g->owners = take(partitions, sizeof *g->owners);
    g->load = take(members, sizeof *g->load);

    for (uint32_t t = 0; t < topics; t++) {
        for (uint32_t p = 0; p < g->topics[t].partition_count; p++) {
            g->topic_of[g->topics[t].first + p] = t;
            g->current[g->topics[t].first + p] = NOBODY;
        }
    }

    g->input.members = g->member_list;
    g->input.topics = g->topic_list;
    g->input.current = g->current;
    return g;
}

static struct group *make_random(struct conform *conform, uint32_t percent)
{
    return make(conform, 1 + conform_below(conform, 9), 1 + conform_below(conform, 5), 12, false,
                percent);
}

static void drop(struct group *g)
{
    free(g->members);
    free((void *)g->member_list);
    free(g->topics);
    free((void *)g->topic_list);
    free(g->ids);
    free(g->subscribed);
    free(g->topic_of);
    free(g->current);
    free(g->owners);
    free(g->load);
    free(g);
}

/* Make the last result the current assignment, and let up to two members leave or rejoin. */
static void change(struct conform *conform, struct group *g, uint32_t percent)
{
    memcpy(g->current, g->owners, g->input.partition_count * sizeof *g->current);
    for (uint32_t i = 0; i < conform_below(conform, 3); i++) {
        uint32_t m = conform_below(conform, g->input.member_count);
        subscribe(conform, g, m, g->members[m].topic_count == 0 ? percent : 0);
    }
}

static int call(struct conform *conform, const struct group *g, uint32_t *owners,
                struct sti_err *err)
{
    const struct sti_assignment *vt =
        (const struct sti_assignment *)(const void *)conform->subject.vtable;
    sti_err_clear(err);
    return vt->assign(conform->subject.self, &g->input, owners, err);
}

static void assign(struct conform *conform, struct group *g)
{
    struct sti_err err;
    memset(g->owners, 0x5a, g->input.partition_count * sizeof *g->owners);
    int rc = call(conform, g, g->owners, &err);
    CONFORM_STATUS(conform_responded("assign", rc, &err), STI_OK);
}

/* ---- rules ----------------------------------------------------------------------------------- */

static bool subscribes(const struct group *g, uint32_t member, uint32_t topic)
{
    for (uint32_t i = 0; i < g->members[member].topic_count; i++) {
        if (g->members[member].topics[i] == topic) {
            return true;
        }
    }
    return false;
}

/* Check that every partition is assigned to a subscriber, if its topic has one. */
static void check_complete(const struct group *g)
{
    for (uint32_t p = 0; p < g->input.partition_count; p++) {
        uint32_t topic = g->topic_of[p], owner = g->owners[p], number = p - g->topics[topic].first;
        if (owner == NOBODY) {
            for (uint32_t m = 0; m < g->input.member_count; m++) {
                CONFORM_EXPECT(
                    !subscribes(g, m, topic),
                    "partition %u of topic %u has no member, and member %u subscribes to it",
                    number, topic, m);
            }
            continue;
        }

        CONFORM_EXPECT(owner < g->input.member_count,
                       "partition %u of topic %u is assigned to %u of %u", number, topic, owner,
                       g->input.member_count);
        CONFORM_EXPECT(
            subscribes(g, owner, topic),
            "partition %u of topic %u is assigned to member %u, which does not subscribe to "
            "it",
            number, topic, owner);
    }
}

static void measure(struct group *g, const uint32_t *owners)
{
    memset(g->load, 0, g->input.member_count * sizeof *g->load);
    for (uint32_t p = 0; p < g->input.partition_count; p++) {
        if (owners[p] != NOBODY) {
            g->load[owners[p]]++;
        }
    }
}

/* Find a member that shows an imbalance: a chain of moves could give it a partition from a member
 * that has at least two more. A member's `reach` is the highest load of all members at the start of
 * such a chain.
 * @return the member, or NOBODY if the assignment is balanced */
static uint32_t find_underloaded(struct group *g, const uint32_t *owners)
{
    uint32_t *reach = take(g->input.member_count, sizeof *reach), poor = NOBODY;
    uint32_t *top = take(g->input.topic_count, sizeof *top);

    measure(g, owners);
    memcpy(reach, g->load, g->input.member_count * sizeof *reach);

    for (bool changed = true; changed;) {
        changed = false;
        for (uint32_t p = 0; p < g->input.partition_count; p++) {
            uint32_t *most = &top[g->topic_of[p]];
            if (owners[p] != NOBODY && reach[owners[p]] > *most) {
                *most = reach[owners[p]];
            }
        }

        for (uint32_t m = 0; m < g->input.member_count; m++) {
            for (uint32_t i = 0; i < g->members[m].topic_count; i++) {
                if (top[g->members[m].topics[i]] > reach[m]) {
                    reach[m] = top[g->members[m].topics[i]];
                    changed = true;
                }
            }
        }
    }

    for (uint32_t m = 0; m < g->input.member_count; m++) {
        if (g->members[m].topic_count > 0 && reach[m] > g->load[m] + 1) {
            poor = m;
        }
    }

    free(reach);
    free(top);
    return poor;
}

static void check_balanced(struct group *g)
{
    uint32_t m = find_underloaded(g, g->owners);
    CONFORM_EXPECT(m == NOBODY,
                   "member %u has %u partitions, and could get one from a member with two more", m,
                   m == NOBODY ? 0 : g->load[m]);
}

/* Count the partitions that were taken from a member although it could have kept them. */
static uint32_t count_moves(const struct group *g)
{
    uint32_t moves = 0;
    for (uint32_t p = 0; p < g->input.partition_count; p++) {
        uint32_t before = g->current[p];
        moves +=
            before != NOBODY && g->owners[p] != before && subscribes(g, before, g->topic_of[p]);
    }
    return moves;
}

/* The fewest moves that balance a group in which every present member subscribes to everything. */
static uint32_t fewest_moves(struct group *g)
{
    uint32_t present = 0, moves = 0, rich = 0;
    for (uint32_t m = 0; m < g->input.member_count; m++) {
        present += g->members[m].topic_count > 0;
    }

    if (present == 0) {
        return 0;
    }

    uint32_t share = g->input.partition_count / present, rest = g->input.partition_count % present;
    measure(g, g->current);

    for (uint32_t m = 0; m < g->input.member_count; m++) {
        if (g->members[m].topic_count > 0 && g->load[m] > share) {
            rich++;
            moves += g->load[m] - share;
        }
    }

    return moves - (rich < rest ? rich : rest);
}

/* ---- cases ----------------------------------------------------------------------------------- */

static void case_complete(struct conform *conform)
{
    conform_start(conform);
    for (uint32_t i = 0; i < ROUNDS * conform->rounds; i++) {
        struct group *g = make_random(conform, 20 + conform_below(conform, 81));
        for (unsigned j = 0; j < CHANGES; j++) {
            assign(conform, g);
            check_complete(g);
            change(conform, g, 60);
        }
        drop(g);
    }
    conform_stop(conform);
}

static void case_empty(struct conform *conform)
{
    conform_start(conform);
    for (uint32_t members = 0; members < 3; members++) {
        for (uint32_t topics = 0; topics < 3; topics++) {
            for (uint32_t percent = 0; percent <= 100; percent += 100) {
                struct group *g = make(conform, members, topics, 2, true, percent);
                assign(conform, g);
                check_complete(g);
                drop(g);
            }
        }
    }
    conform_stop(conform);
}

/* The order of the members in the input must not matter. Results are compared by member ID. */
static void case_order(struct conform *conform)
{
    conform_start(conform);
    for (uint32_t i = 0; i < ROUNDS * conform->rounds; i++) {
        struct group *g = make_random(conform, conform_one_in(conform, 2) ? 100 : 50);
        assign(conform, g);
        change(conform, g, 50);
        assign(conform, g);

        uint32_t count = g->input.member_count, partitions = g->input.partition_count;
        uint32_t *place = take(count, sizeof *place), *owners = take(partitions, sizeof *owners);

        for (uint32_t m = 0; m < count; m++) {
            uint32_t other = conform_below(conform, m + 1);
            place[m] = place[other];
            place[other] = m;
        }

        for (uint32_t m = 0; m < count; m++) {
            g->member_list[place[m]] = &g->members[m];
        }

        for (uint32_t p = 0; p < partitions; p++) {
            g->current[p] = g->current[p] == NOBODY ? NOBODY : place[g->current[p]];
            owners[p] = g->owners[p] == NOBODY ? NOBODY : place[g->owners[p]];
        }

        assign(conform, g);
        CONFORM_EXPECT(memcmp(owners, g->owners, partitions * sizeof *owners) == 0,
                       "the result depends on the order in which the members are listed");

        free(place);
        free(owners);
        drop(g);
    }

    conform_stop(conform);
}

/* The assignment of a group must not depend on earlier calls, for the same group or another. */
static void case_stateless(struct conform *conform)
{
    conform_start(conform);
    struct group *before = make_random(conform, 100);

    for (uint32_t i = 0; i < ROUNDS * conform->rounds; i++) {
        struct group *g = make_random(conform, 70);
        assign(conform, g);
        size_t size = g->input.partition_count * sizeof *g->owners;
        uint32_t *owners = take(size, 1);
        memcpy(owners, g->owners, size);

        for (unsigned j = 0; j < 3; j++) {
            assign(conform, before);
            change(conform, before, 100);
            assign(conform, g);
            CONFORM_EXPECT(memcmp(owners, g->owners, size) == 0,
                           "the same input has another result after other calls");
        }

        free(owners);
        drop(before);
        before = g;
    }

    drop(before);
    conform_stop(conform);
}

static void case_balanced(struct conform *conform)
{
    conform_start(conform);
    for (uint32_t i = 0; i < ROUNDS * conform->rounds; i++) {
        uint32_t percent = conform_one_in(conform, 2) ? 100 : 20 + conform_below(conform, 70);
        struct group *g = make_random(conform, percent);

        for (unsigned j = 0; j < CHANGES; j++) {
            assign(conform, g);
            check_balanced(g);
            change(conform, g, percent);
        }
        drop(g);
    }
    conform_stop(conform);
}

static void case_sticky(struct conform *conform)
{
    conform_start(conform);
    for (uint32_t i = 0; i < ROUNDS * conform->rounds; i++) {
        struct group *g = make_random(conform, 100);
        for (unsigned j = 0; j < CHANGES; j++) {
            assign(conform, g);
            CONFORM_EQ(count_moves(g), fewest_moves(g));
            change(conform, g, 100);
        }

        drop(g);
        g = make_random(conform, 50);
        assign(conform, g);
        memcpy(g->current, g->owners, g->input.partition_count * sizeof *g->current);

        if (find_underloaded(g, g->current) == NOBODY) {
            assign(conform, g);
            CONFORM_EXPECT(count_moves(g) == 0, "%u partitions moved, and nothing had changed",
                           count_moves(g));
        }
        drop(g);
    }

    conform_stop(conform);
}

static void case_copartitioned(struct conform *conform)
{
    conform_start(conform);
    for (uint32_t i = 0; i < ROUNDS * conform->rounds; i++) {
        uint32_t partitions = 1 + conform_below(conform, 20);
        struct group *g = make(conform, 1 + conform_below(conform, 9), 3, partitions, true, 100);

        for (unsigned j = 0; j < CHANGES; j++) {
            assign(conform, g);
            for (uint32_t p = partitions; p < g->input.partition_count; p++) {
                CONFORM_EXPECT(g->owners[p] == g->owners[p % partitions],
                               "partition %u of two topics is assigned to members %u and %u",
                               p % partitions, g->owners[p % partitions], g->owners[p]);
            }
            change(conform, g, 100);
        }
        drop(g);
    }

    conform_stop(conform);
}

/* Assign 10,000 partitions to 1,000 members that join and leave. */
static void case_large(struct conform *conform)
{
    conform_start(conform);
    for (uint32_t i = 0; i < 3 * conform->rounds; i++) {
        static const uint32_t topics[] = {1, 100, 1000};
        uint32_t percent = conform_one_in(conform, 2) ? 100 : 10;
        struct group *g = make(conform, 1000, topics[i % 3], 10000 / topics[i % 3], true, percent);

        for (unsigned j = 0; j < 3; j++) {
            assign(conform, g);
            check_complete(g);

            if (conform->caps & STI_ASSIGNMENT_BALANCED) {
                check_balanced(g);
            }

            memcpy(g->current, g->owners, g->input.partition_count * sizeof *g->current);
            for (uint32_t m = j; m < 1000; m += 2) {
                subscribe(conform, g, m, g->members[m].topic_count == 0 ? percent : 0);
            }
        }
        drop(g);
    }

    conform_stop(conform);
}

struct threads {
    struct conform *conform;
    struct group *groups[THREADS];
    _Atomic uint32_t next;
};

static void *assign_on(void *arg)
{
    struct threads *s = arg;
    const struct group *g = s->groups[s->next++];
    uint32_t *owners = take(g->input.partition_count, sizeof *owners);

    for (uint32_t i = 0; i < ROUNDS * s->conform->rounds; i++) {
        struct sti_err err;
        int rc = call(s->conform, g, owners, &err);
        CONFORM_STATUS(conform_responded("assign", rc, &err), STI_OK);
        CONFORM_EXPECT(memcmp(owners, g->owners, g->input.partition_count * sizeof *owners) == 0,
                       "the same input has another result while other threads assign");
    }

    free(owners);
    return NULL;
}

static void case_threads(struct conform *conform)
{
    conform_start(conform);
    struct threads s = {.conform = conform};
    pthread_t threads[THREADS];

    for (unsigned i = 0; i < THREADS; i++) {
        s.groups[i] = make(conform, 50, 4, 50, false, 60);
        assign(conform, s.groups[i]);
    }

    for (unsigned i = 0; i < THREADS; i++) {
        CONFORM_EQ(pthread_create(&threads[i], NULL, assign_on, &s), 0);
    }

    for (unsigned i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }

    for (unsigned i = 0; i < THREADS; i++) {
        drop(s.groups[i]);
    }
    conform_stop(conform);
}

/* Allocate memory until malloc fails. @return the blocks, as a linked list */
static void **exhaust(void)
{
    void **blocks = NULL;
    for (size_t size = 1 << 20; size >= sizeof(void *); size /= 2) {
        for (void **block; (block = malloc(size)) != NULL; blocks = block) {
            *block = (void *)blocks;
        }
    }
    return blocks;
}

static void case_no_memory(struct conform *conform)
{
    if (STREAMIT_SANITIZED) {
        conform_skip("a sanitizer ends the process when memory runs out");
    }

    conform_start(conform);
    struct group *g = make(conform, 2000, 10, 500, true, 100);
    struct rlimit before, none;
    struct sti_err err;
    CONFORM_EQ(getrlimit(RLIMIT_AS, &before), 0);
    none = before;
    none.rlim_cur = 0;
    CONFORM_EQ(setrlimit(RLIMIT_AS, &none), 0);

    void **blocks = exhaust();
    int rc = call(conform, g, g->owners, &err);

    while (blocks != NULL) {
        void **next = (void **)*blocks;
        free((void *)blocks);
        blocks = next;
    }

    CONFORM_EQ(setrlimit(RLIMIT_AS, &before), 0);
    if (conform_responded("assign", rc, &err) != STI_OK) {
        CONFORM_STATUS(rc, STI_E_NO_MEMORY);
        assign(conform, g);
    }

    check_complete(g);
    drop(g);
    conform_stop(conform);
}

/* ---- the suite ------------------------------------------------------------------------------- */

static const struct conform_case cases[] = {
    {.name = "complete",
     .promise = "each partition is assigned to a subscriber, as long as there is one",
     .run = case_complete},
    {.name = "empty",
     .promise = "groups without members or topics are no error",
     .run = case_empty},
    {.name = "order",
     .promise = "the result does not depend on the order of the members",
     .run = case_order},
    {.name = "stateless",
     .promise = "the same input has the same result, whatever was assigned before",
     .run = case_stateless},
    {.name = "threads",
     .promise = "several threads can assign at the same time",
     .run = case_threads},
    {.name = "balanced",
     .promise = "no member could get a partition from one that has two more",
     .run = case_balanced,
     .caps = STI_ASSIGNMENT_BALANCED},
    {.name = "sticky",
     .promise = "no more partitions move than the balance requires",
     .run = case_sticky,
     .caps = STI_ASSIGNMENT_STICKY},
    {.name = "copartitioned",
     .promise = "topics that are alike are assigned alike",
     .run = case_copartitioned,
     .caps = STI_ASSIGNMENT_COPARTITIONED},
    {.name = "large",
     .promise = "10,000 partitions and 1,000 members are assigned by the same rules",
     .run = case_large},
    {.name = "no_memory",
     .promise = "when memory runs out it ends with NO_MEMORY, and goes on later",
     .run = case_no_memory},
};
static const char *const cap_names[] = {"STI_ASSIGNMENT_BALANCED", "STI_ASSIGNMENT_STICKY",
                                        "STI_ASSIGNMENT_COPARTITIONED", "STI_ASSIGNMENT_INLINE",
                                        NULL};

const struct conform_suite conform_assignment_suite = {.name = "assignment",
                                                       .iface = STI_ASSIGNMENT_ID,
                                                       .major = STI_ASSIGNMENT_MAJOR,
                                                       .minor_min = 0,
                                                       .cases = cases,
                                                       .case_count = countof(cases),
                                                       .cap_names = cap_names};
