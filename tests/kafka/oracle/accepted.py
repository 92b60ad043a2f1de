"""The known differences between Kafka and StreamIt.

An entry has the API, a regular expression for the start of "CASE: PATH: Kafka VALUE, StreamIt VALUE", and words from
the row of docs/reference/KAFKA_DIFFERENCES.md that gives the reason.
"""

SPECIFIC = "gets a specific error"
OWN_DEFAULTS = r".*\[(segment.bytes\].value|local.retention.ms\].value|max.message.bytes\].value|min.insync.replicas\].config_source): "

ACCEPTED = [
    (
        "ApiVersions",
        r"valid: (supported|finalized)_features(_epoch|\[(?!transaction|group|share))",
        "The only features",
    ),
    (
        "DescribeQuorum",
        r"metadata: .*(_timestamp: .* StreamIt -1$|listeners\[CONTROLLER\]: Kafka an item)",
        "from its own state",
    ),
    ("DescribeQuorum", r"other topic: error_code: Kafka 0, StreamIt 3", "fails the whole request"),
    ("DescribeCluster", r"endpoint type 2: error_code: Kafka 114, StreamIt 0", "Every listener also serves"),
    ("AlterReplicaLogDirs", r"unknown directory: .* Kafka 57, StreamIt 42", "INVALID_REQUEST"),
    ("ListConfigResources", r"loggers: .* Kafka an item", "only brokers"),
    ("Produce", r"(first|no rights, version [012]): connection: Kafka closed", SPECIFIC),
    ("Produce", r"(unknown codec|bad gzip): .*error_code: Kafka -1, StreamIt (76|2)$", SPECIFIC),
    ("Produce", r"magic \d: .*error_code: .* StreamIt 43", "UNSUPPORTED_FOR_MESSAGE_FORMAT"),
    ("Produce", r"wrong count: .*error_code: Kafka 87, StreamIt 2$", "whose records cannot be read"),
    (
        "Produce",
        r"(wrong last|control|base offset|far future|compacted|gap|new epoch,|old epoch|no (records|sequence)).*log_start_offset: Kafka 0, StreamIt -1",
        "After an error `log_start_offset` is -1",
    ),
    ("Produce", r"repeated: .*log_append_time_ms: Kafka 1000, StreamIt -1", "A repeated batch"),
    ("Produce", r"no partitions: .* StreamIt an item", "one item for each item"),
    ("ListOffsets", r"(repeated partition|no partitions): .* StreamIt an item", "one item for each item"),
    ("CreateTopics", r"colliding name: .*error_code: Kafka 17, StreamIt 0", "can both exist"),
    ("CreateTopics", r"validate: .*topic_id", "the topic id is zero"),
    ("CreateTopics", r"Java spelling: .*value: Kafka (compact, delete|1.0E-4|False),", "normal spelling"),
    ("CreateTopics", OWN_DEFAULTS, "Defaults and documentation are StreamIt's"),
    ("DescribeConfigs", OWN_DEFAULTS, "Defaults and documentation are StreamIt's"),
    (
        "DescribeConfigs",
        r"synonyms: .*\[log.retention.ms\]: Kafka nothing",
        "Defaults and documentation are StreamIt's",
    ),
    (
        "DescribeConfigs",
        r"all: .*\[(storage|append.mode|retention.basis|validator(.config)?|flush.policy|flush.interval.ms|remote.upload.ms|producers?\.[a-z.]+)\]: Kafka nothing",
        "Its own settings",
    ),
    ("IncrementalAlterConfigs", r"unknown operation: .*error_code: Kafka -1, StreamIt 42", SPECIFIC),
    (
        "IncrementalAlterConfigs",
        r"one broker: .*error_code: Kafka 0, StreamIt 42",
        "A single broker accepts only the rates",
    ),
    ("OffsetCommit", r"empty group name: .*error_code: Kafka 0, StreamIt 24", "INVALID_GROUP_ID"),
    ("OffsetCommit", r"after (a commit|odd commits): .*partitions\[1\]: Kafka an item", "A negative offset deletes"),
    ("DescribeGroups", r"each kind: groups\[\$.consumer\]", "Kafka shows it as `Dead`"),
    ("DeleteGroups", r"again: .* StreamIt an item", "one item for each item"),
    ("ConsumerGroupHeartbeat", r"unknown group: error_code: Kafka 69, StreamIt 25", "a group that does not exist"),
    ("ConsumerGroupHeartbeat", r".*heartbeat_interval_ms: Kafka 5000, StreamIt 1000?$", "The interval is 1 s"),
    ("ShareGroupHeartbeat", r"unknown group: error_code: Kafka 69, StreamIt 25", "a group that does not exist"),
    ("ShareGroupHeartbeat", r"join: assignment.* Kafka nothing", "in its first response"),
    ("ShareFetch", r"batch size: .*acquired_records", "`batch_size` is ignored"),
    *(
        (api, *entry)
        for api in ("ShareFetch", "ShareAcknowledge")
        for entry in (
            (r"not delivered: .* Kafka 42, StreamIt 121", "that was not delivered"),
            (r"accept again: .* Kafka 121, StreamIt 0", "Accepting a finished record"),
            (r"unknown topic: error_code: Kafka -1, StreamIt 0", SPECIFIC),
        )
    ),
    ("ShareAcknowledge", r"other connection: error_code: Kafka 0, StreamIt 122", "belongs to its connection"),
    ("DescribeShareGroupOffsets", r"consumer group: .* Kafka 0, StreamIt 69", "GROUP_ID_NOT_FOUND"),
    ("DescribeShareGroupOffsets", r"other topic: .*topic_id", "The topic id is zero"),
    ("AlterShareGroupOffsets", r"unknown partition: .*topic_id", "The topic id is zero"),
    (
        "DescribeConfigs",
        r"group defaults: .*\[(consumer.assign|streams\.|share.assignment|share.retry)",
        "none for assignors or Streams",
    ),
    (
        "DescribeConfigs",
        r"group defaults: .*\[(consumer.heartbeat.interval.ms|share.(isolation.level|partition.max.record.locks))\].value",
        "StreamIt's defaults and ranges",
    ),
    (
        "DescribeConfigs",
        r"group( defaults|, replaced): .*\[(share.auto.offset.reset|errors.deadletterqueue.copy.record.enable)\].value",
        "StreamIt's defaults and ranges",
    ),
    ("IncrementalAlterConfigs", r"group, uncommitted: .* Kafka 0, StreamIt 40", "read_uncommitted"),
    ("InitProducerId", r"open transaction: producer_epoch", "the epoch rises once"),
    ("AddPartitionsToTxn", r"internal topic: .* Kafka 29, StreamIt 17", "INVALID_TOPIC_EXCEPTION"),
    ("AddOffsetsToTxn", r"empty group name: .* Kafka 0, StreamIt 24", "INVALID_GROUP_ID"),
    ("Produce", r"transaction, acks 1: .* Kafka 0, StreamIt 21", "INVALID_REQUIRED_ACKS"),
    ("EndTxn", r"abort without a transaction: .* Kafka 48, StreamIt 0", "An abort without a transaction"),
    ("EndTxn", r"the opposite of abort: .* Kafka 48, StreamIt 59", "A commit of an aborted transaction"),
    ("EndTxn", r"new protocol, after the timeout, commit: .* Kafka 48, StreamIt 90", "A commit after a timeout"),
    ("TxnOffsetCommit", r"one unknown topic: .* Kafka 0, StreamIt 3", "the others get the same error"),
    ("TxnOffsetCommit", r"unknown id: .* Kafka 0, StreamIt 49", "must belong to the producer id"),
    ("OffsetFetch", r"pending, all topics: .* StreamIt an item", "whose first offset is pending"),
    ("DescribeProducers", r".*coordinator_epoch: Kafka -1, StreamIt 0", "the current epoch"),
    ("DescribeTransactions", r"committed: .*start_time_ms", "has no start time"),
    ("ListTransactions", r"duration: .*idle\]: Kafka an item", "passes no duration filter"),
    ("WriteTxnMarkers", r"(old epoch|again): .* StreamIt 48", "Without one the error is INVALID_TXN_STATE"),
    ("WriteTxnMarkers", r"commit: .* StreamIt 42", "A commit gets INVALID_REQUEST"),
    ("SaslAuthenticate", r"without a handshake: connection: Kafka closed", SPECIFIC),
    (
        "CreateAcls",
        r"(any \w+|match): .*error_code: Kafka -1, StreamIt 42|unknown operation: connection: Kafka closed",
        SPECIFIC,
    ),
    ("DescribeAcls", r"unknown type: connection: Kafka closed", SPECIFIC),
    ("DescribeAcls", r"unknown operation: error_code: Kafka 0, StreamIt 42", "A filter with an unknown operation"),
    ("DeleteAcls", r"unknown type: connection: Kafka closed", SPECIFIC),
    ("DescribeUserScramCredentials", r"no rights.*results\[\]: Kafka an item", "not repeated for each user"),
]
