/* registry.h -- an instance of the registry, and how it serves a request.
 *
 *     arrives --> sync --> step --> responds
 *                           | ^
 *                           v |
 *                  the worker, or an append
 *
 * A step is a function of the request and the current state. It changes nothing. It either has
 * the response, or needs the worker, or has a record to append at the offset that the state has
 * reached. After the worker or the append, the step runs again from its beginning. So a conflict
 * with another node needs no code of its own.
 *
 * Threads. All that is not marked otherwise belongs to the turn: a task on the executor, of which
 * one runs at a time. Only the turn changes the state. It does so under `state_mu`, so that other
 * threads can look up an id. The worker is a second task.
 */
#ifndef SCHEMA_REGISTRY_REGISTRY_H
#define SCHEMA_REGISTRY_REGISTRY_H

#include <pthread.h>

#include "issuer.h"
#include "streamit/http.h"
#include "streamit/schemas.h"
#include "streamit/validator.h"
#include "worker.h"

#define SR_CONTAINER(pointer, type, member)                                                        \
    ((type *)(void *)((char *)(pointer)-offsetof(type, member)))

enum { SR_CLIENT_SIZE = 256, SR_ASKED_IDS = 16 };

/* The error codes of the API. The first three digits are the HTTP status. */
enum sr_error {
    SR_BAD_REQUEST = 400,
    SR_NO_SUCH_PATH = 404,
    SR_NO_SUCH_METHOD = 405,
    SR_INCOMPATIBLE = 409,
    SR_UNPROCESSABLE = 422,
    SR_FORBIDDEN = 40301,
    SR_SUBJECT_NOT_FOUND = 40401,
    SR_VERSION_NOT_FOUND = 40402,
    SR_SCHEMA_NOT_FOUND = 40403,
    SR_SUBJECT_SOFT_DELETED = 40404,
    SR_SUBJECT_NOT_SOFT_DELETED = 40405,
    SR_VERSION_SOFT_DELETED = 40406,
    SR_VERSION_NOT_SOFT_DELETED = 40407,
    SR_LEVEL_NOT_CONFIGURED = 40408,
    SR_MODE_NOT_CONFIGURED = 40409,
    SR_INVALID_SCHEMA = 42201,
    SR_INVALID_VERSION = 42202,
    SR_INVALID_LEVEL = 42203,
    SR_INVALID_MODE = 42204,
    SR_NOT_PERMITTED = 42205,
    SR_REFERENCE_EXISTS = 42206,
    SR_INVALID_SUBJECT = 42208,
    SR_SCHEMA_TOO_LARGE = 42209,
    SR_STORE_ERROR = 50001,
    SR_UNAVAILABLE = 50301
};

enum sr_step {
    SR_RESPOND, /* with `status` and `reply` */
    SR_COMPUTE, /* run `plan` */
    SR_APPEND   /* append `record` */
};

struct sr_request {
    struct sr_request *next; /* in one of the registry's queues */
    struct sr_registry *registry;
    const struct sti_http_request *http; /* held; NULL for a request of the console */
    const struct sr_route *route;
    atomic_bool is_abandoned;    /* the client has gone. Any thread */
    char client[SR_CLIENT_SIZE]; /* for limits: the principal, or an anonymous client's address */
    uint64_t deadline_us;
    uint64_t ticket; /* of the sync that it waits for */
    uint64_t round;  /* its place in the queue of the worker */

    /* What the path, the query and the body say. */
    const char *subject;     /* NULL: none */
    int32_t version, id;     /* SR_UNSET: none, or the latest */
    int64_t offset, limit;   /* of a list; they count down while it is written */
    struct sr_entry *schema; /* of the body */
    bool inherits_schema;    /* the body has only metadata */
    struct sr_setting setting;
    bool has_guid; /* in the path in place of the id, or in the body of a registration */
    uint8_t guid[STI_GUID_LEN];

    /* What a step leaves. */
    int status;
    struct sti_string reply;
    struct sr_plan *plan;
    struct sr_record record;
    bool record_decides; /* once the record is stored, `reply` is the response */

    /* What it has achieved so far. */
    struct sr_outcome outcome;
    bool hides_reasons; /* its messages may show a subject that the client may not see */
    bool has_changed;   /* a record that removes or changes something is stored */
    bool is_decided;    /* a record that decides is stored */
};

/* One method of one path. */
struct sr_route {
    const char *method, *path;
    int operation;      /* the right that it needs on the subject of its path, or 0 */
    const char *action; /* for the audit log, if it changes something */
    /* Read the body. @return false if it has failed the request. Optional */
    bool (*read_body)(struct sr_request *request, const json_t *body);
    enum sr_step (*step)(struct sr_request *request);
    /* Runs instead of `step` once the request is decided, and leaves `reply` alone. Optional */
    enum sr_step (*tidy)(struct sr_request *request);
    bool is_constant; /* its step reads no state, so it runs at once */
};

struct sr_queue {
    struct sr_request *first, *last;
};

/* ---- topic.c: the subscription to _schemas, syncs and appends */

#define SR_LOST_IDS                                                                                \
    "records of the topic " SR_TOPIC " were deleted, so a new id could be that of a lost schema"

enum sr_reading { SR_IDLE, SR_CREATING, SR_PROBING, SR_READING };
enum sr_appending { SR_NO_APPEND, SR_PAUSING, SR_CHECKING, SR_PUBLISHING, SR_CONFIRMING, SR_ENDED };

struct sr_append {
    enum sr_appending stage;
    const struct sr_record *record;
    int64_t offset;
    uint64_t ticket;
    /* The result. Without `is_stored` and `error`, the caller checks its change again. */
    bool is_stored;
    enum sr_error error;
    struct sti_err err;
};

struct sr_topic {
    struct sti_gateway_client *client; /* NULL until the first use */
    bool has_ended;                    /* the client must be closed */
    enum sr_reading stage;
    uint64_t tag;    /* of the subscription */
    int64_t next;    /* the offset that the state has reached */
    bool may_create; /* an HTTP request waits for a sync */

    struct sr_state *loading; /* replaces the state when it is complete; or NULL */
    uint64_t loading_since_us;
    int64_t loading_next; /* the offset that it has reached */
    uint64_t gap_ticket;  /* the last sync that was sent before it has passed a gap */

    /* A ticket is served by a sync that begins after it was taken. */
    uint64_t wanted, sent, synced, failed;
    bool must_resend;
    struct sti_err failure;

    struct sti_gateway_reservation *reservation;
    bool lacks_start; /* the first records were deleted before the state was loaded */
    struct sr_issuer issuer;
    struct sr_signatures signatures, loading_signatures;
    int32_t former_id; /* the highest id of all states that this one has replaced */

    bool is_foreign; /* it has other settings, so the registry is read-only */
    bool is_rechecking, is_unreadable, reports_loss;
    struct sr_append append;
    int64_t conflict_offset; /* of the last append that was not stored, or -1 */
    struct sti_timer pause;
};

void sr_topic_init(struct sr_registry *registry);
/* Keep clients from creating the topic, and have it claimed if it exists. For `start`. */
[[nodiscard]] int sr_topic_reserve(struct sr_registry *registry, struct sti_err *err);
/* True if ids may be in use that the state does not know. The registry then gives out none. */
bool sr_topic_has_lost_ids(const struct sr_registry *registry);
/* The highest id that this node knows to have been given out. */
int32_t sr_topic_highest_id(const struct sr_registry *registry);
/* The id for a new schema. It may be above INT32_MAX. */
int64_t sr_topic_next_id(const struct sr_registry *registry);
/* Run the gateway's callbacks. This applies records. */
void sr_topic_poll(struct sr_registry *registry);
/* Begin what the tickets of this turn need. */
void sr_topic_advance(struct sr_registry *registry);
/* The state has all that was committed before this call once topic.synced reaches the ticket. If
 * topic.failed reaches it first, topic.failure says why. */
uint64_t sr_topic_ticket(struct sr_topic *topic);
/* Append a record at topic.next. It is borrowed until topic.append.stage is SR_ENDED. */
void sr_topic_append(struct sr_registry *registry, const struct sr_record *record);
/* @return false if the pause's task is still to run; it wakes the registry */
bool sr_topic_close(struct sr_registry *registry);

/* ---- registry.c: the turn */

/* What the validator and the console know of the syncs. They cannot wait, so they ask again. */
struct sr_proof {
    bool is_wanted;
    bool is_subscribed; /* since the last sync, records of the topic arrive by themselves */
    uint64_t synced_us, failed_us; /* when the last sync with that result began */
    uint64_t refreshed_us;         /* when `find` has last asked for one ahead of time */
    struct sti_err failure;
};

/* An id that the console has asked for. */
struct sr_asked {
    struct sti_schema_id id;
    uint64_t since_us; /* 0: the slot is free */
};

struct sr_registry {
    const struct sti_host *host;
    const struct sti_gateway *gateway;
    void *gateway_self;
    struct sr_hash_key key;
    uint32_t timeout_ms;
    _Atomic uint64_t bytes_max, refusals; /* any thread */

    /* The gateway is called under this lock, so `wake` must not take it. */
    pthread_mutex_t state_mu;
    struct sr_state *state;

    pthread_mutex_t mu; /* for this paragraph; a leaf, except that tasks are posted under it */
    pthread_cond_t stopped;
    struct sr_queue arrivals;
    bool is_turning, must_turn_again, is_stopping, is_stopped;
    bool has_worked, has_paused;
    struct sr_proof proof;
    struct sr_asked asked[SR_ASKED_IDS];
    bool console_is_busy; /* `console` is in use */
    int32_t console_failed_id;
    struct sti_err console_failure;

    struct sti_task turn, work;
    struct sr_topic topic;
    struct sr_queue syncing, for_worker, for_append;
    struct sr_request *working,
        *appending; /* the worker may use the plan and outcome of the first */
    struct sr_request console;
    struct sti_err console_error; /* of that request */
    struct sr_worker worker;
    uint64_t plan_count, round;
    uint64_t proof_ticket, proof_began_us;

    struct sti_meter meter;
    struct sti_metric *responses[3]; /* 2xx, 4xx, 5xx */
    struct sti_metric *versions, *cache_bytes, *conflicts, *loads, *skipped;
};

void sr_registry_init(struct sr_registry *registry, const struct sti_host *host);
void sr_registry_fini(struct sr_registry *registry);
/* Arrange a turn. Any thread; the second one with `mu` held. */
void sr_registry_wake(struct sr_registry *registry);
void sr_registry_wake_locked(struct sr_registry *registry);
/* Hand a request to the turn. Any thread. @return false if the registry is stopping */
bool sr_registry_submit(struct sr_registry *registry, struct sr_request *request);
/* Begin to stop. `is_stopped` follows, and `stopped` is signalled. Any thread. */
void sr_registry_stop(struct sr_registry *registry);
/* The memory that one client may use. Any thread. */
uint64_t sr_registry_share(const struct sr_registry *registry);

/* ---- api.c: routes, rights, and what the steps share */

void sr_api_request(const struct sti_http_request *http);
void sr_api_closed(const struct sti_http_request *http);
/* Read the body, and check the rights. @return false if the request has failed */
bool sr_api_begin(struct sr_request *request);
/* Does it ask for a schema by an id or GUID that the state has? That needs no sync. */
bool sr_api_is_known_id(struct sr_request *request);
/* Send the response, and free the request. */
void sr_api_end(struct sr_request *request);

/* Make the reply an error. @return SR_RESPOND */
STI_PRINTF(3, 4)
enum sr_step sr_reject(struct sr_request *request, enum sr_error error, const char *format, ...);
/* Begin a successful reply. @return the text to add to */
struct sti_string *sr_reply(struct sr_request *request, const char *beginning);
/* End it. @return SR_RESPOND */
enum sr_step sr_reply_end(struct sr_request *request, const char *end);
/* Should the next item of a list be in the reply? If so, a comma is added where one is needed. */
bool sr_list_takes(struct sr_request *request);

/* Is a parameter of the query "true"? */
bool sr_flag(const struct sr_request *request, const char *name);
bool sr_wants_serialized(const struct sr_request *request);

/* Check a right on the topic of a subject, or on the cluster if `subject` is NULL.
 * @return false if it has failed the request */
bool sr_require(struct sr_request *request, int operation, const char *subject);
/* For filtering a list: no audit, and no failure. */
bool sr_may_see(const struct sr_request *request, const char *subject);

/* Each of these returns NULL or false if it has failed the request. */
struct sr_subject *sr_require_subject(struct sr_request *request, bool also_deleted);
bool sr_require_writable(struct sr_request *request);
/* The subject has a name that may be stored, and the state has room for `bytes` more. */
bool sr_require_room(struct sr_request *request, uint64_t bytes);

/* Give a plan to the request. @return true if request->outcome has its result already */
bool sr_is_computed(struct sr_request *request, struct sr_plan *plan);

/* ---- the steps: queries.c, schema_body.c, registration.c, deletion.c, settings.c */

enum sr_step sr_get_root(struct sr_request *request);
enum sr_step sr_get_types(struct sr_request *request);
enum sr_step sr_get_schemas(struct sr_request *request);
enum sr_step sr_get_id(struct sr_request *request);
enum sr_step sr_get_id_users(struct sr_request *request);
enum sr_step sr_get_subjects(struct sr_request *request);
enum sr_step sr_get_versions(struct sr_request *request);
enum sr_step sr_get_version(struct sr_request *request);
enum sr_step sr_get_referrers(struct sr_request *request);
enum sr_step sr_get_guid_ids(struct sr_request *request);
enum sr_step sr_get_by_metadata(struct sr_request *request);
enum sr_step sr_get_associations(struct sr_request *request);

/* The entries that an id, or a GUID if that is not NULL, names: one for each `index` from 0, and
 * then NULL. */
struct sr_entry *sr_named_entry(const struct sr_state *state, int32_t id, const uint8_t *guid,
                                uint32_t index);
/* The first version with this id or GUID whose subject the client may see, or NULL. Any thread, if it
 * holds `state_mu`. */
const struct sr_version *sr_id_visible(const struct sr_request *request);
/* Make an entry the reply; with `version`, also its subject, number and id. Thread: as above. */
void sr_reply_entry(struct sr_request *request, const struct sr_entry *entry,
                    const struct sr_version *version);
/* Does the entry lack the serialized form, although it has one? Any thread, as above. */
bool sr_lacks_serialized(const struct sr_entry *entry);
/* Compute that form. @return false for SR_COMPUTE. If it is still missing, see request->outcome */
bool sr_serialize(struct sr_request *request, struct sr_entry *entry);
/* sr_reply_entry, after computing the form that the request asks for. */
enum sr_step sr_reply_formatted(struct sr_request *request, struct sr_entry *entry,
                                const struct sr_version *version);

bool sr_read_schema(struct sr_request *request, const json_t *body);
bool sr_read_registration(struct sr_request *request, const json_t *body);
enum sr_step sr_register(struct sr_request *request);
enum sr_step sr_look_up(struct sr_request *request);
enum sr_step sr_check_compatibility(struct sr_request *request);

enum sr_step sr_delete_subject(struct sr_request *request);
enum sr_step sr_delete_version(struct sr_request *request);
enum sr_step sr_tidy_subject(struct sr_request *request);

bool sr_read_config(struct sr_request *request, const json_t *body);
bool sr_read_mode(struct sr_request *request, const json_t *body);
enum sr_step sr_get_setting(struct sr_request *request);
enum sr_step sr_put_config(struct sr_request *request);
enum sr_step sr_put_mode(struct sr_request *request);
enum sr_step sr_delete_setting(struct sr_request *request);
bool sr_read_next_id(struct sr_request *request, const json_t *body);
enum sr_step sr_put_next_id(struct sr_request *request);

/* ---- services.c: streamit.validator and streamit.schemas */

[[nodiscard]] int sr_validator_configure(void *self, const char *config, struct sti_err *err);
[[nodiscard]] int sr_validator_check(void *self, struct sti_validation *batch, struct sti_err *err);
[[nodiscard]] int sr_schemas_get(void *self, const struct sti_schema_query *query,
                                 struct sti_err *err);
[[nodiscard]] int sr_schemas_browse(void *self, const struct sti_subject_query *query,
                                    struct sti_err *err);
[[nodiscard]] int sr_schemas_find(void *self, const char *topic, uint64_t since_us,
                                  struct sti_topic_schemas *out, struct sti_err *err);
/* The request `registry->console` has its response. */
void sr_console_end(struct sr_registry *registry);

/* ---- addition.c: a registration by another plugin */

void sr_schemas_add(void *self, const struct sti_schema_addition *given);

#endif
