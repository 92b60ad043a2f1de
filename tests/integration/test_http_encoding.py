#!/usr/bin/env tests/python
"""The plugin http_records encodes posted JSON with schemas."""

import contextlib
import gzip
import json
import os
import signal

import harness
import http_records
from encoding_case import AVRO, JSON_SCHEMA, ORDER, PROTOBUF, TEA, TEA_BYTES, EncodingCase, post
from http_records import BINARY, JSON
from registry_case import Api, instances, record
from schema_registry import Registry, framed
from secured_node import PASSWORD, SecuredNodeCase, rule
from serde_workers import workers


class Subjects(EncodingCase):
    def test_json_gets_the_bytes_that_the_command_line_writes(self):
        self.begin()
        self.assertEqual(self.post_json("before").status, 200)
        self.assertNotIn("_schemas", self.cli(self.server, "topic", "list").out)

        self.register("t-value", record("Order", item="string"))
        value_id, key_id = self.register("t-value", ORDER), self.register("t-key", '"string"')
        self.assertIn("_schemas", self.cli(self.server, "topic", "list").out)
        self.cli(self.server, "produce", "t", "--key", "17", data=json.dumps(TEA).encode())

        self.post_json(TEA, "t?key=17")
        self.post_json(TEA, "t?key=17", "application/merge-patch+json; charset=utf-8", ce_id="1")
        self.post_json(TEA, "t?key=17", "application/x-ndjson")
        response = self.http.post_records("t", [{"key": "17", "value": TEA}, {"key": "17"}, {"value": TEA}])
        self.assertEqual((response.json["key_schema_id"], response.json["value_schema_id"]), (key_id, value_id))
        self.post_json(TEA, "t?key=17", "application/octet-stream")
        self.http.post_records("t", [{"value": "YQ=="}], BINARY)

        key, value = framed(key_id, b"\x0417"), framed(value_id, TEA_BYTES)
        self.assertEqual(
            self.stored()[1:],
            [
                *[(key, value, [])] * 2,
                (key, value, [(b"ce_id", b"1")]),
                *[(key, value, [])] * 2,
                (key, None, []),
                (None, value, []),
                (b"17", json.dumps(TEA).encode(), [(b"content-type", b"application/octet-stream")]),
                (None, b"a", []),
            ],
        )

    def test_json_with_the_default_content_type_of_its_client_is_encoded(self):
        """These are the types of `curl -d`, of a browser's fetch, and of Python's requests."""
        self.begin()
        value = framed(self.register("t-value", ORDER), TEA_BYTES)
        self.grpc.create("plain")
        form, event = "application/x-www-form-urlencoded", [(b"ce_id", b"1")]

        for headers in {"content_type": form}, {"content_type": "text/plain;charset=UTF-8"}, {}:
            self.assert_error(self.http.post("t", b'{"item": 5}', **headers), 422, "the topic has a schema")
            self.http.post("t", b"\xef\xbb\xbf\n" + json.dumps(TEA).encode(), ce_id="1", **headers)
        self.http.post("t", value, content_type=form)
        self.http.post("plain", b"{ no JSON ", content_type=form)

        typed = [(b"content-type", form.encode())]
        self.assertEqual(self.stored(), [(None, value, event)] * 3 + [(None, value, typed)])
        self.assertEqual(self.stored("plain"), [(None, b"{ no JSON ", typed)])

    def test_a_request_with_a_record_that_does_not_fit_stores_nothing(self):
        self.begin(listener="max_message_bytes = 20000;")
        self.register("t-value", ORDER)
        self.register("padded-value", record(filler=("string", "x" * 5000)))

        self.assert_error(self.post_json({"item": 5}), 422, "the topic has a schema")
        self.assert_error(self.http.post("t", b"", content_type="application/json"), 422, "not valid JSON")
        records = [{"key": 1}, {"value": TEA}, {"value": {"item": "tea", "cents": "x"}}]
        for cause in "records[2]: ", "cents":
            self.assert_error(self.http.post_records("t", records), 422, cause)
        lines = b'{"item": "tea"}\n\n{"item": 5}\n'
        self.assert_error(self.http.post("t", lines, content_type="application/x-ndjson"), 422, "line 3: ")
        self.assert_error(self.http.post_records("padded", [{"value": {}}] * 5), 413, "encoded")
        self.assertEqual(self.stored(), [])

    def test_the_subject_counts_at_once_after_a_restart_and_not_after_its_deletion(self):
        self.begin()
        self.register("t-value", ORDER)
        self.assertEqual(self.server.stop(), 0)
        self.server.start()

        self.http = self.connect()
        self.assert_error(self.post_json("text"), 422, "schema")
        with Api(self.server) as api:
            api.ok("DELETE", "/subjects/t-value")
        self.assertEqual(self.post_json("text").status, 200)

    def test_clients_that_leave_and_a_decoder_that_is_killed(self):
        self.begin(sets=["plugins.serde.idle_ms=86400000"])
        schema_id = self.register("t-value", ORDER)
        self.assertEqual(self.post_json(TEA).status, 200)

        (worker,) = workers(self.server)
        os.kill(worker, signal.SIGSTOP)
        clients = [self.connect() for _ in range(4)]
        for client in clients:
            body = gzip.compress(json.dumps(TEA).encode())
            client.send("POST", "/topics/t", body, content_type="application/json", content_encoding="gzip")

        self.assertEqual(self.post_json("no subject", "plain").status, 200)
        clients.pop().close()
        os.kill(worker, signal.SIGKILL)
        self.assertLessEqual({client.receive().status for client in clients}, {200, 503})

        self.assertEqual(self.post_json(TEA).status, 200)
        self.assertEqual({value for _, value, _ in self.stored()}, {framed(schema_id, TEA_BYTES)})
        self.assertEqual(self.server.stop(), 0)


class Formats(EncodingCase):
    def test_schemas_in_the_request(self):
        self.begin()
        wrapped = {"key": "k", "value": {"item": "tea", "cents": {"int": 4}}}
        first = post(self.http, "t", AVRO, [wrapped], key_schema='"string"', value_schema=ORDER).json
        key_id, value_id = first["key_schema_id"], first["value_schema_id"]
        self.assertEqual((self.register("t-key", '"string"'), self.register("t-value", ORDER)), (key_id, value_id))

        for members in {"value_schema": ORDER}, {"value_schema_id": value_id}, {"value_schema_id": f"{value_id}"}, {}:
            response = post(self.http, "t", AVRO, [{"key": "k", "value": TEA}], **members)
            self.assertEqual(response.json["value_schema_id"], value_id, response)
        self.assertEqual(self.stored(), [(framed(key_id, b"\x02k"), framed(value_id, TEA_BYTES), [])] * 5)

        message = 'syntax = "proto3"; message Order { string item = 1; int32 cents = 2; }'
        for topic, kind, schema, payload in (
            ("p", PROTOBUF, message, b"\0\n\x03tea\x10\x04"),
            ("j", JSON_SCHEMA, '{"type": "object"}', b'{"item":"tea","cents":4}'),
        ):
            self.grpc.create(topic)
            schema_id = post(self.http, topic, kind, [{"value": TEA}], value_schema=schema).json["value_schema_id"]
            self.assertEqual(self.stored(topic), [(None, framed(schema_id, payload), [])])

    def test_bad_schemas(self):
        self.begin()
        schema_id, one = self.register("t-value", ORDER), [{"value": TEA}]

        for kind, records, members, status, cause in (
            (AVRO, one, {"value_schema": "{"}, 422, "value_schema: "),
            (AVRO, one, {"value_schema": {"type": "int"}}, 422, "must be a string"),
            (AVRO, one, {"value_schema": '"int"'}, 409, "incompatible"),
            (AVRO, one, {"value_schema_id": 999}, 422, "999"),
            (AVRO, one, {"value_schema_id": -1}, 422, "value_schema_id"),
            (AVRO, [{"key": 1, "value": TEA}], {"value_schema_id": schema_id}, 422, "key_schema"),
            (JSON, one, {"value_schema_id": schema_id}, 422, "Content-Type"),
        ):
            with self.subTest(members=members):
                self.assert_error(post(self.http, "t", kind, records, **members), status, cause)
        self.assertEqual(self.stored(), [])

    def test_without_a_registry(self):
        self.begin("")
        for members in {"value_schema": ORDER}, {"value_schema_id": 1}:
            self.assert_error(post(self.http, "t", AVRO, [{"value": TEA}], **members), 503, "schema_registry")
        self.assertEqual(self.post_json(TEA).json["offset"], 0)

    def test_an_outside_registry_beside_the_own_one(self):
        outside = self.enterContext(Registry())
        self.begin(instances() + f'validator_schema_id: {{ url = "{outside.url}"; }};')
        outside_id = outside.register("t-value", {"schema": record(cents="int", item="string")})
        own_id = self.register("t-value", ORDER)

        def by_id():
            return post(self.http, "t", AVRO, [{"value": TEA}], value_schema_id=outside_id).status != 503

        harness.until("the schema is downloaded", by_id)

        # The same id names another schema in each registry, and reads ask the outside one.
        self.assertEqual(own_id, outside_id)
        self.assert_error(self.post_json(TEA), 422, "outside registry")
        self.assert_error(post(self.http, "t", AVRO, [{"value": TEA}], value_schema=ORDER), 422, "outside registry")
        keyed = [{"key": "k", "value": TEA}]
        response = post(self.http, "t", AVRO, keyed, key_schema='"string"', value_schema_id=outside_id)
        self.assert_error(response, 422, "key_schema_id")
        self.register("t-key", '"string"')
        self.assert_error(post(self.http, "t", AVRO, keyed, value_schema_id=outside_id), 422, "key_schema_id")
        self.assertEqual([value for _, value, _ in self.stored()], [framed(outside_id, b"\x08\x06tea")])


class Rights(SecuredNodeCase):
    def test_schemas_are_used_and_registered_with_the_rights_of_the_caller(self):
        node, admin, _ = self.populated(
            *self.ca.sets("registry_http", "transport_http"),
            base=harness.with_plugins(self.folder, instances() + http_records.instances()),
        )
        root, eve = (
            self.enterContext(contextlib.closing(http_records.Client(node, self.ca.context(), (user, PASSWORD))))
            for user in ("admin", "eve")
        )
        pin = [{"value": {"pin": 7}}]
        secret_id = post(root, "secret", AVRO, pin, value_schema=record(pin="int")).json["value_schema_id"]

        for response, status in (
            (eve.post("secret", "{}", content_type="application/json"), 403),
            (post(eve, "secret", AVRO, pin, value_schema=record(pin="long")), 403),
            (post(eve, "own", AVRO, [{"value": {}}], value_schema_id=secret_id), 422),
        ):
            self.assertEqual(response.status, status, response)
            self.assertNotIn("pin", response.json["message"])

        self.assertEqual(post(eve, "own", AVRO, [{"value": TEA}], value_schema=ORDER).status, 200)
        self.assertEqual(eve.post("own", json.dumps(TEA), content_type="application/json").status, 200)
        self.assertEqual(node.events("schemas_changed")[-1]["principal"], "User:eve")

        admin.call("AddAcls", acls=[rule("User:eve", "describe", "topic", "secret")])
        self.assertEqual(post(eve, "own", AVRO, pin, value_schema_id=secret_id).status, 200)


if __name__ == "__main__":
    harness.main()
