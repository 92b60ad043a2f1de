#!/usr/bin/env tests/python
"""librdkafka with client.rack reads from the follower in its rack."""

import os

import cluster
import harness
import kafka_wire
import racks
from kafka_wire import Error


class Racks(cluster.ClusterCase):
    def consumer(self, brokers, node):
        client = racks.consumer(brokers, node)
        self.addCleanup(client.close)
        return client

    def relay(self, producer, consumer):
        """The next record that the consumer gets is one that is written now."""
        value = os.urandom(8)
        producer.produce("t", value)
        self.assertEqual(producer.flush(harness.WAIT_S), 0)
        self.assertEqual([message.value() for message in consumer.consume(1, harness.WAIT_S)], [value])

    def test_a_follower_serves_until_it_is_cut_off(self):
        brokers = self.cluster(proxied=True, sets=["plugins.replication_isr.replica_lag_max_ms=2000"])
        leader, *followers = racks.start(brokers)
        follower = next(node for node in followers if node.id != brokers.wait_formed()["controller"])
        producer, consumer = racks.producer(leader), self.consumer(brokers, follower)
        harness.until(
            "the follower serves", lambda: self.relay(producer, consumer) or follower.metric(racks.FOLLOWER_BYTES)
        )
        self.assertGreater(leader.metric(racks.REDIRECTS), 0)

        aborter = racks.producer(leader, **{"transactional.id": "a"})
        aborter.init_transactions(harness.WAIT_S)
        aborter.begin_transaction()
        aborter.produce("t", b"aborted")
        self.assertEqual(aborter.flush(harness.WAIT_S), 0)
        aborter.abort_transaction(harness.WAIT_S)
        self.relay(producer, consumer)

        brokers.cut(follower.id)
        self.relay(producer, consumer)

    def test_a_drain_and_a_stop_send_consumers_back(self):
        # A stopping follower waits about fetch_wait_ms for its consumers, but only for a part of drain_timeout_ms.
        brokers = self.cluster(
            sets=[
                f"plugins.replication_isr.fetch_wait_ms={harness.EXPIRY_MS}",
                f"node.drain_timeout_ms={4 * harness.EXPIRY_MS}",
            ]
        )
        leader, drained, stopped = racks.start(brokers)
        producer = racks.producer(leader)

        def serves(follower, consumer):
            before = follower.metric(racks.FOLLOWER_BYTES)
            self.relay(producer, consumer)
            return follower.metric(racks.FOLLOWER_BYTES) > before

        first = self.consumer(brokers, drained)
        harness.until("the follower serves", lambda: serves(drained, first))
        self.cli(brokers.servers, "node", "drain", drained.id)
        drained.wait_metric('streamit_cluster_nodes{state="draining"}', 1)
        self.relay(producer, first)  # ends a fetch from before the drain
        with self.subTest("drain"):
            self.assertFalse(serves(drained, first))

        second = racks.consumer(brokers, stopped, offset=first.position(first.assignment())[0].offset)
        self.addCleanup(second.close)
        harness.until("the follower serves", lambda: serves(stopped, second))
        self.assertEqual(stopped.stop(), 0)
        self.relay(producer, second)

    def test_a_consumer_without_a_rack_is_sent_to_the_leader_if_it_stays(self):
        leader, follower, _ = racks.start(self.cluster())
        wire = self.enterContext(kafka_wire.Connection(follower.kafka))

        def fetch(epoch=-1):
            partition = {"partition": 0, "current_leader_epoch": epoch, "partition_max_bytes": 1024}
            response = wire.call("Fetch", 11, replica_id=-1, topics=[{"topic": "t", "partitions": [partition]}])
            (result,) = response["responses"][0]["partitions"]
            self.assertEqual(result["error_code"], Error.NOT_LEADER_OR_FOLLOWER)
            return result["preferred_read_replica"]

        # Only a plain error makes librdkafka refresh its metadata, so both kinds must recur.
        self.assertEqual(fetch(), -1)
        harness.until("the leader is named", lambda: fetch() == leader.id)
        self.assertEqual(fetch(), -1)

        # This client knows of a later election than the follower does.
        self.assertEqual([fetch(epoch=100), fetch(epoch=100)], [-1, -1])

    def test_the_first_refusal_of_each_partition_is_a_plain_error(self):
        """A client that is redirected at once never learns the leader, and can then stay with a dead node."""
        brokers = self.cluster()
        node, *_ = racks.start(brokers, partitions=3)
        followed = [index for index in range(3) if brokers.leader("t", index) is not node]
        wire = self.enterContext(kafka_wire.Connection(node.kafka))

        def fetch(index):
            partition = {"partition": index, "current_leader_epoch": -1, "partition_max_bytes": 1024}
            response = wire.call("Fetch", 11, replica_id=-1, topics=[{"topic": "t", "partitions": [partition]}])
            (result,) = response["responses"][0]["partitions"]
            return result["error_code"], result["preferred_read_replica"]

        self.assertEqual([fetch(index) for index in followed], [(Error.NOT_LEADER_OR_FOLLOWER, -1)] * 2)

    def test_a_plugin_without_the_optional_slots_never_redirects(self):
        brokers = self.cluster(
            sets=[f"plugins.replication_isr.file={os.path.abspath(harness.BUILD)}/tests/plugins/replication_short.so"]
        )
        leader, follower, _ = racks.start(brokers)
        producer, consumer = racks.producer(leader), self.consumer(brokers, follower)
        for _ in range(5):
            self.relay(producer, consumer)
        self.assertEqual((leader.metric(racks.REDIRECTS), follower.metric(racks.FOLLOWER_BYTES)), (0, 0))


if __name__ == "__main__":
    harness.main()
