#!/usr/bin/env tests/python
"""What an automatic repair costs a live topic: bench/repair.py BUILD [--dir FOLDER] [--mb N] [--rate BYTES_PER_S]

One of four nodes is killed. The other three have the live topic, and replace the replicas of a large one. Printed are
the p99 of the live topic from produce to consume, before and during the copying, and the duration and rate of the
repair. Each round has a new cluster.
"""

import argparse
import contextlib
import multiprocessing
import os
import statistics
import sys
import tempfile
import time

import confluent_kafka

if __name__ == "__main__" and len(sys.argv) > 1 and not sys.argv[1].startswith("-"):
    os.environ["STREAMIT_BUILD"] = os.path.abspath(sys.argv.pop(1))  # the harness looks for the programs there

from catch_up import ALONE_S, WAIT_S, live_p99, new_consumer
from measure import harness

from cluster import Cluster

PARTITIONS, SIZE = 16, 100000
DEAD, REPAIR_AFTER_S, REPAIR_S_MAX, POLL_S = 4, 3 * ALONE_S, 600, 0.2


def wait_repaired(server, limit_s):
    """Poll until the dead node has no replica. Returns false after `limit_s`."""
    client, end = confluent_kafka.Producer({"bootstrap.servers": server}), time.monotonic() + limit_s
    while time.monotonic() < end:
        partitions = client.list_topics("history", WAIT_S).topics["history"].partitions
        if partitions and not any(DEAD in each.replicas for each in partitions.values()):
            return True
        time.sleep(POLL_S)
    return False


def fill(cluster, mb):
    """Create both topics. Returns the MB on the node that will die."""
    assert cluster.ask("topic", "create", "live", "--partitions", 1)
    assert DEAD not in cluster.wait_in_sync("live")[0]["replicas"]
    assert cluster.ask("topic", "create", "history", "--partitions", PARTITIONS)

    producer, value = confluent_kafka.Producer({"bootstrap.servers": cluster.kafka}), os.urandom(SIZE)
    for _ in range(mb * 10**6 // SIZE // PARTITIONS):
        for partition in range(PARTITIONS):
            producer.produce("history", value, partition=partition)
        assert producer.flush(WAIT_S) == 0

    os.sync()
    return sum(mb / PARTITIONS for row in cluster.wait_in_sync("history") if DEAD in row["replicas"])


def compare(cluster, pool, args):
    lost_mb = fill(cluster, args.mb)
    if args.rate:
        assert cluster.ask("topic", "reassign", "--rate", args.rate) is not None

    controller = cluster[cluster.ask("cluster", "describe")["controller"]]
    cluster[DEAD].kill()
    controller.wait_log("node_fenced")

    server = controller.kafka
    producer = confluent_kafka.Producer({"bootstrap.servers": server, "linger.ms": 0, "socket.nagle.disable": True})
    with contextlib.closing(new_consumer(server, "live", 1)) as consumer:
        producer.produce("live", b"first", partition=0)
        assert consumer.poll(WAIT_S).value() == b"first"

        # Both measurements include the cost of polling.
        alone = live_p99(producer, consumer, pool.apply_async(wait_repaired, [server, ALONE_S]))
        assert not controller.events("automatic_move_started"), "the repair has begun too early"
        harness.until("the repair begins", lambda: controller.events("automatic_move_started"))

        began, job = time.monotonic(), pool.apply_async(wait_repaired, [server, REPAIR_S_MAX])
        during = live_p99(producer, consumer, job)
        took_s = time.monotonic() - began

    assert job.get(), "the repair does not end"
    producer.flush(WAIT_S)
    return alone, during, during / alone, took_s, lost_mb / took_s


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--dir", help="where the data folders are created")
    parser.add_argument("--mb", type=int, default=1000, help="size of the large topic (default: 1000)")
    parser.add_argument("--rate", type=int, help="the limit of `reassign --rate` (default: none)")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    args = parser.parse_args()

    rounds = []
    with multiprocessing.get_context("fork").Pool(1) as pool:
        for _ in range(args.rounds):
            with tempfile.TemporaryDirectory(dir=args.dir) as folder:
                cluster = Cluster(folder, sets=[f"broker.repair_after_ms={REPAIR_AFTER_S}s"])
                with contextlib.closing(cluster):
                    cluster.start().wait_voters()
                    cluster.add(DEAD).start()
                    cluster.wait_formed()
                    rounds.append(compare(cluster, pool, args))

    names = "p99 before, ms", "p99 during the repair, ms", "ratio", "repair, s", "repair, MB/s"
    for name, values in zip(names, zip(*rounds)):
        print(f"{name:30}{statistics.median(values):8.1f}  ({min(values):.1f} to {max(values):.1f})")


if __name__ == "__main__":
    main()
