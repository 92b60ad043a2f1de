# The parser is the registry's. It stays in that plugin's folder, which builds from the installed SDK alone.
set(parser avro_logical.c avro_parse.c json_text.c work.c)
list(TRANSFORM parser PREPEND "${PROJECT_SOURCE_DIR}/plugins/schema_registry/")

target_sources(lib_serde_codecs PRIVATE decode.c encode.c logical.c schema.c ${parser})
