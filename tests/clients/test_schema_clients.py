#!/usr/bin/env tests/python
"""Applications with confluent-kafka, KafkaJS, franz-go and Confluent's Java client read each other's records through
the schema registry of three nodes, while one is killed.

Each program of schemas/ gets the addresses of Kafka and of the registries as arguments, and a command in JSON on each
line of its input. With a `value`, it registers the schema and its reference, writes the value, and prints null.
Otherwise it prints the first `count` values of the topic.
"""

import base64
import json
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import harness
import kafka_java
from balancer import Balancer
from cluster import ClusterCase
from kafka_libraries import VERSIONS
from packages import install
from registry_case import Api, instances, record

SOURCES = os.path.join(os.path.dirname(os.path.abspath(__file__)), "schemas")
TYPES = ["AVRO", "JSON", "PROTOBUF"]
GO_MODULES = [
    f"github.com/twmb/franz-go@v{VERSIONS['franz-go']}",
    "github.com/twmb/franz-go/pkg/sr@v1.10.1",
    "github.com/hamba/avro/v2@v2.31.0",
    "github.com/bufbuild/protocompile@v0.14.1",
    "google.golang.org/protobuf@v1.36.12",
]
# Maven Central lacks Confluent's serializers. This jar contains Confluent's client, with Avro only.
FLINK_FORMAT = "org.apache.flink:flink-sql-avro-confluent-registry:2.3.0"


def python_program():
    return [sys.executable, f"{SOURCES}/application.py"]


def node_program():
    packages = [f"kafkajs@{VERSIONS['KafkaJS']}", "@kafkajs/confluent-schema-registry@4.1.0"]
    folder = install("schemas-npm", ["npm", "install", "--prefix", ".", "--no-audit", "--ignore-scripts", *packages])
    return ["env", f"NODE_PATH={folder}/node_modules", "node", f"{SOURCES}/application.js"]


def go_program():
    source = f"{SOURCES}/application.go"
    steps = ["go", "mod", "init", "application"], ["cp", source, "."], ["go", "get", *GO_MODULES], ["go", "mod", "tidy"]
    folder = install("schemas-go", *steps)

    shutil.copy(source, folder)
    environment = {**os.environ, "CGO_ENABLED": "0"}
    subprocess.run(["go", "build", "-gcflags=all=-N -l"], cwd=folder, env=environment, check=True)
    return [f"{folder}/application"]


def java_program():
    jars = kafka_java.fetched(FLINK_FORMAT, f"org.apache.kafka:kafka-clients:{kafka_java.VERSION}")
    return [*kafka_java.JAVA, "-cp", f"{jars}/*", f"{SOURCES}/Application.java"]


class Application:
    def __init__(self, case, name, types, command):
        self.name, self.types = name, types
        self.process = harness.spawn(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={**os.environ, "no_proxy": "*"}
        )
        case.addCleanup(self.process.communicate)
        case.addCleanup(self.process.kill)

    def call(self, **command):
        self.process.stdin.write(json.dumps(command).encode() + b"\n")
        self.process.stdin.flush()

        line = self.process.stdout.readline()
        assert line, f"{self.name} has ended at {command}"
        return json.loads(line)


class Clients(ClusterCase):
    def schemas(self, kind, fields):
        """The members of a command for an order with an item, which is a reference, and these fields of strings."""
        if kind == "AVRO":
            name, subject, inner = "shop.Item", "item.avsc", record("shop.Item", name="string")
            outer = record("shop.Order", item=name, **{field: ("string", "") for field in fields})
        elif kind == "JSON":
            closed, text = {"type": "object", "additionalProperties": False}, {"type": "string"}
            name, subject = "https://shop.example/item.json", "item.json"
            inner = json.dumps({"$id": name, **closed, "properties": {"name": text}})
            outer = json.dumps({**closed, "properties": {"item": {"$ref": name}, **dict.fromkeys(fields, text)}})
        else:
            name = subject = "item.proto"
            head = 'syntax = "proto3"; package shop; '
            lines = "".join(f"string {field} = {number}; " for number, field in enumerate(fields, 2))
            inner = head + "message Item { string name = 1; }"
            outer = head + f'import "item.proto"; message Order {{ Item item = 1; {lines}}}'

        members = {"schema": outer, "referenceName": name, "referenceSubject": subject, "referenceSchema": inner}
        if kind == "PROTOBUF":
            for file, text in (name, inner), ("order.proto", outer):
                with open(self.path(file), "w", encoding="ascii") as out:
                    out.write(text)
            subprocess.run(["protoc", "--include_imports", "-oset", "order.proto"], cwd=self.folder, check=True)
            members["descriptors"] = base64.b64encode(harness.read(self.path("set"))).decode()
        return {"topic": kind.lower(), "type": kind, **members}

    def exchange(self, applications, fields, written, meanwhile=lambda: None):
        """All write a new version in each of their formats at the same time. Then all read everything."""
        commands = {kind: self.schemas(kind, fields) for kind in TYPES}

        def write(application):
            for kind in application.types:
                value = {"item": {"name": f"{kind} of {application.name}"}, **{field: field for field in fields}}
                application.call(**commands[kind], value=value)
                written[kind].append(value)

        def read(application):
            for kind in application.types:
                values = application.call(**commands[kind], count=len(written[kind]))
                self.assertCountEqual(values, written[kind], application.name)

        pool = ThreadPoolExecutor(len(applications))
        self.addCleanup(pool.shutdown, wait=False)
        writes = pool.map(write, applications, timeout=5 * harness.WAIT_S)
        meanwhile()
        list(writes)
        list(pool.map(read, applications, timeout=5 * harness.WAIT_S))

    def test_each_reads_what_the_others_write(self):
        python, node, go, java = python_program(), node_program(), go_program(), java_program()

        cluster = self.cluster()
        for each in self.nodes:
            listener = f'host = "{each.host}"; port = {harness.reserve_port()};'
            each.config = harness.with_plugins(self.folder, instances(listener=listener), each.config)
        cluster.start().wait_formed()
        cluster.wait_voters()

        with Api(cluster[1]) as api:
            harness.until("the topic exists", lambda: api.call("GET", "/subjects")[0] == 200)
        for topic in map(str.lower, TYPES):
            settings = ("--partitions", 3, "--replication", 3, "--config", "validator=schema_registry")
            self.cli(cluster.servers, "topic", "create", topic, *settings)
            cluster.wait_in_sync(topic)
        cluster.wait_in_sync("_schemas")

        # All clients prefer the node that will be killed. KafkaJS takes a single URL, so it gets a load balancer.
        leader = cluster.leader("_schemas", 0)
        nodes = sorted(self.nodes, key=lambda each: each is not leader)
        addresses = [each._address("registry_http") for each in nodes]
        balancer = Balancer(addresses)
        self.addCleanup(balancer.close)

        kafka, urls = ",".join(each.kafka for each in nodes), ",".join(f"http://{each}" for each in addresses)
        applications = [
            Application(self, "confluent-kafka", TYPES, [*python, kafka, urls]),
            Application(self, "KafkaJS", TYPES, [*node, kafka, f"http://{balancer.server}"]),
            Application(self, "franz-go", TYPES, [*go, kafka, urls]),
            Application(self, "Java", ["AVRO"], [*java, kafka, urls]),
        ]

        written = {kind: [] for kind in TYPES}
        self.exchange(applications, ["customer"], written)
        self.exchange(applications, ["customer", "note"], written, meanwhile=leader.kill)

        # The clients spell a schema differently, but have found each other's versions.
        with Api(leader.start()) as api:
            harness.until("the node has returned", lambda: api.call("GET", "/subjects")[0] == 200)
            self.assertEqual(
                {subject: api.get(f"/subjects/{subject}/versions") for subject in api.get("/subjects")},
                {f"{kind.lower()}-value": [1, 2] for kind in TYPES}
                | {f"item.{suffix}": [1] for suffix in ("avsc", "json", "proto")},
            )


if __name__ == "__main__":
    harness.main()
