#!/usr/bin/env tests/python
"""Debian's old kcat, confluent_kafka and kafka-python write and read records: with every codec, from compacted topics, and
while a leader is killed."""

import os
import shutil
import subprocess
import unittest

import cluster
import grpc_client
import harness
import kafka_wire
import record_batch
from kafka_wire import Error
from record_batch import Record

import confluent_kafka
import kafka

NEEDS_CLIENTS = unittest.skipUnless(shutil.which("kcat"), "needs kcat")
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]  # by their numbers
NOW = 1700000000000
WAIT_MS = int(harness.WAIT_S * 1000)


def sample(writer, codec):
    """Records that compress well, so that no client sends them uncompressed."""
    return [
        Record(
            b"%s %s %d " % (writer.encode(), codec.encode(), i) + b"x" * 2000,
            b"key-%d" % i,
            [(b"name", b"value")],
            NOW + i,
        )
        for i in range(5)
    ]


def contents(records):
    return [(record.offset, record.key, record.value, record.headers, record.timestamp) for record in records]


def kcat(node, *args, data=None):
    return subprocess.run(
        ["kcat", "-b", node.kafka, "-t", "t", "-p", "0", *args],
        input=data,
        stdout=subprocess.PIPE,
        timeout=harness.WAIT_S,
        check=True,
    ).stdout


def write_kcat(node, codec, records):
    kcat(
        node,
        "-P",
        "-X",
        f"compression.codec={codec}",
        "-K",
        "|",
        "-H",
        "name=value",
        data=b"".join(b"%s|%s\n" % (record.key, record.value) for record in records),
    )


def write_confluent(node, codec, records):
    producer = confluent_kafka.Producer({"bootstrap.servers": node.kafka, "compression.codec": codec})
    producer.list_topics("t", harness.WAIT_S)
    errors = []
    for record in records:
        producer.produce(
            "t",
            record.value,
            record.key,
            0,
            lambda error, _: errors.append(error),
            timestamp=record.timestamp,
            headers=[("name", b"value")],
        )
    producer.flush(harness.WAIT_S)
    assert errors == [None] * len(records), errors


def write_python(node, codec, records):
    producer = kafka.KafkaProducer(
        bootstrap_servers=node.kafka,
        compression_type=None if codec == "none" else codec,
        api_version=(2, 4),
        request_timeout_ms=WAIT_MS,
        max_block_ms=WAIT_MS,
        delivery_timeout_ms=2 * WAIT_MS,
    )
    for sent in [
        producer.send("t", record.value, record.key, [("name", b"value")], 0, record.timestamp) for record in records
    ]:
        sent.get(harness.WAIT_S)
    producer.close()


def write_grpc(node, codec, records):
    with grpc_client.Client(node) as client:
        assert not client.produce("t", 0, record_batch.encode(records, codec=CODECS.index(codec))).HasField("error")


def read_kcat(node, count):
    lines = kcat(
        node, "-C", "-o", "0", "-c", str(count), "-X", "check.crcs=true", "-f", "%o|%k|%s|%h|%T\n"
    ).splitlines()
    return [
        (int(offset), key, value, [tuple(headers.split(b"="))] if headers else [], int(time))
        for offset, key, value, headers, time in (line.split(b"|") for line in lines)
    ]


def read_confluent(node, count):
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": node.kafka,
            "group.id": "g",
            "enable.auto.commit": False,
            "check.crcs": True,
            "fetch.wait.max.ms": 10,
        }
    )
    consumer.assign([confluent_kafka.TopicPartition("t", 0, confluent_kafka.OFFSET_BEGINNING)])
    messages = consumer.consume(count, harness.WAIT_S)
    consumer.close()
    return [
        (
            each.offset(),
            each.key(),
            each.value(),
            [(name.encode(), value) for name, value in each.headers() or []],
            each.timestamp()[1],
        )
        for each in messages
    ]


def read_python(node, count):
    """Fetches one batch at a time, so that each batch begins a response."""
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=node.kafka,
        auto_offset_reset="earliest",
        max_partition_fetch_bytes=1,
        api_version=(2, 4),
        consumer_timeout_ms=WAIT_MS,
    )
    consumer.assign([kafka.TopicPartition("t", 0)])
    messages = [next(consumer) for _ in range(count)]
    consumer.close()
    return [
        (each.offset, each.key, each.value, [(name.encode(), value) for name, value in each.headers], each.timestamp)
        for each in messages
    ]


@NEEDS_CLIENTS
class OneNode(harness.TestCase):
    def begin(self, *sets, config):
        node = self.node(sets=sets).start()
        client = self.enterContext(grpc_client.Client(node))
        client.create("t", config=config)
        return node, client

    def check_readers(self, node, stored):
        for read in read_kcat, read_confluent, read_python:
            with self.subTest(read.__name__):
                self.assertEqual(read(node, len(stored)), contents(stored))

    def test_every_client_reads_every_codec_of_every_client(self):
        node, client = self.begin(config={"retention.ms": "-1"})
        for write in write_kcat, write_confluent, write_python, write_grpc:
            for number, codec in enumerate(CODECS):
                records, start = sample(write.__name__, codec), client.end("t", 0)
                write(node, codec, records)
                batches = kafka_wire.batches_of(client.fetch("t", 0, start).batches)
                self.assertEqual({batch.codec for batch in batches}, {number}, write.__name__)
                fields = slice(1, 4 if write is write_kcat else 5)  # kcat sets the time itself
                self.assertEqual(
                    [row[fields] for batch in batches for row in contents(batch.records)],
                    [row[fields] for row in contents(records)],
                )
        self.check_readers(node, client.read("t", 0))
        self.assertEqual(node.stop(), 0)

    def test_a_compacted_topic(self):
        node, client = self.begin(
            "broker.compaction_interval_ms=20",
            config={"cleanup.policy": "compact", "segment.bytes": "16384", "min.cleanable.dirty.ratio": "0.01"},
        )
        for i in range(60):  # the emptied batch of a producer stays, between gaps
            record = Record(os.urandom(1000).hex().encode(), b"live-%d" % i if i % 7 == 6 else b"old", timestamp=NOW)
            producer = {"producer_id": i, "producer_epoch": 0, "base_sequence": 0} if i % 3 else {}
            client.produce("t", 0, record_batch.encode([record], codec=i % len(CODECS), **producer))
        harness.until("the log is compacted", lambda: len(client.read("t", 0, sparse=True)) < 30)
        self.assertEqual(node.stop(), 0)
        node.sets.append("broker.compaction_interval_ms=3600000")  # all readers must see the same log
        client = self.enterContext(grpc_client.Client(node.start()))
        self.check_readers(node, client.read("t", 0, sparse=True))


def send_sequence(wire, producer, sequence):
    """Send one record of an idempotent producer to t-0, and return the error code."""
    records = kafka_wire.batch([b"x"], producer_id=producer, producer_epoch=0, base_sequence=sequence)
    topics = [{"name": "t", "partition_data": [{"records": records}]}]
    answer = wire.call("Produce", 9, acks=-1, timeout_ms=WAIT_MS, topic_data=topics)
    return answer["responses"][0]["partition_responses"][0]["error_code"]


@NEEDS_CLIENTS
class Failover(cluster.ClusterCase):
    def test_an_idempotent_producer_loses_and_repeats_nothing(self):
        nodes = self.cluster()
        nodes.start()
        nodes.wait_voters()
        self.cli(nodes.servers, "topic", "create", "--name", "t", "--partitions", 1, "--replication", 3)
        nodes.wait_in_sync("t")
        leader = nodes.leader("t", 0)
        self.check_hints(nodes, leader)
        producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": nodes.kafka,
                "enable.idempotence": True,
                "batch.num.messages": 10,
                "linger.ms": 0,
                "message.timeout.ms": 0,
                "log_level": 0,
            }
        )
        values, reports = [b"%d" % i for i in range(3000)], []

        def report(error, message):
            reports.append((error, message.offset(), message.value()))
            if len(reports) == 100:
                leader.kill()

        for value in values[:2000]:
            producer.produce("t", value, partition=0, on_delivery=report)
        while len(reports) < 100:
            producer.poll(harness.WAIT_S)
        for value in values[2000:]:
            producer.produce("t", value, partition=0, on_delivery=report)
        self.assertEqual(producer.flush(harness.WAIT_S), 0)
        self.assertEqual(reports, [(None, offset, value) for offset, value in enumerate(values)])
        successor = nodes.leader("t", 0)
        self.assertEqual([row[2] for row in read_confluent(successor, len(values))], values)
        with grpc_client.Client(successor) as client:
            self.assertEqual(client.end("t", 0), len(values))

    def test_a_node_becomes_the_leader_between_two_batches(self):
        nodes = self.cluster().start()
        nodes.wait_formed()
        self.cli(nodes.servers, "topic", "create", "t", "--partitions=1", "--replication=3")
        nodes.wait_in_sync("t")
        wires = {node: self.enterContext(kafka_wire.Connection(node.kafka)) for node in nodes.running}
        old = nodes.leader("t", 0)
        producer = wires[old].call("InitProducerId", 4, transactional_id=None)["producer_id"]

        def send(node, sequence):
            return send_sequence(wires[node], producer, sequence)

        harness.until("the leader takes a batch", lambda: send(old, 0) == Error.NONE)
        self.assertEqual({send(node, 1) for node in wires if node is not old}, {Error.NOT_LEADER_OR_FOLLOWER})
        self.assertEqual(old.stop(), 0)
        self.cli(nodes.servers, "produce", "t", data=b"the new leader serves\n")
        new = nodes.leader("t", 0)

        # Four more batches can be in flight. After them, the gap is real.
        self.assertEqual([send(new, sequence) for sequence in range(2, 6)], [Error.NOT_LEADER_OR_FOLLOWER] * 4)
        self.assertEqual(send(new, 2), Error.OUT_OF_ORDER_SEQUENCE_NUMBER)
        self.assertEqual([send(new, 1), send(new, 2)], [Error.NONE] * 2)

    def test_librdkafka_sends_a_batch_before_one_that_another_node_has_refused(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t", "--partitions=1")

        for software, hidden in [("librdkafka", 4), ("confluent-kafka-go", 4), ("apache-kafka-java", 0)]:
            with self.subTest(software), kafka_wire.Connection(node.kafka) as wire:
                wire.call("ApiVersions", 3, client_software_name=software, client_software_version="2.0.2")
                producer = wire.call("InitProducerId", 4, transactional_id=None)["producer_id"]
                self.assertEqual(send_sequence(wire, producer, 0), Error.NONE)

                codes = [send_sequence(wire, producer, 2) for _ in range(hidden + 1)]
                self.assertEqual(codes, [Error.NOT_LEADER_OR_FOLLOWER] * hidden + [Error.OUT_OF_ORDER_SEQUENCE_NUMBER])
                self.assertEqual([send_sequence(wire, producer, sequence) for sequence in (1, 2)], [Error.NONE] * 2)

    def test_librdkafka_stays_at_a_follower_although_it_knows_the_leader(self):
        nodes = self.cluster().start()
        nodes.wait_formed()
        self.cli(nodes.servers, "topic", "create", "t", "--partitions=1", "--replication=3")
        nodes.wait_in_sync("t")
        leader = nodes.leader("t", 0)
        follower = next(node for node in nodes.running if node is not leader)

        def connect(software):
            wire = self.enterContext(kafka_wire.Connection(follower.kafka))
            wire.call("ApiVersions", 3, client_software_name=software, client_software_version="2.0.2")
            return wire

        def named_leader(wire):
            topics = wire.call("Metadata", 9, topics=[{"name": "t"}])["topics"]
            return [partition["leader_id"] for topic in topics for partition in topic["partitions"]]

        def retry(wire):
            self.assertEqual(send_sequence(wire, -1, -1), Error.NOT_LEADER_OR_FOLLOWER)
            return named_leader(wire)

        java, moved, stuck = connect("apache-kafka-java"), connect("librdkafka"), connect("librdkafka")
        harness.until("the follower knows the leader", lambda: named_leader(java) == [leader.id])
        self.assertEqual([retry(java), retry(moved), retry(stuck)], [[leader.id]] * 3)

        # Only the client that keeps sending loses its routes, and its next request restores them.
        harness.until("a response names no leader", lambda: retry(stuck) == [-1])
        self.assertEqual([retry(java), named_leader(moved), retry(stuck)], [[leader.id]] * 3)
        follower.wait_log("producer_at_follower")

    def check_hints(self, nodes, leader):
        """A follower names the leader and its address."""
        follower = next(node for node in nodes.running if node is not leader)
        topics = [{"name": "t", "partition_data": [{"records": kafka_wire.batch([b"refused"])}]}]
        with kafka_wire.Connection(follower.kafka) as wire:

            def refusal():
                answer = wire.call("Produce", 10, acks=1, topic_data=topics)
                return answer if answer.get("node_endpoints") else None

            answer = harness.until("the follower knows the leader", refusal)
        row, (endpoint,) = answer["responses"][0]["partition_responses"][0], answer["node_endpoints"]
        self.assertEqual(
            (row["error_code"], row["current_leader"]["leader_id"]), (Error.NOT_LEADER_OR_FOLLOWER, leader.id)
        )
        self.assertEqual((endpoint["node_id"], f"{endpoint['host']}:{endpoint['port']}"), (leader.id, leader.kafka))


if __name__ == "__main__":
    harness.main()
