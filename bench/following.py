#!/usr/bin/python3
"""CPU time of a node for one append while one consumer follows many partitions: bench/following.py BUILD...

Each BUILD is a build folder. A Kafka client appends one record at a time to partition 0, and waits until the consumer has it.
The consumer follows 1 or 3,000 partitions, with a FetchStream or with Fetch; it uses a session if the node grants one.
The figures are medians of alternating rounds, in microseconds.
"""

import glob
import itertools
import os
import statistics
import sys
import tempfile

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))
import grpc_client  # noqa: E402  (needs the path above)
import harness  # noqa: E402
import kafka_wire  # noqa: E402

PARTITIONS, APPENDS, ROUNDS = 3000, 200, 3
APPENDS_WITHOUT_SESSION = 5  # this client is slow with long requests
BATCH = kafka_wire.batch([bytes(1000)])
WAIT = {"min_bytes": 1, "max_wait_ms": 500}


def cpu_us(node):
    return sum(int(harness.read(path).split()[0]) for path in glob.glob(f"/proc/{node.process.pid}/task/*/schedstat")) / 1000


def measure(node, appends, before, after):
    """Each append runs between `before` and `after`. The first one is not counted."""
    data = [{"name": "t", "partition_data": [{"index": 0, "records": BATCH}]}]
    with kafka_wire.Connection(node.kafka) as producer:
        for i in range(appends + 1):
            if i == 1:
                start = cpu_us(node)
            before()
            producer.call("Produce", 9, acks=1, timeout_ms=10000, topic_data=data)
            after()
        return (cpu_us(node) - start) / appends


def with_stream(node, count):
    with grpc_client.Client(node) as client:
        rows = [{"topic": "t", "partition": i, "offset": client.end("t", 0) if i == 0 else 0} for i in range(count)]
        stream = client.api.FetchStream(grpc_client.pb.FetchRequest(partitions=rows))
        return measure(node, APPENDS, lambda: None, lambda: next(stream))


def with_fetch(node, count):
    with grpc_client.Client(node) as client, kafka_wire.Connection(node.kafka) as wire:
        rows = [{"partition": i, "fetch_offset": client.end("t", 0) if i == 0 else 0, "partition_max_bytes": 1 << 20} for i in range(count)]
        session = wire.call("Fetch", 12, session_epoch=0, topics=[{"topic": "t", "partitions": rows}])["session_id"]
        epochs = itertools.count(1) if session else itertools.repeat(-1)

        def send():
            topics = [{"topic": "t", "partitions": rows[:1] if session else rows}]
            wire.send("Fetch", 12, session_id=session, session_epoch=next(epochs), topics=topics, **WAIT)

        def receive():
            rows[0]["fetch_offset"] = wire.receive()["responses"][0]["partitions"][0]["high_watermark"]
        return measure(node, APPENDS if session or count == 1 else APPENDS_WITHOUT_SESSION, send, receive)


def main():
    with tempfile.TemporaryDirectory() as folder:
        nodes, results = {}, {}
        try:
            for i, build in enumerate(sys.argv[1:]):
                node = nodes[build] = harness.Node(folder, f"node{i}", [f"broker.partitions_per_topic_max={PARTITIONS}"])
                node.daemon = os.path.join(os.path.abspath(build), "bin", "streamitd")
                with grpc_client.Client(node.start()) as client:
                    client.create("t", PARTITIONS)
            for _, build, consumer, count in itertools.product(range(ROUNDS), nodes, (with_stream, with_fetch), (1, PARTITIONS)):
                results.setdefault((build, consumer.__name__), {}).setdefault(count, []).append(consumer(nodes[build], count))
        finally:
            for node in nodes.values():
                node.kill()
    for (build, consumer), by_count in results.items():
        one, many = (statistics.median(times) for times in by_count.values())
        print(f"{build} {consumer}: {one:.0f} us with 1 partition, {many:.0f} us with {PARTITIONS}: {many / one:.2f} x")


if __name__ == "__main__":
    main()
