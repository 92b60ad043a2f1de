/* bundle.c -- collects a bug report.
 *
 * Most sections are the JSON result of another command, or {"error": ...} if it fails. None of
 * these commands reads records, users or rules. Of a configuration file and a log, only strings
 * with known names are kept, because a plugin can give any name to a secret.
 */
#include "bundle.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/utsname.h>
#include <time.h>
#include <unistd.h>

#include "commands.h"
#include "kernel/config/export.h"
#include "lib/base/xalloc.h"
#include "streamit/text.h"

enum {
    CALL_MS = 3000,    /* the default of --timeout-ms: some nodes may be down */
    LIST_TIMEOUTS = 5, /* the time for all topics, or all groups, in timeouts */
    LOG_LINES = 5000,
    LOG_LINE_BYTES = 16384
};

/* ---- removing secrets ---- */

#define REMOVED "(removed)"

static const char *const config_strings[] = {"data_dir",
                                             "cluster",
                                             "rack",
                                             "host",
                                             "advertised_host",
                                             "name",
                                             "file",
                                             "auth",
                                             "assignment",
                                             "storage",
                                             "anonymous",
                                             "tls",
                                             "tls_client_certificate",
                                             "log_level",
                                             "cleanup_policy",
                                             "flush_policy",
                                             NULL};
static const char *const log_strings[] = {"time",     "level",   "event",    "id",      "msg",
                                          "instance", "topic",   "group",    "code",    "component",
                                          "error",    "reason",  "cause",    "status",  "partition",
                                          "peer",     "address", "listener", "file",    "folder",
                                          "storage",  "option",  "trace_id", "version", NULL};

static bool is_listed(const char *const *names, const char *name)
{
    while (*names != NULL && strcmp(*names, name) != 0) {
        names++;
    }
    return *names != NULL;
}

/* True if a value cannot be a secret. @param strings  the names of harmless strings */
static bool is_harmless(const char *name, const json_t *value, const char *const *strings)
{
    if (json_is_number(value)) {
        return strcasestr(name, "pass") == NULL && strcasestr(name, "secret") == NULL &&
               strcasestr(name, "token") == NULL && strcasestr(name, "key") == NULL;
    }
    if (!json_is_string(value) || is_listed(strings, name)) {
        return true;
    }

    /* A size or a duration, such as "64M". */
    const char *text = json_string_value(value);
    size_t digits = strspn(text, "0123456789");
    bool has_unit = strstr(name, "bytes") != NULL || strstr(name, "_ms") != NULL;
    return has_unit && digits > 0 && strlen(text + digits) <= 2;
}

/* Return a copy of a string without the URLs that have a user or a query. */
static json_t *without_url_secrets(const char *text)
{
    char *copy = xstrdup(text);

    for (char *url = strstr(copy, "://"); url != NULL; url = strstr(url, "://")) {
        url += strlen("://");
        size_t len = strcspn(url, " ");
        if (strcspn(url, "@?") < len) {
            url[0] = '*';
            memmove(url + 1, url + len, strlen(url + len) + 1);
        }
    }

    json_t *result = json_string(copy);
    free(copy);
    return result;
}

/* Return a copy of the value of `name` without secrets.
 * @param strings  as for is_harmless; NULL: the value comes from the API, which has no secrets */
static json_t *redact(const char *name, json_t *value, const char *const *strings)
{
    bool free_text = strcmp(name, "validator.config") == 0;
    if (free_text || (strings != NULL && !is_harmless(name, value, strings))) {
        return json_string(REMOVED);
    }

    if (json_is_object(value)) {
        json_t *copy = json_object(), *member;
        const char *key;
        json_object_foreach(value, key, member)
        {
            json_object_set_new(copy, key, redact(key, member, strings));
        }
        return copy;
    }

    if (json_is_array(value)) {
        json_t *copy = json_array();
        for (size_t i = 0; i < json_array_size(value); i++) {
            json_array_append_new(copy, redact(name, json_array_get(value, i), strings));
        }
        return copy;
    }

    return json_is_string(value) ? without_url_secrets(json_string_value(value))
                                 : json_incref(value);
}

/* ---- the cluster ---- */

static bool has_failed(const json_t *section)
{
    return json_object_get(section, "error") != NULL;
}

/* Run `list`, and add the result of `describe` to each item of the array `key`. */
static json_t *describe_all(struct cli *cli, const struct cli_command *list, const char *key,
                            const char *name_key, const struct cli_command *describe)
{
    json_t *section = cli_result_of(cli, list, "quiet", NULL);
    json_t *items = json_object_get(section, key);
    uint64_t due_us = cli_now_us() + cli->timeout_ms * UINT64_C(1000) * LIST_TIMEOUTS;

    for (size_t i = 0; i < json_array_size(items); i++) {
        if (cli_now_us() >= due_us) {
            json_object_set_new(section, "error",
                                json_sprintf("timed out after %zu %s: raise --timeout-ms", i, key));
            break;
        }

        json_t *item = json_array_get(items, i);
        const char *name = json_string_value(json_object_get(item, name_key));
        json_object_set_new(item, "description", cli_result_of(cli, describe, "name", name));
    }
    return section;
}

/* Ask each node by itself, because they disagree in a network partition. */
static json_t *describe_nodes(const struct cli *cli, const json_t *nodes)
{
    json_t *section = json_array();

    for (size_t i = 0; i < json_array_size(nodes); i++) {
        const json_t *node = json_array_get(nodes, i);
        struct cli direct = *cli;
        direct.client = NULL;
        direct.server = json_string_value(json_object_get(node, "address"));

        json_t *view = cli_result_of(&direct, &cli_cluster, NULL, NULL);
        json_t *plugins =
            has_failed(view) ? NULL : cli_result_of(&direct, &cli_plugin_list, NULL, NULL);
        json_array_append_new(section,
                              json_pack("{s:O,s:o,s:o*}", "id", json_object_get(node, "id"),
                                        "cluster", view, "plugins", plugins));
        sti_client_free(direct.client);
    }
    return section;
}

static void add_cluster(struct cli *cli, json_t *bundle)
{
    json_t *cluster = cli_result_of(cli, &cli_cluster, NULL, NULL);
    json_object_set_new(bundle, "cluster", cluster);
    if (has_failed(cluster)) {
        return;
    }

    json_object_set_new(bundle, "doctor", cli_result_of(cli, &cli_doctor, NULL, NULL));
    json_object_set_new(bundle, "nodes", describe_nodes(cli, json_object_get(cluster, "nodes")));
    json_object_set_new(bundle, "topics",
                        describe_all(cli, &cli_list_topics, "topics", "name", &cli_describe_topic));
    json_object_set_new(
        bundle, "groups",
        describe_all(cli, &cli_list_groups, "groups", "group", &cli_describe_group));
    json_object_set_new(bundle, "transactions",
                        cli_result_of(cli, &cli_list_transactions, NULL, NULL));
    json_object_set_new(bundle, "clients", cli_result_of(cli, &cli_clients, NULL, NULL));
    json_object_set_new(bundle, "quotas", cli_result_of(cli, &cli_quota_list, NULL, NULL));
}

/* ---- this machine ---- */

static json_t *describe_machine(void)
{
    struct utsname system = {.sysname = ""};
    json_int_t memory_bytes = (json_int_t)sysconf(_SC_PHYS_PAGES) * sysconf(_SC_PAGESIZE);

    (void)uname(&system);
    return json_pack("{s:s,s:s,s:i,s:I}", "kernel", system.release, "architecture", system.machine,
                     "cpus", (int)sysconf(_SC_NPROCESSORS_ONLN), "memory_bytes", memory_bytes);
}

static void add_config(struct cli *cli, json_t *bundle, const char *path)
{
    struct sti_err err;
    json_t *settings;

    if (kernel_config_export(path, &settings, &err) != STI_OK) {
        json_object_set_new(bundle, "config", json_pack("{s:o}", "error", cli_json_name(err.msg)));
        return;
    }

    json_object_set_new(bundle, "config",
                        json_pack("{s:o}", "settings", redact("", settings, config_strings)));
    json_object_set_new(bundle, "machine_check", cli_result_of(cli, &cli_doctor, "config", path));
    json_decref(settings);
}

/* Return the last events of a log. Other lines can contain anything, so they are only counted. */
static json_t *read_log(const char *path)
{
    FILE *file = strcmp(path, "-") == 0 ? stdin : fopen(path, "re");
    if (file == NULL) {
        return json_pack("{s:s}", "error", strerror(errno));
    }

    json_t *events = json_array();
    json_int_t omitted = 0;
    char line[LOG_LINE_BYTES];
    const char *refusal = NULL;
    while (fgets(line, sizeof line, file) != NULL) {
        const char *text = line;
        size_t len = strlen(line);
        const char *why = sti_text_start(&text, &len);
        refusal = refusal != NULL ? refusal : why;

        json_t *event = json_loadb(text, len, 0, NULL);
        if (json_object_get(event, "event") != NULL && json_object_get(event, "level") != NULL) {
            json_array_append_new(events, redact("", event, log_strings));
        } else {
            omitted++;
        }
        json_decref(event);

        if (json_array_size(events) > LOG_LINES) {
            json_array_remove(events, 0);
            omitted++;
        }
    }

    const char *error = NULL;
    if (ferror(file) != 0) {
        error = strerror(errno);
    } else if (json_array_size(events) == 0) {
        error = refusal != NULL ? refusal : "found no JSON lines of a node";
    }

    if (file != stdin) {
        (void)fclose(file);
    }
    return json_pack("{s:s*,s:I,s:o}", "error", error, "lines_omitted", omitted, "events", events);
}

/* ---- the file ---- */

static json_t *collect(const struct cli *cli, const char *now, const char *config, const char *log)
{
    struct cli collector = *cli;
    collector.json = true;
    if (!cli->timeout_given) {
        collector.timeout_ms = CALL_MS;
    }

    json_t *bundle = xcheck(json_pack("{s:s,s:s,s:o}", "version", STREAMIT_VERSION, "time", now,
                                      "machine", describe_machine()));
    add_cluster(&collector, bundle);
    if (config != NULL) {
        add_config(&collector, bundle, config);
    }
    if (log != NULL) {
        json_object_set_new(bundle, "log", read_log(log));
    }
    sti_client_free(collector.client);

    json_t *redacted = redact("", bundle, NULL);
    json_decref(bundle);
    return redacted;
}

static int save(const char *path, const json_t *bundle, struct sti_err *err)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) {
        return sti_err_set(err, errno == EEXIST ? STI_E_ALREADY_EXISTS : STI_E_IO, "%s: %s", path,
                           strerror(errno));
    }

    if (!cli_write_json(fd, bundle)) {
        int rc = sti_err_set(err, STI_E_IO, "%s: %s", path, strerror(errno));
        (void)unlink(path);
        return rc;
    }
    return STI_OK;
}

int cli_bundle(struct cli *cli, const char *path, const char *config, const char *log)
{
    char now[32], default_path[64];
    struct sti_err err;
    struct tm utc;

    time_t seconds = time(NULL);
    (void)strftime(now, sizeof now, "%Y%m%dT%H%M%SZ", gmtime_r(&seconds, &utc));
    if (path == NULL) {
        (void)snprintf(default_path, sizeof default_path, "streamit-bundle-%s.json", now);
        path = default_path;
    }

    json_t *bundle = collect(cli, now, config, log), *section;
    const char *name;
    json_object_foreach(bundle, name, section)
    {
        if (has_failed(section)) {
            cli_line(stderr, "warning: the section \"%s\" is incomplete: %s", name,
                     json_string_value(json_object_get(section, "error")));
        }
    }

    /* A container may have no folder to write to. */
    if (strcmp(path, "-") == 0) {
        cli_print_json(bundle);
        return CLI_OK;
    }

    int rc = save(path, bundle, &err);
    json_decref(bundle);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:o}", "file", cli_json_name(path)));
    } else {
        cli_line(stdout, "wrote %s", path);
        cli_line(stderr,
                 "It names hosts, topics, groups and clients. Read it before you share it.");
    }
    return CLI_OK;
}
