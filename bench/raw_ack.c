/* raw_ack.c -- measures the least latency of a durable acknowledgement over a connection.
 *
 *     raw_ack FOLDER RATE RECORDS     {"p50_us":N,"p99_us":N,"requests":N}
 *
 * Records of 1 KB are due at a fixed rate. A client sends all that are due, and has one request in
 * flight. The server writes it to a recycled file, calls fdatasync, and answers. Latency is counted
 * from the time at which a record was due.
 */
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "raw.h"

enum { SIZE = 1024, PAGE = 4096, BATCH_MAX = 1024, COUNT_MAX = 1000000 };

static const char usage[] = "raw_ack FOLDER RATE RECORDS";

/* Create an unlinked file of `len` bytes that are on the disk. */
static int recycled_file(const char *folder, const uint8_t *data, uint64_t len)
{
    int fd = open(folder, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
    for (uint64_t pos = 0; fd >= 0 && pos < len; pos += PAGE) {
        if (write(fd, data, PAGE) != PAGE) {
            raw_die("write");
        }
    }
    if (fd < 0 || fsync(fd) != 0) {
        raw_die(folder);
    }
    return fd;
}

static void connect_pair(int ends[2])
{
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    int on = 1, listener = socket(AF_INET, SOCK_STREAM, 0);
    ends[0] = socket(AF_INET, SOCK_STREAM, 0);
    if (listener < 0 || ends[0] < 0 || bind(listener, (struct sockaddr *)&at, len) != 0 ||
        listen(listener, 1) != 0 || getsockname(listener, (struct sockaddr *)&at, &len) != 0 ||
        connect(ends[0], (struct sockaddr *)&at, len) != 0 ||
        (ends[1] = accept(listener, NULL, NULL)) < 0) {
        raw_die("connect");
    }
    for (int i = 0; i < 2; i++) {
        (void)setsockopt(ends[i], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    }
    (void)close(listener);
}

/* Store what arrives, and answer with its length, until the client closes. */
static _Noreturn void serve(int sock, int fd, uint8_t *data)
{
    ssize_t n;
    for (off_t pos = 0; (n = read(sock, data, (size_t)BATCH_MAX * SIZE)) > 0; pos += n) {
        if (pwrite(fd, data, (size_t)n, pos) != n || fdatasync(fd) != 0 ||
            write(sock, &n, sizeof n) < 0) {
            raw_die("serve");
        }
    }
    exit(EXIT_SUCCESS);
}

static void request(int sock, const uint8_t *data, ssize_t len)
{
    if (write(sock, data, (size_t)len) != len) {
        raw_die("send");
    }
    for (ssize_t stored = 0; len > 0; len -= stored) {
        if (read(sock, &stored, sizeof stored) != sizeof stored) {
            raw_die("receive");
        }
    }
}

static int ascending(const void *a, const void *b)
{
    double x = *(const double *)a, y = *(const double *)b;
    return x < y ? -1 : x > y;
}

int main(int argc, char **argv)
{
    if (argc != 4) {
        raw_usage(usage);
    }
    double rate = (double)raw_number(argv[2], COUNT_MAX, usage);
    uint64_t count = raw_number(argv[3], COUNT_MAX, usage), requests = 0;
    uint8_t *data = raw_buffer((size_t)BATCH_MAX * SIZE);
    double *took = (double *)(void *)raw_buffer(count * sizeof *took);
    int ends[2], fd = recycled_file(argv[1], data, count * SIZE);
    connect_pair(ends);
    if (fork() == 0) {
        (void)close(ends[0]);
        serve(ends[1], fd, data);
    }
    (void)close(ends[1]);
    double begin = raw_now_s();
    for (uint64_t next = 0; next < count;) {
        uint64_t due = (uint64_t)((raw_now_s() - begin) * rate) + 1;
        due = MIN(due, MIN(count, next + BATCH_MAX));
        if (due > next) {
            request(ends[0], data, (ssize_t)((due - next) * SIZE));
            requests++;
        }
        for (double now = raw_now_s(); next < due; next++) {
            took[next] = (now - begin - (double)next / rate) * 1e6;
        }
    }
    (void)close(ends[0]);
    (void)wait(NULL);
    qsort(took, count, sizeof *took, ascending);
    (void)printf("{\"p50_us\":%.0f,\"p99_us\":%.0f,\"requests\":%" PRIu64 "}\n", took[count / 2],
                 took[count * 99 / 100], requests);
    free(took);
    free(data);
    return EXIT_SUCCESS;
}
