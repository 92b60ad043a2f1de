if(NOT TARGET lib_serde_codecs)
  return()
endif()

streamit_plugin(serde plugin.c calls.c exchange.c schemas.c LINK lib_base streamit_engine streamit_batch)

# The worker: lib/streamit/serde_worker, beside the plugin.
add_executable(serde_worker worker/main.c worker/decode.c worker/encode.c worker/schemas.c)
target_link_libraries(serde_worker PRIVATE streamit_flags streamit_engine lib_serde_codecs)
set_target_properties(serde_worker PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_PLUGIN_DIR}" INSTALL_RPATH "$ORIGIN/..")
add_custom_command(TARGET serde_worker POST_BUILD COMMAND chmod go-w "$<TARGET_FILE:serde_worker>" VERBATIM)
add_dependencies(serde serde_worker)
install(TARGETS serde_worker RUNTIME DESTINATION "${CMAKE_INSTALL_LIBDIR}/streamit")

streamit_unit_test(test_serde_calls tests/test_calls.c LINK serde_linked streamit_test_host)
add_dependencies(test_serde_calls serde_worker)
streamit_unit_test(test_serde_cache tests/test_cache.c worker/schemas.c LINK streamit_engine lib_serde_codecs)
