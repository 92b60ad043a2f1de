/* schema_id.h -- the parts of validator_schema_id that do no I/O. Times are monotonic. */
#ifndef STREAMIT_PLUGINS_VALIDATOR_SCHEMA_ID_H
#define STREAMIT_PLUGINS_VALIDATOR_SCHEMA_ID_H

#include <pthread.h>

#include "lib/base/hash_table.h"
#include "lib/base/list.h"
#include "streamit/schema_id.h"
#include "streamit/validator.h"

enum {
    SCHEMA_CLIENTS = 1024, /* further clients share their limits */
    SCHEMA_CLIENT_LOOKUPS_MAX = 8,
    SCHEMA_GUID_IDS_MAX = 8,  /* further ids of one GUID are ignored */
    SCHEMA_UNKNOWN_MAX = 4096 /* entries that are not accepted */
};

enum schema_result {
    SCHEMA_WAITS,    /* a lookup is in the queue, or must wait for room there */
    SCHEMA_LIMITED,  /* the client has used up unknown_ids_per_s */
    SCHEMA_ACCEPTED, /* the subject has the id */
    SCHEMA_UNKNOWN,  /* it does not */
    SCHEMA_UNSURE,   /* the registry does not list it, but may still be loading its schemas */
    SCHEMA_FAILED    /* the registry has not responded */
};

/* ---- parse.c */

/* The parts of a record that need a schema id. */
struct schema_rules {
    bool key, value;
};

/* Parse validator.config. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int schema_rules_parse(const char *config, struct schema_rules *rules,
                                     struct sti_err *err);
/* Parse a response to GET /schemas/ids/ID/versions.
 * @return SCHEMA_ACCEPTED, SCHEMA_UNKNOWN; SCHEMA_UNSURE for an empty list;
 * SCHEMA_FAILED if it is not that of a registry */
enum schema_result schema_response_parse(const void *body, size_t len, const char *subject);

/* The ids that have one GUID. */
struct schema_ids {
    uint32_t numbers[SCHEMA_GUID_IDS_MAX];
    size_t count;
};

/* Parse a response to GET /schemas/guids/GUID/ids. A registry without GUIDs has no ids for any.
 * @return false if it is not that of a registry */
bool schema_ids_parse(const void *body, size_t len, struct schema_ids *ids);

/* ---- cache.c: any thread may call these */

struct schema_limits {
    int64_t entries_max, refresh_ms, unknown_per_s, loading_ms;
};

/* The options of an instance. */
struct schema_conf {
    const char *url, *ca_file, *credentials;
    int64_t timeout_ms;
    struct schema_limits limits;
};

struct schema_client {
    uint32_t lookups; /* in the queue or in flight */
    uint64_t paid_us; /* when its lookups that have accepted nothing are paid for */
};

/* What is known about one id under one subject. */
struct schema_entry {
    struct hash_node by_key;
    struct list_node node;        /* in an LRU list or the queue; in none during its lookup */
    struct schema_client *client; /* who has asked for the pending lookup; NULL: there is none */
    enum schema_result result;
    uint64_t began_us;        /* of the last lookup that has ended */
    uint64_t unsure_until_us; /* no lookup before this time refuses the id; 0: not set */
    struct sti_schema_id id;  /* constant, like the subject */
    char subject[];
};

struct schema_lru {
    struct list entries; /* the least recently used first */
    int64_t count, max;
};

struct schema_cache {
    struct schema_limits limits;
    pthread_mutex_t mu; /* a leaf; it protects all that follows */
    struct hash_table table;
    struct schema_lru accepted, others;
    struct list queue;
    struct schema_client refreshes, clients[SCHEMA_CLIENTS];
    _Atomic uint64_t client_keys[SCHEMA_CLIENTS];
};

/* Initialize a cache that is all zero, or free its entries. */
void schema_cache_init(struct schema_cache *cache, struct schema_limits limits);
void schema_cache_fini(struct schema_cache *cache);
/* Return the result for an id in a batch.
 * @param queued  set to true if a lookup was added to the queue, and unchanged otherwise */
enum schema_result schema_cache_check(struct schema_cache *cache,
                                      const struct sti_validation *batch, const char *subject,
                                      struct sti_schema_id id, uint64_t now_us, bool *queued);
/* Take the next lookup from the queue, or return NULL. The entry is pinned until
 * schema_lookup_end. */
struct schema_entry *schema_lookup_begin(struct schema_cache *cache);
/* Store the result of a lookup. @param began_us  a time before its request was sent */
void schema_lookup_end(struct schema_cache *cache, struct schema_entry *entry, uint64_t began_us,
                       enum schema_result result);

#endif /* STREAMIT_PLUGINS_VALIDATOR_SCHEMA_ID_H */
