/* pauses.h -- the load of each owner of topics, and the state of the pauses. See pauses.c. */
#ifndef STREAMIT_BROKER_PARTITION_PAUSES_H
#define STREAMIT_BROKER_PARTITION_PAUSES_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "broker/common/ticker.h"
#include "lib/base/meter.h"

enum { BRK_LOADS = 2048 }; /* slots for the owners of topics */

/* The period of pauses.c is not a round number, so that client timers do not align with it. */
enum {
    BRK_SAMPLE_US = 9700,
    BRK_OPEN_TICKS = 5,
    BRK_PERIOD_TICKS = 10,
    BRK_PERIOD_US = BRK_PERIOD_TICKS * BRK_SAMPLE_US
};

/* The work of one owner of topics: pauses.c. Only the ticker uses the fields that are not atomic. */
struct brk_load {
    _Atomic uint32_t busy;             /* partitions, calls, and requests with markers */
    _Atomic uint32_t appending;        /* those with a batch to append, unless paused */
    _Atomic uint32_t markers;          /* the sum of `markers` of its partitions */
    _Atomic uint32_t markers_sent;     /* by this node's coordinators, and not answered yet */
    _Atomic uint64_t snapshot_bytes;   /* that wait to be written: idempotence.c */
    _Atomic uint64_t refusals_paid_us; /* end of its debt for refusals: joins.c */
    _Atomic uint64_t journal_paid_us;  /* end of its debt for large writes: journal/backlog.c */
    _Atomic uint64_t time_paid_us;     /* end of its debt at the meter */
    _Atomic(struct brk_load *) writer; /* in this period; if possible, one without that debt */
    _Atomic uint32_t appends[BRK_PERIOD_TICKS]; /* in each tick of this period */
    _Atomic uint64_t open_bytes, later_bytes;   /* in the open part of this period, and after it */
    _Atomic uint64_t early_bytes;               /* while the ticker does not run */
    _Atomic uint64_t backlog;                   /* the sum of append.backlog of its partitions */
    _Atomic uint64_t backlog_max;               /* appends wait above this; 0: no limit */
    _Atomic uint64_t replicated;                /* bytes that have left `backlog` in this period */
    _Atomic uint64_t caught_up;    /* read by each follower outside the ISR in this period */
    _Atomic int64_t allowance;     /* bytes that it may append while they catch up */
    _Atomic bool catching_up;      /* `allowance` applies in this period */
    _Atomic uint32_t reported;     /* its load on another node, where it is heavy */
    _Atomic uint64_t reported_us;  /* when that was reported */
    uint64_t report_us;            /* the earliest time of this node's next report */
    uint32_t elsewhere;            /* `reported` in this period, if it has worked here; else 0 */
    uint64_t open_sum, period_sum; /* of the load in each tick: in the open part, and in all */
    uint64_t busy_sum;             /* `period_sum` of the last period, without the bytes */
    uint32_t misses;               /* pauses that did not help it, less a credit for the others */
    uint32_t pause_appends;        /* in the last period whose pause was judged for it */
    uint32_t slowed_periods;       /* in a row, with less than half of that rate */
    bool asks;                     /* heavier owners may be paused for it in this period */
    _Atomic uint32_t worked_us;    /* when bytes were last done, from the start of this period */
    _Atomic uint32_t lead_us;      /* its pause begins this long before the open part ends */
    _Atomic bool paused;           /* in the pause of this period */
    _Atomic bool calls_paused;     /* the meter returns the pause of this period */
    _Atomic bool syncs_soon;       /* its appends request early syncs in this period */
    _Atomic bool owes_disk;        /* its appends wait for this whole period */
    bool heavy_on_disk;            /* it is heavy, so its awaited syncs cause no debt */
    bool waits_for_disk;           /* it is not heavy, and has an awaited sync in this tick */
    bool competes_for_disk;        /* it is heavy, and syncs of others were awaited lately */
    uint8_t others_waited;         /* periods for which the last such sync still counts */
    uint32_t disk_debt;            /* in ticks */
    uint32_t disk_periods;         /* in a row, with `owes_disk` */
    _Atomic uint32_t background_syncs, awaited_syncs; /* that run now */
    _Atomic uint32_t syncs;               /* all that run now, also those of its followers */
    uint32_t sync_ticks;                  /* of this period, in which one of them ran */
    uint32_t wide_periods;                /* for which it still counts as wide */
    _Atomic uint32_t syncing_appends;     /* in this period: appends that cause a sync */
    _Atomic uint32_t syncing_appends_max; /* further ones wait; 0: no limit */
};

struct brk_pauses {
    bool enabled; /* only with authentication: otherwise each topic is its own owner */
    struct brk_ticker ticker;
    struct meter meter;
    _Atomic bool overdrawn; /* a client has been in debt at the meter in this period */
    _Atomic bool ticking;
    _Atomic uint32_t internal_syncs; /* awaited syncs of internal topics that run now */
    _Atomic bool shared;             /* several owners have appended since the ticker last ended */
    _Atomic(struct brk_load *) last; /* the first of them */
    bool pausing;                    /* this period has a pause. @thread ticker */
    uint32_t lone_periods;           /* in a row, with one active owner. @thread ticker */
    double heavy_load;               /* an owner is heavy from this load on. @thread ticker */
    uint64_t appending_sum;          /* of all loads in each open tick. @thread ticker */
    uint32_t late_ticks;             /* of this period, before the ticker began. @thread ticker */
    uint64_t tick;                   /* of the last run; 0: it has ended. @thread ticker */
    pthread_mutex_t mu;              /* a leaf; protects the queue */
    struct sti_task *first, *newest; /* the queue of tasks that wait for the end of the pause */
    _Atomic uint64_t owners[BRK_LOADS]; /* of `loads`: see owner_slot */
    struct brk_load loads[BRK_LOADS];
};

#endif /* STREAMIT_BROKER_PARTITION_PAUSES_H */
