streamit_library(metadata_log file.c folder.c log.c snapshot.c LINK lib_base streamit_batch streamit_engine)

# For tests that stand between these sources and the system calls.
add_library(metadata_faults STATIC tests/faults.c tests/model.c)
target_link_libraries(metadata_faults PRIVATE streamit_flags PUBLIC streamit_sdk lib_base)
foreach(call pwrite64 fdatasync fsync fallocate64 ftruncate64 renameat)
  target_link_options(metadata_faults INTERFACE "LINKER:--wrap=${call}")
endforeach()
foreach(name log snapshot)
  streamit_unit_test(test_metadata_${name} tests/test_${name}.c LINK metadata_faults lib_metadata_log streamit_test_host)
endforeach()
