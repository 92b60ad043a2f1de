#!/usr/bin/env tests/python
"""Kafka's own ProducerPerformance and EndToEndLatency, with lz4, against one node of StreamIt and of Kafka.

    bench/run.py BUILD --rows kafka-tools      measure, and print the commands
    bench/kafka_tools.py FOLDER                write the two files that the commands read, to repeat them by hand

The tools run in one JVM that stays warm, so a run by hand needs more records for the same figures. EndToEndLatency
makes its own values, which are not JSON. It cuts its percentiles to whole milliseconds, so only its mean is shown.
"""

import argparse
import dataclasses
import functools
import json
import os
import random
import uuid
from pathlib import Path

import peers
from measure import Skipped
from table import Group, Limit, Row

PLAYERS = ("wire", "wire_slow", "kafka")
TOPIC, PARTITIONS, ROUNDS = "orders", 6, 5
RECORDS_FILE, CONFIG_FILE = "orders.json", "lz4.properties"
RECORD_BYTES = 400  # about the mean of order()
ORDERS = 10_000  # with fewer, a batch would repeat records and compress better than real data
SCRIPTS = {"ProducerPerformance": "kafka-producer-perf-test.sh", "EndToEndLatency": "kafka-e2e-latency.sh"}


@dataclasses.dataclass(frozen=True)
class Command:
    tool: str
    count: int
    options: str

    def arguments(self, server):
        common = f"--bootstrap-server {server} --topic {TOPIC} --command-config {CONFIG_FILE}"
        return f"{common} --num-records {self.count} {self.options}"

    def shell_line(self):
        return f"{SCRIPTS[self.tool]} {self.arguments('HOST:PORT')}"


FULL_SPEED = Command("ProducerPerformance", 600_000, f"--payload-file {RECORDS_FILE} --throughput -1")
PACED = Command("ProducerPerformance", 60_000, f"--payload-file {RECORDS_FILE} --throughput 20000")
END_TO_END = Command("EndToEndLatency", 3_000, f"--producer-acks all --record-size {RECORD_BYTES}")
COMMANDS = (FULL_SPEED, PACED, END_TO_END)


def order(rng):
    customer = rng.randrange(1_000_000)
    return {
        "id": str(uuid.UUID(int=rng.getrandbits(128))),
        "created_ms": 1_800_000_000_000 + rng.randrange(86_400_000),
        "status": rng.choice(["created", "paid", "shipped", "returned"]),
        "customer": {"id": customer, "email": f"user{customer}@example.com", "country": rng.choice(["BR", "DE", "JP"])},
        "items": [
            {"sku": f"SKU-{rng.randrange(100_000)}", "quantity": rng.randint(1, 5), "cents": rng.randrange(20_000)}
            for _ in range(rng.randint(1, 7))
        ],
    }


def write_files(folder):
    rng = random.Random(1)
    os.makedirs(folder, exist_ok=True)
    Path(folder, RECORDS_FILE).write_text("".join(json.dumps(order(rng)) + "\n" for _ in range(ORDERS)))
    Path(folder, CONFIG_FILE).write_text("compression.type=lz4\n")


def run_tool(bench, servers, command):
    """Returns the figures that the tool prints, and the server's CPU time for each record."""
    if bench.plan.quick:
        command = dataclasses.replace(command, count=command.count // 50)
    words = [
        os.path.join(bench.folder, word) if word in (RECORDS_FILE, CONFIG_FILE) else word
        for word in command.arguments(servers.bootstrap).split()
    ]

    before = servers.cpu_s()
    text = bench.java.ask(f"org.apache.kafka.tools.{command.tool}", *words)
    cpu_us = (servers.cpu_s() - before) / command.count * 1e6

    if command.tool == "EndToEndLatency":
        return {"mean": peers.found(r"^Avg latency: ([\d.]+) ms", text)}

    # The tool counts only acknowledged records, and only its last line has percentiles.
    total = rf"^{command.count} records sent(?=.*99th).*, ([\d.]+) "
    units = {"rate": "records/sec", "mean": "ms avg latency", "p99": "ms 99th"}
    return {"cpu_us": cpu_us, **{name: peers.found(total + unit, text) for name, unit in units.items()}}


@functools.cache
def warm_up(bench, servers):
    """Once for each server. The topic stays, because its deletion would disturb the next load."""
    write_files(bench.folder)
    servers.create(TOPIC, PARTITIONS)

    def each_command():
        for command in COMMANDS:
            run_tool(bench, servers, command)

    if bench.plan.quick:
        each_command()
    else:
        servers.warm_up(each_command)


def one_round(command, bench):
    try:
        systems = {"kafka": bench.kafka(warm=False), "wire": bench.streamit(), "wire_slow": bench.servers("wire_slow")}
    except Skipped as why:
        bench.skipped.update(dict.fromkeys(PLAYERS, str(why)))
        raise

    # All come before the first measurement, because Kafka's long warm-up also warms the tools.
    for servers in systems.values():
        warm_up(bench, servers)

    def play(player):
        bench.prepare(bench.plan.disk_bytes if bench.plan.quick else command.count * RECORD_BYTES)
        with bench.watch(player):
            bench.put(player, **run_tool(bench, systems[player], command))

    bench.in_turns(PLAYERS, play)


def group(name, title, command, *figures):
    settings = f"`{command.shell_line()}`; one node, {PARTITIONS} partitions; `bench/kafka_tools.py .` writes the files"
    rows = tuple(
        Row(f"{command.tool}, {title}: {what}", unit, f"wire.{value}", (Limit("Kafka", f"kafka.{value}"),))
        for what, unit, value in figures
    )
    return Group(name, functools.partial(one_round, command), ROUNDS, settings, rows)


CPU, MEAN = ("server CPU per record", "us", "cpu_us"), ("mean latency", "ms", "mean")
GROUPS = (
    group("tools-throughput", "JSON, lz4, full speed", FULL_SPEED, ("throughput", "records/s", "rate"), CPU),
    group("tools-paced", "JSON, lz4, 20,000 records/s", PACED, MEAN, ("p99", "ms", "p99"), CPU),
    group("tools-end-to-end", "lz4", END_TO_END, MEAN),
)

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", help=f"where to write {RECORDS_FILE} and {CONFIG_FILE}")
    write_files(parser.parse_args().folder)
