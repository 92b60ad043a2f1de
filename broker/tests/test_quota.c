/* test_quota.c -- quotas: token buckets, the matching of rules, reloads, and the errors that
 * clients receive. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "fixture.h"
#include "lib/base/xalloc.h"

#define S 1000000u

/* ---- buckets alone ------------------------------------------------------------------------- */

struct bench {
    struct test_host *th;
    struct quota q;
    struct quota_rule rules[4];
    const void *rows[4];
    struct quota_conf conf;
};

static struct bench *bench_new(size_t count, const struct quota_rule *rules)
{
    struct bench *b = calloc(1, sizeof *b);

    assert_non_null(b);
    b->th = test_host_new("/nonexistent", 1);

    for (size_t i = 0; i < count; i++) {
        b->rules[i] = rules[i];
        b->rows[i] = &b->rules[i];
    }

    b->conf = (struct quota_conf){
        .rules = {.count = count, .rows = b->rows}, .window_ms = 1000, .entities_max = 64};
    quota_init(&b->q, test_host_for(b->th, "broker"));
    quota_metrics(&b->q);
    assert_int_equal(quota_set(&b->q, &b->conf, NULL), STI_OK);
    return b;
}

static void bench_free(struct bench *b)
{
    quota_fini(&b->q);
    test_host_free(b->th);
    free(b);
}

static struct sti_request who(const char *client_id, const char *principal)
{
    return (struct sti_request){.struct_size = sizeof(struct sti_request),
                                .client_id = client_id,
                                .principal = principal,
                                .peer = "127.0.0.1:1",
                                .listener = "test",
                                .trace_id = "",
                                .deadline_us = UINT64_MAX};
}

/* @return 0: taken, else when to ask again */
static uint32_t take(struct bench *b, const struct sti_request *r, enum quota_kind kind,
                     uint64_t amount, uint64_t now_us)
{
    struct quota_refusal refusal = {.kind = QUOTA_KINDS};
    if (quota_take(&b->q, r, kind, amount, now_us, &refusal)) {
        assert_int_equal(refusal.kind, QUOTA_KINDS);
        return 0;
    }

    assert_int_equal(refusal.kind, kind);
    assert_true(refusal.retry_after_ms > 0);
    return refusal.retry_after_ms;
}

static void test_bucket(void **state)
{
    (void)state;
    struct bench *b =
        bench_new(1, (struct quota_rule[]){{.client_id = "*", .rate = {[QUOTA_REQUESTS] = 10}}});
    struct sti_request a = who("a", "User:x"), c = who("c", "User:x");
    uint64_t t = 100 * S;

    for (int i = 0; i < 10; i++) { /* what flows in within the window */
        assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, t), 0);
    }

    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, t), 1); /* to the nanosecond full again */
    assert_int_equal(take(b, &c, QUOTA_REQUESTS, 1, t), 0); /* has a bucket of its own */
    assert_int_equal(take(b, &a, QUOTA_PRODUCE_BYTES, 1u << 30, t), 0); /* not limited */

    t += 1000;
    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, t), 0);
    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, t), 100);
    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, t + 100000), 0);

    uint64_t taken = 0;
    for (uint64_t i = 0; i < 60000; i++) { /* a minute of asking every millisecond */
        taken += take(b, &a, QUOTA_REQUESTS, 1, t + 100000 + i * 1000) == 0;
    }

    assert_in_range(taken, 599, 601);

    /* Idle for long, it has one window again, no more. */
    taken = 0;

    for (int i = 0; i < 100; i++) {
        taken += take(b, &a, QUOTA_REQUESTS, 1, t + 1000 * S) == 0;
    }

    assert_int_equal(taken, 10);
    bench_free(b);
}

static void test_time(void **state)
{
    (void)state;
    struct bench *b =
        bench_new(1, (struct quota_rule[]){{.principal = "*", .rate = {[QUOTA_TIME] = 10}}});
    struct sti_request a = who("a", "User:x");
    uint32_t delay_ms = 0;

    a.flags = STI_REQUEST_DELAY;
    a.delay_ms = &delay_ms;
    assert_int_equal(quota_charge(&b->q, &a, QUOTA_TIME, 99000, S), 0);
    assert_int_equal(quota_charge(&b->q, &a, QUOTA_TIME, 21000, S), 200);
    assert_int_equal(delay_ms, 200);
    assert_int_equal(test_host_logged(b->th, "quota_exceeded"), 1);
    assert_int_equal(quota_charge(&b->q, &a, QUOTA_TIME, UINT32_MAX, S),
                     QUOTA_TIME_THROTTLE_MAX_MS);

    bench_free(b);
}

static void test_new_connections_do_not_evade_a_delay(void **state)
{
    (void)state;
    struct bench *b =
        bench_new(1, (struct quota_rule[]){{.client_id = "*", .rate = {[QUOTA_REQUESTS] = 10}}});
    uint32_t delay_ms = 0, taken = 0;
    struct sti_request a = who("a", "User:x");

    a.flags = STI_REQUEST_DELAY;
    a.delay_ms = &delay_ms;

    for (int i = 0; i < 100; i++) {
        taken += take(b, &a, QUOTA_REQUESTS, 1, S) == 0;
    }

    assert_int_equal(taken, 20); /* the window and the overdraft */
    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, S + delay_ms * UINT64_C(1000)), 0);
    bench_free(b);
}

static void test_client_id_of_another_principal(void **state)
{
    (void)state;
    struct bench *b =
        bench_new(1, (struct quota_rule[]){{.client_id = "app", .rate = {[QUOTA_REQUESTS] = 10}}});
    struct sti_request thief = who("app", "User:thief"), app = who("app", "User:app");

    assert_int_equal(take(b, &thief, QUOTA_REQUESTS, 1000, S), 0);
    assert_true(take(b, &thief, QUOTA_REQUESTS, 1, S) > 0);
    assert_int_equal(take(b, &app, QUOTA_REQUESTS, 1, S), 0);
    bench_free(b);
}

static void test_credit(void **state)
{
    (void)state;
    struct bench *b = bench_new(
        2, (struct quota_rule[]){{.client_id = "slow", .rate = {[QUOTA_PRODUCE_BYTES] = 1}},
                                 {.client_id = "*", .rate = {[QUOTA_PRODUCE_BYTES] = 1000}}});
    struct sti_request slow = who("slow", ""), other = who("other", "");

    assert_int_equal(take(b, &other, QUOTA_PRODUCE_BYTES, 3000, S), 0);
    assert_int_equal(take(b, &other, QUOTA_PRODUCE_BYTES, 1, S), 2001);
    assert_int_equal(take(b, &other, QUOTA_PRODUCE_BYTES, 1, 3 * S + 1000), 0);

    /* A byte a second, and 16 MiB at once: a day is the longest that anybody is put off. */
    assert_int_equal(take(b, &slow, QUOTA_PRODUCE_BYTES, 16u << 20, S), 0);
    assert_in_range(take(b, &slow, QUOTA_PRODUCE_BYTES, 1, S), 86399000, QUOTA_THROTTLE_MAX_MS + 1);

    for (int i = 0; i < 10; i++) {
        quota_charge(&b->q, &slow, QUOTA_PRODUCE_BYTES, UINT64_MAX / 2, S);
    }

    assert_in_range(take(b, &slow, QUOTA_PRODUCE_BYTES, 1, S), 86399000, QUOTA_THROTTLE_MAX_MS + 1);
    assert_int_equal(quota_left(&b->q, &slow, QUOTA_PRODUCE_BYTES, S), 0);
    assert_int_equal(take(b, &slow, QUOTA_PRODUCE_BYTES, 1, (86402u) * (uint64_t)S), 0);

    bench_free(b);
}

/* A clock that goes back, which the monotonic one never does, or far ahead, costs nobody more than
 * the time that it was off by. */
static void test_clock_steps(void **state)
{
    (void)state;
    struct bench *b =
        bench_new(1, (struct quota_rule[]){{.client_id = "*", .rate = {[QUOTA_REQUESTS] = 1}}});
    struct sti_request a = who("a", "");

    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, 1000 * S), 0);
    assert_in_range(take(b, &a, QUOTA_REQUESTS, 1, 990 * S), 10000, 11001);
    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, UINT64_MAX / 2000), 0);
    assert_in_range(take(b, &a, QUOTA_REQUESTS, 1, UINT64_MAX / 2000), 1, 1001);
    bench_free(b);
}

static void test_both(void **state)
{
    (void)state;
    struct bench *b = bench_new(
        3, (struct quota_rule[]){{.client_id = "*", .rate = {[QUOTA_REQUESTS] = 10}},
                                 {.client_id = "free"},
                                 {.principal = "User:p", .rate = {[QUOTA_REQUESTS] = 1}}});
    struct sti_request a = who("a", "User:p"), other = who("a", "User:q"),
                       f = who("free", "User:q");

    assert_int_equal(take(b, &a, QUOTA_REQUESTS, 1, S), 0);
    for (int i = 0; i < 50; i++) { /* the principal refuses, and the client id is not charged */
        assert_true(take(b, &a, QUOTA_REQUESTS, 1, S) > 0);
    }

    for (int i = 0; i < 10; i++) {
        assert_int_equal(take(b, &other, QUOTA_REQUESTS, 1, S), 0);
    }

    assert_true(take(b, &other, QUOTA_REQUESTS, 1, S) > 0);
    for (int i = 0; i < 50; i++) { /* a row of its own without limits */
        assert_int_equal(take(b, &f, QUOTA_REQUESTS, 1, S), 0);
    }

    assert_int_equal(quota_left(&b->q, &f, QUOTA_REQUESTS, S), UINT64_MAX);
    assert_int_equal(test_host_metric(b->th, "streamit_quota_throttled_total",
                                      "quota=\"requests_per_s\",by=\"principal\""),
                     50);
    assert_int_equal(test_host_metric(b->th, "streamit_quota_throttled_total",
                                      "quota=\"requests_per_s\",by=\"client_id\""),
                     1);

    bench_free(b);
}

static void test_an_empty_client_id_hides_no_debt_of_the_principal(void **state)
{
    (void)state;
    struct bench *b = bench_new(
        2, (struct quota_rule[]){{.client_id = "*", .rate = {[QUOTA_REQUESTS] = 10}},
                                 {.principal = "User:p", .rate = {[QUOTA_REQUESTS] = 1}}});
    struct sti_request a = who("a", "User:p");
    struct quota_refusal refusal;

    quota_charge(&b->q, &a, QUOTA_REQUESTS, 10, S);
    assert_false(quota_is_overdrawn(&b->q, &a, QUOTA_REQUESTS, S, &refusal));
    quota_charge(&b->q, &a, QUOTA_REQUESTS, 10, S);
    assert_true(quota_is_overdrawn(&b->q, &a, QUOTA_REQUESTS, S, &refusal));
    assert_int_equal(refusal.by, QUOTA_PRINCIPAL);
    bench_free(b);
}

static void test_bounded(void **state)
{
    (void)state;
    struct bench *b = bench_new(
        2, (struct quota_rule[]){{.client_id = "*", .rate = {[QUOTA_REQUESTS] = 1}},
                                 {.principal = "*", .rate = {[QUOTA_REQUESTS] = 1000000}}});
    char id[300];

    for (int i = 0; i < 10000; i++) {
        snprintf(id, sizeof id, "client-%d", i);
        struct sti_request r = who(id, "User:one");
        assert_int_equal(take(b, &r, QUOTA_REQUESTS, 1, S), 0);
    }

    uint64_t entities = test_host_metric(b->th, "streamit_quota_entities", NULL);
    assert_in_range(entities, 2, 65); /* 64 client ids, one principal */
    assert_int_equal(test_host_metric(b->th, "streamit_quota_evictions_total", NULL),
                     10001 - entities);

    memset(id, 'x', sizeof id - 1); /* longer than any wire lets through, and still one name */
    id[sizeof id - 1] = '\0';
    struct sti_request r = who(id, "User:one");
    assert_int_equal(take(b, &r, QUOTA_REQUESTS, 1, S), 0);
    assert_true(take(b, &r, QUOTA_REQUESTS, 1, S) > 0);

    struct sti_request nobody = who(NULL, NULL);
    assert_int_equal(take(b, &nobody, QUOTA_REQUESTS, 1, S), 0);
    assert_true(take(b, &nobody, QUOTA_REQUESTS, 1, S) > 0);
    assert_true(take(b, NULL, QUOTA_REQUESTS, 1, S) > 0); /* the same nobody */

    bench_free(b);
}

static void test_change(void **state)
{
    (void)state;
    struct bench *b = bench_new(
        1, (struct quota_rule[]){{.client_id = "*", .rate = {[QUOTA_PRODUCE_BYTES] = 1000}}});
    struct sti_request a = who("a", "");

    assert_int_equal(take(b, &a, QUOTA_PRODUCE_BYTES, 11000, S), 0);
    assert_int_equal(take(b, &a, QUOTA_PRODUCE_BYTES, 1, S), 10001);
    struct quota_rule faster = {.client_id = "*", .rate = {[QUOTA_PRODUCE_BYTES] = 10000}};
    const void *row = &faster;
    struct quota_conf conf = b->conf;
    conf.rules = (struct sti_option_rows){.count = 1, .rows = &row};
    assert_int_equal(quota_set(&b->q, &conf, NULL), STI_OK);

    /* 11000 bytes are lacking; ten times as fast that is 1.1 s, of which 1 s is the window. */
    assert_int_equal(take(b, &a, QUOTA_PRODUCE_BYTES, 1, S), 101);
    struct quota_rule other = {.client_id = "b", .rate = {[QUOTA_PRODUCE_BYTES] = 1}};
    row = &other;
    assert_int_equal(quota_set(&b->q, &conf, NULL), STI_OK);
    assert_int_equal(take(b, &a, QUOTA_PRODUCE_BYTES, 1000000, S), 0); /* nothing limits it now */
    assert_int_equal(take(b, &a, QUOTA_PRODUCE_BYTES, 1000000, S), 0);

    conf.rules.count = 0;
    assert_int_equal(quota_set(&b->q, &conf, NULL), STI_OK);
    assert_false(quota_active(&b->q, QUOTA_PRODUCE_BYTES));

    bench_free(b);
}

static void test_kafkas_name_of_anonymous_clients(void **state)
{
    (void)state;
    static const struct quota_stored rules[] = {
        {.by = QUOTA_PRINCIPAL, .name = "User:ANONYMOUS", .rate = {10, 40}},
        {.by = QUOTA_PRINCIPAL, .name = "User:anonymous", .rate = {20, 30}},
        {.by = QUOTA_CLIENT_ID, .name = "User:ANONYMOUS\tpair", .rate = {50}}};
    struct bench *b =
        bench_new(2, (struct quota_rule[]){{.principal = "*", .rate = {1000}},
                                           {.principal = "User:ANONYMOUS", .rate = {100}}});
    struct sti_request nobody = who("a", "User:anonymous"), pair = who("pair", "User:anonymous");
    struct sti_request user = who("a", "User:ANONYMOUS"), other = who("pair", "User:x");

    assert_int_equal(quota_left(&b->q, &nobody, QUOTA_PRODUCE_BYTES, S), 100);

    quota_store(&b->q, memcpy(xmalloc(sizeof rules), rules, sizeof rules), 3);
    assert_int_equal(quota_left(&b->q, &nobody, QUOTA_PRODUCE_BYTES, S), 10);
    assert_int_equal(quota_left(&b->q, &nobody, QUOTA_FETCH_BYTES, S), 30);
    assert_int_equal(quota_left(&b->q, &pair, QUOTA_PRODUCE_BYTES, S), 50);
    assert_int_equal(quota_left(&b->q, &user, QUOTA_FETCH_BYTES, S), 40);
    assert_int_equal(quota_left(&b->q, &other, QUOTA_PRODUCE_BYTES, S), 1000);
    bench_free(b);
}

static void test_bad_rules(void **state)
{
    (void)state;
    struct sti_err err;
    struct quota_rule twice[] = {{.client_id = "a"}, {.principal = "User:a"}, {.client_id = "a"}};
    struct quota_rule any[] = {{.client_id = "*"}, {.client_id = "a"}, {.client_id = "*"}};
    struct quota_rule both = {.client_id = "a", .principal = "b"}, none = {.client_id = NULL};
    const void *rows[3] = {&twice[0], &twice[1], &twice[2]};
    struct quota_conf conf = {
        .rules = {.count = 3, .rows = rows}, .window_ms = 1, .entities_max = 64};

    assert_int_equal(quota_check(&conf, &err), STI_E_CONFIG);
    assert_string_equal(err.msg, "broker.quotas: row 3: client_id \"a\" is listed twice");

    for (int i = 0; i < 3; i++) {
        rows[i] = &any[i];
    }

    assert_int_equal(quota_check(&conf, &err), STI_E_CONFIG);
    assert_string_equal(err.msg, "broker.quotas: row 3: client_id \"*\" is listed twice");
    rows[0] = &both;
    assert_int_equal(quota_check(&conf, &err), STI_E_CONFIG);
    assert_string_equal(err.msg, "broker.quotas: row 1: expected either client_id or principal");

    rows[0] = &(struct quota_rule){.principal = "shop"};
    assert_int_equal(quota_check(&conf, &err), STI_E_CONFIG);
    assert_string_equal(err.msg, "broker.quotas: row 1: principal \"shop\" matches nobody: write "
                                 "\"User:NAME\", \"Cert:NAME\" or \"*\"");

    rows[0] = &(struct quota_rule){.principal = "User:*"};
    assert_int_equal(quota_check(&conf, &err), STI_E_CONFIG);
    rows[0] = &none;
    assert_int_equal(quota_check(&conf, &err), STI_E_CONFIG);

    conf.rules.count = 0;
    assert_int_equal(quota_check(&conf, &err), STI_OK);
}

/* Rules change while eight threads use them. */
struct racer {
    pthread_t thread;
    struct bench *b;
    atomic_bool *stop;
    unsigned id;
};

static void *race(void *arg)
{
    struct racer *r = arg;
    char id[32];

    for (unsigned i = r->id; !atomic_load(r->stop); i++) {
        struct quota_refusal refusal;
        snprintf(id, sizeof id, "c%u", i % 200);
        struct sti_request request = who(id, "User:p");
        (void)quota_take(&r->b->q, &request, QUOTA_PRODUCE_BYTES, 10, i, &refusal);
        quota_charge(&r->b->q, &request, QUOTA_FETCH_BYTES, 10, i);
        (void)quota_left(&r->b->q, &request, QUOTA_FETCH_BYTES, i);
    }
    return NULL;
}

static void test_change_under_load(void **state)
{
    (void)state;
    struct quota_rule rules[] = {
        {.client_id = "*", .rate = {1000, 1000, 1000}},
        {.client_id = "c7", .rate = {1, 1, 1}},
        {.principal = "*", .rate = {1000000, 1000000, 1000000}},
    };
    struct bench *b = bench_new(3, rules);
    struct racer racers[4];
    atomic_bool stop = false;

    for (unsigned i = 0; i < 4; i++) {
        racers[i] = (struct racer){.b = b, .stop = &stop, .id = i * 50};
        assert_int_equal(pthread_create(&racers[i].thread, NULL, race, &racers[i]), 0);
    }

    for (size_t i = 0; i < 300; i++) {
        struct quota_conf conf = b->conf;
        conf.rules.count = i % 4;
        conf.window_ms = (int64_t)(i % 50) + 1;
        assert_int_equal(quota_set(&b->q, &conf, NULL), STI_OK);
    }

    atomic_store(&stop, true);
    for (unsigned i = 0; i < 4; i++) {
        pthread_join(racers[i].thread, NULL);
    }

    assert_true(test_host_metric(b->th, "streamit_quota_entities", NULL) <= 64 + 1);
    bench_free(b);
}

/* ---- the calls of the broker --------------------------------------------------------------- */

static struct fixture *with_rules(void **state, const struct quota_rule *rule)
{
    struct fixture *fix = fix_new();
    static const void *row;

    row = rule;
    fix->conf.limits.quota.rules = (struct sti_option_rows){.count = 1, .rows = &row};
    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    *state = fix;
    return fix;
}

static void test_produce_and_fetch(void **state)
{
    static const struct quota_rule rule = {
        .client_id = "c", .rate = {[QUOTA_PRODUCE_BYTES] = 1, [QUOTA_FETCH_BYTES] = 1}};
    struct fixture *fix = with_rules(state, &rule);
    struct sti_request c = who("c", "User:p"), other = who("d", "User:p");
    struct produce_call p;
    struct fetch_call f;

    for (int i = 0; i < 3; i++) { /* a burst of one byte: the first batch empties the bucket */
        produce_init(&p, STI_ACKS_LEADER);
        produce_add(&p, "t", 0, 1, 1000, 0);
        p.call.request = i < 2 ? &c : &other;
        produce_send(fix, &p);
        produce_wait(&p);
        assert_int_equal(p.rows[0].status, i == 1 ? STI_E_THROTTLED : STI_OK);
        assert_true((p.rows[0].retry_after_ms > 900000) == (i == 1));

        if (i == 1) {
            assert_string_equal(p.rows[0].err.msg, "t-0: client id \"c\" is over its quota of "
                                                   "produce_bytes_per_s = 1");
        }
        produce_fini(&p);
    }

    for (int i = 0; i < 3; i++) {
        fetch_init(&f, 20000); /* it would wait, but is put off at once */
        fetch_add(&f, "t", 0, i == 1 ? 2 : 0);
        f.call.request = i < 2 ? &c : &other;
        fetch_send(fix, &f);
        fetch_wait(&f);
        assert_int_equal(f.rows[0].status, i == 1 ? STI_E_THROTTLED : STI_OK);
        assert_true((f.rows[0].retry_after_ms > 900000) == (i == 1));
        assert_true((f.rows[0].bytes > 0) == (i != 1));

        /* What is left of the quota bounds the response, its first batch aside. */
        assert_true(i != 0 || f.rows[0].bytes < 1500);
        assert_true(i != 2 || f.rows[0].bytes > 2000);
        fetch_fini(&f);
    }

    assert_int_equal(test_host_logged(fix->th, "quota_exceeded"), 2); /* once for each quota */
}

/* Far over its quota, so that no time that a test may take brings it back. */
static void overdraw(struct fixture *fix, const struct sti_request *request)
{
    struct broker *broker = fix->self;
    quota_charge(&broker->limits->quota, request, QUOTA_REQUESTS, 1000, sti_now_us(&fix->host));
}

static void test_a_waiting_fetch_gets_nothing_in_debt(void **state)
{
    static const struct quota_rule rule = {.client_id = "c", .rate = {[QUOTA_FETCH_BYTES] = 1}};
    struct fixture *fix = with_rules(state, &rule);
    struct broker *broker = fix->self;
    struct sti_request c = who("c", "User:p");
    struct fetch_call f;

    fetch_init(&f, 20000);
    fetch_add(&f, "t", 0, 0);
    f.call.request = &c;
    fetch_send(fix, &f);

    /* Another fetch of the client is answered first. */
    quota_charge(&broker->limits->quota, &c, QUOTA_FETCH_BYTES, 1000, sti_now_us(&fix->host));
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);

    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].bytes, 0);

    fetch_fini(&f);
}

static void visit_nothing(void *arg, const struct sti_topic_info *topic)
{
    (void)topic;
    ++*(int *)arg;
}

static void on_offsets(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

static void test_requests(void **state)
{
    static const struct quota_rule rule = {.principal = "User:p", .rate = {[QUOTA_REQUESTS] = 1}};
    struct fixture *fix = with_rules(state, &rule);
    uint32_t retry = 0;
    int visits = 0;
    struct sti_request p = who("c", "User:p");
    struct sti_err err;

    p.retry_after_ms = &retry;
    struct sti_node_info node = {.struct_size = sizeof node};
    assert_int_equal(fix->vt->list_topics(fix->self, &p, visit_nothing, &visits, &err), STI_OK);
    assert_int_equal(visits, 1);
    assert_int_equal(retry, 0);

    overdraw(fix, &p);
    assert_int_equal(fix->vt->list_topics(fix->self, &p, visit_nothing, &visits, &err),
                     STI_E_THROTTLED);
    assert_in_range(retry, 900000, 1001000);
    assert_string_equal(err.msg, "principal \"User:p\" is over its quota of requests_per_s = 1");
    assert_int_equal(fix->vt->describe_topic(fix->self, &p, "t", visit_nothing, &visits, &err),
                     STI_E_THROTTLED);
    assert_int_equal(fix->vt->find_leader(fix->self, &p, "t", 0, &node, &err), STI_E_THROTTLED);
    assert_int_equal(visits, 1);

    struct topic_call t;
    topic_call_init(&t, "u", 1);
    t.call.request = &p;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_E_THROTTLED);
    assert_in_range(t.call.retry_after_ms, 800000, 1001000);

    struct flag done = {0};
    struct sti_list_offsets_row row = {.struct_size = sizeof row, .topic = "t", .timestamp_ms = -1};
    struct sti_list_offsets_row *rows = &row;
    struct sti_list_offsets offsets = {.struct_size = sizeof offsets,
                                       .row_count = 1,
                                       .request = &p,
                                       .rows = &rows,
                                       .done = on_offsets,
                                       .user = &done};
    assert_int_equal(fix->vt->list_offsets(fix->self, &offsets, &err), STI_OK);

    flag_wait(&done, 1);
    assert_int_equal(row.status, STI_E_THROTTLED);
    assert_in_range(row.retry_after_ms, 800000, 1001000);

    struct produce_call pr;
    produce_init(&pr, STI_ACKS_LEADER);
    produce_add(&pr, "t", 0, 1, 10, 0);
    pr.call.request = &p;
    produce_send(fix, &pr);
    assert_int_equal(pr.rows[0].status, STI_E_THROTTLED);
    assert_int_equal(pr.rows[0].base_offset, -1);

    produce_fini(&pr);
    struct fetch_call f;
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    f.call.request = &p;
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_E_THROTTLED);
    assert_in_range(f.rows[0].retry_after_ms, 800000, 1001000);

    fetch_fini(&f);

    /* Others, and nobody in particular, are not concerned. */
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

static void test_reload(void **state)
{
    static const struct quota_rule rule = {.client_id = "c", .rate = {[QUOTA_REQUESTS] = 1}};
    struct fixture *fix = with_rules(state, &rule);
    struct sti_request c = who("c", "User:p");
    struct sti_node_info node = {.struct_size = sizeof node};
    struct sti_err err;

    assert_int_equal(fix->vt->find_leader(fix->self, &c, "t", 0, &node, &err), STI_OK);
    overdraw(fix, &c);
    assert_int_equal(fix->vt->find_leader(fix->self, &c, "t", 0, &node, &err), STI_E_THROTTLED);

    struct broker_conf next = fix->conf;
    struct quota_rule bad = {.client_id = "c", .principal = "p"};
    const void *row = &bad;
    next.limits.quota.rules = (struct sti_option_rows){.count = 1, .rows = &row};
    assert_int_equal(sti_broker_plugin.life->reload(fix->self, &next, &err), STI_E_CONFIG);
    assert_int_equal(fix->vt->find_leader(fix->self, &c, "t", 0, &node, &err), STI_E_THROTTLED);

    next.limits.quota.rules.count = 0;
    assert_int_equal(sti_broker_plugin.life->reload(fix->self, &next, &err), STI_OK);
    assert_int_equal(fix->vt->find_leader(fix->self, &c, "t", 0, &node, &err), STI_OK);
}

/* A stored rate overrides a configured one, but a default never overrides a client's own rule. */
static void test_stored(void **state)
{
    (void)state;
    struct bench *b = bench_new(3, (const struct quota_rule[]){{"*", NULL, {1000, 2000, 0}},
                                                               {"a", NULL, {3000, 4000, 0}},
                                                               {"b", NULL, {5000, 0, 0}}});
    const struct quota_stored rows[] = {{QUOTA_CLIENT_ID, {100}, "*", false},
                                        {QUOTA_CLIENT_ID, {0, 200}, "a", false},
                                        {QUOTA_PRINCIPAL, {10}, "User:slow", false}};
    const struct sti_request a = who("a", "p"), own = who("b", "p"), other = who("c", "p"),
                             slow = who("a", "User:slow");

    assert_int_equal(quota_left(&b->q, &a, QUOTA_FETCH_BYTES, S), 4000);
    void *copy = malloc(sizeof rows);
    assert_non_null(copy);
    quota_store(&b->q, memcpy(copy, rows, sizeof rows), 3);
    assert_int_equal(quota_set(&b->q, &b->conf, NULL), STI_OK); /* a reload keeps them */
    assert_int_equal(quota_left(&b->q, &a, QUOTA_PRODUCE_BYTES, S), 3000);
    assert_int_equal(quota_left(&b->q, &a, QUOTA_FETCH_BYTES, S), 200);
    assert_int_equal(quota_left(&b->q, &own, QUOTA_PRODUCE_BYTES, S), 5000);
    assert_int_equal(quota_left(&b->q, &other, QUOTA_PRODUCE_BYTES, S), 100);
    assert_int_equal(quota_left(&b->q, &other, QUOTA_FETCH_BYTES, S), 2000);
    assert_int_equal(quota_left(&b->q, &slow, QUOTA_PRODUCE_BYTES, S), 10);
    quota_store(&b->q, NULL, 0);
    assert_int_equal(quota_left(&b->q, &slow, QUOTA_PRODUCE_BYTES, S), 3000);

    bench_free(b);
}

static void store(struct bench *b, const struct quota_stored *rows, size_t count)
{
    void *copy = malloc(count * sizeof *rows);
    assert_non_null(copy);
    quota_store(&b->q, memcpy(copy, rows, count * sizeof *rows), count);
}

/* Of any set of Kafka's eight kinds, only the first applies, although the later ones are lower. */
static void test_kafkas_order(void **state)
{
    static const struct quota_stored order[] = {
        {QUOTA_CLIENT_ID, {800}, "User:u\tc", false}, {QUOTA_CLIENT_ID, {700}, "User:u\t*", false},
        {QUOTA_PRINCIPAL, {600}, "User:u", false},    {QUOTA_CLIENT_ID, {500}, "*\tc", false},
        {QUOTA_CLIENT_ID, {400}, "*\t*", false},      {QUOTA_PRINCIPAL, {300}, "*", false},
        {QUOTA_CLIENT_ID, {200}, "c", true},          {QUOTA_CLIENT_ID, {100}, "*", true}};
    enum { COUNT = countof(order) };
    const struct sti_request client = who("c", "User:u");
    struct bench *b = bench_new(0, NULL);
    (void)state;

    for (unsigned set = 1; set < 1u << COUNT; set++) {
        struct quota_stored rows[COUNT];
        for (unsigned i = 0; i < COUNT; i++) {
            rows[i] = order[i];

            /* A rule that limits only another kind must not take part. */
            if ((set >> i & 1u) == 0) {
                rows[i].rate[QUOTA_PRODUCE_BYTES] = 0;
                rows[i].rate[QUOTA_FETCH_BYTES] = 1;
            }
        }

        store(b, rows, COUNT);
        assert_int_equal(quota_left(&b->q, &client, QUOTA_PRODUCE_BYTES, S),
                         800 - 100 * __builtin_ctz(set));
    }
    bench_free(b);
}

static void test_a_pair_has_its_own_bucket(void **state)
{
    static const struct quota_stored rows[] = {{QUOTA_CLIENT_ID, {800}, "User:u\tc", false},
                                               {QUOTA_CLIENT_ID, {400}, "*\t*", false}};
    const struct sti_request paired = who("c", "User:u"), other = who("d", "User:u");
    struct bench *b = bench_new(1, (const struct quota_rule[]){{NULL, "User:u", {10}}});
    (void)state;

    store(b, rows, 2);
    assert_int_equal(take(b, &paired, QUOTA_PRODUCE_BYTES, 400, S), 0);
    assert_int_equal(take(b, &other, QUOTA_PRODUCE_BYTES, 10, S), 0);
    assert_int_not_equal(take(b, &other, QUOTA_PRODUCE_BYTES, 1, S), 0);
    assert_int_equal(take(b, &paired, QUOTA_PRODUCE_BYTES, 400, S), 0);
    assert_int_not_equal(take(b, &paired, QUOTA_PRODUCE_BYTES, 1, S), 0);
    bench_free(b);
}

/* ---- the queue of commands ----------------------------------------------------------------- */

enum { COMMANDS = 5 };

struct commands {
    struct fixture *fix;
    struct sti_access calls[COMMANDS];
    char order[COMMANDS + 1];
    struct flag done;
};

/* The end of the first command queues the others, so that none of them runs before all wait. */
static void on_command(struct sti_access *call)
{
    struct commands *all = call->user;

    all->order[strlen(all->order)] = (char)('0' + (call - all->calls));
    for (int i = 1; call == all->calls && i < COMMANDS; i++) {
        (void)all->fix->vt->access(all->fix->self, &all->calls[i], NULL);
    }
    flag_raise(&all->done);
}

static void test_commands_take_turns(void **state)
{
    static const struct quota_rule rule = {.principal = "User:other"};
    static const struct sti_access_command list = {
        .struct_size = sizeof list, .operation = STI_ACCESS_LIST_QUOTAS, .user = ""};
    const struct sti_request eve = who("c", "User:eve"), admin = who("c", "User:admin");
    struct commands all = {.fix = with_rules(state, &rule)};

    for (int i = 0; i < COMMANDS; i++) {
        all.calls[i] = (struct sti_access){.struct_size = sizeof all.calls[i],
                                           .request = i == COMMANDS - 1 ? &admin : &eve,
                                           .command = &list,
                                           .done = on_command,
                                           .user = &all};
    }

    assert_int_equal(all.fix->vt->access(all.fix->self, &all.calls[0], NULL), STI_OK);
    flag_wait(&all.done, COMMANDS);
    assert_string_equal(all.order, "01423");
}

static atomic_bool is_revoked;

static int authorize_until_revoked(void *self, const struct sti_request *request, int operation,
                                   int resource, const char *name, struct sti_err *err)
{
    (void)self, (void)request, (void)operation, (void)resource, (void)name, (void)err;
    return is_revoked ? STI_E_PERMISSION_DENIED : STI_OK;
}

static int manage_after_revocation(void *self, const struct sti_access_command *command,
                                   struct sti_auth_change *change, struct sti_err *err)
{
    (void)self, (void)command, (void)change, (void)err;
    is_revoked = true;
    return STI_OK;
}

static void on_access_done(struct sti_access *call)
{
    flag_raise(call->user);
}

static void test_a_waiting_command_ends_with_its_right(void **state)
{
    static const struct quota_rule rule = {.principal = "User:other"};
    static const struct sti_auth guard = {
        .iface = {.struct_size = sizeof guard, .minor = STI_AUTH_MINOR, .caps = STI_AUTH_MANAGED},
        .authorize = authorize_until_revoked,
        .manage = manage_after_revocation};
    const struct sti_acl *acl = &(struct sti_acl){.principal = "User:eve", .name = ""};
    const struct sti_access_command add = {
        .struct_size = sizeof add, .operation = STI_ACCESS_ADD_ACLS, .acls = &acl, .acl_count = 1};
    const struct sti_request eve = who("c", "User:eve");
    struct flag done = {0};
    struct sti_access call = {.struct_size = sizeof call,
                              .request = &eve,
                              .command = &add,
                              .done = on_access_done,
                              .user = &done};

    struct fixture *fix = with_rules(state, &rule);
    struct broker *broker = fix->self;
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;

    assert_int_equal(fix->vt->access(broker, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    assert_int_equal(call.status, STI_E_PERMISSION_DENIED);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, NULL, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_bucket),
        cmocka_unit_test(test_time),
        cmocka_unit_test(test_client_id_of_another_principal),
        cmocka_unit_test(test_new_connections_do_not_evade_a_delay),
        cmocka_unit_test(test_credit),
        cmocka_unit_test(test_clock_steps),
        cmocka_unit_test(test_both),
        cmocka_unit_test(test_bounded),
        cmocka_unit_test(test_change),
        cmocka_unit_test(test_stored),
        cmocka_unit_test(test_kafkas_order),
        cmocka_unit_test(test_a_pair_has_its_own_bucket),
        TEST(a_waiting_command_ends_with_its_right),
        cmocka_unit_test(test_an_empty_client_id_hides_no_debt_of_the_principal),
        cmocka_unit_test(test_kafkas_name_of_anonymous_clients),
        cmocka_unit_test(test_bad_rules),
        cmocka_unit_test(test_change_under_load),
        TEST(produce_and_fetch),
        TEST(a_waiting_fetch_gets_nothing_in_debt),
        TEST(requests),
        TEST(reload),
        TEST(commands_take_turns),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
