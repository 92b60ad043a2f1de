/* test_policy.c -- rules of the HTTP ports that a client on this machine cannot reach. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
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
    for (size_t i = 0; i < countof(signs); i++) {
        struct httpd_head head = program;
        httpd_head_add(&head, signs[i][0], signs[i][1]);
        assert_false(httpd_host_is_safe(&head, &names));

        head.host = "alpha:9090";
        assert_true(httpd_host_is_safe(&head, &names));
    }
}

static void test_a_page_without_a_referer_needs_the_same_origin_and_a_listed_host(void **state)
{
    const struct sti_option_strings origins = {
        .count = 1, .items = (const char *const[]){"https://shop.example:8443", NULL}};
    static const struct httpd_head foreign[] = {
        {.host = "shop.example:8443", .fetch_site = "same-site"},
        {.host = "shop.example:8443", .fetch_site = "cross-site"},
        {.host = "shop.example:8443", .user_agent = "Mozilla/5.0 Gecko"},
        {.host = "shop.example:8443", .fetch_site = "same-origin", .origin = "null"},
        {.host = "shop.example:8443", .fetch_site = "same-origin", .referer = "https://other/"},
        {.host = "shop.example", .fetch_site = "same-origin"},
        {.host = "rebound.example:8443", .fetch_site = "same-origin"},
        {.fetch_site = "same-origin"}};
    const struct httpd_head own = {.host = "Shop.example:8443", .fetch_site = "same-origin"};
    (void)state;

    assert_int_equal(httpd_sender_of(&own, &origins), HTTPD_FROM_LISTED);
    for (size_t i = 0; i < countof(foreign); i++) {
        assert_int_equal(httpd_sender_of(&foreign[i], &origins), HTTPD_FROM_FOREIGN);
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
        cmocka_unit_test(test_a_page_without_a_referer_needs_the_same_origin_and_a_listed_host),
        cmocka_unit_test(test_a_login_may_pass_a_proxy_that_changes_host),
        cmocka_unit_test(test_a_password_does_not_end_at_a_zero)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
