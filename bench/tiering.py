#!/usr/bin/env tests/python
"""What tiered storage costs and saves, each figure beside its limit: bench/tiering.py [FIGURE]... [--write]

    latency   p99 of a producer: with uploads, beside a remote reader, and while the store is down
    upload    CPU time of an upload, beside bare PUTs
    read      rate of a remote reader beside bare ranged GETs, and with a delay in each request
    readers   bytes fetched for many readers at different offsets
    bucket    bytes in the bucket, and bytes that a restore reads
    replica   time until a replica with a new disk is in sync
    idle      requests and CPU time of many idle partitions

It needs `minio` on the PATH, and the targets `programs` and `bench_tools` in the folder `build` or STREAMIT_BUILD.
"""

import argparse
import concurrent.futures
import contextlib
import fcntl
import os
import socket
import socketserver
import sys
import tempfile
import threading
import time

import measure
import table
from measure import MIB, Failure, harness
from table import Limit, Row

import cluster  # these need the path that `measure` sets
import grpc_client
import http_proxy
import s3

SIZE, OBJECT_BYTES, LIMIT_S = 1024, 128 * MIB, 600
TIERED, TRIMMED = "remote.storage.enable=true", "local.retention.bytes=1"
REQUESTS, UPLOADED = "streamit_remote_requests_total", "streamit_remote_uploaded_bytes_total"
DOWNLOADED, DELIVERED = "streamit_remote_downloaded_bytes_total", "streamit_remote_read_bytes_total"
BEGIN, END = "<!-- tiering: written by bench/tiering.py -->", "<!-- end of tiering -->"


class Stage(contextlib.ExitStack):
    """The folders and servers of one figure. They end with it."""

    def __init__(self, args):
        super().__init__()
        self.args, self.folder = args, self.temporary(args.dir)

    def temporary(self, parent):
        return self.enter_context(tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=parent))

    def store(self, parent=None):
        store = s3.Minio(self.temporary(parent or self.args.store_dir)).start()
        self.callback(store.stop)
        os.environ.update(S3_KEY=store.key, S3_SECRET=store.secret)  # for raw_s3
        return store

    def proxy(self, store):
        proxy = http_proxy.Proxy(store.endpoint)
        self.callback(proxy.down)
        return proxy

    def node(self, name, store=None, **options):
        config = harness.with_store(self.folder, plugin=store.config(**options)) if store else harness.CONFIG
        return self.run(harness.Node(self.folder, name, config=config))

    def run(self, node):
        self.callback(lambda: node.process and node.kill())
        return node.start()


class Delay(socketserver.ThreadingTCPServer):
    """Delays each request without a body. Unlike http_proxy.Proxy it copies no response, so it leaves the cores to the
    others."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, port, seconds):
        super().__init__(("127.0.0.1", 0), None)
        self.port, self.seconds, self.endpoint = port, seconds, f"http://127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request, client_address):
        request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with socket.create_connection(("127.0.0.1", self.port)) as server, contextlib.suppress(OSError):
            threading.Thread(target=self.respond, args=(server.dup(), request.dup()), daemon=True).start()
            while data := request.recv(MIB):
                time.sleep(self.seconds)
                server.sendall(data)
            server.shutdown(socket.SHUT_RDWR)

    @staticmethod
    def respond(server, client):
        out, into = os.pipe()
        with server, client, open(out, "rb"), open(into, "wb"), contextlib.suppress(OSError):
            fcntl.fcntl(into, fcntl.F_SETPIPE_SZ, MIB)
            while left := os.splice(server.fileno(), into, MIB):
                while left:
                    left -= os.splice(out, client.fileno(), left)


def cli(node, *words):
    return measure.run_json(
        [harness.CLI, "--server", node.server, "--json", "--timeout-ms", LIMIT_S * 1000, *words], LIMIT_S
    )


def bench(node, kind, topic, *words):
    return measure.summary(cli(node, "bench", kind, "--topic", topic, *words))


def configure(node, verb, topic, settings, *words):
    cli(node, "topic", verb, "--name", topic, *words, *(f"--config={setting}" for setting in settings))


def describe(node, topic):
    return cli(node, "topic", "describe", "--name", topic)["partitions"][0]


def fill(node, topic, size, *settings, replication=1):
    """Create a topic with one partition and `size` bytes of values."""
    configure(node, "create", topic, settings, "--partitions", 1, "--replication", replication)
    bench(node, "produce", topic, "--size", SIZE, "--count", int(size) // SIZE)


def fill_remote(node, topic, size):
    """The same, but the records are only in the store. Returns their number."""
    fill(node, topic, size, TIERED, TRIMMED)
    end = cli(node, "topic", "upload", topic)["partitions"][0]["remote_end"]
    configure(node, "alter", topic, ["local.retention.ms=1"])  # this also closes the last segment
    harness.until("the local log is trimmed", lambda: describe(node, topic)["local_start"] == end)
    return end


def log_mb(node):
    return sum(map(os.path.getsize, node.segments("t", 0))) / 1e6


def fetch(client, topic, offset):
    """Fetch up to 1 MiB. Returns the next offset."""
    row = client.fetch(topic, 0, offset, max_wait_ms=10000)
    if row.HasField("error"):
        raise Failure(f"fetch of {topic} at {offset}: {row.error}")
    return row.next_offset


def bare(store, method, objects):
    return measure.raw(
        "raw_s3",
        method,
        *(word for key, size in objects.items() for word in (f"{store.endpoint}/{store.bucket}/{key}", size)),
    )


@contextlib.contextmanager
def reading(node, topic, end, mb_per_s):
    """Read the offsets below `end` again and again during the block. Gives a dict that has the rate afterwards."""

    def read():
        begin, count = time.monotonic(), 0
        while not stop.wait(begin + count * SIZE / 1e6 / mb_per_s - time.monotonic()):
            count += min(fetch(client, topic, count % end), end) - count % end
        return count * SIZE / 1e6 / (time.monotonic() - begin)

    stop, result = threading.Event(), {}
    with grpc_client.Client(node) as client, concurrent.futures.ThreadPoolExecutor() as pool:
        reader = pool.submit(read)
        try:
            yield result
        finally:
            stop.set()
        result["mb_per_s"] = reader.result()


# ---- the figures: each yields the values of its rounds


def paced(stage, node, topic, settings, beside):
    """A load that writes as much as a segment holds. A segment closes after 30 % of it, so it includes one upload."""
    segment = stage.args.segment_mib * MIB
    fill(node, topic, segment * 0.7, f"segment.bytes={segment}", *settings)
    os.sync()
    measure.raw("raw_write", stage.folder, 2 * segment)  # README.md: memory at hand
    before = node.metric(UPLOADED, 0)
    with measure.watch() as values, beside as reader:
        result = bench(
            node,
            "latency",
            topic,
            "--rate",
            stage.args.rate,
            "--size",
            SIZE,
            "--count",
            segment // SIZE,
            "--warm-up-ms",
            200,
            "--acks",
            "leader",
        )
        values["uploaded"] = (node.metric(UPLOADED, 0) - before) / 1e6
    return {**values, **reader, "p99": result["latency_ms"]["p99"], "produced": result["bytes"] / 1e6}


def latency(stage):
    args, store = stage.args, stage.store()
    proxy = stage.proxy(store)
    plain, tiered = stage.node("plain"), stage.node("tiered", store, prefix="tiered")
    down = stage.node("down", store, prefix="down", endpoint=proxy.endpoint)
    fill_remote(down, "old", MIB)
    proxy.down()
    fill(plain, "old", args.mb * 1e6)
    end = fill_remote(tiered, "old", args.mb * 1e6)
    store.run_when_idle()  # a real store has its own machine
    for i in range(args.latency_rounds):
        values = {}
        for name, node, reads in (
            ("plain", plain, False),
            ("tiered", tiered, False),
            ("down", down, False),
            ("local", plain, True),
            ("remote", tiered, True),
        ):
            beside = reading(node, "old", end, args.reader_mb_per_s) if reads else contextlib.nullcontext({})
            found = paced(stage, node, f"{name}{i}", [] if node is plain else [TIERED], beside)
            values.update({f"{name}.{key}": value for key, value in found.items()})
        if down.metric("streamit_remote_store_up"):
            raise Failure("the node has not tried to use the store that is down")
        yield values


def upload(stage):
    store = stage.store()
    node = stage.node("node", store)
    fill_remote(node, "first", MIB)
    if node.wait_log("checksum_chosen")["checksum"] != "CRC-32C":
        raise Failure("the node does not use the checksum of raw_s3, CRC-32C")
    for i in range(stage.args.rounds):
        fill(node, f"t{i}", stage.args.mb * 1e6)
        os.sync()
        before = measure.cpu_s(node.process.pid)
        configure(node, "alter", f"t{i}", [TIERED])
        cli(node, "topic", "upload", f"t{i}")
        cpu_s = measure.cpu_s(node.process.pid) - before
        limit = bare(store, "put", {f"bare/{n}": size for n, size in enumerate(logs(store, f"t{i}").values())})
        yield {"cpu": cpu_s / limit["bytes"] * 1e9, "bare": limit["cpu_s"] / limit["bytes"] * 1e9}


def logs(store, topic):
    """{key: size} of the objects that hold the records of a topic."""
    return {key: size for key, size in store.objects(f"logs/{topic}.").items() if key.endswith(".log")}


def read(stage):
    store = stage.store()
    node = stage.node("node", store)
    end = fill_remote(node, "t", stage.args.mb * 2e6)
    delay = stage.enter_context(Delay(store.port, stage.args.delay_ms / 1000))
    stage.callback(delay.shutdown)
    for _ in range(stage.args.rounds):
        limit = bare(store, "get", logs(store, "t"))
        values = {"bare": limit["mb_per_s"], "bare_cpu": limit["cpu_s"] / limit["bytes"] * 1e9}
        for name, endpoint in ("near", store.endpoint), ("far", delay.endpoint):
            node.sets = [f"plugins.objects_s3.endpoint={endpoint}"]
            node.restart().wait_metric("streamit_remote_store_up", 1)  # with an empty cache
            before, busy_s = measure.cpu_s(node.process.pid), measure.busy_s()[0]
            seconds = bench(node, "consume", "t", "--count", end)["seconds"]
            values[name], values[f"{name}_cores"] = (
                limit["bytes"] / 1e6 / seconds,
                (measure.busy_s()[0] - busy_s) / seconds,
            )
            values[f"{name}_cpu"] = (measure.cpu_s(node.process.pid) - before) / limit["bytes"] * 1e9
        yield values


def readers(stage):
    def read_part(index):
        offset = end * index // count
        with grpc_client.Client(node, grpc_client.OWN_CONNECTION) as client:
            start.wait(harness.WAIT_S)
            while offset < end * (index + 1) // count:
                offset = fetch(client, "t", offset)

    node, count = stage.node("node", stage.store()), stage.args.readers
    end, start = fill_remote(node, "t", stage.args.mb * 2e6), threading.Barrier(count)
    for _ in range(stage.args.rounds):
        node.restart()
        begin = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(count) as pool:
            list(pool.map(read_part, range(count)))
        seconds, delivered = time.monotonic() - begin, node.metric(DELIVERED) / 1e6
        yield {"fetched": node.metric(DOWNLOADED) / 1e6, "delivered": delivered, "rate": delivered / seconds}


def bucket(stage):
    store = stage.store()
    node = stage.node("node", store)
    fill(node, "t", stage.args.mb * 1e6, TIERED)
    cli(node, "topic", "upload", "t")
    node.stop()
    values = {"log": log_mb(node), "bucket": sum(store.objects().values()) / 1e6}
    proxy = stage.proxy(store)  # unlike the node's metric, it also counts listings
    cli(stage.node("new", store, endpoint=proxy.endpoint), "topic", "restore", "t")
    yield {**values, "log_kb": values["log"] * 1000, "restore": proxy.bytes_down / 1000}


def replace(nodes, node):
    """Seconds from the start of a follower with an empty disk until it is in sync."""

    def is_in_sync():
        return (
            node.id in client.api.DescribeTopic(grpc_client.pb.DescribeTopicRequest(name="t")).topic.partitions[0].isr
        )

    with grpc_client.Client(nodes.leader("t", 0)) as client:
        nodes.wait_voters()
        node.stop()
        harness.until("the follower is out of sync", lambda: not is_in_sync())
        node.wipe()
        os.sync()
        begin = time.monotonic()
        node.start()
        while not is_in_sync():
            if time.monotonic() > begin + LIMIT_S:
                raise Failure(f"the new replica is not in sync after {LIMIT_S} s")
            time.sleep(0.01)
        return time.monotonic() - begin


def replica(stage):
    size = stage.args.replica_gb * 1e9
    measure.need_disk(stage.folder, 3.2 * size)
    store, nodes = stage.store(stage.folder), cluster.Cluster(stage.folder, sets=cluster.PATIENT)
    stage.callback(nodes.close)
    for node in nodes.nodes.values():
        node.config = harness.with_store(stage.folder, node.config, store.config())
    nodes.start().wait_voters()
    fill(nodes[1], "t", size, replication=2)
    row = nodes.wait_in_sync("t")[0]
    leader, follower = nodes[row["leader"]], next(nodes[i] for i in row["replicas"] if i != row["leader"])
    plain = replace(nodes, follower)
    configure(leader, "alter", "t", [TIERED])
    harness.until("the closed segments are uploaded", lambda: leader.metric(UPLOADED) > size - OBJECT_BYTES, LIMIT_S)
    harness.until("the upload is committed", lambda: describe(leader, "t")["remote_bytes"] == leader.metric(UPLOADED))
    for _ in range(stage.args.rounds):
        yield {"tiered": replace(nodes, follower), "plain": plain, "copied": log_mb(follower)}


def idle(stage):
    args, folder = stage.args, stage.temporary(stage.args.store_dir)
    topics = max(1, args.partitions // 100)
    tiered = stage.run(harness.Node(folder, "tiered", ["broker.remote_uploads_max=64"], harness.with_store(folder)))
    plain = stage.run(harness.Node(folder, "plain"))
    for node in plain, tiered:
        measure.raw("fill", node.server, topics, args.partitions // topics, "create")
    for i in range(topics):
        configure(tiered, "alter", f"f{i:05}", [TIERED, "remote.upload.ms=1s"])
    for i in range(topics):
        cli(tiered, "topic", "upload", f"f{i:05}")
    time.sleep(3)  # the node trims its heap after a load
    before = tiered.metric(REQUESTS)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        cpu = list(pool.map(lambda node: measure.idle_cpu_pct(node.process.pid, args.idle_s), (tiered, plain)))
    yield {"requests": tiered.metric(REQUESTS) - before, "tiered": cpu[0], "plain": cpu[1]}


# Function, settings, rows.
FIGURES = (
    (
        latency,
        "{latency_rounds} rounds; one node, {rate:,} records/s, acks=leader, segments of {segment_mib} MiB; "
        "the reader asks for {reader_mb_per_s} MB/s; MinIO runs only on an idle core",
        (
            Row("p99 with uploads", "ms", "tiered.p99", (Limit("without tiering", "plain.p99"),)),
            Row("uploaded meanwhile", "MB", "tiered.uploaded", (Limit("produced", "tiered.produced"),)),
            Row(
                "p99 with uploads and a remote reader",
                "ms",
                "remote.p99",
                (Limit("without tiering", "plain.p99"), Limit("without tiering, with a local reader", "local.p99")),
            ),
            Row("that reader", "MB/s", "remote.mb_per_s"),
            Row("p99 while the store is down", "ms", "down.p99", (Limit("without tiering", "plain.p99"),)),
        ),
    ),
    (
        upload,
        "{mb:,} MB from the page cache, with CRC-32C",
        (Row("CPU time of an upload", "s/GB", "cpu", (Limit("bare PUTs", "bare"),)),),
    ),
    (
        read,
        "2 x {mb:,} MB, one libstreamit consumer, an empty cache; the delay is {delay_ms} ms",
        (
            Row("remote read", "MB/s", "near", (Limit("bare GETs", "bare"),)),
            Row("its CPU time in the node", "s/GB", "near_cpu", (Limit("bare GETs", "bare_cpu"),)),
            Row("busy meanwhile: the node, the consumer and MinIO", "cores", "near_cores"),
            Row("remote read with the delay", "MB/s", "far", (Limit("without it", "near"),)),
        ),
    ),
    (
        readers,
        "{readers} connections read equal parts of 2 x {mb:,} MB at the same time, in fetches of up to 1 MiB",
        (
            Row("fetched for many readers", "MB", "fetched", (Limit("delivered", "delivered"),)),
            Row("all readers together", "MB/s", "rate"),
        ),
    ),
    (
        bucket,
        "{mb:,} MB in one partition, before the first garbage collection; one round",
        (
            Row("in the bucket", "MB", "bucket", (Limit("the log", "log"),)),
            Row("read by a restore", "kB", "restore", (Limit("the log", "log_kb"),)),
        ),
    ),
    (
        replica,
        "{replica_gb:g} GB in one partition with two replicas, on three nodes; only closed segments start uploads; one round without tiering",
        (
            Row("a replaced replica is in sync", "s", "tiered", (Limit("without tiering", "plain"),)),
            Row("copied to it", "MB", "copied"),
        ),
    ),
    (
        idle,
        "{partitions:,} partitions with one uploaded record each, objects_folder, before the first garbage collection, "
        "one round of {idle_s:g} s",
        (
            Row("sent for idle partitions", "requests", "requests"),
            Row("CPU time of the idle node", "% of a core", "tiered", (Limit("without tiering", "plain"),)),
        ),
    ),
)


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help="default: all")
    for name, default, text in (
        ("rounds", 3, "rounds of upload, read, readers and replica"),
        ("latency-rounds", 5, "rounds of latency"),
        ("mb", 500, "size of a topic; twice as much for read and readers"),
        ("rate", 20000, "latency: records per second"),
        ("segment-mib", 64, "latency: size of a segment, and of a load"),
        ("reader-mb-per-s", 50, "latency: rate of the reader"),
        ("delay-ms", 50, "read: delay of each request"),
        ("readers", 100, "readers: their number"),
        ("replica-gb", 10.0, "replica: its size; the disk needs 3.2 times as much"),
        ("partitions", 10000, "idle: their number, a multiple of 100"),
        ("idle-s", 10.0, "idle: seconds"),
        ("store-dir", "/dev/shm", "folder for the store, except with replica; also for the nodes of idle"),
    ):
        parser.add_argument(f"--{name}", type=type(default), default=default, help=f"{text} (default: {default})")
    parser.add_argument("--dir", default=tempfile.gettempdir(), help="folder for the data of the nodes")
    parser.add_argument("--write", action="store_true", help="into BUILD/RESULTS.md")
    args = parser.parse_args()
    if unknown := set(args.figures) - {figure.__name__ for figure, *_ in FIGURES}:
        parser.error(f"unknown figure: {', '.join(sorted(unknown))}")
    if s3.Minio.missing():
        parser.error("minio is not on the PATH")
    return args


def main():
    args, lines, settings = arguments(), [], []
    for figure, text, rows in FIGURES:
        if figure.__name__ in args.figures or not args.figures:
            begin = time.monotonic()
            with Stage(args) as stage:
                rounds = list(figure(stage))
            found = [line for row in rows for line in table.lines(row, rounds, {})]
            print(f"{figure.__name__}, in {time.monotonic() - begin:.0f} s:\n{table.plain(found)}\n", file=sys.stderr)
            lines += found
            settings.append([f"`{figure.__name__}`", text.format(**vars(args))])
    facts = [
        *map(list, measure.machine(args.dir)),
        ["all figures", f"values of 1 KB, MinIO without TLS on the same machine, {args.rounds} rounds unless stated"],
    ]
    section = (
        "\n\n".join(
            [
                BEGIN,
                "## Tiered storage",
                "Written by `bench/tiering.py --write`: the nodes, the clients and MinIO share this machine.",
                table.markdown(lines, table.HEAD),
                table.markdown(facts + settings, ["settings", ""]),
                END,
            ]
        )
        + "\n"
    )
    print(section)
    if args.write:
        measure.write_section(section)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")
