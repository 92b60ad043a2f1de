/* probe.c -- the steps of the probe. See probe.h. */
#include "probe.h"

/* Prepare the PUT of the current kind and step. @return false if libcrypto lacks that kind */
static bool prepare_put(struct s3_probe *probe)
{
    struct s3_checksum *sum = &probe->request->checksum;
    s3_checksum_begin(sum, probe->kind);
    s3_checksum_add(sum, S3_PROBE_CONTENT,
                    strlen(S3_PROBE_CONTENT) - (probe->step == S3_PROBE_WRONG ? 1 : 0));
    return s3_checksum_end(sum);
}

void s3_probe_begin(struct s3_probe *probe, struct s3_request *request, const char *disk_id)
{
    *probe = (struct s3_probe){.request = request, .kind = S3_CRC32C, .step = S3_PROBE_RIGHT};
    (void)snprintf(probe->key, sizeof probe->key, "probe/%.32s", disk_id);
    request->op = OBJECT_PUT;
    request->key = probe->key;
    (void)prepare_put(probe); /* CRC-32C cannot fail */
}

/* True if the server has found that the checksum is wrong. The codes differ between servers. */
static bool is_mismatch(const struct s3_request *request)
{
    const char *code = request->error.code;
    return request->http_status == 400 &&
           (strstr(code, "Digest") != NULL || strstr(code, "Mismatch") != NULL ||
            strstr(code, "Checksum") != NULL);
}

/* @return true if another PUT is prepared; false if probe->err has the result */
static bool next_put(struct s3_probe *probe, int status)
{
    const struct s3_request *request = probe->request;

    if (probe->step == S3_PROBE_RIGHT && status == STI_OK) {
        probe->step = S3_PROBE_WRONG;
        if (prepare_put(probe)) {
            return true;
        }
    } else if (probe->step == S3_PROBE_WRONG && is_mismatch(request)) {
        sti_err_clear(&probe->err);
        return false;
    }

    probe->err = request->err;
    if (status == STI_OK) {
        (void)sti_err_set(&probe->err, STI_E_UNAVAILABLE,
                          "the server verifies no checksum (CRC-32C, SHA-256, MD5), so uploads are "
                          "not safe; is `endpoint` an S3 server?");
    } else if (request->http_status != 400 && request->http_status != 501) {
        return false; /* the failure has nothing to do with this kind */
    }

    probe->step = S3_PROBE_RIGHT;
    while (++probe->kind < S3_KINDS) {
        if (prepare_put(probe)) {
            return true;
        }
    }

    return false;
}

bool s3_probe_next(struct s3_probe *probe, int status)
{
    struct s3_request *request = probe->request;
    if (probe->step == S3_PROBE_REMOVE) {
        return false; /* after a failure, the next probe deletes the object */
    }

    probe->has_object |= request->moved > 0 && request->http_status < 300;
    if (next_put(probe, status)) {
        return true;
    }

    probe->step = S3_PROBE_REMOVE;
    request->op = OBJECT_REMOVE;
    return probe->has_object;
}
