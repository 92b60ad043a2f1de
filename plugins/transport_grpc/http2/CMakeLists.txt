streamit_plugin(transport_grpc plugin.c LINK grpc_services lib_http2)
grpc_transport_tests(transport_grpc 65536)

# Configuration files may also name this plugin transport_http2.so.
add_custom_command(TARGET transport_grpc POST_BUILD
  COMMAND ${CMAKE_COMMAND} -E create_symlink transport_grpc.so "${STREAMIT_PLUGIN_DIR}/transport_http2.so" VERBATIM)
install(FILES "${STREAMIT_PLUGIN_DIR}/transport_http2.so" DESTINATION "${CMAKE_INSTALL_LIBDIR}/streamit")
