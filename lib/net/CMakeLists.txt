streamit_library(net accept.c arena.c buffer_pool.c connection.c dial.c read_coalescing.c handshake.c listener.c loop.c net.c output.c port.c resolver.c inflight.c saturation.c watchdog.c LINK lib_limits lib_base lib_tls)

streamit_unit_test(test_net tests/test_net.c tests/frames.c LINK lib_net streamit_test_host LABELS integration)
target_link_options(test_net PRIVATE -Wl,--wrap=preadv64v2,--wrap=pread64,--wrap=sendfile64)
streamit_unit_test(test_net_resolver tests/test_resolver.c tests/frames.c LINK lib_net streamit_test_host)
target_link_options(test_net_resolver PRIVATE -Wl,--wrap=getaddrinfo)
streamit_unit_test(test_net_turns tests/test_turns.c tests/frames.c LINK lib_net streamit_test_host)
streamit_unit_test(test_net_shares tests/test_shares.c LINK lib_net)
