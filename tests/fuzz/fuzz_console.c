/* fuzz_console.c -- the queries of the console, on a node whose data come from Kafka requests.
 *
 * The body of an extra step (node/node.h) is a byte that describes the caller, and then
 * "NAME&KEY=VALUE&...". The data of a record follows after a zero byte. Each query must end, with a
 * JSON object or with an error message.
 */
#include <string.h>

#include "lib/base/xalloc.h"
#include "node/node.h"
#include "plugins/metrics_prom/console/console.h"

enum { CALLER_LOCAL = 1, CALLER_FOREIGN = 2, CALLER_ADMIN = 4, CALLER_GONE = 8, CALLER_ACTS = 16 };
enum { QUERIES_MAX = 4, END_MS = 60000 };

struct query {
    struct console_query console; /* first */
    bool must_succeed;
    char text[];
};

static struct console *console;
static unsigned pending;

static void start(void)
{
    console = console_new(fuzz_node_host("console"), QUERIES_MAX, QUERIES_MAX);
    FUZZ_EXPECT(console_start(console, true, NULL) == STI_OK);
}

static void on_done(struct console_query *q)
{
    struct query *query = (struct query *)(void *)q;

    if (q->status == STI_OK) {
        json_t *result = json_loadb(q->body, q->len, JSON_ALLOW_NUL, NULL);
        FUZZ_EXPECT(json_is_object(result));
        json_decref(result);

        bool is_trusted = q->local || strcmp(q->principal, STI_PRINCIPAL_ANONYMOUS) != 0;
        FUZZ_EXPECT(!console_is_action(q->what) || (q->may_act && is_trusted));
    } else if (query->must_succeed) {
        fprintf(stderr, "expected success of %s, not: %s\n", q->what, q->err.msg);
        abort();
    } else {
        /* The console reports a result that Jansson refuses to build as a lack of memory. */
        FUZZ_EXPECT(q->status != STI_E_NO_MEMORY);
        FUZZ_EXPECT(q->body == NULL && q->err.msg[0] != '\0');
    }

    free(q->body);
    free(query);
    pending--;
}

/* The caller leaves after the handler has begun. */
static bool is_gone(const struct console_query *q)
{
    return q->work != NULL;
}

static void set_caller(struct console_query *q, uint8_t caller)
{
    q->local = (caller & CALLER_LOCAL) != 0;
    q->foreign = (caller & CALLER_FOREIGN) != 0;
    q->may_act = (caller & CALLER_ACTS) != 0;
    q->is_gone = (caller & CALLER_GONE) != 0 ? is_gone : NULL;
    q->from = (struct sti_credentials){.struct_size = sizeof q->from,
                                       .mechanism = "none",
                                       .identity = "",
                                       .peer = "127.0.0.1:1",
                                       .target = q->what};

    if ((caller & CALLER_ADMIN) != 0) {
        q->from.mechanism = "plain";
        q->from.identity = "admin";
        q->from.secret = FUZZ_NODE_PASSWORD;
        q->from.secret_len = sizeof FUZZ_NODE_PASSWORD - 1;
    }
}

static void send_query(struct fuzz_step *step)
{
    struct query *query = xcalloc(1, sizeof *query + step->len);
    struct console_query *q = &query->console;
    char *rest = memcpy(query->text, step->body + 1, step->len - 1);

    size_t data_pos = strlen(rest) + 1;
    if (data_pos < step->len) {
        q->data = (const uint8_t *)rest + data_pos;
        q->data_len = step->len - 1 - data_pos;
    }

    q->what = strsep(&rest, "&");
    q->args = json_object();
    while (rest != NULL) {
        char *value = strsep(&rest, "&");
        const char *key = strsep(&value, "=");
        (void)json_object_set_new(q->args, key, json_string(value == NULL ? "" : value));
    }

    set_caller(q, step->body[0]);
    q->done = on_done;
    query->must_succeed = (step->flags & FUZZ_STEP_SUCCEEDS) != 0;
    pending++;
    console_query_start(console, q);

    if ((step->flags & FUZZ_STEP_NO_WAIT) == 0) {
        FUZZ_EXPECT(fuzz_node_wait(&pending, END_MS));
    }
}

static void stop(void)
{
    FUZZ_EXPECT(console_drain(console, END_MS) && pending == 0);
    console_free(console);
}

/* Replace the next value. */
static void put_number(struct fuzz_step *step, size_t pos, int64_t number)
{
    const uint8_t *equals = memchr(step->body + pos, '=', step->len - pos);
    if (equals == NULL) {
        return;
    }

    size_t from = (size_t)(equals + 1 - step->body), end = from;
    while (end < step->len && step->body[end] != '&') {
        end++;
    }

    char text[24];
    (void)snprintf(text, sizeof text, "%lld", (long long)number);
    fuzz_step_splice(step, from, end - from, text, strlen(text));
}

const struct fuzz_extra fuzz_extra = {start, send_query, stop, put_number};

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    fuzz_node_run(data, len);
    return 0;
}
