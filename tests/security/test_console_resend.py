#!/usr/bin/env tests/python
"""In a browser, on three nodes: a record is corrected and sent again, and a group skips a record or shifts."""

import base64
import json
import subprocess
import unittest
import uuid

import browser
import cluster
import encode_examples
import harness
from console_actions import BrowserCase
from encode_examples import avro_order, field
from schema_registry import Registry, framed


def members(**parts):
    """Members of a line for `produce --format json`, from bytes or None."""
    encoded = {name: data and base64.b64encode(data).decode() for name, data in parts.items()}
    return {f"{name}_base64": "" if text == b"" else text for name, text in encoded.items()}


def bytes_in(line, name):
    if f"{name}_base64" in line:
        return base64.b64decode(line[f"{name}_base64"])
    return None if line[name] is None else line[name].encode()


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Resend(BrowserCase):
    def cluster(self, *args, **more):
        self.registry = self.enterContext(Registry())
        nodes = super().cluster(*args, **more)
        plugin = f'validator_schema_id: {{ url = "{self.registry.url}"; }};'
        config = harness.with_plugins(self.folder, plugin, nodes[1].config)
        for node in self.nodes:
            node.config = config
        return nodes

    def store(self, topic, key, value, headers=(), partition=0):
        """@return the address of the page in which the new record is open"""
        line = members(key=key, value=value) | {"headers": [members(name=name, value=data) for name, data in headers]}
        self.streamit("produce", topic, "--partition", partition, "--format", "json", data=json.dumps(line).encode())
        return f"topic={topic}&partition={partition}&offset={self.last(topic, partition, 'offset')}&open=1"

    def last(self, topic, partition=0, member=None):
        """Key, value and headers of the last record, or else one member of its JSON."""
        words = "--partition", partition, "--last", 1, "--until-end", "--format", "json", "--schema-registry", ""
        (line,) = self.streamit("consume", topic, *words).json_lines
        headers = [(bytes_in(one, "name"), bytes_in(one, "value")) for one in line["headers"]]
        return line[member] if member else (bytes_in(line, "key"), bytes_in(line, "value"), headers)

    def shown(self, keys, name):
        return keys.page.run(f"document.querySelector('dialog [name={name}]').value")

    def replace(self, keys, name, old, new):
        text = self.shown(keys, name)
        self.assertIn(old, text)
        keys.fill(**{name: text.replace(old, new)})

    def edit(self, keys, at):
        keys.open(self.first, at)
        keys.begin("Send again")

    def test_without_logins(self):
        keys = self.start()
        self.populate("g")
        self.streamit("topic", "create", "other")

        self.check_shifting(keys)
        self.check_skipping(keys)
        self.check_bytes(keys)
        self.check_avro(keys)
        self.check_protobuf_and_json(keys)
        self.check_schemas_in_headers(keys)
        self.assertEqual(keys.page.events("Runtime.exceptionThrown"), [])

    def check_shifting(self, keys):
        self.streamit("topic", "alter", "t", "--partitions", 4)
        self.streamit("topic", "delete-records", "t", "--partition", 1, "--before", 1)
        keys.open(self.first, "group=g")

        self.assertEqual(keys.do("Reset", to="shift", shift="-2"), "")
        self.assertEqual(
            [row[2:] for row in keys.preview()],
            [
                ["2", "0", "reads 2 again"],
                ["2", "1", "reads 1 again; limited to the beginning"],
                ["2", "0", "reads 2 again"],
                ["nothing", "", "none"],
            ],
        )
        self.assertEqual((keys.submit(), self.committed("g")[:3]), ("Reset 3 offsets of g.", [0, 1, 0]))

        # The end that the user has seen counts, not that of a moment later.
        keys.do("Reset", partition="2", to="shift", shift="9")
        self.assertEqual(keys.preview(), [["t", "2", "0", "2", "skips 2; limited to the end"]])
        self.store("t", None, b"after the preview", partition=2)
        self.assertEqual((keys.submit(), self.committed("g")[:3]), ("Reset 1 offset of g.", [0, 1, 2]))

        # The group moves after the preview, and then its log does.
        keys.do("Reset", partition="2", to="shift", shift="-1")
        for change in "group reset g --topic t --to 3", "topic delete-records t --before 3":
            self.streamit(*change.split(), "--partition", 2)
            self.assertIn("have changed since the preview", keys.submit())
            self.assertEqual((keys.submit(), self.committed("g")[2]), ("", 3))

        keys.fill(partition="3")
        self.assertIn("no committed offset", keys.submit())
        keys.cancel()

    def check_skipping(self, keys):
        send = "produce", "t", "--partition", 2, "--transactional-id", "x"
        self.streamit(*send, data=b"first\n")
        self.streamit(*send, "--key", "k", data=b"<b>bad\n")
        self.streamit("group", "reset", "g", "--topic", "t", "--partition", 2, "--to", 4)

        self.assertIn("Choose the topic and the partition", keys.do("Reset", to="skip"))
        keys.fill(partition="2")
        self.assertEqual((keys.submit(), keys.preview()), ("", [["t", "2", "4", "6", "skips 1: the record at 5"]]))
        blocks = keys.page.run("[...document.querySelectorAll('dialog pre')].map(pre => pre.innerText)")
        self.assertEqual(blocks, ["k", "<b>bad"])

        # A member joins after the preview.
        command = [harness.CLI, "--server", self.all.servers, "consume", "other", "--group", "g"]
        member = harness.spawn(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(member.kill)
        harness.until("the member has joined", lambda: self.get_json("group", name="g")["members"])
        self.assertIn("stop its consumers first", keys.submit())
        member.terminate()
        member.wait()

        self.assertEqual(keys.submit(), "Reset 1 offset of g.")
        self.assertIn(["t", 2, 6], [row[:3] for row in self.get_json("group", name="g")["partitions"]])
        self.assertIn("nothing to skip", keys.do("Reset", topic="t", partition="2", to="skip"))

    def check_bytes(self, keys):
        headers = [(b"h", None), (b"h", b""), (b"", b"\\N"), (b" a=b", b"\xff\\x41\n"), (b"dir", "C:\\é\r".encode())]
        self.edit(keys, self.store("t", None, b"one\r\ntwo", headers))
        self.replace(keys, "value", "two", "2")
        self.replace(keys, "headers", "dir=", "new=\\x00\ndir=")
        keys.fill(topic="other")
        self.assertIn("Sent to other", keys.submit())
        self.assertEqual(self.last("other"), (None, b"one\r\n2", [*headers[:4], (b"new", b"\0"), headers[4]]))

        # An empty key is not null, and a tombstone can get a value or be made of one.
        self.edit(keys, self.store("t", b"", None))
        keys.fill(headers="a=b")
        keys.submit()
        self.assertEqual(self.last("t"), (b"", None, [(b"a", b"b")]))

        keys.begin("Send again", value_format="hex", value="ff")
        keys.fill(key="another")
        self.assertEqual(self.shown(keys, "partition"), "", "the key chooses the partition")
        keys.fill(partition="1")
        keys.submit()
        self.assertEqual(self.last("t", 1), (b"another", b"\xff", []))

        self.edit(keys, self.store("t", b"\xff", b"AB"))
        keys.fill(value_format="hex")
        self.assertEqual([self.shown(keys, "key"), self.shown(keys, "value")], ["ff", "41 42"])
        keys.fill(headers="", value_format="null")
        keys.submit()
        self.assertEqual(self.last("t"), (b"\xff", None, []))

    def check_avro(self, keys):
        orders = self.registry.register("t-value", {"schema": json.dumps(encode_examples.ORDER)})
        newer = self.registry.register("t-value", {"schema": '"int"'})
        self.store("t", None, framed(newer, b"\2"))

        # The dead letter of libstreamit keeps its own schema, although its topic has a newer one.
        source = {b"topic": b"t", b"partition": b"1", b"offset": b"0"}
        headers = [(b"h", b"1")] + [(b"__streamit.errors." + name, value) for name, value in source.items()]
        self.edit(keys, self.store("other", framed(newer, b"\4"), framed(orders, avro_order()), headers))

        self.replace(keys, "value", '"PAID"', '"LOST"')
        self.assertIn('field state: "LOST" does not fit', keys.submit())
        self.replace(keys, "value", '"LOST"', '"PAID"')
        self.replace(keys, "value", "EUO", "EUR")
        self.assertIn("Sent to t: partition 1", keys.submit())
        expected = framed(newer, b"\4"), framed(orders, avro_order(currency="EUR")), headers[:1]
        self.assertEqual(self.last("t", 1), expected)

        # Text among records with a schema gets that schema. A record that does not fit its own says why.
        self.store("t", None, framed(newer, b"\2"))
        self.edit(keys, self.store("t", None, b"7"))
        self.assertIn(f'choose "Avro, schema {newer}"', keys.page.run("document.querySelector('dialog').innerText"))
        keys.fill(value_format="Avro")
        keys.submit()
        self.assertEqual(self.last("t")[1], framed(newer, b"\x0e"))

        self.edit(keys, self.store("t", None, framed(newer, b"\2\2")))
        self.assertIn("bytes after the end", keys.page.run("document.querySelector('dialog .notice').innerText"))

    def check_protobuf_and_json(self, keys):
        protobuf = encode_examples.Protobuf(self.folder)
        schema_id = protobuf.register(self.registry)[0]
        order = {"voucher": {"itemName": "tea"}, field("uint64"): str((1 << 64) - 1), field("bytes"): "/wA="}

        key = framed(schema_id, b"\4\2\0\x0a\1k")
        self.edit(keys, self.store("t", key, framed(schema_id, protobuf.order(order))))
        self.replace(keys, "key", '"k"', '"K"')
        self.replace(keys, "value", '"tea"', "5")
        keys.fill(partition="0")
        self.assertIn("field voucher.itemName: 5 does not fit", keys.submit())
        self.replace(keys, "value", '"itemName": 5', '"itemName": "milk"')
        keys.submit()
        corrected = framed(schema_id, protobuf.order(order | {"voucher": {"itemName": "milk"}}))
        self.assertEqual(self.last("t")[:2], (key.replace(b"k", b"K"), corrected))

        # A new record is the message that the newest one is.
        keys.open(self.first, "topic=t")
        self.assertIn("Sent to", keys.do("Send a record", value='{"card": "c"}', partition="0"))
        self.assertEqual(self.last("t")[1], framed(schema_id, protobuf.order({"card": "c"})))

        schema_id = self.registry.register("t-value", {"schemaType": "JSON", "schema": "{}"})
        self.edit(keys, self.store("t", None, framed(schema_id, b'{"n":1.10,"id":18446744073709551616,"s":"a b"}')))
        self.replace(keys, "value", "a b", "a  c")
        keys.submit()
        self.assertEqual(self.last("t")[1], framed(schema_id, b'{"n":1.10,"id":18446744073709551616,"s":"a  c"}'))

    def check_schemas_in_headers(self, keys):
        schema_id = encode_examples.Protobuf(self.folder).register(self.registry)[0]
        guid, name = uuid.UUID(int=0xAB), b"__value_schema_id"
        self.registry.guids[str(guid)] = [schema_id]

        # The record keeps its GUID and its nested message.
        headers = [(name, b"\1" + guid.bytes + b"\4\2\0"), (b"h", b"1")]
        self.edit(keys, at := self.store("t", None, b"\x0a\1k", headers))
        self.assertNotIn("has none", keys.page.run("document.querySelector('dialog').innerText"))
        self.replace(keys, "value", '"k"', '"K"')
        self.assertIn("Sent to t", keys.submit())
        self.assertEqual(self.last("t"), (None, b"\x0a\1K", headers))

        # With another schema, the header names that one, and the value still has no prefix.
        number = self.registry.register("t-value", {"schema": '"int"'})
        self.store("t", None, framed(number, b"\2"))
        self.edit(keys, at)
        keys.fill(value_format="Avro", value="7")
        self.assertIn("Sent to t", keys.submit())
        self.assertEqual(self.last("t"), (None, b"\x0e", [(name, framed(number, b"")), headers[1]]))

    def test_with_logins(self):
        keys = self.start(secured=True)
        self.populate("g")
        self.streamit("user", "create", "eve", "--new-password-file", self.password_file)
        self.grant("--allow", "read", "--topic", "*")
        self.grant("--allow", "describe", "--group", "g")
        for host in self.first.http, f"console.example:{cluster.HTTP}":
            self.log_in(keys.page, "eve", host)

        steps = (
            ("group=g", "Reset", {"to": "shift", "shift": "-1"}, "Reset 3"),
            ("group=g", "Reset", {"partition": "0", "to": "skip"}, "Reset 1"),
            ("topic=t&partition=0&offset=0&open=1", "Send again", {"value": "corrected"}, "Sent"),
        )
        for at, label, fields, _ in steps:
            keys.open(self.first, at)
            self.assertEqual(keys.offered(), [])
            keys.show_forbidden()
            self.assertIn("User:eve may not", keys.do(label, **fields))
        self.unchanged()

        # The dialogs send only `produce` and `group_reset`. Other pages cannot send them with her login.
        self.grant("--allow", "write", "--topic", "t")
        self.grant("--allow", "read", "--group", "g")
        self.attack(keys.page)
        for at, label, fields, message in steps:
            keys.open(self.first, at)
            self.assertRegex(keys.do(label, **fields) or keys.submit(), f"^{message}")
        self.assertEqual((self.committed("g"), self.last("t")[1]), ([2, 1, 1], b"corrected"))

        # She may only read the dead letters. Their schema is one of the source's subjects.
        self.streamit("topic", "create", "dead")
        schema_id = self.registry.register("t-value", {"schema": '"int"'})
        headers = [(b"__dlq.errors." + name, value) for name, value in ((b"topic", b"t"), (b"partition", b"0"))]
        self.edit(keys, self.store("dead", None, framed(schema_id, b"\2"), headers))
        self.replace(keys, "value", "1", "2")
        keys.fill(topic="dead")
        self.assertIn("User:eve may not", keys.submit())
        keys.fill(topic="t")
        self.assertIn("Sent to t", keys.submit())
        self.assertEqual(self.last("t"), (None, framed(schema_id, b"\4"), []))


if __name__ == "__main__":
    harness.main()
