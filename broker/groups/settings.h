/* settings.h -- the settings of groups: the call that reads and changes them, and the timeouts. */
#ifndef STREAMIT_BROKER_GROUPS_SETTINGS_H
#define STREAMIT_BROKER_GROUPS_SETTINGS_H

#include "streamit/broker_groups.h"
#include "streamit/broker_queues.h"

/* Implements sti_broker.group_settings, which documents it. */
[[nodiscard]] int broker_group_settings(void *self, struct sti_group_settings *call,
                                        struct sti_err *err);

struct broker;

/* The session timeout in ms for the member that sends a poll, or a heartbeat of KIP-848. The
 * member's own wish comes first, then the setting of its group, then the option. @thread any */
uint32_t group_session_ms(struct broker *broker, const struct sti_group_poll *call);
/* The consumer.heartbeat.interval.ms of a group, or 0 if it is not set. @thread any */
uint32_t group_own_interval_ms(struct broker *broker, const char *group);

#endif /* STREAMIT_BROKER_GROUPS_SETTINGS_H */
