target_sources(lib_serde_codecs PRIVATE descriptors.c protobuf.c protobuf_encode.c wire.c)
streamit_protobuf_builtin(lib_serde_codecs descriptors.c)
