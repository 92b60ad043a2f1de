# URIs are resolved by the registry's code, so a $ref that it accepts leads to the same schema here.
target_sources(lib_serde_codecs PRIVATE compile.c equality.c format.c keywords.c pattern.c refusal.c shortcut.c
  validate.c "${PROJECT_SOURCE_DIR}/plugins/schema_registry/json_schema_uri.c")
target_link_libraries(lib_serde_codecs PUBLIC PkgConfig::PCRE2)

streamit_unit_test(test_serde_json_schema ../tests/test_json_schema.c LINK lib_serde_codecs LABELS unit one_thread)
