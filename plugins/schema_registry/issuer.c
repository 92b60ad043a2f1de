/* issuer.c -- see issuer.h. */
#include "issuer.h"

#include <fcntl.h>
#include <limits.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/schemas.h"

enum { GAP_MIN = 1000, GAP_RANGE = 100000 };

void sr_issuer_init(struct sr_issuer *issuer, const struct sti_host *host)
{
    char path[PATH_MAX];
    struct statx file = {0};

    /* The file is empty, and need not be durable: its loss only causes a gap. */
    if (host->node->data_dir != NULL) {
        (void)snprintf(path, sizeof path, "%s/%s.issuer", host->node->data_dir, host->instance);
        int fd = open(path, O_RDONLY | O_CREAT | O_CLOEXEC, 0600);
        if (fd >= 0) {
            (void)statx(fd, "", AT_EMPTY_PATH, STATX_INO | STATX_CTIME, &file);
            (void)close(fd);
        }
    }

    (void)snprintf(issuer->folder, sizeof issuer->folder, "%016llx.%016llx.%08x",
                   (unsigned long long)file.stx_ino, (unsigned long long)file.stx_ctime.tv_sec,
                   file.stx_ctime.tv_nsec);
}

void sr_issuer_set_topic(struct sr_issuer *issuer, const struct sti_host *host,
                         const uint8_t topic_id[16])
{
    char cluster[STI_CLUSTER_ID_LEN + 1], topic[STI_GUID_TEXT_SIZE];

    host->cluster_id(host->ctx, cluster);
    (void)snprintf(issuer->text, sizeof issuer->text, "%s.%s/%d/%s", cluster,
                   sti_guid_format(topic_id, topic), host->node->node_id, issuer->folder);
    issuer->topic_len = strcspn(issuer->text, "/") + 1;
    issuer->node_len = strlen(issuer->text) - strlen(issuer->folder);
}

void sr_signatures_note(struct sr_signatures *signatures, const struct sr_issuer *issuer,
                        const struct sti_record *record)
{
    const uint8_t *pos = record->headers, *value;
    const char *name;
    uint32_t name_len;
    int64_t len;

    signatures->has_records = signatures->is_foreign = true;
    while (record->header_count > 0 &&
           sti_record_header_next(&pos, record->headers + record->headers_len, &name, &name_len,
                                  &value, &len) == STI_OK) {
        if (name_len != strlen(SR_ISSUER_HEADER) || memcmp(name, SR_ISSUER_HEADER, name_len) != 0 ||
            len < (int64_t)issuer->topic_len ||
            memcmp(value, issuer->text, issuer->topic_len) != 0) {
            continue;
        }

        signatures->is_foreign = false;
        if (len >= (int64_t)issuer->node_len &&
            memcmp(value, issuer->text, issuer->node_len) == 0) {
            signatures->is_signed = (size_t)len == strlen(issuer->text) &&
                                    memcmp(value, issuer->text, (size_t)len) == 0;
        }
    }
}

bool sr_signatures_are_behind(const struct sr_signatures *signatures, const struct sti_host *host)
{
    if (!signatures->has_records) {
        return STI_HAS(host, provider_count) && host->provider_count(host->ctx, STI_SITE_ID) > 0;
    }
    return signatures->is_foreign || !signatures->is_signed;
}

int32_t sr_issuer_gap(const struct sti_host *host)
{
    uint32_t random;

    host->random(host->ctx, &random, sizeof random);
    return GAP_MIN + (int32_t)(random % GAP_RANGE);
}
