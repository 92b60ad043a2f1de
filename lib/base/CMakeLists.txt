streamit_library(base address.c buffer.c cgroup.c cores.c cursor.c escape.c hash_table.c listen.c long_options.c member.c page_cache.c peer_claim.c rewrite.c schema_lookup.c secret.c stdfds.c units.c suggest.c)
# Only the headers of APR. A program that calls secret.h links the library itself.
target_include_directories(lib_base SYSTEM PUBLIC ${APR_INCLUDE_DIRS})
if(NOT PROJECT_IS_TOP_LEVEL)
  return()
endif()

foreach(name address containers cores escape hash_table listen siphash units xalloc)
  streamit_unit_test(test_base_${name} tests/test_${name}.c LINK lib_base)
endforeach()
streamit_unit_test(test_base_rewrite tests/test_rewrite.c LINK lib_base)
target_link_options(test_base_rewrite PRIVATE -Wl,--wrap=pwrite64,--wrap=fcntl64)
target_compile_definitions(test_base_units PRIVATE EXAMPLES="${PROJECT_SOURCE_DIR}/tests/lib/units_examples.txt")
