"""Scenarios for writing, reading and deleting records."""

import harness
import kafka_wire
from kafka_wire import Error, batch
from record_batch import GZIP, ZSTD, Record

from .peer import UNKNOWN_ID, scenario

FOREVER = {"retention_ms": "-1"}  # the timestamps are old


def timed(*timestamps, **options):
    return batch([Record(b"value", b"key", timestamp=timestamp) for timestamp in timestamps], **options)


def new_producer(peer):
    """Kafka refuses the first request, while it gets a block of IDs."""

    def attempt():
        answer = peer.call("InitProducerId", 1, transactional_id=None)
        return answer["error_code"] == Error.NONE and answer

    return harness.until("there is a producer ID", attempt)["producer_id"]


def filled_topic(peer):
    """Partition 0 has offsets 0 to 5 in three batches. Partition 1 is empty."""
    name, topic_id = peer.topic(**FOREVER)
    for records in (timed(1000, 2000), timed(5000, 3000, codec=GZIP), timed(4000, 4500)):
        peer.produce(name, records)
    return name, topic_id


@scenario("Produce")
def produce(peer, version):
    topic = peer.topic(max_message_bytes="1024", **FOREVER)

    def ask(case, records, to=topic, index=0, **fields):
        return peer.ask(
            case,
            **{"acks": -1, "timeout_ms": 60000, **fields},
            topic_data=[{"name": to[0], "topic_id": to[1], "partition_data": [{"index": index, "records": records}]}],
        )

    good = timed(1000, 2000)
    ask("first", good)
    if version < 3:
        return
    ask("acks 1", good, acks=1)
    ask("acks 2", good, acks=2)
    ask("gzip", timed(1000, codec=GZIP))
    ask("zstd", timed(1000, codec=ZSTD))
    ask("no producer, but a sequence", timed(1000, producer_epoch=0, base_sequence=0))
    ask("unknown topic", good, to=(peer.name("none"), UNKNOWN_ID))
    ask("invalid name", good, to=("a b", kafka_wire.NO_UUID))
    ask("unknown partition", good, index=2)
    ask("negative partition", good, index=-1)
    peer.ask("no topics", acks=1)
    peer.ask("no partitions", acks=1, topic_data=[{"name": topic[0], "topic_id": topic[1]}])
    for case, records in {  # Kafka never answers null records
        "empty": b"",
        "truncated": good[:-1],
        "half a header": good[:30],
        "two batches": good + good,
        "wrong checksum": timed(1000, crc=1),
        "magic 1": timed(1000, magic=1),
        "magic 3": timed(1000, magic=3),
        "no records": batch([]),
        "wrong count": timed(1000, record_count=2, last_offset_delta=1),
        "wrong last offset": timed(1000, last_offset_delta=5),
        "control batch": timed(1000, attributes=0x20),
        "base offset": timed(1000, base_offset=7),
        "too large": batch([bytes(2000)]),
        "far future": timed(1 << 60),
        "unknown codec": timed(1000, attributes=5),
        "bad gzip": timed(1000, codec=GZIP, payload=b"not gzip"),
        "transactional": timed(1000, attributes=0x10, producer_id=1 << 20, producer_epoch=0, base_sequence=0),
    }.items():
        ask(
            case,
            records,
            to=peer.topic(case.replace(" ", "-"), 1, **FOREVER) if case in ("base offset", "far future") else topic,
        )
    ask("compacted, no key", batch([b"value"]), to=peer.topic("compacted", 1, cleanup_policy="compact"))
    peer.group()
    ask("internal topic", good, to=("__consumer_offsets", UNKNOWN_ID))

    producer = new_producer(peer)
    for case, epoch, sequence in (
        ("sequence 0", 0, 0),
        ("next sequence", 0, 1),
        ("repeated", 0, 0),
        ("gap", 0, 5),
        ("new epoch, not at 0", 1, 2),
        ("new epoch", 1, 0),
        ("old epoch", 0, 2),
        ("no sequence", 1, -1),
    ):
        ask(case, timed(1000, producer_id=producer, producer_epoch=epoch, base_sequence=sequence), index=1)
    producer = new_producer(peer)
    ask("unknown producer continues", timed(1000, producer_id=producer, producer_epoch=0, base_sequence=9), index=1)

    for case, index in (("acks 0", 0), ("acks 0, unknown partition", 2)):
        peer.wire.send(
            "Produce",
            version,
            acks=0,
            timeout_ms=60000,
            topic_data=[
                {"name": topic[0], "topic_id": topic[1], "partition_data": [{"index": index, "records": good}]}
            ],
        )
        peer.record(
            case, {"closed": peer.wire.is_closed()} if index else {"next": peer.call("ApiVersions", 0)["error_code"]}
        )


@scenario("Produce")
def log_append_time(peer, version):
    if version < 3:
        return
    name, topic_id = peer.topic(message_timestamp_type="LogAppendTime")
    rows = [{"index": index, "records": timed(1000, 2000, codec=codec)} for index, codec in enumerate((0, GZIP))]
    answer = peer.ask("append time", acks=1, topic_data=[{"name": name, "topic_id": topic_id, "partition_data": rows}])
    for row in answer["responses"][0]["partition_responses"]:
        time, row["log_append_time_ms"] = row["log_append_time_ms"], row["log_append_time_ms"] > 2000
        fetched = peer.call(
            "Fetch",
            11,
            min_bytes=1,
            max_wait_ms=60000,
            topics=[{"topic": name, "partitions": [{"partition": row["index"], "partition_max_bytes": 1000}]}],
        )
        (stored,) = kafka_wire.batches_of(fetched["responses"][0]["partitions"][0]["records"])
        (found,) = peer.call(
            "ListOffsets",
            7,
            replica_id=-1,
            topics=[{"name": name, "partitions": [{"partition_index": row["index"], "timestamp": -3}]}],
        )["topics"][0]["partitions"]
        row["stored"] = {
            "attributes": stored.attributes,
            "offset": found["offset"],
            "has that time": [stored.max_timestamp == time, found["timestamp"] == time],
        }


@scenario("Fetch")
def fetch(peer, version):
    topic = filled_topic(peer)

    def ask(case, *rows, of=topic, **fields):
        partitions = [{"partition_max_bytes": 1 << 20, **row} for row in rows]
        return peer.ask(case, **fields, topics=[{"topic": of[0], "topic_id": of[1], "partitions": partitions}])

    ask("all", {}, {"partition": 1})
    ask("read committed", {}, {"partition": 1}, isolation_level=1)
    for offset in (3, 6, 7, -1):
        ask(f"offset {offset}", {"fetch_offset": offset})
    ask("timeout", {"fetch_offset": 6}, min_bytes=1, max_wait_ms=10)
    for limit in (0, 1, 120):
        ask(f"partition limit {limit}", {"partition_max_bytes": limit})
        ask(f"limit {limit}", {}, max_bytes=limit)
    ask("repeated partition", {}, {})
    ask("unknown partition", {"partition": 2}, {"partition": -1}, {}, min_bytes=1 << 20, max_wait_ms=10)
    ask("unknown topic", {}, of=(peer.name("none"), UNKNOWN_ID))
    ask("no partitions")
    peer.ask("no topics")
    ask("current epoch", {"current_leader_epoch": 0})
    ask("future epoch", {"current_leader_epoch": 5})
    ask("last fetched epoch", {"fetch_offset": 2, "last_fetched_epoch": 0})
    ask("diverged", {"fetch_offset": 9, "last_fetched_epoch": 0})
    ask("unknown session", {}, session_id=77, session_epoch=1)
    ask("closed session", {}, session_id=77, session_epoch=-1)
    answer = ask("new session", {}, session_epoch=0)
    answer["session_id"] = bool(answer.get("session_id"))
    peer.produce(topic[0], timed(1000, codec=ZSTD), 1)
    ask("zstd", {"partition": 1})
    ask("the first partition fills the limit", {"partition": 1}, {}, max_bytes=1)


@scenario("ListOffsets")
def list_offsets(peer, version):
    topic, _ = filled_topic(peer)

    def ask(case, *rows, name=topic, **fields):
        peer.ask(case, replica_id=-1, **fields, topics=[{"name": name, "partitions": list(rows)}])

    for timestamp in (-1, -2, -3, -4, -5, -6, -9, 0, 1500, 3000, 5000, 5001):
        ask(f"timestamp {timestamp}", {"timestamp": timestamp}, {"partition_index": 1, "timestamp": timestamp})
    ask("read committed", {"timestamp": -1}, isolation_level=1)
    ask("repeated partition", {"timestamp": -1}, {"timestamp": -2})
    ask("unknown partition", {"partition_index": 2}, {"partition_index": -1})
    ask("unknown topic", {}, name=peer.name("none"))
    ask("current epoch", {"timestamp": -1, "current_leader_epoch": 0})
    ask("future epoch", {"timestamp": -1, "current_leader_epoch": 5})
    ask("no partitions")


@scenario("InitProducerId")
def init_producer_id(peer, version):
    new_producer(peer)
    first = peer.ask("new", transactional_id=None)
    peer.ask("again", transactional_id=None, producer_id=first["producer_id"], producer_epoch=0)
    peer.ask("only an epoch", transactional_id=None, producer_epoch=3)
    peer.ask("empty transactional ID", transactional_id="", transaction_timeout_ms=1000)


@scenario("OffsetForLeaderEpoch")
def offset_for_leader_epoch(peer, version):
    topic, _ = filled_topic(peer)

    def ask(case, *rows, name=topic):
        peer.ask(case, replica_id=-1, topics=[{"topic": name, "partitions": list(rows)}])

    for epoch in (0, 1, -1):
        ask(f"epoch {epoch}", {"leader_epoch": epoch}, {"partition": 1, "leader_epoch": epoch})
    ask("current epoch", {"current_leader_epoch": 0})
    ask("future epoch", {"current_leader_epoch": 5})
    ask("unknown partition", {"partition": 2})
    ask("unknown topic", {}, name=peer.name("none"))


@scenario("DeleteRecords")
def delete_records(peer, version):
    topic, _ = filled_topic(peer)

    def ask(case, *rows, name=topic):
        peer.ask(case, timeout_ms=60000, topics=[{"name": name, "partitions": list(rows)}])

    for offset in (3, 1, 7, -2):
        ask(f"offset {offset}", {"offset": offset})
    for offset in (2, 3):
        peer.ask(
            f"offset {offset} after DeleteRecords",
            "Fetch",
            11,
            topics=[{"topic": topic, "partitions": [{"fetch_offset": offset, "partition_max_bytes": 1 << 20}]}],
        )
    for timestamp in (-2, 0):
        peer.ask(
            f"timestamp {timestamp} after DeleteRecords",
            "ListOffsets",
            7,
            replica_id=-1,
            topics=[{"name": topic, "partitions": [{"timestamp": timestamp}]}],
        )
    ask("all", {"offset": -1}, {"partition_index": 1, "offset": -1})
    ask("unknown partition", {"partition_index": 2})
    ask("unknown topic", {}, name=peer.name("none"))
    ask("compacted", {}, name=peer.topic("compacted", 1, cleanup_policy="compact")[0])
