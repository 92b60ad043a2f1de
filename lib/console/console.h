/* console.h -- the data of the web console, as JSON, without any HTTP library.
 *
 * A question names one answer and has arguments. It is answered on the executor, never on the
 * caller's thread, and one question after the other, so that the console uses at most one core. At
 * most CON_ACTIVE_MAX questions wait or are under way; further ones are refused at once. Every
 * answer has a limit on its rows.
 *
 *     cluster                          nodes, and how many partitions are in trouble
 *     topics   find, limit             those in trouble first
 *     topic    name, from              partitions with leader, replicas, in-sync replicas, offsets
 *     node     after                   state, health, figures, events behind number `after`
 *     groups                           the groups that the node owns, with their lag
 *     group    name                    members, and the offset of each partition
 *     records  topic, partition, before   the newest records, or those before an offset
 *     login                            who the caller is; an error if they have not authenticated
 *     access                           nothing; an error if the caller may not describe the cluster
 *
 * Another node may have the answer: the one that owns the group, the leader of the partition, or
 * the one that the argument `node` names. Then the console of that node answers, over
 * "streamit.peer".
 *
 * Rights. The broker authenticates and authorizes, as it does for every client. Records are shown
 * if `local` is set, or if the caller has authenticated.
 *
 * Lifecycle. The broker may be started after this plugin. So it is looked up when the node is
 * ready, and con_drain ends every question before any plugin is stopped.
 */
#ifndef STREAMIT_LIB_CONSOLE_CONSOLE_H
#define STREAMIT_LIB_CONSOLE_CONSOLE_H

#include <jansson.h>

#include "streamit/auth.h"
#include "streamit/plugin.h"
#include "streamit/request.h"

enum { CON_ACTIVE_MAX = 64 };

struct con;

/* The caller's memory until `done`, with everything that it points to. */
struct con_question {
    const char *what;            /* one of the names above */
    json_t *args;                /* an object of strings; freed by the console */
    struct sti_credentials from; /* mechanism NULL: `principal` has been authenticated */
    char principal[STI_PRINCIPAL_MAX + 1];
    bool local; /* the caller is on this machine */
    /* results */
    int status; /* STI_OK, or `err` says why not */
    struct sti_err err;
    bool login; /* refused, and to log in may help */
    char *body; /* JSON, malloc'ed: the caller frees it. NULL with an error */
    size_t len;
    /* Runs exactly once, on any thread, possibly within con_ask. */
    void (*done)(struct con_question *question);

    /* the console's */
    struct con *con;
    struct sti_task task;
    struct sti_request request;
    void (*next)(struct con_question *question); /* the next step of the answer */
    void *work;                                  /* the answer's */
    int32_t node_id;                             /* that has the answer */
};

/* Does the node have an auth plugin? Only in `create`; later ask con_authenticates. */
bool con_has_auth(const struct sti_host *host);
bool con_authenticates(const struct con *con);
/* @return NULL: no memory */
struct con *con_new(const struct sti_host *host);
/* With `peers`, answer other nodes too. @return STI_OK, or what streamit.peer returns */
int con_start(struct con *con, bool peers, struct sti_err *err);
void con_ask(struct con *con, struct con_question *question);
/* Refuse new questions, and wait for those under way. @return false: some still are */
bool con_drain(struct con *con, uint32_t deadline_ms);
/* After con_drain has returned true, or without con_start. NULL is ignored. */
void con_free(struct con *con);

#endif /* STREAMIT_LIB_CONSOLE_CONSOLE_H */
