"""Examples for the encoders of the command line and of the console. Apache's library for Avro and Google's for Protobuf
say what the bytes must be."""

import datetime
import decimal
import io
import json
import random

import avro.io
import avro.schema
import harness
import random_protobuf
from decode_examples import logical, record
from google.protobuf import descriptor_pb2, json_format, message_factory

# ---- Avro ----

ORDER = record(
    "shop.Order",
    id="long",
    currency="string",
    raw="bytes",
    total=logical("bytes", "decimal", precision=30, scale=2),
    day=logical("int", "date"),
    at=logical("long", "timestamp-micros"),
    state={"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]},
    hash={"type": "fixed", "name": "Hash", "size": 2},
    note=["null", "string"],
    either=["null", "string", "long", record("Voucher", code="int")],
    prices={"type": "map", "values": {"type": "array", "items": "double"}},
)


def avro_order(**changes):
    """An order as Apache's library encodes it."""
    order = {
        "id": (1 << 63) - 1,
        "currency": "EUO",
        "raw": b"\0\xff",
        "total": decimal.Decimal("-12345678901234567890.05"),
        "day": datetime.date(1969, 12, 31),
        "at": datetime.datetime(2026, 12, 18, 10, 0, 0, 1, datetime.timezone.utc),
        "state": "PAID",
        "hash": b"\xfe\1",
        "note": "Chloé\u202e\r\n",
        "either": -(1 << 53) - 1,
        "prices": {"b": [0.1, -0.0, 1e300, float("inf")], "a": []},
    }
    out = io.BytesIO()
    avro.io.DatumWriter(avro.schema.parse(json.dumps(ORDER))).write(order | changes, avro.io.BinaryEncoder(out))
    return out.getvalue()


# ---- Protobuf ----

NAMES = {b"\0": "shop.orders.Item", b"\2\2": "shop.orders.Order", b"\4\2\0": "shop.orders.Order.Item"}

# A message with a required field, and one whose type the registry has not sent.
STRICT = random_protobuf.document(
    descriptor_pb2.FileDescriptorProto(
        message_type=[
            {
                "name": "M",
                "field": [
                    {"name": "id", "number": 1, "type": 5, "label": 2},
                    {"name": "far", "number": 2, "type_name": "Far"},
                ],
            }
        ]
    )
)
STRICT_REFUSED = [({}, 'the required field "id" is missing'), ({"id": 1, "far": {}}, "field far: the registry has not")]


def field(declaration):
    """The name in JSON of the field of shop.orders.Order that has this type."""
    return f"fieldNo{random_protobuf.FIELDS.index(declaration) + 3}"


def well_known(name):
    return field(f"google.protobuf.{name}")


# Values of shop.orders.Order that people write.
ACCEPTED = [
    {},
    {"free": "SETTLED", "field_no_3": "-5", field("int64"): 7, field("uint64"): str((1 << 64) - 1)},
    {"card": None, "voucher": {"item_name": "é"}, field("repeated int32"): [], field("optional int32"): 0},
    {"card": "", field("int32"): 0, field("string"): "", field("bytes"): "AA==", field("double"): -0.0},
    {field("State"): 77, field("repeated State"): ["NEW", 1], field("map<bool, sint32>"): {"false": 0}},
    {well_known("Timestamp"): "1970-01-01T00:59:59.5+01:00", well_known("Duration"): "-0.000000001s"},
    {well_known("Value"): None, well_known("Int32Value"): 0, well_known("StringValue"): None},
]

# Values of shop.orders.Order, and a part of the error.
REFUSED = [
    ([], "does not fit the type shop.orders.Order"),
    ({"cart": 1}, 'shop.orders.Order has no field "cart"'),
    ({"voucher": {"7": 1}}, 'field voucher: shop.orders.Order.Item has no field "7"'),
    ({"voucher": {"price": "low"}}, 'field voucher.price: "low" does not fit the type double'),
    ({"card": "1", "free": "NEW"}, 'only one of "card" and "free" can be set'),
    ({"fieldNo3": 1, "field_no_3": 2}, "only one of"),
] + [
    ({field(declaration): value}, f"field {field(declaration)}: ")
    for declaration, values in {
        "int32": [1 << 31, -(1 << 31) - 1, 1.5, "", "1x", True],
        "uint32": [-1, 1 << 32],
        "sint64": [str(1 << 63), str(-(1 << 63) - 1)],
        "fixed64": [str(1 << 64), "-1", str(1 - (1 << 64))],
        "float": [1e39],
        "bool": ["true", 1],
        "string": [5],
        "bytes": ["no Base64"],
        "State": ["LOST", 1 << 31],
        "repeated int32": [1, [None]],
        "map<int32, sint32>": [[], {"x": 1}, {"1": None}],
        "map<bool, sint32>": [{"yes": 1}],
        "google.protobuf.Timestamp": ["2026-02-30T00:00:00Z", "2026-02-01T00:00:00", "0000-01-01T00:00:00Z", 5],
        "google.protobuf.Duration": ["1", "1.0000000001s", "315576000001s"],
        "google.protobuf.Any": [{"@type": "x/google.protobuf.Duration", "seconds": 1}, {"@type": "x/Far", "a": 1}],
        "google.protobuf.Struct": [[]],
    }.items()
    for value in values
]


class Protobuf(random_protobuf.Messages):
    def __init__(self, folder):
        super().__init__(folder, random.Random(harness.seed()))

    def empty(self, name):
        return message_factory.GetMessageClass(self.pool.FindMessageTypeByName(name))()

    def order(self, value):
        """What follows the schema id in a record of shop.orders.Order."""
        message = json_format.ParseDict(value, self.empty("shop.orders.Order"), descriptor_pool=self.pool)
        return b"\2\2" + message.SerializeToString()

    def split(self, data):
        """@return the message indexes, and the message as Google's library writes it, with sorted maps"""
        (indexes,) = (one for one in NAMES if data.startswith(one))
        message = self.empty(NAMES[indexes]).FromString(data[len(indexes) :])
        return indexes, message.SerializeToString(deterministic=True)

    def check(self, case, encoded, original):
        """`encoded` must be the message `original`, in as many bytes as Google's library needs."""
        indexes, expected = self.split(original)
        case.assertEqual(self.split(encoded), (indexes, expected))
        case.assertEqual(len(encoded), len(indexes + expected))
