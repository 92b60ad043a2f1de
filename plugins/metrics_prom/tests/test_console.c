/* test_console.c -- questions to the console: who counts as local, limits, and the end while one is
 * under way. What the answers hold is tested with real nodes (tests/integration/test_console.py).
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>

#include "console_http.h"
#include "lib/console/console.h"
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

static void fake_metrics_visit(void *ctx, const struct sti_metrics_visitor *visitor, void *arg)
{
    static const char *const labels[] = {
        "group=\"a\\\"b\",topic=\"own\"", "group=\"a\\\"b\",topic=\"secret\"",
        "group=\"secret\",topic=\"own\"", "group=\"*\",topic=\"*\"",
        "group=\"a\\\"b\\\",topic=\\\"own\\\"secret\",topic=\"own\""};
    (void)ctx;
    for (size_t i = 0; i < sizeof labels / sizeof labels[0]; i++) {
        visitor->value(arg, STI_METRIC_GAUGE, "streamit_group_lag_records", labels[i], "", 7);
    }
}

static const struct sti_broker broker = {.iface = {.struct_size = sizeof broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR,
                                                   .id = STI_BROKER_ID},
                                         .authenticate = fake_authenticate,
                                         .authorize = fake_authorize,
                                         .describe_cluster = fake_describe_cluster,
                                         .list_topics = fake_list_topics,
                                         .group_call = fake_group_call};

/* ---- questions ------------------------------------------------------------------------------ */

static struct test_host *host;
static struct sti_host table; /* of `host`, with the metrics above */
static struct con *con;

static int setup(void **state)
{
    struct sti_err err;
    (void)state;
    held = NULL;
    denied = false;
    host = test_host_new("/nowhere", 2);
    test_host_provide(host, "broker", &broker.iface, NULL);
    table = *test_host_for(host, "metrics_prom");
    table.metrics_visit = fake_metrics_visit;
    con = con_new(&table);
    assert_non_null(con);
    assert_int_equal(con_start(con, true, &err), STI_OK);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    assert_true(con_drain(con, 10000));
    con_free(con);
    test_host_free(host);
    return 0;
}

struct asked {
    struct con_query query; /* first */
    bool answered;
    char body[256]; /* the beginning of the result */
};

static void on_done(struct con_query *query)
{
    __atomic_store_n(&((struct asked *)(void *)query)->answered, true, __ATOMIC_RELEASE);
}

static void ask(struct asked *asked, const char *what, const char *mechanism)
{
    *asked = (struct asked){.query = {.what = what,
                                      .args = json_object(),
                                      .from = {.struct_size = sizeof asked->query.from,
                                               .mechanism = mechanism,
                                               .identity = ""},
                                      .done = on_done}};
    con_query_start(con, &asked->query);
}

/* @return the status of the answer */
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

static void test_lag_names_only_what_the_broker_lists(void **state)
{
    (void)state;
    const struct sti_group_info group = {.name = "a\"b", .state = STI_GROUP_EMPTY};
    const struct sti_group_info *groups[] = {&group};
    struct asked asked;
    ask(&asked, "groups", "none");
    wait_held();
    held->groups = groups;
    held->group_count = 1;
    held->done(held);
    assert_int_equal(wait_for(&asked), STI_OK);
    assert_non_null(strstr(asked.body, "own\\\"\":[7.0,null]}"));
    assert_null(strstr(asked.body, "secret"));
    assert_null(strstr(asked.body, "*"));
}

static void test_too_many(void **state)
{
    static struct asked asked[CON_ACTIVE_MAX + 1];
    struct sti_group_call *calls[CON_ACTIVE_MAX];
    (void)state;
    ask(&asked[0], "groups", "none");
    wait_held(); /* it does not keep others waiting */
    ask(&asked[1], "node", "none");
    assert_int_equal(wait_for(&asked[1]), STI_OK);
    calls[0] = held;
    for (size_t i = 1; i <= CON_ACTIVE_MAX; i++) {
        __atomic_store_n(&held, NULL, __ATOMIC_RELEASE);
        ask(&asked[i], "groups", "none");
        if (i < CON_ACTIVE_MAX) {
            wait_held();
            calls[i] = held;
        }
    }
    assert_true(asked[CON_ACTIVE_MAX].answered);
    assert_int_equal(wait_for(&asked[CON_ACTIVE_MAX]), STI_E_UNAVAILABLE);

    for (size_t i = 0; i < CON_ACTIVE_MAX; i++) {
        held = calls[i];
        release();
        assert_int_equal(wait_for(&asked[i]), STI_E_UNAVAILABLE);
    }
}

static void test_drain(void **state)
{
    (void)state;
    struct asked asked, late;
    ask(&asked, "groups", "none");
    wait_held();
    assert_false(con_drain(con, 0));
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
        return mpr_is_local((struct sockaddr *)&in, name, forwarded);
    }
    assert_int_equal(inet_pton(AF_INET6, address, &in6.sin6_addr), 1);
    return mpr_is_local((struct sockaddr *)&in6, name, forwarded);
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
    for (size_t i = 0; i < sizeof good / sizeof good[0]; i++) {
        assert_true(is_local("127.0.0.1", good[i], false));
        assert_true(is_local("::1", good[i], false));
        assert_true(is_local("::ffff:127.0.0.1", good[i], false));
        assert_false(is_local("127.0.0.1", good[i], true));
        assert_false(is_local("10.0.0.1", good[i], false));
        assert_false(is_local("::ffff:10.0.0.1", good[i], false));
        assert_false(is_local("fe80::1", good[i], false));
    }
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        assert_false(is_local("127.0.0.1", bad[i], false));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_local),
        cmocka_unit_test_setup_teardown(test_rights, setup, teardown),
        cmocka_unit_test_setup_teardown(test_lag_names_only_what_the_broker_lists, setup, teardown),
        cmocka_unit_test_setup_teardown(test_too_many, setup, teardown),
        cmocka_unit_test_setup_teardown(test_drain, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
