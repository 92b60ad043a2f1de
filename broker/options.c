/* options.c -- the options of the broker, in the group `broker` of the configuration. */
#include "broker/options.h"

#define AT(field)          offsetof(struct brk_conf, field)
#define DECLARED_AT(field) offsetof(struct brk_declared, field)
#define OPT_INT(name, at, default_text, low, high, of, text)                                       \
    static const struct sti_option opt_##name = {.struct_size = sizeof(struct sti_option),         \
                                                 .key = #name,                                     \
                                                 .type = STI_OPT_INT,                              \
                                                 .offset = AT(at),                                 \
                                                 .def = default_text,                              \
                                                 .min = low,                                       \
                                                 .max = high,                                      \
                                                 .unit = of,                                       \
                                                 .help = text}

/* The node's defaults of the settings of a topic. */
#define OPT_SETTING(key, field, def, low, high, of, help)                                          \
    OPT_INT(field, defaults.field, def, low, high, of, "Default of the topic setting " key ".");
#define OPT_WORD(topic_key, name, default_text, words, text)                                       \
    static const struct sti_option opt_##name = {.struct_size = sizeof(struct sti_option),         \
                                                 .key = #name,                                     \
                                                 .type = STI_OPT_ENUM,                             \
                                                 .offset = AT(defaults.name),                      \
                                                 .def = default_text,                              \
                                                 .choices = words,                                 \
                                                 .help = "Default of the topic setting " topic_key \
                                                         "."};
#define OPT_NAME(topic_key, name, default_text, text)                                              \
    static const struct sti_option opt_##name = {.struct_size = sizeof(struct sti_option),         \
                                                 .key = #name,                                     \
                                                 .type = STI_OPT_STRING,                           \
                                                 .offset = AT(defaults.name),                      \
                                                 .def = default_text,                              \
                                                 .min = 1,                                         \
                                                 .max = TOPIC_CONFIG_STORAGE_MAX,                  \
                                                 .iface = STI_STORAGE_ID,                          \
                                                 .help = "Default of the topic setting " topic_key \
                                                         ": the storage instance of new topics."};
TOPIC_CONFIG_ROWS(OPT_SETTING, OPT_WORD, OPT_NAME, TOPIC_CONFIG_ROW_NONE, TOPIC_CONFIG_ROW_NONE,
                  TOPIC_CONFIG_ROW_NONE)

static const struct sti_option declared_where = {.struct_size = sizeof(struct sti_option),
                                                 .key = "where",
                                                 .type = STI_OPT_PLACE,
                                                 .offset = DECLARED_AT(where),
                                                 .help =
                                                     "Place of the group in the configuration."};
static const struct sti_option declared_name = {.struct_size = sizeof(struct sti_option),
                                                .key = "name",
                                                .type = STI_OPT_STRING,
                                                .offset = DECLARED_AT(name),
                                                .flags = STI_OPT_REQUIRED,
                                                .help = "Name of the topic."};
static const struct sti_option declared_partitions = {
    .struct_size = sizeof(struct sti_option),
    .key = "partitions",
    .type = STI_OPT_INT,
    .offset = DECLARED_AT(partitions),
    .def = "0",
    .max = 1000000,
    .help = "Number of partitions; 0: broker.default_partitions."};
static const struct sti_option declared_replication = {
    .struct_size = sizeof(struct sti_option),
    .key = "replication",
    .type = STI_OPT_INT,
    .offset = DECLARED_AT(replication),
    .def = "0",
    .max = 1000,
    .help = "Replicas of each partition; 0: broker.default_replication."};
static const struct sti_option declared_config = {
    .struct_size = sizeof(struct sti_option),
    .key = "config",
    .type = STI_OPT_STRINGS,
    .offset = DECLARED_AT(config),
    .help = "Topic settings, for example \"segment.bytes=1048576\"."};
static const struct sti_option *const declared_options[] = {
    &declared_name,   &declared_partitions, &declared_replication,
    &declared_config, &declared_where,      NULL};
static const struct sti_option opt_topics = {
    .struct_size = sizeof(struct sti_option),
    .key = "topics",
    .type = STI_OPT_TABLE,
    .offset = AT(topics.declared),
    .flags = STI_OPT_ROOT,
    .nested = declared_options,
    .nested_size = sizeof(struct brk_declared),
    .help = "Topics that are created at the start of the node if they are missing. "
            "Existing topics are never changed; differences are logged as warnings."};
static const struct sti_option opt_auto_create_topics = {
    .struct_size = sizeof(struct sti_option),
    .key = "auto_create_topics",
    .type = STI_OPT_BOOL,
    .offset = AT(topics.auto_create_topics),
    .def = "false",
    .help = "Create a missing topic, with default settings, when a client produces to "
            "it or asks for its leader."};
OPT_INT(auto_create_parallel, topics.auto_create_parallel, "64", 1, 10000, NULL,
        "Limit on the topics that are created on first use at the same time. Further requests fail "
        "and can be retried.");
#define OPT_INSTANCE(name, id, text)                                                               \
    static const struct sti_option opt_##name = {.struct_size = sizeof(struct sti_option),         \
                                                 .key = #name,                                     \
                                                 .type = STI_OPT_STRING,                           \
                                                 .offset = AT(name),                               \
                                                 .min = 1,                                         \
                                                 .max = TOPIC_CONFIG_STORAGE_MAX,                  \
                                                 .iface = id,                                      \
                                                 .help = text}
OPT_INSTANCE(metadata, STI_METADATA_ID,
             "Metadata instance to use; needed only if several are configured.");
OPT_INSTANCE(replication, STI_REPLICATION_ID,
             "Replication instance to use; needed only if several are configured.");

static const struct sti_option opt_peer = {
    .struct_size = sizeof(struct sti_option),
    .key = "peer",
    .type = STI_OPT_STRING,
    .offset = AT(cluster.peer),
    .min = 1,
    .max = TOPIC_CONFIG_STORAGE_MAX,
    .iface = STI_PEER_ID,
    .help = "Peer instance for calls to other nodes; needed only if several are configured."};
static const struct sti_option opt_rack = {
    .struct_size = sizeof(struct sti_option),
    .key = "rack",
    .type = STI_OPT_STRING,
    .offset = AT(cluster.rack),
    .def = "",
    .max = 64,
    .help = "Rack, zone or machine of this node. The replicas of a partition are spread over as "
            "many racks as possible."};
static const struct sti_option opt_controller_only = {
    .struct_size = sizeof(struct sti_option),
    .key = "controller_only",
    .type = STI_OPT_BOOL,
    .offset = AT(cluster.controller_only),
    .def = "false",
    .help = "This node gets no partitions. It stores the cluster's metadata and can become the "
            "controller."};
OPT_INT(leader_rebalance_interval_ms, cluster.leader_rebalance_interval_ms, "60000", 0, 86400000,
        "ms",
        "How often the controller moves leadership back to the preferred leaders, which lose it "
        "when they restart. 0: never; use elect-leaders instead. Kafka: "
        "auto.leader.rebalance.enable and leader.imbalance.check.interval.seconds.");
OPT_INT(session_timeout_ms, cluster.session_timeout_ms, "2000", 100, 600000, "ms",
        "A node that does not answer the controller for this long is considered failed, and other "
        "nodes become leaders of its partitions. The end of a process is detected at once.");

static const struct sti_option opt_assignment = {
    .struct_size = sizeof(struct sti_option),
    .key = "assignment",
    .type = STI_OPT_STRING,
    .offset = AT(groups.assignment),
    .min = 1,
    .max = TOPIC_CONFIG_STORAGE_MAX,
    .iface = STI_ASSIGNMENT_ID,
    .help = "Assignment instance that distributes partitions over the members of consumer groups; "
            "needed only if several are configured."};
OPT_INT(
    offsets_partitions, groups.partitions, "16", 1, BRK_OFFSETS_PARTITIONS_MAX, NULL,
    "Partitions of the internal topic __consumer_offsets. Only used when the topic is created.");
OPT_INT(offsets_retention_ms, groups.retention_ms, "2592000000", 1000, INT64_MAX, "ms",
        "The offsets of a consumer group are deleted when it has had no members and committed "
        "nothing for this long.");
OPT_INT(group_members_max, groups.members_max, "10000", 1, 1000000, NULL,
        "Limit on the members of one consumer group.");
OPT_INT(groups_per_partition_max, groups.groups_max, "10000", 1, 100000000, NULL,
        "Limit on the consumer groups in each partition of __consumer_offsets.");
OPT_INT(group_session_timeout_ms, groups.session_timeout_ms, "10000", 100, 3600000, "ms",
        "A member of a consumer group that has not polled for this long is removed. Members can "
        "request another timeout.");
OPT_INT(group_session_timeout_min_ms, groups.session_timeout_min_ms, "1000", 100, 3600000, "ms",
        "Shortest session timeout that a member can request.");
OPT_INT(group_session_timeout_max_ms, groups.session_timeout_max_ms, "1800000", 100, 86400000, "ms",
        "Longest session timeout that a member can request.");
OPT_INT(group_rebalance_timeout_ms, groups.rebalance_timeout_ms, "60000", 100, 3600000, "ms",
        "A member that has not released a partition this long after it was revoked is removed from "
        "its consumer group. Members can request another timeout.");

OPT_INT(default_partitions, topics.default_partitions, "1", 1, 1000000, NULL,
        "Partitions of a new topic that does not specify a number.");
OPT_INT(default_replication, topics.default_replication, "1", 1, 1000, NULL,
        "Replicas of a new topic that does not specify a number.");
OPT_INT(partitions_per_topic_max, topics.partitions_per_topic_max, "1000", 1, 1000000, NULL,
        "Limit on the partitions of one topic.");
OPT_INT(partitions_max, topics.partitions_max, "20000", 1, 10000000, NULL,
        "Limit on the partitions of all topics.");
OPT_INT(topics_max, topics.topics_max, "10000", 1, 10000000, NULL,
        "Limit on the number of topics.");
OPT_INT(inflight_bytes_max, limits.inflight_bytes_max, "64M", 1, INT64_MAX, "bytes",
        "Limit on the bytes of produce requests in flight; further requests fail with THROTTLED.");
OPT_INT(metrics_topics_max, topics.metrics_topics_max, "200", 0, 100000, NULL,
        "Topics with metrics of their own; all others are summed under topic=\"*\".");
OPT_INT(slow_request_ms, requests.slow_request_ms, "1000", 0, 3600000, "ms",
        "Produce and fetch requests that take this long are logged as slow_request with the time "
        "of each stage. Time spent waiting for records does not count. 0: never.");
OPT_INT(fetch_partitions_max, limits.fetch_partitions_max, "200000", 1, 100000000, NULL,
        "Limit on the partitions of fetch requests in flight, including waiting "
        "ones; further requests fail with THROTTLED.");
OPT_INT(inflight_share_percent, limits.inflight_share_percent, "100", 0, 10000, "%",
        "Share of the unused part of inflight_bytes_max and fetch_partitions_max that one "
        "connection may use. At 100, a single connection can use half of the limit, and two can "
        "use a third each. 0: no limit.");
OPT_INT(inline_append_bytes_max, partitions.inline_append_bytes_max, "16K", 0, 1 << 20, "bytes",
        "Produce requests and replicated records up to this size may be appended on "
        "the thread of their connection, if no other append is in progress and no "
        "sync is required; 0: never.");
OPT_INT(produce_timeout_ms, requests.produce_timeout_ms, "30000", 1, 3600000, "ms",
        "Timeout of produce requests that do not specify one.");
OPT_INT(fetch_bytes_max, requests.fetch_bytes_max, "55M", 1024, 1 << 30, "bytes",
        "Limit on the bytes that one fetch request returns.");
OPT_INT(fetch_wait_max_ms, requests.fetch_wait_max_ms, "300000", 0, 3600000, "ms",
        "Longest time that a fetch request may wait for records.");
OPT_INT(opening_parallel, partitions.opening_parallel, "0", 0, 64, NULL,
        "Partitions opened at the same time after a start; one place is reserved "
        "for partitions that clients are waiting for. 0: number of cores plus 1.");
OPT_INT(opening_wait_max_ms, partitions.opening_wait_max_ms, "10000", 1, 3600000, "ms",
        "Longest time that a request waits for a partition that is still being "
        "opened, before it fails with UNAVAILABLE.");
OPT_INT(reopen_min_ms, partitions.reopen_min_ms, "1000", 0, 3600000, "ms",
        "Time until a partition that is offline after a failed write, sync or open "
        "is opened again; doubled after each failure. 0: only after a restart of "
        "the node.");
OPT_INT(
    reopen_max_ms, partitions.reopen_max_ms, "60000", 1, 86400000, "ms",
    "Longest time between two attempts to open a partition that is offline; see reopen_min_ms.");
OPT_INT(replica_compare_interval_ms, partitions.compare_interval_ms, "86400000", 0, 31536000000,
        "ms",
        "How often replicas are compared with their leaders by their stored checksums. A "
        "difference is logged as replica_differs. 0: never.");
OPT_INT(compaction_bytes_per_s, compaction.bytes_per_s, "64M", 1 << 20, INT64_MAX, "bytes",
        "Limit on the bytes per second that the compaction of one partition reads and writes.");
OPT_INT(compaction_interval_ms, compaction.interval_ms, "15000", 10, 86400000, "ms",
        "How often partitions with cleanup.policy=compact are checked while no compaction runs.");
OPT_INT(compaction_memory_bytes, compaction.memory_bytes, "24M", 1 << 16, INT64_C(16) << 30,
        "bytes",
        "Memory for the keys of all partitions that are compacted at the same time, 25 bytes per "
        "key. A partition with more keys needs several passes.");
OPT_INT(compaction_parallel, compaction.parallel, "1", 1, 64, NULL,
        "Limit on the partitions that are compacted at the same time.");
OPT_INT(retention_check_interval_ms, partitions.retention_check_interval_ms, "300000", 10, 86400000,
        "ms", "How often retention is applied.");
OPT_INT(retention_clock_settle_ms, partitions.retention_clock_settle_ms, "600000", 0, 86400000,
        "ms",
        "After a jump of the system clock, retention by time pauses until the "
        "clock has been steady for this long; 0: no pause.");

OPT_INT(disk_throttle_percent, limits.disk.throttle_percent, "10", 0, 100, "%",
        "Appends are slowed while less than this share of a storage's file system is free, or less "
        "than disk_throttle_bytes, whichever is smaller. 0: never.");
OPT_INT(disk_throttle_bytes, limits.disk.throttle_bytes, "1G", 0, INT64_MAX, "bytes",
        "Appends are slowed while fewer bytes than this are free, or less than "
        "disk_throttle_percent, whichever is smaller. 0: never.");
OPT_INT(disk_refuse_percent, limits.disk.refuse_percent, "5", 0, 100, "%",
        "Appends and new partitions fail with DISK_FULL while less than this share of a storage's "
        "file system is free, or less than disk_refuse_bytes, whichever is smaller. 0: only when "
        "the disk itself is full.");
OPT_INT(disk_refuse_bytes, limits.disk.refuse_bytes, "512M", 0, INT64_MAX, "bytes",
        "Appends and new partitions fail with DISK_FULL while fewer bytes than this are free, or "
        "less than disk_refuse_percent, whichever is smaller.");
OPT_INT(disk_slowdown_ms, limits.disk.slowdown_ms, "10000", 0, 3600000, "ms",
        "Appends are slowed more as the disk fills: a producer at full speed needs this long from "
        "the first slowed append to the first refused one. 0: appends are not slowed.");
OPT_INT(disk_check_interval_ms, limits.disk.check_interval_ms, "1000", 10, 60000, "ms",
        "How often free disk space is checked; four times as often while a disk is low or full.");

OPT_INT(logins_waiting_max, limits.logins_waiting_max, "2048", 1, 65536, NULL,
        "Limit on logins that wait for their password to be checked. Beyond it, a login of the "
        "client with the most failed and waiting ones gets THROTTLED.");

static const struct sti_option opt_auth = {
    .struct_size = sizeof(struct sti_option),
    .key = "auth",
    .type = STI_OPT_STRING,
    .offset = AT(limits.auth),
    .max = 64,
    .iface = STI_AUTH_ID,
    .help = "Auth plugin that authenticates clients and authorizes requests. Without "
            "it, everything is allowed."};
static const struct sti_option opt_quotas = {
    .struct_size = sizeof(struct sti_option),
    .key = "quotas",
    .type = STI_OPT_TABLE,
    .offset = AT(limits.quota.rules),
    .flags = STI_OPT_RELOADABLE,
    .nested = quota_rule_options,
    .nested_size = sizeof(struct quota_rule),
    .help = "Quotas of client IDs and principals. Requests beyond a quota fail with THROTTLED and "
            "the time to wait before a retry."};
static const struct sti_option opt_quota_window_ms = {
    .struct_size = sizeof(struct sti_option),
    .key = "quota_window_ms",
    .type = STI_OPT_INT,
    .offset = AT(limits.quota.window_ms),
    .def = "1000",
    .min = 1,
    .max = 3600000,
    .unit = "ms",
    .flags = STI_OPT_RELOADABLE,
    .help = "Allowed burst: a client that was idle may use the quota of this time at once."};
OPT_INT(quota_entities_max, limits.quota.entities_max, "10000", 64, 10000000, NULL,
        "Limit on the client IDs, and on the principals, whose usage is tracked. Beyond it, the "
        "one that was idle for the longest time is forgotten.");

const struct sti_option *const brk_options[] = {&opt_assignment,
                                                &opt_auth,
                                                &opt_logins_waiting_max,
                                                &opt_auto_create_parallel,
                                                &opt_auto_create_topics,
                                                &opt_cleanup_policy,
                                                &opt_compaction_bytes_per_s,
                                                &opt_compaction_interval_ms,
                                                &opt_compaction_memory_bytes,
                                                &opt_compaction_parallel,
                                                &opt_controller_only,
                                                &opt_default_partitions,
                                                &opt_default_replication,
                                                &opt_delete_retention_ms,
                                                &opt_disk_check_interval_ms,
                                                &opt_disk_refuse_bytes,
                                                &opt_disk_refuse_percent,
                                                &opt_disk_slowdown_ms,
                                                &opt_disk_throttle_bytes,
                                                &opt_disk_throttle_percent,
                                                &opt_fetch_bytes_max,
                                                &opt_fetch_partitions_max,
                                                &opt_fetch_wait_max_ms,
                                                &opt_flush_interval_ms,
                                                &opt_flush_policy,
                                                &opt_group_members_max,
                                                &opt_group_rebalance_timeout_ms,
                                                &opt_group_session_timeout_max_ms,
                                                &opt_group_session_timeout_min_ms,
                                                &opt_group_session_timeout_ms,
                                                &opt_groups_per_partition_max,
                                                &opt_index_interval_bytes,
                                                &opt_inflight_bytes_max,
                                                &opt_inflight_share_percent,
                                                &opt_inline_append_bytes_max,
                                                &opt_leader_rebalance_interval_ms,
                                                &opt_max_compaction_lag_ms,
                                                &opt_max_message_bytes,
                                                &opt_message_timestamp_after_max_ms,
                                                &opt_message_timestamp_before_max_ms,
                                                &opt_message_timestamp_type,
                                                &opt_metadata,
                                                &opt_metrics_topics_max,
                                                &opt_min_compaction_lag_ms,
                                                &opt_offsets_partitions,
                                                &opt_offsets_retention_ms,
                                                &opt_opening_parallel,
                                                &opt_opening_wait_max_ms,
                                                &opt_partitions_max,
                                                &opt_partitions_per_topic_max,
                                                &opt_peer,
                                                &opt_produce_timeout_ms,
                                                &opt_producer_id_expiration_ms,
                                                &opt_producers_per_partition_max,
                                                &opt_quota_entities_max,
                                                &opt_quota_window_ms,
                                                &opt_quotas,
                                                &opt_rack,
                                                &opt_reopen_max_ms,
                                                &opt_reopen_min_ms,
                                                &opt_replica_compare_interval_ms,
                                                &opt_replication,
                                                &opt_retention_bytes,
                                                &opt_retention_check_interval_ms,
                                                &opt_retention_clock_settle_ms,
                                                &opt_retention_ms,
                                                &opt_segment_bytes,
                                                &opt_segment_ms,
                                                &opt_session_timeout_ms,
                                                &opt_slow_request_ms,
                                                &opt_storage,
                                                &opt_topics,
                                                &opt_topics_max,
                                                NULL};
