/* read_coalescing.c -- reads a steady stream of small requests at intervals, instead of one by one.
 *
 * Most of the cost of a small request is the wake-up of the loop, the read and the send. So if one
 * turn of a connection finds several requests, the loop ignores its input for `gather_us`. The next
 * turn then handles all that has arrived. Other connections are served in the meantime, and so is
 * the output of this one. A client with one request in flight never starts such a pause. Neither do
 * requests that have only piled up during a stall, and arrive too slowly to share a pause.
 *
 * A pause must not lower the rate of a client that waits for responses before it sends more, for
 * example because of a limit on requests in flight. So the first pause, and every PROBE_EVERY-th
 * after it, is a probe: it is extended by a quarter, and more input must arrive in that time.
 *
 * A pause is wasted if its probe fails, or if it gathers only one request. The connection then
 * incurs a debt of DEBT_FACTOR intervals, and gets no pauses while it owes more than DEBTS_FREE of
 * them. Wasted pauses thus take about 1 % of its time, and a single mishap costs nothing.
 */
#include <sys/ioctl.h>

#include "net_internal.h"

enum {
    PROBE_EVERY = 16,
    PROBE_PART = 4,
    DEBT_FACTOR = 128,
    DEBTS_FREE = 2,
    BYTES_MAX = 48 << 10 /* with more input in a turn, a pause could fill the TCP window */
};

void net_conn_count_request(struct net_conn *conn)
{
    conn->gather.requests++;
}

static uint32_t unread_bytes(const struct net_conn *conn)
{
    int bytes = 0;
    return ioctl(conn->fd, FIONREAD, &bytes) == 0 ? (uint32_t)bytes : 0;
}

static uint64_t debt_us(const struct net_conn *conn)
{
    return (uint64_t)conn->net->conf.gather_us * DEBT_FACTOR;
}

/* True if a pause would gather two requests, at the rate since the previous read. */
static bool is_dense(const struct net_conn *conn)
{
    const struct net_gather *gather = &conn->gather;
    return gather->pauses > 0 ||
           (uint64_t)gather->requests * conn->net->conf.gather_us >= 2 * gather->unread_us;
}

static bool is_worth_a_pause(const struct net_conn *conn)
{
    const struct net_gather *gather = &conn->gather;

    if (conn->net->conf.gather_us == 0 || gather->requests <= 1 || !is_dense(conn)) {
        return false;
    }

    /* Pauses would slow down a client that waits for its responses. */
    bool in_debt = gather->owed_until_us > conn->loop->now_us + DEBTS_FREE * debt_us(conn);
    if (gather->waited || in_debt) {
        return false;
    }

    if (conn->closed || conn->paused || conn->resumed) {
        return false;
    }

    /* unread_bytes comes last, because it costs a system call. */
    return gather->bytes < BYTES_MAX && gather->bytes + unread_bytes(conn) < BYTES_MAX;
}

void net_gather_turn_begin(struct net_conn *conn)
{
    conn->gather.requests = 0;
    conn->gather.bytes = 0;
    conn->gather.unread_us = conn->loop->now_us - conn->read_us;
}

void net_gather_turn_end(struct net_conn *conn)
{
    struct net_gather *gather = &conn->gather;
    struct net_loop *loop = conn->loop;

    if (list_is_linked(&gather->node)) {
        return; /* a turn for output, during the pause */
    }

    if (is_worth_a_pause(conn)) {
        gather->probing = gather->pauses++ % PROBE_EVERY == 0;
        gather->until_us = loop->now_us + conn->net->conf.gather_us;
        list_push_back(&loop->gathering, &gather->node);
        return;
    }

    if (gather->waited || (gather->pauses > 0 && gather->requests == 1)) {
        gather->owed_until_us = MAX(gather->owed_until_us, loop->now_us) + debt_us(conn);
    }

    gather->pauses = 0;
    gather->waited = false;
}

bool net_gather_is_over(struct net_conn *conn)
{
    struct net_gather *gather = &conn->gather;
    uint64_t now_us = conn->loop->now_us;
    if (now_us < gather->until_us) {
        return false;
    }

    if (gather->probing) {
        gather->probing = false;
        gather->probed_bytes = unread_bytes(conn);
        if (gather->probed_bytes > 0) {
            gather->until_us = now_us + conn->net->conf.gather_us / PROBE_PART;
            return false;
        }
    }

    gather->waited = gather->probed_bytes > 0 && unread_bytes(conn) == gather->probed_bytes;
    gather->probed_bytes = 0;
    return true;
}
