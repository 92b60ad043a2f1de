/* streams.c -- follows a topic over many event streams, while a second thread posts to it.
 *
 * A value begins with "@NUMBER;", which is all that the readers look for. Each stream must get each
 * number once, in any order, because the records go to several partitions. A latency begins when
 * the post was due, so a slow post counts too.
 * The program prints "open" when all streams are open, and begins after a line on its input.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdbool.h>
#include <sys/epoll.h>

#include "../raw.h"

enum { STREAMS_MAX = 10000, VALUE_BYTES = 100, TIMEOUT_MS = 30000, EVENTS_MAX = 256 };

static const char usage[] = "raw_streams PORT TOPIC STREAMS RECORDS_PER_S SECONDS";

struct stream {
    int fd;
    bool is_in_number;
    uint64_t number;
    bool *is_received; /* by number */
};

static struct {
    uint16_t port;
    const char *topic;
    uint64_t rate, records;
    double start_s;
    float *latencies_ms;
    size_t count;
} run;

static _Noreturn void fail(const char *what)
{
    errno = EPROTO;
    raw_die(what);
}

static int dial(void)
{
    const struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(run.port), .sin_addr = {htonl(INADDR_LOOPBACK)}};

    int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (fd < 0 || connect(fd, (const struct sockaddr *)&address, sizeof address) != 0) {
        raw_die("connect");
    }
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    return fd;
}

/* Send a request, and read its response until that contains `end`. */
static void exchange(int fd, const char *request, const char *end)
{
    char response[4096] = "";

    if (send(fd, request, strlen(request), MSG_NOSIGNAL) < 0) {
        raw_die("send");
    }
    for (size_t len = 0; strstr(response, end) == NULL;) {
        ssize_t got = recv(fd, response + len, sizeof response - 1 - len, 0);
        len += got > 0 ? (size_t)got : 0;
        if (got <= 0 || (len >= 12 && strncmp(response, "HTTP/1.1 200", 12) != 0)) {
            fail(response);
        }
    }
}

static double due_s(uint64_t number)
{
    return run.start_s + (double)number / (double)run.rate;
}

static void *post_all(void *arg)
{
    char request[1024];
    int fd = dial();

    for (uint64_t number = 0; number < run.records; number++) {
        (void)snprintf(request, sizeof request,
                       "POST /topics/%s HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n"
                       "Content-Length: %d\r\n\r\n@%08" PRIu64 ";%0*d",
                       run.topic, VALUE_BYTES, number, VALUE_BYTES - 10, 0);
        raw_sleep_until(due_s(number));
        exchange(fd, request, "}");
    }

    (void)close(fd);
    return arg;
}

static void stream_read(struct stream *stream)
{
    static char data[64 << 10];

    ssize_t len = recv(stream->fd, data, sizeof data, 0);
    if (len <= 0) {
        fail("a stream has ended");
    }

    double now_s = raw_now_s();
    for (const char *at = data, *end = data + len; at < end; at++) {
        if (!stream->is_in_number) {
            at = memchr(at, '@', (size_t)(end - at));
            if (at == NULL) {
                return;
            }
            stream->is_in_number = true;
            stream->number = 0;
        } else if (*at != ';') {
            stream->number = stream->number * 10 + (uint64_t)(*at - '0');
        } else if (stream->number < run.records && !stream->is_received[stream->number]) {
            stream->is_received[stream->number] = true;
            stream->is_in_number = false;
            run.latencies_ms[run.count++] = (float)((now_s - due_s(stream->number)) * 1e3);
        } else {
            fail("a stream has a repeated or unknown record");
        }
    }
}

static int compare(const void *a, const void *b)
{
    return (*(const float *)a > *(const float *)b) - (*(const float *)a < *(const float *)b);
}

int main(int argc, char **argv)
{
    static struct stream streams[STREAMS_MAX];
    struct epoll_event events[EVENTS_MAX];
    char request[1024];
    pthread_t poster;

    if (argc != 6) {
        raw_usage(usage);
    }
    run.port = (uint16_t)raw_number(argv[1], UINT16_MAX, usage);
    run.topic = argv[2];
    uint64_t count = raw_number(argv[3], STREAMS_MAX, usage);
    run.rate = raw_number(argv[4], 10000, usage);
    run.records = run.rate * raw_number(argv[5], 60, usage);
    run.latencies_ms = calloc(count * run.records, sizeof(float));
    bool *is_received = calloc(count * run.records, sizeof(bool));

    int epoll_fd = epoll_create1(0);
    if (run.latencies_ms == NULL || is_received == NULL || epoll_fd < 0) {
        raw_die("setup");
    }

    /* The first ID shows that the stream knows where it begins. */
    (void)snprintf(request, sizeof request,
                   "GET /topics/%s/records?from=end HTTP/1.1\r\nHost: localhost\r\n"
                   "Accept: text/event-stream\r\n\r\n",
                   run.topic);
    for (uint64_t i = 0; i < count; i++) {
        struct epoll_event event = {.events = EPOLLIN, .data.ptr = &streams[i]};
        streams[i].fd = dial();
        streams[i].is_received = is_received + i * run.records;
        exchange(streams[i].fd, request, "\nid:");
        if (epoll_ctl(epoll_fd, EPOLL_CTL_ADD, streams[i].fd, &event) != 0) {
            raw_die("epoll_ctl");
        }
    }

    (void)puts("\"open\"");
    (void)fflush(stdout);
    (void)getchar();

    run.start_s = raw_now_s();
    if (pthread_create(&poster, NULL, post_all, NULL) != 0) {
        raw_die("pthread_create");
    }
    while (run.count < count * run.records) {
        int ready = epoll_wait(epoll_fd, events, EVENTS_MAX, TIMEOUT_MS);
        if (ready <= 0) {
            fail("records are missing");
        }
        for (int i = 0; i < ready; i++) {
            stream_read(events[i].data.ptr);
        }
    }
    (void)pthread_join(poster, NULL);

    qsort(run.latencies_ms, run.count, sizeof(float), compare);
    (void)printf("{\"events\":%zu,\"p50_ms\":%.3f,\"p99_ms\":%.3f}\n", run.count,
                 (double)run.latencies_ms[run.count / 2],
                 (double)run.latencies_ms[run.count / 100 * 99]);
    (void)fflush(stdout);

    /* The streams stay open while the server is measured. */
    (void)getchar();
    free(run.latencies_ms);
    free(is_received);
    return 0;
}
