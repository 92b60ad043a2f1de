streamit_plugin(http_records plugin.c envelope.c json_in.c json_out.c produce.c read.c request.c
  encode.c fields.c gzip.c
  LINK streamit_batch streamit_engine PkgConfig::ZLIB)
