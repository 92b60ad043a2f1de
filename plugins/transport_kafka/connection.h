/* connection.h -- a connection and the queue of its requests. Handlers need only request.h. */
#ifndef STREAMIT_TRANSPORT_KAFKA_CONNECTION_H
#define STREAMIT_TRANSPORT_KAFKA_CONNECTION_H

#include <netinet/in.h>

#include "codec/trim.h"
#include "lib/base/produce_window.h"
#include "lib/net/buffer_pool.h"
#include "request.h"

enum {
    KAFKA_SIZE_BYTES = 4,       /* the size in front of each frame */
    KAFKA_READ_BYTES = 64 << 10 /* the most that is read beyond the current frame */
};

#define KAFKA_OVER_PART "a request exceeds a quarter of memory_bytes_max"

/* Only the loop uses these fields, unless a comment says otherwise. */
struct kafka_conn {
    struct net_conn base; /* first */
    struct kafka_listener *listener;
    struct kafka_session session;
    char local_host[INET6_ADDRSTRLEN]; /* constant; "" unless listener->advertise_local */
    atomic_uint users;                 /* any thread: the requests, and the loop until `closed` */
    /* Any thread. Keeps a handler from ending while its `cancel` runs. It is recursive, because
     * `cancel` may end the handler itself. */
    pthread_mutex_t cancel_mu;
    struct list_node node;   /* in listener->conns */
    int socket;              /* any thread: a copy of base.fd, valid while `node` is linked */
    struct sti_usage *usage; /* of the client of the latest request; see net_usage_keep */

    /* input */
    uint8_t size[KAFKA_SIZE_BYTES];
    struct net_buffer *frame; /* the frame that is arriving; NULL until its size has arrived */
    size_t have;              /* bytes received of `size` or of `frame` */
    struct net_waiter waiter; /* for the memory of `frame` */
    struct net_buffer *rest;  /* input that was read ahead and has to wait, or NULL */
    size_t rest_pos;
    struct kafka_trim trim; /* fills `frame` if the request is too large; else `data` is NULL */
    size_t trim_left;       /* bytes of that request that have not arrived */
    bool reading, paused;
    bool had_request;      /* so the client does not use another protocol */
    bool ending;           /* no further request is read */
    uint64_t funded_us;    /* when `frame` got its memory */
    uint64_t resumed_us;   /* when the last pause ended */
    uint64_t throttled_us; /* nothing is read before this time; 0: not throttled */
    uint64_t sent_away_us; /* the first call of kafka_conn_send_away; 0: none */
    uint64_t checked_us;   /* the last check of the credentials */

    /* requests */
    struct list queue;            /* those that are not completely in the output, in order */
    struct kafka_request *holder; /* the request that the next one waits for, or NULL */
    uint32_t running;             /* requests whose handlers have not ended */
    uint32_t active;              /* those, and requests whose responses have not been sent */
    uint64_t unsent_bytes;
    /* The API of the running requests, if more of it may start meanwhile; else NULL. */
    const struct kafka_schema *overlapping;
    struct produce_window window; /* of the running requests */
    bool finished;                /* the last response is in the output */

    /* A partition that a Fetch was refused, and when. Any thread: see client_is_stuck in fetch.c. */
    _Atomic uint64_t refused_hash, refused_us;
};

extern const struct net_protocol kafka_protocol;

/* ---- connection.c */

/* Read no further request, and close after the responses to the earlier ones. */
void kafka_conn_fail(struct kafka_conn *conn, enum kafka_close why, const char *reason);
/* After kafka_conn_fail, if the node cannot serve now: end the connection with a TCP reset where
 * that is safe. franz-go retries after a reset. It takes an orderly close of a new connection for
 * missing TLS or SASL, and fails the records that wait in its buffer. */
void kafka_conn_reset(struct kafka_conn *conn);
/* Close the connection when the client pauses between requests, or else after a second. */
void kafka_conn_send_away(struct kafka_conn *conn);
/* A request has made progress: continue reading, if that is possible now. */
void kafka_conn_update(struct kafka_conn *conn);
/* Mark a connection without requests as idle, unless it may hold locks of a queue, which a close
 * would end.
 * @return the time at which to call this again, or UINT64_MAX */
uint64_t kafka_conn_check_idle(struct kafka_conn *conn);
/* The slot `disconnect` of struct sti_transport. @thread any */
void kafka_disconnect_waiting(void *self, uint32_t waited_ms);
/* Drop one of conn->users. @thread any */
void kafka_conn_leave(struct kafka_conn *conn);

/* ---- request.c */

/* The most bytes of memory_bytes_max that one frame, or one arena, may take; 0: no limit. */
uint64_t kafka_request_part(const struct kafka_listener *listener);
/* The size of the largest Produce request that the node has memory for, in bytes. Only one request
 * at a time exceeds kafka_request_part. */
uint64_t kafka_produce_bytes_max(const struct kafka_listener *listener);
/* Take over a complete frame, and start its request. */
void kafka_request_begin(struct kafka_conn *conn, struct net_buffer *frame);
/* True if the request waits for something that only its client needs. */
bool kafka_request_is_waiting(const struct kafka_request *request);
/* The connection drains or has closed: make the request end soon. */
void kafka_request_cancel(struct kafka_request *request);
/* Log that a Produce request of a connection that ends may not be stored. */
void kafka_conn_log_drop(const struct kafka_conn *conn, const char *reason);
/* Free a request that has ended and is not in the queue. */
void kafka_request_free(struct kafka_request *request);

#endif /* STREAMIT_TRANSPORT_KAFKA_CONNECTION_H */
