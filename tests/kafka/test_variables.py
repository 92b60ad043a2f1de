#!/usr/bin/env tests/python
"""The variables of Kafka's container images, with the configuration files of our image."""

import os
from unittest import mock

import harness
import kafka_wire
from kafka_wire import Error

DEV, CLUSTER = (os.path.join(harness.ROOT, "deploy/docker", name) for name in ("dev.cfg", "streamit.cfg"))
FREE_PORT = "plugins.registry_http.port=0"
SECRET = "correct-horse-battery"


def environment(variables, prefix="KAFKA_"):
    others = {name: value for name, value in os.environ.items() if not name.startswith("KAFKA_")}
    return mock.patch.dict(os.environ, others | {prefix + key: value for key, value in variables.items()}, clear=True)


def advertised(port):
    with kafka_wire.Connection(f"127.0.0.1:{port}") as connection:
        (broker,) = connection.call("Metadata", 1, topics=[])["brokers"]
    return broker["host"], broker["port"]


class Variables(harness.TestCase):
    def start(self, *sets, prefix="KAFKA_", **variables):
        node = self.node(config=DEV, sets=[FREE_PORT, *sets])
        node.kafka_options = {}
        with environment(variables, prefix):
            return node.start()

    def check(self, status, config=DEV, **variables):
        with environment(variables):
            result = self.daemon("--config", config, "--check", f"--set=node.data_dir={self.path('data')}")
        self.assertEqual(result.status, status, f"{variables}: {result!r}")
        self.assertNotIn(SECRET, result.err)
        return result.err

    def test_listeners_replace_those_of_the_file_and_stay_after_a_reload(self):
        a, b, c = (harness.reserve_port() for _ in range(3))
        node = self.start(
            LISTENERS=f"PLAINTEXT://:{a}, RAFT://:1,\n Host://0.0.0.0:{b},V6://127.0.0.1:{c}",
            CONTROLLER_LISTENER_NAMES="RAFT",
            ADVERTISED_LISTENERS="HOST://localhost:19092,PLAINTEXT://broker:29092,V6://[::1]:7",
            LISTENER_SECURITY_PROTOCOL_MAP="RAFT:SSL,SSL:SSL,HOST:PLAINTEXT,V6:plaintext",
            PROCESS_ROLES="broker,controller",
            CONTROLLER_QUORUM_VOTERS="1@broker:1",
            OFFSETS_TOPIC_REPLICATION_FACTOR="1",
        )
        self.assertEqual(
            {name: address for name, address in node.listeners.items() if "kafka" in name},
            {
                "transport_kafka": f"0.0.0.0:{a}",
                "transport_kafka_host": f"0.0.0.0:{b}",
                "transport_kafka_v6": f"127.0.0.1:{c}",
            },
        )
        for _ in range(2):
            self.assertEqual(
                [advertised(port) for port in (a, b, c)], [("broker", 29092), ("localhost", 19092), ("::1", 7)]
            )
            self.cli(node, "reload")

    def test_no_port_has_an_address_that_the_listeners_lack(self):
        for first, second, sets, grpc, http in (
            ("127.0.0.1", "127.0.0.1", [], "127.0.0.1", "127.0.0.1"),
            ("127.0.0.2", "127.0.0.1", ["plugins.metrics_prom.host=127.0.0.3"], "127.0.0.2", "127.0.0.3"),
            ("127.0.0.1", "", [], "0.0.0.0", "0.0.0.0"),
        ):
            node = self.start(
                *sets,
                LISTENERS=f"A://{first}:0,B://{second}:0",
                LISTENER_SECURITY_PROTOCOL_MAP="A:PLAINTEXT,B:PLAINTEXT",
            )
            self.assertEqual(
                [node.listeners[name].rpartition(":")[0] for name in ("transport_grpc", "metrics_prom")], [grpc, http]
            )
            self.assertEqual(node.listeners["registry_http"].rpartition(":")[0], grpc)
            self.assertEqual(node.listeners["transport_kafka_b"].rpartition(":")[0], second or "0.0.0.0")
            self.assertEqual(node.stop(), 0)

    def test_the_port_of_a_protocol_is_restricted_too(self):
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            protocol = "mqtt: { };"
            listener = 'transport_tcp: { protocol = "mqtt"; port = 0; };'
            file.write(harness.read(DEV).decode().replace("plugins: {", f"plugins: {{ {protocol} {listener}"))

        node = self.node(config=file.name, sets=[FREE_PORT])
        node.kafka_options = {}
        with environment({"LISTENERS": "PLAINTEXT://127.0.0.1:0"}):
            self.assertRegex(node.start().listeners["transport_tcp"], r"^127\.0\.0\.1:")

    def test_the_deletion_of_topics_can_be_disabled(self):
        node = self.start(LISTENERS="PLAINTEXT://127.0.0.1:0", DELETE_TOPIC_ENABLE="false")
        self.cli(node, "topic", "create", "t")
        wire = self.enterContext(kafka_wire.Connection(node.kafka))
        (topic,) = wire.call("Metadata", 12, topics=[{"name": "t"}])["topics"]

        for version, fields, code in [
            (2, {"topic_names": ["t"]}, Error.INVALID_REQUEST),
            (3, {"topic_names": ["t"]}, Error.TOPIC_DELETION_DISABLED),
            (3, {"topic_names": ["missing"]}, Error.TOPIC_DELETION_DISABLED),
            (6, {"topics": [{"name": None, "topic_id": topic["topic_id"]}]}, Error.TOPIC_DELETION_DISABLED),
        ]:
            self.assertEqual(wire.call("DeleteTopics", version, **fields)["responses"][0]["error_code"], code, fields)
        self.assertIn("broker.delete_topics", self.cli(node, "topic", "delete", "t", status=1).err)
        self.cli(node, "topic", "describe", "t")

        broker = {"resource_type": 4, "resource_name": "1", "configuration_keys": ["delete.topic.enable"]}
        (shown,) = wire.call("DescribeConfigs", 4, resources=[broker])["results"][0]["configs"]
        self.assertEqual(shown["value"], "false")

    def test_advertised_listeners_alone_give_the_ports(self):
        port = harness.reserve_port()
        self.start(ADVERTISED_LISTENERS=f"PLAINTEXT://kafka:{port}")
        self.assertEqual(advertised(port), ("kafka", port))

    def test_an_advertised_port_beside_listeners(self):
        port = harness.reserve_port()
        self.start(LISTENERS=f"PLAINTEXT://:{port}", ADVERTISED_PORT="19092")
        self.assertEqual(advertised(port), ("127.0.0.1", 19092))

    def test_settings_with_the_prefix_of_bitnami(self):
        port = harness.reserve_port()
        node = self.start(
            "broker.max_message_bytes=7777",
            prefix="KAFKA_CFG_",
            LISTENERS=f"PLAINTEXT://:{port},CONTROLLER://:9093",
            NODE_ID="0",
            NUM_PARTITIONS="3",
            AUTO_CREATE_TOPICS_ENABLE="False",
            LOG_RETENTION_MINUTES="2",
            LOG_RETENTION_HOURS="-1",
            MESSAGE_MAX_BYTES="5555",
            LOG_SEGMENT_BYTES="",
        )
        self.assertEqual(advertised(port), ("127.0.0.1", port))
        with kafka_wire.Connection(node.kafka) as connection:
            self.assertEqual(
                connection.call("Metadata", 1, topics=[{"name": "t"}])["topics"][0]["error_code"],
                Error.UNKNOWN_TOPIC_OR_PARTITION,
            )
            connection.call(
                "CreateTopics",
                4,
                topics=[{"name": "t", "num_partitions": -1, "replication_factor": -1}],
                timeout_ms=60000,
            )
            (result,) = connection.call(
                "DescribeConfigs",
                1,
                resources=[
                    {
                        "resource_type": 2,
                        "resource_name": "t",
                        "configuration_keys": ["retention.ms", "max.message.bytes"],
                    }
                ],
            )["results"]
        self.assertEqual(
            {row["name"]: row["value"] for row in result["configs"]},
            {"retention.ms": "120000", "max.message.bytes": "7777"},
        )
        self.assertEqual(len(self.cli(node, "--json", "topic", "describe", "t").json["partitions"]), 3)
        self.assertEqual(
            [(line["variable"], line["use"]) for line in node.events("variable_ignored")],
            [("KAFKA_CFG_NODE_ID", "node.node_id")],
        )

    def test_the_largest_message_size_of_kafka(self):
        log = self.check(0, MESSAGE_MAX_BYTES="2147483647", SOCKET_REQUEST_MAX_BYTES="2147483647")
        self.assertIn('"use":"plugins.transport_kafka.max_message_bytes"', log)

    def test_security_is_never_dropped(self):
        for variables in (
            {"LISTENERS": "PLAINTEXT://:9092,SSL://:9093"},
            {"CFG_ADVERTISED_LISTENERS": "sasl_plaintext://a:9092"},
            {"LISTENER_SECURITY_PROTOCOL_MAP": "XA:PLAINTEXT,A:SASL_PLAINTEXT", "LISTENERS": "A://:9092"},
            {"LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:PLAINTEXT,PLAINTEXT:SSL", "LISTENERS": "PLAINTEXT://:9092"},
            {"LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:SSL"},
            {"SSL_KEYSTORE_PASSWORD": SECRET},
            {"CLIENT_USERS": "a"},
            {"LISTENER_NAME_A_PLAIN_SASL_JAAS_CONFIG": SECRET},
            {"OPTS": "-Djava.security.auth.login.config=/jaas"},
            {"AUTHORIZER_CLASS_NAME": "Standard", "LISTENERS": "PLAINTEXT://:9092"},
        ):
            for config in DEV, CLUSTER:
                self.assertIn(
                    f"KAFKA_{next(iter(variables))} asks for TLS, SASL or ACLs", self.check(2, config, **variables)
                )

    def test_what_protects_nothing_in_kafka_is_logged(self):
        log = self.check(
            0,
            LISTENERS="PLAINTEXT://:9092",
            SSL_KEY_PASSWORD=SECRET,
            AUTHORIZER_CLASS_NAME="A",
            ALLOW_EVERYONE_IF_NO_ACL_FOUND="true",
        )
        self.assertEqual(log.count("variable_ignored"), 3)

    def test_mistakes_and_clusters_are_refused_by_name(self):
        many = range(17)
        for variables, why in (
            ({"CONTROLLER_QUORUM_VOTERS": "1@a:1,2@b:1"}, "several nodes"),
            ({"PROCESS_ROLES": "broker"}, "several nodes"),
            ({"DEFAULT_REPLICATION_FACTOR": "3"}, "several nodes"),
            ({"NUM_PARTITIONS": "many"}, "found 'many'"),
            ({"LISTENERS": "localhost:9092"}, "NAME://HOST:PORT"),
            ({"LISTENERS": "PLAINTEXT://a"}, "NAME://HOST:PORT"),
            ({"LISTENERS": "PLAINTEXT://:70000"}, "out of range"),
            ({"LISTENERS": ","}, "a listener for clients"),
            ({"LISTENERS": "A://:1"}, "no protocol"),
            ({"LISTENERS": "PLAINTEXT://:1,plaintext://:2"}, "different names"),
            (
                {
                    "ADVERTISED_LISTENERS": "PLAINTEXT://a:1",
                    "LISTENERS": "A://:1",
                    "LISTENER_SECURITY_PROTOCOL_MAP": "A:PLAINTEXT",
                },
                "no listener PLAINTEXT",
            ),
            (
                {
                    "LISTENERS": ",".join(f"L{i}://:1" for i in many),
                    "LISTENER_SECURITY_PROTOCOL_MAP": ",".join(f"L{i}:PLAINTEXT" for i in many),
                },
                "at most 16",
            ),
        ):
            self.assertRegex(self.check(2, **variables), f"streamitd: KAFKA_{next(iter(variables))}.*{why}")

    def settings(self, node, topic):
        with kafka_wire.Connection(node.kafka) as wire:
            resource = {"resource_type": 2, "resource_name": topic, "configuration_keys": None}
            (result,) = wire.call("DescribeConfigs", 1, resources=[resource])["results"]
        return {row["name"]: row["value"] for row in result["configs"]}

    def test_declared_topics_and_how_long_they_keep_data(self):
        node = self.start(
            LISTENERS="PLAINTEXT://127.0.0.1:0",
            CREATE_TOPICS="prices:2:1:compact,delete\n plain:1:1\n",
            CREATE_TOPICS_SEPARATOR="$'\n'",
            LOG_CLEANER_DELETE_RETENTION_MS="5000",
            LOG_CLEANER_MIN_COMPACTION_LAG_MS="6000",
            LOG_RETENTION_MS="30",
            LOG_RETENTION_BYTES="0",
            LOG_FLUSH_INTERVAL_MESSAGES="1",
        )
        self.cli(node, "reload")
        self.assertEqual(len(self.cli(node, "--json", "topic", "describe", "prices").json["partitions"]), 2)
        prices = self.settings(node, "prices")
        self.assertEqual(
            [prices[key] for key in ("cleanup.policy", "delete.retention.ms", "min.compaction.lag.ms")],
            ["compact,delete", "5000", "6000"],
        )
        self.assertEqual((prices["retention.ms"], prices["retention.bytes"]), ("30", "0"))
        self.assertEqual(self.settings(node, "plain")["cleanup.policy"], "delete")
        self.assertEqual(node.events("variable_ignored") + node.events("reload_waits"), [])

    def test_the_folder_of_the_data(self):
        old, new = self.path("old"), self.path("a volume")
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(harness.read(DEV).decode().replace("/var/lib/streamit", old))

        def check(status, *words):
            with environment({"LOG_DIRS": new, "LOG_DIR": "/loses", "METADATA_LOG_DIR": new}):
                result = self.daemon("--config", file.name, "--check", *words)
            self.assertEqual(result.status, status, result)
            return result.err

        # The data of another node shows which folder the check reads.
        node = self.node(sets=["node.node_id=2"]).start()
        self.assertEqual(node.stop(), 0)
        os.rename(node.data_dir, new)
        self.assertIn(new, check(1))
        check(0, "--set=node.node_id=2")

        os.rename(new, old)
        self.assertIn("has the data of a node: remove the variable", check(2))
        check(0, "--set=node.node_id=2", f"--set=node.data_dir={old}")

        os.mkdir(new)
        with open(f"{new}/meta.properties", "wb"):
            self.assertIn("has Kafka's files", check(2))

    def test_no_variable_about_data_is_ignored(self):
        for config, key, value, why in (
            (DEV, "LOG_DIRS", "/a,/b", "several folders"),
            (DEV, "METADATA_LOG_DIR", "/a", "node.data_dir"),
            (DEV, "DATA_DIRS", "/a", "node.data_dir"),
            (DEV, "CFG_LOG_RETENTION_DAYS", "30", "for how long"),
            (DEV, "CLEANUP_POLICY", "compact", "for how long"),
            (DEV, "LOG_CLEANER_ENABLE", "False", "for how long"),
            (DEV, "REMOTE_LOG_STORAGE_SYSTEM_ENABLE", "true", "broker.objects"),
            (DEV, "MIN_INSYNC_REPLICAS", "2", "several nodes"),
            (DEV, "CREATE_TOPICS", "a:1:1,b:1:3", "found 'b:1:3'"),
            (DEV, "CREATE_TOPICS", "a:1:1:compacted", "expected NAME"),
            (CLUSTER, "LOG_DIRS", "/a", "node.data_dir"),
            (CLUSTER, "LOG_RETENTION_HOURS", "-1", "broker.retention_ms"),
            (CLUSTER, "CREATE_TOPICS", "a:1:1", "the list `topics`"),
        ):
            self.assertRegex(self.check(2, config, **{key: value}), f"streamitd: KAFKA_{key}.*{why}")

        # Testcontainers sets the first one.
        for config in DEV, CLUSTER:
            self.check(0, config, LOG_FLUSH_INTERVAL_MESSAGES=str(2**63 - 1), LOG_CLEANER_ENABLE="true")
        self.check(0, LOG_RETENTION_HOURS="1", CFG_LOG_RETENTION_HOURS="2")

    def test_where_variables_do_not_apply(self):
        self.assertIn('"use":"broker.default_partitions"', self.check(0, CLUSTER, NUM_PARTITIONS="many"))
        self.assertNotIn("KAFKA_", self.check(0, harness.CONFIG, LISTENERS="SSL://:1"))
        self.assertNotIn(
            "KAFKA_",
            self.check(0, SSL_SERVICE_HOST="10.0.0.1", SSL_PORT="tcp://10.0.0.1:1", SSL_PORT_1_TCP_PROTO="tcp"),
            "of Kubernetes",
        )


if __name__ == "__main__":
    harness.main()
