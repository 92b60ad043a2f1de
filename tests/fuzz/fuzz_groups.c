/* fuzz_groups.c -- fuzzes the decoder for the records of the offsets topic.
 *
 * Each record of the input has one byte (1: no value), a two-byte key length, a two-byte value
 * length, the key and the value. The decoded state is encoded and decoded again, and must be the
 * same. A classic group is also run through a rebalance, whatever its record says. Each value is
 * also decoded as the state of a queue, which nodes send to each other, and as the subscription and
 * the assignment of a classic member, whose group then becomes mixed and classic again.
 */
#include <string.h>

#include "broker/groups/state/mixed.h"
#include "broker/groups/state/queue.h"
#include "broker/groups/state/records.h"
#include "fuzz.h"

enum { PARTITIONS_MAX = 64 };

/* Consume up to `len` bytes of the input, and return them in a separate allocation. */
static uint8_t *take(const uint8_t **data, size_t *left, uint32_t *len)
{
    *len = *len < *left ? *len : (uint32_t)*left;
    uint8_t *copy = malloc(*len + 1u);
    FUZZ_EXPECT(copy != NULL);

    memcpy(copy, *data, *len);
    *data += *len;
    *left -= *len;
    return copy;
}

static void check_queue_state(uint8_t *data, uint32_t len)
{
    struct group_queue_record record;
    struct group_queue_range *ranges;
    struct buffer again = {.len = 0};
    if (group_queue_decode(data, len, &record, &ranges) == STI_OK) {
        const struct group_partition p = {.metadata = (char *)data, .metadata_len = len};
        int64_t last = -1, unfinished = 0;
        for (uint32_t i = 0; i < record.state.range_count; i++) {
            FUZZ_EXPECT(last < ranges[i].first && ranges[i].first <= ranges[i].last);
            last = ranges[i].last;
            unfinished += last - ranges[i].first + 1;
        }

        const struct group_queue_counts counts = group_queue_count(&p, 0);
        FUZZ_EXPECT(last < record.state.end && counts.unfinished + counts.failed == unfinished);
        group_queue_encode(&again, &record);
        FUZZ_EXPECT(again.len <= len && group_queue_is_valid(again.data, again.len, record.offset));
    }

    free(again.data);
    free(ranges);
}

static void check_consumer_bytes(const uint8_t *data, uint32_t len)
{
    static const uint8_t no_topics[10], topic_id[16];
    static const char *const topics[] = {"t"};

    for (int is_assignment = 0; is_assignment < 2; is_assignment++) {
        struct group_table table = {.partitions_max = PARTITIONS_MAX};
        struct consumer_group *group = group_get(&table, "g", NULL);
        const struct sti_classic_entry protocol = {.name = "",
                                                   .data = is_assignment ? no_topics : data,
                                                   .len = is_assignment ? sizeof no_topics : len};
        const struct sti_classic_entry *const protocols[] = {&protocol};

        group_classic_begin(group);
        struct group_member *member = group_classic_add(group, "member", "", "", "");
        FUZZ_EXPECT(group_topic_put(group, "t", topic_id, PARTITIONS_MAX, NULL) != NULL);
        FUZZ_EXPECT(group_classic_set_protocols(member, protocols, 1, NULL));
        FUZZ_EXPECT(group_classic_set_assignment(member, data, is_assignment ? len : 0));
        group_classic_set_phase(group, GROUP_STABLE, 0);

        if (group_mixed_check(group, GROUP_NAMES_MAX, NULL) == STI_OK) {
            FUZZ_EXPECT(group_subscribe(group, member, topics, 1, NULL) != NULL);
            group_mixed_begin(group, 0);
            FUZZ_EXPECT(member->revoking <= PARTITIONS_MAX && group_mixed_is_over(group));
            group_mixed_end(group, 0);
        }
        group_clear(&table);
    }
}

static void read_input(struct group_table *table, const uint8_t *data, size_t len)
{
    while (len > 0) {
        struct sti_err err;
        bool gone = fuzz_byte(&data, &len) == 1;
        uint32_t key_len = (uint32_t)fuzz_byte(&data, &len) << 8;

        key_len += fuzz_byte(&data, &len);
        uint32_t value_len = (uint32_t)fuzz_byte(&data, &len) << 8;
        value_len += fuzz_byte(&data, &len);
        uint8_t *key = take(&data, &len, &key_len), *value = take(&data, &len, &value_len);
        const struct sti_record record = {.key = key,
                                          .value = gone ? NULL : value,
                                          .key_len = key_len,
                                          .value_len = gone ? 0 : value_len};
        int rc = group_read_record(table, &record, &err);
        FUZZ_EXPECT(rc == STI_OK || rc == STI_E_UNSUPPORTED || rc == STI_E_CORRUPT_BATCH);
        check_queue_state(value, value_len);
        check_consumer_bytes(value, value_len);

        free(key);
        free(value);
    }

    GROUP_FOR_EACH (group, table) {
        /* Two members with one instance id would get the same key. No coordinator admits them. */
        for (uint32_t i = group->member_count; group->classic == NULL && i > 0; i--) {
            struct group_member *member = group->members[i - 1];
            if (member->instance_id[0] != '\0' &&
                group_find_instance(group, member->instance_id) != member) {
                group_remove_member(group, member);
            }
        }
        group_set_stored(group, INT32_MAX);
    }

    FUZZ_EXPECT(group_read_end(table, NULL) == STI_OK);
}

/* Encode the whole table as one batch. */
static void write_table(const struct group_table *table, struct sti_batch_builder *builder)
{
    GROUP_FOR_EACH (group, table) {
        for (uint32_t t = 0; t < group->topic_count; t++) {
            const struct group_topic *topic = group->topics[t];
            for (int32_t i = 0; i < topic->count; i++) {
                const struct group_partition *p = &topic->partitions[i];
                struct sti_group_row row = {.topic = topic->name,
                                            .partition = i,
                                            .offset = p->offset,
                                            .last_epoch = p->last_epoch,
                                            .metadata = p->metadata,
                                            .metadata_len = p->metadata_len};

                memcpy(row.topic_id, topic->id, sizeof row.topic_id);
                if (p->offset >= 0) {
                    FUZZ_EXPECT(group_write_offset(builder, group->name, group, &row, NULL, 0,
                                                   NULL) == STI_OK);
                }
            }
        }

        group->split = false; /* all parts are written */
        group->stored_epoch = -1;
        FUZZ_EXPECT(group_write_group(builder, group, 1, NULL) == STI_OK);
    }
}

static void read_batch(struct group_table *table, const uint8_t *data, size_t len)
{
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_record record;
    struct sti_err err;

    FUZZ_EXPECT(sti_batch_iter_init(&iter, data, len, STI_BATCH_INFLATED_MAX, NULL) == STI_OK);
    while (sti_batch_iter_next(&iter, &record, NULL) == STI_OK) {
        FUZZ_EXPECT(group_read_record(table, &record, &err) == STI_OK);
    }

    sti_batch_iter_fini(&iter);
    FUZZ_EXPECT(group_read_end(table, NULL) == STI_OK);
}

/* Remove the members of each classic group one by one, with a new generation after each. */
static void rebalance_all(const struct group_table *table)
{
    GROUP_FOR_EACH (group, table) {
        if (group->kind == GROUP_SERVER_DRIVEN && group_mixed_is_over(group)) {
            group_mixed_end(group, 0);
        }

        while (group->classic != NULL && group->member_count > 0) {
            for (uint32_t i = 0; i < group->member_count; i++) {
                struct group_classic_member *member = group->members[i]->classic;
                FUZZ_EXPECT(member != NULL && group->members[i]->subscription == NULL);
                member->joined = member->protocol_count > 0;
            }
            group_classic_next_generation(group, 0);
            group_classic_remove(group, group->members[0], 0);
        }
        FUZZ_EXPECT(group->classic == NULL || group->classic->phase == GROUP_EMPTY);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    struct group_table first = {.partitions_max = PARTITIONS_MAX};
    struct group_table second = {.partitions_max = PARTITIONS_MAX};
    struct sti_batch_builder *builder[2];
    const uint8_t *written[2];
    size_t lens[2];

    read_input(&first, data, len);
    for (int i = 0; i < 2; i++) {
        FUZZ_EXPECT(sti_batch_builder_new(&builder[i], STI_CODEC_NONE, 0, NULL) == STI_OK);
        write_table(i == 0 ? &first : &second, builder[i]);

        if (sti_batch_builder_count(builder[i]) == 0) {
            FUZZ_EXPECT(i == 0);
            sti_batch_builder_free(builder[0]);
            group_clear(&first);
            return 0;
        }

        FUZZ_EXPECT(sti_batch_builder_finish(builder[i], &written[i], &lens[i], NULL) == STI_OK);
        if (i == 0) {
            read_batch(&second, written[0], lens[0]);
        }
    }

    /* Groups in the same hash slot may change their order, but the lengths must still be equal. */
    FUZZ_EXPECT(lens[0] == lens[1]);

    if (first.by_name.count == 1) {
        FUZZ_EXPECT(memcmp(written[0], written[1], lens[0]) == 0);
    }

    sti_batch_builder_free(builder[0]);
    sti_batch_builder_free(builder[1]);
    rebalance_all(&first);
    group_clear(&first);
    group_clear(&second);
    return 0;
}
