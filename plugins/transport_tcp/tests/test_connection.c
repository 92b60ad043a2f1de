/* test_connection.c -- connections with a scripted gateway and clock. The test runs the loop. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "../tcp.h"
#include "lib/net/net_internal.h"
#include "test_host.h"

enum { CLIENTS_MAX = 8, STALL_MS = 30000, IDLE_MS = 600000, MEGABYTE = 1 << 20 };

/* Both ends of a connection: the socket of the peer, and its client of the gateway. */
struct sti_gateway_client {
    int fd;
    struct tcp_conn *conn;
    const struct sti_gateway_callbacks *callbacks;
    bool is_open, is_paused, is_full;
    int read_status;   /* of charge_read */
    char records[256]; /* what the gateway has accepted */
};

static const struct tcp_conf conf = {
    .max_message_bytes = MEGABYTE, .connection_idle_ms = IDLE_MS, .stall_timeout_ms = STALL_MS};
static const struct sti_err no_error;
static const uint8_t zeros[MEGABYTE];
static struct sti_gateway_client clients[CLIENTS_MAX];
static size_t client_count, closed_count, result_count;
static struct tcp_listener listener;
static struct test_host *th;
static struct sti_host host;
static uint64_t clock_us;

/* ---- the gateway */

static int gateway_open(void *self, const struct sti_gateway_login *login,
                        const struct sti_gateway_callbacks *callbacks, void *user,
                        struct sti_gateway_client **out, struct sti_err *err)
{
    (void)self, (void)user, (void)err;
    assert_null(login->certificate);
    assert_int_equal(login->flags, 0);

    *out = &clients[client_count - 1];
    (*out)->callbacks = callbacks;
    (*out)->is_open = true;
    return STI_OK;
}

static void gateway_close(struct sti_gateway_client *client)
{
    if (client != NULL) {
        assert_true(client->is_open);
        client->is_open = false;
    }
}

static void gateway_poll(struct sti_gateway_client *client)
{
    assert_true(client->is_open);
}

static int gateway_publish(struct sti_gateway_client *client,
                           const struct sti_gateway_message *message, uint64_t tag,
                           struct sti_err *err)
{
    size_t len = strlen(client->records);
    (void)err;

    if (client->is_full) {
        client->is_full = false; /* a later record must not overtake this one */
        return STI_E_WOULD_BLOCK;
    }

    assert_null(message->key);
    (void)snprintf(client->records + len, sizeof client->records - len, "%d:%s,%.1s,%.1s=%.1s ",
                   (int)tag, message->topic, (const char *)message->value, message->headers->name,
                   (const char *)message->headers->value);
    return STI_OK;
}

static int gateway_subscribe(struct sti_gateway_client *client,
                             const struct sti_gateway_subscription *subscription, uint64_t tag,
                             struct sti_err *err)
{
    (void)client, (void)subscription, (void)tag, (void)err;
    return STI_OK;
}

static void gateway_pause(struct sti_gateway_client *client)
{
    client->is_paused = true;
}

static void gateway_resume(struct sti_gateway_client *client)
{
    client->is_paused = false;
}

static int gateway_charge_read(struct sti_gateway_client *client, const char *topic, uint64_t bytes,
                               uint32_t *wait_ms)
{
    (void)topic, (void)bytes;
    *wait_ms = 700;
    return client->read_status;
}

static const struct sti_gateway gateway = {.open = gateway_open,
                                           .close = gateway_close,
                                           .poll = gateway_poll,
                                           .publish = gateway_publish,
                                           .subscribe = gateway_subscribe,
                                           .pause = gateway_pause,
                                           .resume = gateway_resume,
                                           .charge_read = gateway_charge_read};

/* ---- the protocol: a message ends with ';', and its first letter is the command */

static void publish_twice(const struct sti_connection *conn, char letter)
{
    static char text[2];
    const struct sti_record_header header = {text, text, 1, 1};
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = text,
                                                .value = text,
                                                .value_len = 1,
                                                .headers = &header,
                                                .header_count = 1};

    text[0] = letter;
    conn->publish(conn, &message, 1);
    conn->publish(conn, &message, 2);
    text[0] = '?';
}

/* What the callbacks of version 1.1 do. */
static bool has_last_records;
static int cached_count; /* of megabytes that are still to be sent */

static void on_woken(const struct sti_connection *conn)
{
    conn->send(conn, "woken ", 6);
    conn->hold(conn, 0);

    while (cached_count > 0 && conn->admit(conn, "t", sizeof zeros) == STI_OK) {
        conn->send(conn, zeros, sizeof zeros);
        cached_count--;
    }
}

static void on_ending(const struct sti_connection *conn)
{
    if (has_last_records) {
        publish_twice(conn, 'w');
    }
}

static size_t on_receive(const struct sti_connection *conn, const uint8_t *data, size_t len)
{
    static const struct sti_gateway_login forged = {
        .struct_size = sizeof forged, .flags = STI_GATEWAY_ENCRYPTED, .certificate = "admin"};
    const uint8_t *end = memchr(data, ';', len);
    if (end == NULL) {
        return 0;
    }

    switch (data[0]) {
    case 'L':
        conn->login(conn, &forged);
        break;
    case 'P':
        publish_twice(conn, (char)data[1]);
        break;
    case 'R': /* a request with credentials */
        if (conn->principal == NULL) {
            conn->login(conn, NULL);
            return 0;
        }
        conn->send(conn, "response ", 9);
        break;
    case 'S':
        (void)conn->subscribe(conn, NULL, 7, NULL);
        break;
    case 'I':
        conn->set_idle_ms(conn, 5000);
        break;
    case 'A':
        conn->set_timer(conn, data[1] == '0' ? 0 : 1000);
        break;
    case 'H': /* it waits for a wake */
        if (*(const bool *)conn->state) {
            conn->send(conn, "again ", 6);
            break;
        }
        *(bool *)conn->state = true;
        conn->hold(conn, STI_HOLD_INPUT | STI_HOLD_RECORDS);
        return 0;
    case 'Q':
        conn->close(conn, NULL);
        break;
    case 'B':
        conn->send(conn, zeros, sizeof zeros);
        break;
    case 'T':
        for (int i = 0; i < end - data; i++) {
            net_watchdog_tick(&listener.watchdog);
        }
        break;
    case 'X':
        return len + 1;
    default:
        conn->send(conn, "pong ", 5);
    }
    return (size_t)(end - data) + 1;
}

static void on_closing(const struct sti_connection *conn, int status, const struct sti_err *err)
{
    (void)err;
    conn->send(conn, sti_status_name(status), strlen(sti_status_name(status)));
}

static void on_closed(const struct sti_connection *conn)
{
    closed_count++;
    conn->send(conn, "late", 4);
    conn->login(conn, NULL);
    publish_twice(conn, 'z');
}

static void on_published(const struct sti_connection *conn, uint64_t tag, int status,
                         int32_t partition, int64_t offset, const struct sti_err *err)
{
    (void)tag, (void)partition, (void)offset, (void)err;

    result_count++;
    if (status != STI_OK) {
        conn->close(conn, "a record has failed");
        return;
    }
    conn->send(conn, "ack ", 4);
}

static void on_record(const struct sti_connection *conn, uint64_t tag, const char *topic,
                      int32_t partition, const struct sti_record *record)
{
    (void)tag, (void)topic, (void)partition;
    conn->send(conn, record->value, record->value_len);
}

static struct sti_protocol protocol = {.iface = STI_PROTOCOL_IFACE,
                                       .receive = on_receive,
                                       .closing = on_closing,
                                       .closed = on_closed,
                                       .published = on_published,
                                       .record = on_record,
                                       .woken = on_woken,
                                       .ending = on_ending};

/* ---- the test's side */

static uint64_t read_clock(void *ctx, int clock_id)
{
    (void)ctx, (void)clock_id;
    return clock_us;
}

static void run(void)
{
    for (int i = 0; i < 5; i++) {
        net_signal(listener.net, NULL, SIGNAL_BUDGET); /* so that the pass does not wait */
        net_loop_pass(listener.net->loops);
    }
}

static void advance(uint64_t ms)
{
    clock_us += ms * 1000;
    run();
}

/* Follow a callback of the gateway with the end of a poll. */
static void settle(struct sti_gateway_client *client)
{
    tcp_conn_update(client->conn);
    run();
}

static void say(struct sti_gateway_client *client, const char *text)
{
    assert_int_equal(send(client->fd, text, strlen(text), MSG_NOSIGNAL), strlen(text));
    run();
}

static void say_zeros(struct sti_gateway_client *client, size_t len)
{
    while (len > 0) {
        ssize_t sent = send(client->fd, zeros, len, MSG_NOSIGNAL);
        assert_true(sent > 0);
        len -= (size_t)sent;
        run();
    }
}

/* Read all output. @return its text without zero bytes, and a '.' if the connection has closed */
static const char *hear(struct sti_gateway_client *client)
{
    static char text[256], bytes[1 << 16];
    size_t len = 0;
    ssize_t got;

    while ((got = read(client->fd, bytes, sizeof bytes)) > 0) {
        for (ssize_t i = 0; i < got && len < sizeof text - 2; i++) {
            text[len] = bytes[i];
            len += bytes[i] != '\0';
        }
        run();
    }

    (void)snprintf(text + len, 2, "%s", client->conn->base.closed ? "." : "");
    return text;
}

static struct sti_gateway_client *connected(void)
{
    const int queue_bytes = 64 << 10;
    int fds[2];

    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds), 0);
    assert_int_equal(setsockopt(fds[0], SOL_SOCKET, SO_SNDBUF, &queue_bytes, sizeof queue_bytes),
                     0);
    struct net_conn *base = net_conn_new(listener.net, fds[0]);
    clients[client_count++] = (struct sti_gateway_client){
        .fd = fds[1], .conn = STI_CONTAINER_OF(base, struct tcp_conn, base)};

    net_conn_ref(base);
    net_accept_admit(&base->task);
    run();
    return &clients[client_count - 1];
}

static struct sti_gateway_client *logged_in(const char *principal)
{
    struct sti_gateway_client *client = connected();

    say(client, "L;ping;");
    assert_string_equal(hear(client), "");
    client->callbacks->opened(client->conn, principal);
    settle(client);
    assert_string_equal(hear(client), "pong ");
    return client;
}

static struct sti_gateway_client *subscribed(const char *principal)
{
    struct sti_gateway_client *client = logged_in(principal);

    say(client, "S;ping;");
    assert_string_equal(hear(client), "");
    client->callbacks->subscribed(client->conn, 7);
    settle(client);
    assert_string_equal(hear(client), "pong ");
    return client;
}

static void deliver(struct sti_gateway_client *client)
{
    client->callbacks->record(client->conn, 7, "t", 0,
                              &(struct sti_record){.value = zeros, .value_len = sizeof zeros});
    assert_true(client->is_paused);
    settle(client);
}

static void acknowledge(struct sti_gateway_client *client)
{
    client->callbacks->published(client->conn, 1, STI_OK, 0, 0, &no_error);
    settle(client);
}

static int setup(void **state)
{
    const struct net_conf net = {.loops = 1, .stall_ms = STALL_MS, .authenticates = true};
    (void)state;

    th = test_host_new("/tmp", 1);
    host = *test_host_for(th, "tcp");
    host.clock_us = read_clock;
    clock_us = 1000000;
    client_count = closed_count = result_count = 0;
    has_last_records = false;
    cached_count = 0;
    protocol.iface.struct_size = sizeof protocol;

    listener = (struct tcp_listener){.host = &host,
                                     .conf = &conf,
                                     .gateway.vtable = &gateway.iface,
                                     .protocol = {.vtable = &protocol.iface, .name = "mine"},
                                     .callbacks = tcp_callbacks,
                                     .lingering_mu = PTHREAD_MUTEX_INITIALIZER,
                                     .lingering_max = 2};
    listener.callbacks.conn_size += sizeof(bool);
    net_watchdog_init(&listener.watchdog, &host);
    net_watchdog_start(&listener.watchdog, "mine", STI_PROTOCOL_ID);
    net_watchdog_stop(&listener.watchdog);             /* the tests take the place of its timer */
    net_memory_init(&listener.memory, &host, 8 << 20); /* a client gets half */
    assert_int_equal(net_new(&host, &net, &listener.callbacks, &listener, &listener.net, NULL),
                     STI_OK);
    net_current_loop = listener.net->loops;
    run(); /* the loop reads the clock */
    return 0;
}

static int teardown(void **state)
{
    (void)state;

    atomic_store(&listener.net->loops->stop_requested, STOP_ABORT);
    run();
    tcp_lingering_close(&listener);
    assert_int_equal(closed_count, client_count);
    assert_int_equal(atomic_load(&listener.net->held_bytes), 0);

    for (size_t i = 0; i < client_count; i++) {
        assert_false(clients[i].is_open);
        (void)close(clients[i].fd);
        net_conn_unref(&clients[i].conn->base);
    }

    net_current_loop = NULL;
    net_free(listener.net);
    net_memory_fini(&listener.memory);
    net_watchdog_fini(&listener.watchdog);
    test_host_free(th);
    return 0;
}

/* ---- tests */

static void test_refused_records_wait_in_order(void **state)
{
    struct sti_gateway_client *client = logged_in("User:a");
    (void)state;

    client->is_full = true;
    say(client, "Pa;ping;Pb;");
    advance(IDLE_MS); /* the node causes this silence */
    assert_string_equal(client->records, "");
    assert_string_equal(hear(client), "");

    client->callbacks->writable(client->conn);
    settle(client);
    assert_string_equal(client->records, "1:a,a,a=a 2:a,a,a=a 1:b,b,b=b 2:b,b,b=b ");
    assert_string_equal(hear(client), "pong ");

    /* A revoked login drops the backlog, and a poll that is already queued. */
    client->is_full = true;
    say(client, "Pc;");
    client->callbacks->wake(client->conn);
    client->callbacks->ended(client->conn, STI_E_UNAUTHENTICATED, &no_error);
    settle(client);
    assert_string_equal(hear(client), "UNAUTHENTICATED.");
}

static void test_unused_input_is_offered_again_after_the_login(void **state)
{
    struct sti_gateway_client *client = connected();
    (void)state;

    say(client, "R;");
    assert_string_equal(hear(client), "");
    client->callbacks->opened(client->conn, "User:a");
    settle(client);
    assert_string_equal(hear(client), "response ");
}

static void test_every_orderly_end_waits_for_results(void **state)
{
    struct sti_gateway_client *quits = logged_in("User:a");
    struct sti_gateway_client *half_closes = logged_in("User:a");
    struct sti_gateway_client *drained = logged_in("User:a");
    (void)state;

    say(quits, "Pa;Q;ping;");
    say(half_closes, "Pa;");
    assert_int_equal(shutdown(half_closes->fd, SHUT_WR), 0);
    say(drained, "Pa;");
    atomic_store(&listener.draining, true);
    net_conn_drain(&drained->conn->base);
    say(drained, "ping;");

    for (struct sti_gateway_client *client = quits; client <= drained; client++) {
        acknowledge(client);
        assert_string_equal(hear(client), "ack ");
        acknowledge(client);
        assert_string_equal(hear(client), client == drained ? "ack UNAVAILABLE." : "ack .");
    }
}

static void test_an_error_after_a_normal_end_is_logged_once(void **state)
{
    struct sti_gateway_client *client = logged_in("User:a");
    (void)state;

    say(client, "Pa;Q;");
    for (uint64_t tag = 1; tag <= 2; tag++) {
        client->callbacks->published(client->conn, tag, STI_E_UNKNOWN_TOPIC, 0, -1, &no_error);
        assert_int_equal(test_host_logged(th, "connection_closed"), 1);
    }
}

static void test_unread_responses_pause_input_but_records_do_not(void **state)
{
    struct sti_gateway_client *asks = logged_in("User:a");
    struct sti_gateway_client *behind = subscribed("User:b");
    (void)state;

    say(asks, "B;B;Pa;");
    assert_string_equal(asks->records, "");
    (void)hear(asks);
    assert_string_not_equal(asks->records, "");

    deliver(behind);
    deliver(behind);
    say(behind, "Pa;");
    assert_string_not_equal(behind->records, "");
    assert_true(behind->is_paused);
    (void)hear(behind);
    assert_false(behind->is_paused);
}

static void test_subscribers_share_the_memory_of_their_user(void **state)
{
    (void)state;

    for (int i = 0; i < 4; i++) {
        deliver(subscribed("User:a"));
    }
    struct sti_gateway_client *waits = subscribed("User:a");
    assert_true(waits->is_paused);
    assert_false(subscribed("User:b")->is_paused);

    advance(STALL_MS); /* this closes the first four */
    advance(100);
    assert_int_equal(closed_count, 4);
    assert_false(waits->is_paused);
}

/* Let a subscriber fall behind by more than the memory of the listener. */
static void flood(struct sti_gateway_client *client)
{
    for (int i = 0; i < 9; i++) {
        deliver(client);
    }
}

static void test_a_slow_subscriber_does_not_stop_others(void **state)
{
    struct sti_gateway_client *slow = subscribed("User:a"), *slower = subscribed("User:a");
    struct sti_gateway_client *same_user = subscribed("User:a"), *other = subscribed("User:b");
    (void)state;

    flood(slow);
    settle(same_user);
    settle(other);
    assert_false(same_user->is_paused);
    assert_false(other->is_paused);

    /* A second one counts in full, and stops only its own user. */
    flood(slower);
    settle(same_user);
    settle(other);
    assert_true(same_user->is_paused);
    assert_false(other->is_paused);

    /* The exception passes on when its output has been sent. */
    (void)hear(slow);
    (void)hear(slower);
    flood(slower);
    settle(same_user);
    assert_false(same_user->is_paused);
}

static void test_large_messages_take_turns(void **state)
{
    (void)state;

    for (int i = 0; i < 3; i++) {
        say_zeros(logged_in("User:a"), TCP_SMALL_INPUT_BYTES + 1);
    }
    say(&clients[2], ";");
    assert_string_equal(hear(&clients[2]), "");

    say(&clients[0], ";the start of the next one");
    assert_string_equal(hear(&clients[0]), "pong ");
    assert_string_equal(hear(&clients[2]), "pong ");
    assert_null(clients[2].conn->input);
}

static void test_limits_of_a_message(void **state)
{
    struct sti_gateway_client *user = logged_in("User:a");
    struct sti_gateway_client *stranger = connected();
    (void)state;

    for (struct sti_gateway_client *client = user; client <= stranger; client++) {
        size_t limit = client == user ? MEGABYTE : TCP_SMALL_INPUT_BYTES;
        say_zeros(client, limit - 1);
        say(client, ";");
        say_zeros(client, limit);
        assert_string_equal(hear(client), "pong MESSAGE_TOO_LARGE.");
    }
}

static void test_timeouts(void **state)
{
    struct sti_gateway_client *stranger = connected();
    struct sti_gateway_client *partial = logged_in("User:a");
    struct sti_gateway_client *leaderless = logged_in("User:a");
    struct sti_gateway_client *idle = logged_in("User:a");
    struct sti_gateway_client *listens = subscribed("User:a");
    (void)state;

    say(partial, "pi");
    say(leaderless, "S;");
    advance(STALL_MS - 100);
    say(stranger, "ping;");
    assert_int_equal(closed_count, 0);
    advance(100);
    assert_string_equal(hear(stranger), "pong TIMED_OUT.");
    assert_string_equal(hear(partial), "TIMED_OUT.");
    assert_string_equal(hear(leaderless), "TIMED_OUT.");
    assert_string_equal(hear(idle), "");

    advance(IDLE_MS);
    assert_string_equal(hear(idle), "TIMED_OUT.");
    say(listens, "I;");
    advance(4900);
    say(listens, "ping;");
    advance(4900);
    assert_string_equal(hear(listens), "pong ");
    advance(100);
    assert_string_equal(hear(listens), "TIMED_OUT.");
}

static void test_a_bug_of_the_protocol_closes_its_connection(void **state)
{
    (void)state;

    say(connected(), "Pa;");
    say(connected(), "S;");
    say(connected(), "X;");
    say(logged_in("User:a"), "L;");
    for (size_t i = 0; i < client_count; i++) {
        assert_string_equal(hear(&clients[i]), "INTERNAL.");
    }
}

static void test_the_timer_fires_once_and_can_be_moved(void **state)
{
    struct sti_gateway_client *client = logged_in("User:a");
    (void)state;

    say(client, "A;");
    advance(900);
    say(client, "A;");
    advance(900);
    assert_string_equal(hear(client), "");
    advance(100);
    assert_string_equal(hear(client), "woken ");

    advance(5000);
    say(client, "A;A0;");
    advance(5000);
    assert_string_equal(hear(client), "");
}

static void test_a_hold_lasts_until_the_protocol_ends_it(void **state)
{
    struct sti_gateway_client *client = subscribed("User:a");
    (void)state;

    say(client, "I;H;");
    assert_int_equal(shutdown(client->fd, SHUT_WR), 0);
    advance(IDLE_MS);
    assert_string_equal(hear(client), "");
    assert_true(client->is_paused);

    client->conn->api.wake(&client->conn->api);
    client->conn->api.wake(&client->conn->api);
    run();
    assert_string_equal(hear(client), "woken again .");
}

static void test_admit_waits_for_the_output_and_the_quota(void **state)
{
    struct sti_gateway_client *client = logged_in("User:a");
    const struct sti_connection *conn = &client->conn->api;
    (void)state;

    cached_count = 3;
    conn->wake(conn);
    say(client, "Pa;");
    assert_int_equal(cached_count, 2);
    assert_string_not_equal(client->records, ""); /* the input does not wait */

    client->read_status = STI_E_THROTTLED;
    (void)hear(client);
    client->read_status = STI_OK;
    advance(600);
    assert_int_equal(cached_count, 2);
    advance(100);
    (void)hear(client);
    assert_int_equal(cached_count, 0);

    client->read_status = STI_E_PERMISSION_DENIED;
    assert_int_equal(conn->admit(conn, "t", 1), STI_E_PERMISSION_DENIED);
}

static void test_last_records_follow_each_end_but_a_stop_or_a_revoked_login(void **state)
{
    struct sti_gateway_client *quits = logged_in("User:a"), *silent = logged_in("User:a");
    struct sti_gateway_client *revoked = logged_in("User:a"), *drained = logged_in("User:a");
    (void)state;

    has_last_records = true;
    say(quits, "Q;");
    say(silent, "I;");
    advance(5000);
    revoked->callbacks->ended(revoked->conn, STI_E_UNAUTHENTICATED, &no_error);
    settle(revoked);
    atomic_store(&listener.draining, true);
    net_conn_drain(&drained->conn->base);
    run();

    assert_string_equal(quits->records, "1:w,w,w=w 2:w,w,w=w ");
    assert_string_equal(silent->records, "1:w,w,w=w 2:w,w,w=w ");
    assert_string_equal(revoked->records, "");
    assert_string_equal(drained->records, "");

    acknowledge(silent);
    acknowledge(silent);
    assert_string_equal(hear(silent), "ack ack TIMED_OUT.");
}

static void test_a_broken_connection_gets_its_results(void **state)
{
    (void)state;

    has_last_records = true;
    for (int i = 0; i < 3; i++) {
        net_conn_reset(&logged_in("User:a")->conn->base);
        run();
        assert_string_equal(clients[i].records, "1:w,w,w=w 2:w,w,w=w ");
    }

    /* The third was beyond the limit. The second stays until the listener stops. */
    assert_int_equal(closed_count, 1);
    acknowledge(&clients[0]);
    assert_int_equal(closed_count, 1);
    acknowledge(&clients[0]);
    assert_int_equal(closed_count, 2);
    assert_int_equal(result_count, 2);
}

static void test_a_protocol_of_version_1_0_has_no_later_callbacks(void **state)
{
    struct sti_gateway_client *client = logged_in("User:a");
    (void)state;

    protocol.iface.struct_size = offsetof(struct sti_protocol, woken);
    has_last_records = true;
    say(client, "Pa;");
    net_conn_reset(&client->conn->base);
    run();
    assert_string_equal(client->records, "1:a,a,a=a 2:a,a,a=a ");
    assert_int_equal(closed_count, 1);
}

/* Each letter of a message that begins with T takes a second. */
static void test_a_callback_that_hangs_is_reported(void **state)
{
    struct sti_gateway_client *client = connected();
    (void)state;

    say(client, "T123456789;T123456789;");
    assert_int_equal(test_host_logged(th, "plugin_stalled"), 0);
    say(client, "T123456789012;");
    assert_int_equal(test_host_logged(th, "plugin_stalled"), 1);

    for (int i = 0; i < 20; i++) {
        net_watchdog_tick(&listener.watchdog);
        assert_false(listener.watchdog.is_stalled);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_refused_records_wait_in_order),
        TEST(test_unused_input_is_offered_again_after_the_login),
        TEST(test_every_orderly_end_waits_for_results),
        TEST(test_an_error_after_a_normal_end_is_logged_once),
        TEST(test_unread_responses_pause_input_but_records_do_not),
        TEST(test_subscribers_share_the_memory_of_their_user),
        TEST(test_a_slow_subscriber_does_not_stop_others),
        TEST(test_large_messages_take_turns),
        TEST(test_limits_of_a_message),
        TEST(test_timeouts),
        TEST(test_a_bug_of_the_protocol_closes_its_connection),
        TEST(test_the_timer_fires_once_and_can_be_moved),
        TEST(test_a_hold_lasts_until_the_protocol_ends_it),
        TEST(test_admit_waits_for_the_output_and_the_quota),
        TEST(test_last_records_follow_each_end_but_a_stop_or_a_revoked_login),
        TEST(test_a_broken_connection_gets_its_results),
        TEST(test_a_protocol_of_version_1_0_has_no_later_callbacks),
        TEST(test_a_callback_that_hangs_is_reported),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
