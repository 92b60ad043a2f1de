#!/usr/bin/env tests/python
"""Swapping plugins: `--check` and a reload agree with a start, and each set of plugins that passes gives a working
node."""

import itertools
import json
import os
import shutil
import signal
import subprocess

import harness
import kafka_wire
from cluster import ClusterCase
from kafka_transactions import codes, settled
from kafka_wire import Error

STANDALONE = harness.read(harness.CONFIG).decode()
PLUGINS = os.path.join(harness.BUILD, "lib", "streamit")
PEER = 'peer_grpc: { host = "127.0.0.1"; port = 0; };'
KAFKA = 'transport_kafka: { host = "127.0.0.1"; port = 0; };'
CHOICES = [
    ["storage_mmap: { };", "storage_memory: { };", "storage_memory: { }; storage_mmap: { };"],
    ["metadata_local: { };", "metadata_raft: { };"],
    ["replication_none: { };", "replication_isr: { };"],
    ["", PEER],
    ["coordinator_sticky: { };", "coordinator_range: { };"],
    [
        *(
            f'transport_grpc: {{ file = "transport_{name}.so"; host = "127.0.0.1"; port = 0; }};'
            for name in ("grpc", "grpc_core")
        ),
        KAFKA,
    ],
    ["", "metrics_log: { };", 'metrics_prom: { host = "127.0.0.1"; port = 0; };'],
    ["", 'objects_folder: { path = "STORE"; };'],
]


def needs_peer(choice):
    return PEER not in choice and any(name in "".join(choice) for name in ("metadata_raft", "replication_isr"))


def pairwise():
    """A few sets that contain each pair of choices. A set that lacks the peer plugin is taken only for the pairs that
    no other one has."""
    sets, taken, seen = list(itertools.product(*CHOICES)), [], set()

    def new(choice):
        return set(itertools.combinations(enumerate(choice), 2)) - seen

    for candidates in [each for each in sets if not needs_peer(each)], sets:
        while new(best := max(candidates, key=lambda choice: len(new(choice)))):
            seen |= new(best)
            taken.append(best)
    return taken


class Swaps(harness.TestCase):
    def write(self, text):
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path("node.cfg")

    def change(self, old, new):
        self.assertIn(old, STANDALONE)
        return self.write(STANDALONE.replace(old, new, 1))

    def check(self, node):
        return self.daemon(*node.args()[1:], "--check")


class Check(Swaps):
    def test_it_refuses_what_a_start_refuses(self):
        node = self.node(config=self.write(STANDALONE)).start()
        self.cli(node, "topic", "create", "t")
        self.assertEqual(self.check(node).status, 0, "it runs beside the node")
        self.assertEqual(node.stop(), 0)
        port = harness.reserve_port()
        auth = (
            'plugins: { auth_acl: { superusers = ["admin"]; superuser_password_file = "%s"; allow_plaintext = true; };'
            % self.path("password")
        )
        with open(self.path("password"), "w", encoding="ascii") as file:
            file.write("a long enough password")
        for old, new, sets, words in [
            ('assignment = "coordinator_sticky";', "", [], "set broker.assignment"),
            ("plugins: {", f"plugins: {{ metadata_raft: {{ }}; {PEER}", [], "set broker.metadata"),
            (
                "replication_none: { };",
                f"replication_isr: {{ }}; {PEER}",
                ["plugins.peer_grpc.message_bytes_max=64k"],
                "message_bytes_max",
            ),
            ("storage_mmap: { };", "", [], "holds data of storage_mmap"),
            ("storage_mmap: { };", 'storage_mmap: { file = "storage_memory.so"; };', [], "holds data of storage_mmap"),
            (
                "storage_mmap: { };",
                'disk: { file = "storage_mmap.so"; };',
                [],
                "set broker.storage to one of disk, storage_memory",
            ),
            ("node_id = 1;", "node_id = 2;", [], "belongs to node_id 1"),
            ("node_id = 1;", 'cluster = ["localhost:1"];', [], "a cluster needs a plugin such as metadata_raft"),
            ("plugins: {", auth, ["broker.auth=auth_acl", "node.audit_log=missing/audit.log"], "node.audit_log"),
            ("", "", [f"node.data_dir={self.path('password')}"], self.path("password")),
            ("", "", [f"plugins.transport_{name}.port={port}" for name in ("grpc", "kafka")], str(port)),
        ]:
            with self.subTest(words):
                node.config, node.sets = self.change(old, new), sets
                for result in self.check(node), self.daemon(*node.args()[1:]):
                    self.assertNotEqual(result.status, 0)
                    self.assertIn(words, result.err)

    def test_it_finds_a_data_folder_that_the_node_may_not_write(self):
        node = self.node(config=self.write(STANDALONE))
        node.prefix = harness.OBEY_MODES
        os.makedirs(node.data_dir, exist_ok=True)
        for path in node.data_dir, os.path.join(node.data_dir, "lock"):
            os.chmod(path, 0o500)
            for more in ["--check"], []:
                result = subprocess.run(
                    [*node.args(), *more], capture_output=True, text=True, timeout=harness.WAIT_S, check=False
                )
                self.assertEqual(result.returncode, 1, result)
                self.assertIn("cannot open its lock file: Permission denied", result.stderr)
            os.chmod(path, 0o700)
            self.assertEqual(node.start().stop(), 0)

    def test_a_node_reloads_after_its_data_folder_has_become_unwritable(self):
        node = self.node(config=self.write(STANDALONE))
        node.prefix = harness.OBEY_MODES
        node.start()
        os.chmod(os.path.join(node.data_dir, "lock"), 0o400)
        self.assertTrue(self.cli(node, "reload", "--json").json["applied"])

    def use_kafka(self, node):
        wire = self.enterContext(kafka_wire.Connection(node.kafka))
        topics = [{"name": "t", "num_partitions": 1, "replication_factor": 1}]
        harness.until(
            "the node has joined",
            lambda: codes(wire.call("CreateTopics", 4, timeout_ms=60000, topics=topics)) == [Error.NONE],
        )
        data = [{"name": "t", "partition_data": [{"index": 0, "records": kafka_wire.batch([b"record"])}]}]
        harness.until(
            "the record is stored",
            lambda: codes(wire.call("Produce", 7, acks=-1, timeout_ms=60000, topic_data=data)) == [Error.NONE],
        )
        topics = [{"topic": "t", "partitions": [{"partition_max_bytes": 1 << 20}]}]
        [row] = settled(wire, "Fetch", 12, session_epoch=-1, topics=topics)["responses"][0]["partitions"]
        self.assertEqual([record.value for record in kafka_wire.records_of(row["records"])], [b"record"])
        settled(wire, "FindCoordinator", 3, key="g")
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
        self.assertEqual(
            codes(settled(wire, "OffsetCommit", 7, group_id="g", generation_id_or_member_epoch=-1, topics=topics)),
            [Error.NONE],
        )

    def use_grpc(self, node, tiered):
        self.cli(node, "topic", "create", "t", f"--config=remote.storage.enable={str(tiered).lower()}")
        self.cli(node, "produce", "t", data=b"record")
        for expected in "record\n", "":
            self.assertEqual(
                self.cli(node, "consume", "t", "--group", "g", "--from", "beginning", "--until-end").out, expected
            )
        if tiered:
            self.cli(node, "topic", "upload", "t")

    def test_each_pair_of_plugins_works_or_is_refused(self):
        os.mkdir(self.path("store"))
        for number, choice in enumerate(pairwise()):
            text = " ".join(choice).replace("STORE", self.path("store"))
            with self.subTest(text):
                node = self.node(f"node{number}", config=self.write(f"plugins: {{ {text} }};"), ports=False)
                result = self.check(node)
                self.assertEqual(result.status, 2 if needs_peer(choice) else 0, result.err)
                if needs_peer(choice):
                    self.assertIn("needs streamit.peer", result.err)
                    continue
                node.start()
                if KAFKA in choice:
                    self.use_kafka(node)
                else:
                    self.use_grpc(node, "objects_folder" in text)
                self.assertEqual(node.stop(), 0)


class Reload(Swaps):
    def reload(self, node, event):
        since = len(node.logs())
        node.process.send_signal(signal.SIGHUP)
        return node.wait_log(event, since)

    def conditions(self, node):
        return {each["condition"]: each["detail"] for each in json.loads(node.get("/ready")[1])["conditions"]}

    def test_what_waits_for_a_restart_is_shown(self):
        os.mkdir(self.path("plugins"), 0o755)
        own = shutil.copy(os.path.join(PLUGINS, "coordinator_sticky.so"), self.path("plugins"))
        os.symlink(own, self.path("plugins", "link.so"))
        node = self.node(
            config=self.write(STANDALONE), sets=[f"plugins.coordinator_sticky.file={self.path('plugins', 'link.so')}"]
        ).start()
        self.reload(node, "reloaded")
        self.write(
            STANDALONE.replace("storage_memory: { };", PEER).replace("broker: {", "broker: { default_partitions = 3;")
        )
        self.reload(node, "reloaded_in_part")
        self.visible(node, "a reload has found changes that need a restart")
        self.assertRegex(self.conditions(node)["restart_needed"], "of plugins.peer_grpc, broker.default_partitions$")
        self.assertEqual(node.metric("streamit_restart_needed_changes"), 2)
        self.assertIn("restart_needed", self.cli(node, "doctor", "--json", status=1).out)
        self.write(STANDALONE)
        self.reload(node, "reloaded")
        self.assertEqual((self.conditions(node), node.metric("streamit_restart_needed_changes")), ({}, 0))
        os.replace(shutil.copy(own, own + ".new"), own)
        self.assertIn("plugins.coordinator_sticky.file", self.reload(node, "reloaded_in_part")["message"])

    def test_it_refuses_what_a_start_would_refuse(self):
        node = self.node(config=self.write(STANDALONE)).start()
        self.cli(node, "topic", "create", "t")
        for old, new, words in [
            ("plugins: {", "plugins: { metrics_log: { typo = 1; };", "typo"),
            ("plugins: {", "plugins: { no_such_plugin: { };", "no_such_plugin.so"),
            ('assignment = "coordinator_sticky";', "", "broker.assignment"),
            ("node_id = 1;", "node_id = 2;", "node_id 1"),
        ]:
            self.change(old, new)
            self.assertIn(words, self.reload(node, "reload_failed")["error"])
        self.visible(node, "a reload was refused")
        self.write(STANDALONE)
        self.reload(node, "reloaded")
        self.assertEqual(self.conditions(node), {})

    def test_the_only_storage_stays_the_default(self):
        node = self.node(config=self.change("storage_mmap: { };", "")).start()
        self.reload(node, "reloaded")


class Listeners(ClusterCase):
    def test_doctor_names_a_listener_that_a_node_lacks(self):
        cluster = self.cluster()
        text = (
            harness.read(cluster[3].config)
            .decode()
            .replace("transport_kafka: {", 'kafka: { file = "transport_kafka.so";')
        )
        cluster[3].config = self.path("renamed.cfg")
        with open(cluster[3].config, "w", encoding="utf-8") as file:
            file.write(text)
        cluster[3].sets.append("plugins.kafka.port=0")

        # A protocol's listener forwards to the leaders, so it is no finding that only one node has it.
        lines = os.path.join(harness.BUILD, "tests", "plugins", "template_protocol.so")
        instances = f'lines: {{ file = "{lines}"; }}; transport_tcp: {{ protocol = "lines"; port = 0; }};'
        cluster[1].config = harness.with_plugins(self.folder, instances, cluster[1].config)
        cluster.start().wait_formed()

        def found():
            findings = self.cli(cluster.servers, "doctor", "--json", status=None).json["findings"]
            return sorted((each["node"], each["what"]) for each in findings if each["name"] == "listeners_differ")

        expected = [
            (1, "node 3 has no listener named transport_kafka"),
            (2, "node 3 has no listener named transport_kafka"),
            (3, "node 1 has no listener named kafka"),
        ]
        harness.until(lambda: f"doctor finds it: {found()}", lambda: found() == expected)


if __name__ == "__main__":
    harness.main()
