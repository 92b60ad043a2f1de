#!/usr/bin/python3
"""How fast a cluster takes records: bench/replicated.py [OPTIONS].

Three brokers and a producer share this machine. Records of 1 KB go to six partitions with three replicas each, with acks=quorum: at 20,000/s
with flush.policy onroll and commit, open loop, and at an unlimited rate. Then a follower that is 1 GB behind catches up while the leaders take
20,000 records/s. STREAMIT_BUILD says which programs are used. With --write the table goes into docs/benchmarks.md, between its marks.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

import measure
import table
from rows import RECORD
from run import top_symbols

import harness  # in the path since measure was imported
from cluster import Cluster

PARTITIONS, REPLICAS, SIZE, RATE = 6, 3, 1024, 20000
BEHIND = 1_000_000  # records
BEGIN, END = "<!-- replicated: written by bench/replicated.py -->", "<!-- end of replicated -->"
HEAD = ["load", "median", "lowest .. highest", "target", "met", "p50, p95, p99, p99.9 in ms", "CPU of the brokers"]

# Name, flush.policy, records per second, seconds; what is judged, its target.
ROWS = (
    ("latency", "onroll", RATE, 10, "p99", 3.0),
    ("commit", "commit", RATE, 10, "p99", 10.0),
    ("unlimited", "onroll", 0, 10, "MB/s", 350.0),
    ("catch-up", "onroll", RATE, 10, "MB/s", 200.0),
)


def catch_up(cluster, topic, command):
    """Start the stopped node under load. @return the summary of that load, with the rate at which the node copied what it had missed"""
    producer = harness.spawn(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    begin = time.monotonic()
    cluster.start(REPLICAS)
    while not (rows := cluster.partitions(topic)) or any(len(row["isr"]) < REPLICAS for row in rows):
        if time.monotonic() > begin + measure.RUN_S:
            raise measure.Failure("the follower does not catch up")
        time.sleep(0.2)  # each look starts a process
    seconds = time.monotonic() - begin
    result = json.loads(measure.finish(producer, command).splitlines()[-1])
    return {**result, "mb_per_s": BEHIND * SIZE / 1e6 / seconds, "bytes": result["bytes"] + BEHIND * SIZE}


def load(cluster, name, number, policy, rate, seconds, perf=None):
    """@param perf  file for a profile of the whole machine
    @return the summary of one load, with the CPU seconds of the brokers for each GB"""
    topic = f"{name}-{number}"
    assert cluster.ask("create-topic", "--name", topic, "--partitions", PARTITIONS, "--replication", REPLICAS, "--config",
                       f"flush.policy={policy}"), "create-topic failed"
    cluster.wait_in_sync(topic)
    args = [harness.CLI, "--server", cluster.servers, "--json", "produce", "--topic", topic, "--size", SIZE, "--acks", "quorum"]
    if name == "catch-up":
        cluster[REPLICAS].stop()
        measure.run_json([*map(str, args), "--count", str(BEHIND)])
    args += ["--rate", rate] if rate else []
    measure.run_json([*map(str, args), "--duration-s", "1"])  # connections, segments
    os.sync()
    measure.raw("raw_write", cluster.folder, REPLICAS * SIZE * (rate or 300000) * min(seconds, 3))  # memory at hand: README.md
    cpu = sum(measure.cpu_s(node.process.pid) for node in cluster.running)
    command = [*([*RECORD, perf, "-a", "--"] if perf else []), *map(str, args), "--duration-s", str(seconds)]
    result = catch_up(cluster, topic, command) if name == "catch-up" else measure.run_json(command)
    cpu = sum(measure.cpu_s(node.process.pid) for node in cluster.running) - cpu
    if result["errors"]:
        raise measure.Failure(f"{result['errors']} records failed")
    result["cpu_s_per_gb"] = cpu / (result["bytes"] / 1e9)
    cluster.ask("delete-topic", "--name", topic)
    return result


def row_of(results, name, policy, rate, what, target):
    values = [result["mb_per_s"] if what == "MB/s" else result["latency_ms"][what] for result in results]
    value = statistics.median(values)
    unit, sign = ("MB/s", ">=") if what == "MB/s" else ("ms", "<=")
    met = value >= target if what == "MB/s" else value <= target
    latency = [statistics.median(result["latency_ms"][p] for result in results) for p in ("p50", "p95", "p99", "p999")]
    cpu = statistics.median(result["cpu_s_per_gb"] for result in results)
    title = ("a follower 1 GB behind catches up, at " if name == "catch-up" else "") + (f"{rate:,} records/s" if rate else "unlimited rate")
    return [f"{title}, {policy}", f"{what if unit == 'ms' else ''} {table.number(value)} {unit}".strip(),
            f"{table.number(min(values))} .. {table.number(max(values))}", f"{sign} {target:g} {unit}", "yes" if met else "NO",
            ", ".join(f"{ms:.1f}" for ms in latency), f"{cpu:.1f} s for each GB"]


def main():
    parser = argparse.ArgumentParser(description="How fast a cluster takes records.")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, help="of each load (default: 10)")
    parser.add_argument("--only", action="append", metavar="NAME", help="one load: " + ", ".join(row[0] for row in ROWS))
    parser.add_argument("--dir", help="folder on the disk in question")
    parser.add_argument("--profile", action="store_true", help="each load once more under perf (root)")
    parser.add_argument("--write", action="store_true", help="into docs/benchmarks.md")
    options = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="streamit-bench-", dir=options.dir)
    chosen = [row for row in ROWS if not options.only or row[0] in options.only]
    facts, before, own, begin = measure.machine(folder), measure.busy_s(), measure.own_s(), time.monotonic()
    results, profiles, perf = {row[0]: [] for row in chosen}, [], os.path.join(folder, "perf.data")
    try:
        cluster = Cluster(folder).start()
        cluster.wait_formed()
        for number in range(options.rounds):
            for name, policy, rate, seconds, _, _ in chosen:
                results[name].append(load(cluster, name, number, policy, rate, options.seconds or seconds))
                print(f"{name}: {results[name][-1]}", file=sys.stderr, flush=True)
        for name, policy, rate, seconds, _, _ in chosen if options.profile else []:
            load(cluster, name, options.rounds, policy, rate, options.seconds or seconds, perf)
            profiles.append([name, ", ".join(top_symbols(perf))])
        cluster.close()
    except (measure.Failure, AssertionError, OSError) as error:
        sys.exit(f"bench: {error}")
    finally:
        harness._kill_all()
        shutil.rmtree(folder, ignore_errors=True)
    others, stolen = measure.others_share(before, measure.own_s() - own, time.monotonic() - begin)
    facts += [("noise", f"others used {others:.0f} % of the cores meanwhile, the hypervisor took {stolen:.0f} %")]
    rows = [row_of(results[name], name, policy, rate, what, target) for name, policy, rate, _, what, target in chosen]
    text = "\n\n".join([BEGIN, "## Replicated records", "Written by `bench/replicated.py --write`: three brokers and the producer share this "
                        f"machine. Records of {SIZE} bytes, {PARTITIONS} partitions, {REPLICAS} replicas, acks=quorum, batches of 1 MiB at most.",
                        table.markdown([list(fact) for fact in facts], ["", ""]), table.markdown(rows, HEAD),
                        *([table.markdown(profiles, ["load", "symbols with the most samples, whole machine"])] if profiles else []), END]) + "\n"
    print(text)
    if options.write:
        measure.write_section(text)


if __name__ == "__main__":
    main()
