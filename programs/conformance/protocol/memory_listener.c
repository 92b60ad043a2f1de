/* memory_listener.c -- a connection in memory. It hashes every byte that the protocol passes, so
 * that a sanitizer finds wrong lengths and freed memory. */
#include "memory_listener.h"

#include <pthread.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "lib/base/xalloc.h"

enum {
    SUBSCRIPTIONS_MAX = 256,
    TOPIC_SIZE = 250,
    LONG_VALUE_BYTES = 17000,
    STEPS_MAX = 1000000 /* a protocol may answer each result with a new call */
};

struct subscription {
    uint64_t tag;
    bool is_active;
    uint32_t delivered;
    char topic[TOPIC_SIZE];
};

struct run {
    struct sti_connection conn; /* first, for run_of */
    const struct sti_protocol *protocol;
    const struct memory_script *script;
    struct memory_result result;
    pthread_t thread;
    uint64_t login_hash;
    bool has_login, is_ending;
    int closing_status; /* STI_OK: `closing` does not run */

    const uint8_t *input;
    size_t len, used, arrived; /* of the input */
    bool is_incomplete;
    uint8_t *guard; /* an unreadable page, right behind the unused input */

    uint64_t *tags; /* of all records */
    uint64_t answered;
    struct subscription *subscriptions;
    size_t subscription_count;
};

static void hash_add(uint64_t *hash, const void *data, size_t len)
{
    for (size_t i = 0; data != NULL && i < len; i++) {
        *hash = *hash * 1000003 + ((const uint8_t *)data)[i] + 1;
    }
}

static void hash_add_text(uint64_t *hash, const char *text)
{
    hash_add(hash, text, text != NULL ? strlen(text) + 1 : 0);
}

/* Note a broken rule, unless the connection is ending. @return true if the call takes effect */
static bool require(struct run *run, bool holds, const char *violation)
{
    if (!holds && !run->is_ending) {
        run->result.violation = violation;
        run->is_ending = true;
    }
    return !run->is_ending;
}

/* ---- the functions of the connection --------------------------------------------------------- */

static struct run *run_of(const struct sti_connection *conn)
{
    struct run *run = (struct run *)(uintptr_t)conn;

    (void)require(run, pthread_equal(run->thread, pthread_self()) != 0,
                  "a function of the connection was called on another thread");
    return run;
}

static void api_send(const struct sti_connection *conn, const void *data, size_t len)
{
    struct run *run = run_of(conn);

    (void)require(run, data != NULL || len == 0, "send got NULL and a length");
    hash_add(&run->result.sent_hash, data, len);
}

static void api_close(const struct sti_connection *conn, const char *error)
{
    struct run *run = run_of(conn);

    hash_add_text(&run->result.sent_hash, error);
    run->is_ending = true;
    run->closing_status = STI_OK;
}

static void api_set_idle_ms(const struct sti_connection *conn, uint32_t idle_ms)
{
    (void)run_of(conn);
    (void)idle_ms;
}

static void api_login(const struct sti_connection *conn, const struct sti_gateway_login *login)
{
    struct run *run = run_of(conn);

    (void)require(run, !run->has_login, "login was called twice");
    run->has_login = true;
    if (login == NULL || !require(run, login->struct_size != 0, "a login has no struct_size")) {
        return;
    }

    hash_add_text(&run->login_hash, login->client_id);
    hash_add_text(&run->login_hash, login->software);
    hash_add_text(&run->login_hash, login->user);
    hash_add(&run->login_hash, login->secret, login->secret_len);
}

static void api_publish(const struct sti_connection *conn,
                        const struct sti_gateway_message *message, uint64_t tag)
{
    struct run *run = run_of(conn);
    uint64_t *hash = &run->result.records_hash;

    (void)require(run, conn->principal != NULL, "publish was called before logged_in");
    if (!require(run, message->struct_size != 0, "a message has no struct_size")) {
        return;
    }

    hash_add_text(hash, message->topic);
    hash_add(hash, message->key, message->key_len);
    hash_add(hash, message->value, message->value_len);
    for (size_t i = 0; i < message->header_count; i++) {
        hash_add(hash, message->headers[i].name, message->headers[i].name_len);
        hash_add(hash, message->headers[i].value, message->headers[i].value_len);
    }

    run->tags = xrealloc(run->tags, (size_t)(run->result.records + 1) * sizeof *run->tags);
    run->tags[run->result.records++] = tag;
}

static struct subscription *subscription_find(const struct run *run, uint64_t tag)
{
    for (size_t i = 0; i < run->subscription_count; i++) {
        if (run->subscriptions[i].tag == tag) {
            return &run->subscriptions[i];
        }
    }
    return NULL;
}

static int api_subscribe(const struct sti_connection *conn,
                         const struct sti_gateway_subscription *subscription, uint64_t tag,
                         struct sti_err *err)
{
    struct run *run = run_of(conn);

    (void)require(run, conn->principal != NULL, "subscribe was called before logged_in");
    if (!require(run, subscription->struct_size != 0, "a subscription has no struct_size")) {
        return sti_err_set(err, STI_E_PRECONDITION, "the connection is closing");
    }

    size_t len = subscription->topic != NULL ? strlen(subscription->topic) : 0;
    if (len == 0 || len >= TOPIC_SIZE) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the name of the topic is not valid");
    }
    if (subscription_find(run, tag) != NULL) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS, "a subscription has this tag");
    }
    if (run->subscription_count == SUBSCRIPTIONS_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "too many subscriptions");
    }

    struct subscription *added = &run->subscriptions[run->subscription_count++];
    *added = (struct subscription){.tag = tag};
    memcpy(added->topic, subscription->topic, len + 1);
    return STI_OK;
}

static void api_unsubscribe(const struct sti_connection *conn, uint64_t tag)
{
    struct run *run = run_of(conn);
    struct subscription *found = subscription_find(run, tag);

    if (found != NULL) {
        memmove(found, &run->subscriptions[--run->subscription_count], sizeof *found);
    }
}

/* ---- steps: each makes at most one callback -------------------------------------------------- */

static struct sti_err err_of(int status)
{
    struct sti_err err = {0};
    if (status != STI_OK) {
        (void)sti_err_set(&err, status, "%s", sti_status_text(status));
    }
    return err;
}

static void end(struct run *run, int status)
{
    if (!run->is_ending) {
        run->is_ending = true;
        run->closing_status = status;
    }
}

static void step_login(struct run *run)
{
    if (run->script->login_status != STI_OK) {
        end(run, run->script->login_status);
        return;
    }

    run->conn.principal = "User:alice";
    run->is_incomplete = false;
    if (run->protocol->logged_in != NULL) {
        run->protocol->logged_in(&run->conn);
    }
}

static void step_published(struct run *run)
{
    const struct sti_err err = err_of(run->script->publish_status);
    uint64_t index = run->answered++;

    if (run->protocol->published != NULL) {
        run->protocol->published(&run->conn, run->tags[index], err.code, 0,
                                 err.code == STI_OK ? (int64_t)index : -1, &err);
    }
}

static void step_unsubscribed(struct run *run, uint64_t tag, int status)
{
    const struct sti_err err = err_of(status);

    api_unsubscribe(&run->conn, tag);
    if (run->protocol->unsubscribed != NULL) {
        run->protocol->unsubscribed(&run->conn, tag, status, &err);
    } else {
        end(run, status);
    }
}

/* Begin a subscription, or deliver its next record. @return false if it has nothing left */
static bool step_subscription(struct run *run, struct subscription *subscription)
{
    static const uint8_t bytes[LONG_VALUE_BYTES] = "a\r\nb%s\xff";
    static const struct sti_record records[] = {{.offset = 0, .timestamp = -1},
                                                {.offset = 1, .key = bytes, .value = bytes},
                                                {.offset = INT64_MAX,
                                                 .key = bytes,
                                                 .value = bytes,
                                                 .key_len = 9,
                                                 .value_len = sizeof bytes}};

    if (run->script->subscribe_status != STI_OK) {
        step_unsubscribed(run, subscription->tag, run->script->subscribe_status);
        return true;
    }
    if (!subscription->is_active) {
        subscription->is_active = true;
        if (run->protocol->subscribed != NULL) {
            run->protocol->subscribed(&run->conn, subscription->tag);
        }
        return true;
    }
    if (subscription->delivered == sizeof records / sizeof *records ||
        run->protocol->record == NULL) {
        return false;
    }

    const struct subscription copy = *subscription; /* the callback may unsubscribe */
    subscription->delivered++;
    run->protocol->record(&run->conn, copy.tag, copy.topic, 0, &records[copy.delivered]);
    return true;
}

/* @return false at the end of the input */
static bool step_receive(struct run *run)
{
    if (run->is_incomplete || run->used == run->arrived) {
        size_t left = run->len - run->arrived;
        if (left == 0) {
            return false;
        }

        run->arrived += run->script->piece_len > 0 ? MIN(left, run->script->piece_len) : left;
        memcpy(run->guard - (run->arrived - run->used), run->input + run->used,
               run->arrived - run->used);
    }

    size_t len = run->arrived - run->used;
    size_t used = run->protocol->receive(&run->conn, run->guard - len, len);
    if (require(run, used <= len, "receive has used more bytes than it got")) {
        memset(run->guard - len, 0xdd, used); /* the bytes were only borrowed */
        run->used += used;
        run->is_incomplete = used == 0;
    }
    return true;
}

/* @return false if nothing is left to do */
static bool step(struct run *run)
{
    bool awaits_result = run->answered < run->result.records;
    if (awaits_result && (run->is_ending || !run->script->is_slow)) {
        step_published(run);
        return true;
    }
    if (run->is_ending) {
        return false;
    }

    if (run->has_login && run->conn.principal == NULL) {
        step_login(run);
        return true;
    }

    /* Subscriptions get their results in any order; here the newest is first. */
    for (size_t i = run->subscription_count; i > 0; i--) {
        if (step_subscription(run, &run->subscriptions[i - 1])) {
            return true;
        }
    }
    if (step_receive(run)) {
        return true;
    }

    if (awaits_result) {
        step_published(run);
        return true;
    }
    if (run->subscription_count > 0) {
        step_unsubscribed(run, run->subscriptions[0].tag, STI_E_PERMISSION_DENIED);
    }
    end(run, STI_OK);
    return true;
}

static void serve(struct run *run)
{
    const struct sti_protocol *protocol = run->protocol;
    uint32_t steps_max = run->script->end_after > 0 ? run->script->end_after : STEPS_MAX;

    if (protocol->opened != NULL) {
        protocol->opened(&run->conn);
    }

    run->result.steps = 1;
    while (run->result.steps < steps_max && step(run)) {
        run->result.steps++;
    }

    end(run, run->script->end_status);
    const struct sti_err err = err_of(run->closing_status);
    if (err.code != STI_OK && protocol->closing != NULL) {
        protocol->closing(&run->conn, err.code, &err);
    }
    if (protocol->closed != NULL) {
        protocol->closed(&run->conn);
    }
}

struct memory_result memory_listener_run(const struct sti_binding *protocol,
                                         const struct sti_host *host,
                                         const struct memory_script *script, const uint8_t *input,
                                         size_t len)
{
    uint64_t state_size = sti_protocol_of(protocol)->state_size;
    if (state_size > STI_PROTOCOL_STATE_MAX) {
        return (struct memory_result){.violation = "state_size exceeds STI_PROTOCOL_STATE_MAX"};
    }

    /* The input and the state each end before a page that cannot be accessed. */
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    size_t input_room = (len / page + 1) * page;
    size_t state_end = input_room + page + MAX(STI_PROTOCOL_STATE_MAX, page);
    uint8_t *area =
        mmap(NULL, state_end + page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (area == MAP_FAILED) {
        xalloc_fail();
    }
    (void)mprotect(area + input_room, page, PROT_NONE);
    (void)mprotect(area + state_end, page, PROT_NONE);

    size_t align = _Alignof(max_align_t);
    struct run run = {.conn = {.struct_size = sizeof run.conn,
                               .self = protocol->self,
                               .state = area + (state_end - (size_t)state_size) / align * align,
                               .host = host,
                               .peer = "127.0.0.1:60838",
                               .send = api_send,
                               .close = api_close,
                               .set_idle_ms = api_set_idle_ms,
                               .login = api_login,
                               .publish = api_publish,
                               .subscribe = api_subscribe,
                               .unsubscribe = api_unsubscribe},
                      .protocol = sti_protocol_of(protocol),
                      .script = script,
                      .thread = pthread_self(),
                      .input = input,
                      .len = len,
                      .guard = area + input_room,
                      .subscriptions = xmalloc(SUBSCRIPTIONS_MAX * sizeof *run.subscriptions)};
    serve(&run);

    free(run.tags);
    free(run.subscriptions);
    (void)munmap(area, state_end + page);
    return run.result;
}
