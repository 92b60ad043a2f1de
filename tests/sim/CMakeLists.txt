# A cluster in one process. Its plugins are linked in, each with a descriptor of its own name.
if(TARGET metadata_raft AND TARGET replication_isr)
  set(SIM_CLUSTER 1)
  set(plugins metadata_raft replication_isr)
else()
  set(SIM_CLUSTER 0)
  set(plugins)
endif()
list(APPEND plugins metadata_local replication_none storage_memory storage_mmap peer_sim coordinator_sticky)
list(TRANSFORM plugins APPEND _linked)

function(sim_program name)
  add_executable(${name} main.c client.c disk.c faults.c gray.c group.c history.c keys.c members.c node.c restore.c ${ARGN})
  target_sources(${name} PRIVATE backups.c machine.c mixed.c store.c tiers.c
    transactions/between.c transactions/calls.c transactions/clients.c transactions/outcomes.c transactions/replicas.c)
  target_link_options(${name} PRIVATE LINKER:--wrap=fstatvfs64,--wrap=mincore,--wrap=preadv64v2
    LINKER:--wrap=brk_transactions_ask,--wrap=brk_query_call,--wrap=brk_remote_update,--wrap=tier_report_damage)
  target_link_libraries(${name} PRIVATE streamit_flags ${plugins} streamit_broker streamit_kernel streamit_batch streamit_engine
    streamit_proto_internal streamit_test_host streamit_virtual_host)
  target_compile_definitions(${name} PRIVATE SIM_CLUSTER=${SIM_CLUSTER})
  set_target_properties(${name} PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
  target_sources(${name} PRIVATE loaded.c)
endfunction()
sim_program(sim_cluster)

# loaded.c redirects the same calls in a loaded plugin as the linker does in the program.
get_target_property(wrapped streamit_virtual_host INTERFACE_LINK_OPTIONS)
list(TRANSFORM wrapped REPLACE "^LINKER:--wrap=(.*)$" "X(\\1)")
list(JOIN wrapped "" wrapped)
set_source_files_properties(loaded.c PROPERTIES COMPILE_DEFINITIONS "WRAPPED_CALLS=${wrapped}")
streamit_module(sim_blocking_plugin blocking_plugin.c)
target_link_libraries(sim_blocking_plugin PRIVATE streamit_flags streamit_sdk Threads::Threads)
set_target_properties(sim_blocking_plugin PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/plugins")
streamit_test(sim_loaded LABELS sim release COMMAND test_loaded.py)

# sim_test(NAME QUICK SEEDS [OPTION...]): the first SEEDS seeds of a scenario. A seed takes 0.2 to 1 s of a core, and five times as
# long with sanitizers. So only the first QUICK seeds run in `make test` and with sanitizers; NAME_slow has the others.
function(sim_test name quick seeds)
  if(ARGN AND NOT SIM_CLUSTER)
    return()
  endif()
  math(EXPR next "${quick} + 1")
  streamit_test(${name} LABELS sim COMMAND sim_cluster ${ARGN} --seeds 1-${quick})
  streamit_test(${name}_slow LABELS sim slow release COMMAND sim_cluster ${ARGN} --seeds ${next}-${seeds})
endfunction()

sim_test(sim_cluster 20 400)
sim_test(sim_files 10 50 --files)
sim_test(sim_controllers 4 20 --controllers)
sim_test(sim_deletions 10 50 --deletions)
sim_test(sim_classic 4 20 --classic)
sim_test(sim_members 4 18 --members)
sim_test(sim_gray 3 12 --gray)
sim_test(sim_restore 6 30 --restore)
sim_test(sim_tombstones 2 10 --tombstones)
sim_test(sim_recover 6 30 --recover)
sim_test(sim_backups 6 60 --backups)
sim_test(sim_replay 2 10 --replay)
sim_test(sim_mixed 3 12 --mixed)
sim_test(sim_transactions 1 104 --transactions)
streamit_test(sim_cluster_full LABELS sim full TIMEOUT 3600 COMMAND sim_cluster --seeds 401-2000)
streamit_test(sim_transactions_full LABELS sim full TIMEOUT 3600 COMMAND sim_cluster --transactions --seeds 105-2104)
streamit_test(sim_gray_full LABELS sim full TIMEOUT 1800 COMMAND sim_cluster --gray --seeds 13-400)
foreach(mode restore recover members deletions mixed classic backups)
  streamit_test(sim_${mode}_full LABELS sim full TIMEOUT 3600 COMMAND sim_cluster --${mode} --seeds 1-400)
endforeach()

if(SIM_CLUSTER)
  # The same with known bugs. Their objects are linked in place of those of the libraries.
  set(mutated)
  foreach(file plugins/replication_isr/leader.c broker/partition/replication_ops.c broker/partition/producers/idempotence.c broker/partition/role.c
      lib/peer/connection.c broker/partition/retention.c
      broker/catalog/elections.c broker/catalog/nodes.c broker/cluster/restart_election.c
      plugins/metadata_raft/voters.c plugins/metadata_raft/restored.c plugins/metadata_raft/message.c
      broker/cluster/controller.c broker/cluster/impairment.c broker/cluster/watchdog.c broker/partition/stall.c
      broker/groups/assign.c broker/groups/offset_reset.c broker/coordinator/writer.c broker/coordinator/replay.c
      broker/transactions/state_machine.c broker/transactions/shard.c broker/transactions/markers.c
      broker/partition/transactions/verification.c broker/partition/acks.c broker/partition/transactions/last_stable.c broker/partition/transactions/transaction_index.c
      broker/partition/producers/producer_state.c broker/compaction/filter.c
      broker/partition/remote/remote.c broker/partition/remote/remote_state.c broker/partition/epochs.c broker/catalog/remote_logs.c
      broker/tiering/publish.c broker/tiering/upload.c broker/tiering/sweep.c broker/tiering/tiering.c)
    string(REPLACE "/" "_" copy "${file}")
    set(copy "${CMAKE_CURRENT_BINARY_DIR}/${copy}")
    add_custom_command(OUTPUT "${copy}" DEPENDS mutants.py "${PROJECT_SOURCE_DIR}/${file}" VERBATIM
      COMMAND /usr/bin/python3 "${CMAKE_CURRENT_SOURCE_DIR}/mutants.py" "${PROJECT_SOURCE_DIR}/${file}" "${copy}")
    get_filename_component(folder "${PROJECT_SOURCE_DIR}/${file}" DIRECTORY)
    set_source_files_properties("${copy}" PROPERTIES INCLUDE_DIRECTORIES "${folder}")
    list(APPEND mutated "${copy}")
  endforeach()
  sim_program(sim_mutants ${mutated})
  set_target_properties(sim_mutants PROPERTIES EXCLUDE_FROM_ALL ON)
  # Built by a test: a change that moves a rule must not stop the build of the product.
  streamit_test(sim_mutants_build LABELS sim full
    COMMAND ${CMAKE_COMMAND} --build "${CMAKE_BINARY_DIR}" --target sim_mutants)
  set_tests_properties(sim_mutants_build PROPERTIES FIXTURES_SETUP sim_mutants)

  # Few seeds find these bugs, so their search begins at one that has. After a change of the code it may need thousands more.
  set(first_seed_7 1638)
  set(first_seed_74 405)
  set(first_seed_79 417)
  set(first_seed_82 331)
  set(first_seed_88 2631)
  set(first_seed_98 2027)

  # mutant_tests(FIRST LAST [OPTION...]): a test for each of these known bugs. It ends at the first seed that finds its bug.
  function(mutant_tests first last)
    foreach(mutant RANGE ${first} ${last})
      set(seed 1)
      if(DEFINED first_seed_${mutant})
        set(seed ${first_seed_${mutant}})
      endif()
      math(EXPR last_seed "${seed} + 4999")
      streamit_test(sim_mutant_${mutant} LABELS sim full TIMEOUT 3600
        COMMAND sim_mutants ${ARGN} --mutant ${mutant} --seeds ${seed}-${last_seed})
      set_tests_properties(sim_mutant_${mutant} PROPERTIES FIXTURES_REQUIRED sim_mutants)
    endforeach()
  endfunction()

  mutant_tests(1 20)
  mutant_tests(21 24 --members)
  mutant_tests(25 25 --restore)
  mutant_tests(26 26 --recover)
  mutant_tests(27 28 --restore)
  mutant_tests(29 29 --tombstones)
  mutant_tests(33 36 --deletions)
  mutant_tests(37 44 --gray)
  mutant_tests(60 60 --restore)
  mutant_tests(70 88 --transactions)
  mutant_tests(90 93 --tiered)
  mutant_tests(94 94 --tiered --transactions)
  mutant_tests(95 96 --tiered)
  mutant_tests(97 99 --tiered --transactions)
  mutant_tests(100 104 --backups)
endif()
