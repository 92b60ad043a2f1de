#!/usr/bin/env tests/python
"""A disk that fills, on a small tmpfs, ext4, XFS or btrfs that the test mounts for itself.

Several producers write at full rate until they are refused. What was acknowledged must be there byte for byte, nothing
else may have changed, the refusal must have its name, and writing must go on by itself as soon as something frees
space: a deletion, retention, or somebody else who removes a file. In between the node is killed and started again, with
no byte free.

The whole program runs in a mount namespace of its own, so that no mount outlives it."""

import os
import signal
import subprocess
import sys
import time
import unittest

import harness
from cluster import ClusterCase
from file_systems import FREE_WHEN_FULL, MIB
from small_disks import LINE, DiskTest

ROUNDS = 100 if harness.FULL else 8
ROUNDS_REAL = 100 if harness.FULL else 2


class Rounds(DiskTest):
    """Full rate until refused, kill -9, free space, on with it."""

    def rounds(self, kind, count, mib):
        self.make_disk(kind, mib)
        path, lines = self.source(mib)
        node = self.node_on_disk(["broker.disk_slowdown_ms=200"]).start()
        self.create(node, "keep")
        kept = lines[: 200 * (LINE + 1)]
        self.produce(node, "keep", kept)
        back, resumed = [], []
        for i in range(count):
            topics = [f"r{i}-a", f"r{i}-b", f"r{i}-c"]
            self.create(node, f"r{i}-rest")
            for topic in topics:
                self.create(node, topic, *(["segment.bytes=1048576"] if topic.endswith("c") else []))
            acked = self.fill_up(node, topics, path)
            self.top_up(node, f"r{i}-rest")
            ends = self.assert_kept(node, topics, acked, lines)
            if i % 2 == 1:
                if i % 4 == 3:
                    self.fill("somebody-else")
                node.kill()
                node.start()
                self.assertEqual(self.assert_kept(node, topics, acked, lines), ends)
            if i % 4 == 3:
                self.unfill("somebody-else")
            self.assertEqual(self.consume(node, "keep"), kept)
            back.append(self.free_space(node, topics, i))
            more = lines[len(kept) : len(kept) + LINE + 1]
            # What is refused is not stored: the one that passes is there once.
            begun = time.monotonic()
            harness.until("writing", lambda line=more: self.produce(node, "keep", line, status=None).status == 0)
            resumed.append(time.monotonic() - begun)
            kept += more
            for topic in [*topics, f"r{i}-rest"]:
                self.cli(node, "topic", "delete", "--name", topic, status=None)
        self.assertEqual(self.consume(node, "keep"), kept)
        self.assertEqual(node.starts, 1 + count // 2, "writing resumed without a restart")
        print(
            f"{kind}: {count} rounds; space back after {max(back):.3f} s at the most, median {sorted(back)[count // 2]:.3f} s; "
            f"writing again {max(resumed):.3f} s later at the most",
            file=sys.stderr,
        )

    def free_space(self, node, topics, i):
        """By a deletion, or by retention; returns how long it took until half of the space that was held is back."""
        enough = (self.total() - self.free()) // 2
        begun = time.monotonic()
        if i % 3 == 2:
            for topic in topics:
                self.cli(node, "topic", "alter", "--name", topic, "--config", "retention.ms=1ms")
        else:
            for topic in topics:
                self.cli(node, "topic", "delete", "--name", topic)
        harness.until("space", lambda: self.total() - self.free() < enough)
        return time.monotonic() - begun

    def test_tmpfs(self):
        self.rounds("tmpfs", ROUNDS, 24)

    def test_ext4(self):
        self.rounds("ext4", ROUNDS_REAL, 32)

    def test_xfs(self):
        self.rounds("xfs", ROUNDS_REAL, 32)

    def test_btrfs(self):
        self.rounds("btrfs", ROUNDS_REAL, 32)


class SmallDisk(DiskTest):
    """64 MB is a disk, with the settings that a node comes with."""

    def default_node(self, kind):
        self.make_disk(kind, 64)
        path, lines = self.source(64)
        node = self.node_on_disk().start()
        self.assertLess(self.total() - self.free(), 12 * MIB, "a start takes little")
        self.create(node, "t")
        self.cli(node, "topic", "create", "--name", "many", "--partitions", "8")
        self.assertLess(self.total() - self.free(), 12 * MIB, "topics take little")
        acked = self.fill_up(node, ["t"], path)
        self.assertGreater(acked[0] * LINE, 30 * MIB)
        self.assert_kept(node, ["t"], acked, lines)
        self.cli(node, "topic", "delete", "--name", "t")
        harness.until("space", lambda: self.level(node) == 0)
        self.create(node, "t")
        self.produce(node, "t", lines[: 1000 * (LINE + 1)])
        self.assertEqual(self.consume(node, "t"), lines[: 1000 * (LINE + 1)])
        self.assertEqual(node.stop(), 0)

    def test_tmpfs(self):
        self.default_node("tmpfs")

    @unittest.skipUnless(harness.FULL, "the long version")
    def test_ext4(self):
        self.default_node("ext4")

    @unittest.skipUnless(harness.FULL, "the long version")
    def test_xfs(self):
        self.default_node("xfs")

    @unittest.skipUnless(harness.FULL, "the long version")
    def test_btrfs(self):
        self.default_node("btrfs")


class SlowConsumer(DiskTest):
    """Who reads and does not go on pins what was handed to it, and nothing else."""

    def test_deletion_frees_the_rest(self):
        self.make_disk("tmpfs", 64)
        path, lines = self.source(64)
        node = self.node_on_disk(["broker.disk_slowdown_ms=200"]).start()
        self.create(node, "t", "segment.bytes=1048576")
        acked = self.fill_up(node, ["t"], path)
        command = [harness.CLI, "--server", node.server, "consume", "--topic", "t", "--from", "beginning"]
        consumer = harness.spawn(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        try:
            first = consumer.stdout.read(LINE + 1)
            consumer.send_signal(signal.SIGSTOP)
            self.cli(node, "topic", "delete", "--name", "t")
            harness.until("space", lambda: self.level(node) == 0)
            harness.until("space", lambda: self.total() - self.free() < acked[0] * LINE // 2)
            self.create(node, "u")
            self.produce(node, "u", lines[: LINE + 1])
            consumer.send_signal(signal.SIGCONT)
            while len(first) < MIB:  # what it had in hand is still what was stored
                piece = consumer.stdout.read(LINE + 1)
                if not piece:
                    break
                first += piece
            self.assertTrue(lines.startswith(first))
        finally:
            consumer.kill()
            consumer.wait()
            consumer.stdout.close()
        harness.until("all the space", lambda: self.total() - self.free() < 8 * MIB)


class OtherWriters(DiskTest):
    """Somebody else fills the disk and makes room again."""

    def test_thresholds_both_ways(self):
        self.make_disk("tmpfs", 64)
        node = self.node_on_disk().start()
        self.create(node, "t")
        self.produce(node, "t", b"one\n")
        self.assertEqual(self.level(node), 0)
        throttle, refuse = self.total() // 10, self.total() // 20
        self.fill("other", leave=throttle - 100000)
        harness.until("the throttle", lambda: self.level(node) == 1)
        self.visible(node, "the disk is low")
        self.produce(node, "t", b"two\n")  # slower, and taken
        self.fill("other", leave=refuse - 100000)
        harness.until("the refusal", lambda: self.level(node) == 2)
        self.assert_refused(self.produce(node, "t", b"not this\n", status=1))
        self.visible(node, "the disk is full")
        ready = self.page(node, "/ready")
        self.assertNotIn("disk_low", ready)
        self.assertEqual(self.consume(node, "t"), b"one\ntwo\n")
        self.unfill("other")
        harness.until("room", lambda: self.level(node) == 0)
        self.visible(node, "the disk has room again")
        self.produce(node, "t", b"three\n")
        self.assertEqual(self.consume(node, "t"), b"one\ntwo\nthree\n")
        events = [line["event"] for line in node.logs()]
        self.assertEqual([e for e in events if e.startswith("disk_")], ["disk_low", "disk_full", "disk_room"])

    def zero_bytes(self, kind):
        """What frees space works with no byte free: many times in a row, after a stop, and after a kill."""
        self.make_disk(kind, 64)
        node = self.node_on_disk().start()
        data = b"".join(b"%0*d\n" % (LINE, i) for i in range(300))
        topics = [f"t{i}" for i in range(16)]
        for topic in topics:
            self.create(node, topic, "segment.bytes=65536")
            self.produce(node, topic, data)
        self.fill("other")
        harness.until("the refusal", lambda: self.level(node) == 2)
        for i, topic in enumerate(topics[:12]):
            if i == 4:
                self.assertEqual(node.stop(), 0)
            elif i == 8:
                node.kill()
                folder = node.partition_dir(topics[15], 0)
                for name in os.listdir(folder):
                    if name.endswith("index"):
                        os.unlink(os.path.join(folder, name))
            self.fill(f"other{i}")  # takes what the last deletion gave, before anybody else can
            self.assertLessEqual(self.free(), FREE_WHEN_FULL[kind])
            if node.process is None:
                node.start()
                self.assertEqual(self.consume(node, topics[15]), data)
            self.cli(node, "topic", "delete", "--name", topic)
            folder = node.partition_dir(topic, 0)
            self.assertFalse(os.path.exists(folder))
        self.fill("last")
        self.cli(node, "topic", "alter", "--name", topics[12], "--config", "retention.bytes=64k")
        harness.until("retention", lambda: len(node.segments(topics[12], 0)) <= 2)
        for topic in topics[13:]:
            self.assertEqual(self.consume(node, topic), data)
        self.unfill()
        harness.until("room", lambda: self.level(node) == 0)
        self.produce(node, topics[13], b"more\n")
        self.assertEqual(self.consume(node, topics[13]), data + b"more\n")
        poisoned = [
            line
            for line in node.logs()
            if line["event"] in ("partition_poisoned", "partition_offline", "metadata_broken")
        ]
        self.assertEqual(poisoned, [])

    def test_no_byte_free_on_tmpfs(self):
        self.zero_bytes("tmpfs")

    def test_no_byte_free_on_ext4(self):
        self.zero_bytes("ext4")

    def test_no_byte_free_on_xfs(self):
        self.zero_bytes("xfs")

    def test_no_byte_free_on_btrfs(self):
        self.zero_bytes("btrfs")


class Clusters(DiskTest, ClusterCase):
    def restart_with_no_byte_free(self, kind):
        """Only a node that has joined its cluster can delete a topic, and so free space."""
        self.make_disk(kind, 128)
        cluster = self.cluster()
        for node in self.nodes:
            node.data_dir = os.path.join(self.mount, f"data{node.id}")
        cluster.start().wait_voters()

        for topic in "kept", "first", "second":
            self.cli(cluster.servers, "topic", "create", topic)
            self.cli(cluster.servers, "produce", topic, data=b"record\n")
            cluster.wait_in_sync(topic)

        for topic in "first", "second":
            for node in self.nodes:
                node.kill()
            self.fill(topic)
            cluster.start().wait_formed()
            self.assertEqual(self.consume(cluster.servers, "kept"), b"record\n")

            self.cli(cluster.servers, "topic", "delete", topic)
            folders = [node.partition_dir(topic, 0) for node in self.nodes]
            harness.until("the deletion", lambda: not any(map(os.path.exists, folders)))

    def test_tmpfs(self):
        self.restart_with_no_byte_free("tmpfs")

    def test_ext4(self):
        self.restart_with_no_byte_free("ext4")

    def test_xfs(self):
        self.restart_with_no_byte_free("xfs")

    def test_btrfs(self):
        self.restart_with_no_byte_free("btrfs")


class Groups(DiskTest):
    """Consumers make progress while producers are refused."""

    def commits(self, kind, first_commit_before):
        self.make_disk(kind, 64)
        node = self.node_on_disk().start()
        lines = [b"%d\n" % i for i in range(8)]
        self.create(node, "t")
        self.produce(node, "t", b"".join(lines))

        def read_next(group, offset):
            self.assertEqual(
                self.cli(
                    node, "consume", "--topic", "t", "--group", group, "--from", "beginning", "--count", 1
                ).out_bytes,
                lines[offset],
            )

        if first_commit_before:
            read_next("early", 0)
        self.fill("other", leave=self.total() // 20 - 100000)
        harness.until("the refusal", lambda: self.level(node) == 2)
        groups = [f"g{i}" for i in range(4)]  # their offsets go to several partitions
        for offset in range(3):
            if offset == 2:
                node.kill()
                node.start()
            for group in groups:
                read_next(group, offset)
        self.assert_refused(self.produce(node, "t", b"not this\n", status=1))

    def test_commit_on_tmpfs(self):
        self.commits("tmpfs", first_commit_before=True)

    def test_first_commit_on_tmpfs(self):
        self.commits("tmpfs", first_commit_before=False)

    def test_first_commit_on_ext4(self):
        self.commits("ext4", first_commit_before=False)

    def test_first_commit_on_xfs(self):
        self.commits("xfs", first_commit_before=False)

    def test_first_commit_on_btrfs(self):
        self.commits("btrfs", first_commit_before=False)


if __name__ == "__main__":
    harness.main(mounts=True)
