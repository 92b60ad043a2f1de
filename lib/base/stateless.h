/* stateless.h -- the lifecycle of a plugin whose instances have no state and no options. */
#ifndef STREAMIT_LIB_BASE_STATELESS_H
#define STREAMIT_LIB_BASE_STATELESS_H

#include "streamit/plugin.h"

/* Every step succeeds and does nothing. `self` is not NULL, but the plugin must not use it. */
extern const struct sti_lifecycle stateless_lifecycle;

#endif /* STREAMIT_LIB_BASE_STATELESS_H */
