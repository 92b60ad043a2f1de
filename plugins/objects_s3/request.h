/* request.h -- one HTTP request to S3: how it is built, and what its response means.
 *
 * A request is all zero at first, apart from the fields that its owner sets. It can be opened again
 * after it was closed: for the next page of a list, or with new credentials.
 *
 * Threads. Only the thread of the plugin.
 */
#ifndef STREAMIT_OBJECTS_S3_REQUEST_H
#define STREAMIT_OBJECTS_S3_REQUEST_H

#include <curl/curl.h>

#include "address.h"
#include "checksum.h"
#include "credentials.h"
#include "lib/base/buffer.h"
#include "lib/https/https.h"
#include "lib/objects/calls.h"
#include "xml.h"

#define S3_PROBE_CONTENT "StreamIt tests which checksums this server verifies.\n"

/* What all requests of an instance share. */
struct s3_client {
    const struct s3_conf *conf;
    struct s3_address address;
    struct s3_credentials credentials;
};

struct s3_request {
    /* The owner sets these. */
    const struct s3_client *client;
    struct object_job *job; /* NULL for the probe, whose PUT sends S3_PROBE_CONTENT */
    enum object_op op;
    const char *key;
    struct s3_checksum checksum; /* put */

    /* Results. */
    long http_status;      /* 0: no response */
    struct s3_error error; /* of a status from 300 on */
    struct sti_err err;
    char token[S3_TEXT_BYTES]; /* list: names the next page; "" after the last one */
    uint64_t moved;            /* bytes of the object that were sent or received */

    CURL *curl; /* while it is open */
    struct curl_slist *headers;
    uint64_t expected;  /* get: the length of the range, once the response has told it */
    struct buffer body; /* of an error or a page */
    char curl_error[CURL_ERROR_SIZE];
    char session_start[9]; /* of the session token that was sent; it may be renewed meanwhile */
};

/* Create request->curl, whose CURLOPT_PRIVATE is the request. Close it also after an error.
 * @return STI_OK; STI_E_NO_MEMORY, in request->err */
[[nodiscard]] int s3_request_open(struct s3_request *request);
/* Interpret the end of the transfer. For a list this visits the objects of the page.
 * @return the status for object_job_finish; an error is in request->err */
int s3_request_result(struct s3_request *request, CURLcode code);
/* True if the server has refused the credentials. */
bool s3_request_is_denied(const struct s3_request *request);
/* Free the handle and the buffers. The results stay. */
void s3_request_close(struct s3_request *request);

#endif /* STREAMIT_OBJECTS_S3_REQUEST_H */
