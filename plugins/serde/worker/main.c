/* main.c -- the worker of the plugin serde: reads requests, and writes their results (wire.h).
 *
 * A hostile record, schema or filter may crash this program, or use any amount of memory and time.
 * So it first gives up all that it does not need, and each request has a limit on its CPU time.
 */
#include <errno.h>
#include <stdlib.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#include "streamit/child.h"
#include "worker.h"

enum {
    SLICE_US = 50000,
    CPU_S_MAX = STREAMIT_SANITIZED ? 2 : 1, /* of a request; SIGPROF then ends the process */
    KEPT_BYTES = 8 << 20                    /* a larger buffer is freed after its request */
};

void worker_out_of_memory(void)
{
    _exit(WIRE_EXIT_NO_MEMORY);
}

void worker_send(const void *data, size_t len)
{
    for (size_t pos = 0; pos < len;) {
        ssize_t written = write(STDOUT_FILENO, (const char *)data + pos, len - pos);
        if (written < 0 && errno != EINTR) {
            _exit(EXIT_FAILURE);
        }
        pos += written < 0 ? 0 : (size_t)written;
    }
}

void worker_receive(void *data, size_t len)
{
    for (size_t pos = 0; pos < len;) {
        ssize_t got = read(STDIN_FILENO, (char *)data + pos, len - pos);
        if (got == 0 || (got < 0 && errno != EINTR)) {
            _exit(EXIT_SUCCESS);
        }
        pos += got < 0 ? 0 : (size_t)got;
    }
}

void job_announce(struct job *job, int64_t at)
{
    job->at = at;
    if (job->request.is_careful) {
        worker_send(&(struct wire_frame){.kind = WIRE_AT, .at = at}, sizeof(struct wire_frame));
    }
}

bool job_is_over(struct job *job)
{
    struct timespec now;
    (void)clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
    uint64_t now_us = (uint64_t)now.tv_sec * 1000000 + (uint64_t)now.tv_nsec / 1000;

    /* The slice begins after the first record, or a large batch would be decompressed for each. */
    if (job->until_us == 0) {
        job->until_us = now_us + SLICE_US;
    }
    return now_us >= job->until_us || job->out.len >= WORKER_RESULT_BYTES || schemas_are_full(job);
}

static void result_send(struct job *job)
{
    size_t len = job->out.len - sizeof(struct wire_frame);
    if (job->out.failed || len > job->memory_bytes / WIRE_MEMORY_PARTS) {
        worker_out_of_memory();
    }

    const struct wire_frame frame = {.kind = WIRE_RESULT, .len = (uint32_t)len};
    memcpy(job->out.data, &frame, sizeof frame);
    memcpy(job->out.data + sizeof frame, &job->result, sizeof job->result);
    worker_send(job->out.data, job->out.len);
}

static void buffer_recycle(struct buffer *buffer)
{
    buffer->len = 0;
    if (buffer->capacity > KEPT_BYTES) {
        free(buffer->data);
        *buffer = (struct buffer){0};
    }
}

static void request_serve(uint64_t memory_bytes, struct buffer *in, struct buffer *out)
{
    struct job job = {.out = *out, .memory_bytes = memory_bytes};

    worker_receive(&job.request, sizeof job.request);
    (void)setitimer(ITIMER_PROF, &(struct itimerval){.it_value.tv_sec = CPU_S_MAX}, NULL);
    if (buffer_extend(in, job.request.body_len) == NULL && job.request.body_len > 0) {
        worker_out_of_memory();
    }
    worker_receive(in->data, in->len);

    job.body = cursor_of_bytes(in->data, in->len);
    job.result.next = job.request.from;
    (void)buffer_extend(&job.out, sizeof(struct wire_frame) + sizeof job.result);
    if (job.request.operation == WIRE_DECODE) {
        job_decode(&job);
    } else {
        job_encode(&job);
    }
    result_send(&job);

    *out = job.out;
    buffer_recycle(in);
    buffer_recycle(out);
    schemas_trim(&job);
}

int main(int argc, char **argv)
{
    struct buffer in = {0}, out = {0};

    /* Packages run it with --version, which fails if a library is missing. */
    if (argc == 2 && strcmp(argv[1], "--version") == 0) {
        return puts(WIRE_PROGRAM " " WIRE_VERSION) < 0;
    }
    if (argc != 3 || strcmp(argv[1], WIRE_VERSION) != 0) {
        (void)fputs("Only the plugin serde of the same version can run this program.\n", stderr);
        return WIRE_EXIT_VERSION;
    }

    uint64_t memory_bytes = strtoull(argv[2], NULL, 10);
    json_object_seed(0); /* it reads a file */
    sti_child_confine(memory_bytes, 0);
    for (;;) {
        request_serve(memory_bytes, &in, &out);
    }
}
