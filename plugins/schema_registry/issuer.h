/* issuer.h -- notices that the topic _schemas may lack ids that are in use.
 *
 * That is so in a mirrored copy, and in a restored backup: the original may have given out more ids.
 * So a registry that is sure of the highest id signs its records with a header:
 *
 *     streamit-issuer: CLUSTER_ID.TOPIC_ID/NODE_ID/FOLDER
 *
 * FOLDER is the inode and the change time of a file in the node's data folder, which a copy does not
 * keep. The topic is *behind* if its last record is not signed for this cluster and topic, or if the
 * last signature of this node is missing or has another FOLDER. The next new id then follows a gap.
 * Its size is random, because the original, or another copy, may have left one too.
 *
 * An empty topic is behind only at a remote site, whose producers may remember the ids of a lost disk.
 */
#ifndef SCHEMA_REGISTRY_ISSUER_H
#define SCHEMA_REGISTRY_ISSUER_H

#include "streamit/gateway.h"

#define SR_ISSUER_HEADER "streamit-issuer"

/* The signature of this node. */
struct sr_issuer {
    char text[160];
    size_t topic_len, node_len; /* of its first field, and of the first two, with their slashes */
    char folder[64];
};

/* What the records of a topic have shown. All zero for an empty one. */
struct sr_signatures {
    bool has_records, is_foreign;
    bool is_signed; /* the last signature of this node has its FOLDER */
};

/* Set `folder`, and create its file if necessary. For the plugin's `start`. */
void sr_issuer_init(struct sr_issuer *issuer, const struct sti_host *host);
/* Set the rest, before the topic is read. */
void sr_issuer_set_topic(struct sr_issuer *issuer, const struct sti_host *host,
                         const uint8_t topic_id[16]);
/* Take the next record of the topic. */
void sr_signatures_note(struct sr_signatures *signatures, const struct sr_issuer *issuer,
                        const struct sti_record *record);
bool sr_signatures_are_behind(const struct sr_signatures *signatures, const struct sti_host *host);

/* The number of ids to skip in a topic that is behind. */
int32_t sr_issuer_gap(const struct sti_host *host);

#endif
