# Nodes that crash, run out of resources, or whose disk or network fails.
streamit_test(chaos_fault_points LABELS chaos COMMAND test_fault_points.py FaultPoints)
streamit_release_cases(chaos fault_points LABELS chaos CASES Release)
streamit_scripts(chaos bursts declared LABELS chaos)
streamit_scripts(chaos damage LABELS chaos TIMEOUT 1800)
streamit_scripts(chaos groups lost_acks copy mqtt_fleet transaction_loss LABELS chaos TIMEOUT 3600)
streamit_test(chaos_disk_full LABELS chaos TIMEOUT 3600
  COMMAND test_disk_full.py Rounds.test_tmpfs SlowConsumer OtherWriters Clusters.test_xfs Groups)

# With sanitizers, each of these takes over a minute of CPU time.
streamit_scripts(chaos cluster kill_points move_crashes LABELS chaos full TIMEOUT 3600)
streamit_test(chaos_disk_full_others LABELS chaos full TIMEOUT 3600
  COMMAND test_disk_full.py Rounds.test_ext4 Rounds.test_xfs Rounds.test_btrfs SmallDisk
  Clusters.test_tmpfs Clusters.test_ext4 Clusters.test_btrfs)
streamit_test(chaos_failed_writes LABELS chaos COMMAND test_failed_writes.py Simulated)

# The same cases run on three file systems, so one of them is enough for the sanitizers.
streamit_test(chaos_disk_reserve LABELS chaos TIMEOUT 3600 COMMAND test_disk_reserve.py Ext4 HiddenLimit)
streamit_test(chaos_disk_reserve_others LABELS chaos release TIMEOUT 3600 COMMAND test_disk_reserve.py Xfs Btrfs)
streamit_test(chaos_failed_writes_thin_disk LABELS chaos COMMAND test_failed_writes.py Ext4)
streamit_test(chaos_failed_writes_others LABELS chaos release COMMAND test_failed_writes.py Xfs Btrfs)

# These repeat a history hundreds of times, or exhaust memory maps, which the sanitizers need themselves.
streamit_scripts(chaos power io_errors LABELS chaos release TIMEOUT 3600)

# Each case restarts its nodes about ten times, which takes too long with sanitizers.
streamit_test(chaos_real_disks LABELS chaos release TIMEOUT 3600 COMMAND test_real_disks.py OneNode ThreeNodes.test_xfs)
streamit_test(chaos_real_disks_full LABELS chaos release full TIMEOUT 3600
  COMMAND test_real_disks.py ThreeNodes.test_ext4 ThreeNodes.test_btrfs)

foreach(name cluster groups)
  streamit_test(chaos_${name}_kafka LABELS chaos kafka full TIMEOUT 3600
    COMMAND env STREAMIT_CLIENTS=kafka ${PROJECT_SOURCE_DIR}/tests/python ${CMAKE_CURRENT_SOURCE_DIR}/test_${name}.py)
endforeach()

streamit_test(chaos_lasting LABELS chaos kafka COMMAND test_lasting.py Lasting.test_most_voters_are_down)
streamit_test(chaos_lasting_full LABELS chaos kafka full SERIAL TIMEOUT 3600 COMMAND test_lasting.py)

# The checks of `make soak`.
streamit_test(chaos_soak_checks LABELS chaos COMMAND soak/test_checks.py)
