#!/usr/bin/env tests/python
"""`streamit doctor`: low limits, a data folder in memory, risky settings, wrong clocks, nodes that are down."""

import glob
import os
import re
import subprocess

import faultfs
import harness
from cluster import ClusterCase

HERE = {
    "memory",
    "memory_maps",
    "disk_small",
    "data_in_memory",
    "data_in_container",
    "swapped",
}  # true of some machines that run tests


class Doctor(ClusterCase):
    def doctor(self, server, *args):
        """Findings by name, once status and counts were checked."""
        result = self.cli(server, "doctor", *args, options=["--json"], status=None)
        report = result.json
        for severity in ("problem", "warning"):
            self.assertEqual(report[f"{severity}s"], sum(f["severity"] == severity for f in report["findings"]), report)
        order = [f["severity"] for f in report["findings"]]
        self.assertEqual(order, sorted(order), "the worst first")
        self.assertEqual(result.status, 1 if report["problems"] else 0, repr(result))
        self.report = report
        return {f["name"]: f for f in report["findings"]}

    def test_offsets_in_memory(self):
        """The offsets topic is created while the node has no other storage."""
        with open(harness.CONFIG, encoding="utf-8") as full, open(
            self.path("memory.cfg"), "w", encoding="utf-8"
        ) as file:
            file.writelines(line for line in full if "storage_mmap:" not in line)
        node = self.node(config=self.path("memory.cfg"), sets=["broker.storage=storage_memory"]).start()
        self.cli(node, "topic", "create", "t")
        self.cli(node, "produce", "t", data=b"a\n")
        self.cli(node, "consume", "t", "--group", "g", "--from", "beginning", "--until-end")
        self.assertEqual(node.stop(), 0)
        node.config = harness.CONFIG
        found = self.doctor(node.start())
        self.assertIn("offsets_in_memory", found)
        self.assertNotIn("not_synced", found, "this storage refuses its remedy")
        self.assertEqual(found["topic_in_memory"]["topics"], ["t"])
        self.assertIn("a restart loses them", found["topic_in_memory"]["what"])

    def test_one_node(self):
        node = self.node(sets=["plugins.transport_grpc.host=127.0.0.1", "plugins.metrics_prom.host=127.0.0.1"]).start()
        self.assertEqual(set(self.doctor(node)) - HERE, set())
        self.assertEqual([c["node"] for c in self.report["clocks"]], [1])
        self.cli(node, "topic", "create", "orders", "--config", "flush.policy=onroll")
        self.cli(node, "topic", "create", "safe")
        found = self.doctor(node)
        self.assertEqual(set(found) - HERE, {"not_synced"})
        self.assertEqual(found["not_synced"]["topics"], ["orders"])
        self.assertIn("topic alter orders --config", found["not_synced"]["remedy"])
        self.assertIn("warning  topic orders: ", self.cli(node, "doctor", status=None).out)

    def test_the_topic_in_a_remedy_is_never_an_option(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--topic=--help", "--config", "flush.policy=onroll")
        command = self.doctor(node)["not_synced"]["remedy"].partition(",")[0]
        self.cli(node, *command.split()[1:])
        self.assertNotIn("not_synced", self.doctor(node))

    def test_advertised_kafka_addresses(self):
        node = self.node(sets=["plugins.transport_kafka.host=0.0.0.0"]).start()
        self.assertNotIn("advertised_address", self.doctor(node))
        self.assertEqual(
            self.report["kafka"],
            [{"node": 1, "listener": "transport_kafka", "address": node.kafka, "named": False}],
            "as it was dialed",
        )
        self.assertNotIn("holds", self.cli(node, "doctor", status=None).out)
        closed = harness.reserve_port()
        for options, name, text in (
            ({"advertised_host": "x" * 64}, "advertised_address", "cannot be resolved"),  # too long to send to DNS
            ({"advertised_host": "127.0.0.1", "advertised_port": closed}, "advertised_address", "Connection refused"),
            ({"advertised_port": closed}, "kafka_unreachable", f"transport_kafka advertises 127.0.0.1:{closed},"),
        ):
            node.stop()
            node.kafka_options = {"port": 0, **options}
            self.assertIn(text, self.doctor(node.start())[name]["what"])
        grpc = harness.reserve_port()
        confused = self.node(
            "confused", sets=[f"plugins.transport_grpc.port={grpc}", f"plugins.transport_kafka.advertised_port={grpc}"]
        )
        self.assertIn("does not speak Kafka's protocol", self.doctor(confused.start())["advertised_address"]["what"])
        node.stop()
        node.config = self.path("two.cfg")
        with open(node.config, "w", encoding="utf-8") as file:
            file.write(
                harness.read(harness.CONFIG)
                .decode()
                .replace("plugins: {", 'plugins: { other: { file = "transport_kafka.so"; port = 0; };', 1)
            )
        self.assertNotIn("kafka_unreachable", self.doctor(node.start()), "one listener works")
        self.assertEqual(["error" in row for row in self.report["kafka"]], [False, True])
        node.kafka_options["advertised_host"] = "x" * 64
        self.assertIn("cannot be resolved", self.doctor(node.restart())["kafka_unreachable"]["what"], "as in the image")

    def test_causes_of_lag_and_a_copied_address(self):
        cluster = self.cluster()
        cluster[3].kafka_options["advertised_host"] = cluster[1].host
        cluster.start().wait_formed()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 3)  # one on each node
        self.cli(cluster.servers, "group", "reset", "--group", "ledger", "--topic", "t", "--to", "beginning")
        producer = harness.spawn(
            [
                harness.CLI,
                "--server",
                cluster.servers,
                "produce",
                "t",
                "--key-separator",
                ":",
                "--transactional-id",
                "pay",
                "--transaction-timeout",
                "1h",
            ],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
        )
        producer.stdin.write(b"".join(b"%d:x\n" % key for key in range(30)))

        def causes(group):
            return self.cli(cluster.servers, "group", "describe", group, options=["--json"]).json.get("causes", [])

        harness.until(
            "the group waits", lambda: [(c["transaction"], c["partitions"]) for c in causes("ledger")] == [("pay", 3)]
        )
        self.assertRegex(
            self.cli(cluster.servers, "group", "describe", "ledger").out,
            r"\ngroup ledger waits for the open transaction pay, .* blocks t-0 from offset 0, and 2 more partitions\n$",
        )
        found = self.doctor(cluster.servers)
        self.assertIn("group ledger waits for the open transaction pay", found["open_transaction"]["what"])
        self.assertEqual(
            found["wrong_address"]["what"], f"transport_kafka advertises {cluster[1].kafka}, as node 1 does"
        )
        producer.communicate(timeout=harness.WAIT_S)
        harness.until("the transaction has ended", lambda: not causes("ledger"))
        for _ in range(5):
            self.cli(
                cluster.servers,
                "consume",
                "t",
                "--group",
                "loop",
                "--from",
                "beginning",
                "--until-end",
                options=["--client-id", "crashy"],
            )
        self.assertEqual([c["cause"] for c in causes("loop")], ["repeated_rebalances"])
        self.assertRegex(
            self.doctor(cluster.servers)["repeated_rebalances"]["what"],
            r'^group loop rebalances .* client "crashy" at .* left$',
        )

    def test_low_limits(self):
        node = self.node(sets=["plugins.transport_grpc.host=0.0.0.0"])
        node.prefix = ["prlimit", "--nofile=600:600", "--"]
        node.start()
        found = self.doctor(node)
        self.assertEqual(found["open_files"]["what"], "the process may open only 600 files")
        self.assertEqual((found["open_files"]["node"], found["open_files"]["severity"]), (1, "problem"))
        self.assertIn("0.0.0.0:", found["no_authentication"]["what"])
        self.assertNotIn("open_files", node.get("/ready")[1], "the node is ready all the same")

    def test_too_few_open_segments(self):
        node = self.node(sets=["plugins.storage_mmap.max_open_files=8"])
        node.start()
        self.cli(node.server, "topic", "create", "t", "--partitions", "12")
        self.assertNotIn("open_segments", self.doctor(node))
        self.cli(node.server, "bench", "produce", "t", "--producers", "12", "--count", "120")
        self.assertIn("plugins.storage_mmap.max_open_files is too low", self.doctor(node)["open_segments"]["what"])

    def test_a_disk_whose_syncs_slow_the_producers(self):
        if not faultfs.available():
            self.skipTest("this build has no fault layer")
        node = self.node()
        os.mkdir(node.data_dir)
        layer = faultfs.Layer(self.folder, node.data_dir, real_sync=False)  # the machine's own disk may be slow
        self.addCleanup(layer.close)
        node.prefix = layer.prefix()
        node.start()
        self.cli(node, "topic", "create", "t")

        def finding_after(syncs):
            self.cli(node, "bench", "latency", "t", "--one-at-a-time", "--count", str(syncs))
            return self.doctor(node).get("slow_syncs")

        self.assertIsNone(finding_after(200))

        slow = layer.rule("sync", delay_us=40_000)
        finding = harness.until("the disk is named", lambda: finding_after(20))
        self.assertEqual((finding["severity"], finding["node"]), ("warning", 1))
        self.assertRegex(finding["what"], rf"storage_mmap in {re.escape(node.data_dir)} takes \d+ ms")
        self.assertIn("flush.policy=onroll", finding["remedy"])
        self.visible(node, "syncs slow the producers: `streamit doctor` reports `slow_syncs`")

        slow.clear()
        harness.until("the finding is gone", lambda: not finding_after(200))

    def test_a_node_with_another_default_flush_policy(self):
        cluster = self.cluster()
        cluster[3].sets += ["broker.flush_policy=onroll"]
        cluster.start().wait_formed()
        finding = harness.until("the node is named", lambda: self.doctor(cluster.servers).get("followers_unsynced"))
        self.assertIn("node 3 has not registered commit", finding["what"])

        cluster[3].sets.remove("broker.flush_policy=onroll")
        cluster[3].restart()
        harness.until("the finding is gone", lambda: "followers_unsynced" not in self.doctor(cluster.servers))

    def test_small_disk_in_memory(self):
        if not harness.own_mounts():
            self.skipTest("this machine does not let us mount")
        node = self.node()
        os.mkdir(node.data_dir)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "streamit-test", node.data_dir], check=True)
        self.addCleanup(subprocess.run, ["umount", "--lazy", node.data_dir], check=True)
        node.start()
        found = self.doctor(node)
        self.assertEqual(found["data_in_memory"]["severity"], "problem")
        self.assertEqual(found["disk_small"]["what"], "the disk of the data folder has only 64 MB")
        node.stop()
        with open(os.path.join(node.data_dir, "other"), "wb") as file:
            file.write(bytes(61 << 20))
        with open(self.path("node.cfg"), "w", encoding="ascii") as file:
            file.write(f'node: {{ data_dir = "{node.data_dir}"; }};\n')
        self.assertLessEqual(
            {"data_in_memory", "disk_small", "disk_full"}, set(self.doctor(None, "--config", self.path("node.cfg")))
        )

    def test_a_node_that_does_not_run(self):
        with open(self.path("node.cfg"), "w", encoding="ascii") as file:
            file.write(f'node: {{ node_id = 7; data_dir = "{self.path("not", "yet", "made")}"; }};\n')
        self.assertEqual(set(self.doctor(None, "--config", self.path("node.cfg"))) - HERE, set())
        self.error(self.cli(None, "doctor", "--config", self.path("none.cfg"), status=1), "CONFIG")

    def test_cluster(self):
        cluster = self.cluster()
        library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        faked = bool(library) and not harness.SANITIZED  # a sanitizer wants to be the first library
        if faked:
            cluster[3].prefix = ["env", f"LD_PRELOAD={library[0]}", "FAKETIME=-3s", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        cluster.start()
        cluster.wait_formed()
        for name, replication, config in (
            ("good", 3, "min.insync.replicas=2"),
            ("one", 1, "min.insync.replicas=1"),
            ("unclean", 2, "unclean.leader.election.enable=true"),
            ("weak", 3, "min.insync.replicas=1"),
            ("stops", 3, "min.insync.replicas=3"),
        ):
            self.cli(cluster.servers, "topic", "create", name, "--replication", replication, "--config", config)
            cluster.wait_in_sync(name)
        found = self.doctor(cluster.servers)
        topics = {name: f["topics"] for name, f in found.items() if "topics" in f}
        self.assertEqual(topics.pop("one_replica"), ["one"])
        self.assertEqual(topics.pop("unclean_elections"), ["unclean"])
        self.assertEqual(topics.pop("one_in_sync"), ["weak"])
        self.assertIn("stops", topics.pop("no_spare_replica"))
        self.assertEqual(topics, {})
        clocks = {c["node"]: c for c in self.report["clocks"]}
        self.assertEqual(set(clocks), {1, 2, 3})
        if faked:
            self.assertEqual((found["clock_skew"]["node"], found["clock_skew"]["severity"]), (3, "warning"))
            self.assertAlmostEqual(
                clocks[3]["ahead_ms"], -3000, delta=clocks[3]["uncertainty_ms"] + clocks[1]["uncertainty_ms"] + 50
            )
        cluster[2].kill()
        # Node 3 must know it, before it is the only one left to ask.
        found = harness.until(
            "the node is down", lambda: (lambda f: "node_down" in f and f)(self.doctor(cluster[3].server))
        )
        self.assertEqual(found["node_down"]["node"], 2)
        self.assertLessEqual({"under_replicated", "below_min_insync"}, set(found))
        cluster[1].kill()
        found = harness.until(
            "there is no controller", lambda: (lambda f: "no_controller" in f and f)(self.doctor(cluster.servers))
        )
        self.assertEqual(found["node_unreachable"]["node"], 1)

    def test_the_loss_of_a_rack(self):
        """A cluster in two racks gets a third. The votes move by themselves, and the remedy moves the replicas."""
        cluster = self.cluster()
        for node, rack in zip(cluster.nodes.values(), "aab"):
            node.sets.append(f"broker.rack={rack}")
        cluster.start().wait_voters()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 2)
        self.cli(cluster.servers, "produce", "t", data=b"a\n")
        self.cli(cluster.servers, "consume", "t", "--group", "g", "--from", "beginning", "--until-end")

        def findings_when(expected):
            """`expected` has each loss that the cluster does not survive, and whether enough voters remain."""

            def look():
                found = self.doctor(cluster.servers)
                if self.report["losses"] is None:
                    return None
                fatal = {
                    loss.get("rack") or loss["node"]: loss["voters_survive"]
                    for loss in self.report["losses"]
                    if not loss["survives"]
                }
                return fatal == expected and [found]

            return harness.until(f"the fatal losses are {expected}", look)[0]

        found = findings_when({"a": False})
        self.assertIn('rack "a" has 2 of the 3 voters', found["voters_in_one_rack"]["what"])
        self.assertLessEqual({"t", "__consumer_offsets"}, set(found["too_few_racks"]["topics"]))

        cluster.add(4, sets=["broker.rack=c"]).start()
        found = findings_when({"a": True})
        self.assertFalse({"voters_in_one_rack", "too_few_racks"} & set(found))
        self.assertLessEqual({"t", "__consumer_offsets"}, set(found["replicas_in_one_rack"]["topics"]))

        command = found["replicas_in_one_rack"]["remedy"].split("`")[1]
        self.cli(cluster.servers, *command.split()[1:])
        self.assertNotIn("replicas_in_one_rack", findings_when({}))

        cluster[1].kill()
        cluster[2].kill()
        self.cli(cluster.servers, "produce", "t", data=b"b\n")
        self.assertIn("no_spare_voter", findings_when({3: False, 4: False, "b": False, "c": False}))
        self.assertNotIn("loss of any other", self.cli(cluster.servers, "doctor", status=None).out)

    def test_the_only_replica_of_a_partition(self):
        """Its node is drained, then down, then replaced."""
        cluster = self.cluster().start()
        harness.until(
            "all nodes vote", lambda: [node["voter"] for node in cluster.wait_formed()["nodes"]] == [True] * 3
        )
        self.cli(cluster.servers, "topic", "create", "one", "--replication", 1)
        node = cluster[cluster.wait_in_sync("one")[0]["leader"]]
        other = cluster[node.id % 3 + 1].server

        def finding(name):
            return harness.until(f"doctor finds {name}", lambda: self.doctor(other).get(name))

        def warns(text):
            harness.until(
                f"elect-leaders says {text}", lambda: text in self.cli(other, "topic", "elect-leaders", status=None).err
            )

        self.assertIn("keeps leading 1 partition of topic one:", self.cli(node, "node", "drain", node.id, status=1).err)
        self.assertEqual(finding("node_drained")["node"], node.id)
        self.cli(node, "node", "undrain", node.id)
        node.kill()
        harness.until(
            "doctor names the topic", lambda: self.doctor(other).get("no_leader", {}).get("topics") == ["one"]
        )
        warns("topic one has 1 partition without a leader, with replicas on nodes that are down")
        node.wipe()
        node.start()
        remedy = "`streamit topic elect-leaders --topic one --allow-data-loss`"
        self.assertIn(remedy, finding("no_complete_replica")["remedy"])
        warns(remedy)
        harness.until(
            "the loss is accepted", lambda: self.cli(other, *remedy.strip("`").split()[1:], status=None).status == 0
        )
        cluster.wait_in_sync("one")


if __name__ == "__main__":
    harness.main(mounts=True)
