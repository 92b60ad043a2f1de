"""One run of the benchmark: how much it does, the servers that it keeps, and the loads that the rows are made of.

A player is a server with a client. The value "kafka.p99" is the p99 of the player "kafka" in the current round of a
group.

    native   StreamIt, libstreamit        kafka   Kafka, librdkafka       nats    NATS JetStream, loads/redis_nats.c
    wire     StreamIt, librdkafka         java    Kafka, its Java client  redis   Redis streams, loads/redis_nats.c

native_slow and wire_slow have the disk of slow_disk.py. The peers wait for no sync, and their loads fit into the page
cache, so their figures count for both disks.
"""

import contextlib
import dataclasses
import functools
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest

import measure
import peers
from measure import MIB, Failure, Skipped, harness, raw

SEGMENT = 128 * MIB  # the default of segment.bytes
RECORD = ("perf", "record", "-q", "-e", "cpu-clock", "-F", "997", "-g", "-o")
PEER_WINDOW = 4096  # records of NATS or Redis that wait for their ack
OPEN_LOOP = 1 << 20  # the same when only the schedule counts
OURS = ("native", "wire", "native_slow", "wire_slow")
QUANTILES = {"p50": 0.5, "p95": 0.95, "p99": 0.99, "p999": 0.999}


class Plan:
    """How much is done; `quick` proves that everything works, and its figures mean nothing."""

    def __init__(self, quick, seconds=2, beside=None, players=None):
        self.quick = quick
        # These three are for durable.py: the time of a load, another build folder, and the only players that run.
        self.seconds, self.beside, self.players = 0.2 if quick else seconds, beside, players
        self.small = 20_000 if quick else 3_000_000  # records of 100 B
        self.large = 4_000 if quick else 500_000  # records of 1 KB
        self.read = 4_000 if quick else 2_000_000  # records of 1 KB in the page cache
        self.replicated = 2_000 if quick else 200_000  # records of 1 KB with three replicas
        self.behind = 2_000 if quick else 1_000_000  # records of 1 KB that a follower has missed
        self.warm = 500 if quick else 20_000  # records before a measured run
        self.rate = 1_000 if quick else 20_000
        self.paced_s = 0.2 if quick else 1.5
        self.warm_ms = 100 if quick else 300
        self.one = 50 if quick else 1000
        self.transactions_ms = 100 if quick else 1000
        self.idle_s = 0.1 if quick else 2
        self.followed = 30 if quick else 3000
        self.many = 8_000 if quick else 600_000
        self.topics, self.partitions = (5, 4) if quick else (1000, 10)
        self.waiting = 10 if quick else 100
        self.connections = 100 if quick else 10_000
        self.memory = 50_000 if quick else 10_000_000  # records of 1 KB: 10 GB
        self.memory_wait_s = 1 if quick else 5
        self.disk_bytes = 2_000_000 if quick else 128_000_000


@dataclasses.dataclass(frozen=True)
class Load:
    """Records for a topic that has a replica on each node. They go to its partitions in turn."""

    count: int
    size: int = 1024
    rate: int = 0  # records per second, in an open loop; 0: unlimited
    one: bool = False  # one record at a time
    nodes: int = 1
    partitions: int = 1
    acks: str = "quorum"


class Bench:
    """The folder, the servers, the values of the current round, and what was skipped."""

    def __init__(self, folder, plan, with_kafka=True):
        self.folder, self.plan = folder, plan
        self.perf = None  # a folder: profile StreamIt, and skip its peers
        self.values, self.skipped = {}, {}
        self.number = 0
        self.no_kafka = None if with_kafka else "--no-kafka"
        self._systems = {}  # by class; they outlive a group
        self._kept, self._group, self._round = {}, contextlib.ExitStack(), contextlib.ExitStack()
        self._names = itertools.count()

    # ---- lifetimes

    @contextlib.contextmanager
    def group(self):
        self.skipped, self._kept = {}, {}
        with self._group:
            yield

    @contextlib.contextmanager
    def round(self, number):
        self.number, self.values = number, {}
        with self._round:
            yield self.values

    def keep(self, key, make):
        """Enter the context that make() returns once, and leave it at the end of the group."""
        if key not in self._kept:
            self._kept[key] = self._group.enter_context(make())
        return self._kept[key]

    def node(self, sets=(), kept=False, place=None):
        """A node of its own, not started yet. It is removed at the end of the round, or of the group."""
        node = harness.Node(place.folder if place else self.folder, f"node{next(self._names)}", sets=sets)
        node.prefix = list(place.prefix) if place else []
        stack = self._group if kept else self._round
        stack.callback(shutil.rmtree, node.data_dir, ignore_errors=True)
        stack.callback(lambda: node.process and node.kill())
        return node

    def stop_servers(self):
        while self._systems:
            self._systems.popitem()[1].close()

    def _system(self, kind, nodes):
        if any(len(servers.addresses) != nodes for servers in self._systems.values()):
            self.stop_servers()
        if kind not in self._systems:
            self._systems[kind] = kind(tempfile.mkdtemp(dir=self.folder), nodes)
        return self._systems[kind]

    def streamit(self, nodes=1):
        return self._system(peers.StreamIt, nodes)

    def kafka(self, nodes=1, warm=True):
        """Kafka, after its warm-up. With warm=False, the caller warms it up."""
        if self.no_kafka:
            raise Skipped(self.no_kafka)
        try:
            kafka = self._system(peers.Kafka, nodes)
        except (unittest.SkipTest, AssertionError) as why:
            self.no_kafka = str(why)
            raise Skipped(self.no_kafka) from None
        if warm and not kafka.is_warm:
            self._warm_up(kafka)
        return kafka

    def _warm_up(self, kafka):
        """Give Kafka and its Java client each kind of load, until its compilers rest or the time is over."""
        plan, nodes = self.plan, len(kafka.addresses)
        base = Load(plan.warm, nodes=nodes, partitions=6)
        loads = [
            dataclasses.replace(base, acks=acks, **how)
            for acks in ("leader", "quorum")
            for how in ({"rate": plan.rate, "count": plan.rate // 4}, {"one": True, "count": plan.one // nodes}, {})
        ]

        def each_load():
            with kafka.topic(f"t{next(self._names)}", base.partitions) as topic:
                for load in loads:
                    measure.run(self.command("kafka", kafka, topic, load))
                self.java.produce(kafka, topic, base)
                if nodes == 1:
                    self.java.consume(kafka, topic, 3 * plan.warm)
                    raw("raw_kafka", "consume", kafka.bootstrap, topic, base.partitions, 3 * plan.warm)

        if plan.quick:
            each_load()
        else:
            kafka.warm_up(each_load)
        kafka.is_warm = True

    @functools.cached_property
    def java(self):
        return peers.Java(self.folder)

    def servers(self, player, nodes=1):
        if player not in OURS:
            return self.kafka(nodes)
        return self._system(peers.SlowStreamIt if player.endswith("_slow") else peers.StreamIt, nodes)

    # ---- values

    def put(self, player=None, **values):
        self.values.update(
            {f"{player}.{name}" if player else name: float(f"{value:.5g}") for name, value in values.items()}
        )

    @contextlib.contextmanager
    def watch(self, player):
        """Record what the machine did during a load."""
        kafka = self._systems.get(peers.Kafka)
        before, begin = kafka.compiler_s() if kafka else 0, time.monotonic()
        with measure.watch() as seen:
            yield
        if kafka:
            seen["compiler_cores"] = max(0, kafka.compiler_s() - before) / (time.monotonic() - begin)
        self.put(player, **seen)

    def in_turns(self, players, play, ours=OURS):
        """Call play(player) for each. The order is reversed in every other round. A peer that is missing or fails is
        skipped."""
        for player in players[::-1] if self.number % 2 else players:
            if player in ours:
                play(player)
            elif self.perf is None:
                try:
                    play(player)
                except (Skipped, Failure) as why:
                    self.skipped[player] = " ".join(str(why).split())[-200:]
                    print(f"skipped {player}: {self.skipped[player]}", file=sys.stderr, flush=True)

    def _let_compilers_finish(self):
        """After a load, Kafka's compilers work on. Give them half a second, so that they take less from the next
        load."""
        kafka, step_s = self._systems.get(peers.Kafka), 0.05
        for _ in range(10 if kafka else 0):
            before = kafka.compiler_s()
            time.sleep(step_s)
            if kafka.compiler_s() - before < peers.COMPILED_CORES * step_s:
                break

    def prepare(self, size):
        """The same start for every load that writes `size` bytes: nothing that others wrote waits for the disk, and the
        machine has as much memory at hand as the page cache is about to take (README.md)."""
        os.sync()
        self._let_compilers_finish()
        raw("raw_write", self.folder, size)

    # ---- loads

    @contextlib.contextmanager
    def profiled(self, name, pid):
        """With `perf`, profile a node during the block."""
        if self.perf is None:
            yield
            return

        perf = harness.spawn(
            [*RECORD, os.path.join(self.perf, f"{name}.node.data"), "-p", pid],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            time.sleep(0.3)
            yield
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait(30)

    def run(self, name, command, pid, limit_s=measure.RUN_S):
        """Run a client to its end, and return its summary. With `perf`, profile it and the process `pid`."""
        if self.perf is not None:
            command = [*RECORD, os.path.join(self.perf, f"{name}.client.data"), "--", *command]
        with self.profiled(name, pid):
            return measure.summary(measure.run_json(command, limit_s))

    def command(self, player, servers, topic, load, kind=None):
        """The command line of a producer for Kafka or StreamIt."""
        if not player.startswith("native"):
            how = ["one"] if load.one else [load.rate, self.plan.warm_ms] if load.rate else []
            return [
                measure.program("raw_kafka"),
                "produce",
                servers.bootstrap,
                topic,
                load.partitions,
                load.count,
                load.size,
                {"leader": 1, "quorum": "all"}[load.acks],
                *how,
            ]
        how = (
            ["--one-at-a-time"]
            if load.one
            else ["--rate", load.rate, "--warm-up-ms", self.plan.warm_ms]
            if load.rate
            else []
        )
        count = load.count + load.rate * self.plan.warm_ms // 1000
        return [
            harness.CLI,
            "--server",
            servers.grpc,
            "--json",
            "bench",
            kind or ("latency" if how else "produce"),
            "--topic",
            topic,
            "--producers",
            load.partitions,
            "--count",
            count,
            "--size",
            load.size,
            "--acks",
            load.acks,
            *how,
        ]

    def place(self, player, load):
        """A context that gives a new topic, or the port of a new server of NATS or Redis."""
        if player in peers.SERVERS:
            return peers.SERVERS[player](self.folder)
        return self.servers(player, load.nodes).topic(f"t{next(self._names)}", load.partitions)

    def produce(self, player, load):
        """Measure one load. At a limited rate, all rounds use the same topic, so that segments fill up."""
        with contextlib.ExitStack() as stack:
            make = functools.partial(self.place, player, load)
            place = self.keep(player, make) if load.rate or load.one else stack.enter_context(make())
            if player in peers.SERVERS:
                result = self._produce_raw(player, place.port, load)
            else:
                result = self._produce_log(player, place, load)
        if "ack_us" in result:
            result["latency_ms"] = {name: measure.percentile_ms(result["ack_us"], q) for name, q in QUANTILES.items()}
        self.put(
            player,
            records=result["records_per_s"],
            mb=result["records_per_s"] * load.size / 1e6,
            **{name: ms for name, ms in result.get("latency_ms", {}).items() if name in QUANTILES},
        )

    def produce_bare(self, player, load):
        """Measure the same load with raw_replicas."""
        self.prepare(load.count * load.size * load.nodes)
        with self.watch(player):
            self.put(
                player, mb=raw("raw_replicas", self.folder, load.count * load.size, "keep", load.nodes)["mb_per_s"]
            )

    def _produce_raw(self, player, port, load):
        if load.rate or load.one:
            args = [load.count, 1] if load.one else [load.count, OPEN_LOOP, load.rate, self.plan.warm_ms]
        else:
            raw("raw_peer", player, port, load.size, self.plan.warm, PEER_WINDOW)
            args = [load.count // 10, PEER_WINDOW]  # they are that much slower
        self.prepare(args[0] * load.size)
        with self.watch(player):
            return raw("raw_peer", player, port, load.size, *args)

    def _produce_log(self, player, topic, load):
        servers = self.servers(player, load.nodes)
        self.prepare(load.count * load.size * load.nodes)
        with self.watch(player), self.cpu(player, servers, load.count * load.size):
            if player == "java":
                return self.java.produce(servers, topic, load)
            return self.run(player, self.command(player, servers, topic, load), servers.pids()[1])

    @contextlib.contextmanager
    def cpu(self, player, servers, size):
        """Record the CPU seconds of the nodes for each GB of a load of `size` bytes."""
        before = servers.cpu_s()
        yield
        self.put(player, cpu_per_gb=(servers.cpu_s() - before) / size * 1e9)

    def steady(self, player, servers, topic, commands):
        """Record the cores that a node uses in the middle of a paced load, which excludes the start and the end of its
        clients."""
        end = servers.end_offset(topic)
        with measure.background(commands):
            harness.until(
                "the load has started", lambda: servers.end_offset(topic) > end + 1
            )  # one record opens the connection
            time.sleep(self.plan.warm_ms / 1e3)
            with self.watch(player):
                before, begin = servers.cpu_s(), time.monotonic()
                time.sleep(self.plan.paced_s * 0.8)
                self.put(player, cpu_cores=(servers.cpu_s() - before) / (time.monotonic() - begin))
