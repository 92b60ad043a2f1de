# Several daemons that form a cluster.
streamit_scripts(cluster compacted doctor failover formation gray visible LABELS integration cluster)
streamit_scripts(cluster transactional_client LABELS integration cluster slow)
streamit_scripts(cluster replicas LABELS integration cluster full)
streamit_scripts(cluster known maintenance repair LABELS integration cluster full TIMEOUT 1200)
