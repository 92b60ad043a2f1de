/* internal.h -- what the files of the console share. */
#ifndef STREAMIT_LIB_CONSOLE_INTERNAL_H
#define STREAMIT_LIB_CONSOLE_INTERNAL_H

#include <pthread.h>
#include <string.h>

#include "console.h"
#include "streamit/broker.h"
#include "streamit/peer.h"

enum {
    CON_ROWS_MAX = 1000,  /* of one answer */
    CON_TIMEOUT_MS = 3000 /* of a question */
};

struct con_logins {
    uint8_t waiting;
    bool failed; /* the last one */
};

struct con {
    const struct sti_host *host;
    struct sti_binding broker;     /* vtable NULL: not looked up yet. @thread strand */
    struct sti_binding peer;       /* vtable NULL: the node is alone */
    struct con_peer *peers;        /* @thread strand */
    struct con_logins logins[256]; /* by a hash of the address. @thread strand */
    uint32_t login_count;          /* of all addresses. @thread strand */
    struct sti_strand strand;      /* questions begin on it */
    struct sti_task last;          /* of the strand */
    pthread_mutex_t mu;            /* a leaf, for what is below */
    pthread_cond_t idle;
    uint32_t active;
    bool started, closed, strand_gone;
    bool auth; /* callers can authenticate. Constant */
};

static inline const struct sti_broker *con_broker(const struct con_question *q)
{
    return sti_broker_of(&q->con->broker);
}

/* End a question. `out` is given; NULL: memory has run out. */
void con_finish(struct con_question *q, json_t *out);
void con_finish_text(struct con_question *q, char *body, size_t len);
void con_fail(struct con_question *q, int status, const struct sti_err *err);
/* Go on with `next` on the strand. */
void con_continue(struct con_question *q, void (*next)(struct con_question *q));

/* Audit a refusal that the broker has not seen. @return err->code */
int con_refused(const struct con_question *q, const char *action, const char *resource,
                const char *name, const struct sti_err *err);
/* May the caller describe the cluster? If not, the question has ended. */
bool con_may_describe(struct con_question *q);

/* An argument; NULL: there is none. */
const char *con_arg(const struct con_question *q, const char *name);
/* The same as a number, `otherwise` if it is none. */
int64_t con_number(const struct con_question *q, const char *name, int64_t otherwise);
/* A text of a client's: bytes that are not UTF-8 become '?'. */
json_t *con_text(const char *text);

/* peers.c: other nodes. con_peers_hang_up is called when nothing is under way. */
int con_peers_serve(struct con *con, struct sti_err *err);
void con_peers_withdraw(struct con *con);
void con_peers_hang_up(struct con *con);
/* Ask the node q->node_id. @thread strand */
void con_forward(struct con_question *q);
/* Nobody says who asks. */
static inline bool con_is_anonymous(const struct con_question *q)
{
    return strcmp(q->principal, STI_PRINCIPAL_ANONYMOUS) == 0;
}
/* Has another node asked this one? Then it must not ask a third. */
static inline bool con_is_forwarded(const struct con_question *q)
{
    return q->from.mechanism == NULL;
}

/* The answers. Each ends its question, now or later. */
void con_cluster(struct con_question *q);
void con_topics(struct con_question *q);
void con_topic(struct con_question *q);
void con_node(struct con_question *q);
void con_groups(struct con_question *q);
void con_group(struct con_question *q);
void con_records(struct con_question *q);

#endif /* STREAMIT_LIB_CONSOLE_INTERNAL_H */
