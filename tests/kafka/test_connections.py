#!/usr/bin/env tests/python
"""Frames, order, limits and TLS of the Kafka listener."""

import contextlib
import os
import random
import signal
import socket
import ssl
import struct
import time

import certificates
import harness
import kafka_wire
from kafka_wire import Error

SOFTWARE = {"client_software_name": "test", "client_software_version": "1.0"}
MB = 1 << 20


def header(key, version, correlation_id=7):
    return struct.pack(">hhih", key, version, correlation_id, -1)


def produce(values, acks=1, topic="t"):
    return {
        "acks": acks,
        "timeout_ms": 600000,
        "topic_data": [{"name": topic, "partition_data": [{"index": 0, "records": kafka_wire.batch(values)}]}],
    }


def fetch(offset=0, wait_ms=3600000):
    partition = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 64 * MB}
    return {
        "max_wait_ms": wait_ms,
        "min_bytes": 1,
        "max_bytes": 64 * MB,
        "topics": [{"topic": "t", "partitions": [partition]}],
    }


def offset_of(response):
    return response["responses"][0]["partition_responses"][0]["base_offset"]


def values_of(response):
    return [record.value for record in kafka_wire.records_of(response["responses"][0]["partitions"][0]["records"])]


class ConnectionCase(harness.TestCase):
    def start(self, *sets, config=harness.CONFIG, **options):
        self.host = self.node(
            sets=[*sets, *(f"plugins.transport_kafka.{key}={value}" for key, value in options.items())], config=config
        ).start()

    def connect(self, **options):
        return self.enterContext(kafka_wire.Connection(self.host.kafka, **options))

    def serves(self, connection):
        return connection.call("ApiVersions", 0)["error_code"] == Error.NONE

    def closed(self, reason, count=1):
        self.host.wait_metric(f'streamit_kafka_connections_closed_total{{reason="{reason}"}}', count)

    def holds_nothing(self):
        self.host.wait_metric("streamit_kafka_requests_in_flight", 0)
        self.host.wait_metric('streamit_resource_used{transport_kafka,resource="call_bytes"}', 0)


class Frames(ConnectionCase):
    def test_api_versions_in_every_version(self):
        self.start()
        connection = self.connect(client_id=None)
        for version in kafka_wire.versions("ApiVersions"):
            response = connection.call("ApiVersions", version, **(SOFTWARE if version >= 3 else {}))
            self.assertEqual(response["error_code"], Error.NONE)
            self.assertIn({"api_key": 18, "min_version": 0, "max_version": 5}, response["api_keys"])
        self.assertEqual(
            connection.call("ApiVersions", 3, client_software_name="a b", client_software_version="1")["error_code"],
            Error.INVALID_REQUEST,
        )
        own = connection.call("DescribeCluster", 0)["cluster_id"]
        for cluster, node, code in (
            (own, 1, Error.NONE),
            (own, 2, Error.REBOOTSTRAP_REQUIRED),
            ("other", 1, Error.REBOOTSTRAP_REQUIRED),
            (own, -1, Error.INVALID_REQUEST),
            (None, 1, Error.INVALID_REQUEST),
        ):
            self.assertEqual(
                connection.call("ApiVersions", 5, cluster_id=cluster, node_id=node, **SOFTWARE)["error_code"],
                code,
                (cluster, node),
            )

    def test_api_versions_that_is_too_new(self):
        self.start()
        connection = self.connect()
        for version in 6, 99:
            connection.send_frame(header(18, version) + b"\x00any body")
            self.assertEqual(
                connection.receive_frame(), struct.pack(">ihihhh", 7, Error.UNSUPPORTED_VERSION, 1, 18, 0, 5)
            )
        self.assertTrue(self.serves(connection))

    def test_a_thousand_requests_in_one_write(self):
        self.start()
        connection = self.connect()
        connection.socket.sendall(b"".join(connection.frame("ApiVersions", i % 3) for i in range(1000)))
        self.assertEqual({connection.receive()["error_code"] for _ in range(1000)}, {Error.NONE})
        self.holds_nothing()

    def test_one_byte_at_a_time(self):
        self.start()
        slow, other = self.connect(), self.connect()
        for byte in slow.frame("ApiVersions", 3, **SOFTWARE) + slow.frame("ApiVersions", 0):
            slow.socket.sendall(bytes([byte]))
            self.assertTrue(self.serves(other))  # the node reads the byte meanwhile
        self.assertEqual([slow.receive()["error_code"] for _ in range(2)], [Error.NONE, Error.NONE])

    def test_garbage_costs_only_its_own_connection(self):
        rng = random.Random(harness.seed())
        self.start()
        good = self.connect()
        for frame in (
            b"",
            b"\x00",
            header(18, 3),
            header(999, 0),
            header(-1, 0),
            header(1, 99),
            header(18, 0)[:-2] + b"\x7f\xff",
        ):
            bad = self.connect()
            bad.socket.sendall(bad.frame("ApiVersions", 0) + struct.pack(">i", len(frame)) + frame)
            self.assertEqual(bad.receive()["error_code"], Error.NONE, "the request before it is answered")
            self.assertTrue(bad.is_closed(), frame)
        self.closed("malformed", 4)
        self.closed("unsupported", 3)
        for row in good.call("ApiVersions", 0)["api_keys"]:
            for version in row["min_version"], row["max_version"]:
                with kafka_wire.Connection(self.host.kafka) as bad:
                    bad.send_frame(header(row["api_key"], version) + rng.randbytes(rng.randrange(200)))
        self.assertTrue(self.serves(good))
        self.holds_nothing()

    def test_oversized_frames(self):
        self.start(max_message_bytes=MB)
        for start in (
            struct.pack(">i", MB + 1),
            struct.pack(">i", -1),
            b"GET / HTTP/1.1\r\n\r\n",
            b"PRI * HTTP/2.0\r\n",
            b"\x16\x03\x01\x02\0",
        ):
            connection = self.connect()
            connection.socket.sendall(start)
            self.assertTrue(connection.is_closed())
        self.closed("too_large", 5)
        for reason in "exceeds max_message_bytes", "uses HTTP", "uses gRPC", "uses TLS":
            harness.until(f"the log has: {reason}", lambda reason=reason: reason in self.host.log_text())
        connection = self.connect()
        connection.send_frame(header(18, 0).ljust(MB, b"\x00"))
        self.assertFalse(connection.is_closed())


class Limits(ConnectionCase):
    def test_stalled_and_idle_connections_close(self):
        self.start(stall_timeout_ms=harness.EXPIRY_MS, connection_idle_ms=harness.EXPIRY_MS + 200)
        silent, partial, idle = self.connect(), self.connect(), self.connect()
        partial.socket.sendall(partial.frame("ApiVersions", 0) + struct.pack(">i", MB) + b"\x00")
        idle.send("ApiVersions", 0)
        self.assertEqual(
            [connection.receive()["error_code"] for connection in (partial, idle)], [Error.NONE, Error.NONE]
        )
        self.assertTrue(silent.is_closed() and partial.is_closed() and idle.is_closed())
        self.holds_nothing()

    def test_an_advertised_host_is_only_a_host(self):
        for wrong in "host:9092", "PLAINTEXT://host", "[::1]:9092", "a,b", "0.0.0.0", "::":
            result = self.daemon(*self.node(sets=[f"plugins.transport_kafka.advertised_host={wrong}"]).args()[1:])
            self.assertNotEqual(result.status, 0, wrong)
            self.assertIn("belongs in advertised_port", str(result.err))
        self.start(advertised_host="::1")

    def test_connections_of_one_address(self):
        self.start(connections_per_address_max=1)
        self.assertTrue(self.serves(self.connect()))
        self.assertTrue(self.connect().is_closed())
        self.assertTrue(self.serves(self.connect(source_address=("127.0.0.2", 0))))
        self.closed("connections_per_address_max")

    def test_a_client_that_does_not_read_is_not_read(self):
        self.start(requests_per_connection_max=8, stall_timeout_ms=0)
        deaf = self.connect()
        deaf.socket.settimeout(0.2)
        requests = deaf.frame("ApiVersions", 0) * 10000
        with self.assertRaises(TimeoutError):
            for _ in range(10000):
                deaf.socket.sendall(requests)
        self.assertLessEqual(self.host.metric("streamit_kafka_requests_in_flight"), 8)
        self.assertTrue(self.serves(self.connect()))
        deaf.close()
        self.holds_nothing()

    def test_a_client_beyond_its_share_waits_alone(self):
        self.start("node.client_share_percent=1", memory_bytes_max="400M", stall_timeout_ms=0)
        holder, waiter = self.connect(), self.connect()
        holder.socket.sendall(struct.pack(">i", 5 * MB))
        harness.until(
            "the frame is charged",
            lambda: self.host.metric(
                'streamit_resource_largest_holder{transport_kafka,resource="call_bytes",owner="127.0.0.1"}', 0
            )
            > 5 * MB,
        )
        waiter.send("ApiVersions", 0)
        self.assertTrue(self.serves(self.connect(source_address=("127.0.0.2", 0))))
        self.assertEqual(self.host.metric('streamit_kafka_requests_total{api="ApiVersions"}'), 1)
        holder.close()
        self.assertEqual(waiter.receive()["error_code"], Error.NONE)

    def test_one_frame_cannot_take_all_memory(self):
        self.start(memory_bytes_max="64M", stall_timeout_ms=0)
        connection = self.connect()
        connection.socket.sendall(struct.pack(">i", 16 * MB + 1) + header(18, 0))
        self.assertTrue(connection.is_closed())
        self.closed("too_large")

    def test_a_batch_may_exceed_the_memory_of_its_listener(self):
        self.start("node.memory_bytes_max=64M", "broker.max_message_bytes=50M", stall_timeout_ms=0)
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        value, consumer = bytes(12 * MB), self.connect()
        consumer.send("Fetch", 12, **fetch())
        self.host.wait_metric("streamit_kafka_requests_in_flight", 1)  # so the pool is not empty

        self.assertEqual(offset_of(self.connect().call("Produce", 9, **produce([value]))), 0)
        self.assertTrue(values_of(consumer.receive()) == [value])

        consumer.send_frame(header(18, 0) + bytes(5 * MB))
        self.assertTrue(consumer.is_closed(), "only Produce may be so large")
        self.holds_nothing()

    def test_oversized_requests_arrive_one_at_a_time(self):
        self.start("node.memory_bytes_max=128M", "broker.max_message_bytes=50M", stall_timeout_ms=0, poller_threads=1)
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        used = 'streamit_resource_used{transport_kafka,resource="call_bytes"}'
        holder, waiter, other = (self.connect(source_address=(f"127.0.0.{i}", 0)) for i in (1, 2, 3))
        holder.socket.sendall(struct.pack(">i", 25 * MB))
        harness.until("the frame is charged", lambda: self.host.metric(used) > 5 * MB)

        frame = waiter.frame("Produce", 9, **produce([bytes(6 * MB)]))
        waiter.socket.sendall(frame[:100])
        self.assertEqual(offset_of(other.call("Produce", 9, **produce([bytes(MB)]))), 0)
        self.assertLess(self.host.metric(used), 10 * MB)

        holder.close()
        waiter.socket.sendall(frame[100:])
        self.assertEqual(offset_of(waiter.receive()), 1)
        self.holds_nothing()

    def test_a_slow_oversized_request_yields_only_to_another(self):
        self.start("node.memory_bytes_max=128M", "broker.max_message_bytes=50M", stall_timeout_ms=harness.EXPIRY_MS)
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        request = produce([bytes(6 * MB)])
        holder = self.connect()
        holder.socket.sendall(holder.frame("ApiVersions", 0) + struct.pack(">i", 25 * MB))

        def trickle(seconds):
            for _ in range(int(seconds * 50)):
                holder.socket.sendall(b"\x00")
                time.sleep(0.02)

        past_deadline = harness.EXPIRY_MS / 1000 + 1.2  # the node checks once a second
        trickle(past_deadline)

        waiter = self.connect(source_address=("127.0.0.2", 0))
        self.assertTrue(self.serves(waiter))
        frame = waiter.frame("Produce", 9, **request)
        waiter.socket.sendall(frame[:100])
        with self.assertRaises(ConnectionError):
            trickle(5 * past_deadline)

        waiter.socket.sendall(frame[100:])
        self.assertEqual(offset_of(waiter.receive()), 0)
        self.closed("stalled")
        self.holds_nothing()

    def test_a_batch_beyond_the_memory_is_refused_alone(self):
        self.start("node.memory_bytes_max=32M", "broker.max_message_bytes=50M")
        self.cli(self.host, "topic", "create", "t", "--partitions", 3)
        request, connection = produce([b"before"]), self.connect()
        request["topic_data"][0]["partition_data"] += [
            {"index": 1, "records": kafka_wire.batch([bytes(7 * MB)])},
            {"index": 2, "records": kafka_wire.batch([bytes(100000)])},
        ]

        frames = [connection.frame("Produce", 9, **fields) for fields in (request, produce([b"behind"]))]
        connection.socket.sendall(b"".join(frames))
        rows = connection.receive()["responses"][0]["partition_responses"]
        self.assertEqual(
            [row["error_code"] for row in rows], [Error.NONE, Error.MESSAGE_TOO_LARGE, Error.NONE]
        )  # MESSAGE_TOO_LARGE
        self.assertIn("node.memory_bytes_max", rows[1]["error_message"])
        self.assertEqual(offset_of(connection.receive()), 1)
        self.host.wait_log("batch_too_large")
        self.holds_nothing()

    def test_a_batch_beyond_max_message_bytes_is_refused(self):
        self.start(max_message_bytes=MB, stall_timeout_ms=0)
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)

        for garbage in b"GET ", struct.pack(">i", 2 * MB) + header(18, 0):
            connection = self.connect()
            connection.call("ApiVersions", 0)
            response = connection.call("Produce", 9, **produce([bytes(MB)]))
            [row] = response["responses"][0]["partition_responses"]
            self.assertEqual(row["error_code"], Error.MESSAGE_TOO_LARGE)  # MESSAGE_TOO_LARGE
            self.assertIn("max_message_bytes", row["error_message"])
            self.assertGreaterEqual(offset_of(connection.call("Produce", 9, **produce([b"behind"]))), 0)

            connection.socket.sendall(garbage)
            self.assertTrue(connection.is_closed())
        self.holds_nothing()

    def test_requests_far_over_a_quota_wait_and_get_no_error(self):
        with open(self.path("node.cfg"), "wb") as file:
            file.write(
                harness.read(harness.CONFIG).replace(
                    b"broker: {", b'broker: { quotas: ( { client_id = "test"; requests_per_s = 100; } );', 1
                )
            )
        self.start("broker.quota_window_ms=100", config=self.path("node.cfg"))
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        calls = [
            ("Produce", 9, produce([b"x"])),
            ("Fetch", 12, fetch(wait_ms=0)),
            ("InitProducerId", 1, {"transactional_id": None}),
            ("ListOffsets", 5, {"topics": [{"name": "t", "partitions": [{"timestamp": -1}]}]}),
            ("DescribeClientQuotas", 0, {}),
            ("ElectLeaders", 1, {"topic_partitions": []}),
        ] * 25
        connections = [self.connect() for _ in calls]
        for connection, (api, version, fields) in zip(connections, calls):
            connection.send(api, version, **fields)
        for connection, call in zip(connections, calls):
            self.assertNotRegex(str(connection.receive()), r"'error_code': (?!NONE\b)", call)

    def test_a_produce_without_acks_that_waits_for_a_quota_survives_a_reset(self):
        with open(self.path("node.cfg"), "wb") as file:
            file.write(
                harness.read(harness.CONFIG).replace(
                    b"broker: {", b'broker: { quotas: ( { client_id = "test"; requests_per_s = 100; } );', 1
                )
            )
        self.start("broker.quota_window_ms=100", config=self.path("node.cfg"))
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        connections = [self.connect() for _ in range(160)]
        for connection in connections:
            connection.send("Produce", 9, **{**produce([b"x"]), "acks": 0})
        harness.until(
            "all requests have begun",
            lambda: self.host.metric('streamit_kafka_requests_total{api="Produce"}') == len(connections),
        )
        for connection in connections:
            connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.socket.close()
        reader = self.connect()
        harness.until(
            "all records are stored",
            lambda: len(values_of(reader.call("Fetch", 12, **fetch(wait_ms=0)))) == len(connections),
        )

    def test_the_node_limits_the_wait_of_a_fetch(self):
        self.start("broker.fetch_wait_max_ms=1")
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        self.assertEqual(values_of(self.connect().call("Fetch", 12, **fetch(wait_ms=2**31 - 1))), [])

    def test_a_long_response_needs_room_in_the_share(self):
        self.start(
            "broker.group_initial_rebalance_delay_ms=0",
            "broker.group_bytes_max=0",
            "node.client_share_percent=1",
            memory_bytes_max="400M",
            stall_timeout_ms=0,
        )
        member, holder = self.connect(), self.connect()

        def join():
            member.call("FindCoordinator", 1, key="g")
            response = member.call(
                "JoinGroup",
                3,
                group_id="g",
                session_timeout_ms=600000,
                rebalance_timeout_ms=600000,
                member_id="",
                protocol_type="x",
                protocols=[{"name": "p", "metadata": b""}],
            )
            return response["error_code"] == Error.NONE and {
                "group_id": "g",
                "generation_id": response["generation_id"],
                "member_id": response["member_id"],
            }

        ids = harness.until("the member has joined", join)
        assignment = b"x" * (3 * MB)
        self.assertEqual(
            member.call("SyncGroup", 2, **ids, assignments=[{"member_id": ids["member_id"], "assignment": assignment}])[
                "error_code"
            ],
            Error.NONE,
        )
        self.holds_nothing()
        holder.socket.sendall(struct.pack(">i", 3 * MB // 2))
        harness.until(
            "the frame is charged",
            lambda: self.host.metric('streamit_resource_used{transport_kafka,resource="call_bytes"}') > MB,
        )
        self.assertEqual(member.call("Heartbeat", 2, **ids)["error_code"], Error.NONE)
        with self.assertRaises(kafka_wire.Closed):
            member.call("SyncGroup", 2, **ids)
        harness.until("the log names the option", lambda: "memory_bytes_max = " in self.host.log_text())
        holder.close()
        self.holds_nothing()
        self.assertEqual(len(self.connect().call("SyncGroup", 2, **ids)["assignment"]), len(assignment))

    def test_a_small_request_cannot_ask_for_gigabytes(self):
        self.start(memory_bytes_max="32M")
        connection, count = self.connect(), 90000
        connection.send_frame(
            header(10, 4) + b"\x00\x00" + kafka_wire.uvarint(count + 1) + b"\x01" * count + b"\x00"
        )  # FindCoordinator
        self.assertTrue(connection.is_closed())
        self.holds_nothing()

    def test_an_unread_response_holds_no_reservation(self):
        self.start(stall_timeout_ms=0)
        deaf, count = self.connect(), 90000
        deaf.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        deaf.send_frame(
            header(10, 4) + b"\x00\x01" + kafka_wire.uvarint(count + 1) + b"\x01" * count + b"\x00"
        )  # 1 KiB for each key
        deaf.socket.recv(1)
        self.host.wait_metric('streamit_kafka_requests_total{api="FindCoordinator"}', 1)
        harness.until(
            "the rest is given back",
            lambda: self.host.metric('streamit_resource_used{transport_kafka,resource="call_bytes"}') < 60 * MB,
        )


class Order(ConnectionCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)

    def test_overlapping_requests_keep_their_order(self):
        connection = self.connect()
        frames = [
            connection.frame("Produce", 9, **produce([b"x" * (200000 if i % 100 == 7 else 10)], acks=(1, -1, 0)[i % 3]))
            for i in range(999)
        ]
        connection.socket.sendall(b"".join(frames) + connection.frame("Fetch", 12, **fetch(998, wait_ms=0)))
        self.assertEqual([offset_of(connection.receive()) for _ in range(666)], [i for i in range(999) if i % 3 != 2])
        self.assertEqual(len(values_of(connection.receive())), 1, "the Fetch has waited for the appends")

    def test_wide_requests_that_wait_for_turns_keep_their_order(self):
        wide = produce([b"x"], acks=0)
        wide["topic_data"][0]["partition_data"] *= 1100
        with kafka_wire.Connection(self.host.kafka) as gone:
            gone.socket.sendall(
                (gone.frame("Produce", 9, **wide) + gone.frame("Produce", 9, **produce([b"last"], acks=0))) * 8
            )
        self.host.wait_metric('streamit_topic_produced_records_total{topic="t"}', 8 * 1101)
        harness.until(
            "the last record can be read",
            lambda: values_of(self.connect().call("Fetch", 12, **fetch(8 * 1101 - 1))) == [b"last"],
        )
        self.holds_nothing()

    def test_a_producer_may_close_after_its_last_request(self):
        with kafka_wire.Connection(self.host.kafka) as connection:
            connection.socket.sendall(
                b"".join(connection.frame("Produce", 9, **produce([b"x"], acks=0)) for _ in range(500))
            )
        self.host.wait_metric('streamit_topic_produced_records_total{topic="t"}', 500)

    def test_a_waiting_fetch_ends_with_its_connection_or_the_node(self):
        gone, pipelined, staying = self.connect(), self.connect(), self.connect()
        for connection in gone, pipelined, staying:
            connection.send("Fetch", 12, **fetch())
        pipelined.send("ApiVersions", 0)
        self.host.wait_metric("streamit_fetch_parked", 3)
        gone.close()
        pipelined.close()
        self.host.wait_metric("streamit_fetch_parked", 1)
        self.assertEqual(self.host.stop(), 0)
        self.assertEqual(values_of(staying.receive()), [])
        self.assertTrue(staying.is_closed())


class Unread(ConnectionCase):
    def test_unread_records_shrink_only_the_responses_of_their_client(self):
        self.start(unread_bytes_per_client_max="32M", stall_timeout_ms=0)
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        self.cli(
            self.host, "produce", "t", "--size", 500000, "--count", 48, "--batch-bytes", 600000
        )  # a batch begins at each offset
        deaf, waiter = self.connect(), self.connect()
        deaf.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        deaf.send("Fetch", 12, **fetch())
        harness.until(
            "the response is charged",
            lambda: self.host.metric('streamit_resource_largest_holder{transport_kafka,resource="unread_bytes"}', 0)
            > 14 * MB,
        )
        self.assertIn(len(values_of(waiter.call("Fetch", 12, **fetch(40)))), (1, 2, 3))
        self.assertEqual(
            len(values_of(self.connect(source_address=("127.0.0.2", 0)).call("Fetch", 12, **fetch(40)))), 8
        )
        deaf.close()
        harness.until(
            "the client gets all records again", lambda: len(values_of(waiter.call("Fetch", 12, **fetch(40)))) == 8
        )
        self.holds_nothing()

    def test_an_unread_response_keeps_few_files_open(self):
        self.start(unread_bytes_per_client_max="64M", stall_timeout_ms=0)
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        self.cli(self.host, "produce", "t", "--size", 500000, "--count", 24)
        self.cli(self.host, "topic", "create", "small", "--partitions", 260)
        deaf, reader = self.connect(), self.connect()
        rows = [{"index": i, "records": kafka_wire.batch([b"x"])} for i in range(260)]
        reader.call("Produce", 9, acks=-1, timeout_ms=3600000, topic_data=[{"name": "small", "partition_data": rows}])
        small = {"topic": "small", "partitions": [{"partition": i, "partition_max_bytes": MB} for i in range(260)]}
        both = fetch()
        both["topics"].append(small)
        deaf.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        deaf.send("Fetch", 12, **both)
        harness.until(
            "the response is charged",
            lambda: self.host.metric('streamit_resource_largest_holder{transport_kafka,resource="unread_bytes"}', 0)
            > 10 * MB,
        )
        answer = reader.call("Fetch", 12, topics=[small])
        self.assertEqual(
            [kafka_wire.records_of(row["records"])[0].value for row in answer["responses"][0]["partitions"]],
            [b"x"] * 260,
        )
        self.assertEqual(
            reader.call("DeleteTopics", 4, topic_names=["small"])["responses"][0]["error_code"], Error.NONE
        )
        harness.until(
            "the unread response keeps no file of the topic open",
            lambda: len(os.listdir(f"/proc/{self.host.process.pid}/fd")) < 260,
        )


class Secured(ConnectionCase):
    def setUp(self):
        super().setUp()
        self.ca = certificates.Authority(self.path("ca"))

    def test_tls_and_its_reload(self):
        self.start(*self.ca.sets("transport_kafka"))
        plain = self.connect()
        with self.assertRaises(kafka_wire.Closed):
            self.serves(plain)
        old = self.connect(tls=self.ca.context())
        old.socket.sendall(b"".join(old.frame("ApiVersions", 0) for _ in range(1000)))
        self.assertEqual({old.receive()["error_code"] for _ in range(1000)}, {Error.NONE})
        old.send_frame(header(18, 0).ljust(MB, b"\x00"))
        self.assertFalse(old.is_closed())
        renewed = ssl.PEM_cert_to_DER_cert(harness.read(self.ca.node().certificate).decode())
        self.host.process.send_signal(signal.SIGHUP)
        self.host.wait_log("reloaded")
        self.assertEqual(self.connect(tls=self.ca.context()).socket.getpeercert(True), renewed)
        self.assertTrue(self.serves(old))

    def test_a_user_cannot_take_all_connections_of_its_address(self):
        with open(self.path("node.cfg"), "wb") as file:
            file.write(
                harness.read(harness.CONFIG).replace(
                    b"plugins: {", b'plugins: { auth_acl: { superusers = [ "Cert:eve" ]; };'
                )
            )
        self.start(
            "broker.auth=auth_acl",
            *self.ca.sets("transport_kafka", client_certificate="accept"),
            config=self.path("node.cfg"),
            connections_max=8,
            poller_threads=1,
        )
        eve, bob = (self.ca.context(self.ca.client(name)) for name in ("eve", "bob"))
        idle, first = self.connect(tls=bob), self.connect(tls=eve)
        self.assertTrue(self.serves(idle))
        first.call(
            "CreateTopics", 7, topics=[{"name": "t", "num_partitions": 1, "replication_factor": 1}], timeout_ms=600000
        )
        for connection in [first] + [self.connect(tls=eve) for _ in range(6)]:
            connection.socket.sendall(connection.frame("ApiVersions", 0) + connection.frame("Fetch", 12, **fetch()))
            connection.receive()
        self.assertTrue(self.serves(self.connect(tls=bob)) and self.serves(idle))

    def test_a_request_that_waits_for_the_audit_log_is_logged(self):
        with open(self.path("node.cfg"), "wb") as file:
            file.write(
                harness.read(harness.CONFIG).replace(
                    b"plugins: {", b'plugins: { auth_acl: { superusers = [ "Cert:root" ]; };'
                )
            )
        self.start(
            "broker.auth=auth_acl",
            "node.audit_bytes_per_client_max=256K",
            *self.ca.sets("transport_kafka", client_certificate="accept"),
            config=self.path("node.cfg"),
        )
        root = self.connect(tls=self.ca.context(self.ca.client("root")))
        root.send("DeleteGroups", 0, groups_names=[f"{i:0200}" for i in range(5000)])
        self.host.wait_log("request_delayed", api="DeleteGroups", principal="Cert:root")

    def test_connections_without_credentials_take_no_memory_of_users(self):
        with open(self.path("node.cfg"), "wb") as file:  # anonymous clients may also read the metrics
            file.write(
                harness.read(harness.CONFIG).replace(
                    b"plugins: {", b'plugins: { auth_acl: { superusers = [ "Cert:root" ]; anonymous = "allow"; };'
                )
            )
        self.start(
            "broker.auth=auth_acl",
            *self.ca.sets("transport_kafka", client_certificate="accept"),
            config=self.path("node.cfg"),
            memory_bytes_max="4M",
            stall_timeout_ms=0,
        )
        context = self.ca.context()
        for size in [65536] * 32 + [16384] * 130:  # together more than memory_bytes_max
            stranger = self.connect(tls=context)
            self.assertEqual(stranger.call("SaslHandshake", 1, mechanism="PLAIN")["error_code"], Error.NONE)
            stranger.socket.sendall(struct.pack(">i", size))
        harness.until(
            "their share is used up",
            lambda: self.host.metric('streamit_resource_used{transport_kafka,resource="unauthenticated_call_bytes"}')
            > 4 * MB - 17000,
        )
        self.holds_nothing()
        self.assertTrue(self.serves(self.connect(tls=context)))
        for size in 1300, 16500:  # the sizes of a usual and of the longest token
            login = self.connect(tls=context)
            login.call("SaslHandshake", 1, mechanism="PLAIN")
            self.assertEqual(
                login.call("SaslAuthenticate", 1, auth_bytes=b"x" * size)["error_code"],
                Error.SASL_AUTHENTICATION_FAILED,
            )  # SASL_AUTHENTICATION_FAILED
        anonymous, root = self.connect(tls=context), self.connect(tls=self.ca.context(self.ca.client("root")))
        for connection, size in ((anonymous, 30000), (root, 3 * MB)):
            connection.send_frame(header(18, 0).ljust(size, b"\x00"))
            self.assertFalse(connection.is_closed())

    def test_without_credentials_a_client_gets_nothing(self):
        with open(self.path("node.cfg"), "wb") as file:
            file.write(
                harness.read(harness.CONFIG).replace(
                    b"plugins: {", b'plugins: { auth_acl: { superusers = [ "Cert:root" ]; };'
                )
            )
        self.start(
            "broker.auth=auth_acl",
            *self.ca.sets("transport_kafka", client_certificate="accept"),
            config=self.path("node.cfg"),
        )
        root = self.connect(tls=self.ca.context(self.ca.client("root")))
        self.assertEqual(len(root.call("Metadata", 1, topics=[])["brokers"]), 1)
        context = self.ca.context()
        served = {row["api_key"] for row in root.call("ApiVersions", 0)["api_keys"]}
        for api in kafka_wire.APIS.values():
            if api.key in served and not api.name.startswith(("ApiVersions", "Sasl")):
                stranger = self.connect(tls=context)
                self.assertTrue(self.serves(stranger))
                stranger.send(api.name, api.versions[-1])
                self.assertTrue(stranger.is_closed(), api.name)
        stranger = self.connect(tls=context)
        with contextlib.suppress(OSError):
            stranger.send_frame(header(18, 0).ljust(65537, b"\x00"))
        self.assertTrue(stranger.is_closed())
        with self.assertRaises(OSError):  # a failed write must not affect another connection
            stranger.send_frame(bytes(3 * MB))
        root.send_frame(header(18, 0).ljust(65537, b"\x00"))
        self.assertFalse(root.is_closed())


if __name__ == "__main__":
    harness.main()
