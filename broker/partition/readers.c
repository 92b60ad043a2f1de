/* readers.c -- decides what a consumer may read, and keeps the readers that wait for more.
 *
 * The thread that moves a high watermark also replicates other topics, so it checks only
 * BRK_FETCH_CHECKS_MAX readers. If there are more, they move to the list `unchecked`, and come back
 * in turns of that size.
 *
 * A follower serves the consumers of its rack (decisions/replication.md#follower-reads). It never judges a position: whatever
 * it cannot serve gets NOT_LEADER, and the leader then reports a wrong offset or a divergence.
 */
#include "broker/partition/internal.h"

/* Return the offset at which reading stops. Reads and waits have no other upper bound. */
static int64_t readable_end(const struct brk_partition *part, const struct brk_reader *reader)
{
    return reader->committed ? brk_stable_offset(part) : brk_high_watermark(part);
}

/* The conditions that a leader and its follower both check. Without contact to the controller, a
 * follower could wait forever for records of a leader that was replaced. */
static bool allows_follower_reads(const struct brk_partition *part, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct sti_replication *replication = brk_replication(part->broker);
    return STI_IFACE_HAS(replication, can_redirect) && STI_IFACE_HAS(replication, serve_until) &&
           part->repl != NULL && part->state == BRK_PART_ONLINE && !part->records_lost &&
           !part->disk_down && atomic_load(&part->offsets.high_known) &&
           !brk_start_is_unknown(part) && !sti_topic_is_internal(part->topic) &&
           !brk_is_cut_off(part->broker, now_us);
}

/* True if this replica is in the ISR. A hung append delays the next role, so that one counts. */
static bool is_in_sync(const struct brk_partition *part)
{
    const struct brk_role *role = part->next_role != NULL ? part->next_role : part->role;
    bool found = false;
    for (uint32_t i = 0; i < role->isr_count; i++) {
        found = found || role->isr[i] == part->broker->host->node->node_id;
    }
    return found && role->leader_epoch == part->role->leader_epoch;
}

/* As brk_serves_until, on a follower. */
static uint64_t follower_serves_until(struct brk_partition *part)
{
    uint64_t now_us = sti_now_us(part->broker->host);
    if (!allows_follower_reads(part, now_us) || !is_in_sync(part)) {
        return 0;
    }
    uint64_t until_us =
        brk_replication(part->broker)->serve_until(part->repl, part->offsets.generation);
    atomic_store_explicit(&part->readers.served_until_us, until_us, memory_order_relaxed);
    return now_us < until_us ? until_us : 0;
}

uint64_t brk_serves_until(struct brk_partition *part, bool in_rack)
{
    struct sti_err err;
    pthread_mutex_lock(&part->mu);
    uint64_t until_us = in_rack && !part->leads ? follower_serves_until(part)
                        : brk_role_check_serving(part, -1, &err) == STI_OK ? BRK_NEVER
                                                                           : 0;
    pthread_mutex_unlock(&part->mu);
    return until_us;
}

bool brk_follower_has_consumers(const struct brk_partition *part, uint64_t now_us)
{
    return brk_readers_use_follower(&part->readers, now_us);
}

uint32_t brk_serving_followers(struct brk_partition *part, int64_t offset, int32_t *nodes)
{
    uint32_t count = 0;
    pthread_mutex_lock(&part->mu);
    const struct brk_role *role = part->role;
    /* Each replica trims a tiered log by itself, but none does above the remote end. */
    bool allowed = part->leads && allows_follower_reads(part, sti_now_us(part->broker->host)) &&
                   (!brk_has_remote(part) || offset >= brk_remote_row(part)->end);
    for (uint32_t i = 0; allowed && i < role->isr_count; i++) {
        if (role->isr[i] != role->leader &&
            brk_replication(part->broker)->can_redirect(part->repl, role->isr[i], offset)) {
            nodes[count++] = role->isr[i];
        }
    }
    pthread_mutex_unlock(&part->mu);
    return count;
}

int brk_readable_range(struct brk_partition *part, struct brk_reader *reader,
                       struct sti_fetch_row *row, struct brk_range *range, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    range->start = brk_log_start(part);
    range->high_watermark = brk_high_watermark(part);
    range->high_known = atomic_load(&part->offsets.high_known);
    range->stable = part->isolated ? brk_stable_offset(part) : range->high_watermark;
    range->written_end = brk_log_end(part);
    range->empty_end = range->drops_empty && part->log != NULL ? brk_compacted_empty_end(part) : 0;
    range->version = brk_transactions_version(part);
    reader->committed = range->committed && part->isolated;
    reader->end = readable_end(part, reader);
    reader->counted = part->readers.readable_bytes;
    reader->changes = part->readers.changes;
    reader->loads = part->readers.loads;
    row->current_leader_epoch = part->role->leader_epoch;
    bool may_follow = range->in_rack && !part->leads &&
                      (row->leader_epoch < 0 || row->leader_epoch == part->role->leader_epoch);
    range->until_us = may_follow ? follower_serves_until(part) : 0;
    reader->follows = range->until_us != 0;
    int rc = reader->follows ? STI_OK : brk_role_check_serving(part, row->leader_epoch, err);
    reader->opening = rc == STI_OK && part->state == BRK_PART_OPENING;
    if (rc == STI_E_NOT_LEADER) {
        row->leader_hint = part->role->leader;
    }
    if (brk_is_closing(part) && (rc == STI_OK || !brk_is_reassigned(&part->close))) {
        rc = brk_partition_closed_error(part, err);
    } else if (rc == STI_OK && (!brk_can_read(part) || reader->opening)) {
        brk_partition_offline_reason(part, err);
        rc = err->code;
    } else if (rc == STI_OK) {
        range->needs_epochs = row->last_epoch >= 0 && !brk_epochs_known(part, row->last_epoch);
        range->diverges = !range->needs_epochs &&
                          brk_epochs_diverge(part, row->offset, row->last_epoch,
                                             &range->diverging_offset, &range->diverging_epoch);
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* Update readable_bytes for a new high watermark. Byte counts are known only at the log end, so a
 * count is saved at `mark` and takes effect when the watermark passes it. @locks part->mu held */
bool brk_readers_advance(struct brk_partition *part, int64_t high)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (high >= part->readers.mark) {
        part->readers.readable_bytes = part->readers.mark_bytes;
        part->readers.mark = brk_log_end(part);
        part->readers.mark_bytes = part->counts.bytes;
    }
    if (high >= part->readers.mark) {
        part->readers.readable_bytes = part->readers.mark_bytes;
    }
    return brk_readers_wait(&part->readers);
}

/* Compare a linked reader with its partition. */
static enum brk_news news_of(const struct brk_partition *part, struct brk_reader *reader,
                             int64_t *grown)
{
    STI_ASSERT_LOCKED(&part->mu);
    *grown = 0;
    if (reader->row == NULL || reader->changes != part->readers.changes) {
        return BRK_NEWS_STATE;
    }
    if (reader->opening || part->state == BRK_PART_CLOSED) {
        return part->state != BRK_PART_OPENING ? BRK_NEWS_STATE : BRK_NEWS_NONE;
    }
    if (part->role->leader_epoch != reader->row->current_leader_epoch) {
        return BRK_NEWS_STATE;
    }
    if (reader->loading) {
        return reader->loads != part->readers.loads ? BRK_NEWS_STATE : BRK_NEWS_NONE;
    }
    if (reader->follows && reader->end >= 0 && readable_end(part, reader) < 0) {
        return BRK_NEWS_STATE; /* on a follower, only a read loads the last stable offset */
    }
    if (readable_end(part, reader) <= reader->seen) {
        bool trimmed = brk_log_start(part) != reader->row->log_start;
        return trimmed ? BRK_NEWS_LOG_START : BRK_NEWS_NONE;
    }
    if (reader->committed && reader->end < reader->row->high_watermark) {
        return BRK_NEWS_STATE; /* records that were held back are readable; their bytes are not known */
    }
    *grown = (int64_t)(part->readers.readable_bytes - reader->counted);
    reader->counted = part->readers.readable_bytes;
    return BRK_NEWS_RECORDS;
}

/* Pass its news to a linked reader. @return as the callback `news` */
static struct sti_task *notify(struct brk_partition *part, struct brk_reader *reader,
                               bool may_inline)
{
    int64_t grown;
    enum brk_news news = news_of(part, reader, &grown);
    return news == BRK_NEWS_NONE
               ? NULL
               : part->broker->partitions->callbacks->news(reader, news, grown, may_inline);
}

void brk_reader_link(struct brk_partition *part, struct brk_reader *reader,
                     const struct sti_fetch_row *row, uint64_t owner, bool check)
{
    int64_t end = row == NULL || row->high_watermark < 0 ? -1 : reader->end;
    pthread_mutex_lock(&part->mu);
    reader->row = row;
    reader->owner = owner;
    reader->seen = row == NULL ? end : MAX(row->offset, end); /* all below the end was read */
    list_push_front(&part->readers.waiters, &reader->node);
    if (check) {
        (void)notify(part, reader, false);
    }
    pthread_mutex_unlock(&part->mu);
}

void brk_reader_unlink(struct brk_partition *part, struct brk_reader *reader)
{
    pthread_mutex_lock(&part->mu);
    list_remove(&reader->node);
    pthread_mutex_unlock(&part->mu);
}

enum brk_news brk_reader_poll(struct brk_partition *part, struct brk_reader *reader, int64_t *grown)
{
    *grown = 0;
    pthread_mutex_lock(&part->mu);
    enum brk_news news =
        list_is_linked(&reader->node) ? news_of(part, reader, grown) : BRK_NEWS_NONE;
    pthread_mutex_unlock(&part->mu);
    return news;
}

static void check_turn_run(struct sti_task *task);

/* Ask for a turn for the unchecked readers, if there are any. The client of the first one pays.
 * @locks part->mu held */
static void check_later(struct brk_partition *part)
{
    const struct brk_reader *reader =
        LIST_OBJECT(list_first(&part->readers.unchecked), struct brk_reader, node);
    if (reader != NULL && !part->readers.checking) {
        part->readers.checking = true;
        brk_partition_ref(part);
        brk_fetch_turn_enter(part->broker, &part->broker->fair_queues.cpu, &part->readers.turn,
                             reader->owner, check_turn_run);
    }
}

static void check_turn_run(struct sti_task *task)
{
    struct brk_partition *part = STI_CONTAINER_OF(task, struct brk_partition, readers.turn.task);
    struct broker *broker = part->broker;
    pthread_mutex_lock(&part->mu);
    uint64_t owner = part->readers.turn.owner;
    for (int i = 0; i < BRK_FETCH_CHECKS_MAX && !list_is_empty(&part->readers.unchecked); i++) {
        struct brk_reader *reader =
            STI_CONTAINER_OF(list_pop_front(&part->readers.unchecked), struct brk_reader, node);
        list_push_back(&part->readers.waiters, &reader->node);
        (void)notify(part, reader, false);
    }
    part->readers.checking = false;
    check_later(part);
    pthread_mutex_unlock(&part->mu);
    brk_partition_unref(part);
    brk_fetch_turn_leave(broker, &broker->fair_queues.cpu, owner);
}

void brk_wake_fetches(struct brk_partition *part, enum brk_wake reason)
{
    struct sti_task *inline_fetch = NULL;
    uint32_t checks_left = BRK_FETCH_CHECKS_MAX;
    /* A claimed fetch stays in the list until its owner unlinks it. */
    pthread_mutex_lock(&part->mu);
    if (reason == BRK_WAKE_ALL) {
        list_move_all(&part->readers.waiters, &part->readers.unchecked);
        part->readers.changes++;
        checks_left = UINT32_MAX;
    }
    LIST_FOR_EACH_SAFE (reader, &part->readers.waiters, struct brk_reader, node) {
        if (checks_left-- == 0) {
            list_move_all(&part->readers.unchecked, &part->readers.waiters);
            check_later(part);
            break;
        }
        struct sti_task *task =
            notify(part, reader, reason == BRK_WAKE_INLINE && inline_fetch == NULL);
        inline_fetch = task != NULL ? task : inline_fetch;
    }
    pthread_mutex_unlock(&part->mu);
    if (inline_fetch != NULL) {
        inline_fetch->run(inline_fetch);
    }
}

void brk_remote_loaded(struct brk_partition *part)
{
    pthread_mutex_lock(&part->mu);
    part->readers.loads++;
    pthread_mutex_unlock(&part->mu);
    brk_wake_fetches(part, BRK_WAKE_RECORDS);
}
