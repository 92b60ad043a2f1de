/* test_catalog.c -- the cluster state machine: commands, snapshots, and corrupted input. */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"
#include "streamit/internal/cluster.pb-c.h"

static const uint8_t id_a[16] = {1}, id_b[16] = {2}, id_c[16] = {3};

/* A state machine: the current image, and how the last command changed it. */
struct machine {
    struct catalog catalog;
    const struct catalog_image *image; /* the same */
    uint64_t index;
    unsigned created, altered, gone; /* topics, by the last command */
};

static void on_changed(void *ctx, const struct catalog_topic *before,
                       const struct catalog_topic *after)
{
    struct machine *m = ctx;
    m->created += before == NULL ? 1u : 0u;
    m->gone += after == NULL ? 1u : 0u;
    m->altered += before != NULL && after != NULL ? 1u : 0u;
}

/* Go on with another image. */
static void take(struct machine *m, struct catalog_image *next)
{
    m->created = m->altered = m->gone = 0;
    assert_non_null(next);
    catalog_diff(m->image, next, on_changed, m);
    catalog_publish(&m->catalog, next);
    m->image = next;
}

static int setup(void **state)
{
    static struct machine m;
    m = (struct machine){.catalog = {.mu = PTHREAD_MUTEX_INITIALIZER}};
    take(&m, catalog_image_copy(NULL, 0));
    *state = &m;
    return 0;
}

static int teardown(void **state)
{
    catalog_unref(((struct machine *)*state)->image);
    return 0;
}

static int apply_bytes(struct machine *m, const void *command, size_t len, int *verdict,
                       struct sti_err *err)
{
    struct catalog_image *next;
    int rc = catalog_apply(m->image, m->index + 1, command, len, &next, verdict, err);

    assert_true((rc == STI_OK) == (next != NULL));
    if (next != NULL) {
        m->index++;
        assert_int_equal(next->index, m->index);
        take(m, next);
    }
    return rc;
}

/* Apply a command and free it. @return its verdict; a fatal error is none */
static int apply(struct machine *m, uint8_t *command, size_t len, struct sti_err *err)
{
    int verdict;

    sti_err_clear(err);
    assert_non_null(command);
    int rc = apply_bytes(m, command, len, &verdict, err);
    free(command);
    return rc == STI_OK ? verdict : rc;
}

static uint8_t *create_bytes(const char *name, const uint8_t id[16], int32_t partitions,
                             size_t *len)
{
    static char key[] = "segment.bytes", value[] = "20000", key2[] = "retention.ms", value2[] = "5";
    static const struct catalog_setting settings[] = {{key, value}, {key2, value2}};
    static const int32_t replicas[] = {7, 7, 7};
    struct catalog_create create = {.name = name,
                                    .id = id,
                                    .partitions = partitions,
                                    .replication = 1,
                                    .replicas = replicas,
                                    .settings = settings,
                                    .setting_count = 2};
    return catalog_encode_create(&create, len);
}

static int create(struct machine *m, const char *name, const uint8_t id[16], int32_t partitions,
                  struct sti_err *err)
{
    size_t len = 0;
    uint8_t *bytes = create_bytes(name, id, partitions, &len);
    return apply(m, bytes, len, err);
}

static void test_create(void **state)
{
    struct machine *m = *state;
    struct sti_err err;

    assert_int_equal(create(m, "a", id_a, 3, &err), STI_OK);
    const struct catalog_topic *topic = catalog_find(m->image, "a");
    assert_non_null(topic);
    assert_ptr_equal(topic, catalog_find_id(m->image, id_a));
    assert_int_equal(topic->partition_count, 3);
    assert_int_equal(topic->partitions[2].added, 1);
    assert_int_equal(topic->partitions[2].leader, 7);
    assert_int_equal(topic->partitions[2].leader_epoch, 0);
    assert_int_equal(topic->partitions[2].isr, 1);
    assert_int_equal(topic->setting_count, 2);
    assert_string_equal(topic->settings[0].value, "20000");
    assert_int_equal(m->image->topic_count, 1);
    assert_int_equal(m->image->partition_count, 3);

    /* The same command once more changes nothing; another topic of that name is refused. */
    assert_int_equal(create(m, "a", id_a, 3, &err), STI_OK);
    assert_int_equal(m->created + m->altered, 0);
    assert_int_equal(create(m, "a", id_b, 1, &err), STI_E_ALREADY_EXISTS);
    assert_string_equal(err.msg, "topic a already exists");
    assert_int_equal(m->image->topic_count, 1);
    assert_null(catalog_find(m->image, "b"));
    assert_null(catalog_find_id(m->image, id_b));
}

static void test_raise(void **state)
{
    struct machine *m = *state;
    struct sti_err err;
    size_t len;
    static const uint8_t gone[16] = {9};
    const uint8_t *ids[] = {id_a, gone, id_b};

    assert_int_equal(create(m, "a", id_a, 2, &err), STI_OK);
    assert_int_equal(create(m, "b", id_b, 1, &err), STI_OK);
    int32_t leader = catalog_find(m->image, "a")->partitions[0].leader;
    uint8_t *bytes = catalog_encode_epoch_bump(ids, 3, leader, &len);
    assert_int_equal(apply(m, bytes, len, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->partitions[0].leader_epoch, 1);
    assert_int_equal(catalog_find(m->image, "a")->partitions[1].leader_epoch, 1);
    assert_int_equal(catalog_find(m->image, "a")->partitions[1].epoch, 1);
    assert_int_equal(catalog_find(m->image, "b")->partitions[0].leader_epoch, 1);
    assert_int_equal(m->altered, 2);

    bytes =
        catalog_encode_epoch_bump(ids, 1, leader + 1, &len); /* another node's are not touched */
    assert_int_equal(apply(m, bytes, len, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->partitions[0].leader_epoch, 1);

    bytes = catalog_encode_epoch_bump(ids, 1, leader, &len);
    assert_int_equal(apply(m, bytes, len, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "b")->partitions[0].leader_epoch, 1);

    bytes = catalog_encode_epoch_bump(NULL, 0, leader, &len); /* all */
    assert_int_equal(apply(m, bytes, len, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->partitions[1].leader_epoch, 3);
    assert_int_equal(catalog_find(m->image, "b")->partitions[0].leader_epoch, 2);
    assert_int_equal(m->altered, 2);
    assert_int_equal(catalog_find(m->image, "a")->altered, 1); /* settings stay as they were */

    bytes =
        catalog_encode_recovery_bump(NULL, 0, CATALOG_RECOVERED_EPOCHS, &len); /* of all leaders */
    assert_int_equal(apply(m, bytes, len, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->partitions[1].leader_epoch,
                     3 + CATALOG_RECOVERED_EPOCHS);
    assert_int_equal(catalog_find(m->image, "b")->partitions[0].leader_epoch,
                     2 + CATALOG_RECOVERED_EPOCHS);
}

static int alter(struct machine *m, const uint8_t id[16], int32_t partitions, int32_t more,
                 const char *key, const char *value, struct sti_err *err)
{
    struct catalog_setting setting = {key, value};
    size_t len = 0;
    static const int32_t replicas[] = {7, 7, 7};
    const struct catalog_alter change = {.id = id,
                                         .partitions = partitions,
                                         .replicas = replicas,
                                         .replica_count = (uint32_t)more,
                                         .settings = &setting,
                                         .setting_count = key == NULL ? 0 : 1};
    uint8_t *bytes = catalog_encode_alter(&change, &len);
    return apply(m, bytes, len, err);
}

static void test_alter(void **state)
{
    struct machine *m = *state;
    struct sti_err err;

    assert_int_equal(create(m, "a", id_a, 2, &err), STI_OK);
    const struct catalog_image *before = catalog_get(&m->catalog);
    assert_int_equal(alter(m, id_a, 5, 3, NULL, NULL, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->partition_count, 5);
    assert_int_equal(m->image->partition_count, 5);
    assert_int_equal(alter(m, id_a, 5, 0, NULL, NULL, &err), STI_OK); /* as it is */
    assert_int_equal(alter(m, id_a, 4, 0, NULL, NULL, &err), STI_E_INVALID_ARGUMENT);
    assert_string_equal(
        err.msg, "topic a has 5 partitions, which cannot become 4: partitions can only be added");
    assert_int_equal(alter(m, id_a, INT32_MIN, 0, NULL, NULL, &err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(alter(m, id_a, 9, 1, NULL, NULL, &err), STI_E_PRECONDITION);
    assert_string_equal(err.msg, "topic a was changed by another client; try again");
    assert_int_equal(alter(m, id_a, 0, 0, "flush.policy", "commit", &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->setting_count, 3);
    assert_int_equal(alter(m, id_a, 0, 0, "segment.bytes", "30000", &err), STI_OK);
    assert_string_equal(catalog_find(m->image, "a")->settings[0].value, "30000");
    assert_int_equal(alter(m, id_a, 0, 0, "segment.bytes", NULL, &err), STI_OK);
    assert_int_equal(alter(m, id_a, 0, 0, "segment.bytes", NULL, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->setting_count, 2);
    assert_int_equal(alter(m, id_b, 0, 0, NULL, NULL, &err), STI_E_UNKNOWN_TOPIC);
    assert_string_equal(err.msg, "the topic was deleted in the meantime");

    /* Whoever still looks at an older image sees what was then. */
    assert_int_equal(catalog_find(before, "a")->partition_count, 2);
    assert_string_equal(catalog_find(before, "a")->settings[0].value, "20000");

    catalog_unref(before);
}

static int drop(struct machine *m, const uint8_t id[16], struct sti_err *err)
{
    size_t len;
    uint8_t *bytes = catalog_encode_delete(id, &len);
    return apply(m, bytes, len, err);
}

static void test_delete(void **state)
{
    struct machine *m = *state;
    struct sti_err err;

    assert_int_equal(create(m, "a", id_a, 2, &err), STI_OK);
    assert_int_equal(drop(m, id_a, &err), STI_OK);
    assert_int_equal(m->gone, 1);
    assert_int_equal(m->image->topic_count, 0);
    assert_int_equal(m->image->partition_count, 0);
    assert_int_equal(drop(m, id_a, &err), STI_E_UNKNOWN_TOPIC);
    assert_int_equal(alter(m, id_a, 0, 0, NULL, NULL, &err), STI_E_UNKNOWN_TOPIC);
    assert_int_equal(m->image->deleted->count, 1);
    assert_string_equal(m->image->deleted->slots[0].topic->name, "a");
    assert_int_equal(m->image->deleted->slots[0].topic->deleted, 2);
    assert_int_equal(create(m, "a", id_b, 1, &err), STI_OK); /* the name is free */
    assert_int_equal(m->created, 1);
}

/* The last ones that were deleted are known, in their order. */
static void test_many_deletions(void **state)
{
    enum { MORE = 30 };
    struct machine *m = *state;
    struct sti_err err;

    for (int i = 0; i < CATALOG_DELETED_MAX + MORE; i++) {
        uint8_t id[16] = {(uint8_t)(i >> 8), (uint8_t)i};
        assert_int_equal(create(m, "d", id, 1, &err), STI_OK);
        assert_int_equal(drop(m, id, &err), STI_OK);
    }

    assert_int_equal(m->image->deleted->count, CATALOG_DELETED_MAX);
    for (uint32_t i = 0; i < CATALOG_DELETED_MAX; i++) {
        assert_int_equal(m->image->deleted->slots[i].topic->deleted, 2 * (i + MORE + 1));
    }
}

/* The older of these keep their IDs, but only one partition. */
static void test_wide_deletions(void **state)
{
    enum { WIDE = CATALOG_DELETED_PARTITIONS_MAX / 2 };
    static const int32_t replicas[WIDE];
    struct machine *m = *state;
    struct sti_err err;

    for (uint8_t i = 1; i <= 4; i++) {
        const uint8_t id[16] = {i};
        const struct catalog_create args = {
            .name = "d", .id = id, .partitions = WIDE, .replication = 1, .replicas = replicas};
        size_t len = 0;
        uint8_t *bytes = catalog_encode_create(&args, &len);
        assert_int_equal(apply(m, bytes, len, &err), STI_OK);
        assert_int_equal(drop(m, id, &err), STI_OK);
    }

    for (uint32_t i = 0; i < 4; i++) {
        const struct catalog_topic *topic = m->image->deleted->slots[i].topic;
        assert_int_equal(topic->partition_count, i < 2 ? 1 : WIDE);
        assert_int_equal(catalog_created_index(topic), 2 * i + 1);
    }

    assert_int_equal(create(m, "a", id_a, 1, &err), STI_E_ALREADY_EXISTS);
}

/* A node that lags gets a snapshot in which the ID of one of its topics belongs to another one. */
static void test_id_used_again(void **state)
{
    struct machine *m = *state;
    struct sti_err err;

    assert_int_equal(create(m, "a", id_a, 3, &err), STI_OK);
    assert_int_equal(create(m, "b", id_b, 1, &err), STI_OK);
    const struct catalog_image *lagging = catalog_get(&m->catalog);
    assert_int_equal(drop(m, id_a, &err), STI_OK);

    for (int i = 0; i < CATALOG_DELETED_MAX; i++) {
        uint8_t id[16] = {9, (uint8_t)(i >> 8), (uint8_t)i};
        assert_int_equal(create(m, "d", id, 1, &err), STI_OK);
        assert_int_equal(drop(m, id, &err), STI_OK);
    }

    assert_int_equal(create(m, "c", id_a, 1, &err), STI_OK);
    assert_int_equal(alter(m, id_b, 0, 0, NULL, NULL, &err), STI_OK);
    m->created = m->altered = m->gone = 0;
    catalog_diff(lagging, m->image, on_changed, m);
    catalog_unref(lagging);
    assert_int_equal(m->gone, 1);
    assert_int_equal(m->created, 1);
    assert_int_equal(m->altered, 1);
}

static int take_ids(struct machine *m, int64_t first, int32_t count, struct sti_err *err)
{
    size_t len = 0;
    uint8_t *bytes = catalog_encode_producer_ids(first, count, &len);
    return apply(m, bytes, len, err);
}

static void test_producer_ids(void **state)
{
    struct machine *m = *state;
    struct sti_err err;

    assert_int_equal(take_ids(m, 0, 1000, &err), STI_OK);
    assert_int_equal(take_ids(m, 0, 1000, &err), STI_E_PRECONDITION); /* repeated, or another's */
    assert_string_equal(err.msg, "producer ids are free from 1000 on, not from 0; try again");
    assert_int_equal(take_ids(m, 1000, 0, &err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(take_ids(m, 1000, 1, &err), STI_OK);
    assert_int_equal(m->image->next_producer_id, 1001);
    assert_int_equal(take_ids(m, 2000, 10, &err), STI_OK); /* by the clock */
    assert_int_equal(take_ids(m, 1001, 10, &err), STI_E_PRECONDITION);
    assert_int_equal(m->image->next_producer_id, 2010);

    struct catalog_image *last = catalog_image_copy(m->image, 0);
    last->next_producer_id = INT64_MAX - 1;
    take(m, last);
    assert_int_equal(take_ids(m, INT64_MAX - 1, 2, &err), STI_E_INVALID_ARGUMENT);
}

static int change_isr(struct machine *m, int32_t partition, int32_t epoch, int32_t leader_epoch,
                      const int32_t *nodes, uint32_t count, struct sti_err *err)
{
    const struct catalog_isr isr = {.id = id_a,
                                    .partition = partition,
                                    .partition_epoch = epoch,
                                    .leader_epoch = leader_epoch,
                                    .nodes = nodes,
                                    .count = count};
    size_t len = 0;
    uint8_t *bytes = catalog_encode_isr(&isr, 1, &len);
    return apply(m, bytes, len, err);
}

static void test_isr(void **state)
{
    static const int32_t replicas[] = {4, 5, 6}, some[] = {5, 6}, other[] = {5, 7},
                         twice[] = {5, 5};
    static const struct catalog_partition partitions[] = {
        {.leader = 4, .isr = 7, .replica_count = 3, .replicas = replicas},
        {.leader = 5,
         .leader_epoch = 8,
         .epoch = 9,
         .isr = 7,
         .replica_count = 3,
         .replicas = replicas}};
    struct catalog_topic topic = {
        .replication = 3, .partition_count = 2, .partitions = partitions, .name = "a"};
    struct machine *m = *state;
    struct sti_err err;

    memcpy(topic.id, id_a, sizeof topic.id);
    assert_int_equal(change_isr(m, 1, 9, 8, some, 2, &err), STI_E_UNKNOWN_TOPIC);
    struct catalog_image *image = catalog_image_copy(m->image, 0);
    catalog_image_put(image, NULL, &topic);

    take(m, image);
    assert_int_equal(change_isr(m, 2, 9, 8, some, 2, &err), STI_E_UNKNOWN_PARTITION);
    assert_int_equal(change_isr(m, -1, 9, 8, some, 2, &err), STI_E_UNKNOWN_PARTITION);
    assert_int_equal(change_isr(m, 1, 8, 8, some, 2, &err), STI_E_STALE_EPOCH);
    assert_int_equal(change_isr(m, 1, 9, 9, some, 2, &err), STI_E_STALE_EPOCH);
    assert_string_equal(err.msg, "a-1 is in leader epoch 8, not in 9");
    assert_int_equal(change_isr(m, 1, 9, 8, some + 1, 1, &err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(change_isr(m, 1, 9, 8, other, 2, &err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(change_isr(m, 1, 9, 8, twice, 2, &err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(change_isr(m, 1, 9, 8, NULL, 0, &err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(m->altered, 0);
    assert_int_equal(change_isr(m, 1, 9, 8, some, 2, &err), STI_OK);
    assert_int_equal(m->altered, 1);

    const struct catalog_partition *now = catalog_find(m->image, "a")->partitions;
    assert_int_equal(now[1].isr, 6);
    assert_int_equal(now[1].epoch, 10);
    assert_int_equal(now[1].leader_epoch, 8);
    assert_int_equal(now[0].isr, 7);
    assert_int_equal(now[0].epoch, 0);
    assert_int_equal(change_isr(m, 1, 9, 8, some, 2, &err), STI_E_STALE_EPOCH); /* repeated */
    assert_int_equal(m->altered, 0);
    assert_int_equal(change_isr(m, 1, 10, 8, replicas, 3, &err), STI_OK);
    assert_int_equal(catalog_find(m->image, "a")->partitions[1].isr, 7);
}

/* One command changes several partitions of a topic. Whoever has the image before sees none of it.
 */
static void test_isr_of_many(void **state)
{
    static const int32_t replicas[] = {4, 5, 6};
    static const struct catalog_partition partitions[] = {
        {.leader = 4, .isr = 7, .replica_count = 3, .replicas = replicas},
        {.leader = 5, .isr = 7, .replica_count = 3, .replicas = replicas}};
    struct catalog_isr rows[] = {
        {.partition = 0, .nodes = replicas, .count = 2},
        {.partition = 1, .nodes = replicas + 1, .count = 2},
        {.partition = 1, .nodes = replicas, .count = 3}, /* in an epoch that is over by then */
        {.partition = 0, .partition_epoch = 1, .nodes = replicas, .count = 1}};
    struct catalog_topic topic = {
        .replication = 3, .partition_count = 2, .partitions = partitions, .name = "a"};
    struct machine *m = *state;
    struct sti_err err;
    size_t len = 0;

    memcpy(topic.id, id_a, sizeof topic.id);
    struct catalog_image *image = catalog_image_copy(m->image, 0);
    catalog_image_put(image, NULL, &topic);

    take(m, image);
    for (int i = 0; i < 4; i++) {
        rows[i].id = id_a;
    }

    const struct catalog_topic *before = catalog_find(m->image, "a");
    atomic_fetch_add(&image->refs, 1);
    uint8_t *bytes = catalog_encode_isr(rows, 4, &len);
    assert_int_equal(apply(m, bytes, len, &err), STI_E_STALE_EPOCH);
    assert_int_equal(m->altered, 1);

    const struct catalog_partition *now = catalog_find(m->image, "a")->partitions;
    assert_int_equal(now[0].isr, 1);
    assert_int_equal(now[0].epoch, 2);
    assert_int_equal(now[1].isr, 6);
    assert_int_equal(now[1].epoch, 1);
    assert_int_equal(before->partitions[0].isr, 7);
    assert_int_equal(before->partitions[1].epoch, 0);

    catalog_unref(image);
}

/* ---- snapshots
 * ----------------------------------------------------------------------------------- */

struct bytes {
    uint8_t data[4096];
    size_t len;
};

static int bytes_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    struct bytes *out = ctx;
    (void)err;

    assert_true(out->len + len <= sizeof out->data);
    memcpy(out->data + out->len, data, len);
    out->len += len;
    return STI_OK;
}

static int full_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    (void)ctx;
    (void)data;
    (void)len;
    return sti_err_set(err, STI_E_DISK_FULL, "full");
}

static void snapshot(const struct catalog_image *image, struct bytes *out)
{
    const struct sti_metadata_sink sink = {.write = bytes_write, .ctx = out};
    out->len = 0;
    assert_int_equal(catalog_snapshot(image, &sink, NULL), STI_OK);
}

static void fill(struct machine *m)
{
    struct sti_err err;
    assert_int_equal(create(m, "a", id_a, 2, &err), STI_OK);
    assert_int_equal(create(m, "b", id_b, 3, &err), STI_OK);
    assert_int_equal(drop(m, id_b, &err), STI_OK);
}

static void test_snapshot(void **state)
{
    static struct bytes first, second;
    struct machine *m = *state;
    struct catalog_image *again;
    struct sti_err err;

    fill(m);
    assert_int_equal(take_ids(m, 0, 5, &err), STI_OK);
    snapshot(m->image, &first);
    assert_int_equal(catalog_restore(77, first.data, first.len, &again, &err), STI_OK);
    assert_int_equal(again->index, 77);
    assert_int_equal(again->next_producer_id, 5);
    assert_int_equal(again->topic_count, 1);
    assert_int_equal(again->partition_count, 2);

    const struct catalog_topic *a = catalog_find(again, "a");
    assert_int_equal(a->partitions[1].added, 1);
    assert_int_equal(a->partitions[1].leader, 7);
    assert_int_equal(a->partitions[1].isr, 1);
    assert_int_equal(a->setting_count, 2);
    assert_null(catalog_find(again, "b"));
    assert_int_equal(again->deleted->count, 1);
    assert_int_equal(again->deleted->slots[0].topic->deleted, 3);
    assert_int_equal(again->deleted->slots[0].topic->partition_count, 3);

    snapshot(again, &second);
    assert_int_equal(second.len, first.len);
    assert_memory_equal(second.data, first.data, first.len);

    const struct sti_metadata_sink full = {.write = full_write};
    assert_int_equal(catalog_snapshot(again, &full, &err), STI_E_DISK_FULL);
    catalog_unref(again);
    assert_int_equal(catalog_restore(1, NULL, 0, &again, &err), STI_E_UNSUPPORTED);
    assert_null(again);
}

static int alter_defaults(struct machine *m, const struct catalog_setting *settings, uint32_t count)
{
    const struct catalog_alter alter = {.settings = settings, .setting_count = count};
    struct sti_err err;
    size_t len = 0;
    uint8_t *command = catalog_encode_alter(&alter, &len);
    return apply(m, command, len, &err);
}

/* The defaults of the cluster count for topics that were there before, unless they have a value of
 * their own, and are in snapshots. */
static void test_defaults(void **state)
{
    static const struct catalog_setting given[] = {
        {"retention.ms", "9"}, {"max.message.bytes", "5000"}, {"min.insync.replicas", "3"}};
    static const struct catalog_setting reset[] = {{"max.message.bytes", NULL}};
    static struct bytes first, second;
    struct machine *m = *state;
    struct catalog_image *again;
    struct sti_err err;
    bool own = false;

    fill(m); /* and a deleted topic */
    assert_int_equal(alter_defaults(m, given, 3), STI_OK);
    assert_int_equal(m->altered, 1);

    const struct catalog_topic *a = catalog_find(m->image, "a");
    assert_string_equal(catalog_setting(a, "retention.ms", &own), "5");
    assert_true(own);
    assert_string_equal(catalog_setting(a, "max.message.bytes", &own), "5000");
    assert_false(own);
    assert_null(catalog_setting(a, "segment.ms", NULL));
    assert_int_equal(a->partitions[0].min_insync, 1); /* it has one replica */
    assert_int_equal(create(m, "c", id_c, 1, &err), STI_OK);
    assert_string_equal(catalog_setting(catalog_find(m->image, "c"), "max.message.bytes", NULL),
                        "5000");

    snapshot(m->image, &first);
    assert_int_equal(catalog_restore(m->index, first.data, first.len, &again, &err), STI_OK);
    assert_string_equal(catalog_setting(catalog_find(again, "a"), "max.message.bytes", NULL),
                        "5000");

    snapshot(again, &second);
    assert_int_equal(second.len, first.len);
    assert_memory_equal(second.data, first.data, first.len);

    catalog_unref(again);
    assert_int_equal(alter_defaults(m, reset, 1), STI_OK);
    assert_null(catalog_setting(catalog_find(m->image, "a"), "max.message.bytes", NULL));
    assert_int_equal(m->image->defaults->setting_count, 2);
}

/* Replicas that are not in sync are that again after a snapshot. */
static void test_snapshot_of_isr(void **state)
{
    static struct bytes bytes;
    static const int32_t replicas[] = {4, 5, 6};
    static const struct catalog_partition partition = {.leader = 5,
                                                       .leader_epoch = 8,
                                                       .epoch = 9,
                                                       .isr = 6,
                                                       .replica_count = 3,
                                                       .replicas = replicas};
    const struct catalog_topic topic = {
        .replication = 3, .partition_count = 1, .partitions = &partition, .name = "r"};
    struct catalog_image *image = catalog_image_copy(NULL, 1), *again;
    struct sti_err err;
    (void)state;

    assert_non_null(image);
    catalog_image_put(image, NULL, &topic);
    snapshot(image, &bytes);
    assert_int_equal(catalog_restore(1, bytes.data, bytes.len, &again, &err), STI_OK);

    const struct catalog_partition *found = catalog_find(again, "r")->partitions;
    assert_int_equal(found->leader, 5);
    assert_int_equal(found->leader_epoch, 8);
    assert_int_equal(found->epoch, 9);
    assert_int_equal(found->isr, 6);
    assert_memory_equal(found->replicas, replicas, sizeof replicas);

    catalog_unref(image);
    catalog_unref(again);
}

static void test_corrupt_snapshots(void **state)
{
    static struct bytes whole, copy;
    struct machine *m = *state;
    struct catalog_image *again;
    struct sti_err err;

    fill(m);
    snapshot(m->image, &whole);

    for (size_t len = 0; len < whole.len; len++) {
        uint8_t *cut = malloc(len + 1); /* so that a byte too many is seen */
        assert_non_null(cut);
        memcpy(cut, whole.data, len);
        uint8_t *exact = realloc(cut, len == 0 ? 1 : len);
        int rc = catalog_restore(1, exact, len, &again, &err);
        assert_true(rc == STI_OK || rc == STI_E_DATA_LOSS || rc == STI_E_UNSUPPORTED);
        assert_true((rc == STI_OK) == (again != NULL));
        assert_true(again == NULL || (again->topic_count <= 1 && again->partition_count <= 2));

        catalog_unref(again);
        free(exact);
    }

    for (size_t at = 0; at < whole.len; at++) {
        for (int bit = 0; bit < 8; bit++) {
            copy = whole;
            copy.data[at] ^= (uint8_t)(1 << bit);
            int rc = catalog_restore(1, copy.data, copy.len, &again, &err);
            assert_true((rc == STI_OK) == (again != NULL));
            catalog_unref(again);
        }
    }
}

static void test_corrupt_commands(void **state)
{
    struct machine *m = *state;
    struct sti_err err;
    int verdict;
    size_t len = 0;
    uint8_t *whole = create_bytes("a", id_a, 3, &len);

    assert_int_equal(apply_bytes(m, "\xff\xff\xff", 3, &verdict, &err), STI_E_DATA_LOSS);
    assert_string_equal(err.msg, "a cluster command of 3 bytes cannot be decoded");

    for (size_t cut = 0; cut < len; cut++) {
        uint8_t *copy = malloc(cut == 0 ? 1 : cut);
        assert_non_null(copy);
        memcpy(copy, whole, cut);
        int rc = apply(m, copy, cut, &err);
        assert_true(rc == STI_E_DATA_LOSS || rc == STI_E_UNSUPPORTED);
        assert_int_equal(m->image->topic_count, 0);
    }

    for (size_t at = 0; at < len; at++) {
        uint8_t *copy = malloc(len);
        assert_non_null(copy);
        memcpy(copy, whole, len);
        copy[at] ^= 0x81;
        (void)apply(m, copy, len, &err);
        take(m, catalog_image_copy(NULL, 0));
    }

    free(whole);
}

static void test_versions_and_shapes(void **state)
{
    struct machine *m = *state;
    Streamit__Internal__Command c = STREAMIT__INTERNAL__COMMAND__INIT;
    Streamit__Internal__CreateTopic topic = STREAMIT__INTERNAL__CREATE_TOPIC__INIT;
    int32_t replicas[] = {1, 2, 3};
    static char name[] = "x";
    uint8_t bytes[256];
    struct sti_err err;
    int verdict;

    c.version = CATALOG_LEVEL_FIRST - 1;
    size_t len = streamit__internal__command__pack(&c, bytes);
    assert_int_equal(apply_bytes(m, bytes, len, &verdict, &err), STI_E_UNSUPPORTED);
    assert_non_null(strstr(err.msg, "by an earlier development build"));

    c.version = CATALOG_LEVEL_FIRST; /* a kind that is not known */
    len = streamit__internal__command__pack(&c, bytes);
    assert_int_equal(apply_bytes(m, bytes, len, &verdict, &err), STI_E_UNSUPPORTED);
    assert_string_equal(err.msg, "this version does not support a cluster command of feature level "
                                 "2: upgrade StreamIt");

    c.version = CATALOG_LEVEL + 1; /* too early: refused by all nodes, also by those that know it */
    len = streamit__internal__command__pack(&c, bytes);
    assert_int_equal(apply_bytes(m, bytes, len, &verdict, &err), STI_OK);
    assert_int_equal(verdict, STI_E_UNSUPPORTED);

    c.version = CATALOG_LEVEL_FIRST;
    c.command_case = STREAMIT__INTERNAL__COMMAND__COMMAND_CREATE_TOPIC;
    c.create_topic = &topic;
    topic.name = name;
    topic.topic_id = (ProtobufCBinaryData){.len = 15, .data = (uint8_t *)(uintptr_t)id_a};
    topic.partitions = 3;
    topic.replication = 1;
    topic.replicas = replicas;
    topic.n_replicas = 3;

    for (int wrong = 0; wrong < 5; wrong++) {
        topic.topic_id.len = wrong == 0 ? 15 : 16;
        topic.n_replicas = wrong == 1 ? 2 : 3;
        topic.partitions = wrong == 2 ? -3 : 3;
        topic.replication = wrong == 3 ? -1 : wrong == 4 ? CATALOG_REPLICATION_MAX + 1 : 1;
        len = streamit__internal__command__pack(&c, bytes);
        assert_int_equal(apply_bytes(m, bytes, len, &verdict, &err), STI_OK);
        assert_int_equal(verdict, STI_E_INVALID_ARGUMENT);
        assert_string_equal(err.msg, "topic x: malformed creation");
    }

    struct catalog_image *old = catalog_image_copy(m->image, 0);
    old->level = CATALOG_LEVEL_FIRST - 1; /* as if this level were new */
    take(m, old);
    assert_int_equal(apply_bytes(m, bytes, len, &verdict, &err), STI_OK);
    assert_int_equal(verdict, STI_E_UNSUPPORTED);
    assert_string_equal(
        err.msg, "this needs feature level 2, but the cluster uses 1: finalize the upgrade first");
    assert_int_equal(m->image->topic_count, 0);
}

static int join(struct machine *m, int32_t id, uint32_t level, struct sti_err *err)
{
    const struct catalog_node node = {.id = id,
                                      .disk_id = {(uint8_t)id},
                                      .incarnation = m->index + 1,
                                      .level = level,
                                      .address = "",
                                      .rack = "",
                                      .version = ""};
    const struct catalog_register reg = {.node = &node, .seen = m->index};
    size_t len = 0;
    uint8_t *command = catalog_encode_register(&reg, &len);
    return apply(m, command, len, err);
}

static int finalize(struct machine *m, uint32_t level, struct sti_err *err)
{
    size_t len = 0;
    uint8_t *command = catalog_encode_level(level, &len);
    return apply(m, command, len, err);
}

/* The next version, seen by this one: it joins, and is only too new when its level is finalized. */
static void test_levels(void **state)
{
    enum { NEXT = CATALOG_LEVEL + 1 };
    struct machine *m = *state;
    struct sti_err err;
    assert_int_equal(join(m, 1, NEXT, &err), STI_OK);
    assert_int_equal(join(m, 2, CATALOG_LEVEL, &err), STI_OK);
    assert_int_equal(join(m, 3, CATALOG_LEVEL, &err), STI_OK);
    assert_int_equal(finalize(m, NEXT, &err), STI_E_PRECONDITION);
    assert_string_equal(err.msg, "not every node supports feature level 9: upgrade or remove "
                                 "node 2, node 3 first");
    assert_int_equal(finalize(m, CATALOG_LEVEL, &err), STI_OK);
    assert_int_equal(finalize(m, CATALOG_LEVEL, &err), STI_OK); /* as it is */
    assert_int_equal(finalize(m, CATALOG_LEVEL - 1, &err), STI_E_PRECONDITION);
    assert_int_equal(join(m, 1, CATALOG_LEVEL, &err), STI_OK); /* it goes back */

    for (int32_t id = 1; id <= 3; id++) {
        assert_int_equal(join(m, id, NEXT, &err), STI_OK);
    }

    uint64_t index = m->index;
    assert_int_equal(finalize(m, NEXT, &err), STI_E_UNSUPPORTED); /* fatal: see the index */
    assert_int_equal(m->index, index);
    assert_string_equal(err.msg, "the cluster uses feature level 9, but this version supports only "
                                 "levels up to 8: upgrade StreamIt");

    struct catalog_image *next = catalog_image_copy(m->image, 0);
    next->level = NEXT; /* as newer nodes go on */
    take(m, next);
    assert_int_equal(join(m, 2, CATALOG_LEVEL, &err), STI_E_UNSUPPORTED);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

/* More topics than pages: every one is found by name and by id, also while others go. */
static void test_many(void **state)
{
    enum { MANY = 3000 };
    struct machine *m = *state;
    struct sti_err err;
    char name[16];

    for (int i = 0; i < MANY; i++) {
        uint8_t id[16] = {(uint8_t)(i >> 8), (uint8_t)i, (uint8_t)(i * 7)};
        snprintf(name, sizeof name, "m%d", i);
        assert_int_equal(create(m, name, id, 1, &err), STI_OK);
    }

    for (int i = 0; i < MANY; i += 3) {
        uint8_t id[16] = {(uint8_t)(i >> 8), (uint8_t)i, (uint8_t)(i * 7)};
        assert_int_equal(drop(m, id, &err), STI_OK);
    }

    struct catalog_cursor at = {0};
    int listed = 0;
    while (catalog_next(m->image, &at) != NULL) {
        listed++;
    }

    assert_int_equal(listed, MANY - MANY / 3);
    for (int i = 0; i < MANY; i++) {
        uint8_t id[16] = {(uint8_t)(i >> 8), (uint8_t)i, (uint8_t)(i * 7)};
        snprintf(name, sizeof name, "m%d", i);
        const struct catalog_topic *topic = catalog_find(m->image, name);
        assert_int_equal(topic == NULL, i % 3 == 0);
        assert_ptr_equal(catalog_find_id(m->image, id), topic);
    }
}

/* A client may choose IDs that differ only at their end. A search still compares few of them. */
static void test_chosen_ids(void **state)
{
    enum { MANY = 200 };
    struct machine *m = *state;
    struct sti_err err;
    char name[16];

    for (int i = 0; i < MANY; i++) {
        const uint8_t id[16] = {1, [15] = (uint8_t)i};
        snprintf(name, sizeof name, "c%d", i);
        assert_int_equal(create(m, name, id, 1, &err), STI_OK);
        assert_string_equal(catalog_find_id(m->image, id)->name, name);
    }

    for (int i = 0; i < CATALOG_PAGES; i++) {
        assert_true(m->image->by_id[i] == NULL || m->image->by_id[i]->count < MANY / 4);
    }
}

/* Looks at topics as long as there are any, and sees each image as a whole. */
static void *look(void *arg)
{
    struct catalog *catalog = arg;
    for (bool more = true; more;) {
        struct catalog_cursor at = {0};
        const struct catalog_topic *topic;
        const struct catalog_image *image = catalog_get(catalog);
        uint32_t partitions = 0;

        while ((topic = catalog_next(image, &at)) != NULL) {
            partitions += (uint32_t)topic->partition_count;
            assert_string_equal(topic->settings[0].key, "segment.bytes");
            assert_ptr_equal(catalog_find(image, topic->name), topic);
        }

        assert_int_equal(partitions, image->partition_count);
        more = partitions > 0;
        catalog_unref(image);
    }

    return NULL;
}

static void test_readers(void **state)
{
    struct machine *m = *state;
    struct sti_err err;
    pthread_t readers[3];
    char name[16];

    for (int i = 0; i < 500; i++) {
        uint8_t id[16] = {(uint8_t)(i >> 8), (uint8_t)i};
        snprintf(name, sizeof name, "r%d", i);
        assert_int_equal(create(m, name, id, 2, &err), STI_OK);
        for (int r = 0; i == 0 && r < 3; r++) {
            assert_int_equal(pthread_create(&readers[r], NULL, look, &m->catalog), 0);
        }
    }

    for (int i = 0; i < 500; i++) {
        uint8_t id[16] = {(uint8_t)(i >> 8), (uint8_t)i};
        assert_int_equal(alter(m, id, 0, 0, "flush.policy", "commit", &err), STI_OK);
    }

    for (int i = 0; i < 500; i++) {
        uint8_t id[16] = {(uint8_t)(i >> 8), (uint8_t)i};
        assert_int_equal(drop(m, id, &err), STI_OK);
    }

    for (int r = 0; r < 3; r++) {
        assert_int_equal(pthread_join(readers[r], NULL), 0);
    }
}

static int change_access(struct machine *m, uint64_t version, const char *remove, const char *a,
                         const char *b)
{
    char *texts[] = {(char *)(uintptr_t)remove, (char *)(uintptr_t)a, (char *)(uintptr_t)b};
    struct sti_err err;
    size_t len;
    uint8_t *command = catalog_encode_access(version, &(struct catalog_strings){texts, 1},
                                             &(struct catalog_strings){texts + 1, 2}, &len);
    return apply(m, command, len, &err);
}

static void test_access(void **state)
{
    static struct bytes bytes;
    static const char *const expected[] = {"a", "b2", "c", "d"};
    struct machine *m = *state;
    struct catalog_image *again;

    assert_int_equal(change_access(m, 0, "x", "c", "b1"), STI_OK);
    assert_int_equal(change_access(m, 0, "", "x", "y"), STI_E_STALE_EPOCH);
    assert_int_equal(change_access(m, 1, "x", "b2", "c"), STI_OK);
    assert_int_equal(change_access(m, 3, "x", "a", "a"), STI_OK);
    assert_int_equal(change_access(m, 4, "b", "d", "b2"), STI_OK);

    snapshot(m->image, &bytes);
    assert_int_equal(catalog_restore(9, bytes.data, bytes.len, &again, NULL), STI_OK);
    assert_int_equal(again->access->version, 5);
    assert_int_equal(again->access->count, 4);

    for (size_t i = 0; i < 4; i++) {
        assert_string_equal(m->image->access->entries[i], expected[i]);
        assert_string_equal(again->access->entries[i], expected[i]);
    }
    catalog_unref(again);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(create),
        TEST(alter),
        TEST(raise),
        TEST(delete),
        TEST(many_deletions),
        TEST(wide_deletions),
        TEST(id_used_again),
        TEST(producer_ids),
        TEST(isr),
        TEST(isr_of_many),
        TEST(snapshot),
        TEST(defaults),
        TEST(snapshot_of_isr),
        TEST(many),
        TEST(chosen_ids),
        TEST(readers),
        TEST(corrupt_snapshots),
        TEST(corrupt_commands),
        TEST(versions_and_shapes),
        TEST(levels),
        TEST(access),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
