/* settings.h -- the call that reads and changes the settings of groups. */
#ifndef STREAMIT_BROKER_GROUPS_SETTINGS_H
#define STREAMIT_BROKER_GROUPS_SETTINGS_H

#include "streamit/broker_queues.h"

/* Implements sti_broker.group_settings, which documents it. */
int broker_group_settings(void *self, struct sti_group_settings *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_GROUPS_SETTINGS_H */
