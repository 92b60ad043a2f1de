/* spans.h -- divides a partition of the site into spans, so that a record keeps its origin and its
 * partition at the centre, however often it is sent.
 *
 * A *span* is a range of offsets in one leader epoch. It has a random ID, which is part of each origin,
 * and the number of partitions that its records are spread over. A consumer compares offsets only within
 * a span. So it drops no record of another disk, topic or site, and a span that is forgotten causes
 * duplicates, but never a loss.
 *
 * No span outlives its node's run: an orderly stop *closes* it, and a crash begins a new epoch. So a
 * restored backup draws other IDs than the original has drawn for the same offsets.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_SPANS_H
#define STREAMIT_FORWARDER_KAFKA_SPANS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    FWD_CLUSTER_DIGITS = 8, /* an ID begins like that of the site's cluster */
    FWD_SPAN_ID_LEN = 20,
    FWD_TOPIC_ID_LEN = 32,
    FWD_SPANS_MAX = 32 /* older ones are forgotten */
};

/* A record, by its place in the log of a source. */
struct fwd_mark {
    int64_t offset; /* -1: none */
    int32_t epoch;
};

struct fwd_span {
    struct fwd_mark first;
    int32_t partition_count; /* 0: the span before it is closed, and this one has no ID yet */
    char id[FWD_SPAN_ID_LEN + 1];
};

/* What is stored for a partition. All zero is valid; the owner frees `items`. */
struct fwd_spans {
    char topic_id[FWD_TOPIC_ID_LEN + 1];
    int64_t refused_end; /* the offset after the record that the centre refuses; 0: none */
    int64_t backlog_end; /* of the log at that refusal; no later record is skipped with it */
    uint32_t count;
    struct fwd_span *items; /* in the order of the log */
};

/* Find the span of a record.
 * @param partition_count  what the centre has now
 * @param is_unsent        neither this record nor a later one was ever sent
 * @return NULL if the record needs a new span */
const struct fwd_span *fwd_spans_find(const struct fwd_spans *spans, struct fwd_mark record,
                                      int32_t partition_count, bool is_unsent);
/* The span for the records of a partition that the centre no longer has. They join partitions that
 * may have later records of their span, so they need another ID. It is the same in each attempt. */
struct fwd_span fwd_span_divert(const struct fwd_span *span, int32_t slot, int32_t partition_count);
/* Add the span that a record needs. @return true if no other span has had that record */
bool fwd_spans_add(struct fwd_spans *spans, struct fwd_mark record, int32_t partition_count,
                   const char *id);

/* End the last span before an offset. @return false if there is no open one */
bool fwd_spans_close(struct fwd_spans *spans, int64_t end);

/* @return the stored form, which the caller frees; NULL without memory */
char *fwd_spans_format(const struct fwd_spans *spans);
/* Replace `spans` by a stored form. Whatever is not valid is left out. */
void fwd_spans_parse(struct fwd_spans *spans, const void *text, size_t len);

#endif /* STREAMIT_FORWARDER_KAFKA_SPANS_H */
