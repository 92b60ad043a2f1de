streamit_library(peer connection.c core.c frame.c link.c LINK lib_base)

streamit_unit_test(test_peer_frame tests/test_frame.c LINK lib_peer)
