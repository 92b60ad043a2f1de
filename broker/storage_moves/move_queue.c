/* move_queue.c -- chooses the next replica to move, and reports those that cannot move.
 *
 * A periodic task looks at all replicas: after a start, when the storage of a topic is altered,
 * when a move ends, and every second while a replica waits. One move runs at a time, in the order
 * of topic names. A replica whose wanted instance is missing or too small stays where it is and
 * keeps serving.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/storage_moves/storage_moves.h"

enum {
    RECHECK_US = 1000000,
    DOUBLINGS_MAX = 4,         /* of APPEND_PAUSE_US, so that a move to a slow disk ends too */
    APPEND_PAUSE_US = 2000000, /* the longest time for which a slow target may delay appends */
    STALLED_US = 60000000 /* a move is reported if it gets no closer to its end for this long */
};

struct round {
    uint32_t waiting, blocked; /* replicas that have work left, and those that cannot do it */
    struct sti_err first;      /* why the first of these is blocked */
    bool logged;
};

/* Check that a running move gets on, and end a pause that lasts too long.
 * @return STI_OK, STI_E_TIMED_OUT, STI_E_THROTTLED */
static int progress_check(struct broker_partition *part, struct sti_err *err)
{
    struct broker_moves *moves = part->broker->moves;
    uint64_t bytes = broker_log_bytes(part), now_us = sti_now_us(part->broker->host);
    uint64_t left = bytes - MIN(bytes, atomic_load(&moves->copied));
    bool held = broker_log_is_paused_for(
        part, BROKER_PAUSE_MOVE); /* first: pause_started_us is set before a pause */

    bool late =
        atomic_load(&moves->pause_started_us) + ((uint64_t)APPEND_PAUSE_US << moves->releases) <
        now_us;
    if (held && late && broker_move_release(part, BROKER_PAUSE_MOVE)) {
        moves->releases = (uint8_t)MIN(moves->releases + 1, DOUBLINGS_MAX);
        return sti_err_set(err, STI_E_TIMED_OUT, "that storage is too slow for the last step");
    }

    if (late && broker_log_is_paused_for(part, BROKER_PAUSE_SWITCH)) {
        return sti_err_set(err, STI_E_TIMED_OUT,
                           "appends wait, because the end of the move is not stored yet");
    }

    if (moves->progress_us == 0 || left < moves->least_left) {
        moves->least_left = left;
        moves->progress_us = now_us;
    }

    return now_us < moves->progress_us + STALLED_US
               ? STI_OK
               : sti_err_set(
                     err, STI_E_THROTTLED,
                     "the copy does not catch up: raise the rate of moves, or check both disks");
}

/* Check that the log fits into the instance `to`, without slowing the appends there.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_DISK_FULL */
static int target_check(struct broker_partition *part, const char *to, struct sti_err *err)
{
    const struct broker_disk *disk = broker_disk_find(part->broker, to);
    if (disk == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "this node has no such storage instance");
    }

    uint64_t free_bytes = atomic_load(&disk->free_bytes), needed = broker_log_bytes(part);
    if (disk->enforced) {
        needed += atomic_load(&disk->refuse_until) + atomic_load(&disk->gap_bytes);
    }

    return !disk->measured || needed <= free_bytes
               ? STI_OK
               : sti_err_set(err, STI_E_DISK_FULL,
                             "it needs %" PRIu64 " free bytes, but only %" PRIu64 " are free",
                             needed, free_bytes);
}

/* Count a replica that cannot move. A new reason is logged, but only one in each round. */
static void report(struct round *round, struct broker_partition *part, const char *to,
                   struct sti_err *err)
{
    struct broker_move_result *result = broker_partition_extension(part, part->broker->moves->key);
    bool is_new = result->code != err->code;
    result->code = err->code;
    if (err->code == STI_OK) {
        return;
    }

    (void)sti_err_wrap(err, err->code, "%.60s-%d to storage %.40s", part->topic, part->index, to);
    if (round->blocked++ == 0) {
        round->first = *err;
    }

    if (is_new && !round->logged) {
        round->logged = true;
        sti_log(part->broker->host, STI_LOG_WARN, "move_blocked", err->msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(err->code)));
    }
}

static void consider(struct round *round, struct broker_partition *part)
{
    struct broker *broker = part->broker;
    struct sti_err failure = {.code = STI_OK}, err = failure;
    struct broker_location location;
    struct broker_moves *moves = broker->moves;
    const struct broker_move_result *result = broker_partition_extension(part, moves->key);
    bool active =
        broker_is_moving(part); /* first, because the end of a move changes what follows */
    const struct broker_partition_snapshot now = broker_partition_snapshot(part);
    const struct topic_config values = broker_partition_config(part);
    const char *to = values.storage;

    (void)broker_location_get(broker, part->topic_id, part->index, &location);
    bool must_move = now.storage.name != NULL && strcmp(now.storage.name, to) != 0;
    bool waits = (must_move || location.other[0] != '\0') && !now.closing;

    pthread_mutex_lock(&moves->mu);
    bool due = waits && !active && sti_now_us(broker->host) >= result->retry_us;

    if (waits && result->failure != NULL) {
        failure = *result->failure;
    }
    pthread_mutex_unlock(&moves->mu);

    round->waiting += waits;
    if (waits && now.state == BROKER_PART_OFFLINE) {
        sti_err_set(&err, STI_E_UNAVAILABLE, "the replica is offline");
    } else if (active) {
        (void)progress_check(part, &err);
    } else if (waits && location.other[0] == '\0') { /* a removal needs no space */
        (void)target_check(part, to, &err);
    }

    if (due && err.code == STI_OK && atomic_load(&moves->current) == NULL) {
        moves->progress_us = moves->releases = 0;
        broker_move_begin(part);
    }
    report(round, part, to, err.code != STI_OK ? &err : &failure);
}

static uint64_t moves_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_moves *moves = broker->moves;
    struct round round = {.waiting = 0};
    struct broker_topic **topics = NULL;
    struct sti_err err;
    char detail[320];

    int64_t count = broker_table_all(broker, &topics);
    for (int64_t i = 0; i < count; i++) {
        struct broker_partition *part;
        for (int32_t at = 0; (part = broker_partition_next(topics[i], &at)) != NULL;) {
            consider(&round, part);
            broker_partition_unref(part);
        }
        broker_topic_unref(topics[i]);
    }

    free((void *)topics);
    bool saved =
        broker_locations_save(broker, &err) == STI_OK; /* a move that waits for it reports errors */

    if (round.blocked > 0 || moves->reported) {
        moves->reported = round.blocked > 0;
        (void)snprintf(detail, sizeof detail, "%u replica%s cannot move: %s", round.blocked,
                       round.blocked == 1 ? "" : "s", round.first.msg);
        broker->host->health(broker->host->ctx, "move_blocked",
                             moves->reported ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
    }

    sti_metric_set(broker->metrics.moving_replicas, round.waiting);
    return round.waiting > 0 || !saved ? sti_now_us(broker->host) + RECHECK_US : BROKER_NEVER;
}

void broker_moves_init(struct broker *broker, const void *conf)
{
    (void)conf;
    broker->moves->key = broker_partitions_extend(broker, sizeof(struct broker_move_result));
    pthread_mutex_init(&broker->moves->mu, NULL);
    broker_periodic_task_init(&broker->moves->periodic_task, broker->host, moves_run, broker);
}

void broker_moves_fini(struct broker *broker)
{
    broker_periodic_task_fini(&broker->moves->periodic_task);
    pthread_mutex_destroy(&broker->moves->mu);
}

void broker_moves_start(struct broker *broker)
{
    broker_locations_prune(broker);
    atomic_store(&broker->moves->started, true);
    broker_moves_schedule(broker, 0);
}

void broker_moves_stop(struct broker *broker)
{
    struct sti_err err;
    broker_periodic_task_stop(&broker->moves->periodic_task);
    (void)broker_locations_save(broker, &err);
}

/* ---- the use of an instance ------------------------------------------------------------------ */

/* True if a topic with a replica on this node names the instance. */
static bool is_wanted(struct broker *broker, const char *name)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct catalog_cursor at = {0};
    bool wanted = false;

    while (!wanted) {
        const struct catalog_topic *topic = catalog_next(image, &at);
        if (topic == NULL) {
            break;
        }

        const char *storage = catalog_setting(topic, "storage", NULL);
        bool names = strcmp(storage != NULL ? storage : broker->defaults->storage, name) == 0;
        for (int32_t i = 0; names && !wanted && i < topic->partition_count; i++) {
            wanted = catalog_replica_index(&topic->partitions[i], broker->host->node->node_id) >= 0;
        }
    }

    catalog_unref(image);
    return wanted;
}

struct use {
    const char *name;
    bool found;
};

/* Look in the order in which a name passes through a move, so that it is not missed on its way. */
static void note_use(struct broker_partition *part, void *arg)
{
    struct use *use = arg;
    struct broker_moves *moves = part->broker->moves;
    const struct topic_config values = broker_partition_config(part);

    use->found |= strcmp(values.storage, use->name) == 0;

    pthread_mutex_lock(&moves->mu);
    use->found |= moves->target != NULL && strcmp(moves->target, use->name) == 0;
    pthread_mutex_unlock(&moves->mu);

    const char *current = broker_partition_snapshot(part).storage.name;
    use->found |= current != NULL && strcmp(current, use->name) == 0;
}

static int refuse_any(void *arg, const struct sti_partition_id *id)
{
    (void)arg;
    (void)id;
    return STI_E_IN_USE;
}

bool broker_storage_is_used(struct broker *broker, const char *name)
{
    struct use use = {.name = name, .found = is_wanted(broker, name)};
    struct sti_binding storage;

    broker_table_visit(broker, note_use, &use);
    if (use.found || broker_locations_use(broker, name)) {
        return true;
    }

    /* Only storage knows the logs that are not open yet, or are being deleted. */
    if (broker_storage_bind(broker, name, &storage, NULL) != STI_OK) {
        return false;
    }
    return sti_storage_of(&storage)->list(storage.self, refuse_any, NULL, NULL) != STI_OK;
}
