/* metadata_suite.c -- the suite of streamit.metadata. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "fsm.h"

enum { BURST = 300, THREADS = 6, LIVES = 12, LOSSES = 10, CALLS_MAX = 400 };

static struct mte machine; /* too large for a stack */

/* ---- one after the other --------------------------------------------------------------------- */

static void case_order(struct cfm *cfm)
{
    struct mte *m = &machine;
    struct mte_proposal *p = calloc(BURST, sizeof *p);
    CFM_CHECK(p != NULL);
    mte_open(m, cfm);
    for (uint32_t round = 0; round < 5 * cfm->rounds; round++) {
        uint64_t before = m->index;
        for (uint32_t i = 0; i < BURST; i++) {
            uint32_t len = MTE_LEN_MIN + cfm_below(cfm, cfm_one_in(cfm, 50) ? 60000 : 300);
            CFM_STATUS(mte_propose(m, &p[i], round * BURST + i, len), STI_OK);
        }
        for (uint32_t i = 0; i < BURST; i++) {
            mte_wait(&p[i]);
            CFM_EXPECT(p[i].base.index == before + i + 1,
                       "proposals of one thread are applied out of order");
        }
    }
    mte_close(m);
    free(p);
}

static void case_restart(struct cfm *cfm)
{
    struct mte *m = &machine;
    uint32_t number = 0;
    for (uint32_t life = 0; life < 4 * cfm->rounds; life++) {
        mte_open(m, cfm);
        mte_reach(m, number);
        CFM_EXPECT(m->index == number, "%llu commands are there after a restart, expected %u",
                   (unsigned long long)m->index, number);
        for (uint32_t i = 1; i <= number; i++) {
            CFM_EXPECT(m->numbers[i] == i, "command %u is %u after a restart", i, m->numbers[i]);
        }
        for (uint32_t i = 0; i < 100; i++) {
            mte_commit(m, ++number, MTE_LEN_MIN + cfm_below(cfm, 200));
        }
        mte_close(m);
    }
}

static void case_large(struct cfm *cfm)
{
    struct mte *m = &machine;
    struct mte_proposal p;
    mte_open(m, cfm);
    mte_commit(m, 1, STI_METADATA_COMMAND_MAX);
    CFM_STATUS(mte_propose(m, &p, 2, STI_METADATA_COMMAND_MAX + 1), STI_E_MESSAGE_TOO_LARGE);
    mte_commit(m, 3, MTE_LEN_MIN);
    mte_close(m);
    mte_open(m, cfm);
    mte_reach(m, 2);
    CFM_EQ(m->lens[1], STI_METADATA_COMMAND_MAX);
    CFM_EQ(m->numbers[2], 3);
    mte_close(m);
}

static void case_refusals(struct cfm *cfm)
{
    struct mte *m = &machine;
    struct mte_proposal p;
    static const struct sti_metadata_fsm none;
    struct sti_err err = {0};
    cfm_start(cfm);
    *m = (struct mte){.cfm = cfm, .api = sti_metadata_of(&cfm->subject), .self = cfm->subject.self};
    pthread_mutex_init(&m->mu, NULL);
    CFM_STATUS(mte_propose(m, &p, 1, MTE_LEN_MIN), STI_E_UNAVAILABLE);
    cfm_stop(cfm);
    mte_open(m, cfm);
    int rc = m->api->open(m->self, &none, NULL, &err);
    CFM_STATUS(cfm_answered("open", rc, &err), STI_E_PRECONDITION);
    m->api->close(m->self);
    CFM_STATUS(mte_propose(m, &p, 1, MTE_LEN_MIN), STI_E_UNAVAILABLE);
    mte_close(m); /* a second close has no effect */
}

/* ---- leadership ------------------------------------------------------------------------------ */

static void case_leadership(struct cfm *cfm)
{
    struct mte *m = &machine;
    uint64_t term = 0, last = 0;
    int32_t leader = -2;
    for (int i = 0; i < 3; i++) {
        mte_open(m, cfm);
        CFM_CHECK(m->api->is_leader(m->self, &term, &leader));
        CFM_EQ(term, m->term);
        CFM_EQ(leader, cfm->host->node->node_id);
        CFM_CHECK(m->api->is_leader(m->self, NULL, NULL));
        CFM_EXPECT((m->api->iface.caps & STI_METADATA_REPLICATED) == 0 || term > last,
                   "a restarted node leads in an old term");
        last = term;
        mte_close(m);
    }
}

/* ---- calls from callbacks, and from many threads --------------------------------------------- */

static struct mte_proposal chained[20];

/* Propose the next command from inside apply. The plugin must accept it without blocking. */
static void propose_next(struct mte *m, uint64_t index)
{
    if (index < 20) {
        CFM_STATUS(mte_propose(m, &chained[index], (uint32_t)index + 1, 100), STI_OK);
    }
}

static void case_reentrant(struct cfm *cfm)
{
    struct mte *m = &machine;
    m->applied = propose_next;
    mte_open(m, cfm);
    mte_commit(m, 1, 100);
    for (uint32_t i = 1; i < 20; i++) {
        mte_wait(&chained[i]);
    }
    CFM_EQ(m->index, 20);
    mte_close(m);
}

static void *propose_many(void *arg)
{
    struct mte *m = &machine;
    uint32_t first = *(uint32_t *)arg;
    for (uint32_t i = 0; i < 100 * m->cfm->rounds; i++) {
        mte_commit(m, first + i, MTE_LEN_MIN + i % 50);
    }
    return NULL;
}

static void case_threads(struct cfm *cfm)
{
    struct mte *m = &machine;
    pthread_t threads[THREADS];
    uint32_t firsts[THREADS];
    mte_open(m, cfm);
    for (uint32_t i = 0; i < THREADS; i++) {
        firsts[i] = i * 1000000;
        CFM_CHECK(pthread_create(&threads[i], NULL, propose_many, &firsts[i]) == 0);
    }
    for (uint32_t i = 0; i < THREADS; i++) {
        CFM_CHECK(pthread_join(threads[i], NULL) == 0);
    }
    CFM_EQ(m->index, THREADS * 100 * cfm->rounds);
    mte_close(m);
}

/* close completes all pending proposals, and no callback runs after it. */
static void case_close(struct cfm *cfm)
{
    struct mte *m = &machine;
    static struct mte_proposal p[BURST];
    uint64_t known = 0;
    for (uint32_t round = 0; round < 5 * cfm->rounds; round++) {
        mte_open(m, cfm);
        mte_reach(m, known);
        for (uint32_t i = 0; i < BURST; i++) {
            CFM_STATUS(mte_propose(m, &p[i], i, 50), STI_OK);
        }
        m->api->close(m->self);
        for (uint32_t i = 0; i < BURST; i++) {
            CFM_EXPECT(p[i].answers == 1, "close returned before a proposal was answered");
            if (p[i].status == mte_verdict(i)) {
                known = p[i].base.index;
            }
            free(p[i].bytes);
        }
        mte_close(m);
    }
}

/* ---- notes ----------------------------------------------------------------------------------- */

static void check_note(struct mte *m, const char *name, const void *data, size_t len)
{
    struct sti_err err = {0};
    void *got = NULL;
    size_t got_len = 0;
    int rc = m->api->note_get(m->self, name, &got, &got_len, &err);
    CFM_STATUS(cfm_answered("note_get", rc, &err), STI_OK);
    CFM_EXPECT(got_len == len && (len == 0 || memcmp(got, data, len) == 0),
               "note %s has another content", name);
    free(got);
}

static void case_notes(struct cfm *cfm)
{
    struct mte *m = &machine;
    struct sti_err err = {0};
    static uint8_t data[5000];
    void *got;
    size_t len;
    mte_open(m, cfm);
    int rc = m->api->note_get(m->self, "never", &got, &len, &err);
    CFM_STATUS(cfm_answered("note_get", rc, &err), STI_E_NOT_FOUND);
    for (size_t i = 0; i < 20; i++) {
        memset(data, (int)i, sizeof data);
        rc = m->api->note_put(m->self, "a-note", data, i * 250, &err);
        CFM_STATUS(cfm_answered("note_put", rc, &err), STI_OK);
        check_note(m, "a-note", data, i * 250);
    }
    CFM_STATUS(m->api->note_put(m->self, "other", "x", 1, &err), STI_OK);
    mte_close(m);
    mte_open(m, cfm);
    check_note(m, "a-note", data, 19 * 250);
    check_note(m, "other", "x", 1);
    mte_close(m);
}

/* ---- crashes --------------------------------------------------------------------------------- */

struct life {
    struct cfm *cfm;
    uint32_t first; /* the number in the first command that the child commits */
    uint32_t calls; /* file calls until the power fails; 0: the process is killed instead */
};

/* Commit commands one by one, and report each through the pipe. */
static void live(void *arg, int fd)
{
    const struct life *life = arg;
    struct mte *m = &machine;
    if (life->calls > 0) {
        cfm_power_watch(life->cfm, life->calls);
    }
    mte_open(m, life->cfm);
    mte_reach(m, life->first - 1);
    for (uint32_t number = life->first; number < life->first + 2000; number++) {
        mte_commit(m, number, 100);
        CFM_EXPECT(write(fd, &number, sizeof number) == (ssize_t)sizeof number, "%s",
                   strerror(errno));
    }
    if (life->calls > 0) {
        cfm_power_cut();
    }
    (void)pause();
}

/* Check that the log has all `acked` commands, once and in order, and at most one more.
 * @return the number of commands */
static uint32_t check_life(struct cfm *cfm, uint32_t acked)
{
    struct mte *m = &machine;
    mte_open(m, cfm);
    mte_reach(m, acked);
    for (uint32_t i = 1; i <= m->index; i++) {
        CFM_EXPECT(m->numbers[i] == i, "command %u is %u after a crash", i, m->numbers[i]);
    }
    CFM_EXPECT(m->index <= acked + 1, "%llu commands are there, and %u were proposed",
               (unsigned long long)m->index, acked + 1);
    uint32_t count = (uint32_t)m->index;
    mte_close(m);
    return count;
}

static void lives(struct cfm *cfm, bool power)
{
    uint32_t acked = 0;
    for (uint32_t i = 0; i < (power ? LOSSES : LIVES) * cfm->rounds; i++) {
        struct life life = {
            .cfm = cfm, .first = acked + 1, .calls = power ? 1 + cfm_below(cfm, CALLS_MAX) : 0};
        int fd;
        uint32_t number, wanted = acked + cfm_below(cfm, 60);
        pid_t pid = cfm_fork(live, &life, &fd);
        while ((power || acked < wanted) && read(fd, &number, sizeof number) == sizeof number) {
            acked = number;
        }
        cfm_kill(pid);
        while (read(fd, &number, sizeof number) == sizeof number) {
            acked = number;
        }
        (void)close(fd);
        if (power) {
            cfm_power_back(cfm);
        }
        cfm_step("life %u: %u commands were acknowledged", i, acked);
        acked = check_life(cfm, acked);
    }
}

static void case_crash(struct cfm *cfm)
{
    lives(cfm, false);
}

static void case_power_loss(struct cfm *cfm)
{
    cfm_power_begin(cfm);
    lives(cfm, true);
    cfm_power_end();
}

/* ---- the suite ------------------------------------------------------------------------------- */

static const struct cfm_case cases[] = {
#define CASE(case_name, text)                                                                      \
    {                                                                                              \
        .name = #case_name, .promise = text, .run = case_##case_name                               \
    }
    CASE(order, "commands are applied once and in order, and `done` tells the verdict afterwards"),
    CASE(restart, "a restart finds every command"),
    CASE(large, "a command of STI_METADATA_COMMAND_MAX is taken, and a larger one refused"),
    CASE(refusals, "it takes commands between open and close only, and is opened once"),
    CASE(leadership, "the only node leads, and each leadership has a term"),
    CASE(reentrant, "apply may propose"),
    CASE(threads, "many threads may propose"),
    CASE(close, "close answers what is under way"),
    CASE(notes, "notes are replaced as a whole, and last"),
    CASE(crash, "what was acknowledged survives the death of the process"),
    CASE(power_loss, "what was acknowledged survives a loss of power"),
#undef CASE
};
static const char *const cap_names[] = {"STI_METADATA_REPLICATED", NULL};

const struct cfm_suite cfm_metadata_suite = {.name = "metadata",
                                             .iface = STI_METADATA_ID,
                                             .major = STI_METADATA_MAJOR,
                                             .minor_min = 0,
                                             .cases = cases,
                                             .case_count = sizeof cases / sizeof cases[0],
                                             .cap_names = cap_names};
