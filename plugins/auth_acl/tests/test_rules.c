/* test_rules.c -- decisions about hosts, and names that are as long as the longest rule, or longer.
 * tests/fuzz/fuzz_auth.c compares all other decisions with a linear search. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "auth_acl.h"

static const char *const root = "Cert:root";
static const struct acl_conf conf = {.superusers = {1, &root},
                                     .entries_max = 2 * ACL_HOST_RULES_MAX};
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
    return acl_load(&acl, 1, entries, countof(entries), NULL);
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

/* Load one rule for a host, and test whether it decides a request from `peer`. */
static bool applies(const char *host, bool deny, const char *peer)
{
    char entry[ACL_ENTRY_SIZE];
    const char *const entries[] = {entry, "rule\tCert:app\ttopic\tt\twrite\tallow"};
    const struct sti_request request = {.principal = "Cert:app", .peer = peer};

    (void)snprintf(entry, sizeof entry, "rule\tCert:app\t%s\ttopic\tt\twrite\t%s", host,
                   deny ? "deny" : "allow");
    assert_int_equal(acl_load(&acl, 2, entries, deny ? 2 : 1, NULL), STI_OK);

    int rc = acl_authorize(&acl, &request, STI_OP_WRITE, STI_RESOURCE_TOPIC, "t", NULL);
    return (rc == STI_OK) != deny;
}

static void test_hosts_are_compared_as_addresses(void **state)
{
    static const struct {
        const char *host, *peer;
        bool applies;
    } cases[] = {{"10.0.0.1", "10.0.0.1:9", true},
                 {"10.0.0.1", "10.0.0.11:9", false},
                 {"10.0.0.1", "[::ffff:10.0.0.1]:9", true},
                 {"0:0:0:0:0:0:0:1", "[::1]:9", true},
                 {"0:0:0:0:0:0:0:1", "[::2]:9", false},
                 {"fe80:0:0:0:0:0:0:A%eth0", "[fe80::a%252]:9", true},
                 {"10.0.16.0/20", "10.0.31.255:9", true},
                 {"10.0.16.0/20", "10.0.32.0:9", false},
                 {"2001:db8::/32", "[2001:db8:1::1]:9", true},
                 {"::/0", "10.0.0.1:9", false},
                 {"localhost", "127.0.0.1:9", false},
                 {"localhost", "", false}};
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        assert_int_equal(applies(cases[i].host, false, cases[i].peer), cases[i].applies);
        assert_int_equal(applies(cases[i].host, true, cases[i].peer), cases[i].applies);
    }
}

/* For each prefix length, change each single bit of an address. Only the prefix must matter. */
static void check_subnets(int family, const char *address, unsigned address_bits)
{
    for (unsigned prefix_bits = 0; prefix_bits <= address_bits; prefix_bits++) {
        char host[ACL_HOST_MAX];
        (void)snprintf(host, sizeof host, "%s/%u", address, prefix_bits);

        for (unsigned bit = 0; bit < address_bits; bit++) {
            uint8_t bytes[sizeof(struct in6_addr)];
            assert_int_equal(inet_pton(family, address, bytes), 1);
            bytes[bit / 8] ^= (uint8_t)(0x80u >> bit % 8);

            char text[INET6_ADDRSTRLEN], peer[ACL_HOST_MAX];
            assert_non_null(inet_ntop(family, bytes, text, sizeof text));
            (void)snprintf(peer, sizeof peer, family == AF_INET ? "%s:9" : "[%s]:9", text);
            if (applies(host, false, peer) != (bit >= prefix_bits)) {
                fail_msg("the rule for %s decides wrongly about %s", host, peer);
            }
        }
    }
}

static void test_a_subnet_has_exactly_the_addresses_with_its_prefix(void **state)
{
    (void)state;
    check_subnets(AF_INET, "172.21.90.195", 32);
    check_subnets(AF_INET6, "2001:db8:5a5a:c3c3:f0f:9669:1234:a5a5", 128);
}

static void test_a_prefix_is_a_number_that_fits_its_address(void **state)
{
    static const char *const valid[] = {"10.0.0.0/0", "10.0.0.0/32", "::/0", "::/128"};
    static const char *const invalid[] = {"10.0.0.0/33", "10.0.0.0/264", "::/129",
                                          "10.0.0.0/",   "10.0.0.0/-0",  "10.0.0.0/8x",
                                          "localhost/8", "/8",           "::ffff:10.0.0.0/33"};
    struct acl_address address;
    (void)state;

    for (size_t i = 0; i < countof(valid); i++) {
        assert_int_equal(acl_host_parse(valid[i], &address, NULL), STI_OK);
    }
    for (size_t i = 0; i < countof(invalid); i++) {
        assert_int_equal(acl_host_parse(invalid[i], &address, NULL), STI_E_INVALID_ARGUMENT);
    }
}

static void test_a_client_without_an_address_gets_only_denials(void **state)
{
    (void)state;
    assert_true(applies("10.0.0.1", true, ""));
    assert_false(applies("0.0.0.0/0", false, ""));
}

static void test_no_rule_changes_the_principal_of_a_superuser(void **state)
{
    const char *const entry = "rule\tUser:CN=root\ttopic\tt\twrite\tdeny";
    const struct sti_credentials from = {.mechanism = "x509",
                                         .identity = "root",
                                         .secret = "CN=root",
                                         .secret_len = 7,
                                         .encrypted = true};
    char principal[STI_PRINCIPAL_MAX + 1];
    (void)state;

    assert_int_equal(acl_load(&acl, 3, &entry, 1, NULL), STI_OK);
    assert_int_equal(acl_authenticate(&acl, &from, principal, sizeof principal, NULL), STI_OK);
    assert_string_equal(principal, root);
}

/* Load one rule, and decide a request of an anonymous client with anonymous = "allow". */
static bool open_node_allows(const char *entry, int operation, int resource, const char *name)
{
    static const struct acl_conf open = {.anonymous = ACL_ANONYMOUS_ALLOW};
    const struct sti_request request = {.principal = STI_PRINCIPAL_ANONYMOUS, .peer = "10.0.0.1:9"};

    assert_int_equal(acl_load(&acl, 5, &entry, 1, NULL), STI_OK);
    acl.conf = &open;
    int rc = acl_authorize(&acl, &request, operation, resource, name, NULL);
    acl.conf = &conf;
    return rc == STI_OK;
}

static void test_deny_rules_apply_while_anonymous_clients_are_allowed(void **state)
{
    static const struct {
        const char *entry;
        bool applies;
    } rules[] = {{"rule\tUser:anonymous\ttopic\tpay\tread\tdeny", true},
                 {"rule\tUser:anonymous\ttopic\tp*\tall\tdeny", true},
                 {"rule\tUser:anonymous\t10.0.0.0/8\ttopic\tpay\tread\tdeny", true},
                 {"rule\tUser:ANONYMOUS\ttopic\tpay\tread\tdeny\tkafka", true},
                 {"rule\tUser:*\ttopic\tpay\tread\tdeny\tkafka", true},
                 {"rule\tUser:*\ttopic\tpay\tread\tdeny", false},
                 {"rule\tUser:anonymous\t10.0.0.2\ttopic\tpay\tread\tdeny", false},
                 {"rule\tUser:anonymous\ttopic\tpay\twrite\tdeny", false},
                 {"rule\tUser:anonymous\tgroup\tpay\tread\tdeny", false}};
    (void)state;

    for (size_t i = 0; i < countof(rules); i++) {
        const char *entry = rules[i].entry;
        bool may = !rules[i].applies;

        assert_int_equal(open_node_allows(entry, STI_OP_READ, STI_RESOURCE_TOPIC, "pay"), may);
        assert_int_equal(open_node_allows(entry, STI_OP_READ, STI_RESOURCE_TOPIC_PREFIX, ""), may);
        assert_true(open_node_allows(entry, STI_OP_READ, STI_RESOURCE_TOPIC, "other"));
        assert_true(open_node_allows(entry, STI_OP_CREATE, STI_RESOURCE_TOPIC, "other"));
    }
}

static void test_rules_for_the_cluster_while_anonymous_clients_are_allowed(void **state)
{
    const char *denial = "rule\tUser:anonymous\tcluster\t\tall\tdeny";
    const char *full = "rule\tUser:anonymous\tcluster\t\tall\tallow\tfull";
    (void)state;

    assert_false(open_node_allows(denial, STI_OP_ALTER, STI_RESOURCE_CLUSTER, ""));
    assert_false(open_node_allows(denial, STI_OP_CREATE, STI_RESOURCE_TOPIC, "t"));
    assert_true(open_node_allows(denial, STI_OP_WRITE, STI_RESOURCE_TOPIC, "t"));
    assert_true(open_node_allows(denial, STI_OP_IDEMPOTENT_WRITE, STI_RESOURCE_CLUSTER, ""));

    /* No rule allows more than the option. */
    assert_true(open_node_allows(full, STI_OP_ALTER, STI_RESOURCE_CLUSTER, ""));
    assert_false(open_node_allows(full, STI_OP_CREATE, STI_RESOURCE_ACL, ""));
}

static void ignore_entry(struct sti_auth_change *change, const char *entry)
{
    (void)change;
    (void)entry;
}

static void test_a_node_without_the_provider_loads_its_rule(void **state)
{
    (void)state;
    static const char *const entry = "rule\tA:b\ttopic\tt\twrite\tallow";
    acl.provider_count = 0;
    assert_int_equal(acl_load(&acl, 4, &entry, 1, NULL), STI_OK);
}

/* Load `count` rules for hosts on the topic "t", and add one more on `topic`. @return the status */
static int add_host_rule(uint32_t count, const char *topic)
{
    static char entries[ACL_HOST_RULES_MAX][64];
    static const char *rows[ACL_HOST_RULES_MAX];

    for (uint32_t i = 0; i < count; i++) {
        (void)snprintf(entries[i], sizeof entries[i],
                       "rule\tCert:app\t10.0.%u.%u\ttopic\tt\twrite\tallow", i / 256, i % 256);
        rows[i] = entries[i];
    }
    assert_int_equal(acl_load(&acl, 5, rows, count, NULL), STI_OK);

    const struct sti_acl *rule = &(struct sti_acl){.principal = "Cert:app\t10.1.0.0",
                                                   .resource = STI_RESOURCE_TOPIC,
                                                   .name = topic,
                                                   .operation = STI_OP_WRITE};
    const struct sti_access_command command = {
        .struct_size = sizeof command,
        .operation = STI_ACCESS_ADD_ACLS,
        .flags = STI_ACCESS_NEW_ENTRIES | STI_ACCESS_KAFKA_RULES | STI_ACCESS_SITE_RULES,
        .acls = &rule,
        .acl_count = 1};
    return acl_manage(&acl, &command, &(struct sti_auth_change){.add = ignore_entry}, NULL);
}

static void test_the_rules_for_hosts_of_one_principal_and_name_have_a_limit(void **state)
{
    (void)state;
    assert_int_equal(add_host_rule(ACL_HOST_RULES_MAX - 1, "t"), STI_OK);
    assert_int_equal(add_host_rule(ACL_HOST_RULES_MAX, "t"), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(add_host_rule(ACL_HOST_RULES_MAX, "u"), STI_OK);
}

static void test_schemas_of_hidden_topics_need_a_rule_by_name(void **state)
{
    static const char *const entries[] = {
        "rule\tCert:all\ttopic\t*\tread\tallow",   "rule\tCert:most\ttopic\t*\tread\tallow",
        "rule\tCert:most\ttopic\tpay\tall\tdeny",  "rule\tCert:named\ttopic\t_schemas\tread\tallow",
        "rule\tCert:named\ttopic\tpay\tall\tdeny", "rule\tCert:prefix\ttopic\t_*\tread\tallow"};
    static const struct {
        const char *principal;
        bool reads;
    } rows[] = {
        {"Cert:all", true}, {"Cert:most", false}, {"Cert:named", true}, {"Cert:prefix", false}};
    (void)state;

    assert_int_equal(acl_load(&acl, 2, entries, countof(entries), NULL), STI_OK);
    for (size_t i = 0; i < countof(rows); i++) {
        const struct sti_request request = {.principal = rows[i].principal};
        int rc = acl_authorize(&acl, &request, STI_OP_READ, STI_RESOURCE_TOPIC, "_schemas", NULL);
        assert_int_equal(rc == STI_OK, rows[i].reads);

        /* The mirror must see whether the topic exists. */
        rc = acl_authorize(&acl, &request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, "_schemas", NULL);
        assert_int_equal(rc, STI_OK);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_longest_rules_apply),
        cmocka_unit_test(test_the_rest_of_a_long_name_is_not_read),
        cmocka_unit_test(test_hosts_are_compared_as_addresses),
        cmocka_unit_test(test_a_subnet_has_exactly_the_addresses_with_its_prefix),
        cmocka_unit_test(test_a_prefix_is_a_number_that_fits_its_address),
        cmocka_unit_test(test_a_client_without_an_address_gets_only_denials),
        cmocka_unit_test(test_no_rule_changes_the_principal_of_a_superuser),
        cmocka_unit_test(test_deny_rules_apply_while_anonymous_clients_are_allowed),
        cmocka_unit_test(test_rules_for_the_cluster_while_anonymous_clients_are_allowed),
        cmocka_unit_test(test_a_node_without_the_provider_loads_its_rule),
        cmocka_unit_test(test_the_rules_for_hosts_of_one_principal_and_name_have_a_limit),
        cmocka_unit_test(test_schemas_of_hidden_topics_need_a_rule_by_name),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
