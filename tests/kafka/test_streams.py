#!/usr/bin/env tests/python
"""Kafka Streams with repartitioning, windows and joins (java/Windows.java). test_applications.py has the word count."""

import time

import java_case

import confluent_kafka
import harness

MINUTE = 60000


class Streams(java_case.JavaCase):
    @java_case.judged(
        "Kafka Streams", "repartitioning, windows, joins with a table and a stream, state restored from changelogs"
    )
    def test_windows_and_joins(self):
        nodes = self.three_nodes()
        for topic in ("regions", "clicks", "orders"):
            self.streamit("topic", "create", topic, "--partitions", 2, "--replication", 3)
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": nodes.kafka, "partitioner": "murmur2", "enable.idempotence": True}
        )
        start = (int(time.time()) // 60 - 10) * MINUTE

        def send(topic, value, minute):
            for user in range(6):
                producer.produce(
                    topic,
                    key=f"user{user}",
                    value=value.format(user=user, region=user % 2),
                    timestamp=start + minute * MINUTE,
                )
            self.assertEqual(producer.flush(harness.WAIT_S), 0)

        def run(name, counts, pairs):
            # As a static member, the second instance need not wait for the session of the first one.
            properties = self.properties(
                "streams.properties", {"bootstrap.servers": nodes.kafka, "group.instance.id": "one"}
            )
            app = self.java(name, "Windows", properties, self.path(name))
            windows = {
                f"region{region}@{start + minute * MINUTE}": str(count)
                for region in (0, 1)
                for minute, count in counts.items()
            }
            joined = {pair.format(user): [f"user{user}"] for user in range(6) for pair in pairs}
            app.until(
                "the windows", lambda: {key: values[-1] for key, values in app.printed("window").items()} == windows
            )
            app.until("the join", lambda: app.printed("joined") == joined)
            app.until(
                "all is committed",
                lambda: all(
                    row["committed"] == row["end"] or row["end"] == 0
                    for row in nodes.ask("group", "describe", "windows")["partitions"]
                ),
            )
            app.kill()

        send("regions", "region{region}", 0)
        send("clicks", "a{user}", 1)
        send("clicks", "b{user}", 4)
        send("orders", "x", 1)
        run("first", {1: 3, 4: 3}, ["a{}+x"])
        send("clicks", "c{user}", 4)
        send("orders", "y", 4)
        run("second", {4: 6}, ["b{}+y", "c{}+y"])
        with java_case.judged("Kafka's tools", "StreamsResetter"):
            self.main(
                "org.apache.kafka.tools.StreamsResetter",
                "--bootstrap-server",
                nodes.kafka,
                "--application-id",
                "windows",
                "--input-topics",
                "clicks",
                "--force",
            )
            harness.until(
                "the internal topics are deleted", lambda: "windows-" not in self.streamit("topic", "list").out
            )
            self.assertEqual(
                [
                    row["committed"]
                    for row in nodes.ask("group", "describe", "windows")["partitions"]
                    if row["topic"] == "clicks"
                ],
                [0, 0],
            )


if __name__ == "__main__":
    harness.main()
