#!/usr/bin/env tests/python
"""The schema registry judges random pairs of Avro schemas as SchemaCompatibility of Java's Avro does, and stores the
text that Java prints."""

import hashlib
import json
import os
import random
import shutil
import subprocess
import tempfile
import unittest

import harness
import kafka_java

HERE = os.path.dirname(os.path.abspath(__file__))
AVRO = "org.apache.avro:avro:1.12.2"
PAIRS = 5000
PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
LOGICAL = {"int": {"logicalType": "date"}, "bytes": {"logicalType": "decimal", "precision": 9, "scale": 2}}
SPACES = ["", "a", "a.b"]
NAMES = ["R", "S", "T", "U", "V", "W"]
FIELDS = ["f", "g", "h", "i"]


class Generator:
    """Makes a schema. Each choice depends on the seed and on its place in the schema, so two generators with one seed
    make the same schema, except for the share `changes` of the choices, which they take from `noise`."""

    def __init__(self, seed, noise, changes):
        self.seed, self.noise, self.changes = seed, noise, changes
        self.defined = []

    def choose(self, place, options):
        if self.noise.random() < self.changes:
            return self.noise.choice(options)
        return options[hashlib.blake2s(f"{self.seed}{place}".encode()).digest()[0] % len(options)]

    def some(self, place, options):
        return [option for option in options if self.choose(f"{place}/has {option}", [True, False])]

    def schema(self, place="", space="", depth=0):
        if self.choose(place + "/union", [False, False, True]):
            branches = {}
            for index in self.some(place, range(4)):
                name, branch = self.branch(f"{place}/{index}", space, depth, branches)
                branches[name] = branch
            return list(branches.values())
        return self.branch(place, space, depth, {})[1]

    def branch(self, place, space, depth, taken):
        """Returns a type that is not a union, with its name, which is not in `taken`."""
        kinds = ["primitive"] * min(depth, 2) + ["enum", "fixed", "name"]
        kinds += ["record"] * (4 - depth) + ["array", "map"] if depth < 3 else []
        kind = self.choose(place + "/kind", kinds)

        if kind in ("array", "map") and kind not in taken:
            inner = self.schema(place + "/items", space, depth + 1)
            return kind, {"items" if kind == "array" else "values": inner, "type": kind}

        if kind == "name":
            usable = [name for name in self.defined if name not in taken and ("." in name or not space)]
            if usable:
                name = self.choose(place + "/target", usable)
                return name, name

        if kind in ("record", "enum", "fixed"):
            name, inner_space = self.choose(place + "/name", NAMES), self.choose(place + "/space", SPACES)
            full_name = f"{inner_space}.{name}".lstrip(".")
            if full_name not in self.defined:
                self.defined.append(full_name)
                return full_name, self.named(place, kind, name, inner_space, depth)

        name = self.choose(place + "/primitive", [name for name in PRIMITIVES if name not in taken])
        return name, self.choose(place + "/spelling", [name, {"type": name, **LOGICAL.get(name, {})}])

    def named(self, place, kind, name, space, depth):
        names = [{"name": name, "namespace": space}] + [{"name": f"{space}.{name}"}] * bool(space)
        schema = {"type": kind, **self.choose(place + "/spelling", names)}
        schema.update(self.choose(place + "/more", [{}, {"doc": 'a "doc"\n'}, {"z": [1, None], "y": 0.1}]))

        # Java prints an alias without a namespace, such as ".S", as if it had that of its type. We keep its meaning.
        schema["aliases"] = self.some(place + "/aliases", ["R", "S" if space else ".S", "a.T", "a.b.U"])

        if kind == "fixed":
            schema["size"] = self.choose(place + "/size", [0, 4])
        elif kind == "enum":
            schema["symbols"] = ["A", *self.some(place + "/symbols", "BCD")]
            schema.update(self.choose(place + "/default", [{}, {"default": "A"}]))
        else:
            names = self.some(place + "/fields", FIELDS)
            schema["fields"] = [self.field(f"{place}/{name}", name, space, depth + 1) for name in names]
        return schema

    def field(self, place, name, space, depth):
        field = {"type": self.schema(place, space, depth), "name": name}
        field.update(self.choose(place + "/default", [{}, {"default": None}]))
        field.update(self.choose(place + "/more", [{}, {}, {"order": "descending", "x": True, "doc": "d"}]))

        # A renamed field keeps its place, and can keep its old name as an alias.
        renamed = {"name": name + "2"}
        field.update(self.choose(place + "/renamed", [{}, renamed, {**renamed, "aliases": [name]}]))
        return field


class AvroVerdicts(unittest.TestCase):
    def test_random_pairs(self):
        if shutil.which("java") is None:
            self.skipTest("there is no java")
        jars = kafka_java.fetched(AVRO)
        noise = random.Random(harness.seed())

        pairs = []
        while len(pairs) < PAIRS:
            seed, changes = noise.getrandbits(64), noise.choice([0.02, 0.1, 0.3])
            old, new = (json.dumps(Generator(seed, noise, share).schema()) for share in (0, changes))
            if old != new:
                pairs.append(json.dumps({"type": "AVRO", "old": old, "new": new}) + "\n")

        java = [*kafka_java.JAVA, "-cp", f"{jars}/*", os.path.join(HERE, "AvroVerdicts.java")]
        verdicts = subprocess.run(java, input="".join(pairs), stdout=subprocess.PIPE, text=True, check=True).stdout
        for verdict in ("true", "false"):
            self.assertGreater(verdicts.count(f'"backward_compatible":{verdict}'), PAIRS // 5)

        with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
            file.write(verdicts)
            file.flush()
            runner = os.path.join(harness.BUILD, "tests", "test_schema_verdicts")
            ours = subprocess.run([runner, file.name], capture_output=True, text=True, check=False)
        self.assertIn(f"{PAIRS} of {PAIRS} verdicts are met", ours.stdout, ours.stderr[:10000])


if __name__ == "__main__":
    unittest.main()
