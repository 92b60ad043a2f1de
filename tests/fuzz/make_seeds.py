#!/usr/bin/env tests/python
"""Make the seeds of the fuzzers from real files: tests/fuzz/make_seeds.py, with a built tree.

A node writes topics in every codec over several segments, is killed and started, and its files are packed as the
fuzzers take them (fuzz.h). Seeds are named seed-*; other files of a corpus are inputs that once found something.
"""

import base64
import glob
import json
import os
import shutil
import struct

HERE = os.path.dirname(os.path.abspath(__file__))

import grpc_client
import harness
import kafka_transactions
import kafka_wire
import mqtt_wire
import oidc
import protobuf_child
import record_batch
from decode_examples import INVALID, VALID

pb = grpc_client.pb

# In the order of `names` in fuzz_storage.c and fuzz_metadata.c.
STORAGE = [
    "00000000000000000000.log",
    "00000000000000000000.index",
    "00000000000000000000.timeindex",
    "00000000000000000010.log",
    "00000000000000000010.index",
    "00000000000000000010.timeindex",
    "00000000000000000020.log",
    "00000000000000000000.log.swap",
    "00000000000000000010.log.swap",
    "recovery-point",
    "log-start-offset",
    "00000000000000000020.log.swap",
    "partition.metadata",
    "leader-epoch-checkpoint",
    "damage",
]
METADATA = [
    "log-00000000000000000000",
    "log-00000000000000000001",
    "log-00000000000000000002",
    "log-00000000000000000003",
    "snapshot-00000000000000000001",
    "snapshot-00000000000000000002",
    "snapshot-00000000000000000003",
]


def seed(corpus, name, data):
    folder = os.path.join(HERE, "corpus", corpus)
    os.makedirs(folder, exist_ok=True)
    with open(os.path.join(folder, f"seed-{name}"), "wb") as file:
        file.write(data)


def decoders():
    for index, (document, data, _) in enumerate(VALID + INVALID):
        seed("serde", f"{index:02}", document["schema"].encode() + b"\n" + data)


def json_schemas():
    draft = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
    formats = {"date-time": "2027-01-09T10:00:00.5+01:00", "email": '"a b"@[IPv6:::1]', "hostname": "a-b.example"}
    formats |= {"uri": "https://u@shop.example:1/a%20?b#c", "regex": "(?i)[a-z]\\p{Letter}", "duration": "P1DT2H"}
    tree = {"$id": "a/tree", "$dynamicAnchor": "n", "items": {"$dynamicRef": "#n"}, "$defs": {"a": {"$anchor": "a"}}}
    for name, schema, value in (
        ("numbers", {"type": ["integer", "null"], "minimum": 0, "exclusiveMaximum": 1e3, "multipleOf": 0.5}, 12),
        ("strings", {"minLength": 1, "pattern": "^(a|\\s)+[\\w-.]{2}", "enum": ["a bc", {"a": [1]}]}, "a bc"),
        ("formats", {"items": [{"format": name} for name in formats]}, [*formats.values()]),
        ("arrays", {"prefixItems": [True], "contains": {"const": 1}, "uniqueItems": True}, [{"a": 1}, 1, [2]]),
        (
            "objects",
            {"required": ["a"], "patternProperties": {"^x": {}}, "propertyNames": {}, "dependencies": {"a": ["x"]}},
            {"a": 1, "x": 2},
        ),
        (
            "branches",
            {"oneOf": [{"properties": {"a": {}}}, False], "if": {}, "then": {}, "unevaluatedProperties": False},
            {"a": 1},
        ),
        (
            "references",
            draft | {"$defs": {"t": tree}, "anyOf": [{"$ref": "#/$defs/t"}, {"$ref": "a/tree#a"}]},
            [[], [[1]]],
        ),
    ):
        seed("json_schema", name, f"{json.dumps(schema)}\n{json.dumps(value)}".encode())
    seed("json_schema", "pattern", b"^[A-Z_-]{2,3}\\.\\d+x?\\w*$\nAB.12x")


def forwarder_http():
    key = b"whsec_" + base64.b64encode(bytes(range(32)))
    url = b"https://shop.example:8443/hooks/t%6fken?key=abcdef"
    date = b"Sun, 06 Nov 1994 08:49:%d GMT"
    records = [b"k\r\n%", b'{"a":\n[1]}', b"ce_type", b"a b", b"", b"", b"traceparent", b"00-ab"]
    records += [b"", b"1", b"content-type", b"text/csv", b"", b"1,2", b"ce_a: b\r\nX", b"c"]
    for name, kind, fields in (
        ("single", 0, records),
        ("lines", 1, records),
        ("array", 2, records),
        ("text", 3, [b"", b"a,1", b"", b"", b"", b"b\n2"]),
        ("options", 4, [url, b"X-Key: abc\r\n\nX-B: 1", b"me:word", key + b" " + key, b"no /hooks/token for me:word"]),
        ("password", 4, [b"http://me:word@[::1]/"]),
        ("seconds", 5, [b"429", b"120"]),
        ("date", 5, [b"503", date % 39, date % 37]),
    ):
        seed("forwarder_http", name, bytes([kind]) + b"\0".join(fields))


def pack(how, files):
    """files: [(number of the name, bytes)]"""
    return bytes([how] if how is not None else []) + b"".join(struct.pack(">BH", n, len(d)) + d for n, d in files)


def summed(lines):
    return lines + f"{record_batch.crc32c(lines):08x}\n".encode()


def batches():
    for codec in range(5):
        for count in (1, 3):
            records = [
                record_batch.Record(
                    b"value %d" % i * 5, None if i == 1 else b"key", [(b"h", b"v"), (b"n", None)], 1000 + i
                )
                for i in range(count)
            ]
            seed(
                "batch",
                f"{record_batch.CODEC_NAMES[codec]}-{count}",
                bytes([0b1101, 40]) + record_batch.encode(records, codec=codec),
            )
    seed(
        "batch",
        "producer",
        bytes([0b0111, 70]) + record_batch.encode([b"x"], producer_id=7, producer_epoch=1, base_sequence=3),
    )


def kafka():
    """Requests with a value in every field. Together they have every type of the tables."""

    def example(field):
        if field.kind == "ARRAY":
            return [example(field.inner)] * 2
        if field.kind in ("STRUCT", "POINTER"):
            return {member.name: example(member) for member in field.inner}
        return {"UUID": bytes(range(16)), "STRING": "a\0b", "TEXT": "text", "BYTES": b"bytes", "RECORDS": b"batch"}.get(
            field.kind, 1
        )

    for name, version in (
        ("Produce", 7),
        ("Produce", 13),
        ("Fetch", 4),
        ("Fetch", 17),
        ("Metadata", 12),
        ("JoinGroup", 5),
        ("OffsetCommit", 9),
        ("ConsumerGroupHeartbeat", 1),
        ("CreateTopics", 7),
        ("AlterClientQuotas", 1),
        ("ListTransactions", 2),
        ("ApiVersions", 5),
        ("DescribeQuorum", 2),
        ("DescribeTopicPartitions", 0),
        ("ListConfigResources", 1),
        ("AlterReplicaLogDirs", 2),
        ("CreateDelegationToken", 3),
        ("ShareGroupHeartbeat", 1),
        ("ShareGroupDescribe", 1),
        ("ShareFetch", 2),
        ("ShareAcknowledge", 1),
        ("DescribeShareGroupOffsets", 1),
        ("AlterShareGroupOffsets", 0),
        ("DeleteShareGroupOffsets", 0),
    ):
        fields = {field.name: example(field) for field in kafka_wire.APIS[name].request}
        seed("kafka", f"{name}-{version}", b"\0" + kafka_wire.encode_request(name, version, fields)[4:])


def made_log(base, end, epoch, codecs=range(5)):
    """A log, its indexes, of two records a batch."""
    log = index = times = b""
    for i, offset in enumerate(range(base, end, 2)):
        index += struct.pack(">II", offset + 1 - base, len(log)) if i % 2 else b""
        times += struct.pack(">qI", 1000 + offset, offset + 1 - base) if i % 2 else b""
        log += record_batch.encode(
            [record_batch.Record(b"v%d" % k * 9, timestamp=1000 + offset) for k in range(2)],
            codec=list(codecs)[i % len(list(codecs))],
            base_offset=offset,
            leader_epoch=epoch,
        )
    return log, index, times


def folders():
    meta = b"version: 0\ntopic_id: 00000000000000000000000000000000\n"
    first, second, third = made_log(0, 10, 1), made_log(10, 20, 1), made_log(20, 24, 2)
    whole = list(enumerate(first)) + [(3 + i, d) for i, d in enumerate(second)] + [(6, third[0]), (12, meta)]
    clean = summed(b"1\n24 -\nclean 24 20 %d 1022 2\n" % len(third[0]))
    dirty = summed(b"1\n10 -\ndirty\n")
    epochs = (13, b"0\n2\n1 0\n2 20\n")
    seed("storage", "clean", pack(6, whole + [(9, clean), epochs]))
    seed("storage", "dirty", pack(6, whole + [(9, dirty), epochs]))
    seed("storage", "commit", pack(1, whole + [(9, dirty)]))
    seed("storage", "no-indexes", pack(2, [(0, first[0]), (3, second[0]), (12, meta)]))
    seed("storage", "tail", pack(0, [(0, first[0][:-20]), (1, first[1]), (12, meta), (9, summed(b"1\n0 -\ndirty\n"))]))
    seed("storage", "hole", pack(0, [(0, first[0][:130] + bytes(60) + first[0][190:]), (12, meta)]))
    seed(
        "storage",
        "rebooted",
        pack(
            4,
            [
                (0, first[0][:130] + bytes(60) + first[0][190:]),
                (12, meta),
                (9, summed(b"1\n0 00000000-0000-0000-0000-000000000000\ndirty\n")),
            ],
        ),
    )
    seed("storage", "trimmed", pack(8, whole[3:] + [(10, b"0\n13\n"), (9, dirty)]))
    seed("storage", "swap-alone", pack(0, whole + [(8, second[0][:100])]))
    seed("storage", "damage", pack(4, whole + [(9, clean), (14, summed(b"0\n0 0 %d 0 2 0\n" % 80))]))
    seed("storage", "gap", pack(0, [(0, first[0]), (6, third[0]), (12, meta)]))


def replica():
    """A follower with each combination of flags is validated, and then follows a log that grows."""

    def request(how, end, flags):
        data = (
            struct.pack("<HHIQQ", 3, 0, 1, 1, 0)
            + struct.pack("<16xiiiIqqIi", 0, 0, 0, 1 + end, end, end, flags, 0)
            + bytes(16)
        )
        return bytes([how, len(data)]) + data

    for flags in (0, 2, 4, 6):
        seed(
            "replica",
            f"flags-{flags}",
            b"\0" + request(0, 0, 1) + request(0, 0, flags) + request(3, 1, flags) + request(2, 2, flags),
        )


def filters():
    value = rb'{"at":"2026-12-18T10:00:00.250Z","sum":"12.50",'
    value += rb'"a":[1,2.5,{"b":null}],"id":18446744073709551615,"s":"Chlo\u00e9 \ud83d\ude00 \ud83d a\/b"}'
    for name, text in (
        ("words", 'Chloé or "\\"s\\": \\"x" and not key=k'),
        ("numbers", "(a >= 2.5 || id < 18446744073709551616) && a.2.b != null"),
        ("texts", 'value."s"~a/b and s > "A" and header.h = New York and value.a=[1, 2]'),
        ("times", 'at > 2026-12-18T10:30:00+01:00 or at = "2026-12-18 10:00" or at < 10:00 or sum = 12.5'),
        ("refused", "a = 1 b = 2"),
    ):
        seed("serde", f"filter-{name}", text.encode() + b"\0" + value)


def config():
    seed("offset_header", "largest", b"9223372036854775807")
    seed("offset_header", "overflow", b"9223372036854775808")
    seed("offset_header", "zeros", b"0089")
    seed("offset_header", "suffix", b"1k")
    seed("offset_header", "null", b"0streamit-expected-offset\x01")
    seed(
        "group_settings",
        "all",
        b"cgTrue\ndgdead\negby_duration:P1DT2H3M4.5S\nfg3\ngg1s\nhgread_committed\nig10\njg2m\nkgfalse\nlg5\nmg9s\ndg\ngg9s",
    )
    seed(
        "group_settings",
        "one-page",
        b"eqearliest\ne\xb1latest\ne1by_duration:7d\neq\nd1__consumer_offsets\nh1read_uncommitted",
    )
    seed(
        "group_settings",
        "message",
        b"\x0a\x01g\x12\x26\x0a\x21errors.deadletterqueue.topic.name\x12\x01d\x1a\x01o\x22\x01p",
    )
    seed("group_settings", "consumers", b"ag9s\nbg1m\nag")
    seed("forwarder", "spans", b'{"refused_end":8,"spans":[[1,0,6,"0123456789abcdef0123"],[1,9,0,""]]}')
    seed("forwarder", "origin", b"\x1estreamit-origin\x2ashop/t/0.01234567/0/0")
    linked = b'{"subject":"t-value","version":1,"id":1,"schema":"a","references":[{"subject":"r","version":2}]}'
    seed("forwarder", "schemas", linked + b'\n{"subject":"r","version":2,"id":2,"schema":"b"}\n{"deletedId":3}')
    seed("properties", "line", b" sasl.password = a=b#c\n")
    seed("properties", "comment", b"# a=b\n")
    with open(harness.CONFIG, "rb") as file:
        seed("config", "standalone", pack(None, [(0, file.read())]))
    with open(os.path.join(harness.ROOT, "etc", "reference.cfg"), "rb") as file:
        seed("config", "reference", pack(None, [(0, file.read())]))
    text = (
        b'@include "more.cfg"\nplugins: { x: { port = 0x10; bytes = 4294967296; tls = true; topics = ( { name = "t"; '
        b'partitions = 3; } ); tags = [ "a", "b" ]; password = "s\\x41"; }; };\n'
    )
    seed(
        "config",
        "include",
        pack(
            None,
            [
                (0, text),
                (1, b"node: { node_id = 1; };\n"),
                (2, b'plugins.x.port=1\nplugins.x.tags=["q"]\nplugins.y.file=y.so\n'),
            ],
        ),
    )
    seed("config", "twice", pack(None, [(0, b"node = 1;\nnode = 2;\n/* open"), (1, b"x")]))


def files(folder, commands):
    for name in sorted(os.listdir(folder)):
        data = harness.read(os.path.join(folder, name))[:3000]
        if name.endswith(".log"):
            seed("files", f"walk-{name[:20]}", bytes([3, 60]) + data)
        elif "index" in name:
            seed("files", name, bytes([5, 0]) + data)
        elif name.endswith(".snapshot"):
            seed("files", name, bytes([6, 1]) + data)
        else:
            seed("files", name, bytes([1 if "epoch" in name else 0, 0]) + data)
    for name in (
        "00000000000000000042.log",
        "00000000000000000042.timeindex",
        "recovery-point",
        "log-00000000000000000000",
    ):
        seed("files", f"name-{name}", bytes([2, 0]) + name.encode())
    seed("files", "damage", bytes([1, 0]) + summed(b"0\n0 10 20 3 5 77\n10 0 99 12 19 0\n"))
    seed("files", "offset", bytes([0, 0]) + b"0\n42\n")
    for name in commands:
        data = harness.read(commands[name])
        seed("files", f"commands-{name[:8]}", bytes([4, 0]) + data[:2048])
        if name.startswith("log"):
            seed("files", "frame", bytes([4, 0]) + data[512:1024])


def requests():
    """In the order of `types` in fuzz_wire.c; then the two of Produce."""
    batch = record_batch.encode([b"v"])
    keys = [
        pb.FetchPartition(topic="t", partition=3, offset=70, leader_epoch=1, last_epoch=0),
        pb.FetchPartition(topic_id=bytes(16)),
    ]
    config = [pb.ConfigEntry(key="retention.ms", value="1000"), pb.ConfigEntry(key="segment.bytes", reset=True)]
    records = [
        pb.Record(
            key=b"k", value=b"value", timestamp_ms=1000, headers=[pb.Header(key="h", value=b"x"), pb.Header(key="n")]
        ),
        pb.Record(value=b""),
    ]
    rows = [
        pb.ProducePartition(topic="orders", partition=2, batch=batch, expected_offset=7, keep_offsets=True),
        pb.ProducePartition(topic="o", compression=2, records=records),
    ]
    messages = [
        pb.FetchRequest(max_wait_ms=5, min_bytes=1, max_bytes=100, read_committed=True, partitions=keys, decode=True),
        pb.ListOffsetsRequest(partitions=[pb.ListOffsetsPartition(topic="t", partition=1)]),
        pb.CreateTopicRequest(name="t", partitions=3, replication=1, config=config, timeout_ms=9, validate_only=True),
        pb.AlterTopicRequest(name="t", partitions=4, config=config),
        pb.DeleteTopicRequest(name="t"),
        pb.ListTopicsRequest(),
        pb.DescribeTopicRequest(name="t"),
        pb.FindLeaderRequest(topic="t", partition=1),
        pb.InitProducerRequest(),
        grpc_client.health.HealthCheckRequest(service="streamit.v1.StreamIt"),
        grpc_client.reflection.ServerReflectionRequest(file_containing_symbol="streamit.v1.StreamIt"),
        pb.ProduceRequest(acks=1, timeout_ms=100, replicas_min=1, partitions=rows),
        pb.ProduceStreamRequest(id=7, acks=1, timeout_ms=100, answered=6, partitions=rows),
    ]
    for i, message in enumerate(messages):
        seed("wire", type(message).__name__, bytes([i, 3]) + message.SerializeToString())


def answers():
    """In the order of the cases in fuzz_answer.c."""
    error = pb.Error(code=3, message="a sentence", retry_after_ms=10)
    described = pb.DescribeTopicResponse(
        topic=pb.TopicDescription(
            name="t",
            topic_id=bytes(range(16)),
            replication=1,
            partitions=[
                pb.PartitionDescription(partition=0, leader=1, leader_epoch=2, replicas=[1, 2], isr=[1], error=error)
            ],
            config=[pb.TopicConfig(key="a", value="b", source=pb.CONFIG_TOPIC, help="c")],
        )
    )
    messages = [
        pb.FetchResponse(
            partitions=[pb.FetchResult(topic="t", high_watermark=9, batches=record_batch.encode([b"v"]), error=error)]
        ),
        pb.CreateTopicResponse(topic_id=bytes(range(16)), partitions=3, replication=1),
        pb.ListTopicsResponse(
            topics=[pb.TopicSummary(name="a", topic_id=bytes(16), partitions=1), pb.TopicSummary(name="b")]
        ),
        described,
        pb.FindLeaderResponse(node_id=1, host="h", port=8080),
        pb.ListOffsetsResponse(partitions=[pb.ListOffsetsResult(topic="t", offset=5)]),
    ]
    for i, message in enumerate(messages):
        seed("answer", type(message).__name__, bytes([i]) + message.SerializeToString())
    seed("answer", "Error", bytes([6, 14]) + error.SerializeToString())


def text(value):
    return struct.pack(">h", -1) if value is None else struct.pack(">h", len(value)) + value


def block(data):
    return struct.pack(">i", len(data)) + data


def groups():
    """Records of __consumer_offsets: broker/groups/state/records.h."""

    def record(key, value):
        return struct.pack(">BHH", value is None, len(key), len(value or b"")) + key + (value or b"")

    def offset(partition, version):
        key = struct.pack(">h", 1) + text(b"g") + text(b"t") + struct.pack(">i", partition)
        if version < 4:
            return record(key, struct.pack(">hqi", 3, 7, 2) + text(b"note") + struct.pack(">q", 1000))
        return record(
            key,
            struct.pack(">hqi", 4, 7, 2) + b"\x05note" + struct.pack(">q", 1000) + b"\x01\x00\x10" + bytes(range(16)),
        )

    def member(number, partitions):
        subscription = struct.pack(">hi", 0, 1) + text(b"t*") + struct.pack(">i", -1)
        data = (
            struct.pack(">hi", 1, 5) + bytes(range(16)) + b"".join(struct.pack(">ii", 4, i % 2 * 5) for i in partitions)
        )
        assignment = (
            struct.pack(">hi", 0, 1)
            + text(b"t")
            + struct.pack(f">i{len(partitions)}i", len(partitions), *partitions)
            + block(data)
        )
        return (
            text(b"member%d" % number)
            + text(b"instance" if number == 1 else None)
            + text(b"client")
            + text(b"host")
            + struct.pack(">ii", 60000, 10000)
            + block(subscription)
            + block(assignment)
        )

    key = struct.pack(">h", 2) + text(b"g")
    group = record(
        key,
        struct.pack(">h", 3)
        + text(b"streamit")
        + struct.pack(">ihhqi", 5, -1, -1, 1000, 2)
        + member(1, (0, 2))
        + member(2, (1,)),
    )
    seed("groups", "offsets", offset(0, 3) + offset(1, 4))
    seed("groups", "group", group + offset(0, 4))
    who = text(b"g") + text(b"") + text(b"member")
    subscription = block(struct.pack(">hi", 0, 1) + text(b"t") + block(struct.pack(">q", 1) + text(b"User:a")))
    assignment = block(
        struct.pack(">hi", 0, 1) + text(b"t") + struct.pack(">ii", 1, 0) + block(struct.pack(">hi16xii", 1, 5, 4, 0))
    )
    split = record(
        key,
        struct.pack(">h", 3)
        + text(b"streamit")
        + struct.pack(">ihhqii", 5, -1, -1, 1000, 0, 0)
        + text(b"User:a")
        + b"\1",
    )
    split += record(
        struct.pack(">h", 1000) + who, b"\0\0" + text(b"member") + text(b"client") + text(b"host") + subscription
    )
    split += record(struct.pack(">h", 1001) + who, struct.pack(">hii", 0, 60000, 10000) + assignment)
    split += record(struct.pack(">h", 1002) + text(b"g"), struct.pack(">hi", 0, 1) + subscription)
    seed("groups", "split", group + split)
    names = b"\0\0" + text(b"member") + text(b"client") + text(b"host")
    protocols = struct.pack(">bbhhb", 0, 0, -1, 3, 2) + text(b"range") + text(b"sticky")
    mixed = record(struct.pack(">h", 1000) + who, names + subscription + protocols)
    mixed += record(
        struct.pack(">h", 1001) + who, struct.pack(">hii", 0, 60000, 10000) + assignment + struct.pack(">12xii", 2, 5)
    )
    seed("groups", "mixed", split + mixed)
    partitions = struct.pack(">i", 1) + text(b"t") + struct.pack(">iii", 2, 0, 5)
    owner = struct.pack(">hi", 1, 1) + text(b"t") + block(b"") + partitions
    seed("groups", "consumer", record(b"", owner) + record(b"", b"\0\1" + partitions + block(b"")))
    members = b"".join(
        text(b"member%d" % i)
        + text(b"instance" if i else None)
        + text(b"client")
        + text(b"host")
        + struct.pack(">ii", 60000, 10000)
        + block(b"metadata")
        + block(b"assignment" * i)
        for i in range(2)
    )
    classic = (
        struct.pack(">h", 3)
        + text(b"consumer")
        + struct.pack(">i", 7)
        + text(b"range")
        + text(b"member1")
        + struct.pack(">qi", 1000, 2)
        + members
    )
    seed("groups", "classic", record(key, classic) + offset(0, 4))
    seed(
        "groups",
        "kinds",
        split
        + record(key, classic + struct.pack(">i?", 9, True) + text(b"User:a") * 4)
        + record(struct.pack(">h", 1000) + who, None),
    )
    seed("groups", "gone", offset(0, 4) + group + record(key, None))


def tokens():
    for key, algorithm in ("rsa", "RS256"), ("rsa", "PS256"), ("ec", "ES256"), ("oct", "HS256"):
        keys = json.dumps({"keys": [oidc.jwk(key, use="sig", alg=algorithm)]}).encode()
        token = oidc.token("i", key, algorithm, nbf=0, aud=["other", oidc.AUDIENCE])
        *parts, signature = token.encode().split(b".")
        seed("oidc", algorithm, keys + b"\n" + token.encode())
        seed(
            "oidc",
            f"{algorithm}-plain",
            b"\n".join([keys, *(base64.urlsafe_b64decode(part + b"==") for part in parts), signature]),
        )
    seed("oidc", "sasl", oidc.sasl_message(oidc.token("i") + "\1key=value", "a=2Cb"))


def validators():
    seed("validators", "json", b'fields=a,b headers=h\n{"a":[1e3,null],"b":"\\u00e9"}')
    seed("validators", "id", b"key=topic value=none\n\x00\x00\x00\x00\x01x")
    seed("validators", "versions", b'\n[{"subject":"t-value","version":1}]')
    seed("validators", "unknown", b'\n{"error_code":40403}')


def auth():
    user, key = b"\1\0\0a|password|", b"0" * 64
    seed(
        "auth",
        "tokens",
        user + b"\10\0\0a|password|\10\3\1a|password|\10\0\0a|a~9~" + key + b"|\2\0\0a|password2|\4\0\0||\12\0\0app||",
    )
    seed(
        "auth",
        "rules",
        user + b"\5\10\2User:a|*|\5\1\202User:*|s*|\5\1\3Cert:c|g|\5\5\1Cert:*||\11\1\2User:a|se|\11\6\2User:a|__t|"
        b"\11\1\4User:a|t|\11\6\1Cert:c||\7\0\0||\6\1\3Cert:c|g|\3\0\0a||",
    )
    seed("auth", "user-entry", b"\13\0\0user\ta\t4096" + (b"\t" + key) * 4)
    final = b"c=biws,r=$,p=" + b"A" * 43 + b"="
    seed(
        "auth",
        "scram",
        b"\1\0\40a|password|\14\0\0n,,n=a,r=x|"
        + final
        + b"|\15\1\0b|"
        + b"s" * 512
        + b"|\14\1\0y,a=b,n=b,r="
        + b"x" * 688
        + b"|c=eSxhPWIs,r=$,p="
        + b"A" * 86
        + b"==|\15\0\0b|salt|\15\1\200b||\15\0\200b||\14\0\0n,,n=b,r=x,e=1|"
        + final,
    )
    seed(
        "auth",
        "operations",
        b"\5\3\41Cert:*||\5\12\42Cert:c|t|\5\13\41Cert:c||\11\3\2Cert:c|u|\11\11\2Cert:c|t|\11\5\2Cert:c|t|\11\6\1Cert:c||",
    )
    seed(
        "auth",
        "hosts",
        b"\5\1\42Cert:c\t10.0.0.0/9|t|\5\1\342User:*\t0:0:0:0:0:0:0:1|t|\11\1\2Cert:c\t10.1.0.1:9|t|"
        b"\11\1\2Cert:c\t[::1%1]:9|t|\11\1\2Cert:c|t|\6\1\42Cert:c\t10.0.0.0/9|t|",
    )
    seed("auth", "full", b"\5\10\141Cert:c||\5\5\41Cert:d|full|\11\3\6Cert:d||\11\3\2Cert:c|t|\7\0\0||\6\5\1Cert:d||")
    seed("auth", "verifier-entry", b"\13\0\0user\ta\t" + key + b"\tSCRAM-SHA-512:4096:00" + (b":" + key * 2) * 2)
    seed("auth", "rule-entry", b"\13\0\0rule\tUser:a\ttopic\tt*\twrite\tallow")


def mqtt():
    key, wire = "a/é日😀/c".encode(), mqtt_wire
    session = wire.connect("alice", "secret", keep_alive_s=60) + wire.subscribe("t", "t/a/+/c", "t/#", "t/#", "#")
    session += wire.publish(b"t/" + key, bytes(200), 1) + wire.publish("t") + wire.unsubscribe("t", "u") + wire.PING

    # A will, retained messages until the store is full, QoS 2, and the properties of MQTT 5.
    kept = wire.connect(client_id="a", will=("t/will", "off", True))
    kept += b"".join(wire.publish(f"t/{i}/r", bytes(300), 1, wire.RETAIN) for i in range(3))
    kept += wire.publish("missing/a", b"1", 2, wire.RETAIN | wire.QOS_2) * 2 + wire.puback(2, wire.PUBREL)
    properties = b"\1\1\2\0\0\0\7\3\0\1a\x08\0\1t\x09\0\1\xff" + wire.user_property("a", "b")
    five = wire.connect(will=("t", "", False), will_properties=properties, properties=b"\x11\0\0\0\1\x27\0\0\1\0")
    five += wire.subscribe("t/#", options=0x0C, properties=b"\x0b\1") + wire.publish("t/a", b"1", 1, 1, properties)
    five += wire.subscribe("+/a", "$share/g/t", properties=b"") + wire.publish("t/a", b"", 2, 1, b"")
    five += wire.unsubscribe("t/#", properties=b"") + wire.packet(0xE0, b"\4\0")

    for name, how, data in (
        ("session", 0, session),
        ("retained", 16, kept),
        ("retained-few", 16, wire.connect() + wire.publish("t/a", b"1", 1, 1) + wire.subscribe("#", "t/+", "m/a")),
        ("retained-refused", 2 | 8, kept),
        ("version-5", 0, five),
        ("version-5-refused", 2, five),
        ("login-fails", 1, session),
        ("publish-fails", 2 | 8, session + wire.DISCONNECT),
        ("subscribe-fails", 4, session),
        ("many-filters", 0, wire.connect() + wire.subscribe("u") + wire.subscribe(*(f"t/{i}" for i in range(17)))),
        ("long-names", 0, wire.connect("u" * 255, "") + wire.subscribe("t" * 256) + wire.publish("t" * 256)),
        ("cut-character", 0, wire.connect() + wire.publish(b"t/\xe6\x97", b"")),
        ("cut-name", 0, wire.connect() + wire.packet(0x30, wire.number(2), b"t")),
    ):
        seed("mqtt", name, bytes([how, 4, len(key)]) + key + b"\0" + data)

    # Stored sessions, with PUBACKs. Each PUBLISH of the client makes the node append records.
    acks, message = b"".join(map(wire.puback, (2, 1, 9, 3, 4))), wire.publish("t/a", b"1", 1)
    old = wire.connect(flags=0, client_id="a") + wire.subscribe("t/#", "+/a", options=1) + message + acks + message
    old += wire.publish("t/a", b"2", 7, wire.QOS_2) + wire.puback(7, wire.PUBREL) + wire.unsubscribe("+/a")
    will = {"will": ("t/will", "off", False), "will_properties": b"\x18\0\0\0\1"}
    new = wire.connect(flags=0, client_id="a", properties=b"\x11\0\0\1\0\x21\0\2", **will)
    new += wire.subscribe("t/a", options=5, properties=b"\x0b\2") + wire.publish("t/a", b"1", 1, 0, b"") * 2
    new += wire.subscribe("t/+", options=1, properties=b"") + wire.packet(
        wire.PUBACK, b"\0\1\x80", wire.listed(b"\x1f\0\1x")
    )
    new += acks + wire.packet(0xE0, b"\4", wire.listed(b"\x11\0\0\0\2"))

    # The format is in plugins/mqtt/saved.h.
    saved = struct.pack(">BBiQIqQQHH", 1, 3, 0, 1, 3600, 0, 2, 0, 5, 1) + wire.text("0123456789abcdef")
    saved += struct.pack(">IHI", 1, 7, 2) + struct.pack(">IIB", 1, 0, 1) + wire.text("t/#")
    saved += struct.pack(">IIB", 2, 3, 1) + wire.text("+/a") + struct.pack(">II", 3, 1 << 31) + b"\1" * 16
    saved += struct.pack(">Iqi", 0, 0, -1) + struct.pack(">IIqi", 0, 2, 2, 1) + struct.pack(">IIqi", 1, 0, 9, 0)
    for name, how, stored, data in (
        ("stored", 0, b"", old),
        ("stored-5", 0, b"", new),
        ("resumed", 0, saved, old),
        ("resumed-5", 16, saved, new),
        ("resumed-denied", 4, saved, old),
        ("resumed-clean", 0, saved, wire.connect(client_id="a") + message),
    ):
        seed("mqtt", name, bytes([how, 25, len(key)]) + key + bytes([len(stored)]) + stored + data)


def schema_protobuf():
    texts = [
        "package p; message M { required int32 a = 1; repeated M b = 2; oneof o { string c = 3; bool d = 4; } }",
        "package p; message M { oneof o { int32 a = 1; bytes c = 3; } map<int32, M> b = 2; message N {} }",
        "import 'google/protobuf/any.proto'; message M { optional google.protobuf.Any a = 1; optional group G = 2 {} }",
        "message",
    ]
    replies = [protobuf_child.run(text) for text in texts]
    for i, j in (0, 1), (1, 0), (2, 2), (0, 3):
        seed("schema_protobuf", f"{i}-{j}", struct.pack(">H", len(replies[i])) + replies[i] + replies[j])


def s3_xml():
    entry = b"<Contents><Key>a%2Fb&amp;c</Key><Size>12</Size><Owner><ID>1</ID></Owner></Contents>"
    more = b"<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>"
    for name, root, body in (
        ("error", b"Error", b"<Code>SlowDown</Code><Message>a&#10;\xc3\xa4</Message><Region>eu</Region>"),
        ("page", b"ListBucketResult", more % b"next" + entry * 3),
        ("last-page", b"ListBucketResult", b"<IsTruncated>false</IsTruncated>" + entry),
        ("long-token", b"ListBucketResult", more % (b"t" * 4094)),
        ("sts", b"AssumeRoleWithWebIdentityResponse", b"<Credentials><AccessKeyId>A</AccessKeyId></Credentials>"),
    ):
        seed("s3_xml", name, b'<?xml version="1.0" encoding="UTF-8"?><%s>%s</%s>' % (root, body, root))


class Seeds(harness.TestCase):
    def test_tiering(self):
        """The first byte is that of fuzz_tiering.c: the kind, and 8 to correct the checksums."""
        node = self.node(config=harness.with_store(self.folder))
        node.daemon, node.prefix = harness.FAULT_DAEMON, ["env", "STREAMIT_FAULT=tiering.small_pages:EIO"]
        self.cli(node.start(), "topic", "create", "t", "--config=remote.storage.enable=true")
        with kafka_wire.Connection(node.kafka) as wire:
            producer = kafka_transactions.Producer(wire, "a", new=True).start()
            for i in range(5):
                producer.write("t", 0, b"value")
                producer.end(commit=i > 0)
                producer.wait_ended()
                self.cli(node, "topic", "upload", "t")
        manifests = sorted(glob.glob(self.path("store/manifests/*/0/*")))
        page, index, log = (min(glob.glob(self.path(f"store/logs/*/0/*.{kind}"))) for kind in ("page", "index", "log"))
        for name, kind, path in (
            ("first", 0, manifests[0]),
            ("manifest", 0, manifests[-1]),
            ("page", 1, page),
            ("index", 2, index),
        ):
            seed("tiering", name, bytes([8 | kind]) + harness.read(path))
        seed("tiering", "blocks", bytes([8 | 3, len(harness.read(index))]) + harness.read(index) + harness.read(log))
        for name, path in ("manifest", manifests[0]), ("log", log):
            seed("tiering", f"key-{name}", b"\4" + os.path.relpath(path, self.path("store")).encode())

    def test_make(self):
        shutil.rmtree(os.path.join(HERE, "corpus", "metadata"), ignore_errors=True)
        node = self.node()
        node.start()
        with grpc_client.Client(node) as client:
            for i in range(3):
                client.create(f"t{i}", partitions=1, config={"segment.bytes": "16384", "index.interval.bytes": "512"})
            for i in range(12):
                client.produce("t0", 0, record_batch.encode([b"v" * 60] * 3, codec=i % 5))
        node.kill()
        node.start()
        with grpc_client.Client(node) as client:
            client.produce("t0", 0, record_batch.encode([b"after"]))
        node.stop()
        folder = os.path.join(node.data_dir, "metadata_local")
        log = harness.read(os.path.join(folder, METADATA[0]))
        files(
            node.partition_dir("t0", 0),
            {n: os.path.join(folder, n) for n in os.listdir(folder) if n[:3] in ("log", "sna")},
        )
        head = log[:512]
        frames = [log[p : p + 512] for p in range(512, len(log), 512)]
        for how in (0, 1):
            seed("metadata", f"log-{how}", pack(how, [(0, log)]))
            seed("metadata", f"tail-{how}", pack(how, [(0, log[:-300])]))
            seed("metadata", f"hole-{how}", pack(how, [(0, head + frames[0] + bytes(512) + b"".join(frames[2:]))]))
        snapshot = b"STIMDSNP" + struct.pack(">IIQQI", 1, 64, 2, 8, 0) + bytes(28) + b"snapshot"
        empty = b"STIMDLOG" + bytes(504)
        seed("metadata", "snapshot", pack(1, [(5, snapshot), (2, empty)]))
        seed("metadata", "two-snapshots", pack(1, [(4, snapshot), (1, empty), (5, snapshot), (2, empty)]))
        seed("metadata", "snapshot-bad", pack(0, [(5, snapshot), (0, log)]))
        batches()
        groups()
        folders()
        replica()
        requests()
        answers()
        filters()
        config()
        auth()
        tokens()
        validators()
        decoders()
        json_schemas()
        forwarder_http()
        kafka()
        mqtt()
        s3_xml()
        schema_protobuf()


if __name__ == "__main__":
    harness.main()
