/* test_server.c -- the server seen from a raw socket: good requests, nonsense, slow and many
 * clients. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#include "fake_host.h"
#include "lib/httpd/connections.h"
#include "lib/httpd/host_names.h"
#include "server.h"
#include "test_host.h"

static struct prom_server *server;
static struct test_host *real; /* time and timers */

static const struct prom_conf conf = {.address = "127.0.0.1",
                                      .port = 0,
                                      .connections_max = 16,
                                      .connections_per_address_max = 8,
                                      .response_bytes_max = 100 << 20,
                                      .timeout_ms = 1500};

static int setup(void **state)
{
    (void)state;
    struct sti_err err;

    fake_reset();
    real = test_host_new("/nowhere", 2);
    const struct sti_host *host = test_host_for(real, "metrics_prom");
    fake.host.ctx = host->ctx;
    fake.host.clock_us = host->clock_us;
    fake.host.timer_arm = host->timer_arm;
    fake.host.timer_cancel = host->timer_cancel;

    if (prom_server_start(&server, &fake.host, &conf, NULL, NULL, &err) != STI_OK) {
        print_error("%s\n", err.msg);
        return 1;
    }
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    prom_server_stop(server);
    server = NULL;
    test_host_free(real);
    return 0;
}

/* Connect from 127.0.0.`from`. */
static int dial_from(uint8_t from)
{
    const struct timeval patience = {.tv_sec = 20};
    struct sockaddr_in to = {.sin_family = AF_INET,
                             .sin_port = htons(prom_server_port(server)),
                             .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

    assert_true(fd >= 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience), 0);
    struct sockaddr_in own = {.sin_family = AF_INET,
                              .sin_addr.s_addr = htonl(UINT32_C(0x7f000000) + from)};
    assert_int_equal(bind(fd, (struct sockaddr *)&own, sizeof own), 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&to, sizeof to), 0);
    return fd;
}

static int dial(void)
{
    return dial_from(1);
}

static void send_all(int fd, const char *data, size_t len)
{
    while (len > 0) {
        ssize_t n = send(fd, data, len, MSG_NOSIGNAL);
        if (n <= 0) {
            return; /* the server has had enough: its response tells */
        }
        data += n;
        len -= (size_t)n;
    }
}

/* Everything until the server closes. The caller frees. */
static char *read_all(int fd)
{
    size_t capacity = 1 << 20, len = 0;
    char *data = malloc(capacity + 1);

    assert_non_null(data);
    for (;;) {
        ssize_t n = recv(fd, data + len, capacity - len, 0);
        if (n <= 0) {
            break;
        }
        len += (size_t)n;
    }

    data[len] = '\0';
    (void)close(fd);
    return data;
}

/* Send a request and give back the whole answer. */
static char *ask(const char *request)
{
    int fd = dial();
    send_all(fd, request, strlen(request));
    return read_all(fd);
}

#define CLOSING " HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"

static unsigned count_of(const char *text, const char *what)
{
    unsigned count = 0;
    for (const char *at = strstr(text, what); at != NULL; at = strstr(at + 1, what)) {
        count++;
    }
    return count;
}

static void check_alive(void)
{
    char *response = ask("GET /live" CLOSING);
    assert_non_null(strstr(response, "HTTP/1.1 200 "));
    assert_non_null(strstr(response, "\r\n\r\nlive\n"));
    free(response);
}

static void test_pages(void **state)
{
    (void)state;
    char expected[64];

    snprintf(expected, sizeof expected, "127.0.0.1:%u", prom_server_port(server));
    assert_string_equal(fake.announced, expected);
    check_alive();

    char *response = ask("GET /metrics?x=1" CLOSING);
    assert_non_null(strstr(response, "HTTP/1.1 200 "));
    assert_non_null(strstr(response, "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"));
    assert_non_null(strstr(response, "process_resident_memory_bytes "));

    free(response);
    fake.state = STI_NODE_STARTING;
    response = ask("GET /ready" CLOSING);
    assert_non_null(strstr(response, "HTTP/1.1 503 "));
    assert_non_null(strstr(response, "Content-Type: application/json\r\n"));
    assert_non_null(strstr(response, "\"state\":\"starting\""));

    free(response);
}

static void test_head_has_no_body(void **state)
{
    (void)state;
    char *response = ask("HEAD /version" CLOSING);

    assert_non_null(strstr(response, "HTTP/1.1 200 "));
    assert_non_null(strstr(response, "Content-Length: "));
    assert_string_equal(strstr(response, "\r\n\r\n"), "\r\n\r\n");
    free(response);
}

static void test_404_and_405(void **state)
{
    (void)state;
    char *response = ask("GET /nothing" CLOSING);

    assert_non_null(strstr(response, "HTTP/1.1 404 "));
    assert_non_null(strstr(response, "Pages: /, /metrics"));
    free(response);
    response = ask("DELETE /metrics" CLOSING);
    assert_non_null(strstr(response, "HTTP/1.1 405 "));
    assert_non_null(strstr(response, "Allow: GET, HEAD\r\n"));

    free(response);
    response = ask("POST /live HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000000\r\n\r\nabc");
    assert_non_null(strstr(response, "HTTP/1.1 405 "));

    free(response);
    check_alive();
}

static void test_pipelined_requests(void **state)
{
    (void)state;
    char *response =
        ask("GET /live HTTP/1.1\r\nHost: x\r\n\r\nGET /ready HTTP/1.1\r\nHost: x\r\n\r\n"
            "GET /version" CLOSING);

    assert_int_equal(count_of(response, "HTTP/1.1 200 "), 3);
    free(response);
}

static void test_a_foreign_name_gets_only_the_probes(void **state)
{
    (void)state;
    static const char *const hosts[] = {"Host: page.example\r\n", ""};
    static const struct fake_condition conditions[] = {
        {"broker", "offline_partitions", STI_HEALTH_DEGRADED, "topic secret"}, {0}};
    static const char *const paths[][2] = {{"/metrics", " 403 "},
                                           {"/version", " 403 "},
                                           {"http://localhost/metrics", " 404 "},
                                           {"/ready", " 200 "},
                                           {"/live", " 200 "}};

    fake.conditions = conditions;
    for (size_t i = 0; i < countof(hosts); i++) {
        for (size_t k = 0; k < countof(paths); k++) {
            char request[256];
            snprintf(request, sizeof request, "GET %s HTTP/1.0\r\n%s\r\n", paths[k][0], hosts[i]);
            char *response = ask(request);
            assert_memory_equal(response + strlen("HTTP/1.1"), paths[k][1], 5);
            assert_null(strstr(response, "secret"));
            free(response);
        }
    }
}

static void test_host_names(void **state)
{
    (void)state;
    static const char *const own[] = {"localhost",   "LOCALHOST.:9090", "a.localhost",
                                      "10.0.0.1:80", "[::1]:9090",      "[fe80::1]",
                                      "Alpha:9090",  "bound.example"};
    static const char *const services[] = {"broker1:9090", "streamit.default.svc",
                                           "streamit-0.streamit.default.svc.cluster.local."};
    static const char *const foreign[] = {"page.example",
                                          "page.example.:9090",
                                          "localhost.page.example",
                                          "127.0.0.1.page.example",
                                          "alpha.page.example",
                                          "page.xlocalhost",
                                          "localhost:1@page.example",
                                          "localhost, page.example",
                                          "[::1",
                                          "[]",
                                          "[::1].page.example",
                                          "",
                                          ".",
                                          ":1",
                                          NULL};
    static const char *const option[] = {"ops.example", "*.corp.example"};
    struct httpd_names local = {.machine = "alpha", .address = "bound.example", .loopback = true};
    struct httpd_names open = {.machine = "alpha", .address = "bound.example"}, listed = open;

    listed.more = (struct sti_option_strings){.items = option, .count = 2};
    for (size_t i = 0; i < countof(own); i++) {
        assert_true(httpd_names_accept(&local, own[i], false));
        assert_true(httpd_names_accept(&listed, own[i], false));
    }

    for (size_t i = 0; i < countof(services); i++) {
        assert_true(httpd_names_accept(&open, services[i], false));
        assert_false(httpd_names_accept(&local, services[i], false));
    }

    for (size_t i = 0; i < countof(foreign); i++) {
        assert_false(httpd_names_accept(&local, foreign[i], true));
        assert_false(httpd_names_accept(&listed, foreign[i], true));
        assert_false(httpd_names_accept(&open, foreign[i], false));
        assert_true(httpd_names_accept(&open, foreign[i], true));
    }

    assert_true(httpd_names_accept(&listed, "ops.example:9090", false));
    assert_true(httpd_names_accept(&listed, "a.corp.example", false));
    assert_false(httpd_names_accept(&listed, "acorp.example", false));
}

static void test_garbage_costs_the_sender_only(void **state)
{
    (void)state;
    static const char *const nonsense[] = {
        "\r\n\r\n\r\n",
        "GET\r\n\r\n",
        "\x16\x03\x01\x02\x00\x01\xfc\x03\x03",
        "GET /live HTTP/9.9\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        "GET /live HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        "GET /live HTTP/1.1\r\nHost: x\r\n\r\n\x01\x02\x03 rubbish \r\n\r\n"};

    for (size_t i = 0; i < countof(nonsense); i++) {
        int fd = dial();
        send_all(fd, nonsense[i], strlen(nonsense[i]));
        (void)shutdown(fd, SHUT_WR);
        free(read_all(fd));
        check_alive();
    }
}

static void test_endless_header_is_refused(void **state)
{
    (void)state;
    size_t len = 256 * 1024;
    char *request = malloc(len);

    assert_non_null(request);
    memset(request, 'a', len);
    memcpy(request, "GET /live HTTP/1.1\r\nX: ", 23);
    int fd = dial();
    send_all(fd, request, len);
    (void)shutdown(fd, SHUT_WR);

    char *response = read_all(fd);
    assert_null(strstr(response, "HTTP/1.1 200 "));
    free(response);
    free(request);
    check_alive();
}

static bool is_closed(int fd)
{
    char byte;
    return recv(fd, &byte, 1, MSG_DONTWAIT) == 0 || (errno != EAGAIN && errno != EWOULDBLOCK);
}

/* Whoever comes last is served, from the same address and from others, and who has kept a place for
 * longest has to go. */
static void test_slow_clients_make_room(void **state)
{
    (void)state;

    enum { EACH = 8 }; /* connections_per_address_max; two addresses reach connections_max */
    int slow[2 * EACH];

    for (int i = 0; i < 2 * EACH; i++) {
        slow[i] = dial_from(i < EACH ? 1 : 2);
        send_all(slow[i], "GET /li", 7);
    }

    check_alive(); /* of the same address */
    int other = dial_from(3);
    send_all(other, "GET /live" CLOSING, strlen("GET /live" CLOSING));
    char *response = read_all(other);
    assert_non_null(strstr(response, "HTTP/1.1 200 "));

    free(response);
    assert_true(is_closed(slow[0]));
    assert_false(is_closed(slow[2 * EACH - 1]));

    for (int i = 0; i < 2 * EACH; i++) {
        (void)close(slow[i]);
    }
    check_alive();
}

/* ---- clients that cost much ---------------------------------------------------------------- */

static sem_t page_begun, page_may_end;
static _Atomic unsigned page_count, page_lines;

static void held_metrics_visit(void *ctx, const struct sti_metrics_visitor *visitor, void *arg)
{
    static char labels[4096] = "";
    (void)ctx;

    (void)sem_post(&page_begun);
    while (sem_wait(&page_may_end) != 0) {
    }

    visitor->value(arg, STI_METRIC_GAUGE, "page", NULL, "", ++page_count);
    memset(labels, 'x', sizeof labels - 1);

    for (unsigned i = 0; i < page_lines; i++) {
        visitor->value(arg, STI_METRIC_GAUGE, "filler", labels, "", 0);
    }
}

/* A server without timeouts, whose pages of metrics end when the test says so. */
static int setup_held(void **state)
{
    static struct prom_conf patient;

    patient = conf;
    patient.timeout_ms = 600000;
    page_count = 0;
    page_lines = 0;
    (void)sem_init(&page_begun, 0, 0);
    (void)sem_init(&page_may_end, 0, 0);

    int rc = setup(state);
    prom_server_stop(server);
    fake.host.metrics_visit = held_metrics_visit;
    return rc != 0 || prom_server_start(&server, &fake.host, &patient, NULL, NULL, NULL) != STI_OK;
}

static int scrape_from(uint8_t from)
{
    int fd = dial_from(from);
    send_all(fd, "GET /metrics" CLOSING, strlen("GET /metrics" CLOSING));
    return fd;
}

static void check_response(int fd, const char *text)
{
    char *response = read_all(fd);
    assert_non_null(strstr(response, text));
    free(response);
}

/* Like scrape_from, but return only when the request waits. It is sent together with a probe, whose
 * response shows that the server has read both. */
static int scrape_and_queue(uint8_t from)
{
    static const char both[] = "GET /live HTTP/1.1\r\nHost: x\r\n\r\nGET /metrics" CLOSING;
    char byte;
    int fd = dial_from(from);

    send_all(fd, both, sizeof both - 1);
    assert_int_equal(recv(fd, &byte, 1, MSG_PEEK), 1);
    check_alive();
    return fd;
}

/* Close the sending side, and wait until the server's socket has acknowledged that. */
static void hang_up(int fd)
{
    struct tcp_info info;
    socklen_t len = sizeof info;

    assert_int_equal(shutdown(fd, SHUT_WR), 0);
    while (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &len) == 0 &&
           info.tcpi_state == TCP_FIN_WAIT1) {
        (void)usleep(1000);
    }
}

static void test_scrapers_share_a_page_and_probes_do_not_wait(void **state)
{
    (void)state;
    int first = scrape_from(2), later[6];

    assert_int_equal(sem_wait(&page_begun), 0);
    for (size_t i = 0; i < 6; i++) {
        later[i] = scrape_and_queue(3);
    }

    (void)sem_post(&page_may_end);
    (void)sem_post(&page_may_end);
    check_response(first, "\npage 1\n");

    for (size_t i = 0; i < 6; i++) {
        check_response(later[i], "\npage 2\n"); /* it was begun after the request */
    }
}

static void test_no_page_for_a_client_that_has_gone(void **state)
{
    (void)state;
    int first = scrape_from(2);

    assert_int_equal(sem_wait(&page_begun), 0);
    int gone = scrape_and_queue(3);
    hang_up(gone);
    (void)sem_post(&page_may_end);
    (void)sem_post(&page_may_end);
    check_response(first, "\npage 1\n");

    free(read_all(gone));
    assert_int_equal(page_count, 1);
}

/* TCP_NOTSENT_LOWAT of the server's end of a connection. */
static int unsent_limit_of(int client)
{
    struct sockaddr_in own = {0}, peer = {0};
    socklen_t len = sizeof own;
    int limit = 0;

    assert_int_equal(getsockname(client, (struct sockaddr *)&own, &len), 0);
    for (int fd = 0; fd < 1024; fd++) {
        len = sizeof peer;
        if (getpeername(fd, (struct sockaddr *)&peer, &len) == 0 &&
            memcmp(&peer, &own, sizeof own) == 0) {
            len = sizeof limit;
            assert_int_equal(getsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &limit, &len), 0);
        }
    }
    return limit;
}

static void test_unread_answers_cost_only_their_client(void **state)
{
    (void)state;
    char byte;

    page_lines = 8192; /* 32 MiB, which do not fit into the buffers of a socket */
    for (int i = 0; i < 3; i++) {
        (void)sem_post(&page_may_end);
    }

    int lazy = scrape_from(2);
    assert_int_equal(recv(lazy, &byte, 1, MSG_PEEK), 1);
    page_lines = 0;
    assert_in_range(unsent_limit_of(lazy), 1, 64 << 10);
    check_response(
        scrape_from(2),
        "127.0.0.2 would exceed its share of bytes of unread HTTP "
        "responses (node.client_share_percent of metrics_prom.response_bytes_max = 1048576)");
    check_response(scrape_from(3), "\npage 3\n");

    (void)close(lazy);
}

static void test_the_address_with_the_most_connections_makes_room(void **state)
{
    (void)state;
    int oldest = dial_from(2), many[15];

    for (int i = 0; i < 15; i++) {
        many[i] = dial_from(i < 8 ? 3 : 4);
    }

    check_alive();
    send_all(oldest, "GET /live" CLOSING, strlen("GET /live" CLOSING));
    check_response(oldest, "HTTP/1.1 200 ");

    for (int i = 0; i < 15; i++) {
        (void)close(many[i]);
    }
}

static void test_many_addresses_do_not_single_out_one_with_two_connections(void **state)
{
    (void)state;
    int flood[14], two[2];

    for (uint8_t i = 0; i < 14; i++) {
        flood[i] = dial_from(10 + i);
    }

    two[0] = dial_from(2);
    two[1] = dial_from(2);
    int last = dial_from(100);
    free(read_all(flood[0]));

    for (int i = 0; i < 2; i++) {
        send_all(two[i], "GET /live" CLOSING, strlen("GET /live" CLOSING));
        check_response(two[i], "HTTP/1.1 200 ");
    }

    for (int i = 1; i < 14; i++) {
        (void)close(flood[i]);
    }
    (void)close(last);
}

/* Silent or not: a request that is not complete in time is cut. */
static void test_a_request_takes_no_longer(void **state)
{
    (void)state;

    for (int drips = 0; drips <= 1; drips++) {
        int fd = dial(), rounds = 0;
        send_all(fd, "GET /live HTTP/1.1\r\nX: ", 23);

        for (; rounds < 400 && !is_closed(fd); rounds++) {
            if (drips == 1) {
                send_all(fd, "x", 1);
            }
            (void)usleep(20000);
        }

        assert_in_range(rounds, 10, 399);
        (void)close(fd);
    }

    /* Each request has that time, however many came before it on the connection. */
    int fd = dial();

    for (int i = 0; i < 4; i++) {
        char response[512];
        send_all(fd, "GET /live HTTP/1.1\r\nHost: x\r\n", 29);
        (void)usleep(400000);
        send_all(fd, "\r\n", 2);
        assert_true(recv(fd, response, sizeof response, 0) > 0);
        assert_memory_equal(response, "HTTP/1.1 200 ", 13);
    }

    (void)close(fd);
}

static void test_port_in_use_names_the_address(void **state)
{
    (void)state;
    struct prom_server *second;
    struct prom_conf taken = conf;
    struct sti_err err;
    char expected[128];

    taken.port = prom_server_port(server);
    assert_int_equal(prom_server_start(&second, &fake.host, &taken, NULL, NULL, &err),
                     STI_E_IN_USE);
    assert_null(second);

    snprintf(expected, sizeof expected,
             "cannot listen on 127.0.0.1:%u: another process uses the port, perhaps another node",
             prom_server_port(server));
    assert_string_equal(err.msg, expected);

    taken.address = "256.1.1.1.";
    assert_int_equal(prom_server_start(&second, &fake.host, &taken, NULL, NULL, &err),
                     STI_E_INVALID_ARGUMENT);
    assert_non_null(strstr(err.msg, "cannot listen on 256.1.1.1.:"));
}

static void test_an_ipv4_client_has_its_name_on_an_ipv6_socket(void **state)
{
    (void)state;
    struct sockaddr_in6 from = {.sin6_family = AF_INET6, .sin6_port = htons(7)};
    char peer[HTTPD_PEER_SIZE];

    assert_int_equal(inet_pton(AF_INET6, "::ffff:10.1.2.3", &from.sin6_addr), 1);
    httpd_peer_format((struct sockaddr *)&from, peer);
    assert_string_equal(peer, "10.1.2.3:7");

    assert_int_equal(inet_pton(AF_INET6, "fd00::5", &from.sin6_addr), 1);
    httpd_peer_format((struct sockaddr *)&from, peer);
    assert_string_equal(peer, "[fd00::5]:7");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_pages, setup, teardown),
        cmocka_unit_test_setup_teardown(test_head_has_no_body, setup, teardown),
        cmocka_unit_test_setup_teardown(test_404_and_405, setup, teardown),
        cmocka_unit_test_setup_teardown(test_pipelined_requests, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_foreign_name_gets_only_the_probes, setup, teardown),
        cmocka_unit_test(test_host_names),
        cmocka_unit_test(test_an_ipv4_client_has_its_name_on_an_ipv6_socket),
        cmocka_unit_test_setup_teardown(test_garbage_costs_the_sender_only, setup, teardown),
        cmocka_unit_test_setup_teardown(test_endless_header_is_refused, setup, teardown),
        cmocka_unit_test_setup_teardown(test_slow_clients_make_room, setup, teardown),
        cmocka_unit_test_setup_teardown(test_scrapers_share_a_page_and_probes_do_not_wait,
                                        setup_held, teardown),
        cmocka_unit_test_setup_teardown(test_no_page_for_a_client_that_has_gone, setup_held,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_unread_answers_cost_only_their_client, setup_held,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_the_address_with_the_most_connections_makes_room,
                                        setup_held, teardown),
        cmocka_unit_test_setup_teardown(
            test_many_addresses_do_not_single_out_one_with_two_connections, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_request_takes_no_longer, setup, teardown),
        cmocka_unit_test_setup_teardown(test_port_in_use_names_the_address, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
