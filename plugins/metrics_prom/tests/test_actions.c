/* test_actions.c -- which requests may cause an action of the console.
 *
 * The HTTP server and the console are real. The broker only counts the actions that reach it.
 * tests/security/test_console_actions.py tests what the actions do.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "console/console.h"
#include "fake_host.h"
#include "server.h"
#include "streamit/broker.h"
#include "test_host.h"

#define DELETE "topic_delete?name=orders&confirm=orders"
#define CREATE "topic_create?name=orders"
#define RESET  "group_reset?name=billing&topics=orders"

/* Headers. */
#define ACTION   "StreamIt-Action: 1\r\n"
#define LOCAL    "Host: localhost:9090\r\n"
#define PROXIED  LOCAL "X-Forwarded-For: 192.0.2.1\r\n"
#define LOGIN    "Authorization: Bearer token\r\n"
#define ORIGIN   "Origin: http://localhost:9090\r\n"
#define OWN_PAGE LOCAL ACTION ORIGIN "Sec-Fetch-Site: same-origin\r\n"

/* ---- the broker ----------------------------------------------------------------------------- */

static _Atomic unsigned changes;
static _Atomic uint32_t group_flags; /* of the last call */

static int fake_authenticate(void *self, const struct sti_credentials *from, char *principal,
                             size_t principal_max, struct sti_err *err)
{
    bool has_token = strcmp(from->mechanism, "bearer") == 0;
    (void)self;
    (void)err;

    (void)snprintf(principal, principal_max, "%s",
                   has_token ? "User:alice" : STI_PRINCIPAL_ANONYMOUS);
    return STI_OK;
}

static int fake_change_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    (void)self;
    (void)err;

    changes++;
    call->done(call);
    return STI_OK;
}

static int fake_locate(void *self, struct sti_location *location)
{
    (void)self;
    (void)location;
    return STI_E_UNAVAILABLE; /* so the console forwards nothing */
}

static int fake_group_call(void *self, struct sti_group_call *call, struct sti_err *err)
{
    (void)self;
    (void)err;

    changes++;
    group_flags = call->flags;
    call->done(call);
    return STI_OK;
}

static const struct sti_broker broker = {.iface = {.struct_size = sizeof broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR,
                                                   .id = STI_BROKER_ID},
                                         .authenticate = fake_authenticate,
                                         .locate = fake_locate,
                                         .group_call = fake_group_call,
                                         .create_topic = fake_change_topic,
                                         .delete_topic = fake_change_topic};

/* ---- the node ------------------------------------------------------------------------------- */

enum { ACTIONS = 0x1, REMOTE_RECORDS = 0x2, AUTH = 0x4 };

static struct test_host *host;
static struct console *console;
static struct prom_server *server;

/* @param features  ACTIONS and REMOTE_RECORDS set those options; AUTH adds an auth plugin */
static void start(unsigned features)
{
    static const struct sti_iface auth = {.struct_size = sizeof auth, .id = STI_AUTH_ID};
    static const char *const names[] = {"ops.example"};
    static struct prom_conf conf = {.address = "127.0.0.1",
                                    .host_names = {.items = names, .count = 1},
                                    .connections_max = 64,
                                    .connections_per_address_max = 64,
                                    .response_bytes_max = 100 << 20,
                                    .timeout_ms = 60000,
                                    .console = true};
    struct sti_err err;

    host = test_host_new("/nowhere", 2);
    test_host_provide(host, "broker", &broker.iface, NULL);
    if ((features & AUTH) != 0) {
        test_host_provide(host, "auth", &auth, NULL);
    }

    const struct sti_host *table = test_host_for(host, "metrics_prom");
    console = console_new(table, 8, 8);
    assert_int_equal(console_start(console, false, &err), STI_OK);

    fake_reset();
    fake.host.ctx = table->ctx;
    fake.host.clock_us = table->clock_us;
    fake.host.timer_arm = table->timer_arm;
    fake.host.timer_cancel = table->timer_cancel;
    conf.console_actions = (features & ACTIONS) != 0;
    conf.remote_records = (features & REMOTE_RECORDS) != 0;
    assert_int_equal(prom_server_start(&server, &fake.host, &conf, console, NULL, &err), STI_OK);
}

static int stop(void **state)
{
    (void)state;
    assert_true(console_drain(console, 10000));
    prom_server_stop(server);
    console_free(console);
    test_host_free(host);
    return 0;
}

/* Send a request, and check that it has changed something exactly if it has succeeded.
 * @return the HTTP status */
static long ask(const char *method, const char *query, const char *headers)
{
    const struct sockaddr_in to = {.sin_family = AF_INET,
                                   .sin_port = htons(prom_server_port(server)),
                                   .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(fd, (const struct sockaddr *)&to, sizeof to), 0);

    changes = 0;
    assert_true(dprintf(fd, "%s /console/%s HTTP/1.1\r\n%sConnection: close\r\n\r\n", method, query,
                        headers) > 0);

    char line[sizeof "HTTP/1.1 200"] = "";
    assert_int_equal(recv(fd, line, sizeof line - 1, MSG_WAITALL), sizeof line - 1);
    (void)close(fd);

    long status = strtol(line + strlen("HTTP/1.1 "), NULL, 10);
    assert_int_equal(changes, status == 200);
    return status;
}

#define assert_post(query, headers, status) assert_int_equal(ask("POST", query, headers), status)

/* ---- tests ---------------------------------------------------------------------------------- */

static void test_actions_need_their_option(void **state)
{
    (void)state;
    start(AUTH);
    assert_post(DELETE, OWN_PAGE, 403);
    assert_post(DELETE, OWN_PAGE LOGIN, 403);
    assert_int_equal(ask("GET", DELETE, OWN_PAGE), 400);
}

static void test_only_a_post_acts(void **state)
{
    (void)state;
    start(ACTIONS);
    assert_post(DELETE, OWN_PAGE, 200);
    assert_int_equal(ask("GET", DELETE, OWN_PAGE), 400);
    assert_int_equal(ask("HEAD", DELETE, OWN_PAGE), 400);
    assert_int_equal(ask("PUT", DELETE, OWN_PAGE), 405);
}

static void test_without_logins_only_local_clients_act(void **state)
{
    (void)state;
    start(ACTIONS);
    assert_post(DELETE, ACTION LOCAL, 200);
    assert_post(DELETE, ACTION PROXIED, 403);
    assert_post(DELETE, ACTION LOCAL "Forwarded: for=192.0.2.1\r\n", 403);
    assert_post(DELETE, ACTION "Host: ops.example\r\n", 403);
}

static void test_remote_records_admits_remote_clients_under_known_names(void **state)
{
    (void)state;
    start(ACTIONS | REMOTE_RECORDS);
    assert_post(DELETE, ACTION PROXIED, 200);
    assert_post(DELETE, ACTION "Host: ops.example\r\n", 200);
    assert_post(DELETE, ACTION "Host: evil.example\r\n", 403);
}

/* The option remote_records has no effect on such a node. */
static void test_with_logins_a_remote_client_must_log_in(void **state)
{
    (void)state;
    start(ACTIONS | REMOTE_RECORDS | AUTH);
    assert_post(DELETE, ACTION PROXIED, 403);
    assert_post(DELETE, ACTION PROXIED LOGIN, 200);
}

static void test_a_foreign_host_name_needs_a_login_even_for_queries(void **state)
{
    (void)state;
    start(AUTH);
    assert_int_equal(ask("GET", "nothing", "Host: ops.example\r\n"), 404);
    assert_int_equal(ask("GET", "nothing", "Host: evil.example\r\n"), 403);
    assert_int_equal(ask("GET", "nothing", "Host: evil.example\r\n" LOGIN), 404);
}

/* A login does not help, because a browser or a proxy adds it to the requests of any page. */
static void test_no_other_page_acts(void **state)
{
    (void)state;
    start(ACTIONS | AUTH);
    assert_post(DELETE, LOGIN LOCAL ACTION ORIGIN, 200);
    assert_post(DELETE, LOGIN LOCAL ORIGIN, 403); /* a form */
    assert_post(DELETE, LOGIN LOCAL ACTION ORIGIN "Sec-Fetch-Site: same-site\r\n", 403);
    assert_post(DELETE, LOGIN LOCAL ACTION ORIGIN "Sec-Fetch-Site: none\r\n", 403);
    assert_post(DELETE, LOGIN LOCAL ACTION "Origin: null\r\n", 403);
    assert_post(DELETE, LOGIN LOCAL ACTION "Origin: http://localhost:909\r\n", 403);
    assert_post(DELETE, LOGIN LOCAL ACTION "Origin: http://localhost:90901\r\n", 403);

    /* After DNS rebinding, a foreign page has the same origin. HTTPS prevents that. */
    assert_post(DELETE, LOGIN ACTION "Host: ops.example\r\nOrigin: http://ops.example\r\n", 200);
    assert_post(DELETE, LOGIN ACTION "Host: evil.example\r\nOrigin: http://evil.example\r\n", 403);
    assert_post(DELETE, LOGIN ACTION "Host: any.example\r\nOrigin: https://any.example\r\n", 200);
}

static void test_a_deletion_needs_the_exact_name_twice(void **state)
{
    (void)state;
    start(ACTIONS);
    assert_post("topic_delete?name=orders&confirm=orders", OWN_PAGE, 200);
    assert_post("topic_delete?name=orders&confirm=order", OWN_PAGE, 400);
    assert_post("topic_delete?name=orders&confirm=orders2", OWN_PAGE, 400);
    assert_post("topic_delete?name=orders&confirm=Orders", OWN_PAGE, 400);
    assert_post("topic_delete?name=orders", OWN_PAGE, 400);
    assert_post("topic_delete?name=&confirm=", OWN_PAGE, 400);
}

static void test_an_argument_that_is_not_understood_is_refused(void **state)
{
    (void)state;
    start(ACTIONS);
    assert_post(CREATE "&partitions=0", OWN_PAGE, 200);
    assert_post(CREATE "&partitions=-1", OWN_PAGE, 400);
    assert_post(CREATE "&partitions=2147483647", OWN_PAGE, 200);
    assert_post(CREATE "&partitions=2147483648", OWN_PAGE, 400);
    assert_post(CREATE "&partitions=1x", OWN_PAGE, 400);
    assert_post(CREATE "&set.retention.ms=1", OWN_PAGE, 200);
    assert_post(CREATE "&set.retention.ms=1%002", OWN_PAGE, 400);
    assert_post(CREATE "&reset.retention.ms=", OWN_PAGE, 400);
}

static void test_a_reset_needs_a_complete_target(void **state)
{
    (void)state;
    start(ACTIONS);
    assert_post(RESET "&to=end", OWN_PAGE, 200);
    assert_post(RESET "&to=middle", OWN_PAGE, 400);
    assert_post(RESET "&to=offset&at=0", OWN_PAGE, 200);
    assert_post(RESET "&to=offset", OWN_PAGE, 400);
    assert_post(RESET "&to=time&at=0", OWN_PAGE, 200);
    assert_post(RESET "&to=time", OWN_PAGE, 400);
}

static void test_the_preview_of_a_reset_only_validates(void **state)
{
    (void)state;
    start(ACTIONS);
    assert_post(RESET "&to=end&preview=1", OWN_PAGE, 200);
    assert_int_equal(group_flags, STI_GROUP_VALIDATE_ONLY);
    assert_post(RESET "&to=end&preview=0", OWN_PAGE, 200);
    assert_int_equal(group_flags, 0);
}

static void test_a_reset_has_at_most_32_topics(void **state)
{
    char query[256] = "group_reset?name=billing&to=end&topics=t";
    (void)state;

    start(ACTIONS);
    for (int count = 2; count <= 33; count++) {
        memcpy(query + strlen(query), ",t", sizeof ",t");
        assert_post(query, OWN_PAGE, count <= 32 ? 200 : 400);
    }
}

/* With the header Expect, the server gives its verdict before the body is sent. */
static void test_a_body_needs_a_length_of_at_most_16_mib(void **state)
{
    (void)state;
    start(ACTIONS);
    assert_post(CREATE, OWN_PAGE "Expect: 100-continue\r\nContent-Length: 16777216\r\n", 100);
    assert_post(CREATE, OWN_PAGE "Expect: 100-continue\r\nContent-Length: 16777217\r\n", 413);
    assert_post(CREATE, OWN_PAGE "Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n", 411);
}

/* A proxy in front of the node may believe the other header. */
static void test_an_ambiguous_request_is_refused(void **state)
{
    (void)state;
    start(ACTIONS | AUTH);
    assert_post(DELETE, OWN_PAGE LOGIN "Content-Length: 0\r\n", 200);
    assert_post(DELETE, OWN_PAGE LOGIN "Content-Length: 0\r\nContent-Length: 5\r\n", 400);
    assert_post(DELETE, OWN_PAGE LOGIN "Transfer-Encoding: gzip\r\n", 400);
    assert_post(DELETE, OWN_PAGE LOGIN "Host: page.example\r\n", 400);
    assert_post(DELETE, OWN_PAGE LOGIN "authorization: Bearer other\r\n", 400);
}

static void test_an_empty_token_is_no_login(void **state)
{
    (void)state;
    start(ACTIONS | AUTH);
    assert_post(DELETE, PROXIED ACTION "Authorization: bearer  token \r\n", 200);
    assert_post(DELETE, PROXIED ACTION "Authorization: Bearer  \r\n", 403);
}

/* 404 shows that the query has reached the console. */
static void test_no_other_page_causes_a_query(void **state)
{
    (void)state;
    start(0);
    assert_int_equal(ask("GET", "nothing", LOCAL "Sec-Fetch-Site: none\r\n"), 404);
    assert_int_equal(
        ask("GET", "nothing", LOCAL "Sec-Fetch-Site: none\r\nSec-Purpose: prefetch\r\n"), 403);
    assert_int_equal(ask("GET", "nothing", LOCAL ORIGIN), 404);
    assert_int_equal(ask("GET", "nothing", LOCAL "Origin: http://page.example\r\n"), 403);
}

#define TEST(test) cmocka_unit_test_teardown(test, stop)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_actions_need_their_option),
        TEST(test_only_a_post_acts),
        TEST(test_without_logins_only_local_clients_act),
        TEST(test_remote_records_admits_remote_clients_under_known_names),
        TEST(test_with_logins_a_remote_client_must_log_in),
        TEST(test_a_foreign_host_name_needs_a_login_even_for_queries),
        TEST(test_no_other_page_acts),
        TEST(test_a_deletion_needs_the_exact_name_twice),
        TEST(test_an_argument_that_is_not_understood_is_refused),
        TEST(test_a_reset_needs_a_complete_target),
        TEST(test_the_preview_of_a_reset_only_validates),
        TEST(test_a_reset_has_at_most_32_topics),
        TEST(test_a_body_needs_a_length_of_at_most_16_mib),
        TEST(test_an_ambiguous_request_is_refused),
        TEST(test_an_empty_token_is_no_login),
        TEST(test_no_other_page_causes_a_query),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
