/* property.c -- see property.h. */
#include "property.h"

#include <errno.h>
#include <fnmatch.h>
#include <stdbool.h>
#include <string.h>
#include <unistd.h>

enum { REASON_SIZE = 200 };

/* Try a key with a placeholder, so that `reason` quotes only that. It is "" if there is no error.
 * @return false if the key is unknown; it must not be printed then, and neither must `reason` */
static bool probe(const char *key, char reason[REASON_SIZE])
{
    rd_kafka_conf_t *scratch = rd_kafka_conf_new();

    reason[0] = '\0';
    rd_kafka_conf_res_t result = rd_kafka_conf_set(scratch, key, "...", reason, REASON_SIZE);
    rd_kafka_conf_destroy(scratch);
    return result != RD_KAFKA_CONF_UNKNOWN;
}

int fwd_property_check_key(const char *key, struct sti_err *err)
{
    char reason[REASON_SIZE];
    if (probe(key, reason)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_CONFIG, "librdkafka %s has no property of this name",
                       rd_kafka_version_str());
}

/* Refuse values that librdkafka would refuse only when it starts, with a message that quotes them. */
static int value_check(const char *key, const char *value, struct sti_err *err)
{
    static const char mechanisms[] = "@(PLAIN|SCRAM-SHA-256|SCRAM-SHA-512|OAUTHBEARER|GSSAPI)";
    if (fnmatch("sasl.mechanism?(s)", key, FNM_EXTMATCH) == 0 &&
        fnmatch(mechanisms, value, FNM_EXTMATCH) != 0) {
        return sti_err_set(
            err, STI_E_CONFIG,
            "%s: expected PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI", key);
    }

    bool is_path =
        fnmatch("@(ssl|https).*.location", key, FNM_EXTMATCH) == 0 && strcmp(value, "probe") != 0;
    if (is_path && access(value, R_OK) != 0) {
        char reason[100];
        return sti_err_set(err, STI_E_CONFIG, "%s: cannot read the file: %s", key,
                           strerror_r(errno, reason, sizeof reason));
    }
    return STI_OK;
}

int fwd_property_set(rd_kafka_conf_t *conf, const char *key, const char *value, struct sti_err *err)
{
    int rc = fwd_property_check_key(key, err);
    if (rc != STI_OK) {
        return rc;
    }

    char reason[REASON_SIZE];
    if (rd_kafka_conf_set(conf, key, value, reason, sizeof reason) == RD_KAFKA_CONF_OK) {
        return value_check(key, value, err);
    }

    (void)probe(key, reason);
    return sti_err_set(err, STI_E_CONFIG, "librdkafka %s refuses %s: %s", rd_kafka_version_str(),
                       key, reason[0] != '\0' ? reason : "invalid value");
}
