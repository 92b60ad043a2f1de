# A host for the unit tests of plugins and broker: the kernel's executor, and the simplest other services.
add_library(streamit_test_host STATIC test_host.c)
target_link_libraries(streamit_test_host PRIVATE streamit_flags PUBLIC streamit_executor)
target_include_directories(streamit_test_host PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")
add_subdirectory(faultfs)
add_subdirectory(plugins)

# Libraries for LD_PRELOAD are loaded before the sanitizers, so they are built without them.
foreach(name hanging_resolver no_netlink)
  add_library(${name} MODULE ${name}.c)
  target_link_libraries(${name} PRIVATE streamit_flags ${CMAKE_DL_LIBS})
  target_compile_options(${name} PRIVATE -fno-sanitize=all)
  target_link_options(${name} PRIVATE -fno-sanitize=all)
  set_target_properties(${name} PROPERTIES LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
endforeach()

# The order of writes and syncs. As an object, it also serves the libraries that are linked after it.
add_library(streamit_file_trace OBJECT file_trace.c)
foreach(call openat64 write pwrite64 pwritev64 copy_file_range ftruncate64 renameat unlinkat fsync fdatasync)
  target_link_options(streamit_file_trace INTERFACE "LINKER:--wrap=${call}")
endforeach()
target_link_libraries(streamit_file_trace PRIVATE streamit_flags)
target_include_directories(streamit_file_trace PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")

# A client on gRPC's C core.
add_library(streamit_grpc_client STATIC grpc_client.c)
target_link_libraries(streamit_grpc_client PRIVATE streamit_flags PUBLIC streamit_proto streamit_grpc)
target_include_directories(streamit_grpc_client PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")

# A host with one thread, whose clock the test moves. What blocks a thread is replaced in the programs that link it.
add_library(streamit_virtual_host STATIC virtual_host.c virtual_threads.c)
foreach(call pthread_mutex_lock pthread_mutex_unlock pthread_rwlock_rdlock pthread_rwlock_wrlock pthread_rwlock_unlock
    pthread_cond_wait pthread_cond_timedwait pthread_cond_clockwait pthread_cond_signal pthread_cond_broadcast
    clock_gettime nanosleep sched_yield fsync fdatasync)
  target_link_options(streamit_virtual_host INTERFACE "LINKER:--wrap=${call}")
endforeach()
target_link_libraries(streamit_virtual_host PRIVATE streamit_flags PUBLIC lib_base)
target_include_directories(streamit_virtual_host PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")
streamit_unit_test(test_virtual_host test_virtual_host.c LINK streamit_virtual_host)

# The oracles that check the results of other tests.
streamit_scripts(oracle record_batch history LABELS unit)
streamit_scripts(oracle file_systems LABELS integration release)

add_library(streamit_explore STATIC explore.c)
target_link_libraries(streamit_explore PRIVATE streamit_flags lib_base)
target_include_directories(streamit_explore PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")

add_executable(lock_inversion lock_inversion.c)
target_link_libraries(lock_inversion PRIVATE streamit_flags Threads::Threads)
set_target_properties(lock_inversion PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
if(STREAMIT_TSAN)
  streamit_test(tsan_lock_order LABELS unit COMMAND lock_inversion)
  set_tests_properties(tsan_lock_order PROPERTIES PASS_REGULAR_EXPRESSION lock-order-inversion)
endif()
