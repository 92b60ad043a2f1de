/* limits.h -- decides whether a request may run: the state of the node, authorization, quotas,
 * limits on requests in flight, and disk space. */
#ifndef STREAMIT_BROKER_LIMITS_LIMITS_H
#define STREAMIT_BROKER_LIMITS_LIMITS_H

#include "broker/common/broker.h"
#include "broker/limits/diskspace.h"
#include "broker/limits/quota.h"
#include "lib/base/list.h"
#include "lib/limits/resource_pool.h"
#include "streamit/auth.h"
#include "streamit/broker.h"

enum { BROKER_CACHED_ACCOUNTS = 2048 };

struct broker_limits_conf {
    int64_t retained_bytes_max;
    const char *auth;
    int64_t inflight_bytes_max, fetch_partitions_max, logins_waiting_max;
    struct quota_conf quota;
    struct broker_disk_options disk;
};

/* A pool of requests in flight. */
struct broker_budget {
    struct resource_pool pool;
    /* The accounts of the first clients stay open, at their client_key_slot. So their requests need
     * no lock and no allocation. */
    _Atomic uint64_t keys[BROKER_CACHED_ACCOUNTS];
    struct pool_account *_Atomic accounts[BROKER_CACHED_ACCOUNTS];
    struct sti_metric *gauge, *refused[3]; /* indexed by enum pool_verdict */
};

/* What one request has taken from a budget. */
struct broker_reservation {
    uint64_t amount, connection, client_key; /* the key is from client_key_of */
    struct pool_account *account;
    bool has_ref; /* false: `account` is borrowed from the budget */
};

struct broker_limits {
    const struct broker_limits_conf *conf;
    struct sti_binding auth;
    bool has_auth;
    struct broker_identities *identities; /* identities.h */
    _Atomic int32_t secured_node;         /* see broker_set_secured_node; -1: none */
    atomic_bool has_revoked;              /* see revoked.h */
    struct quota quota;
    struct broker_budget produce_budget; /* counts bytes */
    struct resource_pool retained; /* groups, offsets and transactional ids: coordinator/charge.h */
    struct broker_budget fetch_budget; /* counts partitions */
    pthread_mutex_t admit_mu;
    struct list admit_clients; /* the oldest waiting transport of each client. @locks admit_mu */
    atomic_uint admit_waiting; /* at least the number of waiting transports */
    struct broker_disks *_Atomic disks;
    struct broker_disk *_Atomic newest_disk;
    struct broker_periodic_task disk_task;
    /* Callback: apply retention to the partitions on this disk now. No lock is held. */
    void (*run_retention)(struct broker *broker, const struct broker_disk *disk);
    /* Callback: a check has found a disk that is down. No lock is held. */
    void (*disk_down)(struct broker *broker);
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_limits_init(struct broker *broker, const void *options);
void broker_limits_fini(struct broker *broker);
void broker_limits_stop(struct broker *broker);
/* Set the quotas.
 * @return STI_OK, STI_E_CONFIG (a quota, or an unused auth plugin) */
[[nodiscard]] int broker_limits_check(struct broker *broker, struct sti_err *err);
/* Bind the auth plugin, and register the metrics. @return STI_OK, or an error of sti_host.bind */
[[nodiscard]] int broker_limits_bind(struct broker *broker, struct sti_err *err);

/* ---- admission.c ---------------------------------------------------------------------------- */

/* Take `amount` from a budget, until broker_budget_leave returns `reservation`.
 * @return STI_OK, STI_E_THROTTLED, STI_E_NO_MEMORY */
[[nodiscard]] int broker_budget_enter(struct broker_budget *budget,
                                      const struct sti_request *request, uint64_t amount,
                                      struct broker_reservation *reservation, struct sti_err *err);
void broker_budget_leave(struct broker_budget *budget,
                         const struct broker_reservation *reservation);
/* Destroy the pool. Every reservation must have been returned. */
void broker_budget_fini(struct broker_budget *budget);
/* Return a reservation to the produce budget, and resume waiting transports that now fit. */
void broker_admission_leave(struct broker *broker, const struct broker_reservation *reservation);
/* Implements sti_broker.admit. @return STI_OK, STI_E_THROTTLED (admit->resume will run) */
[[nodiscard]] int broker_admit(void *self, struct sti_admit *admit);

/* ---- authorize.c ---------------------------------------------------------------------------- */

extern const struct sti_request
    /* The context of the node's own requests, which are always authorized. */
    broker_internal_request;

/* Authorize an operation on a resource, and write the decision to the audit log.
 * @param name    with STI_RESOURCE_CLUSTER: what is changed, for the audit log only
 * @param action  the action for the audit log; NULL: the name of the operation
 * @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_THROTTLED (the audit log is full),
 * STI_E_UNAVAILABLE (see broker_check_auth_plugin) */
[[nodiscard]] int broker_authorize_action(struct broker *broker, const struct sti_request *request,
                                          int operation, int resource, const char *name,
                                          const char *action, struct sti_err *err);
/* broker_authorize_action for a topic, or for the cluster if `topic` is "". */
[[nodiscard]] int broker_authorize(struct broker *broker, const struct sti_request *request,
                                   int operation, const char *topic, struct sti_err *err);
/* broker_authorize_action for the topic of an entry, which may have an ID and no name. Rules name
 * topics, so the name is looked up first. A refusal does not reveal it.
 * @param name    in: the name in the entry. Out: the name of the topic, possibly in `buffer`
 * @return as broker_authorize_action; STI_E_UNKNOWN_TOPIC if the entry has only an unknown ID */
[[nodiscard]] int
broker_authorize_partition(struct broker *broker, const struct sti_request *request, int operation,
                           const char *action, const char **name, const uint8_t id[16],
                           char buffer[STI_TOPIC_NAME_MAX + 1], struct sti_err *err);
/* Authorize without an audit event, for example to filter a list or to repeat a check. */
bool broker_is_authorized(struct broker *broker, const struct sti_request *request, int operation,
                          int resource, const char *name);
/* True if the auth plugin has users, and lets this principal change them. Nothing is audited. */
bool broker_is_superuser(const struct broker_limits *limits, const char *principal);
/* Check the principal that an auth plugin gives to a client. @return STI_OK, STI_E_UNAUTHENTICATED */
[[nodiscard]] int broker_check_not_plugin(const char *principal, struct sti_err *err);
/* True if this node has an auth plugin that refuses anonymous clients on some listener, or forbids
 * them to alter the cluster or to read all topics. */
bool broker_is_secured(struct broker *broker);
/* Record the ID of another node that is secured, or -1 if there is none. While there is one, a node
 * without an auth plugin refuses all clients. */
void broker_set_secured_node(struct broker *broker, int32_t secured_node);
/* Fail if this node has no auth plugin but another node is secured.
 * @return STI_OK, STI_E_UNAVAILABLE */
[[nodiscard]] int broker_check_auth_plugin(const struct broker *broker, struct sti_err *err);
/* Audit a request that needs no permission, such as a list.
 * @return STI_OK, STI_E_THROTTLED, STI_E_UNAVAILABLE (see broker_check_auth_plugin) */
[[nodiscard]] int broker_audit_unrestricted(struct broker *broker,
                                            const struct sti_request *request, const char *action,
                                            int resource, struct sti_err *err);
/* Audit a change that was committed. */
void broker_audit_done(struct broker *broker, const struct sti_request *request, int operation,
                       int resource, const char *name);
/* Add an event to the audit log. @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int broker_audit(struct broker *broker, struct sti_audit event, struct sti_err *err);
/* Implements sti_broker.authenticate.
 * @return STI_OK, STI_E_UNAUTHENTICATED, STI_E_UNSUPPORTED (mechanism), STI_E_UNAVAILABLE */
[[nodiscard]] int broker_authenticate(void *self, const struct sti_credentials *credentials,
                                      char *principal, size_t principal_max, struct sti_err *err);
/* Implements sti_broker.authorize. Returns the same errors as broker_authorize_action. */
[[nodiscard]] int broker_authorize_resource(void *self, const struct sti_request *request,
                                            int operation, int resource, const char *name,
                                            struct sti_err *err);

/* ---- request_context.c ---------------------------------------------------------------------- */

/* Returns STI_OK, or STI_E_UNAVAILABLE while the node is starting, draining or stopped. */
[[nodiscard]] int broker_node_check_serving(struct broker *broker, struct sti_err *err);
/* Run the first checks of every request: node state, deadline and request quota. STI_E_UNAVAILABLE
 * and STI_E_THROTTLED also set both *retry_after_ms and request->retry_after_ms.
 * @param request  may be NULL
 * @param now_us   the monotonic time
 * @return STI_OK, STI_E_UNAVAILABLE, STI_E_TIMED_OUT, STI_E_THROTTLED */
[[nodiscard]] int broker_request_enter(struct broker *broker, const struct sti_request *request,
                                       uint64_t now_us, uint32_t *retry_after_ms,
                                       struct sti_err *err);
/* These implement sti_broker.limits_time and sti_broker.charge_time. */
bool broker_limits_time(void *self);
uint32_t broker_charge_time(void *self, const struct sti_request *request, uint64_t time_us);
/* Describe a quota's refusal in `err`. Returns STI_E_THROTTLED. */
[[nodiscard]] int broker_quota_refused(const struct sti_request *request,
                                       const struct quota_refusal *refusal, struct sti_err *err);
/* The deadline of a request, or UINT64_MAX if it has none. */
static inline uint64_t broker_deadline_us(const struct sti_request *request)
{
    return request == NULL || request->deadline_us == 0 ? UINT64_MAX : request->deadline_us;
}
/* Fail if the client has cancelled the request, or if its deadline has passed.
 * @return STI_OK, STI_E_CANCELLED, STI_E_TIMED_OUT */
[[nodiscard]] int broker_request_check_alive(const struct broker *broker,
                                             const struct sti_request *request);
/* The same, for a caller that has read the monotonic time. */
int broker_request_status_at(const struct sti_request *request, uint64_t now_us);
/* Set *request->retry_after_ms, if the transport has provided it. */
void broker_retry_after(const struct sti_request *request, uint32_t retry_after_ms);
/* Log and audit the result of a client's topic change. Dry runs are not logged. */
void broker_audit_topic_change(struct broker *broker, const struct sti_topic_change *call,
                               int operation, int status, const struct sti_err *err);

/* ---- write_quota.c -------------------------------------------------------------------------- */

/* Check that a client is within its produce quota, and within its limit on a full disk.
 * @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int broker_write_quota_check(struct broker *broker, const struct sti_request *request,
                                           uint32_t *retry_after_ms, struct sti_err *err);
/* The same, but the quota may be overdrawn by some seconds, because producers use it up. */
[[nodiscard]] int broker_overdraft_check(struct broker *broker, const struct sti_request *request,
                                         uint32_t *retry_after_ms, struct sti_err *err);
/* Charge written bytes to the produce quota of the caller. */
void broker_write_quota_charge(struct broker *broker, const struct sti_request *request,
                               size_t bytes);
/* True if the produce quota of a client is overdrawn by more than those seconds. */
bool broker_is_overdrawn(struct broker *broker, const struct sti_request *request,
                         struct quota_refusal *refusal);

#endif /* STREAMIT_BROKER_LIMITS_LIMITS_H */
