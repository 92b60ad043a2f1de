#!/usr/bin/env tests/python
"""Metadata, the other descriptions of the cluster, ElectLeaders and reassignments, on one node and on a cluster."""

import json
import ssl
import struct
import subprocess

import certificates
import harness
import kafka_wire
from cluster import ClusterCase
from kafka_wire import Error

NOT_ASKED = -1 << 31
READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = (
    1 << i for i in range(3, 13)
)
ON_BOTH = CREATE | ALTER | DESCRIBE | DESCRIBE_CONFIGS | ALTER_CONFIGS
NO_CREATION = "broker.auto_create_topics=false"
QUORUM = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
STRANGE_ID = bytes(range(16))


def topics(wire, *keys, version=12, **fields):
    """The topics of a Metadata response, for names and ids."""
    rows = [{"name": key} if isinstance(key, str) else {"name": None, "topic_id": key} for key in keys]
    return wire.call("Metadata", version, topics=rows, **fields)["topics"]


def errors(rows):
    return [row["error_code"] for row in rows]


def elect(wire, topic, partitions, version=2, **fields):
    answer = wire.call("ElectLeaders", version, topic_partitions=[{"topic": topic, "partitions": partitions}], **fields)
    return errors(answer["replica_election_results"][0]["partition_result"])


def elect_all(wire):
    """The error code of the response, and those of the partitions that needed an election."""
    answer = wire.call("ElectLeaders", 2, topic_partitions=None)
    return errors([answer, *(row for topic in answer["replica_election_results"] for row in topic["partition_result"])])


def reassign(wire, topic, *moves, version=0, **fields):
    rows = [{"partition_index": partition, "replicas": replicas} for partition, replicas in moves]
    answer = wire.call("AlterPartitionReassignments", version, topics=[{"name": topic, "partitions": rows}], **fields)
    return errors(answer["responses"][0]["partitions"])


def move_to_disk(wire, topic, version=2):
    dirs = [{"path": "storage_memory", "topics": [{"name": topic, "partitions": [0]}]}]
    return errors(wire.call("AlterReplicaLogDirs", version, dirs=dirs)["results"][0]["partitions"])


def pages(wire, *names, limit=2000, cursor=None):
    """For each response to DescribeTopicPartitions: {topic: its error code, or its partitions}."""
    answer = wire.call(
        "DescribeTopicPartitions",
        0,
        topics=[{"name": name} for name in names],
        response_partition_limit=limit,
        cursor=cursor,
    )
    page = {t["name"]: t["error_code"] or [p["partition_index"] for p in t["partitions"]] for t in answer["topics"]}
    return [page, *(pages(wire, *names, limit=limit, cursor=answer["next_cursor"]) if answer["next_cursor"] else [])]


def quorum(wire, version=2):
    """The leader, the voters and the observers."""
    (row,) = wire.call("DescribeQuorum", version, topics=QUORUM)["topics"][0]["partitions"]
    return row["leader_id"], *([state["replica_id"] for state in row[kind]] for kind in ("current_voters", "observers"))


def log_dirs(wire, version=4, only=None):
    """{directory: {(topic, partition): size}} of the directories that have replicas."""
    return {
        row["log_dir"]: {
            (t["name"], p["partition_index"]): p["partition_size"] for t in row["topics"] for p in t["partitions"]
        }
        for row in wire.call("DescribeLogDirs", version, topics=only)["results"]
        if row["topics"]
    }


class OneNode(harness.TestCase):
    def start(self, *sets, config=harness.CONFIG):
        self.host = self.node(sets=sets, config=config).start()

    def connect(self, **options):
        return self.enterContext(kafka_wire.Connection(self.host.kafka, **options))

    def test_every_version(self):
        self.start(NO_CREATION)
        self.cli(self.host, "topic", "create", "--name", "t", "--partitions", 2)
        self.cli(self.host, "produce", "--topic", "t", "--partition", 1, data=b"one\n")
        wire = self.connect()
        newest = wire.call("Metadata", 13, topics=[{"name": "t"}], include_topic_authorized_operations=True)
        me, topic_id = newest["controller_id"], newest["topics"][0]["topic_id"]
        self.assertEqual(newest["topics"][0]["topic_authorized_operations"], ON_BOTH | READ | WRITE | DELETE)
        for version in range(14):
            answer = wire.call(
                "Metadata", version, topics=[{"name": name} for name in ("t", "missing", "t", "a b", "")]
            )
            self.assertEqual(
                [(b["node_id"], f"{b['host']}:{b['port']}", b.get("rack")) for b in answer["brokers"]],
                [(me, self.host.kafka, None)],
            )
            self.assertEqual(
                [(t["name"], t["error_code"]) for t in answer["topics"]],
                [
                    ("t", Error.NONE),
                    ("missing", Error.UNKNOWN_TOPIC_OR_PARTITION),
                    ("a b", Error.INVALID_TOPIC_EXCEPTION),
                    ("", Error.INVALID_TOPIC_EXCEPTION),
                ],
            )
            self.assertEqual(answer["topics"][0].get("topic_authorized_operations", NOT_ASKED), NOT_ASKED)
            self.assertEqual(
                [
                    (p["partition_index"], p["error_code"], p["leader_id"], p["replica_nodes"], p["isr_nodes"])
                    for p in answer["topics"][0]["partitions"]
                ],
                [(i, Error.NONE, me, [me], [me]) for i in range(2)],
            )
            self.assertIn(
                "t", [t["name"] for t in wire.call("Metadata", version, topics=None if version else [])["topics"]]
            )
            self.assertTrue(version == 0 or topics(wire, version=version) == [])
        self.assertEqual(
            [
                (t["name"], t["topic_id"], t["error_code"])
                for t in topics(wire, topic_id, STRANGE_ID, "ignored", topic_id)
            ],
            [("t", topic_id, Error.NONE), (None, STRANGE_ID, Error.UNKNOWN_TOPIC_ID)],
        )
        self.assertEqual(
            errors(topics(wire, topic_id, "t", version=11)), [Error.INVALID_REQUEST, Error.INVALID_REQUEST]
        )
        self.assertEqual(errors(topics(wire, kafka_wire.NO_UUID)), [Error.INVALID_REQUEST])
        self.assertEqual([t["is_internal"] for t in topics(wire, "__consumer_offsets", "__other")], [True, False])

        for version in range(3):
            answer = wire.call("DescribeCluster", version, include_cluster_authorized_operations=True)
            self.assertEqual((answer["cluster_id"], answer["controller_id"]), (newest["cluster_id"], me))
            self.assertEqual([f"{b['host']}:{b['port']}" for b in answer["brokers"]], [self.host.kafka])
            self.assertEqual(answer["cluster_authorized_operations"], ON_BOTH | CLUSTER_ACTION | IDEMPOTENT_WRITE)
        self.assertEqual(
            errors(wire.call("DescribeCluster", 1, endpoint_type=kind) for kind in (2, 3)),
            [Error.NONE, Error.UNSUPPORTED_ENDPOINT_TYPE],
        )

        for version in range(1, 5):
            sizes = log_dirs(wire, version)["storage_mmap"]
            self.assertGreater(sizes["t", 1], sizes["t", 0])
        only = [{"topic": "t", "partitions": [1, 1, 7, -1]}, {"topic": "missing", "partitions": [0]}]
        self.assertEqual(log_dirs(wire, only=only), {"storage_mmap": {("t", 1): sizes["t", 1]}})

        for version in range(3):
            self.assertEqual(
                elect(wire, "t", [0, 2, -1], version),
                [Error.ELECTION_NOT_NEEDED, Error.UNKNOWN_TOPIC_OR_PARTITION, Error.UNKNOWN_TOPIC_OR_PARTITION],
            )
        self.assertEqual(
            [elect(wire, "t", [0], election_type=kind) for kind in (1, 2)],
            [[Error.ELECTION_NOT_NEEDED], [Error.INVALID_REQUEST]],
        )
        self.assertEqual(
            reassign(wire, "t", (0, [me]), (0, [me + 1]), (0, []), (1, None), (2, [me])),
            [
                Error.NONE,
                Error.INVALID_REPLICA_ASSIGNMENT,
                Error.INVALID_REPLICA_ASSIGNMENT,
                Error.NO_REASSIGNMENT_IN_PROGRESS,
                Error.UNKNOWN_TOPIC_OR_PARTITION,
            ],
        )
        self.assertEqual(wire.call("ListPartitionReassignments", 0)["topics"], [])

        listed = json.loads(
            subprocess.run(
                ["kcat", "-LJ", "-m", "240", "-b", self.host.kafka, "-t", "t"], capture_output=True, check=True
            ).stdout
        )
        self.assertEqual([p["leader"] for p in listed["topics"][0]["partitions"]], [me, me])

    def test_pages_of_partitions(self):
        self.start()
        wire = self.connect()
        self.assertEqual(pages(wire), [{}])
        for name, count in ("b", 3), ("a", 2), ("c", 1):
            self.cli(self.host, "topic", "create", name, "--partitions", count)
        self.assertEqual(pages(wire, limit=2), [{"a": [0, 1]}, {"b": [0, 1]}, {"b": [2], "c": [0]}])
        self.assertEqual(
            pages(wire, "c", "missing", "a", "c", "a b", limit=-1),
            [
                {"a": [0]},
                {"a": [1]},
                {"a b": Error.INVALID_TOPIC_EXCEPTION, "c": [0]},
                {"missing": Error.UNKNOWN_TOPIC_OR_PARTITION},
            ],
        )
        for name, index, page in (
            ("a", 2**31 - 1, {"a": [], "c": [0]}),
            ("a", -1, {"a": Error.INVALID_REQUEST, "c": Error.INVALID_REQUEST}),
            ("b", 0, {"a": Error.INVALID_REQUEST, "c": Error.INVALID_REQUEST}),
        ):
            self.assertEqual(pages(wire, "a", "c", cursor={"topic_name": name, "partition_index": index}), [page])

    def test_small_admin_requests(self):
        self.start()
        self.cli(self.host, "topic", "create", "t")
        wire = self.connect()
        self.assertEqual([quorum(wire, version) for version in range(3)], [(1, [1], [])] * 3)
        self.assertEqual(
            wire.call("DescribeQuorum", 2, topics=[{"topic_name": "t", "partitions": [{}]}])["error_code"],
            Error.UNKNOWN_TOPIC_OR_PARTITION,
        )
        for version, types, code, listed in (
            (0, [], Error.NONE, []),
            (1, [], Error.NONE, [(4, "1"), (2, "t")]),
            (1, [2, 2, 32], Error.NONE, [(2, "t")]),
            (1, [4], Error.NONE, [(4, "1")]),
            (1, [2, 3], Error.UNSUPPORTED_VERSION, []),
        ):
            answer = wire.call("ListConfigResources", version, resource_types=types)
            self.assertEqual(
                (answer["error_code"], [(r["resource_type"], r["resource_name"]) for r in answer["config_resources"]]),
                (code, listed),
            )
        self.assertEqual(
            [move_to_disk(wire, "t", version) for version in (1, 2)], [[Error.INVALID_REQUEST], [Error.INVALID_REQUEST]]
        )
        self.assertIn("topic alter", self.host.wait_log("replica_move_refused")["message"])
        for api in (f"{verb}DelegationToken" for verb in ("Create", "Renew", "Expire", "Describe")):
            self.assertEqual(
                {wire.call(api, version)["error_code"] for version in kafka_wire.versions(api)},
                {Error.DELEGATION_TOKEN_AUTH_DISABLED},
            )

    def test_a_missing_topic_is_logged_once(self):
        self.start(NO_CREATION)
        wire, names = self.connect(), [f"t{i}" for i in range(40)]
        self.assertEqual(
            errors(topics(wire, "described", allow_auto_topic_creation=False)), [Error.UNKNOWN_TOPIC_OR_PARTITION]
        )
        for asked in names[:1], names, names, ["typo"]:
            self.assertEqual(errors(topics(wire, *asked)), [Error.UNKNOWN_TOPIC_OR_PARTITION] * len(asked))
        self.assertIn("broker.auto_create_topics", self.host.wait_log("topic_missing", topic="typo")["message"])
        self.assertEqual([line["topic"] for line in self.host.events("topic_missing")], [*names, "typo"])

    def test_doctor_shows_the_topics_that_clients_wait_for(self):
        ca = certificates.Authority(self.path("ca"))
        self.start(
            NO_CREATION,
            "broker.auth=auth_acl",
            *ca.sets("transport_kafka", "transport_grpc", client_certificate="accept"),
            config=harness.with_plugins(self.folder, 'auth_acl: { superusers = [ "Cert:root" ]; };'),
        )
        pairs = {user: ca.client(user) for user in ("root", "app")}
        wire = self.connect(tls=ca.context(pairs["root"]))

        def run(user, *words, **more):
            options = [
                "--json",
                "--tls-ca",
                ca.file,
                "--tls-certificate",
                pairs[user].certificate,
                "--tls-key",
                pairs[user].key,
            ]
            return self.cli(self.host, *words, options=options, **more).out

        def finding(user):
            topics(wire, "described", allow_auto_topic_creation=False)
            topics(wire, "__consumer_offsets", "open", "secret")
            findings = json.loads(run(user, "doctor", status=None))["findings"]
            return next((found for found in findings if found["name"] == "topic_missing"), {"topics": []})

        for resource in ["--cluster"], ["--topic", "open"]:
            run("root", "acl", "add", "--principal", "Cert:app", "--allow", "describe", *resource)
        topics(wire, "once")
        harness.until("doctor shows both topics", lambda: sorted(finding("root")["topics"]) == ["open", "secret"])

        found = finding("app")
        self.assertEqual(found["topics"], ["open"])
        run("root", *found["remedy"].split("`")[1].split()[1:])
        self.assertEqual(finding("root")["topics"], ["secret"])

    def test_creation_on_first_use(self):
        self.start()
        wire = self.connect()
        self.assertEqual(
            errors(topics(wire, "never", allow_auto_topic_creation=False)), [Error.UNKNOWN_TOPIC_OR_PARTITION]
        )
        self.assertEqual(
            errors(topics(wire, "new", "a b", "__cluster_metadata", version=3)),
            [Error.LEADER_NOT_AVAILABLE, Error.INVALID_TOPIC_EXCEPTION, Error.UNKNOWN_TOPIC_OR_PARTITION],
        )
        harness.until(
            "the topic exists", lambda: errors(topics(wire, "new", allow_auto_topic_creation=False)) == [Error.NONE]
        )
        self.assertEqual(
            errors(topics(wire, "never", allow_auto_topic_creation=False)), [Error.UNKNOWN_TOPIC_OR_PARTITION]
        )
        for name in "__consumer_offsets", "__transaction_state":
            self.assertEqual(
                errors(topics(wire, name, allow_auto_topic_creation=False) + topics(wire, name)),
                [Error.UNKNOWN_TOPIC_OR_PARTITION, Error.LEADER_NOT_AVAILABLE],
            )
            self.host.wait_log("internal_topic_created", topic=name)
            self.assertEqual(len(topics(wire, name)[0]["partitions"]), 16)

    def test_large_requests(self):
        """Two of them exceed the share of their client, so one waits. A repeated name is answered once."""
        self.start(NO_CREATION, "node.client_share_percent=1", "plugins.transport_kafka.memory_bytes_max=400M")
        self.cli(self.host, "topic", "create", "--name", "t", "--partitions", 8)
        wires = [self.connect() for _ in range(2)]
        for wire in wires:
            wire.send("Metadata", 1, topics=[{"name": "t" if i % 2 else f"t{i}"} for i in range(3000)])
        for wire in wires:
            self.assertEqual(
                errors(wire.receive()["topics"]),
                [Error.UNKNOWN_TOPIC_OR_PARTITION, Error.NONE] + [Error.UNKNOWN_TOPIC_OR_PARTITION] * 1499,
            )
        count = 100000
        wires[0].send_frame(struct.pack(">hhihi", 3, 1, 7, -1, count) + b"\x00\x01t" * count)
        self.assertLess(len(wires[0].receive_frame()), 1000)
        with self.assertRaises(kafka_wire.Closed):
            elect(wires[1], "t", [0] * 100001)

    def test_rights(self):
        ca = certificates.Authority(self.path("ca"))
        with open(self.path("node.cfg"), "wb") as file:
            plugin = b'plugins: { auth_acl: { superusers = [ "Cert:root" ]; };'
            file.write(harness.read(harness.CONFIG).replace(b"plugins: {", plugin))
        self.start(
            "broker.auth=auth_acl",
            "broker.auto_create_topics=true",
            "node.client_share_percent=1",
            "plugins.transport_kafka.memory_bytes_max=400M",
            "plugins.transport_kafka.stall_timeout_ms=0",
            *ca.sets("transport_kafka", "transport_grpc", client_certificate="accept"),
            config=self.path("node.cfg"),
        )
        pair = ca.client("root")
        options = ["--tls-ca", ca.file, "--tls-certificate", pair.certificate, "--tls-key", pair.key]
        for name in ("open", "secret"):
            self.cli(self.host, "topic", "create", "--name", name, options=options)
        self.cli(
            self.host, "acl", "add", "--principal", "Cert:app", "--allow", "read", "--topic", "open*", options=options
        )
        root, app = self.connect(tls=ca.context(pair)), self.connect(tls=ca.context(ca.client("app")))
        secret_id = topics(root, "secret")[0]["topic_id"]

        answer = app.call(
            "Metadata",
            10,
            topics=None,
            include_cluster_authorized_operations=True,
            include_topic_authorized_operations=True,
        )
        self.assertEqual((len(answer["brokers"]), answer["cluster_authorized_operations"]), (1, 0))
        self.assertEqual(
            [(t["name"], t["topic_authorized_operations"] & ~DESCRIBE_CONFIGS) for t in answer["topics"]],
            [("open", READ | DESCRIBE)],
        )
        self.assertEqual(
            [(t["error_code"], t["topic_id"], t["partitions"]) for t in topics(app, "secret", "missing", "open-new")],
            [(Error.TOPIC_AUTHORIZATION_FAILED, kafka_wire.NO_UUID, [])] * 3,
        )
        self.assertEqual(
            errors(topics(app, "open-new", allow_auto_topic_creation=False)), [Error.UNKNOWN_TOPIC_OR_PARTITION]
        )
        self.assertEqual(
            [(t["error_code"], t["name"]) for t in topics(app, secret_id)], [(Error.TOPIC_AUTHORIZATION_FAILED, None)]
        )
        self.assertEqual(app.call("DescribeCluster", 1)["error_code"], Error.NONE)
        refused = [
            app.call("DescribeLogDirs", 4, topics=None),
            app.call("ListPartitionReassignments", 0),
            app.call("ElectLeaders", 2, topic_partitions=None),
            app.call("DescribeQuorum", 2, topics=QUORUM),
            app.call("ListConfigResources", 1),
        ]
        self.assertEqual(
            errors(refused) + elect(app, "open", [0]) + reassign(app, "open", (0, None)) + move_to_disk(app, "open"),
            [Error.CLUSTER_AUTHORIZATION_FAILED] * 8,
        )
        self.assertEqual(
            pages(app, limit=1) + pages(app, "secret", "missing"),
            [{"open": [0]}, {"missing": Error.TOPIC_AUTHORIZATION_FAILED, "secret": Error.TOPIC_AUTHORIZATION_FAILED}],
        )
        self.cli(
            self.host, "acl", "add", "--principal", "Cert:app", "--allow", "describe", "--cluster", options=options
        )
        self.assertEqual(
            [row["resource_name"] for row in app.call("ListConfigResources", 1)["config_resources"]], ["1", "open"]
        )

        # With a nearly full share, waiting for memory would reveal a hidden topic.
        self.cli(self.host, "topic", "create", "--name", "wide", "--partitions", 200, options=options)
        self.connect(tls=ca.context(ca.client("app"))).socket.sendall(struct.pack(">i", (4 << 20) - 30000))
        app.call("ApiVersions", 0)  # gives the node time to charge that frame
        self.assertEqual(errors(topics(app, "wide")), [Error.TOPIC_AUTHORIZATION_FAILED])


class Cluster(ClusterCase):
    def ask(self, node, function, *args, **fields):
        """Repeat a request until the node answers: one without contact to the cluster closes the connection."""

        def attempt():
            try:
                with kafka_wire.Connection(node.kafka) as wire:
                    return [function(wire, *args, **fields)]
            except kafka_wire.Closed:
                return None

        return harness.until(f"{node.name} answers", attempt)[0]

    def call(self, node, *args, **fields):
        return self.ask(node, kafka_wire.Connection.call, *args, **fields)

    def wait_partition(self, node, version=12, **wanted):
        def state():
            return next(iter(self.ask(node, topics, "t", version=version)[0]["partitions"]), {})

        harness.until(lambda: f"t-0 has {wanted}, not {state()}", lambda: wanted.items() <= state().items())

    def wait_brokers(self, node, brokers):
        def listed():
            answer = self.call(node, "Metadata", 12, topics=[])
            self.assertIn(answer["controller_id"], [b["node_id"] for b in answer["brokers"]])
            return [(b["node_id"], f"{b['host']}:{b['port']}") for b in answer["brokers"]]

        harness.until(lambda: f"other brokers than {listed()}", lambda: listed() == [(b.id, b.kafka) for b in brokers])

    def wait_moved(self, node):
        harness.until("no partition moves", lambda: self.call(node, "ListPartitionReassignments", 0)["topics"] == [])

    def change(self, node, function, *args, expected, **fields):
        """A change times out if the partition has changed meanwhile."""
        result = harness.until(
            "the change is decided",
            lambda: (found := self.ask(node, function, *args, **fields))
            and Error.REQUEST_TIMED_OUT not in found
            and found,
        )
        self.assertIn(result, expected)

    def wait_producers(self, node, code, count):
        def found():
            row = self.call(node, "DescribeProducers", 0, topics=[{"name": "t", "partition_indexes": [0]}])["topics"][
                0
            ]["partitions"][0]
            return row["error_code"], len(row["active_producers"])

        harness.until(lambda: f"other producers than {found()}", lambda: found() == (code, count))

    def check_epochs_at_follower(self, node):
        epoch = self.ask(node, topics, "t")[0]["partitions"][0]["leader_epoch"]
        for known, code in [
            (-1, Error.NOT_LEADER_OR_FOLLOWER),
            (epoch, Error.NOT_LEADER_OR_FOLLOWER),
            (epoch - 1, Error.FENCED_LEADER_EPOCH),
            (epoch + 1, Error.UNKNOWN_LEADER_EPOCH),
        ]:
            for api, key in ("ListOffsets", "name"), ("OffsetForLeaderEpoch", "topic"):
                asked = [{key: "t", "partitions": [{"current_leader_epoch": known}]}]
                harness.until(
                    f"{api} with epoch {known} gets {code!r}",
                    lambda: errors(self.call(node, api, 4, topics=asked)["topics"][0]["partitions"]) == [code],
                )

    def test_moves_and_elections(self):
        cluster = self.cluster(["broker.leader_rebalance_interval_ms=0"])
        one, two, controller = cluster.nodes.values()
        controller.sets += ["broker.controller_only=true"]
        cluster.start().wait_formed()
        for node in cluster.running:
            self.wait_brokers(node, [one, two])
        self.cli(cluster.servers, "topic", "create", "--name", "t", "--partitions", 1, "--replication", 1)
        self.wait_partition(one, error_code=Error.NONE)
        self.change(
            one,
            reassign,
            "t",
            (0, [3]),
            (0, [1, 1]),
            (0, [9]),
            (0, [2]),
            expected=[
                [
                    Error.INVALID_REPLICA_ASSIGNMENT,
                    Error.INVALID_REPLICA_ASSIGNMENT,
                    Error.INVALID_REPLICA_ASSIGNMENT,
                    Error.NONE,
                ]
            ],
        )
        self.wait_partition(one, leader_id=2, replica_nodes=[2])
        self.cli(cluster.servers, "produce", "t", data=b"idempotent")
        self.wait_producers(one, Error.NOT_LEADER_OR_FOLLOWER, 0)
        self.change(one, reassign, "t", (0, [1, 2]), expected=[[Error.NONE]])
        self.wait_partition(one, leader_id=2, replica_nodes=[1, 2], isr_nodes=[1, 2])
        self.wait_producers(one, Error.NONE, 1)  # find-hanging asks followers too
        self.wait_moved(one)
        self.check_epochs_at_follower(one)
        self.change(one, elect, "t", [0], expected=[[Error.NONE], [Error.ELECTION_NOT_NEEDED]])
        self.wait_partition(one, leader_id=1)
        self.assertEqual(
            list(self.ask(one, log_dirs, only=[{"topic": "t", "partitions": [0]}])["storage_mmap"]), [("t", 0)]
        )
        self.change(
            one,
            reassign,
            "t",
            (0, [1]),
            (0, [2, 1]),
            version=1,
            allow_replication_factor_change=False,
            expected=[[Error.INVALID_REPLICATION_FACTOR, Error.NONE]],
        )
        self.wait_moved(one)
        self.change(one, elect_all, expected=[[Error.NONE], [Error.NONE] * 2])
        self.wait_partition(one, leader_id=2)

        cluster.wait_voters()
        two.stop()
        self.wait_brokers(one, [one])
        for fenced, brokers in (False, [(1, False)]), (True, [(1, False), (2, True)]):
            answer = self.call(one, "DescribeCluster", 2, include_fenced_brokers=fenced)
            self.assertEqual(
                ([(b["broker_id"], b["is_fenced"]) for b in answer["brokers"]], answer["controller_id"]), (brokers, 1)
            )
        self.wait_partition(
            one, error_code=Error.NONE, leader_id=1, replica_nodes=[2, 1], isr_nodes=[1], offline_replicas=[2]
        )
        self.wait_partition(one, version=0, error_code=Error.REPLICA_NOT_AVAILABLE, replica_nodes=[1])
        self.change(one, elect, "t", [0], expected=[[Error.PREFERRED_LEADER_NOT_AVAILABLE]])
        self.change(one, elect, "t", [0], election_type=1, expected=[[Error.ELECTION_NOT_NEEDED]])

        self.change(one, reassign, "t", (0, [1]), expected=[[Error.NONE]])
        self.wait_partition(one, replica_nodes=[1])
        self.change(one, reassign, "t", (0, [2]), expected=[[Error.NONE]])  # it cannot end while node 2 is down
        moving = {"partition_index": 0, "replicas": [2, 1], "adding_replicas": [2], "removing_replicas": [1]}
        self.assertEqual(
            self.call(one, "ListPartitionReassignments", 0)["topics"], [{"name": "t", "partitions": [moving]}]
        )
        self.assertEqual(
            self.call(one, "ListPartitionReassignments", 0, topics=[{"name": "t", "partition_indexes": [1]}])["topics"],
            [],
        )
        self.change(one, reassign, "t", (0, None), expected=[[Error.NONE], [Error.NO_REASSIGNMENT_IN_PROGRESS]])
        self.assertEqual(self.call(one, "ListPartitionReassignments", 0)["topics"], [])

    def test_every_node_describes_the_quorum(self):
        cluster = self.cluster().start()
        cluster.wait_voters()
        cluster.add(4).start()
        for node in cluster.running:
            harness.until(
                f"{node.name} has all members",
                lambda: self.ask(node, quorum) == (cluster.ask("cluster", "describe")["controller"], [1, 2, 3], [4]),
            )
        answer = self.call(cluster[4], "DescribeQuorum", 2, topics=QUORUM)
        self.assertEqual(["{host}:{port}".format(**row["listeners"][0]) for row in answer["nodes"]], cluster.listed)
        (row,) = answer["topics"][0]["partitions"]
        self.assertGreater(min(row["leader_epoch"], row["high_watermark"]), 0)

        def controllers():
            answer = self.call(cluster[4], "DescribeCluster", 1, endpoint_type=2)
            addresses = {"{host}:{port}".format(**row) for row in answer["brokers"]}
            return answer["endpoint_type"], answer["controller_id"], addresses

        voters = {cluster[i].kafka for i in (1, 2, 3)}
        harness.until(
            "the voters are listed",
            lambda: controllers() == (2, cluster.ask("cluster", "describe")["controller"], voters),
        )

    def check_resets(self, node, tls=None):
        """franz-go sends ApiVersions again after a reset, at last in version 0. It gives up after an orderly close."""
        first, last = (self.enterContext(kafka_wire.Connection(node.kafka, tls=tls)) for _ in range(2))
        first.send("ApiVersions", 3, client_software_name="test", client_software_version="1")
        last.call("ApiVersions", 0)
        last.send("Metadata", 12, topics=[])

        for wire in first, last:
            if tls:
                wire.socket.suppress_ragged_eofs = False  # Python would return a reset like a close_notify
            self.assertRaises((ConnectionResetError, ssl.SSLEOFError), wire.socket.recv, 1)

    def test_a_node_that_is_starting_resets_the_connection(self):
        self.check_resets(self.cluster()[1].start())

    def test_a_node_that_is_starting_resets_the_connection_with_tls_and_an_auth_plugin(self):
        ca = certificates.Authority(self.path("ca"))
        node = self.cluster(sets=["broker.auth=auth_acl"])[1]
        node.config = harness.with_plugins(self.folder, 'auth_acl: { superusers = [ "Cert:root" ]; };', node.config)
        listeners = "transport_kafka", "transport_grpc", "peer_grpc"
        node.sets += ca.sets(*listeners, client_certificate="accept", pair=ca.node(node.id, node.host))

        context = ca.context()
        context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF
        self.check_resets(node.start(), context)

    def test_a_node_that_is_cut_off_closes_the_connection(self):
        cluster = self.cluster(patient=False, proxied=True).start()
        cluster.wait_voters()
        self.wait_brokers(cluster[1], cluster.running)
        software = {"client_software_name": "test", "client_software_version": "1"}
        admitted, finder, reader = (self.enterContext(kafka_wire.Connection(cluster[1].kafka)) for _ in range(3))
        for wire in admitted, finder, reader:
            wire.call("ApiVersions", 3, **software)
        reader.call("Fetch", 12, max_wait_ms=0, topics=[])
        cluster.cut(1)

        def closes(api, version, **fields):
            with kafka_wire.Connection(cluster[1].kafka) as wire:
                wire.send(api, version, **fields)
                return wire.is_closed()

        harness.until("node 1 refuses new clients", lambda: closes("ApiVersions", 3, **software))
        harness.until("node 1 refuses Metadata", lambda: closes("Metadata", 12, topics=[]))
        self.assertFalse(closes("ApiVersions", 0), "an old client would take the node for Kafka 0.9")
        self.check_resets(cluster[1])

        # A reset could drop a response that is on its way, so a connection that is used for records ends in order.
        reader.send("ApiVersions", 3, **software)
        self.assertEqual(reader.socket.recv(1), b"")

        # librdkafka would repeat a request without a response at this node until the cut ends.
        self.assertEqual(len(admitted.call("Metadata", 12, topics=[])["brokers"]), 3)
        self.assertTrue(admitted.is_closed())

        # A transactional producer would get its former coordinator again and again.
        finder.call("FindCoordinator", 3, key="id", key_type=1)
        self.assertTrue(finder.is_closed())

        # After an error code, librdkafka would not find a coordinator until its session has expired.
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
        self.assertTrue(closes("OffsetCommit", 7, group_id="g", generation_id_or_member_epoch=-1, topics=topics))

        self.wait_brokers(cluster[2], [cluster[2], cluster[3]])
        cluster.heal()
        harness.until("node 1 accepts clients again", lambda: not closes("ApiVersions", 3, **software))


if __name__ == "__main__":
    harness.main()
