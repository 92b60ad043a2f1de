#!/usr/bin/env tests/python
"""Segments that are damaged on one node of three: that node gets back what it has lost, and no more. And replicas that
differ."""

import os
import shutil
import struct
import time

import harness
import record_batch
from cluster_load import LoadCase

SEGMENT_BYTES = 128 * 1024
SETS = (
    "plugins.storage_mmap.scrub_delay_ms=0",
    "plugins.storage_mmap.scrub_interval_ms=200",
    "broker.replica_compare_interval_ms=500",
)


def used(path):
    """The length of a file without the space that is reserved behind it."""
    return len(harness.read(path).rstrip(b"\0"))


def flip(path):
    """Flip a bit about half-way, but not in padding."""
    with open(path, "r+b") as file:
        data = file.read()
        position = next(i for i in range(used(path) // 2, len(data)) if data[i] != 0)
        file.seek(position)
        file.write(bytes([data[position] ^ 0x10]))


def cut(path):
    os.truncate(path, os.path.getsize(path) // 2)


class Refetch(LoadCase):
    def closed(self, cluster, node):
        """A closed segment of each partition of a node, below the high watermark, with others before and behind it."""

        def enough():
            return all(len(node.segments("t", partition)) >= 4 for partition in range(3))

        harness.until("there are closed segments", enough)
        return [node.segments("t", partition)[1] for partition in range(3)]

    def damage(self, spoil):
        """All partitions of a node are damaged while it runs: it leads one of them, at least, and follows in the
        others."""
        cluster, load = self.loaded("--config", f"segment.bytes={SEGMENT_BYTES}", sets=SETS)
        node = cluster.leader("t", 0)
        paths = self.closed(cluster, node)
        sizes = [os.path.getsize(path) for path in paths]
        for path in paths:
            spoil(path)
        harness.until("the corrupt segments are refetched", lambda: len(node.events("segments_repaired")) >= 3)
        self.visible(node, "a replica was damaged, and others are in sync")
        self.settle(cluster, load)
        refetched = sorted((line["partition"], line["bytes"]) for line in node.events("segments_repaired"))
        self.assertEqual(refetched, list(enumerate(sizes)), "no more than the corrupt segments was fetched")
        for other in cluster.nodes.values():
            for event in ("log_cut_at_damage", "replica_replaced", "replica_stopped", "replica_differs"):
                self.assertEqual(other.events(event), [])

    def test_flipped_bits(self):
        self.damage(flip)

    def test_truncated_segments(self):
        self.damage(cut)

    def test_deleted_segments(self):
        self.damage(os.unlink)

    def test_deleted_partition(self):
        """The whole folder goes while the node runs."""
        cluster, load = self.loaded("--config", f"segment.bytes={SEGMENT_BYTES}", sets=SETS)
        node = cluster.leader("t", 0)
        self.closed(cluster, node)
        gone = self.path("gone")
        os.rename(node.partition_dir("t", 0), gone)  # the node creates and removes files in it until it is deleted
        harness.until(
            "the folder is deleted", lambda: shutil.rmtree(gone, ignore_errors=True) or not os.path.exists(gone)
        )
        self.visible(node, "the files of a replica are gone")
        self.settle(cluster, load)

    def test_different_replicas(self):
        """A record of a follower is another one, with a right checksum. Nobody can say which of the two is right."""
        cluster, load = self.loaded("--config", f"segment.bytes={SEGMENT_BYTES}", sets=SETS)
        leader = cluster.leader("t", 0)
        node = next(node for node in cluster.nodes.values() if node is not leader)
        path = self.closed(cluster, node)[0]
        node.stop()
        with open(path, "r+b") as file:
            log = bytearray(file.read())
            start = (
                12 + struct.unpack_from(">i", log, 8)[0]
            )  # the second batch; the list of segments has the first and the last
            length = 12 + struct.unpack_from(">i", log, start + 8)[0]
            log[start + length - 2] ^= 1  # in the value of its last record
            struct.pack_into(">I", log, start + 17, record_batch.crc32c(bytes(log[start + 21 : start + length])))
            file.seek(0)
            file.write(log)
        node.start()
        self.visible(node, "a replica differs from its leader")
        time.sleep(1)
        load.close()
        self.assertEqual(node.events("log_damaged"), [])
        self.assertEqual(len(cluster.partitions("t")[0]["isr"]), 3, "it is told, and nothing is changed")


class Metadata(LoadCase):
    def damage(self, prefix):
        """The largest log or snapshot of a node's metadata is corrupt. The node finds its way back alone, with what it
        has of the partitions."""
        cluster, load = self.loaded(sets=("plugins.metadata_raft.snapshot_log_entries=16",))
        for i in range(20):
            self.assertIsNotNone(cluster.ask("topic", "create", "--name", f"other{i}", "--replication", 3))
        node = cluster.leader("t", 0)
        folder = os.path.join(node.data_dir, "metadata_raft")
        time.sleep(3)
        node.stop()
        flip(max((os.path.join(folder, name) for name in os.listdir(folder) if name.startswith(prefix)), key=used))
        stored = sum(os.path.getsize(path) for partition in range(3) for path in node.segments("t", partition))
        node.start()
        self.visible(node, "the metadata of one node of a cluster was damaged")
        cluster.wait_in_sync("t")
        fetched = node.metric("streamit_replication_fetched_bytes_total")
        ends = sum(os.path.getsize(path) for partition in range(3) for path in node.segments("t", partition))
        self.assertLess(fetched, ends - stored / 2, "what the node has was not copied again")
        self.assertEqual(len(cluster.ask("topic", "list")["topics"]), 21)
        self.settle(cluster, load)

    def test_damaged_log(self):
        self.damage("log-")

    def test_damaged_snapshot(self):
        self.damage("snapshot-")


if __name__ == "__main__":
    harness.main()
