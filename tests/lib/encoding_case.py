"""A node with http_records and a registry, for the tests of posts with schemas."""

import contextlib
import json

import grpc_client
import harness
import http_records
import record_batch
from registry_case import Api, instances, record

AVRO, JSON_SCHEMA, PROTOBUF = (f"application/vnd.kafka.{name}.v2+json" for name in ("avro", "jsonschema", "protobuf"))
ORDER = record("Order", item="string", cents=(["null", "int"], None))
TEA, TEA_BYTES = {"item": "tea", "cents": 4}, b"\x06tea\x02\x08"


def post(client, topic, content_type, records, **members):
    return client.post(topic, json.dumps({"records": records, **members}), content_type=content_type)


class EncodingCase(harness.TestCase):
    def begin(self, registry=instances(), listener="", sets=()):
        self.config = harness.with_plugins(self.folder, http_records.instances(listener=listener) + registry)
        self.server = self.node(config=self.config, sets=["plugins.serde.timeout_ms=600000", *sets]).start()
        self.grpc = self.enterContext(grpc_client.Client(self.server))
        self.grpc.create("t")
        self.http = self.connect()

    def connect(self):
        return self.enterContext(contextlib.closing(http_records.Client(self.server)))

    def register(self, subject, schema, **more):
        with Api(self.server) as api:
            return api.register(subject, schema, **more)

    def stored(self, topic="t"):
        batches = record_batch.decode_all(self.grpc.fetch(topic, 0, 0).batches)
        return [(each.key, each.value, each.headers) for batch in batches for each in batch.records]

    def post_json(self, value, path="t", content_type="application/json", **headers):
        return self.http.post(path, json.dumps(value), content_type=content_type, **headers)

    def assert_error(self, response, status, cause):
        self.assertEqual(response.status, status, response)
        self.assertIn(cause, response.json["message"])
