#!/usr/bin/env tests/python
"""The controller replaces the replicas of a dead node. `sim_cluster --repair` has the variants."""

import glob
import pathlib
import shutil

import harness
from cluster import ClusterCase


class DeadNode(ClusterCase):
    def findings(self, node):
        report = self.cli(node, "doctor", options=["--json"], status=None).json
        return {finding["name"]: finding for finding in report["findings"]}

    def test_a_node_dies_and_returns(self):
        disk = shutil.disk_usage(self.path(""))
        if disk.used > 0.78 * (disk.used + disk.free):
            self.skipTest("the disk of the temporary folder is too full for a repair")

        cluster = self.cluster(sets=["broker.offsets_partitions=2"])
        config, original = pathlib.Path(self.path("node.cfg")), harness.read(cluster[1].config).decode()
        config.write_text(original)
        for node in cluster.nodes.values():
            node.config = str(config)

        def set_repair_after(ms):
            config.write_text(original.replace("broker: {", f"broker: {{ repair_after_ms = {ms};", 1))
            for node in cluster.running:
                self.cli(node, "reload")

        # The node that dies joins last, so it has no vote.
        cluster.start().wait_voters()
        dead = cluster.add(4)
        dead.start()
        cluster.wait_formed()

        records = [str(number) for number in range(100)]
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 4, "--replication", 3)
        self.cli(cluster.servers, "produce", "t", data="\n".join(records).encode())
        self.cli(cluster.servers, "consume", "t", "--group", "g", "--from", "beginning", "--until-end")

        controller = cluster[cluster.ask("cluster", "describe")["controller"]]
        dead.kill()
        harness.until("doctor says why nothing moves", lambda: "repair_waits:not_due" in self.findings(controller))
        set_repair_after(0)
        harness.until("doctor says that repair is off", lambda: "repair_waits:off" in self.findings(controller))

        set_repair_after(1)
        self.visible(controller, "a node stays away")
        for topic in "t", "__consumer_offsets":
            self.assertEqual({node for row in cluster.wait_in_sync(topic) for node in row["replicas"]}, {1, 2, 3})

        self.assertIn("node remove", self.findings(controller)["node_down"]["remedy"])

        dead.start()
        harness.until("the old copies are deleted", lambda: not glob.glob(dead.partition_dir("t", "*")))
        finding = harness.until("doctor names the empty node", lambda: self.findings(controller).get("unbalanced"))
        self.assertIn("node 4 has only 0", finding["what"])
        self.assertNotIn("node", finding, "the controller is not the cause")

        self.cli(controller, *finding["remedy"].split("`")[1].split()[1:])
        harness.until("the remedy has worked", lambda: "unbalanced" not in self.findings(controller))
        cluster.wait_in_sync("t")
        read = self.cli(cluster.servers, "consume", "t", "--from", "beginning", "--until-end")
        self.assertCountEqual(read.out.split(), records)

    def test_doctor_says_how_to_end_a_wait(self):
        cluster = self.cluster()
        cluster.start().wait_voters()
        dead = [cluster.add(4), cluster.add(5)]
        for node in dead:
            node.start()
        cluster.wait_formed()

        for topic, node in ("t", 4), ("u", 5):
            self.cli(cluster[1], "topic", "create", topic, "--partitions", 1, "--replication", 2)
            self.cli(cluster[1], "topic", "reassign", topic, "--replicas", f"1,{node}", "--wait")
            self.cli(cluster[1], "node", "drain", node)

        for node in dead:
            node.kill()
        harness.until(
            "both are down",
            lambda: sum(n["state"] == "fenced" for n in cluster.ask("cluster", "describe")["nodes"]) == 2,
        )

        # Two of the three nodes with replicas are an outage.
        for name, command in ("repair_waits:drained", "node undrain"), ("repair_waits:outage", "node remove"):
            finding = harness.until(name, lambda: self.findings(cluster[1]).get(name))
            self.assertIn(f"`streamit {command}`", finding["remedy"])
            self.assertNotIn("node", finding)
            for node in 4, 5:
                self.cli(cluster[1], *command.split(), node)

        for topic in "t", "u":
            harness.until("the replica is replaced", lambda: max(cluster.partitions(topic)[0]["replicas"]) <= 3)

    def test_doctor_says_how_much_room_is_missing(self):
        cluster = self.cluster(sets=["broker.repair_after_ms=1", "plugins.storage_memory.bytes_max=16M"])
        cluster.start().wait_voters()
        dead = cluster.add(4)
        dead.start()
        cluster.wait_formed()

        # Each of the other nodes has a topic of 7 MB. Another one would fit, but not below 80%.
        for topic, replicas in ("t1", "1,4"), ("t2", "2"), ("t3", "3"):
            self.cli(cluster[1], "topic", "create", topic, "--replication", 1, "--config", "storage=storage_memory")
            self.cli(cluster[1], "topic", "reassign", topic, "--replicas", replicas, "--wait")
            self.cli(cluster.servers, "produce", topic, "--size", 10000, "--count", 700)

        # The controller plans with the latest check of each disk, which must be newer than these records.
        free = 'streamit_disk_free_bytes{storage="storage_memory"}'
        harness.until("the records count", lambda: all(cluster[i].metric(free) < 10 << 20 for i in (1, 2, 3)))
        dead.kill()

        finding = harness.until("doctor reports it", lambda: self.findings(cluster[1]).get("repair_waits:no_room"))
        self.assertRegex(finding["what"], r"such as t1-0 on node 4: .*; \d+ bytes \([\d.]+ MiB\) are missing")
        self.assertCountEqual(cluster.partitions("t1")[0]["replicas"], [1, 4])


if __name__ == "__main__":
    harness.main()
