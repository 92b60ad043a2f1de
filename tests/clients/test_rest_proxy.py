#!/usr/bin/env tests/python
"""Clients of Confluent's REST proxy write to http_records: one of version 2 from PyPI, and Confluent's own for
Node.js, which speaks version 1."""

import json
import os
import subprocess
import sys

import harness
import http_records
from packages import install

PYTHON = """
import sys
from kafka_rest.kafka_rest import Producer
Producer(kafka_rest_api_url=sys.argv[1], topic_id="t").produce([{"n": 1}, "é"], "e", keys=["a", "b"])
"""

NODE = """
const topic = new (require("kafka-rest"))({ url: process.argv[1] }).topic("t");
const print = (error, response) => console.log(JSON.stringify(error ? error.data : response));
topic.produce({ key: "k", value: "one" }, "two", (...first) => {
    print(...first);
    topic.partition(5).produce("three", print);
});
"""


class RestProxy(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(config=harness.with_plugins(self.folder, http_records.instances())).start()
        self.cli(self.server, "topic", "create", "t", "--partitions", 1)

    def run_client(self, *command, **environment):
        return subprocess.check_output(
            [*command, f"http://{http_records.address(self.server)}"],
            env={**os.environ, "no_proxy": "*", **environment},
            timeout=harness.WAIT_S,
        )

    def stored(self):
        lines = self.cli(self.server, "consume", "t", "--from", "beginning", "--until-end", "--format", "json")
        return [(record["key"], record["value"]) for record in map(json.loads, lines.out.splitlines())]

    def test_json_in_version_2(self):
        self.run_client(sys.executable, "-c", PYTHON)
        self.assertEqual(
            self.stored(),
            [('"a"', '{"endpoint":"e","payload":{"n":1}}'), ('"b"', '{"endpoint":"e","payload":"\\u00e9"}')],
        )

    def test_binary_in_version_1(self):
        npm = ["npm", "install", "--prefix", ".", "--no-audit", "--ignore-scripts", "kafka-rest@0.0.5"]
        modules = os.path.join(install("rest-proxy-node", npm), "node_modules")
        stored, refused = map(json.loads, self.run_client("node", "-e", NODE, NODE_PATH=modules).splitlines())

        self.assertEqual([result["offset"] for result in stored["offsets"]], [0, 1])
        self.assertEqual(refused["error_code"], 40402)
        self.assertEqual(self.stored(), [("k", "one"), (None, "two")])


if __name__ == "__main__":
    harness.main()
