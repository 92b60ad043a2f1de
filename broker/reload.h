/* reload.h -- the broker's part in a reload: see lib/base/reload.h. */
#ifndef STREAMIT_BROKER_RELOAD_H
#define STREAMIT_BROKER_RELOAD_H

#include "lib/base/reload.h"

extern const struct reload_provider broker_reload_vtable;

/* Implements sti_broker.plugins. */
[[nodiscard]] int broker_plugins(void *self, struct sti_plugins_call *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_RELOAD_H */
