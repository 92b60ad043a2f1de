streamit_plugin(metadata_local plugin.c engine.c store.c LINK lib_metadata_log Threads::Threads)

# The tests link the same sources and stand between them and the system calls.
foreach(name store engine)
  streamit_unit_test(test_metadata_local_${name} tests/test_${name}.c LINK metadata_faults metadata_local_code streamit_test_host)
endforeach()
