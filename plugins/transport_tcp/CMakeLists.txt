streamit_plugin(transport_tcp plugin.c client.c connection.c LINK lib_net streamit_engine Threads::Threads)

streamit_unit_test(test_transport_tcp tests/test_connection.c LINK transport_tcp_code streamit_test_host)

# The protocol of the tests with daemons.
streamit_module(template_protocol ../../sdk/template/protocol.c)
target_link_libraries(template_protocol PRIVATE streamit_flags streamit_sdk)
set_target_properties(template_protocol PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")
