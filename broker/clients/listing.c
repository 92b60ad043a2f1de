/* listing.c -- lists the busiest clients of the cluster.
 *
 * The node that gets the call asks all others for their first clients, and adds up those with the
 * same names. A node that does not respond in time is named as missing: an operator needs this list
 * most when the cluster is in trouble.
 *
 * Each node reports more clients than the caller wants. The sum of a client is still too low if it
 * is not among those on some node.
 */
#include <math.h>

#include "broker/clients/clients.h"
#include "broker/cluster/cluster.h"
#include "broker/limits/limits.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    TIMEOUT_MS = 2000,
    EXTRA_CLIENTS = 500,  /* that each node reports */
    REPORTED_MAX = 20000, /* clients of all nodes; with LISTINGS_MAX, this bounds the memory */
    LISTINGS_MAX = 8,
    LISTINGS_PER_CLIENT_MAX = 4,
    RETRY_AFTER_MS = 200
};

/* ---- on a node that is asked ---------------------------------------------------------------- */

struct response {
    struct sti_task task;
    struct broker *broker;
    struct sti_peer_incoming *incoming;
};

static void respond_run(struct sti_task *task)
{
    struct response *response = STI_CONTAINER_OF(task, struct response, task);
    struct broker *broker = response->broker;
    struct sti_peer_incoming *incoming = response->incoming;

    Streamit__Internal__ClientsRequest *request =
        broker_peer_unpack(&streamit__internal__clients_request__descriptor, incoming->request,
                           incoming->request_count);
    if (request == NULL || request->limit == 0 || request->limit > REPORTED_MAX) {
        sti_peer_of(&broker->cluster->peer)
            ->respond(incoming, STI_E_INVALID_ARGUMENT, NULL, NULL, 0);
    } else {
        Streamit__Internal__ClientsResponse *m =
            broker_clients_describe(broker, request->order, request->limit);
        broker_peer_respond(broker, incoming, &m->base);
        streamit__internal__clients_response__free_unpacked(m, NULL);
    }

    streamit__internal__clients_request__free_unpacked(request, NULL);
    free(response);
    sti_work_end(broker->clients->pending);
}

void broker_clients_serve(struct broker *broker, struct sti_peer_incoming *incoming)
{
    struct response *response = xmalloc(sizeof *response);

    /* The peer's thread also replicates, so it must not read the whole table. */
    *response = (struct response){.task.run = respond_run, .broker = broker, .incoming = incoming};
    sti_work_begin(broker->clients->pending);
    broker->host->post(broker->host->ctx, &response->task);
}

/* ---- the sum of the nodes ------------------------------------------------------------------- */

/* The call to one node, and then its response. */
struct report {
    struct sti_peer_call call;
    int32_t node_id;
    int status;
    Streamit__Internal__ClientsResponse *response; /* NULL if the node is missing */
};

struct listing {
    struct broker *broker;
    struct sti_list_clients *call;
    struct list_node node; /* in clients->listings */
    struct fair_task finish;
    atomic_uint waits; /* for the other nodes, and for the thread that calls them */
    uint32_t limit_per_node;
    uint32_t report_count;
    struct report reports[]; /* the first is that of this node */
};

struct sum {
    Streamit__Internal__ClientUsage client; /* a shallow copy of its first report */
    double score;
    struct sti_client_info info;
};

static int by_names(const void *left, const void *right)
{
    const Streamit__Internal__ClientUsage *a = &((const struct sum *)left)->client;
    const Streamit__Internal__ClientUsage *b = &((const struct sum *)right)->client;

    int order = strcmp(a->principal, b->principal);
    if (order == 0) {
        order = strcmp(a->client_id, b->client_id);
    }
    if (order == 0) {
        order = strcmp(a->address, b->address);
    }
    return order != 0 ? order : strcmp(a->listener, b->listener);
}

static int by_score(const void *left, const void *right)
{
    const struct sum *a = left, *b = right;
    if (a->score != b->score) {
        return a->score > b->score ? -1 : 1;
    }
    return by_names(a, b);
}

static void client_add(Streamit__Internal__ClientUsage *sum,
                       const Streamit__Internal__ClientUsage *other)
{
    sum->connections += other->connections;
    for (int i = 0; i < STI_USAGE_COUNTERS; i++) {
        sum->rates[i] += other->rates[i];
    }

    if (sum->software[0] == '\0') {
        sum->software = other->software;
    }
    if (broker_client_score(other, STI_CLIENTS_BY_REFUSAL) >
        broker_client_score(sum, STI_CLIENTS_BY_REFUSAL)) {
        sum->refusal = other->refusal;
        sum->refusal_age_ms = other->refusal_age_ms;
    }
}

/* Add up the reports of each client, and sort the clients. @return their number */
static size_t merge(struct sum *sums, size_t reported, int32_t order)
{
    size_t count = 0;

    qsort(sums, reported, sizeof *sums, by_names);
    for (size_t i = 0; i < reported; i++) {
        if (count > 0 && by_names(&sums[count - 1], &sums[i]) == 0) {
            client_add(&sums[count - 1].client, &sums[i].client);
        } else {
            sums[count++] = sums[i];
        }
    }

    for (size_t i = 0; i < count; i++) {
        sums[i].score = broker_client_score(&sums[i].client, order);
    }
    qsort(sums, count, sizeof *sums, by_score);
    return count;
}

static const struct sti_client_info *info_of(struct sum *sum)
{
    sum->info = (struct sti_client_info){.struct_size = sizeof sum->info,
                                         .connections = sum->client.connections,
                                         .principal = sum->client.principal,
                                         .client_id = sum->client.client_id,
                                         .address = sum->client.address,
                                         .listener = sum->client.listener,
                                         .software = sum->client.software,
                                         .refusal = sum->client.refusal,
                                         .refusal_age_ms = sum->client.refusal_age_ms};
    memcpy(sum->info.rates, sum->client.rates, sizeof sum->info.rates);
    return &sum->info;
}

/* Make the results from the reports, and run `done`. */
static void complete(const struct listing *listing)
{
    struct sti_list_clients *call = listing->call;
    struct sti_missing_node *missing = xcalloc(listing->report_count, sizeof *missing);
    struct sum *sums = xcalloc(listing->report_count, listing->limit_per_node * sizeof *sums);
    size_t reported = 0;
    bool node_has_more = false;

    call->missing = missing;
    call->missing_count = 0;
    for (uint32_t i = 0; i < listing->report_count; i++) {
        const struct report *report = &listing->reports[i];
        if (report->response == NULL) {
            missing[call->missing_count++] =
                (struct sti_missing_node){report->node_id, report->status};
            continue;
        }

        node_has_more |= report->response->n_clients == listing->limit_per_node;
        for (size_t k = 0; k < report->response->n_clients; k++) {
            sums[reported++].client = *report->response->clients[k];
        }
    }

    size_t count = merge(sums, reported, call->order);
    call->has_more = node_has_more || count > call->limit;
    call->client_count = (uint32_t)MIN(count, call->limit);

    const struct sti_client_info **infos = xcalloc(call->client_count, sizeof(void *));
    for (uint32_t i = 0; i < call->client_count; i++) {
        infos[i] = info_of(&sums[i]);
    }
    call->clients = infos;
    call->done(call);

    free(infos);
    free(sums);
    free(missing);
}

/* ---- the calls to the nodes ----------------------------------------------------------------- */

/* All other nodes have responded or failed. @thread executor */
static void finish_run(struct sti_task *task)
{
    struct listing *listing = STI_CONTAINER_OF(task, struct listing, finish.task);
    struct broker *broker = listing->broker;

    listing->reports[0].response =
        broker_clients_describe(broker, listing->call->order, listing->limit_per_node);
    complete(listing);

    pthread_mutex_lock(&broker->clients->mu);
    list_remove(&listing->node);
    pthread_mutex_unlock(&broker->clients->mu);

    for (uint32_t i = 0; i < listing->report_count; i++) {
        streamit__internal__clients_response__free_unpacked(listing->reports[i].response, NULL);
    }
    fair_queue_leave(&broker->fair_queues.cpu, listing->finish.client_key);
    free(listing);
    sti_work_end(broker->clients->pending);
}

static void wait_end(struct listing *listing)
{
    if (atomic_fetch_sub(&listing->waits, 1) == 1) {
        fair_queue_enter(&listing->broker->fair_queues.cpu, &listing->finish);
    }
}

static bool is_valid(const Streamit__Internal__ClientsResponse *m, uint32_t limit)
{
    if (m == NULL || m->n_clients > limit) {
        return false;
    }

    for (size_t i = 0; i < m->n_clients; i++) {
        const Streamit__Internal__ClientUsage *client = m->clients[i];
        for (size_t k = 0; k < STI_USAGE_COUNTERS; k++) {
            if (k >= client->n_rates || !isfinite(client->rates[k]) || client->rates[k] < 0) {
                return false;
            }
        }
    }
    return true;
}

static void on_report(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct report *report = STI_CONTAINER_OF(call, struct report, call);
    struct listing *listing = call->user;
    (void)err;

    report->status = status;
    if (status == STI_OK) {
        report->response = broker_peer_unpack(&streamit__internal__clients_response__descriptor,
                                              call->response, call->response_count);
        if (!is_valid(report->response, listing->limit_per_node)) {
            streamit__internal__clients_response__free_unpacked(report->response, NULL);
            report->response = NULL;
            report->status = STI_E_INTERNAL;
        }
    }
    wait_end(listing);
}

static void ask_nodes(struct listing *listing)
{
    Streamit__Internal__ClientsRequest request = STREAMIT__INTERNAL__CLIENTS_REQUEST__INIT;
    request.order = listing->call->order;
    request.limit = listing->limit_per_node;

    for (uint32_t i = 1; i < listing->report_count; i++) {
        struct report *report = &listing->reports[i];
        report->call = (struct sti_peer_call){
            .method = "clients", .timeout_ms = TIMEOUT_MS, .done = on_report, .user = listing};

        int rc = broker_query_send(listing->broker, report->node_id, &report->call, &request.base);
        if (rc != STI_OK) {
            on_report(&report->call, rc, NULL);
        }
    }
    wait_end(listing);
}

/* A fenced node is asked too, because its clients may have overloaded it. */
static struct listing *listing_new(struct broker *broker, struct sti_list_clients *call)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    uint32_t node_count = broker->clustered && image->nodes != NULL ? image->nodes->count : 0;

    struct listing *listing =
        xcalloc(1, sizeof *listing + (node_count + 1) * sizeof *listing->reports);
    listing->report_count = 1;
    for (uint32_t i = 0; i < node_count; i++) {
        int32_t node_id = image->nodes->nodes[i]->id;
        if (node_id != broker->host->node->node_id) {
            listing->reports[listing->report_count++].node_id = node_id;
        }
    }
    catalog_unref(image);

    listing->broker = broker;
    listing->call = call;
    listing->finish.task.run = finish_run;
    listing->finish.client_key = client_key_of(call->request);
    listing->limit_per_node =
        MIN(call->limit + EXTRA_CLIENTS, howmany(REPORTED_MAX, listing->report_count));
    atomic_init(&listing->waits, listing->report_count);
    return listing;
}

/* Add a listing to those in progress. @return false if there are too many */
static bool listing_admit(struct broker_clients *clients, struct listing *listing)
{
    uint32_t count = 0, own_count = 0;

    pthread_mutex_lock(&clients->mu);
    LIST_FOR_EACH (other, &clients->listings, struct listing, node) {
        count++;
        own_count += other->finish.client_key == listing->finish.client_key;
    }

    bool fits = count < LISTINGS_MAX && own_count < LISTINGS_PER_CLIENT_MAX;
    if (fits) {
        list_push_back(&clients->listings, &listing->node);
    }
    pthread_mutex_unlock(&clients->mu);
    return fits;
}

int broker_list_clients(void *self, struct sti_list_clients *call, struct sti_err *err)
{
    struct broker *broker = self;
    uint32_t retry_after_ms;

    int rc =
        broker_request_enter(broker, call->request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = broker_authorize(broker, call->request, STI_OP_DESCRIBE, "", err);
    if (rc != STI_OK) {
        return rc;
    }

    if (call->order < STI_CLIENTS_BY_LOAD || call->order > STI_CLIENTS_BY_REFUSAL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the order %d is unknown", call->order);
    }
    if (call->limit == 0 || call->limit > STI_CLIENTS_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the limit must be from 1 to %u",
                           STI_CLIENTS_MAX);
    }

    struct listing *listing = listing_new(broker, call);
    if (!listing_admit(broker->clients, listing)) {
        free(listing);
        broker_retry_after(call->request, RETRY_AFTER_MS);
        return sti_err_set(err, STI_E_THROTTLED,
                           "too many lists of clients are in progress: retry");
    }

    sti_work_begin(broker->clients->pending);
    ask_nodes(listing);
    return STI_OK;
}
