/* gc.c -- removes the objects that a partition no longer needs, and those of deleted topics.
 *
 * A garbage collection goes by a manifest that was committed at least remote_delete_delay_ms ago.
 * It removes an object only if that manifest does not name it, and its version is not above the
 * manifest's. No later manifest can name such an object, so a garbage collection is safe even on a
 * node that no longer leads. A folder that a restore has taken over has its own versions, so that
 * limit does not apply there.
 *
 * What may be the only copy of some records stays: the versions that the manifest lists as kept,
 * and the objects that a restored topic of this cluster may read.
 *
 * Manifests are removed first. So a manifest that a restore finds has its objects.
 */
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "lib/base/xalloc.h"
#include "streamit/fault.h"

enum { KEYS_MAX = 20000 /* the most keys that one garbage collection removes */ };

static struct tier_gc *gc_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_gc, listing.io);
}

static void gc_end(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);
    struct broker_tiering *tiering = io->tiering;

    tier_listing_clear(&gc->listing);
    free(gc->keys.data);
    free(gc->adopted_folders);
    atomic_store(&gc->ended, true);
    tier_wake(tiering);
    sti_work_end(tiering->work);
}

static void key_add(struct tier_gc *gc, const char *key)
{
    if (gc->count < KEYS_MAX) {
        buffer_put(&gc->keys, key, strlen(key) + 1);
        gc->count++;
    }
    gc->has_more = gc->count == KEYS_MAX || gc->keys.failed;
}

static void remove_next(struct tier_io *io);

static void removed(struct tier_io *io)
{
    STI_CRASH_POINT("tiering.after_remove");
    remove_next(io);
}

static void remove_next(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);
    if (io->status != STI_OK || gc->pos >= gc->keys.len) {
        gc_end(io);
        return;
    }

    (void)snprintf(io->key, sizeof io->key, "%s", (const char *)gc->keys.data + gc->pos);
    gc->pos += strlen(io->key) + 1;
    tier_remove(io, removed);
}

/* ---- a partition ----------------------------------------------------------------------------- */

static bool is_kept(const Streamit__Internal__Manifest *m, const char *folder, uint64_t version)
{
    for (size_t i = 0; i < m->n_kept; i++) {
        if (version > m->kept[i]->after && version <= m->kept[i]->last &&
            strcmp(m->kept[i]->folder, folder) == 0) {
            return true;
        }
    }
    return false;
}

static void object_unnamed(struct tier_listing *listing, const char *key, const char *folder,
                           const struct tier_object *object)
{
    struct tier_gc *gc = gc_of(&listing->io);
    bool is_manifest = key[0] == 'm';
    bool is_ours = strcmp(folder, gc->folder) == 0
                       ? object->version <= gc->view.committed.version
                       : catalog_folders_have(gc->adopted_folders, folder);
    bool is_copied = !is_manifest && object->start < gc->copied_end;

    if (is_ours && (is_copied || is_kept(listing->manifest.message, folder, object->version))) {
        gc->kept += !is_manifest && strcmp(strrchr(key, '.'), ".log") == 0;
    } else if (is_ours) {
        key_add(gc, key);
    }
}

static void manifest_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_gc *gc = STI_CONTAINER_OF(call, struct tier_gc, listing.io.call);
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;
    (void)len;

    if (tier_key_parse(key, &kind, folder, &partition, &name) &&
        name.nonce != gc->view.committed.nonce) {
        object_unnamed(&gc->listing, key, folder, &name);
    }
}

/* Report a range as corrupt, unless it was deleted, or another node may have collected garbage by a
 * newer manifest.
 * @param is_list  a manifest or a page is lost: a later version replaces it if it comes first */
static void corruption_report(struct tier_gc *gc, int64_t from, int64_t to, bool is_list)
{
    struct broker_remote_view now;
    if (!broker_remote_view(gc->part, false, &now)) {
        return;
    }

    bool same_leader =
        now.generation == gc->view.generation && now.leader_epoch == gc->view.leader_epoch;
    bool deleted = to <= now.committed.start;
    bool replaced =
        is_list && from <= now.committed.start && now.committed.nonce != gc->view.committed.nonce;
    if (same_leader && !deleted && !replaced) {
        tier_report_corruption(&gc->listing.io, gc->part->topic, gc->part->index,
                               MAX(from, now.committed.start), to);
    }
}

static void listing_compared(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);
    const struct tier_object *lost = gc->listing.lost;
    if (lost != NULL) { /* an operator may want the older manifests and objects then */
        corruption_report(gc, lost->start, lost->end, lost->page_objects > 0);
        io->status = STI_E_DATA_LOSS;
    }

    gc->pos = 0;
    remove_next(io);
}

static void manifests_list(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);
    const char *list = gc->adopted_folders + gc->pos;
    char folder[CATALOG_FOLDER_SIZE];

    if (io->status != STI_OK) {
        gc_end(io);
    } else if (catalog_folders_next(&list, folder)) {
        gc->pos = (size_t)(list - gc->adopted_folders);
        tier_key(io->key, TIER_MANIFEST, folder, gc->part->index, NULL);
        tier_list(io, manifest_listed, manifests_list);
    } else {
        gc->listing.unnamed = object_unnamed;
        tier_compare_listing(&gc->listing, listing_compared);
    }
}

static void manifest_downloaded(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);

    if (io->status == STI_E_DATA_LOSS && io->missing) {
        broker_remote_set_manifest_missing(gc->part, gc->view.committed.nonce, true);
    } else if (io->status == STI_E_DATA_LOSS) {
        corruption_report(gc, gc->view.committed.start, gc->view.committed.end, true);
    }

    if (io->status != STI_OK) {
        gc_end(io);
        return;
    }

    gc->listing.manifest = io->manifest;
    io->manifest = (struct tier_manifest){.count = 0};
    tier_key(io->key, TIER_MANIFEST, gc->folder, gc->part->index, NULL);
    tier_list(io, manifest_listed, manifests_list);
}

/* True if `topic` is another one that reads a folder in which the garbage collection removes
 * objects. */
static bool is_copy(const struct tier_gc *gc, const struct catalog_topic *topic)
{
    char folder[CATALOG_FOLDER_SIZE];
    bool reads = catalog_folders_have(topic->sources, gc->folder);
    for (const char *list = gc->adopted_folders; !reads && catalog_folders_next(&list, folder);) {
        reads = catalog_folders_have(topic->sources, folder);
    }
    return reads && memcmp(topic->id, gc->part->topic_id, sizeof topic->id) != 0;
}

static void partition_begin(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);
    const struct tier_object name = tier_name_of(&gc->view.committed);
    const struct catalog_image *image = catalog_get(io->tiering->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, gc->part->topic_id);

    gc->adopted_folders = xstrdup(topic != NULL ? topic->adopted_folders : "");
    tier_folder_of(gc->part, gc->view.generation, gc->folder);

    /* A topic that was restored from this log still reads its objects. */
    for (struct catalog_cursor at = {0}; (topic = catalog_next(image, &at)) != NULL;) {
        if (topic->remotes != NULL && gc->part->index < topic->partition_count &&
            is_copy(gc, topic)) {
            gc->copied_end = MAX(gc->copied_end, topic->remotes[gc->part->index].end);
        }
    }

    catalog_unref(image);
    tier_fetch(io, TIER_MANIFEST, gc->folder, gc->part->index, &name, manifest_downloaded);
}

/* ---- a deleted log --------------------------------------------------------------------------- */

static void deleted_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    (void)len;
    key_add(STI_CONTAINER_OF(call, struct tier_gc, listing.io.call), key);
}

static void forgotten(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct tier_gc *gc = STI_CONTAINER_OF(proposal, struct tier_gc, proposal);
    gc->listing.io.err = *err;
    tier_continue(&gc->listing.io, status, gc_end);
}

static void deleted_confirmed(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);
    size_t len = 0;

    if (io->status != STI_OK || gc->count > 0 || !gc->forgets) {
        remove_next(io);
        return;
    }

    uint8_t *command = catalog_encode_store(0, gc->folder, &len);
    gc->proposal.done = forgotten;
    broker_propose(io->tiering->broker, &gc->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

static void deleted_confirm(struct tier_io *io)
{
    if (io->status != STI_OK) {
        gc_end(io);
    } else {
        tier_confirm(io, deleted_confirmed);
    }
}

static void deleted_list_logs(struct tier_io *io)
{
    if (io->status != STI_OK) {
        gc_end(io);
    } else {
        tier_key(io->key, TIER_BLOCKS, gc_of(io)->folder, -1, NULL);
        tier_list(io, deleted_listed, deleted_confirm);
    }
}

/* List the manifests that the log has set aside, and then its own. A job removes only the last of
 * those folders, so that their numbers never have a gap. */
static void deleted_list_manifests(struct tier_io *io)
{
    struct tier_gc *gc = gc_of(io);
    char aside[CATALOG_FOLDER_SIZE];

    if (io->status != STI_OK) {
        gc_end(io);
    } else if (gc->asides == 0 || gc->keys.len > gc->pos) {
        if (gc->pos > 0) {
            gc->keys.len -= gc->pos;
            memmove(gc->keys.data, gc->keys.data + gc->pos, gc->keys.len);
        }

        gc->pos = gc->keys.len;
        tier_aside_folder(gc->folder, ++gc->asides, aside);
        tier_key(io->key, TIER_MANIFEST, aside, -1, NULL);
        tier_list(io, deleted_listed, deleted_list_manifests);
    } else if (gc->count > 0) {
        gc->pos = 0;
        deleted_confirm(io);
    } else {
        tier_key(io->key, TIER_MANIFEST, gc->folder, -1, NULL);
        tier_list(io, deleted_listed, deleted_list_logs);
    }
}

void tier_gc_start(struct tier_gc *gc)
{
    sti_work_begin(gc->listing.io.tiering->work);
    tier_continue(&gc->listing.io, STI_OK,
                  gc->part != NULL ? partition_begin : deleted_list_manifests);
}
