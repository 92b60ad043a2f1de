/* test_routing.c -- tests that calls and partitions find their way to a server after a failure.
 *
 * The linker replaces client_connect_start, so a test decides when an attempt ends, and what
 * another thread does while the producer's lock is released for it.
 */
#include <semaphore.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "producer.h"

enum { PARTITIONS = 4, HANG_MS = 30000 };

static struct partition *sends_meanwhile;

static void kick(struct partition *part)
{
    pthread_mutex_lock(&part->topic->producer->mu);
    producer_kick(part);
    pthread_mutex_unlock(&part->topic->producer->mu);
}

void __wrap_client_connect_start(struct client_connect *connect, struct client_conn *conn,
                                 uint64_t due_us);
void __wrap_client_connect_start(struct client_connect *connect, struct client_conn *conn,
                                 uint64_t due_us)
{
    connect->conn = conn;
    connect->due_us = due_us;

    if (sends_meanwhile != NULL) {
        kick(sends_meanwhile);
    }
}

static void test_a_send_during_a_reconnect_loses_no_partition(void **state)
{
    struct client_conn conn = {.next = NULL};
    struct sti_client client = {.mu = PTHREAD_MUTEX_INITIALIZER, .conns = &conn};
    struct client_topic cached = {.mu = PTHREAD_MUTEX_INITIALIZER, .client = &client};
    struct sti_producer producer = {.mu = PTHREAD_MUTEX_INITIALIZER, .client = &client};
    struct sti_producer_topic topic = {.producer = &producer, .topic = &cached};
    struct batch batch = {.state = BATCH_READY};
    struct partition parts[PARTITIONS];
    (void)state;

    sti_producer_config_init(&producer.config);
    producer.config.delivery_timeout_ms = 3600000;
    for (int i = 0; i < PARTITIONS; i++) {
        parts[i] = (struct partition){.topic = &topic, .index = i, .queue = {&batch, &batch}};
        kick(&parts[i]);
    }

    struct pstream *stream = producer.streams;
    sends_meanwhile = &parts[1];
    stream->connect.done(&stream->connect, &(struct client_failure){.at_once = true});
    sends_meanwhile = NULL;

    int waiting = 0;
    for (const struct partition *part = stream->ready; part != NULL; part = part->ready_next) {
        waiting++;
    }
    assert_int_equal(waiting, PARTITIONS);

    /* An attempt that hangs must end early enough to look for another leader. */
    assert_true(stream->connect.due_us < client_due_us(10000));
    producer_streams_free(&producer);
}

static void test_a_silent_server_is_left_for_a_leader_that_once_failed(void **state)
{
    struct client_conn former = {.failing = false}, elected = {.failing = true};
    struct client_leader leader = {.conn = &elected, .epoch = 2};
    struct client_topic topic = {.mu = PTHREAD_MUTEX_INITIALIZER, .count = 1, .leaders = &leader};
    (void)state;

    assert_false(client_topic_leader_moved(&topic, 0, &former, NULL));

    client_conn_record_status(&former, STI_E_TIMED_OUT);
    assert_true(client_topic_leader_moved(&topic, 0, &former, NULL));

    leader.conn = NULL;
    assert_false(client_topic_leader_moved(&topic, 0, &former, NULL));
}

/* Two nodes of a zone are cut off from the cluster, but not from the client. One was the
 * coordinator, and the other still names it. */
static void test_an_outdated_hint_does_not_hide_the_other_servers(void **state)
{
    struct sti_client_config config;
    struct sti_client *client;
    (void)state;

    sti_client_config_init(&config);
    config.servers = "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3";
    assert_int_equal(sti_client_new(&client, &config, NULL), STI_OK);

    struct client_conn *former = client->conns, *outdated = former->next, *healthy = outdated->next;
    struct client_failure refusal = {.leader_hint = ""}, hint = {.leader_hint = "127.0.0.1:1"};
    (void)sti_err_set(&refusal.err, STI_E_UNAVAILABLE, "this node has lost contact");
    (void)sti_err_set(&hint.err, STI_E_COORDINATOR_MOVED, "node 1 is the coordinator");

    struct client_coordinator coordinator = {.conn = former};
    struct client_conn *const expected[] = {former, outdated, former};
    for (size_t i = 0; i < countof(expected); i++) {
        struct client_conn *conn = client_coordinator_conn(client, &coordinator);
        assert_ptr_equal(conn, expected[i]);

        const struct client_failure *failure = conn == former ? &refusal : &hint;
        client_conn_record_status(conn, failure->err.code);
        (void)client_coordinator_update(client, &coordinator, conn, failure);
    }

    assert_ptr_equal(client_coordinator_conn(client, &coordinator), healthy);
    sti_client_free(client);
}

struct attempt {
    struct client_connect connect;
    sem_t ended;
    bool connected;
};

static void attempt_done(struct client_connect *connect, const struct client_failure *failure)
{
    struct attempt *attempt = STI_CONTAINER_OF(connect, struct attempt, connect);
    attempt->connected = failure == NULL;
    sem_post(&attempt->ended);
}

void __real_client_connect_start(struct client_connect *connect, struct client_conn *conn,
                                 uint64_t due_us);

static bool connects(struct client_conn *conn, uint64_t due_us)
{
    struct attempt attempt = {.connect.done = attempt_done};
    sem_init(&attempt.ended, 0, 0);

    __real_client_connect_start(&attempt.connect, conn, due_us);
    assert_int_equal(sem_wait(&attempt.ended), 0);

    sem_destroy(&attempt.ended);
    return attempt.connected;
}

static void test_a_channel_that_has_given_up_is_replaced(void **state)
{
    struct sti_client *client;
    struct sti_client_config config;
    (void)state;

    sti_client_config_init(&config);
    assert_int_equal(sti_client_new(&client, &config, NULL), STI_OK);

    /* The client's poll thread also does the network work of this server. */
    grpc_server *server = grpc_server_create(NULL, NULL);
    grpc_server_credentials *credentials = grpc_insecure_server_credentials_create();
    grpc_server_register_completion_queue(server, client->queue, NULL);
    int port = grpc_server_add_http2_port(server, "127.0.0.1:0", credentials);
    grpc_server_credentials_release(credentials);
    grpc_server_start(server);

    /* Only a race makes gRPC give up. A channel to a closed port looks the same. */
    struct client_conn *conn = client_conn_get(client, "127.0.0.1:1");
    free(conn->address);
    assert_true(asprintf(&conn->address, "127.0.0.1:%d", port) > 0);

    uint64_t due_us = client_due_us(HANG_MS);
    assert_false(connects(conn, due_us));
    assert_int_not_equal(conn->waiting_since_us, 0);
    conn->waiting_since_us = 1; /* long ago */
    while (!connects(conn, due_us)) {
        assert_true(client_now_us() < due_us);
    }
    assert_null(conn->spare);

    grpc_completion_queue *queue = grpc_completion_queue_create_for_pluck(NULL);
    grpc_server_shutdown_and_notify(server, queue, server);
    grpc_server_cancel_all_calls(server);
    (void)grpc_completion_queue_pluck(queue, server, client_deadline(UINT64_MAX), NULL);
    grpc_server_destroy(server);
    grpc_completion_queue_destroy(queue);
    sti_client_free(client);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_send_during_a_reconnect_loses_no_partition),
        cmocka_unit_test(test_a_silent_server_is_left_for_a_leader_that_once_failed),
        cmocka_unit_test(test_an_outdated_hint_does_not_hide_the_other_servers),
        cmocka_unit_test(test_a_channel_that_has_given_up_is_replaced),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
