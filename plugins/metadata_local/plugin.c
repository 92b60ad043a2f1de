/* plugin.c -- the descriptor, options and lifecycle of metadata_local. */
#include "streamit/plugin.h"

#include "engine.h"
#include "streamit/option_row.h"

static const struct sti_metadata local_metadata = {
    .iface = {.struct_size = sizeof(struct sti_metadata),
              .major = STI_METADATA_MAJOR,
              .minor = STI_METADATA_MINOR,
              .id = STI_METADATA_ID},
    .open = localmeta_engine_open,
    .propose = localmeta_engine_propose,
    .is_leader = localmeta_engine_is_leader,
    .close = localmeta_engine_close,
    .note_put = localmeta_engine_note_put,
    .note_get = localmeta_engine_note_get};

static int local_create(const struct sti_host *host, const void *conf, void **self,
                        struct sti_err *err)
{
    (void)err;
    *self = localmeta_engine_new(host, conf);
    return STI_OK;
}

/* There is nothing to start: the owner of the state machine opens the folder. */
static int local_start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int local_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)deadline_ms;
    (void)err;
    localmeta_engine_close(self);
    return STI_OK;
}

#define CONF struct localmeta_conf
static const struct sti_option *const local_options[] = {
    STI_OPTION_INT(CONF, "snapshot_log_bytes", snapshot_log_bytes, "1M", 4096, INT64_C(1) << 32,
                   "bytes",
                   "A snapshot is stored when the command log is longer than this and longer than "
                   "the last snapshot."),
    STI_OPTION_INT(CONF, "snapshot_log_commands", snapshot_log_commands, "20000", 1, 100000000,
                   NULL,
                   "A snapshot is also stored when the command log holds this many commands."),
    STI_OPTION_INT(CONF, "log_reserve_bytes", log_reserve_bytes, "1M", 4096, 1 << 30, "bytes",
                   "Disk space kept allocated ahead of the command log, and again in the file "
                   "`reserve`, so that topics can be deleted on a full disk."),
    STI_OPTION_INT(
        CONF, "proposals_max", proposals_max, "10000", 1, 1000000, NULL,
        "Limit on the commands that wait to be committed. Further ones fail with THROTTLED."),
    NULL};

static const struct sti_iface *const local_provides[] = {&local_metadata.iface, NULL};

static const struct sti_lifecycle local_life = {.struct_size = sizeof(struct sti_lifecycle),
                                                .create = local_create,
                                                .start = local_start,
                                                .stop = local_stop,
                                                .destroy = localmeta_engine_free};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .name = "metadata_local",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Cluster metadata of a standalone node: a log and snapshots on local disk.",
    .options = local_options,
    .conf_size = sizeof(struct localmeta_conf),
    .provides = local_provides,
    .life = &local_life};
