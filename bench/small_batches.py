#!/usr/bin/env tests/python
"""Instructions that nodes execute for a small Kafka batch: bench/small_batches.py OLD NEW [--keep FOLDER]

A batch has one record of 1 KB, and is produced, replicated and fetched, on one node and on three. In each round, each
of 100 partitions gets one batch in a request of its own, as librdkafka sends them, and one Fetch to each leader reads
them. The nodes run under callgrind, which counts only user space. On three nodes, the count varies by a few percent
with the number of batches that a follower fetches at once. Needs valgrind.
"""

import argparse
import contextlib
import glob
import os
import re
import shutil
import subprocess
import tempfile
import time

from measure import harness

import cluster
import kafka_wire
import record_batch

PARTITIONS, WARM_UP, ROUNDS = 100, 3, 40
BATCH = record_batch.encode([record_batch.Record(value=b"x" * 1000, timestamp=int(time.time() * 1000))])


def run_round(leaders, offset):
    """`leaders` maps the connection to each node to the partitions that it leads."""
    for wire, partitions in leaders.items():
        topics = [{"name": "t", "partition_data": [{"index": each, "records": BATCH}]} for each in partitions]
        frames = [wire.frame("Produce", 9, acks=-1, timeout_ms=60000, topic_data=[each]) for each in topics]
        wire.socket.sendall(b"".join(frames))
        for _ in partitions:
            assert wire.receive()["responses"][0]["partition_responses"][0]["base_offset"] == offset

        wanted = [{"partition": each, "fetch_offset": offset, "partition_max_bytes": 1 << 20} for each in partitions]
        answer = wire.call("Fetch", 12, topics=[{"topic": "t", "partitions": wanted}])
        assert [len(each["records"]) for each in answer["responses"][0]["partitions"]] == [len(BATCH)] * len(wanted)


def connect(nodes, stack):
    """Create the topic, and return the argument of run_round."""
    wires = {node.kafka: stack.enter_context(kafka_wire.Connection(node.kafka)) for node in nodes}
    first = wires[nodes[0].kafka]

    def leaders():
        topic = {"name": "t", "num_partitions": PARTITIONS, "replication_factor": len(nodes)}
        first.call("CreateTopics", 6, topics=[topic], timeout_ms=60000)
        answer = first.call("Metadata", 9, topics=[{"name": "t"}], allow_auto_topic_creation=False)
        rows = [row for row in answer["topics"][0]["partitions"] if len(row["isr_nodes"]) == len(nodes)]
        return len(rows) == PARTITIONS and {
            wire: [row["partition_index"] for row in rows if row["leader_id"] == node_id]
            for node_id, wire in enumerate(wires.values(), 1)
        }

    return harness.until("all replicas are in sync", leaders)


def control(nodes, command):
    subprocess.run(
        ["callgrind_control", command, *(str(n.process.pid) for n in nodes)], check=True, capture_output=True
    )


def measure(build, replicated, policy, keep=None):
    """The instructions of all nodes together, for one batch."""
    with tempfile.TemporaryDirectory(prefix="streamit-bench-") as folder, contextlib.ExitStack() as stack:
        three = cluster.Cluster(folder, sets=cluster.PATIENT) if replicated else None
        nodes = list(three.nodes.values()) if three else [harness.Node(folder)]
        for node in nodes:
            node.sets = [*node.sets, f"broker.flush_policy={policy}"]
            node.daemon = os.path.join(build, "bin", "streamitd")
            node.prefix = ["valgrind", "-q", "--tool=callgrind", f"--callgrind-out-file={folder}/{node.name}.counts"]
            stack.callback(node.start(wait=False).stop)
        for node in nodes:
            node.wait_ready()
        if three:
            three.wait_formed()

        leaders = connect(nodes, stack)
        for offset in range(WARM_UP + ROUNDS):
            if offset == WARM_UP:
                control(nodes, "--zero")
            run_round(leaders, offset)
        control(nodes, "--dump")

        total = 0
        for path in glob.glob(f"{folder}/*.counts.1"):
            with open(path, encoding="utf-8") as file:
                total += int(re.search(r"^summary: (\d+)", file.read(), re.M).group(1))
            if keep:
                shutil.copy(path, keep)
        return total / ROUNDS / PARTITIONS


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("old", help="a build folder or an installation")
    parser.add_argument("new", help="another one")
    parser.add_argument("--keep", metavar="FOLDER", help="where to copy the profiles of NEW, for callgrind_annotate")
    parser.add_argument("--policy", default="onroll", help="flush.policy in both builds (default: %(default)s)")
    args = parser.parse_args()

    for name, replicated in ("one node", False), ("three nodes", True):
        old = measure(args.old, replicated, args.policy)
        new = measure(args.new, replicated, args.policy, args.keep)
        print(f"{name}: {old:,.0f} -> {new:,.0f} instructions for a batch, ratio {new / old:.3f}", flush=True)


if __name__ == "__main__":
    main()
