streamit_library(http2 call.c frames_in.c headers.c message_in.c out.c session.c ../net/accept.c ../net/budget.c ../net/connection.c
  ../net/dial.c ../net/handshake.c ../net/loop.c ../net/net.c ../net/socket.c LINK lib_tls PkgConfig::NGHTTP2)
target_include_directories(lib_http2 PRIVATE .)

# Over loopback, with gRPC's own client and with frames by hand.
streamit_unit_test(test_http2 tests/test_http2.c tests/service.c tests/core_client.c LINK lib_http2 streamit_grpc streamit_test_host
  LABELS integration)
streamit_unit_test(test_http2_dial tests/test_dial.c tests/service.c LINK lib_http2 streamit_test_host
  LABELS integration)
streamit_unit_test(test_http2_limits tests/test_limits.c tests/service.c tests/raw_client.c LINK lib_http2 streamit_test_host
  LABELS integration)
