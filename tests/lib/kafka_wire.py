"""A Kafka client that sends exactly what a test says, in any version.

    with kafka_wire.Connection(node.kafka) as wire:
        answer = wire.call("Metadata", 12, topics=[{"name": "t"}])
        answer["topics"][0]["error_code"] == Error.NONE

The layouts come from the tables of the plugin; the code that reads and writes them is independent of the plugin's.
A struct is a dict with the names of the tables. A field that is left out has its default, and a field that the version
lacks is not sent. An answer has only the fields of its version, and must be encoded strictly. Null is None. A UUID is
16 bytes. Records are bytes: see `batch` and `records_of`. Strings are str, and may be given as bytes. The key "_tags"
holds unknown tagged fields, as {tag: bytes}. An error code is an `Error`: an integer that a failed test prints by name.
"""

import glob
import io
import os
import re
import socket
import ssl
import struct
from dataclasses import dataclass

import record_batch
from kafka_errors import Error

TABLES = os.path.join(
    os.path.dirname(os.path.abspath(__file__)), "..", "..", "plugins", "transport_kafka", "codec", "tables"
)
TIMEOUT_S = 240  # against hangs
NO_UUID = bytes(16)
NUMBERS = {"BOOL": ">?", "INT8": ">b", "INT16": ">h", "UINT16": ">H", "INT32": ">i", "INT64": ">q", "FLOAT64": ">d"}
STRINGS = ("STRING", "TEXT")
NEVER = 1 << 15


class Closed(ConnectionError):
    """The server closed the connection instead of answering."""


@dataclass(eq=False)
class Field:
    name: str
    kind: str  # a type of the tables; INT8S, INT32S, INT64S and STRINGS become ARRAY
    versions: range = range(NEVER)
    inner: object = None  # of an ARRAY, the Field of its items; of a STRUCT or POINTER, the list of its fields
    nullable_from: int = NEVER
    tag: int = None
    default: object = None


@dataclass
class Api:
    name: str
    key: int
    versions: range
    flexible_from: int
    request: list
    response: list


def _parse_row(row, structs):
    name, span, first, last, kind, inner, rest = re.fullmatch(
        r"(\w+),\s+(\w+)(?:\((\d+)(?:, (\d+))?\))?,\s+(\w+)(?:\((\w+)\))?(.*)", row, re.S
    ).groups()
    first, last = int(first or 0), int(last or 0)
    versions = {
        "ALL": range(NEVER),
        "FROM": range(first, NEVER),
        "UP_TO": range(first + 1),
        "RANGE": range(first, last + 1),
    }
    field = Field(name, kind, versions[span], structs.get(inner))
    if kind == "ARRAY":
        field.inner = Field(name, "STRUCT", inner=field.inner)
    elif kind in ("INT8S", "INT32S", "INT64S", "STRINGS"):
        field.kind, field.inner = "ARRAY", Field(name, kind[:-1])
    options = dict(re.findall(r"(\w+)(?:\(([-\w]+)\))?", rest))
    field.nullable_from = 0 if "NULLABLE" in options else int(options.get("NULLABLE_FROM", NEVER))
    field.tag = int(options["TAG"]) if "TAG" in options else None
    if kind in NUMBERS:
        text = options.get("DEFAULT", "0")
        number = int({"INT32_MAX": 2**31 - 1, "INT32_MIN": -(2**31), "true": 1}.get(text, text))
        field.default = {"BOOL": bool, "FLOAT64": float}.get(kind, int)(number)
    elif kind == "STRUCT":
        field.default = {member.name: member.default for member in field.inner}
    elif "DEFAULT_NULL" not in options:
        field.default = {"UUID": NO_UUID, "STRING": "", "TEXT": "", "BYTES": b"", "ARRAY": []}.get(field.kind)
    return field


def _read_tables():
    structs, apis = {}, {}
    for path in sorted(glob.glob(os.path.join(TABLES, "*.def"))):
        with open(path, encoding="utf-8") as file:
            text = file.read()
        for name, rows in re.findall(r"^KAFKA_STRUCT\((\w+),\n    \((.*?)\)\)\n(?=\S)", text, re.M | re.S):
            structs[name] = [_parse_row(row, structs) for row in rows.split("),\n    (")]
        for title, name, key, first, last, flexible in re.findall(
            r"^KAFKA_API\((\w+), (\w+),\s+KEY\((\d+)\), VERSIONS\((\d+), (\d+)\), \w+(?:\((\d+))?", text, re.M
        ):
            apis[title] = Api(
                title,
                int(key),
                range(int(first), int(last) + 1),
                int(flexible or NEVER),
                structs[name + "_request"],
                structs[name + "_response"],
            )
    return apis


APIS = _read_tables()


def versions(name):
    """All versions of an API that the tables have."""
    return APIS[name].versions


def uvarint(value):
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + uvarint(value >> 7)


class Writer:
    def __init__(self, version, flexible):
        self.version, self.flexible = version, flexible

    def length(self, field, length):
        return uvarint(length + 1) if self.flexible else struct.pack(">h" if field.kind in STRINGS else ">i", length)

    def value(self, field, value):
        if field.kind in NUMBERS:
            return struct.pack(NUMBERS[field.kind], value)
        if field.kind == "UUID":
            assert len(value) == 16, f"{field.name} needs 16 bytes"
            return bytes(value)
        if field.kind == "STRUCT":
            return self.struct(field.inner, value)
        if field.kind == "POINTER":
            return b"\xff" if value is None else b"\1" + self.struct(field.inner, value)
        if value is None:
            return self.length(field, -1)
        if field.kind == "ARRAY":
            return self.length(field, len(value)) + b"".join(self.value(field.inner, item) for item in value)
        data = value.encode("utf-8", "surrogateescape") if isinstance(value, str) else value
        return self.length(field, len(data)) + data

    def struct(self, fields, values):
        unknown = set(values) - {field.name for field in fields} - {"_tags"}
        assert not unknown, f"{unknown} is not one of {[field.name for field in fields]}"
        out, tags = [], dict(values.get("_tags", {}))
        for field in fields:
            value = values.get(field.name, field.default)
            if self.version in field.versions and field.tag is None:
                out.append(self.value(field, value))
            elif self.version in field.versions and value != field.default:
                tags[field.tag] = self.value(field, value)
        if self.flexible:
            out += [uvarint(len(tags))] + [
                uvarint(tag) + uvarint(len(data)) + data for tag, data in sorted(tags.items())
            ]
        return b"".join(out)


class Reader:
    def __init__(self, data, version, flexible):
        self.input, self.version, self.flexible = io.BytesIO(data), version, flexible

    def take(self, count):
        data = self.input.read(count)
        assert len(data) == count, "the message is truncated"
        return data

    def number(self, layout):
        return struct.unpack(layout, self.take(struct.calcsize(layout)))[0]

    def uvarint(self):
        byte = self.take(1)[0]
        return byte if byte < 0x80 else byte & 0x7F | self.uvarint() << 7

    def value(self, field):
        if field.kind in NUMBERS:
            number = self.number(NUMBERS[field.kind])
            return Error(number) if field.name.endswith("error_code") else number
        if field.kind == "UUID":
            return self.take(16)
        if field.kind in ("STRUCT", "POINTER"):
            return self.struct(field.inner) if field.kind == "STRUCT" or self.number(">b") >= 0 else None
        length = self.uvarint() - 1 if self.flexible else self.number(">h" if field.kind in STRINGS else ">i")
        if length < 0:
            assert length == -1 and self.version >= field.nullable_from, f"{field.name} must not be null"
            return None
        if field.kind == "ARRAY":
            return [self.value(field.inner) for _ in range(length)]
        return self.take(length).decode("utf-8", "surrogateescape") if field.kind in STRINGS else self.take(length)

    def struct(self, fields):
        fields = [field for field in fields if self.version in field.versions]
        out = {field.name: self.value(field) if field.tag is None else field.default for field in fields}
        for _ in range(self.uvarint() if self.flexible else 0):
            tag, data = self.uvarint(), self.take(self.uvarint())
            field = next((field for field in fields if field.tag == tag), None)
            if field is None:
                out.setdefault("_tags", {})[tag] = data
            else:
                inner = Reader(data, self.version, True)
                out[field.name] = inner.value(field)
                inner.expect_end()
        return out

    def expect_end(self):
        assert not self.input.read(), "bytes are left after the message"


def encode_request(api_name, version, fields, correlation_id=0, client_id="test"):
    """A whole frame, with its size."""
    api = APIS[api_name]
    flexible = version >= api.flexible_from
    frame = struct.pack(">hhi", api.key, version, correlation_id) + Writer(0, False).value(
        Field("", "STRING"), client_id
    )
    frame += (b"\0" if flexible else b"") + Writer(version, flexible).struct(api.request, fields)
    return struct.pack(">i", len(frame)) + frame


def decode_response(api_name, version, frame):
    """The correlation ID and the fields of a frame without its size."""
    api = APIS[api_name]
    if api_name == "ApiVersions" and frame[4:6] == b"\0\x23":
        version = 0  # UNSUPPORTED_VERSION
    reader = Reader(frame, version, version >= api.flexible_from)
    correlation_id = reader.number(">i")
    if api_name != "ApiVersions":
        reader.struct([])
    fields = reader.struct(api.response)
    reader.expect_end()
    return correlation_id, fields


def batch(values, **options):
    """One record batch of values or of record_batch.Record; the options are those of record_batch.encode."""
    return record_batch.encode(values, **options)


def batches_of(data):
    """The batches in the `records` of a Fetch. Offsets may have gaps, and a truncated last batch is left out."""
    out, pos = [], 0
    while data and pos + 12 <= len(data) and pos + 12 + int.from_bytes(data[pos + 8 : pos + 12], "big") <= len(data):
        out.append(record_batch.decode_one(data, pos, sparse=True))
        pos += out[-1].length
    return out


def records_of(data):
    return [record for each in batches_of(data) for record in each.records]


def tls_context(ca_file, cert_file=None, key_file=None):
    context = ssl.create_default_context(cafile=ca_file)
    if cert_file:
        context.load_cert_chain(cert_file, key_file)
    return context


class Connection:
    """One connection to HOST:PORT. `tls` is an ssl.SSLContext, such as that of tls_context."""

    def __init__(
        self, address, client_id="test", tls=None, server_hostname=None, timeout=TIMEOUT_S, source_address=None
    ):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host.strip("[]"), int(port)), timeout, source_address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=server_hostname or host.strip("[]"))
        self.client_id = client_id
        self.correlation_id = 0
        self.pending = []  # API, version and correlation ID of each request without an answer

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.socket.close()

    def frame(self, api_name, version, /, **fields):
        """The bytes of a request, which the caller sends with `socket.sendall`. `receive` expects its answer."""
        self.correlation_id += 1
        frame = encode_request(api_name, version, fields, self.correlation_id, self.client_id)
        if api_name != "Produce" or fields.get("acks", 0) != 0:
            self.pending.append((api_name, version, self.correlation_id))
        return frame

    def send(self, api_name, version, /, **fields):
        try:
            self.socket.sendall(self.frame(api_name, version, **fields))
        except (ConnectionError, ssl.SSLEOFError) as error:
            raise Closed(str(error)) from error

    def receive(self):
        """The answer to the oldest request that has none yet."""
        api_name, version, expected = self.pending.pop(0)
        correlation_id, fields = decode_response(api_name, version, self.receive_frame())
        assert correlation_id == expected, f"the answer to request {correlation_id} came instead of {expected}"
        return fields

    def call(self, api_name, version, /, **fields):
        self.send(api_name, version, **fields)
        return self.receive()

    def send_frame(self, data):
        """Send any bytes with their size in front."""
        self.socket.sendall(struct.pack(">i", len(data)) + data)

    def receive_frame(self):
        return self._read(struct.unpack(">i", self._read(4))[0])

    def is_closed(self):
        """Wait for the next event: True if the server closes the connection, False if it sends a frame."""
        try:
            self.receive_frame()
        except Closed:
            return True
        return False

    def _read(self, count):
        data = bytearray()
        while len(data) < count:
            try:
                piece = self.socket.recv(min(count - len(data), 1 << 20))
            except (ConnectionError, ssl.SSLError) as error:
                raise Closed(str(error)) from error
            if not piece:
                raise Closed("the server closed the connection")
            data += piece
        return bytes(data)
