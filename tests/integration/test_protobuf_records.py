#!/usr/bin/env tests/python
"""The command reads and writes what the registry accepts as Protobuf, as Google's and Confluent's code does."""

import base64
import itertools
import json
import os
import random
import subprocess
from pathlib import Path

import harness
import random_protobuf
import registry_case
from decode_examples import long
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from schema_registry import framed

SCHEMA_COUNT = int(os.environ.get("STREAMIT_TEST_FILES", 6))
BUILTIN = Path(harness.ROOT, "proto", "builtin")
P3 = 'syntax = "proto3"; '


def compiled(folder, *names):
    """The descriptors of files, after those of their imports."""
    command = ["protoc", f"-I{folder}", f"-I{BUILTIN}", "--include_imports", "-o/dev/stdout", *names]
    done = subprocess.run(command, capture_output=True)
    assert done.returncode == 0, done.stderr
    return descriptor_pb2.FileDescriptorSet.FromString(done.stdout).file


class RandomSchema(random_protobuf.Messages):
    """A file of proto2 or proto3 whose messages use each other and the built-in types, and random values for it."""

    IMPORTS = "protobuf/timestamp protobuf/struct protobuf/wrappers protobuf/type type/datetime type/color".split()
    TYPES = "protobuf.Timestamp protobuf.Value protobuf.Int64Value protobuf.Syntax type.DateTime type.Color".split()

    def __init__(self, folder, rng):
        self.rng, self.proto3, self.counter = rng, rng.random() < 0.5, itertools.count(1)
        self.indexes = {"p.A": [0], "p.A.In": [0, 0], "p.B": [1], "p.B.In": [1, 0], "p.B.Other": [1, 1]}
        extension = self.type().replace(".Value", ".Struct")  # Python cannot parse null into an extension
        self.text = f"""syntax = "proto{3 if self.proto3 else 2}"; package p;
            {"".join(f'import "google/{name}.proto";' for name in self.IMPORTS)}
            enum State {{ NEW = 0; PAID = 1; FAR = 77; }}
            message A {{ {self.fields()} message In {{ {self.fields()} }} {"" if self.proto3 else "extensions 900;"} }}
            message B {{ {self.fields()} message In {{}} {self.fields()} message Other {{ {self.fields()} }} }}
            {"" if self.proto3 else f"extend A {{ optional {extension} more_data = 900; }}"}"""

        Path(folder, "p.proto").write_text(self.text)
        self.pool = descriptor_pool.DescriptorPool()
        for file in compiled(folder, "p.proto"):
            self.pool.Add(file)
        message_factory.GetMessageClassesForFiles(["p.proto"], self.pool)

    def type(self):
        named = [*(f".{name}" for name in self.indexes), "State", *(f"google.{name}" for name in self.TYPES)]
        return self.rng.choice(self.rng.choice([named, [*random_protobuf.KEYS, "double", "float", "bytes"]]))

    def field(self, form):
        serial, kind = next(self.counter), self.type()
        number = serial + self.rng.choice([0, 0, 0, 1000, 500_000_000])
        options = self.rng.choice([[], [], [f'json_name = "j \\"{serial}"']])
        if form == "repeated {}" and kind.endswith(("32", "64")):
            options.append(f"packed = {self.rng.choice(['true', 'false'])}")
        return f"{form.format(kind)} f_{serial} = {number} {f'[{chr(44).join(options)}]' if options else ''};"

    def fields(self):
        plain, key = "{}" if self.proto3 else "optional {}", self.rng.choice(random_protobuf.KEYS)
        forms = self.rng.choices([plain, plain, "optional {}", "repeated {}", f"map<{key}, {{}}>"], k=5)
        oneof = f"oneof o{next(self.counter)} {{ {self.field('{}')} {self.field('{}')} }}"
        return " ".join([*map(self.field, forms), oneof])

    def scalar(self, field):
        return self.rng.choice(field.enum_type.values).number if field.enum_type else super().scalar(field)

    def fill(self, message, depth):
        super().fill(message, depth + 1)
        if message.DESCRIPTOR.full_name == "p.A" and not self.proto3 and depth == 0:
            extension = self.pool.FindExtensionByName("p.more_data")
            if extension.message_type:
                self.fill(message.Extensions[extension], 2)
            else:
                message.Extensions[extension] = self.scalar(extension)

    def prefix(self, name):
        indexes = self.indexes[name]
        return b"\0" if indexes == [0] else b"".join(map(long, [len(indexes), *indexes]))


def sized(number, data):
    return bytes([number << 3 | 2, len(data)]) + data


class Records(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node(config=harness.with_plugins(self.folder, registry_case.instances())).start()
        self.api = self.enterContext(registry_case.Api(self.host))
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)
        self.subjects = itertools.count()

    def register(self, text):
        return self.api.register(f"t-s{next(self.subjects)}", text, schemaType="PROTOBUF")

    def produce(self, lines, **more):
        data = "".join(f"{line if isinstance(line, str) else json.dumps(line)}\n" for line in lines)
        return self.cli(self.host, "produce", "t", "--format", "json", data=data.encode(), **more)

    def consume(self, count, *more):
        return self.cli(self.host, "consume", "t", "--until-end", "--format", "json", *more).json_lines[-count:]

    def decoded(self, values):
        self.produce({"value_base64": base64.b64encode(value).decode()} for value in values)
        return self.consume(len(values))

    def encoded(self, lines):
        self.produce(lines)
        rows = self.consume(len(lines), "--schema-registry", "")
        return [
            base64.b64decode(row["value_base64"]) if "value_base64" in row else row["value"].encode() for row in rows
        ]

    def assert_encoded(self, schema_id, cases):
        """Each case is the text of a value, and the bytes of the first message."""
        lines = [f'{{"value_schema_id": {schema_id}, "value": {text}}}' for text, _ in cases]
        self.assertEqual(self.encoded(lines), [framed(schema_id, b"\0" + data) for _, data in cases])

    def assert_refused(self, schema_id, text, reason):
        self.assertIn(reason, self.produce([f'{{"value_schema_id": {schema_id}, "value": {text}}}'], status=1).err)

    def test_random_schemas_and_values_agree_with_googles_library(self):
        rng, cases = random.Random(harness.seed()), []
        for _ in range(SCHEMA_COUNT):
            schema = RandomSchema(self.folder, rng)
            schema_id = self.register(schema.text)
            for name in rng.choices(list(schema.indexes), k=40):
                cases.append((schema, name, framed(schema_id, schema.prefix(name)), schema.message(name)))

        def canonical(message):
            return message.SerializeToString(deterministic=True)

        # Google's parser reads what we print, and gets the message that was stored.
        rows = self.decoded([prefix + canonical(message) for _, _, prefix, message in cases])
        for row, (schema, name, _, message) in zip(rows, cases, strict=True):
            self.assertEqual((row.get("value_error"), row.get("value_message", "p.A")), (None, name), schema.text)
            parsed = json_format.ParseDict(row["value"], type(message)(), descriptor_pool=schema.pool)
            self.assertEqual(
                json_format.MessageToJson(parsed, sort_keys=True), json_format.MessageToJson(message, sort_keys=True)
            )

        # We read what we print, and what Google's library prints in each of its styles.
        styled = []
        for row, (_, _, _, message) in zip(rows, cases):
            style = {name: rng.random() < 0.5 for name in ("preserving_proto_field_name", "use_integers_for_enums")}
            styled.append(row | {"value": json_format.MessageToDict(message, **style)})
        for data, (schema, _, prefix, message) in zip(self.encoded(rows + styled), cases * 2, strict=True):
            stored = message.FromString(data.removeprefix(prefix))
            self.assertEqual(len(data), len(prefix + canonical(message)), schema.text)
            self.assertEqual(
                json_format.MessageToJson(stored, sort_keys=True), json_format.MessageToJson(message, sort_keys=True)
            )

    def test_each_built_in_message_can_be_read_and_written(self):
        files = [str(path.relative_to(BUILTIN)) for path in sorted(BUILTIN.rglob("*.proto"))]
        found = compiled(BUILTIN, "google/protobuf/api.proto", *files)
        names = [f"{file.package}.{message.name}" for file in found for message in file.message_type]
        self.assertIn("confluent.type.Variant", names)

        imports = "".join(f'import "{file.name}";' for file in found)
        fields = "".join(f"{name} f{number} = {number};" for number, name in enumerate(names, 16))
        schema_id = self.register(f"{P3} {imports} message M {{ {fields} }}")
        data = b"".join(bytes([(number << 3 | 2) & 127 | 128, number >> 4, 0]) for number in range(16, 16 + len(names)))
        (row,) = self.decoded([framed(schema_id, b"\0" + data)])
        self.assertEqual(self.encoded([row]), [framed(schema_id, b"\0" + data)])

    def test_indexes_count_the_messages_of_the_registered_form(self):
        nested = "message Paid {} message Refunded {} }"
        entry = "message TagsEntry { option map_entry = true; string key = 1; string value = 2; }"
        short = self.register(f"{P3} message O {{ map<string, string> tags = 1; {nested}")
        explicit = self.register(f"{P3} message O {{ repeated TagsEntry tags = 1; {entry} {nested}")

        values = [framed(schema_id, b"\4\0" + long(index)) for schema_id in (short, explicit) for index in range(3)]
        rows = self.decoded(values)
        names = [row.get("value_message") for row in rows]
        self.assertEqual(names, ["O.Paid", "O.Refunded", None, None, "O.Paid", "O.Refunded"])
        self.assertIn("another form of the schema", rows[2]["value_error"])
        self.assertEqual(self.encoded(rows), values)

    def test_a_decimal_is_a_number_that_is_never_rounded(self):
        params = 'params: [{ key: "precision", value: "6" }, { key: "scale", value: "2" }]'
        schema_id = self.register(
            f"""{P3} import "confluent/type/decimal.proto"; import "confluent/meta.proto";
            message M {{ confluent.type.Decimal free = 1; confluent.type.Decimal price = 2
                [(confluent.field_meta) = {{ {params} }}]; }}"""
        )
        free, price = sized(1, b"\n\2\x30\x39\x10\5\x18\2"), sized(2, b"\n\2\xff\x6a\x10\6\x18\2")

        rows = self.decoded([framed(schema_id, b"\0" + free + price), framed(schema_id, b"\0\n\0")])
        expected = [{"free": "123.45", "price": "-1.50"}, {"free": {"value": "", "precision": 0, "scale": 0}}]
        self.assertEqual([row["value"] for row in rows], expected)

        canonical = '{"free": {"value": "MDk=", "precision": 5, "scale": 2}}'
        self.assert_encoded(schema_id, [('{"free": 123.45, "price": "-1.5"}', free + price), (canonical, free)])
        self.assert_refused(schema_id, '{"price": 1.005}', "field price: 1.005 does not fit the scale 2")
        self.assert_refused(schema_id, '{"price": 10000}', "does not fit the precision 6")

    def test_the_other_forms_of_json_are_taken_if_they_are_exact(self):
        schema_id = self.register(
            f"""{P3} enum Size {{ SMALL = 0; LARGE = 1; }} message M {{ string own_name = 1 [json_name = "other"];
            bytes raw = 2; float level = 3; int32 small = 4; uint64 big = 5; Size size = 6; }}"""
        )
        self.assert_encoded(
            schema_id,
            [
                ('{"own_name": "x"}', b"\n\1x"),
                ('{"raw": "_-8"}', b"\x12\2\xff\xef"),
                ('{"level": "-2"}', b"\x1d\0\0\0\xc0"),
                ('{"size": "1", "small": "1.2e1"}', b"\x20\x0c\x30\1"),
                ('{"big": 18446744073709551614}', b"\x28\xfe" + b"\xff" * 8 + b"\1"),
                ('{"big": 9007199254740993.0}', b"\x28\x81" + b"\x80" * 6 + b"\x10"),
            ],
        )
        for text in '{"small": 1.0000000000000000001}', '{"big": 1e20}', '{"level": 16777217}', '{"raw": "a"}':
            self.assert_refused(schema_id, text, "does not fit the type")
        self.assert_refused(schema_id, '{"size": "HUGE"}', "does not fit the type Size (SMALL, LARGE)")
        self.assert_refused(schema_id, '{"other": "x", "own_name": "y"}', "only one of")

    def test_times_and_unknown_types(self):
        imports = 'import "google/protobuf/timestamp.proto"; import "google/protobuf/any.proto";'
        schema_id = self.register(
            f"{P3} {imports} message M {{ google.protobuf.Timestamp at = 1; google.protobuf.Any any = 2; }}"
        )
        self.assert_encoded(schema_id, [('{"at": "1970-01-01 00:01Z"}', sized(1, b"\x08\x3c"))])
        self.assert_refused(schema_id, '{"at": "1970-01-01T00:01:00"}', "such as 2026-12-18T10:00:00Z")
        self.assert_refused(schema_id, '{"any": {"@type": "x/a.B", "q": 1}}', 'does not have the type "x/a.B"')

    def test_a_filter_takes_the_names_of_the_schema(self):
        schema_id = self.register(f"{P3} message M {{ string order_id = 1; map<string, M> by_name = 2; }}")
        self.produce(
            [{"value_schema_id": schema_id, "value": {"order_id": "a", "by_name": {"x_y": {"order_id": "b"}}}}]
        )
        self.cli(self.host, "produce", "t", "--schema-registry", "", data=b'{"orderId": "a"}\n{"n": NaN}\n')

        done = self.cli(self.host, "consume", "t", "-e", "-f", "%o", "--filter", "order_id = a")
        self.assertEqual(done.out.split(), ["0"])
        self.assertIn("it is not JSON\n", done.err)
        done = self.cli(self.host, "consume", "t", "-e", "-f", "%o", "--filter", "by_name.x_y.order_id != b")
        self.assertEqual(done.out.split(), ["1", "2"])

    def test_binary_values_that_look_like_guids_are_not_all_looked_up(self):
        schema_id = self.register(f"{P3} message M {{ int32 n = 1; }}")
        guid = self.api.get(f"/schemas/ids/{schema_id}")["guid"]
        self.produce([{"value": f"\1{number:<40}"} for number in range(150)])
        self.produce([{"value_schema_guid": guid, "value": {"n": 7}}])

        done = self.cli(self.host, "consume", "t", "-e")
        self.assertTrue(done.out.endswith('{"n":7}\n'))
        self.assertEqual(done.err.count("100 GUIDs in a row"), 1)

    def test_the_last_entry_of_a_key_counts(self):
        schema_id = self.register(f"{P3} message M {{ map<string, int32> a = 1; map<int32, bool> b = 2; }}")
        by_name = b"".join(sized(1, sized(1, b"%d" % (i % 2)) + bytes([16, i])) for i in range(40))
        by_number = sized(2, b"\x08\1\x10\1") + sized(2, b"\x08\x81\x80\x80\x80\x10")
        self.decoded([framed(schema_id, b"\0" + by_name + by_number)])
        self.assertEqual(
            self.cli(self.host, "consume", "t", "--until-end").out, '{"a":{"0":38,"1":39},"b":{"1":false}}\n'
        )

    def test_an_empty_record_of_a_wide_message_is_shown(self):
        fields = "".join(f"bool a_rather_long_name_{number} = {number};" for number in range(1, 1001))
        (row,) = self.decoded([framed(self.register(f"{P3} message M {{ {fields} }}"), b"\0")])
        self.assertEqual(list(row["value"].values()), [False] * 1000)


if __name__ == "__main__":
    harness.main()
