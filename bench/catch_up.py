#!/usr/bin/env tests/python
"""What a consumer that catches up from a slow disk costs a live topic: bench/catch_up.py BUILD [--dir FOLDER]
[--mb-per-s N]

The consumer reads 16 partitions that are not in the page cache. Both topics use librdkafka and the same listener.
Printed are
  - the p99 of the live topic from produce to consume, with and without that consumer;
  - the rate of that consumer, from the slow disk and from the disk at its full speed.
A control group limits the reads of the node, so this needs root, and a folder on a block device.

With --beside OLD_BUILD, it instead compares the readers of two builds, which take turns. That needs no root, but the
target bench_tools. Printed are the rate and the node's CPU time, and their ratios to the other build, for
  - old records, which the node must check: after a restart, from the page cache and from the disk;
  - new records, which it has just appended: at full speed, and one at a time at the end of the log.
"""

import argparse
import contextlib
import functools
import multiprocessing
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time

import confluent_kafka

if __name__ == "__main__" and len(sys.argv) > 1 and not sys.argv[1].startswith("-"):
    os.environ["STREAMIT_BUILD"] = os.path.abspath(sys.argv.pop(1))  # the harness looks for the programs there

import measure
from measure import harness

PARTITIONS, RECORDS, SIZE = 16, 400, 15000  # records in each partition; each is a batch
READ_RECORDS, READ_SIZE, TAIL_RECORDS = 400_000, 1000, 2000  # for --beside
ROUNDS, ALONE_S, PAUSE_S, WAIT_S = 3, 4, 0.004, 30


@contextlib.contextmanager
def slow_disk(node, bytes_per_s):
    """Limit the read rate of the node, with control groups of version 1 or 2."""
    number = os.stat(node.data_dir).st_dev
    device = pathlib.Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    disk = ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()

    root, file, limit = pathlib.Path("/sys/fs/cgroup/blkio"), "blkio.throttle.read_bps_device", bytes_per_s
    if not root.exists():
        root, file, limit = root.parent, "io.max", f"rbps={bytes_per_s}"

    group = root / f"streamit-bench-{os.getpid()}"
    with contextlib.ExitStack() as undo:
        group.mkdir()
        undo.callback(group.rmdir)
        (group / file).write_text(f"{disk} {limit}")
        (group / "cgroup.procs").write_text(str(node.process.pid))
        undo.callback((root / "cgroup.procs").write_text, str(node.process.pid))
        yield


def history_files(node):
    return list(pathlib.Path(node.data_dir).glob("*/history-*/*.log"))


def evict(node):
    for path in history_files(node):
        with open(path, "rb") as file:
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def new_consumer(server, topic, partitions):
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": server,
            "group.id": "unused",
            "enable.auto.commit": False,
            "queued.max.messages.kbytes": 1 << 20,
            "socket.nagle.disable": True,
        }
    )
    consumer.list_topics(topic)
    consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(partitions)])
    return consumer


def catch_up(server):
    """Read the history. Returns MB/s."""
    with contextlib.closing(new_consumer(server, "history", PARTITIONS)) as consumer:
        began = time.monotonic()
        for _ in range(PARTITIONS):
            assert sum(map(len, consumer.consume(RECORDS, WAIT_S))) == RECORDS * SIZE
        return PARTITIONS * RECORDS * SIZE / 1e6 / (time.monotonic() - began)


def live_p99(producer, consumer, job):
    """The p99 in ms until `job` ends. Each record counts from the time for which it was scheduled."""
    began, sent, times = time.monotonic(), 0, []
    while not job.ready():
        time.sleep(max(0, began + sent * PAUSE_S - time.monotonic()))
        while began + sent * PAUSE_S <= time.monotonic():
            producer.produce("live", bytes(100), partition=0)
            sent += 1

        while len(times) < sent:
            assert len(consumer.poll(WAIT_S)) == 100
            times.append(time.monotonic() - began - len(times) * PAUSE_S)
    return 1000 * statistics.quantiles(times, n=100)[98]


def compare(node, pool, bytes_per_s):
    for topic, partitions in (("history", PARTITIONS), ("live", 1)):
        subprocess.run(
            [harness.CLI, "--server", node.server, "topic", "create", topic, "--partitions", str(partitions)],
            check=True,
            capture_output=True,
        )

    producer = confluent_kafka.Producer(
        {"bootstrap.servers": node.kafka, "linger.ms": 0, "batch.size": 16384, "socket.nagle.disable": True}
    )
    value = os.urandom(SIZE)
    for partition in range(PARTITIONS):
        for _ in range(RECORDS):
            producer.produce("history", value, partition=partition)
        assert producer.flush(WAIT_S) == 0

    rounds = []
    with contextlib.closing(new_consumer(node.kafka, "live", 1)) as consumer:
        producer.produce("live", b"first", partition=0)
        assert consumer.poll(WAIT_S).value() == b"first"

        for _ in range(ROUNDS):
            evict(node)
            full_rate = pool.apply(catch_up, [node.kafka])

            evict(node)
            with slow_disk(node, bytes_per_s):
                alone = live_p99(producer, consumer, pool.apply_async(time.sleep, [ALONE_S]))
                job = pool.apply_async(catch_up, [node.kafka])
                beside = live_p99(producer, consumer, job)
            rounds.append((alone, beside, beside / alone, job.get(), full_rate))
    producer.flush(WAIT_S)

    names = (
        "p99 alone, ms",
        "p99 beside the consumer, ms",
        "ratio",
        "consumer, slow disk, MB/s",
        "consumer, full speed, MB/s",
    )
    for name, values in zip(names, zip(*rounds)):
        print(f"{name:30}{statistics.median(values):8.1f}  ({min(values):.1f} to {max(values):.1f})")


def cli(node, *args):
    return [harness.CLI, "--server", node.server, *args]


def fill(node, topic):
    measure.run(cli(node, "topic", "create", topic, "--partitions", 1))
    measure.raw("raw_kafka", "produce", node.kafka, topic, 1, READ_RECORDS, READ_SIZE, "all")


def read_all(node, client, topic):
    """Returns MB/s, and the node's CPU time in microseconds for each MB."""
    before = measure.cpu_s(node.process.pid)
    if client == "librdkafka":
        result = measure.raw("raw_kafka", "consume", node.kafka, topic, 1, READ_RECORDS)
    else:
        result = measure.run_json(cli(node, "--json", "bench", "consume", "--topic", topic))

    assert result["records"] >= READ_RECORDS, result
    cpu_s = measure.cpu_s(node.process.pid) - before
    return result["records_per_s"] * READ_SIZE / 1e6, cpu_s * 1e12 / (READ_RECORDS * READ_SIZE)


def read_old(node, client, cached):
    node.stop()
    if cached:
        measure.cache(history_files(node))
    else:
        evict(node)
    node.start()
    return read_all(node, client, "history")


def read_new(node, client):
    fill(node, "new")
    result = read_all(node, client, "new")
    measure.run(cli(node, "topic", "delete", "new"))
    return result


def read_tail(node):
    """Returns round trips per second from produce to consume, and the node's CPU time in microseconds for each."""
    measure.run(cli(node, "topic", "create", "live", "--partitions", 1))
    producer = confluent_kafka.Producer({"bootstrap.servers": node.kafka, "linger.ms": 0, "socket.nagle.disable": True})

    with contextlib.closing(new_consumer(node.kafka, "live", 1)) as consumer:

        def round_trip():
            began = time.monotonic()
            producer.produce("live", bytes(2 * SIZE), partition=0)  # too large for the tail cache
            assert len(consumer.poll(WAIT_S)) == 2 * SIZE
            return time.monotonic() - began

        round_trip()
        before = measure.cpu_s(node.process.pid)
        median_s = statistics.median(round_trip() for _ in range(TAIL_RECORDS))
        cpu_s = measure.cpu_s(node.process.pid) - before

    assert producer.flush(WAIT_S) == 0
    measure.run(cli(node, "topic", "delete", "live"))
    return 1 / median_s, cpu_s * 1e6 / TAIL_RECORDS


def compare_builds(folder, old_build, rounds, pattern):
    new, old = nodes = harness.Node(folder, "new"), harness.Node(folder, "old")
    old.daemon = os.path.abspath(os.path.join(old_build, "bin", "streamitd"))
    for node in nodes:
        fill(node.start(), "history")

    loads = {}
    for client in "librdkafka", "libstreamit":
        loads[f"old, page cache, {client}, MB/s"] = functools.partial(read_old, client=client, cached=True)
        loads[f"old, disk, {client}, MB/s"] = functools.partial(read_old, client=client, cached=False)
        loads[f"new, {client}, MB/s"] = functools.partial(read_new, client=client)
    loads["end of the log, records/s"] = read_tail

    print(f"{'':36}{'rate':>8}{'ratio':>7}{'':16}{'CPU, us':>8}{'ratio':>7}")
    for name in (name for name in loads if pattern in name):
        results = {new: [], old: []}
        for turn in range(rounds):
            for node in nodes if turn % 2 == 0 else reversed(nodes):
                results[node].append(loads[name](node))

        line = f"{name:36}"
        for ours, theirs in zip(zip(*results[new]), zip(*results[old])):
            ratios = [a / b for a, b in zip(ours, theirs)]
            line += f"{statistics.median(ours):8.0f}{statistics.median(ratios):7.2f}"
            line += f"  ({min(ratios):.2f} to {max(ratios):.2f})"
        print(line, flush=True)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--dir", help="where the data folder is created")
    parser.add_argument("--mb-per-s", type=int, default=25, help="read rate of the slow disk (default: 25)")
    parser.add_argument("--beside", metavar="OLD_BUILD", help="compare the readers with those of this build")
    parser.add_argument("--rounds", type=int, default=9, help="with --beside: turns of each build (default: 9)")
    parser.add_argument("--only", default="", metavar="TEXT", help="with --beside: only the rows with this text")
    parser.add_argument("--priority", action="store_true", help="take precedence over other programs; needs root")
    args = parser.parse_args()

    if args.priority:
        measure.go_first()
    if args.beside:
        with measure.workplace(args.dir) as folder:
            compare_builds(folder, args.beside, args.rounds, args.only)
        return

    with multiprocessing.get_context("fork").Pool(1) as pool, tempfile.TemporaryDirectory(dir=args.dir) as folder:
        node = harness.Node(folder)
        node.start()
        try:
            compare(node, pool, args.mb_per_s * 10**6)
        finally:
            node.stop()


if __name__ == "__main__":
    main()
