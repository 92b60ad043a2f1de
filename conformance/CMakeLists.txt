# streamit-conform. The suites include headers of the SDK and link libstreamit-batch; host.c alone links the kernel
# (docs/decisions/0007).
add_library(streamit_conform_suites STATIC storage/suite.c storage/support.c storage/calls.c storage/batches.c
  storage/log_rules.c storage/partition_rules.c storage/random_runs.c storage/crash.c storage/faults.c storage/threads.c
  metrics/metrics_suite.c peer/peer_suite.c peer/support.c peer/calls.c peer/failures.c peer/limits.c metadata/metadata_suite.c metadata/fsm.c
  assignment/assignment_suite.c auth/auth_suite.c)
target_link_libraries(streamit_conform_suites PRIVATE streamit_flags PUBLIC lib_base streamit_batch)

# ThreadSanitizer calls what file_calls.c replaces before it can watch it. Without that file `power_loss` is skipped.
add_executable(streamit-conform main.c runner.c host.c power.c $<$<NOT:$<BOOL:${STREAMIT_TSAN}>>:file_calls.c>)
target_link_libraries(streamit-conform PRIVATE streamit_flags streamit_conform_suites streamit_kernel Threads::Threads ${CMAKE_DL_LIBS})
install(TARGETS streamit-conform RUNTIME DESTINATION "${CMAKE_INSTALL_BINDIR}")

# Both engines, and the tool itself. The quick runs have a fixed seed; the long ones take a new one each time and print it.
foreach(engine storage_mmap storage_memory)
  add_test(NAME conformance_${engine}
    COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" --seed 1)
  set_tests_properties(conformance_${engine} PROPERTIES LABELS conformance TIMEOUT 300)
  add_test(NAME conformance_${engine}_full CONFIGURATIONS full
    COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" --full)
  set_tests_properties(conformance_${engine}_full PROPERTIES LABELS full TIMEOUT 3600)
endforeach()
add_test(NAME conformance_metrics_prom
  COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/metrics_prom.so" --set port=0 --seed 1)
add_test(NAME conformance_metrics_log COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/metrics_log.so"
  --set interval_ms=100 --seed 1)
set_tests_properties(conformance_metrics_prom conformance_metrics_log PROPERTIES LABELS conformance TIMEOUT 300)
add_test(NAME conformance_auth_acl COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/auth_acl.so" --set superusers=Cert:admin --seed 1)
set_tests_properties(conformance_auth_acl PROPERTIES LABELS conformance TIMEOUT 300)
foreach(engine coordinator_sticky coordinator_range)
  add_test(NAME conformance_${engine} COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" --seed 1)
  set_tests_properties(conformance_${engine} PROPERTIES LABELS conformance TIMEOUT 300)
  add_test(NAME conformance_${engine}_full CONFIGURATIONS full
    COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" --full)
  set_tests_properties(conformance_${engine}_full PROPERTIES LABELS full TIMEOUT 3600)
endforeach()
set(peer_sets --set message_bytes_max=2M --set bytes_in_flight_max=8M)
set(peer_sim_sets "")
set(peer_grpc_sets --set host=127.0.0.1 --set port=0)
foreach(engine peer_sim peer_grpc)
  add_test(NAME conformance_${engine}
    COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" ${peer_sets} ${${engine}_sets} --seed 1)
  set_tests_properties(conformance_${engine} PROPERTIES LABELS conformance TIMEOUT 300)
  add_test(NAME conformance_${engine}_full CONFIGURATIONS full
    COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" ${${engine}_sets} --full)
  set_tests_properties(conformance_${engine}_full PROPERTIES LABELS full TIMEOUT 3600)
endforeach()
set(metadata_local_sets --set snapshot_log_commands=500)
set(metadata_raft_sets --set snapshot_log_entries=200 --with "${STREAMIT_PLUGIN_DIR}/peer_sim.so")
foreach(engine metadata_local metadata_raft)
  add_test(NAME conformance_${engine}
    COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" ${${engine}_sets} --seed 1)
  set_tests_properties(conformance_${engine} PROPERTIES LABELS conformance TIMEOUT 300)
  add_test(NAME conformance_${engine}_full CONFIGURATIONS full
    COMMAND streamit-conform "${STREAMIT_PLUGIN_DIR}/${engine}.so" ${${engine}_sets} --full)
  set_tests_properties(conformance_${engine}_full PROPERTIES LABELS full TIMEOUT 3600)
endforeach()
add_test(NAME conformance_tool COMMAND /usr/bin/python3 "${CMAKE_CURRENT_SOURCE_DIR}/tests/test_conform.py")
set_tests_properties(conformance_tool PROPERTIES LABELS conformance TIMEOUT 300
  ENVIRONMENT "STREAMIT_BUILD=${CMAKE_BINARY_DIR};PYTHONDONTWRITEBYTECODE=1")
