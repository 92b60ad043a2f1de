/* served.c -- see served.h. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

#include "grpc_client.h"
#include "plugins/transport_grpc/api/services.h"
#include "served.h"

const char *served_file;
int served_node_state = STI_NODE_READY;
char served_announced[320];

static const char common[] =
    "host=127.0.0.1 port=0 advertised_host=broker.example max_message_bytes=4194304 "
    "max_concurrent_streams=2048 calls_in_flight_max=4096 partitions_per_call_max=100 "
    "fetch_response_bytes_max=8388608 stream_requests_max=64 stream_partitions_max=100 "
    "connections_max=0";

static void host_announce(void *ctx, const char *address)
{
    (void)ctx;
    (void)snprintf(served_announced, sizeof served_announced, "%s", address);
}

static int host_node_state(void *ctx)
{
    (void)ctx;
    return __atomic_load_n(&served_node_state, __ATOMIC_ACQUIRE);
}

/* Store one option. Strings stay in `text`. */
static void store(const struct sti_option *option, const char *text, void *conf)
{
    char *at = (char *)conf + option->offset, *end;

    if (option->type == STI_OPT_STRING) {
        *(const char **)(void *)at = text;
    } else if (option->type == STI_OPT_BOOL) {
        *(bool *)at = strcmp(text, "true") == 0;
    } else if (option->type == STI_OPT_ENUM) {
        int32_t choice = 0;
        while (option->choices[choice] != NULL && strcmp(option->choices[choice], text) != 0) {
            choice++;
        }
        assert_non_null(option->choices[choice]);
        *(int32_t *)(void *)at = choice;
    } else {
        assert_int_equal(option->type, STI_OPT_INT);
        int64_t value = strtoll(text, &end, 10);
        *(int64_t *)(void *)at = value * (INT64_C(1) << (*end == 'K'   ? 10
                                                         : *end == 'M' ? 20
                                                         : *end == 'G' ? 30
                                                                       : 0));
    }
}

static void apply(const struct sti_plugin *plugin, char *settings, void *conf)
{
    char *rest = settings;
    for (char *key; (key = strtok_r(rest, " ", &rest)) != NULL;) {
        char *value = strchr(key, '=');
        const struct sti_option *const *option = plugin->options;
        assert_non_null(value);

        *value++ = '\0';
        while (*option != NULL && strcmp((*option)->key, key) != 0) {
            option++;
        }

        if (*option == NULL) {
            fail_msg("%s has no option %s", plugin->name, key);
        } else {
            store(*option, value, conf);
        }
    }
}

/* The options in one block, with the text that strings are in. */
static void *conf_new(const struct sti_plugin *plugin, const char *settings)
{
    size_t common_len = strlen(common) + 1, len = strlen(settings) + 1;
    char *conf = calloc(1, plugin->conf_size + common_len + len);

    assert_non_null(conf);
    char *text = conf + plugin->conf_size;
    memcpy(text, common, common_len);
    memcpy(text + common_len, settings, len);

    for (const struct sti_option *const *option = plugin->options; *option != NULL; option++) {
        if ((*option)->def != NULL) {
            store(*option, (*option)->def, conf);
        }
    }

    apply(plugin, text, conf);
    apply(plugin, text + common_len, conf);
    return conf;
}

int served_start(struct served *f, const char *settings, void **self, void **conf,
                 struct sti_err *err)
{
    const struct sti_lifecycle *life = f->plugin->life;

    *conf = conf_new(f->plugin, settings);
    int rc = life->create(&f->host, *conf, self, err);
    if (rc == STI_OK && (rc = life->start(*self, err)) != STI_OK) {
        life->destroy(*self);
    }
    if (rc != STI_OK) {
        free(*conf);
    }
    return rc;
}

int served_port(const struct served *f, void *self)
{
    const struct sti_transport *transport =
        (const struct sti_transport *)(const void *)f->plugin->provides[0];
    struct sti_endpoint endpoint = {.struct_size = sizeof endpoint};
    assert_int_equal(transport->endpoint(self, &endpoint, NULL), STI_OK);
    return endpoint.port;
}

struct served *served_new(const char *settings, int32_t partitions)
{
    struct served *f = calloc(1, sizeof *f);
    struct sti_err err;

    assert_non_null(f);
    void *library = dlopen(served_file, RTLD_NOW | RTLD_LOCAL);
    if (library == NULL) {
        fail_msg("%s", dlerror());
    }

    f->plugin = dlsym(library, "sti_plugin");
    assert_non_null(f->plugin);
    __atomic_store_n(&served_node_state, STI_NODE_READY, __ATOMIC_RELEASE);
    f->th = test_host_new("/", 2);
    f->fb = fake_broker_new(test_host_for(f->th, "broker"));

    if (partitions > 0) {
        fake_broker_topic(f->fb, "orders", partitions);
    }

    test_host_provide(f->th, "broker", fake_broker_iface(), f->fb);
    f->host = *test_host_for(f->th, "transport_grpc");
    f->host.announce = host_announce;
    f->host.node_state = host_node_state;

    if (served_start(f, settings, &f->self, &f->conf, &err) != STI_OK) {
        fail_msg("%s", err.msg);
    }

    f->port = served_port(f, f->self);

    /* The tests wait for the broker without looking at their client's queue, on which gRPC counts.
     */
    (void)setenv("GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS", "10", 1);
    grpc_init();
    f->channel = test_channel_new(f->port);
    return f;
}

void served_free(struct served *f)
{
    static const char *const gauges[] = {"streamit_grpc_calls_in_flight",
                                         "streamit_grpc_stream_requests_in_flight",
                                         "streamit_grpc_unread_bytes"};
    struct sti_err err;

    grpc_channel_destroy(f->channel);
    if (!f->stopped && f->plugin->life->stop(f->self, 10000, &err) != STI_OK) {
        fail_msg("%s", err.msg);
    }

    for (size_t i = 0; i < countof(gauges); i++) {
        assert_int_equal(test_host_metric(f->th, gauges[i], LISTENER), 0);
    }

    assert_int_equal(
        test_host_metric(f->th, "streamit_grpc_streams_open", LISTENER ",method=\"ProduceStream\""),
        0);
    assert_int_equal(test_host_logged(f->th, "grpc_batch_refused"), 0);
    assert_int_equal(test_host_logged(f->th, "slot_lost"), 0);

    grpc_shutdown();
    assert_int_equal(fake_broker_facts(f->fb).slices_out, 0);
    assert_int_equal(fake_broker_facts(f->fb).waiting, 0);

    f->plugin->life->destroy(f->self);
    free(f->conf);
    test_host_free(f->th);
    fake_broker_free(f->fb);
    free(f);
}

void served_await(struct served *f, size_t field, uint64_t value)
{
    uint64_t now = 0;
    for (int i = 0; i < 20000; i++) {
        struct fake_broker_facts facts = fake_broker_facts(f->fb);
        memcpy(&now, (const char *)&facts + field, sizeof now);
        if (now == value) {
            return;
        }
        (void)usleep(1000);
    }

    fail_msg("field %zu is %llu and did not become %llu", field, (unsigned long long)now,
             (unsigned long long)value);
}

int served_drain(struct served *f, uint32_t wait_ms, struct sti_err *err)
{
    __atomic_store_n(&served_node_state, STI_NODE_DRAINING, __ATOMIC_RELEASE);
    return f->plugin->life->drain(f->self, wait_ms * RPC_STOP_PART, err);
}
