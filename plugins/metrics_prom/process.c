/* process.c -- metrics of this process, from /proc and getrusage; see exposition.h. */
#include "exposition.h"

#include <dirent.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

/* Read a small file of /proc as a string. @return false if it cannot be read */
static bool read_proc(const char *path, char *out, size_t capacity)
{
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return false;
    }

    size_t len = fread(out, 1, capacity - 1, file);
    out[len] = '\0';
    (void)fclose(file);
    return len > 0;
}

/* Read the number after `key`, which starts a line. */
static bool find_number(const char *text, const char *key, double *out)
{
    size_t key_len = strlen(key);

    for (const char *line = text; line != NULL && *line != '\0';) {
        if (strncmp(line, key, key_len) == 0) {
            *out = strtod(line + key_len, NULL);
            return true;
        }
        line = strchr(line, '\n');
        if (line != NULL) {
            line++;
        }
    }
    return false;
}

static void put(FILE *out, const char *name, const char *type, const char *help, double value)
{
    (void)fprintf(out, "# HELP %s %s\n# TYPE %s %s\n%s ", name, help, name, type, name);
    prom_put_number(out, value);
    (void)fputc('\n', out);
}

static void put_memory(FILE *out)
{
    char status[8192];
    double kib;

    if (!read_proc("/proc/self/status", status, sizeof status)) {
        return;
    }
    if (find_number(status, "VmSize:", &kib)) {
        put(out, "process_virtual_memory_bytes", "gauge", "Virtual memory size in bytes.",
            kib * 1024);
    }
    if (find_number(status, "VmRSS:", &kib)) {
        put(out, "process_resident_memory_bytes", "gauge", "Resident memory size in bytes.",
            kib * 1024);
    }

    /* The resident size includes mapped segments, which the kernel can drop at any time. */
    if (find_number(status, "RssAnon:", &kib)) {
        put(out, "process_anonymous_memory_bytes", "gauge",
            "Resident memory that is not backed by files, in bytes.", kib * 1024);
    }

    double threads;
    if (find_number(status, "Threads:", &threads)) {
        put(out, "process_threads", "gauge", "Threads of the process.", threads);
    }
}

static void put_files(FILE *out)
{
    struct rlimit limit;
    unsigned count = 0;

    DIR *dir = opendir("/proc/self/fd");
    if (dir != NULL) {
        while (readdir(dir) != NULL) {
            count++;
        }
        (void)closedir(dir);
        /* The count leaves out ".", ".." and the descriptor of the folder itself. */
        put(out, "process_open_fds", "gauge", "Open file descriptors.",
            count > 3 ? (double)(count - 3) : 0.0);
    }

    if (getrlimit(RLIMIT_NOFILE, &limit) == 0) {
        put(out, "process_max_fds", "gauge", "Limit on open file descriptors.",
            (double)limit.rlim_cur);
    }
}

static double seconds_of(struct timeval time)
{
    return (double)time.tv_sec + (double)time.tv_usec / 1e6;
}

/* The start time of the process. It is computed once, because the wall clock may be corrected
 * later. */
static double start_time(const struct sti_host *host)
{
    static atomic_uint_fast64_t started_us;
    uint64_t up_us = sti_now_us(host) - host->node->started_us;
    uint64_t none = 0;
    (void)atomic_compare_exchange_strong(&started_us, &none,
                                         host->clock_us(host->ctx, STI_CLOCK_REALTIME) - up_us);
    return (double)atomic_load(&started_us) / 1e6;
}

void prom_process(FILE *out, const struct sti_host *host)
{
    struct rusage usage;
    if (getrusage(RUSAGE_SELF, &usage) == 0) {
        put(out, "process_cpu_seconds_total", "counter",
            "User and system CPU time spent, in seconds.",
            seconds_of(usage.ru_utime) + seconds_of(usage.ru_stime));
    }

    put_memory(out);
    put_files(out);
    put(out, "process_start_time_seconds", "gauge",
        "Start of the process in seconds since 1970 UTC.", start_time(host));
}
