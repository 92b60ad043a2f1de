/* plugin.c -- the options and the descriptor of forwarder_http, which posts records to a URL.
 * README.md has its rules. */
#include <fnmatch.h>

#include "forwarder.h"
#include "streamit/option_row.h"

#define BATCH_WAIT_MS    100
#define DEAD_LETTERS_MAX 5
#define TOPIC_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
#define TEXT_OF(number)  QUOTE(number)
#define QUOTE(text)      #text

static const char *const batches[] = {"none", "lines", "array", NULL};

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct hook_conf, "url", url, NULL, 1, 8000,
                      "URL to which records are posted; only its host is ever printed.",
                      .flags = STI_OPT_REQUIRED | STI_OPT_SECRET),
    STI_OPTION_STRING(struct hook_conf, "topics", topics, NULL, 1, 4096,
                      "Regular expression that matches the whole names of the topics to forward.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_BOOL(
        struct hook_conf, "forward_copies", forwards_copies, "false",
        "Also forward topics that streamit-mirror is still copying; not for a standby."),
    STI_OPTION_STRING(struct hook_conf, "filter", filter, NULL, 1, 4096,
                      "Condition that a record must meet, as for streamit consume --filter."),
    STI_OPTION_BOOL(struct hook_conf, "decode", decodes, "true",
                    "Send keys and values that have a schema as JSON."),
    STI_OPTION_ENUM(struct hook_conf, "batch", batch, "none", batches,
                    "Send many values in a request, as lines or as a JSON array."),
    STI_OPTION_INT(struct hook_conf, "batch_bytes_max", batch_bytes_max, "256K", 1024, 64 << 20,
                   "bytes", "Size of a batch, or of what a partition reads ahead."),
    STI_OPTION_INT(struct hook_conf, "batch_wait_ms", batch_wait_ms, TEXT_OF(BATCH_WAIT_MS), 0,
                   2000, "ms", "How long a batch waits for more records."),
    STI_OPTION_STRING(struct hook_conf, "content_type", content_type, NULL, 1, 255,
                      "Content-Type of all requests (default: chosen by the body)."),
    STI_OPTION_ROW(
        struct hook_conf, "record_headers", record_headers, STRINGS,
        "Record headers that a request passes on, beside ce_*, traceparent and tracestate."),
    STI_OPTION_ROW(struct hook_conf, "success_statuses", success_statuses, STRINGS,
                   "Further statuses that mean delivered, such as \"409\" for a duplicate."),
    STI_OPTION_STRING(struct hook_conf, "failure_text", failure_text, NULL, 1, 255,
                      "Text in the first KiB of a response's body that makes a success a failure."),
    STI_OPTION_STRING(struct hook_conf, "dead_letter_topic", dead_letter_topic, NULL, 1, 249,
                      "Existing topic for refused records; without it, they stop their partition."),
    STI_OPTION_INT(struct hook_conf, "dead_letters_max", dead_letters_max,
                   TEXT_OF(DEAD_LETTERS_MAX), 1, INT32_MAX, NULL,
                   "Dead letters in a row, after which a partition stops."),
    STI_OPTION_STRING(struct hook_conf, "secret", secret, NULL, 1, 1024,
                      "Keys whsec_... that sign requests as in Standard Webhooks; write file:PATH.",
                      .flags = STI_OPT_SECRET),
    STI_OPTION_STRING(struct hook_conf, "credentials", credentials, NULL, 1, 4095,
                      "USER:PASSWORD for basic authentication; write file:PATH.",
                      .flags = STI_OPT_SECRET),
    STI_OPTION_STRING(struct hook_conf, "headers", headers, NULL, 1, 16384,
                      "Lines NAME: VALUE with further headers; write file:PATH.",
                      .flags = STI_OPT_SECRET),
    STI_OPTION_STRING(struct hook_conf, "ca_file", ca_file, NULL, 1, 4095,
                      "PEM file with the CAs of the receiver (default: those of the system)."),
    STI_OPTION_INT(struct hook_conf, "timeout_ms", timeout_ms, "30000", 10, 3600000, "ms",
                   "Time for a request, after which it is retried."),
    STI_OPTION_INT(struct hook_conf, "requests_max", requests_max, "16", 1, 256, NULL,
                   "Requests that this node has in flight, each for another partition."),
    NULL};

static int conf_check(const struct hook_conf *conf, struct sti_err *err)
{
    const char *type = conf->content_type, *dead = conf->dead_letter_topic;

    if (type != NULL && (!hook_is_header_value(type, strlen(type)) || strchr(type, '/') == NULL)) {
        return sti_err_set(err, STI_E_CONFIG, "content_type: expected a type such as text/csv");
    }
    if (conf->batch == HOOK_BATCH_NONE && conf->batch_wait_ms != BATCH_WAIT_MS) {
        return sti_err_set(err, STI_E_CONFIG, "batch_wait_ms: it needs the option batch");
    }
    if (conf->batch != HOOK_BATCH_NONE && conf->record_headers.count > 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "record_headers: a batch has only values, so remove the option batch");
    }
    for (size_t i = 0; i < conf->success_statuses.count; i++) {
        if (fnmatch("[2-4][0-9][0-9]", conf->success_statuses.items[i], 0) != 0) {
            return sti_err_set(err, STI_E_CONFIG,
                               "success_statuses: expected statuses from 200 to 499");
        }
    }
    if (dead == NULL && conf->dead_letters_max != DEAD_LETTERS_MAX) {
        return sti_err_set(err, STI_E_CONFIG,
                           "dead_letters_max: it needs the option dead_letter_topic");
    }
    if (dead != NULL && dead[strspn(dead, TOPIC_CHARACTERS)] != '\0') {
        return sti_err_set(err, STI_E_CONFIG,
                           "dead_letter_topic: it may have only letters, digits, '.', '_' and '-'");
    }
    if (dead != NULL && strcmp(dead, conf->topics) == 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "dead_letter_topic: it is never forwarded, so choose another topic "
                           "than that of the option topics");
    }
    return STI_OK;
}

static int create(const struct sti_host *host, const void *given, void **self, struct sti_err *err)
{
    const struct hook_conf *conf = given;

    int rc = conf_check(conf, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK) {
        return sti_err_set(err, STI_E_NO_MEMORY, "cannot initialize libcurl");
    }

    struct hook_forwarder *fwd = sti_xcalloc(1, sizeof *fwd);
    const struct sti_sink_conf sink_conf = {.struct_size = sizeof sink_conf,
                                            .flags =
                                                conf->forwards_copies ? STI_SINK_READS_COPIES : 0,
                                            .topics = conf->topics,
                                            .noun = "the receiver",
                                            .address = fwd->address,
                                            .dead_letter_topic = conf->dead_letter_topic};
    fwd->conf = conf;
    rc = hook_secrets_read(fwd, err);
    if (rc == STI_OK) {
        memcpy(fwd->address, fwd->secrets->target.address, sizeof fwd->address);
        rc = sti_sink_init(&fwd->sink, host, &sink_conf, &hook_callbacks, err);
    }
    if (rc != STI_OK) {
        hook_secrets_unref(fwd->secrets);
        free(fwd);
        return rc;
    }

    fwd->slot_count = (size_t)conf->requests_max;
    fwd->slots = sti_xcalloc(fwd->slot_count, sizeof *fwd->slots);
    for (size_t i = 0; i < fwd->slot_count; i++) {
        fwd->slots[i].fwd = fwd;
    }
    TAILQ_INIT(&fwd->queue);
    pthread_mutex_init(&fwd->mu, NULL);
    pthread_cond_init(&fwd->call_ended, NULL);
    *self = fwd;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    int rc = hook_decode_start(self, err);
    if (rc == STI_OK) {
        rc = hook_sender_start(self, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    rc = sti_sink_start(self, err);
    if (rc != STI_OK) {
        hook_sender_stop(self);
    }
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    int rc = sti_sink_stop(self, deadline_ms, err);
    if (rc == STI_OK) {
        hook_sender_stop(self);
        hook_decode_stop(self);
    }
    return rc;
}

static void destroy(void *self)
{
    struct hook_forwarder *fwd = self;

    for (size_t i = 0; i < fwd->slot_count; i++) {
        hook_slot_clear(&fwd->slots[i]);
    }
    sti_sink_fini(&fwd->sink);
    hook_secrets_unref(fwd->secrets);
    pthread_cond_destroy(&fwd->call_ended);
    pthread_mutex_destroy(&fwd->mu);
    free(fwd->slots);
    free(fwd);
}

static const struct sti_lifecycle lifecycle = {.struct_size = sizeof lifecycle,
                                               .create = create,
                                               .start = start,
                                               .drain = sti_sink_drain,
                                               .stop = stop,
                                               .destroy = destroy};

static const struct sti_requirement needs_gateway = {.struct_size = sizeof needs_gateway,
                                                     .iface = STI_GATEWAY_ID,
                                                     .major = STI_GATEWAY_MAJOR,
                                                     .minor = 2};
static const struct sti_requirement needs_serde = {.struct_size = sizeof needs_serde,
                                                   .iface = STI_SERDE_ID,
                                                   .major = STI_SERDE_MAJOR,
                                                   .minor = STI_SERDE_MINOR,
                                                   .flags = STI_NEED_OPTIONAL};
static const struct sti_requirement *const needs[] = {&needs_gateway, &needs_serde, NULL};

/* It is resident, because a thread of libcurl may wait for a name server beyond `stop`. */
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 6,
    .flags = STI_PLUGIN_LIVE | STI_PLUGIN_RESIDENT,
    .name = "forwarder_http",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Posts the records of topics to a URL: a webhook, or a database.",
    .options = options,
    .conf_size = sizeof(struct hook_conf),
    .needs = needs,
    .life = &lifecycle};
