#!/usr/bin/env tests/python
"""`streamit client list` names the clients of both protocols."""

import client_driver
import cluster
import grpc_client
import harness
import kafka_security
import kafka_wire
from grpc_client import grpc, pb
from kafka_transactions import settled

TOO_LARGE = 2_200_000


def produce(wire, size, acks=1):
    data = [{"name": "t", "partition_data": [{"index": 0, "records": kafka_wire.batch([bytes(size)])}]}]
    return (wire.call if acks else wire.send)("Produce", 9, acks=acks, timeout_ms=60000, topic_data=data)


def named(client_id):
    return [("x-client-id", client_id)]


def grpc_produce(client, client_id, size, topic="t"):
    request = pb.ProduceRequest(partitions=[{"topic": topic, "batch": kafka_wire.batch([bytes(size)])}])
    client.api.Produce(request, metadata=named(client_id), timeout=harness.WAIT_S)


def bytes_per_request(client, direction):
    """Unlike a rate, this does not depend on the speed of the test."""
    return client[f"bytes_{direction}_per_s"] / client["requests_per_s"]


class ClientListCase(kafka_security.KafkaSecurityCase):
    def clients(self, *words):
        """By client ID, in the order of the list."""
        return {
            row["client_id"]: row for row in self.cli(self.host, "--json", "client", "list", *words).json["clients"]
        }

    def first(self, order):
        return next(iter(self.clients("--sort", order)))


class OneNode(ClientListCase):
    def setUp(self):
        super().setUp()
        self.host = self.node(config=self.path("node.cfg"))
        self.configure("")
        self.host.start()
        self.cli(self.host, "topic", "create", "t")

    def configure(self, option):
        text = harness.read(harness.CONFIG).decode()
        for listener in "transport_grpc: {", "transport_kafka: {":
            text = text.replace(listener, listener + option)
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(text)

    def test_kafka_clients(self):
        for _ in range(2):
            bulk = self.connect(client_id="bulk")
            bulk.call("ApiVersions", 3, client_software_name="importer", client_software_version="1.2")
            produce(bulk, 500_000)
        settled(self.connect(client_id="leaky"), "InitProducerId", 4, transactional_id=None)

        found = self.clients()
        self.assertEqual(next(iter(found)), "bulk")
        expected = {"user": "User:anonymous", "address": "127.0.0.1", "software": "importer/1.2", "connections": 2}
        self.assertEqual({key: found["bulk"][key] for key in expected}, expected)
        self.assertEqual(found["bulk"]["last_refusal"], "")
        self.assertAlmostEqual(bytes_per_request(found["bulk"], "in"), 250_000, delta=500)
        self.assertEqual(self.first("new-producers"), "leaky")
        self.assertNotIn("bulk", self.host.get("/metrics")[1])

        bulk.close()
        harness.until("a connection is gone", lambda: self.clients()["bulk"]["connections"] == 1)

    def test_grpc_clients(self):
        self.cli(self.host, "produce", "t", "--client-id", "writer", data=b"x" * 500_000 + b"\n")
        self.cli(self.host, "consume", "t", "--client-id", "reader", "--from", "beginning", "--until-end")

        self.assertEqual(self.first("in"), "writer")
        self.assertEqual(self.first("out"), "reader")
        self.assertEqual(self.first("new-producers"), "writer")
        self.assertRegex(self.clients()["writer"]["software"], r"^libstreamit/\S+$")
        harness.until("its connection is gone", lambda: self.clients()["writer"]["connections"] == 0)

    def test_refusals(self):
        self.cli(self.host, "quota", "set", "--for-client-id", "fast", "producer_byte_rate=1000")
        produce(self.connect(client_id="fast"), 100_000)
        produce(self.connect(client_id="large"), TOO_LARGE)
        unacknowledged = self.connect(client_id="acks-0")
        produce(unacknowledged, TOO_LARGE, acks=0)
        self.assertTrue(unacknowledged.is_closed())
        with grpc_client.Client(self.host) as client:
            grpc_produce(client, "typo", 10, "absent")

        found = self.clients("--sort", "refusal", "--limit", "4")
        self.assertEqual(
            {name: row["last_refusal"] for name, row in found.items()},
            {
                "fast": "Produce: THROTTLED",
                "large": "Produce: MESSAGE_TOO_LARGE",
                "acks-0": "Produce: MESSAGE_TOO_LARGE",
                "typo": "Produce: UNKNOWN_TOPIC",
            },
        )
        self.assertRegex(self.cli(self.host, "client", "list").out, r"large +127.0.0.1 +\d+s +Produce: MESSAGE_TOO")

    def test_hostile_names_on_one_connection(self):
        wire = self.connect(client_id="first")
        wire.call("ApiVersions", 3, client_software_name="\x1b[2J", client_software_version="1")
        name = b"\x1b[2J\xff\0\n" + b"x" * 30000
        wire.send_frame(b"\0\x12\0\0\0\0\0\1" + len(name).to_bytes(2, "big") + name)  # ApiVersions 0
        wire.receive_frame()

        found = self.clients()
        self.assertEqual(found["first"]["connections"], 0)
        self.assertEqual(found["?[2J???".ljust(255, "x")]["connections"], 1)
        self.assertRegex(self.cli(self.host, "client", "list").out, r"^[ -~\n]*$")

    def test_a_reload_keeps_the_clients(self):
        produce(self.connect(client_id="kafka"), 10)
        grpc_produce(self.enterContext(grpc_client.Client(self.host)), "grpc", 10)
        self.assertEqual(self.clients()["grpc"]["connections"], 1)

        self.configure("gather_us = 1;")
        self.cli(self.host, "reload")
        for name in "kafka", "grpc":
            harness.until("the old listener has closed", lambda: self.clients()[name]["connections"] == 0)

        produce(self.connect(client_id="kafka"), 10)
        self.assertEqual(self.clients()["kafka"]["connections"], 1)


class Logins(ClientListCase):
    def test_only_failed_logins_are_listed_without_a_user(self):
        self.start()
        self.connect(client_id="good").login("admin", handshake=0)
        with self.assertRaises(kafka_security.Refused):
            self.connect(client_id="wrong").login("admin", "guess")
        self.assertFalse(self.connect(client_id="none").is_served())
        with grpc_client.Client(self.host) as client, self.assertRaises(grpc.RpcError):
            client.api.Login(pb.LoginRequest(user="admin", password="guess"), metadata=named("grpc"))

        rows = self.own("client", "list", "--json", "--client-id", "operator").json["clients"]
        self.assertCountEqual(
            [(row["user"], row["client_id"], row["last_refusal"]) for row in rows],
            [
                ("User:admin", "good", ""),
                ("User:admin", "operator", ""),
                ("", "wrong", "SaslAuthenticate: SASL_AUTHENTICATION_FAILED"),
                ("", "none", "connection: UNAUTHENTICATED"),
                ("", "grpc", "Login: UNAUTHENTICATED"),
            ],
        )


class Cluster(ClientListCase, cluster.ClusterCase):
    def test_forwarded_calls_and_a_dead_node(self):
        nodes = self.cluster()
        nodes.start()
        nodes.wait_formed()
        nodes.ask("topic", "create", "t", "--replication", "1")
        nodes.wait_in_sync("t")
        leader = nodes.leader("t", 0)
        self.host, front = [nodes[i] for i in (1, 2, 3) if nodes[i] is not leader]

        for node in leader, front, self.host:
            self.enterContext(kafka_wire.Connection(node.kafka, "everywhere")).call("ApiVersions", 0)
        client = self.enterContext(grpc_client.Client(front))
        grpc_produce(client, "forwarded", TOO_LARGE)

        def complete():
            found = self.cli(self.host, "--json", "client", "list").json
            return not found["missing_nodes"] and {row["client_id"]: row for row in found["clients"]}

        found = harness.until("all nodes respond", complete)
        self.assertEqual(found["everywhere"]["connections"], 3)
        forwarded = found["forwarded"]
        self.assertEqual(forwarded["connections"], 1)
        self.assertEqual(forwarded["requests_per_s"], forwarded["new_connections_per_s"])  # one of each
        self.assertEqual(forwarded["last_refusal"], "Produce: MESSAGE_TOO_LARGE")

        # The generic call that the command uses also reaches a leader.
        driver = client_driver.Driver(front.server)
        self.addCleanup(driver.end)
        self.assertEqual(driver("producers", "t"), "ok")

        front.kill()
        result = self.cli(self.host, "client", "list")
        self.assertIn("everywhere", result.out)
        self.assertIn(f"incomplete: node {front.id} did not respond", result.err)


if __name__ == "__main__":
    harness.main()
