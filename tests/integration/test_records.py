#!/usr/bin/env tests/python
"""What a node acknowledges can be decoded by every consumer, and a time leads to the first record at or after it."""

import subprocess
import sys
import threading
import time

import harness
import record_batch
from grpc_client import OWN_CONNECTION, Client, pb
from record_batch import Record, put_varint

CODECS = range(5)
NOW_MS = int(time.time() * 1000)


def code(row):
    return pb.ErrorCode.Name(row.error.code) if row.HasField("error") else "OK"


def encoded(body):
    return put_varint(len(body)) + body


def record(index=0, key=b"\x01", value=b"\x02v", headers=b"\0"):
    """One encoded record, field by field."""
    return encoded(b"\0\0" + put_varint(index) + key + value + headers)


def zstd_zeros(head, zeros):
    """A zstd frame by hand: `head`, then blocks that repeat a zero. 128 KiB of them take four bytes."""

    def block(size, kind, last):
        return (size << 3 | kind << 1 | last).to_bytes(3, "little")

    out = [b"\x28\xb5\x2f\xfd\x80\x38", (len(head) + zeros).to_bytes(4, "little"), block(len(head), 0, 0), head]
    while zeros > 0:
        some = min(zeros, 128 << 10)
        zeros -= some
        out.append(block(some, 1, zeros == 0) + b"\0")
    return b"".join(out)


def zstd_bomb(size):
    """A good batch of one record, whose value has `size` zeros and which takes a few kilobytes."""
    head = b"\0\0\0\x01" + put_varint(size)
    payload = zstd_zeros(put_varint(len(head) + size + 1) + head, size + 1)
    return record_batch.encode([Record(timestamp=NOW_MS)], record_batch.ZSTD, payload=payload)


class RecordCase(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node().start()
        self.client = Client(self.host)
        self.addCleanup(self.client.close)

    def cli(self, *args, **kwargs):
        return subprocess.run(
            [harness.CLI, "--server", self.host.server, *args], stdout=subprocess.PIPE, check=True, timeout=60, **kwargs
        ).stdout


class Refusals(RecordCase):
    """A batch with a right checksum and wrong records."""

    def bad_records(self):
        """name: (encoded records, what the header counts)"""
        good = [record(i) for i in range(200)]
        return {
            "noise": (b"\xff" * 50, 1),
            "one record too few": (b"".join(good), 201),
            "one record too many": (b"".join(good), 199),
            "a byte left over": (b"".join(good) + b"\0", 200),
            "the last is cut": (b"".join(good)[:-1], 200),
            "nothing": (b"", 1),
            "negative length": (put_varint(-5) + record(), 1),
            "length beyond the end": (put_varint(1 << 30) + record(), 1),
            "empty record": (encoded(b""), 1),
            "offset delta twice": (b"".join(good[:100] + good[99:100] + good[101:]), 200),
            "offset delta left out": (b"".join(good[:100] + good[101:]) + record(200), 200),
            "offset delta negative": (record(-1), 1),
            "key length": (record(key=put_varint(-2)), 1),
            "key longer than the record": (record(key=put_varint(100) + b"k"), 1),
            "value length": (record(value=put_varint(-2)), 1),
            "value longer than the record": (
                b"".join(good[:150] + [record(150, value=put_varint(5) + b"v")] + good[151:]),
                200,
            ),
            "fewer headers than counted": (record(headers=put_varint(2) + b"\x02h\x02v"), 1),
            "negative header count": (record(headers=put_varint(-1)), 1),
            "null header name": (record(headers=put_varint(1) + b"\x01\x02v"), 1),
            "header name too long": (record(headers=put_varint(1) + put_varint(1 << 20) + b"h"), 1),
        }

    def test_every_rule_in_every_codec(self):
        self.client.create("t", partitions=2)
        good = record_batch.encode([b"good"])
        for codec in CODECS:
            for name, (plain, count) in self.bad_records().items():
                with self.subTest(codec=codec, name=name):
                    bad = record_batch.encode([], codec, plain=plain, record_count=count, last_offset_delta=count - 1)
                    rows = self.client.produce_rows([("t", 1, good), ("t", 0, bad), ("t", 1, good)])
                    self.assertEqual([code(row) for row in rows], ["OK", "CORRUPT_BATCH", "OK"])
                    self.assertTrue(rows[1].error.message.startswith("t-0: "), rows[1].error.message)
                    self.assertEqual(rows[1].base_offset, -1)
        self.assertEqual(self.client.end("t", 0), 0, "nothing of them is there")
        self.assertEqual(self.client.produce("t", 0, good).base_offset, 0)
        self.assertEqual(
            self.cli("consume", "--topic", "t", "--partition", "0", "--from", "beginning", "--until-end"), b"good\n"
        )

    def test_compressed_data_that_are_damaged(self):
        self.client.create("t")
        for codec in CODECS[1:]:
            whole = record_batch.encode([b"%d" % i * 20 for i in range(100)], codec)[record_batch.HEADER_LEN :]
            for name, payload in {
                "cut": whole[:-3],
                "halved": whole[: len(whole) // 2],
                "empty": b"",
                "left over": whole + b"\x01",
                "noise": b"\xff" * 100,
            }.items():
                with self.subTest(codec=codec, name=name):
                    bad = record_batch.encode([b""] * 100, codec, payload=payload)
                    self.assertEqual(code(self.client.produce("t", 0, bad)), "CORRUPT_BATCH")
        self.assertEqual(self.client.end("t", 0), 0)

    def test_several_frames(self):
        """Joined frames decompress to the right records, but many decoders stop after the first."""
        self.client.create("t")
        plain = [record(i) for i in range(100)]
        for codec in (record_batch.GZIP, record_batch.LZ4, record_batch.ZSTD):
            with self.subTest(codec=codec):
                payload = b"".join(record_batch.compress(codec, b"".join(part)) for part in (plain[:50], plain[50:]))
                row = self.client.produce("t", 0, record_batch.encode([b""] * 100, codec, payload=payload))
                self.assertEqual(code(row), "CORRUPT_BATCH")
                self.assertIn("several frames", row.error.message)

    def test_too_large_when_decompressed(self):
        self.client.create("t")
        value = Record(bytes(1 << 20), timestamp=NOW_MS)
        for codec, bad in ((record_batch.GZIP, None), (record_batch.ZSTD, zstd_bomb(300 << 20))):
            with self.subTest(codec=codec):
                row = self.client.produce("t", 0, bad or record_batch.encode([value] * 130, codec))
                self.assertEqual(code(row), "MESSAGE_TOO_LARGE")
                self.assertEqual(
                    row.error.message, "t-0: the records decompress to more than the limit of 134217728 bytes"
                )
        self.assertEqual(self.client.end("t", 0), 0)
        # Far more than max.message.bytes is accepted, and can be read.
        self.assertEqual(code(self.client.produce("t", 0, zstd_bomb(30 << 20))), "OK")
        self.assertEqual(
            self.cli("consume", "--topic", "t", "--from", "beginning", "--until-end"), bytes(30 << 20) + b"\n"
        )

    def test_a_response_has_a_limit_on_what_is_decompressed(self):
        """A batch is decompressed even if its record does not fit. After 128 MiB the remaining partitions stay
        empty."""
        self.client.create("t", partitions=6)
        for partition in range(6):
            self.assertEqual(
                code(self.client.produce("t", partition, [b"x"] if partition in (0, 5) else zstd_bomb(33 << 20))), "OK"
            )

        def fetch(*partitions):
            request = pb.FetchRequest(
                decode=True, partitions=[pb.FetchPartition(topic="t", partition=p) for p in partitions]
            )
            return [
                (code(row), len(row.records), row.next_offset)
                for row in self.client.api.Fetch(request, timeout=60).partitions
            ]

        self.assertEqual(fetch(0, 1, 2, 3, 4, 5), [("OK", 1, 1)] + [("OK", 0, 0)] * 5)
        self.assertEqual(fetch(0, 1, 5), [("OK", 1, 1), ("OK", 0, 0), ("OK", 1, 1)])

    def test_others_do_not_wait_for_what_is_decompressed(self):
        """A few kilobytes may take as long to check as megabytes of others: neither threads nor memory are used up by
        them."""
        self.client.create("t")
        self.client.create("bombs", partitions=16)
        bomb, over, slowest, peak = zstd_bomb(40 << 20), threading.Event(), [], 0

        def attack(partition):
            with Client(self.host, OWN_CONNECTION) as client:
                while not over.is_set():
                    self.assertEqual(code(client.produce("bombs", partition, bomb)), "OK")

        threads = [threading.Thread(target=attack, args=(i,)) for i in range(16)]
        self.addCleanup(over.set)
        for thread in threads:
            thread.start()
        while len(slowest) <= 10 or self.host.metric('streamit_topic_produced_records_total{topic="bombs"}', 0) < 32:
            self.assertTrue(all(thread.is_alive() for thread in threads))
            began = time.monotonic()
            self.assertEqual(code(self.client.produce("t", 0, [b"x" * 100])), "OK")
            slowest.append(time.monotonic() - began)
            with open(f"/proc/{self.host.process.pid}/status", encoding="ascii") as file:
                peak = max(peak, next(int(line.split()[1]) for line in file if line.startswith("RssAnon")) >> 10)
        over.set()
        for thread in threads:
            thread.join()
        slowest.sort()
        print(
            f"beside 16 attackers: median {slowest[len(slowest) // 2] * 1000:.1f} ms, slowest {slowest[-1] * 1000:.1f} ms, "
            f"{peak} MB",
            file=sys.stderr,
        )
        if harness.FULL:
            self.assertLess(slowest[len(slowest) // 2], 0.3)
        if not harness.SANITIZED:
            self.assertLess(peak, 4 * 128 + 100, "four are checked at a time")

    def test_header_names_that_are_no_text(self):
        """The wire of decoded records has strings for them; whole batches keep the bytes."""
        self.client.create("t")
        names = [b"\xff\xfe", b"caf\xe9 au lait", "café".encode(), b"", b"a\0b"]
        self.client.produce("t", 0, [Record(b"v", headers=[(name, b"") for name in names])])
        request = pb.FetchRequest(partitions=[pb.FetchPartition(topic="t")], decode=True)
        got = self.client.api.Fetch(request, timeout=60).partitions[0].records[0]
        self.assertEqual([h.key for h in got.headers], ["??", "caf? au lait", "café", "", "a\0b"])
        self.assertEqual([name for name, _ in self.client.read("t", 0)[0].headers], names)

    def test_a_wrong_max_timestamp_is_corrected(self):
        """Time index, seek by time and retention go by it."""
        self.client.create("t")
        records = [Record(b"%d" % i, timestamp=NOW_MS + t) for i, t in enumerate((0, 50, 20))]
        for codec in CODECS:
            for wrong in (NOW_MS, NOW_MS + 49, NOW_MS + 1000, -1, 0):
                row = self.client.produce("t", 0, record_batch.encode(records, codec, max_timestamp=wrong))
                self.assertEqual((code(row), row.append_time_ms), ("OK", -1))
                batch = record_batch.decode_one(self.client.fetch("t", 0, row.base_offset).batches)
                self.assertEqual(batch.max_timestamp, NOW_MS + 50)
                self.assertEqual([r.timestamp - NOW_MS for r in batch.records], [0, 50, 20])
                self.assertEqual(self.client.list_offset("t", 0, NOW_MS + 51).offset, -1)


class Order(RecordCase):
    """Compressed batches are checked on another thread. Nothing overtakes them."""

    def batch(self, i):
        return (
            record_batch.encode([Record(b"%d" % i, timestamp=NOW_MS)], CODECS[i % 5]) if i % 7 else zstd_bomb(1 << 20)
        )

    def check(self, count):
        values = [record.value for record in self.client.read("t", 0)]
        self.assertEqual(
            [v if len(v) < 1000 else b"0" for v in values], [b"%d" % i if i % 7 else b"0" for i in range(count)]
        )

    def test_calls_of_a_connection(self):
        self.client.create("t")
        calls = [
            self.client.api.Produce.future(
                pb.ProduceRequest(
                    acks=pb.ACKS_LEADER, partitions=[pb.ProducePartition(topic="t", batch=self.batch(i))]
                ),
                timeout=60,
            )
            for i in range(60)
        ]
        self.assertEqual([code(call.result().partitions[0]) for call in calls], ["OK"] * 60)
        self.check(60)

    def test_streams(self):
        self.client.create("t")

        def requests(first, count, bad=None):
            for i in range(first, first + count):
                batch = record_batch.encode([], record_batch.ZSTD, plain=b"none") if i == bad else self.batch(i)
                part = pb.ProducePartition(topic="t", batch=batch)
                yield pb.ProduceStreamRequest(id=i - first + 1, acks=pb.ACKS_LEADER, partitions=[part])

        def answers(stream):
            out = {r.id: code(r.partitions[0]) for response in stream for r in response.results}
            return [out[i] for i in sorted(out)]

        self.assertEqual(answers(self.client.api.ProduceStream(requests(0, 100), timeout=60)), ["OK"] * 100)
        self.check(100)
        # One that is refused stops what follows it on the stream, compressed or not.
        stream = self.client.api.ProduceStream(requests(100, 20, bad=105), timeout=60)
        codes = answers(stream)
        self.assertEqual(codes, ["OK"] * 5 + [codes[5]] + ["PRECONDITION"] * 14)
        self.assertIn(codes[5], ("CORRUPT_BATCH", "INVALID_ARGUMENT"))
        self.check(105)


class Times(RecordCase):
    """Seek by time."""

    def seek(self, time_ms):
        row = self.client.list_offset("t", 0, time_ms)
        self.assertEqual(code(row), "OK", row)
        return row.offset, row.found_ms

    def test_every_codec(self):
        self.client.create("t")
        for codec in CODECS:
            begin = NOW_MS + 10000 * codec
            self.client.produce(
                "t", 0, record_batch.encode([Record(b"%d" % i, timestamp=begin + 1000 * i) for i in range(10)], codec)
            )
        for codec in CODECS:
            for i in range(10):
                at = NOW_MS + 10000 * codec + 1000 * i
                self.assertEqual(self.seek(at), (10 * codec + i, at))
                self.assertEqual(self.seek(at - 999), (10 * codec + i, at))
        self.assertEqual(self.seek(0), (0, NOW_MS))
        self.assertEqual(self.seek(NOW_MS + 49001), (-1, -1))
        got = self.cli("consume", "--topic", "t", "--from", f"@{NOW_MS + 47000}", "--until-end")
        self.assertEqual(got, b"7\n8\n9\n")

    def test_the_first_in_the_log_not_the_oldest(self):
        self.client.create("t")
        for times in ((5, 1, 9, 3), (2, 8), (20, 4)):
            self.client.produce("t", 0, record_batch.encode([Record(b"", timestamp=NOW_MS + t) for t in times]))
        self.assertEqual([self.seek(NOW_MS + t)[0] for t in (0, 5, 6, 9, 10, 20, 21)], [0, 0, 2, 2, 6, 6, -1])

    def test_time_of_the_append(self):
        self.client.create("t", config={"message.timestamp.type": "LogAppendTime"})
        times = []
        for codec in CODECS:
            times.append(
                self.client.produce("t", 0, record_batch.encode([Record(b"x", timestamp=5)] * 3, codec)).append_time_ms
            )
            time.sleep(0.005)
        self.assertEqual([self.seek(t) for t in times], [(3 * i, t) for i, t in enumerate(times)])
        self.assertEqual(self.seek(times[0] + 1), (3, times[1]))


if __name__ == "__main__":
    harness.main()
