/* replication_short.c -- replication_isr with a vtable that ends before `can_redirect`. */
#include <dlfcn.h>

#include "streamit/replication.h"

static struct sti_replication vtable;
static const struct sti_iface *const provides[] = {&vtable.iface, NULL};

extern struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT struct sti_plugin sti_plugin;

__attribute__((constructor)) static void load(void)
{
    void *library = dlopen(ENGINE, RTLD_NOW | RTLD_LOCAL);
    const struct sti_plugin *real = library == NULL ? NULL : dlsym(library, "sti_plugin");
    if (real != NULL) { /* otherwise the descriptor stays empty, and is refused */
        vtable = *sti_replication_of(&(struct sti_binding){.vtable = real->provides[0]});
        vtable.iface.struct_size = offsetof(struct sti_replication, can_redirect);
        vtable.iface.minor = 0;
        sti_plugin = *real;
        sti_plugin.provides = provides;
    }
}
