/* test_gateway_start.c -- the gateway of a node that begins to serve in the middle of a poll. */
#include "broker/limits/limits.h"
#include "gateway_fixture.h"
#include "group_fixture.h"

static struct fixture *starting; /* it learns of the topic "t" just before it is found serving */

/* NOLINTBEGIN(bugprone-reserved-identifier): the linker defines these names */
int __real_broker_node_check_serving(struct broker *broker, struct sti_err *err);
int __wrap_broker_node_check_serving(struct broker *broker, struct sti_err *err);

int __wrap_broker_node_check_serving(struct broker *broker, struct sti_err *err)
{
    struct fixture *fix = starting;

    if (fix != NULL) {
        starting = NULL;
        assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    }
    return __real_broker_node_check_serving(broker, err);
}
/* NOLINTEND(bugprone-reserved-identifier) */

static void poll_nothing(struct sti_task *task)
{
    (void)task;
}

static void test_a_record_finds_a_topic_that_the_node_has_just_loaded(void **state)
{
    const struct sti_gateway_message message = {.struct_size = sizeof message, .topic = "t"};
    struct device device;

    device_login(*state, &device, (struct sti_gateway_login){0});
    assert_events(&device, 1, "User:anonymous ");

    /* The test polls in place of the device's task, because a task cannot wait for the creation. */
    device.task.run = poll_nothing;
    assert_int_equal(gateway->publish(device.client, &message, 1, NULL), STI_OK);
    virtual_host_run(vh, 1000);
    device.task.run = device_poll;
    starting = *state;
    device_poll(&device.task);

    assert_null(starting);
    assert_events(&device, 100, "1=0@0 ");
    device_close(&device);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_a_record_finds_a_topic_that_the_node_has_just_loaded,
                                        setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
