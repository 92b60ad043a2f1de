/* limits.h -- whether a request may run: context, authorization, quotas, limits on what is in
 * flight, disk space.
 */
#ifndef STREAMIT_BROKER_LIMITS_LIMITS_H
#define STREAMIT_BROKER_LIMITS_LIMITS_H

#include "broker/common/broker.h"
#include "broker/limits/diskspace.h"
#include "broker/limits/quota.h"
#include "streamit/auth.h"
#include "streamit/broker.h"

enum {
    BRK_SHARE_COUNTERS = 2048, /* per row, see admission.c */
    BRK_SHARE_ROWS = 2,
    BRK_AUTH_MINOR = 2 /* the oldest that can be used */
};

struct brk_limits_conf {
    const char *auth;
    int64_t inflight_bytes_max, inflight_share_percent, fetch_partitions_max, logins_waiting_max;
    struct quota_conf quota;
    struct brk_disk_options disk;
};

enum brk_budget_verdict { BRK_BUDGET_TAKEN = 0, BRK_BUDGET_FULL = 1, BRK_BUDGET_SHARE = 2 };

/* A limit on requests in flight, and the share that each connection uses of it: admission.c. */
struct brk_budget {
    uint64_t limit;
    _Atomic uint64_t used;
    _Atomic uint64_t share[BRK_SHARE_ROWS][BRK_SHARE_COUNTERS]; /* by connection */
    struct sti_metric *gauge, *refused[3];                      /* by enum brk_budget_verdict */
};

struct brk_limits {
    const struct brk_limits_conf *conf;
    struct sti_binding auth;
    bool has_auth;
    _Atomic int32_t secured_node; /* see brk_set_secured_node; -1: none */
    struct quota quota;
    struct brk_budget produce_budget; /* bytes */
    struct brk_budget fetch_budget;   /* partitions */
    pthread_mutex_t admit_mu;
    struct sti_admit *admit_head, *admit_tail; /* @locks admit_mu */
    _Atomic bool admit_waiting;                /* the list may have entries */
    struct brk_disk *disks; /* of each storage instance; constant from start on */
    uint32_t disk_count;
    struct brk_ticker disk_ticker;
    /* Apply retention to the partitions on that disk now. No lock is held. */
    void (*run_retention)(struct broker *broker, const struct brk_disk *disk);
};

/* @return STI_OK, STI_E_CONFIG (a quota), STI_E_NO_MEMORY */
int brk_limits_init(struct broker *broker, const struct brk_limits_conf *conf, struct sti_err *err);
void brk_limits_fini(struct broker *broker);
/* Find the auth plugin, register the metrics. @return STI_OK, STI_E_CONFIG */
int brk_limits_start(struct broker *broker, struct sti_err *err);

/* ---- admission.c ---- */

/* Add `amount`, until brk_budget_leave. @return BRK_BUDGET_TAKEN, or the limit that refused it */
enum brk_budget_verdict brk_budget_enter(struct broker *broker, struct brk_budget *budget,
                                         const struct sti_request *request, uint64_t amount);
void brk_budget_leave(struct brk_budget *budget, const struct sti_request *request,
                      uint64_t amount);
/* brk_budget_leave for produce requests. Continues transports that wait for room. */
void brk_admission_leave(struct broker *broker, const struct sti_request *request, uint64_t bytes);
int brk_admit(void *self, struct sti_admit *admit);

/* ---- authorize.c ---- */

extern const struct sti_request
    brk_internal_request; /* of the node itself, which may do everything */

/* May this request do `operation` with the resource? The result goes to the audit log.
 * @param name    with STI_RESOURCE_CLUSTER: what is changed, for the audit log only
 * @param action  for the audit log, where it says more than the operation; else NULL
 * @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_THROTTLED (the audit log has no room), or as
 * brk_check_auth_plugin */
int brk_authorize_action(struct broker *broker, const struct sti_request *request, int operation,
                         int resource, const char *name, const char *action, struct sti_err *err);
/* The same for a topic, or (topic "") for the cluster. */
int brk_authorize(struct broker *broker, const struct sti_request *request, int operation,
                  const char *topic, struct sti_err *err);
/* The decision alone: to leave rows out of a list, or to repeat a check. */
bool brk_is_authorized(struct broker *broker, const struct sti_request *request, int operation,
                       int resource, const char *name);
/* Does this node have an auth plugin that keeps clients without credentials from administering? */
bool brk_is_secured(struct broker *broker);
/* A node without an auth plugin refuses all clients while another node of its cluster is secured.
 * @param secured_node  the id of such a node; -1: there is none */
void brk_set_secured_node(struct broker *broker, int32_t secured_node);
/* @return STI_E_UNAVAILABLE while it refuses them, else STI_OK */
int brk_check_auth_plugin(const struct broker *broker, struct sti_err *err);
/* Audit a request that needs no right, such as a list.
 * @return STI_OK, STI_E_THROTTLED, or as brk_check_auth_plugin */
int brk_audit_unrestricted(struct broker *broker, const struct sti_request *request,
                           const char *action, int resource, struct sti_err *err);
/* Audit a change that was committed. */
void brk_audit_done(struct broker *broker, const struct sti_request *request, int operation,
                    int resource, const char *name);
/* Add an event to the audit log. @return STI_OK, STI_E_THROTTLED */
int brk_audit(struct broker *broker, struct sti_audit event, struct sti_err *err);
/* See struct sti_broker. */
int brk_authenticate(void *self, const struct sti_credentials *credentials, char *principal,
                     size_t principal_max, struct sti_err *err);
int brk_authorize_resource(void *self, const struct sti_request *request, int operation,
                           int resource, const char *name, struct sti_err *err);

/* ---- request_context.c ---- */

/* STI_OK, or STI_E_UNAVAILABLE while starting, draining or stopped. */
int brk_check_serving(struct broker *broker, struct sti_err *err);
/* The checks that every request starts with. After a failure the whole request is refused, and
 * request->retry_after_ms is set. A request with rows may report THROTTLED in its rows instead.
 * @param request  may be NULL: a request of the node itself
 * @param now_us   STI_CLOCK_MONOTONIC
 * @return STI_OK, STI_E_UNAVAILABLE, STI_E_TIMED_OUT, STI_E_THROTTLED */
int brk_request_enter(struct broker *broker, const struct sti_request *request, uint64_t now_us,
                      uint32_t *retry_after_ms, struct sti_err *err);
/* Describe the refusal of a quota in `err`, and log it if it was not logged lately. */
int brk_quota_refused(struct broker *broker, const struct sti_request *request,
                      const struct quota_refusal *refusal, struct sti_err *err);
/* The deadline of a request; UINT64_MAX: none. */
static inline uint64_t brk_deadline_us(const struct sti_request *request)
{
    return request == NULL || request->deadline_us == 0 ? UINT64_MAX : request->deadline_us;
}
/* Has the client cancelled, or has the deadline passed?
 * @return STI_OK, STI_E_CANCELLED, STI_E_TIMED_OUT */
int brk_request_check_alive(const struct broker *broker, const struct sti_request *request);
/* Set request->retry_after_ms, if the caller wants it. */
void brk_retry_after(const struct sti_request *request, uint32_t retry_after_ms);
/* Log a change of a topic, with the client that requested it. */
void brk_log_change(struct broker *broker, const struct sti_topic_change *call, int operation,
                    int status, const struct sti_err *err);

#endif /* STREAMIT_BROKER_LIMITS_LIMITS_H */
