# Alerts for Prometheus. docs/reference/OPERATIONS.md says what to do about each. None fires during a rolling restart, if each node is back within
# 3 minutes, and all of them within 15. If one Prometheus watches several clusters, give the targets of each a label `cluster`.
# Prometheus serves the page of runbook_url if it is started with --web.user-assets=FOLDER, and OPERATIONS.md is in that folder.
# Each alert has two tests in tests/deploy/alerts.yml.
groups:
  - name: streamit
    rules:
      - alert: StreamItNodeDown
        expr: up{job="streamit"} == 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitnodedown"

      # With service discovery, a pod that is gone is no target, so it has no `up` of 0. The next two alerts cover that.
      # Only the controller counts: a node that is cut off has old metadata.
      - alert: StreamItNodeFenced
        expr: >
          max by (cluster, node)
            (streamit_cluster_node_fenced and on (cluster, instance) streamit_controller_active == 1) > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "The cluster works without node {{ $labels.node }}"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitnodefenced"

      - alert: StreamItClusterGone
        expr: >
          group by (cluster) (last_over_time(up{job="streamit"}[1d])) unless on (cluster) up{job="streamit"}
          or on () absent(up{job="streamit"})
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: Prometheus finds no node of the cluster
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitclustergone"

      - alert: StreamItNodeImpaired
        expr: streamit_node_impaired > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} runs, but cannot do its work: {{ $labels.cause }}"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitnodeimpaired"

      - alert: StreamItNoController
        expr: max by (cluster) (streamit_controller_active) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The cluster has no controller
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitnocontroller"

      - alert: StreamItPartitionsOffline
        expr: >
          max by (cluster) (streamit_cluster_partitions_leaderless) > 0
          or max by (cluster) (streamit_cluster_partitions_below_min_insync) > 0
          or sum by (cluster) (streamit_partitions_offline) > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "Partitions that refuse records: {{ $value }}"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitpartitionsoffline"

      - alert: StreamItPartitionsUnderReplicated
        expr: max by (cluster) (streamit_cluster_partitions_under_replicated) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Partitions with replicas that are not in sync: {{ $value }}"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitpartitionsunderreplicated"

      - alert: StreamItFollowerSlow
        expr: max by (cluster, follower) (streamit_replication_follower_slow) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.follower }} copies records slowly, and producers with acks=all wait for it"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitfollowerslow"

      # Two windows: a short import does not count, nor does a disk on which retention deletes as much as arrives.
      - alert: StreamItDiskFullSoon
        expr: >
          predict_linear(streamit_disk_free_bytes{storage!="storage_memory"}[6h], 24 * 3600) < 0
          and predict_linear(streamit_disk_free_bytes[15m], 24 * 3600) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.storage }} on {{ $labels.instance }} will be full within 24 hours"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitdiskfullsoon"

      - alert: StreamItDiskLow
        expr: streamit_disk_level > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.storage }} on {{ $labels.instance }} is nearly full, so producers are slowed or refused"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitdisklow"

      - alert: StreamItDiskFailed
        expr: streamit_disk_failed > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.storage }} on {{ $labels.instance }} has failed, hangs or is not mounted"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitdiskfailed"

      - alert: StreamItLagGrowing
        expr: >
          max by (cluster, group, topic) (streamit_group_lag_seconds) > 60
          and max by (cluster, group, topic) (streamit_group_lag_seconds)
            > max by (cluster, group, topic) (streamit_group_lag_seconds offset 10m)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in topic {{ $labels.topic }}, and falls further behind"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitlaggrowing"

      - alert: StreamItLagUnknown
        expr: max by (cluster, group, topic) (streamit_group_partitions_without_offset) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} has committed no offset in {{ $value }} partitions of topic {{ $labels.topic }} that have records"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitlagunknown"

      - alert: StreamItTransactionOpenTooLong
        expr: max by (cluster) (streamit_transactions_oldest_seconds) > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A transaction has been open for {{ $value | humanizeDuration }}, and consumers with read_committed wait for it"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamittransactionopentoolong"

      # The second part: damage that was found before the first scrape.
      - alert: StreamItDamageFound
        expr: >
          increase(streamit_storage_damaged_ranges_total[1h]) > 0
          or (streamit_storage_damaged_ranges_total > 0 unless streamit_storage_damaged_ranges_total offset 1h)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.storage }} on {{ $labels.instance }} has corrupted records"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitdamagefound"

      - alert: StreamItUploadsFailing
        expr: streamit_remote_partitions_failing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use the object store for {{ $value }} partitions, so their records stay on disk"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamituploadsfailing"

      - alert: StreamItRemoteDataDamaged
        expr: >
          increase(streamit_remote_damage_total[1h]) > 0
          or (streamit_remote_damage_total > 0 unless streamit_remote_damage_total offset 1h)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found missing or corrupted objects in the object store"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitremotedatadamaged"

      - alert: StreamItAuditLogFailing
        expr: streamit_audit_failing > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitauditlogfailing"

      - alert: StreamItCertificateExpiresSoon
        expr: min without (listener) (streamit_tls_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A certificate in {{ $labels.file }} on {{ $labels.instance }} has {{ $value | humanizeDuration }} left"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitcertificateexpiressoon"

      - alert: StreamItLimitNearlyUsed
        expr: streamit_resource_used / (streamit_resource_limit > 0) >= 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.resource }} on {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its limit"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitlimitnearlyused"

      # A group that keeps rejecting records can always have some that wait, but it also writes some.
      - alert: StreamItDeadLettersFailing
        expr: streamit_queue_dead_letters_waiting > 0 unless increase(streamit_queue_dead_letters_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write {{ $value }} dead letters of the queue group {{ $labels.group }}"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitdeadlettersfailing"

      # The lag of a stopped topic grows too, even if it gets no records.
      - alert: StreamItMirrorBehind
        expr: max without (topic) (streamit_mirror_lag_seconds) > 60 or streamit_mirror_groups_not_copied > 0 or up{job="streamit-mirror"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The mirror on {{ $labels.instance }} is down, is behind its source, or cannot copy a topic or a group"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitmirrorbehind"

      # The target is the centre of forwarder_kafka, or the URL of forwarder_http.
      - alert: StreamItCentreAway
        expr: streamit_forwarder_away_seconds > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.forwarder }} on {{ $labels.instance }} has not reached its target for {{ $value | humanizeDuration }}, and
            {{ with printf "streamit_forwarder_waiting_records{namespace=%q,instance=%q,forwarder=%q}" $labels.namespace $labels.instance $labels.forwarder | query }}{{ . | first | value | printf "%.0f" }}{{ end }}
            records wait
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitcentreaway"

      - alert: StreamItForwarderStopped
        expr: streamit_forwarder_stopped_partitions > 0 or streamit_forwarder_missing_topics > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.forwarder }} on {{ $labels.instance }} does not forward {{ $value }} partitions or topics"
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitforwarderstopped"

      - alert: StreamItForwarderLostRecords
        expr: increase(streamit_forwarder_lost_records_total[1h]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Within an hour, {{ $labels.instance }} has deleted about {{ $value | printf "%.0f" }} records before they were forwarded'
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitforwarderlostrecords"

      - alert: StreamItForwarderDeadLetters
        expr: increase(streamit_forwarder_dead_letters_total[1h]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'Within an hour, {{ $labels.forwarder }} on {{ $labels.instance }} has moved about {{ $value | printf "%.0f" }} records to its dead-letter topic'
          runbook_url: "{{ $externalURL }}/user/OPERATIONS.md#streamitforwarderdeadletters"
