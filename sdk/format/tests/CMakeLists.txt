foreach(name varint crc header check builder iter walk log_text log_walk)
  streamit_unit_test(test_batch_${name} test_${name}.c LINK streamit_batch)
endforeach()

# Speaks the codecs itself, in the dialects of other clients.
streamit_unit_test(test_batch_codec test_codec.c
  LINK streamit_batch PkgConfig::ZLIB PkgConfig::LZ4 PkgConfig::ZSTD ${SNAPPY_LIBRARY})

# Fails the library's allocations, and has its files to itself for that.
set(library varint.c crc.c header.c check.c iter.c walk.c builder.c deflate.c inflate.c)
list(TRANSFORM library PREPEND ../batch/)
streamit_unit_test(test_batch_memory test_memory.c ${library}
  LINK PkgConfig::ISAL PkgConfig::ZLIB PkgConfig::LZ4 PkgConfig::ZSTD ${SNAPPY_LIBRARY})
target_link_options(test_batch_memory PRIVATE -Wl,--wrap=malloc -Wl,--wrap=calloc -Wl,--wrap=realloc)

# kafka-python reads what we build, and we read what it builds.
add_executable(batch_text batch_text.c)
target_link_libraries(batch_text PRIVATE streamit_flags streamit_batch)
set_target_properties(batch_text PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
streamit_test(oracle_batch LABELS integration COMMAND batch_oracle.py $<TARGET_FILE:batch_text>)

# Figures for a person; no test.
add_executable(batch_speed batch_speed.c)
target_link_libraries(batch_speed PRIVATE streamit_flags streamit_batch)
set_target_properties(batch_speed PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
