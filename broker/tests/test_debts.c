/* test_debts.c -- when a client waits because it owes time of the disk or of the cores. */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/journal/journal.h"
#include "broker/partition/producer_id.h"
#include "broker/transactions/transactions.h"
#include "fake_storage.h"
#include "lib/base/cores.h"
#include "pauses_fixture.h"
#include "streamit/internal/control.pb-c.h"

/* Let the storage report a sync of the first partition of `topic`. */
static void report_sync(struct fixture *fix, const char *topic, uint32_t flags)
{
    const struct sti_storage_partition *log = part_of(fix, topic, 0)->store;
    log->events->syncing(log->ctx, flags);
}

/* Let `periods` pass. A background sync of "wide" runs in the first `sync_steps` of each.
 * @return the periods in which the appends of "wide" waited for the disk */
static unsigned periods_owed(struct fixture *fix, unsigned periods, unsigned sync_steps)
{
    struct brk_partition *wide = part_of(fix, "wide", 0);
    unsigned owed = 0;
    for (; periods > 0; periods--) {
        report_sync(fix, "wide", STI_SYNCING_BEGINS);
        for (unsigned i = 0; i < STEPS; i++) {
            if (i == sync_steps) {
                report_sync(fix, "wide", 0);
            }
            (void)fix_produce(fix, "light", 0, 1);
            virtual_host_run(vh, STEP_US);
        }
        if (sync_steps == STEPS) {
            report_sync(fix, "wide", 0);
        }
        owed += atomic_load(&wide->load->owes_disk);
    }
    return owed;
}

static uint32_t hints_of_next_append(struct fixture *fix)
{
    struct produce_call call;
    produce_init(&call, STI_ACKS_NONE);
    produce_add(&call, "wide", 0, 1, 10, 1000);
    produce_send(fix, &call);
    virtual_host_run(vh, BRK_PERIOD_US);
    produce_wait(&call);
    produce_fini(&call);
    return fix->fs->append_flags & STI_APPEND_SYNC_SOON;
}

static void a_heavy_owner_pays_while_others_wait_for_its_background_syncs(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog, late;
    pause_begin(fix, &backlog);
    struct brk_partition *wide = part_of(fix, "wide", 0), *light = part_of(fix, "light", 0);
    report_sync(fix, "wide", STI_SYNCING_BEGINS | STI_SYNCING_AWAITED);
    assert_int_equal(periods_owed(fix, 8, STEPS), 0); /* only its own sync is awaited */
    report_sync(fix, "light", STI_SYNCING_BEGINS | STI_SYNCING_AWAITED);
    assert_int_equal(periods_owed(fix, 8, STEPS * 4 / 10), 0);
    assert_true(atomic_load(&wide->load->syncs_soon) && !atomic_load(&light->load->syncs_soon));
    assert_int_equal(hints_of_next_append(fix), STI_APPEND_SYNC_SOON);
    atomic_fetch_add(&light->load->busy, WIDE);
    (void)periods_owed(fix, 2, 0);
    assert_int_equal(periods_owed(fix, 8, STEPS), 0); /* the other owner is as heavy */
    atomic_fetch_sub(&light->load->busy, WIDE);
    wide->leads = false;
    assert_int_equal(periods_owed(fix, 8, STEPS), 0);
    wide->leads = true;
    assert_in_range(periods_owed(fix, 24, STEPS), 21, 23); /* it never waits for ever */
    produce_init(&late, STI_ACKS_NONE);
    produce_add(&late, "wide", WIDE, 1, 10, 1000);
    produce_send(fix, &late);
    assert_int_equal(periods_owed(fix, 4, 0), 4);
    assert_int_equal(atomic_load(&part_of(fix, "wide", WIDE)->offsets.written_end), 0);
    assert_in_range(periods_owed(fix, 6, 0), 3, 4);
    assert_int_equal(atomic_load(&part_of(fix, "wide", WIDE)->offsets.written_end), 1);
    produce_wait(&late);
    produce_fini(&late);
    report_sync(fix, "wide", STI_SYNCING_BEGINS);
    virtual_host_run(vh, 24 * BRK_PERIOD_US); /* "light" has left */
    assert_false(atomic_load(&wide->load->syncs_soon) || atomic_load(&pauses_of(fix)->ticking));
    backlog_end(fix, &backlog, "wide");
}

static void a_heavy_owner_does_not_pay_for_another_heavy_one(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog, second;
    pause_begin(fix, &backlog);
    backlog_begin(fix, &second, "second");
    (void)periods_owed(fix, 2, 0);
    report_sync(fix, "second", STI_SYNCING_BEGINS | STI_SYNCING_AWAITED);
    assert_int_equal(periods_owed(fix, 8, STEPS), 0);
    assert_false(atomic_load(&part_of(fix, "wide", 0)->load->syncs_soon));
    backlog_end(fix, &second, "second");
    backlog_end(fix, &backlog, "wide");
}

static void an_owner_does_not_become_heavy_when_an_equal_one_leaves(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    struct brk_load *wide = part_of(fix, "wide", 0)->load, *light = part_of(fix, "light", 0)->load;
    atomic_fetch_add(&light->busy, WIDE);
    (void)periods_owed(fix, 2, 0);
    while (fix->host.clock_us(fix->host.ctx, STI_CLOCK_REALTIME) / STEP_US % STEPS != 0) {
        virtual_host_run(vh, STEP_US);
    }
    atomic_fetch_sub(&light->busy, WIDE);
    report_sync(fix, "light", STI_SYNCING_BEGINS | STI_SYNCING_AWAITED);
    report_sync(fix, "wide", STI_SYNCING_BEGINS);
    virtual_host_run(vh, 4 * BRK_PERIOD_US);
    assert_false(atomic_load(&wide->owes_disk));
    backlog_end(fix, &backlog, "wide");
}

/* Go to the start of the next period, while "light" gets records. */
static void period_end(struct fixture *fix)
{
    do {
        (void)step(fix, SUFFERS);
    } while (fix->host.clock_us(fix->host.ctx, STI_CLOCK_REALTIME) / STEP_US % STEPS != 1);
}

static void appends_wait_while_the_syncs_of_their_owner_outlast_its_pauses(void **state)
{
    enum { FEW = 16, CALLS = 3 * FEW };
    static struct produce_call calls[CALLS];
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    struct brk_partition *part = part_of(fix, "wide", WIDE);
    (void)paused_percent(fix, SUFFERS, 2);
    assert_int_equal(atomic_load(&part->load->syncing_appends_max), 0);
    report_sync(fix, "wide", STI_SYNCING_BEGINS);
    (void)paused_percent(fix, SUFFERS, 2);
    period_end(fix);
    for (int i = 0; i < CALLS; i++) {
        produce_init(&calls[i], STI_ACKS_NONE);
        produce_add(&calls[i], "wide", WIDE, 1, 10, 1000);
        produce_send(fix, &calls[i]);
        virtual_host_run(vh, 1);
    }
    assert_int_equal(atomic_load(&part->offsets.written_end), FEW);
    virtual_host_run(vh, BRK_PERIOD_US); /* those that have waited share an append */
    assert_int_equal(atomic_load(&part->offsets.written_end), CALLS);
    for (int i = 0; i < CALLS; i++) {
        produce_wait(&calls[i]);
        produce_fini(&calls[i]);
    }
    /* Between its pauses, only a wide owner has a limit. */
    (void)paused_percent(fix, STEADY, 36);
    period_end(fix);
    atomic_fetch_add(&part->load->busy, 300);
    (void)paused_percent(fix, STEADY, 2);
    assert_false(atomic_load(&part->load->paused));
    assert_in_range(atomic_load(&part->load->syncing_appends_max), 2 * FEW, 300);
    atomic_fetch_sub(&part->load->busy, 300);
    (void)paused_percent(fix, STEADY, 8); /* a gap in a flood */
    assert_int_equal(atomic_load(&part->load->syncing_appends_max), FEW);
    virtual_host_run(vh, 24 * BRK_PERIOD_US);
    assert_int_equal(atomic_load(&part->load->syncing_appends_max), 0);
    report_sync(fix, "wide", 0);
    backlog_end(fix, &backlog, "wide");
}

/* A writer on a slow disk syncs all the time, and each of its writes takes long. */
static void the_syncs_of_a_light_owner_are_no_overload(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    struct brk_load *light = part_of(fix, "light", 0)->load;
    report_sync(fix, "light", STI_SYNCING_BEGINS | STI_SYNCING_AWAITED);
    atomic_fetch_add(&light->busy, 1);
    (void)paused_percent(fix, SPORADIC, 36);
    assert_in_range(paused_percent(fix, SPORADIC, 32), 0, 2);
    atomic_fetch_sub(&light->busy, 1);
    report_sync(fix, "light", STI_SYNCING_AWAITED);
    backlog_end(fix, &backlog, "wide");
}

/* A user writes small entries as fast as it may, for four seconds. @return the MB written */
static uint64_t written_mb(struct fixture *fix, enum brk_log_length length)
{
    enum { BYTES = 100000, SECONDS = 4 };
    static struct brk_backlog backlog;
    struct list_node entry = {0};
    uint64_t bytes = 0;
    memset(&backlog, 0, sizeof backlog);
    backlog.broker = fix->self;
    backlog.topic = CAT_OFFSETS_TOPIC;
    backlog.length = length;
    brk_backlog_add(&backlog, "User:eve", &entry);
    for (unsigned i = 0; i < SECONDS * 1000000 / STEP_US; i++) {
        bytes += journal_write(&backlog, &entry, BYTES);
        virtual_host_run(vh, STEP_US);
    }
    return bytes / 1000000;
}

static void count_warning(void *warnings, int32_t node_id, const char *event)
{
    (void)node_id;
    *(unsigned *)warnings += strcmp(event, "coordinator_writes_delayed") == 0;
}

/* Each rate comes with a credit of four seconds. */
static void a_long_log_lowers_the_rate_of_its_writers(void **state)
{
    struct fixture *fix = *state;
    static unsigned warnings;
    static struct sti_metric delayed;
    const uint64_t *delays = &delayed.cells[sti_metric_shard()].value;
    ((struct broker *)fix->self)->metrics.coordinator_writes_delayed = &delayed;
    virtual_host_watch(vh, count_warning, &warnings);
    assert_true(written_mb(fix, BRK_LOG_SHORT) > 1000);
    assert_int_equal(warnings + *delays, 0);
    assert_in_range(written_mb(fix, BRK_LOG_OVERDUE), 4, 8);
    assert_int_equal(warnings, 1);
    assert_true(*delays > 0);
    assert_in_range(written_mb(fix, BRK_LOG_LONG), 32, 64);
    assert_int_equal(warnings, 2);
}

/* A user commits in transactions, `count` times in each step. @return the percentage that waited */
static unsigned commits_paused_percent(struct fixture *fix, unsigned count)
{
    enum { PERIODS = 10 };
    static struct brk_backlog backlog;
    struct list_node entry = {0};
    struct brk_load *load =
        brk_load_of(fix->self, ledger_owner_key(&(struct sti_request){.principal = "User:eve"}));
    unsigned waits = 0;
    uint64_t due_us;
    memset(&backlog, 0, sizeof backlog);
    backlog.broker = fix->self;
    brk_backlog_add(&backlog, "User:eve", &entry);
    for (unsigned i = 0; i < PERIODS * STEPS * count; i++) {
        if (brk_backlog_begin(&backlog, &due_us)) {
            assert_ptr_equal(brk_backlog_next(&backlog), &entry);
            brk_backlog_charge_batch(&backlog);
            brk_backlog_charge(&backlog, 100);
            brk_backlog_add(&backlog, "User:eve", &entry);
        } else {
            waits++;
        }
        if (i % count == 0) {
            if (records_due(SUFFERS, i / count, brk_load_pause_left_us(fix->self, load) > 0) > 0) {
                (void)fix_produce(fix, "light", 0, 1);
            }
            virtual_host_run(vh, STEP_US);
        }
    }
    return waits * 100 / (PERIODS * STEPS * count);
}

static void only_many_commits_in_transactions_are_a_load(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    assert_int_equal(commits_paused_percent(fix, 1), 0); /* 410 a second */
    assert_false(brk_owners_compete(fix->self));
    assert_in_range(commits_paused_percent(fix, 4), 30, 65);
}

static void count_response(struct sti_peer_incoming *incoming, int status,
                           const struct sti_err *err, const struct sti_slice *response,
                           uint32_t response_count)
{
    (void)err;
    (void)response;
    (void)response_count;
    ((unsigned *)incoming->user)[status != STI_OK]++;
}

/* Let another node send the markers of `owner`. */
static void serve_markers(struct broker *broker, uint64_t owner, struct sti_peer_incoming *incoming)
{
    Streamit__Internal__MarkersRequest m = STREAMIT__INTERNAL__MARKERS_REQUEST__INIT;
    size_t len;
    m.producer_id = INT64_C(1) << PRODUCER_ID_TRANSACTIONAL_BIT;
    m.number = 1;
    m.owner = owner;
    uint8_t *data = cat_pack(&m.base, &len);
    const struct sti_slice slice = sti_slice_borrow(data, len);
    incoming->request = &slice;
    incoming->request_count = 1;
    brk_transactions_serve_markers(broker, incoming);
    incoming->request = NULL;
    free(data);
}

static void markers_for_offsets_wait_in_the_pause_of_their_client(void **state)
{
    static const struct sti_peer peer = {.respond = count_response};
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    const struct brk_pauses *pauses = &broker->partitions->pauses;
    struct produce_call backlog;
    unsigned responses[2] = {0}; /* served and refused */
    struct sti_peer_incoming incoming = {.user = responses};
    pause_begin(fix, &backlog);
    uint64_t wide = pauses->owners[part_of(fix, "wide", 0)->load - pauses->loads];
    broker->cluster->peer.vtable = (const void *)&peer;
    serve_markers(broker, 0, &incoming);
    assert_int_equal(responses[0], 1);
    serve_markers(broker, wide, &incoming);
    assert_int_equal(responses[0], 1);
    virtual_host_run(vh, BRK_PERIOD_US);
    assert_int_equal(responses[0], 2);

    /* The node no longer serves when the pause ends. */
    for (int i = 0; !step(fix, SUFFERS) || brk_pause_left_us(part_of(fix, "wide", 0)) == 0; i++) {
        assert_true(i < 4 * STEPS);
    }
    serve_markers(broker, wide, &incoming);
    assert_int_equal(responses[0] + responses[1], 2);
    atomic_store(&broker->state, BRK_CREATED);
    virtual_host_run(vh, BRK_PERIOD_US);
    atomic_store(&broker->state, BRK_SERVING);
    assert_int_equal(responses[1], 1);
    broker->cluster->peer.vtable = NULL;
    backlog_end(fix, &backlog, "wide");
}

static struct brk_load *load_of(struct fixture *fix, const char *principal)
{
    return brk_load_of(fix->self, ledger_owner_key(&(struct sti_request){.principal = principal}));
}

/* The header of a batch with one write of each of two clients. */
static struct sti_batch_header batch_of(struct fixture *fix, const char *first, const char *second)
{
    static struct brk_backlog backlog;
    struct list_node entries[2];
    struct sti_batch_builder *builder;
    struct sti_batch_header header;
    const uint8_t *data;
    size_t len;
    uint64_t due_us;
    memset(entries, 0, sizeof entries);
    backlog.broker = fix->self;
    brk_backlog_add(&backlog, first, &entries[0]);
    brk_backlog_add(&backlog, second, &entries[1]);
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    assert_true(brk_backlog_begin(&backlog, &due_us));
    while (brk_backlog_next(&backlog) != NULL) {
        assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&fix->host), "k", 1, "v", 1,
                                                  NULL, 0, NULL),
                         STI_OK);
        brk_backlog_write(&backlog, builder);
    }
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    assert_int_equal(sti_batch_header_decode(data, len, &header, NULL), STI_OK);
    sti_batch_builder_free(builder);
    return header;
}

/* The load for which a follower of an internal topic counts a batch, or NULL. */
static const struct brk_load *counted_for(struct fixture *fix, struct sti_batch_header header)
{
    atomic_store(&pauses_of(fix)->shared, false);
    atomic_store(&pauses_of(fix)->ticking, false);
    atomic_store(&pauses_of(fix)->last, NULL);
    brk_load_copied(&(struct brk_partition){.broker = fix->self}, &header);
    return atomic_load(&pauses_of(fix)->last);
}

static void a_follower_counts_a_new_batch_of_a_coordinator_for_its_lightest_client(void **state)
{
    struct fixture *fix = *state;
    struct brk_load *eve = load_of(fix, "User:eve"), *shop = load_of(fix, "User:shop");
    atomic_store(&eve->busy, 2);
    assert_ptr_equal(counted_for(fix, batch_of(fix, "User:eve", "User:shop")), shop);
    assert_ptr_equal(counted_for(fix, batch_of(fix, "User:shop", "User:eve")), shop);
    atomic_store(&eve->busy, 0);
    unsigned tags = 0;
    for (unsigned i = 0; i < 100; i++) {
        tags += counted_for(fix, batch_of(fix, "User:eve", "User:shop")) == shop;
    }
    assert_in_range(tags, 30, 70);
    atomic_store(&eve->paused, true);
    struct sti_batch_header header = batch_of(fix, "User:eve", "User:shop");
    assert_ptr_equal(counted_for(fix, header), shop);

    header.base_sequence ^= 1 << 20; /* a client that this node does not know */
    const struct brk_load *unknown = counted_for(fix, header);
    assert_true(unknown != NULL && unknown != shop && unknown != eve);
    header.max_timestamp -= 60000;
    assert_null(counted_for(fix, header));
}

/* Commit a transaction with a group. @return true if that counted as a write of its client */
static bool commit_counts(struct fixture *fix, struct producer *p, bool with_topic)
{
    assert_int_equal(call(fix, p, STI_TRANSACTION_ADD_GROUP, 0), STI_OK);
    if (with_topic) {
        assert_int_equal(call(fix, p, STI_TRANSACTION_ADD, 0), STI_OK);
    }
    assert_int_equal(end(fix, p, true), STI_OK);
    uint32_t writes = 0;
    for (int i = 0; i < BRK_PERIOD_TICKS; i++) {
        writes += atomic_exchange(&load_of(fix, p->request.principal)->appends[i], 0);
    }
    return writes > 0;
}

static void a_transaction_counts_as_a_write_if_it_has_only_offsets(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    brk_ticker_stop(&pauses_of(fix)->ticker); /* it would take the counts */
    atomic_store(&pauses_of(fix)->ticking, true);
    assert_false(commit_counts(fix, &p, true));
    assert_true(commit_counts(fix, &p, false));
}

/* "wide" and "light" both get small writes. @return the percentage for which "wide" was paused */
static unsigned reported_paused_percent(struct fixture *fix, uint32_t reported, unsigned periods)
{
    struct brk_pauses *pauses = pauses_of(fix);
    uint64_t wide = pauses->owners[part_of(fix, "wide", 0)->load - pauses->loads];
    unsigned sum = 0;
    for (unsigned i = 0; i < periods; i++) {
        if (reported > 0) {
            brk_load_reported(fix->self, wide, reported);
            brk_load_reported(fix->self, wide, 1); /* by a third node */
        }
        for (unsigned k = 0; k < STEPS; k++) {
            sum += step(fix, SUFFERS);
            if (k % 10 == 0 && brk_pause_left_us(part_of(fix, "wide", 0)) == 0) {
                (void)fix_produce(fix, "wide", 0, 1);
            }
        }
    }
    return sum * 100 / (periods * STEPS);
}

static void an_owner_that_is_heavy_on_another_node_is_paused_while_that_is_reported(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "wide", 1, NULL, NULL), STI_OK);
    assert_int_equal(reported_paused_percent(fix, 0, 4), 0);
    assert_in_range(reported_paused_percent(fix, WIDE, 20), 35, 55);
    (void)reported_paused_percent(fix, 0, 14);
    assert_int_equal(reported_paused_percent(fix, 0, 4), 0);
    assert_false(brk_owners_compete(fix->self));
}

static unsigned reports;

static void count_report(struct broker *broker, uint64_t owner, uint32_t load)
{
    assert_in_range(load, WIDE / 2, WIDE + 1);
    assert_true(atomic_load(&brk_load_of(broker, owner)->busy) >= WIDE);
    reports++;
}

static void a_heavy_owner_is_reported_in_every_fourth_period(void **state)
{
    struct fixture *fix = *state;
    struct brk_partitions *parts = ((struct broker *)fix->self)->partitions;
    static struct brk_partitions_callbacks callbacks;
    struct produce_call backlog;
    callbacks = *parts->callbacks;
    callbacks.heavy = count_report;
    parts->callbacks = &callbacks;
    pause_begin(fix, &backlog);
    assert_int_equal(reports, 1);
    (void)paused_percent(fix, SUFFERS, 8);
    assert_int_equal(reports, 3);
    backlog_end(fix, &backlog, "wide");
}

/* A client uses `percent` of the cores outside its pauses, while "light" gets records.
 * @return the percentage of the time for which that client was paused, after a warm-up */
static unsigned calls_paused_percent(struct fixture *fix, uint64_t client, enum writer writer,
                                     unsigned percent)
{
    enum { WARM_UP = 48 * STEPS, MEASURED = 32 * STEPS };
    const struct meter *meter = brk_pauses_meter(fix->self);
    uint64_t used_us = (uint64_t)cores_available() * STEP_US * percent / 100;
    unsigned count = 0;
    for (unsigned i = 0; i < WARM_UP + MEASURED; i++) {
        bool paused = meter_is_paused(meter->spend(meter->ctx, client, 0), sti_now_us(&fix->host));
        (void)meter->spend(meter->ctx, client, paused ? 0 : used_us);
        count += paused && i >= WARM_UP;
        if (records_due(writer, i, paused) > 0) {
            (void)fix_produce(fix, "light", 0, 1);
        }
        brk_load_writer(part_of(fix, "light", 0), client,
                        0); /* its own writes must not hide others */
        virtual_host_run(vh, STEP_US);
    }
    return count * 100 / MEASURED;
}

static void a_client_that_uses_the_cores_is_paused_while_that_helps(void **state)
{
    enum { READER = 77 };
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    assert_int_equal(calls_paused_percent(fix, READER, SUFFERS, 25), 0);
    assert_false(atomic_load(&pauses_of(fix)->ticking));
    assert_in_range(calls_paused_percent(fix, READER, SUFFERS, 100), 55, 62);
    assert_false(brk_owners_compete(fix->self));
    assert_int_equal(calls_paused_percent(fix, ledger_owner_key(NULL), SUFFERS, 100),
                     0); /* itself */
    assert_in_range(calls_paused_percent(fix, READER, SUFFERS, 50), 28, 38);
    assert_in_range(calls_paused_percent(fix, READER, STEADY, 100), 1, 2);
    virtual_host_run(vh, 3 * BRK_PERIOD_US);
    assert_false(atomic_load(&pauses_of(fix)->ticking));
}

static void writes_to_the_topic_of_another_owner_count_at_the_meter(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    const struct brk_load *writer = brk_load_of(fix->self, ledger_owner_key(NULL));
    assert_int_equal(atomic_load(&writer->time_paid_us), 0);
    (void)fix_produce(fix, "light", 0, 1);
    assert_int_not_equal(atomic_load(&writer->time_paid_us), 0);
    assert_int_equal(atomic_load(&part_of(fix, "light", 0)->load->time_paid_us), 0);
}

static void topics_without_an_owner_cannot_make_users_share_a_debt(void **state)
{
    enum { USERS = 64 };
    struct fixture *fix = *state;
    bool taken[BRK_LOADS] = {0};
    char name[32];
    for (unsigned i = 0; i < BRK_LOADS; i++) {
        (void)snprintf(name, sizeof name, "topic-%u", i);
        assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
        taken[part_of(fix, name, 0)->load - pauses_of(fix)->loads] = true;
    }
    for (unsigned i = 0; i < USERS; i++) {
        (void)snprintf(name, sizeof name, "User:%u", i);
        const struct brk_load *load =
            brk_load_of(fix->self, ledger_owner_key(&(struct sti_request){.principal = name}));
        assert_false(taken[load - pauses_of(fix)->loads]);
        taken[load - pauses_of(fix)->loads] = true;
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST_PAUSES(a_heavy_owner_pays_while_others_wait_for_its_background_syncs),
        TEST_PAUSES(a_heavy_owner_does_not_pay_for_another_heavy_one),
        TEST_PAUSES(an_owner_does_not_become_heavy_when_an_equal_one_leaves),
        TEST_PAUSES(appends_wait_while_the_syncs_of_their_owner_outlast_its_pauses),
        TEST_PAUSES(the_syncs_of_a_light_owner_are_no_overload),
        TEST_PAUSES(a_long_log_lowers_the_rate_of_its_writers),
        TEST_PAUSES(markers_for_offsets_wait_in_the_pause_of_their_client),
        TEST_PAUSES(a_follower_counts_a_new_batch_of_a_coordinator_for_its_lightest_client),
        TEST_PAUSES(a_transaction_counts_as_a_write_if_it_has_only_offsets),
        TEST_PAUSES(an_owner_that_is_heavy_on_another_node_is_paused_while_that_is_reported),
        TEST_PAUSES(a_heavy_owner_is_reported_in_every_fourth_period),
        TEST_PAUSES(only_many_commits_in_transactions_are_a_load),
        TEST_PAUSES(a_client_that_uses_the_cores_is_paused_while_that_helps),
        TEST_PAUSES(writes_to_the_topic_of_another_owner_count_at_the_meter),
        TEST_PAUSES(topics_without_an_owner_cannot_make_users_share_a_debt),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
