/* test_console.c -- questions to the console: who counts as local, limits, and the end while one is
 * under way. What the responses hold is tested with real nodes (tests/integration/test_console.py).
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <netinet/in.h>
#include <semaphore.h>
#include <stdlib.h>
#include <string.h>

#include "console/internal.h"
#include "console_http.h"
#include "streamit/broker.h"
#include "test_host.h"

/* ---- a broker that answers groups when the test says so ------------------------------------- */

static struct sti_group_call *held;
static bool denied;

static int fake_authenticate(void *self, const struct sti_credentials *from, char *principal,
                             size_t principal_max, struct sti_err *err)
{
    (void)self;
    if (strcmp(from->mechanism, "plain") == 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "only bearer tokens are taken");
    }

    (void)snprintf(principal, principal_max, "%s",
                   strcmp(from->mechanism, "bearer") == 0 ? "User:alice" : STI_PRINCIPAL_ANONYMOUS);
    return STI_OK;
}

static int fake_describe_cluster(void *self, const struct sti_request *request,
                                 void (*visit)(void *arg, const struct sti_cluster_info *info),
                                 void *arg, struct sti_err *err)
{
    const struct sti_cluster_info info = {
        .struct_size = sizeof info, .controller = 1, .cluster_id = "c"};
    (void)self;
    (void)request;

    if (denied) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "no");
    }

    visit(arg, &info);
    return STI_OK;
}

static int fake_authorize(void *self, const struct sti_request *request, int operation,
                          int resource, const char *name, struct sti_err *err)
{
    (void)self;
    (void)request;
    (void)name;

    return !denied && operation == STI_OP_DESCRIBE && resource == STI_RESOURCE_CLUSTER
               ? STI_OK
               : sti_err_set(err, STI_E_PERMISSION_DENIED, "no");
}

static int fake_group_call(void *self, struct sti_group_call *call, struct sti_err *err)
{
    (void)self;
    (void)err;
    __atomic_store_n(&held, call, __ATOMIC_RELEASE);
    return STI_OK;
}

/* The logins that have reached the broker. @thread the console's strand, or after settle() */
static struct sti_login *logins[512];
static size_t login_count;

static int fake_login(void *self, struct sti_login *call, struct sti_err *err)
{
    (void)self;
    (void)err;
    logins[login_count++] = call;
    return STI_OK;
}

static int fake_list_topics(void *self, const struct sti_request *request,
                            void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                            struct sti_err *err)
{
    (void)self;
    (void)request;
    (void)err;
    visit(arg, &(struct sti_topic_info){.name = "own"});
    return STI_OK;
}

static int fake_describe_topic(void *self, const struct sti_request *request, const char *name,
                               void (*visit)(void *arg, const struct sti_topic_info *topic),
                               void *arg, struct sti_err *err)
{
    const struct sti_partition_info partition = {.leader = *(const int32_t *)self};
    const struct sti_partition_info *partitions[] = {&partition};
    (void)request;
    (void)err;

    visit(arg,
          &(struct sti_topic_info){.name = name, .partition_count = 1, .partitions = partitions});
    return STI_OK;
}

static sem_t fetching, unblocked;
static _Atomic uint64_t now_us;

/* Keep the thread until the test posts `unblocked`, and return no records. */
static int fake_fetch(void *self, struct sti_fetch *call, struct sti_err *err)
{
    (void)self;
    (void)err;

    (void)sem_post(&fetching);
    while (sem_wait(&unblocked) != 0) {
    }

    call->done(call);
    return STI_OK;
}

static const struct sti_broker broker = {.iface = {.struct_size = sizeof broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR,
                                                   .id = STI_BROKER_ID},
                                         .authenticate = fake_authenticate,
                                         .authorize = fake_authorize,
                                         .describe_cluster = fake_describe_cluster,
                                         .describe_topic = fake_describe_topic,
                                         .fetch = fake_fetch,
                                         .login = fake_login,
                                         .list_topics = fake_list_topics,
                                         .group_call = fake_group_call};

/* ---- questions ------------------------------------------------------------------------------ */

enum { SHARE = 8 };

static struct test_host *host;
static struct sti_host table; /* of `host`, with the clock below */
static struct console *console;

static int32_t node_id;

static uint64_t fake_clock_us(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return now_us;
}

/* `*state` is NULL, or the node's auth plugin. */
static int setup(void **state)
{
    struct sti_err err;

    held = NULL;
    denied = false;
    login_count = 0;
    host = test_host_new("/nowhere", 2);
    test_host_provide(host, "broker", &broker.iface, &node_id);

    if (*state != NULL) {
        test_host_provide(host, "auth", *state, NULL);
    }

    table = *test_host_for(host, "metrics_prom");
    table.clock_us = fake_clock_us;
    node_id = table.node->node_id;
    now_us = 1000000;
    (void)sem_init(&fetching, 0, 0);
    (void)sem_init(&unblocked, 0, 0);
    console = console_new(&table, 4 * SHARE, SHARE);
    assert_non_null(console);
    assert_int_equal(console_start(console, true, &err), STI_OK);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    assert_true(console_drain(console, 10000));
    console_free(console);
    test_host_free(host);
    return 0;
}

struct asked {
    struct console_query query; /* first */
    bool answered, gone;
    unsigned rank; /* in the order of all answers */
    char peer[32];
    char body[256]; /* the beginning of the result */
};

static void on_done(struct console_query *query)
{
    static _Atomic unsigned answers;
    struct asked *asked = (struct asked *)(void *)query;
    asked->rank = answers++;
    __atomic_store_n(&asked->answered, true, __ATOMIC_RELEASE);
}

static bool is_gone(const struct console_query *query)
{
    return __atomic_load_n(&((const struct asked *)(const void *)query)->gone, __ATOMIC_RELAXED);
}

static void ask_from(struct asked *asked, const char *what, const char *address,
                     const char *mechanism, const char *password)
{
    *asked = (struct asked){
        .query = {.what = what,
                  .args = json_object(),
                  .from = {.struct_size = sizeof asked->query.from,
                           .mechanism = mechanism,
                           .identity = "alice",
                           .secret = password,
                           .secret_len = password == NULL ? 0 : (uint32_t)strlen(password),
                           .peer = asked->peer},
                  .is_gone = is_gone,
                  .done = on_done}};
    (void)snprintf(asked->peer, sizeof asked->peer, "%s:1", address);
    console_query_start(console, &asked->query);
}

static void ask(struct asked *asked, const char *what, const char *mechanism)
{
    ask_from(asked, what, "10.0.0.1", mechanism, NULL);
}

/* @return the status of the response */
static int wait_for(struct asked *asked)
{
    while (!__atomic_load_n(&asked->answered, __ATOMIC_ACQUIRE)) {
        test_host_settle(host, NULL);
    }

    (void)snprintf(asked->body, sizeof asked->body, "%s",
                   asked->query.body == NULL ? "" : asked->query.body);
    free(asked->query.body);
    return asked->query.status;
}

/* Wait until the console has begun all queries so far. */
static void settle(void)
{
    struct asked asked;
    ask_from(&asked, "login", "192.0.2.1", "none", NULL);
    (void)wait_for(&asked);
}

static void wait_held(void)
{
    while (__atomic_load_n(&held, __ATOMIC_ACQUIRE) == NULL) {
        test_host_settle(host, NULL);
    }
}

static void release(void)
{
    held->status = STI_E_UNAVAILABLE;
    (void)sti_err_set(&held->err, STI_E_UNAVAILABLE, "the shard is being loaded");
    held->done(held);
}

static void test_rights(void **state)
{
    (void)state;
    struct asked asked;

    ask(&asked, "node", "none");
    assert_int_equal(wait_for(&asked), STI_OK);
    ask(&asked, "records", "none"); /* not local, not authenticated */
    assert_int_equal(wait_for(&asked), STI_E_PERMISSION_DENIED);

    ask(&asked, "records", "plain"); /* a token in place of the password */
    assert_int_equal(wait_for(&asked), STI_E_INVALID_ARGUMENT);
    assert_string_equal(asked.query.principal, "User:alice");

    denied = true;
    ask(&asked, "node", "none"); /* events and figures are about everybody */
    assert_int_equal(wait_for(&asked), STI_E_PERMISSION_DENIED);

    ask(&asked, "secrets", "none");
    assert_int_equal(wait_for(&asked), STI_E_NOT_FOUND);
}

static void test_groups_have_the_lag_that_the_broker_lists(void **state)
{
    (void)state;
    const struct sti_group_info group = {
        .struct_size = sizeof group, .name = "a\"b", .lag_records = 7, .lag_ms = 1500};
    const struct sti_group_info unsafe = {
        .name = "\xc2\x9b\xe2\x80\x8f", .state = STI_GROUP_EMPTY, .lag_records = -1};
    const struct sti_group_info *groups[] = {&group, &unsafe};
    struct asked asked;

    ask(&asked, "groups", "none");
    wait_held();
    held->groups = groups;
    held->group_count = 2;
    held->done(held);
    assert_int_equal(wait_for(&asked), STI_OK);
    assert_non_null(strstr(asked.body, "\"a\\\"b\":[7,1.5]"));
    assert_non_null(strstr(asked.body, "\"\\u009b\\u200f\":null"));
}

static void block_run(struct sti_task *task)
{
    (void)task;
    while (sem_wait(&unblocked) != 0) {
    }
}

static void test_clients_have_shares_and_take_turns(void **state)
{
    static struct asked flood[SHARE + 1], other;
    static struct sti_task block = {.run = block_run};
    (void)state;

    table.strand_post(table.ctx, &console->strand, &block);
    for (size_t i = 0; i <= SHARE; i++) {
        ask(&flood[i], "node", "none");
    }

    ask_from(&other, "node", "10.0.0.2", "none", NULL);
    flood[SHARE - 1].gone = true;
    (void)sem_post(&unblocked);
    assert_int_equal(wait_for(&other), STI_OK);

    for (size_t i = 0; i < SHARE - 1; i++) {
        assert_int_equal(wait_for(&flood[i]), STI_OK);
    }

    assert_true(other.rank < flood[1].rank);
    assert_int_equal(wait_for(&flood[SHARE - 1]), STI_E_CANCELLED);
    assert_int_equal(wait_for(&flood[SHARE]), STI_E_THROTTLED);
    assert_string_equal(flood[SHARE].query.err.msg,
                        "10.0.0.1 would exceed its share of queries of the console "
                        "(node.client_share_percent of metrics_prom.queries_max = 8)");
}

static _Atomic uint64_t armed_us;

/* Note the time, and never fire. */
static void held_timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    armed_us = due_us;
    test_host_for(host, "metrics_prom")->timer_arm(ctx, timer, UINT64_C(1) << 52);
}

static void test_records_take_one_thread_and_not_the_strand(void **state)
{
    struct asked reads[2], other;
    (void)state;

    for (size_t i = 0; i < 2; i++) {
        reads[i] = (struct asked){.query = {.what = "records",
                                            .args = json_pack("{s:s}", "topic", "own"),
                                            .principal = "User:eve",
                                            .done = on_done}};
        console_query_start(console, &reads[i].query);
    }

    assert_int_equal(sem_wait(&fetching), 0);
    ask(&other, "node", "none");
    assert_int_equal(wait_for(&other), STI_OK);
    assert_int_not_equal(sem_trywait(&fetching), 0);

    for (size_t i = 0; i < 2; i++) {
        (void)sem_post(&unblocked);
        assert_int_equal(wait_for(&reads[i]), STI_OK);
    }
}

static void search_start(struct asked *asked)
{
    *asked = (struct asked){.query = {.what = "records",
                                      .args = json_pack("{s:s}", "topic", "own"),
                                      .principal = "User:eve",
                                      .is_gone = is_gone,
                                      .done = on_done}};
    console_query_start(console, &asked->query);
}

static void test_searches_can_be_cancelled(void **state)
{
    struct asked searches[SHARE];
    (void)state;

    for (size_t i = 0; i < SHARE; i++) {
        search_start(&searches[i]);
    }

    assert_int_equal(sem_wait(&fetching), 0);
    for (size_t i = 1; i < SHARE; i++) {
        __atomic_store_n(&searches[i].gone, true, __ATOMIC_RELAXED);
    }

    (void)sem_post(&unblocked);
    for (size_t i = 0; i < SHARE; i++) {
        assert_int_equal(wait_for(&searches[i]), i == 0 ? STI_OK : STI_E_CANCELLED);
    }
    assert_int_not_equal(sem_trywait(&fetching), 0);
}

static void test_the_history_has_15_minutes(void **state)
{
    struct sti_metric *in =
        table.metric(table.ctx, STI_METRIC_COUNTER, "streamit_produce_bytes_total", NULL, "");
    struct sti_histogram *latency =
        table.histogram(table.ctx, "streamit_produce_seconds", NULL, "");
    struct sti_timer *timer = &console->history.timer;
    (void)state;

    table.timer_arm = held_timer_arm;
    now_us = 5000000;
    console_history_start(console);

    for (uint64_t n = 1; n <= 200; n++) {
        sti_metric_add(in, 5 * n);
        sti_histogram_record(latency, 1000);
        now_us += 5000000;
        assert_int_equal(armed_us, now_us + 10000);
        assert_true(table.timer_cancel(table.ctx, timer));
        table.strand_post(table.ctx, &console->strand, &timer->task);
        test_host_settle(host, &console->strand);
    }

    json_t *rows = console_history_rows(&console->history, 0);
    assert_int_equal(json_array_size(rows), 180);
    assert_int_equal(json_integer_value(json_array_get(json_array_get(rows, 0), 0)), 21);

    json_decref(rows);
    char *text = console_dump(console_history_rows(&console->history, 199));
    assert_string_equal(text, "[[200,1005,200,0,10,1]]");

    free(text);

    /* The console ends only after a timer that has fired already. */
    assert_true(table.timer_cancel(table.ctx, timer));
    assert_false(console_drain(console, 0));

    table.strand_post(table.ctx, &console->strand, &timer->task);
}

/* Send a password. @return true if its login waits in the broker */
static bool login_waits(struct asked *asked, const char *address, const char *password)
{
    size_t before = login_count;
    ask_from(asked, "access", address, "plain", password);
    settle();
    return login_count > before;
}

static void login_end(struct asked *asked, int status)
{
    struct sti_login *call = logins[--login_count];

    assert_ptr_equal(call->user, asked);
    call->status = status;
    call->token = (struct sti_token){3600000, "User:alice", "token"};
    call->done(call);
    assert_int_equal(wait_for(asked), status);
}

/* The broker orders the logins, so all reach it. Only those without a caller are limited. */
static void test_abandoned_logins_are_cancelled_and_limited(void **state)
{
    static struct asked guesses[CONSOLE_LOGINS_MAX], user;
    (void)state;

    for (size_t i = 0; i < CONSOLE_LOGINS_MAX; i++) {
        assert_true(login_waits(&guesses[i], "10.0.0.1", "wrong"));
        __atomic_store_n(&guesses[i].gone, true, __ATOMIC_RELAXED);
    }

    assert_false(login_waits(&user, "10.0.0.1", "right"));
    assert_int_equal(wait_for(&user), STI_E_THROTTLED);
    login_end(&guesses[CONSOLE_LOGINS_MAX - 1], STI_E_CANCELLED);
    assert_true(login_waits(&user, "10.0.0.1", "right"));

    login_end(&user, STI_OK);
    while (login_count > 0) {
        assert_int_equal(logins[login_count - 1]->request->cancelled, 1);
        login_end(&guesses[login_count - 1], STI_E_CANCELLED);
    }
}

static void test_drain(void **state)
{
    (void)state;
    struct asked asked, late;

    ask(&asked, "groups", "none");
    wait_held();
    assert_false(console_drain(console, 0));
    assert_false(asked.answered);

    ask(&late, "node", "none");
    assert_true(late.answered);
    assert_int_equal(late.query.status, STI_E_UNAVAILABLE);

    release();
    assert_int_equal(wait_for(&asked), STI_E_UNAVAILABLE);
    assert_string_equal(asked.query.err.msg, "the shard is being loaded");
}

/* ---- who is local --------------------------------------------------------------------------- */

static bool is_local(const char *address, const char *name, bool forwarded)
{
    struct sockaddr_in in = {.sin_family = AF_INET};
    struct sockaddr_in6 in6 = {.sin6_family = AF_INET6};

    if (inet_pton(AF_INET, address, &in.sin_addr) == 1) {
        return prom_is_local((struct sockaddr *)&in, name, forwarded);
    }

    assert_int_equal(inet_pton(AF_INET6, address, &in6.sin6_addr), 1);
    return prom_is_local((struct sockaddr *)&in6, name, forwarded);
}

static void test_local(void **state)
{
    static const char *const good[] = {"localhost",      "localhost:9090", "LocalHost",
                                       "127.0.0.1:9090", "127.3.2.1",      "[::1]:9090"};
    static const char *const bad[] = {"evil.example",
                                      "evil.example:9090",
                                      "localhost.evil.example",
                                      "127.0.0.1.evil.example",
                                      "127.0.0.1@evil.example",
                                      "10.0.0.1",
                                      "0.0.0.0",
                                      "",
                                      "[::1",
                                      "[::2]",
                                      ":localhost",
                                      NULL};
    (void)state;

    for (size_t i = 0; i < countof(good); i++) {
        assert_true(is_local("127.0.0.1", good[i], false));
        assert_true(is_local("::1", good[i], false));
        assert_true(is_local("::ffff:127.0.0.1", good[i], false));
        assert_false(is_local("127.0.0.1", good[i], true));
        assert_false(is_local("10.0.0.1", good[i], false));
        assert_false(is_local("::ffff:10.0.0.1", good[i], false));
        assert_false(is_local("fe80::1", good[i], false));
    }

    for (size_t i = 0; i < countof(bad); i++) {
        assert_false(is_local("127.0.0.1", bad[i], false));
    }
}

int main(void)
{
    static struct sti_iface auth = {.struct_size = sizeof auth, .id = STI_AUTH_ID};
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_local),
        cmocka_unit_test_setup_teardown(test_rights, setup, teardown),
        cmocka_unit_test_setup_teardown(test_groups_have_the_lag_that_the_broker_lists, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_clients_have_shares_and_take_turns, setup, teardown),
        cmocka_unit_test_prestate_setup_teardown(test_abandoned_logins_are_cancelled_and_limited,
                                                 setup, teardown, &auth),
        cmocka_unit_test_setup_teardown(test_records_take_one_thread_and_not_the_strand, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_searches_can_be_cancelled, setup, teardown),
        cmocka_unit_test_setup_teardown(test_the_history_has_15_minutes, setup, teardown),
        cmocka_unit_test_setup_teardown(test_drain, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
