target_sources(lib_serde_codecs PRIVATE avro.c avro_encode.c logical.c)
target_link_libraries(lib_serde_codecs PUBLIC PkgConfig::AVRO)
