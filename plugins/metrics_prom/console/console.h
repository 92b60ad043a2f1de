/* console.h -- the data of the web console, as JSON. It uses no HTTP library.
 *
 * A query has a name and arguments. Queries run on the executor, one after the other. Only records
 * are read beside them, on one thread for each client. Clients take turns, and each has
 * a share of the places for queries; further ones are refused at once. Every result has a limit
 * on its rows.
 *
 *     name     arguments                  result
 *     cluster                             nodes, and the counts of unhealthy partitions
 *     topics   find, limit, internal,     topics, the unhealthy ones first; with `sizes` also the
 *              sizes, match               totals of the partitions that the node leads
 *     topic    name, from                 settings; partitions with leader, replicas, ISR, offsets
 *     settings name                       those of a topic, or without a name those of a new one,
 *                                         with their choices, units and defaults
 *     node     after, since, options      state, health, disks, the log lines after number `after`,
 *                                         and the samples of the load after number `since`
 *     moves                               the replicas that are being copied, and the time left
 *     clients                             the busiest clients of the cluster
 *     groups   topic, find, match         the groups that the node coordinates, with their lag;
 *                                         with `topic` only its readers, and their lag in it
 *     group    name                       members, the offset of each partition, and causes of lag
 *     transactions                        the open ones that the node coordinates, oldest first
 *     plugins                             the node's instances, with their advertised addresses
 *     records  topic, partition, from,    one step of a search, see records.c
 *              time, to, key, keys,
 *              text, limit, last, since,
 *              until, filter,
 *              decode, lines
 *     record   topic, partition, offset,  a piece of the key, value and headers of one record
 *              pos, decode, schemas_of
 *     filter   topic, filter              nothing, or the mistake in a filter, see codecs.c
 *     outline  topic, id, guid, message   the format of a schema, and its messages
 *     schema   topic, id                  a schema from the registry, see schemas.c
 *     users    find                       the users
 *     acls     find                       the ACL rules
 *     quotas   find                       the quotas that are stored in the cluster
 *     rights   principal, topic, host     what that client may do on the topic, and by which rule
 *     login                               the caller's principal; an error if not authenticated.
 *                                         With `data`: a token for that password, see logins.c
 *     logout                              revokes the token in `data`
 *     session  topic, group               the caller, and its rights on these and on the cluster
 *     access                              nothing; an error without DESCRIBE of the cluster
 *
 * With `match`, a result also says which of the matches the caller may delete.
 *
 * An action is a query that changes something; actions.c lists them with their arguments.
 *
 * A query is forwarded over "streamit.peer" if another node has the data: the group's coordinator,
 * the partition's leader, or the node in the argument `node`.
 *
 * Permissions. The broker authenticates and authorizes, as for every client. Records are shown, and
 * actions run, only if `local` is set or the caller has authenticated.
 *
 * Lifecycle. The broker may start after the plugin that uses the console. So the console looks it
 * up when the node is ready, and console_drain ends every query before any plugin stops.
 */
#ifndef METRICS_PROM_CONSOLE_CONSOLE_H
#define METRICS_PROM_CONSOLE_CONSOLE_H

#include <jansson.h>

#include "lib/limits/resource_pool.h"
#include "streamit/auth.h"
#include "streamit/plugin.h"
#include "streamit/request.h"

enum { CONSOLE_LOGINS_MAX = 128 }; /* logins that still wait although their callers have gone */
enum { CONSOLE_RECORD_MAX = 16 << 20 }; /* bytes of a record to send */

#define CONSOLE_FOREIGN_TEXT                                                                       \
    "without authentication, this port does not answer under the name in the Host header: use "    \
    "localhost or an IP address, or add the name to plugins.metrics_prom.host_names"

struct console;

/* One query. The caller keeps it, and everything that it points to, valid until `done`. */
struct console_query {
    const char *what;            /* one of the names above */
    json_t *args;                /* an object of strings; freed by the console */
    struct sti_credentials from; /* mechanism NULL: `principal` is already authenticated */
    char principal[STI_PRINCIPAL_MAX + 1];
    bool local;   /* the caller is on this machine */
    bool foreign; /* it used an unknown host name, so it is refused unless it authenticates */
    bool may_act; /* actions are allowed, and no other web page has caused the request */
    const uint8_t *data; /* a record to send, or a password */
    size_t data_len;
    /* True if the caller no longer waits for the result. Any thread. It may be NULL. */
    bool (*is_gone)(const struct console_query *query);
    /* results */
    int status; /* STI_OK, or the code of `err` */
    struct sti_err err;
    bool login; /* the query was refused, and a login may help */
    char *body; /* JSON, malloc'ed: the caller frees it. NULL with an error */
    size_t len;
    /* Runs exactly once, on any thread, possibly within console_query_start. */
    void (*done)(struct console_query *query);

    /* used by the console */
    struct console *console;
    struct sti_task task;
    struct pool_account *place; /* of its address at first, then of its principal */
    struct list_node node;      /* while it waits for its turn */
    struct sti_request request;
    void (*next)(struct console_query *query); /* the next step of the query */
    void *work;                                /* state of the query's handler */
    int32_t node_id;                           /* the node that has the data */
};

/* True if the node has an auth plugin. Call console_has_auth only in `create`, and
 * console_authenticates later. */
bool console_has_auth(const struct sti_host *host);
bool console_authenticates(const struct console *console);
/* Create a console for at most `total` queries, and `per_client` of one client.
 * @return never NULL */
struct console *console_new(const struct sti_host *host, uint64_t total, uint64_t per_client);
/* Start the console. With `peers` it also serves queries of other nodes.
 * @return STI_OK, or an error of `serve` in streamit/peer.h */
[[nodiscard]] int console_start(struct console *console, bool peers, struct sti_err *err);
/* Keep the node's throughput and latency of the last 15 minutes, from now on. Call it once, after
 * console_start. */
void console_history_start(struct console *console);
/* True if `what` is the name of an action. */
bool console_is_action(const char *what);
void console_query_start(struct console *console, struct console_query *query);
/* Refuse new queries, and wait for the running ones. @return false if some are still running */
bool console_drain(struct console *console, uint32_t deadline_ms);
/* Free a console that is drained or was never started. NULL is ignored. */
void console_free(struct console *console);

/* A JSON string of a text from a client. If it is not UTF-8, its non-ASCII bytes become '?'. */
json_t *console_text(const char *text);

/* Write compact JSON in which unsafe characters are escaped. Takes over `value`, which may be NULL.
 * @return the text, which the caller frees; NULL without a value, or if memory has run out */
char *console_dump(json_t *value);

#endif /* METRICS_PROM_CONSOLE_CONSOLE_H */
