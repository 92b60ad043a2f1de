#!/usr/bin/env tests/python
"""Heartbeats wait behind no client, disk or plugin: with the default timeouts, none of these starts an election.

An election raises the Raft term, also if it fails. A machine that starves the nodes causes one too, so this test needs
a core of its own.
"""

import os
import time
import unittest
from pathlib import Path

import faultfs
import harness
import kafka_wire
from cluster import ClusterCase

GATE = os.path.realpath(os.path.join(harness.BUILD, "tests", "plugins", "validator_gate.so"))
PARTITIONS = 90  # more for each node than its executor has threads
FAULT_S = 6  # twelve election timeouts, and three sessions


class Heartbeats(ClusterCase):
    def begin(self, cluster, *settings):
        """Start the nodes, and write to the topic t through each. Returns the term."""
        cluster.start().wait_formed()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", PARTITIONS, "--replication", 3, *settings)
        cluster.wait_in_sync("t")
        return self.term(cluster)

    def term(self, cluster):
        return max(node.metric("streamit_metadata_term") for node in cluster.running)

    def write_everywhere(self, cluster):
        """Send a record to each partition, on a connection of its own. Nobody waits for the responses."""
        for partition, row in enumerate(cluster.partitions("t")):
            wire = self.enterContext(kafka_wire.Connection(cluster[row["leader"]].kafka))
            rows = [{"index": partition, "records": kafka_wire.batch([b"1"])}]
            wire.send("Produce", 9, acks=-1, timeout_ms=3600000, topic_data=[{"name": "t", "partition_data": rows}])

    def test_under_full_load(self):
        cluster = self.cluster(patient=False)
        term = self.begin(cluster, "--config", "retention.bytes=1048576", "--config", "segment.bytes=1048576")

        self.cli(cluster.servers, "bench", "produce", "t", "--producers", 16, "--size", 100, "--duration-s", FAULT_S)
        self.assertEqual(self.term(cluster), term)

    @unittest.skipUnless(faultfs.available(), "no fault layer in this build")
    def test_the_disks_of_all_nodes_hang(self):
        cluster = self.cluster(patient=False)
        layers = []
        for node in cluster.nodes.values():
            os.mkdir(node.data_dir)
            os.mkdir(folder := f"{node.data_dir}-faults")
            layers.append(faultfs.Layer(folder, node.data_dir))
            self.addCleanup(layers[-1].close)
            self.addCleanup(node.kill)
            node.prefix = layers[-1].prefix()
        term = self.begin(cluster)

        hangs = [layer.rule("write", "sync", path="storage_mmap/*", delay_us=3600 * 10**6) for layer in layers]
        self.write_everywhere(cluster)
        harness.until("each disk hangs", lambda: all(rule.hits > 0 for rule in hangs))
        time.sleep(FAULT_S)

        elected = [event for node in cluster.running for event in node.events("metadata_leader")]
        self.assertEqual(max(event["term"] for event in elected), term)
        for node in cluster.running:
            node.forget_log()  # its complaints are expected

    def test_a_plugin_blocks_on_all_nodes(self):
        cluster = self.cluster(patient=False)
        for node in cluster.nodes.values():
            node.config = harness.with_plugins(self.folder, f'gate: {{ file = "{GATE}"; }};', node.config)

        gate = Path(self.path("gate"))
        term = self.begin(cluster, "--config", "validator=gate", "--config", f"validator.config={gate}")

        gate.touch()
        self.write_everywhere(cluster)
        for node in cluster.running:
            node.wait_log("plugin_stalled", instance="gate")
        time.sleep(FAULT_S)

        gate.unlink()
        self.assertEqual(self.term(cluster), term)
        for node in cluster.running:
            node.forget_log()


if __name__ == "__main__":
    harness.main()
