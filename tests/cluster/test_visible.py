#!/usr/bin/env tests/python
"""Failures of a cluster, and where each shows: the rows of docs/reference/OPERATIONS.md."""

import errno
import glob
import os
import shutil
import unittest

import faultfs
import harness
from cluster import PATIENT_VOTERS, ClusterCase


class Visible(ClusterCase):
    def formed(self, **kwargs):
        cluster = self.cluster(**kwargs).start()
        cluster.wait_formed()
        return cluster

    def back(self, cluster, node):
        """The node takes part again, and says so."""
        cluster.wait_formed()
        harness.until(f"node {node.id} is ready", lambda: node.get("/ready")[0] == 200)

    def test_a_node_is_cut_off(self):
        cluster = self.formed(patient=False, proxied=True)
        controller = cluster.wait_formed()["controller"]
        node = next(node for node in cluster.running if node.id != controller)
        cluster.cut(node.id)
        fencer = harness.until(
            "the node is fenced",
            lambda: [other for other in cluster.running if other.events("node_fenced", node_id=node.id)],
        )[0]
        self.visible(fencer, "a node does not respond")
        self.visible(node, "this node is cut off from the others")
        cluster.heal()
        self.back(cluster, node)

    def test_two_nodes_with_one_id(self):
        cluster = self.formed()
        second = cluster.add(4, sets=["node.node_id=2"]).start(wait=False)
        second.wait_ready()
        self.visible(second, "another node has the id of this one")
        self.assertEqual(cluster[2].get("/ready")[0], 200)

    @unittest.skipIf(harness.SANITIZED, "a sanitizer wants to be the first library")
    def test_the_clock_differs(self):
        library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        self.assertTrue(library, "no libfaketime: tools/install-deps.sh slow")
        cluster = self.cluster()
        cluster[3].prefix = ["env", f"LD_PRELOAD={library[0]}", "FAKETIME=+1h", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        cluster.start()
        self.visible(cluster[3], "the clock differs from those of most nodes")
        cluster.wait_formed()
        findings = self.cli(cluster.servers, "doctor", options=["--json"], status=1).json["findings"]
        self.assertEqual([(f["node"], f["severity"]) for f in findings if f["name"] == "clock"], [(3, "problem")])

    def test_the_cluster_is_not_formed(self):
        cluster = self.cluster()
        for node_id in (1, 2):
            cluster[node_id].start()
        self.visible(cluster[1], "a node of `node.cluster` does not answer, and no cluster is known")
        self.back(cluster.start(3), cluster[1])

    def test_an_old_cluster_calls(self):
        cluster = self.formed()
        cluster.add(4).start()
        cluster.wait_formed()
        for node in cluster.running:
            node.kill()
        cluster[1].wipe()

        cluster.start(4, 1)
        self.visible(cluster[1], "a cluster without a controller calls this empty node")
        self.back(cluster.start(2, 3), cluster[1])

    def test_a_node_was_removed(self):
        cluster = self.formed()
        cluster.add(4).start()
        cluster.wait_formed()
        self.cli(cluster.servers, "node", "remove", 3)
        self.visible(cluster[3], "this node was removed")

    @unittest.skipUnless(faultfs.available(), "no fault layer in this build")
    def test_the_metadata_cannot_be_written(self):
        cluster = self.cluster()
        node = cluster[3]
        os.mkdir(node.data_dir)
        layer = faultfs.Layer(self.folder, node.data_dir)
        self.addCleanup(layer.close)
        node.prefix = layer.prefix()
        cluster.start()
        cluster.wait_formed()
        rule = layer.rule("write", "sync", path="metadata_raft/*", error=errno.EIO)
        self.assertIsNotNone(cluster.ask("topic", "create", "--name", "t", "--replication", 3))
        self.visible(node, "a node cannot write the cluster's metadata")
        self.assertEqual(node.process.wait(harness.WAIT_S), 1)
        node._ended()
        rule.clear()
        self.back(cluster, node.start())

    @unittest.skipUnless(faultfs.available(), "no fault layer in this build")
    def test_the_first_sync_of_a_member_fails(self):
        cluster = self.cluster()
        node = cluster[3]
        os.mkdir(node.data_dir)
        layer = faultfs.Layer(self.folder, node.data_dir)
        self.addCleanup(layer.close)
        node.prefix = layer.prefix()
        node.start()
        rule = layer.rule("sync", path="metadata_raft/log-" + "0" * 20, error=errno.EIO)
        cluster.start(1, 2)
        self.visible(node, "a node cannot write the cluster's metadata")
        self.assertEqual(node.process.wait(harness.WAIT_S), 1)
        node._ended()
        rule.clear()
        self.back(cluster, node.start())

    def forget_a_topic(self, folder):
        """Two nodes create a topic. One of them is paused, and the other gets an older copy of `folder`."""
        cluster = self.formed(patient=False, sets=[PATIENT_VOTERS])
        harness.until("all nodes vote", lambda: all(node["voter"] for node in cluster.wait_formed()["nodes"]))
        complete = cluster[cluster.wait_formed()["controller"]]
        restored, behind = (node for node in cluster.running if node is not complete)
        folder = os.path.normpath(os.path.join(restored.data_dir, folder))
        harness.until(
            "the start is stored",
            lambda: os.path.exists(os.path.join(restored.data_dir, "metadata_raft", "note-starts")),
        )
        restored.pause()
        shutil.copytree(folder, self.path("copy"))
        restored.resume()
        behind.kill()
        self.assertIsNotNone(cluster.ask("topic", "create", "--name", "t", "--replication", 1))
        harness.until(
            "the complete node has committed the topic",
            lambda: cluster.ask("topic", "describe", "t", server=complete.server),
        )
        complete.pause()
        restored.kill()
        shutil.rmtree(folder)
        shutil.move(self.path("copy"), folder)
        cluster.start(restored.id, behind.id)
        return cluster, complete, restored

    def test_a_restored_node_waits(self):
        cluster, complete, restored = self.forget_a_topic(".")
        self.visible(restored, "this node was restored from a copy, and another voter is down")
        complete.resume()
        restored.wait_log("metadata_caught_up")
        self.back(cluster, restored)
        self.assertIsNotNone(cluster.ask("topic", "describe", "--name", "t"))

    def test_the_metadata_has_diverged(self):
        _, complete, restored = self.forget_a_topic("metadata_raft")
        harness.until("the two others have a controller", lambda: len(restored.events("node_joined")) == 2)
        complete.resume()
        self.visible(complete, "the controller lacks metadata that this node has committed")


if __name__ == "__main__":
    harness.main()
