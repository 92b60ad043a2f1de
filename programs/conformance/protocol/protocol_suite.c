/* protocol_suite.c -- the suite of streamit.protocol.
 *
 * The suite does not know the protocol. It varies the bytes of --request, and what happens to their
 * connection. memory_listener.c checks the calls of the protocol; nothing checks its responses.
 */
#include <malloc.h>
#include <pthread.h>
#include <sched.h>
#include <stdcountof.h>
#include <sys/resource.h>

#include "../conform.h"
#include "lib/base/xalloc.h"
#include "memory_listener.h"
#include "streamit/minmax.h"

enum { THREADS = 4, RUNS = 200, PIECE_LEN_MAX = 64, NOISE_BYTES = 20000 };

static const struct memory_script plain;

static struct memory_result run_bytes(const struct conform *conform, struct memory_script script,
                                      const uint8_t *input, size_t len)
{
    struct memory_result result =
        memory_listener_run(&conform->subject, conform->host, &script, input, len);

    CONFORM_EXPECT(result.violation == NULL, "%s", result.violation);
    return result;
}

static struct memory_result run_request(const struct conform *conform, struct memory_script script)
{
    return run_bytes(conform, script, conform->request, conform->request_len);
}

/* Start the plugin, and send the request once. */
static struct memory_result begin(struct conform *conform)
{
    if (conform->request == NULL) {
        conform_skip("needs --request FILE");
    }

    conform_start(conform);
    conform_step("sending the request at once");
    return run_request(conform, plain);
}

static void case_pieces(struct conform *conform)
{
    const struct memory_result whole = begin(conform);
    CONFORM_EXPECT(whole.records > 0,
                   "the bytes of --request publish no record, so nothing would be stored");

    for (size_t len = 1; len <= MIN(conform->request_len, PIECE_LEN_MAX); len++) {
        conform_step("sending the request in pieces of %zu bytes", len);
        const struct memory_result split =
            run_request(conform, (struct memory_script){.piece_len = len});

        /* Records may contain the time or a counter, and a protocol may drop repeated ones. */
        const struct memory_result again = run_request(conform, plain);
        CONFORM_EXPECT(split.records == whole.records || again.records != whole.records,
                       "pieces of %zu bytes publish %llu records instead of %llu", len,
                       (unsigned long long)split.records, (unsigned long long)whole.records);
        CONFORM_EXPECT(split.records_hash == whole.records_hash ||
                           again.records_hash != whole.records_hash,
                       "pieces of %zu bytes publish other records", len);
    }
    conform_stop(conform);
}

static void case_failures(struct conform *conform)
{
    static const struct memory_script scripts[] = {
        {.login_status = STI_E_UNAUTHENTICATED},
        {.login_status = STI_E_UNAVAILABLE},
        {.publish_status = STI_E_PERMISSION_DENIED},
        {.publish_status = STI_E_TIMED_OUT, .is_slow = true},
        {.subscribe_status = STI_E_PERMISSION_DENIED},
        {.admit_status = STI_E_PERMISSION_DENIED},
        {.admit_status = STI_E_WOULD_BLOCK},
        {.is_slow = true},
    };

    (void)begin(conform);
    for (const struct memory_script *script = scripts; script < scripts + countof(scripts);
         script++) {
        conform_step(
            "the login gives %s, records give %s, subscriptions give %s, and admit gives %s",
            sti_status_name(script->login_status), sti_status_name(script->publish_status),
            sti_status_name(script->subscribe_status), sti_status_name(script->admit_status));
        (void)run_request(conform, *script);
    }
    conform_stop(conform);
}

/* End connections after each step in turn. @return the bytes that the process has allocated */
static size_t run_ends(const struct conform *conform, uint32_t steps)
{
    for (uint32_t i = 0; i < MAX(steps, RUNS); i++) {
        struct memory_script script = {.is_slow = true, .end_after = 1 + i % steps};

        conform_step("closing the connection after %u callbacks", script.end_after);
        (void)run_request(conform, script);
        script.breaks = true;
        (void)run_request(conform, script);
        script.breaks = false;
        script.end_status = STI_E_UNAVAILABLE;
        (void)run_request(conform, script);
    }
    return mallinfo2().uordblks;
}

static void case_ends(struct conform *conform)
{
    enum { TRIES = 10 }; /* a cache stops growing, but a leak does not */
    uint32_t steps = begin(conform).steps;
    size_t before = 0, after = run_ends(conform, steps);

    for (int i = 0; i < TRIES && after > before; i++) {
        before = after;
        after = run_ends(conform, steps);
    }

    CONFORM_EXPECT(after <= before, "memory grows with the number of closed connections");
    conform_stop(conform);
}

static void case_hostile(struct conform *conform)
{
    static const uint8_t special[] = {0, 0x7f, 0x80, 0xff, '\n', '\r', ' ', '9', '-', '%'};
    size_t request_len = conform->request_len;
    uint8_t *input = xmalloc(2 * request_len + NOISE_BYTES);

    conform_start(conform);
    for (uint32_t i = 0; i < 10 * RUNS * conform->rounds; i++) {
        size_t len = 2 * request_len;
        for (size_t pos = 0; pos < len; pos++) {
            input[pos] = conform->request[pos < request_len ? pos : pos - request_len];
        }

        /* Insert a run of one byte somewhere, and overwrite a few others. */
        size_t at = conform_below(conform, (uint32_t)len + 1);
        size_t added = conform_below(conform, conform_one_in(conform, 8) ? NOISE_BYTES : 3);
        memmove(input + at + added, input + at, len - at);
        memset(input + at, special[conform_below(conform, sizeof special)], added);
        len += added;
        for (uint32_t left = conform_below(conform, 4); len > 0 && left > 0; left--) {
            uint8_t byte = (uint8_t)conform_below(conform, 256);
            input[conform_below(conform, (uint32_t)len)] = byte;
        }

        conform_step(
            "sending the request twice, with %zu bytes inserted at %zu, and others changed", added,
            at);
        (void)run_bytes(
            conform, (struct memory_script){.piece_len = conform_below(conform, (uint32_t)len + 1)},
            input, len);
    }

    free(input);
    conform_stop(conform);
}

static void case_no_blocking(struct conform *conform)
{
    struct rusage before, after;
    int waits = 0;

    (void)begin(conform);

    /* A plugin may wake a connection under a lock. If this thread then preempted that of the
     * plugin, it would wait for the lock. A batch thread preempts none. */
    if (sched_getscheduler(0) == SCHED_OTHER) {
        (void)pthread_setschedparam(pthread_self(), SCHED_BATCH, &(struct sched_param){0});
    }

    for (int i = 0; i < RUNS; i++) {
        CONFORM_EQ(getrusage(RUSAGE_THREAD, &before), 0);
        long own_waits = run_request(conform, plain).own_waits;
        CONFORM_EQ(getrusage(RUSAGE_THREAD, &after), 0);
        waits += after.ru_nvcsw > before.ru_nvcsw + own_waits;
    }

    CONFORM_EXPECT(waits < RUNS / 2, "a callback has blocked in %d of %d connections", waits, RUNS);
    conform_stop(conform);
}

static void *run_many(void *conform)
{
    for (size_t i = 0; i < RUNS; i++) {
        (void)run_request(conform, (struct memory_script){.piece_len = i % PIECE_LEN_MAX});
    }
    return NULL;
}

static void case_threads(struct conform *conform)
{
    pthread_t threads[THREADS];

    (void)begin(conform);
    conform_step("running connections on %d threads", THREADS);
    for (int i = 0; i < THREADS; i++) {
        CONFORM_EQ(pthread_create(&threads[i], NULL, run_many, conform), 0);
    }

    for (int i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }
    conform_stop(conform);
}

static void case_replace(struct conform *conform)
{
    conform_need_live();
    (void)begin(conform);
    conform_replace(conform);
    (void)run_request(conform, plain);
    conform_stop(conform);
}

static const struct conform_case cases[] = {
    {.name = "pieces", .promise = "split input publishes the same records", .run = case_pieces},
    {.name = "failures",
     .promise = "logins, records and subscriptions may fail or be slow",
     .run = case_failures},
    {.name = "ends",
     .promise = "a connection may close at any time, and leaves no memory",
     .run = case_ends},
    {.name = "hostile",
     .promise = "corrupt input causes no crash, hang or forbidden call",
     .run = case_hostile},
    {.name = "no_blocking", .promise = "no callback waits", .run = case_no_blocking},
    {.name = "threads", .promise = "connections may run on several threads", .run = case_threads},
    {.name = "replace",
     .promise = "a new instance serves after the old one has stopped",
     .run = case_replace},
};
static const char *const cap_names[] = {NULL};

const struct conform_suite conform_protocol_suite = {.name = "protocol",
                                                     .iface = STI_PROTOCOL_ID,
                                                     .major = STI_PROTOCOL_MAJOR,
                                                     .cases = cases,
                                                     .case_count = countof(cases),
                                                     .cap_names = cap_names};
