#!/usr/bin/env tests/python
"""Produce, Fetch, ListOffsets, InitProducerId, OffsetForLeaderEpoch and DeleteRecords on the wire, in every version."""

import itertools
import os
from time import monotonic, time_ns

import certificates
import grpc_client
import harness
import http2
import kafka_wire
import record_batch
from kafka_wire import Error, batch, batches_of, records_of
from record_batch import Record

HOUR_MS = 3600000
NOW = 1700000000000
OTHER_ID = bytes(range(1, 17))
KEEP = {"retention.ms": "-1"}
COMPACT = {"cleanup.policy": "compact", "segment.bytes": "16384", "min.cleanable.dirty.ratio": "0.01"}


def timed(*times):
    return batch([Record(b"%d" % time, timestamp=NOW + time) for time in times])


def numbered(producer, sequence, epoch=0):
    return batch([b"a", b"b"], producer_id=producer, producer_epoch=epoch, base_sequence=sequence)


def pick(row, *keys):
    return tuple(row[key] for key in keys)


class KafkaRecordCase(harness.TestCase):
    def begin(self, *sets, partitions=2, settings=KEEP, **options):
        self.server = self.node(sets=sets, **options).start()
        self.connect()
        self.topic_id = self.grpc.create("t", partitions, config=settings).topic_id

    def connect(self):
        self.grpc = self.enterContext(grpc_client.Client(self.server))
        self.wire = self.enterContext(kafka_wire.Connection(self.server.kafka))

    def produce_fields(self, records, partition=0, acks=-1, topic="t", topic_id=None, **fields):
        data = [
            {
                "name": topic,
                "topic_id": topic_id or self.topic_id,
                "partition_data": [{"index": partition, "records": records}],
            }
        ]
        return {"acks": acks, "timeout_ms": HOUR_MS, "topic_data": data, **fields}

    def produce(self, records, version=9, **fields):
        return self.wire.call("Produce", version, **self.produce_fields(records, **fields))["responses"][0][
            "partition_responses"
        ][0]

    def fetch_fields(self, *partitions, topic="t", topic_id=None, **fields):
        rows = [{"partition_max_bytes": 1 << 20, **row} for row in partitions]
        return {"topics": [{"topic": topic, "topic_id": topic_id or self.topic_id, "partitions": rows}], **fields}

    def fetch_rows(self, *partitions, version=12, **fields):
        return self.wire.call("Fetch", version, **self.fetch_fields(*partitions, **fields))["responses"][0][
            "partitions"
        ]

    def fetch(self, offset, row=(), **fields):
        return self.fetch_rows({"fetch_offset": offset, **dict(row)}, **fields)[0]

    def offset(self, timestamp, version=7, topic="t", **row):
        topics = [{"name": topic, "partitions": [{"timestamp": timestamp, **row}]}]
        return self.wire.call("ListOffsets", version, replica_id=-1, topics=topics)["topics"][0]["partitions"][0]


class OpenFiles(KafkaRecordCase):
    def test_unread_responses_shrink_the_next_ones_on_grpc(self):
        self.begin("plugins.transport_grpc.unread_bytes_per_client_max=2M")
        for _ in range(20):
            self.assertEqual(self.produce(batch([b"x" * 100000]))["error_code"], Error.NONE)
        request = grpc_client.pb.FetchRequest(partitions=[{"topic": "t"}])
        with http2.Wire(self.server.server, timeout=harness.WAIT_S) as wire:
            wire.begin(initial_window=0)
            wire.headers(1, http2.request("/streamit.v1.StreamIt/Fetch"))
            wire.data(1, http2.message(request.SerializeToString()), end=True)
            harness.until("the response is charged", lambda: self.server.metric("streamit_grpc_unread_bytes"))
            for request.decode in False, True:
                self.assertEqual(self.grpc.api.Fetch(request).partitions[0].next_offset, 1)
                stream = self.grpc.api.FetchStream(request, timeout=harness.WAIT_S)
                self.assertEqual([next(stream).partitions[0].next_offset for _ in range(20)], list(range(1, 21)))
                stream.cancel()

    def test_unread_responses_keep_few_files_open_on_grpc(self):
        self.begin("plugins.transport_grpc.unread_bytes_per_client_max=4M", partitions=40)
        for partition in range(40):
            self.assertEqual(self.produce(batch([b"x"]), partition=partition)["error_code"], Error.NONE)
        request = grpc_client.pb.FetchRequest(partitions=[{"topic": "t", "partition": i} for i in range(40)])
        with http2.Wire(self.server.server, timeout=harness.WAIT_S) as wire:
            wire.begin(initial_window=0)
            for stream, method in (1, "Fetch"), (3, "FetchStream"):
                wire.headers(stream, http2.request("/streamit.v1.StreamIt/" + method))
                wire.data(stream, http2.message(request.SerializeToString()), end=True)
            harness.until(
                "both are charged only for their copies",
                lambda: 2 * 40 * len(batch([b"x"])) <= self.server.metric("streamit_grpc_unread_bytes") < 64 << 10,
            )
            self.assertEqual([row.next_offset for row in self.grpc.api.Fetch(request).partitions], [1] * 40)
            self.cli(self.server, "topic", "delete", "t")
            harness.until("the files are closed", lambda: len(os.listdir(f"/proc/{self.server.process.pid}/fd")) < 80)


class Produce(KafkaRecordCase):
    def test_every_version_of_produce_and_fetch(self):
        self.begin()
        for version in range(3):
            self.assertEqual(
                pick(self.produce(batch([b"old"]), version), "error_code", "base_offset"),
                (Error.UNSUPPORTED_VERSION, -1),
            )
        sent = [
            batch([Record(b"v%d" % version, b"k", [(b"h", None)], NOW)], codec=version % 4) for version in range(3, 14)
        ]
        for offset, data in enumerate(sent):
            self.assertEqual(
                pick(self.produce(data, offset + 3), "error_code", "base_offset", "log_append_time_ms"),
                (Error.NONE, offset, -1),
            )
        sent.append(batch([b"grpc" * 50000], codec=record_batch.NONE))
        self.grpc.produce("t", 0, sent[-1])
        stored = self.grpc.fetch("t", 0, 0).batches
        self.assertEqual(
            [stored[sum(map(len, sent[:i])) :][16 : len(data)] for i, data in enumerate(sent)],
            [data[16:] for data in sent],
        )
        for version in range(4, 18):
            row = self.fetch(0, version=version)
            self.assertEqual(
                pick(row, "error_code", "high_watermark", "last_stable_offset", "aborted_transactions"),
                (Error.NONE, 12, 12, None),
            )
            self.assertEqual(row["records"], stored)
            self.assertEqual(
                pick(self.fetch(12, version=version, isolation_level=1), "records", "aborted_transactions"), (b"", [])
            )

    def test_limit_on_decompressed_records(self):
        self.begin(settings={"max.decompressed.message.bytes": "500"})
        refused = self.produce(batch([bytes(500), bytes(501)], codec=record_batch.GZIP))
        self.assertEqual(
            (refused["error_code"], [row["batch_index"] for row in refused["record_errors"]]),
            (Error.INVALID_RECORD, [1]),
        )
        for offset, records in (0, batch([bytes(501)])), (1, batch([bytes(500)] * 2, codec=record_batch.GZIP)):
            self.assertEqual(pick(self.produce(records), "error_code", "base_offset"), (Error.NONE, offset))

    def test_errors(self):
        self.begin("broker.auto_create_kafka_only=false", settings={"max.message.bytes": "1024"})
        good = batch([b"x"])
        for code, records, fields in [
            (Error.INVALID_RECORD, None, {}),
            (Error.INVALID_RECORD, b"", {}),
            (Error.INVALID_RECORD, good + good, {}),
            (Error.INVALID_RECORD, batch([b"x"], base_offset=5), {}),
            (Error.INVALID_RECORD, good[:-1], {}),
            (Error.INVALID_RECORD, good[:30], {}),
            (Error.INVALID_RECORD, batch([]), {}),
            (Error.CORRUPT_MESSAGE, batch([b"x"], crc=1), {}),
            (Error.UNSUPPORTED_FOR_MESSAGE_FORMAT, batch([b"x"], magic=1), {}),
            (Error.UNSUPPORTED_COMPRESSION_TYPE, batch([b"x"], attributes=5), {}),
            (Error.UNSUPPORTED_COMPRESSION_TYPE, batch([b"x"], codec=record_batch.ZSTD), {"version": 6}),
            (Error.MESSAGE_TOO_LARGE, batch([bytes(1000)]), {}),
            (Error.INVALID_REQUIRED_ACKS, good, {"acks": 2}),
            (
                Error.INVALID_RECORD,
                batch([b"x"], attributes=0x10, producer_id=1, producer_epoch=0, base_sequence=0),
                {"transactional_id": "a"},
            ),
            (Error.UNKNOWN_TOPIC_OR_PARTITION, good, {"topic": "missing"}),
            (Error.UNKNOWN_TOPIC_OR_PARTITION, good, {"topic": ""}),
            (Error.UNKNOWN_TOPIC_OR_PARTITION, good, {"partition": 2}),
            (Error.UNKNOWN_TOPIC_OR_PARTITION, good, {"partition": -1}),
            (Error.UNKNOWN_TOPIC_ID, good, {"version": 13, "topic_id": OTHER_ID}),
            (Error.UNKNOWN_TOPIC_ID, good, {"version": 13, "topic_id": bytes(16)}),
        ]:
            with self.subTest(code=code, fields=fields):
                self.assertEqual(
                    pick(self.produce(records, **fields), "error_code", "base_offset", "log_start_offset"),
                    (code, -1, -1),
                )
        self.assertEqual(self.wire.call("Produce", 9, acks=1)["responses"], [])
        self.assertEqual(self.server.events("topic_auto_create"), [])
        for epoch, sequence in (0, 0), (-1, 0):  # what some clients send without a producer id
            self.assertEqual(self.produce(numbered(-1, sequence, epoch))["error_code"], Error.NONE)

    def test_acks_0_and_pipelining(self):
        self.begin("broker.inflight_bytes_max=8k")  # requests behind a compressed one have to wait
        frames = [
            self.wire.frame("Produce", 9, **self.produce_fields(batch([b"%d" % i], codec=i % 7 == 0), acks=i % 3 - 1))
            for i in range(300)
        ]
        self.wire.socket.sendall(b"".join(frames))
        self.assertEqual(
            [self.wire.receive()["responses"][0]["partition_responses"][0]["base_offset"] for _ in range(200)],
            [i for i in range(300) if i % 3 != 1],
        )
        self.assertEqual(
            [record.value for record in records_of(self.fetch(0)["records"])], [b"%d" % i for i in range(300)]
        )
        self.wire.send("Produce", 9, **self.produce_fields(batch([b"x"]), acks=0, topic="missing"))
        self.assertTrue(self.wire.is_closed())

    def test_idempotence(self):
        self.begin(settings={"max.message.bytes": "1024"})
        answers = [self.wire.call("InitProducerId", version, transactional_id=None) for version in range(5)]
        self.assertEqual({pick(answer, "error_code", "producer_epoch") for answer in answers}, {(Error.NONE, 0)})
        first, second, third, _, _ = {answer["producer_id"] for answer in answers}
        for code, fields in [
            (Error.INVALID_REQUEST, {"transactional_id": ""}),
            (Error.INVALID_REQUEST, {"transactional_id": None, "producer_id": 1}),
        ]:
            self.assertEqual(
                pick(self.wire.call("InitProducerId", 4, **fields), "error_code", "producer_id", "producer_epoch"),
                (code, -1, -1),
            )
        too_large = batch([bytes(1000)], producer_id=third, producer_epoch=0, base_sequence=10)
        for data, expected in [
            (numbered(first, 0), (Error.NONE, 0)),
            (numbered(first, 2), (Error.NONE, 2)),
            (numbered(first, 0), (Error.NONE, 0)),
            (numbered(first, 6), (Error.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)),
            (numbered(first, 0, 1), (Error.NONE, 4)),
            (numbered(first, 4), (Error.INVALID_PRODUCER_EPOCH, -1)),
            (numbered(second, 70), (Error.NONE, 6)),  # an unknown producer continues
            (too_large, (Error.MESSAGE_TOO_LARGE, -1)),
            (numbered(third, 11), (Error.UNKNOWN_PRODUCER_ID, -1)),
            (numbered(third, 10), (Error.NONE, 8)),
        ]:  # but skips no refused batch
            self.assertEqual(pick(self.produce(data), "error_code", "base_offset"), expected)

    def test_another_client_cannot_erase_a_refusal(self):
        self.begin(settings={"max.message.bytes": "1024"})
        self.assertEqual(
            self.produce(batch([bytes(1000)], producer_id=1, producer_epoch=0, base_sequence=0))["error_code"],
            Error.MESSAGE_TOO_LARGE,
        )
        with kafka_wire.Connection(self.server.kafka, source_address=("127.0.0.2", 0)) as other:
            data = numbered(2, 0)
            other.call(
                "Produce",
                7,
                acks=1,
                topic_data=[
                    {"name": "missing", "partition_data": [{"index": i, "records": data} for i in range(8000)]}
                ],
            )
        self.assertEqual(
            [self.produce(numbered(1, sequence))["error_code"] for sequence in (1, 0)],
            [Error.UNKNOWN_PRODUCER_ID, Error.NONE],
        )

    def test_a_quota_delays_also_new_connections(self):
        config = self.path("quota.cfg")
        with open(config, "w", encoding="utf-8") as file:
            file.write(
                harness.read(harness.CONFIG)
                .decode()
                .replace(
                    "broker: {",
                    'broker: { quotas: ( { client_id = "test"; produce_bytes_per_s = 1; fetch_bytes_per_s = 1; } );',
                    1,
                )
            )
        self.begin(config=config)
        with kafka_wire.Connection(self.server.kafka) as wire:
            answer = wire.call("Produce", 9, **self.produce_fields(batch([bytes(9000)])))
            self.assertEqual(
                pick(answer["responses"][0]["partition_responses"][0], "error_code", "base_offset"), (Error.NONE, 0)
            )
            self.assertGreater(answer["throttle_time_ms"], HOUR_MS)
        answer = self.wire.call("Fetch", 12, **self.fetch_fields({}))
        self.assertEqual(len(records_of(answer["responses"][0]["partitions"][0]["records"])), 1)
        self.assertGreater(answer["throttle_time_ms"], HOUR_MS)

        with kafka_wire.Connection(self.server.kafka) as writer, kafka_wire.Connection(self.server.kafka) as reader:
            writer.send("Produce", 9, **self.produce_fields(batch([b"waits"])))
            reader.send("Fetch", 12, **self.fetch_fields({}))
            for quota in ("produce", "fetch"):
                harness.until(
                    "the request is tried again",
                    lambda quota=quota: self.server.metric(
                        f'streamit_quota_throttled_total{{quota="{quota}_bytes_per_s"}}'
                    )
                    > 3,
                )
            self.assertEqual(self.server.stop(), 0)
            self.assertEqual([writer.is_closed(), reader.is_closed()], [True, True])


class Fetch(KafkaRecordCase):
    def test_errors_and_limits(self):
        self.begin()
        for partition in range(2):
            self.produce(timed(1, 2), partition=partition)
            self.produce(timed(3), partition=partition)
        for code, offset, row, fields in [
            (Error.OFFSET_OUT_OF_RANGE, 4, {}, {}),
            (Error.OFFSET_OUT_OF_RANGE, -1, {}, {}),
            (Error.UNKNOWN_TOPIC_OR_PARTITION, 0, {"partition": 2}, {}),
            (Error.UNKNOWN_TOPIC_OR_PARTITION, 0, {}, {"topic": "missing"}),
            (Error.UNKNOWN_TOPIC_ID, 0, {}, {"version": 13, "topic_id": OTHER_ID}),
            (Error.UNKNOWN_LEADER_EPOCH, 0, {"current_leader_epoch": 9}, {}),
        ]:
            answer = self.fetch(offset, row, min_bytes=1, max_wait_ms=HOUR_MS, **fields)
            self.assertEqual(
                pick(answer, "error_code", "high_watermark", "log_start_offset", "records"), (code, -1, -1, b"")
            )
        self.assertEqual(batches_of(self.fetch(1)["records"])[0].base_offset, 0)
        rows = self.fetch_rows({"partition": 1}, {"partition": 0}, {"partition": 1, "fetch_offset": 2})
        self.assertEqual([(row["partition_index"], len(records_of(row["records"]))) for row in rows], [(1, 1), (0, 3)])
        for limit, fields in (1, {}), (1 << 20, {"max_bytes": 0}):
            rows = self.fetch_rows(
                *({"partition": partition, "partition_max_bytes": limit} for partition in (1, 0)), **fields
            )
            self.assertEqual([len(row["records"]) for row in rows], [len(timed(1, 2)), 0])

    def test_an_error_that_can_last_comes_after_a_pause(self):
        self.begin()
        for _ in range(5):
            began = monotonic()
            answer = self.fetch(0, topic="missing", min_bytes=1, max_wait_ms=HOUR_MS)
            self.assertEqual(answer["error_code"], Error.UNKNOWN_TOPIC_OR_PARTITION)
            self.assertGreater(monotonic() - began, 0.015)

    def test_waiting_and_sessions(self):
        self.begin(f"broker.fetch_wait_max_ms={HOUR_MS}")
        wait = {"min_bytes": 1, "max_wait_ms": HOUR_MS}
        self.assertEqual(
            pick(self.wire.call("Fetch", 12, session_epoch=0, **wait), "error_code", "session_id", "responses"),
            (Error.NONE, 0, []),
        )
        answer = self.wire.call("Fetch", 12, **self.fetch_fields({}, session_id=5, session_epoch=1, **wait))
        self.assertEqual(pick(answer, "error_code", "responses"), (Error.FETCH_SESSION_ID_NOT_FOUND, []))
        self.assertEqual(self.fetch(0, min_bytes=0, max_wait_ms=HOUR_MS)["records"], b"")
        with kafka_wire.Connection(self.server.kafka) as gone:
            for wire in self.wire, gone:
                wire.send("Fetch", 13, **self.fetch_fields({}, **wait))
            self.server.wait_metric("streamit_fetch_parked", 2)
        self.server.wait_metric("streamit_fetch_parked", 1)
        self.grpc.produce("t", 0, [b"news"])
        self.assertEqual(records_of(self.wire.receive()["responses"][0]["partitions"][0]["records"])[0].value, b"news")
        self.wire.send("Fetch", 12, **self.fetch_fields({"fetch_offset": 1}, **wait))
        self.server.wait_metric("streamit_fetch_parked", 1)
        self.assertEqual(self.server.stop(), 0)

    def open_session(self, *partitions, version=12):
        """Returns the first response, and a function for the next ones. That waits for news, and returns the rows by
        partition."""
        first, epochs = self.wire.call(
            "Fetch", version, **self.fetch_fields(*partitions, session_epoch=0)
        ), itertools.count(1)

        def fetch(*changed, forget=(), max_wait_ms=HOUR_MS):
            gone = [{"topic": "t", "topic_id": self.topic_id, "partitions": list(forget)}]
            answer = self.wire.call(
                "Fetch",
                version,
                **self.fetch_fields(
                    *changed,
                    session_id=first["session_id"],
                    session_epoch=next(epochs),
                    forgotten_topics_data=gone,
                    min_bytes=1,
                    max_wait_ms=max_wait_ms,
                ),
            )
            return answer["error_code"] or {
                row["partition_index"]: row for topic in answer["responses"] for row in topic["partitions"]
            }

        return first, fetch

    def test_a_session_reports_only_changes_in_every_version(self):
        self.begin(f"broker.fetch_wait_max_ms={HOUR_MS}", partitions=8)
        for end, version in enumerate(version for version in kafka_wire.versions("Fetch") if version >= 7):
            first, fetch = self.open_session(
                *({"partition": i, "fetch_offset": end if i < 2 else 0} for i in range(7)), version=version
            )
            self.assertEqual([row["partition_index"] for row in first["responses"][0]["partitions"]], list(range(7)))
            self.assertEqual(fetch(max_wait_ms=0), {})
            self.assertEqual(list(fetch({"partition": 7}, forget=[0], max_wait_ms=0)), [7])
            for partition in 0, 1:
                self.produce(batch([b"news"]), partition=partition)
            rows = fetch()
            self.assertEqual(
                (list(rows), rows[1]["high_watermark"], len(records_of(rows[1]["records"]))), ([1], end + 1, 1)
            )
            self.assertEqual(fetch({"partition": 1, "fetch_offset": end + 1}, max_wait_ms=0), {})

    def test_a_session_notices_a_new_log_start_and_a_deleted_topic(self):
        self.begin(f"broker.fetch_wait_max_ms={HOUR_MS}")
        self.produce(timed(1, 2))
        _, fetch = self.open_session({"fetch_offset": 2}, version=13)
        self.wire.call("DeleteRecords", 2, topics=[{"name": "t", "partitions": [{"offset": 1}]}], timeout_ms=HOUR_MS)
        self.assertEqual(harness.until("the row is reported", lambda: fetch(max_wait_ms=1))[0]["log_start_offset"], 1)
        self.wire.call("DeleteTopics", 4, topic_names=["t"], timeout_ms=HOUR_MS)
        self.assertEqual([fetch()[0]["error_code"] for _ in range(2)], [Error.UNKNOWN_TOPIC_ID, Error.UNKNOWN_TOPIC_ID])

    def test_sessions_are_private_and_bounded(self):
        self.begin("plugins.transport_kafka.fetch_session_bytes_max=8192", partitions=8)
        used = 'streamit_resource_used{transport_kafka,resource="fetch_session_bytes"}'
        many = [{"partition": i} for i in range(8)]
        first, _ = self.open_session(*many)
        self.assertEqual((first["session_id"], len(first["responses"][0]["partitions"])), (0, 8))
        first, fetch = self.open_session({})
        ids = {"session_id": first["session_id"]}
        with kafka_wire.Connection(self.server.kafka) as other:
            self.assertEqual(
                [other.call("Fetch", 12, session_epoch=epoch, **ids)["error_code"] for epoch in (1, -1)],
                [Error.FETCH_SESSION_ID_NOT_FOUND, Error.NONE],
            )
        self.assertEqual(
            self.wire.call("Fetch", 12, session_epoch=2, **ids)["error_code"], Error.INVALID_FETCH_SESSION_EPOCH
        )
        self.assertEqual(
            self.wire.call("Fetch", 13, session_epoch=1, **ids)["error_code"], Error.FETCH_SESSION_TOPIC_ID_ERROR
        )
        self.assertEqual([fetch(max_wait_ms=0), fetch(*many)], [{}, Error.FETCH_SESSION_ID_NOT_FOUND])
        _, fetch = self.open_session({})
        self.assertEqual([fetch(forget=[0]), fetch()], [{}, Error.FETCH_SESSION_ID_NOT_FOUND])
        self.open_session({})
        self.assertGreater(self.server.metric(used), 0)
        self.wire.close()
        self.server.wait_metric(used, 0)

    def test_a_refusal_names_every_record_at_fault(self):
        year_ms, now = 365 * 24 * HOUR_MS, time_ns() // 1000000
        self.begin(
            settings={**COMPACT, **{f"message.timestamp.{side}.max.ms": str(year_ms) for side in ("before", "after")}}
        )
        good = Record(b"v", b"k", timestamp=now)
        for code, key, years in (
            (Error.INVALID_RECORD, None, 0),
            (Error.INVALID_TIMESTAMP, b"k", 2),
            (Error.INVALID_TIMESTAMP, b"k", -2),
        ):
            bad = Record(b"v", key, timestamp=now + years * year_ms)
            for codec, index in (0, 0), (0, 2), (1, 70):
                with self.subTest(key=key, years=years, index=index):
                    result = self.produce(batch([good] * index + [bad, good, bad], codec=codec))
                    self.assertEqual(
                        (result["error_code"], [error["batch_index"] for error in result["record_errors"]]),
                        (code, [index, index + 2]),
                    )

        mixed = [Record(b"v", b"k", timestamp=now + 2 * year_ms), good, Record(b"v", None, timestamp=now)]
        self.assertEqual([error["batch_index"] for error in self.produce(batch(mixed))["record_errors"]], [0, 2])
        self.assertEqual(pick(self.produce(batch([good])), "error_code", "base_offset"), (Error.NONE, 0))

    def test_batches_without_records_are_left_out(self):
        self.begin("broker.compaction_interval_ms=20", settings=COMPACT)
        self.assertEqual(self.produce(batch([b"no key"]))["error_code"], Error.INVALID_RECORD)
        for i in range(40):
            records = [Record(os.urandom(2000), b"live-%d" % i if i % 4 == 3 else b"old", timestamp=NOW)]
            self.produce(
                batch(records, codec=i % 2, producer_id=i, producer_epoch=0, base_sequence=0)
                if i % 3
                else batch(records)
            )
        harness.until("the log is compacted", lambda: len(self.grpc.read("t", 0, sparse=True)) < 20)
        self.assertEqual(self.server.stop(), 0)
        self.server.sets.append(f"broker.compaction_interval_ms={HOUR_MS}")
        self.server.start()
        self.connect()
        stored = batches_of(self.grpc.fetch("t", 0, 0).batches)
        self.assertEqual({each.codec for each in stored if not each.records}, {0})
        for offset in range(40):
            expected = [each for each in stored if each.records and each.base_offset >= offset]
            self.assertEqual(batches_of(self.fetch(offset)["records"]), expected)
            self.assertEqual(batches_of(self.fetch(offset, max_bytes=1)["records"]), expected[:1])

    def compact(self, **settings):
        configs = [
            {"name": key.replace("_", "."), "value": value}
            for key, value in {"cleanup_policy": "compact", **settings}.items()
        ]
        response = self.wire.call(
            "IncrementalAlterConfigs", 1, resources=[{"resource_type": 2, "resource_name": "t", "configs": configs}]
        )
        self.assertEqual(response["responses"][0]["error_code"], Error.NONE)

    def test_compacted_partitions_fill_a_fetch(self):
        self.begin(
            "broker.compaction_interval_ms=20",
            partitions=3,
            settings={**KEEP, "segment.bytes": "1048576", "flush.policy": "commit"},
        )
        for key in b"a", b"a", b"b", b"c", b"d", b"e", b"f":
            records = batch([Record(bytes(400000), key, timestamp=NOW)])
            for partition in range(3):
                self.produce(records, partition=partition)
        self.compact()
        self.server.wait_metric("streamit_compaction_removed_records_total", 3)

        for limit, batches in (1 << 20, 2), (1700000, 4):
            partitions = self.fetch_rows(
                *({"partition": i, "fetch_offset": 1, "partition_max_bytes": limit} for i in range(3))
            )
            self.assertEqual([len(each["records"]) // len(records) for each in partitions], [batches] * 3)

    def merge(self, apart_ms, **settings):
        """Compact 12 closed segments that have nothing to remove. Returns how many are left."""
        self.begin(
            "broker.compaction_interval_ms=20",
            partitions=1,
            settings={**KEEP, "segment.bytes": "16384", "flush.policy": "commit"},
        )
        for i in range(13):
            self.produce(batch([Record(bytes(9000), b"%d" % i, timestamp=NOW - (12 - i) * apart_ms)]))

        # The cleaner can see new settings before the engine, which would split its output by the old size.
        self.compact(cleanup_policy="delete", segment_bytes="40000")
        self.produce(batch([Record(b"", b"after the change", timestamp=NOW)]))
        before = self.grpc.read("t", 0)

        self.compact(**settings)
        self.server.wait_log("compacted", end=12)
        self.assertEqual(self.grpc.read("t", 0), before)
        return len(self.server.segments("t", 0)) - 1

    def test_small_segments_are_merged(self):
        self.assertEqual(self.merge(HOUR_MS), 3)

    def test_a_merge_does_not_keep_old_records_from_retention(self):
        self.assertEqual(self.merge(NOW // 13, cleanup_policy="compact,delete", retention_ms=str(NOW * 5)), 4)

    def test_one_fetch_skips_any_number_of_empty_batches(self):
        self.begin("broker.compaction_interval_ms=20", settings=COMPACT)
        for i in range(300):  # the emptied batch of each producer stays
            self.produce(batch([Record(b"x", b"key", timestamp=NOW)], producer_id=i, producer_epoch=0, base_sequence=0))
        for _ in range(20):
            self.produce(batch([Record(os.urandom(2000), b"key", timestamp=NOW)]))
        harness.until("the log is compacted", lambda: batches_of(self.fetch(0)["records"])[0].base_offset >= 300)
        for version in 4, 12:  # with this limit, each batch is one read
            self.assertEqual(
                [len(each.records) for each in batches_of(self.fetch(0, version=version, max_bytes=1)["records"])], [1]
            )

    def test_a_log_that_ends_with_empty_batches(self):
        self.begin(
            "broker.compaction_interval_ms=20",
            "broker.retention_check_interval_ms=20",
            settings=COMPACT | {"segment.ms": "50", "delete.retention.ms": "0"},
        )
        self.produce(batch([Record(b"1", b"stays", timestamp=NOW)]))
        self.produce(batch([Record(b"2", b"goes", timestamp=NOW)], producer_id=1, producer_epoch=0, base_sequence=0))
        self.produce(batch([Record(None, b"goes", timestamp=NOW)]))

        def read(offset, version):
            return [
                (each.base_offset, len(each.records))
                for each in batches_of(self.fetch(offset, version=version)["records"])
            ]

        harness.until(
            "the tombstone is removed", lambda: read(1, 12) == [(2, 0)]
        )  # librdkafka finds the end by this batch
        self.assertEqual(
            [read(offset, 4) for offset in range(4)], [[(0, 1)], [], [], []]
        )  # kafka-python 2.0.2 cannot read it
        self.wire.send("Fetch", 4, **self.fetch_fields({"fetch_offset": 1}, min_bytes=1, max_wait_ms=HOUR_MS))
        self.server.wait_metric("streamit_fetch_parked", 1)
        self.grpc.produce("t", 0, batch([Record(b"3", b"new", timestamp=NOW)]))
        self.assertEqual(
            [each.base_offset for each in batches_of(self.wire.receive()["responses"][0]["partitions"][0]["records"])],
            [3],
        )


class Offsets(KafkaRecordCase):
    def test_rights(self):
        ca = certificates.Authority(self.path("ca"))
        with open(self.path("node.cfg"), "wb") as file:
            file.write(
                harness.read(harness.CONFIG).replace(
                    b"plugins: {", b'plugins: { auth_acl: { superusers = [ "Cert:root" ]; };'
                )
            )
        sets = ["broker.auth=auth_acl", *ca.sets("transport_kafka", "transport_grpc", client_certificate="accept")]
        node, root = self.node(sets=sets, config=self.path("node.cfg")).start(), ca.client("root")
        options = ["--tls-ca", ca.file, "--tls-certificate", root.certificate, "--tls-key", root.key]
        self.cli(node, "topic", "create", "--name", "t", options=options)
        with kafka_wire.Connection(node.kafka, tls=ca.context(root)) as wire:
            self.topic_id = wire.call("Metadata", 12, topics=[{"name": "t"}])["topics"][0]["topic_id"]
        self.wire = self.enterContext(kafka_wire.Connection(node.kafka, tls=ca.context(ca.client("app"))))

        no_topic = {"version": 13, "topic_id": kafka_wire.NO_UUID}
        self.assertEqual(self.produce(batch([b"x"]), **no_topic)["error_code"], Error.UNKNOWN_TOPIC_ID)
        self.assertEqual(self.fetch(0, **no_topic)["error_code"], Error.UNKNOWN_TOPIC_ID)

        for right, expected in (
            (None, [Error.TOPIC_AUTHORIZATION_FAILED] * 7),
            (
                "write",
                [
                    Error.NONE,
                    Error.NONE,
                    Error.TOPIC_AUTHORIZATION_FAILED,
                    Error.TOPIC_AUTHORIZATION_FAILED,
                    Error.NONE,
                    Error.NONE,
                    Error.TOPIC_AUTHORIZATION_FAILED,
                ],
            ),
            ("read", [Error.NONE] * 6 + [Error.TOPIC_AUTHORIZATION_FAILED]),
            ("delete", [Error.NONE] * 7),
        ):
            if right:
                self.cli(
                    node, "acl", "add", "--principal", "Cert:app", "--allow", right, "--topic", "t", options=options
                )
            rows = [
                self.produce(timed(1)),
                self.produce(timed(1), 13),
                self.fetch(0),
                self.fetch(0, version=13),
                self.offset(-1),
            ]
            self.assertEqual([row["error_code"] for row in rows] + [self.epoch_end(0)[0], self.delete(0)[0]], expected)
        self.assertEqual(len(records_of(self.fetch(0)["records"])), 6)
        self.assertEqual(self.fetch(0, topic="missing")["error_code"], Error.TOPIC_AUTHORIZATION_FAILED)

    def epoch_end(self, epoch, version=4, **row):
        topics = [{"topic": "t", "partitions": [{"leader_epoch": epoch, **row}]}]
        answer = self.wire.call("OffsetForLeaderEpoch", version, topics=topics)["topics"][0]["partitions"][0]
        return pick(answer, "error_code", "leader_epoch", "end_offset")

    def delete(self, offset, version=2, topic="t"):
        topics = [{"name": topic, "partitions": [{"offset": offset}]}]
        answer = self.wire.call("DeleteRecords", version, topics=topics, timeout_ms=HOUR_MS)["topics"][0]["partitions"][
            0
        ]
        return pick(answer, "error_code", "low_watermark")

    def next_epoch(self):
        self.server.kill()
        self.server.start()
        self.connect()
        return self.offset(-1)["leader_epoch"]

    def test_list_offsets(self):
        self.begin()
        self.assertEqual(pick(self.offset(-3), "error_code", "offset", "timestamp"), (Error.NONE, -1, -1))
        for data in timed(10, 20), timed(30, 90, 90, 40), timed(50):
            self.produce(data)
        for version in kafka_wire.versions("ListOffsets"):
            for timestamp, expected in (-1, (7, -1)), (-2, (0, -1)), (NOW + 11, (1, NOW + 20)), (NOW + 91, (-1, -1)):
                self.assertEqual(
                    pick(self.offset(timestamp, version), "error_code", "offset", "timestamp"), (Error.NONE, *expected)
                )
        self.assertEqual(pick(self.offset(-3), "offset", "timestamp"), (3, NOW + 90))

        # The local start, the last remote offset and the next upload of a topic that is not tiered.
        for timestamp, since, expected in (-4, 8, (0, 0)), (-5, 9, (-1, -1)), (-6, 11, (-1, -1)):
            answer = self.offset(timestamp, since)
            self.assertEqual(pick(answer, "error_code", "offset", "leader_epoch"), (Error.NONE, *expected))
            self.assertEqual(self.offset(timestamp, since - 1)["error_code"], Error.UNSUPPORTED_VERSION)

        for code, answer in (
            (Error.UNSUPPORTED_VERSION, self.offset(-3, 6)),
            (Error.UNSUPPORTED_VERSION, self.offset(-(1 << 63))),
            (Error.UNKNOWN_TOPIC_OR_PARTITION, self.offset(-1, topic="missing")),
        ):
            self.assertEqual(pick(answer, "error_code", "offset", "leader_epoch"), (code, -1, -1))
        topics = [
            {"name": "t", "partitions": [{"partition_index": partition, "timestamp": -1} for partition in (0, 1, 0)]}
        ]
        self.assertEqual(
            [row["error_code"] for row in self.wire.call("ListOffsets", 7, topics=topics)["topics"][0]["partitions"]],
            [Error.INVALID_REQUEST, Error.NONE, Error.INVALID_REQUEST],
        )

    def test_epochs_and_deletion(self):
        self.begin(settings={**KEEP, "flush.policy": "onroll"})
        self.produce(timed(1, 2))
        middle = self.next_epoch()
        self.produce(timed(3, 4))
        last = self.next_epoch()
        self.assertTrue(0 < middle < last)
        self.assertEqual(
            [self.offset(time)["leader_epoch"] for time in (-2, NOW + 2, NOW + 3, -3, NOW + 5)],
            [0, 0, middle, middle, -1],
        )
        self.assertEqual(
            [self.offset(-1, current_leader_epoch=epoch)["error_code"] for epoch in (middle, last, last + 1)],
            [Error.FENCED_LEADER_EPOCH, Error.NONE, Error.UNKNOWN_LEADER_EPOCH],
        )
        for version in range(2, 5):
            self.assertEqual(
                [self.epoch_end(epoch, version) for epoch in (-1, 0, middle, last, last + 1)],
                [
                    (Error.NONE, -1, -1),
                    (Error.NONE, 0, 2),
                    (Error.NONE, middle, 4),
                    (Error.NONE, last, 4),
                    (Error.NONE, -1, -1),
                ],
            )
        self.assertEqual(self.epoch_end(0, current_leader_epoch=0), (Error.FENCED_LEADER_EPOCH, -1, -1))
        self.assertEqual(self.fetch(3, {"last_fetched_epoch": 0})["diverging_epoch"], {"epoch": 0, "end_offset": 2})
        answer = self.wire.call("Fetch", 16, **self.fetch_fields({"current_leader_epoch": 0}))
        row, (node,) = answer["responses"][0]["partitions"][0], answer["node_endpoints"]
        self.assertEqual(
            (row["error_code"], row["current_leader"]),
            (Error.FENCED_LEADER_EPOCH, {"leader_id": node["node_id"], "leader_epoch": last}),
        )
        self.assertEqual(f"{node['host']}:{node['port']}", self.server.kafka)

        self.assertEqual(
            [self.delete(version + 1, version) for version in range(3)],
            [(Error.NONE, 1), (Error.NONE, 2), (Error.NONE, 3)],
        )
        self.assertEqual(
            [self.delete(1), self.delete(5), self.delete(-2), self.delete(0, topic="missing")],
            [
                (Error.NONE, 3),
                (Error.OFFSET_OUT_OF_RANGE, -1),
                (Error.OFFSET_OUT_OF_RANGE, -1),
                (Error.UNKNOWN_TOPIC_OR_PARTITION, -1),
            ],
        )
        self.assertEqual(pick(self.offset(-2), "offset", "leader_epoch"), (3, middle))
        self.assertEqual(
            (self.epoch_end(0), self.fetch(2)["error_code"], self.delete(-1)),
            ((Error.NONE, 0, 3), Error.OFFSET_OUT_OF_RANGE, (Error.NONE, 4)),
        )
        self.grpc.create("compacted", config=COMPACT)
        self.assertEqual(self.delete(0, topic="compacted"), (Error.POLICY_VIOLATION, -1))


if __name__ == "__main__":
    harness.main()
