/* streamit/broker_settings.h -- what "streamit.broker" tells about a topic setting besides its
 * value, so that a tool can build a form. broker.h has the rules for all calls.
 *
 * describe_settings visits the member `config` of a struct sti_topic_setting. With the name NULL it
 * needs no permission, and visits only what the reference documents: each setting has its built-in
 * default, whatever the node and the cluster have chosen.
 */
#ifndef STREAMIT_BROKER_SETTINGS_H
#define STREAMIT_BROKER_SETTINGS_H

#include "streamit/broker.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Its own pointers stay valid while the broker is loaded. */
struct sti_topic_setting {
    struct sti_topic_config config; /* first; its struct_size is that of the whole struct */
    const char *meaning;            /* the help, also if config.help says "No effect" */
    const char *builtin;            /* the default as a user would write it, or "auto" */
    const char *unit;               /* of a whole number: "ms" or "bytes"; otherwise NULL */
    const char *const *choices;     /* all valid values, terminated by NULL; or NULL */
    const char *interface;          /* the value names an instance with this interface; or NULL */
    int64_t min, max;               /* of a whole number; otherwise both are 0 */
    uint32_t rank;                  /* from 1 among the settings that most users need; others: 0 */
    uint32_t is_cluster_only;       /* 1: a single topic cannot have it */
};

/* @return the setting that `config` is a part of, or NULL if the broker has visited only a value */
static inline const struct sti_topic_setting *
sti_topic_setting_of(const struct sti_topic_config *config)
{
    if (config->struct_size < sizeof(struct sti_topic_setting)) {
        return NULL;
    }
    return (const struct sti_topic_setting *)(const void *)config;
}

#ifdef __cplusplus
}
#endif

#endif /* STREAMIT_BROKER_SETTINGS_H */
