/* request.c -- converts a call of gRPC's C core to a request for the services. */
#include <grpc/slice.h>
#include <grpc/support/alloc.h>
#include <grpc/support/time.h>
#include <string.h>

#include "lib/base/hash.h"
#include "lib/base/siphash.h"
#include "transport.h"

enum { HEADERS_MAX = 16, TEXT_MAX = 256 };

/* "ipv4:127.0.0.1:6083" -> "127.0.0.1:6083"; "ipv6:%5B::1%5D:6083" -> "[::1]:6083" */
void grpccore_peer_of(grpc_call *call, char out[GRPCCORE_PEER_MAX + 1])
{
    char *peer = grpc_call_get_peer(call);
    const char *from = peer == NULL ? "" : peer;
    size_t n = 0;

    if (strncmp(from, "ipv4:", 5) == 0 || strncmp(from, "ipv6:", 5) == 0) {
        from += 5;
    }

    while (*from != '\0' && n < GRPCCORE_PEER_MAX) {
        if (strncmp(from, "%5B", 3) == 0 || strncmp(from, "%5D", 3) == 0) {
            out[n++] = from[2] == 'B' ? '[' : ']';
            from += 3;
        } else {
            out[n++] = *from++;
        }
    }

    out[n] = '\0';
    gpr_free(peer);
}

uint64_t grpccore_connection_id(const struct grpccore_transport *t, const char *peer)
{
    /* gRPC has no id for a connection, but the client's address and port identify it. */
    return hash64_text(HASH64_INIT, peer) ^ hash64_text(HASH64_INIT, t->host->instance);
}

/* A hash of the peer's address without the port. */
static uint64_t address_id(const char *peer)
{
    const char *colon = strrchr(peer, ':');
    return siphash_slot(0, peer, colon == NULL ? strlen(peer) : (size_t)(colon - peer));
}

static uint64_t deadline_us(const struct grpccore_call *call)
{
    enum { YEAR_S = 365 * 86400 };

    gpr_timespec given = call->slot == GRPCCORE_SLOT_ANY ? call->details.deadline : call->deadline;

    /* gRPC's clock is not the node's, so only the time that is left can be carried over. */
    gpr_timespec at = gpr_convert_clock_type(given, GPR_CLOCK_MONOTONIC);
    gpr_timespec left = gpr_time_sub(at, gpr_now(GPR_CLOCK_MONOTONIC));
    uint64_t now_us = sti_now_us(call->t->host);

    if (gpr_time_cmp(at, gpr_inf_future(GPR_CLOCK_MONOTONIC)) == 0 || left.tv_sec > YEAR_S) {
        return UINT64_MAX;
    }
    if (left.tv_sec < 0) {
        return now_us;
    }
    return now_us + (uint64_t)left.tv_sec * 1000000u + (uint64_t)left.tv_nsec / 1000u;
}

/* The headers that the services read. */
static size_t headers_of(const struct grpccore_call *call, struct h2_header headers[HEADERS_MAX])
{
    size_t n = 0;
    for (size_t i = 0; i < call->metadata.count && n < HEADERS_MAX; i++) {
        const grpc_metadata *md = &call->metadata.metadata[i];
        for (const char *const *name = rpc_header_names; *name != NULL; name++) {
            if (grpc_slice_str_cmp(md->key, *name) == 0) {
                headers[n++] = (struct h2_header){*name, GRPC_SLICE_START_PTR(md->value),
                                                  GRPC_SLICE_LENGTH(md->value)};
                break;
            }
        }
    }
    return n;
}

static void copy_text(char out[TEXT_MAX], grpc_slice from)
{
    size_t len = GRPC_SLICE_LENGTH(from) < TEXT_MAX ? GRPC_SLICE_LENGTH(from) : TEXT_MAX - 1;
    memcpy(out, GRPC_SLICE_START_PTR(from), len);
    out[len] = '\0';
}

bool grpccore_call_begin(struct grpccore_call *call, const char *peer, uint64_t connection)
{
    struct h2_header headers[HEADERS_MAX];
    char path[TEXT_MAX];
    char authority[TEXT_MAX];
    struct tls_names names;

    if (!grpccore_certificate_names(call, peer, &names)) {
        return false;
    }

    copy_text(path, call->details.method);
    copy_text(authority, call->details.host);
    struct h2_request request = {
        .path = call->slot == GRPCCORE_SLOT_ANY ? path : grpccore_paths[call->slot],
        .authority = authority,
        .peer = peer,
        .connection = connection,
        .address = address_id(peer),
        .deadline_us = deadline_us(call),
        .headers = headers,
        .header_count = headers_of(call, headers),
        .encrypted = call->t->tls != NULL,
        .certificate_name = names.name[0] != '\0' ? names.name : NULL,
        .certificate_subject = names.subject};

    call->pending = 1; /* until grpccore_call_arrived is done with it */
    rpc_begin(call->t->api, &call->rpc, &request);
    return true;
}
