/* objects_suite.c -- the cases of the suite of streamit.objects. */
#include <pthread.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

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
static void check_whole_or_absent(const struct co_store *store, const char *name, uint64_t len)
{
    int rc = co_get(store, name, 0, len, len);
    CFM_EXPECT(rc == STI_OK || rc == STI_E_NOT_FOUND, "a get of %s is %s, expected OK or NOT_FOUND",
               name, sti_status_name(rc));
}

/* ---- single calls --------------------------------------------------------------------------- */

static void case_put_and_get(struct cfm *cfm)
{
    static const uint64_t sizes[] = {1, 2, 4096, 65537, 1 << 20, LARGE};
    struct co_store store = {0};
    co_start(&store, cfm);
    const char *location = store.api->location(store.self);
    CFM_CHECK(location != NULL && location[0] != '\0');
    for (unsigned i = 0; i < sizeof sizes / sizeof *sizes; i++) {
        struct name name = name_of("object-", i);
        CFM_STATUS(co_get(&store, name.text, 0, 1, 0), STI_E_NOT_FOUND);
        CFM_STATUS(co_put(&store, name.text, sizes[i]), STI_OK);
        CFM_STATUS(co_get(&store, name.text, 0, sizes[i], sizes[i]), STI_OK);
    }
    co_end(&store);
}

static void case_ranges(struct cfm *cfm)
{
    static const uint64_t behind[] = {LARGE, LARGE + 1, UINT64_C(1) << 40, UINT64_MAX};
    struct co_store store = {0};
    co_start(&store, cfm);
    CFM_STATUS(co_put(&store, "a", LARGE), STI_OK);
    CFM_STATUS(co_get(&store, "a", 0, 1, LARGE), STI_OK);
    CFM_STATUS(co_get(&store, "a", LARGE - 1, 1, LARGE), STI_OK);
    CFM_STATUS(co_get(&store, "a", LARGE - 1, 100, LARGE), STI_OK);
    CFM_STATUS(co_get(&store, "a", 0, LARGE + 100, LARGE), STI_OK);
    for (uint32_t i = 0; i < 10 * cfm->rounds; i++) {
        uint64_t pos = cfm_below(cfm, LARGE), len = 1 + cfm_below(cfm, 4u << cfm_below(cfm, 20));
        CFM_STATUS(co_get(&store, "a", pos, len, LARGE), STI_OK);
    }
    for (size_t i = 0; i < sizeof behind / sizeof *behind; i++) {
        CFM_STATUS(co_get(&store, "a", behind[i], 10, LARGE), STI_E_OFFSET_OUT_OF_RANGE);
    }
    CFM_STATUS(co_get(&store, "b", LARGE, 10, 0), STI_E_NOT_FOUND);
    co_end(&store);
}

static void case_keys(struct cfm *cfm)
{
    struct co_store store = {0};
    char longest[STI_OBJECTS_KEY_MAX + 1] = "";
    co_start(&store, cfm);
    memset(longest, 'k', STI_OBJECTS_KEY_MAX - strlen(store.folder));
    longest[STI_OBJECTS_PART_MAX] = '/';
    const char *const names[] = {"a",   "A",   "a.tmp",           ".a",   "..a",
                                 "-_-", "0.0", "1/2/3/4/5/6/7/8", longest};
    const size_t count = sizeof names / sizeof *names;
    for (size_t i = 0; i < count; i++) {
        cfm_step("key %.100s", names[i]);
        CFM_STATUS(co_put(&store, names[i], 10 + i), STI_OK);
    }
    struct co_call *list = co_list(&store, "");
    for (size_t i = 0; i < count; i++) {
        cfm_step("key %.100s", names[i]);
        CFM_STATUS(co_get(&store, names[i], 0, 100, 10 + i), STI_OK);
        CFM_EQ(co_visits(list, names[i], 10 + i), 1);
    }
    co_free(list);
    co_end(&store);
}

static void case_bad_calls(struct cfm *cfm)
{
    struct co_store store = {0};
    char long_part[STI_OBJECTS_PART_MAX + 2] = "", long_key[STI_OBJECTS_KEY_MAX + 2] = "";
    co_start(&store, cfm);
    memset(long_part, 'k', STI_OBJECTS_PART_MAX + 1);
    memset(long_key, 'k', STI_OBJECTS_KEY_MAX + 1 - strlen(store.folder));
    long_key[STI_OBJECTS_PART_MAX] = '/';
    const char *const names[] = {"",    "/a",  "a//b", "../a", "a/./b",    "a/..",    "a b",
                                 "a?b", "a=b", "a%41", "a\n",  "\xc3\xa4", long_part, long_key};
    enum { NAMES = sizeof names / sizeof *names };
    struct co_call *calls[NAMES * CO_OPS + 3];
    size_t count = 0;
    for (size_t i = 0; i < NAMES; i++) {
        for (int op = 0; op < CO_OPS; op++) {
            char name[sizeof long_key + 1];
            (void)snprintf(name, sizeof name, op == CO_LIST ? "%s/" : "%s", names[i]);
            calls[count++] = co_new(&store, (enum co_op)op, name, 0, 1);
        }
    }
    calls[count++] = co_new(&store, CO_LIST, "no-slash", 0, 0);
    calls[count++] = co_new(&store, CO_PUT, "no-bytes", 0, 0);
    calls[count++] = co_new(&store, CO_GET, "no-bytes", 0, 0);
    for (size_t i = 0; i < count; i++) {
        cfm_step("key \"%.100s\"", calls[i]->key);
        CFM_STATUS(co_try(calls[i]), STI_E_INVALID_ARGUMENT);
    }
    co_end(&store);
    for (size_t i = 0; i < count; i++) {
        CFM_EXPECT(!calls[i]->is_done, "`done` ran for a call that was refused");
        co_free(calls[i]);
    }
}

static size_t count_objects(const struct co_store *store, const char *folder)
{
    struct co_call *list = co_list(store, folder);
    size_t count = list->entry_count;
    co_free(list);
    return count;
}

static void case_list(struct cfm *cfm)
{
    static const char *const names[] = {"t/1/a", "t/1/b", "t/1/c/d", "t/10/a", "t/1.x", "t.1/a"};
    struct co_store store = {0};
    co_start(&store, cfm);
    CFM_EQ(count_objects(&store, ""), 0);
    for (size_t i = 0; i < 6; i++) {
        CFM_STATUS(co_put(&store, names[i], 1 + i), STI_OK);
    }
    CFM_EQ(count_objects(&store, ""), 6);
    CFM_EQ(count_objects(&store, "t/"), 5);
    CFM_EQ(count_objects(&store, "t/1/"), 3);
    CFM_EQ(count_objects(&store, "t/2/"), 0);
    struct co_call *all = co_new(&store, CO_LIST, "", 0, 0);
    all->key[0] = '\0'; /* the whole store */
    CFM_STATUS(co_wait(co_begin(all)), STI_OK);
    for (size_t i = 0; i < 6; i++) {
        CFM_EQ(co_visits(all, names[i], 1 + i), 1);
    }
    co_free(all);
    co_end(&store);
}

/* Run one operation on the objects many/0 to many/(count - 1), all at once. */
static void run_many(const struct co_store *store, enum co_op op, unsigned count)
{
    struct co_call **calls = calloc(count, sizeof *calls);
    CFM_CHECK(calls != NULL);
    for (unsigned i = 0; i < count; i++) {
        calls[i] = co_begin(co_new(store, op, name_of("many/", i).text, 0, 1 + i));
    }
    for (unsigned i = 0; i < count; i++) {
        CFM_STATUS(co_wait(calls[i]), STI_OK);
        co_free(calls[i]);
    }
    free(calls);
}

static void case_long_list(struct cfm *cfm)
{
    unsigned count = 110 * cfm->rounds; /* with --full, more than two pages of S3 */
    struct co_store store = {0};
    co_start(&store, cfm);
    run_many(&store, CO_PUT, count);
    struct co_call *list = co_list(&store, "many/");
    for (unsigned i = 0; i < count; i++) {
        size_t visits = co_visits(list, name_of("many/", i).text, 1 + i);
        CFM_EXPECT(visits == 1, "many/%u was visited %zu times", i, visits);
    }
    CFM_EQ(list->entry_count, count);
    co_free(list);
    run_many(&store, CO_REMOVE, count);
    co_end(&store);
}

static void case_remove(struct cfm *cfm)
{
    struct co_store store = {0};
    co_start(&store, cfm);
    CFM_STATUS(co_remove(&store, "f/never"), STI_OK);
    CFM_STATUS(co_put(&store, "f/a", SMALL), STI_OK);
    CFM_STATUS(co_put(&store, "f/ab", SMALL), STI_OK);
    CFM_STATUS(co_remove(&store, "f/a"), STI_OK);
    CFM_STATUS(co_get(&store, "f/a", 0, SMALL, SMALL), STI_E_NOT_FOUND);
    CFM_STATUS(co_remove(&store, "f/a"), STI_OK);
    CFM_STATUS(co_get(&store, "f/ab", 0, SMALL, SMALL), STI_OK);
    CFM_EQ(count_objects(&store, ""), 1);
    co_end(&store);
}

/* ---- calls beside each other ---------------------------------------------------------------- */

static void case_whole(struct cfm *cfm)
{
    struct co_store store = {0};
    co_start(&store, cfm);
    for (unsigned i = 0; i < 2 * cfm->rounds; i++) {
        struct name name = name_of("object-", i);
        struct co_call *put = co_begin(co_new(&store, CO_PUT, name.text, 0, LARGE));
        while (!put->is_done) {
            check_whole_or_absent(&store, name.text, LARGE);
            struct co_call *list = co_list(&store, "");
            CFM_EXPECT(list->entry_count == i + co_visits(list, name.text, LARGE),
                       "a list shows a temporary object");
            co_free(list);
        }
        CFM_STATUS(co_wait(put), STI_OK);
        co_free(put);
    }
    co_end(&store);
}

struct writer {
    struct co_store store;
    unsigned number;
};

/* All writers use one subfolder, which is often empty. */
static void *write_and_remove(void *arg)
{
    const struct writer *writer = arg;
    const struct co_store *store = &writer->store;
    for (unsigned i = 0; i < 10 * store->cfm->rounds; i++) {
        struct name name = name_of("a/b/c/", i * 100 + writer->number);
        CFM_STATUS(co_put(store, name.text, SMALL), STI_OK);
        CFM_STATUS(co_get(store, name.text, 0, SMALL, SMALL), STI_OK);
        struct co_call *list = co_list(store, "a/");
        CFM_EQ(co_visits(list, name.text, SMALL), 1);
        co_free(list);
        CFM_STATUS(co_remove(store, name.text), STI_OK);
    }
    return NULL;
}

static void case_two_nodes(struct cfm *cfm)
{
    struct co_store store = {0};
    struct cfm_node node;
    struct writer writers[4];
    pthread_t threads[4];
    co_start(&store, cfm);
    cfm_node_start(cfm, 1, 2, NULL, &node);
    struct co_store other = co_through(&store, &node);
    CFM_STATUS(co_get(&other, "x", 0, SMALL, SMALL), STI_E_NOT_FOUND);
    CFM_STATUS(co_put(&store, "x", SMALL), STI_OK);
    CFM_STATUS(co_get(&other, "x", 0, SMALL, SMALL), STI_OK);
    CFM_STATUS(co_remove(&other, "x"), STI_OK);
    CFM_STATUS(co_get(&store, "x", 0, SMALL, SMALL), STI_E_NOT_FOUND);
    for (unsigned i = 0; i < 4; i++) {
        writers[i] = (struct writer){.store = i % 2 == 0 ? store : other, .number = i};
        CFM_EQ(pthread_create(&threads[i], NULL, write_and_remove, &writers[i]), 0);
    }
    for (unsigned i = 0; i < 4; i++) {
        CFM_EQ(pthread_join(threads[i], NULL), 0);
    }
    cfm_node_stop(&node);
    co_end(&store);
}

static void begin_next(struct co_call *call)
{
    co_cancel(call);
    co_begin(call->arg);
}

static void case_callbacks(struct cfm *cfm)
{
    struct co_store store = {0};
    struct co_call *calls[CO_OPS];
    co_start(&store, cfm);
    for (int op = CO_OPS - 1; op >= 0; op--) {
        calls[op] = co_new(&store, (enum co_op)op, op == CO_LIST ? "" : "a", 0, SMALL);
        calls[op]->then = op + 1 < CO_OPS ? begin_next : NULL;
        calls[op]->arg = op + 1 < CO_OPS ? calls[op + 1] : NULL;
    }
    co_begin(calls[0]);
    for (int op = 0; op < CO_OPS; op++) {
        CFM_STATUS(co_wait(calls[op]), STI_OK);
    }
    co_check_bytes(calls[CO_GET], SMALL);
    CFM_EQ(co_visits(calls[CO_LIST], "a", SMALL), 1);
    co_end(&store);
    for (int op = 0; op < CO_OPS; op++) {
        co_free(calls[op]);
    }
}

/* ---- calls that end early ------------------------------------------------------------------- */

/* Prepare puts of new objects, and gets of the object "old", in turn. */
static void burst_new(struct co_store *store, struct cfm *cfm, struct co_call *calls[BURST])
{
    co_start(store, cfm);
    CFM_STATUS(co_put(store, "old", 1 << 20), STI_OK);
    for (unsigned i = 0; i < BURST; i++) {
        calls[i] = i % 2 == 0 ? co_new(store, CO_PUT, name_of("new-", i).text, 0, 1 << 20)
                              : co_new(store, CO_GET, "old", 0, 1 << 20);
    }
}

/* A call may succeed or end with `early`. Its memory is then overwritten, as a caller may do. */
static void burst_wait(struct co_call *call, int early)
{
    int rc = co_wait(call);
    CFM_EXPECT(rc == STI_OK || rc == early, "the call ended with %s, expected OK or %s",
               sti_status_name(rc), sti_status_name(early));
    if (rc == STI_OK && call->op == CO_GET) {
        co_check_bytes(call, 1 << 20);
    }
    memset(call->bytes, 0, 1 << 20);
}

static void burst_end(struct co_store *store, struct co_call *calls[BURST])
{
    static const uint8_t zeros[1 << 20];
    for (unsigned i = 0; i < BURST; i += 2) {
        struct name name = name_of("new-", i);
        if (calls[i]->status == STI_OK) {
            CFM_STATUS(co_get(store, name.text, 0, 1 << 20, 1 << 20), STI_OK);
        } else {
            check_whole_or_absent(store, name.text, 1 << 20);
        }
    }
    co_end(store);
    for (unsigned i = 0; i < BURST; i++) {
        CFM_EXPECT(memcmp(calls[i]->bytes, zeros, sizeof zeros) == 0,
                   "a buffer was written after `done`");
        co_free(calls[i]);
    }
}

static void case_cancel(struct cfm *cfm)
{
    struct co_store store = {0};
    struct co_call *calls[BURST];
    burst_new(&store, cfm, calls);
    void *gone = mmap(NULL, 4096, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    cfm_step("cancelling a call whose memory is gone");
    store.api->cancel(store.self, gone);
    CFM_EQ(munmap(gone, 4096), 0);
    cfm_step("cancelling calls in progress");
    for (unsigned i = 0; i < BURST; i++) {
        co_begin(calls[i]);
        (void)usleep(cfm_below(cfm, 2) * cfm_below(cfm, 2000)); /* the moment of the fault */
        co_cancel(calls[i]);
        co_cancel(calls[i]);
        burst_wait(calls[i], STI_E_CANCELLED);
        co_cancel(calls[i]);
    }
    burst_end(&store, calls);
}

static void case_timeout(struct cfm *cfm)
{
    struct co_store store = {0};
    struct co_call *calls[BURST];
    burst_new(&store, cfm, calls);
    for (unsigned i = 0; i < BURST; i++) {
        uint64_t since = sti_now_us(cfm->host);
        uint32_t timeout_ms = 1 + cfm_below(cfm, 4);
        calls[i]->call.timeout_ms = timeout_ms;
        burst_wait(co_begin(calls[i]), STI_E_TIMED_OUT);
        CFM_EXPECT(calls[i]->status == STI_OK || sti_now_us(cfm->host) - since >= timeout_ms * 1000,
                   "a call timed out too early");
    }
    burst_end(&store, calls);
}

static void case_stop(struct cfm *cfm)
{
    struct co_store store = {0};
    struct co_call *calls[BURST];
    burst_new(&store, cfm, calls);
    for (unsigned i = 0; i < BURST; i++) {
        co_begin(calls[i]);
    }
    cfm_stop(cfm);
    for (unsigned i = 0; i < BURST; i++) {
        CFM_EXPECT(calls[i]->is_done, "the stop returned before a `done`");
        burst_wait(calls[i], STI_E_CANCELLED);
    }
    co_start(&store, cfm);
    CFM_STATUS(co_get(&store, "old", 0, SMALL, 1 << 20), STI_OK);
    burst_end(&store, calls);
}

/* ---- failures ------------------------------------------------------------------------------- */

static void case_outage(struct cfm *cfm)
{
    struct co_store store = {0};
    if (cfm->outages == NULL) {
        cfm_skip("needs --outage KEY=VALUE, an option with which the store cannot be reached");
    }
    co_start(&store, cfm);
    CFM_STATUS(co_put(&store, "a", SMALL), STI_OK);
    for (size_t i = 0; cfm->outages[i] != NULL; i++) {
        struct cfm_node node;
        cfm_step("with %s", cfm->outages[i]);
        cfm_node_start(cfm, 1, 2, (const char *const[]){cfm->outages[i], NULL}, &node);
        struct co_store down = co_through(&store, &node);
        for (int op = 0; op < CO_OPS; op++) {
            struct co_call *call = co_new(&down, (enum co_op)op,
                                          op == CO_LIST  ? ""
                                          : op == CO_PUT ? "b"
                                                         : "a",
                                          0, 1);
            char start[41];
            CFM_STATUS(co_wait(co_begin(call)), STI_E_UNAVAILABLE);
            (void)snprintf(start, sizeof start, "%s", down.api->location(down.self));
            CFM_EXPECT(strstr(call->err.msg, start) != NULL, "the message does not name the store");
            co_free(call);
        }
        cfm_node_stop(&node);
    }
    co_end(&store);
}

enum { LIFE_PUTS = 6, LIFE_BYTES = 70000 };

struct life {
    struct co_store store;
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
    cfm_power_watch(life->store.cfm, life->calls);
    co_start(&life->store, life->store.cfm);
    for (unsigned i = 0; i < LIFE_PUTS; i++) {
        CFM_STATUS(co_put(&life->store, life_name(life->first + i).text, LIFE_BYTES), STI_OK);
        CFM_EQ(write(fd, "+", 1), 1);
    }
    cfm_power_cut();
}

static void case_power_loss(struct cfm *cfm)
{
    struct life life = {0};
    co_start(&life.store, cfm);
    cfm_stop(cfm);
    cfm_power_begin(cfm);
    for (unsigned round = 0; round < 8 * cfm->rounds; round++) {
        unsigned stored = 0;
        int fd;
        life.first = round * LIFE_PUTS;
        life.calls = 1 + cfm_below(cfm, 100);
        pid_t pid = cfm_fork(live, &life, &fd);
        for (char mark; read(fd, &mark, 1) == 1;) {
            stored++;
        }
        (void)close(fd);
        cfm_kill(pid);
        cfm_power_back(cfm);
        co_start(&life.store, cfm);
        cfm_step("after a loss of power");
        for (unsigned i = 0; i < stored; i++) {
            CFM_STATUS(
                co_get(&life.store, life_name(life.first + i).text, 0, LIFE_BYTES, LIFE_BYTES),
                STI_OK);
        }
        check_whole_or_absent(&life.store, life_name(life.first + stored).text, LIFE_BYTES);
        co_end(&life.store);
    }
    cfm_power_end();
}

#define CASE(id, text)                                                                             \
    {                                                                                              \
        .name = #id, .promise = (text), .run = case_##id                                           \
    }
static const struct cfm_case cases[] = {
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

const struct cfm_suite cfm_objects_suite = {.name = "objects",
                                            .iface = STI_OBJECTS_ID,
                                            .major = STI_OBJECTS_MAJOR,
                                            .minor_min = 0,
                                            .cases = cases,
                                            .case_count = sizeof cases / sizeof *cases,
                                            .cap_names = cap_names};
