"""Seeded random Avro schemas and values, and a test that sends them through the registry and the command line."""

import base64
import collections
import datetime
import decimal
import json
import random
import struct
import uuid

import harness
import registry_case
from decode_examples import logical
from schema_registry import framed

# One value in three forms: as `consume` prints it, without logical types, and as fastavro's writer takes it.
Sample = collections.namedtuple("Sample", "shown plain rich")
# `name` is that of a branch in a union. `sample(depth)` makes a Sample.
Type = collections.namedtuple("Type", "schema name sample")

EPOCH = datetime.datetime(1970, 1, 1)
UNITS = {"millis": ("milliseconds", 1000), "micros": ("microseconds", 1)}


def same(value):
    return Sample(value, value, value)


def binary(data):
    return Sample(base64.b64encode(data).decode(), data, data)


class Single(float):
    """A float, which equals each number that is read as the same 32 bits."""

    __hash__ = None

    def __eq__(self, other):
        return struct.pack("f", self) == struct.pack("f", other)


class Generator:
    def __init__(self, rng):
        self.rng, self.count, self.named = rng, 0, []

    def integer(self, bits):
        limit = 1 << self.rng.choice([self.rng.randrange(bits), bits - 1])
        return self.rng.choice([-limit, limit - 1, self.rng.randrange(-limit, limit)])

    def text(self):
        return "".join(self.rng.choices('ab 09"\\/\n\x01\x7fé€😀', k=self.rng.choice([0, 1, 5, 70])))

    def real(self, code):
        data = self.rng.choice([self.rng.randbytes(8), struct.pack(code, self.integer(20) / 100)])
        (value,) = struct.unpack_from(code, data)
        return value if value - value == 0 else -0.0

    def float(self):
        value = self.real("f")
        return Sample(Single(value), value, value)

    def primitive(self):
        makers = {
            "null": lambda: same(None),
            "boolean": lambda: same(self.rng.random() < 0.5),
            "int": lambda: same(self.integer(32)),
            "long": lambda: same(self.integer(64)),
            "float": self.float,
            "double": lambda: same(self.real("d")),
            "string": lambda: same(self.text()),
            "bytes": lambda: binary(self.rng.randbytes(self.rng.choice([0, 1, 2, 3, 200]))),
        }
        name = self.rng.choice(list(makers))
        return Type(self.rng.choice([name, {"type": name}]), name, lambda _: makers[name]())

    def time(self):
        kind = self.rng.choice(["date", "time", "timestamp", "local-timestamp"])
        unit = self.rng.choice(list(UNITS))
        base = "int" if kind == "date" or (kind, unit) == ("time", "millis") else "long"
        spec, micros = UNITS[unit]

        def sample(_):
            days = 0 if kind == "time" else self.rng.choice([self.integer(16), self.rng.randint(-719162, 2932896)])
            count = (days * 86400 * 10**6 + self.rng.randrange(86400 * 10**6)) // micros
            at = EPOCH + datetime.timedelta(microseconds=count * micros)
            if kind == "date":
                return Sample(at.date().isoformat(), days, at.date())
            if kind == "time":
                return Sample(at.time().isoformat(spec), count, at.time())
            if kind == "timestamp":
                return Sample(at.isoformat(timespec=spec) + "Z", count, at.replace(tzinfo=datetime.timezone.utc))
            return Sample(at.isoformat(timespec=spec), count, at)

        return Type(logical(base, kind if kind == "date" else f"{kind}-{unit}"), base, sample)

    def decimal(self):
        precision = self.rng.choice([1, 9, 19, 38, 300])
        scale, size = self.rng.randint(0, precision), self.rng.choice([0, precision // 2 + 1])

        def sample(_):
            digits = self.rng.randint(1, precision)
            number = self.rng.randint(1 - 10**digits, 10**digits - 1)
            data = number.to_bytes(size or (number + (number < 0)).bit_length() // 8 + 1, "big", signed=True)
            value = decimal.Decimal(f"{number}e-{scale}")
            return Sample(f"{value:f}", data, value)

        schema = logical("fixed" if size else "bytes", "decimal", precision=precision, scale=scale)
        return self.define(schema | {"size": size}, sample) if size else Type(schema, "bytes", sample)

    def uuid(self):
        def sample(_):
            value = uuid.UUID(bytes=self.rng.randbytes(16))
            return Sample(str(value), str(value), value)

        return Type(logical("string", "uuid"), "string", sample)

    def new_name(self):
        self.count += 1
        return self.rng.choice(["a", "a.b", "shop"]) + f".T{self.count}"

    def define(self, schema, sample, name=None):
        name = name or self.new_name()
        self.named.append(Type(name, name, sample))
        return Type(schema | {"name": name}, name, sample)

    def enum(self):
        symbols = self.rng.sample([f"S{i}" for i in range(100)], self.rng.choice([1, 3, 100]))
        return self.define({"type": "enum", "symbols": symbols}, lambda _: same(self.rng.choice(symbols)))

    def fixed(self):
        size = self.rng.randint(1, 20)
        return self.define({"type": "fixed", "size": size}, lambda _: binary(self.rng.randbytes(size)))

    def collection(self, depth):
        kind, items = self.rng.choice(["array", "map"]), self.type(depth + 1)

        def sample(level):
            parts = {self.text(): items.sample(level + 1) for _ in range(self.rng.randrange(4))}
            forms = ({key: part[form] for key, part in parts.items()} for form in range(3))
            return Sample(*(form if kind == "map" else list(form.values()) for form in forms))

        return Type({"type": kind, "items" if kind == "array" else "values": items.schema}, kind, sample)

    def record(self, depth):
        name, count = self.new_name(), self.rng.choice([0, 1, 3, 5] if depth else [4, 8, 30])
        fields = {f"f{i}": self.type(depth + 1) for i in self.rng.sample(range(40), count)}

        def sample(level):
            parts = {key: field.sample(level + 1) for key, field in fields.items()}
            return Sample(*({key: part[form] for key, part in parts.items()} for form in range(3)))

        if self.rng.random() < 0.2:
            fields["next"] = self.union([Type("null", "null", lambda _: same(None)), Type(name, name, sample)])
        rows = [{"name": key, "type": field.schema} for key, field in fields.items()]
        return self.define({"type": "record", "fields": rows}, sample, name)

    def union(self, branches):
        is_choice = sum(branch.name != "null" for branch in branches) > 1

        def sample(level):
            branch = self.rng.choice(branches) if level < 6 else branches[0]
            shown, plain, rich = branch.sample(level + 1)
            is_named = is_choice and branch.name != "null"
            return Sample({branch.name: shown} if is_named else shown, plain, (branch.name, rich))

        return Type([branch.schema for branch in branches], "union", sample)

    def branch(self, depth):
        makers = [self.primitive] * 5 + [self.time, self.time, self.decimal, self.uuid, self.enum, self.fixed]
        makers += [lambda: self.rng.choice(self.named)] if self.named else []
        makers += [lambda: self.record(depth), lambda: self.collection(depth)] * 2 if depth < 3 else []
        return self.rng.choice(makers)()

    def type(self, depth):
        if self.rng.random() < 0.7:
            return self.branch(depth)

        branches = {}
        for _ in range(self.rng.randint(1, 4)):
            known = len(self.named)
            branch = self.branch(depth)
            if branches.setdefault(branch.name, branch) is not branch:
                del self.named[known:]
        return self.union(list(branches.values()))


class Values(harness.TestCase):
    """A subclass compares each record with what a library of Avro reads or writes."""

    def round_trip(self, schema_count):
        """Returns the schema, the Sample and the encoded bytes of each record. `consume` has shown them as sent."""
        rng = random.Random(harness.seed())
        node = self.node(config=harness.with_plugins(self.folder, registry_case.instances())).start()
        self.cli(node, "topic", "create", "t")

        rows = []
        with registry_case.Api(node) as api:
            for i in range(schema_count):
                root = Generator(rng).record(0)
                schema_id = api.register(f"s{i}", json.dumps(root.schema))
                rows += [(schema_id, root.schema, root.sample(0)) for _ in range(10)]

        # Every other record has its fields in another order than the schema.
        values = [dict(reversed(row[2].shown.items())) if i % 2 else row[2].shown for i, row in enumerate(rows)]
        lines = (json.dumps({"value": value, "value_schema_id": row[0]}) for value, row in zip(values, rows))
        self.cli(node, "produce", "t", "--format", "json", data="\n".join(lines).encode())

        consume = (node, "consume", "t", "--from", "beginning", "--until-end")
        shown = self.cli(*consume).out.split("\n")[:-1]
        stored = self.cli(*consume, "--format", "json", "--schema-registry", "").out.split("\n")[:-1]
        results = []
        for (schema_id, schema, sample), text, line in zip(rows, shown, map(json.loads, stored), strict=True):
            self.assertEqual(json.loads(text), sample.shown, schema)
            data = base64.b64decode(line["value_base64"]) if "value_base64" in line else line["value"].encode()
            self.assertEqual(data[:5], framed(schema_id, b""))
            results.append((schema, sample, data[5:]))
        return results
