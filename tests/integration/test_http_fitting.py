#!/usr/bin/env tests/python
"""What a post stores fits its topic and its content type, and its status says whether all of it is stored."""

import json
import time
import unittest

import harness
from encoding_case import AVRO, JSON_SCHEMA, ORDER, EncodingCase, post
from registry_case import record
from schema_registry import Registry, framed

LINES = "application/x-ndjson"

# Both names lead to one subject, and the second is in a reference.
PRICED = {"required": ["id"], "properties": {"total": {"$ref": "money.json"}, "items": {"$ref": "items.json"}}}
MONEY, ITEMS = {"type": "number", "minimum": 0}, {"items": {"$ref": "price.json"}}
MISFITS = [
    ({"total": 1}, "the field id is missing"),
    ({"id": 1, "total": -1}, "field total: it must be at least 0"),
    ({"id": 1, "items": [1, "2"]}, 'field items.1: "2" does not fit the type number'),
]


def register_priced(register):
    def links(**subjects):
        return [{"name": f"{name}.json", "subject": subject, "version": 1} for name, subject in subjects.items()]

    register("money", MONEY, [])
    register("items", ITEMS, links(price="money"))
    return register("t-value", PRICED, links(money="money", items="items"))


class Fitting(EncodingCase):
    def values(self):
        return [value for _, value, _ in self.stored()]

    def test_http_and_the_command_validate_with_a_json_schema(self):
        self.begin()
        schema_id = register_priced(
            lambda subject, schema, links: self.register(
                subject, json.dumps(schema), schemaType="JSON", references=links
            )
        )
        for value, reason in MISFITS:
            self.assert_error(self.post_json(value), 422, reason)
            self.assertIn(reason, self.cli(self.server, "produce", "t", data=json.dumps(value).encode(), status=1).err)
        self.assert_error(self.http.post("t", '{"id":1}\n{}', content_type=LINES), 422, "line 2")

        good = b'{"id":1,"total":9.50,"items":[0]}'
        self.http.post("t", good, content_type="application/json")
        self.cli(self.server, "produce", "t", data=good)
        self.assertEqual(self.values(), [framed(schema_id, good)] * 2)

    def test_a_json_schema_of_an_outside_registry(self):
        registry = self.enterContext(Registry())
        schema_id = register_priced(
            lambda subject, schema, links: registry.register(
                subject, {"schemaType": "JSON", "schema": json.dumps(schema), "references": links}
            )
        )
        self.begin(f'validator_schema_id: {{ url = "{registry.url}"; }};')

        def send(value):
            return post(self.http, "t", JSON_SCHEMA, [{"value": value}], value_schema_id=schema_id)

        for value, reason in MISFITS:
            self.assert_error(send(value), 422, reason)
        self.assertEqual(send({"id": 1, "total": 1, "items": [1]}).status, 200)

    def test_the_avro_format_is_avros_own_json(self):
        self.begin()
        maps = {"type": "map", "values": {"type": "map", "values": "int"}}
        tags = ["null", {"type": "map", "values": "string"}]
        price = {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}
        code = {"type": "fixed", "name": "Code", "size": 2}

        # The type, the value, and its bytes in the REST Proxy's format and as application/json.
        for i, (kind, value, own, plain) in enumerate(
            (
                ("bytes", "AB12", b"\x08AB12", b"\x06\x00\x1dv"),
                (code, "\xff\0", b"\xff\0", None),
                (code, "\u0100a", None, None),
                (price, "12", None, b"\x04\x04\xb0"),
                (price, "\x04\xe2", b"\x04\x04\xe2", None),
                (price, 12.5, b"\x04\x04\xe2", b"\x04\x04\xe2"),
                (tags, {"map": {"a": "b"}}, *[b"\x02\x02\x02a\x02b\0"] * 2),
                (tags, {"map": "b"}, *[b"\x02\x02\x06map\x02b\0"] * 2),
                (["null", maps], {"map": {}}, b"\x02\0", b"\x02\x02\x06map\0\0"),
            )
        ):
            topic = f"a{i}"
            self.grpc.create(topic)
            schema_id = self.register(f"{topic}-value", record("R", f=kind))
            responses = post(self.http, topic, AVRO, [{"value": {"f": value}}]), self.post_json({"f": value}, topic)
            self.assertEqual([one.status for one in responses], [200 if data else 422 for data in (own, plain)], value)
            expected = [framed(schema_id, data) for data in (own, plain) if data]
            self.assertEqual([data for _, data, _ in self.stored(topic)], expected, value)

    def test_raw_bytes_enter_a_topic_with_a_schema_only_when_asked_for(self):
        self.begin()
        self.register("t-value", ORDER)
        for body in b'[{"item":"tea"}]', b"// orders\n{}", '{"item":"tea"}'.encode("utf-16"), b"", framed(99, b"\0"):
            for kind in "text/plain", "application/x-www-form-urlencoded":
                self.assert_error(self.http.post("t", body, content_type=kind), 422, "the topic has a schema")
        self.assert_error(self.http.post("t", "tea,4", content_type="text/csv"), 415, "application/octet-stream")

        self.http.post("t", "tea,4", content_type="application/octet-stream")
        self.assertEqual(self.values(), [b"tea,4"])

    def test_bytes_with_a_schema_id_must_fit_that_schema(self):
        self.begin()
        value_id = self.register("t-value", json.dumps({"required": ["id"]}), schemaType="JSON")
        key_id = self.register("t-key", '"string"')

        def produce(body, status):
            return self.cli(self.server, "produce", "t", "--whole-file", "--key", "abc", data=body, status=status)

        for payload, reason in (b"garbage", "does not fit"), (b"{}", "the field id is missing"):
            body = framed(value_id, payload)
            for kind in "text/plain", "image/png":
                self.assert_error(self.http.post("t", body, content_type=kind), 422, reason)
            self.assertIn(reason, produce(body, 1).err)
        self.assertIn("does not fit", produce(framed(key_id, b"garbage"), 1).err)

        # The key is encoded even if the sender has encoded the value.
        good = framed(value_id, b'{"id": 1}')
        self.http.post("t?key=abc", good, content_type="text/plain")
        produce(good, 0)
        self.assertEqual([row[:2] for row in self.stored()], [(framed(key_id, b"\x06abc"), good)] * 2)

    def test_the_status_says_whether_all_lines_are_stored(self):
        self.begin()
        self.assert_error(self.http.post("t", "{}\r\n{}\r\n", content_type="application/json"), 422, LINES)
        self.assert_error(self.http.post("t", "{", content_type="application/cloudevents+json"), 422, "not valid JSON")
        self.assertEqual(self.values(), [])

        self.cli(self.server, "topic", "alter", "t", "--config", "max.message.bytes=2000")
        values = [1, "x" * 3000, 3]
        response = self.http.post("t", "\n".join(map(json.dumps, values)), content_type=LINES)
        self.assert_error(response, 413, "only 2 of 3 lines are stored")
        self.assertEqual([one["offset"] for one in response.json["offsets"]], [0, None, 1])
        self.assertEqual(self.http.post_records("t", [{"value": value} for value in values]).status, 200)

    @unittest.skipIf(harness.SANITIZED, "the worker has no limit of memory with a sanitizer")
    def test_json_that_exceeds_the_memory_of_the_worker_is_too_large(self):
        self.begin(sets=["plugins.serde.memory_bytes_max=96M"])
        self.register("t-value", json.dumps({"type": "array", "items": "int"}))
        response = self.http.post("t", "[" + "0," * 3_750_000 + "0]", content_type="application/json")
        self.assert_error(response, 413, "plugins.serde.memory_bytes_max")

    def test_the_query_sets_the_timestamp(self):
        self.begin()
        ms = int(time.time()) * 1000 - 60_000
        self.post_json(1, f"t?timestamp={ms}")
        self.http.post(f"t?timestamp={ms + 1}", "2\n3", content_type=LINES)
        for query in f"timestamp={ms // 1000}", "timestamp=now", f"time_stamp={ms}", f"timestamp={ms}&timestamp={ms}":
            self.assertEqual(self.post_json(4, f"t?{query}").status, 400, query)
        self.assertEqual([one["timestamp"] for one in self.http.read("t").json["records"]], [ms, ms + 1, ms + 1])

    def test_a_filter_warns_of_a_field_that_no_record_has(self):
        self.begin()
        self.grpc.create("two", partitions=2)
        self.post_json({"total": 1}, "two?partition=0")
        self.post_json({"total": 2, "city": "Oslo"}, "two?partition=1")

        self.assertNotIn("warning", self.http.page("two", filter="total > 5 or city = Rome").json)
        self.assertIn("field value.totl", self.http.page("two", filter="city = Rome or totl > 5").json["warning"])
        event = self.connect().stream("two", start="beginning", filter="totl > 5").event()
        self.assertEqual(event.kind, "warning")
        self.assertIn("field value.totl", event.json["message"])


if __name__ == "__main__":
    harness.main()
