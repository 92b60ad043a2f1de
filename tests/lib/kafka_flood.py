"""Kafka requests of extreme shapes, made from the tables of the codec, and a cheap client that floods a node with
them."""

import collections
import socket
import struct

import kafka_wire

TEXTS = ("STRING", "TEXT", "BYTES", "RECORDS")
STRING_BYTES_MAX = 32767
PADDING = 1000  # a tag that no request has
SERIAL = "%serial%"  # a place for the number of the request
# The first rows of an array are encoded one by one. The others are copies of the row TEMPLATE, in which its number is
# replaced.
ROWS_ENCODED, TEMPLATE = 8, 0x7A7B7C7D
Rows = collections.namedtuple("Rows", "count data")


def text_of(row):
    return f"{row:08x}"


def members(field):
    """The fields of a struct, or of the structs in an array."""
    inner = field.inner.inner if field.kind == "ARRAY" else field.inner
    return inner or []


def paths(fields, above=()):
    """Every field of a message and of the structs in it, as a tuple of fields."""
    for field in fields:
        yield (*above, field)
        yield from paths(members(field), (*above, field))


def newest_version(api, path):
    return max(version for version in api.versions if all(version in field.versions for field in path))


class Requests(kafka_wire.Writer):
    """Encodes requests in which one field is grown. `values` has the values of the fields; see test_flood_kafka.py."""

    def __init__(self, api, version, values):
        super().__init__(version, version >= api.flexible_from)
        self.api, self.values = api, values

    def value(self, field, value):
        return self.length(field, value.count) + value.data if isinstance(value, Rows) else super().value(field, value)

    def _lookup(self, parent, field, row, default):
        keys = [
            key for key in (f"{parent}.{field.name}", f"{self.api.name}.{field.name}", field.name) if key in self.values
        ]
        value = self.values[keys[0]] if keys else default
        return value(row) if callable(value) else value

    def _item(self, parent, field, row, path=(), size=0):
        if members(field):
            return self._struct(field.name, members(field), row, path, size)
        item = self._lookup(parent, field, row, None)
        return item if item is not None else text_of(row) if field.inner.kind == "STRING" else row

    def _rows(self, parent, field, count):
        out = [self.value(field.inner, self._item(parent, field, row)) for row in range(min(count, ROWS_ENCODED))]
        template = self.value(field.inner, self._item(parent, field, TEMPLATE))
        number, text = TEMPLATE.to_bytes(4, "big"), text_of(TEMPLATE).encode()
        out += [
            template.replace(text, b"%08x" % row).replace(number, row.to_bytes(4, "big"))
            for row in range(ROWS_ENCODED, count)
        ]
        return Rows(count, b"".join(out))

    def _struct(self, parent, fields, row, path, size):
        out = {}
        for field in fields:
            grown = bool(path) and path[0] is field
            if grown and len(path) > 1:
                inner = self._item(parent, field, row, path[1:], size)
                out[field.name] = [inner] if field.kind == "ARRAY" else inner
            elif grown:
                out[field.name] = self._rows(parent, field, size) if field.kind == "ARRAY" else b"e" * size
            elif field.kind != "ARRAY":
                out[field.name] = self._lookup(parent, field, row, field.default)
            elif (value := self._lookup(parent, field, row, True)) in (None, []):
                out[field.name] = value
            else:  # the template has no nested structs, so that the request has many rows
                out[field.name] = [self._item(parent, field, 0)] * (row != TEMPLATE or not members(field))
        return out

    def frame(self, path, size):
        """The field at `path` gets `size` rows or bytes. With the path (), `size` bytes follow in an unknown tag or
        after the request."""
        fields = self._struct(self.api.name, self.api.request, 0, path, size)
        padding = bytes(size if path == () else 0)
        if padding and self.flexible:
            fields["_tags"], padding = {PADDING: padding}, b""
        data = (
            struct.pack(">hhih", self.api.key, self.version, 0, -1)
            + b"\0" * self.flexible
            + self.struct(self.api.request, fields)
            + padding
        )
        return struct.pack(">i", len(data)) + data

    def largest(self, path, rows_max, frame_bytes):
        """The largest size that the protocol can express in a frame, within a few bytes."""
        if path is None:
            return 0
        if not path or path[-1].kind != "ARRAY":
            room = frame_bytes - len(self.frame(path, 0)) - 16
            return min(room, STRING_BYTES_MAX) if path and path[-1].kind in kafka_wire.STRINGS else room
        base = len(self.frame(path, ROWS_ENCODED))
        return min(
            rows_max, ROWS_ENCODED + (frame_bytes - base - 16) // (len(self.frame(path, ROWS_ENCODED + 1)) - base)
        )


class Connection:
    """Sends frames as fast as the socket takes them, and drops what it receives. It has the interface of
    flood.Connection.

    connect: returns a kafka_wire.Connection. frames: an iterator that several connections can share.
    reading: "read", or "unread": the socket is never read. A connection is not done while it is open, because requests
    may still wait.
    """

    def __init__(self, connect, frames, reading, reconnects):
        self.connect, self.frames, self.reconnects = connect, frames, reconnects
        self.listens = reading == "read"
        self.begun, self.exhausted = 0, False
        self._open()

    def _open(self):
        self.socket, self.output, self.closed = self.connect().socket, b"", False
        self.socket.setblocking(False)
        if not self.listens:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)

    @property
    def done(self):
        return self.closed

    def close(self):
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()

    def _send(self):
        if not self.output:
            self.output = memoryview(next(self.frames, b""))
            self.exhausted = not self.output
            self.begun += not self.exhausted
        if self.output:
            self.output = self.output[self.socket.send(self.output) :]
        return not self.exhausted

    def _receive(self):
        if self.listens and not self.socket.recv(1 << 20):
            raise ConnectionResetError
        return self.listens

    def step(self):
        """Send and receive once. Returns False if neither was possible."""
        moved = False
        for action in (self._send, self._receive):
            try:
                moved |= not self.closed and action()
            except BlockingIOError:
                pass
            except OSError:
                self.closed = True
        if self.closed and self.reconnects and not self.exhausted:
            self.close()
            self._open()
            return True
        return moved
