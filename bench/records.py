#!/usr/bin/env tests/python
"""The CPU time that `streamit consume` and `produce` need for JSON, Avro and Protobuf, in about two minutes:

    ninja -C build programs validation && bench/records.py [--beside OLD_BUILD] [--records N] [--rounds N] [--write]

It prints ratios of user and system time, each the median of its rounds; less is better. The node's time does not count.
`consume` is compared with `kcat -J` on the same records as text, and a filter with `jq` on a file. With --beside,
`produce` is compared with the command of another build. There are two shapes: orders of 200 bytes with two nested
items, and readings of 700 bytes with long fractions, a map, and text that is not ASCII.

The orders are also validated with a JSON Schema, which may take twice the time of parsing them.
"""

import argparse
import json
import random
import resource
import shutil
import statistics
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import measure  # first: it sets the path

import harness
import report
from registry_case import Api, instances, record

SETTINGS = "One node and one partition. User and system time of the client, whose output is discarded."
FORMATS = "Avro", "Protobuf"


@dataclass
class Shape:
    name: str
    make: Callable[[random.Random, int], dict[str, Any]]
    avro: str
    protobuf: str
    field: str  # above 490 in one of 50 records
    share: float  # of --records


def order(rng: random.Random, number: int) -> dict[str, Any]:
    return {
        "id": 1_000_000 + number,
        "customer": f"customer-{rng.randrange(100_000)}",
        "status": rng.choice(["NEW", "PAID", "SHIPPED"]),
        "total": rng.randrange(50_000) / 100,
        "city": rng.choice(["Berlin", "New York", "Singapore"]),
        "items": [
            {"sku": f"sku-{rng.randrange(100_000)}", "count": rng.randint(1, 9), "price": rng.randrange(9999) / 100}
            for _ in range(2)
        ],
    }


def reading(rng: random.Random, number: int) -> dict[str, Any]:
    return {
        "device": f"{rng.getrandbits(128):032x}",
        "nanos": 1_797_588_000_000_000_000 + number * 1_000_003,
        "place": {"lat": rng.uniform(-90, 90), "lon": rng.uniform(-180, 180), "name": rng.choice(["Kraków", "東京"])},
        "samples": [rng.gauss(20, 5) for _ in range(12)],
        "counters": [rng.randrange(10 ** rng.randint(1, 9)) for _ in range(10)],
        "labels": {f"label{i}": f"v{rng.randrange(1000)}" for i in range(5)},
        "note": rng.choice([None, 'Tür "B" geöffnet\n\tC:\\logs\\pump.txt ' * 3]),
        "healthy": rng.random() < 0.9,
        "level": rng.uniform(0, 500),
    }


def array(items: object) -> dict[str, object]:
    return {"type": "array", "items": items}


SHAPES = [
    Shape(
        "orders",
        order,
        record(
            "Order",
            id="long",
            customer="string",
            status={"type": "enum", "name": "Status", "symbols": ["NEW", "PAID", "SHIPPED"]},
            total="double",
            city="string",
            items=array(json.loads(record("Item", sku="string", count="int", price="double"))),
        ),
        """syntax = "proto3";
        message Order { int64 id = 1; string customer = 2; Status status = 3; double total = 4; string city = 5;
                        repeated Item items = 6; }
        message Item { string sku = 1; int32 count = 2; double price = 3; }
        enum Status { NEW = 0; PAID = 1; SHIPPED = 2; }""",
        "total",
        1,
    ),
    Shape(
        "readings",
        reading,
        record(
            "Reading",
            device="string",
            nanos="long",
            place=json.loads(record("Place", lat="double", lon="double", name="string")),
            samples=array("double"),
            counters=array("int"),
            labels={"type": "map", "values": "string"},
            note=["null", "string"],
            healthy="boolean",
            level="double",
        ),
        """syntax = "proto3";
        message Reading { string device = 1; int64 nanos = 2; Place place = 3; repeated double samples = 4;
                          repeated int32 counters = 5; map<string, string> labels = 6; optional string note = 7;
                          bool healthy = 8; double level = 9; }
        message Place { double lat = 1; double lon = 2; string name = 3; }""",
        "level",
        0.4,
    ),
]


def closed(**properties: object) -> dict[str, object]:
    return {"type": "object", "properties": properties, "required": [*properties], "additionalProperties": False}


def order_schema(**sku: str) -> dict[str, object]:
    """The keywords `sku` apply to that field of each item."""
    money = {"$ref": "#/definitions/money"}
    item = closed(sku={"type": "string", **sku}, count={"type": "integer", "minimum": 1}, price=money)
    return closed(
        id={"type": "integer"},
        customer={"type": "string", "minLength": 1, "maxLength": 80},
        status={"enum": ["NEW", "PAID", "SHIPPED"]},
        total=money,
        city={"type": "string"},
        items={"type": "array", "items": item, "minItems": 1},
    ) | {"definitions": {"money": {"type": "number", "minimum": 0}}}


def validation_ratio(schema: object, lines: Path) -> float:
    path = lines.with_name("schema.json")
    path.write_text(json.dumps(schema), encoding="utf-8")
    return float(subprocess.check_output([Path(harness.BUILD, "bench", "validation"), path, lines], timeout=600))


def cpu_s(*args: object) -> float:
    """Run a program to its end."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run([*map(str, args)], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, timeout=600)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode != 0 or b"warning" in done.stderr:
        sys.exit(f"{args} has failed: {done.stderr.decode()}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def one_round(node: harness.Node, shape: Shape, lines: Path, topic: str, old: str | None) -> dict[str, float]:
    """Fill new topics, and read them. Returns the ratios."""

    def run(*args: object, build: object = harness.BUILD) -> float:
        return cpu_s(Path(str(build), "bin", "streamit"), "--server", node.server, *args)

    def consume(name: str, *args: str) -> float:
        return run("consume", name, "--until-end", *args)

    run("topic", "create", topic)
    run("produce", topic, "--file", lines)
    kcat = cpu_s("kcat", "-b", node.kafka, "-C", "-t", topic, "-e", "-q", "-J")
    jq = cpu_s("jq", "-c", f"select(.{shape.field} > 490)", lines)
    ratios = {
        "consume --format json / kcat -J": consume(topic, "--format", "json") / kcat,
        "consume --filter / jq": consume(topic, "--filter", f"{shape.field} > 490") / jq,
    }
    run("topic", "delete", topic)

    for kind, schema in zip(FORMATS, (shape.avro, shape.protobuf), strict=True):
        name = f"{topic}-{kind}"
        with Api(node) as api:
            api.register(f"{name}-value", schema, schemaType=kind.upper())
        run("topic", "create", name)

        produced = run("produce", name, "--file", lines)
        ratios[f"consume --format json of {kind} / kcat -J"] = consume(name, "--format", "json") / kcat
        if old:
            ratios[f"produce as {kind} / the other build"] = produced / run("produce", name, "--file", lines, build=old)
        run("topic", "delete", name)
    return ratios


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--beside", metavar="OLD_BUILD")
    parser.add_argument("--records", type=int, default=500_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--dir")
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    if not shutil.which("kcat") or not shutil.which("jq"):
        sys.exit("kcat or jq is missing: run tools/install-deps.sh bench")

    with measure.workplace(options.dir) as folder:
        figures = report.Report("records", "Records as JSON", SETTINGS, folder, options.write)
        node = harness.Node(folder, config=harness.with_plugins(folder, instances())).start()
        try:
            for shape in SHAPES:
                rng, count, lines = random.Random(1), int(options.records * shape.share), Path(folder, "lines.json")
                with lines.open("w", encoding="utf-8") as file:
                    for number in range(count):
                        print(json.dumps(shape.make(rng, number), separators=(",", ":"), ensure_ascii=False), file=file)

                with figures.part(shape.name, f"{count:,} {shape.name} of {lines.stat().st_size // count} bytes"):
                    rounds = [
                        one_round(node, shape, lines, f"{shape.name}{i}", options.beside) for i in range(options.rounds)
                    ]
                    for name in sorted(rounds[0]):
                        figures.add(f"{shape.name}: {name}", statistics.median(one[name] for one in rounds), "times")
                    if shape.make is order:
                        keywords: dict[str, dict[str, str]] = {
                            "": {},
                            " with two patterns": {"pattern": "^sku-[0-9]+$"},
                        }
                        for name, sku in keywords.items():
                            ratio = validation_ratio(order_schema(**sku), lines)
                            figures.add(f"orders: validation{name} / parsing", ratio, "times")
        finally:
            node.stop()


if __name__ == "__main__":
    main()
