if(metadata_raft IN_LIST STREAMIT_LEFT_OUT)
  return()
endif()

streamit_plugin(metadata_raft plugin.c engine.c bootstrap.c io.c raft_log.c links.c fsm.c members.c message.c proposals.c recover.c
  raft_private.c restored.c voters.c
  LINK lib_metadata_log PkgConfig::RAFT Threads::Threads)

# Several instances in one process.
streamit_unit_test(test_metadata_raft_cluster tests/test_cluster.c tests/cluster.c
  LINK metadata_raft_linked peer_sim_linked streamit_test_host streamit_virtual_host LABELS unit one_thread)
streamit_unit_test(test_metadata_raft_bootstrap tests/test_bootstrap.c tests/cluster.c
  LINK metadata_raft_linked peer_sim_linked streamit_test_host streamit_virtual_host LABELS unit one_thread)
streamit_unit_test(test_metadata_raft_sync_order tests/test_sync_order.c
  LINK metadata_raft_linked streamit_test_host streamit_file_trace)
streamit_unit_test(test_metadata_raft_log tests/test_raft_log.c
  LINK metadata_raft_linked metadata_faults lib_metadata_log streamit_test_host)
target_link_options(test_metadata_raft_log PRIVATE "LINKER:--wrap=metalog_read_upto")
streamit_unit_test(test_metadata_raft_voter_model tests/test_voter_model.c raft_private.c voters.c
  LINK lib_metadata_log PkgConfig::RAFT streamit_explore LABELS unit one_thread long_form)
