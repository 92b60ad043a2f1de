# What a commit log means; to the kernel a built-in plugin.
add_library(streamit_broker STATIC plugin.c options.c
  common/broker.c common/metrics.c common/ticker.c common/timeouts.c
  catalog/image.c catalog/access.c catalog/catalog.c catalog/elections.c catalog/nodes.c catalog/placement.c catalog/command.c catalog/settings.c
  limits/limits.c limits/admission.c limits/context.c limits/rights.c limits/diskspace.c limits/quota.c
  partition/partitions.c partition/partition.c partition/append.c partition/acks.c partition/role.c partition/replica.c partition/isr.c partition/faults.c partition/marks.c partition/table.c partition/opening.c partition/open.c partition/reopen.c partition/repair.c partition/compare.c
  partition/producers.c partition/sequences.c partition/epochs.c partition/raise.c partition/retention.c partition/compacted.c partition/timestamp.c
  cluster/cluster.c cluster/membership.c cluster/controller.c cluster/change.c cluster/describe.c cluster/doubtful.c cluster/ping.c cluster/producer_ids.c
  users/access.c users/logins.c
  compaction/compaction.c compaction/run.c compaction/sieve.c compaction/keys.c compaction/output.c compaction/agreed.c
  topics/topics.c topics/admin.c topics/autocreate.c topics/declared.c topics/done.c topics/describe.c topics/orphans.c topics/series.c
  requests/requests.c requests/produce.c requests/fetch.c requests/await.c requests/offsets.c requests/timings.c
  groups/groups.c groups/group.c groups/records.c groups/shard.c groups/load.c groups/journal.c groups/calls.c groups/positions.c groups/begin.c groups/lag.c groups/describe.c groups/topic.c)
target_link_libraries(streamit_broker PRIVATE streamit_flags streamit_proto_internal PUBLIC lib_base streamit_batch)

add_subdirectory(tests)
