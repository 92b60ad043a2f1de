/* discovery.c -- asks a cluster where its own schema registry is.
 *
 * A node knows the port of its registry, but not always a host name that works for this client: it
 * may listen on all addresses, or run in a container. So the hosts of --server are candidates too.
 * registry/rest.c finds out which candidate belongs to the cluster.
 */
#include "discovery.h"

#include <string.h>

#include "call.h"
#include "lib/base/address.h"

static void url_add(json_t *urls, const json_t *listener, const char *host)
{
    char address[CLI_ADDRESS_SIZE];
    address_format(address, sizeof address, host,
                   (int)json_integer_value(json_object_get(listener, "port")));
    json_t *url = json_sprintf(
        "%s://%s", json_is_true(json_object_get(listener, "tls")) ? "https" : "http", address);

    for (size_t i = 0; i < json_array_size(urls); i++) {
        if (json_equal(json_array_get(urls, i), url)) {
            json_decref(url);
            return;
        }
    }
    (void)json_array_append_new(urls, url);
}

/* Add the hosts of a list such as "a:8080,[::1]:8080,b". libstreamit has checked it. */
static void servers_add(json_t *urls, const json_t *listener, const char *servers)
{
    for (const char *at = servers + strspn(servers, ", "); *at != '\0'; at += strspn(at, ", ")) {
        bool is_ipv6 = at[0] == '[';
        char host[256];

        at += is_ipv6;
        (void)snprintf(host, sizeof host, "%.*s", (int)strcspn(at, is_ipv6 ? "]" : ":, "), at);
        url_add(urls, listener, host);
        at += strcspn(at, ",");
    }
}

static void listener_add(json_t *urls, const json_t *listener, const char *servers)
{
    const char *host = json_string_value(json_object_get(listener, "host"));

    /* A single server has most likely given the response. Of several, any may be down. */
    if (strchr(servers, ',') == NULL) {
        servers_add(urls, listener, servers);
    }
    if (host != NULL && host[0] != '\0') {
        url_add(urls, listener, host);
    }
    servers_add(urls, listener, servers);
}

/* The rest of a list of servers after `count` of them. It may be empty. */
static const char *servers_after(const char *servers, size_t count)
{
    const char *at = servers + strspn(servers, ", ");

    for (; count > 0 && *at != '\0'; count--) {
        at += strcspn(at, ",");
        at += strspn(at, ", ");
    }
    return at;
}

/* Nodes on one machine have different ports, and each knows only its own. */
static int listeners_ask(const struct cli *cli, size_t skip, json_t **out, struct sti_err *err)
{
    Streamit__V1__ListPluginsRequest request = STREAMIT__V1__LIST_PLUGINS_REQUEST__INIT;
    struct cli later = *cli;

    request.only_http = true;
    later.server = servers_after(cli->server, skip);
    if (skip > 0 && later.server[0] != '\0' && cli_client_new(&later, &later.client) == CLI_OK) {
        int rc = cli_try_call(&later, "ListPlugins", &request.base, STI_CALL_IDEMPOTENT, out, err);
        sti_client_free(later.client);
        if (rc == STI_OK) {
            return rc;
        }
    }
    return cli_try_call(cli, "ListPlugins", &request.base, STI_CALL_IDEMPOTENT, out, err);
}

int cli_registry_locate(const struct cli *cli, size_t skip, json_t **out, struct sti_err *err)
{
    json_t *response;

    *out = NULL;
    int rc = listeners_ask(cli, skip, &response, err);
    if (rc != STI_OK) {
        return rc;
    }

    const json_t *instances = json_object_get(response, "instances");
    json_t *urls = json_array();
    for (size_t i = 0; i < json_array_size(instances); i++) {
        const json_t *listener = json_array_get(instances, i);
        const char *handler = json_string_value(json_object_get(listener, "handler"));
        if (handler != NULL && strcmp(handler, "schema_registry") == 0 &&
            json_integer_value(json_object_get(listener, "port")) > 0) {
            listener_add(urls, listener, cli->server);
        }
    }

    if (json_array_size(urls) > 0) {
        *out = json_pack("{s:O,s:O,s:b}", "cluster_id", json_object_get(response, "cluster_id"),
                         "urls", urls, "has_more", *servers_after(cli->server, skip + 1) != '\0');
    }
    json_decref(urls);
    json_decref(response);

    return *out != NULL
               ? STI_OK
               : sti_err_set(err, STI_E_UNSUPPORTED,
                             "the node has no schema registry: use --schema-registry URL, or add "
                             "the plugin schema_registry and a transport_http with handler = "
                             "\"schema_registry\" to each node");
}
