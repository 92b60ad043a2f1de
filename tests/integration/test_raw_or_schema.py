#!/usr/bin/env tests/python
"""All readers agree on which bytes have a schema (streamit/schema_verdict.h)."""

import json

import harness
import http_records
from console_case import produce
from forwarder_case import conditions
from grpc_client import pb
from receiver import Receiver, plugin
from registry_case import Api, instances, record
from schema_registry import framed

ITEM = record("Item", id="long")
NUMBER = (25200128).to_bytes(8, "big")  # as Avro, it is the schema ID 1 and {"id": 384}


class Verdicts(harness.TestCase):
    def begin(self, plugins=""):
        self.host = self.node(config=harness.with_plugins(self.folder, instances() + plugins)).start()
        self.api = self.enterContext(Api(self.host))
        self.assertEqual(self.api.register("t-old-value", ITEM), 1)
        self.cli(self.host, "topic", "create", "t")

    def store(self, *values, key=None):
        produce(self.host, "t", 0, [pb.Record(key=key, value=value) for value in values])

    def read(self):
        """Which keys and values are decoded, and the numbers of warnings of the command and of HTTP."""
        printed = self.cli(self.host, "consume", "t", "--until-end", "--format", "json")
        client = http_records.Client(self.host)
        self.addCleanup(client.close)
        served = client.page("t").json["records"]

        decoded = [
            [("key_schema_id" in row, "value_schema_id" in row) for row in rows]
            for rows in (map(json.loads, printed.out.splitlines()), served)
        ]
        self.assertEqual(*decoded)
        return decoded[0], printed.err.count("another subject"), sum("value_warning" in row for row in served)

    def test_the_subjects_of_an_id_decide(self):
        self.begin(http_records.instances())
        named = self.api.register("shop.Name", record("Name", id="int"))
        self.store(
            NUMBER, framed(1, b"\x02rest"), framed(1, b"\x02"), framed(1, b"\x04"), framed(named, b"\x02"), key=NUMBER
        )
        self.assertEqual(self.read(), ([(False, False)] * 2 + [(False, True)] * 3, 1, 1))

        self.api.register("t-value", ITEM)
        self.assertEqual(self.read(), ([(False, True), (False, False)] + [(False, True)] * 3, 0, 0))

    def test_a_file_name_or_a_record_name_does_not_make_a_number_certain(self):
        self.begin(http_records.instances())
        for subject in "shop%2Fitem", "item.proto", "item.json", "t-item.avsc":
            self.api.register(subject, ITEM)
        self.store(NUMBER, framed(1, b"\x02rest"))
        self.assertEqual(self.read(), ([(False, False)] * 2, 0, 0))

        self.api.register("shop.Item", ITEM)
        self.assertEqual(self.read(), ([(False, True), (False, False)], 1, 1))

    def test_a_forwarder_sends_raw_bytes_and_holds_back_a_probable_schema(self):
        receiver = Receiver()
        self.addCleanup(receiver.close)
        self.begin(plugin(receiver.url, "t"))
        raw = [NUMBER, framed(1, b"\x02rest"), framed(77), b"\x01" * 20]
        self.store(*raw, framed(1, b"\x02"))

        harness.until("the ways out", lambda: "t-value, or set decode = false" in str(conditions(self.host)))
        self.assertEqual([request.body for request in receiver.requests], raw)
        self.api.register("t-value", ITEM)
        self.assertEqual(receiver.wait_requests(5)[-1].body, b'{"id":1}')

    def test_a_copy_puts_no_raw_bytes_among_records_with_a_schema(self):
        self.begin()
        self.cli(self.host, "topic", "create", "t-old")
        copy = ("copy", "t", "--to-topic", "t-old", "--group", "g", "--until-end", "--json")
        self.store(framed(1, b"\x02"), key=b"text")
        self.assertEqual(self.cli(self.host, *copy).json["records"], 1)

        self.store(b'{"id": 2}')
        self.assertIn("offset 1: the value fits no schema", self.cli(self.host, *copy, status=1).err)
        self.assertEqual(self.cli(self.host, *copy, "--schema-registry", "").json["records"], 1)

        self.store(framed(self.api.register("t-value", record("Other", n="int")), b"\x02"))
        self.assertIn("offset 2: the value fits no schema of t-old", self.cli(self.host, *copy, status=1).err)

    def test_a_schema_in_use_is_deleted_permanently_only_on_purpose(self):
        self.begin()
        self.store(framed(self.api.register("t-value", ITEM), b"\x02"))
        self.cli(self.host, "schema", "delete", "t-old-value", "--permanent")

        self.assertIn("--yes", self.cli(self.host, "schema", "delete", "t-value", "--permanent", status=1).err)
        self.assertEqual(self.api.get("/subjects"), ["t-value"])
        self.cli(self.host, "schema", "delete", "t-value", "--permanent", "--yes")


if __name__ == "__main__":
    harness.main()
