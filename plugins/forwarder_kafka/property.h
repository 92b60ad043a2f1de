/* property.h -- gives a property from a user's file to librdkafka, without printing a secret.
 *
 * Any part of a line may be a secret: a password that was wrapped to the next line looks like a
 * key, and one that lacks its newline is a part of another value. librdkafka quotes both in its
 * errors. So a message here has no value, and a key only if librdkafka knows it.
 *
 * streamit-mirror also compiles this and property_line.c. They are here because the plugin must
 * build from the SDK alone.
 */
#ifndef FORWARDER_PROPERTY_H
#define FORWARDER_PROPERTY_H

#include <librdkafka/rdkafka.h>

#include "streamit/status.h"

/* @return STI_OK; STI_E_CONFIG if librdkafka does not know the key */
[[nodiscard]] int fwd_property_check_key(const char *key, struct sti_err *err);
/* Set a property. The caller adds the number of the line to an error.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int fwd_property_set(rd_kafka_conf_t *conf, const char *key, const char *value,
                                   struct sti_err *err);

#endif /* FORWARDER_PROPERTY_H */
