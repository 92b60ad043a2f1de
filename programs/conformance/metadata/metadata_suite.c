/* metadata_suite.c -- the suite of streamit.metadata. */
#include <errno.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "fsm.h"
#include "lib/base/xalloc.h"

enum { BURST = 300, THREADS = 6, LIVES = 12, LOSSES = 10, CALLS_MAX = 400 };

static struct fixture machine; /* too large for a stack */

/* ---- one after the other --------------------------------------------------------------------- */

static void case_order(struct conform *conform)
{
    struct fixture *m = &machine;
    struct metadata_proposal *p = xcalloc(BURST, sizeof *p);

    metadata_open(m, conform);

    for (uint32_t round = 0; round < 5 * conform->rounds; round++) {
        uint64_t before = m->index;
        for (uint32_t i = 0; i < BURST; i++) {
            uint32_t len = METADATA_LEN_MIN +
                           conform_below(conform, conform_one_in(conform, 50) ? 60000 : 300);
            CONFORM_STATUS(metadata_propose(m, &p[i], round * BURST + i, len), STI_OK);
        }

        for (uint32_t i = 0; i < BURST; i++) {
            metadata_wait(&p[i]);
            CONFORM_EXPECT(p[i].base.index == before + i + 1,
                           "proposals of one thread are applied out of order");
        }
    }

    metadata_close(m);
    free(p);
}

static void case_restart(struct conform *conform)
{
    struct fixture *m = &machine;
    uint32_t number = 0;
    for (uint32_t life = 0; life < 4 * conform->rounds; life++) {
        metadata_open(m, conform);
        metadata_reach(m, number);
        CONFORM_EXPECT(m->index == number, "%llu commands are there after a restart, expected %u",
                       (unsigned long long)m->index, number);

        for (uint32_t i = 1; i <= number; i++) {
            CONFORM_EXPECT(m->numbers[i] == i, "command %u is %u after a restart", i,
                           m->numbers[i]);
        }

        for (uint32_t i = 0; i < 100; i++) {
            metadata_commit(m, ++number, METADATA_LEN_MIN + conform_below(conform, 200));
        }
        metadata_close(m);
    }
}

static void case_large(struct conform *conform)
{
    struct fixture *m = &machine;
    struct metadata_proposal p;

    metadata_open(m, conform);
    metadata_commit(m, 1, STI_METADATA_COMMAND_MAX);
    CONFORM_STATUS(metadata_propose(m, &p, 2, STI_METADATA_COMMAND_MAX + 1),
                   STI_E_MESSAGE_TOO_LARGE);
    metadata_commit(m, 3, METADATA_LEN_MIN);
    metadata_close(m);
    metadata_open(m, conform);
    metadata_reach(m, 2);
    CONFORM_EQ(m->lens[1], STI_METADATA_COMMAND_MAX);
    CONFORM_EQ(m->numbers[2], 3);
    metadata_close(m);
}

static void case_refusals(struct conform *conform)
{
    struct fixture *m = &machine;
    struct metadata_proposal p;
    static const struct sti_metadata_fsm none;
    struct sti_err err = {0};

    conform_start(conform);
    *m = (struct fixture){.conform = conform,
                          .api = sti_metadata_of(&conform->subject),
                          .self = conform->subject.self};
    pthread_mutex_init(&m->mu, NULL);
    CONFORM_STATUS(metadata_propose(m, &p, 1, METADATA_LEN_MIN), STI_E_UNAVAILABLE);
    conform_stop(conform);
    metadata_open(m, conform);

    int rc = m->api->open(m->self, &none, NULL, &err);
    CONFORM_STATUS(conform_responded("open", rc, &err), STI_E_PRECONDITION);
    m->api->close(m->self);
    CONFORM_STATUS(metadata_propose(m, &p, 1, METADATA_LEN_MIN), STI_E_UNAVAILABLE);
    metadata_close(m); /* a second close has no effect */
}

/* ---- leadership ------------------------------------------------------------------------------ */

static void case_leadership(struct conform *conform)
{
    struct fixture *m = &machine;
    uint64_t term = 0, last = 0;
    int32_t leader = -2;
    for (int i = 0; i < 3; i++) {
        metadata_open(m, conform);
        CONFORM_CHECK(m->api->is_leader(m->self, &term, &leader));
        CONFORM_EQ(term, m->term);
        CONFORM_EQ(leader, conform->host->node->node_id);
        CONFORM_CHECK(m->api->is_leader(m->self, NULL, NULL));
        CONFORM_EXPECT((m->api->iface.caps & STI_METADATA_REPLICATED) == 0 || term > last,
                       "a restarted node leads in an old term");

        last = term;
        metadata_close(m);
    }
}

/* ---- calls from callbacks, and from many threads --------------------------------------------- */

static struct metadata_proposal chained[20];

/* Propose the next command from inside apply. The plugin must accept it without blocking. */
static void propose_next(struct fixture *m, uint64_t index)
{
    if (index < 20) {
        CONFORM_STATUS(metadata_propose(m, &chained[index], (uint32_t)index + 1, 100), STI_OK);
    }
}

static void case_reentrant(struct conform *conform)
{
    struct fixture *m = &machine;

    m->applied = propose_next;
    metadata_open(m, conform);
    metadata_commit(m, 1, 100);

    for (uint32_t i = 1; i < 20; i++) {
        metadata_wait(&chained[i]);
    }

    CONFORM_EQ(m->index, 20);
    metadata_close(m);
}

static void *propose_many(void *arg)
{
    struct fixture *m = &machine;
    uint32_t first = *(uint32_t *)arg;

    for (uint32_t i = 0; i < 100 * m->conform->rounds; i++) {
        metadata_commit(m, first + i, METADATA_LEN_MIN + i % 50);
    }
    return NULL;
}

static void case_threads(struct conform *conform)
{
    struct fixture *m = &machine;
    pthread_t threads[THREADS];
    uint32_t firsts[THREADS];

    metadata_open(m, conform);
    for (uint32_t i = 0; i < THREADS; i++) {
        firsts[i] = i * 1000000;
        CONFORM_CHECK(pthread_create(&threads[i], NULL, propose_many, &firsts[i]) == 0);
    }

    for (uint32_t i = 0; i < THREADS; i++) {
        CONFORM_CHECK(pthread_join(threads[i], NULL) == 0);
    }

    CONFORM_EQ(m->index, THREADS * 100 * conform->rounds);
    metadata_close(m);
}

/* close completes all pending proposals, and no callback runs after it. */
static void case_close(struct conform *conform)
{
    struct fixture *m = &machine;
    static struct metadata_proposal p[BURST];
    uint64_t known = 0;
    for (uint32_t round = 0; round < 5 * conform->rounds; round++) {
        metadata_open(m, conform);
        metadata_reach(m, known);

        for (uint32_t i = 0; i < BURST; i++) {
            CONFORM_STATUS(metadata_propose(m, &p[i], i, 50), STI_OK);
        }

        m->api->close(m->self);
        for (uint32_t i = 0; i < BURST; i++) {
            CONFORM_EXPECT(p[i].completions == 1, "close returned before a proposal was answered");
            if (p[i].status == metadata_verdict(i)) {
                known = p[i].base.index;
            }
            free(p[i].bytes);
        }
        metadata_close(m);
    }
}

/* ---- notes ----------------------------------------------------------------------------------- */

static void check_note(struct fixture *m, const char *name, const void *data, size_t len)
{
    struct sti_err err = {0};
    void *got = NULL;
    size_t got_len = 0;
    int rc = m->api->note_get(m->self, name, &got, &got_len, &err);

    CONFORM_STATUS(conform_responded("note_get", rc, &err), STI_OK);
    CONFORM_EXPECT(got_len == len && (len == 0 || memcmp(got, data, len) == 0),
                   "note %s has another content", name);
    free(got);
}

static void case_notes(struct conform *conform)
{
    struct fixture *m = &machine;
    struct sti_err err = {0};
    static uint8_t data[5000];
    void *got;
    size_t len;

    metadata_open(m, conform);
    int rc = m->api->note_get(m->self, "never", &got, &len, &err);
    CONFORM_STATUS(conform_responded("note_get", rc, &err), STI_E_NOT_FOUND);

    for (size_t i = 0; i < 20; i++) {
        memset(data, (int)i, sizeof data);
        rc = m->api->note_put(m->self, "a-note", data, i * 250, &err);
        CONFORM_STATUS(conform_responded("note_put", rc, &err), STI_OK);
        check_note(m, "a-note", data, i * 250);
    }

    CONFORM_STATUS(m->api->note_put(m->self, "other", "x", 1, &err), STI_OK);
    metadata_close(m);
    metadata_open(m, conform);
    check_note(m, "a-note", data, 19 * 250);
    check_note(m, "other", "x", 1);

    metadata_close(m);
}

/* ---- crashes --------------------------------------------------------------------------------- */

struct life {
    struct conform *conform;
    uint32_t first; /* the number in the first command that the child commits */
    uint32_t calls; /* file calls until the power fails; 0: the process is killed instead */
};

/* Commit commands one by one, and report each through the pipe. */
static void live(void *arg, int fd)
{
    const struct life *life = arg;
    struct fixture *m = &machine;

    if (life->calls > 0) {
        conform_power_watch(life->conform, life->calls);
    }

    metadata_open(m, life->conform);
    metadata_reach(m, life->first - 1);

    for (uint32_t number = life->first; number < life->first + 2000; number++) {
        metadata_commit(m, number, 100);
        CONFORM_EXPECT(write(fd, &number, sizeof number) == (ssize_t)sizeof number, "%s",
                       strerror(errno));
    }

    if (life->calls > 0) {
        conform_power_cut();
    }
    (void)pause();
}

/* Check that the log has all `acked` commands, once and in order, and at most one more.
 * @return the number of commands */
static uint32_t check_life(struct conform *conform, uint32_t acked)
{
    struct fixture *m = &machine;

    metadata_open(m, conform);
    metadata_reach(m, acked);

    for (uint32_t i = 1; i <= m->index; i++) {
        CONFORM_EXPECT(m->numbers[i] == i, "command %u is %u after a crash", i, m->numbers[i]);
    }

    CONFORM_EXPECT(m->index <= acked + 1, "%llu commands are there, and %u were proposed",
                   (unsigned long long)m->index, acked + 1);
    uint32_t count = (uint32_t)m->index;
    metadata_close(m);
    return count;
}

static void lives(struct conform *conform, bool power)
{
    uint32_t acked = 0;
    for (uint32_t i = 0; i < (power ? LOSSES : LIVES) * conform->rounds; i++) {
        struct life life = {.conform = conform,
                            .first = acked + 1,
                            .calls = power ? 1 + conform_below(conform, CALLS_MAX) : 0};
        int fd;
        uint32_t number, wanted = acked + conform_below(conform, 60);
        pid_t pid = conform_fork(live, &life, &fd);

        while ((power || acked < wanted) && read(fd, &number, sizeof number) == sizeof number) {
            acked = number;
        }

        conform_kill(pid);
        while (read(fd, &number, sizeof number) == sizeof number) {
            acked = number;
        }

        (void)close(fd);
        if (power) {
            conform_power_back(conform);
        }

        conform_step("life %u: %u commands were acknowledged", i, acked);
        acked = check_life(conform, acked);
    }
}

static void case_crash(struct conform *conform)
{
    lives(conform, false);
}

static void case_power_loss(struct conform *conform)
{
    conform_power_begin(conform);
    lives(conform, true);
    conform_power_end();
}

/* ---- the suite ------------------------------------------------------------------------------- */

static const struct conform_case cases[] = {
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

const struct conform_suite conform_metadata_suite = {.name = "metadata",
                                                     .iface = STI_METADATA_ID,
                                                     .major = STI_METADATA_MAJOR,
                                                     .minor_min = 0,
                                                     .cases = cases,
                                                     .case_count = countof(cases),
                                                     .cap_names = cap_names};
