# Each format is a static library, which its tests and fuzzers link alone.

# ---- Avro and JSON Schema: schema_registry_json
add_library(schema_registry_json STATIC avro_compare.c avro_logical.c avro_parse.c comparison.c json_schema_compare.c
  json_schema_parse.c json_schema_uri.c json_text.c work.c)
target_link_libraries(schema_registry_json PUBLIC streamit_flags streamit_sdk PkgConfig::JANSSON PkgConfig::PCRE2)
streamit_unit_test(test_schema_avro tests/test_avro.c LINK schema_registry_json LABELS unit one_thread)
streamit_unit_test(test_schema_json tests/test_json_schema.c LINK schema_registry_json LABELS unit one_thread)
streamit_unit_test(test_schema_verdicts tests/test_verdicts.c LINK schema_registry_json PkgConfig::ZLIB
  LABELS unit one_thread)
target_compile_definitions(test_schema_verdicts PRIVATE
  "VERDICTS_FILE=\"${CMAKE_CURRENT_SOURCE_DIR}/tests/verdicts.jsonl.gz\"")


# ---- Protobuf: schema_registry_protobuf
add_subdirectory(protobuf)


# ---- the registry
streamit_plugin(schema_registry plugin.c addition.c api.c avro_identity.c deletion.c guid.c issuer.c metadata.c queries.c records.c
  registration.c registry.c schema_body.c services.c settings.c state.c support.c topic.c worker.c
  LINK schema_registry_json schema_registry_protobuf streamit_batch PkgConfig::JANSSON PkgConfig::NETTLE)

streamit_unit_test(test_schema_hash tests/test_hash.c support.c LINK PkgConfig::JANSSON)

add_library(schema_registry_world OBJECT tests/world.c)
target_link_libraries(schema_registry_world PUBLIC schema_registry_linked)
target_include_directories(schema_registry_world PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}" tests)
streamit_unit_test(test_schema_invariants tests/test_invariants.c LINK schema_registry_world LABELS unit one_thread)
streamit_test(schema_invariants_full LABELS sim full COMMAND test_schema_invariants 5000)

# The same with the planted bugs of tests/sim/mutants.py. Their objects are linked in place of those of the library.
set(mutants "${PROJECT_SOURCE_DIR}/tests/sim/mutants.py")
add_executable(test_schema_mutants EXCLUDE_FROM_ALL tests/test_invariants.c)
target_link_libraries(test_schema_mutants PRIVATE schema_registry_world)
set_target_properties(test_schema_mutants PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}")
foreach(file deletion.c registry.c services.c topic.c)
  add_custom_command(OUTPUT mutated_${file} DEPENDS "${mutants}" ${file} VERBATIM
    COMMAND python3 "${mutants}" plugins/schema_registry/${file} mutated_${file})
  target_sources(test_schema_mutants PRIVATE mutated_${file})
endforeach()

streamit_test(schema_mutants_build LABELS sim full
  COMMAND ${CMAKE_COMMAND} --build "${CMAKE_BINARY_DIR}" --target test_schema_mutants)
set_tests_properties(schema_mutants_build PROPERTIES FIXTURES_SETUP schema_mutants)
foreach(mutant RANGE 240 245)
  streamit_test(schema_mutant_${mutant} LABELS sim full COMMAND test_schema_mutants 5000 ${mutant})
  set_tests_properties(schema_mutant_${mutant} PROPERTIES FIXTURES_REQUIRED schema_mutants)
endforeach()
