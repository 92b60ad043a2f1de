#!/usr/bin/env tests/python
"""MirrorMaker 2 copies a running Kafka into three nodes, and StreamIt back into Kafka."""

import json
import os
import re
import shlex
import signal

import java_case

import harness
import kafka
import kafka_java
import mirrors

VERSION = kafka_java.VERSION
CLASSES = {
    "kafka-topics.sh": "TopicCommand",
    "kafka-consumer-groups.sh": "consumer.group.ConsumerGroupCommand",
    "kafka-get-offsets.sh": "GetOffsetShell",
    "kafka-console-consumer.sh": "consumer.ConsoleConsumer",
}
TOPICS = {
    "orders": ["retention.ms=864000000", "compression.type=lz4", "min.insync.replicas=1", "segment.jitter.ms=1000"],
    "orders-state": [
        "cleanup.policy=compact",
        "min.cleanable.dirty.ratio=0.25",
        "flush.messages=1",
        "max.message.bytes=2000000",
    ],
}
PARTITIONS = [kafka.TopicPartition(topic, partition) for topic in TOPICS for partition in range(2)]
PROPERTIES = r"""
clusters = kafka, streamit
kafka.bootstrap.servers = {old}
streamit.bootstrap.servers = {new}
kafka->streamit.enabled = true
kafka->streamit.topics = orders.*
kafka->streamit.groups = shop

# Keep the names of the topics, and write nothing to Kafka.
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
offset-syncs.topic.location = target
emit.heartbeats.enabled = false
replication.factor = 3

# Also copy min.insync.replicas and the timestamp settings, which are left out by default.
config.properties.exclude = .*\\.replication\\.throttled\\.replicas
sync.topic.acls.enabled = false

# Translate the offsets of groups often, and as exactly as possible.
sync.group.offsets.enabled = true
offset.lag.max = 0
offset.flush.interval.ms = 5000
emit.checkpoints.interval.seconds = 5
sync.group.offsets.interval.seconds = 5
refresh.groups.interval.seconds = 5
"""


def produce(servers, numbers):
    producer = kafka.KafkaProducer(bootstrap_servers=servers, acks="all")
    sent = [
        producer.send(topic, b"v%d" % i, b"k%d" % i, [("h", b"%d" % i)], partition)
        for topic, partition in PARTITIONS
        for i in numbers
    ]
    producer.close()
    for future in sent:
        future.get()


def consume(servers, group):
    """Reads to the end, and commits if there is a group. Returns the records of each partition, without their
    offsets."""
    consumer = kafka.KafkaConsumer(*TOPICS, bootstrap_servers=servers, group_id=group, auto_offset_reset="earliest")
    ends, read = consumer.end_offsets(PARTITIONS), {partition: [] for partition in PARTITIONS}

    def is_at_end():
        for partition, records in consumer.poll(200).items():
            read[partition] += [(record.key, record.value, record.headers, record.timestamp) for record in records]
        return consumer.assignment() == set(ends) and all(
            consumer.position(partition) == end for partition, end in ends.items()
        )

    harness.until("all records are read", is_at_end)
    consumer.close()
    return read


class MirrorMaker(java_case.JavaCase):
    def step(self, line):
        script, *args = shlex.split(line)
        return self.main(f"org.apache.kafka.tools.{CLASSES[script]}", *args, status=None)

    def lags(self, line):
        return [row.split()[5] for row in self.step(line).splitlines() if row.startswith("shop ")]

    def progress(self, line):
        """The end of each partition, as far as MirrorMaker has copied it."""
        rows = [
            map(json.loads, row.split("\t"))
            for row in self.step(line).splitlines()
            if row.startswith('["MirrorSourceConnector"')
        ]
        return {f"{key[1]['topic']}:{key[1]['partition']}": str(value["offset"] + 1) for key, value in rows}

    def fill(self, old):
        """Makes topics that do not begin at offset 0, so that offsets must be translated."""
        for topic, settings in TOPICS.items():
            self.step(
                f"kafka-topics.sh --bootstrap-server {old} --create --topic {topic} --partitions 2 --config {' --config '.join(settings)}"
            )
        produce(old, range(100))
        deletion = self.write(
            "delete.json", json.dumps({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "offset": 37}]})
        )
        self.main(
            "org.apache.kafka.tools.DeleteRecordsCommand", "--bootstrap-server", old, "--offset-json-file", deletion
        )
        consume(old, "shop")

    @java_case.judged("MirrorMaker 2", "records, settings and group offsets from Kafka 4.4", VERSION)
    def test_a_move(self):
        libs = kafka_java.fetched(f"org.apache.kafka:connect-mirror:{VERSION}")
        old = self.enterContext(kafka_java.Kafka(self.folder)).kafka
        new = self.three_nodes().kafka
        self.fill(old)
        describe = f"kafka-topics.sh --bootstrap-server {new} --describe --topic 'orders.*'"
        old_lag, new_lag = (
            f"kafka-consumer-groups.sh --bootstrap-server {servers} --describe --group shop" for servers in (old, new)
        )
        ends_line = f"kafka-get-offsets.sh --bootstrap-server {old} --topic 'orders.*'"
        progress_line = (
            f"kafka-console-consumer.sh --bootstrap-server {new} --topic mm2-offsets.kafka.internal --from-beginning "
            "--timeout-ms 5000 --formatter-property print.key=true"
        )

        properties = self.write("mm2.properties", PROPERTIES.format(old=old, new=new))
        mirror = self.java("mirror", "org.apache.kafka.connect.mirror.MirrorMaker", properties, libs=libs)
        mirror.until("the topics exist", lambda: all(self.brokers.ask("topic", "describe", topic) for topic in TOPICS))
        described = self.step(describe)
        for topic, settings in TOPICS.items():
            (line,) = re.findall(rf"^Topic: {topic}\s.*PartitionCount: 2\s+ReplicationFactor: 3.*", described, re.M)
            self.assertLessEqual(set(settings), set(re.split(r"[\s,]", line)))

        produce(old, range(100, 200))
        consume(old, "shop")
        self.assertEqual(self.lags(old_lag), ["0"] * len(PARTITIONS))
        ends = dict(row.rsplit(":", 1) for row in self.step(ends_line).split())
        mirror.until("all is copied", lambda: self.progress(progress_line) == ends)
        mirror.until("the group has no lag", lambda: self.lags(new_lag) == ["0"] * len(PARTITIONS))
        mirror.process.send_signal(signal.SIGTERM)  # like Ctrl-C, which a background job ignores
        mirror.process.wait(harness.WAIT_S)

        self.assertEqual(consume(new, None), consume(old, None))
        produce(new, range(200, 210))
        for records in consume(new, "shop").values():
            self.assertEqual([record[0] for record in records], [b"k%d" % i for i in range(200, 210)])
        self.assertEqual(
            self.step(f"kafka-topics.sh --bootstrap-server {old} --list").split(), ["__consumer_offsets", *TOPICS]
        )

    def test_the_way_back_of_the_guide(self):
        libs = kafka_java.fetched(f"org.apache.kafka:connect-mirror:{VERSION}")
        old = self.enterContext(kafka_java.Kafka(self.folder, {"auto.create.topics.enable": "false"})).kafka
        new = self.node().start().kafka
        mirrors.create(new, "orders", 1, {"append.mode": "any", "retention.ms": 864000000})  # as after --finish
        mirrors.fill(new, "orders")
        mirrors.produce(new, "orders", [b"last"])
        *records, end = mirrors.read(new, "orders")
        mirrors.commit(new, "shop", "orders", end)

        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "moving-from-kafka.md")).decode()
        text = (
            re.search(r"```properties\n(clusters[^`]*)", guide)[1]
            .replace("old:9092", old)
            .replace("alpha:9092,beta:9092,gamma:9092", new)
        )
        for prefix in (
            "",
            "checkpoints.topic.",
            "heartbeats.topic.",
            "offset-syncs.topic.",
            "offset.storage.",
            "status.storage.",
            "config.storage.",
        ):
            text += f"{prefix}replication.factor = 1\n"  # each side has one node
        mirror = self.java(
            "mirror", "org.apache.kafka.connect.mirror.MirrorMaker", self.write("mm2.properties", text), libs=libs
        )
        mirror.until("the group is at the end", lambda: mirrors.committed(old, "shop", "orders")[0] == len(records))

        renumbered = [(offset, *record[1:]) for offset, record in enumerate(records)]
        self.assertEqual(mirrors.read(old, "orders"), [*renumbered, len(records)])


if __name__ == "__main__":
    harness.main()
