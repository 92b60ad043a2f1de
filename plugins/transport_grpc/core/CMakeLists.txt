if(transport_grpc IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

streamit_plugin(transport_grpc plugin.c call.c core_log.c request.c secure.c server.c slot.c LINK grpc_services lib_tls streamit_grpc)
grpc_transport_tests(transport_grpc)
