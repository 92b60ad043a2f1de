/* ensure.c -- makes sure that a topic exists as a client describes it.
 *
 *     look it up -> found: compare -> `ensured`
 *         ^-------- missing: create, as an ordinary request of the client
 *
 * The result always comes from the comparison. So it does not matter which of several nodes has
 * created the topic, or whether a creation with an unknown outcome has succeeded.
 */
#include "broker/coordinator/coordinator.h"
#include "broker/gateway/internal.h"
#include "broker/topics/admin.h"
#include "lib/base/xalloc.h"

enum { ENSURES_MAX = 16, SETTINGS_MAX = 64, VALUE_SIZE = 96 };

struct ensure {
    struct list_node node;
    struct sti_gateway_client *client;
    uint64_t tag, deadline_us;
    struct gateway_backoff backoff;
    struct sti_err cause; /* of the last attempt */
    _Atomic bool is_busy; /* the broker owns `call` */
    bool has_called;      /* `call` has, or will have, a result that is not handled yet */
    bool is_reported;

    struct sti_request request;
    struct sti_topic_change call;
    int32_t partitions;
    char name[STI_TOPIC_NAME_MAX + 1];

    /* Each key owns the memory of its value. One more entry is for the storage. */
    uint32_t setting_count;
    struct sti_config_entry settings[SETTINGS_MAX + 1];
    const struct sti_config_entry *pointers[SETTINGS_MAX + 1];
};

static void ensure_free(struct ensure *ensure)
{
    for (uint32_t i = 0; i < ensure->setting_count; i++) {
        free((void *)(uintptr_t)ensure->settings[i].key);
    }
    free(ensure);
}

/* Copy and check settings of the form KEY=VALUE. */
static int settings_copy(struct ensure *ensure, const char *const *texts, struct sti_err *err)
{
    for (uint32_t i = 0; i <= SETTINGS_MAX; i++) {
        ensure->pointers[i] = &ensure->settings[i];
    }

    for (; texts != NULL && *texts != NULL; texts++) {
        size_t key_len = strcspn(*texts, "=");
        if ((*texts)[key_len] != '=' || ensure->setting_count == SETTINGS_MAX) {
            return sti_err_set(
                err, STI_E_INVALID_ARGUMENT,
                "expected at most %d settings of the form KEY=VALUE, found \"%.80s\"", SETTINGS_MAX,
                *texts);
        }

        char *key = xcheck(strdup(*texts));
        key[key_len] = '\0';
        ensure->settings[ensure->setting_count++] =
            (struct sti_config_entry){.key = key, .value = key + key_len + 1};
    }

    const struct sti_topic_change draft = {.struct_size = sizeof draft,
                                           .name = ensure->name,
                                           .config = ensure->pointers,
                                           .config_count = ensure->setting_count};
    return broker_topic_settings_check(&draft, false, err);
}

static int topic_check(const struct sti_gateway_client *client,
                       const struct sti_gateway_topic *topic, struct sti_err *err)
{
    if (topic->struct_size < sizeof *topic || topic->name == NULL || topic->partitions < 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a topic needs struct_size, a name, and 0 or more partitions");
    }
    if (client->ensure_count == ENSURES_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "a client may wait for at most %d topics at a time", ENSURES_MAX);
    }
    return broker_topic_name_check(topic->name, err);
}

int gateway_ensure_topic(struct sti_gateway_client *client, const struct sti_gateway_topic *topic,
                         uint64_t tag, struct sti_err *err)
{
    int rc = gateway_check_alive(client, err);
    if (rc == STI_OK) {
        rc = topic_check(client, topic, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    struct ensure *ensure = xcalloc(1, sizeof *ensure);
    ensure->client = client;
    ensure->tag = tag;
    ensure->deadline_us = sti_now_us(client->broker->host) + client->timeout_us;
    ensure->partitions = topic->partitions;
    memcpy(ensure->name, topic->name, strlen(topic->name) + 1);

    struct sti_err cause = {0};
    if (settings_copy(ensure, topic->settings, &cause) != STI_OK) {
        ensure_free(ensure);
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", cause.msg);
    }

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
        (void)sti_err_set(err, STI_E_PRECONDITION, "topic %.100s has", ensure->name);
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
    if (ensure->partitions != 0) {
        (void)snprintf(found, sizeof found, "%d", topic->partition_count);
        (void)snprintf(wanted, sizeof wanted, "%d", ensure->partitions);
        difference_add(ensure, "partitions", found, wanted, err);
    }

    for (uint32_t i = 0; i < ensure->setting_count; i++) {
        const struct catalog_setting setting = {.key = ensure->settings[i].key,
                                                .value = ensure->settings[i].value};
        const struct catalog_topic draft = {
            .replication = topic->replication, .setting_count = 1, .settings = &setting};

        topic_config_text(setting.key, &defaults, topic, found, sizeof found);
        topic_config_text(setting.key, &defaults, &draft, wanted, sizeof wanted);
        difference_add(ensure, setting.key, found, wanted, err);
    }
    return err->code;
}

/* ---- creating ------------------------------------------------------------------------------- */

static void on_created(struct sti_topic_change *call)
{
    struct ensure *ensure = call->user;
    struct sti_gateway_client *client = ensure->client;

    atomic_store(&ensure->is_busy, false);
    gateway_work_end(client);
}

/* Choose the storage as for an internal topic, unless the client has named one.
 * @return the number of settings for the creation */
static uint32_t storage_add(struct ensure *ensure)
{
    for (uint32_t i = 0; i < ensure->setting_count; i++) {
        if (strcmp(ensure->settings[i].key, "storage") == 0) {
            return ensure->setting_count;
        }
    }

    ensure->settings[ensure->setting_count] = (struct sti_config_entry){
        .key = "storage", .value = state_topic_choose_storage(ensure->client->broker)};
    return ensure->setting_count + 1;
}

static void creation_start(struct ensure *ensure, int32_t replication)
{
    struct sti_gateway_client *client = ensure->client;
    struct sti_err err;

    ensure->request = client->request;
    ensure->request.received_us = client->now_us;
    ensure->call =
        (struct sti_topic_change){.struct_size = sizeof ensure->call,
                                  .partitions = ensure->partitions == 0 ? -1 : ensure->partitions,
                                  .replication = replication,
                                  .request = &ensure->request,
                                  .name = ensure->name,
                                  .config = ensure->pointers,
                                  .config_count = storage_add(ensure),
                                  .done = on_created,
                                  .user = ensure};

    ensure->has_called = true;
    atomic_store(&ensure->is_busy, true);
    gateway_work_begin(client);

    int rc = broker_create_topic(client->broker, &ensure->call, &err);
    if (rc != STI_OK) {
        ensure->call.status = rc;
        ensure->call.err = err;
        on_created(&ensure->call);
    }
}

/* Compare the topic, or begin to create it. An error is in ensure->cause.
 * @return STI_E_WOULD_BLOCK if a creation has begun */
static int attempt(struct ensure *ensure)
{
    struct sti_gateway_client *client = ensure->client;
    struct broker *broker = client->broker;
    struct sti_err *err = &ensure->cause;

    int rc = broker_node_check_serving(broker, err);
    if (rc == STI_OK) {
        rc = gateway_authorize(client, STI_OP_DESCRIBE_CONFIGS, ensure->name, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, ensure->name);
    bool exists = topic != NULL;
    int32_t replication = broker_topic_default_replication(broker, image);
    rc = exists ? topic_compare(ensure, topic, err)
                : gateway_scope_check(client, STI_OP_CREATE, ensure->name, err);
    catalog_unref(image);
    if (exists || rc != STI_OK) {
        return rc;
    }

    creation_start(ensure, replication);
    return STI_E_WOULD_BLOCK;
}

/* Handle the result of a creation. @return STI_OK if another attempt follows */
static int creation_end(struct ensure *ensure)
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

    if (is_idle && ensure->has_called && creation_end(ensure) != STI_OK) {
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
                      "topic %.60s was not created in time%s%.150s", ensure->name,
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
            ensure_free(ensure);
        }
    }
}
