/* log_locations.c -- knows in which storage instance the log of a replica is.
 *
 * A replica normally has one copy, and an open looks for it in every instance. A move makes a
 * second one. Before that, it writes an entry into a note of the metadata plugin. That alone then
 * says which copy counts, until the other one is removed. So a replica without an entry has at most
 * one copy, and that copy is complete. Several instances may still show a log, because one wraps
 * another or because the note was lost. The one that has all offsets then counts, but only the
 * topic's own instance if that has a copy. Otherwise the replica stays offline. Its copies stay
 * too, unless another node has the records and replaces them.
 *
 * A replica in storage that is not durable has an entry too: a restart leaves nothing to find.
 *
 * A change takes effect in memory at once, and is durable after broker_locations_save. A dropped
 * entry is obeyed until then, because a restart would still find it.
 */
#include <search.h>
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/common/note.h"
#include "broker/partition/internal.h"
#include "streamit/internal/cluster.pb-c.h"

enum { SAVE_DELAY_US = 100000 /* entries that nothing waits for are written together */ };

static const char note_name[] = "places";

struct key {
    uint8_t topic_id[16];
    int32_t partition;
};

struct location_entry {
    struct key key; /* must be first */
    struct list_node node;
    struct broker_location location;
    uint64_t version; /* of its last change; 0: it was loaded */
    bool dropped;
};

static struct broker_locations *locations_of(const struct broker *broker)
{
    return &broker->partitions->locations;
}

static int compare_keys(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(struct key));
}

/* @return the entry; NULL if there is none and `add` is false */
static struct location_entry *entry_find(struct broker_locations *locations,
                                         const uint8_t topic_id[16], int32_t partition, bool add)
{
    STI_ASSERT_LOCKED(&locations->mu);
    struct key key = {.partition = partition};

    memcpy(key.topic_id, topic_id, sizeof key.topic_id);
    struct location_entry **found =
        (struct location_entry **)tfind(&key, &locations->tree, compare_keys);
    if (found != NULL) {
        return *found;
    }
    if (!add) {
        return NULL;
    }

    struct location_entry *entry = xcalloc(1, sizeof *entry);
    entry->key = key;
    (void)xcheck(tsearch(entry, &locations->tree, compare_keys));
    list_push_back(&locations->entries, &entry->node);
    return entry;
}

static void entry_free(struct broker_locations *locations, struct location_entry *entry)
{
    (void)tdelete(entry, &locations->tree, compare_keys);
    list_remove(&entry->node);
    free(entry);
}

static void entry_set(struct location_entry *entry, const char *storage, const char *other)
{
    (void)snprintf(entry->location.storage, sizeof entry->location.storage, "%s", storage);
    (void)snprintf(entry->location.other, sizeof entry->location.other, "%s", other);
}

static void entry_drop(struct broker_locations *locations, struct location_entry *entry)
{
    entry->location.other[0] = '\0';
    entry->dropped = true;
    entry->version = ++locations->version;
}

/* ---- the entries ----------------------------------------------------------------------------- */

void broker_locations_init(struct broker_locations *locations)
{
    pthread_mutex_init(&locations->write_mu, NULL);
    pthread_mutex_init(&locations->mu, NULL);
}

void broker_locations_fini(struct broker_locations *locations)
{
    LIST_FOR_EACH_SAFE (entry, &locations->entries, struct location_entry, node) {
        entry_free(locations, entry);
    }
    pthread_mutex_destroy(&locations->mu);
    pthread_mutex_destroy(&locations->write_mu);
}

bool broker_location_get(struct broker *broker, const uint8_t topic_id[16], int32_t partition,
                         struct broker_location *out)
{
    struct broker_locations *locations = locations_of(broker);

    pthread_mutex_lock(&locations->mu);
    const struct location_entry *entry =
        entry_find(locations, topic_id, partition, /* add */ false);
    *out = entry != NULL ? entry->location : (struct broker_location){.storage = ""};
    pthread_mutex_unlock(&locations->mu);
    return entry != NULL;
}

void broker_location_set(const struct broker_partition *part, const struct sti_binding *storage,
                         const char *other)
{
    struct broker_locations *locations = locations_of(part->broker);

    /* A single durable copy needs no entry, because an open finds it by searching. */
    bool needed = other[0] != '\0' || !broker_is_durable(storage);

    pthread_mutex_lock(&locations->mu);
    struct location_entry *entry = entry_find(locations, part->topic_id, part->index, needed);
    bool changes = false;
    if (entry != NULL) {
        bool same_names = strcmp(entry->location.other, other) == 0 &&
                          strcmp(entry->location.storage, storage->name) == 0;
        changes = entry->dropped == needed || !same_names;
    }
    if (changes) {
        entry_set(entry, storage->name, other);
        entry->dropped = !needed;
        entry->version = ++locations->version;
    }
    pthread_mutex_unlock(&locations->mu);

    if (changes) {
        part->broker->partitions->callbacks->schedule_moves(part->broker, SAVE_DELAY_US);
    }
}

void broker_locations_prune(struct broker *broker)
{
    struct broker_locations *locations = locations_of(broker);
    const struct catalog_image *image = catalog_get(broker->catalog);

    pthread_mutex_lock(&locations->mu);
    LIST_FOR_EACH (entry, &locations->entries, struct location_entry, node) {
        const struct catalog_topic *topic = catalog_find_id(image, entry->key.topic_id);
        bool local = topic != NULL && entry->key.partition < topic->partition_count &&
                     catalog_replica_index(&topic->partitions[entry->key.partition],
                                           broker->host->node->node_id) >= 0;
        if (!local && entry->version == 0) { /* a newer entry may be ahead of the image */
            entry_drop(locations, entry);
        }
    }
    pthread_mutex_unlock(&locations->mu);
    catalog_unref(image);
}

bool broker_locations_use(struct broker *broker, const char *storage)
{
    struct broker_locations *locations = locations_of(broker);
    bool found = false;

    pthread_mutex_lock(&locations->mu);
    LIST_FOR_EACH (entry, &locations->entries, struct location_entry, node) {
        bool has_main_copy = !entry->dropped && strcmp(entry->location.storage, storage) == 0;
        if (has_main_copy || strcmp(entry->location.other, storage) == 0) {
            found = true;
            break;
        }
    }
    pthread_mutex_unlock(&locations->mu);
    return found;
}

/* ---- the note -------------------------------------------------------------------------------- */

int broker_locations_load(struct broker *broker, struct sti_err *err)
{
    struct broker_locations *locations = locations_of(broker);
    int rc;

    Streamit__Internal__Places *note =
        broker_note_load(broker, note_name, &streamit__internal__places__descriptor, &rc, err);
    if (note == NULL) {
        return rc;
    }

    pthread_mutex_lock(&locations->mu);
    for (size_t i = 0; i < note->n_rows; i++) {
        const Streamit__Internal__Place *from = note->rows[i];
        if (from->topic_id.len != 16 || from->partition < 0 ||
            strcmp(from->storage, from->other) == 0) {
            rc = STI_E_DATA_LOSS;
            break;
        }

        struct location_entry *entry =
            entry_find(locations, from->topic_id.data, from->partition, /* add */ true);
        entry_set(entry, from->storage, from->other);

        /* The last process may have died before the note was synced: write it again. */
        if (from->other[0] != '\0') {
            locations->version++;
        }
    }
    pthread_mutex_unlock(&locations->mu);

    streamit__internal__places__free_unpacked(note, NULL);
    if (rc != STI_OK) {
        return sti_err_set(err, rc, "the stored metadata \"%s\" cannot be loaded: %s", note_name,
                           sti_status_text(rc));
    }
    return STI_OK;
}

/* Encode the note. The caller frees it. Returns NULL if memory has run out. */
static uint8_t *note_make(struct broker_locations *locations, size_t *len)
{
    STI_ASSERT_LOCKED(&locations->mu);
    Streamit__Internal__Places note = STREAMIT__INTERNAL__PLACES__INIT;
    size_t count = 0;
    LIST_FOR_EACH (entry, &locations->entries, struct location_entry, node) {
        count++;
    }

    note.rows = catalog_alloc_repeated(count, sizeof **note.rows);
    if (note.rows == NULL) {
        return NULL;
    }

    LIST_FOR_EACH (entry, &locations->entries, struct location_entry, node) {
        if (!entry->dropped) {
            Streamit__Internal__Place *to = note.rows[note.n_rows++];
            streamit__internal__place__init(to);
            to->topic_id = (ProtobufCBinaryData){.len = 16, .data = entry->key.topic_id};
            to->partition = entry->key.partition;
            to->storage = entry->location.storage;
            to->other = entry->location.other;
        }
    }

    uint8_t *data = catalog_pack(&note.base, len);
    free((void *)note.rows);
    return data;
}

int broker_locations_save(struct broker *broker, struct sti_err *err)
{
    struct broker_locations *locations = locations_of(broker);
    size_t len = 0;

    /* write_mu keeps an older note from overwriting a newer one. `mu` is free during the write. */
    pthread_mutex_lock(&locations->write_mu);
    pthread_mutex_lock(&locations->mu);
    uint64_t version = locations->version;
    if (version == locations->saved) {
        pthread_mutex_unlock(&locations->mu);
        pthread_mutex_unlock(&locations->write_mu);
        return STI_OK;
    }

    uint8_t *data = note_make(locations, &len);
    pthread_mutex_unlock(&locations->mu);

    int rc = broker_note_save_and_free(broker, note_name, data, len, err);
    if (rc == STI_OK) {
        pthread_mutex_lock(&locations->mu);
        locations->saved = version;

        /* An entry that was dropped during the write is still in the note, so it stays. */
        LIST_FOR_EACH_SAFE (entry, &locations->entries, struct location_entry, node) {
            if (entry->dropped && entry->version <= version) {
                entry_free(locations, entry);
            }
        }
        pthread_mutex_unlock(&locations->mu);
    }
    pthread_mutex_unlock(&locations->write_mu);
    return rc;
}

/* ---- searching the instances ----------------------------------------------------------------- */

struct search {
    const struct broker_partition *part;
    const struct sti_storage_open *args;
    struct broker_location location; /* its entry, for a removal */
    struct sti_binding last;         /* the last instance that has a copy */
    const char *before;              /* the name of the one before it */
    uint32_t count;
    int64_t start, end;       /* of the records of all copies together */
    struct sti_binding whole; /* the last instance that has all of them; no vtable: none */
    struct sti_err err;       /* the first error */
};

static void remove_from(void *arg, const struct sti_binding *storage)
{
    struct search *search = arg;
    struct sti_partition_id id = broker_partition_id(search->part);
    struct sti_err err = {.code = STI_OK};
    const char *known = search->part->storage.name;

    bool has_entry = strcmp(search->location.storage, storage->name) == 0 ||
                     strcmp(search->location.other, storage->name) == 0;
    bool may_have_copy = known == NULL || strcmp(known, storage->name) == 0 || has_entry;
    if (!may_have_copy) {
        return; /* a broken disk must not fail the removals on the others */
    }

    int rc = broker_disk_check_usable(broker_disk_find(search->part->broker, storage->name), &err);
    if (rc == STI_OK) {
        rc = sti_storage_of(storage)->remove(storage->self, &id, &err);
    }
    if (rc != STI_OK && search->err.code == STI_OK) {
        search->err = err;
        search->err.code = rc;
    }
}

int broker_location_remove_all(const struct broker_partition *part, struct sti_err *err)
{
    struct broker_locations *locations = locations_of(part->broker);
    struct search search = {.part = part};

    (void)broker_location_get(part->broker, part->topic_id, part->index, &search.location);
    part->broker->host->each(part->broker->host->ctx, STI_STORAGE_ID, remove_from, &search);

    /* After a failure the entry stays, because a copy may be left. */
    pthread_mutex_lock(&locations->mu);
    struct location_entry *entry =
        entry_find(locations, part->topic_id, part->index, /* add */ false);
    bool drops = entry != NULL && search.err.code == STI_OK;
    if (drops) {
        entry_drop(locations, entry);
    }
    pthread_mutex_unlock(&locations->mu);

    if (drops) {
        part->broker->partitions->callbacks->schedule_moves(part->broker, SAVE_DELAY_US);
    }

    *err = search.err;
    return err->code;
}

static void copy_found(struct search *search, const struct sti_binding *storage,
                       const struct sti_storage_state *state)
{
    int64_t start = state->log_start < state->written_end ? state->log_start : INT64_MAX;
    int64_t end = state->written_end;

    bool covers_all = search->count == 0 || (start <= search->start && end >= search->end);
    search->count++;
    if (covers_all) {
        search->whole = *storage;
        search->start = start;
        search->end = end;
    } else if (start < search->start || end > search->end) {
        /* This copy has records that the others lack, and lacks some of theirs. */
        search->whole.vtable = NULL;
        search->start = MIN(search->start, start);
        search->end = MAX(search->end, end);
    }

    search->before = search->last.name;
    search->last = *storage;
}

/* Note whether an instance has a copy. Storage has no existence check, so this opens the log. */
static void look_in(struct search *search, const struct sti_binding *storage)
{
    const struct sti_storage *vt = sti_storage_of(storage);
    struct sti_storage_partition *store = NULL;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_err err = {.code = STI_OK};

    int rc = broker_disk_check_usable(broker_disk_find(search->part->broker, storage->name), &err);
    if (rc == STI_OK) {
        rc = vt->open(storage->self, search->args, &store, &state, &err);
    }

    /* A corrupted log is opened with an error, and still counts as a copy. */
    if (store != NULL) {
        (void)vt->close(store, NULL);
        copy_found(search, storage, &state);
    } else if (rc != STI_E_NOT_FOUND && search->err.code == STI_OK) {
        search->err = err;
        search->err.code = rc;
    }
}

int broker_location_check_free(struct broker_partition *part, const struct sti_binding *storage,
                               const struct sti_storage_settings *settings, struct sti_err *err)
{
    static const struct sti_storage_events events = {.struct_size = sizeof events};
    const struct sti_partition_id id = broker_partition_id(part);
    const struct sti_storage_open args = {
        .struct_size = sizeof args, .id = &id, .settings = settings, .events = &events};
    struct search search = {.part = part, .args = &args};

    if (broker_is_durable(storage)) {
        look_in(&search, storage);
    }

    *err = search.err;
    if (search.count == 0) {
        return err->code;
    }

    return sti_err_set(err, STI_E_PRECONDITION,
                       "it has an unknown copy, perhaps after a restore of the "
                       "metadata: remove that copy, or the one in %.40s",
                       broker_partition_snapshot(part).storage.name);
}

static void look_in_other(void *arg, const struct sti_binding *storage)
{
    struct search *search = arg;
    if (broker_is_durable(storage) &&
        strcmp(storage->name, search->part->config.values.storage) != 0) {
        look_in(search, storage);
    }
}

/* A plugin that wraps other instances shows their records too, so several may have the log. One
 * must have all records, and that must be the topic's own if it has a copy. */
static bool has_clear_winner(const struct search *search)
{
    if (search->whole.vtable == NULL) {
        return false;
    }

    /* The topic's own instance is searched last. */
    const char *own = search->part->config.values.storage;
    bool own_has_copy = strcmp(search->last.name, own) == 0;
    return !own_has_copy || strcmp(search->whole.name, own) == 0;
}

/* broker_location_find for a replica without an entry. */
static int search_instances(const struct broker_partition *part,
                            const struct sti_storage_open *args, struct sti_binding *out,
                            struct sti_err *err)
{
    const struct sti_storage_events events = {.struct_size = sizeof events,
                                              .recovering = args->events->recovering};
    struct sti_storage_settings settings;
    struct sti_storage_open quiet = *args;
    struct search search = {.part = part, .args = &quiet};

    /* Look in the other instances first. Usually they have nothing, and the topic's own instance
     * then need not open the log twice. */
    topic_config_for_storage(&part->config.values, &settings);
    quiet.settings = &settings;
    quiet.events = &events;
    part->broker->host->each(part->broker->host->ctx, STI_STORAGE_ID, look_in_other, &search);

    int rc = broker_storage_bind(part->broker, part->config.values.storage, out, err);

    /* An instance that has failed may have the log. But a broken disk must not block new logs. */
    bool ignores_error = search.err.code == STI_E_IO && broker_partition_is_new(part);
    if (search.count == 0 && (search.err.code == STI_OK || ignores_error)) {
        return rc;
    }
    if (rc == STI_OK && broker_is_durable(out)) {
        look_in(&search, out);
    }

    if (search.count > 1 && !has_clear_winner(&search)) {
        return sti_err_set(
            err, STI_E_DATA_LOSS,
            "%.60s-%d is in storage %.30s and in %.30s, and the record of which copy is "
            "current is missing: stop the node, and remove the one that ends earlier",
            part->topic, part->index, search.before, search.last.name);
    }

    if (search.count == 0) {
        *err = search.err;
        return err->code;
    }

    sti_err_clear(err);
    *out = search.whole;
    return STI_OK;
}

int broker_location_find(const struct broker_partition *part, const struct sti_storage_open *args,
                         struct sti_binding *out, struct sti_err *err)
{
    struct broker_location location;
    int rc;

    if (broker_location_get(part->broker, part->topic_id, part->index, &location)) {
        rc = broker_storage_bind(part->broker, location.storage, out, err);
    } else {
        rc = search_instances(part, args, out, err);
    }

    if (rc == STI_E_NOT_FOUND && location.storage[0] != '\0') {
        return sti_err_set(
            err, rc,
            "%.60s-%d was last in storage %.40s: add that instance again, even if it is empty",
            part->topic, part->index, location.storage);
    }

    if (rc != STI_OK) {
        return rc;
    }

    /* No append may reach a copy before the entry that chooses it is durable. */
    if (location.other[0] != '\0') {
        return broker_locations_save(part->broker, err);
    }
    broker_location_set(part, out, "");
    return STI_OK;
}
