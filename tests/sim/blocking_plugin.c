/* blocking_plugin.c -- a replication plugin for test_loaded.py. Its start sleeps, checks that the
 * virtual clock has advanced, and then starts a thread. The simulation must end there.
 */
#include <pthread.h>
#include <stdlib.h>
#include <time.h>

#include "streamit/replication.h"

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)conf;
    (void)err;
    *self = (void *)(uintptr_t)host;
    return STI_OK;
}

static void *run(void *arg)
{
    return arg;
}

static int start(void *self, struct sti_err *err)
{
    pthread_t thread;
    uint64_t before_us = sti_now_us(self);

    (void)nanosleep(&(struct timespec){.tv_sec = 1}, NULL);
    if (sti_now_us(self) < before_us + 1000000) {
        return sti_err_set(err, STI_E_INTERNAL, "the sleep was not simulated");
    }
    return pthread_create(&thread, NULL, run, NULL) == 0 ? STI_OK : STI_E_INTERNAL;
}

/* The kernel requires these slots, but they are never called. */
#define NEVER(type, slot) .slot = (__typeof__(((struct type *)NULL)->slot))abort

static const struct sti_replication replication = {.iface = {.struct_size = sizeof replication,
                                                             .major = STI_REPLICATION_MAJOR,
                                                             .minor = STI_REPLICATION_MINOR,
                                                             .id = STI_REPLICATION_ID,
                                                             .caps = STI_REPLICATION_MANY},
                                                   NEVER(sti_replication, open),
                                                   NEVER(sti_replication, role),
                                                   NEVER(sti_replication, progress),
                                                   NEVER(sti_replication, close)};
static const struct sti_iface *const provides[] = {&replication.iface, NULL};
static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          NEVER(sti_lifecycle, stop),
                                          NEVER(sti_lifecycle, destroy)};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof(struct sti_plugin),
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = STI_ABI_MINOR,
                                                        .name = "blocking",
                                                        .version = "0.1.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "Sleeps, and starts a thread.",
                                                        .provides = provides,
                                                        .life = &life};
