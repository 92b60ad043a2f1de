target_sources(lib_serde_codecs PRIVATE descriptors.c protobuf.c protobuf_encode.c)
