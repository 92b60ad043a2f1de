foreach(name fetch_encode stream_order produce_decode records status_map wire)
  streamit_unit_test(test_grpc_${name} test_${name}.c LINK grpc_services)
endforeach()

streamit_unit_test(test_grpc_connection_order test_connection_order.c fake_broker.c fake_groups.c LINK grpc_services streamit_test_host)
streamit_unit_test(test_grpc_memory test_memory.c fake_broker.c fake_groups.c LINK grpc_services streamit_test_host)

# Tests over loopback, with a broker in memory, of any plugin that is named by its file.
add_library(grpc_served STATIC served.c fake_broker.c fake_groups.c)
target_link_libraries(grpc_served PRIVATE streamit_flags
  PUBLIC streamit_sdk streamit_batch streamit_proto streamit_proto_grpc streamit_grpc_client streamit_test_host PkgConfig::CMOCKA
    ${CMAKE_DL_LIBS})
target_include_directories(grpc_served PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")
add_executable(grpc_served_calls test_calls.c)
add_executable(grpc_served_streams test_streams.c)
add_executable(grpc_served_shares test_shares.c)
add_executable(grpc_served_groups test_groups.c)
add_executable(grpc_served_copies test_copies.c "${PROJECT_SOURCE_DIR}/tests/lib/copies.c")
add_executable(grpc_served_main served_main.c)
foreach(program calls streams shares groups copies main)
  target_link_libraries(grpc_served_${program} PRIVATE streamit_flags grpc_served grpc_services)
  set_target_properties(grpc_served_${program} PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
endforeach()

# grpc_transport_tests(PLUGIN [BYTES]): what every transport over gRPC must do, seen by gRPC's C core and by its Python
# library. BYTES is an argument of test_copies.c, which cannot count copies in a sanitizer build.
function(grpc_transport_tests plugin)
  foreach(name calls streams shares groups)
    streamit_test(test_${plugin}_${name} LABELS integration conformance COMMAND grpc_served_${name} $<TARGET_FILE:${plugin}>)
  endforeach()
  streamit_test(test_${plugin}_python LABELS integration conformance COMMAND "${CMAKE_CURRENT_FUNCTION_LIST_DIR}/test_python.py"
    $<TARGET_FILE:grpc_served_main> $<TARGET_FILE:${plugin}> "${PROJECT_SOURCE_DIR}/proto")
  streamit_test(test_${plugin}_copies LABELS integration release COMMAND grpc_served_copies $<TARGET_FILE:${plugin}> ${ARGN})
endfunction()
