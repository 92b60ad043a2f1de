/* storage_memory.h -- the structures and functions that the files of this plugin share.
 *
 * part->mu protects a partition, and store->mu the list of partitions. They never nest. Only the
 * partition's strand changes the log, so it may read the log without the lock.
 */
#ifndef STORAGE_MEMORY_H
#define STORAGE_MEMORY_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "lib/base/assert.h"
#include "streamit/engine.h"
#include "streamit/minmax.h"
#include "streamit/plugin.h"
#include "streamit/storage.h"

struct memlog_conf {
    int64_t bytes_max;
};

enum { MEMLOG_BUCKETS = 1024 };

struct memlog_store {
    const struct sti_host *host;
    const struct memlog_conf *conf;
    struct sti_metric *bytes_metric, *refused_metric;
    _Atomic int64_t bytes; /* capacity of all chunks, even those that only slices hold */
    pthread_mutex_t mu;
    struct sti_storage_partition *parts[MEMLOG_BUCKETS]; /* a hash table */
    struct sti_work *work; /* counts the chunks, so that `stop` can wait for them */
};

/* The index entry of a batch in a chunk. */
struct memlog_batch {
    int64_t base_offset, last_offset, max_timestamp;
    uint32_t pos, len;
    int32_t leader_epoch;
    uint32_t reserved;
};

/* A segment: reference-counted memory that never moves, and the index of its batches. */
struct memlog_chunk {
    struct sti_shared shared; /* must be first */
    struct sti_task task;
    uint32_t size, capacity;
    struct memlog_store *store;
    uint8_t *data;
    /* @locks part->mu */
    int64_t base_offset, max_timestamp;
    int64_t first_ms, last_ms; /* when the first and the last batch were appended */
    struct memlog_batch *batches;
    uint32_t batch_count, batch_capacity;
};

struct sti_storage_partition {
    struct memlog_store *store;
    struct sti_storage_partition *next; /* @locks store->mu */
    pthread_mutex_t mu;
    struct sti_storage_settings settings;
    struct memlog_chunk **chunks; /* sorted by base offset, never empty; the last is active */
    uint32_t chunk_count, chunk_capacity;
    int64_t log_start, written_end;
    uint64_t bytes;
    int32_t last_epoch;
    int32_t partition;
    bool open;   /* @locks store->mu */
    bool staged; /* a staged log: not in the list, and freed by close */
    uint8_t topic_id[16];
    struct memlog_blob *blobs;
    char topic[];
};

/* ---- chunk.c */
/* Allocate a chunk with one reference.
 * @param over_bound  out: the chunk would exceed bytes_max
 * @return NULL if bytes_max is reached or memory has run out */
struct memlog_chunk *memlog_chunk_new(struct memlog_store *store, int64_t base_offset,
                                      uint32_t capacity, bool *over_bound);
/* Drop a reference. NULL is ignored. */
void memlog_chunk_unref(struct memlog_chunk *chunk);
/* Ensure that the index can take `more` batches. @return false if memory has run out */
bool memlog_chunk_grow(struct memlog_chunk *chunk, uint32_t more);
/* The timestamp by which retention judges a chunk: its largest one if that is a plausible time, and
 * otherwise the time of the last append. It is -1 for an empty chunk. */
int64_t memlog_chunk_newest(const struct memlog_chunk *chunk);
/* The subscript of the first batch that ends at or after `offset`; batch_count if there is none. */
uint32_t memlog_chunk_find(const struct memlog_chunk *chunk, int64_t offset);
/* The subscript of the last chunk that begins at or below `offset`; 0 if there is none. */
uint32_t memlog_find(const struct sti_storage_partition *part, int64_t offset);
/* Ensure that part->chunks can take `more` chunks. */
void memlog_chunks_grow(struct sti_storage_partition *part, uint32_t more);

/* ---- log.c: slots of struct sti_storage; streamit/storage.h lists their errors -------------- */
int memlog_append(struct sti_storage_partition *part, struct sti_storage_append *op);
int memlog_read(struct sti_storage_partition *part, struct sti_storage_read *op);
[[nodiscard]] int memlog_headers(struct sti_storage_partition *part, int64_t offset,
                                 int64_t end_offset,
                                 int (*visit)(void *arg, const struct sti_batch_header *header),
                                 void *arg, struct sti_err *err);
[[nodiscard]] int memlog_truncate(struct sti_storage_partition *part, int64_t offset,
                                  struct sti_err *err);
[[nodiscard]] int memlog_reset(struct sti_storage_partition *part, int64_t offset,
                               struct sti_err *err);
[[nodiscard]] int memlog_replace(struct sti_storage_partition *part,
                                 struct sti_storage_partition *staged, struct sti_err *err);
[[nodiscard]] int memlog_roll(struct sti_storage_partition *part, struct sti_err *err);
[[nodiscard]] int memlog_trim(struct sti_storage_partition *part, int64_t new_start,
                              struct sti_err *err);
[[nodiscard]] int memlog_offset_for_time(struct sti_storage_partition *part, int64_t timestamp_ms,
                                         int64_t *offset, int64_t *found_ms, struct sti_err *err);
int memlog_closed_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                          uint64_t *bytes, int64_t *max_timestamp);

/* ---- partition.c: more slots, and memlog_part_free ------------------------------------------- */
[[nodiscard]] int memlog_open(void *self, const struct sti_storage_open *args,
                              struct sti_storage_partition **out, struct sti_storage_state *state,
                              struct sti_err *err);
[[nodiscard]] int memlog_close(struct sti_storage_partition *part, struct sti_err *err);
[[nodiscard]] int memlog_stage(struct sti_storage_partition *part, int64_t *from, int64_t *to,
                               struct sti_storage_partition **staged, struct sti_err *err);
[[nodiscard]] int memlog_configure(struct sti_storage_partition *part,
                                   const struct sti_storage_settings *settings,
                                   struct sti_err *err);
void memlog_state(struct sti_storage_partition *part, struct sti_storage_state *out);
void memlog_usage(struct sti_storage_partition *part, struct sti_storage_usage *out);
int memlog_sync(struct sti_storage_partition *part, struct sti_storage_sync *op);
[[nodiscard]] int memlog_remove(void *self, const struct sti_partition_id *id, struct sti_err *err);
[[nodiscard]] int memlog_list(void *self,
                              int (*visit)(void *arg, const struct sti_partition_id *id), void *arg,
                              struct sti_err *err);
[[nodiscard]] int memlog_blob_put(struct sti_storage_partition *part, const char *name,
                                  const void *data, size_t len, struct sti_err *err);
[[nodiscard]] int memlog_blob_get(struct sti_storage_partition *part, const char *name, void **data,
                                  size_t *len, struct sti_err *err);
[[nodiscard]] int memlog_space(void *self, struct sti_storage_space *out, struct sti_err *err);
/* Free a partition that is not in the list. Slices keep their chunks. */
void memlog_part_free(struct sti_storage_partition *part);

#endif /* STORAGE_MEMORY_H */
