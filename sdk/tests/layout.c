/* layout.c -- checks the ABI layouts with a C11 compiler. The test passes if the file compiles. */
#include "layout_broker.h"
#include "layout_core.h"
#include "layout_interfaces.h"

/* Every interface begins with struct sti_iface, so the kernel can check it without knowing its
 * type. */
#define STARTS_WITH_IFACE(type)                                                                    \
    _Static_assert(offsetof(struct type, iface) == 0, #type " does not begin with its interface")

STARTS_WITH_IFACE(sti_storage);
STARTS_WITH_IFACE(sti_broker);
STARTS_WITH_IFACE(sti_metadata);
STARTS_WITH_IFACE(sti_replication);
STARTS_WITH_IFACE(sti_transport);
STARTS_WITH_IFACE(sti_peer);
STARTS_WITH_IFACE(sti_metrics);
STARTS_WITH_IFACE(sti_auth);
STARTS_WITH_IFACE(sti_assignment);
STARTS_WITH_IFACE(sti_objects);

/* A host with another major ABI version may read only the first 16 bytes of a descriptor. */
_Static_assert(offsetof(struct sti_plugin, flags) + sizeof(((struct sti_plugin *)0)->flags) == 16,
               "the head of a descriptor is 16 bytes");
