/* redis_nats.c -- runs the load of `streamit bench` against Redis streams or NATS JetStream.
 *
 *     raw_peer redis|nats PORT SIZE RECORDS WINDOW [RATE WARM_UP_MS]
 *
 *     {"records":N,"seconds":S,"records_per_s":N,"mb_per_s":N,"ack_us":H,"late_us":H}
 *
 * One connection appends RECORDS values of SIZE bytes to the stream `bench` and reads their acks.
 * At most WINDOW records are unacknowledged, so WINDOW 1 sends one record at a time.
 *
 * With a RATE (records per second), the load is an open loop: latency is measured from the time at
 * which a record was scheduled, so a stalled server does not slow the load down. Records that are
 * scheduled during the warm-up are sent in addition to RECORDS, and are not measured.
 *
 * Values, schedule and histograms (H) are the same as in `streamit bench`: see
 * programs/cli/load_generator.h and programs/cli/histogram.h. `ack_us` is the time from schedule to
 * ack, and `late_us` from schedule to send. Without a RATE, a record is scheduled when it is sent.
 * `seconds` ends at the last ack.
 *
 * Both servers acknowledge the records of a connection in order, so the acks are only counted. The
 * program uses plain TCP, and sends all records that are due in one write.
 *
 * @thread the main thread writes; a second thread reads the acks, and owns ack_us until it ends
 */
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdcountof.h>
#include <sys/socket.h>
#include <unistd.h>

#include "../../programs/cli/histogram.h"
#include "../../programs/cli/load_generator.h"
#include "../raw.h"

enum {
    OUT_LEN = 1 << 20,
    IN_LEN = 1 << 18,
    SIZE_LIMIT = 1 << 19,
    WINDOW_MAX = 1 << 20,
    LEAD_US = 20000
};

static const char usage[] = "raw_peer redis|nats PORT SIZE RECORDS WINDOW [RATE WARM_UP_MS]   "
                            "(SIZE at most 524288, WINDOW at most 1048576)";

/* The wire format of a server's records and acks. An ack is a line that starts with `ack` and ends
 * with the length of the body that follows it. */
struct wire {
    const char *name;
    const char *record; /* prefix of a record; its size, a line end and the value follow */
    const char *ack;
};

/* The inbox has the process ID, so that several programs can write at once. */
static char nats_inbox[32], nats_record[64];

static const struct wire wires[] = {
    {"redis", "*5\r\n$4\r\nXADD\r\n$5\r\nbench\r\n$1\r\n*\r\n$1\r\nv\r\n$", "$"},
    {"nats", nats_record, "MSG "},
};

static struct {
    const struct wire *wire;
    int fd;
    uint8_t *out;
    size_t out_len;
    uint64_t measure_us;      /* records scheduled before this time are warm-up */
    _Atomic uint64_t *due_us; /* the scheduled time of record i is at i % WINDOW_MAX */
    _Atomic uint64_t acks;
    uint64_t last_us; /* written under mu, like `acks` */
    struct histogram ack_us, late_us;
    pthread_mutex_t mu;
    pthread_cond_t changed;
} peer = {.mu = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};

uint64_t cli_now_us(void) /* load.c reads the time from this function */
{
    struct timespec ts;
    (void)clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000000u + (uint64_t)ts.tv_nsec / 1000u;
}

static _Noreturn void refused(const char *said)
{
    (void)fprintf(stderr, "error: %s refuses: %.200s\n", peer.wire->name, said);
    exit(EXIT_FAILURE);
}

/* ---- writing ------------------------------------------------------------------------------- */

static void flush(void)
{
    for (size_t sent = 0; sent < peer.out_len;) {
        ssize_t n = send(peer.fd, peer.out + sent, peer.out_len - sent, MSG_NOSIGNAL);
        if (n < 0 && errno != EINTR) {
            raw_die("send");
        }
        sent += n > 0 ? (size_t)n : 0;
    }
    peer.out_len = 0;
}

static void put(const void *data, size_t len)
{
    if (peer.out_len + len > OUT_LEN) {
        flush();
    }
    memcpy(peer.out + peer.out_len, data, len);
    peer.out_len += len;
}

/* ---- acks ---------------------------------------------------------------------------------- */

/* Count the acks in the received bytes. @return the number of bytes in complete messages */
static size_t take(char *text, size_t len, uint64_t *acks)
{
    size_t pos = 0, start = strlen(peer.wire->ack);
    while (pos < len) {
        char *line = text + pos, *end = memchr(line, '\n', len - pos);
        if (end == NULL) {
            break;
        }

        size_t next = (size_t)(end - text) + 1;
        if (line[0] == '-') {
            *end = '\0';
            refused(line);
        }

        if (strncmp(line, peer.wire->ack, start) == 0) {
            const char *number = end - 1; /* at the CR */
            while (number[-1] >= '0' && number[-1] <= '9') {
                number--;
            }

            size_t body = (size_t)strtoull(number, NULL, 10) + 2;
            if (len - next < body) {
                break;
            }

            if (memmem(text + next, body, "\"error\"", 7) != NULL) {
                text[next + body - 2] = '\0';
                refused(text + next);
            }

            next += body;
            (*acks)++;
        }
        pos = next;
    }

    return pos;
}

static void *reader_main(void *arg)
{
    char *text = malloc(IN_LEN);
    uint64_t done = 0;
    size_t len = 0;
    (void)arg;

    if (text == NULL) {
        raw_die("memory");
    }

    for (;;) {
        ssize_t n = read(peer.fd, text + len, IN_LEN - len);
        if (n < 0 && errno != EINTR) {
            raw_die("read");
        }
        if (n == 0) {
            break;
        }

        len += n > 0 ? (size_t)n : 0;
        uint64_t acks = 0, now = cli_now_us();
        size_t used = take(text, len, &acks);
        memmove(text, text + used, len - used);
        len -= used;

        for (uint64_t end = done + acks; done < end; done++) {
            uint64_t due = peer.due_us[done % WINDOW_MAX];
            if (due >= peer.measure_us) {
                histogram_record(&peer.ack_us, now > due ? now - due : 0);
            }
        }

        (void)pthread_mutex_lock(&peer.mu);
        peer.acks = done;
        peer.last_us = now;
        (void)pthread_cond_signal(&peer.changed);
        (void)pthread_mutex_unlock(&peer.mu);
    }

    free(text);
    return NULL;
}

/* Wait until `wanted` records are acknowledged. Flush the send buffer before waiting. */
static void wait_acks(uint64_t wanted)
{
    if (atomic_load(&peer.acks) >= wanted) {
        return;
    }

    flush();
    (void)pthread_mutex_lock(&peer.mu);

    while (peer.acks < wanted) {
        (void)pthread_cond_wait(&peer.changed, &peer.mu);
    }
    (void)pthread_mutex_unlock(&peer.mu);
}

/* ---- the connection ------------------------------------------------------------------------ */

/* Read and discard the input up to the end of the line that contains `wanted`. The reader thread
 * must not be running yet. */
static void expect(const char *wanted)
{
    char text[4096];
    size_t len = 0;
    for (;;) {
        ssize_t n = read(peer.fd, text + len, sizeof text - 1 - len);
        if (n <= 0 || (len += (size_t)n) >= sizeof text - 1) {
            raw_die("no answer");
        }

        text[len] = '\0';
        if (strstr(text, "-ERR") != NULL || strstr(text, "\"error\"") != NULL) {
            refused(text);
        }
        if (strstr(text, wanted) != NULL && memcmp(text + len - 2, "\r\n", 2) == 0) {
            return;
        }
    }
}

/* Create the JetStream stream, which may already exist. Redis creates a stream with its first
 * record. */
static void make_nats_stream(void)
{
    static const char hello[] = "CONNECT {\"verbose\":false,\"pedantic\":false}\r\nPING\r\n";
    static const char stream[] =
        "{\"name\":\"bench\",\"subjects\":[\"bench\"],\"storage\":\"file\",\"num_replicas\":1}";
    char request[512];

    put(hello, sizeof hello - 1);
    flush();
    expect("PONG");

    (void)snprintf(nats_inbox, sizeof nats_inbox, "_INBOX.%d", (int)getpid());
    (void)snprintf(nats_record, sizeof nats_record, "PUB bench %s ", nats_inbox);

    int len = snprintf(request, sizeof request,
                       "SUB %s 1\r\nPUB $JS.API.STREAM.CREATE.bench %s %zu\r\n%s\r\n", nats_inbox,
                       nats_inbox, sizeof stream - 1, stream);
    put(request, (size_t)len);
    flush();
    expect("MSG _INBOX.");
}

static void open_connection(const char *name, uint16_t port)
{
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK), .sin_port = htons(port)};
    int on = 1;

    for (size_t i = 0; i < countof(wires); i++) {
        if (strcmp(wires[i].name, name) == 0) {
            peer.wire = &wires[i];
        }
    }

    if (peer.wire == NULL) {
        raw_usage(usage);
    }

    peer.out = malloc(OUT_LEN);
    peer.due_us = calloc(WINDOW_MAX, sizeof *peer.due_us);
    if (peer.out == NULL || peer.due_us == NULL) {
        raw_die("memory");
    }

    peer.fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (peer.fd < 0 || connect(peer.fd, (struct sockaddr *)&address, sizeof address) != 0 ||
        setsockopt(peer.fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0) {
        raw_die("connect");
    }
    if (strcmp(name, "nats") == 0) {
        make_nats_stream();
    }
}

/* ---- the load ------------------------------------------------------------------------------ */

/* Send the warm-up and then `records` records, and wait for their acks.
 * @param rate  records per second; 0: as fast as the window allows */
static void run(struct load_values *values, uint64_t records, uint64_t window, double rate,
                uint64_t started)
{
    uint64_t sent = 0, measured = 0;
    char head[128];
    size_t head_len =
        (size_t)snprintf(head, sizeof head, "%s%zu\r\n", peer.wire->record, values->size);

    while (measured < records) {
        uint64_t due = rate > 0 ? load_due_us(started, sent, rate) : 0;
        if (due > cli_now_us()) {
            flush();
            load_wait(due);
        }

        wait_acks(sent < window ? 0 : sent + 1 - window);
        uint64_t now = cli_now_us();
        due = rate > 0 ? due : now;
        if (due >= peer.measure_us) {
            histogram_record(&peer.late_us, now > due ? now - due : 0);
            measured++;
        }

        peer.due_us[sent++ % WINDOW_MAX] = due;
        put(head, head_len);
        put(load_values_next(values), values->size);
        put("\r\n", 2);
    }

    wait_acks(sent);
}

int main(int argc, char **argv)
{
    struct load_values values;
    struct sti_err err;
    pthread_t thread;

    if (argc != 6 && argc != 8) {
        raw_usage(usage);
    }

    uint16_t port = (uint16_t)raw_number(argv[2], 65535, usage);
    size_t size = (size_t)raw_number(argv[3], SIZE_LIMIT, usage);
    uint64_t records = raw_number(argv[4], 1000000000, usage);
    uint64_t window = raw_number(argv[5], WINDOW_MAX, usage);
    uint64_t rate = argc == 8 ? raw_number(argv[6], 1000000000, usage) : 0;
    uint64_t warm_up_ms = argc == 8 ? raw_number(argv[7], 3600000, usage) : 0;
    open_connection(argv[1], port);

    if (load_values_init(&values, size, &err) != STI_OK) {
        raw_die("memory");
    }

    uint64_t started = cli_now_us() + (rate > 0 ? LEAD_US : 0);
    peer.measure_us = started + warm_up_ms * 1000u;

    errno = pthread_create(&thread, NULL, reader_main, NULL);
    if (errno != 0) {
        raw_die("thread");
    }

    load_exact_sleep();
    run(&values, records, window, (double)rate, started);
    double seconds = (double)(peer.last_us - peer.measure_us) / 1e6;
    (void)shutdown(peer.fd, SHUT_RDWR);
    (void)pthread_join(thread, NULL);
    (void)close(peer.fd);
    (void)printf("{\"records\":%" PRIu64 ",\"seconds\":%.6f,\"records_per_s\":%.0f,"
                 "\"mb_per_s\":%.1f,\"ack_us\":",
                 records, seconds, (double)records / seconds,
                 (double)records * (double)size / seconds / 1e6);
    histogram_write_json(&peer.ack_us, stdout);
    (void)fputs(",\"late_us\":", stdout);
    histogram_write_json(&peer.late_us, stdout);
    (void)fputs("}\n", stdout);
    load_values_fini(&values);
    free(peer.due_us);
    free(peer.out);
    return EXIT_SUCCESS;
}
