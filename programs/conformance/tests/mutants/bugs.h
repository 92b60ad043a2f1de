/* bugs.h -- the planted bugs. CMakeLists.txt builds a plugin for each one, and test_mutants.py
 * names the case that must catch it.
 */
#ifndef STREAMIT_CONFORM_BUGS_H
#define STREAMIT_CONFORM_BUGS_H

enum bug {
    BUG_none,
    BUG_none_minimal, /* no bug: one batch for each read, and nothing without waiting */

    BUG_assignment_moves_all,            /* the previous assignment is ignored */
    BUG_assignment_order_matters,        /* the order of the members matters */
    BUG_assignment_partition_lost,       /* the last partition has no member */
    BUG_assignment_remembers,            /* the result depends on the call before */
    BUG_assignment_status_wrong,         /* out of memory is reported as INTERNAL */
    BUG_assignment_subscription_ignored, /* a member gets a topic that it does not subscribe to */
    BUG_assignment_topics_apart,         /* topics that are alike are not assigned alike */
    BUG_assignment_uneven,               /* a member has one partition too many */

    BUG_answer_lost_on_error,  /* `done` of a refused append never comes */
    BUG_answer_twice,          /* `done` of an append comes twice */
    BUG_blob_not_replaced,     /* the first blob of a name stays for ever */
    BUG_blob_put_in_two_steps, /* half a blob is briefly visible */
    BUG_close_loses_tail,      /* the last batch is gone after a close */
    BUG_configure_ignored,     /* settings stay what they were at open */
    BUG_epoch_stays,           /* the last epoch does not go back with a truncation */
    BUG_event_after_close,     /* a `synced` event comes late */
    BUG_gap_accepted,          /* a batch with a wrong base offset is stored at the end */
    BUG_headers_skip_batch,    /* headers leaves out a batch now and then */
    BUG_list_visits_twice,     /* list shows a partition twice */
    BUG_lock_across_done,      /* a lock of the partition is held while `done` runs */
    BUG_next_offset_short,     /* a read returns the last offset, not the next */
    BUG_no_wait_waits,         /* a non-blocking read waits for the executor */
    BUG_opened_not_synced,     /* data that open finds unsynced is never synced */
    BUG_read_skips_batch,      /* a read begins one batch late */
    BUG_recovery_cuts_more,    /* recovery truncates a valid batch */
    BUG_refusal_appends_part,  /* a refused append leaves some of its batches */
    BUG_remove_by_name,        /* remove takes the partition of another topic of that name */
    BUG_remove_keeps_data,     /* remove does nothing */
    BUG_replace_keeps_old,     /* replace forgets the new batches */
    BUG_reset_keeps_start,     /* reset keeps the old log start offset */
    BUG_segment_too_long,      /* segments pass segment_bytes */
    BUG_short_read,            /* a read ends one byte early */
    BUG_slice_reused,          /* memory of a slice is used again while it is held */
    BUG_state_ignores_size,    /* `state` writes beyond struct_size */
    BUG_status_undocumented,   /* a read out of range ends with INTERNAL */
    BUG_sync_answers_old_end,  /* a sync answers with the synced end from before it */
    BUG_synced_too_far,        /* the synced end exceeds the written end */
    BUG_time_one_batch_late,   /* offset_for_time returns the next batch */
    BUG_topic_id_ignored,      /* open finds the partition of another topic of that name */
    BUG_trim_too_much,         /* trim drops one segment more */
    BUG_truncate_leaves_batch, /* truncate leaves one batch too many */
    BUG_would_block_always,    /* reads that may wait end with WOULD_BLOCK */

    BUG_blob_not_synced,   /* a blob gets its name before its bytes are synced */
    BUG_folder_not_synced, /* a new segment is synced, its name in the folder is not */
    BUG_never_syncs,       /* nothing is ever synced */
    BUG_sync_not_awaited,  /* the synced end is published before the sync has ended */

    BUG_peer_answer_short,        /* the last slice of a response is missing */
    BUG_peer_cancel_ignored,      /* a cancelled call continues */
    BUG_peer_cluster_ignored,     /* a node of another cluster is accepted */
    BUG_peer_done_after_hang_up,  /* `done` of a cancelled call comes late */
    BUG_peer_done_twice,          /* `done` comes twice */
    BUG_peer_down_untold,         /* DOWN is never reported */
    BUG_peer_gone_as_down,        /* GONE is reported as DOWN */
    BUG_peer_incarnation_kept,    /* a restarted node seems to be the same process */
    BUG_peer_lost_as_unavailable, /* a lost call says that nothing was sent */
    BUG_peer_node_ignored,        /* any node at the address is accepted */
    BUG_peer_order_swapped,       /* a call now and then overtakes the one before it */
    BUG_peer_reference_dropped,   /* a request's slice is released once too often */
    BUG_peer_reference_kept,      /* a request's slice is never released */
    BUG_peer_sentence_lost,       /* a handler's error message is lost */
    BUG_peer_timeout_early,       /* a timeout comes after half of its time */
    BUG_peer_timeout_ignored,     /* a call never times out */
    BUG_peer_withdraw_early,      /* withdraw does not wait for the handler that runs */

    BUG_protocol_blocks,              /* receive sleeps */
    BUG_protocol_holds_for_ever,      /* nothing ends its hold of the input */
    BUG_protocol_last_record_unsized, /* the record of `ending` has no struct_size */
    BUG_protocol_leak,                /* closed frees nothing before a login */
    BUG_protocol_login_missing,       /* it never logs in */
    BUG_protocol_login_twice,         /* a refused record causes another login */
    BUG_protocol_publishes_nothing,   /* it drops each line */
    BUG_protocol_split_ignored,       /* each piece is a message */
    BUG_protocol_used_too_much,       /* a long line is skipped too far */

    BUG_http_blocks,           /* request sleeps */
    BUG_http_failure_ignored,  /* a refused record gets no response */
    BUG_http_header_injected,  /* a segment of the path becomes a header */
    BUG_http_leak,             /* only published frees the state */
    BUG_http_never_released,   /* hold has no release */
    BUG_http_stream_not_begun, /* a failure ends a stream that has not begun */
    BUG_http_stream_responds,  /* a slow reader of a stream gets `respond` */
    BUG_http_success_early,    /* it responds 200 before published */
    BUG_http_wake_only,        /* it expects `woken` without a reason to wait */

    BUG_identity_blocks,          /* still_valid sleeps */
    BUG_identity_done_twice,      /* an unknown user gets two answers */
    BUG_identity_expiry_relative, /* expires_ms is a duration */
    BUG_identity_name_missing,    /* a login has no name */
    BUG_identity_prefix_accepted, /* the start of the password is enough */
    BUG_identity_secret_quoted,   /* a reason contains the password */
    BUG_identity_stamp_local,     /* each process has its own stamps */
    BUG_identity_type_reserved,   /* its users are User:NAME */

    BUG_validator_blocks,         /* check sleeps */
    BUG_validator_config_stored,  /* check uses what configure has seen last */
    BUG_validator_first_only,     /* only the first record is checked */
    BUG_validator_index_wrong,    /* a refusal always names record 0 */
    BUG_validator_reason_missing, /* a refusal has no reason */
    BUG_validator_record_changed, /* check writes to a value */
    BUG_validator_record_quoted,  /* a reason contains the value */
    BUG_validator_status_wrong,   /* a refusal is CORRUPT_BATCH */

    BUG_objects_list_incomplete,     /* a list ends after its first 100 objects */
    BUG_objects_outage_as_not_found, /* a get says NOT_FOUND while the store is down */
    BUG_objects_partial,             /* a put hangs, and a part of its object is visible */
    BUG_objects_short_read,          /* a get reads at most 1 MiB */

    BUG_replication_append_not_repeated,   /* a follower stops after a failed append */
    BUG_replication_batch_short,           /* the last byte of an append is missing */
    BUG_replication_call_after_close,      /* a late `done` calls the broker */
    BUG_replication_digest_lost,           /* fetch_part returns the checksum 0 */
    BUG_replication_empty_not_reported,    /* an empty log gets no high watermark */
    BUG_replication_epoch_not_compared,    /* only the lengths of two logs are compared */
    BUG_replication_follower_not_told,     /* followers get no high watermark */
    BUG_replication_generation_ignored,    /* the ends of an old generation count */
    BUG_replication_incarnation_wrong,     /* change_isr has a wrong incarnation */
    BUG_replication_index_ignored,         /* the partitions of a topic are mixed up */
    BUG_replication_join_not_counted,      /* a proposed member counts only after `role` */
    BUG_replication_last_member_ignored,   /* one in-sync replica does not count */
    BUG_replication_min_insync_ignored,    /* min.insync.replicas is always 1 */
    BUG_replication_new_leader_early,      /* a new leader reports its old watermark */
    BUG_replication_proposed_once,         /* a change of the ISR is never repeated */
    BUG_replication_removed_at_once,       /* a proposed removal counts as done */
    BUG_replication_replicas_ignored,      /* several replicas are taken as one */
    BUG_replication_slice_kept,            /* a slice of a read is never released */
    BUG_replication_redirect_beyond_end,   /* can_redirect accepts the leader's log end */
    BUG_replication_serves_uncompared,     /* serve_until has no limit on a follower */
    BUG_replication_start_confirmed_early, /* replicated_start is the leader's own */
    BUG_replication_start_not_told,        /* followers get no log start */
    BUG_replication_sync_not_awaited,      /* durable_ends is ignored */
    BUG_replication_synced_overcounted,    /* every replica is said to have synced */
    BUG_replication_truncates_all,         /* a diverging log is emptied */

    BUG_transport_blocks,             /* a network thread waits for `done` */
    BUG_transport_call_after_stop,    /* destroy calls the broker */
    BUG_transport_connection_same,    /* all connections have one number */
    BUG_transport_descriptor_kept,    /* each start leaks a descriptor */
    BUG_transport_drain_cuts,         /* drain closes connections with calls */
    BUG_transport_drain_ignored,      /* new requests are served after drain */
    BUG_transport_not_announced,      /* the address is not announced */
    BUG_transport_port_error_untyped, /* a taken port is reported as INTERNAL */
    BUG_transport_principal_ignored,  /* every client is anonymous */
    BUG_transport_refusal_ignored,    /* a refused call gets no response */
    BUG_transport_request_reused,     /* a request changes before `done` */
    BUG_transport_socket_not_shared,  /* a LIVE plugin opens its socket itself */
    BUG_transport_stop_early,         /* stop does not wait for calls in flight */
    BUG_transport_stop_ignored,       /* stop does nothing */
    BUG_transport_stop_late,          /* stop misses its deadline */
    BUG_transport_thread_kept,        /* each start leaks a thread */
    BUG_transport_time_missing,       /* received_us is 0 */

    BUG_metadata_command_lost, /* one command in 40 is not applied */
    BUG_metadata_done_early,   /* `done` runs before the command is committed, and again after it */
    BUG_metadata_note_kept,    /* the first note of a name stays for ever */
    BUG_metadata_verdict_lost  /* every command seems to be accepted */
};

#endif /* STREAMIT_CONFORM_BUGS_H */
