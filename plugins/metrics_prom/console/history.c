/* history.c -- keeps the node's throughput and produce latency of the last 15 minutes, in memory.
 *
 * A sample reads three metrics directly. A visit of all metrics would lock every partition.
 *
 * @thread strand
 */
#include "internal.h"

static uint64_t counter_read(const struct sti_host *host, const char *name)
{
    const struct sti_metric *metric = host->metric(host->ctx, STI_METRIC_COUNTER, name, NULL, "");
    uint64_t sum = 0;
    for (size_t i = 0; metric != NULL && i < STI_METRIC_SHARDS; i++) {
        sum += __atomic_load_n(&metric->cells[i].value, __ATOMIC_RELAXED);
    }
    return sum;
}

/* The node must be ready: the broker has then registered its metrics, with their help texts. */
static void sample_take(struct console_history *history, const struct sti_host *host, int64_t end_s)
{
    const struct sti_histogram *latency =
        host->histogram(host->ctx, "streamit_produce_seconds", NULL, "");
    uint64_t now_us = sti_now_us(host), ms = MAX((now_us - history->at_us) / 1000, 1);
    uint64_t in = counter_read(host, "streamit_produce_bytes_total");
    uint64_t out = counter_read(host, "streamit_fetch_bytes_total");
    struct console_sample *sample = &history->samples[history->count++ % CONSOLE_SAMPLES];

    sample->end_s = end_s;
    sample->in = (in - history->in) * 1000 / ms;
    sample->out = (out - history->out) * 1000 / ms;

    for (size_t b = 0; b < STI_HISTOGRAM_BUCKETS; b++) {
        uint64_t total = 0;
        for (size_t i = 0; latency != NULL && i < STI_METRIC_SHARDS; i++) {
            total += __atomic_load_n(&latency->cells[i].buckets[b], __ATOMIC_RELAXED);
        }
        sample->latency[b] = (uint32_t)MIN(total - history->latency[b], UINT32_MAX);
        history->latency[b] = total;
    }

    history->at_us = now_us;
    history->in = in;
    history->out = out;
}

/* Arm the timer for the next multiple of the interval, by the wall clock. */
static void arm(struct console *console)
{
    const struct sti_host *host = console->host;
    uint64_t wait_ms = CONSOLE_SAMPLE_MS - (uint64_t)sti_now_ms(host) % CONSOLE_SAMPLE_MS;
    host->timer_arm(host->ctx, &console->history.timer, sti_now_us(host) + (wait_ms + 10) * 1000);
}

static void timer_run(struct sti_task *task)
{
    struct console *console = STI_CONTAINER_OF(task, struct console, history.timer.task);
    const struct sti_host *host = console->host;

    if (console->ending) {
        console->history.armed = false;
        host->strand_post(host->ctx, &console->strand, &console->last);
        return;
    }

    if (host->node_state(host->ctx) == STI_NODE_READY) {
        sample_take(&console->history, host,
                    sti_now_ms(host) / CONSOLE_SAMPLE_MS * (CONSOLE_SAMPLE_MS / 1000));
    }
    arm(console);
}

void console_history_start(struct console *console)
{
    console->history.timer = (struct sti_timer){.task.run = timer_run, .strand = &console->strand};
    console->history.at_us = sti_now_us(console->host);
    console->history.armed = true;
    arm(console);
}

json_t *console_history_rows(const struct console_history *history, uint64_t since)
{
    json_t *rows = json_array();
    uint64_t lost = history->count - MIN(history->count, CONSOLE_SAMPLES);
    for (uint64_t n = MAX(since, lost); n < history->count; n++) {
        const struct console_sample *sample = &history->samples[n % CONSOLE_SAMPLES];
        size_t first = 0, end = STI_HISTOGRAM_BUCKETS;
        while (end > 0 && sample->latency[end - 1] == 0) {
            end--;
        }

        while (first < end && sample->latency[first] == 0) {
            first++;
        }

        json_t *row = json_pack("[I,I,I,I,i]", (json_int_t)n + 1, (json_int_t)sample->end_s,
                                (json_int_t)sample->in, (json_int_t)sample->out, (int)first);

        for (size_t b = first; b < end; b++) {
            (void)json_array_append_new(row, json_integer(sample->latency[b]));
        }
        (void)json_array_append_new(rows, row);
    }

    return rows;
}
