/* fuzz_mqtt.c -- fuzzes connections of the plugin mqtt, with its mapping, its retained messages and
 * its stored sessions.
 *
 * An input has one byte each for the failures of the node, and for the step at which the connection
 * ends. Then come two parts, each after a byte with its length, and the client's bytes. The first
 * part is the key that delivered records get, and also their headers. The second is the value of
 * the stored session of the client "a", or nothing.
 */
#include <stdcountof.h>

#include "fuzz.h"
#include "mqtt_node.h"
#include "plugins/mqtt/session.h"
#include "programs/conformance/protocol/memory_listener.h"
#include "streamit/minmax.h"

enum {
    LOGIN_FAILS = 1,
    PUBLISH_FAILS = 2,
    SUBSCRIBE_FAILS = 4,
    SLOW = 8,
    BLOCKS = 16,
    PIECE_SHIFT = 5
};

enum { RECORDS_MAX = 200 }; /* of a topic; more than a client can have in flight */

extern const struct sti_plugin sti_plugin_mqtt;

struct input {
    uint8_t how, end_after;
    struct bytes key, saved, client;
};

static struct input input;

/* ---- the records of the node */

static void messages_append(void)
{
    const struct sti_record plain = {.key = (const uint8_t *)"a", .key_len = 1};
    const struct sti_record fuzzed = {.key = input.key.data,
                                      .key_len = (uint32_t)input.key.len,
                                      .value = input.key.data,
                                      .value_len = (uint32_t)input.key.len,
                                      .headers = input.key.data,
                                      .headers_len = (uint32_t)input.key.len,
                                      .header_count = 1};

    for (enum mqtt_node_topic topic = TOPIC_T; topic <= TOPIC_F; topic++) {
        if (mqtt_node_end(topic) < RECORDS_MAX) {
            mqtt_node_append(topic, &plain);
            mqtt_node_append(topic, &fuzzed);
        }
    }
}

/* The value is stored under the session's key, under that of its writer's checkpoint, and under the
 * key of the input. */
static void sessions_append(void)
{
#define WRITER     "00000000000000aa"
#define GENERATION "0000000000000001" WRITER
    static const uint8_t session[] = "User:alice\0a" GENERATION,
                         checkpoint[] = "\0" WRITER GENERATION;
    const struct bytes keys[] = {
        {session, sizeof session - 1}, {checkpoint, sizeof checkpoint - 1}, input.key};

    for (size_t i = 0; input.saved.len > 0 && i < countof(keys); i++) {
        mqtt_node_append(TOPIC_SESSIONS,
                         &(struct sti_record){.key = keys[i].data,
                                              .key_len = (uint32_t)keys[i].len,
                                              .value = input.saved.data,
                                              .value_len = (uint32_t)input.saved.len});
    }
}

/* ---- a connection. The node runs after each callback that has done something. */

static size_t on_receive(const struct sti_connection *conn, const uint8_t *data, size_t len)
{
    size_t used = mqtt_protocol.receive(conn, data, len);

    if (used > 0) {
        mqtt_node_run();
    }
    return used;
}

static void on_logged_in(const struct sti_connection *conn)
{
    mqtt_protocol.logged_in(conn);
    mqtt_node_run();
}

static void on_published(const struct sti_connection *conn, uint64_t tag, int status,
                         int32_t partition, int64_t offset, const struct sti_err *err)
{
    mqtt_protocol.published(conn, tag, status, partition, offset, err);
    messages_append();
    mqtt_node_run();
}

static void on_woken(const struct sti_connection *conn)
{
    mqtt_protocol.woken(conn);
    mqtt_node_run();
}

/* Run a connection in a new instance. */
static struct memory_result run_instance(const struct memory_script *script)
{
    static const struct mapping_rule rule = {.filter = "t/+/r/#", .topic = "r", .place = ""};
    static const void *const rules[] = {&rule};
    static const struct mqtt_conf conf = {.rules = {1, rules},
                                          .fallback_topic = "f",
                                          .retained_bytes_max = 1024,
                                          .subscription_bytes_max = 16384,
                                          .session_bytes_max = 4096,
                                          .session_expiry_ms = 3600000};
    const struct sti_lifecycle *life = sti_plugin_mqtt.life;
    struct sti_protocol protocol = mqtt_protocol;
    struct sti_binding binding = {.vtable = &protocol.iface};

    protocol.receive = on_receive;
    protocol.logged_in = on_logged_in;
    protocol.published = on_published;
    protocol.woken = on_woken;
    FUZZ_EXPECT(life->create(&mqtt_node_host, &conf, &binding.self, NULL) == STI_OK);
    FUZZ_EXPECT(life->start(binding.self, NULL) == STI_OK);
    mqtt_node_run();

    const struct memory_result result =
        memory_listener_run(&binding, &mqtt_node_host, script, input.client.data, input.client.len);
    FUZZ_EXPECT(result.violation == NULL);
    FUZZ_EXPECT(((const struct mqtt *)binding.self)->clients.count == 0);
    mqtt_node_run();

    mqtt_node_run_at_once(true);
    FUZZ_EXPECT(life->stop(binding.self, 1000, NULL) == STI_OK);
    life->destroy(binding.self);
    mqtt_node_run_at_once(false);
    return result;
}

/* Run the connection on a new node. With `returns`, the client comes back after a restart. */
static struct memory_result run(const struct memory_script *script, bool returns)
{
    mqtt_node_init((input.how & SUBSCRIBE_FAILS) != 0);
    messages_append();
    sessions_append();

    const struct memory_result result = run_instance(script);
    if (returns) {
        messages_append();
        (void)run_instance(&(struct memory_script){.publish_status = script->publish_status});
    }

    /* Nothing that its own topic has refused is retained. */
    FUZZ_EXPECT(script->publish_status == STI_OK || mqtt_node_end(TOPIC_RETAINED) == 0);
    mqtt_node_fini();
    return result;
}

/* ---- the input */

/* A value that is accepted is written and read again without a change. */
static void saved_check(void)
{
    struct saved first, second = {0};

    if (mqtt_saved_decode(input.saved, &first)) {
        const struct sti_string once = mqtt_saved_encode(&first);
        FUZZ_EXPECT(
            mqtt_saved_decode((struct bytes){(const uint8_t *)once.data, once.len}, &second));

        const struct sti_string twice = mqtt_saved_encode(&second);
        FUZZ_EXPECT(once.len <= input.saved.len && twice.len == once.len);
        FUZZ_EXPECT(memcmp(once.data, twice.data, once.len) == 0);
        free(once.data);
        free(twice.data);
    }
    mqtt_saved_fini(&first);
    mqtt_saved_fini(&second);
}

static struct bytes part_take(const uint8_t **data, size_t *len)
{
    size_t wanted = fuzz_byte(data, len);
    const struct bytes part = {*data, MIN(wanted, *len)};

    *data += part.len;
    *len -= part.len;
    return part;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    input.how = fuzz_byte(&data, &len);
    input.end_after = fuzz_byte(&data, &len);
    input.key = part_take(&data, &len);
    input.saved = part_take(&data, &len);
    input.client = (struct bytes){data, len};
    saved_check();
    if (len == 0) {
        return 0;
    }

    struct memory_script script = {
        .login_status = input.how & LOGIN_FAILS ? STI_E_UNAUTHENTICATED : STI_OK,
        .publish_status = input.how & PUBLISH_FAILS ? STI_E_PERMISSION_DENIED : STI_OK,
        .admit_status = input.how & BLOCKS ? STI_E_WOULD_BLOCK : STI_OK,
        .is_slow = (input.how & SLOW) != 0};

    /* It must not matter where TCP splits the input. But that decides when late results come. */
    const struct memory_result whole = run(&script, false);
    script.piece_len = 1 + (size_t)(input.how >> PIECE_SHIFT);
    const struct memory_result split = run(&script, false);
    FUZZ_EXPECT(script.is_slow ||
                (whole.records_hash == split.records_hash && whole.sent_hash == split.sent_hash));

    script.end_after = 1u + input.end_after / 2u;
    script.breaks = input.end_after % 2 == 1;
    script.end_status = script.breaks ? STI_OK : STI_E_UNAVAILABLE;
    script.piece_len = 0;
    (void)run(&script, true);
    return 0;
}
