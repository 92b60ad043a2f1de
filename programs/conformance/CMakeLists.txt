# streamit-conform. The suites include headers of the SDK and link libstreamit-batch; host.c alone links the kernel
# (docs/internals/decisions/plugins.md#conformance).
add_library(streamit_conform_suites STATIC storage/suite.c storage/support.c storage/calls.c storage/batches.c
  storage/log_rules.c storage/partition_rules.c storage/random_runs.c storage/crash.c storage/faults.c storage/threads.c
  metrics/metrics_suite.c peer/peer_suite.c peer/support.c peer/calls.c peer/failures.c peer/limits.c metadata/metadata_suite.c metadata/fsm.c
  assignment/assignment_suite.c auth/auth_suite.c objects/objects_suite.c objects/support.c validator/validator_suite.c
  protocol/protocol_suite.c protocol/memory_listener.c
  http/http_suite.c http/memory_request.c
  identity/identity_suite.c
  replication/replication_suite.c replication/replicas.c replication/cluster.c replication/broker.c
  transport/transport_suite.c transport/broker.c transport/clients.c transport/gateway.c)
# Nettle computes the client side of SCRAM.
target_link_libraries(streamit_conform_suites PRIVATE streamit_flags PUBLIC lib_base lib_httpd_parse streamit_batch PkgConfig::NETTLE)

# ThreadSanitizer calls what file_calls.c replaces before it can watch it. Without that file `power_loss` is skipped.
add_executable(streamit-conform main.c runner.c host.c power.c $<$<NOT:$<BOOL:${STREAMIT_TSAN}>>:file_calls.c>)
target_link_libraries(streamit-conform PRIVATE streamit_flags streamit_conform_suites streamit_kernel Threads::Threads ${CMAKE_DL_LIBS})
install(TARGETS streamit-conform RUNTIME DESTINATION "${CMAKE_INSTALL_BINDIR}")

# conformance_test(PLUGIN [FULL] [LABELS labels...] [ARGS arguments...] [QUICK_ARGS arguments...]): a quick run with a
# fixed seed. FULL adds a long run, which takes a new seed each time and prints it.
function(conformance_test plugin)
  if(plugin IN_LIST STREAMIT_LEFT_OUT)
    return()
  endif()
  cmake_parse_arguments(ARG "FULL" "" "LABELS;ARGS;QUICK_ARGS" ${ARGN})
  set(command streamit-conform "${STREAMIT_PLUGIN_DIR}/${plugin}.so" ${ARG_ARGS})
  streamit_test(conformance_${plugin} LABELS conformance ${ARG_LABELS} COMMAND ${command} ${ARG_QUICK_ARGS} --seed 1)
  if(ARG_FULL)
    streamit_test(conformance_${plugin}_full LABELS conformance full TIMEOUT 3600 COMMAND ${command} --full)
  endif()
endfunction()

set(small_messages --set message_bytes_max=2M --set bytes_in_flight_max=8M)
conformance_test(storage_mmap FULL)
# With small files, the journal switches between them often.
set(with_journal streamit-conform "${STREAMIT_PLUGIN_DIR}/storage_mmap.so" --set journal_bytes_max=128K)
streamit_test(conformance_storage_mmap_journal LABELS conformance COMMAND ${with_journal} --case crash --case power_loss --seed 1)
streamit_test(conformance_storage_mmap_journal_full LABELS conformance full TIMEOUT 3600 COMMAND ${with_journal} --full)
conformance_test(storage_memory FULL)
conformance_test(metrics_prom ARGS --set port=0)
conformance_test(metrics_log ARGS --set interval_ms=100)
conformance_test(auth_acl ARGS --set superusers=Cert:admin)
conformance_test(coordinator_sticky FULL)
conformance_test(coordinator_range FULL)
conformance_test(mqtt LABELS threads ARGS --request "${PROJECT_SOURCE_DIR}/plugins/mqtt/tests/publish.request")
conformance_test(validator_json LABELS threads ARGS --validator-config "fields=id headers=id")
conformance_test(validator_schema_id LABELS threads ARGS --set url=http://127.0.0.1:1 --validator-config key=topic)
conformance_test(peer_sim FULL LABELS threads QUICK_ARGS ${small_messages})
conformance_test(peer_grpc FULL ARGS --set host=127.0.0.1 --set port=0 QUICK_ARGS ${small_messages})
conformance_test(metadata_local FULL ARGS --set snapshot_log_commands=500)
conformance_test(metadata_raft FULL ARGS --set snapshot_log_entries=200 --with "${STREAMIT_PLUGIN_DIR}/peer_sim.so")
conformance_test(objects_folder FULL LABELS threads ARGS --set path={dir} --outage path=/dev/null --outage path=/nonexistent/store)
conformance_test(replication_none)
# The lag limit is also the timeout of a fetch. On a busy machine, the suite's batch of 5 MB takes over 200 ms.
conformance_test(replication_isr FULL
  ARGS --set replica_lag_max_ms=1000 --set fetch_wait_ms=20 --with "${STREAMIT_PLUGIN_DIR}/peer_sim.so")

# The transports get a produce request of their protocol. A test writes it, so that the build needs no Python packages.
foreach(protocol kafka grpc)
  streamit_test(conformance_request_${protocol} LABELS conformance
    COMMAND tests/write_request.py ${protocol} "${CMAKE_CURRENT_BINARY_DIR}/${protocol}.request")
  set_tests_properties(conformance_request_${protocol} PROPERTIES FIXTURES_SETUP ${protocol}_request)
endforeach()
function(transport_test plugin protocol)
  conformance_test(${plugin} FULL LABELS ${ARGN} ARGS --set port=0 --request "${CMAKE_CURRENT_BINARY_DIR}/${protocol}.request")
  set_tests_properties(conformance_${plugin} conformance_${plugin}_full PROPERTIES FIXTURES_REQUIRED ${protocol}_request)
endfunction()
transport_test(transport_kafka kafka)
transport_test(transport_grpc grpc)
if(TARGET transport_grpc_core)
  transport_test(transport_grpc_core grpc slow)
endif()

streamit_module(template_transport ../../sdk/template/transport.c)
target_link_libraries(template_transport PRIVATE streamit_engine)
set_target_properties(template_transport PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${CMAKE_BINARY_DIR}/tests/plugins")
streamit_test(conformance_template_transport LABELS conformance threads COMMAND streamit-conform
  "$<TARGET_FILE:template_transport>" --set port=0 --request "${PROJECT_SOURCE_DIR}/sdk/template/transport.request" --seed 1)

# Tests use the template as an engine without optional slots.
streamit_module(template_storage ../../sdk/template/storage.c)
target_link_libraries(template_storage PRIVATE streamit_sdk streamit_engine streamit_batch)
set_target_properties(template_storage PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")

set(memory ../../plugins/storage_memory)
streamit_module(storage_unsynced ${memory}/tests/unsynced.c ${memory}/chunk.c ${memory}/log.c ${memory}/partition.c)
target_link_libraries(storage_unsynced PRIVATE streamit_flags streamit_sdk streamit_engine streamit_batch lib_base)
set_target_properties(storage_unsynced PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")
streamit_test(conformance_storage_unsynced LABELS conformance slow COMMAND streamit-conform "$<TARGET_FILE:storage_unsynced>" --seed 1)

# sdk_install checks the templates without sanitizers. The peer suite also stops one node while another one still uses
# the plugin.
streamit_module(template_peer ../../sdk/template/peer.c)
target_link_libraries(template_peer PRIVATE streamit_sdk)
set_target_properties(template_peer PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${CMAKE_CURRENT_BINARY_DIR}")
streamit_test(conformance_template_peer LABELS conformance slow COMMAND streamit-conform "$<TARGET_FILE:template_peer>"
  --with "${STREAMIT_PLUGIN_DIR}/peer_sim.so" --set through=with1 --case unreachable --case restart --seed 1)
streamit_test(conformance_template_http LABELS conformance threads COMMAND streamit-conform
  "$<TARGET_FILE:template_http>" --request "${PROJECT_SOURCE_DIR}/sdk/template/http.request" --seed 1)
conformance_test(schema_registry LABELS threads
  ARGS --request "${CMAKE_CURRENT_SOURCE_DIR}/tests/schema_registry.request" --validator-config key=topic)
conformance_test(http_records ARGS --request "${CMAKE_CURRENT_SOURCE_DIR}/tests/http_records.request")
streamit_test(conformance_template_protocol LABELS conformance threads COMMAND streamit-conform
  "$<TARGET_FILE:template_protocol>" --request "${PROJECT_SOURCE_DIR}/sdk/template/protocol.request" --seed 1)

streamit_test(conformance_tool LABELS conformance COMMAND tests/test_conform.py)
add_subdirectory(tests/mutants)
