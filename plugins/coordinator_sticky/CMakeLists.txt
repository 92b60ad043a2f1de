streamit_plugin(coordinator_sticky plugin.c assign.c)

streamit_unit_test(test_coordinator_sticky tests/test_assign.c LINK coordinator_sticky_code)
