/* write_queue.c -- lets clients take turns by bytes in the batches of a coordinator.
 *
 * Each batch is the next range of a virtual position, and gives each client the bytes of that
 * range. An entry cannot be divided, so a client can get beyond the range. It then misses the
 * batches of other clients until they have caught up. The writer never rests for that: a range
 * begins no earlier than the position of the client that is furthest behind.
 *
 * A new coordinator must replay all that is not compacted. So while the log is too long, each
 * client may add only a part of the limit, and then gets THROTTLED until compaction advances.
 */
#include "broker/coordinator/state_topic.h"

#include <string.h>

#include "broker/compaction/compaction.h"
#include "lib/limits/client_key.h"
#include "streamit/minmax.h"

enum {
    SHARED_BYTES = 128 << 10, /* a turn, while several clients write */
    SHARED_US = 1000000,      /* that lasts this long after the writing client has changed */
    WATCH_US = 500000,        /* the length of the log is checked this often */
    WATCH_BYTES = 4 << 20,    /* and after this many bytes */
    EXCESS_PART = 4,          /* a client may add this part of the limit to a long log */
    EXCESS_US = 60000000 /* and again after this time, so that a failing compaction stops nobody */
};

static struct broker_backlog_subqueue *first_subqueue(const struct broker_backlog *backlog)
{
    return LIST_OBJECT(list_first(&backlog->due), struct broker_backlog_subqueue, node);
}

/* End the turn of a subqueue in this batch. */
static void subqueue_rest(struct broker_backlog *backlog, struct broker_backlog_subqueue *subqueue)
{
    list_remove(&subqueue->node);
    if (!list_is_empty(&subqueue->entries)) {
        list_push_back(&backlog->resting, &subqueue->node);
    }
}

static struct broker_backlog_subqueue *subqueue_of(struct broker_backlog *backlog,
                                                   const char *client)
{
    uint64_t key = client_key(client, strlen(client));
    return &backlog->subqueues[client_key_slot(backlog->client_keys, STATE_TOPIC_SUBQUEUES, key)];
}

int broker_backlog_admit(struct broker_backlog *backlog, const struct sti_request *request,
                         uint32_t *retry_after_ms, struct sti_err *err)
{
    if (!backlog->is_long || request == &broker_internal_request) {
        return STI_OK;
    }

    struct broker *broker = backlog->broker;
    char client[CLIENT_NAME_SIZE];
    client_name_of(request, client);
    struct broker_backlog_subqueue *subqueue = subqueue_of(backlog, client);

    uint64_t max = (uint64_t)broker->partitions->conf->coordinator_log_bytes_max;
    if (subqueue->excess <= max / EXCESS_PART || sti_now_us(broker->host) >= backlog->excess_us) {
        return STI_OK;
    }

    sti_metric_add(broker->metrics.coordinator_writes_delayed, 1);
    sti_limit_reached(broker->host, "broker.coordinator_log_bytes_max", client);

    if (!subqueue->warned) {
        subqueue->warned = true;
        sti_log(broker->host, STI_LOG_WARN, "coordinator_writes_delayed",
                "over broker.coordinator_log_bytes_max are not compacted, so this client is "
                "throttled: if this repeats, raise that option or broker.compaction_parallel",
                STI_F_STR("topic", backlog->topic), STI_F_INT("partition", backlog->partition),
                STI_F_STR("principal", client));
    }

    *retry_after_ms = WATCH_US / 1000;
    return sti_err_set(err, STI_E_THROTTLED,
                       "%s-%d exceeds broker.coordinator_log_bytes_max, so the writes of %.80s "
                       "wait for its compaction",
                       backlog->topic, backlog->partition, client);
}

void broker_backlog_add(struct broker_backlog *backlog, const char *client, struct list_node *entry)
{
    struct broker_backlog_subqueue *subqueue = subqueue_of(backlog, client);
    list_push_back(&subqueue->entries, entry);
    if (!list_is_linked(&subqueue->node)) {
        list_push_back(&backlog->due, &subqueue->node);
    }
}

void broker_backlog_watch(struct broker_backlog *backlog, struct broker_partition *part)
{
    uint64_t max = (uint64_t)backlog->broker->partitions->conf->coordinator_log_bytes_max;
    uint64_t now = sti_now_us(backlog->broker->host);
    if (max == 0 || (now < backlog->watch_us && backlog->unwatched < WATCH_BYTES)) {
        return;
    }

    backlog->watch_us = now + WATCH_US;
    backlog->unwatched = 0;
    int64_t compacted = broker_partition_snapshot(part).compacted.end;
    bool wanted = broker_log_far_end(part, max / 2) > compacted;
    broker_compaction_set_wanted(part, wanted);
    backlog->partition = part->index;

    bool was_long = backlog->is_long;
    backlog->is_long = wanted && atomic_load(&broker_live_config(part)->compacts) &&
                       broker_log_far_end(part, max) > compacted;
    if (backlog->is_long &&
        (!was_long || compacted != backlog->compacted || now >= backlog->excess_us)) {
        backlog->compacted = compacted;
        backlog->excess_us = now + EXCESS_US;
        for (size_t i = 0; i < STATE_TOPIC_SUBQUEUES; i++) {
            backlog->subqueues[i].excess = 0;
            backlog->subqueues[i].warned = false;
        }
    }
}

bool broker_backlog_begin(struct broker_backlog *backlog)
{
    uint64_t now = sti_now_us(backlog->broker->host), lowest = UINT64_MAX;

    list_move_all(&backlog->due, &backlog->resting);
    LIST_FOR_EACH_SAFE (subqueue, &backlog->due, struct broker_backlog_subqueue, node) {
        if (list_is_empty(&subqueue->entries)) {
            subqueue_rest(backlog, subqueue);
        } else {
            lowest = MIN(lowest, subqueue->pos);
        }
    }

    if (list_is_empty(&backlog->due)) {
        return false;
    }

    backlog->start = MAX(backlog->end, lowest);
    backlog->end =
        backlog->start + (now < backlog->shared_us ? SHARED_BYTES : STATE_TOPIC_BATCH_BYTES);
    return true;
}

struct list_node *broker_backlog_next(struct broker_backlog *backlog)
{
    for (struct broker_backlog_subqueue *subqueue; (subqueue = first_subqueue(backlog)) != NULL;) {
        if (subqueue->pos < backlog->end && !list_is_empty(&subqueue->entries)) {
            return list_pop_front(&subqueue->entries);
        }
        subqueue_rest(backlog, subqueue);
    }
    return NULL;
}

void broker_backlog_charge(struct broker_backlog *backlog, size_t bytes)
{
    struct broker *broker = backlog->broker;
    struct broker_backlog_subqueue *subqueue = first_subqueue(backlog);
    uint64_t now = sti_now_us(broker->host);

    if (backlog->last != NULL && backlog->last != subqueue) {
        backlog->shared_us = now + SHARED_US;
    }

    backlog->last = subqueue;
    backlog->unwatched += bytes;
    subqueue->pos = MAX(subqueue->pos, backlog->start) + bytes;
    subqueue->excess += bytes;
}
