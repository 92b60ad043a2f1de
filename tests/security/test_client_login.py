#!/usr/bin/env tests/python
"""When and where libstreamit logs in, against a server that counts logins and fails on purpose."""

import threading
import time

import harness
from client_driver import Driver
from fake_server import FakeServer
from grpc_client import grpc, pb

ALLOW_PLAINTEXT = 2
LOGIN = {"user": "alice", "password": "wonderland", "flags": ALLOW_PLAINTEXT}


def fail(context, code, **fields):
    context.set_trailing_metadata([("streamit-error-bin", pb.Error(code=code, **fields).SerializeToString())])
    context.abort(grpc.StatusCode.ABORTED, "see the trailer")


class Server(FakeServer):
    def __init__(self, **options):
        self.logins, self.refusals, self.life_ms = 0, 0, 3600000
        self.valid = set()
        self.on_login = lambda context: None  # or the response
        self.third_login = threading.Event()
        super().__init__(**options)

    def Login(self, request, context):
        self.logins += 1
        if self.logins == 3:
            self.third_login.set()
        self._pause(context)
        token = f"{self.port}.{self.logins}"
        self.valid.add(f"Bearer {token}")
        return self.on_login(context) or pb.LoginResponse(token=token, expires_in_ms=self.life_ms)

    def _check(self, context):
        if dict(context.invocation_metadata()).get("authorization") not in self.valid:
            self.refusals += 1
            fail(context, pb.UNAUTHENTICATED)

    def DescribeTopic(self, request, context):
        self._check(context)
        return super().DescribeTopic(request, context)

    def ProduceStream(self, requests, context):
        self._check(context)
        return super().ProduceStream(requests, context)


class Logins(harness.TestCase):
    def server(self, **options):
        server = Server(**options)
        self.addCleanup(server.stop)
        return server

    def driver(self, *servers, **options):
        driver = Driver(",".join(s.address for s in servers), **{**LOGIN, **options})
        self.addCleanup(driver.kill)
        self.addCleanup(driver.end)
        return driver

    def produce(self, driver):
        """The codes and traits of 100 records, without idempotence."""
        driver.ok("producer", idempotence=2, batch_bytes=200, delivery_timeout_ms=600000)
        driver.ok("topic", "t")
        driver.ok("send", 100, 0, "v")
        driver.ok("flush", 30000)
        return {report[:2] for report in driver.reports().values()}

    def two_nodes(self):
        leader = self.server()
        return self.server(leader=("127.0.0.1", leader.port, 2)), leader

    def test_one_token_serves_all_nodes(self):
        first, leader = self.two_nodes()
        leader.valid = first.valid
        self.assertEqual(self.produce(self.driver(first)), {("OK", 0)})
        self.assertEqual((first.logins, leader.logins), (1, 0))

    def test_the_node_that_refuses_a_token_gets_the_login(self):
        first, leader = self.two_nodes()
        leader.on_login = lambda context: first.valid.update(leader.valid)
        self.assertEqual(self.produce(self.driver(first)), {("OK", 0)})
        self.assertEqual(leader.values(), [f"v{i}" for i in range(100)])
        self.assertEqual(leader.logins, 1)

    def test_a_refused_login_fails_the_waiting_records(self):
        first, leader = self.two_nodes()
        leader.on_login = lambda context: fail(context, pb.UNAUTHENTICATED)
        self.assertEqual(self.produce(self.driver(first)), {("UNAUTHENTICATED", 0)})

    def test_a_token_is_renewed_before_it_is_refused(self):
        server = self.server()
        server.life_ms = 200
        self.driver(server).ok("describe", "t")
        self.assertTrue(server.third_login.wait(30))
        self.assertEqual(server.refusals, 0)

    def test_a_refused_login_is_not_repeated_for_each_call(self):
        server = self.server()
        server.on_login = lambda context: fail(context, pb.UNAUTHENTICATED)
        driver, began = self.driver(server), time.monotonic()
        self.assertEqual({driver("describe", "t") for _ in range(100)}, {"UNAUTHENTICATED"})
        self.assertLessEqual(server.logins, 1 + time.monotonic() - began)

    def test_a_server_that_refuses_its_own_tokens_gets_pauses(self):
        server = self.server()
        server.on_login = lambda context: server.valid.clear()
        self.assertNotEqual(self.driver(server, timeout_ms=1500)("describe", "t"), "ok")
        self.assertLess(server.logins, 16)

    def test_temporary_failures_are_retried(self):
        server, codes = self.server(), [pb.THROTTLED, pb.UNAVAILABLE, pb.THROTTLED]
        server.on_login = lambda context: codes and fail(context, codes.pop(), retriable=True, retry_after_ms=100)
        driver, began = self.driver(server), time.monotonic()
        driver.ok("describe", "t")
        self.assertEqual(server.logins, 4)
        self.assertGreaterEqual(time.monotonic() - began, 0.3)

    def test_a_login_that_hangs_delays_neither_other_servers_nor_the_end(self):
        hanging, good = self.server(), self.server()
        hanging.paused = True
        self.driver(hanging, good, timeout_ms=600000).ok("describe", "t")
        self.assertEqual(good.logins, 1)

    def test_a_token_that_cannot_be_sent_is_an_error(self):
        server = self.server()
        for token in "", "a\nb", "x" * 16385:
            server.on_login = lambda context, token=token: pb.LoginResponse(token=token)
            self.assertEqual(self.driver(server)("describe", "t"), "INTERNAL")


if __name__ == "__main__":
    harness.main()
