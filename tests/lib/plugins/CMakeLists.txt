# Plugins that only tests load; never installed.
foreach(name auth_list moody)
  streamit_module(${name} ${name}.c)
  target_link_libraries(${name} PRIVATE streamit_flags streamit_sdk lib_base)
  set_target_properties(${name} PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")
endforeach()
