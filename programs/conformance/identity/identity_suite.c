/* identity_suite.c -- the suite of streamit.identity.
 *
 * It does not know the users of the plugin. Most cases need the one valid login of --login, and
 * derive wrong ones from it.
 */
#include "streamit/identity.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "../conform.h"
#include "lib/base/principal_type.h"
#include "lib/base/xalloc.h"

#define WRONG "wr0ng-s3cr3t"

enum { NAME_LEN_MAX = 255, CALLS_MAX = 256, OVERLAP = 8, THREADS = 4, ROUNDS = 100 };

struct call {
    struct sti_verification verification; /* first */
    int status;
    atomic_int answers;
};

/* A password call is never reused, so that a second answer is noticed whenever it comes. */
static struct call calls[CALLS_MAX];
static size_t call_count;

/* Of --login. The user is "" for a token. */
static char user[NAME_LEN_MAX + 1];
static const char *secret;

static void on_done(struct sti_verification *verification, int status)
{
    struct call *call = (struct call *)(void *)verification;

    call->status = status;
    CONFORM_EXPECT(atomic_fetch_add(&call->answers, 1) == 0, "`done` was called twice");
}

/* Begin to verify a password or, if `name` is "", a token. */
static void call_start(const struct conform *conform, struct call *call, const char *name,
                       const char *text)
{
    const struct sti_identity *identity = sti_identity_of(&conform->subject);

    call->answers = 0;
    call->verification = (struct sti_verification){.struct_size = sizeof call->verification,
                                                   .user = name,
                                                   .secret = text,
                                                   .peer = "127.0.0.1:1"};
    if (name[0] == '\0') {
        on_done(&call->verification,
                identity->verify_token(conform->subject.self, &call->verification));
    } else {
        call->verification.done = on_done;
        identity->verify_password(conform->subject.self, &call->verification);
    }
}

/* Wait for the answer, and test the rules that hold for each. @return true if it is STI_OK */
static bool is_accepted(const struct conform *conform, struct call *call)
{
    const struct sti_verification *answer = &call->verification;

    int64_t end_ms = conform_poll_ms() + (int64_t)conform->response_s * 1000;
    while (atomic_load(&call->answers) == 0) {
        CONFORM_EXPECT(conform_poll_ms() < end_ms, "`done` was not called");
        (void)usleep(1000);
    }

    CONFORM_EXPECT(strstr(answer->err.msg, WRONG) == NULL, "a reason quotes the secret");
    if (conform_responded("verify", call->status, &answer->err) != STI_OK) {
        return false;
    }

    char prefix[PRINCIPAL_PREFIX_SIZE];
    (void)principal_prefix_of(&conform->subject, prefix);
    CONFORM_EXPECT(principal_name_is_valid(answer->name, NAME_LEN_MAX - strlen(prefix)),
                   "the name is empty or too long, has a *, or is not printable ASCII");
    return true;
}

static struct call *ask(const struct conform *conform, const char *name, const char *text)
{
    CONFORM_CHECK(call_count < CALLS_MAX);
    struct call *call = &calls[call_count++];

    call_start(conform, call, name, text);
    return call;
}

static bool is_still_valid(const struct conform *conform, const struct sti_verification *login)
{
    const struct sti_identity *identity = sti_identity_of(&conform->subject);
    return identity->still_valid == NULL ||
           identity->still_valid(conform->subject.self, login->name, login->stamp);
}

/* Start a node, and log in. A plugin may be unavailable at first, while it fetches its keys. */
static const struct sti_verification *log_in(struct conform *conform)
{
    const char *colon = conform->login == NULL ? NULL : strchr(conform->login, ':');
    if (colon == NULL || colon[1] == '\0') {
        conform_skip("it needs --login USER:PASSWORD or --login :TOKEN");
    }

    (void)snprintf(user, sizeof user, "%.*s", (int)(colon - conform->login), conform->login);
    secret = colon + 1;
    uint64_t needed = user[0] == '\0' ? STI_IDENTITY_TOKENS : STI_IDENTITY_PASSWORDS;
    CONFORM_EXPECT((conform->caps & needed) != 0,
                   "the plugin does not verify this kind of --login");

    conform_start(conform);
    for (int attempt = 0;; attempt++) {
        struct call *call = ask(conform, user, secret);
        if (is_accepted(conform, call)) {
            return &call->verification;
        }

        CONFORM_EXPECT(call->status == STI_E_UNAVAILABLE && attempt < ROUNDS,
                       "the secret of --login is not accepted");
        (void)usleep(200000);
    }
}

/* Make the calls that each request causes. */
static void request(const struct conform *conform, const struct sti_verification *login)
{
    CONFORM_EXPECT(is_still_valid(conform, login), "still_valid ends a new login");

    if (user[0] == '\0') {
        struct call call;
        call_start(conform, &call, "", secret);
        CONFORM_EXPECT(call.status == STI_OK && strcmp(call.verification.name, login->name) == 0,
                       "the same token has another result");
    }
}

/* ---- cases --------------------------------------------------------------------------------- */

static void case_descriptor(struct conform *conform)
{
    char prefix[PRINCIPAL_PREFIX_SIZE];

    conform_start(conform);
    CONFORM_EXPECT((conform->caps & (STI_IDENTITY_PASSWORDS | STI_IDENTITY_TOKENS)) != 0,
                   "the plugin has no capability");
    CONFORM_EXPECT(principal_prefix_of(&conform->subject, prefix),
                   "the type of %sNAME is reserved or not valid", prefix);
    conform_stop(conform);
}

static void case_strangers(struct conform *conform)
{
    static char huge[4097];
    memset(huge, 'x', sizeof huge - 1);

    const char *const names[] = {"",
                                 "stranger",
                                 "%n%s",
                                 "' OR '1'='1",
                                 "a)(|(b=",
                                 "../a:b",
                                 huge + sizeof huge - sizeof user};
    const char *const texts[] = {WRONG, "%n%s\xff\n", "' OR '1'='1", "e30.e30.", huge};

    conform_start(conform);
    for (size_t n = 0; n < countof(names); n++) {
        uint64_t needed = n == 0 ? STI_IDENTITY_TOKENS : STI_IDENTITY_PASSWORDS;
        for (size_t t = 0; (conform->caps & needed) != 0 && t < countof(texts); t++) {
            conform_step("verifying secret %zu of the user \"%.20s\"", t, names[n]);
            CONFORM_EXPECT(!is_accepted(conform, ask(conform, names[n], texts[t])),
                           "a stranger is accepted: \"%.20s\"", names[n]);
        }
    }
    conform_stop(conform);
}

static void case_login(struct conform *conform)
{
    int64_t expires_ms = log_in(conform)->expires_ms;

    CONFORM_EXPECT(expires_ms == 0 || expires_ms > sti_now_ms(conform->host),
                   "expires_ms is in the past; it counts milliseconds since 1970");
    conform_stop(conform);
}

/* Only the first half is changed: bcrypt and Base64 ignore some changes at the end. */
static void case_wrong_secret(struct conform *conform)
{
    (void)log_in(conform);
    char *wrong = xstrdup(secret);
    size_t middle = strnlen(wrong, 64) / 2;

    wrong[middle] = wrong[middle] == '1' ? '2' : '1';
    CONFORM_EXPECT(!is_accepted(conform, ask(conform, user, wrong)),
                   "a changed secret is accepted");

    wrong[middle] = '\0';
    CONFORM_EXPECT(middle == 0 || !is_accepted(conform, ask(conform, user, wrong)),
                   "the start of the secret is accepted");

    free(wrong);
    conform_stop(conform);
}

static void case_overlap(struct conform *conform)
{
    struct call *started[OVERLAP];

    (void)log_in(conform);
    for (int i = 0; i < OVERLAP; i++) {
        started[i] = ask(conform, user, i % 2 == 0 ? secret : WRONG);
    }

    for (int i = 0; i < OVERLAP; i++) {
        bool accepted = is_accepted(conform, started[i]);
        CONFORM_EXPECT(accepted == (i % 2 == 0) || started[i]->status == STI_E_UNAVAILABLE,
                       "call %d of several has the wrong result", i);
    }

    conform_step("stopping with a call that may not be done");
    (void)ask(conform, user, secret);
    conform_stop(conform);
}

static void case_no_blocking(struct conform *conform)
{
    const struct sti_verification *login = log_in(conform);
    struct rusage before, after;
    int waits = 0;

    for (int i = 0; i < ROUNDS; i++) {
        CONFORM_EQ(getrusage(RUSAGE_THREAD, &before), 0);
        request(conform, login);
        CONFORM_EQ(getrusage(RUSAGE_THREAD, &after), 0);
        waits += after.ru_nvcsw > before.ru_nvcsw;
    }

    CONFORM_EXPECT(waits < ROUNDS / 2, "the plugin has blocked in %d of %d requests", waits,
                   ROUNDS);
    conform_stop(conform);
}

struct client {
    const struct conform *conform;
    const struct sti_verification *login;
};

static void *client_run(void *arg)
{
    const struct client *client = arg;

    for (uint32_t i = 0; i < 10 * ROUNDS * client->conform->rounds; i++) {
        request(client->conform, client->login);
    }
    return NULL;
}

static void case_threads(struct conform *conform)
{
    struct client client = {conform, log_in(conform)};
    pthread_t threads[THREADS];

    for (int i = 0; i < THREADS; i++) {
        CONFORM_EQ(pthread_create(&threads[i], NULL, client_run, &client), 0);
    }
    CONFORM_EXPECT(!is_accepted(conform, ask(conform, user, WRONG)), "a wrong secret is accepted");

    for (int i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }
    conform_stop(conform);
}

static void case_restart(struct conform *conform)
{
    const struct sti_verification *before = log_in(conform);
    conform_stop(conform);

    const struct sti_verification *after = log_in(conform);
    CONFORM_EXPECT(user[0] == '\0' || after->stamp == before->stamp,
                   "the password has another stamp after a restart");
    conform_stop(conform);
}

#define CASE(its_name, its_promise)                                                                \
    {                                                                                              \
        .name = #its_name, .promise = (its_promise), .run = case_##its_name                        \
    }

static const struct conform_case cases[] = {
    CASE(descriptor, "it has a capability, and a type of its own"),
    CASE(strangers, "unknown and hostile credentials get one answer, and are not accepted"),
    CASE(login, "the right secret gives a valid name and expiry"),
    CASE(wrong_secret, "a changed or shortened secret is not accepted"),
    CASE(overlap, "calls that overlap get their own results"),
    CASE(no_blocking, "verify_token and still_valid do not wait"),
    CASE(threads, "several threads get the same results"),
    CASE(restart, "a password keeps its stamp"),
};
static const char *const cap_names[] = {"STI_IDENTITY_PASSWORDS", "STI_IDENTITY_TOKENS", NULL};

const struct conform_suite conform_identity_suite = {.name = "identity",
                                                     .iface = STI_IDENTITY_ID,
                                                     .major = STI_IDENTITY_MAJOR,
                                                     .cases = cases,
                                                     .case_count = countof(cases),
                                                     .cap_names = cap_names};
