/* node.c -- starts and stops the plugins in the order of the kernel, and runs the steps between.
 *
 * Each plugin must stop within its deadline after any input. It is then destroyed, so that
 * LeakSanitizer finds what a request has left behind.
 */
#include "node.h"

#include <string.h>
#include <sys/auxv.h>
#include <sys/stat.h>

#include "broker/broker_plugin.h"
#include "broker/catalog/catalog.h"
#include "broker/common/broker.h"
#include "kernel/config/option.h"
#include "streamit/minmax.h"
#include "virtual_host.h"

extern const struct sti_plugin sti_plugin_peer_sim, sti_plugin_storage_memory,
    sti_plugin_coordinator_sticky, sti_plugin_metadata_local, sti_plugin_metadata_raft,
    sti_plugin_replication_none, sti_plugin_replication_isr, sti_plugin_auth_acl,
    sti_plugin_transport_kafka;

enum {
    INSTANCES_MAX = 10,
    PATH_BYTES = 256,
    AT_RANDOM_BYTES = 16,
    BOOT_US = 6000000, /* an empty member listens for 3 s before it creates a cluster */
    STOP_MS = 10000,
    SLEEP_MS_MAX = 70000 /* of one input; longer than the default timeouts of sessions */
};

struct instance {
    const struct sti_plugin *plugin;
    struct virtual_node *process;
    const char *name;
    void *conf, *self;
};

static struct node {
    struct virtual_host *vh;
    struct virtual_node *process;
    apr_pool_t *pool;
    struct instance instances[INSTANCES_MAX], *broker, *neighbor;
    size_t count;
    char data_dir[PATH_BYTES];
} node;

/* An input must have the same effect on every machine. */
FUZZ_WRAP(int32_t, cores_available, void)
{
    return 2;
}

/* ---- plugins -------------------------------------------------------------------------------- */

static void expect_ok(const struct instance *instance, int rc, const struct sti_err *err)
{
    if (rc != STI_OK) {
        fprintf(stderr, "%s: %s\n", instance->name, err->msg);
    }
    FUZZ_EXPECT(rc == STI_OK);
}

static struct instance *add(const struct sti_plugin *plugin, const char *name)
{
    struct instance *instance = &node.instances[node.count++];
    struct sti_err err;

    *instance = (struct instance){.plugin = plugin, .process = node.process, .name = name};
    if (plugin->options != NULL) {
        instance->conf = apr_pcalloc(node.pool, plugin->conf_size);
        int rc = kernel_option_defaults(node.pool, plugin->options, name, instance->conf, &err);
        expect_ok(instance, rc, &err);
    }
    return instance;
}

static void set(struct instance *instance, const char *key, const char *value)
{
    const struct sti_option *const *option = instance->plugin->options;
    while (*option != NULL && strcmp((*option)->key, key) != 0) {
        option++;
    }
    FUZZ_EXPECT(*option != NULL);

    struct sti_err err;
    int rc = kernel_option_store_text(node.pool, *option, key, value, instance->conf, &err);
    expect_ok(instance, rc, &err);
}

static void add_auth(void)
{
    char path[PATH_BYTES + 16];
    (void)snprintf(path, sizeof path, "%s/password", node.data_dir);
    FILE *file = fopen(path, "w");
    FUZZ_EXPECT(file != NULL && fputs(FUZZ_NODE_PASSWORD, file) >= 0 && fclose(file) == 0);
    FUZZ_EXPECT(chmod(path, 0600) == 0);

    struct instance *auth = add(&sti_plugin_auth_acl, "auth");
    set(auth, "superusers", "admin");
    set(auth, "superuser_password_file", path);
    set(auth, "password_iterations", "4096");
    set(auth, "anonymous", "rules");
    set(auth, "allow_plaintext", "true");
}

static void add_all(bool is_cluster, bool has_auth)
{
    node.neighbor = add(&sti_plugin_peer_sim, "neighbor");
    node.neighbor->process = virtual_node_new(node.vh, &(struct sti_node){.node_id = 2}, "");

    set(add(&sti_plugin_peer_sim, "peer"), "address", FUZZ_NODE_ADDRESS);
    add(&sti_plugin_storage_memory, "storage");
    add(is_cluster ? &sti_plugin_metadata_raft : &sti_plugin_metadata_local, "metadata");
    add(is_cluster ? &sti_plugin_replication_isr : &sti_plugin_replication_none, "replication");
    add(&sti_plugin_coordinator_sticky, "assignment");
    if (has_auth) {
        add_auth();
    }

    /* Low limits keep each input quick. */
    node.broker = add(&sti_broker_plugin, "broker");
    set(node.broker, "storage", "storage");
    set(node.broker, "auto_create_topics", "true");
    set(node.broker, "offsets_partitions", "1");
    set(node.broker, "partitions_max", "64");
    set(node.broker, "compaction_memory_bytes", "64k");
    if (has_auth) {
        set(node.broker, "auth", "auth");
    }

    struct instance *kafka = add(&sti_plugin_transport_kafka, "kafka");
    set(kafka, "advertised_host", "node1");
    set(kafka, "poller_threads", "1");
    set(kafka, "gather_us", "0");
}

static void provide(const struct instance *instance)
{
    for (const struct sti_iface *const *at = instance->plugin->provides; *at != NULL; at++) {
        virtual_node_provide(instance->process, instance->name, *at, instance->self);
    }
}

static void start_all(void)
{
    struct instance *end = node.instances + node.count;
    struct sti_err err = {0};

    virtual_node_state(node.process, STI_NODE_STARTING);
    for (struct instance *at = node.instances; at < end; at++) {
        provide(at); /* other plugins can find it before it is created */
    }

    for (struct instance *at = node.instances; at < end; at++) {
        const struct sti_host *host = virtual_node_host(at->process, at->name);
        expect_ok(at, at->plugin->life->create(host, at->conf, &at->self, &err), &err);
        provide(at);
    }

    for (struct instance *at = node.instances; at < end; at++) {
        expect_ok(at, at->plugin->life->start(at->self, &err), &err);
    }
    virtual_node_state(node.process, STI_NODE_READY);
}

static void node_start(uint8_t flags)
{
    static const char *const addresses[] = {FUZZ_NODE_ADDRESS};
    static const char id[] = "00000000000000000000000000000001";
    bool is_cluster = (flags & FUZZ_NODE_CLUSTER) != 0;

    /* The hash tables take their secret from here, and it decides the order of their entries. */
    memset((void *)getauxval(AT_RANDOM), 1, AT_RANDOM_BYTES);

    node = (struct node){.vh = virtual_host_new(1)};
    FUZZ_EXPECT(apr_initialize() == APR_SUCCESS);
    FUZZ_EXPECT(apr_pool_create(&node.pool, NULL) == APR_SUCCESS);
    (void)snprintf(node.data_dir, sizeof node.data_dir, "%s/node", fuzz_root());
    fuzz_folder(node.data_dir, NULL, 0);

    const struct sti_node facts = {.node_id = 1,
                                   .version = "0.1.0",
                                   .data_dir = node.data_dir,
                                   .disk_id = id,
                                   .cluster = is_cluster ? addresses : NULL,
                                   .cluster_count = is_cluster ? 1 : 0,
                                   .memory_bytes_max = 512 << 20};
    node.process = virtual_node_new(node.vh, &facts, is_cluster ? "" : id);
    add_all(is_cluster, (flags & FUZZ_NODE_AUTH) != 0);
    start_all();
    virtual_host_run(node.vh, BOOT_US);
}

static void node_stop(void)
{
    struct sti_err err = {0};

    virtual_node_state(node.process, STI_NODE_DRAINING);
    for (size_t i = node.count; i-- > 0;) {
        const struct instance *at = &node.instances[i];
        if (at->plugin->life->drain != NULL) {
            expect_ok(at, at->plugin->life->drain(at->self, STOP_MS, &err), &err);
        }
    }

    for (size_t i = node.count; i-- > 0;) {
        const struct instance *at = &node.instances[i];
        expect_ok(at, at->plugin->life->stop(at->self, STOP_MS, &err), &err);
    }

    virtual_host_run(node.vh, 0);
    for (size_t i = node.count; i-- > 0;) {
        node.instances[i].plugin->life->destroy(node.instances[i].self);
    }

    virtual_host_free(node.vh);
    apr_terminate();
}

const struct sti_host *fuzz_node_host(const char *instance)
{
    return virtual_node_host(node.process, instance);
}

struct sti_binding fuzz_node_neighbor(void)
{
    const struct sti_host *host = virtual_node_host(node.neighbor->process, node.neighbor->name);
    const char *cluster_id = virtual_node_cluster_id(node.process);
    FUZZ_EXPECT(host->cluster_join(host->ctx, cluster_id, NULL) == STI_OK);

    return (struct sti_binding){.vtable = node.neighbor->plugin->provides[0],
                                .self = node.neighbor->self};
}

/* ---- steps ---------------------------------------------------------------------------------- */

bool fuzz_node_wait(const unsigned *pending, uint64_t ms)
{
    uint64_t left_us = ms * 1000;

    fuzz_kafka_poll();
    for (uint64_t us = 100; *pending > 0 && left_us > 0; us += us / 2) {
        virtual_host_run(node.vh, MIN(us, left_us));
        left_us -= MIN(us, left_us);
        fuzz_kafka_poll();
    }
    return *pending == 0;
}

bool fuzz_step_read(const uint8_t **data, size_t *len, struct fuzz_step *step)
{
    step->flags = fuzz_byte(data, len);
    step->len = (size_t)fuzz_byte(data, len) << 8;
    step->len |= fuzz_byte(data, len);
    if (step->len == 0 || step->len > MIN(*len, FUZZ_BODY_MAX)) {
        return false;
    }

    memcpy(step->body, *data, step->len);
    *data += step->len;
    *len -= step->len;
    return true;
}

void fuzz_step_splice(struct fuzz_step *step, size_t pos, size_t old_len, const void *bytes,
                      size_t len)
{
    if (step->len - old_len + len > FUZZ_BODY_MAX) {
        return;
    }

    memmove(step->body + pos + len, step->body + pos + old_len, step->len - pos - old_len);
    memcpy(step->body + pos, bytes, len);
    step->len = step->len - old_len + len;
}

static void fill_topic_ids(struct fuzz_step *step)
{
    static const char placeholder[KAFKA_UUID_LEN] = "id of the topic";
    const struct broker *broker = node.broker->self;
    const struct catalog_image *image = catalog_get(broker->catalog);

    for (size_t pos = 0; pos + KAFKA_UUID_LEN <= step->len; pos++) {
        uint8_t *at = step->body + pos;
        if (*at != 'i' || memcmp(at, placeholder, KAFKA_UUID_LEN - 1) != 0) {
            continue;
        }

        const char name[] = {(char)at[KAFKA_UUID_LEN - 1], '\0'};
        const struct catalog_topic *topic = catalog_find(image, name);
        if (topic != NULL) {
            memcpy(at, topic->id, KAFKA_UUID_LEN);
        }
    }

    catalog_unref(image);
}

static void run_steps(const uint8_t *data, size_t len)
{
    const unsigned never = 1;
    uint64_t sleep_left_ms = SLEEP_MS_MAX;
    struct fuzz_step step;

    for (int i = 0; i < FUZZ_STEPS_MAX && fuzz_step_read(&data, &len, &step); i++) {
        int kind = step.flags & FUZZ_STEP_KIND;
        fill_topic_ids(&step);

        if (kind == FUZZ_STEP_SLEEP) {
            uint64_t ms = MIN((uint64_t)step.body[0] * step.body[0], sleep_left_ms);
            sleep_left_ms -= ms;
            (void)fuzz_node_wait(&never, ms);
        } else if (kind != FUZZ_STEP_EXTRA) {
            fuzz_kafka_step(&step);
        } else if (fuzz_extra.step != NULL) {
            fuzz_extra.step(&step);
        }
    }
}

void fuzz_node_run(const uint8_t *data, size_t len)
{
    node_start(fuzz_byte(&data, &len));
    if (fuzz_extra.start != NULL) {
        fuzz_extra.start();
    }

    run_steps(data, len);

    if (fuzz_extra.stop != NULL) {
        fuzz_extra.stop();
    }
    fuzz_kafka_stop();
    node_stop();
}
