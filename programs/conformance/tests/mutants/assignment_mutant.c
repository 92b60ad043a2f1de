/* assignment_mutant.c -- an implementation of streamit.assignment with one planted bug.
 *
 * The plugin loads a real implementation and wraps its vtable. BUG_none is the control.
 */
#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/assignment.h"

#include "bugs.h"

#define IS(bug) (BUG == BUG_##bug)

static const struct sti_assignment *real;

/* What was assigned last, in whatever group. */
static uint32_t *last;
static uint32_t last_count;

static void remember(const uint32_t *owners, uint32_t count)
{
    free(last);
    last = malloc((count + 1u) * sizeof *last);
    last_count = last == NULL ? 0 : count;

    if (last != NULL) {
        memcpy(last, owners, count * sizeof *last);
    }
}

/* Has the last partition another member than it had in the call before? */
static uint32_t from_memory(uint32_t owner, uint32_t members)
{
    return last_count == 0 || last[last_count - 1] >= members ? owner : last[last_count - 1];
}

static void spoil(const struct sti_assignment_input *input, uint32_t *owners)
{
    uint32_t count = input->partition_count;
    if (count < 2) {
        return;
    }

    if (IS(assignment_partition_lost)) {
        owners[count - 1] = STI_ASSIGNMENT_NOBODY;
    } else if (IS(assignment_subscription_ignored)) {
        owners[count - 1] = (owners[count - 1] + 1) % input->member_count;
    } else if (IS(assignment_uneven)) {
        owners[count - 1] = owners[0];
    } else if (IS(assignment_order_matters) && owners[0] > owners[count - 1]) {
        uint32_t first = owners[0];
        owners[0] = owners[count - 1];
        owners[count - 1] = first;
    } else if (IS(assignment_topics_apart)) {
        owners[count - 1] = owners[count - 2];
    } else if (IS(assignment_remembers)) {
        uint32_t owner = from_memory(owners[count - 1], input->member_count);
        remember(owners, count);
        owners[count - 1] = owner;
    }
}

static int on_assign(void *self, const struct sti_assignment_input *input, uint32_t *owners,
                     struct sti_err *err)
{
    struct sti_assignment_input given = *input;
    uint32_t *nobody = NULL;

    if (IS(assignment_moves_all)) {
        nobody = malloc((input->partition_count + 1u) * sizeof *nobody);
        if (nobody == NULL) {
            return STI_E_NO_MEMORY;
        }
        memset(nobody, 0xff, input->partition_count * sizeof *nobody);
        given.current = nobody;
    }

    int rc = real->assign(self, &given, owners, err);
    free(nobody);

    if (rc == STI_OK) {
        spoil(input, owners);
    }
    return rc != STI_OK && IS(assignment_status_wrong) ? STI_E_INTERNAL : rc;
}

/* ---- the plugin ------------------------------------------------------------------------------ */

static struct sti_assignment own_vtable;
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

    real = (const struct sti_assignment *)(const void *)real_plugin->provides[0];
    own_vtable = *real;
    own_vtable.assign = on_assign;
    sti_plugin = *real_plugin;
    sti_plugin.name = "mutant";
    sti_plugin.summary = "An assignment with one bug planted.";
    sti_plugin.provides = own_provides;
}
