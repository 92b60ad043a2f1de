/* claims.h -- the topics that plugins have claimed. Any thread. */
#ifndef STREAMIT_BROKER_TOPICS_CLAIMS_H
#define STREAMIT_BROKER_TOPICS_CLAIMS_H

#include "broker/topics/topics.h"

/* A topic as a plugin needs it. Everything is borrowed. */
struct broker_claim {
    const char *instance, *name;
    int32_t partitions; /* 0: any number */
    uint32_t setting_count;
    const struct sti_config_entry *settings; /* checked */
    struct list_node node;                   /* of a reservation. @locks claims.mu */
};

void broker_claims_init(struct broker *broker);
void broker_claims_fini(struct broker *broker);
/* Tell this file of a topic that is new or altered. It may be called under admin_mu. */
void broker_claims_note(struct broker *broker, const struct catalog_topic *topic);

/* Begin and end a reservation: see sti_gateway.reserve_topic. `claim` is borrowed in between. */
void broker_claim_reserve(struct broker *broker, struct broker_claim *claim);
void broker_claim_unreserve(struct broker *broker, struct broker_claim *claim);
/* True if no client may create this topic by using it. */
bool broker_claim_is_reserved(struct broker *broker, const char *name);

/* Encode the command that claims a topic, also after a release.
 * @return the caller frees it; NULL if the topic has this claim, or that of another plugin */
uint8_t *broker_claim_command(struct broker *broker, const struct catalog_topic *topic,
                              const struct broker_claim *claim, size_t *len);
/* Encode the command that releases a topic. @return the caller frees it */
uint8_t *broker_release_command(const struct catalog_topic *topic, size_t *len);

/* Fail if a topic belongs to the node or to a plugin.
 * @param what  is lost: "it" or "its records"
 * @return STI_OK, STI_E_INVALID_ARGUMENT (the node), STI_E_PRECONDITION (a plugin) */
[[nodiscard]] int broker_claim_check_deletion(struct broker *broker, const char *name,
                                              const char *what, struct sti_err *err);
/* Fail if an alteration takes something away on which the plugin of a topic depends.
 * @param draft  the topic with its new settings
 * @return STI_OK, STI_E_INVALID_ARGUMENT; call->refused is set */
[[nodiscard]] int broker_claim_check_alteration(struct broker *broker,
                                                struct sti_topic_change *call,
                                                const struct catalog_topic *topic,
                                                const struct catalog_topic *draft,
                                                struct sti_err *err);

/* Encode the command that gives a topic one replica on each broker that is up, up to three.
 * @return the caller frees it; NULL if the topic has them, or its replicas are being moved */
uint8_t *broker_more_replicas_command(struct broker *broker, const struct catalog_image *image,
                                      const struct catalog_topic *topic, size_t *len);

#endif /* STREAMIT_BROKER_TOPICS_CLAIMS_H */
