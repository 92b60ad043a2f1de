# All but the descriptor of the plugin, so that tests reach the inside.
add_library(transport_grpc_core STATIC call.c core_log.c request.c secure.c server.c slot.c)
target_include_directories(transport_grpc_core PUBLIC "${CMAKE_CURRENT_SOURCE_DIR}")
target_link_libraries(transport_grpc_core PRIVATE streamit_flags PUBLIC grpc_services lib_base lib_tls streamit_grpc)

streamit_plugin(transport_grpc plugin.c LINK transport_grpc_core)
grpc_transport_tests(transport_grpc)
