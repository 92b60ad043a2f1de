/* retired.c -- the table of renamed and removed options; see retired.h. */
#include "kernel/config/retired.h"

#include <fnmatch.h>
#include <string.h>

static const struct krn_retired rows[] = {
    {"metrics_prom", "address", .successor = "host"},
    {"metrics_prom", "answer_bytes_max", .successor = "response_bytes_max"},
    {"metrics_prom", "connections_per_ip_max", .successor = "connections_per_address_max"},
    {"replication_isr", "catch_up_bytes_per_second", .successor = "catch_up_bytes_per_s"},
};

const struct krn_retired *krn_retired_find(const char *plugin, const char *key)
{
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        if (strcmp(rows[i].key, key) == 0 && fnmatch(rows[i].plugins, plugin, FNM_EXTMATCH) == 0) {
            return &rows[i];
        }
    }
    return NULL;
}
