#!/usr/bin/env tests/python
"""How evenly the threads of a node share its work: bench/threads.py [NETWORK_THREADS]

64 producers write batches of 16 KB to 96 partitions on three nodes, which have eight network threads by default. The
result is each thread's part of its node's CPU time. It needs no idle machine and few cores, and it says nothing about a
rate.
"""

import os
import pathlib
import subprocess
import sys
import tempfile

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))
import cluster  # needs the path above
import harness

BATCHES = 12800


def cpu_times(node):
    """Nanoseconds, by the name and id of each thread."""
    tasks = pathlib.Path(f"/proc/{node.process.pid}/task").iterdir()
    return {
        ((task / "comm").read_text().strip(), task.name): int((task / "schedstat").read_text().split()[0])
        for task in tasks
    }


def measure(nodes):
    def cli(command):
        subprocess.run(
            [os.path.join(harness.BUILD, "bin", "streamit"), "--server", nodes.servers, *command.split()],
            check=True,
            stdout=subprocess.DEVNULL,
        )

    cli("topic create --name t --partitions 96")
    before = {node: cpu_times(node) for node in nodes.running}
    cli(
        f"bench produce --topic t --clients 64 --producers 64 --size 16000 --batch-bytes 16384 --rate 2000 --count {BATCHES}"
    )

    for node, earlier in before.items():
        used = sorted(
            ((time - earlier.get(thread, 0), thread[0]) for thread, time in cpu_times(node).items()), reverse=True
        )
        total = sum(time for time, _ in used)
        print(
            f"node {node.id}: {total / 1e9:.2f} s;", ", ".join(f"{name} {time / total:.1%}" for time, name in used[:6])
        )


def main():
    os.environ["STREAMIT_TEST_NETWORK_THREADS"] = sys.argv[1] if len(sys.argv) > 1 else "8"
    with tempfile.TemporaryDirectory(prefix="streamit-bench-") as folder:
        nodes = cluster.Cluster(folder, sets=cluster.PATIENT)
        try:
            measure(nodes.start())
        finally:
            for node in nodes.running:
                node.kill()
            nodes.network.close()


if __name__ == "__main__":
    main()
