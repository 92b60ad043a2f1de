/* referrals.c -- has identity providers check a password, without waiting for any of them.
 *
 * A login asks one provider after the other. Each provider has its own queue of checks and its
 * own task, so one that blocks or hangs holds only its own. When a provider is slow, the login asks
 * the next one too, and the first that accepts it wins. A login is refused only if all providers
 * before the refusal have responded, because Kafka's clients do not try again.
 *
 * A check has copies of its strings. So a login can end while a provider still has its check.
 */
#include "broker/users/referrals.h"

#include <stdlib.h>

#include "broker/limits/identities.h"
#include "lib/base/assert.h"
#include "lib/base/list.h"
#include "lib/base/xalloc.h"

enum {
    SLOW_US = 200000,
    TIMEOUT_US = 10000000,
    POLL_US = 50000,  /* for these two times, and for cancelled logins */
    STARTED_MAX = 64, /* checks that one provider has at a time */
    PASSWORD_BYTES_MAX = 4096,
    UNDECIDED = 1 /* in the place of a status */
};

/* The checks for one provider. */
struct queue {
    struct broker *broker;
    const struct broker_provider *provider;
    struct broker_periodic_task task; /* calls the provider */
    struct list waiting, started;     /* the oldest first */
    int64_t waiting_count, started_count;
};

enum check_state { WAITING, STARTED, ABANDONED /* on_done frees it */, DONE };

struct check {
    struct sti_verification call;
    struct queue *queue;
    struct list_node node; /* in the queue, until it is done */
    enum check_state state;
    int result; /* UNDECIDED, or one of identity.h */
    double weight;
    uint64_t asked_us;
    size_t strings_size;
    char strings[] __attribute__((counted_by(strings_size)));
};

struct referral {
    struct list_node node;
    struct sti_login *login;
    double weight;
    uint64_t tag, began_us;
    struct check *checks[BROKER_PROVIDERS_MAX]; /* by provider; NULL: not asked */
};

struct broker_referrals {
    struct list all;    /* struct referral */
    pthread_mutex_t mu; /* a leaf; protects the queues, and `state` and `result` of checks */
    struct queue queues[BROKER_PROVIDERS_MAX];
};

/* ---- checks ---------------------------------------------------------------------------------- */

static void check_free(struct check *check)
{
    explicit_bzero(check->strings, check->strings_size);
    free(check);
}

/* The client learns neither the provider nor its reason, which could tell that a user exists. */
static void log_failure(const struct queue *queue, int result, const char *reason)
{
    bool is_refusal = result == STI_E_UNAUTHENTICATED;
    sti_log(queue->broker->host, is_refusal ? STI_LOG_INFO : STI_LOG_WARN,
            is_refusal ? "identity_refused" : "identity_unavailable", reason,
            STI_F_STR("instance", queue->provider->binding.name));
}

/* @thread any, also after the broker has stopped */
static void on_done(struct sti_verification *call, int status)
{
    struct check *check = STI_CONTAINER_OF(call, struct check, call);
    struct queue *queue = check->queue;
    struct broker *broker = queue->broker;
    struct broker_referrals *referrals = broker->users->referrals;

    int result =
        broker_provider_result(broker, queue->provider, call, status, sti_now_ms(broker->host));
    if (result != STI_OK && result != STI_E_NOT_FOUND) {
        log_failure(queue, result, call->err.msg);
    }

    pthread_mutex_lock(&referrals->mu);
    bool is_abandoned = check->state == ABANDONED;
    list_remove(&check->node);
    queue->started_count--;
    check->state = DONE;
    check->result = result;
    pthread_mutex_unlock(&referrals->mu);

    if (is_abandoned) {
        check_free(check);
    }

    uint64_t now_us = sti_now_us(broker->host);
    broker_periodic_task_schedule(&queue->task, now_us);
    broker_periodic_task_schedule(&broker->users->logins.periodic_task, now_us);
}

struct delivery {
    const char *instance;
    struct sti_verification *call; /* it may be freed before the visits end */
};

static void on_provider(void *arg, const struct sti_binding *binding)
{
    const struct delivery *delivery = arg;

    if (strcmp(binding->name, delivery->instance) == 0) {
        sti_identity_of(binding)->verify_password(binding->self, delivery->call);
    }
}

/* Give the provider its next check. @thread queue->task */
static uint64_t queue_run(void *ctx)
{
    struct queue *queue = ctx;
    struct broker_referrals *referrals = queue->broker->users->referrals;
    struct check *next = NULL;

    pthread_mutex_lock(&referrals->mu);
    LIST_FOR_EACH (check, &queue->waiting, struct check, node) {
        if (next == NULL || check->weight < next->weight) {
            next = check;
        }
    }

    if (next == NULL || queue->started_count >= STARTED_MAX) {
        pthread_mutex_unlock(&referrals->mu);
        return BROKER_NEVER;
    }

    list_remove(&next->node);
    queue->waiting_count--;
    list_push_back(&queue->started, &next->node);
    queue->started_count++;
    next->state = STARTED;
    pthread_mutex_unlock(&referrals->mu);

    /* The kernel names an instance whose visit does not end. */
    const struct sti_host *host = queue->broker->host;
    struct delivery delivery = {queue->provider->binding.name, &next->call};
    host->each(host->ctx, STI_IDENTITY_ID, on_provider, &delivery);
    return sti_now_us(host);
}

static struct check *check_new(const struct sti_login *login)
{
    const struct sti_credentials *from = login->credentials;
    size_t size = strlen(from->identity) + strlen(login->request->peer) + from->secret_len + 3;
    struct check *check = xcalloc(1, sizeof *check + size);
    check->strings_size = size;

    char *user = check->strings;
    char *peer = stpcpy(user, from->identity) + 1;
    char *secret = stpcpy(peer, login->request->peer) + 1;
    memcpy(secret, from->secret, from->secret_len);

    check->call = (struct sti_verification){.struct_size = sizeof check->call,
                                            .flags = STI_VERIFY_REFUSAL_IS_FINAL,
                                            .user = user,
                                            .secret = secret,
                                            .peer = peer,
                                            .done = on_done};
    return check;
}

/* Queue a check. If the queue is full, its result is STI_E_UNAVAILABLE at once. */
static struct check *ask(struct queue *queue, const struct referral *referral, uint64_t now_us)
{
    struct broker *broker = queue->broker;
    struct broker_referrals *referrals = broker->users->referrals;
    struct check *check = check_new(referral->login);

    check->queue = queue;
    check->weight = referral->weight;
    check->asked_us = now_us;

    pthread_mutex_lock(&referrals->mu);
    bool is_full = queue->waiting_count >= broker->limits->conf->logins_waiting_max;
    check->state = is_full ? DONE : WAITING;
    check->result = is_full ? STI_E_UNAVAILABLE : UNDECIDED;
    if (!is_full) {
        list_push_back(&queue->waiting, &check->node);
        queue->waiting_count++;
    }
    pthread_mutex_unlock(&referrals->mu);

    if (is_full) {
        sti_metric_add(broker->metrics.logins_throttled, 1);
        log_failure(queue, STI_E_UNAVAILABLE,
                    "too many logins wait for the identity provider (broker.logins_waiting_max)");
    }
    broker_periodic_task_schedule(&queue->task, now_us);
    return check;
}

/* The result of a check so far.
 * @param is_slow  out: it, or the one that the provider has had longest, is older than SLOW_US */
static int result_of(const struct check *check, uint64_t now_us, bool *is_slow)
{
    struct broker_referrals *referrals = check->queue->broker->users->referrals;

    pthread_mutex_lock(&referrals->mu);
    const struct check *oldest =
        LIST_OBJECT(list_first(&check->queue->started), struct check, node);
    *is_slow = now_us >= check->asked_us + SLOW_US ||
               (oldest != NULL && now_us >= oldest->asked_us + SLOW_US);
    int result = check->result;
    pthread_mutex_unlock(&referrals->mu);

    return result;
}

static void check_release(struct check *check)
{
    struct broker_referrals *referrals = check->queue->broker->users->referrals;

    pthread_mutex_lock(&referrals->mu);
    enum check_state state = check->state;
    check->state = ABANDONED;
    if (state == WAITING) {
        list_remove(&check->node);
        check->queue->waiting_count--;
    }
    pthread_mutex_unlock(&referrals->mu);

    STI_ASSERT(state != ABANDONED);
    if (state != STARTED) {
        check_free(check);
    }
}

/* ---- logins ---------------------------------------------------------------------------------- */

/* Read the results in order, and ask the next provider if that is due.
 * @return UNDECIDED, or the status of the login */
static int advance(struct broker *broker, struct referral *referral, uint64_t now_us)
{
    struct sti_login *login = referral->login;
    bool is_late = now_us >= referral->began_us + TIMEOUT_US;
    bool waits = false, is_uncertain = false, may_ask = true;

    for (uint32_t i = 0; i < broker->limits->identities->count; i++) {
        struct queue *queue = &broker->users->referrals->queues[i];
        if ((queue->provider->binding.vtable->caps & STI_IDENTITY_PASSWORDS) == 0) {
            continue;
        }

        if (referral->checks[i] == NULL) {
            if (!may_ask) {
                break;
            }
            referral->checks[i] = ask(queue, referral, now_us);
        }

        bool is_slow;
        const struct check *check = referral->checks[i];
        int result = result_of(check, now_us, &is_slow);
        if (result == STI_OK) {
            return broker_identity_accept_password(broker, queue->provider, &check->call, login);
        }
        if (result == STI_E_UNAUTHENTICATED) {
            break;
        }

        if (result == UNDECIDED && is_late) {
            log_failure(queue, STI_E_UNAVAILABLE, "the identity provider has not answered in 10 s");
        }
        waits |= result == UNDECIDED;
        is_uncertain |= result != STI_E_NOT_FOUND;
        may_ask = result != UNDECIDED || is_slow;
    }

    if (waits && !is_late) {
        return UNDECIDED;
    }
    if (is_uncertain) {
        return sti_err_set(&login->err, STI_E_UNAVAILABLE,
                           "an identity provider cannot verify the password now: try again");
    }
    return sti_err_set(&login->err, STI_E_UNAUTHENTICATED, "wrong user name or password");
}

static void referral_end(struct broker *broker, struct referral *referral, int status,
                         broker_referral_end_fn *end)
{
    list_remove(&referral->node);
    for (size_t i = 0; i < BROKER_PROVIDERS_MAX; i++) {
        if (referral->checks[i] != NULL) {
            check_release(referral->checks[i]);
        }
    }

    end(broker, referral->login, status, referral->tag);
    free(referral);
}

bool broker_referral_applies(const struct broker *broker, const struct sti_credentials *from)
{
    if ((broker->limits->identities->caps & STI_IDENTITY_PASSWORDS) == 0) {
        return false;
    }

    /* To LDAP, an empty password is an anonymous login, which succeeds. */
    bool is_password = from->secret_len > 0 && from->secret_len <= PASSWORD_BYTES_MAX &&
                       memchr(from->secret, '\0', from->secret_len) == NULL;
    if (!is_password || !principal_name_is_valid(from->identity, STI_PRINCIPAL_MAX)) {
        return false;
    }

    const struct sti_binding *auth = &broker->limits->auth;
    struct sti_login_policy policy;
    return broker_login_policy(broker, from, &policy, NULL) == STI_OK &&
           !sti_auth_of(auth)->has_user(auth->self, from->identity);
}

void broker_referral_begin(struct broker *broker, struct sti_login *call, double weight,
                           uint64_t tag)
{
    struct referral *referral = xmalloc(sizeof *referral);

    *referral = (struct referral){
        .login = call, .weight = weight, .tag = tag, .began_us = sti_now_us(broker->host)};
    list_push_back(&broker->users->referrals->all, &referral->node);
}

uint64_t broker_referrals_run(struct broker *broker, broker_referral_end_fn *end)
{
    struct broker_referrals *referrals = broker->users->referrals;
    uint64_t now_us = sti_now_us(broker->host);

    LIST_FOR_EACH_SAFE (referral, &referrals->all, struct referral, node) {
        int status = broker_request_status_at(referral->login->request, now_us);
        if (status == STI_OK) {
            status = advance(broker, referral, now_us);
        } else {
            (void)sti_err_set(&referral->login->err, status,
                              "the login waited too long for an identity provider");
        }

        if (status != UNDECIDED) {
            referral_end(broker, referral, status, end);
        }
    }

    return list_is_empty(&referrals->all) ? BROKER_NEVER : now_us + POLL_US;
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

void broker_referrals_init(struct broker *broker)
{
    struct broker_referrals *referrals = xcalloc(1, sizeof *referrals);

    pthread_mutex_init(&referrals->mu, NULL);
    for (size_t i = 0; i < BROKER_PROVIDERS_MAX; i++) {
        struct queue *queue = &referrals->queues[i];
        queue->broker = broker;
        queue->provider = &broker->limits->identities->providers[i];
        broker_periodic_task_init(&queue->task, broker->host, queue_run, queue);
    }
    broker->users->referrals = referrals;
}

void broker_referrals_stop(struct broker *broker, broker_referral_end_fn *end)
{
    struct broker_referrals *referrals = broker->users->referrals;

    LIST_FOR_EACH_SAFE (referral, &referrals->all, struct referral, node) {
        int status = sti_err_set(&referral->login->err, STI_E_UNAVAILABLE, "the node is stopping");
        referral_end(broker, referral, status, end);
    }

    for (size_t i = 0; i < BROKER_PROVIDERS_MAX; i++) {
        broker_periodic_task_stop(&referrals->queues[i].task);
    }
}

void broker_referrals_fini(struct broker *broker)
{
    struct broker_referrals *referrals = broker->users->referrals;

    for (size_t i = 0; i < BROKER_PROVIDERS_MAX; i++) {
        struct queue *queue = &referrals->queues[i];
        LIST_FOR_EACH_SAFE (dropped, &queue->started, struct check, node) {
            list_remove(&dropped->node);
            check_free(dropped);
        }
        broker_periodic_task_fini(&queue->task);
    }

    pthread_mutex_destroy(&referrals->mu);
    free(referrals);
}
