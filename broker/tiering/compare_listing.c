/* compare_listing.c -- compares a manifest with the objects that the store has for its partition.
 *
 *     download each page -> list each folder -> look for a named object that was not listed
 *
 * A garbage collection, a verification and a restore all begin with this. It reads no records.
 */
#include <stdlib.h>

#include "broker/tiering/internal.h"

void tier_listing_clear(struct tier_listing *listing)
{
    tier_io_clear(&listing->io);
    tier_manifest_clear(&listing->manifest);
    free(listing->found);
    listing->found = NULL;
    listing->lost = NULL;
}

/* Return the entry of the manifest that a listed key belongs to, or NULL. */
static const struct tier_object *object_find(const struct tier_manifest *manifest,
                                             enum tier_kind kind, const char *folder,
                                             const struct tier_object *name)
{
    uint32_t at = 0;
    for (uint32_t end = manifest->count; at < end;) { /* only the ends are in order */
        uint32_t middle = at + (end - at) / 2;
        if (manifest->objects[middle].end <= name->start) {
            at = middle + 1;
        } else {
            end = middle;
        }
    }

    /* A page follows its objects, and the first batch of an object may begin in an earlier one. */
    for (; at < manifest->count; at++) {
        const struct tier_object *object = &manifest->objects[at];
        if (object->start == name->start && object->nonce == name->nonce &&
            object->version == name->version && (object->page_objects > 0) == (kind == TIER_PAGE) &&
            strcmp(tier_object_folder(manifest, object), folder) == 0) {
            return object;
        }
        if (kind != TIER_PAGE && object->start > name->start) {
            break;
        }
    }

    return NULL;
}

static void key_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_listing *listing = STI_CONTAINER_OF(call, struct tier_listing, io.call);
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;

    if (!tier_key_parse(key, &kind, folder, &partition, &name)) {
        return;
    }

    const struct tier_object *object = object_find(&listing->manifest, kind, folder, &name);
    if (object == NULL && listing->unnamed != NULL) {
        listing->unnamed(listing, key, folder, &name);
    } else if (object != NULL && (kind != TIER_BLOCKS || len == object->bytes)) {
        listing->found[object - listing->manifest.objects] |= (uint8_t)(1u << kind);
    }
}

static void lost_find(struct tier_listing *listing)
{
    const struct tier_manifest *manifest = &listing->manifest;
    for (uint32_t i = 0; i < manifest->count && listing->lost == NULL; i++) {
        const struct tier_object *object = &manifest->objects[i];
        bool has_index = (listing->found[i] >> TIER_INDEX & 1u) != 0;

        bool has_blocks = (listing->found[i] >> TIER_BLOCKS & 1u) != 0;
        if (object->page_objects == 0 && !(has_index && has_blocks)) {
            listing->lost = object;
            listing->io.missing = true; /* or it has another size */
            tier_key(listing->io.key, has_blocks ? TIER_INDEX : TIER_BLOCKS,
                     tier_object_folder(manifest, object), manifest->message->partition, object);
        }
    }
}

static void marker_checked(struct tier_io *io)
{
    struct tier_listing *listing = STI_CONTAINER_OF(io, struct tier_listing, io);
    if (io->status == STI_OK) {
        lost_find(listing);
    }
    listing->done(io);
}

static void folder_next(struct tier_io *io)
{
    struct tier_listing *listing = STI_CONTAINER_OF(io, struct tier_listing, io);
    const Streamit__Internal__Manifest *m = listing->manifest.message;

    if (io->status != STI_OK) {
        listing->done(io);
    } else if (listing->next < m->n_folders) {
        tier_key(io->key, TIER_BLOCKS, m->folders[listing->next++], m->partition, NULL);
        tier_list(io, key_listed, folder_next);
    } else {
        tier_confirm(io, marker_checked);
    }
}

static void page_next(struct tier_listing *listing);

static void page_downloaded(struct tier_io *io)
{
    struct tier_listing *listing = STI_CONTAINER_OF(io, struct tier_listing, io);
    if (io->status == STI_OK &&
        !tier_manifest_expand(&listing->manifest, listing->next, &io->manifest)) {
        io->status = sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory");
    }

    if (io->status == STI_OK) {
        listing->next += io->manifest.count + 1;
        page_next(listing);
        return;
    }

    if (io->status == STI_E_DATA_LOSS) {
        listing->lost = &listing->manifest.objects[listing->next];
        io->status = STI_OK;
    }
    listing->done(io);
}

static void page_next(struct tier_listing *listing)
{
    const struct tier_manifest *manifest = &listing->manifest;
    struct tier_io *io = &listing->io;

    while (listing->next < manifest->count && manifest->objects[listing->next].page_objects == 0) {
        listing->next++;
    }

    if (listing->next < manifest->count) {
        const struct tier_object *page = &manifest->objects[listing->next];
        tier_fetch(io, TIER_PAGE, tier_object_folder(manifest, page), manifest->message->partition,
                   page, page_downloaded);
        return;
    }

    listing->next = 0;
    listing->found = calloc(manifest->count + 1u, 1);
    io->status = STI_OK;
    if (listing->found == NULL) {
        io->status = sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory");
    }
    folder_next(io);
}

void tier_compare_listing(struct tier_listing *listing, tier_step *done)
{
    STI_ASSERT(listing->found == NULL && listing->lost == NULL);
    listing->done = done;
    listing->next = 0;
    page_next(listing);
}
