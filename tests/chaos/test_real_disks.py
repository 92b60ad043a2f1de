#!/usr/bin/env tests/python
"""Power cuts, full disks and failed writes from a seed, on ext4, XFS and btrfs, with one node and with three. Nothing
that was acknowledged may be lost: no record, no committed offset, and no creation or deletion of a topic.

    STREAMIT_SEEDS=20 STREAMIT_FIRST_SEED=1 tests/chaos/test_real_disks.py OneNode.test_xfs

A seed has each fault once, on one node or on all. A power cut follows each fault, so that no page cache hides a loss.
With STREAMIT_POLICY=onroll the records are not synced, and the test must fail.
"""

import contextlib
import itertools
import os
import random
import sys
import threading
import time
import unittest

import faultfs
import faults
import harness
from cluster import PATIENT, Cluster, Standalone
from cluster_load import Load
from group_member import Caller, Refused
from grpc_client import pb
from history import sentences
from machine import RealMachine

SEEDS = int(os.environ.get("STREAMIT_SEEDS") or (10 if harness.FULL else 1))
FIRST = int(os.environ.get("STREAMIT_FIRST_SEED") or 1)
POLICY = os.environ.get("STREAMIT_POLICY") or "commit"
DISK_MIB = 256
PARTITIONS = 3
RECORDS = 100  # each partition has this many before the first commit


class Changes:
    """Commits offsets, and creates and deletes topics. Each commit and each topic has a name of its own, so that no
    later change hides the loss of an earlier one. A call that fails has an unknown outcome."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.offsets = {}  # group -> the acknowledged offset
        self.topics = {}  # name -> whether it must exist or must not
        self.created = 0
        self.errors = []
        self.stopping = threading.Event()
        self.threads = [
            threading.Thread(target=self._repeat, args=args) for args in [(self._commit, 0.05), (self._create, 0.2)]
        ]
        for thread in self.threads:
            thread.start()

    def _repeat(self, change, pause_s):
        with contextlib.closing(Caller(self.cluster)) as caller:
            for number in itertools.count():
                if self.stopping.wait(pause_s):
                    return

                try:
                    change(lambda method, request: caller(method, request, patience=1), number)
                except Refused:
                    pass
                except Exception as error:  # carried to the test's own thread
                    self.errors.append(repr(error))

    def _commit(self, call, number):
        row = pb.GroupPartition(topic="t", offset=1 + number % RECORDS)
        response = call("CommitOffsets", pb.CommitOffsetsRequest(group=f"g{number}", partitions=[row]))
        if not response.partitions[0].HasField("error"):
            self.offsets[f"g{number}"] = row.offset

    def _create(self, call, number):
        """Every second topic replaces the one before it."""
        call("CreateTopic", pb.CreateTopicRequest(name=f"n{number}", partitions=1))
        self.topics[f"n{number}"] = True
        self.created += 1

        older = f"n{number - 1}"
        if number % 2 == 1 and self.topics.pop(older, False):
            call("DeleteTopic", pb.DeleteTopicRequest(name=older))
            self.topics[older] = False

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def finish(self):
        """Returns what is wrong, as sentences."""
        self.stop()
        with contextlib.closing(Caller(self.cluster)) as call:
            # A node may lag behind the metadata, but not behind a change that it has acknowledged itself.
            call("CreateTopic", pb.CreateTopicRequest(name="last", topic_id=os.urandom(16)))
            listed = {topic.name for topic in call("ListTopics", pb.ListTopicsRequest()).topics}

            def stored(group):
                request = pb.FetchOffsetsRequest(group=group, partitions=[pb.GroupPartition(topic="t")])
                return call("FetchOffsets", request).partitions[0].offset

            wrong = {
                "committed and not there": [group for group, offset in self.offsets.items() if stored(group) != offset],
                "created and not there": [
                    name for name, exists in self.topics.items() if exists and name not in listed
                ],
                "deleted and there": [name for name, exists in self.topics.items() if not exists and name in listed],
            }
        return self.errors + sentences(wrong)


class DiskFaults(faults.Faults):
    """The faults of this test. All nodes serve again after each of them."""

    KINDS = ["lose_all_power", "fill_while_running", "fill_at_boot", "fill_pool", "fail_disk"]

    def __init__(self, load, changes, rng):
        super().__init__(load.cluster, POLICY, rng)
        self.load, self.changes = load, changes
        self.failed_syncs = 0

    def play(self, kind):
        writes_failed = kind in ("fill_pool", "fail_disk")
        self._wait(0.5)
        getattr(self, kind)()
        self._recover(writes_failed)

        if kind != "lose_all_power":
            self.lose_all_power()
            self._recover(writes_failed)

    def _some(self):
        return self.rng.choice([[self._any()], self.cluster.running])

    def _switch_off(self, nodes):
        """The power goes before the processes have ended, so it also interrupts their syncs."""
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.machine.disk.cut_power()
        for node in nodes:
            node.kill()

    def _boot(self, nodes):
        for node in nodes:
            node.machine.lose_power(self.rng)

    def _cut_power(self, nodes):
        self._switch_off(nodes)
        self._boot(nodes)
        self._start(*nodes)

    def _start_without_space(self, nodes):
        self._start(*nodes)
        for node in nodes:
            node.wait_ready()

        self._wait(1)
        if self.rng.random() < 0.3:
            self._cut_power(nodes)

    def fill_while_running(self):
        """Another program fills the disk. It may still be full after a crash or a power cut."""
        nodes = self._some()
        for node in nodes:
            node.machine.fill()
        self._wait(1.5)

        ending = self.rng.choice(["none", "crash", "power cut"])
        if ending == "crash":
            for node in nodes:
                node.kill()
            self._start_without_space(nodes)
        elif ending == "power cut":
            self._switch_off(nodes)
            self._boot(nodes)
            self._start_without_space(nodes)

        for node in nodes:
            node.machine.make_room()

    def fill_at_boot(self):
        """After a power cut, another program takes all space before the node can replay its journal."""
        nodes = self._some()
        self._switch_off(nodes)
        self._boot(nodes)
        for node in nodes:
            node.machine.fill()

        self._start_without_space(nodes)
        for node in nodes:
            node.machine.make_room()

    def fill_pool(self):
        """The disk fails writes: those that a node syncs, and those that the kernel writes back by itself."""
        nodes = self._some()
        if not all(node.machine.disk.can_fail_writes() for node in nodes):
            self.fail_disk()
            return

        with contextlib.ExitStack() as stack:
            for node in nodes:
                stack.enter_context(node.machine.disk.failing_writes())
            self._wait(1)
            syncs = [node.machine.disk.write_back() for node in nodes]
            self._wait(1)
        self.failed_syncs += sum(sync.wait(harness.WAIT_S) != 0 for sync in syncs)

        if self.rng.random() < 0.3:
            self._cut_power(nodes)

    def _repair(self):
        """What an operator does after failed writes."""
        for node in self.cluster.running:
            status = node.process.poll()
            assert (status or 0) >= 0, f"{node.name} has crashed with the status {status}"
            if node.machine.disk.is_broken():
                self._cut_power([node])
            elif status is not None or node.events("metadata_broken", node.first_line):
                self._kill(node)

        if self.load.reader.answers:
            self.load.reader.answer()
            self.load.follow()

    def _recover(self, writes_failed):
        """Wait for new acknowledgements of each kind. A full disk or a power cut must need no repair."""
        since, commits, created = time.monotonic(), len(self.changes.offsets), self.changes.created
        reader = self.load.reader
        read = len(reader.of("record"))

        def waiting_for():
            lacking = {
                "records": len({partition for _, partition in self.load.acked(since)}) < PARTITIONS,
                "reads": len({partition for _, partition, *_ in reader.of("record")[read:]}) < PARTITIONS,
                "a commit": len(self.changes.offsets) == commits,
                "a new topic": self.changes.created == created,
                "a start": not all(node.listeners for node in self.cluster.running),
            }
            return [name for name, lacks in lacking.items() if lacks]

        def serves():
            if writes_failed:
                self._repair()
            else:
                assert all(node.process.poll() is None for node in self.cluster.running), "a node has ended"
                assert not reader.answers, f"the reader has failed: {' '.join(reader.answers[0])}"
            return not waiting_for() and self._is_in_sync()

        harness.until(lambda: f"service: {waiting_for() or 'all replicas in sync'}; {self.load.errors}", serves)

    def _is_in_sync(self):
        topic = self.cluster.ask("topic", "describe", "t", timeout_ms=2000)
        return topic and all(set(row["isr"]) == set(row["replicas"]) for row in topic["partitions"])


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class OneNode(harness.TestCase):
    def new_cluster(self, sets):
        return Standalone(self.folder, [*sets, "plugins.metadata_local.snapshot_log_bytes=4096"])

    def start(self, kind, rng):
        sets = [
            "broker.disk_check_interval_ms=100",
            f"plugins.storage_mmap.idle_close_ms={rng.choice([200, 30000])}",
            f"plugins.storage_mmap.journal_bytes_max={rng.choice([0, 65536, 32 << 20, 32 << 20])}",
        ]
        cluster = self.new_cluster(sets)
        self.nodes = cluster.nodes.values()
        for node in self.nodes:
            self.addCleanup(RealMachine(node, self.folder, kind, DISK_MIB).close)
        cluster.start().wait_voters()

        config = [f"--config=flush.policy={POLICY}", f"--config=segment.bytes={rng.choice(['64k', '16M'])}"]
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", PARTITIONS, *config)
        cluster.wait_in_sync("t")
        return cluster

    def one_seed(self, kind, seed):
        rng = random.Random(f"{seed}-{kind}-{type(self).__name__}")
        cluster = self.start(kind, rng)
        load = Load(cluster, "t", PARTITIONS, rate=500, size=rng.choice([100, 1000])).start()
        self.addCleanup(load.close)
        load.wait_acked(RECORDS)
        changes = Changes(cluster)
        self.addCleanup(changes.stop)

        player = DiskFaults(load, changes, rng)
        for fault in rng.sample(player.KINDS, len(player.KINDS)):
            print(fault, end=" ", file=sys.stderr, flush=True)
            player.play(fault)

        self.assertEqual(changes.finish() + load.finish(), [])
        for node in cluster.running:
            self.assertEqual(node.stop(), 0)
        self.assertEqual(cluster.different_replicas("t", PARTITIONS), [])
        print(
            f"\nkept: {len(load.history.acked)} records, {len(changes.offsets)} commits and {len(changes.topics)} "
            f"changes of topics; {player.failed_syncs} file systems have failed a sync",
            file=sys.stderr,
        )

    def seeds(self, kind):
        for seed in range(FIRST, FIRST + SEEDS):
            print(f"\nseed {seed}:", end=" ", file=sys.stderr, flush=True)
            self.one_seed(kind, seed)
            self.doCleanups()
            self.setUp()

    def test_ext4(self):
        self.seeds("ext4")

    def test_xfs(self):
        self.seeds("xfs")

    def test_btrfs(self):
        self.seeds("btrfs")


class ThreeNodes(OneNode):
    def new_cluster(self, sets):
        return Cluster(self.folder, sets=[*PATIENT, *sets])


if __name__ == "__main__":
    harness.main(mounts=True)
