streamit_plugin(storage_memory plugin.c partition.c chunk.c log.c LINK streamit_batch streamit_engine)

add_library(storage_memory_tested STATIC EXCLUDE_FROM_ALL plugin.c)
target_link_libraries(storage_memory_tested PUBLIC storage_memory_code)
target_include_directories(storage_memory_tested PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")

# The rules of the interface are proved by conformance; here is what only this engine promises.
streamit_unit_test(test_storage_memory_bounds tests/test_bounds.c LINK storage_fixture storage_memory_tested)
