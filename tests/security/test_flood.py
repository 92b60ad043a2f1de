#!/usr/bin/env tests/python
"""One user floods a node with each call of the API, while another user produces, reads and commits.

The calls and their shapes come from the protobuf descriptors, and the largest legal sizes from the node's answers.
README.md describes the floods, the table that is printed, and the mode for measuring.
"""

import collections
import contextlib
import math
import select
import ssl

from google.protobuf import descriptor_pb2

import flood
import flood_case
import grpc_client
import harness
import http2
import record_batch
from flood_case import MB, MEASURE, PARTITIONS, SETTINGS, STORED_BATCH, Flood, FloodCase, Shape, Target, inflating_batch
from grpc_client import pb

setUpModule, tearDownModule = flood_case.setUpModule, flood_case.tearDownModule

PRODUCERS = 32  # new producer IDs in one request

Method = collections.namedtuple("Method", "name path input output client_streaming")


def methods():
    for module in (pb, grpc_client.health, grpc_client.reflection):
        for service in descriptor_pb2.FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb).service:
            for row in service.method:
                method = module.DESCRIPTOR.services_by_name[service.name].methods_by_name[row.name]
                yield Method(
                    row.name,
                    f"/{method.containing_service.full_name}/{row.name}",
                    method.input_type,
                    getattr(module, method.output_type.name),
                    row.client_streaming,
                )


def produce_rows(method, batches):
    field = method.input.fields_by_name["partitions"]
    return b"".join(
        flood.encode(
            field.number,
            pb.ProducePartition(topic="eve", partition=row % PARTITIONS, batch=records).SerializeToString(),
        )
        for row, records in enumerate(batches)
    )


def batch_shapes(method):
    """Costs that are inside a batch, where the descriptors do not show them."""

    def producers(n):
        return produce_rows(
            method,
            (
                record_batch.encode([b""], producer_id=n * PRODUCERS + row, producer_epoch=0, base_sequence=0)
                for row in range(PRODUCERS)
            ),
        )

    return [
        Shape("inflating", None, produce_rows(method, [inflating_batch()] * PARTITIONS)),
        Shape("producers", None, producers),
    ]


def shapes(method):
    out = [Shape("plain", None), Shape("padded", ())]
    if method.name == "InitProducer":
        out.append(
            Shape(
                "transactional",
                None,
                lambda n: pb.InitProducerRequest(transactional_id=f"eve-{n:0250}").SerializeToString(),
            )
        )
    out += [Shape(f.name, None, flood.encode(f.number, 1)) for f in method.input.fields if f.type == f.TYPE_BOOL]
    for path in flood.paths(method.input):
        name = ".".join(field.name for field in path)
        if flood.is_repeated(path[-1]) or flood.is_text(path[-1]):
            out.append(Shape(("many " if flood.is_repeated(path[-1]) else "long ") + name, path))
    if "max_wait_ms" in method.input.fields_by_name:
        out += [shape._replace(name=shape.name + ", waits", waits=True) for shape in out if not shape.path]
    return out + (batch_shapes(method) if method.name.startswith("Produce") else [])


def readings(method, shape, role):
    """Long texts and strangers are tried only without reading. A socket fills up only with the responses to fetches and
    to many rows."""
    if role == "stranger" or shape.name.startswith("long"):
        return ["unread"]
    large = (
        method.name in ("Fetch", "FetchStream", "Consume")
        and shape.name in ("plain", "decode")
        or shape.name == "many partitions"
    )
    return ["unread", "read"] + ["deaf"] * (large and role == "allowed")


def all_floods():
    """Strangers are tried only with the plain and the padded request."""
    return [
        Flood(method, shape, role, reading)
        for method in methods()
        for shape in shapes(method)
        for role in ("allowed", "denied", "stranger")
        if role != "stranger" or shape.name in ("plain", "padded")
        for reading in readings(method, shape, role)
    ]


def is_quick(row):
    if row.reading == "deaf":
        return row.shape.name == "plain"
    if row.reading == "read" or row.role == "stranger":
        return False
    if row.shape.name.startswith("many"):
        return row.role == "allowed" or len(row.shape.path) == 1
    return row.role == "allowed" and row.shape.name in (
        "plain",
        "decode",
        "padded, waits",
        "inflating",
        "producers",
        "transactional",
        "all",
    )


class Quick(FloodCase):
    def test_unread_calls_hurt_nobody(self):
        self.check(filter(is_quick, all_floods()), node_of=lambda row: 0)

    def test_fetches_that_are_cancelled_on_full_sockets_hurt_nobody(self):
        target = Target(self)
        for _ in range(24):
            target.admin.call("Produce", partitions=[{"topic": "eve", "batch": STORED_BATCH}])
        request = pb.FetchRequest(
            max_wait_ms=30000, max_bytes=16 * MB, partitions=[{"topic": "eve"}]
        ).SerializeToString()
        wires = [
            self.enterContext(http2.Wire(target.node.server, receive_buffer=4096, tls=target.tls)) for _ in range(6)
        ]
        for wire in wires:
            wire.begin(initial_window=http2.WINDOW_MOST)
            wire.headers(1, http2.request("/streamit.v1.StreamIt/FetchStream", target.metadata("eve")))
            wire.data(1, http2.message(request), end=True)
        received = dict.fromkeys(wires, 0)
        flood_case.OTHER.start(target.job)
        while received:  # the share of unread bytes lets one response begin at a time
            ready = select.select([wire.socket for wire in received], [], [], harness.WAIT_S)[0]
            self.assertTrue(ready, "no further response begins")
            for wire in [wire for wire in received if wire.socket in ready]:
                with contextlib.suppress(ssl.SSLWantReadError):
                    wire.socket.setblocking(False)
                    piece = wire.socket.recv(65536)
                    self.assertTrue(piece, "the node has closed the connection")
                    received[wire] += len(piece)
                if received[wire] > 2000:
                    flood_case.OTHER.wait_rounds(3)  # the socket fills up meanwhile
                    wire.send(http2.frame(http2.RST_STREAM, 0, 1, bytes(4)))
                    del received[wire]
        flood_case.OTHER.wait_rounds(3)
        self.assertEqual(flood_case.OTHER.stop(), [])


class Complete(FloodCase):
    def test_no_flood_hurts_another_user(self):
        self.check(all_floods())


class CompleteOnGrpcCore(Complete):
    """gRPC's core buffers messages before their client is known, so they have no share. When its own quota is used up,
    it closes connections of any client. So only floods that stay far below that quota can pass. See
    plugins/transport_grpc/core/README.md."""

    sent_bytes_max = math.inf if MEASURE else SETTINGS["plugins.transport_grpc.memory_bytes_max"] // 4
    transport = ["plugins.transport_grpc.file=transport_grpc_core.so", "plugins.transport_grpc.tls=require"]


if __name__ == "__main__":
    harness.main()
