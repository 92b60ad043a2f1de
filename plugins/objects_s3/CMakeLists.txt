# Only this plugin links libcurl and expat (docs/internals/decisions/0102).
pkg_check_modules(CURL REQUIRED IMPORTED_TARGET libcurl>=7.88)
pkg_check_modules(EXPAT REQUIRED IMPORTED_TARGET expat)
streamit_plugin(objects_s3 plugin.c address.c checksum.c credentials.c probe.c provider.c request.c store.c xml.c
  LINK lib_objects streamit_batch PkgConfig::CURL PkgConfig::EXPAT PkgConfig::CRYPTO PkgConfig::JANSSON)
