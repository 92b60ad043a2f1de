/* locate.h -- finds the node that serves a partition, a group or a transactional id. */
#ifndef STREAMIT_BROKER_LOCATE_H
#define STREAMIT_BROKER_LOCATE_H

#include "streamit/broker.h"

/* Implements sti_broker.locate. */
int broker_locate(void *self, struct sti_location *location);

#endif /* STREAMIT_BROKER_LOCATE_H */
