/* settings.c -- the steps of /config and /mode, which exist globally and for each subject, and of
 * /next-id. */
#include "registry.h"

#include <stdcountof.h>

static enum sr_kind kind_of(const struct sr_request *request)
{
    return strncmp(request->route->path, "/mode", 5) == 0 ? SR_MODE : SR_CONFIG;
}

static const struct sr_setting *stored_setting(const struct sr_request *request)
{
    const struct sr_subject *subject = sr_subject_find(request->registry->state, request->subject);
    return subject == NULL ? NULL : subject->settings[kind_of(request)];
}

/* Reply with a setting, in which the global one and the defaults fill what is not set. */
static enum sr_step effective_reply(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    const struct sr_setting *stored = stored_setting(request);
    enum sr_kind kind = kind_of(request);

    stored = stored != NULL ? stored : state->global.settings[kind];
    struct sr_setting setting =
        stored != NULL ? *stored : (struct sr_setting){.normalize = SR_UNSET, .policy = SR_UNSET};
    setting.value = kind == SR_MODE ? (int)sr_mode_of(state, request->subject)
                                    : sr_level_of(state, request->subject);
    if (sr_is_lenient(state, request->subject)) {
        setting.policy = SR_LENIENT;
    }

    sr_buffer_setting(sr_reply(request, "{"), kind, &setting);
    return sr_reply_end(request, "}");
}

enum sr_step sr_get_setting(struct sr_request *request)
{
    bool is_mode = kind_of(request) == SR_MODE;

    if (request->subject != NULL && stored_setting(request) == NULL &&
        !sr_flag(request, "defaultToGlobal")) {
        return sr_reject(
            request, is_mode ? SR_MODE_NOT_CONFIGURED : SR_LEVEL_NOT_CONFIGURED,
            "the subject '%s' has no %s of its own: add defaultToGlobal=true to get the "
            "one that applies",
            request->subject, is_mode ? "mode" : "compatibility level");
    }
    return effective_reply(request);
}

enum sr_step sr_delete_setting(struct sr_request *request)
{
    const struct sr_setting *stored = stored_setting(request);
    enum sr_kind kind = kind_of(request);

    if (request->subject != NULL && stored == NULL) {
        return sr_reject(request, SR_SUBJECT_NOT_FOUND, "the subject '%s' has no %s of its own",
                         request->subject, kind == SR_MODE ? "mode" : "compatibility level");
    }
    if (kind == SR_CONFIG && !sr_require_writable(request)) {
        return SR_RESPOND;
    }

    (void)effective_reply(request);
    if (stored == NULL) {
        return SR_RESPOND;
    }
    sr_record_setting(&request->record, request->subject, kind, stored, NULL, NULL);
    request->record_decides = true;
    return SR_APPEND;
}

/* Store a setting, unless it has that value. `reply` is the response already. */
static enum sr_step setting_append(struct sr_request *request, const struct sr_setting *setting)
{
    const struct sr_setting *stored = stored_setting(request);

    /* The global settings must stay possible in a registry that is full. */
    bool is_new = stored == NULL && request->subject != NULL;
    if (!sr_require_room(request, is_new ? sr_subject_cost(request->subject) : 0)) {
        return SR_RESPOND;
    }
    if (stored != NULL && stored->value == setting->value &&
        (kind_of(request) == SR_MODE ||
         (stored->normalize == setting->normalize && stored->policy == setting->policy))) {
        return SR_RESPOND;
    }

    sr_record_setting(&request->record, request->subject, kind_of(request), stored, setting,
                      stored == NULL ? request->client : stored->owner->name);
    request->record_decides = true;
    return SR_APPEND;
}

/* ---- compatibility -------------------------------------------------------------------------- */

bool sr_read_config(struct sr_request *request, const json_t *body)
{
    static const char *const unsupported[] = {
        "alias",          "compatibilityGroup", "defaultMetadata", "overrideMetadata",
        "defaultRuleSet", "overrideRuleSet",    "validateFields",  "validateRules"};
    const json_t *normalize = json_object_get(body, "normalize");
    const json_t *level = json_object_get(body, "compatibility");
    const json_t *policy = json_object_get(body, "compatibilityPolicy");
    struct sr_setting *setting = &request->setting;

    for (size_t i = 0; i < countof(unsupported); i++) {
        const json_t *value = json_object_get(body, unsupported[i]);
        if (!sr_is_empty(value) && !json_is_false(value) &&
            !sr_equal(json_string_value(value), "")) {
            (void)sr_reject(
                request, SR_UNPROCESSABLE,
                "%s: this registry supports only compatibility, compatibilityPolicy and normalize",
                unsupported[i]);
            return false;
        }
    }

    if (!sr_is_empty(normalize) && !json_is_boolean(normalize)) {
        (void)sr_reject(request, SR_UNPROCESSABLE, "normalize: expected true or false");
        return false;
    }
    setting->normalize = json_is_boolean(normalize) ? json_is_true(normalize) : SR_UNSET;
    setting->value = sr_level_parse(sr_member_string(body, "compatibility"));
    setting->policy = sr_policy_parse(json_string_value(policy));

    if (setting->policy == SR_UNSET && !sr_is_empty(policy) &&
        !sr_equal(json_string_value(policy), "")) {
        (void)sr_reject(request, SR_INVALID_LEVEL,
                        "compatibilityPolicy: expected STRICT or LENIENT");
        return false;
    }

    bool sets_more = setting->normalize != SR_UNSET || setting->policy != SR_UNSET;
    if (setting->value == SR_UNSET && (!sr_is_empty(level) || !sets_more)) {
        (void)sr_reject(request, SR_INVALID_LEVEL,
                        "Invalid compatibility level: expected NONE, BACKWARD, FORWARD, FULL, "
                        "BACKWARD_TRANSITIVE, FORWARD_TRANSITIVE or FULL_TRANSITIVE");
        return false;
    }
    return true;
}

enum sr_step sr_put_config(struct sr_request *request)
{
    const struct sr_setting *stored = stored_setting(request), *wanted = &request->setting;
    if (!sr_require_writable(request)) {
        return SR_RESPOND;
    }

    /* What the request does not name stays, also the fields of another registry. */
    struct sr_setting setting = stored != NULL ? *stored : *wanted;
    struct sti_string *reply = sr_reply(request, "{");
    if (wanted->value != SR_UNSET) {
        setting.value = wanted->value;
        sr_buffer_string(reply, "compatibility", sr_level_name(wanted->value));
    }
    if (wanted->policy != SR_UNSET) {
        setting.policy = wanted->policy;
        sr_buffer_string(reply, "compatibilityPolicy", sr_policy_name(wanted->policy));
    }
    if (wanted->normalize != SR_UNSET) {
        setting.normalize = wanted->normalize;
        sr_buffer_members(reply, wanted->normalize ? "\"normalize\":true" : "\"normalize\":false");
    }

    sr_buffer_put(reply, "}");
    return setting_append(request, &setting);
}

/* ---- modes ---------------------------------------------------------------------------------- */

bool sr_read_mode(struct sr_request *request, const json_t *body)
{
    request->setting.value = sr_mode_parse(sr_member_string(body, "mode"));

    if (request->setting.value == SR_UNSET) {
        (void)sr_reject(request, SR_INVALID_MODE, "mode: expected READWRITE, READONLY or IMPORT");
        return false;
    }
    return request->setting.value != SR_IMPORT || request->subject == NULL ||
           sr_require(request, STI_GATEWAY_ALTER, NULL);
}

enum sr_step sr_put_mode(struct sr_request *request)
{
    struct sr_state *state = request->registry->state;
    const struct sr_subject *subject = sr_subject_find(state, request->subject);
    bool begins_import =
        request->setting.value == SR_IMPORT && sr_mode_of(state, request->subject) != SR_IMPORT;
    bool has_schemas = request->subject == NULL ? state->live_count > 0
                                                : subject != NULL && subject->live_count > 0;

    if (begins_import && has_schemas && !sr_flag(request, "force")) {
        return sr_reject(request, SR_NOT_PERMITTED,
                         "the %s has schemas already: add force=true to import anyway",
                         request->subject == NULL ? "registry" : "subject");
    }

    sr_buffer_setting(sr_reply(request, "{"), SR_MODE, &request->setting);
    sr_buffer_put(&request->reply, "}");
    return setting_append(request, &request->setting);
}

/* ---- the next id ---------------------------------------------------------------------------- */

bool sr_read_next_id(struct sr_request *request, const json_t *body)
{
    if (!sr_member_int32(body, "id", &request->id) || request->id < 1) {
        (void)sr_reject(request, SR_UNPROCESSABLE, "id: expected a positive integer of 32 bits");
        return false;
    }
    return true;
}

enum sr_step sr_put_next_id(struct sr_request *request)
{
    int32_t highest_id = sr_topic_highest_id(request->registry);
    if (request->id <= highest_id) {
        return sr_reject(request, SR_NOT_PERMITTED,
                         "the id %d was given out already: choose a higher one", highest_id);
    }

    sr_buffer_number(sr_reply(request, "{"), "id", request->id);
    sr_buffer_put(&request->reply, "}");
    sr_record_continuation(&request->record, request->id - 1);
    request->record_decides = true;
    return SR_APPEND;
}
