"""Packets of MQTT 3.1.1 and 5, and a connection that sends any bytes.

A function makes a packet of MQTT 5 if it gets `properties`, which may be b"", and otherwise one of 3.1.1.
"""

import socket
import struct

import harness

ACCEPTED, PING, PONG, DISCONNECT = b"\x20\2\0\0", b"\xc0\0", b"\xd0\0", b"\xe0\0"
CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBACK, UNSUBACK = 0x20, 0x30, 0x40, 0x50, 0x62, 0x70, 0x90, 0xB0
RETAIN, QOS_1, QOS_2, DUP = 1, 2, 4, 8


def number(value, size=2):
    return value.to_bytes(size, "big")


def varint(value):
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def text(value):
    data = value.encode() if isinstance(value, str) else value
    return number(len(data)) + data


def listed(properties):
    return b"" if properties is None else varint(len(properties)) + properties


def user_property(name, value):
    return b"\x26" + text(name) + text(value)


def packet(first, *parts):
    body = b"".join(parts)
    return bytes([first]) + varint(len(body)) + body


def connect(*login, flags=2, keep_alive_s=0, client_id="", will=None, will_properties=b"", properties=None):
    """`login` is nothing, or a user and a password. `will` is a name, a payload and the flag RETAIN."""
    flags |= (0xC0 if login else 0) | (0x04 | 0x20 * will[2] if will else 0)
    start = text("MQTT") + bytes([4 if properties is None else 5, flags]) + number(keep_alive_s) + listed(properties)
    last = listed(None if properties is None else will_properties) + text(will[0]) + text(will[1]) if will else b""
    return packet(0x10, start, text(client_id), last, *map(text, login))


def publish(name, value=b"x", packet_id=None, flags=0, properties=None):
    """With a packet ID, it has QoS 1 unless the flags have QOS_2."""
    if packet_id is None:
        return packet(PUBLISH | flags, text(name), listed(properties), value)
    flags |= 0 if flags & QOS_2 else QOS_1
    return packet(PUBLISH | flags, text(name), number(packet_id), listed(properties), value)


def puback(packet_id, kind=PUBACK):
    """With another `kind`, a packet of QoS 2."""
    return packet(kind, number(packet_id))


def subscribe(*filters, options=0, properties=None):
    return packet(0x82, number(1), listed(properties), *(text(each) + bytes([options]) for each in filters))


def suback(*codes, properties=None, kind=SUBACK):
    return packet(kind, number(1), listed(properties), bytes(codes))


def unsubscribe(*filters, properties=None):
    return packet(0xA2, number(1), listed(properties), *map(text, filters))


class Connection:
    def __init__(self, address, tls=None, timeout_s=harness.WAIT_S):
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout_s)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.file = self.socket.makefile("rb")

    def close(self):
        self.file.close()
        self.socket.close()

    def reset(self):
        """Close with a TCP reset, as when the machine has restarted."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def ask(self, request, length=-1):
        """Send a request, and return `length` bytes of the response. By default, read until the connection closes."""
        if request:  # after a reset, even an empty send fails, but what came before it can still be read
            self.socket.sendall(request)
        return self.file.read(length)

    def next(self, request=b""):
        """Send a request, and return the first byte and the body of the next packet; None if the connection closes."""
        first = self.ask(request, 1)
        if not first:
            return None

        length, shift, digit = 0, 0, 128
        while digit & 128:
            if not (byte := self.file.read(1)):
                return None
            digit = byte[0]
            length, shift = length | (digit & 127) << shift, shift + 7

        body = self.file.read(length)
        return (first[0], body) if len(body) == length else None
