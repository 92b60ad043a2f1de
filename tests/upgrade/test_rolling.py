#!/usr/bin/env tests/python
"""A rolling upgrade under load: nodes of two versions work together, each can go back, and after finalize-upgrade none
can.

The new version is the build with fault points, which takes its feature level from STREAMIT_FEATURE_LEVEL. The old one
is the release build, or that of an earlier version: STREAMIT_OLD_BUILD is the build folder in its source tree. All
nodes keep the configuration of the old version.
"""

import os
from unittest import mock

import cluster
import harness
import queue_states
from cluster_load import LoadCase

OLD_DAEMON = os.path.join(os.path.abspath(os.environ.get("STREAMIT_OLD_BUILD") or harness.BUILD), "bin", "streamitd")
OLD_ETC = os.path.join(
    os.path.dirname(os.path.abspath(os.environ["STREAMIT_OLD_BUILD"]))
    if os.environ.get("STREAMIT_OLD_BUILD")
    else harness.ROOT,
    "etc",
)


class Upgrade(LoadCase):
    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.object(harness, "DAEMON", OLD_DAEMON))  # what nodes run at first
        self.enterContext(mock.patch.object(cluster, "_config", lambda name: os.path.join(OLD_ETC, name)))

    def install(self, node, level):
        """Stop a node in order. The other version starts next. @param level  None: the old version"""
        if node.process:
            self.assertEqual(node.stop(), 0)
        node.daemon = harness.DAEMON if level is None else harness.FAULT_DAEMON
        node.prefix = [] if level is None else ["env", f"STREAMIT_FEATURE_LEVEL={level}"]
        return node

    def replace(self, node, level):
        self.install(node, level).start()
        self.servers.wait_in_sync("t")

    def too_old(self, node, old):
        """The old version ends, and says why."""
        self.install(node, None).start(wait=False)
        node.process.wait(harness.WAIT_S)
        self.assertNotEqual(node.kill(), 0)
        self.assertIn(
            f"the cluster uses feature level {old + 1}, but this version supports only levels up to {old}: upgrade StreamIt",
            node.log_text(),
        )

    def finalize(self, server, status=0):
        return self.cli(server, "cluster", "finalize-upgrade", status=status)

    def refused(self, old):
        """Whichever node is asked; an earlier version may say it in other words."""
        for node in self.servers.running:
            error = self.finalize(node, 1).err
            if node.daemon == harness.FAULT_DAEMON:
                self.assertIn(f"not every node supports feature level {self.new}: upgrade or remove {old} first", error)

    def level(self, node):
        return self.cli(node, "cluster", "describe", options=["--json"]).json["feature_level"]

    def not_finalized(self, node):
        return "not_finalized" in [
            finding["name"] for finding in self.cli(node, "doctor", options=["--json"], status=None).json["findings"]
        ]

    def queues_work(self, node):
        self.cli(node, "topic", "create", "jobs")
        queue_states.half_done(self, node, node.kafka, "q", "jobs")
        queue_states.wait_for(self, node, "q", committed=1, unfinished=2, lag=6)

    def test_a_new_node_has_the_highest_level(self):
        node = self.install(self.node(), 9).start()
        self.assertEqual(self.level(node), 9)

    def test_a_new_cluster_has_the_highest_level_of_all_nodes(self):
        nodes = self.cluster()
        for node, level in zip(nodes.nodes.values(), (9, 9, 8)):
            self.install(node, level)
        nodes.start().wait_formed()
        harness.until("every node has the level", lambda: all(self.level(node) == 8 for node in nodes.running))
        self.install(nodes[3], 9).start()
        self.assertEqual(self.level(nodes[3]), 8)

    def test_standalone(self):
        node = self.node(config=os.path.join(OLD_ETC, "standalone.cfg")).start()
        old = self.level(node)
        for level in (old + 1, None, old + 1):
            self.install(node, level).start()
            self.cli(node, "topic", "create", f"t{node.starts}")
        self.assertTrue(self.not_finalized(node))
        self.finalize(node)
        self.assertFalse(self.not_finalized(node))
        self.too_old(node, old)
        self.install(node, old + 1).start()
        self.assertEqual(
            [topic["name"] for topic in self.cli(node, "topic", "list", options=["--json"]).json["topics"]],
            ["t2", "t3", "t4"],
        )
        self.queues_work(node)

    def test_rolling(self):
        self.servers, load = self.loaded()
        one, two, three = self.servers.nodes.values()
        old = self.servers.ask("cluster", "describe")["feature_level"]
        self.new = old + 1
        self.replace(one, self.new)
        self.refused("node 2, node 3")
        self.replace(two, self.new)
        self.refused("node 3")
        self.cli(self.servers.servers, "topic", "create", "mixed", "--partitions", 3, "--replication", 3)
        self.servers.wait_in_sync("mixed")
        self.replace(one, None)
        self.refused("node 1, node 3")
        self.replace(one, self.new)
        self.replace(three, self.new)
        self.assertIn(f"Every node supports feature level {self.new}:", self.cli(one, "cluster", "describe").out)
        self.assertEqual(self.servers.ask("cluster", "describe")["feature_level"], old)
        self.finalize(one)
        self.finalize(two)  # again: as it is
        harness.until(
            "every node has the new level",
            lambda: all(
                self.servers.ask("cluster", "describe", server=node.server)["feature_level"] == self.new
                for node in self.servers.running
            ),
        )
        self.queues_work(one)
        self.too_old(two, old)
        self.replace(two, self.new)
        self.settle(self.servers, load)
        self.assertEqual((load.history.refused, load.history.unknown), ({}, {}))


if __name__ == "__main__":
    harness.main()
