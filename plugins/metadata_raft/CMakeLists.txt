# C-Raft before 0.22.1 loses data in clusters; Debian 12 has a newer one in bookworm-backports.
pkg_check_modules(RAFT REQUIRED IMPORTED_TARGET raft)
if(RAFT_VERSION VERSION_LESS 0.22.1)
  message(FATAL_ERROR "metadata_raft needs C-Raft 0.22.1 or later, and found ${RAFT_VERSION}: install libraft-dev from "
    "bookworm-backports (tools/install-deps.sh does)")
endif()

set(metadata_raft_core bytes.c engine.c bootstrap.c io.c journal.c links.c fsm.c members.c message.c proposals.c recover.c voters.c)
streamit_plugin(metadata_raft plugin.c ${metadata_raft_core} LINK lib_metadata_log PkgConfig::RAFT Threads::Threads)

# Several instances in one process, each plugin with a descriptor of its own name.
add_library(metadata_raft_tested STATIC EXCLUDE_FROM_ALL plugin.c ${metadata_raft_core})
target_compile_definitions(metadata_raft_tested PRIVATE sti_plugin=sti_plugin_metadata_raft)
target_link_libraries(metadata_raft_tested PRIVATE streamit_flags PUBLIC streamit_sdk lib_metadata_log PkgConfig::RAFT)
set(network "${PROJECT_SOURCE_DIR}/plugins/peer_sim")
add_library(metadata_raft_network STATIC EXCLUDE_FROM_ALL "${network}/plugin.c" "${network}/network.c" "${network}/link.c")
target_compile_definitions(metadata_raft_network PRIVATE sti_plugin=sti_plugin_peer_sim)
target_link_libraries(metadata_raft_network PRIVATE streamit_flags PUBLIC streamit_sdk lib_peer)
streamit_unit_test(test_metadata_raft_cluster tests/test_cluster.c tests/cluster.c
  LINK metadata_raft_tested metadata_raft_network streamit_test_host streamit_virtual_host)
streamit_unit_test(test_metadata_raft_journal tests/test_journal.c
  LINK metadata_raft_tested metadata_faults lib_metadata_log streamit_test_host)
