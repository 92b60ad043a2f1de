/* dead_letter.c -- copies a refused record to the dead-letter topic, with the same headers as the
 * dead letters of a queue. */
#include <inttypes.h>

#include "forwarder.h"

#define PREFIX       "__dlq.errors."
#define COUNT_HEADER PREFIX "delivery.count"

enum {
    OWN_HEADERS = 6,
    COPIED_HEADERS_MAX = 65536,
    REFUSALS_MAX = 5 /* of one record. Two forwarders could pass it back and forth for ever */
};

static struct sti_record_header header_of(const char *name, const char *value)
{
    return (struct sti_record_header){name, value, (uint32_t)strlen(name), (uint32_t)strlen(value)};
}

/* List the headers of a record, except those of an earlier dead letter.
 * @param refusal_count  out: the count in those, if it has one digit; otherwise 0
 * @return their number */
static size_t headers_copy(const struct sti_record *record, struct sti_record_header *out,
                           int *refusal_count)
{
    const uint8_t *pos = record->headers, *value;
    const char *name;
    uint32_t name_len;
    int64_t len;
    size_t count = 0;

    *refusal_count = 0;
    while (count < record->header_count &&
           sti_record_header_next(&pos, record->headers + record->headers_len, &name, &name_len,
                                  &value, &len) == STI_OK) {
        if (name_len < strlen(PREFIX) || memcmp(name, PREFIX, strlen(PREFIX)) != 0) {
            out[count++] = (struct sti_record_header){name, len < 0 ? NULL : value, name_len,
                                                      (uint32_t)MAX(len, 0)};
        } else if (name_len == strlen(COUNT_HEADER) && memcmp(name, COUNT_HEADER, name_len) == 0 &&
                   len == 1 && value[0] >= '0' && value[0] <= '9') {
            *refusal_count = value[0] - '0';
        }
    }
    return count;
}

int hook_dead_letter_publish(const struct hook_source *source, const struct sti_record *record,
                             uint64_t tag, struct sti_err *err)
{
    const struct hook_forwarder *fwd = hook_of(source);
    const struct hook_refusal *refusal = &source->refusal;
    char partition[16], offset[24], count[16], group[HOOK_TOPIC_SIZE], text[sizeof *refusal];
    int refusal_count;

    if (record->header_count > COPIED_HEADERS_MAX) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "it has too many headers");
    }
    struct sti_record_header *headers =
        sti_xcalloc(record->header_count + OWN_HEADERS, sizeof *headers);
    size_t header_count = headers_copy(record, headers, &refusal_count);
    if (refusal_count >= REFUSALS_MAX) {
        free(headers);
        return sti_err_set(err, STI_E_PRECONDITION, "it has been a dead letter %d times",
                           refusal_count);
    }

    (void)snprintf(partition, sizeof partition, "%d", source->part.index);
    (void)snprintf(offset, sizeof offset, "%" PRId64, record->offset);
    (void)snprintf(group, sizeof group, HOOK_GROUP_PREFIX "%s", fwd->sink.host->instance);
    (void)snprintf(count, sizeof count, "%d", refusal_count + 1);
    (void)snprintf(text, sizeof text, "%s%s%s", refusal->reason,
                   refusal->excerpt[0] != '\0' ? ": " : "", refusal->excerpt);
    headers[header_count++] = header_of(PREFIX "topic", source->part.topic);
    headers[header_count++] = header_of(PREFIX "partition", partition);
    headers[header_count++] = header_of(PREFIX "offset", offset);
    headers[header_count++] = header_of(PREFIX "group", group);
    headers[header_count++] = header_of(COUNT_HEADER, count);
    headers[header_count++] = header_of(PREFIX "message", text);

    /* It gets the present time, so that retention does not delete an old record at once. */
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .partition = STI_PARTITION_ANY,
                                                .topic = fwd->conf->dead_letter_topic,
                                                .key = record->key,
                                                .key_len = record->key_len,
                                                .value = record->value,
                                                .value_len = record->value_len,
                                                .headers = headers,
                                                .header_count = header_count};
    int rc = fwd->sink.gateway->publish(fwd->sink.client, &message, tag, err);
    free(headers);
    return rc;
}
