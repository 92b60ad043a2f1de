streamit_plugin(peer_grpc plugin.c link.c LINK lib_peer lib_base lib_http2)

streamit_unit_test(test_peer_grpc_port tests/test_port.c "${PROJECT_SOURCE_DIR}/lib/http2/tests/raw_client.c" plugin.c
  LINK peer_grpc_code streamit_test_host LABELS integration)
# Sanitizers replace memcpy themselves.
if(NOT STREAMIT_SANITIZED)
  streamit_unit_test(test_peer_grpc_copies tests/test_copies.c "${PROJECT_SOURCE_DIR}/tests/lib/copies.c" plugin.c
    LINK peer_grpc_code streamit_test_host LABELS integration release)
endif()
