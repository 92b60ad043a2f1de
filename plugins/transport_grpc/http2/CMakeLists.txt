streamit_plugin(transport_http2 plugin.c LINK grpc_services lib_http2)
grpc_transport_tests(transport_http2 65536)
