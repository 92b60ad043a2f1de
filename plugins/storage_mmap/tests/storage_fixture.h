/* storage_fixture.h -- what the tests of both storage engines share: an instance of the plugin that
 * the test is linked with, batches made by hand, and calls that wait for their response.
 */
#ifndef STORAGE_FIXTURE_H
#define STORAGE_FIXTURE_H

#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "streamit/plugin.h"
#include "streamit/storage.h"

#include "test_host.h"

extern const struct sti_plugin sti_plugin;

struct fixture {
    struct test_host *th;
    const struct sti_storage *api;
    void *self;
    int64_t conf[16];
    char *dir;
    _Atomic int64_t synced;
    _Atomic unsigned synced_count, failed_count, recovered_count, corrupt_count;
    char corruption_msg[248]; /* message of the last event `damaged` */
    struct sti_storage_events events;
    struct sti_storage_settings settings;
    uint32_t append_flags;
};

/* Prepare an instance in a new folder. fixture_option may change its options before
 * fixture_start. */
void fixture_init(struct fixture *fx, uint32_t threads);
/* Like fixture_init, in a folder that the caller keeps. End with fixture_leave instead of
 * fixture_fini. */
void fixture_init_at(struct fixture *fx, char *dir, uint32_t threads);
void fixture_leave(struct fixture *fx);
void fixture_option(struct fixture *fx, const char *key, int64_t value);
/* Before fixture_start: use the policy `commit`, and the journal of storage_mmap for every small
 * sync. */
void fixture_use_journal(struct fixture *fx);
void fixture_start(struct fixture *fx);
void fixture_stop(struct fixture *fx);
void fixture_fini(struct fixture *fx);
/* True for an engine that keeps its data in files. */
bool fixture_durable(const struct fixture *fx);

int fixture_open(struct fixture *fx, const char *topic, uint32_t flags,
                 struct sti_storage_partition **part, struct sti_storage_state *state);
int fixture_remove(struct fixture *fx, const char *topic);

/* Write a batch of `count` records with `payload` bytes after the header and a valid CRC. The bytes
 * depend only on the base offset and the seed. `out` may be NULL.
 * @return its length */
size_t fixture_batch(uint8_t *out, int64_t base_offset, uint32_t count, size_t payload,
                     int32_t epoch, int64_t timestamp);
/* Append one batch (or several of the same form), and wait. */
int fixture_append(struct fixture *fx, struct sti_storage_partition *part, int64_t base_offset,
                   uint32_t count, size_t payload, int64_t timestamp, uint32_t batches);
int fixture_append_epoch(struct fixture *fx, struct sti_storage_partition *part,
                         int64_t base_offset, uint32_t count, size_t payload, int64_t timestamp,
                         uint32_t batches, int32_t epoch, uint64_t *bytes_needed);

struct fixture_read {
    struct sti_storage_read op;
    struct sti_slice slices[64];
    int status;
    bool responded;
    char msg[248];
};
/* Read and wait; fixture_read_release gives the slices back. */
int fixture_read(struct fixture *fx, struct sti_storage_partition *part, int64_t offset,
                 int64_t end_offset, uint64_t max_bytes, uint32_t flags, struct fixture_read *out);
void fixture_read_release(struct fixture_read *read);
/* Copy the bytes of all slices, from memory when they are in memory, else from the file. */
uint8_t *fixture_read_bytes(const struct fixture_read *read, size_t *len);
/* Assert that a read returned whole, consecutive batches with valid CRCs, starting with the one
 * that contains `offset`.
 * @return the offset after the last batch */
int64_t fixture_read_check(const struct fixture_read *read, int64_t offset);
int fixture_sync(struct fixture *fx, struct sti_storage_partition *part, int64_t *synced_end);
/* Path of a file of a partition. */
void fixture_path(const struct fixture *fx, const char *topic, const char *file, char *out,
                  size_t len);

#endif /* STORAGE_FIXTURE_H */
