#!/usr/bin/env tests/python
"""1,000 event streams of http_records on one topic, beside a bare server, in about 40 seconds:

    ninja -C build programs raw_streams raw_fan_out && bench/http_streams.py [SECONDS] [--write]

One client posts 100 records a second to a topic of 12 partitions, for SECONDS (default 5) in each round. Each stream
must get each record. A latency reaches from the time at which the post was due to the arrival of the event. Memory and
threads are what the streams add to a node that has served one. STREAMIT_BUILD selects another build.
"""

import os
import resource
import statistics
import tempfile

import measure  # first: it sets the path

import harness
import http_records
import report

STREAMS, RATE, PARTITIONS, ROUNDS = 1000, 100, 12, 3
SETTINGS = f"Records of 100 B. The bare server is baselines/fan_out.c. Medians of {ROUNDS} rounds."


def usage(pid: int) -> tuple[float, int]:
    return measure.memory_mb(pid, "VmRSS"), len(os.listdir(f"/proc/{pid}/task"))


def load(pid: int, port: int, streams: int, seconds: int) -> dict[str, float]:
    memory_before, threads_before = usage(pid)
    with measure.conversation([measure.program("raw_streams"), port, "orders", streams, RATE, seconds]) as client:
        measure.next_line(client)
        cpu_before = measure.cpu_s(pid)
        result: dict[str, float] = measure.ask(client)
        cpu_us, (memory, threads) = (measure.cpu_s(pid) - cpu_before) * 1e6, usage(pid)
    return result | {
        "cpu_us": cpu_us / result["events"],
        "memory": memory - memory_before,
        "threads": threads - threads_before,
    }


def streamit(parent: str, seconds: int) -> dict[str, float]:
    """Each round has a new node, because one that has had streams keeps some of their memory."""
    folder = tempfile.mkdtemp(dir=parent)
    config = harness.with_plugins(folder, http_records.instances())
    node = harness.Node(folder, config=config).start()
    try:
        measure.run([harness.CLI, "--server", node.server, "topic", "create", "orders", "--partitions", PARTITIONS])

        port = int(http_records.address(node).rpartition(":")[2])
        load(node.process.pid, port, 1, 1)
        return load(node.process.pid, port, STREAMS, seconds)
    finally:
        node.kill()


def bare(seconds: int) -> dict[str, float]:
    port = measure.free_port()
    process = harness.spawn([measure.program("raw_fan_out"), port])
    try:
        measure.wait_port(port, process)
        return load(process.pid, port, STREAMS, seconds)
    finally:
        measure.end(process)


def main() -> None:
    parser = report.parser(__doc__)
    parser.add_argument("seconds", nargs="?", type=int, default=5, metavar="SECONDS")
    options = parser.parse_args()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with measure.workplace(options.dir) as folder:
        figures = report.Report("http_streams", "Event streams over HTTP", SETTINGS, folder, options.write)
        with figures.part("streams", f"{STREAMS:,} streams on one topic, {RATE} records/s for {options.seconds} s"):
            rounds = [(streamit(folder, options.seconds), bare(options.seconds)) for _ in range(ROUNDS)]

            figures.add("more memory", statistics.median(ours["memory"] for ours, _ in rounds), "MB")
            figures.add("more threads", statistics.median(ours["threads"] for ours, _ in rounds))
            for key, name, unit in ("p50_ms", "p50", "ms"), ("p99_ms", "p99", "ms"), ("cpu_us", "CPU per event", "us"):
                figures.add(name, statistics.median(ours[key] for ours, _ in rounds), unit)
                figures.add(f"{name}, bare", statistics.median(theirs[key] for _, theirs in rounds), unit)
                figures.add(f"{name}, ratio", statistics.median(ours[key] / theirs[key] for ours, theirs in rounds))


if __name__ == "__main__":
    main()
