/* config_names.h -- Kafka's names, types and sources for the settings of topics, nodes and groups. */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_CONFIG_NAMES_H
#define STREAMIT_TRANSPORT_KAFKA_API_CONFIG_NAMES_H

#include "streamit/broker.h"

enum { KFK_CONFIGS_MAX = 80 }; /* more than any resource has */

enum kfk_config_resource {
    KFK_CONFIG_OF_TOPIC = 2,
    KFK_CONFIG_OF_BROKER = 4,
    KFK_CONFIG_OF_GROUP = 32
};

enum kfk_config_type {
    KFK_CONFIG_BOOLEAN = 1,
    KFK_CONFIG_STRING = 2,
    KFK_CONFIG_INT = 3,
    KFK_CONFIG_LONG = 5,
    KFK_CONFIG_DOUBLE = 6,
    KFK_CONFIG_LIST = 7
};

enum {
    KFK_CONFIG_RATE = 1,  /* a throttled rate: only a broker has it */
    KFK_CONFIG_IF_SET = 2 /* Kafka shows it only if it is set */
};

/* A setting that both Kafka and StreamIt have. */
struct kfk_config_name {
    const char *key;    /* of a topic or a group, and in StreamIt */
    const char *broker; /* the name of its default at a broker; NULL: there is none */
    int8_t type;        /* enum kfk_config_type */
    uint8_t flags;      /* KFK_CONFIG_* */
};

/* Those of topics, and of groups. Each ends with a row whose key is NULL. */
extern const struct kfk_config_name kfk_config_names[], kfk_group_config_names[];

/* These return NULL if there is no such setting. */
const struct kfk_config_name *kfk_group_config_by_key(const char *key);
const struct kfk_config_name *kfk_config_by_key(const char *key);
const struct kfk_config_name *kfk_config_by_broker_name(const char *name);

/* Kafka's number for an enum sti_config_source. */
int8_t kfk_config_source(int source);
/* The enum sti_config_source to show for a setting of a topic, or -1 to leave it out.
 * @param name  the result of kfk_config_by_key */
int kfk_config_shown_source(const struct sti_topic_config *config,
                            const struct kfk_config_name *name);
/* The node id in the name of a broker resource; -1 if it is not a number. */
int32_t kfk_config_node_id(const char *name);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_CONFIG_NAMES_H */
