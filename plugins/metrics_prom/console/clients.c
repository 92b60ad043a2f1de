/* clients.c -- the query that lists the busiest clients. The broker checks the permission. */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"

static json_t *client_of(const struct sti_client_info *client)
{
    const double *rates = client->rates;

    return json_pack(
        "{s:o,s:o,s:o,s:o,s:o,s:o,s:I,s:I,s:f,s:f,s:f,s:f}", "id", console_text(client->client_id),
        "user", console_text(client->principal), "address", console_text(client->address),
        "listener", console_text(client->listener), "software", console_text(client->software),
        "refusal", console_text(client->refusal), "refusal_ms", (json_int_t)client->refusal_age_ms,
        "connections", (json_int_t)client->connections, "requests", rates[STI_USAGE_REQUESTS], "in",
        rates[STI_USAGE_BYTES_IN], "out", rates[STI_USAGE_BYTES_OUT], "producers",
        rates[STI_USAGE_PRODUCERS]);
}

static void on_clients(struct sti_list_clients *call)
{
    struct console_query *q = call->user;
    json_t *clients = json_array(), *missing = json_array();

    for (uint32_t i = 0; i < call->client_count; i++) {
        (void)json_array_append_new(clients, client_of(call->clients[i]));
    }
    for (uint32_t i = 0; i < call->missing_count; i++) {
        (void)json_array_append_new(missing, json_integer(call->missing[i].node_id));
    }

    json_t *out = json_pack("{s:o,s:o,s:b}", "clients", clients, "missing_nodes", missing,
                            "has_more", (int)call->has_more);
    free(call);
    console_finish(q, out);
}

void console_clients(struct console_query *q)
{
    struct sti_list_clients *call = xmalloc(sizeof *call);
    struct sti_err err = {0};

    *call = (struct sti_list_clients){.struct_size = sizeof *call,
                                      .order = STI_CLIENTS_BY_LOAD,
                                      .request = &q->request,
                                      .limit = STI_CLIENTS_MAX,
                                      .done = on_clients,
                                      .user = q};

    int rc = console_broker(q)->list_clients(q->console->broker.self, call, &err);
    if (rc != STI_OK) {
        free(call);
        console_fail(q, rc, &err);
    }
}
