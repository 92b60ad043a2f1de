/* leader.c -- the addresses of nodes, for FindLeader, for NOT_LEADER and for described topics.
 *
 * The broker returns node ids. Each other node has registered the address of the listener that this
 * client uses. For this node the advertised address is used. If none is configured and the listener
 * is on all addresses, it is the address that the client connected to, which also works behind NAT.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "codec/protobuf_reader.h"
#include "lib/base/address.h"
#include "lib/net/listener.h"
#include "rpc.h"

#include "streamit/v1/streamit.pb-c.h"

void rpc_advertised_init(struct rpc_api *api)
{
    const struct rpc_conf *conf = api->conf;
    api->advertise_dialed =
        !address_advertised_host(api->advertised_host, sizeof api->advertised_host,
                                 conf->advertised_host, net_listener_host(conf->host, &conf->tls));
}

/* Parse the address that the client dialed: "host:port", "[::1]:port" or "host".
 * @return false if the client sent none */
static bool dialed_address(const struct rpc_call *rpc, char host[RPC_HOST_SIZE], int32_t *port)
{
    size_t len = strlen(rpc->authority);
    if (len == 0 || len >= RPC_HOST_SIZE) {
        return false;
    }

    memcpy(host, rpc->authority, len + 1);

    /* The last colon begins the port, unless it is a part of an IPv6 address. */
    char *colon = strrchr(host, ':');
    bool bare_ipv6 = colon != NULL && host[0] != '[' && strchr(host, ':') != colon;
    bool has_port = colon != NULL && !bare_ipv6 && colon[1] != '\0' && strchr(colon, ']') == NULL;
    if (has_port) {
        char *end;
        long number = strtol(colon + 1, &end, 10);
        if (*end == '\0' && number > 0 && number <= UINT16_MAX) {
            /* A configured port overrides the dialed one. */
            if (rpc->api->conf->advertised_port <= 0) {
                *port = (int32_t)number;
            }
            *colon = '\0';
        }
    }

    len = strlen(host);
    if (host[0] == '[' && host[len - 1] == ']') { /* fields of an address have no brackets */
        memmove(host, host + 1, len - 2);
        host[len - 2] = '\0';
    }

    /* The client has chosen these bytes, and they go into a string field. */
    return rpc_text_valid((const uint8_t *)host, strlen(host));
}

bool rpc_node_address(const struct rpc_call *rpc, int32_t node_id, char host[RPC_HOST_SIZE],
                      int32_t *port)
{
    const struct rpc_api *api = rpc->api;
    const struct sti_broker *broker = rpc_broker(api);
    struct sti_node_info node = {.struct_size = sizeof node};

    if (node_id != api->host->node->node_id) {
        bool known =
            broker->find_node(api->broker.self, &rpc->request, node_id, host, &node) == STI_OK;
        *port = node.port;
        return known;
    }

    *port = api->advertised_port;
    if (!api->advertise_dialed || !dialed_address(rpc, host, port)) {
        memcpy(host, api->advertised_host, sizeof api->advertised_host);
    }
    return true;
}

char *rpc_leader_hint(const struct rpc_call *rpc, struct net_arena *arena, int32_t node_id)
{
    char host[RPC_HOST_SIZE];
    int32_t port;
    if (node_id < 0 || !rpc_node_address(rpc, node_id, host, &port)) {
        return NULL;
    }

    size_t size = sizeof host + 16; /* with room for brackets and the port */
    char *out = net_arena_alloc(arena, 1, size);
    if (out != NULL) {
        address_format(out, size, host, port);
    }
    return out;
}

int rpc_locate(const struct rpc_api *api, struct sti_location *location)
{
    const struct sti_broker *broker = rpc_broker(api);
    location->struct_size = sizeof *location;
    return broker->locate(api->broker.self, location);
}

void rpc_find_leader_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(FindLeaderRequest, find_leader_request)

    struct rpc_api *api = rpc->api;
    struct sti_node_info node = {.struct_size = sizeof node};
    Streamit__V1__FindLeaderResponse response = STREAMIT__V1__FIND_LEADER_RESPONSE__INIT;
    char host[RPC_HOST_SIZE];
    struct sti_err err;

    sti_err_clear(&err);
    int rc = rpc_broker(api)->find_leader(api->broker.self, &rpc->request, request->topic,
                                          request->partition, &node, &err);
    if (rc == STI_OK && !rpc_node_address(rpc, node.node_id, host, &response.port)) {
        rc = sti_err_set(
            &err, STI_E_UNAVAILABLE, "%s-%d is led by node %d, whose listener %s is not known yet",
            request->topic, (int)request->partition, (int)node.node_id, rpc->request.listener);
    }

    if (rc == STI_OK) {
        response.node_id = node.node_id;
        response.host = host;
        response.leader_epoch = node.leader_epoch;
        rpc_respond(rpc, &response.base);
    } else {
        rpc_finish(rpc, rc, &err);
    }

    rpc_unref(rpc);
}
