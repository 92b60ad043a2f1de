#!/usr/bin/env tests/python
"""Three nodes under load, while one of them is killed, paused or cut off: no acknowledged record is lost, and how long
clients wait."""

import harness
from cluster_load import LoadCase


class Failover(LoadCase):
    def test_leader_killed(self):
        """The node is also a follower of the other partitions."""
        cluster, load = self.loaded()
        controller = cluster.wait_formed()["controller"]
        leader = next(cluster[row["leader"]] for row in cluster.partitions("t") if row["leader"] != controller)
        self.lose(cluster, load, leader)

    def test_controller_killed(self):
        cluster, load = self.loaded()
        self.lose(cluster, load, cluster[cluster.wait_formed()["controller"]])

    def formed(self, replication, *config):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster[1], "topic", "create", "--name", "t", "--replication", replication, "--partitions", 3, *config)
        return cluster

    def test_every_node_takes_every_call(self):
        cluster = self.formed(3)
        lines = b"".join(b"%d\n" % i for i in range(3000))
        for node in cluster.running:
            self.cli(node, "produce", "--topic", "t", data=lines)
        for node in cluster.running:
            out = self.cli(node, "consume", "--topic", "t", "--from", "beginning", "--until-end").out_bytes
            self.assertEqual(sorted(out.split()), sorted(lines.split() * 3))

    def test_too_few_replicas(self):
        """Below min.insync.replicas acks=quorum is refused, and records stay readable."""
        cluster = self.formed(2, "--config", "min.insync.replicas=2")
        self.cli(cluster.servers, "produce", "--topic", "t", "--partition", 0, data=b"before\n")
        follower = cluster[cluster.partitions("t")[0]["replicas"][1]]
        follower.kill()
        servers = ",".join(node.server for node in cluster.running)
        harness.until("the follower has left", lambda: len(cluster.partitions("t")[0]["isr"]) == 1)
        refused = self.cli(
            servers,
            "produce",
            "--topic",
            "t",
            "--partition",
            0,
            data=b"no\n",
            status=1,
            options=["--timeout-ms", str(harness.EXPIRY_MS)],
        )
        self.error(refused, "NOT_ENOUGH_REPLICAS")
        self.visible(cluster.leader("t", 0), "replicas are missing or lag")
        few = [row["partition"] for row in cluster.partitions("t") if len(row["isr"]) < 2]
        self.assertEqual(
            cluster.ask("cluster", "describe")["partitions"]["below_min_insync"], len(few), cluster.partitions("t")
        )
        read = ["consume", "--topic", "t", "--partition", 0, "--from", "beginning", "--until-end"]
        self.assertEqual(self.cli(servers, *read).out, "before\n")
        follower.start()
        cluster.wait_in_sync("t")
        self.cli(cluster.servers, "produce", "--topic", "t", "--partition", 0, data=b"after\n")
        self.assertEqual(self.cli(servers, *read).out, "before\nafter\n")

    def test_majority_lost(self):
        """One of three nodes takes no records, and nothing that was acknowledged is lost when the others are back."""
        cluster = self.formed(3)
        self.cli(cluster.servers, "produce", "--topic", "t", data=b"before\n")
        survivor, *others = cluster.running
        for node in others:
            node.kill()
        self.cli(survivor, "produce", "--topic", "t", data=b"no\n", status=1, options=["--timeout-ms", "2000"])
        for node in others:
            node.start()
        cluster.wait_in_sync("t")
        self.cli(cluster.servers, "produce", "--topic", "t", data=b"after\n")
        lines = self.cli(survivor, "consume", "--topic", "t", "--from", "beginning", "--until-end").out.split()
        self.assertLessEqual({"before", "after"}, set(lines))


if __name__ == "__main__":
    harness.main()
