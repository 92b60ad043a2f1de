/* bench.h -- the load generator of `streamit bench`, without its options and reports.
 *
 * Each producer and consumer has its own thread and libstreamit object; they share one or more
 * clients. Latencies are measured in an open loop: from the time at which a record was due, even if
 * it could not be sent then. Only --one-at-a-time is a closed loop.
 */
#ifndef STREAMIT_CLI_BENCH_H
#define STREAMIT_CLI_BENCH_H

#include "cli.h"

enum bench_kind { BENCH_PRODUCE, BENCH_CONSUME, BENCH_LATENCY, BENCH_END_TO_END };

/* BENCH_STAMP_BYTES is the minimum size of a record that carries its due time. */
enum { BENCH_STAMP_BYTES = 8, BENCH_THREADS_MAX = 1024 };

/* Statistics of the records that were due in one interval of a run. */
enum { BENCH_INTERVAL_US = 10000, BENCH_INTERVALS_PER_S = 1000000 / BENCH_INTERVAL_US };
struct bench_interval {
    _Atomic uint64_t records, max_us; /* acknowledged records, and their highest latency */
};

struct bench {
    /* Set before bench_run. */
    struct cli *cli;
    enum bench_kind kind;
    const char *topic;
    int64_t producers, consumers, clients;
    int64_t size;              /* bytes of a record */
    int64_t keys;              /* number of distinct keys, chosen at random; 0: no keys */
    int64_t rate;              /* records per second of all producers; 0: unlimited */
    int64_t count, duration_s; /* of all producers, after the warm-up; -1: unlimited */
    int64_t warm_up_ms;
    bool one_at_a_time;
    struct sti_producer_config producer;
    struct sti_consumer_config consumer;
    struct bench_interval *timeline; /* NULL, or zeroed intervals for all of duration_s */

    /* Results, final when bench_run has returned. */
    bool started; /* false: the setup has failed, and nothing was measured */
    uint64_t records, bytes, errors;
    uint64_t measured_real_us; /* wall clock at the end of the warm-up, where the timeline begins */
    double seconds;
    double user_s, system_s;       /* CPU time of this process during the run */
    struct histogram ack_us;       /* from due to acknowledged */
    struct histogram late_us;      /* from due to passed to the library */
    struct histogram delivered_us; /* from due to received by a consumer */
    int status;                    /* first failure */
    struct sti_err err;
};

/* Run the benchmark.
 * @return STI_OK, also after an interrupt; otherwise the first error, which is also in bench->err
 */
[[nodiscard]] int bench_run(struct bench *bench);

#endif /* STREAMIT_CLI_BENCH_H */
