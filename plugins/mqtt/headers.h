/* headers.h -- keeps the properties of a message in the headers of its record.
 *
 * A user property is a header with the same name and value. The others have these headers:
 *
 *     mqtt-payload-format    "0" or "1"
 *     mqtt-expiry            seconds after the record's timestamp, in decimal digits
 *     mqtt-content-type, mqtt-response-topic, mqtt-correlation-data
 *     mqtt-retain            "1": the message was published with the flag RETAIN
 *     mqtt-qos               "0": it was published with QoS 0. Any other record counts as QoS 1
 *     mqtt-origin            a random number of a session with a No Local subscription
 *
 * Kafka's clients can write any header. One that is not valid in MQTT is not delivered.
 */
#ifndef STREAMIT_MQTT_HEADERS_H
#define STREAMIT_MQTT_HEADERS_H

#include "packet.h"

enum { PROPERTIES_MAX = 256 };

/* The headers of a record to publish. They point into the properties, and into this struct. */
struct headers {
    struct sti_record_header items[PROPERTIES_MAX + 3];
    size_t count;
    char expiry[12];
};

/* Convert checked properties.
 * @param origin  for mqtt-origin; "": none
 * @return NULL, or why the message cannot be stored */
const char *mqtt_headers_from_properties(struct headers *out, struct bytes properties, bool retain,
                                         uint8_t qos, const char *origin);

/* What the headers of a record say about its delivery. */
struct marks {
    bool retain, is_qos_0;
    struct bytes origin;
    int64_t expires_ms; /* since 1970; INT64_MAX: never */
};

struct marks mqtt_marks_of(const struct sti_record *record);
/* Put the properties of a record that has not expired at `now_ms`. */
void mqtt_put_headers(struct writer *out, const struct sti_record *record, int64_t now_ms);

#endif /* STREAMIT_MQTT_HEADERS_H */
