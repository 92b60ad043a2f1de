/* fake_storage.h -- the logs of the fake storage, shared by its two files. Tests use fakes.h. */
#ifndef STREAMIT_BROKER_TESTS_FAKE_STORAGE_H
#define STREAMIT_BROKER_TESTS_FAKE_STORAGE_H

#include <stdatomic.h>

#include "fakes.h"

struct fake_storage_batch {
    struct sti_slice_owner owner; /* slices hold references */
    _Atomic uint32_t refs;
    struct fake_storage_batch *next;
    int64_t base, last, max_timestamp;
    uint32_t segment;
    int32_t epoch;
    uint64_t len;
    uint8_t bytes[];
};

struct fake_storage_log {
    struct fake_storage_log *next;
    char topic[256];
    int32_t partition;
    uint8_t topic_id[16];
    struct fake_storage_batch *batches;
    int64_t start, end, synced;
    int32_t epoch;
    uint32_t segment, in_segment; /* the newest, and its batches */
    struct fake_blobs blobs;
    struct sti_storage_partition *handle; /* while open */
    bool poisoned;
};

struct sti_storage_partition {
    struct fake_storage *fs;
    struct fake_storage_log *log;
    const struct sti_storage_events *events;
    void *ctx;
    struct sti_storage_append *append; /* held */
    bool appending;
    struct sti_storage_read *reads[16]; /* held */
    unsigned read_count;
    unsigned events_running; /* a close waits for them */
    pthread_t thread;        /* completes a delayed append */
    bool thread_made;
};

/* Return the log of a partition, or NULL. @locks fs->mu held */
struct fake_storage_log *fake_storage_log_find(struct fake_storage *fs, const char *topic,
                                               int32_t partition);
/* Remove a log and free it. @locks fs->mu held */
void fake_storage_log_drop(struct fake_storage *fs, struct fake_storage_log *log);
/* Remove the records from `end` on. @return false if `end` is inside a batch @locks fs->mu held */
bool fake_storage_log_cut(struct fake_storage_log *log, int64_t end);

#endif /* STREAMIT_BROKER_TESTS_FAKE_STORAGE_H */
