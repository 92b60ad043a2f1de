#!/usr/bin/env tests/python
"""Current Kafka clients get the refusal of a validator, and continue."""

import os
import subprocess
import sys

import harness
import kafka_java
import kafka_libraries
from registry_case import instances


class Clients(harness.TestCase):
    def begin(self, plugin, *sets):
        self.host = self.node(
            sets=sets, config=harness.with_plugins(self.folder, f'v: {{ file = "{plugin}.so"; }};')
        ).start()
        self.cli(self.host, "topic", "create", "t", "--config", "validator=v")
        return self.host.kafka

    def stored(self):
        return self.cli(self.host, "consume", "t", "--from", "beginning", "--until-end").out.split()

    def test_java(self):
        out = kafka_java.run(
            os.path.join(kafka_libraries.SOURCES, "..", "java", "Refused.java"),
            self.begin("validator_json"),
            "1",
            "2,bad,3",
            "4",
        )
        self.assertRegex(
            out,
            r"2 -> \S+KafkaException.*\nbad -> \S+InvalidRecordException: t-0: record 1: the value is not JSON.*\n3 -> \S+KafkaException",
        )
        self.assertEqual(self.stored(), ["1", "4"])

    def test_franz_go(self):
        command = [
            *kafka_libraries.go_program(),
            "franz-go",
            self.begin("validator_json"),
            "each",
            "t",
            "1",
            "bad",
            "2",
        ]
        self.assertRegex(
            subprocess.check_output(command, text=True, timeout=harness.WAIT_S), r"^<nil>\n.*INVALID_RECORD.*\n<nil>\n$"
        )
        self.assertEqual(self.stored(), ["1", "2"])

    def test_librdkafka_with_the_avro_serializer(self):
        registry = self.node("registry", config=harness.with_plugins(self.folder, instances())).start()
        url = f"http://{registry._address('registry_http')}"
        command = [
            sys.executable,
            os.path.join(kafka_libraries.SOURCES, "validated.py"),
            self.begin("validator_schema_id", f"plugins.v.url={url}"),
            url,
        ]
        out = subprocess.check_output(command, text=True, timeout=harness.WAIT_S, env={})
        self.assertEqual(out.split(), ["0", "INVALID_RECORD", "1"])


if __name__ == "__main__":
    harness.main()
