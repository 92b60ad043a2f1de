/* logins.c -- checks passwords one at a time, because a check is slow and any client can cause one.
 *
 * Turns. The queue pauses after a wrong password, so guessing uses at most a fifth of a core.
 * Waiting and failed logins are counted by several keys, and the failures decay. Each turn uses the
 * next key, and goes to the login with the lowest count. So a login that differs from a flood in
 * one key waits only a few turns, however high the attacker has raised its other counts.
 *
 * Early checks. A flood can look like a user in every key. So the login of a user that has logged
 * in before gets a cheap check ahead of its turn: its password is compared with a keyed hash of the
 * last right one, or its SCRAM proof is verified. The auth plugin still decides.
 * - That is a guess too. After a wrong one, the next check for that user waits. Each address from
 *   which the user has logged in has its own pause, and all other addresses have one together.
 * - A login that fails this check keeps its place, and is refused in its turn. Otherwise the time
 *   of the response would tell which users exist.
 * - These checks take turns by the same keys, because right passwords can be a flood too.
 * A token and the first step of SCRAM are cheap and no guess, so only their failures wait.
 *
 * Identity providers. A password that is not of a local user leaves the queue for referrals.c. Its
 * answer comes later or never, so the pause begins at once, and a right password ends it.
 */
#include <string.h>

#include "broker/limits/identities.h"
#include "broker/users/referrals.h"
#include "broker/users/users.h"
#include "lib/base/assert.h"
#include "lib/base/siphash.h"
#include "streamit/minmax.h"

/* For clients that can send only a name and a password: the password of this user is a token. */
#define TOKEN_USER "$token"

enum {
    PAUSE_FACTOR = 4, /* the pause is this multiple of the duration of the failed check */
    PAUSE_MAX_US = 1000000,
    GUESS_PAUSE_US = 20000, /* after a guess that is cheap to check here, such as a proof */
    /* Shorter than a turn, so that clients which wait for their refusals cause no backlog. */
    KNOWN_ADDRESS_PAUSE_US = 10000,
    OTHER_ADDRESS_PAUSE_US = 100000,
    CLEANUP_US = 2000, /* while logins arrive, cancelled ones end within this time */
    SPARED_PART = 16,  /* a full queue keeps this fraction, the newest, for their early checks */
    HALF_LIFE_US = 10000000,
    OPEN_TOKEN_MS = 3600000,
    TO_REFER = 1 /* in the place of a status: only an identity provider can decide */
};

enum early { EARLY_UNTRIED, EARLY_MISSED, EARLY_REFUSED /* by the plugin; see call->err */ };

/* What the broker keeps in the `state` of a login, so that a login needs no allocation. */
struct login_state {
    struct sti_login *next;               /* in the queue */
    uint64_t user;                        /* a hash of the name */
    uint32_t address;                     /* of its origin */
    uint16_t counters[BROKER_LOGIN_KEYS]; /* indexes in logins->counters */
    uint8_t early;                        /* enum early */
};

static struct login_state *state_of(struct sti_login *call)
{
    _Static_assert(sizeof(struct login_state) <= sizeof call->state,
                   "the state fits into the call");
    return (struct login_state *)(void *)call->state;
}

static bool is_first_step(const struct sti_login *call)
{
    return call->exchange != NULL && call->exchange->reply_len == 0;
}

static bool is_bearer(const struct sti_login *call)
{
    return strcmp(call->credentials->mechanism, "bearer") == 0;
}

static bool has_token(const struct sti_login *call)
{
    return call->exchange == NULL &&
           (is_bearer(call) || strcmp(call->credentials->identity, TOKEN_USER) == 0);
}

static bool has_password(const struct sti_login *call)
{
    return call->exchange == NULL && !has_token(call);
}

static const char *name_of(const struct sti_login *call)
{
    if (has_token(call)) { /* it has a name only once it is verified */
        return call->token.principal + principal_prefix_len(call->token.principal);
    }
    return call->exchange == NULL ? call->credentials->identity : call->exchange->identity;
}

/* Fill the state. The hashes are secret, so a client cannot choose the counter of another one. */
static void identify(struct sti_login *call)
{
    const char *peer = call->request->peer;
    const struct origin origin = origin_of(peer);
    uint64_t user = trusted_user_of(name_of(call));
    const uint64_t keys[BROKER_LOGIN_KEYS] = {origin.address, user, origin.subnet, origin.network,
                                              siphash_slot(0, peer, strlen(peer))};

    *state_of(call) = (struct login_state){.user = user, .address = origin.address};
    for (int key = 0; key < BROKER_LOGIN_KEYS; key++) {
        state_of(call)->counters[key] = (uint16_t)(keys[key] % BROKER_LOGIN_COUNTERS);
    }
}

/* ---- the queue. @locks logins->mu held ------------------------------------------------------- */

static struct broker_login_counter *counter_of(struct broker_logins *logins, struct sti_login *call,
                                               int key)
{
    return &logins->counters[key][state_of(call)->counters[key]];
}

static uint32_t count_of(struct broker_logins *logins, struct sti_login *call, int key)
{
    const struct broker_login_counter *counter = counter_of(logins, call, key);
    return counter->waiting + counter->failed;
}

/* All counts of a login in one number. In a sum, one high count would hide the others. */
static double weight_of(struct broker_logins *logins, struct sti_login *call)
{
    double weight = 1;
    for (int key = 0; key < BROKER_LOGIN_KEYS; key++) {
        weight *= count_of(logins, call, key);
    }
    return weight;
}

static void decay(struct broker_logins *logins, uint64_t now_us)
{
    uint64_t halves = (now_us - logins->halved_us) / HALF_LIFE_US;
    for (int key = 0; halves > 0 && key < BROKER_LOGIN_KEYS; key++) {
        for (size_t i = 0; i < BROKER_LOGIN_COUNTERS; i++) {
            uint32_t *failed = &logins->counters[key][i].failed;
            if (*failed > 0) { /* the pages of unused counters stay untouched */
                *failed = halves < 32 ? *failed >> halves : 0;
            }
        }
    }
    logins->halved_us += halves * HALF_LIFE_US;
}

/* Remove the login that `link` points to. @return that login, or NULL if `link` is NULL */
static struct sti_login *dequeue(struct broker_logins *logins, struct sti_login **link)
{
    STI_ASSERT_LOCKED(&logins->mu);
    if (link == NULL) {
        return NULL;
    }

    struct sti_login *call = *link;
    *link = state_of(call)->next;
    logins->count--;

    for (int key = 0; key < BROKER_LOGIN_KEYS; key++) {
        counter_of(logins, call, key)->waiting--;
    }
    return call;
}

static uint64_t early_due_us(struct broker_logins *logins, struct sti_login *call);

/* Find the login whose turn it is, and advance `turn`. After all keys, one turn goes to the oldest.
 * @param early_us  only logins whose early check is due at this time; BROKER_NEVER: all */
static struct sti_login **find_next(struct broker_logins *logins, int *turn, uint64_t early_us)
{
    struct sti_login **found = NULL;
    uint32_t lowest = UINT32_MAX;
    double lightest = 0;
    bool by_age = *turn == BROKER_LOGIN_KEYS;

    for (struct sti_login **at = &logins->waiting; *at != NULL; at = &state_of(*at)->next) {
        uint32_t count = by_age ? 0 : count_of(logins, *at, *turn);
        if (count > lowest) {
            continue;
        }

        double weight = by_age ? 0 : weight_of(logins, *at);
        bool is_better = count < lowest || weight <= lightest;
        if (!is_better) {
            continue;
        }

        if (early_us == BROKER_NEVER || early_due_us(logins, *at) <= early_us) {
            found = at;
            lowest = count;
            lightest = weight;
        }
    }

    if (found != NULL) {
        *turn = (*turn + 1) % (BROKER_LOGIN_KEYS + 1);
    }
    return found;
}

/* Find the login that a full queue rejects: the oldest of those with the highest counts. */
static struct sti_login **find_worst(struct broker_logins *logins)
{
    struct sti_login **found = NULL;
    double heaviest = 0;
    int64_t spared = logins->count / SPARED_PART;
    for (struct sti_login **at = &logins->waiting; *at != NULL; at = &state_of(*at)->next) {
        double weight = weight_of(logins, *at);
        if (spared-- <= 0 && *at != logins->early && weight >= heaviest) {
            found = at;
            heaviest = weight;
        }
    }
    return found;
}

/* ---- checks ---------------------------------------------------------------------------------- */

static void complete(struct broker *broker, struct sti_login *call, int status)
{
    const struct sti_exchange *exchange = call->exchange;

    /* Some transports use the principal of a login without `authenticate`. */
    if (status == STI_OK && broker_check_not_plugin(call->token.principal, &call->err) != STI_OK) {
        status = STI_E_UNAUTHENTICATED;
        call->token = (struct sti_token){0};
    }

    bool ok = status == STI_OK;
    if (ok && exchange != NULL && !exchange->complete) { /* nothing is decided yet */
        call->status = STI_OK;
        call->done(call);
        return;
    }

    /* Cut the name at the first unusual character: it may be a token that was entered by
     * mistake. */
    char name[STI_PRINCIPAL_MAX + 1] = "";

    const char *given = name_of(call);
    for (size_t i = 0; i < STI_PRINCIPAL_MAX && given[i] > ' ' && given[i] < '~'; i++) {
        name[i] = given[i];
    }

    /* A login can end between a failed early check and its turn. Only the operator may learn that
     * its password was wrong: the client would learn that the user exists. */
    bool concealed = state_of(call)->early == EARLY_REFUSED && status != STI_E_UNAUTHENTICATED;
    const char *reason = concealed ? "wrong password" : call->err.msg;
    const struct sti_audit event = {.allowed = ok,
                                    .principal = ok ? call->token.principal : NULL,
                                    .peer = call->request->peer,
                                    .listener = call->request->listener,
                                    .action = "login",
                                    .resource = "user",
                                    .name = name,
                                    .reason = ok ? NULL : reason};
    int rc = broker_audit(broker, event, &call->err);
    sti_metric_add(broker->metrics.unauthenticated, concealed || status == STI_E_UNAUTHENTICATED);
    call->status = ok ? rc : status;
    call->done(call);
}

static int check(struct broker *broker, struct sti_login *call)
{
    const struct sti_auth *auth = broker_managed_auth(broker);
    void *self = broker->limits->auth.self;

    if (state_of(call)->early == EARLY_REFUSED) {
        return STI_E_UNAUTHENTICATED;
    }

    if (call->exchange != NULL) {
        return auth->exchange(self, call->credentials, call->exchange, &call->token, &call->err);
    }
    if (has_token(call)) {
        const char *claimed = is_bearer(call) ? call->credentials->identity : "";
        return broker_identity_login(broker, call, claimed);
    }
    if (broker_referral_applies(broker, call->credentials)) {
        return TO_REFER;
    }
    return auth->login(self, call->credentials, &call->token, &call->err);
}

static void digest_of(const struct broker_logins *logins, struct sti_login *call, uint64_t out[2])
{
    const struct sti_credentials *from = call->credentials;
    const uint64_t secret[2] = {logins->secret[0], logins->secret[1] ^ state_of(call)->user};
    siphash128(secret, from->secret_len == 0 ? "" : from->secret, from->secret_len, out);
}

/* The digest of the user's last right password if the login has that password, else NULL. Only the
 * periodic task changes the known users, so it reads them without the lock. */
static uint64_t *matching_digest(struct broker_logins *logins, struct sti_login *call)
{
    int index = trusted_find_user(&logins->known, state_of(call)->user);
    if (index == TRUSTED_NONE) {
        return NULL;
    }

    uint64_t digest[2], *right = logins->users[index].digest;
    digest_of(logins, call, digest);
    return ((digest[0] ^ right[0]) | (digest[1] ^ right[1])) == 0 ? right : NULL;
}

/* If a refused password was the right one before, it has changed and gets no more early checks. */
static void forget(struct broker_logins *logins, struct sti_login *call)
{
    uint64_t *digest = matching_digest(logins, call);
    if (digest != NULL) {
        explicit_bzero(digest, sizeof logins->users[0].digest);
    }
}

/* Note the user, the address and the password of a login whose check has succeeded. */
static void remember(struct broker_logins *logins, struct sti_login *call)
{
    if (has_token(call) || (call->exchange != NULL && !call->exchange->complete)) {
        return;
    }

    pthread_mutex_lock(&logins->mu);
    int index = trusted_add(&logins->known, state_of(call)->user, state_of(call)->address);
    pthread_mutex_unlock(&logins->mu);

    if (call->exchange == NULL) {
        digest_of(logins, call, logins->users[index].digest);
    }
}

/* Pass a login that has left the queue to the identity providers. It counts as waiting again.
 * @param resume_us  the end of the pause that it causes; 0: none */
static void refer(struct broker *broker, struct sti_login *call, uint64_t resume_us)
{
    struct broker_logins *logins = &broker->users->logins;

    pthread_mutex_lock(&logins->mu);
    for (int key = 0; key < BROKER_LOGIN_KEYS; key++) {
        counter_of(logins, call, key)->waiting++;
    }

    double weight = weight_of(logins, call);
    logins->resume_us = MAX(logins->resume_us, resume_us);
    pthread_mutex_unlock(&logins->mu);

    broker_referral_begin(broker, call, weight, resume_us);
}

static void on_referral_end(struct broker *broker, struct sti_login *call, int status,
                            uint64_t resume_us)
{
    struct broker_logins *logins = &broker->users->logins;

    /* A client that leaves before its refusal has still made a guess. */
    pthread_mutex_lock(&logins->mu);
    for (int key = 0; key < BROKER_LOGIN_KEYS; key++) {
        counter_of(logins, call, key)->waiting--;
        counter_of(logins, call, key)->failed += status != STI_OK;
    }

    if (status == STI_OK && logins->resume_us == resume_us) { /* no other login's pause ends */
        logins->resume_us = 0;
    }
    pthread_mutex_unlock(&logins->mu);

    if (status == STI_OK) {
        remember(logins, call);
    } else if (status == STI_E_UNAUTHENTICATED) {
        forget(logins, call);
    }
    complete(broker, call, status);
}

/* Check the next login in its turn. */
static void run_turn(struct broker *broker)
{
    struct broker_logins *logins = &broker->users->logins;
    uint64_t began_us = sti_now_us(broker->host);

    pthread_mutex_lock(&logins->mu);
    decay(logins, began_us);
    struct sti_login *call = NULL;
    if (began_us >= logins->resume_us) {
        call = dequeue(logins, find_next(logins, &logins->turn, BROKER_NEVER));
    }
    pthread_mutex_unlock(&logins->mu);

    if (call == NULL) {
        return;
    }

    int rc = check(broker, call);
    if (rc == TO_REFER) {
        refer(broker, call, began_us + GUESS_PAUSE_US);
        return;
    }

    if (rc == STI_OK) {
        remember(logins, call);
    } else if (rc == STI_E_UNAUTHENTICATED) {
        uint64_t now_us = sti_now_us(broker->host), pause_us = (now_us - began_us) * PAUSE_FACTOR;
        pause_us = MAX(pause_us, has_password(call) ? 0 : GUESS_PAUSE_US);

        pthread_mutex_lock(&logins->mu);
        for (int key = 0; key < BROKER_LOGIN_KEYS; key++) {
            counter_of(logins, call, key)->failed++;
        }

        logins->resume_us = MAX(logins->resume_us, now_us + MIN(pause_us, PAUSE_MAX_US));
        pthread_mutex_unlock(&logins->mu);
    }

    complete(broker, call, rc);
}

/* ---- early checks ---------------------------------------------------------------------------- */

/* The end of the pause that applies to a login, or NULL if its user is not known.
 * @param pause_us  out: the length of such a pause
 * @locks logins->mu held */
static uint64_t *pause_of(struct broker_logins *logins, struct sti_login *call, uint64_t *pause_us)
{
    int index = trusted_find_user(&logins->known, state_of(call)->user);
    if (index == TRUSTED_NONE) {
        return NULL;
    }

    int address = trusted_find_address(&logins->known, index, state_of(call)->address);
    *pause_us = address == TRUSTED_NONE ? OTHER_ADDRESS_PAUSE_US : KNOWN_ADDRESS_PAUSE_US;
    return &logins->users[index].resume_us[address == TRUSTED_NONE ? TRUSTED_ADDRESSES : address];
}

/* The time from which a login can be checked early, or BROKER_NEVER. @locks logins->mu held */
static uint64_t early_due_us(struct broker_logins *logins, struct sti_login *call)
{
    uint64_t pause_us;
    if (state_of(call)->early != EARLY_UNTRIED || logins->resume_us == BROKER_NEVER) {
        return BROKER_NEVER;
    }

    const uint64_t *resume_us = pause_of(logins, call, &pause_us);
    if (is_first_step(call) || has_token(call)) {
        return 0; /* it is no guess, so no pause applies */
    }
    return resume_us == NULL ? BROKER_NEVER : *resume_us;
}

/* @return the result of `check`, or STI_E_NOT_FOUND if the password is not the known one */
static int check_early(struct broker *broker, struct sti_login *call)
{
    struct broker_logins *logins = &broker->users->logins;
    if (!has_password(call)) {
        return check(broker, call);
    }
    if (matching_digest(logins, call) == NULL) {
        return STI_E_NOT_FOUND;
    }

    int rc = check(broker, call);
    if (rc != STI_OK && rc != TO_REFER) {
        forget(logins, call);
    }
    return rc;
}

/* Check the next login whose early check is due. It stays in the queue meanwhile. */
static void run_early(struct broker *broker, uint64_t now_us)
{
    struct broker_logins *logins = &broker->users->logins;

    pthread_mutex_lock(&logins->mu);
    struct sti_login **next = find_next(logins, &logins->early_turn, now_us);
    struct sti_login *call = next == NULL ? NULL : *next;
    logins->early = call;
    pthread_mutex_unlock(&logins->mu);

    if (call == NULL) {
        return;
    }

    int rc = check_early(broker, call);
    uint64_t pause_us = 0;

    pthread_mutex_lock(&logins->mu);
    logins->early = NULL;
    uint64_t *resume_us = pause_of(logins, call, &pause_us);

    if (rc == STI_OK || rc == TO_REFER) {
        struct sti_login **link = &logins->waiting;
        while (*link != call) {
            link = &state_of(*link)->next;
        }
        (void)dequeue(logins, link);
    } else {
        state_of(call)->early = rc == STI_E_UNAUTHENTICATED ? EARLY_REFUSED : EARLY_MISSED;
        if (resume_us != NULL) {
            *resume_us = now_us + pause_us;
        }
    }
    pthread_mutex_unlock(&logins->mu);

    if (rc == STI_OK) {
        remember(logins, call);
        complete(broker, call, rc);
    } else if (rc == TO_REFER) {
        refer(broker, call, 0);
    }
}

/* ---- the periodic task and its callers ------------------------------------------------------- */

/* End the logins whose clients no longer wait. */
static void end_abandoned(struct broker *broker, uint64_t now_us)
{
    struct broker_logins *logins = &broker->users->logins;
    struct sti_login *next = NULL;

    pthread_mutex_lock(&logins->mu);
    for (struct sti_login **at = &logins->waiting; *at != NULL;) {
        struct sti_login *call = *at;
        call->status = broker_request_status_at(call->request, now_us);
        if (call->status != STI_OK) {
            state_of(dequeue(logins, at))->next = next;
            next = call;
        } else {
            at = &state_of(call)->next;
        }
    }
    pthread_mutex_unlock(&logins->mu);

    for (struct sti_login *call = next; call != NULL; call = next) {
        next = state_of(call)->next;
        complete(broker, call, sti_err_set(&call->err, call->status, "the login waited too long"));
    }
}

uint64_t broker_logins_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_logins *logins = &broker->users->logins;
    uint64_t now_us = sti_now_us(broker->host);

    end_abandoned(broker, now_us);
    run_early(broker, now_us);
    run_turn(broker);
    uint64_t next_us = broker_referrals_run(broker, on_referral_end);

    pthread_mutex_lock(&logins->mu);
    for (struct sti_login *call = logins->waiting; call != NULL && next_us > now_us;
         call = state_of(call)->next) {
        uint64_t due_us = early_due_us(logins, call);
        next_us = MIN(next_us, MIN(due_us, logins->resume_us));
    }
    pthread_mutex_unlock(&logins->mu);
    return MAX(next_us, now_us);
}

/* Queue a login. @return the login to reject if the queue is full, else NULL
 * @locks logins->mu held */
static struct sti_login *enqueue(struct broker *broker, struct sti_login *call)
{
    struct broker_logins *logins = &broker->users->logins;
    STI_ASSERT_LOCKED(&logins->mu);

    for (int key = 0; key < BROKER_LOGIN_KEYS; key++) {
        counter_of(logins, call, key)->waiting++;
    }

    state_of(call)->next = logins->waiting;
    logins->waiting = call;
    bool full = ++logins->count > broker->limits->conf->logins_waiting_max;
    return full ? dequeue(logins, find_worst(logins)) : NULL;
}

/* An auth plugin without users gets the secret as a bearer token, which is then the token of the
 * login too. It decides from memory, so nothing is queued. @return as broker_login */
static int login_unmanaged(struct broker *broker, struct sti_login *call, struct sti_err *err)
{
    const struct sti_binding *auth = &broker->limits->auth;
    struct sti_credentials from = *call->credentials;
    struct sti_token *token = &call->token;

    bool fits = from.secret_len > 0 && from.secret_len <= STI_TOKEN_MAX &&
                memchr(from.secret, '\0', from.secret_len) == NULL;
    if (!fits) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "a login with %s needs a token of 1 to %u characters", auth->name,
                           STI_TOKEN_MAX);
    }

    from.struct_size = sizeof from;
    from.mechanism = "bearer";
    from.identity = "";
    int rc = sti_auth_of(auth)->authenticate(auth->self, &from, token->principal,
                                             sizeof token->principal, &call->err);

    /* The console passes a password to `authenticate` after this error. */
    if (rc != STI_OK && has_password(call) &&
        sti_auth_of(auth)->authenticate(auth->self, call->credentials, token->principal,
                                        sizeof token->principal, &call->err) == STI_OK) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "%s has no logins by password: use a token",
                           auth->name);
    }

    if (rc == STI_OK && token->principal[0] != '\0') {
        token->expires_in_ms = OPEN_TOKEN_MS;
        memcpy(token->text, from.secret, from.secret_len);
    } else {
        *token = (struct sti_token){0};
        rc = sti_err_set(&call->err, STI_E_UNAUTHENTICATED, "%s does not accept this token",
                         auth->name);
    }

    complete(broker, call, rc);
    return STI_OK;
}

int broker_login(void *self, struct sti_login *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct broker_logins *logins = &broker->users->logins;
    uint64_t now_us = sti_now_us(broker->host);

    sti_err_clear(&call->err);
    call->token = (struct sti_token){0};
    call->session_ms = 0;

    if (broker_check_auth_plugin(broker, err) != STI_OK) {
        return STI_E_UNAVAILABLE;
    }
    if (call->exchange != NULL && !broker_has_scram(broker)) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "this node has no auth plugin with SCRAM");
    }

    if (!broker->limits->has_auth) { /* authentication is not yet enabled on this node */
        call->token = (struct sti_token){OPEN_TOKEN_MS, STI_PRINCIPAL_ANONYMOUS, "anonymous"};
        call->status = STI_OK;
        call->done(call);
        return STI_OK;
    }

    identify(call);
    if (broker_managed_auth(broker) == NULL) {
        return login_unmanaged(broker, call, err);
    }

    pthread_mutex_lock(&logins->mu);
    uint64_t due_us = early_due_us(logins, call);
    due_us = MIN(due_us, MIN(logins->resume_us, now_us + CLEANUP_US));

    /* Check under the lock, so that broker_logins_stop finds every queued login. */
    int rc = broker_node_check_serving(broker, err);
    struct sti_login *refused = rc == STI_OK ? enqueue(broker, call) : NULL;
    pthread_mutex_unlock(&logins->mu);

    broker_periodic_task_schedule(&logins->periodic_task, MAX(due_us, now_us));
    if (refused != NULL) {
        sti_metric_add(broker->metrics.logins_throttled, 1);
        complete(broker, refused,
                 sti_err_set(&refused->err, STI_E_THROTTLED,
                             "too many logins are waiting (broker.logins_waiting_max)"));
    }

    return rc;
}

void broker_logins_pause(struct broker *broker, uint64_t resume_us)
{
    struct broker_logins *logins = &broker->users->logins;
    pthread_mutex_lock(&logins->mu);
    logins->resume_us = resume_us;
    pthread_mutex_unlock(&logins->mu);
    broker_periodic_task_schedule(&logins->periodic_task, resume_us);
}

void broker_logins_stop(struct broker *broker)
{
    struct broker_logins *logins = &broker->users->logins;

    broker_periodic_task_stop(&logins->periodic_task);
    broker_referrals_stop(broker, on_referral_end);

    pthread_mutex_lock(&logins->mu);
    struct sti_login *next = logins->waiting;
    logins->waiting = NULL;
    pthread_mutex_unlock(&logins->mu);

    for (struct sti_login *call = next; call != NULL; call = next) {
        next = state_of(call)->next;
        complete(broker, call, broker_node_check_serving(broker, &call->err));
    }
}
