#!/usr/bin/env tests/python
"""Clients continue after their requests have reached the wrong node, or a node that is starting.

StreamIt's refusals of OffsetFetch and Fetch contain more than Kafka's, because some clients need that
(KAFKA_DIFFERENCES.md). These tests show that the others understand them too: a member keeps its committed offset.
"""

import contextlib
import socketserver
import struct
import threading

import cluster
import harness
import java_case
import kafka_java
import kafka_libraries
import kafka_wire
from kafka_wire import Error

FETCH, OFFSET_FETCH = 1, 9
PROXY_PORT = cluster.KAFKA + 100


class Proxy(socketserver.ThreadingTCPServer):
    """Listens at the advertised address of a node, and passes the first OffsetFetch and two Fetches to another node.
    `refusals` gets the responses to them, by API."""

    daemon_threads = True

    def __init__(self, node, wrong_node, refusals):
        super().__init__((node.host, PROXY_PORT), Relay)
        self.node, self.refusals = node, refusals
        self.wrong = kafka_wire.Connection(wrong_node.kafka)  # only one, because a node counts refusals by connection
        self.lock = threading.Lock()

    def refuse(self, request):
        """The response of the wrong node, or None if the request belongs to the right one."""
        key, version = struct.unpack_from(">hh", request)
        api, wanted = {OFFSET_FETCH: ("OffsetFetch", 1), FETCH: ("Fetch", 2)}.get(key, (None, 0))

        with self.lock:
            if api is None or len(self.refusals[api]) >= wanted:
                return None
            self.wrong.send_frame(request)
            response = self.wrong.receive_frame()
            self.refusals[api].append(kafka_wire.decode_response(api, version, response)[1])
            return response


class Relay(socketserver.StreamRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError, kafka_wire.Closed), kafka_wire.Connection(self.server.node.kafka) as right:
            while size := self.rfile.read(4):
                request = self.rfile.read(int.from_bytes(size))
                response = self.server.refuse(request)
                if response is None:
                    right.send_frame(request)
                    response = right.receive_frame()
                self.wfile.write(struct.pack(">i", len(response)) + response)


class Refusals(java_case.JavaCase):
    def start(self):
        """Start three nodes behind proxies, with two records in "t". Returns the refusals that the proxies collect."""
        self.brokers = self.cluster(sets=["broker.offsets_partitions=1"])
        for node in self.nodes:
            node.kafka_options["advertised_port"] = PROXY_PORT
        self.brokers.start().wait_formed()

        self.streamit("topic", "create", "t")
        self.streamit("produce", "t", "--key-separator", " ", data=b"key consumed\nkey waiting\n")
        self.streamit("consume", "t", "--group", "t", "--from", "beginning", "--count", 1)

        nodes, refusals = list(self.nodes), {"OffsetFetch": [], "Fetch": []}
        for node, wrong_node in zip(nodes, nodes[1:] + nodes[:1]):
            proxy = self.enterContext(Proxy(node, wrong_node, refusals))
            self.enterContext(proxy.wrong)
            threading.Thread(target=proxy.serve_forever, args=[0.05]).start()
            self.addCleanup(proxy.shutdown)
        return refusals

    def check(self, command):
        """command(server) is a member of the group "t". It prints a line for each record, which ends with the value."""
        refusals = self.start()
        member = self.program("member", command(f"{self.brokers[1].host}:{PROXY_PORT}"))
        member.until("the second record is read", lambda: b"waiting\n" in harness.read(member.out))
        self.assertNotIn(b"consumed\n", harness.read(member.out))

        # Version 1 has only errors of partitions. Versions 8 and later have a list of groups.
        (offsets,) = refusals["OffsetFetch"]
        group = (offsets.get("groups") or [offsets])[0]
        partitions = [partition for topic in group["topics"] for partition in topic["partitions"]]
        self.assertIn(Error.NOT_COORDINATOR, [each.get("error_code") for each in (group, *partitions)])

        codes = [fetch["responses"][0]["partitions"][0]["error_code"] for fetch in refusals["Fetch"]]
        self.assertEqual(codes, [Error.NOT_LEADER_OR_FOLLOWER] * 2)

    def java_member(self, protocol):
        self.check(
            lambda server: kafka_java.command(
                "org.apache.kafka.tools.consumer.ConsoleConsumer",
                *f"--bootstrap-server {server} --topic t --group t --from-beginning".split(),
                *f"--command-property group.protocol={protocol}".split(),
            )
        )

    def library(self, name, program, mode="eager"):
        self.check(lambda server: [*program, name, server, "member", "t", mode, "a"])

    def test_java(self):
        self.java_member("classic")

    def test_java_with_the_consumer_protocol(self):
        self.java_member("consumer")

    def test_confluent_kafka(self):
        self.library("confluent-kafka", kafka_libraries.python_program())

    def test_confluent_kafka_with_the_consumer_protocol(self):
        self.library("confluent-kafka", kafka_libraries.python_program(), "KIP-848")

    def test_kafka_python(self):
        self.library("kafka-python", kafka_libraries.python_program())

    def test_aiokafka(self):
        self.library("aiokafka", kafka_libraries.python_program())

    def test_kafkajs(self):
        self.library("KafkaJS", kafka_libraries.node_program())

    def test_kafka_go(self):
        self.library("kafka-go", kafka_libraries.go_program())

    def test_franz_go(self):
        self.library("franz-go", kafka_libraries.go_program())

    def test_sarama(self):
        self.library("sarama", kafka_libraries.go_program())


class Starting(java_case.JavaCase):
    def test_a_franz_go_producer_keeps_its_records_while_a_node_is_starting(self):
        first, *others = self.three_nodes().running
        self.streamit("topic", "create", "t")
        command = [*kafka_libraries.go_program(), "franz-go", first.kafka, "each", "t", *["value"] * 10000]
        producer = self.program("producer", command)

        def results():
            return harness.read(producer.out).split(b"\n")[:-1]

        # A clean stop responds to all requests. The client never fails a record that has no response.
        producer.until("it writes", results)
        for node in first, *others:
            node.stop()

        # Without the other voters, the node listens but does not finish its start.
        first.start()
        producer.until("it is refused", lambda: len(first.events("connection_closed")) >= 8)

        self.brokers.start(*(node.id for node in others))
        count = len(results())
        producer.until("it writes again", lambda: results()[count:][-1:] == [b"<nil>"])
        self.assertEqual(set(results()), {b"<nil>"})


if __name__ == "__main__":
    harness.main()
