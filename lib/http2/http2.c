/* http2.c -- creates, starts and stops an endpoint. lib/net does most of the work. */
#include <stdlib.h>
#include <unistd.h>

#include "http2_internal.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

int h2_new(const struct sti_host *host, const struct h2_conf *conf, const struct h2_events *events,
           void *ctx, struct h2 **out, struct sti_err *err)
{
    struct h2 *h2 = xcalloc(1, sizeof *h2 + conf->net.loops * sizeof *h2->loops);

    *out = NULL;
    if (h2_session_setup(h2) != 0) {
        xalloc_fail();
    }

    h2->host = host;
    h2->conf = *conf;
    h2->events = events;
    h2->ctx = ctx;

    int rc = net_new(host, &conf->net, &h2_protocol, h2, &h2->net, err);
    if (rc != STI_OK) {
        h2_free(h2);
        return rc;
    }

    *out = h2;
    return STI_OK;
}

int h2_listen(struct h2 *h2, const char *host, int *port, struct sti_err *err)
{
    return net_listen(h2->net, host, port, err);
}

void h2_hand_over(struct h2 *h2, uint32_t deadline_ms)
{
    net_hand_over(h2->net, deadline_ms / 2);
    uint32_t left_ms = MIN(deadline_ms / 2, 2 * FINAL_GOAWAY_US / 1000);
    for (; left_ms > 0 && atomic_load(&h2->taking_calls) > 0; left_ms--) {
        (void)usleep(1000);
    }
}

int h2_stop(struct h2 *h2, uint32_t deadline_ms, struct sti_err *err)
{
    struct h2_stats stats;
    if (net_stop(h2->net, deadline_ms, NULL) == STI_OK) {
        return STI_OK;
    }

    h2_stats(h2, &stats);
    return sti_err_set(
        err, STI_E_TIMED_OUT, "%llu calls and %llu connections did not end within %u ms",
        (unsigned long long)stats.calls, (unsigned long long)stats.net.connections, deadline_ms);
}

void h2_free(struct h2 *h2)
{
    if (h2 == NULL) {
        return;
    }

    net_free(h2->net);
    for (unsigned i = 0; i < h2->conf.net.loops; i++) {
        free(h2->loops[i].spare_headers);
    }

    nghttp2_option_del(h2->option);
    nghttp2_session_callbacks_del(h2->callbacks);
    free(h2);
}

void h2_stats(const struct h2 *h2, struct h2_stats *out)
{
    net_stats(h2->net, &out->net);
    out->net.stalled_total += atomic_load(&h2->stalled);
    out->calls = atomic_load(&h2->calls);
    out->abuse_total = atomic_load(&h2->abuse);
}
