/* backlog.c -- lets owners take turns by bytes in the batches of a coordinator.
 *
 * Each batch is the next range of a virtual position, and gives each owner the bytes of that range.
 * An entry cannot be divided, so an owner can get beyond the range. It then misses the batches of
 * other owners until they have caught up. The writer never rests for that: a range begins no
 * earlier than the position of the owner that is furthest behind.
 *
 * A small write still waits for the large one in progress. So a turn that is used up counts as load,
 * and the next one waits for the end of a pause of its owner (decision 0093). That is not enough:
 * a tiny request can rewrite a record of 8 MiB, whose replication outlasts a pause. So these turns
 * also have a rate for each owner, in all coordinators of the node together.
 */
#include "broker/journal/journal.h"

#include <string.h>
#include <sys/param.h>

#include "lib/base/owner_key.h"

enum {
    SHARED_BYTES = 128 << 10, /* a turn, while several owners write */
    SHARED_US = 1000000,      /* that lasts this long after the writing owner has changed */
    BYTES_PER_US = 8,         /* the rate of the turns that an owner uses up */
    CREDIT_US = 4000000       /* it may use that rate this far ahead */
};

static struct brk_backlog_lane *first_lane(const struct brk_backlog *backlog)
{
    return LIST_OBJECT(list_first(&backlog->due), struct brk_backlog_lane, node);
}

/* End the turn of a lane in this batch. */
static void lane_rest(struct brk_backlog *backlog, struct brk_backlog_lane *lane)
{
    list_remove(&lane->node);
    if (!list_is_empty(&lane->entries)) {
        list_push_back(&backlog->resting, &lane->node);
    }
}

/* How long a lane must wait after it has used up a turn. */
static uint64_t wait_us(struct broker *broker, const struct brk_backlog_lane *lane, uint64_t now)
{
    const struct brk_load *load = lane->used_up ? brk_load_of(broker, lane->owner) : NULL;
    uint64_t paid_us = load != NULL ? atomic_load(&load->journal_paid_us) : 0;
    return paid_us > now + CREDIT_US ? paid_us - now - CREDIT_US
                                     : brk_load_pause_left_us(broker, load);
}

void brk_backlog_add(struct brk_backlog *backlog, const char *owner, struct list_node *entry)
{
    uint64_t key = owner_key(owner, strlen(owner));
    struct brk_backlog_lane *lane =
        &backlog->lanes[owner_slot(backlog->owners, BRK_JOURNAL_LANES, key)];
    lane->owner = key;
    list_push_back(&lane->entries, entry);
    if (!list_is_linked(&lane->node)) {
        list_push_back(&backlog->due, &lane->node);
    }
}

bool brk_backlog_begin(struct brk_backlog *backlog, uint64_t *due_us)
{
    struct broker *broker = backlog->broker;
    uint64_t now = sti_now_us(broker->host), lowest = UINT64_MAX;
    *due_us = BRK_NEVER;
    list_move_all(&backlog->due, &backlog->resting);
    LIST_FOR_EACH_SAFE (lane, &backlog->due, struct brk_backlog_lane, node) {
        if (list_is_empty(&lane->entries)) {
            lane_rest(backlog, lane);
            continue;
        }
        uint64_t pause_us = wait_us(broker, lane, now);
        if (pause_us > 0) {
            lane_rest(backlog, lane);
            *due_us = MIN(*due_us, now + pause_us);
        } else {
            lowest = MIN(lowest, lane->pos);
        }
    }
    if (list_is_empty(&backlog->due)) {
        return false;
    }
    backlog->start = MAX(backlog->end, lowest);
    backlog->end =
        backlog->start + (now < backlog->shared_us ? SHARED_BYTES : BRK_JOURNAL_BATCH_BYTES);
    return true;
}

struct list_node *brk_backlog_next(struct brk_backlog *backlog)
{
    for (struct brk_backlog_lane *lane; (lane = first_lane(backlog)) != NULL;) {
        if (lane->pos < backlog->end && !list_is_empty(&lane->entries)) {
            return list_pop_front(&lane->entries);
        }
        lane_rest(backlog, lane);
    }
    return NULL;
}

struct brk_load *brk_backlog_load(const struct brk_backlog *backlog)
{
    return brk_load_of(backlog->broker, first_lane(backlog)->owner);
}

void brk_backlog_charge(struct brk_backlog *backlog, size_t bytes)
{
    struct broker *broker = backlog->broker;
    struct brk_backlog_lane *lane = first_lane(backlog);
    if (backlog->last != NULL && backlog->last != lane) {
        backlog->shared_us = sti_now_us(broker->host) + SHARED_US;
    }
    backlog->last = lane;
    lane->pos = MAX(lane->pos, backlog->start) + bytes;
    lane->used_up = lane->pos >= backlog->end;
    struct brk_load *load = lane->used_up ? brk_backlog_load(backlog) : NULL;
    if (load != NULL) {
        uint64_t turn_bytes = lane->pos - backlog->start;
        brk_load_journaled(broker, load, turn_bytes);
        meter_add_debt(&load->journal_paid_us, sti_now_us(broker->host), turn_bytes / BYTES_PER_US,
                       BRK_NEVER);
    }
}
