# Plugins that only tests load; never installed.
foreach(name auth_list moody own_socket protocol_hangs replication_1_0 tickets validator_crash validator_gate)
  streamit_module(${name} ${name}.c)
  target_link_libraries(${name} PRIVATE streamit_flags streamit_sdk lib_base)
  set_target_properties(${name} PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")
endforeach()
target_link_libraries(tickets PRIVATE streamit_engine)
target_link_libraries(validator_crash PRIVATE streamit_batch)
target_include_directories(replication_1_0 BEFORE PRIVATE "${PROJECT_SOURCE_DIR}/sdk/abi/1.0/include")
target_compile_definitions(replication_1_0 PRIVATE ENGINE="${STREAMIT_PLUGIN_DIR}/replication_isr.so")

# sdk_install builds these from an installation, but without sanitizers.
streamit_module(htpasswd "${PROJECT_SOURCE_DIR}/sdk/examples/htpasswd/htpasswd.c")
target_link_libraries(htpasswd PRIVATE streamit_flags streamit_sdk crypt Threads::Threads)
streamit_module(syslog "${PROJECT_SOURCE_DIR}/sdk/examples/syslog/syslog.c")
target_link_libraries(syslog PRIVATE streamit_flags streamit_sdk)
streamit_module(template_auth "${PROJECT_SOURCE_DIR}/sdk/template/auth.c")
target_link_libraries(template_auth PRIVATE streamit_flags streamit_sdk)
set_target_properties(htpasswd syslog template_auth PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")
