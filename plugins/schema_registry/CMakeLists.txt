# Each format is a static library, which its tests and fuzzers link alone.

# ---- Avro and JSON Schema: schema_registry_json
add_library(schema_registry_json STATIC avro_compare.c avro_parse.c comparison.c json_schema_compare.c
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
