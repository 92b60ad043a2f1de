#!/usr/bin/env tests/python
"""Clients of a node that lacks a quorum of voters or of replicas, or that was removed."""

import itertools
import time

import confluent_kafka
import harness
import kafka_wire
from cluster import PATIENT_VOTERS, ClusterCase
from kafka_wire import Error

OFFSETS_TOPIC = "__consumer_offsets"
LATEST = -1
TRANSACTION = 1  # the key type of FindCoordinator


def describe(wire, topic):
    return wire.call("Metadata", 12, topics=[{"name": topic}])["topics"][0]


def fetch(wire, topic, offset):
    partition = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1000}
    response = wire.call("Fetch", 11, max_bytes=1000, topics=[{"topic": topic, "partitions": [partition]}])
    return response["responses"][0]["partitions"][0]


def log_end(wire, topic):
    partition = {"partition_index": 0, "timestamp": LATEST}
    response = wire.call("ListOffsets", 5, replica_id=-1, topics=[{"name": topic, "partitions": [partition]}])
    return response["topics"][0]["partitions"][0]["offset"]


def init_producer(wire):
    return wire.call("InitProducerId", 1, transactional_id="id", transaction_timeout_ms=60000)["error_code"]


class Quorum(ClusterCase):
    def connect(self, node):
        return self.enterContext(kafka_wire.Connection(node.kafka))

    def consumer(self, node):
        options = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False, "log_level": 0}
        consumer = confluent_kafka.Consumer({"bootstrap.servers": node.kafka, **options})
        self.addCleanup(consumer.close)
        return consumer

    def assert_reads(self, consumer, value):
        self.assertEqual([message.value() for message in consumer.consume(1, harness.WAIT_S)], [value])

    def assert_takes_turns(self, ask, nodes):
        """Each of the nodes is named in time. librdkafka gets stuck if the response flips back and forth quickly."""
        start, named = time.monotonic(), []

        def all_were_named():
            named.extend(ask() for _ in range(20))
            return set(named) == set(nodes)

        harness.until("each node was named", all_were_named)
        changes = sum(before != after for before, after in itertools.pairwise(named))
        self.assertLessEqual(changes, 2 + time.monotonic() - start)

    def test_the_last_of_three_nodes_serves_what_needs_no_election(self):
        cluster = self.cluster(patient=False, sets=[PATIENT_VOTERS]).start()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "replicated", "--partitions=1", "--replication=3")
        self.cli(cluster.servers, "topic", "create", "single", "--partitions=3", "--replication=1")
        self.cli(cluster.servers, "produce", "replicated", "--no-idempotence", data=b"before\n")
        self.connect(cluster[1]).call("FindCoordinator", 3, key="g")
        cluster.wait_in_sync(OFFSETS_TOPIC)
        own = {row["replicas"][0]: row["partition"] for row in cluster.wait_in_sync("single")}
        node = cluster[cluster.wait_in_sync("replicated")[0]["leader"]]

        # Both pause first, so that neither is fenced.
        others = [other for other in cluster.running if other is not node]
        for other in others:
            other.pause()
        for other in others:
            other.kill()
        wire = self.connect(node)
        harness.until("the leader does not report its log end", lambda: log_end(wire, "replicated") == -1)

        with self.subTest("acknowledged records are read, but the end is unknown"):
            result = fetch(wire, "replicated", 0)
            self.assertEqual(len(kafka_wire.records_of(result["records"])), 1)
            self.assertEqual(result["high_watermark"], -1)
            self.assertNotEqual(fetch(wire, "replicated", 1)["error_code"], Error.NONE)
            self.assertEqual(fetch(wire, "replicated", 2)["error_code"], fetch(wire, "replicated", 1)["error_code"])

        with self.subTest("the description of the topic has no end either"):
            self.assertIn(cluster.partitions("replicated")[0]["high_watermark"], (None, -1))
            self.assertIn(cluster.partitions("replicated")[0]["log_end"], (None, -1))

        for api, version in ("ListPartitionReassignments", 0), ("DescribeLogDirs", 2):
            with self.subTest("an operator is sent to another node", api=api):
                operator = self.connect(node)
                operator.send(api, version, topics=None)
                self.assertTrue(operator.is_closed())

        with self.subTest("a monitor gets no guesses, and is sent away if it keeps asking"):
            monitor = self.connect(node)
            responses = [monitor.call("Metadata", 12, topics=None)["topics"] for _ in range(4)]
            self.assertTrue(all(response == responses[0] for response in responses))
            self.assertTrue(monitor.is_closed())

        with self.subTest("a tool gets the last known state"):
            self.assertEqual(describe(wire, "replicated")["partitions"][0]["leader_id"], node.id)
            self.assertEqual(describe(wire, "missing")["error_code"], Error.LEADER_NOT_AVAILABLE)
            self.assertEqual(len(wire.call("DescribeCluster", 0)["brokers"]), 3)
            page = wire.call("DescribeTopicPartitions", 0, topics=[{"name": "single"}], response_partition_limit=9)
            self.assertEqual(len(page["topics"][0]["partitions"]), 3)

        # To this node, the others could as well run behind a firewall.
        with self.subTest("a client that keeps asking gets each possible leader"):
            self.assert_takes_turns(lambda: describe(wire, "replicated")["partitions"][0]["leader_id"], cluster.nodes)

        with self.subTest("and each possible coordinator"):
            asker = self.connect(node)
            self.assert_takes_turns(
                lambda: asker.call("FindCoordinator", 3, key="g")["node_id"], [other.id for other in others]
            )

        with self.subTest("a client that only waits for a topic is sent away"):
            waiter = self.connect(node)
            describe(waiter, "missing")
            self.assertTrue(waiter.is_closed())

        with self.subTest("new Kafka clients"):
            options = {"bootstrap.servers": node.kafka, "enable.idempotence": True, "log_level": 0}
            producer = confluent_kafka.Producer(options)
            producer.produce("single", b"kafka", partition=own[node.id])
            self.assertEqual(producer.flush(harness.WAIT_S), 0)

            consumer = self.consumer(node)
            consumer.assign([confluent_kafka.TopicPartition("replicated", 0, confluent_kafka.OFFSET_BEGINNING)])
            self.assert_reads(consumer, b"before")

        with self.subTest("new native clients"):
            single = ["single", "--partition", own[node.id]]
            self.cli(node, "produce", *single, data=b"native\n")
            result = self.cli(node, "consume", *single, "--from=beginning", "--until-end")
            self.assertEqual(result.out_bytes, b"kafka\nnative\n")

            result = self.cli(node, "consume", "replicated", "--from=beginning", "--count=1")
            self.assertEqual(result.out_bytes, b"before\n")

    def test_clients_leave_a_node_that_is_cut_off_during_their_request(self):
        cluster = self.cluster(patient=False, proxied=True).start()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions=1")

        wire = self.connect(cluster[1])
        wire.call("FindCoordinator", 3, key="id", key_type=TRANSACTION)
        cluster.wait_in_sync("__transaction_state")

        def working_coordinator():
            node = cluster.nodes.get(wire.call("FindCoordinator", 3, key="id", key_type=TRANSACTION)["node_id"])
            return node and init_producer(self.connect(node)) == Error.NONE and node

        node = harness.until("the coordinator works", working_coordinator)
        waiter, asker = self.connect(node), self.connect(node)

        # The write of this request fails, so the coordinator begins a load that cannot end.
        cluster.cut(node.id)
        waiter.send("InitProducerId", 1, transactional_id="id", transaction_timeout_ms=60000)

        self.cli(f"{node.server},{cluster.servers}", "topic", "delete", "t", "--if-exists")
        self.assertNotEqual(waiter.receive()["error_code"], Error.NONE)

        harness.until("the node has lost contact", lambda: init_producer(asker) != Error.COORDINATOR_LOAD_IN_PROGRESS)
        self.assertIn(init_producer(asker), (Error.COORDINATOR_NOT_AVAILABLE, Error.NOT_COORDINATOR))

    def test_a_consumer_subscribes_after_its_node_was_removed(self):
        cluster = self.cluster().start()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions=1")
        self.cli(cluster.servers, "topic", "create", "other", "--partitions=1")
        self.cli(cluster.servers, "produce", "t", data=b"record\n")
        self.connect(cluster[1]).call("FindCoordinator", 3, key="g")
        cluster.wait_in_sync(OFFSETS_TOPIC)

        node = cluster.add(4).start()
        cluster.wait_formed()
        consumer = self.consumer(node)
        consumer.list_topics("other", harness.WAIT_S)

        self.cli(cluster[1], "node", "remove", node.id)
        harness.until(
            "node 4 has left", lambda: len(cluster.ask("cluster", "describe", server=cluster[1].server)["nodes"]) == 3
        )

        consumer.subscribe(["t"])
        self.assert_reads(consumer, b"record")

    def test_a_new_leader_with_too_few_replicas_returns_acknowledged_records(self):
        cluster = self.cluster().start()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions=1", "--config=min.insync.replicas=3")
        self.cli(cluster.servers, "produce", "t", data=b"acknowledged\n")
        leader = cluster.leader("t", 0)
        successor, lost = (node for node in cluster.running if node is not leader)
        lost.kill()
        harness.until("the ISR is too small", lambda: len(cluster.partitions("t")[0]["isr"]) == 2)

        # The successor cannot learn whether this record was below the high watermark.
        self.cli(leader, "produce", "t", "--acks=leader", "--no-idempotence", data=b"doubtful\n")
        harness.until("it is copied", lambda: b"doubtful" in harness.read(successor.segments("t", 0)[0]))
        self.cli(leader, "node", "drain", leader.id)

        wire = self.connect(successor)
        records = harness.until("the successor returns records", lambda: fetch(wire, "t", 0)["records"])
        self.assertEqual(len(kafka_wire.records_of(records)), 1)
        self.assertEqual(fetch(wire, "t", 0)["high_watermark"], -1)
        self.assertNotEqual(fetch(wire, "t", 1)["error_code"], Error.NONE)


if __name__ == "__main__":
    harness.main()
