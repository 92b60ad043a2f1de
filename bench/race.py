#!/usr/bin/env tests/python
"""The fair race: each system syncs a record before it acknowledges it. It takes about six minutes, and needs root:

    ninja -C build programs bench_tools && bench/race.py [--write]

Kafka has flush.messages=1, NATS has sync_interval=always, and Redis has appendfsync=always. Each system gets records of
1 KB in several batch sizes, and its best median counts. NATS and Redis have no batches, so they get many commands
at once. NATS needs version 2.10 or later on PATH.
"""

import collections
import contextlib
import dataclasses
import functools
import statistics
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import measure  # first: it sets the path

import capacity
import cloud_disk
import disks
import peers
import report

SETTINGS = "Each system has one node, and syncs before it acknowledges. A figure is a median of its rounds."
SECONDS, BYTES_MAX = 1.5, 400e6
SIZE = disks.SIZE
CONNECTIONS, WINDOW = 32, 64  # of NATS and Redis; the window is that of each connection
PILOT_RECORDS = 20  # of each connection

SMALL = dataclasses.replace(disks.FEW, title="16 KB", in_flight=20, synced=True)
SINGLE = dataclasses.replace(SMALL, title="single", batch_records=1, partitions=1, in_flight=1, warm_up_s=2)
LARGE = dataclasses.replace(SMALL, title="1 MB", batch_records=1000, partitions=1, in_flight=5)
LOADS = SINGLE, SMALL, LARGE, dataclasses.replace(LARGE, title="1 MB, 8 connections", partitions=8, request_batches=1)

Run = Callable[[], float]  # gives records per second
Rates = dict[str, dict[str, float]]  # by system and load


def replay(servers: peers.Servers, load: capacity.Replay) -> float:
    with (
        capacity.new_topic(servers, load) as topic,
        measure.conversation(capacity.command(servers, topic, load, SECONDS, BYTES_MAX)) as client,
    ):
        measure.next_line(client)
        result = measure.ask(client)
    return float(result["records"] / result["seconds"])


def commands(name: str, folder: str, connections: int, window: int) -> float:
    """A short load warms the server up, and tells how many records fit into the time."""
    with peers.SERVERS[name.lower()](folder, synced=True) as server, ThreadPoolExecutor(connections) as pool:

        def send(records: int) -> float:
            return float(measure.raw("raw_peer", name.lower(), server.port, SIZE, records, window)["seconds"])

        def rate(records: int) -> float:
            return records * connections / max(pool.map(send, [records] * connections))

        send(1)  # creates the stream
        wanted = min(rate(PILOT_RECORDS) * SECONDS, BYTES_MAX / SIZE)
        return rate(max(PILOT_RECORDS, int(wanted / connections)))


def players(stack: contextlib.ExitStack, folder: str) -> dict[tuple[str, str], Run]:
    ours = stack.enter_context(contextlib.closing(peers.StreamIt(tempfile.mkdtemp(dir=folder), 1)))
    disks.fill_journal(ours)

    kafka = stack.enter_context(contextlib.closing(peers.Kafka(tempfile.mkdtemp(dir=folder), 1)))
    capacity.warm_up(None, kafka, (SINGLE, SMALL, LARGE))

    runs: dict[tuple[str, str], Run] = {}
    for load in LOADS:
        for servers in ours, kafka:
            runs[servers.name, load.title] = functools.partial(replay, servers, load)
    for name in "NATS", "Redis":
        runs[name, SINGLE.title] = functools.partial(commands, name, folder, 1, 1)
        runs[name, "one connection"] = functools.partial(commands, name, folder, 1, WINDOW)
        runs[name, f"{CONNECTIONS} connections"] = functools.partial(commands, name, folder, CONNECTIONS, WINDOW)
    return runs


def race(folder: str, rounds: int) -> Rates:
    """A missing peer ends the run, because it could be the best one."""
    with peers.nats(folder, synced=True), peers.redis(folder, synced=True):
        pass

    samples = collections.defaultdict(list)
    with contextlib.ExitStack() as stack:
        runs = players(stack, folder)
        for _ in range(rounds):
            for key, run in runs.items():
                measure.run(["sync", "--file-system", folder])
                samples[key].append(run())

    rates: Rates = collections.defaultdict(dict)
    for (system, load), values in samples.items():
        print(f"  {system}, {load}: {[round(value) for value in values]} records/s", file=sys.stderr)
        rates[system][load] = statistics.median(values)
    return rates


def add_figures(figures: report.Report, rates: Rates) -> None:
    ours, others = rates["StreamIt"], [loads for system, loads in rates.items() if system != "StreamIt"]

    for system, loads in rates.items():
        best = max(loads, key=loads.__getitem__)
        figures.add(f"full speed: {system}, at its best ({best})", loads[best] * SIZE / 1e6, "MB/s")
    figures.add("StreamIt / the best peer", max(ours.values()) / max(max(loads.values()) for loads in others))

    for system in "StreamIt", "Kafka":
        figures.add(f"batches of 16 KB: {system}", rates[system][SMALL.title] * SIZE / 1e6, "MB/s")
    figures.add("StreamIt / Kafka", ours[SMALL.title] / rates["Kafka"][SMALL.title])

    for system, loads in rates.items():
        figures.add(f"one record at a time: {system}", 1e3 / loads[SINGLE.title], "ms")
    figures.add("StreamIt's time / the best peer's", max(loads[SINGLE.title] for loads in others) / ours[SINGLE.title])


def main() -> None:
    parser = report.parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()

    with measure.workplace(options.dir) as folder:
        figures = report.Report("race", "When all systems sync", SETTINGS, folder, options.write)
        with figures.part("local", "the machine's disk"):
            add_figures(figures, race(folder, options.rounds))

        with cloud_disk.mounted(folder, "xfs", cloud_disk.Volume()) as disk, figures.part("cloud", "cloud disk, XFS"):
            add_figures(figures, race(disk.path, options.rounds))


if __name__ == "__main__":
    try:
        main()
    except (measure.Failure, measure.Skipped) as error:
        sys.exit(f"bench: {error}")
