#!/usr/bin/python3
"""What compaction costs: bench/compaction.py [--gb N] [--live PERCENT] [--rate N] [--dir FOLDER]

One partition with N GB of records of 1 KB, of which a tenth is the last one of its key. While producers write to the same partition, it
is compacted. Printed are the time that takes, the memory that the node needs for it, and how long producers wait for their
acknowledgements, with and without it. STREAMIT_BUILD says which programs are used.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, os.path.join(ROOT, "tests", "lib"))
import harness  # noqa: E402  (needs the path above)

SIZE, LIMIT_S = 1000, 600
NEVER = "86400000"


def command(node, *words):
    return [harness.CLI, "--server", node.server, "--json", *map(str, words)]


def run(node, *words):
    subprocess.run(command(node, *words), check=True, capture_output=True)


def anonymous_mb(node):
    with open(f"/proc/{node.process.pid}/status", encoding="ascii") as status:
        return next(int(line.split()[1]) / 1024 for line in status if line.startswith("RssAnon"))


def load(node, rate, keys, seconds, meanwhile=lambda: None):
    """The latencies of a load in ms, while something else is done."""
    words = command(node, "bench", "latency", "--topic", "t", "--rate", rate, "--keys", keys, "--size", SIZE, "--duration-s", seconds,
                    "--warm-up-ms", 1000, "--acks", "leader")
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        time.sleep(1)
        result = meanwhile()
        out = process.communicate()[0]
        if process.returncode != 0:
            raise SystemExit("the load has failed")
    return json.loads(out)["latency_ms"], result


def compact(node):
    """Let it begin, and wait for its end. Returns its line in the log and the memory that it has taken."""
    before = most = anonymous_mb(node)
    run(node, "alter-topic", "--name", "t", "--config", "min.compaction.lag.ms=0")
    end = time.monotonic() + LIMIT_S
    while time.monotonic() < end:
        most = max(most, anonymous_mb(node))
        for line in node.logs():
            if line["event"] == "compacted":
                return line, most - before
        time.sleep(0.05)
    raise SystemExit("the partition is not compacted")


def row(name, value):
    print(f"| {name} | {value} |")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gb", type=float, default=1)
    parser.add_argument("--live", type=float, default=10, help="percent of the records that stay")
    parser.add_argument("--rate", type=int, default=20000, help="records per second meanwhile")
    parser.add_argument("--seconds", type=int, default=40, help="of each load; longer than the compaction")
    parser.add_argument("--dir", help="where the data lies")
    args = parser.parse_args()
    records = int(args.gb * 1e9 / SIZE)
    keys = int(records * args.live / 100)
    with tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=args.dir) as folder:
        node = harness.Node(folder, sets=["broker.compaction_interval_ms=100"]).start()
        try:
            run(node, "create-topic", "--name", "t", "--partitions", 1, "--config", "cleanup.policy=compact", "--config",
                f"min.compaction.lag.ms={NEVER}")
            run(node, "bench", "produce", "--topic", "t", "--keys", keys, "--size", SIZE, "--count", records, "--acks", "leader")
            without, _ = load(node, args.rate, keys, args.seconds // 2)
            during, (line, memory) = load(node, args.rate, keys, args.seconds, lambda: compact(node))
        finally:
            node.kill()
    print(f"{line['records_removed']:,} records and {line['bytes_removed'] / 1e6:,.0f} MB were removed.\n")
    print("| what | figure |\n| --- | --- |")
    row("time", f"{line['took_ms'] / 1000:.1f} s")
    row("memory", f"{memory:.0f} MB")
    row("p99 of producers", f"{during['p99']:.2f} ms; {without['p99']:.2f} ms without compaction")


if __name__ == "__main__":
    main()
