/* cloud_disk.c -- a file that behaves like a cloud volume, to put behind a loop device.
 *
 *     raw_cloud_disk FILE MEGABYTES LATENCY_US MB_PER_S IOPS
 *
 * FILE must exist, and a FUSE mount covers it. Its data is in memory. A request first waits for
 * its share of the bandwidth and of the IOPS, of which it uses one for each 256 KiB, and then for
 * the latency. Requests overlap. There is no volatile cache, so a flush costs nothing.
 */
#define FUSE_USE_VERSION 35

#include <fuse_lowlevel.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/prctl.h>

#include "../raw.h"
#include "streamit/minmax.h"

enum { QUEUE_MAX = 4096, IO_BYTES = 256 << 10, TIMER_SLACK_NS = 1000 };

static constexpr double SAVED_S = 0.02; /* both budgets can be saved for this long */

struct request {
    fuse_req_t fuse;
    double due_s;
    size_t len;
    const char *read_from; /* NULL for a write */
};

static struct {
    char *data;
    size_t size;
    double latency_s, bytes_per_s, iops;
    double bytes_used_s, ios_used_s; /* the budgets are used up to these times */

    pthread_mutex_t mu; /* protects the rest */
    pthread_cond_t changed;
    struct request queue[QUEUE_MAX]; /* a ring, in the order of due_s */
    size_t head, tail;
} disk = {.mu = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};

static void enqueue(fuse_req_t fuse, size_t len, const char *read_from)
{
    double now_s = raw_now_s();
    size_t ios = (len + IO_BYTES - 1) / IO_BYTES;

    disk.bytes_used_s = MAX(disk.bytes_used_s, now_s - SAVED_S) + (double)len / disk.bytes_per_s;
    disk.ios_used_s = MAX(disk.ios_used_s, now_s - SAVED_S) + (double)ios / disk.iops;
    double used_s = MAX(disk.bytes_used_s, disk.ios_used_s);

    pthread_mutex_lock(&disk.mu);
    while (disk.tail - disk.head == QUEUE_MAX) {
        pthread_cond_wait(&disk.changed, &disk.mu);
    }
    disk.queue[disk.tail++ % QUEUE_MAX] =
        (struct request){fuse, MAX(now_s, used_s) + disk.latency_s, len, read_from};
    pthread_cond_broadcast(&disk.changed);
    pthread_mutex_unlock(&disk.mu);
}

static void *complete_requests(void *)
{
    (void)prctl(PR_SET_TIMERSLACK, TIMER_SLACK_NS);

    for (;;) {
        pthread_mutex_lock(&disk.mu);
        while (disk.head == disk.tail) {
            pthread_cond_wait(&disk.changed, &disk.mu);
        }
        struct request request = disk.queue[disk.head++ % QUEUE_MAX];
        pthread_cond_broadcast(&disk.changed);
        pthread_mutex_unlock(&disk.mu);

        raw_sleep_until(request.due_s);
        if (request.read_from != nullptr) {
            (void)fuse_reply_buf(request.fuse, request.read_from, request.len);
        } else {
            (void)fuse_reply_write(request.fuse, request.len);
        }
    }
    return nullptr;
}

static void on_init(void *, struct fuse_conn_info *conn)
{
    conn->max_background = conn->congestion_threshold = QUEUE_MAX / 4;
}

static void on_getattr(fuse_req_t fuse, fuse_ino_t inode, struct fuse_file_info *)
{
    const struct stat st = {
        .st_ino = inode, .st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = (off_t)disk.size};
    (void)fuse_reply_attr(fuse, &st, /* seconds */ 1e9);
}

static void on_read(fuse_req_t fuse, fuse_ino_t, size_t len, off_t pos, struct fuse_file_info *)
{
    size_t from = MIN((size_t)pos, disk.size);
    enqueue(fuse, MIN(len, disk.size - from), disk.data + from);
}

static void on_write(fuse_req_t fuse, fuse_ino_t, const char *bytes, size_t len, off_t pos,
                     struct fuse_file_info *)
{
    if ((size_t)pos + len > disk.size) {
        (void)fuse_reply_err(fuse, ENOSPC);
        return;
    }

    memcpy(disk.data + pos, bytes, len);
    enqueue(fuse, len, nullptr);
}

int main(int argc, char **argv)
{
    static const char usage[] = "raw_cloud_disk FILE MEGABYTES LATENCY_US MB_PER_S IOPS";
    static const struct fuse_lowlevel_ops operations = {
        .init = on_init, .getattr = on_getattr, .read = on_read, .write = on_write};
    enum { NUMBER_MAX = 10000000 };

    if (argc != 6) {
        raw_usage(usage);
    }

    disk.size = (size_t)raw_number(argv[2], NUMBER_MAX, usage) << 20;
    disk.latency_s = (double)raw_number(argv[3], NUMBER_MAX, usage) / 1e6;
    disk.bytes_per_s = (double)raw_number(argv[4], NUMBER_MAX, usage) * 1e6;
    disk.iops = (double)raw_number(argv[5], NUMBER_MAX, usage);

    disk.data =
        mmap(nullptr, disk.size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (disk.data == MAP_FAILED) {
        raw_die("memory");
    }
    (void)madvise(disk.data, disk.size, MADV_HUGEPAGE);
    memset(disk.data, 0, disk.size); /* the first write of each page would be slow otherwise */

    struct fuse_args args = FUSE_ARGS_INIT(1, argv);
    struct fuse_session *session = fuse_session_new(&args, &operations, sizeof operations, nullptr);
    if (session == nullptr || fuse_session_mount(session, argv[1]) != 0) {
        raw_die(argv[1]);
    }

    pthread_t thread;
    errno = pthread_create(&thread, nullptr, complete_requests, nullptr);
    if (errno != 0) {
        raw_die("thread");
    }
    return fuse_session_loop(session) == 0 ? EXIT_SUCCESS : EXIT_FAILURE;
}
