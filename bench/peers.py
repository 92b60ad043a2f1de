"""The servers of the benchmark: Redis streams, NATS JetStream, Apache Kafka and StreamIt.

What is not installed is Skipped, and the table prints the reason. tests/lib/kafka_java.py says where Kafka's jars come
from. Each server runs on free ports of loopback, with its files in the benchmark's own folder.
"""

import collections
import contextlib
import functools
import glob
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
import unittest

import measure
from measure import Skipped, harness

import kafka_java  # in the path since measure was imported
import kafka_wire
import slow_disk
from cluster import DIRECT, PEERS, Cluster

# The heap and the collector of kafka-server-start.sh. The last option keeps compiler threads alive, so that their time
# can be read.
BROKER_JVM = [
    "java",
    "-Xms1g",
    "-Xmx1g",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:-UseDynamicNumberOfCompilerThreads",
]
COMPILED_CORES = 0.05  # a JVM whose compiler threads use less has finished compiling
WARM_UP_MAX_S = 60  # for each node
TLS_HOSTS = "localhost,127.0.0.1"
Running = collections.namedtuple("Running", "port pid ready_s")


@contextlib.contextmanager
def server(args, port):
    begin = time.monotonic()
    process = harness.spawn(args, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        measure.wait_port(port, process)
        yield Running(port, process.pid, time.monotonic() - begin)
    finally:
        process.kill()
        measure.end(process)


# ---- Redis


def redis_server(folder):
    """Debian's redis-tools holds the server too, under another name; only redis-server would also start a service."""
    found = shutil.which("redis-server")
    tool = shutil.which("redis-check-rdb")
    if found is None and tool is not None:
        found = os.path.join(folder, "redis-server")
        if not os.path.exists(found):
            os.symlink(tool, found)
    if found is None:
        raise Skipped("no redis-tools here (apt-get install redis-tools)")
    return found


@contextlib.contextmanager
def redis(folder, synced=False):
    program, port = redis_server(folder), measure.free_port()
    place = os.path.join(folder, "redis")
    os.mkdir(place)
    try:
        args = [
            program,
            "--port",
            str(port),
            "--bind",
            "127.0.0.1",
            "--dir",
            place,
            "--save",
            "",
            "--appendonly",
            "yes",
            "--appendfsync",
            "always" if synced else "everysec",
            "--auto-aof-rewrite-percentage",
            "0",
            "--daemonize",
            "no",
        ]
        with server(args, port) as running:
            yield running
    finally:
        shutil.rmtree(place, ignore_errors=True)


# ---- NATS


@contextlib.contextmanager
def nats(folder, synced=False):
    program = shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin")
    if program is None:
        raise Skipped("no nats-server here (apt-get install nats-server)")
    place, port = os.path.join(folder, "nats"), measure.free_port()
    args = [program, "-js", "-sd", place, "-a", "127.0.0.1", "-p", str(port)]
    os.mkdir(place)
    try:
        if synced:
            args += ["-c", os.path.join(place, "synced.conf")]
            with open(args[-1], "w", encoding="ascii") as file:
                file.write("jetstream { sync_interval: always }\n")
            if subprocess.run([*args, "-t"], capture_output=True, check=False).returncode != 0:
                raise Skipped(f"{program} cannot sync each write: that needs NATS 2.10 or later")

        with server(args, port) as running:
            yield running
    finally:
        shutil.rmtree(place, ignore_errors=True)


SERVERS = {"redis": redis, "nats": nats}  # by their names in raw_peer


# ---- Kafka and StreamIt


class Servers:
    """What Kafka and StreamIt have in common. `addresses` and `pids` are by node ID."""

    CREATED_AT_ONCE = 1 << 30
    ca = None  # a certificates.Authority, if clients and replication use TLS

    @property
    def bootstrap(self):
        return ",".join(self.addresses.values())

    def call(self, api, version, node=1, **fields):
        tls = self.ca.context() if self.ca else None
        with kafka_wire.Connection(self.addresses[node], tls=tls, server_hostname="localhost") as wire:
            return wire.call(api, version, **fields)

    def partitions(self, topic, node=1):
        """The partitions as a node sees them, once all their replicas are in sync."""

        def in_sync():
            with contextlib.suppress(ConnectionError):
                rows = self.call("Metadata", 4, node, topics=[{"name": topic}], allow_auto_topic_creation=False)[
                    "topics"
                ][0]["partitions"]
                return (
                    all(row["leader_id"] > 0 and len(row["isr_nodes"]) == len(self.addresses) for row in rows) and rows
                )

        return harness.until(f"{self.name}: all replicas of {topic} are in sync", in_sync)

    def create(self, topic, partitions, config=None):
        """A topic with a replica on every node."""
        nodes = len(self.addresses)
        config = {"min.insync.replicas": min(nodes, 2), **self.TOPIC_CONFIG, **(config or {})}
        row = {
            "name": topic,
            "num_partitions": min(partitions, self.CREATED_AT_ONCE),
            "replication_factor": nodes,
            "configs": [{"name": name, "value": str(value)} for name, value in config.items()],
        }
        answer = self.call("CreateTopics", 4, topics=[row], timeout_ms=60000)["topics"][0]
        if partitions > self.CREATED_AT_ONCE and not answer["error_code"]:
            answer = self.call(
                "CreatePartitions",
                1,
                topics=[{"name": topic, "count": partitions, "assignments": None}],
                timeout_ms=60000,
            )["results"][0]
        if answer["error_code"]:
            raise measure.Failure(f"{self.name}: {answer}")
        for node in self.addresses:
            harness.until(
                f"{self.name}: all partitions of {topic} exist",
                lambda node=node: len(self.partitions(topic, node)) == partitions,
            )

    @contextlib.contextmanager
    def topic(self, topic, partitions, config=None):
        self.create(topic, partitions, config)
        yield topic
        if len(self.pids()) == len(self.addresses):  # the failover leaves a node of Kafka dead
            self.call("DeleteTopics", 3, topic_names=[topic], timeout_ms=60000)

    def end_offset(self, topic, leader=1):
        """Of the first partition."""
        answer = self.call(
            "ListOffsets",
            1,
            leader,
            replica_id=-1,
            topics=[{"name": topic, "partitions": [{"partition_index": 0, "timestamp": -1}]}],
        )
        return answer["topics"][0]["partitions"][0]["offset"]

    def segments(self, topic, partition=0):
        """The files of a partition on all nodes; "*" selects all partitions."""
        return sorted(glob.glob(f"{self.folder}/{self.LOG_FOLDERS}/{topic}-{partition}/*.log"))

    def _threads_s(self, compilers):
        total = 0
        for pid in self.pids().values():
            for task in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(OSError):  # the thread has ended
                    if (b"CompilerThre" in harness.read(f"/proc/{pid}/task/{task}/comm")) == compilers:
                        total += int(harness.read(f"/proc/{pid}/task/{task}/schedstat").split()[0])
        return total / 1e9

    def cpu_s(self):
        """CPU seconds of all nodes so far, without the compiler threads of a JVM: in a long run those come to rest."""
        return self._threads_s(False)

    def compiler_s(self):
        return self._threads_s(True)

    def warm_up(self, load):
        """Call load() at least once, and again until the compilers of a JVM rest during it."""
        nodes, begin = len(self.addresses), time.monotonic()
        while True:
            started, before = time.monotonic(), self.compiler_s()
            load()
            now = time.monotonic()

            cores = (self.compiler_s() - before) / (now - started)
            if cores < COMPILED_CORES * nodes:
                return
            if now - begin > WARM_UP_MAX_S * nodes:
                print(f"bench: {self.name} still compiles after its warm-up, on {cores:.2f} cores", file=sys.stderr)
                return

    def close(self):
        for node in self.pids():
            self.kill(node)
        shutil.rmtree(self.folder, ignore_errors=True)


class Delay:
    """Takes the place of a node's cluster.Proxy, which is too slow for a benchmark."""

    def __init__(self, node, delay_us):
        self.command, self.process = [measure.program("raw_delay"), node.host, PEERS, DIRECT, delay_us], None

    def open(self):
        self.process = harness.spawn(self.command)

    def close(self):
        measure.end(self.process)


class StreamIt(Servers):
    name = "StreamIt"
    LOG_FOLDERS, TOPIC_CONFIG = "*/storage_mmap", {}
    SYNC_CONFIG = {}

    def __init__(self, folder, count, sets=(), ca=None, delay_us=0, daemon=None, prefix=(), config=harness.CONFIG):
        """`delay_us`: of each direction between the nodes. `daemon`: that of another build. `prefix`: what stands
        before its command line. `config`: of a single node."""
        os.makedirs(folder, exist_ok=True)
        self.folder, self.ca = folder, ca
        self.cluster = Cluster(folder, sets=sets, proxied=delay_us > 0) if count > 1 else None
        self.nodes = self.cluster.nodes if self.cluster else {1: harness.Node(folder, sets=sets, config=config)}
        for node in self.nodes.values():
            node.daemon, node.prefix = daemon or node.daemon, [*prefix, *node.prefix]
        if ca:
            instances = ["transport_kafka", "peer_grpc"] if self.cluster else ["transport_kafka"]
            for i, node in self.nodes.items():
                node.sets = [*node.sets, *ca.sets(*instances, pair=ca.node(i, TLS_HOSTS))]

        if self.cluster:
            for node in self.nodes.values():
                node.proxy = Delay(node, delay_us) if delay_us else None
            self.cluster.start().wait_voters()
        else:
            self.nodes[1].start()
        self.addresses = {i: node.kafka for i, node in self.nodes.items()}
        self.grpc = ",".join(node.server for node in self.nodes.values())

    def pids(self):
        return {i: node.process.pid for i, node in self.nodes.items() if node.process}

    def kill(self, node):
        self.nodes[node].kill()

    def start(self, node):
        self.nodes[node].start()
        self.cluster.wait_voters()


class SlowStreamIt(StreamIt):
    def __init__(self, folder, count):
        place = slow_disk.place(folder, count)
        super().__init__(place.folder, count, prefix=place.prefix)


class Kafka(Servers):
    """Every node is a broker and a controller, as in StreamIt."""

    name = "Kafka"
    LOG_FOLDERS, TOPIC_CONFIG = "kafka*", {"max.message.bytes": 2 * measure.MIB, "file.delete.delay.ms": 0}
    CREATED_AT_ONCE = 5000  # partitions; its controller refuses a request that writes more than 10,000 records
    SYNC_CONFIG = {"flush.messages": 1}

    def __init__(self, folder, count, more_settings=None, ca=None):
        self.folder, self.processes, self.ca = folder, {}, ca
        self.is_warm = False
        self.addresses, voters = (
            {i: f"127.0.0.1:{harness.reserve_port()}" for i in range(1, count + 1)} for _ in range(2)
        )
        for i, address in self.addresses.items():
            settings = {
                "process.roles": "broker,controller",
                "node.id": i,
                "log.dirs": f"{folder}/kafka{i}",
                "controller.quorum.voters": ",".join(f"{j}@{voter}" for j, voter in voters.items()),
                "listeners": f"PLAINTEXT://{address},CONTROLLER://{voters[i]}",
                "controller.listener.names": "CONTROLLER",
                "offsets.topic.replication.factor": count,
                "offsets.topic.num.partitions": 1,
                "transaction.state.log.replication.factor": count,
                "transaction.state.log.min.isr": min(count, 2),
                "transaction.state.log.num.partitions": 1,
                "group.initial.rebalance.delay.ms": 0,
                # With a delay of 0, Kafka looks for deleted logs every millisecond, which costs 0.04 cores.
                "log.segment.delete.delay.ms": 100,
                "log.initial.task.delay.ms": 100,
            }
            if ca:
                settings.update(self.tls_settings(i), listeners=f"SSL://{address},CONTROLLER://{voters[i]}")
            with open(f"{folder}/kafka{i}.properties", "w", encoding="ascii") as file:
                file.writelines(f"{key}={value}\n" for key, value in {**settings, **(more_settings or {})}.items())
            kafka_java.run("kafka.tools.StorageTool", "format", "-t", "c3RyZWFtaXQtYmVuY2ghIQ", "-c", file.name)
        begin = time.monotonic()
        for i in self.addresses:
            self.start(i)
        for i in self.addresses:
            harness.until(f"node {i} of Kafka knows all brokers", functools.partial(self.knows_all, i))
        self.ready_s, self.resident_mb = time.monotonic() - begin, measure.memory_mb(self.processes[1].pid, "VmRSS")

    def tls_settings(self, node):
        pair = self.ca.node(node, TLS_HOSTS)
        with open(f"{self.folder}/keystore{node}.pem", "wb") as keystore:
            keystore.write(harness.read(pair.key) + harness.read(pair.certificate))
        return {
            "listener.security.protocol.map": "SSL:SSL,CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": keystore.name,
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.ca.file,
        }

    def knows_all(self, node):
        with contextlib.suppress(ConnectionError):
            return len(self.call("Metadata", 1, node, topics=[])["brokers"]) == len(self.addresses)

    def pids(self):
        return {i: process.pid for i, process in self.processes.items()}

    def kill(self, node):
        self.processes[node].kill()
        self.processes.pop(node).wait()

    def start(self, node):
        command = [
            *BROKER_JVM,
            "-cp",
            os.path.join(kafka_java.libs(), "*"),
            "kafka.Kafka",
            f"{self.folder}/kafka{node}.properties",
        ]
        self.processes[node] = harness.spawn(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )


class Java:
    """Kafka's own load tools, in one JVM that stays warm: KafkaLoad.java."""

    def __init__(self, folder, client=None, source="KafkaLoad.java"):
        """`client`: the Maven coordinates of another version of the client, which has no tools. `source`: another
        program for `ask`."""
        try:
            libs = kafka_java.fetched(client) if client else kafka_java.libs()
        except unittest.SkipTest as why:
            raise Skipped(str(why)) from None
        self.payload = os.path.join(folder, "payload")
        self.groups = itertools.count()
        command = ["java", "-Xms1g", "-Xmx1g", "-cp", os.path.join(libs, "*"), os.path.join(measure.HERE, source)]
        self.process = harness.spawn(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def ask(self, *words):
        """The output of a command."""
        print(*words, sep="\t", file=self.process.stdin, flush=True)
        timer, text = threading.Timer(measure.RUN_S, self.process.kill), ""
        timer.start()
        try:
            for line in self.process.stdout:
                if line == "end\n":
                    return text
                text += line
        finally:
            timer.cancel()
        raise measure.Failure(f"the Java client ended: {text[-1000:]}")

    def produce(self, servers, topic, load):
        with open(self.payload, "w", encoding="ascii") as file:  # otherwise the tool spends its time on random bytes
            file.write("x" * load.size)
        text = self.ask(
            "org.apache.kafka.tools.ProducerPerformance",
            "--bootstrap-server",
            servers.bootstrap,
            "--topic",
            topic,
            "--num-records",
            load.count,
            "--payload-file",
            self.payload,
            "--throughput",
            -1,
            "--command-property",
            f"acks={'all' if load.acks == 'quorum' else 1}",
            "batch.size=1000000",
            "linger.ms=5",
            "send.buffer.bytes=-1",
        )
        return {"records_per_s": found(rf"^{load.count} records sent, ([\d.]+) records/sec.*99th", text)}

    def consume(self, servers, topic, count):
        """The rate excludes the time to join the group."""
        text = self.ask(
            "org.apache.kafka.tools.ConsumerPerformance",
            "--bootstrap-server",
            servers.bootstrap,
            "--topic",
            topic,
            "--num-records",
            count,
            "--group",
            f"g{next(self.groups)}",
            "--timeout",
            60000,
        )
        return {"records": found(r", (\d+)(?:, [\d.-]+){5}$", text), "records_per_s": found(r", ([\d.]+)$", text)}

    def transactions(self, servers, topic, ms, producers):
        """The result of the first producer."""
        return json.loads(self.ask("KafkaLoad$Transactions", servers.bootstrap, topic, ms, producers).splitlines()[-1])

    def close(self):
        measure.end(self.process)


def found(pattern, text):
    """The number in the last line that matches."""
    numbers = re.findall(pattern, text, re.M)
    if not numbers:
        raise measure.Failure(f"not all records were handled: {text[-1000:]}")
    return float(numbers[-1])
