#!/usr/bin/python3
"""A forwarded produce beside a direct one, and Consume beside a decoding fetch: bench/forwarding.py

It uses the folder `build`. The produce rows run on three nodes, with one replica and acks=leader. Node 2 advertises a closed port,
so libstreamit lets node 1 forward to it, and reaches node 3 directly. The figures are medians of alternating rounds.
"""

import json
import os
import queue
import statistics
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))
import cluster  # noqa: E402  (needs the path above)
import grpc_client  # noqa: E402
import harness  # noqa: E402
from grpc_client import pb  # noqa: E402

ROUNDS, VALUE_BYTES, CALLS, RECORDS = 7, 1024, 500, 200000


def compare(name, unit, ours, beside):
    pairs = [(ours(), beside()) for _ in range(ROUNDS)]
    ratios = sorted(a / b for a, b in pairs)
    a, b = (statistics.median(column) for column in zip(*pairs))
    print(f"{name}: {a:,.0f} beside {b:,.0f} {unit}: {statistics.median(ratios):.2f} x ({ratios[0]:.2f} to {ratios[-1]:.2f})", flush=True)


def bench(server, *words):
    command = [harness.CLI, "bench", *map(str, words), "--server", server, "--acks", "leader", "--size", str(VALUE_BYTES), "--json"]
    return json.loads(subprocess.run(command, check=True, capture_output=True, timeout=120).stdout)


def call_us(client, topic, records, metadata=()):
    """The median time of a unary Produce with plain records."""
    request = pb.ProduceRequest(acks=pb.ACKS_LEADER, partitions=[{"topic": topic, "records": [{"value": os.urandom(VALUE_BYTES)}] * records}])
    times = []
    for _ in range(CALLS):
        began = time.perf_counter()
        assert not client.api.Produce(request, metadata=metadata).partitions[0].HasField("error")
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e6


def produce(nodes):
    nodes[2].sets.append("plugins.transport_grpc.advertised_port=1")
    nodes.start()
    with grpc_client.Client(nodes[1]) as entry, grpc_client.Client(nodes[2]) as leader:
        harness.until("three nodes are up", lambda: all(node.events("node_joined") for node in nodes.running))
        led = {}
        for name in "abcdef":
            entry.create(name, config={"retention.bytes": str(256 << 20), "segment.bytes": str(64 << 20)})
            led[entry.api.DescribeTopic(pb.DescribeTopicRequest(name=name)).topic.partitions[0].leader] = name
        direct = [("x-routing", "client")]
        compare("Python, one record, p50", "us", lambda: call_us(entry, led[2], 1), lambda: call_us(leader, led[2], 1, direct))
        compare("Python, one record, p50, to the leader without x-routing", "us", lambda: call_us(leader, led[2], 1), lambda: call_us(leader, led[2], 1, direct))
        compare("Python, 100 records in a call", "records/s", lambda: 1e8 / call_us(entry, led[2], 100), lambda: 1e8 / call_us(leader, led[2], 100, direct))
    for name, unit, words, figure in (
            ("libstreamit, one record, p50", "us", ("latency", "--one-at-a-time", "--count", 4000), lambda result: result["latency_ms"]["p50"] * 1000),
            ("libstreamit, full speed", "records/s", ("produce", "--count", 4 * RECORDS), lambda result: result["records_per_s"])):
        compare(name, unit, *(lambda topic=led[i]: figure(bench(nodes[1].server, *words, "--topic", topic)) for i in (2, 3)))


def rate(read, *args):
    began = time.perf_counter()
    read(*args)
    return RECORDS / (time.perf_counter() - began)


def fetch_all(client):
    offset = 0
    while offset < RECORDS:
        row = client.fetch("t", 0, offset, decode=True)
        offset += sum(len(record.value) > 0 for record in row.records)


def stream_all(client):
    count, stream = 0, client.api.FetchStream(pb.FetchRequest(decode=True, partitions=[{"topic": "t"}]))
    while count < RECORDS:
        count += sum(len(record.value) > 0 for row in next(stream).partitions for record in row.records)
    stream.cancel()


def consume_all(client):
    count, requests = 0, queue.SimpleQueue()
    requests.put(pb.ConsumeRequest(group=f"g{time.monotonic_ns()}", topics=["t"]))
    for response in client.api.Consume(iter(requests.get, None)):
        count += sum(len(record.value) > 0 for record in response.records)
        requests.put(pb.ConsumeRequest(processed=response.id) if count < RECORDS else None)


def consume(node):
    with grpc_client.Client(node) as client:
        client.create("t")
        bench(node.server, "produce", "--topic", "t", "--count", RECORDS)
        consume_all(client)  # loads the coordinator
        for name, read in ("Fetch", fetch_all), ("FetchStream", stream_all):
            compare(f"Python, Consume beside {name}", "records/s", lambda: rate(consume_all, client), lambda read=read: rate(read, client))


def main():
    with tempfile.TemporaryDirectory() as folder:
        nodes, node = cluster.Cluster(folder, sets=cluster.PATIENT), harness.Node(folder, "single")
        try:
            produce(nodes)
        finally:
            nodes.close()
        try:
            consume(node.start())
        finally:
            node.kill()


if __name__ == "__main__":
    main()
