if(transport_grpc_core IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

streamit_plugin(transport_grpc_core plugin.c call.c core_log.c request.c secure.c server.c slot.c LINK grpc_services lib_tls streamit_grpc)
grpc_transport_tests(transport_grpc_core)
