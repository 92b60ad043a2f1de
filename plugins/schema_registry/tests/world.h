/* world.h -- several registries in one thread, over a simulated gateway and one shared log.
 *
 * Nothing happens by itself. `world_step` makes one random move: it runs a task, advances a call of
 * the gateway, delivers a record, or commits one. With `has_faults`, calls also time out, records
 * with an unknown outcome arrive late or never, and readers lag behind compaction.
 *
 * Protobuf is replaced by a trivial format, so that no process is started.
 */
#ifndef SCHEMA_REGISTRY_TESTS_WORLD_H
#define SCHEMA_REGISTRY_TESTS_WORLD_H

#include "registry.h"

enum { WORLD_NODES = 3, WORLD_SEGMENTS = 8, WORLD_PARAMETERS = 8 };

struct world_record {
    int64_t offset;
    char *key, *value; /* NULL: null */
    uint32_t key_len, value_len;
    uint8_t headers[192]; /* encoded: the second one of its message */
    uint32_t headers_len;
};

/* An HTTP request with its response. */
struct world_call {
    struct sti_http_request http;
    struct sr_request state;
    char *target, *body, *path;
    const char *segments[WORLD_SEGMENTS + 1];
    struct sti_http_field parameters[WORLD_PARAMETERS];
    int holds, status; /* status 0: no response yet */
    struct sti_string reply;
};

struct world_node {
    struct sti_host host;
    struct sti_node facts;
    struct sr_registry *registry;
    struct sti_gateway_client *client;
    struct sti_task *tasks[4];
    size_t task_count;
    struct sti_timer *timer;
    bool is_lagging; /* it gets no records */
};

struct world {
    uint64_t random, now_us;
    bool has_faults, has_leader, has_topic;
    struct world_node nodes[WORLD_NODES];

    struct world_record *log;
    size_t count;
    int64_t committed, end;
    struct world_late *late; /* records with an unknown outcome that are still on their way */
    void (*on_commit)(const struct world_record *record);
    uint64_t conflicts, unknown_outcomes, removed_tombstones;
};

extern struct world world;

void world_begin(uint64_t seed, int64_t memory_bytes_max);
void world_end(void);
uint32_t world_below(uint32_t bound);

void world_step(void);
/* Step until nothing is left to do. */
void world_settle(void);
/* Replace a node's registry by a new one. Its calls get 503. */
void world_restart(int node);
/* Remove committed records that a later one replaces. Tombstones go too, unless a node is in its
 * first read of the topic: the registry relies on delete.retention.ms for that. */
void world_compact(void);
/* A change of the leader: drop what is not committed. */
void world_truncate(void);
/* Append and commit a record of another writer. */
void world_append(const void *key, size_t key_len, const void *value, size_t value_len);

/* Send a request. `target` is a path with a query, and nothing in it is escaped. */
struct world_call *world_call(int node, const char *method, const char *target, const char *body,
                              size_t body_len);
bool world_call_is_done(const struct world_call *call);
void world_call_free(struct world_call *call);

#endif
