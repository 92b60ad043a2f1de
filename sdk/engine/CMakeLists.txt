# libstreamit-engine.a: helpers that become a part of the plugin that uses them.
add_library(streamit_engine STATIC child.c confine.c file.c sink.c sink_backlog.c sink_report.c sink_topics.c work.c storage.c)
target_link_libraries(streamit_engine PRIVATE streamit_flags PUBLIC streamit_sdk streamit_batch Threads::Threads)
set_target_properties(streamit_engine PROPERTIES OUTPUT_NAME streamit-engine ARCHIVE_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}/lib")
install(TARGETS streamit_engine ARCHIVE DESTINATION "${CMAKE_INSTALL_LIBDIR}")
target_sources(streamit_engine PRIVATE json.c)
# The same with fault points, for the tests of engines.
add_library(streamit_engine_tested STATIC EXCLUDE_FROM_ALL file.c work.c storage.c)
target_compile_definitions(streamit_engine_tested PRIVATE STI_FAULT_TESTED=1)
target_link_libraries(streamit_engine_tested PRIVATE streamit_flags PUBLIC streamit_sdk streamit_batch streamit_fault Threads::Threads)

streamit_unit_test(test_sdk_engine tests/test_engine.c LINK streamit_engine)
streamit_unit_test(test_sdk_sink_topics tests/test_sink_topics.c LINK streamit_engine)
