"""A client of the plugin schema_registry, and the configuration of a node that has it."""

import base64
import hashlib
import http.client
import json
import uuid

import harness

CONTENT_TYPE = "application/vnd.schemaregistry.v1+json"


def instances(options="", listener="port = 0;"):
    """The text for harness.with_plugins."""
    return (
        f"schema_registry: {{ {options} }}; "
        f'registry_http: {{ file = "transport_http.so"; handler = "schema_registry"; {listener} }};'
    )


def record(name="R", doc=None, /, **fields):
    """The text of an Avro record. A field is a type, or a pair of a type and a default."""
    rows = [
        {"name": key, "type": value[0], "default": value[1]}
        if isinstance(value, tuple)
        else {"name": key, "type": value}
        for key, value in fields.items()
    ]
    return json.dumps({"type": "record", "name": name, **({"doc": doc} if doc else {}), "fields": rows})


def guid_of(*parts):
    """The GUID that Confluent's registry computes from these bytes."""
    return str(uuid.UUID(bytes=hashlib.md5(b"".join(parts)).digest()))


class Api:
    """One connection to the registry of a node. `ok` returns the JSON of a success, and `code` an error_code."""

    def __init__(self, node, user=None, password=None, source=None):
        host, _, port = node._address("registry_http").rpartition(":")
        self.connection = http.client.HTTPConnection(
            host, int(port), timeout=harness.WAIT_S, source_address=source and (source, 0)
        )
        self.headers = {"Content-Type": CONTENT_TYPE}
        if user:
            self.headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connection.close()

    def raw(self, method, path, body=None, headers=()):
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        self.connection.request(method, path, data, self.headers | dict(headers))
        response = self.connection.getresponse()
        return response, response.read()

    def call(self, method, path, body=None):
        response, data = self.raw(method, path, body)
        return response.status, json.loads(data)

    def ok(self, method, path, body=None):
        status, reply = self.call(method, path, body)
        assert status == 200, (method, path, status, reply)
        return reply

    def get(self, path):
        return self.ok("GET", path)

    def error(self, method, path, body=None):
        status, reply = self.call(method, path, body)
        assert status != 200 and str(reply["error_code"]).startswith(str(status)), (method, path, status, reply)
        return reply

    def code(self, method, path, body=None):
        return self.error(method, path, body)["error_code"]

    def register(self, subject, schema, **more):
        return self.ok("POST", f"/subjects/{subject}/versions", {"schema": schema, **more})["id"]

    def refusal(self, subject, schema, **more):
        return self.error("POST", f"/subjects/{subject}/versions", {"schema": schema, **more})

    def purge(self, subject):
        self.ok("DELETE", f"/subjects/{subject}")
        return self.ok("DELETE", f"/subjects/{subject}?permanent=true")
