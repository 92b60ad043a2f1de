/* usage.c -- the table of this node's clients, and their rates.
 *
 * Transports add to the counters of a client without a lock. A periodic task samples the counters,
 * and a rate is the growth since the oldest sample.
 *
 * Memory. A client stays while a connection or a call refers to it, so the limits of the listeners
 * bound those. Afterwards it is idle, and stays for ten minutes. When there are too many idle
 * clients, the most recent and the busiest ones stay. The rest are added to the client ID
 * "(others)" of their user and address, which thus names the source of a flood of client IDs.
 */
#include <math.h>

#include "broker/clients/clients.h"
#include "lib/base/assert.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    SAMPLES = 3,
    SAMPLE_US = 10000000,
    RATE_US_MIN = 5000000, /* so the first request of a client does not look like a flood */
    IDLE_US_MAX = 600000000,
    RECENT_KEPT = BROKER_IDLE_CLIENTS_MAX / 4,
    BUSIEST_KEPT = BROKER_IDLE_CLIENTS_MAX / 4,
    REQUEST_BYTES = 4096, /* in the load of a client, a request counts as this many bytes */
    LOGIN_RATE_MIN = 10,  /* requests per second; see is_listed */
    NAME_LEN_MAX = STI_PRINCIPAL_MAX,
    TEXT_SIZE = 80
};

#define OTHERS "(others)"

/* The principal, client ID, address and listener of a client, each with its terminating zero. */
struct key {
    size_t len;
    char names[4 * (NAME_LEN_MAX + 1)];
};

struct sample {
    uint64_t at_us;
    uint64_t counters[STI_USAGE_COUNTERS];
};

struct refusal {
    uint64_t at_us;
    char text[TEXT_SIZE]; /* "": none */
};

/* The mutex of the table protects what can change, except `usage` and `refusal`. */
struct client {
    struct sti_usage usage;
    struct hash_node in_table;
    struct list_node in_idle;
    uint64_t idle_since_us;
    struct sample samples[SAMPLES]; /* the oldest first */
    char software[TEXT_SIZE];

    pthread_mutex_t refusal_mu; /* so a client that is always refused delays no other one */
    struct refusal refusal;

    const char *address, *listener; /* in `key`, like the names in `usage` */
    size_t key_len;
    char key[] __attribute__((counted_by(key_len)));
};

/* ---- the table ------------------------------------------------------------------------------ */

static void key_add(struct key *key, const char *name, size_t len_max)
{
    size_t len = strnlen(name, MIN(len_max, NAME_LEN_MAX));
    memcpy(key->names + key->len, name, len);
    key->names[key->len + len] = '\0';
    key->len += len + 1;
}

static const char *next_name(const char *name)
{
    return name + strlen(name) + 1;
}

static struct client *client_new(const struct key *key, uint64_t since_us)
{
    struct client *client = xcalloc(1, sizeof *client + key->len);

    client->key_len = key->len;
    memcpy(client->key, key->names, key->len);
    client->usage.principal = client->key;
    client->usage.client_id = next_name(client->usage.principal);
    client->address = next_name(client->usage.client_id);
    client->listener = next_name(client->address);

    for (int i = 0; i < SAMPLES; i++) {
        client->samples[i].at_us = since_us;
    }
    pthread_mutex_init(&client->refusal_mu, NULL);
    return client;
}

static void leave_idle(struct broker_clients *clients, struct client *client)
{
    if (list_is_linked(&client->in_idle)) {
        list_remove(&client->in_idle);
        clients->idle_count--;
    }
}

static void client_remove(struct broker_clients *clients, struct client *client)
{
    leave_idle(clients, client);
    hash_table_remove(&clients->table, &client->in_table);
}

static void client_free(struct client *client)
{
    pthread_mutex_destroy(&client->refusal_mu);
    free(client);
}

/* Take a reference to a client. If it is new, its rates begin at `since_us`. */
static struct client *client_ref(struct broker_clients *clients, const struct key *key,
                                 uint64_t since_us)
{
    STI_ASSERT_LOCKED(&clients->mu);

    uint64_t hash = siphash_slot(0, key->names, key->len);
    HASH_FOR_BUCKET (known, &clients->table, hash, struct client, in_table) {
        if (known->key_len == key->len && memcmp(known->key, key->names, key->len) == 0) {
            leave_idle(clients, known);
            (void)__atomic_fetch_add(&known->usage.refs, 1, __ATOMIC_RELAXED);
            return known;
        }
    }

    struct client *client = client_new(key, since_us);
    client->usage.refs = 1;
    if (!hash_table_add(&clients->table, &client->in_table, hash)) {
        xalloc_fail();
    }
    return client;
}

static void client_unref(struct broker_clients *clients, struct client *client, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&clients->mu);

    if (__atomic_sub_fetch(&client->usage.refs, 1, __ATOMIC_ACQ_REL) == 0) {
        client->idle_since_us = now_us;
        list_push_back(&clients->idle, &client->in_idle);
        clients->idle_count++;
    }
}

/* Replace the last refusal of a client, unless that is newer. */
static void refusal_keep(struct client *client, const struct refusal *refusal)
{
    pthread_mutex_lock(&client->refusal_mu);
    if (refusal->at_us >= client->refusal.at_us) {
        client->refusal = *refusal;
    }
    pthread_mutex_unlock(&client->refusal_mu);
}

/* ---- rates ---------------------------------------------------------------------------------- */

static uint64_t elapsed_us(uint64_t since_us, uint64_t now_us)
{
    return now_us - MIN(since_us, now_us); /* another thread may have read the clock later */
}

/* The growth of a counter since the oldest sample. */
static uint64_t growth(const struct client *client, int counter)
{
    return __atomic_load_n(&client->usage.counters[counter], __ATOMIC_RELAXED) -
           client->samples[0].counters[counter];
}

static uint64_t sample_all(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_clients *clients = broker->clients;
    uint64_t now_us = sti_now_us(broker->host);

    pthread_mutex_lock(&clients->mu);
    HASH_FOR_EACH (client, &clients->table, struct client, in_table) {
        if (list_is_linked(&client->in_idle) && now_us >= client->idle_since_us + IDLE_US_MAX) {
            client_remove(clients, client);
            client_free(client);
            continue;
        }

        struct sample *newest = &client->samples[SAMPLES - 1];
        memmove(client->samples, client->samples + 1, (SAMPLES - 1) * sizeof *newest);
        newest->at_us = now_us;
        for (int i = 0; i < STI_USAGE_COUNTERS; i++) {
            newest->counters[i] = __atomic_load_n(&client->usage.counters[i], __ATOMIC_RELAXED);
        }
    }

    bool is_empty = clients->table.count == 0;
    pthread_mutex_unlock(&clients->mu);
    return is_empty ? BROKER_NEVER : now_us + SAMPLE_US;
}

/* The figures of a client at one time, without its names. `message` points to the other fields. */
struct figures {
    Streamit__Internal__ClientUsage message;
    double rates[STI_USAGE_COUNTERS];
    struct refusal refusal;
};

static void figures_read(struct client *client, uint64_t now_us, struct figures *out)
{
    uint64_t window_us = elapsed_us(client->samples[0].at_us, now_us);
    for (int i = 0; i < STI_USAGE_COUNTERS; i++) {
        out->rates[i] = (double)growth(client, i) * 1e6 / (double)MAX(window_us, RATE_US_MIN);
    }

    pthread_mutex_lock(&client->refusal_mu);
    out->refusal = client->refusal;
    pthread_mutex_unlock(&client->refusal_mu);

    streamit__internal__client_usage__init(&out->message);
    out->message.rates = out->rates;
    out->message.n_rates = STI_USAGE_COUNTERS;
    out->message.connections = __atomic_load_n(&client->usage.connections, __ATOMIC_RELAXED);
    out->message.refusal = out->refusal.text;
    if (out->refusal.text[0] != '\0') {
        out->message.refusal_age_ms = elapsed_us(out->refusal.at_us, now_us) / 1000;
    }
}

double broker_client_score(const Streamit__Internal__ClientUsage *client, int32_t order)
{
    const double *rates = client->rates;

    switch (order) {
    case STI_CLIENTS_BY_REQUESTS:
        return rates[STI_USAGE_REQUESTS];
    case STI_CLIENTS_BY_BYTES_IN:
        return rates[STI_USAGE_BYTES_IN];
    case STI_CLIENTS_BY_BYTES_OUT:
        return rates[STI_USAGE_BYTES_OUT];
    case STI_CLIENTS_BY_PRODUCERS:
        return rates[STI_USAGE_PRODUCERS];
    case STI_CLIENTS_BY_CONNECTS:
        return rates[STI_USAGE_CONNECTS];
    case STI_CLIENTS_BY_CONNECTIONS:
        return client->connections;
    case STI_CLIENTS_BY_REFUSAL:
        return client->refusal[0] != '\0' ? -(double)client->refusal_age_ms : -HUGE_VAL;
    default:
        return rates[STI_USAGE_BYTES_IN] + rates[STI_USAGE_BYTES_OUT] +
               rates[STI_USAGE_REQUESTS] * REQUEST_BYTES;
    }
}

struct ranked {
    struct client *client;
    double score;
};

/* Equal scores are sorted by name, so that all nodes report the same clients. */
static int highest_first(const void *left, const void *right)
{
    const struct ranked *a = left, *b = right;
    if (a->score != b->score) {
        return a->score > b->score ? -1 : 1;
    }
    return memcmp(a->client->key, b->client->key, MIN(a->client->key_len, b->client->key_len));
}

/* ---- eviction ------------------------------------------------------------------------------- */

/* Add the recent work of an evicted client to OTHERS of its user and address. */
static void add_to_others(struct broker_clients *clients, const struct client *client,
                          uint64_t now_us)
{
    if (growth(client, STI_USAGE_REQUESTS) == 0 || strcmp(client->usage.client_id, OTHERS) == 0) {
        return;
    }

    struct key key = {.len = 0};
    key_add(&key, client->usage.principal, SIZE_MAX);
    key_add(&key, OTHERS, SIZE_MAX);
    key_add(&key, client->address, SIZE_MAX);
    key_add(&key, client->listener, SIZE_MAX);

    struct client *others = client_ref(clients, &key, client->samples[0].at_us);
    for (int i = 0; i < STI_USAGE_COUNTERS; i++) {
        sti_usage_add(&others->usage, (enum sti_usage_counter)i, growth(client, i));
    }
    memcpy(others->software, client->software, sizeof others->software);
    refusal_keep(others, &client->refusal);
    client_unref(clients, others, now_us);
}

/* Evict half of the idle clients, so that one sort serves many new ones. The recent ones stay,
 * because a client with short connections needs time to show that it is busy. */
static void evict(struct broker_clients *clients, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&clients->mu);

    size_t count = clients->idle_count - RECENT_KEPT;
    struct ranked *ranked = xcalloc(count, sizeof *ranked);
    struct list_node *node = list_first(&clients->idle);
    for (size_t i = 0; i < count; i++, node = list_next(&clients->idle, node)) {
        struct figures figures;
        ranked[i].client = STI_CONTAINER_OF(node, struct client, in_idle);
        figures_read(ranked[i].client, now_us, &figures);
        ranked[i].score = broker_client_score(&figures.message, STI_CLIENTS_BY_LOAD);
    }
    qsort(ranked, count, sizeof *ranked, highest_first);

    /* Remove all first, so that nothing is added to a sum that is evicted too. */
    for (size_t i = BUSIEST_KEPT; i < count; i++) {
        client_remove(clients, ranked[i].client);
    }
    for (size_t i = BUSIEST_KEPT; i < count; i++) {
        add_to_others(clients, ranked[i].client, now_us);
        client_free(ranked[i].client);
    }
    free(ranked);
}

/* ---- calls of the transports ---------------------------------------------------------------- */

struct sti_usage *broker_client_usage_open(void *self, const struct sti_request *request,
                                           const char *software)
{
    struct broker *broker = self;
    struct broker_clients *clients = broker->clients;
    uint64_t now_us = sti_now_us(broker->host);
    const char *port = strrchr(request->peer, ':');

    struct key key = {.len = 0};
    key_add(&key, request->principal, SIZE_MAX);
    key_add(&key, request->client_id, SIZE_MAX);
    key_add(&key, request->peer, port != NULL ? (size_t)(port - request->peer) : SIZE_MAX);
    key_add(&key, request->listener, SIZE_MAX);

    pthread_mutex_lock(&clients->mu);
    struct client *client = client_ref(clients, &key, now_us);
    if (software[0] != '\0') {
        (void)snprintf(client->software, sizeof client->software, "%s", software);
    }
    pthread_mutex_unlock(&clients->mu);

    broker_periodic_task_schedule(&clients->sampler, now_us + SAMPLE_US);
    return &client->usage;
}

void broker_client_usage_close(void *self, struct sti_usage *usage)
{
    /* Each gRPC call drops a reference. Only the last one needs the lock. */
    uint32_t refs = __atomic_load_n(&usage->refs, __ATOMIC_RELAXED);
    while (refs > 1) {
        if (__atomic_compare_exchange_n(&usage->refs, &refs, refs - 1, true, __ATOMIC_RELEASE,
                                        __ATOMIC_RELAXED)) {
            return;
        }
    }

    struct broker *broker = self;
    struct broker_clients *clients = broker->clients;
    uint64_t now_us = sti_now_us(broker->host);

    pthread_mutex_lock(&clients->mu);
    client_unref(clients, STI_CONTAINER_OF(usage, struct client, usage), now_us);

    /* An eviction may replace each client by a sum. This ends, because nothing replaces a sum. */
    while (clients->idle_count > BROKER_IDLE_CLIENTS_MAX) {
        evict(clients, now_us);
    }
    pthread_mutex_unlock(&clients->mu);
}

void broker_client_usage_refused(void *self, struct sti_usage *usage, const char *request,
                                 const char *error)
{
    struct broker *broker = self;
    struct refusal refusal = {.at_us = sti_now_us(broker->host)};

    (void)snprintf(refusal.text, sizeof refusal.text, "%s: %s", request, error);
    refusal_keep(STI_CONTAINER_OF(usage, struct client, usage), &refusal);
}

/* ---- the list of this node ------------------------------------------------------------------ */

/* Every client that logs in has no principal at first. That is only worth a line if the login
 * fails, does not end, or is repeated often. */
static bool is_listed(const struct client *client, const struct figures *figures)
{
    return client->usage.principal[0] != '\0' || figures->refusal.text[0] != '\0' ||
           figures->message.connections > 0 || figures->rates[STI_USAGE_REQUESTS] >= LOGIN_RATE_MIN;
}

/* Find the first `limit` clients without sorting all, because new connections wait for the lock.
 * @param ranked  has room for twice as many. @return their number */
static size_t select_first(struct broker_clients *clients, int32_t order, size_t limit,
                           uint64_t now_us, struct ranked *ranked)
{
    STI_ASSERT_LOCKED(&clients->mu);

    const struct ranked *last = NULL; /* of the first `limit`, once they have been sorted */
    size_t count = 0;

    HASH_FOR_EACH (client, &clients->table, struct client, in_table) {
        struct figures figures;
        figures_read(client, now_us, &figures);
        struct ranked next = {client, broker_client_score(&figures.message, order)};
        if (!is_listed(client, &figures) || (last != NULL && highest_first(last, &next) < 0)) {
            continue;
        }

        ranked[count++] = next;
        if (count == 2 * limit) {
            qsort(ranked, count, sizeof *ranked, highest_first);
            count = limit;
            last = &ranked[limit - 1];
        }
    }

    qsort(ranked, count, sizeof *ranked, highest_first);
    return MIN(count, limit);
}

static Streamit__Internal__ClientUsage *message_new(struct client *client, uint64_t now_us)
{
    struct figures figures;
    figures_read(client, now_us, &figures);

    Streamit__Internal__ClientUsage *m = xmalloc(sizeof *m);
    *m = figures.message;
    m->principal = xstrdup(client->usage.principal);
    m->client_id = xstrdup(client->usage.client_id);
    m->address = xstrdup(client->address);
    m->listener = xstrdup(client->listener);
    m->software = xstrdup(client->software);
    m->refusal = xstrdup(figures.refusal.text);
    m->rates = xmalloc(sizeof figures.rates);
    memcpy(m->rates, figures.rates, sizeof figures.rates);
    return m;
}

Streamit__Internal__ClientsResponse *broker_clients_describe(struct broker *broker, int32_t order,
                                                             uint32_t limit)
{
    STI_ASSERT(limit > 0);

    struct broker_clients *clients = broker->clients;
    uint64_t now_us = sti_now_us(broker->host);
    struct ranked *ranked = xcalloc(2 * (size_t)limit, sizeof *ranked);

    Streamit__Internal__ClientsResponse *m = xmalloc(sizeof *m);
    streamit__internal__clients_response__init(m);
    m->clients = xcalloc(limit, sizeof(void *));

    pthread_mutex_lock(&clients->mu);
    m->n_clients = select_first(clients, order, limit, now_us, ranked);
    for (size_t i = 0; i < m->n_clients; i++) {
        m->clients[i] = message_new(ranked[i].client, now_us);
    }
    pthread_mutex_unlock(&clients->mu);

    free(ranked);
    return m;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

void broker_clients_init(struct broker *broker, const void *conf)
{
    (void)conf;

    broker->clients->pending = xcheck(sti_work_new());
    pthread_mutex_init(&broker->clients->mu, NULL);
    broker_periodic_task_init(&broker->clients->sampler, broker->host, sample_all, broker);
}

void broker_clients_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->clients->sampler);
}

bool broker_clients_stopped(struct broker *broker, uint32_t deadline_ms)
{
    return sti_work_wait(broker->clients->pending, deadline_ms, NULL) == STI_OK;
}

void broker_clients_fini(struct broker *broker)
{
    struct broker_clients *clients = broker->clients;
    STI_DEBUG_ASSERT(clients->idle_count == clients->table.count);

    HASH_FOR_EACH (client, &clients->table, struct client, in_table) {
        client_free(client);
    }
    hash_table_fini(&clients->table);

    broker_periodic_task_fini(&clients->sampler);
    pthread_mutex_destroy(&clients->mu);
    sti_work_free(clients->pending);
}
