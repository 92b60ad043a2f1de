/* stamp.h -- ties a retained message to one life of its topic.
 *
 * A topic that is created again has the same name, and may have another owner. So the record of a
 * retained message has the header mqtt-topic-id:
 *
 *     0   the ID of the message's topic; zeros: unknown
 *     16  the index of the cluster state that created this topic, with the highest byte first
 *     24  the ID of the topic of the retained messages
 *
 * The index tells a topic that is deleted from one that this node has not heard of yet. The last ID
 * shows a record that a mirror has copied from another cluster, whose IDs mean nothing here. Such a
 * message, and one without the header, belongs to the first topic that this node finds by its name.
 *
 * Any thread may call these functions.
 */
#ifndef STREAMIT_MQTT_STAMP_H
#define STREAMIT_MQTT_STAMP_H

#include "packet.h"

#define STAMP_HEADER "mqtt-topic-id"

enum { TOPIC_ID_BYTES = 16, STAMP_HEADER_BYTES = 40 };

/* All zero while the topic is unknown. */
struct stamp {
    uint8_t id[TOPIC_ID_BYTES];
    uint64_t created_index;
};

bool mqtt_stamp_is_known(const struct stamp *stamp);
/* Set a stamp to the topic that has this name now.
 * @param gateway  NULL: there are no topics
 * @return as sti_gateway.find_topic; after an error the stamp is unchanged */
int mqtt_stamp_find(const struct sti_binding *gateway, const char *topic, struct stamp *stamp);

/* @param store  the stamp of the topic of the retained messages */
void mqtt_stamp_encode(const struct stamp *stamp, const struct stamp *store,
                       uint8_t out[STAMP_HEADER_BYTES]);
struct stamp mqtt_stamp_decode(struct bytes header, const struct stamp *store);

/* The last topic that was looked up, since neighbors in a scan mostly share theirs. It begins with
 * only `gateway`. */
struct stamp_scan {
    const struct sti_binding *gateway;
    const char *topic; /* borrowed */
    int status;        /* of mqtt_stamp_find */
    struct stamp found;
};

/* True if the stamp is that of the topic with this name. An unknown stamp becomes that. */
bool mqtt_stamp_is_current(struct stamp_scan *scan, const char *topic, struct stamp *stamp);

#endif /* STREAMIT_MQTT_STAMP_H */
