/* objects_mutant.c -- an implementation of streamit.objects with one planted bug.
 *
 * The plugin loads a real implementation and wraps its vtable. BUG_none is the control.
 */
#include <dlfcn.h>
#include <stdlib.h>

#include "streamit/objects.h"

#include "bugs.h"

#define IS(bug) (BUG == BUG_##bug)

static const struct sti_objects *real;

/* Stands in for a call whose result a bug changes. The cases that catch these bugs cancel
 * nothing. */
struct wrapped {
    struct sti_objects_call call; /* first */
    struct sti_objects_call *given;
    unsigned visits;
};

static void on_visit(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct wrapped *own = (struct wrapped *)call;
    if (++own->visits <= 100) {
        own->given->visit(own->given, key, len);
    }
}

static void on_done(struct sti_objects_call *call, int status, const struct sti_err *err)
{
    struct sti_objects_call *given = ((struct wrapped *)call)->given;
    given->object_len = call->object_len;
    free(call);
    bool is_hidden = IS(objects_outage_as_not_found) && status == STI_E_UNAVAILABLE;
    given->done(given, is_hidden ? STI_E_NOT_FOUND : status, err);
}

static struct sti_objects_call *wrap(struct sti_objects_call *given)
{
    struct wrapped *own = malloc(sizeof *own);
    if (own == NULL) {
        abort();
    }

    *own = (struct wrapped){.call = *given, .given = given};
    own->call.done = on_done;
    own->call.visit = on_visit;
    return &own->call;
}

static int on_get(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    if (IS(objects_outage_as_not_found)) {
        call = wrap(call);
    } else if (IS(objects_short_read) && call->len > 1 << 20) {
        call = wrap(call);
        call->len = 1 << 20;
    }
    return real->get(self, call, err);
}

static int on_list(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return real->list(self, IS(objects_list_incomplete) ? wrap(call) : call, err);
}

/* The put stores a part of the content, and then hangs. */
static void on_part_stored(struct sti_objects_call *call, int status, const struct sti_err *err)
{
    (void)status;
    (void)err;
    free(call);
}

static int put_part(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    call = wrap(call);
    call->slice_count--;
    call->done = on_part_stored;
    return real->put(self, call, err);
}

/* ---- the plugin ----------------------------------------------------------------------------- */

static struct sti_objects own_vtable;
static const struct sti_iface *const own_provides[] = {&own_vtable.iface, NULL};

/* Filled when the library is mapped, from the plugin that it wraps. */
extern struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT struct sti_plugin sti_plugin;

__attribute__((constructor)) static void load(void)
{
    void *library = dlopen(ENGINE, RTLD_NOW | RTLD_LOCAL);
    const struct sti_plugin *real_plugin = library == NULL ? NULL : dlsym(library, "sti_plugin");
    if (real_plugin == NULL) {
        return; /* the descriptor stays empty, and is refused */
    }

    real = sti_objects_of(&(struct sti_binding){.vtable = real_plugin->provides[0]});
    own_vtable = *real;
    own_vtable.get = on_get;
    own_vtable.list = on_list;
    own_vtable.put = IS(objects_partial) ? put_part : real->put;
    sti_plugin = *real_plugin;
    sti_plugin.name = "mutant";
    sti_plugin.summary = "An object store with one bug planted.";
    sti_plugin.provides = own_provides;
}
