/* tiering.h -- keeps the old records of tiered topics in an object store, and reads them back. */
#ifndef STREAMIT_BROKER_TIERING_TIERING_H
#define STREAMIT_BROKER_TIERING_TIERING_H

#include "broker/partition/partition.h"
#include "streamit/objects.h"

struct broker_tiering_conf {
    const char *objects; /* the name of an instance; NULL: the only one, if there is one */
    int64_t cache_bytes, delete_delay_ms, uploads_max;
};

/* What a read of the remote log has beside its struct sti_storage_read. */
struct broker_remote_read {
    uint64_t client_key; /* the client, as client_key_of */
    bool committed;      /* fill `aborted` */
    /* A search reads nothing ahead, and may skip batches that are older than `timestamp_ms`. */
    bool searches;
    int64_t timestamp_ms;
    /* Results. `aborted` is as for broker_aborted_find, and is filled only with STI_OK. */
    struct buffer aborted;
    size_t held;    /* bytes of memory that the slice keeps from being freed */
    bool has_empty; /* the slice may have batches without records */
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_tiering_init(struct broker *broker, const void *options);
void broker_tiering_fini(struct broker *broker);
/* Bind an objects instance, at the start and after a reload.
 * @param name  NULL: the only one, if there is one @return STI_OK, or an error of sti_host.bind */
[[nodiscard]] int broker_tiering_bind(struct broker *broker, const char *name, struct sti_err *err);
/* Check that the node could change to the instance `next`, or with NULL to none.
 * @return STI_OK, STI_E_CONFIG (topics use the present one) */
[[nodiscard]] int broker_tiering_check(struct broker *broker, const struct sti_binding *next,
                                       struct sti_err *err);
/* True if an objects instance has calls, or may get some. Any thread. */
bool broker_tiering_uses(struct broker *broker, const struct sti_binding *objects);
/* Begin the work in the background. */
void broker_tiering_start(struct broker *broker);
/* Cancel all requests to the store, and start no more. May be called twice. */
void broker_tiering_stop(struct broker *broker);
/* Wait for the end of that work. Returns false if `deadline_ms` passes first. */
bool broker_tiering_stopped(struct broker *broker, uint32_t deadline_ms);
/* The callback remote_changed of struct broker_partitions_callbacks. */
void broker_tiering_changed(struct broker_partition *part, bool attach);
/* Report that image->removals has changed. It does not block. */
void broker_tiering_on_removals(struct broker *broker);

/* Read whole batches from the cache of the remote log, into one slice. This never blocks, and does
 * not run op->done. A download that it starts goes on without the caller. Any thread, without
 * part->mu.
 * @return STI_OK; STI_E_WOULD_BLOCK (read again after broker_remote_loaded);
 * STI_E_OFFSET_OUT_OF_RANGE (below the log start); STI_E_DATA_LOSS (`err` has the range);
 * STI_E_UNAVAILABLE; STI_E_NO_MEMORY */
[[nodiscard]] int broker_remote_read(struct broker_partition *part, struct sti_storage_read *op,
                                     struct broker_remote_read *more, struct sti_err *err);
/* Advance *offset over the remote blocks whose records are all older than `timestamp_ms`. It
 * stops once it has reached the local start. After STI_E_WOULD_BLOCK, continue with the new
 * *offset.
 * @return as broker_remote_read */
[[nodiscard]] int broker_remote_find_time(struct broker_partition *part, uint64_t client,
                                          int64_t timestamp_ms, int64_t *offset,
                                          struct sti_err *err);
/* The largest timestamp of the remote log, or -1. */
int64_t broker_remote_max_timestamp(struct broker_partition *part);

/* The function `remote` of struct sti_broker, which documents it. */
[[nodiscard]] int broker_remote_call(void *self, struct sti_remote_call *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_TIERING_TIERING_H */
