/* identity.h -- the identity of a data folder, and the lock that keeps a second daemon out.
 *
 * A missing folder is created. A running node holds two locks (flock). One is on the folder itself,
 * and holds even if files are removed or renamed. The other is on the file `lock`, because network
 * file systems do not share locks of folders between machines. That file also contains the holder's
 * process id, for error messages.
 *
 * The file `identity` is created at the first start: written under another name, synced and
 * renamed. It changes at most once, when the node joins a cluster. Creating it takes several syncs,
 * so datadir_identity_sync does that while the instances start; the node is ready only
 * afterwards.
 *
 *     format_version=1
 *     disk_id=<32 hex digits>      a random name of this folder; if absent, the cluster id
 *     cluster_id=<32 hex digits>   empty until the node has joined a cluster
 *     node_id=1
 *     crc32=<8 hex digits, over the bytes of the lines before>
 *
 * After a crash before the rename, the next start creates a new identity. Folders of instances may
 * exist, but nothing in them was acknowledged.
 *
 * Errors name the folder: STI_E_IN_USE (another daemon), STI_E_PRECONDITION (another node's folder,
 * or a newer format), STI_E_DATA_LOSS (a corrupted file, which is never replaced automatically),
 * STI_E_IO. Main thread, except where a function says otherwise.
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
    int created;          /* 1: it is new, and datadir_identity_sync must write it */
    const char *made;     /* points into data_dir: the first folder that was created, or NULL */
    const char *data_dir; /* borrowed from the caller */
};

/* Lock the folder, and read its identity or choose a new one.
 * @param data_dir  absolute; must outlive `out`
 * @param joins     a new folder gets its cluster id later, from datadir_identity_join */
[[nodiscard]] int datadir_identity_open(const char *data_dir, int32_t node_id, bool joins,
                                        struct datadir_identity *out, struct sti_err *err);
/* Return the error that datadir_identity_open would find in an existing folder or its file,
 * except STI_E_IN_USE. It writes nothing, and locks only a folder that it cannot write. */
[[nodiscard]] int datadir_identity_check(const char *data_dir, int32_t node_id,
                                         struct sti_err *err);
/* Store the cluster id.
 * @return STI_OK, STI_E_PRECONDITION (it belongs to another cluster), STI_E_DISK_FULL, STI_E_IO
 * @thread any */
[[nodiscard]] int datadir_identity_join(struct datadir_identity *identity, const char *cluster_id,
                                        struct sti_err *err);
/* Replace the cluster id. For tools that work on a stopped node.
 * @return STI_OK, STI_E_DISK_FULL, STI_E_IO */
[[nodiscard]] int datadir_identity_replace(struct datadir_identity *identity,
                                           const char *cluster_id, struct sti_err *err);
/* Write and sync a new identity and the names of new folders. Returns at once if there are none.
 * @return STI_OK, STI_E_IO
 * @thread any, one at a time */
[[nodiscard]] int datadir_identity_sync(struct datadir_identity *identity, struct sti_err *err);
/* The checksum of the small files of a data folder: CRC-32, as in zip and Ethernet. */
uint32_t datadir_identity_sum(const char *bytes, size_t len);
/* Unlock the folder. The files stay. */
void datadir_identity_close(struct datadir_identity *identity);

#endif /* STREAMIT_LIB_DATADIR_IDENTITY_H */
