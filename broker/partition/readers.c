/* readers.c -- decides what a consumer may read, and keeps the readers that wait for more.
 *
 * The thread that moves a high watermark also replicates other topics, so it checks only
 * BROKER_FETCH_CHECKS_MAX readers. If there are more, they move to the list `unchecked`, and come
 * back in groups of that size.
 *
 * A follower serves the consumers of its rack (decisions/replication.md#follower-reads). It never
 * judges a position: whatever it cannot serve gets NOT_LEADER, and the leader then reports a wrong
 * offset or a divergence.
 */
#include "broker/partition/internal.h"

/* Return the offset at which reading stops. Reads and waits have no other upper bound. */
static int64_t readable_end(const struct broker_partition *part, const struct broker_reader *reader)
{
    return reader->committed ? broker_stable_offset(part) : broker_high_watermark(part);
}

/* The conditions that a leader and its follower both check. Without contact to the controller, a
 * follower could wait forever for records of a leader that was replaced. */
static bool allows_follower_reads(const struct broker_partition *part, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct sti_replication *replication = broker_replication(part->broker);

    bool is_supported =
        STI_IFACE_HAS(replication, can_redirect) && STI_IFACE_HAS(replication, serve_until);
    if (!is_supported || part->repl == NULL) {
        return false;
    }

    bool is_healthy = part->state == BROKER_PART_ONLINE && !part->records_lost && !part->disk_down;
    if (!is_healthy) {
        return false;
    }

    bool offsets_known = atomic_load(&part->offsets.high_known) && !broker_start_is_unknown(part);
    return offsets_known && !sti_topic_is_internal(part->topic) &&
           !broker_is_cut_off(part->broker, now_us);
}

/* True if this replica is in the ISR. A hung append delays the next role, so that one counts. */
static bool is_in_sync(const struct broker_partition *part)
{
    const struct broker_role *role = broker_role_latest(part);
    if (role->leader_epoch != part->role->leader_epoch) {
        return false;
    }

    for (uint32_t i = 0; i < role->isr_count; i++) {
        if (role->isr[i] == part->broker->host->node->node_id) {
            return true;
        }
    }
    return false;
}

/* As broker_serves_until, on a follower. */
static uint64_t follower_serves_until(struct broker_partition *part)
{
    uint64_t now_us = sti_now_us(part->broker->host);
    if (!allows_follower_reads(part, now_us) || !is_in_sync(part)) {
        return 0;
    }

    uint64_t until_us =
        broker_replication(part->broker)->serve_until(part->repl, part->offsets.generation);
    if (until_us == 0) {
        return 0; /* a stop must still wait for the consumers that were served before */
    }

    atomic_store_explicit(&part->readers.served_until_us, until_us, memory_order_relaxed);
    return now_us < until_us ? until_us : 0;
}

uint64_t broker_serves_until(struct broker_partition *part, bool in_rack)
{
    struct sti_err err;

    pthread_mutex_lock(&part->mu);
    uint64_t until_us = 0;
    if (in_rack && !part->leads) {
        until_us = follower_serves_until(part);
    } else if (broker_role_check_serving(part, -1, &err) == STI_OK) {
        until_us = BROKER_NEVER;
    }
    pthread_mutex_unlock(&part->mu);
    return until_us;
}

bool broker_follower_has_consumers(const struct broker_partition *part, uint64_t now_us)
{
    return broker_readers_use_follower(&part->readers, now_us);
}

uint32_t broker_serving_followers(struct broker_partition *part, int64_t offset, int32_t *nodes)
{
    uint32_t count = 0;

    pthread_mutex_lock(&part->mu);
    const struct broker_role *role = part->role;

    /* Each replica trims a tiered log by itself, but none does above the remote end. */
    bool all_have_offset = !broker_has_remote(part) || offset >= broker_remote_committed(part)->end;
    bool allowed = part->leads && allows_follower_reads(part, sti_now_us(part->broker->host)) &&
                   all_have_offset;

    for (uint32_t i = 0; allowed && i < role->isr_count; i++) {
        if (role->isr[i] != role->leader &&
            broker_replication(part->broker)->can_redirect(part->repl, role->isr[i], offset)) {
            nodes[count++] = role->isr[i];
        }
    }
    pthread_mutex_unlock(&part->mu);
    return count;
}

/* Every later leader has the acknowledged records, so one that may have been replaced can return
 * them. It must not say where the log ends, or that an offset is invalid.
 * @return as broker_role_check_not_replaced */
static int check_replaced_leader(const struct broker_partition *part,
                                 const struct broker_reader *reader, int64_t offset,
                                 struct broker_range *range, struct sti_err *err)
{
    int rc = broker_role_check_not_replaced(part, err);
    if (rc == STI_OK || !range->only_reads) {
        return rc;
    }

    /* If the last stable offset is unknown, the caller loads it and asks again. */
    int64_t end = reader->end >= 0 ? reader->end : range->high_watermark;
    if (offset < range->start || offset >= end || range->diverges) {
        return rc;
    }

    range->may_be_replaced = true;
    range->high_known = false;
    return STI_OK;
}

/* Find out if the reader has read records that this log lacks. Loading the epochs reads the disk, so
 * the caller does that without the lock.
 * @return STI_OK; STI_E_UNKNOWN_EPOCH if the reader may come from a later leader */
static int compare_epochs(struct broker_partition *part, const struct broker_reader *reader,
                          const struct sti_fetch_row *data, struct broker_range *range,
                          struct sti_err *err)
{
    bool is_later = data->last_epoch > part->role->leader_epoch && data->offset > range->start;
    if (!is_later) {
        range->needs_epochs = data->last_epoch >= 0 && !broker_epochs_known(part, data->last_epoch);
        range->diverges = !range->needs_epochs &&
                          broker_epochs_diverge(part, data->offset, data->last_epoch,
                                                &range->diverging_offset, &range->diverging_epoch);
        return STI_OK;
    }

    /* A follower leaves the decision to its leader. */
    range->needs_epochs = false;
    range->diverges = reader->follows;
    if (reader->follows) {
        return STI_OK;
    }
    if (!broker_epochs_is_lost(part, data->last_epoch)) {
        return broker_role_check_leader(part, data->last_epoch, err);
    }

    range->needs_epochs = !broker_epochs_known(part, -1);
    range->diverges = !range->needs_epochs &&
                      broker_epochs_diverge_at_restore(part, data->offset, &range->diverging_offset,
                                                       &range->diverging_epoch);
    return STI_OK;
}

int broker_readable_range(struct broker_partition *part, struct broker_reader *reader,
                          struct sti_fetch_row *data, struct broker_range *range,
                          struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    range->start = broker_log_start(part);
    range->high_watermark = broker_high_watermark(part);
    range->high_known = atomic_load(&part->offsets.high_known);
    range->stable = part->isolated ? broker_stable_offset(part) : range->high_watermark;
    range->written_end = broker_log_end(part);
    range->empty_end = 0;
    if (range->drops_empty && part->log != NULL) {
        range->empty_end = broker_compacted_empty_end(part);
    }
    range->version = broker_transactions_version(part);

    /* change_of compares with these later, so nothing is missed before the reader is linked. */
    reader->committed = range->committed && part->isolated;
    reader->end = readable_end(part, reader);
    reader->counted = part->readers.readable_bytes;
    reader->changes = part->readers.changes;
    reader->loads = part->readers.loads;
    data->current_leader_epoch = part->role->leader_epoch;

    /* Only the leader reports a wrong epoch, so a follower does not serve such a fetch. */
    bool epoch_fits = data->leader_epoch < 0 || data->leader_epoch == part->role->leader_epoch;
    bool may_follow = range->in_rack && !part->leads && epoch_fits;
    range->until_us = 0;
    if (may_follow) {
        range->until_us = follower_serves_until(part);
    }
    reader->follows = range->until_us != 0;

    int rc = STI_OK;
    if (!reader->follows) {
        rc = broker_role_check_reading(part, data->leader_epoch, err);
    }
    reader->opening = rc == STI_OK && part->state == BROKER_PART_OPENING;

    if (rc == STI_E_NOT_LEADER) {
        data->leader_hint = part->role->leader;
    }

    /* After a reassignment, the error of the role is the better one: it names the new leader. */
    if (broker_is_closing(part) && (rc == STI_OK || !broker_is_reassigned(&part->close))) {
        rc = broker_partition_closed_error(part, err);
    } else if (rc == STI_OK && (!broker_can_read(part) || reader->opening)) {
        broker_partition_offline_reason(part, err);
        rc = err->code;
    } else if (rc == STI_OK) {
        rc = compare_epochs(part, reader, data, range, err);
        if (rc == STI_OK && !reader->follows) {
            rc = check_replaced_leader(part, reader, data->offset, range, err);
        }
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* Update readable_bytes for a new high watermark. Byte counts are known only at the log end, so a
 * count is saved at `mark` and takes effect when the watermark passes it. @locks part->mu held */
bool broker_readers_advance(struct broker_partition *part, int64_t high)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (high >= part->readers.mark) {
        part->readers.readable_bytes = part->readers.mark_bytes;
        part->readers.mark = broker_log_end(part);
        part->readers.mark_bytes = part->readers.appended_bytes;
    }

    /* The watermark may have reached the new mark too, as it does without followers. */
    if (high >= part->readers.mark) {
        part->readers.readable_bytes = part->readers.mark_bytes;
    }
    return broker_readers_wait(&part->readers);
}

/* Compare a linked reader with its partition. */
static enum broker_reader_change change_of(const struct broker_partition *part,
                                           struct broker_reader *reader, int64_t *grown)
{
    STI_ASSERT_LOCKED(&part->mu);

    *grown = 0;
    if (reader->data == NULL || reader->changes != part->readers.changes) {
        return BROKER_CHANGED_STATE;
    }
    if (reader->opening || part->state == BROKER_PART_CLOSED) {
        return part->state != BROKER_PART_OPENING ? BROKER_CHANGED_STATE : BROKER_CHANGED_NONE;
    }
    if (part->role->leader_epoch != reader->data->current_leader_epoch) {
        return BROKER_CHANGED_STATE;
    }

    /* New records do not help a reader that waits for old ones from the object store. */
    if (reader->loading) {
        return reader->loads != part->readers.loads ? BROKER_CHANGED_STATE : BROKER_CHANGED_NONE;
    }
    if (reader->follows && reader->end >= 0 && readable_end(part, reader) < 0) {
        return BROKER_CHANGED_STATE; /* on a follower, only a read loads the last stable offset */
    }

    if (readable_end(part, reader) <= reader->seen) {
        bool trimmed = broker_log_start(part) != reader->data->log_start;
        return trimmed ? BROKER_CHANGED_LOG_START : BROKER_CHANGED_NONE;
    }

    if (reader->committed && reader->end < reader->data->high_watermark) {
        /* A transaction has ended. The size of the records that waited for it is not known. */
        return BROKER_CHANGED_STATE;
    }

    *grown = (int64_t)(part->readers.readable_bytes - reader->counted);
    reader->counted = part->readers.readable_bytes;
    return BROKER_CHANGED_RECORDS;
}

/* Pass its changes to a linked reader. @return as the callback `reader_changed` */
static struct sti_task *notify(struct broker_partition *part, struct broker_reader *reader,
                               bool may_inline)
{
    int64_t grown;
    enum broker_reader_change change = change_of(part, reader, &grown);
    if (change == BROKER_CHANGED_NONE) {
        return NULL;
    }

    return part->broker->partitions->callbacks->reader_changed(reader, change, grown, may_inline);
}

void broker_reader_link(struct broker_partition *part, struct broker_reader *reader,
                        const struct sti_fetch_row *data, uint64_t client_key, bool check)
{
    int64_t end = data == NULL || data->high_watermark < 0 ? -1 : reader->end;

    pthread_mutex_lock(&part->mu);
    reader->data = data;
    reader->client_key = client_key;
    reader->seen = data == NULL ? end : MAX(data->offset, end); /* all below the end was read */
    list_push_front(&part->readers.waiters, &reader->node);

    if (check) {
        (void)notify(part, reader, /* may_inline */ false);
    }
    pthread_mutex_unlock(&part->mu);
}

void broker_reader_unlink(struct broker_partition *part, struct broker_reader *reader)
{
    pthread_mutex_lock(&part->mu);
    list_remove(&reader->node);
    pthread_mutex_unlock(&part->mu);
}

enum broker_reader_change broker_reader_poll(struct broker_partition *part,
                                             struct broker_reader *reader, int64_t *grown)
{
    *grown = 0;

    pthread_mutex_lock(&part->mu);
    enum broker_reader_change change = BROKER_CHANGED_NONE;
    if (list_is_linked(&reader->node)) {
        change = change_of(part, reader, grown);
    }
    pthread_mutex_unlock(&part->mu);
    return change;
}

static void check_run(struct sti_task *task);

/* Queue a task for the unchecked readers, if there are any. The client of the first one pays.
 * @locks part->mu held */
static void check_later(struct broker_partition *part)
{
    const struct broker_reader *reader =
        LIST_OBJECT(list_first(&part->readers.unchecked), struct broker_reader, node);
    if (reader != NULL && !part->readers.checking) {
        part->readers.checking = true;
        broker_partition_ref(part);
        broker_fetch_task_enter(part->broker, &part->broker->fair_queues.cpu,
                                &part->readers.fair_task, reader->client_key, check_run);
    }
}

static void check_run(struct sti_task *task)
{
    struct broker_partition *part =
        STI_CONTAINER_OF(task, struct broker_partition, readers.fair_task.task);
    struct broker *broker = part->broker;

    pthread_mutex_lock(&part->mu);
    uint64_t client_key = part->readers.fair_task.client_key;

    for (int i = 0; i < BROKER_FETCH_CHECKS_MAX && !list_is_empty(&part->readers.unchecked); i++) {
        struct broker_reader *reader =
            STI_CONTAINER_OF(list_pop_front(&part->readers.unchecked), struct broker_reader, node);
        list_push_back(&part->readers.waiters, &reader->node);
        (void)notify(part, reader, /* may_inline */ false);
    }

    /* Queue again for the rest, so that other clients get the CPU in between. */
    part->readers.checking = false;
    check_later(part);
    pthread_mutex_unlock(&part->mu);

    broker_partition_unref(part);
    broker_fetch_task_leave(broker, &broker->fair_queues.cpu, client_key);
}

void broker_wake_fetches(struct broker_partition *part, enum broker_wake reason)
{
    struct sti_task *inline_fetch = NULL;
    uint32_t checks_left = BROKER_FETCH_CHECKS_MAX;

    /* A claimed fetch stays in the list until its owner unlinks it. */
    pthread_mutex_lock(&part->mu);

    /* A change of state concerns every reader at once, so the limit does not apply. */
    if (reason == BROKER_WAKE_ALL) {
        list_move_all(&part->readers.waiters, &part->readers.unchecked);
        part->readers.changes++;
        checks_left = UINT32_MAX;
    }

    LIST_FOR_EACH_SAFE (reader, &part->readers.waiters, struct broker_reader, node) {
        if (checks_left-- == 0) {
            list_move_all(&part->readers.unchecked, &part->readers.waiters);
            check_later(part);
            break;
        }

        bool may_inline = reason == BROKER_WAKE_INLINE && inline_fetch == NULL;
        struct sti_task *task = notify(part, reader, may_inline);
        if (task != NULL) {
            inline_fetch = task;
        }
    }
    pthread_mutex_unlock(&part->mu);

    /* The fetch takes part->mu itself. */
    if (inline_fetch != NULL) {
        inline_fetch->run(inline_fetch);
    }
}

void broker_remote_loaded(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    part->readers.loads++;
    pthread_mutex_unlock(&part->mu);
    broker_wake_fetches(part, BROKER_WAKE_RECORDS);
}
