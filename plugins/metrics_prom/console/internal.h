/* internal.h -- what the files of the console share. */
#ifndef METRICS_PROM_CONSOLE_INTERNAL_H
#define METRICS_PROM_CONSOLE_INTERNAL_H

#include <pthread.h>
#include <string.h>

#include "console.h"
#include "lib/base/peer_claim.h"
#include "lib/limits/fair_queue.h"
#include "streamit/broker.h"
#include "streamit/engine.h"
#include "streamit/minmax.h"
#include "streamit/peer.h"
#include "streamit/serde.h"

enum {
    CONSOLE_ROWS_MAX = 1000,      /* rows of one result */
    CONSOLE_PREVIEW_BYTES = 1000, /* of a decoded key or value in a list */
    CONSOLE_READERS_MAX = 4,      /* clients whose records are read at the same time */
    CONSOLE_ACTION_MS = 8000,     /* timeout of an action; a drain waits for 10 s */
    CONSOLE_TIMEOUT_MS = 3000     /* timeout of a query */
};

enum { CONSOLE_SAMPLE_MS = 5000, CONSOLE_SAMPLES = 180 };

/* The load of the node in one interval. */
struct console_sample {
    int64_t end_s;    /* wall clock; a multiple of the interval, so that nodes can be added up */
    uint64_t in, out; /* bytes per second */
    uint32_t latency[STI_HISTOGRAM_BUCKETS]; /* produce requests */
};

/* @thread strand */
struct console_history {
    struct sti_timer timer;
    bool armed;
    uint64_t count; /* sample n, counted from 1, is at (n - 1) % CONSOLE_SAMPLES */
    uint64_t at_us, in, out, latency[STI_HISTOGRAM_BUCKETS]; /* totals at the last sample */
    struct console_sample samples[CONSOLE_SAMPLES];
};

struct console {
    const struct sti_host *host;
    struct sti_binding broker; /* vtable NULL: not looked up yet. @thread strand */
    struct sti_binding peer;   /* vtable NULL: a standalone node */
    struct sti_binding serde;  /* vtable NULL: the node lacks that plugin */
    struct peer_claim claim;
    struct console_peer *peers;  /* @thread strand */
    struct list logins;          /* wait in the broker. @thread strand */
    uint32_t cancelled_logins;   /* wait there too, but are not in that list. @thread strand */
    struct resource_pool places; /* of queries, except those that wait for a login */
    struct fair_queue readers;   /* queries for records, which run beside the strand */
    struct list waiting;         /* queries that wait for their turn. @thread strand */
    struct sti_task step;        /* runs the first of them */
    bool step_posted;            /* @thread strand */
    struct console_history history;
    bool ending;              /* `last` waits for the timer of the history. @thread strand */
    struct sti_strand strand; /* every query starts here */
    struct sti_task last;     /* ends the strand */
    pthread_mutex_t mu;       /* a leaf; protects the fields below */
    pthread_cond_t idle;
    uint32_t active;
    bool started, closed, strand_gone;
    bool auth; /* the node has an auth plugin; constant */
};

static inline const struct sti_broker *console_broker(const struct console_query *q)
{
    return sti_broker_of(&q->console->broker);
}

/* End a query with a JSON value, a text or an error. The first two take over `out` or `body`; NULL
 * means that memory has run out. */
void console_finish(struct console_query *q, json_t *out);
void console_finish_text(struct console_query *q, char *body, size_t len);
void console_fail(struct console_query *q, int status, const struct sti_err *err);
/* Run `next` on the strand, in the next turn of the query's client. */
void console_continue(struct console_query *q, void (*next)(struct console_query *q));

/* True if nobody waits for the result any more. The request is then marked as cancelled.
 * @thread any */
bool console_is_gone(struct console_query *q);

/* True if the query exchanges the password in its data for a token. */
static inline bool console_wants_token(const struct console_query *q)
{
    return q->data != NULL && strcmp(q->what, "login") == 0;
}
/* Begin such a query, and end it now or later. @thread strand */
void console_token_start(struct console_query *q);
/* True if the query revokes the token in its data. */
static inline bool console_wants_logout(const struct console_query *q)
{
    return q->data != NULL && strcmp(q->what, "logout") == 0;
}
/* Run such a query, after it has authenticated with that token. @thread strand */
void console_logout(struct console_query *q);
/* Check the password of a query.
 * @return STI_OK: the query goes on in console_authenticated, or fails; STI_E_UNSUPPORTED: the auth
 * plugin has no logins; another error: the caller must end the query */
[[nodiscard]] int console_login_start(struct console_query *q, struct sti_err *err);
/* Go on with a query whose principal is set. @thread strand */
void console_authenticated(struct console_query *q);
/* Give back the query's place, if it has one. */
void console_place_leave(struct console_query *q);

/* Audit a refusal that the broker has not seen. @return err->code */
int console_refused(const struct console_query *q, const char *action, const char *resource,
                    const char *name, const struct sti_err *err);
/* True if the caller may describe the cluster. Otherwise the query has been ended with an error. */
bool console_may_describe(struct console_query *q);
/* Check that the caller is local or has authenticated, and has named a topic.
 * @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int console_records_check(const struct console_query *q, struct sti_err *err);

/* Check that a topic exists, and that the caller may describe it. Errors are in q->err. */
int console_topic_check(struct console_query *q, const char *topic);
/* The same, and also check the argument `id`, and the right to read. */
int console_schema_check(struct console_query *q, const char *topic);
/* @return STI_OK, or STI_E_UNSUPPORTED if the node cannot decode or filter records */
[[nodiscard]] int console_serde_check(const struct console_query *q, struct sti_err *err);

/* Bytes as a string of hex digits. */
json_t *console_hex(const uint8_t *data, size_t len);
/* A record with the start of its key and value, if `pos` is -1. Otherwise with the piece of its
 * key, value and headers that begins there. */
json_t *console_row(const struct sti_record *record, int64_t pos);
/* Like the first form, and then an object for the decoded key, and one for the value. */
json_t *console_decoded_row(const struct sti_serde_row *row);

/* Get an argument. @return NULL if it is missing */
const char *console_arg(const struct console_query *q, const char *name);
/* Get an argument as a number. @return `otherwise` if it is missing or not a number */
int64_t console_number(const struct console_query *q, const char *name, int64_t otherwise);

/* True if the caller has this right. It is not audited, so it only decides what the page offers.
 * @thread any */
bool console_may(const struct console_query *q, int operation, int resource, const char *name);

/* Where the value of a topic setting comes from: "default", "node", "cluster" or "topic". */
const char *console_config_source(const struct sti_topic_config *config);

/* True if a name passes the arguments `find` (a part of it, in any case) and `match` (a pattern of
 * the shell, as in the CLI). Each may be missing. */
bool console_is_wanted(const struct console_query *q, const char *name);

/* A producer id as a JSON string, because a number of JavaScript has only 53 bits. */
static inline json_t *console_producer_id(int64_t id)
{
    return json_sprintf("%lld", (long long)id);
}

/* Start and stop serving other nodes. console_peers_hang_up closes the connections to them; call it
 * when no query is running. */
[[nodiscard]] int console_peers_serve(struct console *console, struct sti_err *err);
void console_peers_withdraw(struct console *console);
void console_peers_hang_up(struct console *console);
/* Forward the query to the node q->node_id. @thread strand */
void console_forward(struct console_query *q);
/* True if the caller has not authenticated. */
static inline bool console_is_anonymous(const struct console_query *q)
{
    return strcmp(q->principal, STI_PRINCIPAL_ANONYMOUS) == 0;
}
/* True if another node forwarded the query. It must then not be forwarded again. */
static inline bool console_is_forwarded(const struct console_query *q)
{
    return q->from.mechanism == NULL;
}

/* The samples after number `since`, as rows [number, end_s, in, out, first bucket, counts ...].
 * @thread strand */
json_t *console_history_rows(const struct console_history *history, uint64_t since);

/* The handlers of the queries. Each ends its query, now or later. */
void console_cluster(struct console_query *q);
void console_topics(struct console_query *q);
void console_topic(struct console_query *q);
void console_settings(struct console_query *q);
void console_node(struct console_query *q);
void console_moves(struct console_query *q);
void console_clients(struct console_query *q);
void console_groups(struct console_query *q);
void console_group(struct console_query *q);
void console_transactions(struct console_query *q);
void console_plugins(struct console_query *q);
void console_session(struct console_query *q);
void console_schema(struct console_query *q);
void console_outline(struct console_query *q);
void console_filter(struct console_query *q);
void console_subjects(struct console_query *q);
void console_records(struct console_query *q); /* also for `record` */
void console_users(struct console_query *q);   /* also for `acls` and `quotas` */
void console_rights(struct console_query *q);

/* Check an action and its arguments, and run it. */
void console_act(struct console_query *q);
void console_produce(struct console_query *q);
void console_encode(struct console_query *q);
void console_user_create(struct console_query *q);
void console_user_delete(struct console_query *q);
void console_rules_change(struct console_query *q);
void console_quota_set(struct console_query *q);

#endif /* METRICS_PROM_CONSOLE_INTERNAL_H */
