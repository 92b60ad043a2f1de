/* test_listen.c -- the sockets of a configured address, on machines with and without IPv6. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "lib/base/listen.h"

struct machine {
    int ipv6_status; /* of listening on an IPv6 address */
    uint16_t ipv6_port;
};

/* IPv4 is real, so that port 0 gets a number. IPv6 is imitated, because this machine may lack it. */
static int service(void *ctx, const char *address, uint16_t port, int *fd, struct sti_err *err)
{
    struct machine *machine = ctx;
    if (strchr(address, ':') == NULL) {
        assert_string_equal(address, "127.0.0.1");
        return listen_unshared(NULL, address, port, fd, err);
    }

    assert_string_equal(address, "::1");
    machine->ipv6_port = port;
    if (machine->ipv6_status != STI_OK) {
        *fd = -1;
        return sti_err_set(err, machine->ipv6_status, "the reason");
    }

    *fd = dup(STDERR_FILENO);
    return STI_OK;
}

static void test_localhost_has_one_port_on_both_addresses(void **unused)
{
    struct machine machine = {STI_OK, 0};
    int fds[LISTEN_SOCKETS_MAX];
    (void)unused;

    assert_int_equal(listen_dual_stack(service, &machine, "localhost", 0, fds, NULL), STI_OK);
    assert_int_not_equal(machine.ipv6_port, 0);
    assert_int_equal(machine.ipv6_port, listen_port_of(fds[0]));
    assert_int_equal(close(fds[0]), 0);
    assert_int_equal(close(fds[1]), 0);
}

static void test_an_address_has_one_socket(void **unused)
{
    struct machine machine = {STI_OK, 0};
    int fds[LISTEN_SOCKETS_MAX];
    (void)unused;

    assert_int_equal(listen_dual_stack(service, &machine, "127.0.0.1", 0, fds, NULL), STI_OK);
    assert_int_equal(close(fds[0]), 0);
    assert_int_equal(fds[1], -1);
}

static void test_localhost_works_without_ipv6(void **unused)
{
    static const int refusals[] = {STI_E_INVALID_ARGUMENT, STI_E_PERMISSION_DENIED};
    (void)unused;

    for (size_t i = 0; i < countof(refusals); i++) {
        struct machine machine = {refusals[i], 0};
        struct sti_err err = {0};
        int fds[LISTEN_SOCKETS_MAX];

        assert_int_equal(listen_dual_stack(service, &machine, "localhost", 0, fds, &err), STI_OK);
        assert_int_equal(err.code, STI_OK);
        assert_int_equal(close(fds[0]), 0);
        assert_int_equal(fds[1], -1);
    }
}

static void test_a_port_that_is_taken_on_ipv6_is_refused(void **unused)
{
    struct machine machine = {STI_E_IN_USE, 0};
    struct sti_err err = {0};
    int fds[LISTEN_SOCKETS_MAX];
    (void)unused;

    assert_int_equal(listen_dual_stack(service, &machine, "localhost", 0, fds, &err), STI_E_IN_USE);
    assert_string_equal(err.msg, "the reason");
    assert_int_equal(fds[0], -1);
    assert_int_equal(fds[1], -1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_localhost_has_one_port_on_both_addresses),
        cmocka_unit_test(test_an_address_has_one_socket),
        cmocka_unit_test(test_localhost_works_without_ipv6),
        cmocka_unit_test(test_a_port_that_is_taken_on_ipv6_is_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
