/* plugin.c -- coordinator_sticky: the plugin descriptor. The work is in assign.c. */
#include "assign.h"
#include "streamit/stateless.h"

static const struct sti_assignment sticky_assignment = {
    .iface = {.struct_size = sizeof(struct sti_assignment),
              .major = STI_ASSIGNMENT_MAJOR,
              .minor = STI_ASSIGNMENT_MINOR,
              .id = STI_ASSIGNMENT_ID,
              .caps = STI_ASSIGNMENT_BALANCED | STI_ASSIGNMENT_STICKY | STI_ASSIGNMENT_INLINE},
    .assign = cst_assign};

static const struct sti_iface *const sticky_provides[] = {&sticky_assignment.iface, NULL};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .flags = STI_PLUGIN_LIVE,
    .name = "coordinator_sticky",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Consumer groups: sticky assignment. Members get equal numbers of partitions, and "
               "few partitions move.",
    .provides = sticky_provides,
    .life = &sti_stateless_lifecycle};
