/* rest.h -- sends requests to a schema registry: one with a known URL, or the cluster's own. One
 * thread at a time may use it. */
#ifndef STREAMIT_CLI_REST_H
#define STREAMIT_CLI_REST_H

#include "lib/https/https.h"
#include "registry.h"

struct rest {
    const struct registry_config *config; /* borrowed */
    struct https_worker https;
    char *found_url; /* of the cluster's own registry; NULL: it must be located */
    json_t *failed;  /* an object whose keys are the URLs that have failed; they are tried last */
    bool has_others; /* if found_url fails, another node can be asked */
    struct sti_err search_failure;
    int64_t search_at_ms; /* until then, that failure is repeated */
};

struct rest_request {
    struct registry_call call;
    size_t bytes_max;    /* of the response */
    int64_t deadline_ms; /* by rest_now_ms */
    size_t received;     /* out: the bytes of the response */
};

/* @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int rest_init(struct rest *rest, const struct registry_config *config,
                            struct sti_err *err);
void rest_fini(struct rest *rest);
/* Like registry_module.call. */
[[nodiscard]] int rest_send(struct rest *rest, struct rest_request *request, json_t **out,
                            struct sti_err *err);

/* False if a password or token would go over the network in clear, and that is not allowed. */
bool rest_may_log_in(const struct registry_config *config, const char *url);
/* The monotonic time. */
int64_t rest_now_ms(void);

#endif /* STREAMIT_CLI_REST_H */
