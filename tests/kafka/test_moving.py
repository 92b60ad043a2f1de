#!/usr/bin/python3
"""streamit-mirror from Kafka itself: the steps of docs/guides/moving-from-kafka.md, and a Flink job that moves with its savepoint."""

import os
import re
import shlex
import time

import java_case  # first: it sets the path

import harness
import kafka_java
import kafka_transactions
import kafka_wire
import mirrors
from mirrors import create, produce, read
from record_batch import Record

FLINK = "2.2.0"
SETTINGS = {"log.retention.hours": 9600, "log.cleaner.backoff.ms": 200, "transaction.state.log.num.partitions": 1,
            "broker.session.timeout.ms": 6000, "broker.heartbeat.interval.ms": 500}


class Moving(mirrors.Case, java_case.Case):
    def setUp(self):
        super().setUp()
        self.source = self.enterContext(kafka_java.Kafka(self.folder, SETTINGS))
        self.old, self.new = self.source.kafka, self.three_nodes().kafka
        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "moving-from-kafka.md")).decode()
        guide = guide.replace("old:9092", self.old).replace("alpha:8080,beta:8080,gamma:8080", self.brokers.servers)
        self.copy, self.finish = map(shlex.split, re.findall(r"```sh\nstreamit-mirror (.*)", guide))

    def write_keys(self, *keys):
        for key in keys:
            produce(self.old, "orders-state", [Record(bytes(400000), key, timestamp=int(time.time() * 1000))])

    def test_the_guide_with_a_crash_of_kafka(self):
        create(self.old, "orders", 2, {"segment.bytes": 2**31 - 1, "compression.type": "producer"})
        create(self.old, "orders-state", 1, {"cleanup.policy": "compact", "segment.bytes": 2**20, "min.cleanable.dirty.ratio": 0.01})
        mirrors.fill(self.old, "orders")
        self.write_keys(b"a", b"b", b"b", b"c", b"d")
        harness.until("Kafka has compacted", lambda: [row[0] for row in read(self.old, "orders-state")[:-1]] == [0, 2, 3, 4])
        mirror = self.mirror_with(*self.copy)
        mirror.shows(records=19, lag=0)
        self.assertIn("orders: segment.bytes=2147483647 is left out", mirror.result().err)

        self.source.stop()
        self.source.start()
        mirrors.delete_records(self.old, "orders", 2)  # Kafka forgets a recent deletion in a crash
        produce(self.old, "orders", [b"after the crash"], 1)
        mirror.shows(records=20, lag=0)
        mirror.kill()
        self.write_keys(b"e")
        mirrors.commit(self.old, "shop", "orders", 17)
        self.mirror_with(*self.finish).end()
        self.assert_same(self.old, self.new, "orders", 2)
        self.assert_same(self.old, self.new, "orders-state")
        self.assertIn(str(9600 * 3600000), self.streamit("describe-topic", "orders", "--json").out)
        produce(self.new, "orders", [b"new"])
        printed = self.main("org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", self.new, "--topic", "orders", "--group", "shop",
                            "--max-messages", 2, "--formatter-property", "print.offset=true")
        self.assertEqual(re.findall(r"Offset:(\d+)\t(\w+)", printed), [("19", "committed"), ("23", "new")])

    def write_numbers(self, numbers):
        """Each number has its own transaction, and an aborted one follows it. So offsets grow faster than the count of records."""
        with kafka_wire.Connection(self.old) as wire:
            producer = kafka_transactions.Producer(wire, "numbers", new=False).start()
            for number in numbers:
                for value in b"%d" % number, b"-1":
                    producer.write("orders", number % 2, value)
                    producer.end(value != b"-1")
                    producer.wait_ended()

    @java_case.judged("Flink", "a job takes a savepoint on Kafka 4.4, and continues on the copy of streamit-mirror", FLINK)
    def test_flink_continues_from_its_savepoint(self):
        libs = kafka_java.fetched(f"org.apache.flink:flink-clients:{FLINK}", f"org.apache.flink:flink-connector-base:{FLINK}",
                                  "org.apache.flink:flink-connector-kafka:5.0.0-2.2")
        job = self.java("flink", os.path.join(java_case.HERE, "java", "flink", "Savepoint.java"), "orders", self.path("savepoints"), libs=libs)

        def numbers():
            return sorted(map(int, job.printed("read").get("value>", [])))

        def run(servers, last):
            before = job.printed("savepoint")
            os.write(job.process.stdin.fileno(), f"{servers}\n".encode())
            job.until("the last record of both partitions", lambda: {last - 1, last} <= set(numbers()))
            os.write(job.process.stdin.fileno(), b"stop\n")
            job.until("a savepoint", lambda: job.printed("savepoint") != before)
        create(self.old, "orders", 2)
        self.write_numbers(range(10))
        run(self.old, 9)
        self.write_numbers(range(10, 20))
        self.mirror_with(*self.finish, "--idle-ms", 1).end()
        self.source.stop()
        for number in range(20, 30):
            produce(self.new, "orders", [b"%d" % number], number % 2)
        run(self.new, 29)
        self.assertEqual(numbers(), list(range(30)))


if __name__ == "__main__":
    harness.main()
