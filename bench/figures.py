"""The main figures: StreamIt beside Kafka, NATS, Redis and bare programs. `run.py --rows figures` measures all of them.

Each function measures one round of a group. loads.py names the players. The groups of one node come first, so that each
Kafka is started and warmed up only once.
"""

import contextlib
import glob
import os
import shutil
import time

import measure
import peers
import slow_disk
from loads import OURS, SEGMENT, Load
from measure import MIB, Failure, Skipped, harness, raw
from table import Group, Limit, Row

LOGS = ("native", "wire", "kafka")
WRITERS = (*OURS, "kafka")
EVERYBODY = (*WRITERS, "nats", "redis")
FOLLOWED_RATE, PROBE_RATE = 1000, 500  # records per second
SETTLE_S = 0.3  # from the start of a server until its memory is read


def paced(bench, **how):
    return Load(int(bench.plan.rate * bench.plan.paced_s), rate=bench.plan.rate, **how)


# ---- one node


def start(bench):
    def idle(player, pid, seconds):
        time.sleep(SETTLE_S)
        bench.put(player, ready_ms=seconds * 1e3, resident_mb=measure.memory_mb(pid, "VmRSS"))

    def play(player):
        if player == "kafka":
            if bench.number == 0:
                kafka = bench.kafka()
                bench.put(player, ready_ms=kafka.ready_s * 1e3, resident_mb=kafka.resident_mb)
            return
        with bench.watch(player):
            if player in OURS:
                node = bench.node(place=slow_disk.place(bench.folder) if player == "native_slow" else None)
                begin = time.monotonic()
                idle(player, node.start().process.pid, time.monotonic() - begin)
            else:
                with peers.SERVERS[player](bench.folder) as server:
                    idle(player, server.pid, server.ready_s)

    bench.in_turns(("native", "native_slow", "nats", "redis", "kafka"), play)


def produce(bench):
    load = Load(bench.plan.large)
    bench.in_turns((*EVERYBODY, "java"), lambda player: bench.produce(player, load))
    bench.produce_bare("bare_log", load)
    bench.prepare(load.count * load.size)
    with bench.watch("bare"):
        bench.put("bare", mb=raw("raw_write", bench.folder, load.count * load.size, SEGMENT)["mb_per_s"])


@contextlib.contextmanager
def append_probes():
    """Gives the names of perf's events for the start and the end of an append in the storage engine."""
    if shutil.which("perf") is None or os.geteuid() != 0:
        raise Skipped("this needs perf and root")
    group = f"streamit_bench_{os.getpid()}"
    (plugin,) = glob.glob(os.path.join(harness.BUILD, "lib*", "streamit", "storage_mmap.so"))
    try:
        measure.run(
            [
                "perf",
                "probe",
                "-x",
                plugin,
                "-a",
                f"{group}:append=seglog_append",
                "-a",
                f"{group}:append=seglog_append%return",
            ]
        )
    except Failure as why:
        raise Skipped(str(why)) from None
    try:
        yield f"{group}:*"
    finally:
        measure.run(["perf", "probe", "-d", f"{group}:*"])


def outside_of_writes(trace):
    """The seconds that appends spent in system calls other than pwritev, and the seconds from the first to the last
    event. The slow probes at the start and the end of an append lie outside of these calls.

    @param trace  lines of `perf script`: thread, time, event"""
    appending, writing, since, outside, times = set(), set(), {}, 0, []  # the first three are by thread
    for thread, at, event in (line.replace(":", " ", 1).split() for line in trace.splitlines()):
        times.append(float(at))
        if event.endswith(":append:"):
            appending.add(thread)
        elif event.endswith("return:"):
            appending.discard(thread)
        elif event.endswith("pwritev:"):
            writing.add(thread)
        elif event.endswith("sys_enter:"):
            since[thread] = times[-1]
        else:
            if thread in appending and thread not in writing:
                outside += times[-1] - since.get(thread, times[-1])
            writing.discard(thread)
    if not outside:
        raise Failure("perf saw no append")
    return outside, times[-1] - times[0]


def appender(bench):
    """Tracing costs time, so this is a load of its own."""
    load, servers, path = Load(2 * bench.plan.large), bench.streamit(), os.path.join(bench.folder, "appends.data")
    events = (
        bench.keep("probes", append_probes) + ",raw_syscalls:sys_enter,raw_syscalls:sys_exit,syscalls:sys_enter_pwritev"
    )
    with bench.place("native", load) as topic:
        bench.prepare(load.count * load.size)
        with bench.watch("native"):
            measure.run(
                [
                    "perf",
                    "record",
                    "-q",
                    "-B",
                    "-N",
                    "--no-bpf-event",
                    "-o",
                    path,
                    "-e",
                    events,
                    "-p",
                    servers.pids()[1],
                    "--",
                    *bench.command("native", servers, topic, load),
                ]
            )
    outside, whole = outside_of_writes(
        measure.run(["perf", "script", "-i", path, "--ns", "-F", "tid,time,event"]).decode()
    )
    bench.put("native", outside_ms=outside * 1e3, whole_ms=whole * 1e3)


def fetch(bench):
    load = Load(bench.plan.read)

    @contextlib.contextmanager
    def filled(player):
        with bench.place(player, load) as topic:
            measure.run(bench.command(player, bench.servers(player), topic, load))
            os.sync()
            yield topic

    def play(player):
        owner = "kafka" if player in ("kafka", "java") else "native"
        servers, topic = bench.servers(owner), bench.keep(owner, lambda: filled(owner))
        files = servers.segments(topic)
        bench.put(player, cached_pct=measure.cache(files))
        with bench.watch(player), bench.cpu(player, servers, load.count * load.size):
            if player == "bare":
                bench.put(
                    player, mb=raw("raw_tcp", "sendfile", load.count * load.size // 2, MIB, 4, files[0])["mb_per_s"]
                )
                return
            if player == "java":
                result = bench.java.consume(servers, topic, load.count)
            else:
                command = (
                    [harness.CLI, "--server", servers.grpc, "--json", "bench", "consume", "--topic", topic]
                    if player == "native"
                    else [measure.program("raw_kafka"), "consume", servers.bootstrap, topic, 1, load.count]
                )
                result = bench.run(player, command, servers.pids()[1])
        if result["records"] < load.count:
            raise Failure(f"{result['records']} of {load.count} records came back")
        bench.put(player, mb=result["records_per_s"] * load.size / 1e6)

    bench.in_turns((*LOGS, "java", "bare"), play)


def latency(bench):
    bench.in_turns(EVERYBODY, lambda player: bench.produce(player, paced(bench)))


def commit(bench):
    load = paced(bench)

    def play(player):
        if player == "native":
            bench.produce(player, load)
            return
        os.sync()
        with bench.watch(player):
            if player == "bare":
                p50 = measure.percentile_ms(
                    raw("raw_paced", "commit", bench.folder, load.rate, load.count)["ack_us"], 0.5
                )
            else:
                p50 = raw("raw_ack", bench.folder, load.rate, load.count, "grpc", "thread", "app")["p50_us"] / 1e3
        bench.put(player, p50=p50)

    bench.in_turns(("native", "bare", "bare_grpc"), play)


def one_at_a_time(bench):
    load, bare_clients = Load(bench.plan.one, one=True), {
        "bare": "socket",
        "bare_grpc": "grpc",
        "bare_polled": "polled",
    }

    def play(player):
        if player not in bare_clients:
            bench.produce(player, load)
            return
        topic = bench.keep(player, lambda: bench.place("native", load))
        port = bench.streamit().grpc.rpartition(":")[2]
        with bench.watch(player):
            bench.put(player, p50=raw("raw_produce", bare_clients[player], port, topic, load.count)["p50_us"] / 1e3)

    bench.in_turns((*EVERYBODY, *bare_clients), play)


def cpu(bench):
    load = paced(bench)

    def appends():
        return bench.streamit().nodes[1].metric("streamit_produce_appends_total")

    def play(player):
        servers = bench.servers(player)
        with bench.place(player, load) as topic:
            commands = [bench.command(player, servers, topic, load, "end-to-end")]
            if player != "native":
                commands.append([measure.program("raw_kafka"), "consume", servers.bootstrap, topic, 1, load.count])
            bench.prepare(load.count * load.size)
            before = appends()
            bench.steady(player, servers, topic, commands)
            if player == "native":
                bench.put(player, requests=(appends() - before) / (bench.plan.paced_s + bench.plan.warm_ms / 1e3))

    bench.in_turns(LOGS, play)
    with bench.watch("bare"):
        relay = raw(
            "raw_paced",
            "relay",
            bench.folder,
            load.rate,
            load.count // 2,
            max(1, round(bench.values["native.requests"])),
        )
    bench.put("bare", cpu_cores=relay["cpu_cores"], requests=relay["requests_per_s"])


def followed(bench):
    """A node of its own: the other loads must not pay for these partitions."""
    plan = bench.plan
    widths, load = {"native": plan.followed, "narrow": 1}, Load(int(FOLLOWED_RATE * plan.paced_s), rate=FOLLOWED_RATE)

    @contextlib.contextmanager
    def prepared():
        with contextlib.closing(
            peers.StreamIt(
                os.path.join(bench.folder, "followed"), 1, [f"broker.partitions_per_topic_max={plan.followed}"]
            )
        ) as servers:
            for topic, width in widths.items():
                servers.create(topic, width)
                measure.run(bench.command("native", servers, topic, Load(10), "end-to-end"))  # opens the partitions
            os.sync()
            yield servers

    servers = bench.keep("servers", prepared)
    for topic in sorted(widths, reverse=bench.number % 2 == 1):
        bench.steady(topic, servers, topic, [bench.command("native", servers, topic, load, "end-to-end")])


# ---- three nodes


def three_paced(acks):
    return lambda bench: bench.in_turns(
        WRITERS, lambda player: bench.produce(player, paced(bench, nodes=3, partitions=6, acks=acks))
    )


def three_produce(bench):
    load = Load(bench.plan.replicated, nodes=3, partitions=6, acks="quorum")
    bench.in_turns((*WRITERS, "java"), lambda player: bench.produce(player, load))
    bench.produce_bare("bare_log", load)


def failover(bench):
    """Kafka's leader is killed only once, because that takes 10 s."""
    load = Load(PROBE_RATE, rate=PROBE_RATE, nodes=3, acks="quorum")
    warm = 1 + PROBE_RATE * bench.plan.warm_ms // 1000  # records that are not measured

    def play(player):
        servers = bench.servers(player, 3)
        with bench.place(player, load) as topic:
            leader = servers.partitions(topic)[0]["leader_id"]
            with bench.watch(player), measure.background([bench.command(player, servers, topic, load)]) as results:
                harness.until("the warm-up is over", lambda: servers.end_offset(topic, leader) > warm)
                servers.kill(leader)
            if player != "kafka":
                servers.start(leader)
                servers.partitions(topic, leader)
        (result,) = results
        bench.put(player, wait_ms=result["ack_us"]["max"] / 1e3 if "ack_us" in result else result["latency_ms"]["max"])

    bench.in_turns(WRITERS if bench.number == 0 else OURS, play)
    if bench.number == 0:
        bench.stop_servers()  # Kafka lacks a node now


# ---- the rows

NAMES = {"kafka": "Kafka, librdkafka", "java": "Kafka, Java client", "nats": "NATS JetStream", "redis": "Redis streams"}


def peer(player, metric):
    return Limit(NAMES[player], f"{player}.{metric}")


def best(text, players, metric):
    """The one of these players that has the best median."""
    return Limit(text, "", choices={f"{player}.{metric}": NAMES[player] for player in players})


def both(title, unit, metric, *limits):
    """Two rows: libstreamit beside `limits`, and librdkafka on StreamIt beside librdkafka on Kafka."""
    return (
        Row(f"{title}; libstreamit", unit, f"native.{metric}", limits),
        Row(f"{title}; same client", unit, f"wire.{metric}", (peer("kafka", metric),)),
    )


def on_slow_disk(title, unit, metric):
    return tuple(
        Row(f"{title}; {client}, slow disk", unit, f"{player}_slow.{metric}", (peer("kafka", metric),))
        for player, client in (("native", "libstreamit"), ("wire", "same client"))
    )


def fastest():
    return best("Kafka's fastest client", ("kafka", "java"), "mb")


def tail(metric, title):
    return both(
        f"20,000 records/s: {title}",
        "ms",
        metric,
        best("the best peer", ("kafka", "nats", "redis"), metric),
        *(peer(player, metric) for player in ("kafka", "nats", "redis")),
    )


def three_paced_group(acks):
    return Group(
        f"three-{acks}",
        three_paced(acks),
        5,
        f"6 partitions, 3 replicas, 20,000 records/s of 1 KB, acks={acks}; open loop",
        (
            *both(f"three nodes, acks={acks}: p95", "ms", "p95", peer("kafka", "p95")),
            *both(f"three nodes, acks={acks}: p99", "ms", "p99", peer("kafka", "p99")),
        ),
    )


GROUPS = (
    Group(
        "start",
        start,
        5,
        "an empty folder, until the server is ready; VmRSS 0.3 s later. Kafka starts only once, and formatting its folder is not counted",
        (
            Row(
                "empty node: start",
                "ms",
                "native.ready_ms",
                (peer("nats", "ready_ms"), peer("redis", "ready_ms"), Limit("Kafka", "kafka.ready_ms")),
            ),
            Row(
                "empty node: resident memory",
                "MB",
                "native.resident_mb",
                (peer("nats", "resident_mb"), peer("redis", "resident_mb"), Limit("Kafka", "kafka.resident_mb")),
            ),
        ),
    ),
    Group(
        "produce",
        produce,
        3,
        "500,000 records of 1 KB (NATS, Redis: 50,000), 1 partition, acks=all, unlimited rate. The bare client "
        "and node are baselines/replicas.c. Bare writes fill files of 128 MiB, and a second thread syncs each full file",
        (
            *both(
                "produce 1 KB",
                "MB/s",
                "mb",
                fastest(),
                peer("java", "mb"),
                peer("nats", "mb"),
                peer("redis", "mb"),
                Limit("bare client and node", "bare_log.mb"),
                Limit("bare writes", "bare.mb"),
            ),
            *on_slow_disk("produce 1 KB", "MB/s", "mb"),
            *both("produce 1 KB: CPU of the node", "s/GB", "cpu_per_gb", peer("kafka", "cpu_per_gb")),
        ),
    ),
    Group(
        "appender",
        appender,
        3,
        "1,000,000 such records, traced by perf: the time of all system calls in seglog_append except pwritev. "
        "That includes waits for locks, but no time in user space",
        (
            Row(
                "produce 1 KB: appends in calls other than pwritev",
                "ms",
                "native.outside_ms",
                (Limit("the whole load", "native.whole_ms"),),
            ),
        ),
    ),
    Group(
        "fetch",
        fetch,
        3,
        "2 GB of one partition, every CRC checked. Before each load, mincore checks that the files are in the page cache",
        (
            *both("warm fetch", "MB/s", "mb", fastest(), peer("java", "mb"), Limit("bare sendfile", "bare.mb")),
            *both("warm fetch: CPU of the node", "s/GB", "cpu_per_gb", peer("kafka", "cpu_per_gb")),
        ),
    ),
    Group(
        "latency",
        latency,
        7,
        "20,000 records/s of 1 KB for 1.5 s after 0.3 s of warm-up, acks=all; open loop, from the scheduled time to the ack",
        (
            *both("20,000 records/s: p50", "ms", "p50", best("the best peer", ("kafka", "nats", "redis"), "p50")),
            *on_slow_disk("20,000 records/s: p50", "ms", "p50"),
            *tail("p99", "p99"),
            *tail("p999", "p99.9"),
        ),
    ),
    Group(
        "commit",
        commit,
        3,
        "the same, beside bare programs that sync. The bare file is baselines/paced.c. The bare client and node are `raw_ack grpc thread app`",
        (
            Row(
                "20,000 records/s, commit: p50",
                "ms",
                "native.p50",
                (Limit("bare, recycled file", "bare.p50"), Limit("bare client and node", "bare_grpc.p50")),
            ),
            Row("the same: bare client and node", "ms", "bare_grpc.p50", (Limit("bare, recycled file", "bare.p50"),)),
        ),
    ),
    Group(
        "cpu",
        cpu,
        3,
        "20,000 records/s of 1 KB, and a consumer that waits for them. The bare server is baselines/paced.c",
        (
            *both(
                "20,000 records/s in and out: CPU of the node",
                "cores",
                "cpu_cores",
                Limit("bare server, as many requests", "bare.cpu_cores"),
                peer("kafka", "cpu_cores"),
            ),
            Row(
                "20,000 records/s in and out: appends; libstreamit",
                "per s",
                "native.requests",
                (Limit("bare server", "bare.requests"),),
            ),
        ),
    ),
    Group(
        "one-at-a-time",
        one_at_a_time,
        5,
        "1,000 records of 1 KB, each after the ack of the one before, acks=all. The bare clients are baselines/produce.c",
        (
            *both(
                "one record at a time: p50",
                "ms",
                "p50",
                peer("nats", "p50"),
                peer("redis", "p50"),
                peer("kafka", "p50"),
            ),
            Row(
                "the same: a bare client on gRPC's C core, with a poll thread",
                "ms",
                "bare_polled.p50",
                (peer("nats", "p50"),),
            ),
            Row("the same: a bare client on gRPC's C core", "ms", "bare_grpc.p50", (peer("nats", "p50"),)),
            Row("the same: a bare client on a socket", "ms", "bare.p50", (peer("nats", "p50"),)),
        ),
    ),
    Group(
        "followed",
        followed,
        3,
        "1,000 records/s to one partition, while one consumer of libstreamit follows all partitions of the topic",
        (
            Row(
                "3,000 followed partitions: CPU of the node",
                "cores",
                "native.cpu_cores",
                (Limit("one partition", "narrow.cpu_cores"),),
            ),
        ),
    ),
    three_paced_group("leader"),
    three_paced_group("quorum"),
    Group(
        "three-produce",
        three_produce,
        3,
        "200,000 records of 1 KB, 6 partitions, 3 replicas, acks=quorum, unlimited rate",
        (
            *both(
                "three nodes: produce 1 KB",
                "MB/s",
                "mb",
                fastest(),
                peer("java", "mb"),
                Limit("bare client and nodes", "bare_log.mb"),
            ),
            *on_slow_disk("three nodes: produce 1 KB", "MB/s", "mb"),
            *both("three nodes: CPU of all nodes", "s/GB", "cpu_per_gb", peer("kafka", "cpu_per_gb")),
        ),
    ),
    Group(
        "failover",
        failover,
        3,
        "500 records/s, acks=quorum: the longest wait of a record. Kafka's leader is killed only once",
        both("kill -9 of the leader", "ms", "wait_ms", peer("kafka", "wait_ms")),
    ),
)
