/* resource_pool.h -- counts how much of one resource each client holds, against the limit per
 * client and a total.
 *
 * A client is a principal, or an address if the client is not authenticated. Whatever a client can
 * make grow is charged to its client's account before it is spent, and given back when it is freed.
 *
 * A charge is refused if the client would exceed its limit, or all clients the total. The last
 * eighth of the total is a reserve for clients that hold little, so that a few clients who have
 * used their whole limits do not stop the others. Forced charges can fill it too, unless it is a
 * firm reserve.
 *
 * Threads. Any thread may call any function, except pool_init and pool_fini. Opening, closing
 * and pool_usage take the pool's lock, and under it only that of its companion.
 * Charges use only atomic operations, unless they are refused.
 */
#ifndef STREAMIT_LIB_LIMITS_RESOURCE_POOL_H
#define STREAMIT_LIB_LIMITS_RESOURCE_POOL_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "lib/base/list.h"
#include "lib/limits/pool_sizes.h"
#include "streamit/auth.h"
#include "streamit/plugin.h"
#include "streamit/request.h"

enum {
    CLIENT_NAME_SIZE = STI_PRINCIPAL_MAX + 1, /* bytes for a client, with the terminating zero */
    POOL_BUCKETS = 512,
    POOL_GRANT_PART = 32,  /* see pool_grant */
    POOL_RESERVE_PART = 8, /* the reserve is this fraction of the total */
    POOL_SMALL_PART = 16   /* a client with at most this fraction of its limit may use it */
};

/* What a pool counts. The strings are borrowed until pool_fini. */
struct pool_limits {
    const char *resource;          /* for metrics: "group_bytes" */
    const char *what;              /* for sentences: "bytes of consumer groups" */
    const char *total_option;      /* "broker.group_bytes_max" */
    const char *per_client_option; /* "broker.topics_per_client_max" */
    uint64_t total, per_client;    /* 0: no limit */
    /* Forced charges of large clients do not fill the reserve, so small clients may exceed the
     * total. Each large client still uses as much of the reserve as one small client can. */
    bool firm_reserve;
    /* NULL, or a pool in which each account keeps one of the same client open. It must live longer
     * than these accounts, and have no companion itself. */
    struct resource_pool *companion;
};

/* Only `limits` may be read by the caller. */
struct resource_pool {
    struct pool_limits limits;
    _Atomic uint64_t used, refusals;
    uint64_t small_max;      /* the most that a small client holds; UINT64_MAX: no firm reserve */
    _Atomic uint64_t excess; /* the sum of what each client holds beyond small_max */
    pthread_mutex_t mu;
    struct list buckets[POOL_BUCKETS];   /* of struct pool_account. @locks mu */
    const struct sti_host *_Atomic host; /* NULL unless the pool is published */
    struct sti_meter resource;
    char per_client_option[160]; /* for pool_init_shared */
};

/* What one client holds. The caller may read `pool`, `companion` and `owner`, and use `large`. */
struct pool_account {
    struct resource_pool *pool;
    struct pool_account *companion; /* NULL if the pool has none */
    struct list_node node;          /* @locks pool->mu */
    _Atomic uint32_t refs;          /* changes from or to 0 only under pool->mu */
    _Atomic uint64_t used;
    _Atomic uint32_t large; /* the client's large charges, for a caller that lets them take turns */
    char owner[];
};

enum pool_verdict { POOL_OK = 0, POOL_OVER_CLIENT = 1, POOL_OVER_TOTAL = 2 };

/* The state of a pool at one moment. */
struct pool_usage {
    uint64_t used, refusals;
    uint64_t top_used;                /* what the largest holder has */
    char top_owner[CLIENT_NAME_SIZE]; /* "" if nothing is held */
};

void pool_init(struct resource_pool *pool, const struct pool_limits *limits);

/* Like pool_init, but node.client_share_percent gives `per_client_option`, and `per_client` if it
 * is
 * 0. */
void pool_init_shared(struct resource_pool *pool, const struct sti_host *host,
                      const struct pool_limits *limits);

/* Every account must have been closed. */
void pool_fini(struct resource_pool *pool);

/* Write the client of a request: its principal, or else its address without the port, as in
 * "127.0.0.1" and "[::1]". The client of a NULL request is "". */
void client_name_of(const struct sti_request *request, char client[CLIENT_NAME_SIZE]);

/* A hash of the client of a request, for tables that need no name. */
uint64_t client_key_of(const struct sti_request *request);

/* Find or create the account of `client`, and take a reference to it.
 * @return NULL if memory has run out */
struct pool_account *pool_open(struct resource_pool *pool, const char *client);

/* Take one more reference. @return `account` */
struct pool_account *pool_ref(struct pool_account *account);

/* Drop a reference. All charges must be given back before the last one goes. NULL is ignored. */
void pool_close(struct pool_account *account);

/* Charge `amount`, unless that exceeds a limit.
 * @return POOL_OK; otherwise the limit that refuses, and nothing is charged */
enum pool_verdict pool_take(struct pool_account *account, uint64_t amount);

/* Like pool_take, but only the total applies. */
enum pool_verdict pool_overdraw(struct pool_account *account, uint64_t amount);

/* Decide whether a request may spend `amount` more, and charge nothing. The `own` part, which the
 * request already holds, does not count against the limit per client. Any amount is allowed while,
 * apart from `own`, the client holds at most a quarter of its limit and a quarter of the total is
 * free. So a request that is larger than the limit per client is served alone. Otherwise `own`
 * counts for the total. */
enum pool_verdict pool_check(struct pool_account *account, uint64_t amount, uint64_t own);

/* The limit that `amount` more would exceed, if any. Nothing is charged or reported. As in
 * pool_take, a small client may use a firm reserve. */
enum pool_verdict pool_fits(const struct pool_account *account, uint64_t amount);

/* The part of `wanted` to use for something that can be made smaller, such as a fetch. It may fill
 * the first half of each limit, or take a POOL_GRANT_PART of what is free, so that many more can
 * follow. The result is 0 only if `wanted` is. A cut in the second half is reported. Nothing is
 * charged. */
uint64_t pool_grant(const struct pool_account *account, uint64_t wanted);

/* True if the client holds more than half of its limit. What can wait should then wait, so that the
 * other half is left for what cannot. */
static inline bool pool_is_tight(const struct pool_account *account)
{
    uint64_t per_client = account->pool->limits.per_client;
    return per_client != 0 &&
           atomic_load_explicit(&account->used, memory_order_relaxed) > per_client / 2;
}

/* Charge `amount` even beyond the limits, for example for state that is loaded from a log. */
void pool_force(struct pool_account *account, uint64_t amount);

/* Give back part of what pool_take or pool_force has charged. */
void pool_give(struct pool_account *account, uint64_t amount);

static inline uint64_t pool_held(const struct pool_account *account)
{
    return atomic_load_explicit(&account->used, memory_order_relaxed);
}

/* True if the client should free what it can spare: it holds more than half of its limit, or it is
 * not small and the total is three quarters used. */
bool pool_is_crowded(const struct pool_account *account);

/* Count that a limit has acted on a client, and call sti_limit_reached if the pool is published.
 * pool_take, pool_overdraw and pool_check do this themselves. @return `verdict` */
enum pool_verdict pool_report(const struct pool_account *account, enum pool_verdict verdict);

/* Describe a refusal. The sentence names the client, the resource, the option and its value, but no
 * other client. @return `code` */
int pool_refusal(const struct pool_account *account, enum pool_verdict verdict, int code,
                 struct sti_err *err);

/* Find the largest holder. The client "" stands for the node, and does not count. This visits every
 * account. */
void pool_usage(struct resource_pool *pool, struct pool_usage *usage);

/* Report the pool in the metrics of the node and to `streamit doctor`. The resource must be
 * unique within the plugin instance. A NULL host, or one without this service, is ignored. */
void pool_publish(struct resource_pool *pool, const struct sti_host *host);

/* End the reports; pool_fini does that too. This waits for a report that is running. It does
 * nothing if the pool is not published. */
void pool_unpublish(struct resource_pool *pool);

#endif /* STREAMIT_LIB_LIMITS_RESOURCE_POOL_H */
