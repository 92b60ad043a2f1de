# What `produce` reads; the tests and the fuzzer link it too.
add_library(cli_input OBJECT csv_input.c csv_row.c field_path.c input.c lines.c not_lines.c)
target_link_libraries(cli_input PUBLIC streamit_flags lib_serde PkgConfig::JANSSON ${CSV_LIBRARY})
target_include_directories(cli_input PUBLIC "${PROJECT_SOURCE_DIR}/client/include")

# The `streamit` command.
add_executable(streamit main.c args.c bundle.c call.c profile.c credentials.c help.c out.c table.c progress.c histogram.c load_generator.c format.c decoder.c cmd_topics.c cmd_cluster.c moves.c cmd_groups.c cmd_failed.c cmd_recover.c cmd_produce.c cmd_quota.c
  cmd_access.c cmd_clients.c consume_common.c cmd_consume.c exec.c filter.c cmd_lists.c cmd_copy.c cmd_transactions.c cmd_reload.c cmd_remote.c cmd_bench.c bench_run.c cmd_watch.c cmd_doctor.c losses.c parallel.c advice.c settings.c lag.c probe.c cmd_plugin.c cmd_dump.c dump_out.c dump_log.c dump_index.c dump_partition.c dump_command.c
  cmd_schemas.c discovery.c cmd_delete.c names.c selection.c group_shift.c preview.c ask.c cmd_dev.c dev_nodes.c dev_ports.c dev_setup.c)
target_sources(streamit PRIVATE consume_group.c consume_partitions.c consume_readers.c consume_records.c csv_output.c pipe.c recent_schema.c tail.c)
target_compile_definitions(streamit PRIVATE STREAMIT_VERSION="${PROJECT_VERSION}" STREAMIT_LIBDIR="${CMAKE_INSTALL_LIBDIR}"
  STREAMIT_TEMPLATES="${CMAKE_INSTALL_DATADIR}/streamit/template")
target_link_libraries(streamit PRIVATE cli_input lib_base lib_serde streamit_engine streamit_client streamit_proto streamit_kernel PkgConfig::JANSSON
  Threads::Threads)
add_custom_command(TARGET streamit POST_BUILD
  COMMAND ${CMAKE_COMMAND} -E create_symlink bin/streamit "${CMAKE_BINARY_DIR}/streamit_cli")
install(TARGETS streamit RUNTIME DESTINATION "${CMAKE_INSTALL_BINDIR}")
if(NOT streamit-registry IN_LIST STREAMIT_LEFT_OUT)
  add_subdirectory(registry)
endif()
# Manual pages out of the help of the programs.
foreach(page "streamit;1;work with a StreamIt node or cluster" "streamitd;8;run a StreamIt node" "streamit-conform;1;test a StreamIt plugin"
        "streamit-mirror;1;copy topics into StreamIt with their offsets")
  list(GET page 0 program)
  if(program IN_LIST STREAMIT_LEFT_OUT)
    continue()
  endif()
  list(GET page 1 section)
  list(GET page 2 summary)
  set(manual "${CMAKE_CURRENT_BINARY_DIR}/${program}.${section}")
  add_custom_command(OUTPUT "${manual}"
    COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/man/generate.sh" "$<TARGET_FILE:${program}>" ${section} "${summary}"
      ${CMAKE_CROSSCOMPILING_EMULATOR} > "${manual}.new"
    COMMAND ${CMAKE_COMMAND} -E rename "${manual}.new" "${manual}"
    DEPENDS ${program} man/generate.sh VERBATIM)
  list(APPEND manuals "${manual}")
  install(FILES "${manual}" DESTINATION "${CMAKE_INSTALL_MANDIR}/man${section}")
endforeach()
add_custom_target(streamit_manuals ALL DEPENDS ${manuals})

# The table of commands also serves the completion. `streamit completion` has its scripts built in.
target_sources(streamit PRIVATE commands.c complete.c)
install(FILES completions/streamit DESTINATION "${CMAKE_INSTALL_DATADIR}/bash-completion/completions")
install(FILES completions/_streamit DESTINATION "${CMAKE_INSTALL_DATADIR}/zsh/site-functions")
install(FILES completions/streamit.fish DESTINATION "${CMAKE_INSTALL_DATADIR}/fish/vendor_completions.d")

streamit_unit_test(test_cli_parallel tests/test_parallel.c parallel.c LINK streamit_client Threads::Threads)
streamit_unit_test(test_cli_call tests/test_call.c call.c LINK streamit_client streamit_proto PkgConfig::JANSSON)
streamit_unit_test(test_histogram tests/test_histogram.c histogram.c)
streamit_unit_test(test_lines tests/test_lines.c lines.c)
streamit_unit_test(test_input tests/test_input.c LINK cli_input)
streamit_unit_test(test_csv_input tests/test_csv_input.c LINK cli_input lib_serde_codecs)
streamit_unit_test(test_load tests/test_load.c load_generator.c LINK streamit_client PkgConfig::JANSSON)
streamit_unit_test(test_table tests/test_table.c table.c LINK streamit_client PkgConfig::JANSSON)
streamit_unit_test(test_progress tests/test_progress.c progress.c LINK streamit_client PkgConfig::JANSSON Threads::Threads)
target_link_options(test_progress PRIVATE "LINKER:--wrap=clock_gettime")
foreach(test test_cli_call test_progress test_table test_histogram test_lines test_input test_csv_input test_load)
  target_include_directories(${test} PRIVATE "${CMAKE_CURRENT_SOURCE_DIR}")
endforeach()

configure_file(streamit-certificates "${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/streamit-certificates" COPYONLY)
install(PROGRAMS streamit-certificates TYPE BIN)
