#!/usr/bin/env tests/python
"""libstreamit against a server that fails on purpose: order, retries, timeouts, what is lost and what is not."""

import random
import socket
import threading
import time
import unittest

import harness
import record_batch
from client_driver import Driver
from fake_server import FakeServer
from fake_server_case import INDEFINITE, NOT_LEADER, FakeServerCase
from grpc_client import Client, grpc, pb

THROTTLED = (pb.THROTTLED, {"retriable": True, "retry_after_ms": 1, "message": "slow down"})
DISK_FULL = (pb.DISK_FULL, {"message": "the disk is full"})
TIMED_OUT = (pb.TIMED_OUT, {"retriable": True, "outcome_unknown": True, "message": "no acks"})


class Producing(FakeServerCase):
    def test_order_survives_failures(self):
        """Whatever fails, what is stored is in the order of the sends, once, and each record has one true report."""
        rng = random.Random(harness.seed())
        server = self.server(partitions=2)
        verdicts = [THROTTLED, DISK_FULL, NOT_LEADER] + [None] * 9
        server.on_row = lambda row: rng.choice(verdicts)
        driver = self.producer(server, {"backoff_min_ms": 1, "backoff_max_ms": 4}, batch_bytes=220)
        for _ in range(5):
            driver.ok("send", 200, 0, "a")
            driver.ok("send", 200, 1, "b")
        driver.ok("flush", 60000)
        reports = driver.reports()
        self.assertEqual(len(reports), 2000)
        for partition in (0, 1):
            sent = [n for n in range(2000) if n // 200 % 2 == partition]
            stored = [n for n in sent if reports[n][0] == "OK"]
            self.assertEqual({reports[n][0] for n in sent} - {"OK", "DISK_FULL"}, set())
            self.assertTrue(len(stored) < len(sent))
            name = "ab"[partition]
            self.assertEqual(server.values(partition), [f"{name}{n % 200}" for n in stored])
            self.assertEqual([reports[n][2] for n in stored], list(range(len(stored))))
        driver.end()

    def test_a_producer_may_stop_at_its_first_failure(self):
        """What is stored then is a beginning of what was sent, also with several batches under way."""
        for refusal in (DISK_FULL, (pb.CORRUPT_BATCH, {"message": "no batch"})):
            server = self.server()
            rows = []
            server.answer_delay = 0.002
            server.on_row = lambda row, rows=rows, refusal=refusal: rows.append(row) or (
                refusal if len(rows) == 20 else None
            )
            driver = self.producer(server, {"backoff_min_ms": 1, "backoff_max_ms": 4}, batch_bytes=220, flags=1)
            name = pb.ErrorCode.Name(refusal[0])
            self.assertIn(driver("send", 500, 0, "v"), ("ok", name))
            driver.ok("flush", 60000)
            reports = driver.reports()
            stored = [n for n in sorted(reports) if reports[n][0] == "OK"]
            self.assertEqual(server.values(), [f"v{n}" for n in stored])
            self.assertEqual(stored, list(range(len(stored))), "something is stored behind what is not")
            self.assertIn(name, {r[0] for r in reports.values()})
            self.assertEqual({r[0] for r in reports.values()} - {"OK", name, "CANCELLED", "PRECONDITION"}, set())
            self.assertEqual(driver("send", 1, 0, "w"), name, "it takes no more records")
            driver.end()

    def test_several_batches_travel_at_a_time(self):
        server = self.server()
        server.answer_delay = 0.02
        driver = self.producer(server, batch_bytes=220, max_in_flight=3)
        driver.ok("send", 300, 0, "v")
        driver.ok("flush", 30000)
        self.assertEqual(server.values(), [f"v{i}" for i in range(300)])
        answered = [r[1] - r[2] - 1 for r in server.requests]  # under way when it was sent
        self.assertTrue(1 <= max(answered) < 3, answered)
        driver.end()

    def test_large_batches_overlap_only_after_an_acknowledgement(self):
        """Otherwise a few producers put more in front of slow followers than these copy within the timeout."""
        server = self.server()
        server.answer_delay = 0.1
        driver = self.producer(server)
        driver.ok("send", 12, 0, "v", 600000)
        driver.ok("flush", 30000)

        already_in_flight = [request_id - answered - 1 for _, request_id, answered, _ in server.requests]
        self.assertEqual(already_in_flight[:2], [0, 0])
        self.assertGreater(max(already_in_flight), 0)
        self.assertEqual([report[0] for report in driver.reports().values()], ["OK"] * 12)
        driver.end()

    def test_a_lost_stream_leaves_the_outcome_open_and_goes_on(self):
        server = self.server()
        seen = []

        def lose(row):
            seen.append(row.values[0])
            return "lost" if len(seen) == 10 else None

        server.on_row = lose
        driver = self.producer(server, batch_bytes=220)
        driver.ok("send", 300, 0, "v")
        driver.ok("flush", 30000)
        reports = driver.reports()
        self.assertEqual(len(reports), 300)
        lost = [n for n, r in reports.items() if r[0] == "CONNECTION_LOST"]
        self.assertTrue(lost)
        self.assertEqual({r[0] for r in reports.values()}, {"OK", "CONNECTION_LOST"})
        self.assertTrue(all(reports[n][1] & INDEFINITE for n in lost))
        stored = [int(v[1:]) for v in server.values()]
        self.assertEqual(stored, sorted(set(stored)), "stored twice, or out of order")
        self.assertEqual([n for n in range(300) if n not in lost], [n for n in stored if n not in lost])
        self.assertTrue(set(lost) & set(stored), "the batch behind which the stream ended was stored")
        driver.end()

    def test_one_server_of_two_is_dead(self):
        server = self.server()
        driver = self.producer(f"127.0.0.1:{harness.reserve_port()},{server.address}")
        driver.ok("send", 10, 0, "v")
        driver.ok("flush", 30000)
        self.assertEqual(server.values(), [f"v{i}" for i in range(10)])
        driver.end()

    def test_a_server_that_listens_and_says_nothing(self):
        server = self.server()
        with socket.socket() as mute:
            mute.bind(("127.0.0.1", 0))
            mute.listen(16)
            address = f"127.0.0.1:{mute.getsockname()[1]}"
            driver = self.producer(f"{address},{server.address}")
            driver.ok("send", 1, 0, "v")
            driver.ok("flush", 30000)
            server.leader = ("127.0.0.1", mute.getsockname()[1], 7)
            other = self.producer(server, delivery_timeout_ms=300)
            other.ok("send", 1, 0, "w")
            other.ok("flush", 30000)
            code, traits, *_ = other.reports()[0]
            self.assertIn(code, ("UNAVAILABLE", "TIMED_OUT"))
            self.assertEqual(traits & INDEFINITE, 0)
            other.end()
        self.assertEqual(server.values(), ["v0"])
        driver.end()

    def test_the_leader_moves(self):
        old, new = self.server(), self.server()
        new.node_id = 2
        driver = self.producer(old, {"backoff_min_ms": 1})
        driver.ok("send", 10, 0, "v")
        driver.ok("flush", 30000)
        old.on_row = lambda row: NOT_LEADER
        old.leader = ("127.0.0.1", new.port, 2)
        driver.ok("send", 10, 0, "w")
        driver.ok("flush", 30000)
        self.assertEqual(old.values(), [f"v{i}" for i in range(10)])
        self.assertEqual(new.values(), [f"w{i}" for i in range(10)])
        self.assertEqual({r[0] for r in driver.reports().values()}, {"OK"})
        driver.end()

    def test_the_leader_dies_and_another_takes_over(self):
        old, new = FakeServer(), self.server()
        old.leader = new.leader = ("127.0.0.1", old.port, 1)
        driver = self.producer(f"{old.address},{new.address}", {"backoff_min_ms": 1})
        driver.ok("send", 1, 0, "v")
        driver.ok("flush", 30000)
        old.stop()
        new.leader = ("127.0.0.1", new.port, 2)
        driver.ok("send", 10, 0, "w")
        driver.ok("flush", 30000)
        reports = driver.reports()
        self.assertEqual(len(reports), 11)
        lost = sum(r[0] == "CONNECTION_LOST" for r in reports.values())
        self.assertEqual(new.values(), [f"w{i}" for i in range(10)][lost:])
        driver.end()

    def test_a_server_comes_back(self):
        server = FakeServer()
        port = server.port
        driver = self.producer(server, {"backoff_min_ms": 1})
        driver.ok("send", 1, 0, "v")
        driver.ok("flush", 30000)
        server.stop()
        driver.ok("send", 20, 0, "w")
        again = self.server(port=port)
        driver.ok("flush", 30000)
        reports = driver.reports()
        lost = [n for n, r in reports.items() if r[0] == "CONNECTION_LOST"]
        self.assertEqual({r[0] for r in reports.values()} - {"OK", "CONNECTION_LOST"}, set())
        self.assertEqual(again.values(), [f"w{n - 1}" for n in range(1, 21) if n not in lost])
        driver.end()

    def test_no_answer_in_time(self):
        """What was sent is in doubt; what was not sent goes on or fails for certain."""
        server = self.server()
        server.on_row = lambda row: "drop"
        driver = self.producer(server, delivery_timeout_ms=harness.EXPIRY_MS, batch_bytes=220, max_in_flight=2)
        driver.ok("send", 60, 0, "v")
        driver.ok("flush", 30000)
        reports = driver.reports()
        self.assertEqual({r[0] for r in reports.values()}, {"TIMED_OUT"})
        in_doubt = [n for n, r in reports.items() if r[1] & INDEFINITE]
        self.assertEqual(in_doubt, list(range(len(in_doubt))))
        self.assertTrue(0 < len(in_doubt) < 60)
        self.assertEqual(server.values(), [])
        driver.end()

    def test_a_server_that_cannot_be_reached_was_sent_nothing(self):
        server = FakeServer()
        driver = self.producer(server, delivery_timeout_ms=harness.EXPIRY_MS)
        server.stop()
        driver.ok("send", 5, 0, "v")
        driver.ok("flush", 30000)
        codes = {(r[0], r[1] & INDEFINITE) for r in driver.reports().values()}
        self.assertLessEqual(codes, {("UNAVAILABLE", 0), ("CONNECTION_LOST", INDEFINITE)})
        driver.end()

    def test_acks_that_come_late_do_not_stop_the_others(self):
        server = self.server()
        server.on_row = lambda row: TIMED_OUT if "v7" in row.values else None
        driver = self.producer(server, batch_bytes=100)
        driver.ok("send", 30, 0, "v")
        driver.ok("flush", 30000)
        bad = [n for n, r in driver.reports().items() if r[0] == "TIMED_OUT"]
        self.assertIn(7, bad)
        self.assertLess(len(bad), 5)
        self.assertTrue(all(driver.reports()[n][1] & INDEFINITE for n in bad))
        driver.end()

    def test_purge(self):
        server = self.server()
        server.on_row = lambda row: "drop"
        driver = self.producer(server, batch_bytes=220, max_in_flight=1)
        driver.ok("send", 60, 0, "v")
        harness.until("a batch is under way", lambda: server.requests)
        self.assertEqual(driver("flush", 200), "TIMED_OUT")
        driver.ok("purge", 1)
        driver.wait(lambda d: len(d.lines) >= 50, "reports of what was queued")
        self.assertEqual({(r[0], r[1] & INDEFINITE) for r in driver.reports().values()}, {("CANCELLED", 0)})
        driver.ok("purge", 2)
        driver.ok("flush", 30000)
        self.assertEqual(
            {(r[0], r[1] & INDEFINITE) for r in driver.reports().values()},
            {("CANCELLED", 0), ("CANCELLED", INDEFINITE)},
        )
        server.on_row = None
        driver.ok("send", 3, 0, "w")
        driver.ok("flush", 30000)
        self.assertEqual(server.values(), ["w0", "w1", "w2"])
        driver.end()

    def test_close_fails_what_is_left(self):
        server = self.server()
        server.on_row = lambda row: "drop"
        driver = self.producer(server, batch_bytes=220)
        driver.ok("send", 300, 0, "v")
        driver.ok("close", 100)
        reports = driver.reports()
        self.assertEqual(len(reports), 300)
        self.assertEqual({r[0] for r in reports.values()}, {"CANCELLED"})
        driver.end()

    def test_close_under_sends_that_wait(self):
        server = self.server()
        server.on_row = lambda row: "drop"
        driver = self.producer(server, window_records=20, batch_bytes=100)
        driver.ok("blocked", 6, 0)
        self.assertEqual(driver.of("callback"), [["CANCELLED"]] * 6)
        self.assertEqual({r[0] for r in driver.reports().values()}, {"CANCELLED"})
        self.assertEqual(len(driver.reports()), 20)
        driver.end()

    def test_a_window_for_one_record(self):
        server = self.server()
        driver = self.producer(server, window_bytes=1, batch_bytes=1)
        driver.ok("send", 20, 0, "v")
        driver.ok("flush", 30000)
        self.assertEqual(server.values(), [f"v{i}" for i in range(20)])
        self.assertEqual(len(server.requests), 20)
        driver.end()

    def test_callbacks_may_send_and_never_wait(self):
        server = self.server()
        driver = self.producer(server, resend=1)
        driver.ok("send", 1, 0, "v")
        driver.wait(lambda d: len(d.lines) >= 3, "the report of what the callback sent")
        self.assertEqual(driver.of("callback"), [["OK", "WOULD_BLOCK", "WOULD_BLOCK"]])
        self.assertEqual(server.values(), ["v0", "again"])
        driver.end()

    def test_the_window_is_bounded_in_records(self):
        server = self.server()
        server.on_row = lambda row: "drop"
        driver = self.producer(server, window_records=5)
        driver.ok("try", 5, 0, "v")
        self.assertEqual(driver("try", 1, 0, "v"), "WOULD_BLOCK")
        driver.end()

    def test_a_topic_grows(self):
        server = self.server()
        driver = self.producer(server, {"refresh_ms": 50}, spread=1)
        self.assertEqual(driver("send", 3, -1, "v"), "UNKNOWN_PARTITION")
        server.count = 3
        harness.until("the new partitions are known", lambda: driver("send", 3, -1, "v") == "ok")
        driver.ok("flush", 30000)
        self.assertEqual(server.values(2), ["v2"])
        driver.end()

    def test_keyless_records_avoid_a_partition_that_is_stuck(self):
        server = self.server(partitions=3)
        server.on_row = lambda row: "drop" if row.partition == 1 else None
        driver = self.producer(server, batch_bytes=20000, max_in_flight=1)
        sent = []

        def avoided():
            driver.ok("send", 10, -1, "v", 1000)
            sent.append(10)
            return sum(sent) >= 400 and len(driver.lines) > 0.75 * sum(sent)

        harness.until("more than two thirds of the records are reported", avoided)
        driver.kill()

    def test_threads_share_a_producer(self):
        server = self.server()
        driver = self.producer(server, batch_bytes=1000, window_bytes=20000)
        driver.ok("threads", 8, 500, 0)
        driver.ok("flush", 30000)
        stored = [tuple(map(int, v.split(":"))) for v in server.values()]
        self.assertEqual(len(stored), 4000)
        for thread in range(8):
            self.assertEqual([n for t, n in stored if t == thread], list(range(500)))
        driver.end()

    def test_linger_gathers(self):
        server = self.server(partitions=3)
        driver = self.producer(server, linger_ms=3600000)
        for i in range(5):
            for p in range(3):
                driver.ok("send", 2, p, f"v{i}-")
        self.assertEqual(server.requests, [])
        driver.ok("flush", 60000)
        self.assertEqual(len(driver.reports()), 30)
        self.assertEqual(len(server.requests), 1)
        driver.end()
        driver = self.producer(server, linger_ms=150)
        driver.ok("send", 2, 0, "w")
        driver.wait(lambda d: len(d.lines) == 2, "the reports without a flush")
        driver.end()

    def test_the_end_of_a_steady_stream_needs_no_flush(self):
        """Each record begins a batch while a request is in flight. Unless the machine is busy, the last ones are
        held."""
        server = self.server(partitions=64)
        driver = self.producer(server)
        driver.ok("send", 1, 0, "connect")
        driver.ok("flush", 60000)
        sent = threading.Event()
        self.addCleanup(sent.set)
        server.on_row = lambda row: sent.wait() and None
        for p in range(64):
            driver.ok("send", 1, p, "v")
        sent.set()
        driver.wait(lambda d: len(d.lines) == 65, "the reports without a flush")
        driver.end()

    def test_a_record_that_no_message_can_hold(self):
        """It is refused before it is sent, and the stream goes on as if it had not been there."""
        server = self.server()
        driver = self.producer(server)
        for i in range(3):
            driver.ok("send", 1, 0, f"large{i}", 3000000)
            driver.ok("send", 1, 0, f"small{i}")
            driver.ok("flush", 30000)
        self.assertEqual([driver.reports()[i][0] for i in range(6)], ["MESSAGE_TOO_LARGE", "OK"] * 3)
        self.assertEqual(server.values(), ["small00", "small10", "small20"])
        self.assertEqual(server.streams, 1)
        driver.end()

    def test_an_answer_that_makes_no_sense(self):
        server = self.server()
        server.shift = 5
        driver = self.producer(server)
        driver.ok("send", 1, 0, "v")
        driver.ok("flush", 30000)
        self.assertEqual(driver.reports()[0][0], "CONNECTION_LOST")
        driver.end()


class Idempotence(FakeServerCase):
    """Producers that send again what may be stored."""

    def setUp(self):
        self.fake = self.server()

    def producer(self, servers=None, client=None, **options):
        options = {"acks": 0, "idempotence": 1, "batch_bytes": 220, **options}
        return super().producer(servers or self.fake, client or {"backoff_min_ms": 1, "backoff_max_ms": 4}, **options)

    def send(self, driver, count, prefix, partition=0):
        """Send, wait for all reports; the names of their codes."""
        before = len(driver.reports())
        driver.ok("send", count, partition, prefix)
        driver.ok("flush", 30000)
        return [driver.reports()[n][0] for n in range(before, before + count)]

    def test_each_acknowledgement_is_lost_once(self):
        """Stored and not answered: with the stream, and with an answer that leaves the outcome open."""
        for verdict in ("lost", "late"):
            server = self.server(partitions=2)
            seen = set()
            server.on_row = (
                lambda row, seen=seen, verdict=verdict: None
                if row.values[0] in seen
                else seen.add(row.values[0]) or verdict
            )
            driver = self.producer(server)
            for _ in range(3):
                driver.ok("send", 100, 0, "a")
                driver.ok("send", 100, 1, "b")
            driver.ok("flush", 60000)
            reports = driver.reports()
            self.assertEqual({r[0] for r in reports.values()}, {"OK"})
            for partition in (0, 1):
                self.assertEqual(server.values(partition), [f"{'ab'[partition]}{n}" for n in [*range(100)] * 3])
                self.assertEqual([r[2] for _, r in sorted(reports.items()) if r[3] == partition], list(range(300)))
            self.assertEqual(driver.of("gone"), [])
            self.assertEqual(server.ids, 1)
            driver.end()

    def test_order_survives_all_kinds_of_failures(self):
        """A record is stored at most once, in order; one that is not reported as stored may be only if the report says
        so."""
        rng = random.Random(harness.seed())
        server = self.server(partitions=2)
        verdicts = [THROTTLED, DISK_FULL, NOT_LEADER, TIMED_OUT, "lost", "late"] + [None] * 12
        server.on_row = lambda row: rng.choice(verdicts)
        driver = self.producer(server)
        for _ in range(5):
            driver.ok("send", 200, 0, "a")
            driver.ok("send", 200, 1, "b")
        driver.ok("flush", 60000)
        reports = driver.reports()
        self.assertEqual(len(reports), 2000)
        self.assertLessEqual(
            {r[0] for r in reports.values()}, {"OK", "DISK_FULL", "OUT_OF_ORDER_SEQUENCE", "UNKNOWN_PRODUCER"}
        )
        for partition in (0, 1):
            sent = [n for n in range(2000) if n // 200 % 2 == partition]
            values = server.values(partition)
            stored, at = [], 0
            for n in sent:  # what is stored is what was sent, without what failed
                code, traits, offset, _ = reports[n]
                is_next = at < len(values) and values[at] == f"{'ab'[partition]}{n % 200}"
                if code == "OK":
                    self.assertTrue(is_next and offset == at, f"{n} at {offset}, expected {at}: {values[at:at + 3]}")
                if code == "OK" or (traits & INDEFINITE and is_next):
                    stored.append(n)
                    at += 1
            self.assertEqual(len(values), at, "stored twice, or out of order")
            self.assertTrue(len(stored) > len(sent) / 2)
        self.assertEqual(driver.of("gone"), [])
        driver.end()

    def test_the_sequence_wraps(self):
        driver = self.producer(max_in_flight=3)
        self.assertEqual(self.send(driver, 1, "a"), ["OK"])
        known = self.fake.logs[0].producers[1]
        known.batches = [(2**31 - 26, 2**31 - 25, 0)]
        driver.ok("sequence", 0, 2**31 - 25)
        lost = []
        self.fake.on_row = lambda row: lost.append(row) or ("lost" if len(lost) % 3 == 2 else None)
        self.assertEqual(self.send(driver, 100, "v"), ["OK"] * 100)
        self.assertEqual(self.fake.values(), ["a0"] + [f"v{i}" for i in range(100)])
        self.assertEqual((known.epoch, known.batches[-1][1]), (0, 75))
        driver.end()

    def test_an_idle_producer_that_was_forgotten_continues(self):
        driver = self.producer()
        for i in range(3):
            self.assertEqual(self.send(driver, 30, f"{i}-"), ["OK"] * 30)
            self.fake.logs[0].producers.clear()
        self.assertEqual(self.fake.values(), [f"{i}-{n}" for i in range(3) for n in range(30)])
        self.assertEqual(driver.of("gone"), [])
        driver.end()

    def test_a_refused_id_is_replaced(self):
        """The id belongs to another principal: before the first batch, and again later."""
        refused = {1}

        def check(row):
            if record_batch.decode_one(row.row.batch).producer_id in refused:
                return pb.UNKNOWN_PRODUCER, {"message": "get a new id"}
            return None

        self.fake.on_row = check
        driver = self.producer()
        self.assertEqual(self.send(driver, 30, "a"), ["OK"] * 30)
        refused.add(2)
        self.assertEqual(self.send(driver, 30, "b"), ["OK"] * 30)
        self.assertEqual(self.fake.values(), [f"{p}{n}" for p in "ab" for n in range(30)])
        self.assertEqual(sorted(self.fake.logs[0].producers), [2, 3])
        self.assertEqual(driver.of("gone"), [])
        driver.end()

    def test_forgotten_while_the_outcome_is_unknown(self):
        """The batch may be stored, and nobody can say whether it is: it is not sent a second time."""
        driver = self.producer()
        self.assertEqual(self.send(driver, 5, "a"), ["OK"] * 5)

        def forget(row):
            self.fake.on_row = lambda row: self.fake.logs[0].producers.clear()
            return "lost"

        self.fake.on_row = forget
        self.assertEqual(self.send(driver, 1, "b"), ["UNKNOWN_PRODUCER"])
        self.assertTrue(driver.reports()[5][1] & INDEFINITE)
        self.fake.on_row = None
        self.assertEqual(self.send(driver, 30, "c"), ["OK"] * 30)
        self.assertEqual(self.fake.values(), [f"a{i}" for i in range(5)] + ["b0"] + [f"c{i}" for i in range(30)])
        driver.end()

    def test_lost_records_are_reported_once(self):
        """The log ends earlier than what was acknowledged, as after a power cut."""
        driver = self.producer()
        log = None
        for round_number, (remembered, others) in enumerate([(True, 0), (False, 0), (True, 20)]):
            self.assertEqual(self.send(driver, 40, "a"), ["OK"] * 40)
            log = self.fake.logs[0]
            end = len(log.values)
            known = log.producers[1]
            cut = known.batches[-2][2]
            del known.batches[-2:], log.values[cut:]
            log.values += ["other"] * others
            if not remembered:
                log.producers.clear()
            self.assertEqual(self.send(driver, 40, "b"), ["OK"] * 40)
            self.assertEqual(driver.of("gone")[round_number:], [["t", "0", str(end)]])
            self.assertEqual(log.values[cut + others :], [f"b{i}" for i in range(40)])
        driver.end()

    def test_two_producers_with_one_id(self):
        """The one with the higher epoch stays."""
        self.fake.producer_id = 7
        first = self.producer()
        self.assertEqual(self.send(first, 10, "a"), ["OK"] * 10)
        self.fake.producer_epoch = 1
        second = self.producer()
        self.assertEqual(self.send(second, 10, "b"), ["OK"] * 10)
        self.assertEqual(set(self.send(first, 1, "c")), {"FENCED"})
        self.assertEqual(first("send", 1, 0, "d"), "FENCED")
        self.assertEqual(self.send(second, 10, "e"), ["OK"] * 10)
        self.assertEqual(self.fake.values(), [f"{p}{i}" for p in "abe" for i in range(10)])
        first.end()
        second.end()

    def test_epochs_are_used_up(self):
        self.fake.producer_epoch = 32766
        driver = self.producer()
        for i in range(5):
            self.fake.on_row = None
            self.assertEqual(self.send(driver, 1, "a"), ["OK"])
            self.fake.on_row = lambda row: DISK_FULL
            self.assertEqual(self.send(driver, 1, "b"), ["DISK_FULL"])
        self.assertEqual(self.fake.values(), ["a0"] * 5)
        self.assertEqual(self.fake.ids, 3)
        driver.end()

    def test_given_up_with_an_unknown_outcome(self):
        """What comes behind is stored, whatever became of those before."""
        for verdict in ("drop", TIMED_OUT, "late"):
            driver = self.producer(delivery_timeout_ms=harness.EXPIRY_MS)
            server = self.fake
            before = len(server.values())
            self.assertEqual(self.send(driver, 20, "a"), ["OK"] * 20)
            server.on_row = lambda row, verdict=verdict: verdict
            codes = self.send(driver, 20, "b")
            self.assertNotIn("OK", codes)
            in_doubt = [r[1] & INDEFINITE != 0 for n, r in sorted(driver.reports().items()) if n >= 20]
            self.assertEqual(in_doubt, sorted(in_doubt, reverse=True))
            self.assertTrue(in_doubt[0])
            server.on_row = None
            self.assertEqual(self.send(driver, 30, "c"), ["OK"] * 30)
            values = server.values()[before:]
            self.assertEqual(values[:20] + values[-30:], [f"a{i}" for i in range(20)] + [f"c{i}" for i in range(30)])
            self.assertEqual(values[20:-30], [f"b{i}" for i in range(len(values) - 50)])
            self.assertLessEqual(len(values) - 50, sum(in_doubt))
            self.assertEqual(driver.of("gone"), [])
            driver.end()

    def test_purge_while_under_way(self):
        self.fake.on_row = lambda row: "drop"
        driver = self.producer()
        driver.ok("send", 100, 0, "a")
        driver.ok("purge", 3)
        driver.ok("flush", 30000)
        self.assertEqual({r[0] for r in driver.reports().values()}, {"CANCELLED"})
        self.fake.on_row = None
        self.assertEqual(self.send(driver, 30, "b"), ["OK"] * 30)
        self.assertEqual(self.fake.values(), [f"b{i}" for i in range(30)])
        driver.end()

    def test_the_options_fit(self):
        driver = self.driver(self.fake)
        self.assertEqual(driver("producer", acks=1, idempotence=1), "INVALID_ARGUMENT")
        self.assertEqual(driver("producer", acks=0, idempotence=0, max_in_flight=6), "INVALID_ARGUMENT")
        driver.ok("producer", acks=0, idempotence=2, max_in_flight=6)
        driver.ok("topic", "t")
        driver.ok("send", 1, 0, "v")
        driver.ok("flush", 30000)
        self.assertEqual(self.fake.ids, 0, "no id is needed")
        driver.end()


class Consuming(FakeServerCase):
    def setUp(self):
        self.fake = self.server(partitions=3)
        producer = self.producer(self.fake, batch_bytes=400)
        for p in range(3):
            producer.ok("send", 100, p, f"p{p}-")
        producer.ok("flush", 30000)
        producer.end()

    def consumer(self, client=None, **options):
        driver = self.driver(self.fake, **(client or {}))
        driver.ok("consumer", **options)
        return driver

    def test_assign_read_seek_position(self):
        driver = self.consumer()
        self.assertEqual(driver("poll", 1), "WOULD_BLOCK")
        for p in range(3):
            driver.ok("assign", "t", p, -2)
        driver.ok("drain", 60000, 300)
        for p in range(3):
            self.assertEqual(driver.values(p), [f"p{p}-{i}" for i in range(100)])
        driver.ok("position", "t", 1)
        self.assertEqual(driver.of("position"), [["100"]])
        driver.ok("seek", "t", 1, 57)
        driver.ok("drain", 60000, 43)
        self.assertEqual(driver.values(1)[100:], [f"p1-{i}" for i in range(57, 100)])
        self.assertEqual(driver("seek", "t", 4, 1), "NOT_FOUND")
        self.assertEqual(driver("assign", "t", 9, 0), "UNKNOWN_PARTITION")
        driver.ok("closec")
        driver.end()

    def test_pause_resume_unassign(self):
        driver = self.consumer()
        driver.ok("assign", "t", 0, -2)
        driver.ok("poll", 60000)
        driver.ok("pause", "t", 0)
        before = len(driver.values(0))
        self.assertEqual(driver("poll", 300), "WOULD_BLOCK")
        driver.ok("assign", "t", 1, -2)
        driver.ok("drain", 60000, 100)
        self.assertEqual((len(driver.values(0)), len(driver.values(1))), (before, 100))
        driver.ok("resume", "t", 0)
        driver.ok("drain", 60000, 100 - before)
        self.assertEqual(driver.values(0), [f"p0-{i}" for i in range(100)])
        driver.ok("unassign", "t", 0)
        self.assertEqual(driver("unassign", "t", 0), "NOT_FOUND")
        driver.end()

    def test_new_records_arrive(self):
        driver = self.consumer()
        driver.ok("assign", "t", 0, -1)
        driver.start("drain", 30000, 5)
        producer = self.producer(self.fake)
        producer.ok("send", 5, 0, "new")
        self.assertEqual(driver.answer()[0], "ok")
        self.assertEqual(driver.values(), [f"new{i}" for i in range(5)])
        producer.end()
        driver.end()

    def test_a_broken_stream_goes_on_where_it_stood(self):
        inner, broken = FakeServer.FetchStream, []

        def breaking(server, request, context):
            server.on_fetch = None
            for response in inner(server, request, context):
                for row in response.partitions:  # one batch, then the end
                    length = int.from_bytes(row.batches[8:12], "big") + 12
                    row.batches = row.batches[:length]
                server.on_fetch = breaking if len(broken) < 4 else None
                broken.append(1)
                yield response
                context.abort(grpc.StatusCode.UNAVAILABLE, "gone")

        self.fake.on_fetch = breaking
        driver = self.consumer({"backoff_min_ms": 1})
        driver.ok("assign", "t", 0, -2)
        driver.ok("drain", 60000, 100)
        self.assertEqual(driver.values(), [f"p0-{i}" for i in range(100)])
        self.assertGreaterEqual(len(broken), 4)
        driver.end()

    def test_errors_of_rows(self):
        def failing(server, request, context):
            response = pb.FetchResponse()
            for row in request.partitions:
                if row.partition == 0:
                    error = pb.Error(code=pb.OFFSET_OUT_OF_RANGE, message="t-0: no such offset")
                else:
                    error = pb.Error(code=pb.UNAVAILABLE, message="wait", retriable=True, retry_after_ms=1)
                    server.on_fetch = None
                response.partitions.add(topic="t", partition=row.partition, error=error, high_watermark=-1)
            yield response

        self.fake.on_fetch = failing
        driver = self.consumer()
        driver.ok("assign", "t", 0, 100000)
        self.assertEqual(driver("poll", 60000), "OFFSET_OUT_OF_RANGE")
        self.assertEqual(driver("poll", 50), "WOULD_BLOCK")
        driver.ok("assign", "t", 1, -2)
        driver.ok("drain", 60000, 100)
        driver.ok("seek", "t", 0, 98)
        driver.ok("drain", 60000, 2)
        self.assertEqual(driver.values(0), ["p0-98", "p0-99"])
        driver.end()

    def test_damage_is_told_behind_what_is_whole(self):
        base, last, batch = self.fake.logs[0].batches[3]
        self.fake.logs[0].batches[3] = (base, last, batch[:-2] + bytes([batch[-2] ^ 1]) + batch[-1:])
        driver = self.consumer()
        driver.ok("assign", "t", 0, -2)
        driver.ok("assign", "t", 1, -2)
        while (code := driver("poll", 60000)) == "ok":
            pass
        self.assertEqual(code, "DATA_LOSS")
        self.assertEqual(driver.values(0), [f"p0-{i}" for i in range(base)])
        driver.ok("drain", 60000, 100 - len(driver.values(1))) if len(driver.values(1)) < 100 else None
        self.assertEqual(driver.values(1), [f"p1-{i}" for i in range(100)])
        driver.ok("seek", "t", 0, last + 1)
        driver.ok("drain", 60000, 99 - last)
        driver.end()

    def test_prefetch_is_bounded(self):
        sent = []
        batch = self.fake.logs[0].batches[0][2]

        def flood(_server, request, context):
            base = 0
            count = self.fake.logs[0].batches[0][1] + 1
            while context.is_active() and base < 4000 * count:
                data = b""
                for _ in range(400):
                    data += base.to_bytes(8, "big") + batch[8:]
                    base += count
                sent.append(len(data))
                yield pb.FetchResponse(partitions=[pb.FetchResult(topic="t", partition=0, batches=data)])

        self.fake.on_fetch = flood
        driver = self.consumer(prefetch_bytes=300000)
        driver.ok("assign", "t", 0, 0)
        driver.ok("drain", 60000, 4000 * (self.fake.logs[0].batches[0][1] + 1))
        offsets = [int(r[2]) for r in driver.of("record")]
        self.assertEqual(offsets, list(range(len(offsets))))
        driver.end()

    def test_the_window_is_bounded(self):
        """What a server may send ahead of a program that does not poll: prefetch and window, a message on top of
        each."""
        sent = []
        batch = self.fake.logs[0].batches[0][2]

        def flood(_server, request, context):
            base = 0
            count = self.fake.logs[0].batches[0][1] + 1
            while context.is_active():
                data = bytearray()
                while len(data) < 100000:
                    data += base.to_bytes(8, "big") + batch[8:]
                    base += count
                sent.append(len(data))
                yield pb.FetchResponse(partitions=[pb.FetchResult(topic="t", partition=0, batches=bytes(data))])

        self.fake.on_fetch = flood
        driver = self.consumer({"receive_window_bytes": 400000}, prefetch_bytes=300000)
        driver.ok("assign", "t", 0, 0)
        # Neither side reports that flow control has stopped the server, so watch until nothing more is sent. A slow
        # machine can only end this early, with a smaller sum: it cannot fail the test.
        before = -1
        while before != len(sent) or sum(sent) < 300000:
            before = len(sent)
            time.sleep(0.5)
        self.assertLess(sum(sent), 300000 + 400000 + 4 * max(sent))
        driver.ok("drain", 60000, 3)
        driver.end()

    def test_wakeup(self):
        driver = self.consumer()
        driver.ok("assign", "t", 0, -1)
        driver.ok("cancel", 100)
        self.assertEqual(driver("poll", 60000), "CANCELLED")
        self.assertEqual(driver("poll", 1), "WOULD_BLOCK")
        driver.end()


class Real(harness.TestCase):
    """The same against a node."""

    def setUp(self):
        super().setUp()
        self.host = self.node(sets=[harness.fixed_port()]).start()
        self.driver = Driver(self.host.server, backoff_min_ms=5, backoff_max_ms=100)
        self.addCleanup(self.driver.kill)
        self.driver.ok("create", "t", 2)

    def read_back(self):
        """All records of partition 0."""
        with Client(self.host) as client:
            count = client.end("t", 0)
        self.driver.ok("consumer")
        self.driver.ok("assign", "t", 0, -2)
        self.driver.ok("drain", 60000, count)
        return [(int(r[2]), r[3]) for r in self.driver.of("record")]

    def test_a_node_is_killed_again_and_again(self):
        driver = self.driver
        driver.ok("producer", batch_bytes=2000)
        driver.ok("topic", "t")
        for _ in range(3):
            driver.start("send", 5000, 0, "v")
            driver.wait(lambda d: d.lines and d.lines[-1][4] == "OK", "the first acks")
            self.host.kill()
            self.host.start()
            self.assertEqual(driver.answer()[0], "ok")
        driver.ok("flush", 60000)
        reports = driver.reports()
        self.assertEqual(len(reports), 15000)
        self.assertEqual({r[0] for r in reports.values()} - {"OK", "CONNECTION_LOST"}, set())
        self.assertTrue(all(r[1] & INDEFINITE for r in reports.values() if r[0] != "OK"))
        stored = dict(self.read_back())
        for sequence, (code, _, offset, _) in reports.items():
            if code == "OK":
                self.assertEqual(stored[offset], f"v{sequence % 5000}")
        offsets = [reports[n][2] for n in sorted(reports) if reports[n][0] == "OK"]
        self.assertEqual(offsets, sorted(offsets))
        self.assertLessEqual(len(stored), 15000)
        driver.end()

    def test_a_node_that_stands_still(self):
        driver = self.driver
        driver.ok("producer", batch_bytes=2000, delivery_timeout_ms=harness.EXPIRY_MS, max_in_flight=2)
        driver.ok("topic", "t")
        driver.ok("send", 10, 0, "v")
        driver.ok("flush", 60000)
        self.host.pause()
        try:
            driver.ok("send", 2000, 0, "w")
            driver.ok("flush", 60000)
        finally:
            self.host.resume()
        reports = driver.reports()
        done = sum(r[0] == "OK" for r in reports.values())  # a batch may have been faster than the signal
        self.assertEqual({r[0] for r in reports.values()}, {"OK", "TIMED_OUT"})
        in_doubt = [n for n, r in reports.items() if r[1] & INDEFINITE]
        self.assertTrue(0 < len(in_doubt) < 2000)
        driver.ok("describe", "t")
        driver.ok("send", 10, 0, "x")
        driver.ok("flush", 60000)
        read = self.read_back()
        values = [v for _, v in read]
        self.assertEqual(values[:10] + values[-10:], [f"v{i}" for i in range(10)] + [f"x{i}" for i in range(10)])
        self.assertEqual(values[10:-10], [f"w{i}" for i in range(len(values) - 20)])
        self.assertLessEqual(len(values) - 10, done + len(in_doubt))
        driver.end()

    def test_the_node_returns_while_the_client_asks_why_it_is_away(self):
        driver = self.driver
        driver.ok("producer")
        driver.ok("topic", "t")
        driver.ok("send", 10, 0, "v")
        driver.ok("flush", 60000)
        driver.ok("consumer", timeout_ms=60000)
        driver.ok("stale")
        driver.ok("assign", "t", 0, 0)
        driver.ok("drain", 60000, 10)
        driver.end()

    def test_a_reader_outlives_its_node(self):
        driver = self.driver
        driver.ok("producer", acks=0)  # quorum: a batch that is written to the old connection is sent again
        driver.ok("topic", "t")
        driver.ok("consumer")
        driver.ok("assign", "t", 0, -2)
        for round_number in range(3):
            driver.ok("send", 100, 0, f"r{round_number}-")
            driver.ok("flush", 60000)
            self.assertEqual([report for report in driver.of("report") if report[3] != "OK"], [])
            driver.ok("drain", 60000, 100)
            self.host.restart()
        values = driver.values(0)
        self.assertEqual(values, [f"r{r}-{i}" for r in range(3) for i in range(100)])
        driver.end()

    @unittest.skipUnless(harness.FULL, "its timeouts are long enough for a busy machine")
    def test_a_reader_of_a_node_that_stands_still(self):
        driver = self.driver
        driver.ok("producer")
        driver.ok("topic", "t")
        driver.ok("send", 10, 0, "v")
        driver.ok("flush", 60000)
        driver.ok("consumer", max_wait_ms=100, timeout_ms=3000)
        driver.ok("assign", "t", 0, 0)
        driver.ok("drain", 60000, 10)
        self.assertEqual(driver("poll", 4000), "WOULD_BLOCK", "a quiet node is no dead one")
        self.host.pause()
        try:
            self.assertEqual(driver("poll", 30000), "TIMED_OUT")
        finally:
            self.host.resume()
        driver.ok("seek", "t", 0, 5)
        driver.ok("drain", 60000, 5)
        driver.end()

    def test_waiting_for_a_topic(self):
        self.driver.ok("await", "t", 60000)
        self.assertEqual(self.driver("await", "later", 200), "TIMED_OUT")
        other = Driver(self.host.server)
        self.addCleanup(other.kill)
        lookups = 'streamit_grpc_requests_total{method="DescribeTopic"}'
        before = self.host.metric(lookups, 0)
        other.start("await", "later", 60000)
        harness.until("the client has asked", lambda: self.host.metric(lookups, 0) > before)
        self.driver.ok("create", "later", 1)
        self.assertEqual(other.answer()[0], "ok")
        other.ok("cancel", 200)
        self.assertEqual(other("await", "never", 30000), "CANCELLED")
        other.end()
        self.driver.end()

    def test_many_small_topics(self):
        driver = self.driver
        driver.ok("producer")
        for i in range(40):
            driver.ok("create", f"many-{i}", 3)
            driver.ok("topic", f"many-{i}")
            driver.ok("send", 3, -1, "v")
        driver.ok("flush", 30000)
        reports = driver.reports()
        self.assertEqual((len(reports), {r[0] for r in reports.values()}), (120, {"OK"}))
        driver.ok("consumer")
        for i in range(40):
            for p in range(3):
                driver.ok("assign", f"many-{i}", p, 0)
        driver.ok("drain", 30000, 120)
        driver.ok("closec")
        driver.end()

    def test_names_count_in_a_message(self):
        """Many small batches of a topic with a long name are not gathered into more than a server takes."""
        host = self.node(
            "narrow", sets=["broker.max_message_bytes=65536", "plugins.transport_grpc.max_message_bytes=65536"]
        ).start()
        driver = Driver(host.server, timeout_ms=600000)
        self.addCleanup(driver.kill)
        driver.ok("create", "n" * 249, 500)
        driver.ok("producer", linger_ms=500)
        driver.ok("topic", "n" * 249)
        for i in range(500):
            driver.ok("send", 1, i, "v")
        driver.ok("flush", 30000)
        self.assertEqual([r[0] for r in driver.reports().values()], ["OK"] * 500)
        driver.end()


class Asking(FakeServerCase):
    def test_cancel_and_timeout_of_a_server_that_does_not_answer(self):
        server = self.server()
        release = threading.Event()
        self.addCleanup(release.set)
        ask = server.DescribeTopic
        server.DescribeTopic = None
        FakeServer.DescribeTopic, kept = (
            lambda self, request, context: release.wait() and ask(request, context)
        ), FakeServer.DescribeTopic
        self.addCleanup(setattr, FakeServer, "DescribeTopic", kept)
        server = self.server()
        driver = self.driver(server, timeout_ms=3600000)
        driver.ok("cancel", 200)
        self.assertEqual(driver("describe", "t"), "CANCELLED")
        driver.end()
        driver = self.driver(server, timeout_ms=harness.EXPIRY_MS)
        self.assertEqual(driver("describe", "t"), "TIMED_OUT")
        driver.end()


if __name__ == "__main__":
    harness.main()
