/* streamit/broker_backlog.h -- interface "streamit.backlog": a plugin that stores the positions of
 * its readers itself provides it, so that the broker can say what a change takes from them.
 * Like broker.h, this header is tied to one release.
 */
#ifndef STREAMIT_BROKER_BACKLOG_H
#define STREAMIT_BROKER_BACKLOG_H

#include "streamit/plugin.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_BACKLOG_ID    "streamit.backlog"
#define STI_BACKLOG_MAJOR 0
#define STI_BACKLOG_MINOR 1

/* A session still needs the records of a partition from `offset` on. */
struct sti_backlog_position {
    uint32_t struct_size;
    int32_t partition;
    const uint8_t *topic_id; /* 16 bytes */
    int64_t offset;
    uint64_t session; /* from 1 on. The positions of a session follow one another */
};

struct sti_backlog {
    struct sti_iface iface; /* id STI_BACKLOG_ID */

    /* Visit the positions of all sessions of the cluster that may be behind. It does no I/O, and
     * `visit` takes no lock. Any thread.
     * @return STI_OK; STI_E_UNAVAILABLE (they are not known yet) */
    int (*positions)(void *self, void (*visit)(void *arg, const struct sti_backlog_position *at),
                     void *arg);
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_BACKLOG_H */
