/* state.c -- the indexes of the state, and the accounting of its memory. See state.h. */
#include "state.h"

#include <stdcountof.h>

enum { ALLOCATION_BYTES = 24 }; /* what malloc and an index add to an object */

static const struct sr_format *const formats[] = {&sr_avro, &sr_json_schema, &sr_protobuf};

/* ---- orders --------------------------------------------------------------------------------- */

#define ORDER(a, b) (((a) > (b)) - ((a) < (b)))

static int subject_order(const void *name, const void *subject)
{
    return strcmp(name, ((const struct sr_subject *)subject)->name);
}

static int owner_order(const void *name, const void *owner)
{
    return strcmp(name, ((const struct sr_owner *)owner)->name);
}

static int number_order(const void *number, const void *version)
{
    return ORDER(*(const int32_t *)number, ((const struct sr_version *)version)->number);
}

static int version_order(const void *key, const void *item)
{
    const struct sr_version *a = key, *b = item;
    int order = strcmp(a->subject->name, b->subject->name);
    return order != 0 ? order : ORDER(a->number, b->number);
}

static int id_order(const void *id, const void *entry)
{
    return ORDER(*(const int32_t *)id, ((const struct sr_entry *)entry)->id);
}

static int content_order(const void *key, const void *item)
{
    const struct sr_entry *a = key, *b = item;
    return a->hash != b->hash ? ORDER(a->hash, b->hash) : ORDER(a->id, b->id);
}

static int guid_order(const void *key, const void *item)
{
    const struct sr_entry *a = key, *b = item;
    int order = memcmp(a->guid, b->guid, STI_GUID_LEN);
    return order != 0 ? order : ORDER(a->id, b->id);
}

static int slot_order(const void *id, const void *deleted)
{
    return ORDER(*(const int32_t *)id % SR_DELETED_SLOTS,
                 ((const struct sr_deleted_id *)deleted)->id % SR_DELETED_SLOTS);
}

/* ---- memory --------------------------------------------------------------------------------- */

static uint64_t string_cost(const char *string)
{
    return string == NULL ? 0 : strlen(string) + ALLOCATION_BYTES;
}

uint64_t sr_entry_cost(const struct sr_entry *entry)
{
    uint64_t bytes = sizeof *entry + 4 * (uint64_t)ALLOCATION_BYTES + entry->text_len +
                     string_cost(entry->type) + string_cost(entry->descriptor) +
                     string_cost(entry->unknown) + string_cost(entry->metadata);

    for (uint32_t i = 0; i < entry->link_count; i++) {
        const struct sr_link *link = &entry->links[i];
        bytes += sizeof *link + string_cost(link->name) + string_cost(link->subject);
    }
    return bytes;
}

/* Each version and setting pays for a whole subject, so the cost does not depend on their order. */
uint64_t sr_subject_cost(const char *subject)
{
    return sizeof(struct sr_subject) + sizeof(struct sr_version) + 3 * (uint64_t)ALLOCATION_BYTES +
           string_cost(subject);
}

static struct sr_owner *charge(struct sr_state *state, const char *name, uint64_t bytes)
{
    struct sr_owner *owner = sr_index_find(&state->owners, name, owner_order);
    if (owner == NULL) {
        size_t size = strlen(name) + 1;
        owner = sti_xcalloc(1, sizeof *owner + size);
        memcpy(owner->name, name, size);
        sr_index_insert(&state->owners, sr_index_seek(&state->owners, name, owner_order), owner);
    }

    owner->bytes += bytes;
    state->bytes += bytes;
    return owner;
}

static void refund(struct sr_state *state, struct sr_owner *owner, uint64_t bytes)
{
    owner->bytes -= bytes;
    state->bytes -= bytes;

    if (owner->bytes == 0) {
        sr_index_remove(&state->owners, sr_index_seek(&state->owners, owner->name, owner_order),
                        owner);
        free(owner);
    }
}

uint64_t sr_owner_bytes(const struct sr_state *state, const char *name)
{
    const struct sr_owner *owner = sr_index_find(&state->owners, name, owner_order);
    return owner == NULL ? 0 : owner->bytes;
}

/* ---- entries -------------------------------------------------------------------------------- */

struct sr_entry *sr_entry_new(const char *type, const char *text, size_t text_len,
                              const char *descriptor)
{
    struct sr_entry *entry = sti_xcalloc(1, sizeof *entry);
    entry->id = SR_UNSET;
    entry->type = sr_strdup(type);
    entry->text = sr_memdup(text, text_len);
    entry->text_len = text_len;
    entry->descriptor = sr_strdup(descriptor);
    entry->holders = 1;

    for (size_t i = 0; i < countof(formats); i++) {
        if (strcmp(type, formats[i]->name) == 0) {
            entry->format = formats[i];
        }
    }
    return entry;
}

void sr_entry_add_link(struct sr_entry *entry, const char *name, const char *subject,
                       int32_t version)
{
    entry->links = sti_xrealloc(entry->links, (entry->link_count + 1) * sizeof *entry->links);
    entry->links[entry->link_count++] = (struct sr_link){
        .name = sr_strdup(name), .subject = sr_strdup(subject), .version = version};
}

struct sr_entry *sr_entry_like(const struct sr_entry *like, const char *text,
                               const char *descriptor)
{
    struct sr_entry *entry = sr_entry_new(like->type, text, strlen(text), descriptor);

    for (uint32_t i = 0; i < like->link_count; i++) {
        const struct sr_link *link = &like->links[i];
        sr_entry_add_link(entry, link->name, link->subject, link->version);
    }
    return entry;
}

void sr_entry_seal(struct sr_entry *entry, const struct sr_hash_key *key)
{
    uint64_t hash = sr_hash(key, 0, entry->text, entry->text_len);
    hash = sr_hash_string(key, hash, entry->type);
    hash = sr_hash_string(key, hash, entry->descriptor);

    for (uint32_t i = 0; i < entry->link_count; i++) {
        hash = sr_hash_string(key, hash, entry->links[i].name);
        hash = sr_hash_string(key, hash, entry->links[i].subject);
        hash = sr_hash_number(key, hash, (uint64_t)entry->links[i].version);
    }
    entry->hash = hash;
}

void sr_entry_release(struct sr_entry *entry)
{
    if (entry == NULL || --entry->holders > 0) {
        return;
    }

    for (uint32_t i = 0; i < entry->link_count; i++) {
        free(entry->links[i].name);
        free(entry->links[i].subject);
    }

    free(entry->links);
    free(entry->type);
    free(entry->text);
    free(entry->descriptor);
    free(entry->unknown);
    free(entry->metadata);
    free(entry->serialized);
    free(entry);
}

bool sr_entry_same_links(const struct sr_entry *a, const struct sr_entry *b)
{
    if (a->link_count != b->link_count) {
        return false;
    }

    for (uint32_t i = 0; i < a->link_count; i++) {
        const struct sr_link *x = &a->links[i], *y = &b->links[i];
        if (x->version != y->version || !sr_equal(x->name, y->name) ||
            !sr_equal(x->subject, y->subject)) {
            return false;
        }
    }
    return true;
}

bool sr_entry_same_content(const struct sr_entry *a, const struct sr_entry *b)
{
    return a->hash == b->hash && a->text_len == b->text_len &&
           memcmp(a->text, b->text, a->text_len) == 0 && sr_equal(a->type, b->type) &&
           sr_equal(a->descriptor, b->descriptor) && sr_entry_same_links(a, b);
}

bool sr_entry_refers_to(const struct sr_entry *entry, const char *subject, int32_t version)
{
    for (uint32_t i = 0; i < entry->link_count; i++) {
        if (entry->links[i].version == version && sr_equal(entry->links[i].subject, subject)) {
            return true;
        }
    }
    return false;
}

uint32_t sr_id_seek(const struct sr_state *state, int32_t id)
{
    return sr_index_seek(&state->ids, &id, id_order);
}

struct sr_entry *sr_id_at(const struct sr_state *state, uint32_t position, int32_t id)
{
    struct sr_entry *entry = position < state->ids.count ? state->ids.items[position] : NULL;
    return entry != NULL && entry->id == id ? entry : NULL;
}

uint32_t sr_guid_seek(const struct sr_state *state, const uint8_t *guid)
{
    struct sr_entry first = {.id = SR_UNSET};
    memcpy(first.guid, guid, STI_GUID_LEN);
    return sr_index_seek(&state->guids[guid[0]], &first, guid_order);
}

struct sr_entry *sr_guid_at(const struct sr_state *state, uint32_t position, const uint8_t *guid)
{
    const struct sr_index *guids = &state->guids[guid[0]];
    struct sr_entry *entry = position < guids->count ? guids->items[position] : NULL;
    return entry != NULL && memcmp(entry->guid, guid, STI_GUID_LEN) == 0 ? entry : NULL;
}

/* The descriptor does not count: it is another form of the same text. */
bool sr_guid_is_taken(struct sr_state *state, const struct sr_entry *entry, bool also_deleted)
{
    const struct sr_entry *other;

    for (uint32_t at = sr_guid_seek(state, entry->guid);
         (other = sr_guid_at(state, at, entry->guid)) != NULL; at++) {
        if (!sr_equal(other->type, entry->type) || !sr_equal(other->text, entry->text) ||
            !sr_entry_same_links(other, entry) || other->metadata_hash != entry->metadata_hash) {
            return true;
        }
    }

    for (uint32_t i = 0; also_deleted && i < state->deleted.count; i++) {
        const struct sr_deleted_id *slot = state->deleted.items[i];
        if (memcmp(slot->guid, entry->guid, STI_GUID_LEN) == 0 &&
            slot->checksum != sr_entry_checksum(state, entry)) {
            return true;
        }
    }
    return false;
}

struct sr_entry *sr_content_find(const struct sr_state *state, const struct sr_entry *content)
{
    const struct sr_entry first = {.hash = content->hash, .id = SR_UNSET};
    const struct sr_index *contents = &state->contents[content->hash % SR_SHARDS];
    uint32_t position = sr_index_seek(contents, &first, content_order);

    for (; position < contents->count; position++) {
        struct sr_entry *entry = contents->items[position];
        if (entry->hash != content->hash) {
            break;
        }
        if (!entry->has_rules && entry->metadata_hash == content->metadata_hash &&
            entry->metadata_version == content->metadata_version &&
            sr_entry_same_content(entry, content)) {
            return entry;
        }
    }
    return NULL;
}

void sr_entry_set_serialized(struct sr_state *state, struct sr_entry *entry, const char *text)
{
    if (entry->owner != NULL && entry->serialized == NULL) {
        entry->serialized = sr_strdup(text);
        entry->bytes += string_cost(text);
        (void)charge(state, entry->owner->name, string_cost(text));
    }
}

/* Add a given entry to the state, unless an equal one is there. @return the one in the state */
static struct sr_entry *entry_intern(struct sr_state *state, struct sr_entry *entry,
                                     const char *owner)
{
    uint32_t position = sr_id_seek(state, entry->id);
    struct sr_entry *other;

    for (; (other = sr_id_at(state, position, entry->id)) != NULL; position++) {
        if (sr_entry_same_content(other, entry) && sr_equal(other->unknown, entry->unknown) &&
            sr_equal(other->metadata, entry->metadata) &&
            memcmp(other->guid, entry->guid, STI_GUID_LEN) == 0) {
            sr_entry_release(entry);
            return other;
        }
    }

    struct sr_index *contents = &state->contents[entry->hash % SR_SHARDS];
    struct sr_index *guids = &state->guids[entry->guid[0]];

    sr_index_insert(&state->ids, position, entry);
    sr_index_insert(contents, sr_index_seek(contents, entry, content_order), entry);
    sr_index_insert(guids, sr_index_seek(guids, entry, guid_order), entry);
    entry->bytes = sr_entry_cost(entry);
    entry->owner = charge(state, owner, entry->bytes);
    return entry;
}

static void entry_drop_if_unused(struct sr_state *state, struct sr_entry *entry)
{
    if (entry->versions.count == 0) {
        struct sr_index *contents = &state->contents[entry->hash % SR_SHARDS];
        struct sr_index *guids = &state->guids[entry->guid[0]];

        sr_index_remove(&state->ids, sr_id_seek(state, entry->id), entry);
        sr_index_remove(contents, sr_index_seek(contents, entry, content_order), entry);
        sr_index_remove(guids, sr_index_seek(guids, entry, guid_order), entry);
        refund(state, entry->owner, entry->bytes);
        entry->owner = NULL;
        sr_entry_release(entry);
    }
}

/* ---- deleted ids ---------------------------------------------------------------------------- */

/* It guards against the mistake of an administrator, so it needs no secret key. */
int32_t sr_entry_checksum(struct sr_state *state, const struct sr_entry *entry)
{
    static const struct sr_hash_key key = {{0, 0}};
    uint64_t hash = sr_hash(&key, 0, entry->text, entry->text_len);
    hash = sr_hash_string(&key, hash, entry->type);

    for (uint32_t i = 0; i < entry->link_count; i++) {
        const struct sr_version *version = sr_link_follow(state, &entry->links[i]);
        hash = sr_hash_number(&key, hash, version == NULL ? 0 : (uint64_t)version->entry->id);
    }
    return (int32_t)(hash & INT32_MAX);
}

const struct sr_deleted_id *sr_deleted_find(const struct sr_state *state, int32_t id)
{
    return sr_index_find(&state->deleted, &id, slot_order);
}

void sr_deleted_put(struct sr_state *state, struct sr_deleted_id deleted)
{
    struct sr_index *slots = &state->deleted;
    struct sr_deleted_id *slot = sr_index_find(slots, &deleted.id, slot_order);

    if (slot == NULL) {
        slot = sti_xcalloc(1, sizeof *slot);
        sr_index_insert(slots, sr_index_seek(slots, &deleted.id, slot_order), slot);
    }
    *slot = deleted;
}

/* ---- subjects and versions ------------------------------------------------------------------ */

struct sr_subject *sr_subject_find(struct sr_state *state, const char *name)
{
    return name == NULL ? &state->global : sr_index_find(&state->subjects, name, subject_order);
}

static struct sr_subject *subject_ensure(struct sr_state *state, const char *name)
{
    struct sr_subject *subject = sr_subject_find(state, name);

    if (subject == NULL) {
        subject = sti_xcalloc(1, sizeof *subject);
        subject->name = sr_strdup(name);
        sr_index_insert(&state->subjects, sr_index_seek(&state->subjects, name, subject_order),
                        subject);
    }
    return subject;
}

static void subject_drop_if_unused(struct sr_state *state, struct sr_subject *subject)
{
    bool is_used = subject->name == NULL || subject->versions.count > 0;
    for (int kind = 0; kind < SR_KIND_COUNT; kind++) {
        is_used |= subject->settings[kind] != NULL;
    }

    if (!is_used) {
        sr_index_remove(&state->subjects,
                        sr_index_seek(&state->subjects, subject->name, subject_order), subject);
        free(subject->name);
        free(subject);
    }
}

struct sr_version *sr_version_find(const struct sr_subject *subject, int32_t number,
                                   bool also_deleted)
{
    if (subject == NULL) {
        return NULL;
    }

    if (number != SR_LATEST) {
        struct sr_version *version = sr_index_find(&subject->versions, &number, number_order);
        return version != NULL && (also_deleted || !version->deleted) ? version : NULL;
    }

    for (uint32_t i = subject->versions.count; i-- > 0;) {
        struct sr_version *version = subject->versions.items[i];
        if (also_deleted || !version->deleted) {
            return version;
        }
    }
    return NULL;
}

struct sr_version *sr_link_follow(struct sr_state *state, const struct sr_link *link)
{
    return sr_version_find(sr_subject_find(state, link->subject), link->version, true);
}

void sr_version_mark_deleted(struct sr_state *state, struct sr_version *version)
{
    if (!version->deleted) {
        version->deleted = true;
        version->subject->live_count--;
        state->live_count--;
    }
}

/* Free a version. Its entry and its subject stay, even if they are unused now. */
static void version_free(struct sr_state *state, struct sr_version *version)
{
    struct sr_index *numbers = &version->subject->versions, *users = &version->entry->versions;

    sr_version_mark_deleted(state, version);
    sr_index_remove(numbers, sr_index_seek(numbers, &version->number, number_order), version);
    sr_index_remove(users, sr_index_seek(users, version, version_order), version);
    refund(state, version->owner, version->bytes);
    state->version_count--;

    free(version->key);
    free(version);
}

void sr_version_remove(struct sr_state *state, struct sr_version *version)
{
    struct sr_subject *subject = version->subject;
    struct sr_entry *entry = version->entry;

    version_free(state, version);
    entry_drop_if_unused(state, entry);
    subject_drop_if_unused(state, subject);
}

void sr_version_put(struct sr_state *state, const char *name, int32_t number, bool deleted,
                    struct sr_entry *entry, const char *owner, char *key)
{
    struct sr_subject *subject = subject_ensure(state, name);
    struct sr_version *old = sr_version_find(subject, number, true);
    struct sr_entry *old_entry = old == NULL ? NULL : old->entry;
    if (old != NULL) {
        version_free(state, old);
    }

    struct sr_version *version = sti_xcalloc(1, sizeof *version);
    *version = (struct sr_version){.subject = subject,
                                   .entry = entry_intern(state, entry, owner),
                                   .number = number,
                                   .deleted = deleted,
                                   .key = key,
                                   .bytes = sr_subject_cost(name) + string_cost(key)};
    version->owner = charge(state, owner, version->bytes);

    struct sr_index *numbers = &subject->versions, *users = &version->entry->versions;
    sr_index_insert(numbers, sr_index_seek(numbers, &number, number_order), version);
    sr_index_insert(users, sr_index_seek(users, version, version_order), version);
    subject->live_count += !deleted;
    state->live_count += !deleted;
    state->version_count++;

    /* Only now, so that a soft deletion keeps the entry with its serialized form. */
    if (old_entry != NULL) {
        entry_drop_if_unused(state, old_entry);
    }
}

/* ---- settings ------------------------------------------------------------------------------- */

static void setting_free(struct sr_setting *setting)
{
    if (setting != NULL) {
        free(setting->unknown);
        free(setting->key);
        free(setting);
    }
}

void sr_setting_put(struct sr_state *state, const char *name, enum sr_kind kind,
                    struct sr_setting *setting, const char *owner)
{
    struct sr_subject *subject = subject_ensure(state, name);
    struct sr_setting *old = subject->settings[kind];
    if (old != NULL) {
        refund(state, old->owner, old->bytes);
        setting_free(old);
    }

    subject->settings[kind] = setting;
    if (setting != NULL) {
        setting->bytes =
            sr_subject_cost(name) + string_cost(setting->unknown) + string_cost(setting->key);
        setting->owner = charge(state, owner, setting->bytes);
    }
    subject_drop_if_unused(state, subject);
}

static const struct sr_setting *setting_find(struct sr_state *state, const char *name,
                                             enum sr_kind kind)
{
    const struct sr_subject *subject = sr_subject_find(state, name);
    return subject == NULL ? NULL : subject->settings[kind];
}

static int value_of(struct sr_state *state, const char *subject, enum sr_kind kind, int fallback)
{
    const struct sr_setting *own = setting_find(state, subject, kind);
    const struct sr_setting *global = state->global.settings[kind];

    if (own != NULL && own->value != SR_UNSET) {
        return own->value;
    }
    return global != NULL && global->value != SR_UNSET ? global->value : fallback;
}

int sr_level_of(struct sr_state *state, const char *subject)
{
    return value_of(state, subject, SR_CONFIG, SR_BACKWARD);
}

enum sr_mode sr_mode_of(struct sr_state *state, const char *subject)
{
    return (enum sr_mode)value_of(state, subject, SR_MODE, SR_READWRITE);
}

bool sr_normalize_of(struct sr_state *state, const char *subject)
{
    const struct sr_setting *config = setting_find(state, subject, SR_CONFIG);
    if (config == NULL || config->normalize == SR_UNSET) {
        config = state->global.settings[SR_CONFIG];
    }
    return config != NULL && config->normalize > 0;
}

bool sr_is_lenient(struct sr_state *state, const char *subject)
{
    const struct sr_setting *config = setting_find(state, subject, SR_CONFIG);
    if (config == NULL || config->policy == SR_UNSET) {
        config = state->global.settings[SR_CONFIG];
    }
    return config != NULL && config->policy == SR_LENIENT;
}

/* ---- the whole state ------------------------------------------------------------------------ */

struct sr_state *sr_state_new(const struct sr_hash_key *key)
{
    struct sr_state *state = sti_xcalloc(1, sizeof *state);
    state->key = *key;
    return state;
}

static void subject_fini(struct sr_subject *subject)
{
    for (uint32_t i = 0; i < subject->versions.count; i++) {
        struct sr_version *version = subject->versions.items[i];
        free(version->key);
        free(version);
    }
    for (int kind = 0; kind < SR_KIND_COUNT; kind++) {
        setting_free(subject->settings[kind]);
    }

    free(subject->versions.items);
    free(subject->name);
}

void sr_state_free(struct sr_state *state)
{
    if (state == NULL) {
        return;
    }

    subject_fini(&state->global);
    for (uint32_t i = 0; i < state->subjects.count; i++) {
        subject_fini(state->subjects.items[i]);
        free(state->subjects.items[i]);
    }

    /* A plan may hold an entry for longer. */
    for (uint32_t i = 0; i < state->ids.count; i++) {
        struct sr_entry *entry = state->ids.items[i];
        free(entry->versions.items);
        entry->versions = (struct sr_index){0};
        entry->owner = NULL;
        sr_entry_release(entry);
    }
    for (uint32_t i = 0; i < state->owners.count; i++) {
        free(state->owners.items[i]);
    }
    for (uint32_t i = 0; i < state->deleted.count; i++) {
        free(state->deleted.items[i]);
    }
    for (int i = 0; i < SR_SHARDS; i++) {
        free(state->contents[i].items);
        free(state->guids[i].items);
    }

    free(state->deleted.items);
    free(state->subjects.items);
    free(state->ids.items);
    free(state->owners.items);
    free(state);
}
