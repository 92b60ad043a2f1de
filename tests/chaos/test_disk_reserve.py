#!/usr/bin/env tests/python
"""A disk that another program has filled to its last block can still be read and freed, on each file system. A disk
that refuses writes says why.

The other program fills the disk again before every step, so no step can live on what an earlier one has freed."""

import errno
import glob
import os
import unittest

import faultfs
import harness
from cluster import ClusterCase
from file_systems import BLOCK
from small_disks import LINE, MIB, DiskTest

ROUNDS = 40 if harness.FULL else 4


def lines(count):
    return b"".join(b"%0*d\n" % (LINE, i) for i in range(count))


class FullDisk(DiskTest):
    def start(self, mib=256, sets=()):
        self.make_disk(self.KIND, mib)
        return self.node_on_disk(sets).start()

    def start_cluster(self):
        self.make_disk(self.KIND, 256)
        cluster = self.cluster()
        for node in self.nodes:
            node.data_dir = os.path.join(self.mount, f"data{node.id}")
        cluster.start().wait_voters()
        return cluster

    def reserve(self, node):
        path = os.path.join(node.data_dir, "storage_mmap", "reserve")
        return os.path.getsize(path) if os.path.exists(path) else 0

    def wait_reserve(self, node, size=None):
        """The reserve is made in the background, and takes a 64th of a small disk."""
        size = size or max(MIB, self.total() // 64) * 0.9
        harness.until("the reserve", lambda: self.reserve(node) >= size)

    def read_next(self, node, group, topic="t"):
        return self.cli(node, "consume", topic, "--group", group, "--from", "beginning", "--count", 1).out_bytes

    def ready(self, node, text):
        harness.until(f"/ready shows {text}", lambda: text in self.page(node, "/ready"))


class NoFreeByte:
    def test_topics_are_shortened_and_deleted(self):
        node = self.start()
        data = lines(300)
        for topic in ["kept", *(f"{kind}{i}" for i in range(ROUNDS) for kind in ("old", "gone"))]:
            self.create(node, topic, "segment.bytes=65536")
            self.produce(node, topic, data)
        self.wait_reserve(node)

        for i in range(ROUNDS):
            if i % 4 == 1:
                self.assertEqual(node.stop(), 0)
            elif i % 4 == 2:
                node.kill()
            elif i % 4 == 3:
                self.lose_power()
            self.fill("other")
            if node.process is None:
                node.start()
            self.assertEqual(self.consume(node, "kept"), data)

            # Both ways empty the topic, which takes a new segment.
            self.fill("other")
            if i % 2 == 0:
                self.cli(node, "topic", "alter", f"old{i}", "--config", "retention.ms=1ms")
            else:
                self.cli(node, "topic", "delete-records", f"old{i}", "--before", "end")
            last = os.path.join(node.partition_dir(f"old{i}", 0), f"{300:020}.log")
            harness.until("the old segments are gone", lambda: node.segments(f"old{i}", 0) == [last])

            self.fill("other")
            self.cli(node, "topic", "delete", f"gone{i}")
            self.assertFalse(os.path.exists(node.partition_dir(f"gone{i}", 0)))

        self.unfill()
        self.wait_reserve(node)
        harness.until("room", lambda: self.level(node) == 0)
        self.produce(node, "kept", b"more\n")
        self.assertEqual(self.consume(node, "kept"), data + b"more\n")

    def test_a_cluster_is_freed_without_the_reserves(self):
        """A program that keeps writing has taken all that the reserves have released."""
        cluster = self.start_cluster()
        self.cli(cluster.servers, "topic", "create", "t", "--config", "segment.bytes=65536")
        self.cli(cluster.servers, "produce", "t", "--batch-bytes", 30000, data=lines(300))
        cluster.wait_in_sync("t")
        for node in self.nodes:
            self.wait_reserve(node)

        spent = "storage_mmap" if self.KIND == "btrfs" else "*"  # btrfs needs a block to write a note
        for before in 100, 200:
            for node in self.nodes:
                self.assertEqual(node.stop(), 0)
            for path in glob.glob(os.path.join(self.mount, "data*", spent, "reserve")):
                os.truncate(path, 0)
            self.fill("other")
            cluster.start().wait_formed()
            cluster.wait_in_sync("t")

            self.fill("other")
            oldest = [node.segments("t", 0)[0] for node in self.nodes]
            self.cli(cluster.servers, "topic", "delete-records", "t", "--before", before)
            harness.until("the deletion", lambda: not any(map(os.path.exists, oldest)))
        self.assertEqual(self.consume(cluster.servers, "t"), lines(300)[200 * (LINE + 1) :])

        self.unfill()
        for node in self.nodes:
            self.wait_reserve(node)

    def test_groups_join_and_commit(self):
        """Not even the topic of the offsets exists before the disk is full."""
        node = self.start()
        records = [b"%d\n" % i for i in range(ROUNDS)]
        self.create(node, "t")
        self.produce(node, "t", b"".join(records))
        self.wait_reserve(node)

        for i, record in enumerate(records):
            if i % 4 == 2:
                self.lose_power()
            self.fill("other")
            if node.process is None:
                node.start()
            harness.until("the refusal", lambda: self.level(node) == 2)
            for group in "billing", "audit":
                self.assertEqual(self.read_next(node, group), record)

        self.assert_refused(self.produce(node, "t", b"not this\n", status=1))
        self.assertNotIn("groups", self.page(node, "/ready"))

    def test_a_replay_needs_more_than_the_least_reserve(self):
        """The segments have lost the blocks of all records, which only the journal has."""
        node = self.start()
        data = lines(500)
        topics = [f"t{i}" for i in range(12)]
        for topic in topics:
            self.create(node, topic)
            self.cli(node, "produce", topic, "--batch-bytes", 4000, data=data)
        journal = sum(os.path.getsize(os.path.join(node.data_dir, "storage_mmap", f"journal.{n}")) for n in "ab")
        self.assertGreater(journal, self.total() // 64)
        self.wait_reserve(node, journal)

        self.lose_power()
        self.fill("other")
        node.start()
        for topic in topics:
            self.assertEqual(self.consume(node, topic), data)
        self.fill("other")
        self.cli(node, "topic", "delete-records", topics[0], "--before", 100)

    def test_unused_space_comes_back(self):
        """Each burst of a topic that is mostly idle could reserve as much as the topic has."""
        node = self.start(sets=["plugins.storage_mmap.idle_close_ms=50"])
        self.create(node, "t")
        self.produce(node, "t", lines(1100))
        self.wait_reserve(node)

        def used_when_idle():
            node.wait_metric('streamit_storage_open_segments{storage="storage_mmap"}', 0)
            self.disk.sync()
            self.disk.sync()
            return self.total() - self.free()

        before = used_when_idle()
        for _ in range(4):
            self.cli(node, "produce", "t", "--batch-bytes", 1500, data=lines(10))
            after = used_when_idle()
        self.assertLess(after - before, MIB)

    def test_a_cluster_starts_and_deletes(self):
        cluster = self.start_cluster()
        topics = [f"t{i}" for i in range(ROUNDS // 2)]
        for topic in "kept", *topics:
            self.cli(cluster.servers, "topic", "create", topic)
            self.cli(cluster.servers, "produce", topic, data=b"".join(b"%d\n" % i for i in range(ROUNDS)))
            cluster.wait_in_sync(topic)
        self.assertEqual(self.read_next(cluster.servers, "billing", "kept"), b"0\n")
        for node in self.nodes:
            self.wait_reserve(node)

        for i, topic in enumerate(topics):
            self.lose_power()
            self.fill("other")
            cluster.start().wait_formed()
            self.assertEqual(self.read_next(cluster.servers, "billing", "kept"), b"%d\n" % (i + 1))

            self.fill("other")
            self.cli(cluster.servers, "topic", "delete", topic)
            folders = [node.partition_dir(topic, 0) for node in self.nodes]
            harness.until("the deletion", lambda: not any(map(os.path.exists, folders)))


class Ext4(NoFreeByte, FullDisk, ClusterCase):
    KIND = "ext4"

    def test_no_free_inode(self):
        node = self.start(mib=32)
        self.create(node, "t", "segment.bytes=65536")

        # Two calls, so that the first segment ends below the new start, however the records are batched.
        self.produce(node, "t", lines(100))
        self.produce(node, "t", lines(300)[100 * (LINE + 1) :])
        self.wait_reserve(node)

        others = os.path.join(self.mount, "others")
        os.mkdir(others)
        for i in range(os.statvfs(self.mount).f_ffree):
            os.mknod(os.path.join(others, str(i)))
        self.ready(node, "has too few free inodes")
        self.assertIn("inodes", self.error(self.produce(node, "t", b"not this\n", status=1), "DISK_FULL"))
        self.assertIn("inodes", self.cli(node, "doctor", status=None).out)

        self.cli(node, "topic", "delete-records", "t", "--before", 200)
        self.assertEqual(self.consume(node, "t"), lines(300)[200 * (LINE + 1) :])

    def test_groups_leave_the_share_of_deletions(self):
        node = self.start(mib=32)
        self.create(node, "t")
        self.produce(node, "t", b"record\n")
        self.wait_reserve(node)
        os.truncate(os.path.join(node.data_dir, "storage_mmap", "reserve"), MIB // 2)

        self.fill("other")
        self.ready(node, "groups can neither join nor commit")
        self.cli(node, "topic", "delete", "t")
        self.assertFalse(os.path.exists(node.partition_dir("t", 0)))

        self.unfill()
        harness.until("room", lambda: self.level(node) == 0)
        self.create(node, "t")
        self.wait_reserve(node)


class Xfs(NoFreeByte, FullDisk, ClusterCase):
    KIND = "xfs"


class Btrfs(NoFreeByte, FullDisk, ClusterCase):
    KIND = "btrfs"

    def test_a_start_without_space_hides_no_power_failure(self):
        """The file that has the boot ID cannot be overwritten."""
        node = self.start()
        self.assertEqual(node.stop(), 0)
        self.fill("other")
        node.start()

        last_end = os.path.join(node.data_dir, "last-end")
        harness.until("the mark", lambda: os.path.exists(last_end) and harness.read(last_end) == b"\0")


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class HiddenLimit(harness.TestCase):
    """The file system shows free space, and refuses to use it."""

    def refuses(self, error, cause):
        node = self.node()
        layer = faultfs.Layer(self.folder, node.data_dir)
        self.addCleanup(layer.close)
        node.prefix = layer.prefix()
        node.start()
        self.cli(node, "topic", "create", "t")
        self.cli(node, "produce", "t", data=b"before\n")

        layer.rule("write", "fallocate", path="storage_mmap/*", error=error)
        self.error(self.cli(node, "produce", "t", data=b"x" * BLOCK, status=1), "DISK_FULL")
        node.wait_log("disk_full", limit=cause.split()[-1])
        self.assertIn(cause, node.get("/ready")[1])
        self.assertRegex(self.cli(node, "doctor", status=1).out, f"(?s)problem.*{cause}")

        layer.clear()
        node.wait_log("disk_room")
        self.cli(node, "produce", "t", data=b"after\n")
        self.assertEqual(self.cli(node, "consume", "t", "--until-end").out, "before\nafter\n")
        self.assertEqual(len(node.events("disk_full")), 1)

    def test_a_quota(self):
        self.refuses(errno.EDQUOT, "has used up its disk quota")

    def test_no_space_for_metadata(self):
        self.refuses(errno.ENOSPC, "has 0 bytes")


if __name__ == "__main__":
    harness.main(mounts=True)
