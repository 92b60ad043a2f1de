/* streamit/schema_verdict.h -- decides whether a key or value has a schema.
 *
 * Its first bytes prove nothing: the number 20,000,000 in eight bytes begins like the schema id 1.
 * So the subjects that have the id count too:
 *
 *     struct sti_schema_mark mark;
 *     enum sti_schema_owner owner = STI_OWNER_NONE;
 *     if (sti_schema_mark_find(record, is_key, &mark)) {
 *         for (each subject that has mark.id) {
 *             sti_schema_owner_add(&owner, subject, topic, is_key);
 *         }
 *         verdict = sti_schema_judge(&mark, owner, true);
 *     }
 *
 * The functions are compiled into the plugin, which links libstreamit-batch. Since ABI 1.6.
 */
#ifndef STREAMIT_SCHEMA_VERDICT_H
#define STREAMIT_SCHEMA_VERDICT_H

#include "streamit/schema_id.h"

/* The bytes of a key or value that may name a schema, borrowed from the record. Frozen. */
struct sti_schema_mark {
    struct sti_schema_id id;
    bool is_in_header;
    bool is_declared;       /* it is no coincidence: it is in a header, or the caller knows that */
    bool is_number;         /* the key or value has eight bytes, as Kafka's LongSerializer writes */
    const uint8_t *indexes; /* what follows the id in a header: Protobuf's message indexes */
    const uint8_t *payload; /* without the prefix */
    size_t indexes_len, payload_len;
};

/* Find the id of a key or value: in its header, or else in its first bytes.
 * @return false if it is null, has none, or has an invalid header, which sets `is_in_header` */
static inline bool sti_schema_mark_find(const struct sti_record *record, bool is_key,
                                        struct sti_schema_mark *out)
{
    const uint8_t *header;
    size_t header_len = 0, used;

    memset(out, 0, sizeof *out);
    out->payload = is_key ? record->key : record->value;
    out->payload_len = is_key ? record->key_len : record->value_len;
    if (out->payload == NULL) {
        return false;
    }

    header = sti_schema_id_header(record, is_key, &header_len);
    if (header != NULL) {
        used = sti_schema_id_parse(header, header_len, &out->id);
        out->is_in_header = out->is_declared = true;
        out->indexes = header + used;
        out->indexes_len = header_len - used;
        return used > 0;
    }

    /* Registries count from 1, and a small integer begins with zeros. */
    used = sti_schema_id_parse(out->payload, out->payload_len, &out->id);
    if (!out->id.has_guid && out->id.number == 0) {
        return false;
    }

    out->is_number = out->payload_len == 8;
    out->payload += used;
    out->payload_len -= used;
    return true;
}

/* False if a key or value is raw, whatever a registry has. Such bytes need no decoder. */
static inline bool sti_schema_is_possible(const struct sti_record *record, bool is_key)
{
    struct sti_schema_mark mark;
    return sti_schema_mark_find(record, is_key, &mark) || mark.is_in_header;
}

/* The best subject that an id has, for the keys or the values of one topic. A later one is better. */
enum sti_schema_owner {
    STI_OWNER_NONE,         /* the registry lacks the id */
    STI_OWNER_OTHER,        /* another topic's, a file name, TOPIC-key for a value, and so on */
    STI_OWNER_RECORD,       /* RECORD_NAME, which any topic may use */
    STI_OWNER_TOPIC_RECORD, /* TOPIC-RECORD_NAME */
    STI_OWNER_TOPIC         /* TOPIC-key for a key, TOPIC-value for a value */
};

/* True if a subject is named after a file, as those for references are. */
static inline bool sti_schema_subject_is_file(const char *subject)
{
    const char *dot = strrchr(subject, '.');

    return strchr(subject, '/') != NULL ||
           (dot != NULL &&
            (strcmp(dot, ".proto") == 0 || strcmp(dot, ".json") == 0 || strcmp(dot, ".avsc") == 0));
}

/* Raise `*owner` to what a subject is. @return true if that has changed it */
static inline bool sti_schema_owner_add(enum sti_schema_owner *owner, const char *subject,
                                        const char *topic, bool is_key)
{
    const char *dash = strrchr(subject, '-'); /* a record's name has none */
    size_t len = strlen(topic);
    enum sti_schema_owner found = dash == NULL ? STI_OWNER_RECORD : STI_OWNER_OTHER;

    if (sti_schema_subject_is_file(subject)) {
        found = STI_OWNER_OTHER;
    } else if (dash != NULL && (size_t)(dash - subject) == len &&
               memcmp(subject, topic, len) == 0) {
        if (strcmp(dash, is_key ? "-key" : "-value") == 0) {
            found = STI_OWNER_TOPIC;
        } else if (strcmp(dash, is_key ? "-value" : "-key") != 0) {
            found = STI_OWNER_TOPIC_RECORD;
        }
    }

    if (found <= *owner) {
        return false;
    }
    *owner = found;
    return true;
}

enum sti_schema_verdict {
    STI_SCHEMA_RAW,      /* pass the bytes unchanged */
    STI_SCHEMA_PROBABLE, /* as in a copy of a topic: decode it and say so, but never rewrite it */
    STI_SCHEMA_CERTAIN   /* it is an error if the schema is missing, or does not decode it */
};

/* @param fits  the schema decodes the payload exactly. Pass true first: only a probable verdict
 *              depends on it. */
static inline enum sti_schema_verdict sti_schema_judge(const struct sti_schema_mark *mark,
                                                       enum sti_schema_owner owner, bool fits)
{
    if (owner == STI_OWNER_NONE) {
        return mark->is_declared ? STI_SCHEMA_CERTAIN : STI_SCHEMA_RAW;
    }

    /* A GUID matches no data by chance, and no registry gives it to another schema. */
    if (owner > STI_OWNER_RECORD || mark->id.has_guid) {
        return STI_SCHEMA_CERTAIN;
    }

    /* A record name says nothing about this topic, which may as well hold numbers. */
    if (owner == STI_OWNER_RECORD && !mark->is_number) {
        return STI_SCHEMA_CERTAIN;
    }

    bool is_likely = fits && (owner == STI_OWNER_RECORD || !mark->is_number);
    return mark->is_declared || is_likely ? STI_SCHEMA_PROBABLE : STI_SCHEMA_RAW;
}

#endif /* STREAMIT_SCHEMA_VERDICT_H */
