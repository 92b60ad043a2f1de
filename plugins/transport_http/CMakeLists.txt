# The handler of the tests with daemons.
streamit_module(template_http ../../sdk/template/http.c)
target_link_libraries(template_http PRIVATE streamit_flags streamit_sdk)
set_target_properties(template_http PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")

if(transport_http IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

streamit_plugin(transport_http plugin.c exchange.c linger.c publisher.c request.c session.c stream.c worker.c
  LINK lib_httpd lib_net Threads::Threads)
