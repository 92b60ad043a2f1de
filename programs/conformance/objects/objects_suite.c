/* objects_suite.c -- the cases of the suite of streamit.objects. */
#include <pthread.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "objects_suite.h"

enum { LARGE = (3 << 20) + 17, SMALL = 1000, BURST = 24 };

struct name {
    char text[32];
};

static struct name name_of(const char *stem, unsigned number)
{
    struct name name;
    (void)snprintf(name.text, sizeof name.text, "%s%u", stem, number);
    return name;
}

/* After a put with an unknown outcome, the object is whole or absent. */
static void check_whole_or_absent(const struct objects_store *store, const char *name, uint64_t len)
{
    int rc = objects_get(store, name, 0, len, len);
    CONFORM_EXPECT(rc == STI_OK || rc == STI_E_NOT_FOUND,
                   "a get of %s is %s, expected OK or NOT_FOUND", name, sti_status_name(rc));
}

/* ---- single calls --------------------------------------------------------------------------- */

static void case_put_and_get(struct conform *conform)
{
    static const uint64_t sizes[] = {1, 2, 4096, 65537, 1 << 20, LARGE};
    struct objects_store store = {0};

    objects_start(&store, conform);
    const char *location = store.api->location(store.self);
    CONFORM_CHECK(location != NULL && location[0] != '\0');

    for (unsigned i = 0; i < countof(sizes); i++) {
        struct name name = name_of("object-", i);
        CONFORM_STATUS(objects_get(&store, name.text, 0, 1, 0), STI_E_NOT_FOUND);
        CONFORM_STATUS(objects_put(&store, name.text, sizes[i]), STI_OK);
        CONFORM_STATUS(objects_get(&store, name.text, 0, sizes[i], sizes[i]), STI_OK);
    }
    objects_end(&store);
}

static void case_ranges(struct conform *conform)
{
    static const uint64_t behind[] = {LARGE, LARGE + 1, UINT64_C(1) << 40, UINT64_MAX};
    struct objects_store store = {0};

    objects_start(&store, conform);
    CONFORM_STATUS(objects_put(&store, "a", LARGE), STI_OK);
    CONFORM_STATUS(objects_get(&store, "a", 0, 1, LARGE), STI_OK);
    CONFORM_STATUS(objects_get(&store, "a", LARGE - 1, 1, LARGE), STI_OK);
    CONFORM_STATUS(objects_get(&store, "a", LARGE - 1, 100, LARGE), STI_OK);
    CONFORM_STATUS(objects_get(&store, "a", 0, LARGE + 100, LARGE), STI_OK);

    for (uint32_t i = 0; i < 10 * conform->rounds; i++) {
        uint64_t pos = conform_below(conform, LARGE),
                 len = 1 + conform_below(conform, 4u << conform_below(conform, 20));
        CONFORM_STATUS(objects_get(&store, "a", pos, len, LARGE), STI_OK);
    }

    for (size_t i = 0; i < countof(behind); i++) {
        CONFORM_STATUS(objects_get(&store, "a", behind[i], 10, LARGE), STI_E_OFFSET_OUT_OF_RANGE);
    }

    CONFORM_STATUS(objects_get(&store, "b", LARGE, 10, 0), STI_E_NOT_FOUND);
    objects_end(&store);
}

static void case_keys(struct conform *conform)
{
    struct objects_store store = {0};
    char longest[STI_OBJECTS_KEY_MAX + 1] = "";

    objects_start(&store, conform);
    memset(longest, 'k', STI_OBJECTS_KEY_MAX - strlen(store.folder));
    longest[STI_OBJECTS_PART_MAX] = '/';
    const char *const names[] = {"a",   "A",   "a.tmp",           ".a",   "..a",
                                 "-_-", "0.0", "1/2/3/4/5/6/7/8", longest};

    const size_t count = countof(names);
    for (size_t i = 0; i < count; i++) {
        conform_step("key %.100s", names[i]);
        CONFORM_STATUS(objects_put(&store, names[i], 10 + i), STI_OK);
    }

    struct objects_call *list = objects_list(&store, "");
    for (size_t i = 0; i < count; i++) {
        conform_step("key %.100s", names[i]);
        CONFORM_STATUS(objects_get(&store, names[i], 0, 100, 10 + i), STI_OK);
        CONFORM_EQ(objects_visits(list, names[i], 10 + i), 1);
    }

    objects_free(list);
    objects_end(&store);
}

static void case_bad_calls(struct conform *conform)
{
    struct objects_store store = {0};
    char long_part[STI_OBJECTS_PART_MAX + 2] = "", long_key[STI_OBJECTS_KEY_MAX + 2] = "";

    objects_start(&store, conform);
    memset(long_part, 'k', STI_OBJECTS_PART_MAX + 1);
    memset(long_key, 'k', STI_OBJECTS_KEY_MAX + 1 - strlen(store.folder));
    long_key[STI_OBJECTS_PART_MAX] = '/';

    const char *const names[] = {"",    "/a",  "a//b", "../a", "a/./b",    "a/..",    "a b",
                                 "a?b", "a=b", "a%41", "a\n",  "\xc3\xa4", long_part, long_key};
    enum { NAMES = countof(names) };
    struct objects_call *calls[NAMES * OBJECTS_OPS + 3];

    size_t count = 0;
    for (size_t i = 0; i < NAMES; i++) {
        for (int op = 0; op < OBJECTS_OPS; op++) {
            char name[sizeof long_key + 1];
            (void)snprintf(name, sizeof name, op == OBJECTS_LIST ? "%s/" : "%s", names[i]);
            calls[count++] = objects_new(&store, (enum objects_op)op, name, 0, 1);
        }
    }

    calls[count++] = objects_new(&store, OBJECTS_LIST, "no-slash", 0, 0);
    calls[count++] = objects_new(&store, OBJECTS_PUT, "no-bytes", 0, 0);
    calls[count++] = objects_new(&store, OBJECTS_GET, "no-bytes", 0, 0);

    for (size_t i = 0; i < count; i++) {
        conform_step("key \"%.100s\"", calls[i]->key);
        CONFORM_STATUS(objects_try(calls[i]), STI_E_INVALID_ARGUMENT);
    }

    objects_end(&store);
    for (size_t i = 0; i < count; i++) {
        CONFORM_EXPECT(!calls[i]->is_done, "`done` ran for a call that was refused");
        objects_free(calls[i]);
    }
}

static size_t count_objects(const struct objects_store *store, const char *folder)
{
    struct objects_call *list = objects_list(store, folder);
    size_t count = list->entry_count;
    objects_free(list);
    return count;
}

static void case_list(struct conform *conform)
{
    static const char *const names[] = {"t/1/a", "t/1/b", "t/1/c/d", "t/10/a", "t/1.x", "t.1/a"};
    struct objects_store store = {0};

    objects_start(&store, conform);
    CONFORM_EQ(count_objects(&store, ""), 0);

    for (size_t i = 0; i < 6; i++) {
        CONFORM_STATUS(objects_put(&store, names[i], 1 + i), STI_OK);
    }

    CONFORM_EQ(count_objects(&store, ""), 6);
    CONFORM_EQ(count_objects(&store, "t/"), 5);
    CONFORM_EQ(count_objects(&store, "t/1/"), 3);
    CONFORM_EQ(count_objects(&store, "t/2/"), 0);

    struct objects_call *all = objects_new(&store, OBJECTS_LIST, "", 0, 0);
    all->key[0] = '\0'; /* the whole store */
    CONFORM_STATUS(objects_wait(objects_begin(all)), STI_OK);

    for (size_t i = 0; i < 6; i++) {
        CONFORM_EQ(objects_visits(all, names[i], 1 + i), 1);
    }

    objects_free(all);
    objects_end(&store);
}

/* Run one operation on the objects many/0 to many/(count - 1), all at once. */
static void run_many(const struct objects_store *store, enum objects_op op, unsigned count)
{
    struct objects_call **calls = xcalloc(count, sizeof *calls);

    for (unsigned i = 0; i < count; i++) {
        calls[i] = objects_begin(objects_new(store, op, name_of("many/", i).text, 0, 1 + i));
    }

    for (unsigned i = 0; i < count; i++) {
        CONFORM_STATUS(objects_wait(calls[i]), STI_OK);
        objects_free(calls[i]);
    }
    free(calls);
}

static void case_long_list(struct conform *conform)
{
    unsigned count = 110 * conform->rounds; /* with --full, more than two pages of S3 */
    struct objects_store store = {0};

    objects_start(&store, conform);
    run_many(&store, OBJECTS_PUT, count);
    struct objects_call *list = objects_list(&store, "many/");

    for (unsigned i = 0; i < count; i++) {
        size_t visits = objects_visits(list, name_of("many/", i).text, 1 + i);
        CONFORM_EXPECT(visits == 1, "many/%u was visited %zu times", i, visits);
    }

    CONFORM_EQ(list->entry_count, count);
    objects_free(list);
    run_many(&store, OBJECTS_REMOVE, count);
    objects_end(&store);
}

static void case_remove(struct conform *conform)
{
    struct objects_store store = {0};

    objects_start(&store, conform);
    CONFORM_STATUS(objects_remove(&store, "f/never"), STI_OK);
    CONFORM_STATUS(objects_put(&store, "f/a", SMALL), STI_OK);
    CONFORM_STATUS(objects_put(&store, "f/ab", SMALL), STI_OK);
    CONFORM_STATUS(objects_remove(&store, "f/a"), STI_OK);
    CONFORM_STATUS(objects_get(&store, "f/a", 0, SMALL, SMALL), STI_E_NOT_FOUND);
    CONFORM_STATUS(objects_remove(&store, "f/a"), STI_OK);
    CONFORM_STATUS(objects_get(&store, "f/ab", 0, SMALL, SMALL), STI_OK);
    CONFORM_EQ(count_objects(&store, ""), 1);
    objects_end(&store);
}

/* ---- calls beside each other ---------------------------------------------------------------- */

static void case_whole(struct conform *conform)
{
    struct objects_store store = {0};

    objects_start(&store, conform);
    for (unsigned i = 0; i < 2 * conform->rounds; i++) {
        struct name name = name_of("object-", i);
        struct objects_call *put =
            objects_begin(objects_new(&store, OBJECTS_PUT, name.text, 0, LARGE));
        while (!put->is_done) {
            check_whole_or_absent(&store, name.text, LARGE);
            struct objects_call *list = objects_list(&store, "");
            CONFORM_EXPECT(list->entry_count == i + objects_visits(list, name.text, LARGE),
                           "a list shows a temporary object");
            objects_free(list);
        }

        CONFORM_STATUS(objects_wait(put), STI_OK);
        objects_free(put);
    }

    objects_end(&store);
}

struct writer {
    struct objects_store store;
    unsigned number;
};

/* All writers use one subfolder, which is often empty. */
static void *write_and_remove(void *arg)
{
    const struct writer *writer = arg;
    const struct objects_store *store = &writer->store;
    for (unsigned i = 0; i < 10 * store->conform->rounds; i++) {
        struct name name = name_of("a/b/c/", i * 100 + writer->number);
        CONFORM_STATUS(objects_put(store, name.text, SMALL), STI_OK);
        CONFORM_STATUS(objects_get(store, name.text, 0, SMALL, SMALL), STI_OK);
        struct objects_call *list = objects_list(store, "a/");
        CONFORM_EQ(objects_visits(list, name.text, SMALL), 1);
        objects_free(list);
        CONFORM_STATUS(objects_remove(store, name.text), STI_OK);
    }
    return NULL;
}

static void case_two_nodes(struct conform *conform)
{
    struct objects_store store = {0};
    struct conform_node node;
    struct writer writers[4];
    pthread_t threads[4];

    objects_start(&store, conform);
    conform_node_start(conform, 1, 2, NULL, &node);
    struct objects_store other = objects_through(&store, &node);
    CONFORM_STATUS(objects_get(&other, "x", 0, SMALL, SMALL), STI_E_NOT_FOUND);
    CONFORM_STATUS(objects_put(&store, "x", SMALL), STI_OK);
    CONFORM_STATUS(objects_get(&other, "x", 0, SMALL, SMALL), STI_OK);
    CONFORM_STATUS(objects_remove(&other, "x"), STI_OK);
    CONFORM_STATUS(objects_get(&store, "x", 0, SMALL, SMALL), STI_E_NOT_FOUND);

    for (unsigned i = 0; i < 4; i++) {
        writers[i] = (struct writer){.store = i % 2 == 0 ? store : other, .number = i};
        CONFORM_EQ(pthread_create(&threads[i], NULL, write_and_remove, &writers[i]), 0);
    }

    for (unsigned i = 0; i < 4; i++) {
        CONFORM_EQ(pthread_join(threads[i], NULL), 0);
    }

    conform_node_stop(&node);
    objects_end(&store);
}

static void begin_next(struct objects_call *call)
{
    objects_cancel(call);
    objects_begin(call->arg);
}

static void case_callbacks(struct conform *conform)
{
    struct objects_store store = {0};
    struct objects_call *calls[OBJECTS_OPS];

    objects_start(&store, conform);
    for (int op = OBJECTS_OPS - 1; op >= 0; op--) {
        calls[op] =
            objects_new(&store, (enum objects_op)op, op == OBJECTS_LIST ? "" : "a", 0, SMALL);
        calls[op]->then = op + 1 < OBJECTS_OPS ? begin_next : NULL;
        calls[op]->arg = op + 1 < OBJECTS_OPS ? calls[op + 1] : NULL;
    }

    objects_begin(calls[0]);
    for (int op = 0; op < OBJECTS_OPS; op++) {
        CONFORM_STATUS(objects_wait(calls[op]), STI_OK);
    }

    objects_check_bytes(calls[OBJECTS_GET], SMALL);
    CONFORM_EQ(objects_visits(calls[OBJECTS_LIST], "a", SMALL), 1);
    objects_end(&store);

    for (int op = 0; op < OBJECTS_OPS; op++) {
        objects_free(calls[op]);
    }
}

/* ---- calls that end early ------------------------------------------------------------------- */

/* Prepare puts of new objects, and gets of the object "old", in turn. */
static void burst_new(struct objects_store *store, struct conform *conform,
                      struct objects_call *calls[BURST])
{
    objects_start(store, conform);
    CONFORM_STATUS(objects_put(store, "old", 1 << 20), STI_OK);

    for (unsigned i = 0; i < BURST; i++) {
        calls[i] = i % 2 == 0 ? objects_new(store, OBJECTS_PUT, name_of("new-", i).text, 0, 1 << 20)
                              : objects_new(store, OBJECTS_GET, "old", 0, 1 << 20);
    }
}

/* A call may succeed or end with `early`. Its memory is then overwritten, as a caller may do. */
static void burst_wait(struct objects_call *call, int early)
{
    int rc = objects_wait(call);

    CONFORM_EXPECT(rc == STI_OK || rc == early, "the call ended with %s, expected OK or %s",
                   sti_status_name(rc), sti_status_name(early));

    if (rc == STI_OK && call->op == OBJECTS_GET) {
        objects_check_bytes(call, 1 << 20);
    }
    memset(call->bytes, 0, 1 << 20);
}

static void burst_end(struct objects_store *store, struct objects_call *calls[BURST])
{
    static const uint8_t zeros[1 << 20];

    for (unsigned i = 0; i < BURST; i += 2) {
        struct name name = name_of("new-", i);
        if (calls[i]->status == STI_OK) {
            CONFORM_STATUS(objects_get(store, name.text, 0, 1 << 20, 1 << 20), STI_OK);
        } else {
            check_whole_or_absent(store, name.text, 1 << 20);
        }
    }

    objects_end(store);
    for (unsigned i = 0; i < BURST; i++) {
        CONFORM_EXPECT(memcmp(calls[i]->bytes, zeros, sizeof zeros) == 0,
                       "a buffer was written after `done`");
        objects_free(calls[i]);
    }
}

static void case_cancel(struct conform *conform)
{
    struct objects_store store = {0};
    struct objects_call *calls[BURST];

    burst_new(&store, conform, calls);
    void *gone = mmap(NULL, 4096, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    conform_step("cancelling a call whose memory is gone");
    store.api->cancel(store.self, gone);
    CONFORM_EQ(munmap(gone, 4096), 0);
    conform_step("cancelling calls in progress");

    for (unsigned i = 0; i < BURST; i++) {
        objects_begin(calls[i]);
        (void)usleep(conform_below(conform, 2) *
                     conform_below(conform, 2000)); /* the moment of the fault */
        objects_cancel(calls[i]);
        objects_cancel(calls[i]);
        burst_wait(calls[i], STI_E_CANCELLED);
        objects_cancel(calls[i]);
    }

    burst_end(&store, calls);
}

static void case_timeout(struct conform *conform)
{
    struct objects_store store = {0};
    struct objects_call *calls[BURST];

    burst_new(&store, conform, calls);
    for (unsigned i = 0; i < BURST; i++) {
        uint64_t since = sti_now_us(conform->host);
        uint32_t timeout_ms = 1 + conform_below(conform, 4);
        calls[i]->call.timeout_ms = timeout_ms;
        burst_wait(objects_begin(calls[i]), STI_E_TIMED_OUT);
        CONFORM_EXPECT(calls[i]->status == STI_OK ||
                           sti_now_us(conform->host) - since >= timeout_ms * 1000,
                       "a call timed out too early");
    }
    burst_end(&store, calls);
}

static void case_stop(struct conform *conform)
{
    struct objects_store store = {0};
    struct objects_call *calls[BURST];

    burst_new(&store, conform, calls);
    for (unsigned i = 0; i < BURST; i++) {
        objects_begin(calls[i]);
    }

    conform_stop(conform);
    for (unsigned i = 0; i < BURST; i++) {
        CONFORM_EXPECT(calls[i]->is_done, "the stop returned before a `done`");
        burst_wait(calls[i], STI_E_CANCELLED);
    }

    objects_start(&store, conform);
    CONFORM_STATUS(objects_get(&store, "old", 0, SMALL, 1 << 20), STI_OK);
    burst_end(&store, calls);
}

/* ---- failures ------------------------------------------------------------------------------- */

static void case_outage(struct conform *conform)
{
    struct objects_store store = {0};
    if (conform->outages == NULL) {
        conform_skip("needs --outage KEY=VALUE, an option with which the store cannot be reached");
    }

    objects_start(&store, conform);
    CONFORM_STATUS(objects_put(&store, "a", SMALL), STI_OK);

    for (size_t i = 0; conform->outages[i] != NULL; i++) {
        struct conform_node node;
        conform_step("with %s", conform->outages[i]);
        conform_node_start(conform, 1, 2, (const char *const[]){conform->outages[i], NULL}, &node);
        struct objects_store down = objects_through(&store, &node);

        for (int op = 0; op < OBJECTS_OPS; op++) {
            const char *name = "a";
            if (op == OBJECTS_LIST) {
                name = "";
            } else if (op == OBJECTS_PUT) {
                name = "b";
            }

            struct objects_call *call = objects_new(&down, (enum objects_op)op, name, 0, 1);
            char start[41];

            CONFORM_STATUS(objects_wait(objects_begin(call)), STI_E_UNAVAILABLE);
            (void)snprintf(start, sizeof start, "%s", down.api->location(down.self));
            CONFORM_EXPECT(strstr(call->err.msg, start) != NULL,
                           "the message does not name the store");
            objects_free(call);
        }
        conform_node_stop(&node);
    }

    objects_end(&store);
}

enum { LIFE_PUTS = 6, LIFE_BYTES = 70000 };

struct life {
    struct objects_store store;
    unsigned first; /* the number of its first object */
    uint32_t calls; /* file calls until the power fails */
};

static struct name life_name(unsigned number)
{
    return name_of(number % 2 == 0 ? "a/b/" : "c/", number);
}

/* The child: it reports each successful put with one byte. */
static void live(void *arg, int fd)
{
    struct life *life = arg;

    conform_power_watch(life->store.conform, life->calls);
    objects_start(&life->store, life->store.conform);

    for (unsigned i = 0; i < LIFE_PUTS; i++) {
        CONFORM_STATUS(objects_put(&life->store, life_name(life->first + i).text, LIFE_BYTES),
                       STI_OK);
        CONFORM_EQ(write(fd, "+", 1), 1);
    }
    conform_power_cut();
}

static void case_power_loss(struct conform *conform)
{
    struct life life = {0};

    objects_start(&life.store, conform);
    conform_stop(conform);
    conform_power_begin(conform);

    for (unsigned round = 0; round < 8 * conform->rounds; round++) {
        unsigned stored = 0;
        int fd;
        life.first = round * LIFE_PUTS;
        life.calls = 1 + conform_below(conform, 100);

        pid_t pid = conform_fork(live, &life, &fd);
        for (char mark; read(fd, &mark, 1) == 1;) {
            stored++;
        }

        (void)close(fd);
        conform_kill(pid);
        conform_power_back(conform);
        objects_start(&life.store, conform);
        conform_step("after a loss of power");

        for (unsigned i = 0; i < stored; i++) {
            CONFORM_STATUS(
                objects_get(&life.store, life_name(life.first + i).text, 0, LIFE_BYTES, LIFE_BYTES),
                STI_OK);
        }

        check_whole_or_absent(&life.store, life_name(life.first + stored).text, LIFE_BYTES);
        objects_end(&life.store);
    }

    conform_power_end();
}

#define CASE(id, text)                                                                             \
    {                                                                                              \
        .name = #id, .promise = (text), .run = case_##id                                           \
    }
static const struct conform_case cases[] = {
    CASE(put_and_get, "a get returns the bytes of the put; a missing key is NOT_FOUND"),
    CASE(ranges, "a get reads its whole range, and reports a position behind the end"),
    CASE(keys, "all valid keys work, also the longest"),
    CASE(bad_calls, "a bad key or an empty call is refused, and its `done` never runs"),
    CASE(list, "a list visits a folder and its subfolders, and nothing else"),
    CASE(long_list, "many calls are queued, and a long list visits each object once"),
    CASE(remove, "a remove deletes one object, and a missing key is no error"),
    CASE(whole, "during a put, gets and lists see the whole object or none"),
    CASE(two_nodes, "nodes see the changes of each other at once, and can share a folder"),
    CASE(callbacks, "`done` and `visit` may start and cancel calls"),
    CASE(cancel, "a cancelled call ends once, and leaves no partial object"),
    CASE(timeout, "a timeout never comes early, and leaves no partial object"),
    CASE(stop, "the stop waits for all calls, and objects survive a restart"),
    CASE(outage, "a node starts without its store, and all calls are UNAVAILABLE"),
    CASE(power_loss, "an object survives a power failure once its put has succeeded"),
};

static const char *const cap_names[] = {NULL};

const struct conform_suite conform_objects_suite = {.name = "objects",
                                                    .iface = STI_OBJECTS_ID,
                                                    .major = STI_OBJECTS_MAJOR,
                                                    .minor_min = 0,
                                                    .cases = cases,
                                                    .case_count = countof(cases),
                                                    .cap_names = cap_names};
