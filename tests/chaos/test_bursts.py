#!/usr/bin/env tests/python
"""Power cuts while bursts move the partitions between the journal and syncs of their own. Every acknowledged record
must be at its offset afterwards.

All batches are small enough for the journal, and no segment rolls. So only a busy disk makes a node sync a segment."""

import contextlib
import os
import random
import time
import unittest

import confluent_kafka
import faultfs
import harness
from cluster import Standalone
from grpc_client import Client
from machine import Machine

CUTS = 40 if harness.FULL else 4
PARTITIONS = 2
SIZE, BURST = 15_000, 200
SEGMENT_SYNCS, JOURNAL_SYNCS = "streamit_storage_syncs_total", "streamit_storage_journal_syncs_total"


class Writer:
    """Has a batch for each record, and many of them in flight. It repeats nothing."""

    def __init__(self, node, acked):
        self.acked = acked
        options = {"batch.num.messages": 1, "linger.ms": 0, "retries": 0, "log_level": 0}
        self.producers = [confluent_kafka.Producer({"bootstrap.servers": node.kafka, **options}) for _ in range(4)]

    def _on_result(self, error, message):
        if error is None:
            self.acked[message.partition(), message.offset()] = message.value()

    def send(self, count):
        for number in range(count):
            producer = self.producers[number // PARTITIONS % len(self.producers)]
            producer.produce("t", os.urandom(SIZE), partition=number % PARTITIONS, on_delivery=self._on_result)

    def wait(self):
        for producer in self.producers:
            assert producer.flush(harness.WAIT_S) == 0

    def close(self):
        for producer in self.producers:
            producer.purge()
            producer.flush(harness.WAIT_S)


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Bursts(harness.TestCase):
    def syncs(self, work):
        """Those of segments and of the journal, during the work."""

        def counts():
            metrics = self.host.metrics().items()
            return [sum(n for key, n in metrics if key.startswith(name)) for name in (SEGMENT_SYNCS, JOURNAL_SYNCS)]

        before = counts()
        work()
        return [after - earlier for after, earlier in zip(counts(), before, strict=True)]

    def stored(self):
        found = {}
        with Client(self.host) as client:
            for partition in range(PARTITIONS):
                offset = 0
                while records := client.fetch("t", partition, offset, decode=True).records:
                    found |= {(partition, record.offset): record.value for record in records}
                    offset = records[-1].offset + 1
        return found

    def change_sides(self, writer):
        """To the segments, and back to the journal."""

        def send(count):
            writer.send(count)
            writer.wait()

        harness.until("a burst is synced in its segments", lambda: self.syncs(lambda: send(BURST))[0] >= PARTITIONS)
        harness.until("single records use the journal again", lambda: self.syncs(lambda: send(1)) == [0, 1])

    def test_no_acknowledged_record_is_lost(self):
        rng, acked = random.Random(harness.seed()), {}
        cluster = Standalone(self.folder)
        self.nodes, self.host = cluster.nodes.values(), cluster.nodes[1]
        machine = Machine(self.host, self.folder)
        self.addCleanup(machine.close)
        machine.layer.rule("sync", path="storage_mmap/journal.?", delay_us=10_000)
        machine.layer.rule("sync", path="storage_mmap/t-?/*.log", delay_us=30_000)

        cluster.start()
        self.cli(self.host, "topic", "create", "t", "--partitions", PARTITIONS, "--config", "segment.bytes=1G")
        for cut in range(CUTS):
            with contextlib.closing(Writer(self.host, acked)) as writer:
                if cut == 0:
                    self.change_sides(writer)

                writer.send(PARTITIONS * len(writer.producers))
                writer.wait()
                writer.send(BURST)
                time.sleep(rng.uniform(0.01, 0.15))
                self.host.kill()

            machine.lose_power(rng)
            self.host.start().wait_ready()
            stored = self.stored()
            self.assertEqual([place for place, value in acked.items() if stored.get(place) != value], [], f"cut {cut}")


if __name__ == "__main__":
    harness.main(mounts=True)
