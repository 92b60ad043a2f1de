/* offset_header.h -- parses the record header with which a Kafka client makes an append
 * conditional. */
#ifndef STREAMIT_BROKER_REQUESTS_OFFSET_HEADER_H
#define STREAMIT_BROKER_REQUESTS_OFFSET_HEADER_H

#include "streamit/record_batch.h"

/* Return the offset in the last STI_EXPECTED_OFFSET_HEADER of a record; -1 if that is missing, or
 * is not a decimal number of at most 19 digits below 2^63. */
int64_t broker_offset_header_parse(const struct sti_record *record);

#endif /* STREAMIT_BROKER_REQUESTS_OFFSET_HEADER_H */
