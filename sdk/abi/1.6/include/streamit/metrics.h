/* streamit/metrics.h -- interface "streamit.metrics": an exporter.
 *
 * Metric values belong to the kernel's registry (host->metric, host->histogram) and are incremented
 * inline; this interface is not used on hot paths. An exporter reads them with host->metrics_visit,
 * on request or at intervals. It may also report health with host->health_visit and
 * host->node_state. The vtable lets other plugins find the exporter and request an export.
 *
 * What a visit shows. `value` is called for each counter and gauge, with its type (enum
 * sti_metric_type), its name without labels, its labels as Prometheus writes them between the
 * braces (`acks="leader",topic="t"`), empty or NULL without any, a sentence of help, and its
 * present value; counters count from the start of the node. `histogram` is called with the totals
 * of its buckets. All series of one name follow each other.
 *
 * Tests. `streamit-conform FILE.so` tests export_now; metrics_prom and metrics_log pass.
 *
 * Examples. metrics_prom serves metrics over HTTP; metrics_log writes them to the log at intervals.
 * Each node of a cluster exports its own metrics.
 *
 * Caveats. Label sets stay bounded: never a client id, a trace id or an unbounded topic list.
 */
#ifndef STREAMIT_METRICS_H
#define STREAMIT_METRICS_H

#include "streamit/plugin.h"

#ifdef __cplusplus
extern "C" {
#endif

/* The health condition of a node whose replicas have not caught up since it started. */
#define STI_CONDITION_CATCHING_UP "catching_up"

#define STI_METRICS_ID    "streamit.metrics"
#define STI_METRICS_MAJOR 1
#define STI_METRICS_MINOR 0

struct sti_metrics {
    struct sti_iface iface; /* id STI_METRICS_ID */

    /* Export all metrics now, as UTF-8 lines. `write` is called for each piece of text, which is
     * valid only during that call. Any thread may call this between start and stop, also several at
     * once.
     *
     * Each counter and gauge has one line: its name, its labels in braces if it has any, a space,
     * and its current value as a decimal number. A histogram has two such lines, with _count and
     * _sum appended to its name. If the name ends with _seconds, the sum is in seconds. The
     * exporter may write other lines in between.
     * @return STI_OK, STI_E_NO_MEMORY */
    int (*export_now)(void *self, void (*write)(void *arg, const char *text, size_t len), void *arg,
                      struct sti_err *err);
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_METRICS_H */
