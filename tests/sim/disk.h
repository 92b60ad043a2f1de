/* disk.h -- what the files of the simulated disks share: disk.c, handles.c, moves.c, space.c,
 * lasting.c, reassign.c and repair.c. */
#ifndef STREAMIT_TESTS_SIM_DISK_H
#define STREAMIT_TESTS_SIM_DISK_H

#include "sim.h"

/* The storage instances of a machine. The second exists only with --moves. */
enum disk_instance { DISK_FIRST, DISK_SECOND, DISK_INSTANCES };

struct conf { /* the same layout as in storage_memory */
    int64_t bytes_max;
};

struct sim_disk {
    struct sim *sim;
    struct conf conf;
    void *store; /* the instance of storage_memory */
    struct log *logs;
    const struct sti_host *host; /* the host of the process that uses the disk */
    uint64_t hangs_until_us;
    uint64_t syncs_hang_until_us; /* the page cache still takes writes */
    uint64_t slow_sync_us;        /* a sync takes up to this much longer */
    uint64_t slow_create_us;      /* the creation of a log takes up to this much longer */
    bool refuses_logs;            /* no log can be created, although there seems to be space */
    bool failed;                  /* opens, appends and syncs fail; the records stay */
    uint64_t probes;
    enum disk_instance instance;
    struct sim_disk *other; /* with --moves: the other disk of the machine */
    bool limited;           /* with --full-disks: the logs have room for `limit_bytes` only */
    uint64_t limit_bytes;
    uint64_t total_bytes; /* the size that it reports then */
};

/* An open partition. It is abandoned when its process is killed. */
struct opened {
    struct sti_timer timer; /* completes syncs */
    struct log *log;
    const struct sti_storage_events *events;
    void *events_ctx;
    const struct sti_host *host;
    unsigned reads; /* that wait for the disk */
    bool commit, syncing, closed;
};

/* The part that a log plays in a move. A crash resets it. */
enum log_role {
    LOG_CURRENT,
    LOG_TARGET,    /* the new copy, while it is filled */
    LOG_SWITCHING, /* the new copy, after it has got the settings of its topic */
    LOG_RETIRED    /* the old copy, after the switch */
};

struct log {
    struct log *next;
    struct sim_disk *disk;
    /* The partition of storage_memory; also the caller's handle. */
    struct sti_storage_partition *part;
    char topic[64];
    uint8_t topic_id[16];
    int32_t partition;
    struct sti_storage_settings settings; /* as given to storage_memory */
    int64_t synced_end;
    unsigned cuts;         /* number of truncations and resets */
    int64_t bad_from, bad; /* the corrupt offsets are [bad_from, bad) */
    struct opened *opened;
    enum log_role role;
    unsigned target_syncs;
    bool target_failed; /* a write has failed, so the replica must not switch to it */
};

/* ---- disk.c */

extern const char *const disk_names[DISK_INSTANCES];

/* Iterate over the disks of a machine. @return NULL after the last one */
static inline struct sim_disk *disk_next(const struct sim_disk *disk)
{
    return disk->instance == DISK_FIRST ? disk->other : NULL;
}

/* Block the calling task. */
void disk_sleep(uint64_t us);
/* The log of a partition on this disk, or NULL. `disk` may be NULL. */
struct log *disk_log(const struct sim_disk *disk, const char *topic, int32_t partition);
struct sti_storage_state disk_log_state(const struct log *log);
/* Fail unless a handle is open, and belongs to this instance. `call` is for the message. */
void disk_check_handle(const struct sti_storage_partition *part, enum disk_instance instance,
                       const char *call);

/* ---- handles.c */

/* Return the vtable of an instance. It checks each handle, and then calls `storage`, which is
 * copied. */
const struct sti_storage *disk_checked_vtable(const struct sti_storage *storage,
                                              enum disk_instance instance);

/* ---- moves.c: disk.c reports these calls; they have no effect without --moves */

void moves_on_create(struct log *log);
void moves_on_configure(struct log *log);
void moves_on_crash(struct log *log);
/* Before an append or a sync. It may block. @return STI_OK, STI_E_IO */
int moves_on_write(struct log *log, bool is_sync);
/* Before a read. It may block, unless `flags` forbid that. @return STI_OK, STI_E_WOULD_BLOCK */
int moves_on_read(struct log *log, uint32_t flags);
/* Before a removal. It may block. @return STI_OK, STI_E_IO */
int moves_on_remove(const struct sim_disk *disk, const struct sti_partition_id *id,
                    struct sti_err *err);

/* ---- space.c */

enum {
    SPACE_BLOCK_BYTES = 4096,   /* what a new log, a truncation or a trim needs */
    SPACE_TOTAL_BYTES = 1 << 20 /* the usual size of a limited disk */
};

/* Make a disk `limited`, with this much room beside its present logs. */
void space_limit(struct sim_disk *disk, uint64_t room_bytes);
/* The size and the free bytes of a disk that is `limited`. */
struct sti_storage_space space_measure(const struct sim_disk *disk);
/* Check that a write of `bytes` fits. `err` may be NULL. @return STI_OK, STI_E_DISK_FULL */
int space_check(const struct sim_disk *disk, uint64_t bytes, struct sti_err *err);

#endif /* STREAMIT_TESTS_SIM_DISK_H */
