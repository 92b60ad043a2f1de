/* The calls about consumer groups over loopback; a fake broker behind the transport. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <string.h>

#include "grpc_client.h"
#include "served.h"
#include "services.h"

#define API "/streamit.v1.StreamIt/"

static int setup(void **state)
{
    *state = served_new("", 2);
    return 0;
}

static int teardown(void **state)
{
    served_free(*state);
    return 0;
}

static void assert_said(struct served *f, const char *text)
{
    assert_string_equal(fake_broker_facts(f->fb).group_call, text);
}

static void poll_start(struct served *f, struct test_call *call, int32_t epoch)
{
    Streamit__V1__PollAssignmentRequest request = STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__INIT;
    uint8_t bytes[256];

    request.group = (char *)"g1";
    request.member_id = (char *)"m1";
    request.member_epoch = epoch;
    size_t len = streamit__v1__poll_assignment_request__pack(&request, bytes);
    test_call_start(call, f->channel, API "PollAssignment", bytes, len, 0, 30000, NULL);
}

static Streamit__V1__PollAssignmentResponse *polled(const struct test_call *call)
{
    assert_int_equal(call->status, GRPC_STATUS_OK);
    Streamit__V1__PollAssignmentResponse *response =
        streamit__v1__poll_assignment_response__unpack(NULL, call->len, call->data);
    assert_non_null(response);
    return response;
}

/* Everything that a member says reaches the broker, and everything that it is told the member. */
static void test_join(void **state)
{
    struct served *f = *state;
    struct test_call call;
    char *topics[] = {(char *)"orders*", (char *)"bills"};
    Streamit__V1__GroupPartition part = STREAMIT__V1__GROUP_PARTITION__INIT;
    Streamit__V1__GroupPartition *parts[] = {&part, &part};
    Streamit__V1__PollAssignmentRequest request = STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__INIT;

    request.group = (char *)"g1";
    request.instance_id = (char *)"i1";
    request.topics = topics;
    request.n_topics = 2;
    part.topic = (char *)"orders";
    part.partition = 3;
    request.owned = parts;
    request.n_owned = 2;
    request.session_timeout_ms = 5000;
    request.rebalance_timeout_ms = 6000;
    request.start_timestamp_ms = -1;
    test_call_message(&call, f->channel, API "PollAssignment", &request.base);

    Streamit__V1__PollAssignmentResponse *response = polled(&call);
    assert_said(f, "member '' 0 instance 'i1' topics 2: orders* owned 2: orders-3 timeouts 5000 "
                   "6000 start -1 -1");
    assert_string_equal(response->member_id, "m1");
    assert_int_equal(response->member_epoch, 1);
    assert_false(response->unchanged);
    assert_int_equal(response->n_assigned, 2);

    const Streamit__V1__GroupPartition *a = response->assigned[0], *b = response->assigned[1];
    assert_string_equal(a->topic, "orders");
    assert_int_equal(a->topic_id.len, 16);
    assert_int_equal(a->topic_id.data[15], 16);
    assert_int_equal(a->known_offset_case, STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET);
    assert_int_equal(a->offset, 7);
    assert_int_equal(a->last_epoch, 2);
    assert_string_equal(a->metadata, "noted");
    assert_int_equal(b->partition, 1);
    assert_int_equal(b->topic_id.len, 0);
    assert_int_equal(b->known_offset_case, STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET);
    assert_int_equal(b->known_last_epoch_case, 0);

    streamit__v1__poll_assignment_response__free_unpacked(response, NULL);
    test_call_free(&call);
    request.known_start_offset_case =
        STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__KNOWN_START_OFFSET_START_OFFSET;
    request.n_topics = request.n_owned = 0;
    test_call_message(&call, f->channel, API "PollAssignment", &request.base);
    assert_said(f, "member '' 0 instance 'i1' topics 0:  owned 0: --1 timeouts 5000 6000 start -1 "
                   "0");

    test_call_free(&call);
}

static void test_wait(void **state)
{
    struct served *f = *state;
    struct test_call waiting;

    poll_start(f, &waiting, 1);
    AWAIT(f, members, 1);
    fake_broker_regroup(f->fb);
    test_call_wait(&waiting);

    Streamit__V1__PollAssignmentResponse *response = polled(&waiting);
    assert_true(response->unchanged);
    assert_int_equal(response->n_assigned, 0);
    assert_string_equal(response->member_id, "m1");

    streamit__v1__poll_assignment_response__free_unpacked(response, NULL);
    test_call_free(&waiting);
    assert_int_equal(fake_broker_facts(f->fb).member_cancels, 0);
}

/* The broker hears at once that a member has gone. */
static void test_member_gone(void **state)
{
    struct served *f = *state;
    struct test_call waiting;

    poll_start(f, &waiting, 1);
    AWAIT(f, members, 1);
    assert_int_equal(grpc_call_cancel(waiting.call, NULL), GRPC_CALL_OK);

    test_call_wait(&waiting);
    assert_int_equal(waiting.status, GRPC_STATUS_CANCELLED);
    AWAIT(f, members, 0);
    AWAIT(f, member_cancels, 1);
    test_call_free(&waiting);
}

/* A member dies before it calls again. Only transport_grpc knows when a connection closes. */
static void test_member_gone_between_calls(void **state)
{
    struct served *f = *state;
    struct test_call call;
    grpc_channel *own = test_channel_new(f->port);

    test_call_run(&call, own, API "PollAssignment", "\012\002g1", 4);
    assert_int_equal(call.status, GRPC_STATUS_OK);
    test_call_free(&call);
    test_call_run(&call, own, API "PollAssignment", "\012\002g2", 4);
    test_call_free(&call);
    test_call_run(&call, own, API "LeaveGroup", "\012\002g2\022\002m1", 8);
    test_call_free(&call);
    grpc_channel_destroy(own);

    if (strcmp(f->plugin->name, "transport_grpc") == 0) {
        AWAIT(f, members_gone, 1);
        assert_said(f, "8: g1 'm1' 0 rows 0: --1 -1 -1 flags 0 start 0 0");
    }
}

static void test_cancel_races(void **state)
{
    struct served *f = *state;
    struct test_call calls[48];

    for (int round = 0; round < 10; round++) {
        for (int i = 0; i < 48; i++) {
            poll_start(f, &calls[i], 1);
            if (i % 3 == 0) {
                assert_int_equal(grpc_call_cancel(calls[i].call, NULL), GRPC_CALL_OK);
            }
        }

        fake_broker_regroup(f->fb);
        for (int i = 0; i < 48; i++) {
            if (i % 3 != 0) {
                (void)grpc_call_cancel(calls[i].call, NULL);
            }
            test_call_wait(&calls[i]);
            test_call_free(&calls[i]);
        }
        AWAIT(f, members, 0);
    }
}

/* Members of a node that drains go to the next owner, without losing their membership. */
static void test_drain(void **state)
{
    struct served *f = *state;
    struct test_call waiting[3];
    struct sti_err err;

    for (int i = 0; i < 3; i++) {
        poll_start(f, &waiting[i], 1);
    }

    AWAIT(f, members, 3);
    assert_int_equal(served_drain(f, 10000, &err), STI_OK);

    for (int i = 0; i < 3; i++) {
        test_call_wait(&waiting[i]);
        assert_int_equal(waiting[i].status, GRPC_STATUS_UNAVAILABLE);
        assert_non_null(waiting[i].error);
        assert_true(waiting[i].error->retriable);
        test_call_free(&waiting[i]);
    }
}

static void expect(struct served *f, const char *path, const void *request, size_t len, int code,
                   const char *text, const char *hint)
{
    struct test_call call;

    test_call_run(&call, f->channel, path, request, len);
    assert_non_null(call.error);
    assert_int_equal(call.error->code, code);
    assert_non_null(strstr(call.text, text));
    assert_string_equal(call.error->leader_hint, hint);
    test_call_free(&call);
}

static void test_errors(void **state)
{
    static const char *const methods[] = {
        API "PollAssignment", API "CommitOffsets", API "FetchOffsets", API "LeaveGroup",
        API "DescribeGroup",  API "ResetOffsets",  API "DeleteGroup"};
    struct served *f = *state;
    uint8_t *large = calloc(1, 2u << 20);

    assert_non_null(large);
    for (size_t i = 0; i < countof(methods); i++) {
        expect(f, methods[i], "\012\004busy", 6, -STI_E_UNAVAILABLE, "being loaded", "");
        expect(f, methods[i], "\012\011elsewhere", 11, -STI_E_COORDINATOR_MOVED,
               "node 2 coordinates the group", "other.example:9999");
        expect(f, methods[i], "\012\004gone", 6, -STI_E_UNKNOWN_MEMBER, "removed", "");
        expect(f, methods[i], "\xff\xff\xff", 3, -STI_E_INVALID_ARGUMENT, "malformed", "");
        expect(f, methods[i], "\x0a\x02g", 3, -STI_E_INVALID_ARGUMENT, "malformed", "");
        expect(f, methods[i], "\x0a\x01\xff", 3, -STI_E_INVALID_ARGUMENT, "UTF-8", "");
        expect(f, methods[i], large, 2u << 20, -STI_E_MESSAGE_TOO_LARGE, "at most", "");
    }

    free(large);
    expect(f, API "ListGroups", "\xff\xff\xff", 3, -STI_E_INVALID_ARGUMENT, "malformed", "");

    /* CommitOffsets with a topic id of 2 bytes. */
    expect(f, API "CommitOffsets", "\x0a\x01g\x22\x04\x1a\x02xx", 9, -STI_E_INVALID_ARGUMENT,
           "topic_id: 2 bytes", "");
}

static void test_offsets(void **state)
{
    struct served *f = *state;
    struct test_call call;
    Streamit__V1__GroupPartition parts[3];
    Streamit__V1__GroupPartition *pointers[] = {&parts[0], &parts[1], &parts[2]};
    Streamit__V1__CommitOffsetsRequest commit = STREAMIT__V1__COMMIT_OFFSETS_REQUEST__INIT;

    for (int i = 0; i < 3; i++) {
        streamit__v1__group_partition__init(&parts[i]);
        parts[i].topic = (char *)(i == 2 ? "none" : "orders");
        parts[i].partition = i == 1 ? 9 : 0;
        parts[i].known_offset_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET;
        parts[i].offset = 100;
        parts[i].known_last_epoch_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
    }

    commit.group = (char *)"g1";
    commit.member_id = (char *)"m1";
    commit.member_epoch = 4;
    commit.partitions = pointers;
    commit.n_partitions = 3;
    test_call_message(&call, f->channel, API "CommitOffsets", &commit.base);
    assert_said(f, "1: g1 'm1' 4 rows 3: orders-0 100 0 flags 0 start 0 0");

    Streamit__V1__CommitOffsetsResponse *committed =
        streamit__v1__commit_offsets_response__unpack(NULL, call.len, call.data);
    assert_int_equal(committed->n_partitions, 3);
    assert_null(committed->partitions[0]->error);
    assert_int_equal(committed->partitions[0]->offset, 100);
    assert_int_equal(committed->partitions[1]->error->code, -STI_E_FENCED);
    assert_int_equal(committed->partitions[1]->partition, 9);
    assert_int_equal(committed->partitions[1]->known_offset_case, 0);
    assert_int_equal(committed->partitions[2]->error->code, -STI_E_UNKNOWN_TOPIC);
    assert_string_equal(committed->partitions[2]->error->message, "there is no such topic");

    streamit__v1__commit_offsets_response__free_unpacked(committed, NULL);
    test_call_free(&call);

    Streamit__V1__FetchOffsetsRequest fetch = STREAMIT__V1__FETCH_OFFSETS_REQUEST__INIT;
    fetch.group = (char *)"g1";
    fetch.partitions = pointers;
    fetch.n_partitions = 2;
    parts[0].known_offset_case = parts[1].known_offset_case = 0;
    test_call_message(&call, f->channel, API "FetchOffsets", &fetch.base);

    Streamit__V1__FetchOffsetsResponse *fetched =
        streamit__v1__fetch_offsets_response__unpack(NULL, call.len, call.data);
    assert_int_equal(fetched->n_partitions, 2);
    assert_int_equal(fetched->partitions[0]->offset, 42);
    assert_int_equal(fetched->partitions[0]->last_epoch, 5);
    assert_string_equal(fetched->partitions[0]->metadata, "noted");
    assert_int_equal(fetched->partitions[1]->known_offset_case, 0); /* none, and no error */
    assert_null(fetched->partitions[1]->error);

    streamit__v1__fetch_offsets_response__free_unpacked(fetched, NULL);
    test_call_free(&call);
}

static void test_describe(void **state)
{
    struct served *f = *state;
    struct test_call call;

    test_call_run(&call, f->channel, API "ListGroups", "", 0);
    Streamit__V1__ListGroupsResponse *list =
        streamit__v1__list_groups_response__unpack(NULL, call.len, call.data);
    assert_int_equal(list->n_groups, 2);
    assert_non_null(strchr(list->next_node, ':'));
    assert_string_equal(list->groups[0]->group, "g1");
    assert_int_equal(list->groups[0]->state, STREAMIT__V1__GROUP_STATE__GROUP_REBALANCING);
    assert_int_equal(list->groups[0]->members, 1);
    assert_int_equal(list->groups[1]->state, STREAMIT__V1__GROUP_STATE__GROUP_EMPTY);

    streamit__v1__list_groups_response__free_unpacked(list, NULL);
    test_call_free(&call);

    test_call_run(&call, f->channel, API "DescribeGroup", "\x0a\x02g1", 4);
    Streamit__V1__DescribeGroupResponse *group =
        streamit__v1__describe_group_response__unpack(NULL, call.len, call.data);
    assert_string_equal(group->group, "g1");
    assert_int_equal(group->epoch, 4);
    assert_int_equal(group->n_members, 1);
    assert_string_equal(group->members[0]->member_id, "m1");
    assert_string_equal(group->members[0]->instance_id, "i1");
    assert_string_equal(group->members[0]->client_id, "billing");
    assert_string_equal(group->members[0]->host, "10.0.0.7");
    assert_int_equal(group->n_partitions, 2);
    assert_string_equal(group->partitions[0]->member_id, "m1");
    assert_int_equal(group->partitions[0]->committed->offset, 7);
    assert_int_equal(group->partitions[0]->end, 107);
    assert_int_equal(group->partitions[0]->lag_ms, 2500);
    assert_string_equal(group->partitions[1]->member_id, "");
    assert_int_equal(group->partitions[1]->committed->offset, 3);
    assert_int_equal(group->partitions[1]->committed->error->code, -STI_E_UNAVAILABLE);
    assert_int_equal(group->partitions[1]->end, -1);
    assert_int_equal(group->partitions[1]->lag_ms, -1);

    streamit__v1__describe_group_response__free_unpacked(group, NULL);
    test_call_free(&call);
}

static void test_maintain(void **state)
{
    struct served *f = *state;
    struct test_call call;
    Streamit__V1__ResetOffsetsRequest reset = STREAMIT__V1__RESET_OFFSETS_REQUEST__INIT;

    reset.group = (char *)"g1";
    reset.topic = (char *)"orders";
    reset.timestamp_ms = 12345;
    reset.validate_only = true;
    test_call_message(&call, f->channel, API "ResetOffsets", &reset.base);
    assert_said(f, "6: g1 'none' 0 rows 1: orders--1 -1 -1 flags 1 start 12345 -1");

    Streamit__V1__ResetOffsetsResponse *response =
        streamit__v1__reset_offsets_response__unpack(NULL, call.len, call.data);
    assert_int_equal(response->n_partitions, 2);
    assert_int_equal(response->partitions[0]->offset, 7);

    streamit__v1__reset_offsets_response__free_unpacked(response, NULL);
    test_call_free(&call);
    reset.known_partition_case = STREAMIT__V1__RESET_OFFSETS_REQUEST__KNOWN_PARTITION_PARTITION;
    reset.known_offset_case = STREAMIT__V1__RESET_OFFSETS_REQUEST__KNOWN_OFFSET_OFFSET;
    reset.offset = 5;
    reset.validate_only = false;
    test_call_message(&call, f->channel, API "ResetOffsets", &reset.base);
    assert_said(f, "6: g1 'none' 0 rows 1: orders-0 -1 -1 flags 0 start 12345 5");

    test_call_free(&call);
    test_call_run(&call, f->channel, API "LeaveGroup", "\x0a\x02g1\x12\x02m1", 8);
    assert_int_equal(call.status, GRPC_STATUS_OK);
    assert_said(f, "3: g1 'm1' 0 rows 0: --1 -1 -1 flags 0 start 0 0");

    test_call_free(&call);
    test_call_run(&call, f->channel, API "DeleteGroup", "\x0a\x02g1", 4);
    assert_int_equal(call.status, GRPC_STATUS_OK);
    assert_said(f, "7: g1 'none' 0 rows 0: --1 -1 -1 flags 0 start 0 0");

    test_call_free(&call);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    served_file = argc > 1 ? argv[1] : "";
    const struct CMUnitTest tests[] = {
        TEST(test_join),         TEST(test_wait),
        TEST(test_member_gone),  TEST(test_member_gone_between_calls),
        TEST(test_cancel_races), TEST(test_drain),
        TEST(test_errors),       TEST(test_offsets),
        TEST(test_describe),     TEST(test_maintain)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
