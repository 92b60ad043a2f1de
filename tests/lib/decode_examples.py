"""Valid and invalid values with their schemas, for the tests and the fuzzer of the decoders."""

import base64
import json
import struct

import random_protobuf


def long(number):
    rest, out = (number << 1) ^ (number >> 63), b""
    while rest > 127:
        rest, out = rest >> 7, out + bytes([rest & 127 | 128])
    return out + bytes([rest])


def sized(data):
    return long(len(data)) + data


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": n, "type": t} for n, t in fields.items()]}


def logical(base, kind, **more):
    return {"type": base, "logicalType": kind, **more}


def avro(schema, *subjects):
    return {"schema": json.dumps(schema), "references": [{"subject": s, "version": 1} for s in subjects]}


JSON, PROTOBUF = ({"schemaType": kind, "schema": ""} for kind in ("JSON", "PROTOBUF"))
LIST = record("a.List", next=["null", "List"])
LONGS = {"type": "array", "items": "long"}
MONEY = logical("fixed", "decimal", name="Money", size=2, precision=4, scale=2)
SUIT = {"type": "enum", "name": "Suit", "symbols": ["A", "B"]}
EVENT = record("a.Event", of=["null", "int", "long", record("Paid", id="int"), record("b.Sent", id="int")])
CONNECT = {"type": "bytes", "connect.name": "org.apache.kafka.connect.data.Decimal"}
VARIABLE = record("io.debezium.data.VariableScaleDecimal", scale="int", value="bytes")
HUGE_DEFAULT = record("R") | {"fields": [{"name": "a", "type": "double", "default": 2**64 - 1}]}

# The registry's response, the data, and the decoded value.
VALID = [
    (avro("null"), b"", None),
    (avro("long"), long(-(2**63)), -(2**63)),
    (avro("string"), sized('é"\n\0'.encode()), 'é"\n\0'),
    (avro("bytes"), b"", ""),
    (avro("bytes"), b"\xff" * 400, base64.b64encode(b"\xff" * 400).decode()),
    (avro("float"), struct.pack("<f", 0.1), 0.1),
    (avro("double"), struct.pack("<d", 0.1 + 0.2), 0.1 + 0.2),
    (avro("double"), struct.pack("<d", float("-inf")), "-Infinity"),
    (avro(["null", SUIT]), b"\2\2", "B"),
    (avro(EVENT), b"\0", {"of": None}),
    (avro(EVENT), b"\4\2", {"of": {"long": 1}}),
    (avro(EVENT), b"\6\2", {"of": {"a.Paid": {"id": 1}}}),
    (avro(EVENT), b"\x08\2", {"of": {"b.Sent": {"id": 1}}}),
    (avro(["null", {"type": "map", "values": "int"}]), b"\2\2\6map\2\0", {"map": 1}),
    (avro("double"), struct.pack("<d", -0.0), -0.0),
    (avro(logical("long", "timestamp-nanos")), long(-(2**63)), "1677-09-21T00:12:43.145224192Z"),
    (avro(LONGS), long(-2) + sized(b"\2\4") + b"\2\6\0", [1, 2, 3]),
    (avro({"type": "map", "values": "boolean"}), b"\4\2a\1\2b\0\0", {"a": True, "b": False}),
    (avro(LIST), b"\2\0", {"next": {"next": None}}),
    (avro(record("Empty")), b"", {}),
    (avro(record("Größe", größe=SUIT | {"symbols": ["Ä"]})), b"\0", {"größe": "Ä"}),
    (avro(record("my-list", **{"a-b": ["null", "my-list"]})), b"\2\0", {"a-b": {"a-b": None}}),
    (avro(record("Failure", error="int") | {"type": "error"}), b"\2", {"error": 1}),
    (avro(record("R") | {"fields": [{"name": "b", "type": "bytes", "default": "\0"}]}), b"\0", {"b": ""}),
    (avro(record("R", a=MONEY, b="Money")), b"\0\5\xff\0", {"a": "0.05", "b": "-2.56"}),
    (avro(logical("bytes", "decimal")), b"\x80" + bytes(63), str(-(2**511))),
    (avro(logical("bytes", "decimal", scale=2**40)), b"\1", "AQ=="),
    (avro(logical("bytes", "decimal", precision=9, scale="2")), b"09", "123.45"),
    (avro(logical("bytes", "decimal", precision=1, scale=2)), b"09", "MDk="),
    (avro(logical("bytes", "decimal", scale=1000)), b"\xff", "-0." + "0" * 999 + "1"),
    (avro(logical("bytes", "decimal")), b"\x80" + bytes(511), str(-(2**4095))),
    (avro(logical("fixed", "decimal", name="F", size=600)), b"\xff" * 600, "-1"),
    (avro(CONNECT | {"connect.parameters": {"scale": "2"}}), b"09", "123.45"),
    (avro(["null", VARIABLE]), b"\2" + long(3) + sized(b"\x04\xb0"), "1.200"),
    (avro(VARIABLE), long(-3) + sized(b"\x0c"), "12E+3"),
    (avro(VARIABLE), long(2000) + sized(b"\1"), {"scale": 2000, "value": "AQ=="}),
    (avro(record("R", a=logical("bytes", "big-decimal"))), sized(sized(b"09") + long(2)), {"a": "123.45"}),
    (avro(record("record", array=["null", "record"])), b"\2\0", {"array": {"array": None}}),
    (avro(HUGE_DEFAULT), bytes(8), {"a": 0}),
    (avro(logical("int", "timestamp-millis")), long(5), 5),
    (avro(logical("int", "date")), long(-719162), "0001-01-01"),
    (avro(logical("int", "date")), long(11016), "2000-02-29"),
    (avro(logical("int", "date")), long(365), "1971-01-01"),
    (avro(logical("long", "time-micros")), long(61000001), "00:01:01.000001"),
    (avro(logical("long", "timestamp-millis")), long(-1), "1969-12-31T23:59:59.999Z"),
    (avro(logical("long", "timestamp-millis")), long(2**63 - 1), 2**63 - 1),
    (avro(logical("fixed", "uuid", name="U", size=16)), bytes(range(16)), "00010203-0405-0607-0809-0a0b0c0d0e0f"),
    (
        avro(logical("fixed", "duration", name="D", size=12)),
        struct.pack("<3I", 1, 2, 3),
        {"months": 1, "days": 2, "milliseconds": 3},
    ),
    (JSON, b'{\n "a \\" b": [1, 123456789012345678901234]\n}', {'a " b': [1, 123456789012345678901234]}),
    (PROTOBUF, b"\0", {}),
    (PROTOBUF, b"\4\2\0\x08\x96\1\x12\2hi\x08\2\x1a\2\x08\1", {"1": [150, 2], "2": "hi", "3": {"1": 1}}),
    (PROTOBUF, b"\0\x0d\1\0\0\0\x12\1\xff", {"1": "0x00000001", "2": {"base64": "/w=="}}),
]

# Each type has two fields of the one before it: 2**40 values in no bytes.
DOUBLING = [record("T0", a="null")] + [record(f"T{i + 1}", a=f"T{i}", b=f"T{i}") for i in range(40)]

# The registry's response, the data, and a part of the reason.
INVALID = [
    (avro("string"), long(2**62), "truncated"),
    (avro(record("R", b="bytes")), long(-1), "truncated"),
    (avro("string"), sized(b"\xff"), "not UTF-8"),
    (avro("long"), b"\0\0", "after the end"),
    (avro("boolean"), b"\2", "boolean"),
    (avro(SUIT), long(-1), "out of range"),
    (avro(["null"]), long(2**32), "out of range"),
    (avro(LONGS), long(-(2**63)) + b"\0", "truncated"),
    (avro({"type": "array", "items": "null"}), long(2**62), "would exceed"),
    (avro(DOUBLING), long(40), "would exceed"),
    (avro(LIST), b"\2" * 300, "nested deeper"),
    (avro(record("R", again="R")), b"", "nested deeper"),
    (avro({"type": "fixed", "name": "F", "size": 2**31 - 1}), b"x", "truncated"),
    (avro(record("n" * 1100 + ".R")), b"", "more than 1024 bytes"),
    (avro("int"), long(2**31), "more than 32 bits"),
    (avro(logical("bytes", "decimal")), b"\1" * 513, "more than 512 bytes"),
    (avro(logical("bytes", "big-decimal")), b"\4\1", "big-decimal is invalid"),
    (avro("Unknown"), b"", "invalid Avro schema"),
    (avro("Unknown", "absent"), b"", "does not have subjects/absent"),
    ({"schema": "[" * 3000}, b"", "invalid Avro schema"),
    ({"schema": "", "schemaType": "x" + "é" * 40}, b"", "unknown schema type"),
    (JSON, b'1,"offset":7', "not valid JSON"),
    (PROTOBUF, b"\0\x0a\x7f", "not a Protobuf message"),
    (PROTOBUF, long(2**62), "truncated"),
    (PROTOBUF, b"\0" + b"\x0b" * 100_000, "not a Protobuf message"),
    *random_protobuf.hostile(),
]
