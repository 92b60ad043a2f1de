/* fsm.c -- the recording state machine and the blocking proposals of the metadata suite. */
#include "fsm.h"
#include "lib/base/xalloc.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static uint8_t byte_of(uint32_t number, size_t pos)
{
    return (uint8_t)(number * 7u + pos);
}

int metadata_verdict(uint32_t number)
{
    return number % 7 == 0 ? STI_E_ALREADY_EXISTS : STI_OK;
}

/* ---- the state machine ----------------------------------------------------------------------- */

static void enter(struct fixture *m)
{
    pthread_mutex_lock(&m->mu);
    CONFORM_EXPECT(!m->inside, "two calls into the state machine run at a time");
    m->inside = true;
    pthread_mutex_unlock(&m->mu);
}

static void leave(struct fixture *m)
{
    pthread_mutex_lock(&m->mu);
    m->inside = false;
    pthread_cond_broadcast(&m->changed);
    pthread_mutex_unlock(&m->mu);
}

static int on_apply(void *ctx, uint64_t index, const void *command, size_t len, int *verdict,
                    struct sti_err *err)
{
    struct fixture *m = ctx;
    const uint8_t *bytes = command;
    uint32_t number;

    enter(m);
    CONFORM_EXPECT(index == m->index + 1, "index %" PRIu64 " is applied after %" PRIu64, index,
                   m->index);
    CONFORM_EXPECT(len >= METADATA_LEN_MIN && index < METADATA_COMMANDS_MAX,
                   "a command of %zu bytes", len);

    memcpy(&number, bytes, sizeof number);
    for (size_t i = METADATA_LEN_MIN; i < len; i++) {
        CONFORM_EXPECT(bytes[i] == byte_of(number, i), "byte %zu of command %u is another", i,
                       number);
    }

    m->numbers[index] = number;
    m->lens[index] = (uint32_t)len;
    m->index = index;

    if (m->applied != NULL) {
        m->applied(m, index);
    }

    *verdict = metadata_verdict(number);
    if (*verdict != STI_OK) {
        (void)sti_err_set(err, *verdict, "the verdict of %u", number);
    }

    leave(m);
    return STI_OK;
}

static int on_snapshot(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    struct fixture *m = ctx;

    enter(m);
    m->snapshots++;

    int rc = STI_OK;
    for (uint64_t i = 1; i <= m->index && rc == STI_OK; i++) {
        uint32_t pair[2] = {m->numbers[i], m->lens[i]};
        rc = sink->write(sink->ctx, pair, sizeof pair, err);
    }

    leave(m);
    return rc;
}

static int on_restore(void *ctx, uint64_t index, const void *data, size_t len, struct sti_err *err)
{
    struct fixture *m = ctx;
    (void)err;

    enter(m);
    CONFORM_EXPECT(len == index * 8, "a snapshot of index %" PRIu64 " has %zu bytes", index, len);

    for (uint64_t i = 0; i < index; i++) {
        uint32_t pair[2];
        memcpy(pair, (const uint8_t *)data + i * 8, sizeof pair);
        m->numbers[i + 1] = pair[0];
        m->lens[i + 1] = pair[1];
    }

    m->index = index;
    m->restores++;
    leave(m);
    return STI_OK;
}

static void on_leadership(void *ctx, bool leader, uint64_t term)
{
    struct fixture *m = ctx;

    enter(m);
    CONFORM_EXPECT(leader != m->leads, "leadership is told twice");
    CONFORM_EXPECT(term > 0, "it leads in term 0");

    m->leads = leader;
    m->term = term;
    leave(m);
}

static const struct sti_metadata_fsm fsm = {.struct_size = sizeof fsm,
                                            .apply = on_apply,
                                            .snapshot = on_snapshot,
                                            .restore = on_restore,
                                            .leadership = on_leadership};

/* ---- the instance ---------------------------------------------------------------------------- */

/* Wait for a change, at most for the timeout of a call. @locks m->mu held */
static void wait_change(struct fixture *m, const char *what)
{
    struct timespec until;
    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += (time_t)m->conform->response_s;
    CONFORM_EXPECT(pthread_cond_clockwait(&m->changed, &m->mu, CLOCK_MONOTONIC, &until) == 0,
                   "%s within %u s", what, m->conform->response_s);
}

void metadata_open(struct fixture *m, struct conform *conform)
{
    struct sti_err err = {0};

    conform_start(conform);
    *m = (struct fixture){.conform = conform,
                          .api = sti_metadata_of(&conform->subject),
                          .self = conform->subject.self,
                          .applied = m->applied};
    pthread_mutex_init(&m->mu, NULL);
    pthread_cond_init(&m->changed, NULL);

    int rc = m->api->open(m->self, &fsm, m, &err);
    CONFORM_STATUS(conform_responded("open", rc, &err), STI_OK);

    pthread_mutex_lock(&m->mu);
    while (!m->leads) {
        wait_change(m, "the only node does not lead");
    }
    pthread_mutex_unlock(&m->mu);
}

void metadata_close(struct fixture *m)
{
    m->api->close(m->self);
    CONFORM_EXPECT(!m->inside, "close returned while the state machine was called");
    conform_stop(m->conform);
    pthread_cond_destroy(&m->changed);
    pthread_mutex_destroy(&m->mu);
}

void metadata_reach(struct fixture *m, uint64_t index)
{
    pthread_mutex_lock(&m->mu);
    while (m->index < index) {
        wait_change(m, "not all commands are applied");
    }
    pthread_mutex_unlock(&m->mu);
}

/* ---- proposals ------------------------------------------------------------------------------- */

static void on_done(struct sti_proposal *base, int status, const struct sti_err *err)
{
    struct metadata_proposal *p = (struct metadata_proposal *)(void *)base;
    struct fixture *m = p->machine;

    pthread_mutex_lock(&m->mu);
    p->completions++;
    p->status = status;

    if (err != NULL) {
        p->err = *err;
    }

    pthread_cond_broadcast(&m->changed);
    pthread_mutex_unlock(&m->mu);
}

int metadata_propose(struct fixture *m, struct metadata_proposal *p, uint32_t number, uint32_t len)
{
    struct sti_err err = {0};

    *p = (struct metadata_proposal){.machine = m, .number = number, .bytes = xmalloc(len)};
    CONFORM_CHECK(len >= METADATA_LEN_MIN);
    memcpy(p->bytes, &number, sizeof number);

    for (size_t i = METADATA_LEN_MIN; i < len; i++) {
        p->bytes[i] = byte_of(number, i);
    }

    p->base = (struct sti_proposal){
        .struct_size = sizeof p->base, .command = p->bytes, .len = len, .done = on_done};

    int rc = m->api->propose(m->self, &p->base, &err);
    if (rc != STI_OK) {
        free(p->bytes);
        p->bytes = NULL;
    }

    return conform_responded("propose", rc, &err);
}

void metadata_wait(struct metadata_proposal *p)
{
    struct fixture *m = p->machine;

    pthread_mutex_lock(&m->mu);
    while (p->completions == 0) {
        wait_change(m, "`done` was not called");
    }

    CONFORM_EXPECT(p->completions == 1, "`done` of a proposal was called twice");
    uint64_t index = p->base.index;
    CONFORM_EXPECT(index > 0 && index <= m->index && m->numbers[index] == p->number,
                   "`done` ran before command %u was applied, or names another index", p->number);
    pthread_mutex_unlock(&m->mu);

    CONFORM_STATUS(conform_responded("a proposal", p->status, &p->err),
                   metadata_verdict(p->number));
    CONFORM_EXPECT(p->status == STI_OK || strstr(p->err.msg, "the verdict of") != NULL,
                   "the sentence of the verdict is lost");

    free(p->bytes);
    p->bytes = NULL;
}

void metadata_commit(struct fixture *m, uint32_t number, uint32_t len)
{
    struct metadata_proposal p;
    CONFORM_STATUS(metadata_propose(m, &p, number, len), STI_OK);
    metadata_wait(&p);
}
