/* transaction_fixture.c -- makes the calls of transactional producers, and reads committed
 * records. */
#include "transaction_fixture.h"

#include <stdio.h>
#include <string.h>

#include "broker/transactions/shard.h"

static void called(struct sti_transaction_call *call)
{
    flag_raise(&((struct producer *)call->user)->done);
}

static void visited(struct sti_transaction_call *call, const struct sti_transaction_info *info)
{
    struct producer *p = call->user;
    p->visits++;
    p->state = info->state;
    p->rows = info->row_count;
}

static void visited_producer(struct sti_transaction_call *call,
                             const struct sti_producer_info *info)
{
    ((struct producer *)call->user)->visits += info->first_offset >= 0;
}

int call_once(struct fixture *fix, struct producer *p, int operation, int32_t value)
{
    struct sti_transaction_row row = {.struct_size = sizeof row, .topic = "t", .partition = value};
    struct sti_transaction_row *rows[] = {&row};
    struct sti_transaction_call call = {.struct_size = sizeof call,
                                        .operation = operation,
                                        .request = &p->request,
                                        .transaction = p->t,
                                        .rows = rows,
                                        .row_count = 1,
                                        .group = "g",
                                        .timeout_ms =
                                            p->timeout_ms != 0 ? p->timeout_ms : TIMEOUT_MS,
                                        .commit = value != 0,
                                        .visit = visited,
                                        .visit_producer = visited_producer,
                                        .done = called,
                                        .user = p};

    p->done.raised = p->visits = 0;
    p->request.received_us = virtual_host_now_us(vh);
    assert_int_equal(fix->vt->transaction(fix->self, &call, NULL), STI_OK);

    flag_wait(&p->done, 1);
    p->leader_hint = call.leader_hint;
    p->err = call.err;

    if (call.producer_id >= 0 &&
        (call.producer_id != p->t.producer_id || call.epoch != p->t.epoch)) {
        p->t.producer_id = call.producer_id;
        p->t.epoch = call.epoch;
        p->sequences[0] = p->sequences[1] = 0;
    }

    return call.status;
}

int call(struct fixture *fix, struct producer *p, int operation, int32_t value)
{
    int rc = call_once(fix, p, operation, value);
    for (int i = 0; rc == STI_E_UNAVAILABLE && i < 100; i++) {
        virtual_host_run(vh, MOMENT_US);
        rc = call_once(fix, p, operation, value);
    }
    return rc;
}

int end(struct fixture *fix, struct producer *p, bool commit)
{
    return call(fix, p, STI_TRANSACTION_END, commit);
}

struct producer start(struct fixture *fix, const char *id, uint32_t flags)
{
    struct producer p = {.t = {.id = id, .producer_id = -1, .flags = flags},
                         .request = broker_internal_request};
    (void)fix_create(fix, "t", 2, NULL, NULL);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_INIT, 0), STI_OK);
    return p;
}

void send_begin(struct fixture *fix, struct producer *p, int32_t partition, struct produce_call *c)
{
    produce_init(c, STI_ACKS_QUORUM);
    c->key = p->key;
    produce_add(c, "t", partition, 1, 10, 1000);
    uint8_t *rest = c->bytes[0] + STI_BATCH_PATCH_LEN;
    sti_batch_number(rest, c->slices[0].len, p->t.producer_id, p->t.epoch,
                     p->sequences[partition]++);
    sti_batch_set_transactional(rest, c->slices[0].len, true);
    c->call.transaction = &p->t;
    c->call.request = &p->request;
    produce_send(fix, c);
}

int send_one(struct fixture *fix, struct producer *p, int32_t partition)
{
    struct produce_call c;
    send_begin(fix, p, partition, &c);
    produce_fini(&c);
    p->sequences[partition] -= c.rows[0].status != STI_OK;
    return c.rows[0].status;
}

/* Append the offsets of the visible batches of a fetch to `text`. */
static void print_visible(const struct sti_fetch_row *row, char *text)
{
    size_t count;
    const struct sti_aborted *aborted = sti_fetch_aborted(row, &count);
    for (uint32_t i = 0; i < row->slice_count;
         i++) { /* the fake storage has a slice for each batch */
        struct sti_batch_header header;
        assert_int_equal(sti_batch_check(&row->slices[i], 1, STI_CHECK_CRC | STI_CHECK_RECORDS,
                                         UINT32_MAX, &header, NULL),
                         STI_OK);
        if (sti_batch_is_visible(&header, aborted, count)) {
            snprintf(text + strlen(text), TEXT_MAX - strlen(text), "%d ", (int)header.base_offset);
        }
    }
}

const char *visible(struct fixture *fix, int32_t partition)
{
    static char text[TEXT_MAX];
    int64_t offset = 0, stable = 1;

    text[0] = '\0';
    virtual_host_run(vh, MOMENT_US);

    while (offset < stable) {
        struct fetch_call f;
        fetch_init(&f, 0);
        fetch_add(&f, "t", partition, offset);
        f.call.isolation = STI_READ_COMMITTED;
        f.rows[0].max_bytes = 1;
        fetch_send(fix, &f);
        fetch_wait(&f);
        assert_int_equal(f.rows[0].status, STI_OK);

        print_visible(&f.rows[0], text);
        offset = f.rows[0].next_offset;
        stable = f.rows[0].last_stable;
        fetch_fini(&f);
    }

    snprintf(text + strlen(text), TEXT_MAX - strlen(text), "<%d", (int)stable);
    return text;
}

struct broker_partition *partition_of(struct fixture *fix, int32_t partition)
{
    struct broker_partition *part;
    assert_int_equal(broker_lookup(fix->self, "t", broker_any_topic_id, partition, &part, NULL),
                     STI_OK);
    return part;
}
