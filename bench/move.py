#!/usr/bin/python3
"""What moving a topic to another storage instance costs: bench/move.py [--mb N] [--rate N] [--dir FOLDER] [--to FOLDER]

One partition with N MB of records of 1 KB moves between two instances of storage_mmap. Printed are
  - its speed without a rate limit, against `cp` and a sync of the same files;
  - the p99 of a producer of that partition while it moves at the default rate, and without a move;
  - how long the switch holds appends, against the sync of a small append to a file.
STREAMIT_BUILD says which programs are used.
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

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, os.path.join(ROOT, "tests", "lib"))
import harness  # noqa: E402  (needs the path above)
from moves import RATE, add_disk  # noqa: E402

SIZE, RUNS = 1000, 3


def command(node, *words):
    return [harness.CLI, "--server", node.server, "--json", *map(str, words)]


def run(node, *words):
    subprocess.run(command(node, *words), check=True, capture_output=True)


def move(node):
    """Move the topic to the other instance. Returns the line of the log, when the old copy is gone."""
    done = len(node.events("replica_moved"))
    run(node, "alter-topic", "t", "--config", f"storage={'storage_mmap' if done % 2 else 'disk2'}")
    line = harness.until("the move ends", lambda: node.events("replica_moved")[done:])[0]
    node.wait_metric("streamit_replicas_to_move", 0)
    return line


def copy_s(source, target):
    os.sync()
    began = time.monotonic()
    subprocess.run(["cp", "-r", "--reflink=never", source, target], check=True)
    subprocess.run(["sync", target, *(os.path.join(target, name) for name in os.listdir(target))], check=True)
    took = time.monotonic() - began
    shutil.rmtree(target)
    os.sync()
    return took


def sync_ms(folder):
    times = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        for _ in range(50):
            file.write(bytes(64 << 10))
            began = time.monotonic()
            os.fsync(file.fileno())
            times.append((time.monotonic() - began) * 1000)
    return statistics.median(times)


def load(node, rate, seconds, moving):
    """The p99 of a load in ms, and the moves that ran one after the other meanwhile."""
    words = command(node, "bench", "latency", "--topic", "t", "--rate", rate, "--size", SIZE, "--duration-s", seconds, "--warm-up-ms", 500,
                    "--acks", "leader")
    lines = []
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        while moving and process.poll() is None:
            lines.append(move(node))
        out = process.communicate()[0]
    if process.returncode != 0:
        raise SystemExit("the load has failed")
    return json.loads(out)["latency_ms"]["p99"], lines[:-1] or lines  # the last one has ended without load


def row(name, value, ratio):
    print(f"| {name} | {value} | {ratio:.2f} x |")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mb", type=int, default=400)
    parser.add_argument("--rate", type=int, default=5000, help="records per second of the producer")
    parser.add_argument("--seconds", type=int, default=14, help="of the load with moves; half as long without")
    parser.add_argument("--dir", help="where the data folder is")
    parser.add_argument("--to", help="where the second instance is (default: as --dir)")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=args.dir) as folder, \
            tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=args.to or args.dir) as disk:
        node = add_disk(harness.Node(folder, sets=[f"plugins.disk2.folder={disk}"])).start()
        try:
            run(node, "create-topic", "t")
            run(node, "bench", "produce", "--topic", "t", "--size", SIZE, "--count", args.mb * 10**6 // SIZE, "--acks", "leader")
            run(node, "alter-topic", "--defaults", "--config", f"{RATE}={2**62}")
            copies, moves = [], []
            for _ in range(RUNS):
                copies.append(copy_s(node.partition_dir("t", 0), os.path.join(disk, "cp")))
                moves.append(move(node)["us"] / 1e6)
                move(node)
            run(node, "alter-topic", "--defaults", "--config", f"{RATE}=")
            os.sync()
            one_sync = sync_ms(disk)
            without, _ = load(node, args.rate, max(args.seconds // 2, 1), False)
            during, lines = load(node, args.rate, args.seconds, True)
        finally:
            node.kill()
    copied, moved = args.mb / statistics.median(copies), args.mb / statistics.median(moves)
    holds = [line["held_us"] / 1000 for line in lines]
    held = statistics.median(holds)
    print("| what | figure | ratio |\n| --- | --- | --- |")
    row("speed", f"{moved:.0f} MB/s; cp and sync: {copied:.0f} MB/s", moved / copied)
    row("p99 of a producer", f"{during:.2f} ms; without a move: {without:.2f} ms", during / without)
    row("appends are held", f"{held:.2f} ms, at most {max(holds):.2f} ms in {len(holds)} moves; one sync: {one_sync:.2f} ms",
        held / one_sync)


if __name__ == "__main__":
    main()
