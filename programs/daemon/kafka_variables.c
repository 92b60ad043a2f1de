/* kafka_variables.c -- turns the variables of Kafka's container images into options.
 *
 * The images of Apache and Confluent read Kafka's setting a.b from KAFKA_A_B, and Bitnami's from
 * KAFKA_CFG_A_B. Each such variable has one of three outcomes:
 *
 *   - It becomes an option. Its value is checked like that of --set.
 *   - It stops the start, if the node would otherwise be less than it appears to be: open instead
 *     of protected, or alone instead of a part of a cluster. So does each other one that
 *     decides where data is stored, or for how long.
 *   - The log says that it is ignored. Its value is not logged, because it may be a password.
 */
#include "kafka_variables.h"

#include <ctype.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

#include <apr_strings.h>
#include <apr_tables.h>

#include "kernel/config/config.h"
#include "streamit/minmax.h"

enum { LISTENERS_MAX = 16, LISTENER_NAME_MAX = 40 };

#define INSTANCE "transport_kafka"

/* Variables that become one option. Of several for the same option, the last one wins, as in Kafka.
 * `unit` is appended to a number: the name of the variable says it, so even a small one is meant. */
static const struct setting {
    const char *key, *option, *unit;
} settings[] = {
    {"ADVERTISED_HOST_NAME", "plugins." INSTANCE ".advertised_host", ""},
    {"ADVERTISED_PORT", "plugins." INSTANCE ".advertised_port", ""},
    {"AUTO_CREATE_TOPICS_ENABLE", "broker.auto_create_topics", ""},
    {"DELETE_TOPIC_ENABLE", "broker.delete_topics", ""},
    {"NUM_PARTITIONS", "broker.default_partitions", ""},
    {"MESSAGE_MAX_BYTES", "broker.max_message_bytes", ""},
    {"LOG_CLEANER_DELETE_RETENTION_MS", "broker.delete_retention_ms", "ms"},
    {"LOG_CLEANER_MAX_COMPACTION_LAG_MS", "broker.max_compaction_lag_ms", ""},
    {"LOG_CLEANER_MIN_COMPACTION_LAG_MS", "broker.min_compaction_lag_ms", "ms"},
    {"LOG_CLEANUP_POLICY", "broker.cleanup_policy", ""},
    {"LOG_LOCAL_RETENTION_BYTES", "broker.local_retention_bytes", ""},
    {"LOG_LOCAL_RETENTION_MS", "broker.local_retention_ms", ""},
    {"LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS", "broker.message_timestamp_after_max_ms", ""},
    {"LOG_MESSAGE_TIMESTAMP_BEFORE_MAX_MS", "broker.message_timestamp_before_max_ms", ""},
    {"LOG_MESSAGE_TIMESTAMP_TYPE", "broker.message_timestamp_type", ""},
    {"LOG_RETENTION_BYTES", "broker.retention_bytes", "B"},
    {"LOG_RETENTION_HOURS", "broker.retention_ms", "h"},
    {"LOG_RETENTION_MINUTES", "broker.retention_ms", "m"},
    {"LOG_RETENTION_MS", "broker.retention_ms", "ms"},
    {"LOG_RETENTION_CHECK_INTERVAL_MS", "broker.retention_check_interval_ms", ""},
    {"LOG_ROLL_HOURS", "broker.segment_ms", "h"},
    {"LOG_ROLL_MS", "broker.segment_ms", ""},
    {"LOG_SEGMENT_BYTES", "broker.segment_bytes", ""},
    {"GROUP_INITIAL_REBALANCE_DELAY_MS", "broker.group_initial_rebalance_delay_ms", ""},
    {"GROUP_CONSUMER_SESSION_TIMEOUT_MS", "broker.group_session_timeout_ms", ""},
    {"OFFSETS_RETENTION_MINUTES", "broker.offsets_retention_ms", "m"},
    {"PRODUCER_ID_EXPIRATION_MS", "broker.producer_id_expiration_ms", "ms"},
    {"TRANSACTION_MAX_TIMEOUT_MS", "broker.transaction_timeout_max_ms", ""},
    {"TRANSACTIONAL_ID_EXPIRATION_MS", "broker.transactional_id_expiration_ms", "ms"},
    {NULL, NULL, NULL}};

#define FLUSH_KEYS "LOG_FLUSH_INTERVAL_@(MESSAGES|MS)"

/* KEY=VALUE of the variables that decide where data is stored, or for how long. The patterns are
 * wide: KAFKA_RETENTION_MS is meant as a retention, although Kafka ignores that name. */
static const char *const about_data[] = {"?(METADATA_)LOG_DIR?(S)=*",
                                         "@(DATA|VOLUME)_DIR?(S)=*",
                                         "*RETENTION_@(BYTES|DAYS|HOURS|MINUTES|MS)=*",
                                         "*@(CLEANUP_POLICY|COMPACTION_LAG_MS|ID_EXPIRATION_MS)=*",
                                         "LOG_@(ROLL_HOURS|ROLL_MS|MESSAGE_TIMESTAMP_TYPE)=*",
                                         (FLUSH_KEYS "=*"),
                                         "LOG_CLEANER_ENABLE=false",
                                         "@(REMOTE_LOG_STORAGE_SYSTEM|CONFLUENT_TIER)_ENABLE=true",
                                         "CREATE_TOPICS=*",
                                         NULL};
/* Exceptions: data that StreamIt does not have, and Kafka's default of no limit. */
static const char *const not_about_data[] = {"@(METADATA_MAX|CONFLUENT_*)_RETENTION_*",
                                             "LOG_FLUSH_INTERVAL_*=9223372036854775807", NULL};

/* What to use instead of a variable that is ignored. NULL: nothing is needed. */
static const struct hint {
    const char *pattern, *instead;
} hints[] = {
    {"@(LISTENERS|PORT)", "plugins." INSTANCE ".host and port"},
    {"ADVERTISED_LISTENERS", "plugins." INSTANCE ".advertised_host and advertised_port"},
    {"SOCKET_REQUEST_MAX_BYTES", "plugins." INSTANCE ".max_message_bytes"},
    {"@(NODE|BROKER)_ID", "node.node_id"},
    {"@(*LOG|DATA|VOLUME)_DIR?(S)", "a volume at node.data_dir"},
    {FLUSH_KEYS, "broker.flush_policy"},
    {"@(REMOTE_LOG_STORAGE_SYSTEM|CONFLUENT_TIER)_ENABLE", "broker.objects"},
    {"CREATE_TOPICS", "the list `topics` in a configuration file"},
    {"@(ZOOKEEPER_CONNECT|CONTROLLER_QUORUM_*)", "node.cluster, if there are several nodes"},
    {"DEFAULT_REPLICATION_FACTOR", "broker.default_replication"},
    {"*LOG4J_*", "node.log_level"},
    {"@(PROCESS_ROLES|*_LISTENER_NAME?(S)|*_PROTOCOL_MAP|*CLUSTER_ID|ENABLE_KRAFT)", NULL},
    {"@(*_REPLICATION_FACTOR|*_MIN_ISR|JMX_*|*_OPTS)", NULL},
    {"*", "the option that \"Broker settings\" in docs/guides/kafka.md names, if there is one"}};

struct variable {
    const char *name, *value;
    const char *key;    /* the name without its prefix */
    const char *option; /* what it has set; NULL: nothing */
};

struct listener {
    const char *name, *host, *port; /* `host` may be empty */
};

/* The listeners for clients that a variable names. */
struct listeners {
    struct variable *from; /* NULL: it is not set */
    struct listener items[LISTENERS_MAX];
    size_t count;
};

struct environment {
    apr_pool_t *pool;
    struct variable *variables; /* ends with a name NULL */
    struct listeners bound, advertised;
};

/* ---- reading ------------------------------------------------------------------------------- */

static bool matches(const char *text, const char *pattern)
{
    return fnmatch(pattern, text, FNM_EXTMATCH) == 0;
}

/* Collect the variables that have a value, without blanks. Those that Kubernetes sets for a service
 * with a name such as "kafka-ssl" are no settings. */
static struct variable *variables_read(apr_pool_t *pool)
{
    apr_array_header_t *all = apr_array_make(pool, 16, sizeof(struct variable));

    for (char **at = environ; *at != NULL; at++) {
        if (!matches(*at, "KAFKA_*=*")) {
            continue;
        }

        char *name = apr_pstrdup(pool, *at), *value = name + strcspn(name, "=");
        *value++ = '\0';
        (void)apr_collapse_spaces(value, value);

        bool is_service = matches(name, "*_@(SERVICE_HOST|SERVICE_PORT*|PORT_*_TCP*)") ||
                          matches(*at, "*_PORT=tcp://*");
        if (*value != '\0' && !is_service) {
            const char *prefix = matches(name, "KAFKA_CFG_*") ? "KAFKA_CFG_" : "KAFKA_";
            APR_ARRAY_PUSH(all, struct variable) =
                (struct variable){.name = name, .value = value, .key = name + strlen(prefix)};
        }
    }

    APR_ARRAY_PUSH(all, struct variable) = (struct variable){0};
    return (struct variable *)(void *)all->elts;
}

/* Find a variable by its key. Bitnami's prefix wins, as in its image. NULL: it is not set. */
static struct variable *find(const struct environment *env, const char *key)
{
    struct variable *found = NULL;
    for (struct variable *var = env->variables; var->name != NULL; var++) {
        if (strcmp(var->key, key) == 0 && (found == NULL || matches(var->name, "KAFKA_CFG_*"))) {
            found = var;
        }
    }
    return found;
}

/* The value of a variable between two commas, so that ",ITEM," finds any item of a list. */
static const char *list_of(const struct environment *env, const char *key, const char *otherwise)
{
    const struct variable *var = find(env, key);
    return apr_pstrcat(env->pool, ",", var == NULL ? otherwise : var->value, ",", NULL);
}

/* Split NAME://HOST:PORT in place. @return false, with `text` unchanged, if it is malformed */
static bool listener_parse(char *text, struct listener *out)
{
    size_t len = strspn(text, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-");
    if (len == 0 || len > LISTENER_NAME_MAX || !matches(text + len, "://*:?*")) {
        return false;
    }

    char *host = text + len + strlen("://"), *colon = strrchr(host, ':');
    text[len] = *colon = '\0';
    if (host[0] == '[' && colon[-1] == ']') {
        host++;
        colon[-1] = '\0';
    }

    *out = (struct listener){.name = text, .host = host, .port = colon + 1};
    return true;
}

static const struct listener *listener_find(const struct listeners *list, const char *name)
{
    for (size_t i = 0; i < list->count; i++) {
        if (strcasecmp(list->items[i].name, name) == 0) {
            return &list->items[i];
        }
    }
    return NULL;
}

static int refuse_security(const struct variable *var, struct sti_err *err)
{
    return sti_err_set(err, STI_E_CONFIG,
                       "%.80s asks for TLS, SASL or ACLs, which variables cannot switch on: remove "
                       "it, and set these in a configuration file (docs/guides/deploy.md)",
                       var->name);
}

/* Accept only a listener whose protocol is PLAINTEXT. Without an entry in the map, its name is its
 * protocol. `from` is the variable that names it. */
static int protocol_check(const struct environment *env, const struct variable *from,
                          const char *name, struct sti_err *err)
{
    static const char key[] = "LISTENER_SECURITY_PROTOCOL_MAP", plain[] = "PLAINTEXT,";
    const char *entry = apr_pstrcat(env->pool, ",", name, ":", NULL);

    const char *at = strcasestr(list_of(env, key, ""), entry);
    if (at == NULL && strcasecmp(name, "PLAINTEXT") != 0) {
        return strcasestr(name, "SSL") != NULL || strcasestr(name, "SASL") != NULL
                   ? refuse_security(from, err)
                   : sti_err_set(err, STI_E_CONFIG,
                                 "%s: the listener %s has no protocol: add it to KAFKA_%s",
                                 from->name, name, key);
    }

    for (; at != NULL; at = strcasestr(at + 1, entry)) {
        if (strncasecmp(at + strlen(entry), plain, strlen(plain)) != 0) {
            return refuse_security(find(env, key), err);
        }
    }

    return STI_OK;
}

static int listeners_read(const struct environment *env, const char *key, struct listeners *out,
                          struct sti_err *err)
{
    const char *controllers = list_of(env, "CONTROLLER_LISTENER_NAMES", "CONTROLLER");
    out->from = find(env, key);
    if (out->from == NULL) {
        return STI_OK;
    }

    char *rest, *text = apr_strtok(apr_pstrdup(env->pool, out->from->value), ",", &rest);
    for (; text != NULL; text = apr_strtok(NULL, ",", &rest)) {
        struct listener one;
        if (!listener_parse(text, &one)) {
            return sti_err_set(err, STI_E_CONFIG, "%s: expected NAME://HOST:PORT, found '%.80s'",
                               out->from->name, text);
        }
        if (strcasestr(controllers, apr_pstrcat(env->pool, ",", one.name, ",", NULL)) != NULL) {
            continue;
        }
        if (out->count == LISTENERS_MAX || listener_find(out, one.name) != NULL) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%s: %s: expected at most %d listeners, with different names",
                               out->from->name, one.name, LISTENERS_MAX);
        }

        int status = protocol_check(env, out->from, one.name, err);
        if (status != STI_OK) {
            return status;
        }
        out->items[out->count++] = one;
    }

    return out->count > 0 ? STI_OK
                          : sti_err_set(err, STI_E_CONFIG, "%s: expected a listener for clients",
                                        out->from->name);
}

/* ---- what must not be ignored -------------------------------------------------------------- */

/* Keys and passwords are harmless if the variables name the listeners, which are all plain then:
 * Kafka would not use them either. So is an authorizer that admits everyone. */
static int security_check(const struct environment *env, struct sti_err *err)
{
    bool listed = env->bound.count + env->advertised.count > 0;
    bool open = strcasecmp(list_of(env, "ALLOW_EVERYONE_IF_NO_ACL_FOUND", ""), ",true,") == 0;

    for (const struct variable *var = env->variables; var->name != NULL; var++) {
        bool protects = matches(var->name, "*_@(SSL_*|TLS_*|SASL_*|CLIENT_USERS)") ||
                        strstr(var->value, "java.security.auth.login.config") != NULL ||
                        (matches(var->key, "*SECURITY*") && matches(var->value, "*@(SSL|SASL)*"));
        bool authorizes = matches(var->key, "AUTHORIZER_CLASS_NAME");
        if ((protects && !listed) || (authorizes && !open)) {
            return refuse_security(var, err);
        }
    }
    return STI_OK;
}

/* The brokers of a Kafka cluster would become separate nodes, each with topics of its own. */
static int single_node_check(const struct environment *env, struct sti_err *err)
{
    for (const struct variable *var = env->variables; var->name != NULL; var++) {
        bool several = strchr(var->value, ',') != NULL;
        bool has_quorum =
            matches(var->key, "CONTROLLER_QUORUM_@(VOTERS|BOOTSTRAP_SERVERS)") && several;
        bool replicates =
            matches(var->key,
                    "@(@(DEFAULT|OFFSETS_TOPIC)_REPLICATION_FACTOR|MIN_INSYNC_REPLICAS)") &&
            strtol(var->value, NULL, 10) > 1;

        /* A single node is both broker and controller. */
        bool has_one_role = matches(var->key, "PROCESS_ROLES") && !several;
        if (has_quorum || has_one_role || replicates) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%s describes several nodes, but variables configure only a single "
                               "one: remove it, or use node.cluster as docker-compose.yml of "
                               "StreamIt does",
                               var->name);
        }
    }

    return STI_OK;
}

/* ---- options ------------------------------------------------------------------------------- */

static void settings_apply(const struct environment *env, struct kernel_config *config)
{
    for (const struct setting *setting = settings; setting->key != NULL; setting++) {
        struct variable *var = find(env, setting->key);
        if (var == NULL) {
            continue;
        }

        const char *value = var->value;
        if (strcasecmp(value, "true") == 0 || strcasecmp(value, "false") == 0) {
            value = strcasecmp(value, "true") == 0 ? "true" : "false";
        } else if (strcmp(setting->key, "MESSAGE_MAX_BYTES") == 0 &&
                   strtoll(value, NULL, 10) > 1 << 30) {
            value = "1G"; /* the most that the option takes; users write 2^31 - 1 for no limit */
        } else if (matches(value, "+([0-9.])")) {
            value = apr_pstrcat(env->pool, value, setting->unit, NULL);
        }

        kernel_config_override(config, setting->option, value, var->name);
        var->option = setting->option;
    }
}

static bool matches_any(const char *text, const char *const *patterns)
{
    while (*patterns != NULL && fnmatch(*patterns, text, FNM_EXTMATCH | FNM_CASEFOLD) != 0) {
        patterns++;
    }
    return *patterns != NULL;
}

static bool is_about_data(const struct environment *env, const struct variable *var)
{
    const char *pair = apr_pstrcat(env->pool, var->key, "=", var->value, NULL);
    return matches_any(pair, about_data) && !matches_any(pair, not_about_data);
}

/* A sync before each acknowledgement keeps every limit that these variables can set. */
static void flush_apply(const struct environment *env, struct kernel_config *config)
{
    for (struct variable *var = env->variables; var->name != NULL; var++) {
        if (matches(var->key, FLUSH_KEYS) && is_about_data(env, var)) {
            var->option = "broker.flush_policy";
            kernel_config_override(config, var->option, "commit", var->name);
        }
    }
}

static bool has_file(const struct environment *env, const char *folder, const char *name)
{
    return access(apr_pstrcat(env->pool, folder, "/", name, NULL), F_OK) == 0;
}

/* Move the data folder, unless the node would start empty beside data that its user expects. */
static int folder_apply(const struct environment *env, struct kernel_config *config,
                        struct sti_err *err)
{
    struct variable *single = find(env, "LOG_DIR"), *list = find(env, "LOG_DIRS");
    struct variable *var = list != NULL ? list : single;
    if (var == NULL) {
        return STI_OK;
    }

    const char *folder = getenv(var->name); /* with its blanks */
    /* NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): the name is from the environment */
    if (strchr(folder, ',') != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s names several folders: keep one, and add a storage instance for "
                           "each further disk (docs/guides/swapping-plugins.md)",
                           var->name);
    }

    const char *before = kernel_config_string(config, "node.data_dir");
    kernel_config_override(config, "node.data_dir", folder, var->name);
    const char *after = kernel_config_string(config, "node.data_dir"); /* --set wins */

    if (after != NULL && has_file(env, after, "meta.properties")) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: %.80s has Kafka's files, which StreamIt does not read: mount a new "
                           "volume, and see docs/guides/moving-from-kafka.md",
                           var->name, after);
    }
    if (before != NULL && after != NULL && has_file(env, before, "identity") &&
        !has_file(env, after, "identity")) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s names a new folder, but %.80s has the data of a node: remove the "
                           "variable, or move the data",
                           var->name, before);
    }

    for (struct variable *other = env->variables; other->name != NULL; other++) {
        bool is_same = matches(other->key, "*_DIR?(S)") && strcmp(other->value, var->value) == 0;
        if (other == var || other == single || is_same) {
            other->option = "node.data_dir";
        }
    }
    return STI_OK;
}

/* Declare one topic, NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY]. @return false if it is malformed */
static bool topic_apply(const struct environment *env, struct kernel_config *config, char *text)
{
    if (!matches(text,
                 "+([-._a-zA-Z0-9]):[1-9]*([0-9]):1?(:@(compact|delete)?(,@(compact|delete)))")) {
        return false;
    }

    const char *name = strsep(&text, ":");
    long partitions = strtol(strsep(&text, ":"), NULL, 10);
    (void)strsep(&text, ":");

    const char *policy =
        text == NULL ? NULL : apr_pstrcat(env->pool, "cleanup.policy=", text, NULL);
    kernel_config_topic_add(config, name, (int)MIN(partitions, INT_MAX), policy);
    return true;
}

/* In wurstmeister's image, each character of the separator ends a topic. It may be a newline. */
static int topics_apply(const struct environment *env, struct kernel_config *config,
                        struct sti_err *err)
{
    struct variable *var = find(env, "CREATE_TOPICS"),
                    *custom = find(env, "CREATE_TOPICS_SEPARATOR");
    if (var == NULL) {
        return STI_OK;
    }

    const char *separators = getenv("KAFKA_CREATE_TOPICS_SEPARATOR");
    if (separators == NULL || separators[0] == '\0') {
        separators = ",";
    }

    char *rest, *text = apr_strtok(apr_pstrdup(env->pool, getenv(var->name)), separators, &rest);
    for (; text != NULL; text = apr_strtok(NULL, separators, &rest)) {
        (void)apr_collapse_spaces(text, text);
        if (text[0] != '\0' && !topic_apply(env, config, text)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%s: expected NAME:PARTITIONS:1 or NAME:PARTITIONS:1:compact, as a "
                               "single node has one replica, found '%.80s'",
                               var->name, text);
        }
    }

    var->option = "topics";
    if (custom != NULL) {
        custom->option = var->option;
    }
    return STI_OK;
}

/* Set `host` and `port` of an instance, or with a prefix `advertised_host` and
 * `advertised_port`. */
static void address_apply(struct kernel_config *config, const char *instance, const char *prefix,
                          const struct listener *address, struct variable *from)
{
    apr_pool_t *pool = kernel_config_pool(config);
    const char *path = apr_pstrcat(pool, "plugins.", instance, ".", prefix, NULL);

    kernel_config_override(config, apr_pstrcat(pool, path, "host", NULL), address->host,
                           from->name);
    kernel_config_override(config, apr_pstrcat(pool, path, "port", NULL), address->port,
                           from->name);
    from->option = "plugins." INSTANCE "*";
}

static void listener_apply(const struct environment *env, struct kernel_config *config,
                           const struct listeners *list, size_t index, bool is_main)
{
    struct listener bound = list->items[index];
    const struct listener *advertised = listener_find(&env->advertised, bound.name);

    char *instance = apr_pstrcat(env->pool, INSTANCE, is_main ? NULL : "_", bound.name, NULL);
    for (char *c = instance; *c != '\0'; c++) {
        *c = (char)tolower((unsigned char)*c);
    }

    if (list == &env->advertised || bound.host[0] == '\0') {
        bound.host = "0.0.0.0";
    }

    kernel_config_instance_add(config, instance, INSTANCE ".so");
    address_apply(config, instance, "", &bound, list->from);

    if (advertised != NULL) {
        address_apply(config, instance, "advertised_", advertised, env->advertised.from);
    } else if (!is_main || find(env, "ADVERTISED_HOST_NAME") == NULL) {
        const struct variable *port = is_main ? find(env, "ADVERTISED_PORT") : NULL;
        const struct listener as_bound = {.host = "", .port = port == NULL ? "0" : port->value};
        address_apply(config, instance, "advertised_", &as_bound, list->from);
    }
}

/* True if one of the listeners accepts connections on all addresses: "", 0.0.0.0 or ::. */
static bool has_wildcard(const struct listeners *list)
{
    for (size_t i = 0; i < list->count; i++) {
        if (matches(list->items[i].host, "*([0.:])")) {
            return true;
        }
    }
    return false;
}

/* Replace the Kafka listeners of the file. As in Kafka's image, the advertised ports are also the
 * ones to listen on, unless others are given. The listener on port 9092, or else the first one,
 * takes the instance without a suffix. */
static int listeners_apply(const struct environment *env, struct kernel_config *config,
                           struct sti_err *err)
{
    const struct listeners *list = env->bound.count > 0 ? &env->bound : &env->advertised;
    size_t main_index = 0;
    for (size_t i = 0; i < env->advertised.count; i++) {
        const char *name = env->advertised.items[i].name;
        if (listener_find(list, name) == NULL) {
            return sti_err_set(err, STI_E_CONFIG, "%s: %s has no listener %s",
                               env->advertised.from->name, list->from->name, name);
        }
    }

    for (size_t i = kernel_config_instance_count(config); list->count > 0 && i-- > 0;) {
        if (matches(kernel_config_instance(config, i), INSTANCE "_*")) {
            kernel_config_instance_remove(config, i);
        }
    }

    for (size_t i = 0; i < list->count; i++) {
        main_index = strcmp(list->items[i].port, "9092") == 0 ? i : main_index;
    }
    for (size_t i = 0; i < list->count; i++) {
        listener_apply(env, config, list, i, i == main_index);
    }

    /* The other ports give access to the same records. A host that --set gives to one of them must
     * not open the rest. */
    if (env->bound.count > 0 && !has_wildcard(&env->bound)) {
        kernel_config_default_host(config, list->items[main_index].host);
    }
    return STI_OK;
}

/* ---- the log ------------------------------------------------------------------------------- */

static const char *instead_of(const char *key)
{
    for (const struct setting *setting = settings; setting->key != NULL; setting++) {
        if (strcmp(setting->key, key) == 0) {
            return setting->option;
        }
    }

    const struct hint *hint = hints;
    while (!matches(key, hint->pattern)) {
        hint++;
    }
    return hint->instead;
}

static void report(const struct variable *var, struct kernel_log *log)
{
    const char *instead = instead_of(var->key);

    if (var->option != NULL) {
        kernel_log_event(log, STI_LOG_INFO, "variable_applied",
                         "a variable of Kafka sets an option", STI_F_STR("variable", var->name),
                         STI_F_STR("option", var->option));
    } else if (instead == NULL) {
        kernel_log_event(log, STI_LOG_INFO, "variable_ignored", "a variable of Kafka is not needed",
                         STI_F_STR("variable", var->name));
    } else {
        kernel_log_event(log, STI_LOG_WARN, "variable_ignored", "a variable of Kafka has no effect",
                         STI_F_STR("variable", var->name), STI_F_STR("use", instead));
    }
}

/* Refuse a variable about data that has not become an option. Its twin with Bitnami's prefix may
 * have done so in its place. */
static int data_check(const struct environment *env, struct sti_err *err)
{
    for (const struct variable *var = env->variables; var->name != NULL; var++) {
        if (find(env, var->key)->option == NULL && is_about_data(env, var)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%.60s decides where data is stored or for how long, but has no "
                               "effect here: remove it, and use %s",
                               var->name, instead_of(var->key));
        }
    }
    return STI_OK;
}

/* Turn the variables into options. */
static int variables_apply(const struct environment *env, struct kernel_config *config,
                           struct sti_err *err)
{
    settings_apply(env, config);
    flush_apply(env, config);

    int status = folder_apply(env, config, err);
    if (status == STI_OK) {
        status = topics_apply(env, config, err);
    }
    if (status == STI_OK) {
        status = listeners_apply(env, config, err);
    }
    return status;
}

int kafka_variables(struct kernel_config *config, bool apply, struct kernel_log *log,
                    struct sti_err *err)
{
    struct environment env = {.pool = kernel_config_pool(config)};

    env.variables = variables_read(env.pool);
    int status = apply ? single_node_check(&env, err) : STI_OK;
    if (status == STI_OK) {
        status = listeners_read(&env, "LISTENERS", &env.bound, err);
    }
    if (status == STI_OK) {
        status = listeners_read(&env, "ADVERTISED_LISTENERS", &env.advertised, err);
    }
    if (status == STI_OK) {
        status = security_check(&env, err);
    }

    if (status == STI_OK && apply) {
        status = variables_apply(&env, config, err);
    }
    if (status == STI_OK) {
        status = data_check(&env, err);
    }

    for (size_t i = 0; status == STI_OK && log != NULL && env.variables[i].name != NULL; i++) {
        report(&env.variables[i], log);
    }
    return status;
}
