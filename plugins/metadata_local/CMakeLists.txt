set(metadata_local_core engine.c store.c)
streamit_plugin(metadata_local plugin.c ${metadata_local_core} LINK lib_metadata_log Threads::Threads)

# The tests link the same sources and stand between them and the system calls.
foreach(name store engine)
  streamit_unit_test(test_metadata_local_${name} tests/test_${name}.c ${metadata_local_core}
    LINK metadata_faults lib_metadata_log streamit_test_host Threads::Threads)
endforeach()
