/* memory_listener.c -- a connection in memory. It hashes every byte that the protocol passes, so
 * that a sanitizer finds wrong lengths and freed memory. */
#include "memory_listener.h"

#include <pthread.h>
#include <semaphore.h>
#include <stdcountof.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    SUBSCRIPTIONS_MAX = 256,
    TOPIC_SIZE = 250,
    LONG_VALUE_BYTES = 17000,
    WAKE_WAIT_MS = 10000, /* for another thread, while the input is held */
    LATE_TIMERS_MAX = 3,  /* after the input, because a timer may repeat for ever */
    STEPS_MAX = 1000000   /* a protocol may answer each result with a new call */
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
    bool has_run_ending, is_in_ending;

    uint32_t holds, timer_ms, late_timers;
    bool has_fired_early, was_blocked;
    sem_t wakes;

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
    if (message->struct_size == 0 && (run->is_in_ending || !run->is_ending)) {
        run->result.violation = "a message has no struct_size";
        run->is_ending = true;
        return;
    }
    if (run->is_ending && !run->is_in_ending) {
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

static void api_set_timer(const struct sti_connection *conn, uint32_t after_ms)
{
    run_of(conn)->timer_ms = after_ms;
}

/* @thread any */
static void api_wake(const struct sti_connection *conn)
{
    (void)sem_post(&((struct run *)(uintptr_t)conn)->wakes);
}

static void api_hold(const struct sti_connection *conn, uint32_t what)
{
    struct run *run = run_of(conn);

    (void)require(run, what <= (STI_HOLD_INPUT | STI_HOLD_RECORDS | STI_HOLD_OPEN),
                  "hold got an unknown flag");
    run->holds = what;
    run->has_fired_early = run->has_fired_early && (what & STI_HOLD_INPUT);
    run->is_incomplete = run->is_incomplete && !(what & STI_HOLD_INPUT);
}

static int api_admit(const struct sti_connection *conn, const char *topic, size_t len)
{
    struct run *run = run_of(conn);
    (void)len;

    (void)require(run, topic != NULL, "admit got no topic");
    if (!require(run, conn->principal != NULL, "admit was called before logged_in")) {
        return STI_E_PRECONDITION;
    }
    if (run->script->admit_status != STI_E_WOULD_BLOCK) {
        return run->script->admit_status;
    }

    run->was_blocked = !run->was_blocked;
    if (run->was_blocked) {
        api_wake(conn);
    }
    return run->was_blocked ? STI_E_WOULD_BLOCK : STI_OK;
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
    if (subscription->delivered == countof(records) || run->protocol->record == NULL ||
        (run->holds & STI_HOLD_RECORDS)) {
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
        run->is_incomplete = used == 0 && !(run->holds & STI_HOLD_INPUT);
    }
    return true;
}

static void step_woken(struct run *run)
{
    if (STI_IFACE_HAS(run->protocol, woken)) {
        run->protocol->woken(&run->conn);
    }
}

/* Wait for a wake, and note the context switches of that. @return false after the time */
static bool wait_for_wake(struct run *run, uint32_t ms)
{
    struct rusage before, after;
    struct timespec until;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    int64_t ns = until.tv_nsec + (int64_t)ms * 1000000;
    until.tv_sec += (time_t)(ns / 1000000000);
    until.tv_nsec = (long)(ns % 1000000000);

    (void)getrusage(RUSAGE_THREAD, &before);
    bool is_woken = sem_clockwait(&run->wakes, CLOCK_MONOTONIC, &until) == 0;
    (void)getrusage(RUSAGE_THREAD, &after);

    run->result.own_waits += after.ru_nvcsw - before.ru_nvcsw;
    return is_woken;
}

/* Only the timer or another thread can continue a connection whose input is held. */
static void step_held(struct run *run)
{
    bool has_timer = run->timer_ms > 0;

    /* A protocol that goes on waiting after an early timer reads the clock, so time must pass. */
    bool is_woken = false;
    if (!has_timer || run->has_fired_early) {
        is_woken = wait_for_wake(run, has_timer ? MIN(run->timer_ms, WAKE_WAIT_MS) : WAKE_WAIT_MS);
    }
    if (!is_woken) {
        run->timer_ms = 0;
        run->has_fired_early = true;
    }

    if (require(run, is_woken || has_timer,
                "the input is held, and neither a timer nor a wake follows")) {
        step_woken(run);
    }
}

static void step_ending(struct run *run)
{
    run->has_run_ending = true;
    if (run->conn.principal != NULL && STI_IFACE_HAS(run->protocol, ending)) {
        run->is_in_ending = true;
        run->protocol->ending(&run->conn);
        run->is_in_ending = false;
    }
}

/* @return false if nothing is left to do */
static bool step(struct run *run)
{
    bool awaits_result = run->answered < run->result.records;
    bool is_held = (run->holds & STI_HOLD_INPUT) != 0;

    if (run->is_ending && !run->has_run_ending) {
        step_ending(run);
        return true;
    }
    if (awaits_result && (run->is_ending || is_held || !run->script->is_slow)) {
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

    if (sem_trywait(&run->wakes) == 0) {
        step_woken(run);
        return true;
    }

    /* Subscriptions get their results in any order; here the newest is first. */
    for (size_t i = run->subscription_count; i > 0; i--) {
        if (step_subscription(run, &run->subscriptions[i - 1])) {
            return true;
        }
    }
    if (is_held) {
        step_held(run);
        return true;
    }
    if (step_receive(run)) {
        return true;
    }

    if (awaits_result) {
        step_published(run);
        return true;
    }
    if (run->timer_ms > 0 && run->late_timers++ < LATE_TIMERS_MAX) {
        run->timer_ms = 0;
        step_woken(run);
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
    while (run->script->breaks && step(run)) {
    }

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
                               .unsubscribe = api_unsubscribe,
                               .max_message_bytes = 1 << 20,
                               .set_timer = api_set_timer,
                               .wake = api_wake,
                               .hold = api_hold,
                               .admit = api_admit},
                      .protocol = sti_protocol_of(protocol),
                      .script = script,
                      .thread = pthread_self(),
                      .input = input,
                      .len = len,
                      .guard = area + input_room,
                      .subscriptions = xmalloc(SUBSCRIPTIONS_MAX * sizeof *run.subscriptions)};
    (void)sem_init(&run.wakes, 0, 0);
    serve(&run);

    (void)sem_destroy(&run.wakes);
    free(run.tags);
    free(run.subscriptions);
    (void)munmap(area, state_end + page);
    return run.result;
}
