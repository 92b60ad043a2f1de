#!/usr/bin/env tests/python
"""How long libstreamit waits: for a slow server, for one that restarts, and for one that never was there."""

import socket
import threading
import time

import harness
from fake_server import FakeServer
from fake_server_case import INDEFINITE, NOT_LEADER, FakeServerCase
from grpc_client import pb

EXPIRY_S = harness.EXPIRY_MS / 1000


class Time(FakeServerCase):
    """The delivery timeout counts from the last progress."""

    def test_a_slow_upload_takes_longer_than_the_timeout(self):
        """Each batch waits longer than that for its turn."""
        server = self.server(partitions=2)
        server.answer_delay = 0.075 * EXPIRY_S
        driver = self.producer(
            server, delivery_timeout_ms=harness.EXPIRY_MS, batch_bytes=220, max_in_flight=1, window_records=1000
        )
        began = time.monotonic()
        for _ in range(10):
            driver.ok("send", 20, 0, "a")
            driver.ok("send", 20, 1, "b")
        driver.ok("flush", 60000)
        self.assertEqual({r[0] for r in driver.reports().values()}, {"OK"})
        self.assertGreater(time.monotonic() - began, 1.25 * EXPIRY_S, "the test was no test")
        driver.end()

    def test_others_do_not_help_a_partition_that_fails(self):
        """Neither when its batches are refused for a reason that may pass, nor when they get no answer."""
        for verdict, codes in ((NOT_LEADER, {"NOT_LEADER"}), ("drop", {"TIMED_OUT"})):
            server = self.server(partitions=2)
            server.on_row = lambda row, verdict=verdict: verdict if row.partition == 1 else None
            driver = self.producer(
                server, {"backoff_min_ms": 1, "backoff_max_ms": 4}, delivery_timeout_ms=harness.EXPIRY_MS
            )
            driver.ok("send", 1, 1, "stuck")
            harness.until(
                "the stuck record fails", lambda driver=driver: 0 in driver.reports() or driver.ok("send", 1, 0, "v")
            )
            self.assertLessEqual({driver.reports()[0][0]}, codes)
            driver.kill()

    def test_a_quota_delays_the_lookup_and_the_producer_id_beyond_the_timeout(self):
        def throttle():
            pauses = iter(
                [(pb.THROTTLED, {"retriable": True, "over_quota": True, "retry_after_ms": harness.EXPIRY_MS // 4})] * 5
            )
            return lambda request: next(pauses, None)

        server = self.server()
        server.on_describe, server.on_init = throttle(), throttle()
        driver = self.producer(server, acks=0, idempotence=1, delivery_timeout_ms=harness.EXPIRY_MS)
        driver.ok("send", 1, 0, "v")
        driver.ok("flush", 60000)
        self.assertEqual((driver.reports()[0][0], server.ids), ("OK", 1))
        driver.end()

    def test_an_upload_that_meets_a_limit_each_time(self):
        """It takes longer than the timeout, and ends only if it never gets its turn."""
        pause = (
            pb.THROTTLED,
            {"retriable": True, "retry_after_ms": harness.EXPIRY_MS // 5, "message": "the pool is full"},
        )
        server = self.server()
        seen = []
        server.on_row = lambda row: seen.append(row.values) or (pause if len(seen) % 2 else None)
        driver = self.producer(server, delivery_timeout_ms=harness.EXPIRY_MS, batch_bytes=220, max_in_flight=1)
        driver.ok("send", 8, 0, "v", 200)
        driver.ok("flush", 60000)
        self.assertEqual({r[0] for r in driver.reports().values()}, {"OK"})
        server.on_row = lambda row: pause
        driver.ok("send", 1, 0, "w")
        driver.ok("flush", 60000)
        self.assertEqual(driver.reports()[8][0], "THROTTLED")
        driver.end()

    def test_the_last_reason_is_told(self):
        """A server dies after it has stored a batch, and before it has answered."""
        server = FakeServer()
        server.on_row = lambda row: "drop"
        driver = self.producer(server, acks=0, idempotence=1, delivery_timeout_ms=harness.EXPIRY_MS)
        driver.ok("send", 1, 0, "v")
        harness.until("the batch arrives", lambda: server.requests)
        server.stop()
        driver.ok("flush", 60000)
        code, traits, *_ = driver.reports()[0]
        self.assertEqual((code, traits & INDEFINITE), ("UNAVAILABLE", INDEFINITE))
        driver.end()


class Nobody(FakeServerCase):
    """No server was ever reached."""

    def said(self, servers, timeout_ms=3600000):
        """The answer to a call, and the seconds that it took. With the default timeout, any answer is an early one."""
        driver = self.driver(servers, timeout_ms=timeout_ms)
        began = time.monotonic()
        driver.start("describe", "t")
        answer = " ".join(driver.answer())
        driver.end()
        return answer, time.monotonic() - began

    def test_a_wrong_address_is_told_at_once(self):
        port = harness.reserve_port()
        for servers, expected in (
            (f"127.0.0.1:{port}", f"UNAVAILABLE 127.0.0.1:{port}: connection refused"),
            (f"[::1]:{port}", f"UNAVAILABLE [::1]:{port}: "),
            ("no..such:8080", "UNAVAILABLE no..such:8080: no such host"),
            (
                f"127.0.0.1:{port},no..such:8080",
                f"UNAVAILABLE 127.0.0.1:{port}: connection refused; no..such:8080: no such host",
            ),
        ):
            answer, _ = self.said(servers)
            self.assertTrue(answer.startswith(expected), answer)

    def test_a_port_that_speaks_another_protocol(self):
        """One that only closes connections may be Docker's, for a container that does not listen yet: it is waited
        for."""
        for greeting, expected, timeout_ms in (
            (b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak gRPC", 3600000),
            (b"", "closed the connection", harness.EXPIRY_MS),
        ):
            with socket.create_server(("127.0.0.1", 0)) as other:

                def serve(other=other, greeting=greeting):
                    while True:
                        try:
                            peer, _ = other.accept()
                        except OSError:
                            return
                        with peer:
                            peer.recv(1000)
                            peer.sendall(greeting)

                threading.Thread(target=serve, daemon=True).start()
                answer, took = self.said(f"127.0.0.1:{other.getsockname()[1]}", timeout_ms=timeout_ms)
                self.assertIn(expected, answer)
                self.assertTrue(greeting or took > 1, took)  # the last attempt may end before the timeout
                other.shutdown(socket.SHUT_RDWR)

    def test_a_server_that_is_busy_is_waited_for(self):
        with socket.create_server(("127.0.0.1", 0)) as mute:
            answer, took = self.said(f"127.0.0.1:{mute.getsockname()[1]}", timeout_ms=harness.EXPIRY_MS)
            self.assertIn("does not respond", answer)
            self.assertGreater(took, 1)

    def test_a_server_that_was_there_is_waited_for(self):
        server = FakeServer()
        port = server.port
        driver = self.driver(server, backoff_min_ms=1)
        driver.ok("describe", "t")
        server.stop()
        driver.start("describe", "t")
        time.sleep(1)  # an outage three times as long as a client waits for a server that it has never reached
        self.server(port=port)
        self.assertEqual(driver.answer()[0], "ok")
        driver.end()

    def test_a_member_of_a_group_is_told_and_goes_on(self):
        port = harness.reserve_port()
        driver = self.driver(f"127.0.0.1:{port}", backoff_min_ms=1)
        driver.ok("consumer")
        driver.ok("subscribe", "g", "t")
        driver.start("poll", 60000)
        self.assertIn("connection refused", " ".join(driver.answer()))
        self.server(port=port)
        while (code := driver("poll", 1000)) != "WOULD_BLOCK":
            self.assertEqual(code, "UNAVAILABLE")
        driver.kill()


if __name__ == "__main__":
    harness.main()
