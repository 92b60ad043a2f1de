/* losses.h -- says what a change would lose. streamit/broker_losses.h has the contract. */
#ifndef STREAMIT_BROKER_LOSSES_LOSSES_H
#define STREAMIT_BROKER_LOSSES_LOSSES_H

#include "broker/common/broker.h"
#include "streamit/broker.h"
#include "streamit/peer.h"

#define BROKER_LOG_LOSSES    "log_losses"
#define BROKER_READER_LOSSES "reader_losses"

struct broker_losses {
    struct fair_queue turns;  /* bounds the previews that count at once, and so their memory */
    struct sti_work *pending; /* previews, and calls of other nodes */
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_losses_init(struct broker *broker, const void *conf);
bool broker_losses_stopped(struct broker *broker, uint32_t deadline_ms);
void broker_losses_fini(struct broker *broker);

/* Implements sti_broker.preview. */
[[nodiscard]] int broker_preview(void *self, struct sti_preview *call, struct sti_err *err);
/* Respond to either of the two peer calls. @thread the peer plugin's */
void broker_losses_serve(struct broker *broker, struct sti_peer_incoming *incoming);

#endif /* STREAMIT_BROKER_LOSSES_LOSSES_H */
