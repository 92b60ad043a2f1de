# The simulation uses the cache, which needs no libcurl.
add_library(validator_schema_id_cache STATIC cache.c)
target_link_libraries(validator_schema_id_cache PUBLIC streamit_flags lib_limits)
target_include_directories(validator_schema_id_cache PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")
streamit_unit_test(test_validator_schema_id tests/test_cache.c LINK validator_schema_id_cache)

if(NOT validator_schema_id IN_LIST STREAMIT_LEFT_OUT)
  streamit_plugin(validator_schema_id plugin.c parse.c downloads.c
    LINK validator_schema_id_cache lib_https streamit_batch PkgConfig::JANSSON)
endif()
