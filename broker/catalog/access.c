/* access.c -- the entries of the auth plugin: a sorted set of strings, with a version. */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/internal.h"
#include "lib/base/xalloc.h"

static const struct catalog_entries none;

static int compare_strings(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

/* Set the entries that begin with `prefix` to NULL in `copy`, a copy of access->entries. */
static void remove_prefix(const struct catalog_entries *access, const char *prefix,
                          const char **copy)
{
    size_t len = strlen(prefix);

    /* The entries are sorted, so those with the prefix are adjacent. Find the first. */
    uint32_t at = 0;
    for (uint32_t end = access->count; at < end;) {
        uint32_t middle = at + (end - at) / 2;
        if (strcmp(access->entries[middle], prefix) < 0) {
            at = middle + 1;
        } else {
            end = middle;
        }
    }

    while (at < access->count && strncmp(access->entries[at], prefix, len) == 0) {
        copy[at++] = NULL;
    }
}

void catalog_access_change(struct catalog_image *image, uint64_t version,
                           Streamit__Internal__ChangeAccess *c)
{
    const struct catalog_entries *previous = image->access == NULL ? &none : image->access;
    const char **all = xcalloc(c->n_add + previous->count, sizeof *all);

    const char **old = all + c->n_add; /* the merged output never overtakes these */
    uint32_t count = 0;
    memcpy((void *)old, (const void *)previous->entries, previous->count * sizeof *old);

    for (size_t i = 0; i < c->n_remove; i++) {
        remove_prefix(previous, c->remove[i], old);
    }

    if (c->n_add > 0) {
        qsort((void *)c->add, c->n_add, sizeof *c->add, compare_strings);
    }

    /* Merge the two sorted lists, without duplicates and without the removed (NULL) entries. */
    for (size_t o = 0, a = 0; o < previous->count || a < c->n_add;) {
        bool is_old = o < previous->count &&
                      (a == c->n_add || old[o] == NULL || strcmp(old[o], c->add[a]) < 0);
        const char *entry;
        if (is_old) {
            entry = old[o++];
        } else {
            entry = c->add[a++];
        }

        if (entry != NULL && (count == 0 || strcmp(all[count - 1], entry) != 0)) {
            all[count++] = entry;
        }
    }

    catalog_image_strings(image, &image->access, version, all, count);
    free((void *)all);
}

int catalog_apply_access(struct catalog_image *next, Streamit__Internal__ChangeAccess *c,
                         struct sti_err *err)
{
    /* The change was computed from one version of the entries, and is valid only for that. */
    uint64_t version = next->access == NULL ? 0 : next->access->version;
    if (c->version != version) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "users or rules were changed meanwhile");
    }

    if (c->n_add + c->n_remove > 0) {
        catalog_access_change(next, next->index, c);
    }
    return STI_OK;
}
