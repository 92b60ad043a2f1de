#!/usr/bin/env tests/python
"""A stop on a slow disk takes as long as it needs, and does not write to unchanged partitions."""

import os
import unittest

import faultfs
import harness
from grpc_client import Client, pb

PARTITIONS = 100


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class SlowStop(harness.TestCase):
    def filled(self, sets=()):
        """A running node with an unsynced record in each partition of "t", and its fault layer."""
        node = self.node(sets=list(sets))
        os.makedirs(node.data_dir)
        layer = faultfs.Layer(self.folder, node.data_dir, real_sync=False)
        self.addCleanup(layer.close)
        node.prefix = layer.prefix()
        node.start()

        self.cli(node, "topic", "create", "--name", "t", "--partitions", PARTITIONS, "--config=flush.policy=onroll")
        with Client(node) as client:
            rows = [
                pb.ProducePartition(topic="t", partition=i, records=[pb.Record(value=b"x")]) for i in range(PARTITIONS)
            ]
            client.api.Produce(pb.ProduceRequest(partitions=rows))
        return node, layer

    def test_progress_extends_the_timeout(self):
        node, layer = self.filled(["node.drain_timeout_ms=3000", "node.executor_threads=4"])
        layer.rule("sync", path="*/t-*", delay_us=50000)

        self.assertEqual(node.stop(), 0)
        self.assertGreater(node.events("stopped")[0]["us"], 3000000)

    def test_an_unchanged_partition_is_not_synced(self):
        node, layer = self.filled()
        self.assertEqual(node.stop(), 0)
        node.start()
        self.cli(node, "consume", "t", "--from", "beginning", "--until-end")
        syncs = layer.rule("sync", path="*/t-*", delay_us=1)

        self.assertEqual(node.stop(), 0)
        self.assertEqual(syncs.seen, 0)


if __name__ == "__main__":
    harness.main()
