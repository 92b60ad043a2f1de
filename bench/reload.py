#!/usr/bin/python3
"""How long producers wait when a reload replaces their listeners, beside a restart of the node: bench/reload.py [ROUNDS].

One node, and on each wire an idempotent producer that sends a record every 2 ms with its default settings. In each round, a reload replaces both
listeners, the exporter and the assignment; then the node is restarted. The figure is the longest time from the send of a record to its
acknowledgement. STREAMIT_BUILD says which programs are used.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time

import confluent_kafka

import measure

import harness  # in the path since measure was imported

RATE, SECONDS = 500, 2
STANDALONE = harness.read(harness.CONFIG).decode()
OTHER = STANDALONE.replace('"coordinator_sticky"', '"coordinator_range"').replace("coordinator_sticky: { };", "")
OTHER = OTHER.replace("metrics_prom: {", "metrics_prom: { queries_max = 99;")
OTHER = OTHER.replace("transport_grpc: {", "transport_grpc: { gather_us = 499;").replace("transport_kafka: {", "transport_kafka: { gather_us = 499;")


def cli(node, *words):
    return subprocess.Popen([harness.CLI, "--server", node.server, "--json", *map(str, words)], stdout=subprocess.PIPE, stdin=subprocess.DEVNULL)


def result(process):
    out = process.communicate(timeout=60)[0]
    if process.returncode != 0:
        raise measure.Failure(f"{process.args} failed")
    return json.loads(out.splitlines()[-1])


def longest_waits(node, action):
    """Run `action` in the middle of a load. Returns the longest wait in ms on gRPC and on Kafka's protocol."""
    waits, reports = [], []
    kafka = confluent_kafka.Producer({"bootstrap.servers": node.kafka, "enable.idempotence": True, "log_level": 0})
    kafka.produce("t", b"x")
    kafka.flush(30)
    grpc = cli(node, "produce", "t", "--size", 100, "--rate", RATE, "--duration-s", SECONDS)

    def report(error, message):
        reports.append(error)
        waits.append(message.latency() * 1000)

    def produce():
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            kafka.produce("t", b"x" * 100, on_delivery=report)
            kafka.poll(0)
            time.sleep(1 / RATE)
    producing = threading.Thread(target=produce)
    producing.start()
    time.sleep(0.7)
    action()  # on this thread, because a node ends with the thread that has started it
    producing.join()
    if kafka.flush(30) > 0 or any(reports):
        raise measure.Failure("a Kafka record has failed")
    return result(grpc)["latency_ms"]["max"], max(waits)


def main(rounds):
    with tempfile.TemporaryDirectory() as folder:
        config = os.path.join(folder, "node.cfg")

        def write(text):
            with open(config, "w", encoding="utf-8") as file:
                file.write(text)
        write(STANDALONE)
        node = harness.Node(folder, sets=[harness.fixed_port()], config=config)
        node.kafka_options["port"] = harness.reserve_port()
        node.start()
        try:
            result(cli(node, "create-topic", "t"))
            rows = []
            for number in range(rounds):
                write(STANDALONE if number % 2 else OTHER)
                rows.append([longest_waits(node, action) for action in (lambda: result(cli(node, "reload")), node.restart, lambda: None)])
        finally:
            node.kill()
    print(f"longest wait in ms, median of {rounds} rounds; {RATE} records/s of 100 bytes on each wire\n")
    print("| client | undisturbed | reload | restart | reload / restart (least to most) |\n| --- | --- | --- | --- | --- |")
    for wire, name in enumerate(["libstreamit", "librdkafka"]):
        reload, restart, calm = (statistics.median(row[kind][wire] for row in rows) for kind in range(3))
        ratios = [row[0][wire] / row[1][wire] for row in rows]
        print(f"| {name} | {calm:.1f} | {reload:.1f} | {restart:.1f} | {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 7)
