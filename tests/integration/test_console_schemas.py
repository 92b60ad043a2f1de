#!/usr/bin/env tests/python
"""Records with a schema in the web console: what a node fetches from its registry, and what a browser shows."""

import base64
import json
import os
import random
import struct
import time
import unittest

import browser
import console_case
import encode_examples
import harness
import random_protobuf
from console_case import BLOCKS, HOSTILE, RECORDS, InBrowser, produce
from grpc_client import pb
from registry_case import instances
from schema_registry import Registry, framed

START_MS = int(time.time()) * 1000 - 60_000
USERS = f"""auth_list: {{
  file = "{console_case.AUTH}";
  users: ( {{ token = "root"; principal = "User:root"; }}, {{ token = "reader"; principal = "User:reader"; }} );
  rights: ( {{ principal = "User:root"; operation = "all"; }},
            {{ principal = "User:reader"; operation = "read"; topic = "t"; }},
            {{ principal = "User:reader"; operation = "describe"; topic = "t"; }},
            {{ principal = "User:reader"; operation = "describe"; topic = "t-pay"; }} );
}};"""


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def long(number):
    return varint(number << 1 ^ number >> 63)


def sized(data):
    return long(len(data)) + data


def record(name, /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


class ConsoleSchemaCase(console_case.ConsoleRequests, harness.TestCase):
    def begin(self, users="", more="", sets=()):
        self.registry = self.enterContext(Registry(authorization="Basic " + base64.b64encode(b"me:hidden").decode()))
        options = f'url = "{self.registry.url}"; credentials = "me:hidden"; timeout_ms = 600000;'

        text = harness.read(harness.CONFIG).decode()
        text = text.replace("plugins: {", f"plugins: {{ {more} validator_schema_id: {{ {options} }}; {users}", 1)
        if users:
            text = text.replace("broker: {", 'broker: { auth = "auth_list";', 1)
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(text + '\ntopics: ( { name = "t"; partitions = 1; }, { name = "t-pay"; } );\n')

        self.host = self.node(config=self.path("node.cfg"), sets=sets).start()

    def register(self, schema, subject="t-value", references=(), **more):
        listed = [{"name": name, "subject": name, "version": 1} for name in references]
        return self.registry.register(subject, {"schema": json.dumps(schema), "references": listed, **more})


class Node(ConsoleSchemaCase):
    def ask(self, schema_id, user=None, topic="t"):
        return self.get(self.host, "schema", user and {"Authorization": f"Bearer {user}"}, topic=topic, id=schema_id)

    def schema(self, *args):
        def final():
            response = self.ask(*args)[1]
            return not response.get("retry") and response

        return harness.until("the download has ended", final)

    def test_a_reader_gets_only_the_schemas_of_its_topic(self):
        self.begin(USERS)
        own, other = self.register("int", metadata="private"), self.register("long", "t-pay-value")

        self.assertEqual(self.ask(other, "reader", "t-pay")[0], 403)
        self.assertEqual(self.ask(own)[0], 403)
        self.assertEqual(self.ask(own, "root", "missing")[0], 404)
        for bad in "1/../../config", "", -1, 1 << 31:
            self.assertEqual(self.ask(bad, "root")[0], 400)
        self.assertEqual(self.registry.lookups, [])

        self.assertEqual(self.schema(own, "reader"), {"type": "AVRO", "schemas": ['"int"']})
        self.assertEqual(self.schema(other, "root", "t-pay")["schemas"], ['"long"'])
        self.assertIn("not registered under a subject of this topic", self.schema(other, "reader")["reason"])

    def test_downloads_are_bounded(self):
        self.begin()
        self.assertEqual(self.get(self.host, "schema", {"X-Forwarded-For": "10.0.0.1"}, topic="t", id=1)[0], 403)

        cycle = self.register("int", "../a?b", ["../a?b"])
        self.assertEqual(self.schema(cycle)["schemas"], ['"int"'] * 2)

        for schema_id, reason in (
            (self.register("x" * (1 << 20)), "response is larger"),
            (self.register("x" * 600_000, "large", ["large"]), "with its references is larger"),
            (self.register("int", references=map(str, range(65))), "more than 64 references"),
            (self.register("int", references=[".."]), "invalid subject"),
            (999, "does not have this schema"),
        ):
            self.assertIn(reason, self.schema(schema_id)["reason"])

        self.registry.authorization = "another"
        reason = self.schema(1000)["reason"]
        self.assertIn("HTTP 401", reason)
        self.assertNotIn("hidden", reason)

    def test_a_step_of_an_export_is_bounded(self):
        self.begin()
        produce(self.host, "t", 0, [pb.Record(value=b"x" * 100_000)] * 10)

        result = self.get(self.host, "records", topic="t", lines=1, last=1, **{"from": 0})[1]
        self.assertIn(result["next"], (1, 2, 3))
        self.assertEqual([json.loads(line)["offset"] for line in result["records"]], list(range(result["next"])))

    def test_an_export_keeps_every_character_and_sends_no_unsafe_one(self):
        self.begin()
        values = ["", HOSTILE, 'a "b" \\ \0\n\x7f\x9b', "größe 日本 😀"]
        produce(self.host, "t", 0, [pb.Record(value=value.encode()) for value in values])

        status, body = self.host.get("/console/records?topic=t&lines=1&from=0")
        self.assertEqual([json.loads(line)["value"] for line in json.loads(body)["records"]], values)
        self.assertEqual((status, json.loads(body)["next"]), (200, len(values)))
        self.assertNotRegex(body, "[\0-\x1f\x7f-\x9f\u202e]")
        self.assertEqual(self.get(self.host, "records", topic="t", lines=1, **{"from": 4})[1]["records"], [])

    def test_a_registry_that_hangs_holds_up_nothing(self):
        self.begin(USERS)
        self.registry.answering.clear()

        limited = ["too many" in self.ask(schema_id, "reader")[1]["reason"] for schema_id in range(1, 11)]
        self.assertEqual(limited, [False] * 8 + [True] * 2)
        self.assertIn("not responded yet", self.ask(20, "root")[1]["reason"])

        harness.until("the first request has arrived", lambda: self.registry.lookups == [1])
        self.assertEqual(self.host.stop(), 0)


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Page(InBrowser, ConsoleSchemaCase):
    def show(self, values):
        produce(self.host, "t", 0, *([pb.Record(value=value)] for value in values))
        page = self.page(self.host, "topic=t&start=oldest")
        self.shown(page, f"{len(values)} record")
        return page

    def opened(self, page, offset, text):
        """Open one record, wait for a text in it, and return its value as shown."""
        page.run(f"[...$('records').children].forEach((line, i) => line.open = i === {offset})")
        page.wait(f"$('records').children[{offset}].lastChild.textContent.includes({json.dumps(text)})")
        return page.run(BLOCKS)[0]

    def test_formats(self):
        self.begin()
        self.register({"type": "enum", "name": "State", "namespace": "shop", "symbols": ["NEW", "PAID"]}, "state")
        fields = {  # type, encoding, JSON
            "id": ("long", long(-(1 << 63)), -(1 << 63)),
            "__proto__": (["null", "string"], long(1) + sized(HOSTILE.encode()), HOSTILE),
            "state": ("State", long(1), "PAID"),
            "next": (["null", "Order"], long(0), None),
            "either": (["int", "State"], long(1) + long(0), {"shop.State": "NEW"}),
            "gift": ("boolean", b"\1", True),
            "weight": ("float", struct.pack("<f", 0.1), 0.1),
            "price": ("double", struct.pack("<d", float("nan")), "NaN"),
            "hash": ({"type": "fixed", "name": "Hash", "size": 2}, b"\xff\0", "/wA="),
            "day": ({"type": "int", "logicalType": "date"}, long(365), "1971-01-01"),
            "at": ({"type": "long", "logicalType": "timestamp-micros"}, long(-1), "1969-12-31T23:59:59.999999Z"),
            "never": ({"type": "long", "logicalType": "timestamp-millis"}, long(1 << 62), 1 << 62),
            "sum": ({"type": "bytes", "logicalType": "decimal", "scale": 2}, sized(b"\xfb"), "-0.05"),
            "items": ({"type": "array", "items": "int"}, b"".join(map(long, (-2, 2, 5, 6, 1, 7, 0))), [5, 6, 7]),
            "tags": ({"type": "map", "values": "int"}, long(1) + sized(b"a") + long(3) + long(0), {"a": 3}),
            "note": ("string", sized(b"x" * 1000), "x" * 1000),
        }
        types, encodings, values = (dict(zip(fields, column)) for column in zip(*fields.values()))
        avro = self.register(record("shop.Order", **types), references=["state"])
        message = b"\0\x08\x96\x01\x12\x02hi\x1a\x02\x08\x01\x20\x01\x20\x02\x2d\1\0\0\0\x32\x01\xff"
        cases = (
            (framed(avro, b"".join(encodings.values())), "Avro", values),
            (framed(self.register({}, schemaType="JSON"), b'{"a":9007199254740993}'), "JSON", {"a": (1 << 53) + 1}),
            (
                framed(self.register("", schemaType="PROTOBUF"), message),
                "Protobuf",
                {"1": 150, "2": "hi", "3": {"1": 1}, "4": [1, 2], "5": "0x00000001", "6": {"base64": "/w=="}},
            ),
        )

        page = self.show([data for data, _, _ in cases])
        page.wait(f"{RECORDS}.every(row => row[4][0] === '{{')")
        self.assertRegex(page.run(RECORDS)[0][4], '^{"id":-9223372036854775808,.*"note":"x+…$')
        for offset, (_, name, expected) in enumerate(cases):
            self.assertEqual(json.loads(self.opened(page, offset, f"{name}, schema")), expected)
            self.assertEqual(page.run("document.querySelectorAll('img, main script').length"), 0)
        self.assertEqual(page.complaints(), [])

    def export(self, page):
        """Press Export, and return the lines of the file."""
        path = self.path("t.jsonl")
        self.browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=self.folder)
        page.wait("$('export')?.hidden === false")
        page.run("$('export').focus()")
        page.press("Enter")

        harness.until("the file is saved", lambda: os.path.exists(path) and os.path.getsize(path))
        return [json.loads(line) for line in harness.read(path).splitlines()]

    def consume(self, *args):
        with open(self.path("password"), "w", encoding="utf-8") as file:
            file.write("hidden")

        args += ("--schema-registry", self.registry.url, "--registry-user", "me", "--registry-password-file", file.name)
        return self.cli(
            self.host, "consume", "t", "--from", "beginning", "--until-end", "--format", "json", *args
        ).json_lines

    def test_protobuf_is_shown_as_by_googles_library(self):
        self.begin()
        messages = random_protobuf.Messages(self.folder, random.Random(harness.seed()))
        cases = [(schema_id, *messages.sample()) for schema_id in messages.register(self.registry) * 100]
        produce(self.host, "t", 0, *([pb.Record(value=framed(schema_id, data))] for schema_id, data, _ in cases))

        page = self.page(self.host, "topic=t")
        for line, (_, data, expected) in zip(self.export(page), cases, strict=True):
            self.assertEqual(line.get("value_error") or line["value"], expected)
            self.assertEqual(
                line.get("value_message"), encode_examples.NAMES[data[: data[0] // 2 + 1]] if data[0] else None
            )
        page.wait(f"{RECORDS}.every(row => row[4][0] === '{{')")

    def test_protobuf_is_encoded_as_by_googles_library(self):
        self.begin(sets=["plugins.metrics_prom.console_actions=true"])
        protobuf = encode_examples.Protobuf(self.folder)
        ids = protobuf.register(self.registry)
        page = self.page(self.host, "topic=t")

        def encode(schema_id, indexes, value):
            """The bytes after the schema id, or the error."""
            arguments = [schema_id, encode_examples.NAMES[indexes], json.dumps(value)]
            result = page.run(
                f"""(async ([id, message, text]) => {{
                  const [encoder] = await (await loadModule('formats')).encodersOf('t', 'value', {{id, message}});
                  return [...await encoder.encode(text)];
                }})({json.dumps(arguments)}).catch(error => error.message)"""
            )
            return result if isinstance(result, str) else bytes(result[5:])

        for schema_id in ids * 5:
            data, value = protobuf.sample(parts_max=1)
            protobuf.check(self, encode(schema_id, protobuf.split(data)[0], value), data)

        # The tests of the command have all examples.
        value, (wrong, reason) = encode_examples.ACCEPTED[0], encode_examples.REFUSED[0]
        self.assertEqual(encode(ids[0], b"\2\2", value), protobuf.order(value))
        self.assertIn(reason, encode(ids[0], b"\2\2", wrong))

    def test_a_filter_finds_the_zeros_that_protobuf_leaves_out(self):
        self.begin()
        schema_id = random_protobuf.Messages(self.folder, random.Random(0)).register(self.registry)[0]
        page = self.show([framed(schema_id, b"\2\2"), framed(schema_id, b"\2\2\x18\5")])

        for condition, offset in ("value.fieldNo3=0", 0), ("value.fieldNo3!=0", 1), ("fieldNo3 > 4", 1):
            self.go(page, topic="t", filter=condition)
            self.assertEqual(self.shown(page, "Searched", column=2), [str(offset)])
            self.assertEqual([line["offset"] for line in self.consume("--filter", condition)], [offset])

    def test_a_registry_that_fails_to_send_a_descriptor(self):
        self.begin()
        self.register("", "common", schemaType="PROTOBUF")
        page = self.show(
            [framed(self.register("", references=["common"], schemaType="PROTOBUF", serialized=None), b"\0\x08\5")]
        )

        self.assertEqual(json.loads(self.opened(page, 0, "sends no descriptor")), {"1": 5})
        self.assertEqual(self.consume()[0]["value"], {"1": 5})

    def test_a_search_finds_what_is_shown(self):
        self.begin()
        status = {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]}
        keys = self.register("string", "t-key")
        orders = self.register(record("Order", note="string", id="long", status=status))

        def order(i):
            note = b"x" * 300_000 if i == 4500 else b"Berlin" * (i == 7)
            value = framed(orders, sized(note) + long((1 << 60) + i) + long(i % 1500 == 0))
            return {"key": framed(keys, sized(b"k%d" % i)), "value": value}

        lines = [
            {f"{name}_base64": base64.b64encode(data).decode() for name, data in order(i).items()} for i in range(5000)
        ]
        lines += [
            {"value": '{"status": "PAID", "a.b": [{"n": 2.0}]}'},
            {"value": None, "headers": [{"name": "h", "value": "web"}]},
        ]
        data = "\n".join(json.dumps(line | {"timestamp": START_MS + i}) for i, line in enumerate(lines))
        self.cli(self.host, "produce", "t", "--format", "json", data=data.encode())

        page = self.page(self.host, "topic=t")
        for args, expected in (
            ({"text": "PAID"}, [5000, 4500, 3000, 1500, 0]),
            ({"text": '"status": "PAID"', "time": START_MS + 1, "until": START_MS + 4500}, [1500, 3000]),
            ({"text": "NEW", "until": START_MS + 100}, range(99, 49, -1)),
            ({"key": "k17"}, [17]),
            ({"filter": f"value.id={(1 << 60) + 9}"}, [9]),
            ({"filter": "value.note~BERL"}, [7]),
            ({"filter": f"berlin or id > {(1 << 60) + 4998} and not status = PAID"}, [4999, 7]),
            ({"filter": 'value.status="NEW" && key="k8"'}, [8]),
            ({"filter": "value.a.b.n=2"}, [5000]),
            ({"filter": "header.h=web && value=null"}, [5001]),
            ({"filter": "value.status!=NEW && key!=k0"}, [5001, 5000, 4500, 3000, 1500]),
        ):
            self.go(page, topic="t", **args)
            self.assertEqual(self.shown(page, "Searched", column=2), list(map(str, expected)), args)
            self.assertEqual(page.run("$('gaps').innerText"), "")

            if "filter" in args:
                lines = self.consume("--filter", args["filter"])
                self.assertEqual([line["offset"] for line in lines], sorted(expected))

        printed = self.consume()
        del printed[5000]["value_error"]  # the console expects no schema id
        self.assertEqual(self.export(page), [printed[offset] for offset in reversed(expected)])

        self.go(page, topic="t", filter="key = k7", columns="status,id,key")
        page.wait(f"{RECORDS}[0]?.[4] === 'status NEWid {(1 << 60) + 7}key \"k7\"'")

        self.go(page, topic="t", time=START_MS, until=START_MS)
        self.shown(page, "must be later")

        self.go(page, topic="t", filter="value.state=PAID", offset=4990)
        page.wait("$('gaps').innerText.includes('has the field value.state')")

        produce(self.host, "t", 0, [pb.Record(value=framed(orders, b"\1"))])
        self.go(page, topic="t", text="PAID", offset=5001)
        page.wait("/could not be searched.*offset 5002/.test($('gaps').innerText)")
        self.assertEqual(page.complaints(), [])

    def test_json_is_sent_with_the_schema_of_the_newest_record(self):
        self.begin(more=instances(), sets=["plugins.metrics_prom.console_actions=true"])
        self.register("int")
        schema_id = self.register(record("Order", customer="string"))
        page = self.show([framed(1, long(5)), framed(schema_id, sized(b"Anna")), b"text"])
        page.wait(f"{RECORDS}.map(row => row[6]).join() === 'Avro,Avro,text'")

        self.assertIn("Sent to", self.send(page, value='{"customer": "Bruno"}'))
        stored = self.cli(self.host, "consume", "t", "--from", 3, "--until-end", "--delimiter", "").out_bytes
        self.assertEqual(stored, framed(schema_id, sized(b"Bruno")))

    def test_the_schema_bytes_has_no_length(self):
        self.begin()
        page = self.show([framed(self.register({"type": "bytes"}), b"hello")])
        self.assertEqual(json.loads(self.opened(page, 0, "Avro, schema")), "aGVsbG8=")

    def test_bad_records_and_schemas_show_their_bytes_and_the_reason(self):
        self.begin()
        text, protobuf = self.register("string"), self.register("", schemaType="PROTOBUF")
        doubling = record("r0")
        for level in range(1, 40):
            doubling = record(f"r{level}", a=doubling, b=f"r{level - 1}")
        cases = (
            (text, long(1 << 60)),
            (text, long(-1)),
            (text, b"\xff" * 11),
            (text, sized(b"a") + b"b"),
            (self.register({"type": "array", "items": "null"}), long(1 << 62)),
            (self.register(doubling), b""),
            (self.register(record("r", again="r")), b""),
            (self.register("constructor"), b""),
            (self.register({}, schemaType="JSON"), b"{"),
            (protobuf, b"\0\x07"),
            *((self.registry.register("t-value", document), data) for document, data, _ in random_protobuf.hostile()),
            (255, b""),
        )

        # The reasons are those of the command.
        page = self.show([framed(schema_id, payload) for schema_id, payload in cases])
        for offset, ((schema_id, _), line) in enumerate(zip(cases, self.consume(), strict=True)):
            self.assertIn(f"00 00 00 00 {schema_id:02x}", self.opened(page, offset, "Not decoded: "))
            reason = "does not have this schema" if schema_id == 255 else line["value_error"].rpartition(": ")[2]
            self.assertIn(reason, page.run(f"$('records').children[{offset}].lastChild.textContent"))
        self.assertEqual(page.complaints(), [])

    def test_integer_keys_and_no_registry(self):
        self.host = self.node().start()
        self.cli(self.host, "topic", "create", "t")
        keys = struct.pack(">i", -2), struct.pack(">q", (1 << 53) + 1), struct.pack(">q", -2), b"abc"
        produce(self.host, "t", 0, [pb.Record(key=key, value=framed(1)) for key in keys])

        page = self.page(self.host, "topic=t&start=oldest")
        self.shown(page, "4 records")
        self.opened(page, 0, "this node has no schema registry")

        page.run("having($('keys'), {value: 'int'}).dispatchEvent(new Event('change'))")
        page.wait(f"{RECORDS}.map(row => row[3]).join() === '-2,9007199254740993,-2,abc'")
        self.opened(page, 3, "an integer has")

        self.go(page, topic="t", keys="int", key="-2", start="oldest")
        self.assertEqual(self.shown(page, "Searched", column=2), ["0", "2"])
        self.assertEqual(self.get(self.host, "records", topic="t", keys="int", key="abc")[0], 400)
        self.assertEqual(page.complaints(), [])


if __name__ == "__main__":
    harness.main()
