/* fuzz_replica.c -- the requests that a leader of replication_isr gets from a follower (wire.h).
 *
 * This node leads partition 0 of the topic whose ID is zero, and node 2 follows. An input is a
 * sequence of requests: a byte that selects the method and the growth of the log, a length byte,
 * and the bytes.
 */
#include <stdcountof.h>

#include "fuzz.h"
#include "isr.h"

enum { FOLLOWER = 2, REQUESTS_MAX = 64, MESSAGE_BYTES = 1 << 20 };

extern const struct sti_plugin sti_plugin;
static int64_t log_end;
static unsigned unanswered;

static void respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                    const struct sti_slice *response, uint32_t count)
{
    (void)err;
    FUZZ_EXPECT(incoming->user == NULL);
    FUZZ_EXPECT(status != STI_OK || sti_slices_len(response, count) >= sizeof(struct isr_head));
    incoming->user = incoming;
    unanswered--;
}

static int withdraw(void *self, const char *service, struct sti_err *err)
{
    (void)self;
    (void)service;
    (void)err;
    return STI_OK;
}

static void set_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                          int32_t synced)
{
    (void)ctx;
    FUZZ_EXPECT(generation == 0 && offset >= 0 && offset <= log_end && replicas <= 2 &&
                synced <= 2);
}

static int read_nothing(void *ctx, struct sti_replica_read *op)
{
    (void)ctx;
    op->diverging_offset = op->read->offset > log_end ? log_end : -1;
    op->done(op, STI_OK, NULL);
    return STI_OK;
}

static int refuse_change(void *ctx, struct sti_isr_change *op)
{
    (void)ctx;
    (void)op;
    return STI_E_PRECONDITION;
}

static struct sti_replication_partition *lead(struct isr *isr)
{
    static const struct sti_peer peer = {.respond = respond, .withdraw = withdraw};
    static const struct sti_replication_ops ops = {.struct_size = sizeof ops,
                                                   .set_high_watermark = set_watermark,
                                                   .read = read_nothing,
                                                   .change_isr = refuse_change};
    static const int32_t nodes[] = {1, FOLLOWER};
    const struct sti_replication_role role = {.struct_size = sizeof role,
                                              .node = 1,
                                              .leader = 1,
                                              .replicas = nodes,
                                              .isr = nodes,
                                              .replica_count = 2,
                                              .isr_count = 2,
                                              .min_insync = 1};
    const struct sti_replication_open args = {
        .struct_size = sizeof args, .topic = "t", .owner = 1, .role = &role, .ops = &ops};
    struct sti_replication_partition *part;

    isr->peer = &peer;
    log_end = 0;
    FUZZ_EXPECT(isr_open(isr, &args, &part, NULL) == STI_OK);
    return part;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    struct sti_peer_incoming calls[REQUESTS_MAX];
    struct sti_slice requests[REQUESTS_MAX];
    int64_t conf[sizeof(struct isr_conf) / sizeof(int64_t)];
    void *isr;

    fuzz_defaults(&sti_plugin, conf, countof(conf));
    const struct sti_host *host = fuzz_world("replication", fuzz_byte(&data, &len));
    FUZZ_EXPECT(sti_plugin.life->create(host, conf, &isr, NULL) == STI_OK);

    struct sti_replication_partition *part = lead(isr);
    for (int i = 0; i < REQUESTS_MAX && len > 0; i++) {
        size_t how = fuzz_byte(&data, &len), wanted = fuzz_byte(&data, &len);
        requests[i] = sti_slice_borrow(data, MIN(wanted, len));
        data += requests[i].len;
        len -= requests[i].len;
        log_end += (int64_t)(how / 2);
        isr_progress(part, 0, log_end, log_end);
        calls[i] = (struct sti_peer_incoming){.struct_size = sizeof *calls,
                                              .from_node = FOLLOWER,
                                              .method = how % 2 == 0 ? ISR_FETCH : ISR_STATE,
                                              .request = &requests[i],
                                              .request_count = 1,
                                              .response_bytes_max = MESSAGE_BYTES};
        unanswered++;
        isr_handle_request(isr, &calls[i]);
        fuzz_turn();
        FUZZ_EXPECT(!isr_can_redirect(part, FOLLOWER, -1) && isr_serve_until(part, 0) == 0);
    }

    isr_close(part);
    FUZZ_EXPECT(sti_plugin.life->drain(isr, 0, NULL) == STI_OK);
    fuzz_settle();
    FUZZ_EXPECT(unanswered == 0 && sti_plugin.life->stop(isr, 0, NULL) == STI_OK);

    sti_plugin.life->destroy(isr);
    return 0;
}
