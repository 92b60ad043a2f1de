# Several daemons that form a cluster.
streamit_scripts(cluster changes cluster_move compacted disks doctor failover formation gray visible transactional_client validator_reload LABELS integration cluster)
streamit_release_cases(cluster doctor LABELS integration cluster CASES Doctor.test_cluster)
streamit_release_cases(cluster visible LABELS integration cluster CASES Visible.test_the_clock_differs)
streamit_test(cluster_tiering LABELS integration cluster COMMAND test_tiered_load.py Folder)
streamit_test(cluster_tiering_small LABELS integration cluster release COMMAND test_tiered_load.py FullDisks Memory)
streamit_test(cluster_tiering_radosgw LABELS integration cluster COMMAND test_tiered_load.py Radosgw)
streamit_scripts(cluster replicas LABELS integration cluster full)
streamit_scripts(cluster known maintenance repair LABELS integration cluster full TIMEOUT 1200)

# Consumer groups.
streamit_scripts(groups lost members coordinator LABELS integration cluster groups)
