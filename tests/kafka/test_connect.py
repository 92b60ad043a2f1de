#!/usr/bin/env tests/python
"""Two workers of Kafka Connect keep their group, settings, offsets and status in three nodes. The connectors are in
java/Connectors.java."""

import json
import os
import urllib.request

import java_case

import harness
import kafka_java

CONVERTER = "org.apache.kafka.connect.json.JsonConverter"
DEBEZIUM = "3.8.0.Final"


class Connect(java_case.JavaCase):
    def worker(self, name, settings):
        port = harness.reserve_port()
        properties = self.properties(
            f"{name}.properties",
            {
                "bootstrap.servers": self.brokers.kafka,
                "group.id": "connect",
                "listeners": f"http://127.0.0.1:{port}",
                "key.converter": CONVERTER,
                "value.converter": CONVERTER,
                "plugin.discovery": "service_load",
                "offset.flush.interval.ms": 500,
                "scheduled.rebalance.max.delay.ms": 0,
                **settings,
                **{f"{kind}.storage.topic": f"connect-{kind}" for kind in ("config", "offset", "status")},
            },
        )
        worker = self.java(name, "org.apache.kafka.connect.cli.ConnectDistributed", properties)
        worker.port = port
        return worker

    def rest(self, worker, path, body=None, condition=bool):
        """GET, or PUT with a body, until the answer meets the condition. Workers refuse requests while they
        rebalance."""
        request = urllib.request.Request(
            f"http://127.0.0.1:{worker.port}/{path}",
            body and json.dumps(body).encode(),
            {"Content-Type": "application/json"},
            method="PUT" if body else "GET",
        )

        def answered():
            try:
                with urllib.request.urlopen(request, timeout=harness.WAIT_S) as answer:
                    return condition(json.load(answer))
            except OSError:
                return False

        worker.until(path, answered)

    def copy(self, workers, first, end):
        """Lets the source count up to `end`, and waits until the sink has printed the numbers and the source's offset
        is stored."""
        self.rest(
            workers[0],
            "connectors/source/config",
            {
                "connector.class": "Connectors$Source",
                "count": end,
                "topic.creation.default.partitions": 2,
                "topic.creation.default.replication.factor": 3,
            },
        )
        workers[0].until(
            "the sink has all numbers",
            lambda: {int(number) for worker in workers for number in worker.printed("sink")} >= set(range(first, end)),
        )
        self.rest(
            workers[0],
            "connectors/source/offsets",
            condition=lambda got: [row["offset"] for row in got["offsets"]] == [{"next": end}],
        )

    @java_case.judged(
        "Kafka Connect",
        "ConnectDistributed: two workers, a source and a sink, through a kill of a node and of a worker",
    )
    def test_two_workers(self):
        self.two_workers({})

    @java_case.judged(
        "Kafka Connect", "ConnectDistributed with exactly.once.source.support, through a kill of a node and of a worker"
    )
    def test_exactly_once(self):
        self.two_workers({"exactly.once.source.support": "enabled", "consumer.isolation.level": "read_committed"})

    def two_workers(self, settings):
        os.makedirs(self.path("classpath", "META-INF", "services"))
        for kind in ("Source", "Sink"):
            self.write(
                f"classpath/META-INF/services/org.apache.kafka.connect.{kind.lower()}.{kind}Connector",
                f"Connectors${kind}\n",
            )
        nodes = self.three_nodes()
        workers = [self.worker("first", settings), self.worker("second", settings)]
        workers[0].until(
            "both have joined", lambda: len((nodes.ask("group", "describe", "connect") or {}).get("members", [])) == 2
        )
        self.rest(
            workers[0],
            "connectors/sink/config",
            {
                "connector.class": "Connectors$Sink",
                "topics": "numbers",
                "tasks.max": 2,
                "consumer.override.metadata.max.age.ms": 1000,
                "consumer.override.session.timeout.ms": 10000,
            },
        )
        self.copy(workers, 0, 100)
        nodes.leader("connect-config", 0).kill()
        self.copy(workers, 100, 200)
        workers.pop(0).process.kill()
        self.copy(workers, 200, 300)
        self.rest(
            workers[0],
            "connectors/sink/status",
            condition=lambda got: [(task["state"], task["worker_id"]) for task in got["tasks"]]
            == [("RUNNING", f"127.0.0.1:{workers[0].port}")] * 2,
        )
        # The source continued at its stored offset each time.
        self.assertEqual(
            len(self.streamit("consume", "numbers", "--from", "beginning", "--until-end").out.splitlines()), 300
        )

    @java_case.judged("Debezium", "KafkaSchemaHistory creates its topic and stores a statement", DEBEZIUM)
    def test_the_schema_history_of_debezium(self):
        libs = kafka_java.fetched(f"io.debezium:debezium-storage-kafka:{DEBEZIUM}")
        nodes = self.three_nodes()
        program = self.java(
            "history", os.path.join(java_case.KAFKA_TESTS, "java", "debezium", "History.java"), nodes.kafka, libs=libs
        )
        self.assertEqual(program.process.wait(2 * harness.WAIT_S), 0, program.tail())
        self.assertEqual([len(row["replicas"]) for row in nodes.partitions("history")], [3])
        self.assertIn(
            "CREATE TABLE orders", self.streamit("consume", "history", "--from", "beginning", "--until-end").out
        )


if __name__ == "__main__":
    harness.main()
