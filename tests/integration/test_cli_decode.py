#!/usr/bin/env tests/python
"""`streamit consume` decodes records, and `streamit produce` encodes them (guides/reading-records.md)."""

import base64
import json
import os
import random
import shutil
import socket
import struct
import subprocess
import time
from pathlib import Path
from unittest import mock

import certificates
import encode_examples
import harness
import random_protobuf
import schema_registry
from decode_examples import (
    EVENT,
    HUGE_DEFAULT,
    INVALID,
    JSON,
    LIST,
    LONGS,
    MONEY,
    PROTOBUF,
    SUIT,
    VALID,
    VARIABLE,
    avro,
    logical,
    long,
    record,
    sized,
)
from schema_registry import framed


class Registry(schema_registry.Registry):
    """Serves the documents in `by_path` after `delay_s`, and lists the requested paths in `requests`."""

    def __init__(self, *args):
        super().__init__(*args)
        self.by_path, self.requests, self.delay_s = {}, [], 0

        class Handler(self.RequestHandlerClass):
            def do_GET(self):
                self.answer(*self.server.respond(self.path, self.headers["Authorization"]))

        self.RequestHandlerClass = Handler

    def respond(self, path, authorization):
        self.requests.append(path)
        time.sleep(self.delay_s)

        if authorization != self.authorization:
            return 401, {}
        if self.outage:
            return self.outage, {}
        return (200, self.by_path[path]) if path in self.by_path else (404, {"error_code": 40401})


def value_bytes(shown):
    return base64.b64decode(shown["value_base64"]) if "value_base64" in shown else shown["value"].encode()


class Decode(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node().start()
        self.cli(self.host, "topic", "create", "t")
        self.registry = self.enterContext(Registry())

    def frame(self, document, data):
        schema_id = len(self.registry.by_path) + 1
        self.registry.by_path[f"/schemas/ids/{schema_id}"] = document
        if document.get("schemaType") == "PROTOBUF":
            self.registry.by_path[f"/schemas/ids/{schema_id}?format=serialized"] = {
                "schema": document.get("serialized", "message M {}")
            }
        return framed(schema_id, data)

    def produce(self, values, keys=None):
        def member(name, data):
            return {name: None} if data is None else {f"{name}_base64": base64.b64encode(data).decode()}

        pairs = zip(keys or [None] * len(values), values)
        lines = "\n".join(json.dumps(member("key", key) | member("value", value)) for key, value in pairs)
        self.cli(self.host, "produce", "t", "--format", "json", data=lines.encode())

    def consume(self, *args, **more):
        return self.cli(self.host, "consume", "t", "--from", "beginning", "--until-end", *args, **more)

    def decoded(self, *args, url=None):
        return self.consume("--format", "json", "--schema-registry", url or self.registry.url, *args).json_lines

    def test_values_become_json_with_one_request_for_each_schema(self):
        self.produce([self.frame(document, data) for document, data, _ in VALID] * 2)
        expected = [value for _, _, value in VALID] * 2

        self.assertEqual([shown.get("value_error", shown.get("value")) for shown in self.decoded()], expected)
        self.assertEqual(
            [path for path in self.registry.requests if "/versions" not in path], list(self.registry.by_path)
        )
        self.assertEqual(len(self.registry.requests), len(set(self.registry.requests)))
        self.assertEqual(self.consume("--schema-registry", self.registry.url + "/").json_lines, expected)

    def test_bad_records_and_schemas_give_the_bytes_and_the_reason(self):
        cases = [(self.frame(document, data), reason) for document, data, reason in INVALID]
        cases += [(b"plain", "schema id"), (framed(999), "does not have schemas/ids/999")]
        values = [value for value, _ in cases]
        self.produce(values)

        for shown, (value, reason) in zip(self.decoded(), cases, strict=True):
            self.assertIn(reason, shown["value_error"])
            self.assertEqual(value_bytes(shown), value)

        plain = self.consume("--schema-registry", self.registry.url, "--delimiter", "")
        self.assertEqual(plain.out_bytes, b"".join(values))
        self.assertIn("the registry sends no Protobuf descriptor", plain.err)
        self.assertIn("warning: t-0, offset 2: cannot decode the value: schema 3: a string is not UTF-8", plain.err)

    def test_references_may_be_shared_and_circular_but_not_endless(self):
        subjects = {"a%2Fmoney": avro(MONEY, "item"), "item": avro(record("Item", price="Money"), "a/money")}
        subjects |= {str(i): avro("null", str(i + 1)) for i in range(300)}
        for subject, document in subjects.items():
            self.registry.by_path[f"/subjects/{subject}/versions/1?deleted=true"] = document
        shared = self.frame(avro(["Money", "Item"], "item", "a/money"), b"\2\0\x64")
        self.produce([shared, self.frame(avro("null", "0"), b"")])

        first, second = self.decoded()
        self.assertEqual(first["value"], {"Item": {"price": "1.00"}})
        self.assertIn("more than 256 references", second["value_error"])

    def test_references_may_define_the_same_type(self):
        for name, suit in ("R", SUIT), ("S", SUIT | {"doc": "the same"}), ("T", SUIT | {"symbols": ["B", "A"]}):
            self.registry.by_path[f"/subjects/{name}/versions/1?deleted=true"] = avro(record(name, suit=suit))
        documents = avro(["R", "Suit"], "R", "S"), avro(["R", "T"], "R", "T"), avro(["R", "Suit"], "R", "T")
        self.produce([self.frame(document, b"\2\2") for document in documents])

        self.registry.by_path["/subjects/U/versions/1?deleted=true"] = avro(record("U", suit="Suit"))
        self.produce([self.frame(avro("U", "U", "R"), b"\2")])

        same, unused, ambiguous, unordered = self.decoded()
        self.assertEqual(unordered["value"], {"suit": "B"})
        self.assertEqual([same["value"], unused["value"]], [{"Suit": "B"}, {"T": {"suit": "A"}}])
        self.assertIn('define the type "Suit" in different ways', ambiguous["value_error"])

    def test_keys(self):
        keys = [struct.pack(">q", -2), struct.pack(">i", 7), None, b"abc", self.frame(avro("string"), sized(b"k"))]
        self.produce([None] * len(keys), keys)

        result = self.consume("--key-as", "integer", "--format", "%k")
        self.assertEqual(result.out.split("\n")[:4], ["-2", "7", "", "abc"])
        self.assertIn("offset 3: cannot decode the key: an integer has 1, 2, 4 or 8 bytes, not 3", result.err)

        shown = self.decoded()
        self.assertEqual([one["key"] for one in shown[2:]], [None, "abc", "k"])
        self.assertNotIn("_error", str(shown))
        self.assertEqual(self.decoded("--key-as", "bytes")[4]["key"], keys[4].decode())

        copy = self.cli(self.host, "produce", "t", "--format", "json", data=json.dumps(shown[4]).encode(), status=1)
        self.assertIn("key_schema_id", copy.err)

    def test_protobuf_is_shown_as_by_googles_library(self):
        registry = self.enterContext(schema_registry.Registry())
        messages = random_protobuf.Messages(self.folder, random.Random(harness.seed()))
        cases = [(schema_id, *messages.sample()) for schema_id in messages.register(registry) * 100]
        self.produce([framed(schema_id, data) for schema_id, data, _ in cases])

        for shown, (_, _, expected) in zip(self.decoded(url=registry.url), cases, strict=True):
            self.assertEqual(shown.get("value_error") or shown["value"], expected)

    def test_corrupt_protobuf_gives_json_or_a_reason(self):
        messages = random_protobuf.Messages(self.folder, random.Random(harness.seed()))
        samples, values = [messages.sample()[0] for _ in range(20)], []

        def corrupt(data):
            at = messages.rng.randrange(len(data))
            return data[:at] + bytes([messages.rng.randrange(20)]) + data[at + 1 :]

        for _ in range(50):
            descriptor = base64.b64encode(corrupt(messages.files[1].SerializeToString())).decode()
            prefix = self.frame(PROTOBUF | {"serialized": descriptor}, b"")
            values += [prefix + corrupt(data) for data in samples]
        self.produce(values)

        for shown, _ in zip(self.decoded(), values, strict=True):
            self.assertNotEqual("value_error" in shown, "value_schema_id" in shown)

    def send(self, text, *args, **more):
        return self.cli(
            self.host, "produce", "t", "--schema-registry", self.registry.url, *args, data=text.encode(), **more
        )

    def stored(self):
        return [value_bytes(shown) for shown in self.consume("--format", "json").json_lines]

    def test_what_consume_prints_is_encoded_to_the_same_bytes(self):
        # Left out: an array in two blocks, which becomes one.
        cases = [case for case in VALID if "schemaType" not in case[0] and case[2] != [1, 2, 3]]
        values = [self.frame(document, data) for document, data, _ in cases] + [b"plain", framed(999, b"\xff")]
        self.produce(values, values)

        self.send(self.consume("--format", "json", "--schema-registry", self.registry.url).out, "--format", "json")
        self.assertEqual(
            self.consume("--format", "%k%v", "--delimiter", "").out_bytes, b"".join(2 * v for v in values) * 2
        )

    def test_a_corrected_record_is_what_apaches_library_writes(self):
        prefix = self.frame(avro(encode_examples.ORDER), b"")
        self.produce([prefix + encode_examples.avro_order()])

        printed = self.consume("--format", "json", "--schema-registry", self.registry.url).out
        self.send(printed.replace("EUO", "EUR"), "--format", "json")
        self.assertEqual(self.stored()[1], prefix + encode_examples.avro_order(currency="EUR"))

    def test_protobuf_is_encoded_as_by_googles_library(self):
        self.registry = self.enterContext(schema_registry.Registry())
        protobuf = encode_examples.Protobuf(self.folder)
        ids = protobuf.register(self.registry)
        values = [framed(schema_id, protobuf.sample(parts_max=1)[0]) for schema_id in ids * 30]
        self.produce(values)

        self.send(self.consume("--format", "json", "--schema-registry", self.registry.url).out, "--format", "json")
        for encoded, original in zip(self.stored()[len(values) :], values, strict=True):
            self.assertEqual(encoded[:5], original[:5])
            protobuf.check(self, encoded[5:], original[5:])

        def send(value, name="shop.orders.Order", schema_id=ids[0], **more):
            line = {"value": value, "value_schema_id": schema_id, "value_message": name}
            return self.send(json.dumps(line), "--format", "json", **more)

        for value in encode_examples.ACCEPTED:
            send(value)
        self.send('{"hiddenByTheNestedItem": true}', "--value-schema", ids[0])

        strict = self.registry.register("t-value", encode_examples.STRICT)
        for value, reason in encode_examples.REFUSED:
            self.assertIn(reason, send(value, status=1).err)
        for value, reason in encode_examples.STRICT_REFUSED:
            self.assertIn(reason, send(value, "M", strict, status=1).err)
        for name in "Order", "shop.orders.State", "shop.common.Item":
            self.assertIn(f"has no message {name}", send({}, name, status=1).err)

        expected = [*map(protobuf.order, encode_examples.ACCEPTED), b"\0\x08\1"]
        self.assertEqual(self.stored()[2 * len(values) :], [framed(ids[0], data) for data in expected])

    def test_json_schema_keeps_the_digits_of_numbers(self):
        prefix, text = self.frame(JSON | {"schema": "{}"}, b""), r'{"value":19.99,"n":[1.10,{"key":"\",}"}]}'
        self.produce([prefix + text.encode()], [prefix + b"1e2"])

        self.send(self.consume("--format", "json", "--schema-registry", self.registry.url).out, "--format", "json")
        self.send(text.replace(":", ": "), "--value-schema", "1", "--key", "k", "--key-schema", "1")
        expected = b"".join(prefix + key + prefix + text.encode() for key in (b"1e2", b"1e2", b'"k"'))
        self.assertEqual(self.consume("--format", "%k%v", "--delimiter", "").out_bytes, expected)

    def test_json_that_people_write(self):
        order = record("Order", sum=MONEY, at=logical("long", "timestamp-millis"), id=["int", "string"], ids=LONGS)
        order["fields"] += [
            {"name": "raw", "type": "bytes", "default": "\0ÿ"},
            {"name": "note", "type": ["null", "string"], "default": None},
        ]
        prefix, key = self.frame(avro(order), b""), self.frame(avro("string"), sized(b"k-1"))
        self.registry.by_path["/subjects/t-value/versions/latest"] = avro(order) | {"id": 1}
        value = {"sum": 19.99, "at": "1970-01-01T01:00:00.5+01:00", "id": "x", "ids": [1, 2]}

        self.send(json.dumps(value))
        self.send(json.dumps({"value": value | {"note": "n"}}), "--format", "json", "--value-schema", "t-value")
        self.send(
            json.dumps(value | {"note": {"string": "n"}}), "--value-schema", "1", "--key", "k-1", "--key-schema", "2"
        )

        start = prefix + b"\x07\xcf" + long(500) + b"\2\2x" + b"\4\2\4\0" + b"\4\0\xff"
        self.assertEqual(self.stored(), [start + b"\0", start + b"\2\2n", start + b"\2\2n"])
        self.assertEqual(self.consume("--format", "%k", "--delimiter", "").out_bytes, key)

    def test_a_string_key_needs_no_quotes_even_if_it_looks_like_a_number(self):
        text, number = self.frame(avro("string"), b""), self.frame(avro("int"), b"")

        self.send('17:a\n1.50:a\ntrue:a\n"17":a', "--key-separator", ":", "--key-schema", "1")
        self.send("a", "--key", "17", "--key-schema", "2")
        self.assertIn(": 1.5 does not fit", self.send("a", "--key", "1.5", "--key-schema", "2", status=1).err)

        keys = [text + sized(key) for key in (b"17", b"1.50", b"true", b"17")] + [number + long(17)]
        self.assertEqual(self.consume("--format", "%k", "--delimiter", "").out_bytes, b"".join(keys))

    def test_a_union_prefers_the_branch_that_keeps_the_value(self):
        numbers = self.frame(avro({"type": "array", "items": ["float", "double", "long", "bytes", "string"]}), b"")
        rounded = self.frame(avro(["null", "float"]), b"")

        self.send(json.dumps([2**53 + 1, 0.123456789012, "test"]), "--value-schema", str(numbers[4]))
        self.send("0.1", "--value-schema", str(rounded[4]))

        expected = [[{"long": 2**53 + 1}, {"double": 0.123456789012}, {"string": "test"}], 0.1]
        self.assertEqual([shown["value"] for shown in self.decoded()], expected)

    def test_numbers_keep_their_digits_and_defaults_their_meaning(self):
        branches = [record("A", a="int"), record("B", b=["int", "float"])]
        cases = [
            (logical("bytes", "decimal", scale=20), "0.10000000000000000001", "0.10000000000000000001"),
            (logical("bytes", "decimal"), str(2**70), str(2**70)),
            (MONEY, "125e-1", "12.50"),
            (VARIABLE, "0.50", "0.50"),
            (VARIABLE, '{"scale":2,"value":"MDk="}', "123.45"),
            ("long", "1e3", 1000),
            (["int", "double"], "2.0", {"double": 2}),
            (HUGE_DEFAULT, "{}", {"a": 2.0**64}),
            (
                record("R") | {"fields": [{"name": "u", "type": branches, "default": {"b": 0.5}}]},
                "{}",
                {"u": {"B": {"b": {"float": 0.5}}}},
            ),
        ]
        for schema, text, _ in cases:
            self.send(text, "--value-schema", str(self.frame(avro(schema), b"")[4]))
        self.assertEqual([shown["value"] for shown in self.decoded()], [expected for *_, expected in cases])

    def test_json_that_does_not_fit_is_refused(self):
        doubling = record("T0")
        for i in range(40):
            doubling = record(f"T{i + 1}", a=doubling, b=f"T{i}")
            doubling["fields"] = [field | {"default": {}} for field in doubling["fields"]]

        # The default is tried with both branches at each level, and fits none at the last.
        guessing, nested = [record("A", a=["A", record("B", a=["A", "B"])])], 1
        for _ in range(60):
            nested = {"a": nested}
        guessing = record("R") | {"fields": [{"name": "a", "type": guessing, "default": nested}]}

        for document, text, reason in (
            (avro(EVENT), "{}", "field of: it is missing"),
            (avro(EVENT), '{"of":null,"off":1}', 'a.Event has no field "off"'),
            (avro(EVENT), '{"of":{"id":1}}', "name the branch"),
            (avro(EVENT), '{"of":{"a.Paid":{"id":2147483648}}}', "field of.id: 2147483648 does not fit the type int"),
            (avro(record("R", count="int")), '{"counts":1}', 'R has no field "counts"'),
            (avro(record("R", ids=LONGS)), '{"ids":[1,1.5]}', "field ids.1: 1.5 does not fit"),
            (avro(["int", "string"]), "true", "union (int, string)"),
            (avro(SUIT), '"C"', "type Suit (A, B)"),
            (avro(MONEY), "0.10000000000000000001", "decimal (4 digits, 2 after the point)"),
            (avro(VARIABLE), "1e-1001", "type decimal"),
            (avro("float"), "16777217", "type float"),
            (avro(logical("string", "uuid")), '"17"', "type uuid"),
            (avro(logical("int", "time-millis")), '"10:00:00.0001"', "type time-millis"),
            (avro(MONEY), '"1.005"', "type decimal"),
            (avro(MONEY), "100", "type decimal"),
            (avro("float"), "1e39", "type float"),
            (avro(logical("int", "date")), '"2026-02-30"', "type date"),
            (avro(logical("long", "timestamp-millis")), '"2026-02-01T00:00:00"', "type timestamp-millis"),
            (avro(LIST), '{"next":' * 300 + "null" + "}" * 300, "exceeds"),
            (avro(doubling), "{}", "exceeds"),
            (avro(guessing), "{}", "exceeds"),
            (avro(LONGS | {"items": logical("bytes", "decimal")}), str(["1e1200"] * 3000).replace("'", ""), "exceeds"),
            (avro("string"), "word", "not JSON"),
            (PROTOBUF, "{}", "sends no Protobuf descriptor"),
        ):
            schema_id = self.frame(document, b"")[4]
            self.assertIn(reason, self.send(text, "--value-schema", str(schema_id), status=1).err)

        self.assertIn("does not have subjects/t-value", self.send("{}", status=1).err)
        self.assertEqual(self.stored(), [])

    def test_the_registry_of_a_profile(self):
        self.enterContext(mock.patch.dict(os.environ, STREAMIT_PROFILES_FILE=self.path("profiles.json")))
        self.registry.authorization = "Basic " + base64.b64encode(b"me:s3cr").decode()
        Path(self.path("password")).write_text("s3cr\n")
        login = ("--registry-user", "me", "--registry-password-file", self.path("password"))
        self.cli(self.host, "profile", "create", "p", "--schema-registry", self.registry.url, *login)
        self.cli(self.host, "profile", "set", "p", "--schema-registry", "https://me:s3cr@localhost", status=1)
        self.cli(self.host, "profile", "use", "p")

        five = self.frame(avro("int"), long(5))
        self.cli(self.host, "produce", "t", data=b"plain")
        self.cli(self.host, "produce", "t", "--value-schema", "1", data=b"5")

        shown = self.consume()
        self.assertEqual(shown.out, "plain\n5\n")
        self.assertNotIn("warning", shown.err)
        self.assertEqual(self.consume("--schema-registry", "").out_bytes, b"plain\n" + five + b"\n")

        another = self.enterContext(Registry(None, self.registry.authorization))
        self.assertIn("HTTP 401", self.decoded(url=another.url)[1]["value_error"])

    def test_an_absent_registry(self):
        self.produce([framed(1)])
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            (shown,) = self.decoded(url=f"http://127.0.0.1:{closed.getsockname()[1]}")

        self.assertIn("the request to the schema registry failed", shown["value_error"])
        self.assertEqual(value_bytes(shown), framed(1))

    def test_a_group_does_not_pass_what_its_filter_cannot_read_yet(self):
        self.produce([b'{"v":2}', self.frame(avro(record("R", v="int")), long(3)), framed(9)], [b"k"] * 3)
        args = "--group", "g", "--schema-registry", self.registry.url, "--filter", "v > 1"

        self.registry.outage = 503
        done = self.consume(*args, status=1)
        self.assertEqual(done.json_lines, [{"v": 2}])
        self.assertIn("offset 1", done.err)

        self.registry.outage = None
        done = self.consume(*args, status=1)
        self.assertEqual(done.json_lines, [{"v": 3}])
        self.assertIn("the group stays at offset 2", done.err)  # the registry lacks its schema

    def test_a_slow_failure_is_not_repeated_for_each_id(self):
        self.produce([framed(schema_id) for schema_id in range(1, 6)])
        self.registry.outage, self.registry.delay_s = 504, 2.1

        self.assertEqual(["HTTP 504" in shown["value_error"] for shown in self.decoded()], [True] * 5)
        self.assertEqual(self.registry.requests, ["/schemas/ids/1"])

    def test_tls_and_login(self):
        authority = certificates.Authority(self.path("ca"))
        self.registry = self.enterContext(Registry(authority.node(), "Basic " + base64.b64encode(b"me:s3cr").decode()))
        self.produce([self.frame(avro("int"), long(5))])
        Path(self.path("password")).write_text("s3cr\n")
        login = ("--registry-user", "me", "--registry-password-file", self.path("password"))

        self.assertEqual(self.decoded("--registry-ca", authority.file, *login)[0]["value"], 5)
        self.assertIn("HTTP 401", self.decoded("--registry-ca", authority.file)[0]["value_error"])
        self.assertIn("certificate", self.decoded(*login)[0]["value_error"])
        for url in ("http://127.0.0.2", "https://me:s3cr@localhost", "file:///etc"):
            self.assertNotIn("s3cr", self.consume("--schema-registry", url, *login, status=2).err)

    def test_only_a_registry_needs_the_module_and_its_libraries(self):
        self.assertNotRegex(subprocess.check_output(["readelf", "-d", harness.CLI], text=True), "libcurl")

        os.makedirs(self.path("bare/bin"))
        command = [shutil.copy(harness.CLI, self.path("bare/bin")), "consume", "t", "--schema-registry", "http://x"]
        env = dict(os.environ, LD_LIBRARY_PATH=os.path.join(harness.BUILD, "lib"))
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=harness.WAIT_S)
        self.assertEqual(done.returncode, 1)
        self.assertIn("needs the package streamit-schema-id", done.stderr)


if __name__ == "__main__":
    harness.main()
