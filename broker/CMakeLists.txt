# What a commit log means; to the kernel a built-in plugin.
add_library(streamit_broker STATIC plugin.c options.c locate.c reload.c
  common/broker.c common/metrics.c common/propose.c common/ticker.c common/timeouts.c
  catalog/image.c catalog/access.c catalog/catalog.c catalog/draft.c catalog/elections.c catalog/nodes.c catalog/placement.c catalog/remote_logs.c catalog/topic_limits.c catalog/command.c catalog/topic_config.c
  limits/limits.c limits/admission.c limits/request_context.c limits/authorize.c limits/diskspace.c limits/quota.c
  partition/manager.c partition/partition.c partition/state.c partition/append.c partition/acks.c partition/forward.c partition/role.c partition/replica.c partition/isr.c partition/replica_failure.c partition/watermark_checkpoint.c partition/table.c partition/open_queue.c partition/open.c partition/reopen.c partition/repair.c partition/places.c partition/move.c partition/move_queue.c partition/replica_verify.c partition/stall.c
  partition/producer_id.c partition/producer_state.c partition/transaction_log.c partition/stable.c partition/idempotence.c partition/joins.c partition/refusals.c partition/epochs.c partition/epoch_bump.c partition/discarded.c partition/remote_frame.c partition/remote_base.c partition/reset.c partition/remote.c partition/retention.c partition/cleaner_checkpoint.c partition/timestamp.c
  partition/clock.c
  cluster/cluster.c cluster/membership.c cluster/controller.c cluster/maintenance.c cluster/describe.c cluster/restart_election.c cluster/unclean_recovery.c cluster/peer_service.c cluster/producer_ids.c cluster/state.c cluster/impairment.c cluster/watchdog.c
  users/users.c users/logins.c users/filters.c users/quotas.c
  compaction/compaction.c compaction/cleaner.c compaction/filter.c compaction/offset_map.c compaction/output.c compaction/tombstone_horizon.c compaction/stale_replica.c
  topics/apply.c topics/admin.c topics/validate.c topics/settings.c topics/limits.c topics/create.c topics/alter.c topics/delete.c topics/autocreate.c topics/declared.c topics/applied_index.c topics/describe.c topics/orphans.c topics/metrics.c
  tiering/format.c tiering/store.c tiering/cache.c tiering/read.c tiering/survey.c tiering/commit.c tiering/upload.c tiering/change.c tiering/sweep.c tiering/scan.c tiering/restore.c tiering/inspect.c tiering/tiering.c
  requests/requests.c requests/produce.c requests/produce_offload.c requests/fetch.c requests/fetch_checks.c requests/fetch_copies.c requests/watch.c requests/await.c requests/list_offsets.c requests/timings.c requests/topology.c
  journal/write_queue.c journal/load.c journal/call_queue.c journal/topic.c journal/writer.c
  groups/groups.c groups/memory.c groups/churn.c groups/pattern.c groups/index.c groups/group.c groups/topics.c groups/assign.c groups/admission.c groups/records.c groups/state.c groups/changes.c groups/reply.c groups/matching.c groups/shard.c groups/writer.c groups/staged.c groups/regex.c groups/heartbeat.c groups/offsets.c groups/requests.c groups/log_offsets.c groups/offset_reset.c groups/lag.c groups/cluster_lag.c groups/describe.c
  groups/classic.c groups/classic_records.c groups/classic_shard.c groups/classic_requests.c
  transactions/records.c transactions/ids.c transactions/rules.c transactions/relay.c transactions/markers.c transactions/shard.c transactions/questions.c transactions/requests.c transactions/transactions.c)
target_link_libraries(streamit_broker PRIVATE streamit_flags PkgConfig::PCRE2 PUBLIC streamit_proto_internal lib_limits streamit_batch streamit_engine)

add_subdirectory(tests)
