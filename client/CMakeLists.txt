# libstreamit, the C client library.
add_library(client_objects OBJECT client.c tls.c login.c timer.c call.c request.c wire.c topic.c partitioner.c adaptive_batching.c huge_pages.c
  producer.c producer_retry.c producer_stream.c producer_topic.c producer_transaction.c appender.c
  consumer.c consumer_stream.c assignment.c member.c commit.c
  admin.c admin_call.c admin_cluster.c admin_groups.c admin_access.c admin_transactions.c admin_reload.c admin_remote.c)
set_source_files_properties(client.c PROPERTIES COMPILE_DEFINITIONS STREAMIT_VERSION="${PROJECT_VERSION}")
target_include_directories(client_objects PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}" "${CMAKE_CURRENT_SOURCE_DIR}/include")
target_link_libraries(client_objects PUBLIC streamit_flags lib_base streamit_proto streamit_grpc streamit_batch PkgConfig::CRYPTO)

add_library(streamit_client SHARED)
add_library(streamit::client ALIAS streamit_client)
target_include_directories(streamit_client PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}/include")
target_link_libraries(streamit_client PRIVATE client_objects PUBLIC streamit_sdk streamit_batch)
set_target_properties(streamit_client PROPERTIES OUTPUT_NAME streamit VERSION 1.0.0 SOVERSION 1
  INSTALL_RPATH "$ORIGIN")
install(TARGETS streamit_client LIBRARY DESTINATION "${CMAKE_INSTALL_LIBDIR}")
install(DIRECTORY include/streamit DESTINATION "${CMAKE_INSTALL_INCLUDEDIR}")
if(NOT PROJECT_IS_TOP_LEVEL)
  return()
endif()

configure_file(streamit.pc.in streamit.pc @ONLY)
install(FILES "${CMAKE_CURRENT_BINARY_DIR}/streamit.pc" DESTINATION "${CMAKE_INSTALL_LIBDIR}/pkgconfig")
include(CMakePackageConfigHelpers)
set(package "${CMAKE_INSTALL_LIBDIR}/cmake/streamit")
configure_package_config_file(streamit-config.cmake.in package/streamit-config.cmake INSTALL_DESTINATION "${package}"
  PATH_VARS CMAKE_INSTALL_LIBDIR CMAKE_INSTALL_INCLUDEDIR)
write_basic_package_version_file(package/streamit-config-version.cmake COMPATIBILITY SameMajorVersion)
install(DIRECTORY "${CMAKE_CURRENT_BINARY_DIR}/package/" DESTINATION "${package}")

# The same objects as an archive, for tests that call private functions.
add_library(client_code STATIC EXCLUDE_FROM_ALL)
target_link_libraries(client_code PUBLIC client_objects)
streamit_unit_test(test_client_wire tests/test_wire.c LINK client_code)
streamit_unit_test(test_client_assignment tests/test_assignment.c LINK client_code)
streamit_unit_test(test_client_routing tests/test_routing.c LINK client_code)
target_link_options(test_client_routing PRIVATE -Wl,--wrap=client_connect_start)
streamit_unit_test(test_client_close tests/test_close.c LINK client_code)
target_link_options(test_client_close PRIVATE -Wl,--wrap=client_batch_start,--wrap=client_cond_wait_until)

# Runs the library by commands from standard input, for tests/integration/test_client.py.
add_executable(client_driver tests/client_driver.c)
target_link_libraries(client_driver PRIVATE streamit_flags lib_base streamit_client streamit_proto streamit_grpc Threads::Threads)
target_include_directories(client_driver PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
add_executable(appender_driver tests/appender_driver.c)
target_link_libraries(appender_driver PRIVATE streamit_flags streamit_client)
set_target_properties(client_driver appender_driver PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")

install(FILES man/libstreamit.3 DESTINATION "${CMAKE_INSTALL_MANDIR}/man3")
streamit_test(client_install LABELS integration release COMMAND tests/test_install.py)
