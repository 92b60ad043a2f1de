"""What the tests of streamit-mirror share. The source is used only through Kafka's protocol, so it can be Kafka or
StreamIt."""

import json
import os
import subprocess
import time
import unittest

import cluster
import confluent_kafka
import harness
import kafka_transactions
import kafka_wire
import record_batch
from kafka_transactions import codes
from record_batch import Record

PROGRAM = os.path.join(harness.BUILD, "bin", "streamit-mirror")
FOREIGN_EPOCH = 77


def call(servers, api, version, /, **fields):
    """Ask each server in turn, until one answers without an error."""
    answers = []

    def attempt():
        for server in servers.split(","):
            with kafka_wire.Connection(server) as wire:
                answers.append(wire.call(api, version, **fields))
            if not any(codes(answers[-1])):
                return answers[-1]
        return None

    return harness.until(lambda: f"{api}: {answers[-1]}", attempt)


def offset(servers, topic, partition=0, timestamp=-1):
    """The end of a log, or with the timestamp -2 its start."""
    rows = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": timestamp}]}]
    return call(servers, "ListOffsets", 2, replica_id=-1, topics=rows)["topics"][0]["partitions"][0]["offset"]


def create(servers, topic, partitions=1, config=None, replication=1):
    configs = [{"name": name, "value": str(value)} for name, value in (config or {}).items()]
    row = {"name": topic, "num_partitions": partitions, "replication_factor": replication, "configs": configs}
    call(servers, "CreateTopics", 4, topics=[row], timeout_ms=60000)
    for partition in range(partitions):
        offset(servers, topic, partition)


def produce(servers, topic, records, partition=0, codec=0):
    """`records` are values, or of the class Record."""
    records = [
        record if isinstance(record, Record) else Record(record, timestamp=int(time.time() * 1000))
        for record in records
    ]
    rows = [{"name": topic, "partition_data": [{"index": partition, "records": record_batch.encode(records, codec)}]}]
    call(servers, "Produce", 9, acks=-1, timeout_ms=60000, topic_data=rows)


def delete_records(servers, topic, before):
    call(
        servers,
        "DeleteRecords",
        1,
        timeout_ms=60000,
        topics=[{"name": topic, "partitions": [{"partition_index": 0, "offset": before}]}],
    )


def commit(servers, group, topic, at, metadata=""):
    call(servers, "FindCoordinator", 2, key=group)
    rows = [
        {
            "name": topic,
            "partitions": [
                {
                    "partition_index": 0,
                    "committed_offset": at,
                    "committed_leader_epoch": FOREIGN_EPOCH,
                    "committed_metadata": metadata,
                }
            ],
        }
    ]
    call(servers, "OffsetCommit", 7, group_id=group, generation_id_or_member_epoch=-1, topics=rows)


def committed(servers, group, topic):
    """The offset, the leader epoch and the metadata of partition 0."""
    call(servers, "FindCoordinator", 2, key=group)
    row = call(servers, "OffsetFetch", 5, group_id=group, topics=[{"name": topic, "partition_indexes": [0]}])["topics"][
        0
    ]["partitions"][0]
    return row["committed_offset"], row["committed_leader_epoch"], row["metadata"]


def read(servers, topic, partition=0):
    """All committed records as librdkafka delivers them, and then the offset of the end."""
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": servers,
            "group.id": "reader",
            "enable.auto.commit": False,
            "check.crcs": True,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
            "log_level": 0,
        }
    )
    consumer.assign([confluent_kafka.TopicPartition(topic, partition, offset(servers, topic, partition, -2))])
    records = []
    while not (message := consumer.poll(harness.WAIT_S)).error():
        records.append((message.offset(), message.timestamp()[1], message.key(), message.value(), message.headers()))
    consumer.close()
    assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
    return [*records, message.offset()]


def fill(server, topic):
    """Write every kind of record to partition 0, and delete the first two. The log ends with an aborted transaction."""
    now = int(time.time() * 1000)
    for codec in range(5):
        produce(
            server,
            topic,
            [
                Record(b"v" * 500, b"k", [(b"h", b"1"), (b"h", None), (b"", b"")], now),
                Record(None, b"", timestamp=now - 5),
                Record(b"", None, timestamp=now + codec),
            ],
            codec=codec,
        )
    with kafka_wire.Connection(server) as wire:
        producer = kafka_transactions.Producer(wire, topic, new=False).start()
        for commits in True, False, True, False:
            producer.write(topic, 0, b"committed" if commits else b"aborted")
            assert not any(producer.end(commits))
            producer.wait_ended()
    delete_records(server, topic, 2)


class Mirror:
    """A running streamit-mirror."""

    def __init__(self, path, args):
        self.path = path
        with open(f"{path}.out", "wb") as out, open(f"{path}.err", "wb") as err:
            self.process = harness.spawn([PROGRAM, "--json", *args], stdin=subprocess.DEVNULL, stdout=out, stderr=err)

    def result(self):
        return harness.Result(
            self.process.args, self.process.poll(), harness.read(f"{self.path}.out"), harness.read(f"{self.path}.err")
        )

    def until(self, what, condition):
        def check():
            assert self.process.poll() is None, self.result()
            return condition()

        return harness.until(lambda: f"{what}: {self.result()}", check)

    def shows(self, **fields):
        """Wait until the latest progress has these fields."""
        self.until(
            fields,
            lambda: any(fields.items() <= json.loads(line).items() for line in self.result().out.split("\n")[-2:-1]),
        )

    def says(self, text):
        self.until(text, lambda: text in self.result().err)

    def end(self, status=0):
        harness.until(lambda: f"the end of {self.result()}", lambda: self.process.poll() is not None)
        result = self.result()
        assert result.status == status and not harness.COMPLAINT.search(result.err.encode()), result
        return result

    def kill(self):
        self.process.kill()
        self.process.wait()


class MirrorCase(cluster.ClusterCase):
    mirrors = 0

    def setUp(self):
        if b"streamit-mirror" in harness.read(os.path.join(harness.BUILD, "left-out.txt")):
            raise unittest.SkipTest("streamit-mirror is left out")
        super().setUp()

    def mirror_with(self, *args):
        self.mirrors += 1
        mirror = Mirror(self.path(f"mirror{self.mirrors}"), args)
        self.addCleanup(mirror.kill)
        return mirror

    def assert_same(self, source, target, topic, partitions=1):
        for partition in range(partitions):
            self.assertEqual(read(target, topic, partition), read(source, topic, partition))
