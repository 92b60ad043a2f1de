"""A Protobuf schema with every kind of field, random messages of it, and the JSON that Google's library gives them."""

import base64
import importlib
import json
import struct
import subprocess
from pathlib import Path

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

KEYS = "int32 int64 uint32 uint64 sint32 sint64 fixed32 fixed64 sfixed32 sfixed64 bool string".split()
IMPORTS = "any duration empty field_mask struct timestamp wrappers".split()
WELL_KNOWN = "Any Duration Empty FieldMask Struct Value ListValue Timestamp".split()
WELL_KNOWN += [f"{name}Value" for name in "Double Float Int64 UInt64 Int32 UInt32 Bool String Bytes".split()]

TYPES = KEYS + ["double", "float", "bytes", "Order", "Item", "State", "common.Item", ".shop.orders.Item"]
TYPES += [f"google.protobuf.{name}" for name in WELL_KNOWN]
FIELDS = [form.format(name) for name in TYPES for form in ("{}", "repeated {}", "map<string, {}>")]
FIELDS += [f"map<{name}, sint32>" for name in KEYS] + ["optional int32"]

SOURCES = {
    "common.proto": """syntax = "proto2"; package shop.common;
        message Item {
          enum Size { NONE = 0; SMALL = -1; }
          optional Size size = 1; repeated sint64 not_packed = 2;
          optional group Extra = 3 { optional float weight = 4 [json_name = "kg"]; }
        }""",
    "order.proto": f"""syntax = "proto3"; package shop.orders; import "common.proto";
        {" ".join(f'import "google/protobuf/{name}.proto";' for name in IMPORTS)}
        enum State {{ option allow_alias = true; NEW = 0; PAID = 1; SETTLED = 1; }}
        message Item {{ bool hidden_by_the_nested_item = 1; }}
        message Order {{
          message Item {{ string item_name = 1; double price = 536870911; }}
          oneof payment {{ string card = 1; Item voucher = 2; State free = 999; }}
          {" ".join(f"{kind} field_no_{number} = {number};" for number, kind in enumerate(FIELDS, 3))}
        }}""",
}


def unlink(message, maps_as_text):
    """Make a descriptor like those of Karapace, for a schema that it got as text or as a descriptor."""
    for nested in message.nested_type:
        unlink(nested, maps_as_text)

    for field in message.field:
        if field.json_name != "kg":
            field.ClearField("json_name")
        if field.type_name:
            field.ClearField("type")
            field.type_name = field.type_name.removeprefix(".shop.").removeprefix("orders.Order.")

    for entry in [nested for nested in message.nested_type if nested.options.map_entry]:
        entry.ClearField("options")
        if maps_as_text:
            (field,) = (field for field in message.field if field.type_name == entry.name)
            key, value = (one.type_name or one.Type.Name(one.type)[5:].lower() for one in entry.field)
            field.type_name, field.label = f"map<{key}, {value}>", field.LABEL_OPTIONAL
            message.nested_type.remove(entry)


def document(file, *subjects):
    """A document for schema_registry.Registry."""
    return {
        "schemaType": "PROTOBUF",
        "schema": "// the source",
        "serialized": base64.b64encode(file.SerializeToString()).decode(),
        "references": [{"subject": subject, "version": 1} for subject in subjects],
    }


def add_zeros(kind, shown, zeros):
    """Add what proto3 does not encode. Google's option for this would also add empty lists and unset proto2 fields."""
    if isinstance(shown, list):
        for item in shown:
            add_zeros(kind, item, zeros)
    elif kind and kind.GetOptions().map_entry:
        add_zeros(kind.fields[1].message_type, list(shown.values()), zeros)
    elif kind and kind.full_name in zeros:
        for name, value in shown.items():
            add_zeros(kind.fields_by_camelcase_name[name].message_type, value, zeros)
        shown.update(zeros[kind.full_name] | shown)


class Messages:
    def __init__(self, folder, rng):
        files = descriptor_pb2.FileDescriptorSet()
        for name in IMPORTS:
            importlib.import_module(f"google.protobuf.{name}_pb2").DESCRIPTOR.CopyToProto(files.file.add())
        Path(folder, "imports.pb").write_bytes(files.SerializeToString())
        for name, text in SOURCES.items():
            Path(folder, name).write_text(text)

        subprocess.run(
            ["protoc", "-I.", "--descriptor_set_in=imports.pb", "-oown.pb", *SOURCES], cwd=folder, check=True
        )
        files.MergeFromString(Path(folder, "own.pb").read_bytes())

        self.rng, self.files, self.pool = rng, files.file[-2:], descriptor_pool.DescriptorPool()
        for file in files.file:
            self.pool.Add(file)

        self.zeros = {}
        for name in "shop.orders.Item", "shop.orders.Order", "shop.orders.Order.Item":
            defaults = json_format.MessageToDict(type(self.message(name))(), always_print_fields_with_no_presence=True)
            self.zeros[name] = {field: value for field, value in defaults.items() if value not in ([], {})}

    def register(self, registry):
        """@return the ids of the schema as protoc describes it, and in the two forms of Karapace"""
        registry.register("common", document(self.files[0]))
        ids = [registry.register("t-value", document(self.files[1], "common"))]

        for maps_as_text in False, True:
            file = descriptor_pb2.FileDescriptorProto.FromString(self.files[1].SerializeToString())
            unlink(file.message_type[1], maps_as_text)
            ids.append(registry.register("t-value", document(file, "common")))
        return ids

    def scalar(self, field):
        rng = self.rng
        if field.enum_type:
            return rng.choice([0, 1, 77] if field.enum_type.name == "State" else [0, -1])
        if field.type == field.TYPE_BYTES:
            return rng.randbytes(rng.randrange(5))
        if field.type == field.TYPE_STRING:
            return "".join(rng.choices('a[{"\\\né😀', k=rng.randrange(5)))
        if field.type == field.TYPE_BOOL:
            return rng.random() < 0.5
        if field.type in (field.TYPE_FLOAT, field.TYPE_DOUBLE):
            # Several shortest texts can mean the same float, so floats get no more than six digits.
            wide = struct.unpack("d", rng.randbytes(8))[0] if field.type == field.TYPE_DOUBLE else float("nan")
            return rng.choice([0, wide, float("-inf"), float(f"{rng.randrange(10**6)}e{rng.randint(-30, 30)}")])

        bits = 32 if field.cpp_type in (field.CPPTYPE_INT32, field.CPPTYPE_UINT32) else 64
        low = -(1 << bits - 1) if field.cpp_type in (field.CPPTYPE_INT32, field.CPPTYPE_INT64) else 0
        return rng.choice([0, low, low + (1 << bits) - 1, low + rng.getrandbits(bits)])

    def fill(self, message, depth):
        rng, name = self.rng, message.DESCRIPTOR.name
        message.SetInParent()

        if name in ("Timestamp", "Duration"):
            message.seconds = rng.randint(-62135596800, 253402300799)
            sign = -1 if name == "Duration" and message.seconds < 0 else 1
            message.nanos = sign * rng.choice([1, 120_000, 500_000_000, 999_999_999])
        elif name == "FieldMask":
            message.paths.extend(rng.sample(["a_b.c", "d"], rng.randrange(3)))
        elif name == "Any":
            content = self.message(rng.choice(["shop.common.Item", "google.protobuf.Duration"]))
            if content.ByteSize():
                message.Pack(content)
        elif name in ("Struct", "Value", "ListValue"):
            value = rng.choice([None, 1.5, "", False, [], {}, {"a": [1, None]}])
            json_format.ParseDict({"Struct": {"k": value}, "Value": value, "ListValue": [value]}[name], message)
        elif depth < 4:
            for field in message.DESCRIPTOR.fields:
                if rng.random() < (0.15 if field.name.startswith("field_no") else 0.5):
                    self.fill_field(message, field, depth + 1)

    def fill_field(self, message, field, depth):
        target = getattr(message, field.name)

        if field.message_type and field.message_type.GetOptions().map_entry:
            key, value = field.message_type.fields
            for name in dict.fromkeys([self.scalar(key), self.scalar(key)]):
                if value.message_type:
                    self.fill(target[name], depth)
                else:
                    target[name] = self.scalar(value)
        elif field.is_repeated and field.message_type:
            self.fill(target.add(), depth)
        elif field.is_repeated:
            target.extend(self.scalar(field) for _ in range(self.rng.randrange(4)))
        elif field.message_type:
            self.fill(target, depth)
        else:
            setattr(message, field.name, self.scalar(field))

    def message(self, name):
        message = message_factory.GetMessageClass(self.pool.FindMessageTypeByName(name))()
        self.fill(message, 0)
        return message

    def sample(self, parts_max=2):
        """@return what follows the schema id in a record, and its JSON value"""
        name, indexes = self.rng.choice([("Item", b"\0"), ("Order.Item", b"\4\2\0")] + 8 * [("Order", b"\2\2")])

        # Two messages in a row are one merged message.
        parts = [self.message(f"shop.orders.{name}") for _ in range(self.rng.randint(1, parts_max))]
        data = b"".join(part.SerializeToString() for part in parts)
        merged = parts[0].FromString(data)
        shown = json.loads(json_format.MessageToJson(merged, descriptor_pool=self.pool))
        add_zeros(merged.DESCRIPTOR, shown, self.zeros)
        return indexes + data, shown


def hostile():
    """@return documents, each with data and a word of the reason why they cannot be decoded"""
    new = descriptor_pb2.FileDescriptorProto
    fields = [{"name": "m", "number": 1, "type_name": "M"}, {"name": "s", "number": 2, "type": 9}]
    plain = document(new(message_type=[{"name": "M", "field": fields}]))

    deep_type, deep_data = {"name": "M"}, b""
    for _ in range(40):
        deep_type = {"name": "M", "nested_type": [deep_type]}
    for _ in range(300):
        deep_data = bytes([10, len(deep_data) & 127 | 128, len(deep_data) >> 7]) + deep_data

    return [
        (plain, b"\0" + deep_data, "levels"),
        (plain, b"\2\2", "no message with this index"),
        (plain, b"\0\x12\1\xff", "not UTF-8"),
        (document(new(message_type=[deep_type])), b"\0", "32 levels"),
        (document(new(message_type=[{"name": "M", "field": [{}] * 50_001}])), b"\0", "types and fields"),
        (document(new(package="p" * 600)), b"\0", "a name"),
        (plain | {"serialized": "////"}, b"\0", "invalid"),
    ]
