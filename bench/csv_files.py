#!/usr/bin/env tests/python
"""The time in which `streamit produce` loads a CSV file, beside the same rows as JSON lines, in about a minute:

    ninja -C build programs && bench/csv_files.py [--rows N] [--rounds N] [--write]

It prints ratios of elapsed time and of the command's CPU time, each the median of its rounds; less is better. The goal
is at most 2. In the usual file, one row in ten has a cell in quotes. In the other, all cells have them.
"""

import argparse
import csv
import json
import random
import statistics
import time
from pathlib import Path
from typing import Any

import measure  # first: it sets the path

import harness
import report
from records import cpu_s
from registry_case import Api, instances, record

SETTINGS = "One node and one partition. The files are in the page cache."
SCHEMA = record("Order", id="long", customer="string", status="string", total="double", city="string", note="string")
FILES = {"CSV": "usual.csv", "CSV with all cells in quotes": "quoted.csv"}


def order(rng: random.Random, number: int) -> dict[str, Any]:
    return {
        "id": 1_000_000 + number,
        "customer": f"customer-{rng.randrange(100_000)}",
        "status": rng.choice(["NEW", "PAID", "SHIPPED"]),
        "total": rng.randrange(50_000) / 100,
        "city": rng.choice(["Berlin", "New York", "Kraków"]),
        "note": 'ring twice, then ask for "Anna"' if rng.random() < 0.1 else "at the door",
    }


def files_write(folder: Path, count: int) -> None:
    rng = random.Random(1)
    with (
        open(folder / "lines.json", "w", encoding="utf-8") as lines,
        open(folder / "usual.csv", "w", encoding="utf-8", newline="") as usual,
        open(folder / "quoted.csv", "w", encoding="utf-8", newline="") as quoted,
    ):
        writers = csv.writer(usual), csv.writer(quoted, quoting=csv.QUOTE_ALL)
        for number in range(count):
            row = order(rng, number)
            print(json.dumps(row, separators=(",", ":"), ensure_ascii=False), file=lines)
            for writer in writers:
                writer.writerows([row.keys(), row.values()] if number == 0 else [row.values()])


def one_round(node: harness.Node, folder: Path) -> dict[str, float]:
    """Load each file into a new topic. Returns the ratios."""

    def run(*args: object) -> float:
        return cpu_s(harness.CLI, "--server", node.server, *args)

    def load(topic: str, name: str, form: str) -> tuple[float, float]:
        run("topic", "create", topic)
        began = time.monotonic()
        used = run("produce", topic, "--file", folder / name, "--format", form)
        elapsed = time.monotonic() - began
        run("topic", "delete", topic, "--yes")
        return elapsed, used

    ratios = {}
    for topic, label in ("plain", "without a schema"), ("avro", "as Avro"):
        lines = load(topic, "lines.json", "lines")
        for kind, name in FILES.items():
            for what, own, other in zip(("time", "CPU time"), load(topic, name, "csv"), lines, strict=True):
                ratios[f"{kind} / JSON lines, {label}: {what}"] = own / other
    return ratios


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir")
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()

    with measure.workplace(options.dir) as folder:
        figures = report.Report("csv_files", "Loading CSV", SETTINGS, folder, options.write)
        files_write(Path(folder), options.rows)
        node = harness.Node(folder, config=harness.with_plugins(folder, instances())).start()
        try:
            with Api(node) as api:
                api.register("avro-value", SCHEMA)

            with figures.part("orders", f"{options.rows:,} rows of six columns"):
                rounds = [one_round(node, Path(folder)) for _ in range(options.rounds)]
                for name in rounds[0]:
                    figures.add(name, statistics.median(one[name] for one in rounds), "times")
        finally:
            node.stop()


if __name__ == "__main__":
    main()
