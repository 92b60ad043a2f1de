#!/usr/bin/env tests/python
"""A Java application, a Python application and a Streams word count lose nothing while each of three nodes is killed.
They get only the addresses of the nodes, and their credentials."""

import json
import os
import sys

import java_case

import confluent_kafka
import harness


class Applications(java_case.JavaCase):
    def test_plaintext(self):
        self.three_nodes()
        self.judge("plaintext", {}, {})

    def test_tls_and_scram(self):
        self.three_nodes(secure=True)
        self.streamit("user", "create", "shop", "--new-password-file", self.path("password"))
        for topic in ("java", "python", "counts"):
            self.streamit("acl", "add", "--principal", "shop", "--allow", "read,write", "--topic", topic)
        self.streamit("acl", "add", "--principal", "shop", "--allow", "all", "--topic", "word-count-*")
        self.streamit("acl", "add", "--principal", "shop", "--allow", "read", "--group", "*")
        self.judge(
            "TLS and SCRAM",
            self.scram("shop"),
            {
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": self.ca.file,
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": "shop",
                "sasl.password": java_case.PASSWORD,
            },
        )

    def judge(self, security, java, python):
        what = f"through a kill of each of three nodes, {security}"
        servers = {"bootstrap.servers": self.brokers.kafka}
        with (
            java_case.judged("kafka-clients (Java)", f"producer and both group protocols {what}"),
            java_case.judged("confluent-kafka", f"producer and group {what}", confluent_kafka.version()[0]),
            java_case.judged("Kafka Streams", f"word count {what}"),
        ):
            self.trial(self.properties("client.properties", {**servers, **java}), json.dumps({**servers, **python}))

    def trial(self, java_properties, python_properties):
        topics = ("java", "python", "counts")
        for topic in topics:
            self.streamit("topic", "create", topic, "--partitions", 3, "--replication", 3)
        java = self.java("java", "Application", java_properties)
        streams = self.java("streams", "WordCount", java_properties, self.path("state"))
        python = self.program(
            "python", [sys.executable, os.path.join(java_case.KAFKA_TESTS, "application.py"), python_properties]
        )
        readers = {java: ("classic", "consumer"), python: ("read",)}

        def all_arrive(more):
            """Waits for `more` acknowledgements, and until all records acknowledged by then were read and counted."""
            for program, kinds in readers.items():
                goal = len(program.printed("acked")) + more
                program.until("acknowledgements", lambda: len(program.printed("acked")) >= goal)
                acked = program.printed("acked").keys()
                for kind in kinds:
                    program.until(f"{kind} has all records", lambda: acked <= program.printed(kind).keys())
                streams.until("all words are counted", lambda: acked <= streams.printed("count").keys())

        all_arrive(20)
        for node in self.nodes:
            node.kill()
            all_arrive(40)
            node.start()
            self.brokers.wait_formed()
            for topic in (
                *topics,
                "word-count-counts-repartition",
                "word-count-counts-changelog",
                "__consumer_offsets",
            ):
                self.brokers.wait_in_sync(topic)
        for program in readers:
            os.write(program.process.stdin.fileno(), b"\n")
            program.until("the producer ends", lambda: program.printed("sent"))
        all_arrive(0)
        for word, program in (("java", java), ("python", python)):
            acked = program.printed("acked")
            self.assertEqual(program.printed("sent"), {"records": [str(len(acked))]})
            for kind in readers[program]:  # each record is stored once, where its acknowledgement said
                self.assertEqual({key: sorted(set(places)) for key, places in program.printed(kind).items()}, acked)
            # Without transactions Streams may count a record twice.
            streams.until(f"the count of {word}", lambda: int(streams.printed("count")[word][-1]) >= len(acked))
            print(f"{word}: {len(acked)} records, counted as {streams.printed('count')[word][-1]}", file=sys.stderr)


if __name__ == "__main__":
    harness.main()
