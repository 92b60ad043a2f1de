"""The clients of the schema registry, of records over HTTP and of MQTT, and the device of the remote site.

No library retries for them. So each keeps a `Session` with one node, and moves to another one after a failure.
"""

import base64
import contextlib
import functools
import http.client
import itertools
import json
import logging
import random
import re
import time

import checks
import harness
import mqtt_wire
from deployment import GATEWAY_TOPIC, MQTT_PORT, PASSWORD, RECORDS_PORT, REGISTRY_PORT, SHARED_TOPIC, USER

KEYS = "hall", "attic", "door"  # Kafka's partitioner sends them to the partitions 0, 1 and 2
RETAINED_NAME = f"{SHARED_TOPIC}/state"
WRITERS = "http", "mqtt", "site"
PERIOD_S = 1  # each writer sends one record to each partition in a period
SCHEMA_PAUSE_S = 2
TIMEOUT_S = 2  # a node that is cut off may hold a request for longer than a client is allowed to stall
SITE_TIMEOUT_S = 10  # as its guide advises, because a site syncs only once a second
STAY_S = 10  # then a client moves on by itself, or all would end up at the node that is never restarted

# A schema contains the name of its subject, such as Sa17.
SCHEMAS = {
    "AVRO": '{"type": "record", "name": "NAME", "fields": []}',
    "JSON": '{"title": "NAME", "type": "object"}',
    "PROTOBUF": 'syntax = "proto3"; message NAME {}',
}
SCHEMA_NAME = re.compile(r"\bS[a-z]\d+\b")


class Unavailable(Exception):
    """The node asks the client to try again."""


RETRIABLE = Unavailable, OSError, http.client.HTTPException


class Http:
    """A connection to one of the HTTP ports of a node."""

    def __init__(self, deployment, port, node):
        self.deployment, self.node = deployment, node
        self.connection = http.client.HTTPSConnection(node.host, port, timeout=TIMEOUT_S, context=deployment.tls)
        self.close = self.connection.close

    def request(self, method, path, body, headers):
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        self.connection.request(method, path, body, {"Authorization": f"Basic {login}", **headers})
        return self.connection.getresponse()

    def call(self, method, path, body=None, content_type="application/json", allowed=(), stale=()):
        """Returns the JSON of the response. `allowed` are statuses that count as a success. `stale` are those that a
        node may give only while it is cut off, because it lacks the newest records."""
        was_cut_off = self.deployment.is_cut_off(self.node)
        response = self.request(method, path, body, {"Content-Type": content_type})
        status, data = response.status, response.read()

        if status in (503, 504) or (status in stale and (was_cut_off or self.deployment.is_cut_off(self.node))):
            raise Unavailable(status, data)
        assert status == 200 or status in allowed, (method, path, status, data)
        return json.loads(data)


class Mqtt:
    """A connection with MQTT 3.1.1. A node closes it if the client should try again."""

    SERVER_UNAVAILABLE, CLEAN_SESSION = 3, 2

    def __init__(self, address, tls=None, login=(), topic_filter=None, client_id="", timeout_s=TIMEOUT_S):
        """With a `client_id`, it has a persistent session, and subscribes with QoS 1."""
        qos = 1 if client_id else 0
        connect = mqtt_wire.connect(*login, flags=0 if client_id else self.CLEAN_SESSION, client_id=client_id)
        self.wire = mqtt_wire.Connection(address, tls, timeout_s)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.close)
            _, (self.session_present, code) = self._next(mqtt_wire.CONNACK, connect)
            if code == self.SERVER_UNAVAILABLE:
                raise Unavailable("CONNACK")
            assert code == 0, f"CONNACK has the code {code}"

            if topic_filter:
                _, response = self._next(mqtt_wire.SUBACK, mqtt_wire.subscribe(topic_filter, options=qos))
                assert response[2:] == bytes([qos]), f"SUBACK is {response}"
            on_failure.pop_all()

    def close(self):
        self.wire.close()

    def _next(self, kind, request=b""):
        """Returns the first byte and the body of the next packet. That byte must be `kind`, unless this is None."""
        if not (packet := self.wire.next(request)):
            raise Unavailable("the connection has closed")
        assert kind in (None, packet[0]), packet
        return packet

    def publish(self, name, value, flags=0):
        """With QoS 1. Returns after the acknowledgement."""
        self._next(mqtt_wire.PUBACK, mqtt_wire.publish(name, value.encode(), 1, flags))

    @staticmethod
    def _message(body):
        end = 2 + int.from_bytes(body[:2], "big")
        return body[2:end].decode(), body[end:].decode()

    def receive(self):
        """The name and the payload of the next message."""
        return self._message(self._next(mqtt_wire.PUBLISH)[1])

    def receive_qos_1(self):
        """The name, the payload and the packet ID of the next message."""
        kind, body = self._next(None)
        assert kind & ~mqtt_wire.DUP == mqtt_wire.PUBLISH | mqtt_wire.QOS_1, (kind, body)
        end = 2 + int.from_bytes(body[:2], "big")
        return body[2:end].decode(), body[end + 2 :].decode(), int.from_bytes(body[end : end + 2], "big")

    def retained(self):
        """The payload of a new subscription's retained message, or None. That would come before the PINGRESP."""
        kind, body = self._next(None, mqtt_wire.PING)
        return self._message(body)[1] if kind == mqtt_wire.PUBLISH | mqtt_wire.RETAIN else None


class Session:
    """One client's connection. `connect(node)` opens it, and `choose(previous node or None)` returns the next node."""

    def __init__(self, name, report, connect, choose):
        self.name, self.report, self.connect, self.choose = name, report, connect, choose
        self.node = self.connection = None
        self.leave_at_s = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._disconnect()

    def _disconnect(self):
        if self.connection:
            self.connection.close()
            self.connection = None

    def call(self, request, timeout_s=harness.WAIT_S):
        """Repeat request(connection) until it succeeds, and return its result. An unexpected response is reported."""
        end_s = time.monotonic() + timeout_s
        if time.monotonic() > self.leave_at_s:
            self._disconnect()

        while True:
            try:
                if not self.connection:
                    self.node, self.leave_at_s = self.choose(self.node), time.monotonic() + STAY_S
                    self.connection = self.connect(self.node)
                return request(self.connection)
            except RETRIABLE as error:
                logging.info("%s at %s: %r", self.name, self.node.name, error)
            except AssertionError as error:
                self.report("client failed", self.name, f"{self.node.name}: {error}")

            self._disconnect()
            if time.monotonic() > end_s:
                raise TimeoutError(f"{self.name} has had no success for {timeout_s} s")
            time.sleep(0.2)


class Gateways:
    """The records of its writers are in `streams`. The readers of `clients` check them like all others."""

    def __init__(self, clients):
        self.clients, self.deployment = clients, clients.deployment
        self.progress, self.report = clients.progress, clients.report

        self.streams = {}
        for partition in range(len(KEYS)):
            owners = {}
            for writer in WRITERS:
                name = f"{GATEWAY_TOPIC}-{partition} from {writer}"
                self.streams[GATEWAY_TOPIC, partition, writer] = checks.RetriedStream(name, self.report, owners)

        self.schema_ids = checks.SchemaIds(self.report)
        self.kept = []  # the names and ids of the schemas that are never deleted
        self.retained = 0  # the value of the retained message; 0: there is none yet

    # ---- sessions

    def _other_zone(self, previous):
        nodes, zones = self.deployment.cluster.running, self.deployment.zones
        others = [node for node in nodes if not previous or zones[node.id] != zones[previous.id]]
        return random.choice(others or [self.deployment.steady])  # in a power cut, none runs

    def session(self, name, connect, node=None):
        """With a `node`, it uses only that one."""
        return Session(name, self.report, connect, (lambda _: node) if node else self._other_zone)

    def _http(self, name, port, node=None):
        return self.session(name, functools.partial(Http, self.deployment, port), node)

    def connect_mqtt(self, node, topic_filter=None, client_id=""):
        return Mqtt(f"{node.host}:{MQTT_PORT}", self.deployment.tls, (USER, PASSWORD), topic_filter, client_id)

    # ---- records

    def threads(self):
        """The function of each thread that ends with `stop_writing`, by its name."""
        return {
            "HTTP producer": self._post,
            "MQTT publisher": self._publish,
            "MQTT subscriber": self._subscribe,
            "device of the site": self._publish_at_site,
            **{f"registry client {letter}": functools.partial(self._register, letter) for letter in "ab"},
        }

    def _write(self, writer, session, send):
        """send(connection, key, value) returns the record's offset, or None if the protocol does not tell it."""
        streams = [self.streams[GATEWAY_TOPIC, partition, writer] for partition in range(len(KEYS))]
        for stream in streams:
            self.progress.made(stream.name)

        with session:
            while not self.clients.stop_writing.wait(PERIOD_S):
                for stream, key in zip(streams, KEYS):
                    (number,) = stream.send(1)
                    offset = session.call(lambda connection: send(connection, key, f"{writer}.{number}.0"))
                    stream.locate("the producer", number, offset)
                    self.progress.made(stream.name)

    def _post(self):
        def send(connection, key, value):
            return connection.call("POST", f"/topics/{GATEWAY_TOPIC}?key={key}", value, "text/plain")["offset"]

        self._write("http", self._http("HTTP producer", RECORDS_PORT), send)

    def _publish(self):
        session = self.session("MQTT publisher", self.connect_mqtt)
        self._write("mqtt", session, lambda connection, key, value: connection.publish(f"{GATEWAY_TOPIC}/{key}", value))

    def _publish_at_site(self):
        """The site stores each message in its fallback topic, with the name as the key, and forwards it."""
        site = self.deployment.site
        address = site.listeners["transport_tcp"]
        session = self.session("device of the site", lambda _: Mqtt(address, timeout_s=SITE_TIMEOUT_S), site)
        self._write("site", session, Mqtt.publish)

    def read_http(self, cursor, _topics):
        offsets = [0] * len(KEYS)
        with self._http(cursor.name, RECORDS_PORT) as session:
            while not self.clients.stop_reading.wait(PERIOD_S / 2):
                for partition, offset in enumerate(offsets):
                    path = f"/topics/{GATEWAY_TOPIC}/partitions/{partition}/records?offset={offset}&wait_ms=200"
                    response = session.call(lambda connection: connection.call("GET", path, stale=[416]))
                    for record in response["records"]:
                        self.clients.read(cursor, GATEWAY_TOPIC, partition, record["offset"], record["value"])
                    offsets[partition] = response["next_offset"]

    def _subscribe(self):
        """A subscriber misses what is sent between its connections, but nothing that is sent after a SUBACK."""
        name, cursor = "MQTT subscriber", None

        def connect(node):
            nonlocal cursor
            connection = self.connect_mqtt(node, f"{GATEWAY_TOPIC}/#")
            cursor = checks.Cursor(name, {stream: len(stream.offsets) for stream in self.streams.values()})
            return connection

        for partition in range(len(KEYS)):
            self.progress.made(f"{name} of {GATEWAY_TOPIC}-{partition}")

        with self.session(name, connect) as session:
            while not self.clients.stop_writing.is_set():
                # Silence is a failure, except at the end.
                message = session.call(lambda mqtt: not self.clients.stop_writing.is_set() and mqtt.receive())
                if message:
                    partition = KEYS.index(message[0].removeprefix(f"{GATEWAY_TOPIC}/"))
                    self.clients.read(cursor, GATEWAY_TOPIC, partition, None, message[1])

    # ---- schemas

    def _register(self, letter):
        """Three of four schemas are deleted permanently. Their ids are the highest, and must still not be used again."""
        client = f"registry client {letter}"
        self.progress.made(client)

        def call(*args, **options):
            response = session.call(lambda connection: connection.call(*args, **options))
            self.progress.made(client)
            return response

        with self._http(client, REGISTRY_PORT) as session, self._http(client, REGISTRY_PORT) as other:
            for count, (kind, text) in enumerate(itertools.cycle(SCHEMAS.items())):
                if self.clients.stop_writing.wait(SCHEMA_PAUSE_S):
                    return

                name = f"S{letter}{count}"
                body = json.dumps({"schemaType": kind, "schema": text.replace("NAME", name)})
                schema_id = call("POST", f"/subjects/{name}/versions", body)["id"]
                self.schema_ids.observe(client, name, schema_id)

                other.call(functools.partial(self._read_id, schema_id))
                self.progress.made(client)

                if count % 4 == 0:
                    self.kept.append((name, schema_id))
                    continue

                # A retry gets 404 if the first attempt has succeeded.
                for query in "", "?permanent=true":
                    self.clients.stop_writing.wait(SCHEMA_PAUSE_S)
                    call("DELETE", f"/subjects/{name}{query}", allowed=[404])

    def _read_id(self, schema_id, connection):
        response = connection.call("GET", f"/schemas/ids/{schema_id}", allowed=[404], stale=[404])
        found = SCHEMA_NAME.search(response.get("schema", ""))
        self.schema_ids.observe(connection.node.name, found and found[0], schema_id)

    def _read_subject(self, name, connection):
        response = connection.call("GET", f"/subjects/{name}/versions/1", allowed=[404])
        self.schema_ids.observe(connection.node.name, name, response.get("id"))

    # ---- after an event

    def check_every_node(self, all_schemas=False):
        """Each node must have the schemas and the retained message from before the event, also a new or a wiped one.
        The newest schemas and some older ones are enough until the end."""
        kept = self.kept.copy()
        if not all_schemas:
            kept = kept[-8:] + random.sample(kept[:-8], min(4, len(kept[:-8])))

        for node in self.deployment.cluster.running:
            try:
                self._check_schemas(node, kept)
                self._check_retained(node)
            except TimeoutError as error:
                self.report("stalled", node.name, str(error))

        self.retained += 1
        with self.session("publisher of the retained message", self.connect_mqtt) as session:
            session.call(lambda mqtt: mqtt.publish(RETAINED_NAME, str(self.retained), mqtt_wire.RETAIN))

    def _check_schemas(self, node, schemas):
        with self._http("later reader of schemas", REGISTRY_PORT, node) as session:
            for name, schema_id in schemas:
                session.call(functools.partial(self._read_id, schema_id), checks.STALL_S)
                session.call(functools.partial(self._read_subject, name), checks.STALL_S)

    def _check_retained(self, node):
        if not self.retained:
            return

        connect = functools.partial(self.connect_mqtt, topic_filter=RETAINED_NAME)
        with self.session("reader of the retained message", connect, node) as session:
            value = session.call(Mqtt.retained, checks.STALL_S)
        if value != str(self.retained):
            self.report("lost", "the retained message", f"{node.name} has {value} instead of {self.retained}")
