/* reflection.c -- grpc.reflection, v1 and v1alpha: which services are here, and their descriptors.
 *
 * The response to a request is written before the next request is read. The two versions
 * of the protocol have the same bytes, so the messages of v1 serve both.
 */
#include <string.h>

#include "codec/status_map.h"
#include "descriptors.h"
#include "grpc/reflection/v1/reflection.pb-c.h"
#include "rpc.h"

typedef Grpc__Reflection__V1__ServerReflectionRequest request_type;
typedef Grpc__Reflection__V1__ServerReflectionResponse response_type;

enum { SERVICES_MAX = 16, RESPONSE_BYTES = 128 << 10 /* more than the largest descriptor */ };

/* A response and what it points to. */
struct response {
    struct rpc_call *rpc;
    struct net_arena arena;
    response_type response;
    Grpc__Reflection__V1__ErrorResponse error;
    Grpc__Reflection__V1__FileDescriptorResponse files;
    Grpc__Reflection__V1__ListServiceResponse services;
    ProtobufCBinaryData file;
};

static void write_response(struct response *response)
{
    struct sti_slice message;
    if (!rpc_pack(&response->arena, &response->response.base, &message)) {
        rpc_stream_end(response->rpc, STI_E_NO_MEMORY, NULL);
        return;
    }

    if (rpc_send(response->rpc, &message, 1) != STI_OK) {
        rpc_stream_end(response->rpc, STI_E_NO_MEMORY, NULL);
    }
}

static void respond_error(struct response *response, enum rpc_grpc_code code, const char *message)
{
    /* This protocol reports a failed lookup in a message, and the stream continues. */
    grpc__reflection__v1__error_response__init(&response->error);
    response->error.error_code = (int32_t)code;
    response->error.error_message = (char *)message;
    response->response.message_response_case =
        GRPC__REFLECTION__V1__SERVER_REFLECTION_RESPONSE__MESSAGE_RESPONSE_ERROR_RESPONSE;
    response->response.error_response = &response->error;
    write_response(response);
}

static void respond_file(struct response *response, bool found, const struct sti_slice *file)
{
    if (!found) {
        respond_error(response, RPC_GRPC_NOT_FOUND, "there is no such file or symbol");
        return;
    }

    response->file.len = (size_t)file->len;
    response->file.data = (uint8_t *)(uintptr_t)file->data;
    grpc__reflection__v1__file_descriptor_response__init(&response->files);
    response->files.n_file_descriptor_proto = 1;
    response->files.file_descriptor_proto = &response->file;

    response->response.message_response_case =
        GRPC__REFLECTION__V1__SERVER_REFLECTION_RESPONSE__MESSAGE_RESPONSE_FILE_DESCRIPTOR_RESPONSE;
    response->response.file_descriptor_response = &response->files;
    write_response(response);
}

struct service_list {
    struct net_arena *arena;
    size_t count;
    Grpc__Reflection__V1__ServiceResponse entries[SERVICES_MAX];
    Grpc__Reflection__V1__ServiceResponse *pointers[SERVICES_MAX];
};

static void service_add(void *arg, const char *name)
{
    struct service_list *list = arg;
    char *copy = net_arena_strndup(list->arena, name, strlen(name));
    if (copy == NULL || list->count == SERVICES_MAX) {
        return;
    }

    Grpc__Reflection__V1__ServiceResponse *entry = &list->entries[list->count];
    grpc__reflection__v1__service_response__init(entry);
    entry->name = copy;
    list->pointers[list->count++] = entry;
}

static void respond_services(struct response *response)
{
    struct service_list *list = net_arena_alloc(&response->arena, 1, sizeof *list);
    if (list == NULL) {
        respond_error(response, RPC_GRPC_RESOURCE_EXHAUSTED, "no memory for the list");
        return;
    }

    list->arena = &response->arena;
    rpc_descriptor_services(service_add, list);

    grpc__reflection__v1__list_service_response__init(&response->services);
    response->services.n_service = list->count;
    response->services.service = list->pointers;

    response->response.message_response_case =
        GRPC__REFLECTION__V1__SERVER_REFLECTION_RESPONSE__MESSAGE_RESPONSE_LIST_SERVICES_RESPONSE;
    response->response.list_services_response = &response->services;
    write_response(response);
}

static void respond(struct response *response, request_type *request)
{
    struct sti_slice file = sti_slice_borrow(NULL, 0);

    grpc__reflection__v1__server_reflection_response__init(&response->response);
    response->response.valid_host = request->host;
    response->response.original_request = request;

    switch (request->message_request_case) {
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_FILE_BY_FILENAME:
        respond_file(response, rpc_descriptor_by_name(request->file_by_filename, &file), &file);
        return;
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_FILE_CONTAINING_SYMBOL:
        respond_file(response, rpc_descriptor_by_symbol(request->file_containing_symbol, &file),
                     &file);
        return;
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_LIST_SERVICES:
        respond_services(response);
        return;
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_FILE_CONTAINING_EXTENSION:
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_ALL_EXTENSION_NUMBERS_OF_TYPE:
        respond_error(response, RPC_GRPC_NOT_FOUND, "proto3 messages have no extensions");
        return;
    default:
        respond_error(response, RPC_GRPC_INVALID_ARGUMENT, "the request is empty");
        return;
    }
}

void rpc_reflection_received(struct rpc_call *rpc)
{
    struct response response = {.rpc = rpc, .arena.account = rpc->arena.account};
    struct sti_err err;

    sti_err_clear(&err);
    if (rpc->payload.count == 0) { /* the client has finished sending */
        rpc_stream_end(rpc, STI_OK, NULL);
        return;
    }

    /* A short request without credentials can ask for a large descriptor, so check the client's
     * memory first. */
    request_type *request = NULL;
    if (net_arena_check(&response.arena, RESPONSE_BYTES, &err) == STI_OK) {
        request =
            rpc_unpack_message(rpc, &response.arena,
                               &grpc__reflection__v1__server_reflection_request__descriptor, &err);
    }

    if (request == NULL) {
        rpc_payload_release(&rpc->payload);
        rpc_stream_end(rpc, err.code, &err);
    } else {
        respond(&response, request);
    }

    net_arena_fini(&response.arena);
}

void rpc_reflection_sent(struct rpc_call *rpc)
{
    rpc->wire->read(rpc);
}

void rpc_reflection_closed(struct rpc_call *rpc)
{
    rpc_stream_end(rpc, STI_E_CANCELLED, NULL);
}

void rpc_reflection_drain(struct rpc_call *rpc)
{
    struct sti_err err;
    if (atomic_load(&rpc->api->ended)) {
        rpc_cut(rpc, rpc_shutting_down(rpc->api, &err), &err);
    }
}

void rpc_reflection_handle(struct rpc_call *rpc)
{
    rpc_delayed_add(rpc);
    rpc_reflection_drain(rpc); /* rpc_end may have missed this stream */
    rpc->wire->read(rpc);
}
