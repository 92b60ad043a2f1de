streamit_plugin(http_records plugin.c envelope.c json_in.c json_out.c produce.c request.c
  cursor.c decode.c events.c page.c query.c queue.c reader.c review.c topics.c
  encode.c fields.c gzip.c
  LINK streamit_batch streamit_engine PkgConfig::ZLIB)
