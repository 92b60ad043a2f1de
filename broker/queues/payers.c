/* payers.c -- whose quota pays for a dead letter.
 *
 * A dead letter is written with the rights of another principal, and can be far larger than its
 * compressed record. So it also counts for the client that held the last lock. The clients of a
 * queue are served round-robin, and one that is over its quota does not hold back the others.
 *
 * Payers are not stored. After a load, the client that pays for the state takes their place.
 */
#include "broker/queues/internal.h"
#include "lib/base/xalloc.h"

static struct queue_client *client_of(const struct queue_partition *queue, uint32_t holder)
{
    LIST_FOR_EACH (session, &queue->group->sessions, struct sti_queue_session, node) {
        if (session->holder == holder) {
            return session->client;
        }
    }
    return queue->active_state->payer;
}

/* Find or add the payer for a session. The sessions of a client share one, and so share batches. */
static struct queue_payer *payer_of(struct queue_partition *queue, uint32_t holder)
{
    struct queue_client *client = client_of(queue, holder);
    LIST_FOR_EACH (payer, &queue->active_state->letter_payers, struct queue_payer, node) {
        if (payer->client->account == client->account || payer->id == holder) {
            return payer;
        }
    }

    struct queue_payer *added = xmalloc(sizeof *added);
    *added = (struct queue_payer){.client = queue_client_ref(client), .id = holder};
    pool_force(client->account, sizeof *added);
    list_push_back(&queue->active_state->letter_payers, &added->node);
    return added;
}

static void assign(struct queue_partition *queue)
{
    struct queue_records *records = &queue->active_state->records;
    struct queue_payer *payer = NULL;
    uint32_t holder = 0;

    for (uint32_t i = records->live_from; i < records->count; i++) {
        struct queue_record *record = &records->entries[i];
        if (record->fate == GROUP_QUEUE_DELIVER || record->fate == GROUP_QUEUE_FAILED ||
            record->has_payer) {
            continue;
        }

        if (payer == NULL || record->holder != holder) {
            holder = record->holder;
            payer = payer_of(queue, holder);
        }

        record->holder = payer->id;
        record->has_payer = true;
        payer->records++;
    }
}

void queue_payers_assign(struct queue_partition *queue)
{
    if (queue->active_state != NULL && queue->phase == QUEUE_READY) {
        assign(queue);
    }
}

struct queue_payer *queue_payers_next(struct queue_partition *queue, uint32_t max,
                                      struct buffer *ranges, struct sti_err *err)
{
    const struct queue_group *group = queue->group;
    struct queue_active_state *active_state = queue->active_state;
    struct quota *quota = &group->broker->limits->quota;
    bool is_limited =
        group->dead_letter_topic[0] != '\0' && quota_active(quota, QUOTA_PRODUCE_BYTES);

    assign(queue);

    /* Unless a quota refuses, the only way to find no payer is that `ranges` cannot grow. */
    (void)queue_no_memory(err);
    LIST_FOR_EACH (payer, &active_state->letter_payers, struct queue_payer, node) {
        const struct sti_request *request = &payer->client->request;
        struct quota_refusal refusal;
        if (is_limited &&
            !quota_take(quota, request, QUOTA_PRODUCE_BYTES, 0, group->now_us, &refusal)) {
            (void)broker_quota_refused(request, &refusal, err);
            continue;
        }

        queue_records_list_dead(&active_state->records, payer->id, max, ranges);
        if (ranges->len > 0 && !ranges->failed) {
            list_remove(&payer->node);
            list_push_back(&active_state->letter_payers, &payer->node);
            return payer;
        }
    }
    return NULL;
}

void queue_payer_release(struct queue_payer *payer, uint32_t records)
{
    STI_ASSERT(records <= payer->records);
    payer->records -= records;
    if (payer->records > 0) {
        return;
    }

    list_remove(&payer->node);
    pool_give(payer->client->account, sizeof *payer);
    queue_client_unref(payer->client);
    free(payer);
}
