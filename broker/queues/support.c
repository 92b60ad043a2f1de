/* support.c -- the tasks and timers of a group's strand, and the memory that clients pay for. */
#include <string.h>

#include "broker/coordinator/charge.h"
#include "broker/queues/internal.h"
#include "streamit/siphash.h"

enum { ALLOCATION_COST = 32 }; /* bytes in the allocator and in a hash table */

void queue_post(struct queue_group *group, struct sti_task *task)
{
    const struct sti_host *host = group->broker->host;
    host->strand_post(host->ctx, &group->strand, task);
}

void queue_wake(struct queue_group *group, struct queue_task *task)
{
    if (!atomic_exchange(&task->posted, true)) {
        queue_post(group, &task->task);
    }
}

bool queue_timer_stop(struct queue_group *group, struct queue_timer *timer)
{
    const struct sti_host *host = group->broker->host;
    if (timer->due_us != 0 && host->timer_cancel(host->ctx, &timer->timer)) {
        timer->due_us = 0;
    }
    return timer->due_us == 0;
}

void queue_timer_set(struct queue_group *group, struct queue_timer *timer, uint64_t due_us)
{
    const struct sti_host *host = group->broker->host;

    if (due_us < (timer->due_us == 0 ? BROKER_NEVER : timer->due_us) &&
        queue_timer_stop(group, timer)) {
        timer->due_us = MAX(due_us, 1);
        timer->timer.strand = &group->strand;
        host->timer_arm(host->ctx, &timer->timer, timer->due_us);
    }
}

uint64_t queue_hash(const struct queue_group *group, const uint8_t topic_id[16], int32_t partition)
{
    struct sti_sip sip = sti_sip_begin(group->secret);
    sti_sip_word(&sip, (uint32_t)partition, 1);
    sti_sip_bytes(&sip, topic_id, 16, 16, 1);
    return sti_sip_end(&sip, 0xff, 3);
}

int queue_no_memory(struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "queue group: out of memory");
}

int queue_charge(struct pool_account *account, size_t bytes, struct sti_err *err)
{
    enum pool_verdict verdict = state_topic_charge(account, bytes);
    return verdict == POOL_OK ? STI_OK
                              : pool_refusal(account, verdict, STI_E_RESOURCE_EXHAUSTED, err);
}

void *queue_alloc(struct pool_account *account, size_t bytes, struct sti_err *err)
{
    if (queue_charge(account, bytes + ALLOCATION_COST, err) != STI_OK) {
        return NULL;
    }

    void *memory = calloc(1, bytes);
    if (memory == NULL) {
        pool_give(account, bytes + ALLOCATION_COST);
        (void)queue_no_memory(err);
    }
    return memory;
}

void queue_free(struct pool_account *account, void *memory, size_t bytes)
{
    pool_give(account, bytes + ALLOCATION_COST);
    free(memory);
}

/* Copy a name of a request to *at, and advance that. */
static const char *name_copy(char **at, const char *name)
{
    const char *copy = *at;
    *at = stpcpy(*at, name == NULL ? "" : name) + 1;
    return copy;
}

static size_t name_size(const char *name)
{
    return name == NULL ? 1 : strlen(name) + 1;
}

struct queue_client *queue_client_new(struct broker *broker, const struct sti_request *request,
                                      struct sti_err *err)
{
    char client_name[CLIENT_NAME_SIZE];

    client_name_of(request, client_name);
    struct pool_account *account = pool_open(&broker->groups->state, client_name);
    if (account == NULL) {
        (void)queue_no_memory(err);
        return NULL;
    }

    struct sti_request from = request == NULL ? (struct sti_request){0} : *request;
    size_t bytes = sizeof(struct queue_client) + name_size(from.principal) +
                   name_size(from.client_id) + name_size(from.peer);

    struct queue_client *client = queue_alloc(account, bytes, err);
    if (client == NULL) {
        pool_close(account);
        return NULL;
    }

    /* Copy the names, because the client pays for writes after its request has ended. */
    char *at = client->names;
    client->refs = 1;
    client->bytes = (uint32_t)bytes;
    client->account = account;
    client->request =
        (struct sti_request){.struct_size = sizeof from, .listener = "", .trace_id = ""};
    client->request.principal = name_copy(&at, from.principal);
    client->request.client_id = name_copy(&at, from.client_id);
    client->request.peer = name_copy(&at, from.peer);
    return client;
}

struct queue_client *queue_client_ref(struct queue_client *client)
{
    client->refs++;
    return client;
}

void queue_client_unref(struct queue_client *client)
{
    if (--client->refs == 0) {
        struct pool_account *account = client->account;
        queue_free(account, client, client->bytes);
        pool_close(account);
    }
}
