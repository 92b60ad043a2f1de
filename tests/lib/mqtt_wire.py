"""Packets of MQTT 3.1.1, and a connection that sends any bytes."""

import socket

import harness

ACCEPTED, PING, PONG, DISCONNECT = b"\x20\2\0\0", b"\xc0\0", b"\xd0\0", b"\xe0\0"


def number(value):
    return value.to_bytes(2, "big")


def text(value):
    data = value.encode() if isinstance(value, str) else value
    return number(len(data)) + data


def packet(first, *parts):
    body = b"".join(parts)
    start, left = [first], len(body)
    while left > 127:
        start.append(left & 127 | 128)
        left >>= 7
    return bytes([*start, left]) + body


def connect(*login, flags=2, keep_alive_s=0):
    """`login` is nothing, or a user and a password."""
    flags |= 0xC0 if login else 0
    return packet(0x10, text("MQTT"), bytes([4, flags]), number(keep_alive_s), text(""), *map(text, login))


def publish(name, value=b"x", packet_id=None, flags=0):
    """With a packet ID, it has QoS 1."""
    if packet_id is None:
        return packet(0x30 | flags, text(name), value)
    return packet(0x32 | flags, text(name), number(packet_id), value)


def puback(packet_id):
    return packet(0x40, number(packet_id))


def subscribe(*filters, qos=1):
    return packet(0x82, number(1), *(text(each) + bytes([qos]) for each in filters))


def suback(*codes):
    return packet(0x90, number(1), bytes(codes))


def unsubscribe(*filters):
    return packet(0xA2, number(1), *map(text, filters))


class Connection:
    def __init__(self, address, tls=None):
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), harness.WAIT_S)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.file = self.socket.makefile("rb")

    def close(self):
        self.file.close()
        self.socket.close()

    def ask(self, request, length=-1):
        """Send a request, and return `length` bytes of the response. By default, read until the connection closes."""
        self.socket.sendall(request)
        return self.file.read(length)
