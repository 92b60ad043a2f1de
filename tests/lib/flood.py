"""Requests of extreme shapes, made from a protobuf descriptor, and a cheap client that floods a node with them."""

import collections
import functools
import select
import ssl
import struct

import http2
from google.protobuf.descriptor import FieldDescriptor as Field

PADDING = 1000  # a field number that no message has
TEXTS = (Field.TYPE_STRING, Field.TYPE_BYTES)
ROWS_DISTINCT = 4096  # later rows of a repeated field repeat these


def varint(value):
    out = bytearray()
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    return bytes([*out, value])


def encode(number, value):
    """One field of a message. A value is a number, a text or bytes."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    value = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(value)) + value


def is_repeated(field):
    return field.is_repeated


def is_text(field):
    return field.type in TEXTS and not is_repeated(field)


def paths(descriptor, above=()):
    """Every field of a message and of the messages in it, as a tuple of fields."""
    for field in descriptor.fields:
        yield (*above, field)
        if field.message_type and field not in above:
            yield from paths(field.message_type, (*above, field))


class Requests:
    """Encodes requests in which one field is grown.

    value(field, row, path) returns the value of a field in row number `row`, or None to omit it. For a field that is a
    message, any other value means one row. `path` begins with the grown field if that is in the same message.
    """

    def __init__(self, value):
        self.value = value
        self.row = functools.lru_cache(maxsize=None)(self._row)

    def _row(self, field, row):
        if field.message_type:
            return encode(field.number, self.message(field.message_type, row=row))
        value = self.value(field, row, ())
        if value is None:
            value = str(row) if field.type in TEXTS else row
        return encode(field.number, value)

    def message(self, descriptor, path=(), size=0, row=0):
        """The field at `path` gets `size` rows or bytes. Without a path, an unknown field gets `size` bytes."""
        out = []
        for field in descriptor.fields:
            if path[:1] != (field,):
                value = self.value(field, row, path)
                if value is not None:
                    out.append(self.row(field, row) if field.message_type else encode(field.number, value))
            elif len(path) > 1:
                out.append(encode(field.number, self.message(field.message_type, path[1:], size)))
            elif is_repeated(field):
                rows = [self.row(field, i) for i in range(min(size, ROWS_DISTINCT))]
                out += [b"".join(rows) * (size // ROWS_DISTINCT), *rows[: size % ROWS_DISTINCT]]
            else:
                out.append(encode(field.number, b"e" * size))
        return b"".join(out) + (encode(PADDING, bytes(size)) if size and not path else b"")


def largest(most, is_legal):
    """The largest legal size up to `most`, within an eighth; a power of two is found exactly. Returns 0 if none is
    legal."""
    size = most = 1 << most.bit_length() >> 1
    while size and not is_legal(size):
        size //= 2
    for step in (size >> 1, size >> 2, size >> 3) if size < most else ():
        size += step if step and is_legal(size + step) else 0
    return size


class Connection:
    """Sends calls as fast as flow control allows, and drops what it receives. It decodes no header, and never blocks.

    calls: an iterator that several connections can share. Each call is its header block and a list of bytes. If the
    list ends with None, the client does not close its side of the stream.
    reading: "read"; "unread" keeps the window of every stream at 0, so that no response can be sent; "deaf" opens the
    windows, but stops reading the socket when the server has opened its own.
    """

    def __init__(self, address, tls, calls, reading, timeout):
        self.wire = http2.Wire(address, timeout=timeout, tls=tls)
        self.wire.begin(initial_window=0 if reading == "unread" else http2.WINDOW_MOST)
        self.reading, self.listens = reading, True
        self.socket, self.calls = self.wire.socket, calls
        self.socket.setblocking(False)
        self.input, self.output = bytearray(), bytearray()
        self.settings = {}
        self.window = 65535
        self.open, self.unsent, self.sent = set(), {}, {}  # by stream; `sent` is reduced by window updates
        self.endless = set()
        self.begun, self.exhausted, self.closed = 0, False, False

    @property
    def done(self):
        return self.closed or (self.exhausted and not self.open)

    def close(self):
        self.wire.close(reset=True)

    def _begin(self):
        """Begin the next call. Returns its stream, or None."""
        if len(self.open) >= self.settings.get(http2.MAX_CONCURRENT_STREAMS, 100):
            return None
        headers, pieces = next(self.calls, (None, None))
        if headers is None:
            self.exhausted = True
            return None
        stream = 2 * self.begun + 1
        self.begun += 1
        self.open.add(stream)
        if pieces[-1] is None:
            self.endless.add(stream)
        self.unsent[stream], self.sent[stream] = collections.deque(memoryview(piece) for piece in pieces if piece), 0
        self.output += http2.frame(http2.HEADERS, http2.END_HEADERS, stream, headers)
        return stream

    def _data(self, stream):
        pieces, window = self.unsent[stream], self.settings.get(http2.INITIAL_WINDOW_SIZE, 65535)
        while pieces and (size := min(len(pieces[0]), self.window, window - self.sent[stream], 16384)) > 0:
            piece = pieces.popleft()
            if size < len(piece):
                pieces.appendleft(piece[size:])
            self.output += http2.frame(
                http2.DATA, 0 if pieces or stream in self.endless else http2.END_STREAM, stream, length=size
            )
            self.output += piece[:size]
            self.window -= size
            self.sent[stream] += size
        if not pieces:
            del self.unsent[stream]

    def _fill(self):
        waiting = iter(list(self.unsent))
        while len(self.output) < 65536 and self.window > 0 and (stream := next(waiting, None) or self._begin()):
            self._data(stream)

    def _frame(self, kind, flags, stream, payload):
        if kind == http2.SETTINGS and not flags:
            self.settings.update(struct.iter_unpack(">HI", payload))
            self.output += http2.frame(http2.SETTINGS, http2.ACK, 0)
        elif kind == http2.PING and not flags:
            self.output += http2.frame(http2.PING, http2.ACK, 0, payload)
        elif kind == http2.WINDOW_UPDATE and stream == 0:
            self.window += int.from_bytes(payload, "big")
            self.listens = self.reading != "deaf"
        elif kind == http2.WINDOW_UPDATE:
            self.sent[stream] -= int.from_bytes(payload, "big")
        elif kind == http2.RST_STREAM or (kind == http2.HEADERS and flags & http2.END_STREAM):
            self.open.discard(stream)
            if self.unsent.pop(stream, None) and kind == http2.HEADERS:
                self.output += http2.frame(http2.DATA, http2.END_STREAM, stream)

    def _receive(self):
        piece = self.socket.recv(65536)
        self.closed = not piece
        self.input += piece
        at = 0
        while len(self.input) >= at + 9:
            word, flags, stream = struct.unpack_from(">IBI", self.input, at)
            end = at + 9 + (word >> 8)
            if end > len(self.input):
                break
            if word & 255 != http2.DATA:
                self._frame(word & 255, flags, stream, bytes(self.input[at + 9 : end]))
            at = end
        del self.input[:at]

    def _send(self):
        del self.output[: self.socket.send(self.output)]

    def step(self):
        """Receive and send a part of what is possible now. Returns False if nothing was."""
        moved = False
        for action in (self._receive, self._send):
            try:
                for _ in range(16):
                    if action == self._send and not self.output:
                        self._fill()
                    if self.closed or not (self.output if action == self._send else self.listens):
                        break
                    action()
                    moved = True
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
                pass
            except OSError:
                self.closed = True
        return moved


def wait(connections, timeout):
    """Wait until one of the connections can go on."""
    select.select(
        [c.socket for c in connections if c.listens], [c.socket for c in connections if c.output], [], timeout
    )
