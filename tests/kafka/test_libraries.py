#!/usr/bin/env tests/python
"""Current Kafka libraries for Python, JavaScript and Go run the application of clients/README.md.

pip, npm and go fetch them once into the build folder. A library whose tool or registry is missing is skipped.
"""

import itertools
import os
import subprocess

import compatibility
import grpc_client
import harness
import kafka_security
import kafka_wire
import record_batch
from kafka_libraries import VERSIONS, go_program, node_program, python_program
from kafka_wire import Error
from record_batch import Record

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]  # by their numbers
PARTITIONS = {0, 1, 2, 3}


def lines(records):
    return [f"0 {record.offset} {record.key.decode()} {record.value.decode()}" for record in records]


class Member:
    """A process in the group that is named like the topic."""

    numbers = itertools.count()

    def __init__(self, case, mode, name):
        self.case, self.output = case, case.path(f"member-{next(self.numbers)}")
        with open(self.output, "wb") as file:
            self.process = harness.spawn(
                case.command("member", case.topic, mode, name), stdin=subprocess.PIPE, stdout=file
            )
        case.addCleanup(self.process.communicate)
        case.addCleanup(self.process.kill)

    def seen(self):
        """The partitions and offsets that it has read."""
        self.case.assertIn(self.process.poll(), (None, 0))
        return {tuple(map(int, line.split()[:2])) for line in harness.read(self.output).split(b"\n")[:-1]}

    def close(self):
        self.process.stdin.close()
        self.process.stdin = None
        self.case.assertEqual(self.process.wait(harness.WAIT_S), 0)


class Library:
    """The tests of one library, which has the `name`, the `program`, the `codecs` and the group `modes` of the
    subclass."""

    codecs, modes = CODECS, ["eager"]

    def begin(self, *sets):
        self.host = self.node(sets=[*sets, "broker.auto_create_topics=false"]).start()  # the clients must create them
        self.client = self.enterContext(grpc_client.Client(self.host))

    def command(self, *args):
        return [*self.program(), self.name, self.host.kafka, *map(str, args)]

    def call(self, *args, data="", **env):
        return subprocess.run(
            self.command(*args),
            input=data,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, **env},
            timeout=harness.WAIT_S,
            check=True,
        ).stdout.splitlines()

    def judge(self, what, check):
        self.program()  # a skipped test leaves no row
        result = "failed"
        try:
            check()
            result = "passed"
        finally:
            compatibility.record([(self.name, VERSIONS[self.name], what, result)])

    def test_records(self):
        self.judge(f"produce and consume: {', '.join(self.codecs)}", self.check_records)

    def test_compacted(self):
        self.judge("read a compacted topic", self.check_compacted)

    def test_groups(self):
        self.judge(f"groups: {', '.join(self.modes)}", self.check_groups)

    def test_admin(self):
        self.judge("manage topics and settings, list groups", self.check_admin)

    def test_sasl(self):
        self.judge("SASL PLAIN, SCRAM-SHA-256, SCRAM-SHA-512", self.check_sasl)

    def check_records(self):
        self.begin()
        self.client.create("t")
        for codec in self.codecs:
            sent, start = [(f"key-{i}", f"{codec}-{i}-" + "x" * 2000) for i in range(200)], self.client.end("t", 0)
            self.call("write", "t", codec, data="".join(f"{key} {value}\n" for key, value in sent))
            self.assertEqual(
                {batch.codec for batch in kafka_wire.batches_of(self.client.fetch("t", 0, start).batches)},
                {CODECS.index(codec)},
            )
            self.assertEqual(
                [
                    (record.key.decode(), record.value.decode(), record.headers)
                    for record in self.client.read("t", 0, start)
                ],
                [(key, value, [(b"name", b"value")]) for key, value in sent],
            )
        stored = self.client.read("t", 0)
        self.assertEqual(self.call("read", "t", len(stored)), lines(stored))

    def check_compacted(self):
        """The log gets gaps, batches that have lost their first and last record, and emptied batches of producers in a
        row."""
        self.begin("broker.compaction_interval_ms=20")
        self.client.create(
            "t", config={"cleanup.policy": "compact", "segment.bytes": "16384", "min.cleanable.dirty.ratio": "0.01"}
        )
        for i in range(100):
            records = [
                Record(os.urandom(300).hex().encode(), key, timestamp=1700000000000)
                for key in (b"old", b"live-%d" % i if i % 7 == 6 else b"old", b"old")
            ]
            producer = {"producer_id": i, "producer_epoch": 0, "base_sequence": 0} if i % 3 else {}
            self.client.produce("t", 0, record_batch.encode(records, codec=i % len(self.codecs), **producer))
        harness.until("the log is compacted", lambda: len(self.client.read("t", 0, sparse=True)) < 70)
        self.assertEqual(self.host.stop(), 0)
        self.host.sets.append("broker.compaction_interval_ms=3600000")  # both readers must see the same log
        stored = self.enterContext(grpc_client.Client(self.host.start())).read("t", 0, sparse=True)
        self.assertEqual(self.call("read", "t", len(stored)), lines(stored))

    def feed(self):
        """Write one record to each partition, and return their offset."""
        for partition in PARTITIONS:
            self.client.produce(self.topic, partition, record_batch.encode([Record(b"value", b"key")]))
        return self.client.end(self.topic, 0) - 1

    def shares(self, offset, *members):
        """Wait until the records at this offset have been read. Returns the partitions that each member read them
        from."""

        def look():
            found = [{partition for partition, at in member.seen() if at == offset} for member in members]
            return set().union(*found) == PARTITIONS and found

        return harness.until(f"{self.topic}: offset {offset} is read", look)

    def check_groups(self):
        self.begin()
        for mode in self.modes:
            self.topic = mode.replace(" ", "-")
            self.client.create(self.topic, len(PARTITIONS))
            first = Member(self, mode, "a")
            self.shares(self.feed(), first)
            second = Member(self, mode, "b")

            def halves(members=(first, second)):
                found = self.shares(self.feed(), *members)
                return [len(share) for share in found] == [2, 2] and found

            before = harness.until(f"{mode}: each member reads two partitions", halves)
            second.close()
            members, offset = [first, second], self.feed()
            if "static" in mode:  # its partitions wait for it
                harness.until(
                    "the first member reads on",
                    lambda: {(partition, offset) for partition in before[0]} <= members[0].seen(),
                )
                members.append(Member(self, mode, "b"))
                self.assertEqual(self.shares(offset, first, members[2]), before)
                members[2].close()
            else:
                self.shares(offset, first)
            first.close()
            self.assertEqual(
                set().union(*(member.seen() for member in members)),
                set(itertools.product(PARTITIONS, range(offset + 1))),
            )
            with kafka_wire.Connection(self.host.kafka) as wire:
                (topic,) = wire.call("OffsetFetch", 7, group_id=self.topic, topics=None)["topics"]
            self.assertEqual(
                [row["committed_offset"] for row in topic["partitions"]], [offset + 1] * len(PARTITIONS), mode
            )

    def check_admin(self):
        self.begin()
        self.client.create("old")
        self.client.create("kept")
        with kafka_wire.Connection(self.host.kafka) as wire:
            offsets = [{"name": "kept", "partitions": [{"partition_index": 0, "committed_offset": 0}]}]
            harness.until(
                "the group has a coordinator",
                lambda: wire.call("FindCoordinator", 2, key="g")["error_code"] == Error.NONE,
            )
            harness.until(
                "the group exists",
                lambda: wire.call("OffsetCommit", 7, group_id="g", topics=offsets)["topics"][0]["partitions"][0][
                    "error_code"
                ]
                == Error.NONE,
            )
            harness.until("all groups are loaded", lambda: wire.call("ListGroups", 2)["error_code"] == Error.NONE)
            self.assertEqual(self.call("admin", "new"), ["2000000", "g"])
            topics = wire.call("Metadata", 1, topics=None)["topics"]
        self.assertEqual(
            {topic["name"]: len(topic["partitions"]) for topic in topics if not topic["is_internal"]},
            {"kept": 1, "new": 3},
        )

    def check_sasl(self):
        self.start()
        with kafka_security.Wire(self.host.kafka) as wire:
            wire.login("admin").call(
                "CreateTopics",
                4,
                topics=[{"name": "t", "num_partitions": 1, "replication_factor": 1}],
                timeout_ms=600000,
            )
        expected = []
        for offset, mechanism in enumerate(kafka_security.MECHANISMS):
            login = {"MECHANISM": mechanism, "PASSWORD": kafka_security.PASSWORD}
            self.call("write", "t", "none", data=f"key {mechanism}\n", **login)
            expected.append(f"0 {offset} key {mechanism}")
            self.assertEqual(self.call("read", "t", len(expected), **login), expected)


class Transactional(Library):
    def test_transactions(self):
        self.judge(
            "transactions with offsets; commits and aborts of gRPC are read, and the reverse", self.check_transactions
        )

    def check_transactions(self):
        self.begin()
        self.client.create("t")
        self.client.create("copy")
        produce = ["produce", "t", "--key-separator", " ", "--transactional-id", "grpc"]
        kept = [f"key-{i} value-{i}" for i in range(10)]
        for number, line in enumerate(
            kept
        ):  # two records and two markers each: the second producer aborts what the killed one left open
            with harness.spawn(
                [harness.CLI, "--server", self.host.server, *produce], stdin=subprocess.PIPE, bufsize=0
            ) as killed:
                killed.stdin.write(b"key aborted\n")
                harness.until("its record is stored", lambda: self.client.end("t", 0) > 4 * number)
                killed.kill()
            self.cli(self.host, *produce, data=line.encode())
        self.call("copy", "t", len(kept))

        def read(isolation):
            return self.cli(
                self.host,
                "consume",
                "copy",
                "--from",
                "beginning",
                "--until-end",
                "--format",
                "%k %v",
                "--isolation",
                isolation,
            ).out.splitlines()

        harness.until("the last commit is complete", lambda: len(read("committed")) >= len(kept))
        self.assertEqual(read("committed"), kept)
        self.assertEqual(read("uncommitted"), sorted(2 * kept))
        harness.until(
            "the group has no lag",
            lambda: self.cli(self.host, "--json", "group", "describe", "t").json["partitions"][0]["lag"] == 0,
        )


class Confluent(Transactional, kafka_security.KafkaSecurityCase):
    name, program = "confluent-kafka", staticmethod(python_program)
    modes = ["eager", "cooperative", "static", "KIP-848", "static KIP-848"]


class KafkaPython(Transactional, kafka_security.KafkaSecurityCase):
    name, program, modes = "kafka-python", staticmethod(python_program), ["eager", "cooperative", "static"]


class Aiokafka(Transactional, kafka_security.KafkaSecurityCase):
    name, program, modes = "aiokafka", staticmethod(python_program), ["eager", "static"]


class KafkaJs(Transactional, kafka_security.KafkaSecurityCase):
    name, program, codecs = "KafkaJS", staticmethod(node_program), CODECS[:2]


class KafkaGo(Library, kafka_security.KafkaSecurityCase):
    name, program = "kafka-go", staticmethod(go_program)


class FranzGo(Transactional, kafka_security.KafkaSecurityCase):
    name, program, modes = "franz-go", staticmethod(go_program), ["eager", "cooperative", "static"]


class Sarama(Library, kafka_security.KafkaSecurityCase):
    name, program, modes = "sarama", staticmethod(go_program), ["eager", "static"]


if __name__ == "__main__":
    harness.main()
