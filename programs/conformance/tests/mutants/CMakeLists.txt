# One plugin a bug, and the control, over storage_mmap; the control once more over storage_memory. They are for the
# tests alone and are not installed.

# An engine of another kind, for each way to sync its files.
foreach(sync fdatasync dsync msync stdio unseen elsewhere never)
  string(TOUPPER ${sync} value)
  streamit_module(mutant_journal_${sync} journal_engine.c)
  target_link_libraries(mutant_journal_${sync} PRIVATE streamit_flags streamit_sdk streamit_batch ${CMAKE_DL_LIBS}
    Threads::Threads)
  target_compile_definitions(mutant_journal_${sync} PRIVATE SYNC=${value} ENGINE="${STREAMIT_PLUGIN_DIR}/storage_memory.so")
  set_target_properties(mutant_journal_${sync} PROPERTIES PREFIX "" OUTPUT_NAME journal_${sync}
    LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/mutants")
endforeach()

# The mutants prove the suites, which has nothing to do with memory or threads. conformance_tool needs only a journal
# engine.
if(STREAMIT_SANITIZED)
  return()
endif()

set(bugs none answer_lost_on_error answer_twice blob_not_replaced blob_put_in_two_steps close_loses_tail configure_ignored epoch_stays event_after_close gap_accepted headers_skip_batch list_visits_twice lock_across_done next_offset_short no_wait_waits opened_not_synced read_skips_batch recovery_cuts_more refusal_appends_part remove_by_name remove_keeps_data replace_keeps_old reset_keeps_start segment_too_long short_read slice_reused state_ignores_size status_undocumented sync_answers_old_end synced_too_far time_one_batch_late topic_id_ignored trim_too_much truncate_leaves_batch would_block_always)

function(streamit_mutant name bug engine)
  if(engine MATCHES "^(http|identity|peer|metadata|objects|protocol|replication|transport|validator)_")
    streamit_module(mutant_${name} ${CMAKE_MATCH_1}_mutant.c)
  elseif(engine MATCHES "^coordinator_")
    streamit_module(mutant_${name} assignment_mutant.c)
  else()
    streamit_module(mutant_${name} mutant.c)
  endif()
  target_link_libraries(mutant_${name} PRIVATE streamit_flags streamit_sdk streamit_batch lib_base ${CMAKE_DL_LIBS} Threads::Threads)
  target_compile_definitions(mutant_${name} PRIVATE BUG=BUG_${bug} ENGINE="${STREAMIT_PLUGIN_DIR}/${engine}.so")
  set_target_properties(mutant_${name} PROPERTIES PREFIX "" OUTPUT_NAME ${name}
    LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/mutants")
endfunction()

foreach(bug ${bugs})
  streamit_mutant(${bug} ${bug} storage_mmap)
endforeach()
streamit_mutant(none_memory none storage_memory)
# No bug either: it does the least that storage.h allows.
streamit_mutant(none_minimal none_minimal storage_mmap)

# storage_mmap itself, with its syncs replaced.
foreach(bug blob_not_synced folder_not_synced never_syncs sync_not_awaited)
  streamit_module(mutant_${bug} sync_mutant.c)
  target_link_libraries(mutant_${bug} PRIVATE streamit_flags storage_mmap_tested)
  target_link_options(mutant_${bug} PRIVATE -Wl,-u,sti_plugin,--wrap=fsync,--wrap=fdatasync)
  target_compile_definitions(mutant_${bug} PRIVATE BUG=BUG_${bug})
  set_target_properties(mutant_${bug} PROPERTIES PREFIX "" OUTPUT_NAME ${bug}
    LIBRARY_OUTPUT_DIRECTORY "${STREAMIT_TEST_DIR}/mutants")
endforeach()

# The same of streamit.peer, over peer_sim.
set(peer_bugs answer_short cancel_ignored cluster_ignored done_after_hang_up done_twice down_untold gone_as_down
  incarnation_kept lost_as_unavailable   node_ignored order_swapped reference_dropped reference_kept sentence_lost timeout_early timeout_ignored withdraw_early)
streamit_mutant(none_peer none peer_sim)
foreach(bug ${peer_bugs})
  streamit_mutant(peer_${bug} peer_${bug} peer_sim)
endforeach()

# The same of streamit.metadata, over metadata_local.
streamit_mutant(none_metadata none metadata_local)
foreach(bug command_lost done_early note_kept verdict_lost)
  streamit_mutant(metadata_${bug} metadata_${bug} metadata_local)
endforeach()

# The same of streamit.assignment, over coordinator_sticky, and one over coordinator_range.
streamit_mutant(none_assignment none coordinator_sticky)
foreach(bug moves_all order_matters partition_lost remembers status_wrong subscription_ignored uneven)
  streamit_mutant(assignment_${bug} assignment_${bug} coordinator_sticky)
endforeach()
streamit_mutant(assignment_topics_apart assignment_topics_apart coordinator_range)

# The same of streamit.objects, over objects_folder.
streamit_mutant(none_objects none objects_folder)
foreach(bug list_incomplete outage_as_not_found partial short_read)
  streamit_mutant(objects_${bug} objects_${bug} objects_folder)
endforeach()

# The same of streamit.replication, over replication_isr, and one over replication_none.
streamit_mutant(none_replication none replication_isr)
foreach(bug append_not_repeated batch_short call_after_close digest_lost empty_not_reported epoch_not_compared follower_not_told
    generation_ignored incarnation_wrong index_ignored join_not_counted last_member_ignored min_insync_ignored new_leader_early proposed_once
    redirect_beyond_end serves_uncompared
    removed_at_once slice_kept start_confirmed_early start_not_told sync_not_awaited synced_overcounted truncates_all)
  streamit_mutant(replication_${bug} replication_${bug} replication_isr)
endforeach()
streamit_mutant(replication_replicas_ignored replication_replicas_ignored replication_none)

# The same of streamit.transport, over transport_kafka.
streamit_mutant(none_transport none transport_kafka)
foreach(bug blocks call_after_stop connection_same descriptor_kept drain_cuts drain_ignored not_announced
    port_error_untyped principal_ignored refusal_ignored request_reused socket_not_shared stop_early stop_ignored stop_late thread_kept time_missing)
  streamit_mutant(transport_${bug} transport_${bug} transport_kafka)
endforeach()

# The same of streamit.protocol. These wrap no other plugin.
streamit_mutant(none_protocol none protocol_none)
foreach(bug blocks holds_for_ever last_record_unsized leak login_missing login_twice publishes_nothing split_ignored used_too_much)
  streamit_mutant(protocol_${bug} protocol_${bug} protocol_none)
endforeach()

# The same of streamit.http. These wrap no other plugin.
streamit_mutant(none_http none http_none)
foreach(bug blocks failure_ignored header_injected leak never_released stream_not_begun stream_responds success_early wake_only)
  streamit_mutant(http_${bug} http_${bug} http_none)
endforeach()

# The same of streamit.identity. These wrap no other plugin.
streamit_mutant(none_identity none identity_none)
foreach(bug blocks done_twice expiry_relative name_missing prefix_accepted secret_quoted stamp_local type_reserved)
  streamit_mutant(identity_${bug} identity_${bug} identity_none)
endforeach()

# The same of streamit.validator. These wrap no other plugin.
streamit_mutant(none_validator none validator_none)
foreach(bug blocks config_stored first_only index_wrong reason_missing record_changed record_quoted status_wrong)
  streamit_mutant(validator_${bug} validator_${bug} validator_none)
endforeach()

streamit_test(conformance_mutants TIMEOUT 1800 LABELS conformance release full COMMAND test_mutants.py Mutants)
streamit_test(conformance_rare_syncs LABELS conformance release full COMMAND test_mutants.py RareSyncs)
