/* properties.c -- builds librdkafka's configuration from the options.
 *
 * The option `properties` may set only what concerns connections and logins. Every other property
 * can change what is sent, or when it fails, and a later librdkafka may add more of those. No message
 * of this file shows a part of a line that may be a secret.
 */
#include <librdkafka/rdkafka.h>
#include <stdcountof.h>

#include "forwarder.h"
#include "property.h"
#include "property_line.h"

const char *const fwd_compressions[] = {"zstd", "lz4", "snappy", "gzip", "none", NULL};

/* The rules of README.md depend on these. */
static const char *const fixed[][2] = {
    {"message.timeout.ms", "0"},                   /* a record that expired would leave a gap */
    {"message.max.bytes", "1000000000"},           /* the centre decides */
    {"sticky.partitioning.linger.ms", "0"},        /* or it overrides our partitioner */
    {"topic.metadata.propagation.max.ms", "2000"}, /* until a missing topic is reported */
    {"batch.num.messages", "100000"},
    {NULL}};

/* This producer retries forever and in silence, because a batch that it gave up would leave a gap. */
static const char *const for_windows[][2] = {
    {"enable.idempotence", "true"},
    {"enable.gapless.guarantee", "true"}, /* after a refused batch, send nothing more */
    {"linger.ms", "10"}, /* time to read a whole window, so that it forms few batches */
    {NULL}};

/* A single record can leave no gap. So this producer gives up, and names the error. */
static const char *const for_single_records[][2] = {
    {"acks", "all"}, {"retries", "2"}, {"linger.ms", "0"}, {NULL}};

/* A name that ends with a dot stands for all that begin with it. */
static const char *const allowed[] = {"security.protocol",
                                      "ssl.",
                                      "sasl.",
                                      "https.ca.",
                                      "enable.ssl.certificate.verification",
                                      "enable.sasl.oauthbearer.unsecure.jwt",
                                      "allow.auto.create.topics",
                                      "api.version.request.timeout.ms",
                                      "broker.address.",
                                      "client.dns.lookup",
                                      "client.id",
                                      "reconnect.backoff.",
                                      "socket.connection.setup.timeout.ms",
                                      "socket.keepalive.enable",
                                      "socket.receive.buffer.bytes",
                                      "socket.send.buffer.bytes"};

static bool starts_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

static bool is_allowed(const char *key)
{
    for (size_t i = 0; i < countof(allowed); i++) {
        bool is_prefix = allowed[i][strlen(allowed[i]) - 1] == '.';
        if (is_prefix ? starts_with(key, allowed[i]) : strcmp(key, allowed[i]) == 0) {
            return true;
        }
    }
    return false;
}

static int set(rd_kafka_conf_t *conf, const char *key, const char *value, struct sti_err *err)
{
    char reason[200];

    if (rd_kafka_conf_set(conf, key, value, reason, sizeof reason) != RD_KAFKA_CONF_OK) {
        return sti_err_set(err, STI_E_CONFIG, "properties: librdkafka %s refuses %.60s: %s",
                           rd_kafka_version_str(), key, reason);
    }
    return STI_OK;
}

static int set_number(rd_kafka_conf_t *conf, const char *key, uint32_t number, struct sti_err *err)
{
    char value[16];

    (void)snprintf(value, sizeof value, "%u", number);
    return set(conf, key, value, err);
}

static int set_all(rd_kafka_conf_t *conf, const char *const (*rows)[2], struct sti_err *err)
{
    int rc = STI_OK;

    for (size_t i = 0; rc == STI_OK && rows[i][0] != NULL; i++) {
        rc = set(conf, rows[i][0], rows[i][1], err);
    }
    return rc;
}

/* ---- the option `properties` ---------------------------------------------------------------- */

/* What the lines have asked for. */
struct seen {
    const char *tls_key, *sasl_key; /* one property of each kind, or NULL */
    bool has_mechanism;
};

static int line_apply(rd_kafka_conf_t *conf, char *line, struct seen *seen, struct sti_err *err)
{
    char *key, *value;
    if (!fwd_property_split(line, &key, &value)) {
        return sti_err_set(err, STI_E_CONFIG, "expected KEY=VALUE");
    }
    if (key == NULL) {
        return STI_OK;
    }

    int rc = fwd_property_check_key(key, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (!is_allowed(key)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%.60s is not allowed, because the order and delivery of records depend "
                           "on it. Set only properties for TLS, SASL and connections, or use an "
                           "option of the plugin",
                           key);
    }

    if (starts_with(key, "ssl.") || starts_with(key, "enable.ssl.")) {
        seen->tls_key = key;
    } else if (starts_with(key, "sasl.") || starts_with(key, "enable.sasl.")) {
        seen->sasl_key = key;
    }
    seen->has_mechanism = seen->has_mechanism || starts_with(key, "sasl.mechanism");
    return fwd_property_set(conf, key, value, err);
}

/* Refuse properties without effect. librdkafka would connect in plain text, or without a login. */
static int protocol_check(rd_kafka_conf_t *conf, const struct seen *seen, struct sti_err *err)
{
    char protocol[32] = "";
    size_t size = sizeof protocol;

    (void)rd_kafka_conf_get(conf, "security.protocol", protocol, &size);
    bool has_sasl = starts_with(protocol, "sasl");

    if (seen->tls_key != NULL && strstr(protocol, "ssl") == NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "properties: %.60s needs security.protocol=SSL or SASL_SSL",
                           seen->tls_key);
    }
    if (seen->sasl_key != NULL && !has_sasl) {
        return sti_err_set(err, STI_E_CONFIG,
                           "properties: %.60s needs security.protocol=SASL_SSL or SASL_PLAINTEXT",
                           seen->sasl_key);
    }
    if (has_sasl && !seen->has_mechanism) {
        return sti_err_set(err, STI_E_CONFIG,
                           "properties: SASL needs sasl.mechanism, such as PLAIN or SCRAM-SHA-512");
    }
    return STI_OK;
}

static int lines_apply(rd_kafka_conf_t *conf, const char *text, struct sti_err *err)
{
    size_t size = strlen(text) + 1;
    char *copy = memcpy(sti_xcalloc(1, size), text, size);
    char *rest = copy;
    struct seen seen = {0};
    int rc = STI_OK;

    for (int number = 1; rc == STI_OK && rest != NULL; number++) {
        rc = line_apply(conf, strsep(&rest, "\n"), &seen, err);
        if (rc != STI_OK) {
            (void)sti_err_wrap(err, rc, "properties: line %d", number);
        }
    }
    if (rc == STI_OK) {
        rc = protocol_check(conf, &seen, err);
    }

    explicit_bzero(copy, size);
    free(copy);
    return rc;
}

/* ---- all together --------------------------------------------------------------------------- */

static int options_apply(rd_kafka_conf_t *conf, const struct fwd_conf *options,
                         uint32_t batch_bytes, struct sti_err *err)
{
    char client_id[sizeof "streamit-forwarder-" + FWD_SITE_MAX];

    (void)snprintf(client_id, sizeof client_id, "streamit-forwarder-%s", options->site);
    int rc = set(conf, "client.id", client_id, err);
    if (rc == STI_OK) {
        rc = set(conf, "bootstrap.servers", options->to, err);
    }
    if (rc == STI_OK) {
        rc = set(conf, "compression.codec", fwd_compressions[options->compression], err);
    }
    if (rc == STI_OK) {
        rc = set_number(conf, "batch.size", batch_bytes, err);
    }

    /* The forwarder has its own timeout, which fits the link. */
    if (rc == STI_OK) {
        rc = set_number(conf, "socket.timeout.ms", WINDOW_REQUEST_MS_MAX, err);
    }

    return rc == STI_OK ? set_all(conf, fixed, err) : rc;
}

int fwd_properties_build(const struct fwd_conf *conf, uint32_t batch_bytes, bool is_single,
                         rd_kafka_conf_t **out, struct sti_err *err)
{
    *out = rd_kafka_conf_new();

    int rc = options_apply(*out, conf, batch_bytes, err);
    if (rc == STI_OK) {
        rc = set_all(*out, is_single ? for_single_records : for_windows, err);
    }
    if (rc == STI_OK && conf->properties != NULL) {
        rc = lines_apply(*out, conf->properties, err);
    }

    if (rc != STI_OK) {
        rd_kafka_conf_destroy(*out);
        *out = NULL;
    }
    return rc;
}
