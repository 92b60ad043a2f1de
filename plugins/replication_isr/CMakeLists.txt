set(sources partition.c leader.c leader_fetch.c follower.c range_fetch.c nodes.c plugin.c)
streamit_plugin(replication_isr ${sources} LINK lib_peer Threads::Threads)

# Clusters in one thread, on a clock that the test moves. A program has one sti_plugin: the network's is renamed.
add_library(peer_sim_static STATIC ../peer_sim/plugin.c ../peer_sim/network.c ../peer_sim/link.c)
target_link_libraries(peer_sim_static PRIVATE streamit_flags PUBLIC lib_peer)
target_compile_definitions(peer_sim_static PRIVATE sti_plugin=peer_sim_plugin)
add_library(replication_world STATIC tests/world.c ${sources})
target_link_libraries(replication_world PRIVATE streamit_flags PkgConfig::CMOCKA
  PUBLIC peer_sim_static streamit_virtual_host)
streamit_unit_test(test_replication_isr tests/test_replication_isr.c LINK replication_world)
streamit_unit_test(test_replication_histories tests/test_histories.c LINK replication_world)
