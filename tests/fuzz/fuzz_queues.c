/* fuzz_queues.c -- the messages of queues and of the gateway that a node gets from other nodes.
 *
 * Kafka requests create the queues and use them. So the leader also loads, and delivers from, any
 * state that a message has stored at the coordinator.
 *
 * The body of an extra step (node/node.h) is a byte that selects the method, and then the request.
 * Two placeholders in it start a part that reaches to its end, and that may change its length:
 * - "version:" becomes the field `state`, which begins with the version of the latest load;
 * - "batch:" is removed, and the record batch after it gets its length and checksum.
 *
 * Each call must get a response, and a load must return a valid state.
 */
#include <stdcountof.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/groups/state/queue.h"
#include "lib/base/cursor.h"
#include "lib/base/encoding.h"
#include "lib/base/xalloc.h"
#include "node/node.h"
#include "streamit/internal/control.pb-c.h"

enum { END_MS = 30000, VARINT_BYTES_MAX = 10, STATE_TAG = 5 << 3 | 2 };

struct call {
    struct sti_peer_call peer;
    bool must_succeed;
};

static const char *const methods[] = {"queue_store", "queue_resume", "queue_change", "gateway",
                                      "member"};

static struct sti_binding peer;
static struct sti_peer_connection *connection;
static unsigned pending;
static uint64_t version;

static void start(void)
{
    const struct sti_peer_dial dial = {
        .struct_size = sizeof dial, .node_id = 1, .address = FUZZ_NODE_ADDRESS};

    version = 0;
    peer = fuzz_node_neighbor();
    FUZZ_EXPECT(sti_peer_of(&peer)->dial(peer.self, &dial, &connection, NULL) == STI_OK);
}

/* Of the messages about queues, only the response to a load has contents. */
static void check_response(const struct sti_peer_call *call)
{
    Streamit__Internal__QueueStoreResponse *response =
        broker_peer_unpack(&streamit__internal__queue_store_response__descriptor, call->response,
                           call->response_count);
    FUZZ_EXPECT(response != NULL);

    if (response->state.len > 0) {
        struct group_queue_record record;
        int rc = group_queue_decode(response->state.data, response->state.len, &record, NULL);
        FUZZ_EXPECT(rc == STI_OK && record.version != 0 && record.version != version);
        version = record.version;
    }

    streamit__internal__queue_store_response__free_unpacked(response, NULL);
}

static void on_done(struct sti_peer_call *sent, int status, const struct sti_err *err)
{
    struct call *call = sent->user;

    bool has_status = strcmp(sent->method, "gateway") == 0 || strcmp(sent->method, "member") == 0;
    if (status == STI_OK && has_status) {
        struct cursor in = cursor_of_slices(sent->response, sent->response_count);
        status = (int32_t)cursor_get32(&in);
        FUZZ_EXPECT(!in.failed && status <= 0);
    } else if (status == STI_OK) {
        check_response(sent);
    }

    if (status != STI_OK && call->must_succeed) {
        fprintf(stderr, "expected success of %s, not %d: %s\n", sent->method, status,
                err == NULL ? "" : err->msg);
        abort();
    }

    free(call);
    pending--;
}

/* Replace one byte by a varint. */
static void put_number(struct fuzz_step *step, size_t pos, int64_t number)
{
    uint8_t bytes[VARINT_BYTES_MAX];
    uint64_t rest = (uint64_t)number;
    size_t len = 0;

    for (; rest >= 0x80; rest >>= 7) {
        bytes[len++] = (uint8_t)(rest | 0x80);
    }
    bytes[len++] = (uint8_t)rest;

    fuzz_step_splice(step, pos, 1, bytes, len);
}

static void fill_placeholders(struct fuzz_step *step)
{
    uint8_t *state = memmem(step->body + 1, step->len - 1, "version:", sizeof version);
    if (state != NULL) {
        size_t pos = (size_t)(state - step->body), len = step->len - pos;
        store_be64(state, version);
        fuzz_step_splice(step, pos, 0, (const uint8_t[]){STATE_TAG, 0}, 2);
        put_number(step, pos + 1, (int64_t)len);
    }

    uint8_t *batch = memmem(step->body + 1, step->len - 1, "batch:", strlen("batch:"));
    if (batch != NULL) {
        size_t pos = (size_t)(batch - step->body);
        fuzz_step_splice(step, pos, strlen("batch:"), "", 0);
        fuzz_batch_fill(batch, step->len - pos);
    }
}

static void send_message(struct fuzz_step *step)
{
    fill_placeholders(step);

    const struct sti_slice request = sti_slice_borrow(step->body + 1, step->len - 1);
    struct call *call = xmalloc(sizeof *call);
    call->must_succeed = (step->flags & FUZZ_STEP_SUCCEEDS) != 0;
    call->peer = (struct sti_peer_call){.struct_size = sizeof call->peer,
                                        .service = BROKER_CLUSTER_SERVICE,
                                        .method = methods[step->body[0] % countof(methods)],
                                        .request = &request,
                                        .request_count = 1,
                                        .done = on_done,
                                        .user = call};
    pending++;
    FUZZ_EXPECT(sti_peer_of(&peer)->call(connection, &call->peer, NULL) == STI_OK);

    if ((step->flags & FUZZ_STEP_NO_WAIT) == 0) {
        FUZZ_EXPECT(fuzz_node_wait(&pending, END_MS));
    }
}

static void stop(void)
{
    FUZZ_EXPECT(fuzz_node_wait(&pending, END_MS));
    sti_peer_of(&peer)->hang_up(connection);
}

const struct fuzz_extra fuzz_extra = {start, send_message, stop, put_number};

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    fuzz_node_run(data, len);
    return 0;
}
