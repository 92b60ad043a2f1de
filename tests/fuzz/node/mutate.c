/* mutate.c -- libFuzzer's mutations for the inputs of node.h.
 *
 * An input costs the start of a node, and most changes of random bytes end in a decoder. So these
 * mutations change whole steps, or one field of a request, and prefer the limits of each type.
 */
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "lib/base/encoding.h"
#include "node.h"
#include "streamit/minmax.h"

size_t LLVMFuzzerMutate(uint8_t *data, size_t len, size_t len_max);
size_t LLVMFuzzerCustomMutator(uint8_t *data, size_t len, size_t len_max, unsigned seed);
size_t LLVMFuzzerCustomCrossOver(const uint8_t *first, size_t first_len, const uint8_t *second,
                                 size_t second_len, uint8_t *out, size_t len_max, unsigned seed);

enum { STEP_HEADER_BYTES = 3, TEXT_BYTES = 600, CHANGES_MAX = 3 };

#define PICK(array) ((array)[below(countof(array))])

struct script {
    uint8_t flags;
    size_t count;
    struct fuzz_step steps[FUZZ_STEPS_MAX];
};

static unsigned random_state;

static size_t below(size_t end)
{
    return (size_t)rand_r(&random_state) % end;
}

/* A small number, or one near a limit of an integer with at most so many bits. */
static int64_t some_number(unsigned bits)
{
    unsigned width = below(4) == 0 ? 1 + (unsigned)below(bits) : bits;
    int64_t near_max = (INT64_MAX >> (64 - width)) - (int64_t)(below(3) / 2);
    const int64_t choices[] = {(int64_t)below(4) - 1, (int64_t)below(16) - 6, near_max,
                               -near_max - 1};

    return PICK(choices);
}

/* ---- the fields of a Kafka request ---------------------------------------------------------- */

struct choice {
    size_t seen;
    const struct kafka_field *field;
    void *value;
};

static void choose_field(void *arg, const struct kafka_field *field, void *value)
{
    struct choice *choice = arg;
    if (below(++choice->seen) == 0) {
        choice->field = field;
        choice->value = value;
    }
}

/* @return a changed copy with a terminating zero, which is valid until the next call */
static struct kafka_bytes mutate_bytes(const void *data, size_t len)
{
    static uint8_t copy[TEXT_BYTES + 1];

    len = MIN(len, TEXT_BYTES);
    if (len > 0) {
        memcpy(copy, data, len);
    }

    if (len >= sizeof(int64_t) && below(3) == 0) {
        store_be64(copy + below(len - sizeof(int64_t) + 1), (uint64_t)some_number(64));
    } else {
        len = LLVMFuzzerMutate(copy, len, MIN(len + 40, TEXT_BYTES));
    }

    copy[len] = 0;
    return (struct kafka_bytes){copy, (uint32_t)len};
}

static const char *mutate_string(const char *old)
{
    static const char *const names[] = {"",
                                        "$",
                                        "*",
                                        "t",
                                        "d",
                                        "g",
                                        "c",
                                        "q",
                                        "x",
                                        "\xff\n",
                                        "__consumer_offsets",
                                        "__transaction_state"};
    static char text[TEXT_BYTES];

    if (old == NULL || below(3) == 0) {
        return PICK(names);
    }

    if (old[0] >= '0' && old[0] <= '9') {
        (void)snprintf(text, sizeof text, "%lld", (long long)some_number(below(2) == 0 ? 32 : 64));
        return text;
    }

    if (below(3) == 0) {
        const size_t lengths[] = {249, 250, 255, 256, TEXT_BYTES - 1};
        memset(text, 'a', sizeof text);
        text[PICK(lengths)] = '\0';
        return text;
    }

    return (const char *)mutate_bytes(old, strlen(old)).data;
}

/* Shorten an array, or extend it with copies of its items. */
static void mutate_array(struct net_arena *arena, const struct kafka_type *type, char *value)
{
    char *old;
    uint32_t old_count;
    memcpy(&old, value, sizeof old);
    memcpy(&old_count, value + sizeof old, sizeof old_count);

    uint32_t count = (uint32_t)below(below(8) == 0 ? 40 : old_count + 3);
    char *items = kafka_new(arena, type, count + 1);
    FUZZ_EXPECT(items != NULL);
    for (size_t i = 0; old_count > 0 && i < count; i++) {
        memcpy(items + i * type->size, old + i % old_count * type->size, type->size);
    }

    memcpy(value, &items, sizeof items);
    memcpy(value + sizeof items, &count, sizeof count);
}

static void mutate_field(struct fuzz_request *request, const struct kafka_field *field, void *value)
{
    static const double reals[] = {0, -1, 1, 0.5, 1e-300, 1e18, 1e19, 1e300, INFINITY, NAN};
    static const char ids[][KAFKA_UUID_LEN + 1] = {"", "?", "id of the topict", "id of the topicd"};

    bool is_nullable = (field->nullable >> request->header.version & 1) != 0;
    if (is_nullable && below(4) == 0) {
        bool has_count = field->kind != KAFKA_KIND_STRING && field->kind != KAFKA_KIND_POINTER;
        memset(value, 0, sizeof(void *) + (has_count ? sizeof(uint32_t) : 0));
        return;
    }

    switch (field->kind) {
    case KAFKA_KIND_BOOL:
        *(bool *)value = !*(bool *)value;
        break;
    case KAFKA_KIND_INT8:
        *(int8_t *)value = (int8_t)some_number(8);
        break;
    case KAFKA_KIND_INT16:
        *(int16_t *)value = (int16_t)some_number(16);
        break;
    case KAFKA_KIND_INT32:
        *(int32_t *)value = (int32_t)some_number(32);
        break;
    case KAFKA_KIND_INT64:
        *(int64_t *)value = some_number(64);
        break;
    case KAFKA_KIND_FLOAT64:
        *(double *)value = PICK(reals);
        break;
    case KAFKA_KIND_UUID:
        memcpy(value, PICK(ids), KAFKA_UUID_LEN);
        break;
    case KAFKA_KIND_STRING:
        *(const char **)value = mutate_string(*(const char **)value);
        break;
    case KAFKA_KIND_TEXT:
    case KAFKA_KIND_BYTES: {
        struct kafka_bytes *bytes = value;
        *bytes = mutate_bytes(bytes->data, bytes->len);
        break;
    }
    case KAFKA_KIND_RECORDS: {
        struct kafka_records *records = value;
        if (records->count == 1) {
            struct kafka_bytes bytes = mutate_bytes(records->slices->data, records->slices->len);
            *records->slices = sti_slice_borrow(bytes.data, bytes.len);
        }
        break;
    }
    case KAFKA_KIND_POINTER:
        *(void **)value = kafka_new(&request->arena, field->type, 1);
        break;
    case KAFKA_KIND_ARRAY:
        mutate_array(&request->arena, field->type, value);
        break;
    default:
        break;
    }
}

/* Change the version of a request, or one field. @return false if the request is malformed */
static bool mutate_request(struct fuzz_step *step)
{
    struct fuzz_request request;
    if (!fuzz_request_decode(step, &request)) {
        net_arena_fini(&request.arena);
        return false;
    }

    const struct kafka_schema *schema = request.schema;
    struct choice choice = {0};
    fuzz_fields_visit(schema->request, request.header.version, request.message, choose_field,
                      &choice);

    if (choice.field == NULL || below(10) == 0) {
        int count = schema->version_max - schema->version_min + 1;
        request.header.version = (int16_t)(schema->version_min + (int)below((size_t)count));
    } else {
        mutate_field(&request, choice.field, choice.value);
    }

    fuzz_request_encode(&request, step);
    net_arena_fini(&request.arena);
    return true;
}

/* ---- steps ---------------------------------------------------------------------------------- */

static void script_read(const uint8_t *data, size_t len, struct script *script)
{
    script->flags = fuzz_byte(&data, &len);
    script->count = 0;
    while (script->count < FUZZ_STEPS_MAX &&
           fuzz_step_read(&data, &len, &script->steps[script->count])) {
        script->count++;
    }
}

static size_t script_write(const struct script *script, uint8_t *out, size_t len_max)
{
    size_t len = 0;

    out[len++] = script->flags;
    for (size_t i = 0; i < script->count; i++) {
        const struct fuzz_step *step = &script->steps[i];
        if (len + STEP_HEADER_BYTES + step->len > len_max) {
            break;
        }

        out[len] = step->flags & (uint8_t)~FUZZ_STEP_SUCCEEDS;
        store_be16(out + len + 1, (uint16_t)step->len);
        memcpy(out + len + STEP_HEADER_BYTES, step->body, step->len);
        len += STEP_HEADER_BYTES + step->len;
    }
    return len;
}

/* Insert a copy of the step at a random place. */
static void script_insert(struct script *script, const struct fuzz_step *step)
{
    const struct fuzz_step copy = *step;
    if (script->count == FUZZ_STEPS_MAX) {
        return;
    }

    size_t at = below(script->count + 1);
    memmove(script->steps + at + 1, script->steps + at, (script->count++ - at) * sizeof copy);
    script->steps[at] = copy;
}

static void mutate_body(struct fuzz_step *step)
{
    int kind = step->flags & FUZZ_STEP_KIND;
    if (kind == FUZZ_STEP_KAFKA && below(16) != 0 && mutate_request(step)) {
        return;
    }

    if (kind == FUZZ_STEP_EXTRA && fuzz_extra.put_number != NULL && below(2) == 0) {
        int64_t number = some_number(below(3) == 0 ? 32 : 64);
        fuzz_extra.put_number(step, below(step->len), number);
    } else {
        step->len = LLVMFuzzerMutate(step->body, step->len, MIN(step->len + 300, FUZZ_BODY_MAX));
    }
}

static void mutate_script(struct script *script)
{
    /* Where a fuzzer has extra steps, the others mostly prepare the node. */
    size_t at = below(script->count);
    for (int i = 0; i < 3 && (script->steps[at].flags & FUZZ_STEP_KIND) != FUZZ_STEP_EXTRA; i++) {
        at = below(script->count);
    }
    struct fuzz_step *step = &script->steps[at];

    switch (below(20)) {
    case 0:
        memmove(step, step + 1, (--script->count - at) * sizeof *step);
        break;
    case 1:
        script_insert(script, step);
        break;
    case 2: {
        struct fuzz_step pause = {.flags = below(2) == 0 ? FUZZ_STEP_SLEEP : FUZZ_STEP_CLOSE,
                                  .len = 1};
        pause.body[0] = (uint8_t)below(256);
        script_insert(script, &pause);
        break;
    }
    case 3:
        step->flags ^= FUZZ_STEP_SECOND;
        break;
    case 4:
        step->flags ^= FUZZ_STEP_NO_WAIT;
        break;
    default:
        mutate_body(step);
        break;
    }
}

size_t LLVMFuzzerCustomMutator(uint8_t *data, size_t len, size_t len_max, unsigned seed)
{
    static struct script script;

    random_state = seed;
    script_read(data, len, &script);

    if (below(100) == 0) {
        script.flags ^= below(2) == 0 ? FUZZ_NODE_CLUSTER : FUZZ_NODE_AUTH;
    }
    for (size_t left = 1 + below(CHANGES_MAX); left > 0 && script.count > 0; left--) {
        mutate_script(&script);
    }
    return script_write(&script, data, len_max);
}

/* Insert a step of the second input into the first. */
size_t LLVMFuzzerCustomCrossOver(const uint8_t *first, size_t first_len, const uint8_t *second,
                                 size_t second_len, uint8_t *out, size_t len_max, unsigned seed)
{
    static struct script script, other;

    random_state = seed;
    script_read(first, first_len, &script);
    script_read(second, second_len, &other);

    if (other.count > 0) {
        script_insert(&script, &other.steps[below(other.count)]);
    }
    return script_write(&script, out, len_max);
}
