/* state.h -- the registry's memory, and the records of the topic _schemas that it is built from.
 *
 *     subject ---> version ---> entry: an id with its schema, shared by all versions that have it
 *
 * A state changes only in sr_state_apply, so nodes that have read the same records hold the same.
 * Schemas are texts here; worker.h parses them on first use. Nothing here locks.
 */
#ifndef SCHEMA_REGISTRY_STATE_H
#define SCHEMA_REGISTRY_STATE_H

#include "format.h"
#include "streamit/record_batch.h"
#include "streamit/schema_id.h"
#include "support.h"

#define SR_TOPIC "_schemas"

/* A compatibility level is a set of these. */
enum { SR_BACKWARD = 1, SR_FORWARD = 2, SR_TRANSITIVE = 4 };
enum sr_policy { SR_STRICT, SR_LENIENT };
enum sr_mode { SR_READWRITE, SR_READONLY, SR_IMPORT };
enum { SR_UNSET = -1, SR_LATEST = -1 };

/* The client that memory is charged to. Its name is "" for the records of another registry. */
struct sr_owner {
    uint64_t bytes;
    char name[];
};

/* A reference, as the API and the records have it. */
struct sr_link {
    char *name, *subject;
    int32_t version;
};

struct sr_entry {
    /* These never change once the entry is in a state or a plan, so the worker may read them. */
    int32_t id;
    char *type;                     /* schemaType */
    const struct sr_format *format; /* NULL: a type that we do not know */
    char *text, *descriptor;        /* see struct sr_schema */
    size_t text_len;                /* the text of another registry may contain a zero byte */
    struct sr_link *links;
    uint32_t link_count;
    uint64_t hash;  /* of all the above, except the id */
    char *unknown;  /* the fields of its record that are not ours, as JSON members; or NULL */
    bool has_rules; /* among them is a ruleSet */

    uint8_t guid[STI_GUID_LEN];
    bool stores_guid; /* its record has the GUID, which may differ from the computed one */

    char *metadata;           /* JSON with one spelling, or NULL */
    bool has_metadata;        /* it is not empty */
    int64_t metadata_version; /* its property confluent:version, or 0 */
    uint64_t metadata_hash;   /* of the rest; 0 if that is empty */

    uint32_t holders;         /* the state, and each plan or request that uses it */
    struct sr_index versions; /* struct sr_version, by subject and number */
    struct sr_owner *owner;
    uint64_t bytes;

    /* Results of the worker. They are no part of the state, and differ between nodes. */
    char *serialized;      /* the form for format=serialized */
    uint64_t spellings[4]; /* hashes of requests that have turned out to mean this schema */
    uint64_t plan;         /* the last plan that has included it, and its node there */
    uint32_t node;
    /* Hashes of sr_schema.identity, plain and normalized, or 0. Only the worker uses them. */
    uint64_t identities[2];
};

struct sr_version {
    struct sr_subject *subject;
    struct sr_entry *entry;
    int32_t number;
    bool deleted; /* soft-deleted */
    char *key;    /* of its record, if another registry spells that differently; else NULL */
    struct sr_owner *owner;
    uint64_t bytes;
};

/* The kinds of record of which a subject has at most one. */
enum sr_kind { SR_CONFIG, SR_MODE, SR_DELETE_SUBJECT, SR_KIND_COUNT };

struct sr_setting {
    int32_t value; /* a level or SR_UNSET; a mode; or the highest version that was deleted */
    int normalize; /* SR_CONFIG: true, false or SR_UNSET */
    int policy;    /* SR_CONFIG: enum sr_policy or SR_UNSET */
    char *unknown; /* as in struct sr_entry */
    bool has_rules;
    char *key; /* as in struct sr_version */
    struct sr_owner *owner;
    uint64_t bytes;
};

/* It exists while it has a version or a setting. */
struct sr_subject {
    char *name;               /* NULL for the global settings */
    struct sr_index versions; /* struct sr_version, by number */
    uint32_t live_count;      /* of the versions that are not deleted */
    struct sr_setting *settings[SR_KIND_COUNT];
};

/* What remains of an id after a permanent deletion, so that IMPORT cannot give it another schema.
 * To bound these, all ids that are equal modulo SR_DELETED_SLOTS share a slot. It keeps the highest
 * of them. So an id above that of its slot was never deleted, and one below it may have been. */
enum { SR_DELETED_SLOTS = 4096 };

struct sr_deleted_id {
    int32_t id;
    int32_t checksum;           /* sr_entry_checksum of its schema */
    uint8_t guid[STI_GUID_LEN]; /* zero if its record has none */
};

enum { SR_SHARDS = UINT8_MAX + 1 };

struct sr_state {
    struct sr_hash_key key;
    struct sr_index subjects; /* struct sr_subject, by name */
    struct sr_index ids;      /* struct sr_entry, by id, and then in the order of their records */
    struct sr_index owners;   /* struct sr_owner, by name */
    struct sr_index deleted;  /* struct sr_deleted_id, by slot */
    /* Hashes arrive in no order, so an insertion moves half of its index. A byte of the key selects
     * the shard, which keeps that short. */
    struct sr_index contents[SR_SHARDS]; /* struct sr_entry, by hash */
    struct sr_index guids[SR_SHARDS];    /* struct sr_entry, by GUID and id */
    struct sr_subject global;
    int32_t highest_id; /* that any record has had */
    bool is_continued;  /* an operator has given a `highest_id` that covers all earlier records */
    uint64_t bytes, version_count, live_count;
};

/* ---- state.c. Each lookup returns NULL if there is no such thing. */

struct sr_state *sr_state_new(const struct sr_hash_key *key);
void sr_state_free(struct sr_state *state);

/* `name` NULL gives the global settings. */
struct sr_subject *sr_subject_find(struct sr_state *state, const char *name);
/* `subject` may be NULL, and `number` may be SR_LATEST. */
struct sr_version *sr_version_find(const struct sr_subject *subject, int32_t number,
                                   bool also_deleted);
struct sr_version *sr_link_follow(struct sr_state *state, const struct sr_link *link);
/* The position in state->ids of the first entry with this id or a higher one. An id has several
 * entries only if another registry has stored different texts for it. */
uint32_t sr_id_seek(const struct sr_state *state, int32_t id);
struct sr_entry *sr_id_at(const struct sr_state *state, uint32_t position, int32_t id);
/* The same for its shard of state->guids. A GUID can have several ids. */
uint32_t sr_guid_seek(const struct sr_state *state, const uint8_t *guid);
struct sr_entry *sr_guid_at(const struct sr_state *state, uint32_t position, const uint8_t *guid);
/* Does the GUID of a new entry mean another schema, or did it before a permanent deletion? */
bool sr_guid_is_taken(struct sr_state *state, const struct sr_entry *entry, bool also_deleted);
/* The entry with the lowest id that has this content and metadata, and no rules. */
struct sr_entry *sr_content_find(const struct sr_state *state, const struct sr_entry *content);
/* The content of the slot that `id` belongs to. */
const struct sr_deleted_id *sr_deleted_find(const struct sr_state *state, int32_t id);
uint64_t sr_owner_bytes(const struct sr_state *state, const char *name);

/* The setting that applies to a subject: its own, the global one, or the default. */
int sr_level_of(struct sr_state *state, const char *subject);
bool sr_normalize_of(struct sr_state *state, const char *subject);
bool sr_is_lenient(struct sr_state *state, const char *subject);
enum sr_mode sr_mode_of(struct sr_state *state, const char *subject);

/* An entry without links and hash. The caller is its one holder. */
struct sr_entry *sr_entry_new(const char *type, const char *text, size_t text_len,
                              const char *descriptor);
void sr_entry_add_link(struct sr_entry *entry, const char *name, const char *subject,
                       int32_t version);
/* An entry with this text, and the type and the links of `like`. */
struct sr_entry *sr_entry_like(const struct sr_entry *like, const char *text,
                               const char *descriptor);
/* Compute the hash, after the last change of the content. */
void sr_entry_seal(struct sr_entry *entry, const struct sr_hash_key *key);
/* Drop one holder. NULL is ignored. */
void sr_entry_release(struct sr_entry *entry);
bool sr_entry_same_links(const struct sr_entry *a, const struct sr_entry *b);
bool sr_entry_same_content(const struct sr_entry *a, const struct sr_entry *b);
bool sr_entry_refers_to(const struct sr_entry *entry, const char *subject, int32_t version);
/* A checksum of the type, the text and the ids of the references. It is the same on all nodes. */
int32_t sr_entry_checksum(struct sr_state *state, const struct sr_entry *entry);
/* Keep a copy of the serialized form, if the entry is still in this state. */
void sr_entry_set_serialized(struct sr_state *state, struct sr_entry *entry, const char *text);

/* The memory that is charged for an entry, and for a version or setting of a subject. */
uint64_t sr_entry_cost(const struct sr_entry *entry);
uint64_t sr_subject_cost(const char *subject);

/* The changes that records make, for records.c alone. `name` is that of a subject. `entry`,
 * `setting` and `key` are given. */
void sr_version_put(struct sr_state *state, const char *name, int32_t number, bool deleted,
                    struct sr_entry *entry, const char *owner, char *key);
void sr_version_remove(struct sr_state *state, struct sr_version *version);
void sr_version_mark_deleted(struct sr_state *state, struct sr_version *version);
void sr_deleted_put(struct sr_state *state, struct sr_deleted_id deleted);
/* `setting` NULL removes it. */
void sr_setting_put(struct sr_state *state, const char *name, enum sr_kind kind,
                    struct sr_setting *setting, const char *owner);

/* ---- guid.c */

/* Set the GUID, after the last change of the content and the metadata. `rule_set` may be NULL. */
void sr_guid_compute(struct sr_entry *entry, const json_t *rule_set);
/* Replace it by one that also depends on the id. */
void sr_guid_vary(struct sr_entry *entry);
/* Parse 32 hex digits, with or without the hyphens of a UUID. `text` may be NULL.
 * @return false, and `guid` is unchanged, for anything else */
bool sr_guid_parse(const char *text, uint8_t guid[STI_GUID_LEN]);

/* ---- metadata.c */

/* Set the metadata from a request or a record. NULL and null mean none.
 * @param stored  keep what is not valid
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int sr_metadata_set(struct sr_entry *entry, json_t *metadata, bool stored,
                                  const struct sr_hash_key *key, struct sti_err *err);
/* Take that of another entry. @param number  replaces its confluent:version, unless it is 0 */
void sr_metadata_copy(struct sr_entry *entry, const struct sr_entry *from, int64_t number,
                      const struct sr_hash_key *key);
/* Does a version have the metadata of a request? A request without any fits all versions. */
bool sr_metadata_fits(const struct sr_entry *wanted, const struct sr_version *version);
/* Does an entry have metadata with all these properties? */
bool sr_metadata_has(const struct sr_entry *entry, const json_t *wanted);

/* ---- records.c */

/* Apply a record of the topic.
 * @return STI_OK, also for a record that does not concern us; STI_E_INVALID_ARGUMENT: it cannot be
 * read, and has changed no version or setting */
[[nodiscard]] int sr_state_apply(struct sr_state *state, const struct sti_record *record,
                                 struct sti_err *err);

/* A record to append. It is a tombstone if `value` is empty. */
struct sr_record {
    struct sti_string key, value;
    bool settles_ids; /* after it, the state's highest id is above all that are in use */
};

/* Each of these replaces the content of `record`. `old` is what the record replaces, or NULL. */
void sr_record_version(struct sr_record *record, const char *subject, int32_t number,
                       const struct sr_version *old, const struct sr_entry *entry, bool deleted,
                       const char *owner);
void sr_record_version_removal(struct sr_record *record, const struct sr_version *version);
/* `setting` NULL gives a tombstone. */
void sr_record_setting(struct sr_record *record, const char *subject, enum sr_kind kind,
                       const struct sr_setting *old, const struct sr_setting *setting,
                       const char *owner);
void sr_record_deleted_id(struct sr_record *record, struct sr_deleted_id deleted,
                          int32_t highest_id);
/* An operator's statement that no id above `highest_id` was ever given out. */
void sr_record_continuation(struct sr_record *record, int32_t highest_id);
void sr_record_clear(struct sr_record *record);

/* Add the members that records and responses share: schemaType, references, metadata, schema, and
 * the unknown fields. `serialized` asks for that form, if the entry has it. */
void sr_buffer_entry(struct sti_string *text, const struct sr_entry *entry, bool serialized);
void sr_buffer_guid(struct sti_string *text, const uint8_t *guid);
/* Add the members of a CONFIG or MODE. */
void sr_buffer_setting(struct sti_string *text, enum sr_kind kind,
                       const struct sr_setting *setting);

/* Names, in any case. @return SR_UNSET for NULL or an unknown one */
int sr_level_parse(const char *name);
int sr_mode_parse(const char *name);
int sr_policy_parse(const char *name);
const char *sr_level_name(int level);
const char *sr_mode_name(int mode);
const char *sr_policy_name(int policy);
/* A subject without the prefix ":.:" of the default context; NULL if it is in another context. */
const char *sr_subject_unqualified(const char *name);

#endif
