/* origins.h -- gives each record its origin, and stores the spans (spans.h) that it depends on.
 *
 *     SITE/TOPIC/PARTITION.SPAN/EPOCH/OFFSET
 *
 * The compacted topic __plugin.INSTANCE.origins has one key for each partition, TOPIC/PARTITION. The
 * node that is assigned a partition reads that before its first record. It stores a new span before it
 * uses it. If that fails, as on a full disk, it goes on and tries again.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_ORIGINS_H
#define STREAMIT_FORWARDER_KAFKA_ORIGINS_H

#include <sys/queue.h>

#include "reader.h"
#include "spans.h"

#define FWD_ORIGIN_HEADER   "streamit-origin"
#define FWD_NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"

enum {
    FWD_TOPIC_MAX = 249,
    FWD_SITE_MAX = 64,
    FWD_ORIGIN_SIZE = FWD_SITE_MAX + FWD_TOPIC_MAX + 96
};

/* One partition of the site. */
struct fwd_origin {
    char *key;
    struct fwd_spans spans;

    /* While this node has the partition. */
    uint32_t owner_count; /* 2 while a deleted topic is revoked, and its successor assigned */
    bool is_loaded;
    char topic_id[FWD_TOPIC_ID_LEN + 1];
    uint64_t ticket;
    int64_t unsent; /* no node has sent this offset or a later one; -1: not known yet */

    STAILQ_ENTRY(fwd_origin) node; /* in origins->unwritten */
    bool is_queued, is_writing;
    /* Versions of `spans`: the current one, that of the last new span, of the last write that has
     * begun, and of the last one that has ended. */
    uint64_t version, needed, written, settled;
};

struct fwd_origins {
    struct fwd_reader reader;
    const char *site_name;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    char topic[FWD_TOPIC_MAX + 1];
    void *tree; /* of struct fwd_origin, by key */
    STAILQ_HEAD(, fwd_origin) unwritten;
    uint32_t writing_count;
    bool is_ensuring, is_ensured;
    uint64_t retry_us;
    struct sti_err error; /* of the last write */
};

void fwd_origins_init(struct fwd_origins *origins, const struct fwd_site *site,
                      const char *site_name);
void fwd_origins_fini(struct fwd_origins *origins);
/* Read and write. @return true if a partition that has waited may go on */
bool fwd_origins_poll(struct fwd_origins *origins, uint64_t now_us);
/* True while a write has neither ended nor failed. */
bool fwd_origins_are_writing(const struct fwd_origins *origins);
/* True if a record has been at this site before. Each forwarder on its way has added an origin. */
bool fwd_origins_has_own(const struct fwd_origins *origins, const struct sti_record *record);

/* Take a partition that the group has assigned. The result is valid until fwd_origins_fini. */
struct fwd_origin *fwd_origin_acquire(struct fwd_origins *origins, const char *topic, int32_t index,
                                      const uint8_t topic_id[16]);
void fwd_origin_release(struct fwd_origin *origin);
/* True when all that earlier owners have stored is read. The calls below need that. */
bool fwd_origin_load(struct fwd_origins *origins, struct fwd_origin *origin);
/* The span of a record that is about to be sent. It is valid until the next call.
 * @param log_end  of the partition, at any time since it was assigned; -1: not known
 * @return NULL while a new span is being stored */
const struct fwd_span *fwd_origin_span(struct fwd_origins *origins, struct fwd_origin *origin,
                                       struct fwd_mark record, int64_t log_end,
                                       int32_t partition_count);
void fwd_origin_format(const struct fwd_origins *origins, const struct fwd_origin *origin,
                       const struct fwd_span *span, struct fwd_mark record,
                       char out[FWD_ORIGIN_SIZE]);
/* True if the last change is stored, or writes fail. */
static inline bool fwd_origin_is_stored(const struct fwd_origins *origins,
                                        const struct fwd_origin *origin)
{
    return origin->settled >= origin->version || origins->error.code != STI_OK;
}

/* Close the last span. No record may be sent afterwards. */
void fwd_origin_close(struct fwd_origins *origins, struct fwd_origin *origin, int64_t log_end);
/* Set spans.refused_end and spans.backlog_end, so that the next owner knows them. */
void fwd_origin_set_refused(struct fwd_origins *origins, struct fwd_origin *origin, int64_t end,
                            int64_t backlog_end);

#endif /* STREAMIT_FORWARDER_KAFKA_ORIGINS_H */
