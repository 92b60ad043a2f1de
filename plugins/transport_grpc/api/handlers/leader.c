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
#include "rpc.h"

#include "streamit/v1/streamit.pb-c.h"

void gsv_advertised_init(struct gsv *gsv)
{
    const struct gsv_conf *conf = gsv->conf;
    gsv->advertise_dialed = !address_advertised_host(
        gsv->advertised_host, sizeof gsv->advertised_host, conf->advertised_host, conf->host);
}

/* Parse the address that the client dialed: "host:port", "[::1]:port" or "host".
 * @return false if the client sent none */
static bool dialed_address(const struct gsv_rpc *rpc, char host[GSV_HOST_SIZE], int32_t *port)
{
    size_t len = strlen(rpc->authority);
    if (len == 0 || len >= GSV_HOST_SIZE) {
        return false;
    }
    memcpy(host, rpc->authority, len + 1);
    char *colon = strrchr(host, ':');
    bool bare_ipv6 = colon != NULL && host[0] != '[' && strchr(host, ':') != colon;
    bool has_port = colon != NULL && !bare_ipv6 && colon[1] != '\0' && strchr(colon, ']') == NULL;
    if (has_port) {
        char *end;
        long number = strtol(colon + 1, &end, 10);
        if (*end == '\0' && number > 0 && number <= 65535) {
            *port = rpc->gsv->conf->advertised_port > 0 ? *port : (int32_t)number;
            *colon = '\0';
        }
    }
    len = strlen(host);
    if (host[0] == '[' && host[len - 1] == ']') { /* fields of an address have no brackets */
        memmove(host, host + 1, len - 2);
        host[len - 2] = '\0';
    }
    return gsv_text_valid((const uint8_t *)host, strlen(host));
}

bool gsv_node_address(const struct gsv_rpc *rpc, int32_t node_id, char host[GSV_HOST_SIZE],
                      int32_t *port)
{
    const struct gsv *gsv = rpc->gsv;
    const struct sti_broker *broker = gsv_broker(gsv);
    struct sti_node_info node = {.struct_size = sizeof node};
    if (node_id != gsv->host->node->node_id) {
        bool known =
            broker->find_node(gsv->broker.self, &rpc->request, node_id, host, &node) == STI_OK;
        *port = node.port;
        return known;
    }
    *port = gsv->advertised_port;
    if (!gsv->advertise_dialed || !dialed_address(rpc, host, port)) {
        memcpy(host, gsv->advertised_host, sizeof gsv->advertised_host);
    }
    return true;
}

char *gsv_leader_hint(const struct gsv_rpc *rpc, struct net_arena *arena, int32_t node_id)
{
    char host[GSV_HOST_SIZE];
    int32_t port;
    char *out = NULL;
    if (node_id >= 0 && gsv_node_address(rpc, node_id, host, &port)) {
        out = net_arena_alloc(arena, 1, sizeof host + 16);
    }
    if (out != NULL) {
        address_format(out, sizeof host + 16, host, port);
    }
    return out;
}

int gsv_locate(const struct gsv *gsv, struct sti_location *location)
{
    const struct sti_broker *broker = gsv_broker(gsv);
    location->struct_size = sizeof *location;
    return broker->locate(gsv->broker.self, location);
}

void gsv_find_leader_handle(struct gsv_rpc *rpc)
{
    struct gsv *gsv = rpc->gsv;
    struct sti_node_info node = {.struct_size = sizeof node};
    Streamit__V1__FindLeaderResponse response = STREAMIT__V1__FIND_LEADER_RESPONSE__INIT;
    char host[GSV_HOST_SIZE];
    struct sti_err err;
    Streamit__V1__FindLeaderRequest *request =
        gsv_rpc_unpack(rpc, &streamit__v1__find_leader_request__descriptor);
    if (request == NULL) {
        gsv_rpc_unref(rpc);
        return;
    }
    sti_err_clear(&err);
    int rc = gsv_broker(gsv)->find_leader(gsv->broker.self, &rpc->request, request->topic,
                                          request->partition, &node, &err);
    if (rc == STI_OK && !gsv_node_address(rpc, node.node_id, host, &response.port)) {
        rc = sti_err_set(
            &err, STI_E_UNAVAILABLE, "%s-%d is led by node %d, whose listener %s is not known yet",
            request->topic, (int)request->partition, (int)node.node_id, rpc->request.listener);
    }
    if (rc == STI_OK) {
        response.node_id = node.node_id;
        response.host = host;
        response.leader_epoch = node.leader_epoch;
        gsv_rpc_reply(rpc, &response.base);
    } else {
        gsv_rpc_finish(rpc, rc, &err);
    }
    gsv_rpc_unref(rpc);
}
