streamit_plugin(peer_sim plugin.c network.c link.c LINK lib_peer)

# Many nodes in one thread, on a clock that the test moves.
streamit_unit_test(test_peer_sim tests/test_sim.c plugin.c LINK peer_sim_code streamit_virtual_host)
