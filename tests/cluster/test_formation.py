#!/usr/bin/env tests/python
"""Nodes find each other and form one cluster, in whatever order they start."""

import itertools
import random

import harness
from cluster import ClusterCase


class Formation(ClusterCase):
    def test_any_order(self):
        orders = list(itertools.permutations((1, 2, 3)))
        for order in orders if harness.FULL else random.Random(harness.seed()).sample(orders, 1):
            cluster = self.cluster()
            for node_id in order:
                cluster[node_id].start()
            state = cluster.wait_formed()
            for node in cluster.running:
                self.assertEqual(
                    cluster.ask("cluster", "describe", server=node.server)["cluster_id"], state["cluster_id"], order
                )
            self.assertEqual([n["id"] for n in state["nodes"]], [1, 2, 3])
            for node in cluster.running:
                self.assertEqual(node.stop(), 0)
            cluster.start(*reversed(order))
            self.assertEqual(
                cluster.wait_formed()["cluster_id"], state["cluster_id"], "it is the same cluster after a restart"
            )
            for node in cluster.running:
                node.kill()
                node.wipe()

    def test_two_of_three_create_no_cluster(self):
        """The third might have data."""
        cluster = self.cluster()
        for node_id in (1, 2):
            cluster[node_id].start(wait=False)
        cluster[1].wait_log("cluster_not_formed")
        self.assertIsNone(cluster.ask("cluster", "describe", timeout_ms=500))
        cluster[3].start(wait=False)
        cluster.wait_formed()

    def test_further_nodes_join(self):
        cluster = self.cluster().start()
        state = cluster.wait_formed()
        cluster.add(4, "controller1.cfg").start()
        cluster.add(5).start()
        self.assertEqual(cluster.wait_formed()["cluster_id"], state["cluster_id"])
        self.assertIsNotNone(cluster.ask("topic", "create", "--name", "t", "--partitions", 10, "--replication", 4))
        replicas = {i for row in cluster.wait_in_sync("t") for i in row["replicas"]}
        self.assertEqual(replicas, {1, 2, 3, 5}, "a controller has no partitions")
        self.assertIsNone(
            cluster.ask("topic", "create", "--name", "u", "--replication", 5, timeout_ms=harness.EXPIRY_MS)
        )


if __name__ == "__main__":
    harness.main()
