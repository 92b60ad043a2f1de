/* probe.h -- finds the cheapest checksum that the server verifies.
 *
 * Some servers ignore a checksum that they do not know, and would store corrupted data. For each
 * kind, the probe sends a PUT with the right checksum and one with a wrong checksum. The server
 * must accept the first and refuse the second. At the end the probe deletes its object.
 *
 * The probe only decides what to send next. Its owner runs the request.
 */
#ifndef STREAMIT_OBJECTS_S3_PROBE_H
#define STREAMIT_OBJECTS_S3_PROBE_H

#include "request.h"

struct s3_probe {
    struct s3_request *request;
    enum { S3_PROBE_RIGHT, S3_PROBE_WRONG, S3_PROBE_REMOVE } step;
    bool has_object; /* the server may have stored it */
    char key[48];
    enum s3_checksum_kind kind; /* the result, if err.code is STI_OK */
    struct sti_err err;
};

/* Prepare the first request. The key is the same for all probes of a node, so an object that a
 * crash has left is deleted by the next probe. */
void s3_probe_begin(struct s3_probe *probe, struct s3_request *request, const char *disk_id);
/* Take the result of the request. @return true if the next request is prepared; false at the end */
bool s3_probe_next(struct s3_probe *probe, int status);

#endif /* STREAMIT_OBJECTS_S3_PROBE_H */
