/* group_config.h -- the settings of groups, which are entries of the cluster metadata. */
#ifndef STREAMIT_BROKER_CATALOG_GROUP_CONFIG_H
#define STREAMIT_BROKER_CATALOG_GROUP_CONFIG_H

#include "broker/catalog/image.h"

enum group_offset_reset { GROUP_RESET_LATEST, GROUP_RESET_EARLIEST, GROUP_RESET_BY_DURATION };

/* The values that apply to one group. Strings are borrowed from the image. */
struct group_config {
    enum group_offset_reset offset_reset;
    int64_t offset_reset_ms; /* with GROUP_RESET_BY_DURATION: the age of the first record */
    uint32_t lock_ms, retry_backoff_ms, session_timeout_ms, heartbeat_interval_ms;
    uint32_t delivery_count_limit;
    uint32_t unfinished_max; /* share.partition.max.record.locks */
    bool may_renew;
    bool dead_letter_copies;           /* a dead letter has the key and the value */
    const char *dead_letter_topic;     /* "": none */
    const char *dead_letter_principal; /* who has last changed one of these two settings */
};

/* Get the settings of a group, or the defaults. It allocates nothing. Any thread. */
void group_config_get(const struct cat_image *image, const char *group, struct group_config *out);

#endif /* STREAMIT_BROKER_CATALOG_GROUP_CONFIG_H */
