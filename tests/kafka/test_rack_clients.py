#!/usr/bin/env tests/python
"""Current Kafka clients read from the follower in their rack, and return to the leader when that follower fails."""

import itertools

import harness
import java_case
import kafka_java
import kafka_libraries
import racks

WHAT = "client.rack: read from a follower, and from the leader when the follower is cut off or killed"


class RackClients(java_case.JavaCase):
    def check(self, command):
        """command(server, rack) is a consumer of "t" that prints one line for each record, with the value at its
        end."""
        brokers = self.cluster(proxied=True, sets=["plugins.replication_isr.replica_lag_max_ms=2000"])
        leader, *followers = racks.start(brokers)
        controller = brokers.wait_formed()["controller"]
        followers.sort(key=lambda node: node.id == controller)
        producer, numbers = racks.producer(leader), itertools.count()
        consumers = [self.program(racks.rack(node), command(leader.kafka, racks.rack(node))) for node in followers]

        def relay():
            number = next(numbers)
            producer.produce("t", f"value-{number}", "key")
            self.assertEqual(producer.flush(harness.WAIT_S), 0)
            for each in consumers:
                each.until(f"record {number} is read", lambda out=each.out: b"value-%d\n" % number in harness.read(out))

        harness.until(
            "both followers serve", lambda: relay() or all(node.metric(racks.FOLLOWER_BYTES) for node in followers)
        )
        brokers.cut(followers[0].id)
        relay()
        brokers.heal()
        brokers.wait_in_sync("t")
        followers[1].kill()
        relay()
        values = [f"value-{number}" for number in range(next(numbers))]
        for consumer in consumers:
            self.assertEqual(
                [word for word in harness.read(consumer.out).decode().split() if word.startswith("value-")], values
            )

    def library(self, name, program):
        with java_case.judged(name, WHAT, kafka_libraries.VERSIONS[name]):
            self.check(lambda server, rack: ["env", f"RACK={rack}", *program, name, server, "read", "t", "1000000"])

    @java_case.judged("kafka-clients (Java)", WHAT)
    def test_java(self):
        self.check(
            lambda server, rack: kafka_java.command(
                "org.apache.kafka.tools.consumer.ConsoleConsumer",
                "--bootstrap-server",
                server,
                "--topic",
                "t",
                "--partition",
                0,
                "--offset",
                0,
                "--command-property",
                f"client.rack={rack}",
            )
        )

    def test_confluent_kafka(self):
        self.library("confluent-kafka", kafka_libraries.python_program())

    def test_aiokafka(self):
        self.library("aiokafka", kafka_libraries.python_program())

    def test_franz_go(self):
        self.library("franz-go", kafka_libraries.go_program())


if __name__ == "__main__":
    harness.main()
