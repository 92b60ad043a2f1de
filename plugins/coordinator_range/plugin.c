/* plugin.c -- coordinator_range: the plugin descriptor. The work is in assign.c. */
#include "assign.h"
#include "streamit/stateless.h"

static const struct sti_assignment range_assignment = {
    .iface = {.struct_size = sizeof(struct sti_assignment),
              .major = STI_ASSIGNMENT_MAJOR,
              .minor = STI_ASSIGNMENT_MINOR,
              .id = STI_ASSIGNMENT_ID,
              .caps = STI_ASSIGNMENT_COPARTITIONED | STI_ASSIGNMENT_INLINE},
    .assign = crg_assign};

static const struct sti_iface *const range_provides[] = {&range_assignment.iface, NULL};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .flags = STI_PLUGIN_LIVE,
    .name = "coordinator_range",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Consumer groups: range assignment. Each member gets a range of the partitions of "
               "each topic.",
    .provides = range_provides,
    .life = &sti_stateless_lifecycle};
