/* api.c -- the REST API: routes, parameters, rights and replies. It follows the public reference of
 * Confluent's Schema Registry API. A lookup of a known id is served here, on the listener's thread.
 * All other requests go to the turn.
 *
 * The messages that begin with a capital letter begin as Confluent's do, because applications and
 * the tests of clients match them. */
#include <errno.h>
#include <inttypes.h>
#include <stdcountof.h>
#include <strings.h>

#include "registry.h"
#include "streamit/text.h"

#define CONTENT_TYPE "application/vnd.schemaregistry.v1+json"

enum {
    SUBJECT_BYTES_MAX = 1024,
    LIST_PART_BYTES = 65536,
    DESCRIBE = STI_GATEWAY_DESCRIBE,
    WRITE = STI_GATEWAY_WRITE,
    DELETE = STI_GATEWAY_DELETE,
    CONFIGURE = STI_GATEWAY_ALTER_CONFIGS
};

/* Without a subject, CONFIGURE stands for ALTER of the cluster. Lists and ids check their rights in
 * their steps. */
static const struct sr_route routes[] = {
    {"GET", "/schemas/ids/?", .step = sr_get_id},
    {"GET", "/schemas/ids/?/schema", .step = sr_get_id},
    {"GET", "/schemas/guids/?", .step = sr_get_id},
    {"GET", "/schemas/guids/?/ids", .step = sr_get_guid_ids},
    {"POST", "/subjects/?/versions", WRITE, "register schema", sr_read_registration,
     .step = sr_register},
    {"POST", "/subjects/?", DESCRIBE, .read_body = sr_read_schema, .step = sr_look_up},
    {"GET", "/subjects/?/versions/?", DESCRIBE, .step = sr_get_version},
    {"GET", "/subjects/?/versions/?/schema", DESCRIBE, .step = sr_get_version},
    {"GET", "/subjects/?/versions/?/referencedby", DESCRIBE, .step = sr_get_referrers},
    {"GET", "/subjects/?/versions", DESCRIBE, .step = sr_get_versions},
    {"GET", "/subjects/?/metadata", DESCRIBE, .step = sr_get_by_metadata},
    {"GET", "/associations/subjects/?", .step = sr_get_associations, .is_constant = true},
    {"GET", "/associations/resources/?", .step = sr_get_associations, .is_constant = true},
    {"GET", "/associations/resources/?/?", .step = sr_get_associations, .is_constant = true},
    {"GET", "/subjects", .step = sr_get_subjects},
    {"GET", "/schemas/ids/?/subjects", .step = sr_get_id_users},
    {"GET", "/schemas/ids/?/versions", .step = sr_get_id_users},
    {"GET", "/schemas/types", .step = sr_get_types},
    {"GET", "/schemas", .step = sr_get_schemas},
    {"GET", "/", .step = sr_get_root},
    {"POST", "/compatibility/subjects/?/versions", DESCRIBE, .read_body = sr_read_schema,
     .step = sr_check_compatibility},
    {"POST", "/compatibility/subjects/?/versions/?", DESCRIBE, .read_body = sr_read_schema,
     .step = sr_check_compatibility},
    {"DELETE", "/subjects/?", DELETE, "delete subject", .step = sr_delete_subject,
     .tidy = sr_tidy_subject},
    {"DELETE", "/subjects/?/versions/?", DELETE, "delete schema", .step = sr_delete_version,
     .tidy = sr_tidy_subject},
    {"GET", "/config", .step = sr_get_setting},
    {"GET", "/config/?", DESCRIBE, .step = sr_get_setting},
    {"PUT", "/config", CONFIGURE, "set compatibility", sr_read_config, .step = sr_put_config},
    {"PUT", "/config/?", CONFIGURE, "set compatibility", sr_read_config, .step = sr_put_config},
    {"DELETE", "/config", CONFIGURE, "reset compatibility", .step = sr_delete_setting},
    {"DELETE", "/config/?", CONFIGURE, "reset compatibility", .step = sr_delete_setting},
    {"GET", "/mode", .step = sr_get_setting},
    {"GET", "/mode/?", DESCRIBE, .step = sr_get_setting},
    {"PUT", "/mode", CONFIGURE, "set schema mode", sr_read_mode, .step = sr_put_mode},
    {"PUT", "/mode/?", CONFIGURE, "set schema mode", sr_read_mode, .step = sr_put_mode},
    {"PUT", "/next-id", STI_GATEWAY_ALTER, "set next schema id", sr_read_next_id,
     .step = sr_put_next_id},
    {"DELETE", "/mode", CONFIGURE, "reset schema mode", .step = sr_delete_setting},
    {"DELETE", "/mode/?", CONFIGURE, "reset schema mode", .step = sr_delete_setting}};

/* ---- replies -------------------------------------------------------------------------------- */

struct sti_string *sr_reply(struct sr_request *request, const char *beginning)
{
    request->status = 200;
    request->reply.len = 0;
    sr_buffer_put(&request->reply, beginning);
    return &request->reply;
}

enum sr_step sr_reply_end(struct sr_request *request, const char *end)
{
    sr_buffer_put(&request->reply, end);
    return SR_RESPOND;
}

enum sr_step sr_reject(struct sr_request *request, enum sr_error error, const char *format, ...)
{
    va_list args;
    char *message;
    va_start(args, format);
    if (vasprintf(&message, format, args) < 0) {
        sti_xalloc_fail();
    }
    va_end(args);

    struct sti_string *reply = sr_reply(request, "{");
    sr_buffer_number(reply, "error_code", error);
    sr_buffer_string(reply, "message", message);
    free(message);

    request->status = (int)(error < 1000 ? error : error / 100);
    return sr_reply_end(request, "}");
}

bool sr_list_takes(struct sr_request *request)
{
    const struct sti_http_request *http = request->http;
    struct sti_string *reply = &request->reply;

    if (request->offset > 0) {
        request->offset--;
        return false;
    }
    if (request->limit == 0) {
        return false;
    }
    request->limit -= request->limit > 0;
    sr_buffer_comma(reply);

    /* The listener counts what it gets against the client's share of memory. A list that was cut
     * short would look complete, so it fails. */
    if (reply->len >= LIST_PART_BYTES) {
        if (!http->write(http, reply->data, reply->len)) {
            http->fail(http, 422, 0,
                       "the list is too long: get it in parts, with offset and limit");
            request->limit = 0;
        }
        reply->len = 0;
    }
    return true;
}

static const char *content_type_of(const struct sr_request *request)
{
    const char *accept = sti_http_header(request->http, "accept");
    bool wants_json = accept != NULL && strstr(accept, "application/json") != NULL &&
                      strstr(accept, "schemaregistry") == NULL;
    return wants_json ? "application/json" : CONTENT_TYPE;
}

/* ---- rights --------------------------------------------------------------------------------- */

struct access {
    struct sti_gateway_access fields;
    char topic[SUBJECT_BYTES_MAX + 1];
};

static void access_init(struct access *access, const struct sr_request *request, int operation,
                        const char *subject)
{
    const struct sti_http_request *http = request->http;
    access->fields = (struct sti_gateway_access){.struct_size = sizeof access->fields,
                                                 .operation = operation,
                                                 .principal = http->principal,
                                                 .peer = http->peer,
                                                 .listener = http->listener};
    if (subject == NULL) {
        access->fields.operation = STI_GATEWAY_ALTER;
        return;
    }

    size_t len = strnlen(subject, SUBJECT_BYTES_MAX);
    if (len > 6 && strcmp(subject + len - 6, "-value") == 0) {
        len -= 6;
    } else if (len > 4 && strcmp(subject + len - 4, "-key") == 0) {
        len -= 4;
    }

    memcpy(access->topic, subject, len);
    access->topic[len] = '\0';
    access->fields.topic = access->topic;
}

bool sr_require(struct sr_request *request, int operation, const char *subject)
{
    const struct sr_registry *registry = request->registry;
    struct access access;
    struct sti_err err;

    access_init(&access, request, operation, subject);
    access.fields.action = operation == DESCRIBE ? "describe schema" : request->route->action;

    int rc = registry->gateway->authorize(registry->gateway_self, &access.fields, &err);
    if (rc != STI_OK) {
        (void)sr_reject(request, rc == STI_E_PERMISSION_DENIED ? SR_FORBIDDEN : SR_UNAVAILABLE,
                        "%s", err.msg);
    }
    return rc == STI_OK;
}

bool sr_may_see(const struct sr_request *request, const char *subject)
{
    const struct sr_registry *registry = request->registry;
    struct access access;
    struct sti_err err;

    access_init(&access, request, DESCRIBE, subject);
    access.fields.flags = STI_GATEWAY_QUIET;
    return registry->gateway->authorize(registry->gateway_self, &access.fields, &err) == STI_OK;
}

static void change_audit(const struct sr_request *request)
{
    const struct sr_registry *registry = request->registry;
    const struct sr_route *route = request->route;
    struct access access;

    access_init(&access, request, route->operation, request->subject);
    access.fields.action = route->action;
    registry->gateway->audit_change(registry->gateway_self, &access.fields);

    /* The audit log names the topic. This line has the subject. */
    sti_log(registry->host, STI_LOG_INFO | STI_LOG_EVERY, "schemas_changed",
            "a client has changed the schema registry", STI_F_STR("action", route->action),
            STI_F_STR("subject", request->subject),
            STI_F_STR("principal", request->http->principal));
}

/* ---- what steps require --------------------------------------------------------------------- */

struct sr_subject *sr_require_subject(struct sr_request *request, bool also_deleted)
{
    struct sr_subject *subject = sr_subject_find(request->registry->state, request->subject);

    if (subject == NULL || (also_deleted ? subject->versions.count : subject->live_count) == 0) {
        (void)sr_reject(request, SR_SUBJECT_NOT_FOUND, "Subject '%s' not found.", request->subject);
        return NULL;
    }
    return subject;
}

bool sr_require_writable(struct sr_request *request)
{
    if (sr_mode_of(request->registry->state, request->subject) != SR_READONLY) {
        return true;
    }

    if (request->subject == NULL) {
        (void)sr_reject(request, SR_NOT_PERMITTED, "the registry is in the mode READONLY");
    } else {
        (void)sr_reject(request, SR_NOT_PERMITTED, "the subject '%s' is in the mode READONLY",
                        request->subject);
    }
    return false;
}

static bool subject_is_valid(const char *subject)
{
    return subject[0] != '\0' && strlen(subject) <= SUBJECT_BYTES_MAX && sr_is_printable(subject) &&
           strcmp(subject, "__GLOBAL") != 0 && strcmp(subject, "__EMPTY") != 0;
}

bool sr_require_room(struct sr_request *request, uint64_t bytes)
{
    struct sr_registry *registry = request->registry;
    const char *subject = request->subject;

    if (subject != NULL && sr_subject_unqualified(subject) == NULL) {
        (void)sr_reject(request, SR_INVALID_SUBJECT,
                        "the subject '%.200s' is in a context, and contexts are not supported",
                        subject);
        return false;
    }
    if (subject != NULL && !subject_is_valid(subject)) {
        (void)sr_reject(
            request, SR_INVALID_SUBJECT,
            "a subject has 1 to %d bytes of UTF-8 without control characters, and is not "
            "__GLOBAL or __EMPTY",
            SUBJECT_BYTES_MAX);
        return false;
    }

    uint64_t total = registry->bytes_max, share = sr_registry_share(registry);
    bool is_full = registry->state->bytes + bytes > total;
    if (bytes == 0 ||
        (!is_full && sr_owner_bytes(registry->state, request->client) + bytes <= share)) {
        return true;
    }

    registry->refusals++;
    sti_limit_reached(registry->host, is_full ? "memory_bytes_max" : "node.client_share_percent",
                      request->client);
    (void)sr_reject(request, SR_NOT_PERMITTED,
                    "%s would exceed %" PRIu64 " bytes: delete schemas permanently, or raise "
                    "plugins.%s.memory_bytes_max",
                    is_full ? "the registry" : "this client's share of the registry",
                    is_full ? total : share, registry->host->instance);
    return false;
}

bool sr_is_computed(struct sr_request *request, struct sr_plan *plan)
{
    if (request->outcome.is_done && request->outcome.fingerprint == plan->fingerprint) {
        sr_plan_free(plan);
        return true;
    }

    request->plan = plan;
    return false;
}

/* ---- the path and the query ----------------------------------------------------------------- */

static bool parameter_is(const struct sr_request *request, const char *name, const char *value)
{
    const struct sti_http_field *field = sti_http_parameter(request->http, name);
    return field != NULL && strcasecmp(field->value, value) == 0;
}

bool sr_flag(const struct sr_request *request, const char *name)
{
    return parameter_is(request, name, "true");
}

bool sr_wants_serialized(const struct sr_request *request)
{
    return parameter_is(request, "format", "serialized");
}

static bool number_parse(const char *text, int64_t min, int64_t max, int64_t *out)
{
    char *end;
    errno = 0;
    *out = strtoll(text, &end, 10);

    bool is_number = end != text && *end == '\0' && (text[0] == '-' || text[0] >= '0');
    return is_number && errno == 0 && *out >= min && *out <= max;
}

static bool page_parse(struct sr_request *request, const char *name, int64_t *out)
{
    const struct sti_http_field *field = sti_http_parameter(request->http, name);

    if (field != NULL && !number_parse(field->value, -INT64_MAX, INT64_MAX, out)) {
        (void)sr_reject(request, SR_BAD_REQUEST, "%s: expected a number, found '%.40s'", name,
                        field->value);
        return false;
    }
    return true;
}

/* Read the segment that follows `kind` in the path. */
static bool segment_parse(struct sr_request *request, const char *kind, const char *segment)
{
    int64_t number = SR_LATEST;

    if (strcmp(kind, "ids") == 0) {
        if (!number_parse(segment, 0, INT32_MAX, &number)) {
            (void)sr_reject(request, SR_SCHEMA_NOT_FOUND, "Schema %.40s not found", segment);
            return false;
        }
        request->id = (int32_t)number;
    } else if (strcmp(kind, "guids") == 0) {
        request->has_guid = sr_guid_parse(segment, request->guid);
        if (!request->has_guid) {
            (void)sr_reject(request, SR_SCHEMA_NOT_FOUND, "Schema %.40s not found", segment);
            return false;
        }
    } else if (strcmp(kind, "versions") == 0) {
        if (strcasecmp(segment, "latest") != 0 &&
            (!number_parse(segment, SR_LATEST, INT32_MAX, &number) || number == 0)) {
            (void)sr_reject(request, SR_INVALID_VERSION,
                            "The specified version '%.40s' is not a valid version id: use a number "
                            "from 1, or latest",
                            segment);
            return false;
        }
        request->version = (int32_t)number;
    } else {
        const char *subject = sr_subject_unqualified(segment);
        request->subject = subject == NULL ? segment : subject;

        /* /config/:.: is the default context, whose settings are the global ones. */
        if (request->subject[0] == '\0' && strcmp(kind, "subjects") != 0) {
            request->subject = NULL;
        }
    }
    return true;
}

static bool route_find(struct sr_request *request)
{
    const struct sti_http_request *http = request->http;
    struct sti_string methods = {0};

    for (size_t i = 0; i < countof(routes) && request->route == NULL; i++) {
        if (!sti_http_path_is(http, routes[i].path)) {
            continue;
        }
        if (strcmp(routes[i].method, http->method) == 0) {
            request->route = &routes[i];
        } else {
            sr_buffer_printf(&methods, "%s%s", methods.len > 0 ? ", " : "", routes[i].method);
        }
    }

    if (request->route == NULL && methods.len > 0) {
        http->add_header(http, "Allow", methods.data);
        (void)sr_reject(request, SR_NO_SUCH_METHOD, "this path has only the methods %s",
                        methods.data);
    } else if (request->route == NULL) {
        (void)sr_reject(request, SR_NO_SUCH_PATH, "the registry has no path %.200s", http->path);
    }

    sr_buffer_clear(&methods);
    return request->route != NULL;
}

static bool target_parse(struct sr_request *request)
{
    const char *const *segments = request->http->segments;
    size_t index = 0;

    for (const char *at = request->route->path + 1; *at != '\0'; at++) {
        index += *at == '/';
        if (*at == '?' && !segment_parse(request, segments[index - 1], segments[index])) {
            return false;
        }
    }
    return page_parse(request, "offset", &request->offset) &&
           page_parse(request, "limit", &request->limit);
}

/* The node's limits name an anonymous client by its address without the port. */
static void client_name(struct sr_request *request)
{
    const struct sti_http_request *http = request->http;
    const char *name = http->principal;
    size_t len = strlen(name);

    if (strcmp(name, "User:anonymous") == 0 && http->peer != NULL) {
        const char *port = strrchr(http->peer, ':');
        name = http->peer;
        len = port == NULL ? strlen(name) : (size_t)(port - name);
    }
    (void)snprintf(request->client, sizeof request->client, "%.*s", (int)len, name);
}

/* ---- the life of a request ------------------------------------------------------------------ */

static void respond(struct sr_request *request)
{
    const struct sti_http_request *http = request->http;
    int kind = (request->status >= 400) + (request->status >= 500);

    sti_metric_add(request->registry->responses[kind], 1);
    http->respond(http, request->status, content_type_of(request), request->reply.data,
                  request->reply.len);
    sr_buffer_clear(&request->reply);
}

bool sr_api_is_known_id(struct sr_request *request)
{
    return request->route->step == sr_get_id && sr_id_visible(request) != NULL;
}

/* @return false if the request needs the turn */
static bool known_id_reply(struct sr_request *request)
{
    struct sr_registry *registry = request->registry;
    if (request->route->step != sr_get_id) {
        return false;
    }

    pthread_mutex_lock(&registry->state_mu);
    const struct sr_version *version = sr_id_visible(request);
    bool is_ready =
        version != NULL && !(sr_wants_serialized(request) && sr_lacks_serialized(version->entry));
    if (is_ready && sr_require(request, DESCRIBE, version->subject->name)) {
        sr_reply_entry(request, version->entry, NULL);
    }
    pthread_mutex_unlock(&registry->state_mu);
    return is_ready;
}

void sr_api_request(const struct sti_http_request *http)
{
    struct sr_request *request = http->state;
    request->registry = http->self;
    request->http = http;
    request->version = request->id = SR_UNSET;
    request->limit = -1;

    if (route_find(request) && request->route->is_constant) {
        (void)request->route->step(request);
    }
    if (request->route == NULL || request->route->is_constant || !target_parse(request) ||
        known_id_reply(request)) {
        respond(request);
        return;
    }

    client_name(request);
    http->hold(http);
    if (!sr_registry_submit(request->registry, request)) {
        (void)sr_reject(request, SR_UNAVAILABLE, "the registry is stopping");
        sr_api_end(request);
    }
}

void sr_api_closed(const struct sti_http_request *http)
{
    ((struct sr_request *)http->state)->is_abandoned = true;
}

bool sr_api_begin(struct sr_request *request)
{
    const struct sr_route *route = request->route;
    bool needs_right = request->subject != NULL || route->action != NULL;

    if (needs_right && !sr_require(request, route->operation, request->subject)) {
        return false;
    }
    if (route->read_body == NULL) {
        return true;
    }

    /* Clients name several content types, and all of them mean JSON. */
    struct sti_err err;
    const char *text = request->http->body;
    size_t len = request->http->body_len;
    const char *refusal = sti_text_start(&text, &len);
    json_t *body = refusal == NULL ? sr_object_load(text, len, &err) : NULL;
    if (body == NULL) {
        (void)sr_reject(request, request->http->body_len == 0 ? SR_UNPROCESSABLE : SR_BAD_REQUEST,
                        "the body is not valid: %s", refusal != NULL ? refusal : err.msg);
        return false;
    }

    bool is_valid = route->read_body(request, body);
    json_decref(body);
    return is_valid;
}

void sr_api_end(struct sr_request *request)
{
    sr_plan_free(request->plan);
    sr_entry_release(request->schema);
    sr_outcome_clear(&request->outcome);
    sr_record_clear(&request->record);

    if (request->http == NULL) {
        sr_console_end(request->registry);
        return;
    }

    if (request->has_changed) {
        change_audit(request);
    }
    respond(request);
    request->http->release(request->http);
}
