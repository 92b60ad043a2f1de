#!/usr/bin/env tests/python
"""The plugin forwarder_http and `consume --exec`, in about three minutes:

    ninja -C build programs raw_http && bench/http_forwarder.py [--backlog-gb 5] [--parts batches,exec] [--write]

A node has a backlog of JSON orders in 12 partitions, and sends it to a bare server. With batches, the rate is compared
with `consume --format json`, and with a request for each record, with wrk. `consume --exec cat` is compared with
`consume | cat`. These parts use at most 0.75 GB. Then the backlog grows to its full size, and the node's memory is
measured while the receiver is away. STREAMIT_BUILD selects another build.
"""

import contextlib
import itertools
import json
import random
import re
import shlex
import shutil
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import measure  # first: it sets the path

import harness
import receiver
import report
from records import order

PARTITIONS, ROUNDS, LOAD_S, AWAY_S = 12, 3, 3, 5
FILE_RECORDS = 20_000
RATES_GB = 0.75
SETTINGS = f"Orders of 200 B in {PARTITIONS} partitions. The server is baselines/http.c. Medians of {ROUNDS} rounds."
PARTS = "batches", "single", "exec", "memory"


class Bench:
    def __init__(self, folder: str, figures: report.Report, url: str) -> None:
        self.folder, self.figures, self.url = folder, figures, url
        self.node = harness.Node(folder, config=harness.with_plugins(folder, "")).start()
        self.groups = (f"round{number}" for number in itertools.count())
        self.records = 0

        rng = random.Random(1)
        self.lines = Path(folder, "orders.txt")
        orders = (json.dumps(order(rng, number), separators=(",", ":")) + "\n" for number in range(FILE_RECORDS))
        self.lines.write_text("".join(orders))
        measure.run(self.streamit("topic", "create", "orders", "--partitions", PARTITIONS))

    def streamit(self, *words: object) -> list[str]:
        return [harness.CLI, "--server", self.node.server, *map(str, words)]

    def fill(self, size_gb: float) -> None:
        """Produce until the values have about that size, in equal partitions."""
        file_bytes = self.lines.stat().st_size
        copies = max(round(size_gb * 1e9 / file_bytes / PARTITIONS), 1) - self.records // FILE_RECORDS // PARTITIONS
        if copies <= 0:
            return

        measure.need_disk(self.folder, copies * PARTITIONS * file_bytes)
        share = Path(self.folder, "share.txt")
        share.write_bytes(self.lines.read_bytes() * copies)
        for partition in range(PARTITIONS):
            measure.run(self.streamit("produce", "orders", "--partition", partition, "--file", share))
        share.unlink()
        self.records += copies * PARTITIONS * FILE_RECORDS

    def reload(self, plugins: str) -> None:
        harness.with_plugins(self.folder, plugins)
        measure.run(self.streamit("reload"))

    @contextlib.contextmanager
    def forwarder(self, url: str, batch: str) -> Iterator[str]:
        """Gives the metrics' label of a new instance, which has a new group, and so starts at the beginning."""
        name = next(self.groups)
        self.reload(receiver.plugin(url, name=name, batch=batch))
        yield f'{{forwarder="{name}"}}'
        self.reload("")

    def forward(self, batch: str) -> tuple[float, float]:
        """Records per second, and microseconds of the node's CPU time for each."""
        with self.forwarder(self.url, batch) as label:
            metric = "streamit_forwarder_records_total" + label

            def sample() -> tuple[float, float, float]:
                return self.node.metric(metric, 0), time.monotonic(), measure.cpu_s(self.node.process.pid)

            harness.until("the forwarder has started", lambda: sample()[0] > 0)
            first = last = sample()
            while last[1] < first[1] + LOAD_S:
                time.sleep(0.05)
                if (now := sample())[0] >= self.records:  # it has been idle for a part of this step
                    break
                last = now

        count, seconds, cpu_s = (b - a for a, b in zip(first, last))
        if count == 0:
            raise measure.Failure("the backlog is too small, or the forwarder is stuck")
        return count / seconds, cpu_s / count * 1e6

    def consume(self, options: str, pipe: str = "") -> float:
        """Records per second, by the command's summary."""
        command = shlex.join(self.streamit("consume", "orders", "--from", "beginning", "--until-end"))
        summary = json.loads(measure.run(["sh", "-c", f"{{ {command} {options} {pipe} > /dev/null; }} 2>&1"]))
        assert summary["records"] == self.records, summary
        return float(summary["records_per_s"])

    def wrk(self) -> float:
        body = json.dumps(order(random.Random(1), 0), separators=(",", ":"))
        script = Path(self.folder, "post.lua")
        script.write_text(f"wrk.method = 'POST'; wrk.body = '{body}'; wrk.headers['Content-Type'] = 'application/json'")

        output = measure.run(["wrk", "-t1", f"-c{PARTITIONS}", f"-d{LOAD_S}s", "-s", script, self.url]).decode()
        assert "Non-2xx" not in output and "Socket errors" not in output, output
        return float(re.findall(r"Requests/sec: *(\S+)", output)[0])

    def add_rates(self, name: str, beside: str, rounds: list[tuple[float, float]]) -> None:
        for figure, rates in zip((name, beside), zip(*rounds)):
            self.figures.add(figure, statistics.median(rates), "records/s")
        self.figures.add("ratio of the rates", statistics.median(own / other for own, other in rounds))

    def add_forwarder(self, beside: str, rounds: list[tuple[float, float, float]]) -> None:
        self.add_rates("forwarder_http", beside, [(own, other) for own, _, other in rounds])
        self.figures.add("the node's CPU per record", statistics.median(cpu_us for _, cpu_us, _ in rounds), "us")

    def batches(self) -> None:
        with self.figures.part("batches", "batches of JSON lines"):
            rounds = [(*self.forward("lines"), self.consume("--format json")) for _ in range(ROUNDS)]
            self.add_forwarder("consume --format json", rounds)

    def single(self) -> None:
        with self.figures.part("single", f"a request for each record, over {PARTITIONS} connections"):
            self.add_forwarder("wrk", [(*self.forward("none"), self.wrk()) for _ in range(ROUNDS)])

    def memory(self) -> None:
        """The restart leaves no free memory that the plugin could use. The log's mapped pages do not count."""
        size_gb = measure.allocated(self.node.data_dir) / 1e9
        with self.figures.part("memory", f"a backlog of {size_gb:.1f} GB, and a receiver that is away"):
            for batch in "none", "lines":
                pid = self.node.restart().process.pid
                before = measure.anonymous_mb(pid)
                with self.forwarder(f"http://127.0.0.1:{harness.reserve_port()}/", batch) as label:
                    self.node.wait_metric("streamit_forwarder_waiting_records" + label, self.records)
                    away = "streamit_forwarder_away_seconds" + label
                    harness.until("the receiver is away", lambda away=away: self.node.metric(away, 0) >= AWAY_S)
                    self.figures.add(f"more memory, batch = {batch}", measure.anonymous_mb(pid) - before, "MB")

    def exec(self) -> None:
        def rate(options: str, pipe: str = "") -> float:
            return self.consume(f"--group {next(self.groups)} {options}", pipe)

        for size in "1M", "16M":
            with self.figures.part(f"exec {size}", f"a group gives batches of {size} to cat"):
                rounds = [(rate(f"--exec cat --batch-bytes {size}"), rate("", "| cat")) for _ in range(ROUNDS)]
                self.add_rates("--exec", "a pipe", rounds)


def main() -> None:
    parser = report.parser(__doc__)
    parser.add_argument("--backlog-gb", type=float, default=5, help="default: %(default)s")
    parser.add_argument("--parts", default=",".join(PARTS), help="default: %(default)s")
    options = parser.parse_args()
    parts = options.parts.split(",")
    if not set(parts) <= set(PARTS):
        parser.error(f"the parts are {', '.join(PARTS)}")
    if "single" in parts and not shutil.which("wrk"):
        sys.exit("wrk is missing: run tools/install-deps.sh bench")

    with measure.workplace(options.dir) as folder:
        port = measure.free_port()
        measure.wait_port(port, harness.spawn([measure.program("raw_http"), port, 1]))

        figures = report.Report("http_forwarder", "Records to a URL or a command", SETTINGS, folder, options.write)
        bench = Bench(folder, figures, f"http://127.0.0.1:{port}/")
        for part in sorted(parts, key=PARTS.index):
            bench.fill(options.backlog_gb if part == "memory" else min(options.backlog_gb, RATES_GB))
            getattr(bench, part)()


if __name__ == "__main__":
    main()
