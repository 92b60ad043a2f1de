"""An MQTT client that reads the packets of a server, and acknowledges a message only when it is told to."""

import collections
import contextlib

import mqtt_wire
from mqtt_wire import CONNACK, DISCONNECT, DUP, PING, PONG, PUBACK, PUBLISH, RETAIN, SUBACK, UNSUBACK, number

HOUR_S = 3600
MESSAGE_EXPIRY, SUBSCRIPTION_ID, SESSION_EXPIRY, WILL_DELAY, RECEIVE_MAX, PACKET_MAX = 2, 0x0B, 0x11, 0x18, 0x21, 0x27
USER_PROPERTY = 0x26
_SIZES = {
    **dict.fromkeys((0x01, 0x24, 0x25, 0x28, 0x29, 0x2A), 1),
    **dict.fromkeys((0x13, RECEIVE_MAX, 0x22, 0x23), 2),
    **dict.fromkeys((MESSAGE_EXPIRY, SESSION_EXPIRY, WILL_DELAY, PACKET_MAX), 4),
}

Message = collections.namedtuple("Message", "name value qos id dup retain properties")


def numeric(kind, value):
    """A property that is a number."""
    return bytes([kind]) + (mqtt_wire.varint(value) if kind == SUBSCRIPTION_ID else number(value, _SIZES[kind]))


class _Fields:
    """Reads the body of a packet from left to right."""

    def __init__(self, data):
        self.rest = data

    def take(self, length):
        assert length <= len(self.rest), "the packet is too short"
        taken, self.rest = self.rest[:length], self.rest[length:]
        return taken

    def number(self, size=2):
        return int.from_bytes(self.take(size), "big")

    def varint(self):
        digit = self.number(1)
        return digit if digit < 128 else digit - 128 + (self.varint() << 7)

    def text(self):
        return self.take(self.number())

    def properties(self):
        """The list of values for each kind."""
        fields, found = _Fields(self.take(self.varint())), {}
        while fields.rest:
            kind = fields.number(1)
            if kind in _SIZES:
                value = fields.number(_SIZES[kind])
            elif kind == SUBSCRIPTION_ID:
                value = fields.varint()
            else:
                value = (fields.text(), fields.text()) if kind == USER_PROPERTY else fields.text()
            found.setdefault(kind, []).append(value)
        return found


class Device:
    """One connection. It speaks MQTT 5 if it gets `expiry_s`. Messages that arrive while it waits for a response are
    kept in `inbox`. A connection that the server closes raises ConnectionError."""

    def __init__(self, connection, client_id, login=(), clean=False, expiry_s=None, properties=b"", **options):
        self.connection, self.inbox = connection, collections.deque()
        self.no_properties = None if expiry_s is None else b""
        listed = None if expiry_s is None else numeric(SESSION_EXPIRY, expiry_s) + properties
        request = mqtt_wire.connect(*login, flags=2 * clean, client_id=client_id, properties=listed, **options)

        fields = self.ask(request, CONNACK)
        self.present, code = fields.number(1) == 1, fields.number(1)
        if code != 0:
            raise ConnectionRefusedError(f"CONNACK has the code {code:#x}")
        self.limits = self._properties(fields)

    def _properties(self, fields):
        return {} if self.no_properties is None else fields.properties()

    def _next(self, request=b""):
        """The next packet. A message goes to the inbox."""
        each = self.connection.next(request)
        if each is None or each[0] == DISCONNECT[0]:
            raise ConnectionError(f"the server has closed the connection: {each}")

        first, fields = each[0], _Fields(each[1])
        if first & 0xF0 == PUBLISH:
            name, qos = fields.text().decode(), first >> 1 & 3
            packet_id, properties = fields.number() if qos else None, self._properties(fields)
            assert packet_id != 0
            flags = bool(first & DUP), bool(first & RETAIN)
            self.inbox.append(Message(name, fields.rest.decode(), qos, packet_id, *flags, properties))
        return first, fields

    def ask(self, request, kind):
        """The fields of the next packet that is not a message. It must be of this kind."""
        first, fields = self._next(request)
        while first & 0xF0 == PUBLISH:
            first, fields = self._next()
        assert first == kind, f"expected the packet {kind:#x}, but got {first:#x} {fields.rest}"
        return fields

    def _codes(self, request, kind):
        fields = self.ask(request, kind)
        fields.number()
        self._properties(fields)
        return list(fields.rest)

    def subscribe(self, *filters, options=1, properties=None):
        """The result of each filter. The lowest two bits of `options` are the QoS."""
        request = mqtt_wire.subscribe(*filters, options=options, properties=properties or self.no_properties)
        return self._codes(request, SUBACK)

    def unsubscribe(self, *filters):
        return self._codes(mqtt_wire.unsubscribe(*filters, properties=self.no_properties), UNSUBACK)

    def publish(self, name, *values, flags=0, properties=None):
        """Publish with QoS 1, up to 20 values at a time, and wait until all are acknowledged."""
        properties = properties or self.no_properties
        for start in range(0, len(values), 20):
            part = list(enumerate(values[start : start + 20], 1))
            packets = (mqtt_wire.publish(name, str(value).encode(), i, flags, properties) for i, value in part)
            self.connection.socket.sendall(b"".join(packets))
            for i, _ in part:
                fields = self.ask(b"", PUBACK)
                assert fields.number() == i
                if fields.rest[:1] >= b"\x80":
                    raise ConnectionRefusedError(f"the message was refused: {fields.rest}")

    def receive(self):
        """The next message, which is not acknowledged yet."""
        while not self.inbox:
            first, fields = self._next()
            assert self.inbox, f"expected a message, but got {first:#x} {fields.rest}"
        return self.inbox.popleft()

    def acknowledge(self, *messages):
        self.connection.socket.sendall(b"".join(mqtt_wire.puback(each.id) for each in messages if each.qos))

    def take(self):
        """Receive a message and acknowledge it."""
        message = self.receive()
        self.acknowledge(message)
        return message

    def values_until(self, last):
        """Take messages up to the value `last`, and return the values before it."""
        return list(iter(lambda: self.take().value, str(last)))

    def ping(self):
        """After this, the server has read all that was sent before."""
        self.ask(PING, PONG[0])

    def leave(self, request=DISCONNECT):
        """Disconnect, and wait until the server has closed the connection."""
        with contextlib.suppress(ConnectionResetError):
            self.connection.ask(request)
        self.connection.close()

    def vanish(self):
        self.connection.reset()

    def wait_closed(self):
        """Read until the server closes the connection. Returns the reason of its DISCONNECT, if it has sent one."""
        reason = None
        with contextlib.suppress(ConnectionResetError):
            while each := self.connection.next():
                reason = each[1][0] if each[0] == DISCONNECT[0] else reason
        return reason
