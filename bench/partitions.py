#!/usr/bin/env tests/python
"""How long many partitions are without a leader after one of three brokers was killed, and what they cost while nothing
happens.

    STREAMIT_BUILD=build bench/partitions.py [--topics N] [--partitions N] [--rounds N] [--dir FOLDER] [--keep]
    [--write]

Each partition has three replicas and a record. Columns:

    elected    from the kill until the state of the cluster names a leader for every partition
    serving    until a client that starts at the kill was told by the leader of each partition that it takes appends;
               `before` is the same without a kill
    in sync    from the restart of the broker until all replicas are in sync
    idle       CPU of the busiest broker, in percent of a core; memory: MB that are anonymous

With --write the table goes into BUILD/RESULTS.md, between its marks.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, os.path.join(ROOT, "tests", "lib"))
import harness  # needs the path above
import measure
import table
from cluster import Cluster

LIMIT_S = 300
BEGIN, END = "<!-- partitions: written by bench/partitions.py -->", "<!-- end of partitions -->"
# Column, title, unit.
ROWS = (
    ("idle", "idle: CPU of the busiest broker", "% of a core"),
    ("memory", "idle: anonymous memory of the largest broker", "MB"),
    ("elected", "kill -9 of a broker: all partitions have a leader", "s"),
    ("serving", "a new client has reached the leader of each partition", "s"),
    ("before", "the same without a kill", "s"),
    ("in sync", "restart of the broker: all replicas are in sync", "s"),
)


def fill(cluster, args, *how):
    """Seconds that bench/fill.c needs."""
    program = os.path.join(harness.BUILD, "bench", "fill")
    begin = time.monotonic()
    subprocess.run(
        [program, cluster.servers, str(args.topics), str(args.partitions), *how], check=True, stdout=subprocess.DEVNULL
    )
    return time.monotonic() - begin


def metric(node, name):
    with urllib.request.urlopen(f"http://{node.http}/metrics", timeout=10) as answer:
        return float(re.search(rf"^{name}(?:{{.*}})? (\S+)$", answer.read().decode(), re.MULTILINE)[1])


def leaderless(node, before, begin):
    """Seconds from `begin` until `node` knows a new leader for each partition of a killed node. `before`: elections
    until the kill."""
    while metric(node, "streamit_cluster_elections_total") == before or metric(
        node, "streamit_cluster_partitions_leaderless"
    ):
        if time.monotonic() > begin + LIMIT_S:
            raise SystemExit("there are partitions without a leader")
        time.sleep(0.005)
    return time.monotonic() - begin


def in_sync(cluster):
    begin = time.monotonic()
    harness.until(
        "all replicas are in sync",
        lambda: (cluster.ask("cluster", "describe") or {"partitions": {"under_replicated": 1}})["partitions"][
            "under_replicated"
        ]
        == 0,
        LIMIT_S,
    )
    return time.monotonic() - begin


def play(cluster, args, victim):
    row = {"before": fill(cluster, args, "await")}
    row["idle"] = max(measure.idle_cpu_pct(node.process.pid, args.idle_s) for node in cluster.running)
    row["memory"] = max(measure.anonymous_mb(node.process.pid) for node in cluster.running)
    other = next(node for node in cluster.running if node is not victim)
    before, begin = metric(other, "streamit_cluster_elections_total"), time.monotonic()
    victim.kill()
    watch = threading.Thread(target=lambda: row.update(elected=leaderless(other, before, begin)))
    watch.start()
    row["serving"] = fill(cluster, args, "await")
    watch.join()
    victim.start()
    row["in sync"] = in_sync(cluster)
    cluster.ask("topic", "elect-leaders")
    return row


def section(rounds, args, folder):
    lines = [table.lines(table.Row(title, unit, name), rounds, {})[0][:3] for name, title, unit in ROWS]
    return (
        "\n\n".join(
            [
                BEGIN,
                "## Many replicated partitions",
                f"Written by `bench/partitions.py --write`: {args.topics * args.partitions:,} partitions with 3 replicas. Three brokers and "
                "the client share this machine.",
                table.markdown([list(fact) for fact in measure.machine(folder)], ["", ""]),
                table.markdown(lines, table.HEAD[:3]),
                END,
            ]
        )
        + "\n"
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--topics", type=int, default=100)
    parser.add_argument("--partitions", type=int, default=100, help="of each topic")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--idle-s", type=float, default=3)
    parser.add_argument("--dir", help="where the data folders are made")
    parser.add_argument("--keep", action="store_true", help="keep the folders, for their logs")
    parser.add_argument("--write", action="store_true", help="into BUILD/RESULTS.md")
    args = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="partitions.", dir=args.dir)
    cluster = Cluster(folder)
    try:
        cluster.start().wait_formed()
        print(f"created in {fill(cluster, args, 'create', '3'):.1f} s", file=sys.stderr)
        in_sync(cluster)
        rows = []
        for i in range(args.rounds):
            rows.append(play(cluster, args, cluster[i % 3 + 1]))
            print("  ".join(f"{name} {value:.2f}" for name, value in rows[-1].items()), flush=True)
        text = section(rows, args, folder)
        print(text)
        if args.write:
            measure.write_section(text)
    finally:
        cluster.close()
        if not args.keep:
            subprocess.run(["rm", "-rf", folder], check=True)
        else:
            print(folder)


if __name__ == "__main__":
    main()
