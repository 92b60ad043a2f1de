"""A client of the plugin http_records, and its configuration."""

import base64
import collections
import http.client
import json

import harness

JSON, BINARY = "application/vnd.kafka.json.v2+json", "application/vnd.kafka.binary.v2+json"

Response = collections.namedtuple("Response", "status json headers body")


def instances(options="", listener="", host="127.0.0.1"):
    """The plugin and its listener, for harness.with_plugins."""
    return (
        f"http_records: {{ {options} }};"
        f'transport_http: {{ handler = "http_records"; host = "{host}"; port = 0; {listener} }};'
    )


def address(node):
    return node.listeners["transport_http"].split(",")[0]


class Client:
    """One connection. With `tls`, an ssl.SSLContext, it uses HTTPS. `login` is a user and a password."""

    def __init__(self, node, tls=None, login=None):
        if tls:
            self.connection = http.client.HTTPSConnection(address(node), timeout=harness.WAIT_S, context=tls)
        else:
            self.connection = http.client.HTTPConnection(address(node), timeout=harness.WAIT_S)
        self.headers = (
            {"Authorization": "Basic " + base64.b64encode(":".join(login).encode()).decode()} if login else {}
        )

    def close(self):
        self.connection.close()

    def send(self, method, path, body=None, **headers):
        """Send a request without waiting. A `_` in the name of a header stands for `-`."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        self.connection.request(method, path, body, self.headers | named)
        return self

    def receive(self):
        response = self.connection.getresponse()
        body = response.read()
        return Response(response.status, json.loads(body), response.headers, body)

    def post(self, path, body, **headers):
        return self.send("POST", f"/topics/{path}", body, **headers).receive()

    def post_records(self, path, records, content_type=JSON, **headers):
        return self.post(path, json.dumps({"records": records}), content_type=content_type, **headers)

    def begin_read(self, topic, query="", partition=0):
        return self.send("GET", f"/topics/{topic}/partitions/{partition}/records?{query}")

    def read(self, topic, query="", partition=0):
        return self.begin_read(topic, query, partition).receive()

    def values(self, topic, query="", partition=0):
        """The values of one read, and the next offset."""
        response = self.read(topic, query, partition)
        assert response.status == 200, response
        return [record["value"] for record in response.json["records"]], response.json["next_offset"]
