#!/usr/bin/env tests/python
"""One bit of a stored record flips. Whichever kind of reader comes first gets the records before it and not that one,
and the node records the corruption."""

import contextlib
import pathlib

import cluster
import grpc_client
import harness
import http_records
import kafka_queue
import kafka_wire
import racks
import receiver
from kafka_wire import Error
from mqtt_session_case import SessionCase

VALUES = [b'{"amount":%d}' % amount for amount in (100, 200, 300)]
NO_SCRUB = "plugins.storage_mmap.scrub_bytes_per_s=0"


def flip(node):
    """Change the second record of a node that is stopped."""
    path = pathlib.Path(node.segments("t", 0)[0])
    assert path.read_bytes().count(VALUES[1]) == 1
    path.write_bytes(path.read_bytes().replace(VALUES[1], VALUES[1].replace(b"2", b"3")))


def is_repaired(node):
    with contextlib.suppress(FileNotFoundError):  # the repair replaces files
        return any(VALUES[1] in harness.read(path) for path in node.segments("t", 0))
    return False


def values_of(data):
    return [record.value for record in kafka_wire.records_of(data)]


class Fixture(harness.TestCase):
    def fill(self, node):
        with grpc_client.Client(node) as client:
            for offset, value in enumerate(VALUES):
                self.assertEqual(client.produce("t", 0, [value]).base_offset, offset)

    def assert_recorded(self, node):
        line = node.wait_log("log_damaged")
        self.assertEqual((line["partition"], line["from_offset"], line["to_offset"]), ("t-0", 1, 2))


class OneNode(Fixture):
    def start(self, plugins=""):
        """Start a node whose topic "t" has the flipped bit, with these further plugins."""
        node = self.node(sets=[NO_SCRUB]).start()
        self.cli(node, "topic", "create", "t", "--partitions", 1)
        self.fill(node)
        self.assertEqual(node.stop(), 0)

        flip(node)
        node.config = harness.with_plugins(self.folder, plugins)
        return node.start()

    def test_kafka(self):
        node = self.start()
        wire = self.enterContext(kafka_wire.Connection(node.kafka))

        def fetch(offset):
            partition = {"fetch_offset": offset, "current_leader_epoch": -1, "partition_max_bytes": 1 << 20}
            topics = [{"topic": "t", "partitions": [partition]}]
            response = wire.call("Fetch", 11, replica_id=-1, max_bytes=1 << 20, topics=topics)
            (row,) = response["responses"][0]["partitions"]
            return row["error_code"], values_of(row["records"] or b"")

        self.assertEqual(fetch(0), (Error.NONE, VALUES[:1]))
        self.assertEqual(fetch(1), (Error.CORRUPT_MESSAGE, []))
        self.assertEqual(fetch(2), (Error.NONE, VALUES[2:]))
        self.assert_recorded(node)

    def test_grpc(self):
        node = self.start()
        with grpc_client.Client(node) as client:
            self.assertEqual(values_of(client.fetch("t", 0, 0).batches), VALUES[:1])
            self.assertEqual(client.fetch("t", 0, 1).error.code, grpc_client.pb.DATA_LOSS)
        self.assert_recorded(node)

    def test_http(self):
        node = self.start(http_records.instances())
        with contextlib.closing(http_records.Client(node)) as client:
            self.assertEqual(client.values("t", "offset=0")[1], 1)
            self.assertIn("DATA_LOSS", str(client.read("t", "offset=1").json))
        self.assert_recorded(node)

    def test_queue(self):
        node = self.start()
        self.assertEqual(kafka_queue.set_settings(node.kafka, "g", {"share.auto.offset.reset": "earliest"}), Error.NONE)
        with kafka_queue.Worker(node.kafka, "g", ["t"]) as worker:
            deliveries = harness.until("a delivery", worker.poll)
            self.assertEqual([delivery.value for delivery in deliveries], VALUES[:1])
        self.assert_recorded(node)

    def test_forwarder(self):
        target = receiver.Receiver(lambda request: 200)
        self.addCleanup(target.close)
        node = self.start(receiver.plugin(target.url, "t"))
        self.assert_recorded(node)
        self.assertEqual(target.wait_values(1), [{"amount": 100}])


class Mqtt(Fixture, SessionCase):
    def test_a_stored_session(self):
        self.begin(sets=[NO_SCRUB])
        self.device("pump", "t/#").leave()
        for value in VALUES:
            self.send("t/pump", value.decode())
        self.assertEqual(self.broker.stop(), 0)

        flip(self.broker)
        self.broker.start()
        self.gets(self.resumed("pump"), VALUES[0].decode())
        self.assert_recorded(self.broker)


class Replicas(Fixture, cluster.ClusterCase):
    def read_beside(self, corrupted):
        """A consumer in the rack of one replica gets the right records, and that replica is repaired."""
        brokers = self.cluster(sets=[NO_SCRUB])
        leader, follower, _ = racks.start(brokers)
        self.fill(leader)
        node = leader if corrupted == "leader" else follower

        self.assertEqual(node.stop(), 0)
        flip(node)
        node.start()
        brokers.wait_in_sync("t")

        def has_read_it():
            if node is leader:
                brokers.ask("topic", "elect-leaders")
                if brokers.leader("t", 0) is not leader:
                    return False
            with contextlib.closing(racks.consumer(brokers, node)) as consumer:
                self.assertEqual([message.value() for message in consumer.consume(3, harness.WAIT_S)], VALUES)
            return node.events("log_damaged")

        harness.until("the corrupted replica has served the consumer", has_read_it)
        self.assert_recorded(node)
        harness.until("the replica is repaired", lambda: is_repaired(node))
        brokers.wait_in_sync("t")

    def test_leader(self):
        self.read_beside("leader")

    def test_follower(self):
        self.read_beside("follower")


if __name__ == "__main__":
    harness.main()
