streamit_plugin(peer_grpc plugin.c link.c LINK lib_peer lib_base lib_http2)

streamit_unit_test(test_peer_grpc_port tests/test_port.c "${PROJECT_SOURCE_DIR}/lib/http2/tests/raw_client.c" plugin.c link.c
  LINK lib_peer lib_base lib_http2 streamit_test_host)
set_tests_properties(test_peer_grpc_port PROPERTIES LABELS integration)
if(NOT STREAMIT_ASAN AND NOT STREAMIT_TSAN)
  streamit_unit_test(test_peer_grpc_copies tests/test_copies.c "${PROJECT_SOURCE_DIR}/tests/lib/copies.c" plugin.c link.c
    LINK lib_peer lib_base lib_http2 streamit_test_host)
  set_tests_properties(test_peer_grpc_copies PROPERTIES LABELS integration)
endif()
