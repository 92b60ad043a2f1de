/* identity.h -- the identity of a data folder, and its lock: only one daemon may use it.
 *
 * Story. The folder is made when missing. As long as the node runs it holds two locks (flock): one
 * on the folder itself, which stays in force whatever is removed or renamed in it; and one on the
 * file `lock`, because a network file system keeps locks of folders from other machines. The file
 * also contains the holder's process id, for the message of a refusal. A file `identity` says
 * format version, disk id, cluster id and node id. It is made at the first start, written aside,
 * synced and renamed, and changes once at most, when the node joins a cluster. Making it waits for
 * the disk several times, so opening leaves that to datadir_identity_settle, which runs beside the
 * start of the instances; the node is not ready before it has returned.
 *
 *     format_version=1
 *     disk_id=<32 hex digits>      a random name of this folder; without it, the cluster id
 *     cluster_id=<32 hex digits>   nothing, until a node of a cluster has joined it
 *     node_id=1
 *     crc32=<8 hex digits, over the bytes of the lines before>
 *
 * Crash points. Before the rename: the next start makes a new identity; folders of instances may
 * exist, and nothing in them was acknowledged. After it: the identity stands.
 *
 * Failure. STI_E_IN_USE (another daemon), STI_E_PRECONDITION (another node's folder, or a newer
 * format), STI_E_DATA_LOSS (damaged file: never made again by itself), STI_E_IO. All name the
 * folder. Main thread, but for datadir_identity_settle and datadir_identity_join.
 */
#ifndef STREAMIT_LIB_DATADIR_IDENTITY_H
#define STREAMIT_LIB_DATADIR_IDENTITY_H

#include <pthread.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/status.h"

enum { DATADIR_IDENTITY_FORMAT = 1, DATADIR_CLUSTER_ID_LEN = 32 };

struct datadir_identity {
    int dir_fd, lock_fd; /* the folder and its file `lock`, both locked; -1: not held */
    int32_t node_id;
    char disk_id[DATADIR_CLUSTER_ID_LEN + 1];
    char cluster_id[DATADIR_CLUSTER_ID_LEN + 1]; /* @locks mu; "": in no cluster yet */
    pthread_mutex_t mu;                          /* held while the file is written */
    int created;          /* 1: this very call chose it, and datadir_identity_settle is due */
    const char *made;     /* in the path: the first folder that was made; NULL: none */
    const char *data_dir; /* the caller's */
};

/* Take the folder, and read its identity or choose one.
 * @param data_dir  absolute; outlives `out`
 * @param joins  a new folder gets its cluster id later, from datadir_identity_join */
int datadir_identity_open(const char *data_dir, int32_t node_id, bool joins,
                          struct datadir_identity *out, struct sti_err *err);
/* The folder belongs to a cluster from now on. @return STI_OK, STI_E_PRECONDITION (to another one),
 * STI_E_DISK_FULL, STI_E_IO. @thread any */
int datadir_identity_join(struct datadir_identity *identity, const char *cluster_id,
                          struct sti_err *err);
/* For tools, on the folder of a stopped node: it belongs to another cluster from now on.
 * @return STI_OK, STI_E_DISK_FULL, STI_E_IO */
int datadir_identity_replace(struct datadir_identity *identity, const char *cluster_id,
                             struct sti_err *err);
/* Make what was chosen, and the names of new folders, durable. Nothing to do: returns at once.
 * @return STI_OK, STI_E_IO. @thread any, one */
int datadir_identity_settle(struct datadir_identity *identity, struct sti_err *err);
/* The checksum of such small texts: CRC-32 as of zip and Ethernet. */
uint32_t datadir_identity_sum(const char *bytes, size_t len);
/* Let the folder go. The files stay. */
void datadir_identity_close(struct datadir_identity *identity);

#endif /* STREAMIT_LIB_DATADIR_IDENTITY_H */
