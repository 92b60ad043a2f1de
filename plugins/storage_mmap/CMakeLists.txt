set(storage_mmap_sources plugin.c folder.c store.c partition.c sizes.c segment.c file.c index.c log.c view.c read.c tail_cache.c time_lookup.c
  trust.c flush.c sync_time.c journal.c journal_file.c journal_member.c journal_pace.c journal_read.c journal_replay.c
  truncate.c replace.c recovery.c epochs.c checkpoint.c blob.c disk.c space.c reserve.c spare.c corruption.c scrub.c verify.c)
streamit_plugin(storage_mmap ${storage_mmap_sources} LINK streamit_batch streamit_engine)

# The same sources for the tests, with fault points.
add_library(storage_mmap_tested STATIC EXCLUDE_FROM_ALL ${storage_mmap_sources})
target_compile_definitions(storage_mmap_tested PRIVATE STI_FAULT_TESTED=1)
target_link_libraries(storage_mmap_tested PUBLIC streamit_flags lib_limits streamit_batch streamit_engine_tested)
target_include_directories(storage_mmap_tested PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")

# What both storage engines' tests share.
add_library(storage_fixture STATIC tests/storage_fixture.c tests/log_fixture.c)
target_link_libraries(storage_fixture PRIVATE streamit_flags PUBLIC streamit_test_host streamit_batch streamit_sdk
  PkgConfig::CMOCKA)
target_include_directories(storage_fixture PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}/tests")

# The rules of the interface are proved by conformance; here is what lies behind it.
streamit_unit_test(test_storage_mmap_recovery tests/test_recovery.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_recovery PRIVATE STI_FAULT_TESTED=1)
streamit_unit_test(test_storage_mmap_loss tests/test_loss.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_loss PRIVATE STI_FAULT_TESTED=1)
streamit_unit_test(test_storage_mmap_flush tests/test_flush.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_flush PRIVATE STI_FAULT_TESTED=1)
streamit_unit_test(test_storage_mmap_journal tests/test_journal.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_journal PRIVATE STI_FAULT_TESTED=1)
target_link_options(test_storage_mmap_journal PRIVATE -Wl,--wrap=copy_file_range)
streamit_unit_test(test_storage_mmap_pace tests/test_pace.c LINK storage_fixture storage_mmap_tested)
streamit_unit_test(test_storage_mmap_corruption tests/test_corruption.c LINK storage_fixture storage_mmap_tested
  LABELS unit long_form)
streamit_unit_test(test_storage_mmap_files tests/test_files.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_files PRIVATE STI_FAULT_TESTED=1)
streamit_unit_test(test_storage_mmap_tail_cache tests/test_tail_cache.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_tail_cache PRIVATE STI_FAULT_TESTED=1)
streamit_unit_test(test_storage_mmap_scrub tests/test_scrub.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_scrub PRIVATE STI_FAULT_TESTED=1)
streamit_unit_test(test_storage_mmap_verify tests/test_verify.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_verify PRIVATE STI_FAULT_TESTED=1)
streamit_unit_test(test_storage_mmap_trust tests/test_trust.c LINK storage_fixture storage_mmap_tested)
streamit_unit_test(test_storage_mmap_space tests/test_space.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_space PRIVATE STI_FAULT_TESTED=1)
target_link_options(test_storage_mmap_space PRIVATE -Wl,--wrap=fstatvfs64)
streamit_unit_test(test_storage_mmap_read_errors tests/test_read_errors.c LINK storage_fixture storage_mmap_tested)
target_compile_definitions(test_storage_mmap_read_errors PRIVATE STI_FAULT_TESTED=1)
target_link_options(test_storage_mmap_read_errors PRIVATE -Wl,--wrap=readdir64,--wrap=fstatat64,--wrap=faccessat,--wrap=pread64)
streamit_unit_test(test_storage_mmap_names tests/test_names.c LINK storage_fixture storage_mmap_tested)
target_link_options(test_storage_mmap_names PRIVATE -Wl,--wrap=openat64,--wrap=mkdir,--wrap=mkdirat,--wrap=fstatat64,--wrap=renameat)
streamit_unit_test(test_storage_mmap_sync_order tests/test_sync_order.c
  LINK storage_fixture storage_mmap_tested streamit_file_trace)
target_compile_definitions(test_storage_mmap_sync_order PRIVATE STI_FAULT_TESTED=1)

# Power cuts during random histories.
add_executable(random_life tests/random_life.c)
target_link_libraries(random_life PRIVATE streamit_flags storage_fixture storage_mmap_tested lib_base)
set_target_properties(random_life PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
streamit_test(storage_mmap_power_cuts LABELS unit one_thread long_form COMMAND tests/test_power_cuts.py PowerCuts)
streamit_test(storage_mmap_power_cuts_real LABELS unit one_thread long_form slow
  COMMAND tests/test_power_cuts.py RealDisks)

# A life that ends, or fails, at every fault point.
add_library(storage_script STATIC EXCLUDE_FROM_ALL tests/fault_script.c)
target_compile_definitions(storage_script PUBLIC STI_FAULT_TESTED=1)
target_link_libraries(storage_script PRIVATE streamit_flags PUBLIC storage_fixture)
streamit_unit_test(test_storage_mmap_crash tests/test_crash.c LINK storage_script storage_fixture storage_mmap_tested
  LABELS unit one_thread long_form release) # with sanitizers, its thousands of forks are too slow
streamit_unit_test(test_storage_mmap_faults tests/test_faults.c LINK storage_script storage_fixture storage_mmap_tested
  LABELS unit one_thread slow release)
