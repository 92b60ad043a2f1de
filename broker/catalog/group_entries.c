/* group_entries.c -- the groups that have settings: finds, changes and restores their entries.
 *
 * A public hash of its name selects the page of an entry, so snapshots are the same on every node.
 * A page is sorted, so chosen names cannot make a search long. A change copies one page of
 * pointers.
 */
#include <stdlib.h>

#include "broker/catalog/group_config.h"
#include "broker/catalog/internal.h"
#include "lib/base/xalloc.h"

/* The last eighth of the total is for clients that have few entries, or may alter the cluster. */
enum {
    RESERVE_FROM = CATALOG_GROUPS_MAX - CATALOG_GROUPS_MAX / 8,
    FEW = CATALOG_GROUPS_PER_OWNER_MAX / 16
};

/* Returns the entry of a group, or NULL. `at` gets the place that it has, or would have. */
static const struct catalog_group *search(const struct catalog_image *image, const char *name,
                                          struct catalog_cursor *at)
{
    *at = (struct catalog_cursor){0};
    for (const char *c = name; *c != '\0'; c++) {
        at->page = (at->page * 37 + (uint8_t)*c) % CATALOG_GROUP_PAGES;
    }

    const struct catalog_group_page *page = image->groups[at->page];
    for (uint32_t end = page == NULL ? 0 : page->count; at->slot < end;) {
        uint32_t middle = at->slot + (end - at->slot) / 2;
        int order = strcmp(page->groups[middle]->name, name);
        if (order == 0) {
            at->slot = middle;
            return page->groups[middle];
        }

        if (order < 0) {
            at->slot = middle + 1;
        } else {
            end = middle;
        }
    }

    return NULL;
}

const struct catalog_group *catalog_group_find(const struct catalog_image *image, const char *name)
{
    struct catalog_cursor at;
    return search(image, name, &at);
}

bool catalog_group_has_queue_settings(const struct catalog_image *image, const char *name)
{
    const struct catalog_group *group = catalog_group_find(image, name);
    for (int i = 0; group != NULL && i < GROUP_SETTING_COUNT; i++) {
        if (group->values[i] != NULL && !group_setting_is_for_consumers(i)) {
            return true;
        }
    }
    return false;
}

void group_config_get(const struct catalog_image *image, const char *group,
                      struct group_config *out)
{
    const struct catalog_group *entry = catalog_group_find(image, group);
    *out = entry == NULL ? group_config_defaults : entry->config;
}

const struct catalog_group *catalog_group_next(const struct catalog_image *image,
                                               struct catalog_cursor *at)
{
    for (; at->page < CATALOG_GROUP_PAGES; at->page++, at->slot = 0) {
        const struct catalog_group_page *page = image->groups[at->page];
        if (page != NULL && at->slot < page->count) {
            return page->groups[at->slot++];
        }
    }
    return NULL;
}

static bool has_values(const struct catalog_group *group)
{
    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        if (group->values[i] != NULL) {
            return true;
        }
    }
    return false;
}

/* Check that a client can have one more entry. */
static int room_check(const struct catalog_image *image, const char *owner, struct sti_err *err)
{
    /* While the whole cluster is below the limit of one client, counting is not needed. */
    uint32_t owned = 0;
    if (owner[0] != '\0' && image->group_count >= CATALOG_GROUPS_PER_OWNER_MAX) {
        struct catalog_cursor at = {0};
        const struct catalog_group *group;
        while ((group = catalog_group_next(image, &at)) != NULL) {
            if (strcmp(group->owner, owner) == 0) {
                owned++;
            }
        }
    }

    if (owned >= CATALOG_GROUPS_PER_OWNER_MAX) {
        return sti_err_set(
            err, STI_E_RESOURCE_EXHAUSTED,
            "%.80s has settings for %u groups, which is the limit: reset those of unused groups",
            owner, owned);
    }

    uint32_t total_max = owned < FEW ? (uint32_t)CATALOG_GROUPS_MAX : (uint32_t)RESERVE_FROM;
    if (image->group_count >= total_max) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "the cluster has settings for %u groups, which is the limit: reset "
                           "those of unused groups",
                           image->group_count);
    }

    return STI_OK;
}

/* Compute the entry that results from a change of `old`, which may be NULL. It borrows from
 * both. */
static int draft_make(const struct catalog_group *old, const struct catalog_group_change *change,
                      struct catalog_group *draft, struct sti_err *err)
{
    const char *principal = old == NULL ? "" : old->config.dead_letter_principal;

    /* An entry keeps counting for the client that created it. */
    *draft = (struct catalog_group){.name = change->name,
                                    .owner = old == NULL ? change->owner : old->owner};

    if (old != NULL) {
        memcpy((void *)draft->values, (const void *)old->values, sizeof draft->values);
    }

    for (uint32_t i = 0; i < change->setting_count; i++) {
        const struct catalog_setting *setting = &change->settings[i];
        int index = group_setting_find(setting->key, err);
        if (index < 0) {
            return STI_E_CONFIG;
        }

        /* The same value counts too: that is how another principal takes over the dead letters. */
        bool about_dead_letters =
            index == GROUP_DEAD_LETTER_TOPIC || index == GROUP_DEAD_LETTER_COPIES;
        bool stays_unset = setting->value == NULL && draft->values[index] == NULL;
        if (about_dead_letters && !stays_unset) {
            principal = change->principal;
        }
        draft->values[index] = setting->value;
    }

    bool has_principal = draft->values[GROUP_DEAD_LETTER_TOPIC] != NULL;
    int rc = group_config_parse(draft->values, &draft->config, err);
    draft->config.dead_letter_principal = has_principal ? principal : "";
    return rc;
}

int catalog_check_group(const struct catalog_image *image,
                        const struct catalog_group_change *change, struct sti_err *err)
{
    const struct catalog_group *old = catalog_group_find(image, change->name);
    struct catalog_group draft;
    int rc = draft_make(old, change, &draft, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Only a new entry needs room, so a client at its limit can still change and reset. */
    if (old == NULL && has_values(&draft)) {
        return room_check(image, change->owner, err);
    }
    return STI_OK;
}

/* Returns a deep copy in one block. */
static struct catalog_group *group_copy(struct catalog_group draft)
{
    /* List the string fields, to measure them and then point them at their copies. */
    const char **texts[GROUP_SETTING_COUNT + 4] = {&draft.name, &draft.owner,
                                                   &draft.config.dead_letter_topic,
                                                   &draft.config.dead_letter_principal};
    size_t count = 4;
    size_t size = sizeof draft;

    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        if (draft.values[i] != NULL) {
            texts[count++] = &draft.values[i];
        }
    }

    for (size_t i = 0; i < count; i++) {
        size += strlen(*texts[i]) + 1;
    }

    struct catalog_group *group = xmalloc(size);

    char *at = (char *)(group + 1);
    for (size_t i = 0; i < count; i++) {
        size_t len = strlen(*texts[i]) + 1;
        *texts[i] = memcpy(at, *texts[i], len);
        at += len;
    }

    *group = draft;
    return group;
}

int catalog_apply_group(struct catalog_image *next, const Streamit__Internal__GroupSettings *c,
                        enum catalog_source source, struct sti_err *err)
{
    struct catalog_group_change change = {
        .name = c->name, .owner = c->owner, .principal = c->principal};
    struct catalog_group draft;
    struct catalog_cursor at;

    if (c->name[0] == '\0' || c->n_settings > GROUP_SETTING_COUNT) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "malformed settings of a group");
    }

    for (size_t i = 0; i < c->n_settings; i++) {
        const Streamit__Internal__Setting *setting = c->settings[i];
        change.settings[change.setting_count++] = (struct catalog_setting){
            .key = setting->key, .value = setting->reset ? NULL : setting->value};
    }

    const struct catalog_group *old = search(next, c->name, &at);
    int rc = draft_make(old, &change, &draft, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A group whose last setting is reset has no entry. */
    if (!has_values(&draft)) {
        if (old != NULL) {
            catalog_image_put_group(next, at, old, NULL);
        }
        return STI_OK;
    }

    if (source == CATALOG_FROM_COMMAND && old == NULL) {
        rc = room_check(next, c->owner, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    catalog_image_put_group(next, at, old, group_copy(draft));
    return STI_OK;
}
