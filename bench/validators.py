#!/usr/bin/python3
"""The rate of records of 100 bytes with each validator, beside a topic without one: bench/validators.py [ROUNDS].

One node, and `streamit produce` with a file and its default batches. In each round, each validator gets a new topic. The schema registry is the
stand-in of the tests. STREAMIT_BUILD says which programs are used.
"""

import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import measure

import harness  # in the path since measure was imported
from schema_registry import Registry, framed

FRAMED = framed(1, b"x" * 95)
JSON = b'{"id":123456,"customer":"c-1234567","amount":19.99,"currency":"EUR","note":"'.ljust(98, b"x") + b'"}'
LOADS = {"": ("framed", FRAMED, 2000000), "validator_schema_id": ("framed", FRAMED, 2000000), "validator_json": ("json", JSON, 200000)}


def cli(node, *words):
    done = subprocess.run([harness.CLI, "--server", node.server, "--json", *words], stdout=subprocess.PIPE, timeout=60, check=False)
    if done.returncode != 0:
        raise measure.Failure(f"{done.args} failed")
    return done.stdout


def cpu_s(node):
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def run(node, folder, validator):
    """Returns the records per second, and the node's CPU time for a record in ns."""
    name, value, count = LOADS[validator]
    file = Path(folder, name)
    if not file.exists():
        file.write_bytes((value + b"\n") * count)
    cli(node, "create-topic", "t", "--config", f"validator={validator}")
    before = cpu_s(node)
    rate = json.loads(cli(node, "produce", "t", "--file", file))["records_per_s"]
    used = cpu_s(node) - before
    cli(node, "delete-topic", "t")
    return rate, used / count * 1e9


def main(rounds):
    with tempfile.TemporaryDirectory(prefix="streamit-bench-") as folder, Registry() as registry:
        registry.register("t-value")
        config = harness.with_plugins(folder, f'validator_json: {{ }}; validator_schema_id: {{ url = "{registry.url}"; }};')
        node = harness.Node(folder, config=config).start()
        try:
            run(node, folder, "validator_schema_id")  # to warm up
            orders = itertools.islice(itertools.cycle(itertools.permutations(LOADS)), rounds)  # a run can slow down the next one
            rows = [{validator: run(node, folder, validator) for validator in order} for order in orders]
        finally:
            node.kill()
    print(f"records of 100 bytes, median of {rounds} rounds\n")
    print("| validator | records/s | node's CPU, ns/record | rate / rate without one (least to most) |\n| --- | --- | --- | --- |")
    for validator in LOADS:
        rate, cpu = (statistics.median(row[validator][i] for row in rows) for i in range(2))
        ratios = [row[validator][0] / row[""][0] for row in rows]
        print(f"| {validator or 'none'} | {rate:,.0f} | {cpu:,.0f} | {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 6)
