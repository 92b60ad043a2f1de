/* listener.h -- a listener of transport_http, its requests and its sessions.
 *
 * Two threads share the work. That of libmicrohttpd reads a request, and runs the handler's first
 * callback. If that responds, the response leaves at once. Otherwise the connection is suspended,
 * and the worker runs the later callbacks: it polls the gateway, and watches timers and clients.
 * The first thread also runs the worker's jobs once after a request has published, so a record that
 * is stored at once needs no second thread. Each thread holds `mu` while it works, and that guards
 * every field unless a comment says otherwise.
 *
 * Calls of the handler only change fields; http_request_settle acts on them afterwards. So no
 * callback runs inside another one.
 *
 * Locks: listener->gate > listener->mu > the handler's locks > request->mu > worker.mu. Other threads of the handler
 * never take listener->mu, so they may respond while they hold a lock that the callbacks take.
 */
#ifndef STREAMIT_TRANSPORT_HTTP_LISTENER_H
#define STREAMIT_TRANSPORT_HTTP_LISTENER_H

#include "lib/base/hash_table.h"
#include "lib/httpd/httpd.h"
#include "lib/httpd/parse.h"
#include "lib/httpd/web_pages.h"
#include "lib/net/listener.h"
#include "lib/net/watchdog.h"

enum {
    HTTP_SMALL_BYTES = 16 << 10, /* the limit on connections bounds bodies up to this size */
    HTTP_TIMEOUT_MS = 30000,     /* of a login, a record and a sync */
    HTTP_STATUS_CLASSES = 4      /* 2xx to 5xx */
};

#define HTTP_STOPPING "the HTTP listener is stopping"

/* The options; plugin.c has their table. */
struct http_conf {
    const char *handler, *host;
    int64_t port, advertised_port;
    struct sti_option_strings host_names, origins;
    int64_t max_message_bytes, memory_bytes_max;
    int64_t connections_max, connections_per_address_max;
    int64_t connection_idle_ms, stall_timeout_ms;
    struct tls_conf tls;
};

/* Something for the worker to run, with listener->mu held. */
struct http_job {
    struct list_node node; /* @locks worker.mu */
    struct http_listener *listener;
    void (*run)(struct http_job *job);
};

/* Something for the worker to run at a time, with listener->mu held. */
struct http_alarm {
    struct list_node node;
    uint64_t due_us;
    void (*ring)(struct http_alarm *alarm);
};

/* A list of alarms stays sorted. Alarms of one kind have similar delays, so adding is quick. */
enum http_alarm_kind {
    HTTP_ALARM_NOW, /* any alarm without a delay; it would have to pass all others of its kind */
    HTTP_ALARM_TIMER,
    HTTP_ALARM_WATCH,
    HTTP_ALARM_SESSION,
    HTTP_ALARM_LINGER,
    HTTP_ALARM_KINDS
};

/* A socket that the worker watches. `ready` runs with listener->mu held. */
struct http_watch {
    void (*ready)(struct http_watch *watch);
};

struct http_worker {
    pthread_t thread;
    int epoll_fd, wake_fd;
    struct list alarms[HTTP_ALARM_KINDS];
    uint64_t next_us; /* when it looks at the alarms again */
    bool must_end;

    pthread_mutex_t mu;
    struct list jobs; /* @locks mu */
    bool is_asleep;   /* it needs a write to wake_fd. @locks mu */
};

/* One instance. */
struct http_listener {
    /* These are constant while the threads run. */
    const struct sti_host *host;
    const struct http_conf *conf;
    const struct sti_gateway *gateway;
    const struct sti_http *handler;
    void *gateway_self, *handler_self;
    uint64_t secret[2]; /* for the digests of sessions */
    struct tls *tls;
    struct sti_metric *responses[HTTP_STATUS_CLASSES], *received_bytes, *sent_bytes;
    char advertised_host[256];

    /* These have locks of their own. */
    struct httpd http;
    struct net_memory memory;
    struct net_watchdog watchdog; /* callbacks hold `mu`, so they share one slot */
    atomic_int port;              /* 0: it does not listen yet */

    pthread_mutex_t gate; /* held while waiting for `mu`; see http_lock */
    pthread_mutex_t mu;
    struct http_worker worker;
    struct hash_table sessions;   /* those that new requests may join */
    struct hash_table publishers; /* by session and topic */
    struct list waiting;          /* for a login, the handler, or the reader of a stream */
    struct list lingering;        /* see linger.c */
    uint32_t lingering_count;
    bool is_draining, is_stopping;
};

/* The login of all requests with the same credentials and client address. */
struct http_session {
    struct hash_node node;
    struct http_job job;
    struct http_alarm retirement;
    uint64_t digest[2];
    uint32_t refs; /* of requests, of publishers that have records, and of `retirement` */
    bool is_listed;
    struct sti_gateway_client *client;
    struct sti_err end;           /* why the login has failed or ended; else its code is STI_OK */
    struct pool_account *account; /* NULL until the login has succeeded */
    struct list waiters;          /* requests that wait for the login */
    struct list publishers;
    uint32_t publisher_count;
    char principal[STI_PRINCIPAL_MAX + 1];
    char peer[HTTPD_PEER_SIZE]; /* of its first request */
};

enum http_phase {
    HTTP_HEADERS,
    HTTP_LOGIN,
    HTTP_BODY,
    HTTP_HANDLER, /* between the callbacks `request` and `closed` */
    HTTP_DONE     /* it has a response, or its client has gone */
};

/* The body of a response that is sent bit by bit. Its request has the status 0 while it is open,
 * 200 after a regular end, and any other after a failure. */
struct http_stream {
    bool is_begun;            /* it is set with request->mu held too */
    atomic_bool is_held_back; /* `write` has returned false, so `writable` is due */
    bool has_started;         /* the head is sent */
    bool has_socket;          /* stream.c writes to the suspended connection */
    bool is_full;             /* the socket has no room for the rest of `chunk` */
    bool is_cut;              /* nothing more can be sent */
    struct buffer chunk;
    size_t sent_len;    /* of `chunk` */
    size_t payload_len; /* the handler's bytes in it */
};

struct http_request {
    struct sti_http_request api; /* what the handler sees */
    _Atomic uint32_t refs;       /* of the connection, of holds, and of records without a result */
    struct http_job job;         /* its listener is gone once the connection has dropped its ref */
    struct MHD_Connection *connection;
    struct httpd_connection *client;
    enum http_phase phase;
    struct http_session *session;

    /* What was received. Only the thread of libmicrohttpd changes it, before HTTP_HANDLER. */
    void *target_memory, *header_memory;
    const char *target_error;
    char peer[HTTPD_PEER_SIZE], principal[STI_PRINCIPAL_MAX + 1];
    struct httpd_head head; /* its strings belong to the connection */
    enum httpd_sender sender;
    struct buffer body;
    size_t handler_bytes;     /* of `charge`; callbacks change it */
    bool is_dispatched;       /* the handler has got it */
    bool is_answered_early;   /* the response does not wait for the body */
    bool is_refused_by_event; /* the listener's error is sent as an event, with the status 200 */
    bool is_head;
    bool takes_chunks; /* it is not of HTTP/1.0 */
    bool is_queued;    /* libmicrohttpd has its response */

    /* What it waits for. */
    struct list_node in_waiting, in_session;
    struct http_alarm timer, watch_alarm;
    struct http_watch watch;
    bool is_suspended, is_watched;
    bool has_yielded; /* it has let libmicrohttpd come back once before it waits for its login */
    uint64_t unpublished;
    struct entry *last_entry;          /* the newest of those records, or NULL; see publisher.c */
    struct sti_gateway_client *reader; /* of its subscription, or NULL */
    bool has_subscribed;
    struct sti_err read_error; /* for `unsubscribed`, which is due unless the code is STI_OK */
    uint32_t retry_after_ms;
    atomic_bool is_woken; /* `woken` is due */
    struct http_stream stream;

    /* The response, and what other threads of the handler touch. @locks mu until `is_closed` */
    pthread_mutex_t mu;
    uint32_t holds;
    bool is_closed;         /* only the listener uses the following fields from now on */
    _Atomic int status;     /* 0: no response yet. It may be read without the lock */
    const char *broken;     /* a rule that the handler has broken, or NULL */
    struct buffer headers;  /* names and values, each with its zero */
    struct buffer response; /* the body; of a stream, what is in no chunk yet */
    struct pool_account *account;
    uint64_t charged_bytes;

    max_align_t state[]; /* of the handler */
};

/* ---- worker.c; @locks listener->mu held, unless stated otherwise */

/* Take listener->mu. A thread that has just released it cannot pass one that waits. @locks none */
void http_lock(struct http_listener *listener);
/* Start the thread, and end it after it has run all jobs. @locks none */
[[nodiscard]] int http_worker_start(struct http_listener *listener, struct sti_err *err);
void http_worker_stop(struct http_listener *listener);
/* Have a job run, unless it is queued already. This fits the gateway's `wake`. @thread any */
void http_job_post(void *job);
void http_job_cancel(struct http_job *job);
/* Run the jobs that are queued, on this thread. */
void http_jobs_run(struct http_listener *listener);
/* While a thread collects, the jobs that it posts do not wake this listener's worker. NULL ends that.
 * Afterwards it must run them, or call http_jobs_hand_on, which wakes the worker if a job is queued. */
void http_jobs_collect(const struct http_listener *listener);
void http_jobs_hand_on(struct http_listener *listener);
/* Set or move an alarm. To cancel it, remove its node. */
void http_alarm_set(struct http_listener *listener, enum http_alarm_kind kind,
                    struct http_alarm *alarm, uint64_t delay_ms);
/* Watch a socket for epoll events, until http_watch_end. @return false if that is not possible */
bool http_watch_begin(struct http_listener *listener, struct http_watch *watch, int fd,
                      uint32_t events);
void http_watch_end(struct http_listener *listener, int fd);

/* ---- exchange.c */

extern const struct httpd_callbacks http_callbacks;

/* Suspend the connection of a request, inside a callback of libmicrohttpd.
 * @locks listener->mu held */
void http_exchange_suspend(struct http_request *request);
/* End the wait of a request, and resume its connection. @locks listener->mu held */
void http_exchange_resume(struct http_request *request);

/* ---- request.c; @locks listener->mu held, unless stated otherwise */

/* Create a request with one reference, and drop one. @locks none */
struct http_request *http_request_new(struct http_listener *listener, const char *target);
void http_request_unref(struct http_request *request);
/* Respond in the listener's name, unless there is a response already. Any thread. */
__attribute__((format(printf, 3, 4))) void http_request_refuse(struct http_request *request,
                                                               int status, const char *format, ...);
/* The same for an error of a login or of the gateway. */
void http_request_refuse_for(struct http_request *request, const struct sti_err *err);
/* Run the callback `request`. */
void http_request_dispatch(struct http_request *request);
/* Run the callback `published`, and drop the record's reference. */
void http_request_published(struct http_request *request, uint64_t tag, int32_t partition,
                            int64_t offset, const struct sti_err *err);
/* Close a request that has its response or can never get one. Never inside a callback. An open
 * stream sends what is written. */
void http_request_settle(struct http_request *request);
/* End all that a request waits for, run `closed`, and resume its connection. May be called again. */
void http_request_close(struct http_request *request);

/* ---- stream.c; @locks listener->mu held. */

/* Create the response of a stream. @return NULL if memory has run out */
struct MHD_Response *http_stream_response(struct http_request *request);
/* Send what is written, if the socket has room. After the end, resume the connection. */
void http_stream_send(struct http_request *request);
/* True, once, if `write` has returned false and everything is sent since then. */
bool http_stream_take_room(struct http_request *request);
/* End a stream in the listener's name. Its client has a short time to read the rest. */
void http_stream_end(struct http_request *request);
/* End a stream now, and drop the rest. */
void http_stream_cut(struct http_request *request);

/* ---- session.c; @locks listener->mu held */

/* Find or begin the session of a login. The caller gets a reference. If the session has neither an
 * account nor an end, the requests in `waiters` are resumed when it gets one. */
struct http_session *http_session_join(struct http_listener *listener,
                                       const struct sti_gateway_login *login);
/* Open a further client of the gateway with the login of a session that has an account.
 * @return as sti_gateway.open_sibling; STI_E_UNAVAILABLE (the listener is stopping) */
[[nodiscard]] int http_session_open(const struct http_session *session,
                                    const struct sti_gateway_callbacks *callbacks, void *user,
                                    struct sti_gateway_client **out, struct sti_err *err);
/* Drop a reference. The worker frees the session after the last one. */
void http_session_unref(struct http_session *session);
/* Let all sessions end with their last request. */
void http_sessions_retire(struct http_listener *listener);

/* ---- publisher.c; @locks listener->mu held */

/* Queue a record. http_request_published follows, but never inside this call. */
void http_publish(struct http_request *request, const struct sti_gateway_message *message,
                  uint64_t tag);
/* Fail all records that have no result. */
void http_publishers_abort(struct http_listener *listener, const struct sti_err *why);
/* Free the publishers of a session, which have no records. */
void http_publishers_free(struct http_session *session);

/* ---- linger.c; @locks listener->mu held */

/* Keep a copy of a socket that is about to be closed, and discard its input for a short time. */
void http_linger(struct http_listener *listener, int fd);
void http_linger_end_all(struct http_listener *listener);

#endif /* STREAMIT_TRANSPORT_HTTP_LISTENER_H */
