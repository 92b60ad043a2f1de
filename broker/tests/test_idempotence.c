/* test_idempotence.c -- idempotent producers: retries are answered, not appended, also after
 * restarts, failed appends, evictions and lost records. */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"
#include "broker/partition/producers/producers.h"
#include "fixture.h"

/* The sender of the batches; NULL: anonymous. */
static const struct sti_request *sender;

/* One batch of `records` records. */
static void add(struct produce_call *p, int64_t id, int32_t epoch, int32_t sequence, int records)
{
    uint32_t i = p->call.row_count;

    p->call.request = sender;
    produce_add(p, "t", 0, records, 10, 0);

    uint8_t *bytes = p->bytes[i];
    for (int at = 0; at < 8; at++) {
        bytes[43 + at] = (uint8_t)((uint64_t)id >> (56 - 8 * at));
    }

    bytes[51] = (uint8_t)((uint32_t)epoch >> 8);
    bytes[52] = (uint8_t)epoch;

    for (int at = 0; at < 4; at++) {
        bytes[53 + at] = (uint8_t)((uint32_t)sequence >> (24 - 8 * at));
    }

    uint32_t crc = sti_crc32c(0, bytes + 21, p->slices[i].len - 21);
    for (int at = 0; at < 4; at++) {
        bytes[17 + at] = (uint8_t)(crc >> (24 - 8 * at));
    }
}

/* @return the base offset, or a status */
static int64_t produce(struct fixture *fix, int64_t id, int32_t epoch, int32_t sequence,
                       int records)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    add(&p, id, epoch, sequence, records);
    produce_send(fix, &p);
    produce_wait(&p);

    int64_t result = p.rows[0].status == STI_OK ? p.rows[0].base_offset : p.rows[0].status;
    assert_true(p.rows[0].status == STI_OK || p.rows[0].status == STI_E_IDEMPOTENT_REPLAY ||
                p.rows[0].base_offset == -1);

    produce_fini(&p);
    return result;
}

/* The log has the batch already, at `offset`. */
static void check_replay(struct fixture *fix, int64_t id, int32_t epoch, int32_t sequence,
                         int records, int64_t offset)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    add(&p, id, epoch, sequence, records);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(p.rows[0].base_offset, offset);
    produce_fini(&p);
}

static int start(void **state)
{
    int rc = fix_setup(state);
    assert_int_equal(fix_create(*state, "t", 1, NULL, NULL), STI_OK);
    return rc;
}

static void test_retries(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(produce(fix, 7, 0, 0, 10), 0);
    assert_int_equal(produce(fix, 7, 0, 10, 10), 10);
    assert_int_equal(fix_produce(fix, "t", 0, 5), 20);
    check_replay(fix, 7, 0, 0, 10, 0);
    check_replay(fix, 7, 0, 10, 10, 10);
    assert_int_equal(produce(fix, 7, 0, 30, 10), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(produce(fix, 8, 0, 30, 10), STI_E_UNKNOWN_PRODUCER);
    assert_int_equal(produce(fix, 7, 1, 0, 1), 25);
    assert_int_equal(produce(fix, 7, 0, 20, 10), STI_E_FENCED);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 26);
    assert_int_equal(test_host_metric(fix->th, "streamit_producer_replays_total", NULL), 2);
    assert_int_equal(test_host_metric(fix->th, "streamit_producers", NULL), 1);
}

/* Two clients with the same id and epoch, as after a copied virtual machine: one of them loses, and
 * no batch of the other is taken for a retry unless both have sent the same number of records. */
static void test_two_producers_with_one_id(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(produce(fix, 7, 0, 0, 10), 0);
    assert_int_equal(produce(fix, 7, 0, 0, 3), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(produce(fix, 7, 0, 10, 10), 10);
    assert_int_equal(produce(fix, 7, 0, 3, 3), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(produce(fix, 7, 1, 0, 3), 20); /* it takes a new epoch */
    assert_int_equal(produce(fix, 7, 0, 20, 10), STI_E_FENCED);
}

/* Batches of one producer that wait together, a retry among them, are one append. */
static void test_one_append(void **state)
{
    struct fixture *fix = *state;
    struct produce_call first, p, again;

    FAKE_SET(fix->fs, hold_appends, true);
    produce_init(&first, STI_ACKS_LEADER);
    add(&first, 7, 0, 0, 1);
    produce_send(fix, &first);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    produce_init(&p, STI_ACKS_LEADER);
    add(&p, 7, 0, 1, 1);
    add(&p, 7, 0, 2, 1);
    add(&p, 7, 0, 4, 1); /* a gap */
    add(&p, 7, 0, 3, 1);
    add(&p, 7, 0, 1, 1); /* again */
    produce_send(fix, &p);
    produce_init(&again, STI_ACKS_QUORUM);
    add(&again, 7, 0, 0, 1);
    produce_send(fix, &again);
    fake_storage_release_append(fix->fs, "t", 0);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    assert_int_equal(flag_get(&p.done), 0); /* a retry waits for the original */

    fake_storage_release_appends(fix->fs);
    produce_wait(&first);
    produce_wait(&p);
    produce_wait(&again);
    FAKE_SET(fix->fs, hold_appends, false);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->appends), 2);
    assert_int_equal(p.rows[0].base_offset, 1);
    assert_int_equal(p.rows[1].base_offset, 2);
    assert_int_equal(p.rows[2].status, STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(p.rows[3].base_offset, 3);
    assert_int_equal(p.rows[4].status, STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(p.rows[4].base_offset, 1);
    assert_int_equal(again.rows[0].status, STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(again.rows[0].base_offset, 0);

    produce_fini(&first);
    produce_fini(&p);
    produce_fini(&again);
}

/* A retry that waits together with its original fails with it. It is not acknowledged when others
 * have written the offsets that the original would have got. */
static void test_retry_of_a_failed_append(void **state)
{
    struct fixture *fix = *state;
    struct produce_call first, p;

    FAKE_SET(fix->fs, hold_appends, true);
    produce_init(&first, STI_ACKS_LEADER);
    add(&first, 8, 0, 0, 1);
    produce_send(fix, &first);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    produce_init(&p, STI_ACKS_LEADER);
    add(&p, 7, 0, 0, 10);
    add(&p, 7, 0, 0, 10);
    produce_send(fix, &p);
    fake_storage_release_append(fix->fs, "t", 0);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    fake_storage_release_appends(fix->fs);
    FAKE_SET(fix->fs, hold_appends, false);
    FAKE_SET(fix->fs, append_status, STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 10), 1);

    produce_wait(&first);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_DISK_FULL);
    assert_int_equal(p.rows[1].status, STI_E_DISK_FULL);
    assert_int_equal(p.rows[1].base_offset, -1);
    assert_int_equal(produce(fix, 7, 0, 0, 10), 11);

    produce_fini(&first);
    produce_fini(&p);
}

/* A retry whose original was stored earlier is answered, although the append of what waited
 * together with it fails. */
static void test_retry_beside_a_failed_append(void **state)
{
    struct fixture *fix = *state;
    struct produce_call first, p;

    assert_int_equal(produce(fix, 7, 0, 0, 10), 0);
    FAKE_SET(fix->fs, hold_appends, true);
    produce_init(&first, STI_ACKS_LEADER);
    add(&first, 8, 0, 0, 1);
    produce_send(fix, &first);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    produce_init(&p, STI_ACKS_LEADER);
    add(&p, 7, 0, 0, 10);
    add(&p, 7, 0, 10, 10);
    produce_send(fix, &p);
    fake_storage_release_append(fix->fs, "t", 0);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    fake_storage_release_appends(fix->fs);
    produce_wait(&first);
    produce_wait(&p);
    FAKE_SET(fix->fs, append_status, STI_OK);
    assert_int_equal(p.rows[0].status, STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(p.rows[0].base_offset, 0);
    assert_int_equal(p.rows[1].status, STI_E_DISK_FULL);

    produce_fini(&first);
    produce_fini(&p);
}

/* A retry is answered when the original meets the acks that the retry asks for. */
static void test_acks_of_retries(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    FAKE_SET(fix->fr, hold, true);
    assert_int_equal(produce(fix, 7, 0, 0, 10), 0);
    check_replay(fix, 7, 0, 0, 10, 0);

    produce_init(&p, STI_ACKS_QUORUM);
    add(&p, 7, 0, 0, 10);
    produce_send(fix, &p);
    fix_settle(fix, "t", 0);
    assert_int_equal(flag_get(&p.done), 0);

    fake_replication_release(fix->fr);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(p.rows[0].leader_epoch, 0);

    produce_fini(&p);
}

/* A batch that was not appended is not remembered, nor is one that a failure has left out. */
static void test_failed_appends(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(produce(fix, 7, 0, 0, 10), 0);
    FAKE_SET(fix->fs, append_status, STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(produce(fix, 7, 0, 10, 10), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(produce(fix, 8, 0, 0, 10), STI_E_RESOURCE_EXHAUSTED);

    FAKE_SET(fix->fs, append_status, STI_OK);
    assert_int_equal(produce(fix, 7, 0, 20, 10), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(produce(fix, 7, 0, 10, 10), 10);
    assert_int_equal(produce(fix, 8, 0, 0, 10), 20);
    check_replay(fix, 7, 0, 0, 10, 0);
}

/* Stop, with a snapshot as if very many batches had been written. */
static void stop_saved(struct fixture *fix)
{
    struct broker_partition *part = NULL;
    struct sti_err err;

    assert_int_equal(broker_lookup(fix->self, "t", broker_any_topic_id, 0, &part, &err), STI_OK);
    fix_settle(fix, "t", 0);
    part->producers.behind = INT64_MAX;
    broker_partition_unref(part);
    fix_stop(fix);

    char *snapshot = fake_storage_blob(fix->fs, "t", 0, "producers-0.snapshot");
    assert_non_null(snapshot);
    free(snapshot);
}

/* With a snapshot, without, and with one that is corrupt. */
static void test_restarts(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(produce(fix, 7, 0, 0, 10), 0);
    for (int64_t run = 1; run <= 4; run++) {
        if (run % 2 == 1) {
            stop_saved(fix);
            fix_start(fix);
        } else {
            fix_restart(fix);
        }

        check_replay(fix, 7, 0, (int32_t)(run - 1) * 10, 10, (run - 1) * 10);
        assert_int_equal(produce(fix, 7, 0, (int32_t)run * 10, 10), run * 10);
        check_replay(fix, 7, 0, 0, 10, 0);

        if (run >= 3) {
            fix_stop(fix);
            fake_storage_blob_set(fix->fs, "t", 0, "producers-0.snapshot", "no snapshot");
            fake_storage_blob_set(fix->fs, "t", 0, "producers-1.snapshot",
                                  run == 3 ? "" : "neither");
            fix_start(fix);
        }
    }

    assert_int_equal(produce(fix, 9, 0, 1, 1), STI_E_UNKNOWN_PRODUCER);
}

/* After a loss, a retry puts the last batch of a snapshot at its old offset. */
static void test_a_snapshot_of_another_leader_epoch(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(produce(fix, 7, 0, 0, 10), 0);
    assert_int_equal(produce(fix, 8, 0, 0, 10), 10);
    stop_saved(fix);

    fake_storage_cut(fix->fs, "t", 0, 0);
    fix->node.last_end = STI_END_UNCLEAN;
    fix_start(fix);
    assert_int_equal(produce(fix, 9, 0, 0, 10), 0);
    assert_int_equal(produce(fix, 8, 0, 0, 10), 10);

    fix_restart(fix);
    assert_int_equal(produce(fix, 7, 0, 0, 10), 20);
}

/* The log comes back shorter than a snapshot, and grows past it: the snapshot does not count. */
static void test_lost_records(void **state)
{
    struct fixture *fix = *state;
    for (int32_t i = 0; i < 4; i++) {
        assert_int_equal(produce(fix, 7, 0, i * 10, 10), i * 10);
    }

    assert_int_equal(produce(fix, 8, 0, 0, 10), 40);
    stop_saved(fix);
    fake_storage_cut(fix->fs, "t", 0, 20);
    fix->node.last_end = STI_END_UNCLEAN;
    fix_start(fix);
    check_replay(fix, 7, 0, 10, 10, 10);
    assert_int_equal(produce(fix, 7, 0, 30, 10), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(produce(fix, 8, 0, 0, 10), 20);
    assert_int_equal(produce(fix, 7, 0, 20, 10), 30);
    assert_int_equal(produce(fix, 7, 0, 30, 10), 40);
    assert_int_equal(produce(fix, 7, 0, 40, 10), 50);

    fix_restart(fix);
    check_replay(fix, 8, 0, 0, 10, 20);
    check_replay(fix, 7, 0, 0, 10, 0);
}

static void test_evictions(void **state)
{
    struct fixture *fix = fix_new();

    *state = fix;
    fix->conf.defaults.producers_per_partition_max = 2;
    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(produce(fix, 1, 0, 0, 1), 0);
    assert_int_equal(produce(fix, 2, 0, 0, 1), 1);
    assert_int_equal(produce(fix, 3, 0, 0, 1), 2);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(produce(fix, 1, 0, 0, 1), STI_E_UNKNOWN_PRODUCER);
        assert_int_equal(produce(fix, 1, 0, 1, 1), STI_E_UNKNOWN_PRODUCER);
        check_replay(fix, 2, 0, 0, 1, 1);
        assert_int_equal(test_host_metric(fix->th, "streamit_producers", NULL), 2);
        assert_int_equal(test_host_metric(fix->th, "streamit_producers_evicted_total", NULL), 1);
        fix_restart(fix);
    }

    assert_int_equal(produce(fix, 1, 1, 0, 1), 3); /* a new epoch is accepted */

    /* A limit of the cluster replaces that of the node, also for producers that are there. */
    struct topic_call t;
    topic_call_init(&t, "", -1);
    t.call.flags = STI_TOPIC_DEFAULTS;
    topic_call_set(&t, "producers.per.partition.max", "1");
    assert_int_equal(topic_call_run(fix, fix->vt->alter_topic, &t), STI_OK);
    assert_int_equal(produce(fix, 4, 0, 0, 1), 4);
    assert_int_equal(test_host_metric(fix->th, "streamit_producers", NULL), 1);
}

/* ---- owners ---------------------------------------------------------------------------------- */

static int allow(void *self, const struct sti_request *request, int operation, int resource,
                 const char *name, struct sti_err *err)
{
    (void)self, (void)request, (void)operation, (void)resource, (void)name, (void)err;
    return STI_OK;
}

static const struct sti_auth everybody = {.iface = {.struct_size = sizeof(struct sti_auth),
                                                    .major = STI_AUTH_MAJOR,
                                                    .minor = STI_AUTH_MINOR,
                                                    .id = STI_AUTH_ID},
                                          .authorize = allow};

#define USER(name)                                                                                 \
    {                                                                                              \
        .struct_size = sizeof(struct sti_request), .principal = "User:" name, .client_id = "",     \
        .peer = "127.0.0.1:1", .listener = "", .trace_id = ""                                      \
    }
static const struct sti_request shop = USER("shop"), other = USER("other"),
                                anonymous = USER("anonymous");

static int start_secured(void **state)
{
    struct fixture *fix = fix_new();

    *state = fix;
    test_host_provide(fix->th, "everybody", &everybody.iface, fix);
    fix->conf.limits.auth = "everybody";
    fix->conf.partitions.producer_bytes_max = fix_total_for(fix, 4096);

    for (uint64_t i = 0; i < 2; i++) { /* the first key stays */
        const uint64_t key[2] = {1, i};
        size_t len = 0;
        uint8_t *command =
            catalog_encode_level_and_key(CATALOG_LEVEL_PRODUCER_KEY, key, false, &len);
        fake_metadata_append(fix->fm, command, len);
        free(command);
    }

    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    return 0;
}

static int stop_secured(void **state)
{
    sender = NULL;
    return fix_teardown(state);
}

static void id_done(struct sti_init_producer *call)
{
    flag_raise(call->user);
}

/* Get an id for `who`, who also sends the next batches. */
static int64_t id_for(struct fixture *fix, const struct sti_request *who)
{
    struct flag done = {0};
    struct sti_init_producer call = {
        .struct_size = sizeof call, .request = who, .done = id_done, .user = &done};
    struct sti_err err;

    assert_int_equal(fix->vt->init_producer(fix->self, &call, &err), STI_OK);
    flag_wait(&done, 1);
    assert_int_equal(call.status, STI_OK);

    sender = who;
    return call.producer_id;
}

/* Nobody else can use an id, before or after its first batch. The key survives a restart. */
static void test_ids_have_owners(void **state)
{
    struct fixture *fix = *state;
    int64_t id = id_for(fix, &shop);
    const uint64_t key[2] = {1, 0};

    assert_int_equal(producer_id_tag(id), producer_id_tag_of(key, shop.principal));
    for (int32_t round = 0; round < 3; round++) {
        for (int i = 0; i < 2; i++) {
            sender = i == 0 ? &other : &anonymous;
            assert_int_equal(produce(fix, id, 0, 0, 1), STI_E_UNKNOWN_PRODUCER);
            assert_int_equal(produce(fix, id, 0, round, 1), STI_E_UNKNOWN_PRODUCER);
            assert_int_equal(produce(fix, id, 9, 0, 1), STI_E_UNKNOWN_PRODUCER);
        }

        sender = &shop;
        assert_int_equal(produce(fix, id, 0, round, 1), round);
        check_replay(fix, id, 0, 0, 1, 0);

        sender = &other;
        assert_int_equal(produce(fix, id, 0, round + 1, 1), STI_E_UNKNOWN_PRODUCER);

        if (round == 1) {
            fake_metadata_compact(fix->fm);
        }
        fix_restart(fix);
    }
}

/* A producer continues when its client begins to authenticate. */
static void test_anonymous_id_stays_valid(void **state)
{
    struct fixture *fix = *state;
    int64_t id = id_for(fix, &anonymous);

    assert_int_equal(produce(fix, id, 0, 0, 1), 0);
    sender = &shop;
    check_replay(fix, id, 0, 0, 1, 0);
    assert_int_equal(produce(fix, id, 0, 1, 1), 1);
}

static void test_share_of_a_principal(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;
    int64_t kept = id_for(fix, &shop), count = 0;

    assert_int_equal(produce(fix, kept, 0, 0, 1), 0);
    int64_t first = id_for(fix, &other), id = first;
    while (produce(fix, id, 0, 0, 1) >= 0) {
        assert_true(++count < 4096 / 128);
        id = id_for(fix, &other);
    }

    produce_init(&p, STI_ACKS_LEADER);
    add(&p, id, 0, 0, 1);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_THROTTLED);
    assert_string_equal(p.rows[0].err.msg,
                        "t-0: User:other would exceed its share of bytes of remembered producers "
                        "(node.client_share_percent of broker.producer_state_bytes_max = 4096)");

    produce_fini(&p);
    assert_int_equal(produce(fix, first, 0, 1, 1), count + 1); /* known producers continue */
    assert_true(produce(fix, 7, 0, 0, 1) < 0); /* an ID without an owner counts too */
    assert_true(test_host_metric(fix->th, "streamit_producers", NULL) < 2 * 4096 / 128);

    sender = &shop;
    check_replay(fix, kept, 0, 0, 1, 0);
    assert_true(produce(fix, id_for(fix, &shop), 0, 0, 1) > 0);
}

/* At its share, an anonymous client is refused. It would otherwise evict producers, whose first
 * batches could then be stored again. */
static void test_share_of_an_address(void **state)
{
    struct fixture *fix = *state;
    static struct sti_request elsewhere;

    elsewhere = anonymous;
    elsewhere.peer = "10.1.2.3:4";
    sender = &anonymous;

    int64_t count = 0;
    while (produce(fix, count, 0, 0, 1) >= 0) {
        assert_true(++count < 4096 / 128);
    }

    check_replay(fix, 0, 0, 0, 1, 0);
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    struct produce_call p;
    sender = &elsewhere;
    produce_init(&p, STI_ACKS_LEADER);
    add(&p, count, 0, 0, 1);
    p.rows[0].topic = "u";
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);

    produce_fini(&p);
}

/* ---- a long log -------------------------------------------------------------------------------
 */

enum { ROUND = 100 }; /* batches */

/* Append some batches as if they were very many, so that a snapshot of what is before the last one
 * is written. */
static void write_round(struct fixture *fix, struct broker_partition *part)
{
    struct timespec pause = {.tv_nsec = 1000000};

    for (int i = 1; i < ROUND; i++) {
        (void)fix_produce(fix, "t", 0, 1);
    }

    fix_settle(fix, "t", 0);
    int64_t end = atomic_load(&part->offsets.written_end);
    part->producers.behind = INT64_MAX;
    (void)fix_produce(fix, "t", 0, 1);

    for (int i = 0; atomic_load(&part->producers.saving); i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&pause, NULL);
    }

    fix_settle(fix, "t", 0);
    assert_int_equal(part->producers.saved_end, end);
}

/* Snapshots are written while the partition is written to, by any client, and a start reads only
 * what lies behind the newest one. The newest one that no truncation can reach is kept. */
static void test_snapshots(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = NULL;
    struct sti_err err;

    assert_int_equal(broker_lookup(fix->self, "t", broker_any_topic_id, 0, &part, &err), STI_OK);
    assert_int_equal(produce(fix, 7, 0, 0, 1), 0);
    write_round(fix, part);
    assert_int_equal(part->producers.file, 0);

    fake_storage_sync(fix->fs, "t", 0);
    FAKE_SET(fix->fr, hold, true); /* what follows may still be truncated */
    write_round(fix, part);
    assert_int_equal(part->producers.file, 1);

    write_round(fix, part);
    assert_int_equal(part->producers.file, 1);
    broker_partition_unref(part);

    fix_stop(fix);
    fake_storage_cut(fix->fs, "t", 0, 2 * ROUND); /* and the snapshot of the end goes with it */
    fix->node.last_end = STI_END_UNCLEAN;
    fix->fs->headers = 0;
    fix_start(fix);
    check_replay(fix, 7, 0, 0, 1, 0);
    assert_in_range(fake_storage_get(fix->fs, &fix->fs->headers), 1, ROUND + 10);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_retries, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_two_producers_with_one_id, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_one_append, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_retry_of_a_failed_append, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_retry_beside_a_failed_append, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_acks_of_retries, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_failed_appends, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_restarts, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_lost_records, start, fix_teardown),
        cmocka_unit_test_teardown(test_evictions, fix_teardown),
        cmocka_unit_test_setup_teardown(test_ids_have_owners, start_secured, stop_secured),
        cmocka_unit_test_setup_teardown(test_anonymous_id_stays_valid, start_secured, stop_secured),
        cmocka_unit_test_setup_teardown(test_share_of_a_principal, start_secured, stop_secured),
        cmocka_unit_test_setup_teardown(test_share_of_an_address, start_secured, stop_secured),
        cmocka_unit_test_setup_teardown(test_snapshots, start, fix_teardown),
        cmocka_unit_test_setup_teardown(test_a_snapshot_of_another_leader_epoch, start,
                                        fix_teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
