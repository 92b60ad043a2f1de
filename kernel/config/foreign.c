/* foreign.c -- recognises the file of another broker by the keys with which its lines begin. */
#include "kernel/config/foreign.h"

#include <fnmatch.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

/* The keys, as patterns for FNM_EXTMATCH. No key of StreamIt has a dot. */
#define OWN_KEYS      "@(node|broker|plugins)"
#define REDPANDA_KEYS "redpanda"
#define KAFKA_KEYS                                                                                 \
    "@(listeners|node.id|process.roles|broker.id|broker.rack|"                                     \
    "@(advertised|auto|controller|default|inter|listener|log|num|offsets|sasl|zookeeper).*)"

static bool is_one_of(const char *key, const char *pattern)
{
    return fnmatch(pattern, key, FNM_EXTMATCH) == 0;
}

const char *kernel_config_foreign_kind(const char *text)
{
    const char *kind = NULL;

    for (const char *line = text; *line != '\0'; line += strcspn(line, "\n")) {
        line += strspn(line, " \t\r\n");

        /* A comment gives a key that starts with its sign, and so matches nothing. */
        char key[64];
        size_t len = strcspn(line, " \t\r\n=:");
        (void)snprintf(key, sizeof key, "%.*s", (int)len, line);

        char after = line[len + strspn(line + len, " \t")];
        if (after != '=' && after != ':') {
            continue;
        }

        if (is_one_of(key, OWN_KEYS)) {
            return NULL;
        }
        if (is_one_of(key, REDPANDA_KEYS)) {
            return "a redpanda.yaml";
        }
        if (is_one_of(key, KAFKA_KEYS)) {
            kind = "a Kafka server.properties";
        }
    }
    return kind;
}
