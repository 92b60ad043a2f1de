#!/usr/bin/env tests/python
"""Nodes that run but cannot do their work. `sim_cluster --gray` has more variants."""

import os
import re
import subprocess
import unittest

import faultfs
import harness
import kafka_wire
from cluster import ClusterCase


class Gray(ClusterCase):
    def led_by(self, cluster, replicas):
        """Create the topic t on these nodes. The first one leads."""
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 1, "--replication", 3)
        self.cli(cluster.servers, "topic", "reassign", "t", "--replicas", ",".join(map(str, replicas)))

        def leads():
            cluster.ask("topic", "elect-leaders")
            return [(row["leader"], sorted(row["isr"])) for row in cluster.partitions("t")] == [
                (replicas[0], sorted(replicas))
            ]

        harness.until(f"node {replicas[0]} leads", leads)
        self.cli(cluster.servers, "produce", "t", data=b"before\n")

    def read(self, node):
        return self.cli(node, "consume", "t", "--from", "beginning", "--until-end").out.split()

    def impairment(self, cluster, asked, node_id):
        state = cluster.ask("cluster", "describe", server=asked.server, timeout_ms=2000) or {"nodes": []}
        return next((node["impairment"] for node in state["nodes"] if node["id"] == node_id), None)

    def named(self, cluster, asked, node_id, impairment, finding, what):
        """`streamit cluster` and `streamit doctor` name the failure of a node when they ask another one."""
        harness.until(f"node {node_id} is {impairment}", lambda: self.impairment(cluster, asked, node_id) == impairment)
        line = rf"node {node_id} (is down|has a problem) \({impairment}\): "
        harness.until(line, lambda: re.search(line, self.cli(asked, "cluster", "describe", status=None).out))

        def reported_once():
            result = self.cli(asked, "doctor", options=["--json"], status=None)
            found = (
                [f["what"] for f in result.json["findings"] if (f["name"], f.get("node")) == (finding, node_id)]
                if result.out
                else []
            )
            return len(found) == 1 and what in found[0]

        harness.until(f"doctor reports {finding}", reported_once)

    @unittest.skipUnless(faultfs.available(), "no fault layer in this build")
    def test_the_disk_of_a_leader_hangs(self):
        cluster = self.cluster(patient=False)
        node = cluster[3]
        os.mkdir(node.data_dir)
        layer = faultfs.Layer(self.folder, node.data_dir)
        self.addCleanup(layer.close)
        node.prefix = layer.prefix()
        cluster.start().wait_formed()
        self.led_by(cluster, [3, 1, 2])
        hangs = layer.rule("write", "sync", path="storage_mmap/*", delay_us=3600 * 10**6)
        self.addCleanup(node.kill)

        # The append is inline, so it blocks the thread of its connection.
        topics = [{"name": "t", "partition_data": [{"index": 0, "records": kafka_wire.batch([b"hangs"])}]}]
        with kafka_wire.Connection(node.kafka) as wire:
            wire.send("Produce", 9, acks=-1, timeout_ms=3600000, topic_data=topics)
            harness.until("the write hangs", lambda: hangs.hits > 0)
            self.cli(cluster[1], "produce", "t", data=b"after\n")
            self.assertTrue(wire.is_closed())

        self.visible(node, "the disk of a node of a cluster hangs")
        self.named(cluster, cluster[1], 3, "disk_hangs", "disk_hangs", "a disk operation does not return")
        self.assertEqual(self.read(cluster[1]), ["before", "after"])

    def test_followers_cannot_reach_their_leader(self):
        cluster = self.cluster(patient=False, proxied=True).start()
        cluster.wait_formed()
        cluster.add(4).start()
        followers = sorted({1, 2, 3} - {cluster.wait_formed()["controller"]})
        self.led_by(cluster, [4, *followers])
        for follower in followers:
            cluster.network.cut(follower, 4)
        self.cli(cluster.servers, "produce", "t", data=b"after\n")
        self.assertEqual(self.read(cluster[followers[0]]), ["before", "after"])

        def fenced():
            """On a slow machine a follower can become the controller at any time. It fences the leader instead."""
            return any(node.events("node_fenced", node_id=4) for node in cluster.running)

        def reported():
            result = self.cli(follower, "doctor", options=["--json"], status=None)
            return result.status == 1 and "followers_lost" in result.out

        follower = cluster[followers[0]]
        self.visible(cluster[4], "the followers of a leader cannot reach it", unless=fenced)
        harness.until(
            "node 4 is impaired", lambda: fenced() or self.impairment(cluster, follower, 4) == "followers_lost"
        )
        harness.until("doctor reports followers_lost", lambda: fenced() or reported())

    def test_a_leader_that_is_cut_off_responds_to_waiting_producers(self):
        """If the request is late, the node refuses it at once. Either way the producer can look for the new leader."""
        cluster = self.cluster(patient=False, proxied=True).start()
        cluster.wait_formed()
        self.led_by(cluster, [3, 1, 2])

        topics = [{"name": "t", "partition_data": [{"index": 0, "records": kafka_wire.batch([b"waits"])}]}]
        with kafka_wire.Connection(cluster[3].kafka) as wire:
            cluster.cut(3)
            response = wire.call("Produce", 9, acks=-1, timeout_ms=3600000, topic_data=topics)
        success, request_timed_out = 0, 7
        code = response["responses"][0]["partition_responses"][0]["error_code"]
        self.assertNotIn(code, (success, request_timed_out))

    def test_a_node_that_is_cut_off_stops_cleanly(self):
        """Calls wait at the node for acknowledgements and for the metadata, which never come."""
        cluster = self.cluster(
            patient=False, proxied=True, sets=["plugins.metadata_raft.proposal_timeout_ms=10m"]
        ).start()
        cluster.wait_formed()
        self.led_by(cluster, [3, 1, 2])
        node = cluster[3]
        cluster.cut(3)
        for words in ["produce", "t", "--size", "10", "--count", "1"], ["node", "drain", "2"]:
            client = subprocess.Popen(
                [harness.CLI, "--server", node.server, "--timeout-ms", "600000", *words],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
            self.addCleanup(client.wait)
            self.addCleanup(client.kill)
        node.wait_log("contact_lost")
        self.named(cluster, cluster[1], 3, "unreachable", "node_down", "no contact to the cluster")
        self.assertEqual(node.stop(), 0)


if __name__ == "__main__":
    harness.main()
