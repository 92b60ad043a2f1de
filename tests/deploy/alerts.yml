# promtool's tests of deploy/prometheus/alerts.yml. test_alerts.py runs them, and checks that each alert has its two tests here.
# "1x39" is 40 samples of 1, "5+2x3" is 5 7 9 11, "_x7" 7 missing samples. "stale" ends a series, as a failed scrape does.
# $externalURL is empty here, so runbook_url is only a path.
rule_files: [ ../../deploy/prometheus/alerts.yml ]
evaluation_interval: 15s

tests:
  # Sample 40: node a stops for 2 minutes and catches up for 1; 16 samples later node b, then c. Other partitions are under-replicated all the time.
  - name: a rolling restart
    interval: 15s
    input_series:
      - { series: 'streamit_forwarder_away_seconds{forwarder="f",instance="s"}', values: "0x39 15+15x11 0x140" }
      - { series: 'streamit_forwarder_stopped_partitions{forwarder="f",instance="s"}', values: "0x39 1x3 0x148" }
      - { series: 'streamit_forwarder_missing_topics{forwarder="f",instance="s"}', values: "0x192" }
      - { series: 'streamit_forwarder_lost_records_total{forwarder="f",instance="s"}', values: "0x192" }
      - { series: 'streamit_forwarder_dead_letters_total{forwarder="f",instance="s"}', values: "0x192" }
      - { series: 'streamit_mirror_lag_seconds{topic="t",instance="m"}', values: "0x39 0+15x11 0x140" }
      - { series: 'streamit_mirror_groups_not_copied{instance="m"}', values: "0x39 1x11 0x140" }
      - { series: 'streamit_queue_dead_letters_waiting{group="q",instance="a"}', values: "0x39 stale _x7 0x7 3x8 0x130" }
      - { series: 'streamit_queue_dead_letters_total{group="q",instance="a"}', values: "0x39 stale _x7 0x16 3x130" }
      - { series: 'streamit_remote_partitions_failing{instance="a"}', values: "0x39 stale _x7 0x150" }
      - { series: 'streamit_remote_damage_total{instance="a"}', values: "0x39 stale _x7 0x150" }
      - { series: 'streamit_audit_failing{instance="a"}', values: "0x1000" }
      - { series: 'streamit_tls_expiry_timestamp_seconds{listener="peer_grpc",file="tls_certificate",instance="a"}', values: "31536000x1000" }
      - { series: 'streamit_resource_used{plugin="broker",resource="topics",instance="a"}', values: "10x39 stale _x7 10x150" }
      - { series: 'streamit_resource_limit{plugin="broker",resource="topics",instance="a"}', values: "100x39 stale _x7 100x150" }
      - { series: 'up{job="streamit",instance="a"}', values: "1x39 0x7 1x150" }
      - { series: 'up{job="streamit",instance="b"}', values: "1x55 0x7 1x134" }
      - { series: 'up{job="streamit",instance="c"}', values: "1x71 0x7 1x118" }
      # No scrape falls between the outages of nodes 1 and 2.
      - { series: 'streamit_cluster_node_fenced{node="1",instance="b"}', values: "0x39 1x7 0x7 stale" }
      - { series: 'streamit_cluster_node_fenced{node="2",instance="b"}', values: "0x47 1x7 stale" }
      - { series: 'streamit_node_impaired{cause="cut_off",instance="a"}', values: "0x39 stale _x7 1x1 0x148" }
      - { series: 'streamit_controller_active{instance="a"}', values: "1x39 stale _x7 0x25 1x124" }
      - { series: 'streamit_controller_active{instance="b"}', values: "0x40 1x14 stale _x7 0x134" }
      - { series: 'streamit_controller_active{instance="c"}', values: "0x57 1x13 stale _x7 0x118" }
      - { series: 'streamit_cluster_partitions_under_replicated{instance="a"}', values: "0x39 stale _x7 8x36 0x113" }
      - { series: 'streamit_cluster_partitions_under_replicated{instance="b"}', values: "0x39 8x15 stale _x7 8x20 0x113" }
      - { series: 'streamit_cluster_partitions_below_min_insync{instance="a"}', values: "0x39 stale _x7 0x7 1x7 0x7 1x7 0x118" }
      - { series: 'streamit_cluster_partitions_below_min_insync{instance="b"}', values: "0x39 1x7 0x7 stale _x7 0x134" }
      - { series: 'streamit_cluster_partitions_leaderless{instance="a"}', values: "0x39 stale _x7 0x7 2x7 0x7 2x7 0x118" }
      - { series: 'streamit_cluster_partitions_leaderless{instance="b"}', values: "0x39 2x7 0x7 stale _x7 0x134" }
      - { series: 'streamit_partitions_offline{instance="a"}', values: "0x39 stale _x7 1x3 0x146" }
      # The group's coordinator moves from a to b, and back. Its members wait for leaders.
      - { series: 'streamit_group_lag_seconds{group="g",topic="t",instance="a"}', values: "1x39 stale _x15 20+15x7 1x7 20+15x7 1x118" }
      - { series: 'streamit_group_lag_seconds{group="g",topic="t",instance="b"}', values: "_x40 20+15x7 1x7 stale" }
      - { series: 'streamit_group_partitions_without_offset{group="g",topic="t",instance="a"}', values: "0x39 stale _x15 1x7 0x7 1x7 0x118" }
      # A transaction waits for the restart of node a, and its coordinator moves to b.
      - { series: 'streamit_transactions_oldest_seconds{instance="a"}', values: "1x39 stale _x7 0x150" }
      - { series: 'streamit_transactions_oldest_seconds{instance="b"}', values: "0x40 15+15x11 0x145" }
      # Ten days are left at this speed. After the restart the node copies what it has missed.
      - { series: 'streamit_disk_free_bytes{storage="storage_mmap",instance="a"}', values: "100000-1.7x39 stale _x7 99920-4x3 99900-1.7x146" }
      - { series: 'streamit_disk_level{storage="storage_mmap",instance="a"}', values: "0x39 stale _x7 0x150" }
      - { series: 'streamit_disk_failed{storage="storage_mmap",instance="a"}', values: "0x39 stale _x7 0x150" }
      - { series: 'streamit_replication_follower_slow{follower="2",instance="a"}', values: "0x39 stale _x7 0x150" }
      - { series: 'streamit_storage_damaged_ranges_total{storage="storage_mmap",instance="a"}', values: "0x39 stale _x7 0x150" }
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[50m]))
        eval_time: 49m
        exp_samples: []
      # The restart is not simply invisible to them: `for` is what keeps these silent.
      - expr: count by (alertname) (sum by (alertname) (count_over_time(ALERTS{alertstate="pending"}[50m])))
        eval_time: 49m
        exp_samples:
          - { labels: '{alertname="StreamItNodeDown"}', value: 1 }
          - { labels: '{alertname="StreamItNodeFenced"}', value: 1 }
          - { labels: '{alertname="StreamItNodeImpaired"}', value: 1 }
          - { labels: '{alertname="StreamItNoController"}', value: 1 }
          - { labels: '{alertname="StreamItPartitionsOffline"}', value: 1 }
          - { labels: '{alertname="StreamItPartitionsUnderReplicated"}', value: 1 }
          - { labels: '{alertname="StreamItDeadLettersFailing"}', value: 1 }
          - { labels: '{alertname="StreamItLagGrowing"}', value: 1 }
          - { labels: '{alertname="StreamItLagUnknown"}', value: 1 }
          - { labels: '{alertname="StreamItMirrorBehind"}', value: 1 }
          - { labels: '{alertname="StreamItCentreAway"}', value: 1 }
          - { labels: '{alertname="StreamItForwarderStopped"}', value: 1 }

  # In each of the others, the failure begins after an hour (sample 60).
  - name: StreamItNodeDown
    interval: 1m
    input_series:
      - { series: 'up{job="streamit",instance="a"}', values: "1x59 0x30" }
      - { series: 'up{job="streamit",instance="b"}', values: "1x90" }
    alert_rule_test:
      - { alertname: StreamItNodeDown, eval_time: 62m, exp_alerts: [] }
      - alertname: StreamItNodeDown
        eval_time: 63m
        exp_alerts:
          - exp_labels: { job: streamit, instance: a, severity: critical }
            exp_annotations: { summary: "a does not answer", runbook_url: "/user/OPERATIONS.md#streamitnodedown" }

  # In cluster y, a pod of the same name is not the controller, and has old metadata.
  - name: StreamItNodeFenced
    interval: 1m
    input_series:
      - { series: 'streamit_cluster_node_fenced{cluster="x",instance="a",node="3"}', values: "0x59 1x30" }
      - { series: 'streamit_cluster_node_fenced{cluster="y",instance="a",node="2"}', values: "1x90" }
      - { series: 'streamit_controller_active{cluster="x",instance="a"}', values: "1x90" }
      - { series: 'streamit_controller_active{cluster="y",instance="a"}', values: "0x90" }
    alert_rule_test:
      - { alertname: StreamItNodeFenced, eval_time: 62m, exp_alerts: [] }
      - alertname: StreamItNodeFenced
        eval_time: 63m
        exp_alerts:
          - exp_labels: { cluster: x, node: "3", severity: critical }
            exp_annotations:
              summary: The cluster works without node 3
              runbook_url: /user/OPERATIONS.md#streamitnodefenced

  # At first there is no target at all. Later cluster x disappears, and y replaces a pod.
  - name: StreamItClusterGone
    interval: 1m
    input_series:
      - { series: 'up{job="streamit",cluster="x",instance="a"}', values: "_x10 1x49 stale" }
      - { series: 'up{job="streamit",cluster="y",instance="a"}', values: "_x10 1x49 stale" }
      - { series: 'up{job="streamit",cluster="y",instance="b"}', values: "_x62 1x30" }
    alert_rule_test:
      - alertname: StreamItClusterGone
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: streamit, severity: critical }
            exp_annotations: &gone
              summary: Prometheus finds no node of the cluster
              runbook_url: /user/OPERATIONS.md#streamitclustergone
      - { alertname: StreamItClusterGone, eval_time: 62m, exp_alerts: [] }
      - alertname: StreamItClusterGone
        eval_time: 63m
        exp_alerts:
          - { exp_labels: { cluster: x, severity: critical }, exp_annotations: *gone }

  - name: StreamItNodeImpaired
    interval: 1m
    input_series:
      - { series: 'streamit_node_impaired{instance="a",cause="disk_hangs"}', values: "0x5 1x5 0x5" }
    alert_rule_test:
      - { alertname: StreamItNodeImpaired, eval_time: 7m, exp_alerts: [] }
      - alertname: StreamItNodeImpaired
        eval_time: 10m
        exp_alerts:
          - exp_labels: { instance: a, cause: disk_hangs, severity: critical }
            exp_annotations:
              summary: "a runs, but cannot do its work: disk_hangs"
              runbook_url: /user/OPERATIONS.md#streamitnodeimpaired
      - { alertname: StreamItNodeImpaired, eval_time: 14m, exp_alerts: [] }

  # Two of three nodes have lost each other; the third is down.
  - name: StreamItNoController
    interval: 1m
    input_series:
      - { series: 'streamit_controller_active{instance="a"}', values: "1x59 stale" }
      - { series: 'streamit_controller_active{instance="b"}', values: "0x90" }
      - { series: 'streamit_controller_active{instance="c"}', values: "0x90" }
    alert_rule_test:
      - alertname: StreamItNoController
        eval_time: 62m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: The cluster has no controller, runbook_url: "/user/OPERATIONS.md#streamitnocontroller" }

  # Cluster x: no leader. y: too few replicas in sync. z: damage on a node, with no other replica.
  - name: StreamItPartitionsOffline
    interval: 1m
    input_series:
      - { series: 'streamit_cluster_partitions_leaderless{cluster="x",instance="a"}', values: "0x59 2x30" }
      - { series: 'streamit_cluster_partitions_leaderless{cluster="x",instance="b"}', values: "0x59 2x30" }
      - { series: 'streamit_cluster_partitions_below_min_insync{cluster="y",instance="a"}', values: "0x59 3x30" }
      - { series: 'streamit_partitions_offline{cluster="z",instance="a"}', values: "0x59 4x30" }
      - { series: 'streamit_partitions_offline{cluster="healthy",instance="a"}', values: "0x90" }
    alert_rule_test:
      - alertname: StreamItPartitionsOffline
        eval_time: 63m
        exp_alerts:
          - exp_labels: { cluster: x, severity: critical }
            exp_annotations: { summary: "Partitions that refuse records: 2", runbook_url: "/user/OPERATIONS.md#streamitpartitionsoffline" }
          - exp_labels: { cluster: y, severity: critical }
            exp_annotations: { summary: "Partitions that refuse records: 3", runbook_url: "/user/OPERATIONS.md#streamitpartitionsoffline" }
          - exp_labels: { cluster: z, severity: critical }
            exp_annotations: { summary: "Partitions that refuse records: 4", runbook_url: "/user/OPERATIONS.md#streamitpartitionsoffline" }

  - name: StreamItPartitionsUnderReplicated
    interval: 1m
    input_series:
      - { series: 'streamit_cluster_partitions_under_replicated{instance="a"}', values: "0x59 8x30" }
      - { series: 'streamit_cluster_partitions_under_replicated{instance="b"}', values: "0x59 8x30" }
    alert_rule_test:
      - alertname: StreamItPartitionsUnderReplicated
        eval_time: 75m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Partitions with replicas that are not in sync: 8"
              runbook_url: /user/OPERATIONS.md#streamitpartitionsunderreplicated

  # Two leaders report node 3. Node 2 is slow for only three minutes.
  - name: StreamItFollowerSlow
    interval: 1m
    input_series:
      - { series: 'streamit_replication_follower_slow{follower="3",instance="a"}', values: "0x59 1x30" }
      - { series: 'streamit_replication_follower_slow{follower="3",instance="b"}', values: "0x59 1x30" }
      - { series: 'streamit_replication_follower_slow{follower="2",instance="a"}', values: "0x61 1x3 0x25" }
    alert_rule_test:
      - { alertname: StreamItFollowerSlow, eval_time: 64m, exp_alerts: [] }
      - alertname: StreamItFollowerSlow
        eval_time: 65m
        exp_alerts:
          - exp_labels: { follower: "3", severity: warning }
            exp_annotations:
              summary: Node 3 copies records slowly, and producers with acks=all wait for it
              runbook_url: /user/OPERATIONS.md#streamitfollowerslow

  # Node a fills within ten hours. Node b got an import of a third of its disk, which is over. On node c retention deletes as much as arrives.
  - name: StreamItDiskFullSoon
    interval: 1m
    input_series:
      - { series: 'streamit_disk_free_bytes{storage="storage_mmap",instance="a"}', values: "600x59 600-1x300" }
      - { series: 'streamit_disk_free_bytes{storage="storage_mmap",instance="b"}', values: "600x59 600-20x9 400x290" }
      - { series: 'streamit_disk_free_bytes{storage="storage_mmap",instance="c"}', values: "600x59 600-1x29 600-1x29 600-1x29 600-1x29 600-1x29 600-1x29" }
    alert_rule_test:
      - alertname: StreamItDiskFullSoon
        eval_time: 4h
        exp_alerts:
          - exp_labels: { storage: storage_mmap, instance: a, severity: warning }
            exp_annotations:
              summary: storage_mmap on a will be full within 24 hours
              runbook_url: /user/OPERATIONS.md#streamitdiskfullsoon
    promql_expr_test:
      - expr: count by (instance) (sum by (instance) (count_over_time(ALERTS{alertname="StreamItDiskFullSoon",alertstate="firing"}[4h])))
        eval_time: 4h
        exp_samples: [ { labels: '{instance="a"}', value: 1 } ]

  - name: StreamItDiskLow
    interval: 1m
    input_series:
      - { series: 'streamit_disk_level{storage="storage_mmap",instance="a"}', values: "0x59 1x30" }
    alert_rule_test:
      - alertname: StreamItDiskLow
        eval_time: 61m
        exp_alerts:
          - exp_labels: { storage: storage_mmap, instance: a, severity: critical }
            exp_annotations:
              summary: storage_mmap on a is nearly full, so producers are slowed or refused
              runbook_url: /user/OPERATIONS.md#streamitdisklow

  - name: StreamItDiskFailed
    interval: 1m
    input_series:
      - { series: 'streamit_disk_failed{storage="disk2",instance="a"}', values: "0x59 1x30" }
      - { series: 'streamit_disk_failed{storage="storage_mmap",instance="a"}', values: "0x90" }
    alert_rule_test:
      - { alertname: StreamItDiskFailed, eval_time: 60m, exp_alerts: [] }
      - alertname: StreamItDiskFailed
        eval_time: 61m
        exp_alerts:
          - exp_labels: { storage: disk2, instance: a, severity: critical }
            exp_annotations:
              summary: "The disk of disk2 on a has failed, hangs or is not mounted"
              runbook_url: /user/OPERATIONS.md#streamitdiskfailed

  # Group g has stopped. Group old is catching up, and group far is behind by the same time as before.
  - name: StreamItLagGrowing
    interval: 1m
    input_series:
      - { series: 'streamit_group_lag_seconds{group="g",topic="t",instance="a"}', values: "0x59 0+60x30" }
      - { series: 'streamit_group_lag_seconds{group="old",topic="t",instance="a"}', values: "90000-60x90" }
      - { series: 'streamit_group_lag_seconds{group="far",topic="t",instance="b"}', values: "600x90" }
    alert_rule_test:
      - alertname: StreamItLagGrowing
        eval_time: 75m
        exp_alerts:
          - exp_labels: { group: g, topic: t, severity: warning }
            exp_annotations:
              summary: Group g is 15m 0s behind in topic t, and falls further behind
              runbook_url: /user/OPERATIONS.md#streamitlaggrowing

  # Group stuck never commits. Group slow commits after 25 minutes.
  - name: StreamItLagUnknown
    interval: 1m
    input_series:
      - { series: 'streamit_group_partitions_without_offset{group="stuck",topic="t",instance="a"}', values: "3x40" }
      - { series: 'streamit_group_partitions_without_offset{group="slow",topic="t",instance="a"}', values: "3x24 0x15" }
    alert_rule_test:
      - { alertname: StreamItLagUnknown, eval_time: 29m, exp_alerts: [] }
      - alertname: StreamItLagUnknown
        eval_time: 31m
        exp_alerts:
          - exp_labels: { group: stuck, topic: t, severity: warning }
            exp_annotations:
              summary: Group stuck has committed no offset in 3 partitions of topic t that have records
              runbook_url: /user/OPERATIONS.md#streamitlagunknown

  # A transaction begins at minute 0, moves from node a to node b after minute 4, and ends after minute 10.
  - name: StreamItTransactionOpenTooLong
    interval: 1m
    input_series:
      - { series: 'streamit_transactions_oldest_seconds{instance="a"}', values: "0+60x4 0x10" }
      - { series: 'streamit_transactions_oldest_seconds{instance="b"}', values: "0x4 300+60x5 0x4" }
    alert_rule_test:
      - { alertname: StreamItTransactionOpenTooLong, eval_time: 5m, exp_alerts: [] }
      - alertname: StreamItTransactionOpenTooLong
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A transaction has been open for 8m 0s, and consumers with read_committed wait for it
              runbook_url: /user/OPERATIONS.md#streamittransactionopentoolong
      - { alertname: StreamItTransactionOpenTooLong, eval_time: 12m, exp_alerts: [] }

  # Node a finds it while it runs, node b when it starts for the first time. Node c found some long ago.
  - name: StreamItDamageFound
    interval: 1m
    input_series:
      - { series: 'streamit_storage_damaged_ranges_total{storage="storage_mmap",instance="a"}', values: "0x59 1x90" }
      - { series: 'streamit_storage_damaged_ranges_total{storage="storage_mmap",instance="b"}', values: "_x60 1x90" }
      - { series: 'streamit_storage_damaged_ranges_total{storage="storage_mmap",instance="c"}', values: "1x150" }
    alert_rule_test:
      - alertname: StreamItDamageFound
        eval_time: 65m
        exp_alerts:
          - exp_labels: { storage: storage_mmap, instance: a, severity: warning }
            exp_annotations: { summary: storage_mmap on a has corrupted records, runbook_url: "/user/OPERATIONS.md#streamitdamagefound" }
          - exp_labels: { storage: storage_mmap, instance: b, severity: warning }
            exp_annotations: { summary: storage_mmap on b has corrupted records, runbook_url: "/user/OPERATIONS.md#streamitdamagefound" }
      - { alertname: StreamItDamageFound, eval_time: 130m, exp_alerts: [] }

  - name: StreamItUploadsFailing
    interval: 1m
    input_series:
      - { series: 'streamit_remote_partitions_failing{instance="a"}', values: "0x5 3x15 0x5" }
    alert_rule_test:
      - { alertname: StreamItUploadsFailing, eval_time: 15m, exp_alerts: [] }
      - alertname: StreamItUploadsFailing
        eval_time: 18m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: a cannot use the object store for 3 partitions, so their records stay on disk
              runbook_url: /user/OPERATIONS.md#streamituploadsfailing
      - { alertname: StreamItUploadsFailing, eval_time: 24m, exp_alerts: [] }

  - name: StreamItRemoteDataDamaged
    interval: 1m
    input_series:
      - { series: 'streamit_remote_damage_total{instance="a"}', values: "0x70 1x80" }
    alert_rule_test:
      - { alertname: StreamItRemoteDataDamaged, eval_time: 70m, exp_alerts: [] }
      - alertname: StreamItRemoteDataDamaged
        eval_time: 75m
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: a has found missing or corrupted objects in the object store
              runbook_url: /user/OPERATIONS.md#streamitremotedatadamaged
      - { alertname: StreamItRemoteDataDamaged, eval_time: 140m, exp_alerts: [] }

  - name: StreamItAuditLogFailing
    interval: 1m
    input_series:
      - { series: 'streamit_audit_failing{instance="a"}', values: "0x5 1x5 0x5" }
    alert_rule_test:
      - { alertname: StreamItAuditLogFailing, eval_time: 5m, exp_alerts: [] }
      - alertname: StreamItAuditLogFailing
        eval_time: 9m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: a cannot write its audit log
              runbook_url: /user/OPERATIONS.md#streamitauditlogfailing
      - { alertname: StreamItAuditLogFailing, eval_time: 14m, exp_alerts: [] }

  # Two listeners share a certificate that has 14 days left after 30 minutes. It is renewed after 90. The CA has a year.
  - name: StreamItCertificateExpiresSoon
    interval: 1m
    input_series:
      - { series: 'streamit_tls_expiry_timestamp_seconds{listener="peer_grpc",file="tls_certificate",instance="a"}', values: "1211400x90 31536000x30" }
      - { series: 'streamit_tls_expiry_timestamp_seconds{listener="public",file="tls_certificate",instance="a"}', values: "1211400x90 31536000x30" }
      - { series: 'streamit_tls_expiry_timestamp_seconds{listener="peer_grpc",file="tls_ca",instance="a"}', values: "31536000x120" }
    alert_rule_test:
      - { alertname: StreamItCertificateExpiresSoon, eval_time: 29m, exp_alerts: [] }
      - alertname: StreamItCertificateExpiresSoon
        eval_time: 60m
        exp_alerts:
          - exp_labels: { file: tls_certificate, instance: a, severity: warning }
            exp_annotations:
              summary: A certificate in tls_certificate on a has 13d 23h 30m 0s left
              runbook_url: /user/OPERATIONS.md#streamitcertificateexpiressoon
      - { alertname: StreamItCertificateExpiresSoon, eval_time: 95m, exp_alerts: [] }

  # The topics are near their limit from minute 11 to minute 41. The other resource has no limit.
  - name: StreamItLimitNearlyUsed
    interval: 1m
    input_series:
      - { series: 'streamit_resource_used{plugin="broker",resource="topics",instance="a"}', values: "79x10 85x30 20x10" }
      - { series: 'streamit_resource_limit{plugin="broker",resource="topics",instance="a"}', values: "100x52" }
      - { series: 'streamit_resource_used{plugin="broker",resource="other",instance="a"}', values: "5x52" }
      - { series: 'streamit_resource_limit{plugin="broker",resource="other",instance="a"}', values: "0x52" }
    alert_rule_test:
      - { alertname: StreamItLimitNearlyUsed, eval_time: 20m, exp_alerts: [] }
      - alertname: StreamItLimitNearlyUsed
        eval_time: 30m
        exp_alerts:
          - exp_labels: { plugin: broker, resource: topics, instance: a, severity: warning }
            exp_annotations:
              summary: topics on a is at 85% of its limit
              runbook_url: /user/OPERATIONS.md#streamitlimitnearlyused
      - { alertname: StreamItLimitNearlyUsed, eval_time: 45m, exp_alerts: [] }

  # The dead letters of one group wait from minute 11 to minute 31. The other group always has some that wait, but writes them.
  - name: StreamItDeadLettersFailing
    interval: 1m
    input_series:
      - { series: 'streamit_queue_dead_letters_waiting{group="stuck",instance="a"}', values: "0x10 3x20 0x10" }
      - { series: 'streamit_queue_dead_letters_total{group="stuck",instance="a"}', values: "0x31 3x10" }
      - { series: 'streamit_queue_dead_letters_waiting{group="busy",instance="a"}', values: "2x42" }
      - { series: 'streamit_queue_dead_letters_total{group="busy",instance="a"}', values: "0+100x42" }
    alert_rule_test:
      - { alertname: StreamItDeadLettersFailing, eval_time: 15m, exp_alerts: [] }
      - alertname: StreamItDeadLettersFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: { group: stuck, instance: a, severity: warning }
            exp_annotations:
              summary: a cannot write 3 dead letters of the queue group stuck
              runbook_url: /user/OPERATIONS.md#streamitdeadlettersfailing
      - { alertname: StreamItDeadLettersFailing, eval_time: 35m, exp_alerts: [] }

  # From minute 11 to minute 31, mirror m does not copy one topic, mirror n is down, and mirror o does not copy a group.
  - name: StreamItMirrorBehind
    interval: 1m
    input_series:
      - { series: 'streamit_mirror_lag_seconds{topic="stopped",instance="m"}', values: "0x10 60+60x20 0x10" }
      - { series: 'streamit_mirror_lag_seconds{topic="busy",instance="m"}', values: "2x42" }
      - { series: 'streamit_mirror_groups_not_copied{instance="o"}', values: "0x10 1x20 0x10" }
      - { series: 'up{job="streamit-mirror",instance="n"}', values: "1x10 0x20 1x10" }
    alert_rule_test:
      - { alertname: StreamItMirrorBehind, eval_time: 20m, exp_alerts: [] }
      - alertname: StreamItMirrorBehind
        eval_time: 25m
        exp_alerts:
          - exp_labels: { instance: m, severity: warning }
            exp_annotations:
              summary: The mirror on m is down, is behind its source, or cannot copy a topic or a group
              runbook_url: /user/OPERATIONS.md#streamitmirrorbehind
          - exp_labels: { job: streamit-mirror, instance: n, severity: warning }
            exp_annotations:
              summary: The mirror on n is down, is behind its source, or cannot copy a topic or a group
              runbook_url: /user/OPERATIONS.md#streamitmirrorbehind
          - exp_labels: { instance: o, severity: warning }
            exp_annotations:
              summary: The mirror on o is down, is behind its source, or cannot copy a topic or a group
              runbook_url: /user/OPERATIONS.md#streamitmirrorbehind
      - { alertname: StreamItMirrorBehind, eval_time: 35m, exp_alerts: [] }

  # From minute 11 to minute 31, site s does not reach its centre.
  - name: StreamItCentreAway
    interval: 1m
    input_series:
      - { series: 'streamit_forwarder_away_seconds{forwarder="f",instance="s"}', values: "0x10 60+60x20 0x10" }
      - { series: 'streamit_forwarder_waiting_records{forwarder="f",instance="s"}', values: "0x10 100+100x20 0x10" }
      - { series: 'streamit_forwarder_waiting_records{forwarder="f",instance="other"}', values: "7x42" }
    alert_rule_test:
      - { alertname: StreamItCentreAway, eval_time: 20m, exp_alerts: [] }
      - alertname: StreamItCentreAway
        eval_time: 25m
        exp_alerts:
          - exp_labels: { forwarder: f, instance: s, severity: warning }
            exp_annotations:
              summary: f on s has not reached its target for 15m 0s, and 1500 records wait
              runbook_url: /user/OPERATIONS.md#streamitcentreaway
      - { alertname: StreamItCentreAway, eval_time: 35m, exp_alerts: [] }

  - name: StreamItForwarderStopped
    interval: 1m
    input_series:
      - { series: 'streamit_forwarder_stopped_partitions{forwarder="f",instance="s"}', values: "0x10 2x20 0x10" }
    alert_rule_test:
      - { alertname: StreamItForwarderStopped, eval_time: 14m, exp_alerts: [] }
      - alertname: StreamItForwarderStopped
        eval_time: 20m
        exp_alerts:
          - exp_labels: { forwarder: f, instance: s, severity: warning }
            exp_annotations:
              summary: f on s does not forward 2 partitions or topics
              runbook_url: /user/OPERATIONS.md#streamitforwarderstopped
      - { alertname: StreamItForwarderStopped, eval_time: 35m, exp_alerts: [] }

  - name: StreamItForwarderLostRecords
    interval: 1m
    input_series:
      - { series: 'streamit_forwarder_lost_records_total{forwarder="f",instance="s"}', values: "0x70 20x80" }
    alert_rule_test:
      - { alertname: StreamItForwarderLostRecords, eval_time: 70m, exp_alerts: [] }
      - alertname: StreamItForwarderLostRecords
        eval_time: 75m
        exp_alerts:
          - exp_labels: { forwarder: f, instance: s, severity: critical }
            exp_annotations:
              summary: Within an hour, s has deleted about 20 records before they were forwarded
              runbook_url: /user/OPERATIONS.md#streamitforwarderlostrecords
      - { alertname: StreamItForwarderLostRecords, eval_time: 140m, exp_alerts: [] }

  - name: StreamItForwarderDeadLetters
    interval: 1m
    input_series:
      - { series: 'streamit_forwarder_dead_letters_total{forwarder="f",instance="s"}', values: "0x70 3x80" }
    alert_rule_test:
      - { alertname: StreamItForwarderDeadLetters, eval_time: 70m, exp_alerts: [] }
      - alertname: StreamItForwarderDeadLetters
        eval_time: 75m
        exp_alerts:
          - exp_labels: { forwarder: f, instance: s, severity: warning }
            exp_annotations:
              summary: Within an hour, f on s has moved about 3 records to its dead-letter topic
              runbook_url: /user/OPERATIONS.md#streamitforwarderdeadletters
      - { alertname: StreamItForwarderDeadLetters, eval_time: 140m, exp_alerts: [] }
