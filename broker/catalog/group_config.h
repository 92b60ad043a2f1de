/* group_config.h -- the settings of groups, which are entries of the cluster metadata. */
#ifndef STREAMIT_BROKER_CATALOG_GROUP_CONFIG_H
#define STREAMIT_BROKER_CATALOG_GROUP_CONFIG_H

#include "broker/catalog/image.h"
#include "lib/base/units.h"
#include "streamit/plugin.h"

/* Room for dead_letter_principal. A tab and the client's address may follow the principal. */
enum { GROUP_WRITER_SIZE = 384 };

enum group_offset_reset { GROUP_RESET_LATEST, GROUP_RESET_EARLIEST, GROUP_RESET_BY_DURATION };

/* The values that apply to one group. Strings are borrowed from the image. */
struct group_config {
    uint32_t consumer_session_ms, consumer_interval_ms; /* of a consumer group; 0: not set */

    /* The rest applies to a queue group. */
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

/* ---- group_config.c ------------------------------------------------------------------------- */

/* The indexes of the settings, in the order of their keys. They are not stored. */
enum {
    GROUP_CONSUMER_INTERVAL,
    GROUP_CONSUMER_SESSION,
    GROUP_DEAD_LETTER_COPIES,
    GROUP_DEAD_LETTER_TOPIC,
    GROUP_OFFSET_RESET,
    GROUP_DELIVERY_COUNT_LIMIT,
    GROUP_HEARTBEAT_INTERVAL,
    GROUP_ISOLATION_LEVEL,
    GROUP_UNFINISHED_MAX,
    GROUP_LOCK_DURATION,
    GROUP_MAY_RENEW,
    GROUP_RETRY_BACKOFF,
    GROUP_SESSION_TIMEOUT,
    GROUP_SETTING_COUNT
};

/* True for a setting of consumer groups, false for one of queue groups. */
static inline bool group_setting_is_for_consumers(int index)
{
    return index == GROUP_CONSUMER_INTERVAL || index == GROUP_CONSUMER_SESSION;
}

struct group_setting {
    const char *key, *def, *help;
    const char *forms; /* the valid values in words; NULL for a number, which has the next fields */
    int64_t min, max;
    const char *unit; /* see lib/base/units.h */
};

extern const struct group_setting group_settings[GROUP_SETTING_COUNT];
extern const struct group_config group_config_defaults; /* the defaults of that table, parsed */

/* Returns the index of a key, or -1 with STI_E_CONFIG in `err`. */
[[nodiscard]] int group_setting_find(const char *key, struct sti_err *err);
/* Returns a value in its stored form: a number without a unit, which is written to `number`, or a
 * boolean in lower case. Other values, also invalid ones, are returned unchanged. */
const char *group_setting_stored(int index, const char *value, char number[UNITS_TEXT_MAX]);
/* Parse the values of a group, where NULL means the default. `out` borrows from them.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int group_config_parse(const char *const values[GROUP_SETTING_COUNT],
                                     struct group_config *out, struct sti_err *err);

/* ---- group_entries.c, and the encoder in command.c ------------------------------------------ */

enum { CATALOG_GROUPS_MAX = 20000, CATALOG_GROUPS_PER_OWNER_MAX = 1000 };

/* A group for which at least one value is set. It is allocated in one block with its strings. */
struct catalog_group {
    struct catalog_block block; /* must be first */
    const char *name;
    const char *owner; /* the client that set the first value; "": it is not limited */
    const char *values[GROUP_SETTING_COUNT]; /* NULL: not set */
    struct group_config config;
};

struct catalog_group_change {
    const char *name;
    const char *owner, *principal;                        /* of the client that makes the change */
    struct catalog_setting settings[GROUP_SETTING_COUNT]; /* a NULL value restores the default */
    uint32_t setting_count;
};

/* Returns the entry of a group, which lives as long as the image, or NULL. */
const struct catalog_group *catalog_group_find(const struct catalog_image *image, const char *name);
/* True if a setting of queue groups is set for this name. */
bool catalog_group_has_queue_settings(const struct catalog_image *image, const char *name);
/* Iterate over the entries, as catalog_next does over topics. */
const struct catalog_group *catalog_group_next(const struct catalog_image *image,
                                               struct catalog_cursor *at);
/* Returns the verdict that a change would get: STI_OK, STI_E_CONFIG, STI_E_RESOURCE_EXHAUSTED. */
[[nodiscard]] int catalog_check_group(const struct catalog_image *image,
                                      const struct catalog_group_change *change,
                                      struct sti_err *err);
/* Encode a change. Returns bytes that the caller frees, or NULL if out of memory. */
uint8_t *catalog_encode_group(const struct catalog_group_change *change, size_t *len);
/* Get the settings of a group, or the defaults. It allocates nothing. Any thread. */
void group_config_get(const struct catalog_image *image, const char *group,
                      struct group_config *out);

#endif /* STREAMIT_BROKER_CATALOG_GROUP_CONFIG_H */
