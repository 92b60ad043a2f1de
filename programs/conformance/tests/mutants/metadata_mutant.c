/* metadata_mutant.c -- an implementation of streamit.metadata with one planted bug.
 *
 * The plugin loads a real implementation and wraps its vtable. BUG_none is the control.
 */
#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/metadata.h"

#include "bugs.h"

#define IS(bug) (BUG == BUG_##bug)

static const struct sti_plugin *real_plugin;
static const struct sti_metadata *real;
static const struct sti_metadata_fsm *given_fsm;
static struct sti_metadata_fsm fsm;
static uint64_t applied;

/* ---- the state machine ----------------------------------------------------------------------- */

static int on_apply(void *ctx, uint64_t index, const void *command, size_t len, int *verdict,
                    struct sti_err *err)
{
    applied++;
    if (IS(metadata_command_lost) && applied % 40 == 0) {
        *verdict = STI_OK;
        return STI_OK;
    }
    return given_fsm->apply(ctx, index, command, len, verdict, err);
}

static int on_open(void *self, const struct sti_metadata_fsm *given, void *ctx, struct sti_err *err)
{
    given_fsm = given;
    fsm = *given;
    fsm.apply = on_apply;
    return real->open(self, &fsm, ctx, err);
}

/* ---- proposals ------------------------------------------------------------------------------- */

struct passed {
    struct sti_proposal base; /* first: the real one's */
    struct sti_proposal *given;
};

static void on_done(struct sti_proposal *base, int status, const struct sti_err *err)
{
    struct passed *p = (struct passed *)(void *)base;
    struct sti_proposal *given = p->given;
    given->index = base->index;
    free(p);
    given->done(given, IS(metadata_verdict_lost) ? STI_OK : status, err);
}

static int on_propose(void *self, struct sti_proposal *given, struct sti_err *err)
{
    struct passed *p = malloc(sizeof *p);
    if (p == NULL) {
        return STI_E_NO_MEMORY;
    }

    *p = (struct passed){.base = *given, .given = given};
    p->base.done = on_done;

    int rc = real->propose(self, &p->base, err);
    if (rc != STI_OK) {
        free(p);
    } else if (IS(metadata_done_early)) {
        given->index = 1;
        given->done(given, STI_OK, NULL);
    }

    return rc;
}

static int on_note_put(void *self, const char *name, const void *data, size_t len,
                       struct sti_err *err)
{
    void *old;
    size_t old_len;

    if (IS(metadata_note_kept) && real->note_get(self, name, &old, &old_len, err) == STI_OK) {
        free(old);
        return STI_OK;
    }
    return real->note_put(self, name, data, len, err);
}

/* ---- the plugin ------------------------------------------------------------------------------ */

static struct sti_metadata own_vtable;
static const struct sti_iface *const own_provides[] = {&own_vtable.iface, NULL};

/* Filled when the library is mapped, from the plugin that it wraps. */
extern struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT struct sti_plugin sti_plugin;

__attribute__((constructor)) static void load(void)
{
    void *library = dlopen(ENGINE, RTLD_NOW | RTLD_LOCAL);
    real_plugin = library == NULL ? NULL : dlsym(library, "sti_plugin");
    if (real_plugin == NULL) {
        return; /* the descriptor stays empty, and is refused */
    }

    real = (const struct sti_metadata *)(const void *)real_plugin->provides[0];
    own_vtable = *real;
    own_vtable.open = on_open;
    own_vtable.propose = on_propose;
    own_vtable.note_put = on_note_put;
    sti_plugin = *real_plugin;
    sti_plugin.name = "mutant";
    sti_plugin.summary = "A log of commands with one bug planted.";
    sti_plugin.provides = own_provides;
}
