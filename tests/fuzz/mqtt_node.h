/* mqtt_node.h -- a node for the plugin mqtt, without threads or chance: a host with a queue of
 * tasks and a clock that only `mqtt_node_run` moves, and a gateway whose topics are arrays.
 *
 * The topics t, r and f have two partitions with the same records, of which retention has deleted
 * the first. All bytes of the ID of t are 1, of r 2, and of f 3. The plugin's own topics exist too.
 */
#ifndef STREAMIT_FUZZ_MQTT_NODE_H
#define STREAMIT_FUZZ_MQTT_NODE_H

#include "streamit/gateway.h"

enum mqtt_node_topic { TOPIC_T, TOPIC_R, TOPIC_F, TOPIC_RETAINED, TOPIC_SESSIONS, TOPIC_COUNT };

extern const struct sti_host mqtt_node_host;

/* @param denies  no client may read a topic */
void mqtt_node_init(bool denies);
/* The plugin must be destroyed. */
void mqtt_node_fini(void);

/* Run the tasks, and the timers of the next second. */
void mqtt_node_run(void);
/* Whether a task runs as soon as it is posted, for calls of the plugin that wait for one. */
void mqtt_node_run_at_once(bool at_once);

/* Add a copy of a record. Each part has its own allocation, so a sanitizer finds an overrun. */
void mqtt_node_append(enum mqtt_node_topic topic, const struct sti_record *record);
int64_t mqtt_node_end(enum mqtt_node_topic topic);

#endif /* STREAMIT_FUZZ_MQTT_NODE_H */
