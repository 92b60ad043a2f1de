#!/usr/bin/env tests/python
"""Both protocols of transactions on the wire, the requests of tools, and librdkafka."""

import contextlib
import copy
import queue
import socket
import struct
import threading

import confluent_kafka
import offsets_case
from offsets_case import harness, kafka_wire

from kafka_transactions import Producer, codes, settled, visible  # offsets_case has set the path
from kafka_wire import Error

LATEST = -1


class KafkaTransactionCase(offsets_case.OffsetsCase):
    def producer(self, new, name="id", **fields):
        return Producer(self.wire, name, new).start(**fields)

    def connection(self):
        return self.enterContext(kafka_wire.Connection(self.host.kafka))

    def topic_id(self):
        return self.wire.call("Metadata", 12, topics=[{"name": "t"}])["topics"][0]["topic_id"]

    def read(self, partition=0, version=12, level=1):
        topics = [
            {
                "topic": "t",
                "topic_id": self.topic_id(),
                "partitions": [{"partition": partition, "partition_max_bytes": 1 << 20}],
            }
        ]

        def known():
            row = self.wire.call("Fetch", version, isolation_level=level, topics=topics)["responses"][0]["partitions"][
                0
            ]
            return row["last_stable_offset"] >= 0 and row

        return harness.until("the last stable offset is known", known)

    def end_offset(self, level, version=7):
        topics = [{"name": "t", "partitions": [{"timestamp": LATEST}]}]
        return self.wire.call("ListOffsets", version, isolation_level=level, topics=topics)["topics"][0]["partitions"][
            0
        ]["offset"]

    def pending(self):
        """The offset of partition 0 and its error code, with require_stable."""
        answer = settled(
            self.wire,
            "OffsetFetch",
            7,
            group_id="g",
            require_stable=True,
            topics=[{"name": "t", "partition_indexes": [0]}],
        )
        return answer["topics"][0]["partitions"][0]["committed_offset"], codes(answer)[0]

    def wait_offset(self, offset):
        harness.until(f"offset {offset} is committed", lambda: self.pending() == (offset, Error.NONE))


class Wire(KafkaTransactionCase):
    def test_partitions_are_checked_without_a_coordinator(self):
        self.start(t=1)
        topics = [{"name": "t", "partitions": [0, 1]}]
        answer = self.wire.call("AddPartitionsToTxn", 3, v3_and_below_transactional_id="id", v3_and_below_topics=topics)
        self.assertEqual(codes(answer), [Error.OPERATION_NOT_ATTEMPTED, Error.UNKNOWN_TOPIC_OR_PARTITION])

    def test_both_protocols(self):
        self.start(t=2)
        self.assertEqual(self.commit(("t", 0, 0)), [Error.NONE])
        self.check_feature()
        self.check_every_version()
        self.check_errors()
        self.check_a_session()
        self.check_delayed_requests()
        self.check_tools()
        expected = visible(self.read())
        self.restart()
        self.assertEqual(visible(self.read()), expected)

    def check_feature(self):
        features = [
            ("metadata.version", 25, 25),
            ("group.version", 0, 1),
            ("transaction.version", 0, 2),
            ("share.version", 0, 2),
        ]
        for version, supported in (3, features[:1]), (4, features):
            answer = self.wire.call("ApiVersions", version, client_software_name="test", client_software_version="1")
            self.assertEqual(
                [(row["name"], row["min_version"], row["max_version"]) for row in answer["supported_features"]],
                supported,
            )
            self.assertEqual(
                (answer["finalized_features"], answer["finalized_features_epoch"]),
                (
                    [
                        {"name": name, "max_version_level": level, "min_version_level": level}
                        for name, _, level in features
                    ],
                    1,
                ),
            )

    def check_every_version(self):
        """The transactions with an even version of Produce are committed."""
        producer, topic_id = self.producer(False), self.topic_id()
        for version in range(3, 14):
            producer.new, commit = version >= 12, version % 2 == 0
            old = min(version - 3, 4)
            self.assertEqual(
                producer.find(1 + version % 6) + producer.init(version=version % 6), [Error.NONE, Error.NONE]
            )
            if not producer.new:
                self.assertEqual(
                    producer.add(("t", 0), version=version % 4) + producer.add_group("g", version=old),
                    [Error.NONE, Error.NONE],
                )
            epoch, start = producer.epoch, self.end_offset(0)
            self.assertEqual(producer.produce("t", 0, b"%d" % version, topic_id, version=version), [Error.NONE])
            self.assertEqual(
                producer.commit_offsets("g", ("t", 0, version), version=5 if producer.new else old), [Error.NONE]
            )
            self.assertEqual(
                (self.end_offset(1), self.end_offset(0), self.pending()),
                (start, start + 1, (-1, Error.UNSTABLE_OFFSET_COMMIT)),
            )
            self.assertEqual(producer.end(commit, version=5 if producer.new else old), [Error.NONE])
            self.assertEqual(producer.epoch, epoch + producer.new)
            producer.wait_ended()
            self.wait_offset(0 if version == 3 else version - version % 2)
        for version in kafka_wire.versions("Fetch"):
            self.assertEqual(visible(self.read(version=version)), [b"4", b"6", b"8", b"10", b"12"])
        self.assertIsNone(self.read(level=0)["aborted_transactions"])

    def check_errors(self):
        zombie = self.producer(False)
        producer = self.producer(False)
        self.assertEqual(
            [zombie.init(version=version, **zombie.names()) for version in (3, 4)],
            [[Error.INVALID_PRODUCER_EPOCH], [Error.PRODUCER_FENCED]],
        )
        for version, code in (1, Error.INVALID_PRODUCER_EPOCH), (2, Error.PRODUCER_FENCED):
            self.assertEqual(
                zombie.add(("t", 0), version=version)
                + zombie.add_group("g", version=version)
                + zombie.end(True, version=version),
                [code] * 3,
            )
        self.assertEqual(
            zombie.produce("t", 0, b"x") + zombie.commit_offsets("g", ("t", 0, 1)),
            [Error.INVALID_PRODUCER_EPOCH, Error.INVALID_PRODUCER_EPOCH],
        )
        zombie.id = "unknown"
        self.assertEqual(
            zombie.produce("t", 0, b"x") + zombie.commit_offsets("g", ("t", 0, 1)) + zombie.end(True),
            [Error.INVALID_PRODUCER_ID_MAPPING] * 3,
        )
        self.assertEqual(
            [producer.produce("t", 0, b"x", version=version) for version in (10, 11)],
            [[Error.INVALID_TXN_STATE], [Error.TRANSACTION_ABORTABLE]],
        )
        self.assertEqual(
            [producer.commit_offsets("g", ("t", 0, 1), version=version) for version in (3, 4)],
            [[Error.INVALID_TXN_STATE], [Error.TRANSACTION_ABORTABLE]],
        )
        self.assertEqual(
            producer.produce("t", 0, b"x", acks=1) + producer.produce("t", 0, b"x", transactional_id=None),
            [Error.INVALID_REQUIRED_ACKS, Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED],
        )
        self.assertEqual(
            producer.add(("t", 0), ("t", 2), ("missing", 0), ("__consumer_offsets", 0)),
            [
                Error.OPERATION_NOT_ATTEMPTED,
                Error.UNKNOWN_TOPIC_OR_PARTITION,
                Error.UNKNOWN_TOPIC_OR_PARTITION,
                Error.INVALID_TOPIC_EXCEPTION,
            ],
        )
        self.assertEqual(producer.add_group("") + producer.end(True), [Error.INVALID_GROUP_ID, Error.INVALID_TXN_STATE])
        self.assertEqual(
            [producer.init(transaction_timeout_ms=ms) for ms in (0, -1, 3600001)],
            [[Error.INVALID_TRANSACTION_TIMEOUT]] * 3,
        )
        self.assertEqual(producer.init(transactional_id="x" * 256), [Error.INVALID_REQUEST])
        self.host.wait_log("transaction_refused")
        self.assertEqual(
            producer.add_group("g") + producer.commit_offsets("g", ("t", 0, 1), ("t", 2, 1)),
            [Error.NONE, Error.UNKNOWN_TOPIC_OR_PARTITION, Error.UNKNOWN_TOPIC_OR_PARTITION],
        )
        self.assertEqual(
            producer.commit_offsets("missing", ("t", 0, 1), member_id="m", generation_id_or_member_epoch=1),
            [Error.ILLEGAL_GENERATION],
        )
        self.assertEqual(
            producer.end(False) + [producer.end(True, version=version)[0] for version in (3, 4, 5)],
            [Error.NONE, Error.UNKNOWN_PRODUCER_ID, Error.UNKNOWN_PRODUCER_ID, Error.UNKNOWN_PRODUCER_ID],
        )
        plain = [{"name": "t", "partition_data": [{"index": 1, "records": kafka_wire.batch([b"plain"])}]}]
        self.assertEqual(
            codes(self.wire.call("Produce", 9, transactional_id="", acks=1, topic_data=plain)), [Error.NONE]
        )

    def check_a_session(self):
        producer, offset = self.producer(True), self.end_offset(0)
        producer.write("t", 0, b"aborted")
        reader, topics = self.connection(), [
            {"topic": "t", "partitions": [{"fetch_offset": offset, "partition_max_bytes": 1 << 20}]}
        ]
        answer = reader.call("Fetch", 12, isolation_level=1, session_epoch=0, topics=topics)
        self.assertEqual(answer["responses"][0]["partitions"][0]["records"], b"")
        reader.send(
            "Fetch",
            12,
            isolation_level=1,
            session_id=answer["session_id"],
            session_epoch=1,
            min_bytes=1,
            max_wait_ms=300000,
        )
        producer.end(False)
        row = reader.receive()["responses"][0]["partitions"][0]
        self.assertEqual(
            (row["aborted_transactions"], row["last_stable_offset"], len(kafka_wire.batches_of(row["records"]))),
            ([{"producer_id": producer.producer_id, "first_offset": offset}], offset + 2, 2),
        )

    def check_delayed_requests(self):
        """Requests on an abandoned connection arrive in the next transaction, even twice."""
        for new in (False, True):
            producer, abandoned = self.producer(new), self.connection()
            producer.write("t", 1, b"committed")
            delayed = b"".join(
                abandoned.frame("EndTxn", 5 if new else 1, committed=True, **producer.names()) for _ in range(2)
            )
            self.assertEqual(producer.end(True), [Error.NONE])
            producer.write("t", 1, b"aborted")
            abandoned.socket.sendall(delayed)
            self.assertEqual(
                [abandoned.receive()["error_code"] for _ in range(2)],
                [Error.NONE, Error.NONE]
                if new
                else [Error.COORDINATOR_LOAD_IN_PROGRESS, Error.COORDINATOR_LOAD_IN_PROGRESS],
            )
            self.assertEqual((producer.state()["transaction_state"], producer.end(False)), ("Ongoing", [Error.NONE]))
            producer.wait_ended()
        self.assertEqual(visible(self.read(1)), [b"plain", b"committed", b"committed"])

    def check_tools(self):
        offset, producers = self.end_offset(0), [
            self.producer(True, f"tool-{i}") for i in range(6)
        ]  # more than a first visit takes
        for producer in producers:
            producer.write("t", 0, b"open")
        first = producers[0]
        first.write("t", 1, b"open")

        def listed(**fields):
            answer = settled(self.wire, "ListTransactions", 2, **fields)
            return answer["error_code"] or sorted(row["transactional_id"] for row in answer["transaction_states"])

        names = [producer.id for producer in producers]
        self.assertEqual(
            (listed(), listed(duration_filter=0), listed(duration_filter=3600000)), (["id", *names], names, [])
        )
        self.assertEqual(
            (listed(state_filters=["CompleteAbort", "other"]), listed(state_filters=["other"])), (["id"], [])
        )
        self.assertEqual(listed(producer_id_filters=[first.producer_id, 1, 2]), [first.id])
        self.assertEqual(
            [
                listed(transactional_id_pattern=text)
                for text in ("tool-[01]", "tool", "(", "(.*.*.*.*.*.*.*.*.*.*.*.*)*[xy]")
            ],
            [names[:2], [], Error.INVALID_REGULAR_EXPRESSION, []],
        )
        state = first.state()
        self.assertEqual(
            (state["producer_id"], state["transaction_timeout_ms"], state["topics"]),
            (first.producer_id, 600000, [{"topic": "t", "partitions": [0, 1]}]),
        )
        self.assertEqual(
            codes(settled(self.wire, "DescribeTransactions", 0, transactional_ids=["missing", "", "id"])),
            [Error.TRANSACTIONAL_ID_NOT_FOUND, Error.INVALID_REQUEST, Error.NONE],
        )
        answer = self.wire.call("DescribeProducers", 0, topics=[{"name": "t", "partition_indexes": [2, 0]}])
        starts = {
            row["producer_id"]: row["current_txn_start_offset"]
            for row in answer["topics"][0]["partitions"][1]["active_producers"]
        }
        self.assertEqual(
            (codes(answer), [starts[producer.producer_id] - offset for producer in producers]),
            ([Error.UNKNOWN_TOPIC_OR_PARTITION, Error.NONE], list(range(6))),
        )
        self.assertEqual(
            {row["coordinator_epoch"] for row in answer["topics"][0]["partitions"][1]["active_producers"]}, {0}
        )

        marker = {
            "producer_id": first.producer_id,
            "producer_epoch": first.epoch,
            "topics": [{"name": "t", "partition_indexes": [0]}],
        }
        self.assertEqual(
            codes(
                self.wire.call("WriteTxnMarkers", 1, markers=[{**marker, "transaction_result": True}, marker, marker])
            ),
            [Error.INVALID_REQUEST, Error.NONE, Error.INVALID_TXN_STATE],
        )
        first.wait_ended()
        self.assertEqual(self.end_offset(1), offset + 1)
        self.assertEqual(
            copy.copy(first).end(True) + first.end(False), [Error.PRODUCER_FENCED, Error.NONE]
        )  # as after a timeout, an abort lets it continue
        first.write("t", 0, b"open")


class Proxy:
    """Passes the connections of a client on. It can hold back the next EndTxn, and cut the client off from that
    connection."""

    END_TXN = struct.pack(">h", kafka_wire.APIS["EndTxn"].key)

    def __init__(self):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port, self.target = self.listener.getsockname()[1], None
        self.holds, self.held, self.answers = False, None, queue.Queue()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def _accept(self):
        while True:
            try:
                client = self.listener.accept()[0]
            except OSError:
                return
            server = kafka_wire.Connection(self.target)
            for direction in (self._requests, self._responses):
                threading.Thread(target=direction, args=(client, server), daemon=True).start()

    def _requests(self, client, server):
        with contextlib.suppress(OSError), client, client.makefile("rb") as source:
            while size := source.read(4):
                frame = source.read(int.from_bytes(size, "big"))
                if self.holds and frame.startswith(self.END_TXN):
                    self.holds, self.held = False, (server, frame)
                    client.shutdown(socket.SHUT_RDWR)
                    return
                server.send_frame(frame)
            server.socket.shutdown(socket.SHUT_WR)

    def _responses(self, client, server):
        with contextlib.suppress(OSError), server:
            while frame := server.receive_frame():
                if self.held and self.held[0] is server:
                    self.answers.put(kafka_wire.decode_response("EndTxn", 1, frame)[1]["error_code"])
                    return
                client.sendall(len(frame).to_bytes(4, "big") + frame)

    def release(self):
        """Send the EndTxn. @return its error code"""
        self.held[0].send_frame(self.held[1])
        return self.answers.get(timeout=harness.WAIT_S)


class Librdkafka(KafkaTransactionCase):
    def test_a_reused_sequence_fails_one_transaction(self):
        self.start(t=1)
        config = {"bootstrap.servers": self.host.kafka, "log_level": 0}
        producer = confluent_kafka.Producer(
            {**config, "transactional.id": "id", "transaction.timeout.ms": 600000, "retry.backoff.ms": 1}
        )
        producer.list_topics("t", harness.WAIT_S)
        producer.init_transactions(harness.WAIT_S)

        def write(value):
            producer.begin_transaction()
            producer.produce("t", value, partition=0)
            self.assertEqual(producer.flush(harness.WAIT_S), 0)

        write(b"aborted")
        abandoned = Producer(self.wire, "id", False)  # a batch that was stored without the client's knowledge
        state = abandoned.state()
        abandoned.producer_id, abandoned.epoch, abandoned.sequences["t", 0] = (
            state["producer_id"],
            state["producer_epoch"],
            1,
        )
        self.assertEqual(abandoned.produce("t", 0, b"abandoned"), [Error.NONE])
        producer.abort_transaction(harness.WAIT_S)
        write(b"refused")
        with self.assertRaises(confluent_kafka.KafkaException) as caught:
            producer.commit_transaction(harness.WAIT_S)
        self.assertTrue(caught.exception.args[0].txn_requires_abort())
        producer.abort_transaction(harness.WAIT_S)
        write(b"committed")
        producer.commit_transaction(harness.WAIT_S)
        self.assertGreater(abandoned.state()["producer_epoch"], abandoned.epoch)
        consumer = confluent_kafka.Consumer(
            {**config, "group.id": "g", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
        )
        self.addCleanup(consumer.close)
        consumer.assign([confluent_kafka.TopicPartition("t", 0, 0)])
        self.assertEqual(consumer.poll(harness.WAIT_S).value(), b"committed")

    def test_a_delayed_commit_does_not_end_the_next_transaction(self):
        proxy = Proxy()
        self.addCleanup(proxy.close)
        self.start(
            f"plugins.transport_kafka.advertised_port={proxy.port}",
            "plugins.transport_kafka.advertised_host=127.0.0.1",
            t=1,
        )
        proxy.target = self.host.kafka
        config = {"bootstrap.servers": f"127.0.0.1:{proxy.port}", "log_level": 0, "reconnect.backoff.ms": 1}
        consumer = confluent_kafka.Consumer(
            {**config, "group.id": "g", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
        )
        self.addCleanup(consumer.close)
        producer = confluent_kafka.Producer(
            {**config, "transactional.id": "id", "transaction.timeout.ms": 600000, "retry.backoff.ms": 1}
        )
        producer.list_topics("t", harness.WAIT_S)
        producer.init_transactions(harness.WAIT_S)

        def write(value, offset):
            producer.begin_transaction()
            producer.produce("t", value, partition=0)
            producer.send_offsets_to_transaction(
                [confluent_kafka.TopicPartition("t", 0, offset)], consumer.consumer_group_metadata(), harness.WAIT_S
            )
            self.assertEqual(producer.flush(harness.WAIT_S), 0)

        write(b"first", 1)
        proxy.holds = True
        producer.commit_transaction(harness.WAIT_S)  # by a retry on another connection
        write(b"aborted", 2)
        self.assertEqual(proxy.release(), Error.COORDINATOR_LOAD_IN_PROGRESS)
        producer.abort_transaction(harness.WAIT_S)
        self.assertEqual(consumer.committed([confluent_kafka.TopicPartition("t", 0)], harness.WAIT_S)[0].offset, 1)
        write(b"last", 3)
        producer.commit_transaction(harness.WAIT_S)
        consumer.assign([confluent_kafka.TopicPartition("t", 0, 0)])
        self.assertEqual([consumer.poll(harness.WAIT_S).value() for _ in range(2)], [b"first", b"last"])

        write(b"fenced", 4)
        self.producer(False)
        with self.assertRaises(confluent_kafka.KafkaException) as caught:
            producer.commit_transaction(harness.WAIT_S)
        self.assertEqual(caught.exception.args[0].code(), confluent_kafka.KafkaError._FENCED)


if __name__ == "__main__":
    harness.main()
