"""Scenarios for the cluster, topics and settings."""

import kafka_wire

from .peer import UNKNOWN_ID, scenario

TOPIC, BROKER = 2, 4
SET, DELETE, APPEND, SUBTRACT = range(4)
# Settings that both servers have, with the same default.
KEYS = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "segment.bytes",
    "min.insync.replicas",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "unclean.leader.election.enable",
    "compression.type",
    "delete.retention.ms",
]


def own(peer, answer, array, key="name"):
    """Keep only the items of this scenario in an answer that lists everything."""
    if answer is not None:
        answer[array] = [
            item for item in answer[array] if item[key].startswith(peer.prefix + ".") and ".barrier" not in item[key]
        ]


def configs(settings):
    return [{"name": name, "value": value} for name, value in settings.items()]


def show_overrides(peer, case, topic):
    peer.settle()
    (result,) = peer.call(
        "DescribeConfigs", 1, resources=[{"resource_type": TOPIC, "resource_name": topic, "configuration_keys": None}]
    )["results"]
    peer.record(case, {row["name"]: row["value"] for row in result["configs"] if row["config_source"] == 1})


@scenario("ApiVersions")
def api_versions(peer, version):
    answer = peer.ask("valid", client_software_name="oracle", client_software_version="1.0")
    theirs = {row["api_key"]: range(row["min_version"], row["max_version"] + 1) for row in answer["api_keys"]}
    answer["api_keys"] = [
        name for name, api in kafka_wire.APIS.items() if set(api.versions) <= set(theirs.get(api.key, ()))
    ]
    if version >= 3:
        peer.ask("invalid name", client_software_name="a b", client_software_version="1.0")
    if version >= 5:
        cluster = peer.call("DescribeCluster", 0)["cluster_id"]
        for case, cluster_id, node_id in (
            ("this node", cluster, 1),
            ("other node", cluster, 2),
            ("other cluster", "other", 1),
            ("only a cluster", cluster, -1),
            ("only a node", None, 1),
        ):
            answer = peer.connect().call(
                "ApiVersions",
                version,
                client_software_name="oracle",
                client_software_version="1.0",
                cluster_id=cluster_id,
                node_id=node_id,
            )
            peer.record(case, {"error_code": answer["error_code"], "api_keys": bool(answer["api_keys"])})
    peer.ask("unknown version", "ApiVersions", 99)
    peer.ask("unknown version", "Metadata", 99)
    peer.wire.send_frame(b"\x7f\x00" + bytes(8))
    peer.record("unknown API", {"closed": peer.wire.is_closed()})


@scenario("Metadata")
def metadata(peer, version):
    topic, topic_id = peer.topic()
    own(peer, peer.ask("all", topics=None if version else []), "topics")
    own(peer, peer.ask("empty list", topics=[]), "topics")
    for case, names in {
        "one": [topic],
        "repeated": [topic, topic],
        "unknown": [peer.name("none")],
        "invalid": ["a b", "", ".", "x" * 250, topic + "\0"],
    }.items():
        peer.ask(case, topics=[{"name": name} for name in names], allow_auto_topic_creation=False)
    peer.ask("creation is off", topics=[{"name": peer.name("new")}])
    peer.ask(
        "operations",
        topics=[{"name": topic}],
        include_topic_authorized_operations=True,
        include_cluster_authorized_operations=True,
    )
    if version >= 10:
        peer.ask("by ID", topics=[{"topic_id": topic_id, "name": None}])
        peer.ask("by ID, with an empty name", topics=[{"topic_id": topic_id}])
        peer.ask("unknown ID", topics=[{"topic_id": UNKNOWN_ID, "name": None}])
    peer.group()
    (row,) = peer.call("Metadata", max(version, 1), topics=[{"name": "__consumer_offsets"}])["topics"]
    peer.record("internal", {key: row[key] for key in ("error_code", "is_internal")})


@scenario("Metadata")
def frames(peer, version):
    fields = {"topics": [{"name": peer.topic()[0], "_tags": {7: b"x"}}], "_tags": {0: b"", 900: b"unknown"}}
    body = kafka_wire.encode_request("Metadata", version, fields)[4:]
    for case, frame in {
        "unknown tags": body,
        "bytes after the end": body + b"more",
        "truncated": body[:-1],
        "only a header": body[:14],
        "half a header": body[:6],
        "empty": b"",
        "negative version": body[:2] + b"\xff\xff" + body[4:],
        "no client ID": kafka_wire.encode_request("Metadata", version, fields, client_id=None)[4:],
    }.items():
        wire = peer.connect()
        wire.send_frame(frame)
        peer.record(f"frame: {case}", {"closed": wire.is_closed()})


@scenario("DescribeCluster")
def describe_cluster(peer, version):
    peer.ask("brokers")
    peer.ask("also fenced", include_fenced_brokers=True)
    peer.ask("operations", include_cluster_authorized_operations=True)
    for endpoint_type in (0, 2, 9):
        peer.ask(f"endpoint type {endpoint_type}", endpoint_type=endpoint_type)


@scenario("DescribeQuorum")
def describe_quorum(peer, version):
    (row,) = peer.ask("metadata", topics=[{"topic_name": "__cluster_metadata", "partitions": [{}]}])["topics"][0][
        "partitions"
    ]
    del row["leader_epoch"], row["high_watermark"], row["current_voters"][0]["log_end_offset"]
    peer.ask("other topic", topics=[{"topic_name": "none", "partitions": [{}]}])
    peer.ask("no topics")


@scenario("DescribeTopicPartitions")
def describe_topic_partitions(peer, version):
    def ask(case, *names, limit=2000, cursor=None):
        return peer.ask(
            case,
            topics=[{"name": name} for name in names],
            response_partition_limit=limit,
            cursor=cursor and {"topic_name": cursor[0], "partition_index": cursor[1]},
        )

    a, b = peer.topic("a")[0], peer.topic("b")[0]
    own(peer, ask("all", cursor=(peer.prefix, 0)), "topics")
    ask("repeated", b, a, b)
    ask("unknown", peer.name("none"), "a b")
    for limit in range(5):
        ask(f"limit {limit}", b, a, limit=limit)
    for case, cursor in {
        "first": (a, 1),
        "second": (b, 0),
        "at the end": (a, 2),
        "negative": (a, -1),
        "not listed": ("none", 0),
    }.items():
        ask(f"cursor: {case}", a, b, cursor=cursor)


@scenario("ListConfigResources")
def list_config_resources(peer, version):
    peer.topic()
    own(peer, peer.ask("all"), "config_resources", "resource_name")
    own(peer, peer.ask("topics", resource_types=[TOPIC]), "config_resources", "resource_name")
    for case, kind in {"brokers": BROKER, "loggers": 8, "client metrics": 16, "unknown type": 99}.items():
        peer.ask(case, resource_types=[kind])


@scenario("AlterReplicaLogDirs")
def alter_replica_log_dirs(peer, version):
    peer.ask("unknown directory", dirs=[{"path": "/none", "topics": [{"name": peer.topic()[0], "partitions": [0]}]}])
    peer.ask("none")


@scenario("DescribeLogDirs")
def describe_log_dirs(peer, version):
    topic, _ = peer.topic()
    peer.produce(topic, kafka_wire.batch([b"value"]))
    for case, topics in {
        "all": None,
        "none": [],
        "some": [{"topic": topic, "partitions": [0, 2]}],
        "unknown": [{"topic": peer.name("none"), "partitions": [0]}],
    }.items():
        answer = peer.ask(case, topics=topics)
        for folder in answer["results"]:
            own(peer, folder, "topics")
        answer["results"] = [folder for folder in answer["results"] if folder["topics"]]


@scenario("ElectLeaders")
def elect_leaders(peer, version):
    topic, _ = peer.topic()
    for kind in (0, 1):
        own(
            peer,
            peer.ask(f"type {kind}, all", election_type=kind, topic_partitions=None),
            "replica_election_results",
            "topic",
        )
        peer.ask(
            f"type {kind}",
            election_type=kind,
            topic_partitions=[{"topic": topic, "partitions": [0, 2]}, {"topic": peer.name("none"), "partitions": [0]}],
        )
    peer.ask("none", topic_partitions=[])
    peer.ask("unknown type", election_type=9, topic_partitions=[{"topic": topic, "partitions": [0]}])


@scenario("AlterPartitionReassignments")
def alter_partition_reassignments(peer, version):
    topic, _ = peer.topic()
    for case, name, index, replicas in (
        ("no change", topic, 0, [1]),
        ("cancel", topic, 0, None),
        ("empty", topic, 0, []),
        ("unknown node", topic, 0, [9]),
        ("repeated node", topic, 0, [1, 1]),
        ("negative node", topic, 0, [-1]),
        ("unknown partition", topic, 2, [1]),
        ("unknown topic", peer.name("none"), 0, [1]),
    ):
        peer.ask(case, topics=[{"name": name, "partitions": [{"partition_index": index, "replicas": replicas}]}])
        peer.ask(
            f"{case}, same number",
            topics=[{"name": name, "partitions": [{"partition_index": index, "replicas": replicas}]}],
            allow_replication_factor_change=False,
        )
    peer.ask("no topics")


@scenario("ListPartitionReassignments")
def list_partition_reassignments(peer, version):
    topic, _ = peer.topic()
    peer.ask("all")
    peer.ask(
        "some",
        topics=[{"name": topic, "partition_indexes": [0, 2]}, {"name": peer.name("none"), "partition_indexes": [0]}],
    )


@scenario("CreateTopics")
def create_topics(peer, version):
    def ask(case, times=1, validate_only=False, **fields):
        row = {"name": peer.name(case.replace(" ", "-")), "num_partitions": 1, "replication_factor": 1, **fields}
        for result in peer.ask(case, timeout_ms=60000, validate_only=validate_only, topics=[row] * times)["topics"]:
            peer.alias(result.get("topic_id"), case)
            if result.get("configs"):
                result["configs"] = [config for config in result["configs"] if config["name"] in KEYS]

    def assigned(case, replicas):
        ask(
            case,
            num_partitions=-1,
            replication_factor=-1,
            assignments=[{"partition_index": index, "broker_ids": nodes} for index, nodes in replicas],
        )

    ask("new", num_partitions=3, configs=configs({"retention.ms": "60000", "cleanup.policy": "compact,delete"}))
    ask("exists", name=peer.name("new"))
    ask("validate", validate_only=True)
    ask("validate existing", name=peer.name("new"), validate_only=True)
    ask("defaults", num_partitions=-1, replication_factor=-1)
    ask("repeated", times=2)
    ask("no topics", times=0)
    ask("colliding name", name=peer.name("new").replace(".", "_"))
    for name in ("", "..", "a b", "x" * 250, "a\0b"):
        ask(f"name {name[:5]!r}", name=name)
    for count in (0, -2):
        ask(f"{count} partitions", num_partitions=count)
    for count in (0, -2, 2):
        ask(f"{count} replicas", replication_factor=count)
    for case, settings in {
        "unknown setting": {"none": "1"},
        "not a number": {"retention.ms": "x"},
        "null value": {"retention.ms": None},
        "out of range": {"min.insync.replicas": "0"},
        "unknown policy": {"cleanup.policy": "x"},
        "Java spelling": {
            "unclean.leader.election.enable": "False",
            "min.cleanable.dirty.ratio": "1.0E-4",
            "cleanup.policy": "compact, delete",
        },
    }.items():
        ask(case, configs=configs(settings))
    assigned("assigned", [(0, [1]), (1, [1])])
    assigned("unknown node", [(0, [9])])
    assigned("repeated node", [(0, [1, 1])])
    assigned("no node", [(0, [])])
    assigned("missing partition", [(1, [1])])
    assigned("repeated partition", [(0, [1]), (0, [1])])
    ask("assigned and counted", assignments=[{"broker_ids": [1]}])


@scenario("DeleteTopics")
def delete_topics(peer, version):
    def ask(case, *rows):
        peer.ask(case, timeout_ms=60000, topics=list(rows), topic_names=[row.get("name") for row in rows])

    topic, topic_id = peer.topic()
    ask("repeated", {"name": peer.topic("twice")[0]}, {"name": peer.name("twice")})
    ask("unknown", {"name": peer.name("none")}, {"name": "a b"})
    ask("no topics")
    if version >= 6:
        ask("name and ID", {"name": topic, "topic_id": topic_id})
        ask("neither", {})
        ask("by ID", {"topic_id": peer.topic("other")[1]}, {"topic_id": UNKNOWN_ID})
    ask("by name", {"name": topic})
    ask("again", {"name": topic})


@scenario("CreatePartitions")
def create_partitions(peer, version):
    topic, _ = peer.topic()

    def ask(case, count, nodes=None, name=topic, times=1, **fields):
        row = {"name": name, "count": count, "assignments": nodes and [{"broker_ids": each} for each in nodes]}
        peer.ask(case, timeout_ms=60000, topics=[row] * times, **fields)

    ask("validate", 3, validate_only=True)
    ask("more", 3)
    ask("same", 3)
    ask("fewer", 1)
    ask("negative", -1)
    ask("assigned", 4, [[1]])
    ask("too few assignments", 6, [[1]])
    ask("no assignments", 5, [])
    ask("unknown node", 5, [[9]])
    ask("repeated node", 5, [[1, 1]])
    ask("repeated", 5, times=2)
    ask("unknown topic", 5, name=peer.name("none"))


@scenario("DescribeConfigs")
def describe_configs(peer, version):
    topic, _ = peer.topic(retention_ms="60000")

    def ask(case, kind, name, keys=None, **fields):
        return peer.ask(
            case, resources=[{"resource_type": kind, "resource_name": name, "configuration_keys": keys}], **fields
        )

    ask("some", TOPIC, topic, [*KEYS, "none"])
    ask("synonyms", TOPIC, topic, ["retention.ms", "cleanup.policy"], include_synonyms=True, include_documentation=True)
    (result,) = ask("all", TOPIC, topic)["results"]
    result["configs"] = [{key: row[key] for key in ("name", "value")} for row in result["configs"]]
    (result,) = ask("empty list of keys", TOPIC, topic, [])["results"]
    result["configs"] = bool(result["configs"])
    ask("unknown topic", TOPIC, peer.name("none"))
    ask("invalid name", TOPIC, "a b")
    (result,) = ask(
        "broker", BROKER, "1", ["num.partitions", "auto.create.topics.enable", "log.cleanup.policy", "node.id"]
    )["results"]
    result["configs"] = [{key: row[key] for key in ("name", "value")} for row in result["configs"]]
    ask("default broker", BROKER, "", ["log.retention.ms"])
    ask("other broker", BROKER, "9")
    ask("broker without a number", BROKER, "x")
    ask("unknown type", 99, topic)


@scenario("AlterConfigs")
def alter_configs(peer, version):
    topic, _ = peer.topic(retention_ms="60000")

    def ask(case, rows, kind=TOPIC, name=topic, **fields):  # Kafka never answers a request with a repeated topic
        peer.ask(case, resources=[{"resource_type": kind, "resource_name": name, "configs": rows}], **fields)

    rows = configs({"retention.bytes": "1000000"})
    ask("validate", rows, validate_only=True)
    show_overrides(peer, "after validate", topic)
    ask("replace", rows)
    show_overrides(peer, "after replace", topic)
    ask("unknown setting", configs({"none": "1"}))
    ask("not a number", configs({"retention.ms": "x"}))
    ask("null value", configs({"retention.ms": None}))
    ask("repeated setting", rows * 2)
    ask("unknown topic", rows, name=peer.name("none"))
    ask("unknown type", rows, kind=99)
    ask("empty", [])
    show_overrides(peer, "after empty", topic)


@scenario("IncrementalAlterConfigs")
def incremental_alter_configs(peer, version):
    topic, _ = peer.topic(retention_ms="60000")

    def ask(case, *changes, kind=TOPIC, name=topic, times=1, **fields):
        rows = [{"config_operation": operation, "name": key, "value": value} for operation, key, value in changes]
        peer.ask(case, resources=[{"resource_type": kind, "resource_name": name, "configs": rows}] * times, **fields)

    change = (SET, "retention.bytes", "1000000")
    ask("validate", (SET, "segment.ms", "70000"), validate_only=True)
    ask("change", change, (DELETE, "retention.ms", None), (APPEND, "cleanup.policy", "compact"))
    show_overrides(peer, "after change", topic)
    ask("subtract", (SUBTRACT, "cleanup.policy", "delete"))
    ask("append again", (APPEND, "cleanup.policy", "compact"))
    ask("append to a number", (APPEND, "retention.ms", "1"))
    ask("unknown setting", (SET, "none", "1"))
    ask("delete an unknown setting", (DELETE, "none", None))
    ask("not a number", (SET, "retention.ms", "x"))
    ask("null value", (SET, "retention.ms", None))
    ask("unknown operation", (9, "retention.ms", "1"))
    ask("repeated setting", change, change)
    ask("repeated topic", change, times=2)
    ask("unknown topic", change, name=peer.name("none"))
    ask("unknown type", change, kind=99)
    ask("empty")
    show_overrides(peer, "at the end", topic)
    ask("default broker", (SET, "log.retention.ms", "60000"), kind=BROKER, name="", validate_only=True)
    ask("one broker", (SET, "log.retention.ms", "60000"), kind=BROKER, name="1", validate_only=True)
