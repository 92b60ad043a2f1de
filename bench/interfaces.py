#!/usr/bin/env tests/python
"""Each feature through each interface, with a small and a large input, beside a peer or a bare program:

    ninja -C build programs bench_tools && bench/interfaces.py [PATTERN] [--write]

It takes about eight minutes. PATTERN is a regular expression for "FEATURE: INTERFACE", such as 'read.*: HTTP'. A figure
is the time of a whole job, and the start of a program counts. The ratios are medians of rounds in which the sides take
turns, after one round that is not measured. Jobs that wait for a sync are also timed with the slow disk.
"""

import contextlib
import dataclasses
import functools
import re
import statistics
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import measure  # first: it sets the path

import harness
import http_posts
import http_records
import interface_admin
import interface_records
import mqtt
import page
import peers
import registry_case
import report
import run
import slow_disk
import table
from interface_stage import Job, Size, Stage

SMALL, LARGE = Size("small", 100, 10, 1), Size("large", 200_000, 1000, 100)
QUICK = Size("large", 2000, 20, 2)
SETTINGS = "One node with its defaults. Times are those of the clock, in ms."
PLUGINS = (
    http_records.instances() + registry_case.instances() + 'mqtt: { }; transport_tcp: { protocol = "mqtt"; port = 0; };'
)
KAFKA_QUEUES = {
    **{f"share.coordinator.state.topic.{name}": 1 for name in ("num.partitions", "replication.factor", "min.isr")},
    "group.share.min.heartbeat.interval.ms": 500,
}

# The large records come first, because they warm Kafka up. The small lists need a server without the large ones.
ORDER = (
    (interface_records.JOBS, "large"),
    (interface_records.JOBS, "small"),
    (interface_admin.JOBS, "small"),
    (interface_admin.JOBS, "large"),
)


@contextlib.contextmanager
def stages(folder: str) -> Iterator[tuple[Stage, Stage]]:
    """Gives one for this disk, and one for the slow disk."""
    with contextlib.ExitStack() as stack:

        def streamit(place: slow_disk.Place) -> peers.StreamIt:
            own = place.folder
            config = harness.with_plugins(own, PLUGINS, harness.with_store(own))
            servers = peers.StreamIt(
                own, 1, ["plugins.metrics_prom.console_actions=true"], prefix=place.prefix, config=config
            )
            return stack.enter_context(contextlib.closing(servers))

        @functools.cache
        def kafka() -> peers.Kafka:
            return stack.enter_context(contextlib.closing(peers.Kafka(tempfile.mkdtemp(dir=folder), 1, KAFKA_QUEUES)))

        mosquitto, bare = f"127.0.0.1:{mqtt.start_mosquitto(stack, folder)[1]}", http_posts.start_bare(stack, 1)[1]
        stage = Stage(
            Path(folder), SMALL, streamit(slow_disk.Place(tempfile.mkdtemp(dir=folder))), kafka, mosquitto, bare
        )
        yield stage, dataclasses.replace(stage, servers=streamit(slow_disk.place(folder)))


def measure_job(job: Job, fast: Stage, slow: Stage, rounds: int) -> dict[str, float]:
    sides = {"ours": lambda: job.ours(fast), "theirs": lambda: job.theirs(fast)}
    if job.syncs:
        sides["slow"] = lambda: job.ours(slow)

    times = [{name: sides[name]() for name in list(sides)[:: -1 if turn % 2 else 1]} for turn in range(1 + rounds)][1:]
    figures = {f"{name}_ms": statistics.median(each[name] for each in times) * 1e3 for name in sides}
    for name in sides.keys() - {"theirs"}:
        figures[f"{name}_ratio"] = statistics.median(each[name] / each["theirs"] for each in times)
    return {name: float(f"{value:.4g}") for name, value in sorted(figures.items())}


def main() -> None:
    parser = report.parser(__doc__)
    parser.add_argument("pattern", nargs="?", default="", metavar="PATTERN")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--quick", action="store_true", help="prove that it works; the figures mean nothing")
    options = parser.parse_args()
    if options.write and (options.pattern or options.quick):
        parser.error("--write: the page needs all jobs, at their full size")

    sizes = {"small": SMALL, "large": QUICK if options.quick else LARGE}
    rows: dict[tuple[str, str], dict[str, object]] = {}
    with measure.workplace(options.dir) as folder, stages(folder) as both:
        facts = dict(measure.machine(folder))
        for jobs, size in ORDER:
            fast, slow = (dataclasses.replace(stage, size=sizes[size]) for stage in both)
            for job in (job for job in jobs if re.search(options.pattern, f"{job.feature}: {job.interface}")):
                row = {"feature": job.feature, "interface": job.interface, "beside": job.beside}
                figures = measure_job(job, fast, slow, 1 if options.quick else options.rounds)
                rows.setdefault((job.feature, job.interface), {**row})[size] = figures
                print(f"{job.feature}: {job.interface}, {size}: {figures}", file=sys.stderr, flush=True)

    if not rows:
        sys.exit(f"no job matches {options.pattern!r}")
    lines, head = page.interfaces_table(list(rows.values()))
    print(table.plain(lines, head))
    if options.write:
        entry = {"facts": {"all": facts}, "rows": list(rows.values())}
        run.publish(page.INTERFACES, "Each feature through each interface", SETTINGS, lines, head, entry)


if __name__ == "__main__":
    main()
