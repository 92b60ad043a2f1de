/* logins.c -- checks passwords one at a time, because a check is slow and any client can cause one.
 *
 * The queue pauses after a wrong password, so guessing uses at most a fifth of a core. Waiting and
 * failed attempts are counted by address, connection and network, and the counts decay. The login
 * with the lowest sum runs next; a full queue rejects the one with the highest. So an attacker
 * delays only its own addresses. There is no count by user, which would let anybody lock a user out.
 *
 * Each step of an exchange (SCRAM) takes a turn, and counts as a failure until the login is
 * complete. So a client that never finishes is treated like one that guesses.
 */
#include <string.h>
#include <sys/param.h>

#include "broker/users/users.h"
#include "lib/base/assert.h"
#include "lib/base/network.h"
#include "lib/base/siphash.h"

enum {
    KEYS = 3,
    PAUSE_FACTOR = 4, /* the pause is this multiple of the duration of the failed check */
    PAUSE_MAX_US = 1000000,
    EXCHANGE_PAUSE_US = 10000, /* a wrong proof is cheap to check, but it is a guess too */
    EXCHANGE_STEPS = 2,
    HALF_LIFE_US = 10000000,
    OPEN_TOKEN_MS = 3600000
};

/* What the broker keeps in the `state` of a login, so that a login needs no allocation. */
struct login_state {
    struct sti_login *next;   /* in the queue */
    uint32_t *attempts[KEYS]; /* the counters of its address, its connection and its network */
};

static struct login_state *state_of(struct sti_login *call)
{
    _Static_assert(sizeof(struct login_state) <= sizeof call->state,
                   "the state fits into the call");
    return (struct login_state *)(void *)call->state;
}

/* Return the exchange of which a call is one step, or NULL. */
static struct sti_exchange *exchange_of(const struct sti_login *call)
{
    return call->struct_size > offsetof(struct sti_login, exchange) ? call->exchange : NULL;
}

/* Each kind of key has its own counters, and the hash is secret. Otherwise a client could choose a
 * source port that shares the counter of another client's address. */
static uint32_t *counter_of(struct brk_logins *logins, size_t kind, const void *key, size_t len)
{
    const size_t count = BRK_LOGIN_COUNTERS / KEYS;
    return &logins->attempts[kind * count + siphash_slot(0, key, len) % count];
}

/* Dequeue the oldest login with the fewest attempts or, with `worst`, the newest with the most.
 * @locks logins->mu held */
static struct sti_login *dequeue(struct brk_logins *logins, bool worst)
{
    STI_ASSERT_LOCKED(&logins->mu);
    struct sti_login *found = NULL, *before_found = NULL, *before = NULL;
    uint64_t found_sum = 0;
    for (struct sti_login *call = logins->waiting; call != NULL; call = state_of(call)->next) {
        uint64_t sum = 0;
        for (int i = 0; i < KEYS; i++) {
            sum += *state_of(call)->attempts[i];
        }
        if (found == NULL || (sum > found_sum) == worst) {
            found = call;
            found_sum = sum;
            before_found = before;
        }
        before = call;
    }
    if (before_found != NULL) {
        state_of(before_found)->next = state_of(found)->next;
    } else if (found != NULL) {
        logins->waiting = state_of(found)->next;
    }
    logins->count -= found != NULL;
    return found;
}

static void complete(struct broker *broker, struct sti_login *call, int status)
{
    const struct sti_exchange *exchange = exchange_of(call);
    bool ok = status == STI_OK;
    if (ok && exchange != NULL && !exchange->complete) { /* nothing is decided yet */
        call->status = STI_OK;
        call->done(call);
        return;
    }
    /* Cut the name at the first unusual character: it may be a token that was entered by
     * mistake. */
    char name[STI_PRINCIPAL_MAX + 1] = "";
    const char *given = exchange == NULL ? call->credentials->identity : exchange->identity;
    for (size_t i = 0; i < STI_PRINCIPAL_MAX && given[i] > ' ' && given[i] < '~'; i++) {
        name[i] = given[i];
    }
    const struct sti_audit event = {.allowed = ok,
                                    .principal = ok ? call->token.principal : NULL,
                                    .peer = call->request->peer,
                                    .listener = call->request->listener,
                                    .action = "login",
                                    .resource = "user",
                                    .name = name,
                                    .reason = ok ? NULL : call->err.msg};
    int rc = brk_audit(broker, event, &call->err);
    sti_metric_add(broker->metrics.unauthenticated, status == STI_E_UNAUTHENTICATED);
    call->status = ok ? rc : status;
    call->done(call);
}

static int check(struct broker *broker, struct sti_login *call)
{
    const struct sti_auth *auth = brk_managed_auth(broker);
    void *self = broker->limits->auth.self;
    int rc = brk_request_check_alive(broker, call->request);
    if (rc != STI_OK) {
        return sti_err_set(&call->err, rc, "the login waited too long");
    }
    return exchange_of(call) == NULL
               ? auth->login(self, call->credentials, &call->token, &call->err)
               : auth->exchange(self, call->credentials, call->exchange, &call->token, &call->err);
}

uint64_t brk_logins_run(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_logins *logins = &broker->users->logins;
    uint64_t began_us = sti_now_us(broker->host);
    pthread_mutex_lock(&logins->mu);
    uint64_t next_us = logins->waiting == NULL ? BRK_NEVER : logins->resume_us;
    struct sti_login *call = began_us < next_us ? NULL : dequeue(logins, false);
    pthread_mutex_unlock(&logins->mu);
    if (call == NULL) {
        return next_us;
    }
    int rc = check(broker, call);
    const struct sti_exchange *exchange = exchange_of(call);
    uint64_t now_us = sti_now_us(broker->host), pause_us = (now_us - began_us) * PAUSE_FACTOR;
    uint32_t forgiven = 1;
    if (exchange != NULL) {
        forgiven = exchange->complete ? EXCHANGE_STEPS : 0;
        pause_us = MAX(pause_us, EXCHANGE_PAUSE_US);
    }
    pthread_mutex_lock(&logins->mu);
    for (int i = 0; rc == STI_OK && i < KEYS; i++) {
        uint32_t *attempts = state_of(call)->attempts[i];
        *attempts -= MIN(*attempts, forgiven);
    }
    if (rc == STI_E_UNAUTHENTICATED) {
        logins->resume_us = now_us + MIN(pause_us, PAUSE_MAX_US);
    }
    pthread_mutex_unlock(&logins->mu);
    complete(broker, call, rc);
    return now_us;
}

/* Queue a login. @return the login to reject if the queue is full, else NULL
 * @locks logins->mu held */
static struct sti_login *enqueue(struct broker *broker, struct sti_login *call, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&broker->users->logins.mu);
    struct brk_logins *logins = &broker->users->logins;
    const char *peer = call->request->peer, *port = strrchr(peer, ':');
    uint64_t halves = (now_us - logins->halved_us) / HALF_LIFE_US;
    for (size_t i = 0; halves > 0 && i < BRK_LOGIN_COUNTERS; i++) {
        logins->attempts[i] = halves < 32 ? logins->attempts[i] >> halves : 0;
    }
    logins->halved_us += halves * HALF_LIFE_US;
    state_of(call)->next = logins->waiting;
    size_t address_len = port == NULL ? 0 : (size_t)(port - peer);
    struct in6_addr network = network_of(peer, address_len);
    state_of(call)->attempts[0] = counter_of(logins, 0, peer, address_len);
    state_of(call)->attempts[1] = counter_of(logins, 1, peer, strlen(peer));
    state_of(call)->attempts[2] = counter_of(logins, 2, &network, sizeof network);
    for (int i = 0; i < KEYS; i++) {
        ++*state_of(call)->attempts[i];
    }
    logins->waiting = call;
    return ++logins->count > broker->limits->conf->logins_waiting_max ? dequeue(logins, true)
                                                                      : NULL;
}

int brk_login(void *self, struct sti_login *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct brk_logins *logins = &broker->users->logins;
    uint64_t now_us = sti_now_us(broker->host);
    sti_err_clear(&call->err);
    if (brk_check_auth_plugin(broker, err) != STI_OK) {
        return STI_E_UNAVAILABLE;
    }
    if (exchange_of(call) != NULL && !brk_has_scram(broker)) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "this node has no auth plugin with SCRAM");
    }
    if (!broker->limits->has_auth) { /* authentication is not yet enabled on this node */
        call->token = (struct sti_token){OPEN_TOKEN_MS, STI_PRINCIPAL_ANONYMOUS, "anonymous"};
        call->status = STI_OK;
        call->done(call);
        return STI_OK;
    }
    if (brk_managed_auth(broker) == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "%s does not support logins: use a token",
                           broker->limits->auth.name);
    }
    pthread_mutex_lock(&logins->mu);
    /* Check under the lock, so that brk_logins_stop finds every queued login. */
    int rc = brk_check_serving(broker, err);
    struct sti_login *refused = rc == STI_OK ? enqueue(broker, call, now_us) : NULL;
    pthread_mutex_unlock(&logins->mu);
    brk_ticker_schedule(&logins->ticker, now_us);
    if (refused != NULL) {
        sti_metric_add(broker->metrics.logins_throttled, 1);
        complete(broker, refused,
                 sti_err_set(&refused->err, STI_E_THROTTLED,
                             "too many logins are waiting (broker.logins_waiting_max)"));
    }
    return rc;
}

void brk_logins_pause(struct broker *broker, uint64_t resume_us)
{
    struct brk_logins *logins = &broker->users->logins;
    pthread_mutex_lock(&logins->mu);
    logins->resume_us = resume_us;
    pthread_mutex_unlock(&logins->mu);
    brk_ticker_schedule(&logins->ticker, resume_us);
}

void brk_logins_stop(struct broker *broker)
{
    struct brk_logins *logins = &broker->users->logins;
    brk_ticker_stop(&logins->ticker);
    pthread_mutex_lock(&logins->mu);
    struct sti_login *next = logins->waiting;
    logins->waiting = NULL;
    pthread_mutex_unlock(&logins->mu);
    for (struct sti_login *call = next; call != NULL; call = next) {
        next = state_of(call)->next;
        complete(broker, call, brk_check_serving(broker, &call->err));
    }
}
