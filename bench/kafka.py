#!/usr/bin/python3
"""The same Kafka clients against Apache Kafka and StreamIt, in turns: bench/kafka.py [OPTIONS].

STREAMIT_BUILD says which programs are used. tests/lib/kafka_java.py says where Kafka's jars come from. The rows of librdkafka need
its example program rdkafka_performance in the PATH, and the failover needs python3-confluent-kafka. Each row is printed when it is
measured. With --write the tables go into docs/KAFKA_PERFORMANCE.md, between its marks.
"""

import argparse
import concurrent.futures
import contextlib
import functools
import itertools
import os
import re
import resource
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import unittest

import measure
import table

import harness  # in the path since measure was imported
import kafka_java
import kafka_wire
import record_batch
from cluster import Cluster

PAGE = os.path.join(measure.ROOT, "docs", "KAFKA_PERFORMANCE.md")
BEGIN, END = "<!-- written by bench/kafka.py -->", "<!-- end of the figures -->"
HEAD = ["what", "StreamIt", "compared with", "ratio", "target", "met"]
# The heap and the collector of kafka-server-start.sh.
BROKER_JVM = ["java", "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
PARTITIONS, RATE, CONNECTIONS = 6, 20000, 10000
RECORDS = {100: 1_000_000, 1024: 200_000}  # of one round on one node, by size; three nodes get half
WARM_UP_S = {1: 15, 3: 25}  # by the number of nodes
LATENCY_S, FETCH_BATCHES, FETCH_PASSES = 3, 256, 8
_numbers = itertools.count()


# ---- servers


class Servers:
    """What Kafka and StreamIt have in common. `addresses` and `pids` are by node ID."""

    @property
    def bootstrap(self):
        return ",".join(self.addresses.values())

    def call(self, api, version, node=1, **fields):
        with kafka_wire.Connection(self.addresses[node]) as wire:
            return wire.call(api, version, **fields)

    def partitions(self, topic, node=1):
        """The partitions as a node sees them, once all their replicas are in sync."""
        def in_sync():
            with contextlib.suppress(ConnectionError):
                rows = self.call("Metadata", 4, node, topics=[{"name": topic}], allow_auto_topic_creation=False)["topics"][0]["partitions"]
                return all(row["leader_id"] > 0 and len(row["isr_nodes"]) == len(self.addresses) for row in rows) and rows
        return harness.until(f"{self.name}: all replicas of {topic} are in sync", in_sync)

    @contextlib.contextmanager
    def topic(self, topic, partitions):
        nodes = len(self.addresses)
        row = {"name": topic, "num_partitions": partitions, "replication_factor": nodes,
               "configs": [{"name": "min.insync.replicas", "value": str(min(nodes, 2))}]}
        answer = self.call("CreateTopics", 4, topics=[row], timeout_ms=60000)["topics"][0]
        if answer["error_code"]:
            raise measure.Failure(f"{self.name}: {answer}")
        for node in self.addresses:
            self.partitions(topic, node)
        yield
        with contextlib.suppress(ConnectionError):  # the failover leaves a node dead
            self.call("DeleteTopics", 3, topic_names=[topic], timeout_ms=60000)

    def cpu_s(self):
        """CPU seconds of all nodes so far, without the compiler threads of a JVM: in a long run those come to rest."""
        total = 0
        for pid in self.pids().values():
            for task in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(OSError):  # the thread has ended
                    if b"CompilerThre" not in harness.read(f"/proc/{pid}/task/{task}/comm"):
                        total += int(harness.read(f"/proc/{pid}/task/{task}/schedstat").split()[0])
        return total / 1e9


class StreamIt(Servers):
    name = "StreamIt"

    def __init__(self, folder, count):
        if count == 1:
            self.nodes = {1: harness.Node(folder).start()}
        else:
            cluster = Cluster(folder).start()
            cluster.wait_formed()
            self.nodes = cluster.nodes
        self.addresses = {i: node.kafka for i, node in self.nodes.items()}

    def pids(self):
        return {i: node.process.pid for i, node in self.nodes.items() if node.process}

    def kill(self, node):
        self.nodes[node].kill()

    def start(self, node):
        self.nodes[node].start()


class Kafka(Servers):
    """Every node is a broker and a controller, as in StreamIt."""

    name = "Kafka"

    def __init__(self, folder, count):
        self.folder, self.processes = folder, {}
        self.addresses, voters = ({i: f"127.0.0.1:{harness.reserve_port()}" for i in range(1, count + 1)} for _ in range(2))
        for i, address in self.addresses.items():
            settings = {"process.roles": "broker,controller", "node.id": i, "log.dirs": f"{folder}/kafka{i}",
                        "controller.quorum.voters": ",".join(f"{j}@{voter}" for j, voter in voters.items()),
                        "listeners": f"PLAINTEXT://{address},CONTROLLER://{voters[i]}", "controller.listener.names": "CONTROLLER",
                        "offsets.topic.replication.factor": count, "offsets.topic.num.partitions": 1,
                        "group.initial.rebalance.delay.ms": 0, "log.segment.delete.delay.ms": 0}
            with open(f"{folder}/kafka{i}.properties", "w", encoding="ascii") as file:
                file.writelines(f"{key}={value}\n" for key, value in settings.items())
            kafka_java.run("kafka.tools.StorageTool", "format", "-t", "c3RyZWFtaXQtYmVuY2ghIQ", "-c", file.name)
            self.start(i)
        for i in self.addresses:
            harness.until(f"node {i} of Kafka knows all brokers", functools.partial(self.knows_all, i))

    def knows_all(self, node):
        with contextlib.suppress(ConnectionError):
            return len(self.call("Metadata", 1, node, topics=[])["brokers"]) == len(self.addresses)

    def pids(self):
        return {i: process.pid for i, process in self.processes.items()}

    def kill(self, node):
        self.processes[node].kill()
        self.processes.pop(node).wait()

    def start(self, node):
        command = [*BROKER_JVM, "-cp", os.path.join(kafka_java.libs(), "*"), "kafka.Kafka", f"{self.folder}/kafka{node}.properties"]
        self.processes[node] = harness.spawn(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


# ---- clients: `produce` and `consume` return records per second


class Java:
    """KafkaLoad.java."""

    name = "Java"

    def __init__(self, folder):
        self.payload = os.path.join(folder, "payload")
        command = ["java", "-Xms1g", "-Xmx1g", "-cp", os.path.join(kafka_java.libs(), "*"), os.path.join(measure.HERE, "KafkaLoad.java")]
        self.process = harness.spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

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

    def produce(self, servers, topic, size, count):
        with open(self.payload, "w", encoding="ascii") as file:  # otherwise the tool spends its time on random bytes
            file.write("x" * size)
        text = self.ask("tool", "org.apache.kafka.tools.ProducerPerformance", "--bootstrap-server", servers.bootstrap, "--topic", topic,
                        "--num-records", count, "--payload-file", self.payload, "--throughput", -1)
        return found(rf"^{count} records sent, ([\d.]+) records/sec.*99th", text)

    def consumer(self, servers, topic, count, *args):
        return self.ask("tool", "org.apache.kafka.tools.ConsumerPerformance", "--bootstrap-server", servers.bootstrap, "--topic", topic,
                        "--num-records", count, "--group", f"g{next(_numbers)}", "--timeout", 60000, *args)

    def consume(self, servers, topic, count):
        text = self.consumer(servers, topic, count)
        return found(rf", {count}, .*, ([\d.]+)$", text)  # fetch.nMsg.sec: without the time to join the group


class Librdkafka:
    name = "librdkafka"

    @staticmethod
    def run(servers, topic, count, *args):
        if shutil.which("rdkafka_performance") is None:
            raise measure.Skipped("rdkafka_performance is not in the PATH")
        return measure.run(["rdkafka_performance", "-b", servers.bootstrap, "-t", topic, "-c", count, "-i", 1000000, *args]).decode()

    def produce(self, servers, topic, size, count):
        text = self.run(servers, topic, count, "-P", "-s", size, "-a", -1, "-X", "linger.ms=5")  # the defaults of the library
        return found(rf" {count} delivered .*?: (\d+) msgs/s", text)

    def consume(self, servers, topic, count):
        partitions = [word for i in range(PARTITIONS) for word in ("-p", i)]
        # By default it pauses for a second when its queue is full, and for half a second if it begins with an empty partition.
        text = self.run(servers, topic, count, "-C", "-o", "beginning", *partitions, "-X", "fetch.wait.max.ms=10",
                        "-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2097151")
        return found(rf" {count} messages .*?: (\d+) msgs/s", text)


def found(pattern, text):
    """The number in the last line that matches."""
    numbers = re.findall(pattern, text, re.M)
    if not numbers:
        raise measure.Failure(f"not all records were handled: {text[-1000:]}")
    return float(numbers[-1])


# ---- the run


class Bench:
    def __init__(self, options, folder):
        self.options, self.folder = options, folder
        self.rows, self.pair = [], []  # pair: StreamIt and Kafka

    @functools.cached_property
    def java(self):
        return Java(self.folder)

    def scaled(self, number):
        return max(1, int(number * self.options.scale))

    def use(self, nodes):
        """Have this number of nodes of each system running, and warm."""
        if self.pair and all(len(servers.pids()) == nodes for servers in self.pair):
            return
        for servers in self.pair:
            for node in servers.pids():
                servers.kill(node)
        self.pair = []
        if nodes:
            folder = tempfile.mkdtemp(dir=self.folder)
            self.pair = [StreamIt(folder, nodes), Kafka(folder, nodes)]
            self.warm_up(self.pair[1], WARM_UP_S[nodes] * self.options.scale)

    def warm_up(self, kafka, seconds):
        """Many small requests, so that the JVMs compile their code."""
        end, count = time.monotonic() + seconds, self.scaled(RATE * 2)
        with kafka.topic("warm-up", PARTITIONS):
            while time.monotonic() < end:
                self.java.ask("latency", kafka.bootstrap, "warm-up", RATE, count)
                self.java.consumer(kafka, "warm-up", count, "--fetch-size", 1024)

    @contextlib.contextmanager
    def topic(self, partitions=PARTITIONS):
        topic = f"t{next(_numbers)}"
        with self.pair[0].topic(topic, partitions), self.pair[1].topic(topic, partitions):
            yield topic

    def in_turns(self, load, players=None, rounds=None):
        """The results of load(player), as one list for each player. They take turns going first. The first round is a warm-up."""
        players = players or self.pair
        results = [[] for _ in players]
        for number in range(1 + (rounds or self.options.rounds)):
            for i in sorted(range(len(players)), reverse=number % 2 == 0):
                results[i].append(load(players[i]))
        return [values[1:] for values in results]

    def memory_at_hand(self, size):
        """See README.md."""
        measure.raw("raw_write", self.folder, size)

    def report(self, what, unit, ours, theirs=None, ratio=None, at_most=None, other="Kafka"):
        """One row. Its target is either `ratio`, (sense, number), or `at_most`, in the unit. Ratios are computed for each round."""
        def cell(values):
            spread = f" ({table.number(min(values))} .. {table.number(max(values))})" if len(values) > 1 else ""
            return table.number(statistics.median(values)) + spread
        ratios = [a / b for a, b in zip(ours, itertools.cycle(theirs or []))]  # Kafka's failover has one round
        met = table.meets(statistics.median(ratios), ratio) if ratio else statistics.median(ours) <= at_most
        self.rows.append([f"{what}, {unit}", cell(ours), f"{other}: {cell(theirs)}" if theirs else "", cell(ratios) if theirs else "",
                          f"ratio {ratio[0]} {ratio[1]:g}" if ratio else f"<= {at_most:g} {unit}", "yes" if met else "**no**"])
        print(" | ".join(self.rows[-1]), flush=True)


def nodes_text(nodes):
    return "1 node" if nodes == 1 else f"{nodes} nodes"


def rates(bench, nodes, client_name, size):
    """Each round of the consumer reads what all rounds of the producer wrote."""
    bench.use(nodes)
    client = bench.java if client_name == "java" else Librdkafka()
    count = bench.scaled(RECORDS[size] // min(nodes, 2))
    what = f"{nodes_text(nodes)}, {client.name}, {'1 KB' if size == 1024 else f'{size} B'}"

    def produce(servers):
        bench.memory_at_hand(count * size * nodes)
        before = servers.cpu_s()
        rate = client.produce(servers, topic, size, count)
        return rate * size / 1e6, (servers.cpu_s() - before) / (count * size / 1e9)

    with bench.topic() as topic:
        (our_rates, our_cpu), (their_rates, their_cpu) = (zip(*results) for results in bench.in_turns(produce))
        bench.report(f"{what}: produce", "MB/s", our_rates, their_rates, (">=", 1))
        bench.report(f"{what}: CPU of the nodes", "s per GB produced", our_cpu, their_cpu, ("<=", 0.5))
        total = count * (1 + bench.options.rounds)
        bench.report(f"{what}: consume", "MB/s", *bench.in_turns(lambda servers: client.consume(servers, topic, total) * size / 1e6), (">=", 1))


def latency(bench, nodes):
    bench.use(nodes)
    count = bench.scaled(RATE * LATENCY_S)

    def load(servers):
        bench.memory_at_hand(count * 1024 * nodes)
        return float(bench.java.ask("latency", servers.bootstrap, topic, RATE, count).split()[-1])

    with bench.topic() as topic:
        bench.report(f"{nodes_text(nodes)}, Java, {RATE:,} records/s of 1 KB: p99", "ms", *bench.in_turns(load), ("<=", 0.5))


def receive_only(address, requests, least):
    """MB/s of a client that sends one request at a time, and discards the responses like raw_tcp."""
    scratch, total = bytearray(256 << 10), 0
    with kafka_wire.Connection(address) as wire:
        wire.socket.settimeout(None)  # with a timeout, Python polls before each read
        begin = time.monotonic()
        for request in requests:
            wire.socket.sendall(request)
            left = int.from_bytes(wire.socket.recv(4, socket.MSG_WAITALL), "big")
            if left < least:
                raise measure.Failure(f"a Fetch returned {left} bytes")
            total += left
            while left:
                if not (got := wire.socket.recv_into(scratch, min(left, len(scratch)))):
                    raise measure.Failure("the server closed the connection")
                left -= got
        return total / 1e6 / (time.monotonic() - begin)


def fetch(bench):
    bench.use(1)
    records, batches = 1000, bench.scaled(FETCH_BATCHES)
    batch = kafka_wire.batch([record_batch.Record(value=b"x" * 1024, timestamp=int(time.time() * 1000))] * records)
    with bench.topic(1) as topic, tempfile.NamedTemporaryFile(dir=bench.folder, buffering=0) as file:
        for _ in range(batches):
            file.write(batch)
            for servers in bench.pair:
                servers.call("Produce", 9, acks=-1, timeout_ms=60000, topic_data=[{"name": topic, "partition_data": [{"records": batch}]}])
        requests = FETCH_PASSES * [kafka_wire.encode_request("Fetch", 12, {"topics": [{"topic": topic, "partitions": [
            {"fetch_offset": i * records, "partition_max_bytes": len(batch)}]}]}) for i in range(batches)]
        loads = [functools.partial(receive_only, servers.bootstrap, requests, len(batch)) for servers in bench.pair]
        loads.append(lambda: measure.raw("raw_tcp", "sendfile", len(requests) * len(batch), len(batch), 1, file.name)["mb_per_s"])
        ours, theirs, bare = bench.in_turns(lambda load: load(), loads)
    bench.report("1 node, warm fetch of 1 MB", "MB/s", ours, bare, (">=", 0.9), other="bare sendfile")
    bench.report("1 node, warm fetch of 1 MB", "MB/s", ours, theirs, (">=", 1))


def probe(bootstrap, topic, started, killed):
    """The longest wait of a default librdkafka producer, like `failover` of KafkaLoad.java."""
    import confluent_kafka  # only this row needs it
    producer, waits, errors, last = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "log_level": 0}), [], [], False
    while not last:
        last, begin = killed.is_set(), time.monotonic()
        producer.produce(topic, bytes(1024), on_delivery=lambda error, _: errors.append(error))
        while not errors and time.monotonic() < begin + measure.RUN_S:
            producer.poll(0.1)
        if not errors or errors.pop():
            raise measure.Failure("librdkafka got no acknowledgement")
        waits.append(time.monotonic() - begin)
        started.set()
    return max(waits[1:])


def failover(bench):
    """Both producers write to the one partition of a topic, one record at a time."""
    bench.use(3)

    def kill_leader(servers, again):
        leader = servers.partitions(topic)[0]["leader_id"]
        started, killed = threading.Event(), threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            try:
                librdkafka = pool.submit(probe, servers.bootstrap, topic, started, killed)
                bench.java.ask("failover", servers.bootstrap, topic)
                started.wait(10)
                time.sleep(1)
                servers.kill(leader)
            finally:
                killed.set()
            waits = float(bench.java.ask("stop").split()[-1]), librdkafka.result()
        if again:
            servers.start(leader)
            servers.partitions(topic, leader)
        return waits

    with bench.topic(1) as topic:
        ours = [kill_leader(bench.pair[0], True) for _ in range(bench.options.rounds)]
        theirs = kill_leader(bench.pair[1], False)  # only once: it takes Kafka's session timeout
    for i, client in enumerate(("Java", "librdkafka")):
        bench.report(f"3 nodes, {client}: kill -9 of the leader until the next acknowledgement", "s", [waits[i] for waits in ours],
                     [theirs[i]], at_most=1.5)


def connections(bench):
    """Each connection has made one request. The memory of the kernel is not counted."""
    count, node = bench.scaled(CONNECTIONS), harness.Node(tempfile.mkdtemp(dir=bench.folder)).start()
    before = measure.memory_mb(node.process.pid, "VmRSS")
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            wire = stack.enter_context(kafka_wire.Connection(node.kafka))
            wire.send("ApiVersions", 0)
            wire.receive_frame()
        if len(os.listdir(f"/proc/{node.process.pid}/fd")) < count:
            raise measure.Failure("the node has closed connections: raise the limit on open files")
        grown = measure.memory_mb(node.process.pid, "VmRSS") - before
        node.kill()
    bench.report(f"{count:,} idle connections: memory of each", "KB", [grown * 1000 / count], at_most=8)


def idle(bench):
    """A node with an empty data folder."""
    bench.use(0)
    without = os.path.join(bench.folder, "without.cfg")
    with open(without, "wb") as file:
        file.write(re.sub(rb"transport_kafka: \{.*?\};", b"", harness.read(harness.CONFIG), flags=re.S))

    def start(config):
        node, begin = harness.Node(tempfile.mkdtemp(dir=bench.folder), config=config), time.monotonic()
        node.start()
        ms = (time.monotonic() - begin) * 1000
        time.sleep(0.05)
        memory = measure.memory_mb(node.process.pid, "VmRSS")
        node.kill()
        return ms, memory

    (ms, memory), (plain_ms, plain_memory) = (zip(*each) for each in bench.in_turns(start, [harness.CONFIG, without], 5 * bench.options.rounds))
    bench.report("start time", "ms", ms, plain_ms, ("<=", 1.15), other="without the plugin")
    bench.report("idle memory", "MB", memory, plain_memory, ("<=", 1.15), other="without the plugin")


def loads_of(nodes):
    rows = {f"{nodes}-{client}-{size}": functools.partial(rates, nodes=nodes, client_name=client, size=size)
            for client in ("java", "librdkafka") for size in RECORDS}
    return {**rows, f"{nodes}-latency": functools.partial(latency, nodes=nodes)}


ROWS = {"idle": idle, "connections": connections, **loads_of(1), "1-fetch": fetch, **loads_of(3), "3-failover": failover}


def section(bench, facts, missing):
    facts = [list(fact) for fact in facts] + [["not measured", text] for text in missing]
    return "\n\n".join([BEGIN, table.markdown(bench.rows, HEAD), table.markdown(facts, ["", ""]), END]) + "\n"


def main():
    parser = argparse.ArgumentParser(description="The same Kafka clients against Apache Kafka and StreamIt.")
    parser.add_argument("--rows", default="", metavar="REGEX", help="only the rows that match: " + ", ".join(ROWS))
    parser.add_argument("--rounds", type=int, default=3, help="of each load, after one round of warm-up (default: 3)")
    parser.add_argument("--scale", type=float, default=1, help="factor for the size of every load and warm-up")
    parser.add_argument("--dir", help="folder on the disk in question")
    parser.add_argument("--write", action="store_true", help="into docs/KAFKA_PERFORMANCE.md")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    bench, missing = Bench(options, tempfile.mkdtemp(prefix="streamit-bench-", dir=options.dir)), []
    facts, before, own, begin = measure.machine(bench.folder), measure.busy_s(), measure.own_s(), time.monotonic()
    try:
        for name in filter(re.compile(options.rows).search, ROWS):
            print(f"# {name}, at {time.monotonic() - begin:.0f} s", flush=True)
            try:
                ROWS[name](bench)
            except (measure.Failure, measure.Skipped, unittest.SkipTest, AssertionError, ImportError, OSError) as error:
                missing.append(f"{name}: {' '.join(str(error).split())}")
                print(f"not measured: {missing[-1]}", flush=True)
    finally:
        harness._kill_all()
        shutil.rmtree(bench.folder, ignore_errors=True)
    others, stolen = measure.others_share(before, measure.own_s() - own, time.monotonic() - begin)
    facts = [fact for fact in facts if fact[0] != "commit"]  # the build may be older than this folder
    facts += [("servers", f"{measure.run([harness.DAEMON, '--version']).decode().strip()}; Kafka {kafka_java.VERSION}"),
              ("run", f"{options.rounds} rounds at scale {options.scale:g}; {time.monotonic() - begin:.0f} s in all"),
              ("noise", f"others used {others:.0f} % of the cores meanwhile, the hypervisor took {stolen:.0f} %")]
    text = section(bench, facts, missing)
    print(f"\n{text}")
    if options.write:
        page = table.put(harness.read(PAGE).decode(), text)
        with open(PAGE, "w", encoding="utf-8") as file:
            file.write(page)
    sys.exit(bool(missing))


if __name__ == "__main__":
    main()
