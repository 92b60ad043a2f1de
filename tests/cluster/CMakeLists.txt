# Several daemons that form a cluster.
streamit_scripts(cluster changes cluster_move compacted dead_node doctor engines formation gateway gray visible transactional_client validator_reload waits LABELS integration cluster)
streamit_scripts(cluster schemas losses LABELS integration cluster)
streamit_scripts(cluster http_forwarder LABELS integration cluster)
streamit_scripts(cluster failover LABELS integration cluster long_form)
streamit_test(cluster_failing_plugins LABELS integration cluster COMMAND test_failing_plugins.py Crashes Recovery)
streamit_test(cluster_hanging_plugins LABELS integration threads COMMAND test_failing_plugins.py Hangs)
streamit_release_cases(cluster failing_plugins LABELS integration CASES Crashes.test_each_kind_of_crash
  Crashes.test_a_core_dump_or_the_report_of_a_sanitizer_follows)
streamit_release_cases(cluster visible LABELS integration cluster CASES Visible.test_the_clock_differs)
streamit_test(cluster_tiering LABELS integration cluster release COMMAND test_tiered_load.py Folder)
streamit_test(cluster_tiering_small LABELS integration cluster release COMMAND test_tiered_load.py FullDisks Memory)
streamit_test(cluster_tiering_radosgw LABELS integration cluster full COMMAND test_tiered_load.py Radosgw)
streamit_scripts(cluster heartbeats replicas LABELS integration cluster full)
streamit_scripts(cluster known maintenance refetch LABELS integration cluster full TIMEOUT 1200)

# Consumer groups.
streamit_scripts(groups lost members coordinator LABELS integration cluster groups)
streamit_test(cluster_disks LABELS integration cluster COMMAND test_disks.py
  Disks.test_an_idle_disk_fails
  Disks.test_a_topic_is_created_again_while_its_disk_is_down
  Disks.test_a_disk_hangs_under_more_partitions_than_threads
  Disks.test_a_node_starts_without_its_disk
  Disks.test_a_leader_cannot_read_its_log
  Disks.test_the_journal_is_missing
  Standalone.test_a_start_with_a_dead_disk
  Standalone.test_hung_opens_give_up_their_slots
  Standalone.test_a_stop_with_a_hung_disk
  Standalone.test_the_only_disk_has_inline_appends)
streamit_test(cluster_disks_full LABELS integration cluster full COMMAND test_disks.py
  Disks.test_the_folders_of_a_running_node_are_deleted
  Disks.test_an_idle_disk_hangs
  Disks.test_the_whole_node_stalls_if_its_reports_have_no_effect
  Standalone.test_a_pause_during_a_stop_is_not_a_hung_disk
  Standalone.test_a_start_with_a_hung_disk)
streamit_test(cluster_mqtt_sessions LABELS integration cluster COMMAND test_mqtt_sessions.py Moves)
streamit_test(cluster_mqtt_sessions_full LABELS integration cluster full COMMAND test_mqtt_sessions.py Failures)
