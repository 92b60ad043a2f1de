/* replication_1_0.c -- a plugin that is built from the frozen headers of ABI 1.0. It has the slots
 * of replication_isr that these headers know. */
#include <dlfcn.h>

#include "streamit/replication.h"

static struct {
    struct sti_replication vtable;
    uintptr_t beyond[2]; /* a node that takes these for slots crashes */
} old = {.beyond = {1, 1}};
static const struct sti_iface *const provides[] = {&old.vtable.iface, NULL};
_Static_assert(STI_REPLICATION_MINOR == 0, "the frozen headers are used");

extern struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT struct sti_plugin sti_plugin;

__attribute__((constructor)) static void load(void)
{
    void *library = dlopen(ENGINE, RTLD_NOW | RTLD_LOCAL);
    const struct sti_plugin *real = library == NULL ? NULL : dlsym(library, "sti_plugin");
    if (real != NULL) { /* otherwise the descriptor stays empty, and is refused */
        old.vtable = *sti_replication_of(&(struct sti_binding){.vtable = real->provides[0]});
        old.vtable.iface.struct_size = sizeof old.vtable;
        old.vtable.iface.minor = STI_REPLICATION_MINOR;
        sti_plugin = *real;
        sti_plugin.provides = provides;
    }
}
