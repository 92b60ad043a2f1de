/* paced.c -- the least that a log must do for records of 1 KB that arrive at a fixed rate.
 *
 *     raw_paced commit FOLDER RATE RECORDS             {"ack_us":H}
 *     raw_paced onroll FOLDER RATE RECORDS REQUESTS    {"ack_us":H}
 *     raw_paced relay FOLDER RATE RECORDS REQUESTS     {"cpu_cores":N,"requests_per_s":N}
 *
 * `commit` writes all records that are due and calls fdatasync, in an open loop. The file is
 * recycled: it was written and synced before, so no sync has to store a new size or new blocks.
 *
 * `relay` is a server that reads a request, computes its CRC, writes it to a file, answers, and
 * sends it to a consumer. The producer sends at most REQUESTS requests per second. Both clients are
 * child processes, and their CPU time is not counted.
 *
 * `onroll` has the same producer and no consumer. As with flush.policy=onroll, a second thread
 * syncs the file every 4 MiB, and no response waits for that. The first 0.3 s are not measured.
 */
#include <fcntl.h>
#include <isa-l/crc.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdbool.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "../../programs/cli/histogram.h"
#include "../raw.h"

enum { SIZE = 1024, PAGE = 4096, BUFFER = 8 << 20, ACK = 16, COUNT_MAX = 10000000 };
enum { SYNC_BYTES = 4 << 20, WARM_UP_MS = 300 };

static const char usage[] =
    "raw_paced commit FOLDER RATE RECORDS | relay|onroll FOLDER RATE RECORDS REQUESTS";

static struct {
    uint64_t rate, records;
    uint8_t *buffer;
    int file;
    bool onroll;
    sem_t sync_due;
    struct histogram ack_us;
} load;

/* Wait until record `next` is due, and at least until `earliest`.
 * @return the number of records that are due then */
static size_t wait_due(double begin, uint64_t next, double earliest)
{
    double due = begin + (double)next / (double)load.rate;
    raw_sleep_until(due > earliest ? due : earliest);
    uint64_t end = (uint64_t)((raw_now_s() - begin) * (double)load.rate) + 1;
    end = end > load.records ? load.records : end;
    return end <= next ? 1 : end - next > BUFFER / SIZE ? BUFFER / SIZE : (size_t)(end - next);
}

static void store(size_t len, uint64_t pos)
{
    if (pwrite(load.file, load.buffer, len, (off_t)pos) != (ssize_t)len) {
        raw_die("pwrite");
    }
}

static void sync_file(void)
{
    if (fdatasync(load.file) != 0) {
        raw_die("fdatasync");
    }
}

/* Record the latencies of the records from `first` to before `end`, which are acknowledged now. */
static void acknowledged(double begin, uint64_t first, uint64_t end)
{
    for (double now = raw_now_s(); first < end; first++) {
        double took = now - begin - (double)first / (double)load.rate;
        histogram_record(&load.ack_us, (uint64_t)(took * 1e6));
    }
}

static void print_latencies(void)
{
    (void)fputs("{\"ack_us\":", stdout);
    histogram_write_json(&load.ack_us, stdout);
    (void)fputs("}\n", stdout);
    (void)fflush(stdout);
}

static void commit(void)
{
    /* Small writes make small pages in the cache. A large page would be written back as a whole. */
    for (uint64_t pos = 0; pos < load.records * SIZE; pos += PAGE) {
        store(PAGE, pos);
    }

    sync_file();
    double begin = raw_now_s();

    for (uint64_t next = 0; next < load.records;) {
        size_t count = wait_due(begin, next, 0);
        store(count * SIZE, next * SIZE);
        sync_file();
        acknowledged(begin, next, next + count);
        next += count;
    }

    print_latencies();
}

/* ---- relay --------------------------------------------------------------------------------- */

static void send_bytes(int fd, size_t len)
{
    if (send(fd, load.buffer, len, MSG_NOSIGNAL) != (ssize_t)len) {
        raw_die("send");
    }
}

static void producer(int fd, uint64_t requests)
{
    double begin = raw_now_s(), earliest = begin;

    for (uint64_t next = 0; next < load.records;) {
        size_t count = wait_due(begin, next, earliest);
        earliest += 1 / (double)requests;
        send_bytes(fd, count * SIZE);

        if (read(fd, load.buffer, PAGE) <= 0) {
            raw_die("read");
        }
        if (next >= load.rate * WARM_UP_MS / 1000) {
            acknowledged(begin, next, next + count);
        }
        next += count;
    }

    if (load.onroll) {
        print_latencies();
    }
    (void)shutdown(fd, SHUT_WR);
}

/* Start a client, which is a consumer if `requests` is 0. @return the server's end of its socket */
static int start_client(uint64_t requests)
{
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;

    int listener = socket(AF_INET, SOCK_STREAM, 0), fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    if (listener < 0 || fd < 0 ||
        setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0 ||
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0 ||
        bind(listener, (struct sockaddr *)&at, len) != 0 || listen(listener, 1) != 0 ||
        getsockname(listener, (struct sockaddr *)&at, &len) != 0 ||
        connect(fd, (struct sockaddr *)&at, len) != 0) {
        raw_die("connect");
    }

    pid_t pid = fork();
    if (pid == 0) {
        if (requests > 0) {
            producer(fd, requests);
        }
        while (read(fd, load.buffer, BUFFER) > 0) {
        }
        _exit(EXIT_SUCCESS);
    }

    int accepted = pid < 0 ? -1 : accept(listener, NULL, NULL);
    if (accepted < 0) {
        raw_die("client");
    }

    (void)close(fd);
    (void)close(listener);
    return accepted;
}

static void relay(uint64_t requests_max)
{
    int out = start_client(0), in = start_client(requests_max), poll = epoll_create1(0);
    struct epoll_event event = {.events = EPOLLIN};
    uint64_t pos = 0, requests = 0;

    if (poll < 0 || epoll_ctl(poll, EPOLL_CTL_ADD, in, &event) != 0) {
        raw_die("epoll");
    }

    (void)fallocate(load.file, FALLOC_FL_KEEP_SIZE, 0, (off_t)(load.records * SIZE));
    double begin = raw_now_s();
    clock_t cpu = clock();

    for (ssize_t n; epoll_wait(poll, &event, 1, -1) > 0 && (n = read(in, load.buffer, BUFFER)) > 0;
         pos += (uint64_t)n, requests++) {
        (void)crc32_iscsi(load.buffer, (int)n, 0);
        store((size_t)n, pos);
        send_bytes(in, ACK);
        send_bytes(out, (size_t)n);
    }

    double seconds = raw_now_s() - begin;
    if (pos != load.records * SIZE) {
        raw_die("records are missing");
    }

    (void)printf("{\"cpu_cores\":%.5f,\"requests_per_s\":%.0f}\n",
                 (double)(clock() - cpu) / CLOCKS_PER_SEC / seconds, (double)requests / seconds);
    (void)shutdown(in, SHUT_WR);
    (void)shutdown(out, SHUT_WR);

    while (wait(NULL) > 0) {
    }
}

/* ---- onroll -------------------------------------------------------------------------------- */

static void *sync_main(void *unused)
{
    while (sem_wait(&load.sync_due) == 0) {
        sync_file();
    }
    return unused;
}

static void onroll(uint64_t requests_max)
{
    load.onroll = true;
    (void)fallocate(load.file, FALLOC_FL_KEEP_SIZE, 0, (off_t)(load.records * SIZE));
    int in = start_client(requests_max);
    pthread_t thread;

    if (sem_init(&load.sync_due, 0, 0) != 0 ||
        pthread_create(&thread, NULL, sync_main, NULL) != 0) {
        raw_die("thread");
    }

    uint64_t pos = 0;
    for (ssize_t n; (n = read(in, load.buffer, BUFFER)) > 0; pos += (uint64_t)n) {
        (void)crc32_iscsi(load.buffer, (int)n, 0);
        store((size_t)n, pos);
        send_bytes(in, ACK);
        if (pos % SYNC_BYTES + (uint64_t)n >= SYNC_BYTES) {
            (void)sem_post(&load.sync_due);
        }
    }

    if (pos != load.records * SIZE) {
        raw_die("records are missing");
    }

    (void)shutdown(in, SHUT_WR);
    (void)wait(NULL);
}

int main(int argc, char **argv)
{
    if (!(argc == 5 && strcmp(argv[1], "commit") == 0) &&
        !(argc == 6 && (strcmp(argv[1], "relay") == 0 || strcmp(argv[1], "onroll") == 0))) {
        raw_usage(usage);
    }

    load.rate = raw_number(argv[3], COUNT_MAX, usage);
    load.records = raw_number(argv[4], COUNT_MAX, usage);
    load.buffer = raw_buffer(BUFFER);
    load.file = raw_temporary(argv[2]);
    (void)prctl(PR_SET_TIMERSLACK, 1UL);

    if (argc == 5) {
        commit();
    } else if (strcmp(argv[1], "onroll") == 0) {
        onroll(raw_number(argv[5], COUNT_MAX, usage));
    } else {
        relay(raw_number(argv[5], COUNT_MAX, usage));
    }

    free(load.buffer);
    return EXIT_SUCCESS;
}
