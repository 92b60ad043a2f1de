streamit_plugin(http_records plugin.c envelope.c json_in.c json_out.c produce.c read.c request.c
  LINK streamit_batch streamit_engine)
