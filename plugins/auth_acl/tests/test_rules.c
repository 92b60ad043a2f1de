/* test_rules.c -- decisions about names that are as long as the longest rule, or longer.
 * tests/fuzz/fuzz_auth.c compares all other decisions with a linear search. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "auth_acl.h"

static const struct acl_conf conf;
static struct acl acl = {.conf = &conf};

static int setup(void **state)
{
    static const char *const entries[] = {"rule\tCert:app\ttopic\ta*\twrite\tallow",
                                          "rule\tCert:app\ttopic\tab-secret*\twrite\tdeny",
                                          "rule\tCert:app\ttopic\tb-exactly\twrite\tallow"};
    (void)state;

    for (size_t i = 0; i < STI_METRIC_SHARDS; i++) {
        pthread_mutex_init(&acl.shards[i].mu, NULL);
    }
    return acl_load(&acl, 1, entries, sizeof entries / sizeof entries[0], NULL);
}

static int teardown(void **state)
{
    (void)state;
    sti_shared_unref(&acl.shards[0].state->shared);
    return 0;
}

static bool may_write(int resource, const char *name)
{
    const struct sti_request request = {.principal = "Cert:app"};
    return acl_authorize(&acl, &request, STI_OP_WRITE, resource, name, NULL) == STI_OK;
}

static void test_the_longest_rules_apply(void **state)
{
    (void)state;

    assert_true(may_write(STI_RESOURCE_TOPIC, "ab-secre"));
    assert_false(may_write(STI_RESOURCE_TOPIC, "ab-secret"));
    assert_false(may_write(STI_RESOURCE_TOPIC, "ab-secret-and-more"));
    assert_true(may_write(STI_RESOURCE_TOPIC, "ab-secreT-and-more"));
    assert_true(may_write(STI_RESOURCE_TOPIC, "b-exactly"));
    assert_false(may_write(STI_RESOURCE_TOPIC, "b-exactly2"));
    assert_false(may_write(STI_RESOURCE_TOPIC, "b-exactly-and-more"));
    assert_false(may_write(STI_RESOURCE_TOPIC_PREFIX, "ab"));
    assert_false(may_write(STI_RESOURCE_TOPIC_PREFIX, "ab-secret-and-more"));
    assert_true(may_write(STI_RESOURCE_TOPIC_PREFIX, "ab-secreT-and-more"));
    assert_false(may_write(STI_RESOURCE_TOPIC_PREFIX, "b-exactly"));
}

/* The name continues in a page that cannot be read. */
static void test_the_rest_of_a_long_name_is_not_read(void **state)
{
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    char *pages = mmap(NULL, 2 * page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    (void)state;

    assert_ptr_not_equal(pages, MAP_FAILED);
    memset(pages, 'a', page);
    assert_int_equal(mprotect(pages + page, page, PROT_NONE), 0);
    assert_true(may_write(STI_RESOURCE_TOPIC, pages + page - 64));
    assert_int_equal(munmap(pages, 2 * page), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_longest_rules_apply),
        cmocka_unit_test(test_the_rest_of_a_long_name_is_not_read),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
