#!/usr/bin/env tests/python
"""A failed write loses nothing that is acknowledged before or after it: in segments, the metadata log and Raft.

The page of a failed write stays in the cache. On some kernels, what is written to it later never reaches the disk,
although each sync succeeds. So every case ends with a start from the disk alone. The fault layer behaves like such a
kernel everywhere. The other classes use real file systems on a thin-provisioned disk, whose pool is full for a moment.
"""

import contextlib
import errno
import os
import unittest
from pathlib import Path

import cluster
import faultfs
import file_systems
import grpc_client
import harness

pb = grpc_client.pb
SEGMENTS = "storage_mmap/t-0/*.log"
LARGE = 70_000  # too large for the journal, so its segment is synced
REOPENS = ["broker.reopen_min_ms=20", "broker.reopen_max_ms=200"]
STAYS_POISONED = ["broker.reopen_min_ms=0"]


class Cases:
    """A subclass has `attach`, `failing`, `is_broken` and `empty_the_cache`."""

    def begin(self, node, config=None):
        """Start the node on the disk, and create the topic "t"."""
        node.sets.append("plugins.storage_mmap.idle_close_ms=1h")
        self.attach(node)
        self.start(node)
        self.acked = []
        with grpc_client.Client(node) as client:
            client.create("t", config=config)
        harness.until("the partition takes appends", lambda: self.produce(node, b"first"))
        return node

    def start(self, node):
        node.start()
        if isinstance(node, cluster.ClusterNode):
            node.wait_log("node_joined", node.first_line)
        return node

    def produce(self, node, value):
        """Returns True if the record was acknowledged."""
        with grpc_client.Client(node) as client:
            row = client.produce("t", 0, [value])
        if not row.HasField("error"):
            self.acked.append((row.base_offset, value))
        return not row.HasField("error")

    def restart(self, node):
        """A new process finds the page cache of the old one, unless the file system needs a new mount."""
        node.kill()
        if self.is_broken():
            self.empty_the_cache()
        self.start(node)

    def go_on(self, node):
        """More records are acknowledged. Then the disk alone must have all of them."""
        if self.is_broken():
            self.restart(node)
        harness.until("the partition takes appends", lambda: self.produce(node, b"later"))
        self.assertTrue(self.produce(node, os.urandom(LARGE)))

        self.assertEqual(node.stop(), 0)
        self.empty_the_cache()
        with grpc_client.Client(self.start(node)) as client:
            harness.until("the partition is online", lambda: not client.fetch("t", 0, 0).HasField("error"))
            found = {record.offset: record.value for record in client.read("t", 0)}
        self.assertEqual([offset for offset, value in self.acked if found.get(offset) != value], [], "lost")

    def fail_after_the_journal(self, node):
        """The segment loses records that the journal has acknowledged."""
        for _ in range(10):
            self.assertTrue(self.produce(node, os.urandom(1000)))
        with self.failing(SEGMENTS):
            self.assertFalse(self.produce(node, os.urandom(LARGE)))

    def test_the_journal_restores_a_segment(self):
        node = self.begin(self.node(sets=REOPENS))
        self.fail_after_the_journal(node)
        self.go_on(node)

    def test_the_journal_restores_a_segment_in_the_next_process(self):
        node = self.begin(self.node(sets=STAYS_POISONED))
        self.fail_after_the_journal(node)
        self.restart(node)
        self.go_on(node)

    def fail_without_a_trace(self, value):
        """The process is killed before it has created its marker, or the disk has no room for that."""
        node = self.begin(self.node(sets=[*STAYS_POISONED, "plugins.storage_mmap.journal_bytes_max=0"]))
        with self.failing(SEGMENTS):
            self.assertFalse(self.produce(node, value))
        if not self.is_broken():  # there is no marker if the append itself was refused
            Path(node.partition_dir("t", 0), "sync-failed").unlink(missing_ok=True)
        self.restart(node)
        self.go_on(node)

    def test_the_next_process_does_not_know_of_the_failure(self):
        self.fail_without_a_trace(os.urandom(LARGE))

    def test_the_last_failed_page_has_only_zeros(self):
        self.fail_without_a_trace(bytes(LARGE))

    def test_records_that_only_the_cache_has_are_saved(self):
        node = self.begin(self.node(sets=REOPENS), {"flush.policy": "interval", "flush.interval.ms": "1"})
        with self.failing(SEGMENTS):
            if self.produce(node, os.urandom(LARGE)):  # btrfs may refuse the append itself
                node.wait_log("partition_poisoned")
        if self.is_broken():
            self.skipTest("the file system needs a new mount, which is like a power failure")
        self.go_on(node)

    def check_metadata(self, node, path):
        def alter(client, number):
            change = pb.ConfigEntry(key="retention.ms", value=str(10**9 + number))
            client.api.AlterTopic(pb.AlterTopicRequest(name="t", config=[change]), timeout=harness.WAIT_S)

        # On a real disk, the first frame in a new block fails.
        with self.failing(path), grpc_client.Client(node) as client, self.assertRaises(grpc_client.grpc.RpcError):
            for number in range(100):
                alter(client, number)

        self.restart(node)
        with grpc_client.Client(node) as client:
            client.create("later")
        self.go_on(node)
        self.cli(node, "topic", "describe", "--name", "later")

    def test_the_metadata_log(self):
        self.check_metadata(self.begin(self.node()), "metadata_local/log-*")

    def test_the_raft_log(self):
        # With one voter, no other node can hide a loss.
        self.check_metadata(self.begin(self.cluster(brokers=1)[1]), "metadata_raft/log-*")


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Simulated(Cases, cluster.ClusterCase):
    def attach(self, node):
        os.mkdir(node.data_dir)
        self.layer = faultfs.Layer(self.folder, node.data_dir)
        self.addCleanup(self.layer.close)
        node.prefix = self.layer.prefix()

    @contextlib.contextmanager
    def failing(self, path):
        rule = self.layer.rule("sync", path=path, error=errno.EIO)
        yield
        self.assertGreater(rule.hits, 0)
        rule.clear()

    def is_broken(self):
        return False

    def empty_the_cache(self):
        self.layer.evict()

    def test_the_partition_waits_while_its_pages_cannot_be_dropped(self):
        node = self.begin(self.node(sets=REOPENS))
        in_use = self.layer.rule("drop", path=SEGMENTS, error=errno.EBUSY)
        self.fail_after_the_journal(node)

        # An attempt drops only a few times. So after this, a whole one has met a healthy disk.
        hits = in_use.hits
        harness.until("the replay is repeated", lambda: in_use.hits > hits + 6 or node.events("partition_reopened"))
        self.assertFalse(self.produce(node, b"too early"))

        in_use.clear()
        self.go_on(node)


class ThinDisk(Cases):
    def attach(self, node):
        self.disk = file_systems.Disk(self.path("disk"), self.KIND, 200)
        self.addCleanup(self.disk.close)
        if not self.disk.can_fail_writes():
            self.skipTest("the loop device cannot be made to fail")
        node.data_dir = os.path.join(self.disk.mount, "data")

    def failing(self, _):
        return self.disk.failing_writes()

    def is_broken(self):
        return self.disk.is_broken()

    def empty_the_cache(self):
        self.disk.boot()

    def test_a_failed_attempt_to_reopen_leaves_no_error_for_the_next_sync(self):
        node = self.begin(self.node(sets=REOPENS), {"flush.policy": "interval", "flush.interval.ms": "1"})
        with self.failing(SEGMENTS):
            if not self.produce(node, os.urandom(LARGE)):
                self.skipTest("the file system has refused the append itself")
            node.wait_log("partition_offline")
        if self.is_broken():
            self.skipTest("the file system needs a new mount, which is like a power failure")

        self.go_on(node)
        self.assertEqual(len(node.events("partition_poisoned", component="broker")), 1)


class Ext4(ThinDisk, cluster.ClusterCase):
    KIND = "ext4"


class Xfs(ThinDisk, cluster.ClusterCase):
    KIND = "xfs"


class Btrfs(ThinDisk, cluster.ClusterCase):
    KIND = "btrfs"


if __name__ == "__main__":
    harness.main(mounts=True)
