#!/usr/bin/env tests/python
"""streamit-mirror from Kafka itself: the steps of docs/guides/moving-from-kafka.md, and a Flink job that moves with its
savepoint."""

import hashlib
import os
import re
import shlex
import subprocess
import time
from unittest import mock

import java_case

import certificates
import harness
import kafka_java
import kafka_queue
import kafka_transactions
import kafka_wire
import mirrors
from mirrors import create, produce, read
from packages import image_librdkafka
from record_batch import Record

FLINK = "2.3.0"  # the latest one that has a connector for Kafka
SETTINGS = {
    "log.retention.hours": 9600,
    "log.cleaner.backoff.ms": 200,
    "transaction.state.log.num.partitions": 1,
    "broker.session.timeout.ms": 6000,
    "broker.heartbeat.interval.ms": 500,
}


class Moving(mirrors.MirrorCase, java_case.JavaCase):
    def setUp(self):
        super().setUp()
        self.source = self.enterContext(kafka_java.Kafka(self.folder, SETTINGS))
        self.old, self.new = self.source.kafka, self.three_nodes().kafka
        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "moving-from-kafka.md")).decode()
        guide = guide.partition("\n## A standby cluster\n")[0]
        guide = guide.replace("old:9092", self.old).replace("alpha:8080,beta:8080,gamma:8080", self.brokers.servers)
        self.copy, self.finish = map(shlex.split, re.findall(r"```sh\nstreamit-mirror (.*)", guide))

    def write_keys(self, *keys):
        for key in keys:
            produce(self.old, "orders-state", [Record(bytes(400000), key, timestamp=int(time.time() * 1000))])

    def test_the_guide_with_a_crash_of_kafka(self):
        create(self.old, "orders", 2, {"segment.bytes": 2**31 - 1, "compression.type": "producer"})
        create(
            self.old,
            "orders-state",
            1,
            {"cleanup.policy": "compact", "segment.bytes": 2**20, "min.cleanable.dirty.ratio": 0.01},
        )
        mirrors.fill(self.old, "orders")
        self.write_keys(b"a", b"b", b"b", b"c", b"d")
        harness.until(
            "Kafka has compacted", lambda: [row[0] for row in read(self.old, "orders-state")[:-1]] == [0, 2, 3, 4]
        )
        mirror = self.mirror_with(*self.copy)
        mirror.shows(records=19, lag=0)
        self.assertNotIn("segment.bytes", mirror.result().err)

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
        self.assertIn(str(9600 * 3600000), self.streamit("topic", "describe", "orders", "--json").out)
        produce(self.new, "orders", [b"new"])
        printed = self.main(
            "org.apache.kafka.tools.consumer.ConsoleConsumer",
            "--bootstrap-server",
            self.new,
            "--topic",
            "orders",
            "--group",
            "shop",
            "--max-messages",
            2,
            "--formatter-property",
            "print.offset=true",
        )
        self.assertEqual(re.findall(r"Offset:(\d+)\t(\w+)", printed), [("19", "committed"), ("23", "new")])

    def write_numbers(self, numbers):
        """Each number has its own transaction, and an aborted one follows it. So offsets grow faster than the count of
        records."""
        with kafka_wire.Connection(self.old) as wire:
            producer = kafka_transactions.Producer(wire, "numbers", new=False).start()
            for number in numbers:
                for value in b"%d" % number, b"-1":
                    producer.write("orders", number % 2, value)
                    producer.end(value != b"-1")
                    producer.wait_ended()

    @java_case.judged(
        "Flink", "a job takes a savepoint on Kafka 4.4, and continues on the copy of streamit-mirror", FLINK
    )
    def test_flink_continues_from_its_savepoint(self):
        libs = kafka_java.fetched(
            f"org.apache.flink:flink-clients:{FLINK}",
            f"org.apache.flink:flink-connector-base:{FLINK}",
            "org.apache.flink:flink-connector-kafka:5.1.0-2.3",
        )
        job = self.java(
            "flink",
            os.path.join(java_case.KAFKA_TESTS, "java", "flink", "Savepoint.java"),
            "orders",
            self.path("savepoints"),
            libs=libs,
        )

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


class CurrentKafka(mirrors.MirrorCase, java_case.JavaCase):
    """What only Kafka itself shows, with the librdkafka of this system and with that of the image."""

    def new_librdkafka(self):
        """Programs that start in this context load the library from Confluent's package for Python."""
        library = image_librdkafka()
        os.symlink(library, self.path("librdkafka.so.1"))
        return mock.patch.dict(os.environ, LD_LIBRARY_PATH=f"{self.folder}:{os.path.dirname(library)}")

    def test_login_with_scram_and_tls(self):
        ca, secure = certificates.Authority(self.path("ca")), f"localhost:{harness.reserve_port()}"
        pair = ca.node()
        source = kafka_java.Kafka(
            self.folder,
            {
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": self.write(
                    "kafka.pem", (harness.read(pair.key) + harness.read(pair.certificate)).decode()
                ),
                "sasl.enabled.mechanisms": "SCRAM-SHA-512",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
            },
        )
        self.write(
            "kafka.properties",
            harness.read(source.config).decode().replace("\nlisteners=", f"\nlisteners=SASL_SSL://{secure},"),
        )
        old, target = self.enterContext(source).kafka, self.node().start()

        user = {
            "name": "mirror",
            "mechanism": 2,
            "iterations": 4096,
            "salt": b"salt",
            "salted_password": hashlib.pbkdf2_hmac("sha512", b"secret", b"salt", 4096),
        }
        mirrors.call(old, "AlterUserScramCredentials", 0, upsertions=[user])
        create(old, "orders")
        produce(old, "orders", [b"a", b"b"])
        mirrors.commit(old, "shop", "orders", 1)

        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "moving-from-kafka.md")).decode()
        login = self.write(
            "login", re.search(r"```properties\n(security[^`]*)", guide)[1] + f"ssl.ca.location={ca.file}\n"
        )
        args = (
            "--from",
            secure,
            "--from-config",
            login,
            "--server",
            target.server,
            "--topics",
            "orders",
            "--groups",
            "shop",
            "--finish",
            "--idle-ms",
            1,
        )
        if subprocess.call(["pkg-config", "--atleast-version=2.6.1", "rdkafka"]) != 0:
            refused = self.mirror_with(*args)
            harness.until("the advice", lambda: "needs librdkafka 2.6.1" in refused.result().err)
            refused.kill()

        with self.new_librdkafka():
            self.mirror_with(*args).end()
        self.assert_same(old, target.kafka, "orders")
        self.assertEqual(mirrors.committed(target.kafka, "shop", "orders")[0], 1)

    def test_a_streams_group_is_copied_and_a_share_group_is_named(self):
        old = self.enterContext(kafka_java.Kafka(self.folder)).kafka
        for topic in "java", "python", "counts":
            create(old, topic)
        produce(old, "java", [b"a b", b"c"])
        properties = self.properties("streams.properties", {"bootstrap.servers": old, "group.protocol": "streams"})
        streams = self.java("streams", "WordCount", properties, self.path("state"))
        streams.until("a commit", lambda: mirrors.committed(old, "word-count", "java")[0] == 2)

        def kinds():
            worker.heartbeat()
            return {group["group_id"]: group["group_type"] for group in mirrors.call(old, "ListGroups", 5)["groups"]}

        with kafka_queue.Worker(old, "workers", ["java"]) as worker:
            harness.until("both groups exist", lambda: kinds() == {"word-count": "streams", "workers": "share"})

        def move(name):
            target = self.node(name).start()
            args = (
                "--from",
                old,
                "--server",
                target.server,
                "--topics",
                "java",
                "--groups",
                ".*",
                "--finish",
                "--idle-ms",
                1,
            )
            self.assertIn("group workers is not copied: it is a queue group", self.mirror_with(*args).end(1).err)
            self.mirror_with(*args, "--exclude-groups", "workers").end()
            self.assertEqual(mirrors.committed(target.kafka, "word-count", "java")[0], 2)

        move("first")
        with self.new_librdkafka():
            move("second")


if __name__ == "__main__":
    harness.main()
