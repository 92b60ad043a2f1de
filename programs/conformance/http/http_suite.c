/* http_suite.c -- the suite of streamit.http.
 *
 * The suite does not know the API. It varies the requests of --request, and what happens to them.
 * memory_request.c checks the calls of the handler; nothing checks the content of its responses.
 * The file has one request on each line:
 *
 *     METHOD TARGET [CONTENT-TYPE BODY]
 *     GET TARGET [ACCEPT]
 */
#include <malloc.h>
#include <pthread.h>
#include <stdcountof.h>
#include <sys/resource.h>

#include "../conform.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "memory_request.h"
#include "streamit/minmax.h"

enum { THREADS = 4, RUNS = 200, INPUTS_MAX = 64, NOISE_BYTES = 10000 };

/* The parsed file. A case has a process of its own. */
static struct {
    char *text;
    struct memory_input items[INPUTS_MAX];
    size_t count;
} inputs;

static const struct memory_fate plain;

#define FOR_EACH_INPUT(input)                                                                      \
    for (const struct memory_input *input = inputs.items; input < inputs.items + inputs.count;     \
         input++)

/* Read the file, and start the plugin. */
static void begin(struct conform *conform)
{
    inputs.text = conform->request == NULL
                      ? xstrdup("GET /")
                      : xcheck(strndup((const char *)conform->request, conform->request_len));

    for (char *rest = inputs.text; rest != NULL;) {
        char *line = strsep(&rest, "\n");
        if (line[0] == '\0') {
            continue;
        }

        CONFORM_EXPECT(inputs.count < INPUTS_MAX, "--request has over %d lines", INPUTS_MAX);
        struct memory_input *input = &inputs.items[inputs.count++];
        input->method = strsep(&line, " ");
        input->target = strsep(&line, " ");
        input->content_type = strsep(&line, " ");
        input->body = line == NULL ? "" : line;
        input->body_len = strlen(input->body);
        CONFORM_EXPECT(input->target != NULL && input->target[0] == '/',
                       "each line of --request must be METHOD /PATH [CONTENT-TYPE BODY]");
    }

    CONFORM_EXPECT(inputs.count > 0, "--request is empty");
    conform_start(conform);
}

static void end(struct conform *conform)
{
    conform_stop(conform);
    CONFORM_EXPECT(memory_requests_held() == 0, "%llu requests are still held after `stop`",
                   (unsigned long long)memory_requests_held());
    CONFORM_EXPECT(memory_clients_open() == 0, "%llu clients of the gateway are open after `stop`",
                   (unsigned long long)memory_clients_open());
    free(inputs.text);
}

static struct memory_outcome run(const struct conform *conform, const struct memory_input *input,
                                 struct memory_fate fate)
{
    conform_step("%s %.100s, with the result %s", input->method, input->target,
                 sti_status_name(fate.error));
    return memory_request_run(conform, input, &fate);
}

/* 503 is allowed, because the gateway of the suite cannot keep a plugin's state. */
static void expect_served(const struct conform *conform)
{
    FOR_EACH_INPUT(input)
    {
        int status = run(conform, input, plain).status;
        CONFORM_EXPECT(conform->request == NULL || status < 400 || status == 503,
                       "%s %s gets %d, so the suite would test only refusals", input->method,
                       input->target, status);
    }
}

static void case_responses(struct conform *conform)
{
    begin(conform);
    expect_served(conform);
    end(conform);
}

static void case_failures(struct conform *conform)
{
    static const struct memory_fate fates[] = {{.error = STI_E_PERMISSION_DENIED},
                                               {.error = STI_E_UNKNOWN_TOPIC},
                                               {.error = STI_E_TIMED_OUT},
                                               {.error = STI_E_THROTTLED},
                                               {.error = STI_E_UNAUTHENTICATED},
                                               {.is_empty = true},
                                               {.lacks_memory = true}};

    begin(conform);
    FOR_EACH_INPUT(input)
    {
        for (size_t i = 0; i < countof(fates); i++) {
            (void)run(conform, input, fates[i]);
        }
    }
    end(conform);
}

/* Let the client leave after each callback in turn. @return the bytes that are allocated */
static size_t run_ends(const struct conform *conform)
{
    FOR_EACH_INPUT(input)
    {
        uint32_t steps = run(conform, input, plain).steps;
        for (uint32_t i = 0; i < MAX(steps, RUNS); i++) {
            (void)run(conform, input, (struct memory_fate){.end_after = 1 + i % steps});
        }
    }

    /* This request waits for a thread of the handler, which then has done the earlier ones too. */
    (void)run(conform, &inputs.items[0], plain);
    return mallinfo2().uordblks;
}

static void case_ends(struct conform *conform)
{
    enum { TRIES = 10 }; /* a cache stops growing, but a leak does not */

    begin(conform);
    size_t before = 0, after = run_ends(conform);
    for (int i = 0; i < TRIES && after > before; i++) {
        before = after;
        after = run_ends(conform);
    }

    CONFORM_EXPECT(after <= before, "memory grows with the number of closed requests");
    end(conform);
}

/* Copy a text, with a piece cut out and another one put in. The copy ends with a zero. */
static struct buffer corrupt(struct conform *conform, const char *text, bool is_target)
{
    static const char *const pieces[] = {"/", "%2F", "%0D%0A", "%FF", "%25s", "%22",
                                         "?", "&",   "=",      "%00", "..",   "-",
                                         "9", "\"",  "\\",     "[",   "{",    "a"};
    uint32_t len = (uint32_t)strlen(text);
    uint32_t at = conform_below(conform, len + 1);
    uint32_t cut = conform_one_in(conform, 2) ? conform_below(conform, len - at + 1) : 0;
    const char *piece = pieces[conform_below(conform, countof(pieces))];
    uint32_t most = conform_one_in(conform, 8) ? NOISE_BYTES / (uint32_t)strlen(piece) : 3;
    struct buffer copy = {0};

    buffer_put(&copy, text, at);
    for (uint32_t left = conform_below(conform, most); left > 0; left--) {
        buffer_put(&copy, piece, strlen(piece));
    }
    if (!is_target && conform_one_in(conform, 4)) {
        buffer_put8(&copy, (uint8_t)conform_below(conform, 256));
    }
    buffer_put(&copy, text + at + cut, len - at - cut + 1);

    CONFORM_CHECK(!copy.failed);
    copy.len--;
    return copy;
}

static void case_hostile(struct conform *conform)
{
    static const char *const methods[] = {"GET", "POST", "PUT", "DELETE", "OPTIONS", "x"};

    begin(conform);
    for (uint32_t i = 0; i < 10 * RUNS * conform->rounds; i++) {
        struct memory_input input = inputs.items[conform_below(conform, (uint32_t)inputs.count)];
        struct buffer target = corrupt(conform, input.target, true);
        struct buffer body = corrupt(conform, input.body, false);

        if (conform_one_in(conform, 2)) {
            input.target = (const char *)target.data;
        } else {
            input.body = (const char *)body.data;
            input.body_len = body.len;
        }
        if (conform_one_in(conform, 8)) {
            input.method = methods[conform_below(conform, countof(methods))];
        }
        if (conform_one_in(conform, 8)) {
            input.content_type = NULL;
        }

        (void)run(conform, &input, plain);
        free(target.data);
        free(body.data);
    }
    end(conform);
}

static void case_no_blocking(struct conform *conform)
{
    struct rusage before, after;

    begin(conform);
    FOR_EACH_INPUT(input)
    {
        int waits = 0;
        for (int i = 0; i < RUNS; i++) {
            CONFORM_EQ(getrusage(RUSAGE_THREAD, &before), 0);
            bool was_held = run(conform, input, plain).was_held;
            CONFORM_EQ(getrusage(RUSAGE_THREAD, &after), 0);
            waits += !was_held && after.ru_nvcsw > before.ru_nvcsw;
        }
        CONFORM_EXPECT(waits < RUNS / 2, "a callback has blocked in %d of %d requests", waits,
                       RUNS);
    }
    end(conform);
}

static void *run_many(void *conform)
{
    for (size_t i = 0; i < RUNS; i++) {
        (void)run(conform, &inputs.items[i % inputs.count], plain);
    }
    return NULL;
}

static void case_threads(struct conform *conform)
{
    pthread_t threads[THREADS];

    begin(conform);
    for (int i = 0; i < THREADS; i++) {
        CONFORM_EQ(pthread_create(&threads[i], NULL, run_many, conform), 0);
    }

    for (int i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }
    end(conform);
}

static void case_replace(struct conform *conform)
{
    conform_need_live();
    begin(conform);
    expect_served(conform);
    conform_replace(conform);
    expect_served(conform);
    end(conform);
}

static const struct conform_case cases[] = {
    {.name = "responses",
     .promise = "each request gets a response or a stream, and a success waits for its records",
     .run = case_responses},
    {.name = "failures",
     .promise = "records and subscriptions may fail, and a read may find nothing",
     .run = case_failures},
    {.name = "ends",
     .promise = "a client may leave at any time, and leaves no memory",
     .run = case_ends},
    {.name = "hostile",
     .promise = "corrupt paths and bodies cause no crash, hang or forbidden call",
     .run = case_hostile},
    {.name = "no_blocking", .promise = "no callback waits", .run = case_no_blocking},
    {.name = "threads", .promise = "requests may run on several threads", .run = case_threads},
    {.name = "replace",
     .promise = "a new instance serves after the old one has stopped",
     .run = case_replace},
};
static const char *const cap_names[] = {NULL};

const struct conform_suite conform_http_suite = {.name = "http",
                                                 .iface = STI_HTTP_ID,
                                                 .major = STI_HTTP_MAJOR,
                                                 .cases = cases,
                                                 .case_count = countof(cases),
                                                 .cap_names = cap_names,
                                                 .broker = &conform_gateway_broker};
