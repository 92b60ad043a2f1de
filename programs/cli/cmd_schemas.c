/* cmd_schemas.c -- `schema list`, `describe`, `create`, `check`, `alter` and `delete`.
 *
 * They use only Confluent's REST API, so they work with the cluster's own registry and with others.
 */
#include <ctype.h>
#include <errno.h>
#include <fnmatch.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <strings.h>

#include "ask.h"
#include "decoder.h"
#include "lib/base/xalloc.h"
#include "streamit/text.h"

enum {
    OPT_QUIET = CLI_OPT_OWN,
    OPT_VERSION,
    OPT_FILE,
    OPT_TYPE,
    OPT_REFERENCE,
    OPT_PERMANENT,
    OPT_YES,
    OPT_DEFAULTS,
    OPT_FORCE,
    OPT_LEVEL,
    OPT_POLICY,
    OPT_MODE
};
enum { FILE_BYTES_MAX = 4 << 20, PATH_SIZE = 96, WORD_SIZE = 24 };
enum { FEW_SUBJECTS = 10, PAGE_VERSIONS = 500 };
/* Error codes of the API. */
enum { SUBJECT_NOT_FOUND = 40401, SUBJECT_SOFT_DELETED = 40404, VERSION_SOFT_DELETED = 40406 };

#define LEVELS                                                                                     \
    "none, backward, backward_transitive, forward, forward_transitive, full, full_transitive"

static const struct schema_type {
    const char *name, *suffix;
} types[] = {{"AVRO", ".avsc"}, {"JSON", ".json"}, {"PROTOBUF", ".proto"}};

/* One run of a command. */
struct job {
    struct cli *cli;
    struct cli_decoder decoder;
    const struct registry_module *module;
    struct registry *registry;

    const char *subject; /* for `list`: the pattern; NULL with --defaults */
    char version[16];    /* a number, "latest", or "" */
    const char *file, *type;
    json_t *references;
    json_t *schema; /* the body of a request, from the three above */
    char level[WORD_SIZE], policy[WORD_SIZE], mode[WORD_SIZE]; /* in upper case, or "" */
    bool is_quiet, is_permanent, is_confirmed, is_forced, wants_defaults;

    /* Of the last request. */
    json_t *response;
    struct sti_err err;
};

/* ---- requests ---- */

/* Send a request about a subject, which takes the place of the "*" in the path. */
static int request(struct job *job, const char *method, const char *path, const char *subject,
                   const json_t *body)
{
    const struct registry_call call = {
        .method = method, .subject = subject, .path = path, .body = body};

    json_decref(job->response);
    return job->module->call(job->registry, &call, &job->response, &job->err);
}

/* Like `request`, for a response that the caller keeps. It is NULL after an error. */
static int fetch(struct job *job, const char *path, const char *subject, json_t **out)
{
    int rc = request(job, NULL, path, subject, NULL);
    *out = rc == STI_OK ? json_incref(job->response) : NULL;
    return rc;
}

static const char *text_of(const json_t *object, const char *name, const char *otherwise)
{
    const char *text = json_string_value(json_object_get(object, name));
    return text != NULL ? text : otherwise;
}

static json_int_t number_of(const json_t *object, const char *name)
{
    return json_integer_value(json_object_get(object, name));
}

/* Report the last request's error. The reasons of a refusal do not fit into a struct sti_err. */
static int failure(const struct job *job, int rc)
{
    const char *message = text_of(job->response, "message", NULL);
    if (message == NULL || cli_capture != NULL) {
        return cli_error(rc, &job->err);
    }

    cli_line(stderr, "error: %s: %s", sti_status_name(rc), message);
    return CLI_FAILED;
}

static int unexpected(struct job *job)
{
    json_decref(job->response);
    job->response = NULL;
    return sti_err_set(&job->err, STI_E_UNAVAILABLE,
                       "the response is not from a schema registry: check --schema-registry");
}

/* Both `check` and `alter` succeed for a subject that does not exist, also for a misspelled one. */
static void new_subject_note(struct job *job)
{
    if (job->subject != NULL && !job->cli->json &&
        request(job, NULL, "subjects/*/versions", job->subject, NULL) == STI_E_NOT_FOUND) {
        cli_line(stderr, "note: the subject %s has no schema yet", job->subject);
    }
}

/* ---- list ---- */

/* Add the type, the number of versions and the latest id. */
static int row_fill(struct job *job, json_t *row)
{
    const char *name = text_of(row, "name", "");

    int rc = request(job, NULL, "subjects/*/versions", name, NULL);
    if (rc != STI_OK) {
        return rc;
    }

    json_int_t count = (json_int_t)json_array_size(job->response);
    rc = request(job, NULL, "subjects/*/versions/latest", name, NULL);
    if (rc == STI_OK) {
        json_object_set_new(row, "type", json_string(text_of(job->response, "schemaType", "AVRO")));
        json_object_set_new(row, "versions", json_integer(count));
        json_object_set_new(row, "id", json_integer(number_of(job->response, "id")));
    }
    return rc;
}

/* Count a version in the row of its subject. A row whose versions do not ascend becomes null. */
static void version_count(json_t *counted, const json_t *version)
{
    const char *subject = text_of(version, "subject", "");
    const json_t *row = json_object_get(counted, subject);

    if (json_is_null(row) || number_of(version, "version") <= number_of(row, "latest")) {
        json_object_set_new(counted, subject, json_null());
        return;
    }

    json_object_set_new(counted, subject,
                        json_pack("{s:s,s:I,s:I,s:I}", "type",
                                  text_of(version, "schemaType", "AVRO"), "versions",
                                  number_of(row, "versions") + 1, "id", number_of(version, "id"),
                                  "latest", number_of(version, "version")));
}

/* Return the figures of subjects by their names, from the pages of all versions. A subject is
 * missing or null if they are uncertain: a deletion between two requests shifts the pages, and not
 * every registry has them. */
static json_t *subjects_count(struct job *job)
{
    json_t *counted = json_object(), *page = NULL;

    for (size_t offset = 0;; offset += json_array_size(page)) {
        char path[PATH_SIZE];
        (void)snprintf(path, sizeof path, "schemas?offset=%zu&limit=%d", offset, PAGE_VERSIONS);
        int rc = request(job, NULL, path, NULL, NULL);
        if (rc != STI_OK) {
            json_object_clear(counted);
            break;
        }

        /* A registry that ignores the offset repeats its page. */
        size_t count = json_array_size(job->response);
        if (count == 0 || json_equal(page, job->response)) {
            break;
        }

        json_decref(page);
        page = json_incref(job->response);
        for (size_t i = 0; i < count; i++) {
            const json_t *version = json_array_get(page, i);
            version_count(counted, version);
            if (i == 0 || i == count - 1) {
                json_object_set_new(counted, text_of(version, "subject", ""), json_null());
            }
        }
    }

    json_decref(page);
    return counted;
}

static int list_run(struct job *job)
{
    static const struct cli_column columns[] = {{"SUBJECT", "name", CLI_COLUMN_CUT},
                                                {"TYPE", "type", 0},
                                                {"VERSIONS", "versions", 0},
                                                {"ID", "id", 0},
                                                {NULL, NULL, 0}};
    json_t *names, *rows = json_array();

    int rc = fetch(job, "subjects", NULL, &names);
    if (rc == STI_OK && !json_is_array(names)) {
        rc = unexpected(job);
    }

    json_t *wanted = json_array();
    for (size_t i = 0; i < json_array_size(names); i++) {
        const char *name = json_string_value(json_array_get(names, i));
        if (name != NULL && (job->subject == NULL || fnmatch(job->subject, name, 0) == 0)) {
            json_array_append(wanted, json_array_get(names, i));
        }
    }

    /* The pages have the text of every schema, so they pay only for a large part of the subjects. */
    bool is_large = json_array_size(wanted) > FEW_SUBJECTS + json_array_size(names) / FEW_SUBJECTS;
    json_t *counted = is_large && !job->is_quiet ? subjects_count(job) : NULL;

    for (size_t i = 0; rc == STI_OK && i < json_array_size(wanted); i++) {
        const char *name = json_string_value(json_array_get(wanted, i));
        json_t *row = json_pack("{s:s}", "name", name);

        if (json_object_update(row, json_object_get(counted, name)) == 0) {
            json_object_del(row, "latest");
        } else if (!job->is_quiet) {
            rc = row_fill(job, row);
        }
        if (rc == STI_OK) {
            json_array_append(rows, row);
        }
        rc = rc == STI_E_NOT_FOUND ? STI_OK : rc; /* it has been deleted meanwhile */
        json_decref(row);
    }

    if (rc == STI_OK && job->cli->json) {
        cli_print_json(json_pack("{s:O}", "subjects", rows));
    } else if (rc == STI_OK && !job->is_quiet) {
        cli_print_table(rows, columns);
    } else {
        for (size_t i = 0; rc == STI_OK && i < json_array_size(rows); i++) {
            cli_line(stdout, "%s", text_of(json_array_get(rows, i), "name", ""));
        }
    }

    json_decref(counted);
    json_decref(wanted);
    json_decref(names);
    json_decref(rows);
    return rc == STI_OK ? CLI_OK : failure(job, rc);
}

/* ---- alter ---- */

/* Send a request about the "config" or the "mode" of the subject, or about the global one. */
static int setting_request(struct job *job, const char *method, const char *kind, const char *query,
                           const json_t *body)
{
    char path[PATH_SIZE];
    (void)snprintf(path, sizeof path, "%s%s%s", kind, job->subject != NULL ? "/*" : "", query);
    return request(job, method, path, job->subject, body);
}

/* Add the settings that apply to `result`. One that the registry does not tell is null.
 * @return the result of the request for the level */
static int settings_add(struct job *job, json_t *result)
{
    (void)setting_request(job, NULL, "mode", "?defaultToGlobal=true", NULL);
    json_t *mode = json_string(text_of(job->response, "mode", NULL));

    int rc = setting_request(job, NULL, "config", "?defaultToGlobal=true", NULL);
    const char *level = text_of(job->response, "compatibilityLevel", NULL);
    const char *policy =
        level == NULL ? NULL : text_of(job->response, "compatibilityPolicy", "STRICT");
    json_object_update_new(result, json_pack("{s:s?,s:s?,s:o?}", "compatibility", level, "policy",
                                             policy, "mode", mode));
    return rc == STI_OK && level == NULL ? unexpected(job) : rc;
}

static int settings_run(struct job *job)
{
    json_t *result =
        json_pack("{s:o?}", "name", job->subject != NULL ? cli_json_name(job->subject) : NULL);

    int rc = settings_add(job, result);
    if (rc == STI_OK && job->cli->json) {
        cli_print_json(json_incref(result));
    } else if (rc == STI_OK) {
        cli_line(stdout, "%s: compatibility %s, policy %s, mode %s",
                 text_of(result, "name", "defaults"), text_of(result, "compatibility", ""),
                 text_of(result, "policy", ""), text_of(result, "mode", "unknown"));
    }

    json_decref(result);
    return rc == STI_OK ? CLI_OK : failure(job, rc);
}

/* A subject without a setting of its own has the default already. */
static int setting_remove(struct job *job, const char *kind)
{
    int rc = setting_request(job, "DELETE", kind, "", NULL);
    return number_of(job->response, "error_code") == SUBJECT_NOT_FOUND ? STI_OK : rc;
}

static int mode_change(struct job *job)
{
    if (strcmp(job->mode, "DEFAULT") == 0) {
        return setting_remove(job, "mode");
    }

    json_t *body = json_pack("{s:s}", "mode", job->mode);
    int rc = setting_request(job, "PUT", "mode", job->is_forced ? "?force=true" : "", body);
    json_decref(body);
    return rc;
}

static int config_change(struct job *job)
{
    bool resets = strcmp(job->level, "DEFAULT") == 0;
    json_t *body = json_pack("{s:s*,s:s*}", "compatibility",
                             job->level[0] != '\0' && !resets ? job->level : NULL,
                             "compatibilityPolicy", job->policy[0] != '\0' ? job->policy : NULL);

    int rc = resets ? setting_remove(job, "config") : STI_OK;
    if (rc == STI_OK && json_object_size(body) > 0) {
        rc = setting_request(job, "PUT", "config", "", body);
    }
    json_decref(body);
    return rc;
}

/* A read-only subject takes no level, so that mode begins last and ends first. */
static int alter_run(struct job *job)
{
    bool closes = strcmp(job->mode, "READONLY") == 0;

    int rc = job->mode[0] != '\0' && !closes ? mode_change(job) : STI_OK;
    if (rc == STI_OK) {
        rc = config_change(job);
    }
    if (rc == STI_OK && closes) {
        rc = mode_change(job);
    }

    if (rc != STI_OK && strstr(text_of(job->response, "message", ""), "force=true") != NULL) {
        cli_line(stderr, "error: %s: there are schemas already: add --force to import anyway",
                 sti_status_name(rc));
        return CLI_FAILED;
    }
    if (rc != STI_OK) {
        return failure(job, rc);
    }

    new_subject_note(job);
    return settings_run(job);
}

/* ---- describe ---- */

/* Print a schema line by line. JSON is indented, unless that could change one of its numbers. */
static void schema_print(const char *text)
{
    json_t *json = json_loads(text, JSON_DECODE_ANY, NULL);
    char *compact = json_dumps(json, JSON_COMPACT | JSON_ENCODE_ANY | JSON_REAL_PRECISION(15));
    char *indented = NULL;
    if (compact != NULL && strcmp(compact, text) == 0) {
        indented = json_dumps(json, JSON_INDENT(2) | JSON_ENCODE_ANY | JSON_REAL_PRECISION(15));
    }

    for (const char *line = indented != NULL ? indented : text; *line != '\0';) {
        size_t len = strcspn(line, "\n");
        cli_line(stdout, "%.*s", (int)len, line);
        line += len + (line[len] == '\n');
    }

    free(indented);
    free(compact);
    json_decref(json);
}

static void description_print(const json_t *result)
{
    const json_t *versions = json_object_get(result, "versions");
    const json_t *references = json_object_get(result, "references");

    cli_line(stdout, "subject %s, version %lld, id %lld, %s, compatibility %s",
             text_of(result, "name", ""), number_of(result, "version"), number_of(result, "id"),
             text_of(result, "type", ""), text_of(result, "compatibility", "unknown"));

    if (text_of(result, "guid", NULL) != NULL) {
        cli_line(stdout, "guid: %s", text_of(result, "guid", ""));
    }
    cli_line(stdout, "policy %s, mode %s", text_of(result, "policy", "unknown"),
             text_of(result, "mode", "unknown"));

    char *metadata = json_dumps(json_object_get(result, "metadata"), JSON_COMPACT);
    if (metadata != NULL) {
        cli_line(stdout, "metadata: %s", metadata);
    }
    free(metadata);

    fputs("versions:", stdout);
    for (size_t i = 0; i < json_array_size(versions); i++) {
        printf(" %lld", json_integer_value(json_array_get(versions, i)));
    }
    putchar('\n');

    for (size_t i = 0; i < json_array_size(references); i++) {
        const json_t *one = json_array_get(references, i);
        cli_line(stdout, "reference: %s=%s:%lld", text_of(one, "name", ""),
                 text_of(one, "subject", ""), number_of(one, "version"));
    }

    putchar('\n');
    schema_print(text_of(result, "schema", ""));
}

static int describe_run(struct job *job)
{
    json_t *found, *versions = NULL;
    char path[PATH_SIZE];

    (void)snprintf(path, sizeof path, "subjects/*/versions/%s",
                   job->version[0] != '\0' ? job->version : "latest");
    int rc = fetch(job, path, job->subject, &found);
    if (rc == STI_OK) {
        rc = text_of(found, "schema", NULL) == NULL
                 ? unexpected(job)
                 : fetch(job, "subjects/*/versions", job->subject, &versions);
    }
    if (rc != STI_OK) {
        json_decref(found);
        return failure(job, rc);
    }

    json_t *references = json_object_get(found, "references");
    json_t *result = json_pack(
        "{s:o,s:s,s:I,s:I,s:s?,s:o?,s:o,s:O?,s:s}", "name", cli_json_name(job->subject), "type",
        text_of(found, "schemaType", "AVRO"), "version", number_of(found, "version"), "id",
        number_of(found, "id"), "guid", text_of(found, "guid", NULL), "versions", versions,
        "references", json_is_array(references) ? json_incref(references) : json_array(),
        "metadata", json_object_get(found, "metadata"), "schema", text_of(found, "schema", ""));

    /* Another registry may refuse to tell the settings. The rest is still worth printing. */
    if (!job->is_quiet || job->cli->json) {
        (void)settings_add(job, result);
    }

    if (job->cli->json) {
        cli_print_json(json_incref(result));
    } else if (job->is_quiet) {
        schema_print(text_of(result, "schema", ""));
    } else {
        description_print(result);
    }

    json_decref(result);
    json_decref(found);
    return CLI_OK;
}

/* ---- create and check ---- */

/* Read the file into job->schema. Returns the exit status. */
static int schema_load(struct job *job)
{
    bool is_stdin = strcmp(job->file, "-") == 0;
    FILE *file = is_stdin ? stdin : fopen(job->file, "re");
    char *text = xmalloc(FILE_BYTES_MAX + 1);
    size_t len = file == NULL ? 0 : fread(text, 1, FILE_BYTES_MAX + 1, file);
    bool is_too_long = len > FILE_BYTES_MAX;
    const char *start = text, *refusal = sti_text_start(&start, &len);
    json_t *string = json_stringn(start, len);
    int rc = STI_OK;

    if (file == NULL || ferror(file)) {
        rc = sti_err_set(&job->err, errno == ENOENT ? STI_E_NOT_FOUND : STI_E_IO, "%.160s: %s",
                         job->file, strerror(errno));
    } else if (refusal != NULL) {
        rc = sti_err_set(&job->err, STI_E_INVALID_ARGUMENT, "%.160s: %s", job->file, refusal);
    } else if (len == 0 || is_too_long || string == NULL) {
        rc = sti_err_set(&job->err, STI_E_INVALID_ARGUMENT,
                         "%.160s %s: expected a schema in UTF-8, of at most 4 MiB", job->file,
                         is_too_long ? "is too large"
                         : len == 0  ? "is empty"
                                     : "has another encoding");
    } else {
        job->schema = json_pack("{s:O,s:s,s:O}", "schema", string, "schemaType", job->type,
                                "references", job->references);
    }

    /* Many Avro schemas are in files that end in .json, and no JSON Schema has this type. */
    json_t *document =
        rc == STI_OK && strcmp(job->type, "JSON") == 0 ? json_loadb(start, len, 0, NULL) : NULL;
    if (strcmp(text_of(document, "type", ""), "record") == 0) {
        rc = sti_err_set(&job->err, STI_E_INVALID_ARGUMENT,
                         "%.160s is an Avro schema: add --type avro", job->file);
    }
    json_decref(document);

    if (file != NULL && !is_stdin) {
        (void)fclose(file);
    }
    json_decref(string);
    free(text);
    return rc == STI_OK ? CLI_OK : cli_error(rc, &job->err);
}

/* Give each reference without a version the latest one. */
static int references_resolve(struct job *job)
{
    for (size_t i = 0; i < json_array_size(job->references); i++) {
        json_t *reference = json_array_get(job->references, i);
        if (number_of(reference, "version") > 0) {
            continue;
        }

        int rc = request(job, NULL, "subjects/*/versions/latest", text_of(reference, "subject", ""),
                         NULL);
        if (rc != STI_OK) {
            return rc;
        }
        json_object_set_new(reference, "version",
                            json_integer(number_of(job->response, "version")));
    }
    return STI_OK;
}

static int create_run(struct job *job)
{
    int rc = references_resolve(job);
    if (rc == STI_OK) {
        rc = request(job, NULL, "subjects/*/versions", job->subject, job->schema);
    }

    /* Other registries respond with only the id. */
    if (rc == STI_OK && number_of(job->response, "version") == 0) {
        rc = request(job, NULL, "subjects/*", job->subject, job->schema);
    }
    if (rc == STI_OK && !json_is_integer(json_object_get(job->response, "id"))) {
        rc = unexpected(job);
    }
    if (rc != STI_OK) {
        return failure(job, rc);
    }

    json_int_t id = number_of(job->response, "id"), version = number_of(job->response, "version");
    if (job->cli->json) {
        cli_print_json(json_pack("{s:I,s:I}", "id", id, "version", version));
    } else {
        cli_line(stdout, "%s: version %lld, id %lld", job->subject, version, id);
    }
    return CLI_OK;
}

static int check_run(struct job *job)
{
    int rc = references_resolve(job);
    if (rc == STI_OK) {
        rc = request(job, NULL, "compatibility/subjects/*/versions?verbose=true", job->subject,
                     job->schema);
    }

    const json_t *verdict = json_object_get(job->response, "is_compatible");
    if (rc == STI_OK && !json_is_boolean(verdict)) {
        rc = unexpected(job);
    }
    if (rc != STI_OK) {
        return failure(job, rc);
    }

    json_t *reasons = json_object_get(job->response, "messages");
    if (job->cli->json) {
        cli_print_json(json_pack("{s:b,s:o}", "compatible", json_is_true(verdict), "reasons",
                                 json_is_array(reasons) ? json_incref(reasons) : json_array()));
    } else if (json_is_true(verdict)) {
        cli_line(stdout, "%s is compatible with %s", job->file, job->subject);
    }
    if (json_is_true(verdict)) {
        new_subject_note(job);
        return CLI_OK;
    }

    rc = sti_err_set(&job->err, STI_E_PRECONDITION, "%.100s is incompatible with %.100s", job->file,
                     job->subject);
    (void)cli_error(rc, &job->err);
    for (size_t i = 0; i < json_array_size(reasons); i++) {
        const char *reason = json_string_value(json_array_get(reasons, i));
        cli_line(stderr, "  %s", reason != NULL ? reason : "");
    }
    return CLI_FAILED;
}

/* ---- delete ---- */

static int deletion_send(struct job *job, const char *query)
{
    char path[PATH_SIZE];
    (void)snprintf(path, sizeof path, "subjects/*%s%s%s",
                   job->version[0] != '\0' ? "/versions/" : "", job->version, query);
    return request(job, "DELETE", path, job->subject, NULL);
}

/* Fail if the topic of the subject has records. Nothing is known of those of an outside registry. */
static int use_check(const struct job *job, struct sti_err *err)
{
    const char *dash = strrchr(job->subject, '-');
    if (dash == NULL || job->decoder.own == NULL) {
        return STI_OK;
    }

    char *name = xcheck(strndup(job->subject, (size_t)(dash - job->subject)));
    struct sti_admin_description *topic = NULL;
    int rc = sti_admin_describe_topic(job->cli->client, name, &topic, err);

    for (size_t i = 0; rc == STI_OK && i < topic->partition_count; i++) {
        if (topic->partitions[i].log_end < 0 ||
            topic->partitions[i].log_end > topic->partitions[i].log_start) {
            rc = sti_err_set(err, STI_E_PRECONDITION, "records of the topic %.100s may need it",
                             name);
        }
    }

    sti_admin_description_free(topic);
    free(name);
    return rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_INVALID_ARGUMENT ? STI_OK : rc;
}

/* Ask before a permanent deletion. Without a terminal, a schema that is in use needs --yes. */
static int permanent_confirm(struct job *job, struct sti_err *err)
{
    /* The deletion reports a subject that does not exist. */
    if (request(job, NULL, "subjects/*/versions?deleted=true", job->subject, NULL) ==
        STI_E_NOT_FOUND) {
        return STI_OK;
    }

    int rc = use_check(job, err);
    if (!cli_can_ask()) {
        return rc == STI_OK ? rc : sti_err_wrap(err, rc, "nothing was deleted without --yes");
    }

    if (rc != STI_OK) {
        cli_line(stderr, "warning: %s", err->msg);
    }
    return cli_ask("Delete permanently? Records with such a schema can never be decoded again.")
               ? STI_OK
               : sti_err_set(err, STI_E_CANCELLED, "nothing was deleted");
}

static int delete_run(struct job *job)
{
    struct sti_err err;
    if (job->is_permanent && !job->is_confirmed && permanent_confirm(job, &err) != STI_OK) {
        return cli_error(err.code, &err);
    }

    /* The API deletes permanently only what is soft-deleted. */
    int rc = deletion_send(job, "");
    json_int_t code = number_of(job->response, "error_code");
    bool was_deleted = code == SUBJECT_SOFT_DELETED || code == VERSION_SOFT_DELETED;

    if (job->is_permanent && (rc == STI_OK || was_deleted)) {
        /* "latest" would now mean another version. */
        if (json_is_integer(job->response)) {
            (void)snprintf(job->version, sizeof job->version, "%d",
                           (int)json_integer_value(job->response));
        }
        rc = deletion_send(job, "?permanent=true");
    } else if (was_deleted) {
        (void)sti_err_set(&job->err, rc, "it is soft-deleted already: --permanent removes it");
        return cli_skip_or_error(job->cli, job->subject, rc, &job->err);
    }

    if (rc == STI_E_NOT_FOUND && job->cli->if_exists) {
        return cli_skip_or_error(job->cli, job->subject, rc, &job->err);
    }
    if (rc == STI_OK && !json_is_array(job->response) && !json_is_integer(job->response)) {
        rc = unexpected(job);
    }
    if (rc != STI_OK) {
        return failure(job, rc);
    }

    json_t *versions =
        json_is_array(job->response) ? json_incref(job->response) : json_pack("[O]", job->response);
    const char *how = job->is_permanent ? " permanently" : "";
    if (job->cli->json) {
        cli_print_json(json_pack("{s:o,s:O,s:b}", "name", cli_json_name(job->subject), "versions",
                                 versions, "permanent", job->is_permanent));
    } else if (json_is_integer(job->response)) {
        cli_line(stdout, "deleted version %lld of %s%s", json_integer_value(job->response),
                 job->subject, how);
    } else {
        cli_line(stdout, "deleted the subject %s%s", job->subject, how);
    }

    json_decref(versions);
    return CLI_OK;
}

/* ---- options ---- */

static bool version_take(struct job *job, const char *text)
{
    int64_t number;

    if (strcmp(text, "latest") == 0) {
        (void)snprintf(job->version, sizeof job->version, "latest");
        return true;
    }
    if (!cli_number(job->cli, "version", text, 1, INT32_MAX, &number)) {
        return false;
    }

    (void)snprintf(job->version, sizeof job->version, "%d", (int)number);
    return true;
}

/* Parse NAME=SUBJECT[:VERSION]. A subject may contain colons itself. */
static bool reference_take(struct job *job, const char *text)
{
    const char *equals = strchr(text, '='), *subject = equals == NULL ? "" : equals + 1;
    const char *colon = strrchr(subject, ':');
    bool has_version =
        colon != NULL && colon[1] != '\0' && colon[1 + strspn(colon + 1, "0123456789")] == '\0';
    size_t len = has_version ? (size_t)(colon - subject) : strlen(subject);
    int64_t version = 0;

    if (has_version && !cli_number(job->cli, "reference", colon + 1, 1, INT32_MAX, &version)) {
        return false;
    }

    json_t *reference = len == 0 || equals == text
                            ? NULL
                            : json_pack("{s:s%,s:s%,s:I}", "name", text, (size_t)(equals - text),
                                        "subject", subject, len, "version", (json_int_t)version);
    if (json_array_append_new(job->references, reference) != 0) {
        (void)cli_usage(job->cli, "--reference: expected NAME=SUBJECT or NAME=SUBJECT:VERSION");
        return false;
    }
    return true;
}

/* Take one of the words in `choices`, which are separated by ", ". */
static bool word_take(struct job *job, const char *option, const char *choices, const char *text,
                      char word[WORD_SIZE])
{
    size_t len = strlen(text);

    for (const char *at = choices; *at != '\0'; at += strspn(at, ", ")) {
        size_t choice_len = strcspn(at, ",");
        if (choice_len == len && strncasecmp(at, text, len) == 0) {
            for (size_t i = 0; i <= len; i++) {
                word[i] = (char)toupper((unsigned char)text[i]);
            }
            return true;
        }
        at += choice_len;
    }

    (void)cli_usage(job->cli, "--%s: expected one of %s", option, choices);
    return false;
}

static bool option_take(struct job *job, int option, const char *value)
{
    switch (option) {
    case OPT_QUIET:
        return job->is_quiet = true;
    case OPT_PERMANENT:
        return job->is_permanent = true;
    case OPT_YES:
        return job->is_confirmed = true;
    case OPT_DEFAULTS:
        return job->wants_defaults = true;
    case OPT_FORCE:
        return job->is_forced = true;
    case OPT_LEVEL:
        return word_take(job, "compatibility", LEVELS ", default", value, job->level);
    case OPT_POLICY:
        return word_take(job, "policy", "strict, lenient", value, job->policy);
    case OPT_MODE:
        return word_take(job, "mode", "readwrite, readonly, import, default", value, job->mode);
    case OPT_VERSION:
        return version_take(job, value);
    case OPT_REFERENCE:
        return reference_take(job, value);
    case OPT_FILE:
        job->file = value;
        return true;
    case OPT_TYPE:
        job->type = value;
        return true;
    default:
        return cli_decoder_option(&job->decoder, option, value);
    }
}

/* @return the type that --type names, or else the suffix of the file; NULL if there is none */
static const char *type_choose(const struct job *job)
{
    const char *suffix = strrchr(job->file, '.');

    for (size_t i = 0; i < countof(types); i++) {
        bool has_suffix = suffix != NULL && strcasecmp(suffix, types[i].suffix) == 0;
        if (job->type != NULL ? strcasecmp(job->type, types[i].name) == 0 : has_suffix) {
            return types[i].name;
        }
    }
    return NULL;
}

/* Check the arguments, and read the file. Returns the exit status. */
static int job_prepare(struct job *job)
{
    const struct cli *cli = job->cli;
    const char *subject = job->subject;

    if (cli->command == &cli_schema_list) {
        return CLI_OK;
    }
    if (cli->command == &cli_schema_alter && job->level[0] == '\0' && job->policy[0] == '\0' &&
        job->mode[0] == '\0') {
        return cli_usage(cli, "expected --compatibility, --policy or --mode");
    }
    if (job->is_forced && strcmp(job->mode, "IMPORT") != 0) {
        return cli_usage(cli, "--force needs --mode import");
    }
    if (job->wants_defaults) {
        bool names_schema = subject != NULL || job->version[0] != '\0' || job->is_quiet;
        return names_schema
                   ? cli_usage(cli, "--defaults takes the place of a subject and its version")
                   : CLI_OK;
    }
    if (subject == NULL || subject[0] == '\0') {
        return cli_usage(cli, "the name of the subject is missing");
    }

    /* In a URL, these would lead to another path. */
    if (strcmp(subject, ".") == 0 || strcmp(subject, "..") == 0) {
        return cli_usage(cli, "\"%s\" cannot be the name of a subject", subject);
    }
    if (cli->command != &cli_schema_create && cli->command != &cli_schema_check) {
        return CLI_OK;
    }

    if (job->file == NULL) {
        return cli_usage(cli, "--file is missing");
    }
    const char *type = type_choose(job);
    if (type == NULL) {
        return cli_usage(cli, "expected --type avro, json or protobuf%s",
                         job->type != NULL ? ""
                                           : ", or a file that ends in .avsc, .json or .proto");
    }

    job->type = type;
    return schema_load(job);
}

/* Returns the exit status. */
static int job_connect(struct job *job)
{
    int status = cli_decoder_open(job->cli, &job->decoder);
    if (status == CLI_OK && job->decoder.own != NULL) {
        status = cli_connect(job->cli);
    }
    if (status != CLI_OK) {
        return status;
    }

    int rc = cli_decoder_registry(&job->decoder, &job->module, &job->registry, &job->err);
    return rc == STI_OK ? CLI_OK : cli_error(rc, &job->err);
}

static int job_run(struct job *job)
{
    const struct cli_command *command = job->cli->command;

    if (command == &cli_schema_list) {
        return list_run(job);
    }
    if (command == &cli_schema_describe) {
        return job->wants_defaults ? settings_run(job) : describe_run(job);
    }
    if (command == &cli_schema_alter) {
        return alter_run(job);
    }
    if (command == &cli_schema_create) {
        return create_run(job);
    }
    return command == &cli_schema_check ? check_run(job) : delete_run(job);
}

static int run(struct cli *cli, int argc, char **argv)
{
    struct job job = {.cli = cli, .references = json_array()};
    int status, option;

    cli->arguments = 1;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (!option_take(&job, option, optarg)) {
            status = CLI_USAGE;
            break;
        }
    }

    if (option == -1) {
        job.subject = optind < argc ? argv[optind] : NULL;
        status = job_prepare(&job);
        status = status == CLI_OK ? job_connect(&job) : status;
        status = status == CLI_OK ? job_run(&job) : status;
    }

    cli_decoder_close(&job.decoder);
    json_decref(job.references);
    json_decref(job.schema);
    json_decref(job.response);
    return status;
}

/* clang-format off */
#define REGISTRY_OPTIONS                                                                           \
    CLI_REGISTRY_OPTIONS("the schema registry (default: that of the profile, or else the "         \
                         "cluster's own)")
#define SUBJECT_ARGUMENT {"SUBJECT", NULL, CLI_ARGUMENT, "the subject, such as TOPIC-value"}
/* clang-format on */

static const struct cli_option list_options[] = {
    {"PATTERN", NULL, CLI_ARGUMENT, "only subjects that match, with * and ? as in the shell"},
    {"quiet", NULL, OPT_QUIET, "print only the names"},
    REGISTRY_OPTIONS,
    {0},
};
const struct cli_command cli_schema_list = {
    "schema list", "list the subjects of the schema registry",
    "TYPE and ID are those of the latest version. Deleted versions are not counted.\n\n"
    "Example:\n"
    "  streamit schema list 'orders-*'\n",
    run, list_options};

static const struct cli_option describe_options[] = {
    SUBJECT_ARGUMENT,
    {"version", "V", OPT_VERSION, "a number, or latest (default)"},
    {"quiet", NULL, OPT_QUIET, "print only the schema"},
    {"defaults", NULL, OPT_DEFAULTS, "instead of a subject: the settings of all subjects"},
    REGISTRY_OPTIONS,
    {0},
};
const struct cli_command cli_schema_describe = {
    "schema describe", "show a version of a subject, its GUID and settings",
    "Example:\n"
    "  streamit schema describe orders-value --version 1\n",
    run, describe_options};

static const struct cli_option file_options[] = {
    SUBJECT_ARGUMENT,
    {"file", "F", OPT_FILE, "the schema; - is standard input"},
    {"type", "TYPE", OPT_TYPE,
     "avro, json or protobuf (default: by the suffix .avsc, .json or .proto)"},
    {"reference", "NAME=SUBJECT", OPT_REFERENCE,
     "the subject that has an Avro type, a $ref or an import of this name; can be repeated. "
     "SUBJECT:V selects a version (default: the latest)"},
    REGISTRY_OPTIONS,
    {0},
};
const struct cli_command cli_schema_create = {
    "schema create", "register a schema as the next version of a subject",
    "If the subject has this schema already, its version and id are printed.\n\n"
    "Example:\n"
    "  streamit schema create orders-value --file order.avsc\n",
    run, file_options};

const struct cli_command cli_schema_check = {
    "schema check", "test whether a schema is compatible with a subject",
    "Nothing is registered. If the schema is incompatible or invalid, the command prints the\n"
    "reasons and exits with 1. Every valid schema is compatible with a new subject.\n\n"
    "Example:\n"
    "  streamit schema check orders-value --file order.avsc\n",
    run, file_options};

static const struct cli_option alter_options[] = {
    SUBJECT_ARGUMENT,
    {"defaults", NULL, OPT_DEFAULTS,
     "instead of a subject: all subjects that do not set a value themselves"},
    {"compatibility", "LEVEL", OPT_LEVEL, LEVELS "; or default, which also resets the policy"},
    {"policy", "POLICY", OPT_POLICY,
     "strict; or lenient, which lets any JSON Schema gain and lose optional properties"},
    {"mode", "MODE", OPT_MODE, "readwrite, readonly, import or default"},
    {"force", NULL, OPT_FORCE, "begin the mode import although there are schemas"},
    REGISTRY_OPTIONS,
    {0},
};
const struct cli_command cli_schema_alter = {
    "schema alter", "set the compatibility level or the mode of a subject",
    "The subject need not have a schema yet. The command prints the settings that now apply.\n\n"
    "Example:\n"
    "  streamit schema alter orders-value --compatibility full\n",
    run, alter_options};

static const struct cli_option delete_options[] = {
    SUBJECT_ARGUMENT,
    {"version", "V", OPT_VERSION, "only this version: a number, or latest"},
    {"permanent", NULL, OPT_PERMANENT,
     "also remove the schemas. Records that use them can no longer be decoded"},
    {"yes", NULL, OPT_YES, "do not ask before --permanent"},
    CLI_IF_EXISTS_OPTION,
    REGISTRY_OPTIONS,
    {0},
};
const struct cli_command cli_schema_delete = {
    "schema delete", "delete a subject, or one of its versions",
    "Without --permanent, the versions are hidden, and their ids still work. With it, the command "
    "asks first. Without a terminal, it needs --yes if the topic has records.\n\n"
    "Example:\n"
    "  streamit schema delete orders-value --version 1\n",
    run, delete_options};
