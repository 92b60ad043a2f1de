/* test_queue_records.c -- compares the state machine of a queue with a model that has one slot for
 * each offset. */
#include <stdcountof.h>
#include <string.h>

#include "broker/queues/records.h"
#include "fixture.h"

enum { OFFSETS = 96, BATCH = 6, HOLDERS = 3, ROUNDS = 300, STEPS = 400 };

static struct slot {
    int state, count, fate;
    uint32_t holder;
    uint64_t due_us;
    int unlocked_at; /* a step */
    bool released;
} model[OFFSETS + 2 * BATCH];
static int end, step, snapshot_at, stored_at;
static uint64_t now_us, seed;
static struct group_config config;
static struct queue_record entries[OFFSETS];
static struct queue_records records;

static int pick(int count)
{
    seed = seed * UINT64_C(6364136223846793005) + 1;
    return (int)((seed >> 33) % (uint64_t)count);
}

static uint32_t count_of(int state)
{
    uint32_t count = 0;
    for (int i = 0; i < end; i++) {
        count += model[i].state == state;
    }
    return count;
}

/* Return an offset near an unfinished record, or near the end. */
static int pick_offset(void)
{
    int offset = pick(end + 1);
    while (offset < end && model[offset].state == QUEUE_FINISHED) {
        offset++;
    }
    return MIN(offset, OFFSETS - 1);
}

static bool is_held(int offset, uint32_t holder)
{
    return offset < end && model[offset].state == QUEUE_LOCKED && model[offset].holder == holder;
}

static bool is_alone(const struct slot *slot)
{
    return slot->count > 0 && slot->count + 1 >= (int)config.delivery_count_limit;
}

static bool is_suspect(const struct slot *slot)
{
    return !slot->released && 2 * slot->count >= (int)config.delivery_count_limit;
}

static void unlock(struct slot *slot, bool released)
{
    bool crashes_again = is_suspect(slot) && !released;
    uint64_t wait_ms =
        crashes_again ? QUEUE_SUSPECT_BACKOFF_MS : config.retry_backoff_ms << slot->count;

    *slot = (struct slot){.state = QUEUE_WAITING,
                          .count = slot->count + 1,
                          .unlocked_at = step,
                          .released = released};
    slot->fate = slot->count >= (int)config.delivery_count_limit ? GROUP_QUEUE_EXHAUSTED : 0;
    slot->due_us = slot->fate != 0 ? 0 : now_us + wait_ms * 1000;
}

static void lock(void)
{
    int first = pick_offset() / BATCH * BATCH, expected[BATCH] = {0}, got[BATCH] = {0};
    struct queue_demand demand = {.holder = (uint32_t)pick(HOLDERS)};
    struct buffer out = {0};
    uint32_t acquired = 0, size = UINT32_MAX;

    demand.wanted = 1 + (uint32_t)pick(4);
    demand.acquired = pick(4) == 0;

    demand.exact = pick(2) == 0;
    for (int i = first; i < first + BATCH && (!demand.exact || acquired < demand.wanted); i++) {
        if (i < end && model[i].state == QUEUE_AVAILABLE && is_suspect(&model[i])) {
            size =
                MAX((uint32_t)BATCH, demand.acquired + demand.wanted) / 2; /* up to a limit of 5 */
        }
        if (acquired + demand.acquired >= size) {
            break;
        }

        if (i == end && (uint32_t)end - count_of(QUEUE_FINISHED) < config.unfinished_max) {
            model[end++] = (struct slot){.state = QUEUE_AVAILABLE};
        }
        if (i >= end || model[i].state != QUEUE_AVAILABLE) {
            continue;
        }

        if (!is_alone(&model[i]) || acquired + demand.acquired == 0) {
            model[i].state = QUEUE_LOCKED;
            model[i].holder = demand.holder;
            model[i].due_us = now_us + config.lock_ms * UINT64_C(1000);
            expected[i - first] = model[i].count + 1;
            acquired++;
        }

        if (is_alone(&model[i])) {
            break;
        }
    }

    assert_int_equal(
        queue_records_lock(&records, first, first + BATCH - 1, &demand, &config, now_us, &out),
        acquired);

    const struct sti_queue_lock *locks = (const void *)out.data;
    for (size_t k = 0; k < out.len / sizeof *locks; k++) {
        bool returns = pick(8) == 0;
        for (int64_t i = locks[k].first; i <= locks[k].last; i++) {
            got[i - first] = locks[k].delivery_count;
            model[i].state = returns ? QUEUE_AVAILABLE : QUEUE_LOCKED;
        }
        queue_records_return(&records, &locks[k], returns ? demand.holder : HOLDERS);
    }

    assert_memory_equal(got, expected, sizeof got);
    free(out.data);
}

static void apply(struct slot *slot, int type)
{
    if (type <= STI_QUEUE_ACCEPT) {
        slot->state = QUEUE_FINISHED;
    } else if (type == STI_QUEUE_RENEW) {
        slot->due_us = now_us + config.lock_ms * UINT64_C(1000);
    } else {
        unlock(slot, type == STI_QUEUE_RELEASE);
        slot->fate = type == STI_QUEUE_REJECT ? GROUP_QUEUE_REJECTED : slot->fate;
        slot->due_us = slot->fate != 0 ? 0 : slot->due_us;
    }
}

static void acknowledge(void)
{
    struct sti_queue_ack acks[2];
    struct sti_queue_row row = {.acks = acks, .ack_count = pick(2) == 0 ? 1 : 2};
    uint32_t applied[STI_QUEUE_RENEW + 1] = {0}, count = row.ack_count;
    int at = pick_offset();
    uint32_t holder = model[at].holder;
    bool allowed = true;

    for (uint32_t k = 0; k < count; k++) {
        acks[k] = (struct sti_queue_ack){.first = at, .last = at + pick(2)};
        for (acks[k].type = pick(5); at <= acks[k].last; at++) {
            bool repeats =
                at < end && model[at].state == QUEUE_FINISHED && acks[k].type <= STI_QUEUE_ACCEPT;
            allowed = allowed && (is_held(at, holder) || repeats);
        }
    }

    for (uint32_t k = 0; allowed && k < count; k++) {
        for (int64_t i = acks[k].first; i <= acks[k].last; i++) {
            apply(&model[i], acks[k].type);
        }
    }

    assert_int_equal(queue_records_acknowledge(&records, &row, holder, &config, now_us, applied),
                     allowed ? STI_OK : STI_E_PRECONDITION);
}

static void tick(void)
{
    uint32_t expired = 0;

    now_us += BROKER_TICK_US;
    for (struct slot *slot = model; slot < model + end; slot++) {
        if (slot->state == QUEUE_LOCKED && slot->due_us <= now_us) {
            unlock(slot, false);
            expired++;
        } else if (slot->state == QUEUE_WAITING && slot->due_us <= now_us &&
                   slot->unlocked_at < stored_at) {
            slot->state = slot->fate == 0 ? QUEUE_AVAILABLE : QUEUE_DEAD;
        }
    }
    assert_int_equal(queue_records_expire(&records, &config, now_us), expired);
}

static void abandon(void)
{
    uint32_t holder = (uint32_t)pick(4 * HOLDERS), held = 0;

    for (int i = 0; i < end; i++) {
        if (is_held(i, holder)) {
            unlock(&model[i], false);
            held++;
        }
    }

    assert_int_equal(queue_records_held_by(&records, holder), held > 0);
    assert_int_equal(queue_records_abandon(&records, holder, &config, now_us), held);
}

static void skip_or_bury(void)
{
    int offset = pick_offset();
    bool skips = offset == end || model[offset].state == QUEUE_AVAILABLE;

    end += offset == end;
    if (skips || model[offset].state == QUEUE_DEAD) {
        model[offset].state = QUEUE_FINISHED;
    }

    assert_int_equal(queue_records_skip(&records, offset, offset), skips);
    queue_records_finish_dead(&records, offset, offset);
}

/* Begin a write. Sometimes a new leader continues from it, with a shorter log. */
static void snapshot(void)
{
    struct buffer out = {0}, shelf = {0};

    queue_records_snapshot(&records, &out, &shelf);
    assert_int_equal(shelf.len, 0);
    snapshot_at = step;

    if (pick(16) == 0) {
        struct group_queue_state state = {.end = records.end,
                                          .ranges = (const void *)out.data,
                                          .range_count =
                                              (uint32_t)(out.len / sizeof *state.ranges)};

        records = (struct queue_records){.entries = entries, .capacity = OFFSETS};
        queue_records_restore(&records, &state);
        end -= pick(MIN(end, BATCH) + 1);
        queue_records_cut(&records, end);

        for (struct slot *slot = model; slot < model + end; slot++) {
            slot->released = false;
            if (slot->state != QUEUE_FINISHED) {
                slot->state = slot->fate == 0 ? QUEUE_AVAILABLE : QUEUE_DEAD;
            }
        }
    }

    free(out.data);
}

static void stored(void)
{
    queue_records_stored(&records);
    stored_at = snapshot_at;
}

static void compare(void)
{
    const struct queue_record *first = NULL;

    assert_int_equal(records.end, end);
    for (int state = 0; state < QUEUE_FINISHED; state++) {
        assert_int_equal(records.in_state[state], count_of(state));
    }

    for (const struct queue_record *record = entries; record < entries + records.count; record++) {
        const struct slot *slot = &model[record->offset];
        assert_true(record->state == slot->state && record->delivery_count == slot->count &&
                    record->fate == slot->fate);
        first = first == NULL && record->state == QUEUE_AVAILABLE ? record : first;
    }

    assert_ptr_equal(queue_records_first_available(&records), first);
    assert_true(records.count <= 2 * queue_records_unfinished(&records));
}

static void random_histories_match_the_model(void **state)
{
    static void (*const actions[])(void) = {lock,        lock,         lock,     acknowledge,
                                            acknowledge, acknowledge,  tick,     tick,
                                            abandon,     skip_or_bury, snapshot, stored};
    (void)state;

    for (uint32_t round = 0; round < ROUNDS; round++) {
        config = (struct group_config){.lock_ms = 24,
                                       .retry_backoff_ms = round % 3 * 4,
                                       .delivery_count_limit = 1 + round % 5,
                                       .unfinished_max = 1 + round % 23,
                                       .may_renew = true};
        records = (struct queue_records){.entries = entries, .capacity = OFFSETS};
        end = snapshot_at = stored_at = 0;

        for (step = 1; step < STEPS; step++) {
            actions[pick(countof(actions))]();
            compare();
        }
    }
}

static void malformed_acknowledgements_are_refused(void **state)
{
    static const struct sti_queue_ack bad[][2] = {
        {{-1, 0, 1, 0}, {1, 1, 1, 0}}, {{0, 1, 1, 0}, {1, 2, 1, 0}},
        {{0, 0, 1, 0}, {2, 1, 1, 0}},  {{0, 0, 1, 0}, {1, 1, 5, 0}},
        {{0, 0, -1, 0}, {1, 1, 1, 0}}, {{0, INT64_MAX, 2, 0}, {INT64_MAX, INT64_MAX, 1, 0}}};
    uint32_t applied[STI_QUEUE_RENEW + 1] = {0};
    (void)state;

    records = (struct queue_records){.end = 10};
    for (size_t i = 0; i < countof(bad); i++) {
        struct sti_queue_row row = {.acks = bad[i], .ack_count = 2};
        assert_int_equal(queue_records_acknowledge(&records, &row, 1, &config, 0, applied),
                         STI_E_INVALID_ARGUMENT);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(random_histories_match_the_model),
        cmocka_unit_test(malformed_acknowledgements_are_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
