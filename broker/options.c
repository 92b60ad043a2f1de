/* options.c -- the options of the broker, in the group `broker` of the configuration. */
#include "broker/options.h"

#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "streamit/option_row.h"

#define CONF struct broker_conf

static const struct sti_option *const declared_options[] = {
    STI_OPTION_STRING(struct broker_declared, "name", name, NULL, 0, 0, "Name of the topic.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_INT(struct broker_declared, "partitions", partitions, "0", 0, 1000000, NULL,
                   "Number of partitions; 0: broker.default_partitions."),
    STI_OPTION_INT(struct broker_declared, "replication", replication, "0", 0, 1000, NULL,
                   "Replicas of each partition; 0: broker.default_replication."),
    STI_OPTION_ROW(struct broker_declared, "config", config, STRINGS,
                   "Topic settings, for example \"segment.bytes=1048576\"."),
    STI_OPTION_ROW(struct broker_declared, "where", where, PLACE,
                   "Place of the group in the configuration."),
    NULL};

static const struct sti_option *const own_options[] = {
    STI_OPTION_STRING(CONF, "assignment", groups.assignment, NULL, 1, TOPIC_CONFIG_STORAGE_MAX,
                      "Assignment instance that distributes partitions over the members of "
                      "consumer groups; needed only if several are configured.",
                      .iface = STI_ASSIGNMENT_ID, .flags = STI_OPT_RELOADABLE),
    STI_OPTION_STRING(CONF, "auth", limits.auth, NULL, 0, 64,
                      "Auth plugin that authenticates clients and authorizes requests. Without it, "
                      "everything is allowed.",
                      .iface = STI_AUTH_ID),
    STI_OPTION_INT(
        CONF, "coordinator_log_bytes_max", partitions.coordinator_log_bytes_max, "64M", 0,
        INT64_MAX, "bytes",
        "Limit on the bytes that are not compacted yet in a partition of an internal topic. Beyond "
        "it, a client may write a quarter of this size, and then gets THROTTLED until compaction "
        "advances, for at most a minute. A transaction is aborted if it stays open for over 15 s "
        "after committing offsets, and about this much is written to that partition meanwhile. At "
        "least 64M, or 0 for no limit."),
    STI_OPTION_INT(CONF, "logins_waiting_max", limits.logins_waiting_max, "2048", 1, 65536, NULL,
                   "Limit on logins that wait for their password to be checked. Beyond it, a login "
                   "whose address, network and user name have the most failed and waiting ones "
                   "gets THROTTLED. Logins in a longer queue would time out."),
    STI_OPTION_BOOL(CONF, "auto_create_kafka_only", topics.auto_create_kafka_only, "false",
                    "Apply auto_create_topics only to Kafka clients and those of the gateway, such "
                    "as MQTT and HTTP. The streamit command and "
                    "other gRPC clients then get UNKNOWN_TOPIC for a missing topic."),
    STI_OPTION_INT(CONF, "auto_create_parallel", topics.auto_create_parallel, "64", 1, 10000, NULL,
                   "Limit on the topics that are created on first use at the same time. A client "
                   "that may not alter the cluster gets half. Further requests fail and can be "
                   "retried. This leaves room in the metadata log for elections."),
    STI_OPTION_BOOL(CONF, "auto_create_topics", topics.auto_create_topics, "false",
                    "Create a missing topic, with default settings, when a client produces to it "
                    "or asks for its leader."),
    STI_OPTION_INT(CONF, "compaction_bytes_per_s", compaction.bytes_per_s, "9223372036854775807",
                   1 << 20, INT64_MAX, "bytes",
                   "Limit on the bytes per second that the compaction of one partition reads and "
                   "writes. The disk fills if compaction is slower than the producers."),
    STI_OPTION_INT(CONF, "compaction_interval_ms", compaction.interval_ms, "15000", 10, 86400000,
                   "ms",
                   "How often partitions with cleanup.policy=compact are checked. They are also "
                   "checked when a compaction ends."),
    STI_OPTION_INT(
        CONF, "compaction_memory_bytes", compaction.memory_bytes, "-1", -1, INT64_C(16) << 30,
        "bytes",
        "Memory for the keys of all partitions that are compacted at the same time, 25 bytes per "
        "key, in compaction_parallel + 1 equal parts. A partition takes only what its new records "
        "need. With more keys than fit, it needs several passes." POOL_DEFAULT_HELP),
    STI_OPTION_INT(
        CONF, "compaction_parallel", compaction.parallel, "1", 1, BROKER_COMPACTION_PARALLEL_MAX,
        NULL,
        "Limit on the partitions that are compacted at the same time. One more is compacted if its "
        "topic has another owner; they then share the rate. Each can use a core. A higher value "
        "leaves less memory for each, so the default is that of Kafka."),
    STI_OPTION_BOOL(CONF, "controller_only", cluster.controller_only, "false",
                    "This node gets no partitions. It stores the cluster's metadata and can become "
                    "the controller."),
    STI_OPTION_INT(CONF, "default_partitions", topics.default_partitions, "1", 1, 1000000, NULL,
                   "Partitions of a new topic that does not specify a number."),
    STI_OPTION_INT(CONF, "default_replication", topics.default_replication, "0", 0, 1000, NULL,
                   "Replicas of a new topic that does not specify a number; 0: three, or the "
                   "number of brokers if there are fewer."),
    STI_OPTION_BOOL(CONF, "delete_topics", topics.delete_topics, "true",
                    "Whether clients can delete topics through this node. With false, not even a "
                    "superuser can. Give all nodes the same value."),
    STI_OPTION_INT(
        CONF, "disk_check_interval_ms", limits.disk.check_interval_ms, "1000", 10, 60000, "ms",
        "How often free disk space is checked; four times as often while a disk is low or full."),
    STI_OPTION_INT(CONF, "disk_refuse_bytes", limits.disk.refuse_bytes, "512M", 0, INT64_MAX,
                   "bytes",
                   "Appends and new partitions fail with DISK_FULL while fewer bytes than this are "
                   "free, or less than disk_refuse_percent, whichever is smaller."),
    STI_OPTION_INT(CONF, "disk_refuse_percent", limits.disk.refuse_percent, "5", 0, 100, "%",
                   "Appends and new partitions fail with DISK_FULL while less than this share of a "
                   "storage's file system is free, or less than disk_refuse_bytes, whichever is "
                   "smaller. 0: only when the disk itself is full."),
    STI_OPTION_INT(
        CONF, "disk_slowdown_ms", limits.disk.slowdown_ms, "10000", 0, 3600000, "ms",
        "Appends are slowed more as the disk fills: a producer at full speed needs this long from "
        "the first slowed append to the first refused one. 0: appends are not slowed."),
    STI_OPTION_INT(CONF, "disk_throttle_bytes", limits.disk.throttle_bytes, "1G", 0, INT64_MAX,
                   "bytes",
                   "Appends are slowed while fewer bytes than this are free, or less than "
                   "disk_throttle_percent, whichever is smaller. 0: never."),
    STI_OPTION_INT(CONF, "disk_throttle_percent", limits.disk.throttle_percent, "10", 0, 100, "%",
                   "Appends are slowed while less than this share of a storage's file system is "
                   "free, or less than disk_throttle_bytes, whichever is smaller. 0: never."),
    STI_OPTION_INT(CONF, "fetch_bytes_max", requests.fetch_bytes_max, "55M", 1024, 1 << 30, "bytes",
                   "Limit on the bytes that one fetch request returns."),
    STI_OPTION_INT(
        CONF, "fetch_copy_bytes_max", requests.fetch_copy_bytes_max, "-1", -1, INT64_MAX, "bytes",
        "Limit on the memory that fetches use for lists of aborted transactions, and for copies of "
        "batches that clients have not read yet. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_INT(
        CONF, "fetch_partitions_max", limits.fetch_partitions_max, "0", 0, 100000000, NULL,
        "Limit on the partitions of fetch requests in flight, including waiting ones; further "
        "requests fail with THROTTLED. With authentication, users that hold little may exceed it, "
        "up to about twice. 0: one for each 4 KiB of node.memory_bytes_max, and at least 200,000."),
    STI_OPTION_INT(
        CONF, "fetch_wait_max_ms", requests.fetch_wait_max_ms, "300000", 0, 3600000, "ms",
        "Longest time that a fetch request may wait for records. A waiting request holds memory; "
        "after this time the client gets an empty response and fetches again."),
    STI_OPTION_BOOL(CONF, "follower_reads", requests.follower_reads, "true",
                    "As a leader, send a Kafka consumer with client.rack to an in-sync replica in "
                    "its rack. Kafka: replica.selector.class."),
    STI_OPTION_INT(
        CONF, "group_bytes_max", groups.bytes_max, "-1", -1, INT64_MAX, "bytes",
        "Limit on the memory of the group members that this node coordinates, with their "
        "subscriptions. A member takes about 2 KB. The sessions and locks of queue groups count "
        "too, on the leaders of their partitions. The default has a ceiling, because a new "
        "coordinator must load all members before it serves any. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_INT(
        CONF, "group_initial_rebalance_delay_ms", groups.initial_delay_ms, "300", 0, 3600000, "ms",
        "How long an empty classic group waits for more members after each one that joins, before "
        "its first rebalance. Kafka's clients use classic groups by default. The delay is shorter "
        "than Kafka's 3 s, so that a single consumer starts sooner."),
    STI_OPTION_INT(CONF, "group_members_max", groups.members_max, "10000", 1, 1000000, NULL,
                   "Limit on the members of one consumer group, because a rebalance delays the "
                   "other groups of its coordinator. Beyond it, only a client with less than a "
                   "sixteenth of this number can add one."),
    STI_OPTION_INT(CONF, "group_lookups_max", groups.lookups_max, "768", 0, INT32_MAX, NULL,
                   "Limit on the descriptions, resets and joins of groups that wait for offsets "
                   "from leaders. Further calls fail with THROTTLED, and joins wait. Keep it below "
                   "calls_in_flight_max of the peer plugin. 0: no limit."),
    STI_OPTION_INT(CONF, "group_query_bytes_max", groups.query_bytes_max, "-1", -1, INT64_MAX,
                   "bytes",
                   "Limit on the memory of calls that describe, list or reset consumer groups; "
                   "further calls fail with THROTTLED. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_INT(CONF, "group_rebalance_timeout_ms", groups.rebalance_timeout_ms, "60000", 100,
                   3600000, "ms",
                   "A member that has not released a partition this long after it was revoked is "
                   "removed from its consumer group. Members can request another timeout."),
    STI_OPTION_INT(CONF, "group_session_timeout_max_ms", groups.session_timeout_max_ms, "1800000",
                   100, INT32_MAX, "ms", "Longest session timeout of any member."),
    STI_OPTION_INT(CONF, "group_session_timeout_min_ms", groups.session_timeout_min_ms, "1000", 100,
                   3600000, "ms", "Shortest session timeout of any member."),
    STI_OPTION_INT(
        CONF, "group_session_timeout_ms", groups.session_timeout_ms, "0", 0, 3600000, "ms",
        "A member of a consumer group that has not polled for this long is removed. 0: 45 s for "
        "Kafka members with group.protocol=consumer, and 10 s for gRPC members. gRPC members can "
        "request another timeout, and classic members always do."),
    STI_OPTION_INT(
        CONF, "inflate_bytes_max", requests.inflate_bytes_max, "256M", 1, INT64_MAX, "bytes",
        "When the batches of one produce request have decompressed to this many bytes, its "
        "remaining batches fail with THROTTLED. A Kafka request pauses instead, and continues "
        "until produce_timeout_ms. This keeps a small request from occupying a thread for long."),
    STI_OPTION_INT(CONF, "inflight_bytes_max", limits.inflight_bytes_max, "-1", -1, INT64_MAX,
                   "bytes",
                   "Limit on the bytes of produce requests in flight; further requests wait, or "
                   "fail with THROTTLED. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_INT(CONF, "inline_append_bytes_max", partitions.inline_append_bytes_max, "128K", 0,
                   1 << 20, "bytes",
                   "Produce requests for at most 8 partitions, and replicated records, of up to "
                   "this size may be appended on the thread of their connection, if no other "
                   "append is in progress and no sync is required; 0: never."),
    STI_OPTION_INT(CONF, "leader_rebalance_interval_ms", cluster.leader_rebalance_interval_ms,
                   "60000", 0, 86400000, "ms",
                   "How often the controller moves leadership back to the preferred leaders, which "
                   "lose it when they restart. 0: never; use `topic elect-leaders`. Kafka: "
                   "auto.leader.rebalance.enable and leader.imbalance.check.interval.seconds."),
    STI_OPTION_BOOL(
        CONF, "limit_topic_settings", topics.limit_topic_settings, "true",
        "Clients that may not alter the cluster cannot choose another storage, or topic settings "
        "that cause very many segments or slow requests. docs/guides/limits.md has the ranges."),
    STI_OPTION_STRING(CONF, "metadata", metadata, NULL, 1, TOPIC_CONFIG_STORAGE_MAX,
                      "Metadata instance to use; needed only if several are configured.",
                      .iface = STI_METADATA_ID),
    STI_OPTION_INT(CONF, "metrics_topics_max", topics.metrics_topics_max, "2000", 0, 100000, NULL,
                   "Topics with metrics of their own; all others are summed under topic=\"*\". The "
                   "same number limits the pairs of group and topic; groups with members come "
                   "first. Clients get equal shares. It also limits the queue groups with metrics "
                   "of their own. Each topic adds about 700 bytes to a scrape."),
    STI_OPTION_INT(CONF, "move_bytes_per_s", partitions.move_bytes_per_s, "128M", 1 << 20,
                   INT64_MAX, "bytes",
                   "Limit on the bytes per second that this node copies when it moves a topic to "
                   "another storage instance. It must be above the rate of the busiest partition. "
                   "The default leaves a part of the disks' bandwidth to clients."),
    STI_OPTION_STRING(CONF, "objects", tiering.objects, NULL, 1, TOPIC_CONFIG_STORAGE_MAX,
                      "Objects instance that stores the old records of tiered topics; needed only "
                      "if several are configured. All nodes must reach the same store.",
                      .iface = STI_OBJECTS_ID, .flags = STI_OPT_RELOADABLE),
    STI_OPTION_BOOL(CONF, "offsets_keep_expired", groups.keeps_expired, "true",
                    "Keep expired offsets until their topic has deleted these positions, or "
                    "memory is short. Lists leave them out. false: delete them at once, as Kafka "
                    "does."),
    STI_OPTION_INT(CONF, "offsets_partitions", groups.partitions, "16", 1,
                   BROKER_OFFSETS_PARTITIONS_MAX, NULL,
                   "Partitions of the internal topic __consumer_offsets. Only used when the topic "
                   "is created. At most this many nodes coordinate groups; each partition costs "
                   "files and up to 16 MiB that are not compacted."),
    STI_OPTION_INT(CONF, "offsets_retention_ms", groups.retention_ms, "2592000000", 1000, INT64_MAX,
                   "ms",
                   "The offsets of a consumer group expire when it has had no members and "
                   "committed nothing for this long. So do its offsets in a topic that no member "
                   "has read for this long. See offsets_keep_expired."),
    STI_OPTION_INT(
        CONF, "opening_parallel", partitions.opening_parallel, "0", 0, 64, NULL,
        "Partitions opened at the same time after a start; one place is reserved for partitions "
        "that clients are waiting for. If the topics of one owner have all places, others get one "
        "more. 0: number of cores plus 1, and at least 12 for new partitions."),
    STI_OPTION_INT(
        CONF, "opening_wait_max_ms", partitions.opening_wait_max_ms, "10000", 1, 3600000, "ms",
        "Longest time that a request waits for a partition that is still being opened, before it "
        "fails with UNAVAILABLE. Clients then retry, before their own timeout."),
    STI_OPTION_INT(CONF, "partitions_max", topics.partitions_max, "0", 0, 10000000, NULL,
                   "Limit on the partitions of all topics of the cluster. 0: one for each 8 KiB of "
                   "node.memory_bytes_max, because a node may get a replica of each."),
    STI_OPTION_INT(
        CONF, "partitions_per_client_max", topics.partitions_per_client_max, "-1", -1, 10000000,
        NULL,
        "Limit on the partitions of the topics that one client has created, unless it may alter "
        "the cluster; 0: no limit. -1: node.client_share_percent of partitions_max."),
    STI_OPTION_INT(
        CONF, "partitions_per_topic_max", topics.partitions_per_topic_max, "20000", 1, 1000000,
        NULL,
        "Limit on the partitions of one topic. Each change of a leader copies the metadata of the "
        "whole topic, and one request of a consumer must be able to name all its partitions."),
    STI_OPTION_STRING(
        CONF, "peer", cluster.peer, NULL, 1, TOPIC_CONFIG_STORAGE_MAX,
        "Peer instance for calls to other nodes; needed only if several are configured.",
        .iface = STI_PEER_ID),
    STI_OPTION_INT(CONF, "produce_timeout_ms", requests.produce_timeout_ms, "30000", 1, 3600000,
                   "ms", "Timeout of produce requests that do not specify one."),
    STI_OPTION_INT(
        CONF, "producer_state_bytes_max", partitions.producer_bytes_max, "-1", -1, INT64_MAX,
        "bytes",
        "Limit on the memory in which all partitions remember idempotent producers, about 140 "
        "bytes for each producer and partition. Above half of its limit, the producers of a client "
        "are forgotten after 5 idle minutes. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_BOOL(CONF, "queue_keep_failed", groups.keeps_failed, "true",
                    "Keep a record that a queue group gives up as failed, unless a dead letter "
                    "takes its place. false: drop it, as Kafka does."),
    STI_OPTION_INT(CONF, "quota_entities_max", limits.quota.entities_max, "10000", 64, 10000000,
                   NULL,
                   "Limit on the client IDs, and on the principals, whose usage is tracked. Beyond "
                   "it, the one that was idle for the longest time is forgotten."),
    STI_OPTION_INT(
        CONF, "quota_window_ms", limits.quota.window_ms, "1000", 1, 3600000, "ms",
        "Allowed burst: a client that was idle may use the quota of this time at once. It is "
        "shorter than Kafka's 11 s, so that a burst delays other clients only briefly.",
        .flags = STI_OPT_RELOADABLE),
    STI_OPTION_ROW(CONF, "quotas", limits.quota.rules, TABLE,
                   "Quotas of client IDs and principals. Requests beyond a quota fail with "
                   "THROTTLED and the time to wait before a retry.",
                   .flags = STI_OPT_RELOADABLE, .nested = quota_rule_options,
                   .nested_size = sizeof(struct quota_rule)),
    STI_OPTION_STRING(CONF, "rack", cluster.rack, "", 0, 64,
                      "Rack, zone or machine of this node. The replicas of a partition are spread "
                      "over as many racks as possible."),
    STI_OPTION_INT(CONF, "remote_cache_bytes", tiering.cache_bytes, "-1", -1, INT64_C(1) << 40,
                   "bytes",
                   "Memory for records that are read from the object store, at least 1M. It is "
                   "given back when nobody reads them." POOL_DEFAULT_HELP),
    STI_OPTION_INT(CONF, "remote_delete_delay_ms", tiering.delete_delay_ms, "10m", 10, 86400000,
                   "ms",
                   "How long objects stay in the store after retention has dropped them, so that "
                   "reads and restores in progress can end. A deleted topic is checked again after "
                   "6 times this delay, and an idle partition after 144 times."),
    STI_OPTION_INT(CONF, "remote_uploads_max", tiering.uploads_max, "10", 1, 64, NULL,
                   "Limit on the partitions that upload at the same time. Each holds up to 128 MiB "
                   "of its log in the page cache."),
    STI_OPTION_INT(CONF, "reopen_max_ms", partitions.reopen_max_ms, "60000", 1, 86400000, "ms",
                   "Longest time between two attempts to open a partition that is offline; see "
                   "reopen_min_ms."),
    STI_OPTION_INT(
        CONF, "reopen_min_ms", partitions.reopen_min_ms, "1000", 0, 3600000, "ms",
        "Time until a partition that is offline after a failed write, sync or open is opened "
        "again; doubled after each failure. 0: only after a restart of the node, which then also "
        "applies to failed removals of logs and failed syncs for moves."),
    STI_OPTION_INT(CONF, "repair_after_ms", cluster.repair_after_ms, "15m", 0, INT32_MAX, "ms",
                   "A replica that has failed for this long is replaced on another node. A slow "
                   "one has not failed. 0: never, and replicas also stay on disks that are nearly "
                   "full. The controller's value applies, so set it on all nodes.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "replica_compare_interval_ms", partitions.compare_interval_ms, "86400000",
                   0, 31536000000, "ms",
                   "How often replicas are compared with their leaders by their stored checksums. "
                   "A difference is logged as replica_differs. 0: never."),
    STI_OPTION_STRING(CONF, "replication", replication, NULL, 1, TOPIC_CONFIG_STORAGE_MAX,
                      "Replication instance to use; needed only if several are configured.",
                      .iface = STI_REPLICATION_ID),
    STI_OPTION_INT(CONF, "retained_bytes_max", limits.retained_bytes_max, "-1", -1, INT64_MAX,
                   "bytes",
                   "Limit on the memory of what stays on this node after its clients have gone: "
                   "groups (1 KB each), their offsets (100 bytes for each partition, plus "
                   "metadata) and transactional ids (400 bytes). At its share, a client can add no "
                   "groups or ids, but its existing ones keep working. The default is at least "
                   "group_bytes_max plus transaction_bytes_max. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_INT(CONF, "retention_check_interval_ms", partitions.retention_check_interval_ms,
                   "300000", 10, 86400000, "ms", "How often retention is applied."),
    STI_OPTION_INT(CONF, "retention_clock_settle_ms", partitions.retention_clock_settle_ms,
                   "600000", 0, 86400000, "ms",
                   "After the system clock jumps by more than a minute, deletion by time pauses "
                   "until the clock has been steady for this long; 0: no pause."),
    STI_OPTION_INT(
        CONF, "session_timeout_ms", cluster.session_timeout_ms, "2000", 100, 600000, "ms",
        "A node that does not answer the controller for this long is considered failed, and other "
        "nodes become leaders of its partitions. The end of a process is detected at once. It is "
        "shorter than Kafka's 9 s, because these partitions take no records meanwhile. Raise it if "
        "machines or the network can pause for longer."),
    STI_OPTION_INT(
        CONF, "slow_request_ms", requests.slow_request_ms, "1000", 0, 3600000, "ms",
        "Produce and fetch requests that take this long are logged as slow_request with the time "
        "of each stage. Time spent waiting for records does not count. 0: never."),
    STI_OPTION_ROW(CONF, "topics", topics.declared, TABLE,
                   "Topics that are created if they are missing. An existing topic is changed only "
                   "to keep what its declaration keeps; other differences are logged as warnings.",
                   .flags = STI_OPT_ROOT | STI_OPT_RELOADABLE, .nested = declared_options,
                   .nested_size = sizeof(struct broker_declared)),
    STI_OPTION_INT(
        CONF, "topics_max", topics.topics_max, "0", 0, 10000000, NULL,
        "Limit on the number of topics. 0: one for each 16 KiB of node.memory_bytes_max."),
    STI_OPTION_INT(CONF, "topics_per_client_max", topics.topics_per_client_max, "-1", -1, 10000000,
                   NULL,
                   "Limit on the topics that one client has created, unless it may alter the "
                   "cluster; 0: no limit. -1: node.client_share_percent of topics_max."),
    STI_OPTION_INT(CONF, "transaction_bytes_max", transactions.bytes_max, "-1", -1, INT64_MAX,
                   "bytes",
                   "Limit on the memory of the open transactions that this node coordinates: 1 KiB "
                   "for each of their partitions. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_INT(CONF, "transaction_timeout_max_ms", transactions.timeout_max_ms, "3600000", 1,
                   INT32_MAX, "ms",
                   "Longest transaction timeout that a producer can request. An open transaction "
                   "delays consumers with read_committed for up to this time."),
    STI_OPTION_INT(CONF, "transactional_id_expiration_ms", transactions.expiration_ms, "604800000",
                   1000, INT64_MAX, "ms",
                   "A transactional id is forgotten when it has had no transaction for this long."),
    STI_OPTION_INT(CONF, "transactions_aborted_cached_max", partitions.transactions_aborted_max,
                   "10000", 2, 1000000, NULL,
                   "Aborted transactions that each partition keeps in memory. Beyond it, some "
                   "fetches with read_committed also read batch headers."),
    STI_OPTION_INT(CONF, "transactions_per_partition_max", partitions.transactions_open_max,
                   "10000", 1, 100000, NULL,
                   "Limit on the open transactions in one partition, whose replicas all keep them "
                   "in memory; more get THROTTLED. The last eighth is for clients that have few."),
};

enum { OWN_OPTIONS = countof(own_options), DEFAULT_HELP_SIZE = 160 };

const struct sti_option *broker_options[OWN_OPTIONS + TOPIC_SETTINGS_MAX + 1];

/* Make the option for the node's default of a topic setting. It points to `help`. */
static struct sti_option default_option(const struct topic_setting *setting,
                                        char help[DEFAULT_HELP_SIZE])
{
    struct sti_option option = {.struct_size = sizeof option,
                                .type = STI_OPT_INT,
                                .key = setting->option,
                                .offset = offsetof(CONF, defaults) + setting->node_offset,
                                .def = setting->def,
                                .min = setting->min,
                                .max = setting->max,
                                .unit = setting->unit,
                                .help = help};
    const char *detail = "";

    if (setting->type == SETTING_WORD) {
        option.type = STI_OPT_ENUM;
        option.choices = setting->words;
    } else if (setting->type == SETTING_NAME) {
        option.type = STI_OPT_STRING;
        option.min = 1;
        option.max = TOPIC_CONFIG_STORAGE_MAX;
        option.iface = STI_STORAGE_ID;
        option.flags = STI_OPT_RELOADABLE;
        detail = ": the storage instance of new topics";
    }

    snprintf(help, DEFAULT_HELP_SIZE, "Default of the topic setting %.80s%s.", setting->key,
             detail);
    return option;
}

/* This runs before main, because the kernel reads a plugin's options before it calls the plugin. */
__attribute__((constructor)) static void options_init(void)
{
    static struct sti_option defaults[TOPIC_SETTINGS_MAX];
    static char helps[TOPIC_SETTINGS_MAX][DEFAULT_HELP_SIZE];
    int count = 0;

    for (int i = 0; i < OWN_OPTIONS; i++) {
        broker_options[count++] = own_options[i];
    }

    for (int i = 0; i < topic_setting_count; i++) {
        if (topic_settings[i].option != NULL) {
            defaults[i] = default_option(&topic_settings[i], helps[i]);
            broker_options[count++] = &defaults[i];
        }
    }
}

/* Returns the value of an option as text, possibly in `number`. NULL for a list or no value. */
static const char *option_text(const struct broker_conf *conf, const struct sti_option *option,
                               char number[UNITS_TEXT_MAX])
{
    const void *at = (const char *)conf + option->offset;

    switch (option->type) {
    case STI_OPT_INT:
        units_text(NULL, *(const int64_t *)at, number);
        return number;
    case STI_OPT_BOOL:
        return *(const bool *)at ? "true" : "false";
    case STI_OPT_ENUM:
        return option->choices[*(const int32_t *)at];
    case STI_OPT_STRING:
        return *(const char *const *)at;
    default:
        return NULL;
    }
}

/* Describe an option. `out` may point into `numbers`. */
static void option_describe(struct broker *broker, const struct sti_option *option,
                            char numbers[2][UNITS_TEXT_MAX], struct sti_topic_config *out)
{
    const struct broker_conf *conf =
        (const void *)((const char *)broker->defaults - offsetof(struct broker_conf, defaults));
    const char *value = option_text(conf, option, numbers[0]), *def = option->def;
    int64_t number;

    if (option->type == STI_OPT_INT && def != NULL && units_parse(option->unit, def, &number)) {
        if (option->offset == offsetof(struct broker_conf, topics.default_replication) &&
            conf->topics.default_replication == 0) { /* show what 0 stands for */
            const struct catalog_image *image = catalog_get(broker->catalog);
            number = broker_topic_default_replication(broker, image);
            catalog_unref(image);
            value = numbers[1];
        }

        units_text(NULL, number, numbers[1]);
        def = numbers[1];
    }

    bool is_set = value != NULL && (def == NULL || strcmp(value, def) != 0);
    *out = (struct sti_topic_config){
        .struct_size = sizeof *out,
        .source = is_set ? STI_CONFIG_NODE : STI_CONFIG_DEFAULT,
        .key = option->key,
        .value = value,
        .help = option->help,
        .values = {[STI_CONFIG_DEFAULT] = def, [STI_CONFIG_NODE] = is_set ? value : NULL}};
}

int broker_describe_options(void *self, const struct sti_request *request,
                            void (*visit)(void *arg, const struct sti_topic_config *option),
                            void *arg, struct sti_err *err)
{
    struct broker *broker = self;
    uint32_t retry_after_ms;

    int rc = broker_request_enter(broker, request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc == STI_OK) {
        rc = broker_authorize(broker, request, STI_OP_DESCRIBE_CONFIGS, "", err);
    }

    for (const struct sti_option *const *at = broker_options; rc == STI_OK && *at != NULL; at++) {
        char numbers[2][UNITS_TEXT_MAX];
        struct sti_topic_config option;
        option_describe(broker, *at, numbers, &option);
        if (option.value != NULL && ((*at)->flags & STI_OPT_SECRET) == 0) {
            visit(arg, &option);
        }
    }

    return rc;
}

/* ---- options without effect ----------------------------------------------------------------- */

/* Log a warning if an option differs from its default. */
static void warn_if_set(struct broker *broker, const char *key, const char *reason)
{
    const struct sti_option *const *at = broker_options;
    while (*at != NULL && strcmp((*at)->key, key) != 0) {
        at++;
    }
    STI_ASSERT(*at != NULL);

    char numbers[2][UNITS_TEXT_MAX];
    struct sti_topic_config option;
    option_describe(broker, *at, numbers, &option);
    if (option.source == STI_CONFIG_DEFAULT) {
        return;
    }

    char name[80];
    snprintf(name, sizeof name, "broker.%s", key);
    sti_log(broker->host, STI_LOG_WARN | STI_LOG_EVERY, "option_ignored",
            "the value of an option has no effect", STI_F_STR("option", name),
            STI_F_STR("reason", reason));
}

void broker_options_warn(struct broker *broker, const struct broker_conf *conf)
{
    static const char *const for_clusters[] = {"controller_only", "follower_reads",
                                               "leader_rebalance_interval_ms", "repair_after_ms",
                                               "replica_compare_interval_ms"};
    const struct broker_groups_conf *groups = &conf->groups;

    for (size_t i = 0; !broker->clustered && i < countof(for_clusters); i++) {
        warn_if_set(broker, for_clusters[i], "this node is standalone");
    }

    if (groups->session_timeout_min_ms > groups->session_timeout_max_ms) {
        const char *reason = "group_session_timeout_min_ms exceeds group_session_timeout_max_ms";
        warn_if_set(broker, "group_session_timeout_min_ms", reason);
        warn_if_set(broker, "group_session_timeout_max_ms", reason);
    }
    if (groups->session_timeout_ms < groups->session_timeout_min_ms ||
        groups->session_timeout_ms > groups->session_timeout_max_ms) {
        warn_if_set(broker, "group_session_timeout_ms",
                    "it is not between group_session_timeout_min_ms and "
                    "group_session_timeout_max_ms");
    }

    if (conf->partitions.reopen_min_ms > conf->partitions.reopen_max_ms) {
        warn_if_set(broker, "reopen_min_ms", "reopen_max_ms is shorter");
    }
}
