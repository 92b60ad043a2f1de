#!/usr/bin/env tests/python
"""node.memory_bytes_max bounds what clients can make a node hold, and a small node still serves ordinary clients."""

import contextlib
import itertools
import re
import socket
import struct

import confluent_kafka
import harness
import http2
import kafka_wire
from kafka_wire import Error
from record_batch import ZSTD, Record

MB = 1 << 20
PARTITIONS = 64
CLIENTS = [(f"127.0.0.{i}", 0) for i in range(2, 6)]


class PoolCase(harness.TestCase):
    def start(self, total, *sets):
        self.host = self.node(sets=[f"node.memory_bytes_max={total}", "broker.offsets_partitions=1", *sets]).start()

    def anonymous_bytes(self):
        return int(re.search(rb"RssAnon:\s+(\d+)", harness.read(f"/proc/{self.host.process.pid}/status"))[1]) << 10


class Small(PoolCase):
    def test_default_clients_in_a_container_of_256_mib(self):
        self.start(128 * MB)
        self.cli(self.host, "topic", "create", "t", "--partitions", 12)
        self.cli(self.host, "produce", "t", "--size", 20000, "--count", 3000)
        settings, errors = {"bootstrap.servers": self.host.kafka}, []
        producer = confluent_kafka.Producer(settings)
        for _ in range(3000):
            producer.produce("t", bytes(20000), on_delivery=lambda error, _: errors.append(error))
        producer.flush(harness.WAIT_S)
        self.assertEqual(errors, [None] * 3000)
        with contextlib.closing(
            confluent_kafka.Consumer({**settings, "group.id": "g", "auto.offset.reset": "earliest"})
        ) as consumer:
            consumer.subscribe(["t"])
            for _ in range(6000):
                self.assertEqual(len(consumer.poll(harness.WAIT_S)), 20000)
        self.assertEqual(
            len(
                self.cli(self.host, "consume", "t", "--from", "beginning", "--until-end", "--format", "%o").out.split()
            ),
            6000,
        )

    def produce_zeros(self, size, **options):
        partitions = [{"index": 0, "records": kafka_wire.batch([Record(bytes(size), key=b"k")], **options)}]
        with kafka_wire.Connection(self.host.kafka) as wire:
            response = wire.call(
                "Produce", 9, acks=-1, timeout_ms=60000, topic_data=[{"name": "t", "partition_data": partitions}]
            )
        return response["responses"][0]["partition_responses"][0]["error_code"]

    def test_the_memory_limits_a_decompressed_batch(self):
        self.start(128 * MB)
        self.cli(self.host, "topic", "create", "t")
        self.assertEqual(
            [self.produce_zeros(size * MB, codec=ZSTD) for size in (25, 26)], [Error.NONE, Error.MESSAGE_TOO_LARGE]
        )
        self.host.wait_log("limit_reached", option="node.memory_bytes_max")

    def test_a_stored_batch_beyond_the_memory_is_readable_but_not_compacted(self):
        self.start(1024 * MB)
        self.cli(self.host, "topic", "create", "t", "--config", "segment.bytes=1M")
        self.assertEqual(
            [self.produce_zeros(17 * MB, codec=ZSTD), self.produce_zeros(600000), self.produce_zeros(600000)],
            [Error.NONE] * 3,
        )
        self.host.stop()

        self.start(32 * MB, "broker.compaction_interval_ms=50")
        self.cli(self.host, "topic", "alter", "t", "--config", "cleanup.policy=compact", "--yes")
        harness.until(
            "a compaction ends", lambda: self.host.events("compaction_failed") or self.host.events("compacted")
        )
        self.assertIn("node.memory_bytes_max", str(self.host.events("compaction_failed")))
        self.assertEqual(
            self.cli(self.host, "consume", "t", "--from", "beginning", "--until-end", "--format", "%o").out.split(),
            ["0", "1", "2"],
        )

    def test_the_memory_limits_the_connections(self):
        self.start(32 * MB)
        for _ in range(600):
            self.enterContext(kafka_wire.Connection(self.host.kafka, source_address=CLIENTS[0]))
        self.assertIn("node.memory_bytes_max", self.host.wait_log("limit_reached", client="127.0.0.2")["option"])
        self.cli(self.host, "topic", "create", "t")
        harness.until(
            "512 connections, and a reserve", lambda: self.host.metric("streamit_client_connections") <= 512 + 32
        )

    def test_a_limit_that_acts_is_visible(self):
        self.start(32 * MB, "plugins.transport_kafka.connections_per_address_max=1")
        for _ in range(4):
            self.enterContext(kafka_wire.Connection(self.host.kafka, source_address=CLIENTS[0]))
        self.host.wait_metric('streamit_limit_reached_total{transport_kafka,option="connections_per_address_max"}', 3)
        self.host.wait_log("limit_reached", client="127.0.0.2", option="connections_per_address_max")
        self.assertEqual(len(self.host.events("limit_reached")), 1)
        self.assertIn(
            "127.0.0.2 was limited by connections_per_address_max", self.cli(self.host, "doctor", status=None).out
        )
        self.assertNotIn("127.0.0.2", self.host.get("/ready")[1])


class Full(PoolCase):
    """Each method that takes a client makes it hold a little more of one pool."""

    def connect(self, client):
        return self.enterContext(kafka_wire.Connection(self.host.kafka, source_address=client))

    def commit(self, client):
        rows = [{"partition_index": i, "committed_metadata": "m" * 2000} for i in range(PARTITIONS)]
        self.wires[client].call(
            "OffsetCommit", 7, group_id=f"g{next(self.serial)}", topics=[{"name": "t", "partitions": rows}]
        )

    def transactional_ids(self, client):
        for _ in range(100):
            self.wires[client].send(
                "InitProducerId", 1, transactional_id=f"{next(self.serial):0250}", transaction_timeout_ms=60000
            )
        for _ in range(100):
            self.wires[client].receive()

    def offsets_and_ids(self, client):
        self.commit(client)
        self.transactional_ids(client)

    def member(self, client):
        self.connect(client).send(
            "JoinGroup",
            3,
            group_id="members",
            session_timeout_ms=600000,
            rebalance_timeout_ms=600000,
            protocol_type="other",
            protocols=[{"name": "p", "metadata": bytes(100000)}],
        )

    def produce(self, client, records, partitions=range(PARTITIONS)):
        """True if all partitions have accepted the records."""
        rows = [{"index": i, "records": records} for i in partitions]
        response = self.wires[client].call(
            "Produce", 7, acks=-1, timeout_ms=200, topic_data=[{"name": "t", "partition_data": rows}]
        )
        return not any(result["error_code"] for result in response["responses"][0]["partition_responses"])

    def producers(self, client):
        # The last client of a partition pays for all its producers. With shared partitions, the share of that client
        # would be full before the pool.
        own = range(CLIENTS.index(client), PARTITIONS, len(CLIENTS))
        for _ in range(64):
            producer = self.wires[client].call("InitProducerId", 1, transactional_id=None)["producer_id"]
            records = kafka_wire.batch([b""], producer_id=producer, producer_epoch=0, base_sequence=0)
            if not self.produce(client, records, own):
                return

    def fetch(self, max_bytes, **more):
        rows = [{"partition": i, "partition_max_bytes": 30000} for i in range(PARTITIONS)]
        return {"max_bytes": max_bytes, "topics": [{"topic": "t", "partitions": rows}], **more}

    def session(self, client):
        self.connect(client).call("Fetch", 12, **self.fetch(1, session_epoch=0))

    def unread_responses(self, client):
        wire = self.connect(client)
        wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        for _ in range(6):
            wire.send("Fetch", 12, **self.fetch(MB))

    def unfinished_request(self, client):
        wire = self.connect(client)
        wire.socket.setblocking(False)
        wire.socket.send(struct.pack(">ihh", MB // 2, 0, 7) + bytes(MB // 2 - 100))

    def unfinished_calls(self, client):
        for _ in range(8):
            wire = self.enterContext(http2.Wire(self.host.server, source_address=client))
            wire.begin()
            wire.headers(1, http2.request("/streamit.v1.StreamIt/Produce"))
            wire.data(1, http2.message(bytes(60000), length=60001))

    def test_all_pools_full_at_once(self):
        total = 64 * MB
        self.start(total, "plugins.transport_kafka.stall_timeout_ms=0", "plugins.transport_grpc.stall_timeout_ms=0")
        self.cli(self.host, "topic", "create", "t", "--partitions", PARTITIONS)
        self.serial, self.wires = itertools.count(), {client: self.connect(client) for client in CLIENTS}
        for kind in 0, 1:
            harness.until(
                "a coordinator",
                lambda kind=kind: self.wires[CLIENTS[0]].call("FindCoordinator", 1, key="k", key_type=kind)[
                    "error_code"
                ]
                == Error.NONE,
            )
        before = self.anonymous_bytes()
        self.produce(CLIENTS[0], kafka_wire.batch([bytes(29000)]))
        pools = [
            ("broker", "group_bytes", self.member),
            ("broker", "retained_bytes", self.offsets_and_ids),
            ("broker", "producer_state_bytes", self.producers),
            ("transport_kafka", "fetch_session_bytes", self.session),
            ("transport_kafka", "call_bytes", self.unfinished_request),
            ("transport_grpc", "call_bytes", self.unfinished_calls),
        ]

        def value(name, plugin, resource):
            return self.host.metric(f'streamit_resource_{name}{{plugin="{plugin}",resource="{resource}"}}')

        def is_full(pool):  # the last eighth is a reserve, and a step may not fit before it
            return value("used", *pool) > 0.7 * value("limit", *pool) and value("refusals_total", *pool) > 0

        for client in CLIENTS * 8:
            self.unread_responses(client)
        for *pool, step in pools:
            for _ in range(40):
                for client in CLIENTS:
                    step(client)
                if is_full(pool):
                    break
        grown = self.anonymous_bytes() - before
        for *pool, _ in pools:
            print(*pool, f"holds {value('used', *pool) / MB:.1f} of {value('limit', *pool) / MB:.1f} MiB")
        print(f"the node has grown by {grown / MB:.1f} of {total // MB} MiB")
        self.assertEqual([pool for *pool, _ in pools if not is_full(pool)], [])
        if not harness.SANITIZED:
            self.assertLess(grown, total)


if __name__ == "__main__":
    harness.main()
