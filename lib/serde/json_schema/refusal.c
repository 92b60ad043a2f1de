/* refusal.c -- says why a value does not fit its JSON Schema.
 *
 * A validation keeps no path, because most values fit. The place of a node in its tree shows it.
 */
#include "lib/serde/encoding.h"
#include "rules.h"
#include "streamit/minmax.h"

enum { LEVELS_MAX = 36, NAME_SHOWN_MAX = 40 }; /* an error has no room for more */

struct place {
    struct encoding_path path;
    char names[LEVELS_MAX][NAME_SHOWN_MAX + 1];
    bool is_name; /* the node is the name of the last field, not its value */
};

static void place_find(struct place *place, const struct jnode *parent, const struct jnode *node)
{
    while (parent != node && place->path.depth < LEVELS_MAX) {
        bool is_object = parent->kind == JNODE_OBJECT;
        const struct jnode *child = parent + 1;
        size_t index = 0;
        for (; jnode_next(child + is_object) <= node; index++) {
            child = jnode_next(child + is_object);
        }

        char *name = place->names[place->path.depth];
        if (is_object) {
            memcpy(name, child->text, MIN(child->len, NAME_SHOWN_MAX));
        } else {
            (void)snprintf(name, NAME_SHOWN_MAX, "%zu", index);
        }

        place->path.names[place->path.depth++] = name;
        place->is_name = is_object && child == node;
        parent = place->is_name ? node : child + is_object;
    }
}

int jsv_refuse(const struct jsv_run *run, const struct jnode *root, struct sti_err *err)
{
    const struct jsv_failure *failure = &run->failure;
    struct place place = {.path.err = err};

    if (run->steps < 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "it cannot be validated: %s",
                           run->halt != NULL ? run->halt
                                             : "that takes too many steps; simplify the schema's "
                                               "patterns and alternatives, or send less");
    }

    place_find(&place, root, failure->value);
    if (failure->missing != NULL) {
        return encoding_refuse(&place.path, "the field %.60s is missing", failure->missing);
    }
    if (failure->reason != NULL) {
        return encoding_refuse(&place.path, "%s%s", place.is_name ? "its name is invalid: " : "",
                               failure->reason);
    }
    if (failure->types == 0) {
        return encoding_refuse(&place.path, "the schema does not allow it");
    }

    char expected[80];
    size_t len = 0;
    for (const struct jsv_type_name *type = jsv_type_names; type->name != NULL; type++) {
        if ((failure->types & type->types) != 0) {
            len += (size_t)snprintf(expected + len, sizeof expected - len, "%s%s",
                                    len > 0 ? " or " : "", type->name);
        }
    }
    return encoding_misfit(&place.path, failure->value, expected, false);
}
