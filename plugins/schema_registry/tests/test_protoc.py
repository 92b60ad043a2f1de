#!/usr/bin/env tests/python
"""protoc judges the registry's Protobuf parser: both served forms of a random file mean what the file means."""

import base64
import itertools
import os
import random
import re
import subprocess
from pathlib import Path

import harness
from google.protobuf import descriptor_pb2
from protobuf_child import convert

FILE_COUNT = int(os.environ.get("STREAMIT_TEST_FILES", 40))

KEYS = "int32 int64 uint32 uint64 sint32 sint64 fixed32 fixed64 sfixed32 sfixed64 bool string".split()
DEFAULTS = {
    "int32": ["-7", "0x10"],
    "uint64": ["18446744073709551615"],
    "bool": ["true"],
    "double": ["1e30", "-inf", "nan", "0.1"],
    "string": [r'"é\"\\\n\001"', "''"],
    "bytes": [r'"\377\000\'a"'],
}

TARGETS = "File Message Field Oneof Enum EnumValue Service Method ExtensionRange".split()
COMMON = """syntax = "proto2"; package common; import "google/protobuf/descriptor.proto";
    message Rule { optional string doc = 1; repeated sint32 codes = 2; repeated Rule rules = 3; optional double x = 4; }
    message Base { extensions 100 to max; }
""" + "".join(
    f"""extend google.protobuf.{target}Options {{
        optional Rule {target}_rule = 5000; repeated bytes {target}_tag = 5001; optional double {target}_x = 5002; }}"""
    for target in TARGETS
)
VALUES = {
    "rule": ["{}", '{ doc: "a" "é" codes: [1, -2] }', "{ rules: [{ x: -inf }, { rules < doc: '}' > }]; codes: [] }"],
    "tag": [r'"\377"', '"plain"'],
    "x": ["-0.0", "3", "-2.5e-9", "1e999"],
}


class RandomFile:
    def __init__(self, rng):
        self.rng, self.proto3, self.counter = rng, rng.random() < 0.5, itertools.count(100)

        parts = [f'import {rng.choice(["", "public"])} "common.proto"; import "google/protobuf/timestamp.proto";']
        parts += [rng.choice(["", "package a.b;", "package io.common.x;"]), self.statements("File")]
        parts += ['option java_package = "x"; message Top {} enum Kind { ZERO = 0; }']
        parts += [rng.choice([self.message, self.message, self.enum, self.service, self.extend])(0) for _ in range(4)]
        rng.shuffle(parts)
        self.text = f'syntax = "proto{3 if self.proto3 else 2}"; // a comment\n' + "\n".join(parts)

    def options(self, target):
        names = [name for name in VALUES if self.rng.random() < 0.1]
        return [f"(.common.{target}_{name}) = {self.rng.choice(VALUES[name])}" for name in names]

    def statements(self, target):
        return "".join(f"option {option};" for option in self.options(target))

    def brackets(self, target, *more):
        options = [*self.options(target), *more]
        return f"[{', '.join(options)}]" if options else ""

    def type(self):
        return self.rng.choice([*KEYS, *DEFAULTS, "Top", "Kind", ".common.Rule", "google.protobuf.Timestamp"])

    def field(self, depth, labels=None):
        rng, number, kind = self.rng, next(self.counter), self.type()
        label = rng.choice(labels or ["optional", "repeated", "" if self.proto3 else "required"])
        if not self.proto3 and depth < 3 and rng.random() < 0.15:
            return f"{label} group Group{number} = {number} {self.brackets('Field')} {self.body(depth + 1)}"

        more = rng.choice([[], [], ["deprecated = true"], [] if labels else [f'json_name = "j{number}"']])
        if not self.proto3 and label != "repeated" and kind in DEFAULTS:
            more.append(f"default = {rng.choice(DEFAULTS[kind])}")
        return f"{label} {kind} field_{number} = {number} {self.brackets('Field', *more)};"

    def map(self, _):
        number = next(self.counter)
        return f"map<{self.rng.choice(KEYS)}, {self.type()}> map_{number} = {number} {self.brackets('Field')};"

    def oneof(self, depth):
        fields = "".join(self.field(depth, [""]) for _ in range(self.rng.randint(1, 3)))
        return f"oneof choice_{next(self.counter)} {{ {self.statements('Oneof')} {fields} }}"

    def reserved(self, _):
        number = next(self.counter) * 1000 + 10**6
        ranges = [f"reserved {number}, {number + 2} to {number + 9};", f'reserved "old_{number}";']
        return self.rng.choice(ranges if self.proto3 else [*ranges, f"extensions {number} to {number + 5};"])

    def extend(self, depth):
        fields = "".join(self.field(depth, ["optional", "repeated"]) for _ in range(self.rng.randint(1, 3)))
        return "" if self.proto3 else f"extend .common.Base {{ {fields} }}"

    def enum(self, _):
        name = f"E{next(self.counter)}"
        values = f"{name}_A = 0; {name}_C = 7 {self.brackets('EnumValue')}; {name}_B = -1;"
        return f"enum {name} {{ {self.statements('Enum')} {values} reserved 8, 20 to max; reserved 'X'; }}"

    def service(self, _):
        end = self.rng.choice([";", f"{{ {self.statements('Method')} }}"])
        methods = f"rpc A (stream Top) returns (Top) {end} rpc B (Top) returns (stream .common.Rule);"
        return f"service S{next(self.counter)} {{ {self.statements('Service')} {methods} }}"

    def body(self, depth):
        makers = [self.field, self.field, self.map, self.oneof, self.reserved, self.enum, self.extend, self.message]
        parts = [self.rng.choice(makers)(depth) for _ in range(self.rng.randrange(7 - 2 * depth))]
        return f"{{ {self.statements('Message')} {' '.join(parts)} }}"

    def message(self, depth):
        return f"message M{next(self.counter)} {self.body(depth + 1)}" if depth < 3 else ""


def messages(parent):
    """The names of the messages, as a tree in the order of their indexes. Sorting fields may swap the entries of maps."""
    nested = getattr(parent, "message_type", None) or getattr(parent, "nested_type", [])
    return [one.options.map_entry or (one.name, messages(one)) for one in nested]


def entries_last(file):
    """A copy of a descriptor with the indexes of its text, in which `map<K, V>` declares no message."""
    file = descriptor_pb2.FileDescriptorProto.FromString(file.SerializeToString())
    pending = list(file.message_type)
    while pending:
        nested = pending.pop().nested_type
        nested.sort(key=lambda one: one.options.map_entry)
        pending += nested
    return file


class Protoc(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.rng = random.Random(harness.seed())
        Path(self.path("common.proto")).write_text(COMMON)
        self.imports = {"common.proto": convert(COMMON).schema.serialized}

    def compile(self, text):
        Path(self.path("default")).write_text(text)
        done = subprocess.run(["protoc", "-I.", "-o/dev/stdout", "default"], cwd=self.folder, capture_output=True)
        self.assertEqual(done.returncode, 0, f"{done.stderr.decode()}\n{text}")
        return descriptor_pb2.FileDescriptorSet.FromString(done.stdout).file[0]

    def meaning(self, file):
        """The text that protoc prints for a descriptor, with its custom options. It lacks what only repeats a default."""
        command = ["protoc", "-I.", "--decode=google.protobuf.FileDescriptorProto", "common.proto"]
        text = subprocess.check_output(command, input=file.SerializeToString(), cwd=self.folder).decode()
        return re.sub(r'\n *(json_name: "(?!j\d).*"|options \{\s*\})', "", text)

    def convert(self, source, **arguments):
        reply = convert(source, self.imports, **arguments)
        self.assertEqual(reply.refusal, "", source)
        return reply.schema

    def test_both_served_forms_mean_the_same_as_a_random_file(self):
        for _ in range(FILE_COUNT):
            text = RandomFile(self.rng).text
            file = self.compile(text)
            identity = self.convert(text).identity

            for source, indexed in (text, entries_last(file)), (file.SerializeToString(), file):
                schema = self.convert(source)
                served = descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(schema.serialized))
                self.assertEqual(self.meaning(served), self.meaning(indexed), text)
                self.assertEqual(self.meaning(self.compile(schema.text)), self.meaning(file), text)
                self.assertEqual(schema.unconverted, b"", text)
                self.assertEqual(schema.identity == identity, indexed == entries_last(file), text)
                self.assertEqual(self.convert(schema.text).text, schema.text)

    def test_the_normal_form_of_both_forms_keeps_the_indexes(self):
        for _ in range(FILE_COUNT):
            text = RandomFile(self.rng).text
            file = self.compile(text)
            schemas = [self.convert(source, normalize=True) for source in (text, file.SerializeToString())]
            self.assertEqual(schemas[0].identity == schemas[1].identity, file == entries_last(file), text)

            for schema in schemas:
                self.assertEqual(messages(self.compile(schema.text)), messages(file), text)
                stored = schema.serialized if schema.from_descriptor else schema.text
                self.assertEqual(self.convert(stored), schema, text)
                self.assertEqual(self.convert(stored, normalize=True), schema, text)

    def test_a_damaged_file_is_refused_or_gives_a_text_that_stays(self):
        accepted = 0
        for _ in range(FILE_COUNT // 2):
            text = RandomFile(self.rng).text
            descriptor = self.compile(text).SerializeToString()

            for _ in range(10):
                words, data = re.findall(r"\w+|.|\n", text), bytearray(descriptor)
                words[self.rng.randrange(len(words))] = self.rng.choice(words)
                data[self.rng.randrange(len(data))] = self.rng.choice([self.rng.randrange(20), self.rng.choice(data)])

                for source in "".join(words), bytes(data):
                    reply = convert(source, self.imports, normalize=self.rng.random() < 0.3)
                    if not reply.refusal:
                        accepted += 1
                        again = self.convert(reply.schema.text)
                        self.assertEqual(again.identity, reply.schema.identity, source)
        self.assertGreater(accepted, 0)


if __name__ == "__main__":
    harness.main()
