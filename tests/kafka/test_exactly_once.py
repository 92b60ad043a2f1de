#!/usr/bin/env tests/python
"""Java applications with transactions process each record once, while they and each of three nodes are killed.
gRPC writes their input and reads their output."""

import collections
import sys

import java_case

import harness
import kafka_java


class ExactlyOnce(java_case.JavaCase):
    def feed(self, topic, values):
        self.streamit("produce", "--topic", topic, data="".join(f"{value}\n" for value in values).encode())

    def read(self, topic, isolation="committed"):
        return self.streamit(
            "consume", "--topic", topic, "--from", "beginning", "--until-end", "--isolation", isolation
        ).out.splitlines()

    def end(self, topic):
        """The number of offsets, with those of aborted records and markers."""
        return sum(row["high_watermark"] or 0 for row in self.brokers.partitions(topic))

    def revive(self, node, *topics):
        node.start()
        self.brokers.wait_formed()
        for topic in (*topics, "__consumer_offsets", "__transaction_state"):
            self.brokers.wait_in_sync(topic)

    def is_done(self, group):
        rows = (self.brokers.ask("group", "describe", group) or {}).get("partitions")
        return rows and all(row["lag"] == 0 for row in rows)

    @java_case.judged(
        "Kafka Streams",
        "exactly_once_v2 with a state store: a million records through kills of the application and of each of three nodes",
    )
    def test_streams(self):
        total, words, portion = 1000000, 1000, 125000
        self.three_nodes()
        for topic in ("words", "counts"):
            self.streamit("topic", "create", topic, "--partitions", 3, "--replication", 3)
        # Without a cache each record has its own output. A static member need not wait for the session of the killed
        # one.
        properties = self.properties(
            "streams.properties",
            {
                "bootstrap.servers": self.brokers.kafka,
                "processing.guarantee": "exactly_once_v2",
                "statestore.cache.max.bytes": 0,
                "group.instance.id": "one",
            },
        )
        portions = (range(first, first + portion) for first in range(0, total, portion))

        def work(app):
            """Add a portion of the input, and return while the application is busy."""
            goal = self.end("counts") + portion // 4
            self.feed("words", (f"word{i % words}" for i in next(portions)))
            app.until("it counts", lambda: self.end("counts") >= goal)

        app = self.java("streams", "ExactCount", properties, self.path("state"))
        # With a new folder it has a new transactional id, so only the timeout ends the transaction of the killed one.
        for node, state in zip(self.nodes, ("state", "new-state", "new-state")):
            work(app)
            node.kill()
            work(app)
            app.kill()
            app = self.java("streams", "ExactCount", properties, self.path(state))
            self.revive(node, "words", "counts", "exact-counts-repartition", "exact-counts-changelog")
        work(app)
        work(app)
        app.until(
            "all is counted",
            lambda: self.end("counts") >= total and self.is_done("exact") and len(self.read("counts")) >= total,
        )
        counted = collections.Counter()
        for word, count in map(str.split, self.read("counts")):
            counted[word] += 1
            self.assertEqual(int(count), counted[word], word)
        self.assertEqual(counted, {f"word{i}": total // words for i in range(words)})
        print(f"{len(self.read('counts', 'uncommitted')) - total} records were aborted", file=sys.stderr)

    def copy(self, version, libs):
        """The tool aborts half of its transactions, and ends when it has copied all."""
        values = [str(i) for i in range(20000)]
        self.three_nodes()
        for topic, partitions in (("in", 1), ("out", 3)):
            self.streamit("topic", "create", topic, "--partitions", partitions, "--replication", 3)
        self.feed("in", values)

        def start(*options):
            """It waits up to a minute for stable offsets before it fences the killed copier. So the timeout must be
            shorter."""
            return self.java(
                "copier",
                "org.apache.kafka.tools.TransactionalMessageCopier",
                "--broker-list",
                self.brokers.kafka,
                "--input-topic",
                "in",
                "--input-partition",
                "0",
                "--output-topic",
                "out",
                "--consumer-group",
                "copier",
                "--transactional-id",
                "copier",
                "--transaction-size",
                "100",
                "--transaction-timeout",
                "15000",
                "--enable-random-aborts",
                *options,
                libs=libs,
            )

        def work(copier):
            goal = self.end("out") + 1000
            harness.until(copier.tail, lambda: copier.process.poll() is not None or self.end("out") >= goal)
            self.assertIn(copier.process.poll(), (None, 0), copier.tail())

        what = f"TransactionalMessageCopier {version[:3]} with aborts, through kills of it and of each of three nodes"
        with java_case.judged("kafka-clients (Java)", what, version):
            for node in self.nodes:
                copier = start()
                work(copier)
                node.kill()
                work(copier)
                copier.kill()
                self.revive(node, "in", "out")
            values += ["last"]  # a member without work would not end
            self.feed("in", values[-1:])
            copier = start("--group-mode", "--use-group-metadata")
            self.assertEqual(copier.process.wait(harness.WAIT_S), 0, copier.tail())
            harness.until("the last markers are written", lambda: len(self.read("out")) >= len(values))
            self.assertEqual(sorted(self.read("out")), sorted(values))
            self.assertGreater(len(self.read("out", "uncommitted")), len(values))

    def test_copier_2_5(self):
        self.copy("2.5.1", kafka_java.fetched("org.apache.kafka:kafka-tools:2.5.1"))

    def test_copier_3_9(self):
        self.copy("3.9.1", kafka_java.fetched("org.apache.kafka:kafka-tools:3.9.1"))

    def test_copier_4(self):
        self.copy(kafka_java.VERSION, kafka_java.libs())


if __name__ == "__main__":
    harness.main()
