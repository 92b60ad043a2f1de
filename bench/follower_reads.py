#!/usr/bin/python3
"""Reads from followers, with three nodes in three racks and librdkafka: STREAMIT_BUILD=build bench/follower_reads.py

1. Three consumers read three partitions: first without racks, and then with one consumer in each rack. It prints the time
   from produce to consume, and the share of the fetched bytes that came from the consumer's own rack.
2. A follower is killed, or cut off from the other nodes. It prints the time until its consumer has a record that was written after that.

Debian's librdkafka 2.0.2 stays with a follower that was killed. To measure a current one, set PYTHONPATH=build/extra/pypi after `make test-extra`.
"""

import contextlib
import os
import statistics
import struct
import sys
import tempfile
import threading
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))
import cluster  # noqa: E402  (needs the path above)
import harness  # noqa: E402
import racks  # noqa: E402

NODES, ROUNDS, RECORDS, PAUSE_S = 3, 3, 450, 0.004  # records in one round
WAIT_S = 8
FETCH_BYTES = "streamit_fetch_bytes_total"


@contextlib.contextmanager
def new_cluster(**options):
    with tempfile.TemporaryDirectory() as folder, contextlib.closing(cluster.Cluster(folder, **options)) as brokers:
        yield brokers


def totals(brokers):
    return [sum(node.metric(name) for node in brokers.running) for name in (FETCH_BYTES, racks.FOLLOWER_BYTES)]


def latencies(producer, consumers):
    """One round, in ms. The first record of each partition shows that all consumers are ready."""
    times = []

    def read(consumer):
        for _ in range(RECORDS):
            (sent,) = struct.unpack_from("d", consumer.poll(WAIT_S).value())
            times.append(1000 * (time.monotonic() - sent))
    for partition in range(NODES):
        producer.produce("t", bytes(1000), partition=partition)
    for consumer in consumers:
        assert len(consumer.consume(NODES, WAIT_S)) == NODES
    threads = [threading.Thread(target=read, args=(consumer,)) for consumer in consumers]
    for thread in threads:
        thread.start()
    for i in range(RECORDS):
        producer.produce("t", struct.pack("d992x", time.monotonic()), partition=i % NODES)
        time.sleep(PAUSE_S)
    for thread, consumer in zip(threads, consumers):
        thread.join()
        consumer.close()
    producer.flush()
    return times


def steady(brokers):
    producer = racks.producer(racks.start(brokers, NODES)[0])
    times, fetched, from_followers = {False: [], True: []}, 0, 0
    for i, has_racks in enumerate([False] * ROUNDS + [True] * ROUNDS):
        before = totals(brokers)
        consumers = [racks.consumer(brokers, node if has_racks else None, NODES, i * (RECORDS // NODES + 1)) for node in brokers.running]
        times[has_racks] += latencies(producer, consumers)
        if has_racks:
            after = totals(brokers)
            fetched, from_followers = fetched + after[0] - before[0], from_followers + after[1] - before[1]
    # A follower serves only its own rack. One of the consumers of each partition is in the rack of its leader.
    print(f"bytes that stay in their rack: {from_followers / fetched + 1 / NODES:.1%}")
    for percent in (50, 99):
        leaders, nearest = (statistics.quantiles(each, n=100)[percent - 1] for each in times.values())
        print(f"p{percent} from produce to consume: {leaders:.2f} ms without racks, {nearest:.2f} ms with racks: {nearest / leaders:.2f} x")


def outage(brokers, what, fault):
    leader, *followers = racks.start(brokers)
    follower = next(node for node in followers if node.id != brokers.wait_formed()["controller"])
    producer, consumer = racks.producer(leader), racks.consumer(brokers, follower)

    def relay():
        producer.produce("t", b"value")
        return [message.value() for message in consumer.consume(1, WAIT_S)] == [b"value"]
    harness.until("the follower serves", lambda: relay() and follower.metric(racks.FOLLOWER_BYTES), WAIT_S)
    start = time.monotonic()
    fault(follower)
    outcome = "continues" if relay() else "still waits"
    print(f"the follower is {what}: its consumer {outcome} after {time.monotonic() - start:.2f} s")
    producer.flush()
    consumer.close()


def main():
    with new_cluster() as brokers:
        steady(brokers)
    with new_cluster() as brokers:
        outage(brokers, "killed", lambda node: node.kill())
    with new_cluster(proxied=True) as brokers:
        outage(brokers, "cut off", lambda node: brokers.cut(node.id))


if __name__ == "__main__":
    main()
