/* test_stale.c -- messages and completions from an earlier session, epoch or generation.
 *
 * Random histories rarely reach these windows. Here node 0 leads one partition, node 1 follows it,
 * and node 2 is cut off: the test sends its requests. The test can also change the responses to
 * node 1, and complete operations of the broker itself.
 */
#include "../isr.h"
#include "world_internal.h"

enum { RECORDS = 10, PLAYED_ID = 3, REQUESTS_MAX = 8, NO_RESPONSE = 1 };

struct request {
    struct sti_peer_incoming incoming; /* first */
    struct sti_slice slices[2];
    int status; /* of the call, or else of its first result */
    uint32_t results;
};

static struct scene {
    struct world *w;
    struct isr_partition *leader, *follower;
    struct isr_node *played;

    struct isr_head head; /* the next request of node 2 */
    struct isr_position position;
    struct request requests[REQUESTS_MAX];
    unsigned request_count;

    const struct sti_peer *real_peer;
    struct sti_peer peer;
    /* Changes the next result for node 1. @return the status of its response */
    int (*edit)(struct isr_fetch_result *result);
    unsigned refusals; /* results for node 1 with an error */

    struct sti_replication_ops ops; /* of both nodes; a test may replace them by hold_* */
    struct sti_isr_change *change;
    struct sti_replica_append *append;
    struct sti_replica_truncate *truncate;
} scene;

static void respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                    const struct sti_slice *slices, uint32_t count)
{
    struct isr_head *head = count > 0 ? (void *)(uintptr_t)slices[0].data : NULL;
    struct isr_fetch_result *result = head != NULL && head->count > 0 ? (void *)(head + 1) : NULL;

    if (incoming->user == &scene) {
        struct request *request = (void *)incoming;
        request->status = result == NULL ? status : result->status;
        request->results = head == NULL ? 0 : head->count;
        return;
    }

    scene.refusals += result != NULL && result->status != STI_OK;
    if (scene.edit != NULL && result != NULL) {
        status = scene.edit(result);
        scene.edit = NULL;
    }
    scene.real_peer->respond(incoming, status, err, slices, status == STI_OK ? count : 0);
}

/* Send a request of node 2, with its position if `count` is 1. */
static const struct request *send_request(const char *method, uint32_t count)
{
    assert_true(scene.request_count < REQUESTS_MAX);
    struct request *request = &scene.requests[scene.request_count++];

    scene.head.count = count;
    request->slices[0] = sti_slice_borrow(&scene.head, sizeof scene.head);
    request->slices[1] = sti_slice_borrow(&scene.position, sizeof scene.position);
    request->status = NO_RESPONSE;
    request->incoming = (struct sti_peer_incoming){.from_node = PLAYED_ID,
                                                   .method = method,
                                                   .request = request->slices,
                                                   .request_count = 1 + count,
                                                   .response_bytes_max = 1 << 20,
                                                   .user = &scene};

    isr_handle_request(scene.leader->isr, &request->incoming);
    return request;
}

/* Fetch from the position of node 2. @return the status, or NO_RESPONSE */
static int fetch(void)
{
    const struct request *request = send_request(ISR_FETCH, 1);
    world_run(scene.w, 10 * MS);
    return request->status;
}

static void begin_session(void)
{
    scene.head.session++;
    assert_int_equal(send_request(ISR_STATE, 0)->status, STI_OK);
}

static void produce(void)
{
    assert_true(world_produce(scene.w, 0, 0, RECORDS) > 0);
    world_run(scene.w, 10 * MS);
}

/* Give node 2 the leader's records, without telling the leader. */
static void copy_records(void)
{
    const struct disk *from = scene.w->disks[0];
    struct disk *to = scene.w->disks[2];

    free(to->log);
    to->log = allocate((size_t)from->written * sizeof *to->log);
    memcpy(to->log, from->log, (size_t)from->written * sizeof *to->log);
    to->capacity = to->written = from->written;

    scene.position.written_end = from->written;
    scene.position.last_epoch = from->log[from->written - 1].epoch;
}

static int64_t committed(void)
{
    return scene.w->agreed[0].committed_count;
}

static int setup(void **state)
{
    (void)state;
    const struct world_conf conf = {.seed = 1, .nodes = 3, .partitions = 1, .min_insync = 2};
    scene = (struct scene){.w = world_new(&conf)};
    world_run(scene.w, 100 * MS);
    world_cut(scene.w, 2);

    const struct sti_replication_role *role;
    scene.leader = (void *)world_opened(scene.w, 0, 0, &role);
    scene.follower = (void *)world_opened(scene.w, 1, 0, &role);
    scene.played = isr_node(scene.leader->isr, PLAYED_ID);

    scene.real_peer = scene.leader->isr->peer;
    scene.peer = *scene.real_peer;
    scene.peer.respond = respond;
    scene.leader->isr->peer = &scene.peer;
    scene.ops = *scene.leader->ops;
    scene.leader->ops = scene.follower->ops = &scene.ops;

    scene.head = (struct isr_head){
        .version = ISR_WIRE_VERSION, .session = 1000, .incarnation = scene.w->incarnations[2]};
    scene.position = (struct isr_position){.leader_epoch = scene.leader->leader_epoch,
                                           .last_epoch = -1,
                                           .request_id = 1,
                                           .flags = ISR_VALIDATE};
    memcpy(scene.position.topic_id, scene.leader->topic_id, sizeof scene.position.topic_id);
    begin_session();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    world_free(scene.w);
    return 0;
}

/* ---- positions ------------------------------------------------------------------------------- */

/* The follower may have lost its records between the sessions. */
static void test_a_position_ends_with_its_session(void **state)
{
    (void)state;
    world_pause(scene.w, 1, true);
    produce();
    copy_records();
    assert_int_equal(fetch(), STI_OK);

    begin_session();
    world_pause(scene.w, 1, false);
    world_run(scene.w, 50 * MS);
    assert_int_equal(committed(), 0);

    scene.position.flags = 0;
    assert_int_equal(fetch(), STI_E_PRECONDITION);

    scene.position.flags = ISR_VALIDATE;
    assert_int_equal(fetch(), STI_OK);
    assert_int_equal(committed(), RECORDS);
}

static void test_a_position_of_another_leader_epoch_is_refused(void **state)
{
    (void)state;
    scene.position.leader_epoch--;
    assert_int_equal(fetch(), STI_E_STALE_EPOCH);

    scene.position.leader_epoch += 2;
    assert_int_equal(fetch(), STI_E_UNKNOWN_EPOCH);
}

static void test_only_the_latest_session_of_the_registered_process_is_served(void **state)
{
    (void)state;
    scene.head.session--;
    assert_int_equal(fetch(), STI_E_CANCELLED);

    scene.head.incarnation++;
    assert_int_equal(fetch(), STI_E_UNAVAILABLE);

    scene.played->incarnation++;
    assert_int_equal(fetch(), STI_OK);
}

/* Another thread begins a session while the positions of a request are processed. */
static void test_a_position_of_a_replaced_session_is_refused(void **state)
{
    (void)state;
    struct isr_responder *responder = &scene.played->responder[ISR_LIVE];
    struct isr_deferred deferred = {.change = NULL};
    uint64_t old = responder->session;
    begin_session();

    pthread_mutex_lock(&scene.leader->mu);
    int rc = isr_lead_position(scene.leader, responder, old, &scene.position, 0, &deferred);
    pthread_mutex_unlock(&scene.leader->mu);
    assert_int_equal(rc, STI_E_PRECONDITION);
}

static void begin_session_at_watermark(void *ctx, uint32_t generation, int64_t offset,
                                       int32_t replicas, int32_t synced)
{
    (void)ctx, (void)generation, (void)offset, (void)replicas, (void)synced;
    begin_session();
}

/* It would get the results of the new session. */
static void test_a_fetch_of_a_replaced_session_does_not_wait(void **state)
{
    (void)state;
    const struct sti_replication_ops real_ops = scene.ops;
    assert_int_equal(fetch(), STI_OK);
    produce();
    copy_records();

    scene.position.flags = 0;
    scene.ops.set_high_watermark = begin_session_at_watermark;
    int status = send_request(ISR_FETCH, 1)->status;
    scene.ops = real_ops;
    assert_int_equal(status, STI_E_CANCELLED);
}

static void test_nothing_is_read_for_an_earlier_session(void **state)
{
    (void)state;
    produce();
    assert_int_equal(send_request(ISR_STATE, 1)->status, STI_OK);
    begin_session();

    scene.w->hangs_next_read = true;
    const struct request *request = send_request(ISR_FETCH, 0);
    world_run(scene.w, 10 * MS);
    scene.w->hangs_next_read = false;

    assert_null(scene.w->hung_read);
    assert_int_equal(request->results, 0);
}

/* ---- validations that wait for the disk ------------------------------------------------------ */

static void begin_slow_validation(void)
{
    produce();
    copy_records();
    scene.w->hangs_next_read = true;
    assert_int_equal(fetch(), NO_RESPONSE);
}

/* Send a position with other records. The success of the old validation must not count for it. */
static void check_slow_validation_is_dropped(void)
{
    scene.position.last_epoch += 5;
    assert_int_equal(send_request(ISR_STATE, 1)->status, STI_OK);

    struct sti_replica_read *read = scene.w->hung_read;
    read->diverging_offset = read->diverging_epoch = -1;
    read->done(read, STI_OK, NULL);
    world_run(scene.w, 10 * MS);
    assert_int_equal(committed(), 0);
}

static void test_a_validation_ends_with_its_request(void **state)
{
    (void)state;
    begin_slow_validation();
    scene.position.request_id++;
    check_slow_validation_is_dropped();
}

static void test_a_validation_ends_with_its_session(void **state)
{
    (void)state;
    begin_slow_validation();
    begin_session();
    check_slow_validation_is_dropped();
}

static void test_a_validation_ends_with_its_leader_epoch(void **state)
{
    (void)state;
    begin_slow_validation();
    world_elect(scene.w, 0, 0);
    world_run(scene.w, 100 * MS);
    scene.position.leader_epoch++;
    check_slow_validation_is_dropped();
}

/* ---- changes of the ISR ---------------------------------------------------------------------- */

static int hold_change(void *ctx, struct sti_isr_change *op)
{
    (void)ctx;
    scene.ops.change_isr = controller_change_isr;
    scene.change = op;
    return STI_OK;
}

/* Fence node 2, and let it report a position with which it could join. */
static void leave_isr(void)
{
    world_fence(scene.w, 2);
    world_run(scene.w, 10 * MS);
    scene.position.partition_epoch = scene.w->agreed[0].epoch;
    assert_int_equal(fetch(), STI_OK);
}

/* Return the leader's next proposal, which adds node 2. The controller decides no later one. */
static struct sti_isr_change *propose_join(void)
{
    scene.change = NULL;
    scene.ops.change_isr = hold_change;
    scene.w->deaf = true;
    world_unfence(scene.w, 2);
    world_run(scene.w, SECOND);

    assert_non_null(scene.change);
    assert_int_equal(scene.change->isr_count, 3);
    return scene.change;
}

/* Produce records that node 2 does not fetch. Only a pending change still waits for it then. */
static void fall_behind(void)
{
    produce();
    world_run(scene.w, 3 * SECOND);
    assert_int_equal(committed(), 0);
}

/* The controller may still apply the change, and then elect node 2. */
static void test_a_change_that_timed_out_stays_pending(void **state)
{
    (void)state;
    leave_isr();
    struct sti_isr_change *change = propose_join();
    fall_behind();

    change->done(change, STI_E_TIMED_OUT, NULL);
    assert_int_equal(committed(), 0);

    change = propose_join();
    change->done(change, STI_E_PRECONDITION, NULL);
    assert_int_equal(committed(), RECORDS);
}

static void test_only_its_own_refusal_or_a_new_epoch_ends_a_change(void **state)
{
    (void)state;
    leave_isr();
    struct sti_isr_change *old = propose_join();
    scene.w->agreed[0].epoch++;
    struct sti_isr_change *change = propose_join();
    fall_behind();

    old->done(old, STI_E_PRECONDITION, NULL);
    assert_int_equal(committed(), 0);

    broker_report_role(scene.leader->ctx);
    assert_int_equal(committed(), 0);

    change->done(change, STI_E_PRECONDITION, NULL);
    assert_int_equal(committed(), RECORDS);
}

static void test_the_position_of_an_earlier_process_does_not_join(void **state)
{
    (void)state;
    leave_isr();

    scene.played->incarnation++;
    scene.played->up = true;
    scene.ops.change_isr = hold_change;
    world_run(scene.w, SECOND);
    scene.ops.change_isr = controller_change_isr;
    assert_null(scene.change);
}

/* ---- the follower ---------------------------------------------------------------------------- */

static int hold_append(void *ctx, struct sti_replica_append *op)
{
    (void)ctx;
    if (scene.append != NULL) {
        return STI_E_UNAVAILABLE;
    }
    scene.append = op;
    return STI_OK;
}

static int hold_truncate(void *ctx, struct sti_replica_truncate *op)
{
    (void)ctx;
    scene.truncate = op;
    return STI_OK;
}

static int lower_epoch(struct isr_fetch_result *result)
{
    result->leader_epoch--;
    return STI_OK;
}

static int change_request_id(struct isr_fetch_result *result)
{
    result->request_id++;
    return STI_OK;
}

static int lower_session(struct isr_fetch_result *result)
{
    (void)result;
    scene.follower->fetcher->records.session--;
    return STI_OK;
}

static int fail_call(struct isr_fetch_result *result)
{
    (void)result;
    return STI_E_UNAVAILABLE;
}

static int fail_in_lower_session(struct isr_fetch_result *result)
{
    (void)lower_session(result);
    return STI_E_UNAVAILABLE;
}

static int diverge(struct isr_fetch_result *result)
{
    result->bytes = 0;
    result->diverging_offset = 0;
    return STI_OK;
}

static void check_result_is_ignored(int (*edit)(struct isr_fetch_result *result))
{
    const struct sti_replication_ops real_ops = scene.ops;
    uint64_t session = scene.follower->fetcher->session;

    scene.edit = edit;
    scene.ops.append = hold_append;
    produce();
    world_run(scene.w, 100 * MS);
    scene.ops = real_ops;

    assert_null(scene.edit);
    assert_null(scene.append);
    assert_int_equal(scene.follower->fetcher->session, session);
}

static void test_records_of_an_earlier_leader_epoch_are_ignored(void **state)
{
    (void)state;
    check_result_is_ignored(lower_epoch);
}

static void test_records_for_another_request_are_ignored(void **state)
{
    (void)state;
    check_result_is_ignored(change_request_id);
}

static void test_records_of_an_earlier_session_are_ignored(void **state)
{
    (void)state;
    check_result_is_ignored(lower_session);
}

static void test_a_failure_of_an_earlier_session_is_ignored(void **state)
{
    (void)state;
    check_result_is_ignored(fail_in_lower_session);
}

static void test_a_new_session_begins_with_a_validation(void **state)
{
    (void)state;
    scene.edit = fail_call;
    produce();
    world_run(scene.w, 500 * MS);

    assert_int_equal(scene.follower->written_end, RECORDS);
    assert_int_equal(scene.refusals, 0);
}

static void begin_generation(const struct isr_partition *part)
{
    struct replica *replica = part->ctx;
    replica->role.generation++;
    broker_report_role(replica);
}

/* The follower would report records that a truncation has removed. */
static void test_an_append_of_an_earlier_generation_does_not_move_the_end(void **state)
{
    (void)state;
    scene.ops.append = hold_append;
    produce();
    begin_generation(scene.follower);

    scene.append->end_offset = RECORDS;
    scene.append->done(scene.append, STI_OK, NULL);
    assert_int_equal(scene.follower->written_end, 0);
}

static void test_a_truncation_of_an_earlier_generation_does_not_stop_the_replica(void **state)
{
    (void)state;
    scene.edit = diverge;
    scene.ops.truncate = hold_truncate;
    produce();
    begin_generation(scene.follower);

    scene.truncate->done(scene.truncate, STI_E_DATA_LOSS, NULL);
    assert_false(scene.follower->stopped);
}

/* ---- the ends of the local log --------------------------------------------------------------- */

static void test_log_ends_count_only_in_their_generation(void **state)
{
    (void)state;
    struct isr_partition *part = scene.follower;
    uint32_t generation = part->generation;

    isr_progress((void *)part, generation + 1, 30, 30);
    isr_progress((void *)part, generation + 2, 20, 20);
    isr_progress((void *)part, generation - 1, 40, 40);
    assert_int_equal(part->synced_end, 0);

    begin_generation(part);
    assert_int_equal(part->synced_end, 0);

    begin_generation(part);
    assert_int_equal(part->synced_end, 20);

    begin_generation(part);
    assert_int_equal(part->synced_end, 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_position_ends_with_its_session),
        TEST(a_position_of_another_leader_epoch_is_refused),
        TEST(only_the_latest_session_of_the_registered_process_is_served),
        TEST(a_position_of_a_replaced_session_is_refused),
        TEST(a_fetch_of_a_replaced_session_does_not_wait),
        TEST(nothing_is_read_for_an_earlier_session),
        TEST(a_validation_ends_with_its_request),
        TEST(a_validation_ends_with_its_session),
        TEST(a_validation_ends_with_its_leader_epoch),
        TEST(a_change_that_timed_out_stays_pending),
        TEST(only_its_own_refusal_or_a_new_epoch_ends_a_change),
        TEST(the_position_of_an_earlier_process_does_not_join),
        TEST(records_of_an_earlier_leader_epoch_are_ignored),
        TEST(records_for_another_request_are_ignored),
        TEST(records_of_an_earlier_session_are_ignored),
        TEST(a_failure_of_an_earlier_session_is_ignored),
        TEST(an_append_of_an_earlier_generation_does_not_move_the_end),
        TEST(a_truncation_of_an_earlier_generation_does_not_stop_the_replica),
        TEST(log_ends_count_only_in_their_generation),
        TEST(a_new_session_begins_with_a_validation),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
