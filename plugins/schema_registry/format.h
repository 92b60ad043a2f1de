/* format.h -- what the registry needs from a schema format: Avro, JSON Schema or Protobuf.
 *
 * A format turns a text into a parsed schema, and compares two of them. Subjects, ids, levels and
 * rights are not its concern. All input is hostile, also the text of a stored schema.
 *
 * Threads. A format has no global state, and a parsed schema never changes. The registry calls a
 * format on an executor thread, and makes one call at a time. So formats occupy one thread at most,
 * and one child process runs at a time. Only `parse` of Protobuf may block, for SR_BLOCK_MS_MAX.
 * Requests that need no format do not wait behind it, unless the executor has a single thread.
 *
 * Budgets. Each loop and each allocation that the input can enlarge is charged to a budget. A step
 * is about as costly as visiting one node of a schema. A call that exhausts its budget fails with
 * STI_E_RESOURCE_EXHAUSTED. Recursion is bounded too, and needs at most 256 KiB of stack.
 */
#ifndef SCHEMA_REGISTRY_FORMAT_H
#define SCHEMA_REGISTRY_FORMAT_H

#include "streamit/plugin.h"

enum {
    SR_TEXT_BYTES_MAX = 1 << 20, /* of one schema; checked by the registry */
    SR_REFERENCES_MAX = 100,     /* including indirect ones; checked by the registry */
    SR_DEPTH_MAX = 64,           /* levels of nesting; checked by the format */
    SR_BLOCK_MS_MAX = 13000,     /* the longest wait for a child process */
    SR_MESSAGES_MAX = 16,
    SR_MESSAGE_SIZE = 400
};

/* What a call may still use. Bytes are not returned when memory is freed. */
struct sr_budget {
    uint64_t steps, bytes;
};

/* The budget of one `parse`, `same` or `can_read`. A small node gives fewer bytes. */
#define SR_BUDGET_FULL ((struct sr_budget){.steps = 5000000, .bytes = 64u << 20})

/* Charge a budget. @return false if it is exhausted; it then stays so */
static inline bool sr_spend(struct sr_budget *budget, uint64_t steps, uint64_t bytes)
{
    if (steps >= budget->steps || bytes >= budget->bytes) {
        *budget = (struct sr_budget){0};
        return false;
    }

    budget->steps -= steps;
    budget->bytes -= bytes;
    return true;
}

/* The first member of each format's parsed schema. The format owns the strings. They are valid
 * UTF-8 with a terminating zero. */
struct sr_schema {
    const struct sr_format *format;
    /* What the registry stores and serves. Parsing `text` with `descriptor` gives the same two
     * strings again. Two schemas with equal strings and references get one id. */
    const char *text;
    const char *descriptor; /* Protobuf that arrived as a descriptor: that in Base64; else NULL */
    const char *serialized; /* the form for `format=serialized`; NULL: the same as `text` */
    size_t bytes;           /* all memory that it holds, without that of its references */
    /* Bytes that are equal in two schemas if `same` holds for them. The registry keeps their hash,
     * so that it need not parse every version of a subject again. NULL: `text` is such. */
    const void *identity;
    size_t identity_len;
};

/* A schema that another one refers to. It has the same format. */
struct sr_reference {
    const char *name; /* Avro: a full name; JSON Schema: a $ref; Protobuf: an imported file */
    const struct sr_schema *schema; /* outlives the result of `parse`, which may point into it */
    bool direct;                    /* false: only other references refer to it */
};

/* What to parse. Everything is borrowed for the call, except the schemas of the references. */
struct sr_input {
    const char *text; /* valid UTF-8 with a terminating zero, and no other zero byte */
    size_t text_len;
    const char *descriptor; /* of a stored schema: sr_schema.descriptor; else NULL */
    /* Direct and indirect references. Each name appears once, and after all that it needs. */
    const struct sr_reference *references;
    size_t reference_count;
    bool normalize; /* `text` of the result is the normal form, for example with sorted keys */
    /* The text is stored already, perhaps by another registry. Do not refuse what can be compared,
     * such as a default of the wrong type. */
    bool stored;
};

/* Why two schemas are incompatible. Each message names the field and the rule, and says what to
 * change. Zero `count` before the first use. */
struct sr_messages {
    size_t count;
    char text[SR_MESSAGES_MAX][SR_MESSAGE_SIZE];
    /* What messages call the two schemas: "the new schema", "version 3". The registry sets them,
     * since the reader is the older one in a forward check. NULL: "the reader", "the writer". */
    const char *reader, *writer;
    bool is_lenient; /* compatibilityPolicy=LENIENT, which concerns only JSON Schema */
};

/* Add a message. A long one is cut, and those beyond SR_MESSAGES_MAX are dropped. The registry
 * replaces bytes that are not UTF-8. */
STI_PRINTF(2, 3)
static inline void sr_messages_add(struct sr_messages *messages, const char *format, ...)
{
    if (messages->count < SR_MESSAGES_MAX) {
        va_list args;
        va_start(args, format);
        (void)vsnprintf(messages->text[messages->count++], SR_MESSAGE_SIZE, format, args);
        va_end(args);
    }
}

/* No slot is NULL. */
struct sr_format {
    const char *name; /* the API's schemaType: "AVRO", "JSON" or "PROTOBUF" */

    /* Parse a schema.
     * @param out  returned; NULL after an error
     * @return STI_OK; STI_E_INVALID_ARGUMENT: the message names the place and the rule;
     * STI_E_RESOURCE_EXHAUSTED: the budget, or a limit of the child; STI_E_UNAVAILABLE: the node is
     * at fault, for example because the child cannot start; STI_E_NO_MEMORY */
    int (*parse)(const struct sr_input *input, struct sr_budget *budget, struct sr_schema **out,
                 struct sti_err *err);
    void (*free)(struct sr_schema *schema);

    /* Identity: are these one schema, although their strings may differ? The registry compares the
     * references itself. For a request with `normalize`, it has parsed both with that flag.
     * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
    int (*same)(const struct sr_schema *a, const struct sr_schema *b, struct sr_budget *budget,
                bool *same, struct sti_err *err);

    /* Can `reader` read all data that was written with `writer`? If not, add at least one message.
     * BACKWARD passes the new schema as the reader, and FORWARD as the writer.
     * @return STI_OK, whatever the verdict; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
    int (*can_read)(const struct sr_schema *reader, const struct sr_schema *writer,
                    struct sr_budget *budget, struct sr_messages *messages, struct sti_err *err);
};

extern const struct sr_format sr_avro, sr_json_schema, sr_protobuf;

#endif
