/* http2_internal.h -- lib/http2 inside. README.md has the whole picture.
 *
 * Everything here runs on the thread of one loop, except where a comment says "any thread". What
 * other threads want reaches the loop as an `ask` (loop.c): a node of a list without a lock, in the
 * memory of the thing that it concerns.
 */
#ifndef STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H
#define STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H

#include <netinet/in.h>
#include <nghttp2/nghttp2.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/uio.h>

#include "http2.h"
#include "lib/base/list.h"
#include "lib/tls/tls.h"
#include "streamit/engine.h"

enum {
    FRAME_HEADER = 9,
    PREFIX = 5, /* of a gRPC message: compressed or not, length */
    PREFACE = 24,
    STREAM_WINDOW = (1 << 20) + (64 << 10), /* so much of a message may come unasked */
    CONNECTION_WINDOW = 1 << 30,            /* no limit: streams have theirs */
    WINDOW_AT_START = 65535,
    FRAME_IN_MAX = 1 << 20,
    HEADER_BYTES_MAX = 16 << 10, /* of one call, decoded, with 32 bytes for each header */
    HEADER_BLOCK_MAX = 64 << 10, /* of one call, on the wire */
    HEADERS_MAX = HEADER_BYTES_MAX / 32,
    SCRATCH = 32 << 10,
    BULK_MIN = 64 << 10, /* a large message, or frame */
    OUT_PIECES = 128,
    OUT_BYTES = 36 << 10,
    PEER_MAX = 64,
    POOL_CLASSES = 64,
    ADDRESS_BUCKETS = 256
};

/* ---- lists: a link is zero while it is in none ----------------------------------------------- */

struct link {
    struct link *next, *prev;
};

static inline void link_init(struct link *list)
{
    list->next = list->prev = list;
}

static inline bool link_in(const struct link *link)
{
    return link->next != NULL;
}

static inline struct link *link_first(const struct link *list)
{
    return list->next != list ? list->next : NULL;
}

static inline void link_add(struct link *list, struct link *link)
{
    link->next = list;
    link->prev = list->prev;
    list->prev->next = link;
    list->prev = link;
}

static inline void link_del(struct link *link)
{
    if (link->next != NULL) {
        link->next->prev = link->prev;
        link->prev->next = link->next;
        link->next = link->prev = NULL;
    }
}

/* Move all of `list` to `now`, to work it off while others are added. */
static inline void link_take(struct link *list, struct link *now)
{
    link_init(now);
    if (link_first(list) != NULL) {
        *now = *list;
        now->next->prev = now->prev->next = now;
        link_init(list);
    }
}

/* ---- what other threads ask of a loop -------------------------------------------------------- */

struct ask {
    struct ask *next;
    void (*run)(struct ask *ask);
};

/* ---- memory (memory.c) ----------------------------------------------------------------------- */

/* A received message. The slice that the user gets points to `data`. */
struct buffer {
    struct sti_shared shared; /* first */
    uint32_t size_class;      /* of the pool, or none */
    struct conn *conn;        /* a reference: who is charged for it */
    uint64_t charged;         /* bytes, given back with the buffer */
    bool granted;             /* all of its bytes may come */
    struct buffer *next;
    size_t len;
    uint8_t *data;
};

struct pool {
    pthread_mutex_t mu;
    struct {
        struct buffer *first;
        uint32_t count, least; /* least: since the last trim */
    } classes[POOL_CLASSES];   /* mu */
    atomic_uint_fast64_t bytes, trimmed_us;
};

enum room { ROOM, ROOM_NOT_CONNECTION, ROOM_NOT_NODE };

/* Any thread. `must`: whatever the limit of the connection, or of the node, is. */
enum room h2_room_take(struct conn *conn, uint64_t bytes, bool conn_must, bool node_must);
void h2_room_give(struct conn *conn, uint64_t bytes); /* any thread */
struct buffer *h2_buffer_new(struct conn *conn, size_t len);
void h2_buffer_free(struct buffer *buffer); /* any thread */
void h2_pool_trim(struct pool *pool, uint64_t now_us, bool all);

/* ---- a node (node.c) ------------------------------------------------------------------------- */

union h2_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

struct address { /* how many connections come from it */
    struct address *next;
    uint64_t hash;
    uint32_t count;
};

struct h2 {
    const struct sti_host *host;
    const struct h2_conf *conf; /* own_conf: buffers may outlive the user's */
    struct h2_conf own_conf;
    const struct h2_events *events;
    void *ctx;
    nghttp2_option *option;
    nghttp2_session_callbacks *callbacks;
    struct pool pool;
    struct loop *loops; /* conf->loops of them */
    int listener;       /* -1: none. The first loop accepts */
    int spare;          /* a descriptor to give up when no other is left */
    atomic_uint refs;   /* the user's, and one for each connection */
    atomic_uint next_loop;
    atomic_uint_fast64_t next_connection;
    atomic_uint_fast64_t held, granted; /* bytes; messages that have all their room */
    atomic_uint_fast64_t waiting;       /* messages without */
    atomic_uint_fast64_t connections, calls;
    atomic_uint_fast64_t refused, refused_address, evicted, sent_away, stalled;
    pthread_mutex_t mu;
    pthread_cond_t cond;
    bool started, stopped;                      /* mu */
    unsigned running;                           /* mu: threads that have not ended */
    unsigned threads;                           /* that were started */
    struct address *addresses[ADDRESS_BUCKETS]; /* mu */
};

int h2_start(struct h2 *h2, struct sti_err *err); /* any thread */
void h2_unref(struct h2 *h2);                     /* any thread */

/* ---- a loop (loop.c) ------------------------------------------------------------------------- */

/* What loops do for each other in their next pass. */
enum want {
    WANT_EVICT = 1,       /* descriptors are short: close an idle connection */
    WANT_GIVE_WAY = 2,    /* memory is short: end a message that stands still */
    WANT_WAITING_TOO = 4, /* ... also one that waits for room */
    WANT_LOOK = 8         /* memory has been given back: look at `waiting` */
};

struct loop {
    struct h2 *h2;
    unsigned index;
    pthread_t thread;
    int epoll, wake;
    _Atomic(struct ask *) asked; /* latest first */
    atomic_bool sleeping;
    atomic_uint wanted; /* of enum want */
    atomic_int stop;    /* 1: let calls end; 2: cut off the rest */
    int stop_seen;
    bool deaf;          /* the listener is not watched for a moment */
    unsigned resolving; /* lookups of names on the executor */
    uint64_t now_us;
    uint64_t check_us; /* when the next connection or call may be due */
    uint8_t *scratch;
    struct headers *spare_headers;
    struct out *spare_out;
    struct link conns;
    /* Connections without a call, who never had one first, in the order in which they make room for
     * others. */
    struct link fresh, idle;
    struct link dirty;      /* connections that may have something to send */
    struct link dead;       /* closed ones, freed when no event can name them */
    struct link waiting;    /* calls whose messages wait for memory */
    struct link incoming;   /* calls with messages not handed on; who moved last is last */
    struct link later;      /* calls, see h2_call_later */
    struct link handshakes; /* connections whose TLS handshake can continue */
};

extern _Thread_local struct loop *h2_here; /* the loop that this thread runs, or NULL */

/* Any thread. `ask` belongs to the loop until run() is entered. @return false: the loop has ended
 */
bool h2_ask(struct loop *loop, struct ask *ask);
void h2_wake(struct loop *loop); /* any thread */
/* Of all loops but `tried`, which may be NULL. Any thread. */
void h2_want(struct h2 *h2, const struct loop *tried, unsigned what);
void *h2_loop_main(void *arg);        /* the loop */
void h2_loop_fini(struct loop *loop); /* the memory that it keeps ready */
void h2_loop_pass(struct loop *loop); /* one turn of it; the fuzzer has no threads */
/* Look after time at `us` at the latest. */
void h2_check_at(struct loop *loop, uint64_t us);
/* Something is under way that may not stand still for longer than stall_ms. */
void h2_stall_begins(struct loop *loop);

/* ---- a connection (connection.c) ------------------------------------------------------------- */

struct out_piece {
    const uint8_t *data; /* NULL: of the file */
    uint64_t len, file_pos;
    int fd;
};

/* What a connection is about to send; it has one only while there is something. */
struct out {
    unsigned first, count;
    size_t bytes_len;
    struct out_piece pieces[OUT_PIECES];
    uint8_t bytes[OUT_BYTES]; /* frame headers, small messages, whatever nghttp2 writes */
};

struct conn {
    atomic_uint refs; /* the loop's, one for each call and each buffer */
    atomic_uint_fast64_t held, granted;
    struct h2 *h2;
    struct loop *loop;
    struct ask ask; /* to be taken in by its loop */
    struct link link, idle_link, dirty_link, handshake_link;
    int fd; /* -1: closed, or not connected yet */
    uint64_t number, address;
    char peer[PEER_MAX];
    nghttp2_session *session; /* NULL: not connected yet */
    struct tls_session *tls;  /* NULL: plain. Without `session`: in its handshake */
    struct dialing *dialing;  /* connects still */
    const char *refusal;      /* its calls are refused: why */
    char broken[160];         /* why it is about to be closed */
    struct link calls;
    bool dialed, served;
    bool refused;  /* dialed: nobody listens at the address */
    bool blocked;  /* the socket takes no more until epoll says so */
    bool watching; /* epoll shall say so */
    bool retiring; /* takes no new calls */
    bool closed;
    bool closing;                         /* closes as soon as its last words are sent */
    struct address *from;                 /* where it is counted, or NULL */
    uint64_t begun_us, heard_us, idle_us; /* idle_us: since when it has no call */
    uint64_t moved_us;                    /* when the socket took something */
    uint64_t pinged_us, ping_ok_us, retire_us;
    uint32_t ping_strikes;
    uint64_t resets, reset_us; /* and what costs as much (session.c), and the last one */
    struct {                   /* the frame that is coming in */
        uint8_t header[FRAME_HEADER], update[4];
        uint8_t have, preface_left, pad;
        bool pad_known, ignored;
        uint32_t left;
        bool bulk;            /* the latest message was large */
        const char *foreign;  /* what the client does instead of HTTP/2, for the log */
        struct h2_call *call; /* of DATA */
    } in;
    int32_t newest;       /* stream that the other side has begun */
    uint32_t block_bytes; /* of HEADERS and CONTINUATION since the last END_HEADERS */
    struct headers *headers;
    uint64_t credit;    /* received and not yet given back to the connection's window */
    int64_t window_out; /* what the other side takes of DATA */
    uint32_t stream_window_out, frame_out_max;
    struct out *out;
    uint64_t queued, sent;                  /* bytes of all time */
    struct message *leaving, **leaving_end; /* until `sent` reaches them */
    struct link sending;                    /* calls that have something to send, and may */
    struct link granting;                   /* calls that may get more of their window */
};

struct conn *h2_conn_new(struct loop *loop, int fd);
void h2_conn_ref(struct conn *conn);   /* any thread */
void h2_conn_unref(struct conn *conn); /* any thread */
/* Take a connected socket in and begin to speak HTTP/2. */
int h2_conn_open(struct conn *conn);
void h2_conn_close(struct conn *conn);
void h2_conn_broken(struct conn *conn, const char *why); /* keeps the first reason */
void h2_conn_fail(struct conn *conn, const char *why);   /* both */
/* Ask the other side to make no more calls here; close when there is none. */
void h2_conn_retire(struct conn *conn);
void h2_conn_last_call(struct conn *conn); /* it has heard that */
/* Close it when what nghttp2 says about `error` is sent. */
void h2_conn_end(struct conn *conn, uint32_t error);
/* The same, for what the other side did. */
void h2_conn_send_away(struct conn *conn, uint32_t error);
void h2_conn_dirty(struct conn *conn);
/* It has no call any more, or has one again. */
void h2_conn_idle(struct conn *conn);
void h2_conn_busy(struct conn *conn);
/* Send, and close it when that is due. */
void h2_conn_settle(struct conn *conn);
/* Keepalive, idle time, stalled calls, deadlines. @return when to look again */
uint64_t h2_conn_check(struct conn *conn);
int h2_conn_watch(struct conn *conn, int op, uint32_t events);

/* accept.c */
bool h2_evict(struct loop *loop); /* close the connection that has been idle for longest */
void h2_accept(struct loop *loop);
void h2_listener_watch(struct loop *loop, bool on);
void h2_accepted(struct ask *ask); /* a new connection has reached its loop */
void h2_address_leave(struct conn *conn);

/* handshake.c */
int h2_handshake_begin(struct conn *conn); /* 0, or -1: close the connection */
void h2_handshake_event(struct conn *conn);
void h2_handshakes_run(struct loop *loop);
uint64_t h2_handshake_check(struct conn *conn); /* @return when to look again */

/* frames_in.c. 0, or -1: close the connection */
int h2_conn_read(struct conn *conn);
void h2_grant(struct h2_call *call); /* let the other side send more, when that is due */
int64_t h2_grant_due(const struct h2_call *call);

/* out.c. 0, or -1: close the connection */
int h2_conn_flush(struct conn *conn);
void h2_out_drop(struct conn *conn);
void h2_call_queue(struct h2_call *call); /* it may have something to send */
void h2_window_out(struct conn *conn, int32_t stream, uint32_t more);
/* All that will be sent of the message is in `out`. */
void h2_message_leaves(struct conn *conn, struct message *message);

/* socket.c: the only place that reads and writes a connection. */
ssize_t h2_socket_read(struct conn *conn, struct iovec *iov, int count);
ssize_t h2_socket_write(struct conn *conn, struct iovec *iov, size_t count, bool more);
ssize_t h2_socket_file(struct conn *conn, int fd, uint64_t pos, uint64_t len);
/* Bytes of a file that cannot go by sendfile. @return false: not all could be read */
bool h2_file_read(int fd, uint64_t pos, void *to, size_t len);
ssize_t h2_socket_encrypt(struct conn *conn, const struct out_piece *pieces, size_t count);
bool h2_socket_pending(const struct conn *conn); /* read again: epoll will not report it */

/* ---- headers (headers.c) --------------------------------------------------------------------- */

struct headers {
    bool too_many;
    size_t used, counted, count;
    struct h2_header rows[HEADERS_MAX];
    char text[HEADER_BYTES_MAX];
};

/* nghttp2 copies what it is given. */
#define H2_FIELD(text, data, len)                                                                  \
    ((nghttp2_nv){.name = (uint8_t *)(uintptr_t)(text),                                            \
                  .value = (uint8_t *)(uintptr_t)(data),                                           \
                  .namelen = sizeof(text) - 1,                                                     \
                  .valuelen = (len)})

/* The first fields of an answer, which an ending without a message before it needs as well. */
enum { ENDING_HEADERS = 3 };

/* A status on its way out, with its trailers as they go on the wire. */
struct ending {
    int code;
    char digits[4];
    const char *message; /* as it was given */
    size_t count;        /* of all fields */
    nghttp2_nv fields[]; /* ENDING_HEADERS, then the trailers */
};

void h2_headers_add(struct headers *headers, const uint8_t *name, size_t name_len,
                    const uint8_t *value, size_t value_len);
const char *h2_headers_find(const struct headers *headers, const char *name);
/* Take out what belongs to HTTP and gRPC, decode binary values. */
void h2_headers_user(struct headers *headers);
uint64_t h2_timeout_us(const char *text);
void h2_percent_decode(char *text);
size_t h2_field_size(const struct h2_header *header);
char *h2_field_put(nghttp2_nv *field, char *at, const struct h2_header *header);
size_t h2_ending_size(const struct h2_status *status);
struct ending *h2_ending_put(void *at, const struct h2_status *status);

/* session.c: what nghttp2 is told, and tells */
int h2_session_setup(struct h2 *h2);
int h2_session_new(struct conn *conn);
void h2_headers_done(struct loop *loop, struct headers *headers);

/* ---- messages and calls (call.c) ------------------------------------------------------------- */

/* Something to send, in one piece of memory with its slices and the bytes that were copied. */
struct message {
    struct ask ask; /* first */
    struct message *next;
    struct h2_call *call;  /* a reference; NULL: nobody is told when it has left */
    struct ending *ending; /* the status behind it */
    uint64_t len, left;    /* bytes, those that are not in `out` yet */
    uint64_t leaves_at;    /* conn->sent then */
    uint64_t pos;          /* in the current slice */
    uint32_t at, count;
    bool last; /* nothing follows */
    struct sti_slice slices[];
};

struct h2_call {
    atomic_uint refs;
    struct conn *conn; /* a reference */
    struct loop *loop;
    void *user;
    struct ask ask;
    atomic_uint asked; /* and not done yet: see run_call */
    atomic_bool cut_asked, finish_asked;
    struct ending *cut; /* NULL: memory was short */
    /* From here on the loop's alone. */
    struct link link, sending_link, granting_link, waiting_link, incoming_link, later_link;
    int32_t stream;
    bool dialed, closed;
    bool streaming; /* nghttp2 has the stream */
    bool in_ended;  /* the other side sends no more */
    bool open;      /* headers shall be sent, whether there is a message or not */
    bool headers_sent;
    bool last_queued; /* the last message is in `out` or gone */
    uint64_t deadline_us;
    uint64_t in_us, out_us; /* when a message moved last */
    /* messages in */
    uint8_t prefix[PREFIX], prefix_have;
    struct buffer *in;
    size_t in_have;
    uint64_t step_us; /* when it was put at the end of loop->incoming */
    size_t step_at;   /* in_have then */
    int64_t window_in;
    uint64_t message_max;
    struct buffer *ready, **ready_end; /* until the user reads them */
    uint64_t ready_bytes;
    unsigned reads;
    /* messages out */
    struct message *out, **out_end;
    int64_t window_out;
    void (*later)(struct h2_call *call);
    /* of a dialed call */
    struct dial_request *request;
    struct headers *trailers; /* the end has come; told when all messages were read */
};

struct h2_call *h2_call_new(struct conn *conn);
void h2_call_begin(struct conn *conn, int32_t stream, bool ended);
void h2_call_lost(struct h2_call *call, const struct h2_status *status); /* by its connection */
/* End it from within the layer: with a status if that is possible, else by a reset. */
void h2_call_refuse(struct h2_call *call, int code, const char *text);
int h2_call_submit_ending(struct h2_call *call, const struct ending *ending);
void h2_call_in_ended(struct h2_call *call);
void h2_call_answered(struct h2_call *call, bool ended); /* of a dialed one: conn->headers */
void h2_call_stream_closed(struct h2_call *call, uint32_t error);
void h2_message_free(struct message *message);
void h2_message_left(struct message *message); /* the operating system has all of it */

/* message_in.c */
void h2_call_data(struct h2_call *call, const uint8_t *data, size_t len);
void h2_call_filled(struct h2_call *call, size_t len);
void h2_call_deliver(struct h2_call *call);
void h2_call_drop_in(struct h2_call *call);
void h2_waiting_look(struct loop *loop);
/* @param waiting_too  messages that wait for room may be ended as well */
bool h2_give_way(struct loop *loop, const struct conn *conn, bool waiting_too);

/* dial.c */
void h2_dial_event(struct conn *conn);          /* the socket of a connection that is being made */
uint64_t h2_dial_check(struct conn *conn);      /* @return when to look again */
void h2_dial_handshake_done(struct conn *conn); /* without conn->tls: the other side has no TLS */
void h2_dial_drop(struct conn *conn);

#endif /* STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H */
