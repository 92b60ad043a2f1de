/* plugin.c -- replication_none: the plugin descriptor. The work is in partition.c. */
#include "streamit/stateless.h"

#include "partition.h"

static int none_open(void *self, const struct sti_replication_open *args,
                     struct sti_replication_partition **part, struct sti_err *err)
{
    (void)self;
    return noreplication_partition_open(args, part, err);
}

static const struct sti_replication none_replication = {
    .iface = {.struct_size = sizeof(struct sti_replication),
              .major = STI_REPLICATION_MAJOR,
              .minor = STI_REPLICATION_MINOR,
              .id = STI_REPLICATION_ID},
    .open = none_open,
    .role = noreplication_partition_role,
    .progress = noreplication_partition_progress,
    .close = noreplication_partition_close};

static const struct sti_iface *const none_provides[] = {&none_replication.iface, NULL};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .name = "replication_none",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "No replication: one replica of each partition, on this node.",
    .provides = none_provides,
    .life = &sti_stateless_lifecycle};
