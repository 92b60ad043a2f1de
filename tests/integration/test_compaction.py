#!/usr/bin/env tests/python
"""A compacted topic keeps the last record of each key: while it is written, after a kill, and with all that a log
promises besides."""

import random
import threading
import time

import grpc_client
import harness
import record_batch
from crc32c import crc32c
from grpc_client import pb
from record_batch import Record

LAST = 5  # batches that the broker remembers of a producer
COMPACT = {"cleanup.policy": "compact", "segment.bytes": "16384", "min.cleanable.dirty.ratio": "0.01"}
FAST = ["broker.compaction_interval_ms=20", "plugins.storage_mmap.scrub_bytes_per_s=0"]


def now_ms():
    return int(time.time() * 1000)


def batch(pairs, **kwargs):
    return record_batch.encode([Record(key=key, value=value, timestamp=now_ms()) for key, value in pairs], **kwargs)


def last_of(records):
    """What a reader knows after these records: the last value of each key, without those that are deleted."""
    state = {}
    for record in records:
        state[record.key] = record.value
    return {key: value for key, value in state.items() if value is not None}


class Producer:
    """An idempotent producer, and its last batches, which it may send again."""

    def __init__(self, client):
        self.id = client.api.InitProducer(pb.InitProducerRequest()).producer_id
        self.sequence, self.sent = 0, []

    def send(self, client, pairs):
        data = batch(pairs, producer_id=self.id, producer_epoch=0, base_sequence=self.sequence)
        row = client.produce("t", 0, data)
        assert not row.HasField("error"), row
        self.sequence += len(pairs)
        self.sent = [*self.sent, (data, row.base_offset)][-LAST:]

    def again(self, client, test):
        for data, offset in self.sent:
            row = client.produce("t", 0, data)
            test.assertEqual((pb.ErrorCode.Name(row.error.code), row.base_offset), ("IDEMPOTENT_REPLAY", offset))


class Reader:
    """Reads the topic from its start again and again. Keys called live are never deleted: each pass has to find them,
    with a value that is not older than when it began."""

    def __init__(self, node, known):
        self.known, self.wrong, self.stopping = known, [], threading.Event()
        self.client = grpc_client.Client(node)
        self.thread = threading.Thread(target=self._run)
        self.thread.start()

    def _run(self):
        while not self.stopping.is_set():
            before = {key: value for key, value in list(self.known.items()) if key.startswith(b"live")}
            found = last_of(self.client.read("t", 0, sparse=True))
            self.wrong += [(key, value, found.get(key)) for key, value in before.items() if found.get(key, b"") < value]

    def finish(self):
        self.stopping.set()
        self.thread.join()
        self.client.close()
        return self.wrong


class Compaction(harness.TestCase):
    def begin(self, *sets, **config):
        node = self.node(sets=[*FAST, *sets]).start()
        client = grpc_client.Client(node)
        self.addCleanup(client.close)
        client.create("t", config={**COMPACT, **{k.replace("_", "."): v for k, v in config.items()}})
        return node, client

    def write(self, client, pairs, **kwargs):
        row = client.produce("t", 0, batch(pairs, **kwargs))
        self.assertFalse(row.HasField("error"), row)
        return row.base_offset

    def settle(self, client, keys):
        """Wait until at most `keys` records are left, beside those of the newest segments."""
        return harness.until(
            f"at most {keys} records are left",
            lambda: len(records := client.read("t", 0, sparse=True)) <= keys and records,
        )

    def test_the_last_value_of_each_key_stays(self):
        node, client = self.begin()
        model, offset = {}, 0
        for i in range(400):
            pairs = [(b"key-%d" % (n % 50), b"%d-%d" % (i, n) + b"x" * 100) for n in range(i, i + 10)]
            self.assertEqual(self.write(client, pairs), offset)
            offset += len(pairs)
            model.update(pairs)
        records = self.settle(client, 400)
        self.assertEqual(last_of(records), model)
        self.assertEqual(client.end("t", 0), offset)
        node.kill()
        node.start()
        with grpc_client.Client(node) as again:
            self.assertEqual(last_of(again.read("t", 0, sparse=True)), model)
            self.assertEqual(self.write(again, [(b"k", b"v")]), offset)

    def test_tombstones(self):
        """A record without a value deletes its key, and goes itself after delete.retention.ms."""
        node, client = self.begin(delete_retention_ms="1")
        for i in range(100):
            self.write(client, [(b"key-%d" % i, b"x" * 200)])
        self.write(client, [(b"key-%d" % i, None) for i in range(90)])
        for _ in range(100):
            self.write(client, [(b"other", b"x" * 200)])
        records = self.settle(client, 90)
        self.assertEqual(set(last_of(records)), {b"key-%d" % i for i in range(90, 100)} | {b"other"})
        self.assertEqual([r for r in records if r.value is None], [])

    def test_records_without_a_key(self):
        node, client = self.begin()
        row = client.produce("t", 0, batch([(b"k", b"v"), (None, b"v")]))
        self.assertEqual(row.error.code, pb.INVALID_ARGUMENT)
        self.assertIn("cleanup.policy=compact", row.error.message)
        client.api.AlterTopic(
            pb.AlterTopicRequest(name="t", config=[pb.ConfigEntry(key="cleanup.policy", value="delete")])
        )
        self.assertEqual(self.write(client, [(None, b"v")]), 0)

    def test_damage_stops_only_its_own_partition(self):
        """A record cannot be decoded, although the checksum of its batch is right. Only compaction reads it."""
        node, client = self.begin("broker.compaction_interval_ms=600000")
        client.create("sound", config=COMPACT)
        for i in range(200):
            for topic in ("t", "sound"):
                row = client.produce(topic, 0, batch([(b"key-%d" % (i % 10), b"x" * 500)]))
                self.assertFalse(row.HasField("error"), row)
        node.stop()  # after a kill, the journal would repair the record
        with open(node.segments("t", 0)[2], "r+b") as file:
            data = bytearray(file.read())
            length = record_batch.decode_one(bytes(data)).length
            data[length + 61 : length + 63] = b"\xfe\x7f"  # the length of the second batch's record
            data[length + 17 : length + 21] = crc32c(bytes(data[length + 21 : 2 * length])).to_bytes(4, "big")
            file.seek(0)
            file.write(data)
        node.sets.append("broker.compaction_interval_ms=20")
        node.start()
        self.visible(node, "a partition could not be compacted")
        node.wait_log("compacted")
        failed = [line for line in node.logs() if line["event"] == "compaction_failed"]
        self.assertEqual([line["topic"] for line in failed], ["t"])
        with grpc_client.Client(node) as again:
            self.assertEqual(len(last_of(again.read("sound", 0, sparse=True))), 10)
            self.assertFalse(again.produce("t", 0, batch([(b"k", b"v")])).HasField("error"))

    def test_kills(self):
        """The node is killed again and again while it compacts. Producers go on where they were, and readers see each
        key."""
        rng = random.Random(harness.seed())
        # A run takes a second or so at this rate: most kills meet one.
        node, client = self.begin("broker.compaction_bytes_per_s=1M", delete_retention_ms="1")
        producers = [Producer(client) for _ in range(3)]
        known, reader = {}, None
        for round_ in range(30 if harness.FULL else 8):
            with grpc_client.Client(node) as client:
                for producer in producers:
                    producer.again(client, self)
                reader = Reader(node, known)
                for _ in range(80):
                    pairs = [
                        (b"%d" % rng.randrange(100), None if rng.randrange(4) == 0 else b"x" * rng.randrange(300))
                        for _ in range(rng.randint(1, 10))
                    ]
                    pairs.append((b"live-%d" % rng.randrange(20), b"%09d" % client.end("t", 0)))
                    rng.choice(producers).send(client, pairs)
                    known.update(pairs)
                self.assertEqual(reader.finish(), [])
                time.sleep(rng.random() / 2)
            if round_ % 4 == 3:
                node.restart()
            else:
                node.kill()
                node.start()
        with grpc_client.Client(node) as client:
            records = self.settle(client, 700)
            self.assertEqual(last_of(records), {key: value for key, value in known.items() if value is not None})
            self.assertEqual(client.end("t", 0), sum(p.sequence for p in producers))
        self.assertFalse([line for line in node.logs() if line["event"] == "compaction_failed"])
        node.stop()
        self.assertTrue(self.cli(None, "dump", node.partition_dir("t", 0)).out)
        self.judge(node, records)

    def judge(self, node, records):
        """Another client's code reads the files. Compaction may have gone on after `records` were read."""
        from kafka.record.memory_records import MemoryRecords

        found = []
        for path in node.segments("t", 0):
            batches = MemoryRecords(harness.read(path))
            while batches.has_next():
                found += batches.next_batch()
        offsets = {r.offset for r in found}
        self.assertEqual(
            [(r.offset, r.key, r.value) for r in found],
            [(r.offset, r.key, r.value) for r in records if r.offset in offsets],
        )
        self.assertEqual(last_of(found), last_of(records))

    def test_clients(self):
        """The command line reads a compacted topic to its end, from any offset."""
        node, client = self.begin()
        for i in range(300):
            self.write(client, [(b"key-%d" % (i % 3), b"%d" % i + b"x" * 300)])
        records = self.settle(client, 150)
        for start in (0, 1, 100, 299):
            out, before = "", None
            while records != before:  # the topic may still be compacted further
                before = records
                out = self.cli(node, "consume", "--topic", "t", "--from", start, "--until-end", "--format", "%o %k").out
                records = client.read("t", 0, sparse=True)
            self.assertEqual(out.splitlines(), [f"{r.offset} {r.key.decode()}" for r in records if r.offset >= start])


if __name__ == "__main__":
    harness.main()
