/* syslog.c -- stores the messages of syslog over TCP, for example from `logger` or rsyslog.
 *
 * RFC 6587 has two ways to mark the end of a message, and a sender may change between them:
 *
 *     <13>Jan  4 12:00:00 shop till: open\n      a newline follows it
 *     28 <13>1 - shop till - - - open            its length and a space precede it
 *
 * Each message becomes the value of a record. The key is the sender's IP address, so the messages
 * of one machine stay in order. Syslog has no acknowledgements, so this protocol sends nothing.
 */
#include "streamit/option_row.h"
#include "streamit/protocol.h"

enum { LENGTH_DIGITS_MAX = 8, PRIORITY_DIGITS_MAX = 3, PRIORITY_MAX = 191 };

struct conf {
    const char *topic;
};

/* Read at most `digits_max` decimal digits. @return how many there are */
static size_t read_number(const uint8_t *data, size_t len, size_t digits_max, size_t *value)
{
    size_t digits = 0;

    *value = 0;
    while (digits < len && digits < digits_max && data[digits] >= '0' && data[digits] <= '9') {
        *value = *value * 10 + (size_t)(data[digits++] - '0');
    }
    return digits;
}

/* The severity in the priority at the start of a message (RFC 5424, section 6.2.1), or NULL. */
static const char *severity_of(const uint8_t *text, size_t len)
{
    static const char *const names[] = {"emerg",   "alert",  "crit", "err",
                                        "warning", "notice", "info", "debug"};
    size_t priority;

    size_t end = 1 + read_number(text + 1, len - 1, PRIORITY_DIGITS_MAX, &priority);
    bool is_valid =
        text[0] == '<' && end > 1 && end < len && text[end] == '>' && priority <= PRIORITY_MAX;
    return is_valid ? names[priority % 8] : NULL;
}

static void store(const struct sti_connection *conn, const uint8_t *text, size_t len)
{
    const struct conf *conf = conn->self;
    if (len == 0) {
        return;
    }

    const char *severity = severity_of(text, len);
    const struct sti_record_header header = {.name = "severity",
                                             .name_len = sizeof "severity" - 1,
                                             .value = severity,
                                             .value_len =
                                                 severity != NULL ? (uint32_t)strlen(severity) : 0};
    const struct sti_gateway_message message = {
        .struct_size = sizeof message,
        .partition = STI_PARTITION_ANY,
        .topic = conf->topic,
        .key = conn->peer,
        .key_len = (size_t)(strrchr(conn->peer, ':') - conn->peer), /* without the port */
        .value = text,
        .value_len = len,
        .headers = &header,
        .header_count = severity != NULL ? 1 : 0};

    /* Without the callback `published`, the listener logs a record that fails. */
    conn->publish(conn, &message, 0);
}

/* Syslog has no login. The client is the user of its TLS certificate, or else anonymous. */
static void on_opened(const struct sti_connection *conn)
{
    conn->login(conn, NULL);
}

/* Handle the first message. The result 0 means that the rest of it has not arrived yet. */
static size_t on_receive(const struct sti_connection *conn, const uint8_t *data, size_t len)
{
    size_t length, digits = read_number(data, len, LENGTH_DIGITS_MAX, &length);

    if (digits == 0) {
        const uint8_t *end = memchr(data, '\n', len);
        if (end == NULL) {
            return 0;
        }
        store(conn, data, (size_t)(end - data));
        return (size_t)(end - data) + 1;
    }

    if (digits < len && data[digits] != ' ') {
        conn->close(conn, "a syslog message must begin with '<', or with its length and a space");
        return 0;
    }
    if (len < digits + 1 + length) {
        return 0; /* the listener closes the connection if the message is too long */
    }
    store(conn, data + digits + 1, length);
    return digits + 1 + length;
}

static const struct sti_protocol protocol = {
    .iface = STI_PROTOCOL_IFACE, .opened = on_opened, .receive = on_receive};

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct conf, "topic", topic, "syslog", 1, 249, "Topic for the messages."),
    NULL};

STI_PROTOCOL_PLUGIN("syslog", "0.1.0", "Apache-2.0", "Stores the messages of syslog over TCP.",
                    protocol, options, sizeof(struct conf));
