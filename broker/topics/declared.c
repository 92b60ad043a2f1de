/* declared.c -- applies the topics that the configuration declares.
 *
 * The checks that need no metadata run when the broker is created, so `--check` reports their
 * errors too. A standalone node creates missing topics before it is ready. An existing topic is
 * changed only so that it keeps more (declarations.h); a warning lists the other differences.
 *
 * A declaration that this node can never apply stops the start with STI_E_CONFIG and its location
 * in the file. Any other failure, such as a full disk, is logged, and the node serves the other
 * topics. After a crash during the start, the next start creates what is missing.
 *
 * A clustered node creates the topics one by one after it has joined, and retries until enough
 * nodes are up. Several nodes may declare the same topic; the first command creates it. The
 * topics that a reload adds are created in the same way.
 */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/topics/admin.h"
#include "broker/topics/declarations.h"
#include "lib/base/retention_unit.h"
#include "lib/base/xalloc.h"
#include "streamit/fault.h"

enum { TEXT_MAX = 96, PURGE_POLL_MS = 5, PURGE_WAIT_MS = 10000, RETRY_MS = 1000 };

/* A declaration as a create call. Its settings are kept both for the call and for the catalog. */
struct declared_call {
    struct sti_topic_change call;
    pthread_mutex_t mu;
    pthread_cond_t responded;
    bool done; /* @locks mu */
    struct sti_config_entry *entries;
    struct catalog_setting *settings; /* the same settings as `entries` */
    const struct sti_config_entry **entry_pointers;
    char *texts; /* storage for the keys and values */
};

static const struct broker_declared *declaration_at(const struct broker_topics_conf *conf, size_t i)
{
    return conf->declared.rows[i];
}

static void call_done(struct sti_topic_change *call)
{
    struct declared_call *d = call->user;
    pthread_mutex_lock(&d->mu);
    d->done = true;
    pthread_cond_signal(&d->responded);
    pthread_mutex_unlock(&d->mu);
}

static void call_fini(struct declared_call *d)
{
    free(d->entries);
    free(d->settings);
    free((void *)d->entry_pointers);
    free(d->texts);
    pthread_mutex_destroy(&d->mu);
    pthread_cond_destroy(&d->responded);
}

/* Parse a declaration. The caller must call call_fini even after an error.
 * @return STI_OK, STI_E_CONFIG */
static int call_init(struct declared_call *d, const struct broker_declared *declaration,
                     struct sti_err *err)
{
    size_t count = declaration->config.count, bytes = 1;
    for (size_t i = 0; i < count; i++) {
        bytes += strlen(declaration->config.items[i]) + 1;
    }

    *d = (struct declared_call){.entries = xcalloc(count + 1, sizeof *d->entries),
                                .settings = xcalloc(count + 1, sizeof *d->settings),
                                .entry_pointers = xcalloc(count + 1, sizeof(*d->entry_pointers)),
                                .texts = xmalloc(bytes)};
    pthread_mutex_init(&d->mu, NULL);
    pthread_cond_init(&d->responded, NULL);

    d->call = (struct sti_topic_change){
        .struct_size = sizeof d->call,
        .partitions = declaration->partitions == 0 ? -1 : (int32_t)declaration->partitions,
        .replication = declaration->replication == 0 ? -1 : (int32_t)declaration->replication,
        .name = declaration->name,
        .config = d->entry_pointers,
        .config_count = (uint32_t)count,
        .done = call_done,
        .user = d};

    char *at = d->texts;
    for (size_t i = 0; i < count; i++) {
        size_t len = strlen(declaration->config.items[i]) + 1;
        memcpy(at, declaration->config.items[i], len);

        char *equals = strchr(at, '=');
        if (equals == NULL) {
            return sti_err_set(err, STI_E_CONFIG, "%s.config: expected KEY=VALUE, found \"%.80s\"",
                               declaration->where, at);
        }

        *equals = '\0';
        d->entries[i] = (struct sti_config_entry){.key = at, .value = equals + 1};
        d->settings[i] = (struct catalog_setting){.key = at, .value = equals + 1};
        d->entry_pointers[i] = &d->entries[i];
        at += len;
    }

    return STI_OK;
}

/* Check the settings of a parsed declaration, and that this node has the plugins for them. */
static int settings_check(const struct sti_host *host, const struct topic_config_defaults *defaults,
                          struct declared_call *d, struct sti_err *err)
{
    int rc = broker_topic_settings_check(&d->call, false, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (uint32_t i = 0; i < d->call.config_count; i++) {
        rc = retention_unit_check(d->settings[i].key, d->settings[i].value, err);
        if (rc != STI_OK) {
            return sti_err_wrap(err, rc, "%s", d->settings[i].key);
        }
    }

    const struct catalog_topic draft = {
        .replication = 1, .setting_count = d->call.config_count, .settings = d->settings};
    struct topic_config values;
    topic_config_of(defaults, &draft, &values);

    rc = broker_topic_storage_check(host, &values, err);
    if (rc != STI_OK) {
        return rc;
    }
    return broker_topic_objects_check(host, &values, err);
}

/* Check one declaration. */
static int declaration_check(const struct sti_host *host,
                             const struct topic_config_defaults *defaults,
                             const struct broker_topics_conf *conf, size_t i, struct sti_err *err)
{
    const struct broker_declared *declaration = declaration_at(conf, i);
    struct declared_call d;
    struct sti_err cause;

    sti_err_clear(&cause);
    int rc = broker_topic_name_check(declaration->name, &cause);
    if (rc != STI_OK) {
        return sti_err_set(err, STI_E_CONFIG, "%s.name: %s", declaration->where, cause.msg);
    }

    for (size_t k = 0; k < i; k++) {
        if (strcmp(declaration_at(conf, k)->name, declaration->name) == 0) {
            return sti_err_set(err, STI_E_CONFIG, "%s: topic %s is declared twice, see %s",
                               declaration->where, declaration->name,
                               declaration_at(conf, k)->where);
        }
    }

    if (declaration->partitions > conf->partitions_per_topic_max) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: topic %s: %lld partitions exceed broker.partitions_per_topic_max "
                           "= %lld",
                           declaration->where, declaration->name,
                           (long long)declaration->partitions,
                           (long long)conf->partitions_per_topic_max);
    }

    rc = call_init(&d, declaration, &cause);
    if (rc == STI_OK) {
        rc = settings_check(host, defaults, &d, &cause);
        if (rc != STI_OK) {
            rc = sti_err_set(err, STI_E_CONFIG, "%s: topic %s: %s", declaration->where,
                             declaration->name, cause.msg);
        }
    } else if (err != NULL) {
        *err = cause;
    }

    call_fini(&d);
    return rc;
}

int broker_declared_check(const struct sti_host *host, const struct topic_config_defaults *defaults,
                          const struct broker_topics_conf *conf, struct sti_err *err)
{
    int rc = STI_OK;
    uint32_t topics_max = broker_topics_capacity(host, conf).topics;
    if (conf->declared.count > topics_max) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: %zu topics are declared, broker.topics_max = %lld",
                           declaration_at(conf, (size_t)topics_max)->where, conf->declared.count,
                           (long long)topics_max);
    }

    for (size_t i = 0; rc == STI_OK && i < conf->declared.count; i++) {
        rc = declaration_check(host, defaults, conf, i, err);
    }
    return rc;
}

/* ---- at the start --------------------------------------------------------------------------- */

static void warn_differs(struct broker *broker, const struct broker_declared *declaration,
                         const char *what, const char *current, const char *declared)
{
    sti_log(broker->host, STI_LOG_WARN, "topic_differs",
            "a topic differs from its declaration in the configuration; the topic was not changed",
            STI_F_STR("topic", declaration->name), STI_F_STR("setting", what),
            STI_F_STR("is", current), STI_F_STR("declared", declared),
            STI_F_STR("where", declaration->where));
}

static void warn_if_number_differs(struct broker *broker, const struct broker_declared *declaration,
                                   const char *what, int32_t current, int64_t declared)
{
    char a[TEXT_MAX], b[TEXT_MAX];

    if (declared != 0 && declared != current) {
        snprintf(a, sizeof a, "%d", current);
        snprintf(b, sizeof b, "%lld", (long long)declared);
        warn_differs(broker, declaration, what, a, b);
    }
}

/* Log a warning for each difference between a topic and its declaration. @locks admin_mu held */
static void compare(struct broker *broker, const struct broker_declared *declaration,
                    const struct declared_call *d, const struct catalog_topic *catalog)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);

    warn_if_number_differs(broker, declaration, "partitions", catalog->partition_count,
                           declaration->partitions);
    warn_if_number_differs(broker, declaration, "replication", catalog->replication,
                           declaration->replication);

    struct declared_raises raises;
    broker_declarations_raises(broker, catalog, &raises);

    const struct topic_config_defaults defaults = broker_topic_defaults(broker, catalog);
    for (uint32_t i = 0; i < d->call.config_count; i++) {
        const char *key = d->settings[i].key;
        char a[TEXT_MAX], b[TEXT_MAX];
        const struct catalog_topic draft = {
            .replication = catalog->replication, .setting_count = 1, .settings = &d->settings[i]};

        topic_config_text(key, &defaults, catalog, a, sizeof a);
        topic_config_text(key, &defaults, &draft, b, sizeof b);

        for (uint32_t k = 0; k < raises.count; k++) {
            if (strcmp(raises.settings[k].key, key) == 0) {
                (void)snprintf(a, sizeof a, "%s", raises.settings[k].value);
            }
        }

        if (strcmp(a, b) != 0) {
            warn_differs(broker, declaration, key, a, b);
        }
    }
}

/* Wait for at most PURGE_WAIT_MS until the files of a deleted topic of this name are removed.
 * @locks admin_mu held; it is released while waiting */
static void await_deletion(struct broker *broker, const char *name)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const struct timespec moment = {.tv_nsec = PURGE_POLL_MS * 1000000L};
    for (int i = 0; broker_is_being_deleted(broker, name) && i < PURGE_WAIT_MS / PURGE_POLL_MS;
         i++) {
        pthread_mutex_unlock(&broker->admin_mu);
        nanosleep(&moment, NULL);
        pthread_mutex_lock(&broker->admin_mu);
    }
}

/* True if the status means that the declaration itself is wrong. */
static bool is_config_error(int status)
{
    return status == STI_E_INVALID_ARGUMENT || status == STI_E_UNSUPPORTED ||
           status == STI_E_NOT_FOUND || status == STI_E_RESOURCE_EXHAUSTED;
}

/* Log the result of a creation. Returns STI_E_CONFIG if the declaration is wrong, else STI_OK. */
static int creation_result(struct broker *broker, const struct broker_declared *declaration,
                           const struct sti_topic_change *call, struct sti_err *err)
{
    if (call->status == STI_OK) {
        sti_log(broker->host, STI_LOG_INFO, "topic_declared", "created a declared topic",
                STI_F_STR("topic", declaration->name),
                STI_F_INT("partitions", call->partition_count));
        return STI_OK;
    }

    if (is_config_error(call->status)) {
        return sti_err_set(err, STI_E_CONFIG, "%s: %s", declaration->where, call->err.msg);
    }

    sti_log(broker->host, STI_LOG_ERROR, "topic_declared_failed", call->err.msg,
            STI_F_STR("topic", declaration->name), STI_F_STR("code", sti_status_name(call->status)),
            STI_F_STR("where", declaration->where));
    return STI_OK;
}

/* Create the topic, and wait until its partitions are open. */
static int create(struct broker *broker, const struct broker_declared *declaration,
                  struct declared_call *d, struct sti_err *err)
{
    broker_topic_create(broker, &d->call);

    pthread_mutex_lock(&d->mu);
    while (!d->done) {
        pthread_cond_wait(&d->responded, &d->mu);
    }
    pthread_mutex_unlock(&d->mu);

    STI_CRASH_POINT("declared.after_create");
    return creation_result(broker, declaration, &d->call, err);
}

int broker_declared_start(struct broker *broker, struct sti_err *err)
{
    const struct broker_topics_conf *conf = broker->topics->conf;
    int rc = STI_OK;

    while (broker_declarations_take(broker, DECLARED_CREATE) != NULL) {
        /* They are created here, in the order of the file. */
    }

    for (size_t i = 0; rc == STI_OK && i < conf->declared.count; i++) {
        const struct broker_declared *declaration = declaration_at(conf, i);
        struct declared_call d;

        rc = call_init(&d, declaration, err);
        if (rc == STI_OK) {
            STI_CRASH_POINT("declared.before_create");
            pthread_mutex_lock(&broker->admin_mu);
            await_deletion(broker, declaration->name);

            const struct catalog_topic *catalog =
                catalog_find(broker->catalog->image, declaration->name);
            if (catalog != NULL) {
                compare(broker, declaration, &d, catalog);
            }
            pthread_mutex_unlock(&broker->admin_mu);
            if (catalog == NULL) {
                rc = create(broker, declaration, &d, err);
            }
        }
        call_fini(&d);
    }

    return rc;
}

/* ---- in the background ---------------------------------------------------------------------- */

/* A creation or an alteration. Only one runs at a time, and its end schedules the next one. */
struct background_call {
    struct declared_call d;
    struct broker *broker;
    const struct broker_declared *declaration;
    struct declared_raises raises;
    struct sti_config_entry entries[DECLARED_RAISES_MAX];
    const struct sti_config_entry *entry_pointers[DECLARED_RAISES_MAX];
};

static bool is_temporary(int status)
{
    return status == STI_E_UNAVAILABLE || status == STI_E_TIMED_OUT ||
           status == STI_E_NOT_CONTROLLER || status == STI_E_THROTTLED;
}

static void background_end(struct background_call *background, enum declared_work work, bool retry)
{
    struct broker *broker = background->broker;

    if (retry) {
        broker_declarations_put(broker, background->declaration->name, work);
    }
    call_fini(&background->d);
    free(background);

    atomic_store(&broker->topics->declared_busy, false);
    broker_periodic_task_schedule(&broker->topics->declared_task,
                                  sti_now_us(broker->host) +
                                      (retry ? RETRY_MS * UINT64_C(1000) : 0));
}

static void creation_done(struct sti_topic_change *call)
{
    struct background_call *background = call->user;
    struct broker *broker = background->broker;
    struct sti_err err;
    bool retry = is_temporary(call->status);

    if (!retry && call->status != STI_E_ALREADY_EXISTS && /* another node created it first */
        creation_result(broker, background->declaration, call, &err) != STI_OK) {
        sti_log(broker->host, STI_LOG_ERROR, "topic_declared_failed", err.msg,
                STI_F_STR("topic", background->declaration->name));
    }
    background_end(background, DECLARED_CREATE, retry);
}

static void creation_begin(struct background_call *background)
{
    struct broker *broker = background->broker;
    const char *name = background->declaration->name;

    pthread_mutex_lock(&broker->admin_mu);
    const struct catalog_topic *catalog = catalog_find(broker->catalog->image, name);
    bool wait = catalog == NULL && broker_is_being_deleted(broker, name);

    if (catalog != NULL) {
        compare(broker, background->declaration, &background->d, catalog);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    if (catalog != NULL || wait) {
        background_end(background, DECLARED_CREATE, wait);
        return;
    }

    background->d.call.done = creation_done;
    broker_topic_create(broker, &background->d.call);
}

static void raise_done(struct sti_topic_change *call)
{
    struct background_call *background = call->user;
    const struct broker_declared *declaration = background->declaration;
    const struct sti_host *host = background->broker->host;
    bool retry = is_temporary(call->status);

    for (uint32_t i = 0; call->status == STI_OK && i < call->config_count; i++) {
        sti_log(host, STI_LOG_INFO, "topic_declared_kept",
                "changed a topic, so that it keeps what its declaration keeps",
                STI_F_STR("topic", declaration->name), STI_F_STR("setting", call->config[i]->key),
                STI_F_STR("value", call->config[i]->value), STI_F_STR("where", declaration->where));
    }

    if (call->status != STI_OK && call->status != STI_E_UNKNOWN_TOPIC && !retry) {
        sti_log(host, STI_LOG_ERROR, "topic_declared_failed", call->err.msg,
                STI_F_STR("topic", declaration->name), STI_F_STR("where", declaration->where));
    }
    background_end(background, DECLARED_RAISE, retry);
}

static void raise_begin(struct background_call *background)
{
    struct broker *broker = background->broker;
    struct declared_raises *raises = &background->raises;
    struct sti_topic_change *call = &background->d.call;

    /* The change that has asked for this is published under admin_mu. */
    pthread_mutex_lock(&broker->admin_mu);
    const struct catalog_topic *topic = catalog_find(broker->catalog->image, call->name);
    if (topic != NULL) {
        broker_declarations_raises(broker, topic, raises);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    if (raises->count == 0) {
        background_end(background, DECLARED_RAISE, false);
        return;
    }

    for (uint32_t i = 0; i < raises->count; i++) {
        background->entries[i] = (struct sti_config_entry){.key = raises->settings[i].key,
                                                           .value = raises->settings[i].value};
        background->entry_pointers[i] = &background->entries[i];
    }

    call->request = &broker_internal_request;
    call->partitions = call->replication = -1;
    call->config = background->entry_pointers;
    call->config_count = raises->count;
    call->done = raise_done;

    if (broker_alter_topic(broker, call, NULL) != STI_OK) { /* the node is stopping */
        background_end(background, DECLARED_RAISE, true);
    }
}

uint64_t broker_declared_run(void *ctx)
{
    struct broker *broker = ctx;
    if (broker_node_check_serving(broker, NULL) != STI_OK ||
        atomic_load(&broker->topics->declared_busy)) {
        return BROKER_NEVER;
    }

    const struct broker_declared *declaration = broker_declarations_take(broker, DECLARED_RAISE);
    bool raises = declaration != NULL;
    if (!raises) {
        declaration = broker_declarations_take(broker, DECLARED_CREATE);
    }
    if (declaration == NULL) {
        return BROKER_NEVER;
    }

    struct background_call *background = xcalloc(1, sizeof *background);
    background->broker = broker;
    background->declaration = declaration;
    atomic_store(&broker->topics->declared_busy, true);

    struct sti_err err;
    int rc = call_init(&background->d, declaration, &err);
    background->d.call.user = background;

    if (rc != STI_OK) {
        sti_log(broker->host, STI_LOG_ERROR, "topic_declared_failed", err.msg,
                STI_F_STR("topic", declaration->name));
        background_end(background, DECLARED_CREATE, false);
    } else if (raises) {
        raise_begin(background);
    } else {
        creation_begin(background);
    }
    return BROKER_NEVER;
}

void broker_declared_reload(struct broker *broker, struct sti_option_rows rows)
{
    if (broker_declarations_set(broker, rows)) {
        broker_topics_reconfigure(broker);
        broker_declared_start_background(broker);
    }
}

void broker_declared_start_background(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->topics->declared_task, sti_now_us(broker->host));
}
