#!/usr/bin/env tests/python
"""Topics and settings through the Kafka protocol."""

import os

import certificates
import harness
import kafka_wire
from cluster import ClusterCase
from confluent_kafka import KafkaException, admin
from kafka_wire import NO_UUID, Error, versions

TOPIC, BROKER = 2, 4
SET, DELETE, APPEND, SUBTRACT = range(4)
OWN, CLUSTER, NODE, DEFAULT = 1, 3, 4, 5
UNLIMITED = str(2**63 - 1)

# Every topic setting of Kafka 4, with values that Kafka accepts, by what a single node without an object store does
# with them.
APPLIED = {
    "cleanup.policy": ["compact", "compact,delete"],
    "compression.type": ["producer"],
    "delete.retention.ms": ["0"],
    "flush.messages": ["1"],
    "flush.ms": ["0", "500"],
    "index.interval.bytes": ["0", "2147483647"],
    "local.retention.bytes": ["5"],
    "local.retention.ms": ["5"],
    "max.compaction.lag.ms": ["1"],
    "max.decompressed.message.bytes": ["2147483639", "5000"],
    "max.message.bytes": ["100", "2147483647"],
    "message.timestamp.after.max.ms": ["0"],
    "message.timestamp.before.max.ms": ["0"],
    "message.timestamp.type": ["LogAppendTime"],
    "min.cleanable.dirty.ratio": ["0.25"],
    "min.compaction.lag.ms": ["5"],
    "min.insync.replicas": ["1"],
    "remote.log.copy.disable": ["false"],
    "remote.log.delete.on.disable": ["false"],
    "remote.storage.enable": ["false"],
    "retention.bytes": ["0"],
    "retention.ms": ["-1"],
    "segment.bytes": ["2147483647"],
    "segment.ms": ["1"],
    "unclean.leader.election.enable": ["true"],
}
# These apply only with compaction or with tiering. Alone, they are reported.
DEPENDENT = {
    "delete.retention.ms",
    "local.retention.bytes",
    "local.retention.ms",
    "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
}
REPORTED = {
    "compression.gzip.level": ["9"],
    "compression.lz4.level": ["1"],
    "compression.type": ["zstd", "uncompressed"],
    "compression.zstd.level": ["1"],
    "errors.deadletterqueue.group.enable": ["true"],
    "file.delete.delay.ms": ["0"],
    "follower.replication.throttled.replicas": ["*"],
    "leader.replication.throttled.replicas": ["0:1"],
    "min.insync.replicas": ["2"],
    "preallocate": ["true"],
    "remote.copy.lag.bytes": ["5"],
    "remote.copy.lag.ms": ["5"],
    "segment.index.bytes": ["1024"],
    "segment.jitter.ms": ["5"],
}
REFUSED = {
    "cleanup.policy": [""],
    "index.interval.bytes": ["-1", "2147483648"],
    "max.decompressed.message.bytes": ["0"],
    "max.message.bytes": ["63", "2147483648"],
    "min.insync.replicas": ["0"],
    "remote.storage.enable": ["true"],
    "segment.bytes": ["2147483648"],
}


def entries(settings):
    return [{"name": name, "value": value} for name, value in settings.items()]


def topic(name, settings=None, partitions=-1, replication=-1, lists=None):
    assignments = [{"partition_index": index, "broker_ids": nodes} for index, nodes in lists or []]
    return {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": replication,
        "assignments": assignments,
        "configs": entries(settings or {}),
    }


class Admin(kafka_wire.Connection):
    def create(self, *args, version=7, validate_only=False, **options):
        return self.call("CreateTopics", version, topics=[topic(*args, **options)], validate_only=validate_only)[
            "topics"
        ][0]

    def delete(self, name=None, topic_id=NO_UUID, version=6):
        return self.call("DeleteTopics", version, topic_names=[name], topics=[{"name": name, "topic_id": topic_id}])[
            "responses"
        ][0]

    def grow(self, name, count, lists=None, version=3, **options):
        assignments = None if lists is None else [{"broker_ids": nodes} for nodes in lists]
        return self.call(
            "CreatePartitions", version, topics=[{"name": name, "count": count, "assignments": assignments}], **options
        )["results"][0]["error_code"]

    def describe(self, name, kind=TOPIC, keys=None, version=4, **options):
        resource = {"resource_type": kind, "resource_name": name, "configuration_keys": keys}
        result = self.call("DescribeConfigs", version, resources=[resource], **options)["results"][0]
        return result["error_code"] or {row["name"]: row for row in result["configs"]}

    def values(self, name, kind=TOPIC, source=OWN):
        return {
            key: row["value"]
            for key, row in self.describe(name, kind).items()
            if source in (None, row["config_source"])
        }

    def replace(self, name, settings, kind=TOPIC, version=2, **options):
        resource = {"resource_type": kind, "resource_name": name, "configs": entries(settings)}
        return self.call("AlterConfigs", version, resources=[resource], **options)["responses"][0]["error_code"]

    def update(self, name, *changes, kind=TOPIC, version=1, **options):
        configs = [{"name": key, "config_operation": operation, "value": value} for operation, key, value in changes]
        resource = {"resource_type": kind, "resource_name": name, "configs": configs}
        return self.call("IncrementalAlterConfigs", version, resources=[resource], **options)["responses"][0][
            "error_code"
        ]


class OneNode(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node(sets=["node.node_id=1", "broker.segment_ms=2h"]).start()
        self.wire = self.enterContext(Admin(self.host.kafka))

    def test_every_version(self):
        wire = self.wire
        for version in versions("CreateTopics"):
            row = wire.create(f"t{version - 1}", {"retention.ms": "70000"}, partitions=2, version=version)
            self.assertEqual((row["error_code"], row["error_message"]), (Error.NONE, None))
            if version >= 5:
                self.assertEqual((row["num_partitions"], row["replication_factor"]), (2, 1))
                self.assertEqual(
                    [(c["name"], c["value"]) for c in row["configs"] if c["config_source"] == OWN],
                    [("retention.ms", "70000")],
                )
                self.assertEqual({c["name"] for c in row["configs"]}, set(wire.describe("t1")))
        for version in versions("CreatePartitions"):
            self.assertEqual(wire.grow("t1", 3 + version, version=version), Error.NONE)
        for version in versions("AlterConfigs"):
            self.assertEqual(wire.replace("t1", {"segment.ms": f"1{version}"}, version=version), Error.NONE)
            self.assertEqual(wire.values("t1"), {"segment.ms": f"1{version}"})
        for version in versions("IncrementalAlterConfigs"):
            self.assertEqual(wire.update("t1", (SET, "retention.ms", f"2{version}"), version=version), Error.NONE)
            self.assertEqual(wire.values("t1"), {"segment.ms": "12", "retention.ms": f"2{version}"})
        for version in versions("DescribeConfigs"):
            rows = wire.describe(
                "t1", keys=["segment.ms", "other"], version=version, include_synonyms=True, include_documentation=True
            )
            self.assertEqual(list(rows), ["segment.ms"])
            self.assertEqual(
                [tuple(s.values()) for s in rows["segment.ms"]["synonyms"]],
                [("segment.ms", "12", OWN), ("log.roll.ms", "7200000", NODE), ("log.roll.ms", "604800000", DEFAULT)],
            )
            if version >= 3:
                self.assertEqual(rows["segment.ms"]["config_type"], 5)
                self.assertIn("segment", rows["segment.ms"]["documentation"])
        for version in versions("DeleteTopics"):
            self.assertEqual(
                [wire.delete(f"t{version}", version=version)["error_code"] for _ in range(2)],
                [Error.NONE, Error.UNKNOWN_TOPIC_OR_PARTITION],
            )

    def test_topics(self):
        wire = self.wire
        row = wire.create("t", partitions=3, validate_only=True)
        self.assertEqual(
            (row["error_code"], row["num_partitions"], row["topic_id"], wire.describe("t")),
            (Error.NONE, 3, NO_UUID, Error.UNKNOWN_TOPIC_OR_PARTITION),
        )
        created = wire.create("t", lists=[(1, [1]), (0, [1])])
        self.assertEqual((created["error_code"], created["num_partitions"]), (Error.NONE, 2))
        for code, request in [
            (Error.TOPIC_ALREADY_EXISTS, topic("t", replication=3)),
            (Error.INVALID_TOPIC_EXCEPTION, topic("a b")),
            (Error.INVALID_TOPIC_EXCEPTION, topic("")),
            (Error.INVALID_REQUEST, topic("__transaction_state")),
            (Error.INVALID_REQUEST, topic("__cluster_metadata")),
            (Error.INVALID_PARTITIONS, topic("u", partitions=0)),
            (Error.INVALID_REPLICATION_FACTOR, topic("u", replication=0)),
            (Error.INVALID_REPLICATION_FACTOR, topic("u", replication=2)),
            (Error.POLICY_VIOLATION, topic("u", partitions=2**31 - 1)),
            (Error.INVALID_REQUEST, topic("u", partitions=1, lists=[(0, [1])])),
            (Error.INVALID_CONFIG, topic("u", {"other": "1"})),
            (Error.INVALID_CONFIG, topic("u", {"retention.ms": None})),
            (Error.INVALID_CONFIG, topic("u", {"retention.ms": "x"})),
            (Error.INVALID_CONFIG, topic("u", {"remote.storage.enable": "true"})),
            (Error.INVALID_CONFIG, topic("u", {"retention.ms": "1" * 5000})),
            (Error.INVALID_CONFIG, topic("u", {"leader.replication.throttled.rate": "1"})),
            (Error.INVALID_CONFIG, topic("u", {str(i): "" for i in range(70)})),
            *(
                (Error.INVALID_REPLICA_ASSIGNMENT, topic("u", lists=lists))
                for lists in (
                    [(0, [2])],
                    [(0, [1, 1])],
                    [(0, [])],
                    [(1, [1])],
                    [(-1, [1])],
                    [(0, [1]), (0, [1])],
                    [(0, [1]), (1, [1, 2])],
                )
            ),
        ]:
            with self.subTest(request=request):
                row = wire.call("CreateTopics", 7, topics=[request])["topics"][0]
                self.assertEqual(row["error_code"], code, row["error_message"])
        rows = wire.call("CreateTopics", 7, topics=[topic("a"), topic("b"), topic("a")])["topics"]
        self.assertEqual(
            [(row["name"], row["error_code"]) for row in rows], [("a", Error.INVALID_REQUEST), ("b", Error.NONE)]
        )

        self.assertEqual([wire.grow("t", count) for count in (-1, 1, 2)], [Error.INVALID_PARTITIONS] * 3)
        self.assertEqual(
            [wire.grow("t", 4, lists) for lists in ([], [[1]], [[1], [2]], [[1, 1], [1, 1]])],
            [Error.INVALID_REPLICA_ASSIGNMENT] * 4,
        )
        self.assertEqual(
            [
                wire.grow("missing", 4),
                wire.grow("t", 4, validate_only=True),
                wire.grow("t", 4, [[1], [1]]),
                wire.grow("t", 4),
            ],
            [Error.UNKNOWN_TOPIC_OR_PARTITION, Error.NONE, Error.NONE, Error.INVALID_PARTITIONS],
        )

        self.assertEqual(
            [wire.delete()["error_code"], wire.delete("t", created["topic_id"])["error_code"]],
            [Error.INVALID_REQUEST, Error.INVALID_REQUEST],
        )
        row = wire.delete(topic_id=created["topic_id"])
        self.assertEqual((row["error_code"], row["name"], row["topic_id"]), (Error.NONE, "t", created["topic_id"]))
        again = wire.create("t")
        row = wire.delete(topic_id=created["topic_id"])
        self.assertEqual((row["error_code"], row["name"]), (Error.UNKNOWN_TOPIC_ID, None))
        self.assertEqual(wire.delete("t")["topic_id"], again["topic_id"])

    def test_the_items_of_a_request_share_commits(self):
        names = [f"t{i}" if i % 10 else f"bad name {i}" for i in range(80)]
        resources = [
            {"resource_type": TOPIC, "resource_name": name, "configs": entries({"retention.ms": "5"})} for name in names
        ]
        topics = [topic(name, {"storage": "storage_memory"}) for name in names]

        before = self.host.metric("streamit_metadata_syncs_total")
        for results in (
            self.wire.call("CreateTopics", 7, topics=topics)["topics"],
            self.wire.call("IncrementalAlterConfigs", 1, resources=resources)["responses"],
            self.wire.call("DeleteTopics", 5, topic_names=names)["responses"],
        ):
            self.assertEqual(
                [(each.get("name") or each["resource_name"], each["error_code"] != Error.NONE) for each in results],
                [(name, "bad" in name) for name in names],
            )
        self.assertLess(self.host.metric("streamit_metadata_syncs_total") - before, 3 * 72)

    def test_throttled_items_of_an_old_client_are_retried(self):
        self.host.sets.append("broker.quota_window_ms=1")
        self.host.restart()
        self.cli(self.host, "quota", "set", "--for-client-id", "*", "controller_mutation_rate=50")

        names = [f"t{i}" for i in range(12)]
        with Admin(self.host.kafka) as wire:
            created = wire.call(
                "CreateTopics", 5, topics=[topic(name, {"storage": "storage_memory"}, 6) for name in names]
            )["topics"]
        self.assertEqual(
            [(each["name"], each["error_code"]) for each in created], [(name, Error.NONE) for name in names]
        )

    def test_settings(self):
        wire = self.wire
        kept = {
            "compression.type": "zstd",
            "segment.index.bytes": "52428800",
            "message.format.version": "2.8-IV1",
            "remote.storage.enable": "false",
            "flush.ms": "500",
        }
        changed = {
            "cleanup.policy": (" compact, delete", "compact,delete"),
            "preallocate": ("False", "false"),
            "retention.bytes": ("-5", "-1"),
            "min.cleanable.dirty.ratio": ("1.0E-4", "0.0001"),
            "leader.replication.throttled.replicas": ("0:1, 1:1", "0:1,1:1"),
            "follower.replication.throttled.replicas": (",".join(f"{i}:1" for i in range(1000)), "*"),
        }
        self.assertEqual(
            wire.create("t", kept | {key: pair[0] for key, pair in changed.items()})["error_code"], Error.NONE
        )
        self.assertEqual(wire.describe("t")["flush.policy"]["value"], "commit", "flush.ms does not weaken the default")
        self.host.sets += ["broker.flush_policy=onroll"]
        self.host.restart()
        wire = self.enterContext(Admin(self.host.kafka))
        self.assertEqual(wire.values("t"), kept | {key: pair[1] for key, pair in changed.items()})
        rows = wire.describe("t")
        self.assertEqual((rows["flush.policy"]["value"], rows["flush.interval.ms"]["value"]), ("interval", "500"))
        of_kafka = harness.read(os.path.join(harness.ROOT, "plugins/transport_kafka/api/config_names.c")).decode()
        own = {key for key in rows if f'{{"{key}",' not in of_kafka}
        self.assertLessEqual({"storage", "flush.policy", "append.mode", "retention.basis", "validator"}, own)
        self.assertEqual({key for key, row in rows.items() if row["read_only"]}, own)

        self.assertEqual(
            wire.replace("t", wire.values("t", source=None)), Error.NONE
        )  # a tool sends back all that it has read
        self.assertEqual(wire.replace("t", {"retention.ms": "5"}), Error.NONE)
        self.assertEqual(
            {key for key, row in wire.describe("t").items() if row["config_source"] == OWN and not row["read_only"]},
            {"retention.ms"},
        )
        self.assertEqual(wire.values("t")["flush.policy"], "interval")
        self.assertEqual(wire.update("t", (SET, "flush.messages", "1"), (DELETE, "other", None)), Error.NONE)
        self.assertEqual(wire.values("t")["flush.policy"], "commit")

        for operation, value, result in [
            (APPEND, "compact", "delete,compact"),
            (APPEND, "delete", "delete,compact"),
            (SUBTRACT, "delete", "compact"),
        ]:
            self.assertEqual(
                (wire.update("t", (operation, "cleanup.policy", value)), wire.values("t")["cleanup.policy"]),
                (Error.NONE, result),
            )
        for code, *changes in [
            (Error.INVALID_CONFIG, (APPEND, "retention.ms", "1")),
            (Error.INVALID_CONFIG, (SET, "other", "1")),
            (Error.INVALID_CONFIG, (SET, "storage", "other")),
            (Error.INVALID_REQUEST, (SET, "retention.ms", None)),
            (Error.INVALID_REQUEST, (9, "retention.ms", "1")),
            (Error.INVALID_REQUEST, (SET, "retention.ms", "1"), (DELETE, "retention.ms", None)),
            (Error.INVALID_CONFIG, (SET, "retention.ms", "1"), (SUBTRACT, "cleanup.policy", "compact")),
        ]:
            self.assertEqual(wire.update("t", *changes), code, changes)
        self.assertEqual(wire.update("t", (SET, "retention.ms", "1"), validate_only=True), Error.NONE)
        self.assertEqual(wire.values("t")["retention.ms"], "5")
        self.assertEqual(
            [wire.update("missing"), wire.update(""), wire.update("t", kind=16)],
            [Error.UNKNOWN_TOPIC_OR_PARTITION, Error.INVALID_REQUEST, Error.INVALID_REQUEST],
        )
        self.assertEqual(
            [wire.describe("missing"), wire.describe(""), wire.describe("a b"), wire.describe("t", 16)],
            [
                Error.UNKNOWN_TOPIC_OR_PARTITION,
                Error.INVALID_TOPIC_EXCEPTION,
                Error.INVALID_TOPIC_EXCEPTION,
                Error.INVALID_REQUEST,
            ],
        )

    def without_effect(self, name):
        config = self.cli(self.host, "topic", "describe", name, options=["--json"]).json["config"]
        return {key for key, row in config.items() if "no_effect" in row}

    def doctor(self):
        """The topics that have a setting without effect."""
        findings = self.cli(self.host, "doctor", options=["--json"], status=None).json["findings"]
        return {
            name for finding in findings if finding["name"] == "setting_without_effect" for name in finding["topics"]
        }

    def test_every_setting_applies_or_is_refused_or_reported(self):
        wire = self.wire
        wire.create("t")
        self.assertEqual(
            {key for key, row in wire.describe("t").items() if not row["read_only"]}, {*APPLIED, *REPORTED}
        )
        for table in APPLIED, REPORTED, REFUSED:
            for key, value in ((key, value) for key, values in table.items() for value in values):
                with self.subTest(key=key, value=value):
                    created = wire.create("new", {key: value}, validate_only=True)
                    codes = [
                        created["error_code"],
                        wire.update("t", (SET, key, value), validate_only=True),
                        wire.replace("t", {key: value}),
                    ]
                    self.assertEqual(codes, [Error.INVALID_CONFIG if table is REFUSED else Error.NONE] * 3)
                    if table is REFUSED:
                        self.assertIn(key, created["error_message"])
                    else:
                        row = wire.describe("t", include_documentation=True)[key]
                        shown = {row["value"], *(c["value"] for c in created["configs"] if c["name"] == key)}
                        self.assertEqual(
                            (shown, row["documentation"].startswith("No effect")),
                            ({value}, table is REPORTED or key in DEPENDENT),
                        )

        # A topic that is compacted and also deletes can use all of them, except those for tiering.
        excluded = "min.compaction.lag.ms", "local.retention.bytes", "local.retention.ms"
        together = {key: values[0] for key, values in APPLIED.items() if key not in excluded}
        self.assertEqual(wire.replace("t", together | {"cleanup.policy": "compact,delete"}), Error.NONE)
        self.assertEqual(
            wire.create("tuned", {key: values[0] for key, values in REPORTED.items()})["error_code"], Error.NONE
        )
        self.assertEqual(
            (self.without_effect("t"), self.without_effect("tuned"), self.doctor()), (set(), set(REPORTED), {"tuned"})
        )
        self.assertIn(
            "\npreallocate: the value that was set has no effect. ",
            self.cli(self.host, "topic", "describe", "tuned").out,
        )

    def test_the_settings_of_a_production_cluster_work(self):
        largest = dict.fromkeys(["segment.bytes", "max.message.bytes", "index.interval.bytes"], "2147483647")
        topics = {"a": largest | {"min.insync.replicas": "2"}, "b": {"index.interval.bytes": "0"}}
        for name, settings in topics.items():
            self.assertEqual(self.wire.create(name, settings)["error_code"], Error.NONE)
            self.assertEqual(self.wire.values(name), settings)
        self.assertEqual(self.wire.update("b", (SET, "min.insync.replicas", "3")), Error.NONE)

        for name in topics:
            self.cli(self.host, "produce", name, data=b"one\n")
        self.host.kill()
        self.host.start()

        for name in topics:
            self.cli(self.host, "produce", name, data=b"two\n")
            described = self.cli(self.host, "topic", "describe", name, options=["--json"]).json
            self.assertEqual(described["partitions"][0]["high_watermark"], 2)
            self.assertEqual(described["config"]["min.insync.replicas"]["value"], "1")
            self.assertEqual(self.without_effect(name), {"min.insync.replicas"})
        self.assertEqual(
            self.cli(self.host, "cluster", "describe", options=["--json"]).json["partitions"]["below_min_insync"], 0
        )

    def test_a_value_that_another_overrides_is_reported(self):
        wire = self.wire
        for name, settings in {
            "policy": {"flush.policy": "onroll", "flush.messages": "1"},
            "lag": {"cleanup.policy": "compact", "max.compaction.lag.ms": "5"},
            "plain": {},
            "interval": {"flush.policy": "interval", "flush.interval.ms": "9", "flush.ms": "5"},
        }.items():
            self.assertEqual(wire.create(name, settings)["error_code"], Error.NONE)
        self.assertEqual(
            (self.without_effect("policy"), self.without_effect("interval")), ({"flush.policy"}, {"flush.interval.ms"})
        )
        self.assertEqual(self.doctor(), {"policy", "interval"})
        self.assertEqual(
            [
                wire.update("", (SET, key, "2147483647"), kind=BROKER)
                for key in ("log.segment.bytes", "message.max.bytes")
            ],
            [Error.NONE, Error.NONE],
        )
        self.assertEqual(
            wire.update(
                "", (SET, "min.insync.replicas", "2"), (SET, "log.cleaner.min.compaction.lag.ms", "9"), kind=BROKER
            ),
            Error.NONE,
        )
        self.assertEqual(self.without_effect("plain"), {"min.insync.replicas"})
        self.assertEqual(self.without_effect("lag"), {"min.insync.replicas", "max.compaction.lag.ms"})

    def test_a_repeated_list_is_refused_before_it_is_rewritten(self):
        configs = [{"name": "cleanup.policy", "value": "nonsense"}] * 40
        topics = [{"name": "t", "num_partitions": 1, "replication_factor": 1, "configs": configs}]
        self.assertEqual(
            self.wire.call("CreateTopics", 5, topics=topics)["topics"][0]["error_message"],
            "cleanup.policy is given twice",
        )

    def test_concurrent_changes_of_a_list_are_all_kept(self):
        key, items = "leader.replication.throttled.replicas", [f"{i}:1" for i in range(8)]
        wires = [self.enterContext(Admin(self.host.kafka)) for _ in items]
        self.wire.create("t")
        for operation, expected in [(APPEND, items), (SUBTRACT, [""])]:
            for wire, item in zip(wires, items):
                configs = [{"name": key, "config_operation": operation, "value": item}]
                wire.send(
                    "IncrementalAlterConfigs",
                    1,
                    resources=[{"resource_type": TOPIC, "resource_name": "t", "configs": configs}],
                )
            self.assertEqual(
                [wire.receive()["responses"][0]["error_code"] for wire in wires], [Error.NONE] * len(items)
            )
            self.assertEqual(sorted(self.wire.values("t")[key].split(",")), expected)

    def test_an_internal_topic_accepts_only_throttles(self):
        name, keys = "__consumer_offsets", [f"{role}.replication.throttled.replicas" for role in ("leader", "follower")]
        harness.until(
            "the offsets topic", lambda: self.wire.call("FindCoordinator", 1, key="g")["error_code"] == Error.NONE
        )
        before = self.wire.values(name)
        self.assertEqual(self.wire.update(name, *((SET, key, "0:1") for key in keys)), Error.NONE)
        self.assertEqual(
            self.wire.update(name, (SET, keys[0], "*"), (SET, "cleanup.policy", "delete")), Error.INVALID_REQUEST
        )
        self.assertEqual(
            [self.wire.replace(name, {keys[0]: "*"}), self.wire.grow(name, 999)],
            [Error.INVALID_REQUEST, Error.INVALID_REQUEST],
        )
        self.assertEqual(self.wire.update(name, *((DELETE, key, None) for key in keys)), Error.NONE)
        self.assertEqual(self.wire.values(name), before)

    def test_brokers(self):
        wire = self.wire
        wire.create("t")
        self.assertEqual(
            [wire.describe("", BROKER), wire.describe("2", BROKER), wire.describe("x", BROKER)],
            [{}, Error.INVALID_REQUEST, Error.INVALID_REQUEST],
        )
        self.assertTrue(all(row["read_only"] for row in wire.describe("1", BROKER).values()))
        expected = {
            "node.id": "1",
            "default.replication.factor": "1",
            "log.roll.hours": "2",
            "message.max.bytes": "2097152",
            "min.insync.replicas": "1",
            "auto.create.topics.enable": "true",
            "log.flush.interval.messages": UNLIMITED,
        }
        self.assertLessEqual(expected.items(), wire.values("1", BROKER, None).items())
        self.assertEqual(wire.update("1", (SET, "log.retention.ms", "9"), kind=BROKER), Error.INVALID_REQUEST)
        self.assertEqual(
            wire.update("", (SET, "log.retention.ms", "9"), (SET, "min.insync.replicas", "2"), kind=BROKER), Error.NONE
        )
        self.assertEqual(wire.values("t", source=CLUSTER), {"retention.ms": "9", "min.insync.replicas": "1"})
        rates = [
            "leader.replication.throttled.rate",
            "follower.replication.throttled.rate",
            "replica.alter.log.dirs.io.max.bytes.per.second",
        ]
        self.assertEqual(wire.update("1", *((SET, rate, "1000") for rate in rates), kind=BROKER), Error.NONE)
        self.assertEqual(
            wire.values("", BROKER, CLUSTER),
            {"log.retention.ms": "9", "min.insync.replicas": "2"} | dict.fromkeys(rates, "1000"),
        )
        self.assertEqual(wire.update("1", *((DELETE, rate, None) for rate in rates), kind=BROKER), Error.NONE)
        self.assertEqual(wire.replace("", {"log.cleanup.policy": "compact"}, BROKER), Error.NONE)
        self.assertEqual(wire.values("", BROKER, None), {"log.cleanup.policy": "compact"})

    def test_librdkafka(self):
        client = admin.AdminClient({"bootstrap.servers": self.host.kafka})

        def result(futures):
            return next(iter(futures.values())).result()

        new = [admin.NewTopic("t", 2, 1, config={"cleanup.policy": "compact"})]
        result(client.create_topics(new))
        with self.assertRaisesRegex(KafkaException, "TOPIC_ALREADY_EXISTS"):
            result(client.create_topics(new))
        result(client.create_partitions([admin.NewPartitions("t", 3)]))
        result(client.alter_configs([admin.ConfigResource("topic", "t", set_config={"retention.ms": "5"})]))
        rows = result(client.describe_configs([admin.ConfigResource("topic", "t")]))
        self.assertEqual((rows["retention.ms"].value, rows["cleanup.policy"].value), ("5", "delete"))
        result(client.delete_topics(["t"]))


class Rights(harness.TestCase):
    def test_a_client_that_may_not_alter_the_cluster(self):
        ca = certificates.Authority(self.path("ca"))
        with open(self.path("node.cfg"), "wb") as file:
            plugin = b'plugins: { auth_acl: { superusers = [ "Cert:root" ]; };'
            file.write(harness.read(harness.CONFIG).replace(b"plugins: {", plugin))
        sets = [
            "node.node_id=1",
            "broker.auth=auth_acl",
            *ca.sets("transport_kafka", "transport_grpc", client_certificate="accept"),
        ]
        root = ca.client("root")
        options = ["--tls-ca", ca.file, "--tls-certificate", root.certificate, "--tls-key", root.key]
        host = self.node(sets=sets, config=self.path("node.cfg")).start()
        for user, effect, operation, name in [
            ("app", "--allow", "all", "app-*"),
            ("maker", "--allow", "create", "secret"),
            ("maker", "--deny", "describe", "secret"),
        ]:
            self.cli(
                host, "acl", "add", "--principal", f"Cert:{user}", effect, operation, "--topic", name, options=options
            )
        app, maker = (
            self.enterContext(Admin(host.kafka, tls=ca.context(ca.client(name)))) for name in ("app", "maker")
        )

        streams = {
            "repartition": {"cleanup.policy": "delete", "segment.bytes": "52428800", "retention.ms": "-1"},
            "old-repartition": {"segment.ms": "600000", "segment.index.bytes": "52428800", "retention.ms": UNLIMITED},
            "changelog": {"cleanup.policy": "compact", "min.compaction.lag.ms": "86400000"},
            "window-changelog": {"cleanup.policy": "compact,delete", "retention.ms": "86400001"},
        }
        for name, settings in streams.items():
            self.assertEqual(
                app.create(f"app-{name}", settings | {"message.timestamp.type": "CreateTime"})["error_code"], Error.NONE
            )
        self.assertEqual(
            [app.create("app-small", {"segment.ms": "1"})["error_code"], app.create("other")["error_code"]],
            [Error.POLICY_VIOLATION, Error.TOPIC_AUTHORIZATION_FAILED],
        )

        secret = maker.create("secret")
        self.assertEqual(
            (secret["error_code"], secret["topic_config_error_code"], secret["configs"]),
            (Error.NONE, Error.TOPIC_AUTHORIZATION_FAILED, []),
        )
        for name in ("secret", "missing"):
            self.assertEqual(
                [
                    app.describe(name),
                    app.update(name),
                    app.replace(name, {}),
                    app.grow(name, 2),
                    app.delete(name)["error_code"],
                ],
                [Error.TOPIC_AUTHORIZATION_FAILED] * 5,
            )
        row = app.delete(topic_id=secret["topic_id"])
        self.assertEqual((row["error_code"], row["name"]), (Error.TOPIC_AUTHORIZATION_FAILED, None))
        self.assertEqual(
            [app.describe("1", BROKER), app.describe("", BROKER), app.update("", kind=BROKER)],
            [Error.CLUSTER_AUTHORIZATION_FAILED] * 3,
        )


class Cluster(ClusterCase):
    def test_the_topics_of_one_request_are_spread(self):
        cluster = self.cluster()
        cluster.start().wait_formed()
        names = [f"t{i}" for i in range(12)]

        with Admin(cluster.running[0].kafka) as wire:
            harness.until(
                "this node knows all brokers", lambda: len(wire.call("Metadata", 12, topics=[])["brokers"]) == 3
            )
            created = wire.call("CreateTopics", 7, topics=[topic(name, replication=1) for name in names])["topics"]
            self.assertEqual({each["error_code"] for each in created}, {Error.NONE})
            topics = wire.call("Metadata", 12, topics=[{"name": name} for name in names])["topics"]

        self.assertEqual(sorted(each["partitions"][0]["replica_nodes"][0] for each in topics), sorted([1, 2, 3] * 4))

    def test_replica_lists(self):
        cluster = self.cluster()
        cluster.start().wait_formed()

        def ask(function):
            """A node without contact to the controller closes the connection or times out."""
            try:
                with Admin(cluster.running[0].kafka) as wire:
                    return function(wire)
            except kafka_wire.Closed:
                return None

        def replicas(wire):
            return [
                row["replica_nodes"]
                for row in wire.call("Metadata", 12, topics=[{"name": "t"}])["topics"][0]["partitions"]
            ]

        harness.until(
            "t exists",
            lambda: ask(
                lambda wire: wire.create("t", {"min.insync.replicas": "2"}, lists=[(1, [3, 1]), (0, [2, 3])])[
                    "error_code"
                ]
                == Error.TOPIC_ALREADY_EXISTS
            ),
        )
        harness.until("t has grown", lambda: ask(lambda wire: wire.grow("t", 3, [[1, 2]]) == Error.INVALID_PARTITIONS))
        harness.until("t has these replicas", lambda: ask(replicas) == [[2, 3], [3, 1], [1, 2]])
        with Admin(cluster.running[0].kafka) as wire:
            self.assertEqual(wire.update("t", (SET, "min.insync.replicas", "3")), Error.INVALID_CONFIG)
            self.assertEqual(wire.values("t"), {"min.insync.replicas": "2"})
            self.assertEqual(
                [wire.grow("t", 4, [nodes]) for nodes in ([1], [1, 1], [1, 4])], [Error.INVALID_REPLICA_ASSIGNMENT] * 3
            )
            for settings in {"min.insync.replicas": "2"}, {"max.message.bytes": "2147483647"}:
                self.assertEqual(wire.create("u", settings, replication=1)["error_code"], Error.INVALID_CONFIG)
            self.assertEqual(wire.create("u", replication=4)["error_code"], Error.INVALID_REPLICATION_FACTOR)
            self.assertEqual(wire.update("t", (DELETE, "min.insync.replicas", None)), Error.NONE)
            move = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": [2]}]}]
            self.assertEqual(
                wire.call("AlterPartitionReassignments", 0, topics=move)["responses"][0]["partitions"][0]["error_code"],
                Error.NONE,
            )
            self.assertEqual(
                wire.update("t", (SET, "min.insync.replicas", "2")),
                Error.INVALID_CONFIG,
                "partition 0 could take no records",
            )


if __name__ == "__main__":
    harness.main()
