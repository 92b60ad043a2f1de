/* plugin.c -- the options and the descriptor of forwarder_kafka, which sends the records of a site
 * to a central cluster. README.md has its rules. */
#include <librdkafka/rdkafka.h>
#include <unistd.h>

#include "forwarder.h"
#include "streamit/option_row.h"
#include "streamit/schemas.h"

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct fwd_conf, "to", to, NULL, 1, 4096,
                      "Kafka listeners of the centre, as HOST:PORT, with commas between them.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(struct fwd_conf, "site", site, NULL, 1, FWD_SITE_MAX,
                      "Name of this site in the origin of each record; the same on all its nodes.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(struct fwd_conf, "topics", topics, NULL, 1, 4096,
                      "Regular expression that matches the whole names of the topics to forward.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_BOOL(
        struct fwd_conf, "forward_copies", forwards_copies, "false",
        "Also forward topics that streamit-mirror is still copying; not for a standby."),
    STI_OPTION_STRING(struct fwd_conf, "target", target, "{topic}", 1, FWD_TOPIC_MAX,
                      "Topic at the centre, in which {site} and {topic} are replaced."),
    STI_OPTION_STRING(struct fwd_conf, "properties", properties, NULL, 0, 65536,
                      "Lines KEY=VALUE with librdkafka's properties for TLS and SASL; write "
                      "file:PATH to keep their secrets in a file.",
                      .flags = STI_OPT_SECRET),
    STI_OPTION_STRING(struct fwd_conf, "registry", registry.url, NULL, 1, 2048,
                      "URL of the centre's schema registry, in which the schemas of records are "
                      "registered; or \"same\" if it has the IDs of the site's registry."),
    STI_OPTION_STRING(struct fwd_conf, "registry_credentials", registry.credentials, NULL, 1, 4095,
                      "USER:PASSWORD for that registry; write file:PATH to keep them in a file.",
                      .flags = STI_OPT_SECRET),
    STI_OPTION_STRING(struct fwd_conf, "registry_ca_file", registry.ca_file, NULL, 1, 4095,
                      "PEM file with the CAs of that registry (default: those of the system)."),
    STI_OPTION_ENUM(struct fwd_conf, "compression", compression, "zstd", fwd_compressions,
                    "Compression of the batches that are sent."),
    STI_OPTION_INT(struct fwd_conf, "bytes_per_s", bytes_per_s, "0", 0, INT64_C(1) << 40, "bytes",
                   "Limit on what this node sends each second, counted before compression; 0 is "
                   "unlimited."),
    NULL};

/* ---- checks --------------------------------------------------------------------------------- */

/* Check one address. librdkafka would take a wrong port for 9092, and ignore a wrong host. */
static bool is_address(const char *text, size_t len)
{
    const char *colon = memrchr(text, ':', len);
    if (colon == NULL || colon == text) {
        return false;
    }

    char *end;
    unsigned long port = strtoul(colon + 1, &end, 10);
    bool has_port = colon[1] >= '1' && colon[1] <= '9' && end == text + len && port <= UINT16_MAX;

    size_t host_len = (size_t)(colon - text);
    if (text[0] == '[') {
        return has_port && host_len > 2 && colon[-1] == ']';
    }
    return has_port && strspn(text, FWD_NAME_CHARACTERS) == host_len;
}

static int addresses_check(const char *text, struct sti_err *err)
{
    /* A password may contain commas, so no part of such a text is quoted. */
    if (strpbrk(text, "@?=") != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "to: expected HOST:PORT. A user and password belong in properties");
    }

    do {
        text += strspn(text, " ");
        size_t len = strcspn(text, ",");
        if (!is_address(text, len)) {
            return sti_err_set(err, STI_E_CONFIG, "to: \"%.*s\" is not HOST:PORT or [IPV6]:PORT",
                               (int)MIN(len, 100), text);
        }
        text += len;
    } while (*text++ == ',');

    return STI_OK;
}

static int target_check(const char *text, struct sti_err *err)
{
    for (const char *at = text; *(at += strspn(at, FWD_NAME_CHARACTERS)) != '\0';) {
        if (strncmp(at, "{site}", strlen("{site}")) != 0 &&
            strncmp(at, "{topic}", strlen("{topic}")) != 0) {
            return sti_err_set(err, STI_E_CONFIG,
                               "target: \"%.100s\" may have only {site}, {topic}, letters, digits, "
                               "'.', '_' and '-'",
                               text);
        }
        at = strchr(at, '}') + 1;
    }
    return STI_OK;
}

static int registry_check(const struct fwd_registry_conf *conf, struct sti_err *err)
{
    bool has_url = conf->url != NULL && strcmp(conf->url, FWD_REGISTRY_SAME) != 0;

    if (conf->credentials != NULL && (!has_url || strchr(conf->credentials, ':') == NULL)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "registry_credentials: expected USER:PASSWORD, and a URL in registry");
    }
    if (conf->ca_file != NULL &&
        (!has_url || strncmp(conf->url, "https:", 6) != 0 || access(conf->ca_file, R_OK) != 0)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "registry_ca_file: expected a readable file, and https:// in registry");
    }
    return has_url ? fwd_registry_check_url(conf->url, err) : STI_OK;
}

static int conf_check(const struct fwd_conf *conf, struct sti_err *err)
{
    rd_kafka_conf_t *properties;

    /* A slash would make the origin ambiguous, and the name may become part of a topic's. */
    if (conf->site[strspn(conf->site, FWD_NAME_CHARACTERS)] != '\0') {
        return sti_err_set(err, STI_E_CONFIG,
                           "site: \"%s\" may have only letters, digits, '.', '_' and '-'",
                           conf->site);
    }

    int rc = addresses_check(conf->to, err);
    if (rc == STI_OK) {
        rc = target_check(conf->target, err);
    }
    if (rc == STI_OK) {
        rc = registry_check(&conf->registry, err);
    }
    if (rc == STI_OK) {
        rc = fwd_properties_build(conf, FWD_BATCH_BYTES, false, &properties, err);
    }
    if (rc == STI_OK) {
        rd_kafka_conf_destroy(properties);
    }
    return rc;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

static int create(const struct sti_host *host, const void *options_conf, void **self,
                  struct sti_err *err)
{
    const struct fwd_conf *conf = options_conf;
    uint32_t copies_flag = conf->forwards_copies ? STI_SINK_READS_COPIES : 0;
    const struct sti_sink_conf sink = {.struct_size = sizeof sink,
                                       .flags = STI_SINK_SKIPS_RUNS | copies_flag,
                                       .topics = conf->topics,
                                       .noun = "the centre",
                                       .address = conf->to};

    int rc = conf_check(conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct forwarder *fwd = sti_xcalloc(1, sizeof *fwd);
    rc = sti_sink_init(&fwd->sink, host, &sink, &fwd_callbacks, err);
    if (rc != STI_OK) {
        free(fwd);
        return rc;
    }

    fwd->conf = conf;
    *self = fwd;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    int rc = sti_sink_stop(self, deadline_ms, err);
    if (rc == STI_OK) {
        fwd_trials_fini(&fwd_of(self)->trials);
        fwd_producers_abandon(self, deadline_ms);
    }
    return rc;
}

static void destroy(void *self)
{
    sti_sink_fini(self);
    free(self);
}

static const struct sti_lifecycle lifecycle = {.struct_size = sizeof lifecycle,
                                               .create = create,
                                               .start = sti_sink_start,
                                               .drain = sti_sink_drain,
                                               .stop = stop,
                                               .destroy = destroy};

static const struct sti_iface site = {.struct_size = sizeof site, .major = 1, .id = STI_SITE_ID};
static const struct sti_iface *const provides[] = {&site, NULL};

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

/* It is resident, because a thread of librdkafka may wait for a name server beyond `stop`. */
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 5,
    .flags = STI_PLUGIN_LIVE | STI_PLUGIN_RESIDENT,
    .name = "forwarder_kafka",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Forwards topics to a central Kafka or StreamIt, over a link that comes and goes.",
    .options = options,
    .conf_size = sizeof(struct fwd_conf),
    .provides = provides,
    .needs = needs,
    .life = &lifecycle};
