/* registry.h -- asks the centre's schema registry for the ID of a schema, and registers a new one.
 *
 *     look it up --404--> register it --> look it up, for its version
 *
 * So a site needs no right to write if the centre has its schemas. One call runs at a time. No function
 * waits for the network: the forwarder's steps drive libcurl.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_REGISTRY_H
#define STREAMIT_FORWARDER_KAFKA_REGISTRY_H

#include <curl/curl.h>
#include <jansson.h>
#include <stdbool.h>

#include "streamit/status.h"

/* The options; each may be NULL. */
struct fwd_registry_conf {
    const char *url, *credentials, *ca_file;
};

/* All zero except `conf` while no call runs. */
struct fwd_registry {
    const struct fwd_registry_conf *conf;
    CURLM *multi;
    CURL *curl;
    struct curl_slist *headers;
    char *subject; /* escaped */
    bool asks_subjects;
    int request_count;
    char *response;
    size_t response_len;
    char reason[CURL_ERROR_SIZE];
};

/* @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int fwd_registry_check_url(const char *url, struct sti_err *err);
/* Begin a call.
 * @param schema  the body of the requests; borrowed. NULL: `subject` is an ID, and the call only asks
 *                which subjects have it
 * @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int fwd_registry_begin(struct fwd_registry *registry, const char *subject,
                                     const json_t *schema, struct sti_err *err);
/* Let the call go on. With any other result than STI_E_WOULD_BLOCK, it has ended.
 * @param answer  returned with STI_OK, and the caller's: {"id", "version"} and perhaps "guid", or the
 *                array of subjects
 * @return STI_OK, STI_E_WOULD_BLOCK, STI_E_UNAVAILABLE */
[[nodiscard]] int fwd_registry_poll(struct fwd_registry *registry, json_t **answer,
                                    struct sti_err *err);
/* End the call, if there is one. */
void fwd_registry_cancel(struct fwd_registry *registry);

#endif /* STREAMIT_FORWARDER_KAFKA_REGISTRY_H */
