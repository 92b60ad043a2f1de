#!/usr/bin/env tests/python
"""How much of a cloud volume a node can use, with ext4 and XFS, in about four minutes. It needs root:

    ninja -C build programs bench_tools && bench/disks.py [--beside OLD] [--latency-us N] [--write]

Each figure is a median of its rounds. A rate is that of the values, as a part of the volume's bandwidth, or of the rate
of a bare program that syncs the same window. Requests and bytes are those that reach the device. Before a node is
measured, it fills both files of its journal once, as a node that keeps running has.
"""

import collections
import contextlib
import dataclasses
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable

import measure  # first: it sets the path

import capacity
import cloud_disk
import peers
import report
from capacity import Replay

SETTINGS = "One node with its defaults, on a simulated volume. A figure is a median of its rounds."
SECONDS, BYTES_MAX = 2, 1e9
JOURNAL_BYTES = 70e6
LIGHT_RATE, LIGHT_PARTITIONS, SIZE = 10_000, 100, 1000

ONE = Replay("one", "16 KB, 1 partition, 5 in flight", batch_records=16, size=SIZE, partitions=1)
FEW = dataclasses.replace(ONE, title="16 KB, 12 partitions, 5 in flight", partitions=12)
FULL_SPEED = (
    FEW,
    dataclasses.replace(FEW, title="16 KB, 12 partitions, 20 in flight", in_flight=20),
    dataclasses.replace(FEW, title="16 KB, 100 partitions, 20 in flight", partitions=100, in_flight=20),
    dataclasses.replace(ONE, title="1 MB, 1 partition, 5 in flight", batch_records=1000),
)


@dataclasses.dataclass(frozen=True)
class Written:
    mb_per_s: float
    requests_per_s: float
    amplification: float


def counted(disk: cloud_disk.Mounted, load: Callable[[], dict[str, float]]) -> Written:
    """The time and the bytes include what the load has left in the page cache."""
    before, result = disk.written(), load()
    began = time.monotonic()
    measure.run(["sync", "--file-system", disk.path])

    after, seconds = disk.written(), result["seconds"] + time.monotonic() - began
    stored = result["records"] * SIZE
    return Written(stored / seconds / 1e6, (after[0] - before[0]) / seconds, (after[1] - before[1]) / stored)


def replay(disk: cloud_disk.Mounted, servers: peers.StreamIt, load: Replay) -> Written:
    with (
        capacity.new_topic(servers, load) as topic,
        measure.conversation(capacity.command(servers, topic, load, SECONDS, BYTES_MAX)) as client,
    ):
        measure.next_line(client)
        return counted(disk, lambda: measure.ask(client))


def light_load(disk: cloud_disk.Mounted, servers: peers.StreamIt) -> Written:
    with capacity.new_topic(servers, dataclasses.replace(ONE, partitions=LIGHT_PARTITIONS)) as topic:
        records = 2 * SECONDS * LIGHT_RATE
        arguments = [servers.bootstrap, topic, LIGHT_PARTITIONS, records, SIZE, "all", LIGHT_RATE, 1]
        return counted(disk, lambda: measure.raw("raw_kafka", "produce", *arguments))


def fill_journal(servers: peers.StreamIt) -> None:
    servers.create("kept", FEW.partitions)  # the journal is deleted with the last partition
    measure.run(capacity.command(servers, "kept", FEW, measure.RUN_S / 3, JOURNAL_BYTES))


def one_round(disk: cloud_disk.Mounted, volume: cloud_disk.Volume, daemon: str | None) -> dict[str, float]:
    window = ONE.in_flight * ONE.batch_records * SIZE
    bare = measure.raw("raw_disk", "overwrite", disk.path, 200, window)["mb_per_s"]

    with contextlib.closing(peers.StreamIt(tempfile.mkdtemp(dir=disk.path), 1, daemon=daemon)) as servers:
        fill_journal(servers)
        measure.run(["sync", "--file-system", disk.path])

        figures = {
            f"{ONE.title}: rate / bare": replay(disk, servers, ONE).mb_per_s / bare,
            "10 MB/s, 100 partitions: bytes written / stored": light_load(disk, servers).amplification,
        }
        for load in FULL_SPEED:
            written = replay(disk, servers, load)
            figures[f"{load.title}: rate / the disk's"] = written.mb_per_s / volume.mb_per_s
            print(f"  {load.title}: {written}", file=sys.stderr)
    return figures


def main() -> None:
    parser = report.parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--latency-us", type=int, default=cloud_disk.Volume.latency_us)
    parser.add_argument("--beside", metavar="OLD", help="also measure the node of this build folder")
    options = parser.parse_args()
    if options.write and (options.beside or options.latency_us != cloud_disk.Volume.latency_us):
        parser.error("--write: the page has only this build, on the usual volume")

    volume = cloud_disk.Volume(latency_us=options.latency_us)
    daemons: dict[str, str | None] = {"": None}
    if options.beside:
        daemons[", the other build"] = os.path.abspath(os.path.join(options.beside, "bin", "streamitd"))

    with measure.workplace(options.dir) as folder:
        figures = report.Report("disks", "A cloud disk", SETTINGS, folder, options.write)
        for file_system in cloud_disk.FORMATS:
            values = collections.defaultdict(list)
            with cloud_disk.mounted(folder, file_system, volume) as disk, figures.part(file_system, file_system):
                for _ in range(options.rounds):
                    for label, daemon in daemons.items():
                        for name, value in one_round(disk, volume, daemon).items():
                            values[name + label].append(value)

                for name, rounds in values.items():
                    figures.add(name, statistics.median(rounds))


if __name__ == "__main__":
    try:
        main()
    except (measure.Failure, measure.Skipped) as error:
        sys.exit(f"bench: {error}")
