/* reflection.c -- grpc.reflection, v1 and v1alpha: which services are here, and their descriptors.
 *
 * One request is read, answered, and the answer written before the next is read. The two versions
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
struct answer {
    struct rpc_call *rpc;
    struct net_arena arena;
    response_type response;
    Grpc__Reflection__V1__ErrorResponse error;
    Grpc__Reflection__V1__FileDescriptorResponse files;
    Grpc__Reflection__V1__ListServiceResponse services;
    ProtobufCBinaryData file;
};

static void write_response(struct answer *answer)
{
    struct sti_slice message;
    if (!rpc_pack(&answer->arena, &answer->response.base, &message) ||
        rpc_send(answer->rpc, &message, 1) != STI_OK) {
        rpc_stream_end(answer->rpc, STI_E_NO_MEMORY, NULL);
    }
}

static void respond_error(struct answer *answer, enum rpc_grpc_code code, const char *message)
{
    grpc__reflection__v1__error_response__init(&answer->error);
    answer->error.error_code = (int32_t)code;
    answer->error.error_message = (char *)message;
    answer->response.message_response_case =
        GRPC__REFLECTION__V1__SERVER_REFLECTION_RESPONSE__MESSAGE_RESPONSE_ERROR_RESPONSE;
    answer->response.error_response = &answer->error;
    write_response(answer);
}

static void respond_file(struct answer *answer, bool found, const struct sti_slice *file)
{
    if (!found) {
        respond_error(answer, RPC_GRPC_NOT_FOUND, "there is no such file or symbol");
        return;
    }
    answer->file.len = (size_t)file->len;
    answer->file.data = (uint8_t *)(uintptr_t)file->data;
    grpc__reflection__v1__file_descriptor_response__init(&answer->files);
    answer->files.n_file_descriptor_proto = 1;
    answer->files.file_descriptor_proto = &answer->file;
    answer->response.message_response_case =
        GRPC__REFLECTION__V1__SERVER_REFLECTION_RESPONSE__MESSAGE_RESPONSE_FILE_DESCRIPTOR_RESPONSE;
    answer->response.file_descriptor_response = &answer->files;
    write_response(answer);
}

struct service_list {
    struct net_arena *arena;
    size_t count;
    Grpc__Reflection__V1__ServiceResponse rows[SERVICES_MAX];
    Grpc__Reflection__V1__ServiceResponse *pointers[SERVICES_MAX];
};

static void service_add(void *arg, const char *name)
{
    struct service_list *list = arg;
    char *copy = net_arena_strndup(list->arena, name, strlen(name));
    if (copy == NULL || list->count == SERVICES_MAX) {
        return;
    }
    Grpc__Reflection__V1__ServiceResponse *row = &list->rows[list->count];
    grpc__reflection__v1__service_response__init(row);
    row->name = copy;
    list->pointers[list->count++] = row;
}

static void respond_services(struct answer *answer)
{
    struct service_list *list = net_arena_alloc(&answer->arena, 1, sizeof *list);
    if (list == NULL) {
        respond_error(answer, RPC_GRPC_RESOURCE_EXHAUSTED, "no memory for the list");
        return;
    }
    list->arena = &answer->arena;
    rpc_descriptor_services(service_add, list);
    grpc__reflection__v1__list_service_response__init(&answer->services);
    answer->services.n_service = list->count;
    answer->services.service = list->pointers;
    answer->response.message_response_case =
        GRPC__REFLECTION__V1__SERVER_REFLECTION_RESPONSE__MESSAGE_RESPONSE_LIST_SERVICES_RESPONSE;
    answer->response.list_services_response = &answer->services;
    write_response(answer);
}

static void respond(struct answer *answer, request_type *request)
{
    struct sti_slice file = sti_slice_borrow(NULL, 0);
    grpc__reflection__v1__server_reflection_response__init(&answer->response);
    answer->response.valid_host = request->host;
    answer->response.original_request = request;
    switch (request->message_request_case) {
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_FILE_BY_FILENAME:
        respond_file(answer, rpc_descriptor_by_name(request->file_by_filename, &file), &file);
        return;
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_FILE_CONTAINING_SYMBOL:
        respond_file(answer, rpc_descriptor_by_symbol(request->file_containing_symbol, &file),
                     &file);
        return;
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_LIST_SERVICES:
        respond_services(answer);
        return;
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_FILE_CONTAINING_EXTENSION:
    case GRPC__REFLECTION__V1__SERVER_REFLECTION_REQUEST__MESSAGE_REQUEST_ALL_EXTENSION_NUMBERS_OF_TYPE:
        respond_error(answer, RPC_GRPC_NOT_FOUND, "proto3 messages have no extensions");
        return;
    default:
        respond_error(answer, RPC_GRPC_INVALID_ARGUMENT, "the request is empty");
        return;
    }
}

void rpc_reflection_received(struct rpc_call *rpc)
{
    struct answer answer = {.rpc = rpc, .arena.account = rpc->arena.account};
    struct sti_err err;
    sti_err_clear(&err);
    if (rpc->payload.count == 0) { /* the client has finished sending */
        rpc_stream_end(rpc, STI_OK, NULL);
        return;
    }
    request_type *request =
        net_arena_check(&answer.arena, RESPONSE_BYTES, &err) != STI_OK
            ? NULL
            : rpc_unpack_message(rpc, &answer.arena,
                                 &grpc__reflection__v1__server_reflection_request__descriptor,
                                 &err);
    if (request == NULL) {
        rpc_payload_release(&rpc->payload);
        rpc_stream_end(rpc, err.code, &err);
    } else {
        respond(&answer, request);
    }
    net_arena_fini(&answer.arena);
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
    rpc_park(rpc);
    rpc_reflection_drain(rpc); /* rpc_end may have missed this stream */
    rpc->wire->read(rpc);
}
