/* format.c -- the keys of objects, and the encoding of manifests, pages and indexes (FORMAT.md).
 *
 * A key has the version and the leader epoch of the publish that wrote it, and a random number. So
 * no key is written twice, and a request that arrives late replaces nothing.
 *
 * What is decoded comes from outside the node. It is checked here, so that other files can rely on
 * its order and its ranges. The ranges leave room to add to an offset, a version or an epoch.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"

#define NUMBER_MAX (INT64_C(1) << 62) /* of an offset or the time of an upload */

enum {
    EPOCH_MAX = 1 << 30,
    OBJECT_BYTES_MAX = (1 << 30) + TIER_OBJECT_BYTES, /* max.message.bytes is at most 1 GiB */
    OBJECTS_MAX = 1 << 30,                            /* of a manifest with its pages */
    FOLDERS_MAX = 128,                                /* more than restore.c accepts */
    TOPIC_LEN_MAX = 255
};

static const char *const suffixes[] = {
    [TIER_MANIFEST] = "", [TIER_PAGE] = ".page", [TIER_INDEX] = ".index", [TIER_BLOCKS] = ".log"};

/* ---- keys ------------------------------------------------------------------------------------ */

void tier_folder_of(const struct broker_partition *part, uint32_t generation,
                    char folder[CATALOG_FOLDER_SIZE])
{
    struct catalog_topic topic = {.name = part->topic, .remote_generation = generation};
    memcpy(topic.id, part->topic_id, sizeof topic.id);
    catalog_remote_folder(&topic, folder);
}

void tier_aside_folder(const char *folder, uint32_t number, char aside[CATALOG_FOLDER_SIZE])
{
    size_t len = strlen(folder), at = len - MIN(len, 32); /* the ID */
    (void)snprintf(aside, CATALOG_FOLDER_SIZE, "%.*s%08" PRIx32 "%s", (int)at, folder,
                   sti_crc32c(number, folder, len), folder + MIN(at + 8, len));
}

void tier_key(char key[TIER_KEY_SIZE], enum tier_kind kind, const char *folder, int32_t partition,
              const struct tier_object *object)
{
    int len = snprintf(key, TIER_KEY_SIZE, "%s/%.*s/", kind == TIER_MANIFEST ? "manifests" : "logs",
                       CATALOG_FOLDER_SIZE - 1, folder);

    if (partition >= 0) {
        len += snprintf(key + len, TIER_KEY_SIZE - (size_t)len, "%d/", partition);
    }
    if (object != NULL && kind != TIER_MANIFEST) {
        len += snprintf(key + len, TIER_KEY_SIZE - (size_t)len, "%020" PRId64 "-", object->start);
    }
    if (object != NULL) {
        (void)snprintf(key + len, TIER_KEY_SIZE - (size_t)len, "%010" PRIu64 "-%d-%016" PRIx64 "%s",
                       object->version, object->epoch, object->nonce, suffixes[kind]);
    }
}

/* Read a number, and skip the character behind it. */
static uint64_t number_next(const char **at, int base)
{
    char *end;
    uint64_t value = strtoull(*at, &end, base);
    *at = end + (*end != '\0');
    return value;
}

bool tier_key_parse(const char *key, enum tier_kind *kind, char folder[CATALOG_FOLDER_SIZE],
                    int32_t *partition, struct tier_object *object)
{
    const char *name = strchr(key, '/'), *at = name == NULL ? NULL : strchr(++name, '/');
    const char *dot = strrchr(key, '.');
    char again[TIER_KEY_SIZE];

    if (at == NULL || dot == NULL) {
        return false;
    }

    (void)snprintf(folder, CATALOG_FOLDER_SIZE, "%.*s", (int)(at++ - name), name);
    *kind = TIER_MANIFEST;

    for (enum tier_kind k = TIER_PAGE; k <= TIER_BLOCKS; k++) {
        *kind = strcmp(dot, suffixes[k]) == 0 ? k : *kind;
    }

    *partition = (int32_t)(number_next(&at, 10) & INT32_MAX);
    *object = (struct tier_object){
        .start = *kind == TIER_MANIFEST ? 0 : (int64_t)(number_next(&at, 10) & INT64_MAX)};
    object->version = number_next(&at, 10) & INT64_MAX;
    object->epoch = (int32_t)(number_next(&at, 10) & INT32_MAX);
    object->nonce = number_next(&at, 16);
    tier_key(again, *kind, folder, *partition, object);
    return strcmp(key, again) == 0;
}

/* ---- manifests ------------------------------------------------------------------------------- */

void tier_manifest_clear(struct tier_manifest *manifest)
{
    streamit__internal__manifest__free_unpacked(manifest->message, NULL);
    free(manifest->objects);
    *manifest = (struct tier_manifest){.count = 0};
}

void tier_manifest_drop_producers(struct tier_manifest *manifest)
{
    ProtobufCBinaryData *producers = &manifest->message->state->producers;
    free(producers->data);
    *producers = (ProtobufCBinaryData){.len = 0};
}

static bool is_within(int64_t value, int64_t min, int64_t max)
{
    return min <= value && value <= max;
}

static bool object_is_valid(const Streamit__Internal__RemoteObject *object)
{
    return object->start >= 0 && object->start < object->end && object->end <= NUMBER_MAX &&
           object->bytes > 0 &&
           object->bytes <= (uint64_t)MAX(object->page_objects, 1) * OBJECT_BYTES_MAX &&
           object->max_timestamp >= -1 && is_within(object->time_ms, 0, NUMBER_MAX) &&
           is_within(object->arrived_ms, 0, NUMBER_MAX);
}

/* The bytes of all objects. */
static uint64_t bytes_sum(const struct tier_manifest *manifest)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < manifest->count; i++) {
        bytes += manifest->objects[i].bytes;
    }
    return bytes;
}

/* Move the objects of a message to a plain array. Returns false if one is invalid. */
static bool objects_take(struct tier_manifest *out)
{
    Streamit__Internal__Manifest *m = out->message;

    out->objects = calloc(m->n_objects + 1, sizeof *out->objects);
    bool valid = out->objects != NULL;
    uint64_t total = 0;
    for (size_t i = 0; i < m->n_objects; i++) {
        const Streamit__Internal__RemoteObject *from = m->objects[i];
        total += MAX(from->page_objects, 1);

        valid = valid && object_is_valid(from) && total <= OBJECTS_MAX &&
                (i == 0 ||
                 (out->objects[i - 1].end < from->end && out->objects[i - 1].start <= from->start));
        if (valid) {
            out->objects[out->count++] = (struct tier_object){.start = from->start,
                                                              .end = from->end,
                                                              .max_timestamp = from->max_timestamp,
                                                              .time_ms = from->time_ms,
                                                              .arrived_ms = from->arrived_ms,
                                                              .bytes = from->bytes,
                                                              .version = from->version,
                                                              .nonce = from->nonce,
                                                              .epoch = from->epoch,
                                                              .folder = from->folder,
                                                              .page_objects = from->page_objects};
        }
        streamit__internal__remote_object__free_unpacked(m->objects[i], NULL);
    }

    m->n_objects = 0;
    return valid;
}

static bool page_is_valid(const struct tier_manifest *page, const struct tier_object *name)
{
    bool valid = page->count == name->page_objects && page->count > 0 &&
                 page->objects[0].start == name->start &&
                 page->objects[page->count - 1].end == name->end && bytes_sum(page) == name->bytes;
    for (uint32_t i = 0; valid && i < page->count; i++) {
        valid = page->objects[i].page_objects == 0;
    }
    return valid;
}

static bool folder_is_valid(const char *folder)
{
    return strlen(folder) < CATALOG_FOLDER_SIZE && strchr(folder, '/') == NULL &&
           sti_objects_key_ok(folder, false);
}

/* A restore copies these names to the cluster state. */
static bool names_are_valid(const Streamit__Internal__Manifest *m)
{
    char folder[CATALOG_FOLDER_SIZE];
    bool valid =
        strlen(m->topic) <= TOPIC_LEN_MAX && m->n_folders > 0 && m->n_folders <= FOLDERS_MAX;
    for (size_t i = 0; valid && i < m->n_folders; i++) {
        valid = folder_is_valid(m->folders[i]);
    }

    for (const char *list = m->taken; valid && catalog_folders_next(&list, folder);) {
        valid = folder_is_valid(folder);
    }
    return valid;
}

static bool remote_is_valid(const struct catalog_remote *remote, uint64_t bytes)
{
    return remote->version <= TIER_VERSION_MAX && is_within(remote->epoch, 0, EPOCH_MAX) &&
           is_within(remote->last_epoch, -1, EPOCH_MAX) &&
           is_within(remote->start, 0, remote->end) && remote->end <= NUMBER_MAX &&
           remote->bytes <= bytes && remote->first_bytes <= remote->bytes &&
           is_within(remote->time_ms, 0, NUMBER_MAX) && remote->max_timestamp >= -1 &&
           remote->first_timestamp >= -1;
}

static bool manifest_is_valid(const struct tier_manifest *manifest, const struct tier_object *name)
{
    const Streamit__Internal__Manifest *m = manifest->message;
    const struct catalog_remote *remote = &manifest->remote;

    /* It must be the manifest that was asked for. A name from a listing has no range. */
    bool same_version = remote->version == name->version && remote->epoch == name->epoch;
    bool same_range = name->end == 0 || (remote->start == name->start && remote->end == name->end);
    if (!same_version || !same_range) {
        return false;
    }

    if (!remote_is_valid(remote, bytes_sum(manifest)) || !names_are_valid(m)) {
        return false;
    }
    if (m->partition < 0 || m->partition >= m->partition_count) {
        return false;
    }

    if (!broker_remote_state_is_valid(m->state)) {
        return false;
    }
    if (m->state->end != remote->end || m->state->epochs[m->state->n_epochs - 1] > EPOCH_MAX) {
        return false;
    }

    /* The first object must not be obsolete, and the last one must end where the log does. */
    if (manifest->count == 0) {
        return remote->start == remote->end;
    }
    return remote->start < manifest->objects[0].end &&
           manifest->objects[manifest->count - 1].end == remote->end;
}

bool tier_manifest_decode(enum tier_kind kind, const struct tier_object *name, const uint8_t *data,
                          size_t len, struct tier_manifest *out)
{
    *out = (struct tier_manifest){
        .message = broker_frame_unpack(&streamit__internal__manifest__descriptor, data, len)};

    const Streamit__Internal__Manifest *m = out->message;
    if (m == NULL || m->row == NULL || m->row->nonce != name->nonce) {
        goto corrupt;
    }
    if (!objects_take(out)) {
        goto corrupt;
    }

    out->remote = catalog_remote_of(m->row);
    bool valid = kind == TIER_PAGE ? page_is_valid(out, name) : manifest_is_valid(out, name);
    if (!valid) {
        goto corrupt;
    }

    /* Only the state of the producers may make a manifest larger than a page. */
    if (kind != TIER_PAGE && len - m->state->producers.len > TIER_LIST_BYTES) {
        goto corrupt;
    }
    return true;

corrupt:
    tier_manifest_clear(out);
    return false;
}

uint8_t *tier_manifest_encode(const Streamit__Internal__Manifest *head,
                              const struct catalog_remote *remote,
                              const struct tier_object *objects, uint32_t count, size_t *len)
{
    Streamit__Internal__Manifest m = *head;
    Streamit__Internal__RemoteRow remote_message;

    catalog_remote_message(remote, &remote_message);
    m.row = &remote_message;
    m.n_objects = count;

    m.objects = catalog_alloc_repeated(count, sizeof **m.objects);
    for (uint32_t i = 0; m.objects != NULL && i < count; i++) {
        Streamit__Internal__RemoteObject *to = m.objects[i];
        streamit__internal__remote_object__init(to);
        to->start = objects[i].start;
        to->end = objects[i].end;
        to->max_timestamp = objects[i].max_timestamp;
        to->time_ms = objects[i].time_ms;
        to->arrived_ms = objects[i].arrived_ms;
        to->bytes = objects[i].bytes;
        to->version = objects[i].version;
        to->nonce = objects[i].nonce;
        to->epoch = objects[i].epoch;
        to->folder = objects[i].folder;
        to->page_objects = objects[i].page_objects;
    }

    uint8_t *data = m.objects == NULL ? NULL : broker_frame_pack(&m.base, len);
    free(m.objects);
    return data;
}

bool tier_manifest_expand(struct tier_manifest *manifest, uint32_t at,
                          const struct tier_manifest *page)
{
    struct tier_object *all =
        realloc(manifest->objects, ((size_t)manifest->count + page->count) * sizeof *all);
    if (all != NULL) {
        memmove(all + at + page->count, all + at, (manifest->count - at) * sizeof *all);
        memcpy(all + at, page->objects, page->count * sizeof *all);
        manifest->objects = all;
        manifest->count += page->count;
    }
    return all != NULL;
}

const char *tier_object_folder(const struct tier_manifest *manifest,
                               const struct tier_object *object)
{
    const Streamit__Internal__Manifest *m = manifest->message;
    return object->folder < m->n_folders ? m->folders[object->folder] : "?";
}

/* ---- indexes and blocks ---------------------------------------------------------------------- */

static bool index_is_valid(const tier_index *index, const struct tier_object *object)
{
    size_t count = index->n_ends;
    if (count == 0 || index->nonce != object->nonce) {
        return false;
    }

    /* Each array has one value for each block, and the last block ends with the object. */
    if (index->n_positions != count || index->n_max_timestamps != count || index->n_crcs != count) {
        return false;
    }
    if (index->ends[count - 1] != object->end || index->positions[count - 1] != object->bytes) {
        return false;
    }

    for (size_t i = 0; i < count; i++) {
        int64_t start = i == 0 ? object->start : index->ends[i - 1];
        if (index->ends[i] <= start || index->positions[i] <= tier_block_pos(index, i)) {
            return false;
        }
    }

    /* An aborted transaction has three values: its producer and two offsets. */
    if (index->n_aborted % 3 != 0) {
        return false;
    }
    for (size_t i = 0; i < index->n_aborted; i += 3) {
        if (!is_within(index->aborted[i + 1], -1, NUMBER_MAX) ||
            !is_within(index->aborted[i + 2], 0, NUMBER_MAX)) {
            return false;
        }
    }

    return true;
}

tier_index *tier_index_decode(const struct tier_object *object, const uint8_t *data, size_t len)
{
    tier_index *index =
        broker_frame_unpack(&streamit__internal__remote_index__descriptor, data, len);
    if (index == NULL || !index_is_valid(index, object)) {
        streamit__internal__remote_index__free_unpacked(index, NULL);
        return NULL;
    }

    return index;
}

size_t tier_blocks_within(const tier_index *index, size_t first, uint64_t bytes)
{
    size_t end = first + 1;
    while (end < index->n_ends && index->positions[end] - tier_block_pos(index, first) <= bytes) {
        end++;
    }
    return end - first;
}

static bool block_is_intact(const tier_index *index, size_t block, const uint8_t *data,
                            uint64_t len)
{
    struct sti_batch_header header = {.base_offset = -1};
    int64_t next = block == 0 ? -1 : index->ends[block - 1]; /* an object has no gaps */
    uint32_t crc = 0;
    for (uint64_t pos = 0; pos < len; pos += header.total_len) {
        if (sti_batch_header_decode(data + pos, len - pos, &header, NULL) != STI_OK ||
            header.total_len > len - pos || (next >= 0 && header.base_offset != next)) {
            return false;
        }

        struct sti_slice batch = sti_slice_borrow(data + pos, header.total_len);
        if (sti_batch_check(&batch, 1, STI_CHECK_CRC, batch.len, &header, NULL) != STI_OK) {
            return false;
        }

        crc = sti_crc32c(crc, batch.data, STI_BATCH_HEADER_LEN);
        next = sti_batch_last_offset(&header) + 1;
    }

    return crc == index->crcs[block] && next == index->ends[block];
}

size_t tier_blocks_check(const tier_index *index, size_t first, const uint8_t *data, uint64_t len)
{
    uint64_t base = tier_block_pos(index, first);
    size_t block = first;
    while (block < index->n_ends && index->positions[block] - base <= len &&
           block_is_intact(index, block, data + (tier_block_pos(index, block) - base),
                           index->positions[block] - tier_block_pos(index, block))) {
        block++;
    }
    return block - first;
}
