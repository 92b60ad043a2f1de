/* myplugin: a minimal exporter that writes the metrics of the node to a file periodically.
 *
 * The file is <data_dir>/<instance>/metrics.txt, with one value per line. Change `export_now` to
 * produce the format of your monitoring system, and `write_file` to send the result there.
 *
 * A timer runs `tick`, which arms the timer again. `stop` cancels the timer and waits for a tick
 * that is still running.
 *
 * streamit/metrics.h has the contract. The kernel owns the metrics; an exporter reads them with a
 * visitor.
 */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/engine.h"
#include "streamit/metrics.h"
#include "streamit/plugin.h"

struct conf {
    int64_t interval_ms;
};

struct exporter {
    const struct sti_host *host;
    const struct conf *conf;
    struct sti_work *work; /* counts the armed timer and the running tick */
    struct sti_timer timer;
    int dir_fd;
    pthread_mutex_t mu;
    bool stopping; /* guarded by mu */
};

/* ---- the text */

struct out {
    void (*write)(void *arg, const char *text, size_t len);
    void *arg;
};

static void put_line(const struct out *out, const char *name, const char *suffix,
                     const char *labels, double value)
{
    char number[64];
    int len = snprintf(number, sizeof number, " %.17g\n", value);

    out->write(out->arg, name, strlen(name));
    out->write(out->arg, suffix, strlen(suffix));

    if (labels != NULL && labels[0] != '\0') {
        out->write(out->arg, "{", 1);
        out->write(out->arg, labels, strlen(labels));
        out->write(out->arg, "}", 1);
    }
    out->write(out->arg, number, (size_t)len);
}

static void on_value(void *arg, int type, const char *name, const char *labels, const char *help,
                     double value)
{
    (void)type;
    (void)help;
    put_line((const struct out *)arg, name, "", labels, value);
}

/* Times are recorded in microseconds and exported in seconds. */
static void on_histogram(void *arg, const char *name, const char *labels, const char *help,
                         const struct sti_histogram_totals *totals)
{
    size_t len = strlen(name);
    bool is_time = len > 8 && strcmp(name + len - 8, "_seconds") == 0;
    (void)help;

    put_line((const struct out *)arg, name, "_count", labels, (double)totals->count);
    put_line((const struct out *)arg, name, "_sum", labels,
             (double)totals->sum / (is_time ? 1e6 : 1));
}

static const struct sti_metrics_visitor visitor = {.struct_size =
                                                       sizeof(struct sti_metrics_visitor),
                                                   .reserved = 0,
                                                   .value = on_value,
                                                   .histogram = on_histogram};

static int export_now(void *self, void (*write)(void *arg, const char *text, size_t len), void *arg,
                      struct sti_err *err)
{
    const struct sti_host *host = ((struct exporter *)self)->host;
    struct out out = {write, arg};
    (void)err;
    host->metrics_visit(host->ctx, &visitor, &out);
    return STI_OK;
}

/* ---- the file */

static void add_text(void *arg, const char *text, size_t len)
{
    (void)fwrite(text, 1, len, (FILE *)arg);
}

static void write_file(struct exporter *exporter)
{
    char *text = NULL;
    size_t len = 0;
    FILE *stream = open_memstream(&text, &len);
    int rc = ENOMEM;

    if (stream != NULL) {
        (void)export_now(exporter, add_text, stream, NULL);
        if (fclose(stream) != 0) {
            rc = errno;
        } else {
            /* Readers never see half a file. It needs no sync: the next tick writes it again. */
            const bool durable = false;
            rc = sti_file_replace(exporter->dir_fd, "metrics.txt", text, len, durable);
        }
    }

    if (rc != 0) {
        sti_log(exporter->host, STI_LOG_WARN, "metrics_not_written",
                "the metrics could not be written to their file", STI_F_STR("error", strerror(rc)));
    }
    free(text);
}

/* Arm the timer for the next tick, unless the plugin is stopping. */
static void arm(struct exporter *exporter)
{
    const struct sti_host *host = exporter->host;

    /* Check and arm under one lock. Otherwise `stop` could miss the timer. */
    pthread_mutex_lock(&exporter->mu);
    if (!exporter->stopping) {
        sti_work_begin(exporter->work);
        host->timer_arm(host->ctx, &exporter->timer,
                        sti_now_us(host) + (uint64_t)exporter->conf->interval_ms * 1000u);
    }
    pthread_mutex_unlock(&exporter->mu);
}

static void tick(struct sti_task *task)
{
    struct exporter *exporter = STI_CONTAINER_OF(task, struct exporter, timer.task);
    write_file(exporter);
    arm(exporter);

    /* This comes last, because the exporter may be destroyed right after it. */
    sti_work_end(exporter->work);
}

/* ---- lifecycle */

/* Only check the configuration and allocate memory here. Open files, start threads and bind other
 * plugins in `start`. */
static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct exporter *exporter = (struct exporter *)calloc(1, sizeof(struct exporter));

    *self = exporter;
    if (exporter == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    exporter->work = sti_work_new();
    if (exporter->work == NULL) {
        free(exporter);
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    exporter->host = host;
    exporter->conf = (const struct conf *)conf;
    exporter->timer.task.run = tick;
    pthread_mutex_init(&exporter->mu, NULL);
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct exporter *exporter = (struct exporter *)self;
    const struct sti_host *host = exporter->host;
    char path[4400];

    (void)snprintf(path, sizeof path, "%s/%s", host->node->data_dir, host->instance);
    (void)mkdir(path, 0750);

    exporter->dir_fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (exporter->dir_fd < 0) {
        return sti_err_set(err, sti_errno_status(errno), "%.150s: %s", path, strerror(errno));
    }

    arm(exporter);
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct exporter *exporter = (struct exporter *)self;
    const struct sti_host *host = exporter->host;

    pthread_mutex_lock(&exporter->mu);
    exporter->stopping = true;
    pthread_mutex_unlock(&exporter->mu);

    if (host->timer_cancel(host->ctx, &exporter->timer)) {
        sti_work_end(exporter->work); /* the canceled tick will not run */
    }

    /* After a timeout a tick still uses the folder, so it stays open. */
    int rc = sti_work_wait(exporter->work, deadline_ms, err);
    if (rc == STI_OK) {
        (void)close(exporter->dir_fd);
    }
    return rc;
}

static void destroy(void *self)
{
    struct exporter *exporter = (struct exporter *)self;
    sti_work_free(exporter->work);
    pthread_mutex_destroy(&exporter->mu);
    free(exporter);
}

static const struct sti_option opt_interval = {.struct_size = sizeof(struct sti_option),
                                               .type = STI_OPT_INT,
                                               .key = "interval_ms",
                                               .offset = offsetof(struct conf, interval_ms),
                                               .flags = 0,
                                               .reserved = 0,
                                               .def = "10000",
                                               .min = 10,
                                               .max = 86400000,
                                               .unit = "ms",
                                               .help = "Time between two writes of the file."};
static const struct sti_option *const options[] = {&opt_interval, NULL};

static const struct sti_metrics metrics = {
    .iface = {.struct_size = sizeof(struct sti_metrics),
              .major = STI_METRICS_MAJOR,
              .minor = STI_METRICS_MINOR,
              .id = STI_METRICS_ID,
              .caps = 0},
    .export_now = export_now,
};
static const struct sti_iface *const provides[] = {&metrics.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,           /* the oldest ABI version that the plugin needs */
    .flags = STI_PLUGIN_LIVE, /* it can stop while the node goes on */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Writes the metrics to a file.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .life = &life,
};
