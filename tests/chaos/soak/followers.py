"""The readers that a node pushes records to: a persistent MQTT session, an event stream, and the receiver of
forwarder_http. Each must get every record of the gateways' topic, through all events."""

import functools
import threading

import checks
import http_records
import mqtt_wire
from deployment import GATEWAY_TOPIC, RECORDS_PORT
from gateways import KEYS, Http, Unavailable

CLIENT_ID = "device-with-a-session"


class EventStream(Http):
    """Continues after `last_id`, or begins with the first record."""

    def __init__(self, deployment, last_id, node):
        super().__init__(deployment, RECORDS_PORT, node)
        headers = {"Accept": "text/event-stream", **({"Last-Event-ID": last_id} if last_id else {})}
        response = self.request("GET", f"/topics/{GATEWAY_TOPIC}/records?from=beginning", None, headers)
        if response.status == 503:
            raise Unavailable(response.status, response.read())
        self.stream = http_records.Stream(response)

    def receive(self):
        event = self.stream.block()
        if event is None or (event.kind == "failure" and event.json["error_code"] == 503):
            raise Unavailable(event)
        assert event.kind in ("cursor", "message"), event
        return event


class Followers:
    def __init__(self, clients):
        self.clients, self.deployment, self.gateways = clients, clients.deployment, clients.gateways

    def start(self):
        """Call this before the first record is written. Returns the cursor, topics and function of each reader."""
        connect = functools.partial(self.gateways.connect_mqtt, topic_filter=f"{GATEWAY_TOPIC}/#", client_id=CLIENT_ID)
        with self.gateways.session("first connection of the session", connect) as session:
            session.call(lambda _: None)

        return [
            (checks.Cursor("MQTT session"), [GATEWAY_TOPIC], self._resume_session),
            (checks.Cursor("event stream"), [GATEWAY_TOPIC], self._follow_stream),
            (checks.Cursor("receiver of forwarder_http"), [GATEWAY_TOPIC], self._receive_posts),
        ]

    def _until_stopped(self, name, connect, receive):
        """Yields what `receive` returns. Silence makes the client try another node."""
        with self.gateways.session(name, connect) as session:
            while item := session.call(lambda each: not self.clients.stop_reading.is_set() and receive(each)):
                yield item

    def _resume_session(self, cursor, _topics):
        """It never subscribes again, so it also shows that the session's filter is kept."""

        def connect(node):
            connection = self.gateways.connect_mqtt(node, client_id=CLIENT_ID)
            if not connection.session_present:
                self.clients.report("lost", cursor.name, f"{node.name} has no session")
            return connection

        def receive(connection):
            name, value, packet_id = connection.receive_qos_1()
            self.clients.read(cursor, GATEWAY_TOPIC, KEYS.index(name.removeprefix(f"{GATEWAY_TOPIC}/")), None, value)
            connection.wire.socket.sendall(mqtt_wire.puback(packet_id))
            return True

        for _ in self._until_stopped(cursor.name, connect, receive):
            pass

    def _follow_stream(self, cursor, _topics):
        last_id, offsets = None, checks.DenseOffsets(cursor.name, self.clients.report)

        def connect(node):
            return EventStream(self.deployment, last_id, node)

        for event in self._until_stopped(cursor.name, connect, EventStream.receive):
            last_id = event.id or last_id
            if record := event.json:
                offsets.read(record["partition"], record["offset"])
                self.clients.read(cursor, GATEWAY_TOPIC, record["partition"], record["offset"], record["value"])

    def _receive_posts(self, cursor, _topics):
        """While a partition moves to another node, two connections may bring its records."""
        receiver, lock = self.deployment.receiver, threading.Lock()

        def take(request):
            with lock:
                receiver.requests.clear()
                self.clients.read(cursor, request.topic, request.partition, request.offset, request.body.decode())
            return 200

        receiver.script = take
        self.clients.stop_reading.wait()
