/* addition.c -- registers a schema for another plugin of the node.
 *
 * This file plays the listener for one request of the REST API. So the rights, the checks, the
 * limits and the audit log are those of that API. The registry responds to all its requests before
 * it stops, so the caller needs no binding while it waits.
 */
#include "registry.h"

struct addition {
    struct sti_http_request http;
    struct sr_request request;
    atomic_uint refs;
    void (*done)(void *arg, int status, uint32_t id, const char *message);
    void *arg;

    struct sti_string body;
    char *subject, *principal, *peer, *listener;
    const char *segments[4];
};

static struct addition *addition_of(const struct sti_http_request *http)
{
    return SR_CONTAINER(http->state, struct addition, request);
}

static void on_hold(const struct sti_http_request *http)
{
    addition_of(http)->refs++;
}

static void on_release(const struct sti_http_request *http)
{
    struct addition *addition = addition_of(http);
    if (atomic_fetch_sub(&addition->refs, 1) != 1) {
        return;
    }

    sr_buffer_clear(&addition->body);
    free(addition->subject);
    free(addition->principal);
    free(addition->peer);
    free(addition->listener);
    free(addition);
}

static void on_respond(const struct sti_http_request *http, int status, const char *content_type,
                       const void *body, size_t len)
{
    const struct addition *addition = addition_of(http);
    struct sti_err err;
    int32_t id = 0;
    (void)content_type;

    json_t *reply = sr_object_load(body, len, &err);
    if (reply == NULL) {
        addition->done(addition->arg, 500, 0, err.msg);
        return;
    }

    const char *message = sr_member_string(reply, "message");
    (void)sr_member_int32(reply, "id", &id);
    addition->done(addition->arg, status, (uint32_t)id, message != NULL ? message : "");
    json_decref(reply);
}

static char *copy_of(const char *text)
{
    return text == NULL ? NULL : sti_xstrdup(text);
}

void sr_schemas_add(void *self, const struct sti_schema_addition *given)
{
    struct addition *addition = sti_xcalloc(1, sizeof *addition);

    addition->refs = 1;
    addition->done = given->done;
    addition->arg = given->arg;
    addition->subject = copy_of(given->subject);
    addition->principal = copy_of(given->caller.principal);
    addition->peer = copy_of(given->caller.peer);
    addition->listener = copy_of(given->caller.listener);
    addition->segments[0] = "subjects";
    addition->segments[1] = addition->subject;
    addition->segments[2] = "versions";

    sr_buffer_put(&addition->body, "{\"schema\":");
    sr_buffer_quote(&addition->body, given->text, given->text_len);
    sr_buffer_string(&addition->body, "schemaType", given->type);
    sr_buffer_put(&addition->body, "}");

    addition->http = (struct sti_http_request){.struct_size = sizeof addition->http,
                                               .self = self,
                                               .state = &addition->request,
                                               .principal = addition->principal,
                                               .peer = addition->peer,
                                               .listener = addition->listener,
                                               .method = "POST",
                                               .path = "/subjects",
                                               .segments = addition->segments,
                                               .segment_count = 3,
                                               .body = addition->body.data,
                                               .body_len = addition->body.len,
                                               .respond = on_respond,
                                               .hold = on_hold,
                                               .release = on_release};
    sr_api_request(&addition->http);
    on_release(&addition->http);
}
