/* ledger.h -- counts how much of one resource each owner holds, against a share and a total.
 *
 * An owner is a principal, or an address if the client is not authenticated. Whatever a client can
 * make grow is charged to its owner's account before it is spent, and given back when it is freed.
 *
 * A charge is refused if the owner would exceed its share, or all owners the total. The last eighth
 * of the total is a reserve for owners that hold little, so that a few owners who have used their
 * whole shares do not stop the others. Forced charges can fill it too, unless it is a firm reserve.
 *
 * Threads. Any thread may call any function, except ledger_init and ledger_fini. Opening, closing
 * and ledger_usage take one leaf lock. Charges use only atomic operations, unless they are refused.
 */
#ifndef STREAMIT_LIB_BASE_LEDGER_H
#define STREAMIT_LIB_BASE_LEDGER_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "lib/base/list.h"
#include "lib/base/pool_sizes.h"
#include "streamit/auth.h"
#include "streamit/plugin.h"
#include "streamit/request.h"

enum {
    LEDGER_OWNER_SIZE = STI_PRINCIPAL_MAX + 1, /* bytes for an owner, with the terminating zero */
    LEDGER_BUCKETS = 512,
    LEDGER_GRANT_PART = 32,  /* see ledger_grant */
    LEDGER_RESERVE_PART = 8, /* the reserve is this fraction of the total */
    LEDGER_SMALL_PART = 16   /* an owner with at most this fraction of a share may use it */
};

/* What a ledger counts. The strings are borrowed until ledger_fini. */
struct ledger_limits {
    const char *resource;     /* for metrics: "group_bytes" */
    const char *what;         /* for sentences: "bytes of consumer groups" */
    const char *total_option; /* "broker.group_bytes_max" */
    const char *share_option; /* "broker.topics_per_client_max" */
    uint64_t total, share;    /* 0: no limit */
    /* Forced charges of large owners do not fill the reserve, so small owners may exceed the total.
     * Each large owner still uses as much of the reserve as one small owner can. */
    bool firm_reserve;
};

/* Only `limits` may be read by the caller. */
struct ledger {
    struct ledger_limits limits;
    _Atomic uint64_t used, refusals;
    uint64_t small_max;      /* the most that a small owner holds; UINT64_MAX: no firm reserve */
    _Atomic uint64_t excess; /* the sum of what each owner holds beyond small_max */
    pthread_mutex_t mu;
    struct list buckets[LEDGER_BUCKETS]; /* of struct ledger_account. @locks mu */
    const struct sti_host *_Atomic host; /* NULL unless the ledger is published */
    struct sti_meter resource;
    char share_option[160]; /* for ledger_init_shared */
};

/* What one owner holds. The caller may read `ledger` and `owner`, and may use `large`. */
struct ledger_account {
    struct ledger *ledger;
    struct list_node node; /* @locks ledger->mu */
    _Atomic uint32_t refs; /* changes from or to 0 only under ledger->mu */
    _Atomic uint64_t used;
    _Atomic uint32_t large; /* the owner's large charges, for a caller that lets them take turns */
    char owner[];
};

enum ledger_verdict { LEDGER_OK = 0, LEDGER_OVER_SHARE = 1, LEDGER_OVER_TOTAL = 2 };

/* The state of a ledger at one moment. */
struct ledger_usage {
    uint64_t used, refusals;
    uint64_t top_used;                 /* what the largest holder has */
    char top_owner[LEDGER_OWNER_SIZE]; /* "" if nothing is held */
};

void ledger_init(struct ledger *ledger, const struct ledger_limits *limits);

/* Like ledger_init, but node.client_share_percent gives `share_option`, and `share` if it is 0. */
void ledger_init_shared(struct ledger *ledger, const struct sti_host *host,
                        const struct ledger_limits *limits);

/* Every account must have been closed. */
void ledger_fini(struct ledger *ledger);

/* Write the owner of a request: its principal, or else its address without the port, as in
 * "127.0.0.1" and "[::1]". The owner of a NULL request is "". */
void ledger_owner_of(const struct sti_request *request, char owner[LEDGER_OWNER_SIZE]);

/* A hash of the owner of a request, for tables that need no name. */
uint64_t ledger_owner_key(const struct sti_request *request);

/* Find or create the account of `owner`, and take a reference to it.
 * @return NULL if memory has run out */
struct ledger_account *ledger_open(struct ledger *ledger, const char *owner);

/* Take one more reference. @return `account` */
struct ledger_account *ledger_ref(struct ledger_account *account);

/* Drop a reference. All charges must be given back before the last one goes. NULL is ignored. */
void ledger_close(struct ledger_account *account);

/* Charge `amount`, unless that exceeds a limit.
 * @return LEDGER_OK; otherwise the limit that refuses, and nothing is charged */
enum ledger_verdict ledger_take(struct ledger_account *account, uint64_t amount);

/* Like ledger_take, but only the total applies. */
enum ledger_verdict ledger_overdraw(struct ledger_account *account, uint64_t amount);

/* Decide whether a request may spend `amount` more, and charge nothing. The `own` part, which the
 * request already holds, does not count against the share. Any amount is allowed while, apart from
 * `own`, the owner holds at most a quarter of its share and a quarter of the total is free. So a
 * request that is larger than a share is served alone. Otherwise `own` counts for the total. */
enum ledger_verdict ledger_check(struct ledger_account *account, uint64_t amount, uint64_t own);

/* The limit that `amount` more would exceed, if any. Nothing is charged or reported, and a firm
 * reserve counts as an ordinary one. */
enum ledger_verdict ledger_fits(const struct ledger_account *account, uint64_t amount);

/* The part of `wanted` to use for something that can be made smaller, such as a fetch. It may fill
 * the first half of each limit, or take a LEDGER_GRANT_PART of what is free, so that many more can
 * follow. The result is 0 only if `wanted` is. A cut in the second half is reported. Nothing is
 * charged. */
uint64_t ledger_grant(const struct ledger_account *account, uint64_t wanted);

/* True if the owner holds more than half of its share. What can wait should then wait, so that the
 * other half is left for what cannot. */
static inline bool ledger_is_tight(const struct ledger_account *account)
{
    uint64_t share = account->ledger->limits.share;
    return share != 0 && atomic_load_explicit(&account->used, memory_order_relaxed) > share / 2;
}

/* Charge `amount` even beyond the limits, for example for state that is loaded from a log. */
void ledger_force(struct ledger_account *account, uint64_t amount);

/* Give back part of what ledger_take or ledger_force has charged. */
void ledger_give(struct ledger_account *account, uint64_t amount);

static inline uint64_t ledger_held(const struct ledger_account *account)
{
    return atomic_load_explicit(&account->used, memory_order_relaxed);
}

/* True if the owner should free what it can spare: it holds more than half of its share, or it is
 * not small and the total is three quarters used. */
bool ledger_is_crowded(const struct ledger_account *account);

/* Count that a limit has acted on a client, and call sti_limit_reached if the ledger is published.
 * ledger_take, ledger_overdraw and ledger_check do this themselves. @return `verdict` */
enum ledger_verdict ledger_report(const struct ledger_account *account,
                                  enum ledger_verdict verdict);

/* Describe a refusal. The sentence names the owner, the resource, the option and its value, but no
 * other owner. @return `code` */
int ledger_refusal(const struct ledger_account *account, enum ledger_verdict verdict, int code,
                   struct sti_err *err);

/* Find the largest holder. The owner "" stands for the node, and does not count. This visits every
 * account. */
void ledger_usage(struct ledger *ledger, struct ledger_usage *usage);

/* Report the ledger in the metrics of the node and to `streamit doctor`. The resource must be
 * unique within the plugin instance. A NULL host, or one without this service, is ignored. */
void ledger_publish(struct ledger *ledger, const struct sti_host *host);

/* End the reports; ledger_fini does that too. This waits for a report that is running. It does
 * nothing if the ledger is not published. */
void ledger_unpublish(struct ledger *ledger);

#endif /* STREAMIT_LIB_BASE_LEDGER_H */
