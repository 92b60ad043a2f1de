streamit_library(http2 call.c connection.c dial.c frames_in.c headers.c http2.c message_in.c frames_out.c session.c LINK lib_net PkgConfig::NGHTTP2)

# Over loopback, with gRPC's own client and with frames by hand.
streamit_unit_test(test_http2 tests/test_http2.c tests/service.c LINK lib_http2 streamit_grpc_client streamit_test_host
  LABELS integration)
streamit_unit_test(test_http2_dial tests/test_dial.c tests/service.c LINK lib_http2 streamit_test_host
  LABELS integration)
streamit_unit_test(test_http2_limits tests/test_limits.c tests/service.c tests/raw_client.c LINK lib_http2 streamit_test_host
  LABELS integration)

streamit_unit_test(test_http2_turns tests/test_turns.c tests/raw_client.c LINK lib_http2 streamit_test_host)
