#!/usr/bin/env tests/python
"""Transactions when the power fails, the disk is full, a topic is in memory, a replica is away, and during an
upgrade."""

import os
import random
import time
import unittest
import uuid

import faultfs
import harness
import powerloss
import small_disks
from cluster import ClusterCase
from grpc_client import OWN_CONNECTION, Client, grpc, pb, status_error

CUTS = 200 if harness.FULL else 12


class Refused(Exception):
    """An error that is not retriable, as "CODE: sentence"."""


def call(nodes, method, request):
    """Try the running nodes until one gives a final answer. A request has at most one partition."""

    def attempt(node):
        try:
            with Client(node, OWN_CONNECTION) as client:
                response = getattr(client.api, method)(request, timeout=harness.WAIT_S)
            error = next((row.error for row in getattr(response, "partitions", ()) if row.HasField("error")), None)
        except grpc.RpcError as failure:
            response, error = None, status_error(failure)[2] or pb.Error(retriable=True)
        if error is not None and (not error.retriable or error.code == pb.DISK_FULL):
            raise Refused(f"{pb.ErrorCode.Name(error.code)}: {error.message}")
        return error is None and [response]

    return harness.until(method, lambda: next(filter(None, (attempt(node) for node in nodes if node.process)), None))[0]


def read(nodes, topic, partition=0):
    """The committed values, once no transaction is open."""

    def fetch(offset):
        rows = [pb.FetchPartition(topic=topic, partition=partition, offset=offset)]
        return call(nodes, "Fetch", pb.FetchRequest(read_committed=True, decode=True, partitions=rows)).partitions[0]

    def stable():
        row = fetch(0)
        return row.last_stable == row.high_watermark >= 0 and row

    row = harness.until(f"no transaction is open in {topic}-{partition}", stable)
    values = [record.value for record in row.records]
    while row.next_offset < row.last_stable:
        row = fetch(row.next_offset)
        values += [record.value for record in row.records]
    return values


class Producer:
    def __init__(self, nodes, name="p"):
        self.nodes, self.name = nodes, name
        self.begin(call(nodes, "InitProducer", pb.InitProducerRequest(transactional_id=name, timeout_ms=3600000)))

    def begin(self, response):
        self.transaction = pb.Transaction(id=self.name, producer_id=response.producer_id, epoch=response.producer_epoch)
        self.sequences = {}

    def send(self, topic, value, partition=0, key=None):
        sequence = self.sequences.get((topic, partition), 0)
        row = pb.ProducePartition(
            topic=topic, partition=partition, sequence=sequence, records=[pb.Record(key=key, value=value)]
        )
        call(self.nodes, "Produce", pb.ProduceRequest(transaction=self.transaction, partitions=[row]))
        self.sequences[topic, partition] = sequence + 1

    def send_offset(self, offset):
        rows = [pb.GroupPartition(topic="t", partition=0, offset=offset)]
        call(
            self.nodes,
            "CommitOffsets",
            pb.CommitOffsetsRequest(group="g", transaction=self.transaction, partitions=rows),
        )

    def end(self, commit):
        self.begin(
            call(self.nodes, "EndTransaction", pb.EndTransactionRequest(transaction=self.transaction, commit=commit))
        )


def committed_offset(nodes):
    return (
        call(nodes, "FetchOffsets", pb.FetchOffsetsRequest(group="g", partitions=[pb.GroupPartition(topic="t")]))
        .partitions[0]
        .offset
    )


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Power(harness.TestCase):
    def start(self, node, **options):
        layer = faultfs.Layer(self.folder, node.data_dir, boot_id=str(uuid.uuid4()), real_sync=False, **options)
        node.prefix = layer.prefix()
        node.start()
        return layer

    def history(self, node):
        """Returns the changes of the disk, and for each committed transaction its number and when it was answered."""
        os.makedirs(node.data_dir)
        layer, commits = self.start(node, journal=True), []
        self.cli(node, "topic", "create", "--name", "t", "--partitions", 2, "--config", "flush.policy=onroll")
        producer = Producer([node])
        for number in range(1, 21):
            producer.send("t", b"%d" % number, 0)
            producer.send("t", b"%d" % number, 1)
            producer.send_offset(number)
            producer.end(number % 3 != 0)
            commits += [(number, time.monotonic_ns())] if number % 3 != 0 else []
        node.kill()
        records = powerloss.read_journal(layer.journal)
        layer.close()
        return records, commits

    def test_no_transaction_is_torn(self):
        node, rng = self.node(), random.Random(harness.seed())
        records, commits = self.history(node)
        first = next(record.number for record in records if record.time_ns >= commits[0][1])
        for at in rng.sample(range(first, len(records) - 1), min(CUTS, len(records) - 1 - first)):
            disk = powerloss.Disk.of({})
            disk.replay(records, 0, at)
            powerloss.write_tree(disk.least() if at % 2 else disk.crash(rng), node.data_dir)
            layer = self.start(node)
            Producer([node])  # aborts what is open
            numbers = [int(value) for value in read([node], "t", 0)]
            answered = sum(time_ns < records[at].time_ns for _, time_ns in commits)
            self.assertIn(numbers, [[number for number, _ in commits[:count]] for count in (answered, answered + 1)])
            self.assertEqual([int(value) for value in read([node], "t", 1)], numbers)
            self.assertEqual(committed_offset([node]), numbers[-1])
            self.assertEqual(node.metric("streamit_transactions_unknown_total"), 0)
            node.kill()
            layer.close()


class FullDisk(small_disks.DiskTest):
    def test_an_abort_lets_retention_free_the_disk(self):
        self.make_disk(self.kind, 64)
        node = self.node_on_disk(
            ["broker.disk_slowdown_ms=0", "broker.retention_check_interval_ms=50", "broker.disk_check_interval_ms=50"]
        ).start()
        self.create(node, "t")
        self.create(node, "big", "segment.bytes=2097152", "retention.bytes=1")
        small, big = Producer([node], "small"), Producer([node], "big")
        small.send("t", b"kept")
        small.send_offset(1)
        with self.assertRaisesRegex(Refused, "^DISK_FULL"):
            for _ in range(1000):
                big.send("big", bytes(500000))
        self.assertEqual(node.metric("streamit_retention_segments_total"), 0)
        node.kill()
        node.start()
        small.end(True)
        self.assertEqual((read([node], "t"), committed_offset([node])), ([b"kept"], 1))
        big.end(False)
        harness.until("the disk has room", lambda: self.level(node) == 0)
        small.send("t", b"more")
        small.end(True)
        self.assertEqual(read([node], "t"), [b"kept", b"more"])


FullDiskExt4, FullDiskXfs, FullDiskBtrfs = small_disks.on_real_disks(FullDisk)


class Memory(harness.TestCase):
    def test_a_restart_aborts_what_is_open(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        self.cli(node, "topic", "create", "--name", "m", "--config", "storage=storage_memory")
        producer = Producer([node])
        for value, commit in (b"committed", True), (b"aborted", False):
            producer.send("t", value)
            producer.send("m", value)
            producer.end(commit)
        self.assertEqual(read([node], "m"), [b"committed"])
        producer.send("t", b"torn")
        producer.send("m", b"torn")
        node.kill()
        node.start()
        with self.assertRaisesRegex(Refused, "^MUST_ABORT"):
            producer.end(True)
        producer.end(False)
        producer.send("m", b"new")
        producer.end(True)
        self.assertEqual((read([node], "t"), read([node], "m")), ([b"committed"], [b"new"]))


class Nodes(ClusterCase):
    def begin(self, cluster, *settings):
        cluster.start().wait_formed()
        self.assertIsNotNone(
            cluster.ask(
                "topic", "create", "--name", "t", "--replication", 3, *[w for s in settings for w in ("--config", s)]
            )
        )
        cluster.wait_in_sync("t")

    def test_an_upgrade(self):
        cluster = self.cluster()
        self.begin(cluster)
        producer = Producer(self.nodes)
        for node in self.nodes:  # the transaction stays open while each node restarts
            producer.send("t", b"x")
            self.assertEqual(node.stop(), 0)
            node.start()
            cluster.wait_in_sync("t")
            cluster.wait_in_sync("__transaction_state")
        producer.end(True)
        self.assertEqual(read(self.nodes, "t"), [b"x"] * 3)

    def test_the_only_replica_loses_its_disk(self):
        cluster = self.cluster()
        self.begin(cluster)
        self.cli(cluster.servers, "topic", "create", "--name", "single", "--replication", 1)
        early, late = Producer(self.nodes, "early"), Producer(self.nodes, "late")
        for producer in early, late:
            producer.send("t", b"torn")
            producer.send("single", b"torn")

        cluster.wait_voters()
        node = cluster.leader("single", 0)
        node.kill()
        node.wipe()
        node.start()
        cluster.wait_formed()
        self.cli(node, "topic", "create", "--name", "barrier")

        def has_barrier(other):
            return "barrier" in [topic.name for topic in call([other], "ListTopics", pb.ListTopicsRequest()).topics]

        harness.until("all nodes know of the new disk", lambda: all(map(has_barrier, self.nodes)))
        with self.subTest("before the election"), self.assertRaisesRegex(Refused, "^MUST_ABORT"):
            early.end(True)

        harness.until(
            "the loss is accepted",
            lambda: cluster.ask("topic", "elect-leaders", "--topic", "single", "--allow-data-loss"),
        )
        cluster.leader("single", 0)
        with self.assertRaisesRegex(Refused, "^MUST_ABORT"):
            late.end(True)
        self.assertEqual(read(self.nodes, "t"), [])

    def outcomes(self, node):
        """What `streamit dump` finds in a replica: each transaction's outcome, and whether it has records."""
        lines = self.cli(None, "dump", node.partition_dir("t", 0), options=["--json"], status=None).json_lines
        return [
            (line["outcome"], line["first_offset"] is not None) for line in lines if line.get("type") == "transaction"
        ]

    def test_markers_wait_for_a_replica(self):
        cluster = self.cluster(sets=["broker.compaction_interval_ms=50"])
        self.begin(
            cluster,
            "cleanup.policy=compact",
            "max.compaction.lag.ms=1",
            "delete.retention.ms=1",
            "min.cleanable.dirty.ratio=0",
        )
        good, bad = Producer(self.nodes, "good"), Producer(self.nodes, "bad")
        good.send("t", b"committed", key=b"k")
        bad.send("t", b"aborted", key=b"k")
        leader = cluster.leader("t", 0)
        away = next(node for node in self.nodes if node is not leader)
        self.assertEqual(away.stop(), 0)
        good.end(True)
        bad.end(False)
        markers = {("committed", False), ("aborted", False)}
        harness.until("the records are compacted", lambda: set(self.outcomes(leader)) == markers)
        runs = len(leader.events("compacted", topic="t"))
        good.send("t", b"later", key=b"other")
        good.end(True)
        harness.until("another run has ended", lambda: len(leader.events("compacted", topic="t")) > runs + 1)
        harness.until(
            "the markers are kept", lambda: markers <= set(self.outcomes(leader))
        )  # a run can replace what dump reads
        self.assertEqual(self.outcomes(away), [("open", True)] * 2)
        away.start()
        harness.until("the replica has both outcomes", lambda: not any(records for _, records in self.outcomes(away)))
        self.assertEqual(read(self.nodes, "t"), [b"committed", b"later"])


if __name__ == "__main__":
    harness.main(mounts=True)
