/* registry.h -- the interface of streamit-registry.so, the client of a schema registry.
 *
 * A command loads this module when it needs a registry, so that other commands do not need
 * libcurl. It is no plugin: it works only with the command of the same version.
 */
#ifndef STREAMIT_CLI_REGISTRY_H
#define STREAMIT_CLI_REGISTRY_H

#include <jansson.h>
#include <string.h>

#include "lib/serde/serde.h"

struct registry;

/* The strings are borrowed until `close`. */
struct registry_config {
    const char *url;         /* NULL: the cluster's own registry, which `locate` finds */
    const char *ca_file;     /* NULL: the CA certificates of the system */
    const char *credentials; /* USER:PASSWORD, or NULL */
    bool allow_plaintext;    /* credentials may go to another machine without TLS */
    uint32_t timeout_ms;     /* for one schema with all its references */

    /* The rest is for the cluster's own registry. */
    const char *token, *certificate, *key; /* each may be NULL */
    /* Ask the cluster where its registry may be. This is repeated after a connection has failed.
     * The parameters are those of cli_registry_locate. */
    int (*locate)(void *arg, size_t skip, json_t **out, struct sti_err *err);
    void *arg;
};

/* A request of the registry's REST API. */
struct registry_call {
    const char *method;  /* NULL: GET, or POST if there is a body */
    const char *subject; /* it is escaped, and replaces the "*" in the path; or NULL */
    const char *path;    /* without a slash at its start */
    const json_t *body;  /* or NULL */
};

/* @return what is wrong with the URL of a registry, as a constant; NULL if it is valid */
static inline const char *registry_url_check(const char *url)
{
    bool has_scheme = strncmp(url, "http://", 7) == 0 || strncmp(url, "https://", 8) == 0;

    if (!has_scheme || strpbrk(url, "@?# ") != NULL) {
        return "--schema-registry must begin with https:// or http://, and have no user or query";
    }
    return NULL;
}

struct registry_module {
    const char *version; /* the first member in every version */

    /* Sends no request. @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
    int (*open)(const struct registry_config *config, struct registry **out, struct sti_err *err);
    void (*close)(struct registry *registry);

    /* Get a schema, for serde_schema_unref. It may wait for the registry.
     * @param is_guess  the data may only look like an id. After many such ids that the registry
     *                  lacks, it is not asked for new ones for a while.
     * @return STI_OK; STI_E_NOT_FOUND: no such id; or another error with the reason @thread any */
    int (*find)(struct registry *registry, const struct sti_schema_id *id, bool is_guess,
                struct serde_schema **out, struct sti_err *err);

    /* Like serde_reader.find_owner, after `find` has returned that schema. @thread any */
    int (*find_owner)(struct registry *registry, const struct sti_schema_id *id, const char *topic,
                      bool is_key, enum sti_schema_owner *out, struct sti_err *err);

    /* Request the id of the latest version of a subject.
     * @return STI_OK, STI_E_NOT_FOUND, STI_E_UNAVAILABLE @thread any */
    int (*latest)(struct registry *registry, const char *subject, uint32_t *id,
                  struct sti_err *err);

    /* Send a request. An error has the start of the registry's message.
     * @param out  returned, also after an error: the response, or NULL if it is not JSON
     * @return STI_OK, or the code that fits the HTTP status or the failure @thread any */
    int (*call)(struct registry *registry, const struct registry_call *call, json_t **out,
                struct sti_err *err);
};

__attribute__((visibility("default"))) extern const struct registry_module registry_module;

#endif /* STREAMIT_CLI_REGISTRY_H */
