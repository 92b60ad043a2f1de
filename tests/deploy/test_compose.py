#!/usr/bin/env tests/python
"""docker-compose.yml without an engine: each service runs with its own command, and the steps of docs/guides/deploy.md
work from outside. A single container too."""

import contextlib
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import unittest
import urllib.parse

import yaml

import containers
import harness
import kafka_wire
import prometheus

FILE = os.path.join(harness.ROOT, "docker-compose.yml")
BROKERS = ["broker1", "broker2", "broker3"]
NODES = [*BROKERS, "controller1"]
os.environ["STREAMIT_SERVER"] = "localhost:8080,localhost:8081,localhost:8082"


def services():
    with open(FILE, encoding="utf-8") as file:
        return yaml.safe_load(file)["services"]


def kafka_brokers(server="localhost:9092"):
    with contextlib.suppress(ConnectionError), kafka_wire.Connection(server) as connection:
        return {f"{row['host']}:{row['port']}" for row in connection.call("Metadata", 1, topics=[])["brokers"]}
    return None


def curl(url, *more):
    return subprocess.run(["curl", "-sSf", url, *more], capture_output=True, text=True, check=True).stdout


def register(address, *more):
    """Register a Protobuf schema, which needs the parser's program. Returns its id."""
    body = json.dumps({"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message M {}'})
    url = f"http://{address}/subjects/s/versions"
    return json.loads(curl(url, "--retry", "9", "-H", "Content-Type: application/json", "-d", body, *more))["id"]


def metrics(port):
    rows = (
        line.rpartition(" ")
        for line in curl(f"http://localhost:{port}/metrics").splitlines()
        if not line.startswith("#")
    )
    return {series: float(value) for series, _, value in rows}


class File(unittest.TestCase):
    @unittest.skipUnless(shutil.which("docker-compose"), "no docker-compose: tools/install-deps.sh slow")
    def test_compose_accepts_it(self):
        done = subprocess.run(
            ["docker-compose", "-f", FILE, "config", "--quiet"], capture_output=True, text=True, check=False
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))

    def test_names_and_ports(self):
        found = services()
        self.assertEqual(
            {name: service["container_name"] for name, service in found.items()},
            {name: f"streamit-{name}" for name in found},
        )
        ports = {name: [port.split(":")[1] for port in service["ports"]] for name, service in found.items()}
        self.assertEqual(
            ports,
            {
                "broker1": ["8080", "9092", "8085", "9101"],
                "broker2": ["8081", "9192", "8185", "9102"],
                "broker3": ["8082", "9292", "8285", "9103"],
                "controller1": ["8083", "9090"],
                "prometheus": ["9091"],
                "grafana": ["3000"],
            },
        )
        self.assertEqual({port.split(":")[0] for service in found.values() for port in service["ports"]}, {"127.0.0.1"})

    def test_the_file_that_publishes_the_console_also_opens_its_records(self):
        for name in "broker1", "broker2", "broker3", "controller1":
            self.assertIn("--set=plugins.metrics_prom.remote_records=true", services()[name]["command"])
        self.assertNotIn(b"remote_records", harness.read(os.path.join(harness.ROOT, "deploy/docker/compose.cfg")))


class EntryPoint(unittest.TestCase):
    def run_with(self, *words):
        script = os.path.join(harness.ROOT, "deploy/docker/entrypoint.sh")
        environment = {**os.environ, "PATH": f"{harness.BUILD}/bin:{os.environ['PATH']}"}
        return subprocess.run(["sh", script, *words], env=environment, capture_output=True, text=True, check=False)

    def test_a_command_keeps_its_arguments_and_exit_status(self):
        done = self.run_with("sh", "-c", 'echo "$0"; exit 7', "two  words")
        self.assertEqual((done.returncode, done.stdout), (7, "two  words\n"))

    def test_options_go_to_the_node(self):
        self.assertRegex(self.run_with("--version").stdout, "(?m)^streamitd ")


@unittest.skipIf(harness.SANITIZED, "the options of the sanitizers do not reach a container")
@unittest.skipIf(containers.missing(), f"containers need {containers.missing()}")
class ComposeCase(harness.TestCase):
    def start_project(self, found):
        self.project = containers.Project(self.folder, found)
        self.addCleanup(self.project.close)
        self.addCleanup(self.show_logs)

    def show_logs(self):
        for container in self.project.containers.values() if self._failed() else []:
            if container.process:
                print(f"---- log of {container.name}\n{container.log_text()[-5000:]}", file=sys.stderr)


class Single(ComposeCase):
    def docker_run(self, *volumes, **more):
        self.start_project(
            {
                "kafka": {
                    "hostname": "4c01db0b339c",
                    "ports": ["8080:8080", "8081:8081", "9090:9090", "9092:9092"],
                    "volumes": ["streamit:/var/lib/streamit", *volumes],
                    **more,
                }
            }
        )
        node = self.project["kafka"].start()
        harness.until("the node is healthy", node.is_healthy)
        return node

    def produce(self, server):
        subprocess.run(["kcat", "-b", server, "-P", "-t", "t"], input=b"hello\n", check=True, timeout=harness.WAIT_S)

    def replace_and_read(self, node):
        """Each `docker run` gives the container another name; the volume stays."""
        node.signal(signal.SIGTERM)
        self.assertEqual(node.wait(), 0)
        node.service.update(hostname="d1a5ca2fe3d8", command=[])
        harness.until("the node is healthy again", node.start().is_healthy)
        return self.cli("localhost:8080", "consume", "--topic", "t", "--from", "beginning", "--until-end").out

    def test_without_options(self):
        node = self.docker_run()
        for server in "localhost:9092", f"{containers.NETWORK}2:29092":
            self.assertEqual(kafka_brokers(server), {server})
            self.produce(server)
        self.assertEqual([register("localhost:8081"), register("localhost:8081", "-H", "Host: kafka:8081")], [1, 1])
        self.assertRaises(subprocess.CalledProcessError, curl, "http://localhost:9090/console/records?topic=t")
        self.assertIn(
            "UNKNOWN_TOPIC", node.run("streamit", "produce", "--topic", "mistyped", "--size", "1", "--count", "1")[1]
        )
        self.assertEqual(self.replace_and_read(node), "hello\n" * 2)

    def test_a_volume_of_streamit_cfg_needs_no_argument(self):
        node = self.docker_run(command=["--config", "/etc/streamit/streamit.cfg"])
        self.assertNotIn("transport_http", self.cli("localhost:8080", "plugin", "list").out)
        self.cli("localhost:8080", "topic", "create", "--name", "t")
        self.cli("localhost:8080", "produce", "--topic", "t", data=b"hello\n")
        self.assertEqual(self.replace_and_read(node), "hello\n")

    def test_in_place_of_kafka(self):
        self.docker_run(
            command=["--set=plugins.metrics_prom.remote_records=true"],
            environment={
                "KAFKA_NODE_ID": 1,
                "KAFKA_PROCESS_ROLES": "broker,controller",
                "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@kafka:29093",
                "KAFKA_LISTENERS": "INSIDE://kafka:29092,CONTROLLER://kafka:29093,HOST://0.0.0.0:9092",
                "KAFKA_ADVERTISED_LISTENERS": "INSIDE://kafka:29092,HOST://localhost:9092",
                "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": 0,
                "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,INSIDE:PLAINTEXT,HOST:PLAINTEXT",
            },
        )
        self.produce("localhost:9092")
        self.assertEqual(kafka_brokers(f"{containers.NETWORK}2:29092"), {"kafka:29092"})
        self.assertIn("hello", curl("http://localhost:9090/console/records?topic=t"))

    def test_a_volume_for_the_data_of_kafka_is_not_ignored(self):
        self.start_project({"kafka": {"hostname": "kafka", "ports": [], "volumes": ["old:/var/lib/kafka/data"]}})
        node = self.project["kafka"].start()
        self.assertEqual(node.wait(), 2)
        self.assertIn("the volume in /var/lib/kafka is not used", node.log_text())

    def test_a_mounted_file_with_mutual_tls_is_used_and_healthy(self):
        folder = self.path("tls")
        subprocess.run(
            [os.path.join(harness.ROOT, "programs/cli/streamit-certificates"), "--dir", folder, "node", "1=localhost"],
            check=True,
            capture_output=True,
        )
        tls = """tls = "require"; tls_client_certificate = "require";
                 tls_certificate = "/tls/node-1.pem"; tls_key = "/tls/node-1.key"; tls_ca = "/tls/ca.pem";"""
        with open(f"{folder}/own.cfg", "w", encoding="utf-8") as file:
            file.write(
                harness.read(os.path.join(harness.ROOT, "deploy/docker/dev.cfg")).decode().replace("port = 9090;", tls)
            )
        containers.sh("chown", "-R", "10001", folder)
        node = self.docker_run(f"{folder}:/tls", f"{folder}/own.cfg:/etc/streamit/streamit.cfg")
        self.assertRaises(subprocess.CalledProcessError, curl, "http://localhost:9090/version")

        node.signal(signal.SIGSTOP)
        age = ("sh", "-c", "touch -d '1 minute ago' $STREAMIT_HEALTH_FILE")
        harness.until("a node that hangs is not healthy", lambda: node.run(*age)[0] == 0 and not node.is_healthy())
        node.signal(signal.SIGCONT)
        harness.until("it is healthy again", node.is_healthy)


class Compose(ComposeCase):
    def ask(self, *words):
        result = self.cli(None, "--json", *words, status=None)
        return result.json if result.status == 0 else {}

    def start_client(self, name, *words):
        """As from a shell in the project's root. What it prints is in the file `name`."""
        with open(self.path(name), "wb") as out:
            return harness.spawn(
                [os.path.join(harness.BUILD, "streamit_cli"), *words], stdin=subprocess.DEVNULL, stdout=out, stderr=out
            )

    def end(self, process):
        status = process.wait(harness.WAIT_S)
        harness._running.pop(process.pid, None)
        return status

    def summary(self, name):
        """The last line of a client."""
        return json.loads(harness.read(self.path(name)).splitlines()[-1])

    def lag(self):
        rows = self.ask("group", "describe", "--name", "g1").get("partitions", [])
        return sum(row["lag"] for row in rows) if len(rows) == 6 and None not in [row["lag"] for row in rows] else None

    def wait_produced(self):
        """Wait until each partition has 1,000 more records."""

        def ends():
            found = [row["high_watermark"] for row in self.ask("topic", "describe", "orders").get("partitions", [])]
            return found if min(found, default=-1) >= 0 else []

        before = harness.until("each partition has a leader", ends)
        harness.until("records are produced", lambda: sum(end >= old + 1000 for end, old in zip(ends(), before)) == 6)

    def query(self, text):
        out = subprocess.run(
            ["curl", "-sS", "http://localhost:9091/api/v1/query?" + urllib.parse.urlencode({"query": text})],
            capture_output=True,
            text=True,
            check=False,
        )
        return json.loads(out.stdout)["data"]["result"] if out.returncode == 0 else []

    def start_all(self):
        """A broker is healthy by itself; a topic waits for the others."""
        rng = random.Random(harness.seed())
        order = rng.sample(BROKERS, 1)
        order += rng.sample([name for name in NODES if name not in order], len(NODES) - 1)
        first = self.project[order[0]].start()
        harness.until(f"{first.name} is healthy alone", first.is_healthy)
        creation = self.start_client(
            "create", "topic", "create", "--name", "orders", "--partitions", "6", "--replication", "3"
        )
        for name in order[1:]:
            self.project[name].start()
        self.assertEqual(self.end(creation), 0, harness.read(self.path("create")))

    def come_back(self, container):
        container.start()
        harness.until(
            f"{container.name} is in sync",
            lambda: self.ask("cluster", "describe").get("partitions", {}).get("under_replicated") == 0,
        )

    def panel(self, title):
        """What the first query of a panel shows, by the text of its legend."""
        query, legend = next(row[1:] for row in prometheus.dashboard() if row[0] == title)
        return {
            legend.replace("{{", "{").replace("}}", "}").format(**row["metric"]): float(row["value"][1])
            for row in self.query(query)
        }

    def failover_is_visible(self):
        """Broker 1 is dead, and the group has read everything."""
        harness.until(
            "port 9090 has a lag",
            lambda: any(
                name.startswith("streamit_cluster_group_lag_records{")
                and 'group="g1",topic="orders"' in name
                and 'coordinator="1"' not in name
                for name in metrics(9090)
            ),
        )
        found = metrics(9090)
        self.assertEqual(
            [found['streamit_cluster_nodes{state="fenced"}'], found['streamit_cluster_leaders{node="1"}']], [1, 0]
        )
        self.assertGreaterEqual(found["streamit_cluster_elections_total"], 2)
        self.assertGreater(found["streamit_cluster_partitions_under_replicated"], 0)
        for port in (9102, 9103):
            self.assertGreater(metrics(port)["streamit_produce_records_total"], 0)
        without = {name: value for name, value in os.environ.items() if name != "STREAMIT_SERVER"}
        self.assertIn(
            "\nhint: localhost:8080 is the default server. In a cluster, name several nodes, so that one can be down: export STREAMIT_SERVER=",
            self.cli(None, "group", "describe", "--name", "g1", env=without, status=1).err,
        )
        if self.project["prometheus"].process:
            harness.until(
                "the dashboard has the failover",
                lambda: self.panel("Nodes down") == {"": 1}
                and {node for node, count in self.panel("Leaders by node").items() if count > 0}
                == {"node 2", "node 3"},
            )
            harness.until(
                "the dashboard has the lag", lambda: "g1: orders" in self.panel("Consumer groups: lag in records")
            )

    def only_docker_is_needed(self):
        """The commands of the guide work in the controller's container, and the console works from the host. Broker 1
        is dead."""
        for words in (
            "topic create --name inside --replication 2",
            "produce --topic inside --size 10 --count 5",
            "consume --topic inside --group g2 --from beginning --count 5 --quiet",
            "group describe --name g1",
            "cluster describe",
        ):
            status, output = self.project["controller1"].run("streamit", *words.split())
            self.assertEqual(status, 0, output)
        self.assertEqual(len(json.loads(curl("http://localhost:9090/console/records?topic=inside"))["records"]), 5)
        nodes = json.loads(curl("http://localhost:9090/console/cluster"))["nodes"]
        self.assertIn(("localhost", 8081), [(node["host"], node["port"]) for node in nodes])

    def test_the_guide(self):
        self.start_project(services())
        self.start_all()
        harness.until(
            "Kafka clients are told the published ports",
            lambda: kafka_brokers() == {f"127.0.0.1:{port}" for port in (9092, 9192, 9292)},
        )
        self.assertEqual(register("localhost:8085"), 1)
        if shutil.which("prometheus"):
            self.project["prometheus"].start()
        producer = self.start_client(
            "produce",
            "produce",
            "--topic",
            "orders",
            "--rate",
            "20000",
            "--size",
            "1024",
            "--acks",
            "quorum",
            "--duration-s",
            "3600",
        )
        consumer = self.start_client(
            "consume",
            "consume",
            "--topic",
            "orders",
            "--group",
            "g1",
            "--parallel",
            "4",
            "--from",
            "beginning",
            "--quiet",
        )
        self.wait_produced()
        killed = self.project["broker1"]
        killed.signal(signal.SIGKILL)
        self.assertNotEqual(killed.wait(), 0)
        self.wait_produced()
        producer.send_signal(signal.SIGINT)
        self.assertEqual(self.end(producer), 130, harness.read(self.path("produce")))
        produced = self.summary("produce")
        self.assertEqual(produced["errors"], 0)
        harness.until("the lag recovers", lambda: self.lag() == 0)
        self.failover_is_visible()
        consumer.send_signal(signal.SIGINT)
        self.end(consumer)
        self.assertGreaterEqual(self.summary("consume")["records"], produced["records"])
        self.only_docker_is_needed()
        self.assertEqual([register("localhost:8185"), register("localhost:8285", "-H", "Host: broker3:8085")], [1, 1])
        self.come_back(killed)
        for name in ("broker2", "broker3", "controller1"):
            self.project[name].signal(signal.SIGKILL)
            self.project[name].wait()
            self.cli(None, "topic", "create", "--name", f"without-{name}", "--replication", "2")
            self.cli(None, "produce", "--topic", "orders", "--size", "100", "--count", "1000")
            self.come_back(self.project[name])
        if self.project["prometheus"].process:
            self.dashboard()
        for name in NODES:
            self.project[name].signal(signal.SIGTERM)
        self.assertEqual({name: self.project[name].wait() for name in NODES}, dict.fromkeys(NODES, 0))

    def dashboard(self):
        """Prometheus has data for every panel."""
        harness.until(
            "four nodes are scraped",
            lambda: [row["value"][1] for row in self.query('sum(up{job="streamit"})')] == ["4"],
        )
        for title, query, _ in prometheus.dashboard():
            if title != "Failed requests by code" and not title.startswith(
                ("Object store", "Queue groups")
            ):  # test_alerts.py has these
                harness.until(f"data for {title}: {query}", lambda text=query: self.query(text))
        self.assertEqual(
            {row["metric"]["cluster"] for row in self.query("streamit_build_info")},
            {"compose"},
            "the values of the variable",
        )
        self.assertIn("\n### StreamItNodeDown\n", curl("http://localhost:9091/user/OPERATIONS.md"))


if __name__ == "__main__":
    if not containers.missing():
        containers.enter()
    harness.main()
