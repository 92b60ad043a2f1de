if(objects_s3 IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

# Only plugins link libcurl and expat (docs/internals/decisions/tiering.md#s3).
streamit_plugin(objects_s3 plugin.c address.c checksum.c credentials.c probe.c provider.c request.c store.c xml.c
  LINK lib_https lib_objects streamit_batch PkgConfig::CURL PkgConfig::EXPAT PkgConfig::CRYPTO PkgConfig::JANSSON)
