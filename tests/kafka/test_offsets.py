#!/usr/bin/env tests/python
"""FindCoordinator, OffsetCommit, OffsetFetch and OffsetDelete."""

import confluent_kafka
from offsets_case import OffsetsCase, harness, kafka_wire, settled

import grpc_client  # offsets_case has set the path
from kafka_wire import Error


class Offsets(OffsetsCase):
    def test_every_version(self):
        self.start(t=3)
        port = int(self.host.kafka.rsplit(":", 1)[1])
        for version in kafka_wire.versions("FindCoordinator"):

            def find(version=version, **fields):
                answer = self.wire.call("FindCoordinator", version, key="g", coordinator_keys=["other", "g"], **fields)
                return answer["coordinators"][1] if version >= 4 else answer

            found = settled(find)
            self.assertEqual(
                (found["error_code"], found["host"], found["port"], found.get("key", "g")),
                (Error.NONE, "127.0.0.1", port, "g"),
            )
            if version >= 1:
                self.assertEqual(
                    (find(key_type=2)["error_code"], find(key_type=2)["node_id"]), (Error.INVALID_REQUEST, -1)
                )
        for version in kafka_wire.versions("OffsetCommit"):
            self.assertEqual(
                self.commit(
                    ("t", 0, version),
                    ("t", 3, 1),
                    ("t", -1, 1),
                    ("missing", 0, 1),
                    ("t", 1, 1, "x" * 4097),
                    version=version,
                ),
                [
                    Error.NONE,
                    Error.UNKNOWN_TOPIC_OR_PARTITION,
                    Error.UNKNOWN_TOPIC_OR_PARTITION,
                    Error.UNKNOWN_TOPIC_OR_PARTITION,
                    Error.OFFSET_METADATA_TOO_LARGE,
                ],
            )
            self.assertEqual(self.offsets(), {("t", 0): version})
            self.assertEqual(self.offsets(field="committed_leader_epoch"), {("t", 0): 4 if version >= 6 else -1})
            self.assertEqual(
                self.commit(("t", 0, 1), version=version, group="missing", member="m", epoch=1),
                [Error.GROUP_ID_NOT_FOUND if version >= 9 else Error.ILLEGAL_GENERATION],
            )
            self.assertEqual(self.commit(("t", 0, 1), version=version, member="m", epoch=1), [Error.UNKNOWN_MEMBER_ID])
            self.assertEqual(
                self.commit(("t", 3, 1), ("t", 0, 1), ("missing", 0, 1), version=version, member="m", epoch=1),
                [Error.UNKNOWN_TOPIC_OR_PARTITION, Error.UNKNOWN_MEMBER_ID, Error.UNKNOWN_TOPIC_OR_PARTITION],
            )
            self.assertEqual(
                self.commit(("t", 3, 1), version=version, group="missing", member="m", epoch=1),
                [Error.UNKNOWN_TOPIC_OR_PARTITION],
            )
        for version in kafka_wire.versions("OffsetFetch"):
            asked = {"t": [0, 1, 7], "missing": [0]}
            self.assertEqual(
                self.offsets(asked, version), {("t", 0): 9, ("t", 1): -1, ("t", 7): -1, ("missing", 0): -1}
            )
            self.assertEqual(set(self.offsets(asked, version, field="metadata").values()), {""})
            self.assertEqual(set(self.offsets(asked, version, group="missing").values()), {-1})
            if version >= 2:
                self.assertEqual(self.offsets(None, version), {("t", 0): 9})
                self.assertEqual(self.offsets(None, version, group="missing"), {})
        self.assertEqual(self.wire.call("OffsetFetch", 7, group_id="g", topics=[])["topics"], [])
        groups = self.wire.call(
            "OffsetFetch", 8, groups=[{"group_id": name, "topics": None} for name in ("missing", "", "g")]
        )["groups"]
        self.assertEqual(
            [(g["group_id"], g["error_code"], len(g["topics"])) for g in groups],
            [("missing", Error.NONE, 0), ("", Error.NONE, 0), ("g", Error.NONE, 1)],
        )

        self.assertEqual(self.offsets({"t": [0]}, group=""), {("t", 0): -1})
        self.assertEqual(self.commit(("t", 0, 1), group=""), [Error.INVALID_GROUP_ID])
        self.assertEqual(self.commit(("t", 0, 1), group="", member="m", epoch=1), [Error.GROUP_ID_NOT_FOUND])
        self.assertEqual(self.fetch(group="a\n")["error_code"], Error.INVALID_GROUP_ID)

    def first_fetch(self, version, **fields):
        """The errors of the group and of its partitions, from a node that has no offsets topic yet."""
        self.start(t=2)
        topics = [{"name": "t", "partition_indexes": [0, 1]}]
        answer = self.wire.call("OffsetFetch", version, group_id="g", topics=topics, **fields)
        return answer["error_code"], [p["error_code"] for t in answer["topics"] for p in t["partitions"]]

    def test_without_a_coordinator_the_errors_are_those_that_java_2_and_aiokafka_retry(self):
        self.assertEqual(self.first_fetch(3), (Error.NOT_COORDINATOR, [Error.NOT_COORDINATOR] * 2))

    def test_without_a_coordinator_stable_offsets_have_an_error_that_librdkafka_retries(self):
        self.assertEqual(
            self.first_fetch(7, require_stable=True),
            (Error.NOT_COORDINATOR, [Error.UNSTABLE_OFFSET_COMMIT] * 2),
        )

    def test_what_is_stored_and_deleted(self):
        self.start(t=4, u=1)
        text = "zero \0 tab \t é"
        self.assertEqual(
            self.commit(("t", 0, 5, text), ("t", 1, 6, "x" * 4096), ("t", 2, 7), ("t", 3, 8), ("u", 0, 9)),
            [Error.NONE] * 5,
        )
        self.assertEqual(self.commit(("t", 2, -1)), [Error.NONE])
        self.assertEqual(
            self.delete(t=[3, 2, 4], missing=[0]),
            [Error.NONE, Error.NONE, Error.UNKNOWN_TOPIC_OR_PARTITION, Error.UNKNOWN_TOPIC_OR_PARTITION],
        )
        self.assertEqual(self.delete("missing", t=[0]), Error.GROUP_ID_NOT_FOUND)
        self.cli_admin("topic", "delete", "u")
        self.create("u", 1)
        self.assertEqual(self.offsets({"u": [0]}), {("u", 0): -1})
        self.restart()
        self.assertEqual(self.offsets(), {("t", 0): 5, ("t", 1): 6})
        self.assertEqual(self.offsets(field="metadata"), {("t", 0): text, ("t", 1): "x" * 4096})
        self.assertEqual(self.commit(("t", 0, 5, b"\xff\xfe")), [Error.NONE])
        self.cli_admin("group", "describe", "g")

    def test_repeated_metadata_cannot_fill_the_memory_of_a_listener(self):
        self.start("plugins.transport_kafka.memory_bytes_max=64M", "plugins.transport_grpc.memory_bytes_max=64M", t=1)
        self.cli_admin("topic", "create", "wide", "--partitions", "800", "--config", "storage=storage_memory")
        self.assertEqual(self.commit(("t", 0, 1, "x" * 4096), group="a"), [Error.NONE])
        self.wire.send("OffsetFetch", 8, groups=[{"group_id": "a", "topics": None}] * 2000)  # fits until it is encoded
        self.assertTrue(self.wire.is_closed())
        with grpc_client.Client(self.host) as client:
            for first in range(0, 800, 200):
                rows = [
                    {"topic": "wide", "partition": first + i, "offset": 1, "metadata": "x" * 4096} for i in range(200)
                ]
                client.api.CommitOffsets(
                    grpc_client.pb.CommitOffsetsRequest(group="a", partitions=rows), timeout=harness.WAIT_S
                )
            for count, reason in ((2000, "names partitions repeatedly"), (1050, "a 16th of memory_bytes_max")):
                request = grpc_client.pb.FetchOffsetsRequest(group="a", partitions=[{"topic": "t"}] * count)
                with self.assertRaisesRegex(Exception, reason):
                    client.api.FetchOffsets(request, timeout=harness.WAIT_S)

    def test_a_long_topic_name_is_cut_for_the_broker_but_not_in_the_response(self):
        self.start(t=1)
        one, other = "t" * 32000, "t" * 32001
        self.assertEqual(self.commit((one, 0, 1), ("t", 0, 5)), [Error.UNKNOWN_TOPIC_OR_PARTITION, Error.NONE])
        self.assertEqual(self.delete(**{one: [0]}), [Error.UNKNOWN_TOPIC_OR_PARTITION])
        for version in (1, 9):
            self.assertEqual(
                self.offsets({one: [0, 1], "none": [], other: [0], "t": [0]}, version),
                {(one, 0): -1, (one, 1): -1, (other, 0): -1, ("t", 0): 5},
            )
        data = [{"name": one, "partition_data": [{"index": 0, "records": kafka_wire.batch([b"x"])}]}]
        topic = self.wire.call("Produce", 9, acks=1, topic_data=data)["responses"][0]
        self.assertEqual(
            (topic["name"], topic["partition_responses"][0]["error_code"]), (one, Error.UNKNOWN_TOPIC_OR_PARTITION)
        )
        # Both names are the same after the cut, so the partition counts as repeated.
        topics = self.wire.call(
            "ListOffsets", 1, topics=[{"name": name, "partitions": [{"timestamp": -1}]} for name in (one, other)]
        )["topics"]
        self.assertEqual(
            [(t["name"], t["partitions"][0]["error_code"]) for t in topics],
            [(one, Error.INVALID_REQUEST), (other, Error.INVALID_REQUEST)],
        )

    def test_names_that_are_not_utf8_are_shown(self):
        self.start("broker.group_initial_rebalance_delay_ms=0", t=1)
        self.assertEqual(self.commit(("t", 0, 1), group=b"a\xff"), [Error.NONE])
        self.wire.call(
            "JoinGroup",
            5,
            group_id="b",
            session_timeout_ms=600000,
            rebalance_timeout_ms=600000,
            group_instance_id=b"i\xff",
            protocol_type="other",
            protocols=[{"name": "p", "metadata": b""}],
        )
        with grpc_client.Client(self.host) as client:
            groups = client.api.ListGroups(grpc_client.pb.ListGroupsRequest(), timeout=harness.WAIT_S).groups
            self.assertEqual(sorted(group.group for group in groups), ["a?", "b"])
            members = client.api.DescribeGroup(
                grpc_client.pb.DescribeGroupRequest(group="b"), timeout=harness.WAIT_S
            ).members
            self.assertEqual([member.instance_id for member in members], ["i?"])
        self.assertEqual(sorted(group["group_id"] for group in self.wire.call("ListGroups", 4)["groups"]), ["a?", "b"])
        self.assertEqual(
            self.wire.call("DescribeGroups", 5, groups=["b"])["groups"][0]["members"][0]["group_instance_id"], "i?"
        )

    def test_the_log_names_the_limit_that_refuses_a_commit_or_a_join(self):
        self.start("broker.retained_bytes_max=128k", "broker.group_bytes_max=16k", t=20)
        self.assertEqual(
            self.commit(*[("t", p, 1, "x" * 4096) for p in range(20)])[-1], Error.INVALID_COMMIT_OFFSET_SIZE
        )
        answer = self.wire.call(
            "JoinGroup",
            3,
            group_id="h",
            session_timeout_ms=600000,
            rebalance_timeout_ms=1000,
            protocol_type="consumer",
            protocols=[{"name": "p", "metadata": bytes(8192)}],
        )
        self.assertEqual(answer["error_code"], Error.GROUP_MAX_SIZE_REACHED)
        for api, option in (("OffsetCommit", "retained_bytes_max"), ("JoinGroup", "group_bytes_max")):
            self.assertIn(
                f"node.client_share_percent of broker.{option}", str(self.host.wait_log("group_refused", api=api))
            )

    def test_rights(self):
        self.start_secured(
            ("read", "group", "g"), ("read", "topic", "t"), ("describe", "topic", "seen"), t=1, seen=1, secret=1
        )
        self.assertEqual(
            self.wire.call("FindCoordinator", 3, key="theirs")["error_code"], Error.GROUP_AUTHORIZATION_FAILED
        )
        self.assertEqual(
            self.commit(("t", 0, 1), ("seen", 0, 1), ("missing", 0, 1)),
            [Error.NONE, Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED],
        )
        self.assertEqual(self.commit(("t", 0, 1), group="theirs"), [Error.GROUP_AUTHORIZATION_FAILED])
        self.assertEqual(
            self.offsets({"t": [0], "seen": [0], "secret": [0]}, field="error_code"),
            {("t", 0): 0, ("seen", 0): 0, ("secret", 0): Error.TOPIC_AUTHORIZATION_FAILED},
        )
        self.assertEqual(self.fetch(group="theirs")["error_code"], Error.GROUP_AUTHORIZATION_FAILED)
        self.assertEqual(
            self.offsets({"t": [0]}, 1, group="theirs", field="error_code"),
            {("t", 0): Error.GROUP_AUTHORIZATION_FAILED},
        )
        self.assertEqual(self.delete(t=[0]), Error.GROUP_AUTHORIZATION_FAILED)
        self.allow(("delete", "group", "g"))
        self.assertEqual(self.delete(t=[0], seen=[0]), [Error.NONE, Error.TOPIC_AUTHORIZATION_FAILED])

    def test_librdkafka_commits_and_reads(self):
        self.start(t=2)
        self.assertEqual(self.commit(("t", 0, 7)), [Error.NONE])
        consumer = confluent_kafka.Consumer(
            {"bootstrap.servers": self.host.kafka, "group.id": "g", "enable.auto.commit": False}
        )
        self.addCleanup(consumer.close)
        found = consumer.committed([confluent_kafka.TopicPartition("t", n) for n in (0, 1)], harness.WAIT_S)
        self.assertEqual([p.offset for p in found], [7, confluent_kafka.OFFSET_INVALID])
        consumer.commit(offsets=[confluent_kafka.TopicPartition("t", 1, 3)], asynchronous=False)
        self.assertEqual(self.offsets(), {("t", 0): 7, ("t", 1): 3})


if __name__ == "__main__":
    harness.main()
