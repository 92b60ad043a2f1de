/* lanes.c -- reads a partition: once for all who have caught up, and in passes for the others.
 *
 * A pass never waits. A rider whose outbox is full leaves it, and a pass without riders ends. A pass
 * that reads much for nobody delays the next one, so devices that return together share that.
 */
#include "hub.h"

#include "streamit/minmax.h"

enum {
    PASSES_MAX = 4,           /* of one partition */
    NEAR_RECORDS = 1000,      /* a pass that is no further behind is always worth the wait */
    GATHER_US_PER_RECORD = 2, /* several times what it takes to read one */
    SEARCH_US = 20000         /* between two searches of readers for the waiting cursors */
};

static bool is_live(const struct log_reader *reader)
{
    return reader == &reader->lane->live;
}

void mqtt_lane_touch(struct hub *hub, struct lane *lane)
{
    if (!lane->is_due) {
        LIST_INSERT_HEAD(&hub->due_lanes, lane, in_due);
        lane->is_due = true;
    }
    mqtt_hub_post(hub);
}

struct lane *mqtt_lane_new(struct hub *hub, struct topic *topic, int32_t partition, int64_t from)
{
    struct lane *lane = sti_xcalloc(1, sizeof *lane);

    lane->topic = topic;
    lane->number = ++hub->clock;
    lane->partition = partition;
    lane->live = (struct log_reader){.lane = lane, .place = {from, -1}};
    mqtt_lane_touch(hub, lane);
    return lane;
}

void mqtt_lane_close(struct hub *hub, struct lane *lane)
{
    lane->topic = NULL;
    mqtt_lane_touch(hub, lane);
}

/* ---- riding ---------------------------------------------------------------------------------- */

/* A reader with a higher epoch may have passed records that have replaced those of the cursor. And
 * only a read at a place beyond the live reader can tell whether the log still has that place. */
static bool can_ride(const struct log_reader *reader, const struct cursor *cursor)
{
    const struct place at = reader->place, from = cursor->from;
    bool is_reached = at.offset == from.offset || (at.offset >= 0 && at.offset < from.offset &&
                                                   from.offset <= reader->lane->live.place.offset);
    return is_reached && (from.epoch < 0 || at.epoch <= from.epoch);
}

/* The reader that reaches a cursor first. @param takes_any  also if a new pass would be faster */
static struct log_reader *reader_for(const struct cursor *cursor, bool takes_any)
{
    struct lane *lane = cursor->lane;
    struct log_reader *pass, *best = NULL;

    if (can_ride(&lane->live, cursor)) {
        return &lane->live;
    }

    LIST_FOREACH(pass, &lane->passes, in_lane)
    {
        if (can_ride(pass, cursor) && (best == NULL || pass->place.offset > best->place.offset)) {
            best = pass;
        }
    }

    int64_t left = MAX(lane->live.place.offset - cursor->from.offset, NEAR_RECORDS);
    return best != NULL && (takes_any || cursor->from.offset - best->place.offset <= left) ? best
                                                                                           : NULL;
}

void mqtt_lane_enter(struct hub *hub, struct cursor *cursor)
{
    struct log_reader *reader =
        hub->queued_bytes < hub->queued_bytes_max ? reader_for(cursor, false) : NULL;

    mqtt_cursor_move(cursor, reader);
    if (reader == NULL) {
        mqtt_lane_touch(hub, cursor->lane);
    } else {
        mqtt_cursor_trim(cursor);
    }
}

/* Hand the riders of a pass to the live reader, or with NULL let them wait. */
static void riders_hand_over(struct log_reader *pass, struct log_reader *live)
{
    struct cursor *cursor;

    while ((cursor = LIST_FIRST(&pass->riders)) != NULL) {
        cursor->from = place_later(cursor->from, pass->place);
        mqtt_cursor_move(cursor, live);
        mqtt_cursor_trim(cursor);
    }
}

/* ---- callbacks of the gateway ---------------------------------------------------------------- */

static struct log_reader *reader_of(uint64_t tag)
{
    return (struct log_reader *)(uintptr_t)tag;
}

static void on_followed(void *user, uint64_t tag, int32_t partition,
                        const struct sti_record *record, int32_t epoch)
{
    struct hub *hub = mqtt_link_lock(user);
    struct log_reader *reader = reader_of(tag);
    struct lane *lane = reader->lane;
    (void)partition;

    if (lane->topic != NULL && (is_live(reader) || !LIST_EMPTY(&reader->riders))) {
        bool is_wanted = mqtt_cursors_dispatch(hub, reader, record, epoch);

        hub->read_count += is_live(reader) ? 1 : 0;
        lane->unwanted_count += is_live(reader) || is_wanted ? 0 : 1;
    }

    reader->place = (struct place){record->offset + 1, epoch};
    pthread_mutex_unlock(&hub->mu);
}

/* The log has lost the records between the place of a reader and `to`, at its start or its end. */
static void reader_jump(struct hub *hub, struct log_reader *reader, struct place to)
{
    const struct place at = reader->place;
    struct cursor *cursor;

    if (to.offset > at.offset && is_live(reader)) {
        mqtt_report_lost(hub, NULL, reader->lane, at.offset, to.offset);
        return;
    }

    LIST_FOREACH(cursor, &reader->riders, node)
    {
        int64_t first = MAX(cursor->from.offset, at.offset);

        /* A cursor that has had no place looks for it from the beginning. */
        if (to.offset > first && (cursor->since_ms == 0 || first > 0)) {
            mqtt_report_lost(hub, cursor->subscriber, reader->lane, first, to.offset);
        } else if (to.offset < at.offset && to.offset < cursor->from.offset &&
                   cursor->from.epoch <= at.epoch) {
            cursor->from = to;
        }
    }
}

static void on_advanced(void *user, uint64_t tag, int32_t partition, int64_t offset, int32_t epoch,
                        bool is_skipped)
{
    struct hub *hub = mqtt_link_lock(user);
    struct log_reader *reader = reader_of(tag);
    struct lane *lane = reader->lane;
    const struct place to = {offset, epoch};
    (void)partition;

    if (lane->topic != NULL && (is_skipped || offset < reader->place.offset)) {
        reader_jump(hub, reader, to);
    }
    if (reader->place.offset < 0) {
        lane->first_offset = offset;
    }
    reader->place = to;
    reader->has_begun = true;

    if (!is_live(reader) && offset >= lane->live.place.offset) {
        riders_hand_over(reader, &lane->live);
    }
    pthread_mutex_unlock(&hub->mu);
}

static void reader_fail(struct hub *hub, struct log_reader *reader, const struct sti_err *err)
{
    struct lane *lane = reader->lane;

    reader->is_open = false;
    lane->retry_us = sti_now_us(hub->host) + SECOND_US;
    if (!is_live(reader)) {
        riders_hand_over(reader, NULL);
    }

    /* The next tick finds that a topic was deleted. */
    if (err->code != STI_E_UNKNOWN_TOPIC) {
        hub->read_failure = *err;
        hub->failed_us = sti_now_us(hub->host);
    }
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct hub *hub = mqtt_link_lock(user);
    (void)status;

    reader_fail(hub, reader_of(tag), err);
    mqtt_lane_touch(hub, reader_of(tag)->lane);
    pthread_mutex_unlock(&hub->mu);
}

static void on_synced(void *user, uint64_t tag, uint64_t number, int status,
                      const struct sti_err *err)
{
    struct hub *hub = mqtt_link_lock(user);
    struct lane *lane = reader_of(tag)->lane;
    (void)err;

    /* A topic that is gone has nothing left to read. */
    if (status == STI_OK || status == STI_E_UNKNOWN_TOPIC) {
        lane->sync_done = number;
    } else {
        lane->sync_failed = number;
    }

    mqtt_lane_touch(hub, lane);
    mqtt_hub_wake_waiters(hub);
    pthread_mutex_unlock(&hub->mu);
}

const struct sti_gateway_callbacks mqtt_lane_callbacks = {.struct_size = sizeof mqtt_lane_callbacks,
                                                          .unsubscribed = on_unsubscribed,
                                                          .synced = on_synced,
                                                          .followed = on_followed,
                                                          .advanced = on_advanced};

/* ---- steps ----------------------------------------------------------------------------------- */

static void reader_open(struct hub *hub, struct log_reader *reader)
{
    const struct lane *lane = reader->lane;
    struct sti_gateway_start start = {.struct_size = sizeof start,
                                      .partition = lane->partition,
                                      .topic = lane->topic->name,
                                      .offset = reader->place.offset,
                                      .leader_epoch = reader->place.epoch};
    struct sti_err err;

    memcpy(start.topic_id, lane->topic->id, sizeof start.topic_id);
    struct sti_gateway_client *client =
        mqtt_hub_client(hub, is_live(reader) ? LINK_LIVE : LINK_PASSES, &err);

    reader->is_open = true;
    if (client == NULL || hub->gateway->follow(client, &start, (uintptr_t)reader, &err) != STI_OK) {
        reader_fail(hub, reader, &err);
    }
}

static void reader_close(struct hub *hub, struct log_reader *reader)
{
    struct sti_gateway_client *client =
        hub->links[is_live(reader) ? LINK_LIVE : LINK_PASSES].client;

    if (reader->is_open && client != NULL) {
        hub->gateway->unsubscribe(client, (uintptr_t)reader);
    }
}

/* One sync is in flight, and those that are wanted meanwhile share the next. */
static void sync_step(struct hub *hub, struct lane *lane)
{
    if (lane->sync_wanted == lane->sync_asked ||
        lane->sync_asked > MAX(lane->sync_done, lane->sync_failed)) {
        return;
    }

    lane->sync_asked = lane->sync_wanted;
    if (!lane->live.is_open ||
        hub->gateway->sync(hub->links[LINK_LIVE].client, (uintptr_t)&lane->live, lane->sync_asked,
                           NULL) != STI_OK) {
        lane->sync_failed = lane->sync_asked;
        mqtt_hub_wake_waiters(hub);
    }
}

/* Let the waiting cursors ride where they can. @return the earliest of the others, or NULL */
static const struct cursor *waiting_board(struct lane *lane, bool takes_any)
{
    const struct cursor *earliest = NULL;

    for (struct cursor *cursor = LIST_FIRST(&lane->waiting), *next; cursor != NULL; cursor = next) {
        struct log_reader *reader = reader_for(cursor, takes_any);

        next = LIST_NEXT(cursor, node);
        if (reader != NULL) {
            mqtt_cursor_move(cursor, reader);
            mqtt_cursor_trim(cursor);
        } else if (earliest == NULL || cursor->from.offset < earliest->from.offset) {
            earliest = cursor;
        }
    }
    return earliest;
}

/* Begin a pass for the waiting cursors, if it is time for that. */
static void waiting_step(struct hub *hub, struct lane *lane)
{
    uint64_t gather_us = MIN(lane->unwanted_count * GATHER_US_PER_RECORD, SECOND_US);
    struct log_reader *pass;
    size_t count = 0;

    /* The first result of a pass tells how much it reads for nobody. */
    LIST_FOREACH(pass, &lane->passes, in_lane)
    {
        gather_us = pass->has_begun ? gather_us : MAX(gather_us, SEARCH_US);
        count++;
    }
    if (!mqtt_hub_is_due(hub,
                         MAX(MAX(lane->search_us, lane->retry_us), lane->pass_us + gather_us))) {
        return;
    }

    bool has_room = mqtt_outboxes_make_room(hub);
    const struct cursor *earliest = has_room ? waiting_board(lane, count == PASSES_MAX) : NULL;
    if (earliest != NULL && count < PASSES_MAX) {
        pass = sti_xcalloc(1, sizeof *pass);
        pass->lane = lane;
        pass->place = earliest->from;
        LIST_INSERT_HEAD(&lane->passes, pass, in_lane);
        lane->pass_us = hub->now_us;
        lane->unwanted_count = 0;

        (void)waiting_board(lane, false);
        reader_open(hub, pass);
    }

    if (!LIST_EMPTY(&lane->waiting)) {
        lane->search_us = hub->now_us + SEARCH_US;
        (void)mqtt_hub_is_due(hub, lane->search_us);
    }
}

/* @return true if the lane needs another look in each step */
static bool lane_step(struct hub *hub, struct lane *lane)
{
    for (struct log_reader *pass = LIST_FIRST(&lane->passes), *next; pass != NULL; pass = next) {
        next = LIST_NEXT(pass, in_lane);
        if (LIST_EMPTY(&pass->riders)) {
            reader_close(hub, pass);
            LIST_REMOVE(pass, in_lane);
            free(pass);
        }
    }
    if (lane->topic == NULL) {
        reader_close(hub, &lane->live);
        return false;
    }

    if (!lane->live.is_open && mqtt_hub_is_due(hub, lane->retry_us)) {
        reader_open(hub, &lane->live);
    }
    sync_step(hub, lane);
    if (!LIST_EMPTY(&lane->waiting) && lane->live.place.offset >= 0) {
        waiting_step(hub, lane);
    }
    return !lane->live.is_open || !LIST_EMPTY(&lane->waiting) || !LIST_EMPTY(&lane->passes);
}

void mqtt_lanes_step(struct hub *hub)
{
    for (struct lane *lane = LIST_FIRST(&hub->due_lanes), *next; lane != NULL; lane = next) {
        bool stays_due = lane_step(hub, lane);

        next = LIST_NEXT(lane, in_due);
        if (!stays_due) {
            LIST_REMOVE(lane, in_due);
            lane->is_due = false;
        }
        if (lane->topic == NULL) {
            free(lane);
        }
    }
}
