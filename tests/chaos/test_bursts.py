#!/usr/bin/env tests/python
"""Power cuts while bursts move the partitions between the journal and syncs of their own. Every acknowledged record
must be at its offset afterwards.

All batches are small enough for the journal, no segment rolls, and no process writes enough to fill the journal. A
node syncs a segment because its disk is busy, or because it has joined waiting batches into a large append. An
overloaded machine may send a burst too slowly for either; its cut does not count."""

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


class Writer:
    """Has a batch for each record, and many of them in flight. It repeats nothing."""

    def __init__(self, node, acked):
        self.acked, self.errors = acked, []
        options = {"batch.num.messages": 1, "linger.ms": 0, "retries": 0, "log_level": 0}
        self.producers = [confluent_kafka.Producer({"bootstrap.servers": node.kafka, **options}) for _ in range(4)]

    def _on_result(self, error, message):
        if error is None:
            self.acked[message.partition(), message.offset()] = message.value()
        else:
            self.errors.append(error)

    def send(self, count):
        for number in range(count):
            producer = self.producers[number // PARTITIONS % len(self.producers)]
            producer.produce("t", os.urandom(SIZE), partition=number % PARTITIONS, on_delivery=self._on_result)

    def wait(self):
        for producer in self.producers:
            assert producer.flush(harness.WAIT_S) == 0
        assert not self.errors, self.errors

    def is_idle(self):
        return not any([producer.flush(0) for producer in self.producers])

    def close(self):
        for producer in self.producers:
            producer.purge()
            producer.flush(harness.WAIT_S)


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Bursts(harness.TestCase):
    def segment_syncs(self):
        return sum(n for name, n in self.host.metrics().items() if name.startswith("streamit_storage_syncs_total"))

    def stored(self):
        found = {}
        with Client(self.host) as client:
            for partition in range(PARTITIONS):
                offset = 0
                while records := client.fetch("t", partition, offset, decode=True).records:
                    found |= {(partition, record.offset): record.value for record in records}
                    offset = records[-1].offset + 1
        return found

    def leave_journal(self, writer):
        """Start a burst, and return whether it has made the node sync a segment."""
        writer.send(PARTITIONS * len(writer.producers))
        writer.wait()

        before = self.segment_syncs()
        writer.send(BURST)
        harness.until(
            "a segment is synced, or the burst ends", lambda: self.segment_syncs() > before or writer.is_idle()
        )
        return self.segment_syncs() > before

    def return_to_journal(self, writer):
        def uses_journal():
            before = self.segment_syncs()
            writer.send(1)
            writer.wait()
            return self.segment_syncs() == before

        writer.wait()
        harness.until("a single record uses the journal", uses_journal)
        writer.send(BURST // 20)

    def test_no_acknowledged_record_is_lost(self):
        rng, acked = random.Random(harness.seed()), {}
        cluster = Standalone(self.folder)
        self.nodes, self.host = cluster.nodes.values(), cluster.nodes[1]
        machine = Machine(self.host, self.folder)
        self.addCleanup(machine.close)
        self.addCleanup(lambda: self.host.process and self.host.kill())  # before its disk is gone
        machine.layer.rule("sync", path="storage_mmap/journal.?", delay_us=100_000)
        machine.layer.rule("sync", path="storage_mmap/t-?/*.log", delay_us=30_000)

        cluster.start()
        self.cli(self.host, "topic", "create", "t", "--partitions", PARTITIONS, "--config", "segment.bytes=1G")
        changes = 0
        for cut in range(5 * CUTS):
            with contextlib.closing(Writer(self.host, acked)) as writer:
                if self.leave_journal(writer):
                    changes += 1
                    if changes % 2 == 0:
                        self.return_to_journal(writer)
                time.sleep(rng.uniform(0, 0.15))
                self.host.kill()

            machine.lose_power(rng)
            self.host.start().wait_ready()
            stored = self.stored()
            self.assertEqual([place for place, value in acked.items() if stored.get(place) != value], [], f"cut {cut}")
            if changes == CUTS:
                self.assertEqual(self.host.stop(), 0)
                return
        self.fail(f"only {changes} bursts have left the journal")


if __name__ == "__main__":
    harness.main(mounts=True)
