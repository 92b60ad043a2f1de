/* fuzz_schema_registry.c -- requests to the schema registry, and records of its topic. Each line of
 * the input is one of:
 *
 *     METHOD TARGET BODY      a request, with GET, POST, PUT or DELETE
 *     KEY <tab> VALUE         a record of another writer; without the tab, a tombstone
 *
 * Each request must get a response in JSON that is no server error. At the end, a node that loads
 * the topic must have the same schemas as one that has followed it.
 */
#include <stdcountof.h>

#include "fuzz.h"
#include "world.h"

enum { LINES_MAX = 40 };

static struct world_call *call(int node, const char *method, const char *target, const char *body)
{
    struct world_call *request = world_call(node, method, target, body, strlen(body));
    world_settle();
    FUZZ_EXPECT(world_call_is_done(request) && request->status < 500);

    if (request->status != 200 ||
        strstr(request->path + (request->path[0] != '\0'), "/schema") == NULL) {
        json_error_t error;
        json_t *reply = json_loads(request->reply.data, JSON_DECODE_ANY | JSON_ALLOW_NUL, &error);
        FUZZ_EXPECT(reply != NULL || json_error_code(&error) == json_error_stack_overflow);
        json_decref(reply);
    }
    return request;
}

static void line_run(int node, char *line)
{
    static const char *const methods[] = {"GET", "POST", "PUT", "DELETE"};

    for (size_t i = 0; i < countof(methods); i++) {
        size_t len = strlen(methods[i]);
        if (strncmp(line, methods[i], len) == 0 && line[len] == ' ') {
            char *body = line + len + 1;
            const char *target = strsep(&body, " ");
            world_call_free(call(node, methods[i], target, body == NULL ? "" : body));
            return;
        }
    }

    const char *key = strsep(&line, "\t");
    world_append(key, strlen(key), line, line == NULL ? 0 : strlen(line));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    char *input = sr_memdup(len == 0 ? "" : (const char *)data, len), *rest = input, *line;

    world_begin(len, 20000);
    for (int i = 0; i < LINES_MAX && (line = strsep(&rest, "\n")) != NULL; i++) {
        line_run(i / 2 % 2, line);
    }

    struct world_call *followed = call(0, "GET", "/schemas?deleted=true", "");
    struct world_call *loaded = call(2, "GET", "/schemas?deleted=true", "");
    FUZZ_EXPECT(strcmp(followed->reply.data, loaded->reply.data) == 0);

    world_call_free(followed);
    world_call_free(loaded);
    world_end();
    free(input);
    return 0;
}
