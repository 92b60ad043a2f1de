"""A client of the plugin http_records, and its configuration."""

import base64
import collections
import http.client
import json
import urllib.parse

import harness

JSON, BINARY = "application/vnd.kafka.json.v2+json", "application/vnd.kafka.binary.v2+json"

Response = collections.namedtuple("Response", "status json headers body")
Event = collections.namedtuple("Event", "kind json id")


def instances(options="", listener="", host="127.0.0.1"):
    """The plugin and its listener, for harness.with_plugins."""
    return (
        f"http_records: {{ {options} }};"
        f'transport_http: {{ handler = "http_records"; host = "{host}"; port = 0; {listener} }};'
    )


def address(node):
    return node.listeners["transport_http"].split(",")[0]


class Stream:
    """Server-sent events. `last_id` is what a browser would send as Last-Event-ID."""

    def __init__(self, response):
        assert (response.status, response.getheader("Content-Type")) == (200, "text/event-stream"), response.read()
        self.response, self.last_id = response, None

    def block(self):
        """The lines up to an empty one, or None at the end. Each block must be a whole event."""
        fields = {}
        while (line := self.response.readline()) != b"\n":
            if not line:
                return None
            name, _, value = line.decode().rstrip("\n").partition(": ")
            assert name not in fields, line
            fields[name] = value

        self.last_id = fields.get("id", self.last_id)
        return Event(fields.get("event", "message"), json.loads(fields["data"]), fields.get("id"))

    def __iter__(self):
        return (event for event in iter(self.block, None) if event.kind != "cursor")

    def event(self):
        return next(iter(self))

    def records(self, count):
        events = [self.event() for _ in range(count)]
        assert all(event.kind == "message" and event.id for event in events), events
        return [event.json for event in events]

    def values(self, count):
        return [record["value"] for record in self.records(count)]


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

    def get(self, path, **headers):
        return self.send("GET", path, **headers).receive()

    def begin_page(self, topic, headers=(), **query):
        """Begin a read of a whole topic. `start` stands for the parameter `from`."""
        query = urllib.parse.urlencode({"from" if name == "start" else name: value for name, value in query.items()})
        return self.send("GET", f"/topics/{topic}/records?{query}", **dict(headers))

    def page(self, topic, headers=(), **query):
        return self.begin_page(topic, headers, **query).receive()

    def pages(self, topic, **query):
        """The records of all pages up to the end of a topic, and the last cursor."""
        records = []
        while True:
            response = self.page(topic, **query)
            assert response.status == 200, response
            records += response.json["records"]
            if response.json["at_end"]:
                return records, response.json["cursor"]
            query = {name: value for name, value in query.items() if name not in ("start", "last")}
            query["cursor"] = response.json["cursor"]

    def stream(self, topic, last_id=None, **query):
        headers = {"accept": "text/event-stream"} | ({"last_event_id": last_id} if last_id else {})
        return Stream(self.begin_page(topic, headers, **query).connection.getresponse())
