/* replicas.c -- measures the limit of replication: three processes each store every byte.
 *
 *     raw_replicas FOLDER BYTES keep|leader|drop|direct|discard [NODES [WORK...]]
 *
 *     {"bytes":N,"seconds":S,"mb_per_s":N,"cpu_s_per_gb":N}
 *
 * The main process builds batches from records of 1 KB, and sends them to three nodes in turn, over
 * loopback TCP. Each batch is filled up to a block of 1 MiB. A node checks the CRC, writes the
 * block to a file, and sends it to the other two nodes, which check and write it too. One byte
 * acknowledges a block. The client keeps up to five batches for each node until all three have
 * written them. There are no requests or indexes. The time ends with the last acknowledgement.
 * `cpu_s_per_gb` is the CPU time of the nodes for each GB and replica. NODES is 3 by default.
 * With 1, this is the limit of a single node.
 *
 *     keep      a second thread syncs each file while it grows, as with flush.policy=onroll
 *     leader    the same, but followers drop synced pages from the page cache, which reuses them
 *     drop      leaders drop them too
 *     direct    O_DIRECT writes, which need no page cache
 *     discard   nothing is written
 *
 * Each WORK adds something that a real log or its client does:
 *
 *     lock      the client takes a lock for each record, because any thread may send
 *     records   a leader validates every record, not only the CRC
 *     packed    batches are stored without gaps, so writes are not aligned; not with `direct`
 *     queue     one thread receives and another one writes, so that a slow disk blocks no socket
 *     file      a leader serves its followers from its file, with sendfile; not with `discard`
 */
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "../raw.h"
#include "streamit/record_batch.h"

enum {
    NODES_MAX = 3,
    BLOCK = 1 << 20,
    HUGE_PAGE = 2 << 20,
    PAGE = 4096,
    SYNC_BYTES = 4 << 20,
    SYNC_POLL_US = 2000
};
enum { SIZE = 1024, RECORDS = 1014, POOL = 4 << 20 }; /* a block has room for RECORDS records */
enum { IN_FLIGHT = 5, KEPT_MAX = NODES_MAX * IN_FLIGHT };
enum { TIMEOUT_S = 120 }; /* ends the processes that wait for a failed one */
enum mode { KEEP, LEADER, DROP, DIRECT, DISCARD, MODES };
enum work { LOCK, CHECK_RECORDS, PACKED, QUEUE, FROM_FILE, WORKS };

static const char usage[] = "raw_replicas FOLDER BYTES keep|leader|drop|direct|discard [NODES "
                            "[lock|records|packed|queue|file ...]]";
static const char *const mode_names[MODES] = {"keep", "leader", "drop", "direct", "discard"};
static const char *const work_names[WORKS] = {"lock", "records", "packed", "queue", "file"};

static bool works[WORKS];

/* The ends of a TCP connection. */
struct connection {
    int in, out;
};

/* One replica of the blocks of one leader. */
struct replica {
    enum mode mode;
    bool leads;
    int file, from;
    int followers[NODES_MAX - 1], follower_count;
    uint64_t bytes; /* the length of the file at the end */
    _Atomic uint64_t written;
    uint8_t *blocks;   /* IN_FLIGHT of them; without QUEUE only the first is used */
    sem_t empty, full; /* count these blocks */
};

struct run {
    const char *folder;
    enum mode mode;
    int nodes;
    uint64_t leader_bytes;
    /* [node][leader]; from the producer if they are equal */
    struct connection to[NODES_MAX][NODES_MAX];
    struct connection results; /* each node sends its CPU seconds when it has written all */
};

static struct connection connection_open(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct sockaddr *any = (struct sockaddr *)&address;
    socklen_t len = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);

    struct connection c = {.out = socket(AF_INET, SOCK_STREAM, 0)};
    if (listener < 0 || c.out < 0 || bind(listener, any, len) != 0 || listen(listener, 1) != 0 ||
        getsockname(listener, any, &len) != 0 || connect(c.out, any, len) != 0 ||
        (c.in = accept(listener, NULL, NULL)) < 0) {
        raw_die("connect");
    }

    (void)close(listener);
    (void)setsockopt(c.in, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    return c;
}

static void send_all(int fd, const void *data, size_t len)
{
    if (send(fd, data, len, 0) != (ssize_t)len) {
        raw_die("send");
    }
}

static void receive_all(int fd, void *data, size_t len)
{
    if (recv(fd, data, len, MSG_WAITALL) != (ssize_t)len) {
        raw_die("recv");
    }
}

static void receive_ack(int fd)
{
    uint8_t ack;
    receive_all(fd, &ack, sizeof ack);
}

/* Build a batch from the values at `values`, and send it as a block. */
static void produce(int fd, struct sti_batch_builder *builder, const uint8_t *values)
{
    static atomic_bool locked;
    const uint8_t *data = NULL;
    size_t len = 0;
    int rc = STI_OK;

    sti_batch_builder_reset(builder);
    for (size_t i = 0; i < RECORDS && rc == STI_OK; i++) {
        if (works[LOCK]) { /* a mutex is cheaper while a process has only one thread */
            (void)atomic_exchange(&locked, true);
        }
        rc = sti_batch_builder_append(builder, 1, NULL, 0, values + i * SIZE, SIZE, NULL, 0, NULL);
        if (works[LOCK]) {
            (void)atomic_exchange(&locked, false);
        }
    }

    if (rc != STI_OK || sti_batch_builder_finish(builder, &data, &len, NULL) != STI_OK ||
        len > BLOCK) {
        raw_die("batch");
    }

    send_all(fd, data, len);
    send_all(fd, values, BLOCK - len);
}

static size_t batch_len(const uint8_t *block)
{
    struct sti_batch_header header;
    if (sti_batch_header_decode(block, BLOCK, &header, NULL) != STI_OK) {
        raw_die("header");
    }
    return header.total_len;
}

/* Send a block to a follower. Its first `len` bytes are also in the file, at `pos`. */
static void forward(int fd, const uint8_t *block, int file, off_t pos, size_t len)
{
    size_t from_file = works[FROM_FILE] ? len : 0;
    if (from_file > 0 && sendfile(fd, file, &pos, from_file) != (ssize_t)from_file) {
        raw_die("sendfile");
    }
    if (from_file < BLOCK) {
        send_all(fd, block + from_file, BLOCK - from_file);
    }
}

static uint8_t *block_at(const struct replica *r, uint64_t pos)
{
    return r->blocks + (works[QUEUE] ? pos % ((uint64_t)IN_FLIGHT * BLOCK) : 0);
}

static void receive_block(const struct replica *r, uint64_t pos)
{
    uint8_t *block = block_at(r, pos);
    uint32_t checks = STI_CHECK_CRC | (works[CHECK_RECORDS] && r->leads ? STI_CHECK_RECORDS : 0);
    struct sti_batch_header header;

    receive_all(r->from, block, BLOCK);
    if (sti_batch_check(&(struct sti_slice){.data = block, .len = batch_len(block)}, 1, checks,
                        BLOCK, &header, NULL) != STI_OK) {
        raw_die("CRC");
    }
}

static void *receive_main(void *arg)
{
    struct replica *r = arg;
    for (uint64_t pos = 0; pos < r->bytes; pos += BLOCK) {
        (void)sem_wait(&r->empty);
        receive_block(r, pos);
        (void)sem_post(&r->full);
    }
    return NULL;
}

static void *write_main(void *arg)
{
    struct replica *r = arg;
    off_t file_pos = 0;
    for (uint64_t pos = 0; pos < r->bytes; pos += BLOCK) {
        if (works[QUEUE]) {
            (void)sem_wait(&r->full);
        } else {
            receive_block(r, pos);
        }

        const uint8_t *block = block_at(r, pos);
        size_t len = works[PACKED] ? batch_len(block) : BLOCK;
        if (r->mode != DISCARD && pwrite(r->file, block, len, file_pos) != (ssize_t)len) {
            raw_die("pwrite");
        }

        atomic_store(&r->written, pos + BLOCK);
        for (int i = 0; i < r->follower_count; i++) {
            forward(r->followers[i], block, r->file, file_pos, len);
        }

        if (r->follower_count == 0) {
            send_all(r->from, "", 1);
        }

        file_pos += (off_t)len;
        (void)sem_post(&r->empty);
    }

    return NULL;
}

/* Acknowledge each block of a leader when its followers have done so. */
static void acknowledge_all(const struct replica *r)
{
    for (uint64_t pos = 0; pos < r->bytes; pos += BLOCK) {
        for (int i = 0; i < r->follower_count; i++) {
            receive_ack(r->followers[i]);
        }
        send_all(r->from, "", 1);
    }
}

static void *sync_main(void *arg)
{
    struct replica *r = arg;
    uint64_t synced = 0, written;
    while ((written = atomic_load(&r->written)) < r->bytes) {
        if (written - synced < SYNC_BYTES || r->mode > DROP) {
            (void)usleep(SYNC_POLL_US);
            continue;
        }

        if (fdatasync(r->file) != 0) {
            raw_die("fdatasync");
        }
        if (r->mode == DROP || (r->mode == LEADER && r->follower_count == 0)) {
            (void)posix_fadvise(r->file, 0, (off_t)written, POSIX_FADV_DONTNEED);
        }
        synced = written;
    }

    return NULL;
}

static pthread_t thread_start(void *(*run)(void *), void *arg)
{
    pthread_t thread;
    errno = pthread_create(&thread, NULL, run, arg);
    if (errno != 0) {
        raw_die("thread");
    }
    return thread;
}

static void replica_open(struct replica *r, const struct run *run, int node, int leader)
{
    int flags = O_TMPFILE | O_RDWR | (run->mode == DIRECT ? O_DIRECT : 0);
    *r = (struct replica){.mode = run->mode,
                          .leads = node == leader,
                          .file = open(run->folder, flags, 0600),
                          .from = run->to[node][leader].in,
                          .bytes = run->leader_bytes,
                          .blocks = aligned_alloc(PAGE, (size_t)IN_FLIGHT * BLOCK)};
    if (r->file < 0 || r->blocks == NULL || sem_init(&r->empty, 0, IN_FLIGHT) != 0 ||
        sem_init(&r->full, 0, 0) != 0) {
        raw_die(run->folder);
    }

    (void)fallocate(r->file, FALLOC_FL_KEEP_SIZE, 0, (off_t)r->bytes);
    for (int other = 0; other < run->nodes && r->leads; other++) {
        if (other != node) {
            r->followers[r->follower_count++] = run->to[other][leader].out;
        }
    }
}

static _Noreturn void node_main(const struct run *run, int node)
{
    struct replica replicas[NODES_MAX];
    pthread_t writers[NODES_MAX];
    struct timespec cpu;

    (void)alarm(TIMEOUT_S);
    for (int leader = 0; leader < run->nodes; leader++) {
        replica_open(&replicas[leader], run, node, leader);
        writers[leader] = thread_start(write_main, &replicas[leader]);
        (void)pthread_detach(thread_start(sync_main, &replicas[leader]));
        if (works[QUEUE]) {
            (void)pthread_detach(thread_start(receive_main, &replicas[leader]));
        }
    }

    if (run->nodes > 1) {
        acknowledge_all(&replicas[node]);
    }

    for (int leader = 0; leader < run->nodes; leader++) {
        (void)pthread_join(writers[leader], NULL);
    }

    (void)clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &cpu);
    double cpu_s = (double)cpu.tv_sec + (double)cpu.tv_nsec / 1e9;
    send_all(run->results.out, &cpu_s, sizeof cpu_s);
    _exit(EXIT_SUCCESS);
}

static void nodes_start(struct run *run)
{
    run->results = connection_open();
    for (int i = 0; i < run->nodes * run->nodes; i++) {
        run->to[i / run->nodes][i % run->nodes] = connection_open();
    }

    for (int node = 0; node < run->nodes; node++) {
        pid_t pid = fork();
        if (pid < 0) {
            raw_die("fork");
        }
        if (pid == 0) {
            node_main(run, node);
        }
    }
}

/* Send all batches, and wait for their acknowledgements. @return the seconds that this took */
static double produce_all(const struct run *run)
{
    uint64_t nodes = (uint64_t)run->nodes, kept = nodes * IN_FLIGHT;
    uint64_t count = run->leader_bytes / BLOCK * nodes;
    size_t memory_len = (KEPT_MAX + 1) * (size_t)BLOCK;
    uint8_t *pool = raw_buffer(POOL), *memory = aligned_alloc(HUGE_PAGE, memory_len);

    (void)madvise(memory, memory_len, MADV_HUGEPAGE);
    struct sti_batch_builder *builders[KEPT_MAX];

    for (size_t i = 0; i < KEPT_MAX; i++) {
        if (memory == NULL ||
            sti_batch_builder_new(&builders[i], STI_CODEC_NONE, 0, NULL) != STI_OK) {
            raw_die("memory");
        }
        sti_batch_builder_lend(builders[i], memory + i * BLOCK, BLOCK);
    }

    double begin = raw_now_s();
    for (uint64_t i = 0; i < count + kept; i++) {
        int fd = run->to[i % nodes][i % nodes].out;
        if (i >= kept) {
            receive_ack(fd);
        }
        if (i < count) {
            produce(fd, builders[i % kept], pool + i * BLOCK % POOL);
        }
    }

    double seconds = raw_now_s() - begin;
    for (int i = 0; i < KEPT_MAX; i++) {
        sti_batch_builder_free(builders[i]);
    }

    free(memory);
    free(pool);
    return seconds;
}

/* Return the index of a name. For any other text, print the usage and exit. */
static int index_of(const char *text, const char *const *names, int count)
{
    for (int i = 0; i < count; i++) {
        if (strcmp(text, names[i]) == 0) {
            return i;
        }
    }
    raw_usage(usage);
}

int main(int argc, char **argv)
{
    if (argc < 4) {
        raw_usage(usage);
    }

    uint64_t nodes = argc > 4 ? raw_number(argv[4], NODES_MAX, usage) : NODES_MAX;
    struct run run = {.folder = argv[1], .nodes = (int)nodes};
    run.mode = (enum mode)index_of(argv[3], mode_names, MODES);

    for (int i = 5; i < argc; i++) {
        works[index_of(argv[i], work_names, WORKS)] = true;
    }

    uint64_t rounds = raw_number(argv[2], UINT64_C(1) << 40, usage) / BLOCK / nodes + 1;
    run.leader_bytes = rounds * BLOCK;
    nodes_start(&run);
    (void)alarm(TIMEOUT_S);

    double seconds = produce_all(&run), bytes = (double)(run.leader_bytes * nodes), cpu_s = 0;
    for (int node = 0; node < run.nodes; node++) {
        double node_s;
        receive_all(run.results.in, &node_s, sizeof node_s);
        cpu_s += node_s;
    }

    while (wait(NULL) > 0) {
    }

    (void)printf("{\"bytes\":%.0f,\"seconds\":%.6f,\"mb_per_s\":%.1f,\"cpu_s_per_gb\":%.3f}\n",
                 bytes, seconds, bytes / seconds / 1e6, cpu_s / (bytes * run.nodes / 1e9));
    return EXIT_SUCCESS;
}
