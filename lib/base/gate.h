/* gate.h -- the one place in which large batches are decompressed.
 *
 * A few kilobytes can decompress to STI_BATCH_INFLATED_MAX, and only decompressing them shows that.
 * So a thread first tries with a limit of GATE_FREE_BYTES. If the batch needs more, the thread frees
 * its buffer, waits at the gate, and starts again. It frees the large buffer before it leaves.
 *
 * Threads pass in their order of arrival, but an owner does not pass twice while another one waits.
 * An owner that has kept another one waiting then rests equally long. So two owners get equal time,
 * whatever the sizes of their batches, and a lone owner never waits.
 *
 * Threads. Waiting blocks the thread, so only tasks on the executor may enter, and turns (turns.h)
 * must limit their number. A task leaves before it returns, and never waits for another task inside.
 */
#ifndef STREAMIT_LIB_BASE_GATE_H
#define STREAMIT_LIB_BASE_GATE_H

#include <pthread.h>

#include "lib/base/list.h"
#include "lib/base/meter.h"
#include "streamit/plugin.h"
#include "streamit/record_batch.h"

enum { GATE_FREE_BYTES = STI_BATCH_SMALL_MAX, GATE_RESTS = 4, GATE_REST_MAX_US = 1000000 };

struct gate {
    pthread_mutex_t mu; /* a leaf; protects the fields below */
    pthread_cond_t passed;
    struct list waiting;
    bool taken;
    uint64_t owner, entered_us; /* of the last thread that has entered */
    struct gate_rest {
        uint64_t owner, until_us; /* CLOCK_MONOTONIC */
    } rests[GATE_RESTS];
};

/* The broker provides this interface, so that the transports of this tree use its gate and meter. */
#define GATE_ID "streamit.internal.gate"
enum { GATE_MAJOR = 2 };

struct gate_provider {
    struct sti_iface iface;
    struct gate *(*gate)(void *self);         /* borrowed until the provider is destroyed */
    const struct meter *(*meter)(void *self); /* likewise; NULL if the node pauses no client */
};

/* @return the meter of the node; NULL if it has none @thread a plugin's `start` */
static inline const struct meter *gate_bind_meter(const struct sti_host *host)
{
    struct sti_binding provider;
    if (host->bind(host->ctx, GATE_ID, NULL, GATE_MAJOR, 0, &provider, NULL) != STI_OK) {
        return NULL;
    }
    return ((const struct gate_provider *)provider.vtable)->meter(provider.self);
}

/* One user of a gate. Without a gate it never waits. */
struct gate_pass {
    struct gate *gate;
    uint64_t owner; /* ledger_owner_key */
    bool inside;
};

void gate_init(struct gate *gate);

/* No thread may wait or be inside. */
void gate_fini(struct gate *gate);

/* Wait until the place is free and the owner has rested, and take the place. */
void gate_enter(struct gate_pass *pass);

/* Free the place for the next thread. Does nothing unless the pass is inside. */
void gate_leave(struct gate_pass *pass);

/* Call sti_batch_iter_init_slices, and enter the gate if the batch is large. Afterwards call
 * gate_iter_end, also after an error. */
static inline int gate_iter_begin(struct gate_pass *pass, struct sti_batch_iter *iter,
                                  const struct sti_slice *slices, size_t count, struct sti_err *err)
{
    if (!pass->inside) {
        int rc = sti_batch_iter_init_slices(iter, slices, count, GATE_FREE_BYTES, err);
        if (rc != STI_E_MESSAGE_TOO_LARGE) {
            return rc;
        }
        sti_err_clear(err);
        sti_batch_iter_fini(iter);
        gate_enter(pass);
    }
    return sti_batch_iter_init_slices(iter, slices, count, STI_BATCH_INFLATED_MAX, err);
}

/* After a large batch, free the iterator's buffers and leave. Small buffers stay for the next one. */
static inline void gate_iter_end(struct gate_pass *pass, struct sti_batch_iter *iter)
{
    if (pass->inside) {
        sti_batch_iter_fini(iter);
        gate_leave(pass);
    }
}

#endif /* STREAMIT_LIB_BASE_GATE_H */
