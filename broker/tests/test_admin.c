/* test_admin.c -- creating, altering, deleting, listing and describing topics, and their errors. */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

/* Run a change that must be refused with this text. */
static void refused(struct fixture *fix, fix_topic_fn *fn, struct topic_call *t, int status,
                    const char *text)
{
    assert_int_equal(topic_call_run(fix, fn, t), status);
    assert_string_equal(t->call.err.msg, text);
    assert_int_equal(t->call.err.code, status);
}

static void test_create(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    topic_call_init(&t, "orders", 3);
    topic_call_set(&t, "segment.bytes", "20000");
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);
    assert_int_equal(t.call.partition_count, 3);
    assert_int_equal(t.call.replication_factor, 1);
    assert_false(broker_id_is_zero(t.call.topic_id));
    assert_int_equal(t.call.topic_id[6] >> 4, 4); /* a UUID of version 4 */
    assert_int_equal(t.call.topic_id[8] >> 6, 2);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->creates), 3);
    assert_int_equal(fake_storage_settings(fix->fs).segment_bytes, 20000);
    assert_int_equal(fix_produce(fix, "orders", 2, 1), 0); /* served once it is answered */

    topic_call_init(&t, "orders", 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_ALREADY_EXISTS, "topic orders already exists");
    topic_call_init(&t, "defaults", -1);
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);
    assert_int_equal(t.call.partition_count, 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_topics", NULL), 2);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions", NULL), 4);
}

static void test_names(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;
    char name[251];

    topic_call_init(&t, "", 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "a topic name must have 1 to 249 characters, this one has 0");
    topic_call_init(&t, "..", 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "a topic cannot be named \"..\"");
    topic_call_init(&t, "a/b", 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "topic name \"a/b\": character 2 is not allowed: use letters, digits, dot, underscore "
            "and hyphen");
    memset(name, 'n', sizeof name - 1);
    name[250] = '\0';
    topic_call_init(&t, name, 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "a topic name must have 1 to 249 characters, this one has 250");
    name[249] = '\0';
    assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, name, 0, 1), 0);
    assert_int_equal(fix_delete(fix, name), STI_OK);
}

static void test_counts_and_limits(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    topic_call_init(&t, "t", 0);
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "topic t: partitions must be at least 1, found 0");
    topic_call_init(&t, "t", 1);
    t.call.replication = -2;
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "topic t: replication must be at least 1, found -2");
    topic_call_init(&t, "t", 1);
    t.call.replication = 2;
    refused(fix, fix->vt->create_topic, &t, STI_E_UNSUPPORTED,
            "topic t: replication 2 needs a cluster; this node uses replication, which keeps 1 "
            "replica");
    topic_call_init(&t, "t", 20001);
    refused(fix, fix->vt->create_topic, &t, STI_E_RESOURCE_EXHAUSTED,
            "topic t: 20001 partitions exceed broker.partitions_per_topic_max = 20000");
    fix->conf.topics.partitions_max = 3;
    assert_int_equal(fix_create(fix, "a", 2, NULL, NULL), STI_OK);

    topic_call_init(&t, "t", 2);
    refused(fix, fix->vt->create_topic, &t, STI_E_RESOURCE_EXHAUSTED,
            "topic t: 2 more partitions would exceed broker.partitions_max = 3 (2 exist)");
    fix->conf.topics.topics_max = 1;
    topic_call_init(&t, "t", 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_RESOURCE_EXHAUSTED,
            "topic t would exceed broker.topics_max = 1");
    topic_call_init(&t, "a", 4);
    refused(fix, fix->vt->alter_topic, &t, STI_E_RESOURCE_EXHAUSTED,
            "topic a: 2 more partitions would exceed broker.partitions_max = 3 (2 exist)");
    fix->conf.topics.partitions_max = fix->conf.topics.partitions_per_topic_max =
        1; /* lowered: only growth */
    assert_int_equal(fix_alter(fix, "a", -1, "retention.ms", "5"), STI_OK);
    assert_int_equal(fix_alter(fix, "a", 2, NULL, NULL), STI_OK);
}

static void test_settings(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    topic_call_init(&t, "t", 1);
    topic_call_set(&t, "min.compaction.lag.ms", "2h");
    topic_call_set(&t, "max.compaction.lag.ms", "1h");
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "min.compaction.lag.ms=7200000 exceeds max.compaction.lag.ms=3600000");
    topic_call_init(&t, "t", 1);
    topic_call_set(&t, "retention.msec", "1");
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "unknown topic setting \"retention.msec\"; did you mean \"retention.ms\"?");
    topic_call_init(&t, "t", 1);
    topic_call_set(&t, "segment.ms", NULL);
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT,
            "segment.ms: a value is missing");
    topic_call_init(&t, "t", 1);
    topic_call_set(&t, "segment.ms", "1");
    topic_call_set(&t, "segment.ms", "2");
    refused(fix, fix->vt->create_topic, &t, STI_E_INVALID_ARGUMENT, "segment.ms is given twice");
    topic_call_init(&t, "t", 1);
    topic_call_set(&t, "storage", "tape");
    refused(fix, fix->vt->create_topic, &t, STI_E_NOT_FOUND,
            "no storage instance \"tape\"; this node has storage_mmap");
    fix->fs->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_DURABLE;
    topic_call_init(&t, "t", 1);
    topic_call_set(&t, "flush.policy", "commit");
    refused(fix, fix->vt->create_topic, &t, STI_E_UNSUPPORTED,
            "flush.policy=commit: storage storage_mmap is not durable and never syncs; use onroll");
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    topic_call_init(&t, "t", -1);
    topic_call_set(&t, "flush.policy", "interval");
    refused(fix, fix->vt->alter_topic, &t, STI_E_UNSUPPORTED,
            "flush.policy=interval: storage storage_mmap is not durable and never syncs; use "
            "onroll");
    topic_call_init(&t, "t", -1);
    topic_call_set(&t, "storage", NULL);
    refused(fix, fix->vt->alter_topic, &t, STI_E_UNSUPPORTED,
            "storage cannot be reset, or set for all topics: name an instance for one topic");
}

static void test_alter(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;
    struct topic_call t;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    topic_call_init(&t, "t", 1);
    refused(fix, fix->vt->alter_topic, &t, STI_E_INVALID_ARGUMENT,
            "topic t has 2 partitions, which cannot become 1: partitions can only be added");
    topic_call_init(&t, "u", 1);
    refused(fix, fix->vt->alter_topic, &t, STI_E_UNKNOWN_TOPIC, "topic u does not exist");
    assert_int_equal(fix_alter(fix, "t", 4, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 3, 1), 0);
    assert_int_equal(fix_alter(fix, "t", -1, "max.message.bytes", "1024"), STI_OK);

    produce_init(&p, STI_ACKS_LEADER); /* from the response on */
    produce_add(&p, "t", 0, 1, 2000, 0);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_MESSAGE_TOO_LARGE);

    produce_fini(&p);
    assert_int_equal(fix_alter(fix, "t", -1, "segment.bytes", "30000"), STI_OK);

    for (int i = 0; i < 4; i++) {
        fix_settle(fix, "t", i);
    }

    assert_int_equal(fake_storage_settings(fix->fs).segment_bytes, 30000);
    assert_int_equal(fix_alter(fix, "t", -1, "segment.bytes", NULL), STI_OK);

    for (int i = 0; i < 4; i++) {
        fix_settle(fix, "t", i);
    }

    assert_int_equal(fake_storage_settings(fix->fs).segment_bytes, 128 << 20);
    FAKE_SET(fix->fs, configure_status, STI_E_UNSUPPORTED);
    assert_int_equal(fix_alter(fix, "t", -1, "segment.bytes", "40000"), STI_OK);

    for (int i = 0; i < 4; i++) {
        fix_settle(fix, "t", i);
    }
    assert_int_equal(test_host_logged(fix->th, "partition_settings_refused"), 4);
}

static void test_validate_only(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    topic_call_init(&t, "t", 2);
    t.call.flags = STI_TOPIC_VALIDATE_ONLY;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);
    assert_int_equal(fix->fm->proposals, 1); /* the feature level */
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);

    topic_call_init(&t, "t", 3);
    t.call.flags = STI_TOPIC_VALIDATE_ONLY;
    assert_int_equal(topic_call_run(fix, fix->vt->alter_topic, &t), STI_OK);

    topic_call_init(&t, "t", -1);
    t.call.flags = STI_TOPIC_VALIDATE_ONLY;
    assert_int_equal(topic_call_run(fix, fix->vt->delete_topic, &t), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 1, 1), 0);

    topic_call_init(&t, "t", -1);
    t.call.flags = 0;
    assert_int_equal(topic_call_run(fix, fix->vt->delete_topic, &t), STI_OK);
}

/* ---- looking
 * ------------------------------------------------------------------------------------- */

struct names {
    char text[256];
};

static void visit_name(void *arg, const struct sti_topic_info *topic)
{
    struct names *names = arg;
    size_t len = strlen(names->text);

    snprintf(names->text + len, sizeof names->text - len, "%s:%u ", topic->name,
             topic->partition_count);
    assert_null(topic->partitions);
    assert_false(broker_id_is_zero(topic->topic_id));
}

static void visit_whole(void *arg, const struct sti_topic_info *topic)
{
    unsigned *own = arg;
    assert_string_equal(topic->name, "b");

    uint32_t shown = 0;
    for (int i = 0; i < topic_setting_count; i++) {
        shown += topic_settings[i].group == SETTINGS_COMMON &&
                 topic_settings[i].scope != SCOPE_CLUSTER_ONLY;
    }
    assert_int_equal(topic->config_count, shown);

    for (uint32_t i = 0; i < topic->config_count; i++) {
        *own += topic->config[i]->source == STI_CONFIG_TOPIC ? 1u : 0u;
        assert_true(i == 0 || strcmp(topic->config[i - 1]->key, topic->config[i]->key) < 0);
    }
    const struct sti_partition_info *part = topic->partitions[1];
    assert_int_equal(part->partition, 1);
    assert_int_equal(part->leader, 1);
    assert_int_equal(part->replica_count, 1);
    assert_int_equal(part->isr[0], 1);
    assert_int_equal(part->log_end, 4);
    assert_int_equal(part->high_watermark, 4);
    assert_true(part->bytes > 0);
    assert_int_equal(part->status, STI_OK);
}

struct shown {
    char value[32];
    int source;
};

static void visit_setting(void *arg, const struct sti_topic_info *topic)
{
    struct shown *shown = arg;
    for (uint32_t i = 0; i < topic->config_count; i++) {
        if (strcmp(topic->config[i]->key, "max.message.bytes") == 0) {
            snprintf(shown->value, sizeof shown->value, "%s", topic->config[i]->value);
            shown->source = topic->config[i]->source;
        }
    }
}

/* A call that is sent again, since its response was lost, finds what it has created. */
static void test_create_again(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    for (int i = 0; i < 2; i++) {
        topic_call_init(&t, "t", 2);
        t.call.topic_id[0] = 7;
        t.call.request = &(struct sti_request){.struct_size = sizeof(struct sti_request)};
        assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);
        assert_int_equal(t.call.partition_count, 2);
        assert_int_equal(t.call.topic_id[0], 7);
    }

    topic_call_init(&t, "t", 2);
    refused(fix, fix->vt->create_topic, &t, STI_E_ALREADY_EXISTS, "topic t already exists");
}

static void send_with_id(struct fixture *fix, struct topic_call *t, const uint8_t id[16])
{
    static const struct sti_request request = {.struct_size = sizeof request};
    topic_call_init(t, "t", 1);
    memcpy(t->call.topic_id, id, sizeof t->call.topic_id);
    t->call.request = &request;
    topic_call_send(fix, fix->vt->create_topic, t);
}

/* The retry comes before the first command is applied, so the two commands have different IDs. */
static void test_create_twice_at_once(void **state)
{
    static const uint8_t ids[3][16] = {{7}, {7}, {8}};
    struct fixture *fix = *state;
    struct topic_call t[3];

    FAKE_SET(fix->fm, hold, true);
    for (int i = 0; i < 3; i++) {
        send_with_id(fix, &t[i], ids[i]);
    }

    FAKE_SET(fix->fm, hold, false);
    fake_metadata_release(fix->fm);

    for (int i = 0; i < 3; i++) {
        flag_wait(&t[i].done, 1);
        assert_int_equal(t[i].call.status, i < 2 ? STI_OK : STI_E_ALREADY_EXISTS);
    }
    assert_memory_equal(t[0].call.topic_id, t[1].call.topic_id, sizeof ids[0]);
}

/* A node that has missed the deletion would take the old files for those of the new topic. */
static void test_the_id_of_a_deleted_topic_never_returns(void **state)
{
    struct fixture *fix = *state;
    struct topic_call first, second;

    send_with_id(fix, &first, (const uint8_t[16]){7});
    flag_wait(&first.done, 1);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);

    send_with_id(fix, &second, first.call.topic_id);
    flag_wait(&second.done, 1);
    assert_int_equal(second.call.status, STI_OK);
    assert_memory_not_equal(first.call.topic_id, second.call.topic_id, sizeof first.call.topic_id);
}

static int alter_defaults(struct fixture *fix, struct topic_call *t, const char *key,
                          const char *value)
{
    topic_call_init(t, "", -1);
    topic_call_set(t, key, value);
    t->call.flags = STI_TOPIC_DEFAULTS;
    return topic_call_run(fix, fix->vt->alter_topic, t);
}

/* Settings for all topics that have no value of their own, also for those that are there. */
static void test_defaults(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;
    struct shown shown;
    struct sti_err err;

    assert_int_equal(fix_create(fix, "own", 1, "max.message.bytes", "7000"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(alter_defaults(fix, &t, "max.message.bytes", "5000"), STI_OK);
    assert_int_equal(fix->vt->describe_topic(fix->self, NULL, "t", visit_setting, &shown, &err),
                     STI_OK);
    assert_string_equal(shown.value, "5000");
    assert_int_equal(shown.source, STI_CONFIG_CLUSTER);
    assert_int_equal(fix->vt->describe_topic(fix->self, NULL, "own", visit_setting, &shown, &err),
                     STI_OK);
    assert_string_equal(shown.value, "7000");
    assert_int_equal(alter_defaults(fix, &t, "max.message.bytes", NULL), STI_OK);
    assert_int_equal(fix->vt->describe_topic(fix->self, NULL, "", visit_setting, &shown, &err),
                     STI_OK);
    assert_int_equal(shown.source, STI_CONFIG_DEFAULT);
    assert_int_equal(alter_defaults(fix, &t, "storage", "fast"), STI_E_UNSUPPORTED);
    assert_int_equal(alter_defaults(fix, &t, TOPIC_CONFIG_FOLLOWER_RATE, "1000"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, TOPIC_CONFIG_FOLLOWER_RATE, "1000"),
                     STI_E_INVALID_ARGUMENT);

    topic_call_init(&t, "t", -1);
    t.call.flags = STI_TOPIC_DEFAULTS;
    refused(fix, fix->vt->alter_topic, &t, STI_E_INVALID_ARGUMENT,
            "to change the defaults of all topics, leave out the topic name");
}

static void test_list_and_describe(void **state)
{
    struct fixture *fix = *state;
    struct names names = {.text = ""};
    struct sti_node_info node = {.struct_size = sizeof node};
    struct sti_err err;
    unsigned own = 0;

    assert_int_equal(fix->vt->list_topics(fix->self, NULL, visit_name, &names, &err), STI_OK);
    assert_string_equal(names.text, "");
    assert_int_equal(fix_create(fix, "c", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "a", 2, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "b", 3, "segment.bytes", "20000"), STI_OK);

    fix_produce(fix, "b", 1, 4);
    assert_int_equal(fix->vt->list_topics(fix->self, NULL, visit_name, &names, &err), STI_OK);
    assert_string_equal(names.text, "a:2 b:3 c:1 ");
    assert_int_equal(fix->vt->describe_topic(fix->self, NULL, "b", visit_whole, &own, &err),
                     STI_OK);
    assert_int_equal(own, 2); /* and the storage, which a topic keeps */
    assert_int_equal(fix->vt->describe_topic(fix->self, NULL, "x", visit_whole, &own, &err),
                     STI_E_UNKNOWN_TOPIC);
    assert_string_equal(err.msg, "topic x does not exist");
    assert_int_equal(fix->vt->find_leader(fix->self, NULL, "b", 2, &node, &err), STI_OK);
    assert_int_equal(node.node_id, 1);
    assert_string_equal(node.host, "");
    assert_int_equal(fix->vt->find_leader(fix->self, NULL, "b", 3, &node, &err),
                     STI_E_UNKNOWN_PARTITION);
    assert_int_equal(fix->vt->find_leader(fix->self, NULL, "x", 0, &node, &err),
                     STI_E_UNKNOWN_TOPIC);
}

/* ---- metadata fails, or takes its time
 * ----------------------------------------------------------- */

static void test_metadata_refuses(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    FAKE_SET(fix->fm, propose_status, STI_E_UNAVAILABLE);
    topic_call_init(&t, "t", 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_UNAVAILABLE, "metadata takes no proposal");
    assert_true(t.call.retry_after_ms > 0);

    FAKE_SET(fix->fm, propose_status, STI_OK);
    FAKE_SET(fix->fm, commit_status, STI_E_DISK_FULL);
    topic_call_init(&t, "t", 1);
    refused(fix, fix->vt->create_topic, &t, STI_E_DISK_FULL, "metadata does not commit");
    FAKE_SET(fix->fm, commit_status, STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    FAKE_SET(fix->fm, propose_status, STI_E_UNAVAILABLE);
    assert_int_equal(fix_delete(fix, "t"), STI_E_UNAVAILABLE);
    FAKE_SET(fix->fm, propose_status, STI_OK);
    FAKE_SET(fix->fm, commit_status, STI_E_IO);
    assert_int_equal(fix_delete(fix, "t"), STI_E_IO);

    FAKE_SET(fix->fm, commit_status, STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
}

/* Two creations of one name pass the first check; the log decides. */
static void test_the_log_decides(void **state)
{
    struct fixture *fix = *state;
    struct topic_call first, second, gone[2];

    FAKE_SET(fix->fm, hold, true);
    topic_call_init(&first, "t", 1);
    topic_call_init(&second, "t", 2);
    topic_call_send(fix, fix->vt->create_topic, &first);
    topic_call_send(fix, fix->vt->create_topic, &second);
    assert_int_equal(flag_get(&first.done) + flag_get(&second.done), 0);

    fake_metadata_release(fix->fm);
    flag_wait(&first.done, 1);
    flag_wait(&second.done, 1);
    assert_int_equal(first.call.status, STI_OK);
    assert_int_equal(second.call.status, STI_E_ALREADY_EXISTS);

    FAKE_SET(fix->fm, hold, true);
    for (int i = 0; i < 2; i++) {
        topic_call_init(&gone[i], "t", -1);
        topic_call_send(fix, fix->vt->delete_topic, &gone[i]);
    }

    fake_metadata_release(fix->fm);
    flag_wait(&gone[0].done, 1);
    flag_wait(&gone[1].done, 1);
    assert_int_equal(gone[0].call.status, STI_OK);
    assert_int_equal(gone[1].call.status, STI_E_UNKNOWN_TOPIC);
}

/* A creation that is refused leaves nothing behind. */
static void test_open_fails(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    FAKE_SET(fix->fs, open_status, STI_E_DISK_FULL);
    topic_call_init(&t, "t", 3);
    refused(fix, fix->vt->create_topic, &t, STI_E_DISK_FULL, "the fake does not open");
    assert_int_equal(t.call.err.traits & STI_TRAIT_INDEFINITE, 0);
    assert_null(broker_topic_get(fix->self, "t"));

    fix_wait_metric(fix, "streamit_partitions_offline", 0);
    FAKE_SET(fix->fs, open_status, STI_OK);
    FAKE_SET(fix->fr, open_status, STI_E_NO_MEMORY); /* with storage that was made */
    topic_call_init(&t, "t", 2);
    refused(fix, fix->vt->create_topic, &t, STI_E_NO_MEMORY, "replication does not open");
    assert_false(fake_storage_has(fix->fs, "t", 0));
    assert_false(fake_storage_has(fix->fs, "t", 1));

    FAKE_SET(fix->fr, open_status, STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

/* What cannot be taken back says that its outcome is unknown. */
static void test_open_fails_for_good(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;
    struct topic_call t;

    FAKE_SET(fix->fs, open_status, STI_E_DISK_FULL);
    FAKE_SET(fix->fm, hold, true);
    topic_call_init(&t, "t", 1);
    topic_call_send(fix, fix->vt->create_topic, &t);
    FAKE_SET(fix->fm, propose_status, STI_E_UNAVAILABLE); /* of the deletion */
    FAKE_SET(fix->fm, hold, false);
    fake_metadata_release(fix->fm);
    flag_wait(&t.done, 1);
    assert_int_equal(t.call.status, STI_E_DISK_FULL);
    assert_true((t.call.err.traits & STI_TRAIT_INDEFINITE) != 0);
    assert_int_equal(fix_partition(fix, "t", 0).status, STI_E_DISK_FULL); /* it exists */
    assert_int_equal(fix_partition(fix, "t", 0).log_end, -1);

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_DISK_FULL);

    produce_fini(&p);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 1);
    FAKE_SET(fix->fm, propose_status, STI_OK);
    FAKE_SET(fix->fs, open_status, STI_OK);
    fix_restart(fix); /* never marked as created, so it is made now */
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);

    FAKE_SET(fix->fs, open_status, STI_E_DISK_FULL); /* partitions that are added stay */
    topic_call_init(&t, "t", 2);
    refused(fix, fix->vt->alter_topic, &t, STI_E_DISK_FULL, "the fake does not open");
    assert_true((t.call.err.traits & STI_TRAIT_INDEFINITE) != 0);
    assert_int_equal(fix_partition(fix, "t", 1).status, STI_E_DISK_FULL);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 1);

    FAKE_SET(fix->fs, open_status, STI_OK);
}

static int create_with_id(struct fixture *fix)
{
    static const struct sti_request request = {.struct_size = sizeof request};
    struct topic_call t;

    topic_call_init(&t, "t", 1);
    t.call.topic_id[0] = 7;
    t.call.request = &request;
    return topic_call_run(fix, fix->vt->create_topic, &t);
}

/* Start with a topic that has a record, and whose log cannot be opened. */
static void restart_offline(struct fixture *fix)
{
    assert_int_equal(create_with_id(fix), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
    FAKE_SET(fix->fs, open_status, STI_E_IO);
    fix_restart(fix);
}

/* A log that is not open looks empty. */
static void test_repeated_creation_deletes_nothing(void **state)
{
    struct fixture *fix = *state;

    restart_offline(fix);
    assert_int_equal(create_with_id(fix), STI_E_IO);
    FAKE_SET(fix->fs, open_status, STI_OK);
    fix_restart(fix);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 1);
}

static void test_settings_ignore_an_earlier_failure(void **state)
{
    struct fixture *fix = *state;
    restart_offline(fix);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "60000"), STI_OK);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(create),
        TEST(names),
        TEST(counts_and_limits),
        TEST(settings),
        TEST(alter),
        TEST(validate_only),
        TEST(list_and_describe),
        TEST(defaults),
        TEST(create_again),
        TEST(create_twice_at_once),
        TEST(the_id_of_a_deleted_topic_never_returns),
        TEST(metadata_refuses),
        TEST(the_log_decides),
        TEST(open_fails),
        TEST(open_fails_for_good),
        TEST(repeated_creation_deletes_nothing),
        TEST(settings_ignore_an_earlier_failure),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
