/* test_containers.c -- the list, the hash, the buffer, the cursor and the assertions. */
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <sys/resource.h>
#include <sys/wait.h>

#include "lib/base/assert.h"
#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "lib/base/encoding.h"
#include "lib/base/hash.h"
#include "lib/base/list.h"

#include <cmocka.h>

struct letter {
    char name;
    struct list_node node;
};

static void assert_letters(const struct list *list, const char *expected)
{
    char forward[8] = "";
    size_t count = 0;
    LIST_FOR_EACH (letter, list, struct letter, node) {
        forward[count++] = letter->name;
    }

    assert_string_equal(forward, expected);
    for (struct list_node *node = list_last(list); node != NULL; node = list_prev(list, node)) {
        assert_int_equal(LIST_OBJECT(node, struct letter, node)->name, expected[--count]);
    }
    assert_int_equal(count, 0);
}

static void test_list(void **state)
{
    (void)state;
    struct letter a = {.name = 'a'}, b = {.name = 'b'}, c = {.name = 'c'}, d = {.name = 'd'};
    struct list list = {0}, other = {0};

    assert_true(list_is_empty(&list));
    assert_null(list_pop_front(&list));
    list_move_all(&other, &list);
    list_push_back(&list, &b.node);
    list_push_front(&list, &a.node);
    list_push_back(&other, &d.node);
    list_insert_after(&b.node, &c.node);
    list_move_all(&list, &other);
    assert_letters(&list, "abcd");
    assert_letters(&other, "");

    list_remove(&b.node);
    list_remove(&b.node);
    assert_false(list_is_linked(&b.node));
    assert_ptr_equal(list_pop_front(&list), &a.node);

    LIST_FOR_EACH_SAFE (letter, &list, struct letter, node) {
        list_remove(&letter->node);
        list_push_front(&other, &letter->node);
    }

    assert_letters(&list, "");
    assert_letters(&other, "dc");
}

static void test_hash_has_the_published_values(void **state)
{
    (void)state;
    assert_int_equal(hash32_text(HASH32_INIT, "foobar"), 0xbf9cf968u);
    assert_int_equal(hash32_bytes(hash32_text(HASH32_INIT, "foo"), "bar", 3), 0xbf9cf968u);
    assert_int_equal(hash64_text(HASH64_INIT, "foobar"), UINT64_C(0x85944171f73967e8));
    assert_int_equal(hash64_bytes(HASH64_INIT, "foobar", 6), UINT64_C(0x85944171f73967e8));
}

static void test_a_message_is_read_across_every_split(void **state)
{
    (void)state;
    struct buffer buf = {0};

    buffer_put8(&buf, 1);
    buffer_put16(&buf, 0x0203);
    buffer_put32(&buf, 0x04050607);
    buffer_put64(&buf, UINT64_C(0x08090a0b0c0d0e0f));
    buffer_put_uvarint(&buf, 300);
    buffer_put_uvarint(&buf, UINT64_MAX);
    assert_memory_equal(buf.data, "\1\2\3\4\5\6\7\10\11\12\13\14\15\16\17\xac\2", 17);
    assert_int_equal(buf.len, 15 + uvarint_len(300) + uvarint_len(UINT64_MAX));

    for (size_t split = 0; split <= buf.len; split++) {
        struct sti_slice slices[] = {sti_slice_borrow(buf.data, split), sti_slice_borrow(NULL, 0),
                                     sti_slice_borrow(buf.data + split, buf.len - split)};
        struct cursor cur = cursor_of_slices(slices, 3);

        assert_int_equal(cursor_get8(&cur), 1);
        struct cursor part = cursor_split(&cur, 6);
        assert_int_equal(cursor_get16(&part), 0x0203);
        assert_int_equal(cursor_get32(&part), 0x04050607);
        assert_int_equal(cursor_get8(&part), 0);
        assert_true(part.failed);
        assert_int_equal(cursor_get64(&cur), UINT64_C(0x08090a0b0c0d0e0f));
        assert_int_equal(cursor_get_uvarint(&cur), 300);
        assert_int_equal(cursor_get_uvarint(&cur), UINT64_MAX);
        assert_true(!cur.failed && cur.left == 0);

        size_t len;
        uint8_t *joined = slices_join(slices, 3, &len);
        assert_int_equal(len, buf.len);
        assert_memory_equal(joined, buf.data, len);

        free(joined);
    }

    free(buf.data);
}

static void *no_memory(void *data, size_t len)
{
    (void)data;
    (void)len;
    return NULL;
}

static void test_failures_last(void **state)
{
    (void)state;
    struct buffer buf = {.resize = no_memory}, huge = {0};

    buffer_put32(&buf, 1);
    buf.resize = NULL;
    assert_null(buffer_extend(&buf, 1));
    assert_null(buffer_extend(&huge, SIZE_MAX));

    struct cursor cur = cursor_of_bytes("\1\2\3", 3);
    assert_int_equal(cursor_get32(&cur), 0);
    assert_int_equal(cursor_get8(&cur), 0);
    assert_null(cursor_get_bytes(&cur, 0));

    const char *varints[] = {"\x80", "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02"};
    for (size_t i = 0; i < 2; i++) {
        cur = cursor_of_bytes(varints[i], strlen(varints[i]));
        assert_int_equal(cursor_get_uvarint(&cur), 0);
        assert_true(cur.failed);
    }
}

static int refs;

static void count_ref(struct sti_slice_owner *owner)
{
    (void)owner;
    refs++;
}

static void test_slices_take_references_only_on_success(void **state)
{
    (void)state;
    struct sti_slice_owner owner = {.ref = count_ref};
    struct sti_slice slices[] = {sti_slice_borrow("abc", 3), sti_slice_borrow("def", 3)}, out[2];

    slices[0].owner = slices[1].owner = &owner;
    struct cursor start = cursor_of_slices(slices, 2);
    assert_memory_equal(cursor_get_bytes(&start, 1), "a", 1);
    assert_int_equal(cursor_count_slices(&start, 4), 2);

    struct cursor cur = start;
    assert_null(cursor_get_bytes(&cur, 4));
    cur = start;
    assert_int_equal(cursor_get_slices(&cur, 4, true, out, 1), 0);

    cur = start;
    assert_int_equal(cursor_get_slices(&cur, 4, false, out, 2), 2);
    assert_int_equal(refs, 0);
    assert_int_equal(cursor_get_slices(&start, 4, true, out, 2), 2);
    assert_int_equal(refs, 2);
    assert_memory_equal(out[1].data, "de", out[1].len);
}

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static struct sti_strand strand;

static void *owns_either(void *result)
{
    *(bool *)result = mutex_is_held(&mu) || strand_is_current(&strand);
    return NULL;
}

static void test_locks_and_strands_belong_to_one_thread(void **state)
{
    (void)state;
    pthread_t thread;
    bool other = true;

    assert_false(mutex_is_held(&mu) || strand_is_current(&strand));

    pthread_mutex_lock(&mu);
    strand_set_current(&strand, true);
    assert_true(mutex_is_held(&mu) && strand_is_current(&strand));
    assert_int_equal(pthread_create(&thread, NULL, owns_either, &other), 0);

    pthread_join(thread, NULL);
    assert_false(other);
    strand_set_current(&strand, false);
    pthread_mutex_unlock(&mu);
}

/* Run `check` in a child process. @return true if it has aborted */
static bool aborts(void (*check)(void))
{
    int status;

    pid_t child = fork();
    if (child == 0) {
        (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
        (void)signal(SIGABRT, SIG_DFL);
        check();
        _exit(0);
    }

    assert_int_equal(waitpid(child, &status, 0), child);
    return WIFSIGNALED(status) && WTERMSIG(status) == SIGABRT;
}

static void insert_twice(void)
{
    static struct list list;
    static struct list_node node;

    list_push_back(&list, &node);
    list_push_back(&list, &node);
}

static void test_a_broken_invariant_aborts_in_every_build(void **state)
{
    (void)state;
    assert_true(aborts(insert_twice));
}

static void check_free_lock(void)
{
    STI_ASSERT_LOCKED(&mu);
}

static void test_a_missing_lock_aborts_only_in_checked_builds(void **state)
{
    (void)state;
    assert_int_equal(aborts(check_free_lock), STI_DEBUG_ASSERTIONS);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_broken_invariant_aborts_in_every_build),
        cmocka_unit_test(test_a_missing_lock_aborts_only_in_checked_builds),
        cmocka_unit_test(test_list),
        cmocka_unit_test(test_hash_has_the_published_values),
        cmocka_unit_test(test_a_message_is_read_across_every_split),
        cmocka_unit_test(test_failures_last),
        cmocka_unit_test(test_slices_take_references_only_on_success),
        cmocka_unit_test(test_locks_and_strands_belong_to_one_thread),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
