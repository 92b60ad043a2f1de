/* test_policy.c -- rules of the HTTP ports that a client on this machine cannot reach. */
#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include "lib/httpd/login.h"
#include "lib/httpd/web_pages.h"

#include <cmocka.h>

static void test_any_sign_of_a_browser_needs_a_known_host(void **state)
{
    static const struct httpd_names names = {.machine = "alpha", .address = "0.0.0.0"};
    static const char *const signs[][2] = {{"Origin", "http://page.example"},
                                           {"Referer", "http://page.example/"},
                                           {"Sec-Fetch-Site", "same-origin"},
                                           {"Accept-Language", ""},
                                           {"User-Agent", "Mozilla/5.0"}};
    const struct httpd_head program = {.host = "page.example"};
    (void)state;

    assert_true(httpd_host_is_safe(&program, &names));
    for (size_t i = 0; i < sizeof signs / sizeof *signs; i++) {
        struct httpd_head head = program;
        httpd_head_add(&head, signs[i][0], signs[i][1]);
        assert_false(httpd_host_is_safe(&head, &names));

        head.host = "alpha:9090";
        assert_true(httpd_host_is_safe(&head, &names));
    }
}

static void test_a_login_may_pass_a_proxy_that_changes_host(void **state)
{
    const struct httpd_head post = {.host = "alpha:9090", .origin = "http://proxy.example"};
    (void)state;

    assert_false(httpd_is_cross_origin(&post));
    assert_false(httpd_is_same_origin(&post));
}

static void test_a_password_does_not_end_at_a_zero(void **state)
{
    const struct httpd_head head = {.authorization = "Basic YTpiAGM="};
    struct httpd_login login = {0};
    (void)state;

    assert_null(httpd_login_init(&login, NULL, &head));
    assert_string_equal(login.from.user, "a");
    assert_int_equal(login.from.secret_len, 3);
    assert_memory_equal(login.from.secret, "b\0c", sizeof "b\0c");
    httpd_login_fini(&login);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_any_sign_of_a_browser_needs_a_known_host),
        cmocka_unit_test(test_a_login_may_pass_a_proxy_that_changes_host),
        cmocka_unit_test(test_a_password_does_not_end_at_a_zero)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
