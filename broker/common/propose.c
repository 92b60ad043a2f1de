/* propose.c -- passes commands to the metadata plugin, and collects entries into commands. */
#include "broker/common/propose.h"

#include <stdlib.h>

static void proposal_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_proposal *op = STI_CONTAINER_OF(proposal, struct broker_proposal, proposal);
    struct sti_err own;

    sti_err_set(&own, status, "%.200s",
                err == NULL || err->msg[0] == '\0' ? sti_status_text(status) : err->msg);
    free((void *)(uintptr_t)proposal->command);
    op->done(op, status, &own);
}

void broker_propose(struct broker *broker, struct broker_proposal *op, uint32_t flags,
                    uint8_t *command, size_t len)
{
    struct sti_err err;

    op->broker = broker;
    op->proposal = (struct sti_proposal){.struct_size = sizeof op->proposal,
                                         .flags = flags,
                                         .command = command,
                                         .len = len,
                                         .done = proposal_done};
    sti_err_clear(&err);

    int rc = command == NULL ? sti_err_set(&err, STI_E_NO_MEMORY, "out of memory")
                             : sti_metadata_of(&broker->metadata)
                                   ->propose(broker->metadata.self, &op->proposal, &err);
    if (rc != STI_OK) {
        proposal_done(&op->proposal, rc, &err);
    }
}

/* Propose the waiting entries that fit. A proposal can end at once, so `sending` avoids recursion.
 * @locks queue->mu held; it is released for each command */
static void queue_send(struct broker_proposal_queue *queue, bool is_tick)
{
    const struct broker_proposal_kind *kind = queue->kind;
    STI_ASSERT_LOCKED(&queue->mu);

    while (!queue->sending && !list_is_empty(&queue->idle) && !list_is_empty(&queue->waiting)) {
        if (kind->interval_us > 0) {
            uint64_t now_us = sti_now_us(queue->broker->host);
            if (!is_tick || now_us < queue->next_us) {
                broker_periodic_task_schedule(&queue->periodic_task, queue->next_us);
                return;
            }
            queue->next_us = now_us + kind->interval_us;
        }

        struct broker_command *command =
            STI_CONTAINER_OF(list_pop_front(&queue->idle), struct broker_command, node);
        uint32_t count = 0;
        size_t len = 0;

        for (; count < kind->entries_max && !list_is_empty(&queue->waiting); count++) {
            list_push_back(&command->entries, list_pop_front(&queue->waiting));
        }

        queue->sending = true;
        pthread_mutex_unlock(&queue->mu);

        uint8_t *data = kind->encode(&command->entries, count, &len);
        bool dropped = list_is_empty(&command->entries);
        if (!dropped) {
            broker_propose(queue->broker, &command->proposal, kind->flags, data, len);
        }

        pthread_mutex_lock(&queue->mu);
        queue->sending = false;

        if (dropped) {
            list_push_back(&queue->idle, &command->node);
        }
    }
}

static void command_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_command *command = STI_CONTAINER_OF(proposal, struct broker_command, proposal);
    struct broker_proposal_queue *queue = command->queue;

    queue->kind->done(queue->broker, &command->entries, status, err);
    STI_ASSERT(list_is_empty(&command->entries));

    pthread_mutex_lock(&queue->mu);
    list_push_back(&queue->idle, &command->node);
    queue_send(queue, false);
    pthread_mutex_unlock(&queue->mu);
}

static uint64_t queue_tick(void *ctx)
{
    struct broker_proposal_queue *queue = ctx;
    pthread_mutex_lock(&queue->mu);
    queue_send(queue, true);
    pthread_mutex_unlock(&queue->mu);
    return BROKER_NEVER;
}

void broker_proposals_init(struct broker_proposal_queue *queue, struct broker *broker,
                           const struct broker_proposal_kind *kind)
{
    STI_ASSERT(kind->in_flight_max <= BROKER_COMMANDS_MAX);

    queue->broker = broker;
    queue->kind = kind;
    pthread_mutex_init(&queue->mu, NULL);
    broker_periodic_task_init(&queue->periodic_task, broker->host, queue_tick, queue);

    for (uint32_t i = 0; i < kind->in_flight_max; i++) {
        queue->commands[i] = (struct broker_command){.proposal.done = command_done, .queue = queue};
        list_push_back(&queue->idle, &queue->commands[i].node);
    }
}

void broker_proposals_fini(struct broker_proposal_queue *queue)
{
    broker_periodic_task_fini(&queue->periodic_task);
    pthread_mutex_destroy(&queue->mu);
}

bool broker_proposals_add(struct broker_proposal_queue *queue, struct list_node *entry, bool urgent)
{
    pthread_mutex_lock(&queue->mu);
    bool accepted = !queue->stopped;
    if (accepted) {
        (urgent ? list_push_front : list_push_back)(&queue->waiting, entry);
        queue_send(queue, false);
    }
    pthread_mutex_unlock(&queue->mu);
    return accepted;
}

void broker_proposals_stop(struct broker_proposal_queue *queue, struct list *unsent)
{
    broker_periodic_task_stop(&queue->periodic_task);
    pthread_mutex_lock(&queue->mu);
    queue->stopped = true;
    list_move_all(unsent, &queue->waiting);
    pthread_mutex_unlock(&queue->mu);
}
