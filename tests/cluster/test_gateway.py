#!/usr/bin/env tests/python
"""The transport of the SDK's template on three nodes. Its clients know nothing about leaders."""

import os
import shutil
import socket

import harness
from cluster import ClusterCase

TEMPLATE = os.path.join(harness.BUILD, "tests", "plugins", "template_transport.so")
BURST = 20


class Gateway(ClusterCase):
    def install(self, node, file):
        node.config = harness.with_plugins(self.folder, f'udp: {{ file = "{file}"; port = 0; }};', node.base)

    def publish(self, node, name, meanwhile=lambda: None):
        """Send a burst before and after `meanwhile`. Returns the value of each acknowledged offset."""
        values = [f"{name}-{i}" for i in range(2 * BURST)]
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(harness.WAIT_S)
            client.connect(("127.0.0.1", int(node.listeners["udp"].rpartition(":")[2])))
            for i, value in enumerate(values):
                if i == BURST:
                    meanwhile()
                client.send(f"t {value}".encode())
            offsets = [int(client.recv(500).removeprefix(b"offset ")) for _ in values]
        self.assertEqual(offsets, sorted(set(offsets)))
        return dict(zip(offsets, values))

    def test_any_node_takes_records_through_a_reload_and_a_killed_leader(self):
        cluster = self.cluster()
        for node in self.nodes:
            node.base = node.config
            self.install(node, TEMPLATE)
        cluster.start().wait_formed()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 1, "--replication", 3)
        cluster.wait_in_sync("t")

        acknowledged = {}
        for node in self.nodes:
            harness.until("the node has the topic", lambda: os.path.isdir(node.partition_dir("t", 0)))
            acknowledged |= self.publish(node, node.id)
        self.assertIn('"udp"', self.cli(cluster.servers, "client", "list", "--json").out)

        leader = cluster.leader("t", 0)
        follower = next(node for node in self.nodes if node is not leader)
        self.install(follower, shutil.copy(TEMPLATE, self.path("next.so")))
        self.assertRegex(self.cli(follower, "reload").out, "udp +replaced")
        follower.wait_log("reloaded")
        acknowledged |= self.publish(follower, "failover", leader.kill)

        stored = self.cli(cluster.servers, "consume", "t", "--from", "beginning", "--until-end").out.split()
        self.assertEqual(len(acknowledged), 8 * BURST)
        self.assertEqual({offset: stored[offset] for offset in acknowledged}, acknowledged)


if __name__ == "__main__":
    harness.main()
