#!/usr/bin/python3
"""streamit-mirror against MirrorMaker 2, and the cost of a condition: bench/mirror.py [--mb N] [--appends N] [--dir FOLDER]

Both programs copy N MB of incompressible records of 1 KB, in four partitions, from one Kafka broker into one node. Printed are
  - the rate while the last four fifths arrive, so that the start of a JVM does not count;
  - the largest resident memory; MirrorMaker has the heap options of its start script;
  - the records at another offset. The source has deleted its first records, as retention does;
  - the p50 of appends of one record, with and without a condition in turn. The client is Python with requests that are encoded before.
STREAMIT_BUILD says which programs are used. --mb 0 measures only the appends.
"""

import argparse
import contextlib
import os
import statistics
import subprocess
import tempfile
import time

import measure
import peers
from measure import harness, kafka_java

import confluent_kafka
import grpc_client  # in the path since measure was imported
import kafka_wire
import mirrors
import record_batch

SIZE, PARTITIONS, DELETED = 1000, 4, 10
MIRROR_MAKER = """
clusters = a, b
a.bootstrap.servers = {}
b.bootstrap.servers = {}
a->b.enabled = true
a->b.topics = t
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
emit.heartbeats.enabled = false
emit.checkpoints.enabled = false
sync.topic.acls.enabled = false
tasks.max = 2
b.producer.batch.size = 524288
""" + "".join(f"{name}replication.factor = 1\n" for name in ("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.",
                                                             "offset.storage.", "status.storage.", "config.storage."))


def fill(kafka, count):
    """Write `count` records that stay. The key of each is its offset."""
    kafka.create("t", PARTITIONS)
    producer = confluent_kafka.Producer({"bootstrap.servers": kafka.bootstrap, "enable.idempotence": True, "linger.ms": 50})
    values = [os.urandom(SIZE) for _ in range(1000)]
    for offset in range(DELETED + count // PARTITIONS):
        for partition in range(PARTITIONS):
            producer.produce("t", values[offset % len(values)], str(offset), partition)
        if offset % 10000 == 0:
            producer.flush()
    producer.flush()
    rows = [{"partition_index": partition, "offset": DELETED} for partition in range(PARTITIONS)]
    mirrors.call(kafka.bootstrap, "DeleteRecords", 1, timeout_ms=60000, topics=[{"name": "t", "partitions": rows}])


def stored(wire):
    """The number of offsets in the copy."""
    def total(timestamp):
        rows = [{"partition_index": partition, "timestamp": timestamp} for partition in range(PARTITIONS)]
        answer = wire.call("ListOffsets", 2, replica_id=-1, topics=[{"name": "t", "partitions": rows}])
        return sum(row["offset"] for row in answer["topics"][0]["partitions"])
    return total(-1) - total(-2)


def copy(folder, count, command):
    """Returns MB/s, MB of memory, and the records at another offset. `command` gets the target."""
    with tempfile.TemporaryDirectory(dir=folder) as data, contextlib.ExitStack() as stack:
        node = harness.Node(data).start()
        stack.callback(node.kill)
        wire = stack.enter_context(kafka_wire.Connection(node.kafka))
        os.sync()
        process = harness.spawn(command(node), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        samples = [(time.monotonic(), 0)]
        while samples[-1][1] < count:
            if process.poll() is not None or time.monotonic() - samples[0][0] > harness.WAIT_S:
                raise SystemExit(f"the copy has failed: {process.args}")
            time.sleep(0.02)
            samples.append((time.monotonic(), stored(wire)))
        memory = measure.memory_mb(process.pid, "VmHWM")
        process.kill()
        process.wait()
        began, first = [sample for sample in samples if sample[1] <= count // 5][-1]
        pairs = subprocess.run([harness.CLI, "--server", node.server, "consume", "t", "--from", "beginning", "--until-end", "--format", "%o %k"],
                               check=True, capture_output=True).stdout.split()
        if len(pairs) != 2 * count:
            raise SystemExit(f"the copy has {len(pairs) // 2} of {count} records")
        return (count - first) * SIZE / 1e6 / (samples[-1][0] - began), memory, sum(a != b for a, b in zip(pairs[::2], pairs[1::2]))


def mirrors_compare(folder, count):
    libs, properties = kafka_java.fetched("org.apache.kafka:connect-mirror:4.3.2"), os.path.join(folder, "mm2.properties")
    with contextlib.closing(peers.Kafka(folder, 1)) as kafka:
        def mirror_maker(node):
            with open(properties, "w", encoding="ascii") as file:
                file.write(MIRROR_MAKER.format(kafka.bootstrap, node.kafka))
            return ["java", "-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-cp", f"{libs}/*", "org.apache.kafka.connect.mirror.MirrorMaker", properties]
        fill(kafka, count)
        ours = copy(folder, count, lambda node: [mirrors.PROGRAM, "--from", kafka.bootstrap, "--server", node.server, "--topics", "t"])
        theirs = copy(folder, count, mirror_maker)
    for name, a, b in zip(("rate, MB/s", "memory, MB", "records at another offset"), ours, theirs):
        print(f"| {name} | {a:.0f}; MirrorMaker 2: {b:.0f} | {a / b:.2f} x |")


def p50_compare(name, send, pairs):
    """Each pair has an ordinary and a conditional request."""
    times = [], []
    for number, pair in enumerate(pairs):
        for kind in number % 2, 1 - number % 2:
            began = time.perf_counter()
            send(pair[kind])
            times[kind].append((time.perf_counter() - began) * 1e6)
    plain, conditional = map(statistics.median, times)
    print(f"| p50 of a conditional append, {name} | {conditional:.1f} us; ordinary: {plain:.1f} us | {conditional / plain:.2f} x |")


def appends_compare(node, count):
    def batch(*headers):
        return record_batch.encode([record_batch.Record(bytes(SIZE), headers=headers, timestamp=int(time.time() * 1000))])

    def frame(topic, *headers):
        rows = [{"name": topic, "partition_data": [{"index": 0, "records": batch(*headers)}]}]
        return wire.frame("Produce", 9, acks=-1, timeout_ms=60000, topic_data=rows)

    def message(topic, **fields):
        return grpc_client.pb.ProduceRequest(partitions=[{"topic": topic, "batch": batch(), **fields}]).SerializeToString()

    for mode in "any", "conditional":
        mirrors.create(node.kafka, mode, 1, {"append.mode": mode})
    with kafka_wire.Connection(node.kafka) as wire, grpc_client.grpc.insecure_channel(node.server) as channel:
        p50_compare("Kafka header", lambda data: (wire.socket.sendall(data), wire.receive_frame()),
                    [(frame("any"), frame("conditional", (b"streamit-expected-offset", b"%d" % i))) for i in range(count)])
        p50_compare("gRPC", channel.unary_unary("/streamit.v1.StreamIt/Produce"),
                    [(message("any"), message("conditional", expected_offset=count + i)) for i in range(count)])
    if any(mirrors.offset(node.kafka, mode) != 2 * count for mode in ("any", "conditional")):
        raise SystemExit("an append has failed")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mb", type=int, default=1000)
    parser.add_argument("--appends", type=int, default=5000, help="of each kind")
    parser.add_argument("--dir", help="where the data folders are")
    args = parser.parse_args()
    print("| what | figure | ratio |\n| --- | --- | --- |")
    with tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=args.dir) as folder:
        node = harness.Node(folder).start()
        try:
            appends_compare(node, args.appends)
        finally:
            node.kill()
        if args.mb > 0:
            mirrors_compare(folder, args.mb * 10**6 // SIZE)


if __name__ == "__main__":
    main()
