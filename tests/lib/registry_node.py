"""A test of one node with the plugin schema_registry, and the records of its topic."""

import json

import grpc_client
import harness
from record_batch import Record
from registry_case import Api, instances

OUR_SETTINGS = ["--config", "flush.policy=commit", "--config", "append.mode=conditional"]


def link(subject, version=1, name="Item"):
    return [{"name": name, "subject": subject, "version": version}]


class RegistryCase(harness.TestCase):
    def configure(self, options=""):
        return harness.with_plugins(self.folder, instances(options))

    def begin(self, options="", sets=()):
        self.host = self.node(config=self.configure(options), sets=sets).start()
        return self.connect()

    def connect(self):
        self.api = self.enterContext(Api(self.host))
        return self.api

    def restart(self):
        self.host.restart()
        return self.connect()

    def topics(self):
        return self.cli(self.host, "topic", "list", "--json").out

    def foreign(self, rows):
        """Write the topic as another registry would."""
        self.cli(self.host, "topic", "create", "_schemas", "--partitions", 1, "--config", "cleanup.policy=compact")
        with grpc_client.Client(self.host) as client:
            for start in range(0, len(rows), 2000):
                batch = [Record(key=key, value=value) for key, value in rows[start : start + 2000]]
                self.assertEqual(client.produce("_schemas", 0, batch).error.code, 0)

    def stored(self):
        with grpc_client.Client(self.host) as client:
            rows = client.read("_schemas", 0, sparse=True)
        return [(json.loads(row.key), row.value and json.loads(row.value)) for row in rows]


def schema_record(subject, version, schema_id, schema, **more):
    """As Karapace orders the members of a key."""
    key = {"subject": subject, "version": version, "magic": 1, "keytype": "SCHEMA"}
    value = {"subject": subject, "version": version, "id": schema_id, "schema": schema, "deleted": False, **more}
    return json.dumps(key).encode(), json.dumps(value).encode()
