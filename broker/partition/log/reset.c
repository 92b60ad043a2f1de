/* reset.c -- replaces a log by an empty one, and publishes the offsets after any such change. */
#include "broker/partition/internal.h"

enum { FAILOVER_MS = 5000 }; /* the most time between the records that a failover removes */

void brk_offsets_reload(struct brk_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_storage_state state = {.struct_size = sizeof state};
    sti_storage_of(&part->storage)->state(part->store, &state);
    brk_base_check(part, part->store, &state);
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(part->append.holds > 0 && !part->append.active);
    part->offsets.generation++;
    part->append.next_offset = state.written_end;
    part->fetch.mark = 0;
    part->move.cut = MIN(part->move.cut, state.written_end);
    part->offsets.former_high = MIN(part->offsets.former_high, state.written_end);
    atomic_store(&part->offsets.written_end, state.written_end);
    atomic_store(&part->offsets.synced_end, state.synced_end);
    if (!brk_has_remote(part)) { /* the log may no longer continue a stored base */
        atomic_store(&part->offsets.remote_start, -1);
    }
    int64_t high = atomic_load(&part->offsets.high_watermark);
    high = MAX(high, state.log_start);
    atomic_store(&part->offsets.high_watermark, MIN(high, state.written_end));
    atomic_store(&part->offsets.log_start, state.log_start);
    brk_epochs_changed(part, state.last_epoch);
    pthread_mutex_unlock(&part->mu);
    brk_producers_invalidate(part);
    brk_replication_notify(part);
}

bool brk_is_committed(struct brk_partition *part, int64_t offset)
{
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    return offset < MAX(snapshot.high_watermark, snapshot.compacted.end);
}

int brk_log_reset(struct brk_partition *part, int64_t start, const char *reason,
                  struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    int64_t end = atomic_load(&part->offsets.written_end);
    int rc = brk_is_committed(part, start) ? brk_committed_change(part, start, err) : STI_OK;
    if (rc == STI_OK) {
        rc = sti_storage_of(&part->storage)->reset(part->store, start, err);
    }
    if (rc == STI_OK) {
        sti_log(part->broker->host, STI_LOG_INFO, "log_renewed", reason,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("log_end", end), STI_F_INT("log_start", start));
    }
    return rc;
}

void brk_discarded_report(struct brk_partition *part, int64_t offset)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_batch_header first, last;
    struct sti_err err;
    int64_t start = atomic_load(&part->offsets.log_start);
    int64_t end = atomic_load(&part->offsets.written_end);
    offset = MAX(offset, start);
    pthread_mutex_lock(&part->mu);
    bool loss = part->role->loss_epoch > part->epochs.last;
    bool committed = offset < part->offsets.former_high;
    pthread_mutex_unlock(&part->mu);
    if (offset >= end ||
        (!loss && !committed &&
         brk_read_header(part, part->store, offset, &first, &err) == STI_OK &&
         brk_read_header(part, part->store, end - 1, &last, &err) == STI_OK &&
         (double)last.max_timestamp - (double)first.max_timestamp <= FAILOVER_MS)) {
        return;
    }
    sti_log(part->broker->host, STI_LOG_WARN | STI_LOG_EVERY, "records_discarded",
            "a leader was elected that lacks these records, so this replica deletes them",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("offset", offset), STI_F_INT("end_offset", end));
}
