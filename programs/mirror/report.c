/* report.c -- messages and progress. On a terminal, the progress is one line that is
 * overwritten. */
#include <unistd.h>

#include "lib/base/escape.h"
#include "mirror.h"

enum { PROGRESS_MS = 1000, LOG_PROGRESS_MS = 10000, WARNING_MS = 10000, WARNINGS_MAX = 10 };

static const char *line_start(void)
{
    return isatty(STDERR_FILENO) ? "\r\033[K" : "";
}

void *must(void *memory)
{
    if (memory == NULL) {
        report_line("error: NO_MEMORY: out of memory");
        _exit(CLI_FAILED);
    }
    return memory;
}

void report_line(const char *format, ...)
{
    char text[1024], safe[sizeof text];
    va_list args;

    va_start(args, format);
    (void)vsnprintf(text, sizeof text, format, args);
    va_end(args);
    (void)escape_text(safe, sizeof safe, text, strlen(text));
    fprintf(stderr, "%s%s\n", line_start(), safe);
}

static void warning_print(struct mirror *m, const struct sti_err *err)
{
    static int64_t period_ms;
    static unsigned printed;

    if (now_ms() - period_ms >= WARNING_MS) {
        period_ms = now_ms();
        printed = 0;
    }

    if (printed == 0 || (printed < WARNINGS_MAX && strcmp(err->msg, m->warning.msg) != 0)) {
        report_line("warning: %s; retrying", err->msg);
        printed++;
    }

    m->warning = *err;
    m->warnings++;
}

void report_error(struct mirror *m, int rc, const struct sti_err *err)
{
    static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
    if (rc == STI_OK || m->ending) {
        return;
    }

    if (error_is_temporary(err)) {
        pthread_mutex_lock(&mu);
        warning_print(m, err);
        pthread_mutex_unlock(&mu);
    } else if (!atomic_exchange(&m->ending, true)) {
        m->failure = *err;
    }
}

void report_progress(const struct mirror *m, bool is_last)
{
    static int64_t shown_ms;
    static uint64_t shown_bytes;
    bool live = isatty(STDERR_FILENO);
    int64_t now = now_ms();
    int64_t span_ms = now - (is_last ? m->started_ms : MAX(shown_ms, m->started_ms));
    if (!is_last && span_ms < (live || m->options.json ? PROGRESS_MS : LOG_PROGRESS_MS)) {
        return;
    }

    unsigned long long stopped = 0, partitions = 0, waiting = 0, lag = 0, records = m->records;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        stopped += topic_is_stopped(topic);
        for (int32_t i = 0; topic_is_active(topic) && i < topic->partition_count; i++) {
            const struct partition *part = topic->partitions[i];
            partitions++;
            waiting += !partition_is_copying(part);
            lag += (uint64_t)partition_lag(part);
        }
    }

    double mb_per_s =
        (double)(m->bytes - (is_last ? 0 : shown_bytes)) / 1e3 / (double)MAX(span_ms, 1);
    shown_ms = now;
    shown_bytes = m->bytes;
    if (m->options.json) {
        printf("{\"records\":%llu,\"bytes\":%llu,\"seconds\":%.3f,\"mb_per_s\":%.1f,\"lag\":%llu,"
               "\"partitions\":%llu,\"waiting\":%llu,\"errors\":%llu,\"stopped\":%llu}\n",
               records, (unsigned long long)m->bytes, (double)(now - m->started_ms) / 1e3, mb_per_s,
               lag, partitions, waiting, (unsigned long long)m->warnings, stopped);
        (void)fflush(stdout);
    } else {
        fprintf(stderr,
                "%s%llu records copied, %.1f MB/s, lag %llu, %llu of %llu partitions waiting, %llu "
                "topics stopped%s",
                line_start(), records, mb_per_s, lag, waiting, partitions, stopped,
                live && !is_last ? "" : "\n");
    }
}
