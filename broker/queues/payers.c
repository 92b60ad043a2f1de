/* payers.c -- whose quota pays for a dead letter.
 *
 * A dead letter is written with the rights of another principal, and can be far larger than its
 * compressed record. So it also counts for the client that held the last lock. The clients of a queue
 * are served round-robin, and one that is over its quota does not hold back the others.
 *
 * Payers are not stored. After a load, the client that pays for the state takes their place.
 */
#include "broker/queues/internal.h"

static struct que_client *client_of(const struct que_queue *queue, uint32_t holder)
{
    LIST_FOR_EACH (session, &queue->group->sessions, struct sti_queue_session, node) {
        if (session->holder == holder) {
            return session->client;
        }
    }
    return queue->activity->payer;
}

/* Find or add the payer for a session. The sessions of a client share one, and so share batches.
 * @return NULL if memory has run out */
static struct que_payer *payer_of(struct que_queue *queue, uint32_t holder)
{
    struct que_client *client = client_of(queue, holder);
    LIST_FOR_EACH (payer, &queue->activity->letter_payers, struct que_payer, node) {
        if (payer->client->account == client->account || payer->id == holder) {
            return payer;
        }
    }

    struct que_payer *added = malloc(sizeof *added);
    if (added == NULL) {
        return NULL;
    }
    *added = (struct que_payer){.client = que_client_ref(client), .id = holder};
    pool_force(client->account, sizeof *added);
    list_push_back(&queue->activity->letter_payers, &added->node);
    return added;
}

/* @return false if memory has run out */
static bool assign(struct que_queue *queue)
{
    struct que_records *records = &queue->activity->records;
    struct que_payer *payer = NULL;
    uint32_t holder = 0;

    for (uint32_t i = 0; i < records->count; i++) {
        struct que_record *record = &records->entries[i];
        if (record->fate == GRP_QUEUE_DELIVER || record->has_payer) {
            continue;
        }

        if (payer == NULL || record->holder != holder) {
            holder = record->holder;
            payer = payer_of(queue, holder);
        }
        if (payer == NULL) {
            return false;
        }

        record->holder = payer->id;
        record->has_payer = true;
        payer->records++;
    }
    return true;
}

void que_payers_assign(struct que_queue *queue)
{
    if (queue->activity != NULL && queue->phase == QUE_READY) {
        (void)assign(queue); /* que_payers_next tries again */
    }
}

struct que_payer *que_payers_next(struct que_queue *queue, uint32_t max, struct buffer *ranges,
                                  struct sti_err *err)
{
    const struct que_group *group = queue->group;
    struct que_activity *activity = queue->activity;
    struct quota *quota = &group->broker->limits->quota;
    bool is_limited =
        group->dead_letter_topic[0] != '\0' && quota_active(quota, QUOTA_PRODUCE_BYTES);

    (void)que_no_memory(err);
    if (!assign(queue)) {
        return NULL;
    }

    LIST_FOR_EACH (payer, &activity->letter_payers, struct que_payer, node) {
        const struct sti_request *request = &payer->client->request;
        struct quota_refusal refusal;
        if (is_limited &&
            !quota_take(quota, request, QUOTA_PRODUCE_BYTES, 0, group->now_us, &refusal)) {
            (void)brk_quota_refused(request, &refusal, err);
            continue;
        }

        que_records_list_dead(&activity->records, payer->id, max, ranges);
        if (ranges->len > 0 && !ranges->failed) {
            list_remove(&payer->node);
            list_push_back(&activity->letter_payers, &payer->node);
            return payer;
        }
    }
    return NULL;
}

void que_payer_release(struct que_payer *payer, uint32_t records)
{
    STI_ASSERT(records <= payer->records);
    payer->records -= records;
    if (payer->records > 0) {
        return;
    }

    list_remove(&payer->node);
    pool_give(payer->client->account, sizeof *payer);
    que_client_unref(payer->client);
    free(payer);
}
