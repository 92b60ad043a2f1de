/* test_seek.c -- list offsets by timestamp finds the first record at or after that time. */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

/* Append one batch with a record for each time. */
static void produce_times(struct fixture *fix, int codec, const int64_t *times, int count)
{
    struct sti_batch_builder *builder = NULL;
    struct produce_call p;
    const uint8_t *data = NULL;
    size_t len = 0;

    assert_int_equal(sti_batch_builder_new(&builder, codec, 0, NULL), STI_OK);
    for (int i = 0; i < count; i++) {
        assert_int_equal(
            sti_batch_builder_append(builder, times[i], NULL, 0, "v", 1, NULL, 0, NULL), STI_OK);
    }

    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 1, 1);
    p.slices[0] = sti_slice_borrow(data, len);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);

    produce_fini(&p);
    sti_batch_builder_free(builder);
}

struct seek {
    struct sti_list_offsets call;
    struct sti_list_offsets_row rows[2], *row_ptrs[2];
    struct flag done;
};

static void seek_done(struct sti_list_offsets *call)
{
    flag_raise(&((struct seek *)call->user)->done);
}

/* Look for two times at once. */
static void seek_init(struct seek *s, const struct sti_request *request, int64_t first,
                      int64_t second)
{
    *s = (struct seek){
        .call = {
            .struct_size = sizeof s->call, .request = request, .row_count = 2, .done = seek_done}};

    for (int i = 0; i < 2; i++) {
        s->rows[i] = (struct sti_list_offsets_row){.struct_size = sizeof s->rows[i],
                                                   .topic = "t",
                                                   .timestamp_ms = i == 0 ? first : second};
        s->row_ptrs[i] = &s->rows[i];
    }

    s->call.rows = s->row_ptrs;
    s->call.user = s;
}

static void seek_from(struct fixture *fix, struct seek *s, const struct sti_request *request,
                      int64_t first, int64_t second)
{
    struct sti_err err;
    seek_init(s, request, first, second);
    assert_int_equal(fix->vt->list_offsets(fix->self, &s->call, &err), STI_OK);
}

static void seek_start(struct fixture *fix, struct seek *s, int64_t first, int64_t second)
{
    seek_from(fix, s, NULL, first, second);
}

static void expect(struct fixture *fix, int64_t timestamp_ms, int64_t offset, int64_t found_ms)
{
    struct seek s;

    seek_start(fix, &s, timestamp_ms, timestamp_ms);
    flag_wait(&s.done, 1);

    for (int i = 0; i < 2; i++) {
        assert_string_equal(s.rows[i].err.msg, "");
        assert_int_equal(s.rows[i].status, STI_OK);
        assert_int_equal(s.rows[i].offset, offset);
        assert_int_equal(s.rows[i].found_ms, found_ms);
    }
}

static void test_inside_batches(void **state)
{
    static const int64_t first[] = {100, 110, 105, 130}, second[] = {90, 200};
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_times(fix, STI_CODEC_NONE, first, 4);
    produce_times(fix, STI_CODEC_ZSTD, second, 2);
    expect(fix, 0, 0, 100);
    expect(fix, 101, 1, 110);
    expect(fix, 111, 3, 130);
    expect(fix, 131, 5, 200);
    expect(fix, 201, -1, -1);
}

/* Where the log begins within a batch, the record that promised the time may be gone. */
static void test_start_within_a_batch(void **state)
{
    static const int64_t first[] = {500, 50, 60}, second[] = {70}, third[] = {80, 400};
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_times(fix, STI_CODEC_NONE, first, 3);
    produce_times(fix, STI_CODEC_NONE, second, 1);
    produce_times(fix, STI_CODEC_NONE, third, 2);
    expect(fix, 300, 0, 500);

    fake_storage_move_start(fix->fs, "t", 0, 1);
    expect(fix, 55, 2, 60);
    expect(fix, 300, 5, 400);
    expect(fix, 401, -1, -1);
}

/* A read that takes its time holds no thread, and a trim under it changes nothing. */
static void test_reads_that_wait(void **state)
{
    static const int64_t times[] = {100, 200, 300};
    struct fixture *fix = *state;
    struct seek s;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_times(fix, STI_CODEC_NONE, times, 3);
    produce_times(fix, STI_CODEC_NONE, times, 3);
    FAKE_SET(fix->fs, hold_reads, true);
    seek_start(fix, &s, 150, 250);
    fake_storage_wait(fix->fs, &fix->fs->reads_held, 1);
    assert_int_equal(flag_get(&s.done), 0);

    fake_storage_move_start(fix->fs, "t", 0, 3);
    assert_int_equal(fake_storage_release_reads(fix->fs), 1);
    flag_wait(&s.done, 1);
    assert_int_equal(s.rows[0].status, STI_OK);
    assert_int_equal(s.rows[0].offset, 4);
    assert_int_equal(s.rows[1].offset, 5);
}

static struct fixture *with_times(void **state)
{
    static const int64_t times[] = {100, 200, 300};
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_times(fix, STI_CODEC_NONE, times, 3);
    return fix;
}

/* A cancelled request ends after its current row. */
static void test_nobody_waits(void **state)
{
    struct fixture *fix = with_times(state);

    for (int late = 0; late <= 1; late++) {
        struct sti_request request = {.struct_size = sizeof request, .principal = "User:anonymous"};
        struct seek s;
        fix_clock_stop();
        request.deadline_us = late == 1 ? sti_now_us(&fix->host) + 50000 : 0;
        FAKE_SET(fix->fs, hold_reads, true);

        unsigned held = fake_storage_get(fix->fs, &fix->fs->reads_held);
        seek_from(fix, &s, &request, 150, 250);
        fake_storage_wait(fix->fs, &fix->fs->reads_held, held + 1);
        fix_clock_resume();

        while (late == 1 && sti_now_us(&fix->host) < request.deadline_us) {
        }

        __atomic_store_n(&request.cancelled, late == 0 ? 1 : 0, __ATOMIC_RELAXED);
        assert_int_equal(fake_storage_release_reads(fix->fs), 1);
        flag_wait(&s.done, 1);
        assert_int_equal(s.rows[0].offset, 1);
        assert_int_equal(s.rows[1].status, late == 1 ? STI_E_TIMED_OUT : STI_E_CANCELLED);
        assert_int_equal(s.rows[1].offset, -1);
    }
}

/* One client has one lookup for each core, whatever it asks for; others do not wait for it. */
static void test_lookups_take_turns(void **state)
{
    enum { MANY = 12 };
    struct fixture *fix = with_times(state);
    ((struct broker *)fix->self)->fair_queues.cpu.per_client_max = 1; /* as with one core */
    struct sti_request one = {.struct_size = sizeof one, .connection = 1}, other = one;
    struct seek many[MANY], s;
    struct sti_request connections[MANY];
    other.principal = "User:other";
    FAKE_SET(fix->fs, hold_reads, true);

    for (int i = 0; i < MANY; i++) {
        connections[i] = one;
        connections[i].connection = (uint64_t)i;
        seek_from(fix, &many[i], &connections[i], 150, 250);
    }

    fake_storage_wait(fix->fs, &fix->fs->reads_held, 1);
    seek_from(fix, &s, &one, STI_OFFSET_LATEST, STI_OFFSET_EARLIEST); /* which reads nothing */
    flag_wait(&s.done, 1);
    seek_from(fix, &s, &other, 150, 250);
    fake_storage_wait(fix->fs, &fix->fs->reads_held, 2);
    test_host_settle(fix->th, NULL);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads_held), 2);
    assert_int_equal(fake_storage_release_reads(fix->fs), 2);

    flag_wait(&s.done, 1);
    for (int i = 0; i < MANY; i++) {
        flag_wait(&many[i].done, 1);
        assert_int_equal(many[i].rows[0].offset, 1);
        assert_int_equal(many[i].rows[1].offset, 2);
    }
}

/* A long request takes turns even without a search. Deletions have turns of their own. */
static void test_many_rows_take_turns(void **state)
{
    enum { ROWS = 100 };
    struct fixture *fix = with_times(state);
    ((struct broker *)fix->self)->fair_queues.cpu.per_client_max = 1; /* as with one core */
    static struct sti_list_offsets_row rows[ROWS], *pointers[ROWS];
    struct seek held, s;
    FAKE_SET(fix->fs, hold_reads, true);
    seek_start(fix, &held, 150, 250);
    fake_storage_wait(fix->fs, &fix->fs->reads_held, 1);

    for (int i = 0; i < ROWS; i++) {
        rows[i] = (struct sti_list_offsets_row){.struct_size = sizeof rows[i], .topic = "t"};
        pointers[i] = &rows[i];
    }

    s = (struct seek){.call = held.call};
    s.call.rows = pointers;
    s.call.row_count = ROWS;
    s.call.user = &s;
    assert_int_equal(fix->vt->delete_records(fix->self, &s.call, NULL), STI_OK);

    flag_wait(&s.done, 1);
    assert_int_equal(rows[ROWS - 1].status, STI_OK);

    for (int i = 0; i < ROWS; i++) {
        rows[i].timestamp_ms = STI_OFFSET_LATEST;
    }

    memset((void *)s.call.state, 0, sizeof s.call.state);
    assert_int_equal(fix->vt->list_offsets(fix->self, &s.call, NULL), STI_OK);
    test_host_settle(fix->th, NULL);
    assert_int_equal(flag_get(&s.done), 1);
    assert_int_equal(fake_storage_release_reads(fix->fs), 1);

    flag_wait(&held.done, 1);
    flag_wait(&s.done, 2);
    assert_int_equal(rows[ROWS - 1].status, STI_OK);
}

static void test_reads_of_headers_take_turns(void **state)
{
    static const int64_t asked[] = {STI_OFFSET_EARLIEST, STI_OFFSET_EPOCH_END};
    struct fixture *fix = with_times(state);

    ((struct broker *)fix->self)->fair_queues.cpu.per_client_max = 1; /* as with one core */
    struct seek held, s[2];
    FAKE_SET(fix->fs, hold_reads, true);
    seek_start(fix, &held, 150, 250);
    fake_storage_wait(fix->fs, &fix->fs->reads_held, 1);

    for (int i = 0; i < 2; i++) {
        seek_init(&s[i], NULL, STI_OFFSET_LATEST, asked[i]);
        s[i].rows[1].flags = STI_OFFSETS_EPOCHS;
        s[i].rows[1].known_epoch = -1;
        assert_int_equal(fix->vt->list_offsets(fix->self, &s[i].call, NULL), STI_OK);
    }

    test_host_settle(fix->th, NULL);
    unsigned done = flag_get(&s[0].done) + flag_get(&s[1].done);
    assert_int_equal(fake_storage_release_reads(fix->fs), 1);

    flag_wait(&held.done, 1);
    for (int i = 0; i < 2; i++) {
        flag_wait(&s[i].done, 1);
        assert_int_equal(s[i].rows[1].status, STI_OK);
    }

    assert_int_equal(done, 0);
}

static void test_failures(void **state)
{
    static const int64_t times[] = {100, 200};
    struct fixture *fix = *state;
    struct fetch_call f;
    struct seek s;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_times(fix, STI_CODEC_NONE, times, 2);
    FAKE_SET(fix->fs, read_status, STI_E_IO);
    seek_start(fix, &s, 150, STI_OFFSET_LATEST);
    flag_wait(&s.done, 1);
    assert_int_equal(s.rows[0].status, STI_E_IO);
    assert_string_equal(s.rows[0].err.msg, "t-0: offset 0: reading or writing stored data failed");
    assert_int_equal(s.rows[0].offset, -1);
    assert_int_equal(s.rows[1].offset, 2);

    FAKE_SET(fix->fs, read_status, STI_OK);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    ((uint8_t *)(uintptr_t)f.rows[0].slices[0].data)[70] ^= 1; /* the fake's own bytes */
    fetch_fini(&f);
    seek_start(fix, &s, 150, STI_OFFSET_LATEST);
    flag_wait(&s.done, 1);
    assert_int_equal(s.rows[0].status, STI_E_DATA_LOSS);
    assert_non_null(strstr(s.rows[0].err.msg, "t-0: the batch at offset 0 cannot be read: CRC"));
    assert_int_equal(s.rows[1].status, STI_OK);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(inside_batches),
        TEST(start_within_a_batch),
        TEST(reads_that_wait),
        TEST(nobody_waits),
        TEST(lookups_take_turns),
        TEST(many_rows_take_turns),
        TEST(reads_of_headers_take_turns),
        TEST(failures),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
