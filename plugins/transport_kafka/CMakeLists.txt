add_subdirectory(codec)

file(GLOB apis CONFIGURE_DEPENDS api/*.c)
streamit_plugin(transport_kafka plugin.c connection.c errors.c metrics.c request.c sasl.c session.c ${apis}
  LINK kafka_codec lib_net streamit_batch streamit_engine Threads::Threads)
