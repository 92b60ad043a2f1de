/* progress.c -- a progress line on a terminal. It has its own thread, so it is updated while the
 * program waits for input or acknowledgements.
 */
#include <pthread.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#include "cli.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"

enum { REFRESH_MS = 500 };

struct cli_progress {
    pthread_t thread;
    pthread_mutex_t mu;
    pthread_cond_t wake;
    bool stopping;
    bool hidden;    /* other output has ended in the middle of a line, which must stay */
    char line[160]; /* the newest text */
    const char *verb;
    const uint64_t *records, *bytes;
};

/* Return the longest line that does not wrap; a wrapped line could not be overwritten. */
static int width(void)
{
    struct winsize size;
    return ioctl(STDERR_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col > 1 ? size.ws_col - 1 : 79;
}

/* Replace the terminal's current line. @locks p->mu held */
static void draw(const struct cli_progress *p, const char *line)
{
    if (!p->hidden) {
        fprintf(stderr, "\r\033[K%.*s", width(), line);
        fflush(stderr);
    }
}

static void *progress_main(void *arg)
{
    struct cli_progress *p = arg;
    uint64_t last_records = 0, last_bytes = 0, last_us = cli_now_us();

    pthread_mutex_lock(&p->mu);
    while (!p->stopping) {
        struct timespec until = timespec_in_ms(CLOCK_MONOTONIC, REFRESH_MS);
        (void)pthread_cond_clockwait(&p->wake, &p->mu, CLOCK_MONOTONIC, &until);

        uint64_t records = __atomic_load_n(p->records, __ATOMIC_RELAXED);
        uint64_t bytes = __atomic_load_n(p->bytes, __ATOMIC_RELAXED);
        uint64_t now = cli_now_us();
        double seconds = (double)(now - last_us + 1) / 1e6;
        (void)snprintf(p->line, sizeof p->line,
                       "%s %llu record%s, %.1f MB; %.0f records/s, %.1f MB/s", p->verb,
                       (unsigned long long)records, records == 1 ? "" : "s", (double)bytes / 1e6,
                       (double)(records - last_records) / seconds,
                       (double)(bytes - last_bytes) / 1e6 / seconds);
        draw(p, p->line);
        last_records = records;
        last_bytes = bytes;
        last_us = now;
    }

    draw(p, "");
    pthread_mutex_unlock(&p->mu);
    return NULL;
}

struct cli_progress *cli_progress_start(const char *verb, const uint64_t *records,
                                        const uint64_t *bytes)
{
    if (!isatty(STDERR_FILENO)) {
        return NULL;
    }

    struct cli_progress *p = xcalloc(1, sizeof *p);

    p->verb = verb;
    p->records = records;
    p->bytes = bytes;
    pthread_mutex_init(&p->mu, NULL);
    pthread_cond_init(&p->wake, NULL);

    if (pthread_create(&p->thread, NULL, progress_main, p) != 0) {
        free(p);
        return NULL;
    }
    return p;
}

void cli_progress_pause(struct cli_progress *p)
{
    if (p != NULL) {
        pthread_mutex_lock(&p->mu);
        draw(p, "");
    }
}

void cli_progress_resume(struct cli_progress *p, bool line_ended)
{
    if (p != NULL) {
        p->hidden = !line_ended;
        draw(p, p->line);
        pthread_mutex_unlock(&p->mu);
    }
}

void cli_progress_stop(struct cli_progress *p)
{
    if (p != NULL) {
        pthread_mutex_lock(&p->mu);
        p->stopping = true;
        pthread_cond_signal(&p->wake);
        pthread_mutex_unlock(&p->mu);

        pthread_join(p->thread, NULL);
        pthread_mutex_destroy(&p->mu);
        pthread_cond_destroy(&p->wake);
        free(p);
    }
}
