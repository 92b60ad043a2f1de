/* metrics.c -- serves /metrics in the text format of Prometheus, on a thread of libmicrohttpd. */
#include <microhttpd.h>

#include "lib/base/listen.h"
#include "mirror.h"

enum { CONNECTIONS_MAX = 32, IDLE_SECONDS = 10 };

static int64_t lag_records(const struct topic *topic)
{
    int64_t lag = 0;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        lag += partition_lag(topic->partitions[i]);
    }
    return lag;
}

static int64_t lag_seconds(const struct topic *topic)
{
    int64_t now = now_ms(), oldest_ms = now;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        oldest_ms = MIN(oldest_ms, topic->partitions[i]->complete_ms);
    }
    return (now - oldest_ms) / 1000;
}

static int64_t stopped(const struct topic *topic)
{
    return topic_is_stopped(topic);
}

static void gauge_print(FILE *out, const struct mirror *m, const char *name,
                        int64_t (*value)(const struct topic *), const char *help)
{
    fprintf(out, "# HELP %s %s\n# TYPE %s gauge\n", name, help, name);
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        if (topic_is_active(topic)) { /* a valid topic name needs no escapes */
            fprintf(out, "%s{topic=\"%s\"} %lld\n", name, topic->name, (long long)value(topic));
        }
    }
}

static void counter_print(FILE *out, const char *name, unsigned long long value, const char *help)
{
    fprintf(out, "# HELP %s %s\n# TYPE %s counter\n%s %llu\n", name, help, name, name, value);
}

static void metrics_print(FILE *out, const struct mirror *m)
{
    state_lock();
    gauge_print(out, m, "streamit_mirror_lag_records", lag_records,
                "Offsets of the source that are not copied yet.");
    gauge_print(out, m, "streamit_mirror_lag_seconds", lag_seconds,
                "The copy has all records that the source had this long ago.");
    gauge_print(out, m, "streamit_mirror_topic_stopped", stopped,
                "1 if an error has stopped the topic.");
    counter_print(out, "streamit_mirror_records_total", m->records, "Copied records.");
    counter_print(out, "streamit_mirror_errors_total", m->warnings, "Temporary errors.");
    state_unlock();

    static const char groups[] = "streamit_mirror_groups_not_copied";
    fprintf(out, "# HELP %s Selected groups that cannot be copied.\n# TYPE %s gauge\n%s %zu\n",
            groups, groups, groups, atomic_load(&m->groups_left_out));
}

static enum MHD_Result on_request(void *arg, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *body,
                                  size_t *body_len, void **state)
{
    (void)version;
    (void)body;
    (void)state;
    *body_len = 0;

    char *text = NULL;
    size_t len = 0;
    FILE *out = xcheck(open_memstream(&text, &len));
    bool is_found = strcmp(method, "GET") == 0 && strcmp(url, "/metrics") == 0;
    if (is_found) {
        metrics_print(out, arg);
    } else {
        fputs("not found: use GET /metrics\n", out);
    }
    (void)fclose(out);

    struct MHD_Response *response =
        xcheck(MHD_create_response_from_buffer(len, text, MHD_RESPMEM_MUST_COPY));
    free(text);
    (void)MHD_add_response_header(response, "Content-Type", "text/plain; version=0.0.4");
    enum MHD_Result result =
        MHD_queue_response(connection, is_found ? MHD_HTTP_OK : MHD_HTTP_NOT_FOUND, response);
    MHD_destroy_response(response);
    return result;
}

int metrics_open(struct mirror *m, struct sti_err *err)
{
    if (m->options.metrics_port == 0) {
        return STI_OK;
    }

    int fds[LISTEN_SOCKETS_MAX];
    int rc = listen_dual_stack(listen_unshared, NULL, m->options.metrics_host,
                               m->options.metrics_port, fds, err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "--metrics");
    }

    for (int i = 0; i < LISTEN_SOCKETS_MAX && fds[i] >= 0; i++) {
        m->metrics[i] =
            MHD_start_daemon(MHD_USE_AUTO_INTERNAL_THREAD | MHD_USE_ITC, 0, NULL, NULL, on_request,
                             m, MHD_OPTION_LISTEN_SOCKET, fds[i], MHD_OPTION_CONNECTION_LIMIT,
                             (unsigned)CONNECTIONS_MAX, MHD_OPTION_CONNECTION_TIMEOUT,
                             (unsigned)IDLE_SECONDS, MHD_OPTION_END);
        if (m->metrics[i] == NULL) {
            return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                               "--metrics: cannot start the HTTP server");
        }
    }
    return STI_OK;
}

void metrics_close(struct mirror *m)
{
    for (int i = 0; i < LISTEN_SOCKETS_MAX && m->metrics[i] != NULL; i++) {
        MHD_stop_daemon(m->metrics[i]);
    }
}
