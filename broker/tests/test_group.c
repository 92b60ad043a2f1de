/* test_group.c -- random histories of one group's state machine, including the replay of its
 * records. With a seed as its argument, the program prints one history step by step.
 *
 * Clients join, poll, lose responses, release partitions late, crash, restart and commit. The
 * coordinator fails over to one that has only the stored state. After each step:
 *
 *   - no two members read the same partition;
 *   - a member may commit its own partitions, and none that another member reads.
 *
 * A replay skips records as a compaction would. It must give the stored members, partitions and
 * owners.
 *
 * After the faults stop, every partition must have exactly one reader.
 */
#include <fnmatch.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "broker/groups/state/records.h"
#include "fakes.h"
#include "lib/base/hash.h"

enum { CLIENTS = 6, TOPICS = 3, PARTITIONS = 5, STEPS = 400, SEEDS = 60, LOG_MAX = 4096 };

struct client {
    bool alive, fixed; /* a fixed client is a static member */
    char id[16], instance[16];
    int32_t epoch;
    const char *topics[2];
    uint32_t topic_count;
    bool reads[TOPICS][PARTITIONS];
    bool late[TOPICS][PARTITIONS]; /* revoked, but still being read */
};

struct world {
    struct resource_pool pool;
    struct pool_account *owners[2];
    struct group_table table;
    struct client clients[CLIENTS];
    int32_t counts[TOPICS];
    int64_t offsets[TOPICS][PARTITIONS]; /* acknowledged */
    uint8_t *log[LOG_MAX];               /* batches of records */
    size_t lens[LOG_MAX], logged;
    uint64_t random, now_us;
    unsigned ids;
    bool verbose;
};

static const char *const names[TOPICS] = {"a", "b", "c"};
static const struct sti_binding plugin = {.vtable = &fake_assignment.iface};

static uint32_t any(struct world *w, uint32_t below)
{
    w->random = w->random * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)(w->random >> 33) % below;
}

static struct consumer_group *group_of(struct world *w)
{
    struct consumer_group *group = group_get(&w->table, "g", w->owners[0]);
    assert_non_null(group);
    return group;
}

/* ---- the log */

static struct sti_batch_builder *batch_begin(void)
{
    struct sti_batch_builder *builder;
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    return builder;
}

static void batch_store(struct world *w, struct sti_batch_builder *builder)
{
    const uint8_t *data;
    size_t len;

    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    assert_true(w->logged < LOG_MAX);
    w->log[w->logged] = malloc(len);
    assert_non_null(w->log[w->logged]);

    memcpy(w->log[w->logged], data, len);
    w->lens[w->logged++] = len;
    sti_batch_builder_free(builder);
}

static bool is_replaced(const struct sti_record *records, size_t i, size_t count)
{
    for (size_t k = i + 1; k < count; k++) {
        if (records[k].key_len == records[i].key_len &&
            memcmp(records[k].key, records[i].key, records[i].key_len) == 0) {
            return true;
        }
    }
    return false;
}

/* Replay the log. Up to a random point, it lacks the records that a later one has replaced. */
static void log_read(struct world *w, struct group_table *table)
{
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_record *records = calloc(w->logged * (4 * CLIENTS + 2) + 1, sizeof *records);
    struct sti_err err;
    size_t count = 0;

    assert_non_null(records);
    for (size_t i = 0; i < w->logged; i++) {
        assert_int_equal(
            sti_batch_iter_init(&iter, w->log[i], w->lens[i], STI_BATCH_INFLATED_MAX, NULL),
            STI_OK);
        while (sti_batch_iter_next(&iter, &records[count], NULL) == STI_OK) {
            count++;
        }
    }

    size_t compacted = any(w, (uint32_t)count + 1);
    for (size_t i = 0; i < count; i++) {
        if (i >= compacted || !is_replaced(records, i, count)) {
            assert_int_equal(group_read_record(table, &records[i], &err), STI_OK);
        }
    }

    assert_int_equal(group_read_end(table, &err), STI_OK);
    sti_batch_iter_fini(&iter);
    free(records);
}

static void check_replay(struct world *w, const struct consumer_group *group)
{
    struct group_table table = {.pool = &w->pool};

    log_read(w, &table);
    const struct consumer_group *copy = group_find(&table, "g");
    assert_non_null(copy);
    assert_int_equal(copy->epoch, group->epoch);
    assert_int_equal(copy->member_count, group->member_count);
    assert_ptr_equal(copy->charge.account, group->charge.account);

    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct group_member *a = group->members[i], *b = group_find_member(copy, a->id);
        assert_non_null(b);
        assert_int_equal(a->epoch, b->epoch);
        assert_int_equal(a->revoking, b->revoking);
        assert_ptr_equal(a->charge.account, b->charge.account);
        assert_true(group_has_topics(b->subscription, (const char *const *)a->subscription->topics,
                                     a->subscription->topic_count));
    }

    for (uint32_t t = 0; t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        for (int32_t i = 0; i < topic->count; i++) {
            const struct group_member *a = topic->partitions[i].assignee;
            const struct group_partition *p = group_find_partition(copy, topic->name, topic->id, i);
            assert_string_equal(a == NULL ? "" : a->id,
                                p == NULL || p->assignee == NULL ? "" : p->assignee->id);
        }
    }

    group_clear(&table);
}

static void group_store(struct world *w, struct consumer_group *group)
{
    if (group->epoch == 0) {
        return;
    }

    struct sti_batch_builder *builder = batch_begin();
    assert_int_equal(group_write_group(builder, group, 1, NULL), STI_OK);
    batch_store(w, builder);
    group_set_stored(group, group->epoch);

    if (any(w, 32) == 0) {
        check_replay(w, group);
    }
}

/* ---- events --------------------------------------------------------------------------------- */

/* Update the topics of the group, assign its partitions and reconcile. */
static void work(struct world *w)
{
    static const uint8_t id[16] = {1};
    struct consumer_group *group = group_of(w);

    for (int t = 0; t < TOPICS; t++) {
        struct group_topic *topic =
            group_topic_put(group, names[t], id, w->counts[t], w->owners[0]);
        assert_non_null(topic);

        topic->ready = true;
        for (struct group_subscription *s = group->subscriptions; s != NULL; s = s->next) {
            if (s->members > 0 &&
                group_matches((const char *const *)s->topics, s->topic_count, names[t])) {
                group_match_add(s, topic);
            }
        }
    }

    group_mark_subscribed(group);
    assert_int_equal(group_assign(group, &plugin, NULL), STI_OK);
    group_reconcile(group, w->now_us);
}

static void forget(struct client *c)
{
    c->alive = false;
    c->id[0] = '\0';
    c->epoch = 0;
    memset(c->reads, 0, sizeof c->reads);
    memset(c->late, 0, sizeof c->late);
}

/* Deliver an assignment. The client may keep reading revoked partitions for a while. */
static void learn(struct world *w, struct client *c, const struct consumer_group *group,
                  struct group_member *member)
{
    for (int t = 0; t < TOPICS; t++) {
        const struct group_topic *topic = group_find_topic(group, names[t]);
        for (int32_t i = 0; i < w->counts[t]; i++) {
            const struct group_partition *p = &topic->partitions[i];
            bool may = p->assignee == member && p->revoke_epoch == 0;
            c->late[t][i] = !may && c->reads[t][i] && any(w, 3) == 0;
            c->reads[t][i] = may || c->late[t][i];
        }
    }

    c->epoch = member->epoch;
    snprintf(c->id, sizeof c->id, "%s", member->id);
}

static void poll(struct world *w, struct client *c, bool calm)
{
    struct sti_group_row rows[TOPICS * PARTITIONS];
    const struct sti_group_row *pointers[TOPICS * PARTITIONS];
    const struct group_times times = {.now_us = w->now_us, .session_ms = 10, .rebalance_ms = 10};
    struct consumer_group *group = group_of(w);
    struct group_member *member;
    struct sti_err err;
    char id[16];
    struct sti_group_poll call = {.struct_size = sizeof call,
                                  .group = "g",
                                  .member_id = c->id,
                                  .member_epoch = c->epoch,
                                  .instance_id = c->fixed ? c->instance : "",
                                  .topics = c->topics,
                                  .topic_count = c->topic_count,
                                  .owned = pointers};

    for (int t = 0; t < TOPICS; t++) {
        for (int32_t i = 0; i < PARTITIONS; i++) {
            if (c->late[t][i] && (calm || any(w, 2) == 0)) {
                c->late[t][i] = c->reads[t][i] = false;
            }

            if (c->reads[t][i]) {
                rows[call.owned_count] = (struct sti_group_row){.topic = names[t], .partition = i};
                pointers[call.owned_count] = &rows[call.owned_count];
                call.owned_count++;
            }
        }
    }

    snprintf(id, sizeof id, "m%u", ++w->ids);
    int rc = group_member_poll(group, &call, &times, id, w->owners[any(w, 16) == 0], &member, &err);
    if (rc != STI_OK) {
        assert_true(rc == STI_E_UNKNOWN_MEMBER || rc == STI_E_FENCED);
        forget(c);
        return;
    }

    c->alive = true;
    work(w);

    if (calm || any(w, 5) > 0) {
        group_store(w, group);
    }

    if (member->epoch != c->epoch && member->epoch <= group->stored_epoch) {
        member->notified_epoch = member->epoch;
        if (calm || any(w, 5) > 0) { /* else the response is lost */
            learn(w, c, group, member);
        }
    }
}

static void commit(struct world *w, const struct client *c)
{
    int t = (int)any(w, TOPICS);
    int32_t i = (int32_t)any(w, (uint32_t)w->counts[t]);
    struct consumer_group *group = group_of(w);
    const struct group_member *member = group_find_member(group, c->id);
    const struct group_topic *topic = group_find_topic(group, names[t]);
    bool accepted = member != NULL && topic != NULL && i < topic->count &&
                    group_is_assignee(&topic->partitions[i], member, c->epoch);

    if (member != NULL && c->reads[t][i]) {
        assert_true(accepted);
    }

    for (int k = 0; k < CLIENTS && accepted; k++) {
        const struct client *other = &w->clients[k];
        assert_true(other == c || !other->reads[t][i] ||
                    group_find_member(group, other->id) == NULL);
    }

    if (accepted) {
        struct sti_group_row row = {
            .topic = names[t], .topic_id = {1}, .partition = i, .offset = ++w->offsets[t][i]};
        struct sti_batch_builder *builder = batch_begin();
        assert_int_equal(group_write_offset(builder, "g", group, &row, NULL, 1, NULL), STI_OK);
        batch_store(w, builder);
        topic->partitions[i].offset = row.offset;
    }
}

/* Replace the state in memory by a replay of the log, and check the offsets. */
static void fail_over(struct world *w)
{
    group_clear(&w->table);
    log_read(w, &w->table);
    struct consumer_group *group = group_of(w);

    for (int t = 0; t < TOPICS; t++) {
        const struct group_topic *topic = group_find_topic(group, names[t]);
        for (int32_t i = 0; i < w->counts[t]; i++) {
            int64_t offset = topic == NULL || i >= topic->count || topic->partitions[i].offset < 0
                                 ? 0
                                 : topic->partitions[i].offset;
            assert_int_equal(offset, w->offsets[t][i]);
        }
    }
}

static void check(struct world *w)
{
    struct consumer_group *group = group_of(w);

    for (int t = 0; t < TOPICS; t++) {
        for (int32_t i = 0; i < PARTITIONS; i++) {
            int readers = 0;
            for (int k = 0; k < CLIENTS; k++) {
                const struct client *c = &w->clients[k];
                readers += c->reads[t][i] && group_find_member(group, c->id) != NULL;
            }
            assert_true(readers <= 1);
        }
    }
}

static void step(struct world *w)
{
    struct client *c = &w->clients[any(w, CLIENTS)];
    struct consumer_group *group = group_of(w);
    uint32_t what = any(w, 100);

    if (w->verbose) {
        printf("%s: %u\n", c->instance, what);
    }

    if (what < 60) {
        poll(w, c, false);
    } else if (what < 80) {
        commit(w, c);
    } else if (what < 84) { /* the client crashes; a later poll restarts it */
        forget(c);
    } else if (what < 90 && group->member_count > 0) { /* a session expires */
        group_remove_member(group, group->members[any(w, group->member_count)]);
        work(w);
    } else if (what < 94) {
        fail_over(w);
    } else if (what < 96) {
        int t = (int)any(w, TOPICS);
        w->counts[t] += w->counts[t] < PARTITIONS;
    } else if (what < 98) {
        c->topics[0] = names[any(w, TOPICS)];
        c->topics[1] = "?";
        c->topic_count = 1 + any(w, 2);
    }
}

static void history(uint64_t seed, bool verbose)
{
    struct world *w = calloc(1, sizeof *w);

    assert_non_null(w);
    w->random = seed * 2654435761u + 1;
    w->verbose = verbose;
    pool_init(&w->pool, &(struct pool_limits){.total = 0});
    w->table.pool = &w->pool;
    w->owners[0] = pool_open(&w->pool, "User:a");
    w->owners[1] = pool_open(&w->pool, "User:b");

    for (int k = 0; k < CLIENTS; k++) {
        struct client *c = &w->clients[k];
        c->fixed = k % 2 == 0;
        snprintf(c->instance, sizeof c->instance, "i%d", k);
        c->topics[0] = "*";
        c->topic_count = 1;
    }

    for (int t = 0; t < TOPICS; t++) {
        w->counts[t] = 1 + (int32_t)any(w, PARTITIONS);
    }

    for (int i = 0; i < STEPS; i++) {
        w->now_us++;
        step(w);
        check(w);
    }

    for (int k = 0; k < CLIENTS; k++) {
        w->clients[k].topics[0] = "*";
        w->clients[k].topic_count = 1;
    }

    struct consumer_group *group = group_of(w);
    while (group->member_count > 0) { /* this includes the members of crashed clients */
        group_remove_member(group, group->members[0]);
    }

    for (int i = 0; i < 8 * CLIENTS; i++) {
        poll(w, &w->clients[i % CLIENTS], true);
        check(w);
    }

    assert_int_equal(group_of(w)->moving, 0);
    for (int t = 0; t < TOPICS; t++) {
        for (int32_t i = 0; i < w->counts[t]; i++) {
            int readers = 0;
            for (int k = 0; k < CLIENTS; k++) {
                readers += w->clients[k].reads[t][i];
            }
            assert_int_equal(readers, 1);
        }
    }

    for (size_t i = 0; i < w->logged; i++) {
        free(w->log[i]);
    }

    group_clear(&w->table);
    pool_close(w->owners[0]);
    pool_close(w->owners[1]);
    assert_int_equal(atomic_load(&w->pool.used), 0);

    pool_fini(&w->pool);
    free(w);
}

static void a_partition_has_one_reader_in_every_history(void **state)
{
    (void)state;
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        history(seed, false);
    }
}

static bool matches(const char *name, const char *topic)
{
    return group_matches(&name, 1, topic);
}

static void random_text(struct world *w, char *text, uint32_t len, const char *letters)
{
    text[len] = '\0';
    while (len-- > 0) {
        text[len] = letters[any(w, (uint32_t)strlen(letters))];
    }
}

static void patterns_match_like_fnmatch_and_read_a_name_once(void **state)
{
    enum { LEN = 10, COUNT = GROUP_PATTERNS_LEN_MAX / LEN };
    static struct world w;
    struct group_patterns patterns;
    char texts[COUNT][LEN + 1], topic[LEN + 3];
    const char *list[COUNT];
    (void)state;

    for (int round = 0; round < 2000; round++) {
        uint32_t count = 1 + any(&w, COUNT);
        bool expected = false;
        random_text(&w, topic, 1 + any(&w, LEN + 2), "abc");

        for (uint32_t i = 0; i < count; i++) {
            random_text(&w, texts[i], LEN - any(&w, 4), "aabbcc*?");
            list[i] = texts[i];
            expected = expected || fnmatch(texts[i], topic, 0) == 0;
        }

        assert_int_equal(group_matches(list, count, topic), expected);
        group_patterns_init(&patterns, list, count);
        (void)group_patterns_match(&patterns, topic);
        assert_true(patterns.steps <= strlen(topic) * GROUP_PATTERN_WORDS);
    }
}

static void patterns_match_topic_names(void **state)
{
    (void)state;

    assert_true(matches("orders", "orders"));
    assert_false(matches("orders", "order"));
    assert_true(matches("o*s", "orders"));
    assert_true(matches("*", "x"));
    assert_true(matches("*a*b?", "xxaxbxbc"));
    assert_false(matches("a?", "a"));
    assert_false(matches("*", "__consumer_offsets"));
    assert_true(matches("*", "__debezium-heartbeat.a"));
    assert_true(matches("__consumer_offsets", "__consumer_offsets"));
}

static void a_thousand_members_of_a_thousand_topics_fit_into_the_default_limit(void **state)
{
    (void)state;
    const char *name = "a.topic.name.of.32.characters.v1";
    const struct group_subscription s = {
        .topic_count = 1000, .match_count = 1000, .len = 1000 * group_topics_len(&name, 1)};
    assert_in_range(1000 * (group_member_cost(&s) + group_topic_cost(name, 10)), 1, 64 << 20);
}

/* The bytes that glibc's malloc uses for a block. */
static size_t block_bytes(size_t len)
{
    return len <= 24 ? 32 : (len + 23) / 16 * 16;
}

static void a_past_subscription_pays_for_its_memory(void **state)
{
    struct group_table table = {.pool = NULL};
    const char *name = "t";
    (void)state;
    const struct group_subscription *s =
        group_subscribe(group_get(&table, "g", NULL), NULL, &name, 1, NULL);
    size_t bytes = block_bytes(sizeof *s) + block_bytes(sizeof name + s->len + 1);

    assert_in_range(s->charge.bytes, bytes, 2 * bytes);
    group_clear(&table);
}

static void chosen_names_do_not_collide_and_groups_keep_their_order(void **state)
{
    enum { COUNT = 128 };
    struct group_table table = {.pool = NULL};
    const struct consumer_group *made[COUNT];
    char name[16];
    unsigned count = 0, used = 0;
    (void)state;

    for (unsigned i = 0; count < COUNT; i++) {
        snprintf(name, sizeof name, "g%u", i);
        if (hash32_text(HASH32_INIT, name) % COUNT == 0) {
            made[count++] = group_get(&table, name, NULL);
        }
    }

    for (uint32_t i = 0; i < table.by_name.bucket_count; i++) {
        used += table.by_name.buckets[i] != NULL;
    }

    assert_true(used > 8); /* about 80; the chance of 8 or fewer is below 10^-140 */
    count = 0;

    GROUP_FOR_EACH (group, &table) {
        assert_ptr_equal(group, made[count++]);
        assert_ptr_equal(group, group_find(&table, group->name));
    }

    assert_int_equal(count, COUNT);
    group_clear(&table);
}

/* Write an offset, or its tombstone, and load that record. */
static void load_offset(struct group_table *table, struct sti_batch_builder *builder,
                        const char *group, int32_t partition, int64_t offset)
{
    const struct sti_group_row row = {.partition = partition, .topic = "t", .offset = offset};
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_record record;
    const uint8_t *data;
    size_t len;

    sti_batch_builder_reset(builder);
    assert_int_equal(group_write_offset(builder, group, NULL, &row, NULL, 1, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    assert_int_equal(sti_batch_iter_init(&iter, data, len, STI_BATCH_INFLATED_MAX, NULL), STI_OK);
    assert_int_equal(sti_batch_iter_next(&iter, &record, NULL), STI_OK);
    assert_int_equal(group_read_record(table, &record, NULL), STI_OK);
    sti_batch_iter_fini(&iter);
}

static void a_load_does_not_keep_what_later_records_have_deleted(void **state)
{
    struct group_table table = {.pool = NULL};
    struct sti_batch_builder *builder = batch_begin();
    char name[16];
    (void)state;

    load_offset(&table, builder, "kept", 999, 7);
    for (int i = 0; i < 5000; i++) {
        snprintf(name, sizeof name, "g%d", i);
        load_offset(&table, builder, name, 999, 1);
        load_offset(&table, builder, name, 999, -1);
        assert_in_range(table.by_name.count, 1, 2000);
    }

    assert_int_equal(group_find(&table, "kept")->topics[0]->count, 0); /* it has no array yet */
    assert_int_equal(group_read_end(&table, NULL), STI_OK);
    assert_int_equal(table.by_name.count, 1);
    assert_int_equal(group_find(&table, "kept")->topics[0]->partitions[999].offset, 7);

    sti_batch_builder_free(builder);
    group_clear(&table);
}

static void a_load_takes_partitions_in_any_order(void **state)
{
    struct sti_batch_builder *builder = batch_begin();
    (void)state;

    for (int32_t count = 1; count < 200; count += 7) {
        struct group_table table = {.pool = NULL};
        for (int32_t i = 0; i < 2 * count; i++) { /* each one twice; 211 is a prime */
            load_offset(&table, builder, "g", (i * 211 + count / 2) % count, i / count + 1);
        }

        assert_int_equal(group_read_end(&table, NULL), STI_OK);
        const struct group_topic *topic = group_find(&table, "g")->topics[0];
        assert_true(topic->count == count && topic->sparse == NULL);

        for (int32_t i = 0; i < count; i++) {
            assert_int_equal(topic->partitions[i].offset, 2);
        }
        group_clear(&table);
    }

    sti_batch_builder_free(builder);
}

static void a_group_in_one_record_is_read_and_then_written_in_parts(void **state)
{
    static const char key[] = "\0\2\0\1g";
    static const char value[] =
        "\0\3\0\10streamit\0\0\0\7\377\377\377\377\0\0\0\0\0\0\0\1" /* epoch 7 */
        "\0\0\0\1\0\1m\377\377\0\1c\0\1h\0\0\0\12\0\0\0\12"         /* one member */
        "\0\0\0\25\0\0\0\0\0\1\0\1t\0\0\0\10\0\0\0\0\0\0\0\1"       /* it subscribes to t */
        "\0\0\0\63\0\0\0\0\0\1\0\1t\0\0\0\1\0\0\0\2"                /* it has partition 2 */
        "\0\0\0\36\0\1\0\0\0\7the id of topic \0\0\0\7\0\0\0\0"
        "\0\0\0\0";
    static struct world w;
    (void)state;
    struct sti_batch_builder *builder = batch_begin();

    assert_int_equal(sti_batch_builder_append(builder, 1, key, sizeof key - 1, value,
                                              sizeof value - 1, NULL, 0, NULL),
                     STI_OK);

    batch_store(&w, builder);
    for (int round = 0; round < 8; round++) {
        log_read(&w, &w.table);
        struct consumer_group *group = group_of(&w);
        assert_true(group->split == (round > 0) && group->member_count == 1);
        assert_string_equal(group_find_topic(group, "t")->partitions[2].assignee->id, "m");
        assert_int_equal(group_raise_epoch(group), 8 + round);

        builder = batch_begin();
        assert_int_equal(group_write_group(builder, group, 1, NULL), STI_OK);
        batch_store(&w, builder);
        group_clear(&w.table);
    }

    while (w.logged > 0) {
        free(w.log[--w.logged]);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_partition_has_one_reader_in_every_history),
        cmocka_unit_test(a_load_takes_partitions_in_any_order),
        cmocka_unit_test(a_load_does_not_keep_what_later_records_have_deleted),
        cmocka_unit_test(patterns_match_topic_names),
        cmocka_unit_test(patterns_match_like_fnmatch_and_read_a_name_once),
        cmocka_unit_test(chosen_names_do_not_collide_and_groups_keep_their_order),
        cmocka_unit_test(a_group_in_one_record_is_read_and_then_written_in_parts),
        cmocka_unit_test(a_thousand_members_of_a_thousand_topics_fit_into_the_default_limit),
        cmocka_unit_test(a_past_subscription_pays_for_its_memory),
    };

    if (argc > 1) {
        history(strtoull(argv[1], NULL, 10), true);
        return 0;
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
