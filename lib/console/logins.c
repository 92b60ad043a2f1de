/* logins.c -- checks the passwords that browsers and Prometheus send with each request.
 *
 * The broker checks passwords slowly, one at a time. So the console keeps the token of a login, and
 * authenticates with it when the same address sends the same password again. The auth plugin still
 * decides: it refuses the token after the password has changed or the user was deleted.
 *
 * This must not let anybody guess faster. So a token serves only the address that has logged in.
 * After a wrong password for that user from that address, the next comparison waits for PAUSE_US.
 * The right password waits too, or the delay would reveal a wrong one. Passwords are compared in
 * the order of arrival, so a guesser behind the same proxy delays the user, but cannot lock it out.
 *
 * Other logins wait in the broker, and their number is limited. Half of the places are for
 * addresses that have sent a wrong password recently, one place for each. The other half is for
 * all others, with a share for each address and network. So guesses do not keep out a first login.
 *
 * @thread strand
 */
#include "internal.h"
#include "lib/base/network.h"

#include <nettle/hmac.h>
#include <nettle/memops.h>
#include <stdlib.h>

enum {
    PLACES = CON_LOGINS_MAX / 2, /* for each of the two kinds of addresses */
    PLACES_PER_NETWORK = 16,
    PLACES_PER_ADDRESS = 8,
    PAUSE_US = 20000,
    SUSPECT_US = 60000000 /* how long a wrong password counts against its address */
};

struct login {
    struct sti_login call;           /* first */
    struct list_node node;           /* in logins->paused or logins->waiting */
    struct sti_timer timer;          /* armed in the first paused login of each `user` */
    char from[LEDGER_OWNER_SIZE];    /* its address */
    uint64_t address, network, user; /* keyed hashes; `user` includes the address */
    uint8_t digest[CON_DIGEST_SIZE]; /* of address, user and password */
    bool suspect;
    bool was_right; /* the password is known, but its token is no longer valid */
};

/* ---- keyed hashes, which a client cannot make collide -------------------------------------- */

/* Add bytes to the text that `hmac` has seen. @return a hash of the whole text */
static uint64_t hash_more(struct hmac_sha256_ctx *hmac, const void *data, size_t len)
{
    uint64_t hash;
    hmac_sha256_update(hmac, sizeof len, (const uint8_t *)&len);
    hmac_sha256_update(hmac, len, data);
    struct hmac_sha256_ctx copy = *hmac;
    hmac_sha256_digest(&copy, sizeof hash, (uint8_t *)&hash);
    return hash;
}

static void identify(const struct con_query *q, struct login *login)
{
    const char *address = q->place->owner;
    struct hmac_sha256_ctx hmac;
    struct in6_addr network = network_of(address, strlen(address));
    (void)snprintf(login->from, sizeof login->from, "%s", address);
    hmac_sha256_set_key(&hmac, sizeof q->con->logins.key, q->con->logins.key);
    login->network = hash_more(&hmac, &network, sizeof network);
    login->address = hash_more(&hmac, address, strlen(address));
    login->user = hash_more(&hmac, q->from.identity, strlen(q->from.identity));
    hmac_sha256_update(&hmac, q->from.secret_len, q->from.secret);
    hmac_sha256_digest(&hmac, sizeof login->digest, login->digest);
    explicit_bzero(&hmac, sizeof hmac);
}

/* ---- passwords that are known to be right -------------------------------------------------- */

/* The entry of a user at an address, or else the one that was used longest ago. */
static struct con_known *known_find(struct con_logins *logins, uint64_t user)
{
    struct con_known *found = &logins->known[0];
    for (size_t i = 1; i < CON_KNOWN_MAX && found->user != user; i++) {
        if (logins->known[i].user == user || logins->known[i].used_us < found->used_us) {
            found = &logins->known[i];
        }
    }
    return found;
}

/* Authenticate with the token of an earlier login. @return false if the broker must be asked */
static bool known_authenticate(struct con_query *q, struct login *login)
{
    struct con_known *known = known_find(&q->con->logins, login->user);
    struct sti_credentials from = q->from;
    if (known->user != login->user) {
        return false;
    }
    from.mechanism = "bearer";
    from.identity = "";
    from.secret = known->token;
    from.secret_len = (uint32_t)strlen(known->token);
    known->used_us = sti_now_us(q->con->host);
    login->was_right = memeql_sec(known->digest, login->digest, sizeof known->digest) != 0;
    if (!login->was_right) {
        known->resume_us = known->used_us + PAUSE_US;
        return false;
    }
    if (known->used_us < known->until_us &&
        con_broker(q)->authenticate(q->con->broker.self, &from, q->principal, sizeof q->principal,
                                    &(struct sti_err){0}) == STI_OK) {
        return true;
    }
    known->until_us = 0;
    return false;
}

/* Forget a password that the broker has refused. */
static void known_remove(struct con_logins *logins, const struct login *login)
{
    struct con_known *known = known_find(logins, login->user);
    if (memeql_sec(known->digest, login->digest, sizeof known->digest) != 0) {
        explicit_bzero(known, sizeof *known);
    }
}

static void known_add(struct con_query *q, const struct login *login)
{
    const struct sti_token *token = &login->call.token;
    struct con_known *known = known_find(&q->con->logins, login->user);
    /* End well before the token does, because the audit log reports each expired one. */
    *known = (struct con_known){.user = login->user,
                                .used_us = q->request.received_us,
                                .until_us = q->request.received_us + token->expires_in_ms * 900};
    memcpy(known->digest, login->digest, sizeof known->digest);
    memcpy(known->token, token->text, sizeof known->token);
}

/* ---- logins that wait ---------------------------------------------------------------------- */

static void login_free(struct login *login)
{
    explicit_bzero(login, sizeof *login);
    free(login);
}

static struct con_suspect *suspect_of(struct con_logins *logins, uint64_t address)
{
    return &logins->suspects[address % CON_SUSPECTS_MAX];
}

static bool has_place(const struct con_logins *logins, const struct login *login)
{
    unsigned of_kind = 0, of_network = 0, of_address = 0;
    LIST_FOR_EACH (other, &logins->waiting, struct login, node) {
        of_kind += other->suspect == login->suspect;
        of_network += !other->suspect && other->network == login->network;
        of_address += other->address == login->address;
    }
    return of_kind < PLACES &&
           (login->suspect ? of_address == 0
                           : of_network < PLACES_PER_NETWORK &&
                                 (login->was_right || of_address < PLACES_PER_ADDRESS));
}

static void logged_in(struct sti_task *task)
{
    struct con_query *q = STI_CONTAINER_OF(task, struct con_query, task);
    struct con_logins *logins = &q->con->logins;
    struct login *login = q->work;
    struct con_suspect *suspect = suspect_of(logins, login->address);
    int status = login->call.status;
    list_remove(&login->node);
    q->err = login->call.err;
    memcpy(q->principal, login->call.token.principal, sizeof q->principal);
    if (status == STI_OK) {
        known_add(q, login);
        suspect->until_us = suspect->address == login->address ? 0 : suspect->until_us;
    } else if (status == STI_E_UNAUTHENTICATED || status == STI_E_CANCELLED) {
        *suspect = (struct con_suspect){login->address, sti_now_us(q->con->host) + SUSPECT_US};
    }
    if (status == STI_E_UNAUTHENTICATED) {
        known_remove(logins, login);
    }
    login_free(login);
    /* The broker skips logins that are marked as cancelled. */
    LIST_FOR_EACH (other, &logins->waiting, struct login, node) {
        (void)con_is_gone(other->call.user);
    }
    if (status == STI_OK) {
        con_authenticated(q);
    } else {
        con_fail(q, status, &q->err);
    }
}

static void on_login(struct sti_login *call)
{
    struct con_query *q = call->user;
    q->task.run = logged_in;
    q->con->host->strand_post(q->con->host->ctx, &q->con->strand, &q->task);
}

/* Authenticate with a known password, or else queue the login in the broker. Takes over `login`.
 * @return as con_login_start */
static int login_check(struct login *login, struct sti_err *err)
{
    struct con_query *q = login->call.user;
    struct con_logins *logins = &q->con->logins;
    if (known_authenticate(q, login)) {
        login_free(login);
        con_authenticated(q);
        return STI_OK;
    }
    const struct con_suspect *suspect = suspect_of(logins, login->address);
    login->suspect = !login->was_right && suspect->address == login->address &&
                     q->request.received_us < suspect->until_us;
    if (!has_place(logins, login)) {
        (void)sti_err_set(err, STI_E_THROTTLED,
                          "too many logins are waiting, and there is no place for one from %.60s: "
                          "retry, or use a token or a client certificate",
                          login->from);
        login_free(login);
        return con_refused(q, "login", "user", NULL, err);
    }
    q->work = login;
    int rc = con_broker(q)->login(q->con->broker.self, &login->call, err);
    if (rc == STI_OK) {
        list_push_back(&logins->waiting, &login->node);
        con_place_leave(q);
    } else {
        login_free(login);
    }
    return rc;
}

/* ---- the pause after a wrong password ------------------------------------------------------ */

static struct login *first_paused(struct con_logins *logins, uint64_t user)
{
    LIST_FOR_EACH (login, &logins->paused, struct login, node) {
        if (login->user == user) {
            return login;
        }
    }
    return NULL;
}

static uint64_t pause_end_us(struct con_logins *logins, uint64_t user)
{
    const struct con_known *known = known_find(logins, user);
    return known->user == user ? known->resume_us : 0;
}

static void pause_arm(struct con *con, uint64_t user)
{
    struct login *first = first_paused(&con->logins, user);
    if (first != NULL) {
        con->host->timer_arm(con->host->ctx, &first->timer, pause_end_us(&con->logins, user));
    }
}

static void pause_cancel(struct login *login)
{
    struct con_query *q = login->call.user;
    list_remove(&login->node);
    login_free(login);
    con_fail(q, STI_E_CANCELLED, NULL);
}

static void pause_ended(struct sti_task *task)
{
    struct login *login = STI_CONTAINER_OF(task, struct login, timer.task);
    struct con_query *q = login->call.user;
    struct con *con = q->con;
    struct sti_err err = {0};
    uint64_t user = login->user;
    if (con_is_gone(q)) {
        pause_cancel(login);
    } else {
        list_remove(&login->node);
        int rc = login_check(login, &err);
        if (rc != STI_OK) {
            con_fail(q, rc, &err);
        }
    }
    pause_arm(con, user);
}

/* Queue a login behind those of its user and address. It gives up its place, which a guesser must
 * not use up. The limit on connections bounds the queue, because callers that have gone leave it. */
static void pause_begin(struct con *con, struct login *login)
{
    const struct login *first = first_paused(&con->logins, login->user);
    LIST_FOR_EACH_SAFE (other, &con->logins.paused, struct login, node) {
        if (other != first && other->user == login->user && con_is_gone(other->call.user)) {
            pause_cancel(other);
        }
    }
    login->timer = (struct sti_timer){.task.run = pause_ended, .strand = &con->strand};
    list_push_back(&con->logins.paused, &login->node);
    con_place_leave(login->call.user);
    if (first == NULL) {
        pause_arm(con, login->user);
    }
}

int con_login_start(struct con_query *q, struct sti_err *err)
{
    struct con_logins *logins = &q->con->logins;
    struct login *login = malloc(sizeof *login);
    if (login == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a login");
    }
    *login = (struct login){.call = {.struct_size = sizeof login->call,
                                     .request = &q->request,
                                     .credentials = &q->from,
                                     .done = on_login,
                                     .user = q}};
    identify(q, login);
    if (q->request.received_us < pause_end_us(logins, login->user) ||
        first_paused(logins, login->user) != NULL) {
        pause_begin(q->con, login);
        return STI_OK;
    }
    return login_check(login, err);
}
