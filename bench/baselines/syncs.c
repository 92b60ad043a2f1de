/* syncs.c -- compares three ways to make small appends to many files durable.
 *
 *     raw_syncs FOLDER each|journal|syncfs FILES RATE COUNT [OTHER_MB_PER_S]
 *     {"records":N,"syncs":N,"p50_ms":N,"p99_ms":N,"cores":N}
 *
 * One thread writes COUNT records to random files, RATE per second, and never waits for a sync.
 * Latency is from the time at which a record was due until it is durable. All files are padded
 * beforehand, which is the best case for a sync.
 *
 *     each      16 threads, as many as a node's executor has, call fdatasync on the files
 *     journal   one thread writes the waiting records to one more file, and syncs only that
 *     syncfs    one thread syncs the whole file system
 *
 * With OTHER_MB_PER_S, an unrelated thread writes to the file system and never syncs.
 */
#include <pthread.h>
#include <stdbool.h>
#include <sys/param.h>

#include "../raw.h"

enum { RECORD = 270 /* a batch with 200 bytes */, THREADS = 16, FILES_MAX = 10000, PIECE = 16384 };
enum way { EACH, JOURNAL, SYNCFS, WAYS };

static const char usage[] =
    "raw_syncs FOLDER each|journal|syncfs FILES RATE COUNT [OTHER_MB_PER_S]";

struct record {
    struct record *next;
    double due_s;
};

struct file {
    int fd;
    uint64_t pos;
    struct record *waiting; /* for the next sync of this file */
    bool busy;              /* it is in the queue, or being synced */
};

static struct {
    pthread_mutex_t mu;
    pthread_cond_t changed;
    enum way way;
    struct file files[FILES_MAX], shared, other, *queue[FILES_MAX];
    uint64_t queued, taken, syncs, durable, other_mb_per_s;
    double *latencies_s;
    uint8_t *bytes;
    _Atomic bool ended;
} run = {.mu = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};

static void append(struct file *file, uint64_t len)
{
    for (uint64_t end = file->pos + len; file->pos < end;) {
        ssize_t n = pwrite(file->fd, run.bytes, MIN(end - file->pos, PIECE), (off_t)file->pos);
        if (n <= 0) {
            raw_die("pwrite");
        }
        file->pos += (uint64_t)n;
    }
}

static void create_padded(struct file *file, const char *folder, uint64_t len)
{
    file->fd = raw_temporary(folder);
    append(file, len);
    file->pos = 0;
    if (fdatasync(file->fd) != 0) {
        raw_die("fdatasync");
    }
}

/* @locks run.mu held */
static void enqueue(struct file *file)
{
    if (!file->busy && file->waiting != NULL) {
        file->busy = true;
        run.queue[run.queued++ % FILES_MAX] = file;
        (void)pthread_cond_signal(&run.changed);
    }
}

static void *sync_main(void *arg)
{
    (void)pthread_mutex_lock(&run.mu);
    while (run.taken < run.queued || !run.ended) {
        if (run.taken == run.queued) {
            (void)pthread_cond_wait(&run.changed, &run.mu);
            continue;
        }
        struct file *file = run.queue[run.taken++ % FILES_MAX];
        const struct record *records = file->waiting;
        uint64_t len = 0;
        file->waiting = NULL;
        (void)pthread_mutex_unlock(&run.mu);
        for (const struct record *record = records; record != NULL; record = record->next) {
            len += RECORD;
        }
        if (run.way == JOURNAL) {
            append(file, len);
        }
        if ((run.way == SYNCFS ? syncfs(file->fd) : fdatasync(file->fd)) != 0) {
            raw_die("sync");
        }
        double now_s = raw_now_s();
        (void)pthread_mutex_lock(&run.mu);
        for (; records != NULL; records = records->next) {
            run.latencies_s[run.durable++] = now_s - records->due_s;
        }
        run.syncs++;
        file->busy = false;
        enqueue(file);
    }
    (void)pthread_mutex_unlock(&run.mu);
    return arg;
}

static void *other_main(void *arg)
{
    double begin_s = raw_now_s();
    while (run.other_mb_per_s > 0 && !run.ended) {
        append(&run.other, 1 << 20);
        raw_sleep_until(begin_s + (double)run.other.pos / 1e6 / (double)run.other_mb_per_s);
    }
    return arg;
}

static void produce(struct record *records, uint64_t count, uint64_t files, uint64_t rate)
{
    double begin_s = raw_now_s();
    uint64_t state = 1;
    for (uint64_t i = 0; i < count; i++) {
        state = state * UINT64_C(6364136223846793005) + 1;
        struct file *file = &run.files[(state >> 33) % files];
        struct file *synced = run.way == EACH ? file : &run.shared;
        records[i].due_s = begin_s + (double)i / (double)rate;
        raw_sleep_until(records[i].due_s);
        append(file, RECORD);
        (void)pthread_mutex_lock(&run.mu);
        records[i].next = synced->waiting;
        synced->waiting = &records[i];
        enqueue(synced);
        (void)pthread_mutex_unlock(&run.mu);
    }
    (void)pthread_mutex_lock(&run.mu);
    run.ended = true;
    (void)pthread_cond_broadcast(&run.changed);
    (void)pthread_mutex_unlock(&run.mu);
}

int main(int argc, char **argv)
{
    static const char *const names[WAYS] = {"each", "journal", "syncfs"};
    pthread_t threads[THREADS + 1];
    while (argc > 2 && run.way < WAYS && strcmp(argv[2], names[run.way]) != 0) {
        run.way++;
    }
    if ((argc != 6 && argc != 7) || run.way == WAYS) {
        raw_usage(usage);
    }
    uint64_t files = raw_number(argv[3], FILES_MAX, usage);
    uint64_t rate = raw_number(argv[4], 1000000, usage);
    uint64_t count = raw_number(argv[5], 10000000, usage);
    struct record *records = (void *)raw_buffer(count * sizeof *records);
    run.other_mb_per_s = argc == 7 ? raw_number(argv[6], 10000, usage) : 0;
    run.latencies_s = (void *)raw_buffer(count * sizeof *run.latencies_s);
    run.bytes = raw_buffer(PIECE);
    for (uint64_t i = 0; i < files; i++) {
        create_padded(&run.files[i], argv[1], 2 * count * RECORD / files);
    }
    create_padded(&run.shared, argv[1], count * RECORD);
    create_padded(&run.other, argv[1], 0);
    int syncers = run.way == EACH ? THREADS : 1;
    for (int i = 0; i <= syncers; i++) {
        errno = pthread_create(&threads[i], NULL, i < syncers ? sync_main : other_main, NULL);
        if (errno != 0) {
            raw_die("thread");
        }
    }
    double begin_s = raw_now_s();
    clock_t begin_cpu = clock();
    produce(records, count, files, rate);
    for (int i = 0; i <= syncers; i++) {
        (void)pthread_join(threads[i], NULL);
    }
    double cores = (double)(clock() - begin_cpu) / CLOCKS_PER_SEC / (raw_now_s() - begin_s);
    raw_sort(run.latencies_s, count);
    (void)printf("{\"records\":%" PRIu64 ",\"syncs\":%" PRIu64
                 ",\"p50_ms\":%.3f,\"p99_ms\":%.3f,\"cores\":%.2f}\n",
                 run.durable, run.syncs, run.latencies_s[count / 2] * 1e3,
                 run.latencies_s[count * 99 / 100] * 1e3, cores);
    free(records);
    return EXIT_SUCCESS;
}
