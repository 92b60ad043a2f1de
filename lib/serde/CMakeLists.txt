streamit_library(serde expression_parse.c expression_match.c filter.c id.c instant.c json_out.c json_text.c jtree.c line.c
  number.c reader.c LINK lib_base streamit_batch PkgConfig::JANSSON)

# The formats that need a schema. Each folder adds its own sources.
streamit_library(serde_codecs calendar.c decimal.c decoding.c encoding.c schema.c LINK lib_serde)
add_subdirectory(avro)
add_subdirectory(json_schema)
add_subdirectory(protobuf)
target_sources(lib_serde_codecs PRIVATE fields_json.c avro/fields.c protobuf/fields.c)

streamit_unit_test(test_expression tests/test_expression.c LINK lib_serde)
target_compile_definitions(test_expression PRIVATE EXAMPLES="${PROJECT_SOURCE_DIR}/tests/lib/filter_examples.txt")
streamit_unit_test(test_serde_json tests/test_json.c LINK lib_serde m)
