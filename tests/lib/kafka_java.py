"""Apache Kafka itself, for the tests with the label `extra` and the benchmarks: its jars, its tools, and a broker of
one node.

STREAMIT_KAFKA_LIBS names a folder with the jars of kafka_2.13, kafka-tools and kafka-streams. Without it Maven fetches
them once into the build folder. If Java or the jars are missing, the functions raise unittest.SkipTest with the reason.
"""

import functools
import glob
import os
import shutil
import subprocess
import tempfile
import unittest

import harness
import kafka_wire

VERSION = "4.4.0"
ARTIFACTS = ("kafka_2.13", "kafka-tools", "kafka-streams")
# These options halve the CPU time of a JVM that runs for seconds.
JAVA = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-Xshare:auto", "-XX:+UseSerialGC"]


def _dependency(coordinates):
    parts = zip(("groupId", "artifactId", "version", "classifier"), coordinates.split(":"))
    return "<dependency>" + "".join(f"<{tag}>{value}</{tag}>" for tag, value in parts) + "</dependency>"


def _fetch(folder, coordinates):
    if shutil.which("mvn") is None:
        raise unittest.SkipTest(f"there is no mvn to fetch {coordinates[0]}")
    rows = "".join(_dependency(name) for name in coordinates)
    with tempfile.TemporaryDirectory(dir=harness.BUILD) as work:
        with open(os.path.join(work, "pom.xml"), "w", encoding="utf-8") as file:
            file.write(
                "<project><modelVersion>4.0.0</modelVersion><groupId>streamit</groupId><artifactId>judge</artifactId>"
                f"<version>1</version><dependencies>{rows}</dependencies></project>"
            )
        got = subprocess.run(
            ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=libs"],
            cwd=work,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=600,
            check=False,
        )
        if got.returncode != 0:
            raise unittest.SkipTest(f"mvn cannot fetch {coordinates[0]}: {got.stdout.decode(errors='replace')[-300:]}")
        if not os.path.isdir(folder):  # another test may have been faster
            os.rename(os.path.join(work, "libs"), folder)


@functools.cache
def libs():
    """The folder with the jars."""
    folder = os.environ.get("STREAMIT_KAFKA_LIBS")
    if not folder:
        folder = os.path.join(harness.BUILD, f"kafka-{VERSION}")
        if not os.path.isdir(folder):
            _fetch(folder, [f"org.apache.kafka:{name}:{VERSION}" for name in ARTIFACTS])
    return folder


def fetched(coordinates, *more):
    """A folder with the jar of GROUP:ARTIFACT:VERSION[:CLASSIFIER], those of `more`, and those that they need."""
    folder = os.path.join(harness.BUILD, coordinates.replace(":", "-"))
    if not os.path.isdir(folder):
        _fetch(folder, [coordinates, *more])
    return folder


def jar(artifact):
    """The path of one jar, such as that of "kafka-clients"."""
    (path,) = glob.glob(os.path.join(libs(), f"{artifact}-[0-9]*.jar"))
    return path


def command(main_class, *args):
    """The command line that runs a class of Kafka, or a .java file that uses Kafka."""
    if shutil.which("java") is None:
        raise unittest.SkipTest("there is no java")
    return [*JAVA, "-cp", os.path.join(libs(), "*"), main_class, *(str(arg) for arg in args)]


def run(main_class, *args, data=b"", status=0, timeout=600):
    """Run a tool, such as org.apache.kafka.tools.TopicCommand, and return all that it printed. status=None accepts
    any."""
    done = subprocess.run(
        command(main_class, *args),
        input=data,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=timeout,
        check=False,
    )
    text = done.stdout.decode(errors="replace")
    assert status in (None, done.returncode), f"{main_class} ended with {done.returncode}:\n{text[-3000:]}"
    return text


class Kafka:
    """A broker that is its own controller, with its data in `folder`. Like a harness.Node, it has its address in
    `kafka`.

    With `users`, {name: password}, it checks ACL rules, and has a second listener for SASL at `kafka_sasl`. The user
    "admin" and the clients of the first listener may do everything."""

    def __init__(self, folder, settings=None, users=None):
        self.kafka, controller = f"127.0.0.1:{harness.reserve_port()}", f"127.0.0.1:{harness.reserve_port()}"
        self.config, self.log_file = os.path.join(folder, "kafka.properties"), os.path.join(folder, "kafka.log")
        self.process = None
        base = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "controller.quorum.voters": f"1@{controller}",
            "listeners": f"PLAINTEXT://{self.kafka},CONTROLLER://{controller}",
            "controller.listener.names": "CONTROLLER",
            "log.dirs": os.path.join(folder, "kafka"),
            "offsets.topic.replication.factor": 1,
            "offsets.topic.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "share.coordinator.state.topic.replication.factor": 1,
            "share.coordinator.state.topic.min.isr": 1,
            "share.coordinator.state.topic.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
            "log.cleaner.dedupe.buffer.size": 1 << 22,
        }
        if users:
            self.kafka_sasl = f"127.0.0.1:{harness.reserve_port()}"
            base["listeners"] += f",SASL_PLAINTEXT://{self.kafka_sasl}"
            base[
                "listener.security.protocol.map"
            ] = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT"
            base["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
            base["super.users"] = "User:ANONYMOUS;User:admin"
            base["sasl.enabled.mechanisms"] = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"
            passwords = "".join(f' user_{name}="{password}"' for name, password in users.items())
            for mechanism in base["sasl.enabled.mechanisms"].lower().split(","):
                module = (
                    f"plain.PlainLoginModule required{passwords}"
                    if mechanism == "plain"
                    else "scram.ScramLoginModule required"
                )
                base[
                    f"listener.name.sasl_plaintext.{mechanism}.sasl.jaas.config"
                ] = f"org.apache.kafka.common.security.{module};"
        with open(self.config, "w", encoding="ascii") as file:
            file.writelines(f"{key}={value}\n" for key, value in {**base, **(settings or {})}.items())

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.stop()

    def start(self):
        run(
            "kafka.tools.StorageTool", "format", "--ignore-formatted", "-t", "c3RyZWFtaXQtb3JhY2xlIQ", "-c", self.config
        )
        with open(self.log_file, "ab") as log:
            self.process = harness.spawn(
                command("kafka.Kafka", self.config), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        harness.until("Kafka is ready", self._is_ready, timeout=600)
        return self

    def _is_ready(self):
        assert (
            self.process.poll() is None
        ), f"Kafka ended:\n{harness.read(self.log_file)[-3000:].decode(errors='replace')}"
        try:
            with kafka_wire.Connection(self.kafka) as wire:
                return wire.call("Metadata", 1, topics=[])["brokers"]
        except ConnectionError:
            return False

    def stop(self):
        self.process.kill()
        self.process.wait()
