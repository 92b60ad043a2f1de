/* streamit/offsets.h -- commits from outside a group. client.h has the rules for all functions. */
#ifndef STREAMIT_OFFSETS_H
#define STREAMIT_OFFSETS_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

struct sti_admin_commit {
    const char *topic;
    const char *metadata; /* at most 4096 bytes, without control characters; NULL: none */
    int64_t offset;       /* of the record to read next */
    int32_t partition;
};

/* Store offsets of a group that has no members, in one request. A missing group is created. Unlike
 * sti_admin_reset_offsets, this does not compare them with the log, and stores no leader epoch.
 * @return STI_OK; STI_E_PRECONDITION (the group has members); STI_E_RESOURCE_EXHAUSTED;
 * STI_E_NO_MEMORY; a request error; or the error of the first refused row, while others may be
 * stored: STI_E_INVALID_ARGUMENT, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION */
STI_NODISCARD STI_CLIENT_API int sti_admin_commit_offsets(struct sti_client *client,
                                                          const char *group,
                                                          const struct sti_admin_commit *rows,
                                                          size_t count, struct sti_err *err);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_OFFSETS_H */
