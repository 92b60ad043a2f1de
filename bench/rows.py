"""Further figures, beside those of figures.py: `run.py --rows more`. Each function measures one round of a group."""

import contextlib
import os
import random
import resource
import subprocess
import time

import measure
from figures import EVERYBODY, both, peer
from loads import SEGMENT, Load
from measure import MIB, Failure, harness, raw
from table import Group, Limit, Row

import http2  # in the path since measure was imported

SETTLE_S = 60


def create(node, topic, count=1):
    measure.run([harness.CLI, "--server", node.server, "topic", "create", "--name", topic, "--partitions", count])
    return topic


def load(bench, node, name, kind, topic, *args, limit_s=measure.RUN_S):
    """`streamit bench` on a node of its own. Records the rate, and returns the summary."""
    acks = [] if kind == "consume" else ["--acks", "leader"]
    result = bench.run(
        name,
        [harness.CLI, "--server", node.server, "--json", "bench", kind, "--topic", topic, *acks, *args],
        node.process.pid,
        limit_s,
    )
    bench.put(**{f"{name}_mb": result["mb_per_s"]})
    return result


def read_all(bench, node, name, topic):
    records = load(bench, node, name, "consume", topic)["records"]
    if records != bench.plan.large:
        raise Failure(f"{name}: {records} records came back of {bench.plan.large}")


# ---- throughput


def core(bench):
    one = raw("raw_cpu", 1024)
    bench.put(crc_mb=one["crc32c_mb_per_s"], memcpy_mb=one["memcpy_mb_per_s"], build_mb=one["build_mb_per_s"])


def produce_small(bench):
    small = Load(bench.plan.small, size=100)
    bench.in_turns((*EVERYBODY, "java"), lambda player: bench.produce(player, small))
    size = small.count * small.size
    bench.prepare(size)
    bench.put(
        write_mb=raw("raw_write", bench.folder, size, SEGMENT)["mb_per_s"],
        sink_mb=raw("raw_tcp", "sink", size, MIB, 4)["mb_per_s"],
    )


def fetch_cold(bench):
    """Whoever hosts this machine may cache what it has written and read. So the limit reads the files of a second
    topic, which were written beside those of the first, and the two take turns in who is written and who is read
    first."""
    node, names, turn = bench.node().start(), ["cold", "cold_twin"], bench.number % 2
    for name in names[::-1] if turn else names:
        load(bench, node, "fill", "produce", create(node, name), "--count", bench.plan.large)
    if node.stop() != 0:
        raise Failure(f"the node ended badly:\n{node.log_text()}")
    files, twin = (node.segments(name, 0) for name in names)
    raw("raw_disk", "drop", *twin)

    def limit():
        bench.put(cold_disk=raw("raw_disk", "read", *twin)["mb_per_s"])

    if turn:
        limit()
    bench.put(cold_cached_pct=raw("raw_disk", "drop", *files)["cached_pct"])
    node.start()
    read_all(bench, node, "cold", names[0])
    if not turn:
        limit()


def transport(bench):
    """The same loads over transport_grpc, and over gRPC's C core (transport_grpc_core)."""
    plan = bench.plan
    for name, sets in (("own", ()), ("c_core", ["plugins.transport_grpc.file=transport_grpc_core.so"])):
        node = bench.node(sets).start()
        bench.prepare(plan.large * 1024)
        load(bench, node, f"{name}_produce", "produce", create(node, "large"), "--count", plan.large)
        read_all(bench, node, f"{name}_fetch", "large")
        one = load(bench, node, f"{name}_one", "latency", create(node, "one"), "--one-at-a-time", "--count", plan.one)
        bench.put(
            **{
                f"{name}_p50": one["latency_ms"]["p50"],
                f"{name}_call": raw("raw_call", node.server, "one", plan.one)["p50_us"] / 1e3,
            }
        )


def many(bench):
    count, node = bench.plan.many, bench.node().start()
    bench.prepare(count * 1024)
    load(bench, node, "pair", "end-to-end", create(node, "pair"), "--count", count)
    bench.prepare(count * 1024)
    load(
        bench,
        node,
        "many",
        "end-to-end",
        create(node, "many", 64),
        "--count",
        count,
        "--producers",
        64,
        "--consumers",
        64,
        "--window-bytes",
        2 * MIB,
    )


def catch_up(bench):
    """A follower that has missed many records starts, while the leaders take a paced load."""
    plan, servers = bench.plan, bench.streamit(3)
    missed = Load(plan.behind, nodes=3, partitions=6, acks="quorum")
    paced = Load(int(2 * plan.paced_s * plan.rate), rate=plan.rate, nodes=3, partitions=6, acks="quorum")
    with bench.place("native", missed) as topic:
        servers.nodes[3].stop()
        bench.put(
            fill_mb=measure.summary(measure.run_json(bench.command("native", servers, topic, missed)))["mb_per_s"]
        )
        bench.prepare(missed.count * missed.size)
        with measure.background([bench.command("native", servers, topic, paced)]):
            begin = time.monotonic()
            servers.nodes[3].start()
            servers.partitions(topic)
            bench.put(catch_up_mb=missed.count * missed.size / 1e6 / (time.monotonic() - begin))


# ---- the node itself


def first_call(node):
    """Connect, and wait for the answer to ListTopics. Without a gRPC library, whose own start would count. Returns the
    connection."""
    wire = http2.Wire(node.server, timeout=SETTLE_S)
    wire.send(
        http2.PREFACE
        + http2.settings()
        + http2.frame(http2.SETTINGS, 1, 0)
        + http2.frame(http2.HEADERS, http2.END_HEADERS, 1, http2.request("/streamit.v1.StreamIt/ListTopics"))
        + http2.frame(http2.DATA, http2.END_STREAM, 1, http2.message(b""))
    )
    with wire.socket.makefile("rb") as frames:
        while len(head := frames.read(9)) == 9:
            frames.read(int.from_bytes(head[:3], "big"))
            if head[3] == http2.DATA:
                return wire
    wire.close()
    raise Failure("the node closed a connection without an answer")


def connections(bench):
    """Memory of connections that have made one call and are idle."""
    count, node = bench.plan.connections, bench.node()
    count = min(
        count, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2
    )  # the node keeps some descriptors for its logs
    pid = node.start().process.pid
    first_call(node).close()
    before = measure.anonymous_mb(pid)
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(first_call(node))
        time.sleep(bench.plan.idle_s)
        if len(os.listdir(f"/proc/{pid}/fd")) < count:
            raise Failure(f"the node did not keep {count} connections: raise `ulimit -Hn`")
        bench.put(connection_kb=(measure.anonymous_mb(pid) - before) * 1e6 / 1024 / count)


def idle(bench):
    """An empty node, and a gRPC server without any service."""

    def look(name, pid):
        time.sleep(bench.plan.idle_s)
        bench.put(
            **{f"{name}_cpu": measure.idle_cpu_pct(pid, bench.plan.idle_s), f"{name}_anon": measure.anonymous_mb(pid)}
        )

    look("empty", bench.node().start().process.pid)
    with harness.spawn([measure.program("raw_grpc")], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        look("grpc", process.pid)


def start_again(node):
    """Start a node that was killed. Returns seconds to the ready line, and milliseconds until all partitions were
    open."""
    mark, begin = len(node.logs()), time.monotonic()
    node.start()
    ready = time.monotonic() - begin
    while time.monotonic() < begin + SETTLE_S:
        for line in node.logs()[mark:]:
            if line["event"] == "recovery_done":
                return ready, line["ms"]
        time.sleep(0.005)
    raise Failure("recovery does not end")


def partitions(bench):
    """Killed with every partition written to, started again, looked at with consumers that wait."""
    plan = bench.plan
    node = bench.keep("node", lambda: contextlib.nullcontext(bench.node(kept=True).start()))
    if bench.number == 0:
        raw("fill", node.server, plan.topics, plan.partitions, "create")
        create(node, "wide", plan.waiting)
    else:
        raw("fill", node.server, plan.topics, plan.partitions, "write")
    node.kill()
    store = os.path.join(node.data_dir, "storage_mmap")
    bench.put(partitions_open=raw("raw_open", store)["seconds"])
    ready, recovered_ms = start_again(node)
    bench.put(partitions_ready=ready, partitions_recovered=recovered_ms / 1e3)
    time.sleep(plan.idle_s)
    bench.put(partitions_anon=measure.anonymous_mb(node.process.pid))
    readers = harness.spawn(
        [harness.CLI, "--server", node.server, "consume", "--topic", "wide", "--parallel", plan.waiting, "--quiet"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        time.sleep(1 + plan.idle_s)
        if readers.poll() is not None:
            raise Failure(f"the waiting consumers ended with {readers.returncode}")
        bench.put(partitions_idle=measure.idle_cpu_pct(node.process.pid, 2 * plan.idle_s))
    finally:
        measure.end(readers)


def memory(bench):
    """What stays 5 s after much was produced and read at once."""
    plan = bench.plan
    measure.need_disk(bench.folder, plan.memory * 1040 + 2e9)
    node = bench.node().start()
    load(bench, node, "memory", "end-to-end", create(node, "t"), "--size", 1000, "--count", plan.memory, limit_s=240)
    bench.put(memory_peak=measure.anonymous_mb(node.process.pid))
    time.sleep(plan.memory_wait_s)
    bench.put(memory_anon=measure.anonymous_mb(node.process.pid))


# ---- disk use


def text_log(path, size):
    """Lines as a web server and its application write them: times, addresses, paths, numbers that repeat and that do
    not."""
    rng = random.Random(4)
    words = [
        "request",
        "served",
        "cache",
        "miss",
        "retry",
        "timeout",
        "upstream",
        "user",
        "session",
        "order",
        "payment",
        "accepted",
    ]
    paths = [f"/api/v{rng.randrange(1, 4)}/{rng.choice(words)}/{rng.choice(words)}" for _ in range(200)]
    with open(path, "w", encoding="ascii") as file:
        written, at = 0, 1_700_000_000_000
        while written < size:
            at += rng.randrange(40)
            line = (
                f"{at // 1000}.{at % 1000:03d} {rng.choice(('INFO', 'INFO', 'INFO', 'WARN', 'ERROR'))} 10.{rng.randrange(4)}."
                f"{rng.randrange(256)}.{rng.randrange(256)} GET {rng.choice(paths)}/{rng.randrange(1_000_000)} "
                f"{rng.choice((200, 200, 200, 304, 404, 500))} {rng.randrange(90_000)} {rng.choice(words)} {rng.choice(words)} "
                f"id={rng.getrandbits(64):016x} ms={rng.expovariate(0.02):.1f}\n"
            )
            written += len(line)
            file.write(line)


def disk_use(bench):
    plan, node = bench.plan, bench.node()
    measure.need_disk(bench.folder, plan.disk_bytes * 5 + 1e9)
    lines = os.path.join(bench.folder, "lines.txt")
    random_sizes = ((16384, "disk_16k"), (1024, "disk_1k"), (100, "disk_100"))
    text_log(lines, plan.disk_bytes // 2)
    try:
        node.start()
        create(node, "text")
        measure.run(
            [
                harness.CLI,
                "--server",
                node.server,
                "produce",
                "--topic",
                "text",
                "--file",
                lines,
                "--compression",
                "zstd",
                "--acks",
                "leader",
                "--linger-ms",
                "50",
            ]
        )
        for size, name in random_sizes:
            measure.run(
                [
                    harness.CLI,
                    "--server",
                    node.server,
                    "bench",
                    "produce",
                    "--topic",
                    create(node, name),
                    "--size",
                    str(size),
                    "--count",
                    str(plan.disk_bytes // size),
                    "--acks",
                    "leader",
                ]
            )
        if node.stop() != 0:
            raise Failure(f"the node ended badly:\n{node.log_text()}")
        bare = raw("raw_zstd", *node.segments("text", 0))
        bench.put(
            disk_text=measure.allocated(node.partition_dir("text", 0)) / 1e6,
            zstd=bare["zstd_bytes"] / 1e6,
            records=plan.disk_bytes / 1e6,
        )
        for size, name in random_sizes:
            bench.put(**{name: measure.allocated(node.partition_dir(name, 0)) / 1e6})
    finally:
        os.unlink(lines)


GROUPS = (
    Group(
        "produce-100",
        produce_small,
        3,
        "3,000,000 records of 100 B (NATS, Redis: 300,000), 1 partition, acks=all, unlimited rate",
        both(
            "produce 100 B",
            "MB/s",
            "mb",
            peer("kafka", "mb"),
            peer("java", "mb"),
            peer("nats", "mb"),
            peer("redis", "mb"),
            Limit("bare writes", "write_mb"),
            Limit("raw TCP sink", "sink_mb"),
        ),
    ),
    Group(
        "catch-up",
        catch_up,
        3,
        "6 partitions, 3 replicas; the leaders take 20,000 records/s meanwhile",
        (
            Row(
                "a follower that is 1 GB behind catches up",
                "MB/s",
                "catch_up_mb",
                (Limit("writing it to two nodes", "fill_mb"),),
            ),
        ),
    ),
    Group(
        "core",
        core,
        3,
        "one core, without I/O",
        (
            Row("CRC-32C", "MB/s", "crc_mb", (Limit("memcpy", "memcpy_mb"),)),
            Row("building batches of 1 KB records", "MB/s", "build_mb", (Limit("memcpy", "memcpy_mb"),)),
        ),
    ),
    Group(
        "fetch-cold",
        fetch_cold,
        4,
        "the node is restarted and its pages are evicted; the limit reads a second topic",
        (Row("fetch 1 KB, cold", "MB/s", "cold_mb", (Limit("a sequential read", "cold_disk"),)),),
    ),
    Group(
        "transport",
        transport,
        3,
        "records of 1 KB, acks=leader; gRPC's C core is a node whose listener is transport_grpc_core. A null call is FindLeader",
        (
            Row("transport_grpc: produce", "MB/s", "own_produce_mb", (Limit("gRPC's C core", "c_core_produce_mb"),)),
            Row("transport_grpc: fetch", "MB/s", "own_fetch_mb", (Limit("gRPC's C core", "c_core_fetch_mb"),)),
            Row(
                "transport_grpc: one record at a time, p50",
                "ms",
                "own_p50",
                (Limit("gRPC's C core", "c_core_p50"), Limit("a null call", "own_call")),
            ),
        ),
    ),
    Group(
        "many",
        many,
        3,
        "one process, 64 partitions, 1 KB, unlimited rate, produced and read at once; a window of 2 MiB each",
        (Row("64 producers, 64 consumers", "MB/s", "many_mb", (Limit("one of each", "pair_mb"),)),),
    ),
    Group(
        "partitions",
        partitions,
        3,
        "1,000 topics; every partition is written to before the kill. Then 100 consumers wait for records",
        (
            Row(
                "10,000 partitions: ready after kill -9",
                "s",
                "partitions_ready",
                (Limit("bare open and read of the files", "partitions_open"),),
            ),
            Row(
                "10,000 partitions: all open again",
                "s",
                "partitions_recovered",
                (Limit("bare open and read of the files", "partitions_open"),),
            ),
            Row("10,000 partitions: anonymous memory", "MB", "partitions_anon"),
            Row("10,000 partitions: idle CPU", "% of a core", "partitions_idle"),
        ),
    ),
    Group(
        "idle",
        idle,
        1,
        "RssAnon, and CPU over 2 s",
        (
            Row("empty node: anonymous memory", "MB", "empty_anon", (Limit("bare gRPC server", "grpc_anon"),)),
            Row("empty node: idle CPU", "% of a core", "empty_cpu", (Limit("bare gRPC server", "grpc_cpu"),)),
        ),
    ),
    Group(
        "connections",
        connections,
        1,
        "growth of RssAnon with 10,000 connections (at most half of `ulimit -Hn`) that have made one call",
        (Row("idle connections: memory of each", "KB", "connection_kb"),),
    ),
    Group(
        "memory",
        memory,
        1,
        "10 GB of 1,000 B, produced and read at once at an unlimited rate",
        (
            Row(
                "anonymous memory 5 s after 10 GB",
                "MB",
                "memory_anon",
                (Limit("right after the last record", "memory_peak"),),
            ),
        ),
    ),
    Group(
        "disk-use",
        disk_use,
        1,
        "allocated blocks, indexes included",
        (
            Row("disk use: text logs, zstd", "MB", "disk_text", (Limit("`zstd -3` of the same batches", "zstd"),)),
            Row("disk use: random 16 KB", "MB", "disk_16k", (Limit("the values", "records"),)),
            Row("disk use: random 1 KB", "MB", "disk_1k", (Limit("the values", "records"),)),
            Row("disk use: random 100 B", "MB", "disk_100", (Limit("the values", "records"),)),
        ),
    ),
)
