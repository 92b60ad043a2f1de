/* work.c -- the budget, the arena and the first error of one call of a format; see work.h. */
#include "work.h"

#include <stdalign.h>
#include <stdlib.h>
#include <string.h>

enum {
    CHUNK_BYTES_MIN = 512,
    CHUNK_BYTES_MAX = 64 << 10,
    TABLE_ENTRY_BYTES = 144, /* jansson's pair, its bucket and its integer, without the key */
    KEY_BYTES_PER_STEP = 32
};

struct sr_chunk {
    struct sr_chunk *previous;
    size_t used, size;
    alignas(uint64_t) char bytes[];
};

bool sr_fail(struct sr_work *work, int code, const char *format, ...)
{
    if (work->rc != STI_OK) {
        return false;
    }

    char message[sizeof work->err->msg];
    va_list args;
    va_start(args, format);
    /* NOLINTNEXTLINE(clang-analyzer-valist.Uninitialized) */
    (void)vsnprintf(message, sizeof message, format, args);
    va_end(args);

    work->rc = sti_err_set(work->err, code, "%s", message);
    return false;
}

bool sr_refuse(struct sr_work *work, const struct sr_path *path, const char *format, ...)
{
    char place[SR_PLACE_SIZE], message[sizeof work->err->msg];
    va_list args;
    va_start(args, format);
    /* NOLINTNEXTLINE(clang-analyzer-valist.Uninitialized) */
    (void)vsnprintf(message, sizeof message, format, args);
    va_end(args);

    sr_path_print(path, place);
    return sr_fail(work, STI_E_INVALID_ARGUMENT, "%s: %s", place, message);
}

bool sr_allocated(struct sr_work *work, const void *pointer)
{
    if (pointer == NULL) {
        sr_fail(work, STI_E_NO_MEMORY, "out of memory for a schema");
    }
    return pointer != NULL;
}

bool sr_charge(struct sr_work *work, uint64_t steps, uint64_t bytes)
{
    if (work->rc != STI_OK) {
        return false;
    }

    const char *resource = steps >= work->budget->steps ? "steps" : "memory";
    if (!sr_spend(work->budget, steps, bytes)) {
        return sr_fail(work, STI_E_RESOURCE_EXHAUSTED,
                       "the schema is too complex: it exceeds the limit on %s for one request; use "
                       "fewer fields, union branches or references",
                       resource);
    }
    return true;
}

void *sr_alloc(struct sr_work *work, size_t count, size_t size)
{
    /* Counts come from a text in memory, and sizes are those of structs, so this cannot wrap. */
    size_t len = (count * size + sizeof(uint64_t) - 1) & ~(sizeof(uint64_t) - 1);
    if (!sr_charge(work, 1, len)) {
        return NULL;
    }

    struct sr_chunk *chunk = work->arena.last;
    if (chunk == NULL || chunk->size - chunk->used < len) {
        /* Most schemas are small and stay in memory, so chunks start small. */
        size_t spare = CHUNK_BYTES_MIN + work->arena.bytes / 4;
        size_t chunk_size = len + (spare < CHUNK_BYTES_MAX ? spare : CHUNK_BYTES_MAX);

        chunk = calloc(1, sizeof *chunk + chunk_size);
        if (!sr_allocated(work, chunk)) {
            return NULL;
        }
        chunk->previous = work->arena.last;
        chunk->size = chunk_size;
        work->arena.last = chunk;
        work->arena.bytes += sizeof *chunk + chunk_size;
    }

    chunk->used += len;
    return chunk->bytes + chunk->used - len;
}

char *sr_copy(struct sr_work *work, const char *bytes, size_t len)
{
    char *copy = sr_alloc(work, len + 1, 1);
    if (copy != NULL && len > 0) {
        memcpy(copy, bytes, len);
    }
    return copy;
}

void sr_arena_free(struct sr_arena *arena)
{
    while (arena->last != NULL) {
        struct sr_chunk *chunk = arena->last;
        arena->last = chunk->previous;
        free(chunk);
    }
    arena->bytes = 0;
}

void sr_text_add(struct sr_work *work, struct sti_string *text, const char *bytes, size_t len)
{
    if (!sr_charge(work, 0, len)) {
        return;
    }

    char *added = sti_string_extend(text, len);
    if (sr_allocated(work, added)) {
        memcpy(added, bytes, len);
    }
}

void sr_text_put(struct sr_work *work, struct sti_string *text, const char *string)
{
    sr_text_add(work, text, string, strlen(string));
}

json_t *sr_lookup(struct sr_work *work, const json_t *object, const char *key)
{
    if (work->rc != STI_OK || !sr_charge(work, 1 + strlen(key) / KEY_BYTES_PER_STEP, 0)) {
        return NULL;
    }
    return json_object_get(object, key);
}

bool sr_table_set(struct sr_work *work, json_t *table, const char *key, const void *pointer)
{
    if (work->rc != STI_OK || !sr_charge(work, 2, TABLE_ENTRY_BYTES + strlen(key))) {
        return false;
    }

    /* This also fails if the table or the integer could not be allocated. */
    if (json_object_set_new_nocheck(table, key, json_integer((intptr_t)pointer)) != 0) {
        return sr_allocated(work, NULL);
    }
    return true;
}

void *sr_table_get(struct sr_work *work, const json_t *table, const char *key)
{
    return (void *)(intptr_t)json_integer_value(sr_lookup(work, table, key));
}

void sr_path_print(const struct sr_path *path, char place[SR_PLACE_SIZE])
{
    if (path == NULL) {
        (void)snprintf(place, SR_PLACE_SIZE, "top level");
        return;
    }

    /* The steps are linked from the last to the first, so the text is written from its end. */
    char text[SR_PLACE_SIZE - sizeof "field \"...\""];
    size_t start = sizeof text - 1;
    text[start] = '\0';
    for (; path != NULL; path = path->parent) {
        size_t len = strnlen(path->name, sizeof text - 2);
        bool has_dot = path->parent != NULL && path->name[0] != '[';
        if (len + has_dot > start) {
            break;
        }

        start -= len;
        memcpy(text + start, path->name, len);
        if (has_dot) {
            text[--start] = '.';
        }
    }

    (void)snprintf(place, SR_PLACE_SIZE, "field \"%s%s\"", path != NULL ? ".." : "", text + start);
}

int sr_same_text(const struct sr_schema *a, const struct sr_schema *b, struct sr_budget *budget,
                 bool *same, struct sti_err *err)
{
    struct sr_work work = {.budget = budget, .err = err};

    *same = sr_charge(&work, 1, 0) && strcmp(a->text, b->text) == 0;
    return work.rc;
}
