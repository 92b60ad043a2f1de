# C-Raft before 0.22.1 loses data in clusters; Debian 12 has a newer one in bookworm-backports.
pkg_check_modules(RAFT REQUIRED IMPORTED_TARGET raft)
if(RAFT_VERSION VERSION_LESS 0.22.1)
  message(FATAL_ERROR "metadata_raft needs C-Raft 0.22.1 or later, and found ${RAFT_VERSION}: install libraft-dev from "
    "bookworm-backports (tools/install-deps.sh does)")
endif()

streamit_plugin(metadata_raft plugin.c engine.c bootstrap.c io.c journal.c links.c fsm.c members.c message.c proposals.c recover.c
  restored.c voters.c
  LINK lib_metadata_log PkgConfig::RAFT Threads::Threads)

# Several instances in one process.
streamit_unit_test(test_metadata_raft_cluster tests/test_cluster.c tests/cluster.c
  LINK metadata_raft_linked peer_sim_linked streamit_test_host streamit_virtual_host LABELS unit one_thread)
streamit_unit_test(test_metadata_raft_journal tests/test_journal.c
  LINK metadata_raft_linked metadata_faults lib_metadata_log streamit_test_host)
