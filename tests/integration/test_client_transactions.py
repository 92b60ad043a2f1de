#!/usr/bin/env tests/python
"""Transactions over gRPC: the calls of both transports, and libstreamit with a real node and with a coordinator that
fails on purpose."""

import grpc_client
import harness
from client_driver import Driver
from fake_server import FakeServer
from grpc_client import grpc, pb

HOUR_MS = 3600000
FAST = {"backoff_min_ms": 1, "backoff_max_ms": 20}


class Wire(harness.TestCase):
    sets = []

    def call(self, method, **fields):
        """The first answer that is not retriable: the coordinator may be loading, or a sync may be slow."""

        def attempt():
            try:
                response = getattr(self.client.api, method)(
                    getattr(pb, method + "Request")(**fields), timeout=harness.WAIT_S
                )
            except grpc.RpcError as error:
                if not (grpc_client.status_error(error)[2] or pb.Error()).retriable:
                    raise
                return None
            return not any(row.error.retriable for row in getattr(response, "partitions", ())) and [response]

        return harness.until(f"{method} is served", attempt)[0]

    def code(self, method, **fields):
        try:
            self.call(method, **fields)
        except grpc.RpcError as error:
            return grpc_client.status_error(error)[0]
        return "OK"

    def produce(self, transaction, sequence, *values):
        rows = [{"topic": "t", "sequence": sequence, "records": [{"value": value} for value in values]}]
        return pb.ErrorCode.Name(
            self.call("Produce", transaction=transaction, partitions=rows).partitions[0].error.code
        )

    def end(self, transaction, commit):
        after = self.call("EndTransaction", transaction=transaction, commit=commit)
        return {"id": "a", "producer_id": after.producer_id, "epoch": after.producer_epoch}

    def stable(self):
        return (
            self.call("ListOffsets", read_committed=True, partitions=[{"topic": "t", "timestamp_ms": -1}])
            .partitions[0]
            .offset
        )

    def test_commit_and_abort(self):
        self.client = grpc_client.Client(self.node(sets=self.sets).start())
        self.addCleanup(self.client.close)
        self.client.create("t")
        first = self.call("InitProducer", transactional_id="a", timeout_ms=HOUR_MS)
        first = {"id": "a", "producer_id": first.producer_id, "epoch": first.producer_epoch}
        self.assertEqual(self.code("EndTransaction", transaction=first, commit=True), "NO_TRANSACTION")
        self.assertEqual(
            [self.produce(first, 0, b"x", b"y"), self.produce(first, 0, b"x", b"y"), self.produce(first, 2, b"z")],
            ["OK", "IDEMPOTENT_REPLAY", "OK"],
        )
        self.assertEqual((self.stable(), self.client.end("t", 0)), (0, 3))
        self.assertEqual(
            self.call("DescribeTopic", name="t").topic.partitions[0].WhichOneof("known_last_stable"), "last_stable"
        )
        one = self.call("DescribeTransaction", id="a").transaction
        self.assertEqual(
            (one.transaction, one.state, one.timeout_ms, [p.topic for p in one.partitions]),
            (pb.Transaction(**first), pb.TRANSACTION_OPEN, HOUR_MS, ["t"]),
        )
        second = self.end(first, False)
        self.assertEqual(self.produce(second, 0, b"kept"), "OK")
        self.assertEqual(self.produce(first, 3, b"late"), "FENCED")
        self.assertEqual(self.end(second, True), self.end(second, True))
        harness.until("the marker", lambda: self.stable() > 4)
        for decode in (False, True):
            request = pb.FetchRequest(read_committed=True, decode=decode, partitions=[{"topic": "t"}])
            stream = self.client.api.FetchStream(request, timeout=harness.WAIT_S)
            for row in (
                self.client.api.Fetch(request, timeout=harness.WAIT_S).partitions[0],
                next(stream).partitions[0],
            ):
                self.assertEqual(
                    (
                        [(a.producer_id, a.first_offset, a.last_offset) for a in row.aborted],
                        [r.value for r in row.records],
                    ),
                    ([], [b"kept"]) if decode else ([(first["producer_id"], 0, 3)], []),
                )
                self.assertEqual(row.next_offset, row.last_stable)
            stream.cancel()
        self.assertEqual(
            [r.value for r in self.client.fetch("t", 0, 0, decode=True).records], [b"x", b"y", b"z", b"kept"]
        )
        self.assertEqual(
            [
                self.code("EndTransaction"),
                self.code("InitProducer", previous=first),
                self.code("DescribeProducers"),
                self.code("Produce", transaction={"id": "i" * 256}, partitions=[{"topic": "t"}]),
            ],
            ["INVALID_ARGUMENT"] * 4,
        )


class WireOnGrpcCore(Wire):
    sets = ["plugins.transport_grpc.file=transport_grpc_core.so"]


class ClientTransactionCase(harness.TestCase):
    def driver(self):
        driver = Driver(self.server, **FAST)
        self.addCleanup(driver.kill)
        return driver

    def producer(self, name="a", topic="t", **options):
        """A producer that has begun. Its batches would linger for an hour."""
        driver = self.driver()
        driver.ok("producer", acks=0, id=name, linger_ms=HOUR_MS, **{"delivery_timeout_ms": HOUR_MS, **options})
        driver.ok("topic", topic)
        driver.ok("begin")
        return driver

    def fails(self, driver, command, code, remedy=None):
        driver.start(*command.split())
        answer = driver.answer()
        self.assertEqual((answer[0], remedy and answer[1]), (code, remedy and remedy + ":"), answer)


class Library(ClientTransactionCase):
    def setUp(self):
        super().setUp()
        node = self.node().start()
        self.server, self.client = node.server, grpc_client.Client(node)
        self.addCleanup(self.client.close)
        self.client.create("t", 2, config={"max.message.bytes": "10000"})

    def read(self, count, **options):
        driver = self.driver()
        driver.ok("consumer", **options)
        for partition in (0, 1):
            driver.ok("assign", "t", partition, 0)
        driver.poll_until(lambda d: len(d.values()) >= count, f"{count} records")
        driver.end()
        return driver.values(0), driver.values(1)

    def test_only_committed_records_are_read(self):
        a = self.producer(timeout_ms=HOUR_MS)
        self.fails(a, "begin", "PRECONDITION")
        for prefix, end in (("one", "decide"), ("no", "abort"), ("two", "decide")):
            for partition in (0, 1):
                a.ok("send", 2, partition, prefix)
            if end == "abort":
                a.ok("flush", 60000)
                a.ok("send", 1, 0, "unsent")
            a.ok(end)
            for command in ("send 1 0 outside", "decide", "abort"):
                self.fails(a, command, "NO_TRANSACTION")
            a.ok("begin")
        a.ok("decide")  # an empty one
        self.assertEqual(self.read(8), (["one0", "one1", "two0", "two1"],) * 2)
        self.assertEqual(self.read(12, read_uncommitted=1), (["one0", "one1", "no0", "no1", "two0", "two1"],) * 2)

        a.ok("begin")
        a.ok("send", 1, 0, "open")
        a.ok("flush", 60000)
        a.ok("consumer")
        a.ok("assign", "t", 0, -1)
        a.ok("position", "t", 0)
        a.ok("transactions", "t")
        first = a.of("report")[-1][2]
        self.assertEqual((a.of("position"), a.of("transaction")), ([[first]], [["a", "open", f"t-0@{first}"]]))
        a.ok("close", 60000)
        harness.until(
            "the close has aborted",
            lambda: self.client.api.DescribeTopic(pb.DescribeTopicRequest(name="t")).topic.partitions[0].last_stable
            > int(first),
        )
        a.end()

    def test_errors_say_what_to_do(self):
        a = self.producer()
        a.ok("send", 1, 0, "lost")
        a.ok("send", 1, 1, "large", 20000)
        self.fails(a, "decide", "MESSAGE_TOO_LARGE", "abort")
        self.fails(a, "send 1 0 more", "MESSAGE_TOO_LARGE")
        for more in (False, True):  # an operator's abort is noticed by the commit, or by a batch
            a.ok("abort")
            a.ok("begin")
            a.ok("send", 1, 0, "lost")
            a.ok("flush", 60000)
            a.ok("evict", "a")
            if more:
                a.ok("send", 1, 1, "lost")
            self.fails(a, "decide", "MUST_ABORT", "abort")
        a.ok("abort")
        a.ok("begin")
        a.ok("send", 1, 0, "kept")
        a.ok("decide")
        a.ok("begin")
        a.ok("send", 1, 0, "zombie")
        a.ok("flush", 60000)
        b = self.producer()
        for command in ("decide", "abort", "begin"):
            self.fails(a, command, "FENCED", "close")
        self.fails(a, "send 1 0 zombie", "FENCED")
        b.ok("send", 1, 0, "new")
        b.ok("decide")
        self.assertEqual(self.read(2), (["kept0", "new0"], []))
        b.ok("close", 0)
        b.ok("producer", acks=0, id="b", timeout_ms=HOUR_MS + 1)
        self.fails(b, "begin", "INVALID_ARGUMENT", "close")
        self.assertEqual(a("producer", id="c"), "INVALID_ARGUMENT", "acks leader")
        b.end()

    def test_offsets(self):
        self.client.create("u")
        for topic in ("t", "u"):
            self.client.produce(topic, 0, [b"0", b"1"])
        a = self.producer()
        a.ok("consumer")
        self.fails(a, "offsets", "PRECONDITION")
        a.ok("subscribe", "t,u", start=1, commit_interval_ms=0)

        def committed():
            a.ok("committed", "t", 0)
            return int(a.of("position")[-1][0])

        def read(count):
            goal = len(a.values()) + count
            a.poll_until(lambda d: len(d.values()) == goal, f"{count} records")

        read(4)
        a.ok("offsets")
        a.ok("abort", "consumer")
        self.assertEqual(committed(), 0)
        a.ok("begin")
        read(4)
        a.ok("subscribe", "t")  # the records of `u` are another member's now
        a.poll_until(lambda d: d.of("revoked"), "the rebalance")
        self.fails(a, "offsets", "MUST_ABORT", "abort")
        a.ok("abort", "consumer")
        a.ok("begin")
        read(2)
        a.ok("offsets")
        a.ok("decide")
        self.assertEqual(committed(), 2)
        a.end()


class Coordinator(FakeServer):
    """Each EndTransaction fails with the first of `errors`, if there is one."""

    errors, init_error = (), None

    @staticmethod
    def fail(context, code, **traits):
        context.set_trailing_metadata([("streamit-error-bin", pb.Error(code=code, **traits).SerializeToString())])
        context.abort(grpc.StatusCode.ABORTED, code)

    def InitProducer(self, request, context):
        if self.init_error:
            self.fail(context, self.init_error)
        return pb.InitProducerResponse(producer_id=7)

    def EndTransaction(self, request, context):
        if self.errors:
            self.fail(context, self.errors[0], retriable=self.errors[0] == "UNAVAILABLE", retry_after_ms=2 * HOUR_MS)
        return pb.EndTransactionResponse(producer_id=7, producer_epoch=request.transaction.epoch + 1)


class Faked(ClientTransactionCase):
    def setUp(self):
        super().setUp()
        self.coordinator = Coordinator(partitions=3)
        self.addCleanup(self.coordinator.stop)
        self.server = self.coordinator.address

    def test_cancelled_batches_are_reused(self):
        a = self.producer()
        for partitions in (3, 1, 3, 2, 3):
            for partition in range(partitions):
                a.ok("send", 1, partition, "v")
            a.ok("abort")
            a.ok("begin")
        a.end()
        self.assertEqual([report[0] for report in a.reports().values()], ["CANCELLED"] * 12)

    def test_a_commit_without_an_answer_is_never_called_aborted(self):
        server, a = self.coordinator, self.producer()
        for last in (None, "FENCED"):
            a.ok("send", 1, 0, "v")
            server.errors = ["UNAVAILABLE"]
            self.fails(a, "decide", "UNAVAILABLE", "retry")
            self.fails(a, "abort", "PRECONDITION")
            self.fails(a, "send 1 0 v", "NO_TRANSACTION")
            server.errors, server.init_error = [last] if last else [], last
            if last is None:
                a.ok("decide")
                a.ok("begin")
        self.fails(a, "decide", "FENCED", "close,indefinite")
        a.end()


if __name__ == "__main__":
    harness.main()
