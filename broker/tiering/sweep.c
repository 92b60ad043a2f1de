/* sweep.c -- removes the objects that a partition no longer needs, and those of deleted topics.
 *
 * A sweep goes by a manifest that was committed at least remote_delete_delay_ms ago. It removes an
 * object only if that manifest does not name it, and its version is not above the manifest's. No
 * later manifest can name such an object, so a sweep is safe even on a node that no longer leads.
 * A folder that a restore has taken over has its own versions, so that limit does not apply there.
 *
 * What may be the only copy of some records stays: the versions that the manifest lists as kept, and
 * the objects that a restored topic of this cluster may read.
 *
 * Manifests are removed first. So a manifest that a restore finds has its objects.
 */
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "streamit/fault.h"

enum { KEYS_MAX = 20000 /* the most keys that one sweep removes */ };

static struct tier_sweep *sweep_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_sweep, listing.io);
}

static void sweep_end(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    struct broker_tiering *tiering = io->tiering;
    tier_listing_clear(&sweep->listing);
    free(sweep->keys.data);
    free(sweep->taken);
    atomic_store(&sweep->ended, true);
    tier_wake(tiering);
    sti_work_end(tiering->work);
}

static void key_add(struct tier_sweep *sweep, const char *key)
{
    if (sweep->count < KEYS_MAX) {
        buffer_put(&sweep->keys, key, strlen(key) + 1);
        sweep->count++;
    }
    sweep->has_more = sweep->count == KEYS_MAX || sweep->keys.failed;
}

static void remove_next(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    if (io->status != STI_OK || sweep->pos >= sweep->keys.len) {
        sweep_end(io);
        return;
    }
    if (sweep->pos > 0) {
        STI_CRASH_POINT("tiering.after_remove");
    }
    (void)snprintf(io->key, sizeof io->key, "%s", (const char *)sweep->keys.data + sweep->pos);
    sweep->pos += strlen(io->key) + 1;
    tier_remove(io, remove_next);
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
    struct tier_sweep *sweep = sweep_of(&listing->io);
    bool is_manifest = key[0] == 'm';
    bool is_ours = strcmp(folder, sweep->folder) == 0 ? object->version <= sweep->view.row.version
                                                      : catalog_folders_have(sweep->taken, folder);
    bool is_copied = !is_manifest && object->start < sweep->copied_end;
    if (is_ours && (is_copied || is_kept(listing->manifest.message, folder, object->version))) {
        sweep->kept += !is_manifest && strcmp(strrchr(key, '.'), ".log") == 0;
    } else if (is_ours) {
        key_add(sweep, key);
    }
}

static void manifest_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_sweep *sweep = STI_CONTAINER_OF(call, struct tier_sweep, listing.io.call);
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;
    (void)len;
    if (tier_key_parse(key, &kind, folder, &partition, &name) &&
        name.nonce != sweep->view.row.nonce) {
        object_unnamed(&sweep->listing, key, folder, &name);
    }
}

/* Report a range as damaged, unless it was deleted, or another node may have swept by a newer
 * manifest.
 * @param is_list  a manifest or a page is lost: a later version replaces it if it comes first */
static void damage_report(struct tier_sweep *sweep, int64_t from, int64_t to, bool is_list)
{
    struct broker_remote_view now;
    if (broker_remote_view(sweep->part, false, &now) && now.generation == sweep->view.generation &&
        now.leader_epoch == sweep->view.leader_epoch && to > now.row.start &&
        (!is_list || from > now.row.start || now.row.nonce == sweep->view.row.nonce)) {
        tier_report_damage(&sweep->listing.io, sweep->part->topic, sweep->part->index,
                           MAX(from, now.row.start), to);
    }
}

static void listing_compared(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    const struct tier_object *lost = sweep->listing.lost;
    if (lost != NULL) { /* an operator may want the older manifests and objects then */
        damage_report(sweep, lost->start, lost->end, lost->page_objects > 0);
        io->status = STI_E_DATA_LOSS;
    }
    sweep->pos = 0;
    remove_next(io);
}

static void manifests_list(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    const char *list = sweep->taken + sweep->pos;
    char folder[CATALOG_FOLDER_SIZE];
    if (io->status != STI_OK) {
        sweep_end(io);
    } else if (catalog_folders_next(&list, folder)) {
        sweep->pos = (size_t)(list - sweep->taken);
        tier_key(io->key, TIER_MANIFEST, folder, sweep->part->index, NULL);
        tier_list(io, manifest_listed, manifests_list);
    } else {
        sweep->listing.unnamed = object_unnamed;
        tier_compare_listing(&sweep->listing, listing_compared);
    }
}

static void manifest_downloaded(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    if (io->status == STI_E_DATA_LOSS && io->missing) {
        broker_remote_set_manifest_missing(sweep->part, sweep->view.row.nonce, true);
    } else if (io->status == STI_E_DATA_LOSS) {
        damage_report(sweep, sweep->view.row.start, sweep->view.row.end, true);
    }
    if (io->status != STI_OK) {
        sweep_end(io);
        return;
    }
    sweep->listing.manifest = io->manifest;
    io->manifest = (struct tier_manifest){.count = 0};
    tier_key(io->key, TIER_MANIFEST, sweep->folder, sweep->part->index, NULL);
    tier_list(io, manifest_listed, manifests_list);
}

/* True if `topic` is another one that reads a folder in which the sweep removes objects. */
static bool is_copy(const struct tier_sweep *sweep, const struct catalog_topic *topic)
{
    char folder[CATALOG_FOLDER_SIZE];
    bool reads = catalog_folders_have(topic->sources, sweep->folder);
    for (const char *list = sweep->taken; !reads && catalog_folders_next(&list, folder);) {
        reads = catalog_folders_have(topic->sources, folder);
    }
    return reads && memcmp(topic->id, sweep->part->topic_id, sizeof topic->id) != 0;
}

static void partition_begin(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    const struct tier_object name = tier_name_of(&sweep->view.row);
    const struct catalog_image *image = catalog_get(io->tiering->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, sweep->part->topic_id);
    sweep->taken = strdup(topic != NULL ? topic->taken : "");
    tier_folder_of(sweep->part, sweep->view.generation, sweep->folder);
    for (struct catalog_cursor at = {0};
         sweep->taken != NULL && (topic = catalog_next(image, &at)) != NULL;) {
        if (topic->remotes != NULL && sweep->part->index < topic->partition_count &&
            is_copy(sweep, topic)) {
            sweep->copied_end = MAX(sweep->copied_end, topic->remotes[sweep->part->index].end);
        }
    }
    catalog_unref(image);
    if (sweep->taken == NULL) {
        tier_continue(io, STI_E_NO_MEMORY, sweep_end);
    } else {
        tier_fetch(io, TIER_MANIFEST, sweep->folder, sweep->part->index, &name,
                   manifest_downloaded);
    }
}

/* ---- a deleted log --------------------------------------------------------------------------- */

static void deleted_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    (void)len;
    key_add(STI_CONTAINER_OF(call, struct tier_sweep, listing.io.call), key);
}

static void forgotten(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct tier_sweep *sweep = STI_CONTAINER_OF(proposal, struct tier_sweep, proposal);
    sweep->listing.io.err = *err;
    tier_continue(&sweep->listing.io, status, sweep_end);
}

static void deleted_confirmed(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    size_t len = 0;
    if (io->status != STI_OK || sweep->count > 0 || !sweep->forgets) {
        remove_next(io);
        return;
    }
    uint8_t *command = catalog_encode_store(0, sweep->folder, &len);
    sweep->proposal.done = forgotten;
    broker_propose(io->tiering->broker, &sweep->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

static void deleted_confirm(struct tier_io *io)
{
    if (io->status != STI_OK) {
        sweep_end(io);
    } else {
        tier_confirm(io, deleted_confirmed);
    }
}

static void deleted_list_logs(struct tier_io *io)
{
    if (io->status != STI_OK) {
        sweep_end(io);
    } else {
        tier_key(io->key, TIER_BLOCKS, sweep_of(io)->folder, -1, NULL);
        tier_list(io, deleted_listed, deleted_confirm);
    }
}

/* List the manifests that the log has set aside, and then its own. A job removes only the last of
 * those folders, so that their numbers never have a gap. */
static void deleted_list_manifests(struct tier_io *io)
{
    struct tier_sweep *sweep = sweep_of(io);
    char aside[CATALOG_FOLDER_SIZE];
    if (io->status != STI_OK) {
        sweep_end(io);
    } else if (sweep->asides == 0 || sweep->keys.len > sweep->pos) {
        if (sweep->pos > 0) {
            sweep->keys.len -= sweep->pos;
            memmove(sweep->keys.data, sweep->keys.data + sweep->pos, sweep->keys.len);
        }
        sweep->pos = sweep->keys.len;
        tier_aside_folder(sweep->folder, ++sweep->asides, aside);
        tier_key(io->key, TIER_MANIFEST, aside, -1, NULL);
        tier_list(io, deleted_listed, deleted_list_manifests);
    } else if (sweep->count > 0) {
        sweep->pos = 0;
        deleted_confirm(io);
    } else {
        tier_key(io->key, TIER_MANIFEST, sweep->folder, -1, NULL);
        tier_list(io, deleted_listed, deleted_list_logs);
    }
}

void tier_sweep_start(struct tier_sweep *sweep)
{
    sti_work_begin(sweep->listing.io.tiering->work);
    tier_continue(&sweep->listing.io, STI_OK,
                  sweep->part != NULL ? partition_begin : deleted_list_manifests);
}
