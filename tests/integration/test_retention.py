#!/usr/bin/env tests/python
"""Records go when their time is over, and not before: idle topics, restarts, wrong timestamps, a clock that jumps."""

import glob
import os
import time
import unittest

import harness
import record_batch
from grpc_client import Client, pb

EARLY = "a client sends timestamps in seconds"
LATE = "only their arrival keeps records: `streamit doctor` reports `late_records`"
JUMPED = "the system clock jumped"
DAY_MS = 86400000


def batch(timestamp, size=10):
    return record_batch.encode([record_batch.Record(value=b"x" * size, timestamp=timestamp)])


def now_ms():
    return int(time.time() * 1000)


class Retention(harness.TestCase):
    def start(self, *sets):
        node = self.node(sets=["broker.retention_check_interval_ms=100", *sets]).start()
        client = Client(node)
        self.addCleanup(client.close)
        return node, client

    def bounds(self, client):
        part = client.api.DescribeTopic(pb.DescribeTopicRequest(name="t")).topic.partitions[0]
        return part.log_start, part.high_watermark

    def wait_start(self, client, start):
        harness.until(
            lambda: f"the log starts at {start}: {self.bounds(client)}", lambda: self.bounds(client)[0] == start
        )

    def test_an_idle_topic_is_emptied(self):
        node, client = self.start()
        client.create("t", config={"retention.ms": "1000"})
        for _ in range(3):
            client.produce("t", 0, batch(now_ms()))
        self.wait_start(client, 3)
        self.assertEqual(sum(os.path.getsize(path) for path in node.segments("t", 0)), 0)
        node.kill()
        node.start()
        with Client(node) as again:
            self.assertEqual(self.bounds(again), (3, 3))
            self.assertEqual(again.read("t", 0, offset=3), [])
            self.assertEqual(again.produce("t", 0, batch(now_ms())).base_offset, 3)

    def test_a_slow_topic_keeps_nothing_for_long(self):
        """A record now and then keeps the newest segment young: it has to be closed for the first ones to go."""
        _, client = self.start()
        client.create("t", config={"retention.ms": "1000"})
        harness.until(
            "the first records are deleted",
            lambda: client.produce("t", 0, batch(now_ms())) and self.bounds(client)[0] > 0,
        )

    def test_it_begins_with_the_start(self):
        node, client = self.start("broker.retention_check_interval_ms=86400000")
        client.create("t", config={"segment.bytes": "16384", "retention.basis": "timestamp"})
        for _ in range(5):
            client.produce("t", 0, batch(now_ms() - 8 * DAY_MS, 10000))
        client.produce("t", 0, batch(now_ms(), 10000))
        self.assertEqual(self.bounds(client), (0, 6))
        node.kill()
        node.start()
        with Client(node) as again:
            self.wait_start(again, 5)

    def test_late_records_are_kept(self):
        node, client = self.start()
        client.create("t")
        client.produce("t", 0, batch(now_ms() - 30 * DAY_MS, 1000))
        node.kill()
        node.start()

        size = os.path.getsize(node.segments("t", 0)[0])
        told = f"{size} bytes of records have timestamps beyond their retention"
        harness.until("doctor names them", lambda: told in self.cli(node, "doctor", status=None).out)
        self.visible(node, LATE)
        with Client(node) as again:
            self.assertEqual(self.bounds(again), (0, 1))
            self.cli(node, "topic", "alter", "t", "--config", "retention.basis=timestamp", "--yes")
            self.wait_start(again, 1)

    def test_a_damaged_log_expires_too(self):
        node, client = self.start()
        client.create("t", config={"segment.bytes": "16384"})
        for _ in range(5):
            client.produce("t", 0, batch(now_ms(), 10000))
        node.kill()
        with open(node.segments("t", 0)[-1], "r+b") as file:  # the log goes on behind the damage
            file.write(b"\xff" * 100)
        node.start()
        with Client(node) as again:
            self.cli(node, "topic", "alter", "--name", "t", "--config", "retention.ms=1s")
            end = self.bounds(again)[1]
            self.wait_start(again, end)
            self.assertEqual(again.read("t", 0, offset=end), [])

    def test_seconds_instead_of_milliseconds(self):
        node, client = self.start()
        client.create("t", config={"segment.bytes": "16384"})
        for timestamp in (int(time.time()), 0, -1):
            for _ in range(4):
                client.produce("t", 0, batch(timestamp, 10000))
        self.visible(node, EARLY)
        client.create("witness", config={"retention.ms": "1"})
        for end in (1, 2):  # a whole pass of retention lies between the two
            client.produce("witness", 0, batch(now_ms()))
            harness.until("retention runs", lambda end=end: client.list_offset("witness", 0, -2).offset == end)
        self.assertEqual(self.bounds(client), (0, 12))
        lines = [line for line in node.logs() if line["event"] == "timestamp_too_early"]
        self.assertEqual([line["topic"] for line in lines], ["t"])
        self.cli(node, "topic", "alter", "--name", "t", "--config", "retention.ms=1s")
        self.wait_start(client, 12)  # their time is over, too

    def node_with_clock(self, *sets):
        """A node that is not started yet, and a function that sets its clock, for example to "+8d"."""
        library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        self.assertTrue(library, "no libfaketime: tools/install-deps.sh slow")
        clock = self.path("clock")

        def jump(to):
            with open(clock + ".new", "w", encoding="ascii") as file:
                file.write(to)
            os.rename(clock + ".new", clock)

        jump("+0")
        node = self.node(sets=["broker.retention_check_interval_ms=100", *sets])
        node.prefix = [
            "env",
            f"LD_PRELOAD={library[0]}",
            f"FAKETIME_TIMESTAMP_FILE={clock}",
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ]
        return node, jump

    @unittest.skipIf(harness.SANITIZED, "a sanitizer wants to be the first library")
    def test_new_records_survive_a_clock_that_is_set_after_the_boot(self):
        node, jump = self.node_with_clock("broker.retention_clock_settle_ms=100", "broker.offsets_partitions=1")
        jump("-3650d")
        with Client(node.start()) as client:
            client.create("t")
            client.produce("t", 0, batch(now_ms() - 3650 * DAY_MS))
        self.cli(node, "group", "reset", "upload", "--topic", "t", "--to", 0)

        for restarts in False, True:
            if restarts:
                node.stop()
                node.start()
            else:
                jump("+0")
                node.wait_log("clock_settled")

            # A topic with retention by age shows that a check has run.
            with Client(node) as client:
                name = f"aged-{restarts}"
                client.create(name, config={"retention.ms": "1000"})
                client.produce(name, 0, batch(now_ms()))
                request = pb.DescribeTopicRequest(name=name)
                harness.until("the check", lambda: client.api.DescribeTopic(request).topic.partitions[0].log_start)
                self.assertEqual(self.bounds(client), (0, 1))
            self.cli(node, "group", "describe", "upload")

    @unittest.skipIf(harness.SANITIZED, "a sanitizer wants to be the first library")
    def test_a_jump_of_the_clock(self):
        node, jump = self.node_with_clock("broker.retention_clock_settle_ms=1h")
        node.start()
        with Client(node) as client:
            client.create("t")
            client.produce("t", 0, batch(now_ms()))
            jump("+8d")
            self.visible(node, JUMPED)
            self.assertEqual(self.bounds(client), (0, 1))
        jump("+0")
        node.stop()
        node.sets.append("broker.retention_clock_settle_ms=500")
        since = len(node.logs())
        with Client(node.start()) as client:
            jump("+1d")  # less than the retention time
            node.wait_log("clock_jumped", since)
            jump("+0")
            node.wait_log("clock_settled", since)
            self.assertEqual(self.bounds(client), (0, 1))
            self.assertEqual(node.get("/ready")[0], 200)
            jump("+20d")  # and it stays there
            self.wait_start(client, 1)


if __name__ == "__main__":
    harness.main()
