/* ensure.c -- makes sure that a topic exists as a client describes it.
 *
 *     look it up -> found: compare -> claimed, or no plugin: `ensured`
 *         ^-------- missing: create, as an ordinary request of the client
 *         ^-------- not claimed: propose the claim
 *
 * The result always comes from the comparison. So it does not matter which of several nodes has
 * created the topic, or whether a creation with an unknown outcome has succeeded.
 */
#include "broker/coordinator/coordinator.h"
#include "broker/gateway/internal.h"
#include "broker/topics/admin.h"
#include "broker/topics/claims.h"
#include "lib/base/principal.h"
#include "lib/base/xalloc.h"

enum { ENSURES_MAX = 16, SETTINGS_MAX = 64, VALUE_SIZE = 96 };

/* The copy of a struct sti_gateway_topic. */
struct description {
    int32_t partitions;
    char name[STI_TOPIC_NAME_MAX + 1];

    /* Each key owns the memory of its value. One more entry is for the storage. */
    uint32_t setting_count;
    struct sti_config_entry settings[SETTINGS_MAX + 1];
    const struct sti_config_entry *pointers[SETTINGS_MAX + 1];
};

struct ensure {
    struct list_node node;
    struct sti_gateway_client *client;
    uint64_t tag, deadline_us;
    struct gateway_backoff backoff;
    struct sti_err cause; /* of the last attempt */
    _Atomic bool is_busy; /* the broker owns `call`, or `proposal` */
    bool has_called;      /* `call` has, or will have, a result that is not handled yet */
    bool is_reported;

    struct sti_request request;
    struct sti_topic_change call;
    struct broker_proposal proposal; /* of a claim; its result goes into `call` */
    struct description topic;
};

struct sti_gateway_reservation {
    struct broker *broker;
    struct broker_claim claim;
    struct description topic;
    char instance[];
};

/* ---- descriptions --------------------------------------------------------------------------- */

static void description_fini(struct description *description)
{
    for (uint32_t i = 0; i < description->setting_count; i++) {
        free((void *)(uintptr_t)description->settings[i].key);
    }
}

/* Copy and check settings of the form KEY=VALUE. */
static int settings_copy(struct description *to, const char *const *texts, struct sti_err *err)
{
    for (uint32_t i = 0; i <= SETTINGS_MAX; i++) {
        to->pointers[i] = &to->settings[i];
    }

    for (; texts != NULL && *texts != NULL; texts++) {
        size_t key_len = strcspn(*texts, "=");
        if ((*texts)[key_len] != '=' || to->setting_count == SETTINGS_MAX) {
            return sti_err_set(
                err, STI_E_INVALID_ARGUMENT,
                "expected at most %d settings of the form KEY=VALUE, found \"%.80s\"", SETTINGS_MAX,
                *texts);
        }

        char *key = xcheck(strdup(*texts));
        key[key_len] = '\0';
        to->settings[to->setting_count++] =
            (struct sti_config_entry){.key = key, .value = key + key_len + 1};
    }

    const struct sti_topic_change draft = {.struct_size = sizeof draft,
                                           .name = to->name,
                                           .config = to->pointers,
                                           .config_count = to->setting_count};
    return broker_topic_settings_check(&draft, false, err);
}

/* Check and copy a topic into a zeroed description. After an error, nothing is left to free. */
static int description_init(struct description *to, const struct sti_gateway_topic *topic,
                            struct sti_err *err)
{
    struct sti_err cause = {0};

    if (topic->struct_size < sizeof *topic || topic->name == NULL || topic->partitions < 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a topic needs struct_size, a name, and 0 or more partitions");
    }
    int rc = broker_topic_name_check(topic->name, err);
    if (rc != STI_OK) {
        return rc;
    }

    to->partitions = topic->partitions;
    memcpy(to->name, topic->name, strlen(topic->name) + 1);
    if (settings_copy(to, topic->settings, &cause) != STI_OK) {
        description_fini(to);
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", cause.msg);
    }
    return STI_OK;
}

static struct broker_claim claim_of(const struct description *topic, const char *instance)
{
    return (struct broker_claim){.instance = instance,
                                 .name = topic->name,
                                 .partitions = topic->partitions,
                                 .setting_count = topic->setting_count,
                                 .settings = topic->settings};
}

int gateway_reserve_topic(void *self, const char *instance, const struct sti_gateway_topic *topic,
                          struct sti_gateway_reservation **out, struct sti_err *err)
{
    *out = NULL;
    if (instance == NULL || instance[0] == '\0') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a reservation needs the plugin's instance");
    }

    size_t size = strlen(instance) + 1;
    struct sti_gateway_reservation *reservation = xcalloc(1, sizeof *reservation + size);
    int rc = topic->name == NULL ? STI_OK : broker_topic_check_not_reserved(topic->name, err);
    if (rc == STI_OK) {
        rc = description_init(&reservation->topic, topic, err);
    }
    if (rc != STI_OK) {
        free(reservation);
        return rc;
    }

    memcpy(reservation->instance, instance, size);
    reservation->broker = self;
    reservation->claim = claim_of(&reservation->topic, reservation->instance);
    broker_claim_reserve(self, &reservation->claim);
    *out = reservation;
    return STI_OK;
}

void gateway_unreserve_topic(struct sti_gateway_reservation *reservation)
{
    if (reservation != NULL) {
        broker_claim_unreserve(reservation->broker, &reservation->claim);
        description_fini(&reservation->topic);
        free(reservation);
    }
}

int gateway_ensure_topic(struct sti_gateway_client *client, const struct sti_gateway_topic *topic,
                         uint64_t tag, struct sti_err *err)
{
    int rc = gateway_check_alive(client, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (client->ensure_count == ENSURES_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "a client may wait for at most %d topics at a time", ENSURES_MAX);
    }

    struct ensure *ensure = xcalloc(1, sizeof *ensure);
    rc = description_init(&ensure->topic, topic, err);
    if (rc != STI_OK) {
        free(ensure);
        return rc;
    }

    ensure->client = client;
    ensure->tag = tag;
    ensure->deadline_us = sti_now_us(client->broker->host) + client->timeout_us;
    list_push_back(&client->ensures, &ensure->node);
    client->ensure_count++;
    gateway_wake(client);
    return STI_OK;
}

/* ---- comparing ------------------------------------------------------------------------------ */

/* Add a difference to the message in `err`, as far as it fits. */
static void difference_add(const struct ensure *ensure, const char *what, const char *found,
                           const char *wanted, struct sti_err *err)
{
    if (strcmp(found, wanted) == 0) {
        return;
    }

    bool is_first = err->code == STI_OK;
    if (is_first) {
        (void)sti_err_set(err, STI_E_PRECONDITION, "topic %.100s has", ensure->topic.name);
    }

    size_t len = strlen(err->msg);
    (void)snprintf(err->msg + len, sizeof err->msg - len, "%s %s=%s instead of %s",
                   is_first ? "" : ",", what, found, wanted);
}

/* Compare effective values, so that neither defaults nor other spellings count as differences.
 * @return STI_OK, STI_E_PRECONDITION */
static int topic_compare(const struct ensure *ensure, const struct catalog_topic *topic,
                         struct sti_err *err)
{
    const struct topic_config_defaults defaults =
        broker_topic_defaults(ensure->client->broker, topic);
    char found[VALUE_SIZE], wanted[VALUE_SIZE];

    sti_err_clear(err);
    if (ensure->topic.partitions != 0) {
        (void)snprintf(found, sizeof found, "%d", topic->partition_count);
        (void)snprintf(wanted, sizeof wanted, "%d", ensure->topic.partitions);
        difference_add(ensure, "partitions", found, wanted, err);
    }

    for (uint32_t i = 0; i < ensure->topic.setting_count; i++) {
        const struct catalog_setting setting = {.key = ensure->topic.settings[i].key,
                                                .value = ensure->topic.settings[i].value};
        const struct catalog_topic draft = {
            .replication = topic->replication, .setting_count = 1, .settings = &setting};

        topic_config_text(setting.key, &defaults, topic, found, sizeof found);
        topic_config_text(setting.key, &defaults, &draft, wanted, sizeof wanted);
        difference_add(ensure, setting.key, found, wanted, err);
    }
    return err->code;
}

/* ---- creating ------------------------------------------------------------------------------- */

static void call_begin(struct ensure *ensure)
{
    ensure->has_called = true;
    atomic_store(&ensure->is_busy, true);
    gateway_work_begin(ensure->client);
}

static void call_done(struct ensure *ensure)
{
    struct sti_gateway_client *client = ensure->client;

    atomic_store(&ensure->is_busy, false);
    gateway_work_end(client);
}

static void on_created(struct sti_topic_change *call)
{
    call_done(call->user);
}

/* Choose the storage as for an internal topic, unless the client has named one.
 * @return the number of settings for the creation */
static uint32_t storage_add(struct ensure *ensure)
{
    for (uint32_t i = 0; i < ensure->topic.setting_count; i++) {
        if (strcmp(ensure->topic.settings[i].key, "storage") == 0) {
            return ensure->topic.setting_count;
        }
    }

    ensure->topic.settings[ensure->topic.setting_count] = (struct sti_config_entry){
        .key = "storage", .value = state_topic_choose_storage(ensure->client->broker)};
    return ensure->topic.setting_count + 1;
}

static void creation_start(struct ensure *ensure, int32_t replication)
{
    struct sti_gateway_client *client = ensure->client;
    struct sti_err err;

    ensure->request = client->request;
    ensure->request.received_us = client->now_us;
    ensure->call = (struct sti_topic_change){
        .struct_size = sizeof ensure->call,
        .partitions = ensure->topic.partitions == 0 ? -1 : ensure->topic.partitions,
        .replication = replication,
        .request = &ensure->request,
        .name = ensure->topic.name,
        .config = ensure->topic.pointers,
        .config_count = storage_add(ensure),
        .done = on_created,
        .user = ensure};

    call_begin(ensure);
    int rc = broker_create_topic(client->broker, &ensure->call, &err);
    if (rc != STI_OK) {
        ensure->call.status = rc;
        ensure->call.err = err;
        on_created(&ensure->call);
    }
}

static void on_claimed(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct ensure *ensure = STI_CONTAINER_OF(proposal, struct ensure, proposal);

    /* Whatever has kept the claim from being stored, the next attempt looks at the topic again. */
    ensure->call = (struct sti_topic_change){
        .status = status == STI_OK ? STI_OK : STI_E_UNAVAILABLE, .err = *err};
    call_done(ensure);
}

/* The command that claims a topic for the client, or NULL if none is needed. */
static uint8_t *claim_command(const struct ensure *ensure, const struct catalog_topic *topic,
                              size_t *len)
{
    const struct sti_gateway_client *client = ensure->client;
    if (client->scope == NULL || (client->scope->rights & STI_RIGHT_CREATE) == 0) {
        return NULL;
    }

    const struct broker_claim claim =
        claim_of(&ensure->topic, client->principal + strlen(PRINCIPAL_PLUGIN));
    return broker_claim_command(client->broker, topic, &claim, len);
}

/* Compare the topic, or begin to create or claim it. An error is in ensure->cause.
 * @return STI_E_WOULD_BLOCK if a creation or a claim has begun */
static int attempt(struct ensure *ensure)
{
    struct sti_gateway_client *client = ensure->client;
    struct broker *broker = client->broker;
    struct sti_err *err = &ensure->cause;

    int rc = broker_node_check_serving(broker, err);
    if (rc == STI_OK) {
        rc = gateway_authorize(client, STI_OP_DESCRIBE_CONFIGS, ensure->topic.name, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, ensure->topic.name);
    bool exists = topic != NULL;
    int32_t replication = broker_topic_default_replication(broker, image);
    rc = exists ? topic_compare(ensure, topic, err)
                : gateway_scope_check(client, STI_OP_CREATE, ensure->topic.name, err);

    size_t len = 0;
    uint8_t *claim = exists && rc == STI_OK ? claim_command(ensure, topic, &len) : NULL;
    catalog_unref(image);

    if (claim != NULL) {
        call_begin(ensure);
        ensure->proposal.done = on_claimed;
        broker_propose(broker, &ensure->proposal, STI_PROPOSAL_FREES_SPACE, claim, len);
        return STI_E_WOULD_BLOCK;
    }
    if (exists || rc != STI_OK) {
        return rc;
    }

    creation_start(ensure, replication);
    return STI_E_WOULD_BLOCK;
}

/* Handle the result of a creation or a claim. @return STI_OK if another attempt follows */
static int call_end(struct ensure *ensure)
{
    int status = ensure->call.status;

    ensure->has_called = false;
    if (status == STI_OK) {
        return STI_OK;
    }

    (void)sti_err_set(&ensure->cause, status, "%s", ensure->call.err.msg);
    gateway_back_off(ensure->client, &ensure->backoff, ensure->call.retry_after_ms);
    return status == STI_E_ALREADY_EXISTS || forward_may_retry(status) ? STI_OK : status;
}

/* Do what is due. @return true if ensure->cause is the result */
static bool ensure_continue(struct ensure *ensure)
{
    struct sti_gateway_client *client = ensure->client;
    bool is_idle = client->account != NULL && !atomic_load(&ensure->is_busy);

    if (is_idle && ensure->has_called && call_end(ensure) != STI_OK) {
        return true;
    }

    if (is_idle && gateway_is_due(client, ensure->backoff.until_us)) {
        int rc = attempt(ensure);
        if (!forward_may_retry(rc)) {
            return true;
        }
        if (rc != STI_E_WOULD_BLOCK) {
            gateway_back_off(client, &ensure->backoff, 0);
            (void)gateway_is_due(client, ensure->backoff.until_us);
        }
    }

    if (!gateway_is_due(client, ensure->deadline_us)) {
        return false;
    }

    const struct sti_err cause = ensure->cause;
    (void)sti_err_set(&ensure->cause, STI_E_TIMED_OUT,
                      "topic %.60s was not created in time%s%.150s", ensure->topic.name,
                      cause.code == STI_OK ? "" : ": ", cause.msg);
    return true;
}

void gateway_ensures_poll(struct sti_gateway_client *client)
{
    /* A callback may append calls. They wait for the next poll, so that this one ends. */
    uint32_t left = client->ensure_count;

    LIST_FOR_EACH_SAFE (ensure, &client->ensures, struct ensure, node) {
        if (left-- == 0) {
            break;
        }

        bool is_wanted = !ensure->is_reported && !client->is_closed && client->end.code == STI_OK;
        if (is_wanted && !ensure_continue(ensure)) {
            continue;
        }

        ensure->is_reported = true;
        if (is_wanted && client->callbacks.ensured != NULL) {
            client->callbacks.ensured(client->user, ensure->tag, ensure->cause.code,
                                      &ensure->cause);
        }

        /* A creation can outlast the timeout and the close. Its end wakes the client. */
        if (!atomic_load(&ensure->is_busy)) {
            list_remove(&ensure->node);
            client->ensure_count--;
            description_fini(&ensure->topic);
            free(ensure);
        }
    }
}
