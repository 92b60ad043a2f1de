/* storage_suite.h -- what the cases of the storage suite share: the engine under test, reproducible
 * batches, blocking calls, and a model of the log.
 *
 * A case runs on the main thread. Its calls are posted to the threads that the interface requires:
 * append, configure, truncate, trim and close to the partition's strand, and the others to the
 * executor. Non-blocking reads and `state` are called directly.
 *
 * A call that violates the interface fails the case: no completion, two completions, an
 * undocumented status, or an error object with another code. A documented status is returned.
 */
#ifndef STREAMIT_STORAGE_SUITE_H
#define STREAMIT_STORAGE_SUITE_H

#include <pthread.h>
#include <stdatomic.h>

#include "streamit/record_batch.h"
#include "streamit/storage.h"

#include "../conform.h"

/* The engine of a case. */
struct cs {
    struct cfm *cfm;
    const struct sti_storage *api;
    void *self;
    struct sti_storage_settings settings; /* the settings for the next open */
};

/* An open partition, and what its events have reported. */
struct cs_part {
    struct cs *cs;
    struct sti_storage_partition *part;
    struct sti_storage_state opened; /* the state that open returned */
    int open_status;                 /* STI_OK or STI_E_DATA_LOSS */
    struct sti_strand strand;
    struct sti_storage_events events;
    _Atomic int64_t synced; /* from the last event `synced` */
    _Atomic unsigned synced_count, failed_count, recovered_count, damaged_count;
    _Atomic int failed_code;
    _Atomic bool opening, closed;
    _Atomic int inside_synced, inside_failed, inside_damaged;
    _Atomic int syncs[2];   /* that have begun and not ended: background ones, and awaited ones */
    int64_t recovered_next; /* last offset of a recovered batch + 1 */
    /* Extra hooks for events; each may be NULL. */
    void (*on_recovered)(struct cs_part *p, const struct sti_batch_header *header);
    void (*on_synced)(struct cs_part *p, int64_t synced_end);
    /* Called by cs_rewrite before it replaces the range. */
    void (*on_staged)(struct cs_part *p, int64_t from, int64_t to);
    void *user;
    struct cs_part *next; /* in the list of closed partitions */
};

/* Start a node with segments of 16 KiB, and stop it. */
void cs_start(struct cs *cs, struct cfm *cfm);
void cs_stop(struct cs *cs);
/* Like cs_start, but an error is returned. */
int cs_try_start(struct cs *cs, struct cfm *cfm);
void cs_restart(struct cs *cs);
bool cs_durable(const struct cs *cs);

/* Run `fn` on a strand, or with NULL on the executor, and wait for it. */
void cs_run(struct cs *cs, struct sti_strand *strand, void (*fn)(void *arg), void *arg);
/* Wait until the tasks that have been posted to the executor have run. */
void cs_settle(struct cs *cs);

/* ---- batches */

/* The parameters that determine every byte of a test batch. */
struct cs_batch {
    int64_t base;
    uint32_t records;
    uint32_t len; /* size in bytes; the size of a header means a gap of `records` offsets */
    int64_t timestamp;
    int32_t epoch;
};

static inline struct cs_batch cs_gap(int64_t base, uint32_t offsets, int32_t epoch)
{
    return (struct cs_batch){.base = base,
                             .records = offsets,
                             .len = STI_BATCH_HEADER_LEN,
                             .timestamp = -1,
                             .epoch = epoch};
}

static inline int64_t cs_last(const struct cs_batch *b)
{
    return b->base + b->records - 1;
}

/* The smallest size of a batch with this many records. */
uint32_t cs_len_min(uint32_t records);
/* `len`, or the next greater length that such a batch can have. */
uint32_t cs_len_fit(uint32_t records, uint32_t len);
/* Write the b->len bytes of a batch. */
void cs_encode(const struct cs_batch *b, uint8_t *out);

/* ---- calls: each returns a status that the interface allows --------------------------------- */

/* Open a partition. Each byte of the topic ID is `topic_id`; cs_open uses the topic's first
 * letter. */
int cs_open_id(struct cs *cs, const char *topic, int32_t partition, uint8_t topic_id,
               uint32_t flags, struct cs_part **out);
int cs_open(struct cs *cs, const char *topic, uint32_t flags, struct cs_part **out);
/* Open partition 0 of a topic with a hook for recovered batches. `user` becomes p->user. */
int cs_open_hooked(struct cs *cs, const char *topic, uint8_t topic_id, uint32_t flags,
                   void (*on_recovered_batch)(struct cs_part *p,
                                              const struct sti_batch_header *header),
                   void *user, struct cs_part **out);
/* Create a partition, or open an existing one. An error fails the case. */
struct cs_part *cs_created(struct cs *cs, const char *topic);
struct cs_part *cs_opened(struct cs *cs, const char *topic);
int cs_close(struct cs_part *p);
void cs_closed(struct cs_part *p); /* like cs_close, but an error fails the case */
int cs_remove(struct cs *cs, const char *topic);
int cs_remove_id(struct cs *cs, const char *topic, int32_t partition, uint8_t topic_id);
int cs_list(struct cs *cs, int (*visit)(void *arg, const struct sti_partition_id *id), void *arg);

struct sti_storage_state cs_state(struct cs_part *p);
struct sti_storage_usage cs_usage(struct cs_part *p);
int cs_configure(struct cs_part *p, const struct sti_storage_settings *settings);

struct cs_append {
    struct sti_storage_append op; /* must be the first member */
    struct sti_err err;
    int64_t written_end;
    uint64_t bytes_needed;
};
/* Append batches, which may be invalid. `out` may be NULL. */
int cs_append(struct cs_part *p, const struct cs_batch *batches, uint32_t count,
              struct cs_append *out);
/* Like cs_append, with STI_APPEND_* flags. */
int cs_append_flags(struct cs_part *p, const struct cs_batch *batches, uint32_t count,
                    uint32_t flags, struct cs_append *out);
/* Append `count` batches from offset `base`, each with `records` records and `len` bytes. Their
 * timestamps increase by one. */
int cs_append_like(struct cs_part *p, int64_t base, uint32_t records, uint32_t len,
                   int64_t timestamp, uint32_t count, int32_t epoch);

enum { CS_SLICES = 64 };
struct cs_read {
    struct sti_storage_read op; /* must be the first member */
    struct sti_slice slices[CS_SLICES];
    struct sti_err err;
};
/* Read; with STI_READ_NO_WAIT, on this thread. Release the slices with cs_release. */
int cs_read(struct cs_part *p, int64_t offset, int64_t end_offset, uint64_t max_bytes,
            uint32_t flags, struct cs_read *out);
int cs_read_max(struct cs_part *p, int64_t offset, int64_t end_offset, uint64_t max_bytes,
                uint32_t flags, uint32_t slice_max, struct cs_read *out);
void cs_release(struct cs_read *read);
/* Copy the bytes of all slices, and check that memory and file agree. The caller frees them. */
uint8_t *cs_bytes(const struct cs_read *read, size_t *len);
/* Check that a read has whole, valid, consecutive batches, from the one that holds `offset`.
 * @return the offset after the last batch; `offset` if there is none */
int64_t cs_walk(const struct cs_read *read, int64_t offset);

int cs_sync(struct cs_part *p, int64_t *synced_end);

/* An asynchronous call. Zero it, optionally set `on_answer`, and call a `begin` function and then
 * cs_pending_end. */
struct cs_call;
struct cs_pending {
    struct cs_call *call;
    void (*on_answer)(struct cs_pending *op); /* called inside `done`; may be NULL */
};
void cs_append_begin(struct cs_part *p, const struct cs_batch *batch, struct cs_pending *op);
void cs_read_begin(struct cs_part *p, int64_t offset, int64_t end_offset, struct cs_pending *op);
void cs_sync_begin(struct cs_part *p, struct cs_pending *op);
/* Wait until the call has returned. Its completion may come later. */
void cs_pending_begun(const struct cs_pending *op);
bool cs_pending_answered(const struct cs_pending *op);
/* Wait for the completion, and release the slices of a read. @return the status */
int cs_pending_end(struct cs_pending *op);

int cs_time(struct cs_part *p, int64_t timestamp, int64_t *offset, int64_t *found);
/* Visit the batch headers of a range. `visit` runs on an executor thread. */
int cs_headers(struct cs_part *p, int64_t offset, int64_t end_offset,
               int (*visit)(void *arg, const struct sti_batch_header *header), void *arg);
int cs_truncate(struct cs_part *p, int64_t offset);
int cs_reset(struct cs_part *p, int64_t offset);
int cs_roll(struct cs_part *p);
struct cs_model;
/* Rewrite the closed segments that hold `from` to `to`, like compaction: their first half becomes
 * one gap. On success the model `m` is updated too.
 * @param copy  write the same batches again instead */
int cs_rewrite(struct cs_part *p, struct cs_model *m, int64_t from, int64_t to, bool copy);
int cs_trim(struct cs_part *p, int64_t new_start);
int cs_segment(struct cs_part *p, int64_t offset, int64_t *end_offset, uint64_t *bytes,
               int64_t *max_timestamp);
int cs_blob_put(struct cs_part *p, const char *name, const void *data, size_t len);
/* Read a blob. The caller frees *data. */
int cs_blob_get(struct cs_part *p, const char *name, void **data, size_t *len);

/* ---- the model: a plain list of what the log must hold */

struct cs_model {
    struct cs_batch *batches;
    size_t count, capacity;
    int64_t log_start, end;
};

void cs_model_fini(struct cs_model *m);
void cs_model_add(struct cs_model *m, const struct cs_batch *b);
/* The index of the first batch that ends at or after `offset`; `count` if there is none. */
size_t cs_model_find(const struct cs_model *m, int64_t offset);
void cs_model_truncate(struct cs_model *m, int64_t offset);
/* Make `out` a new model with the result of cs_rewrite. `from` and `to` are segment boundaries. */
void cs_model_rewrite(const struct cs_model *m, int64_t from, int64_t to, bool copy,
                      struct cs_model *out);
/* Empty the model, and restart it at `offset`. */
void cs_model_reset(struct cs_model *m, int64_t offset);
int32_t cs_model_epoch(const struct cs_model *m);
/* Check that the bytes of a read equal the model's batches. */
void cs_model_check_bytes(const struct cs_model *m, const struct cs_read *read, int64_t offset,
                          int64_t end_offset, uint64_t max_bytes);
/* Check the offsets, the epoch, all bytes and the lookups by time against the model. */
void cs_model_check(const struct cs_model *m, struct cs_part *p);

#endif /* STREAMIT_STORAGE_SUITE_H */
